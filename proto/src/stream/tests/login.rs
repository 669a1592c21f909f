//! SASL's elements, retries and restarts.

use base64::{Engine, engine::general_purpose::STANDARD};

use super::*;

const SASL: &str = "xmlns='urn:ietf:params:xml:ns:xmpp-sasl'";

fn auth(mechanism: &str, message: &[u8]) -> String {
    format!(
        "<auth {SASL} mechanism='{mechanism}'>{}</auth>",
        STANDARD.encode(message)
    )
}

fn failure(name: &str) -> String {
    format!("<failure {SASL}><{name}/></failure>")
}

fn greeted(channel: Channel) -> Scene {
    let mut scene = Scene::on(channel);
    scene.says(HEADER);
    scene.effects.clear();
    scene
}

#[test]
fn a_password_is_looked_up_and_derived_and_then_the_stream_starts_again() {
    let mut scene = greeted(Channel::Plain);
    // The client does not wait for answers. Its early data is kept.
    scene.says(&(auth("PLAIN", b"\0juliet\0r0m30") + HEADER));
    assert!(
        matches!(scene.next(), Effect::Lookup(account) if is_account(&account, "juliet@capulet.lit"))
    );
    assert!(!scene.stream.wants_bytes() && scene.effects.is_empty());
    scene.answers(Input::Credentials(Ok(juliet())));
    let Effect::Derive(derivation) = scene.next() else {
        panic!()
    };
    assert!(scene.effects.is_empty());
    scene.answers(Input::Derived(derivation.run()));
    assert!(
        matches!(scene.next(), Effect::LoggedIn(account, _) if is_account(&account, "juliet@capulet.lit"))
    );
    assert_eq!(scene.hears(), format!("<success {SASL}/>{GREETING}{BIND}"));
    assert!(
        scene
            .stream
            .account()
            .is_some_and(|account| is_account(account, "juliet@capulet.lit"))
    );
}

#[test]
fn scram_runs_over_the_wire() {
    let mut scene = greeted(Channel::Plain);
    scene.says(&format!("<auth {SASL} mechanism='SCRAM-SHA-1'/>"));
    assert_eq!(scene.hears(), format!("<challenge {SASL}/>"));
    scene.says(&format!(
        "<response {SASL}>{}</response>",
        STANDARD.encode("n,,n=juliet,r=abc")
    ));
    assert!(matches!(scene.next(), Effect::Lookup(_)));
    scene.answers(Input::Credentials(Ok(juliet())));
    let Effect::Write(bytes) = scene.next() else {
        panic!()
    };
    let text = String::from_utf8(bytes).unwrap();
    let challenge = text.split_once('>').unwrap().1.split_once('<').unwrap().0;
    let challenge = String::from_utf8(STANDARD.decode(challenge).unwrap()).unwrap();
    let nonce = challenge
        .strip_prefix("r=")
        .unwrap()
        .split(',')
        .next()
        .unwrap();
    assert!(nonce.starts_with("abc") && nonce.len() == 35 && challenge.contains(",i=16,h="));
    let hash = Hash::Sha1;
    let key = hash.hmac(&hash.pbkdf2(b"r0m30", &[5; 16], 16), b"Client Key");
    let last = format!("c=biws,r={nonce}");
    let signature = hash.hmac(
        &hash.digest(&key),
        format!("n=juliet,r=abc,{challenge},{last}").as_bytes(),
    );
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let last = format!("{last},p={}", STANDARD.encode(proof));
    scene.says(&format!(
        "<response {SASL}>{}</response>",
        STANDARD.encode(last)
    ));
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));
    let heard = scene.hears();
    let proof = heard.split_once('>').unwrap().1.split_once('<').unwrap().0;
    assert!(
        STANDARD.decode(proof).unwrap().starts_with(b"v="),
        "{heard}"
    );
}

