//! A later run reads only the new messages of a database, and loses none. All databases share this
//! logic, so the tests use SQLite. `tests/import/mariadb.py` uses a server.

use muster_proto::archive::HISTORY;
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::hooks::FEATURES;

use super::subscriptions::{bodies, receive_before, server_with_tokens};
use super::*;

const HALL: &str = "hall@conference.montague.lit";
const EJABBERD: &str = "
    CREATE TABLE users (username, server_host, password, serverkey, salt, iterationcount);
    CREATE TABLE muc_room (name, host, server_host, opts);
    CREATE TABLE muc_room_subscribers (room, host, jid, nick, nodes);
    CREATE TABLE spool (username, server_host, xml, seq);
    CREATE TABLE archive (id INTEGER PRIMARY KEY, username, server_host, timestamp, peer, bare_peer, xml, nick);";
const PROSODY: &str = "
    CREATE TABLE prosody (host, user, store, key, type, value);
    CREATE TABLE prosodyarchive (sort_id INTEGER PRIMARY KEY, host, user, store, key, \"when\", \"with\", type, value);
    INSERT INTO prosody VALUES ('montague.lit', 'ann', 'accounts', 'password', 'string', 'wherefore-1');";

/// The database of an old server, and the stopped server that imports it.
struct Move {
    server: Server,
    file: PathBuf,
}

fn chat(id: u32, from: &str, payload: &str) -> String {
    format!(
        "<message xmlns='jabber:client' id='m{id}' from='{from}@{DOMAIN}/a' to='ann@{DOMAIN}' type='chat'>{payload}</message>"
    )
}

fn body(id: u32) -> String {
    format!("<body>{id}</body>")
}

fn time(id: u32) -> u64 {
    1_700_000_000_000_000 + u64::from(id) * 1_000
}

impl Move {
    fn new(server: Server, schema: &str) -> Self {
        let file = server.scene.folder.path().join("old.db");
        let it = Self { server, file };
        it.sql(schema);
        it
    }

    /// An ejabberd whose account `ann` has the messages with these ids.
    fn of_ejabberd(ids: &[u32]) -> Self {
        let it = Self::new(Server::of_customer(), EJABBERD);
        it.register("ann");
        it.add("ann", ids);
        it
    }

    /// An ejabberd with a room and these accounts. Further users log in with tokens.
    fn with_tokens(names: &[&str]) -> Self {
        let it = Self::new(server_with_tokens(), EJABBERD);
        for name in names {
            it.register(name);
        }
        it.create_room(true);
        it
    }

    fn subscribe(&self, name: &str) {
        self.sql(&format!(
            "INSERT INTO muc_room_subscribers VALUES ('hall', 'conference.{DOMAIN}', '{name}@{DOMAIN}', '{name}', '[]')"
        ));
    }

    fn sql(&self, statements: &str) {
        let database = rusqlite::Connection::open(&self.file).unwrap();
        database.execute_batch(statements).unwrap();
    }

    fn register(&self, name: &str) {
        self.sql(&format!(
            "INSERT INTO users VALUES ('{name}', '{DOMAIN}', '{PASSWORD}', '', '', 0)"
        ));
    }

    fn create_room(&self, is_persistent: bool) {
        self.sql(&format!(
            "DELETE FROM muc_room;
             INSERT INTO muc_room VALUES ('hall', 'conference.{DOMAIN}', '{DOMAIN}', '[{{persistent,{is_persistent}}}]')"
        ));
    }

    fn archive(&self, id: u32, owner: &str, peer: &str, xml: &str) {
        let (time, xml) = (time(id), xml.replace('\'', "''"));
        self.sql(&format!(
            "INSERT INTO archive VALUES ({id}, '{owner}', '{DOMAIN}', {time}, '{peer}@{DOMAIN}/a', '{peer}@{DOMAIN}', '{xml}', '{peer}')"
        ));
    }

    fn add(&self, owner: &str, ids: &[u32]) {
        for &id in ids {
            self.archive(id, owner, "bob", &chat(id, "bob", &body(id)));
        }
    }

    fn say_in_room(&self, id: u32, author: &str, payload: &str) {
        self.archive(
            id,
            HALL,
            author,
            &format!("<message type='groupchat'>{payload}</message>"),
        );
    }

    /// Adds an entry to a list of `ann` in Prosody. All entries have the same second.
    fn append(&self, id: u32, store: &str, xml: &str) {
        let xml = xml.replace('\'', "''");
        self.sql(&format!(
            "INSERT INTO prosodyarchive VALUES ({id}, '{DOMAIN}', 'ann', '{store}', 'k{id}', 1700000000, 'bob@{DOMAIN}', 'xml', '{xml}')"
        ));
    }

    fn import(&self, options: &[&str]) -> Value {
        let arguments = [&["import", text(&self.file), "--json"], options].concat();
        serde_json::from_str(&self.server.scene.says(&arguments, "")).unwrap()
    }

    /// The numbers of the new and of the unchanged messages of accounts that a run has read.
    fn reads(&self, options: &[&str]) -> [u64; 2] {
        let counts = &self.import(options)["counts"]["archived"];
        ["new", "unchanged"].map(|it| counts[it].as_u64().unwrap_or(0))
    }

    /// The texts in the archive of an account or of the room. `-` is a message without one.
    fn texts(&self, owner: &str) -> String {
        let page = muster_proto::store::Page {
            limit: 100,
            ..Default::default()
        };
        let entries = match owner {
            HALL => HISTORY.raw().page(HALL, page),
            _ => ARCHIVE.raw().page(format!("{owner}@{DOMAIN}"), page),
        };
        let text = |(_, xml): (u64, Vec<u8>)| {
            let message = muster_proto::Stanza::parse(&xml).unwrap();
            message.child_text("body").unwrap_or_else(|| "-".into())
        };
        Vec::from_iter(self.server.read(entries).into_iter().map(text)).join(" ")
    }
}

#[test]
fn a_later_run_reads_the_new_messages_and_those_that_were_committed_late() {
    let old = Move::of_ejabberd(&[1, 2, 4, 6]);
    assert_eq!(old.reads(&[]), [4, 0]);

    old.add("ann", &[3, 7]);
    assert_eq!(old.reads(&["--dry-run"]), [2, 0]);
    assert_eq!(old.reads(&[]), [2, 0]);
    assert_eq!(old.reads(&[]), [0, 0]);
    old.add("ann", &[5]);
    assert_eq!(old.reads(&[]), [1, 0]);

    assert_eq!(old.texts("ann"), "1 2 3 4 5 6 7");
    assert_eq!(old.reads(&["--read-all"]), [0, 7]);
}

#[test]
fn an_owner_that_an_earlier_run_has_left_out_gets_its_whole_archive() {
    let old = Move::of_ejabberd(&[1]);
    old.add("eve", &[2]);
    old.create_room(false);
    old.say_in_room(3, "ann", &body(3));
    old.import(&[]);

    old.register("eve");
    old.add("eve", &[4]);
    old.create_room(true);
    assert_eq!(old.reads(&["--dry-run"]), [2, 0]);
    assert_eq!(old.reads(&[]), [2, 0]);
    assert_eq!([old.texts("eve"), old.texts(HALL)], ["2 4", "3"]);

    // The room is left out of one run, which passes its message.
    old.create_room(false);
    old.say_in_room(5, "ann", &body(5));
    assert_eq!(old.reads(&[]), [0, 0]);
    old.create_room(true);
    old.import(&[]);
    assert_eq!(old.texts(HALL), "3 5");
}

#[test]
fn a_new_subscriber_without_other_data_gets_its_whole_archive() {
    let old = Move::with_tokens(&["ann"]);
    old.add("ann", &[1]);
    old.add("cyd", &[2]);
    old.import(&[]);

    old.subscribe("cyd");
    old.add("cyd", &[3]);
    assert_eq!(old.reads(&[]), [2, 0]);
    assert_eq!(old.reads(&[]), [0, 0]);
    assert_eq!(old.texts("cyd"), "2 3");
}

#[test]
fn a_user_of_tokens_keeps_the_account_after_the_last_subscription() {
    let old = Move::with_tokens(&["ann", "bob", "dan", "eve"]);
    let is_active = |name: &str| {
        let account = old.server.read(CREDENTIALS.get(format!("{name}@{DOMAIN}")));
        account.is_some_and(|it| !it.disabled)
    };
    let is_subscribed = || {
        let field = format!("subscribed-rooms\n{HALL}");
        old.server
            .read(FEATURES.contains("cyd@montague.lit", field.as_str()))
    };
    old.subscribe("cyd");
    old.add("cyd", &[1]);
    old.import(&[]);
    assert!(is_subscribed());

    old.sql("DELETE FROM muc_room_subscribers; DELETE FROM users WHERE username = 'eve'");
    for id in [2, 3] {
        old.add("cyd", &[id]);
        assert_eq!(old.reads(&[]), [1, 0]);
        assert!(is_active("cyd") && !is_subscribed() && !is_active("eve"));
    }
    assert_eq!(old.texts("cyd"), "1 2 3");

    old.import(&["--remove-missing"]);
    assert!(!is_active("cyd"));
}

#[test]
fn a_run_for_some_addresses_hides_no_message_from_the_others() {
    let old = Move::of_ejabberd(&[1]);
    old.register("eve");
    old.add("eve", &[2]);
    let only = ["--only", "ann@montague.lit"];
    assert_eq!(old.reads(&only), [1, 0]);
    assert_eq!(old.reads(&only), [0, 0]);
    assert_eq!(old.reads(&[]), [1, 1]);

    old.add("eve", &[3]);
    old.add("ann", &[4]);
    old.import(&only);
    old.import(&[]);
    assert_eq!([old.texts("ann"), old.texts("eve")], ["1 4", "2 3"]);
}

#[test]
fn a_domain_that_is_added_later_gets_its_whole_archives() {
    let old = Move::of_ejabberd(&[1, 2]);
    old.sql("UPDATE archive SET server_host = 'verona.lit' WHERE id = 1");
    old.sql("INSERT INTO users VALUES ('ann', 'verona.lit', 'wherefore-1', '', '', 0)");
    assert_eq!(old.reads(&[]), [1, 0]);

    let domain = "[[domain]]\nname = 'verona.lit'\n[storage]";
    old.server.scene.edit("[storage]", domain);
    assert_eq!(old.reads(&[]), [1, 0]);
    assert_eq!(old.server.read(ARCHIVE.count("ann@verona.lit")), 1);
}

#[test]
fn a_database_that_uses_its_ids_again_is_read_whole() {
    let old = Move::of_ejabberd(&[1, 2, 3]);
    old.import(&[]);

    // A restore has removed the last row, and a new message has got its id.
    old.sql("DELETE FROM archive WHERE id = 3");
    old.add("ann", &[4]);
    old.sql("UPDATE archive SET id = 3 WHERE id = 4");
    assert_eq!(old.reads(&[]), [1, 2]);
    assert_eq!(old.texts("ann"), "1 2 4");

    // Another database has none of the known ids.
    old.add("ann", &[5]);
    old.sql("DELETE FROM archive WHERE id < 5; UPDATE archive SET id = 0");
    assert_eq!(old.reads(&[]), [1, 0]);
    assert_eq!(old.texts("ann"), "5");
}

#[test]
fn a_lost_message_fails_each_run_until_it_is_repaired() {
    let old = Move::of_ejabberd(&[1, 2, 3, 4]);
    // The reader refuses the first, and the writer the second.
    old.sql("UPDATE archive SET xml = x'ff' WHERE id = 2; UPDATE archive SET xml = '<presence/>' WHERE id = 3");
    for _ in 0..2 {
        let (code, error) = old.server.scene.refuses(&["import", text(&old.file)], "");
        assert!(code == 1 && error.contains("\"lost\": 2."), "{error}");
    }

    old.sql("DELETE FROM archive WHERE id IN (2, 3)");
    old.add("ann", &[2, 3]);
    assert_eq!(old.reads(&[]), [2, 0]);
    assert_eq!(old.texts("ann"), "1 2 3 4");
}

#[test]
fn a_run_that_has_failed_leaves_its_messages_to_the_next() {
    let old = Move::of_ejabberd(&[1]);
    old.import(&[]);
    old.add("ann", &[2]);
    old.register("eve");
    old.add("eve", &[3]);

    // The store refuses the second part of the run.
    let store = rusqlite::Connection::open(old.server.scene.config().storage.path).unwrap();
    let refusal = "CREATE TRIGGER refusal BEFORE INSERT ON fields WHEN NEW.collection = 'archive-ids' \
                   AND NEW.owner = 'eve@montague.lit' BEGIN SELECT RAISE(FAIL, 'refused'); END";
    store.execute_batch(refusal).unwrap();
    old.server.scene.refuses(&["import", text(&old.file)], "");
    store.execute_batch("DROP TRIGGER refusal").unwrap();

    assert_eq!(old.reads(&[]), [1, 1]);
    assert_eq!([old.texts("ann"), old.texts("eve")], ["1 2", "3"]);
}

#[test]
fn the_run_after_a_restore_reads_all_messages() {
    let old = Move::of_ejabberd(&[1]);
    old.import(&[]);
    old.add("ann", &[2]);
    assert_eq!(old.import(&[])["only_new_messages"], true);

    let _node = old.server.start();
    old.server.remove_and_restore("ann@montague.lit");
    assert_eq!(old.import(&[])["only_new_messages"], false);
    assert_eq!(old.texts("ann"), "1 2");
}

#[test]
fn a_retraction_removes_the_text_that_an_earlier_run_has_imported() {
    let retract = |id: &str| format!("<retract xmlns='urn:xmpp:message-retract:1' id='{id}'/>");
    let old = Move::of_ejabberd(&[1, 2]);
    old.create_room(true);
    old.say_in_room(3, "bob", &body(3));
    old.say_in_room(4, "bob", &body(4));
    old.import(&[]);

    // Older versions of ejabberd keep the row. Only the author can retract a message.
    old.archive(5, "ann", "bob", &chat(5, "bob", &retract("m1")));
    old.archive(6, "ann", "eve", &chat(6, "eve", &retract("m2")));
    old.say_in_room(7, "bob", &retract(&time(3).to_string()));
    old.say_in_room(8, "eve", &retract(&time(4).to_string()));
    for options in [&[][..], &["--read-all"]] {
        old.import(options);
        assert_eq!([old.texts("ann"), old.texts(HALL)], ["- 2 - -", "- 4 - -"]);
    }
}

#[test]
fn a_later_run_removes_the_messages_that_ejabberd_has_deleted() {
    for options in [&[][..], &["--read-all"]] {
        let old = Move::of_ejabberd(&[1, 2, 500, 900, 1000]);
        old.register("eve");
        old.add("eve", &[3, 4]);
        old.create_room(true);
        for id in [5, 6, 999] {
            old.say_in_room(id, "bob", &body(id));
        }
        old.import(&[]);

        // An expiry, a removal in the middle, a moderation, and the erasure of an archive.
        old.sql("DELETE FROM archive WHERE id IN (1, 500, 999) OR username = 'eve'");
        old.add("ann", &[1001]);
        let removed = |further: &[&str]| {
            let report = old.import(&[options, further].concat());
            assert_eq!(report["only_new_messages"], options.is_empty());
            ["archived", "room-message"].map(|it| report["counts"][it]["removed"].as_u64())
        };
        assert_eq!(removed(&["--dry-run"]), [Some(4), Some(1)]);
        assert_eq!(old.texts("eve"), "3 4");
        assert_eq!(removed(&[]), [Some(4), Some(1)]);

        let texts = ["ann", "eve", HALL].map(|it| old.texts(it));
        assert_eq!(texts, ["2 900 1000 1001", "", "5 6"]);
        assert_eq!(removed(&[]).map(Option::unwrap_or_default), [0, 0]);
    }
}

#[test]
fn a_deletion_is_found_in_an_archive_without_a_checksum_and_beside_a_lost_message() {
    let old = Move::of_ejabberd(&[1, 2, 3]);
    old.register("eve");
    old.add("eve", &[4, 5, 6]);
    old.import(&[]);

    // Version 0.1.0 has stored no checksums.
    let store = rusqlite::Connection::open(old.server.scene.config().storage.path).unwrap();
    let removal = "DELETE FROM fields WHERE collection = 'archive-ids' \
                   AND owner = 'ann@montague.lit' AND CAST(field AS TEXT) LIKE '_sum'";
    assert_eq!(store.execute(removal, []).unwrap(), 1);
    old.archive(7, "eve", "bob", "<presence/>");
    old.sql("DELETE FROM archive WHERE id IN (2, 5)");

    old.import(&["--accept-data-loss"]);
    assert_eq!([old.texts("ann"), old.texts("eve")], ["1 3", "4 6"]);

    // Both checksums now equal the sums of the source, and show the next deletion.
    let sum = |name: &str| {
        let field = ARCHIVE_IDS.get(format!("{name}@{DOMAIN}"), "\nsum");
        old.server.read(field).unwrap().0 >> 32
    };
    assert_eq!([sum("ann"), sum("eve")], [2, 3]);
    old.sql("DELETE FROM archive WHERE id IN (3, 4)");
    old.import(&["--accept-data-loss"]);
    assert_eq!([old.texts("ann"), old.texts("eve")], ["1", "6"]);
}

#[test]
fn messages_stay_if_the_source_may_be_incomplete() {
    let old = Move::of_ejabberd(&Vec::from_iter(1..=150));
    let count = || old.server.read(ARCHIVE.count("ann@montague.lit"));
    old.import(&[]);

    old.sql("UPDATE archive SET xml = x'ff' WHERE id = 1");
    old.import(&["--read-all", "--accept-data-loss"]);
    assert_eq!(count(), 150);

    old.sql("DELETE FROM archive WHERE id <= 140");
    let warnings = old.import(&[])["warnings"].to_string();
    assert!(warnings.contains("--remove-missing"), "{warnings}");
    assert_eq!(count(), 150);

    old.import(&["--remove-missing"]);
    assert_eq!(count(), 10);
}

#[test]
fn an_older_source_loses_no_message() {
    let old = Move::of_ejabberd(&Vec::from_iter(1..=250));
    let count = || old.server.read(ARCHIVE.count("ann@montague.lit"));
    let import_dump = |newest: u32| {
        let row = |id| {
            format!(
                "INSERT INTO archive (username, server_host, timestamp, peer, xml) \
                 VALUES ('ann', '{DOMAIN}', {}, 'bob@{DOMAIN}', '<message/>');\n",
                time(id)
            )
        };
        old.server
            .import_dump(&String::from_iter((1..=newest).map(row)))
    };
    import_dump(250);
    let report = import_dump(140);
    assert!(report.contains("is older") && count() == 250, "{report}");

    // A few missing messages count as deleted, and return with a source that has them.
    old.import(&[]);
    import_dump(240);
    assert_eq!(count(), 240);
    assert_eq!(old.reads(&[]), [10, 240]);
    assert_eq!(count(), 250);
}

#[test]
fn messages_that_wait_only_in_archives_get_an_offline_delivery() {
    let old = Move::of_ejabberd(&[1, 2, 3]);
    let spool = |id: u32| {
        let stamp = format!(
            "<stanza-id xmlns='urn:xmpp:sid:0' by='ann@{DOMAIN}' id='{}'/>\
             <delay xmlns='urn:xmpp:delay' from='{DOMAIN}' stamp='2023-11-14T22:13:20.00{id}Z'/>",
            time(id)
        );
        let xml = chat(id, "bob", &(body(id) + &stamp)).replace('\'', "''");
        old.sql(&format!(
            "INSERT INTO spool VALUES ('ann', '{DOMAIN}', '{xml}', {id})"
        ));
    };
    let waiting = || {
        old.import(&[]);
        old.server.read(OFFLINE.count("ann@montague.lit"))
    };
    // With several archived messages in the offline store, the others were refused or delivered.
    spool(1);
    spool(2);
    assert_eq!(waiting(), 2);

    old.sql("DELETE FROM spool WHERE seq = 1");
    old.archive(4, "ann", "bob", &chat(4, "ann", &body(4)));
    old.create_room(true);
    old.subscribe("ann");
    old.sql(r#"UPDATE muc_room_subscribers SET nodes = '[<<"urn:xmpp:mucsub:nodes:messages">>]'"#);
    old.say_in_room(0, "eve", &body(0));
    old.say_in_room(5, "eve", &body(5));
    assert_eq!(waiting(), 3);
    old.add("ann", &[6, 7]);
    old.sql("DELETE FROM archive WHERE id = 3");
    assert_eq!([waiting(), waiting()], [4, 4]);

    let _node = old.server.start();
    let mut ann = old.server.user("ann");
    let received = receive_before(&mut ann, "7");
    assert_eq!(bodies(&received), ["2", "5", "6"], "{received}");
    assert!(!received.contains("eve@"), "{received}");
}

#[test]
fn prosody_keeps_the_order_of_one_second_and_its_other_lists() {
    let old = Move::new(Server::of_customer(), PROSODY);
    let message = |id| chat(id, "bob", &body(id));
    let waiting = || old.server.read(OFFLINE.count("ann@montague.lit"));
    old.append(1, "offline", &message(1));
    old.append(2, "archive", &message(2));
    old.append(3, "archive", &message(3));
    old.import(&[]);

    for id in [4, 5] {
        old.append(id, "archive", &message(id));
        assert_eq!(old.reads(&[]), [1, 0]);
        assert_eq!(waiting(), 1);
    }
    // A known message between two new ones does not give both the same place.
    for id in [6, 7, 8] {
        old.append(id, "archive", &message(id));
    }
    old.sql("UPDATE prosodyarchive SET key = 'k2' WHERE sort_id = 7");
    assert_eq!(old.reads(&[]), [2, 1]);
    assert_eq!(old.texts("ann"), "2 3 4 5 6 8");

    old.sql("DELETE FROM prosodyarchive WHERE store = 'offline'");
    old.import(&[]);
    assert_eq!(waiting(), 0);
}
