//! Client State Indication (XEP-0352).

use muster_tests::on_every_stage;
use muster_tests::setup::{chat, gather, listen_for};

const HALL: &str = "hall@conference.capulet.lit";
const TYPING: &str = "<composing xmlns='http://jabber.org/protocol/chatstates'/><origin-id xmlns='urn:xmpp:sid:0' id='1'/>";

on_every_stage! {
    fn typing_never_reaches_an_inactive_phone(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let phone = stage.enter("juliet@capulet.lit/phone");
        let desk = stage.bind("juliet@capulet.lit/desk");
        gather(HALL, &[(&romeo, "Romeo"), (&phone, "Juliet")]);
        phone.says("<inactive xmlns='urn:xmpp:csi:0'/>");
        phone.asks("<iq id='c' type='set'><enable xmlns='urn:xmpp:carbons:2'/></iq>", "<iq id='c' type='result'/>");

        stage.scene("Romeo types in the room and in a chat, and Juliet types at her desk");
        romeo.asks(&format!("<message to='{HALL}' type='groupchat'>{TYPING}</message>"), "<message _='{any}'>{any}</message>");
        romeo.says(&format!("<message to='juliet@capulet.lit' type='chat'>{TYPING}</message>"));
        desk.says(&format!("<message to='{{romeo}}' type='chat'>{TYPING}</message>"));
        romeo.hears("<message from='{juliet/desk}' type='chat'>{any}</message>");
        chat(&romeo, &phone, "Hist!");
    }

    fn an_inactive_phone_learns_at_once_that_it_is_out_of_a_room(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let phone = stage.enter("juliet@capulet.lit/phone");
        gather(HALL, &[(&romeo, "Romeo"), (&phone, "Juliet")]);
        phone.says("<inactive xmlns='urn:xmpp:csi:0'/>");
        phone.reaches("juliet@capulet.lit");
        romeo.asks(&format!("<presence to='{HALL}/Romeo'><status>held</status></presence>"), "<presence _='{any}'>{any}</presence>");
        romeo.says(&format!(
            "<iq to='{HALL}' id='k' type='set'><query xmlns='http://jabber.org/protocol/muc#admin'><item nick='Juliet' role='none'/></query></iq>"
        ));
        phone.hears(&format!("<presence from='{HALL}/Romeo' _='{{any}}'><status>held</status>{{any}}</presence>"));
        phone.hears(&format!("<presence from='{HALL}/Juliet' type='unavailable' _='{{any}}'>{{any}}</presence>"));
        romeo.forgets();
    }

    fn an_inactive_phone_learns_at_once_that_it_has_entered_a_room(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let phone = stage.enter("juliet@capulet.lit/phone");
        gather(HALL, &[(&romeo, "Romeo")]);
        phone.says("<inactive xmlns='urn:xmpp:csi:0'/>");
        phone.says(&format!("<presence to='{HALL}/Juliet'><x xmlns='http://jabber.org/protocol/muc'/></presence>"));
        let own = format!("{HALL}/Juliet");
        listen_for(&phone, |heard| heard.attr("from") == Some(own.as_str()) && heard.attr("type").is_none());
    }
}
