//! The start and the end of a node. `system/leaving.rs` performs a drain, and `system/stop.rs` a
//! stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use muster_cluster::Fitness;
use parking_lot::Mutex;

use super::stops::StopState;

/// The stages of a node's end, in their order. A node that serves has reached none.
///
/// The first three belong to a drain, which an operator can cancel. A node never leaves the
/// others. Only a node that stores its entities gets beyond `Stopping`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// The node is not ready, and still takes connections. A node that a later process has replaced
    /// skips this stage, and so does a node of an outdated site.
    Leaving,
    /// New connections are refused, except those of other servers.
    Draining,
    /// The node closes its connections, and refuses other servers too.
    Closing,
    /// The stop has begun, so the drain cannot be cancelled any more.
    Stopping,
    /// The connections are closed, and the timers of entities wait.
    Closed,
    /// The entities have finished their work.
    Quiet,
    /// The entities get no inputs, and the node applies no views.
    Frozen,
    /// The store has all snapshots of the node.
    Stored,
    /// The node takes no more entities of an unfinished handover.
    Ending,
}

impl Stage {
    /// The number by which other nodes know the stage. The stages up to `Stopping` have zero.
    pub(crate) fn number(self) -> u8 {
        (self as u8).saturating_sub(Self::Stopping as u8)
    }

    fn bit(self) -> u16 {
        1 << self as u8
    }
}

/// The state of a node between its start and its end.
#[derive(Default)]
pub struct Lifecycle {
    /// One bit for each [`Stage`] that the node has entered. The last stage alone would not
    /// suffice, because a node can skip the stages of a drain.
    stages: AtomicU16,
    has_started: AtomicBool,
    /// This is no stage after `has_started`: either can come first, and only this one survives
    /// a rejoin.
    has_settled: AtomicBool,
    /// Has one further reference for each connection without a socket.
    connection_guards: Arc<()>,
    /// The state of a stop that stores the entities, and of the start that restores them.
    pub(crate) stops: StopState,
    /// The best fitness that descriptors and disk permit. `None`: they were not tested.
    pub(crate) resources: Mutex<Option<Fitness>>,
}

impl Lifecycle {
    /// Whether the node has been able to serve connections, at least once in this incarnation.
    pub(crate) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }

    /// The node can serve connections now.
    pub(crate) fn note_started(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// The node was removed from the view, so its next incarnation must start again.
    pub(crate) fn note_removed(&self) {
        self.has_started.store(false, Ordering::Relaxed);
    }

    /// Whether all slots have arrived and all nodes had their replicas, at least once since the
    /// start of the process.
    pub(crate) fn has_settled(&self) -> bool {
        self.has_settled.load(Ordering::Relaxed)
    }

    /// The node needs to wait no longer for its slots and for replicas.
    pub(crate) fn note_settled(&self) {
        self.has_settled.store(true, Ordering::Relaxed);
    }

    /// Enters a stage. Returns whether that has changed the state.
    ///
    /// Only a draining node enters [`Stage::Closing`], so a cancelled drain closes no port.
    pub(crate) fn enter(&self, stage: Stage) -> bool {
        let next = |stages| match stage {
            Stage::Closing if stages & Stage::Draining.bit() == 0 => stages,
            _ => stages | stage.bit(),
        };

        let before = self
            .stages
            .update(Ordering::AcqRel, Ordering::Acquire, next);
        next(before) != before
    }

    /// Leaves the stages of a drain, unless the node is stopping. Returns whether it has left them.
    pub(crate) fn cancel_drain(&self) -> bool {
        let unless_stopping = |stages| (stages < Stage::Stopping.bit()).then_some(0);
        self.stages
            .try_update(Ordering::AcqRel, Ordering::Acquire, unless_stopping)
            .is_ok()
    }

    /// Whether the node has reached a stage. A stop in a hurry skips stages, which count too.
    pub(crate) fn has_reached(&self, stage: Stage) -> bool {
        let stages = self.stages.load(Ordering::Acquire);
        match stage {
            Stage::Leaving | Stage::Draining | Stage::Closing => stages & stage.bit() != 0,
            _ => stages >= stage.bit(),
        }
    }

    /// Whether the node refuses new clients, because it drains or must end.
    pub fn is_draining(&self) -> bool {
        self.has_reached(Stage::Draining)
    }

    /// The [number](Stage::number) of the node's last stage.
    pub(crate) fn stage_number(&self) -> u8 {
        let stop = self.stages.load(Ordering::Acquire) >> Stage::Closed as u8;
        stop.bit_width() as u8
    }

    /// A drain waits until the result is dropped. It is for a connection that has no
    /// socket, or none yet.
    pub fn connection_guard(&self) -> impl Send + use<> {
        self.connection_guards.clone()
    }

    /// The number of those connections.
    pub(crate) fn guarded_connections(&self) -> usize {
        Arc::strong_count(&self.connection_guards) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::{
        Closed, Closing, Draining, Ending, Frozen, Leaving, Quiet, Stopping, Stored,
    };
    use super::*;

    const STAGES: [Stage; 9] = [
        Leaving, Draining, Closing, Stopping, Closed, Quiet, Frozen, Stored, Ending,
    ];

    #[test]
    fn a_node_enters_each_stage_once_and_reports_its_number() {
        let lifecycle = Lifecycle::default();
        for (stage, number) in STAGES.into_iter().zip([0, 0, 0, 0, 1, 2, 3, 4, 5]) {
            assert!(!lifecycle.has_reached(stage), "{stage:?}");
            assert!(lifecycle.enter(stage) && !lifecycle.enter(stage));
            assert!(lifecycle.has_reached(stage), "{stage:?}");
            assert_eq!([stage.number(), lifecycle.stage_number()], [number; 2]);
        }
    }

    #[test]
    fn a_cancelled_drain_closes_no_port() {
        let lifecycle = Lifecycle::default();
        for stage in [Leaving, Draining, Closing] {
            lifecycle.enter(stage);
        }

        assert!(lifecycle.cancel_drain());

        assert!(!lifecycle.enter(Closing));
        assert_eq!(STAGES.map(|it| lifecycle.has_reached(it)), [false; 9]);
    }

    #[test]
    fn a_stop_has_reached_the_stages_that_it_skips_and_cannot_be_cancelled() {
        let lifecycle = Lifecycle::default();

        lifecycle.enter(Draining);
        lifecycle.enter(Frozen);
        assert!(!lifecycle.cancel_drain());

        assert!(lifecycle.is_draining());
        let reached = [Closed, Quiet, Frozen, Stored].map(|it| lifecycle.has_reached(it));
        assert_eq!(reached, [true, true, true, false]);
        assert_eq!(lifecycle.stage_number(), 3);
    }
}
