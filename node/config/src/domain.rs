//! The domains of the configuration.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use jid::BareJid;
use muster_features::server::contact_addresses::PURPOSES;
use muster_proto::domains::Quota;
use muster_proto::options::{self, Inviters, RoomCreators};
use serde::{Deserialize, Serialize};
use url::Url;
use utoipa::ToSchema;

use super::AccountSources;
use super::error::ConfigErrors;
use super::push::Push;
use super::sections::Sections;
use super::upload::Store;
use super::urls::host_of;

/// The length of the title of a web chat.
const TITLE_CHARS_MAX: usize = 100;

muster_proto::with_defaults! {
    /// The settings of a domain: a `[[domain]]` of the configuration file, or the
    /// body of a request.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
    #[serde(default, deny_unknown_fields)]
    #[schema(as = DomainSettings)]
    pub struct Domain {
        /// Required for a new domain. The name and the addresses of the services
        /// cannot be changed later.
        pub(super) name: String,
        /// The address of its rooms. Default: `conference.` and the name.
        conference: String,
        /// The address of its publish-subscribe service. Default: `pubsub.` and the name.
        pubsub: String,
        /// The address of its file service. Default: `upload.` and the name.
        upload: String,
        /// The accounts that administer the domain.
        admins: Vec<String>,
        anonymous: bool = false,
        anonymous_only: bool = false,
        anonymous_federation: bool = false,
        /// `admins`, `accounts`, `components` or `anyone`.
        #[schema(value_type = String)]
        room_creators: RoomCreators = RoomCreators::Accounts,
        registration: bool = false,
        password_chars_min: usize = 8,
        /// The age in days at which its archived messages are removed; 0: never. Default:
        /// `archive.days_max`.
        archive_days_max: Option<u64>,
        search: bool = false,
        /// `nobody`, `admins` or `users`.
        #[schema(value_type = String)]
        invitations: Inviters = Inviters::Admins,
        /// The public URL of its web chat and its invitations.
        web_url: String,
        /// The title of its web chat.
        title: String,
        /// Lists of URIs by purpose, such as `abuse` (XEP-0157).
        #[schema(value_type = Object)]
        contacts: BTreeMap<String, Vec<String>>,
        /// The numbers `accounts_max`, `rooms_max`, `upload_bytes_max`, `group_bytes_max` and
        /// `memory_bytes_max`.
        #[schema(value_type = Object)]
        quota: Quota,
        /// The certificate and its intermediate certificates. A request has them as PEM text.
        #[schema(value_type = Option<String>)]
        pub(super) certificate: Option<PathBuf>,
        /// The private key. A request has it as PEM text.
        #[schema(value_type = Option<String>)]
        pub(super) key: Option<PathBuf>,
        /// The sources of accounts. A request has the content of each file, such as `password` in
        /// place of `password_file`.
        #[schema(value_type = Object)]
        pub(super) accounts: AccountSources,
        /// The list `trusted_gateways`, and the tables `apns`, `fcm` and `webpush`. A request has
        /// `key` and `ca` as text, in place of their files.
        #[schema(value_type = Object)]
        pub(super) push: Push,
    }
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
        let name = BareJid::new(&self.name)
            .ok()
            .filter(|_| self.accounts != AccountSources::default())?;
        Some((name.to_string(), self.accounts.clone()))
    }

    pub(super) fn certificate_files(&self) -> Option<CertificateFiles> {
        Some(CertificateFiles {
            certificate: self.certificate.clone()?,
            key: self.key.clone()?,
        })
    }
}

impl Domain {
    /// The host names at which browsers load the pages of this domain.
    pub(super) fn web_hosts(&self) -> impl Iterator<Item = String> {
        [&format!("https://{}", self.name), &self.web_url]
            .map(|url| host_of(url))
            .into_iter()
            .flatten()
    }
}