#[test]
fn a_failure_says_why_and_too_many_end_the_stream() {
    let mut scene = greeted(Channel::Plain);
    let attempts = [
        (
            format!("<auth {SASL} mechanism='LOGIN'/>"),
            "invalid-mechanism",
        ),
        (
            format!("<auth {SASL} mechanism='PLAIN'>!</auth>"),
            "incorrect-encoding",
        ),
        (format!("<response {SASL}/>"), "malformed-request"),
        (format!("<abort {SASL}/>"), "aborted"),
    ];
    for (says, why) in attempts.iter().cycle().take(14) {
        scene.says(says);
        scene.fails_to_log_in();
        assert_eq!(scene.hears(), failure(why));
    }
    scene.says(&auth("SCRAM-SHA-1-PLUS", b""));
    scene.fails_to_log_in();
    assert!(
        matches!(&scene.effects[0], Effect::Write(bytes) if bytes.starts_with(failure("encryption-required").as_bytes()))
    );
    scene.ends_with(StreamCondition::PolicyViolation);
}

#[test]
fn a_wrong_password_is_counted_and_may_be_tried_again() {
    let mut scene = greeted(Channel::tls(facts()));
    for attempt in 1..=5 {
        scene.says(&auth("PLAIN", b"\0juliet\0paris"));
        assert!(matches!(scene.next(), Effect::Lookup(_)));
        scene.answers(Input::Credentials(Ok(juliet())));
        let Effect::Derive(derivation) = scene.next() else {
            panic!()
        };
        scene.answers(Input::Derived(derivation.run()));
        let (account, mechanism, reason) = scene.fails_to_log_in();
        assert_eq!(account.as_deref(), Some("juliet@capulet.lit"));
        assert_eq!((&*mechanism, &*reason), ("PLAIN", "the password is wrong"));
        if attempt < 5 {
            assert_eq!(scene.hears(), failure("not-authorized"));
        }
    }
    scene.ends_with(StreamCondition::PolicyViolation);
}

/// Without `tls-unique`, slixmpp 1.8 tries each SCRAM mechanism in this way, and then PLAIN.
#[test]
fn failures_without_a_tested_password_are_no_guesses() {
    let mut scene = greeted(Channel::tls(facts()));
    for hash in ["512", "256", "1"] {
        scene.says(&auth(
            &format!("SCRAM-SHA-{hash}-PLUS"),
            b"p=tls-unique,,n=juliet,r=abc",
        ));
        scene.says(&auth(&format!("SCRAM-SHA-{hash}"), b"y,,n=juliet,r=abc"));
    }
    let is_free = |effect: &Effect| matches!(effect, Effect::LoginFailed { refusal, .. } if !refusal.is_guess);
    assert_eq!(scene.effects.drain(..).filter(is_free).count(), 6);
    scene.says(&format!(
        "<auth {SASL} mechanism='PLAIN'>AGp1bGll\ndAByMG0zMA==\n</auth>"
    ));
    assert!(matches!(scene.next(), Effect::Lookup(_)));
}

#[test]
fn a_domain_for_guests_offers_no_other_login() {
    let mut scene = Scene::on(Channel::tls(facts()));
    scene
        .options
        .domains
        .update("masks.lit", |domain| domain.anonymous_only = true);
    scene.says(&HEADER.replace("capulet.lit", "masks.lit"));
    assert!(
        !scene
            .hears()
            .replace("<mechanism>ANONYMOUS<", "")
            .contains("<mechanism>")
    );
    scene.says(&auth("PLAIN", b"\0juliet\0r0m30"));
    scene.fails_to_log_in();
    assert_eq!(scene.hears(), failure("invalid-mechanism"));
    scene.says(&format!("<auth {SASL} mechanism='ANONYMOUS'/>"));
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));
}

