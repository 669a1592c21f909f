//! The work that waits for a client. It is replicated, because the client's
//! stanzas count as handled.
//!
//! Flow control (`pacing.rs`) defers joins, archive queries and probes while a client has too many
//! in progress, and other requests while its account is far over its rate limit. That
//! [limit](crate::session::budget) counts in points.

use std::collections::{BTreeMap, VecDeque};

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::{ProbeScope, belongs_to};
use crate::entities::hooks::State;
use crate::stanza::{Kind, PresenceType, Stanza};

/// The number of different probes of one client that can be in progress. Each change of its
/// capabilities can add one.
const PROBES_MAX: usize = 8;

/// The stanzas and probes of one client that wait, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::entities::session) struct DeferredWork {
    pub(super) stanzas: VecDeque<DeferredStanza>,
    /// The size of the stanzas.
    pub(super) bytes: usize,
    /// The sum of their points.
    pub(super) points: u64,
    pub(super) probes: Vec<DeferredProbe>,
    /// The shared contacts whose changes the client does not know. `true`: the contact
    /// also gets a probe.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) contacts: BTreeMap<BareJid, bool>,
}

/// A request or a presence, as the client sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::entities::session) struct DeferredStanza {
    pub(super) xml: String,
    pub(super) precedes: Precedes,
    /// The cost of the stanza if the end of the session executes it, and otherwise 0.
    #[serde(default)]
    pub(super) points: u64,
}

/// The later stanzas of the client that must not overtake a deferred stanza (RFC 6120 §10.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Precedes {
    /// Only joins and archive queries. This is a query of the account's archive, which is answered
    /// later in any case.
    Nothing,
    /// Requests and presence to this address.
    RequestsTo(BareJid),
    /// All stanzas to this room.
    AllTo(BareJid),
    /// All requests and all presence.
    Requests,
}

/// A probe that was not sent to all contacts yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::entities::session) struct DeferredProbe {
    pub(super) xml: String,
    pub(super) scope: ProbeScope,
    /// The last contact that the probe was sent to.
    pub(super) after: Option<BareJid>,
}

/// A change of [`DeferredWork`].
#[derive(Serialize, Deserialize)]
pub(in crate::entities::session) enum DeferredChange {
    Push(DeferredStanza),
    /// The stanza at this index is handled.
    Remove(usize),
    /// Adds a probe. An equal probe in progress is restarted.
    Probe(DeferredProbe),
    /// The first probe was sent up to this contact. `None`: to all contacts.
    Probed(Option<BareJid>),
    /// Adds to [`DeferredWork::contacts`].
    Contacts(Vec<(BareJid, bool)>),
    /// This number of the first contacts was announced.
    Announced(usize),
}

impl State for DeferredWork {
    type Change = DeferredChange;
    const NAME: &'static str = "deferred-work";

    fn apply(&mut self, change: DeferredChange) {
        match change {
            DeferredChange::Push(stanza) => {
                self.bytes += stanza.xml.len();
                self.points += stanza.points;
                self.stanzas.push_back(stanza);
            }
            DeferredChange::Remove(index) => {
                let Some(stanza) = self.stanzas.remove(index) else {
                    return;
                };

                self.bytes -= stanza.xml.len();
                self.points = self.points.saturating_sub(stanza.points);
            }
            DeferredChange::Probe(probe) => {
                self.probes.retain(|other| other.xml != probe.xml);
                self.probes.truncate(PROBES_MAX - 1);
                self.probes.push(probe);
            }
            DeferredChange::Probed(_) if self.probes.is_empty() => {}
            DeferredChange::Probed(None) => drop(self.probes.remove(0)),
            DeferredChange::Probed(after) => self.probes[0].after = after,
            DeferredChange::Contacts(contacts) => {
                for (it, is_probed) in contacts {
                    *self.contacts.entry(it).or_default() |= is_probed;
                }
            }
            DeferredChange::Announced(count) => {
                for _ in 0..count {
                    drop(self.contacts.pop_first());
                }
            }
        }
    }
}

impl DeferredWork {
    /// The stanza at this index.
    pub(super) fn stanza(&self, index: usize) -> Option<Stanza> {
        Stanza::parse(self.stanzas.get(index)?.xml.as_bytes()).ok()
    }

    /// Whether a request or a presence must wait behind the deferred stanzas.
    ///
    /// `is_bulk` means that the stanza is a join or an archive query. These keep their
    /// order among each other.
    pub(super) fn precedes(&self, stanza: &Stanza, is_bulk: bool) -> bool {
        // Unavailable presence also leaves all rooms (RFC 6121 §4.6.3).
        let leaves =
            stanza.kind == Kind::Presence(PresenceType::Unavailable) && stanza.to.is_none();

        self.stanzas
            .iter()
            .any(|deferred| match &deferred.precedes {
                Precedes::Requests => true,
                Precedes::Nothing => is_bulk,
                Precedes::RequestsTo(address) | Precedes::AllTo(address) => {
                    is_bulk
                        || leaves
                        || stanza.to.as_ref().is_some_and(|to| belongs_to(to, address))
                }
            })
    }

    /// The index of the first stanza to a room, if a join of that room waits.
    ///
    /// A message is never deferred. So `flush_deferred_join` uses this to handle the join, and the
    /// stanzas before it, ahead of a message to that room.
    pub(super) fn first_up_to_join(&self, to: &Jid) -> Option<usize> {
        let mut first = None;
        for (index, deferred) in self.stanzas.iter().enumerate() {
            match &deferred.precedes {
                Precedes::AllTo(room) if belongs_to(to, room) => return first.or(Some(index)),
                Precedes::RequestsTo(room) if belongs_to(to, room) => first = first.or(Some(index)),
                _ => {}
            }
        }

        None
    }
}
