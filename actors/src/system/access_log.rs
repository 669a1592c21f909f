//! Gives each node a copy of each change of access, so that any node can
//! [repeat it](crate::storage::AccessLog).
//!
//! The writer queues a change for the others, and confirms it without waiting for them.
//! A task later sends the changes that a node has missed, or that precede its start.
//!
//! The store can lose recent writes, for example in a failover of the database. Writes that change
//! who has access must survive that, even if the node that made them has died. So each node keeps
//! them in its `AccessLog`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_cluster::Incarnation;
use muster_proto::site::SiteId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::requests::{Request, RequestError};
use crate::storage::{AccessChange, AccessLog};
use crate::tasks::Next;

/// The interval at which a node looks for members that lack changes.
const INTERVAL: Duration = Duration::from_secs(1);
/// A request ends after this number of bytes.
const REQUEST_BYTES: usize = 256 * 1024;

/// The node keeps these changes.
#[derive(Serialize, Deserialize)]
struct KeepAccessChanges(Vec<AccessChange>);

impl Request for KeepAccessChanges {
    const NAME: &'static str = "keep-access-changes";
    type State = NodeContext;
    type Response = ();

    fn on_arrival(&self, context: &Arc<NodeContext>) {
        if let Some(log) = context.storage.access_log() {
            for change in self.0.iter() {
                log.insert(change.clone());
            }
        }
    }

    async fn answer(self, _: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// The members that lack changes, each with the time of the first. `None`: it lacks all.
#[derive(Default)]
struct Lagging(Mutex<BTreeMap<Incarnation, Option<Instant>>>);

impl Lagging {
    /// Notes that a member lacks the changes since that time. The earliest time is kept.
    fn add(&self, node: Incarnation, since: Option<Instant>) {
        self.0
            .lock()
            .entry(node)
            .and_modify(|known| *known = since.min(*known))
            .or_insert(since);
    }
}

/// Starts to exchange the changes, if the store can lose any. Otherwise it has no access log.
///
/// Each change that this node writes goes to all other members at once. A task then serves the
/// members that a message has not reached, and sends all kept changes to a new member.
pub(super) fn start(node: &Arc<NodeContext>) {
    let Some(log) = node.storage.access_log() else {
        return;
    };

    node.requests.register::<KeepAccessChanges>(node);
    let lagging = Arc::new(Lagging::default());
    let context = Arc::downgrade(node);
    let unreached = lagging.clone();
    log.on_write(move |changes| {
        let request = KeepAccessChanges(changes);
        let Some(context) = context.upgrade() else {
            return;
        };
        for node in context.membership.others() {
            if context.requests.tell(node, &request).is_err() {
                unreached.add(node, Instant::now().checked_sub(INTERVAL));
            }
        }
    });

    let context = node.clone();
    let mut known = Vec::new();
    let mut new = Vec::<Incarnation>::new();
    node.tasks.every("access-changes", INTERVAL, async move || {
        let me = context.membership.me();
        let others = context.membership.others();

        // The oldest member has the most changes, and the lowest incarnation. It sends them after
        // one interval, when all writers know the new member. So `new` has the members that the
        // previous step has found.
        let is_sender =
            |node: &&Incarnation| others.iter().all(|other| me < *other || other == *node);
        for node in new.iter().filter(is_sender) {
            lagging.add(*node, None);
        }
        new = others
            .iter()
            .copied()
            .filter(|node| !known.contains(node))
            .collect();
        known = others;

        let due = std::mem::take(&mut *lagging.0.lock())
            .into_iter()
            .filter(|(node, _)| known.contains(node));
        let catch_up = async |(node, since): (Incarnation, Option<Instant>)| {
            if send_recent(&context, &log, node, since).await.is_err() {
                lagging.add(node, since);
            }
        };

        join_all(due.map(catch_up)).await;
        Ok(Next::Interval)
    });
}

/// Sends a member the changes since that time, or all kept changes, in requests of limited size.
async fn send_recent(
    context: &NodeContext,
    log: &AccessLog,
    node: Incarnation,
    since: Option<Instant>,
) -> Result<(), RequestError> {
    // An empty request tests the link first, so that the changes are not copied for
    // an unreachable node.
    context
        .requests
        .ask(node, &KeepAccessChanges(Vec::new()))
        .await?;

    let mut changes = log
        .recent(since.map_or(Duration::MAX, |since| since.elapsed()))
        .into_iter()
        .peekable();

    while changes.peek().is_some() {
        let mut request = KeepAccessChanges(Vec::new());
        let mut bytes = 0;
        while let Some(change) = changes.next_if(|_| bytes < REQUEST_BYTES) {
            bytes += change.bytes();
            request.0.push(change);
        }

        context.requests.ask(node, &request).await?;
    }

    Ok(())
}
