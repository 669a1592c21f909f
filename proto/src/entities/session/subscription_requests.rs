//! Requests for a subscription that the user has not answered (RFC 6121 §3.1.3).

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::strangers::Relation;
use crate::entities::machine::Env;
use crate::stanza::Stanza;

/// Bytes of the subscription requests that wait for the user's answer; each login brings them
/// again. Requests for a full roster fit.
const REQUESTS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// One origin may use [`REQUESTS_BYTES_MAX`] divided by this number.
const REQUESTS_DIVISOR: usize = 8;

/// The waiting requests of an account, by their senders.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SubscriptionRequests(BTreeMap<BareJid, Stanza>);

impl SubscriptionRequests {
    /// The number of requests.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no request waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The request of a contact.
    pub fn get(&self, contact: &BareJid) -> Option<&Stanza> {
        self.0.get(contact)
    }

    /// The contacts that wait for an answer, in order of their addresses.
    pub fn senders(&self) -> impl Iterator<Item = &BareJid> {
        self.0.keys()
    }

    /// The requests, in order of their senders.
    pub fn stanzas(&self) -> impl Iterator<Item = &Stanza> {
        self.0.values()
    }

    /// Sets or removes the request of a contact.
    pub(super) fn set(&mut self, contact: BareJid, request: Option<Stanza>) {
        match request {
            Some(request) => self.0.insert(contact, request),
            None => self.0.remove(&contact),
        };
    }

    /// Whether one more subscription request of this sender can wait for the user's answer.
    /// Contacts have 50 % more space.
    pub(super) fn has_room_for(&self, from: &Jid, relation: Relation, env: &Env<'_>) -> bool {
        let origin = env.options.quota_key(from);
        let count_max = env.options.limits.roster_items_max;

        let mut all = 0;
        let mut own = 0;
        for (sender, request) in &self.0 {
            all += request.bytes();
            own += if env.options.quota_key(sender) == origin {
                request.bytes()
            } else {
                0
            };
        }

        match relation {
            Relation::Contact => all <= REQUESTS_BYTES_MAX + REQUESTS_BYTES_MAX / 2,
            Relation::Room | Relation::Stranger => {
                all <= REQUESTS_BYTES_MAX
                    && own <= REQUESTS_BYTES_MAX / REQUESTS_DIVISOR
                    && self.0.len() < count_max
            }
        }
    }
}
