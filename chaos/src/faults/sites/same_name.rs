//! Two sites create an account or a room of one name at the same time.

use std::time::Duration;

use muster_testbed::client::BlockingClient;
use muster_testbed::{DOMAIN, SITE_NAMES};
use rand::RngExt;

use super::{Fault, Injection};
use crate::invariants::ONE_HOME;

/// The time limit for the record of a new account to reach all sites.
const RECORD_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) const SAME_NAME: Fault = Fault {
    name: "site-same-name",
    description: "two sites create accounts and rooms of the same name at the same time, also during a cut",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let one = injection.testbed.site();
    let sites = [one, injection.another_site(one)];
    let name = format!("contested-{:08x}", injection.rng.random::<u32>());
    injection.step(format!(
        "{} and {} create the same names",
        SITE_NAMES[sites[0]], SITE_NAMES[sites[1]]
    ));
    // Each site is the registrar of one name.
    for prefix in &SITE_NAMES[..injection.site_count()] {
        let account = format!("{prefix}-{name}@{DOMAIN}");
        let winners = create_accounts(injection, &account, &sites);
        check_account(injection, &account, &winners)?;
        create_rooms(
            injection,
            &format!("{prefix}-{name}@conference.{DOMAIN}"),
            sites,
        )?;
    }
    injection.cut_off(one)?;
    let account = format!("{}-{name}-in-a-cut@{DOMAIN}", SITE_NAMES[one]);
    let mut winners = create_accounts(injection, &account, &sites);
    injection.end_cut()?;
    injection.wait_until_sites_converge()?;
    winners.extend(create_accounts(injection, &account, &sites[1..]));
    check_account(injection, &account, &winners)
}

/// The password that a site gives to a contested account.
fn password(site: usize) -> String {
    format!("the password from {}", SITE_NAMES[site])
}

/// Creates an account at these sites at the same time, and returns those that report success.
fn create_accounts(injection: &Injection<'_>, account: &str, sites: &[usize]) -> Vec<usize> {
    let testbeds = injection.testbeds();
    std::thread::scope(|scope| {
        let start = |site: &usize| {
            let (site, node) = (*site, &testbeds[*site].nodes[0].observer);
            scope.spawn(move || {
                matches!(node.create_account(account, &password(site)), Ok(200..300))
                    .then_some(site)
            })
        };
        let threads: Vec<_> = sites.iter().map(start).collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().ok().flatten())
            .collect()
    })
}

/// Exactly one site must have created the account, and its password must work at all sites.
fn check_account(
    injection: &mut Injection<'_>,
    account: &str,
    winners: &[usize],
) -> anyhow::Result<()> {
    let [winner] = *winners else {
        injection.record_violation(
            ONE_HOME,
            format!("{} sites have created {account}", winners.len()),
        );
        return Ok(());
    };
    let nodes: Vec<_> = injection
        .testbeds()
        .iter()
        .map(|site| site.nodes[0].clients)
        .collect();
    let refusal = |node: &_| BlockingClient::log_in(*node, account, &password(winner)).err();
    let why = injection.poll(RECORD_TIME_MAX, |_| {
        nodes.iter().find_map(refusal).map(|why| format!("{why:#}"))
    })?;
    if let Some(why) = why {
        injection.record_violation(ONE_HOME, why);
    }
    Ok(())
}

/// Clients of two sites enter a new room at the same time. Only one of them may become its creator
/// (XEP-0045 §10.1.1).
fn create_rooms(injection: &Injection<'_>, room: &str, sites: [usize; 2]) -> anyhow::Result<()> {
    let mut clients = injection.log_in(sites[0], 1)?;
    clients.extend(injection.log_in(sites[1], 1)?);
    for (client, site) in clients.iter_mut().zip(sites) {
        client.enter(room, SITE_NAMES[site])?;
    }
    let answers = clients
        .iter_mut()
        .map(BlockingClient::entered)
        .collect::<anyhow::Result<Vec<_>>>()?;
    let creators = answers
        .iter()
        .filter(|answer| answer.contains("code='201'"))
        .count();
    if creators != 1 {
        injection.record_violation(
            ONE_HOME,
            format!("{creators} sites have created {room}: {answers:?}"),
        );
    }
    Ok(())
}
