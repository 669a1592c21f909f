//! Keeps a link closed after its connections have carried only pings.
//!
//! One of the two nodes then leaves the view, and takes no slots until the link opens again. Each
//! return can delay users again. So a closure belongs to the peer's name and outlasts both
//! incarnations, and each relapse doubles its time.
//!
//! A *closure* is the time for which the link stays closed. `heartbeat.rs` begins one after
//! three connections in a row have confirmed no message. A *relapse* is a closure soon
//! after the previous one.

use std::sync::Arc;
use std::time::Duration;

use muster_backoff::Backoff;
use parking_lot::Mutex;

use crate::NodeId;
use crate::map::HashMap;

// queue: A link whose connections have carried only pings | one for each peer | – | {LINK_CLOSURE}, without jitter | One of its nodes has no slots meanwhile.

/// The durations of consecutive closures. A view removes one of the two nodes within the first one.
pub const LINK_CLOSURE: Backoff = Backoff::millis(25_000, 240_000);

/// The closures of the links of this process, by peer.
#[derive(Default)]
pub(crate) struct Closures(Mutex<HashMap<NodeId, Arc<Mutex<Closure>>>>);

/// The last closure of one link.
#[derive(Debug, Default)]
pub(crate) struct Closure {
    /// No link is established before this time.
    until: Duration,
    /// The number of consecutive closures.
    count: u32,
}

impl Closures {
    /// The closure of the link to that node. Forgets the former members whose
    /// closures no longer count.
    pub(crate) fn of(&self, node: &NodeId, now: Duration) -> Arc<Mutex<Closure>> {
        let mut closures = self.0.lock();
        // The `Remote` of a current member holds a second reference to its closure.
        closures
            .retain(|_, closure| Arc::strong_count(closure) > 1 || closure.lock().is_recent(now));
        closures.entry(node.clone()).or_default().clone()
    }
}

impl Closure {
    /// Closes the link. Returns for how long.
    pub(super) fn begin(&mut self, now: Duration) -> Duration {
        let earlier = if self.is_recent(now) { self.count } else { 0 };
        // `limit` is the first duration, doubled for each earlier closure, up to the maximum.
        let time = LINK_CLOSURE.limit(earlier);

        *self = Self {
            until: now + time,
            count: earlier.saturating_add(1),
        };
        time
    }

    pub(super) fn is_active(&self, now: Duration) -> bool {
        now < self.until
    }

    /// Whether another closure would be a relapse.
    fn is_recent(&self, now: Duration) -> bool {
        self.count > 0 && now < self.until + LINK_CLOSURE.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_relapse_doubles_the_closure_until_the_link_has_worked_for_a_while() {
        let mut closure = Closure::default();
        let times = [0, 60, 150, 300, 550, 1_100]
            .map(|at| closure.begin(Duration::from_secs(at)).as_secs());

        assert_eq!(times, [25, 50, 100, 200, 240, 25]);
    }
}
