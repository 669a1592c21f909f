//! The data that is written into a server's store before a feature is timed.

use std::sync::LazyLock;

use data_encoding::BASE64;
use jiff::{SignedDuration, Timestamp};
use muster_kit::protocol::sasl;
use openssl::hash::MessageDigest;

/// The password of all accounts.
pub(super) const PASSWORD: &str = "bench-password";
pub(super) const PUBSUB_NS: &str = "http://jabber.org/protocol/pubsub";
/// The node with the id of an avatar (XEP-0084).
pub(super) const AVATAR_NODE: &str = "urn:xmpp:avatar:metadata";
/// The id of each avatar.
pub(super) const AVATAR_ID: &str = "111f4b3c50d7b0df729d299bc6f8e9ef9066971f";
/// The hash of a password is no part of any feature, so all servers get a cheap one.
pub(super) const ITERATIONS: u32 = 1;
pub(super) const SALT: &str = "0123456789abcdef";
/// The time between two messages of an archive.
const MESSAGE_INTERVAL: SignedDuration = SignedDuration::from_secs(3);

/// The time after the newest message of each archive, in whole seconds.
static ARCHIVE_END: LazyLock<Timestamp> =
    LazyLock::new(|| Timestamp::from_second(Timestamp::now().as_second()).unwrap_or_default());

/// An account and its data.
#[derive(Clone, Default)]
pub(super) struct User {
    pub(super) address: String,
    /// The items of the roster, each with the subscription "both".
    pub(super) contacts: Vec<String>,
    /// The archive, from the oldest message to the newest.
    pub(super) archive: Vec<Archived>,
    /// Whether [`AVATAR_NODE`] has an item.
    pub(super) has_avatar: bool,
}

/// A chat message that a user has received.
#[derive(Clone)]
pub(super) struct Archived {
    /// The bare address of the sender.
    pub(super) peer: String,
    pub(super) time: Timestamp,
    /// Text that needs no escaping in XML, SQL or Lua.
    pub(super) body: String,
}

/// The keys of [`PASSWORD`] for one mechanism (RFC 5802 §3).
pub(super) struct Keys {
    pub(super) mechanism: &'static str,
    pub(super) stored: Vec<u8>,
    pub(super) server: Vec<u8>,
}

impl User {
    /// An account without data.
    pub(super) fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            ..Self::default()
        }
    }

    pub(super) fn with_contacts(self, contacts: &[String]) -> Self {
        let contacts = contacts.to_vec();
        Self { contacts, ..self }
    }

    pub(super) fn with_avatar(self) -> Self {
        Self {
            has_avatar: true,
            ..self
        }
    }

    /// Adds an archive of `count` messages from `peers` in turn. Message n has the word `wordn`.
    pub(super) fn with_archive(self, count: usize, peers: &[String]) -> Self {
        let message = |(number, peer): (usize, &String)| Archived {
            peer: peer.clone(),
            time: *ARCHIVE_END - MESSAGE_INTERVAL * (count - number) as i32,
            body: body(number),
        };
        let archive = (0..count).zip(peers.iter().cycle()).map(message).collect();
        Self { archive, ..self }
    }

    pub(super) fn has_data(&self) -> bool {
        self.has_avatar || !self.contacts.is_empty() || !self.archive.is_empty()
    }

    /// The local part of the address.
    pub(super) fn name(&self) -> &str {
        self.address.split('@').next().unwrap_or_default()
    }
}

impl Archived {
    /// The id in the archive.
    pub(super) fn id(&self) -> i64 {
        self.time.as_microsecond()
    }

    pub(super) fn xml(&self, owner: &User) -> String {
        format!(
            "<message xmlns='jabber:client' from='{}/phone' to='{}' type='chat' id='m{}'>\
             <body>{}</body></message>",
            self.peer,
            owner.address,
            self.id(),
            self.body
        )
    }
}

impl Keys {
    /// The keys for SCRAM-SHA-1, which the peers use.
    pub(super) fn sha1() -> anyhow::Result<Self> {
        Self::derive("SCRAM-SHA-1", MessageDigest::sha1())
    }

    /// The keys for all mechanisms of Muster, which would add missing ones at the first login.
    pub(super) fn all() -> anyhow::Result<[Self; 3]> {
        Ok([
            Self::sha1()?,
            Self::derive("SCRAM-SHA-256", MessageDigest::sha256())?,
            Self::derive("SCRAM-SHA-512", MessageDigest::sha512())?,
        ])
    }

    fn derive(mechanism: &'static str, digest: MessageDigest) -> anyhow::Result<Self> {
        let keys = sasl::Keys::derive(digest, PASSWORD, SALT.as_bytes(), ITERATIONS)?;
        Ok(Self {
            mechanism,
            stored: keys.stored,
            server: keys.server,
        })
    }

    /// The salt, the stored key and the server key in base64.
    pub(super) fn base64(&self) -> [String; 3] {
        [SALT.as_bytes(), &self.stored[..], &self.server[..]].map(|bytes| BASE64.encode(bytes))
    }
}

/// The text of message number `number`.
pub(super) fn body(number: usize) -> String {
    format!("Shall we meet at the station after work and walk to the market together word{number}")
}

/// A chat message.
pub(super) fn chat(to: &str, number: usize) -> String {
    let body = body(number);
    format!("<message to='{to}' type='chat' id='m{number}'><body>{body}</body></message>")
}

/// The payload of an item of [`AVATAR_NODE`].
pub(super) fn avatar(id: &str) -> String {
    format!(
        "<metadata xmlns='{AVATAR_NODE}'><info bytes='12345' id='{id}' type='image/png'/></metadata>"
    )
}

/// The request that publishes an item.
pub(super) fn publish(node: &str, id: &str, payload: &str) -> String {
    let item = format!("<item id='{id}'>{payload}</item>");
    format!("<pubsub xmlns='{PUBSUB_NS}'><publish node='{node}'>{item}</publish></pubsub>")
}

/// A submitted form (XEP-0004).
pub(super) fn form(form_type: &str, fields: &[(&str, &str)]) -> String {
    let field =
        |(name, value): &(_, _)| format!("<field var='{name}'><value>{value}</value></field>");
    let fields: String = fields.iter().map(field).collect();
    format!(
        "<x xmlns='jabber:x:data' type='submit'>\
         <field var='FORM_TYPE' type='hidden'><value>{form_type}</value></field>{fields}</x>"
    )
}

/// The content of a file or a photo, which no store can compress.
pub(super) fn random_bytes(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    rand::fill(&mut bytes[..]);
    bytes
}
