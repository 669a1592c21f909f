//! Delivery rules, mostly with the files of `docs/rules`. Ann and Amy are in research, Bob is in
//! trading, and Cat is in neither.

mod questions;
mod text;
mod waiting;

use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::ns::{MAM, MUC, MUC_OWNER, MUC_USER, PUBSUB};
use muster_proto::rules::{
    self, ALL_DOMAINS, RULE_REVISIONS, RULES, Rule, RuleList, Traffic, TrafficKind,
};
use muster_proto::store::CLUSTER;
use proptest::prelude::*;

use super::*;
use crate::account::push::tests::accept;

pub(super) const WALL: &str = include_str!("../../../../../docs/rules/wall.toml");
const DOMAINS: &str = include_str!("../../../../../docs/rules/domains.toml");
pub(super) const STRANGERS: &str = include_str!("../../../../../docs/rules/strangers.toml");
const HALL: &str = "hall@conference.capulet.lit";
const REFUSED: &str = "policy-violation";

fn parse(file: &str) -> Vec<Rule> {
    let mut file: toml::Table =
        toml::from_str(&file.replace("example.org", "capulet.lit")).unwrap();
    file.remove("rules").unwrap().try_into().unwrap()
}

pub(super) fn set(world: &mut World, owner: &str, file: &str) {
    finish(rules::store(
        &world.host(),
        &RuleList::new(owner, parse(file)).unwrap(),
    ))
    .unwrap();
    world.reload_groups(None);
}

fn counts(world: &World, owner: &str) -> Vec<u64> {
    world
        .options
        .rules
        .list(owner)
        .unwrap()
        .counts()
        .map(|(_, count)| count)
        .collect()
}

/// The world without rules, and the clients of Ann, Bob and Cat.
fn bank() -> (World, [Client; 3]) {
    let mut world = crate::testing::new_world();
    world
        .options
        .domains
        .update("capulet.lit", |domain| domain.search = true);
    world.options.archive_search = true;
    world
        .store
        .set_field(&ACCOUNTS, "capulet.lit", "ann@capulet.lit", vec![]);
    for (name, members) in [("research", &["ann", "amy"][..]), ("trading", &["bob"])] {
        put(
            &mut world,
            &Group {
                members_see_each_other: false,
                ..Group::named(name)
            },
        );
        add(&mut world, name, members);
    }
    let clients = ["ann", "bob", "cat"].map(|name| online(&mut world, name));
    (world, clients)
}

fn chat(to: &str, text: &str) -> String {
    format!("<message type='chat' to='{to}'><body>{text}</body></message>")
}

fn befriend(world: &mut World, one: Client, other: Client) {
    for (asker, asked) in [(one, other), (other, one)] {
        world.says(
            asker,
            &format!(
                "<presence type='subscribe' to='{}'/>",
                world.jid(asked).to_bare()
            ),
        );
        world.says(
            asked,
            &format!(
                "<presence type='subscribed' to='{}'/>",
                world.jid(asker).to_bare()
            ),
        );
    }
    let _ = [one, other].map(|client| heard(world, client));
}

/// Enters a room, and makes a new one persistent. Returns what the client gets on entering.
fn join(world: &mut World, client: Client, room: &str) -> String {
    let nick = world.jid(client).node().unwrap().to_string();
    let entered = answer(
        world,
        client,
        &format!("<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>"),
    );
    let field = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>";
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
    answer(
        world,
        client,
        &format!(
            "<iq type='set' id='c' to='{room}'><query xmlns='{MUC_OWNER}'>{form}</query></iq>"
        ),
    );
    entered
}

fn invite(to: &str) -> String {
    format!("<message to='{HALL}'><x xmlns='{MUC_USER}'><invite to='{to}'/></x></message>")
}

#[track_caller]
fn assert_lacks(text: &str, part: &str) {
    assert!(!text.contains(part), "{part} is in {text}");
}

