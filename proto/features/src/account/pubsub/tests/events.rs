//! Capabilities decide which events a client gets, and last items follow them
//! (XEP-0115 §5.4, XEP-0163 §4.3).

use std::sync::Arc;

use muster_proto::disco::Info;
use muster_proto::ns;
use muster_proto::session::roster::ROSTER;
use muster_proto::stanza::Stanza;

use super::*;
use crate::testing::new_world;

pub(super) const JULIET: &str = "juliet@capulet.lit";
pub(super) const ROMEO: &str = "romeo@montague.lit";
const PARIS: &str = "paris@verona.lit";

fn info(nodes: &[&str]) -> Info {
    Info::new("client", "pc", "").with_features(nodes.iter().map(|node| format!("{node}+notify")))
}

fn caps(nodes: &[&str]) -> String {
    format!(
        "<c xmlns='{}' hash='sha-1' node='app' ver='{}'/>",
        ns::CAPS,
        info(nodes).ver()
    )
}

fn presence(nodes: &[&str]) -> String {
    format!("<presence>{}</presence>", caps(nodes))
}

fn answer(query: &Stanza, nodes: &[&str]) -> Stanza {
    query.result(Some(&info(nodes).to_element(None)))
}

fn query(world: &mut World, client: Client) -> Stanza {
    world
        .hears(client)
        .into_iter()
        .rfind(Stanza::is_request)
        .expect("a query for the capabilities")
}

/// The events among these stanzas, as `node/item`, sorted. A `*` marks a delayed one.
fn summary(heard: &[Stanza]) -> String {
    let one = |stanza: &Stanza| {
        let event = stanza.child("event", ns::PUBSUB_EVENT)?;
        let items = event.get_child("items", ns::PUBSUB_EVENT)?;
        let item = items
            .get_child("item", ns::PUBSUB_EVENT)
            .filter(|item| item.children().count() == 1)?;
        let delay = if stanza.child("delay", ns::DELAY).is_some() {
            "*"
        } else {
            ""
        };
        Some(format!(
            "{}/{}{delay}",
            items.attr("node")?,
            item.attr("id")?
        ))
    };
    let mut all: Vec<_> = heard.iter().filter_map(one).collect();
    all.sort();
    all.join(" ")
}

pub(super) fn events(world: &mut World, client: Client) -> String {
    summary(&world.hears(client))
}

/// Announces capabilities, answers a query for them, and returns the events.
pub(super) fn announces(world: &mut World, client: Client, nodes: &[&str]) -> String {
    world.says(client, &presence(nodes));
    let mut heard = world.hears(client);
    if let Some(query) = heard.iter().find(|stanza| stanza.is_request()) {
        world.says_stanza(client, answer(query, nodes));
    }
    heard.extend(world.hears(client));
    summary(&heard)
}

fn logs_in(world: &mut World, jid: &str, nodes: &[&str]) -> (Client, String) {
    let client = world.bind(jid);
    (client, announces(world, client, nodes))
}

pub(super) fn puts(
    world: &mut World,
    by: Client,
    to: &str,
    path: &str,
    fields: &[(&str, &str)],
) -> String {
    let (node, id) = path.split_once('/').unwrap();
    let content = if id == "large" {
        "x".repeat(100_000)
    } else {
        String::new()
    };
    let options = format!("<publish-options>{}</publish-options>", form(fields));
    let item = format!("<item id='{id}'><a xmlns='urn:a'>{content}</a></item>");
    asks(
        world,
        by,
        "set",
        to,
        &format!("<publish node='{node}'>{item}</publish>{options}"),
    )
}

/// Juliet is online and has published `a/1` and `b/1`. Romeo and Paris are her contacts.
fn scene() -> (World, Client) {
    let mut world = new_world();
    for (user, contact) in [(JULIET, ROMEO), (ROMEO, JULIET), (JULIET, PARIS)] {
        let item = br#"{"to":true,"from":true}"#.to_vec();
        world
            .store
            .write(&[Write::SetField(ROSTER.key(user), contact.into(), item)])
            .unwrap();
    }
    let juliet = world.enter(JULIET);
    puts(&mut world, juliet, "", "a/1", &[]);
    puts(&mut world, juliet, "", "b/1", &[]);
    world.outside.clear();
    (world, juliet)
}

fn cache(world: &World) -> String {
    let of_cache = |write: Write| match write {
        Write::SetField(_, name, json) if name == "capabilities" => String::from_utf8(json).ok(),
        _ => None,
    };
    world
        .store
        .writes()
        .into_iter()
        .filter_map(of_cache)
        .collect()
}

