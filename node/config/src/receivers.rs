//! `[[webhook]]` and `[[redis_stream]]`: the receivers of events.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jid::BareJid;
use muster_actors::redis_stream;
use muster_proto::events::{EventKind, Receiver, journal};
use muster_secret::SecretSource;
use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;

/// The minimum length of a webhook's key, in bytes.
const KEY_BYTES_MIN: usize = 24;
/// The length of the name of an entry. The name is part of keys in the store, which are bounded.
const NAME_BYTES_MAX: usize = 1_023;

muster_proto::with_defaults! {
    /// An HTTP endpoint that receives events.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Webhook {
        /// Its name, for the log and the queue of its events.
        pub name: String,
        /// The URL to which events are posted. A journal can name `files:`, or `s3:` and
        /// the URL of a bucket.
        pub url: String,
        /// The file of the key that signs events, in base64.
        pub secret_file: Option<SecretSource>,
        /// The kinds of events to send.
        pub events: Vec<EventKind>,
        /// The accounts, rooms and domains whose events are sent; `*` means all.
        pub addresses: Vec<String>,
        /// The number of events in one request. Above 1, the body is an array.
        pub batch_max: usize = 1,
        /// Whether it is a journal. Then `events` is empty.
        pub journal: bool = false,
        /// The number of waiting events that their senders share.
        pub queue_max: u64 = journal::QUEUE_MAX,
        /// Whether the store keeps accepted events for a day, for a replay.
        pub replay: bool = true,
        /// Whether the event `push_needed` has the stanza.
        pub push_content: bool = false,
    }
}

impl Webhook {
    /// Reads the signing key from `secret_file`: base64, with or without the prefix `whsec_`.
    ///
    /// # Errors
    /// The file is not named, cannot be read, or holds a short key.
    pub fn key(&self) -> Result<Vec<u8>, String> {
        signing_key(self.secret_file.as_ref())
    }
}

/// See [`Webhook::key`].
///
/// # Errors
/// The secret is missing, cannot be read, or does not hold enough bytes in base64.
pub fn signing_key(file: Option<&SecretSource>) -> Result<Vec<u8>, String> {
    let file = file.ok_or("is missing")?;
    let text = file.read().map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&text).trim().to_owned();
    let key = STANDARD
        .decode(text.strip_prefix("whsec_").unwrap_or(&text))
        .unwrap_or_default();
    if key.len() < KEY_BYTES_MIN {
        return Err(format!(
            "{file} does not hold {KEY_BYTES_MIN} bytes in base64"
        ));
    }
    Ok(key)
}

muster_proto::with_defaults! {
    /// A stream of Redis that events are added to.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct RedisStream {
        /// Its name, for the log and the queue of its events. It differs from the
        /// names of all webhooks.
        pub name: String,
        /// The server: `redis://` or `rediss://`, host, port, and perhaps a user and the
        /// number of a database.
        pub url: String,
        /// File of the password.
        pub password_file: Option<SecretSource>,
        /// The key of the stream.
        pub key: String = "muster:events".into(),
        /// The approximate maximum number of events in the stream. Only read ones are removed.
        pub length_max: u64 = 100_000,
        /// The kinds of events to send.
        pub events: Vec<EventKind>,
        /// The accounts, rooms and domains whose events are sent; `*` means all.
        pub addresses: Vec<String>,
        /// Whether the event `push_needed` has the stanza.
        pub push_content: bool = false,
    }
}

impl RedisStream {
    /// A client for the stream, not yet connected.
    ///
    /// # Errors
    /// The URL or the password file is unusable. The text never contains the password.
    pub fn client(&self) -> Result<redis_stream::RedisStream, String> {
        let password = self
            .password_file
            .as_ref()
            .map(SecretSource::read)
            .transpose();
        let password = password.map_err(|error| error.to_string())?;
        let password =
            password.map(|password| String::from_utf8_lossy(&password).trim().to_owned());
        redis_stream::RedisStream::new(&self.url, password.as_deref(), &self.key, self.length_max)
    }
}

/// The normal form of a bare address (RFC 7622). Other text stays.
pub(super) fn normalised(text: impl AsRef<str>) -> String {
    let text = text.as_ref();
    BareJid::new(text).map_or_else(|_| text.to_owned(), |jid| jid.to_string())
}

/// The events and addresses that each receiver gets.
pub fn receivers(webhooks: &[Webhook], streams: &[RedisStream]) -> Vec<Receiver> {
    let receiver =
        |name: &String, kinds: &[EventKind], addresses: &[String], has_push_content| Receiver {
            name: name.clone(),
            kinds: kinds.to_vec(),
            addresses: addresses.iter().map(normalised).collect(),
            journal_max: None,
            has_push_content,
        };
    let webhooks = webhooks.iter().map(|it| {
        let plain = receiver(&it.name, &it.events, &it.addresses, it.push_content);
        if it.journal {
            Receiver {
                addresses: plain.addresses,
                has_push_content: plain.has_push_content,
                journal_max: Some(it.queue_max),
                ..Receiver::journal(&it.name, &[])
            }
        } else {
            plain
        }
    });
    webhooks
        .chain(
            streams
                .iter()
                .map(|it| receiver(&it.name, &it.events, &it.addresses, it.push_content)),
        )
        .collect()
}

