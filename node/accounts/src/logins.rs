//! The login history of an account from all nodes, and the file that keeps the history of a
//! stand-alone node over a restart.

use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use futures_util::future::{join, join_all};
use jid::BareJid;
use muster_actors::System;
use muster_actors::diagnostics::{LoginCopy, LoginRecord};
use muster_api::rpc::query_all;
use muster_config::{Config, Kind};
use muster_features::account::last_activity::LastLogout;
use muster_proto::hooks::{FEATURES, State};
use muster_proto::store::Codec;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The recent logins and failures of an account.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Logins {
    /// Newest first.
    pub logins: Vec<LoginRecord>,
    /// The nodes that have not answered, or run an older version. Their records may be missing.
    pub(crate) missing: Vec<String>,
}

/// Collects the records of an account. The store is not needed, and the account need not exist.
pub async fn of_account(system: &System, account: &BareJid) -> Logins {
    let mut logins = Vec::new();
    let mut missing = Vec::new();
    for (node, answer) in query_all(system, &crate::requests::Logins(account.clone())).await {
        match answer {
            Some(records) => records
                .into_iter()
                .for_each(|record| record.merge_into(&mut logins)),
            None => missing.push(node),
        }
    }
    logins.sort_by_key(|record| record.at);
    logins.reverse();
    Logins { logins, missing }
}

/// The last known login of each account, in seconds since 1970. A login writes nothing, so the
/// store knows only ended sessions.
pub async fn last(system: &System, accounts: &[String]) -> Vec<Option<u64>> {
    let storage = &*system.storage();
    let request = crate::requests::LastLogins(accounts.to_vec());
    let stored = accounts.iter().map(|account| async move {
        let logout = FEATURES
            .with(Codec::<LastLogout>::JSON)
            .get(account, LastLogout::NAME)
            .read(storage)
            .await;
        Some(logout.ok()??.login_seconds())
    });
    let (mut times, nodes) = join(join_all(stored), query_all(system, &request)).await;
    for answer in nodes.into_values().flatten() {
        for (time, other) in times.iter_mut().zip(answer) {
            *time = other.max(*time);
        }
    }
    times
}

/// The part of [`last`] that this node knows from its history and its sessions.
pub(super) async fn last_on_node(system: &System, accounts: &[String]) -> Vec<Option<u64>> {
    let online = system.sessions_of(accounts.iter()).await;
    let last = |account: &String| {
        let successes = system
            .logins()
            .of(account)
            .into_iter()
            .filter(|record| record.failure.is_none());
        successes
            .map(|record| record.at / 1_000)
            .chain(online.get(account).and_then(|it| it.since))
            .max()
    };
    accounts.iter().map(last).collect()
}

/// A member of a cluster has no file, because other nodes can remove accounts while it is stopped.
fn file(config: &Config) -> Option<PathBuf> {
    config
        .listeners(Kind::Link)
        .next()
        .is_none()
        .then(|| config.node.data.join("logins.json"))
}

/// Starts the history, with the records that the previous process has saved.
pub fn start(system: &System, config: &Config) {
    system.start_diagnostics(&config.node.id, config.admin.login_history_days);
    match file(config).as_deref().map_or(Ok(Vec::new()), take) {
        Ok(copies) => system.logins().merge(copies),
        Err(error) => {
            tracing::warn!(%error, "the saved login history cannot be read; it begins empty")
        }
    }
}

/// Saves the history for the next process.
pub fn save(system: &System, config: &Config) {
    if let Some(Err(error)) = file(config).map(|file| write(&file, &system.logins().export())) {
        tracing::warn!(%error, "the login history cannot be saved; it begins empty at the next start");
    }
}

/// Erases an account from the history of a stopped node.
///
/// # Errors
/// The file of the history cannot be read or written.
pub fn erase_saved(config: &Config, account: &BareJid) -> io::Result<()> {
    let Some(file) = file(config) else {
        return Ok(());
    };
    let mut copies = take(&file)?;
    copies.retain(|copy| copy.account != account.as_str());
    write(&file, &copies)
}

/// Reads the file and removes it. Otherwise a crash would bring back the records
/// of removed accounts.
fn take(path: &Path) -> io::Result<Vec<LoginCopy>> {
    let file = match std::fs::File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        file => file?,
    };
    std::fs::remove_file(path)?;
    Ok(serde_json::from_reader(BufReader::new(file))?)
}

fn write(path: &Path, copies: &[LoginCopy]) -> io::Result<()> {
    if copies.is_empty() {
        return Ok(());
    }
    let file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    let mut writer = BufWriter::new(file);
    serde_json::to_writer(&mut writer, copies)?;
    writer.flush()
}
