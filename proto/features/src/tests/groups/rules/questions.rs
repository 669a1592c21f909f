//! The rules for joins, new rooms, contact requests and other requests, and their questions.

use muster_proto::domains::DomainState;
use muster_proto::ns::{CONVERSATIONS, DISCO_INFO, DISCO_ITEMS, MUCSUB, REGISTER};
use muster_proto::options::RoomCreators;
use muster_proto::rules::ask::{FilterAnswer, Question};

use super::*;
use crate::tests::session::submitted_requests::get_as;

const SERVICE: &str = include_str!("../../../../../../docs/rules/service.toml");
const POINTS: &str = "urn:example:points";
const TEAM: &str = "app1_team@conference.capulet.lit";
const JOINED: &str = "code='110'";
const ANSWERED: &str = "<points xmlns='urn:example:points'>7</points>";

/// Refuses Bob, answers the requests for points, and passes everything else.
fn service(question: &Question) -> FilterAnswer {
    let payload = question.stanza.payload.as_ref();
    if question.user == bare("bob") || question.nickname.as_deref() == Some("boss") {
        FilterAnswer::Refuse {
            reason: Some("Not you.".into()),
            condition: None,
        }
    } else if payload.is_some_and(|it| *it.ns == *POINTS) {
        FilterAnswer::Answer {
            payload: Some(ANSWERED.into()),
        }
    } else {
        FilterAnswer::Pass
    }
}

/// The [`bank`] with this list of the cluster, and with the [`service`].
fn served(file: &str) -> (World, [Client; 3]) {
    let (mut world, clients) = bank();
    set(&mut world, ALL_DOMAINS, file);
    world.filter = Some(service);
    (world, clients)
}

/// A list with one rule that asks.
fn asking(conditions: &str) -> String {
    format!("rules = [{{ name = 'a', {conditions}, action = 'ask', filter = 'f' }}]")
}

/// The topic, the user and the nickname of each question since the last call.
fn asked(world: &mut World) -> Vec<String> {
    let line = |it: Question| {
        let user = it.user.node().map_or("", |it| it.as_str());
        let nick = it.nickname.as_deref().unwrap_or("-");
        format!("{} {user} {nick}", it.topic.name())
    };
    world.questions.drain(..).map(line).collect()
}

fn get(to: &str, namespace: &str) -> String {
    format!("<iq type='get' id='q' to='{to}'><query xmlns='{namespace}'/></iq>")
}

fn enter(room: &str, nick: &str) -> String {
    format!("<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
}

fn subscribe(room: &str, attributes: &str) -> String {
    set_iq(room, &format!("<subscribe xmlns='{MUCSUB}' {attributes}/>"))
}

#[test]
fn a_filter_tells_a_new_room_from_a_join_and_decides_on_each_nickname() {
    let (mut world, [ann, bob, cat]) = served(SERVICE);
    assert_has(&join(&mut world, bob, TEAM), &[REFUSED, "Not you."]);
    assert!(world.room(TEAM).is_none());
    assert_has(&join(&mut world, ann, TEAM), &["code='201'"]);
    assert_has(&join(&mut world, cat, TEAM), &[JOINED]);
    assert_has(&join(&mut world, bob, TEAM), &[REFUSED]);
    assert_has(&join(&mut world, bob, HALL), &[JOINED]);
    assert_eq!(
        asked(&mut world),
        [
            "new_room bob bob",
            "new_room ann ann",
            "join cat cat",
            "join bob bob"
        ]
    );
    assert_eq!(counts(&world, ALL_DOMAINS), [0, 4]);

    let rename = |nick| format!("<presence to='{TEAM}/{nick}'/>");
    assert_has(&answer(&mut world, cat, &rename("boss")), &[REFUSED]);
    assert_has(&answer(&mut world, cat, &rename("kit")), &["code='303'"]);
    assert_eq!(asked(&mut world), ["join cat boss", "join cat kit"]);
    let occupant = world.room(TEAM).unwrap().occupant("kit").unwrap();
    assert_eq!(
        occupant.shown().presence.tags("passed-by-filter").count(),
        0
    );

    // A status and a leave need no filter.
    world.filter = Some(|_| FilterAnswer::Unavailable);
    let away = format!("<presence to='{TEAM}/kit'><show>away</show></presence>");
    assert_has(&answer(&mut world, cat, &away), &[JOINED, "away"]);
    let leave = format!("<presence to='{TEAM}/kit' type='unavailable'/>");
    assert_has(&answer(&mut world, cat, &leave), &[JOINED, "unavailable"]);
    assert_has(
        &answer(&mut world, cat, &enter(TEAM, "cat")),
        &["resource-constraint", "type='wait'", "not available now"],
    );
}

#[test]
fn a_rule_for_new_rooms_leaves_other_joins_alone() {
    let (mut world, [ann, bob, _]) = served(
        "rules = [{ name = 'a', to = ['app1_*@conference.capulet.lit'], kinds = ['new_room'], action = 'refuse' },
        { name = 'b', kinds = ['new_room'], action = 'ask', filter = 'f' }]",
    );
    assert_has(&join(&mut world, ann, TEAM), &[REFUSED]);
    assert_has(&join(&mut world, bob, HALL), &["Not you."]);
    assert_has(&join(&mut world, ann, HALL), &["code='201'"]);
    assert_has(&join(&mut world, bob, HALL), &[JOINED]);
    assert_eq!(asked(&mut world), ["new_room bob bob", "new_room ann ann"]);
    assert_eq!(counts(&world, ALL_DOMAINS), [1, 2]);
}

