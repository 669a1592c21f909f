//! Upgrades of stored keys during the login (XEP-0480).

use base64::{Engine, engine::general_purpose::STANDARD};

use super::*;
use crate::sasl::upgrade::{NewKeys, TASK};

const SASL2: &str = "xmlns='urn:xmpp:sasl:2'";
const NEXT: &str = "<next xmlns='urn:xmpp:sasl:2' task='UPGR-SCRAM-SHA-512'/>";

fn old() -> Credentials {
    Credentials {
        sha512: None,
        ..juliet().unwrap()
    }
}

/// The text of the first element of this name.
fn text(heard: &str, name: &str) -> String {
    let rest = heard.split_once(&format!("<{name}")).expect(heard).1;
    rest.split_once('>')
        .unwrap()
        .1
        .split_once('<')
        .unwrap()
        .0
        .to_owned()
}

/// Juliet logs in with SCRAM-SHA-1 and these wishes. Returns what she hears after her proof.
fn scram(scene: &mut Scene, found: Credentials, requests: &str) {
    scene.says(&HEADER.replace("to=", "from='juliet@capulet.lit' to="));
    scene.next();
    scene.answers(Input::Credentials(Ok(Some(found.clone()))));
    assert_eq!(
        scene
            .hears()
            .contains(&format!("<upgrade xmlns='{}'>{TASK}", ns::SASL_UPGRADE)),
        found.sha512.is_none()
    );
    let first = STANDARD.encode("n,,n=juliet,r=abc");
    scene.says(&format!(
        "<authenticate {SASL2} mechanism='SCRAM-SHA-1'><initial-response>{first}</initial-response>{requests}</authenticate>"
    ));
    let Effect::Write(bytes) = scene.next() else {
        panic!()
    };
    let challenge = text(&String::from_utf8(bytes).unwrap(), "challenge");
    let challenge = String::from_utf8(STANDARD.decode(challenge).unwrap()).unwrap();
    let nonce = challenge
        .strip_prefix("r=")
        .unwrap()
        .split(',')
        .next()
        .unwrap();
    let hash = Hash::Sha1;
    let key = hash.hmac(&hash.pbkdf2(b"r0m30", &[5; 16], 16), b"Client Key");
    let last = format!("c=biws,r={nonce}");
    let signature = hash.hmac(
        &hash.digest(&key),
        format!("n=juliet,r=abc,{challenge},{last}").as_bytes(),
    );
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let last = STANDARD.encode(format!("{last},p={}", STANDARD.encode(proof)));
    scene.says(&format!("<response {SASL2}>{last}</response>"));
}

fn wish() -> String {
    format!("<upgrade xmlns='{}'>{TASK}</upgrade>", ns::SASL_UPGRADE)
}

/// The client has done its task.
fn upgrades(scene: &mut Scene) -> NewKeys {
    scene.says(NEXT);
    let heard = scene.hears();
    let salt = STANDARD.decode(text(&heard, "salt")).unwrap();
    let iterations = heard
        .split_once("iterations='")
        .unwrap()
        .1
        .split_once('\'')
        .unwrap()
        .0
        .parse()
        .unwrap();
    let hash = STANDARD.encode(Hash::Sha512.pbkdf2(b"r0m30", &salt, iterations));
    scene.says(&format!(
        "<task-data {SASL2}><hash xmlns='{}'>{hash}</hash></task-data>",
        ns::SCRAM_UPGRADE
    ));
    match scene.next() {
        Effect::SaveKeys { account, keys } if is_account(&account, "juliet@capulet.lit") => keys,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_client_derives_the_keys_that_its_account_lacks() {
    let mut scene = Scene::on(Channel::Plain);
    scram(&mut scene, old(), &wish());
    let heard = scene.hears();
    assert!(
        heard.starts_with("<continue xmlns='urn:xmpp:sasl:2'><additional-data>"),
        "{heard}"
    );
    assert!(
        heard.contains(&format!(
            "</additional-data><tasks><task>{TASK}</task></tasks>"
        )),
        "{heard}"
    );
    let keys = upgrades(&mut scene);
    assert!(
        scene.effects.is_empty(),
        "the client is not logged in before the keys are stored"
    );
    let stored = keys.add_to(&serde_json::to_vec(&old()).unwrap()).unwrap();
    scene.answers(Input::KeysSaved(Ok(true)));
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));
    let heard = scene.hears();
    assert!(
        heard.starts_with("<success xmlns='urn:xmpp:sasl:2'><authorization-identifier>"),
        "{heard}"
    );

    // Now the account has all keys, and the client gets no task.
    let mut scene = Scene::on(Channel::Plain);
    scram(
        &mut scene,
        serde_json::from_slice(&stored).unwrap(),
        &wish(),
    );
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));
}

