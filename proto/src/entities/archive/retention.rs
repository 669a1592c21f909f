//! Keeps an archive within its limits: the age, the number and the bytes of its entries.
//!
//! The store keeps the size of each archive in a document. A check counts only the entries that are
//! newer than the document, so each entry is counted once. About one of 64 messages causes a check,
//! and the first one of a day. [`crate::archive::sweep`] reaches the other archives.

use serde::{Deserialize, Serialize};

use super::{Archiving, DAY, next_id};
use crate::entities::machine::{ExpiredEntries, Step};
use crate::model::archive::Limits;
use crate::store::{Key, Page, Size};

crate::store::table! {
    /// The size of an archive. A check counts a missing size again.
    pub ARCHIVE_SIZE: Document<StoredSize> = "archive-size", Codec::JSON,
    owner: Address, removal: Retire, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives]
}

/// On average, one in this number of messages causes a check. So an archive can exceed its
/// limits by some messages.
pub const CHECKED_EVERY: u64 = 64;
/// Entries that the store counts at once.
const COUNTED_MAX: usize = 4_096;
/// Entries that the store removes at once.
const REMOVED_MAX: u64 = 500;
/// Steps of one check. A machine cannot move to another node during a check. The
/// next check continues.
const STEPS_MAX: u32 = 100;

/// The size of an archive, as the store keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredSize {
    /// The id of the oldest entry.
    first: u64,
    /// The id of the newest entry that was counted.
    last: u64,
    /// The number of entries from the first to the last.
    entries: u64,
    /// Their bytes.
    bytes: u64,
    /// Entries that were removed since the counting began.
    turnover: u64,
    /// Entries that were ever removed because of the limits.
    pub removed: u64,
}

impl StoredSize {
    /// The entries that were counted. Newer ones can follow.
    pub fn counted(&self) -> Size {
        Size {
            entries: self.entries,
            bytes: self.bytes,
            first: self.first,
            last: self.last,
        }
    }

    /// Whether the entry with this id was counted.
    pub(crate) fn includes(&self, id: u64) -> bool {
        id <= self.last
    }

    /// Whether the counted entries are too many or too large. The newest entry alone never is.
    pub(crate) fn exceeds(&self, limits: Limits) -> bool {
        self.entries > 1 && (self.entries > limits.entries_max || self.bytes > limits.bytes_max)
    }

    fn add(&mut self, newer: Size) {
        if self.entries == 0 {
            self.first = newer.first;
        }
        self.last = self.last.max(newer.last);
        self.entries += newer.entries;
        self.bytes += newer.bytes;
    }

    fn remove(&mut self, oldest: Size, next: u64) {
        self.first = next;
        self.entries = self.entries.saturating_sub(oldest.entries);
        self.bytes = self.bytes.saturating_sub(oldest.bytes);
        self.turnover += oldest.entries;
        self.removed += oldest.entries;
        // Tombstones are smaller than the messages that they replace. Counting again from time to
        // time corrects the size.
        if self.turnover > self.entries.max(CHECKED_EVERY) {
            self.reset();
        }
    }

    fn reset(&mut self) {
        *self = Self {
            removed: self.removed,
            ..Self::default()
        };
    }
}

/// A check of one archive.
struct Check {
    archive: Key,
    /// The id of the oldest entry that is not too old.
    oldest: u64,
    limits: Limits,
    size: StoredSize,
    steps_left: u32,
}

/// The entries that a check removes next.
struct Excess {
    /// The maximum number of entries.
    entries: u64,
    /// The maximum size in bytes. A single entry may be larger.
    bytes: u64,
    /// Only entries with lower ids.
    before: u64,
}

/// Removes the oldest entries of an archive that exceeds a limit. `id` is that of the newest
/// message, and `last` that of the message before it.
pub fn enforce_limits<M: Archiving>(machine: &mut M, last: u64, id: u64, step: &mut Step<'_, M>) {
    // Ids follow the clock, so their last digits are not evenly distributed. The upper bits
    // of this product are.
    let is_chosen = id.wrapping_mul(0x9e37_79b9_7f4a_7c15) < u64::MAX / CHECKED_EVERY;
    if is_chosen || id / DAY != last / DAY {
        check_limits(machine, step);
    }
}

/// Begins a check of the archive, unless one is in progress.
pub(crate) fn check_limits<M: Archiving>(machine: &mut M, step: &mut Step<'_, M>) {
    let limits = Limits::of(step.options, machine.archive_owner());
    if !limits.is_any() || std::mem::replace(machine.retention_check_running(), true) {
        return;
    }
    let oldest = limits.oldest(next_id(0, step.options.retention_clock.date(step.clocks())));
    let archive = M::log().key(machine.archive_owner());
    step.query(
        ARCHIVE_SIZE.get(&archive.owner),
        move |machine, size, step| match size {
            Ok(size) => {
                let size = size.unwrap_or_default();
                Check {
                    archive,
                    oldest,
                    limits,
                    size,
                    steps_left: STEPS_MAX,
                }
                .count(machine, step);
            }
            _ => *machine.retention_check_running() = false,
        },
    );
}

