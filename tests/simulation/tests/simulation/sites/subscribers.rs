//! A subscriber's account reads a room of another site.

use muster_actors::storage::Batch;
use muster_proto::room::AFFILIATIONS;
use muster_proto::store::Write;
use muster_simulation::Element;

use super::*;

/// Juliet has subscribed to a room of another site. It has one message, and a chat has a later one.
/// Returns Romeo, who has written both, and Juliet.
async fn with_two_messages(world: &World) -> (User, User) {
    let romeo = world.user(VERONA, "romeo").await;
    let juliet = world.user(MANTUA, "juliet").await;
    let subscription = |jid: &str, nick: &str| {
        format!(
            "<subscribe xmlns='urn:xmpp:mucsub:0' jid='{jid}' nick='{nick}'>\
             <event node='urn:xmpp:mucsub:nodes:messages'/></subscribe>"
        )
    };
    for (user, nick) in [(&romeo, "Romeo"), (&juliet, "Juliet")] {
        let request = subscription(user.bare(), nick);
        let answer = user.ask("set", &room("hall"), &request).await;
        assert_eq!(answer.attr("type"), Some("result"), "{}", answer.xml);
        assert!(world.wait_home(&room("hall"), VERONA, seconds(5)).await);
    }

    romeo.say(&room("hall"), "in-the-room");
    juliet.expect("in-the-room").await;
    romeo.chat(juliet.bare(), "in-the-chat");
    juliet.expect("in-the-chat").await;
    (romeo, juliet)
}

/// The answer to a query of the user's archive, and its results as one text.
async fn query(user: &User, with: Option<&str>) -> (Element, String) {
    let field = with.map(|it| format!("<field var='with'><value>{it}</value></field>"));
    let field = field.unwrap_or_default();
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
    let request = format!("<query xmlns='urn:xmpp:mam:2'>{form}</query>");

    let answer = user.ask("set", "", &request).await;
    (answer, user.take().into_iter().map(|it| it.xml).collect())
}

#[test]
fn a_query_during_a_cut_gets_a_temporary_error_and_no_page_with_a_gap() {
    simulate(Layout::default(), async |world| {
        let (_, juliet) = with_two_messages(&world).await;

        // The first query waits for the room. The second finds the link down.
        world.cut_off(MANTUA);
        for _ in 0..2 {
            let (answer, results) = query(&juliet, None).await;
            assert!(answer.has("type='wait'"), "{}", answer.xml);
            assert!(!results.contains("in-the-chat"), "{results}");
            sleep(seconds(10)).await;
        }
        let (_, results) = query(&juliet, Some(&account("romeo"))).await;
        assert!(results.contains("in-the-chat"), "{results}");

        world.heal();
        assert!(world.wait_for_empty_backlogs(seconds(90)).await);
        let (answer, results) = query(&juliet, None).await;
        assert!(!answer.has("stable"), "{}", answer.xml);
        assert!(results.contains("in-the-room") && results.contains("in-the-chat"));
    });
}

#[test]
fn a_damaged_room_does_not_stop_the_rest_of_the_archive() {
    simulate(Layout::default(), async |world| {
        let (_, juliet) = with_two_messages(&world).await;
        let key = AFFILIATIONS.key(room("hall"));
        let damage = Write::SetField(key, account("tybalt"), b"{".into());
        let store = world.site(VERONA).store;
        store.put(Batch::unfenced(vec![damage])).await;
        world.restart(VERONA).await;
        sleep(seconds(30)).await;

        let (answer, results) = query(&juliet, None).await;
        assert!(answer.has("stable='false'"), "{}", answer.xml);
        assert!(results.contains("in-the-chat"), "{results}");

        let (answer, _) = query(&juliet, Some(&room("hall"))).await;
        assert!(answer.has("type='cancel'"), "{}", answer.xml);
    });
}

#[test]
fn missed_messages_pass_an_outbox_that_is_smaller_than_all_of_them() {
    let layout = Layout {
        configure: |_, options| options.links.sender_bytes_max = 8_000,
        ..Layout::default()
    };
    simulate(layout, async |world| {
        let (romeo, juliet) = with_two_messages(&world).await;
        drop(juliet);
        let texts = Vec::from_iter((0..30).map(|it| format!("missed-{it}-")));
        for text in &texts {
            sleep(seconds(1)).await;
            romeo.say(&room("hall"), text);
            romeo.expect(text).await;
        }

        let juliet = world.connect(MANTUA, 0, "juliet", "r").await.unwrap();
        juliet.send("<presence/>");
        for text in &texts {
            juliet.expect(text).await;
        }
    });
}