#[test]
fn the_room_of_a_shared_group_is_not_new() {
    let (mut world, [ann, _, cat]) = served(&asking("kinds = ['room']"));
    let group = Group {
        rooms: [BareJid::new(HALL).unwrap()].into_iter().collect(),
        ..Group::named("research")
    };
    put(&mut world, &group);
    let refusal = answer(&mut world, cat, &subscribe(HALL, "nick='c'"));
    assert_has(&refusal, &["type='error'"]);
    assert_has(&answer(&mut world, ann, &enter(HALL, "ann")), &[JOINED]);
    assert_eq!(world.questions[1].standing.unwrap().0.name(), "member");
    assert_eq!(asked(&mut world), ["join cat c", "join ann ann"]);
}

#[test]
fn the_answer_about_a_new_room_admits_nobody_to_an_existing_one() {
    let (mut world, [ann, _, cat]) = served(&asking("kinds = ['room']"));
    let join_of_cat = muster_proto::testing::stanza(&enter(HALL, "cat"));
    let mut join_of_cat = join_of_cat.with_from(world.jid(cat));
    world.filter = Some(|_| FilterAnswer::Drop);
    world.says(cat, &enter(HALL, "cat"));
    let question = world.questions.remove(0);
    question.apply(
        &FilterAnswer::Pass,
        &mut join_of_cat,
        &world.options.limits.xml(),
    );

    // Ann creates the room while the answered join waits for its step.
    world.filter = Some(service);
    join(&mut world, ann, HALL);
    world.filter = None;
    world.arrives_stanza(join_of_cat);
    assert_has(&heard(&mut world, cat), &["resource-constraint"]);
    assert_eq!(world.room(HALL).unwrap().occupant_count(), 1);
}

#[test]
fn no_way_leads_around_a_guarded_join() {
    let (mut world, [ann, bob, cat]) = served(SERVICE);
    join(&mut world, ann, TEAM);
    for child in ["<body>merger</body>", "<subject>merger</subject>"] {
        let message = format!("<message type='groupchat' to='{TEAM}'>{child}</message>");
        world.says(ann, &message);
    }
    asked(&mut world);

    let archive = set_iq(TEAM, &format!("<query xmlns='{MAM}'/>"));
    let nick = "<field var='muc#register_roomnick'><value>b</value></field>";
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{nick}</x>");
    let register = set_iq(TEAM, &format!("<query xmlns='{REGISTER}'>{form}</query>"));
    let subscribe = subscribe(TEAM, "nick='b'");
    for request in [&archive, &register, &subscribe] {
        assert_has(&answer(&mut world, bob, request), &[REFUSED]);
    }
    assert_eq!(
        asked(&mut world),
        ["join bob -", "join bob -", "join bob b"]
    );

    assert_lacks(&answer(&mut world, bob, &get(TEAM, DISCO_INFO)), "merger");
    assert_lacks(&answer(&mut world, bob, &get(TEAM, DISCO_ITEMS)), "/ann");
    let count = format!("<iq type='get' id='c' to='{TEAM}'><count xmlns='{CONVERSATIONS}'/></iq>");
    assert_has(&answer(&mut world, bob, &count), &["forbidden"]);

    assert_has(&answer(&mut world, cat, &archive), &["merger"]);
    assert_has(&answer(&mut world, ann, &archive), &["merger"]);
    assert_has(
        &answer(&mut world, ann, &get(TEAM, DISCO_INFO)),
        &["merger"],
    );
    assert_eq!(asked(&mut world), ["join cat -"]);
}

