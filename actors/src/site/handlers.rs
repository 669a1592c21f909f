//! The lists of everything that another site can ask of this one.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use muster_proto::site::{Partition, SiteId};
use serde_json::Value;

use super::connections::{Purpose, SiteConnection};
use super::homes::HomeError;
use super::logs::SiteNotice;
use super::requests::SiteRequest;
use crate::context::NodeContext;
use crate::replication::completion::DeliveryContext;

/// Decodes a request and answers it.
pub type RequestHandler =
    fn(Arc<NodeContext>, SiteId, Value) -> LocalBoxFuture<'static, Result<Value, String>>;
/// See [`SiteNotice::apply`].
pub type NoticeWork = LocalBoxFuture<'static, Result<(), HomeError>>;

/// A [`SiteNotice`] without its type.
pub struct NoticeHandler {
    /// Decodes a notice and returns the work that applies it.
    pub apply: fn(Arc<NodeContext>, SiteId, Partition, Value) -> serde_json::Result<NoticeWork>,
    /// Decodes a notice and calls [`SiteNotice::refuse`].
    pub refuse: fn(&Arc<NodeContext>, Value, &DeliveryContext),
}

/// The requests that this site answers, by name.
pub const REQUESTS: &[(&str, RequestHandler)] = &[
    request::<crate::connection::relay::ScramHashes>(),
    request::<super::homes::claims::Claim>(),
    request::<super::homes::records::NewRecord>(),
    request::<super::homes::upkeep::ForgetRecord>(),
    request::<super::homes::lost::ConfirmForgotten>(),
    request::<super::homes::exchange::ReadDigests>(),
    request::<super::homes::exchange::ReadRecords>(),
    request::<super::homes::invitations::ReadInvitation>(),
    request::<super::homes::invitations::RegisterInvited>(),
    request::<super::homes::invitations::RegisterReserved>(),
    request::<super::homes::moves::ControlMove>(),
    request::<super::homes::moves::steps::DrainLogs>(),
    request::<super::homes::moves::copy::ReadCopySizes>(),
    // Add: request::<YourRequest>(),
    request::<super::reads::ReadStore>(),
    request::<super::copy::CopyChanges>(),
    request::<super::copy::GroupsChanged>(),
    request::<super::administration::Operate>(),
    request::<super::administration::Announce>(),
    request::<super::administration::CountOnlineUsers>(),
    request::<super::administration::CallApi>(),
    request::<super::administration::IsNamedHome>(),
];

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

const fn request<R: SiteRequest>() -> (&'static str, RequestHandler) {
    (R::NAME, |context, from, request| {
        async move {
            let request: R = serde_json::from_value(request).map_err(|error| error.to_string())?;
            context.check_sender(from, R::NAME, request.senders()).await?;
            serde_json::to_value(request.answer(context, from).await?).map_err(|error| error.to_string())
        }
        .boxed_local()
    })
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
