//! The small data of an account: contacts, subscription requests, the block list,
//! preferences, private XML and the last logout.

use futures_util::future::try_join_all;
use jid::{BareJid, Jid};
use muster_features::account::import as stored;
use muster_features::account::last_activity::LastLogout;
use muster_import::{Account, ArchivePreferences, Contact, PushRegistration, Request};
use muster_proto::accounts::{records, references};
use muster_proto::hooks::{FEATURES, State};
use muster_proto::session::Item;
use muster_proto::session::roster::REQUESTS;
use muster_proto::stanza::PresenceType;
use muster_proto::store::Write;
use muster_proto::xml::{Build, el, is_char};
use muster_proto::{Stanza, ns};

use super::accounts::Successor;
use super::ledger::{self, Units};
use super::report::{Kind, Outcome};
use super::spool::Profile;
use super::{CONCURRENT_MAX, Import, Refusal, Result, convert};

/// The bytes of spooled contacts after which the writes go to the store.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The number of characters that are kept of the status text of a logout.
const STATUS_CHARS_MAX: usize = 1_024;

const NO_SUBSCRIPTION: &str = "There is no such account. The contact stays without it, because a later user of that name must not inherit it.";

/// The write of an open subscription request (RFC 6121 §3.1.3).
fn request_write(account: &BareJid, from: &BareJid, request: &Request) -> Write {
    let mut presence = Stanza::presence(PresenceType::Subscribe)
        .with_from(from.clone())
        .with_to(account.clone());
    let status = request
        .status
        .iter()
        .map(|text| el("status", ns::CLIENT).text_of(text));
    let nick = request
        .nick
        .iter()
        .map(|text| el("nick", ns::NICK).text_of(text));
    for child in status.chain(nick) {
        presence.push(&child);
    }
    REQUESTS.set(account, from, &presence)
}

