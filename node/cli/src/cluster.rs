//! `muster cluster` and `muster node`: the status of the running node, new and removed
//! members, and rotation.

use clap::{Args, Subcommand};
use muster_base::data_dir;
use muster_cluster::admission;
use muster_config::{Config, Source};
use muster_diagnosis::node_settings::ClusterSettings;
use muster_diagnosis::routes::cluster::{Cluster, ClusterTraffic};
use muster_fleet::cluster_setup;
use muster_fleet::rotation::{RotationOptions, RotationResult, SecretChange};
use muster_proto::uri;
use serde_json::Value;

use super::first_node::{self, LinkOptions};
use super::progress::{Amount, Progress};
use super::remote::{Remote, parse};
use super::results::RecoveredCluster;
use super::serve::is_store_missing;
use super::user::change_store;
use super::{ConfigFile, Failure, cluster_status, output, to_failure};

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
            let print = |it| cluster_status::print(&it, &file);
            output::print(&status, || output::typed(&status, print));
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
    let cluster: Cluster = node.get("/cluster").ok()?.read().ok()?;
    let mut nodes = cluster.nodes.iter();
    let own = nodes.find(|node| node.name == cluster.seen_by)?;

    Some(Amount::count(own.slots.into(), "slots left"))
}

pub(super) fn print_settings(answer: ClusterSettings) {
    let mut rows = vec![["KEY", "NODES", "SOURCE", "VALUE"].map(str::to_owned)];
    for setting in &answer.settings {
        for one in setting
            .values
            .iter()
            .filter(|one| one.source != Source::Default)
        {
            rows.push([
                setting.key.clone(),
                one.nodes.join(", "),
                output::name(one.source),
                one.value.to_string(),
            ]);
        }
    }
    say!("{}", output::table(rows));
}

/// Prints the last value of each metric, with a column for each node.
pub(super) fn print_traffic(ClusterTraffic { nodes, .. }: ClusterTraffic) {
    let mut header = vec!["METRIC".to_owned(), "UNIT".to_owned()];
    header.extend(nodes.keys().cloned());
    let mut rows = vec![header];

    for series in &muster_diagnosis::traffic::SERIES {
        let mut row = vec![series.name.to_owned(), series.unit.to_owned()];
        for node in nodes.values() {
            let last = node
                .as_ref()
                .and_then(|it| it.series.get(series.name)?.last());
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
    } = parse(&answer)?;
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
    output::json(&RecoveredCluster {
        removed_nodes: &removed,
    });
    for node in removed {
        say!("{node} was removed from the cluster");
    }
    say!("recovered: running nodes become ready by themselves, and other nodes can be started");
    Ok(())
}
