//! Reads what the archive and the queues of one account or room know about a conversation. It runs
//! at the home of that address.

use futures_util::future::try_join_all;
use jid::{BareJid, Jid};
use muster_actors::System;
use muster_actors::requests::RequestError;
use muster_actors::storage::Storage;
use muster_api::rpc::query_all;
use muster_cluster::Slot;
use muster_features::admin::adhoc::inspection::{InspectRoom, Inspection};
use muster_proto::archive::{ARCHIVE, HISTORY, Preference, conversation};
use muster_proto::machine::Machine;
use muster_proto::pubsub::{PUBSUB, content_field};
use muster_proto::session::offline::OFFLINE;
use muster_proto::site::entry::{Content, Header};
use muster_proto::site::outbox::{self, Outbox, SITE_LOG};
use muster_proto::site::{Location, Partition};
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::store::catalogue::Table;
use muster_proto::store::{Page, Select, StoreError};
use muster_proto::xml::el;
use muster_proto::{codecs, ns};
use serde::{Deserialize, Serialize};

use super::WaitingQueue;
use super::observation::{Conversation, Fact, Observation};

/// The number of entries in one read from the store.
const CHUNK: usize = 100;
/// A scan ends when it has read this number of bytes.
const SCAN_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The scan from the start of a page. Its second half only supplies the receipts and the errors
/// for the first half.
const FORWARD: ScanLimits = ScanLimits {
    entries_max: 10_000,
    observations_max: 1_000,
};
/// The scan before the start of a page. It finds the first copy of a message whose later copy would
/// look like another message.
const BACKWARD: ScanLimits = ScanLimits {
    entries_max: 1_000,
    observations_max: 200,
};
/// A side of another site with more observations is invalid. The limits of all scans and
/// entities add up to less.
const OBSERVATIONS_MAX: usize = 10_000;

/// The reason why a side cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SideError {
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The entity of the address has not answered.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// The facts about one conversation in the archive and the queues of one account or room.
#[derive(Default, Serialize, Deserialize)]
pub struct Side {
    pub(super) is_room: bool,
    pub(super) present: Vec<PresentFact>,
    pub(super) observations: Vec<Observation>,
    /// The user has read the contact's messages up to this id of the archive (XEP-0490).
    pub(super) read_until: Option<u64>,
    /// A scan has reached its limit, so the page must end at this time, in microseconds since 1970.
    pub(super) page_end: Option<u64>,
    /// The nodes that have not answered.
    pub(super) unanswered: Vec<String>,
}

/// A fact that holds now. It need not have held when a message was sent.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PresentFact {
    Missing,
    Disabled,
    DomainInactive,
    BlocksContact,
    ArchivesNothing,
    ArchivesOnlyRoster,
    ArchivesOnlyRecent,
    OfflineQueueFull,
    QueueTooLong,
}

impl Side {
    /// Reads the side of `owner`, an account or a room of this site, for a page that begins after
    /// this microsecond since 1970.
    ///
    /// # Errors
    /// The store has failed, or the entity of `owner` has not answered.
    pub async fn read(
        system: &System,
        owner: &BareJid,
        contact: &BareJid,
        after: u64,
    ) -> Result<Self, SideError> {
        let conversation = Conversation { owner, contact };
        let options = system.options();
        let is_room = options.conference(owner.domain().as_str()).is_some();

        // These requests wait for a failover, so the entity runs when the nodes are
        // asked for their memory.
        let mut present = if is_room {
            facts_of_room(system, owner).await?
        } else {
            facts_of_account(system, conversation).await?
        };
        present.extend(
            options
                .unavailability(owner.domain().as_str())
                .map(|_| PresentFact::DomainInactive),
        );
        let mut side = Self {
            is_room,
            present,
            ..Self::default()
        };
        // The erasure of a removed address can still be in progress.
        if side.present.contains(&PresentFact::Missing) {
            return Ok(side);
        }

        // A message moves from the memory to the store when its session ends, so this
        // order does not miss it.
        let offline_confirmed = side.add_memory(system, conversation).await;
        let storage = system.storage();
        if is_room {
            side.add_room_archive(&*storage, conversation, after)
                .await?
        } else {
            side.add_account_logs(&*storage, conversation, after, offline_confirmed)
                .await?
        }
        side.add_outbox(system, conversation).await?;
        Ok(side)
    }

