//! The accounts, rooms, domains and IP addresses that cause the most stanzas. Each node counts for
//! itself, so a request asks all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::web::{Data, Json, Query, ReqData};
use futures_util::future::join;
use muster_actors::diagnostics::{TopCounts, TopLists};
use muster_api::asking::ask_nodes;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_proto::authorization::Target;
use muster_tenants::usage::Tenant;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::member_events;
use crate::top::{MINUTES_MAX, NodeTop};

/// The default period.
const MINUTES: usize = 5;
/// The default and the maximum number of entries in a list.
const ENTRIES: usize = 10;
const ENTRIES_MAX: usize = 100;

#[derive(Deserialize, IntoParams)]
pub(super) struct TopQuery {
    /// Only the work of this node. Default: all nodes.
    node: Option<String>,
    /// The period: 5 minutes by default, at most 10. Up to one further minute counts.
    minutes: Option<usize>,
    /// The maximum number of entries in each list: 10 by default, at most 100.
    limit: Option<usize>,
}

/// The largest causes of work in the last minutes. The administrators and tokens of a domain
/// see only its names.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Top {
    /// The longest period that a node has counted, in seconds.
    pub seconds: u64,
    /// The stanzas that the clients of each account have sent, at the nodes of their connections.
    pub accounts: TopList,
    /// The deliveries of each room, at the node that runs it. A message to 100
    /// occupants counts 100 times.
    pub rooms: TopList,
    /// The stanzas that the clients of each hosted domain, each component and each
    /// other server have sent.
    pub domains: TopList,
    /// The same stanzas by IP address, or by IPv6 network of 64 bits. Null without rights in
    /// the whole cluster.
    pub addresses: Option<TopList>,
    /// The nodes that have not answered, or have ended within the period. Their counts are missing.
    unanswered: Vec<String>,
    /// The nodes that have started again within the period, each with the seconds that it has
    /// counted since. Their earlier counts are missing.
    #[serde(default)]
    #[schema(required = true)]
    pub restarted: BTreeMap<String, u64>,
}

/// The names with the highest counts.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TopList {
    /// The unit of the counts: `stanzas` or `deliveries`.
    pub unit: String,
    /// The highest count first.
    pub entries: Vec<TopEntry>,
    /// The most by which any count is too low. No count is too high. A name with a smaller true
    /// count can be missing.
    pub error_max: u64,
    /// The exact sum for all names. Null without rights in the whole cluster.
    total: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct TopEntry {
    pub name: String,
    /// The count in the whole period.
    pub count: u64,
    /// The average count in a second.
    pub per_second: f64,
    /// The count at each node that reports the name.
    pub nodes: BTreeMap<String, u64>,
}

/// Merges the answers of the nodes for one caller.
struct Merge<'a> {
    answers: &'a [(String, NodeTop)],
    sees_all: bool,
    limit: usize,
}

impl Merge<'_> {
    fn list(&self, unit: &'static str, select: fn(&TopLists<TopCounts>) -> &TopCounts) -> TopList {
        let mut by_name = BTreeMap::<&str, TopEntry>::new();
        let mut error_max = 0;
        let mut total = 0;
        for (node, answer) in self.answers {
            let counts = select(&answer.lists);
            let seconds = answer.period.as_secs_f64().max(1.0);
            error_max += counts.error_max;
            total += counts.total;

            for (name, count) in &counts.counts {
                let new = || TopEntry {
                    name: name.clone(),
                    ..TopEntry::default()
                };
                let entry = by_name.entry(name).or_insert_with(new);
                entry.count += count;
                entry.per_second += *count as f64 / seconds;
                entry.nodes.insert(node.clone(), *count);
            }
        }

        let mut entries = Vec::from_iter(by_name.into_values());
        entries.sort_by_key(|entry| Reverse(entry.count));
        entries.truncate(self.limit);
        TopList {
            unit: unit.to_owned(),
            entries,
            error_max,
            total: self.sees_all.then_some(total),
        }
    }
}

/// The value of a parameter that must lie between 1 and `max`.
fn in_range(name: &str, value: usize, max: usize) -> Result<usize, ApiError> {
    let refusal = || ApiError::bad_request(format!("{name} must be between 1 and {max}"));
    (1..=max)
        .contains(&value)
        .then_some(value)
        .ok_or_else(refusal)
}

/// The present holders of the caller's domains.
fn tenants_of(caller: &Caller, shared: &Shared) -> Vec<Tenant> {
    let options = shared.options();
    caller
        .permitted()
        .filter_map(|domain| Tenant::of(&domain.name, &options, &shared.stored_domains))
        .collect()
}

pub(super) async fn show(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    query: Query<TopQuery>,
) -> ApiResult<Top> {
    let minutes = in_range("minutes", query.minutes.unwrap_or(MINUTES), MINUTES_MAX)?;
    let limit = in_range("limit", query.limit.unwrap_or(ENTRIES), ENTRIES_MAX)?;

    let sees_all = caller.may(Target::Cluster);
    let tenants = (!sees_all).then(|| tenants_of(&caller, &shared));
    let system = system(&shared)?;
    let request = crate::requests::Top(minutes, tenants);
    let (counts, events) = join(
        ask_nodes(&shared, &request),
        member_events::of_cluster(&system),
    )
    .await;
    let (mut answers, mut unanswered) = counts?;

    // The counts of a process end with it.
    let period = Duration::from_secs(60 * minutes as u64);
    let mut restarted = BTreeMap::new();
    for node in member_events::ended_nodes(events, period) {
        match answers.iter().find(|(name, _)| *name == node) {
            Some((_, answer)) if answer.period < period => {
                restarted.insert(node, answer.period.as_secs());
            }
            None if !unanswered.contains(&node) => unanswered.push(node),
            _ => {}
        }
    }

    if let Some(wanted) = &query.node {
        answers.retain(|(node, _)| node == wanted);
        unanswered.retain(|node| node == wanted);
        restarted.retain(|node, _| node == wanted);
        if answers.is_empty() && unanswered.is_empty() {
            return Err(ApiError::not_found(format!(
                "no node {wanted:?} runs: see `muster node list`"
            )));
        }
    }

    let merge = Merge {
        answers: &answers,
        sees_all,
        limit,
    };
    Ok(Json(Top {
        seconds: answers
            .iter()
            .map(|(_, answer)| answer.period.as_secs())
            .max()
            .unwrap_or(0),
        accounts: merge.list("stanzas", |lists| &lists.accounts),
        rooms: merge.list("deliveries", |lists| &lists.rooms),
        domains: merge.list("stanzas", |lists| &lists.domains),
        addresses: sees_all.then(|| merge.list("stanzas", |lists| &lists.addresses)),
        unanswered,
        restarted,
    }))
}
