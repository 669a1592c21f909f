//! At an orderly stop, the last nodes of a cluster store a snapshot of each entity, and a
//! record of each stop.
//!
//! A snapshot has the encoding of links, so only its version and the next one can read it. Its
//! header is JSON, and repeats the undelivered messages. So a node that cannot use the snapshot
//! still delivers these. A backup has only the header.
//!
//! If a handover is unfinished, its entities can be in a link, and no node stores them. So the node
//! also stores the header of each replica that it has. Their messages are delivered only for an
//! entity that has no snapshot, and does not run.
//!
//! Each write of a node to these tables carries the epoch of a view in which that node is a
//! member. A node raises the store's epoch before it reads. So the store refuses a late write
//! of a removed node.
//!
//! That epoch in the store is the *fence* of a record: the lowest epoch with which the store still
//! accepts writes to it. `system/stop.rs` writes these tables, and `system/restore.rs` reads them
//! at the next start.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use jid::BareJid;
use memchr::memmem;
use muster_cluster::{Epoch, Incarnation, Slot};
use muster_proto::component::Component;
use muster_proto::external;
use muster_proto::machine::{Clocks, ClusterTime, Timestamp};
use muster_proto::options::Options;
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;
use muster_proto::store::{CLUSTER, Store, StoreError, Write};
use muster_proto::wire::{self, VersionGuard};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::delivery::tracker::DeliveryTracker;
use crate::kinds::{EntityKind, KindId};
use crate::message::body::EntitySnapshot;
use crate::state::registry::KindInfo;
use crate::state::replicas::slot_of;
use crate::storage::{Batch, Record, Storage, compress_frame, decompress_frame};

muster_proto::store::table! {
    /// The stops whose snapshots are not all restored, by the incarnation of the node. A snapshot
    /// without its stop is not used. A node that removes snapshots adds a field with
    /// [`RESTORER_PREFIX`].
    pub(crate) STOPS: Map<str, Stop> = "stops", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The snapshots. A record is a [`partition_name`], and a field is a [`SnapshotName`].
    pub(crate) SNAPSHOTS: Map<str, Vec<u8>> = "stop-snapshots", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
}

/// Precedes the incarnation of a node that restores snapshots. If that node dies, the remaining
/// snapshots are incomplete.
pub(crate) const RESTORER_PREFIX: &str = "restorer ";
/// Ends the field of a snapshot that comes from a replica. An address has no spaces.
const REPLICA_SUFFIX: &str = " replica";
/// The destination of an entity that moves to the store. No node has this incarnation.
pub(crate) const STORE: Incarnation = Incarnation(u64::MAX);
/// The number of records in [`SNAPSHOTS`].
pub(crate) const PARTITIONS: u16 = 64;
/// The number of snapshots in one read.
const PAGE_SIZE: usize = 64;
/// A longer time between a stop and a start counts as this time: one year. The wall clock can be
/// wrong.
const DOWNTIME_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The state of a node that stores or restores entities.
#[derive(Default)]
pub(crate) struct StopState {
    /// A view has removed this node during its drain, when it may have had the last
    /// copies of entities.
    pub(crate) has_lost_entities: AtomicBool,
    /// The snapshots that wait for their write.
    pub(crate) unwritten: Mutex<Vec<(SnapshotName, Vec<u8>)>>,
    /// The number of snapshots that have left `unwritten`, and are not in the store yet.
    pub(crate) writing: AtomicUsize,
    /// The epoch to which this node has raised the fence of [`STOPS`].
    pub(crate) fenced_epoch: AtomicU64,
    /// This node of a site can have missed changes while it was joining. Its slots wait
    /// until it has read them.
    pub(crate) lacks_site_changes: AtomicBool,
    /// Whether the store can have snapshots. Meanwhile each new slot of this node waits
    /// for its snapshots.
    pub(crate) expects_snapshots: AtomicBool,
    /// Wakes the task that restores snapshots.
    pub(crate) restore_due: Notify,
    /// Locked while snapshots are restored.
    pub(crate) restoring: tokio::sync::Mutex<()>,
}

impl StopState {
    /// Makes this node look for snapshots, until it finds that the store has none.
    pub(crate) fn expect_snapshots(&self) {
        self.expects_snapshots.store(true, Ordering::Release);
        self.restore_due.notify_one();
    }
}

