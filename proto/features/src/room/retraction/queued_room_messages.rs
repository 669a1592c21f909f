//! Deletes the removed messages of a room from the queue of a client that has lost its connection.

use jid::Jid;
use muster_proto::hooks::Cx;
use muster_proto::mucsub;
use muster_proto::stanza::{Kind, MessageType, Stanza};

use super::room_search::author;
use super::versions::{self, Collector, Links};
use super::{pending, retracted_id};

fn is_from_room(message: &Stanza, room: &Jid) -> bool {
    message.kind == Kind::Message(MessageType::Groupchat)
        && message.from.as_ref().map(Jid::as_bare_str) == Some(room.as_bare_str())
}

/// Only the room can name the message of another author, and it uses the id of its archive.
pub(super) fn links(message: &Stanza, room: &str) -> Links {
    let element = message.to_element();
    let stanza_id = versions::stanza_id(&element, room);
    let named = |id: &str| format!("{}\n{id}", author(&element));
    let own = versions::own_ids(&element).chain(stanza_id).map(named);
    Links {
        position: 0,
        names: own.chain(stanza_id.map(|id| format!("\n{id}"))).collect(),
        corrects: versions::corrected(&element).map(named),
    }
}

/// The name of the message with the id that a retraction or a moderation has.
pub(super) fn name(retraction: &Stanza, id: &str) -> String {
    if retraction.from.as_ref().is_some_and(Jid::is_bare) {
        format!("\n{id}")
    } else {
        format!("{}\n{id}", author(&retraction.to_element()))
    }
}

/// Handles a retraction or a moderation that a room passes on. Without enough budget the client
/// gets the message and then its retraction, as a connected client does.
pub(crate) fn on_incoming(cx: &mut Cx<'_, '_>, retraction: &Stanza) {
    let Some(id) = retracted_id(retraction) else {
        return;
    };
    let Some(from) = retraction.from.as_ref() else {
        return;
    };
    if !is_from_room(retraction, from)
        || cx.session.resources.iter().all(|it| it.is_attached())
        || !pending::take_read(cx, retraction)
    {
        return;
    }

    cx.session.withdraw_answers(&from.to_bare(), cx.step);
    let name = name(retraction, &id);
    cx.session.remove_queued(cx.step, |queue| {
        let mut collector = Collector::new([(name.clone(), 0)]);
        for (index, message) in queue.iter().rev() {
            let unwrapped = mucsub::unwrap(message);
            let message = unwrapped.as_ref().unwrap_or(message);
            if !collector.is_complete()
                && is_from_room(message, from)
                && retracted_id(message).is_none()
            {
                collector.add_older(links(message, from.as_bare_str()), || *index);
            }
        }
        collector.finish().into_iter().map(|it| it.data).collect()
    });
}