/// Checks all domains, and returns their options.
pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) -> Vec<options::Domain> {
    let mut names = HashMap::new();
    let mut domains = Vec::new();
    if sections.domain.is_empty() {
        errors.at(
            "domain",
            "there is none",
            "add [[domain]] and name = \"example.org\"",
        );
    }
    for (index, domain) in sections.domain.iter().enumerate() {
        let path = format!("domain.{index}");
        domain.accounts.check(&format!("{path}.accounts"), errors);
        let push = domain.push.check(&path, errors);
        let Some(domain) = check_one(domain, &path, sections.upload.store != Store::Off, errors)
        else {
            continue;
        };
        for (name, _) in domain.hosts() {
            if let Some(other) = names.insert(name.to_owned(), index) {
                errors.at(
                    &path,
                    format!("{name} is also in entry {other}"),
                    "name each domain once",
                );
                break;
            }
        }
        domains.push(options::Domain { push, ..domain });
    }
    domains
}

/// Checks one domain without its sources of accounts. `None`: a name is invalid.
pub(super) fn check_one(
    domain: &Domain,
    path: &str,
    has_upload: bool,
    errors: &mut ConfigErrors,
) -> Option<options::Domain> {
    let all = [
        ("name", &domain.name),
        ("conference", &domain.conference),
        ("pubsub", &domain.pubsub),
        ("upload", &domain.upload),
    ];
    let [name, conference, pubsub, upload] = all.map(|(key, given)| {
        let name = if given.is_empty() && key != "name" {
            format!("{key}.{}", domain.name)
        } else {
            given.clone()
        };
        // Parsing normalises the name for comparisons (RFC 7622 §3.2).
        let jid = BareJid::new(&name).ok().filter(|jid| jid.node().is_none());
        // The default of a service is invalid only because the name of the domain is.
        let is_derived = given.is_empty()
            && key != "name"
            && !BareJid::new(&domain.name).is_ok_and(|it| it.node().is_none());
        if jid.is_none() && !is_derived {
            let message = format!("{name:?} is not the name of a domain");
            errors.at(
                &format!("{path}.{key}"),
                message,
                "for example \"example.org\"",
            );
        }
        jid.map(|jid| jid.to_string())
    });
    let admins = admins(domain, path, errors);
    let trusted_gateways = domain.push.trusted_gateways(path, errors);
    contacts(domain, path, errors);
    web_url(domain, path, errors);
    if domain.title.chars().count() > TITLE_CHARS_MAX || domain.title.contains(char::is_control) {
        let fix = format!("write one line with at most {TITLE_CHARS_MAX} characters");
        errors.at(
            &format!("{path}.title"),
            "is too long, or has control characters",
            fix,
        );
    }
    Some(options::Domain {
        name: name?,
        conference: conference?,
        pubsub: pubsub?,
        upload: if has_upload { upload? } else { String::new() },
        admins,
        anonymous: domain.anonymous || domain.anonymous_only,
        anonymous_only: domain.anonymous_only,
        anonymous_federation: domain.anonymous_federation,
        room_creators: domain.room_creators,
        registration: domain.registration && !domain.anonymous_only,
        password_chars_min: domain.password_chars_min,
        search: domain.search,
        archive_days_max: domain.archive_days_max,
        invitations: if domain.anonymous_only {
            Inviters::Nobody
        } else {
            domain.invitations
        },
        web_url: domain.web_url.clone(),
        web_hosts: domain.web_hosts().collect(),
        title: domain.title.clone(),
        contacts: domain.contacts.clone().into_iter().collect(),
        quota: domain.quota,
        trusted_gateways,
        ..options::Domain::default()
    })
}

fn admins(domain: &Domain, path: &str, errors: &mut ConfigErrors) -> Vec<BareJid> {
    let mut admins = Vec::new();
    for admin in &domain.admins {
        match BareJid::strict(admin) {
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
    let is_url =
        Url::parse(&domain.web_url).is_ok_and(|url| matches!(url.scheme(), "https" | "http"));
    if !domain.web_url.is_empty() && !is_url {
        let message = format!("{:?} is not the address of a web site", domain.web_url);
        errors.at(
            &format!("{path}.web_url"),
            message,
            "for example \"https://chat.example.org\"",
        );
    }
}

fn contacts(domain: &Domain, path: &str, errors: &mut ConfigErrors) {
    for (purpose, addresses) in &domain.contacts {
        let path = format!("{path}.contacts.{purpose}");
        if !PURPOSES.contains(&purpose.as_str()) {
            errors.at(
                &path,
                format!("{purpose:?} is not a known purpose"),
                PURPOSES.join(", "),
            );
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