#[test]
fn a_guest_has_an_earlier_address_only_while_it_resumes_with_a_signed_id() {
    let secret = Options::default().sasl_secret.current();
    let id = |guest: &str| {
        crate::session::stream_management::guest_id("AA", &guest.parse().unwrap(), &secret)
    };
    for (id, is_valid) in [
        (id("old@masks.lit"), true),
        (id("old@capulet.lit"), false),
        (id("other@masks.lit").replace(".other", ".old"), false),
    ] {
        let header = HEADER.replace("capulet.lit", "masks.lit");
        let resume = format!("<resume xmlns='{}' previd='{id}' h='0'/>", ns::SM);
        for login in [
            format!("<auth {SASL} mechanism='ANONYMOUS'/>{header}{resume}"),
            format!(
                "<authenticate xmlns='{}' mechanism='ANONYMOUS'>{resume}</authenticate>",
                ns::SASL2
            ),
        ] {
            let mut scene = Scene::on(Channel::Plain);
            scene.says(&format!("{header}{login}"));
            assert_eq!(
                is_account(scene.stream.account().unwrap(), "old@masks.lit"),
                is_valid,
                "{login}"
            );
            scene.answers(Input::NotResumed(None));
            assert!(
                !is_account(scene.stream.account().unwrap(), "old@masks.lit"),
                "{login}"
            );
        }
    }
}

#[test]
fn an_exchange_can_be_aborted() {
    let mut scene = greeted(Channel::Plain);
    scene.says(&format!("<auth {SASL} mechanism='PLAIN'/><abort {SASL}/>"));
    assert_eq!(scene.hears(), format!("<challenge {SASL}/>"));
    scene.fails_to_log_in();
    assert_eq!(scene.hears(), failure("aborted"));
    scene.says(&format!(
        "<auth {SASL} mechanism='PLAIN'/><auth {SASL} mechanism='PLAIN'/>"
    ));
    assert_eq!(scene.hears(), format!("<challenge {SASL}/>"));
    scene.fails_to_log_in();
    assert_eq!(scene.hears(), failure("malformed-request"));
    scene.says(&auth("PLAIN", b"\0juliet\0r0m30"));
    assert!(matches!(scene.next(), Effect::Lookup(_)));
}

#[test]
fn an_unavailable_store_is_not_a_wrong_password() {
    let mut scene = greeted(Channel::Plain);
    scene.says(&auth("PLAIN", b"\0juliet\0r0m30"));
    scene.next();
    scene.answers(Input::Credentials(Err(StoreError::Unavailable(
        "gone".into(),
    ))));
    assert_eq!(scene.fails_to_log_in().2, "the store is unavailable: gone");
    assert_eq!(scene.hears(), failure("temporary-auth-failure"));
    assert!(scene.effects.is_empty());
}

#[test]
fn external_and_anonymous_logins_work_where_they_are_allowed() {
    let juliet_cert = TlsInfo {
        client_identities: vec!["juliet@capulet.lit".parse().unwrap()],
        ..facts()
    };
    let mut scene = Scene::on(Channel::tls(juliet_cert));
    scene.says(HEADER);
    assert!(
        scene
            .hears()
            .contains("<mechanisms xmlns='urn:ietf:params:xml:ns:xmpp-sasl'><mechanism>EXTERNAL<")
    );
    scene.says(&format!("<auth {SASL} mechanism='EXTERNAL'/>"));
    assert!(matches!(scene.next(), Effect::Lookup(_)));
    scene.answers(Input::Credentials(Ok(juliet())));
    assert!(matches!(scene.next(), Effect::LoggedIn(..)));

    let mut scene = greeted(Channel::Plain);
    scene.says(&format!("<auth {SASL} mechanism='ANONYMOUS'/>"));
    scene.fails_to_log_in();
    assert_eq!(scene.hears(), failure("invalid-mechanism"));
    let mut scene = Scene::on(Channel::Plain);
    let header = HEADER.replace("capulet.lit", "masks.lit");
    scene.says(&header);
    assert!(scene.hears().contains("<mechanism>ANONYMOUS<"));
    scene.says(&format!("<auth {SASL} mechanism='ANONYMOUS'>=</auth>"));
    assert!(
        matches!(scene.next(), Effect::LoggedIn(account, _) if account.domain().as_str() == "masks.lit")
    );
    scene.says(&header);
    scene.effects.clear();
    scene.says("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>");
    assert!(matches!(
        scene.next(),
        Effect::RequestSession(SessionRequest::Bind {
            anonymous: true,
            resource: None,
            ..
        })
    ));
}

