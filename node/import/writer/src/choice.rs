//! The part of a source that a run imports: everything, or some domains, accounts and rooms.

use jid::BareJid;
use muster_import::Address;
use muster_proto::options::HostKind;

use super::parts::Part;
use super::{Import, ImportError};

/// The search for the first account that a user can log in to.
#[derive(Default)]
pub(super) struct AccountSearch {
    /// The advice for an account on a host that Muster does not serve.
    advice: Option<String>,
}

impl AccountSearch {
    /// Whether these parts have an account with a login, on a domain that Muster serves.
    pub fn finds_user(&mut self, import: &Import<'_>, parts: &[Part]) -> bool {
        for part in parts {
            let Part::Account(account) = part else {
                continue;
            };
            let Address { name, domain } = &account.address;
            let has_login = account.credentials.is_some() || import.has_sources(domain);
            match import.hosted(&account.address, HostKind::Users) {
                Ok(_) if has_login => return true,
                Ok(_) => {}
                Err(_) if BareJid::of(name, domain).is_err() => {}
                Err(advice) if has_login => self.advice = Some(advice),
                // Data without a login can belong to a user of a directory, or to a room.
                Err(advice) if import.options().host(domain).is_none() => {
                    self.advice.get_or_insert(advice);
                }
                Err(_) => {}
            }
        }
        false
    }

    /// The error of a run that has found no such account.
    pub fn into_error(self) -> ImportError {
        self.advice
            .map_or(ImportError::NoAccount, ImportError::UnservedAccounts)
    }
}

impl Import<'_> {
    /// Whether the run includes an address or a host. The choice of a domain includes its services.
    pub(super) fn is_chosen(&self, address: &BareJid) -> bool {
        self.settings.only.is_empty() || self.choices_of(address).next().is_some()
    }

    /// Whether a run without any account is a mistake. The operator can choose only rooms and
    /// services, or choose the addresses that the run should remove.
    pub(super) fn expects_accounts(&self) -> bool {
        let only = &self.settings.only;
        let is_of_service = |choice: &BareJid| {
            let host = self.options().host(choice.domain().as_str());
            matches!(host, Some(HostKind::Rooms | HostKind::PubSub))
        };
        only.is_empty() || !self.settings.removes_missing && !only.iter().all(is_of_service)
    }

    /// Whether the run can include the data of an owner, as a reader names it. A name without a
    /// domain can belong to any domain.
    pub(super) fn may_include(&self, owner: &str) -> bool {
        match BareJid::new(owner) {
            Ok(address) if address.node().is_some() => {
                self.options().host(address.domain().as_str()).is_some() && self.is_chosen(&address)
            }
            _ => true,
        }
    }

    /// Whether the run can include the data of any address at a host.
    pub(super) fn may_include_host(&self, host: &str) -> bool {
        let Ok(host) = BareJid::new(host) else {
            return true;
        };
        let is_at_host = |choice: &BareJid| choice.domain() == host.domain();
        self.options().host(host.domain().as_str()).is_some()
            && (self.is_chosen(&host) || self.settings.only.iter().any(is_at_host))
    }

    /// The operator's choices that include an address.
    fn choices_of<'a>(&'a self, address: &'a BareJid) -> impl Iterator<Item = &'a BareJid> {
        let host = address.domain().as_str();
        let domain = self
            .options()
            .domains
            .find(host)
            .map(|(domain, _)| domain.name.clone());
        self.settings.only.iter().filter(move |choice| {
            *choice == address
                || choice.as_str() == host
                || Some(choice.as_str()) == domain.as_deref()
        })
    }

    /// Whether the run includes these records.
    pub(super) fn includes(&self, part: &Part) -> bool {
        if self.settings.only.is_empty() {
            return true;
        }

        let Some(owner) = self.owner_of_part(part) else {
            return false;
        };
        let address = if owner.name.is_empty() {
            BareJid::new(&owner.domain)
        } else {
            BareJid::of(&owner.name, &owner.domain)
        };
        let Ok(address) = address.or_else(|_| BareJid::new(&owner.domain)) else {
            return false;
        };

        // An account that Muster has in this domain is not the one of the source, even if the run
        // leaves the domain out.
        if matches!(part, Part::Account(_)) {
            self.hosts
                .borrow_mut()
                .insert(address.domain().as_str().to_owned());
        }
        self.found_choices
            .borrow_mut()
            .extend(self.choices_of(&address).cloned());
        self.is_chosen(&address)
    }

    /// The address whose choice includes these records. A domain or a service has an empty name.
    fn owner_of_part(&self, part: &Part) -> Option<Address> {
        Some(match part {
            Part::Account(account) => account.address.clone(),
            Part::Group(group) => Address::new("", &group.domain),
            Part::Room(room) => room.address.clone(),
            Part::Nodes(nodes) => nodes.first()?.0.owner.clone(),
            Part::Archive(messages) => messages.first()?.owner.clone(),
            Part::Offline(messages) => messages.first()?.owner.clone(),
            Part::Tombstone(tombstone) => tombstone.address.clone(),
            Part::Upload(upload, _) => match &upload.uploader {
                Some(uploader) => uploader.clone(),
                None => Address::new("", &self.domain_of(upload)?),
            },
        })
    }

    /// Tells the operator about choices that are probably misspelled.
    pub(super) fn warn_about_choices(&self) {
        for choice in self.settings.only.difference(&self.found_choices.borrow()) {
            self.report.warn(format!(
                "The source has no data of {choice}, which --only names."
            ));
        }
    }
}
