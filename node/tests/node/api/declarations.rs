//! A `PUT` gives an account or a room its declared state, and says what has changed.

use muster_proto::ns;

use super::back_end::{HALL, JULIET, NURSE, ROMEO, start};
use super::roles::PASSWORD;
use super::*;

const NAME: &str = "muc#roomconfig_roomname";
const MEMBERS_ONLY: &str = "muc#roomconfig_membersonly";
const SECRET: &str = "muc#roomconfig_roomsecret";

fn put_account(api: &Api, jid: &str, body: Value) -> Value {
    api.does("PUT", "/accounts/{jid}", &format!("/accounts/{jid}"), body)
}

fn put_room(api: &Api, body: Value) -> Value {
    api.does("PUT", "/rooms/{jid}", &format!("/rooms/{HALL}"), body)
}

fn entry(jid: &str, affiliation: &str) -> Value {
    json!({ "jid": jid, "affiliation": affiliation })
}

fn named(jid: &str, nick: &str) -> Value {
    json!({ "jid": jid, "affiliation": "member", "nick": nick })
}

fn change(jid: &str, before: &str, after: &str) -> Value {
    json!({ "jid": jid, "before": before, "after": after })
}

fn get(api: &Api, path: &str) -> Value {
    let Answer(status, answer, _) = api.send(&api.operator(), &format!("GET {path}"));
    assert_eq!(status, 200, "{path}: {answer}");
    answer
}

#[test]
fn a_declared_account_changes_only_where_it_differs() {
    let api = start("");
    let paris = "paris@capulet.lit";
    let fields = |body: Value| {
        let mut answer = put_account(&api, paris, body);
        assert_eq!(answer["created"], false);
        assert_eq!(answer["changed"], answer["fields"] != json!([]));
        answer["fields"].take()
    };

    let declared = json!({ "password": PASSWORD, "enabled": true });
    assert_eq!(
        put_account(&api, paris, declared.clone()),
        json!({ "changed": true, "created": true, "fields": [] })
    );
    let mut client = api.bind(paris, "desk");
    assert_eq!(fields(declared), json!([]));
    assert_eq!(fields(json!({ "source": "local" })), json!([]));
    // The session has survived the repetition.
    client.request("", &format!("<ping xmlns='{}'/>", ns::PING));

    let disabled = json!({ "password": "another one", "enabled": false, "reason": "Unpaid" });
    assert_eq!(
        fields(disabled.clone()),
        json!(["password", "enabled", "reason"])
    );
    assert_eq!(fields(disabled), json!([]));
    assert_eq!(fields(json!({ "enabled": false })), json!([]));
    assert_eq!(get(&api, &format!("/accounts/{paris}"))["reason"], "Unpaid");
    assert_eq!(
        fields(json!({ "enabled": false, "reason": "Banished" })),
        json!(["reason"])
    );
    assert_eq!(fields(json!({ "enabled": true })), json!(["enabled"]));
    assert_eq!(fields(json!({ "password": PASSWORD })), json!(["password"]));
    api.bind(paris, "phone");

    let tybalt = "tybalt@capulet.lit";
    put_account(
        &api,
        tybalt,
        json!({ "password": PASSWORD, "enabled": false }),
    );
    assert_eq!(get(&api, &format!("/accounts/{tybalt}"))["enabled"], false);
}

#[test]
fn an_impossible_declaration_of_an_account_changes_nothing() {
    let api = start("");
    let refused = [
        ("paris", json!({}), 400, "a password"),
        (
            "paris",
            json!({ "password": "a", "site": "rome" }),
            400,
            "no site",
        ),
        (
            "juliet",
            json!({ "password": "a", "source": "ldap" }),
            409,
            "another source",
        ),
        (
            "juliet",
            json!({ "password": "a", "reason": "Unpaid" }),
            400,
            "a reason",
        ),
        ("juliet", json!({ "pasword": "a" }), 400, "pasword"),
    ];
    for (name, body, status, text) in refused {
        api.is_refused(
            &format!("PUT /accounts/{name}@capulet.lit {body}"),
            status,
            text,
        );
    }

    api.is_refused("GET /accounts/paris@capulet.lit", 404, "");
    api.bind(JULIET, "desk");
}

