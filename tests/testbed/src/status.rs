//! The state that nodes report over HTTP: readiness, status and metrics.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::network::Pids;

/// The timeout of a request to a node.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(700);
/// The timeout of a request whose answer needs the store or another site.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);

static AGENT: LazyLock<ureq::Agent> = LazyLock::new(|| {
    let config = ureq::Agent::config_builder().timeout_global(Some(ANSWER_TIME_MAX));
    // After a pause of the node, a reused connection would return answers to earlier requests.
    config
        .http_status_as_error(false)
        .proxy(None)
        .max_idle_connections(0)
        .build()
        .into()
});

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The epoch of the node's active view.
    pub epoch: u64,
    /// The epoch of the view that `nodes` shows.
    pub view_epoch: u64,
    /// Slots that are being handed over to the node.
    #[serde(default)]
    pub slots_arriving: usize,
    /// Slots that the node is handing over.
    #[serde(default)]
    pub slots_leaving: usize,
    /// All members.
    pub nodes: Vec<MemberStatus>,
}

impl Status {
    /// Whether the view has this node in this state, such as `up`.
    #[must_use]
    pub fn has(&self, node: &str, state: &str) -> bool {
        self.nodes
            .iter()
            .any(|it| it.member.node == node && it.member.state == state)
    }
}

/// The fields of a member's status that the harness reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member in the view.
    pub member: Member,
}

/// A member as a view describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub node: String,
    /// The incarnation, which changes with each start.
    pub incarnation: u64,
    /// Its state.
    pub state: String,
    /// The part of its slots that it has while it is up, in percent. `None`: all.
    pub share_percent: Option<u8>,
}

/// A site as one node sees it.
#[derive(Clone, Debug, Deserialize)]
pub struct SiteStatus {
    /// Its name.
    pub name: String,
    /// Whether the node belongs to it.
    pub is_me: bool,
    /// Rises with each recovery.
    pub generation: u64,
    /// `up`, `down` or `refused`.
    pub link: Option<String>,
    /// Why the link is not up.
    pub reason: Option<String>,
    /// The entries for it that it has not confirmed.
    pub backlog_entries: Option<u64>,
    /// Their size.
    pub backlog_bytes: Option<u64>,
    /// The age of the first of them.
    pub oldest_entry_seconds: Option<f64>,
    /// The accounts whose home it is.
    pub accounts: Option<u64>,
    /// The rooms whose home it is.
    pub rooms: Option<u64>,
}

/// The metrics of a node: the name of each line with its labels, and its value.
#[derive(Clone, Debug, Default)]
pub struct Metrics(Vec<(String, f64)>);

impl Metrics {
    /// Reads the metrics of the node with this HTTP listener.
    ///
    /// # Errors
    /// The node does not answer.
    pub fn of(http: SocketAddr) -> anyhow::Result<Self> {
        Ok(read(
            &AGENT
                .get(format!("http://{http}/metrics"))
                .call()?
                .body_mut()
                .read_to_string()?,
        ))
    }

    /// The sum of all lines of a metric.
    #[must_use]
    pub fn sum(&self, name: &str) -> Option<f64> {
        let ours = |line: &str| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('{'))
        };
        let found: Vec<_> = self
            .0
            .iter()
            .filter(|(line, _)| ours(line))
            .map(|(_, value)| *value)
            .collect();
        (!found.is_empty()).then(|| found.iter().sum())
    }
}

/// Reads the status of one node, from any thread.
#[derive(Clone, Debug)]
pub struct StatusClient {
    /// The index of the node.
    pub(super) node: usize,
    /// The address of the node's HTTP listener.
    pub(super) http: SocketAddr,
    /// The file with the token of the admin API. The node creates it.
    pub(super) token: PathBuf,
    /// The processes of all nodes.
    pub(super) pids: Pids,
}

impl StatusClient {
    /// Its process.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.pids.lock().expect("the lock is not poisoned")[self.node]
    }

    /// Checks whether the node is ready.
    ///
    /// # Errors
    /// The node's reason, or the error of the request.
    pub fn readiness(&self) -> Result<(), String> {
        match AGENT.get(format!("http://{}/ready", self.http)).call() {
            Ok(answer) if answer.status().is_success() => Ok(()),
            Ok(mut answer) => Err(answer
                .body_mut()
                .read_to_string()
                .unwrap_or_default()
                .trim()
                .to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// The cluster as it sees it.
    ///
    /// # Errors
    /// It does not answer.
    pub fn status(&self) -> anyhow::Result<Status> {
        Ok(serde_json::from_str(
            &self.read("status", ANSWER_TIME_MAX)?,
        )?)
    }

    /// All sites as it sees them.
    ///
    /// # Errors
    /// It does not answer.
    pub fn sites(&self) -> anyhow::Result<Vec<SiteStatus>> {
        let mut answer: serde_json::Value =
            serde_json::from_str(&self.read("sites", REQUEST_TIME_MAX)?)?;
        Ok(serde_json::from_value(
            answer
                .get_mut("sites")
                .map(serde_json::Value::take)
                .unwrap_or_default(),
        )?)
    }

    /// Creates an account through the API, and returns the HTTP status.
    ///
    /// # Errors
    /// It does not answer.
    pub fn create_account(&self, jid: &str, password: &str) -> anyhow::Result<u16> {
        let request = AGENT.post(format!("http://{}/api/v1/accounts", self.http));
        let request = request
            .config()
            .timeout_global(Some(REQUEST_TIME_MAX))
            .build();
        let body = serde_json::json!({ "jid": jid, "password": password }).to_string();
        let request = request
            .header("authorization", self.authorization()?)
            .content_type("application/json");
        Ok(request.send(body)?.status().as_u16())
    }

    fn read(&self, resource: &str, time_max: Duration) -> anyhow::Result<String> {
        let request = AGENT.get(format!("http://{}/api/v1/{resource}", self.http));
        let request = request.config().timeout_global(Some(time_max)).build();
        Ok(request
            .header("authorization", self.authorization()?)
            .call()?
            .body_mut()
            .read_to_string()?)
    }

    fn authorization(&self) -> std::io::Result<String> {
        Ok(format!(
            "Bearer {}",
            std::fs::read_to_string(&self.token)?.trim()
        ))
    }

    /// The node's metrics.
    ///
    /// # Errors The node does not answer.
    pub fn metrics(&self) -> anyhow::Result<Metrics> {
        Metrics::of(self.http)
    }
}

fn read(text: &str) -> Metrics {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let pairs = lines.filter_map(|line| line.rsplit_once(' '));
    Metrics(
        pairs
            .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_summed_over_their_labels() {
        let metrics = read("# HELP a b\na{x=\"1 2\"} 3\na{x=\"2\"} 4\nab 9\nalone 0.5\n");
        assert_eq!(
            (metrics.sum("a"), metrics.sum("alone"), metrics.sum("none")),
            (Some(7.0), Some(0.5), None)
        );
    }
}