/// The stop of one node. The node writes it before its first snapshot, and again
/// after the last one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Stop {
    pub(crate) time: ClusterTime,
    pub(crate) date: Timestamp,
    /// The other nodes that have owned slots at the end.
    pub(crate) peers: Vec<Incarnation>,
    /// The node has stored all its entities, and no slot was moving to it or from it.
    pub(crate) is_complete: bool,
    /// A command has changed the stored data of accounts and rooms since.
    pub(crate) is_outdated: bool,
}

impl Stop {
    /// The cluster time at this date, if the clock had continued.
    pub(crate) fn time_at(&self, date: Timestamp) -> ClusterTime {
        self.time.after(date.since(self.date).min(DOWNTIME_MAX))
    }
}

/// Keeps nodes from restoring the sessions and rooms of the last stop. They only deliver
/// the waiting messages. A command calls this before it replaces stored data that an entity
/// can have in memory.
///
/// # Errors
/// The store has failed.
pub async fn invalidate_snapshots(store: &dyn Storage) -> Result<(), StoreError> {
    change_stops(store, |stop| stop.is_outdated = true).await
}

/// Whether a stop has written this record.
pub fn is_record_of_stop(record: &Record<'_>) -> bool {
    [STOPS.name, SNAPSHOTS.name].contains(&record.collection)
}

/// Whether any member may write this fenced batch: it changes only records of stops, or
/// raises the fence of one.
///
/// Other fenced writes belong to the owner of the fence's slot. A batch without writes
/// only raises the fence.
pub fn is_batch_of_stop(batch: &Batch) -> bool {
    let has_fence_of = |owner: &str| {
        batch
            .fence
            .is_some_and(|fence| fence.slot == Slot::of(owner.as_bytes()))
    };
    if batch.writes.is_empty() {
        return has_fence_of(CLUSTER)
            || (0..PARTITIONS).any(|it| has_fence_of(&partition_name(it)));
    }

    let mut keys = batch.writes.iter().map(Write::key);
    keys.all(|key| {
        [STOPS.name, SNAPSHOTS.name].contains(&key.collection) && has_fence_of(&key.owner)
    })
}

