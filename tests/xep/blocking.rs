//! The block list (XEP-0191).

use muster_tests::setup::{befriend, chat, gather};
use muster_tests::{Player, on_every_stage};

const DONE: &str = "<iq id='b' type='result'/>";

fn element(name: &str, jids: &[&str]) -> String {
    let items: String = jids
        .iter()
        .map(|jid| format!("<item jid='{jid}'/>"))
        .collect();
    format!("<{name} xmlns='urn:xmpp:blocking'>{items}</{name}>")
}

fn request(name: &str, jids: &[&str]) -> String {
    format!("<iq id='b' type='set'>{}</iq>", element(name, jids))
}

fn has_list(player: &Player, jids: &[&str]) {
    player.asks(
        "<iq id='l' type='get'><blocklist xmlns='urn:xmpp:blocking'/></iq>",
        &format!(
            "<iq id='l' type='result'>{}</iq>",
            element("blocklist", jids)
        ),
    );
}

/// Juliet's account refuses a message of this player.
fn is_refused(player: &Player) {
    player.asks(
        "<message to='juliet@capulet.lit' id='m' type='chat'><body>Juliet?</body></message>",
        "<message from='juliet@capulet.lit' id='m' type='error'>{error cancel service-unavailable}</message>",
    );
}

on_every_stage! {
    fn nothing_passes_in_either_direction(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        juliet.asks(&request("block", &["romeo@montague.lit"]), DONE);

        stage.scene("His presence is dropped, and his messages and requests are refused");
        romeo.says("<presence to='juliet@capulet.lit' type='subscribe'/><presence to='{juliet}'/>");
        is_refused(&romeo);
        romeo.asks(
            "<iq to='{juliet}' id='p' type='get'><ping xmlns='urn:xmpp:ping'/></iq>",
            "<iq from='{juliet}' id='p' type='error'>{error cancel service-unavailable}</iq>",
        );
        juliet.hears_nothing_so_far();

        stage.scene("Her own message is refused with the reason");
        for to in ["romeo@montague.lit", "romeo@montague.lit/orchard"] {
            juliet.asks(
                &format!("<message to='{to}' id='m' type='chat'><body>Romeo?</body></message>"),
                &format!(
                    "<message from='{to}' id='m' type='error'><error type='cancel' _='{{any}}'>\
                     <not-acceptable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/><blocked xmlns='urn:xmpp:blocking:errors'/>{{any}}</error>{{any}}</message>"
                ),
            );
        }

        stage.scene("She unblocks him. Nothing from the meantime arrives");
        juliet.asks(&request("unblock", &["romeo@montague.lit"]), DONE);
        chat(&romeo, &juliet, "Hist!");
        chat(&juliet, &romeo, "Ay me!");
    }

    fn a_blocked_contact_sees_the_user_offline(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        befriend(&romeo, &juliet);
        juliet.asks(&request("block", &["romeo@montague.lit"]), DONE);
        romeo.hears("<presence from='{juliet}' type='unavailable'/>");

        stage.scene("He gets only the presence that she has when she unblocks him (§3.4)");
        for status in ["first", "second"] {
            juliet.asks(
                &format!("<presence><status>{status}</status></presence>"),
                &format!("<presence from='{{juliet}}'><status>{status}</status>{{any}}</presence>"),
            );
        }
        juliet.asks(&request("unblock", &["romeo@montague.lit"]), DONE);
        romeo.hears("<presence from='{juliet}'><status>second</status>{any}</presence>");
        juliet.hears("<presence from='{romeo}' _='{any}'>{any}</presence>");
    }

    fn a_room_relays_no_invitation_of_a_blocked_user(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let hall = "hall@conference.capulet.lit";
        gather(hall, &[(&romeo, "Romeo")]);
        juliet.asks(&request("block", &["romeo@montague.lit"]), DONE);
        romeo.says(&format!(
            "<message to='{hall}'><x xmlns='http://jabber.org/protocol/muc#user'><invite to='juliet@capulet.lit'/></x></message>"
        ));
        romeo.reaches(hall);
        juliet.reaches(hall);
        juliet.hears_nothing_so_far();
        romeo.hears_nothing_so_far();
    }

    fn a_block_ends_directed_presence_and_removes_a_waiting_request(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        romeo.says("<presence to='juliet@capulet.lit' type='subscribe'/>");
        juliet.hears("<presence from='romeo@montague.lit' type='subscribe'/>");
        juliet.says("<presence to='{romeo}'/>");
        romeo.hears("<presence from='{juliet}'>{any}</presence>");
        juliet.asks(&request("block", &["romeo@montague.lit"]), DONE);
        romeo.hears("<presence from='{juliet}' type='unavailable'/>");
        juliet.leaves();
        let phone = stage.bind("juliet@capulet.lit/phone");
        phone.asks("<presence/>", "<presence from='{juliet/phone}'>{any}</presence>");
        phone.hears_nothing_so_far();
    }

    fn devices_that_requested_the_list_get_its_changes(stage: &mut Stage) {
        let balcony = stage.enter("juliet@capulet.lit/balcony");
        let phone = stage.enter("juliet@capulet.lit/phone");
        let tablet = stage.enter("juliet@capulet.lit/tablet");
        has_list(&phone, &[]);
        let both = ["paris@verona.lit", "tybalt@capulet.lit"];
        for (name, jids, list) in [("block", &both[..], &both[..]), ("unblock", &both[..1], &both[1..]), ("unblock", &[], &[])] {
            balcony.asks(&request(name, jids), DONE);
            phone.hears(&format!("<iq type='set' _='{{any}}'>{}</iq>", element(name, jids)));
            has_list(&phone, list);
        }
        tablet.hears_nothing_more();
    }

    fn a_domain_covers_its_users_and_a_full_address_one_device(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let kitchen = stage.enter("nurse@capulet.lit/kitchen");
        let garden = stage.enter("nurse@capulet.lit/garden");
        juliet.asks(&request("block", &["montague.lit", "nurse@capulet.lit/kitchen"]), DONE);
        is_refused(&romeo);
        is_refused(&kitchen);
        chat(&garden, &juliet, "Madam!");
    }

    fn the_list_applies_while_the_user_is_offline(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        juliet.asks(&request("block", &["romeo@montague.lit"]), DONE);
        juliet.leaves();
        is_refused(&romeo);

        let phone = stage.bind("juliet@capulet.lit/phone");
        has_list(&phone, &["romeo@montague.lit"]);
    }

    fn foreign_and_invalid_requests_are_refused(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        juliet.asks(&request("block", &[]), "<iq id='b' type='error'>{error modify bad-request}</iq>");
        juliet.asks(&request("block", &["paris@verona.lit", "@"]), "<iq id='b' type='error'>{error modify jid-malformed}</iq>");
        for (kind, payload) in [("get", element("blocklist", &[])), ("set", element("block", &["paris@verona.lit"]))] {
            romeo.asks(
                &format!("<iq to='juliet@capulet.lit' id='b' type='{kind}'>{payload}</iq>"),
                "<iq from='juliet@capulet.lit' id='b' type='error'>{error auth forbidden}</iq>",
            );
        }
        has_list(&juliet, &[]);
    }
}
