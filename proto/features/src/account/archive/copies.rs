//! Rooms and gateways send a copy of a private message to each client of a user. The archive takes
//! the first copy, and the other copies get the same id.

use std::collections::VecDeque;

use muster_proto::session::Session;
use muster_proto::stanza::{Facts, Stanza};

use crate::hash;

/// The number of copies that an account remembers. The copies of one message arrive
/// directly after each other.
const COPIES_MAX: usize = 64;
/// The time in which all copies of a message arrive, in microseconds.
const COPIES_MICROS_MAX: u64 = 60_000_000;

/// The newest messages to single clients, oldest first.
#[derive(Clone, Debug, Default)]
struct Recent(VecDeque<Arrival>);

#[derive(Clone, Copy, Debug)]
struct Arrival {
    /// A hash of the sender, the id and the children.
    content: u64,
    /// A hash of the receiving resource.
    receiver: u64,
    /// The id in the archive.
    id: u64,
}

/// The id of the message in the archive: the id of an earlier copy to another
/// client, or else `new`.
pub(super) fn id_for(session: &mut Session, message: &Stanza, new: u64) -> u64 {
    let may_have_copies = message.facts.contains(Facts::MUC_USER)
        || message.id.is_some() && session.resources.len() > 1;
    let Some(resource) = message
        .to
        .as_ref()
        .and_then(|to| to.resource())
        .filter(|_| may_have_copies)
    else {
        return new;
    };
    let from = message.from.as_ref().map(|from| from.as_str());
    let content = hash((from, &message.id, &message.inner[..]));
    let receiver = hash(resource.as_str());
    let Recent(recent) = session.transient().value();
    recent.retain(|arrival| arrival.id + COPIES_MICROS_MAX > new);
    // The same content for the same client is a new message.
    let is_missing = |id| {
        !recent
            .iter()
            .any(|arrival| arrival.id == id && arrival.receiver == receiver)
    };
    let earlier = recent
        .iter()
        .rfind(|arrival| arrival.content == content)
        .map(|arrival| arrival.id);
    let id = earlier.filter(|id| is_missing(*id)).unwrap_or(new);
    if recent.len() == COPIES_MAX {
        recent.pop_front();
    }
    recent.push_back(Arrival {
        content,
        receiver,
        id,
    });
    id
}
