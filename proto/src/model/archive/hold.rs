//! Legal holds. All code that deletes messages, accounts, rooms, domains or files asks here first.

use jid::BareJid;

use crate::model::options::{Domain, Options};

/// The text of each refusal because of a hold.
pub const HELD: &str = "This data is under a legal hold, so it cannot be removed.";

impl Options {
    /// Whether a hold names this account or room, its host, or the domain of that host.
    pub fn is_held(&self, address: &BareJid) -> bool {
        let names = &self.legal_hold;
        let host = address.domain().as_str();
        !names.is_empty()
            && (names.contains(address.as_str())
                || names.contains(host)
                || self
                    .domains
                    .find(host)
                    .is_some_and(|(domain, _)| names.contains(&domain.name)))
    }

    /// Whether a hold names this domain, or any address in it.
    pub fn holds_part_of(&self, domain: &Domain) -> bool {
        let is_part = |name: &String| {
            domain
                .hosts()
                .any(|(host, _)| name.rsplit('@').next() == Some(host))
        };
        self.legal_hold.iter().any(is_part)
    }

    /// Whether expired files and those of removed accounts stay. Any hold keeps all of them,
    /// because an encrypted message can link to any file.
    pub fn holds_files(&self) -> bool {
        !self.legal_hold.is_empty()
    }
}
