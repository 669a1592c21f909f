//! `muster serve` and `muster check`.

mod systemd;

use std::io::ErrorKind;
use std::path::Path;

use futures_util::FutureExt;
use muster_actors::storage;
use muster_actors::storage::restore_marker::RestoreMarker;
use muster_base::error::StartError;
use muster_base::{data_dir, log};
use muster_cluster::{Conflict, admission};
use muster_config::{Config, Kind, Store};
use muster_fleet::cluster_setup;
use muster_server::node::{Command, Node};
use muster_tenant_state::choices;
use tokio::signal::unix::{SignalKind, signal};

use super::user::with_store;
use super::{ConfigFile, Failure, to_failure};

/// systemd creates these directories at the start of the service.
const UNIT_DIRECTORIES: [&str; 2] = ["/var/lib/muster", "/run/muster"];

/// Runs a node until a signal ends it.
pub(super) fn serve(file: &ConfigFile) -> Result<(), Failure> {
    let config = file.load()?;
    log::start(&config.log, &config.node.id);
    // Signal handlers are installed first, so that no signal kills the node during its start.
    let signals = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(to_failure)?;
    let (mut term, mut int, mut hup) = signals.block_on(async {
        let caught = |kind| signal(kind).map_err(to_failure);
        Ok::<_, Failure>((
            caught(SignalKind::terminate())?,
            caught(SignalKind::interrupt())?,
            caught(SignalKind::hangup())?,
        ))
    })?;
    let running = Node::start(config)?;
    let commands = running.commands();
    signals.block_on(async {
        let ended = commands.closed();
        let notification = systemd::notify_when_ready(&running).fuse();
        tokio::pin!(ended, notification);
        loop {
            let command = tokio::select! {
                _ = term.recv() => Command::Stop,
                _ = int.recv() => Command::Stop,
                _ = hup.recv() => Command::Reload,
                () = &mut notification => continue,
                () = &mut ended => return,
            };
            let action = if matches!(command, Command::Reload) {
                "reload its files"
            } else {
                "stop"
            };
            tracing::info!("a signal tells this node to {action}");
            // A node that has ended needs no command.
            let _ = commands.send(command);
        }
    });
    match running.wait() {
        // A signal stopped the node during its start.
        Err(StartError::Stopped) => Ok(()),
        ended => Ok(ended?),
    }
}

/// Prints everything that is wrong with the configuration.
pub(super) fn check(file: &ConfigFile) -> Result<(), Failure> {
    let config = file.load()?;
    if super::owner::become_service(&config)? {
        // The service may be unable to read a file that root can read.
        file.load()?;
    }
    muster_identity::check(&config).map_err(|error| StartError::Setup(error.into()))?;
    let mut warnings = muster_certificates::file_warnings(&config);
    warnings.extend(config.origin_warnings());
    warnings.extend(config.key_warnings());
    let checked = match check_store(&config) {
        Err(Failure::Other(why)) => {
            // The Debian package looks for these words.
            Ok(vec![format!(
                "the configuration was not compared with the store: {why}"
            )])
        }
        checked => checked,
    };
    let checked = checked.map(|more| warnings.extend(more));
    for warning in warnings.iter() {
        say!("warning: {warning}");
    }
    checked?;
    check_machine(&config)?;
    let result = super::results::CheckedConfig {
        warnings: &warnings,
    };
    super::output::print(&result, || say!("{}: no errors", file.config.display()));
    Ok(())
}

/// Checks that the store does not belong to other nodes, and returns warnings. [`Failure::Other`]
/// means that the store is unavailable.
fn check_store(config: &Config) -> Result<Vec<String>, Failure> {
    check_durability(config)?;
    if is_store_missing(config) {
        choices::check_empty_store(config)?;
        return Ok(vec![]);
    }
    let mut cluster = cluster_setup::cluster(config).map_err(StartError::from)?;
    cluster.lock = data_dir::inspect_lock(config);
    // In a container, a sandboxed service sees another boot id than this command, so the ids of
    // their locks differ.
    let is_running =
        cluster.lock.as_ref().is_some_and(|lock| !lock.is_held) && cluster.network.is_none();
    let mut config = config.clone();
    // This command creates no file. An empty store stands for the one that a start would create.
    if let Some(archive) = config.storage.archive.as_mut().filter(|it| is_missing(it)) {
        archive.kind = storage::Kind::Memory;
    }
    super::block_on(async {
        let storage = storage::open(&config.storage)
            .await
            .map_err(store_failure)?;
        storage.close().await;
        Ok::<_, Failure>(())
    })??;
    with_store(&config, async |storage| {
        let marker = RestoreMarker::load(&*storage).await.map_err(to_failure)?;
        if marker.unrecovered_site.is_some() {
            let error = muster_actors::StartError::from(storage::StartError::UnrecoveredSite);
            return Err(StartError::from(error).into());
        }

        match admission::check(&cluster, &*storage.register()).await {
            Ok(()) => check_settings(&config, &*storage).await,
            Err(muster_cluster::StartError::Conflict(Conflict::StandAlone(node)))
                if is_running && node == cluster.node =>
            {
                check_settings(&config, &*storage).await
            }
            Err(muster_cluster::StartError::Register(error)) => Err(to_failure(error)),
            Err(error) => Err(StartError::from(muster_actors::StartError::from(error)).into()),
        }
    })
}

