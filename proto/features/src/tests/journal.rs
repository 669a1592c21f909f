//! Events, journals and legal holds.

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
    assert!(column(&world, JULIET, "event").ends_with("joined message message left message"));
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
    let round = "affiliation joined joined room_message room_private_message left left";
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

/// Gives this state to the innermost share of the last record, and returns its path.
fn fill_last(world: &World, state: QueueState) -> String {
    let fields = (0..QUEUES).flat_map(|it| world.store.select(EVENTS.all(events::queue("j", it))));
    let (last, _) = fields.max().unwrap();
    let path = path_of_field(&last, &world.options);
    let full = [(path[0].into(), [(path[1..].join(" "), state)].into())].into();
    world.options.event_backlogs.store(Arc::new(
        [("j".into(), Backlog { waiting: 1, full })].into(),
    ));
    path.join(" ")
}

/// Marks these shares as full.
fn fill(world: &World, shares: &[(&str, &str)]) {
    let full = shares
        .iter()
        .map(|it| {
            (
                it.0.to_owned(),
                [(it.1.to_owned(), QueueState::Full)].into(),
            )
        })
        .collect();
    world.options.event_backlogs.store(Arc::new(
        [("j".into(), Backlog { waiting: 1, full })].into(),
    ));
}

#[test]
fn records_count_for_their_sender_and_its_full_share_stops_nobody_else() {
    let (mut world, juliet, romeo) = stage(Receiver::journal("j", &["capulet.lit"]));
    join(&mut world, romeo, "R");
    set_persistent(&mut world, romeo, true);
    say(&mut world, romeo, JULIET, "<body>a</body>");
    say(&mut world, romeo, HALL, "<body>a</body>");
    let fields = (0..QUEUES).flat_map(|it| world.store.select(EVENTS.all(events::queue("j", it))));
    let senders = fields.map(|(field, _)| path_of_field(&field, &world.options)[1].to_owned());
    assert_eq!(Vec::from_iter(senders), [ROMEO; 4]);
    fill(&world, &[("montague.lit", ROMEO)]);
    join(&mut world, juliet, "J");
    for (client, to, is_refused) in [
        (romeo, JULIET, true),
        (romeo, HALL, true),
        (juliet, ROMEO, false),
        (juliet, HALL, false),
    ] {
        assert_eq!(
            say(&mut world, client, to, "<body>a</body>").contains("resource-constraint"),
            is_refused
        );
    }
    let guest = format!("{}@masks.lit", "a".repeat(32));
    let masks = Domain {
        name: "masks.lit".into(),
        anonymous: true,
        ..Domain::default()
    };
    world
        .options
        .domains
        .apply([(masks.name.clone(), Some(masks))]);
    for (sender, domain, account) in [
        ("a@b.far.example", "other servers", "far.example"),
        ("0123abcd:far.example", "other servers", "far.example"),
        (&guest, "all guests", &guest),
        (&format!("@{JULIET}"), "errors and receipts", JULIET),
    ] {
        let field = format!("capulet.lit {JULIET} 1-&{sender}");
        let share = path_of_field(&field, &world.options);
        assert_eq!(share[..2], [domain, account]);
    }
}

#[test]
fn a_full_share_of_an_ordinary_webhook_refuses_only_its_sender() {
    let kinds = vec![
        EventKind::Message,
        EventKind::RoomMessage,
        EventKind::Connected,
    ];
    let (mut world, juliet, romeo) = stage(Receiver {
        name: "j".into(),
        kinds,
        addresses: vec!["capulet.lit".into()],
        journal_max: None,
    });
    say(&mut world, romeo, JULIET, "<body>a</body>");
    let fields = (0..QUEUES).flat_map(|it| world.store.select(EVENTS.all(events::queue("j", it))));
    let senders = fields.filter_map(|(field, _)| Some(field.split_once('&')?.1.to_owned()));
    assert_eq!(Vec::from_iter(senders), [JULIET, ROMEO]);
    fill(&world, &[("montague.lit", ROMEO)]);
    join(&mut world, romeo, "R");
    set_persistent(&mut world, romeo, true);
    join(&mut world, juliet, "J");
    assert!(
        world
            .hears_xml(romeo)
            .concat()
            .contains(&format!("{HALL}/J")),
        "Romeo has entered"
    );
    for (client, to, is_refused) in [
        (romeo, JULIET, true),
        (romeo, HALL, true),
        (juliet, ROMEO, false),
        (juliet, HALL, false),
    ] {
        assert_eq!(
            say(&mut world, client, to, "<body>a</body>").contains("resource-constraint"),
            is_refused
        );
    }
}

