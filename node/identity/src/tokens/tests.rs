//! Tokens of a provider that runs in a thread, and the accounts that they get.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_actors::AccountService;
use muster_actors::storage::Memory;
use muster_config::accounts::{Jwt, Oidc};
use muster_proto::accounts::{Operation, mirror};
use openssl::ec::{EcGroup, EcKey};
use openssl::ecdsa::EcdsaSig;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::rsa::{Padding, Rsa};
use openssl::sign::{RsaPssSaltlen, Signer};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

fn base64(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn sign(header: &Value, claims: &Value, key: &PKey<Private>) -> String {
    let message = format!(
        "{}.{}",
        base64(header.to_string()),
        base64(claims.to_string())
    );
    let algorithm = header["alg"].as_str().unwrap();
    let mut signer = match algorithm {
        "EdDSA" => Signer::new_without_digest(key).unwrap(),
        _ => Signer::new(MessageDigest::sha256(), key).unwrap(),
    };
    if algorithm == "PS256" {
        signer.set_rsa_padding(Padding::PKCS1_PSS).unwrap();
        signer
            .set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)
            .unwrap();
    }
    let mut signature = signer.sign_oneshot_to_vec(message.as_bytes()).unwrap();
    if algorithm == "ES256" {
        let parts = EcdsaSig::from_der(&signature).unwrap();
        signature = [parts.r(), parts.s()]
            .map(|part| part.to_vec_padded(32).unwrap())
            .concat();
    }
    format!("{message}.{}", base64(signature))
}

/// `base` with these members. A null removes a member.
fn with(mut base: Value, changes: Value) -> Value {
    let members = base.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    base
}

fn seconds(from_now: i64) -> u64 {
    (muster_actors::now().0 / 1_000).saturating_add_signed(from_now)
}

fn ed25519(id: &str) -> (PKey<Private>, Value) {
    let key = PKey::generate_ed25519().unwrap();
    let jwk = json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": base64(key.raw_public_key().unwrap())});
    (key, jwk)
}

/// Answers each path with its document, and other paths with status 503.
struct Provider {
    url: String,
    documents: Arc<Mutex<HashMap<String, Value>>>,
    secret: tempfile::NamedTempFile,
}

impl Provider {
    fn start() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let provider = Self {
            url: url.clone(),
            documents: Arc::default(),
            secret: tempfile::NamedTempFile::new().unwrap(),
        };
        std::fs::write(&provider.secret, "secret").unwrap();
        let documents = provider.documents.clone();
        std::thread::spawn(move || {
            for mut tcp in listener.incoming().flatten() {
                let mut reader = BufReader::new(&tcp);
                let head: Vec<_> = (&mut reader)
                    .lines()
                    .map(Result::unwrap)
                    .take_while(|line| !line.is_empty())
                    .collect();
                let length = head
                    .iter()
                    .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                reader
                    .read_exact(&mut vec![0; length.unwrap_or(0)])
                    .unwrap();
                let found = documents
                    .lock()
                    .get(head[0].split(' ').nth(1).unwrap())
                    .cloned();
                let (status, body) =
                    found.map_or((503, String::new()), |json| (200, json.to_string()));
                write!(
                    tcp,
                    "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                )
                .unwrap();
            }
        });
        let at = |path| format!("{url}/{path}");
        let metadata = json!({"issuer": url, "jwks_uri": at("keys"), "token_endpoint": at("token"), "introspection_endpoint": at("check")});
        provider.publish("/.well-known/openid-configuration", metadata);
        provider
    }

    fn publish(&self, path: &str, document: Value) {
        self.documents.lock().insert(path.into(), document);
    }

    fn source(&self, name_claim: &str) -> TokenSource {
        let issuer = self.url.clone();
        let client_secret_file = Some(self.secret.path().into());
        let oidc = Oidc {
            issuer,
            client_id: "muster".into(),
            client_secret_file,
            name_claim: name_claim.into(),
            ..Oidc::default()
        };
        TokenSource::new(
            "capulet.lit",
            &AccountSources {
                oidc: Some(oidc),
                ..Default::default()
            },
            &Federation::default(),
        )
        .unwrap()
        .unwrap()
    }

    fn claims(&self, changes: Value) -> Value {
        let base = json!({"iss": self.url, "aud": "muster", "sub": "1", "exp": seconds(600), "preferred_username": "juliet", "typ": "Bearer"});
        with(base, changes)
    }
}