    /// Whether another site can have read this side for a page that begins after this microsecond.
    pub fn is_valid(&self, after: u64) -> bool {
        self.observations.len() <= OBSERVATIONS_MAX && self.page_end.is_none_or(|end| end > after)
    }

    /// Adds what all nodes have in memory. Returns the id up to which a client has
    /// the offline messages.
    async fn add_memory(&mut self, system: &System, conversation: Conversation<'_>) -> u64 {
        let request = crate::requests::ConversationInMemory(
            conversation.owner.clone(),
            conversation.contact.clone(),
        );
        let mut offline_confirmed = 0;
        for (node, answer) in query_all(system, &request).await {
            let Some(found) = answer else {
                self.unanswered.push(node);
                continue;
            };
            self.observations.extend(found.observations);
            self.present
                .extend(found.is_cut.then_some(PresentFact::QueueTooLong));
            offline_confirmed = offline_confirmed.max(found.offline_confirmed);
        }
        offline_confirmed
    }

    async fn add_room_archive(
        &mut self,
        storage: &dyn Storage,
        conversation: Conversation<'_>,
        after: u64,
    ) -> Result<(), StoreError> {
        let select = |page: Page| HISTORY.raw().page(conversation.owner, page);
        let observe = |id: u64, xml: &[u8]| {
            let stanza = parse_if_named(HISTORY.table, conversation, id, xml);
            stanza
                .map(|stanza| conversation.of_room_entry(&stanza, id))
                .unwrap_or_default()
        };
        self.add_log(storage, after, &select, &observe).await?;

        // The recent messages of a persistent room are in its memory and in the store.
        self.observations
            .sort_by_key(|it| (it.fact != Fact::Archived, it.at));
        self.observations.dedup_by(|one, other| {
            one.fact == Fact::Archived && other.fact == Fact::Archived && one.at == other.at
        });
        Ok(())
    }

    /// Adds the archive, the offline queue and the read position of an account.
    async fn add_account_logs(
        &mut self,
        storage: &dyn Storage,
        conversation: Conversation<'_>,
        after: u64,
        offline_confirmed: u64,
    ) -> Result<(), StoreError> {
        let Conversation { owner, contact } = conversation;

        let tag = conversation::with(contact.as_str());
        let select = |page: Page| ARCHIVE.raw().tagged(owner, page, tag);
        let observe = |id: u64, xml: &[u8]| {
            let stanza = parse_if_named(ARCHIVE.table, conversation, id, xml);
            stanza
                .map(|stanza| conversation.of_account_entry(&stanza, id))
                .unwrap_or_default()
        };
        self.add_log(storage, after, &select, &observe).await?;

        let select = |page: Page| OFFLINE.raw().page(owner, page);
        let observe = |id: u64, xml: &[u8]| {
            let stanza = parse_if_named(OFFLINE.table, conversation, id, xml);
            let waiting = stanza.filter(|_| id > offline_confirmed);
            waiting
                .map(|it| conversation.of_queued(&it, id, WaitingQueue::Offline))
                .unwrap_or_default()
        };
        self.add_log(storage, after, &select, &observe).await?;

        let field = content_field(ns::DISPLAYED, contact.as_str());
        let position = PUBSUB
            .get(owner, field.as_str())
            .read(storage)
            .await?
            .flatten();
        self.read_until =
            position.and_then(|it| it.get_child("stanza-id", ns::SID)?.attr("id")?.parse().ok());
        Ok(())
    }

