//! Personal events (XEP-0163), and private data in nodes (XEP-0223).

use muster_tests::setup::{befriend, listen_for};
use muster_tests::{Player, on_every_stage};

use super::pubsub::{Node, item};

const POEMS: Node = Node { service: "juliet@capulet.lit", name: "urn:example:poems" };
const DISCO: &str = "http://jabber.org/protocol/disco#info";

/// Announces capabilities that request the events of [`POEMS`] (§4.2), and answers the server's query for them.
fn requests_events(player: &Player) {
    player.says(
        "<presence><c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='urn:example:client' ver='VER'/></presence>",
    );
    let query = listen_for(player, |heard| heard.has_child("query", DISCO));
    let (id, server) = (query.attr("id").unwrap(), query.attr("from").unwrap());
    player.says(&format!(
        "<iq to='{server}' id='{id}' type='result'><query xmlns='{DISCO}'><feature var='{}+notify'/></query></iq>",
        POEMS.name
    ));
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
        let event = listen_for(&phone, |heard| heard.name() == "message");
        let expected = muster_tests::pattern::parse(&POEMS.items_event(&item("moon")));
        assert_eq!(muster_tests::pattern::mismatch(&expected, &event, None), None);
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
