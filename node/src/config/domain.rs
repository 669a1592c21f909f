//! The domains of the configuration.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use jid::BareJid;
use muster_features::server::contact_addresses::PURPOSES;
use muster_proto::options::{self, Inviters, RoomCreators};
use serde::{Deserialize, Serialize};
use url::Url;

use super::AccountSources;
use super::error::ConfigErrors;
use super::sections::Sections;
use super::upload::Store;
use super::urls::host_of;

/// A `[[domain]]` entry before validation. [`options::Domain`] documents the fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Domain {
    pub(super) name: String,
    conference: String,
    pubsub: String,
    upload: String,
    admins: Vec<String>,
    anonymous: bool,
    anonymous_federation: bool,
    room_creators: RoomCreators,
    registration: bool,
    password_chars_min: usize,
    search: bool,
    invitations: Inviters,
    web_url: String,
    contacts: BTreeMap<String, Vec<String>>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) accounts: AccountSources,
}

/// The PEM files of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Domain {
    /// The normalised name and the sources of accounts, if there are any.
    pub(super) fn account_sources(&self) -> Option<(String, AccountSources)> {
        let name = BareJid::new(&self.name).ok().filter(|_| self.accounts != AccountSources::default())?;
        Some((name.to_string(), self.accounts.clone()))
    }

    pub(super) fn certificate_files(&self) -> Option<CertificateFiles> {
        Some(CertificateFiles { certificate: self.certificate.clone()?, key: self.key.clone()? })
    }
}

impl Default for Domain {
    fn default() -> Self {
        Self {
            name: String::new(),
            conference: String::new(),
            pubsub: String::new(),
            upload: String::new(),
            admins: Vec::new(),
            anonymous: false,
            anonymous_federation: false,
            room_creators: RoomCreators::Accounts,
            registration: false,
            password_chars_min: 8,
            search: false,
            invitations: Inviters::Admins,
            web_url: String::new(),
            contacts: BTreeMap::new(),
            certificate: None,
            key: None,
            accounts: AccountSources::default(),
        }
    }
}

impl Domain {
    /// The host names at which browsers load the pages of this domain.
    pub(super) fn web_hosts(&self) -> impl Iterator<Item = String> {
        [&format!("https://{}", self.name), &self.web_url].map(|url| host_of(url)).into_iter().flatten()
    }
}

/// Checks all domains, and returns their options.
pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) -> Vec<options::Domain> {
    let mut names = HashMap::new();
    let mut domains = Vec::new();
    if sections.domain.is_empty() {
        errors.at("domain", "there is none", "add [[domain]] and name = \"example.org\"");
    }
    for (index, domain) in sections.domain.iter().enumerate() {
        let path = format!("domain.{index}");
        let service = |given: &str, name: &str| match given {
            "" => format!("{name}.{}", domain.name),
            given => given.to_owned(),
        };
        let conference = service(&domain.conference, "conference");
        let pubsub = service(&domain.pubsub, "pubsub");
        let upload = service(&domain.upload, "upload");
        let mut names_of = Vec::new();
        let all =
            [("name", &domain.name), ("conference", &conference), ("pubsub", &pubsub), ("upload", &upload)];
        for (key, name) in all {
            // Parsing normalises the name for comparisons (RFC 7622 §3.2).
            match BareJid::new(name) {
                Ok(jid) if jid.node().is_none() => names_of.push(jid.domain().to_string()),
                _ => errors.at(
                    &format!("{path}.{key}"),
                    format!("{name:?} is not the name of a domain"),
                    "for example \"example.org\"",
                ),
            }
        }
        for name in &names_of {
            if let Some(other) = names.insert(name.clone(), index) {
                errors.at(&path, format!("{name} is also in entry {other}"), "name each domain once");
            }
        }
        let admins = admins(domain, &path, errors);
        contacts(domain, &path, errors);
        web_url(domain, &path, errors);
        domain.accounts.check(&format!("{path}.accounts"), errors);
        if let [name, conference, pubsub, upload] = names_of.as_slice() {
            domains.push(options::Domain {
                name: name.clone(),
                conference: conference.clone(),
                pubsub: pubsub.clone(),
                upload: if sections.upload.store == Store::Off { String::new() } else { upload.clone() },
                admins,
                anonymous: domain.anonymous,
                anonymous_federation: domain.anonymous_federation,
                room_creators: domain.room_creators,
                registration: domain.registration,
                password_chars_min: domain.password_chars_min,
                search: domain.search,
                invitations: domain.invitations,
                web_url: domain.web_url.clone(),
                contacts: domain.contacts.clone().into_iter().collect(),
                ..options::Domain::default()
            });
        }
    }
    domains
}

fn admins(domain: &Domain, path: &str, errors: &mut ConfigErrors) -> Vec<BareJid> {
    let mut admins = Vec::new();
    for admin in &domain.admins {
        match BareJid::new(admin) {
            Ok(jid) if jid.node().is_some() => admins.push(jid),
            _ => errors.at(
                &format!("{path}.admins"),
                format!("{admin:?} is not an account"),
                format!("for example \"admin@{}\"", domain.name),
            ),
        }
    }
    admins
}

fn web_url(domain: &Domain, path: &str, errors: &mut ConfigErrors) {
    let is_url = Url::parse(&domain.web_url).is_ok_and(|url| matches!(url.scheme(), "https" | "http"));
    if !domain.web_url.is_empty() && !is_url {
        let message = format!("{:?} is not the address of a web site", domain.web_url);
        errors.at(&format!("{path}.web_url"), message, "for example \"https://chat.example.org\"");
    }
}

fn contacts(domain: &Domain, path: &str, errors: &mut ConfigErrors) {
    for (purpose, addresses) in &domain.contacts {
        let path = format!("{path}.contacts");
        if !PURPOSES.contains(&purpose.as_str()) {
            errors.at(&path, format!("{purpose:?} is not a known purpose"), PURPOSES.join(", "));
        }
        for address in addresses.iter().filter(|address| !address.contains(':')) {
            errors.at(
                &path,
                format!("{address:?} is not a URI"),
                format!("for example \"mailto:{address}\""),
            );
        }
    }
}
