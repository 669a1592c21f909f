//! Message archives of accounts and rooms (XEP-0313), with stanza ids (XEP-0359) and
//! preferences (XEP-0441).

use muster_proto::Element;
use muster_tests::setup::{chat, configure, form, gather};
use muster_tests::{Player, on_every_stage};

const MAM: &str = "urn:xmpp:mam:2";
const RSM: &str = "http://jabber.org/protocol/rsm";
const JULIET: &str = "juliet@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";

/// One page of results, oldest first.
#[derive(Default)]
struct Page {
    ids: Vec<String>,
    bodies: Vec<String>,
    is_complete: bool,
}

fn request(archive: &str, content: &str) -> String {
    format!(
        "<iq to='{archive}' id='q' type='set'><query xmlns='{MAM}' queryid='f27'>{content}</query></iq>"
    )
}

/// Queries an archive. The results must precede `<fin/>`, which must name the first and the
/// last of them (§4.3).
fn query(player: &Player, archive: &str, content: &str) -> Page {
    player.says(&request(archive, content));
    let mut page = Page::default();
    loop {
        let heard = player.hears_something();
        if let Some(fin) = heard.get_child("fin", MAM) {
            let end = |name| {
                fin.get_child("set", RSM)
                    .unwrap()
                    .get_child(name, RSM)
                    .map(Element::text)
            };
            assert_eq!(
                (end("first").as_ref(), end("last").as_ref()),
                (page.ids.first(), page.ids.last())
            );
            page.is_complete = fin.attr("complete") == Some("true");
            return page;
        }
        let result = heard
            .get_child("result", MAM)
            .unwrap_or_else(|| panic!("not a result: {heard:?}"));
        assert_eq!(result.attr("queryid"), Some("f27"));
        let forwarded = result.get_child("forwarded", "urn:xmpp:forward:0").unwrap();
        let message = forwarded.get_child("message", "jabber:client").unwrap();
        page.ids.push(result.attr("id").unwrap().to_owned());
        page.bodies
            .push(message.get_child("body", "jabber:client").unwrap().text());
    }
}

fn set(content: &str) -> String {
    format!("<set xmlns='{RSM}'>{content}</set>")
}

/// The id of a message in an archive (§3.5).
fn stanza_id(message: &Element, archive: &str) -> String {
    let is_of_archive =
        |child: &&Element| child.name() == "stanza-id" && child.attr("by") == Some(archive);
    let ids: Vec<_> = message.children().filter(is_of_archive).collect();
    assert_eq!(ids.len(), 1, "{message:?}");
    ids[0].attr("id").unwrap().to_owned()
}

