//! Invitations (XEP-0401, XEP-0445, XEP-0379): their stored form, and their links.
//!
//! An invitation belongs to the account that made it, or to a domain. Its token names the
//! owner, so every node finds it. The store has only a digest of the token, so its readers
//! cannot use an invitation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug, Display, Formatter};
use std::time::Duration;

use data_encoding::HEXLOWER;
use jid::BareJid;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::base::time::Timestamp;
use crate::base::uri;
use crate::model::authorization::IssuingToken;
use crate::model::groups::GroupId;
use crate::model::names::{self, Name};
use crate::model::options::Options;
use crate::model::sasl::Hash;
use crate::store::{Store, StoreError, Write, table};

table! {
    /// The addresses of a domain that invitations have reserved.
    pub RESERVATIONS: Map<str, Reservation> = "reservations", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
    /// The invitations of an account or a domain, by the digest of their token.
    pub INVITATIONS: Map<str, Invitation> = "invitations", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, flags: [Access];
    /// The invitations of a domain's accounts that let a newcomer register, by
    /// [`Invitation::sort_key`]. Each value is a [`Token::path`].
    pub INVITATION_INDEX: Map<str, String> = "invitation-index", Codec::TEXT,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    /// The invitations that an administrator has made for other owners. Each field is the owner, a
    /// slash and the digest.
    pub ISSUED_INVITATIONS: Map<str, Invitation> = "issued-invitations", Codec::JSON,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Access];
}

/// The time for which an invitation can be used.
pub const LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The time that an invited person has to fill in the form after showing a valid token
/// (XEP-0445 §4).
pub const GRACE: Duration = Duration::from_secs(10 * 60);
/// Invitations that one account can make in [`LIFETIME`], used or not.
pub const OPEN_MAX: usize = 20;
/// Invitations that an administrator or a domain can make in [`LIFETIME`].
pub const OPEN_OF_ADMIN_MAX: usize = 1_000;

/// Hexadecimal digits of the random part of a token: 96 bits.
const SECRET_DIGITS: usize = 24;
/// Bytes of the digest of that part.
const ID_BYTES: usize = 16;

/// The token of an invitation: random digits, then the user name of its owner in
/// hexadecimal digits.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The account that made the invitation, or a domain.
    pub owner: BareJid,
    /// The name under which it is stored: a digest of the random digits.
    pub id: String,
    /// The random part. `None`: the token was read from the store.
    secret: Option<[u8; SECRET_DIGITS / 2]>,
}

/// A stored invitation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invitation {
    /// The expiry time.
    pub expires: Timestamp,
    /// Whether it lets a newcomer make an account.
    pub account: bool,
    /// Whether its owner and the person who uses it become contacts.
    pub contact: bool,
    /// The address that is reserved for the newcomer.
    #[serde(deserialize_with = "Option::deserialize")]
    pub name: Option<String>,
    /// The ids of the shared groups that the new account joins.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<String>,
    /// The [generations](names::generation) of the groups and of the reserved name, by [`Name`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<String, u64>,
    /// The address of the new account.
    #[serde(deserialize_with = "Option::deserialize")]
    pub used_by: Option<String>,
    /// The resource of the client that made the invitation. Empty for an invitation by an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The API token that made the invitation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_token: Option<IssuingToken>,
}

/// A user name that is reserved for the holder of an invitation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The name under which the invitation is stored.
    pub id: String,
    /// The expiry time.
    pub expires: Timestamp,
}

impl Token {
    /// A new token. `random` must come from a cryptographic generator.
    pub fn new(owner: BareJid, random: [u8; SECRET_DIGITS / 2]) -> Self {
        Self {
            owner,
            id: HEXLOWER.encode(&Hash::Sha256.digest(&random)[..ID_BYTES]),
            secret: Some(random),
        }
    }

    /// The token of a stored invitation. Its text names the invitation for administrators, and
    /// gives no working link.
    pub fn stored(owner: BareJid, id: String) -> Self {
        Self {
            owner,
            id,
            secret: None,
        }
    }

    /// Reads the token of an invitation to this domain. `None` if it cannot be one.
    pub fn parse(text: &str, domain: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        let (secret, name) = text.split_at_checked(SECRET_DIGITS)?;
        Some(Self::new(
            Self::parse_owner(name, domain)?,
            HEXLOWER.decode(secret.as_bytes()).ok()?.try_into().ok()?,
        ))
    }