#[test]
fn a_declared_room_changes_only_where_it_differs() {
    let api = start("");
    let unchanged = json!({ "changed": false, "created": false, "fields": [], "affiliations": [] });
    let mut declared = json!({
        "values": { NAME: ["Hall"], MEMBERS_ONLY: ["true"] },
        "affiliations": [
            { "jid": "Nurse", "affiliation": "member", "nick": "Angelica", "reason": "Staff" },
            entry(JULIET, "owner"),
            entry(ROMEO, "outcast"),
        ],
    });

    let added = [
        change(JULIET, "none", "owner"),
        change(NURSE, "none", "member"),
        change(ROMEO, "none", "outcast"),
    ];
    assert_eq!(
        put_room(&api, declared.clone()),
        json!({ "changed": true, "created": true, "fields": [MEMBERS_ONLY, NAME], "affiliations": added })
    );
    assert_eq!(put_room(&api, declared.clone()), unchanged);
    assert_eq!(put_room(&api, json!({})), unchanged);

    declared["values"][NAME] = json!(["Great hall"]);
    declared["affiliations"] = json!([{ "jid": NURSE, "affiliation": "member", "nick": "Nan" }]);
    let renamed = put_room(&api, declared);
    assert_eq!(renamed["fields"], json!([NAME]));
    assert_eq!(
        renamed["affiliations"],
        json!([change(NURSE, "member", "member")])
    );
    assert_eq!(get(&api, &format!("/rooms/{HALL}"))["name"], "Great hall");
    assert_eq!(
        get(
            &api,
            &format!("/rooms/{HALL}/affiliations?affiliation=member")
        )["affiliations"],
        json!([{ "jid": NURSE, "affiliation": "member", "nick": "Nan", "reason": "Staff" }])
    );

    // The ban stays, and so does a member through a group.
    let group = json!({ "id": "house", "rooms": [HALL] });
    api.does("POST", "/groups/{domain}", "/groups/capulet.lit", group);
    api.does(
        "POST",
        "/groups/{domain}/{id}/members",
        "/groups/capulet.lit/house/members",
        json!({ "add": [{ "jid": JULIET }] }),
    );
    let exact = json!({ "affiliations": [entry(NURSE, "owner")], "remove_others": true });
    assert_eq!(
        put_room(&api, exact.clone())["affiliations"],
        json!([
            change(JULIET, "owner", "none"),
            change(NURSE, "member", "owner")
        ])
    );
    assert_eq!(put_room(&api, exact), unchanged);
    let removal = json!({ "affiliations": [entry(JULIET, "none")] });
    eventually(
        || match api.send(&api.operator(), &format!("PUT /rooms/{HALL} {removal}")) {
            Answer(409, answer, _) if answer.to_string().contains("shared group") => Ok(()),
            Answer(status, answer, _) => Err(format!("{status} {answer}")),
        },
    );
    assert_eq!(get(&api, &format!("/rooms/{HALL}"))["banned"], 1);
}

#[test]
fn a_declaration_keeps_a_temporary_room_and_its_future_members() {
    let api = start("");
    put_room(&api, json!({}));
    let mut nurse = api.bind(NURSE, "desk");
    nurse.join(HALL, "Nurse");
    nurse.until("code='110'");
    api.does(
        "PATCH",
        "/rooms/{jid}/configuration",
        &format!("/rooms/{HALL}/configuration"),
        json!({ "values": { "muc#roomconfig_persistentroom": ["0"] }, "erase": true }),
    );

    let declared =
        json!({ "values": { MEMBERS_ONLY: ["1"] }, "affiliations": [entry(NURSE, "member")] });
    assert_eq!(
        put_room(&api, declared)["fields"],
        json!([MEMBERS_ONLY, "muc#roomconfig_persistentroom"])
    );
    let room = get(&api, &format!("/rooms/{HALL}"));
    assert_eq!(room["persistent"], true);
    assert_eq!(room["occupants"][0]["jid"], NURSE);
}

