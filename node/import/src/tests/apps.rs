//! The data of installed apps: subscriptions to rooms, push registrations and hats.

use super::rooms::of_ejabberd;
use super::*;

const MESSAGES: &str = "urn:xmpp:mucsub:nodes:messages";
const USERS: &str =
    "INSERT INTO users (username, server_host, password) VALUES ('ada', 'a.example', 'pw');";

impl Contents {
    fn room(&self, name: &str) -> &Room {
        let mut rooms = all!(self, Room).into_iter();
        rooms.find(|it| it.address.name == name).unwrap()
    }

    fn registrations(&self, jid: &str) -> Vec<Element> {
        let all = self.account(jid).unwrap().push.iter();
        all.map(|it| Element::parse(&it.xml).unwrap()).collect()
    }
}

fn of_sql(rows: &str) -> Contents {
    Contents::of(directory(&[("dump", &format!("{USERS}\n{rows}"))]).path())
}

fn hat(uri: &str, title: &str, hue: Option<&str>, users: &[&str]) -> Hat {
    Hat {
        uri: uri.into(),
        title: title.into(),
        hue: hue.map(Into::into),
        users: users.iter().map(|it| (*it).to_owned()).collect(),
    }
}

fn subscriber(jid: &str, nick: &str, nodes: &[&str]) -> Subscriber {
    let node = |name: &&str| format!("urn:xmpp:mucsub:nodes:{name}");
    Subscriber {
        jid: jid.into(),
        nick: nick.into(),
        nodes: nodes.iter().map(node).collect(),
    }
}

#[test]
fn the_push_registrations_of_real_servers_keep_their_nodes_and_secrets() {
    let apps = unpack("apps");
    for source in ["ejabberd.dump", "ejabberd.sql", "prosody"] {
        let contents = Contents::of(apps.path().join("apps").join(source));
        assert_eq!(contents.losses(), [""; 0], "{source}");

        let [bob] = &contents.registrations("bob@montague.lit")[..] else {
            panic!("{source}: {contents:?}");
        };
        assert_eq!(bob.attribute("jid"), Some("gateway@capulet.lit/push"));
        assert_eq!(bob.attribute("node"), Some("phone-of-bob"));
        let form = bob.child("x").unwrap();
        let secret = form.all("field").last().unwrap().child("value").unwrap();
        assert_eq!(
            (&*form.ns, &*secret.text()),
            ("jabber:x:data", "sésame & co")
        );

        let cyd = contents.registrations("cyd@montague.lit");
        assert_eq!(
            cyd[0].to_xml(),
            "<enable xmlns='urn:xmpp:push:0' jid='push.example.net' node='phone-of-cyd'/>"
        );
        let time = contents.account("cyd@montague.lit").unwrap().push[0].time;
        assert_eq!(time.map(|it| it / 10_i64.pow(13)), Some(179), "{source}");
        assert!(!format!("{contents:?}").contains("sésame"));
    }
}

#[test]
fn the_rooms_of_real_servers_keep_their_subscribers_and_hats() {
    let apps = unpack("apps");
    let host = |hue| {
        hat(
            "urn:example:host",
            "Gastgeberin für alle",
            hue,
            &["cyd@montague.lit"],
        )
    };

    for source in ["ejabberd.dump", "ejabberd.sql"] {
        let contents = Contents::of(apps.path().join("apps").join(source));
        let [hall, garden] = ["hall", "garden"].map(|name| contents.room(name));
        assert_eq!(hall.config["allow_subscription"], ["1"]);
        assert_eq!(
            hall.subscribers,
            [subscriber(
                "bob@montague.lit",
                "Bøb 李",
                &["messages", "subject"]
            )]
        );
        assert_eq!(
            garden.subscribers,
            [subscriber(
                "cyd@montague.lit",
                "Cyd",
                &["messages", "affiliations", "config"]
            )]
        );
        assert_eq!(
            hall.hats,
            [
                host(Some("120.5")),
                hat("urn:example:spare", "Spare", None, &[])
            ]
        );
    }

    let contents = Contents::of(apps.path().join("apps/prosody"));
    assert_eq!(contents.room("hall").hats, [host(None)]);
}

#[test]
fn older_versions_of_ejabberd_have_a_title_for_each_user() {
    let hats = r#"{hats_users,[{{<<"bo">>,<<"a.example">>,<<>>},[{<<"urn:a">>,<<"Chief">>},{<<"urn:b">>,<<"Cook">>}]},
        {{<<"ada">>,<<"a.example">>,<<>>},[{<<"urn:a">>,<<"Chair">>}]}]}"#;

    let contents = of_ejabberd(&format!("{{enable_hats,true}},{hats}"));
    assert_eq!(
        contents.room("hall").hats,
        [
            hat("urn:a", "Chair", None, &["ada@a.example", "bo@a.example"]),
            hat("urn:b", "Cook", None, &["bo@a.example"])
        ]
    );
    contents.assert_skipped(&["title of the hat urn:a of bo@a.example"]);

    let contents = of_ejabberd(&format!("{{enable_hats,false}},{hats}"));
    assert_eq!(contents.room("hall").hats, []);
    contents.assert_skipped(&["title of the hat", "turned hats off"]);
}

