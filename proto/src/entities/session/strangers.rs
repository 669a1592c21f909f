//! The shares of strangers in the queues of an account. Strangers cannot exhaust the space for the
//! user and the contacts.
//!
//! A *stranger* is an address that is neither in the roster nor a receiver of directed presence.
//! Quotas count a sender by its [origin](crate::options::Options::quota_key). All users of another
//! server have one origin, because that server can invent users.

use std::collections::BTreeMap;

use jid::Jid;
use serde::{Deserialize, Serialize};

use super::{Change, Session};
use crate::entities::hooks::{FeatureChange, State, States};
use crate::entities::machine::{Env, Machine, Step};
use crate::stanza::Stanza;
use crate::store::Write;

/// In a full offline store, an origin may still have `offline_messages_max` divided by this number.
const OFFLINE_DIVISOR: u64 = 100;

/// The relation of another address to the user. Each has budgets of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// An address in the roster, a client of the user, or the user's server.
    Contact,
    /// An address to which a client sends its presence directly: mostly a room that
    /// the user has entered. A room to which the user has subscribed counts too.
    Room,
    /// Any other address.
    Stranger,
}

/// The number of messages that each origin of strangers has stored since the offline
/// store is half full.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfflineSenders(BTreeMap<String, u64>);

impl State for OfflineSenders {
    /// The origin of one more message; `None` resets all numbers.
    type Change = Option<String>;
    const NAME: &'static str = "offline-senders";

    fn apply(&mut self, origin: Option<String>) {
        match origin {
            Some(origin) => *self.0.entry(origin).or_default() += 1,
            None => self.0.clear(),
        }
    }
}

/// The origin of a message, unless it has used up its share of the offline store.
///
/// The result is also `None` if `offline_messages_max` origins are counted already, which
/// bounds the size of the counts.
fn origin_with_share<'a>(states: &States, message: &'a Stanza, env: &Env<'_>) -> Option<&'a str> {
    let origin = env.options.quota_key(message.from.as_ref()?);
    let max = env.options.limits.offline_messages_max;
    let senders = states.get::<OfflineSenders>();
    let count = senders
        .and_then(|senders| senders.0.get(origin))
        .copied()
        .unwrap_or_default();

    (count < max as u64 / OFFLINE_DIVISOR && senders.is_none_or(|senders| senders.0.len() < max))
        .then_some(origin)
}

impl Session {
    /// The relation of a sender or receiver. The bare address of the account counts as a
    /// stranger, because strangers can cause its messages: carbon copies, and requests to
    /// approve a subscription.
    pub fn relation(&self, other: Option<&Jid>) -> Relation {
        let Some(other) = other else {
            return Relation::Contact;
        };

        let is_server = other.node().is_none() && other.domain() == self.address.domain();
        if is_server
            || (other.is_full() && self.is_own(other))
            || self.roster.contains(&other.to_bare())
        {
            return Relation::Contact;
        }

        let mut directed = self.resources.iter().flat_map(|client| &client.directed);
        if directed.any(|to| to.node() == other.node() && to.domain() == other.domain())
            || self.has_chosen_room(other)
        {
            Relation::Room
        } else {
            Relation::Stranger
        }
    }

    /// Whether a stranger has sent this stanza.
    pub fn is_from_stranger(&self, stanza: &Stanza) -> bool {
        self.relation(stanza.from.as_ref()) == Relation::Stranger
    }

    /// Whether the offline store takes this message. Above its limit it has a reserve for contacts,
    /// who may use all of it. Strangers who have not filled the store may use half of the reserve.
    pub(super) fn fits_offline_store(&self, message: &Stanza, env: &Env<'_>) -> bool {
        let max = env.options.limits.offline_messages_max as u64;
        match self.offline.count().checked_sub(max) {
            _ if self.anonymous => false,
            None => true,
            Some(excess) if self.relation(message.from.as_ref()) == Relation::Contact => {
                excess < max
            }
            Some(excess) => {
                excess < max / 2 && origin_with_share(&self.features, message, env).is_some()
            }
        }
    }

    /// Counts a message that is about to be stored. Returns the write of the new numbers, if
    /// they have changed.
    ///
    /// `store_offline` calls this. Below half of the store's limit nothing is counted, and old
    /// numbers are reset.
    pub(super) fn count_sender(
        &mut self,
        message: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Option<Write> {
        let change = if self.offline.count() < step.options.limits.offline_messages_max as u64 / 2 {
            self.features.get::<OfflineSenders>().map(|_| None)?
        } else if self.relation(message.from.as_ref()) == Relation::Contact {
            return None;
        } else {
            Some(origin_with_share(&self.features, message, step)?.to_owned())
        };

        self.commit(
            Change::Feature(FeatureChange::new::<OfflineSenders>(&change)),
            step,
        );
        Some(self.features.write(&self.address, OfflineSenders::NAME))
    }
}