    /// Adds the entries around `after` of a log whose ids are times.
    async fn add_log(
        &mut self,
        storage: &dyn Storage,
        after: u64,
        select: &SelectPage<'_>,
        observe: &Observe<'_>,
    ) -> Result<(), StoreError> {
        let backward = Page {
            before: Some(after.saturating_add(1)),
            newest: true,
            ..Page::default()
        };
        let earlier = scan(storage, backward, BACKWARD, select, observe).await?;
        let forward = Page {
            after: Some(after),
            ..Page::default()
        };
        let later = scan(storage, forward, FORWARD, select, observe).await?;

        self.observations
            .extend(earlier.observations.into_iter().chain(later.observations));
        self.page_end = self.page_end.into_iter().chain(later.middle).min();
        Ok(())
    }

    /// Adds the entries that wait for the site of the contact. The stored confirmations of that
    /// site lag by about a second.
    async fn add_outbox(
        &mut self,
        system: &System,
        conversation: Conversation<'_>,
    ) -> Result<(), StoreError> {
        let Location::At(site) = system.options().location(conversation.contact) else {
            return Ok(());
        };
        let storage = system.storage();
        let slot = Slot::of(conversation.owner.as_str().as_bytes());
        let address = outbox::address(site, Partition::of_slot(slot));

        let queries = Outbox::load(&address)
            .into_iter()
            .map(|query| Storage::query(&*storage, query));
        let mut stored = Outbox::new(address.clone());
        stored.restore(try_join_all(queries).await?)?;
        let confirmed = stored.status().map(|status| status.confirmed);

        let select = |page: Page| SITE_LOG.page(&address, page);
        let observe = |_: u64, entry: &[u8]| {
            let observations = Header::split(entry)
                .filter(|(header, _)| header.slot == slot)
                .and_then(|(header, content)| {
                    of_outbox_entry(conversation, header.at.0.saturating_mul(1_000), content)
                });
            observations.unwrap_or_default()
        };
        let unconfirmed = Page {
            after: confirmed,
            ..Page::default()
        };
        let waiting = scan(&*storage, unconfirmed, FORWARD, &select, &observe).await?;
        self.observations.extend(waiting.observations);
        self.present
            .extend(waiting.middle.map(|_| PresentFact::QueueTooLong));
        Ok(())
    }
}

/// The facts in the encoded content of an outbox's entry. `None`: it is no stanza for the contact.
fn of_outbox_entry(
    conversation: Conversation<'_>,
    at: u64,
    content: &[u8],
) -> Option<Vec<Observation>> {
    let content = Content::decode(content)?;
    let receiver = content
        .receivers()
        .iter()
        .find(|to| to.as_bare_str() == conversation.contact.as_str())?;
    let stanza = content.stanza()?.clone().with_to(receiver.clone());
    Some(conversation.of_queued(&stanza, at, WaitingQueue::Site))
}

/// Parses a stored stanza, unless its text does not even contain the address of the contact.
fn parse_if_named(
    table: &Table,
    conversation: Conversation<'_>,
    id: u64,
    xml: &[u8],
) -> Option<Stanza> {
    let is_named = String::from_utf8_lossy(xml).contains(conversation.contact.as_str());
    is_named
        .then(|| codecs::stanza(table, conversation.owner, id, xml))
        .flatten()
}

/// Gives the query for a page of a log.
type SelectPage<'a> = dyn Fn(Page) -> Select<Vec<(u64, Vec<u8>)>> + 'a;
/// Gives the facts in the entry with this id and these bytes.
type Observe<'a> = dyn Fn(u64, &[u8]) -> Vec<Observation> + 'a;

/// A scan ends with the read that reaches one of these numbers.
#[derive(Clone, Copy)]
struct ScanLimits {
    entries_max: usize,
    observations_max: usize,
}

struct Scan {
    observations: Vec<Observation>,
    /// The id in the middle of the entries that were read. `None`: the scan has reached
    /// the end of the log.
    middle: Option<u64>,
}

