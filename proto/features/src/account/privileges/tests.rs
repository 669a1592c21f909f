use super::*;
use crate::testing::{Client, World};

const BRIDGE: &str = "bridge.capulet.lit";

/// A component with these rights, and Juliet.
fn stage(rights: Rights) -> (World, Client, Client) {
    let mut world = crate::testing::new_world();
    world.options.components.push(Component {
        name: BRIDGE.into(),
        secret: b"secret".to_vec().into(),
        rights,
        ..Component::default()
    });
    let bridge = world.connect_component(BRIDGE);
    let juliet = world.enter("juliet@capulet.lit/balcony");
    (world, bridge, juliet)
}

fn all() -> Rights {
    Rights {
        rosters: Access::Both,
        messages: true,
        requests: [("urn:xmpp:ping".to_owned(), Access::Get)].into(),
        delegated: vec!["urn:example".into()],
    }
}

fn answer(world: &mut World, bridge: Client, stanza: &str) -> String {
    world.says(bridge, stanza);
    world.hears_xml(bridge).concat()
}

#[test]
fn a_component_learns_its_rights_and_uses_rosters() {
    let (mut world, bridge, juliet) = stage(all());
    let told = world.hears_xml(bridge).concat();
    assert!(
        told.contains("access='roster' push='false' type='both'")
            && told.contains("namespace='urn:example'"),
        "{told}"
    );
    world.says(
        juliet,
        "<iq id='i' type='get'><query xmlns='jabber:iq:roster'/></iq>",
    );
    world.hears(juliet);
    let item = "<query xmlns='jabber:iq:roster'><item jid='romeo@montague.lit'/></query>";
    let iq = |kind: &str, query: &str| {
        format!("<iq id='r' type='{kind}' from='{BRIDGE}' to='juliet@capulet.lit'>{query}</iq>")
    };
    assert!(answer(&mut world, bridge, &iq("set", item)).contains("type='result'"));
    assert!(
        world
            .hears_xml(juliet)
            .concat()
            .contains("romeo@montague.lit"),
        "her client is told"
    );
    let roster = answer(
        &mut world,
        bridge,
        &iq("get", "<query xmlns='jabber:iq:roster'/>"),
    );
    assert!(roster.contains("romeo@montague.lit"), "{roster}");
    world.leaves(bridge);
    let back = world.connect_component(BRIDGE);
    assert!(
        world.hears_xml(back).concat().contains("<perm "),
        "a connection that replaces a lost one is told"
    );
}

#[test]
fn a_contact_of_a_gateway_has_the_subscription_that_the_gateway_names() {
    let (mut world, bridge, _) = stage(all());
    let iq = |kind: &str, item: &str| {
        let query = format!("<query xmlns='jabber:iq:roster'>{item}</query>");
        format!("<iq id='r' type='{kind}' from='{BRIDGE}' to='juliet@capulet.lit'>{query}</iq>")
    };
    for (subscription, is_unavailable) in [("both", false), ("to", true)] {
        let item = format!("<item jid='zoe@{BRIDGE}' subscription='{subscription}'/>");
        world.says(bridge, &iq("set", &item));
        let heard = world.hears_xml(bridge).concat();
        assert!(
            heard.contains("<presence") && heard.contains("unavailable") == is_unavailable,
            "{heard}"
        );
        assert!(answer(&mut world, bridge, &iq("get", "")).contains(&item));
    }
}

#[test]
fn a_component_speaks_and_asks_for_an_account() {
    let (mut world, bridge, _) = stage(all());
    let romeo = world.enter("romeo@montague.lit/orchard");
    world.hears(bridge);
    // slixmpp writes the message in the namespace of its stream.
    for namespace in ["jabber:client", "jabber:component:accept"] {
        let message = format!(
            "<message xmlns='{namespace}' type='chat' from='juliet@capulet.lit' to='romeo@montague.lit'><body>Ay me</body></message>"
        );
        let forwarded = format!("<forwarded xmlns='urn:xmpp:forward:0'>{message}</forwarded>");
        let privilege = format!("<privilege xmlns='urn:xmpp:privilege:2'>{forwarded}</privilege>");
        world.says(
            bridge,
            &format!("<message from='{BRIDGE}' to='capulet.lit'>{privilege}</message>"),
        );
        let heard = world.hears_xml(romeo).concat();
        assert!(
            heard.contains("from='juliet@capulet.lit'") && heard.contains("<body>Ay me"),
            "{heard}"
        );
    }
    let inner = "<iq xmlns='jabber:client' id='x' type='get' to='capulet.lit'><ping xmlns='urn:xmpp:ping'/></iq>";
    let asks = |inner: &str| {
        let payload =
            format!("<privileged_iq xmlns='urn:xmpp:privilege:2'>{inner}</privileged_iq>");
        format!("<iq id='p' type='get' from='{BRIDGE}' to='juliet@capulet.lit'>{payload}</iq>")
    };
    let heard = answer(&mut world, bridge, &asks(inner));
    assert!(
        heard.contains("<privilege ") && heard.contains("id='x'"),
        "{heard}"
    );
    let version = inner.replace(
        "ping xmlns='urn:xmpp:ping'",
        "query xmlns='jabber:iq:version'",
    );
    assert!(answer(&mut world, bridge, &asks(&version)).contains("<forbidden"));
}

