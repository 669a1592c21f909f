//! The records that all readers produce.
//!
//! Names and addresses are the old server's text: not prepared and not checked. Times are
//! microseconds since the Unix epoch. XML is the text of one element that declares its own
//! namespaces. Only a stanza may lack `xmlns='jabber:client'`. XML can be malformed, so the
//! consumer parses it and reports what it refuses.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The length of a name that many records repeat, in bytes. A valid address is shorter
/// (RFC 7622 §3.1).
pub(crate) const NAME_BYTES_MAX: usize = 3072;
/// The reason for a longer name.
pub(crate) const NAME_TOO_LONG: &str = "Its name is too long.";

/// Cuts a longer name, and ends it with a character that no address can have.
pub(crate) fn shortened(mut name: String) -> String {
    if name.len() > NAME_BYTES_MAX {
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        name.push(char::REPLACEMENT_CHARACTER);
    }
    name
}

/// One unit of a source.
///
/// Records arrive in the order of these variants, except that the items of a node follow that node
/// directly. The messages of one archive are adjacent and in the old server's order, and so are an
/// account's offline messages. The same source always gives the same sequence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Record {
    /// Something that is left out. Unlike other records, it can arrive at any position.
    Skipped(Skipped),
    /// An account with its small data. Each address occurs once.
    Account(Box<Account>),
    /// A shared group.
    Group(Group),
    /// A room without its history.
    Room(Box<Room>),
    /// A PEP node or a node of a pubsub service.
    Node(Box<Node>),
    /// An item of the last [`Record::Node`]. The oldest item comes first.
    Item(Item),
    /// A message in the archive of an account or a room. The owner may have no
    /// record in the source.
    Archived(Archived),
    /// A message that waits for an account. It may also be in the archive, which its
    /// `<stanza-id/>` shows.
    Offline(Offline),
    /// An uploaded file.
    Upload(Upload),
    /// The name of a deleted account.
    Tombstone(Tombstone),
}

/// The bare address of an account, a room or a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Address {
    /// The domain.
    pub domain: String,
    /// The local part. It is empty for a service.
    pub name: String,
}

impl Address {
    /// The address `name@domain`. A part that is far too long is cut, and stays invalid.
    pub fn new(name: impl Into<String>, domain: impl Into<String>) -> Self {
        Self {
            domain: shortened(domain.into()),
            name: shortened(name.into()),
        }
    }

    /// Splits an address and drops its resource.
    pub fn of(text: &str) -> Self {
        let bare = text.split_once('/').map_or(text, |(bare, _)| bare);
        let (name, domain) = bare.split_once('@').unwrap_or(("", bare));
        Self::new(name, domain)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() {
            f.write_str(&self.domain)
        } else {
            write!(f, "{}@{}", self.name, self.domain)
        }
    }
}

/// A bad record, or a store, table or rule that no reader understands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    /// The kind of data, such as `archived message` or `table mqtt_pub`.
    pub what: String,
    /// Where it is: an address, or a file or table with a position.
    pub place: String,
    /// Why it is left out. It contains no password and no message text.
    pub reason: String,
    /// Whose data it may belong to.
    pub damage: Damage,
}

/// The data that a [`Skipped`] may belong to.
///
/// A repeated import removes data that the source lacks, because it was deleted on the old server.
/// It keeps the data that a reader may have missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Damage {
    /// None that a user would miss, such as a cache or the leftovers of a deleted account.
    None,
    /// That of this owner, named as in [`Self::Of`]. But no import removes data of this kind, such
    /// as Prosody's archived messages.
    Lost(String),
    /// The archive of this owner in ejabberd, named as in [`Self::Of`]. An empty name stands for any.
    Archive(String),
    /// As [`Self::Lost`], for some accounts or rooms of this domain or service.
    LostAt(String),
    /// That of the account, room, group or service with this address, or of this name in any
    /// domain.
    Of(String),
    /// That of any owner, because the record or the symbolic link does not show its owner. The
    /// import continues, and removes nothing.
    UnknownOwner,
    /// Any data, in any amount. The import refuses such a source unless the operator allows it.
    Unknown,
}

impl Damage {
    /// The data of an address, or of a name in any domain.
    pub fn of(owner: impl fmt::Display) -> Self {
        Self::Of(owner_text(owner))
    }

    /// The same for data that no import removes.
    pub fn lost(owner: impl fmt::Display) -> Self {
        Self::Lost(owner_text(owner))
    }

    /// The same for an archive of ejabberd.
    pub fn archive(owner: &str) -> Self {
        Self::Archive(owner_text(owner))
    }

    /// As [`Self::lost`], for the accounts or rooms of a host. An empty name stands for any host.
    pub fn lost_at(host: &str) -> Self {
        match host {
            "" => Self::lost(""),
            _ => Self::LostAt(owner_text(host)),
        }
    }
}

