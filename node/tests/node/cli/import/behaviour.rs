//! After an import, users can do what they could do on the old server.

use muster_proto::hooks::FEATURES;
use muster_proto::lists::{LIST_ENTRIES, LIST_STATE};

use super::*;

pub(super) const HALL: &str = "hall@conference.montague.lit";
pub(super) const CONFLICT: &str = "Muster's version stays";

/// A dump of ejabberd with the users `ann` and `bob`, and further rows.
pub(super) fn dump(rows: &str) -> String {
    format!(
        "INSERT INTO users (username, server_host, password) \
         VALUES ('ann', '{DOMAIN}', '{PASSWORD}'), ('bob', '{DOMAIN}', '{PASSWORD}');\n{rows}"
    )
}

/// The row of [`HALL`] with these options and affiliations.
pub(super) fn room(options: &str, affiliations: &[(&str, &str)]) -> String {
    let entry = |(name, word): &(&str, &str)| {
        format!("{{{{<<\"{name}\">>,<<\"{DOMAIN}\">>,<<>>}},{{{word},<<>>}}}}")
    };
    let entries = Vec::from_iter(affiliations.iter().map(entry)).join(",");
    format!(
        "INSERT INTO muc_room (name, host, server_host, opts) \
         VALUES ('hall', 'conference.{DOMAIN}', '{DOMAIN}', '[{options},{{affiliations,[{entries}]}}]');\n"
    )
}

/// The row of the last logout of `bob`.
fn logout(seconds: u64, status: &str) -> String {
    format!(
        "INSERT INTO last (username, server_host, seconds, state) VALUES ('bob', '{DOMAIN}', '{seconds}', '{status}');\n"
    )
}

impl Server {
    pub(super) fn import_dump(&self, rows: &str) -> String {
        let file = self.scene.file("old.sql", &dump(rows));
        self.scene.says(&["import", text(&file)], "")
    }

    pub(super) fn user(&self, name: &str) -> Client {
        self.enter(&format!("{name}@{DOMAIN}"))
    }
}

pub(super) fn join(client: &mut Client, nick: &str) {
    client.join(HALL, nick);
    client.until("<subject");
    client.until("</message>");
}

/// Sends a message to [`HALL`].
pub(super) fn write(client: &mut Client) {
    client.say(&format!(
        "<message to='{HALL}' type='groupchat'><body>hello</body></message>"
    ));
}

#[test]
fn a_stranger_writes_in_a_default_room_of_ejabberd() {
    let server = Server::of_customer();
    let options = "{persistent,true},{moderated,true},{members_by_default,true}";
    let report = server.import_dump(&room(options, &[("ann", "owner")]));
    assert!(
        report.contains("did not archive") && report.contains("can invite"),
        "{report}"
    );

    let _node = server.start();
    let mut bob = server.user("bob");
    join(&mut bob, "Bob");
    write(&mut bob);

    let answer = bob.until("</message>");
    assert!(
        answer.contains("hello") && !answer.contains("<error"),
        "{answer}"
    );
}

#[test]
fn an_imported_member_writes_without_joining_until_a_later_run_bans_it() {
    let server = Server::of_customer();
    server
        .scene
        .edit("[storage]", "[archive]\ninbox = true\n[storage]");
    let group = |word| {
        room(
            "{members_only,true},{anonymous,false}",
            &[("ann", "owner"), ("bob", word)],
        )
    };
    server.import_dump(&group("member"));

    let _node = server.start();
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| server.user(name));
    join(&mut ann, "Ann");
    write(&mut bob);
    let message = ann.until("<body>hello</body>");
    assert!(message.contains(&format!("{HALL}/bob")), "{message}");

    let nicknames = format!("nicknames\nbob@{DOMAIN}");
    let has_nicknames = || server.read(FEATURES.contains(HALL, nicknames.as_str()));
    assert!(has_nicknames());
    for word in ["member", "outcast", "outcast"] {
        let report = server.import_dump(&group(word));
        assert!(!report.contains(CONFLICT), "{report}");
        assert_eq!(has_nicknames(), word == "member");
    }
    write(&mut bob);
    bob.until("<error");
}

