//! The lists of everything that another site can ask of this one, and the events of the links.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use muster_actors::other_sites::SiteConnection;
use muster_proto::site::SiteId;
use serde_json::Value;

use super::LocalSite;
use crate::homes::Homes;
use crate::inbox::notices::NoticeHandler;
use crate::links::connections::Purpose;
use crate::links::events::LinkEvents;
use crate::repair::Repairs;

/// Registers the requests of other sites, and those that the nodes of a site send to each other.
pub(super) fn register_requests(local: &Arc<LocalSite>) {
    let LocalSite {
        requests,
        links,
        logs,
        repairs,
        copy,
        homes,
        inboxes,
        ..
    } = &**local;

    requests.register_for_sites::<crate::homes::claims::Claim>(homes);
    requests.register_for_sites::<crate::homes::records::NewRecord>(homes);
    requests.register_for_sites::<crate::homes::upkeep::ForgetRecord>(homes);
    requests.register_for_sites::<crate::homes::lost::ConfirmForgotten>(homes);
    requests.register_for_sites::<crate::homes::exchange::ReadDigests>(homes);
    requests.register_for_sites::<crate::homes::exchange::ReadRecords>(homes);
    requests.register_for_sites::<crate::homes::invitations::ReadInvitation>(homes);
    requests.register_for_sites::<crate::homes::invitations::RegisterInvited>(homes);
    requests.register_for_sites::<crate::homes::invitations::RegisterReserved>(homes);
    requests.register_for_sites::<crate::homes::moves::ControlMove>(homes);
    requests.register_for_sites::<crate::homes::moves::steps::DrainLogs>(homes);
    requests.register_for_sites::<crate::homes::moves::release::FinishMoves>(homes);
    requests.register_for_sites::<crate::homes::moves::copy::ReadCopySizes>(homes);
    requests.register_for_sites::<crate::homes::moves::files::ReadFileDays>(homes);
    requests.register_for_sites::<crate::links::reads::ReadStore>(links);
    requests.register_for_sites::<crate::copy::CopyChanges>(copy);
    requests.register_for_sites::<crate::copy::GroupsChanged>(copy);
    requests.register_for_sites::<super::administration::Announce>(local);
    requests.register_for_sites::<super::administration::CountOnlineUsers>(local);
    requests.register_for_sites::<super::administration::CallApi>(local);
    requests.register_for_sites::<super::administration::IsNamedHome>(local);

    requests.register::<crate::homes::records::HomesChanged>(homes);
    requests.register::<crate::homes::records::ListRooms>(homes);
    requests.register::<crate::homes::records::NodeRequest>(homes);
    requests.register::<crate::links::table::ReloadSiteTable>(links);
    requests.register::<crate::links::table::ReportLinks>(links);
    requests.register::<crate::logs::ReportOutboxes>(logs);
    requests.register::<crate::inbox::CloseInbox>(inboxes);
    requests.register::<crate::copy::RunPass>(copy);
    requests.register::<crate::repair::BeginRepair>(repairs);
    requests.register::<crate::repair::IsRepaired>(repairs);
    requests.register::<crate::repair::lost_rooms::LeaveRooms>(repairs);
}

/// The notices that this site applies.
pub(super) fn notices(homes: &Arc<Homes>, repairs: &Arc<Repairs>) -> Vec<NoticeHandler> {
    vec![
        NoticeHandler::of::<crate::homes::records::NewRecord>(homes),
        NoticeHandler::of::<crate::logs::Resync>(repairs),
        NoticeHandler::of::<crate::repair::Refresh>(repairs),
        NoticeHandler::of::<crate::homes::indexes::Memberships>(homes),
        NoticeHandler::of::<crate::homes::indexes::ForgetAccount>(homes),
        NoticeHandler::of::<crate::homes::moves::copy::CopiedRows>(homes),
        NoticeHandler::of::<crate::homes::moves::held::HeldEntries>(homes),
    ]
}

impl LinkEvents for LocalSite {
    fn on_site_connection(&self, purpose: Purpose, connection: SiteConnection) {
        match purpose {
            Purpose::Requests => self.links.answer_site_requests(connection),
            Purpose::Log(partition) => {
                crate::inbox::run_inbox(&self.inboxes, partition, connection)
            }
            Purpose::Relay => self.router.accept_relay(connection),
        }
    }

    fn on_site_table(&self) {
        self.homes.start_homes();
        self.copy.start_copy();
        self.repairs.repair_after_site_table();
    }

    fn on_site_connected(&self, site: SiteId) {
        self.homes.compare_homes_with(site);
        self.copy.refresher.request(Some("".into()));
    }

    fn on_link_change(&self, site: SiteId, is_down: bool) {
        self.repairs.repair_after_link_change(site, is_down);
    }

    fn on_site_request(
        &self,
        from: SiteId,
        name: String,
        body: Value,
    ) -> Option<LocalBoxFuture<'static, Result<Value, String>>> {
        self.homes.answer_site(from, name, body)
    }

    fn is_replaying(&self) -> bool {
        self.homes.is_replaying()
    }
}
