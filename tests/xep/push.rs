//! Push notifications (XEP-0357). A client plays the app server, so the scenes see and answer
//! each notification.

use muster_tests::setup::{befriend, chat, form};
use muster_tests::{Player, Stage, on_every_stage};

use super::pubsub::PUBSUB;

const DONE: &str = "<iq id='e' type='result'/>";

/// Returns the app server, Romeo, and Juliet's phone, which has enabled notifications.
fn cast(stage: &mut Stage) -> (Player, Player, Player) {
    let app = stage.enter("app@verona.lit/server");
    let romeo = stage.enter("romeo@montague.lit/orchard");
    let phone = stage.enter("juliet@capulet.lit/phone");
    enable(&phone, "phone");
    (app, romeo, phone)
}

fn options() -> String {
    form(
        &format!("{PUBSUB}#publish-options"),
        &[("secret", "eruio234vzxc2kla-91")],
    )
}

fn enable(player: &Player, node: &str) {
    let enable = format!(
        "<enable xmlns='urn:xmpp:push:0' jid='{{app}}' node='{node}'>{}</enable>",
        options()
    );
    player.asks(&format!("<iq id='e' type='set'>{enable}</iq>"), DONE);
}

/// Sets the client state (XEP-0352), and waits until the account has it.
fn becomes(player: &Player, state: &str) {
    player.says(&format!("<{state} xmlns='urn:xmpp:csi:0'/>"));
    player.reaches(&player.account());
}

/// Answers the ping that follows a message to an active client without stream management.
fn confirms(phone: &Player) {
    let ping = phone
        .hears("<iq from='capulet.lit' id='{any}' type='get'><ping xmlns='urn:xmpp:ping'/></iq>");
    phone.says(&format!(
        "<iq to='capulet.lit' id='{}' type='result'/>",
        ping.attr("id").unwrap()
    ));
    phone.reaches(&phone.account());
}

/// Expects one notification with the publish options, and without sender or text
/// (§7). Returns its id.
fn is_notified(app: &Player, node: &str) -> String {
    let field =
        |name, value| format!("<field var='{name}' _='{{any}}'><value>{value}</value></field>");
    let summary = [
        ("FORM_TYPE", "urn:xmpp:push:summary"),
        ("message-count", "1"),
        ("last-message-body", "New message"),
    ];
    let summary = summary.map(|(name, value)| field(name, value)).concat();
    let notification = app.hears(&format!(
        "<iq from='juliet@capulet.lit' id='{{any}}' type='set'><pubsub xmlns='{PUBSUB}'><publish node='{node}'><item>\
         <notification xmlns='urn:xmpp:push:0'><x xmlns='jabber:x:data' type='submit'>{summary}</x></notification>\
         </item></publish><publish-options>{}</publish-options></pubsub></iq>",
        options()
    ));
    notification.attr("id").unwrap().to_owned()
}

/// Answers a notification with an error, and waits until the account has handled it.
fn refuses(app: &Player, id: &str, kind: &str, condition: &str) {
    app.says(&format!(
        "<iq to='juliet@capulet.lit' id='{id}' type='error'><error type='{kind}'>\
         <{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></iq>"
    ));
    app.reaches("juliet@capulet.lit");
}

