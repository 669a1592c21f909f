//! The sites of a development cluster: their network, and the commands that join them.

use std::fmt::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use muster_demo::network::{self, Layout, Link, Network};
use muster_demo::processes::{DEMO_USERS, NETWORK_COMMAND};
use muster_demo::shell;
use serde::Deserialize;

use super::files::write_public;
use super::nodes::Nodes;
use super::plan::Plan;
use super::server::{Server, api_path};

/// The file in the directory of a site that says that the site has joined.
const JOINED_FILE: &str = "joined";
/// The time in which all links must come up.
const LINKS_TIME_MAX: Duration = Duration::from_secs(90);

/// The first two sites are neighbours, and all others are far from every site.
pub(super) fn round_trip_ms(one: &Plan, other: &Plan) -> u64 {
    if one.site.max(other.site) < 2 {
        80
    } else {
        150
    }
}

/// Starts the process that carries the links.
pub(super) fn start_network(plans: &[Plan], nodes: &mut Nodes) -> Result<()> {
    let [first, _, ..] = plans else { return Ok(()) };
    let link = |from: &Plan, to: &Plan| Link {
        from: from.name(),
        to: to.name(),
        listen: from.proxy_to(to.site),
        targets: to.nodes.iter().map(|node| node.site).collect(),
        round_trip_ms: round_trip_ms(from, to),
    };
    let pairs = plans
        .iter()
        .flat_map(|from| plans.iter().map(move |to| (from, to)));
    let links = pairs
        .filter(|(from, to)| from.site != to.site)
        .map(|(from, to)| link(from, to))
        .collect();
    let sites = plans
        .iter()
        .map(|plan| (plan.name(), plan.first().http.port()))
        .collect();
    let network = Network(first.root.join(network::DIRECTORY));
    network.create(&Layout { sites, links })?;
    let mut command = Command::new(shell::program());
    command.arg(NETWORK_COMMAND).current_dir(&network.0);
    nodes.spawn("the network", &network.0, command)
}

/// The keys that a node of a site needs.
pub(super) fn settings(plan: &Plan, listen: std::net::SocketAddr) -> String {
    if !plan.has_sites() {
        return String::new();
    }
    let mut text = format!(
        "[auth]\nsecret_file = \"../../auth.secret\"\n\n[sites]\nlisten = \"{listen}\"\n\n[sites.addresses]\n"
    );
    for site in plan.other_sites() {
        let _ = writeln!(
            text,
            "{}{site} = [\"{}\"]",
            network::SITE_PREFIX,
            plan.proxy_to(site)
        );
    }
    text
}

/// Whether any site still has to join.
pub(super) fn needs_join(plans: &[Plan]) -> bool {
    plans
        .iter()
        .any(|plan| plan.has_sites() && !plan.dir.join(JOINED_FILE).exists())
}

/// Joins the running sites with the commands of an operator.
pub(super) fn join(server: &dyn Server, plans: &[Plan]) -> Result<()> {
    let [primary, _, ..] = plans else {
        return Ok(());
    };
    for plan in plans
        .iter()
        .filter(|plan| !plan.dir.join(JOINED_FILE).exists())
    {
        // An earlier start may have ended before it wrote the file.
        if status(server, plan)?.me.is_none() {
            let addresses = plan
                .nodes
                .iter()
                .flat_map(|node| ["--address".into(), node.site.to_string()]);
            let verb = if plan.site == 0 { "init" } else { "add" };
            let arguments: Vec<_> = [verb.into(), plan.name()]
                .into_iter()
                .chain(addresses)
                .collect();
            let output = run(primary, &arguments)?;
            if plan.site > 0 {
                run(
                    plan,
                    &[
                        "join".into(),
                        output.lines().last().unwrap_or_default().into(),
                    ],
                )?;
            }
        }
        write_public(&plan.dir.join(JOINED_FILE), b"")?;
    }
    Ok(())
}

/// Runs `muster site …` at the first node of a site, and returns its output.
fn run(plan: &Plan, arguments: &[String]) -> Result<String> {
    let mut command = Command::new(shell::program());
    command
        .arg("site")
        .args(arguments)
        .env("MUSTER_CONFIG", plan.first().directory.join("muster.toml"));
    let output = command.output()?;
    if !output.status.success() {
        let verb = arguments.first().map_or("", String::as_str);
        let why = String::from_utf8_lossy(&output.stderr);
        bail!(
            "`muster site {verb}` has failed at {}: {}",
            plan.name(),
            why.trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The members of the response to `GET /sites` that `muster up` needs.
#[derive(Deserialize)]
struct SitesStatus {
    /// The name of the site, if the cluster is one.
    me: Option<String>,
    sites: Vec<SiteStatus>,
}

#[derive(Deserialize)]
struct SiteStatus {
    name: String,
    link: Option<String>,
    round_trip_ms: Option<f64>,
    reason: Option<String>,
}

impl SiteStatus {
    fn is_measured(&self) -> bool {
        self.link.as_deref() == Some("up") && self.round_trip_ms.is_some()
    }
}

fn status(server: &dyn Server, plan: &Plan) -> Result<SitesStatus> {
    let response = plan.first().call(server, "GET", "/sites", None)?;
    let status = response.map_err(|(_, why)| anyhow!(why))?;
    Ok(serde_json::from_value(status)?)
}

/// Waits until the synchronisation with the directory has created romeo and juliet at their homes.
pub(super) async fn wait_for_directory(server: &dyn Server, plans: &[Plan]) -> Result<()> {
    let deadline = Instant::now() + LINKS_TIME_MAX;
    for (plan, name) in plans.iter().filter(|plan| plan.has_sites()).zip(DEMO_USERS) {
        let path = api_path("accounts", &format!("{name}@{}", plan.domain));
        while let Err((_, why)) = plan.first().call(server, "GET", &path, None)? {
            // A developer may have removed the user from the directory.
            if Instant::now() > deadline {
                say!(
                    "The directory has not created {name} at {}: {why}",
                    plan.name()
                );
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

/// Waits until every site has measured its links to the other started sites.
pub(super) async fn wait_for_links(
    server: &dyn Server,
    plans: &[Plan],
    nodes: &mut Nodes,
) -> Result<()> {
    let deadline = Instant::now() + LINKS_TIME_MAX;
    for (plan, other) in plans
        .iter()
        .flat_map(|plan| plan.other_sites().map(move |other| (plan, other)))
    {
        let name = format!("{}{other}", network::SITE_PREFIX);
        loop {
            let status = status(server, plan)?;
            let site = status.sites.iter().find(|site| site.name == name);
            if site.is_some_and(SiteStatus::is_measured) {
                break;
            }
            nodes.check()?;
            if Instant::now() > deadline {
                let why = site
                    .and_then(|site| site.reason.as_deref())
                    .unwrap_or("no answer");
                let log = plan.first().directory.join("log");
                bail!(
                    "{} has no link to {name} ({why}); see {}",
                    plan.name(),
                    log.display()
                );
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}
