//! The keys of the stanzas that a connection has written without stream management.
//!
//! A session replicates nothing for such a stanza. After a failover the sender repeats its
//! input, and the next owner derives the stanza again. Only the socket knows of the first copy,
//! so it drops the second.
//!
//! A [key](crate::delivery::completion::IdempotencyKey) identifies a stanza by the input that
//! caused it: the source of that input and its number. Keys below the watermark of their source can
//! be forgotten. A `DeliveryTracker` serves here as a bounded set of keys.

use muster_proto::machine::StanzaKey;

use super::Socket;
use crate::delivery::completion::IdempotencyKey;
use crate::delivery::tracker::{DeliveryTracker, TrackerTime, seconds};

/// Two sets of keys, each with the limits of a tracker.
#[derive(Default)]
pub(super) struct WrittenKeys {
    all: DeliveryTracker,
    /// The keys from dead owners and from repeated requests. Only these count for stanzas of the
    /// current owner, because two continuations of one input can use the same key.
    before_failover: DeliveryTracker,
    /// The highest [`StanzaKey::failovers`] so far.
    failovers: u32,
    /// In seconds of the cluster time.
    last_write: u32,
}

impl WrittenKeys {
    /// Records a key. Returns whether another owner, or an earlier run of a request,
    /// has sent its stanza.
    ///
    /// `key.failovers` tells the owners apart: each failover raises it. Its special value
    /// `REPEATED` marks the stanza of a request that runs again, whose first copy can
    /// come from any owner.
    fn record(&mut self, key: StanzaKey, time: TrackerTime) -> bool {
        let failovers = key.failovers;
        let key = IdempotencyKey::from_parts(key.source, key.number).with_watermark(key.watermark);
        let is_repeated = failovers == StanzaKey::REPEATED;

        // This is the first stanza of a new owner, so all keys so far came from dead owners.
        if failovers > self.failovers && !is_repeated {
            self.before_failover = self.all.clone();
            self.failovers = failovers;
        }

        // The last stanzas of a dead owner can arrive after the first ones of its successor.
        let is_late = is_repeated || failovers < self.failovers;
        let others = if is_late {
            &self.all
        } else {
            &self.before_failover
        };
        let is_duplicate = others.contains(key);

        if is_late {
            self.before_failover.record(key, time);
        }
        self.all.record(key, time);
        is_duplicate
    }
}

impl Socket {
    /// Records a stanza for the client. Returns whether the client has got it before.
    pub(super) fn record_written(&mut self, key: StanzaKey) -> bool {
        let time = self.context.tracker_time();
        let written = self.written.get_or_insert_default();
        written.last_write = seconds(time.now);
        written.record(key, time)
    }

    /// Frees the keys when no sender can repeat their inputs any more. The periodic
    /// idle check calls this.
    pub(super) fn expire_written(&mut self) {
        self.written.take_if(|written| {
            self.context
                .tracker_time()
                .remaining(written.last_write)
                .is_zero()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stanza_that_another_owner_has_sent_is_a_duplicate() {
        let mut keys = WrittenKeys::default();
        let time = TrackerTime {
            now: Default::default(),
            retention_seconds: 660,
            fans_out: false,
        };
        let key = |failovers, number| StanzaKey {
            source: 1,
            number,
            watermark: number,
            failovers,
        };
        let mut record = |(failovers, number)| keys.record(key(failovers, number), time);
        assert_eq!(
            [(0, 1), (0, 100), (0, 100), (0, 2)].map(&mut record),
            [false; 4],
            "one owner"
        );
        assert_eq!(
            [(1, 1), (1, 100), (1, 101), (1, 101)].map(&mut record),
            [true, true, false, false]
        );
        assert_eq!(
            [(0, 101), (0, 102), (1, 102)].map(&mut record),
            [true, false, true],
            "late stanzas"
        );
        assert_eq!(
            [(2, 101), (2, 103)].map(&mut record),
            [true, false],
            "a second failover"
        );
        let repeated = [
            (StanzaKey::REPEATED, 103),
            (StanzaKey::REPEATED, 104),
            (2, 104),
        ];
        assert_eq!(
            repeated.map(&mut record),
            [true, false, true],
            "a repetition without a failover"
        );
    }

    #[test]
    fn the_watermark_tells_a_slow_response_from_a_repeated_one() {
        let time = TrackerTime::from(muster_proto::machine::ClusterTime::default());
        let key = |number, watermark| StanzaKey {
            source: 1,
            number,
            watermark,
            failovers: StanzaKey::REPEATED,
        };
        let mut keys = WrittenKeys::default();

        assert!(!keys.record(key(500, 1), time));
        assert!(
            !keys.record(key(1, 1), time),
            "many responses have overtaken this one"
        );

        assert!(!keys.record(key(501, 501), time));
        assert!(
            keys.record(key(1, 1), time),
            "a replica has not learned of the confirmation"
        );
    }
}
