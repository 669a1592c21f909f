//! The rules of a domain whose accounts came from another server: the SCRAM mechanisms on offer,
//! and the spelling of names.
//!
//! An import stores them among the [settings](crate::runtime_settings) of the domain.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::registries::Registries;
use crate::runtime_settings::{NodeBroadcast, SETTINGS};
use crate::sasl::{Hash, Keys};
use crate::store::{Codec, Select, Write, table};

table! {
    /// Digests of what an import has written for an address. Each field is a section with its own
    /// type of JSON. A missing section permits no change of existing data.
    pub IMPORTED: Map<str, Vec<u8>> = "imported", Codec::BYTES,
    owner: Address, removal: Erase, moved: Yes, readers: None, damaged: Skip;
}

/// The name of the field among the settings of a domain.
const FIELD: &str = "imported";
/// The field of [`IMPORTED`] that names contacts or members. A destroyed room keeps
/// only its other fields.
pub const DATA_SECTION: &str = "data";
/// Prosody's salts are UUIDs as text.
const UUID: &[u8] = b"xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx";

/// The rules for logins and addresses after an import. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Imported {
    /// The hashes for which all imported accounts have keys. Only these are offered. `None`: there
    /// is no restriction.
    pub scram: Option<Vec<Hash>>,
    /// The parameters of imported keys. The keys of unknown users imitate them (RFC 5802 §9).
    pub keys: Option<KeyParameters>,
    /// The old server prepared names with Nodeprep (RFC 6122 appendix A), so
    /// `straße` means `strasse`.
    pub folds_names: bool,
    /// The addresses that existed before the import, and keep a spelling that
    /// Nodeprep would change.
    pub unfolded: BTreeSet<String>,
}

/// The parts of SCRAM keys that a client sees before it has proved anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyParameters {
    /// The number of PBKDF2 iterations.
    pub iterations: u32,
    /// The length of the salt.
    pub salt_bytes: usize,
    /// The salt is a UUID as text.
    pub is_uuid: bool,
}

impl KeyParameters {
    /// The parameters of these keys.
    pub fn of(keys: &Keys) -> Self {
        let is_uuid = keys.salt.len() == UUID.len() && keys.salt[8] == b'-' && keys.salt.is_ascii();
        Self {
            iterations: keys.iterations,
            salt_bytes: keys.salt.len(),
            is_uuid,
        }
    }

    /// A salt of this form, derived from a secret seed. It has at most 64 bytes.
    pub(crate) fn salt(self, seed: &[u8]) -> Vec<u8> {
        let random = Hash::Sha512.digest(seed).into_iter().take(self.salt_bytes);
        let character = |(byte, place): (u8, &u8)| match place {
            b'x' => b"0123456789abcdef"[usize::from(byte % 16)],
            b'y' => b"89ab"[usize::from(byte % 4)],
            fixed => *fixed,
        };
        if self.is_uuid {
            random.zip(UUID).map(character).collect()
        } else {
            random.collect()
        }
    }
}

impl Imported {
    /// The stored rules of a domain.
    pub fn select(domain: &str) -> Select<Self> {
        SETTINGS
            .with(Codec::JSON)
            .get(domain, FIELD)
            .map(Option::unwrap_or_default)
    }

    /// The write that stores the rules. Running nodes read it within a minute.
    pub fn write(&self, domain: &str) -> Write {
        SETTINGS.with(Codec::JSON).set(domain, FIELD, self)
    }

    /// The message with which running nodes apply the stored rules at once.
    pub fn broadcast(&self, domain: &str) -> NodeBroadcast {
        NodeBroadcast::Changed(
            domain.into(),
            FIELD.into(),
            serde_json::to_string(self).ok().map(Into::into),
        )
    }

    /// The address that `name@domain` means, if the old server spelled the name differently.
    pub fn respell(&self, name: &str, domain: &str) -> Option<BareJid> {
        if !self.folds_names || name.is_ascii() {
            return None;
        }
        let written = BareJid::of(name, domain).ok();
        if written
            .as_ref()
            .is_some_and(|written| self.unfolded.contains(written.as_str()))
        {
            return None;
        }
        let folded = BareJid::of(&stringprep::nodeprep(name).ok()?, domain).ok();
        folded.filter(|folded| Some(folded) != written.as_ref())
    }

    /// As [`Imported::respell`], for a whole address.
    pub fn respell_address(&self, address: &Jid) -> Option<BareJid> {
        self.respell(address.node()?.as_str(), address.domain().as_str())
    }
}

impl Registries {
    /// The address of an account or a room in the spelling of its domain, if that differs. ASCII
    /// names cost no lookup.
    pub(crate) fn respelled(&self, address: &Jid) -> Option<Jid> {
        address.node().filter(|name| !name.as_str().is_ascii())?;
        let host = address.domain().as_str();
        let domain = self.domain(host).or_else(|| self.conference(host))?;
        let bare = self
            .runtime_settings
            .for_domain(&domain.name)
            .imported
            .respell_address(address)?;
        match address.resource() {
            Some(resource) => bare
                .with_resource_str(resource.as_str())
                .ok()
                .map(Jid::from),
            None => Some(bare.into()),
        }
    }

    /// The bare address in the spelling of its domain.
    pub(crate) fn canonical(&self, address: BareJid) -> BareJid {
        self.respelled(&address).map_or(address, Jid::into_bare)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_folded_only_after_an_import_and_not_for_older_accounts() {
        let respell =
            |rules: &Imported, name| rules.respell(name, "a.lit").map(|jid| jid.to_string());
        assert_eq!(respell(&Imported::default(), "straße"), None);
        let unfolded = ["weiß@a.lit".to_owned()].into();
        let rules = Imported {
            folds_names: true,
            unfolded,
            ..Imported::default()
        };
        assert_eq!(respell(&rules, "Straße").unwrap(), "strasse@a.lit");
        assert_eq!(respell(&rules, "οδυσσευς").unwrap(), "οδυσσευσ@a.lit");
        assert_eq!(respell(&rules, "ﬁsh").unwrap(), "fish@a.lit");
        for name in ["Weiß", "zoë", "strasse", "snow☃"] {
            assert_eq!(respell(&rules, name), None, "{name}");
        }
    }

    #[test]
    fn the_salt_of_an_unknown_user_has_the_form_of_imported_salts() {
        for salt in [&b"0b5f6c1e-77a2-4c58-9d0e-3f2a61b7c9d4"[..], &[7; 24]] {
            let keys = Keys {
                salt: salt.to_vec(),
                iterations: 4_096,
                stored_key: vec![],
                server_key: vec![],
            };
            let parameters = KeyParameters::of(&keys);
            assert_eq!(
                KeyParameters::of(&Keys {
                    salt: parameters.salt(b"seed"),
                    ..keys
                }),
                parameters
            );
            assert_ne!(parameters.salt(b"seed"), parameters.salt(b"other"));
        }
    }
}
