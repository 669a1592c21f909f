//! Damaged and hostile sources.

use std::os::unix::fs::symlink;

use super::*;
use crate::input::RECORD_BYTES_MAX;

fn lua(key: &str, content: &str) -> String {
    format!("item({{\n\tname = 'message'; key = '{key}'; when = 1; {content}\n}});\n")
}

fn result(id: &str, content: &str) -> String {
    format!(
        "<result id='{id}'><forwarded><delay stamp='2026-01-01T00:00:00Z'/><message>{content}</message></forwarded></result>\n"
    )
}

fn export(archive: &str) -> String {
    format!(
        "<server-data><host jid='a.example'><user name='ada'><archive>{archive}</archive></user></host></server-data>"
    )
}

#[test]
fn a_bad_entry_of_a_list_is_reported_and_not_executed() {
    let incomplete = "item({\n\tname = 'mess".to_owned();
    let bad = [
        lua("x", "os.execute('id')"),
        lua("x", &"{".repeat(100_000)),
        lua("x", "'\\255'"),
        lua("x", "{ name = 'a><b' }"),
        incomplete,
    ];
    let list: String = bad
        .iter()
        .zip(1..)
        .map(|(bad, key)| format!("{bad}{}", lua(&key.to_string(), "")))
        .collect();
    let source = directory(&[
        ("a%2eexample/archive/ada.list", &list),
        ("a%2eexample/accounts/bo.dat", "return f()"),
    ]);
    let contents = Contents::of(source.path());
    assert_eq!(contents.ids(), ["1", "2", "3", "4", "5"]);
    contents.assert_skipped(&[
        "ada.list:1: It is not a Lua",
        "ada.list:7: It is nested",
        "UTF-8",
        "malformed",
        "ada.list:25",
        "account of bo@",
    ]);
}

#[test]
fn a_list_that_ends_within_an_entry_is_reported_as_incomplete() {
    let list = lua("1", "") + "item({\n\tname = 'mess";
    let source = directory(&[("a%2eexample/archive/ada.list", &list)]);

    let contents = Contents::of(source.path());
    assert_eq!(contents.ids(), ["1"]);
    contents.assert_skipped(&["It is not a Lua", "The file ends within an entry"]);
}

#[test]
fn a_bad_term_is_reported() {
    let user =
        |name: &str| format!("{{passwd,{{<<\"{name}\">>,<<\"a.example\">>}},<<\"pw\">>}}.\n");
    let bad = [
        "{passwd,os:cmd(\"id\")}.\n",
        "{passwd,{<<\"cut\n",
        &format!("{{vcard,{}\n", "[".repeat(100_000)),
        "{passwd,1,2}.\n",
    ];
    let dump: String = bad
        .iter()
        .zip(1..)
        .map(|(bad, name)| format!("{bad}{}", user(&name.to_string())))
        .collect();
    let contents = Contents::of(directory(&[("dump", &format!("{{tables,[]}}.\n{dump}"))]).path());
    assert_eq!(contents.accounts().len(), 4);
    contents.assert_skipped(&[
        "dump:2: It is not a plain",
        "dump:4",
        "dump:6: It is nested",
        "dump:8",
    ]);
}

