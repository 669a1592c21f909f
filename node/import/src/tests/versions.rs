//! Forms of data that the archives in `tests/import` lack: other versions, hashes and dialects.

use base64::Engine;

use super::*;

fn base64(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

fn hashes(account: &Account) -> Vec<ScramHash> {
    account
        .credentials
        .iter()
        .flat_map(|it| &it.scram)
        .map(|keys| keys.hash)
        .collect()
}

fn password(account: &Account) -> Option<&str> {
    account.credentials.as_ref()?.password.as_deref()
}

#[test]
fn prosody_13_and_old_stores() {
    let source = directory(&[
        ("a%2eexample/accounts/ada.dat", r#"return { password = "p\119\x21"; disabled = true; created = 5 };"#),
        ("a%2eexample/archive/ada.lidx", "\0\0\0"),
        ("a%2eexample/account_roles/ada.dat", "return {};"),
        ("a%2eexample/roster/ada.dat", r#"return { ["pending"] = { ["bo@b.example"] = true } };"#),
        (
            "a%2eexample/archive/ada.list",
            "\n\nitem({ name = 'message', key = 'k', when = 7.25, attr = { ['urn:x\\001a'] = '<' }, [1] = 'hi' });\n\n",
        ),
        ("a%2eexample/group_info/crew.dat", "return { name = 'Crew' };"),
        ("a%2eexample/groups/crew.dat", "return { ada = true };"),
        ("a%2eexample/pep_notes/ada.list", "item({ name = 'note', key = 'n', attr = {} });"),
        (
            "rooms%2ea%2eexample/config/hall.dat",
            "return { _data = {}; _affiliations = { ['ada@a.example'] = 'owner' }; jid = 'hall@rooms.a.example';
             _affiliation_data = { ['ada@a.example'] = { reserved_nickname = 'Ada' } } };",
        ),
        ("http_upload/random/a.png", "image"),
    ]);
    let contents = Contents::of(source.path());
    contents.assert_skipped(&["store account_roles", "configuration of node notes"]);
    let ada = contents.account("ada@a.example").unwrap();
    assert_eq!(
        (password(ada), ada.is_disabled, ada.created),
        (Some("pw!"), true, Some(5_000_000))
    );
    assert!(ada.roster.is_empty() && ada.requests[0].from == "bo@b.example");
    let message = all!(contents, Archived)[0];
    assert_eq!(
        (message.time, &*message.xml),
        (
            7_250_000,
            "<message xmlns:ns0='urn:x' ns0:a='&lt;'>hi</message>"
        )
    );
    assert_eq!(
        contents.node("ada@a.example", "notes")["access_model"],
        "whitelist"
    );
    assert_eq!(all!(contents, Group)[0].members, ["ada@a.example"]);
    let room = all!(contents, Room)[0];
    assert!(
        room.affiliations.len() == 1 && room.nicknames == [("ada@a.example".into(), "Ada".into())]
    );
    assert_eq!(all!(contents, Upload)[0].url_path, "/upload/random/a.png");
}

#[test]
fn ejabberd_25_in_sql() {
    let sha1 = base64(&[1; 20]);
    let sha512 = base64(&[2; 64]);
    let dump = format!(
        r#"CREATE TABLE users (username text, server_host text, type smallint, password text, serverkey text, salt text,
             iterationcount integer, PRIMARY KEY (server_host, username, type));
        INSERT INTO users VALUES ('ada', 'a.example', 2, '{sha1}', '{sha1}', 'c2FsdA==', 4096),
          ('ada', 'a.example', 4, 'sha512:{sha512}', '{sha512}', 'c2FsdA==', 4096),
          ('ada', 'b.example', 1, unistr('it''s\u000a\\'), '', '', 0);
        insert into private_storage(username, server_host, namespace, data)
          values ('ada', 'b.example', 'jabber:ejabberd:banned', E'<banned a=\'b\'/>') ON CONFLICT DO NOTHING;
        CREATE TABLE archive (username text, server_host text, timestamp bigint, peer text, xml text, nick text, origin_id text);
        INSERT INTO archive VALUES ('ada', 'a.example', 9, '', '<message/>', NULL, 'o');
        INSERT INTO archive VALUES ('ada', 'a.example', 10, '', X'0105ff', NULL, 'o');
        INSERT INTO archive VALUES ('hall@rooms.a.example', 'a.example', 11, 'ada@a.example/r', '<message from="ada@a.example/r"><x
          xmlns="http://jabber.org/protocol/muc#user"><item jid="ada@a.example"/></x></message>', 'A''da', '');
        INSERT INTO archive VALUES ('ada', 'a.example', 8, '', '<message/>', NULL, 'o');
        INSERT INTO mix_pam (username) VALUES ('ada');"#
    );
    let contents = Contents::of(directory(&[("dump", &dump)]).path());
    contents.assert_skipped(&["compress_xml", "table mix_pam"]);
    assert_eq!(
        hashes(contents.account("ada@a.example").unwrap()),
        [ScramHash::Sha1, ScramHash::Sha512]
    );
    let banned = contents.account("ada@b.example").unwrap();
    assert!(
        banned.is_disabled && banned.private.is_empty() && password(banned) == Some("it's\n\\")
    );
    assert_eq!(contents.ids(), ["8", "9", "11"]);
    let in_room = all!(contents, Archived)[2];
    assert_eq!(
        in_room.xml,
        "<message xmlns='jabber:client' from='hall@rooms.a.example/A&apos;da'/>"
    );
    assert_eq!(in_room.peer.as_deref(), Some("ada@a.example/r"));
}

#[test]
fn ejabberd_25_in_mnesia() {
    let key = base64(&[3; 32]);
    let dump = format!(
        r#"%% A comment.
{{tables,[{{vcard,[{{attributes,[us,new,vcard]}}]}}]}}.
{{passwd,{{<<"ada">>,<<"a.example">>,sha256}},{{scram,<<"{key}">>,<<"{key}">>,<<"c2FsdA==">>,sha256,4096}}}}.
{{passwd,{{<<"ada">>,<<"a.example">>,plain}},<<"zoë\e"/utf8>>}}.
{{vcard,{{<<"ada">>,<<"a.example">>}},#{{a => 1.5e3,'B' => <0.1.0>}},{{xmlel,<<"vCard">>,[],[]}}}}.
{{muc_registered,{{{{<<"ada">>,<<"a.example">>}},<<"rooms.a.example">>}},<<"Ada">>}}.
{{muc_room,{{<<"hall">>,<<"rooms.a.example">>}},[{{password,<<"unused">>}},{{subject,<<"Hi">>}},
    {{subject_author,{{<<"Ada">>,{{jid}}}}}},{{affiliations,[{{{{<<"ada">>,<<"a.example">>,<<>>}},owner}}]}}]}}.
{{oauth_token,<<"secret">>}}.
"#
    );
    let contents = Contents::of(directory(&[("dump", &dump)]).path());
    contents.assert_skipped(&["table oauth_token", "nicknames for a whole service"]);
    let ada = contents.account("ada@a.example").unwrap();
    assert_eq!(
        (password(ada), hashes(ada)),
        (Some("zoë\u{1b}"), vec![ScramHash::Sha256])
    );
    assert_eq!(ada.vcard.as_deref(), Some("<vCard/>"));
    let room = all!(contents, Room)[0];
    assert_eq!(room.subject.as_ref().unwrap().nick.as_deref(), Some("Ada"));
    assert!(room.nicknames.len() == 1 && !room.config.contains_key("muc#roomconfig_roomsecret"));
}

#[test]
fn xep_0227_with_prefixes_comments_and_included_users() {
    let source = directory(&[
        (
            "main.xml",
            "<!-- An export. --><p:server-data xmlns:p='urn:xmpp:pie:0' xmlns:xi='http://www.w3.org/2001/XInclude'>
             <p:host jid='a.example'><xi:include href='users/a%20da.xml'/><p:user name='empty'/></p:host></p:server-data>",
        ),
        (
            "users/a da.xml",
            "<user xmlns='urn:xmpp:pie:0' xmlns:v='vcard-temp' name='ada' password='p&#x26;w'>
             <v:vCard><v:FN><![CDATA[<Ada>]]></v:FN></v:vCard><other xmlns='urn:x'/>
             <offline-messages><message><delay xmlns='urn:xmpp:delay' stamp='1970-01-01T01:00:01+01:00'/><body/></message>
             </offline-messages></user>",
        ),
    ]);
    let contents = Contents::of(source.path());
    contents.assert_skipped(&["<other xmlns='urn:x'>"]);
    assert_eq!(contents.accounts(), ["ada@a.example", "empty@a.example"]);
    let ada = contents.account("ada@a.example").unwrap();
    assert_eq!(password(ada), Some("p&w"));
    assert_eq!(
        ada.vcard.as_deref(),
        Some("<vCard xmlns='vcard-temp'><FN>&lt;Ada&gt;</FN></vCard>")
    );
    let offline = all!(contents, Offline)[0];
    assert_eq!(
        (offline.time, &*offline.xml),
        (
            Some(1_000_000),
            "<message xmlns='jabber:client'><body/></message>"
        )
    );
}

/// Each pair of lines has a message, and its encoding by ejabberd 23.01. Together they use each code.
#[test]
fn ejabberd_with_compressed_messages() {
    let text = fs::read_to_string(data("ejabberd-compressed.txt")).unwrap();
    let lines = Vec::from_iter(text.lines());
    let (pairs, _) = lines.as_chunks::<2>();
    let row = |time: usize, hex: &str| {
        format!(
            "INSERT INTO archive (username, timestamp, peer, xml) VALUES ('ada', {time}, 'bo@b.example/r', X'{hex}');\n"
        )
    };

    let whole = pairs.iter().zip(0..).map(|([_, hex], time)| row(time, hex));
    let contents = Contents::of(directory(&[("a.example.sql", &String::from_iter(whole))]).path());
    let canonical = |xml: &str| Element::parse(xml).map(|it| digest(&it.to_xml()));
    assert_eq!(
        Vec::from_iter(all!(contents, Archived).iter().map(|it| canonical(&it.xml))),
        Vec::from_iter(pairs.iter().map(|[xml, _]| canonical(xml)))
    );
    assert_eq!(contents.ids(), ["0", "1", "2", "3"]);

    let hex = pairs[0][1];
    let cut = (2..hex.len()).step_by(2).map(|end| row(end, &hex[..end]));
    let deep = row(0, &format!("01{}", "0602".repeat(100_000)));
    let dump = String::from_iter(cut) + &deep;
    let contents = Contents::of(directory(&[("a.example.sql", &dump)]).path());
    assert_eq!(
        (contents.ids().len(), contents.skipped().len()),
        (0, hex.len() / 2)
    );
}

#[test]
fn only_a_logout_is_a_last_seen_time() {
    let is_seen = |files: &[(&str, &str)]| {
        let contents = Contents::of(directory(files).path());
        let account = contents.account("ada@a.example").unwrap();
        account.last_seen.is_some()
    };

    for (document, expected) in [
        ("login = { timestamp = 1700000000 }", false),
        ("logout = { timestamp = 1700000000 }", true),
        ("event = 'login'; timestamp = 1700000000", false),
        ("event = 'logout'; timestamp = 1700000000", true),
    ] {
        let text = format!("return {{ {document} }};");
        let files = [
            (
                "a%2eexample/accounts/ada.dat",
                "return { password = 'pw' };",
            ),
            ("a%2eexample/lastlog2/ada.dat", &text),
        ];
        assert_eq!(is_seen(&files), expected, "{document}");
    }

    for (status, expected) in [("Registered but didn't login", false), ("asleep", true)] {
        let key = r#"{<<"ada">>,<<"a.example">>}"#;
        let dump = format!(
            "{{tables,[]}}.\n{{passwd,{key},<<\"pw\">>}}.\n{{last_activity,{key},1700000000,<<\"{status}\">>}}.\n"
        );
        assert_eq!(is_seen(&[("dump", &dump)]), expected, "{status}");
    }
}
