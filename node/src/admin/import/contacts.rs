//! The small data of an account: contacts, subscription requests, the block list, preferences and private XML.

use jid::{BareJid, Jid};
use muster_features::account::import as stored;
use muster_import::{Account, ArchivePreferences, Contact, Request};
use muster_proto::accounts::records;
use muster_proto::session::Item;
use muster_proto::stanza::PresenceType;
use muster_proto::store::{Key, Write, collection};
use muster_proto::xml::{Build, el};
use muster_proto::{Stanza, ns};

use super::ledger::Units;
use super::report::Kind;
use super::spool::Profile;
use super::{Import, convert};

/// The write of an open subscription request (RFC 6121 §3.1.3).
fn request_write(account: &BareJid, from: &BareJid, request: &Request) -> Write {
    let mut presence =
        Stanza::presence(PresenceType::Subscribe).with_from(from.clone()).with_to(account.clone());
    let status = request.status.iter().map(|text| el("status", ns::CLIENT).text_of(text));
    let nick = request.nick.iter().map(|text| el("nick", ns::NICK).text_of(text));
    status.chain(nick).for_each(|child| presence.push(&child));
    Write::SetField(Key::new(collection::REQUESTS, account.as_str()), from.to_string(), presence.to_xml())
}

impl Import<'_> {
    /// The units of an account, and the parts that are converted together with its nodes.
    pub(super) fn account_units(&self, address: &BareJid, account: &mut Account) -> (Units, Profile) {
        let mut units = Units::default();
        let prepare = |kind, text: &str| {
            let refuse = |error| {
                self.report.left_out(
                    kind,
                    1,
                    format_args!("{address}, {text}"),
                    &convert::invalid_address(error),
                );
            };
            Jid::new(text).map(Jid::into_bare).map_err(refuse).ok()
        };
        if account.roster.len() > self.options().limits.roster_items_max {
            self.report
                .warn("Some rosters exceed limits.roster_items_max. Their users cannot add contacts.".into());
        }
        for Contact { jid, name, to, from, ask, approved, groups } in std::mem::take(&mut account.roster) {
            let Some(contact) = prepare(Kind::Contact, &jid) else { continue };
            let mut item = Item { name, to, from, ask: ask && !to, approved, ..Item::default() };
            item.groups.extend(groups.into_iter().filter(|group| !group.is_empty()));
            units.add(
                Kind::Contact,
                &contact,
                records::contact_writes(address, &contact, &item, self.options()),
            );
        }
        for request in &account.requests {
            let Some(from) = prepare(Kind::Request, &request.from) else { continue };
            units.add(Kind::Request, &from, vec![request_write(address, &from, request)]);
        }
        let blocked = self.addresses("blocked address", address, &account.blocked);
        if !blocked.is_empty() {
            units.add(Kind::BlockList, "", vec![stored::block_list(address, blocked)]);
        }
        if let Some(ArchivePreferences { default, always, never }) = &account.archive_preferences {
            let default = default.as_deref().and_then(|name| serde_json::from_value(name.into()).ok());
            let [always, never] =
                [always, never].map(|list| self.addresses("archive preference", address, list));
            units.add(Kind::Preferences, "", vec![stored::preferences(address, default, always, never)]);
        }
        let mut bookmarks = None;
        for text in std::mem::take(&mut account.private) {
            match convert::element(&text).map(|element| stored::private_xml(address, &element)) {
                Ok(Some((name, write))) => units.add(Kind::Private, name, vec![write]),
                Ok(None) => bookmarks = Some(text),
                Err(reason) => {
                    units.is_incomplete = true;
                    self.report.left_out(Kind::Private, 1, address, reason);
                }
            }
        }
        (units, (account.vcard.take(), bookmarks))
    }

    /// The valid addresses of a list. The others are reported.
    pub(super) fn addresses(&self, what: &str, owner: impl std::fmt::Display, list: &[String]) -> Vec<Jid> {
        let prepare = |text: &String| {
            let refuse = |error| {
                self.report.detail(format_args!("{what} {text}"), &owner, &convert::invalid_address(error))
            };
            Jid::new(text).map_err(refuse).ok()
        };
        list.iter().filter_map(prepare).collect()
    }
}
