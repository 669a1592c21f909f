//! The home registry in the memory of a node.
//!
//! A key is the first half of the SHA-256 hash of the address. So its size is constant, and nobody
//! can find a second name for it. The first byte of the key selects a bucket. Each bucket has its
//! own lock, and a digest that sites compare.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use sha2::{Digest, Sha256};

use super::movers::{Movers, site_bit};
use super::{HomeEntry, HomeRecord, HomeState};
use crate::model::topology::{SITES_MAX, SiteId};

/// The number of parts in which the records are kept, stored and compared.
pub const BUCKETS: usize = 256;
/// A bucket shrinks when it takes more bytes than this for each record.
const RECORD_BYTES_MAX: usize = 96;

pub(super) type AddressKey = [u8; 16];

/// All records, in the memory of one node. A node without sites allocates nothing.
#[derive(Debug, Default)]
pub struct HomeRegistry {
    tables: OnceLock<Box<Tables>>,
    /// The number of the current complete read of the store.
    pass: AtomicU8,
    is_adopting: AtomicBool,
    movers: Movers,
}

#[derive(Debug)]
struct Tables {
    buckets: Vec<LockedBucket>,
    /// The accounts and the rooms of each site.
    counts: [[AtomicU64; 2]; SITES_MAX],
}

/// Two locks never share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct LockedBucket(RwLock<Bucket>);

#[derive(Debug, Default)]
struct Bucket {
    records: HashMap<AddressKey, Packed>,
    /// The capacity of the allocation. `HashMap::capacity` reports less after removals.
    allocated: usize,
    digest: u64,
}

#[derive(Clone, Copy, Debug)]
struct Packed {
    version: u64,
    home: SiteId,
    state: HomeState,
    is_room: bool,
    /// See [`HomeRegistry::has_moved`].
    has_moved: bool,
    pass: u8,
}

/// The addresses that have their home at one site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HomeCounts {
    /// Accounts, and names that are granted for accounts.
    pub accounts: u64,
    /// Rooms. A temporary room counts until its name is released.
    pub rooms: u64,
}

fn key_of(address: &str) -> AddressKey {
    let hash = Sha256::digest(address.as_bytes());
    std::array::from_fn(|at| hash[at])
}

/// The bucket of an address. It is the same at all sites.
pub(super) fn bucket_of(address: &str) -> u8 {
    key_of(address)[0]
}

impl Packed {
    fn record(self) -> HomeRecord {
        HomeRecord {
            version: self.version,
            home: self.home,
            state: self.state,
        }
    }
}

impl LockedBucket {
    fn read(&self) -> RwLockReadGuard<'_, Bucket> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Bucket> {
        self.0.write()
    }
}

impl Bucket {
    /// A table has one control byte for each entry, and fills seven of eight entries at most.
    fn bytes(&self) -> usize {
        (self.allocated * 8).div_ceil(7) * (size_of::<(AddressKey, Packed)>() + 1)
    }

    fn limit_memory(&mut self) {
        self.allocated = self.allocated.max(self.records.capacity());
        if self.bytes() > RECORD_BYTES_MAX * self.records.len() {
            self.records.shrink_to_fit();
            self.allocated = self.records.capacity();
        }
    }
}

impl Tables {
    fn new() -> Box<Self> {
        let buckets = (0..BUCKETS).map(|_| LockedBucket::default()).collect();
        Box::new(Self {
            buckets,
            counts: std::array::from_fn(|_| Default::default()),
        })
    }

    /// Adds a record to the counts and to a digest, or takes it out again. Removed
    /// records are in neither.
    fn count(&self, digest: &mut u64, key: &AddressKey, packed: Packed, is_added: bool) {
        if packed.state == HomeState::Removed {
            return;
        }
        let name = u64::from_le_bytes(std::array::from_fn(|at| key[8 + at]));
        // The factors are odd, so two versions of one record never give the same value.
        *digest ^=
            (name | 1).wrapping_mul(packed.version << 7 | u64::from(packed.home.0 % 64) << 1 | 1);
        if let Some(counts) = self.counts.get(usize::from(packed.home.0)) {
            counts[usize::from(packed.is_room)]
                .fetch_add(if is_added { 1 } else { u64::MAX }, Ordering::Relaxed);
        }
    }
}

impl HomeRegistry {
    /// The record of a bare address.
    pub fn get(&self, address: &str) -> Option<HomeRecord> {
        let tables = self.tables.get()?;
        let key = key_of(address);
        tables.buckets[usize::from(key[0])]
            .read()
            .records
            .get(&key)
            .map(|packed| packed.record())
    }

    /// Whether a bare address is moving, or has begun a move since this node has started.
    pub fn has_moved(&self, address: &str) -> bool {
        let Some(tables) = self.tables.get() else {
            return false;
        };
        let key = key_of(address);
        tables.buckets[usize::from(key[0])]
            .read()
            .records
            .get(&key)
            .is_some_and(|packed| packed.has_moved)
    }

    /// Whether a site is among the [`Movers`] of a bare address.
    pub fn has_moved_through(&self, address: &str, site: SiteId) -> bool {
        self.movers.contains(&key_of(address), site)
    }

