//! The wide benchmark: the CPU time of each feature, at a usual size and at ten times that size.
//!
//! `features` has the features. Each gets a `Bench`, with which it prepares data and times
//! operations. `server` starts the servers and fills their stores, and `report` writes the results.

mod api;
mod bench;
mod client;
mod data;
mod features;
mod receiver;
mod report;
mod server;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use muster_testbed::interrupt;
use muster_testbed::measure::Meter;

use bench::Bench;
use report::{Outcome, Report};
use server::{Kind, Subject};

/// The larger size of a feature is this multiple of its usual size.
const GROWTH: usize = 10;

/// The options of `muster-bench wide`.
#[derive(clap::Args)]
pub struct Options {
    /// The program `muster`
    #[arg(long)]
    muster: PathBuf,
    /// An earlier build, which runs in turn with the first
    #[arg(long)]
    before: Option<PathBuf>,
    /// The servers
    #[arg(long, value_enum, value_delimiter = ',', default_value = "sqlite")]
    servers: Vec<Kind>,
    /// Only the features whose names begin with one of these words
    #[arg(long, value_delimiter = ',')]
    features: Vec<String>,
    /// A factor for all sizes
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Leave out the larger size
    #[arg(long)]
    usual_only: bool,
    /// Rounds over all servers. The table shows the medians
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// An operation fails after this number of seconds
    #[arg(long, default_value_t = 20)]
    seconds_max: u64,
    /// The directory for the servers' files. Each server empties its own subdirectory
    #[arg(long, default_value = "var/bench/wide")]
    directory: PathBuf,
    /// The directory for wide.json, wide.md and wide.svg
    #[arg(long, default_value = "var/bench-results")]
    out: PathBuf,
}

/// A feature, and the function that measures it.
struct Feature {
    /// Its name in the table and for `--features`: lower-case letters and hyphens.
    name: &'static str,
    /// The usual size.
    size: usize,
    /// The things that the size counts, such as "contacts".
    unit: &'static str,
    /// Whether a server has the feature.
    runs_on: fn(Kind) -> bool,
    /// Prepares the data for a size, and calls [`Bench::time`] for each operation.
    run: fn(&mut Bench<'_>, usize) -> anyhow::Result<()>,
}

impl Options {
    fn subjects(&self) -> anyhow::Result<Vec<Subject>> {
        let mut subjects = Vec::new();
        for &kind in &self.servers {
            let before = self.before.as_ref().filter(|_| kind.is_muster());
            let builds = before.map(|program| (program, true)).into_iter();
            for (program, is_before) in builds.chain([(&self.muster, false)]) {
                subjects.push(Subject {
                    kind,
                    program: std::path::absolute(program)?,
                    is_before,
                });
            }
        }
        Ok(subjects)
    }

    fn features(&self) -> anyhow::Result<Vec<&'static Feature>> {
        let names: Vec<_> = features::all().map(|feature| feature.name).collect();
        for word in &self.features {
            ensure!(
                names.iter().any(|name| name.starts_with(word)),
                "no feature begins with {word:?}. The features are: {}",
                names.join(", ")
            );
        }

        let is_chosen = |feature: &&Feature| {
            let mut words = self.features.iter();
            self.features.is_empty() || words.any(|word| feature.name.starts_with(word))
        };
        Ok(features::all().filter(is_chosen).collect())
    }

    fn sizes(&self, feature: &Feature) -> Vec<usize> {
        let usual = ((feature.size as f64 * self.scale).round() as usize).max(1);
        if self.usual_only {
            vec![usual]
        } else {
            vec![usual, usual * GROWTH]
        }
    }
}

/// Measures the chosen features on one server after the other, and writes the results.
///
/// # Errors
/// An option is wrong, the CPU time cannot be measured, or the results cannot be written. A server
/// or an operation that fails is only marked in the results.
pub fn run(options: &Options) -> anyhow::Result<()> {
    ensure!(options.scale > 0.0, "--scale must be above 0");
    let subjects = options.subjects()?;
    let features = options.features()?;
    interrupt::catch()?;
    let meter = Meter::enter()?;

    let mut report = Report::default();
    for _ in 0..options.runs {
        for subject in &subjects {
            measure(options, subject, &features, &meter, &mut report)?;
            report.write(&options.out)?;
        }
    }

    println!("{}", report.markdown());
    Ok(())
}

/// One round of one server, which begins with an empty store.
fn measure(
    options: &Options,
    subject: &Subject,
    features: &[&'static Feature],
    meter: &Meter,
    report: &mut Report,
) -> anyhow::Result<()> {
    let directory = std::path::absolute(options.directory.join(subject.name()))?;
    let time_max = Duration::from_secs(options.seconds_max);
    let mut running: Option<Bench<'_>> = None;

    for feature in features.iter().filter(|it| (it.runs_on)(subject.kind)) {
        for size in options.sizes(feature) {
            let began = Instant::now();
            eprintln!("{}: {} {size}", subject.name(), feature.name);
            let bench = running
                .take()
                .map_or_else(|| Bench::start(subject, &directory, meter, time_max), Ok);

            let outcome = match bench {
                Ok(mut bench) => {
                    report.name_version(subject, &bench.server.version);
                    let outcome = bench.run(feature, size);
                    running = bench.is_usable(&outcome).then_some(bench);
                    outcome
                }
                Err(error) => Outcome::new(Vec::new(), Err(error)),
            };

            ensure!(!interrupt::is_interrupted(), "interrupted");
            eprintln!("    with its preparation: {:.1?}", began.elapsed());
            report.add(subject, feature, size, outcome);
        }
    }
    Ok(())
}