type Failure = fn(&mut World, Client, &Stanza);
const FAILURES: [(&str, Failure); 4] = [
    ("error", |world, client, query| {
        let error = query
            .error(muster_proto::stanza::Condition::ItemNotFound)
            .unwrap();
        world.says_stanza(client, error);
    }),
    ("timeout", |world, _, _| world.wait(31)),
    ("silence", |_, _, _| {}),
    ("wrong answer", |world, client, query| {
        world.says_stanza(client, answer(query, &["c"]))
    }),
];

#[test]
fn a_failed_query_does_not_affect_the_next_client_with_that_hash() {
    for (name, fail) in FAILURES {
        for is_lost in [false, true] {
            let (mut world, _) = scene();
            let first = world.bind(ROMEO);
            world.says(first, &presence(&["a"]));
            let asked = query(&mut world, first);
            fail(&mut world, first, &asked);
            if is_lost {
                world.leaves(first);
                world.wait(31);
            }
            assert_eq!(cache(&world), "", "{name}");
            assert_eq!(logs_in(&mut world, ROMEO, &["a"]).1, "a/1*", "{name}");
            let shares = !is_lost && name != "wrong answer";
            assert_eq!(
                events(&mut world, first),
                if shares { "a/1*" } else { "" },
                "{name}"
            );
            let third = world.bind(ROMEO);
            world.says(third, &presence(&["a"]));
            let heard = world.hears(third);
            assert!(
                summary(&heard) == "a/1*" && !heard.iter().any(Stanza::is_request),
                "{name}"
            );
        }
    }
}

#[test]
fn the_next_presence_repeats_an_unanswered_query() {
    for (name, fail) in &FAILURES[..3] {
        let (mut world, _) = scene();
        let romeo = world.bind(ROMEO);
        world.says(romeo, &presence(&["a"]));
        let asked = query(&mut world, romeo);
        fail(&mut world, romeo, &asked);
        assert_eq!(announces(&mut world, romeo, &["a"]), "a/1*", "{name}");
    }
}

#[test]
fn an_event_or_a_resumption_repeats_a_query_that_has_timed_out() {
    for sleeps in [false, true] {
        let (mut world, juliet) = scene();
        let mut romeo = world.bind(ROMEO);
        let (id, _) = world.enables(romeo, true, None);
        world.says(romeo, &presence(&["a"]));
        let count = world.hears(romeo).len() as u32;
        if sleeps {
            world.leaves(romeo);
        }
        world.wait(31);
        puts(&mut world, juliet, "", "a/2", &[]);
        if sleeps {
            romeo = world.resumes(ROMEO, &id.unwrap(), count);
        }
        let asked = query(&mut world, romeo);
        world.says_stanza(romeo, answer(&asked, &["a"]));
        assert_eq!(
            events(&mut world, romeo),
            if sleeps { "a/2*" } else { "a/2" }
        );
    }
}

#[test]
fn a_resumption_repeats_an_open_query_whose_answer_may_be_lost() {
    let (mut world, _) = scene();
    let mut romeo = world.bind(ROMEO);
    let id = world.enables(romeo, true, None).0.unwrap();
    world.says(romeo, &presence(&["a"]));
    let mut count = 0;
    let mut queries = vec![];
    for _ in 0..5 {
        let heard = world.hears(romeo);
        count += heard.len() as u32;
        queries.extend(heard.into_iter().filter(Stanza::is_request));
        world.leaves(romeo);
        romeo = world.resumes(ROMEO, &id, count);
    }
    assert_eq!(queries.len(), 3, "the open queries have a limit");
    world.says_stanza(romeo, answer(&queries[2], &["a"]));
    assert_eq!(events(&mut world, romeo), "a/1*");
}

#[test]
fn last_items_over_the_rate_limit_come_later() {
    let (mut world, juliet) = scene();
    let nodes: Vec<_> = (0..15).map(|number| format!("n{number}")).collect();
    for node in &nodes {
        puts(&mut world, juliet, "", &format!("{node}/large"), &[]);
        world.wait(5);
    }
    let nodes: Vec<_> = nodes.iter().map(String::as_str).collect();
    let clients = [0; 4].map(|_| logs_in(&mut world, ROMEO, &nodes));
    let count = |heard: &str| heard.matches("large").count();
    assert_eq!(
        clients.each_ref().map(|(_, heard)| count(heard)),
        [15, 15, 0, 0]
    );
    world.wait(60);
    assert_eq!(
        clients.map(|(client, _)| count(&events(&mut world, client))),
        [0, 0, 15, 15]
    );
}

