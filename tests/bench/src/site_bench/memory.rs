//! The memory of the home registry: a site without accounts of its own learns
//! those of another site.

use std::time::Duration;

use muster_testbed::interrupt;
use muster_testbed::{Store, TestbedConfig, Wan, join_sites, wait_until_linked};

use super::clusters::{self, RECORDS_TIME_MAX};
use super::{Options, Row};

const BYTES_MAX: f64 = 100.0;
/// The allocator returns freed memory within this time.
const SETTLE: Duration = Duration::from_secs(4);

pub(super) fn measure(options: &Options) -> anyhow::Result<Vec<Row>> {
    if options.addresses == 0 {
        return Ok(Vec::new());
    }
    let empty = resident_kib(options, 0)?;
    let full = resident_kib(options, options.addresses)?;
    let bytes = (full as f64 - empty as f64) * 1024.0 / options.addresses as f64;
    let figure = format!(
        "memory of the home registry for each of {} addresses",
        options.addresses
    );
    Ok(vec![
        Row::new(figure, format!("{bytes:.0} bytes"))
            .with_aim("at most 100 bytes", bytes <= BYTES_MAX),
    ])
}

/// The resident memory of a freshly started node, whose peer has this number of accounts.
fn resident_kib(options: &Options, accounts: usize) -> anyhow::Result<u64> {
    let config = clusters::config(options, "registry")?.single_node();
    let wan = Wan::open(2)?;
    // The page cache of SQLite would count as memory of the node.
    let measured = TestbedConfig {
        store: Store::Redis,
        ..config.for_site(1, &wan)?
    };
    let mut sites = [
        clusters::start(config.for_site(0, &wan)?, 0..accounts)?,
        clusters::start(measured, 0..0)?,
    ];
    join_sites(&sites, &wan)?;
    let deadline = std::time::Instant::now() + RECORDS_TIME_MAX;
    while sites[1].nodes[0].observer.sites()?[0].accounts != Some(accounts as u64) {
        anyhow::ensure!(
            std::time::Instant::now() < deadline,
            "the second site has not learned all accounts"
        );
        interrupt::sleep(Duration::from_millis(200))?;
    }
    sites[1].stop_node(0, RECORDS_TIME_MAX)?;
    sites[1].start_node(0)?;
    sites[1].wait_until_ready(&[0])?;
    wait_until_linked(&sites, RECORDS_TIME_MAX)?;
    interrupt::sleep(SETTLE)?;
    Ok(clusters::processes(&sites[1..]).memory().rss_kib)
}
