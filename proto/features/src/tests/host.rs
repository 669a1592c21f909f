//! The answers of hosted domains and their services to other servers and to components.

use std::sync::Arc;

use jid::BareJid;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::federation::{Federation, Rules};
use muster_proto::ns;
use muster_proto::options::Component;
use muster_proto::remote_domain::Direction;
use muster_proto::room::{Listing, ROOMS};
use muster_proto::store::Write;
use muster_proto::upload::Upload;

use crate::testing::{Client, World};

const HOSTS: [&str; 4] = [
    "capulet.lit",
    "conference.capulet.lit",
    "pubsub.capulet.lit",
    "upload.capulet.lit",
];
const GATEWAY: &str = "gateway.capulet.lit";
const REMOTE_USER: &str = "nurse@far.example/home";

/// A world with all four hosts, and the connections of another server and of a component.
fn world() -> (World, Client, Client) {
    let mut world = crate::testing::new_world();
    world.options.federation = Federation::new(Rules {
        dns: true,
        ..Rules::default()
    });
    world.options.components.push(Component {
        name: GATEWAY.into(),
        ..Component::default()
    });
    world
        .options
        .domains
        .update("capulet.lit", |domain| domain.upload = HOSTS[3].into());
    world
        .options
        .domains
        .update("capulet.lit", |domain| domain.search = true);
    world.options.upload = Some(Arc::new(Upload {
        url: String::new(),
        secret: [7; 32].into(),
        file_bytes_max: 9,
        account_bytes_max: 9,
        component_bytes_max: 9,
        days_max: 1,
        bucket: None,
    }));
    let server = world.connect_server("far.example", Direction::Bidirectional(HOSTS[0].into()));
    let component = world.connect_component(GATEWAY);
    (world, server, component)
}

/// Sends a stanza to a host, and returns the answers as text. The server's connection for
/// answers opens on demand.
fn ask(
    world: &mut World,
    (peer, from): (Client, &str),
    to: &str,
    (name, kind, payload): (&str, &str, &str),
) -> String {
    world.says(
        peer,
        &format!("<{name} type='{kind}' id='q' from='{from}' to='{to}'>{payload}</{name}>"),
    );
    let mut heard = world.hears(peer);
    for connect in std::mem::take(&mut world.connects) {
        let outbound = world.connect_server("far.example", Direction::Outbound(connect.from));
        heard.extend(world.hears(outbound));
    }
    heard.retain(|stanza| stanza.id.as_deref() == Some("q"));
    heard
        .iter()
        .map(|stanza| String::from_utf8(stanza.to_xml()).unwrap())
        .collect()
}

#[test]
fn each_host_gives_a_remote_user_and_a_component_the_same_answers() {
    const OK: &str = "type='result'";
    const NO: &str = "<service-unavailable";
    const FORBIDDEN: &str = "<forbidden";
    let empty = |name: &str, ns: &str| format!("<{name} xmlns='{ns}'/>");
    let command = format!(
        "<command xmlns='{}' node='{}#add-user'/>",
        ns::COMMANDS,
        ns::ADMIN
    );
    let subscriptions = format!("<pubsub xmlns='{}'><subscriptions/></pubsub>", ns::PUBSUB);
    let identities = [
        "category='server'",
        "category='conference'",
        "category='pubsub'",
        "category='store'",
    ];
    // Each row has a part of the answer of each of `HOSTS`. An empty part stands for no answer.
    let table = [
        ("iq", "get", empty("ping", ns::PING), [OK; 4]),
        ("iq", "get", empty("query", ns::DISCO_INFO), identities),
        (
            "iq",
            "get",
            empty("query", ns::DISCO_ITEMS),
            [HOSTS[3], "hall@", "node='news'", OK],
        ),
        (
            "iq",
            "get",
            empty("query", ns::VERSION),
            ["Muster", "Muster", NO, NO],
        ),
        ("iq", "get", empty("time", ns::TIME), ["<utc>", NO, NO, NO]),
        (
            "iq",
            "get",
            empty("query", ns::LAST),
            ["seconds=", NO, NO, NO],
        ),
        (
            "iq",
            "get",
            empty("search", ns::CHANNEL_SEARCH),
            [NO, "sinname", NO, NO],
        ),
        ("iq", "get", subscriptions, [NO, NO, OK, NO]),
        (
            "iq",
            "get",
            empty("services", ns::EXTERNAL_SERVICES),
            [FORBIDDEN, NO, NO, NO],
        ),
        (
            "iq",
            "get",
            empty("credentials", ns::EXTERNAL_SERVICES),
            [FORBIDDEN, NO, NO, NO],
        ),
        ("iq", "set", command, [FORBIDDEN, NO, NO, NO]),
        ("iq", "get", empty("query", ns::SEARCH), [NO; 4]),
        ("iq", "get", empty("query", ns::REGISTER), [NO; 4]),
        ("iq", "get", empty("query", ns::ROSTER), [NO; 4]),
        (
            "iq",
            "get",
            empty("ping", ns::PING).repeat(2),
            ["<bad-request"; 4],
        ),
        ("iq", "result", String::new(), [""; 4]),
        ("message", "chat", "<body>Anybody?</body>".into(), [NO; 4]),
        ("message", "headline", "<body>News</body>".into(), [""; 4]),
        ("presence", "subscribe", String::new(), [""; 4]),
    ];
    for (name, kind, payload, parts) in &table {
        for (host, part) in HOSTS.into_iter().zip(parts) {
            let (mut world, server, component) = world();
            let juliet = world.enter("juliet@capulet.lit/balcony");
            let create = format!(
                "<pubsub xmlns='{}'><create node='news'/></pubsub>",
                ns::PUBSUB
            );
            world.says(
                juliet,
                &format!("<iq type='set' id='c' to='{}'>{create}</iq>", HOSTS[2]),
            );
            let rooms = ROOMS.key(HOSTS[1]);
            let hall = format!("hall@{}", HOSTS[1]);
            let listing = Listing {
                public: true,
                ..Listing::default()
            };
            world
                .store
                .write(&[Write::SetField(
                    rooms,
                    hall,
                    muster_proto::room::ROOMS.encode(&listing),
                )])
                .unwrap();
            for sender in [(server, REMOTE_USER), (component, GATEWAY)] {
                let answer = ask(&mut world, sender, host, (name, kind, payload));
                let is_right = answer.contains(part) && answer.is_empty() == part.is_empty();
                assert!(
                    is_right,
                    "{} sends {name} {kind} {payload} to {host}: {answer}",
                    sender.1
                );
            }
        }
    }
}

