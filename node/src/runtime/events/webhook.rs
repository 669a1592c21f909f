//! Webhooks, signed according to the Standard Webhooks specification.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_actors::now;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};

use super::{Event, RESPONSE_TIME_MAX};
use crate::config;

pub(super) struct Webhook {
    pub(super) name: String,
    url: String,
    settings: config::Webhook,
    agent: ureq::Agent,
}

impl Webhook {
    pub(super) fn new(webhook: &config::Webhook) -> Option<Self> {
        webhook
            .key()
            .map_err(|error| tracing::error!(error, "a webhook cannot be used and gets no events"))
            .ok()?;
        let tls =
            TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(RootCerts::PlatformVerifier);
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(RESPONSE_TIME_MAX))
            .tls_config(tls.build())
            .max_redirects(0)
            .build();
        Some(Self {
            name: webhook.name.clone(),
            url: webhook.url.clone(),
            settings: webhook.clone(),
            agent: agent.into(),
        })
    }

    /// Sends one event and waits until it is accepted.
    pub(super) fn send(&self, event: &Event) -> Result<(), String> {
        let id = event.id(&self.name);
        let seconds = (now().0 / 1_000).to_string();
        let signature = Self::sign(&self.settings.key()?, &id, &seconds, &event.json)
            .map_err(|error| error.to_string())?;
        let request = self
            .agent
            .post(&self.url)
            .header("content-type", "application/json")
            .header("webhook-id", &id)
            .header("webhook-timestamp", &seconds)
            .header("webhook-signature", format!("v1,{signature}"));
        let status = request.send(&event.json[..]).map_err(|error| error.to_string())?.status();
        // ureq does not report a redirect as an error.
        if status.is_success() { Ok(()) } else { Err(format!("http status: {}", status.as_u16())) }
    }

    fn sign(key: &[u8], id: &str, seconds: &str, event: &[u8]) -> Result<String, openssl::error::ErrorStack> {
        let key = PKey::hmac(key)?;
        let mut signer = Signer::new(MessageDigest::sha256(), &key)?;
        signer.update(format!("{id}.{seconds}.").as_bytes())?;
        signer.update(event)?;
        Ok(STANDARD.encode(signer.sign_to_vec()?))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    #[test]
    fn a_redirect_does_not_accept_an_event() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            for status in [204, 301] {
                let (mut tcp, _) = listener.accept().unwrap();
                BufReader::new(&tcp).lines().map(Result::unwrap).find(|line| line == "{}").unwrap();
                let headers = "location: /new\r\nconnection: close\r\ncontent-length: 0";
                write!(tcp, "HTTP/1.1 {status} -\r\n{headers}\r\n\r\n").unwrap();
            }
        });
        let mut secret = tempfile::NamedTempFile::new().unwrap();
        secret.write_all(&[b'A'; 32]).unwrap();
        let config = config::Webhook { url, secret_file: Some(secret.path().into()), ..Default::default() };
        let webhook = Webhook::new(&config).unwrap();
        let event = Event { field: "1".into(), address: "a".into(), is_expired: false, json: b"{}\n".into() };
        assert_eq!([webhook.send(&event), webhook.send(&event)], [Ok(()), Err("http status: 301".into())]);
        server.join().unwrap();
    }
}
