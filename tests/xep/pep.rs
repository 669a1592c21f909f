//! Personal events (XEP-0163), and private data in nodes (XEP-0223).

use muster_proto::disco::Info;
use muster_tests::setup::{befriend, listen_for};
use muster_tests::{Player, on_every_stage};

use super::pubsub::{Node, item};

const POEMS: Node = Node {
    service: "juliet@capulet.lit",
    name: "urn:example:poems",
};
const DISCO: &str = "http://jabber.org/protocol/disco#info";

/// The features of a client that wants the events of [`POEMS`] (§4.2).
fn features() -> Info {
    Info::new("client", "pc", "").with_features([format!("{}+notify", POEMS.name)])
}

/// Announces [`features`] under this hash, and returns the beginning of an answer to
/// the server's query.
fn announces(player: &Player, ver: &str) -> String {
    player.says(&format!(
        "<presence><c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='urn:example:client' ver='{ver}'/></presence>",
    ));
    let query = listen_for(player, |heard| heard.has_child("query", DISCO));
    format!(
        "<iq to='{}' id='{}'",
        query.attr("from").unwrap(),
        query.attr("id").unwrap()
    )
}

fn answers(player: &Player, iq: &str) {
    player.says(&format!(
        "{iq} type='result'>{}</iq>",
        String::from(&features().to_element(None))
    ));
}

fn requests_events(player: &Player) {
    answers(player, &announces(player, &features().ver()));
}

/// Asserts that the next message is this last item, with a time stamp (§4.3.4).
fn gets_last_item(player: &Player, id: &str) {
    let event = listen_for(player, |heard| heard.name() == "message");
    let expected = muster_tests::pattern::parse(&POEMS.items_event(&item(id)));
    assert_eq!(
        muster_tests::pattern::mismatch(&expected, &event, None),
        None
    );
    assert!(event.has_child("delay", "urn:xmpp:delay"));
}

on_every_stage! {
    fn events_reach_the_clients_that_request_them(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        befriend(&romeo, &juliet);
        let phone = stage.enter("juliet@capulet.lit/phone");
        let watch = stage.enter("romeo@montague.lit/watch");
        let paris = stage.enter("paris@verona.lit/church");
        [&romeo, &phone, &paris].into_iter().for_each(requests_events);
        [&juliet, &romeo, &phone, &watch, &paris].into_iter().for_each(Player::forgets);

        stage.scene("Her first item creates the node (§3). The watch has no interest, and Paris is not a contact");
        juliet.asks(&POEMS.publish("rose", &[]), &POEMS.done());
        romeo.hears(&POEMS.items_event(&item("rose")));
        phone.hears(&POEMS.items_event(&item("rose")));
        [&juliet, &romeo, &phone, &watch, &paris].into_iter().for_each(Player::hears_nothing_more);
    }

    fn a_contact_that_comes_online_gets_the_last_item(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        befriend(&romeo, &juliet);
        juliet.asks(&POEMS.publish("rose", &[]), &POEMS.done());
        juliet.asks(&POEMS.publish("moon", &[]), &POEMS.done());
        romeo.hears_nothing_more();

        let phone = stage.bind("romeo@montague.lit/phone");
        requests_events(&phone);
        gets_last_item(&phone, "moon");
    }

    fn a_new_contact_gets_the_last_item(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        juliet.asks(&POEMS.publish("rose", &[]), &POEMS.done());
        requests_events(&romeo);
        romeo.says("<presence to='juliet@capulet.lit' type='subscribe'/>");
        listen_for(&juliet, |heard| heard.attr("type") == Some("subscribe"));
        juliet.says("<presence to='romeo@montague.lit' type='subscribed'/>");
        gets_last_item(&romeo, "rose");
    }

    fn the_last_item_can_be_large_or_remain_after_a_retraction(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        befriend(&romeo, &juliet);
        let large = POEMS.publish("rose", &[("pubsub#max_items", "2")]);
        juliet.asks(&large.replace(">rose<", &format!(">{}<", "rose".repeat(5_000))), &POEMS.done());
        requests_events(&romeo);
        let event = listen_for(&romeo, |heard| heard.name() == "message");
        assert!(String::from(&event).contains(&"rose".repeat(5_000)));

        juliet.forgets();
        for id in ["moon", "lark"] {
            juliet.asks(&POEMS.publish(id, &[]), &POEMS.done());
        }
        juliet.asks(&POEMS.retract("lark"), &POEMS.done());
        let phone = stage.bind("juliet@capulet.lit/phone");
        requests_events(&phone);
        gets_last_item(&phone, "moon");
    }

    fn only_verified_capabilities_are_cached(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        juliet.asks(&POEMS.publish("rose", &[]), &POEMS.done());

        stage.scene("An error and a lost connection do not affect the next client (XEP-0115 §5.4)");
        let first = stage.bind("juliet@capulet.lit/first");
        let iq = announces(&first, &features().ver());
        first.says(&format!("{iq} type='error'><error type='cancel'><item-not-found xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></iq>"));
        announces(&first, &features().ver());
        first.vanishes();
        let second = stage.bind("juliet@capulet.lit/second");
        requests_events(&second);
        gets_last_item(&second, "rose");

        stage.scene("Each client with a wrong hash is asked, and gets events by its own answer");
        for jid in ["juliet@capulet.lit/third", "juliet@capulet.lit/fourth"] {
            let client = stage.bind(jid);
            answers(&client, &announces(&client, "wrong"));
            gets_last_item(&client, "rose");
        }
    }

    fn by_default_only_contacts_read_and_only_the_user_publishes(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        juliet.asks(&POEMS.publish("rose", &[]), &POEMS.done());
        romeo.asks(&POEMS.items(), &POEMS.refusal("auth not-authorized presence-subscription-required"));
        befriend(&romeo, &juliet);
        POEMS.has_items(&romeo, &["rose"]);
        romeo.asks(&POEMS.publish("moon", &[]), &POEMS.refusal("auth forbidden"));
    }

    fn a_stranger_reads_an_open_node_of_an_offline_user(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        juliet.asks(&POEMS.publish("rose", &[("pubsub#access_model", "open")]), &POEMS.done());
        juliet.leaves();
        POEMS.has_items(&stage.enter("paris@verona.lit/church"), &["rose"]);
    }

    fn private_data_reaches_only_the_devices_of_the_user(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        befriend(&romeo, &juliet);
        let phone = stage.enter("juliet@capulet.lit/phone");
        [&romeo, &phone].into_iter().for_each(requests_events);
        [&juliet, &romeo, &phone].into_iter().for_each(Player::forgets);

        juliet.asks(&POEMS.publish("secret", &[("pubsub#access_model", "whitelist")]), &POEMS.done());
        phone.hears(&POEMS.items_event(&item("secret")));
        romeo.asks(&POEMS.items(), &POEMS.refusal("cancel not-allowed closed-node"));
        romeo.hears_nothing_more();

        stage.scene("Publish options that contradict the node are refused (XEP-0060 §7.1.5)");
        let public = POEMS.publish("rose", &[("pubsub#access_model", "open")]);
        juliet.asks(&public, &POEMS.refusal("cancel conflict precondition-not-met"));
        POEMS.has_items(&phone, &["secret"]);
    }
}
