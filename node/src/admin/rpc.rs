//! Requests between nodes, so that each node can show the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_actors::{AdminRequest, PageRange, System};
use muster_cluster::State;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::queued_messages::QueuedMessagesCache;
use super::{AdminState, doctor, health, member_events, rotation, settings, traces, traffic};
use crate::config::Config;
use crate::runtime::certificates::Certificates;
use crate::runtime::domains::StoredDomains;
use crate::runtime::drain;

/// The subject of a request between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Events,
    Traffic,
    Health,
    Settings,
    /// The node reads the changes of the domains, and answers whether it could.
    Domains,
    /// The time of the node.
    Clock,
    /// A download through the node. A space and the description of the file follow the name.
    Download,
    QueuedMessages,
    Drain,
    CancelDrain,
    /// A step of a rotation of the credentials. The argument has the new secrets.
    Rotation,
    /// A session of the dashboard has ended.
    Logout,
    /// A page of online accounts. The argument of this topic and the next two is a [`PageRange`].
    Online,
    Servers,
    Components,
    /// The login history of the account in the argument.
    Logins,
    /// The events of a trace. The argument has its id and a cursor.
    Trace,
    /// The synchronisation of the domain in the argument with its directory, or that of all domains.
    Directories,
    /// A request for a pass of that synchronisation.
    Sync,
    FullSync,
}

impl Topic {
    const ALL: [Self; 20] = [
        Self::Domains,
        Self::Events,
        Self::Traffic,
        Self::Health,
        Self::Settings,
        Self::Clock,
        Self::Download,
        Self::QueuedMessages,
        Self::Drain,
        Self::CancelDrain,
        Self::Rotation,
        Self::Logout,
        Self::Online,
        Self::Servers,
        Self::Components,
        Self::Logins,
        Self::Trace,
        Self::Directories,
        Self::Sync,
        Self::FullSync,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::Traffic => "traffic",
            Self::Health => "health",
            Self::Settings => "settings",
            Self::Domains => "domains",
            Self::Clock => "clock",
            Self::Download => "download",
            Self::QueuedMessages => "waiting",
            Self::Drain => "drain",
            Self::CancelDrain => "return",
            Self::Rotation => "rotation",
            Self::Logout => "logout",
            Self::Online => "online",
            Self::Servers => "servers",
            Self::Components => "components",
            Self::Logins => "logins",
            Self::Trace => "trace",
            Self::Directories => "directories",
            Self::Sync => "sync",
            Self::FullSync => "full-sync",
        }
    }
}

/// Records the metrics and member events of this node, and answers the requests of all nodes.
pub(crate) async fn serve_requests(
    system: System,
    state: Arc<AdminState>,
    config: Config,
    certificates: Arc<Certificates>,
    domains: Arc<StoredDomains>,
) {
    actix_rt::spawn(traffic::sample(state.clone()));
    actix_rt::spawn(member_events::watch_members(system.clone(), state.clone()));
    let queued_messages = Arc::new(QueuedMessagesCache::default());
    let mut requests = system.admin_requests();
    while let Some(request) = requests.recv().await {
        let (name, argument) = split(&request.text);
        let topic = Topic::ALL.into_iter().find(|topic| topic.name() == name);
        let answer = match topic {
            Some(Topic::Events) => state.events.to_json(),
            Some(Topic::Traffic) => json!(state.traffic.last_hour()),
            Some(Topic::Health) => json!(health::of_node(&system, &config, &certificates, &domains)),
            Some(Topic::Settings) => settings::of_node(&config),
            Some(Topic::Clock) => json!(doctor::reading()),
            Some(Topic::Download) => {
                actix_rt::spawn(doctor::answer_download(
                    system.clone(),
                    config.clone(),
                    argument.to_owned(),
                    request,
                ));
                continue;
            }
            Some(Topic::QueuedMessages) => {
                actix_rt::spawn(queued_messages.clone().answer(system.clone(), request));
                continue;
            }
            Some(topic @ (Topic::Online | Topic::Servers | Topic::Components)) => {
                actix_rt::spawn(answer_with_page(system.clone(), topic, request));
                continue;
            }
            Some(Topic::Domains) => {
                actix_rt::spawn(read_domains(system.clone(), domains.clone(), request));
                continue;
            }
            Some(topic @ (Topic::Drain | Topic::CancelDrain)) => {
                actix_rt::spawn(set_draining(system.clone(), config.node.clone(), topic == Topic::Drain));
                Value::Null
            }
            Some(Topic::Rotation) => json!(rotation::execute(&system, &state, &config, argument)),
            Some(Topic::Logout) => {
                state.sessions.clear_cache();
                Value::Null
            }
            Some(Topic::Logins) => json!(system.logins().of(argument)),
            Some(Topic::Trace) => json!(traces::of_node(&system, argument)),
            Some(Topic::Directories) => json!(state.directories.progress(argument)),
            Some(Topic::Sync) => json!(state.directories.request_pass(argument, false)),
            Some(Topic::FullSync) => json!(state.directories.request_pass(argument, true)),
            // A newer node can send requests that this version does not know.
            None => Value::Null,
        };
        request.answer(answer.to_string());
    }
}

async fn read_domains(system: System, domains: Arc<StoredDomains>, request: AdminRequest) {
    let is_read = domains.refresh().await.is_ok();
    domains.close_sessions(&system);
    request.answer(is_read.to_string());
}

async fn set_draining(system: System, node: crate::config::Node, is_draining: bool) {
    if !is_draining {
        if let Err(error) = system.cancel_drain().await {
            tracing::warn!(%error, "the drain could not be ended");
        }
    } else if drain::drain(&system, &node).await.is_err() {
        tracing::warn!("the drain takes longer than node.drain_seconds_max");
    }
}

/// The name of the topic of a request, and its argument.
fn split(request: &str) -> (&str, &str) {
    request.split_once(' ').unwrap_or((request, ""))
}

async fn answer_with_page(system: System, topic: Topic, request: AdminRequest) {
    let answer = match (serde_json::from_str::<PageRange>(split(&request.text).1), topic) {
        (Ok(range), Topic::Online) => json!(system.online_accounts(&range).await),
        (Ok(range), Topic::Servers) => json!(system.servers(&range).await),
        (Ok(range), Topic::Components) => json!(system.components(&range).await),
        _ => Value::Null,
    };
    request.answer(answer.to_string());
}

/// The answers of all running nodes, by name; `None` if there is no readable answer.
pub(crate) async fn query_all<T: DeserializeOwned>(
    system: &System,
    topic: Topic,
) -> BTreeMap<String, Option<T>> {
    query_all_with(system, topic, "").await
}

/// The same for a topic with an argument.
pub(crate) async fn query_all_with<T: DeserializeOwned>(
    system: &System,
    topic: Topic,
    argument: &str,
) -> BTreeMap<String, Option<T>> {
    /// The timeout of a request. A node that has just died causes this delay.
    const TIME_MAX: Duration = Duration::from_secs(2);
    let request = format!("{} {argument}", topic.name());
    let request = request.trim_end();
    let members = system.members().into_iter().map(|seen| seen.member);
    let queries = members.filter(|member| member.state != State::Down).map(|member| async move {
        let answer = tokio::time::timeout(TIME_MAX, system.request_node(member.incarnation.0, request)).await;
        let answer = answer.ok().and_then(Result::ok);
        let answer = answer.and_then(|text| serde_json::from_str(&text).ok());
        (member.node.to_string(), answer)
    });
    join_all(queries).await.into_iter().collect()
}