#[test]
fn no_direct_stanza_crosses_a_wall() {
    let stanzas = [
        "<message type='chat' to='TO'><body>a</body></message>",
        "<message type='groupchat' to='TO/r'><body>a</body></message>",
        "<message type='error' to='TO/r'><body>a</body></message>",
        "<message type='chat' to='TO'><propose xmlns='urn:xmpp:jingle-message:0' id='1'/></message>",
        "<message to='TO'><x xmlns='jabber:x:conference' jid='a@b.c'/></message>",
        "<iq type='set' id='1' to='TO/r'><jingle xmlns='urn:xmpp:jingle:1' action='session-initiate'/></iq>",
        "<iq type='result' id='1' to='TO/r'><a xmlns='b'/></iq>",
        "<presence to='TO'/>",
        "<presence to='TO' type='unavailable'><status>a</status></presence>",
        "<presence to='TO' type='subscribe'/>",
    ];
    let (mut world, [ann, bob, cat]) = bank();
    set(&mut world, "capulet.lit", WALL);
    for (from, to, passes) in [(ann, cat, true), (ann, bob, false), (bob, ann, false)] {
        let address = world.jid(to).to_bare().to_string();
        for stanza in stanzas {
            answer(&mut world, from, &stanza.replace("TO", &address));
            assert_eq!(
                world.hears(to).len(),
                usize::from(passes),
                "{address}: {stanza}"
            );
        }
        let profile =
            format!("<iq type='get' id='v' to='{address}'><vCard xmlns='vcard-temp'/></iq>");
        assert_eq!(
            answer(&mut world, from, &profile).contains("may not communicate"),
            !passes
        );
    }
    assert_eq!(counts(&world, "capulet.lit"), [22, 0, 0]);
    let search = "<iq type='set' id='s' to='capulet.lit'><query xmlns='jabber:iq:search'><nick>ann</nick></query></iq>";
    assert_has(&answer(&mut world, cat, search), &["ann@"]);
    assert_lacks(&answer(&mut world, bob, search), "ann@");
    assert_has(&join(&mut world, ann, "inn@rooms.mantua.lit"), &[REFUSED]);
    let items = format!(
        "<iq type='get' id='p' to='pubsub.capulet.lit'><pubsub xmlns='{PUBSUB}'><items node='n'/></pubsub></iq>"
    );
    assert_has(&answer(&mut world, ann, &items), &[REFUSED]);
}

#[test]
fn presence_and_personal_events_of_contacts_follow_the_groups() {
    let (mut world, [ann, _, cat]) = bank();
    set(&mut world, ALL_DOMAINS, WALL);
    befriend(&mut world, ann, cat);
    let pubsub = |body| {
        format!(
            "<iq type='set' id='p' to='ann@capulet.lit'><pubsub xmlns='{PUBSUB}'>{body}</pubsub></iq>"
        )
    };
    let publish = pubsub("<publish node='n'><item><tip xmlns='n'/></item></publish>");
    world.says(ann, &publish);
    answer(
        &mut world,
        cat,
        &pubsub("<subscribe node='n' jid='cat@capulet.lit'/>"),
    );
    world.says(ann, &publish);
    assert_has(&heard(&mut world, cat), &["<tip"]);

    add(&mut world, "trading", &["cat"]);
    assert_has(
        &heard(&mut world, cat),
        &["unavailable", "ann@capulet.lit/r"],
    );
    assert_has(
        &heard(&mut world, ann),
        &["unavailable", "cat@capulet.lit/r"],
    );
    world.says(ann, &publish);
    world.says(ann, "<presence><status>buy</status></presence>");
    let phone = world.bind("ann@capulet.lit/phone");
    assert_lacks(&answer(&mut world, phone, "<presence/>"), "cat@");
    world.closes(phone);
    put(&mut world, &Group::named("all"));
    add(&mut world, "all", &["ann", "cat"]);
    assert_lacks(&heard(&mut world, cat), "from='ann@");

    remove(&mut world, "trading", "cat");
    assert_has(&heard(&mut world, cat), &["buy"]);
    assert_has(&heard(&mut world, ann), &["cat@capulet.lit/r"]);
}

#[test]
fn separated_users_share_neither_a_room_nor_its_history() {
    let (mut world, [ann, bob, cat]) = bank();
    join(&mut world, ann, HALL);
    join(&mut world, bob, HALL);
    join(&mut world, cat, HALL);
    set(&mut world, ALL_DOMAINS, WALL);
    assert_has(&heard(&mut world, bob), &["code='307'", "code='110'"]);
    for (client, child) in [
        (ann, "<body>secret</body>"),
        (ann, "<subject>secret</subject>"),
        (cat, "<body>lunch</body>"),
    ] {
        world.says(
            client,
            &format!("<message type='groupchat' to='{HALL}'>{child}</message>"),
        );
    }
    assert_has(
        &answer(&mut world, ann, &invite("bob@capulet.lit")),
        &[REFUSED],
    );
    assert_eq!(heard(&mut world, bob), "");
    assert_has(&join(&mut world, bob, HALL), &[REFUSED]);
    let query = |form: &str| {
        format!("<iq type='set' id='q' to='{HALL}'><query xmlns='{MAM}'>{form}</query></iq>")
    };
    assert_has(&answer(&mut world, bob, &query("")), &["forbidden"]);

    world.closes(ann);
    let info = format!(
        "<iq type='get' id='i' to='{HALL}'><query xmlns='http://jabber.org/protocol/disco#info'/></iq>"
    );
    for read in [
        answer(&mut world, bob, &query("")) + &answer(&mut world, bob, &info),
        join(&mut world, bob, HALL),
    ] {
        assert_has(&read, &["lunch"]);
        assert_lacks(&read, "secret");
    }
    let search = query(&format!(
        "<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{MAM}</value></field>\
         <field var='{{urn:xmpp:fulltext:0}}fulltext'><value>secret</value></field></x>"
    ));
    assert_has(&answer(&mut world, cat, &search), &["<result"]);
    assert_lacks(&answer(&mut world, bob, &search), "<result");
}

