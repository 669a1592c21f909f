//! Heartbeats of one incarnation: a ping to each peer, and the answers to pings of peers. In large
//! clusters pings are rarer and answers travel with the next ping, because the number of pings
//! grows with the square of the number of nodes.
//!
//! A pong normally contains a [promise](crate::lease). The promises of a majority form the lease of
//! the pinging node. A node withholds the promise from a peer that it has voted against.
//!
//! Pings use the link's control connection. Messages use its lane, which can be stuck while pings
//! pass.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{LinkContext, Remote};
use crate::wire::Control;
use crate::{Epoch, reached, simulation};

/// Interval between two pings.
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The interval with many peers.
const LARGE_CLUSTER_PING_INTERVAL: Duration = Duration::from_millis(500);
/// A node with more peers than this is in a large cluster.
pub(crate) const LARGE_CLUSTER_PEERS: usize = 16;
/// A peer that leaves so many pings in a row unanswered counts as silent. This does not apply with
/// many peers, whose answers may be late.
const UNANSWERED_MAX: u32 = 4;
/// A pong carries this value in place of the time of the ping if it makes no promise.
const NO_PROMISE: u64 = 0;
/// A lane that confirms nothing for so long, although the peer answers pings, is
/// replaced with its link.
const STUCK_TIME_MAX: Duration = Duration::from_secs(10);
/// The same limit with many peers, whose threads may be busy that long.
const LARGE_CLUSTER_STUCK_TIME_MAX: Duration = Duration::from_secs(60);
/// If so many lanes in a row were stuck, the link counts as broken.
const STUCK_LANES_MAX: u32 = 3;

/// Sends pings until the task ends, at multiples of the interval. Nodes that share a machine ping
/// at the same moments, so each process is woken once for all of them.
pub(crate) async fn send_pings(context: Arc<LinkContext>) {
    loop {
        let is_large = is_large_cluster(&context);
        let interval = if is_large {
            LARGE_CLUSTER_PING_INTERVAL
        } else {
            PING_INTERVAL
        };
        let stuck_time_max = if is_large {
            LARGE_CLUSTER_STUCK_TIME_MAX
        } else {
            STUCK_TIME_MAX
        };

        let since_last_ping = Duration::from_micros(now(&context) % interval.as_micros() as u64);
        tokio::time::sleep(interval - since_last_ping).await;

        for remote in context.remotes.load_full().values() {
            // In a large cluster the answer to the peer's last ping has waited until now.
            send_pong(&context, remote);
            ping(&context, remote);

            // The lane is stuck if messages wait and the peer has confirmed none for the time
            // limit. That time runs only while the peer answers pings. Only a simulation
            // changes the limit.
            let answers = remote.is_up() && !ignores_pings(&context, remote);
            if remote.outbox.is_stuck(
                answers,
                context.now(),
                simulation::time_limit(stuck_time_max),
            ) {
                replace_stuck_link(&context, remote);
            }
        }
    }
}

/// Resets a link that carries only pings. If that happens repeatedly, the link stays closed.
///
/// Commits and handovers wait for a member without a time limit. So two nodes that exchange only
/// pings must not both stay members.
fn replace_stuck_link(context: &LinkContext, remote: &Remote) {
    let peer = &remote.peer.node;
    // `count_stuck` adds this occurrence. The count restarts when the peer confirms a message.
    if remote.outbox.count_stuck() < STUCK_LANES_MAX {
        tracing::warn!(%peer, "a node answers pings but accepts no messages; the link is opened again");
    } else {
        reached!("stuck-link-stays-closed");
        // Until the closure ends, both dialling and accepting refuse a link to this
        // peer (`closures.rs`).
        let seconds = remote.closure.lock().begin(context.now()).as_secs();
        tracing::error!(
            %peer,
            seconds,
            "a node accepts no messages on new connections either; the link stays closed, so that one of both nodes leaves the cluster"
        );
    }

    remote.reset();
}

/// Resets the state for a peer whose link was just established.
pub(super) fn begin(context: &LinkContext, remote: &Remote) {
    remote.pending_pong.store(0, Ordering::Relaxed);
    remote.unanswered.store(0, Ordering::Relaxed);
    record_activity(context, remote);
    ping(context, remote);
}

/// The peer has sent something. This is a sign of life only if the peer also receives
/// what this node sends.
pub(super) fn record_activity(context: &LinkContext, remote: &Remote) {
    if !ignores_pings(context, remote) {
        remote.heard.store(now(context), Ordering::Relaxed);
    }
}