#[test]
fn a_late_answer_repeats_the_query() {
    let (mut world, _) = scene();
    let romeo = world.bind(ROMEO);
    world.says(romeo, &presence(&["a"]));
    world.arrives(&format!(
        "<presence from='{PARIS}/x' to='{JULIET}'>{}</presence>",
        caps(&["a"])
    ));
    world.wait(31);
    for expected in ["", "a/1*"] {
        let asked = query(&mut world, romeo);
        let remote = world.outside.pop().unwrap();
        world.outside.clear();
        world.says_stanza(romeo, answer(&asked, &["a"]));
        world.arrives_stanza(answer(&remote, &["a"]));
        assert_eq!(summary(&world.outside), expected);
    }
    assert_eq!(events(&mut world, romeo), "a/1*");
}

#[test]
fn a_client_with_a_negative_priority_gets_events() {
    let (mut world, juliet) = scene();
    let (romeo, _) = logs_in(&mut world, ROMEO, &["a"]);
    world.says(romeo, "<presence><priority>-1</priority></presence>");
    for path in ["a/2", "b/2"] {
        drop(puts(&mut world, juliet, "", path, &[]));
    }
    assert_eq!(events(&mut world, romeo), "a/2");
}

#[test]
fn a_client_without_a_verifiable_hash_gets_events_by_its_own_answer() {
    for attributes in [
        "hash='sha-1' ver='wrong'",
        "hash='md2' ver='1'",
        "ver='1.0'",
        "ver='1.0' ext='pep'",
    ] {
        let (mut world, juliet) = scene();
        let clients = ["a", "b"].map(|node| {
            let client = world.bind(ROMEO);
            world.says(
                client,
                &format!(
                    "<presence><c xmlns='{}' node='n' {attributes}/></presence>",
                    ns::CAPS
                ),
            );
            let asked = query(&mut world, client);
            world.says_stanza(client, answer(&asked, &[node]));
            client
        });
        puts(&mut world, juliet, "", "a/2", &[]);
        assert_eq!(
            clients.map(|client| events(&mut world, client)),
            ["a/1* a/2", "b/1*"],
            "{attributes}"
        );
        assert_eq!(cache(&world), "");
    }
}

#[test]
fn no_event_is_lost_while_a_query_is_open() {
    let (mut world, juliet) = scene();
    let romeo = world.bind(ROMEO);
    world.says(romeo, &presence(&["c"]));
    let asked = query(&mut world, romeo);
    for _ in 0..12 {
        puts(
            &mut world,
            juliet,
            "",
            "c/large",
            &[("send_last_published_item", "never")],
        );
    }
    world.says_stanza(romeo, answer(&asked, &["c"]));
    assert_eq!(events(&mut world, romeo), ["c/large"; 12].join(" "));
}

#[test]
fn each_client_gets_the_last_items_that_it_may_read_once() {
    let (mut world, juliet) = scene();
    for (path, fields) in [
        ("big/large", &[][..]),
        ("two/old", &[("max_items", "2")]),
        ("two/new", &[]),
        ("never/1", &[("send_last_published_item", "never")]),
        ("sub/1", &[("send_last_published_item", "on_sub")]),
        ("own/1", &[("access_model", "whitelist")]),
        (
            "group/1",
            &[
                ("access_model", "roster"),
                ("roster_groups_allowed", "Friends"),
            ],
        ),
    ] {
        assert!(puts(&mut world, juliet, "", path, fields).contains("type='result'"));
    }
    asks(
        &mut world,
        juliet,
        "set",
        "",
        "<retract node='two'><item id='new'/></retract>",
    );
    world.lose(Arc::new(|_| true));
    let all = ["a", "big", "two", "never", "sub", "own", "group"];
    let public = "a/1* big/large* two/old*";
    for _ in ["with a query", "from the cache"] {
        let (romeo, heard) = logs_in(&mut world, ROMEO, &all);
        assert_eq!(heard, public);
        assert_eq!(announces(&mut world, romeo, &all), "");
        assert_eq!(announces(&mut world, romeo, &["a", "b"]), "b/1*");
        world.says(romeo, "<presence type='unavailable'/>");
        assert_eq!(announces(&mut world, romeo, &["a", "b"]), "a/1* b/1*");
        let late = world.enter(ROMEO);
        assert_eq!(announces(&mut world, late, &all), public);
        assert_eq!(
            logs_in(&mut world, JULIET, &all).1,
            "a/1* big/large* group/1* own/1* two/old*"
        );
    }
    assert_eq!(remote_announces(&mut world, "x", &all), public);
    let juliet = world.enter(JULIET);
    let (romeo, _) = logs_in(&mut world, ROMEO, &all);
    let item = format!("<item jid='{ROMEO}'><group>Friends</group></item>");
    world.says(
        juliet,
        &format!(
            "<iq type='set' id='1'><query xmlns='{}'>{item}</query></iq>",
            ns::ROSTER
        ),
    );
    assert_eq!(events(&mut world, romeo), "group/1*");
    let block = format!(
        "<block xmlns='{}'><item jid='{ROMEO}'/><item jid='{PARIS}'/></block>",
        ns::BLOCKING
    );
    world.says(juliet, &format!("<iq type='set' id='2'>{block}</iq>"));
    assert_eq!(
        logs_in(&mut world, ROMEO, &all).1 + &remote_announces(&mut world, "y", &all),
        ""
    );
}

