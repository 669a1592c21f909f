//! The delivery status of the messages between two addresses, without their content.
//!
//! Nothing is recorded for this purpose. The home of each address reads a [`Side`]: what the
//! archive and the queues of that address know now. [`page`] joins the copies of each message, its
//! receipts and its errors by the id of the message.

mod memory;
mod messages;
mod notes;
mod observation;
mod side;

use jid::BareJid;
use serde::Serialize;
use utoipa::ToSchema;

pub use memory::{InMemory, read_memory};
pub use messages::{MessageStatus, WaitingQueue};
pub use side::{Side, SideError};

/// One of the two addresses, and what is known about it.
pub struct Party {
    /// An account, a room, or any other bare address.
    pub address: BareJid,
    /// The facts from its archive and its queues, or the reason why they were not read.
    pub side: Result<Side, Unexamined>,
}

/// The reason why the archive and the queues of an address were not read.
pub enum Unexamined {
    /// The address is no account and no room of this server.
    Foreign,
    /// The caller has no rights for the address.
    Forbidden,
    /// The home of the address has this name, and has not answered.
    SiteUnanswered(String),
}

/// The messages of one page. Times are microseconds since 1970, like the ids of archives.
#[derive(Clone, Copy)]
pub struct PageBounds {
    /// Only later messages.
    pub after: u64,
    /// No later messages.
    pub until: u64,
    /// The number of messages, at least 1. Further messages with the same time as the last
    /// one stay on the page.
    pub limit: usize,
}

/// A page of the messages between two addresses. It has no content of any message.
#[derive(Serialize, ToSchema)]
pub struct DeliveryStatusPage {
    /// The oldest message comes first. A page can be empty although another one follows.
    messages: Vec<MessageStatus>,
    /// Sentences for people. They name the parts that were not examined, and present facts that can
    /// explain a missing message.
    pub notes: Vec<String>,
    /// The value of `after` for the next page.
    next: Option<String>,
    /// The nodes that have not answered. Messages that wait in their memory are missing.
    unanswered: Vec<String>,
    /// The sites that have not answered. What they know is missing.
    unanswered_sites: Vec<String>,
}

/// Joins what both sides know. Each side must have been read with the `after` of these bounds.
pub fn page(parties: &[Party; 2], bounds: PageBounds) -> DeliveryStatusPage {
    let sides = || parties.iter().filter_map(|party| party.side.as_ref().ok());
    let early_end = sides()
        .filter_map(|side| side.page_end)
        .min()
        .filter(|end| *end < bounds.until);
    let until = early_end.unwrap_or(bounds.until);

    let mut all = messages::join(parties);
    all.retain(|message| bounds.after < message.at && message.at <= until);
    let last_fitting = all
        .get(bounds.limit.saturating_sub(1))
        .map(|message| message.at);
    let full_at = last_fitting.filter(|at| all.last().is_some_and(|last| last.at > *at));
    all.retain(|message| full_at.is_none_or(|at| message.at <= at));

    let [first, second] = parties;
    let unanswered_site = |party: &Party| match &party.side {
        Err(Unexamined::SiteUnanswered(name)) => Some(name.clone()),
        _ => None,
    };
    DeliveryStatusPage {
        messages: all.iter().map(|message| message.status(parties)).collect(),
        notes: [
            notes::about(first, &second.address),
            notes::about(second, &first.address),
        ]
        .concat(),
        next: full_at.or(early_end).map(|at| at.to_string()),
        unanswered: distinct(
            sides()
                .flat_map(|side| side.unanswered.iter().cloned())
                .collect(),
        ),
        unanswered_sites: distinct(parties.iter().filter_map(unanswered_site).collect()),
    }
}

fn distinct(mut names: Vec<String>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    names
}
