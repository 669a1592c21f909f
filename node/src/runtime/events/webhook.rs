//! Webhooks, signed according to the Standard Webhooks specification.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_actors::now;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};

use super::{ANSWER_TIME_MAX, Event};
use crate::config;

/// One webhook.
pub(super) struct Webhook {
    pub(super) name: String,
    url: String,
    key: Vec<u8>,
    agent: ureq::Agent,
}

impl Webhook {
    pub(super) fn new(webhook: &config::Webhook) -> Option<Self> {
        let key = webhook.key().map_err(|error| tracing::error!(error, "a webhook gets no events")).ok()?;
        let tls =
            TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(RootCerts::PlatformVerifier);
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(ANSWER_TIME_MAX))
            .tls_config(tls.build())
            .max_redirects(0)
            .build();
        Some(Self { name: webhook.name.clone(), url: webhook.url.clone(), key, agent: agent.into() })
    }

    /// Sends one event and waits until it is accepted.
    pub(super) fn send(&self, event: &Event) -> Result<(), String> {
        let id = event.id(&self.name);
        let seconds = (now().0 / 1_000).to_string();
        let signature = self.sign(&id, &seconds, &event.json).map_err(|error| error.to_string())?;
        let request = self
            .agent
            .post(&self.url)
            .header("content-type", "application/json")
            .header("webhook-id", &id)
            .header("webhook-timestamp", &seconds)
            .header("webhook-signature", format!("v1,{signature}"));
        request.send(&event.json[..]).map(drop).map_err(|error| error.to_string())
    }

    fn sign(&self, id: &str, seconds: &str, event: &[u8]) -> Result<String, openssl::error::ErrorStack> {
        let key = PKey::hmac(&self.key)?;
        let mut signer = Signer::new(MessageDigest::sha256(), &key)?;
        signer.update(format!("{id}.{seconds}.").as_bytes())?;
        signer.update(event)?;
        Ok(STANDARD.encode(signer.sign_to_vec()?))
    }
}