    /// The sites that take part in moves, or can still have stanzas from them.
    pub fn movers(&self) -> &Movers {
        &self.movers
    }

    /// Keeps the record of an account if it is newer than the known one. Returns whether it was.
    pub fn merge(&self, address: &str, record: HomeRecord) -> bool {
        self.insert(address, false, record)
    }

    /// As [`HomeRegistry::merge`], for accounts and rooms.
    pub fn merge_entry(&self, entry: &HomeEntry) -> bool {
        self.insert(entry.address.as_str(), entry.is_room, entry.record)
    }

    fn insert(&self, address: &str, is_room: bool, record: HomeRecord) -> bool {
        let tables = self.tables.get_or_init(Tables::new);
        let key = key_of(address);
        let bucket = &mut *tables.buckets[usize::from(key[0])].write();
        let pass = self.pass.load(Ordering::Relaxed);
        let movers = match record.state {
            HomeState::Active | HomeState::Removed => 0,
            HomeState::Moving | HomeState::Copying => site_bit(record.home),
            // The record names only the new home.
            HomeState::Releasing => match bucket.records.get(&key) {
                Some(old)
                    if old.state == HomeState::Copying
                        && old.version.checked_add(1) == Some(record.version) =>
                {
                    site_bit(record.home)
                }
                _ => u64::MAX,
            },
        };
        let mut has_moved = movers != 0;
        if let Some(known) = bucket.records.get_mut(&key) {
            known.pass = pass;
            if known.record() >= record {
                return false;
            }
            has_moved |= known.has_moved;
            tables.count(&mut bucket.digest, &key, *known, false);
        }

        if movers != 0 {
            self.movers.add(key, movers);
        } else if has_moved {
            self.movers.end(&key);
        }

        let HomeRecord {
            version,
            home,
            state,
        } = record;
        let packed = Packed {
            version,
            home,
            state,
            is_room,
            has_moved,
            pass,
        };
        bucket.records.insert(key, packed);
        tables.count(&mut bucket.digest, &key, packed, true);
        bucket.limit_memory();
        true
    }

    /// Removes the record of an address, unless it is newer than this one.
    pub fn forget(&self, entry: &HomeEntry) {
        let Some(tables) = self.tables.get() else {
            return;
        };
        let key = key_of(entry.address.as_str());
        let bucket = &mut *tables.buckets[usize::from(key[0])].write();
        if let Some(known) = bucket
            .records
            .get(&key)
            .copied()
            .filter(|it| it.record() <= entry.record)
        {
            bucket.records.remove(&key);
            self.movers.end(&key);
            tables.count(&mut bucket.digest, &key, known, false);
            bucket.limit_memory();
        }
    }

    /// Begins a complete read of the store. [`HomeRegistry::end_pass`] removes the records that
    /// were not merged since.
    pub fn begin_pass(&self) {
        self.pass.fetch_add(1, Ordering::Relaxed);
    }

    /// See [`HomeRegistry::begin_pass`].
    pub fn end_pass(&self) {
        let Some(tables) = self.tables.get() else {
            return;
        };
        let pass = self.pass.load(Ordering::Relaxed);
        for bucket in &tables.buckets {
            let bucket = &mut *bucket.write();
            for (key, packed) in bucket.records.extract_if(|_, packed| packed.pass != pass) {
                self.movers.end(&key);
                tables.count(&mut bucket.digest, &key, packed, false);
            }
            bucket.limit_memory();
        }
    }

    /// The numbers of accounts and rooms that have their home at a site.
    pub fn counts(&self, site: SiteId) -> HomeCounts {
        let counts = self
            .tables
            .get()
            .and_then(|tables| tables.counts.get(usize::from(site.0)));
        let [accounts, rooms] = counts.map_or([0, 0], |it| {
            it.each_ref().map(|it| it.load(Ordering::Relaxed))
        });
        HomeCounts { accounts, rooms }
    }

    /// One value for each bucket. Two registries with the same records in use have the same values.
    pub fn digests(&self) -> Vec<u64> {
        let digests = |tables: &Tables| {
            tables
                .buckets
                .iter()
                .map(|bucket| bucket.read().digest)
                .collect()
        };
        self.tables
            .get()
            .map_or_else(|| vec![0; BUCKETS], |tables| digests(tables))
    }

    /// The allocated memory in bytes.
    pub fn bytes(&self) -> usize {
        let Some(tables) = self.tables.get() else {
            return 0;
        };
        let bytes = |bucket: &LockedBucket| size_of::<LockedBucket>() + bucket.read().bytes();
        size_of::<Tables>() + tables.buckets.iter().map(bytes).sum::<usize>()
    }

    /// Whether this cluster has become the primary site, and has accounts without a record.
    pub fn is_adopting(&self) -> bool {
        self.is_adopting.load(Ordering::Relaxed)
    }

    /// See [`HomeRegistry::is_adopting`].
    pub fn set_adopting(&self, is_adopting: bool) {
        self.is_adopting.store(is_adopting, Ordering::Relaxed);
    }
}