impl Check {
    /// Counts the entries that are not counted yet.
    fn count<M: Archiving>(mut self, machine: &mut M, step: &mut Step<'_, M>) {
        if !self.take_step() {
            return self.end(machine, step);
        }
        let page = Page {
            after: Some(self.size.last),
            limit: COUNTED_MAX,
            ..Page::default()
        };
        step.query(
            M::log().size(&self.archive.owner, page),
            move |machine, reply, step| {
                let Ok(newer) = reply else {
                    return *machine.retention_check_running() = false;
                };
                self.size.add(newer);
                if newer.entries < COUNTED_MAX as u64 {
                    self.shrink(machine, step)
                } else {
                    self.count(machine, step)
                }
            },
        );
    }

    fn take_step(&mut self) -> bool {
        self.steps_left = self.steps_left.saturating_sub(1);
        self.steps_left > 0
    }

    /// Removes the oldest entries until the archive is within its limits.
    fn shrink<M: Archiving>(mut self, machine: &mut M, step: &mut Step<'_, M>) {
        match self.excess() {
            Some(excess) if self.take_step() => self.measure(excess, step),
            _ => self.end(machine, step),
        }
    }

    /// Only its age removes the newest entry.
    fn excess(&self) -> Option<Excess> {
        let StoredSize {
            first,
            last,
            entries,
            bytes,
            ..
        } = self.size;
        let surplus = entries
            .saturating_sub(self.limits.entries_max)
            .min(REMOVED_MAX);
        let excess = bytes.saturating_sub(self.limits.bytes_max);
        let about = (excess / (bytes / entries.max(1)).max(1)).clamp(1, REMOVED_MAX);
        match entries {
            2.. if surplus > 0 => Some(Excess {
                entries: surplus,
                bytes: u64::MAX,
                before: last,
            }),
            2.. if excess > 0 => Some(Excess {
                entries: about,
                bytes: excess,
                before: last,
            }),
            1.. if first < self.oldest => Some(Excess {
                entries: REMOVED_MAX,
                bytes: u64::MAX,
                before: self.oldest.min(last + 1),
            }),
            _ => None,
        }
    }

    /// Measures the entries to remove. If the oldest entries are larger than average, fewer
    /// of them are removed.
    fn measure<M: Archiving>(mut self, excess: Excess, step: &mut Step<'_, M>) {
        let limit = usize::try_from(excess.entries).unwrap_or(usize::MAX);
        let page = Page {
            before: Some(excess.before),
            limit,
            ..Page::default()
        };
        step.query(
            M::log().size(&self.archive.owner, page),
            move |machine, reply, step| {
                let Ok(oldest) = reply else {
                    return *machine.retention_check_running() = false;
                };
                if oldest.first != self.size.first {
                    // Other entries were removed meanwhile, for example by the operator.
                    self.size.reset();
                    return self.count(machine, step);
                }
                if oldest.entries > 1 && oldest.bytes > excess.bytes && self.take_step() {
                    self.measure(
                        Excess {
                            entries: oldest.entries / 2,
                            ..excess
                        },
                        step,
                    )
                } else {
                    self.remove(oldest, step)
                }
            },
        );
    }

    fn remove<M: Archiving>(mut self, oldest: Size, step: &mut Step<'_, M>) {
        let next = Page {
            after: Some(oldest.last),
            limit: 1,
            ..Page::default()
        };
        step.query(
            M::log().size(&self.archive.owner, next),
            move |machine, reply, step| {
                let Ok(next) = reply else {
                    return *machine.retention_check_running() = false;
                };
                if step.options.is_held(machine.archive_owner()) {
                    return self.end(machine, step);
                }
                let is_first_time = self.size.removed == 0;
                self.size.remove(oldest, next.first);
                let writes = vec![
                    M::log().trim(&self.archive.owner, oldest.last),
                    ARCHIVE_SIZE.put(&self.archive.owner, &self.size),
                ];
                step.persist_then(writes, move |machine, step| {
                    step.out.expired = Some(ExpiredEntries {
                        archive: self.archive.clone(),
                        size: oldest,
                        is_first_time,
                    });
                    match self.size.entries {
                        0 => self.count(machine, step),
                        _ => self.shrink(machine, step),
                    }
                });
            },
        );
    }

    /// Keeps the size for the next check.
    fn end<M: Archiving>(self, machine: &mut M, step: &mut Step<'_, M>) {
        *machine.retention_check_running() = false;
        step.persist(vec![ARCHIVE_SIZE.put(&self.archive.owner, &self.size)]);
    }
}