on_every_stage! {
    fn only_an_inactive_phone_is_notified(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        chat(&romeo, &phone, "Hist!");
        confirms(&phone);
        app.hears_nothing_more();

        becomes(&phone, "inactive");
        romeo.says("<message to='{juliet}' type='chat'><composing xmlns='http://jabber.org/protocol/chatstates'/></message>");
        chat(&romeo, &phone, "Juliet?");
        is_notified(&app, "phone");
        app.hears_nothing_more();

        becomes(&phone, "active");
        chat(&romeo, &phone, "There you are");
        confirms(&phone);
        app.hears_nothing_more();
    }

    fn an_offline_user_is_notified_and_gets_the_message_at_login(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        befriend(&romeo, &phone);
        phone.leaves();
        romeo.hears("<presence from='juliet@capulet.lit/phone' type='unavailable'/>");
        romeo.says("<message to='juliet@capulet.lit' type='chat'><body>Hist!</body></message>");
        is_notified(&app, "phone");

        let phone = stage.bind("juliet@capulet.lit/phone");
        phone.says("<presence/>");
        let message = muster_tests::setup::listen_for(&phone, |heard| heard.name() == "message");
        assert_eq!(message.get_child("body", "jabber:client").unwrap().text(), "Hist!");
        app.hears_nothing_more();
    }

    fn a_lost_connection_with_an_unacknowledged_message_causes_a_notification(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        phone.asks("<enable xmlns='urn:xmpp:sm:3' resume='true'/>", "<enabled xmlns='urn:xmpp:sm:3' _='{any}'/>");
        chat(&romeo, &phone, "Hist!");
        app.hears_nothing_more();
        phone.vanishes();
        is_notified(&app, "phone");
    }

    fn each_device_has_its_own_registration(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        let tablet = stage.enter("juliet@capulet.lit/tablet");
        enable(&tablet, "tablet");
        becomes(&tablet, "inactive");
        phone.forgets();
        chat(&romeo, &tablet, "Hist!");
        confirms(&phone);
        is_notified(&app, "tablet");
        app.hears_nothing_more();

        stage.scene("She disables the node of the tablet (§6). The phone stays registered");
        tablet.asks("<iq id='e' type='set'><disable xmlns='urn:xmpp:push:0' jid='{app}' node='tablet'/></iq>", DONE);
        becomes(&phone, "inactive");
        chat(&romeo, &phone, "Juliet?");
        is_notified(&app, "phone");
        app.hears_nothing_more();
    }

    fn only_a_permanent_error_disables_the_registration(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        becomes(&phone, "inactive");
        // The errors answer superseded notifications, so that no retry depends on the clock.
        let ids = [(); 13].map(|()| {
            chat(&romeo, &phone, "Hist!");
            is_notified(&app, "phone")
        });
        ids[..12].iter().for_each(|id| refuses(&app, id, "wait", "remote-server-timeout"));
        chat(&romeo, &phone, "Juliet?");
        refuses(&app, &is_notified(&app, "phone"), "cancel", "item-not-found");
        chat(&romeo, &phone, "Juliet?");
        app.hears_nothing_more();
    }

    fn calls_invitations_and_contact_requests_wake_a_phone_without_a_session(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        phone.leaves();
        let to_juliet = |content: &str| format!("<message to='juliet@capulet.lit' type='chat'>{content}</message>");
        let store = "<store xmlns='urn:xmpp:hints'/>";
        for stanza in [
            to_juliet(&format!("<propose xmlns='urn:xmpp:jingle-message:0' id='c'/><request xmlns='urn:xmpp:receipts'/>{store}")),
            to_juliet(&format!(
                "<encrypted xmlns='urn:xmpp:omemo:2'><header sid='1'/><payload>AA==</payload></encrypted>\
                 <active xmlns='http://jabber.org/protocol/chatstates'/>{store}"
            )),
            to_juliet("<x xmlns='jabber:x:conference' jid='hall@conference.capulet.lit'/>"),
            "<presence to='juliet@capulet.lit' type='subscribe'/>".to_owned(),
        ] {
            romeo.says(&stanza);
            is_notified(&app, "phone");
        }
        romeo.says(&to_juliet(&format!("<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>{store}")));
        romeo.reaches("juliet@capulet.lit");
        app.hears_nothing_more();
    }

    fn a_revoked_phone_is_not_notified(stage: &mut Stage) {
        let (app, romeo, phone) = cast(stage);
        becomes(&phone, "inactive");
        let desk = stage.enter("juliet@capulet.lit/desk");
        desk.says("<iq id='r' type='set'><revoke xmlns='urn:xmpp:cam:0' id='session/phone'/></iq>");
        muster_tests::setup::listen_for(&desk, |heard| heard.attr("id") == Some("r"));
        phone.hears_the_end("not-authorized");
        desk.forgets();
        chat(&romeo, &desk, "Hist!");
        app.hears_nothing_more();
    }

    fn foreign_and_invalid_registrations_are_refused(stage: &mut Stage) {
        let (_app, romeo, phone) = cast(stage);
        for name in ["enable", "disable"] {
            romeo.asks(
                &format!("<iq to='juliet@capulet.lit' id='e' type='set'><{name} xmlns='urn:xmpp:push:0' jid='{{app}}'/></iq>"),
                "<iq from='juliet@capulet.lit' id='e' type='error'>{error auth forbidden}</iq>",
            );
        }
        phone.asks(
            "<iq id='e' type='set'><enable xmlns='urn:xmpp:push:0' node='phone'/></iq>",
            "<iq id='e' type='error'>{error modify bad-request}</iq>",
        );
    }
}
