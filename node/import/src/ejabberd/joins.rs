//! Joins the tables that refer to a node or a privacy list by its number.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::account::{Part, Rule};
use crate::collector::{Collector, Fact};
use crate::model::{Address, Damage, Item, NAME_BYTES_MAX, NAME_TOO_LONG, Node, Record};
use crate::sorter::{self, Sorter};

/// The number of rules in one privacy list.
const RULES_MAX: usize = 100_000;

/// A row with such a number.
#[derive(Serialize, Deserialize)]
pub enum Joined {
    /// The node with its owner and its name.
    Node(Box<Node>),
    /// Further options, affiliations or subscribers.
    NodePart(Box<Node>),
    Item(Item),
    /// The owner and the name of a privacy list.
    List(Address, String),
    Rule(Rule),
}

/// The rows of one database.
pub struct Joins {
    sorter: Sorter,
    failure: Option<io::Error>,
}

impl Joins {
    /// `directory` is for temporary files.
    pub fn new(directory: &Path) -> Self {
        Self {
            sorter: Sorter::new(directory),
            failure: None,
        }
    }

    /// Adds a row. [`Joins::finish`] reports a failure.
    pub fn push(&mut self, number: i64, row: &Joined) {
        let (kind, rank) = match row {
            Joined::Node(_) => (0, 0),
            Joined::NodePart(_) | Joined::Item(_) => (0, 1),
            Joined::List(..) => (1, 0),
            Joined::Rule(_) => (1, 1),
        };
        if self.failure.is_none() {
            self.failure = self
                .sorter
                .push(&sorter::key(kind, &[&number.to_string()], rank, 0), row)
                .err();
        }
    }

    /// Gives each row the owner and the name of its node or list.
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn finish(self, place: &str, out: &mut Collector<'_>) -> io::Result<()> {
        self.failure.map_or(Ok(()), Err)?;
        let mut sorted = self.sorter.finish()?;
        let mut orphans = 0;
        while let Some((key, value)) = sorted.pop()? {
            let mut next = || match sorted.pop_within(sorter::prefix(&key))? {
                Some((_, value)) => {
                    Ok::<_, io::Error>(Some(serde_json::from_slice::<Joined>(&value)?))
                }
                None => Ok(None),
            };
            match serde_json::from_slice(&value)? {
                Joined::Node(node) if node.name.len() > NAME_BYTES_MAX => {
                    out.skip(Damage::of(&node.owner), "node", &node.owner, NAME_TOO_LONG);
                }
                Joined::Node(node) => {
                    while let Some(row) = next()? {
                        let owner = node.owner.clone();
                        let name = node.name.clone();
                        match row {
                            Joined::NodePart(part) => out.record(
                                Record::Node(Box::new(Node {
                                    owner,
                                    name,
                                    ..*part
                                })),
                                0,
                            ),
                            Joined::Item(item) => {
                                let order = item.time.unwrap_or_default();
                                out.push(Fact::Item(owner, name, item), order);
                            }
                            _ => orphans += 1,
                        }
                    }
                    out.record(Record::Node(node), 0);
                }
                Joined::List(owner, name) => {
                    let mut rules = Vec::new();
                    while let Some(row) = next()? {
                        match row {
                            Joined::Rule(rule) if rules.len() < RULES_MAX => rules.push(rule),
                            _ => out.skip(
                                Damage::of(&owner),
                                format_args!("rule of privacy list {name}"),
                                &owner,
                                "The list is too long.",
                            ),
                        }
                    }
                    out.part(&owner, Part::PrivacyList(name, rules));
                }
                _ => orphans += 1,
            }
        }
        if orphans > 0 {
            // If the row of a node or a list was unreadable, its own report states the damage.
            out.skip(
                Damage::None,
                format_args!("{orphans} rows of nodes or privacy lists"),
                place,
                "Their node or list does not exist.",
            );
        }
        Ok(())
    }
}