#[test]
fn a_short_name_means_the_same_field_and_passes_the_same_checks() {
    let api = start("");
    let declared = put_room(&api, json!({ "values": { "membersonly": ["1"] } }));
    assert_eq!(declared["fields"], json!([MEMBERS_ONLY]));

    let temporary = json!({ "values": { "persistentroom": ["0"] } });
    api.is_refused(&format!("PUT /rooms/{HALL} {temporary}"), 400, "persistent");
    let change = format!("PATCH /rooms/{HALL}/configuration");
    api.is_refused(&format!("{change} {temporary}"), 409, "--erase");
    let twice = json!({ "values": { "membersonly": ["0"], MEMBERS_ONLY: ["1"] } });
    api.is_refused(&format!("{change} {twice}"), 400, "exactly one value");
}

#[test]
fn an_impossible_declaration_of_a_room_is_refused() {
    let api = start("");
    let refuses = |body: Value, status, text| {
        api.is_refused(&format!("PUT /rooms/{HALL} {body}"), status, text);
    };

    let twice = [entry(NURSE, "member"), entry("Nurse", "admin")];
    refuses(json!({ "affiliations": twice }), 400, "twice");
    for look_alike in ["NAN", "N\u{430}n"] {
        let namesakes = [named(JULIET, "Nan"), named(NURSE, look_alike)];
        refuses(json!({ "affiliations": namesakes }), 400, "same nickname");
    }
    for values in [json!(["yes"]), json!([""]), json!([]), json!(["1", "0"])] {
        refuses(
            json!({ "values": { MEMBERS_ONLY: values } }),
            400,
            "exactly one",
        );
    }
    let without_password = json!({ "muc#roomconfig_passwordprotectedroom": ["1"] });
    refuses(json!({ "values": without_password }), 400, "needs one");
    refuses(json!({ "remove_others": true }), 400, "remove_others");
    refuses(
        json!({ "values": { "muc#roomconfig_persistentroom": ["0"] } }),
        400,
        "persistent",
    );
    refuses(
        json!({ "values": { "muc#roomconfig_roomowners": [NURSE] } }),
        400,
        "affiliations",
    );
    refuses(
        json!({ "values": { MEMBERS_ONLY: ["1"], "colour": ["red"] } }),
        400,
        "not a field",
    );
    api.is_refused(&format!("GET /rooms/{HALL}"), 404, "");

    put_room(&api, json!({ "affiliations": [entry(JULIET, "owner")] }));
    let ownerless = json!({ "affiliations": [entry(NURSE, "member")], "remove_others": true });
    refuses(ownerless, 409, "at least one owner");
    assert_eq!(get(&api, &format!("/rooms/{HALL}"))["members"], 0);
}

