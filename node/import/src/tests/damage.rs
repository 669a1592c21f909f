//! Whose data the readers say that a skipped record may belong to.

use std::os::unix::fs::symlink;

use super::*;

const ADA: &str = "ada@a.example";

/// The damage of each report, without the remarks about what a format cannot have.
fn damage_in(source: &TempDir) -> Vec<Damage> {
    let contents = Contents::of(source.path());
    all!(contents, Skipped)
        .into_iter()
        .filter(|it| !it.what.starts_with("any "))
        .map(|it| it.damage.clone())
        .collect()
}

#[track_caller]
fn assert_damage(file: &str, text: &str, expected: Damage) {
    let source = directory(&[(file, text)]);
    assert_eq!(damage_in(&source), [expected], "{file}: {text}");
}

#[test]
fn a_bad_file_of_prosody_protects_its_owner() {
    let (document, entry) = ("return f()", "item({\n\tname = 'message';\n});\n");
    let account = ("a%2eexample/accounts/bo.dat", "return { password = 'pw' };");
    for (file, text, expected) in [
        ("roster/ada.dat", document, Damage::of(ADA)),
        ("privacy/ada.dat", document, Damage::of(ADA)),
        ("pep_nickname/ada.list", entry, Damage::of(ADA)),
        ("pubsub_nodes/news.dat", document, Damage::of("a.example")),
        ("archive/ada.list", entry, Damage::lost(ADA)),
        ("tombstones.dat", document, Damage::lost("a.example")),
        ("other/ada.dat", document, Damage::None),
    ] {
        let source = directory(&[account, (&format!("a%2eexample/{file}"), text)]);
        assert_eq!(damage_in(&source), [expected], "{file}");
    }

    for (link, expected) in [
        ("a%2eexample/accounts/ada.dat", Damage::of(ADA)),
        ("a%2eexample/roster", Damage::UnknownOwner),
        ("b%2eexample", Damage::UnknownOwner),
    ] {
        let source = directory(&[account]);
        symlink("missing", source.path().join(link)).unwrap();
        assert_eq!(damage_in(&source), [expected], "{link}");
    }
}

#[test]
fn a_bad_row_protects_its_user_or_everybody() {
    let user = "INSERT INTO users (username, password) VALUES ('bo', 'pw');";
    for (row, expected) in [
        ("last (username) VALUES ('ada')", Damage::of("ada")),
        ("last (username) VALUES ('ada', 1)", Damage::Unknown),
        (
            "pubsub_node_option (name) VALUES ('x')",
            Damage::UnknownOwner,
        ),
        ("archive (username) VALUES ('ada')", Damage::archive("ada")),
        ("archive (username) VALUES ('ada', 1)", Damage::archive("")),
    ] {
        let dump = format!("{user}\nINSERT INTO {row};\n");
        assert_damage("a.example.sql", &dump, expected);
    }
}

#[test]
fn a_bad_term_protects_its_owner_or_everybody() {
    let key = r#"{<<"ada">>,<<"a.example">>}"#;
    for (table, key, expected) in [
        ("roster", key, Damage::of(ADA)),
        ("roster", "1", Damage::Unknown),
        ("archive_msg", key, Damage::archive(ADA)),
    ] {
        let dump = format!("{{tables,[]}}.\n{{{table},{key}}}.\n");
        assert_damage("dump", &dump, expected);
    }
}

#[test]
fn a_bad_element_protects_its_owner_or_everybody() {
    let host = "<server-data><host jid='a.example'>";
    let user = |content: &str| format!("<user name='ada'>{content}</user>");
    for (content, expected) in [
        (user("<presence type='subscribe'/>"), Damage::of(ADA)),
        (user("<archive><result/></archive>"), Damage::lost(ADA)),
        ("<user/>".to_owned(), Damage::UnknownOwner),
        ("<extension/>".to_owned(), Damage::None),
        (format!("<extension>{}", user("")), Damage::Unknown),
        ("<usr name='ada'></user>".to_owned(), Damage::Unknown),
        (
            user("<query xmlns='jabber:iq:roster'><item/></query>"),
            Damage::of(ADA),
        ),
        (
            user("<blocklist xmlns='urn:xmpp:blocking'><item/></blocklist>"),
            Damage::of(ADA),
        ),
    ] {
        let export = format!("{host}{content}</host></server-data>");
        assert_damage("a.xml", &export, expected);
    }
    assert_damage("a.xml", host, Damage::Unknown);
}

#[test]
fn a_privacy_rule_is_lost_if_it_has_kept_somebody_out() {
    let lost = || Damage::lost(ADA);
    for (subject, action, kind, expected) in [
        ("type='subscription' value='none'", "deny", "", lost()),
        (
            "type='jid' value='eve@b.example'",
            "deny",
            "<message/>",
            lost(),
        ),
        (
            "type='jid' value='bo@b.example'",
            "deny",
            "<presence-out/>",
            lost(),
        ),
        (
            "type='jid' value='eve@b.example'",
            "deny",
            "<presence-out/>",
            Damage::None,
        ),
        (
            "type='jid' value='eve@b.example'",
            "allow",
            "",
            Damage::None,
        ),
    ] {
        let export = format!(
            "<server-data><host jid='a.example'><user name='ada'>
             <query xmlns='jabber:iq:roster'><item jid='bo@b.example' subscription='from'/></query>
             <query xmlns='jabber:iq:privacy'><default name='l'/><list name='l'>
             <item order='1' {subject} action='{action}'>{kind}</item></list></query></user></host></server-data>"
        );
        assert_damage("a.xml", &export, expected);
    }
}