#[test]
fn a_component_without_rights_does_nothing_of_that() {
    let (mut world, bridge, _) = stage(Rights::default());
    assert!(world.hears(bridge).is_empty());
    let query = "<query xmlns='jabber:iq:roster'/>";
    let iq = format!("<iq id='r' type='get' from='{BRIDGE}' to='juliet@capulet.lit'>{query}</iq>");
    assert!(answer(&mut world, bridge, &iq).contains("<forbidden"));
}

#[test]
fn a_component_answers_in_place_of_the_server() {
    let (mut world, bridge, juliet) = stage(all());
    world.hears(bridge);
    world.says(
        juliet,
        "<iq id='d' type='get'><query xmlns='urn:example'/></iq>",
    );
    let asked = world
        .hears(bridge)
        .into_iter()
        .find(Stanza::is_request)
        .expect("the request is handed over");
    let inner = "<iq xmlns='jabber:client' id='d' type='result' to='juliet@capulet.lit/balcony'><query xmlns='urn:example'>yes</query></iq>";
    let id = asked.id.clone().unwrap();
    let to = asked.from.clone().unwrap();
    let wrapped = format!(
        "<delegation xmlns='urn:xmpp:delegation:2'><forwarded xmlns='urn:xmpp:forward:0'>{inner}</forwarded></delegation>"
    );
    world.says(
        bridge,
        &format!("<iq id='{id}' type='result' from='{BRIDGE}' to='{to}'>{wrapped}</iq>"),
    );
    let heard = world.hears_xml(juliet).concat();
    assert!(
        heard.contains("id='d'") && heard.contains(">yes<"),
        "{heard}"
    );
}

#[test]
fn a_message_in_the_name_of_a_user_is_copied_and_archived_with_its_answer() {
    let (mut world, bridge, juliet) = stage(all());
    world.says(
        juliet,
        &format!(
            "<iq id='c' type='set'><enable xmlns='{}'/></iq>",
            ns::CARBONS
        ),
    );
    world.hears(juliet);
    let message = format!(
        "<message xmlns='jabber:client' type='chat' from='juliet@capulet.lit' to='zoe@{BRIDGE}'><body>Ay me</body></message>"
    );
    let forwarded = format!("<forwarded xmlns='urn:xmpp:forward:0'>{message}</forwarded>");
    let privilege = format!("<privilege xmlns='urn:xmpp:privilege:2'>{forwarded}</privilege>");
    world.says(
        bridge,
        &format!("<message from='{BRIDGE}' to='capulet.lit'>{privilege}</message>"),
    );
    let heard = world.hears_xml(juliet).concat();
    assert!(
        heard.matches("<sent ").count() == 1 && heard.contains("Ay me"),
        "{heard}"
    );

    world.says(
        bridge,
        &format!(
            "<message type='chat' from='zoe@{BRIDGE}/x' to='juliet@capulet.lit'><body>Hist!</body></message>"
        ),
    );
    world.hears(juliet);
    world.says(
        juliet,
        "<iq id='a' type='set'><query xmlns='urn:xmpp:mam:2'/></iq>",
    );
    let archive = world.hears_xml(juliet).concat();
    assert_eq!(
        ["Ay me", "Hist!"].map(|body| archive.matches(body).count()),
        [1, 1],
        "{archive}"
    );
}

#[test]
fn a_gateway_adds_a_bookmark_for_a_user() {
    let requests = [(ns::PUBSUB.to_owned(), Access::Both)].into();
    let (mut world, bridge, juliet) = stage(Rights { requests, ..all() });
    let pubsub = |request: &str| format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB);
    let node = "urn:xmpp:bookmarks:1";
    let item = format!("<item id='group@{BRIDGE}'><conference xmlns='{node}'/></item>");
    let publish = pubsub(&format!("<publish node='{node}'>{item}</publish>"));
    let inner = format!(
        "<iq xmlns='jabber:client' id='x' type='set' to='juliet@capulet.lit'>{publish}</iq>"
    );
    let payload = format!("<privileged_iq xmlns='urn:xmpp:privilege:2'>{inner}</privileged_iq>");
    let iq =
        format!("<iq id='p' type='set' from='{BRIDGE}' to='juliet@capulet.lit'>{payload}</iq>");
    let heard = answer(&mut world, bridge, &iq);
    assert!(
        heard.contains("id='x'") && !heard.contains("type='error'"),
        "{heard}"
    );

    world.hears(juliet);
    let items = pubsub(&format!("<items node='{node}'/>"));
    world.says(juliet, &format!("<iq id='i' type='get'>{items}</iq>"));
    let heard = world.hears_xml(juliet).concat();
    assert!(heard.contains(&format!("group@{BRIDGE}")), "{heard}");
}