/// Refuses a store that can lose acknowledged writes, as the start of a node does.
pub(super) fn check_durability(config: &Config) -> Result<(), Failure> {
    super::block_on(storage::check_durability(&config.storage))?.map_err(store_failure)
}

/// A node waits for a store that is down, but not for one that refuses it.
fn store_failure(error: storage::StartError) -> Failure {
    if error.is_temporary() {
        to_failure(error)
    } else {
        StartError::from(muster_actors::StartError::from(error)).into()
    }
}

/// Names the stored settings that this node would not use, and the keys of its file
/// that have no effect.
async fn check_settings(
    config: &Config,
    storage: &dyn storage::Storage,
) -> Result<Vec<String>, Failure> {
    let (usable, note) = super::settings::editor(config, storage)
        .predict()
        .await
        .map_err(to_failure)?;
    choices::check(usable.config(), storage).await?;
    let files = match muster_files::verify(config, storage).await {
        Err(error) if error.prevents_start(config) => return Err(StartError::from(error).into()),
        outcome => outcome.err().map(|error| error.to_string()),
    };
    Ok(usable
        .problems
        .into_iter()
        .chain(note)
        .chain(files)
        .collect())
}

/// Finds a directory or a port that would prevent a start here and now.
fn check_machine(config: &Config) -> Result<(), StartError> {
    let uploads = (config.upload.store == Store::Directory).then_some(&config.upload.directory);
    let is_of_unit = |path: &Path| {
        UNIT_DIRECTORIES
            .iter()
            .any(|it| path.starts_with(it) && !Path::new(it).exists())
    };
    let directories = [&config.node.data]
        .into_iter()
        .chain(uploads)
        .filter(|it| !is_of_unit(it));
    let directories = directories.filter_map(|directory| {
        // The node creates missing directories.
        let existing = directory.ancestors().find(|it| it.exists())?;
        Some(StartError::Data {
            error: tempfile::tempfile_in(existing).err()?,
            directory: directory.clone(),
        })
    });
    let socket = config
        .admin
        .socket
        .iter()
        .filter(|it| !is_of_unit(it))
        .filter_map(|path| {
            let directory = super::backup::parent(path);
            let is_created = config.node.data.starts_with(directory) && !directory.exists();
            let error = tempfile::tempfile_in(directory)
                .err()
                .filter(|_| !is_created)?;
            Some(StartError::Socket {
                path: path.clone(),
                error,
            })
        });
    let ports = config.listeners.iter().filter_map(|it| {
        // A running node has its ports, and nodes can share the port of uploads. So these listeners
        // try only their address.
        let is_shared = [Kind::Gossip, Kind::Upload].contains(&it.kind)
            || data_dir::is_port_of_running_node(config, it.address.port());
        let mut address = it.address;
        address.set_port(if is_shared { 0 } else { address.port() });
        let error = std::net::TcpListener::bind(address).err()?;
        // The service may have a privilege for low ports.
        let is_certain = matches!(
            error.kind(),
            ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable
        );
        is_certain.then_some(StartError::Bind {
            address: it.address,
            kind: it.kind,
            error,
        })
    });
    directories
        .chain(socket)
        .chain(ports)
        .next()
        .map_or(Ok(()), Err)
}

/// Whether opening the store would create its file.
pub(super) fn is_store_missing(config: &Config) -> bool {
    is_missing(&config.storage)
}

fn is_missing(store: &storage::Config) -> bool {
    store.kind == storage::Kind::Sqlite && matches!(store.path.try_exists(), Ok(false))
}