#[test]
fn a_new_contact_and_a_new_subscriber_get_the_last_items() {
    let (mut world, juliet) = scene();
    puts(
        &mut world,
        juliet,
        "",
        "sub/large",
        &[("send_last_published_item", "on_sub")],
    );
    let (nurse, _) = logs_in(&mut world, "nurse@capulet.lit", &["a", "sub"]);
    world.says(
        nurse,
        &format!("<presence to='{JULIET}' type='subscribe'/>"),
    );
    assert_eq!(events(&mut world, nurse), "");
    world.says(
        juliet,
        "<presence to='nurse@capulet.lit' type='subscribed'/>",
    );
    assert_eq!(events(&mut world, nurse), "a/1* sub/large*");
    for (client, jid) in [(nurse, "nurse@capulet.lit"), (juliet, JULIET)] {
        let subscribe = format!(
            "<pubsub xmlns='{}'><subscribe node='b' jid='{jid}'/></pubsub>",
            ns::PUBSUB
        );
        world.hears(client);
        world.says(
            client,
            &format!("<iq type='set' id='1' to='{JULIET}'>{subscribe}</iq>"),
        );
        let heard = world.hears(client);
        assert!(
            heard[0].is_answer() && summary(&heard) == "b/1*",
            "{heard:?}"
        );
    }
    for nodes in [&["a", "b"][..], &["a"]] {
        assert_eq!(
            logs_in(&mut world, "nurse@capulet.lit", nodes).1,
            "a/1* b/1*"
        );
    }
}

#[test]
fn a_plain_probe_gets_the_items_in_memory() {
    let (mut world, _) = scene();
    let (romeo, _) = logs_in(&mut world, "romeo@montague.lit/orchard", &["a"]);
    world.arrives(&format!(
        "<presence type='probe' from='{ROMEO}/orchard' to='{JULIET}'/>"
    ));
    assert_eq!(events(&mut world, romeo), "a/1*");
}

#[test]
fn a_remote_contact_gets_a_plain_probe_at_login() {
    let (mut world, _) = scene();
    logs_in(&mut world, JULIET, &["a"]);
    let probes = world
        .outside
        .iter()
        .filter(|stanza| stanza.kind.type_name() == Some("probe"));
    assert_eq!(
        probes.map(|probe| probe.inner.len()).collect::<Vec<_>>(),
        [0]
    );
}

/// Answers the queries to Paris, and returns the events that he gets.
fn remote_answers(world: &mut World, nodes: &[&str]) -> String {
    for query in world
        .outside
        .clone()
        .iter()
        .filter(|stanza| stanza.is_request())
    {
        world.arrives_stanza(answer(query, nodes));
    }
    summary(&std::mem::take(&mut world.outside))
}

fn remote_announces(world: &mut World, resource: &str, nodes: &[&str]) -> String {
    world.outside.clear();
    world.arrives(&format!(
        "<presence from='{PARIS}/{resource}' to='{JULIET}'>{}</presence>",
        caps(nodes)
    ));
    remote_answers(world, nodes)
}

