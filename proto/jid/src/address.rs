//! Whole addresses, and addresses that are known to have a resource or none.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU16;
use std::ops::{Deref, Range};
use std::str::FromStr;
use std::sync::Arc;

use memchr::memchr;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{Error, JidPart};
use crate::{domainpart, localpart, resourcepart};

/// Each part of an address has at most this many bytes (RFC 7622 §3.1).
pub(crate) const PART_BYTES_MAX: usize = 1023;

/// An address: `localpart@domainpart/resourcepart`, of which only the domainpart is always there.
///
/// Clones share the text, so they allocate nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Jid {
    text: Arc<str>,
    /// The byte offset of the `@`.
    at: Option<NonZeroU16>,
    /// The byte offset of the `/`.
    slash: Option<NonZeroU16>,
}

/// The localpart, the domainpart and the resourcepart.
type Parts<'a> = (Option<&'a str>, &'a str, Option<&'a str>);

/// A prepared part of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Part<'a>(&'a str);

impl Jid {
    /// Parses and normalises an address of any server (RFC 7622 §3).
    ///
    /// # Errors
    /// The text is not an address.
    pub fn new(text: &str) -> Result<Self, Error> {
        let parts @ (local, domain, resource) = split(text);
        let local = local.map(localpart::prepare_foreign).transpose()?;
        let domain = domainpart::prepare(domain)?;
        let resource = resource.map(resourcepart::prepare_foreign).transpose()?;

        let prepared = (local.as_deref(), &*domain, resource.as_deref());
        if prepared == parts {
            Self::of_parts(text, parts)
        } else {
            Self::join(prepared)
        }
    }

    /// Checks that this server could issue the address: to an account, a client, a
    /// room or an occupant.
    ///
    /// # Errors
    /// A part has characters that only foreign addresses may have.
    pub fn check_strict(&self) -> Result<(), Error> {
        if self.text.is_ascii() {
            return Ok(());
        }
        self.node()
            .map(|name| localpart::prepare(name.0))
            .transpose()?;
        match self
            .resource()
            .map(|resource| resourcepart::opaque(resource.0))
            .transpose()?
        {
            Some(resource) if resource.is_empty() => Err(Error::Empty(JidPart::Resource)),
            _ => Ok(()),
        }
    }

    /// Reads an address that this server has prepared before: from the store, or from another node.
    /// So addresses stay readable when the rules change.
    ///
    /// # Errors
    /// A part is empty or too long. Inside [`crate::untrusted()`], the text is not
    /// a prepared address.
    pub fn stored(text: &str) -> Result<Self, Error> {
        if crate::is_untrusted() {
            return Some(Self::new(text)?)
                .filter(|jid| jid.as_str() == text)
                .ok_or(Error::Unprepared);
        }
        Self::of_parts(text, split(text))
    }

    fn join(parts @ (local, domain, resource): Parts<'_>) -> Result<Self, Error> {
        let [local, at] = local.map_or(["", ""], |local| [local, "@"]);
        let [slash, resource] = resource.map_or(["", ""], |resource| ["/", resource]);
        Self::of_parts(&[local, at, domain, slash, resource].concat(), parts)
    }

    /// `text` consists of these parts and their separators.
    fn of_parts(text: &str, (local, domain, resource): Parts<'_>) -> Result<Self, Error> {
        let parts = [
            (local, JidPart::Local),
            (Some(domain), JidPart::Domain),
            (resource, JidPart::Resource),
        ];
        for (part, kind) in parts {
            match part.map_or(1, str::len) {
                0 => return Err(Error::Empty(kind)),
                1..=PART_BYTES_MAX => {}
                _ => return Err(Error::Long(kind)),
            }
        }

        let offset = |bytes: usize| u16::try_from(bytes).ok().and_then(NonZeroU16::new);
        Ok(Self {
            text: text.into(),
            at: local.and_then(|local| offset(local.len())),
            slash: resource.and_then(|resource| offset(text.len() - resource.len() - 1)),
        })
    }

    /// The address as text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The localpart: an account or a room.
    pub fn node(&self) -> Option<Part<'_>> {
        self.at.map(|at| Part(&self.text[..index(at)]))
    }

    /// The domainpart.
    pub fn domain(&self) -> Part<'_> {
        let start = self.at.map_or(0, |at| index(at) + 1);
        Part(&self.text[start..self.slash.map_or(self.text.len(), index)])
    }

    /// The resourcepart: a client of an account, or an occupant of a room.
    pub fn resource(&self) -> Option<Part<'_>> {
        self.slash.map(|slash| Part(&self.text[index(slash) + 1..]))
    }

    /// Whether there is a resource.
    pub fn is_full(&self) -> bool {
        self.slash.is_some()
    }

    /// Whether there is no resource.
    pub fn is_bare(&self) -> bool {
        self.slash.is_none()
    }

    /// The address without its resource, as text.
    pub fn as_bare_str(&self) -> &str {
        &self.text[..self.slash.map_or(self.text.len(), index)]
    }

    /// The address without its resource.
    pub fn to_bare(&self) -> BareJid {
        if self.is_bare() {
            return BareJid(self.clone());
        }
        BareJid(Self {
            text: self.as_bare_str().into(),
            at: self.at,
            slash: None,
        })
    }

    /// The address without its resource.
    pub fn into_bare(self) -> BareJid {
        if self.is_bare() {
            BareJid(self)
        } else {
            self.to_bare()
        }
    }

    /// The address of the domain alone.
    pub fn to_domain(&self) -> BareJid {
        BareJid(Self {
            text: self.domain().as_str().into(),
            at: None,
            slash: None,
        })
    }

    /// Converts the address to a [`FullJid`].
    ///
    /// # Errors
    /// The address has no resource. It is returned as a [`BareJid`].
    pub fn try_into_full(self) -> Result<FullJid, BareJid> {
        if self.is_full() {
            Ok(FullJid(self))
        } else {
            Err(BareJid(self))
        }
    }
}