#[test]
fn a_wall_hides_the_history_of_a_former_member() {
    for is_wall_older in [true, false] {
        let (mut world, [ann, bob, cat]) = bank();
        if is_wall_older {
            set(&mut world, ALL_DOMAINS, WALL);
        }
        join(&mut world, ann, HALL);
        let say = |world: &mut World, child: &str| {
            world.says(
                ann,
                &format!("<message type='groupchat' to='{HALL}'>{child}</message>"),
            );
        };
        say(&mut world, "<body>secret</body>");
        say(&mut world, "<subject>secret</subject>");

        set(&mut world, ALL_DOMAINS, WALL);
        remove(&mut world, "research", "ann");
        say(&mut world, "<body>farewell</body>");

        let query = format!("<iq type='set' id='q' to='{HALL}'><query xmlns='{MAM}'/></iq>");
        for read in [answer(&mut world, bob, &query), join(&mut world, bob, HALL)] {
            assert_has(&read, &["farewell"]);
            assert_lacks(&read, "secret");
        }
        let read = answer(&mut world, cat, &query) + &join(&mut world, cat, HALL);
        assert_has(&read, &["<body>secret", "<subject>secret"]);
        assert_lacks(&read, "research");
    }
}

#[test]
fn a_later_wall_hides_the_history_of_a_former_member_of_many_groups() {
    let (mut world, [_, bob, cat]) = bank();
    // The group of the wall is neither among the first nor among the last, by name or by age.
    let others = |world: &mut World, prefix: &str| {
        for name in (0..50).map(|number| format!("{prefix}{number}")) {
            let group = Group {
                members_see_each_other: false,
                ..Group::named(&name)
            };
            put(world, &group);
            add(world, &name, &["dan"]);
        }
    };
    others(&mut world, "a");
    add(&mut world, "research", &["dan"]);
    others(&mut world, "z");
    let dan = online(&mut world, "dan");
    join(&mut world, dan, HALL);
    let message = format!("<message type='groupchat' to='{HALL}'><body>secret</body></message>");
    world.says(dan, &message);

    remove(&mut world, "research", "dan");
    set(&mut world, ALL_DOMAINS, WALL);

    let query = format!("<iq type='set' id='q' to='{HALL}'><query xmlns='{MAM}'/></iq>");
    assert_has(&answer(&mut world, cat, &query), &["<body>secret"]);
    assert_lacks(&answer(&mut world, bob, &query), "secret");
}

#[test]
fn a_wall_hides_the_items_of_a_former_member() {
    let (mut world, [ann, bob, cat]) = bank();
    let iq =
        |kind, body: &str| format!("<iq type='{kind}' id='p' to='pubsub.capulet.lit'>{body}</iq>");
    let pubsub = |kind, body: &str| iq(kind, &format!("<pubsub xmlns='{PUBSUB}'>{body}</pubsub>"));
    let item = "<publish node='n'><item id='secret'><a xmlns='n'/></item></publish>";
    world.says(ann, &pubsub("set", item));
    set(&mut world, ALL_DOMAINS, WALL);
    remove(&mut world, "research", "ann");

    for (reader, is_shown) in [(bob, false), (cat, true)] {
        let subscribe = format!("<subscribe node='n' jid='{}'/>", world.jid(reader));
        let list = format!(
            "<query xmlns='{}' node='n'/>",
            muster_proto::ns::DISCO_ITEMS
        );
        for request in [
            pubsub("get", "<items node='n'/>"),
            iq("get", &list),
            pubsub("set", &subscribe),
        ] {
            let read = answer(&mut world, reader, &request);
            assert_lacks(&read, "<error");
            assert_eq!(read.contains("secret"), is_shown, "{request} {read}");
        }
    }

    // The items of a removed account name its domain.
    let [domain, reader] =
        ["capulet.lit", "bob@capulet.lit"].map(|it| it.parse::<jid::Jid>().unwrap());
    let traffic = Traffic::new(TrafficKind::Presence, &domain, &reader);
    assert!(traffic.stops_with_recorded("research", &world.options));
}

