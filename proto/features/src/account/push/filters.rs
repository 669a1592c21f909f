//! Tigase's filters of notifications: the app lists muted conversations, and a rule for each room.
//!
//! As in Prosody's `mod_cloud_notify_filters`, a room that is not listed keeps the
//! rule of the server.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::stanza::{Condition, Kind, MessageType, Stanza, StanzaError};
use serde::{Deserialize, Serialize};

use crate::account::sleep::mentions::is_mentioned;

pub(super) const MUTED: &str = "tigase:push:filter:muted:0";
pub(super) const GROUPCHAT: &str = "tigase:push:filter:groupchat:0";
/// The stored size of the filters of one registration, in bytes.
const BYTES_MAX: usize = 32 * 1_024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Rule {
    /// No stanza of this address notifies. The other rules concern only messages to all occupants.
    Muted,
    Never,
    /// A mention of the user or of this nickname notifies.
    Mentioned(String),
    Always,
}

/// The rules of a registration, by sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Filters(BTreeMap<BareJid, Rule>);

impl Filters {
    /// Reads the children of `<enable/>`. An invalid entry is skipped, because Siskin gives up
    /// push after an error.
    ///
    /// # Errors
    /// `policy-violation`: the filters exceed [`BYTES_MAX`].
    pub(super) fn parse(enable: &Element) -> Result<Self, StanzaError> {
        let read = |item: &Element| {
            let rule = match item.attr("allow") {
                _ if item.has_ns(MUTED) => Rule::Muted,
                Some("never") => Rule::Never,
                Some("mentioned") => Rule::Mentioned(item.attr("nick")?.to_owned()),
                Some("always") => Rule::Always,
                _ => return None,
            };
            Some((Jid::new(item.attr("jid")?).ok()?.into_bare(), rule))
        };
        let lists = [
            enable.get_child("groupchat", GROUPCHAT),
            enable.get_child("muted", MUTED),
        ];
        let filters = Self(
            lists
                .into_iter()
                .flatten()
                .flat_map(Element::children)
                .filter_map(read)
                .collect(),
        );
        if serde_json::to_vec(&filters).is_ok_and(|json| json.len() <= BYTES_MAX) {
            Ok(filters)
        } else {
            Err(Condition::PolicyViolation
                .text("Too many conversations have a rule for notifications."))
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the app wants each message of this room.
    pub(super) fn wants_all(&self, room: &BareJid) -> bool {
        self.0.get(room) == Some(&Rule::Always)
    }

    /// Whether the app wants no notification for a stanza to this account.
    pub(super) fn mutes(&self, stanza: &Stanza, account: &BareJid) -> bool {
        let Some(from) = stanza
            .from
            .as_ref()
            .filter(|_| !self.is_empty())
            .map(Jid::to_bare)
        else {
            return false;
        };
        let is_groupchat = stanza.kind == Kind::Message(MessageType::Groupchat);
        match self.0.get(&from) {
            Some(Rule::Muted) => true,
            Some(Rule::Never) => is_groupchat,
            Some(Rule::Mentioned(nick)) => {
                is_groupchat && !is_mentioned(stanza, account, &from, nick)
            }
            Some(Rule::Always) | None => false,
        }
    }
}
