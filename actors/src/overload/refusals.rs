//! The faults for which this node refuses messages. Health, `muster doctor` and an alert
//! report each of them.
//!
//! Decisions of rules and the rate limits of single accounts are no faults.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The time for which a fault is listed after its last report.
const LISTED_TIME: Duration = Duration::from_secs(20);
/// The number of listed subjects of one cause. The metric also counts further ones.
const SUBJECTS_MAX: usize = 16;

/// The time of the last report, by cause and subject.
static REPORTS: Mutex<BTreeMap<RefusalCause, BTreeMap<String, Instant>>> =
    Mutex::new(BTreeMap::new());

muster_metrics::declare! {
    Counter muster_delivery_faults_total(cause = ["filter", "journal", "store", "rejected-write", "memory", "overload", "site"]):
        "Observations of a fault that refuses messages, by cause.";
}

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalCause {
    /// A filter is missing, busy or gives no usable answer.
    Filter,
    /// A share of the queue of a webhook, journal or Redis stream is full.
    EventQueue,
    /// The store does not take writes fast enough.
    Store,
    /// The store keeps answering a write of an entity with an error. The entity takes no
    /// stanzas meanwhile.
    RejectedWrite,
    /// A domain has used its quota of memory.
    Memory,
    /// An entity cannot take inputs.
    Overload,
    /// The outbox for another site takes no entries.
    Site,
}

impl RefusalCause {
    /// Records that the fault exists now. `subject` names the filter, journal,
    /// table, domain or site.
    pub fn report(self, subject: &str) {
        let label = [
            "filter",
            "journal",
            "store",
            "rejected-write",
            "memory",
            "overload",
            "site",
        ][self as usize];
        muster_delivery_faults_total(label).increment(1);

        let mut reports = REPORTS.lock();
        let now = Instant::now();
        let subjects = reports.entry(self).or_default();
        subjects.retain(|known, at| known != subject && now - *at < LISTED_TIME);
        if subjects.len() < SUBJECTS_MAX {
            subjects.insert(subject.to_owned(), now);
        }
    }

    /// The recent faults with their subjects.
    pub fn recent() -> Vec<(Self, String)> {
        let reports = REPORTS.lock();
        let all = reports
            .iter()
            .flat_map(|(cause, subjects)| subjects.iter().map(|it| (*cause, it)));
        all.filter(|(_, (_, at))| at.elapsed() < LISTED_TIME)
            .map(|(cause, (subject, _))| (cause, subject.clone()))
            .collect()
    }
}
