//! Makes the subscribers of a room agree with its affiliations, which ejabberd does not demand.

use std::collections::HashMap;

use crate::collector::skipped;
use crate::model::{Affiliation, Damage, Record, Room, Subscriber};

/// Completes the subscribers of a room, and returns the reports. As in ejabberd, the rows of a
/// table replace an older list among the room's options.
pub fn complete(room: &mut Room, rows: Vec<Subscriber>) -> Vec<Record> {
    if !rows.is_empty() {
        room.subscribers = rows;
    }
    if room.subscribers.is_empty() {
        return Vec::new();
    }
    room.subscribers.sort();
    room.subscribers.dedup_by(|a, b| a.jid == b.jid);

    let is_set = |field| room.config.get(field).is_some_and(|it| *it == ["1"]);
    let is_members_only = is_set("muc#roomconfig_membersonly");
    let is_allowed = is_set("allow_subscription");
    let pairs = room.affiliations.iter();
    let affiliations: HashMap<_, _> = pairs.map(|it| (&*it.jid, &*it.affiliation)).collect();
    let mut reports = Vec::new();
    let mut report = |what: &str, reason| {
        reports.push(skipped(Damage::None, what, &room.address, reason));
    };

    let mut members = Vec::new();
    room.subscribers.retain(|Subscriber { jid, .. }| {
        let domain = jid.split_once('@').map_or(&**jid, |(_, domain)| domain);
        let affiliation = affiliations.get(&**jid).or(affiliations.get(domain));
        if affiliation == Some(&"outcast") {
            report(&format!("subscription of {jid}"), "The user is banned.");
            return false;
        }
        if affiliation.is_none() && is_members_only {
            let reason = "The room is members-only, so its subscriber becomes a member.";
            report(&format!("affiliation none of {jid}"), reason);
            members.push(Affiliation {
                jid: jid.clone(),
                affiliation: "member".to_owned(),
                reason: None,
            });
        }
        true
    });

    if !is_allowed && !room.subscribers.is_empty() {
        let reason = "The room has subscribers, so it allows subscriptions in Muster.";
        report("setting allow_subscription", reason);
    }
    room.affiliations.extend(members);
    reports
}