/// Reads a log from the start of `page`, in its direction, until the log ends or
/// a limit is reached.
async fn scan(
    storage: &dyn Storage,
    mut page: Page,
    limits: ScanLimits,
    select: &SelectPage<'_>,
    observe: &Observe<'_>,
) -> Result<Scan, StoreError> {
    let mut observations = Vec::new();
    let mut ids = Vec::new();
    let mut bytes = 0;
    page.limit = CHUNK;

    while ids.len() < limits.entries_max
        && observations.len() < limits.observations_max
        && bytes < SCAN_BYTES_MAX
    {
        let entries = select(page.clone()).read(storage).await?;
        for (id, entry) in &entries {
            observations.extend(observe(*id, entry));
            ids.push(*id);
            bytes += entry.len();
        }

        if entries.len() < CHUNK {
            return Ok(Scan {
                observations,
                middle: None,
            });
        }
        if page.newest {
            page.before = entries.first().map(|(id, _)| *id)
        } else {
            page.after = entries.last().map(|(id, _)| *id)
        }
    }
    Ok(Scan {
        observations,
        middle: ids.get(ids.len() / 2).copied(),
    })
}

/// Sends a request with an empty payload to the entity of an address, in the name of the server.
async fn ask(
    system: &System,
    to: &BareJid,
    name: &'static str,
    namespace: &'static str,
) -> Result<Stanza, RequestError> {
    system
        .request(Stanza::iq(IqType::Get, "", Some(&el(name, namespace))).with_to(to.clone()))
        .await
}

/// The error for an answer that lacks the requested payload.
fn refused(address: &BareJid) -> RequestError {
    RequestError::Failed(format!(
        "{address} cannot be examined now; please try again"
    ))
}

async fn facts_of_room(system: &System, room: &BareJid) -> Result<Vec<PresentFact>, SideError> {
    let answer = system.request(InspectRoom::request(room)).await?;
    if answer
        .child("error", ns::CLIENT)
        .is_some_and(|it| it.has_child("item-not-found", ns::STANZAS))
    {
        return Ok(vec![PresentFact::Missing]);
    }

    let details = InspectRoom::response(&answer)
        .map_err(RequestError::from)?
        .ok_or_else(|| refused(room))?;
    let has_archive = details.persistent && system.options().archive != Preference::Never;
    Ok(Vec::from_iter(
        (!has_archive).then_some(PresentFact::ArchivesOnlyRecent),
    ))
}

async fn facts_of_account(
    system: &System,
    conversation: Conversation<'_>,
) -> Result<Vec<PresentFact>, SideError> {
    let Conversation { owner, contact } = conversation;
    let Some(credentials) = system.providers().exists(owner).await? else {
        return Ok(vec![PresentFact::Missing]);
    };

    let answer = ask(system, owner, "blocklist", ns::BLOCKING).await?;
    let list = answer
        .child("blocklist", ns::BLOCKING)
        .ok_or_else(|| refused(owner))?;
    let mut blocked = list
        .children()
        .filter_map(|item| Jid::stored(item.attr("jid")?).ok());
    let blocks_contact = blocked
        .any(|it| it.as_bare_str() == contact.as_str() || it.as_str() == contact.domain().as_str());

    // XEP-0441 §2: the lists take precedence over the default.
    let answer = ask(system, owner, "prefs", ns::MAM).await?;
    let preferences = answer
        .child("prefs", ns::MAM)
        .ok_or_else(|| refused(owner))?;
    let is_listed = |name: &str| {
        let list = preferences.get_child(name, ns::MAM);
        list.is_some_and(|list| list.children().any(|jid| jid.text() == contact.as_str()))
    };
    let archiving = match preferences.attr("default") {
        _ if is_listed("never") => Some(PresentFact::ArchivesNothing),
        _ if is_listed("always") => None,
        Some("never") => Some(PresentFact::ArchivesNothing),
        Some("roster") => Some(PresentFact::ArchivesOnlyRoster),
        _ => None,
    };

    let waiting = OFFLINE.count(owner).read(&*system.storage()).await?;
    let is_full = waiting >= system.options().limits.offline_messages_max as u64;

    let facts = [
        credentials.disabled.then_some(PresentFact::Disabled),
        blocks_contact.then_some(PresentFact::BlocksContact),
        archiving,
        is_full.then_some(PresentFact::OfflineQueueFull),
    ];
    Ok(facts.into_iter().flatten().collect())
}
