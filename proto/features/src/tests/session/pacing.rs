//! Flow control for probes, joins and queries of archives: everything is delayed,
//! and nothing is lost.

use std::collections::BTreeSet;

use muster_proto::machine::{Input, Order, ToSocket};
use muster_proto::ns;
use muster_proto::session::roster::ROSTER;
use muster_proto::session::{REPORT_ID, SmEvent};
use muster_proto::stanza::{Facts, Kind, PresenceType};
use muster_proto::store::Write;

use super::{JULIET, ROMEO, hears};
use crate::testing::{Client, World};

const CONTACTS: usize = 500;

/// Romeo is bound and subscribed to many contacts on another server.
fn popular(world: &mut World) -> Client {
    let roster = ROSTER.key("romeo@montague.lit");
    let contact = |number| {
        Write::SetField(
            roster.clone(),
            format!("c{number}@denmark.lit"),
            br#"{"to":true}"#.to_vec(),
        )
    };
    world
        .store
        .write(&(0..CONTACTS).map(contact).collect::<Vec<_>>())
        .unwrap();
    world.bind(ROMEO)
}

/// The receivers of the stanzas that have left the server since the last call.
fn receivers(world: &mut World) -> Vec<String> {
    world
        .outside
        .drain(..)
        .map(|stanza| stanza.to.as_ref().unwrap().to_string())
        .collect()
}

fn join(room: usize) -> String {
    format!(
        "<presence to='r{room}@chat.denmark.lit/R'><x xmlns='{}'/></presence>",
        ns::MUC
    )
}

/// A room of another server ends its greeting with a subject of this size.
fn greet(world: &mut World, room: usize, bytes: usize) {
    let subject = format!("<subject>{}</subject>", "x".repeat(bytes));
    world.arrives(&format!(
        "<message from='r{room}@chat.denmark.lit' to='{ROMEO}' type='groupchat'>{subject}</message>"
    ));
}

#[test]
fn contacts_who_do_not_answer_are_probed_once_in_windows() {
    let mut world = crate::testing::new_world();
    let romeo = popular(&mut world);
    world.says(romeo, "<presence/>");
    let mut probed = BTreeSet::new();
    for count in [240, 240, 20, 0] {
        assert!(
            world
                .outside
                .iter()
                .all(|probe| probe.kind == Kind::Presence(PresenceType::Probe))
        );
        let window = receivers(&mut world);
        assert_eq!(window.len(), count);
        probed.extend(window);
        world.wait(1);
    }
    assert_eq!(probed.len(), CONTACTS);
}

#[test]
fn probes_wait_for_a_disconnected_client_and_end_when_it_is_unavailable() {
    let mut world = crate::testing::new_world();
    let romeo = popular(&mut world);
    let (id, _) = world.enables(romeo, true, None);
    world.says(romeo, "<presence/>");
    assert_eq!(receivers(&mut world).len(), 240);
    world.leaves(romeo);
    world.wait(5);
    assert_eq!(
        receivers(&mut world).len(),
        0,
        "the answers would end a disconnected session"
    );
    let romeo = world.resumes("romeo@montague.lit", &id.unwrap(), 0);
    assert_eq!(receivers(&mut world).len(), 240);
    world.says(romeo, "<presence type='unavailable'/>");
    world.wait(5);
    assert_eq!(receivers(&mut world).len(), 0);
}

#[test]
fn joins_wait_until_the_client_has_read_the_earlier_rooms() {
    for is_managed in [false, true] {
        let mut world = crate::testing::new_world();
        world.options.limits.resume_queue_bytes_max = 1024 * 1024;
        let romeo = world.enter(ROMEO);
        if is_managed {
            drop(world.enables(romeo, true, None))
        } else {
            world.stops_reading(romeo)
        }
        for room in 0..20 {
            world.says(romeo, &join(room));
        }
        assert_eq!(receivers(&mut world).len(), 12);
        greet(&mut world, 0, 140_000);
        assert_eq!(receivers(&mut world), ["r12@chat.denmark.lit/R"]);
        greet(&mut world, 1, 140_000);
        world.wait(10);
        assert_eq!(receivers(&mut world).len(), 0);
        if is_managed {
            world.acks(romeo, 2)
        } else {
            assert!(
                world
                    .takes(romeo)
                    .contains(&ToSocket::ReportWritten(REPORT_ID))
            );
            world.handle_sm_event(romeo, SmEvent::Written(REPORT_ID));
        }
        assert_eq!(receivers(&mut world).len(), 7);
    }
}