#[test]
fn a_subscription_is_a_join_of_the_subscriber_and_can_be_a_new_room() {
    let (mut world, [ann, bob, cat]) = served(SERVICE);
    let of_bob = subscribe(TEAM, "nick='b' jid='bob@capulet.lit'");
    assert_has(&answer(&mut world, bob, &of_bob), &[REFUSED]);
    assert_has(
        &answer(&mut world, ann, &of_bob),
        &["Create this room before"],
    );
    assert!(world.room(TEAM).is_none_or(|it| !it.exists()));

    for (client, nick) in [(ann, "nick='a'"), (cat, "nick='c'")] {
        let result = answer(&mut world, client, &subscribe(TEAM, nick));
        assert_has(&result, &["type='result'"]);
    }
    assert_has(&answer(&mut world, ann, &of_bob), &[REFUSED]);
    assert_has(&answer(&mut world, cat, &get(TEAM, POINTS)), &[ANSWERED]);
    assert_eq!(
        asked(&mut world),
        [
            "new_room bob b",
            "new_room ann b",
            "new_room ann a",
            "join cat c",
            "join bob b",
            "request cat c"
        ]
    );
    assert_has(
        &answer(&mut world, cat, &get(TEAM, DISCO_INFO)),
        &["roominfo_subject"],
    );

    let all = format!("namespace = ['{MUCSUB}']");
    set(&mut world, ALL_DOMAINS, &asking(&all));
    world.filter = Some(|_| FilterAnswer::Unavailable);
    assert_has(
        &answer(&mut world, cat, &subscribe(HALL, "nick='c'")),
        &["resource-constraint"],
    );
    let leave = set_iq(TEAM, &format!("<unsubscribe xmlns='{MUCSUB}'/>"));
    assert_has(&answer(&mut world, cat, &leave), &["type='result'"]);
}

#[test]
fn a_question_has_no_password_of_a_room_or_an_account() {
    let (mut world, [ann, ..]) = served(
        "rules = [{ name = 'a', kinds = ['room', 'request'], action = 'ask', filter = 'f' },
        { name = 'b', namespace = ['jabber:iq:register'], action = 'ask', filter = 'f' }]",
    );
    let secret = "<password>sesame</password>";
    let field = "<field var='muc#roomconfig_roomsecret'><value>sesame</value></field>";
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
    let stanzas = [
        format!("<presence to='{HALL}/ann'><x xmlns='{MUC}'>{secret}</x></presence>"),
        format!("<presence to='a@mantua.lit/ann'><x xmlns='{MUC}'>{secret}</x></presence>"),
        set_iq(HALL, &format!("<query xmlns='{MUC_OWNER}'>{form}</query>")),
        set_iq(
            "a@mantua.lit",
            &format!("<subscribe xmlns='urn:xmpp:mucsub:0' password='sesame'>{secret}</subscribe>"),
        ),
        set_iq(
            "capulet.lit",
            &format!("<query xmlns='{REGISTER}'>{secret}</query>"),
        ),
    ];
    let shown = |it: Question| String::from_utf8(it.shown().to_xml()).unwrap();
    for stanza in stanzas {
        world.says(ann, &stanza);
        let all = String::from_iter(world.questions.drain(..).map(shown));
        assert_has(&all, &["ann@capulet.lit"]);
        assert_lacks(&all, "sesame");
    }

    world.says(ann, &set_iq(HALL, &format!("<a xmlns='b'>{secret}</a>")));
    assert_has(&shown(world.questions.remove(0)), &[secret]);
}

