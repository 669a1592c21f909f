//! Warnings about the cluster for operators, each with the action that resolves it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use muster_actors::tasks::TaskStatus;
use muster_actors::{FailingAppServer, RefusalCause, Status, System};
use muster_base::findings::{Check, Finding, Severity, stored_findings};
use muster_base::metrics;
use muster_base::redaction::known_phrases;
use muster_certificates::{Certificates, Source};
use muster_cluster::{Load, Member, MemberStatus, State};
use muster_config::{CertificateFiles, Config, HIDDEN};
use muster_outbound::events;
use muster_proto::push::PushFailure;
use muster_proto::store::catalogue;
use muster_tenant_state::domains::StoredDomains;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The share of used file descriptors that causes a warning, in percent.
const DESCRIPTORS_WARN: u64 = 80;
/// A task causes a warning at the latest when it has been failing for this number of milliseconds.
const TASK_FAILING_WARN: u64 = 5 * 60 * 1_000;

/// The state that a node reports of itself.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct NodeHealth {
    version: String,
    /// Why the node accepts no clients; null if it does.
    ready: Option<String>,
    #[schema(inline)]
    certificates: Vec<Certificate>,
    /// The problems of those certificates.
    #[serde(default)]
    certificate_warnings: Vec<Finding>,
    /// The faults for which the node has just refused messages.
    refusals: Vec<Finding>,
    warnings: Vec<String>,
    /// The app servers to which push notifications fail, by domain: `reason`, `failures`, and the
    /// time `at` of the last failure.
    #[serde(default)]
    #[schema(value_type = Object)]
    push: BTreeMap<String, FailingAppServer>,
    /// A hash of the settings that should be the same at all nodes.
    settings: String,
    /// The background tasks.
    #[schema(inline)]
    tasks: Vec<TaskStatus>,
}