#[test]
fn a_remote_client_gets_the_last_items_once_for_each_login() {
    for (probe, is_first) in [
        (PARIS, true),
        (PARIS, false),
        ("paris@verona.lit/x", true),
        ("paris@verona.lit/x", false),
    ] {
        let (mut world, juliet) = scene();
        world.closes(juliet);
        let probe = format!("<presence type='probe' from='{probe}' to='{JULIET}'/>");
        let presence = format!(
            "<presence from='{PARIS}/x' to='{JULIET}'>{}</presence>",
            caps(&["a"])
        );
        // The unavailable presence between the logins is lost.
        for _ in 0..2 {
            let order = if is_first {
                [&probe, &presence]
            } else {
                [&presence, &probe]
            };
            for stanza in order {
                world.arrives(stanza);
            }
            let heard =
                remote_answers(&mut world, &["a"]) + &remote_announces(&mut world, "x", &["a"]);
            assert_eq!(heard, "a/1*", "{probe} {is_first}");
            world.wait(60);
            assert!(world.session(JULIET).is_none());
            assert_eq!(remote_announces(&mut world, "x", &["a"]), "");
        }
        assert_eq!(remote_announces(&mut world, "x", &["a", "b"]), "b/1*");
        world.arrives(&format!(
            "<presence type='unavailable' from='{PARIS}/x' to='{JULIET}'/>"
        ));
        assert_eq!(remote_announces(&mut world, "x", &["a"]), "a/1*");
    }
}

#[test]
fn remote_clients_get_the_events_that_they_want() {
    let (mut world, juliet) = scene();
    let receivers = |world: &mut World, path: &str| {
        world.outside.clear();
        puts(world, juliet, "", path, &[]);
        let events = world.outside.iter().filter(|stanza| !stanza.is_request());
        events
            .map(|event| event.to.as_ref().unwrap().to_string())
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(receivers(&mut world, "a/2"), PARIS);
    let comes = |world: &mut World, resource: &str| {
        world.arrives(&format!(
            "<presence from='{PARIS}/{resource}' to='{JULIET}'>{}</presence>",
            caps(&["a"])
        ));
    };
    comes(&mut world, "liar");
    assert_eq!(remote_answers(&mut world, &["b"]), "a/2 b/1*");
    comes(&mut world, "mute");
    world.wait(31);
    assert_eq!(receivers(&mut world, "a/3"), "");
    assert_eq!(
        remote_answers(&mut world, &["a"]),
        "a/3*",
        "the publication has repeated the query"
    );
    comes(&mut world, "third");
    assert!(!world.outside.iter().any(Stanza::is_request));
    assert_eq!(
        receivers(&mut world, "a/4"),
        format!("{PARIS}/mute {PARIS}/third")
    );
    assert_eq!(receivers(&mut world, "b/2"), format!("{PARIS}/liar"));
    assert_eq!(receivers(&mut world, "c/1"), "");
}

#[test]
fn a_remote_contact_without_mutual_presence_is_found_by_its_probe() {
    let (mut world, juliet) = scene();
    announces(&mut world, juliet, &["a"]);
    world.says(juliet, "<presence to='friar@verona.lit' type='subscribe'/>");
    world.arrives(&format!(
        "<presence from='friar@verona.lit' to='{JULIET}' type='subscribed'/>"
    ));
    assert_eq!(world.outside.pop().unwrap().kind.type_name(), Some("probe"));
    world.arrives(&format!(
        "<presence from='page@verona.lit' to='{JULIET}' type='subscribe'/>"
    ));
    world.says(juliet, "<presence to='page@verona.lit' type='subscribed'/>");
    world.arrives(&format!(
        "<presence from='page@verona.lit/x' to='{JULIET}' type='probe'/>"
    ));
    assert_eq!(remote_answers(&mut world, &["b"]), "b/1*");
}

#[test]
fn events_of_other_servers_are_filtered_only_if_they_ask_for_it() {
    let (mut world, juliet) = scene();
    announces(&mut world, juliet, &["a"]);
    let marker = format!("<unfiltered xmlns='{}'/>", ns::UNFILTERED);
    for (node, marker, expected) in [("b", "", "b/1"), ("b", &marker, ""), ("a", &marker, "a/1")] {
        let items = format!("<items node='{node}'><item id='1'><a xmlns='urn:a'/></item></items>");
        let event = format!(
            "<event xmlns='{}'>{items}</event>{marker}",
            ns::PUBSUB_EVENT
        );
        world.arrives(&format!(
            "<message type='headline' from='{PARIS}' to='{JULIET}'>{event}</message>"
        ));
        assert_eq!(events(&mut world, juliet), expected);
    }
}
