//! The parts of a conversation that only running entities know: unacknowledged stanzas, and the
//! recent messages of a room.

use std::collections::BTreeSet;

use jid::BareJid;
use muster_actors::System;
use muster_actors::requests::RequestError;
use muster_proto::component::Component;
use muster_proto::external::{ExternalDomain, Protocol, partition};
use muster_proto::machine::Clocks;
use muster_proto::options::RemoteKind;
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::sm_queue::UnackedStanza;
use muster_proto::stanza::{MessageType, Stanza};
use serde::{Deserialize, Serialize};

use super::WaitingQueue;
use super::observation::{Conversation, Observation};

/// The number of stanzas that are taken from one entity.
const STANZAS_MAX: usize = 1_000;

/// The facts about a conversation that the entities of one node have in memory.
#[derive(Default, Serialize, Deserialize)]
pub struct InMemory {
    pub(super) observations: Vec<Observation>,
    /// A client has the offline messages up to this id, although the store can still have them.
    pub(super) offline_confirmed: u64,
    /// Whether an entity has more stanzas of the conversation than were taken.
    pub(super) is_cut: bool,
}

/// A stanza of an entity. It shares its bytes with the original, and is parsed outside
/// the entity's thread.
struct TimedStanza {
    /// Microseconds since 1970.
    at: u64,
    stanza: Stanza,
}

impl TimedStanza {
    fn of(queued: &UnackedStanza, clocks: Clocks) -> Self {
        Self {
            at: clocks.date_of(queued.at).0.saturating_mul(1_000),
            stanza: queued.stanza.clone(),
        }
    }
}

/// The part of a session entity that matters here.
#[derive(Default)]
struct SessionQueues {
    unacknowledged: Vec<TimedStanza>,
    offline_confirmed: u64,
}

impl InMemory {
    fn add(&mut self, stanzas: &[TimedStanza], observe: impl Fn(&Stanza, u64) -> Vec<Observation>) {
        self.is_cut |= stanzas.len() >= STANZAS_MAX;
        self.observations
            .extend(stanzas.iter().flat_map(|it| observe(&it.stanza, it.at)));
    }
}

/// Asks those entities of `owner` that run on this node, and the entity that sends its stanzas to
/// the domain of `contact`.
///
/// # Errors
/// An entity is too busy to answer.
pub async fn read_memory(
    system: &System,
    owner: &BareJid,
    contact: &BareJid,
) -> Result<InMemory, RequestError> {
    let conversation = Conversation { owner, contact };
    let options = system.options();
    let mut found = InMemory::default();

    let pair = [owner.clone(), contact.clone()];
    if options.conference(owner.domain().as_str()).is_some() {
        let recent = system
            .inspect(owner, |room: &Room, _| recent_messages(room))
            .await?;
        found.add(&recent.unwrap_or_default(), |stanza, at| {
            conversation.of_room_entry(stanza, at)
        });
        // The store has the older messages of a room.
        found.is_cut = false;
    } else {
        let pair = pair.clone();
        let read = move |session: &Session, clocks: Clocks| session_queues(session, &pair, clocks);
        let queues = system.inspect(owner, read).await?.unwrap_or_default();
        found.add(&queues.unacknowledged, |it, at| {
            conversation.of_queued(it, at, WaitingQueue::Session)
        });
        found.offline_confirmed = queues.offline_confirmed;
    }

    let sent = Stanza::message(MessageType::Chat).with_from(owner.clone());
    let entity = partition::entity_for(contact, Some(&sent), &options);
    let waiting = match options.remote(contact.domain().as_str()) {
        Some(RemoteKind::Server) => {
            let read =
                move |server: &RemoteDomain, clocks: Clocks| unconfirmed(server, &pair, clocks);
            system.inspect(&entity, read).await?
        }
        Some(RemoteKind::Component) => {
            let read =
                move |component: &Component, clocks: Clocks| unconfirmed(component, &pair, clocks);
            system.inspect(&entity, read).await?
        }
        None => None,
    };
    found.add(&waiting.unwrap_or_default(), |it, at| {
        conversation.of_queued(it, at, WaitingQueue::Server)
    });
    Ok(found)
}

/// The newest messages of a room. A temporary room has no others.
fn recent_messages(room: &Room) -> Vec<TimedStanza> {
    let newest = room.recent_messages().rev().take(STANZAS_MAX);
    newest
        .map(|entry| TimedStanza {
            at: entry.id,
            stanza: entry.stanza.clone(),
        })
        .collect()
}

/// The messages of the contact that no client has acknowledged, each once. Offline messages are
/// read from the store instead.
fn session_queues(
    session: &Session,
    [owner, contact]: &[BareJid; 2],
    clocks: Clocks,
) -> SessionQueues {
    let conversation = Conversation { owner, contact };
    let mut copy_groups = BTreeSet::new();
    let unacknowledged = session
        .resources
        .iter()
        .filter_map(|resource| resource.managed.as_ref())
        .flat_map(|managed| &managed.queue)
        .filter(|it| conversation.is_queued(&it.stanza, WaitingQueue::Session))
        .filter(|it| it.offline_id == 0 && !it.is_delivered_elsewhere())
        .filter(|it| it.copy_group == 0 || copy_groups.insert(it.copy_group))
        .take(STANZAS_MAX)
        .map(|it| TimedStanza::of(it, clocks))
        .collect();
    SessionQueues {
        unacknowledged,
        offline_confirmed: session.offline.confirmed(),
    }
}

/// The messages of the owner that the server or the component of the contact has not confirmed.
fn unconfirmed<P: Protocol>(
    domain: &ExternalDomain<P>,
    [owner, contact]: &[BareJid; 2],
    clocks: Clocks,
) -> Vec<TimedStanza> {
    let conversation = Conversation { owner, contact };
    let queued = domain
        .connections
        .iter()
        .flat_map(|connection| &connection.queue.queue);
    let of_conversation =
        queued.filter(|it| conversation.is_queued(&it.stanza, WaitingQueue::Server));
    of_conversation
        .take(STANZAS_MAX)
        .map(|it| TimedStanza::of(it, clocks))
        .collect()
}
