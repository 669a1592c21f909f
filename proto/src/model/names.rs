//! Names that can get another holder: those of accounts, rooms, groups and domains.
//!
//! The removal of a holder first revokes the rights that are stored under its name, and
//! then stores a *tombstone*. The tombstone is the [`generation`] of the next holder. A record that
//! no removal can find, such as an invitation, has the generation or a date, and its reader
//! compares them.
//!
//! Restrictions stay with the name: bans, blocks, refusing rules and journals.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jid::{BareJid, Jid};

use crate::model::groups::GroupId;
use crate::model::options::{Domain, Options};
use crate::model::rules::Pattern;
use crate::model::sasl::Hash;
use crate::store::{Select, Store, StoreError};

crate::store::table! {
    /// The time of a removal in milliseconds since 1970, by the hash of the name.
    pub TOMBSTONE: Document<u64> = "tombstone", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
}

/// The name of an account, a room, a group or a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// An account, a room, or a host with all its addresses and groups.
    Address(BareJid),
    /// A shared group.
    Group(GroupId),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Group(id) => id.fmt(f),
        }
    }
}

impl From<&BareJid> for Name {
    fn from(address: &BareJid) -> Self {
        Self::Address(address.clone())
    }
}

impl Name {
    /// Reads an entry of a setting or a rule: an address, an `xmpp:` URI or `group:DOMAIN/ID`.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(uri) = text.strip_prefix("xmpp:") {
            let address = crate::base::uri::decode(uri.split('?').next()?)?;
            return Some(Self::Address(Jid::new(&address).ok()?.to_bare()));
        }

        match Pattern::parse(text) {
            Some(Pattern::Group(id)) => Some(Self::Group(id)),
            Some(Pattern::Host(host)) => Some(Self::Address(host)),
            _ => BareJid::new(text).ok().map(Self::Address),
        }
    }

    /// The host, if this is its name.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Address(address) if address.node().is_none() => Some(address.as_str()),
            _ => None,
        }
    }

    /// Whether this is the name of a room.
    pub fn is_room(&self, options: &Options) -> bool {
        matches!(self, Self::Address(it)
            if it.node().is_some() && options.conference(it.domain().as_str()).is_some())
    }

    /// Whether this name is among the contacts of a domain (XEP-0157).
    pub fn is_contact_of(&self, domain: &Domain) -> bool {
        let mut uris = domain.contacts.iter().flat_map(|(_, uris)| uris);
        uris.any(|uri| self.covers(uri))
    }

    /// Whether this name is among the contacts of any domain. It visits all domains.
    pub(crate) fn is_contact(&self, options: &Options) -> bool {
        options.domains.iter().any(|it| self.is_contact_of(&it))
    }

    /// Whether an entry of a setting or a rule has this name, or a name within this host.
    pub fn covers(&self, entry: &str) -> bool {
        Self::parse(entry).is_some_and(|other| {
            let domain = match &other {
                Self::Address(address) => address.domain().as_str(),
                Self::Group(id) => &id.domain,
            };
            other == *self || self.host() == Some(domain)
        })
    }

    /// The owner of the time at which a new account took the name of a removed one.
    pub(crate) fn reuse(&self) -> String {
        tombstone(&format!("{self}\nreused"))
    }
}

/// The owner of the records of a removed [name](crate::names). It does not show the name.
pub fn tombstone(name: &impl ToString) -> String {
    URL_SAFE_NO_PAD.encode(Hash::Sha256.digest(name.to_string().as_bytes()))
}

/// The generation of the present or next holder of a name: the time of the last removal, in
/// milliseconds since 1970. `None`: no holder was removed.
pub fn generation(name: &Name) -> Select<Option<u64>> {
    TOMBSTONE.get(tombstone(name))
}

/// The time at which the last new account took the name of a removed one, in milliseconds since 1970.
pub fn reuse_time(name: &Name) -> Select<Option<u64>> {
    TOMBSTONE.get(name.reuse())
}

/// The generation of a name, if a record of this date is about an earlier holder.
///
/// # Errors
/// The store failed.
pub async fn changed_since(
    store: &(impl Store + ?Sized),
    name: &Name,
    date: u64,
) -> Result<Option<u64>, StoreError> {
    let Some(removed) = generation(name).read(store).await? else {
        return Ok(None);
    };

    // A report about an account can follow its removal.
    let reused = reuse_time(name).read(store).await?;
    Ok((date <= removed.max(reused.unwrap_or(0))).then_some(removed))
}

impl Options {
    /// A key of the cluster that gives a right to this name, or sends its events to a program.
    pub fn setting_naming(&self, name: &Name) -> Option<String> {
        let is_named = |address: &BareJid| matches!(name, Name::Address(own) if own == address);
        let is_covered = |entry: &String| name.covers(entry);

        let of_cluster = [
            ("admin.admins", self.roles.admins.iter().any(is_named)),
            ("admin.viewers", self.roles.viewers.iter().any(is_named)),
            (
                "limits.exempt_accounts",
                self.limits.exempt_accounts.iter().any(is_named),
            ),
        ];
        let of_cluster = of_cluster
            .into_iter()
            .find_map(|(key, has_name)| has_name.then(|| key.to_owned()));

        let of_domain = || {
            let mut domains = self.domains.configured().filter(|_| name.host().is_none());
            domains.find_map(|domain| {
                let is_admin = domain.admins.iter().any(is_named);
                let field = if is_admin { "admins" } else { "contacts" };
                (is_admin || name.is_contact_of(&domain))
                    .then(|| format!("domain.{}.{field}", domain.name))
            })
        };

        // The journal of an address continues, but not into another tenant.
        let of_receiver = || {
            let mut receivers = self.receivers.iter();
            let found = receivers.find(|it| {
                (it.journal_max.is_none() || name.host().is_some())
                    && it.addresses.iter().any(is_covered)
            })?;
            Some(format!("the webhook or Redis stream {}", found.name))
        };

        let of_token = || {
            let mut tokens = self.roles.token_owners.iter();
            let (token, _) = tokens.find(|(_, owner)| is_named(owner))?;
            Some(format!("the API token {token}"))
        };
        of_cluster
            .or_else(of_domain)
            .or_else(of_receiver)
            .or_else(of_token)
    }
}
