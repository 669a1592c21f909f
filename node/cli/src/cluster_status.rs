//! The output of `muster cluster status`.

use std::path::Path;

use muster_cluster::{Epoch, Load, State};
use muster_demo::shell;
use serde::Deserialize;

use super::{ConfigFile, output};

/// The members of [`muster_actors::Status`] that the table shows. That type has the internal state
/// of the cluster, for which the API promises no schema.
#[derive(Deserialize)]
pub(super) struct Status {
    epoch: Epoch,
    me: String,
    register_reachable: bool,
    missing_majority: Vec<String>,
    load: Load,
    nodes: Vec<NodeStatus>,
}

#[derive(Deserialize)]
struct NodeStatus {
    member: Member,
    link: String,
    gossip: Option<Gossip>,
    sessions_owned: u16,
    sessions_backed: u16,
    rooms_owned: u16,
    rooms_backed: u16,
}

#[derive(Deserialize)]
struct Member {
    node: String,
    incarnation: u64,
    zone: String,
    /// For example `SESSIONS | ROOMS`.
    roles: String,
    state: State,
}

#[derive(Deserialize)]
struct Gossip {
    load: Load,
}

pub(super) fn print(status: &Status, file: &ConfigFile) {
    say!("{}", table(status));

    let members = status.nodes.iter().map(|node| &node.member);
    for Member { node, .. } in members.filter(|member| member.state == State::Down) {
        say!("{}", restart_hint(&file.absolute(), node));
        say!(
            "If it is permanently gone: muster node remove {node}",
            node = muster_shell::operands(&[node])
        );
    }
    if !status.missing_majority.is_empty() {
        say!("Most members do not answer. If they are permanently gone: muster cluster recover");
    }
}

/// Instructions to restart a node that is down. `muster up` keeps the configurations of all nodes
/// in sibling directories.
fn restart_hint(own_config: &Path, node: &str) -> String {
    let beside = own_config
        .parent()
        .and_then(Path::parent)
        .map(|dir| dir.join(node).join("muster.toml"));
    match beside.filter(|config| config.is_file()) {
        Some(config) => format!(
            "{node} is down. Start it again with:\n  {}",
            shell::serve(&config)
        ),
        None => format!("{node} is down. Start it again on its machine: systemctl start muster"),
    }
}

const COLUMNS: [&str; 12] = [
    "NODE",
    "INCARNATION",
    "ZONE",
    "ROLES",
    "STATE",
    "LINK",
    "OWNED",
    "BACKED",
    "CONNECTIONS",
    "SESSIONS",
    "ROOMS",
    "LOAD",
];

fn row(status: &Status, node: &NodeStatus) -> [String; COLUMNS.len()] {
    let member = &node.member;
    let load = match &node.gossip {
        _ if member.node == status.me => Some(status.load),
        Some(gossip) if member.state != State::Down => Some(gossip.load),
        _ => None,
    };
    let of_load = |cell: fn(Load) -> String| load.map_or_else(|| "-".to_owned(), cell);

    [
        member.node.clone(),
        member.incarnation.to_string(),
        member.zone.clone(),
        member.roles.to_lowercase().replace(" | ", "+"),
        output::name(member.state),
        node.link.clone(),
        format!("{}+{}", node.sessions_owned, node.rooms_owned),
        format!("{}+{}", node.sessions_backed, node.rooms_backed),
        of_load(|load| load.connections.to_string()),
        of_load(|load| load.sessions.to_string()),
        of_load(|load| load.rooms.to_string()),
        of_load(|load| format!("{:.2}", load.level())),
    ]
}

/// Formats the status as a table.
fn table(status: &Status) -> String {
    let rows = status.nodes.iter().map(|node| row(status, node));
    let table = output::table([COLUMNS.map(str::to_owned)].into_iter().chain(rows));
    let register = if status.register_reachable {
        ""
    } else {
        ", the store is unavailable"
    };
    let Status {
        epoch: Epoch(epoch),
        me,
        ..
    } = status;
    format!(
        "epoch {epoch}, seen by {me}{register}\n{table}\n\
         CONNECTIONS: clients that are connected to the node. SESSIONS, ROOMS: those that the node owns.\n\
         OWNED, BACKED: slots of sessions + slots of rooms. LOAD: below 1 the rest is headroom, above 1 work waits."
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_omits_the_last_load_of_a_dead_node() {
        let shows_load = |state: State| {
            let load = Load {
                rooms: 4711,
                ..Load::default()
            };
            let node = json!({
                "member": {"node": "b", "incarnation": 1, "zone": "z", "roles": "ROOMS", "state": state},
                "link": "up", "gossip": {"load": load},
                "sessions_owned": 0, "sessions_backed": 0, "rooms_owned": 0, "rooms_backed": 0,
            });
            let status = json!({
                "epoch": 1, "me": "a", "register_reachable": true, "missing_majority": [],
                "load": Load::default(), "nodes": [node],
            });
            table(&Status::deserialize(status).unwrap()).contains("4711")
        };
        assert!(shows_load(State::Up) && !shows_load(State::Down));
    }
}
