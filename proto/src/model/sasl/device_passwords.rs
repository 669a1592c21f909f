//! Device passwords: generated passwords that each serve one device, and that the user
//! revokes one by one.
//!
//! SCRAM sends one salt before the client shows which password it has. So all passwords of an
//! account share their salts. The resource of a session names its device password. Revocations and
//! restrictions find the session by that name.

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::Jid;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::credentials::{Credentials, Keys};
use crate::base::hash::Hash;
use crate::base::time::Timestamp;

/// The number of device passwords that a user can create.
pub const DEVICE_PASSWORDS_MAX: usize = 20;
/// The number of device passwords that expire. The web chat gets them. A further one
/// replaces the oldest.
pub const EXPIRING_MAX: usize = 10;
/// The maximum length of the name of a device, in characters.
pub const NAME_CHARS_MAX: usize = 64;
/// The start of every device password. Such a password is never sent to a provider of accounts.
const PREFIX: &str = "device-";
/// The characters of passwords and ids. Each carries five bits. Those that look alike are left out.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// The number of random characters of a password, and of each of its groups.
const PASSWORD_CHARS: usize = 20;
const GROUP_CHARS: usize = 5;
/// An id is this character and [`ID_CHARS`] random characters.
pub(crate) const ID_START: char = '~';
const ID_CHARS: usize = 8;
/// Takes the place of an id for an administrator whose stream a branch relays. The branch can
/// write to that stream.
pub const VISITING: &str = "~visiting";

/// The stored form of a device password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DevicePassword {
    /// The id, which is a part of the resource of each session with this password.
    pub id: String,
    /// The name of the device, from the user.
    pub name: String,
    /// The time of creation.
    pub created: Timestamp,
    /// The time from which logins are refused. `None`: the password is valid until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// The hash for PLAIN, in Base64. The password has 100 random bits, so a fast hash suffices.
    digest: String,
    keys: Vec<(Hash, Keys)>,
}

/// The salts and iterations that the device passwords of an account must use.
#[derive(Clone, Debug)]
pub struct Salts([(Hash, Keys); 3]);

impl Salts {
    /// The salts of an account. Without keys, the account keeps the salts that an unknown account
    /// of this name shows.
    pub fn of(account: &str, found: &Credentials, secret: &[u8; 32], iterations: u32) -> Self {
        Self(Hash::ALL.map(|hash| {
            // The keys that a login adds later have one salt: see `Upgrade`.
            let source = if found.has_keys() { Hash::Sha256 } else { hash };
            let fake = || Keys::fake(source, account, secret, iterations);
            (
                hash,
                found.challenge_keys(hash).cloned().unwrap_or_else(fake),
            )
        }))
    }
}

impl DevicePassword {
    /// Generates a password, and returns it with its stored form. Takes milliseconds.
    /// `random` must come from a cryptographic generator.
    pub fn generate(
        name: &str,
        salts: &Salts,
        random: [u8; 28],
        created: Timestamp,
    ) -> (String, Self) {
        let text = |bytes: &[u8]| -> String {
            bytes
                .iter()
                .map(|byte| char::from(ALPHABET[usize::from(byte % 32)]))
                .collect()
        };
        let (secret, id) = random.split_at(PASSWORD_CHARS);
        let password = format!(
            "{PREFIX}{}",
            secret
                .chunks(GROUP_CHARS)
                .map(text)
                .collect::<Vec<_>>()
                .join("-")
        );
        let derive = |(hash, like): &(Hash, Keys)| {
            (
                *hash,
                Keys::derive(*hash, password.as_bytes(), &like.salt, like.iterations),
            )
        };
        let stored = Self {
            id: format!("{ID_START}{}", text(id)),
            name: name
                .chars()
                .filter(|c| !c.is_control())
                .take(NAME_CHARS_MAX)
                .collect(),
            created,
            expires: None,
            digest: digest(&password),
            keys: salts.0.iter().map(derive).collect(),
        };
        (password, stored)
    }

    /// Whether the password permits logins at this time.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.expires.is_none_or(|expires| now < expires)
    }

    /// Whether this is the password. The comparison takes constant time.
    pub fn matches(&self, password: &str) -> bool {
        digest(password)
            .as_bytes()
            .ct_eq(self.digest.as_bytes())
            .into()
    }

    pub(super) fn keys(&self, hash: Hash) -> Option<&Keys> {
        self.keys
            .iter()
            .find(|(own, _)| *own == hash)
            .map(|(_, keys)| keys)
    }
}

impl Credentials {
    /// The keys whose salt and iterations a SCRAM challenge names.
    pub(super) fn challenge_keys(&self, hash: Hash) -> Option<&Keys> {
        self.keys(hash).or_else(|| self.devices.last()?.keys(hash))
    }
}

fn digest(password: &str) -> String {
    STANDARD.encode(Hash::Sha256.digest(password.as_bytes()))
}

/// Whether a password has the form of a device password.
pub fn has_form(password: &str) -> bool {
    password.strip_prefix(PREFIX).is_some_and(|groups| {
        groups.split('-').count() == PASSWORD_CHARS / GROUP_CHARS
            && groups
                .split('-')
                .all(|group| is_random_text(group, GROUP_CHARS))
    })
}

/// Whether a text has the form of [`DevicePassword::id`].
pub fn is_id(text: &str) -> bool {
    text.strip_prefix(ID_START)
        .is_some_and(|rest| is_random_text(rest, ID_CHARS))
}

fn is_random_text(text: &str, chars: usize) -> bool {
    text.len() == chars && text.bytes().all(|byte| ALPHABET.contains(&byte))
}

/// The id in the address of a session.
pub(crate) fn id_of(address: &Jid) -> Option<&str> {
    address
        .resource()?
        .as_str()
        .split('/')
        .find(|part| is_id(part))
}

/// Whether this address belongs to a session that has logged in with a device password,
/// or is [`VISITING`].
pub fn is_session(address: Option<&Jid>) -> bool {
    address.and_then(id_of).is_some()
}

/// The credential of a session, for the audit log.
pub fn credential(address: Option<&Jid>) -> String {
    match address.and_then(id_of) {
        None => crate::model::audit::MAIN_LOGIN.into(),
        Some(VISITING) => "login through a branch".into(),
        Some(id) => format!("device password {id}"),
    }
}

/// The resource of a client that has requested `name`: `name`, the id of its device password, and
/// the id of its FAST device. Clients request the resource of their last session, so earlier ids
/// are removed. The result can be empty.
pub fn resource(name: &str, password: Option<&str>, device: Option<&str>) -> String {
    let own = name
        .split('/')
        .filter(|part| !name.is_empty() && !is_id(part) && Some(*part) != device);
    own.chain(password)
        .chain(device)
        .collect::<Vec<_>>()
        .join("/")
}