impl Import<'_> {
    /// Merges the contacts, subscription requests and push registrations of all accounts. Only now
    /// is it known which local names have an account.
    pub(super) async fn merge_contacts(&self) -> Result {
        self.target.flush().await?;
        let mut open: Vec<_> = self
            .owners
            .borrow()
            .iter()
            .filter_map(|(account, it)| Some((it.contacts?, account.clone())))
            .collect();
        open.sort_unstable();
        let mut batch = vec![];
        let mut bytes = 0;
        for (index, ((_, length), account)) in open.iter().enumerate() {
            batch.push(self.account_contacts(account));
            bytes += length;
            if batch.len() == CONCURRENT_MAX || bytes >= BATCH_BYTES_MAX || index + 1 == open.len()
            {
                try_join_all(std::mem::take(&mut batch)).await?;
                self.target.flush().await?;
                self.target
                    .show_progress("adding contacts", index as u64 + 1, open.len() as u64);
                bytes = 0;
            }
        }
        Ok(())
    }

    async fn account_contacts(&self, address: &BareJid) -> Result {
        let owner = self.owner(address).unwrap_or_default();
        let mut units = Units::default();
        let (roster, requests, push): (Vec<Contact>, Vec<Request>, Vec<PushRegistration>) =
            self.spool.borrow().read(owner.contacts)?;
        self.push_registrations(address, owner.is_new, &push)
            .await?;

        if roster.len() > self.options().limits.roster_items_max {
            self.report.warn(
                "Some rosters exceed limits.roster_items_max. Their users cannot add contacts."
                    .into(),
            );
        }
        for Contact {
            jid,
            name,
            to,
            from,
            ask,
            approved,
            groups,
        } in roster
        {
            let Some((contact, exists)) =
                self.peer(Kind::Contact, address, &jid, &mut units).await?
            else {
                continue;
            };
            let mut item = Item {
                name,
                ..Item::default()
            };
            if exists {
                item = Item {
                    to,
                    from,
                    ask: ask && !to,
                    approved,
                    ..item
                };
            } else if to || from || ask || approved {
                self.report.detail(
                    format_args!("subscription of {contact}"),
                    address,
                    NO_SUBSCRIPTION,
                );
            }
            item.groups
                .extend(groups.into_iter().filter(|group| !group.is_empty()));
            units.add(
                Kind::Contact,
                &contact,
                records::contact_writes(address, &contact, &item, self.options()),
            );
        }
        for request in &requests {
            match self
                .peer(Kind::Request, address, &request.from, &mut units)
                .await?
            {
                Some((from, true)) => units.add(
                    Kind::Request,
                    &from,
                    vec![request_write(address, &from, request)],
                ),
                Some((from, false)) => {
                    let place = format_args!("{address}, {from}");
                    self.report
                        .left_out(Kind::Request, 1, place, Successor::Nobody.reason());
                }
                None => {}
            }
        }
        let section = self
            .section(address, ledger::CONTACTS, owner.is_new)
            .await?;
        let writes = self.merge(
            (address, address.as_str()),
            (ledger::CONTACTS, section),
            units,
            owner.is_new,
        );
        self.target.write(address.as_str(), writes.await?);
        Ok(())
    }

    /// The address of a contact or of the sender of a request, and whether that user exists.
    /// `None`: the unit is left out.
    async fn peer(
        &self,
        kind: Kind,
        account: &BareJid,
        text: &str,
        units: &mut Units,
    ) -> Result<Option<(BareJid, bool)>> {
        let leave_out = |reason: &str| {
            self.report
                .left_out(kind, 1, format_args!("{account}, {text}"), reason);
            Ok(None)
        };
        let peer = match Jid::new(text) {
            Ok(jid) => jid.into_bare(),
            Err(error) => return leave_out(&convert::invalid_address(error)),
        };
        if !references::is_local(&peer, self.options()) {
            return Ok(Some((peer, true)));
        }
        if let Err(error) = peer.check_strict() {
            return leave_out(&convert::invalid_address(error));
        }
        // The removal clears the rosters. The same entry can belong to a new user of the name by
        // now. An account that has moved to another site keeps its entries.
        if let Some(reason @ (Refusal::RemovedHere | Refusal::Elsewhere)) =
            self.owner(&peer).and_then(|owner| owner.refusal)
        {
            units.keep(kind, &peer);
            return leave_out(reason.text());
        }
        match self.successor(&peer).await? {
            Successor::Same => Ok(Some((peer, true))),
            Successor::Nobody => Ok(Some((peer, false))),
            other @ Successor::Other => leave_out(other.reason()),
        }
    }

    /// The units of an account apart from its contacts, and the parts that are converted
    /// together with its nodes.
    pub(super) fn account_units(
        &self,
        address: &BareJid,
        account: &mut Account,
    ) -> (Units, Profile) {
        let mut units = Units::default();
        let blocked = self.addresses("blocked address", address, &account.blocked);
        if !blocked.is_empty() {
            units.add(
                Kind::BlockList,
                "",
                vec![stored::block_list(address, blocked)],
            );
        }
        if let Some(ArchivePreferences {
            default,
            always,
            never,
        }) = &account.archive_preferences
        {
            let default = default
                .as_deref()
                .and_then(|name| serde_json::from_value(name.into()).ok());
            let [always, never] =
                [always, never].map(|list| self.addresses("archive preference", address, list));
            units.add(
                Kind::Preferences,
                "",
                vec![stored::preferences(address, default, always, never)],
            );
        }
        if account.created.is_some() {
            self.report
                .warn("The dates on which the accounts were registered are left out.".into());
        }
        let mut bookmarks = None;
        for text in std::mem::take(&mut account.private) {
            match convert::element(&text).map(|element| stored::private_xml(address, &element)) {
                Ok(Some((name, write))) => units.add(Kind::Private, name, vec![write]),
                Ok(None) => bookmarks = Some(text),
                Err(reason) => {
                    units.is_incomplete = true;
                    self.report.lost(Kind::Private, address, reason);
                }
            }
        }
        (units, (account.vcard.take(), bookmarks))
    }

    /// Adds the last logout of an account, if it is later than the stored one.
    pub(super) async fn add_last_seen(
        &self,
        address: &BareJid,
        account: &Account,
        is_new: bool,
        units: &mut Units,
    ) -> Result {
        units.keep(Kind::LastSeen, "");
        let Some((time, status)) = &account.last_seen else {
            return Ok(());
        };

        let seconds = convert::time(*time).0 / 1_000;
        // The user can log in or out until the maintenance begins, so the decision is repeated.
        let is_due = is_new
            || (self.is_logout_due(address, seconds).await?
                && self.take_out_of_service(address).await?
                && self.is_logout_due(address, seconds).await?);
        if !is_due {
            return Ok(());
        }

        let legal = status.chars().filter(|char| is_char(*char));
        let kept = String::from_iter(legal.take(STATUS_CHARS_MAX));
        if kept != *status {
            let reason = "Muster keeps its first 1,024 characters, without those that XML forbids.";
            self.report
                .detail("part of the last status text", address, reason);
        }
        let write = stored::last_logout(address, seconds, kept);
        units.force(Kind::LastSeen, "", vec![write]);
        Ok(())
    }

    /// Whether a logout of the source should replace the stored one. Counts it otherwise. It is no
    /// reason to end a session.
    async fn is_logout_due(&self, address: &BareJid, seconds: u64) -> Result<bool> {
        let select = FEATURES.raw().get(address, LastLogout::NAME);
        let json = self.target.read(select).await?.unwrap_or_default();
        let stored = serde_json::from_slice::<LastLogout>(&json).ok();
        if stored.as_ref().is_some_and(|it| seconds <= it.seconds()) {
            self.report.count(Kind::LastSeen, Outcome::Unchanged, 1);
            return Ok(false);
        }

        if self.target.may_write(address) || stored.is_some_and(|it| it.awaits_first_login()) {
            return Ok(true);
        }
        self.target.begin().await?;
        let has_nodes = self.target.has_nodes().await?;
        if has_nodes {
            let reason = "Nodes are running, and a new time would end the sessions of the user.";
            self.report.left_out(Kind::LastSeen, 1, address, reason);
        }
        Ok(!has_nodes)
    }

    /// The valid addresses of a list. The others are reported.
    pub(super) fn addresses(
        &self,
        what: &str,
        owner: impl std::fmt::Display,
        list: &[String],
    ) -> Vec<Jid> {
        let prepare = |text: &String| {
            let refuse = |error| {
                self.report.detail(
                    format_args!("{what} {text}"),
                    &owner,
                    &convert::invalid_address(error),
                )
            };
            Jid::new(text).map_err(refuse).ok()
        };
        list.iter().filter_map(prepare).collect()
    }
}