/// The part of a record that belongs in a backup. A snapshot keeps only its waiting messages,
/// because its clients can have seen newer state before the backup is restored.
pub fn without_entity_state(record: Record<'_>) -> Record<'_> {
    if record.collection == SNAPSHOTS.name {
        let (header, _) = split(record.value);
        Record {
            value: header,
            ..record
        }
    } else {
        record
    }
}

/// Writes to the record of this owner. The fence is in the record's slot, so every store
/// checks it atomically.
pub(crate) fn fenced_batch(owner: &str, epoch: Epoch, writes: Vec<Write>) -> Batch {
    Batch::fenced(Slot::of(owner.as_bytes()), epoch, writes)
}

/// Makes the store refuse writes of older epochs to the record of this owner.
pub(crate) async fn raise_fence(
    store: &dyn Storage,
    owner: &str,
    epoch: Epoch,
) -> Result<(), StoreError> {
    match store.write(fenced_batch(owner, epoch, Vec::new())).await {
        // The fence is higher already.
        Err(StoreError::Stale) => Ok(()),
        raised => raised,
    }
}

/// Removes the snapshots of an account that a command removes, creates or erases. Its sessions must
/// not continue.
///
/// # Errors
/// The store has failed.
pub async fn discard_snapshot(store: &dyn Storage, account: &BareJid) -> Result<(), StoreError> {
    discard(store, Session::ID, account).await
}

/// Removes the snapshots of a room whose messages a command erases. The sessions of its occupants
/// can have these messages in their queues, so they keep only their own undelivered messages.
///
/// # Errors
/// The store has failed.
pub async fn discard_room_snapshot(store: &dyn Storage, room: &BareJid) -> Result<(), StoreError> {
    discard(store, Room::ID, room).await?;

    let occupant = format!("{room}/");
    let names_occupant = |entity: Vec<u8>| memmem::find(&entity, occupant.as_bytes()).is_some();
    for owner in (0..PARTITIONS).map(partition_name) {
        let mut pages = SNAPSHOTS.pages(&owner, PAGE_SIZE);
        while let Some(page) = pages.next(store).await? {
            for (field, value) in page {
                let (header, body) = split(&value);
                if SnapshotName::parse(&field).is_some_and(|name| name.kind == Session::ID)
                    && decompress_frame(body).is_ok_and(names_occupant)
                {
                    let write = SNAPSHOTS.set(&owner, &field, &header.to_vec());
                    Store::write(store, vec![write]).await?;
                }
            }
        }
    }
    Ok(())
}

/// Erases the messages of an account or a room that wait for another server or a component, while
/// no node runs. A partition with such messages loses its snapshot, and then loads its log.
///
/// # Errors
/// The store has failed.
pub async fn discard_unconfirmed(
    store: &dyn Storage,
    sender: &BareJid,
    options: &Options,
) -> Result<(), StoreError> {
    for (partition, writes) in external::erasure_writes(store, sender, options).await? {
        discard(store, RemoteDomain::ID, &partition).await?;
        discard(store, Component::ID, &partition).await?;
        Store::write(store, writes).await?;
    }
    Ok(())
}

/// Removes the snapshot of an entity, and the header of its replica. The writes have no fence,
/// because a command runs without a node.
async fn discard(store: &dyn Storage, kind: KindId, address: &BareJid) -> Result<(), StoreError> {
    for is_replica in [false, true] {
        let name = SnapshotName {
            kind,
            address: address.clone(),
            is_replica,
        };
        let owner = partition_name(name.partition());
        let has_snapshot = SNAPSHOTS
            .contains(&owner, &name.field())
            .read(store)
            .await?;
        if has_snapshot {
            // The stop now lacks an entity. The next start then tells contacts and rooms which
            // entities are lost.
            change_stops(store, |stop| stop.is_complete = false).await?;
            Store::write(store, vec![SNAPSHOTS.remove(&owner, &name.field())]).await?;
        }
    }

    Ok(())
}

/// Applies a change to the record of each stop.
async fn change_stops(store: &dyn Storage, change: impl Fn(&mut Stop)) -> Result<(), StoreError> {
    for (node, mut stop) in STOPS.all(CLUSTER).read(store).await? {
        change(&mut stop);
        Store::write(store, vec![STOPS.set(CLUSTER, &node, &stop)]).await?;
    }
    Ok(())
}

/// The owner of a record in [`SNAPSHOTS`].
pub(crate) fn partition_name(partition: u16) -> String {
    format!("snapshots {partition}")
}

/// The entity that a snapshot belongs to.
pub(crate) struct SnapshotName {
    pub(crate) kind: KindId,
    pub(crate) address: BareJid,
    /// The snapshot has only the undelivered messages of a replica.
    pub(crate) is_replica: bool,
}

impl SnapshotName {
    pub(crate) fn parse(field: &str) -> Option<Self> {
        let of_replica = field
            .strip_suffix(REPLICA_SUFFIX)
            .filter(|entity| entity.contains(' '));
        let (kind, address) = of_replica.unwrap_or(field).split_once(' ')?;

        Some(Self {
            kind: KindId(kind.parse().ok()?),
            address: BareJid::stored(address).ok()?,
            is_replica: of_replica.is_some(),
        })
    }

    pub(crate) fn field(&self) -> String {
        let suffix = if self.is_replica { REPLICA_SUFFIX } else { "" };
        format!("{} {}{suffix}", self.kind.0, self.address)
    }

    pub(crate) fn partition(&self) -> u16 {
        slot_of(&self.address).0 / (Slot::COUNT / PARTITIONS)
    }
}

/// The first line of a stored snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Header {
    /// The incarnation of the node that has stored the snapshot.
    node: Incarnation,
    /// The version of the records.
    version: u8,
    /// See [`EntityKind::prepare_stop`]. Each is XML.
    undelivered: Vec<String>,
}

/// The stored form of an entity of that node. If the machine cannot be encoded, the result
/// has only the header.
pub(crate) fn encode<M: EntityKind>(
    node: Incarnation,
    mut machine: Box<M>,
    tracker: &DeliveryTracker,
    clocks: Clocks,
) -> Vec<u8> {
    let mut value = encode_header(node, &machine.prepare_stop(clocks));
    let body =
        muster_cluster::to_bytes(&(machine, tracker)).and_then(|body| compress_frame(&body).ok());
    value.extend(body.unwrap_or_default());
    value
}

/// A stored form that has only these undelivered messages.
pub(crate) fn encode_header(node: Incarnation, undelivered: &[Stanza]) -> Vec<u8> {
    let xml = |stanza: &Stanza| String::from_utf8_lossy(&stanza.to_xml()).into_owned();
    let header = Header {
        node,
        version: wire::version(),
        undelivered: undelivered.iter().map(xml).collect(),
    };

    let mut value = serde_json::to_vec(&header).expect("a header is plain data");
    value.push(b'\n');
    value
}

/// Divides the result of [`encode`] into the header and the entity.
fn split(value: &[u8]) -> (&[u8], &[u8]) {
    memchr::memchr(b'\n', value).map_or((value, &[]), |at| (&value[..at], &value[at + 1..]))
}

