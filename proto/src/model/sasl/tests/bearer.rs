//! OAUTHBEARER, and JWTs as passwords.

use super::*;
use crate::sasl::bearer::{BearerError, BearerSupport, BearerVerdict};

fn start(message: &str) -> (Exchange, Step) {
    Exchange::start(
        Mechanism::OAuthBearer,
        Some(message.replace('|', "\u{1}").as_bytes()),
        at("server"),
    )
}

fn verdict(outcome: Result<Credentials, BearerError>) -> BearerVerdict {
    let outcome = outcome.map(|found| ("juliet@capulet.lit".parse().unwrap(), found));
    BearerVerdict {
        outcome,
        discovery_url: Some("https://id.capulet.lit/d".into()),
    }
}

#[test]
fn the_first_message_yields_the_token_and_the_named_account() {
    for (message, token, is_named) in [
        (
            "n,a=juliet@capulet.lit,|host=capulet.lit|port=5222|auth=Bearer vF9d==||",
            "vF9d==",
            true,
        ),
        ("y,,|auth=bearer x||", "x", false),
        ("n,a=juliet,|auth=||", "", true),
    ] {
        let Step::VerifyBearer(check) = start(message).1 else {
            panic!("{message}")
        };
        assert_eq!(
            (check.token.as_str(), check.account.is_some()),
            (token, is_named)
        );
    }
    for message in [
        "|",
        "p=tls-exporter,,|auth=Bearer x||",
        "n,,|auth=Basic x||",
        "n,,|auth=Bearer x|",
        "n,,|a=b||",
    ] {
        assert_eq!(
            failure(&start(message).1),
            Failure::MalformedRequest,
            "{message}"
        );
    }
    assert_eq!(
        failure(&start("n,a=juliet@montague.lit,|auth=Bearer x||").1),
        Failure::InvalidAuthzid
    );
}

#[test]
fn an_invalid_token_gets_the_discovery_url_and_an_outage_a_temporary_failure() {
    let answer = |outcome| {
        let (mut exchange, _) = start("n,,|auth=Bearer x||");
        (exchange.handle_bearer(verdict(outcome)), exchange)
    };
    assert!(matches!(
        answer(Ok(Credentials::default())).0,
        Step::Success { .. }
    ));
    let disabled = Credentials {
        disabled: true,
        ..Credentials::default()
    };
    assert_eq!(failure(&answer(Ok(disabled)).0), Failure::AccountDisabled);
    assert_eq!(
        failure(&answer(Err(BearerError::Unavailable("down".into()))).0),
        Failure::TemporaryAuthFailure
    );
    let (challenge, mut exchange) = answer(Err(BearerError::Invalid("expired".into())));
    let expected = serde_json::json!({"status": "invalid_token", "openid-configuration": "https://id.capulet.lit/d"});
    assert_eq!(text(challenge), expected.to_string());
    assert_eq!(failure(&exchange.respond(b"\x01")), Failure::NotAuthorized);
}

#[test]
fn a_password_is_a_jwt_only_where_the_domain_accepts_that() {
    let jwt = "eyJhbGciOiJIUzI1NiJ9.eyJi.c";
    for (bearer, password, is_token) in [
        (BearerSupport::AlsoAsPassword, jwt, true),
        (BearerSupport::AlsoAsPassword, "ewok.and.me", false),
        (BearerSupport::AlsoAsPassword, "a.b.c", false),
        (BearerSupport::OAuthBearer, jwt, false),
    ] {
        let mut context = at("server");
        context.provider.bearer = bearer;
        let (_, step) = Exchange::start(
            Mechanism::Plain,
            Some(format!("\0juliet\0{password}").as_bytes()),
            context,
        );
        assert_eq!(
            matches!(step, Step::VerifyBearer(_)),
            is_token,
            "{password}"
        );
    }
}
