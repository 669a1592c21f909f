//! The messages and the active accounts of each domain, until a task stores them for invoices.
//!
//! A message changes one number in memory. Only the first message of a domain after
//! [`UsageCounters::take`] allocates its entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use jid::BareJid;
use muster_proto::machine::Timestamp;
use parking_lot::Mutex;

use super::per_thread::PerThread;
use crate::runtime::clock::now;

// queue: Active accounts that wait for the store | {ACCOUNTS_MAX} for each thread | – | by its task | Further accounts count only at their next login or logout, and the node logs an error.

/// The number of active accounts that one thread remembers.
const ACCOUNTS_MAX: usize = 1_000_000;
const MILLIS_PER_DAY: u64 = 86_400_000;

/// A part of the usage of one domain on one day.
#[derive(Debug, Default)]
pub struct CountedUsage {
    /// The name of the domain.
    pub domain: String,
    /// The start of the day in UTC.
    pub day: Timestamp,
    /// The messages that the domain has sent.
    pub messages: u64,
    /// The accounts and guests whose first session has begun at this node, or whose last
    /// session has ended here.
    pub accounts: BTreeSet<BareJid>,
}

#[derive(Default)]
struct Counts {
    by_day: BTreeMap<Timestamp, BTreeMap<String, CountedUsage>>,
    /// The number of accounts in all entries.
    accounts: usize,
    /// The number of times that an account was left out.
    omitted: u64,
}

impl Counts {
    fn change_today<T>(&mut self, domain: &str, change: impl FnOnce(&mut CountedUsage) -> T) -> T {
        let day = Timestamp(now().0 / MILLIS_PER_DAY * MILLIS_PER_DAY);
        let domains = self.by_day.entry(day).or_default();
        if let Some(usage) = domains.get_mut(domain) {
            return change(usage);
        }

        let new = CountedUsage {
            domain: domain.to_owned(),
            day,
            ..CountedUsage::default()
        };
        change(domains.entry(domain.to_owned()).or_insert(new))
    }
}

/// The usage that this node has counted since the last [`UsageCounters::take`].
pub struct UsageCounters {
    of_actors: PerThread<Counts>,
    of_api: Mutex<Counts>,
    /// A node without the task that takes the accounts must not collect them.
    notes_accounts: AtomicBool,
}

impl UsageCounters {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            of_actors: PerThread::new(threads),
            of_api: Mutex::default(),
            notes_accounts: AtomicBool::new(false),
        }
    }

    /// Begins to note active accounts. The caller must call [`UsageCounters::take`] regularly.
    pub fn start(&self) {
        self.notes_accounts.store(true, Ordering::SeqCst);
    }

    /// Counts a message that a client of this account has sent.
    pub(crate) fn count_message(&self, account: &BareJid) {
        self.of_actors
            .own()
            .change_today(account.domain().as_str(), |usage| usage.messages += 1);
    }

    /// Counts a message that a program has sent through the API, in the name of this domain or of
    /// one of its accounts.
    pub fn count_api_message(&self, domain: &str) {
        self.of_api
            .lock()
            .change_today(domain, |usage| usage.messages += 1);
    }

    /// Notes that an account has a session today.
    pub(crate) fn note_active(&self, account: &BareJid) {
        if !self.notes_accounts.load(Ordering::SeqCst) {
            return;
        }

        let mut counts = self.of_actors.own();
        if counts.accounts >= ACCOUNTS_MAX {
            counts.omitted += 1;
        } else if counts.change_today(account.domain().as_str(), |usage| {
            usage.accounts.insert(account.clone())
        }) {
            counts.accounts += 1;
        }
    }

    /// Returns the counts, and begins again at zero. Several entries can have the
    /// same domain and day.
    pub fn take(&self) -> Vec<CountedUsage> {
        let mut all = Vec::from_iter(
            self.of_actors
                .each()
                .map(|mut counts| std::mem::take(&mut *counts)),
        );
        all.push(std::mem::take(&mut *self.of_api.lock()));

        let omitted: u64 = all.iter().map(|counts| counts.omitted).sum();
        if omitted > 0 {
            tracing::error!(
                omitted,
                "too many active accounts waited for the store; the usage can lack some of them"
            );
        }
        all.into_iter()
            .flat_map(|counts| counts.by_day.into_values())
            .flat_map(BTreeMap::into_values)
            .collect()
    }
}
