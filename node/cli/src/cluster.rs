//! `muster cluster` and `muster node`: the status of the running node, new and removed
//! members, and rotation.

use std::path::Path;

use clap::{Args, Subcommand};
use muster_base::data_dir;
use muster_cluster::{Load, admission};
use muster_config::Config;
use muster_demo::shell;
use muster_fleet::cluster_setup;
use muster_fleet::rotation::{RotationOptions, RotationResult, SecretChange};
use muster_proto::uri;
use serde::Deserialize;
use serde_json::{Value, json};

use super::first_node::{self, LinkOptions};
use super::output::{self, elements, text};
use super::progress::{Amount, Progress};
use super::remote::Remote;
use super::serve::is_store_missing;
use super::user::change_store;
use super::{ConfigFile, Failure, to_failure};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Show the nodes with their state, slots and load
    Status(ConfigFile),
    /// Make a stand-alone server the first node of a cluster: write its credentials, and add lines
    /// to its configuration
    Create {
        #[command(flatten)]
        options: LinkOptions,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Replace the cluster key on all nodes while they run
    RotateKey(Rotate),
    /// Replace the certificate authority, the certificates of all nodes and the cluster key
    /// while the nodes run
    RotateCertificates(Rotate),
    /// Replace the server secret, which seals keys in the store, on all running nodes and sites. A
    /// cluster also gets a new key
    RotateSecret {
        /// Also replace the login key. Clients then log in with their passwords again
        #[arg(long)]
        revoke_tokens: bool,
        #[command(flatten)]
        options: Rotate,
    },
    /// Seal the keys in the store with the server secret in use. It is a step of
    /// a rotation by files
    Reseal {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Remove all old members from the store, and assign it to this configuration's
    /// cluster name and key. Use it after a restore onto other or fewer nodes. Refuses
    /// while old members are alive
    Recover {
        /// The store is a copy, and the old members continue with the original: ignore that
        /// their addresses answer
        #[arg(long)]
        copy: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
}

#[derive(Args)]
pub(super) struct Rotate {
    /// Continue although nodes are down. They need `muster join --rejoin` afterwards
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    file: ConfigFile,
}

#[derive(Subcommand)]
pub(super) enum NodeCommand {
    /// Move all sessions and rooms to other nodes. The node keeps running, not ready, until it is
    /// stopped or resumed
    Drain {
        /// Start the drain of this node, and do not wait. Default: drain this machine's node, and
        /// wait until it is empty
        node: Option<String>,
        #[command(flatten)]
        file: ConfigFile,
    },
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status(file) => {
            let status = Remote::must_find(&file)?.get("/status")?.into_result()?;
            output::print(&status, || print_status(&status, &file));
        }
        Command::Create { options, file } => first_node::create(&file, &options)?,
        Command::RotateKey(options) => rotate(&options, false, None)?,
        Command::RotateCertificates(options) => rotate(&options, true, None)?,
        Command::RotateSecret {
            revoke_tokens,
            options,
        } => {
            let change = if revoke_tokens {
                SecretChange::RevokeTokens
            } else {
                SecretChange::Replace
            };
            rotate(&options, false, Some(change))?;
        }
        Command::Reseal { file } => rotate(
            &Rotate { force: false, file },
            false,
            Some(SecretChange::Reseal),
        )?,
        Command::Recover { copy, file } => recover(&file, copy)?,
    }
    Ok(())
}

pub(super) fn run_node(NodeCommand::Drain { node, file }: NodeCommand) -> Result<(), Failure> {
    let (path, line) = match node {
        Some(node) => (
            format!("/nodes/{}/drain", uri::encode(&node)),
            "draining: `muster node list` shows the progress",
        ),
        None => (
            "/drain".to_owned(),
            "drained: the node is empty and can be stopped",
        ),
    };
    let remote = Remote::must_find(&file)?;
    let observer = remote.observer();

    let progress = Progress::polling("draining", move || slots_left(&observer));
    let result = remote.post(&path, &Value::Null)?.into_result()?;
    drop(progress);

    output::print(&result, || say!("{line}"));
    Ok(())
}

/// The account slots that a node still owns.
fn slots_left(node: &Remote) -> Option<Amount> {
    let cluster = node.get("/cluster").ok()?.into_result().ok()?;
    let mut nodes = elements(&cluster["nodes"]).iter();
    let own = nodes.find(|node| node["name"] == cluster["seen_by"])?;

    Some(Amount::count(own["slots"].as_u64()?, "slots left"))
}

fn print_status(status: &Value, file: &ConfigFile) {
    say!("{}", table(status));
    for node in nodes_down(status) {
        say!("{}", restart_hint(&file.absolute(), &node));
        say!(
            "If it is permanently gone: muster node remove {node}",
            node = muster_shell::operands(&[&node])
        );
    }
    if !elements(&status["missing_majority"]).is_empty() {
        say!("Most members do not answer. If they are permanently gone: muster cluster recover");
    }
}

pub(super) fn print_settings(answer: &Value) {
    let mut rows = vec![["KEY", "NODES", "SOURCE", "VALUE"].map(str::to_owned)];
    for setting in elements(&answer["settings"]) {
        for one in elements(&setting["values"])
            .iter()
            .filter(|one| one["source"] != "default")
        {
            let nodes = Vec::from_iter(elements(&one["nodes"]).iter().map(text)).join(", ");
            rows.push([
                text(&setting["key"]),
                nodes,
                text(&one["source"]),
                one["value"].to_string(),
            ]);
        }
    }
    say!("{}", output::table(rows));
}

/// Prints the last value of each metric, with a column for each node.
pub(super) fn print_traffic(traffic: &Value) {
    let nodes = Vec::from_iter(traffic["nodes"].as_object().into_iter().flatten());

    let mut header = vec!["METRIC".to_owned(), "UNIT".to_owned()];
    header.extend(nodes.iter().map(|(name, _)| (*name).clone()));
    let mut rows = vec![header];

    for series in &muster_diagnosis::traffic::SERIES {
        let mut row = vec![series.name.to_owned(), series.unit.to_owned()];
        for (_, node) in &nodes {
            let values = elements(&node["series"][series.name]);
            let last = values.last().and_then(Value::as_f64);
            let rounded = last.map(|value| (value * 1e3).round() / 1e3);
            row.push(rounded.map_or("-".to_owned(), |value| value.to_string()));
        }
        rows.push(row);
    }

    say!("{}", output::table(rows));
}

fn rotate(
    options: &Rotate,
    certificates: bool,
    secret: Option<SecretChange>,
) -> Result<(), Failure> {
    let request = RotationOptions {
        certificates,
        force: options.force,
        secret,
    };
    let answer = Remote::must_find(&options.file)?
        .post("/cluster/rotation", &request)?
        .into_result()?;
    output::json(&answer);
    let RotationResult {
        key,
        nodes,
        skipped,
    } = serde_json::from_value(answer).map_err(to_failure)?;
    let what = match secret {
        Some(SecretChange::Reseal) => {
            say!("resealed: the store needs only the server secret in use (fingerprint {key})");
            return Ok(());
        }
        Some(_) => "the new server secret",
        None if certificates => "new certificates and the new key",
        None => "the new key",
    };
    say!(
        "rotated: {what} (fingerprint {key}) on {}",
        nodes.join(", ")
    );
    for node in skipped {
        say!(
            "{node} was down. It needs a token from `muster cluster invite`, and then: muster join --rejoin TOKEN"
        );
    }
    Ok(())
}

/// The configuration and the settings of the cluster for a recovery. From here on, a command of
/// root has the rights of the service.
pub(super) fn prepare_recovery(
    file: &ConfigFile,
) -> Result<(Config, muster_cluster::Config), Failure> {
    let config = file.load()?;
    super::owner::drop_privileges(&config)?;
    if is_store_missing(&config) {
        return Err(to_failure(format!(
            "{} does not exist: restore it first",
            config.storage.path.display()
        )));
    }
    let mut cluster = cluster_setup::cluster(&config).map_err(to_failure)?;
    cluster.lock = data_dir::inspect_lock(&config);
    Ok((config, cluster))
}

fn recover(file: &ConfigFile, is_copy: bool) -> Result<(), Failure> {
    let (config, cluster) = prepare_recovery(file)?;
    let removed = change_store(
        &config,
        "cluster recover",
        &config.node.id,
        async |storage| {
            admission::recover(&cluster, &*storage.register(), is_copy)
                .await
                .map_err(to_failure)
        },
    )?;
    output::json(&json!({ "removed_nodes": removed }));
    for node in removed {
        say!("{node} was removed from the cluster");
    }
    say!("recovered: running nodes become ready by themselves, and other nodes can be started");
    Ok(())
}

/// The names of the members that are down.
fn nodes_down(status: &Value) -> Vec<String> {
    let members = status["nodes"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|node| &node["member"]);
    members
        .filter(|member| member["state"] == "down")
        .map(|member| text(&member["node"]))
        .collect()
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

/// Formats the status as a table.
fn table(status: &Value) -> String {
    let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
    for node in status["nodes"].as_array().into_iter().flatten() {
        let member = &node["member"];
        let own = member["node"] == status["me"];
        let gossip = if member["state"] == "down" {
            &Value::Null
        } else {
            &node["gossip"]
        };
        let load = if own {
            &status["load"]
        } else {
            &gossip["load"]
        };
        let both = |what: &str| {
            let count = |of: &str| node[format!("{of}_{what}")].as_u64().unwrap_or(0);
            format!("{}+{}", count("sessions"), count("rooms"))
        };
        rows.push(vec![
            text(&member["node"]),
            text(&member["incarnation"]),
            text(&member["zone"]),
            text(&member["roles"]).to_lowercase().replace(" | ", "+"),
            text(&member["state"]),
            text(&node["link"]),
            both("owned"),
            both("backed"),
            text(&load["connections"]),
            text(&load["sessions"]),
            text(&load["rooms"]),
            Load::deserialize(load)
                .map_or_else(|_| text(load), |load| format!("{:.2}", load.level())),
        ]);
    }
    let register = if status["register_reachable"] == Value::Bool(true) {
        ""
    } else {
        ", the store is unavailable"
    };
    let epoch = text(&status["epoch"]);
    let me = text(&status["me"]);
    let table = output::table(rows);
    format!(
        "epoch {epoch}, seen by {me}{register}\n{table}\n\
         CONNECTIONS: clients that are connected to the node. SESSIONS, ROOMS: those that the node owns.\n\
         OWNED, BACKED: slots of sessions + slots of rooms. LOAD: below 1 the rest is headroom, above 1 work waits."
    )
}

#[cfg(test)]
mod tests {
    use muster_cluster::State;

    use super::*;

    #[test]
    fn the_table_omits_the_last_load_of_a_dead_node() {
        let shows_load = |state: State| {
            let node = json!({"member": {"node": "b", "state": state}, "gossip": {"load": {"rooms": 4711}}});
            table(&json!({"me": "a", "nodes": [node]})).contains("4711")
        };
        assert!(shows_load(State::Up) && !shows_load(State::Down));
    }
}
