//! The metrics of the logs between sites. Each has the name of the other site as a label.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use muster_proto::site::SiteId;
use muster_proto::site::entry::Refusal;
use muster_proto::site::outbox::Backlog;

use crate::Logs;

/// Entries that outboxes have sent.
pub const SENT: &str = "muster_site_entries_sent_total";
/// Entries that inboxes have received.
pub const RECEIVED: &str = "muster_site_entries_received_total";
/// Entries that were set aside.
pub const UNREADABLE: &str = "muster_site_entries_unreadable_total";
/// Presence and chat states that were dropped during a cut.
pub const DROPPED: &str = "muster_site_entries_dropped_total";
const REFUSED: &str = "muster_site_entries_refused_total";
const ENTRIES: &str = "muster_site_backlog_entries";
const BYTES: &str = "muster_site_backlog_bytes";
const OLDEST: &str = "muster_site_oldest_entry_seconds";

/// Registers the descriptions.
pub fn describe() {
    describe_gauge!(
        ENTRIES,
        Unit::Count,
        "Entries that wait for a site, in the outboxes that this node owns."
    );
    describe_gauge!(BYTES, Unit::Bytes, "Bytes that wait for a site, in the outboxes that this node owns.");
    describe_gauge!(
        OLDEST,
        Unit::Seconds,
        "Age of the oldest entry that waits for a site, in the outboxes that this node owns."
    );
    describe_counter!(SENT, Unit::Count, "Entries sent to a site, including repeated ones.");
    describe_counter!(RECEIVED, Unit::Count, "Entries received from a site, including repeated ones.");
    describe_counter!(
        REFUSED,
        Unit::Count,
        "Entries for a site that were refused or have expired, by reason."
    );
    describe_counter!(
        DROPPED,
        Unit::Count,
        "Presence and chat states for a site that were dropped while its link was down."
    );
    describe_counter!(
        UNREADABLE,
        Unit::Count,
        "Entries for or from a site that could not be read or applied and were set aside."
    );
}

impl Logs {
    /// The name of a site, for labels and log lines.
    pub(crate) fn site_label(&self, site: SiteId) -> String {
        self.context.options.sites.table().map(|table| table.name(site).to_owned()).unwrap_or_default()
    }

    /// Adds to one of the counters of this module.
    pub(crate) fn count_entries(&self, name: &'static str, site: SiteId, count: usize) {
        counter!(name, "site" => self.site_label(site)).increment(count as u64);
    }

    /// Counts an entry that a link has not carried.
    pub(crate) fn count_refused_entry(&self, site: SiteId, refusal: Refusal) {
        counter!(REFUSED, "site" => self.site_label(site), "reason" => refusal.name()).increment(1);
    }
}

/// Sets the gauges of a site. Its counters start at zero, so that an alert sees their first increase.
#[allow(clippy::cast_precision_loss)] // gauges are floating point
pub(crate) fn report(site: &str, backlog: Backlog) {
    for (name, value) in
        [(ENTRIES, backlog.entries), (BYTES, backlog.bytes), (OLDEST, backlog.oldest_seconds)]
    {
        gauge!(name, "site" => site.to_owned()).set(value as f64);
    }
    for name in [SENT, RECEIVED, DROPPED, UNREADABLE] {
        counter!(name, "site" => site.to_owned()).increment(0);
    }
    for refusal in Refusal::ALL {
        counter!(REFUSED, "site" => site.to_owned(), "reason" => refusal.name()).increment(0);
    }
}
