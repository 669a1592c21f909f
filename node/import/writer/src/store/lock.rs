//! One import or restore uses a store at a time. Its first write takes the lock, so a run without
//! changes writes nothing.
//!
//! Each batch requires that the lock still has this holder. So a paused command writes
//! nothing after another one has taken over. The heartbeat only tells the next command
//! whether it may take over.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join3;
use muster_actors::storage::{Batch, Retry};
use muster_actors::{MAINTENANCE_REQUESTS, now};
use muster_proto::store::{CLUSTER, StoreError, Write, table};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{INTERVAL, OUTAGE_TIME_MAX, Target, patiently};
use crate::jobs::{JOBS, Job};
use crate::{ImportError, Result};

table! {
    /// The random number of the command that has taken the lock last.
    HOLDER: Document<u64> = "import-lock", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
    /// The last sign of life of that command, in milliseconds since 1970. The command
    /// removes it at its end.
    HEARTBEAT: Document<u64> = "import-heartbeat", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// A command takes over if the heartbeat of another one is this old.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The lock as this process knows it.
#[derive(Default)]
pub(super) struct CommandLock {
    /// The holder at the start of this command.
    previous: Cell<Option<u64>>,
    /// The number of this command, once it has the lock.
    own: Cell<Option<u64>>,
    /// Held while the lock is taken.
    taking: Mutex<()>,
    /// Held while a batch is sent. On several servers, two batches with the same condition could
    /// refuse each other.
    sending: Mutex<()>,
}

fn other_command() -> ImportError {
    let text =
        "another import or restore uses this store. Wait until it ends, and run this command again";
    ImportError::Refused(text.into())
}

impl Target<'_> {
    /// Fails if another command is running. The run of a request waits instead, because that can
    /// be its earlier run.
    pub(super) async fn await_other_command(&self) -> Result {
        while self.is_other_command_running().await? {
            if self.installation.is_run_current().is_none() {
                return Err(other_command());
            }
        }
        Ok(())
    }

    /// Waits until the heartbeat changes, or until that of a command that has died is old enough.
    async fn is_other_command_running(&self) -> Result<bool> {
        self.lock
            .previous
            .set(self.read(HOLDER.get(CLUSTER)).await?);
        let Some(seen) = self.read(HEARTBEAT.get(CLUSTER)).await? else {
            return Ok(false);
        };

        let age = Duration::from_millis(now().0.saturating_sub(seen));
        let deadline = Instant::now() + SILENCE_MAX.saturating_sub(age);
        while Instant::now() < deadline {
            sleep(INTERVAL / 4).await;
            match self.read(HEARTBEAT.get(CLUSTER)).await? {
                Some(beat) if beat == seen => {}
                Some(_) => return Ok(true),
                None => break,
            }
        }
        Ok(false)
    }

    /// Fails if this is the run of a request that was stopped or taken over.
    ///
    /// The check follows the reading of the previous holder. So a late run cannot take the lock
    /// from the run that has replaced it.
    async fn check_run(&self) -> Result {
        let Some(is_current) = self.installation.is_run_current() else {
            return Ok(());
        };
        if self.read(is_current).await? {
            Ok(())
        } else {
            Err(ImportError::Refused(
                "the request was stopped, or another node continues it".into(),
            ))
        }
    }

    /// Prepares writes: takes the lock, and finds out whether nodes run. Returns
    /// `false` in a dry run.
    ///
    /// # Errors
    /// The store has failed, or another command has started meanwhile.
    pub async fn begin(&self) -> Result<bool> {
        let _taking = self.lock.taking.lock().await;
        if self.is_dry_run || self.lock.own.get().is_some() {
            return Ok(!self.is_dry_run);
        }

        self.check_run().await?;
        let previous = self.lock.previous.get();
        let own = rand::random();
        let take = |holder: Option<&u64>| {
            Ok::<_, StoreError>((holder.copied() == previous).then_some(own))
        };
        if patiently(async || HOLDER.update(&*self.storage, CLUSTER, take).await).await?
            != Some(own)
        {
            return Err(other_command());
        }
        self.lock.own.set(Some(own));

        self.send(vec![
            HEARTBEAT.put(CLUSTER, &now().0),
            MAINTENANCE_REQUESTS.clear(CLUSTER),
        ])
        .await?;
        self.look_for_nodes().await?;
        Ok(true)
    }

    /// Stores a batch, unless another command has taken the lock.
    pub(super) async fn send(&self, mut writes: Vec<Write>) -> Result {
        let own = self.lock.own.get().ok_or_else(other_command)?;
        writes.insert(0, HOLDER.require(CLUSTER, &own));
        let batch = Batch {
            fence: None,
            writes,
            retry: Retry::UntilWritten { held_bytes: 0 },
        };

        let _sending = self.lock.sending.lock().await;
        let written = async {
            loop {
                match self.storage.write(batch.clone()).await {
                    // A late part of another batch can refuse this one, although the lock holds.
                    Err(StoreError::Stale)
                        if self.read(HOLDER.get(CLUSTER)).await? == Some(own) =>
                    {
                        sleep(INTERVAL / 4).await;
                    }
                    Err(StoreError::Stale) => return Err(other_command()),
                    outcome => return Ok(outcome?),
                }
            }
        };
        let late =
            || StoreError::Unavailable("it has not confirmed a write for two minutes".into());
        timeout(OUTAGE_TIME_MAX, written)
            .await
            .map_err(|_| late())?
    }

    /// The writes that store the progress in all domains of this run.
    pub(super) fn job_writes(&self, has_ended: bool) -> Vec<Write> {
        let write = |(domain, job): (&String, &Job)| {
            let job = Job {
                updated: now(),
                percent: self.percent.get(),
                has_ended,
                ..job.clone()
            };
            JOBS.set(CLUSTER, domain, &job)
        };
        self.jobs.borrow().iter().map(write).collect()
    }

    /// Stores the heartbeat and the progress while this command has the lock. Returns
    /// only if that fails.
    pub(super) async fn keep_reporting(&self) -> ImportError {
        loop {
            sleep(INTERVAL).await;
            if self.lock.own.get().is_none() {
                continue;
            }

            if let Err(error) = self.report().await {
                return error;
            }
        }
    }

    async fn report(&self) -> Result {
        let question = self.read_delay().await?;
        let mut writes = self.job_writes(false);
        writes.push(HEARTBEAT.put(CLUSTER, &now().0));
        writes.extend(question);

        // The pace of the command follows a node that has started.
        try_join3(self.send(writes), self.has_nodes(), self.check_run())
            .await
            .map(drop)
    }

    /// Marks the unfinished jobs as interrupted, and lets the next command start at once.
    pub(super) async fn close(&self) -> Result {
        if self.lock.own.get().is_none() || !self.storage.is_reachable() {
            return Ok(());
        }

        let mut writes = self.job_writes(true);
        writes.extend([
            HEARTBEAT.clear(CLUSTER),
            MAINTENANCE_REQUESTS.clear(CLUSTER),
        ]);
        self.send(writes).await
    }
}
