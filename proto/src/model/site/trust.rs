//! What a site accepts from a *branch*: a site other than the primary one. A branch can run
//! a modified program.
//!
//! The receiving site decides. `from` is always the site that the certificate of
//! the connection names.

use jid::{BareJid, Jid};

use super::SiteId;
use super::entry::{Content, FANOUT_BYTES_MAX, is_account};
use super::homes::{HomeEntry, HomeState};
use crate::model::options::{HostKind, Options};
use crate::model::order::Order;
use crate::stanza::{IqType, Kind, MessageType, PresenceType, Stanza};

/// A stanza of a branch can have this multiple of `limits.stanza_bytes_max`, because escapes and
/// wrappers enlarge it.
const GROWTH_MAX: usize = 8;

/// The sites that may send a request or a notice. The primary site may send everything.
#[derive(Clone, Copy, Debug)]
pub enum Senders<'a> {
    /// All sites.
    All,
    /// Only the primary site.
    Primary,
    /// The home of this address.
    HomeOf(&'a BareJid),
    /// The handler decides, because it needs the store or accepts only a part.
    Checked,
}

impl Content {
    /// The account whose rights this entry ends. Every site sends such entries after the
    /// removal of an account.
    pub fn forgotten_account(&self) -> Option<BareJid> {
        match self {
            Self::Order {
                order: Order::Forget(account),
                ..
            } => Some(account.clone()),
            Self::Stanza(stanza) if stanza.kind == Kind::Presence(PresenceType::Unsubscribed) => {
                stanza
                    .from
                    .as_ref()
                    .filter(|from| from.is_bare())
                    .map(Jid::to_bare)
            }
            _ => None,
        }
    }
}

impl Options {
    /// Whether a site has all rights here: the primary site, or this site itself.
    pub fn trusts(&self, site: SiteId) -> bool {
        site == SiteId::PRIMARY || site == self.sites.me()
    }

    /// Whether a site is one of these senders.
    pub fn is_among(&self, from: SiteId, senders: Senders<'_>) -> bool {
        self.trusts(from)
            || match senders {
                Senders::All | Senders::Checked => true,
                Senders::Primary => false,
                Senders::HomeOf(address) => self.may_be_home(from, address),
            }
    }

    /// The text for a site whose request this site refuses.
    pub fn site_refusal(&self, from: SiteId) -> String {
        let [from, own, primary] =
            [from, self.sites.me(), SiteId::PRIMARY].map(|site| self.site_name(site));
        format!(
            "The site {from} may not do this at the site {own}. Run it at the primary site {primary}."
        )
    }

    /// The site that checks the logins of an account. A branch cannot name another site by
    /// releasing the name.
    pub(crate) fn authenticating_site(&self, account: &BareJid) -> SiteId {
        self.sites
            .homes()
            .get(account.as_str())
            .map_or_else(|| self.home(account), |record| record.home)
    }

    /// Whether a site is the home of an address. The record of a new home can arrive late, but a
    /// role needs the record.
    fn may_be_home(&self, site: SiteId, address: &BareJid) -> bool {
        let is_open = || match self.home_record(address) {
            Some(record) => record.home != self.sites.me() && self.is_moving(address),
            None => self.can_have_record(address),
        };
        self.authenticating_site(address) == site || (is_open() && !self.has_role(address))
    }

    /// Whether an address can be an account or a room. Its domain can be so new that
    /// this site lacks it.
    fn can_have_record(&self, address: &BareJid) -> bool {
        let domain = address.domain().as_str();
        address.node().is_some()
            && matches!(
                self.host(domain),
                None | Some(HostKind::Users | HostKind::Rooms)
            )
            && self.component(domain).is_none()
            && !self.sites.homes().is_adopting()
    }

    /// Whether a site may send this record. A branch neither takes a name from another home, nor
    /// passes on one with a role.
    pub fn accepts_record(
        &self,
        from: SiteId,
        HomeEntry {
            address, record, ..
        }: &HomeEntry,
    ) -> bool {
        // Each site ends the state `Releasing` by itself.
        let is_known = self
            .sites
            .homes()
            .get(address.as_str())
            .is_some_and(|known| {
                let is_same = (known.version, known.home) == (record.version, record.home);
                known >= *record || (is_same && record.state == HomeState::Active)
            });
        let may_pass_on = || {
            !self.has_role(address)
                && self
                    .sites
                    .table()
                    .is_some_and(|table| table.get(record.home).is_some())
        };
        self.trusts(from)
            || is_known
            || (self.may_be_home(from, address) && (record.home == from || may_pass_on()))
    }

