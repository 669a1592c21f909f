//! `muster journal`: reads the heads of a journal from the store, and checks the records that its receiver has kept.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::ops::ControlFlow;
use std::path::PathBuf;

use clap::Subcommand;
use muster_actors::storage::{self, Position, Record};
use muster_proto::events::EVENTS;
use muster_proto::events::journal::{Head, JOURNAL_HEADS};
use muster_proto::events::verify::{Link, Report, Verifier};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{ConfigFile, Failure, block_on, output, to_failure};

/// The head of each address.
type Heads = BTreeMap<String, Head>;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Print the number and the hash of the last delivered record of each address, as JSON
    Heads {
        /// The name of the webhook
        name: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Find missing and changed records
    Verify {
        /// The name of the webhook
        name: String,
        /// Files with the records, as JSON objects or arrays, in any order
        #[arg(required = true)]
        records: Vec<PathBuf>,
        /// Compare with this output of `muster journal heads`, in place of the store. Repeat it for each site
        #[arg(long, value_name = "FILE")]
        heads: Vec<PathBuf>,
        /// Check only the records after this earlier output of `muster journal heads`
        #[arg(long, value_name = "FILE")]
        since: Vec<PathBuf>,
        #[command(flatten)]
        file: ConfigFile,
    },
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Heads { name, file } => {
            let heads = stored_heads(&name, &file)?;
            output::print(&heads, || say!("{}", json!(heads)));
            Ok(())
        }
        Command::Verify { name, records, heads, since, file } => {
            let mut verifier = Verifier::default();
            // The heads come first, because the files can still grow.
            if heads.is_empty() {
                stored_heads(&name, &file)?.iter().for_each(|(address, head)| verifier.expect(address, head));
            }
            read(&heads, |all: Heads| all.iter().for_each(|(address, head)| verifier.expect(address, head)))?;
            read(&since, |all: Heads| {
                all.iter().for_each(|(address, head)| verifier.start_after(address, head))
            })?;
            read(&records, |value| match value {
                Value::Array(batch) => batch.into_iter().for_each(|record| verifier.add(record)),
                record => verifier.add(record),
            })?;
            print(&name, &verifier.finish())
        }
    }
}

fn print(name: &str, report: &Report) -> Result<(), Failure> {
    let Report { records, chains, uncovered, problems } = report;
    output::print(report, || {
        uncovered.iter().chain(problems).for_each(|line| say!("{line}"));
        say!("{records} records in {chains} chains");
    });
    problems
        .is_empty()
        .then_some(())
        .ok_or_else(|| to_failure(format!("the journal {name} is incomplete or changed")))
}

/// Passes on each JSON value in these files. An empty file is an error, because a failed command leaves one.
fn read<T: DeserializeOwned>(paths: &[PathBuf], mut take: impl FnMut(T)) -> Result<(), Failure> {
    for path in paths {
        let failed = |error: &dyn std::fmt::Display| to_failure(format!("{}: {error}", path.display()));
        let file = BufReader::new(File::open(path).map_err(|error| failed(&error))?);
        let mut values = serde_json::Deserializer::from_reader(file).into_iter().peekable();
        values.peek().ok_or_else(|| failed(&"the file is empty"))?;
        values.try_for_each(|value| value.map(&mut take)).map_err(|error| failed(&error))?;
    }
    Ok(())
}

/// The stored heads, without the records that still wait. Only a scan also finds the heads of removed addresses.
fn stored_heads(name: &str, file: &ConfigFile) -> Result<Heads, Failure> {
    let config = file.load()?;
    super::owner::drop_privileges(&config)?;
    let (mut heads, mut waiting, mut damaged) = (Heads::new(), BTreeMap::new(), None);
    let mut visit = |record: Record<'_>| {
        if record.collection == JOURNAL_HEADS.name && record.position == Position::Field(name) {
            match serde_json::from_slice(record.value) {
                Ok(head) => drop(heads.insert(record.owner.to_owned(), head)),
                Err(_) => damaged = Some(record.owner.to_owned()),
            }
        } else if record.collection == EVENTS.name
            && record.owner.split('/').next() == Some(name)
            && let Ok(link) = serde_json::from_slice::<Link>(record.value)
        {
            waiting.insert(link.hash, link.previous);
        }
        ControlFlow::Continue(())
    };
    let store = storage::Config { archive: None, ..config.storage };
    block_on(storage::scan(&store, &mut visit))?.map_err(to_failure)?;
    if let Some(address) = damaged {
        return Err(to_failure(format!("the stored head of {address} is damaged")));
    }
    if heads.is_empty() {
        return Err(to_failure(format!("the store has no record of a journal {name:?}")));
    }
    for head in heads.values_mut() {
        while let Some(previous) = waiting.remove(&head.hash) {
            (head.number, head.hash) = (head.number.saturating_sub(1), previous);
        }
    }
    Ok(heads)
}