#[test]
fn a_full_share_refuses_each_presence_that_would_cause_an_event() {
    let enter = format!(
        "<presence to='{HALL}/J'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    let subscribe = format!("<presence to='{ROMEO}' type='subscribe'/>");
    let cases = [
        (EventKind::Available, "<presence/>"),
        (EventKind::Subscription, &subscribe),
        (EventKind::Joined, &enter),
    ];
    for (kind, _) in cases {
        let addresses = vec!["capulet.lit".into()];
        let (mut world, juliet, _) = stage(Receiver {
            name: "j".into(),
            kinds: vec![kind],
            addresses,
            journal_max: None,
        });
        let full = [(
            "capulet.lit".into(),
            [(JULIET.into(), QueueState::Overfull)].into(),
        )]
        .into();
        world.options.event_backlogs.store(Arc::new(
            [("j".into(), Backlog { waiting: 1, full })].into(),
        ));
        for (caused, presence) in cases {
            world.says(juliet, presence);
            let is_refused = world
                .hears_xml(juliet)
                .concat()
                .contains("resource-constraint");
            assert_eq!(is_refused, caused == kind, "{kind:?}: {presence}");
        }
    }
}

fn webhook(kind: EventKind, address: &str) -> Receiver {
    Receiver {
        name: "j".into(),
        kinds: vec![kind],
        addresses: vec![address.into()],
        journal_max: None,
    }
}

#[test]
fn a_full_share_refuses_only_the_stanzas_whose_events_the_receiver_takes() {
    use EventKind::{
        Account, Connected, Message, MessageSent, PushNeeded, RoomMessage, RoomPrivateMessage,
    };
    for (kind, expected) in [
        (Connected, [false, false, false]),
        (Account, [false, false, false]),
        (MessageSent, [true, false, true]),
        (Message, [true, false, true]),
        (RoomMessage, [false, true, false]),
        (RoomPrivateMessage, [false, false, true]),
        (PushNeeded, [true, true, true]),
    ] {
        let (mut world, juliet, romeo) = stage(webhook(kind, "*"));
        join(&mut world, romeo, "R");
        set_persistent(&mut world, romeo, true);
        join(&mut world, juliet, "J");
        fill(&world, &[("montague.lit", ROMEO)]);
        let heard = [JULIET, HALL, &format!("{HALL}/J")]
            .map(|to| say(&mut world, romeo, to, "<body>a</body>"));
        assert_eq!(
            heard.map(|it| it.contains("resource-constraint")),
            expected,
            "{kind:?}"
        );
        let fields = "<username>romeo</username><password>Wherefore art thou</password>";
        world.says(
            romeo,
            &format!(
                "<iq type='set' id='p'><query xmlns='{}'>{fields}</query></iq>",
                ns::REGISTER
            ),
        );
        assert_eq!(
            world
                .hears_xml(romeo)
                .concat()
                .contains("resource-constraint"),
            kind == Account
        );
    }
}

#[test]
fn a_flood_of_logins_is_refused() {
    let (mut world, ..) = stage(webhook(EventKind::Connected, "capulet.lit"));
    fill_last(&world, QueueState::Overfull);
    for (account, is_refused) in [(JULIET, true), ("nurse@capulet.lit", false)] {
        world.account(account);
        let client = world.connect(&account.parse().unwrap(), None, false);
        assert_eq!(world.refused(client).is_some(), is_refused);
    }
}

#[test]
fn a_room_refuses_the_member_whose_notifications_fill_a_share() {
    for whois in ["anyone", "moderators"] {
        let (mut world, _, romeo) = stage(webhook(EventKind::PushNeeded, JULIET));
        world.options.inbox = true;
        join(&mut world, romeo, "R");
        let fields = [
            ("membersonly", "1"),
            ("persistentroom", "1"),
            ("whois", whois),
        ]
        .map(|(var, it)| format!("<field var='muc#roomconfig_{var}'><value>{it}</value></field>"));
        as_owner(
            &mut world,
            romeo,
            &format!(
                "<x xmlns='jabber:x:data' type='submit'>{}</x>",
                fields.concat()
            ),
        );
        let items = [JULIET, "tybalt@capulet.lit"]
            .map(|it| format!("<item affiliation='member' jid='{it}'/>"));
        let query = format!(
            "<query xmlns='{}'>{}</query>",
            ns::MUC_ADMIN,
            items.concat()
        );
        world.says(
            romeo,
            &format!("<iq to='{HALL}' type='set' id='a'>{query}</iq>"),
        );
        let absent = format!(
            "<message from='tybalt@capulet.lit' to='{HALL}' type='groupchat'><body>a</body></message>"
        );
        world.arrives(&absent);
        assert_eq!(
            fill_last(&world, QueueState::Full).contains("tybalt"),
            whois == "anyone"
        );
        world.arrives(&absent);
        for is_refused in [false, true] {
            assert_eq!(
                say(&mut world, romeo, HALL, "<body>a</body>").contains("resource-constraint"),
                is_refused
            );
            assert_eq!(queued(&world, JULIET).len(), 2);
            fill_last(&world, QueueState::Full);
        }
    }
}

#[test]
fn a_flood_in_a_room_of_another_server_stops_only_its_nickname() {
    const FAR: &str = "hall@rooms.far.example";
    let (mut world, juliet, _) = stage(Receiver::journal("j", &["capulet.lit"]));
    let flooder = world.enter("tybalt@capulet.lit/a");
    let is_heard = |world: &mut World, from: &str, kind: &str| {
        world.arrives(&format!(
            "<message from='{from}' to='{JULIET}/a' type='{kind}'><body>far</body></message>"
        ));
        world.hears_xml(juliet).concat().contains("<body>far")
    };
    assert!(is_heard(&mut world, &format!("{FAR}/T"), "groupchat"));
    fill_last(&world, QueueState::Overfull);
    assert!(is_heard(&mut world, "paris@far.example/a", "chat"));
    for (client, nick, is_refused) in [(flooder, "T", true), (juliet, "J", false)] {
        world.says(
            client,
            &format!(
                "<presence to='{FAR}/{nick}'><x xmlns='{}'/></presence>",
                ns::MUC
            ),
        );
        world.says(
            client,
            &format!("<message to='{FAR}' type='groupchat'><body>a</body></message>"),
        );
        assert_eq!(
            world
                .hears_xml(client)
                .concat()
                .contains("resource-constraint"),
            is_refused
        );
        assert_eq!(
            is_heard(&mut world, &format!("{FAR}/{nick}"), "groupchat"),
            !is_refused
        );
    }
    fill(&world, &[("other servers", "far.example")]);
    assert!(!is_heard(&mut world, "invented@new.far.example/a", "chat"));
}

#[test]
fn the_nicknames_of_an_account_at_another_server_have_one_share() {
    const FAR: &str = "hall@rooms.far.example";
    let (mut world, juliet, _) = stage(Receiver::journal("j", &["capulet.lit"]));
    world.says(
        juliet,
        &format!("<presence to='{FAR}/J'><x xmlns='{}'/></presence>", ns::MUC),
    );
    let own = format!("<x xmlns='{}'><status code='110'/></x>", ns::MUC_USER);
    world.arrives(&format!(
        "<presence from='{FAR}/J' to='{JULIET}/a'>{own}</presence>"
    ));
    for nick in ["J", "T"] {
        world.arrives(&format!(
            "<message from='{FAR}/{nick}' to='{JULIET}/a' type='groupchat'><body>a</body></message>"
        ));
    }
    let fields = Vec::from_iter(
        (0..QUEUES).flat_map(|it| world.store.select(EVENTS.all(events::queue("j", it)))),
    );
    assert_eq!(
        Vec::from_iter(fields.iter().map(|it| author_of_field(&it.0))),
        [Some(JULIET), Some(JULIET), None]
    );
    let tybalt = world.enter("tybalt@capulet.lit/a");
    fill(
        &world,
        &[("other servers", &format!("far.example {JULIET}"))],
    );
    for (client, room, is_refused) in [
        (juliet, "new@rooms.far.example", true),
        (juliet, "hall@near.example", false),
        (tybalt, FAR, false),
    ] {
        world.says(
            client,
            &format!("<message to='{room}' type='groupchat'><body>a</body></message>"),
        );
        assert_eq!(
            world
                .hears_xml(client)
                .concat()
                .contains("resource-constraint"),
            is_refused
        );
    }
}

#[test]
fn only_a_changed_subscription_is_an_event() {
    let kinds = vec![EventKind::Subscription];
    let addresses = vec![JULIET.into()];
    let (mut world, juliet, romeo) = stage(Receiver {
        name: "j".into(),
        kinds,
        addresses,
        journal_max: None,
    });
    let item = format!(
        "<query xmlns='{}'><item jid='{ROMEO}' name='R'/></query>",
        ns::ROSTER
    );
    world.says(juliet, &format!("<iq type='set' id='r'>{item}</iq>"));
    world.says(
        juliet,
        &format!("<presence to='{ROMEO}' type='subscribe'/>"),
    );
    assert_eq!(column(&world, JULIET, "event"), "");
    world.says(
        romeo,
        &format!("<presence to='{JULIET}' type='subscribed'/>"),
    );
    assert_eq!(column(&world, JULIET, "event"), "subscription");
}

#[test]
fn a_request_for_approval_counts_for_the_subscriber() {
    let (mut world, juliet, romeo) = stage(Receiver::journal("j", &[JULIET]));
    let iq = |it: &str| {
        format!(
            "<iq to='{JULIET}' type='set' id='p'><pubsub xmlns='{}'>{it}</pubsub></iq>",
            ns::PUBSUB
        )
    };
    let field = "<field var='pubsub#access_model'><value>authorize</value></field>";
    let form = format!(
        "<configure><x xmlns='{}' type='submit'>{field}</x></configure>",
        ns::DATA
    );
    for node in ["first", "second"] {
        world.says(juliet, &iq(&format!("<create node='{node}'/>{form}")));
        world.says(
            romeo,
            &iq(&format!("<subscribe node='{node}' jid='{ROMEO}'/>")),
        );
        assert_eq!(column(&world, JULIET, "sender"), ROMEO);
        fill(&world, &[("montague.lit", ROMEO)]);
    }
}

#[test]
fn receipts_and_each_occupant_of_a_room_outside_the_journal_have_their_own_shares() {
    let (mut world, juliet, romeo) = stage(Receiver::journal("j", &[JULIET]));
    join(&mut world, romeo, "R");
    set_persistent(&mut world, romeo, true);
    join(&mut world, juliet, "J");
    for (flooder, to, children) in [
        (romeo, HALL, "<body>a</body>"),
        (
            juliet,
            ROMEO,
            "<received xmlns='urn:xmpp:receipts' id='m'/>",
        ),
    ] {
        say(&mut world, flooder, to, children);
        fill_last(&world, QueueState::Full);
        assert!(say(&mut world, flooder, to, children).contains("resource-constraint"));
        assert!(!say(&mut world, juliet, to, "<body>a</body>").contains("resource-constraint"));
    }
}

#[test]
fn private_messages_and_invitations_of_an_occupant_silence_no_other_occupant() {
    let private = format!("<message to='{HALL}/J' type='chat' id='m'><body>a</body></message>");
    let invite = format!("<x xmlns='{}'><invite to='{JULIET}'/></x>", ns::MUC_USER);
    for flood in [
        private,
        format!("<message to='{HALL}' id='m'>{invite}</message>"),
    ] {
        let (mut world, juliet, romeo) = stage(Receiver::journal("j", &[JULIET]));
        join(&mut world, romeo, "R");
        set_persistent(&mut world, romeo, true);
        join(&mut world, juliet, "J");
        world.says(romeo, &flood);
        assert_eq!(
            column(&world, JULIET, "event").rsplit(' ').next(),
            Some("message")
        );
        fill_last(&world, QueueState::Full);
        assert!(
            !say(&mut world, juliet, HALL, "<body>a</body>").contains("resource-constraint"),
            "{flood}"
        );
        world.says(romeo, &flood);
        assert!(
            world
                .hears_xml(romeo)
                .concat()
                .contains("resource-constraint"),
            "{flood}"
        );
    }
}

#[test]
fn a_message_that_a_rule_keeps_from_a_member_is_a_refused_attempt() {
    let (mut world, _, romeo) = stage(Receiver::journal("j", &[JULIET]));
    world.options.inbox = true;
    join(&mut world, romeo, "R");
    let fields = "<field var='muc#roomconfig_membersonly'><value>1</value></field>\
        <field var='muc#roomconfig_persistentroom'><value>1</value></field>";
    as_owner(
        &mut world,
        romeo,
        &format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>"),
    );
    let query = format!(
        "<query xmlns='{}'><item affiliation='member' jid='{JULIET}'/></query>",
        ns::MUC_ADMIN
    );
    world.says(
        romeo,
        &format!("<iq to='{HALL}' type='set' id='a'>{query}</iq>"),
    );
    let rule = json!([{ "name": "a", "to": [JULIET], "contact": false, "action": "drop" }]);
    world.options.rules.set(vec![
        RuleList::new(ALL_DOMAINS, serde_json::from_value(rule).unwrap()).unwrap(),
    ]);
    say(&mut world, romeo, HALL, "<body>sell</body>");
    let last = queued(&world, JULIET).pop().unwrap();
    assert_eq!([&last["event"], &last["body"]], ["refused", "sell"]);
}

#[test]
fn a_full_journal_refuses_the_messages_of_its_addresses() {
    let (mut world, juliet, romeo) = stage(Receiver::journal("j", &["capulet.lit"]));
    join(&mut world, romeo, "R");
    set_persistent(&mut world, romeo, true);
    for is_full in [true, false] {
        fill(
            &world,
            if is_full {
                &[("capulet.lit", ""), ("montague.lit", "")]
            } else {
                &[]
            },
        );
        for (client, to, log) in [
            (juliet, ROMEO, ARCHIVE),
            (romeo, JULIET, ARCHIVE),
            (romeo, HALL, HISTORY),
        ] {
            let heard = say(&mut world, client, to, "<body>secret</body>");
            assert_eq!(
                (
                    heard.contains("resource-constraint"),
                    has_secret(&world, log, to)
                ),
                (is_full, !is_full)
            );
        }
        assert!(
            !say(&mut world, romeo, ROMEO, "<body>note</body>").contains("resource-constraint")
        );
    }
}

#[test]
fn an_affiliation_counts_for_the_user_who_changes_it() {
    let (mut world, _, romeo) = stage(Receiver::journal("j", &["capulet.lit"]));
    join(&mut world, romeo, "R");
    let query = format!(
        "<query xmlns='{}'><item affiliation='outcast' jid='a@b.lit'/></query>",
        ns::MUC_ADMIN
    );
    world.says(
        romeo,
        &format!("<iq to='{HALL}' type='set' id='a'>{query}</iq>"),
    );
    assert_eq!(column(&world, HALL, "affiliation"), "owner outcast");
    for (field, _) in
        (0..QUEUES).flat_map(|it| world.store.select(EVENTS.all(events::queue("j", it))))
    {
        assert!(
            !field.contains(HALL) || path_of_field(&field, &world.options)[1] == ROMEO,
            "{field}"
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
    world.store.persist(&files::record(&romeo, 1, &file, 0));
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