#[test]
fn no_stanza_overtakes_the_join_of_its_room() {
    let room = "r13@chat.denmark.lit";
    let seat = "r13@chat.denmark.lit/R";
    let earlier = "r12@chat.denmark.lit/R";
    let other = "hamlet@denmark.lit";
    let ping = |to| {
        format!(
            "<iq type='get' id='p' to='{to}'><ping xmlns='{}'/></iq>",
            ns::PING
        )
    };
    let message =
        |to, kind| format!("<message to='{to}' type='{kind}'><body>Hist!</body></message>");
    for (stanza, at_once, later) in [
        (message(room, "groupchat"), vec![seat, room], vec![earlier]),
        (message(other, "chat"), vec![other], vec![earlier, seat]),
        (ping(room), vec![], vec![earlier, seat, room]),
        (ping(other), vec![other], vec![earlier, seat]),
        (
            format!("<presence to='{seat}' type='unavailable'/>"),
            vec![],
            vec![earlier, seat, seat],
        ),
    ] {
        let mut world = crate::testing::new_world();
        let romeo = world.enter(ROMEO);
        for room in 0..14 {
            world.says(romeo, &join(room));
        }
        world.outside.clear();
        world.says(romeo, &stanza);
        assert_eq!(receivers(&mut world), at_once, "{stanza}");
        world.wait(1);
        assert_eq!(receivers(&mut world), later, "{stanza}");
    }
}

#[test]
fn unavailable_presence_also_leaves_the_rooms_whose_joins_wait() {
    let mut world = crate::testing::new_world();
    let romeo = world.enter(ROMEO);
    for room in 0..14 {
        world.says(romeo, &join(room));
    }
    world.says(romeo, "<presence type='unavailable'/>");
    world.wait(1);
    let kinds: Vec<_> = world
        .outside
        .iter()
        .map(|stanza| stanza.kind.type_name())
        .collect();
    assert_eq!(kinds, [[None; 14], [Some("unavailable"); 14]].concat());
}

#[test]
fn the_reserve_pays_for_all_rooms_and_a_new_login_gives_no_new_one() {
    let mut world = crate::testing::new_world();
    (
        world.options.limits.work_per_minute_max,
        world.options.limits.directed_presence_max,
    ) = (1_200, 10);
    // The reserve has 2,800 points, and a login takes 250.
    let joins_at_once = |world: &mut World| {
        let romeo = world.bind(ROMEO);
        for room in 0..10 {
            world.says(romeo, &join(room));
        }
        let count = receivers(world).len();
        world.closes(romeo);
        world.outside.clear();
        count
    };
    let counts: Vec<_> = (0..14).map(|_| joins_at_once(&mut world)).collect();
    assert_eq!(
        (&counts[..11], counts[13]),
        (&[10; 11][..], 0),
        "{counts:?}"
    );
    world.wait(30 * 60);
    assert!(world.session("romeo@montague.lit").is_none());
}

#[test]
fn requests_far_over_the_rate_limit_are_answered_later_and_in_order() {
    let search = format!("<query xmlns='{}'/>", ns::MAM);
    let add = |number| {
        format!(
            "<query xmlns='{}'><item jid='c{number}@denmark.lit'/></query>",
            ns::ROSTER
        )
    };
    for is_search in [true, false] {
        let mut world = crate::testing::new_world();
        world.options.limits.work_per_minute_max = 600;
        let romeo = world.enter(ROMEO);
        let juliet = world.enter(JULIET);
        for number in 0..40 {
            let payload = if is_search {
                search.clone()
            } else {
                add(number)
            };
            world.says(
                romeo,
                &format!("<iq type='set' id='{number}'>{payload}</iq>"),
            );
        }
        let mut answers = world.hears(romeo);
        assert!(answers.len() < 20, "the rate limit holds");
        world.says(
            romeo,
            &format!("<message to='{JULIET}' type='headline'><body>Hist!</body></message>"),
        );
        assert_eq!(hears(&mut world, juliet).len(), 1, "messages do not wait");
        world.wait(300);
        answers.extend(world.hears(romeo));
        let answers = answers.iter().map(|answer| {
            (
                answer.kind.type_name(),
                answer.id.as_deref().unwrap().parse(),
            )
        });
        assert!(answers.eq((0..40).map(|number| (Some("result"), Ok(number)))));
    }
}

