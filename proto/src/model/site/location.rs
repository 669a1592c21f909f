//! The site that runs an address, by the [home registry](super::homes) and the settings.

use jid::{BareJid, Jid};

use super::homes::{HomeRecord, HomeState, Location, decisions, stored};
use super::{SiteId, SiteTable};
use crate::base::time::Timestamp;
use crate::model::options::{HostKind, Options};
use crate::store::Write;

impl Options {
    /// Where the stanzas for an address go.
    ///
    /// An account without a record is at its registrar, which knows whether it exists. A room
    /// without a record is here: its entity asks the registrar. Every site serves the hosted
    /// domains and the other servers.
    #[inline]
    pub fn location(&self, address: &Jid) -> Location {
        if self.sites.is_enabled() {
            self.location_among_sites(address)
        } else {
            Location::Here
        }
    }

    /// The site that stores the data of an address. During a move, this is the old home.
    pub fn home(&self, address: &Jid) -> SiteId {
        self.sites
            .borrow_table()
            .as_deref()
            .map_or(SiteId::PRIMARY, |table| self.home_in(table, address).0)
    }

    /// Whether the data of an address must not change, because it is about to be
    /// copied to another site.
    pub fn is_moving(&self, address: &BareJid) -> bool {
        let is_moving =
            |record: HomeRecord| matches!(record.state, HomeState::Moving | HomeState::Copying);
        self.sites.table().is_some_and(|table| {
            self.sites
                .homes()
                .get(address.as_str())
                .is_some_and(|it| it.is_in_use(&table) && is_moving(it))
        })
    }

    /// Whether the stored record of an address can name another home, because this node knows no
    /// record with this site.
    pub fn may_be_elsewhere(&self, address: &BareJid) -> bool {
        self.sites.is_enabled()
            && self.sites.table().is_some_and(|table| {
                let record = self.sites.homes().get(address.as_str());
                !record.is_some_and(|it| it.is_in_use(&table) && it.home == table.me)
            })
    }

    /// The prefix of the names that this site grants. Empty without sites.
    pub fn own_prefix(&self) -> String {
        self.sites
            .table()
            .and_then(|table| Some(table.get(table.me)?.prefix.clone()))
            .unwrap_or_default()
    }

    /// The write that lets this site release a name that is not needed any more. `None`: this
    /// cluster is no site.
    pub(crate) fn name_check(&self, address: &BareJid, now: Timestamp) -> Option<Write> {
        self.sites
            .is_enabled()
            .then(|| stored::check(address, now.after(decisions::RETRY)))
    }

    /// The site that serves the component of this name. `None`: no component has the name.
    fn component_site(&self, table: &SiteTable, name: &str) -> Option<SiteId> {
        Some(
            table
                .find(&self.component(name)?.site)
                .unwrap_or(SiteId::PRIMARY),
        )
    }

    fn location_among_sites(&self, address: &Jid) -> Location {
        let table = self.sites.borrow_table();
        let Some(table) = table.as_deref() else {
            return Location::Here;
        };
        match self.home_in(table, address) {
            (_, HomeState::Copying | HomeState::Releasing) => Location::Moving,
            (home, _) if home == table.me => Location::Here,
            (_, HomeState::Moving) => Location::Moving,
            (home, _) => Location::At(home),
        }
    }

    fn home_in(&self, table: &SiteTable, address: &Jid) -> (SiteId, HomeState) {
        let domain = address.domain().as_str();
        let homes = self.sites.homes();
        let home = match (self.host(domain), address.node()) {
            (Some(kind @ (HostKind::Users | HostKind::Rooms)), Some(localpart)) => {
                let bare = &address.as_str()[..localpart.as_str().len() + 1 + domain.len()];
                match homes.get(bare).filter(|record| record.is_in_use(table)) {
                    Some(record) => return (record.home, record.state),
                    None if kind == HostKind::Rooms || homes.is_adopting() => table.me,
                    None => table.registrar(localpart.as_str()),
                }
            }
            (Some(HostKind::PubSub), _) => SiteId::PRIMARY,
            (Some(_), _) => table.me,
            (None, _) => self.component_site(table, domain).unwrap_or(table.me),
        };
        (home, HomeState::Active)
    }
}
