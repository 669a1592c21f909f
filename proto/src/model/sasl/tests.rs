//! Exchanges with a small client, and the vectors of the RFCs.

mod bearer;
mod device_passwords;

use base64::{Engine, engine::general_purpose::STANDARD};

use super::*;
use crate::store::StoreError;
use crate::stream::TlsInfo;

const DOMAIN: &str = "capulet.lit";

fn at(nonce: &str) -> SaslContext {
    SaslContext {
        guest_prefix: String::new(),
        domain: DOMAIN.to_owned(),
        tls: None,
        binding_offered: false,
        offer: String::new(),
        client: None,
        nonce: nonce.to_owned(),
        secret: [3; 32],
        iterations: ITERATIONS,
        provider: Default::default(),
        now: Default::default(),
        imported: Default::default(),
    }
}

fn with_tls(identities: &[&str]) -> SaslContext {
    let tls_info = TlsInfo {
        exporter: Some(vec![1; 32]),
        unique: None,
        server_end_point: Some(vec![2; 32]),
        client_identities: identities
            .iter()
            .map(|name| jid::BareJid::new(name).unwrap())
            .collect(),
        server_names: vec![],
    };
    SaslContext {
        tls: Some(tls_info),
        binding_offered: true,
        ..at("server")
    }
}

fn scram(hash: Hash, bound: bool) -> Mechanism {
    Mechanism::Scram { hash, bound }
}

