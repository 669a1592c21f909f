//! `[[webhook]]` and `[[redis_stream]]`: the receivers of events.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_actors::redis_stream;
use muster_proto::events::{EventKind, Receiver};
use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;
use super::read_secret;

/// The minimum length of a webhook's key, in bytes.
const KEY_BYTES_MIN: usize = 24;

/// An HTTP endpoint that receives events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Webhook {
    /// Its name, for the log and the queue of its events.
    pub name: String,
    /// The URL to which events are posted.
    pub url: String,
    /// The file of the key that signs events, in base64.
    pub secret_file: Option<PathBuf>,
    /// The kinds of events to send.
    pub events: Vec<EventKind>,
    /// The accounts, rooms and domains whose events are sent; `*` means all.
    pub addresses: Vec<String>,
}

impl Webhook {
    /// Reads the signing key from `secret_file`: base64, with or without the prefix `whsec_`.
    ///
    /// # Errors
    /// The file is not named, cannot be read, or holds a short key.
    pub(crate) fn key(&self) -> Result<Vec<u8>, String> {
        let file = self.secret_file.as_deref().ok_or("is missing")?;
        let text = read_secret(file).map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&text).trim().to_owned();
        let key = STANDARD.decode(text.strip_prefix("whsec_").unwrap_or(&text)).unwrap_or_default();
        if key.len() < KEY_BYTES_MIN {
            return Err(format!("{} does not hold {KEY_BYTES_MIN} bytes in base64", file.display()));
        }
        Ok(key)
    }
}

muster_proto::with_defaults! {
    /// A stream of Redis that events are added to.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct RedisStream {
        /// Its name, for the log and the queue of its events. It differs from the names of all webhooks.
        pub name: String,
        /// The server: `redis://` or `rediss://`, host, port, and perhaps a user and the number of a database.
        pub url: String,
        /// File of the password.
        pub password_file: Option<PathBuf>,
        /// The key of the stream.
        pub key: String = "muster:events".into(),
        /// The approximate maximum number of events in the stream. Redis removes older ones.
        pub length_max: u64 = 100_000,
        /// The kinds of events to send.
        pub events: Vec<EventKind>,
        /// The accounts, rooms and domains whose events are sent; `*` means all.
        pub addresses: Vec<String>,
    }
}

impl RedisStream {
    /// A client for the stream, not yet connected.
    ///
    /// # Errors
    /// The URL or the password file is unusable. The text never contains the password.
    pub(crate) fn client(&self) -> Result<redis_stream::RedisStream, String> {
        let password = self.password_file.as_deref().map(read_secret).transpose();
        let password = password.map_err(|error| error.to_string())?;
        let password = password.map(|password| String::from_utf8_lossy(&password).trim().to_owned());
        redis_stream::RedisStream::new(&self.url, password.as_deref(), &self.key, self.length_max)
    }
}

/// The events and addresses that each receiver gets.
pub fn receivers(webhooks: &[Webhook], streams: &[RedisStream]) -> Vec<Receiver> {
    let receiver = |name: &String, kinds: &[EventKind], addresses: &[String]| Receiver {
        name: name.clone(),
        kinds: kinds.to_vec(),
        addresses: addresses.to_vec(),
    };
    let webhooks = webhooks.iter().map(|it| receiver(&it.name, &it.events, &it.addresses));
    webhooks.chain(streams.iter().map(|it| receiver(&it.name, &it.events, &it.addresses))).collect()
}

pub(super) fn check(webhooks: &[Webhook], streams: &[RedisStream], errors: &mut ConfigErrors) {
    for (index, webhook) in webhooks.iter().enumerate() {
        let path = |key: &str| format!("webhook.{index}.{key}");
        if !super::urls::is_confidential(&webhook.url) {
            let fix = "write an address with https://, or http:// and localhost";
            errors.at(&path("url"), "would send messages in the clear, or nowhere", fix);
        }
        if let Err(error) = webhook.key() {
            errors.at(
                &path("secret_file"),
                error,
                "run: openssl rand -base64 32 > webhook.secret; chmod 600 webhook.secret",
            );
        }
    }
    for (index, stream) in streams.iter().enumerate() {
        let path = |key: &str| format!("redis_stream.{index}.{key}");
        if let Err(error) = stream.client() {
            let fix = "write for example redis://127.0.0.1:6379, or rediss:// for TLS, and name a readable password_file";
            errors.at(&path("url"), error, fix);
        }
        if stream.key.is_empty() {
            errors.at(&path("key"), "is empty", "name the key of the stream, for example muster:events");
        }
        if stream.length_max == 0 {
            errors.at(&path("length_max"), "would keep no event", "set it to the number of events to keep");
        }
    }
    check_filters(&receivers(webhooks, streams), webhooks.len(), errors);
}

/// Checks the keys that all receivers have. The first `webhooks` entries are webhooks, and the others are streams.
fn check_filters(receivers: &[Receiver], webhooks: usize, errors: &mut ConfigErrors) {
    for (index, receiver) in receivers.iter().enumerate() {
        let path = |key: &str| match index.checked_sub(webhooks) {
            None => format!("webhook.{index}.{key}"),
            Some(index) => format!("redis_stream.{index}.{key}"),
        };
        let name = &receiver.name;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if name.is_empty() || !is_plain || receivers[..index].iter().any(|other| other.name == *name) {
            let fix = "give each webhook and redis_stream a name of its own, of letters, digits, - and _";
            errors.at(&path("name"), "is missing, taken or has other characters", fix);
        }
        if receiver.kinds.is_empty() {
            let fix = "name some: message, room_message, connected, disconnected, available, unavailable, subscription, push_needed";
            errors.at(&path("events"), "has no event", fix);
        }
        if receiver.addresses.is_empty() {
            let fix = "name accounts, rooms or domains, or \"*\" for all";
            errors.at(&path("addresses"), "is empty, so nothing would be sent", fix);
        }
    }
}