#[test]
fn a_hat_without_a_definition_is_left_out_and_an_unreadable_entry_is_lost() {
    let contents = of_ejabberd(
        r#"{hats_defs,[7]},{hats_users,[{{<<"bo">>,<<"a.example">>,<<>>},[<<"urn:a">>]}]},
           {subscribers,[{jid,<<>>,[]}]}"#,
    );

    assert_eq!(contents.losses(), ["hat", "subscription"]);
    contents.assert_skipped(&["does not define it", "not text", "not an address"]);
}

#[test]
fn the_rows_of_subscribers_replace_the_list_in_the_options() {
    let old = format!(
        r#"[{{allow_subscription,true}},{{subscribers,[{{{{<<"old">>,<<"a.example">>,<<"desk">>}},<<"Old">>,[<<"{MESSAGES}">>]}}]}}]"#
    );
    let contents = of_sql(&format!(
        r#"INSERT INTO muc_room (name, host, opts) VALUES ('hall', 'rooms.a.example', '{old}'), ('yard', 'rooms.a.example', '{old}');
        INSERT INTO muc_room_subscribers (room, host, jid, nick, nodes) VALUES
          ('hall', 'rooms.a.example', 'ada@a.example/desk', 'Ada', '[<<"{MESSAGES}">>]'),
          ('hall', 'rooms.a.example', 'ada@a.example', 'Ada', '[<<"{MESSAGES}">>]'),
          ('hall', 'rooms.a.example', 'bo@a.example', 'Bo', '[<<'),
          ('gone', 'rooms.a.example', 'ada@a.example', 'Ada', '[]');"#
    ));

    for (room, jid, nick) in [
        ("hall", "ada@a.example", "Ada"),
        ("yard", "old@a.example", "Old"),
    ] {
        let expected = [subscriber(jid, nick, &["messages"])];
        assert_eq!(contents.room(room).subscribers, expected);
    }
    contents.assert_skipped(&["muc_room_subscribers for hall", "The room does not exist"]);
    assert_eq!(all!(contents, Skipped)[0].damage, Damage::of("hall"));
}

#[test]
fn a_subscriber_of_a_closed_room_becomes_a_member_unless_it_is_banned() {
    let contents = of_ejabberd(
        r#"{members_only,true},{affiliations,[{{<<"ada">>,<<"a.example">>,<<>>},owner},{{<<>>,<<"b.example">>,<<>>},outcast}]},
           {subscribers,[{{<<"ada">>,<<"a.example">>,<<>>},<<"Ada">>,[]},{{<<"bo">>,<<"a.example">>,<<>>},<<"Bo">>,[]},
             {{<<"pest">>,<<"b.example">>,<<>>},<<"Pest">>,[]}]}"#,
    );

    let room = contents.room("hall");
    let nicks = Vec::from_iter(room.subscribers.iter().map(|it| &*it.nick));
    assert_eq!(nicks, ["Ada", "Bo"]);
    let words = Vec::from_iter(room.affiliations.iter().map(|it| &*it.affiliation));
    assert_eq!(words, ["owner", "outcast", "member"]);
    contents.assert_skipped(&["is banned", "becomes a member", "allows subscriptions"]);
}

#[test]
fn the_newest_registration_is_first_and_text_stays_text() {
    let contents = of_sql(
        "INSERT INTO push_session (username, server_host, timestamp, service, node, xml) VALUES
          ('ada', 'a.example', 1, 'push.example', 'old', ''),
          ('ada', 'a.example', 3, 'push.example', 'a''/><x a=''b', ''),
          ('ada', 'a.example', 2, 'push.example', 'bad', '<x');",
    );

    let all = contents.registrations("ada@a.example");
    let nodes = Vec::from_iter(all.iter().filter_map(|it| it.attribute("node")));
    assert_eq!(nodes, ["a'/><x a='b", "old"]);
    assert_eq!(contents.losses(), ["row of table push_session for ada"]);
}

#[test]
fn a_registration_of_prosody_keeps_its_key_and_its_filters_also_in_sql() {
    let json = r#"{"jid":"push.example","node":"n","encryption":{"algorithm":"aes-128-gcm","key_base64":"a2V5"},
        "muted_jids":{"bo@a.example":true},"groupchat_rules":{"hall@rooms.a.example":{"when":"mentioned","nick":"Ada"}},
        "options":{"name":"x","attr":{"xmlns":"jabber:x:data"}}}"#;
    let dump = format!(
        r#"INSERT INTO prosody (host, "user", store, key, type, value) VALUES
           ('a.example', 'ada', 'cloud_notify', 'push.example<n', 'json', '{json}');"#
    );

    let contents = Contents::of(directory(&[("dump", &dump)]).path());

    assert_eq!(
        contents.account("ada@a.example").unwrap().push[0].xml,
        "<enable xmlns='urn:xmpp:push:0' jid='push.example' node='n'><x xmlns='jabber:x:data'/>\
         <encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>a2V5</encrypt>\
         <muted xmlns='tigase:push:filter:muted:0'><item jid='bo@a.example'/></muted>\
         <groupchat xmlns='tigase:push:filter:groupchat:0'>\
         <room jid='hall@rooms.a.example' allow='mentioned' nick='Ada'/></groupchat></enable>"
    );
}