#[test]
fn the_search_index_has_an_imported_room_when_the_command_ends() {
    const ROOM_SERVICE: &str = "conference.montague.lit";

    let server = Server::of_customer();
    server.import_dump("");
    // The node completes this index in the check at its start. Its next check is an hour later.
    let state = LIST_STATE.raw();
    server.write(state.set(ROOM_SERVICE, "index", &br#""building""#.to_vec()));
    let _node = server.start();
    let complete = Some(br#""complete""#.to_vec());
    wait_until(|| server.read(state.get(ROOM_SERVICE, "index")) == complete);

    server.import_dump(&room(
        "{persistent,true},{public,true}",
        &[("ann", "owner")],
    ));

    assert!(server.read(LIST_ENTRIES.contains(ROOM_SERVICE, HALL)));
}

#[test]
fn a_contact_sees_when_an_imported_user_was_last_online() {
    let server = Server::of_customer();
    let contact = format!(
        "INSERT INTO rosterusers (username, server_host, jid, nick, subscription, ask, askmessage) \
         VALUES ('bob', '{DOMAIN}', 'ann@{DOMAIN}', '', 'F', 'N', '');\n"
    );
    server.import_dump(&(logout(1_600_000_000, "earlier") + &contact));
    let report = server.import_dump(&(logout(1_700_000_000, "asleep") + &contact));
    assert!(report.contains("last-seen times"), "{report}");

    let _node = server.start();
    let age = || muster_actors::now().0 / 1_000 - 1_700_000_000;
    let least = age();
    let mut ann = server.user("ann");
    ann.say(&format!(
        "<iq type='get' id='last' to='bob@{DOMAIN}'><query xmlns='jabber:iq:last'/></iq>"
    ));

    ann.until("seconds='");
    let seconds: u64 = ann.until("'").parse().unwrap();
    assert!((least - 1..=age() + 1).contains(&seconds), "{seconds}");
    assert!(ann.until("</query>").ends_with(">asleep"));
}

/// The rows of a user's vCard and of avatar nodes for contacts, each with its picture in base64.
fn avatar(user: &str, node: u32, in_vcard: &str, in_node: &str) -> String {
    let (jid, other) = (format!("{user}@{DOMAIN}"), node + 1);
    let time = "001798:182230:860044";
    format!(
        "INSERT INTO vcard (username, server_host, vcard) VALUES \
         ('{user}', '{DOMAIN}', '<vCard xmlns=\"vcard-temp\"><PHOTO><BINVAL>{in_vcard}</BINVAL></PHOTO></vCard>');
         INSERT INTO pubsub_node (host, node, parent, plugin, nodeid) VALUES \
         ('{jid}', 'urn:xmpp:avatar:data', '', 'pep', {node}), ('{jid}', 'urn:xmpp:avatar:metadata', '', 'pep', {other});
         INSERT INTO pubsub_node_option (nodeid, name, val) VALUES \
         ({node}, 'access_model', 'presence'), ({other}, 'access_model', 'presence');
         INSERT INTO pubsub_item (nodeid, itemid, publisher, creation, modification, payload) VALUES \
         ({node}, 'a', '{jid}', '{time}', '{time}', '<data xmlns=\"urn:xmpp:avatar:data\">{in_node}</data>'), \
         ({other}, 'a', '{jid}', '{time}', '{time}', '<metadata xmlns=\"urn:xmpp:avatar:metadata\"><info id=\"a\"/></metadata>');\n"
    )
}

#[test]
fn a_stranger_sees_only_the_avatar_that_ejabberd_showed_in_the_vcard() {
    let server = Server::of_customer();
    let rows = avatar("ann", 1, "cm9zZQ==", "cm9zZQ==") + &avatar("bob", 3, "cm9zZQ==", "bWFzaw==");
    let report = server.import_dump(&rows);
    assert!(
        report.contains("now public too") && report.contains("differences from ejabberd"),
        "{report}"
    );

    let _node = server.start();
    let vcard = |reader: &str, owner: &str| {
        let mut client = server.user(reader);
        client.say(&format!(
            "<iq type='get' id='card' to='{owner}@{DOMAIN}'><vCard xmlns='vcard-temp'/></iq>"
        ));
        client.until("id='card'");
        client.until("</iq>")
    };

    assert!(vcard("bob", "ann").contains("cm9zZQ=="));
    assert!(!vcard("ann", "bob").contains("bWFzaw=="));
}

#[test]
fn avatar_nodes_that_lead_to_another_picture_stay_closed() {
    let server = Server::of_customer();
    let other = r#"<info id="a"/><info id="b" url="https://montague.lit/b.png"/>"#;
    let rows = avatar("ann", 1, "cm9zZQ==", "cm9zZQ==").replace(r#"<info id="a"/>"#, other);
    server.import_dump(&rows);

    let _node = server.start();
    let mut bob = server.user("bob");
    bob.say(&format!(
        "<iq type='get' id='items' to='ann@{DOMAIN}'><pubsub xmlns='http://jabber.org/protocol/pubsub'>\
         <items node='urn:xmpp:avatar:metadata'/></pubsub></iq>"
    ));
    let answer = bob.until("</iq>");
    assert!(
        answer.contains("<error") && !answer.contains("b.png"),
        "{answer}"
    );
}

#[test]
fn only_its_old_members_list_the_members_of_an_open_room() {
    let server = Server::of_customer();
    let options = "{persistent,true},{anonymous,false}";
    server.import_dump(&room(options, &[("ann", "member")]));

    let _node = server.start();
    let lists = |client: &mut Client| {
        client.say(&format!(
            "<iq type='get' id='list' to='{HALL}'><query xmlns='http://jabber.org/protocol/muc#admin'>\
             <item affiliation='member'/></query></iq>"
        ));
        client.until("id='list'");
        client.until("</iq>").contains("jid='ann@")
    };
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| server.user(name));
    join(&mut bob, "Bob");
    assert!(lists(&mut ann) && !lists(&mut bob));

    bob.say(&format!(
        "<iq type='set' id='nick' to='{HALL}'><query xmlns='jabber:iq:register'><x xmlns='jabber:x:data' type='submit'>\
         <field var='FORM_TYPE'><value>http://jabber.org/protocol/muc#register</value></field>\
         <field var='muc#register_roomnick'><value>Bob</value></field></x></query></iq>"
    ));
    bob.until("affiliation='member'");
    assert!(!lists(&mut bob));
}

#[test]
fn a_deleted_message_goes_with_the_next_dump() {
    let server = Server::of_customer();
    let row = |time: u64| {
        format!(
            "INSERT INTO archive (username, server_host, timestamp, peer, xml) \
             VALUES ('ann', '{DOMAIN}', {time}, 'bob@{DOMAIN}', '<message><body>text</body></message>');\n"
        )
    };
    let [kept, deleted] = [1_700_000_000_000_000, 1_700_000_000_000_001].map(row);
    server.import_dump(&(deleted + &kept));
    assert_eq!(server.read(ARCHIVE.count("ann@montague.lit")), 2);

    server.import_dump(&kept);
    assert_eq!(server.read(ARCHIVE.count("ann@montague.lit")), 1);
}

#[test]
fn rooms_keep_their_archives_while_accounts_have_none() {
    let server = Server::of_customer();
    let settings = "[archive]\naccounts = 'never'\n[storage]";
    server.scene.edit("[storage]", settings);
    server.import_dump(&room("{persistent,true}", &[("ann", "owner")]));

    let _node = server.start();
    let mut ann = server.user("ann");
    ann.say(&format!(
        "<presence/><message to='ann@{DOMAIN}' type='chat'><body>note</body></message>"
    ));
    ann.until("<body>note</body>");
    join(&mut ann, "Ann");
    for _ in 0..150 {
        write(&mut ann);
        ann.until("<body>hello</body>");
    }

    let mut count = |archive: &str| {
        ann.say(&format!(
            "<iq type='set' id='count' to='{archive}'><query xmlns='urn:xmpp:mam:2'>\
             <set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set></query></iq>"
        ));
        ann.until("<count>");
        ann.until("<")
    };
    assert_eq!([count(HALL), count("ann@montague.lit")], ["150", "0"]);
}

#[test]
fn a_run_that_finds_no_account_writes_nothing() {
    let server = Server::of_customer();
    let rooms = server.prosody_rooms(&["hall"]);
    let users = server.scene.file("old.sql", &dump(""));
    let without_login = export(["<user name='ann'/>".to_owned()].into_iter());
    let without_login = server.scene.file("old.xml", &without_login);

    for command in [
        &["import", text(&rooms)][..],
        &["import", text(&rooms), "--dry-run"],
        &["import", text(&without_login)],
        &["import", text(&users), "--only=nobody@montague.lit"],
    ] {
        let (code, words) = server.scene.refuses(command, "");
        assert!(
            code == 65 && words.contains("no account was found"),
            "{command:?}: {code} {words}"
        );
    }
    assert_eq!(server.read(ROOM.raw().get(HALL)), None);

    server.scene.says(&["import", text(&rooms), ONLY_ROOMS], "");
    assert!(server.read(ROOM.raw().get(HALL)).is_some());
}

#[test]
fn the_channels_of_mix_are_lost_data() {
    let server = Server::of_customer();
    let row = format!("INSERT INTO mix_pam (server_host) VALUES ('{DOMAIN}');\n");
    let file = server.scene.file("old.sql", &dump(&row));

    assert_eq!(server.scene.refuses(&["import", text(&file)], "").0, 1);
    let report = server
        .scene
        .says(&["import", text(&file), "--accept-data-loss"], "");
    assert!(report.contains("lost table mix_pam"), "{report}");
}

#[test]
fn a_room_keeps_its_slow_mode() {
    let server = Server::of_customer();
    let source = server.prosody_rooms(&["hall"]);
    let room = "return { _data = { persistent = true; slow_mode_duration = 3600 } };";
    std::fs::write(
        source.join("conference%2emontague%2elit/config/hall.dat"),
        room,
    )
    .unwrap();
    server.import_dump("");
    server
        .scene
        .says(&["import", text(&source), ONLY_ROOMS], "");

    let _node = server.start();
    let mut bob = server.user("bob");
    join(&mut bob, "Bob");
    write(&mut bob);
    bob.until("<body>hello</body>");
    write(&mut bob);
    bob.until("<policy-violation");
}

#[test]
fn the_report_names_a_status_text_that_is_cut() {
    let server = Server::of_customer();

    let report = server.import_dump(&logout(1_600_000_000, &"ä".repeat(1_024)));
    assert!(!report.contains("status text"), "{report}");
    let report = server.import_dump(&logout(1_700_000_000, &"ä".repeat(1_025)));
    assert!(report.contains("status text: bob@"), "{report}");
}

#[test]
fn a_later_time_reaches_an_unused_account_and_does_not_end_a_first_session() {
    let server = Server::of_customer();
    let logouts = |seconds| logout(seconds, "") + &logout(seconds, "").replace("'bob'", "'ann'");
    let stored = |name: &str| {
        let json = server.read(FEATURES.raw().get(format!("{name}@{DOMAIN}"), "last"));
        serde_json::from_slice::<Value>(&json.unwrap()).unwrap()
    };
    server.import_dump(&logouts(1_600_000_000));
    let _node = server.start();
    let mut bob = server.user("bob");
    wait_until(|| stored("bob")["log_in"] != 0);

    server.import_dump(&logouts(1_700_000_000));

    assert_eq!(stored("ann")["at"], 1_700_000_000);
    assert_eq!(stored("bob")["at"], 1_600_000_000);
    bob.say("<iq type='get' id='alive'><ping xmlns='urn:xmpp:ping'/></iq>");
    bob.until("id='alive'");
}

#[test]
fn a_room_of_prosody_13_keeps_its_avatar() {
    let server = Server::of_customer();
    let source = server.prosody_rooms(&["hall"]);
    let vcards = source.join("conference%2emontague%2elit/vcard");
    std::fs::create_dir(&vcards).unwrap();
    let photo = "{ name = 'PHOTO', attr = {}, { name = 'TYPE', attr = {}, 'image/png' }, \
                 { name = 'BINVAL', attr = {}, 'cm9zZQ==' } }";
    let vcard = format!("return {{ name = 'vCard', attr = {{ xmlns = 'vcard-temp' }}, {photo} }};");
    std::fs::write(vcards.join("hall.dat"), vcard).unwrap();
    server.import_dump("");
    server
        .scene
        .says(&["import", text(&source), ONLY_ROOMS], "");

    let _node = server.start();
    let mut ann = server.user("ann");
    ann.say(&format!(
        "<iq type='get' id='card' to='{HALL}'><vCard xmlns='vcard-temp'/></iq>"
    ));

    let answer = ann.until("</iq>");
    assert!(answer.contains("cm9zZQ=="), "{answer}");
}

#[test]
fn a_logout_from_muster_is_no_conflict_and_the_later_time_stays() {
    let server = Server::of_customer();
    let bob = format!("bob@{DOMAIN}");
    server.import_dump(&logout(1_600_000_000, ""));
    let here = json!({ "at": 1_700_000_000, "status": "", "log_in": 1_690_000_000 });
    server.write(
        FEATURES
            .raw()
            .set(&bob, "last", &here.to_string().into_bytes()),
    );

    for (source, expected) in [
        (1_650_000_000, 1_700_000_000),
        (1_750_000_000, 1_750_000_000),
    ] {
        let report = server.import_dump(&logout(source, ""));
        assert!(!report.contains(CONFLICT), "{report}");
        let stored = server.read(FEATURES.raw().get(&bob, "last")).unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(&stored).unwrap()["at"],
            expected
        );
    }
}

#[test]
fn a_mistyped_domain_writes_no_rooms() {
    let server = Server::of_customer();
    let rows = format!(
        "INSERT INTO users (username, password) VALUES ('ann', '{PASSWORD}');\n\
         INSERT INTO muc_room (name, host, opts) VALUES ('hall', 'conference.{DOMAIN}', '[]');\n"
    );
    let file = server.scene.file("old.sql", &rows);

    let command = ["import", text(&file), "--domain=montage.lit"];
    let (code, words) = server.scene.refuses(&command, "");

    assert!(
        code == 64 && words.contains("muster domain add montage.lit"),
        "{code} {words}"
    );
    assert_eq!(server.read(ROOM.raw().get(HALL)), None);
}

#[test]
fn a_symbolic_link_does_not_excuse_a_source_without_accounts() {
    let server = Server::of_customer();
    let source = server.prosody_rooms(&["hall"]);
    let link = source.join("conference%2emontague%2elit/config/garden.dat");
    std::os::unix::fs::symlink("hall.dat", link).unwrap();

    let (code, words) = server.scene.refuses(&["import", text(&source)], "");

    assert!(
        code == 65 && words.contains("no account was found"),
        "{code} {words}"
    );
}

#[test]
fn the_channels_of_a_domain_that_is_left_out_are_no_loss() {
    let server = Server::of_customer();
    let row = |host| format!("INSERT INTO mix_pam (server_host) VALUES ('{host}');\n");
    server.import_dump(&row("unserved.example"));

    let file = server.scene.file("old.sql", &dump(&row(DOMAIN)));
    server.scene.says(&["import", text(&file), ONLY_ROOMS], "");

    let file = server
        .scene
        .file("old.sql", &dump(&(row(DOMAIN) + &row("unserved.example"))));
    let command = ["import", text(&file), "--only=ann@montague.lit"];
    assert_eq!(server.scene.refuses(&command, "").0, 1);
}

#[test]
fn the_report_warns_that_occupant_ids_change() {
    let report = Server::of_customer().import_dump(&room("{salt,<<\"17\">>}", &[("ann", "owner")]));

    assert_eq!(report.matches("new occupant ids").count(), 1, "{report}");
}