/// Answers a ping at once, or with the next ping if there are many peers.
pub(super) fn handle_ping(context: &LinkContext, remote: &Remote, sent: u64) {
    record_activity(context, remote);
    // Stores the difference between this node's clock and the ping's time. `send_pong` subtracts it
    // from its own clock again. Zero is reserved for "no ping waits".
    remote
        .pending_pong
        .store(now(context).wrapping_sub(sent).max(1), Ordering::Relaxed);

    if !is_large_cluster(context) {
        send_pong(context, remote);
    }
}

/// The peer has answered the ping that was sent at that time.
pub(super) fn handle_pong(context: &LinkContext, remote: &Remote, sent: u64) {
    remote.unanswered.store(0, Ordering::Relaxed);
    record_activity(context, remote);
    if sent == NO_PROMISE {
        return;
    }

    let rtt = now(context).saturating_sub(sent);
    remote.rtt.store(rtt.max(1), Ordering::Relaxed);

    // An answer extends the lease only if the peer knows no newer view, which
    // might remove this node.
    if Epoch(remote.known_epoch.load(Ordering::Relaxed)) <= context.epoch() {
        // The membership reads `answered`, and computes the lease from the values of all voters.
        remote.answered.fetch_max(sent, Ordering::Relaxed);
    }
}

fn ping(context: &LinkContext, remote: &Remote) {
    if remote.is_up() {
        remote.unanswered.fetch_add(1, Ordering::Relaxed);
        remote.send_control(&Control::Ping {
            sent: now(context),
            time_millis: context.time.time_millis(context.now()),
            received: remote.received.load(Ordering::Relaxed),
        });
    }
}

/// Answers the peer's last ping, unless it is answered already.
fn send_pong(context: &LinkContext, remote: &Remote) {
    let promises =
        !remote.withholds_promise.load(Ordering::Relaxed) && !ignores_pings(context, remote);

    if let Some(sent) = take_pong(remote, promises, now(context)) {
        remote.send_control(&Control::Pong {
            sent,
            received: remote.received.load(Ordering::Relaxed),
        });
    }
}

/// The time that the answer to the peer's last ping carries. `None`: that ping is answered already.
///
/// The time for which an answer was held back is added to the time of the ping. So the peer does
/// not count that delay as part of the round trip, and its lease does not become shorter by it.
fn take_pong(remote: &Remote, promises: bool, now: u64) -> Option<u64> {
    let behind = remote.pending_pong.swap(0, Ordering::Relaxed);
    if behind == 0 {
        return None;
    }
    if !promises {
        return Some(NO_PROMISE);
    }

    // The promise counts from `heard`. It must begin as late as the peer's lease, however long
    // this node has held the answer back.
    remote.heard.store(now, Ordering::Relaxed);
    Some(now.wrapping_sub(behind))
}

/// Whether the peer leaves pings unanswered. Such a peer does not receive what others send, and
/// must be removed as fast as a silent one.
fn ignores_pings(context: &LinkContext, remote: &Remote) -> bool {
    remote.unanswered.load(Ordering::Relaxed) >= UNANSWERED_MAX && !is_large_cluster(context)
}

/// The time of this node's clock in microseconds, as pings carry it.
fn now(context: &LinkContext) -> u64 {
    context.now().as_micros() as u64
}

fn is_large_cluster(context: &LinkContext) -> bool {
    context.remotes.load().len() > LARGE_CLUSTER_PEERS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{LEASE, PROMISE};
    use crate::{Incarnation, Limits, NodeId, Peer};

    #[test]
    fn the_promise_outlasts_the_lease_however_late_the_answer_is() {
        const SENT: u64 = 1_000_000;
        const ARRIVED: u64 = SENT + 100;

        for held_micros in [0, 500_000, 20_000_000] {
            let peer = Peer {
                node: NodeId::new("peer").unwrap(),
                incarnation: Incarnation(1),
            };
            let address = ([127, 0, 0, 1], 1).into();
            let remote = Remote::new(peer, address, Some(1), &Limits::default(), Arc::default());
            remote.heard.store(ARRIVED, Ordering::Relaxed);
            remote.pending_pong.store(ARRIVED - SENT, Ordering::Relaxed);

            let lease_start = take_pong(&remote, true, ARRIVED + held_micros).unwrap();

            let lease_end = Duration::from_micros(lease_start) + LEASE;
            let margin = (remote.heard() + PROMISE).saturating_sub(lease_end);
            assert!(margin >= PROMISE - LEASE, "{held_micros}: {margin:?}");
        }
    }
}
