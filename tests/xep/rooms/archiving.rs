//! The archive of a room over its life (XEP-0313 §6.1.2), and moderation (XEP-0425).

use muster_tests::setup::{configure, enter_room, form, gather, listen_for};
use muster_tests::{Player, on_every_stage};

use super::HALL;

/// Sends a request of type `set` to the room. Returns all that arrives up to the answer, as text.
fn request(player: &Player, payload: &str) -> String {
    player.says(&format!("<iq to='{HALL}' type='set' id='r'>{payload}</iq>"));
    let mut all = String::new();
    listen_for(player, |heard| {
        if heard.name() == "iq" || heard.has_child("result", "urn:xmpp:mam:2") {
            all.push_str(&String::from(heard));
        }
        heard.name() == "iq" && heard.attr("id") == Some("r")
    });
    all
}

fn archive(player: &Player, fields: &[(&str, &str)]) -> String {
    request(
        player,
        &format!(
            "<query xmlns='urn:xmpp:mam:2'>{}</query>",
            form("urn:xmpp:mam:2", fields)
        ),
    )
}

/// Writes to all occupants. Returns the id in the archive, unless the room refuses the message.
fn say(player: &Player, id: &str, content: &str) -> Option<String> {
    player.says(&format!(
        "<message to='{HALL}' type='groupchat' id='{id}'>{content}</message>"
    ));
    let heard = listen_for(player, |heard| {
        heard.name() == "message" && heard.attr("id") == Some(id)
    });
    // An error has an id from the archive of the sender.
    let stanza_id = heard
        .get_child("stanza-id", "urn:xmpp:sid:0")
        .filter(|it| it.attr("by") == Some(HALL));
    Some(stanza_id?.attr("id")?.to_owned())
}

on_every_stage! {
    fn the_archive_follows_the_life_of_its_room(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let nurse = stage.enter("nurse@capulet.lit/kitchen");
        let author = [("with", "romeo@montague.lit")];
        gather(HALL, &[(&juliet, "Juliet"), (&romeo, "Pilgrim")]);
        say(&romeo, "1", "<body>Early</body>");
        configure(&juliet, HALL, &[("persistentroom", "1")]);
        let read = archive(&nurse, &[]);
        assert!(read.contains("Early") && !read.contains("romeo@"), "{read}");
        assert!(!archive(&nurse, &author).contains("Early"));
        assert!(archive(&juliet, &author).contains("romeo@montague.lit/orchard"), "moderators see the author");

        stage.scene("The room shows real addresses from now on");
        configure(&juliet, HALL, &[("whois", "anyone")]);
        say(&romeo, "2", "<body>Open</body>");
        let read = archive(&nurse, &author);
        assert!(read.contains("Open") && !read.contains("Early"), "{read}");

        stage.scene("A banned user reads nothing");
        request(&juliet, "<query xmlns='http://jabber.org/protocol/muc#admin'><item affiliation='outcast' jid='nurse@capulet.lit'/></query>");
        assert!(archive(&nurse, &[]).contains("<forbidden"));

        stage.scene("A new room with the same address has an empty archive");
        request(&juliet, "<query xmlns='http://jabber.org/protocol/muc#owner'><destroy/></query>");
        gather(HALL, &[(&nurse, "Nurse")]);
        configure(&nurse, HALL, &[("persistentroom", "1")]);
        let read = archive(&nurse, &[]);
        assert!(read.contains("<fin") && !read.contains("<result"), "{read}");
    }

    fn moderation_removes_a_message_with_its_corrections(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        let nurse = stage.enter("nurse@capulet.lit/kitchen");
        let correction = |of: &str| format!("<body>Villain!</body><replace xmlns='urn:xmpp:message-correct:0' id='{of}'/>");
        gather(HALL, &[(&juliet, "Juliet"), (&romeo, "Romeo")]);
        // Only the store has the first two versions.
        configure(&juliet, HALL, &[("persistentroom", "1"), ("historylength", "1")]);
        say(&romeo, "1", "<body>Villain</body>");
        let id = say(&romeo, "2", &correction("1")).unwrap();
        say(&romeo, "3", &correction("2"));
        request(&juliet, &format!("<moderate xmlns='urn:xmpp:message-moderate:1' id='{id}'><retract xmlns='urn:xmpp:message-retract:1'/></moderate>"));
        assert_eq!(say(&romeo, "4", &correction("1")), None);
        let read = archive(&nurse, &[]);
        assert!(read.matches("<retracted").count() == 3 && !read.contains("Villain"), "{read}");
        assert!(enter_room(&nurse, &format!("{HALL}/Nurse")).iter().all(|heard| !String::from(heard).contains("Villain")));
    }
}