/// The account, or the error.
fn text(result: Result<Identity, BearerError>) -> String {
    result.map_or_else(
        |error| format!("{error:?}"),
        |user| user.account.to_string(),
    )
}

#[tokio::test]
async fn a_discovery_document_cannot_name_another_private_host() {
    let provider = Provider::start();
    let (key, jwk) = ed25519("a");
    let keys = format!("{}/keys", provider.url.replace("127.0.0.1", "localhost"));
    provider.publish(
        "/.well-known/openid-configuration",
        json!({"issuer": provider.url, "jwks_uri": keys}),
    );
    provider.publish("/keys", json!({"keys": [jwk]}));
    let token = sign(
        &json!({"alg": "EdDSA", "kid": "a"}),
        &provider.claims(json!({})),
        &key,
    );
    let result = provider
        .source("preferred_username")
        .provider()
        .unwrap()
        .verify(&token, "capulet.lit", ShareKey::default())
        .await;
    assert!(
        matches!(result, Err(BearerError::Unavailable(why)) if why.contains("private_networks"))
    );
}

#[tokio::test]
async fn issuer_audience_type_times_and_name_of_an_access_token_are_checked() {
    let provider = Provider::start();
    let (key, jwk) = ed25519("a");
    provider.publish("/keys", json!({"keys": [jwk]}));
    let by_name = provider.source("preferred_username");
    let by_email = provider.source("email");
    for (source, media_type, changes, expected) in [
        (&by_name, "JWT", json!({}), "juliet@capulet.lit"),
        (
            &by_name,
            "at+jwt",
            json!({"typ": null, "aud": ["other", "muster"]}),
            "juliet@capulet.lit",
        ),
        (
            &by_name,
            "JWT",
            json!({"typ": null, "scp": ["chat"]}),
            "juliet@capulet.lit",
        ),
        (
            &by_name,
            "JWT",
            json!({"typ": "ID", "scope": "openid"}),
            "not an access token",
        ),
        (&by_name, "JWT", json!({"typ": null}), "not an access token"),
        (&by_name, "logout+jwt", json!({}), "not an access token"),
        (
            &by_name,
            "JWT",
            json!({"iss": "https://montague.lit"}),
            "another issuer",
        ),
        (&by_name, "JWT", json!({"aud": "other"}), "another audience"),
        (&by_name, "JWT", json!({"aud": null}), "lacks the claim aud"),
        (&by_name, "JWT", json!({"exp": seconds(-2)}), "has expired"),
        (&by_name, "JWT", json!({"exp": null}), "lacks the claim exp"),
        (
            &by_name,
            "JWT",
            json!({"nbf": seconds(600)}),
            "not valid yet",
        ),
        (&by_name, "JWT", json!({"sub": null}), "lacks the claim sub"),
        (
            &by_name,
            "JWT",
            json!({"scope": "xmpp:account:read"}),
            "Scope(",
        ),
        (
            &by_name,
            "JWT",
            json!({"preferred_username": "juliet@montague.lit"}),
            "not a user name",
        ),
        (
            &by_email,
            "JWT",
            json!({"email": "nurse@capulet.lit", "email_verified": true}),
            "nurse@capulet.lit",
        ),
        (
            &by_email,
            "JWT",
            json!({"email": "nurse@capulet.lit"}),
            "not verified",
        ),
        (
            &by_email,
            "JWT",
            json!({"email": "nurse@montague.lit", "email_verified": true}),
            "not a user name",
        ),
    ] {
        let token = sign(
            &json!({"alg": "EdDSA", "kid": "a", "typ": media_type}),
            &provider.claims(changes.clone()),
            &key,
        );
        let outcome = text(source.verify(&token, ShareKey::default()).await);
        assert!(outcome.contains(expected), "{changes}: {outcome}");
    }
}

