//! A site works while it is cut off.

use muster_testbed::SITE_NAMES;
use muster_testbed::client::LossCause;

use super::{Invariant, RunConditions, delay, holds, messages_in};
use crate::history::{History, Hold, Kind, SiteHistory};

pub(super) const WORKS_ALONE: Invariant = Invariant {
    name: "cut-off-site-works",
    description: "during a cut, also after a restart, local logins, chats and rooms work and no acknowledgement waits; no backlog ends a stream at home",
    source: "docs/sites.md: a cut-off site keeps working",
    check,
};

fn check(history: &History, conditions: &RunConditions) -> Vec<String> {
    let Some(sites) = &history.sites else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for hold in holds(history).filter(|hold| hold.dead.is_none()) {
        found.extend(
            (0..sites.count).flat_map(|site| delays(history, sites, site, hold, conditions)),
        );
    }
    // `no-session-lost` reports the sessions that have ended. A stream error for an overflow often
    // leaves a session that can be resumed.
    for absence in history
        .disconnections
        .iter()
        .filter(|absence| absence.cause == LossCause::LimitExceeded)
    {
        let client = history.sessions[absence.life].client;
        let is_cut = history
            .incidents
            .iter()
            .rfind(|it| it.from <= absence.from)
            .is_some_and(|it| !it.holds.is_empty());
        if is_cut && sites.placements[client].fixed_site().is_some() {
            found.push(format!(
                "{:.2} s: client {client} was disconnected: {}",
                absence.from.as_secs_f64(),
                absence.why
            ));
        }
    }
    found
}

fn delays(
    history: &History,
    sites: &SiteHistory,
    site: usize,
    hold: &Hold,
    conditions: &RunConditions,
) -> Vec<String> {
    let name = SITE_NAMES[site];
    let messages = messages_in(history, hold);
    let local = |kind: Kind| {
        let local = messages
            .iter()
            .filter(move |it| it.kind == kind && history.fixed_sites_of(it) == Some((site, site)));
        local.map(|message| (message.composed_at, message.arrived_at))
    };
    let sent = messages.iter().filter(|message| {
        sites.placements[message.from].fixed_site() == Some(site)
            && history.homes_of(message).is_some_and(|(_, to)| to != site)
    });
    let logins = history
        .logins
        .iter()
        .filter(|it| hold.time.contains(&it.at) && sites.site_of_node[it.node] == site);
    let logins = logins.map(|login| (login.at, login.took.map(|took| login.at + took)));
    let mut found = vec![
        delay(
            &format!("chats in {name}"),
            local(Kind::Pair),
            hold,
            conditions,
        ),
        delay(
            &format!("room messages in {name}"),
            local(Kind::Room),
            hold,
            conditions,
        ),
        delay(
            &format!("acknowledgements in {name}"),
            sent.map(|it| (it.composed_at, it.acked_at)),
            hold,
            conditions,
        ),
        delay(&format!("logins in {name}"), logins, hold, conditions),
    ];
    // Clients write only to a room that they have entered.
    if sites.local_rooms.values().any(|home| *home == site) && local(Kind::Room).next().is_none() {
        found.push(Some(format!(
            "{:.2} s: nobody is in the local room of {name}",
            hold.time.start.as_secs_f64()
        )));
    }
    found.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Incident, Message};
    use crate::invariants::testing::{at, message, with_sites};

    #[test]
    fn local_messages_and_acknowledgements_must_not_wait_for_the_end_of_a_cut() {
        let found = |homes: [usize; 2], acked, arrived| {
            let acked_at = Some(at(acked));
            let arrived_at = Some(at(arrived));
            let holds = vec![Hold {
                time: at(10)..at(18),
                dead: None,
            }];
            let history = History {
                messages: vec![Message {
                    composed_at: at(11),
                    acked_at,
                    arrived_at,
                    ..message(Kind::Pair)
                }],
                incidents: vec![Incident {
                    holds,
                    ..Incident::default()
                }],
                ..with_sites(&homes)
            };
            check(
                &history,
                &RunConditions {
                    has_only_single_faults: true,
                    latency_max: at(10),
                },
            )
            .len()
        };
        assert_eq!([found([1, 1], 12, 12), found([1, 1], 12, 19)], [0, 1]);
        assert_eq!([found([1, 0], 12, 19), found([1, 0], 19, 19)], [0, 1]);
    }
}
