//! One account logs in by its password and by a JWT, as with ejabberd's `auth_method: [jwt, sql]`.

use super::*;

const JULIET: &str = "juliet@capulet.lit";
/// It has the three parts of a JWT.
const PASSWORD: &str = "ewok.and.me";

/// A node with the local account `juliet`, and the key in a file as ejabberd has it.
fn start(settings: &str) -> Server {
    let scene = scene();
    scene.edit("[admin]", "[admin]\nsocket = \"socket\"");
    let key = serde_json::json!({"kty": "oct", "k": URL_SAFE_NO_PAD.encode(SECRET)});
    make_private(scene.file("secret.jwk", &format!("{key:#}")));
    scene.says(&["user", "add", JULIET], PASSWORD);

    let table = "[domain.accounts.jwt]\nsecret_file = \"secret.jwk\"\nlocal_accounts = true\n";
    Server::start(scene, &format!("{table}{settings}"))
}

/// A token with only the claims `jid` and `exp`.
fn undated(user: &str) -> String {
    sign(&format!(r#""jid":"{user}@capulet.lit""#), SECRET)
}

/// A token of Juliet that is issued this many seconds from now.
fn dated(seconds: u64) -> String {
    let issued = muster_actors::now().0 / 1_000 + seconds;
    sign(&format!(r#""jid":"{JULIET}","iat":{issued}"#), SECRET)
}

#[test]
#[ignore = "slow: make test-all"]
fn one_account_accepts_its_password_and_a_token_for_ejabberd() {
    let server = start("scram = true\n");
    let token = undated("juliet");

    server.plain("juliet", PASSWORD, BIND, "bound");
    let (mut app, _) = server.plain("juliet", &token, BIND, "bound");
    let (_, challenge) = server.authenticate("SCRAM-SHA-1", b"n,,n=juliet,r=r", "");
    assert!(challenge.contains("<challenge"), "{challenge}");
    assert!(server.accepts_password("juliet", PASSWORD));
    assert!(!server.accepts_password("juliet", &token));

    let change = "<username>juliet</username><password>a new password</password>";
    assert!(register(&mut app, change).contains("type='result'"));
    server.plain("juliet", PASSWORD, "", "not-authorized");
    server.plain("juliet", "a new password", "", "success");
    server.plain("juliet", &token, "", "success");

    server.plain("romeo", &undated("romeo"), BIND, "bound");
    server.plain("juliet", &undated("romeo"), "", "not-authorized");
    server.plain(
        "juliet",
        &jwt("juliet", "another secret"),
        "",
        "not-authorized",
    );
    server.plain("nurse", &undated("nurse"), "", "not-authorized");
    server.scene.says(&["user", "disable", JULIET], "");
    server.plain("juliet", &token, "", "account-disabled");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_revocation_ends_older_tokens_also_during_their_login() {
    let server = start("");
    let old = dated(0);
    let (mut unbound, _) = server.plain("juliet", &old, "", "success");

    server.scene.says(&["user", "revoke", JULIET, "--yes"], "");

    let bind = "<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>";
    unbound.ask(bind, &["<not-authorized"]);
    server.plain("juliet", &old, "", "not-authorized");
    server.plain("juliet", &undated("juliet"), "", "not-authorized");
    server.plain("juliet", &dated(1), BIND, "bound");
    server.plain("juliet", PASSWORD, BIND, "bound");
}

#[test]
#[ignore = "slow: make test-all"]
fn the_next_holder_of_a_name_is_safe_from_older_tokens() {
    let server = start("");
    let old = dated(0);
    server.plain("juliet", &old, "", "success");

    server.scene.says(&["user", "remove", JULIET, "--yes"], "");
    server.plain("juliet", &old, "", "not-authorized");
    server
        .scene
        .says(&["user", "add", JULIET], "her successor's password");

    server.plain("juliet", &old, "", "not-authorized");
    server.plain("juliet", &undated("juliet"), "", "not-authorized");
    server.plain("juliet", &dated(1), BIND, "bound");
}