impl NodeHealth {
    /// The state without text that can quote a setting or an error, for a support bundle. A member
    /// that is not named here is empty.
    pub(crate) fn redacted(self) -> Self {
        // The origin of a certificate can be the URL of its authority.
        let without_origin = |certificate| Certificate {
            file: HIDDEN.to_owned(),
            ..certificate
        };
        let without_quotes = |finding: Finding| Finding {
            what: known_phrases(&finding.what),
            fix: String::new(),
            ..finding
        };

        Self {
            version: self.version,
            ready: self.ready,
            certificates: self.certificates.into_iter().map(without_origin).collect(),
            certificate_warnings: self
                .certificate_warnings
                .into_iter()
                .map(without_quotes)
                .collect(),
            refusals: self.refusals.into_iter().map(without_quotes).collect(),
            warnings: self
                .warnings
                .iter()
                .map(|text| known_phrases(text))
                .collect(),
            push: self.push,
            settings: self.settings,
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Certificate {
    file: String,
    #[serde(rename = "for")]
    purpose: String,
    until: String,
    days: i32,
}

impl Certificate {
    fn new(certificate: &muster_certificates::Certificate, purpose: String) -> Self {
        let until = certificate.leaf.not_after().to_string();
        Self {
            file: certificate.origin(),
            purpose,
            until,
            days: certificate.days_left(),
        }
    }
}

/// The certificates of the domains without the temporary ones, and that of the links.
fn expiries(config: &Config, certificates: &Certificates) -> Vec<Certificate> {
    let mut all = Vec::new();
    for (domain, certificate) in certificates.in_use() {
        let purpose = if certificates.domains.len() == 1 {
            "clients"
        } else {
            &domain.name
        };
        if certificate.source != Source::Temporary {
            all.push(Certificate::new(&certificate, purpose.to_owned()));
        }
    }
    if let Some((certificate, key)) = config
        .cluster
        .certificate
        .clone()
        .zip(config.cluster.key.clone())
    {
        let of_links =
            muster_certificates::Certificate::read(&CertificateFiles { certificate, key });
        all.extend(
            of_links.map(|certificate| Certificate::new(&certificate, "other nodes".to_owned())),
        );
    }
    all
}

fn task_warnings(task: &TaskStatus) -> Vec<String> {
    let name = &task.name;
    let advice = "see docs/operations.md#background-tasks";
    let mut warnings = Vec::new();

    let is_old = task
        .failing_since
        .is_some_and(|since| since + TASK_FAILING_WARN < muster_actors::now().0);
    // Health names each failing receiver at once.
    if (task.keeps_failing || is_old) && name != events::RECEIVERS_TASK {
        let error = task.last_error.as_deref().unwrap_or_default();
        warnings.push(format!("the task {name} keeps failing ({error}): {advice}"));
    }
    if task.overdue > 0 {
        warnings.push(format!(
            "the task {name} is overdue, because its step makes no progress: {advice}"
        ));
    }
    warnings
}

/// One warning for each webhook, journal or Redis stream that does not accept its events.
pub async fn receiver_warnings(system: &System) -> Vec<Finding> {
    let fix = "Repair the receiver. A successful test on the page Webhooks sends the waiting events at once.";
    let finding = |problem| warning(Severity::Warning, format!("The {problem}."), fix);
    let read = async {
        let problems = events::problems(system).await?;
        Ok(problems.into_iter().map(finding).collect())
    };
    stored_findings(Check::Cluster, "the receivers of events", read).await
}

pub(crate) fn of_node(
    system: &System,
    config: &Config,
    certificates: &Certificates,
    domains: &StoredDomains,
) -> NodeHealth {
    let mut warnings = domains.problems();
    warnings.extend(domains.settings.status().warnings());
    let tasks = system.tasks().status();
    warnings.extend(tasks.iter().flat_map(task_warnings));
    if system.has_found_lost_writes() {
        warnings.push(
            "the store has lost acknowledged writes: see docs/storage.md#the-store-goes-back-in-time"
                .to_owned(),
        );
    }
    for table in catalogue::all().filter(|it| it.damaged_reads.load(Ordering::Relaxed) > 0) {
        let advice = "which can refuse messages: see docs/operations.md#a-stored-value-is-damaged";
        warnings.push(format!(
            "it has read a damaged value of the table {}, {advice}",
            table.name
        ));
    }
    let (open, limit) = metrics::descriptors();
    if limit > 0 && open * 100 / limit >= DESCRIPTORS_WARN {
        warnings.push(format!(
            "{open} of {limit} file descriptors are open: raise the limit (LimitNOFILE), or add a node"
        ));
    }
    NodeHealth {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ready: system.is_ready().err().map(str::to_owned),
        certificates: expiries(config, certificates),
        certificate_warnings: certificates
            .problems()
            .into_iter()
            .map(Finding::from)
            .collect(),
        refusals: RefusalCause::recent().into_iter().map(refusal).collect(),
        warnings,
        push: system.failing_app_servers(),
        settings: crate::node_settings::fingerprint(&domains.settings),
        tasks,
    }
}

fn warning(level: Severity, what: String, fix: &str) -> Finding {
    Check::Cluster.finding(level, what, fix)
}

/// Whether two nodes of one version have different settings. Versions are not compared, because
/// they can have different keys.
fn settings_differ(nodes: &[&NodeHealth]) -> bool {
    nodes.iter().any(|one| {
        nodes
            .iter()
            .any(|other| one.version == other.version && one.settings != other.settings)
    })
}

fn refusal((cause, subject): (RefusalCause, String)) -> Finding {
    let why = match cause {
        RefusalCause::Filter => format!("the filter {subject} is missing, busy or failing"),
        RefusalCause::EventQueue => format!("the queue is full in the {subject}"),
        RefusalCause::Store => "too many writes wait for the store".to_owned(),
        RefusalCause::RejectedWrite => {
            format!("the store rejects a write of an account or a room to the table {subject}")
        }
        RefusalCause::Memory => format!("{subject} exceeds its quota of memory"),
        RefusalCause::Overload => {
            "accounts or rooms are overloaded, or cannot be loaded".to_owned()
        }
        RefusalCause::Site => format!("the link to the site {subject} is down or full"),
    };
    let fix = "See docs/operations.md#messages-are-refused.";
    warning(
        Severity::Error,
        format!("Messages are refused, because {why}."),
        fix,
    )
}

/// One list of findings of all nodes. A finding that only some nodes have names them.
fn merged(
    nodes: &BTreeMap<String, Option<NodeHealth>>,
    list: fn(&NodeHealth) -> &[Finding],
) -> Vec<Finding> {
    let answers = || {
        nodes
            .iter()
            .filter_map(|(node, health)| Some((node, list(health.as_ref()?))))
    };
    let mut all = Vec::new();
    for problem in answers().flat_map(|(_, problems)| problems) {
        let affected = answers().filter(|(_, problems)| problems.contains(problem));
        let affected: Vec<_> = affected.map(|(node, _)| node.as_str()).collect();
        let mut problem = problem.clone();
        if affected.len() < answers().count() {
            problem.what = format!("{}: {}", affected.join(", "), problem.what);
        }
        if !all.contains(&problem) {
            all.push(problem);
        }
    }
    all
}

/// One warning for each app server to which push notifications fail.
fn push_warnings(nodes: &[&NodeHealth]) -> Vec<Finding> {
    let mut reports: Vec<_> = nodes.iter().flat_map(|node| &node.push).collect();
    reports.sort_by_key(|(_, server)| server.at);
    let mut servers = BTreeMap::new();
    for (domain, server) in reports {
        let earlier = servers.get(domain).map_or(0, |(_, failures)| *failures);
        servers.insert(domain, (server.reason, earlier + server.failures));
    }
    let describe = |(domain, (reason, failures))| {
        let (why, fix) = push_advice(reason);
        let what = format!(
            "Push notifications to {domain} are not delivered: {why}. Failures: {failures}."
        );
        warning(Severity::Warning, what, fix)
    };
    servers.into_iter().map(describe).collect()
}

/// The cause of a failure, and the action that resolves it.
fn push_advice(reason: PushFailure) -> (&'static str, &'static str) {
    let retried = "Notifications are repeated for a day. If this persists, contact the operator of the app server.";
    match reason {
        PushFailure::NoRoute => (
            "a rule stops them, or federation is off or excludes this domain",
            "Phones are not woken for messages and calls. Turn federation on and allow this domain: see docs/push.md.",
        ),
        PushFailure::Unreachable => (
            "the app server cannot be reached",
            "Check DNS, outgoing connections (port 5269, or 443 for your own app) and the certificate of your domain. Notifications are repeated for a day.",
        ),
        PushFailure::Error => ("the app server answers with errors", retried),
        PushFailure::Timeout => ("the app server does not answer", retried),
        PushFailure::Abandoned => (
            "the app server has failed for a day",
            "Contact the operator of the app server.",
        ),
        PushFailure::Rejected => (
            "the service rejects the settings or a device token",
            "Check the table push of the domain; the log has the answer. Registrations stay, and notifications wait a day for new settings.",
        ),
        PushFailure::Refused => (
            "the app server refuses registrations",
            "A single refusal is normal after a user has removed the app. If there are many, contact the operator of the app server.",
        ),
    }
}

/// The load that a member reports by gossip. Gossip keeps the last report of a process that has
/// ended, which no longer holds.
fn reported_load(seen: &MemberStatus) -> Option<Load> {
    let report = seen
        .gossip
        .as_ref()
        .filter(|it| it.alive && it.incarnation == seen.member.incarnation)?;
    (seen.member.state != State::Down).then_some(report.load)
}

/// The load of each running node.
fn loads(status: &Status) -> impl Iterator<Item = (&Member, Load)> {
    status.nodes.iter().filter_map(|node| {
        let is_own = node.seen.member.node.as_str() == status.me;
        Some((
            &node.seen.member,
            if is_own {
                status.load
            } else {
                reported_load(&node.seen)?
            },
        ))
    })
}

/// A finding that states the load of a node.
fn load_finding(node: &str, load: Load) -> Finding {
    let what = format!(
        "The load of {node} is {:.2}: {} % of its CPU time is in use, online users wait {} ms, and new clients {} ms.",
        load.level(),
        load.utilization_percent,
        load.delay_millis,
        load.admission_wait_millis
    );
    let fix = "After a failover, wait. Otherwise find the source of the load, or add nodes: see docs/overload.md#load.";
    if load.is_overloaded() {
        warning(Severity::Warning, what, fix)
    } else {
        warning(Severity::Ok, what, "")
    }
}

/// The load of the busiest node, unless [`warnings`] has it.
pub(crate) fn highest_load(status: &Status) -> Option<Finding> {
    let (member, load) = loads(status).max_by(|a, b| a.1.level().total_cmp(&b.1.level()))?;
    (!load.is_overloaded()).then(|| load_finding(member.node.as_str(), load))
}

/// Warnings about nodes that are overloaded, or have not yet returned completely.
fn load_warnings(status: &Status) -> Vec<Finding> {
    let mut warnings = Vec::new();
    for (member, load) in loads(status) {
        warnings.extend(
            load.is_overloaded()
                .then(|| load_finding(member.node.as_str(), load)),
        );
        if member.share_percent < Member::SHARE_FULL {
            let what = format!(
                "{} has {} % of its slots.",
                member.node, member.share_percent
            );
            let fix = "The node joins, drains, or returns after it was slow. If its share stays the same, check the machine.";
            warnings.push(warning(Severity::Warning, what, fix));
        }
    }
    warnings
}

/// Warnings about the cluster, and those of its nodes.
pub fn warnings(status: &Status, nodes: &BTreeMap<String, Option<NodeHealth>>) -> Vec<Finding> {
    let mut warnings = merged(nodes, |it| &it.refusals);
    if !status.register_reachable {
        let fix = "Sessions continue. Check the store and the network to it; logins of new users and changes wait until then.";
        warnings.push(warning(
            Severity::Error,
            "The store is unavailable.".to_owned(),
            fix,
        ));
    }
    for seen in &status.nodes {
        let member = &seen.seen.member;
        if member.state == State::Down {
            let what = format!(
                "{} is down. Its accounts and rooms have moved to other nodes.",
                member.node
            );
            let fix = "Start it again on its machine: systemctl start muster. Its log says why it ended. If it is permanently gone, \
                       remove it on the page Cluster, or with: muster node remove.";
            let is_running = seen
                .seen
                .gossip
                .as_ref()
                .is_some_and(|it| it.alive && it.fitness > muster_cluster::Fitness::Normal);
            let fix = if is_running {
                "It has withdrawn, and its /ready names the cause. It returns after the repair."
            } else {
                fix
            };
            warnings.push(warning(Severity::Error, what, fix));
        }
        if seen.seen.is_incompatible {
            let what = format!(
                "The builds of {} and {} cannot work together.",
                status.me, member.node
            );
            let fix = "Compare `muster version` on both. Stop all nodes of the older build, and upgrade them: see docs/operations.md#upgrade.";
            warnings.push(warning(Severity::Error, what, fix));
        }
        let lacking = reported_load(&seen.seen).map_or(0, |load| load.lacking);
        if lacking > 0 {
            let what = format!("{lacking} slots of {} have no replica.", member.node);
            let fix = "Wait until the replicas are built before you stop a node. If this persists, add a node.";
            warnings.push(warning(Severity::Warning, what, fix));
        }
    }
    warnings.extend(load_warnings(status));
    let up = status
        .nodes
        .iter()
        .filter(|seen| seen.seen.member.state == State::Up)
        .count();
    if up == 1 && status.nodes.len() > 1 {
        let fix = "Start another node: if this one dies now, its sessions end.";
        warnings.push(warning(
            Severity::Error,
            "Only one node is left.".to_owned(),
            fix,
        ));
    }
    let answers: Vec<_> = nodes.values().flatten().collect();
    warnings.extend(push_warnings(&answers));
    warnings.extend(merged(nodes, |it| &it.certificate_warnings));
    if settings_differ(&answers) {
        let fix = "Users get different answers from different nodes. Compare `muster config show` on each. Change the files, and start \
                   the nodes again, one after the other.";
        warnings.push(warning(
            Severity::Warning,
            "The nodes have different settings.".to_owned(),
            fix,
        ));
    }
    for (node, health) in nodes {
        let Some(health) = health else {
            let fix = "It may run an older version, or be shutting down. Check its log.";
            warnings.push(warning(
                Severity::Warning,
                format!("{node} does not answer."),
                fix,
            ));
            continue;
        };
        if let Some(why) = &health.ready {
            let fix = "Load balancers send no clients there until it is ready.";
            warnings.push(warning(
                Severity::Warning,
                format!("{node} accepts no clients: {why}."),
                fix,
            ));
        }
        for text in &health.warnings {
            let fix =
                "Remove the cause that the warning names. The log of that node has the details.";
            warnings.push(warning(Severity::Warning, format!("{node}: {text}."), fix));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_overload_makes_the_load_a_warning() {
        let load = Load {
            utilization_percent: 90,
            delay_millis: 100,
            ..Load::default()
        };
        assert_eq!(load_finding("a", load).level, Severity::Ok);
        let finding = load_finding(
            "a",
            Load {
                admission_wait_millis: 3_000,
                ..load
            },
        );
        assert_eq!(finding.level, Severity::Warning);
        assert!(
            finding.what.starts_with("The load of a is 3.90: 90 %"),
            "{}",
            finding.what
        );
    }

    #[test]
    fn nodes_of_one_version_should_agree() {
        let node = |version: &str, settings: &str| NodeHealth {
            version: version.into(),
            settings: settings.into(),
            ..NodeHealth::default()
        };
        assert!(!settings_differ(&[
            &node("1", "x"),
            &node("1", "x"),
            &node("2", "y")
        ]));
        assert!(settings_differ(&[
            &node("1", "x"),
            &node("2", "x"),
            &node("1", "y")
        ]));
    }
}
