//! The cost of a large room: one effect for each message, whatever the number of occupants.

use muster_proto::hooks::Features;
use muster_proto::machine::{ClusterTime, Effect, Env, Machine, Out, Step, Timestamp};
use muster_proto::room::{Input, Room};
use muster_proto::stanza::Trace;

use super::*;

const CROWD: usize = 500;

/// A step of a room outside the world.
fn step(room: &mut Room, xml: &str) -> Out<Room> {
    take(room, crate::testing::stanza(xml))
}

fn take(room: &mut Room, stanza: Stanza) -> Out<Room> {
    at(ClusterTime::from_millis(1_700_000_000_000), |step| {
        room.handle(Input::Stanza(stanza), step)
    })
}

fn at(now: ClusterTime, act: impl FnOnce(&mut Step<'_, Room>)) -> Out<Room> {
    let mut options = crate::testing::options();
    (
        options.limits.room_occupants_max,
        options.limits.room_presence_occupants_max,
    ) = (60_000, CROWD + 1);
    options.domains.update("montague.lit", |domain| {
        domain.room_creators = RoomCreators::Anyone
    });
    let features = Features::new(vec![]);
    let env = Env {
        now,
        date: Timestamp(now.since_origin().as_millis() as u64),
        random: 7,
        options: &options,
        features: &features,
        queue: Default::default(),
        arrival: None,
    };
    let mut step = Step::new(env);
    act(&mut step);
    step.out
}

fn crowd() -> Room {
    let mut room = Room::new(ROOM.parse().unwrap());
    for number in 0..CROWD {
        step(
            &mut room,
            &join(&format!("u{number}"), &format!("n{number}")),
        );
        if number == 0 {
            let unlock = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>";
            step(
                &mut room,
                &format!(
                    "<iq type='set' id='u' from='u0@shakespeare.lit/r' to='{ROOM}'>{unlock}</iq>"
                ),
            );
        }
    }
    room
}

fn join(user: &str, nick: &str) -> String {
    format!(
        "<presence from='{user}@shakespeare.lit/r' to='{ROOM}/{nick}'><x xmlns='{}'/></presence>",
        ns::MUC
    )
}

#[test]
fn a_message_is_one_payload_to_many_receivers() {
    let mut room = crowd();
    let out = step(
        &mut room,
        &format!(
            "<message type='groupchat' from='u7@shakespeare.lit/r' to='{ROOM}'><body>hi</body></message>"
        ),
    );
    let [Effect::Fanout { stanza, to }] = out.effects.as_slice() else {
        panic!("{} effects", out.effects.len())
    };
    assert_eq!((brief(stanza).as_str(), to.len()), ("n7: hi", CROWD));
    assert_eq!(out.changes.len(), 1);
}

#[test]
fn a_page_of_members_for_the_api_has_only_its_items() {
    let mut room = Room::new(ROOM.parse().unwrap());
    step(&mut room, &join("u0", "n0"));
    let mut ask = |from: &str, kind: &str, content: &str| {
        let query = format!("<query xmlns='{}'>{content}</query>", ns::MUC_ADMIN);
        let iq = format!("<iq type='{kind}' id='q' from='{from}' to='{ROOM}'>{query}</iq>");
        let answer = |effect| match effect {
            Effect::Route(stanza) => stanza.child("query", ns::MUC_ADMIN),
            _ => None,
        };
        let list = step(&mut room, &iq).effects.into_iter().find_map(answer);
        let items = list.iter().flat_map(Element::children);
        Vec::from_iter(items.filter_map(|item| item.attr("jid").map(str::to_owned)))
    };
    let members = Vec::from_iter((100..400).map(|number| format!("m{number}@montague.lit")));
    for member in &members {
        let item = format!("<item affiliation='member' jid='{member}'/>");
        ask("u0@shakespeare.lit/r", "set", &item);
    }

    let page = format!(
        "<item affiliation='member'/><set xmlns='{}'><max>10</max><after>{}</after></set>",
        ns::RSM,
        members[49]
    );
    assert_eq!(ask("montague.lit", "get", &page), members[50..60]);
    assert_eq!(ask("u0@shakespeare.lit/r", "get", &page), members);
}

#[test]
fn entering_costs_one_presence_for_each_who_is_there() {
    let mut room = crowd();
    let out = step(&mut room, &join("late", "late"));
    // Each occupant's presence; the newcomer's to the moderator, to the others, and to
    // itself; the subject.
    assert_eq!(out.effects.len(), CROWD + 4);
}

#[test]
fn a_snapshot_and_the_changes_after_it_make_the_same_room() {
    let mut room = crowd();
    let mut copy: Room = serde_json::from_slice(&serde_json::to_vec(&room).unwrap()).unwrap();
    for xml in [
        format!(
            "<message type='groupchat' from='u0@shakespeare.lit/r' to='{ROOM}'><subject>Fire</subject></message>"
        ),
        format!(
            "<message type='groupchat' from='u7@shakespeare.lit/r' to='{ROOM}'><body>hi</body></message>"
        ),
        format!("<presence from='u7@shakespeare.lit/r' to='{ROOM}/other'/>"),
        format!("<presence from='u8@shakespeare.lit/r' to='{ROOM}/n8' type='unavailable'/>"),
        format!(
            "<iq type='set' id='k' from='u0@shakespeare.lit/r' to='{ROOM}'><query xmlns='{}'><item nick='n9' role='none'/></query></iq>",
            ns::MUC_ADMIN
        ),
    ] {
        for change in step(&mut room, &xml).changes {
            copy.apply(change);
        }
    }
    assert_eq!(
        serde_json::to_value(&copy).unwrap(),
        serde_json::to_value(&room).unwrap()
    );
    assert_eq!(
        step(
            &mut copy,
            &format!(
                "<message type='groupchat' from='u9@shakespeare.lit/r' to='{ROOM}'><body>hi</body></message>"
            )
        )
        .changes,
        []
    );
}

#[test]
fn effects_of_a_stanza_have_its_trace() {
    let mut room = crowd();
    let mut stanza = crate::testing::stanza(&format!(
        "<presence from='late@shakespeare.lit/r' to='{ROOM}/late'/>"
    ));
    stanza.trace = Trace(42);
    for effect in take(&mut room, stanza).effects {
        let (Effect::Route(stanza) | Effect::Fanout { stanza, .. }) = effect else {
            panic!("another effect")
        };
        assert_eq!(stanza.trace.0, 42);
    }
}

#[test]
fn a_crowded_room_shows_large_presences_without_their_content() {
    let mut room = crowd();
    for (bytes, is_shown) in [(4_000, true), (5_000, false)] {
        let status = "x".repeat(bytes);
        let presence = format!(
            "<presence from='u7@shakespeare.lit/r' to='{ROOM}/n7'><status>{status}</status></presence>"
        );
        let out = step(&mut room, &presence);
        let told = out.effects.iter().find_map(|effect| match effect {
            Effect::Fanout { stanza, .. } => stanza.child_text("status").map(|status| status.len()),
            _ => None,
        });
        assert_eq!(told, is_shown.then_some(bytes));
    }
}

/// The number of receivers of all stanzas of a step.
fn sent(out: &Out<Room>) -> usize {
    let receivers = |effect: &Effect<Room>| match effect {
        Effect::Fanout { to, .. } => to.len(),
        Effect::Route(_) => 1,
        _ => 0,
    };
    out.effects.iter().map(receivers).sum()
}

/// The number of presences that the room sends in each step because of a request of its owner.
fn steps(room: &mut Room, payload: &str) -> Vec<usize> {
    let request =
        format!("<iq type='set' id='q' from='u0@shakespeare.lit/r' to='{ROOM}'>{payload}</iq>");
    let mut steps = vec![sent(&step(room, &request))];
    while let Some(now) = room.next_timer() {
        steps.push(sent(&at(now, |step| room.on_timer(step))));
    }
    steps
}

fn roles(role: &str) -> String {
    let item = |number| format!("<item nick='n{number}' role='{role}'/>");
    format!(
        "<query xmlns='{}'>{}</query>",
        ns::MUC_ADMIN,
        (1..CROWD).map(item).collect::<String>()
    )
}

fn configuration(name: &str, value: &str) -> String {
    let field = format!("<field var='muc#roomconfig_{name}'><value>{value}</value></field>");
    format!(
        "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>",
        ns::MUC_OWNER
    )
}

#[test]
#[ignore = "slow: make test-all"]
fn a_change_of_everybody_is_told_in_steps() {
    let hidden = configuration("presencebroadcast", "moderator");
    // All others are told of each. A new role is also shown to its owner; a new configuration
    // is a message to all.
    for (request, more) in [(roles("visitor"), CROWD - 1), (hidden, CROWD)] {
        let mut room = crowd();
        let told = steps(&mut room, &request);
        assert!(
            told.iter().all(|sent| *sent <= 10_000 + 2 * CROWD),
            "{told:?}"
        );
        assert_eq!(
            told.iter().sum::<usize>(),
            (CROWD - 1) * (CROWD - 1) + more + 1
        );
        assert_eq!(
            steps(&mut room, &roles("participant")),
            [1],
            "so soon it is refused"
        );
        assert!(
            steps(&mut room, &roles("none"))[0] >= CROWD,
            "removing people is always possible"
        );
    }
}

#[test]
fn strangers_leave_at_once_and_the_others_are_told_in_steps() {
    let mut room = crowd();
    let members = (1..=CROWD / 2)
        .map(|number| format!("<item jid='u{number}@shakespeare.lit' affiliation='member'/>"));
    let members = format!(
        "<query xmlns='{}'>{}</query>",
        ns::MUC_ADMIN,
        members.collect::<String>()
    );
    steps(&mut room, &members);
    let told = steps(&mut room, &configuration("membersonly", "1"));
    let strangers = CROWD / 2 - 1;
    let rest = CROWD / 2 + 1;
    assert_eq!(room.occupant_count(), rest);
    assert!(
        told.len() > 2 && told.iter().all(|sent| *sent <= 10_000 + CROWD),
        "{told:?}"
    );
    // Each stranger is told itself; all get the message about the configuration.
    assert_eq!(
        told.iter().sum::<usize>(),
        strangers * rest + strangers + rest + 1
    );
}

/// Lets so many users of three other servers ask to enter. Each address and each nickname
/// contains `padding`.
fn fill(room: &mut Room, count: usize, padding: &str) {
    let request = crate::testing::stanza(&join("any", "any"));
    at(ClusterTime::from_millis(1_700_000_000_000), |step| {
        for number in 0..count {
            let mut request = request.clone();
            request.from = Some(
                format!("v{number}{padding}@s{}.lit/r{padding}", number % 3)
                    .parse()
                    .unwrap(),
            );
            request.to = Some(format!("{ROOM}/v{number}{padding}").parse().unwrap());
            room.handle(Input::Stanza(request), step);
            step.out = Out::default();
        }
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn fifty_thousand_occupants_enter_at_once_and_each_gets_a_message() {
    let mut room = crowd();
    fill(&mut room, 49_999 - CROWD, "");
    let late = join("late", "late").replace("<x ", "<status>Not kept</status><x ");
    assert_eq!(
        sent(&step(&mut room, &late)),
        2,
        "its own presence and the subject"
    );
    let snapshot = serde_json::to_string(&room).unwrap();
    assert!(snapshot.len() < 64 << 20);
    assert!(
        room.occupant("late")
            .unwrap()
            .shown()
            .presence
            .child_text("status")
            .is_none()
    );
    let mut room: Room = serde_json::from_str(&snapshot).unwrap();
    for (bytes, receivers) in [(20_000, 1), (100, 50_000)] {
        let head = format!("type='groupchat' from='late@shakespeare.lit/r' to='{ROOM}'");
        let out = step(
            &mut room,
            &format!(
                "<message {head}><body>{}</body></message>",
                "x".repeat(bytes)
            ),
        );
        assert_eq!((out.effects.len(), sent(&out)), (1, receivers));
    }
    let query = format!(
        "<query xmlns='{}'><item role='participant'/></query>",
        ns::MUC_ADMIN
    );
    let out = step(
        &mut room,
        &format!("<iq type='get' id='q' from='u0@shakespeare.lit/r' to='{ROOM}'>{query}</iq>"),
    );
    let [Effect::Route(answer)] = out.effects.as_slice() else {
        panic!("no answer")
    };
    assert_eq!(brief(answer), "iq error resource-constraint");
}

#[test]
#[ignore = "slow: make test-all"]
fn long_addresses_fill_a_room_before_its_snapshot_is_too_large() {
    let mut room = crowd();
    fill(&mut room, 2_200, &"x".repeat(1_000));
    assert!((2_000..2_200).contains(&(room.occupant_count() - CROWD)));
}

#[test]
fn large_presences_cannot_fill_a_room() {
    let mut room = crowd();
    let before = serde_json::to_vec(&room).unwrap().len();
    // The last ones exceed the rate limit, and wait.
    for _ in 0..40 {
        let head = format!("from='u7@shakespeare.lit/r' to='{ROOM}/n7'");
        let text = "x".repeat(7_000);
        let x = format!("<x xmlns='{}'>{}</x>", ns::MUC, text.repeat(10));
        step(
            &mut room,
            &format!("<presence {head} a='{text}'>{x}</presence>"),
        );
    }
    assert!(serde_json::to_vec(&room).unwrap().len() < before + 5_000);
}