fn index(at: NonZeroU16) -> usize {
    at.get().into()
}

/// Splits at the first slash, and then splits the part before it at the `@` (RFC 7622 §3.2).
fn split(text: &str) -> Parts<'_> {
    let (rest, resource) = match memchr(b'/', text.as_bytes()) {
        Some(slash) => (&text[..slash], Some(&text[slash + 1..])),
        None => (text, None),
    };
    match memchr(b'@', rest.as_bytes()) {
        Some(at) => (Some(&rest[..at]), &rest[at + 1..], resource),
        None => (None, rest, resource),
    }
}

impl Hash for Jid {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl<'a> Part<'a> {
    /// The part as text.
    pub fn as_str(self) -> &'a str {
        self.0
    }
}

impl fmt::Display for Part<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl<'de> Deserialize<'de> for Jid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Jid;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an XMPP address")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Jid, E> {
                Jid::stored(text).map_err(E::custom)
            }
        }

        deserializer.deserialize_str(Text)
    }
}

/// An address that is known to have a resource.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FullJid(Jid);

/// An address that is known to have no resource.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BareJid(Jid);

impl FullJid {
    /// The resourcepart.
    pub fn resource(&self) -> Part<'_> {
        self.0.resource().expect("a full address has a resource")
    }
}

impl AsRef<str> for BareJid {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl BareJid {
    /// Parses and normalises the address of a local account or room.
    ///
    /// # Errors
    /// The text is not a bare address, or fails [`Jid::check_strict`].
    pub fn strict(text: &str) -> Result<Self, Error> {
        let address = Self::new(text)?;
        address.check_strict().map(|()| address)
    }

    /// The address of a local account or room. The name and the domain are normalised separately,
    /// so neither can contain a separator.
    ///
    /// # Errors
    /// One of them is not valid.
    pub fn of(name: &str, domain: &str) -> Result<Self, Error> {
        let name = localpart::prepare(name)?;
        let domain = domainpart::prepare(domain)?;
        Jid::join((Some(&name), &domain, None)).map(Self)
    }

    /// The address of a user whom another system names. `None`: the name is not valid, or
    /// normalisation would change it.
    ///
    /// That system can have two users whose names have the same normal form. They must
    /// not share an account.
    pub fn of_exact(name: &str, domain: &str) -> Option<Self> {
        Self::of(name, domain)
            .ok()
            .filter(|address| address.node().map(Part::as_str) == Some(name))
    }

    /// The full address with this resource, which is prepared.
    ///
    /// # Errors
    /// The resource is not valid.
    pub fn with_resource_str(&self, resource: &str) -> Result<FullJid, Error> {
        let resource = resourcepart::opaque(resource)?;
        let local = self.node().map(Part::as_str);
        Jid::join((local, self.domain().as_str(), Some(&resource))).map(FullJid)
    }

    /// The range of the full addresses of this one, in an ordered collection.
    pub fn resources(&self) -> Range<Jid> {
        let bound = |after: &str| Jid {
            text: [self.as_str(), after].concat().into(),
            at: self.at,
            slash: None,
        };
        // '0' is the character after '/'.
        bound("/")..bound("0")
    }
}

impl TryFrom<Jid> for FullJid {
    type Error = Error;

    fn try_from(jid: Jid) -> Result<Self, Error> {
        jid.try_into_full()
            .map_err(|_| Error::ResourceMissingInFullJid)
    }
}

impl TryFrom<Jid> for BareJid {
    type Error = Error;

    fn try_from(jid: Jid) -> Result<Self, Error> {
        jid.try_into_full()
            .map_or_else(Ok, |_| Err(Error::ResourceInBareJid))
    }
}

/// Methods that all three kinds of address have.
macro_rules! address {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_tuple(stringify!($name))
                    .field(&self.as_str())
                    .finish()
            }
        }

        impl FromStr for $name {
            type Err = Error;

            fn from_str(text: &str) -> Result<Self, Error> {
                Self::new(text)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }
    };
}

/// The methods and traits that [`FullJid`] and [`BareJid`] delegate to [`Jid`].
macro_rules! kind {
    ($name:ident) => {
        address!($name);

        impl $name {
            /// Reads an address of this kind and prepares it.
            ///
            /// # Errors
            /// The text is not such an address.
            pub fn new(text: &str) -> Result<Self, Error> {
                Jid::new(text)?.try_into()
            }

            /// As [`Jid::stored`], for an address of this kind.
            ///
            /// # Errors
            /// A part is empty or too long, or the address is of the other kind.
            pub fn stored(text: &str) -> Result<Self, Error> {
                Jid::stored(text)?.try_into()
            }
        }

        impl Deref for $name {
            type Target = Jid;

            fn deref(&self) -> &Jid {
                &self.0
            }
        }

        impl Borrow<Jid> for $name {
            fn borrow(&self) -> &Jid {
                &self.0
            }
        }

        impl From<$name> for Jid {
            fn from(jid: $name) -> Self {
                jid.0
            }
        }

        impl PartialEq<Jid> for $name {
            fn eq(&self, other: &Jid) -> bool {
                self.0 == *other
            }
        }

        impl PartialEq<$name> for Jid {
            fn eq(&self, other: &$name) -> bool {
                *self == other.0
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Jid::deserialize(deserializer)?
                    .try_into()
                    .map_err(serde::de::Error::custom)
            }
        }
    };
}

address!(Jid);
kind!(FullJid);
kind!(BareJid);
