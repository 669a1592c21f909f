//! Writes a record to the store, reads it, and removes it. Names the ways in which the store can
//! lose acknowledged writes.

use std::io;
use std::time::Instant;

use muster_actors::storage::{self, Batch, Kind, RiskKind, Storage};
use muster_proto::accounts::LOCK;
use muster_proto::archive::ARCHIVE;
use muster_proto::store::{Query, StoreError, Write};

use super::network::in_time;
use super::{Check, Run, Severity};

pub(super) async fn check(run: &Run<'_>) {
    let config = &run.config.storage;
    if config.kind == Kind::Memory {
        let fix = "Set storage.kind to \"sqlite\", \"postgres\" or \"redis\".";
        run.add(
            Check::Store,
            Severity::Warning,
            "The store is in memory, so a restart loses all data.",
            fix,
        );
    }
    if run.system.is_none()
        && config.kind == Kind::Sqlite
        && matches!(config.path.try_exists(), Ok(false))
    {
        let what = format!(
            "{} does not exist yet. The node creates it at its start.",
            config.path.display()
        );
        return run.add(Check::Store, Severity::Skipped, what, "");
    }
    let probe = async {
        let storage = match run.system {
            Some(system) => system.storage(),
            None => storage::open(config).await.map_err(io::Error::other)?,
        };
        let started = Instant::now();
        let result = round_trip(&*storage)
            .await
            .map(|()| started.elapsed())
            .map_err(io::Error::other);
        if run.system.is_none() {
            storage.close().await;
        }
        result
    };
    match in_time(probe).await {
        Ok(time) => run.pass(
            Check::Store,
            format!(
                "The store writes, reads and removes a record in {} ms.",
                time.as_millis()
            ),
        ),
        Err(error) => {
            let fix = "Check that the store runs and has free space, the network to it, and the settings in [storage].";
            run.add(
                Check::Store,
                Severity::Error,
                format!("The store cannot be used: {error}."),
                fix,
            );
        }
    }
}

pub(super) async fn check_durability(run: &Run<'_>) {
    for (section, config) in run.config.storage.stores() {
        let asked = async { storage::risks(config).await.map_err(io::Error::other) };
        // `check` reports a store that does not answer.
        let Ok(risks) = in_time(asked).await else {
            continue;
        };

        for risk in risks {
            let remedy = risk.remedy;
            let (level, fix) = if risk.kind == RiskKind::Unusable {
                (Severity::Error, remedy.to_owned())
            } else if risk.is_refused(config) {
                let fix = format!(
                    "{remedy} No node starts until then, unless you set {section}.accept_data_loss = true."
                );
                (Severity::Error, fix)
            } else if risk.kind == RiskKind::ReadReplica {
                (Severity::Ok, remedy.to_owned())
            } else {
                (Severity::Warning, remedy.to_owned())
            };
            let what = if section == "storage" {
                risk.what
            } else {
                format!("In [{section}]: {}", risk.what)
            };
            run.add(Check::Store, level, what, fix);
        }
    }
}

async fn round_trip(storage: &dyn Storage) -> Result<(), StoreError> {
    let owner = format!("doctor-{:016x}", rand::random::<u64>());
    let key = LOCK.key(owner.as_str());
    let value = b"{}".to_vec();
    // Requests take effect in the order of the calls. So the record is removed even if nobody
    // waits for the answers.
    let written = storage.write(Batch::unfenced(vec![Write::Put(
        key.clone(),
        value.clone(),
    )]));
    let read = storage.query(Query::Document(key.clone()));
    let removed = storage.write(Batch::unfenced(vec![Write::Remove(key)]));
    written.await?;
    if read.await?.document() != Some(&value) {
        return Err(StoreError::Failed(
            "a written record cannot be read".to_owned(),
        ));
    }
    removed.await?;
    // Archives can have a store of their own.
    ARCHIVE.count(owner).read(storage).await.map(drop)
}