#[tokio::test]
async fn only_current_signature_keys_with_their_own_algorithms_count() {
    let provider = Provider::start();
    let rsa = Rsa::generate(2048).unwrap();
    let jwk = json!({"kty": "RSA", "kid": "rsa", "n": base64(rsa.n().to_vec()), "e": base64(rsa.e().to_vec())});
    let (encryption, for_encryption) = ed25519("enc");
    let (next, next_jwk) = ed25519("next");
    provider.publish(
        "/keys",
        json!({"keys": [jwk, with(for_encryption, json!({"use": "enc"}))]}),
    );
    let source = provider.source("sub");
    let rsa = PKey::from_rsa(rsa).unwrap();
    let claims = provider.claims(json!({}));
    let verify = async |alg, kid, key| {
        source
            .verify(
                &sign(&json!({"alg": alg, "kid": kid}), &claims, key),
                ShareKey::default(),
            )
            .await
    };
    assert!(
        verify("RS256", "rsa", &rsa).await.is_ok() && verify("PS256", "rsa", &rsa).await.is_ok()
    );
    let public = [rsa.public_key_to_der(), rsa.public_key_to_pem()]
        .map(|it| PKey::hmac(&it.unwrap()).unwrap());
    for (alg, kid, key) in [
        ("HS256", "rsa", &public[0]),
        ("HS256", "rsa", &public[1]),
        ("none", "rsa", &rsa),
        ("EdDSA", "enc", &encryption),
    ] {
        assert!(
            matches!(verify(alg, kid, key).await, Err(BearerError::Invalid(_))),
            "{alg}"
        );
    }
    provider.publish("/keys", json!({"keys": [next_jwk]}));
    assert!(verify("EdDSA", "next", &next).await.is_ok());
    provider.documents.lock().clear();
    assert!(matches!(
        verify("EdDSA", "later", &next).await,
        Err(BearerError::Unavailable(_))
    ));
    assert!(
        verify("EdDSA", "next", &next).await.is_ok() && verify("RS256", "rsa", &rsa).await.is_err()
    );
}

#[tokio::test]
async fn an_opaque_token_is_introspected_and_an_id_token_belongs_to_its_login() {
    let provider = Provider::start();
    let (key, jwk) = ed25519("a");
    let source = provider.source("preferred_username");
    assert!(text(source.verify("opaque", ShareKey::default()).await).starts_with("Unavailable"));
    for (changes, expected) in [
        (json!({"active": true}), "juliet@capulet.lit"),
        (json!({"active": false}), "does not know"),
        (
            json!({"active": true, "aud": null, "client_id": "other"}),
            "another audience",
        ),
        (
            json!({"active": true, "typ": null, "scope": "openid"}),
            "not an access token",
        ),
    ] {
        provider.publish("/check", provider.claims(changes));
        assert!(
            text(source.verify("opaque", ShareKey::default()).await).contains(expected),
            "{expected}"
        );
    }
    provider.publish("/keys", json!({"keys": [jwk]}));
    let flow = CodeFlow {
        redirect_uri: "r".into(),
        state: "s".into(),
        nonce: "n".into(),
        code_verifier: "v".into(),
    };
    for (changes, responder, expected) in [
        (
            json!({"typ": "ID", "nonce": "n"}),
            None,
            "juliet@capulet.lit",
        ),
        (
            json!({"typ": "ID", "nonce": "n"}),
            Some("https://montague.lit"),
            "another provider",
        ),
        (json!({"typ": "ID", "nonce": "m"}), None, "another login"),
        (
            json!({"typ": "ID", "nonce": "n", "azp": "other"}),
            None,
            "another login",
        ),
    ] {
        let id_token = sign(&json!({"alg": "EdDSA"}), &provider.claims(changes), &key);
        provider.publish("/token", json!({"id_token": id_token, "access_token": "a"}));
        assert!(
            text(
                source
                    .redeem(&flow, "code", responder, ShareKey::default())
                    .await
            )
            .contains(expected),
            "{expected}"
        );
    }
}

