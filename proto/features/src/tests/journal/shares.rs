//! The shares of event queues: whom a record counts for, and what a full share refuses.

use super::*;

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
    assert_eq!(Vec::from_iter(senders), [ROMEO; 5]);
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
    let guest = format!("guest-{}@masks.lit", "a".repeat(32));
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
        has_push_content: false,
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
            has_push_content: false,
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
        has_push_content: false,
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
        has_push_content: false,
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
