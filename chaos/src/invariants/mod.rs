//! The invariants that hold under all faults, one in each file, with their sources.

mod abuse_isolation;
mod acknowledged;
mod archives;
mod converging;
mod counts;
mod directory;
mod duplicates;
mod federation;
mod logins;
mod memory;
mod occupants;
mod order;
mod overload;
mod platform;
mod provider;
mod pushes;
mod refusals;
mod room_messages;
mod room_order;
mod service;
mod sessions;
mod sites;
mod stored;
mod subscribers;
mod tokens;
mod views;
mod writers;

use std::time::Duration;

pub(crate) use acknowledged::NAME as KEPT;
pub(crate) use directory::DIRECTORY_LOGINS;
pub(crate) use duplicates::NOTHING_TWICE;
pub(crate) use logins::record_failed_login;
pub use overload::ALL as OF_OVERLOAD;
pub(crate) use overload::{OVERLOAD_ENDS, SERVICE_CONTINUES};
pub use platform::ALL as OF_PLATFORM;
pub(crate) use platform::required_records;
pub use provider::ALL as OF_PROVIDER;
pub(crate) use provider::permitted_usage;
pub(crate) use refusals::POISON_CONTAINED;
pub use sites::ALL as OF_SITES;
pub(crate) use sites::{DELIVERED_ACROSS_SITES, ONE_HOME, RECOVERY, SITES_CONVERGE, STATE_KEPT};
pub(crate) use subscribers::{NAME as REACH_SUBSCRIBERS, missed as missed_by_subscribers};
pub(crate) use tokens::TOKENS;

use crate::history::History;

/// Facts about a run that matter to some invariants.
#[derive(Clone, Copy, Debug)]
pub struct RunConditions {
    /// No two faults overlapped. The promises hold for single faults.
    pub has_only_single_faults: bool,
    /// The limit for the p99 latency of ordinary users while there are hostile clients but no
    /// faults. Invariants with a shorter time limit use this one instead.
    pub latency_max: Duration,
}

/// A condition that must hold in every run.
pub struct Invariant {
    /// Its name.
    pub name: &'static str,
    /// The promise.
    pub description: &'static str,
    /// The document that makes the promise.
    pub source: &'static str,
    /// Returns the violations.
    pub check: fn(&History, &RunConditions) -> Vec<String>,
}

/// The invariants of every run.
pub const ALL: &[Invariant] = &[
    acknowledged::KEPT,
    acknowledged::CLOSED_CLEANLY,
    duplicates::NONE_RESUMED,
    duplicates::NONE_OF_ANY_KIND,
    order::PER_PAIR,
    room_order::PER_ROOM,
    room_messages::REACH_ALL,
    subscribers::REACHED,
    occupants::KEPT,
    counts::EXACT,
    sessions::NONE_LOST,
    writers::ONE,
    views::ONE_PER_EPOCH,
    views::RISING,
    converging::SOON,
    converging::REPLICATED,
    stored::ROSTERS,
    stored::ITEMS,
    stored::OFFLINE,
    stored::ENDS,
    archives::COMPLETE,
    archives::IDS_WORK,
    refusals::REACH_NOBODY,
    refusals::CONTAINED,
    pushes::ONE,
    tokens::HOLD,
    directory::LOGINS,
    logins::ACCEPTED,
    memory::BOUNDED,
    service::SERVED,
    abuse_isolation::UNHARMED,
    federation::FEW_STREAMS,
    federation::OTHERS_UNHARMED,
];

/// Violations that were noticed during the run.
fn recorded_violations(history: &History, about: &str) -> Vec<String> {
    let ours = history
        .violations
        .iter()
        .filter(|violation| violation.invariant == about);
    ours.map(|violation| format!("{:.2} s: {}", violation.at.as_secs_f64(), violation.what))
        .collect()
}

#[cfg(test)]
pub(crate) mod testing {
    //! Small pieces of histories.

    use std::time::Duration;

    use super::RunConditions;
    use crate::history::{
        History, Kind, Message, Placement, ReceivedMessage, SessionRecord, SiteHistory,
    };

    pub(crate) fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// A history of three sites, whose clients connect to these homes.
    pub(crate) fn with_sites(homes: &[usize]) -> History {
        let placements = homes.iter().copied().map(Placement::at).collect();
        History {
            sites: Some(SiteHistory {
                count: 3,
                placements,
                ..SiteHistory::default()
            }),
            ..History::default()
        }
    }

    pub(super) fn terms() -> RunConditions {
        RunConditions {
            has_only_single_faults: true,
            latency_max: Duration::from_millis(250),
        }
    }

    pub(crate) fn message(kind: Kind) -> Message {
        Message {
            kind,
            from: 0,
            to: 1,
            composed_at: Duration::ZERO,
            written: None,
            acked_at: None,
            arrived_at: None,
            refused_at: None,
        }
    }

    pub(crate) fn life(client: usize) -> SessionRecord {
        SessionRecord {
            client,
            from: Duration::ZERO,
            to: None,
            room: None,
        }
    }

    pub(super) fn receipt(message: usize, session: usize) -> ReceivedMessage {
        ReceivedMessage {
            message,
            session,
            at: Duration::ZERO,
        }
    }
}