#[tokio::test]
async fn the_keys_of_an_own_service_rotate_in_their_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
    let curve = || PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap();
    let pem = |key: PKey<Private>| (key.public_key_to_pem().unwrap(), key);
    let shared = |byte| {
        (
            [&[byte; 32][..], b"\n"].concat(),
            PKey::hmac(&[byte; 32]).unwrap(),
        )
    };
    let path = Some(file.path().into());
    for (alg, jwt, old, new) in [
        (
            "HS256",
            Jwt {
                secret_file: path.clone(),
                ..Jwt::default()
            },
            shared(b'a'),
            shared(b'b'),
        ),
        (
            "ES256",
            Jwt {
                public_key_file: path,
                ..Jwt::default()
            },
            pem(curve()),
            pem(curve()),
        ),
    ] {
        std::fs::write(&file, &old.0).unwrap();
        let settings = AccountSources {
            jwt: Some(jwt),
            ..Default::default()
        };
        let source = TokenSource::new("capulet.lit", &settings, &Federation::default())
            .unwrap()
            .unwrap();
        let claims = json!({"jid": "juliet@capulet.lit", "sub": 1, "exp": seconds(600)});
        let accepts = async |key| {
            source
                .verify(
                    &sign(&json!({ "alg": alg }), &claims, key),
                    ShareKey::default(),
                )
                .await
                .is_ok()
        };
        for (content, expected) in [
            (old.0.clone(), (true, false)),
            ([&old.0[..], &new.0].concat(), (true, true)),
            (new.0.clone(), (false, true)),
        ] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(
                (accepts(&old.1).await, accepts(&new.1).await),
                expected,
                "{alg}"
            );
        }
    }
}

#[tokio::test]
async fn the_claims_for_ejabberd_need_the_setting_for_local_accounts() {
    let verify = async |local_accounts, lifetime_seconds_max, changes: Value| {
        let jwt = Jwt {
            secret_file: Some(SecretSource::Value(vec![b'a'; 32])),
            local_accounts,
            lifetime_seconds_max,
            ..Jwt::default()
        };
        let claims = json!({"jid": "juliet@capulet.lit", "exp": seconds(600)});
        let key = PKey::hmac(&[b'a'; 32]).unwrap();
        let token = sign(&json!({"alg": "HS256"}), &with(claims, changes), &key);
        let issuer = JwtIssuer::new(&jwt).unwrap();
        issuer.verify(&token, "capulet.lit").await.ok()
    };

    for (changes, is_valid) in [
        (json!({}), true),
        (json!({"jid": "Juliet@Capulet.lit/a@b/c", "sub": 1}), true),
        (json!({"jid": "Juliet"}), false),
        (json!({"jid": "juliet/@capulet.lit"}), false),
        (json!({"jid": "juliet@montague.lit/@capulet.lit"}), false),
        (json!({"exp": null}), false),
    ] {
        let account = verify(true, 0, changes.clone()).await.map(|it| it.account);
        let juliet = BareJid::new("juliet@capulet.lit").unwrap();
        assert_eq!(account, is_valid.then_some(juliet), "{changes}");
        assert!(verify(false, 0, changes).await.is_none());
    }

    let now = seconds(0);
    for (lifetime, changes, issued) in [
        (0, json!({}), None),
        (0, json!({"iat": now}), Some(now)),
        (0, json!({"iat": now * 1_000}), None),
        (900, json!({"exp": now + 600}), Some(now - 300)),
        (900, json!({"iat": now}), Some(now)),
        (60, json!({}), None),
    ] {
        let user = verify(true, lifetime, changes.clone()).await.unwrap();
        assert_eq!(user.issued.map(|it| it.0 / 1_000), issued, "{changes}");
    }
}

#[tokio::test]
async fn a_token_gets_neither_a_local_account_nor_that_of_an_earlier_user() {
    let host = AccountService::of_store(Arc::new(Memory::default()), Default::default(), None);
    let address = |name: &str| BareJid::of(name, "capulet.lit").unwrap();
    muster_proto::accounts::run(&host, &address("admin"), Operation::Create(Box::default()))
        .await
        .unwrap();
    mirror::mirror(
        &host,
        &address("nurse"),
        &External::new(Source::Ldap, "uuid"),
    )
    .await
    .unwrap();
    let mut source = Provider::start().source("sub");
    for (directory, name, subject, is_admitted) in [
        (None, "juliet", "1", true),
        (None, "juliet", "2", false),
        (None, "juliet", "1", true),
        (None, "admin", "1", false),
        (None, "nurse", "1", false),
        (Some(Source::Ldap), "nurse", "3", true),
        (Some(Source::Ldap), "nurse", "4", false),
        (Some(Source::Ldap), "admin", "3", false),
        (Some(Source::Ldap), "paris", "5", false),
    ] {
        source.directory = directory;
        let outcome = host
            .admit(
                &source.identity(
                    Source::Oidc,
                    User {
                        account: address(name),
                        subject: Some(subject.into()),
                        alias: None,
                        issued: None,
                    },
                ),
                ShareKey::default(),
            )
            .await;
        assert_eq!(outcome.is_ok(), is_admitted, "{name} {subject}");
    }
}