#[test]
fn a_filter_decides_on_a_contact_request_and_not_on_its_answer() {
    let (mut world, [ann, bob, cat]) = served(&asking("kinds = ['subscription']"));
    let request = "<presence type='subscribe' to='cat@capulet.lit'/>";
    assert_has(&answer(&mut world, bob, request), &[REFUSED, "Not you."]);
    assert_eq!(heard(&mut world, cat), "");
    assert_eq!(roster(&mut world, bob), [""; 0]);

    befriend(&mut world, ann, cat);
    assert_has(&roster(&mut world, cat).concat(), &["ann both"]);
    world.arrives("<presence type='subscribe' from='tom@mantua.lit' to='cat@capulet.lit'/>");
    assert_has(&heard(&mut world, cat), &["tom@mantua.lit"]);
    assert_eq!(
        asked(&mut world),
        ["bob", "ann", "cat", "tom"].map(|it| format!("subscription {it} -"))
    );
}

#[test]
fn a_filter_answers_a_request_to_each_kind_of_address_once() {
    let (mut world, [ann, bob, cat]) = served(&asking(&format!("namespace = ['{POINTS}']")));
    for client in [ann, cat] {
        join(&mut world, client, HALL);
    }
    let _ = [ann, cat].map(|it| heard(&mut world, it));

    let receivers = [
        "capulet.lit",
        "ann@capulet.lit",
        "cat@capulet.lit",
        "cat@capulet.lit/r",
        "conference.capulet.lit",
        HALL,
        "hall@conference.capulet.lit/cat",
        "montague.lit",
        "mantua.lit",
    ];
    for to in receivers {
        assert_eq!(
            answer(&mut world, ann, &get(to, POINTS)),
            format!("<iq to='ann@capulet.lit/r' from='{to}' id='q' type='result'>{ANSWERED}</iq>")
        );
        assert_eq!(asked(&mut world).len(), 1, "{to}");
    }
    assert_eq!(heard(&mut world, cat), "");
    assert_eq!(counts(&world, ALL_DOMAINS), [receivers.len() as u64]);
    assert_has(&answer(&mut world, bob, &get(HALL, POINTS)), &["Not you."]);

    let own = format!("<iq type='get' id='q'><query xmlns='{POINTS}'/></iq>");
    world.filter = Some(|_| FilterAnswer::Answer { payload: None });
    assert_has(&answer(&mut world, ann, &own), &["type='result'/>"]);
    world.filter = Some(|_| FilterAnswer::Refuse {
        reason: None,
        condition: Some("item-not-found".into()),
    });
    assert_has(&answer(&mut world, ann, &own), &["<item-not-found"]);
}

#[test]
fn filters_and_walls_apply_to_a_request_that_the_api_sends_as_a_user() {
    let (mut world, [ann, bob, _]) = served(&asking(&format!("namespace = ['{POINTS}']")));
    join(&mut world, ann, HALL);
    let points = format!("<query xmlns='{POINTS}'/>");
    for to in [
        "capulet.lit",
        "ann@capulet.lit",
        "cat@capulet.lit/r",
        HALL,
        "mantua.lit",
    ] {
        let answer = get_as(&mut world, "ann@capulet.lit", to, &points);
        assert_has(&answer, &[ANSWERED]);
        assert_eq!(asked(&mut world).len(), 1, "{to}");
        let answer = get_as(&mut world, "bob@capulet.lit", to, &points);
        assert_has(&answer, &["Not you."]);
        asked(&mut world);
    }

    set(&mut world, "capulet.lit", WALL);
    heard(&mut world, bob);
    let ping = "<ping xmlns='urn:xmpp:ping'/>";
    let answer = get_as(&mut world, "ann@capulet.lit", "bob@capulet.lit/r", ping);
    assert_has(&answer, &[REFUSED]);
    assert_eq!(heard(&mut world, bob), "");
}

