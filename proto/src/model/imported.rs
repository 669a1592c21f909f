//! The rules of a domain whose accounts came from another server: the SCRAM mechanisms on offer,
//! and the spelling of names.
//!
//! An import stores them among the [settings](crate::runtime_settings) of the domain.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::base::hash::Hash;
use crate::store::table;

table! {
    /// Digests of what an import has written for an address. Each field is a section with its own
    /// type of JSON. A missing section permits no change of existing data.
    pub IMPORTED: Map<str, Vec<u8>> = "imported", Codec::BYTES,
    owner: Address, removal: Erase, moved: Yes, readers: None, damaged: Skip;
}

/// The field of [`IMPORTED`] that names contacts or members. A destroyed room does not keep it.
pub const DATA_SECTION: &str = "data";
/// The same for the entries of a state, such as the users of hats.
pub const ENTRIES_SECTION: &str = "entries";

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

impl Imported {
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
}
