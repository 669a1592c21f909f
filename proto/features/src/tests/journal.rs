//! Events, journals and legal holds.

mod presence;
mod shares;
mod texts;

use std::sync::Arc;

use muster_proto::accounts::{self, AccountError, Operation, files};
use muster_proto::archive::{ARCHIVE, DAY, HISTORY};
use muster_proto::events::backlog::{Backlog, author_of_field, path_of_field};
use muster_proto::events::journal::{Head, JOURNAL_HEADS, SigningKey};
use muster_proto::events::verify::Verifier;
use muster_proto::events::{self, EVENTS, EventKind, Events, QUEUES, Receiver};
use muster_proto::machine::{Effect, Env, Input, Machine, Order, Step};
use muster_proto::ns;
use muster_proto::options::{Domain, Options};
use muster_proto::rules::{ALL_DOMAINS, RuleList};
use muster_proto::store::{Codec, Log, Page, QueueState};
use muster_proto::upload::FileLocation;
use serde_json::{Value, json};

use crate::testing::accounts::finish;
use crate::testing::{Client, World, options};

const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@montague.lit";
const HALL: &str = "hall@conference.capulet.lit";

/// Juliet and Romeo, with one receiver.
fn stage(receiver: Receiver) -> (World, Client, Client) {
    let mut features = crate::all();
    features.push(Box::new(Events));
    let mut world = World::with_features(
        Options {
            receivers: vec![receiver],
            ..options()
        },
        features,
    );
    let juliet = world.enter("juliet@capulet.lit/a");
    let romeo = world.enter("romeo@montague.lit/b");
    (world, juliet, romeo)
}

fn queued(world: &World, address: &str) -> Vec<Value> {
    let read = |number| {
        world.store.select(
            EVENTS
                .with(Codec::<Value>::JSON)
                .all(events::queue("j", number)),
        )
    };
    (0..QUEUES)
        .flat_map(read)
        .map(|(_, event)| event)
        .filter(|event| event["address"] == address)
        .collect()
}

/// One member of all events of an address that have it.
fn column(world: &World, address: &str, name: &str) -> String {
    Vec::from_iter(
        queued(world, address)
            .iter()
            .filter_map(|event| event[name].as_str()),
    )
    .join(" ")
}

fn problems(world: &World, address: &str, records: Vec<Value>) -> String {
    let mut verifier = Verifier::new(
        "j",
        vec![SigningKey::of(&world.options.server_secret.current())],
    );
    verifier.expect(
        address,
        &world.store.select(JOURNAL_HEADS.get(address, "j")).unwrap(),
    );
    for record in records {
        verifier.add(record);
    }
    let report = verifier.finish(u64::MAX);
    assert_eq!(report.uncovered.len(), 0);
    report
        .problems
        .join("; ")
        .replace(&format!("{address}: "), "")
}

/// Sends a message, and returns what its sender gets.
fn say(world: &mut World, client: Client, to: &str, children: &str) -> String {
    let kind = if to == HALL { "groupchat" } else { "chat" };
    let id = if children.starts_with("<body") {
        "m"
    } else {
        "other"
    };
    world.says(
        client,
        &format!("<message to='{to}' type='{kind}' id='{id}'>{children}</message>"),
    );
    world.hears_xml(client).concat()
}

