//! The lists of everything that another site can ask of this one.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use muster_proto::site::{Partition, SiteId};
use serde_json::Value;

use super::connections::{Purpose, SiteConnection};
use super::homes::HomeError;
use super::logs::SiteNotice;
use crate::context::NodeContext;
use crate::replication::completion::DeliveryContext;

/// See [`SiteNotice::apply`].
pub type NoticeWork = LocalBoxFuture<'static, Result<(), HomeError>>;

/// A [`SiteNotice`] without its type.
pub struct NoticeHandler {
    /// Decodes a notice and returns the work that applies it.
    pub apply: fn(Arc<NodeContext>, SiteId, Partition, Value) -> serde_json::Result<NoticeWork>,
    /// Decodes a notice and calls [`SiteNotice::refuse`].
    pub refuse: fn(&Arc<NodeContext>, Value, &DeliveryContext),
}

/// Registers the requests of other sites, and those that the nodes of a site send to each other.
pub fn register_requests(context: &Arc<NodeContext>) {
    let requests = &context.requests;
    requests.register::<crate::connection::relay::ScramHashes>(context);
    requests.register::<super::homes::claims::Claim>(context);
    requests.register::<super::homes::records::NewRecord>(context);
    requests.register::<super::homes::upkeep::ForgetRecord>(context);
    requests.register::<super::homes::lost::ConfirmForgotten>(context);
    requests.register::<super::homes::exchange::ReadDigests>(context);
    requests.register::<super::homes::exchange::ReadRecords>(context);
    requests.register::<super::homes::invitations::ReadInvitation>(context);
    requests.register::<super::homes::invitations::RegisterInvited>(context);
    requests.register::<super::homes::invitations::RegisterReserved>(context);
    requests.register::<super::homes::moves::ControlMove>(context);
    requests.register::<super::homes::moves::steps::DrainLogs>(context);
    requests.register::<super::homes::moves::copy::ReadCopySizes>(context);
    requests.register::<super::reads::ReadStore>(context);
    requests.register::<super::copy::CopyChanges>(context);
    requests.register::<super::copy::GroupsChanged>(context);
    requests.register::<super::administration::Operate>(context);
    requests.register::<super::administration::Announce>(context);
    requests.register::<super::administration::CountOnlineUsers>(context);
    requests.register::<super::administration::CallApi>(context);
    requests.register::<super::administration::IsNamedHome>(context);
    requests.register::<super::homes::records::HomesChanged>(context);
    requests.register::<super::homes::records::ListRooms>(context);
    requests.register::<super::homes::records::NodeRequest>(context);
    requests.register::<super::table::ReloadSiteTable>(context);
    requests.register::<super::table::ReportLinks>(context);
    requests.register::<super::logs::ReportOutboxes>(context);
    requests.register::<super::logs::CloseInbox>(context);
    requests.register::<super::copy::RunPass>(context);
    requests.register::<super::repair::BeginRepair>(context);
}

/// The notices that this site applies, by name.
pub const NOTICES: &[(&str, NoticeHandler)] = &[
    notice::<super::homes::records::NewRecord>(),
    notice::<super::repair::Resync>(),
    notice::<super::repair::Refresh>(),
    notice::<super::indexes::Memberships>(),
    notice::<super::indexes::ForgetAccount>(),
    notice::<super::homes::moves::copy::CopiedRows>(),
    notice::<super::homes::moves::held::HeldEntries>(),
    // Add: notice::<YourNotice>(),
];

impl NodeContext {
    /// Passes on a connection that another site has opened, on the thread that will run it.
    pub(super) fn on_site_connection(self: &Arc<Self>, purpose: Purpose, connection: SiteConnection) {
        match purpose {
            Purpose::Requests => self.answer_site_requests(connection),
            Purpose::Log(partition) => self.run_inbox(partition, connection),
            Purpose::Relay => self.accept_relay(connection),
        }
    }

    /// Runs on each node that has received another table of sites, and at the start of a node of a site.
    pub(super) fn on_site_table(self: &Arc<Self>) {
        self.start_homes();
        self.start_copy();
        self.repair_after_site_table();
    }

    /// Runs on each node when it regards a link as down, and when the link is up again.
    pub(super) fn on_link_change(self: &Arc<Self>, site: SiteId, is_down: bool) {
        self.repair_after_link_change(site, is_down);
    }

    /// Runs on the owner of an outbox that has refused presence or room traffic, or has let it expire. `slots` are those of the
    /// senders. The link is up, and the outbox has room again.
    pub(super) fn on_room_traffic_lost(
        self: &Arc<Self>,
        site: SiteId,
        partition: Partition,
        slots: Vec<u16>,
    ) {
        self.report_lost_room_traffic(site, partition, slots);
    }

    /// Runs on each node when it has connected to a site: after its own start, and after every interruption.
    pub(super) fn on_site_connected(self: &Arc<Self>, site: SiteId) {
        self.compare_homes_with(site);
        self.copy_requests.push("".into(), |_| {});
    }
}

const fn notice<N: SiteNotice>() -> (&'static str, NoticeHandler) {
    let handler = NoticeHandler {
        apply: |context, from, partition, notice| {
            let notice = serde_json::from_value::<N>(notice)?;
            Ok(Box::pin(async move {
                match context.check_sender(from, N::NAME, notice.senders()).await {
                    Ok(()) => notice.apply(context, from, partition).await,
                    // The audit log has the refusal, and later entries must not wait.
                    Err(_) => Ok(()),
                }
            }))
        },
        refuse: |context, notice, delivery| {
            serde_json::from_value::<N>(notice).into_iter().for_each(|it| it.refuse(context, delivery));
        },
    };
    (N::NAME, handler)
}