#[test]
fn the_occupant_whose_group_has_changed_leaves() {
    let (mut world, [_, bob, cat]) = bank();
    set(&mut world, ALL_DOMAINS, WALL);
    join(&mut world, cat, HALL);
    join(&mut world, bob, HALL);
    add(&mut world, "research", &["cat"]);
    assert_eq!(
        ["bob", "cat"].map(|name| world.room(HALL).unwrap().has_user(&bare(name))),
        [true, false]
    );
}

#[test]
fn a_rule_for_messages_covers_private_messages_in_rooms() {
    let (mut world, [ann, bob, _]) = bank();
    set(
        &mut world,
        ALL_DOMAINS,
        &WALL.replacen("action", "kinds = ['message']\naction", 1),
    );
    join(&mut world, ann, HALL);
    assert_lacks(&join(&mut world, bob, HALL), REFUSED);
    assert_has(
        &answer(&mut world, ann, &chat(&format!("{HALL}/bob"), "a")),
        &[REFUSED],
    );
    assert_eq!(heard(&mut world, bob), "");
}

#[test]
fn an_owner_outside_the_room_sends_no_reason_across_a_wall() {
    let (mut world, [ann, bob, _]) = bank();
    set(&mut world, ALL_DOMAINS, WALL);
    join(&mut world, ann, HALL);
    world.says(
        ann,
        &format!("<presence type='unavailable' to='{HALL}/ann'/>"),
    );
    join(&mut world, bob, HALL);
    let ban =
        format!("'{MUC}#admin'><item affiliation='outcast' jid='bob@capulet.lit'><reason/></item>");
    let [ban, destroy] = [ban, format!("'{MUC_OWNER}'><destroy><reason/></destroy>")]
        .map(|it| format!("<iq type='set' id='a' to='{HALL}'><query xmlns={it}</query></iq>"));
    for request in [&ban, &destroy] {
        assert_has(
            &answer(
                &mut world,
                ann,
                &request.replace("<reason/>", "<reason>buy</reason>"),
            ),
            &[REFUSED],
        );
        assert_eq!(heard(&mut world, bob), "");
    }
    world.says(ann, &ban);
    assert_has(&heard(&mut world, bob), &["code='301'"]);
}

#[test]
fn a_filter_for_a_user_applies_once_to_what_a_room_relays() {
    for to in ["bob@capulet.lit", "capulet.lit"] {
        let (mut world, [ann, bob, _]) = bank();
        join(&mut world, ann, HALL);
        join(&mut world, bob, HALL);
        let file = format!(
            "rules = [{{ name = 'a', to = ['{to}'], kinds = ['message'], action = 'ask', filter = 'f' }}]"
        );
        set(&mut world, ALL_DOMAINS, &file);
        let private = chat(&format!("{HALL}/bob"), "a");
        world.says(ann, &private);
        world.says(ann, &invite("bob@capulet.lit"));
        assert_eq!(counts(&world, ALL_DOMAINS), [2], "{to}");
    }
}

#[test]
fn separated_domains_cannot_override_the_cluster() {
    let (mut world, [ann, bob, _]) = bank();
    let romeo = world.enter("romeo@montague.lit/r");
    befriend(&mut world, ann, romeo);
    join(&mut world, ann, HALL);
    join(&mut world, romeo, HALL);
    set(
        &mut world,
        "montague.lit",
        "rules = [{ name = 'all', action = 'pass' }]",
    );
    set(&mut world, ALL_DOMAINS, DOMAINS);
    assert_has(
        &heard(&mut world, romeo),
        &["code='307'", "from='ann@capulet.lit/r'"],
    );
    heard(&mut world, ann);
    let rooms = "<iq type='get' id='d' to='conference.capulet.lit'><query xmlns='http://jabber.org/protocol/disco#items'/></iq>";
    assert_has(&answer(&mut world, romeo, rooms), &[REFUSED]);
    assert_has(
        &answer(&mut world, romeo, &chat("ann@capulet.lit", "a")),
        &[REFUSED],
    );
    assert_has(&join(&mut world, romeo, HALL), &[REFUSED]);
    world.arrives("<message from='montague.lit' to='ann@capulet.lit'><body>a</body></message>");
    assert_eq!(heard(&mut world, ann), "");
    assert_eq!(answer(&mut world, bob, &chat("ann@capulet.lit", "a")), "");
    assert_eq!(answer(&mut world, bob, &chat("friar@mantua.lit", "a")), "");
}

