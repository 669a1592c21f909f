use std::path::Path;

use muster_base::secrets;
use muster_base::setup::auth_secret;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;

use super::files::SECRET;
use super::*;

fn write(directory: &Path, name: &str, text: &str) {
    files::replace(&[(&directory.join(name), text.as_bytes(), SECRET)]).unwrap();
}

/// A node with one key, which is also its secret of logins.
fn node(directory: &Path) -> Credentials {
    let authority = Authority::generate().unwrap();
    let ca = authority.to_pem().unwrap();
    let own = authority.issue("a").unwrap();
    let key = "k".repeat(32);
    for (name, text) in [
        ("key", key),
        ("ca", ca.certificate),
        ("ca-key", ca.key),
        ("own", own.certificate + &own.key),
    ] {
        write(directory, name, &text);
    }
    let text = "[node]\nid = \"a\"\n[[domain]]\nname = \"capulet.lit\"\n\
                [cluster]\nkey_file = \"key\"\nca = \"ca\"\nca_key = \"ca-key\"\ncertificate = \"own\"\nkey = \"own\"\n";
    let config = Config::parse(&directory.join("muster.toml"), text, &[]).unwrap();
    Credentials::new(
        &config,
        KeyFile::read(&directory.join("key")).unwrap().keyring(),
    )
}

fn step(node: &Credentials, number: u64, step: Step) -> Result<(), CredentialError> {
    node.rotate(&Rotation {
        number,
        step,
        key: number.to_string().repeat(32).into(),
        subject: Subject::ClusterKey(None),
    })
}

/// The first byte of each key in use.
fn keys(node: &Credentials) -> String {
    node.keyring
        .keys()
        .iter()
        .map(|key| char::from(key.0[0]))
        .collect()
}

#[test]
fn a_later_rotation_completes_an_interrupted_one_and_keeps_the_secret_of_logins() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(directory.path());
    let secret = auth_secret(&node.config).unwrap();
    assert!(matches!(
        step(&node, 1, Step::Switch),
        Err(CredentialError::Superseded)
    ));
    for (number, next, expected) in [
        (1, Step::Install, "k1"),
        (1, Step::Switch, "1k"),
        (2, Step::Install, "1k2"),
    ] {
        step(&node, number, next).unwrap();
        assert_eq!(keys(&node), expected);
    }
    assert!(matches!(
        step(&node, 1, Step::Retire),
        Err(CredentialError::Superseded)
    ));
    assert!(matches!(
        step(&node, 2, Step::Retire),
        Err(CredentialError::Superseded)
    ));
    for next in [Step::Switch, Step::Retire] {
        step(&node, 2, next).unwrap();
    }
    assert_eq!(
        (keys(&node).as_str(), auth_secret(&node.config).unwrap()),
        ("2", secret)
    );
}

#[test]
fn a_later_rotation_of_the_server_secret_accepts_all_earlier_secrets_until_its_last_step() {
    let directory = tempfile::tempdir().unwrap();
    let latest = AtomicU64::new(0);
    let node = node(directory.path());
    secrets::load_server_secret(&node.config).unwrap();
    let options = &node.config.options;
    let login_key = options.sasl_secret.current();
    for (number, step, expected) in [
        (1_u64, Step::Install, Some("k1")),
        (1, Step::Switch, Some("1k")),
        (2, Step::Install, Some("1k2")),
        (1, Step::Retire, None),
        (2, Step::Reseal, None),
        (2, Step::Switch, Some("21k")),
        (2, Step::Retire, Some("2")),
    ] {
        let key = number.to_string().repeat(32).into();
        let rotation = Rotation {
            number,
            step,
            key,
            subject: Subject::ServerSecret(login_key),
        };
        let done = rotation.rotate_server_secret(&node.config, login_key, &latest);
        let ring: String = options
            .server_secret
            .accepted()
            .iter()
            .map(|key| char::from(key[0]))
            .collect();
        assert_eq!(
            (
                done.is_ok().then_some(&*ring),
                options.sasl_secret.current()
            ),
            (expected, login_key)
        );
    }
}

#[test]
fn a_changed_key_file_is_used_only_if_it_has_a_key_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(directory.path());
    let old = "k".repeat(32);
    let new = "n".repeat(32);
    for (text, expected) in [
        (new.clone(), "k"),
        (format!("use {new}\naccept {old}\nauth {old}"), "nk"),
    ] {
        write(directory.path(), "key", &text);
        node.maintain();
        assert_eq!(keys(&node), expected);
    }
}

#[test]
fn a_certificate_is_renewed_only_shortly_before_its_expiry_or_if_it_has_another_issuer() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(directory.path());
    let read = |name| files::read(&directory.path().join(name)).unwrap();
    let fresh = read("own");
    node.maintain();
    assert_eq!(read("own"), fresh);

    let key = PKey::private_key_from_pem(&fresh).unwrap();
    let mut old = X509::builder().unwrap();
    old.set_pubkey(&key).unwrap();
    old.set_not_before(&Asn1Time::days_from_now(0).unwrap())
        .unwrap();
    old.set_not_after(&Asn1Time::days_from_now(RENEWAL_DAYS - 1).unwrap())
        .unwrap();
    old.sign(
        &PKey::private_key_from_pem(&read("ca-key")).unwrap(),
        MessageDigest::sha256(),
    )
    .unwrap();
    let foreign = Authority::generate()
        .unwrap()
        .issue("a")
        .unwrap()
        .certificate;
    for certificate in [authority::text(old.build().to_pem().unwrap()), foreign] {
        write(directory.path(), "own", &certificate);
        node.maintain();
        let renewed = X509::from_pem(&read("own")).unwrap();
        assert!(renewed.not_after() > Asn1Time::days_from_now(89).unwrap());
        assert!(
            renewed
                .verify(&X509::from_pem(&read("ca")).unwrap().public_key().unwrap())
                .unwrap()
        );
        assert!(
            renewed
                .public_key()
                .unwrap()
                .public_eq(&PKey::private_key_from_pem(&read("own")).unwrap())
        );
    }
}
