//! Device passwords in PLAIN, SCRAM and FAST.

use super::*;
use crate::machine::Timestamp;
use crate::sasl::device_passwords::{DevicePassword, Salts, has_form, resource};
use crate::sasl::tokens::{TokenRequest, is_device};

/// Adds a device password, and returns its text.
fn add_device(account: &mut Credentials, seed: u8) -> String {
    let salts = Salts::of("juliet@capulet.lit", account, &[3; 32], 16);
    let (password, device) = DevicePassword::generate("phone", &salts, [seed; 28], Timestamp(0));
    account.devices.push(device);
    password
}

fn plain(password: &str, account: &Credentials) -> (Exchange, Step) {
    let context = SaslContext {
        client: Some("phone".into()),
        ..at("server")
    };
    let message = format!("\0juliet\0{password}");
    let (mut exchange, _) = Exchange::start(Mechanism::Plain, Some(message.as_bytes()), context);
    let step = match exchange.handle_credentials(Ok(Some(account.clone()))) {
        Step::Derive(derivation) => exchange.handle_derived(derivation.run()),
        step => step,
    };
    (exchange, step)
}

fn scram_succeeds(hash: Hash, password: &str, account: &Credentials) -> bool {
    matches!(
        log_in(
            hash,
            "n",
            b"",
            "juliet",
            password,
            Some(account.clone()),
            at("server")
        ),
        Step::Success { .. }
    )
}

#[test]
fn each_password_of_an_account_works_with_each_mechanism_until_it_is_revoked() {
    for mut account in [juliet().unwrap(), Credentials::default()] {
        let first = add_device(&mut account, 1);
        let second = add_device(&mut account, 2);
        assert!(has_form(&first) && !serde_json::to_string(&account).unwrap().contains(&first));
        for hash in Hash::ALL {
            assert!(
                scram_succeeds(hash, &first, &account) && scram_succeeds(hash, &second, &account)
            );
            assert_eq!(scram_succeeds(hash, "r0m30", &account), account.has_keys());
        }
        let (exchange, step) = plain(&first, &account);
        assert!(matches!(step, Step::Success { .. }));
        assert_eq!(exchange.device_password(), Some(&*account.devices[0].id));

        account.devices.remove(0);
        assert!(
            !scram_succeeds(Hash::Sha1, &first, &account)
                && scram_succeeds(Hash::Sha1, &second, &account)
        );
        // The step is not `Verify`, so no directory gets the revoked password.
        assert_eq!(failure(&plain(&first, &account).1), Failure::NotAuthorized);
        account.disabled = true;
        assert_eq!(
            failure(&plain(&second, &account).1),
            Failure::AccountDisabled
        );
        account.devices[0].expires = Some(Timestamp(0));
        assert_eq!(failure(&plain(&second, &account).1), Failure::NotAuthorized);
    }
}

#[test]
fn only_the_main_password_adds_keys_and_device_passwords_survive_that() {
    let mut account = Credentials {
        sha256: None,
        sha512: None,
        ..juliet().unwrap()
    };
    let password = add_device(&mut account, 1);
    assert!(plain(&password, &account).0.take_new_keys().is_none());
    let keys = plain("r0m30", &account).0.take_new_keys().unwrap();
    let completed =
        serde_json::from_slice(&keys.add_to(&serde_json::to_vec(&account).unwrap()).unwrap())
            .unwrap();
    for hash in Hash::ALL {
        assert!(
            scram_succeeds(hash, &password, &completed)
                && scram_succeeds(hash, "r0m30", &completed)
        );
    }
}

#[test]
fn a_fast_token_inherits_its_device_password_and_ends_with_it() {
    let mut account = juliet().unwrap();
    let password = add_device(&mut account, 1);
    let request = TokenRequest {
        request: Some(Mechanism::Token(None)),
        ..TokenRequest::default()
    };
    let (stored, given) =
        plain(&password, &account)
            .0
            .renew_tokens(request, "1".into(), Timestamp(0), 1);
    let message = [
        b"juliet\0".to_vec(),
        Hash::Sha256.hmac(given.unwrap().0.as_bytes(), b"Initiator"),
    ]
    .concat();
    let fast = |account: &Credentials| {
        let context = SaslContext {
            client: Some("phone".into()),
            ..at("server")
        };
        let (mut exchange, _) = Exchange::start(Mechanism::Token(None), Some(&message), context);
        exchange.handle_credentials(Ok(Some(account.clone())));
        let step = exchange.handle_tokens(Ok(stored.clone().flatten()), Timestamp(1));
        matches!(step, Step::Success { .. }).then(|| exchange.device_password().map(str::to_owned))
    };
    assert_eq!(fast(&account), Some(Some(account.devices[0].id.clone())));
    assert_eq!(fast(&juliet().unwrap()), None);
}

#[test]
fn a_resource_names_only_the_device_password_of_its_own_login() {
    let old = "~aaaaaaaa";
    let new = "~bbbbbbbb";
    assert_eq!(
        resource("phone/~aaaaaaaa/fast", Some(new), Some("fast")),
        "phone/~bbbbbbbb/fast"
    );
    assert_eq!(resource("phone/~aaaaaaaa", None, None), "phone");
    assert_eq!(
        (
            resource("", None, Some("fast")),
            resource("/a//~b/", None, None)
        ),
        ("fast".into(), "/a//~b/".into())
    );
    assert!(is_device("phone/~bbbbbbbb/fast", new) && !is_device("phone/~bbbbbbbb/fast", old));
}

#[test]
fn a_device_password_gets_a_challenge_while_the_source_of_the_keys_is_unavailable() {
    let mut account = Credentials::default().mirroring(&External::new(Source::Ldap, "1"));
    add_device(&mut account, 1);
    let mut context = at("server");
    context.provider.has_sources = true;
    let (mut exchange, _) = Exchange::start(
        scram(Hash::Sha1, false),
        Some(b"n,,n=juliet,r=client"),
        context,
    );
    assert!(matches!(
        exchange.handle_credentials(Ok(Some(account.clone()))),
        Step::FetchKeys(_)
    ));
    exchange.handle_verified(Err(Failure::TemporaryAuthFailure.into()));
    let challenge = text(exchange.handle_verifier(None));
    assert!(
        challenge.contains(&STANDARD.encode(&account.devices[0].keys(Hash::Sha1).unwrap().salt))
    );
    // Any other password may be the right one.
    let proof = format!("c=biws,r=clientserver,p={}", STANDARD.encode([0; 20]));
    assert_eq!(
        failure(&exchange.respond(proof.as_bytes())),
        Failure::TemporaryAuthFailure
    );
}
