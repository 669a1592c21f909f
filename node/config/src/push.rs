//! The table `push` of a domain: its trusted app servers, and its settings for APNs, FCM and
//! Web Push.

use std::path::PathBuf;
use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use muster_proto::push::{Provider, Service};
use muster_secret::SecretSource;
use openssl::bn::BigNumContext;
use openssl::ec::{EcKey, PointConversionForm};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;
use super::{PushTemplate, is_confidential};

/// The keys of each service whose value is the content of a file.
pub const SECRETS: [&str; 2] = ["key", "ca"];

/// The only key of the table `push` that is no service.
pub const TRUSTED_GATEWAYS: &str = "trusted_gateways";

/// A key of a service's table, and its problem.
type Mistake = (&'static str, String);

/// The services to which a domain sends notifications.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Push {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    trusted_gateways: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    apns: Option<Apns>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fcm: Option<Fcm>,
    #[serde(skip_serializing_if = "Option::is_none")]
    webpush: Option<WebPush>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Apns {
    key_file: Option<SecretSource>,
    key_id: String,
    team_id: String,
    topics: Vec<String>,
    content: bool,
    template: String,
    url: String,
    ca_file: Option<SecretSource>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Fcm {
    key_file: Option<SecretSource>,
    content: bool,
    template: String,
    url: String,
    ca_file: Option<SecretSource>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct WebPush {
    key_file: Option<SecretSource>,
    contact: String,
    content: bool,
    template: String,
    ca_file: Option<SecretSource>,
}

/// The key file that Google issues.
#[derive(Deserialize)]
struct ServiceAccount {
    project_id: String,
    #[serde(default)]
    private_key_id: String,
    private_key: String,
    client_email: String,
    token_uri: String,
}

impl Push {
    /// The settings that name files on the node.
    pub(super) fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let apns = self
            .apns
            .iter_mut()
            .flat_map(|it| [&mut it.key_file, &mut it.ca_file]);
        let fcm = self
            .fcm
            .iter_mut()
            .flat_map(|it| [&mut it.key_file, &mut it.ca_file]);
        let webpush = self
            .webpush
            .iter_mut()
            .flat_map(|it| [&mut it.key_file, &mut it.ca_file]);
        apns.chain(fcm)
            .chain(webpush)
            .flatten()
            .filter_map(SecretSource::path_mut)
    }

    /// The trusted app servers of the domain at `path`, in their normal form.
    pub(super) fn trusted_gateways(&self, path: &str, errors: &mut ConfigErrors) -> Vec<String> {
        let mut names = Vec::new();
        for name in &self.trusted_gateways {
            match BareJid::new(name) {
                Ok(jid) if jid.node().is_none() && !name.contains('*') => {
                    names.push(jid.to_string());
                }
                _ => errors.at(
                    &format!("{path}.push.{TRUSTED_GATEWAYS}"),
                    format!("{name:?} is not the name of a domain"),
                    "for example \"push.example.org\"",
                ),
            }
        }
        names
    }

    /// Checks the services of the domain at `path`.
    pub(super) fn check(&self, path: &str, errors: &mut ConfigErrors) -> Vec<Arc<Provider>> {
        let read = |service: Service, key: &Option<SecretSource>, ca: &Option<SecretSource>| {
            let key = key
                .as_ref()
                .ok_or_else(|| mistake("key_file", "is missing"))?;
            let key = key.read().map_err(|it| ("key_file", it.to_string()))?;
            let ca = ca
                .as_ref()
                .map(|file| file.read_public().unwrap_or_default());
            let has_certificates =
                |pem: &[u8]| X509::stack_from_pem(pem).is_ok_and(|all| !all.is_empty());
            require(
                ca.as_deref().is_none_or(has_certificates),
                "ca_file",
                "has no readable certificate",
            )?;
            Ok::<_, Mistake>(Provider {
                service,
                key,
                ca,
                ..Provider::default()
            })
        };
        let apns = self
            .apns
            .as_ref()
            .map(|it| it.check(read(Service::Apns, &it.key_file, &it.ca_file)?));
        let fcm = self
            .fcm
            .as_ref()
            .map(|it| it.check(read(Service::Fcm, &it.key_file, &it.ca_file)?));
        let web = self
            .webpush
            .as_ref()
            .map(|it| it.check(read(Service::WebPush, &it.key_file, &it.ca_file)?));
        let mut providers = Vec::new();
        for (name, checked) in [("apns", apns), ("fcm", fcm), ("webpush", web)] {
            match checked.map(|it| it.and_then(check_template)).transpose() {
                Ok(provider) => providers.extend(provider.map(Arc::new)),
                Err((key, why)) => errors.at(
                    &format!("{path}.push.{name}.{key}"),
                    why,
                    "see docs/push.md",
                ),
            }
        }
        providers
    }
}

impl Apns {
    fn check(&self, files: Provider) -> Result<Provider, Mistake> {
        require(is_name(&self.key_id), "key_id", "must be the id of the key")?;
        require(
            is_name(&self.team_id),
            "team_id",
            "must be the id of your team",
        )?;
        let has_topics = !self.topics.is_empty() && self.topics.iter().all(|topic| is_name(topic));
        require(
            has_topics,
            "topics",
            "must list the bundle ids of your apps",
        )?;
        let is_https = self.url.starts_with("https://") && is_confidential(&self.url);
        require(
            self.url.is_empty() || is_https,
            "url",
            "is not an https URL",
        )?;
        Ok(Provider {
            has_content: self.content,
            template: self.template.trim().to_owned(),
            key: p256_key(&files.key)?.0,
            key_id: self.key_id.clone(),
            issuer: self.team_id.clone(),
            topics: self.topics.clone(),
            url: self.url.trim_end_matches('/').to_owned(),
            ..files
        })
    }
}

impl Fcm {
    fn check(&self, files: Provider) -> Result<Provider, Mistake> {
        // The error of the parser could quote the key.
        let invalid = || mistake("key_file", "is not the JSON key of a service account");
        let account: ServiceAccount = serde_json::from_slice(&files.key).map_err(|_| invalid())?;
        let key = private_key(account.private_key.as_bytes())
            .and_then(|key| key.rsa()?.private_key_to_der());
        require(
            is_name(&account.project_id),
            "key_file",
            "has an invalid project_id",
        )?;
        require(
            is_confidential(&account.token_uri),
            "key_file",
            "has a token_uri without https",
        )?;
        let url = if self.url.is_empty() {
            "https://fcm.googleapis.com"
        } else {
            self.url.trim_end_matches('/')
        };
        require(is_confidential(url), "url", "is not an https URL")?;
        Ok(Provider {
            has_content: self.content,
            template: self.template.trim().to_owned(),
            key: key.map_err(|_| invalid())?,
            key_id: account.private_key_id,
            issuer: account.client_email,
            url: format!("{url}/v1/projects/{}/messages:send", account.project_id),
            token_url: account.token_uri,
            ..files
        })
    }
}

impl WebPush {
    fn check(&self, files: Provider) -> Result<Provider, Mistake> {
        let is_uri = ["mailto:", "https://"]
            .iter()
            .any(|scheme| self.contact.starts_with(scheme));
        require(
            is_uri,
            "contact",
            "must be a URI such as \"mailto:admin@example.org\"",
        )?;
        let (key, public) = p256_key(&files.key)?;
        let key_id = URL_SAFE_NO_PAD.encode(public);
        Ok(Provider {
            has_content: self.content,
            template: self.template.trim().to_owned(),
            key,
            key_id,
            issuer: self.contact.clone(),
            ..files
        })
    }
}

fn check_template(provider: Provider) -> Result<Provider, Mistake> {
    PushTemplate::of(&provider).map_err(|why| ("template", why))?;
    Ok(provider)
}

fn mistake(key: &'static str, why: &str) -> Mistake {
    (key, why.to_owned())
}

fn require(holds: bool, key: &'static str, why: &str) -> Result<(), Mistake> {
    holds.then_some(()).ok_or_else(|| mistake(key, why))
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte))
}

/// Without a passphrase, OpenSSL would ask the terminal for that of an encrypted key.
fn private_key(pem: &[u8]) -> Result<PKey<Private>, ErrorStack> {
    PKey::private_key_from_pem_passphrase(pem, b"")
}

/// A private key as DER, and its public key.
fn p256_key(pem: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Mistake> {
    let key = private_key(pem).and_then(|key| key.ec_key()).ok();
    let key = key.filter(|key| key.group().curve_name() == Some(Nid::X9_62_PRIME256V1));
    let encoded = key.and_then(|key| key.private_key_to_der().ok().zip(public_point(&key).ok()));
    encoded.ok_or_else(|| mistake("key_file", "is not a private P-256 key in PEM format"))
}

/// The public key as an uncompressed point.
///
/// # Errors
/// OpenSSL has failed.
pub fn public_point(key: &EcKey<Private>) -> Result<Vec<u8>, ErrorStack> {
    let mut context = BigNumContext::new()?;
    key.public_key()
        .to_bytes(key.group(), PointConversionForm::UNCOMPRESSED, &mut context)
}