    /// Reads the text of a [`Token::stored`]. That text does not prove that its sender was invited.
    pub fn parse_stored(text: &str, domain: &str) -> Option<Self> {
        let (id, name) = text.split_once('-')?;
        HEXLOWER.decode(id.as_bytes()).ok()?;
        Some(Self::stored(
            Self::parse_owner(name, domain)?,
            id.to_owned(),
        ))
    }

    fn parse_owner(digits: &str, domain: &str) -> Option<BareJid> {
        let name = String::from_utf8(HEXLOWER.decode(digits.as_bytes()).ok()?).ok()?;
        if name.is_empty() {
            BareJid::new(domain)
        } else {
            BareJid::of(&name, domain)
        }
        .ok()
    }

    /// The owner and the id, which are unique in all domains together.
    pub fn path(&self) -> String {
        format!("{}/{}", self.owner, self.id)
    }

    /// Reads the result of [`Token::path`].
    pub fn from_path(path: &str) -> Option<Self> {
        let (owner, id) = path.split_once('/')?;
        Some(Self::stored(BareJid::stored(owner).ok()?, id.to_owned()))
    }

    /// The web page that explains the invitation, if the server has a `web_url`.
    pub fn web_page(&self, options: &Options) -> Option<String> {
        let domain = options.domain(self.owner.domain().as_str())?;
        let base = options.domains.web_url(&domain.name)?;

        // The page searches only the domains of the configuration file for a
        // token without a domain.
        let suffix = if domain.is_stored {
            format!("@{}", jid::dns_name(&domain.name))
        } else {
            String::new()
        };
        Some(format!("{base}/invite/{self}{suffix}"))
    }
}

impl Display for Token {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let name = self
            .owner
            .node()
            .map(|name| name.as_str())
            .unwrap_or_default();
        let name = HEXLOWER.encode(name.as_bytes());
        match &self.secret {
            Some(secret) => write!(f, "{}{name}", HEXLOWER.encode(secret)),
            None => write!(f, "{}-{name}", self.id),
        }
    }
}

impl Debug for Token {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path())
    }
}

impl Invitation {
    /// The writes that create it.
    pub fn creation_writes(&self, token: &Token) -> Vec<Write> {
        let reservation = self.name.as_ref().map(|name| {
            let reservation = Reservation {
                id: token.id.clone(),
                expires: self.expires,
            };
            RESERVATIONS.set(token.owner.domain().as_str(), name, &reservation)
        });
        let invitation = INVITATIONS.set(&token.owner, &token.id, self);
        [invitation]
            .into_iter()
            .chain(reservation)
            .chain(self.index_write(token))
            .collect()
    }

    /// Its position in a list. The latest expiry comes first.
    pub fn sort_key(&self, token: &Token) -> String {
        format!("{}-{}", expiry_key(self.expires), token.id)
    }

    fn is_indexed(&self, token: &Token) -> bool {
        self.account && token.owner.node().is_some()
    }

    /// The write that adds it to [`INVITATION_INDEX`].
    pub(crate) fn index_write(&self, token: &Token) -> Option<Write> {
        let domain = token.owner.domain().as_str();
        self.is_indexed(token)
            .then(|| INVITATION_INDEX.set(domain, &self.sort_key(token), &token.path()))
    }

    /// The write that removes it from [`INVITATION_INDEX`].
    pub(crate) fn index_removal(&self, token: &Token) -> Option<Write> {
        let domain = token.owner.domain().as_str();
        self.is_indexed(token)
            .then(|| INVITATION_INDEX.remove(domain, &self.sort_key(token)))
    }

    /// The write that frees its reserved name.
    fn reservation_removal(&self, token: &Token) -> Option<Write> {
        let name = self.name.as_ref()?;
        Some(RESERVATIONS.remove(token.owner.domain().as_str(), name))
    }

    /// The writes that remove it after its expiry. Another invitation can have reserved its name.
    pub fn expiry_writes(&self, token: &Token) -> Vec<Write> {
        [INVITATIONS.remove(&token.owner, &token.id)]
            .into_iter()
            .chain(self.index_removal(token))
            .collect()
    }

    /// The writes that mark it as used.
    pub fn usage_writes(&self, token: &Token, by: &BareJid) -> Vec<Write> {
        let used = Self {
            used_by: Some(by.to_string()),
            ..self.clone()
        };
        let used = INVITATIONS.set(&token.owner, &token.id, &used);
        [used]
            .into_iter()
            .chain(self.reservation_removal(token))
            .collect()
    }

    /// The writes after its owner or an administrator has revoked it.
    pub fn removal_writes(&self, token: &Token) -> Vec<Write> {
        self.expiry_writes(token)
            .into_iter()
            .chain(self.reservation_removal(token))
            .collect()
    }

