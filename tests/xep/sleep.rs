//! A phone with push notifications (XEP-0357) stays in its rooms after its session has ended.

use muster_tests::setup::{befriend, configure, enter_room, gather, listen_for};
use muster_tests::{Player, on_every_stage};

const FAMILY: &str = "family@conference.capulet.lit";
const SQUARE: &str = "square@conference.capulet.lit";

/// Writes to a room, and waits for the reflection.
fn writes(romeo: &Player, room: &str, text: &str) {
    romeo.says(&format!(
        "<message to='{room}' type='groupchat'><body>{text}</body></message>"
    ));
    listen_for(romeo, |heard| heard.name() == "message");
}

fn is_notified(app: &Player) {
    let notification = app.hears("<iq from='juliet@capulet.lit' id='{any}' type='set'>{any}</iq>");
    app.says(&format!(
        "<iq to='juliet@capulet.lit' id='{}' type='result'/>",
        notification.attr("id").unwrap()
    ));
}

on_every_stage! {
    fn a_phone_without_a_session_is_notified_of_its_private_group_and_of_mentions(stage: &mut Stage) {
        let app = stage.enter("app@verona.lit/server");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let phone = stage.enter("juliet@capulet.lit/phone");
        befriend(&romeo, &phone);
        let enable = "<iq id='e' type='set'><enable xmlns='urn:xmpp:push:0' jid='{app}' node='phone'/></iq>";
        phone.asks(enable, "<iq id='e' type='result'/>");
        for (room, whois) in [(FAMILY, "anyone"), (SQUARE, "moderators")] {
            gather(room, &[(&romeo, "Romeo")]);
            configure(&romeo, room, &[("whois", whois)]);
            enter_room(&phone, &format!("{room}/Jul"));
            listen_for(&romeo, |heard| heard.name() == "presence");
        }
        phone.leaves();
        romeo.hears("<presence from='juliet@capulet.lit/phone' type='unavailable'/>");

        writes(&romeo, FAMILY, "Dinner is ready");
        is_notified(&app);
        writes(&romeo, SQUARE, "It is July");
        writes(&romeo, SQUARE, "Jul, come down");
        is_notified(&app);
        romeo.says("<message to='juliet@capulet.lit' type='chat'><body>Hello?</body></message>");
        is_notified(&app);
        app.hears_nothing_more();

        stage.scene("The phone wakes with another resource, and gets the whole room");
        let phone = stage.bind("juliet@capulet.lit/awake");
        phone.asks(enable, "<iq id='e' type='result'/>");
        let heard = enter_room(&phone, &format!("{FAMILY}/Jul"));
        assert_eq!(heard.iter().filter(|it| it.name() == "presence").count(), 2, "{heard:?}");
        phone.says(&format!("<presence to='{FAMILY}/Jul' type='unavailable'/>"));
        listen_for(&romeo, |heard| heard.attr("type") == Some("unavailable"));
    }
}