#[test]
fn clients_that_know_no_tasks_log_in_as_before() {
    for requests in [
        "",
        "<upgrade xmlns='urn:xmpp:sasl:upgrade:0'>UPGR-BLOOP2</upgrade>",
    ] {
        let mut scene = Scene::on(Channel::Plain);
        scram(&mut scene, old(), requests);
        assert!(matches!(scene.next(), Effect::LoggedIn(..)));
    }
}

#[test]
fn a_password_that_changes_meanwhile_ends_the_log_in() {
    let mut scene = Scene::on(Channel::Plain);
    scram(&mut scene, old(), &wish());
    scene.hears();
    upgrades(&mut scene);
    scene.answers(Input::KeysSaved(Ok(false)));
    assert_eq!(
        scene.fails_to_log_in().2,
        "the password has changed during the login"
    );
    assert!(scene.hears().contains("<not-authorized "));
    // The store is away: the client logs in without new keys.
    let mut scene = Scene::on(Channel::Plain);
    scram(&mut scene, old(), &wish());
    scene.hears();
    upgrades(&mut scene);
    scene.answers(Input::KeysSaved(Err(StoreError::Unavailable(
        "gone".into(),
    ))));
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));
}

#[test]
fn a_task_that_is_not_done_fails_the_log_in() {
    let hash = format!("<task-data {SASL2}><hash xmlns='{}'>", ns::SCRAM_UPGRADE);
    for (says, why) in [
        (format!("<abort {SASL2}/>"), "aborted"),
        (
            format!("<next {SASL2} task='UPGR-BLOOP2'/>"),
            "malformed-request",
        ),
        (
            format!("{hash}AAAA</hash></task-data>"),
            "malformed-request",
        ),
        (
            format!("{NEXT}{hash}AAAA</hash></task-data>"),
            "malformed-request",
        ),
        (
            format!("{NEXT}{hash}!</hash></task-data>"),
            "incorrect-encoding",
        ),
        (format!("{NEXT}<task-data {SASL2}/>"), "malformed-request"),
    ] {
        let mut scene = Scene::on(Channel::Plain);
        scram(&mut scene, old(), &wish());
        scene.hears();
        scene.says(&says);
        if says.starts_with(NEXT) {
            assert!(scene.hears().contains("<salt "));
        }
        assert_eq!(scene.fails_to_log_in().1, TASK);
        assert!(scene.hears().contains(&format!("<{why} ")), "{says}");
    }
    let mut scene = Scene::on(Channel::Plain);
    scram(&mut scene, old(), &wish());
    scene.hears();
    scene.says(&format!("<authenticate {SASL2} mechanism='PLAIN'/>"));
    scene.ends_with(StreamCondition::PolicyViolation);
}

#[test]
fn the_server_derives_lacking_keys_from_a_password() {
    let mut scene = Scene::on(Channel::Plain);
    scene.says(HEADER);
    scene.hears();
    scene
        .says("<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AGp1bGlldAByMG0zMA==</auth>");
    scene.next();
    scene.answers(Input::Credentials(Ok(Some(old()))));
    let Effect::Derive(derivation) = scene.next() else {
        panic!()
    };
    scene.answers(Input::Derived(derivation.run()));
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));
    assert!(matches!(scene.next(), Effect::SaveKeys { .. }));
    assert!(
        scene.hears().starts_with("<success "),
        "the client does not wait for the store"
    );
    scene.answers(Input::KeysSaved(Ok(true)));
    assert!(scene.effects.is_empty());
}
