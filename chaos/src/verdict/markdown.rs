//! The verdict as a Markdown page.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use muster_testbed::{SITE_NAMES, round_trip};

use super::Finding;
use super::figures::{FaultImpact, availability, quantile};
use crate::history::{Disconnection, History, Incident, Message, SiteHistory};
use crate::trial::Plan;

/// Violations of one invariant that are shown.
const SHOWN_MAX: usize = 5;

/// Writes the page.
pub(super) fn page(
    plan: &Plan,
    history: &History,
    findings: &[Finding],
    impact: &BTreeMap<&'static str, FaultImpact>,
    longest: &[&Disconnection],
) -> String {
    let mut page = String::new();
    let failed = findings.iter().filter(|finding| finding.count > 0).count();
    let verdict = match failed {
        0 => "everything held".to_owned(),
        1 => "one promise was broken".to_owned(),
        more => format!("{more} promises were broken"),
    };
    let _ = writeln!(page, "# Chaos: {verdict}\n");
    let faults = plan.faults.join(", ");
    let loads = plan.loads.join(", ");
    let _ = writeln!(
        page,
        "Seed {}, {} nodes, {:?}, {} minutes of {faults}, under {loads}.\n",
        plan.seed, plan.nodes, plan.store, plan.minutes
    );
    if let Some(sites) = &history.sites {
        describe_sites(&mut page, history, sites);
    }
    let acked = history
        .messages
        .iter()
        .filter(|message| message.acked_at.is_some())
        .count();
    let (all, prompt) = availability(history)
        .iter()
        .fold((0, 0), |(all, prompt), (_, more, more_prompt)| {
            (all + more, prompt + more_prompt)
        });
    let _ = writeln!(
        page,
        "{} messages, {acked} acknowledged; {} arrivals. {} sessions were resumed, {} were not. Of the messages between {}pairs \
         {:.2} % arrived within a second.\n",
        history.messages.len(),
        history.receipts.len(),
        history.disconnections.len(),
        history.failed_resumptions.len(),
        if history.sites.is_some() {
            "local "
        } else {
            ""
        },
        100.0 * prompt as f64 / (all as f64).max(1.0)
    );
    page.push_str("![Availability](availability.svg)\n\n## What was promised\n\n| | promise | source |\n|---|---|---|\n");
    for finding in findings {
        let mark = match finding.count {
            0 => "held".to_owned(),
            count => format!("**broken {count} times**"),
        };
        let _ = writeln!(
            page,
            "| {mark} | {}: {} | {} |",
            finding.invariant, finding.what, finding.source
        );
    }
    page.push_str("\n## What was felt\n\nSeconds. *Served after*: users who stayed connected, the longest that a message took. \
        *Resumed after*: from the loss of a connection.\n\n\
        | fault | times | served after p50 / p99 / max | resumed after p50 / p99 / max | whole again p50 / max |\n|---|---|---|---|---|\n");
    for (fault, impact) in impact {
        let three = |values: &[f64]| {
            [0.5, 0.99, 1.0]
                .map(|part| seconds(quantile(values, part)))
                .join(" / ")
        };
        let two = [0.5, 1.0]
            .map(|part| seconds(quantile(&impact.whole_after, part)))
            .join(" / ");
        let waited = three(&impact.waited);
        let resumed = three(&impact.resumed_after);
        let _ = writeln!(
            page,
            "| {fault} | {} | {waited} | {resumed} | {two} |",
            impact.times
        );
    }
    page.push_str("\n![Time to resume](resumption.svg)\n");
    waited_longest(&mut page, history, longest);
    broken(&mut page, findings);
    page.push_str("\n## What was done\n\n| from | fault | what |\n|---|---|---|\n");
    for incident in &history.incidents {
        let steps: Vec<_> = incident
            .steps
            .iter()
            .map(|step| format!("{:.2} {}", step.at.as_secs_f64(), step.what))
            .collect();
        let from = incident.from.as_secs_f64();
        let _ = writeln!(
            page,
            "| {from:.2} | {} | {} |",
            incident.fault,
            steps.join("; ")
        );
    }
    page
}

/// The sites, the traffic between them, and the sessions that faults were permitted to end.
fn describe_sites(page: &mut String, history: &History, sites: &SiteHistory) {
    let names = &SITE_NAMES[..sites.count];
    let trip = |to: usize| format!("{} ms to {}", round_trip(0, to).as_millis(), names[to]);
    let trips: Vec<_> = (1..sites.count).map(trip).collect();
    let is_remote = |message: &&Message| {
        history
            .homes_of(message)
            .is_some_and(|(from, to)| from != to)
    };
    let count = |is: fn(&&Incident) -> bool| history.incidents.iter().filter(is).count();
    let _ = writeln!(
        page,
        "The sites are {}. The last one is a single node on SQLite. Round trips take {}. {} messages went to another site, and {} of all \
         messages were refused with an error. Faults: {}. Deaths of a whole site: {}. Moves: {}. The deaths and moves \
         ended {} sessions, which is permitted. *Served after* describes the pairs within one site.\n",
        names.join(", "),
        trips.join(" and "),
        history.messages.iter().filter(is_remote).count(),
        history
            .messages
            .iter()
            .filter(|message| message.refused_at.is_some())
            .count(),
        history.incidents.len(),
        count(|incident| incident.site_death.is_some()),
        count(|incident| incident.moved.is_some()),
        history
            .failed_resumptions
            .iter()
            .filter(|failure| history.may_lose_session(failure))
            .count(),
    );
}

fn waited_longest(page: &mut String, history: &History, longest: &[&Disconnection]) {
    page.push_str("\n## Who was away longest\n\n| from | seconds | client | left | why | found | tried before |\n|---|---|---|---|---|---|---|\n");
    for absence in longest {
        let from = absence.from.as_secs_f64();
        let took = (absence.to - absence.from).as_secs_f64();
        let client = history.sessions[absence.life].client;
        let Disconnection {
            left,
            found,
            why,
            tried,
            ..
        } = absence;
        let more = tried
            .len()
            .checked_sub(SHOWN_MAX)
            .filter(|more| *more > 0)
            .map(|more| format!("{more} more"));
        let tried: Vec<_> = tried.iter().take(SHOWN_MAX).cloned().chain(more).collect();
        let why = without_tags(why);
        let tried = without_tags(&tried.join("; "));
        let left = history.node_name(*left);
        let found = history.node_name(*found);
        let _ = writeln!(
            page,
            "| {from:.2} | {took:.2} | {client} | {left} | {why} | {found} | {tried} |"
        );
    }
}

/// The text of an element without its markup.
fn without_tags(text: &str) -> String {
    text.split('<')
        .map(|part| part.split_once('>').map_or(part, |(_, text)| text))
        .collect()
}

fn broken(page: &mut String, findings: &[Finding]) {
    for finding in findings.iter().filter(|finding| finding.count > 0) {
        let _ = writeln!(page, "\n## Broken: {}\n", finding.invariant);
        for violation in finding.violations.iter().take(SHOWN_MAX) {
            let _ = writeln!(page, "- {violation}");
        }
    }
}

fn seconds(value: Option<f64>) -> String {
    value.map_or("–".to_owned(), |value| format!("{value:.2}"))
}