/// The import keeps these texts in memory. No valid address is longer (RFC 7622 §3.1).
fn owner_text(owner: impl fmt::Display) -> String {
    const CHARS_MAX: usize = 2047;
    owner.to_string().chars().take(CHARS_MAX).collect()
}

/// An account.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Account {
    /// The address.
    pub address: Address,
    /// `None` if the source has data for this address but no usable login. Then the old server
    /// checked passwords elsewhere, as with LDAP, or the data remains from a deleted account.
    pub credentials: Option<Credentials>,
    /// The old server refuses its logins: the account is disabled, banned or not confirmed.
    pub is_disabled: bool,
    /// The time of registration.
    pub created: Option<i64>,
    /// The time of the last logout, and the status text of that logout.
    pub last_seen: Option<(i64, String)>,
    /// The contacts.
    pub roster: Vec<Contact>,
    /// Subscription requests that the user has not answered.
    pub requests: Vec<Request>,
    /// Blocked addresses (XEP-0191), including the privacy rules that are blocks.
    pub blocked: Vec<String>,
    /// Archive preferences (XEP-0441).
    pub archive_preferences: Option<ArchivePreferences>,
    /// `<vCard xmlns='vcard-temp'/>`. Prosody often has the profile only in PEP, as
    /// vCard4 and avatar.
    pub vcard: Option<String>,
    /// Elements in private XML storage (XEP-0049). Bookmarks can be here, in PEP or in both.
    pub private: Vec<String>,
    /// The registrations for push notifications, newest first.
    pub push: Vec<PushRegistration>,
}

/// The registration of a device at an app server (XEP-0357).
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PushRegistration {
    /// The time at which the app last registered.
    pub time: Option<i64>,
    /// The `<enable/>` with which the app would register again. It can have secrets.
    pub xml: String,
}

impl fmt::Debug for PushRegistration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PushRegistration {{ time: {:?} }}", self.time)
    }
}

/// The password or the keys of an account. Both are absent if the account exists, and the source
/// has only a placeholder for its password.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The password, if the old server stored it as plain text.
    pub password: Option<String>,
    /// At most one set of keys for each hash.
    pub scram: Vec<ScramKeys>,
}

impl Credentials {
    /// Whether no password can open the account.
    pub fn is_empty(&self) -> bool {
        self.password.is_none() && self.scram.is_empty()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hashes: Vec<_> = self.scram.iter().map(|keys| keys.hash).collect();
        write!(
            f,
            "Credentials {{ has_password: {}, scram: {hashes:?} }}",
            self.password.is_some()
        )
    }
}

/// The stored keys of RFC 5802 §3, as raw bytes. Both keys have the length of the hash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramKeys {
    /// The hash function.
    pub hash: ScramHash,
    /// The salt. It is not empty.
    pub salt: Vec<u8>,
    /// The iteration count. It is not zero.
    pub iterations: u32,
    /// `StoredKey`.
    pub stored_key: Vec<u8>,
    /// `ServerKey`.
    pub server_key: Vec<u8>,
}

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScramHash {
    /// SHA-1, with keys of 20 bytes.
    Sha1,
    /// SHA-256, with keys of 32 bytes.
    Sha256,
    /// SHA-512, with keys of 64 bytes.
    Sha512,
}

/// A roster item (RFC 6121 §2.1.2).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The address of the contact.
    pub jid: String,
    /// The name that the user gave the contact. It is not empty.
    pub name: Option<String>,
    /// The user receives the contact's presence: subscription `to` or `both`.
    pub to: bool,
    /// The contact receives the user's presence: subscription `from` or `both`.
    pub from: bool,
    /// The user waits for an answer: `ask='subscribe'`.
    pub ask: bool,
    /// The user has approved a future request (RFC 6121 §3.4).
    pub approved: bool,
    /// The groups, sorted.
    pub groups: Vec<String>,
}

/// An open subscription request (RFC 6121 §3.1.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The address of the sender.
    pub from: String,
    /// The text in `<status/>`.
    pub status: Option<String>,
    /// The nickname of the sender (XEP-0172).
    pub nick: Option<String>,
}

/// Which messages an account archives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivePreferences {
    /// `always`, `never` or `roster`. `None` means the default of the server.
    pub default: Option<String>,
    /// Addresses whose messages are always archived.
    pub always: Vec<String>,
    /// Addresses whose messages are never archived.
    pub never: Vec<String>,
}

/// A shared group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The domain of the group.
    pub domain: String,
    /// The id within the domain.
    pub id: String,
    /// The name that rosters show.
    pub name: Option<String>,
    /// The description.
    pub description: Option<String>,
    /// Every account of the domain is a member, in addition to `members`.
    pub has_all_users: bool,
    /// The bare addresses of the members.
    pub members: Vec<String>,
    /// The groups that members see, as `id` or `id@domain`. Members see each other only if
    /// it has this group.
    pub displayed: Vec<String>,
}

/// The values of a configuration form, by the standard name of the field. Booleans are `0` and `1`.
pub type Form = BTreeMap<String, Vec<String>>;

