//! Two sites without a delay between them: messages, a room, logins at the other site, and a move.

use std::time::Duration;

use anyhow::ensure;
use muster_testbed::client::{Accounts, BlockingClient};
use muster_testbed::{
    SITE_NAMES, Store, Testbed, TestbedConfig, Wan, join_sites, wait_until_linked,
};

use super::events::Pairs;
use crate::wide::Feature;
use crate::wide::api::repeat;
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::{PASSWORD, User, body};
use crate::wide::server::{DOMAIN, Kind, ROOMS, xep0227};

/// The occupants of the room at the second site.
const OCCUPANTS: usize = 10;
/// The archive of the moving account has this multiple of the size.
const ARCHIVE_FACTOR: usize = 5;
const LINK_TIME_MAX: Duration = Duration::from_secs(60);
/// The rate limits of an account that these operations would reach.
const LIFTED_LIMITS: [&str; 3] = [
    "WORK_PER_MINUTE_MAX",
    "SENT_BYTES_PER_MINUTE_MAX",
    "SENT_BYTES_PER_DAY_MAX",
];

pub(super) const FEATURES: &[Feature] = &[Feature {
    name: "sites",
    size: 200,
    unit: "messages",
    runs_on: Kind::is_muster,
    run: sites,
}];

/// The configuration of a further cluster with the store and the nodes of the measured server.
pub(super) fn testbed_config(bench: &Bench<'_>, role: &str) -> TestbedConfig {
    let subject = &bench.server.subject;
    let lifted = |key| (format!("MUSTER_LIMITS__{key}"), "1000000000".to_owned());
    TestbedConfig {
        muster: subject.program.clone(),
        other: None,
        directory: bench.path(role),
        nodes: subject.kind.nodes().into(),
        spare: 0,
        store: match subject.kind {
            Kind::Sqlite => Store::Sqlite,
            Kind::Redis => Store::Redis,
            _ => Store::Postgres,
        },
        has_directory: false,
        environment: LIFTED_LIMITS.map(lifted).into(),
        domain: DOMAIN,
        peer: None,
        site: None,
        is_measured: true,
        is_rate_limited: false,
    }
}

fn sites(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let config = testbed_config(bench, "clusters");
    let wan = Wan::open(2)?;
    let start = |index| Testbed::start(config.for_site(index, &wan)?, &Accounts::default(), &[]);
    let sites = [start(0)?, start(1)?];
    join_sites(&sites, &wan)?;

    let [sender, neighbour, traveller] =
        ["sender", "neighbour", "traveller"].map(|it| bench.address(it));
    let remote = bench.addresses("remote", OCCUPANTS);
    let messages = size * ARCHIVE_FACTOR;
    let mover = User::new(bench.address("mover")).with_archive(messages, &remote);
    let local = [&sender, &neighbour, &traveller].map(User::new);
    import(
        &sites[0],
        &[&local[..], std::slice::from_ref(&mover)].concat(),
    )?;
    import(&sites[1], &remote.iter().map(User::new).collect::<Vec<_>>())?;
    wait_until_linked(&sites, LINK_TIME_MAX)?;
    bench.calibrate_beside(2)?;

    let log_in = |site: usize, address: &str| {
        let node = sites[site].nodes[0].clients;
        anyhow::Ok(bench.adopt(BlockingClient::log_in(node, address, PASSWORD)?))
    };
    for (operation, site, receiver) in [
        ("messages within a site", 0, &neighbour),
        ("messages to the other site", 1, &remote[0]),
    ] {
        let mut pairs = Pairs::new(vec![log_in(0, &sender)?], vec![log_in(site, receiver)?])?;
        bench.time(operation, || pairs.chat(size));
    }

    let occupants: anyhow::Result<_> = remote.iter().map(|it| log_in(1, it)).collect();
    time_room(bench, log_in(0, &sender)?, occupants?, size.div_ceil(2))?;

    for (operation, site) in [
        ("a tenth as many logins at home", 0),
        ("these logins at the other site", 1),
    ] {
        let visit = || log_in(site, &traveller)?.go_online();
        bench.time(operation, || repeat(size.div_ceil(10), visit));
    }

    bench.time("move an archive of five times as many", || {
        let words = ["site", "move", &mover.address, SITE_NAMES[1]];
        bench.execute(sites[0].nodes[0].command(&words))?;

        let count = "<query xmlns='urn:xmpp:mam:2'>\
            <set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set></query>";
        let answer = log_in(1, &mover.address)?.set("", count)?;
        ensure_count(&answer, &format!("<count>{messages}</count>"), 1)
    });
    Ok(())
}

/// The author creates a room at the first site, and the occupants enter it from the second.
fn time_room(
    bench: &Bench<'_>,
    author: Client,
    mut occupants: Vec<Client>,
    messages: usize,
) -> anyhow::Result<()> {
    let room = format!("{}@{ROOMS}", bench.name("room"));
    occupants.insert(0, author);
    for (number, client) in occupants.iter_mut().enumerate() {
        client.send(&format!(
            "<presence to='{room}/nick{number}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        ))?;
        let own = client.expect("code='110'")?;
        ensure!(own.contains("code='201'") == (number == 0), "{own}");
        if number == 0 {
            let instant = "<query xmlns='http://jabber.org/protocol/muc#owner'>\
                <x xmlns='jabber:x:data' type='submit'/></query>";
            client.set(&room, instant)?;
        }
    }

    bench.time("half as many in a room with 10 remote occupants", || {
        (0..messages).try_for_each(|number| {
            let body = body(number);
            let message =
                format!("<message to='{room}' type='groupchat'><body>{body}</body></message>");
            occupants[0].send(&message)?;
            let receive = |client: &mut Client| client.expect(&body).map(drop);
            occupants.iter_mut().try_for_each(receive)
        })
    });
    Ok(())
}

fn import(site: &Testbed, users: &[User]) -> anyhow::Result<()> {
    let file = site.directory().join("seed.xml");
    std::fs::write(&file, xep0227(users)?)?;
    site.nodes[0]
        .run(&["import", &file.to_string_lossy()])
        .map(drop)
}