#[test]
fn a_restarted_stream_keeps_its_account_and_domain() {
    let login = || {
        let mut scene = greeted(Channel::Plain);
        scene.says(&auth("PLAIN", b"\0juliet\0r0m30"));
        scene.answers(Input::Credentials(Ok(juliet())));
        let Some(Effect::Derive(derivation)) = scene.effects.pop() else {
            panic!()
        };
        scene.answers(Input::Derived(derivation.run()));
        scene.effects.clear();
        scene
    };
    let mut scene = login();
    scene.says(&HEADER.replace("capulet.lit", "masks.lit"));
    scene.ends_with(StreamCondition::ImproperAddressing);
    for from in ["localhost", "romeo@capulet.lit", ""] {
        let mut scene = login();
        scene.says(&HEADER.replace("to=", &format!("from='{from}' to=")));
        assert_eq!(scene.hears(), format!("{GREETING}{BIND}"));
        assert!(is_account(
            scene.stream.account().unwrap(),
            "juliet@capulet.lit"
        ));
    }
    let mut scene = login();
    scene.says(&HEADER.replace("to=", "from='juliet@capulet.lit' to="));
    assert!(scene.hears().contains(" to='juliet@capulet.lit'"));
    let mut scene = login();
    scene.says("<presence/>");
    scene.ends_with(StreamCondition::InvalidNamespace);
}

#[test]
fn the_size_limit_is_lower_before_the_login() {
    let large = format!("<message><body>{}</body></message>", "a".repeat(100_000));
    let mut scene = greeted(Channel::Plain);
    scene.says(&large);
    scene.ends_with(StreamCondition::PolicyViolation);
    let mut scene = Scene::bound();
    scene.says(&large);
    assert!(matches!(scene.next(), Effect::Stanza(_)));
}

const REGISTER: &str = "jabber:iq:register";

fn open_to_strangers() -> Scene {
    let mut scene = Scene::on(Channel::Plain);
    scene
        .options
        .domains
        .update("capulet.lit", |domain| domain.registration = true);
    scene.says(HEADER);
    assert!(
        scene
            .hears()
            .contains("<register xmlns='http://jabber.org/features/iq-register'/>")
    );
    scene
}

#[test]
fn a_stranger_registers_where_that_is_allowed_and_then_logs_in() {
    let mut scene = open_to_strangers();
    scene.says(&format!(
        "<iq type='get' id='1' to='capulet.lit'><query xmlns='{REGISTER}'/></iq>"
    ));
    let form = scene.hears();
    assert!(
        form.contains("type='result'") && form.contains("<username/><password/>"),
        "{form}"
    );
    let request = format!(
        "<query xmlns='{REGISTER}'><username>nurse</username><password>angelica</password></query>"
    );
    scene.says(&format!("<iq type='set' id='2'>{request}</iq>"));
    match scene.next() {
        Effect::Register(crate::stream::Registrant {
            account, password, ..
        }) => {
            assert!(is_account(&account, "nurse@capulet.lit") && password == "angelica");
        }
        other => panic!("{other:?}"),
    }
    assert!(!scene.stream.wants_bytes());
    scene.answers(Input::Registered(Ok(())));
    assert_eq!(scene.hears(), "<iq id='2' type='result'/>");
    scene.says(&auth("PLAIN", b"\0nurse\0angelica"));
    assert!(
        matches!(scene.next(), Effect::Lookup(account) if is_account(&account, "nurse@capulet.lit"))
    );
}

