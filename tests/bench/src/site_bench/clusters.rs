//! The clusters of the benchmark, and the chat load on them.

use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use muster_testbed::client::{
    Accounts, ClientSettings, Engine, Mechanism, Purpose, Security, Targets, scram_keys,
};
use muster_testbed::measure::{Processes, SequenceErrors};
use muster_testbed::{DOMAIN, Store, Testbed, TestbedConfig, Wan, join_sites, wait_until_linked};

use super::Options;
use crate::load::{Chat, LoadParameters, Pace, Report};

const PASSWORD: &str = "bench-password";
/// The iterations that Muster uses.
const SCRAM_ROUNDS: u32 = 10_000;
const MESSAGE_BYTES: usize = 260;
/// A lost message ends the benchmark, so a stall of the machine must not count as a loss.
const QUIET_MAX: Duration = Duration::from_secs(30);
/// The time limit for both sites to know all accounts.
pub(super) const RECORDS_TIME_MAX: Duration = Duration::from_secs(180);

/// The configuration of a cluster with default settings, in a new directory.
pub(super) fn config(options: &Options, name: &str) -> anyhow::Result<TestbedConfig> {
    let directory = options.out.join(name);
    if directory.exists() {
        std::fs::remove_dir_all(&directory)?;
    }
    Ok(TestbedConfig {
        muster: options.muster.clone(),
        other: None,
        directory,
        nodes: options.nodes.into(),
        spare: 0,
        store: Store::Sqlite,
        has_directory: false,
        environment: Vec::new(),
        domain: DOMAIN,
        peer: None,
        site: None,
        is_measured: true,
        is_rate_limited: false,
    })
}

/// The same configuration without archives.
pub(super) fn without_archives(config: TestbedConfig) -> TestbedConfig {
    TestbedConfig {
        environment: vec![("MUSTER_ARCHIVE__DEFAULT".into(), "never".into())],
        ..config
    }
}

/// Starts a cluster, and creates the accounts with these numbers.
pub(super) fn start(config: TestbedConfig, numbers: Range<usize>) -> anyhow::Result<Testbed> {
    let testbed = Testbed::start(config, &accounts(0), &[])?;
    import(&testbed, numbers)?;
    Ok(testbed)
}

/// Creates accounts with ready keys, so that the server derives none.
pub(super) fn import(
    testbed: &Testbed,
    numbers: impl Iterator<Item = usize>,
) -> anyhow::Result<()> {
    /// The lines of one request stay below the API's limit.
    const BATCH: usize = 50_000;
    let accounts = Accounts {
        password: scram_keys(PASSWORD, SCRAM_ROUNDS)?,
        ..accounts(0)
    };
    let numbers: Vec<_> = numbers.collect();
    numbers
        .chunks(BATCH)
        .try_for_each(|batch| testbed.import(&accounts.file(batch, DOMAIN)))
}

/// Two joined sites.
pub(super) struct TwoSites {
    pub(super) sites: [Testbed; 2],
    pub(super) wan: Wan,
}

impl TwoSites {
    /// Starts the sites. The accounts before `remote` live at the first site. Those in `remote`
    /// alternate between both.
    pub(super) fn start(config: &TestbedConfig, remote: Range<usize>) -> anyhow::Result<Self> {
        let wan = Wan::open(2)?;
        let sites = [
            start(config.for_site(0, &wan)?, 0..remote.start)?,
            start(config.for_site(1, &wan)?, 0..0)?,
        ];
        import(&sites[0], remote.clone().step_by(2))?;
        join_sites(&sites, &wan)?;
        import(&sites[1], remote.skip(1).step_by(2))?;
        wait_until_linked(&sites, RECORDS_TIME_MAX)?;
        Ok(Self { sites, wan })
    }
}

fn accounts(first: usize) -> Accounts {
    let domain = DOMAIN.into();
    let password = PASSWORD.into();
    let resource = "bench".into();
    Accounts {
        domain,
        password,
        resource,
        first,
        ..Accounts::default()
    }
}

/// The processes of the nodes of some clusters.
pub(super) fn processes(clusters: &[Testbed]) -> Processes {
    Processes::new(
        clusters
            .iter()
            .flat_map(|it| &it.nodes)
            .filter_map(|node| node.observer.pid())
            .collect(),
    )
}

/// An engine whose clients use these accounts and connect to the clusters in turn, and the
/// parameters of a load for it.
pub(super) fn clients(
    clusters: &[Testbed],
    numbers: Range<usize>,
    seconds: f64,
) -> anyhow::Result<(Engine, LoadParameters)> {
    let settings = ClientSettings {
        accounts: accounts(numbers.start),
        security: Security::Plain,
        mechanism: Mechanism::ScramSha1,
        managed: false,
        resumes: false,
        ack_request_interval: u32::MAX,
        purpose: Purpose::Session,
        pipelines: false,
    };
    let nodes = 0..clusters[0].nodes.len();
    let addresses: Vec<_> = nodes
        .flat_map(|node| clusters.iter().map(move |it| it.nodes[node].clients))
        .collect();
    let engine = Engine::new(&Targets::of(&addresses), settings.clone(), numbers.len())?;
    let server = processes(clusters);
    Ok((
        engine,
        LoadParameters {
            settings,
            server,
            warm_up_seconds: seconds / 3.0,
            seconds,
            concurrency: 50,
        },
    ))
}

/// Measures pairs in which the first client writes to the second. With two clusters, each pair
/// has a client at each.
pub(super) fn chat(
    clusters: &[Testbed],
    numbers: Range<usize>,
    pace: Pace,
    seconds: f64,
) -> anyhow::Result<Report> {
    let count = numbers.len();
    let (mut engine, parameters) = clients(clusters, numbers, seconds)?;
    let mut chat = Chat::new(parameters, count, pace, MESSAGE_BYTES)
        .one_way()
        .with_quiet_max(QUIET_MAX);
    engine.run(&mut chat)?;
    engine.close();
    let report = chat.report();
    ensure!(
        report.failed == 0,
        "{} clients have failed: {:?}",
        report.failed,
        report.why
    );
    ensure!(
        report.faults == Some(SequenceErrors::default()),
        "messages went wrong: {:?}",
        report.faults
    );
    Ok(report)
}
