//! The metrics of the logs between sites. Each has the name of the other site as a label.

use muster_metrics::Counter;
use muster_proto::site::SiteId;
use muster_proto::site::entry::Refusal;
use muster_proto::site::outbox::Backlog;

use super::Logs;

muster_metrics::declare! {
    pub Counter muster_site_entries_sent_total(site): "Entries sent to a site, including repeated ones.";
    pub Counter muster_site_entries_received_total(site): "Entries received from a site, including repeated ones.";
    pub Counter muster_site_entries_unreadable_total(site):
        "Entries for or from a site that could not be read or applied and were set aside.";
    pub Counter muster_site_entries_dropped_total(site):
        "Presence and chat states for a site that were dropped while its link was down.";
    Counter muster_site_entries_refused_total(site, reason):
        "Entries for a site that were refused or have expired, by reason.";
    Gauge muster_site_backlog_entries(site): "Entries that wait for a site, in the outboxes that this node owns.";
    Gauge muster_site_backlog_bytes(site): "Bytes that wait for a site, in the outboxes that this node owns.";
    Gauge muster_site_oldest_entry_seconds(site):
        "Age of the oldest entry that waits for a site, in the outboxes that this node owns.";
}

impl Logs {
    /// The name of a site, for labels and log lines.
    pub(crate) fn site_label(&self, site: SiteId) -> String {
        self.options
            .sites
            .table()
            .map(|table| table.name(site).to_owned())
            .unwrap_or_default()
    }

    /// Adds to one of the counters of this module.
    pub(crate) fn count_entries(&self, counter: fn(String) -> Counter, site: SiteId, count: usize) {
        counter(self.site_label(site)).increment(count as u64);
    }

    /// Counts an entry that a link has not carried.
    pub(crate) fn count_refused_entry(&self, site: SiteId, refusal: Refusal) {
        muster_site_entries_refused_total(self.site_label(site), refusal.name()).increment(1);
        if matches!(
            refusal,
            Refusal::Full | Refusal::Share | Refusal::Busy | Refusal::Down
        ) {
            muster_actors::RefusalCause::Site.report(&self.site_label(site));
        }
    }
}

/// Sets the gauges of a site. Its counters start at zero, so that an alert sees
/// their first increase.
#[allow(clippy::cast_precision_loss)] // gauges are floating point
pub(crate) fn report(site: &str, backlog: Backlog) {
    muster_site_backlog_entries(site.to_owned()).set(backlog.entries as f64);
    muster_site_backlog_bytes(site.to_owned()).set(backlog.bytes as f64);
    muster_site_oldest_entry_seconds(site.to_owned()).set(backlog.oldest_seconds as f64);

    muster_site_entries_sent_total(site.to_owned()).increment(0);
    muster_site_entries_received_total(site.to_owned()).increment(0);
    muster_site_entries_dropped_total(site.to_owned()).increment(0);
    muster_site_entries_unreadable_total(site.to_owned()).increment(0);
    for refusal in Refusal::ALL {
        muster_site_entries_refused_total(site.to_owned(), refusal.name()).increment(0);
    }
}
