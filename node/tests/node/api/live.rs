//! The routes that show and change connected clients: online accounts, occupants of
//! rooms, and components.

use std::io::Write;

use super::*;

const HALL: &str = "hall@conference.capulet.lit";

/// Logs in. An address without a name is a guest.
fn log_in(api: &Api, jid: &str) -> Client {
    let (name, domain) = jid.split_once('@').unwrap();
    let mut client = api.connect(domain);
    let answer = match name {
        "" => client.sasl("ANONYMOUS", ""),
        name => client.sasl("PLAIN", &format!("\0{name}\0secret")),
    };
    assert!(answer.contains("<success"), "{answer}");
    client.features(&format!("to='{domain}'"));
    client.request("", "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>");
    client
}

/// A node with two domains and these accounts, and the address of its listener of this kind.
fn start(kind: &str, more: &str, accounts: &[&str]) -> (Api, SocketAddr) {
    let address = free_address();
    let api = Api::with(&format!(
        "[[listener]]\nkind = \"{kind}\"\naddress = \"{address}\"\ntls = \"none\"\n[auth]\niterations = 4096\n\
         [[domain]]\nname = \"capulet.lit\"\nanonymous = true\n\
         [[domain]]\nname = \"montague.lit\"\nadmins = [\"romeo@montague.lit\"]\n{more}"
    ));
    for jid in accounts {
        api.does(
            "POST",
            "/accounts",
            "/accounts",
            json!({ "jid": jid, "password": "secret" }),
        );
    }
    (api, address)
}

impl Api {
    /// Reads a route until its answer satisfies a condition.
    fn until(&self, route: &str, is_done: impl Fn(&Value) -> bool) -> Value {
        eventually(|| {
            let answer = self.does("GET", route, route, Value::Null);
            if is_done(&answer) {
                Ok(answer)
            } else {
                Err(answer.to_string())
            }
        })
    }

    /// Calls a route of the room.
    fn hall(&self, method: &str, path: &str, body: Value) -> Value {
        let route = format!("/rooms/{{jid}}/{}", path.split('?').next().unwrap());
        self.does(method, &route, &format!("/rooms/{HALL}/{path}"), body)
    }

    fn hall_status(&self, method: &str, path: &str, body: Value) -> u16 {
        self.call(
            method,
            &format!("/rooms/{HALL}/{path}"),
            &[("authorization", &self.token)],
            &body,
        )
        .0
    }
}

fn column(list: &Value, name: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|entry| entry[name].clone())
        .collect()
}

#[test]
#[ignore = "slow: make test-all"]
fn online_accounts_are_paged_searched_and_disconnected() {
    let juliet = "juliet@capulet.lit";
    let nurse = "nurse@capulet.lit";
    let romeo = "romeo@montague.lit";
    let (api, _) = start("client", "", &[juliet, nurse, romeo, "tybalt@capulet.lit"]);
    let mut clients = [juliet, juliet, nurse, romeo].map(|jid| log_in(&api, jid));
    let all = api.until("/online", |page| {
        column(&page["accounts"], "sessions") == json!([2, 1, 1])
    });
    assert!(
        all["total"] == 3
            && all["accounts"][0]["since"].is_u64()
            && all["accounts"][0]["nodes"][0].is_string()
    );
    for (query, jids, next) in [
        ("limit=2".to_owned(), json!([juliet, nurse]), json!(nurse)),
        (
            format!("limit=2&after={nurse}"),
            json!([romeo]),
            Value::Null,
        ),
        ("prefix=NU".to_owned(), json!([nurse]), Value::Null),
        (
            format!("prefix={nurse}&after={juliet}"),
            json!([nurse]),
            Value::Null,
        ),
        (format!("prefix=nu&after={nurse}"), json!([]), Value::Null),
        (
            "domain=montague.lit&limit=1".to_owned(),
            json!([romeo]),
            Value::Null,
        ),
    ] {
        let page = api.does("GET", "/online", &format!("/online?{query}"), Value::Null);
        assert_eq!(
            (column(&page["accounts"], "jid"), &page["next"]),
            (jids, &next),
            "{query}"
        );
    }
    let cookie = api
        .call(
            "POST",
            "/session",
            &[],
            &json!({ "jid": romeo, "password": "secret" }),
        )
        .2;
    let own = api
        .call(
            "GET",
            "/online",
            &[("cookie", cookie.split(';').next().unwrap())],
            &Value::Null,
        )
        .1;
    assert_eq!(
        (column(&own["accounts"], "jid"), &own["total"]),
        (json!([romeo]), &json!(1))
    );

    let mut guest = log_in(&api, "@capulet.lit");
    let page = api.until("/online", |page| page["total"] == 4);
    let listed = page["accounts"]
        .as_array()
        .unwrap()
        .iter()
        .find(|account| account["guest"] == true)
        .unwrap();
    for (jid, client) in [
        (listed["jid"].as_str().unwrap(), &mut guest),
        (juliet, &mut clients[0]),
    ] {
        api.does(
            "DELETE",
            "/accounts/{jid}/sessions",
            &format!("/accounts/{jid}/sessions"),
            Value::Null,
        );
        client.until("</stream:stream>");
    }
    api.until("/online", |page| {
        column(&page["accounts"], "jid") == json!([nurse, romeo]) && page["total"] == 2
    });
}