/// Checks the URL and the secret of a webhook or a filter. `entry` is the beginning of their keys.
pub(super) fn check_endpoint(
    entry: &str,
    url: &str,
    secret: Option<&SecretSource>,
    errors: &mut ConfigErrors,
) {
    let path = |key: &str| format!("{entry}.{key}");
    if !super::urls::is_confidential(url) {
        let fix = "write an address with https://, or http:// and localhost";
        errors.at(
            &path("url"),
            "would send messages in the clear, or nowhere",
            fix,
        );
    }
    if let Err(error) = signing_key(secret) {
        errors.at(
            &path("secret_file"),
            error,
            "run: openssl rand -base64 32 > webhook.secret; chmod 600 webhook.secret",
        );
    }
}

pub(super) fn is_plain_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub(super) fn check(
    webhooks: &[Webhook],
    streams: &[RedisStream],
    shares_files: bool,
    has_bucket: bool,
    errors: &mut ConfigErrors,
) {
    for (index, webhook) in webhooks.iter().enumerate() {
        let path = |key: &str| format!("webhook.{index}.{key}");
        let url = match webhook.url.as_str() {
            "files:" if webhook.journal => "https://localhost",
            url => url
                .strip_prefix("s3:")
                .filter(|_| webhook.journal)
                .unwrap_or(url),
        };
        check_endpoint(
            &format!("webhook.{index}"),
            url,
            webhook.secret_file.as_ref(),
            errors,
        );
        if webhook.url == "files:" && !shares_files {
            let fix = "set upload.store = \"directory\", or name a bucket with s3:";
            errors.at(&path("url"), "needs a directory that all nodes share", fix);
        }
        if webhook.url.starts_with("s3:") && !has_bucket {
            let fix = "set upload.store = \"s3\", or name another receiver";
            errors.at(
                &path("url"),
                "needs the access key of the bucket of uploads",
                fix,
            );
        }
        if !(1..=100).contains(&webhook.batch_max) {
            errors.at(
                &path("batch_max"),
                "must be between 1 and 100",
                "1 sends each event alone",
            );
        }
        if webhook.journal && !webhook.events.is_empty() {
            errors.at(
                &path("events"),
                "cannot be chosen for a journal",
                "leave it out",
            );
        }
        if webhook.queue_max == 0 {
            errors.at(
                &path("queue_max"),
                "would refuse every message",
                "leave it out",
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
            errors.at(
                &path("key"),
                "is empty",
                "name the key of the stream, for example muster:events",
            );
        }
        if stream.events.contains(&EventKind::PasswordLink) {
            errors.at(
                &path("events"),
                "has password_link, which a stream would store",
                "use a webhook for it",
            );
        }
        if stream.length_max == 0 {
            errors.at(
                &path("length_max"),
                "would keep no event",
                "set it to the number of events to keep",
            );
        }
    }
    check_filters(&receivers(webhooks, streams), webhooks.len(), errors);
}

/// Checks the keys that all receivers have. The first `webhooks` entries are webhooks, and the
/// others are streams.
fn check_filters(receivers: &[Receiver], webhooks: usize, errors: &mut ConfigErrors) {
    for (index, receiver) in receivers.iter().enumerate() {
        let path = |key: &str| match index.checked_sub(webhooks) {
            None => format!("webhook.{index}.{key}"),
            Some(index) => format!("redis_stream.{index}.{key}"),
        };
        let name = &receiver.name;
        if !is_plain_name(name) || receivers[..index].iter().any(|other| other.name == *name) {
            let fix =
                "give each webhook and redis_stream a name of its own, of letters, digits, - and _";
            errors.at(
                &path("name"),
                "is missing, taken, too long or has other characters",
                fix,
            );
        }
        if receiver.kinds.is_empty() {
            let fix = "name some, such as message and room_message; /manual/events lists all";
            errors.at(&path("events"), "has no event", fix);
        }
        if receiver.has_push_content && !receiver.kinds.contains(&EventKind::PushNeeded) {
            errors.at(
                &path("push_content"),
                "needs the event push_needed",
                "add that event, or leave this key out",
            );
        }
        for address in receiver
            .addresses
            .iter()
            .filter(|it| *it != "*" && BareJid::new(it).is_err())
        {
            errors.at(
                &path("addresses"),
                format!("{address:?} is no account, room or domain"),
                "correct it",
            );
        }
        if receiver.addresses.is_empty() {
            let fix = "name accounts, rooms or domains, or \"*\" for all";
            errors.at(
                &path("addresses"),
                "is empty, so nothing would be sent",
                fix,
            );
        }
    }
}