    /// Whether a recovered site believes a record that [`Options::accepts_record`] refuses.
    ///
    /// The site has lost its last moves and removals, and can learn them from any branch. A name
    /// with a role can only stay here.
    pub fn accepts_lost_record(
        &self,
        HomeEntry {
            address, record, ..
        }: &HomeEntry,
    ) -> bool {
        let me = self.sites.me();
        let was_here = self.authenticating_site(address) == me;
        let is_here = record.home == me;
        self.can_have_record(address)
            && self
                .sites
                .table()
                .is_some_and(|table| table.get(record.home).is_some())
            && if self.has_role(address) {
                was_here && is_here && record.state != HomeState::Removed
            } else {
                was_here || is_here
            }
    }

    /// Whether a site may send an entry of this size. A result can be a long list, so only the
    /// limits of the decoder apply to it.
    pub fn accepts_size(&self, from: SiteId, content: &Content) -> bool {
        let Some(stanza) = content.stanza().filter(|_| !self.trusts(from)) else {
            return true;
        };
        // The factor leaves room for the time stamp of a late message.
        stanza.bytes().saturating_mul(content.receivers().len()) <= 2 * FANOUT_BYTES_MAX
            && (stanza.kind == Kind::Iq(IqType::Result)
                || stanza.bytes() / GROWTH_MAX <= self.limits.stanza_bytes_max)
    }

    /// Whether a site may send this stanza or order. A notice declares its own [`Senders`].
    ///
    /// `is_replay`: this site was recovered, so it gets entries from earlier homes again.
    pub fn accepts_content(&self, from: SiteId, content: &Content, is_replay: bool) -> bool {
        // A move leaves entries at sites that are the home of neither address.
        let homes = self.sites.homes();
        let has_moved =
            |address: &Jid| is_replay || homes.has_moved_through(address.as_bare_str(), from);
        match content {
            _ if self.trusts(from) => true,
            Content::Notice { .. } | Content::Empty => true,
            Content::Order {
                order: Order::Remove | Order::Relocate | Order::RestoreContact(_),
                ..
            } => false,
            Content::Order { to, .. } => has_moved(to) && !self.has_role(to),
            Content::Stanza(stanza) | Content::Fanout { stanza, .. } => {
                stanza
                    .from
                    .as_ref()
                    .is_some_and(|sender| self.home(sender) == from)
                    || content
                        .receivers()
                        .iter()
                        .all(|to| self.accepts_for_other(from, stanza, to, has_moved))
            }
        }
    }

    /// Whether a branch may send a stanza in the name of an address that it does not run.
    fn accepts_for_other(
        &self,
        from: SiteId,
        stanza: &Stanza,
        to: &Jid,
        has_moved: impl Fn(&Jid) -> bool,
    ) -> bool {
        // A site that cannot deliver a stanza answers in the name of its receiver.
        if let Kind::Iq(IqType::Error)
        | Kind::Message(MessageType::Error)
        | Kind::Presence(PresenceType::Error) = stanza.kind
        {
            return true;
        }
        let Some(sender) = stanza.from.as_ref().map(Jid::to_bare) else {
            return false;
        };
        let domain = sender.domain().as_str();
        let needs_no_rights = stanza.is_answer()
            || self.host(to.domain().as_str()).is_none()
            || (is_account(to, self) && !stanza.is_request());
        // Every site serves the hosted domains, and accepts connections of other servers.
        if self.is_host_address(&sender) {
            return needs_no_rights;
        }
        if self.host(domain).is_none() && self.component(domain).is_none() {
            return needs_no_rights || !self.has_role(&sender);
        }
        let has_rights = self.has_role(&sender) || sender.node().is_none();
        self.may_be_home(from, &sender)
            || (!has_rights && !stanza.is_request() && (has_moved(&sender) || has_moved(to)))
    }
}