#[test]
fn a_refused_declaration_changes_nothing_and_an_accepted_one_is_stored() {
    let mut api = start("[limits]\nroom_affiliations_max = 3\n");
    let state = |api: &Api| {
        ["configuration", "affiliations"].map(|part| get(api, &format!("/rooms/{HALL}/{part}")))
    };
    let owner = json!({ "jid": JULIET, "affiliation": "owner", "nick": "Jule" });
    let declared = |name: &str, members: &[Value]| {
        let all = [std::slice::from_ref(&owner), members].concat();
        let values = json!({ NAME: [name], SECRET: [name], MEMBERS_ONLY: ["1"] });
        json!({ "values": values, "affiliations": all, "remove_others": true })
    };
    put_room(&api, declared("Hall", &[named(NURSE, "Nan")]));
    let before = state(&api);

    // Each request would also remove the nurse and rename the room.
    let crowd = ["a", "b", "c"].map(|name| entry(&format!("{name}@capulet.lit"), "member"));
    let former_nick = [entry(JULIET, "owner"), named(ROMEO, "Jul\u{435}")];
    for (body, status, text) in [
        (declared("Inn", &crowd), 409, "full"),
        (
            declared("Inn", &[named(ROMEO, &"x".repeat(2_000))]),
            400,
            "",
        ),
        (declared(&"x".repeat(5_000), &[]), 400, "longer"),
        (
            json!({ "values": { NAME: ["Inn"] }, "affiliations": former_nick, "remove_others": true }),
            409,
            ROMEO,
        ),
    ] {
        api.is_refused(&format!("PUT /rooms/{HALL} {body}"), status, text);
        assert_eq!(state(&api), before);
    }

    // The invitation of the new member writes the room too.
    let accepted = declared("Inn", &[named(ROMEO, "Nan")]);
    assert_eq!(
        put_room(&api, accepted.clone())["fields"],
        json!([NAME, SECRET])
    );
    let after = state(&api);
    api.restart();
    assert_eq!(state(&api), after);
    assert_eq!(put_room(&api, accepted)["changed"], false);
}

#[test]
fn one_request_declares_thousands_of_members() {
    let api = start("");
    for count in [200, 2_000] {
        let member = |number| {
            named(
                &format!("user{number}@capulet.lit"),
                &format!("User {number}"),
            )
        };
        let path = format!("/rooms/room{count}@conference.capulet.lit");

        // The second request repeats the first, and the third replaces all members.
        for (first, changes) in [(0, count), (0, 0), (count, 2 * count)] {
            let members = Vec::from_iter((first..first + count).map(member));
            let body = json!({ "affiliations": members, "remove_others": true });
            let began = std::time::Instant::now();
            let answer = api.send(&api.operator(), &format!("PUT {path} {body}")).1;
            println!("{count} members, {changes} changes: {:?}", began.elapsed());

            let changed = answer["affiliations"].as_array().map(Vec::len);
            assert_eq!(changed, Some(changes), "{}", answer["error"]);
            assert_eq!(get(&api, &path)["members"], count);
        }
    }
}

#[test]
fn a_locked_room_opens_only_with_the_declared_settings() {
    let api = start("");
    let mut nurse = api.bind(NURSE, "desk");
    nurse.join(HALL, "Nurse");
    nurse.until("code='110'");
    let path = format!("/rooms/{HALL}");

    let without_password = json!({ "values": { "muc#roomconfig_passwordprotectedroom": ["1"] } });
    let refused = api.send(&api.operator(), &format!("PUT {path} {without_password}"));
    assert!(refused.1.to_string().contains("needs one"), "{}", refused.1);
    assert_eq!(get(&api, &path)["persistent"], false);

    // The creator has granted her own membership, so the API grants it again.
    let declared =
        json!({ "values": { MEMBERS_ONLY: ["1"] }, "affiliations": [entry(NURSE, "owner")] });
    assert_eq!(
        put_room(&api, declared.clone())["affiliations"],
        json!([change(NURSE, "owner", "owner")])
    );
    let room = get(&api, &path);
    assert_eq!(room["persistent"], true);
    assert_eq!(room["members_only"], true);
    assert_eq!(put_room(&api, declared)["changed"], false);
}

#[test]
fn an_administrator_stays_an_owner() {
    let api = start(&format!("[admin]\nadmins = ['{JULIET}']\n"));
    let demotion = json!({ "affiliations": [entry(JULIET, "member")] });
    api.is_refused(&format!("PUT /rooms/{HALL} {demotion}"), 409, JULIET);
    api.is_refused(&format!("GET /rooms/{HALL}"), 404, "");

    put_room(
        &api,
        json!({ "affiliations": [entry(JULIET, "owner"), entry(NURSE, "member")] }),
    );
    let nobody = json!({ "affiliations": [], "remove_others": true });
    assert_eq!(
        put_room(&api, nobody)["affiliations"],
        json!([change(NURSE, "member", "none")])
    );
}

