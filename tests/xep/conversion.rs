//! Old and new clients share profiles, avatars and bookmarks (XEP-0292, XEP-0398, XEP-0402).

use muster_tests::setup::{befriend, form, listen_for};
use muster_tests::{Player, on_every_stage};

const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const BOOKMARKS: &str = "urn:xmpp:bookmarks:1";
const VCARD4: &str = "urn:xmpp:vcard4";
const GET_VCARD: &str = "<vCard xmlns='vcard-temp'/>";

/// The answer of Juliet's account to a request.
fn ask(player: &Player, kind: &str, payload: &str) -> String {
    player.says(&format!(
        "<iq to='juliet@capulet.lit' id='c' type='{kind}'>{payload}</iq>"
    ));
    let answer = listen_for(player, |heard| heard.attr("id") == Some("c"));
    assert!(
        kind == "get" || answer.attr("type") == Some("result"),
        "{answer:?}"
    );
    String::from(&answer)
}

fn publish(player: &Player, node: &str, id: &str, content: &str, access: Option<&str>) {
    let options = access.map(|access| {
        form(
            &format!("{PUBSUB}#publish-options"),
            &[("pubsub#access_model", access)],
        )
    });
    let options = options
        .map(|form| format!("<publish-options>{form}</publish-options>"))
        .unwrap_or_default();
    let item = format!("<publish node='{node}'><item id='{id}'>{content}</item></publish>");
    ask(
        player,
        "set",
        &format!("<pubsub xmlns='{PUBSUB}'>{item}{options}</pubsub>"),
    );
}

fn items(player: &Player, node: &str) -> String {
    ask(
        player,
        "get",
        &format!("<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>"),
    )
}

fn as_owner(player: &Player, request: &str) {
    ask(
        player,
        "set",
        &format!("<pubsub xmlns='{PUBSUB}#owner'>{request}</pubsub>"),
    );
}

fn private(player: &Player, kind: &str, content: &str) -> String {
    let storage = format!("<storage xmlns='storage:bookmarks'>{content}</storage>");
    ask(
        player,
        kind,
        &format!("<query xmlns='jabber:iq:private'>{storage}</query>"),
    )
}

/// An older client reads the vCard, adds a title and saves it.
fn save_again(player: &Player) {
    let answer = ask(player, "get", GET_VCARD);
    let (start, end) = answer
        .find("<vCard")
        .zip(answer.find("</vCard>"))
        .expect("a vCard");
    ask(
        player,
        "set",
        &format!("{}<TITLE>Lady</TITLE></vCard>", &answer[start..end]),
    );
}

on_every_stage! {
    fn bookmarks_are_shared_between_formats_and_hidden_from_contacts(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let romeo = stage.enter("romeo@montague.lit/orchard");
        befriend(&romeo, &juliet);
        let content = "<password>sesame</password><extensions><pinned xmlns='urn:example'/></extensions>";
        for room in ["one@rooms.lit", "two@rooms.lit"] {
            publish(&juliet, BOOKMARKS, room, &format!("<conference xmlns='{BOOKMARKS}'>{content}</conference>"), None);
        }
        assert_eq!(private(&juliet, "get", "").matches("sesame").count(), 2);
        let content = "<password>hidden</password><minimize xmlns='urn:example'/>";
        private(&juliet, "set", &format!("<conference jid='one@rooms.lit'>{content}</conference>"));
        juliet.leaves();
        assert!(!items(&romeo, BOOKMARKS).contains("hidden"));

        let phone = stage.enter("juliet@capulet.lit/phone");
        let published = items(&phone, BOOKMARKS);
        assert!(published.contains("hidden") && published.contains("pinned") && !published.contains("two@"));
        assert!(private(&phone, "get", "").contains("minimize"));
        as_owner(&phone, &format!("<delete node='{BOOKMARKS}'/>"));
        assert!(!(items(&phone, BOOKMARKS) + &private(&phone, "get", "")).contains("one@"));
    }

    fn a_saved_vcard_keeps_a_large_avatar_and_its_access(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let paris = stage.enter("paris@verona.lit/church");
        // 111,000 zero bytes, and their SHA-1.
        let (picture, hash) = ("A".repeat(148_000), "39a35804462efc6da620eef434d44def7b133786");
        let (data, metadata) = ("urn:xmpp:avatar:data", "urn:xmpp:avatar:metadata");
        publish(&juliet, data, hash, &format!("<data xmlns='{data}'>{picture}</data>"), Some("presence"));
        let info = format!("<info id='{hash}' type='image/png' bytes='111000'/>");
        publish(&juliet, metadata, hash, &format!("<metadata xmlns='{metadata}'>{info}</metadata>"), Some("presence"));
        save_again(&juliet);
        assert!(ask(&juliet, "get", GET_VCARD).contains(&picture));
        let public = ask(&paris, "get", GET_VCARD);
        assert!(public.contains("Lady") && !public.contains("PHOTO"));
    }

    fn a_restricted_or_deleted_number_is_in_no_format(stage: &mut Stage) {
        let juliet = stage.enter("juliet@capulet.lit/balcony");
        let paris = stage.enter("paris@verona.lit/church");
        let is_public = || (ask(&paris, "get", GET_VCARD) + &items(&paris, VCARD4)).contains("5550100");
        let without_number = "<vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'><fn><text>J</text></fn></vcard>";
        let for_contacts = form(&format!("{PUBSUB}#node_config"), &[("pubsub#access_model", "presence")]);
        let ways: [&dyn Fn(); 3] = [
            &|| publish(&juliet, VCARD4, "current", without_number, None),
            &|| as_owner(&juliet, &format!("<delete node='{VCARD4}'/>")),
            &|| as_owner(&juliet, &format!("<configure node='{VCARD4}'>{for_contacts}</configure>")),
        ];
        for hide in ways {
            ask(&juliet, "set", "<vCard xmlns='vcard-temp'><TEL><NUMBER>5550100</NUMBER></TEL></vCard>");
            assert!(is_public());
            hide();
            assert!(!is_public());
        }
        save_again(&juliet);
        assert!(!is_public() && items(&juliet, VCARD4).contains("5550100"));
    }
}
