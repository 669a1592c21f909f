//! The last retracted messages of an account's conversations. The account refuses each later
//! correction of them, and clients do not get them from the offline store.

use std::collections::VecDeque;

use data_encoding::HEXLOWER;
use muster_proto::hooks::{Cx, State};
use muster_proto::session::Session;
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};
use muster_proto::{archive, ns};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::{retracted_id, versions};

/// The ids of retracted messages that an account remembers.
const RETRACTED_MAX: usize = 200;

/// The retracted messages, oldest first, each as a [`reference()`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetractedIds(VecDeque<String>);

impl State for RetractedIds {
    /// References, and whether they are added or removed.
    type Change = (Vec<String>, bool);
    const NAME: &'static str = "retracted-ids";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, (references, is_added): Self::Change) {
        self.0.retain(|known| !references.contains(known));
        self.0.extend(references.into_iter().filter(|_| is_added));
        self.0.drain(..self.0.len().saturating_sub(RETRACTED_MAX));
    }
}

/// The ids in the archive of the messages that administrators have removed, oldest first. No sender
/// can displace them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemovedIds(VecDeque<u64>);

impl State for RemovedIds {
    type Change = Vec<u64>;
    const NAME: &'static str = "removed-ids";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, ids: Self::Change) {
        self.0.retain(|known| !ids.contains(known));
        self.0.extend(ids);
        self.0.drain(..self.0.len().saturating_sub(RETRACTED_MAX));
    }
}

/// A hash of an id, and of the sender and the receiver of this message. Occupants of a room differ
/// by their nicknames.
fn reference(message: &Stanza, id: &str) -> String {
    let [from, to] =
        [&message.from, &message.to].map(|jid| jid.as_ref().map_or("", |jid| jid.as_str()));
    let [from, to] = [from, to].map(|jid| jid.split_once('/').unwrap_or((jid, "")));
    let nick = if message.facts.contains(Facts::MUC_USER) {
        from.1
    } else {
        ""
    };
    HEXLOWER.encode(&Sha1::digest([from.0, nick, to.0, id].join("\n"))[..8])
}

fn is_known(session: &Session, reference: &String) -> bool {
    session
        .features
        .get::<RetractedIds>()
        .is_some_and(|known| known.0.contains(reference))
}

/// Remembers that the author of this message has retracted the messages with these ids.
pub(super) fn remember<'a>(
    cx: &mut Cx<'_, '_>,
    message: &Stanza,
    ids: impl IntoIterator<Item = &'a str>,
) {
    let references = ids
        .into_iter()
        .take(RETRACTED_MAX)
        .map(|id| reference(message, id));
    let new: Vec<_> = references
        .filter(|reference| !is_known(cx.session, reference))
        .collect();
    if !new.is_empty() && cx.session.exists {
        cx.persist::<RetractedIds>(&(new, true));
    }
}

fn corrects_known(session: &Session, message: &Stanza) -> bool {
    let element = message
        .facts
        .contains(Facts::AMENDMENT)
        .then(|| message.to_element());
    element
        .as_ref()
        .and_then(versions::corrected)
        .is_some_and(|id| is_known(session, &reference(message, id)))
}

fn is_direct(message: &Stanza) -> bool {
    matches!(
        message.kind,
        Kind::Message(MessageType::Normal | MessageType::Chat)
    )
}

/// Remembers the retraction of any sender while messages wait. Unacknowledged messages count,
/// because they can be stored later.
pub(super) fn on_incoming(cx: &mut Cx<'_, '_>, message: &Stanza) {
    let Some(id) = retracted_id(message).filter(|_| is_direct(message)) else {
        return;
    };
    let Session {
        offline, resources, ..
    } = &*cx.session;
    let has_unacked = resources
        .iter()
        .flat_map(|client| &client.managed)
        .any(|managed| !managed.queue.is_empty());
    if has_unacked || offline.count + offline.unconfirmed_count > 0 {
        remember(cx, message, [id.as_str()]);
    }
}

/// Whether a delayed message was retracted, or corrects such a message. The retraction passes,
/// because the client can have the message from the archive. Version 0.3 of XEP-0424 names a
/// message by its `origin-id`.
pub(super) fn is_withheld(session: &Session, message: &Stanza) -> bool {
    let is_named =
        |id: Option<&str>| id.is_some_and(|id| is_known(session, &reference(message, id)));
    if !message.facts.contains(Facts::DELAY) {
        return false;
    }
    if let Some(RemovedIds(removed)) = session.features.get()
        && archive::id_in(message, &session.address).is_some_and(|id| removed.contains(&id))
    {
        return true;
    }
    session.features.get::<RetractedIds>().is_some()
        && is_direct(message)
        && (is_named(message.id.as_deref())
            || message
                .child("origin-id", ns::SID)
                .is_some_and(|origin| is_named(origin.attr("id")))
            || corrects_known(session, message))
        && retracted_id(message).is_none()
}

/// Examines a new message. Returns whether it corrects a retracted message.
pub fn corrects_retracted(cx: &mut Cx<'_, '_>, message: &Stanza) -> bool {
    if cx.session.features.get::<RetractedIds>().is_none() || !is_direct(message) {
        return false;
    }
    if corrects_known(cx.session, message) {
        // The next correction can name this one.
        remember(cx, message, message.id.as_deref());
        return true;
    }
    // A client can use an id again.
    if let Some(own) = message
        .id
        .as_deref()
        .map(|id| reference(message, id))
        .filter(|it| is_known(cx.session, it))
    {
        cx.persist::<RetractedIds>(&(vec![own], false));
    }
    false
}