#[test]
fn a_request_that_passes_has_its_usual_answer_and_the_own_server_needs_a_namespace() {
    let (mut world, [ann, _, cat]) = served(&asking("kinds = ['request']"));
    for client in [ann, cat] {
        join(&mut world, client, HALL);
    }
    asked(&mut world);

    for to in [HALL, "capulet.lit", "ann@capulet.lit"] {
        assert_has(
            &answer(&mut world, ann, &get(to, DISCO_INFO)),
            &["<identity"],
        );
    }
    let profile = format!("<iq type='get' id='q' to='{HALL}/cat'><vCard xmlns='vcard-temp'/></iq>");
    assert_lacks(&answer(&mut world, ann, &profile), "bad-request");
    world.says(ann, &get("cat@capulet.lit/r", "b"));
    assert_has(&heard(&mut world, cat), &["<query xmlns='b'/></iq>"]);
    world.says(cat, "<iq type='result' id='q' to='ann@capulet.lit/r'/>");
    assert_has(&heard(&mut world, ann), &["type='result'"]);
    assert_eq!(
        asked(&mut world),
        ["request ann ann", "request ann ann", "request ann -"]
    );
}

#[test]
fn a_rule_without_kinds_still_asks_only_about_messages() {
    let (mut world, [ann, _, cat]) = served(&asking("from = ['capulet.lit']"));
    join(&mut world, ann, HALL);
    world.says(ann, &enter("a@mantua.lit", "ann"));
    befriend(&mut world, ann, cat);
    world.says(ann, &get("cat@capulet.lit/r", POINTS));
    world.says(ann, &chat("cat@capulet.lit", "a"));
    assert_eq!(asked(&mut world), ["message ann -"]);
}

#[test]
fn an_answer_suits_only_a_request_and_a_change_only_a_message() {
    let (mut world, [ann, ..]) = served(&asking("kinds = ['message', 'room', 'request']"));
    world.filter = Some(|_| FilterAnswer::Answer { payload: None });
    for stanza in [chat("cat@capulet.lit", "a"), enter(HALL, "ann")] {
        assert_has(&answer(&mut world, ann, &stanza), &["resource-constraint"]);
    }

    world.filter = Some(|_| FilterAnswer::Change {
        body: None,
        payload: Some("<a xmlns='b'/>".into()),
    });
    for stanza in [get("cat@capulet.lit", POINTS), enter(HALL, "ann")] {
        assert_has(&answer(&mut world, ann, &stanza), &["resource-constraint"]);
    }
}

#[test]
fn no_filter_answers_for_a_missing_room_or_against_a_ban_a_block_or_a_suspension() {
    let (mut world, [ann, _, cat]) = served(&asking(&format!("namespace = ['{POINTS}']")));
    let points = get(HALL, POINTS);
    assert_has(&answer(&mut world, cat, &points), &["item-not-found"]);

    join(&mut world, ann, HALL);
    let ban = "<item jid='cat@capulet.lit' affiliation='outcast'/>";
    let ban = format!(
        "<query xmlns='{}'>{ban}</query>",
        muster_proto::ns::MUC_ADMIN
    );
    world.says(ann, &set_iq(HALL, &ban));
    assert_has(&answer(&mut world, cat, &points), &["forbidden"]);

    world.says(ann, &block("cat@capulet.lit"));
    let points = get("ann@capulet.lit", POINTS);
    assert_has(&answer(&mut world, cat, &points), &["service-unavailable"]);

    let domains = &world.options.domains;
    domains.update("montague.lit", |it| it.state = DomainState::Suspended);
    let points = get("montague.lit", POINTS);
    assert_has(&answer(&mut world, cat, &points), &["service-unavailable"]);
    assert_eq!(asked(&mut world), [""; 0]);
}

#[test]
fn an_answer_comes_before_the_later_rules_of_its_own_list_only() {
    let (mut world, [ann, ..]) = served("rules = []");
    let file = format!(
        "rules = [{{ name = 'a', namespace = ['{POINTS}', 'b'], action = 'ask', filter = 'f' }},
        {{ name = 'b', to = ['cat@capulet.lit'], kinds = ['request'], action = 'refuse' }}]"
    );
    set(&mut world, "capulet.lit", &file);
    let mut reply = |to, namespace| answer(&mut world, ann, &get(to, namespace));
    assert_has(&reply("cat@capulet.lit", POINTS), &[ANSWERED]);
    assert_has(&reply("cat@capulet.lit", "b"), &[REFUSED]);

    let closed = "rules = [{ name = 'a', action = 'refuse' }]";
    set(&mut world, "montague.lit", closed);
    asked(&mut world);
    let points = get("romeo@montague.lit", POINTS);
    assert_has(&answer(&mut world, ann, &points), &[REFUSED]);
    assert_eq!(asked(&mut world), [""; 0]);
}