#[test]
fn capitals_are_converted_only_where_no_two_people_can_get_one_account() {
    use Capitals::{Everywhere, InAddresses, Nowhere};

    for (name, capitals, expected) in [
        ("Jane.Doe@Capulet.LIT", InAddresses, Some("jane.doe")),
        ("Ömer", Everywhere, Some("ömer")),
        ("İpek@capulet.lit", InAddresses, Some("İpek")),
        ("STRAUẞ", Everywhere, Some("strauß")),
        ("Jane", InAddresses, None),
        ("Jane@capulet.lit", Nowhere, None),
        ("\u{212a}ate", Everywhere, None),
        ("\u{ff2a}ane", Everywhere, None),
        ("Jane@Montague.lit", Everywhere, None),
    ] {
        let claims: Claims = serde_json::from_value(json!({"name": name})).unwrap();
        let account = claims.account("name", "capulet.lit", capitals).ok();
        let expected = expected.map(|it| BareJid::of(it, "capulet.lit").unwrap());
        assert_eq!(account, expected, "{name}");
    }
}

#[test]
fn an_unverified_mail_address_chooses_no_account_through_another_claim() {
    let authentik = "https://login.example/application/o/muster/";
    let base =
        json!({"name": "nurse@capulet.lit", "email": "Nurse@capulet.lit", "email_verified": false});

    for (changes, is_admitted) in [
        (json!({}), false),
        (json!({"email_verified": "false"}), false),
        (json!({"email_verified": true}), true),
        (json!({"email_verified": null}), true),
        (json!({"name": "nurse"}), true),
        (json!({"iss": authentik}), true),
    ] {
        let claims: Claims = serde_json::from_value(with(base.clone(), changes.clone())).unwrap();
        let account = claims.account("name", "capulet.lit", Capitals::Everywhere);
        assert_eq!(account.is_ok(), is_admitted, "{changes}");
    }
}

#[tokio::test]
async fn the_habit_of_one_provider_admits_no_token_of_another() {
    let provider = Provider::start();
    let (key, jwk) = ed25519("a");
    provider.publish("/keys", json!({"keys": [jwk]}));
    let source = provider.source("preferred_username");
    let verify = async |source: &TokenSource, changes: &Value| {
        let token = sign(
            &json!({"alg": "EdDSA"}),
            &provider.claims(changes.clone()),
            &key,
        );
        source.verify(&token, ShareKey::default()).await
    };

    for (changes, expected) in [
        (json!({"aud": null, "azp": "muster"}), "juliet@"),
        (
            json!({"aud": "account", "azp": "other"}),
            "another audience",
        ),
        (
            json!({"aud": ["account", "bank"], "azp": "muster"}),
            "another audience",
        ),
        (json!({"aud": "api://muster"}), "another audience"),
        (
            json!({"typ": null, "nonce": "n", "scope": "openid"}),
            "not an access token",
        ),
        (
            json!({"typ": null, "nonce": "n", "azp": "muster", "uid": "juliet"}),
            "not an access token",
        ),
        (
            json!({"typ": null, "nonce": "n", "azp": "muster", "uid": "u", "scope": "openid"}),
            "juliet@",
        ),
        (
            json!({"preferred_username": null, "upn": "juliet"}),
            "lacks the claim",
        ),
    ] {
        let outcome = text(verify(&source, &changes).await);
        assert!(outcome.contains(expected), "{changes}: {outcome}");
    }

    let other_ids = json!({"uid": "2", "scp": ["chat"], "oid": "3", "tid": "4"});
    let user = verify(&source, &other_ids).await.unwrap();
    assert_eq!(user.id, Some(format!("{} 1", provider.url)));

    let source = provider.source("email");
    for (marks, expected) in [
        (json!({"xms_edov": true}), "nurse@"),
        (json!({"xms_edov": false}), "not verified"),
        (
            json!({"xms_edov": true, "email_verified": false}),
            "not verified",
        ),
    ] {
        let changes = with(json!({"email": "Nurse@capulet.lit"}), marks);
        assert!(
            text(verify(&source, &changes).await).contains(expected),
            "{changes}"
        );
    }
}