fn join(world: &mut World, client: Client, nick: &str) {
    world.says(
        client,
        &format!(
            "<presence to='{HALL}/{nick}'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
}

fn as_owner(world: &mut World, client: Client, child: &str) -> String {
    world.says(
        client,
        &format!(
            "<iq to='{HALL}' type='set' id='o'><query xmlns='{}'>{child}</query></iq>",
            ns::MUC_OWNER
        ),
    );
    world.hears_xml(client).concat()
}

fn set_persistent(world: &mut World, client: Client, value: bool) -> String {
    let field =
        format!("<field var='muc#roomconfig_persistentroom'><value>{value}</value></field>");
    as_owner(
        world,
        client,
        &format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>"),
    )
}

fn retraction(id: &str) -> String {
    format!("<retract xmlns='{}' id='{id}'/>", ns::RETRACT)
}

fn has_secret(world: &World, log: Log<muster_proto::Stanza>, owner: &str) -> bool {
    let entries = world.store.select(log.page(
        owner,
        Page {
            limit: 100,
            ..Page::default()
        },
    ));
    entries.iter().any(|(_, message)| {
        message
            .child_text("body")
            .is_some_and(|body| body == "secret")
    })
}

#[test]
fn a_receiver_for_a_domain_gets_nothing_of_a_hosted_subdomain() {
    for (domain, is_covered) in [("capulet.lit", true), ("lit", false)] {
        let kinds = vec![EventKind::Message];
        let addresses = vec![domain.into()];
        let (mut world, _, romeo) = stage(Receiver {
            name: "j".into(),
            kinds,
            addresses,
            ..Receiver::default()
        });
        say(&mut world, romeo, JULIET, "<body>a</body>");
        assert_eq!(!queued(&world, JULIET).is_empty(), is_covered);
    }
}

#[test]
fn a_receiver_gets_the_chosen_events_for_every_payload() {
    let kinds = vec![
        EventKind::Message,
        EventKind::MessageSent,
        EventKind::RoomMessage,
    ];
    let (mut world, juliet, romeo) = stage(Receiver {
        name: "j".into(),
        kinds,
        addresses: vec!["capulet.lit".into()],
        journal_max: None,
        has_push_content: false,
    });
    join(&mut world, juliet, "J");
    set_persistent(&mut world, juliet, true);
    for children in [
        "<body>a</body>",
        "<replace xmlns='urn:xmpp:message-correct:0' id='m'/><body>b</body>",
        "<reactions xmlns='urn:xmpp:reactions:0' id='m'/>",
        "<composing xmlns='http://jabber.org/protocol/chatstates'/>",
        "<received xmlns='urn:xmpp:receipts' id='m'/>",
        "<order xmlns='urn:shop'/>",
        "<order xmlns='urn:shop'/><received xmlns='urn:xmpp:receipts' id='m'/>",
        &retraction("m"),
    ] {
        say(&mut world, romeo, JULIET, children);
        say(&mut world, juliet, HALL, children);
    }
    for address in [JULIET, HALL] {
        assert_eq!(
            column(&world, address, "content"),
            "text correction reaction other other retraction"
        );
    }
    say(&mut world, juliet, "paris@example.org", "<body>c</body>");
    let sent = queued(&world, JULIET).pop().unwrap();
    let id = world.session(JULIET).unwrap().last_archive_id.to_string();
    assert_eq!(
        json!([sent["event"], sent["archive_id"]]),
        json!(["message_sent", id])
    );
    let said = queued(&world, HALL).pop().unwrap();
    let id = world.room(HALL).unwrap().newest_message_id().to_string();
    assert_eq!(
        json!([said["sender"], said["archive_id"]]),
        json!([JULIET, id])
    );
    assert!(queued(&world, ROMEO).is_empty());
}

#[test]
fn a_user_cannot_avoid_the_journal() {
    let (mut world, juliet, romeo) = stage(Receiver::journal("j", &[JULIET]));
    world.says(
        juliet,
        &format!(
            "<iq type='set' id='p'><prefs xmlns='{}' default='never'/></iq>",
            ns::MAM
        ),
    );
    say(
        &mut world,
        juliet,
        ROMEO,
        "<body>hint</body><no-store xmlns='urn:xmpp:hints'/>",
    );
    for kind in ["headline", "error"] {
        world.says(
            juliet,
            &format!("<message to='{ROMEO}/b' type='{kind}'><body>{kind}</body></message>"),
        );
    }
    join(&mut world, romeo, "R");
    set_persistent(&mut world, romeo, false);
    join(&mut world, juliet, "J");
    say(&mut world, romeo, HALL, "<body>room</body>");
    world.closes(juliet);
    say(&mut world, romeo, JULIET, "<body>offline</body>");
    world.enter("juliet@capulet.lit/a");
    assert_eq!(
        column(&world, JULIET, "body"),
        "hint headline error room offline"
    );
    assert!(column(&world, JULIET, "event").ends_with("text joined message message left message"));
}

#[test]
fn the_chain_of_an_account_continues_after_unloading_and_removal() {
    let (mut world, _, romeo) = stage(Receiver::journal("j", &[JULIET]));
    for (removes, unloads) in [(false, true), (true, false), (true, true), (false, false)] {
        world.account(JULIET);
        say(&mut world, romeo, JULIET, "<body>a</body>");
        if removes {
            world
                .operate(&JULIET.parse().unwrap(), Operation::Remove)
                .unwrap();
        }
        world.lose_silently(&|address| unloads && address.as_str() == JULIET);
        world.step_clock(-1);
    }
    let records = queued(&world, JULIET);
    assert_eq!(
        Vec::from_iter(records.iter().map(|it| it["number"].clone())),
        [1, 2, 3, 4]
    );
    assert_eq!(problems(&world, JULIET, records), "");
}

#[test]
fn a_room_records_its_occupants_and_its_chain_outlives_it() {
    let (mut world, juliet, romeo) = stage(Receiver::journal("j", &["*"]));
    for round in 0..3 {
        join(&mut world, juliet, "J");
        set_persistent(&mut world, juliet, true);
        join(&mut world, romeo, "R");
        say(&mut world, juliet, HALL, "<subject>a</subject>");
        say(
            &mut world,
            juliet,
            &format!("{HALL}/R"),
            "<body>private</body>",
        );
        as_owner(&mut world, juliet, "<destroy/>");
        world.lose_silently(&|address| round == 1 && address.as_str() == HALL);
    }
    let round = "affiliation joined text joined room_message room_private_message left left";
    assert_eq!(column(&world, HALL, "event"), [round; 3].join(" "));
    assert_eq!(problems(&world, HALL, queued(&world, HALL)), "");
    assert_eq!(
        queued(&world, ROMEO).len(),
        3,
        "an occupant has only the private messages"
    );
}

#[test]
fn a_room_records_its_invitations() {
    let (mut world, juliet, _) = stage(Receiver::journal("j", &[HALL]));
    join(&mut world, juliet, "J");
    set_persistent(&mut world, juliet, true);
    let invite = format!(
        "<x xmlns='{}'><invite to='{ROMEO}'><reason>buy</reason></invite></x>",
        ns::MUC_USER
    );
    world.says(juliet, &format!("<message to='{HALL}'>{invite}</message>"));
    let record = queued(&world, HALL).pop().unwrap();
    assert_eq!(
        json!([record["sender"], record["to"], record["content"]]),
        json!([JULIET, ROMEO, "invitation"])
    );
    assert!(record["xml"].as_str().unwrap().contains("buy"));
}

fn take_over(mut machine: impl Machine, world: &mut World) {
    let clocks = world.clocks();
    let options = &world.options;
    let features = &world.features;
    let now = clocks.now;
    let date = clocks.date;
    let queue = Default::default();
    let mut step = Step::new(Env {
        now,
        date,
        random: 0,
        options,
        features,
        queue,
        arrival: None,
    });
    machine.on_takeover(1, &mut step);
    for effect in step.out.effects {
        if let Effect::Persist(writes, _) = effect {
            world.store.persist(&writes);
        }
    }
}

#[test]
fn a_repeated_write_of_a_dead_owner_leaves_no_old_head() {
    let (mut world, juliet, _) = stage(Receiver::journal("j", &["*"]));
    join(&mut world, juliet, "J");
    say(&mut world, juliet, HALL, "<body>unfinished</body>");
    let head = |address| world.store.select(JOURNAL_HEADS.get(address, "j")).unwrap();
    let repeated = [JULIET, HALL].map(|address| JOURNAL_HEADS.set(address, "j", &head(address)));
    say(&mut world, juliet, HALL, "<body>finished</body>");
    world.store.persist(&repeated);
    take_over(world.session(JULIET).unwrap().clone(), &mut world);
    take_over(world.room(HALL).unwrap().clone(), &mut world);
    for address in [JULIET, HALL] {
        assert_eq!(problems(&world, address, queued(&world, address)), "");
    }
}

#[test]
fn the_verifier_finds_each_missing_and_changed_record() {
    let [(_, forged), (world, real)] = ["forged", "real"].map(|body| {
        let (mut world, _, romeo) = stage(Receiver::journal("j", &[JULIET]));
        for body in ["first", body, "last"] {
            say(&mut world, romeo, JULIET, &format!("<body>{body}</body>"));
        }
        let records = queued(&world, JULIET);
        (world, records)
    });
    let mut edited = real[1].clone();
    edited["body"] = "edited".into();
    for (records, expected) in [
        (vec![&real[2], &real[0], &real[1], &real[0]], ""),
        (vec![&real[1], &real[2]], "record 1 is missing"),
        (vec![&real[0], &real[2]], "record 2 is missing"),
        (vec![&real[0], &real[1]], "record 3 is missing"),
        (vec![], "records 1 to 3 are missing"),
        (vec![&real[0], &edited, &real[2]], "record 2 was changed"),
        (
            vec![&real[0], &forged[1], &real[2]],
            "record 3 does not follow record 2",
        ),
        (
            vec![&real[0], &forged[1], &forged[2]],
            "record 3 or an earlier one was changed",
        ),
        (
            vec![&real[0], &real[1], &forged[1], &real[2]],
            "record 2 exists in two versions",
        ),
    ] {
        assert_eq!(
            problems(&world, JULIET, records.into_iter().cloned().collect()),
            expected
        );
    }
}

#[test]
fn a_head_that_is_lost_or_older_than_a_saved_one_is_a_problem() {
    let head = |number| Head {
        chain: 1,
        number,
        ..Head::default()
    };
    for (end, is_intact) in [(None, false), (Some(1), false), (Some(2), true)] {
        let mut verifier = Verifier::default();
        verifier.start_after(JULIET, &head(2));
        for number in end.iter() {
            verifier.expect(JULIET, &head(*number));
        }
        assert_eq!(
            verifier.finish(u64::MAX).problems.is_empty(),
            is_intact,
            "{end:?}"
        );
    }
}

#[test]
fn only_the_server_secret_makes_records_and_heads() {
    let (mut world, _, romeo) = stage(Receiver::journal("j", &[JULIET]));
    let mut write = |change: &dyn Fn(Head) -> Option<Head>| {
        let head = world
            .store
            .select(JOURNAL_HEADS.get(JULIET, "j"))
            .and_then(change);
        world
            .store
            .persist(&[JOURNAL_HEADS.set_or_remove(JULIET, "j", head.as_ref())]);
        world.lose_silently(&|address| address.as_str() == JULIET);
        world.now.0 += 1_000;
        say(&mut world, romeo, JULIET, "<body>a</body>");
        (
            queued(&world, JULIET).pop().unwrap(),
            problems(&world, JULIET, queued(&world, JULIET)),
        )
    };
    let (first, found) = write(&Some);
    assert_eq!(found, "");
    let from_record = |head| {
        Some(Head {
            signature: first["signature"].as_str()?.into(),
            ..head
        })
    };
    assert_eq!(
        write(&from_record).1,
        "the stored head was changed before record 2"
    );
    assert!(
        write(&|_| None)
            .1
            .contains("no head covers the records from 1 on; a second chain begins")
    );
    world.options.server_secret.replace(vec![b"other".to_vec()]);
    assert!(problems(&world, JULIET, vec![first]).contains("record 1 was changed"));
}

#[test]
fn the_journal_of_either_party_has_the_attempts_that_a_rule_has_stopped() {
    for (covered, action, of_room) in [(ROMEO, "refuse", "wall"), (JULIET, "drop", "")] {
        let (mut world, juliet, romeo) = stage(Receiver::journal("j", &[covered]));
        let wall = json!([{ "name": "wall", "from": [ROMEO], "to": [JULIET], "both_ways": true, "action": action }]);
        world.options.rules.set(vec![
            RuleList::new(ALL_DOMAINS, serde_json::from_value(wall).unwrap()).unwrap(),
        ]);
        say(&mut world, romeo, JULIET, "<body>sell</body>");
        say(
            &mut world,
            romeo,
            JULIET,
            "<composing xmlns='http://jabber.org/protocol/chatstates'/>",
        );
        world.says(
            romeo,
            &format!("<presence to='{JULIET}' type='subscribe'/>"),
        );
        assert_eq!(
            ["event", "type", "body"].map(|it| column(&world, ROMEO, it)),
            ["refused refused", "chat subscribe", "sell"]
        );
        join(&mut world, juliet, "J");
        set_persistent(&mut world, juliet, true);
        join(&mut world, romeo, "R");
        assert_eq!(column(&world, HALL, "rule"), of_room);
    }
}

#[test]
fn a_room_records_what_a_rule_stops_between_it_and_another_server() {
    let (mut world, juliet, _) = stage(Receiver::journal("j", &[HALL]));
    join(&mut world, juliet, "J");
    set_persistent(&mut world, juliet, true);
    world.arrives(&format!(
        "<presence from='a@far.example/r' to='{HALL}/A'><x xmlns='{}'/></presence>",
        ns::MUC
    ));
    let rule = json!([{ "name": "a", "from": [HALL], "to": ["b.example"], "both_ways": true, "action": "drop" }]);
    world.options.rules.set(vec![
        RuleList::new(ALL_DOMAINS, serde_json::from_value(rule).unwrap()).unwrap(),
    ]);
    let invite = format!("<x xmlns='{}'><invite to='b@b.example'/></x>", ns::MUC_USER);
    let invite = format!("<message from='a@far.example/r' to='{HALL}'>{invite}</message>");
    world.arrives(&invite);
    let last = queued(&world, HALL).pop().unwrap();
    assert_eq!(
        [&last["event"], &last["from"], &last["to"]],
        ["refused", "a@far.example/r", "b@b.example"]
    );
    assert!(
        world
            .outside
            .iter()
            .all(|it| it.to.as_ref().is_none_or(|to| to.as_str() != "b@b.example"))
    );
    let fields = (0..QUEUES).flat_map(|it| world.store.select(EVENTS.all(events::queue("j", it))));
    assert_eq!(
        path_of_field(&fields.max().unwrap().0, &world.options)[1],
        "far.example"
    );
    world.arrives(&format!(
        "<message from='b@b.example/r' to='{HALL}' type='groupchat'><body>a</body></message>"
    ));
    assert_eq!(column(&world, HALL, "rule"), "a a");
}

#[test]
fn a_legal_hold_stops_retraction_moderation_and_removal() {
    for hold in [&["capulet.lit"][..], &[JULIET, HALL], &[ROMEO]] {
        let (mut world, juliet, _) = stage(Receiver::default());
        world.options.legal_hold = hold.iter().map(ToString::to_string).collect();
        let is_held = hold != [ROMEO];
        join(&mut world, juliet, "J");
        set_persistent(&mut world, juliet, true);
        for to in [ROMEO, HALL] {
            say(&mut world, juliet, to, "<body>secret</body>");
        }
        let id = world.room(HALL).unwrap().newest_message_id().to_string();
        say(&mut world, juliet, ROMEO, &retraction("m"));
        let moderate = format!(
            "<moderate xmlns='{}' id='{id}'>{}</moderate>",
            ns::MODERATE,
            retraction(&id)
        );
        world.says(
            juliet,
            &format!("<iq to='{HALL}' type='set' id='r'>{moderate}</iq>"),
        );
        assert!(say(&mut world, juliet, HALL, &retraction(&id)).contains("<moderated"));
        assert_eq!(
            [
                has_secret(&world, ARCHIVE, JULIET),
                has_secret(&world, HISTORY, HALL)
            ],
            [is_held; 2]
        );
        assert_eq!(
            set_persistent(&mut world, juliet, false).contains("legal hold"),
            is_held
        );
        assert_eq!(
            as_owner(&mut world, juliet, "<destroy/>").contains("legal hold"),
            is_held
        );
        let removed = world.operate(&JULIET.parse().unwrap(), Operation::Remove);
        assert_eq!(removed.err(), is_held.then_some(AccountError::Held));
    }
}

#[test]
fn the_files_of_a_removed_account_stay_until_the_hold_of_another_one_ends() {
    let (mut world, ..) = stage(Receiver::default());
    let romeo = ROMEO.parse().unwrap();
    let file = FileLocation::new("1", &"A".repeat(24), "a.jpg").unwrap();
    world.store.persist(&[files::record(&romeo, 1, &file)]);
    world.options.legal_hold = [JULIET.to_owned()].into();
    world.operate(&romeo, Operation::Remove).unwrap();
    for deleted in [0, 1] {
        let host = world.host();
        finish(accounts::resume(&host, "montague.lit")).unwrap();
        assert_eq!(host.deleted.into_inner().len(), deleted);
        world.options.legal_hold.clear();
    }
}

#[test]
fn retention_follows_the_domain_and_stops_for_a_hold() {
    for (cluster, own, hold, kept) in [
        (0, Some(1), "", [false, true]),
        (1, Some(0), "", [true, false]),
        (1, None, JULIET, [true, false]),
    ] {
        let (mut world, juliet, _) = stage(Receiver::default());
        let domain = Domain {
            archive_days_max: own,
            ..Domain::clone(&world.options.domain("capulet.lit").unwrap())
        };
        world
            .options
            .domains
            .apply([(domain.name.clone(), Some(domain))]);
        (world.options.archive_days_max, world.options.legal_hold) =
            (cluster, [hold.to_owned()].into());
        say(&mut world, juliet, ROMEO, "<body>secret</body>");
        world.now.0 += 2 * DAY / 1_000;
        let found = [JULIET, ROMEO].map(|account| {
            world.session_input(account, Input::Order(Order::CheckArchive));
            has_secret(&world, ARCHIVE, account)
        });
        assert_eq!(found, kept);
    }
}
