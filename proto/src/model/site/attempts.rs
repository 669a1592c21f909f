//! The stored attempts of an inbox to deliver messages to rooms.
//!
//! A room sends a message to its occupants before it has stored the
//! [receipt](crate::site::receipts), and a temporary room stores none. A room that has lost its
//! state would send a repeated entry again, to occupants who can have it already. So an inbox
//! stores each attempt first. If the room can have lost its state since, the sender of a repeated
//! entry gets an error.

use muster_ids::Incarnation;
use serde::{Deserialize, Serialize};

use super::link::Cursor;
use crate::store::{Select, Write, table};

table! {
    /// The attempts of an inbox. Each connection uses its own fields, so a late write
    /// replaces no newer attempt.
    SITE_ATTEMPTS: Map<str, Attempt> = "site-attempts", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The number of nodes that have the state of a room: its owner and its backup node.
const COPIES: usize = 2;

/// Entries that an inbox may have routed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// The last of these entries.
    pub last: Cursor,
    /// The nodes that were up.
    pub nodes: Vec<Incarnation>,
}

/// The attempts that one connection knows, each with its field.
#[derive(Debug)]
pub struct Attempts {
    owner: String,
    /// Those of earlier connections.
    earlier: Vec<(String, Attempt)>,
    /// Those of this connection, newest last.
    own: Vec<(String, Attempt)>,
}

impl Attempts {
    /// The stored attempts of the inbox with this [record owner](super::inbox::owner).
    pub fn select(owner: String) -> Select<Self> {
        SITE_ATTEMPTS.all(owner.clone()).map(move |earlier| Self {
            owner,
            earlier,
            own: vec![],
        })
    }

    /// Whether a room can have handled the entry, and then have lost both its copies.
    pub fn is_in_doubt(&self, entry: Cursor, is_dead: impl Fn(Incarnation) -> bool) -> bool {
        self.earlier.iter().any(|(_, Attempt { last, nodes })| {
            last.covers(entry)
                && nodes.iter().filter(|node| is_dead(**node)).count() >= nodes.len().min(COPIES)
        })
    }

    /// Whether this connection has stored an attempt for the entry.
    pub fn covers(&self, entry: Cursor) -> bool {
        self.own
            .last()
            .is_some_and(|(_, attempt)| attempt.last.covers(entry))
    }

    /// The writes that add an attempt, and remove those whose entries the stored cursors cover.
    pub fn add(&mut self, attempt: Attempt, stored: &[Cursor], random: u64) -> Vec<Write> {
        // An inbox finishes the entries of one producer before those of the next.
        let is_finished = |(_, old): &mut (String, Attempt)| {
            old.last.producer != attempt.last.producer
                || stored.iter().any(|it| it.covers(old.last))
        };
        let replaced = self.own.pop_if(|(_, newest)| newest.nodes == attempt.nodes);
        let finished = self
            .earlier
            .extract_if(.., is_finished)
            .chain(self.own.extract_if(.., is_finished));
        let mut writes =
            Vec::from_iter(finished.map(|(field, _)| SITE_ATTEMPTS.remove(&self.owner, &field)));

        let field = replaced.map_or_else(|| format!("{random:016x}"), |(field, _)| field);
        writes.push(SITE_ATTEMPTS.set(&self.owner, &field, &attempt));
        self.own.push((field, attempt));
        writes
    }

    /// The writes that remove the attempts of this connection. The stored cursor must cover all
    /// entries that it has routed.
    pub fn finish(self) -> Vec<Write> {
        self.own
            .iter()
            .map(|(field, _)| SITE_ATTEMPTS.remove(&self.owner, field))
            .collect()
    }
}