fn text(step: Step) -> String {
    match step {
        Step::Challenge(data)
        | Step::Success {
            data: Some(data), ..
        } => String::from_utf8(data).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn failure(step: &Step) -> Failure {
    match step {
        Step::Failure(refusal, _) => refusal.failure,
        other => panic!("{other:?}"),
    }
}

/// The server's messages to a client with this user and password.
fn log_in(
    hash: Hash,
    flag: &str,
    binding: &[u8],
    user: &str,
    password: &str,
    stored: Option<Credentials>,
    at: SaslContext,
) -> Step {
    let mechanism = scram(hash, flag.starts_with('p'));
    let header = format!("{flag},,");
    let bare = format!("n={user},r=client");
    let (mut exchange, step) =
        Exchange::start(mechanism, Some(format!("{header}{bare}").as_bytes()), at);
    let step = if matches!(step, Step::Lookup(_)) {
        exchange.handle_credentials(Ok(stored))
    } else {
        step
    };
    let Step::Challenge(challenge) = step else {
        return step;
    };
    let first = String::from_utf8(challenge).unwrap();
    let mut parts = first.split(',').map(|part| &part[2..]);
    let nonce = parts.next().unwrap();
    let salt = parts.next().unwrap();
    let rounds = parts.next().unwrap();
    let salt = STANDARD.decode(salt).unwrap();
    let salted = hash.pbkdf2(
        prepare(password).unwrap().as_bytes(),
        &salt,
        rounds.parse().unwrap(),
    );
    let key = hash.hmac(&salted, b"Client Key");
    let channel = STANDARD.encode([header.as_bytes(), binding].concat());
    let last = format!("c={channel},r={nonce}");
    let signature = hash.hmac(
        &hash.digest(&key),
        format!("{bare},{first},{last}").as_bytes(),
    );
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    exchange.respond(format!("{last},p={}", STANDARD.encode(proof)).as_bytes())
}

fn juliet() -> Option<Credentials> {
    Some(Credentials::derive("r0m30", std::array::from_fn(|at| at as u8), 16).unwrap())
}

#[test]
fn the_vectors_of_the_rfcs_hold() {
    let vectors = [
        // RFC 5802 §5.
        (
            Hash::Sha1,
            "fyko+d2lbbFgONRv9qkxdawL",
            "3rfcNHYJY1ZVvWVs7j",
            "QSXCR+Q6sek8bf92",
            "v0X8v3Bz2T0CJGbJQyF0X+HI4Ts=",
            "rmF9pqV8S7suAoZWja4dJRkFsKQ=",
        ),
        // RFC 7677 §3.
        (
            Hash::Sha256,
            "rOprNGfwEbeRWgbNEkqO",
            "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0",
            "W22ZaJ0SNY7soEsUEjb6gQ==",
            "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ),
    ];
    for (hash, client, server, salt, proof, signature) in vectors {
        let keys = Keys::derive(hash, b"pencil", &STANDARD.decode(salt).unwrap(), 4096);
        let stored = Credentials {
            sha1: Some(keys.clone()),
            sha256: Some(keys),
            ..Credentials::default()
        };
        let first = format!("n,,n=user,r={client}");
        let (mut exchange, step) =
            Exchange::start(scram(hash, false), Some(first.as_bytes()), at(server));
        assert!(matches!(step, Step::Lookup(account) if account.as_str() == "user@capulet.lit"));
        assert_eq!(
            text(exchange.handle_credentials(Ok(Some(stored)))),
            format!("r={client}{server},s={salt},i=4096")
        );
        let last = format!("c=biws,r={client}{server},p={proof}");
        assert_eq!(
            text(exchange.respond(last.as_bytes())),
            format!("v={signature}")
        );
    }
}

#[test]
fn a_right_password_is_right_with_every_hash_and_binding() {
    for hash in [Hash::Sha1, Hash::Sha256, Hash::Sha512] {
        for (flag, binding, at) in [
            ("n", vec![], at("server")),
            ("y", vec![], at("server")),
            ("n", vec![], with_tls(&[])),
            ("p=tls-exporter", vec![1; 32], with_tls(&[])),
            ("p=tls-server-end-point", vec![2; 32], with_tls(&[])),
        ] {
            let right = log_in(
                hash,
                flag,
                &binding,
                "juliet",
                "r0m30",
                juliet(),
                at.clone(),
            );
            assert!(
                matches!(
                    right,
                    Step::Success {
                        data: Some(_),
                        anonymous: false,
                        ..
                    }
                ),
                "{flag} {right:?}"
            );
            let wrong = log_in(hash, flag, &binding, "juliet", "paris", juliet(), at);
            assert_eq!(failure(&wrong), Failure::NotAuthorized);
        }
    }
}

#[test]
fn a_man_in_the_middle_is_detected() {
    let other = log_in(
        Hash::Sha256,
        "p=tls-exporter",
        &[9; 32],
        "juliet",
        "r0m30",
        juliet(),
        with_tls(&[]),
    );
    assert_eq!(failure(&other), Failure::NotAuthorized);
    let downgraded = log_in(
        Hash::Sha256,
        "y",
        &[],
        "juliet",
        "r0m30",
        juliet(),
        with_tls(&[]),
    );
    assert_eq!(failure(&downgraded), Failure::NotAuthorized);
    let unknown = log_in(
        Hash::Sha256,
        "p=tls-unique",
        &[1; 32],
        "juliet",
        "r0m30",
        juliet(),
        with_tls(&[]),
    );
    assert_eq!(failure(&unknown), Failure::MalformedRequest);
}

#[test]
fn an_unknown_user_looks_like_a_known_one() {
    let challenge = |user: &str, stored: Option<Credentials>| {
        let first = format!("n,,n={user},r=client");
        let (mut exchange, step) =
            Exchange::start(scram(Hash::Sha1, false), Some(first.as_bytes()), at("s"));
        text(if matches!(step, Step::Lookup(_)) {
            exchange.handle_credentials(Ok(stored))
        } else {
            step
        })
    };
    let known = challenge(
        "juliet",
        Some(Credentials::derive("r0m30", [5; 32], ITERATIONS).unwrap()),
    );
    let unknown = challenge("tybalt", None);
    assert_eq!(known.len(), unknown.len());
    assert_eq!(unknown, challenge("tybalt", None));
    assert_ne!(unknown, challenge("paris", None));
    assert_eq!(
        unknown,
        challenge("TYBALT", None),
        "all spellings of a name are alike"
    );
    // No JID at all.
    assert_eq!(challenge("a@b", None).len(), unknown.len());
    for user in ["tybalt", "a@b"] {
        let step = log_in(Hash::Sha1, "n", &[], user, "r0m30", None, at("s"));
        assert_eq!(failure(&step), Failure::NotAuthorized);
    }
}

#[test]
fn names_and_passwords_are_prepared() {
    let stored = Some(Credentials::derive("pass\u{a0}word\u{ad}", [5; 32], 16).unwrap());
    let step = log_in(
        Hash::Sha256,
        "n",
        &[],
        "jul\u{ad}iet",
        "pass word",
        stored,
        at("s"),
    );
    assert!(
        matches!(step, Step::Success { account, .. } if account.as_str() == "juliet@capulet.lit")
    );
    assert_eq!(
        Credentials::derive("\u{7}", [5; 32], 16),
        Err(PasswordError::Prohibited)
    );
    assert_eq!(
        Credentials::derive("", [5; 32], 16),
        Err(PasswordError::Empty)
    );
}

#[test]
fn names_and_passwords_may_have_emoji_and_any_script() {
    // SASLprep alone refuses the name, because it ends with a digit, and all three passwords.
    for password in ["I am a 🐎", "👩🏽‍💻", "دلربا 1"] {
        let stored = Some(Credentials::derive(password, [5; 32], 16).unwrap());
        let step = log_in(Hash::Sha256, "n", &[], "علی123", password, stored, at("s"));
        assert!(
            matches!(step, Step::Success { account, .. } if account.as_str() == "علی123@capulet.lit")
        );
    }
    // A client that knows SASLprep removes the joiner from the name.
    for name in ["علی‌رضا", "علیرضا"] {
        let (exchange, _) = Exchange::start(
            Mechanism::Plain,
            Some(format!("\0{name}\0x").as_bytes()),
            at("s"),
        );
        assert_eq!(
            exchange.account().map(|account| account.as_str()),
            Some("علیرضا@capulet.lit")
        );
    }
}

#[test]
fn malformed_scram_messages_are_refused() {
    for message in [
        "",
        "n",
        "n,,",
        "n,,n=juliet",
        "n,,r=client",
        "n,,n=,r=c",
        "n,,n=a=b,r=c",
        "n,,n=a=2c,r=c",
        "x,,n=a,r=c",
        "n,b=c,n=a,r=c",
        "n,,m=1,n=a,r=c",
        "n,,n=a,r=",
        "n,,n=a,r=\u{e9}",
        "p=,,n=a,r=c",
        "p=tls-exporter,,n=a,r=c",
    ] {
        let (_, step) =
            Exchange::start(scram(Hash::Sha1, false), Some(message.as_bytes()), at("s"));
        assert_eq!(failure(&step), Failure::MalformedRequest, "{message}");
    }
    for message in [
        "",
        "c=biws",
        "c=biws,r=clients",
        "c=biws,r=clients,p=",
        "c=biws,r=clients,p=AA==",
        "c=!,r=clients,p=AA==",
    ] {
        let (mut exchange, _) = Exchange::start(
            scram(Hash::Sha1, false),
            Some(b"n,,n=juliet,r=client"),
            at("s"),
        );
        exchange.handle_credentials(Ok(juliet()));
        assert_eq!(
            failure(&exchange.respond(message.as_bytes())),
            Failure::MalformedRequest,
            "{message}"
        );
    }
    let (_, step) = Exchange::start(scram(Hash::Sha1, false), Some(b"\xff"), at("s"));
    assert_eq!(failure(&step), Failure::MalformedRequest);
}

#[test]
fn clients_cannot_act_for_other_accounts() {
    for (authzid, is_own) in [
        ("juliet", true),
        ("juliet@capulet.lit/r", true),
        ("romeo", false),
        ("juliet@montague.lit", false),
    ] {
        let message = format!("{authzid}\0juliet\0r0m30");
        let (_, step) = Exchange::start(Mechanism::Plain, Some(message.as_bytes()), at("s"));
        assert_eq!(matches!(step, Step::Lookup(_)), is_own, "{authzid}");
    }
    let (_, step) = Exchange::start(
        scram(Hash::Sha1, false),
        Some(b"n,a=romeo@capulet.lit,n=juliet,r=c"),
        at("s"),
    );
    assert_eq!(failure(&step), Failure::InvalidAuthzid);
    let (_, step) = Exchange::start(
        scram(Hash::Sha1, false),
        Some(b"n,a=juliet@capulet.lit,n=juliet,r=c"),
        at("s"),
    );
    assert!(matches!(step, Step::Lookup(_)));
    let (_, step) = Exchange::start(
        Mechanism::Plain,
        Some(b"romeo@capulet.lit\0juliet\0r0m30"),
        at("s"),
    );
    assert_eq!(failure(&step), Failure::InvalidAuthzid);
}

#[test]
fn a_plain_password_is_derived_and_compared() {
    for (password, stored, right) in [
        ("r0m30", juliet(), true),
        ("paris", juliet(), false),
        ("r0m30", None, false),
    ] {
        let message = format!("\0juliet\0{password}");
        let (mut exchange, step) =
            Exchange::start(Mechanism::Plain, Some(message.as_bytes()), at("s"));
        assert!(matches!(step, Step::Lookup(_)));
        let Step::Derive(derivation) = exchange.handle_credentials(Ok(stored)) else {
            panic!()
        };
        let step = exchange.handle_derived(derivation.run());
        if right {
            assert!(matches!(step, Step::Success { data: None, .. }))
        } else {
            assert_eq!(failure(&step), Failure::NotAuthorized)
        }
    }
    for message in [
        &b"juliet\0r0m30"[..],
        b"\0juliet\0",
        b"\0\0r0m30",
        b"\0a\0b\0c",
        b"",
    ] {
        let (_, step) = Exchange::start(Mechanism::Plain, Some(message), at("s"));
        assert_eq!(failure(&step), Failure::MalformedRequest);
    }
}

#[test]
fn a_certificate_identifies_the_account() {
    let start = |authzid: &str, at: SaslContext| {
        Exchange::start(Mechanism::External, Some(authzid.as_bytes()), at)
    };
    let (mut exchange, step) = start("", with_tls(&["juliet@capulet.lit", "juliet@other.lit"]));
    assert!(matches!(step, Step::Lookup(_)));
    assert!(matches!(
        exchange.handle_credentials(Ok(juliet())),
        Step::Success { .. }
    ));
    let (mut exchange, _) = start(
        "juliet@capulet.lit",
        with_tls(&["nurse@capulet.lit", "juliet@capulet.lit"]),
    );
    assert_eq!(
        failure(&exchange.handle_credentials(Ok(None))),
        Failure::NotAuthorized
    );
    let two = &["juliet@capulet.lit", "nurse@capulet.lit"];
    assert_eq!(
        failure(&start("", with_tls(two)).1),
        Failure::InvalidAuthzid
    );
    assert_eq!(
        failure(&start("romeo@capulet.lit", with_tls(two)).1),
        Failure::InvalidAuthzid
    );
    assert_eq!(
        failure(&start("", with_tls(&["juliet@other.lit"])).1),
        Failure::NotAuthorized
    );
}

#[test]
fn an_unavailable_store_causes_a_temporary_failure() {
    let (mut exchange, _) = Exchange::start(Mechanism::Plain, Some(b"\0juliet\0r0m30"), at("s"));
    let step = exchange.handle_credentials(Err(StoreError::Unavailable("gone".into())));
    assert_eq!(failure(&step), Failure::TemporaryAuthFailure);
}

#[test]
fn a_client_without_an_initial_response_is_challenged() {
    let (mut exchange, step) = Exchange::start(Mechanism::Plain, None, at("s"));
    assert!(matches!(step, Step::Challenge(data) if data.is_empty()));
    assert!(matches!(
        exchange.respond(b"\0juliet\0r0m30"),
        Step::Lookup(_)
    ));
    let (_, step) = Exchange::start(Mechanism::Anonymous, Some(b"trace"), at("aB3/+"));
    assert!(
        matches!(step, Step::Success { account, anonymous: true, .. } if account.as_str() == "guest-ab3@capulet.lit")
    );
}

#[test]
fn stored_credentials_are_text_and_hold_no_password() {
    let stored = juliet().unwrap();
    let text = serde_json::to_string(&stored).unwrap();
    assert!(!text.contains("r0m30") && text.contains("\"iterations\":16"));
    assert_eq!(serde_json::from_str::<Credentials>(&text).unwrap(), stored);
    assert_ne!(
        stored.sha1.as_ref().unwrap().salt,
        stored.sha256.as_ref().unwrap().salt
    );
    assert!(!format!("{stored:?}").contains("stored_key"));
}

#[test]
fn only_the_correct_password_reveals_a_disabled_account() {
    let disabled = juliet().map(|found| Credentials {
        disabled: true,
        ..found
    });
    for (password, why) in [
        ("r0m30", Failure::AccountDisabled),
        ("paris", Failure::NotAuthorized),
    ] {
        let step = log_in(
            Hash::Sha256,
            "n",
            &[],
            "juliet",
            password,
            disabled.clone(),
            at("s"),
        );
        assert_eq!(failure(&step), why);
    }
}
