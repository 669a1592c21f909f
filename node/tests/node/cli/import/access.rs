//! An import gives nobody more than the old server did, and loses nothing silently.

use muster_kit::client::login::Outcome;
use muster_proto::accounts::{TOMBSTONE, tombstone};
use muster_proto::groups::GROUPS;

use super::*;

impl Server {
    /// A stopped node that serves [`DOMAIN`].
    pub(super) fn of_customer() -> Self {
        let server = Self::new(Scene::new(""));
        server
            .scene
            .edit("name = \"capulet.lit\"", &format!("name = \"{DOMAIN}\""));
        server
    }

    fn credentials(&self, name: &str) -> Credentials {
        self.read(CREDENTIALS.get(format!("{name}@{DOMAIN}")))
            .unwrap()
    }

    fn import_users(&self, users: &str) -> String {
        self.import(&export([users.to_owned()].into_iter()), &[])
    }
}

#[test]
fn the_name_does_not_open_an_account_of_openfire() {
    let server = Server::of_customer();
    server.import_users(&format!("<user name='ann' password='{PASSWORD}'/>"));

    let report =
        server.import_users("<user name='ann' password='ann'/><user name='bob' password='bob'/>");
    assert!(report.contains("The account gets no password"), "{report}");

    let _node = server.start();
    for (user, password) in [
        ("ann", "ann"),
        ("ann", PASSWORD),
        ("bob", "bob"),
        ("bob", ""),
    ] {
        let mut client = Client::connect(server.xmpp);
        client.open(DOMAIN);
        assert_ne!(
            client.log_in("PLAIN", user, password, None),
            Outcome::Success
        );
    }
    assert_eq!(server.read(ACCOUNTS.count(DOMAIN)), 2);
}

#[test]
fn a_later_run_hands_an_account_to_the_directory_and_applies_its_ban() {
    let server = Server::of_customer();
    server.import_users("<user name='ann' password='ann'/>");
    assert!(server.credentials("ann").external.is_none());

    // No node runs, so nothing connects to this address.
    let name = format!("name = \"{DOMAIN}\"");
    let directory = format!(
        "{name}\n[domain.accounts.ldap]\nurls = ['ldaps://{}']\nbase = 'dc=test'",
        free_address()
    );
    server.scene.edit(&name, &directory);
    server.import_users("<user name='ann' password='ann'/>");
    let ann = server.credentials("ann");
    assert!(ann.external.is_some() && !ann.disabled);

    server.import_users(
        "<user name='ann' xmlns:tigase='tigase:xep-0227:user:0' tigase:status='banned'/>",
    );
    assert!(server.credentials("ann").disabled);
}

#[test]
fn a_second_spelling_of_a_name_adds_nothing_to_the_account() {
    let server = Server::of_customer();
    let first = user_xml(0, "Friend", 0).replace("name='u000'", "name='U000'");

    server.import_users(&(first + &user_xml(0, "Friend", MESSAGES)));

    assert_eq!(server.read(ARCHIVE.count(address(0))), 0);
}

#[test]
fn groups_see_each_other_only_if_both_did() {
    let server = Server::of_customer();
    let row = |(name, shown): (&str, &str)| {
        let options = format!("[{{displayed_groups,[<<\"{shown}\">>]}}]");
        format!(
            "INSERT INTO sr_group (name, server_host, opts) VALUES ('{name}', '{DOMAIN}', '{options}');\n"
        )
    };
    let views = [("board", "cooks"), ("cooks", "guards"), ("guards", "cooks")];
    let user = format!(
        "INSERT INTO users (username, server_host, password) VALUES ('bo', '{DOMAIN}', '{PASSWORD}');\n"
    );
    let dump = server
        .scene
        .file("old.sql", &(user + &String::from_iter(views.map(row))));

    let report = server.scene.says(&["import", text(&dump)], "");

    let seen = |id| Vec::from_iter(server.read(GROUPS.get(DOMAIN, id)).unwrap().sees);
    assert!(seen("board").is_empty());
    assert_eq!(seen("cooks"), ["guards"]);
    assert!(report.contains("displayed group cooks"), "{report}");
}

#[test]
fn the_deleted_names_of_prosody_get_tombstones() {
    let server = Server::of_customer();
    let host = server.scene.folder.path().join("prosody/montague%2elit");
    std::fs::create_dir_all(host.join("accounts")).unwrap();
    std::fs::write(
        host.join("accounts/back.dat"),
        "return { password = 'pw' };",
    )
    .unwrap();
    std::fs::write(
        host.join("tombstones.dat"),
        "return { gone = 1700000000; back = 1700000000 };",
    )
    .unwrap();
    let removed_at =
        |name: &str| server.read(TOMBSTONE.get(tombstone(&format!("{name}@{DOMAIN}"))));

    server.scene.says(&["import", text(&host)], "");

    assert_eq!(
        ["gone", "back"].map(removed_at),
        [Some(1_700_000_000_000), None]
    );
}

#[test]
fn a_run_that_loses_data_fails_until_the_loss_is_accepted() {
    let server = Server::of_customer();
    let items = String::from_iter((0..1_001).map(|id| format!("<item id='{id}'/>")));
    let node =
        format!("<pubsub><configure node='n'/><items node='n'>{items}</items></pubsub></user>");
    let users = [
        user_xml(0, "Friend", 1).replace("</user>", &node),
        user_xml(1, "Friend", 1),
    ];
    let source = export(users.into_iter());

    let rehearsal = server.import(&source, &["--dry-run"]);
    assert!(
        rehearsal.contains("lost item \"0\"") && rehearsal.contains("--accept-data-loss"),
        "{rehearsal}"
    );
    server.import(&source, &["--only", &address(1)]);

    let file = server.scene.file("old.xml", &source);
    let (code, words) = server.scene.refuses(&["import", text(&file)], "");
    assert!(
        code == 1 && words.contains("--accept-data-loss"),
        "{code} {words}"
    );
    assert_eq!(server.read(ARCHIVE.count(address(0))), 1);

    server.import(&source, &["--accept-data-loss"]);
}

#[test]
fn an_account_does_not_inherit_the_role_of_a_removed_administrator() {
    let server = Server::of_customer();
    let admin = format!("ann@{DOMAIN}");
    server.scene.edit(
        "[storage]",
        &format!("[admin]\nadmins = ['{admin}']\n[storage]"),
    );
    server.write(TOMBSTONE.put(tombstone(&admin), &1));

    let report = server.import_users(&format!("<user name='ann' password='{PASSWORD}'/>"));

    assert!(report.contains("still names a removed account"), "{report}");
    assert_eq!(server.read(CREDENTIALS.raw().get(&admin)), None);
}