on_every_stage! {
    fn a_second_device_finds_both_sides_of_a_conversation(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let id = stanza_id(&chat(&romeo, &juliet, "Call me but love"), JULIET);
        chat(&juliet, &romeo, "What man art thou?");

        stage.scene("Her phone logs in and queries the archive (§4.2)");
        let phone = stage.enter("juliet@capulet.lit/phone");
        phone.says(&request(JULIET, ""));
        for (id, from, to, body) in [
            (id.as_str(), "{romeo}", "{juliet/balcony}", "Call me but love"),
            ("{any}", "{juliet/balcony}", "{romeo}", "What man art thou?"),
        ] {
            phone.hears(&format!(
                "<message _='{{any}}'><result xmlns='{MAM}' queryid='f27' id='{id}'><forwarded xmlns='urn:xmpp:forward:0'>\
                 <delay xmlns='urn:xmpp:delay' stamp='{{any}}'/><message xmlns='jabber:client' from='{from}' to='{to}' type='chat'>\
                 <body>{body}</body></message></forwarded></result></message>"
            ));
        }
        phone.hears(&format!("<iq id='q' type='result'><fin xmlns='{MAM}' complete='true'>{{any}}</fin></iq>"));
        juliet.hears_nothing_more();

        stage.scene("His archive has the same conversation");
        assert_eq!(query(&romeo, "romeo@montague.lit", "").bodies, ["Call me but love", "What man art thou?"]);
    }

    fn pages_go_forwards_and_backwards(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let ids = ["1", "2", "3", "4", "5"].map(|body| stanza_id(&chat(&romeo, &juliet, body), JULIET));

        let first = query(&juliet, JULIET, &set("<max>3</max>"));
        assert_eq!((&first.ids[..], first.is_complete), (&ids[..3], false));
        let second = query(&juliet, JULIET, &set(&format!("<max>3</max><after>{}</after>", ids[2])));
        assert_eq!((&second.ids[..], second.is_complete), (&ids[3..], true));

        stage.scene("An empty <before/> requests the last page (§4.3.3)");
        assert_eq!(query(&juliet, JULIET, &set("<max>2</max><before/>")).bodies, ["4", "5"]);
        let earlier = query(&juliet, JULIET, &set(&format!("<max>2</max><before>{}</before>", ids[3])));
        assert_eq!(earlier.bodies, ["2", "3"]);
    }

    fn filters_select_by_contact_time_and_id(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let nurse = stage.enter("nurse@capulet.lit/kitchen");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        chat(&romeo, &juliet, "Hist!");
        let id = stanza_id(&chat(&nurse, &juliet, "Madam!"), JULIET);
        chat(&juliet, &romeo, "Ay me!");

        let found = |name, value| query(&juliet, JULIET, &form(MAM, &[(name, value)])).bodies;
        assert_eq!(found("with", "romeo@montague.lit"), ["Hist!", "Ay me!"]);
        assert_eq!(found("after-id", &id), ["Ay me!"]);
        assert_eq!(found("ids", &id), ["Madam!"]);
        assert!(found("start", "2200-01-01T00:00:00Z").is_empty());
        assert_eq!(found("end", "2200-01-01T00:00:00Z").len(), 3);
    }

    fn foreign_and_invalid_queries_are_refused(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        chat(&juliet, &romeo, "Ay me!");
        romeo.asks(&request(JULIET, ""), "<iq from='juliet@capulet.lit' id='q' type='error'>{error auth forbidden}</iq>");
        romeo.hears_nothing_more();
        juliet.asks(
            &request(JULIET, &set("<after>unknown</after>")),
            "<iq id='q' type='error'>{error cancel item-not-found}</iq>",
        );
        juliet.asks(
            &request(JULIET, &form(MAM, &[("mood", "sad")])),
            "<iq id='q' type='error'>{error cancel feature-not-implemented}</iq>",
        );
    }

    fn a_forged_stanza_id_is_replaced(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        romeo.says(
            "<message to='{juliet}' type='chat'><body>Hist!</body>\
             <stanza-id xmlns='urn:xmpp:sid:0' by='juliet@capulet.lit' id='forged'/></message>",
        );
        let id = stanza_id(&juliet.hears("<message from='{romeo}' type='chat'><body>Hist!</body></message>"), JULIET);
        assert_eq!(query(&juliet, JULIET, "").ids, [id]);
    }

    fn preferences_and_hints_keep_messages_out(stage: &mut Stage) {
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let nurse = stage.enter("nurse@capulet.lit/kitchen");
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let prefs = format!("<prefs xmlns='{MAM}' default='always'><always/><never><jid>romeo@montague.lit</jid></never></prefs>");
        juliet.asks(&format!("<iq id='p' type='set'>{prefs}</iq>"), &format!("<iq id='p' type='result'>{prefs}</iq>"));

        chat(&romeo, &juliet, "Hist!");
        nurse.says("<message to='{juliet}' type='chat'><body>A secret</body><no-permanent-store xmlns='urn:xmpp:hints'/></message>");
        juliet.hears("<message from='{nurse}' type='chat'><body>A secret</body>{any}</message>");
        chat(&nurse, &juliet, "Madam!");
        assert_eq!(query(&juliet, JULIET, "").bodies, ["Madam!"]);
        assert_eq!(query(&romeo, "romeo@montague.lit", "").bodies, ["Hist!"], "her preferences do not apply to him");
    }

    fn the_archive_of_a_room_is_for_users_who_may_enter(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        gather(HALL, &[(&juliet, "Juliet")]);
        configure(&juliet, HALL, &[("persistentroom", "1")]);
        juliet.says(&format!("<message to='{HALL}' type='groupchat' id='m'><body>Welcome</body></message>"));
        let id = stanza_id(&juliet.hears("<message type='groupchat' id='m' _='{any}'><body>Welcome</body></message>"), HALL);

        let page = query(&romeo, HALL, "");
        assert_eq!((page.ids, page.bodies), (vec![id], vec!["Welcome".to_owned()]));
        assert!(query(&juliet, JULIET, "").ids.is_empty(), "her own archive has no messages of rooms");

        stage.scene("The room becomes members-only (§6.1.2)");
        configure(&juliet, HALL, &[("membersonly", "1")]);
        romeo.asks(&request(HALL, ""), &format!("<iq from='{HALL}' id='q' type='error'>{{error auth forbidden}}</iq>"));
        assert_eq!(query(&juliet, HALL, "").bodies, ["Welcome"]);
    }
}
