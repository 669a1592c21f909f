//! After an import, users can do what they could do on the old server.

use super::*;

const HALL: &str = "hall@conference.montague.lit";

/// A dump of ejabberd with the users `ann` and `bob`, and further rows.
fn dump(rows: &str) -> String {
    format!(
        "INSERT INTO users (username, server_host, password) \
         VALUES ('ann', '{DOMAIN}', '{PASSWORD}'), ('bob', '{DOMAIN}', '{PASSWORD}');\n{rows}"
    )
}

/// The row of [`HALL`] with these options and affiliations.
fn room(options: &str, affiliations: &[(&str, &str)]) -> String {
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
    fn import_dump(&self, rows: &str) -> String {
        let file = self.scene.file("old.sql", &dump(rows));
        self.scene.says(&["import", text(&file)], "")
    }

    fn user(&self, name: &str) -> Client {
        self.enter(&format!("{name}@{DOMAIN}"))
    }
}

fn join(client: &mut Client, nick: &str) {
    client.join(HALL, nick);
    client.until("<subject");
    client.until("</message>");
}

/// Sends a message to [`HALL`].
fn write(client: &mut Client) {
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

    server.import_dump(&group("outcast"));
    write(&mut bob);
    bob.until("<error");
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
fn subscriptions_to_rooms_and_push_registrations_are_lost_data() {
    let server = Server::of_customer();
    for table in ["muc_room_subscribers", "push_session"] {
        let row = format!("INSERT INTO {table} (server_host) VALUES ('{DOMAIN}');\n");
        let file = server.scene.file("old.sql", &dump(&row));

        assert_eq!(server.scene.refuses(&["import", text(&file)], "").0, 1);
        let report = server
            .scene
            .says(&["import", text(&file), "--accept-data-loss"], "");
        assert!(report.contains(&format!("lost table {table}")), "{report}");
    }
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