#[test]
fn the_filter_of_a_domain_sees_nothing_of_another() {
    let (mut world, [ann, ..]) = served("rules = []");
    let file = format!(
        "rules = [{{ name = 'a', kinds = ['room', 'request', 'subscription'], action = 'ask', filter = 'f' }},
        {{ name = 'b', to = ['*@capulet.lit', 'host:capulet.lit'], namespace = ['{POINTS}'], action = 'ask', filter = 'f' }}]"
    );
    set(&mut world, "montague.lit", &file);

    join(&mut world, ann, HALL);
    world.says(ann, "<presence type='subscribe' to='cat@capulet.lit'/>");
    for to in ["capulet.lit", "ann@capulet.lit", HALL] {
        assert_lacks(&answer(&mut world, ann, &get(to, DISCO_INFO)), POINTS);
        assert_lacks(&answer(&mut world, ann, &get(to, POINTS)), ANSWERED);
    }
    assert_eq!(asked(&mut world), [""; 0]);
}

#[test]
fn discovery_lists_a_namespace_at_exactly_the_addresses_of_its_rule() {
    let (mut world, [ann, ..]) = served("rules = []");
    for room in [HALL, TEAM] {
        join(&mut world, ann, room);
    }
    let addresses = [
        "capulet.lit",
        "ann@capulet.lit",
        "conference.capulet.lit",
        HALL,
        TEAM,
        "montague.lit",
    ];
    let rule = |more: &str| asking(&format!("namespace = ['{POINTS}'], {more}"));
    let earlier = format!(
        "rules = [{{ name = 'b', to = ['{HALL}'], kinds = ['request'], namespace = ['{POINTS}'], action = 'refuse' }}, "
    );
    let rooms = rule("to = ['*@conference.capulet.lit']");

    for (file, expected) in [
        (SERVICE.to_owned(), [1, 0, 0, 0, 1, 0]),
        (rule("to = ['*@capulet.lit']"), [0, 1, 0, 0, 0, 0]),
        (rule("to = ['conference.capulet.lit']"), [0, 0, 1, 1, 1, 0]),
        (rooms.replace("rules = [", &earlier), [0, 0, 0, 0, 1, 0]),
        (rule("from = ['a*@capulet.lit']"), [1, 1, 1, 1, 1, 0]),
        (rule("announce = true"), [1; 6]),
        (rule("announce = false"), [0; 6]),
        (rule("kinds = ['message']"), [0; 6]),
    ] {
        set(&mut world, ALL_DOMAINS, &file);
        let count = |to| {
            let info = answer(&mut world, ann, &get(to, DISCO_INFO));
            assert_has(&info, &["<identity"]);
            info.matches(POINTS).count()
        };
        assert_eq!(addresses.map(count), expected, "{file}");
    }

    let own = format!("namespace = ['{DISCO_ITEMS}']");
    set(&mut world, ALL_DOMAINS, &asking(&own));
    for to in addresses {
        let info = answer(&mut world, ann, &get(to, DISCO_INFO));
        assert_eq!(info.matches(DISCO_ITEMS).count(), 1, "{to}");
    }
}

#[test]
fn a_namespace_matches_any_child_of_a_message() {
    let (mut world, [ann, _, cat]) =
        served("rules = [{ name = 'a', namespace = ['urn:a'], action = 'refuse' }]");
    for (child, is_refused) in [
        ("<x xmlns='urn:a'/>", true),
        ("<p:x xmlns:p='urn:&#97;'/>", true),
        ("<x xmlns='urn:ab'>urn:a</x>", false),
    ] {
        let message = format!("<message to='cat@capulet.lit'><body>b</body>{child}</message>");
        assert_eq!(
            answer(&mut world, ann, &message).contains(REFUSED),
            is_refused
        );
        assert_eq!(heard(&mut world, cat).is_empty(), is_refused);
    }
}