#[test]
fn a_domain_neither_sees_nor_affects_the_traffic_of_another() {
    let (mut world, [ann, bob, _]) = bank();
    let romeo = world.enter("romeo@montague.lit/r");
    join(&mut world, romeo, HALL);
    set(
        &mut world,
        "montague.lit",
        "rules = [{ name = 'a', from = ['ann@capulet.lit'], action = 'drop' }]",
    );
    assert_has(&join(&mut world, ann, HALL), &["code='110'"]);
    world.says(ann, &chat("bob@capulet.lit", "hello"));
    assert_has(&heard(&mut world, bob), &["hello"]);
    assert_eq!(counts(&world, "montague.lit"), [0]);
    assert_eq!(
        answer(&mut world, ann, &chat("romeo@montague.lit", "hello")),
        ""
    );
    assert_lacks(&heard(&mut world, romeo), "hello");
    assert_has(
        &RuleList::new("montague.lit", parse(WALL)).unwrap_err(),
        &["another domain"],
    );
}

#[test]
fn a_domain_asks_its_filter_in_a_foreign_room_and_learns_no_address() {
    let (mut world, [ann, bob, _]) = bank();
    let romeo = world.enter("romeo@montague.lit/r");
    for client in [ann, bob, romeo] {
        join(&mut world, client, HALL);
    }
    let file = "rules = [{ name = 'ask', kinds = ['message'], action = 'ask', filter = 'f' },
        { name = 'guess', to = ['bob@capulet.lit'], both_ways = true, kinds = ['message'], action = 'drop' }]";
    set(&mut world, "montague.lit", file);
    for (from, to, nick) in [(romeo, bob, "bob"), (bob, romeo, "romeo")] {
        world.says(from, &chat(&format!("{HALL}/{nick}"), "hello"));
        assert_has(&heard(&mut world, to), &["hello"]);
    }
    assert_eq!(counts(&world, "montague.lit"), [2, 0]);
}

#[test]
fn no_item_crosses_a_wall_in_the_node_of_a_third_user() {
    let (mut world, [ann, bob, cat]) = bank();
    set(&mut world, ALL_DOMAINS, WALL);
    let pubsub = |kind, body: &str| {
        format!(
            "<iq type='{kind}' id='p' to='cat@capulet.lit'><pubsub xmlns='{PUBSUB}'>{body}</pubsub></iq>"
        )
    };
    let open = ["access", "publish"]
        .map(|it| format!("<field var='pubsub#{it}_model'><value>open</value></field>"));
    let form = format!(
        "<x xmlns='jabber:x:data' type='submit'>{}</x>",
        open.concat()
    );
    world.says(
        cat,
        &pubsub(
            "set",
            &format!("<create node='n'/><configure>{form}</configure>"),
        ),
    );
    world.says(
        ann,
        &pubsub(
            "set",
            "<publish node='n'><item><tip xmlns='n'/></item></publish>",
        ),
    );
    let items = pubsub("get", "<items node='n'/>");
    assert_eq!(
        [cat, bob].map(|it| answer(&mut world, it, &items).contains("<tip")),
        [true, false]
    );
}

#[test]
fn the_error_of_a_stranger_arrives_without_other_content() {
    let (mut world, [ann, ..]) = bank();
    set(&mut world, "capulet.lit", STRANGERS);
    world.arrives(
        "<message type='error' id='1' from='a@b.c' to='ann@capulet.lit/r'><body>spam</body><error type='cancel'/></message>",
    );
    let error = heard(&mut world, ann);
    assert_has(&error, &["<error"]);
    assert_lacks(&error, "spam");
}

#[test]
fn strangers_need_a_contact_request() {
    let (mut world, [ann, bob, _]) = bank();
    set(&mut world, "capulet.lit", STRANGERS);
    join(&mut world, bob, HALL);
    for stanza in [chat("ann@capulet.lit/r", "a"), invite("ann@capulet.lit")] {
        assert_has(&answer(&mut world, bob, &stanza), &["contact request"]);
    }
    let passes = |world: &mut World, from: &str| {
        world.arrives(&format!(
            "<message type='chat' from='{from}' to='ann@capulet.lit/r'><body>hi</body></message>"
        ));
        heard(world, ann).contains("<body>")
    };
    for (from, first) in [
        (
            "friar@mantua.lit/a",
            "<presence type='subscribe' to='friar@mantua.lit'/>",
        ),
        ("123@sms.lit", "<presence type='subscribe' to='sms.lit'/>"),
        (
            "inn@rooms.mantua.lit/host",
            "<presence to='inn@rooms.mantua.lit/ann'/>",
        ),
    ] {
        world.arrives(&format!(
            "<presence type='subscribe' from='{from}' to='ann@capulet.lit'/>"
        ));
        assert!(!passes(&mut world, from), "{from}");
        world.says(ann, first);
        assert!(passes(&mut world, from), "{from}");
    }
    world.arrives(
        "<message type='groupchat' from='a@b.c/d' to='ann@capulet.lit/r'><body>a</body></message>",
    );
    assert_eq!(heard(&mut world, ann), "");
    assert!(passes(&mut world, "capulet.lit"));
    befriend(&mut world, ann, bob);
    world.says(bob, &invite("ann@capulet.lit"));
    world.says(bob, &chat("ann@capulet.lit", "hello"));
    assert_has(&heard(&mut world, ann), &["<invite", "hello"]);
}

