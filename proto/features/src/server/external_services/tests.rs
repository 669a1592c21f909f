use std::sync::Arc;

use muster_proto::stun_turn::{CallServer, CallServers};

use crate::testing::{Client, World};

fn world() -> World {
    let mut world = crate::testing::new_world();
    let servers = [
        "stun:stun.capulet.lit",
        "turn:turn.capulet.lit:3479?transport=tcp",
    ];
    world.options.calls = Some(Arc::new(CallServers {
        servers: servers.map(|uri| CallServer::parse(uri).unwrap()).to_vec(),
        secret: Some(b"north".to_vec().into()),
    }));
    world
}

fn asks(world: &mut World, client: Client, payload: &str) -> String {
    world.says(
        client,
        &format!("<iq id='s' type='get' to='capulet.lit'>{payload}</iq>"),
    );
    world.hears_xml(client).pop().unwrap()
}

#[test]
fn clients_learn_the_servers_for_calls_with_credentials_that_expire() {
    let mut world = world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let all = asks(
        &mut world,
        juliet,
        "<services xmlns='urn:xmpp:extdisco:2'/>",
    );
    assert_eq!(all.matches("<service ").count(), 2, "{all}");
    assert!(
        all.contains("port='3478'") && all.contains("transport='udp'"),
        "{all}"
    );
    let relay = asks(
        &mut world,
        juliet,
        "<services xmlns='urn:xmpp:extdisco:2' type='turn'/>",
    );
    // The algorithm of `turnserver --use-auth-secret`: base64(HMAC-SHA1(secret, username)).
    for part in [
        "port='3479'",
        "transport='tcp'",
        "expires='2023-11-15T22:13:20.000Z'",
        "username='1700086400:",
    ] {
        assert!(relay.contains(part), "{part} in {relay}");
    }
    assert!(
        !relay.contains("juliet@capulet.lit:") && relay.matches("<service ").count() == 1,
        "{relay}"
    );
    let one = "<service host='turn.capulet.lit' type='turn'/>";
    let one = format!("<credentials xmlns='urn:xmpp:extdisco:2'>{one}</credentials>");
    assert!(asks(&mut world, juliet, &one).contains("password="));
    assert!(asks(&mut world, juliet, &one.replace("turn", "stun")).contains("<item-not-found"));
}

#[test]
fn a_client_gets_new_credentials_before_the_old_ones_expire() {
    let mut world = world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    asks(
        &mut world,
        juliet,
        "<services xmlns='urn:xmpp:extdisco:2'/>",
    );
    world.wait(64_000);
    assert!(world.hears(juliet).is_empty());
    world.wait(2_000);
    let push = world.hears_xml(juliet);
    assert!(
        push.len() == 1 && push[0].contains("action='modify'") && push[0].contains("1700151200:"),
        "{push:?}"
    );
    world.wait(64_801);
    assert_eq!(world.hears(juliet).len(), 1, "and again");
    assert!(world.hears(romeo).is_empty(), "it did not ask");
}

#[test]
fn a_server_without_such_services_says_so_and_strangers_get_none() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let none = asks(
        &mut world,
        juliet,
        "<services xmlns='urn:xmpp:extdisco:2'/>",
    );
    assert!(
        none.contains("<services") && !none.contains("<service "),
        "{none}"
    );
    let ask = "<iq id='s' type='get' from='a@far.example/b' to='capulet.lit'><services xmlns='urn:xmpp:extdisco:2'/></iq>";
    world.arrives(ask);
    assert!(
        String::from_utf8(world.outside[0].to_xml())
            .unwrap()
            .contains("<forbidden")
    );
}
