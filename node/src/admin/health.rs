//! What needs attention, in words, with what to do.

use muster_actors::{Status, System};
use muster_cluster::State;
use serde_json::{Value, json};

use super::settings;
use crate::config::Config;
use crate::runtime::{metrics, tls};

/// The share of file descriptors from which on there is a warning, in percent.
const DESCRIPTORS_WARN: u64 = 80;

/// The state that this node reports of itself.
pub(crate) fn of_node(system: &System, config: &Config) -> Value {
    let certificates = tls::expiries(config).into_iter().map(|expiry| {
        json!({ "file": expiry.file.display().to_string(), "for": expiry.purpose, "until": expiry.until, "days": expiry.days })
    });
    let mut warnings = tls::concerns(config);
    let (open, most) = metrics::descriptors();
    if most > 0 && open * 100 / most >= DESCRIPTORS_WARN {
        warnings.push(format!(
            "{open} of {most} file descriptors are open: raise the limit (LimitNOFILE), or add a node"
        ));
    }
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "ready": system.is_ready().err(),
        "certificates": certificates.collect::<Vec<_>>(),
        "warnings": warnings,
        "settings": settings::fingerprint(config),
    })
}

fn warning(level: &str, what: String, fix: &str) -> Value {
    json!({ "level": level, "what": what, "fix": fix })
}

/// Whether two nodes of one version have different settings. A newer version may have more of them.
fn settings_differ(nodes: &[(String, Value)]) -> bool {
    let seen = || nodes.iter().filter(|(_, health)| health["settings"].is_string()).map(|(_, health)| health);
    seen().any(|one| {
        seen().any(|other| one["version"] == other["version"] && one["settings"] != other["settings"])
    })
}

/// Warnings about the cluster, and those of its nodes.
pub(crate) fn warnings(status: &Status, nodes: &[(String, Value)]) -> Vec<Value> {
    let mut warnings = Vec::new();
    if !status.register_reachable {
        let fix = "Sessions continue. Check the store and the network to it; logins of new users and changes wait until then.";
        warnings.push(warning("error", "The store is unavailable.".to_owned(), fix));
    }
    for seen in &status.nodes {
        let member = &seen.seen.member;
        if member.state == State::Down {
            let what = format!("{} is down. Its accounts and rooms have moved to other nodes.", member.node);
            let fix = "Start it again on its machine: muster serve. Its log says why it ended. If it is permanently gone, \
                       remove it on the page Cluster, or with: muster node remove.";
            warnings.push(warning("error", what, fix));
        }
        let lacking = seen.seen.gossip.as_ref().map_or(0, |gossip| gossip.load.lacking);
        if lacking > 0 {
            let what = format!("{lacking} slots of {} have no replica.", member.node);
            let fix =
                "Wait until the replicas are built before you stop a node. If this persists, add a node.";
            warnings.push(warning("warning", what, fix));
        }
    }
    let up = status.nodes.iter().filter(|seen| seen.seen.member.state == State::Up).count();
    if up == 1 && status.nodes.len() > 1 {
        let fix = "Start another node: if this one dies now, its sessions end.";
        warnings.push(warning("error", "Only one node is left.".to_owned(), fix));
    }
    if settings_differ(nodes) {
        let fix = "Users get different answers from different nodes. The page Settings shows what differs. Change the files, and start \
                   the nodes again, one after the other.";
        warnings.push(warning("warning", "The nodes have different settings.".to_owned(), fix));
    }
    for (node, health) in nodes {
        if health.is_null() {
            let fix = "It may run an older version, or be shutting down. Check its log.";
            warnings.push(warning("warning", format!("{node} does not answer."), fix));
        }
        if let Some(why) = health["ready"].as_str() {
            let fix = "Load balancers send no clients there until it is ready.";
            warnings.push(warning("warning", format!("{node} accepts no clients: {why}."), fix));
        }
        for text in health["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            warnings.push(warning("warning", format!("{node}: {text}."), ""));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_one_version_should_agree() {
        let node = |version: &str, settings: &str| {
            ("a".to_owned(), json!({ "version": version, "settings": settings }))
        };
        assert!(!settings_differ(&[node("1", "x"), node("1", "x"), node("2", "y")]));
        assert!(settings_differ(&[node("1", "x"), node("2", "x"), node("1", "y")]));
        assert!(!settings_differ(&[node("1", "x"), ("b".to_owned(), Value::Null)]));
    }
}