/// Whether the result of [`encode`] has more than its header.
pub(crate) fn has_entity(value: &[u8]) -> bool {
    let (_, entity) = split(value);
    !entity.is_empty()
}

/// Reads the result of [`encode`]. `kind` is `None` if the entity must not continue. `is_valid`
/// gets the node that has stored it.
///
/// # Errors
/// The snapshot cannot be used. The error has its undelivered messages.
pub(crate) fn decode(
    value: &[u8],
    kind: Option<KindInfo>,
    is_valid: impl Fn(Incarnation) -> bool,
) -> Result<EntitySnapshot, Vec<Stanza>> {
    let (header, body) = split(value);
    let Header {
        node,
        version,
        undelivered,
    } = serde_json::from_slice(header).unwrap_or_default();

    // A node reads snapshots of its own version and of the previous one. The guard below makes the
    // decoder use the format of that version.
    let is_readable = wire::version()
        .checked_sub(version)
        .is_some_and(|age| age <= 1);
    let snapshot = kind
        .filter(|_| is_readable && !body.is_empty() && is_valid(node))
        .and_then(|kind| {
            let _version = VersionGuard::new(version);
            (kind.decode_stored)(&decompress_frame(body).ok()?)
        });

    snapshot.ok_or_else(|| {
        undelivered
            .iter()
            .filter_map(|xml| Stanza::parse(xml.as_bytes()).ok())
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use muster_proto::testing::{World, options};

    use super::*;

    #[test]
    fn a_snapshot_that_cannot_be_used_gives_each_of_its_messages_once() {
        let mut world = World::new(options());
        for device in ["phone", "tablet"] {
            let client = world.enter(&format!("juliet@capulet.lit/{device}"));
            world.enables(client, true, None);
            world.leaves(client);
        }
        let romeo = world.enter("romeo@capulet.lit/orchard");
        world.says(
            romeo,
            "<message to='juliet@capulet.lit' type='chat'><body>Hist!\n</body></message>",
        );
        let session = Box::new(world.session("juliet@capulet.lit").unwrap().clone());
        let clocks = Clocks {
            now: ClusterTime::from_millis(0),
            date: Timestamp(0),
        };
        let value = encode(Incarnation(7), session, &DeliveryTracker::default(), clocks);
        let kind = Some(KindInfo::of::<Session>());
        let own = wire::VERSION;
        let messages = |value: &[u8], kind, reader, node| {
            let _version = VersionGuard::new(reader);
            decode(value, kind, |it| it == Incarnation(node))
                .err()
                .map(|messages| messages.len())
        };
        assert_eq!(
            [own, own + 1].map(|reader| messages(&value, kind, reader, 7)),
            [None; 2]
        );
        assert_eq!(
            [own - 1, own + 2].map(|reader| messages(&value, kind, reader, 7)),
            [Some(1); 2]
        );
        assert_eq!(
            [
                messages(&value, kind, own, 8),
                messages(&value, None, own, 7)
            ],
            [Some(1); 2]
        );
        assert_eq!(messages(&value[..value.len() - 9], kind, own, 7), Some(1));
        assert_eq!(messages(b"{", kind, own, 7), Some(0));
    }

    #[test]
    fn a_wrong_wall_clock_does_not_set_the_cluster_time_back_or_make_it_overflow() {
        let stop = Stop {
            time: ClusterTime::from_millis(500),
            date: Timestamp(9_000),
            ..Stop::default()
        };
        let times = [0, 9_100, u64::MAX].map(|date| stop.time_at(Timestamp(date)));
        assert_eq!(
            times,
            [Duration::ZERO, Duration::from_millis(100), DOWNTIME_MAX]
                .map(|downtime| stop.time.after(downtime))
        );
    }

    #[test]
    fn a_batch_of_a_stop_has_only_its_tables_and_their_fence() {
        let is_of_stop =
            |owner: &str, writes| is_batch_of_stop(&fenced_batch(owner, Epoch(1), writes));
        let similar = Write::Remove(muster_proto::store::Key::new("stop-words", CLUSTER));

        assert!(is_of_stop(CLUSTER, vec![STOPS.clear(CLUSTER)]));
        assert!(is_of_stop(&partition_name(3), vec![]));
        assert!(!is_of_stop(CLUSTER, vec![similar]));
        assert!(!is_of_stop("juliet@capulet.lit", vec![]));
        assert!(!is_of_stop(
            "juliet@capulet.lit",
            vec![STOPS.clear(CLUSTER)]
        ));
    }
}