#[test]
fn a_new_avatar_does_not_revert_a_deferred_presence() {
    let photo = "<PHOTO><TYPE>image/png</TYPE><BINVAL>iVBORw0KGgo=</BINVAL></PHOTO>";
    for (presence, show) in [
        ("<presence type='unavailable'/>", None),
        ("<presence><show>dnd</show></presence>", Some("dnd")),
    ] {
        let mut world = crate::testing::new_world();
        world.options.limits.work_per_minute_max = 600;
        let romeo = world.enter(ROMEO);
        for number in 0..40 {
            let payload = match number {
                25 => format!("<vCard xmlns='vcard-temp'>{photo}</vCard>"),
                _ => format!(
                    "<query xmlns='{}'><item jid='c{number}@denmark.lit'/></query>",
                    ns::ROSTER
                ),
            };
            world.says(
                romeo,
                &format!("<iq type='set' id='{number}'>{payload}</iq>"),
            );
        }
        world.says(romeo, presence);
        for _ in 0..300 {
            world.wait(1);
        }
        let current = world.session("romeo@montague.lit").unwrap().resources[0]
            .presence
            .clone();
        assert_eq!(
            current.as_ref().map(|it| it.child_text("show")),
            show.map(|show| Some(show.to_owned()))
        );
        assert!(current.is_none_or(|it| it.child("x", "vcard-temp:x:update").is_some()));
    }
}

#[test]
fn results_and_notifications_for_one_of_many_clients_are_not_limited_as_copies() {
    let mut world = crate::testing::new_world();
    world.options.limits.work_per_minute_max = 600;
    let romeo = world.bind(ROMEO);
    for number in 0..8 {
        _ = world.bind(&format!("romeo@montague.lit/{number}"));
    }
    for (kind, payload) in [
        ("headline", "<x xmlns='urn:x'/>"),
        ("normal", "<result xmlns='urn:xmpp:mam:2'/>"),
    ] {
        let message = format!(
            "<message from='r@chat.denmark.lit' to='{ROMEO}' type='{kind}'>{payload}</message>"
        );
        for _ in 0..30 {
            world.arrives(&message);
        }
        assert_eq!(
            world
                .hears(romeo)
                .iter()
                .filter(|it| !it.facts.contains(Facts::CARBON))
                .count(),
            30
        );
    }
}

#[test]
fn deferred_changes_outlast_their_session_unless_it_has_lost_its_access() {
    for is_revoked in [false, true] {
        let mut world = crate::testing::new_world();
        world.options.limits.work_per_minute_max = 600;
        let romeo = world.enter(ROMEO);
        for number in 0..40 {
            let query = format!(
                "<query xmlns='{}'><item jid='c{number}@denmark.lit'/></query>",
                ns::ROSTER
            );
            world.says(romeo, &format!("<iq type='set' id='{number}'>{query}</iq>"));
        }
        world.says(
            romeo,
            "<presence to='hamlet@denmark.lit' type='subscribe'/>",
        );
        world.says(romeo, &join(0));
        assert!(receivers(&mut world).is_empty(), "the stanzas wait");
        if is_revoked {
            world.session_input("romeo@montague.lit", Input::Order(Order::EndStreams))
        } else {
            world.closes(romeo)
        }
        assert_eq!(
            receivers(&mut world),
            if is_revoked {
                vec![]
            } else {
                vec!["hamlet@denmark.lit"]
            }
        );
        if is_revoked {
            let answers = world
                .hears(romeo)
                .iter()
                .filter(|stanza| stanza.is_answer())
                .count();
            assert_eq!(answers, 42, "each stanza has a result or an error");
        }
        world.bind(ROMEO);
        let contacts = world.session("romeo@montague.lit").unwrap().roster.len();
        assert_eq!(contacts == 41, !is_revoked, "{contacts}");
    }
}

#[test]
fn closing_sessions_again_and_again_does_not_exceed_the_rate_limit() {
    let mut world = crate::testing::new_world();
    // A request costs ten points, so the limit allows one in a second.
    world.options.limits.work_per_minute_max = 600;
    let mut done = 0;
    let mut refused = 0;
    for _ in 0..10 {
        let romeo = world.bind(ROMEO);
        for _ in 0..100 {
            world.says(
                romeo,
                "<iq to='hamlet@denmark.lit' type='set' id='1'><x xmlns='urn:x'/></iq>",
            );
        }
        refused += world.hears(romeo).len();
        world.closes(romeo);
        done += receivers(&mut world).len();
        world.wait(12);
    }
    assert_eq!(done + refused, 1_000, "no request is dropped");
    assert!(
        (100..=120 + 180).contains(&done),
        "two minutes, and a debt of three: {done}"
    );
    world.wait(200);
    assert!(world.session("romeo@montague.lit").is_none());
}
