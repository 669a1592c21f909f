//! `muster journal`: reads the heads of a journal from the store, and checks and exports the
//! records that its receiver has kept.

mod export;
mod page;
mod records;
mod texts;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use muster_actors::storage::{self, Position, Record};
use muster_config::Config;
use muster_outbound::events::DeliveryStatus;
use muster_proto::datetime;
use muster_proto::events::journal::{Head, JOURNAL_HEADS};
use muster_proto::events::verify::{Report, Verifier};
use muster_proto::machine::Timestamp;
use muster_tenant_state::settings::journal_coverage::{self, Coverage, Pause};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::owner::as_owner;
use super::progress::{self, Amount, Progress};
use super::{ConfigFile, Failure, block_on, output, to_failure};

/// The time that a write and the difference of two clocks can take, in milliseconds.
const DELAY_MAX: u64 = 10_000;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Print the number and the hash of the last record of each address, and the pauses, as JSON
    Heads {
        /// The name of the webhook
        name: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Find missing and changed records, and pauses
    Verify(Input),
    /// Print the verified records of one user, as JSON or HTML
    Export(Box<export::Export>),
}

#[derive(Args)]
pub(super) struct Input {
    /// The name of the webhook
    name: String,
    /// Files with the records, as JSON objects or arrays, in any order. For the
    /// built-in receiver: its URL
    #[arg(required = true)]
    records: Vec<String>,
    /// Compare with this output of `muster journal heads`, in place of the store.
    /// Repeat it for each site
    #[arg(long, value_name = "FILE")]
    heads: Vec<PathBuf>,
    /// Check only the records after this earlier output of `muster journal heads`
    #[arg(long, value_name = "FILE")]
    since: Vec<PathBuf>,
    #[command(flatten)]
    file: ConfigFile,
}

/// The state of a journal at one site and one time.
#[derive(Serialize, Deserialize)]
struct Snapshot {
    /// Milliseconds since 1970.
    at: u64,
    coverage: Coverage,
    heads: BTreeMap<String, Head>,
    /// The addresses whose stored heads the server has not signed.
    forged: Vec<String>,
}

/// The facts about a journal in the store.
struct Journal {
    config: Config,
    verifier: Verifier,
    coverage: Coverage,
    waiting: u64,
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Heads { name, file } => {
            let snapshot = Journal::open(&name, &file, None)?.snapshot(&name)?;
            output::print(&snapshot, || say!("{}", json!(snapshot)));
            Ok(())
        }
        Command::Verify(input) => {
            let report = Journal::open(&input.name, &input.file, None)?.verify(&input, |_| ())?;
            output::print(&report, || {
                for line in report.uncovered.iter().chain(&report.problems) {
                    say!("{line}");
                }
                say!("{} records in {} chains", report.records, report.chains);
            });
            require_intact(&input.name, &report)
        }
        Command::Export(export) => export.run(),
    }
}

fn require_intact(name: &str, report: &Report) -> Result<(), Failure> {
    report
        .problems
        .is_empty()
        .then_some(())
        .ok_or_else(|| to_failure(format!("the journal {name} is incomplete or changed")))
}

fn stamp(at: u64) -> String {
    datetime::stamp(Timestamp(at))
}

fn snapshots(paths: &[PathBuf]) -> Result<Vec<Snapshot>, Failure> {
    let read = |path: &PathBuf| -> std::io::Result<_> {
        Ok(serde_json::from_slice(&std::fs::read(path)?)?)
    };
    paths
        .iter()
        .map(|path| read(path).map_err(|error| to_failure(format!("{}: {error}", path.display()))))
        .collect()
}

impl Journal {
    /// Reads the facts. The audit log gets the user of an export.
    fn open(name: &str, file: &ConfigFile, exported: Option<&str>) -> Result<Self, Failure> {
        let config = file.load()?;
        let read = async || -> anyhow::Result<_> {
            muster_base::setup::upload(&config)?;
            let store = storage::open(&config.storage).await?;
            if let Some(user) = exported {
                muster_base::audit_log::record_command(&config, &*store, "journal export", user)
                    .await?;
            }
            Ok((
                journal_coverage::read(&*store, &config.options, name).await?,
                DeliveryStatus::read(&*store, name).await?,
            ))
        };
        let ((coverage, keys), status) =
            as_owner(&config, || block_on(read())?.map_err(to_failure))?;
        let coverage =
            coverage.ok_or_else(|| to_failure(format!("the store knows no journal {name:?}")))?;
        Ok(Self {
            config,
            verifier: Verifier::new(name, keys),
            coverage,
            waiting: status.waiting,
        })
    }

