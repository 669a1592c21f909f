//! How a node ends while others continue: it hands its slots over, or a later process has replaced it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_cluster::{Conflict, Incarnation, Liveness, Member, Slot, State};
use muster_proto::stream::{StreamCondition, StreamError};
use tokio::time::Instant;

use super::System;
use crate::connection::registry::SocketRegistry;

/// How long slots may take to move away before the node stops all the same.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(20);
/// Interval of log lines during a drain.
const LOG_EVERY: Duration = Duration::from_secs(2);
/// The time that clients of a replaced node have to close their connections.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);
/// Connections that are closed in each tenth of a second during a drain. Their clients resume on other nodes.
const CLOSED_PER_STEP: usize = 200;

impl System {
    /// Makes the node not ready for this time before a drain, so that load balancers send clients elsewhere. The node
    /// still serves and accepts connections. Returns at once if the node is draining already.
    pub async fn announce_drain(&self, delay: Duration) {
        if delay.is_zero() || self.context.lifecycle.draining.load(Ordering::Relaxed) {
            return;
        }
        tracing::info!(
            seconds = delay.as_secs(),
            "this node is not ready any more; it drains after node.drain_delay_seconds"
        );
        self.context.lifecycle.leaving.store(true, Ordering::Relaxed);
        tokio::time::sleep(delay).await;
    }

    /// Hands all slots over and closes the connections at a limited rate. The node accepts no new ones from now on. A second call waits
    /// for the same drain.
    pub async fn drain(&self) {
        // Dialback needs incoming connections, so this comes before the node refuses them.
        self.announce_shutdown().await;
        if !self.context.lifecycle.draining.swap(true, Ordering::AcqRel) {
            tracing::info!("draining: slots move first, then connections close");
        }
        if let Err(error) = self.cluster.drain().await {
            tracing::warn!(%error, "other nodes could not be told in time");
        }
        let context = &self.context;
        let until = Instant::now() + LEAVE_TIME_MAX;
        wait_while("slots", until, || self.slots_to_hand_over()).await;
        // The other nodes may have begun to stop meanwhile.
        self.announce_shutdown().await;
        let why = StreamError::with_text(
            StreamCondition::SystemShutdown,
            "this node is being stopped; please connect again",
        );
        wait_while("connections", until, || {
            SocketRegistry::of(context).close_up_to(CLOSED_PER_STEP, &why);
            SocketRegistry::of(context).count()
        })
        .await;
        // Reports of closed connections may still be on their way to other nodes.
        wait_while("slots", until, || context.handovers.leaving_count()).await;
        // Unconfirmed messages may be lost when this node has ended.
        wait_while("deliveries", until, || context.deliveries.count()).await;
        // The new owners may not have replicas yet.
        wait_while("copies", until, || self.needed_replicas()).await;
        tracing::info!("drained");
    }

    /// Ends a drain: the node takes slots and connections again.
    ///
    /// # Errors
    /// The node was removed from the cluster or stopped meanwhile.
    pub async fn cancel_drain(&self) -> Result<(), muster_cluster::TransitionError> {
        self.cluster.join().await?;
        self.context.lifecycle.leaving.store(false, Ordering::Relaxed);
        self.context.lifecycle.draining.store(false, Ordering::Release);
        tracing::info!("the drain was ended: slots come back");
        Ok(())
    }

    /// The number of replicas on this node that others may need until they have their own.
    fn needed_replicas(&self) -> usize {
        let context = &self.context;
        if context
            .membership
            .table()
            .view()
            .members
            .iter()
            .filter(|member| self.is_other_up_member(member))
            .count()
            < 2
        {
            return 0;
        }
        let is_alive = |of| !context.membership.is_dead(of);
        context.kinds.iter().map(|registry| registry.replicas.count_of(is_alive)).sum()
    }

    /// Whether the member is another node and up.
    pub(super) fn is_other_up_member(&self, member: &Member) -> bool {
        member.state == State::Up && member.incarnation.0 != self.context.membership.me()
    }

    /// Whether no other node is up that could take over from this one.
    pub(super) fn is_last(&self) -> bool {
        !self.cluster.table().view().members.iter().any(|member| self.is_other_up_member(member))
    }

    /// The number of slots that must move away. All slots, as long as the view of the drain is not applied.
    fn slots_to_hand_over(&self) -> usize {
        let table = self.cluster.table();
        match self.context.membership.epoch() < table.epoch() {
            _ if self.is_last() => 0,
            true => usize::from(Slot::COUNT),
            false => self.context.handovers.leaving_count(),
        }
    }

    /// Waits until a newer process has taken this node's name and the client connections are closed. The caller must then exit.
    /// Returns the start time of this process, as an incarnation.
    ///
    /// # Errors
    /// Other nodes have taken the store instead of the name. This process must end, too.
    pub async fn replaced(&self) -> Result<Incarnation, Conflict> {
        let mut liveness = self.cluster.liveness();
        if liveness
            .wait_for(|liveness| matches!(liveness, Liveness::Replaced | Liveness::Refused))
            .await
            .is_err()
        {
            std::future::pending::<()>().await;
        }
        let until = Instant::now() + CLOSE_TIME_MAX;
        wait_while("connections", until, || SocketRegistry::of(&self.context).count()).await;
        self.cluster.conflict().map_or(Ok(self.cluster.started()), Err)
    }
}

/// Waits until the count is zero or the time limit has passed, and logs the reason.
async fn wait_while(what: &str, until: Instant, count: impl Fn() -> usize) {
    let mut step = tokio::time::interval(Duration::from_millis(100));
    let mut logged_at = Instant::now();
    loop {
        let count = count();
        if count == 0 || Instant::now() >= until {
            return;
        }
        if logged_at.elapsed() >= LOG_EVERY {
            logged_at = Instant::now();
            tracing::warn!(count, "the drain waits for {what}");
        }
        step.tick().await;
    }
}