#[test]
fn a_new_member_takes_the_nickname_and_the_place_of_a_removed_one() {
    let api = start("[limits]\nroom_affiliations_max = 2\n");
    let with = |member: &str| {
        let all = [entry(JULIET, "owner"), named(member, "Guest")];
        put_room(&api, json!({ "affiliations": all, "remove_others": true }))
    };

    with(NURSE);
    assert_eq!(
        with(ROMEO)["affiliations"],
        json!([
            change(NURSE, "member", "none"),
            change(ROMEO, "none", "member")
        ])
    );

    // Without a next owner, the room refuses all removals.
    let nobody = json!({ "affiliations": [], "remove_others": true });
    api.is_refused(
        &format!("PUT /rooms/{HALL} {nobody}"),
        409,
        "at least one owner",
    );
    assert_eq!(with(ROMEO)["changed"], false);
}

#[test]
fn setting_one_affiliation_says_whether_it_has_changed() {
    let api = start("");
    put_room(&api, json!({}));
    let path = format!("/rooms/{HALL}/affiliations");

    for (body, changed) in [
        (entry(NURSE, "none"), false),
        (named(NURSE, "Nan"), true),
        (named(NURSE, "Nan"), false),
        (entry(NURSE, "member"), false),
        (named(NURSE, "Angelica"), true),
        (entry(NURSE, "outcast"), true),
    ] {
        let answer = api.does("POST", "/rooms/{jid}/affiliations", &path, body.clone());
        assert_eq!(answer, json!({ "changed": changed }), "{body}");
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_declaration_runs_at_the_home_or_at_the_chosen_site() {
    let ([verona, mantua], _secret) = sites::two_sites();
    let succeeds = |api: &Api, request: String| {
        eventually(|| match api.send(&api.operator(), &request) {
            Answer(200, answer, _) => Ok(answer),
            Answer(status, answer, _) => Err(format!("{request}: {status} {answer}")),
        })
    };

    let account = json!({ "password": PASSWORD, "site": "mantua" });
    succeeds(&verona, format!("PUT /accounts/{ROMEO} {account}"));
    assert_eq!(
        succeeds(&mantua, format!("GET /accounts/{ROMEO}"))["site"],
        "mantua"
    );
    let password = json!({ "password": PASSWORD });
    let again = succeeds(&verona, format!("PUT /accounts/{ROMEO} {password}"));
    assert_eq!(again["changed"], false);
    // The asked site checks the query before it looks for the other site.
    verona.is_refused(
        "GET /rooms?member=a&site=rome",
        400,
        "not a query parameter",
    );

    // The other site checks the password, with the scope that the token has here.
    let check = format!("POST /accounts/{ROMEO}/password-check {password}");
    let token = json!({ "name": "form", "scopes": ["logins"] });
    let token = verona.does("POST", "/tokens", "/tokens", token);
    let bearer = format!("Bearer {}", token["secret"].as_str().unwrap());
    let verdict = verona.send(&vec![("authorization", bearer)], &check).1;
    assert_eq!(verdict["accepted"], true, "{verdict}");

    let members = (0..2_000).map(|number| entry(&format!("user{number}@capulet.lit"), "member"));
    let large = json!({ "site": "mantua", "affiliations": Vec::from_iter(members) });
    let large = succeeds(
        &verona,
        format!("PUT /rooms/large@conference.capulet.lit {large}"),
    );
    assert_eq!(large["affiliations"].as_array().unwrap().len(), 2_000);

    let room = json!({ "affiliations": [entry(ROMEO, "member")] });
    succeeds(&verona, format!("PUT /rooms/{HALL} {room}"));
    let expected = json!([
        { "jid": HALL, "site": "verona", "name": null, "affiliation": null, "through_group": false },
    ]);
    eventually(|| {
        let page = succeeds(&verona, format!("GET /accounts/{ROMEO}/rooms"));
        (page["rooms"] == expected)
            .then_some(())
            .ok_or(page.to_string())
    });
}