    /// The generation that a name had when the invitation was made.
    pub(crate) fn generation(&self, name: &Name) -> Option<u64> {
        self.generations.get(&name.to_string()).copied()
    }

    /// The ids of its groups, without those that were removed since.
    ///
    /// # Errors
    /// The store failed.
    pub async fn present_groups(
        &self,
        store: &(impl Store + ?Sized),
        token: &Token,
    ) -> Result<BTreeSet<String>, StoreError> {
        let mut present = BTreeSet::new();
        for id in &self.groups {
            let name = Name::Group(GroupId::new(token.owner.domain().as_str(), id));
            if names::generation(&name).read(store).await? == self.generation(&name) {
                present.insert(id.clone());
            }
        }
        Ok(present)
    }

    /// Whether it is unused and has not expired.
    pub fn is_open(&self, now: Timestamp) -> bool {
        self.used_by.is_none() && self.expires > now
    }

    /// Whether it makes this address a contact of its owner.
    pub fn admits(&self, contact: &BareJid, now: Timestamp) -> bool {
        self.contact && (self.is_open(now) || self.used_by.as_deref() == Some(contact.as_str()))
    }

    /// The link for programs (XEP-0401 §4, XEP-0445 §2).
    pub fn uri(&self, token: &Token) -> String {
        let domain = token.owner.domain().as_str();
        match (&self.name, self.contact) {
            (Some(name), _) => format!("xmpp:{}?register;preauth={token}", escaped(name)),
            (None, true) => {
                let makes_account = if self.account { ";ibr=y" } else { "" };
                format!(
                    "xmpp:{}?roster;preauth={token}{makes_account}",
                    escaped(token.owner.as_str())
                )
            }
            (None, false) => format!("xmpp:{}?register;preauth={token}", escaped(domain)),
        }
    }
}

/// The beginning of the [`Invitation::sort_key`] for this expiry. Later expiries have lower keys.
pub fn expiry_key(expires: Timestamp) -> String {
    format!("{:016x}", !expires.0)
}

/// Percent-encodes an address for a URI (RFC 5122 §2.2).
fn escaped(address: &str) -> String {
    const ENCODED: &AsciiSet = &uri::ENCODED.remove(b'@');
    utf8_percent_encode(address, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_owner() {
        for owner in ["juliet@capulet.lit", "capulet.lit", "jülia@capulet.lit"] {
            let token = Token::new(BareJid::new(owner).unwrap(), [7; 12]);
            assert_eq!(
                Token::parse(&token.to_string(), "capulet.lit"),
                Some(token.clone()),
                "{owner}"
            );
        }
        for text in [
            "",
            "0707",
            "zz0707070707070707070707",
            "07070707070707070707070700",
            "ü70707070707070707070707",
        ] {
            assert_eq!(Token::parse(text, "capulet.lit"), None, "{text}");
        }
    }

    #[test]
    fn the_stored_form_of_a_token_is_no_token() {
        let token = Token::new(BareJid::new("capulet.lit").unwrap(), [7; 12]);
        let stored = Token::from_path(&token.path()).unwrap();
        assert!(!token.path().contains(&token.to_string()));
        for text in [&stored.to_string(), &stored.id, &stored.id[..SECRET_DIGITS]] {
            assert!(
                Token::parse(text, "capulet.lit").is_none_or(|parsed| parsed.id != token.id),
                "{text}"
            );
        }
        assert_eq!(
            Token::parse_stored(&stored.to_string(), "capulet.lit"),
            Some(stored)
        );
    }

    #[test]
    fn links_say_what_the_invitation_is_for() {
        let token = Token::new(BareJid::new("juliet@capulet.lit").unwrap(), [7; 12]);
        let uri = |account, contact, name: Option<&str>| {
            let name = name.map(ToOwned::to_owned);
            let uri = Invitation {
                account,
                contact,
                name,
                ..Invitation::default()
            }
            .uri(&token);
            uri.replace(&token.to_string(), "TOKEN")
        };
        assert_eq!(
            uri(false, true, None),
            "xmpp:juliet@capulet.lit?roster;preauth=TOKEN"
        );
        assert_eq!(
            uri(true, true, None),
            "xmpp:juliet@capulet.lit?roster;preauth=TOKEN;ibr=y"
        );
        assert_eq!(
            uri(true, false, None),
            "xmpp:capulet.lit?register;preauth=TOKEN"
        );
        assert_eq!(
            uri(true, true, Some("a'b@capulet.lit")),
            "xmpp:a%27b@capulet.lit?register;preauth=TOKEN"
        );
    }
}