#[test]
fn only_administrators_create_rooms_if_the_domain_says_so() {
    let (mut world, [ann, ..]) = bank();
    let domains = &world.options.domains;
    domains.update("capulet.lit", |it| it.room_creators = RoomCreators::Admins);
    let [admin, neighbour] =
        ["admin@capulet.lit/r", "admin@montague.lit/r"].map(|it| world.enter(it));

    for client in [ann, neighbour] {
        let refusal = join(&mut world, client, HALL);
        assert_has(&refusal, &["not-allowed", "Only administrators"]);
        let refusal = answer(&mut world, client, &subscribe(HALL, "nick='a'"));
        assert_has(&refusal, &["not-allowed", "Only administrators"]);
    }
    assert_has(&join(&mut world, admin, HALL), &["code='201'"]);
    assert_has(&join(&mut world, ann, HALL), &[JOINED]);
    let elsewhere = "hall@conference.montague.lit";
    assert_has(&join(&mut world, ann, elsewhere), &["code='201'"]);
}

#[test]
fn only_the_rules_of_the_first_version_count_as_readable_for_its_nodes() {
    let is_old = |file: &str| parse(file).iter().all(Rule::is_of_first_version);
    let old = asking("kinds = ['message', 'groupchat', 'invitation'], to = ['*.a.lit']");
    assert!([WALL, DOMAINS, STRANGERS, &old].into_iter().all(is_old));

    for new in [
        "kinds = ['room']",
        "namespace = ['a']",
        "to = ['a*@a.lit']",
        "from = ['host:a.lit']",
    ] {
        assert!(!is_old(&asking(new)), "{new}");
    }
    assert!(!is_old(
        "rules = [{ name = 'a', kinds = ['new_room'], action = 'drop' }]"
    ));
}

#[test]
fn a_list_has_few_and_short_patterns_that_need_a_second_pass() {
    let list = |patterns: Vec<String>| {
        let file = format!("rules = [{{ name = 'a', to = {patterns:?}, action = 'drop' }}]");
        RuleList::new(ALL_DOMAINS, parse(&file)).is_ok()
    };
    let many =
        |count: usize, rest: &str| Vec::from_iter((0..count).map(|it| format!("{it}{rest}")));
    assert!(list(many(5_000, "_*@a.lit")) && list(many(256, "*b@a.lit")));
    assert!(!list(many(257, "*b@a.lit")));
    assert!(!list(many(1, &format!("{}*@a.lit", "b".repeat(100)))));
}

/// Whether a pattern matches a name, by trying each length of each `*`.
fn matches_by_trial(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    name.strip_prefix(first)
        .is_some_and(|name| (0..=name.len()).any(|at| matches_by_trial(rest, &name[at..])))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn patterns_of_names_match_what_a_trial_matches(
        patterns in prop::collection::vec("[aB*]{1,5}", 1..40),
        names in prop::collection::vec("[ab]{1,6}", 20),
    ) {
        let rule = |(name, it): (usize, &String)| {
            format!("{{ name='{name}', to=['{it}@capulet.lit'], action='drop', count_only=true }},")
        };
        let file = format!("rules = [{}]", String::from_iter(patterns.iter().enumerate().map(rule)));
        let options = muster_proto::testing::options();
        options.rules.set(vec![RuleList::new(ALL_DOMAINS, parse(&file)).unwrap()]);

        let from = jid::Jid::new("tom@mantua.lit").unwrap();
        for name in names {
            let found = |host: &str| {
                let to = jid::Jid::new(&format!("{name}@{host}/r")).unwrap();
                let matches = Traffic::new(TrafficKind::Message, &from, &to).decide(&options).matches;
                Vec::from_iter(matches.iter().map(|it| it.rule().name.clone()))
            };
            let by_trial = (0..patterns.len()).filter(|it| matches_by_trial(&patterns[*it].to_lowercase(), &name));
            prop_assert_eq!(found("capulet.lit"), Vec::from_iter(by_trial.map(|it| it.to_string())));
            prop_assert!(found("conference.capulet.lit").is_empty());
        }
    }
}