#[test]
fn a_bad_row_is_reported() {
    let dump = "CREATE TABLE users (username text, password text);
        ATTACH DATABASE 'created' AS other; DROP TABLE users;
        INSERT INTO users VALUES ('1', 'pw'), ('x', load_extension('a')), ('2', 'pw'), ('x'), ('3', 'p
        INSERT INTO users VALUES (5, 5);');
        INSERT INTO users VALUES ('cut
        INSERT INTO users VALUES ('4', 'pw');
        COPY users (username, password) FROM stdin;\nx\n6\tp\\tw\n";
    let source = directory(&[("a.example.sql", dump)]);
    let contents = Contents::of(source.path());
    assert_eq!(
        contents.accounts().concat().replace("@a.example", ""),
        "12346"
    );
    contents.assert_skipped(&[
        "not a literal",
        "sql:3: It has the wrong number",
        "sql:5: Its syntax",
        "sql:8",
        "too early",
    ]);
}

#[test]
fn a_dump_that_ends_between_two_rows_is_reported() {
    let dump = "BEGIN TRANSACTION;\nINSERT INTO users (username, password) VALUES ('ada', 'pw');\n";
    Contents::of(directory(&[("a.example.sql", dump)]).path())
        .assert_skipped(&["rest of the dump"]);
}

#[test]
fn a_bad_element_is_reported_and_its_content_creates_nothing() {
    let inner = "<result/><user name='admin' password='pw'/>";
    let deep = format!("{}{inner}{}", "<a>".repeat(10_000), "</a>".repeat(10_000));
    let bad = [
        result("x", "&secret;"),
        result("x", "<body>"),
        result("x", &deep),
        result("x", "<a b='>"),
        "<result id='>".into(),
    ];
    let archive: String = bad
        .iter()
        .zip(1..)
        .map(|(bad, id)| format!("{bad}{}", result(&id.to_string(), "")))
        .collect();
    let text = format!(
        "<!DOCTYPE a [<!ENTITY secret SYSTEM 'file:///etc/passwd'>]>{}",
        export(&archive)
    );
    let contents =
        Contents::of(directory(&[("a.xml", text.trim_end_matches("</server-data>"))]).path());
    assert_eq!(
        (contents.ids(), contents.accounts().len()),
        (vec!["1", "2", "3", "4", "5"], 1)
    );
    contents.assert_skipped(&[
        "Entities are not expanded",
        "a.xml:3",
        "nested",
        "a.xml:7",
        "a.xml:9",
        "too early",
    ]);
}

#[test]
fn a_record_above_the_limit_is_reported() {
    let large = "x".repeat(RECORD_BYTES_MAX + 1);
    let row = |id: &str, text: &str| {
        format!(
            "INSERT INTO archive (username, timestamp, peer, xml) VALUES ('ada', {id}, '', '{text}');\n"
        )
    };
    let term = |id: &str, text: &str| {
        format!(
            "{{archive_msg,{{\"ada\",\"a.example\"}},<<\"{id}\">>,{{0,0,0}},a,a,{{xmlel,<<\"message\">>,[],[]}},<<\"{text}\">>,chat}}.\n"
        )
    };
    for (name, text) in [
        (
            "a%2eexample/archive/ada.list",
            lua("0", &format!("'{large}'")) + &lua("1", ""),
        ),
        ("a.xml", export(&(result("0", &large) + &result("1", "")))),
        ("a.example.sql", row("0", &large) + &row("1", "")),
        (
            "dump",
            format!("{{tables,[]}}.\n{}{}", term("0", &large), term("1", "")),
        ),
    ] {
        let contents = Contents::of(directory(&[(name, &text)]).path());
        assert_eq!(contents.ids(), ["1"], "{name}");
        contents.assert_skipped(&["larger than 16 MiB"]);
    }
}

#[test]
fn nothing_leads_out_of_the_source() {
    let include =
        |href: &str| format!("<include xmlns='http://www.w3.org/2001/XInclude' href='{href}'/>");
    let host = "<host xmlns='urn:xmpp:pie:0' jid='outside.example'><user name='eve'/></host>";
    let upload =
        "item({ name = 'request', key = '../../../outside/host', when = 1, attr = { filename = 'a' } });
                  item({ name = 'request', key = 'link', when = 1, attr = { filename = 'a' } });";
    let root = directory(&[
        ("outside/host.xml", host),
        ("outside/host.bin", "secret"),
        ("outside/eve.dat", "return { password = 'pw' };"),
        (
            "files/a%2eexample/accounts/ada.dat",
            "return { password = 'pw' };",
        ),
        ("files/a%2eexample/uploads.list", upload),
        ("files/a%2eexample/http_file_share/unused.bin", ""),
        ("xml/upload/user/random/a.png", ""),
    ]);
    let path = |name: &str| root.path().join(name);
    for (link, target) in [
        ("xml/link.xml", "outside/host.xml"),
        ("xml/linked", "outside"),
        ("xml/upload/user/random/link", "outside/host.bin"),
        ("files/a%2eexample/accounts/eve.dat", "outside/eve.dat"),
        ("files/b%2eexample", "outside"),
        ("files/a%2eexample/roster", "outside"),
        (
            "files/a%2eexample/http_file_share/link.bin",
            "outside/host.bin",
        ),
    ] {
        symlink(path(target), path(link)).unwrap();
    }
    run(Command::new("mkfifo").args([
        path("xml/pipe"),
        path("files/a%2eexample/accounts/pipe.dat"),
    ]));
    let absolute = path("outside/host.xml");
    let hrefs = [
        "../outside/host.xml",
        "%2e%2e/outside/host.xml",
        absolute.to_str().unwrap(),
        "link.xml",
        "linked/host.xml",
        "pipe",
        "a.xml",
    ];
    fs::write(
        path("xml/a.xml"),
        format!("<server-data>{}</server-data>", hrefs.map(include).concat()),
    )
    .unwrap();

    let contents = Contents::of(path("xml/a.xml"));
    assert_eq!(
        (contents.accounts().len(), all!(contents, Upload).len()),
        (0, 1)
    );
    contents.assert_skipped(&[
        "of ../",
        "of %2e",
        "of /",
        "of link.xml",
        "of linked/",
        "pipe",
        "read already",
        "random/link",
    ]);
    let contents = Contents::of(path("files"));
    assert!(contents.accounts() == ["ada@a.example"] && all!(contents, Upload).is_empty());
    contents.assert_skipped(&[
        "eve.dat",
        "b%2eexample",
        "roster",
        "pipe.dat",
        "uploads.list:1",
        "uploads.list:2",
    ]);
    assert!(Contents::with(path("xml/pipe").to_str().unwrap(), &Options::default()).is_err());
}

#[test]
fn sqlite_is_read_with_its_log_and_stays_unchanged() {
    let files = |directory: &Path| {
        let entries = input::list(directory).unwrap().into_iter();
        entries
            .map(|(name, _)| (fs::read(directory.join(&name)).unwrap(), name))
            .collect::<Vec<_>>()
    };
    let live = directory(&[]);
    let server = rusqlite::Connection::open(live.path().join("a.example.db")).unwrap();
    let statements =
        "PRAGMA journal_mode = WAL; CREATE TABLE users (username, password); CREATE VIEW spool AS SELECT 1;
                      INSERT INTO users VALUES ('ada', 'pw')";
    server.execute_batch(statements).unwrap();
    let copy = |suffixes: &[&str]| {
        let copy = directory(&[]);
        for name in suffixes
            .iter()
            .map(|suffix| format!("a.example.db{suffix}"))
        {
            fs::copy(live.path().join(&name), copy.path().join(name)).unwrap();
        }
        copy
    };
    let crashed = copy(&["", "-wal", "-shm"]);
    let without_index = copy(&["", "-wal"]);
    drop(server);
    for source in [crashed, without_index, copy(&[""])] {
        let before = files(source.path());
        assert_eq!(Contents::of(source.path()).accounts(), ["ada@a.example"]);
        assert!(
            files(source.path()) == before,
            "{} files were changed",
            before.len()
        );
    }
}

/// `MUTATIONS` sets the number of damaged versions of each file.
#[test]
fn no_mutation_causes_a_panic() {
    let rounds = std::env::var("MUTATIONS").map_or(12, |count| count.parse().unwrap());
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut random = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound.max(1)
    };
    for (case, file) in [
        ("prosody-files", "harbour%2eexample/archive/ada.list"),
        ("prosody-files", "harbour%2eexample/roster/sleeper.dat"),
        (
            "prosody-files",
            "conference%2eharbour%2eexample/config/board.dat",
        ),
        ("prosody-sqlite", "prosody.sqlite"),
        ("prosody-xep0227", "ada@harbour.example.xml"),
        ("ejabberd-sqlite", "harbour.example.sql"),
        ("ejabberd-mnesia", "ejabberd.dump"),
    ] {
        let original = fs::read(unpack(case).path().join(case).join(file)).unwrap();
        let source = directory(&[(file, "")]);
        for _ in 0..rounds {
            let mut bytes = original.clone();
            for _ in 0..=random(original.len() / 200) {
                let at = random(bytes.len());
                let from = random(original.len());
                match random(if file.ends_with("sqlite") { 2 } else { 4 }) {
                    0 => bytes[at] = random(256) as u8,
                    1 => bytes[at] = b"{}[]()<>'\"\\;,.&/\n-9"[random(19)],
                    2 => drop(bytes.drain(at..(at + random(20)).min(bytes.len() - 1))),
                    _ => drop(
                        bytes.splice(at..at, original[from..].iter().take(random(40)).copied()),
                    ),
                }
            }
            bytes.truncate(random(4 * bytes.len()));
            fs::write(source.path().join(file), bytes).unwrap();
            let _ = Contents::with(source.path().to_str().unwrap(), &Options::default());
        }
    }
}
