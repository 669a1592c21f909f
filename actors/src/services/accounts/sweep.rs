//! Divides the daily pass among the nodes. In a step, each node lists and examines one
//! page of addresses.
//!
//! A node tells the next one where its page ends, before it examines the page. So only
//! positions cross the links.
//!
//! The pass applies the retention limits to archives that get no new message, and removes expired
//! uploads from their index. The retention task calls `sweep_step` for each host.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use muster_cluster::{Incarnation, State};
use muster_proto::archive::sweep;
use muster_proto::machine::Read;
use muster_proto::options::HostKind;
use muster_proto::site::SiteId;
use muster_proto::store::StoreError;
use serde::{Deserialize, Serialize};

use super::{AccountService, Process};
use crate::context::NodeContext;
use crate::requests::Request;
use crate::tasks::report_progress;

/// The number of addresses after which a page has a new position for the case of a failure.
const CHUNK: usize = 16;

/// The remaining pages of one step.
#[derive(Serialize, Deserialize)]
pub(crate) struct SweepPages {
    host: String,
    has_rooms: bool,
    /// The receiver's page begins after this address.
    after: String,
    /// The nodes for the further pages.
    nodes: Vec<Incarnation>,
}

impl Request for SweepPages {
    const NAME: &'static str = "sweep-pages";
    const TIME_MAX: Duration = Duration::from_secs(300);
    type State = NodeContext;
    /// The position after the last page. `None`: the list has ended.
    type Response = Option<String>;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<Option<String>, String> {
        context
            .accounts()
            .sweep_pages(self)
            .await
            .map_err(|error| error.to_string())
    }
}

/// The other nodes that neither join nor drain.
fn other_nodes(context: &NodeContext) -> Vec<Incarnation> {
    let table = context.membership.table();
    let up = table
        .view()
        .members
        .iter()
        .filter(|member| member.state == State::Up);
    up.map(|member| member.incarnation)
        .filter(|node| *node != context.membership.me())
        .collect()
}

impl AccountService {
    /// Runs one [`sweep::step`] for a host. Returns whether more addresses follow.
    ///
    /// `sweep::step` reads the stored position, calls `visit_after` with it, and stores the result.
    /// It does nothing if the host has nothing to examine, or if the pass of this day has ended.
    ///
    /// # Errors
    /// The store or the provider has failed before any progress. The next call repeats the step.
    pub async fn sweep_step(&self, (name, kind): (&str, HostKind)) -> Result<bool, StoreError> {
        let nodes = if let Process::Node(context) = &self.process {
            other_nodes(context)
        } else {
            Vec::new()
        };

        let host = name.to_owned();
        let has_rooms = kind == HostKind::Rooms;
        let visit_after = async move |after| {
            self.sweep_pages(SweepPages {
                host,
                has_rooms,
                after,
                nodes,
            })
            .await
        };
        sweep::step(self, name, kind, visit_after).await
    }

    /// Examines one page of addresses, while the next node in `pages` works on the following ones.
    ///
    /// Returns the position up to which all addresses are examined. After a failure, the next step
    /// continues there. So a pass ends even if each of its steps has a failure.
    /// `None`: the list has ended.
    async fn sweep_pages(&self, pages: SweepPages) -> Result<Option<String>, StoreError> {
        let SweepPages {
            host,
            has_rooms,
            after,
            mut nodes,
        } = pages;
        let kind = if has_rooms {
            HostKind::Rooms
        } else {
            HostKind::Users
        };

        let read = async |read: Read| self.providers.read(read).await;
        let (addresses, next) = sweep::list(&host, kind, after, read).await?;

        let further = async {
            let (Process::Node(context), Some(node), Some(after)) =
                (&self.process, nodes.pop(), next.clone())
            else {
                return None;
            };
            let request = SweepPages {
                host,
                has_rooms,
                after,
                nodes,
            };
            let answer = context.requests.ask(node, &request).await;
            answer.inspect_err(|error| log_failure(error)).ok()
        };

        let mut examined = None;
        let visit = async {
            for some in addresses.chunks(CHUNK) {
                sweep::visit(self, some, kind).await?;
                examined = some.last();
                report_progress();
            }
            Ok(())
        };

        let (further, visited) = join(further, visit).await;
        match (further, visited.inspect_err(|error| log_failure(error))) {
            // `further` is `None` if no next node was asked, or if it has failed. Then
            // only this page counts.
            (further, Ok(())) => Ok(further.unwrap_or(next)),
            (_, Err(error)) => examined.map(|last| Some(last.to_string())).ok_or(error),
        }
    }
}

fn log_failure(error: &dyn std::fmt::Display) {
    tracing::info!(%error, "retention could not examine some addresses; its next step begins with them");
}