#[test]
fn the_configuration_of_a_room_is_changed_and_its_password_stays_secret() {
    let (api, _) = start("client", "", &[]);
    api.does(
        "POST",
        "/rooms",
        "/rooms",
        json!({ "jid": HALL, "name": "Hall" }),
    );
    let change = |name: &str, values: Value| json!({ "values": { format!("muc#roomconfig_{name}"): values } });
    api.hall(
        "PATCH",
        "configuration",
        change("roomsecret", json!(["cauldron"])),
    );
    let form = api.hall("GET", "configuration", Value::Null);
    assert!(!form.to_string().contains("cauldron"));
    // Each field accepts the value that it shows.
    let fields = form["fields"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|field| field["kind"] != "text-private");
    let values: Value = fields
        .map(|it| (it["name"].as_str().unwrap(), it["values"].clone()))
        .collect();
    api.hall("PATCH", "configuration", json!({ "values": values }));
    assert_eq!(api.hall("GET", "configuration", Value::Null), form);
    api.hall("PATCH", "configuration", change("whois", json!(["anyone"])));
    let room = api.does(
        "GET",
        "/rooms/{jid}",
        &format!("/rooms/{HALL}"),
        Value::Null,
    );
    assert!(
        room["name"] == "Hall" && room["password"] == true && room["anonymous"] == false,
        "{room}"
    );
    for (name, values) in [
        ("colour", json!(["red"])),
        ("whois", json!(["all"])),
        ("roomname", json!([])),
    ] {
        assert_eq!(
            api.hall_status("PATCH", "configuration", change(name, values)),
            400,
            "{name}"
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn occupants_are_kicked_and_banned() {
    let tybalt = "tybalt@capulet.lit";
    let (api, _) = start("client", "", &[tybalt]);
    api.does(
        "POST",
        "/rooms",
        "/rooms",
        json!({ "jid": HALL, "owner": "capulet@capulet.lit" }),
    );
    let mut client = log_in(&api, tybalt);
    let kick = || json!({ "nick": "..", "role": "none", "reason": "Peace" });
    let ban = json!({ "jid": tybalt, "affiliation": "outcast", "reason": "Peace" });
    for (path, body, code) in [
        ("roles", kick(), "307"),
        ("affiliations", ban.clone(), "301"),
    ] {
        client.join(HALL, "..");
        client.until("<subject");
        api.hall("POST", path, body);
        assert!(
            client
                .until("</presence>")
                .contains(&format!("code='{code}'"))
        );
    }
    client.join(HALL, "Prince of Cats");
    client.until("<forbidden");
    assert_eq!(api.hall_status("POST", "roles", kick()), 404);
    assert_eq!(
        api.hall("GET", "affiliations?affiliation=outcast", Value::Null)["affiliations"],
        json!([ban])
    );
    assert_eq!(
        api.hall("GET", "affiliations?limit=1", Value::Null)["next"],
        "capulet@capulet.lit"
    );
    let remove = |jid| json!({ "jid": jid, "affiliation": "none" });
    assert_eq!(
        api.hall_status("POST", "affiliations", remove("capulet@capulet.lit")),
        409,
        "the last owner"
    );
    api.hall("POST", "affiliations", remove(tybalt));
    client.join(HALL, "Prince of Cats");
    client.until("<subject");
}

#[test]
fn a_component_is_listed_with_its_state_queue_and_last_error() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let secret = "the secret of the component bot!";
    file.write_all(secret.as_bytes()).unwrap();
    let component = format!(
        "[[component]]\nname = \"bot.capulet.lit\"\nsecret_file = {:?}\n",
        file.path()
    );
    let (api, address) = start("component", &component, &[]);
    let listed = |state: &str| {
        api.until("/components", |page| page["peers"][0]["state"] == state)["peers"][0].take()
    };
    assert_eq!(listed("disconnected")["error"], Value::Null);
    let connect = |secret: &str, answer: &str| {
        let mut peer = Client::component(address, "bot.capulet.lit", secret);
        peer.until(answer);
        peer
    };
    connect("wrong", "not-authorized");
    assert!(
        listed("disconnected")["error"]["text"]
            .as_str()
            .unwrap()
            .contains("secret")
    );
    let peer = connect(secret, "<handshake/>");
    assert_eq!(listed("connected")["connections"], 1);
    drop(peer);
    assert_eq!(
        listed("connecting")["error"]["text"],
        "the connection was lost"
    );
    api.does(
        "POST",
        "/messages",
        "/messages",
        json!({ "to": "echo@bot.capulet.lit", "body": "Hello" }),
    );
    let waiting = listed("connecting");
    assert!(
        waiting["queued"] == 1 && waiting["queued_since"].is_u64(),
        "{waiting}"
    );
    assert_eq!(
        api.does("GET", "/servers", "/servers", Value::Null)["peers"],
        json!([])
    );
}
