//! `muster-bench sites`: the cost of sites, beside their aims.

mod clusters;
mod latency;
mod memory;
mod regression;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use muster_testbed::interrupt;

/// The round trips of the link between the two sites.
const ROUND_TRIPS: [Duration; 2] = [Duration::from_millis(80), Duration::from_millis(150)];

/// The options of `muster-bench sites`.
#[derive(clap::Args)]
pub struct Options {
    /// The server
    #[arg(long, default_value = "target/release/muster")]
    muster: PathBuf,
    /// An older build of the server, with which a cluster without sites is compared
    #[arg(long)]
    other: Option<PathBuf>,
    /// Nodes of each cluster
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Seconds of each measurement of latency or CPU time. One of throughput takes twice as long
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Alternating measurements of each side of a comparison
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Messages in a second while latency is measured
    #[arg(long, default_value_t = 200.0)]
    rate: f64,
    /// Accounts in the home registry whose memory is measured; 0 leaves this out. It
    /// needs redis-server
    #[arg(long, default_value_t = 200_000)]
    addresses: usize,
    /// Idle sessions whose memory is compared with that of --other
    #[arg(long, default_value_t = 2000)]
    sessions: usize,
    /// The directory for the clusters and for sites.md
    #[arg(long, default_value = "var/bench-sites")]
    out: PathBuf,
}

/// A line of the result.
struct Row {
    figure: String,
    measured: String,
    /// The aim, and whether the figure meets it.
    aim: Option<(&'static str, bool)>,
}

impl Row {
    fn new(figure: impl Into<String>, measured: String) -> Self {
        Self {
            figure: figure.into(),
            measured,
            aim: None,
        }
    }

    fn with_aim(self, aim: &'static str, is_met: bool) -> Self {
        Self {
            aim: Some((aim, is_met)),
            ..self
        }
    }
}

/// Measures everything, and prints each line of a Markdown table as soon as it is known. `sites.md`
/// gets the whole table.
///
/// # Errors
/// A cluster does not start, a client fails, or a message is lost.
pub fn run(options: &Options) -> anyhow::Result<()> {
    interrupt::catch()?;
    let mut table = "| figure | measured | aim | met |\n|---|---|---|---|\n".to_owned();
    print!("{table}");
    for measure in [
        latency::measure,
        throughput::measure,
        memory::measure,
        regression::measure,
    ] {
        for Row {
            figure,
            measured,
            aim,
        } in measure(options)?
        {
            let (aim, is_met) = aim.map_or(("", ""), |(aim, is_met)| {
                (aim, if is_met { "yes" } else { "**no**" })
            });
            let line = format!("| {figure} | {measured} | {aim} | {is_met} |\n");
            print!("{line}");
            table.push_str(&line);
        }
    }
    let file = options.out.join("sites.md");
    std::fs::write(&file, table).with_context(|| format!("{} cannot be written", file.display()))
}

/// The median of some measurements.
fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The change from `base` to `value`, in percent.
fn percent_above(value: f64, base: f64) -> f64 {
    100.0 * (value / base - 1.0)
}
