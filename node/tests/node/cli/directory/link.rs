//! A local account moves to the directory and back.

use muster_dev::slapd;

use super::{Company, between, request_token};

const BIND: &str = "<bind xmlns='urn:xmpp:bind:0'/>";
const NURSE: &str = "nurse@capulet.lit";

#[test]
#[ignore = "needs slapd: make test-all"]
fn a_linked_account_keeps_its_data_and_loses_its_old_access() {
    let company = Company::start("");
    let says = |command: &str| company.scene.says(&Vec::from_iter(command.split(' ')), "");
    let roster = |password: &str| {
        let mut client = company.plain("nurse", password, BIND).0;
        client.ask(
            "<iq type='get' id='r'><query xmlns='jabber:iq:roster'/></iq>",
            &["</query>"],
        )
    };
    company
        .slapd
        .modify(0, &slapd::group("House", &["nurse", "juliet"]))
        .unwrap();
    company
        .scene
        .says(&["user", "add", "robot@capulet.lit"], "beep\n");
    let (mut nurse, answer) = company.plain("nurse", "well a day", &(request_token() + BIND));
    let contact = "<query xmlns='jabber:iq:roster'><item jid='peter@verona.lit'/></query>";
    nurse.ask(
        &format!("<iq type='set' id='c'>{contact}</iq>"),
        &["type='result'"],
    );

    assert!(says("user link --to ldap --dry-run nurse@capulet.lit").contains("1 would be linked"));
    company.expect("nurse", "well a day", "success");
    for arguments in [["ldap", "robot@capulet.lit"], ["http", "--all"]] {
        let (code, why) = company
            .scene
            .refuses(&[&["user", "link", "--to"][..], &arguments].concat(), "");
        assert!(code == 1 && why.contains("cannot be linked"), "{why}");
    }
    let report = says("user link --to ldap --all");
    assert!(
        report.contains("skipped") && report.contains("1 linked"),
        "{report}"
    );
    company.expect("robot", "beep", "success");
    nurse.ask("", &["<not-authorized"]);
    company.expect("nurse", "well a day", "not-authorized");
    assert!(
        company
            .token("nurse", between(&answer, "token='", "'"), "")
            .1
            .contains("<failure")
    );
    assert!(says("user link --to ldap nurse@capulet.lit").contains("unchanged"));
    assert!(says("directory sync").contains("3 with access"));
    let answer = company.plain("nurse", "impostor", &request_token()).1;
    for contacts in [roster("impostor"), says("archive export nurse@capulet.lit")] {
        assert!(
            contacts.contains("peter@verona.lit") && contacts.contains("juliet@capulet.lit"),
            "{contacts}"
        );
        assert!(
            !contacts.contains("nonce") && !contacts.contains("\\n"),
            "{contacts}"
        );
    }

    assert!(says("user link --to local nurse@capulet.lit").contains("needs a new password"));
    assert!(
        company
            .token("nurse", between(&answer, "token='", "'"), "")
            .1
            .contains("<failure")
    );
    assert!(says("directory sync").contains("2 with access"));
    company.expect("nurse", "impostor", "not-authorized");
    company.expect("nurse", "well a day", "not-authorized");
    company
        .scene
        .says(&["user", "password", NURSE], "anon, anon\n");
    assert!(roster("anon, anon").contains("peter@verona.lit"));
    assert!(!says("archive export nurse@capulet.lit").contains("juliet@capulet.lit"));
}
