//! No fault. All clients are silent, and the harness counts how often some large
//! messages cross each link.

use std::time::Duration;

use anyhow::{bail, ensure};
use muster_testbed::client::BlockingClient;
use muster_testbed::{DOMAIN, SITE_NAMES};

use super::{Fault, Injection, large_message, large_number};
use crate::history::Crossing;

const MESSAGES: usize = 16;
const MESSAGE_BYTES: usize = 16 * 1024;
/// The time limit for the links to become quiet.
const QUIET_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) const CALM: Fault = Fault {
    name: "site-calm",
    description: "nothing breaks; local, remote and room messages are counted on each link while other clients are silent",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.with_sites(|sites| sites.is_paused = true);
    injection.step("nothing breaks, and the traffic on each link is counted");
    // The clients 2k and 2k+1 have their home at site k.
    let mut clients = Vec::new();
    for site in 0..injection.site_count() {
        clients.extend(injection.log_in(site, 2)?);
    }
    let room = format!("counted-{}@conference.{DOMAIN}", injection.now().as_secs());
    for (number, client) in clients.iter_mut().enumerate() {
        client.enter(&room, &format!("n{number}"))?;
        let answer = client.entered()?;
        ensure!(
            !answer.contains("type='error'"),
            "{} could not enter a room: {answer}",
            client.address
        );
        if number == 0 {
            let query = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>";
            client.send(&format!(
                "<iq type='set' id='open' to='{room}'>{query}</iq>"
            ))?;
            client.expect(|stanza| stanza.starts_with("<iq"))?;
        }
    }
    let local = clients[1].address.clone();
    let remote = clients[2].address.clone();
    count(injection, "local messages", &[], || {
        exchange(&mut clients[..2], 0, (&local, "chat"), &[1])
    })?;
    count(injection, "remote messages", &[(0, 1)], || {
        exchange(&mut clients, 0, (&remote, "chat"), &[2])
    })?;
    let all: Vec<_> = (0..clients.len()).collect();
    count(
        injection,
        "room messages",
        &[(1, 0), (0, 1), (0, 2)],
        || exchange(&mut clients, 2, (&room, "groupchat"), &all),
    )?;
    injection.healed();
    injection.with_sites(|sites| sites.is_paused = false);
    Ok(())
}

/// Sends each message to an address with a type, and waits until the receivers have it.
fn exchange(
    clients: &mut [BlockingClient],
    sender: usize,
    (to, kind): (&str, &str),
    receivers: &[usize],
) -> anyhow::Result<()> {
    for number in 0..MESSAGES {
        clients[sender].send(&large_message(to, kind, number, MESSAGE_BYTES))?;
    }
    let is_last = |stanza: &str| large_number(stanza) == Some(MESSAGES - 1);
    receivers
        .iter()
        .try_for_each(|receiver| clients[*receiver].expect(is_last).map(drop))
}

/// Records the traffic that `send` causes in each direction. Its messages must cross the
/// directions in `crossed`.
fn count(
    injection: &mut Injection<'_>,
    what: &str,
    crossed: &[(usize, usize)],
    send: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let before = quiet_counters(injection)?;
    send()?;
    for (before, after) in before.iter().zip(quiet_counters(injection)?) {
        let (from, to) = after.direction;
        let crossing = Crossing {
            what: format!("{what} from {} to {}", SITE_NAMES[from], SITE_NAMES[to]),
            expected: f64::from(u8::from(crossed.contains(&after.direction))),
            bytes: (after.bytes - before.bytes) as f64 / (MESSAGES * MESSAGE_BYTES) as f64,
            entries: (after.entries - before.entries) / MESSAGES as f64,
        };
        injection.with_sites(|sites| sites.crossings.push(crossing));
    }
    Ok(())
}

/// The traffic in one direction so far.
struct Counters {
    direction: (usize, usize),
    bytes: u64,
    entries: f64,
}

/// The counters of all directions, once no site has sent an entry between two readings.
fn quiet_counters(injection: &mut Injection<'_>) -> anyhow::Result<Vec<Counters>> {
    let mut last: Vec<Counters> = Vec::new();
    let why = injection.poll(QUIET_TIME_MAX, |injection| match counters(injection) {
        Ok(now) => {
            let is_quiet = now
                .iter()
                .map(|it| it.entries)
                .eq(last.iter().map(|it| it.entries));
            last = now;
            (!is_quiet).then(|| "the sites keep sending entries".to_owned())
        }
        Err(error) => Some(error.to_string()),
    })?;
    match why {
        Some(why) => bail!("the links are not quiet: {why}"),
        None => Ok(last),
    }
}

fn counters(injection: &Injection<'_>) -> anyhow::Result<Vec<Counters>> {
    let wan = injection.wan()?;
    let mut all = Vec::new();
    for (from, testbed) in injection.testbeds().into_iter().enumerate() {
        let metrics = testbed
            .running()
            .into_iter()
            .map(|node| testbed.nodes[node].observer.metrics());
        let metrics = metrics.collect::<anyhow::Result<Vec<_>>>()?;
        for to in (0..wan.sites()).filter(|to| *to != from) {
            let line = format!(
                "muster_site_entries_sent_total{{site=\"{}\"}}",
                SITE_NAMES[to]
            );
            let entries = metrics
                .iter()
                .filter_map(|metrics| metrics.sum(&line))
                .sum();
            all.push(Counters {
                direction: (from, to),
                bytes: wan.bytes(from, to),
                entries,
            });
        }
    }
    Ok(all)
}
