//! An administrator lists, adds and removes the subscribers of a room (MucSub).

use super::back_end::{HALL, JULIET, NURSE, ROMEO, start};
use super::*;

const ROUTE: &str = "/rooms/{jid}/subscribers";

#[test]
fn an_administrator_subscribes_users_who_get_the_messages_after_a_restart() {
    let mut api = start("");
    let path = format!("/rooms/{HALL}/subscribers");
    let declare = |values: Value| {
        api.does(
            "PUT",
            "/rooms/{jid}",
            &format!("/rooms/{HALL}"),
            json!({ "values": values }),
        )
    };
    let status = |body: Value| api.send(&api.operator(), &format!("POST {path} {body}")).0;
    let nurse = json!({ "jid": NURSE, "nick": "Nurse", "nodes": ["subject", "messages"] });

    assert_eq!(status(nurse.clone()), 404);
    declare(json!({ "muc#roomconfig_membersonly": ["1"], "muc#roomconfig_roomsecret": ["rose"] }));
    assert_eq!(status(nurse.clone()), 400);
    declare(json!({ "allow_subscription": ["1"] }));
    api.does("POST", ROUTE, &path, nurse.clone());
    api.does(
        "POST",
        ROUTE,
        &path,
        json!({ "jid": ROMEO, "nick": "Romeo" }),
    );
    assert_eq!(status(json!({ "jid": JULIET, "nick": "nurse" })), 409);
    assert_eq!(
        status(json!({ "jid": JULIET, "nick": "J", "nodes": ["all"] })),
        400
    );
    assert_eq!(
        status(json!({ "jid": "nobody@capulet.lit", "nick": "N" })),
        404
    );

    let page = |query: &str| api.does("GET", ROUTE, &format!("{path}?{query}"), Value::Null);
    let romeo = json!({ "jid": ROMEO, "nick": "Romeo", "nodes": ["messages"] });
    assert_eq!(
        page("limit=1"),
        json!({ "subscribers": [nurse], "next": NURSE })
    );
    assert_eq!(
        page(&format!("after={NURSE}")),
        json!({ "subscribers": [romeo], "next": null })
    );
    api.does(
        "DELETE",
        &format!("{ROUTE}/{{contact}}"),
        &format!("{path}/{ROMEO}"),
        Value::Null,
    );
    assert_eq!(page("")["subscribers"], json!([nurse]));

    api.does(
        "POST",
        "/messages",
        "/messages",
        json!({ "to": HALL, "body": "Supper" }),
    );
    api.restart();
    let mut client = api.bind(NURSE, "phone");
    client.say("<presence/>");
    assert!(
        client
            .until("Supper")
            .contains("urn:xmpp:mucsub:nodes:messages")
    );
}

#[test]
fn a_back_end_destroys_a_room_as_its_owner_and_can_still_erase_the_missed_messages() {
    let mut api = start("");
    let closed = "attic@conference.capulet.lit";
    for (room, body) in [(closed, "Erased"), (HALL, "Supper")] {
        let path = format!("/rooms/{room}");
        let declaration = json!({
            "values": { "allow_subscription": ["1"] },
            "affiliations": [{ "jid": JULIET, "affiliation": "owner" }],
        });
        api.does("PUT", "/rooms/{jid}", &path, declaration);
        let nurse = json!({ "jid": NURSE, "nick": "Nurse" });
        api.does("POST", ROUTE, &format!("{path}/subscribers"), nurse);
        let message = json!({ "to": room, "body": body });
        api.does("POST", "/messages", "/messages", message);

        let payload = "<query xmlns='http://jabber.org/protocol/muc#owner'><destroy/></query>";
        let request = json!({ "type": "set", "to": room, "payload": payload });
        let path = format!("/accounts/{JULIET}/requests");
        let answer = api.does("POST", "/accounts/{jid}/requests", &path, request);
        assert_eq!(answer["type"], "result");
    }

    api.restart();
    let path = format!("/rooms/{closed}/archive");
    api.does("DELETE", "/rooms/{jid}/archive", &path, Value::Null);
    let mut client = api.bind(NURSE, "phone");
    client.say("<presence/>");
    let mut heard = client.until("Supper");
    client.say("<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>");
    heard += &client.until("<fin");
    assert!(!heard.contains("Erased"), "{heard}");
}