#[test]
fn a_refused_registration_does_not_repeat_the_password() {
    let mut scene = open_to_strangers();
    for (fields, why) in [
        ("<username>nurse</username>", "not-acceptable"),
        (
            "<username>nurse@montague.lit</username><password>x</password>",
            "jid-malformed",
        ),
        (
            "<username>nurse/x</username><password>x</password>",
            "jid-malformed",
        ),
        ("<remove/>", "registration-required"),
    ] {
        scene.says(&format!(
            "<iq type='set' id='2'><query xmlns='{REGISTER}'>{fields}</query></iq>"
        ));
        let heard = scene.hears();
        assert!(
            heard.contains(&format!("<{why} ")) && !heard.contains("<password"),
            "{heard}"
        );
    }
    // The name of a configured administrator without an account.
    scene.options.domains.update("capulet.lit", |domain| {
        domain.admins = vec![BareJid::new("admin@capulet.lit").unwrap()]
    });
    scene.options.roles.admins = vec![BareJid::new("root@capulet.lit").unwrap()];
    scene.options.roles.viewers = vec![BareJid::new("viewer@capulet.lit").unwrap()];
    for admin in ["admin", "ADMIN", "root", "viewer"] {
        let request = format!("<username>{admin}</username><password>x</password>");
        scene.says(&format!(
            "<iq type='set' id='3'><query xmlns='{REGISTER}'>{request}</query></iq>"
        ));
        assert!(scene.hears().contains("<conflict "));
    }
    let request = "<username>nurse</username><password>x</password>";
    scene.says(&format!(
        "<iq type='set' id='3'><query xmlns='{REGISTER}'>{request}</query></iq>"
    ));
    scene.next();
    scene.answers(Input::Registered(Err(
        crate::stanza::Condition::Conflict.into()
    )));
    assert!(scene.hears().contains("<conflict "));
}

#[test]
fn without_registration_a_stanza_before_log_in_ends_the_stream() {
    let mut scene = greeted(Channel::Plain);
    scene.says(&format!(
        "<iq type='get' id='1'><query xmlns='{REGISTER}'/></iq>"
    ));
    scene.ends_with(StreamCondition::NotAuthorized);
}

#[test]
fn an_invitation_opens_registration() {
    let mut scene = Scene::on(Channel::Plain);
    scene.options.domains.update("capulet.lit", |domain| {
        domain.invitations = crate::options::Inviters::Admins
    });
    scene.says(HEADER);
    assert!(
        scene
            .hears()
            .contains("<register xmlns='urn:xmpp:ibr-token:0'/>")
    );
    scene.says(&format!(
        "<iq type='get' id='0'><query xmlns='{REGISTER}'/></iq>"
    ));
    let form = scene.hears();
    assert!(
        form.contains("type='result'") && form.contains("<instructions>You need an invitation"),
        "{form}"
    );
    let request = format!(
        "<query xmlns='{REGISTER}'><username>nurse</username><password>angelica</password></query>"
    );
    scene.says(&format!("<iq type='set' id='1'>{request}</iq>"));
    let heard = scene.hears();
    assert!(
        heard.contains("<not-allowed ") && !heard.contains("angelica"),
        "{heard}"
    );
    let preauth = |token: &str| {
        format!("<iq type='set' id='2'><preauth xmlns='urn:xmpp:pars:0' token='{token}'/></iq>")
    };
    scene.says(&preauth("guess"));
    assert!(scene.hears().contains("<item-not-found "));
    scene.says(&preauth(&"0".repeat(24)));
    let Effect::CheckInvitation(token) = scene.next() else {
        panic!("the invitation is looked up")
    };
    scene.answers(Input::InvitationChecked(Ok(token.clone())));
    assert_eq!(scene.hears(), "<iq id='2' type='result'/>");
    scene.says(&format!("<iq type='set' id='3'>{request}</iq>"));
    assert!(
        matches!(scene.next(), Effect::Register(newcomer) if newcomer.invitation == Some(token))
    );
}
