//! Muster, started with `muster up`, its accounts imported.

use std::path::Path;
use std::process::{Command, Stdio};

use muster_dev::postgres::Postgres;
use muster_testbed::client::Accounts;
use muster_testbed::measure::Processes;

use super::super::DOMAIN;
use super::{Kind, Server, ServerEnvironment, ServerHandle, version};
use crate::nodes::Nodes;

/// The clients that read archives read much more than people do.
const WORK: (&str, &str) = ("MUSTER_LIMITS__WORK_PER_MINUTE_MAX", "1000000000");
/// The load between two domains is above the limits for remote domains.
const STANZAS: (&str, &str) = ("MUSTER_FEDERATION__STANZAS_PER_MINUTE_MAX", "1000000000");
const BYTES: (&str, &str) = ("MUSTER_FEDERATION__BYTES_PER_MINUTE_MAX", "1000000000000");
/// Benchmarks start their nodes with `--no-rate-limits`. This setting restores the default for the
/// STARTTLS listener.
const ADDRESS_LIMITS: (&str, &str) = ("MUSTER_LISTENER__0__RATE_LIMITED", "true");
/// A node has at most one core. It would start a worker for each core that it sees.
const ONE_WORKER: (&str, &str) = ("MUSTER_NODE__THREADS", "1");

pub(super) fn start(
    kind: Kind,
    directory: &Path,
    testbed: &ServerEnvironment,
    database: Option<&Postgres>,
    fresh: bool,
) -> anyhow::Result<Server> {
    let url = database.map(|database| format!("postgres://muster@{}/postgres", database.address));
    let mut settings = match kind {
        _ if testbed.has_all_cores => vec![ADDRESS_LIMITS],
        _ if kind.is_for_real_use() => vec![ADDRESS_LIMITS, ONE_WORKER],
        Kind::MusterMam => vec![WORK],
        _ => vec![WORK, ("MUSTER_ARCHIVE__DEFAULT", "never")],
    };
    if let Some(url) = &url {
        settings.extend([
            ("MUSTER_STORAGE__KIND", "postgres"),
            ("MUSTER_STORAGE__URL", url),
        ]);
    }
    let count = kind.nodes().into();
    let nodes = Nodes::start_with(
        &testbed.muster,
        directory,
        count,
        DOMAIN,
        &settings,
        &["--components", "relay"],
    )?;
    if fresh {
        eprintln!(
            "{}: making {} accounts",
            kind.name(),
            testbed.accounts_of(kind)
        );
        Nodes::import(
            &testbed.muster,
            directory,
            &testbed.accounts,
            testbed.accounts_of(kind),
        )?;
    }
    Ok(Server {
        kind,
        version: version(&testbed.muster.to_string_lossy(), &["--version"]),
        component: Some((nodes.component, nodes.component_secret()?)),
        plain: nodes.plain.clone(),
        starttls: nodes.starttls.clone(),
        direct: nodes.direct.clone(),
        websockets: nodes.websockets.clone(),
        processes: Processes::new(nodes.pids.clone()),
        stop: ServerHandle::Muster(vec![nodes]),
        database: None,
    })
}

/// The domain of the second server.
pub(super) const OTHER_DOMAIN: &str = "other.localhost";

/// One node with many domains. Every second account is in the domain that is added last.
pub(super) fn start_hosted(
    directory: &Path,
    testbed: &ServerEnvironment,
    fresh: bool,
) -> anyhow::Result<Server> {
    let server = start(Kind::MusterHosted, directory, testbed, None, false)?;
    if fresh {
        eprintln!("muster-hosted: adding {} domains", testbed.domains);
        let names = (2..testbed.domains).map(|number| format!("d{number}.localhost"));
        let mut add = Command::new(&testbed.muster);
        add.args(["domain", "add"])
            .args(names)
            .arg(OTHER_DOMAIN)
            .stdout(Stdio::null());
        add.args(["--accounts-max", "100000000"]);
        let status = add
            .arg("--config")
            .arg(directory.join("node-0/muster.toml"))
            .status()?;
        anyhow::ensure!(status.success(), "`muster domain add` failed");
        Nodes::import(
            &testbed.muster,
            directory,
            &server.accounts(testbed),
            testbed.accounts_count,
        )?;
    }
    Ok(server)
}

/// Two domains with one node each, which reach each other without DNS.
pub(super) fn start_domains(
    directory: &Path,
    testbed: &ServerEnvironment,
    fresh: bool,
) -> anyhow::Result<Server> {
    let first = Nodes::free_ports_for_two()?;
    let settings = [WORK, STANZAS, BYTES, ("MUSTER_ARCHIVE__DEFAULT", "never")];
    let mut clusters = Vec::new();
    for (domain, other, port, other_port) in [
        (DOMAIN, OTHER_DOMAIN, first.0, first.1),
        (OTHER_DOMAIN, DOMAIN, first.1, first.0),
    ] {
        let directory = directory.join(domain);
        let peer = format!("{other}=127.0.0.1:{}", other_port + SERVER);
        std::fs::create_dir_all(&directory)?;
        let more = ["--port", &port.to_string(), "--peers", &peer];
        clusters.push(Nodes::start_with(
            &testbed.muster,
            &directory,
            1,
            domain,
            &settings,
            &more,
        )?);
        if fresh {
            let accounts = Accounts {
                domain: domain.into(),
                ..testbed.accounts.clone()
            };
            Nodes::import(
                &testbed.muster,
                &directory,
                &accounts,
                testbed.accounts_count,
            )?;
        }
    }
    let all = |addresses: fn(&Nodes) -> &Vec<std::net::SocketAddr>| {
        clusters
            .iter()
            .flat_map(|nodes| addresses(nodes).clone())
            .collect()
    };
    Ok(Server {
        kind: Kind::MusterDomains,
        version: version(&testbed.muster.to_string_lossy(), &["--version"]),
        component: None,
        plain: all(|nodes| &nodes.plain),
        starttls: all(|nodes| &nodes.starttls),
        direct: all(|nodes| &nodes.direct),
        websockets: all(|nodes| &nodes.websockets),
        processes: Processes::new(
            clusters
                .iter()
                .flat_map(|nodes| nodes.pids.clone())
                .collect(),
        ),
        stop: ServerHandle::Muster(clusters),
        database: None,
    })
}

/// Where a node listens for other servers, counted from its first port.
const SERVER: u16 = 7;