    /// The stored heads. Only a scan also finds the heads of removed addresses.
    fn snapshot(&self, name: &str) -> Result<Snapshot, Failure> {
        let at = muster_actors::now().0;
        let mut heads = BTreeMap::new();
        let mut forged = vec![];
        let mut visit = |record: Record<'_>| {
            if record.position == Position::Field(name) {
                match serde_json::from_slice(record.value) {
                    // With an old signature, an attacker could set a chain back.
                    Ok(head) if self.verifier.is_authentic(record.owner, &head) => {
                        heads.insert(
                            record.owner.to_owned(),
                            Head {
                                signature: String::new(),
                                ..head
                            },
                        );
                    }
                    _ => forged.push(record.owner.to_owned()),
                }
            }
            ControlFlow::Continue(())
        };
        let store = &self.config.storage;
        as_owner(&self.config, || {
            block_on(storage::scan_map(store, JOURNAL_HEADS.name, &mut visit))?.map_err(to_failure)
        })?;
        Ok(Snapshot {
            at,
            coverage: self.coverage.clone(),
            heads,
            forged,
        })
    }

    /// Checks all chains, and visits their records.
    fn verify(mut self, input: &Input, mut visit: impl FnMut(&Value)) -> Result<Report, Failure> {
        let starts = snapshots(&input.since)?;
        let mut ends = snapshots(&input.heads)?;
        let covered_until = ends
            .iter()
            .map(|it| it.at.saturating_sub(DELAY_MAX))
            .min()
            .unwrap_or(u64::MAX);
        if ends.is_empty() {
            ends.push(self.snapshot(&input.name)?);
        }
        for (address, head) in ends.iter().flat_map(|it| &it.heads) {
            self.verifier.expect(address, head);
        }
        for (address, head) in starts.iter().flat_map(|it| &it.heads) {
            self.verifier.start_after(address, head);
        }
        let mut first = u64::MAX;
        let _progress = Progress::start("verifying");
        let mut count = 0;
        records::read(input, &self.config, |record| {
            count += 1;
            progress::set("verifying", Amount::count(count, "records"));
            first = first.min(record["at"].as_u64().unwrap_or(u64::MAX));
            visit(&record);
            self.verifier.add(record);
        })?;
        let mut report = self.verifier.finish(covered_until);
        let since = starts.iter().map(|it| it.at).min();
        let problems = &mut report.problems;
        if self.waiting > 0 && !problems.is_empty() {
            problems.push(format!(
                "{} records still wait in the store: see `muster webhook list`",
                self.waiting
            ));
        }
        problems.extend(
            ends.iter()
                .flat_map(|it| &it.forged)
                .map(|it| format!("{it}: the stored head was changed")),
        );
        let known_since = ends
            .iter()
            .map(|it| it.coverage.since)
            .min()
            .unwrap_or_default();
        let is_continued = |start: &Snapshot| {
            ends.iter()
                .any(|it| it.coverage.continues(&start.coverage, start.at))
        };
        if !starts.iter().all(is_continued) {
            problems
                .push("the store has lost the pauses that followed the earlier heads".to_owned());
        } else if starts.is_empty() && first.saturating_add(DELAY_MAX) < known_since {
            problems.push(format!(
                "the store has lost the pauses before {}",
                stamp(known_since)
            ));
        }
        for Pause {
            address,
            start,
            end,
        } in ends.iter().flat_map(|it| &it.coverage.pauses)
        {
            let line = format!(
                "{address}: not recorded from {} until {}",
                stamp(*start),
                end.map_or("now".into(), stamp)
            );
            if since < end.or(Some(*start)) {
                problems.push(line);
            } else if end.is_none() {
                report.uncovered.push(line);
            }
        }
        Ok(report)
    }
}