/// A room (XEP-0045).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// The address.
    pub address: Address,
    /// Fields such as `muc#roomconfig_roomname`. These always exist: `persistentroom`,
    /// `publicroom`, `membersonly`, `moderatedroom`, `whois`, `changesubject` and
    /// `passwordprotectedroom`. `roomsecret` exists only if the room asks for it.
    pub config: Form,
    /// The subject.
    pub subject: Option<Subject>,
    /// The affiliations.
    pub affiliations: Vec<Affiliation>,
    /// Reserved nicknames, as bare address and nickname.
    pub nicknames: Vec<(String, String)>,
    /// `<vCard xmlns='vcard-temp'/>` with the avatar of the room.
    pub vcard: Option<String>,
    /// The secret from which the old server derives occupant ids (XEP-0421).
    pub occupant_id_salt: Option<String>,
    /// The subscribers (MucSub), sorted. Each address occurs once.
    pub subscribers: Vec<Subscriber>,
    /// The hats, sorted. Each URI occurs once.
    pub hats: Vec<Hat>,
}

/// A user who gets the events of a room without being in it (MucSub).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subscriber {
    /// The bare address.
    pub jid: String,
    /// The nickname under which the user writes.
    pub nick: String,
    /// The nodes of the wanted events, such as `urn:xmpp:mucsub:nodes:messages`.
    pub nodes: Vec<String>,
}

/// A title that a room shows in the presence of some users (XEP-0317).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hat {
    /// The URI that names the hat.
    pub uri: String,
    /// The title.
    pub title: String,
    /// The colour, as an angle.
    pub hue: Option<String>,
    /// The addresses of the users who have the hat, sorted.
    pub users: Vec<String>,
}

/// The subject of a room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The text. It is not empty.
    pub text: String,
    /// The nickname of the author.
    pub nick: Option<String>,
    /// The time of the change.
    pub time: Option<i64>,
}

/// An affiliation with a room or a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affiliation {
    /// A bare address or a domain.
    pub jid: String,
    /// The word of XEP-0045 or XEP-0060, such as `owner` or `publish-only`. It is never `none`.
    pub affiliation: String,
    /// The reason that an administrator gave.
    pub reason: Option<String>,
}

/// A node (XEP-0060).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The account of a PEP node, or the service, whose `name` is empty.
    pub owner: Address,
    /// The name of the node.
    pub name: String,
    /// Fields such as `pubsub#max_items`, which is a number or `max`. `pubsub#access_model` always
    /// exists. It is `whitelist` if the source has lost the configuration.
    pub config: Form,
    /// The affiliations. The account of a PEP node may be absent.
    pub affiliations: Vec<Affiliation>,
    /// The addresses whose subscription has the state `subscribed`.
    pub subscribers: Vec<String>,
}

/// An item of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The id.
    pub id: String,
    /// The address of the publisher.
    pub publisher: Option<String>,
    /// The time of the last publication.
    pub time: Option<i64>,
    /// The payload. It is empty for an item without one.
    pub xml: String,
}

/// A message in an archive (XEP-0313).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The account or the room.
    pub owner: Address,
    /// The owner is a room.
    pub is_room: bool,
    /// The id that clients know. ejabberd's ids are `time` as a decimal number.
    pub id: String,
    /// The time. Prosody's times can be whole seconds, equal, and lower than that of
    /// the previous message.
    pub time: i64,
    /// For an account: the other party, if the source names it. For a room: the real address of the
    /// sender, if the source has it. An anonymous room must not show it.
    pub peer: Option<String>,
    /// The `<message/>`. In a room it is from `room@service/nickname`, without `to`
    /// and the real address.
    pub xml: String,
    /// Its row, if it comes from a database that a later run can read in part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// The row of an archived message in a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The id of the row.
    pub id: i64,
    /// The read has left out the messages that an earlier run has read.
    pub is_excerpt: bool,
}

/// An offline message (XEP-0160).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offline {
    /// The recipient.
    pub owner: Address,
    /// The time of arrival, if the source has it.
    pub time: Option<i64>,
    /// The `<message/>`, without the `<delay/>` that the old server added.
    pub xml: String,
}

/// An uploaded file (XEP-0363).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The host of the upload service, if the source names it.
    pub host: Option<String>,
    /// The path of the old URL with the old server's default prefix, not percent-encoded:
    /// `/file_share/ID/NAME` for Prosody, `/upload/HASH/RANDOM/NAME` for ejabberd.
    pub url_path: String,
    /// The name of the file.
    pub name: String,
    /// The media type, if the source has it.
    pub content_type: Option<String>,
    /// The account that uploaded the file, if it is known.
    pub uploader: Option<Address>,
    /// The time of the upload.
    pub time: i64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// A regular file inside the source, reached without a symbolic link.
    pub file: PathBuf,
}

/// The name of a deleted account, which the old server lets nobody register again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The address. An administrator may have created its account again.
    pub address: Address,
    /// The time of the deletion.
    pub time: i64,
}
