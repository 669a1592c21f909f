//! A cut in which an outbox overflows. The nodes run with a small limit.

use std::time::{Duration, Instant};

use muster_testbed::client::BlockingClient;

use super::{Fault, Injection, LONG, large_message, large_number};
use crate::invariants::DELIVERED_ACROSS_SITES;

/// The environment variable that gives all nodes a small outbox.
pub(crate) const SMALL_OUTBOX: (&str, &str) = ("MUSTER_SITES__LINK_BYTES_MAX", "2097152");
/// One sender writes as many bytes as that limit, and its partition has a sixteenth of it.
const MESSAGES: usize = 128;
const MESSAGE_BYTES: usize = 16 * 1024;
/// The time limit for the accepted messages to arrive after the cut.
const ARRIVE_TIME_MAX: Duration = Duration::from_secs(60);

pub(crate) const OUTBOX_FULL: Fault = Fault {
    name: "site-outbox-full",
    description: "a site is cut off until an outbox is full; all nodes of the run have a limit of 2 MiB for each link",
    nodes_min: 1,
    stores: &[],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let site = injection.testbed.site();
    let other = injection.another_site(site);
    let mut sender = injection.log_in(site, 1)?.remove(0);
    let mut receiver = injection.log_in(other, 1)?.remove(0);
    injection.record(|incident, _| incident.has_overflow = true);
    injection.cut_off(site)?;
    let end = Instant::now() + Duration::from_secs_f64(LONG.start);
    for number in 0..MESSAGES {
        sender.send(&large_message(
            &receiver.address,
            "chat",
            number,
            MESSAGE_BYTES,
        ))?;
    }
    let mut refused = Vec::new();
    collect(&mut sender, end, &mut refused)?;
    if refused.is_empty()
        || refused
            .iter()
            .any(|(_, error)| !error.contains("type='wait'"))
    {
        let what = format!(
            "a full outbox must refuse with the type `wait`; the first error is {:?}",
            refused.first()
        );
        injection.record_violation(DELIVERED_ACROSS_SITES, what);
    }
    injection.step(format!(
        "{} of {MESSAGES} large messages were refused",
        refused.len()
    ));
    injection.end_cut()?;
    let deadline = Instant::now() + ARRIVE_TIME_MAX;
    let mut arrived = Vec::new();
    while refused.len() + arrived.len() < MESSAGES && Instant::now() < deadline {
        collect(
            &mut receiver,
            Instant::now() + Duration::from_millis(500),
            &mut arrived,
        )?;
        collect(&mut sender, Instant::now(), &mut refused)?;
    }
    let accepted =
        (0..MESSAGES).filter(|number| refused.iter().all(|(refused, _)| refused != number));
    let accepted: Vec<_> = accepted.collect();
    let arrived: Vec<_> = arrived.iter().map(|it| it.0).collect();
    if accepted != arrived {
        let what =
            format!("an outbox accepted the large messages {accepted:?}, and {arrived:?} arrived");
        injection.record_violation(DELIVERED_ACROSS_SITES, what);
    }
    Ok(())
}

/// Adds the large messages or their errors that arrive before the deadline, each with its number
/// and without its body.
fn collect(
    client: &mut BlockingClient,
    deadline: Instant,
    all: &mut Vec<(usize, String)>,
) -> anyhow::Result<()> {
    while let Some(stanza) = client.next(deadline)? {
        let error = stanza.split_once("<error").map_or("", |(_, error)| error);
        all.extend(large_number(&stanza).map(|number| (number, error.to_owned())));
    }
    Ok(())
}