#[test]
fn an_administrator_at_another_server_runs_commands() {
    let (mut world, server, _) = world();
    world.options.domains.update("capulet.lit", |domain| {
        domain
            .admins
            .push(BareJid::new("nurse@far.example").unwrap())
    });
    let field = |var, value| format!("<field var='{var}'><value>{value}</value></field>");
    let fields = field("accountjid", "tybalt@capulet.lit") + &field("password", "rapier");
    let form = format!("<x xmlns='{}' type='submit'>{fields}</x>", ns::DATA);
    let command = format!(
        "<command xmlns='{}' node='{}#add-user'>{form}</command>",
        ns::COMMANDS,
        ns::ADMIN
    );
    let answer = ask(
        &mut world,
        (server, REMOTE_USER),
        HOSTS[0],
        ("iq", "set", &command),
    );
    assert!(answer.contains("The account was added."), "{answer}");
    assert!(world.store.has(CREDENTIALS.name, "tybalt@capulet.lit"));

    // Clients ask for the form first, and return it with the session id.
    for (node, expected) in [
        ("user-stats", "rostersize"),
        ("get-user-lastlogin", "never"),
    ] {
        let mut run = |attributes: &str, form: &str| {
            let node = format!("{}#{node}", ns::ADMIN);
            let command = format!(
                "<command xmlns='{}' node='{node}'{attributes}>{form}</command>",
                ns::COMMANDS
            );
            ask(
                &mut world,
                (server, REMOTE_USER),
                HOSTS[0],
                ("iq", "set", &command),
            )
        };
        let offer = run("", "");
        let id = offer
            .split("sessionid='")
            .nth(1)
            .and_then(|rest| rest.split('\'').next())
            .unwrap();
        let fields = field("accountjids", "tybalt@capulet.lit");
        let form = format!("<x xmlns='{}' type='submit'>{fields}</x>", ns::DATA);
        let answer = run(&format!(" sessionid='{id}'"), &form);
        assert!(answer.contains(expected), "{node}: {answer}");
    }
}

#[test]
fn a_host_waits_for_a_delegated_answer_until_the_time_limit() {
    let (mut world, server, component) = world();
    world.options.components[0]
        .rights
        .delegated
        .push(ns::TIME.into());
    let time = format!("<time xmlns='{}'/>", ns::TIME);
    assert_eq!(
        ask(
            &mut world,
            (server, REMOTE_USER),
            HOSTS[0],
            ("iq", "get", &time)
        ),
        ""
    );
    assert!(world.hears_xml(component).concat().contains("<delegation"));
    assert!(world.session(HOSTS[0]).is_none());
    world.wait(29);
    assert_eq!(world.hears_xml(server), [""; 0]);
    world.wait(1);
    assert!(
        world
            .hears_xml(server)
            .concat()
            .contains("<service-unavailable")
    );
}
