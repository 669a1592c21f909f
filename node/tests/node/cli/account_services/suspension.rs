//! A disabled account keeps its credentials and its subject, and only the revocation of all access
//! erases credentials.

use super::*;

const REASON: &str = "Pay <invoice> 7 & return";
const ESCAPED_REASON: &str = "Pay &lt;invoice&gt; 7 &amp; return";

fn start(table: &str) -> Server {
    let scene = scene();
    scene.edit("[admin]", "[admin]\nsocket = \"socket\"");
    Server::start(scene, table)
}

#[test]
#[ignore = "slow: make test-all"]
fn the_apps_of_a_disabled_account_work_again_unless_their_access_is_revoked() {
    const NURSE: &str = "nurse@capulet.lit";
    const PASSWORD: &str = "well a day";
    let server = start("");
    let (cookie, csrf) = server.open_account_page("nurse", PASSWORD);
    let create = |cookie: &str, csrf: &str, name: &str| {
        server.submit(
            cookie,
            &[("action", "create"), ("csrf", csrf), ("name", name)],
        )
    };
    let phone = format!(
        "device-{}",
        between(&create(&cookie, &csrf, "phone").1, ">device-", "<")
    );
    let (mut client, token) = server.plain("nurse", PASSWORD, &(request_token() + BIND), "bound");
    let account_page = |password: &str| {
        server.submit(
            "",
            &[
                ("action", "login"),
                ("jid", "nurse"),
                ("password", password),
            ],
        )
    };

    server
        .scene
        .says(&["user", "disable", NURSE, "--reason", REASON], "");
    let end = client.ask("", &["</stream:error>"]);
    assert!(
        end.contains("<policy-violation") && end.contains(ESCAPED_REASON),
        "{end}"
    );
    for password in [PASSWORD, &phone] {
        let (_, answer) = server.plain("nurse", password, "", "account-disabled");
        assert!(answer.contains(ESCAPED_REASON), "{answer}");
    }
    assert!(!server.accepts_token("nurse", &token));
    assert_eq!(create(&cookie, &csrf, "late").0, 401);
    let (status, page) = account_page(PASSWORD);
    assert!(status == 403 && page.contains(ESCAPED_REASON), "{page}");
    let dashboard = serde_json::json!({ "jid": "nurse", "password": PASSWORD });
    let mut refusal = server.post("/api/v1/session").send_json(dashboard).unwrap();
    assert!(
        refusal.status() == 403
            && refusal
                .body_mut()
                .read_to_string()
                .unwrap()
                .contains(REASON)
    );
    assert!(
        server
            .scene
            .says(&["user", "show", NURSE], "")
            .contains(REASON)
    );

    // A stranger learns nothing.
    assert!(
        !server
            .plain("nurse", "a guess", "", "not-authorized")
            .1
            .contains("<text")
    );
    let (status, page) = account_page("a guess");
    assert!(status == 401 && !page.contains("invoice"), "{page}");

    server.scene.says(&["user", "enable", NURSE], "");
    let (mut client, _) = server.plain("nurse", &phone, BIND, "bound");
    assert!(server.accepts_token("nurse", &token));
    assert!(
        !server
            .scene
            .says(&["user", "show", NURSE], "")
            .contains(REASON)
    );

    let (cookie, csrf) = server.open_account_page_with_devices(PASSWORD);
    server.scene.says(&["user", "revoke", NURSE], "");
    client.ask("", &["<not-authorized"]);
    server.plain("nurse", &phone, "", "not-authorized");
    assert!(!server.accepts_token("nurse", &token));
    assert_eq!(create(&cookie, &csrf, "late").0, 401);
    server.plain("nurse", PASSWORD, BIND, "bound");
}

impl Server {
    /// Logs the nurse in to the account page. Returns the cookie and the token of its forms.
    fn open_account_page_with_devices(&self, password: &str) -> (String, String) {
        let login = [
            ("action", "login"),
            ("jid", "nurse"),
            ("password", password),
        ];
        let response = self.post("/account").send_form(login).unwrap();
        let cookie =
            between(response.headers()["set-cookie"].to_str().unwrap(), "", ";").to_owned();

        let (_, page) = self.submit(&cookie, &[("action", "logout"), ("csrf", "forged")]);
        (
            cookie,
            between(&page, "name=\"csrf\" value=\"", "\"").to_owned(),
        )
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn another_person_with_the_same_name_never_gets_the_account() {
    const JULIET: &str = "juliet@capulet.lit";
    let server = start("[domain.accounts.jwt]\nsecret_file = \"secret\"\n");
    let [owner, namesake] =
        [1, 2].map(|subject| sign(&format!(r#""jid":"juliet","sub":{subject}"#), SECRET));
    server.plain("juliet", &owner, "", "success");

    for (command, answer_to_owner) in [
        (
            &["user", "disable", JULIET, "--reason", REASON][..],
            "account-disabled",
        ),
        (&["user", "enable", JULIET][..], "success"),
        (&["user", "revoke", JULIET][..], "success"),
    ] {
        server.scene.says(command, "");
        assert!(
            !server
                .plain("juliet", &namesake, "", "not-authorized")
                .1
                .contains("invoice")
        );
        let (_, answer) = server.plain("juliet", &owner, "", answer_to_owner);
        assert_eq!(
            answer.contains(ESCAPED_REASON),
            answer_to_owner != "success",
            "{answer}"
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn all_accounts_of_a_suspended_domain_lose_their_access_by_the_commands_of_the_manual() {
    const PRINCE: &str = "prince@verona.example";
    let server = start("");
    server.scene.says(&["domain", "add", "verona.example"], "");
    server
        .scene
        .says(&["user", "add", PRINCE], "rebellious subjects\n");
    let (cookie, csrf) = server.open_account_page(PRINCE, "rebellious subjects");
    server.submit(
        &cookie,
        &[("action", "create"), ("csrf", &csrf), ("name", "phone")],
    );
    let login = [
        ("action", "login"),
        ("jid", PRINCE),
        ("password", "rebellious subjects"),
    ];

    server.scene.says(
        &["domain", "suspend", "verona.example", "--reason", REASON],
        "",
    );
    assert!(
        server
            .scene
            .says(&["domain", "show", "verona.example"], "")
            .contains(REASON)
    );
    assert!(server.submit("", &login).1.contains(ESCAPED_REASON));
    for account in server
        .scene
        .says(&["user", "list", "--domain", "verona.example"], "")
        .lines()
    {
        server.scene.says(&["user", "revoke", "--yes", account], "");
    }

    server
        .scene
        .says(&["domain", "resume", "verona.example"], "");
    // This requires a page without device passwords.
    server.open_account_page(PRINCE, "rebellious subjects");
}