#[test]
fn a_text_is_found_in_each_spelling_and_counted_once() {
    let (mut world, [ann, bob, _]) = bank();
    join(&mut world, ann, HALL);
    join(&mut world, bob, HALL);
    let file = "rules = [{ name = 'try', text = ['o'], action = 'drop', count_only = true },
        { name = 'spam', text = ['Casino', 'böse'], action = 'drop' }]";
    set(&mut world, ALL_DOMAINS, file);
    world.arrives(&format!(
        "<presence from='a@b.c/d' to='{HALL}/a'><x xmlns='{MUC}'/></presence>"
    ));
    heard(&mut world, bob);
    for text in [
        "a CASINO",
        "&amp; casino",
        "cas\u{200b}ino",
        "o BÖSE",
        "a</body><body>casino",
        "hello",
    ] {
        for xml in [
            chat("bob@capulet.lit", text),
            chat(HALL, text).replace("'chat'", "'groupchat'"),
        ] {
            world.says(ann, &xml);
            world.arrives(&xml.replace("<message", "<message from='a@b.c/d'"));
        }
        assert_eq!(
            world.hears(bob).len(),
            if text == "hello" { 4 } else { 0 },
            "{text}"
        );
    }
    set(&mut world, ALL_DOMAINS, file);
    assert_eq!(counts(&world, ALL_DOMAINS), [24, 20]);
}

#[test]
fn rules_apply_between_a_component_and_the_server_itself() {
    let (mut world, [ann, ..]) = bank();
    world
        .options
        .components
        .push(muster_proto::options::Component {
            name: "sms.lit".into(),
            ..Default::default()
        });
    let gateway = world.connect_component("sms.lit");
    let file =
        "rules = [{ name = 'a', from = ['any:external'], both_ways = true, action = 'refuse' }]";
    for (file, is_refused) in [("rules = []", false), (file, true)] {
        set(&mut world, "capulet.lit", file);
        for to in ["capulet.lit", "ann@capulet.lit", HALL] {
            let ping = format!(
                "<iq type='get' id='p' from='sms.lit' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>"
            );
            assert_eq!(
                answer(&mut world, gateway, &ping).contains(REFUSED),
                is_refused,
                "{to}"
            );
        }
        world.arrives("<message from='capulet.lit' to='1@sms.lit'><body>a</body></message>");
        world.says(ann, &chat("1@sms.lit", "a"));
        assert_eq!(world.hears(gateway).len(), if is_refused { 0 } else { 2 });
    }
}

#[test]
fn a_damaged_list_opens_no_wall() {
    let (mut world, [ann, ..]) = bank();
    set(&mut world, "capulet.lit", WALL);
    for owner in ["capulet.lit", "montague.lit"] {
        for table in [RULES.table, RULE_REVISIONS.table].iter() {
            world.store.set_field(table, CLUSTER, owner, "[");
        }
    }
    world.reload_groups(None);
    let receivers = ["cat@capulet.lit", "bob@capulet.lit", "romeo@montague.lit"];
    assert_eq!(
        receivers.map(|to| answer(&mut world, ann, &chat(to, "a")).contains(REFUSED)),
        [false, true, true]
    );
}

fn set_iq(to: &str, payload: &str) -> String {
    format!("<iq type='set' id='s' to='{to}'>{payload}</iq>")
}

fn configure(to: &str, more: &str) -> String {
    let fields = ["membersonly", "forwardmentions"]
        .map(|it| format!("<field var='muc#roomconfig_{it}'><value>1</value></field>"))
        .concat();
    set_iq(
        to,
        &format!(
            "<query xmlns='{MUC_OWNER}'><x xmlns='jabber:x:data' type='submit'>{fields}{more}</x></query>"
        ),
    )
}

const ENABLE: &str =
    "<iq type='set' id='e'><enable xmlns='urn:xmpp:push:0' jid='push.example' node='n'/></iq>";

fn block(jid: &str) -> String {
    format!(
        "<iq type='set' id='b'><block xmlns='urn:xmpp:blocking'><item jid='{jid}'/></block></iq>"
    )
}

