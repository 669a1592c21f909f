//! The lists of everything that another site can ask of this one.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use muster_actors::extension::DeliveryContext;
use muster_actors::other_sites::SiteConnection;
use muster_proto::site::{Partition, SiteId};
use muster_proto::store::Write;
use serde_json::Value;

use crate::LocalSite;
use crate::homes::HomeError;
use crate::links::connections::Purpose;
use crate::logs::SiteNotice;

/// See [`SiteNotice::apply`].
pub type NoticeWork = LocalBoxFuture<'static, Result<(), HomeError>>;

/// A [`SiteNotice`] without its type.
pub struct NoticeHandler {
    /// Decodes a notice and returns the work that applies it.
    pub apply:
        fn(Arc<LocalSite>, SiteId, Partition, Write, Value) -> serde_json::Result<NoticeWork>,
    /// Decodes a notice and calls [`SiteNotice::refuse`].
    pub refuse: fn(&Arc<LocalSite>, Value, &DeliveryContext),
}

/// Registers the requests of other sites, and those that the nodes of a site send to each other.
pub fn register_requests(local: &Arc<LocalSite>) {
    let LocalSite {
        requests,
        links,
        logs,
        repairs,
        copy,
        homes,
        ..
    } = &**local;

    requests.register::<crate::homes::claims::Claim>(homes);
    requests.register::<crate::homes::records::NewRecord>(homes);
    requests.register::<crate::homes::upkeep::ForgetRecord>(homes);
    requests.register::<crate::homes::lost::ConfirmForgotten>(homes);
    requests.register::<crate::homes::exchange::ReadDigests>(homes);
    requests.register::<crate::homes::exchange::ReadRecords>(homes);
    requests.register::<crate::homes::invitations::ReadInvitation>(homes);
    requests.register::<crate::homes::invitations::RegisterInvited>(homes);
    requests.register::<crate::homes::invitations::RegisterReserved>(homes);
    requests.register::<crate::homes::moves::ControlMove>(homes);
    requests.register::<crate::homes::moves::steps::DrainLogs>(homes);
    requests.register::<crate::homes::moves::release::FinishMoves>(homes);
    requests.register::<crate::homes::moves::copy::ReadCopySizes>(homes);
    requests.register::<crate::homes::moves::files::ReadFileDays>(homes);
    requests.register::<crate::links::reads::ReadStore>(links);
    requests.register::<crate::copy::CopyChanges>(copy);
    requests.register::<crate::copy::GroupsChanged>(copy);
    requests.register::<super::administration::Announce>(local);
    requests.register::<super::administration::CountOnlineUsers>(local);
    requests.register::<super::administration::CallApi>(local);
    requests.register::<super::administration::IsNamedHome>(local);
    requests.register::<crate::homes::records::HomesChanged>(homes);
    requests.register::<crate::homes::records::ListRooms>(homes);
    requests.register::<crate::homes::records::NodeRequest>(homes);
    requests.register::<crate::links::table::ReloadSiteTable>(links);
    requests.register::<crate::links::table::ReportLinks>(links);
    requests.register::<crate::logs::ReportOutboxes>(logs);
    requests.register::<crate::inbox::CloseInbox>(local);
    requests.register::<crate::copy::RunPass>(copy);
    requests.register::<crate::repair::BeginRepair>(repairs);
    requests.register::<crate::repair::IsRepaired>(repairs);
    requests.register::<crate::repair::lost_rooms::LeaveRooms>(repairs);
}

/// The notices that this site applies, by name.
pub const NOTICES: &[(&str, NoticeHandler)] = &[
    notice::<crate::homes::records::NewRecord>(),
    notice::<crate::repair::Resync>(),
    notice::<crate::repair::Refresh>(),
    notice::<crate::homes::indexes::Memberships>(),
    notice::<crate::homes::indexes::ForgetAccount>(),
    notice::<crate::homes::moves::copy::CopiedRows>(),
    notice::<crate::homes::moves::held::HeldEntries>(),
    // Add: notice::<YourNotice>(),
];

impl LocalSite {
    /// Passes on a connection that another site has opened, on the thread that will run it.
    pub(crate) fn on_site_connection(
        self: &Arc<Self>,
        purpose: Purpose,
        connection: SiteConnection,
    ) {
        match purpose {
            Purpose::Requests => self.links.answer_site_requests(connection),
            Purpose::Log(partition) => crate::inbox::run_inbox(self, partition, connection),
            Purpose::Relay => self.router.accept_relay(connection),
        }
    }

    /// Runs on each node that has received another table of sites, and at the start
    /// of a node of a site.
    pub(crate) fn on_site_table(self: &Arc<Self>) {
        self.homes.start_homes();
        self.copy.start_copy();
        self.repairs.repair_after_site_table();
    }

    /// Runs on each node when it has connected to a site: after its own start, and after
    /// every interruption.
    pub(crate) fn on_site_connected(self: &Arc<Self>, site: SiteId) {
        self.homes.compare_homes_with(site);
        self.copy.refresher.request(Some("".into()));
    }
}

/// The name and the handler of a type of notice. The handler checks the sender before
/// it applies a notice.
const fn notice<N: SiteNotice>() -> (&'static str, NoticeHandler) {
    let handler = NoticeHandler {
        apply: |local, from, partition, fence, notice| {
            let notice = jid::untrusted(|| serde_json::from_value::<N>(notice))?;
            Ok(Box::pin(async move {
                match local
                    .homes
                    .check_sender(from, N::NAME, notice.senders())
                    .await
                {
                    Ok(()) => notice.apply(local, from, partition, fence).await,
                    // The audit log has the refusal, and later entries must not wait.
                    Err(_) => Ok(()),
                }
            }))
        },
        refuse: |local, notice, delivery| {
            if let Ok(it) = jid::untrusted(|| serde_json::from_value::<N>(notice)) {
                it.refuse(local, delivery);
            }
        },
    };
    (N::NAME, handler)
}