#[test]
fn a_membership_gives_its_inviter_no_way_to_a_user_who_has_not_chosen_the_room() {
    let grants = [
        set_iq(
            HALL,
            &format!(
                "<query xmlns='{MUC}#admin'><item affiliation='member' jid='ann@capulet.lit'/></query>"
            ),
        ),
        configure(
            HALL,
            "<field var='muc#roomconfig_roomadmins'><value>ann@capulet.lit</value></field>",
        ),
        invite("ann@capulet.lit"),
    ];
    let to_ann = |rest| {
        format!("rules = [{{ name = 'a', to = ['ann@capulet.lit'], kinds = ['message'], {rest} }}]")
    };
    let guards = [
        None,
        Some(STRANGERS.into()),
        Some(to_ann("text = ['spam'], action = 'drop'")),
        Some(to_ann("action = 'ask', filter = 'f'")),
    ];
    for (grant, guard) in grants
        .iter()
        .flat_map(|grant| guards.iter().map(move |it| (grant, it)))
    {
        let (mut world, [ann, bob, _]) = bank();
        world.options.inbox = true;
        let phone = world.enter("ann@capulet.lit/phone");
        world.says(phone, ENABLE);
        world.closes(phone);
        join(&mut world, bob, HALL);
        world.says(bob, &configure(HALL, ""));
        world.says(bob, grant);
        let reached = |world: &mut World| {
            let post = |more| {
                format!("<message type='groupchat' to='{HALL}'><body>spam</body>{more}</message>")
            };
            accept(world);
            world.says(bob, &post(""));
            let is_pushed = !accept(world).is_empty();
            world.says(
                bob,
                &post("<reference xmlns='urn:xmpp:reference:0' type='mention' uri='xmpp:ann@capulet.lit'/>"),
            );
            let is_heard = heard(world, ann).contains("spam");
            let list = answer(
                world,
                ann,
                "<iq type='get' id='i'><inbox xmlns='urn:xmpp:inbox:1'/></iq>",
            );
            assert_has(&list, &["<fin"]);
            [is_pushed, is_heard, list.contains("spam")]
        };
        assert_eq!(reached(&mut world), [true; 3], "{grant}");
        match guard {
            Some(file) => set(&mut world, ALL_DOMAINS, file),
            None => world.says(ann, &block("bob@capulet.lit")),
        }
        assert_eq!(reached(&mut world), [false; 3], "{grant} {guard:?}");
        let node = muster_proto::ns::BOOKMARKS;
        let bookmark = format!(
            "<publish node='{node}'><item id='{HALL}'><conference xmlns='{node}'/></item></publish>"
        );
        world.says(
            ann,
            &set_iq(
                "ann@capulet.lit",
                &format!("<pubsub xmlns='{PUBSUB}'>{bookmark}</pubsub>"),
            ),
        );
        // An administrator of the room knows the blocked author.
        assert_eq!(
            reached(&mut world)[0],
            guard.is_some() || *grant != grants[1],
            "{grant} {guard:?}"
        );
    }
}

#[test]
fn an_account_sends_nothing_by_itself_to_a_forbidden_address() {
    for guard in ["none", "rule", "block"] {
        let (mut world, [ann, bob, _]) = bank();
        let pubsub = |end, body: &str| {
            set_iq(
                "ann@capulet.lit",
                &format!("<pubsub xmlns='{PUBSUB}{end}'>{body}</pubsub>"),
            )
        };
        let form = "<x xmlns='jabber:x:data' type='submit'><field var='pubsub#access_model'><value>authorize</value></field></x>";
        world.says(
            ann,
            &pubsub(
                "",
                &format!("<create node='n'/><configure>{form}</configure>"),
            ),
        );
        world.says(ann, &pubsub("#owner", "<affiliations node='n'><affiliation jid='a@push.example' affiliation='owner'/></affiliations>"));
        world.says(ann, ENABLE);
        let file = "rules = [{ name = 'a', from = ['ann@capulet.lit'], to = ['any:external'], action = 'drop' }]";
        match guard {
            "rule" => set(&mut world, ALL_DOMAINS, file),
            "block" => world.says(ann, &block("push.example")),
            _ => {}
        }
        assert_eq!(
            answer(&mut world, ann, ENABLE).contains(REFUSED),
            guard != "none"
        );
        let sent = |world: &mut World| !std::mem::take(&mut world.outside).is_empty();
        let report = "><report xmlns='urn:xmpp:reporting:1'><report-origin/></report></item>";
        world.says(ann, &block("a@far.example").replace("/>", report));
        assert_eq!(sent(&mut world), guard != "rule");
        world.says(
            bob,
            &pubsub("", "<subscribe node='n' jid='bob@capulet.lit'/>"),
        );
        assert_eq!(sent(&mut world), guard == "none", "{guard}");
        world.closes(ann);
        world.says(bob, &chat("ann@capulet.lit", "a"));
        assert_eq!(sent(&mut world), guard == "none", "{guard}");
    }
}

#[test]
fn a_rule_that_cannot_work_is_refused() {
    for (rule, key) in [
        (
            "kinds = ['message', 'presence'], action = 'ask', filter = 'f'",
            "`ask`",
        ),
        ("namespace = ['a'], action = 'pass'", "`pass`"),
        ("namespace = ['a<b'], action = 'drop'", "namespace"),
        (
            "namespace = ['urn:muster:guest'], action = 'drop'",
            "namespace",
        ),
        ("announce = true, action = 'drop'", "`announce`"),
        ("to = ['app1_*'], action = 'drop'", "NAME*@DOMAIN"),
        ("to = ['a*@*.lit'], action = 'drop'", "NAME*@DOMAIN"),
        (
            "kinds = ['request'], text = ['a'], action = 'drop'",
            "`text`",
        ),
        (
            "kinds = ['room'], contact = false, action = 'drop'",
            "`contact`",
        ),
        (
            "to = ['any:external'], same_domain = true, action = 'drop'",
            "`same_domain`",
        ),
    ] {
        let rules = parse(&format!("rules = [{{ name = 'a', {rule} }}]"));
        assert_has(&RuleList::new(ALL_DOMAINS, rules).unwrap_err(), &[key]);
    }
}

#[test]
fn only_an_administrator_of_the_cluster_reads_private_rooms_and_nodes() {
    let (mut world, [ann, _, cat]) = bank();
    world.options.roles.admins = vec![bare("cat")];
    let tenant = online(&mut world, "admin");
    join(&mut world, ann, HALL);
    world.says(ann, &configure(HALL, ""));
    world.says(ann, &chat(HALL, "secret").replace("'chat'", "'groupchat'"));
    let pubsub = |body: &str| {
        set_iq(
            "pubsub.capulet.lit",
            &format!("<pubsub xmlns='{PUBSUB}'>{body}</pubsub>"),
        )
    };
    let form = "<x xmlns='jabber:x:data' type='submit'><field var='pubsub#access_model'><value>whitelist</value></field></x>";
    world.says(
        ann,
        &pubsub(&format!("<create node='n'/><configure>{form}</configure>")),
    );
    world.says(
        ann,
        &pubsub("<publish node='n'><item><secret xmlns='n'/></item></publish>"),
    );
    for read in [
        set_iq(HALL, &format!("<query xmlns='{MAM}'/>")),
        format!("<presence to='{HALL}/boss'><x xmlns='{MUC}'/></presence>"),
        pubsub("<items node='n'/>").replace("'set'", "'get'"),
    ] {
        assert_eq!(
            [tenant, cat].map(|it| answer(&mut world, it, &read).contains("secret")),
            [false, true],
            "{read}"
        );
    }
    let owners = set_iq(
        HALL,
        &format!("<query xmlns='{MUC}#admin'><item affiliation='owner'/></query>"),
    );
    assert_has(
        &answer(&mut world, tenant, &owners.replace("'set'", "'get'")),
        &["ann@"],
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_index_finds_what_a_scan_finds(all in prop::collection::vec((0..6usize, 0..6usize, any::<bool>()), 0..200)) {
        let addresses = ["ann@capulet.lit/r", HALL, "romeo@montague.lit", "a@x.mantua.lit", "mantua.lit"];
        let patterns = [
            ("group:capulet.lit/research", 0..1), ("capulet.lit", 0..2), ("any:hosted", 0..3),
            ("Romeo@montague.lit", 2..3), ("*.mantua.lit", 3..4), ("any:external", 3..5),
        ];
        let rule = |(name, (from, to, both)): (usize, &(usize, usize, bool))| {
            let (from, to) = (patterns[*from].0, patterns[*to].0);
            format!("{{ name='{name}', from=['{from}'], to=['{to}'], both_ways={both}, action='drop', count_only=true }},")
        };
        let (mut world, _) = bank();
        set(&mut world, ALL_DOMAINS, &format!("rules = [{}]", String::from_iter(all.iter().enumerate().map(rule))));
        for (a, b) in (0..25).map(|pair| (pair / 5, pair % 5)).filter(|(a, b)| a != b) {
            let fits = |from: usize, to: usize| patterns[from].1.contains(&a) && patterns[to].1.contains(&b);
            let scan = all.iter().enumerate().filter(|(_, (from, to, both))| fits(*from, *to) || *both && fits(*to, *from));
            let [from, to] = [a, b].map(|at| jid::Jid::new(addresses[at]).unwrap());
            let found = Traffic::new(TrafficKind::Message, &from, &to).decide(&world.options).matches;
            prop_assert!(found.iter().map(|it| it.rule().name.clone()).eq(scan.map(|(name, _)| name.to_string())));
        }
    }
}
