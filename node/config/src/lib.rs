//! The configuration: a TOML file, overridden by environment variables. All errors are reported
//! together, and each names the file, the line and the fix.
//!
//! This crate reads and checks settings. The crates of the subjects act on them. A
//! running node combines its own keys with the stored ones of its cluster, and `cluster_keys` says
//! which keys belong to the cluster.
//!
//! Begin with [`Config::load`], which turns the file and the environment into validated values.
//! `muster.toml` at the root of the repository documents every key.

pub mod accounts;
mod acme;
pub mod addresses;
mod admin;
mod calls;
mod check;
pub mod cluster_keys;
mod combined;
pub mod dates;
mod domain;
mod error;
mod key_file;
mod load;
pub mod mistakes;
mod node_id;
mod origin;
pub mod paths;
mod peers;
mod proxies;
pub mod push;
mod push_template;
mod receivers;
pub mod reference;
mod rules;
mod sections;
mod server_secret;
mod service;
mod settings;
mod sites;
mod stored_domain;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod units;
mod upload;
mod urls;
mod written;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_actors::storage::Config as Storage;
use muster_proto::federation::Federation as Federated;
use muster_proto::options::{Limits, Options};
use muster_proto::registries::Registries;
use muster_secret as secret;
pub use secret::{SecretError, SecretSource, read_exact_secret, read_secret, trimmed};

pub use accounts::AccountSources;
pub use acme::{Acme, is_public_name};
pub use admin::Admin;
pub use calls::Calls;
pub use combined::{Combined, FileValues};
pub use domain::{CertificateFiles, Domain as DomainSettings};
pub use error::{ConfigError, ConfigIssue};
pub use key_file::KeyFile;
pub use node_id::host_name;
pub use peers::{Component, Federation, Peer};
pub use push_template::PushTemplate;
pub use receivers::{RedisStream, Webhook, receivers, signing_key};
pub use rules::{Filter, OnFailure};
pub use sections::{
    Auth, Cluster, Kind, Listener, ListenerTls, Log, LogFormat, Node, Role, Tls, TlsVersion,
};
pub use server_secret::ServerSecret;
pub use service::Service;
pub use settings::{HIDDEN, Setting, Source, without_secrets};
pub use sites::Sites;
pub use stored_domain::{FILE_SUFFIX, push_from_json, source_has_file, sources_from_json};
pub use upload::{BucketRole, Store, Upload};
pub use urls::is_confidential;
pub use written::WrittenSettings;

/// The name of the secret that a node generates in its data directory.
const GENERATED_SECRET: &str = "server.secret";

/// The validated configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The configuration file.
    pub file: PathBuf,
    /// The keys of this node with their sources, for administrators.
    pub settings: Vec<Setting>,
    /// The settings that differ from the defaults, for a node that joins.
    pub written: WrittenSettings,
    /// The result of [`Config::cluster_values`] that a running node has accepted.
    pub file_values: Option<FileValues>,
    /// The identity of this node.
    pub node: Node,
    /// The domains, the limits and the other options of the protocol.
    pub options: Options,
    /// Domains that external components serve.
    pub components: Vec<Component>,
    /// The rules for federation.
    pub federation: Federation,
    /// Addresses and rules for specific remote domains.
    pub peers: Vec<Peer>,
    /// The listeners.
    pub listeners: Vec<Listener>,
    /// Certificates for clients.
    pub tls: Tls,
    /// The certificate files of each domain, in the order of the file.
    pub domain_certificates: Vec<Option<CertificateFiles>>,
    /// The sources of accounts, by domain. Domains with only local accounts are left out.
    pub account_sources: BTreeMap<String, AccountSources>,
    /// Certificates from a certificate authority.
    pub acme: Acme,
    /// The settings of authentication.
    pub auth: Auth,
    /// The settings of the store.
    pub storage: Storage,
    /// The settings of the cluster.
    pub cluster: Cluster,
    /// The links to other sites.
    pub sites: Sites,
    /// The settings of the log.
    pub log: Log,
    /// The admin API.
    pub admin: Admin,
    /// The settings of file uploads.
    pub upload: Upload,
    /// STUN and TURN servers.
    pub calls: Calls,
    /// HTTP endpoints that receive events.
    pub webhooks: Vec<Webhook>,
    /// Streams of Redis that events are added to.
    pub redis_streams: Vec<RedisStream>,
    /// The services that delivery rules can ask.
    pub filters: Vec<Filter>,
}

impl Config {
    /// Reads a file and the environment.
    ///
    /// # Errors
    /// All errors, each with its location and its fix.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        let environment = std::env::vars().collect::<Vec<_>>();
        Self::load_with(file, &environment)
    }

    /// Reads a file and these variables.
    ///
    /// # Errors
    /// All errors, each with its location and its fix.
    pub fn load_with(file: &Path, environment: &[(String, String)]) -> Result<Self, ConfigError> {
        Self::parse(file, &Self::read(file)?, environment)
    }

    /// Like [`Self::load`], but returns the errors in certificates and their keys instead of
    /// failing. A running node keeps its old certificates, so `muster doctor` can still ask it.
    ///
    /// # Errors
    /// The file cannot be read, or has an error that concerns no certificate.
    pub fn load_despite_certificates(file: &Path) -> Result<(Self, Vec<ConfigIssue>), ConfigError> {
        let environment = std::env::vars().collect::<Vec<_>>();
        Self::parse_tolerating(
            file,
            &Self::read(file)?,
            &environment,
            ConfigIssue::is_about_certificate,
        )
    }

    fn read(file: &Path) -> Result<String, ConfigError> {
        muster_text::read(file).map_err(|error| {
            let fix = match error.kind() {
                std::io::ErrorKind::InvalidData => "choose UTF-8 in your editor",
                _ => {
                    "create it with `muster init`, or name an existing, readable file with --config"
                }
            };
            let issue = ConfigIssue {
                location: file.display().to_string(),
                key: String::new(),
                message: format!("cannot be read: {error}"),
                fix: fix.into(),
            };
            ConfigError {
                issues: vec![issue],
            }
        })
    }

    /// Reads this text as if it were in `file`: paths in it are relative to that file's directory.
    ///
    /// # Errors
    /// All errors, each with its location and its fix.
    pub fn parse(
        file: &Path,
        text: &str,
        environment: &[(String, String)],
    ) -> Result<Self, ConfigError> {
        Self::parse_tolerating(file, text, environment, |_| false).map(|(config, _)| config)
    }

    /// Parses a configuration. If all errors are tolerated, they are returned with it.
    fn parse_tolerating(
        file: &Path,
        text: &str,
        environment: &[(String, String)],
        is_tolerated: fn(&ConfigIssue) -> bool,
    ) -> Result<(Self, Vec<ConfigIssue>), ConfigError> {
        let mut errors = error::ConfigErrors::new(file);
        let mut sections = load::sections(text, environment, &mut errors);
        sections.resolve_paths(file.parent().unwrap_or(Path::new(".")));
        let (config, issues) = Self::checked(file, sections, errors);
        if issues.iter().all(is_tolerated) {
            Ok((config, issues))
        } else {
            Err(ConfigError { issues })
        }
    }

    /// Checks all sections. The configuration is usable only if there is no error.
    fn checked(
        file: &Path,
        mut sections: sections::Sections,
        mut errors: error::ConfigErrors,
    ) -> (Self, Vec<ConfigIssue>) {
        errors.end_reading();
        sections.default_empty_zone();
        sections.normalise_domains();
        if sections.node.id.is_empty() {
            sections.node.id = host_name();
        }
        let domains = check::check(&sections, &mut errors);
        let settings = settings::all(&sections, &errors);
        let written = WrittenSettings::new(&sections, &errors);
        let issues = errors
            .into_result()
            .err()
            .map(|error| error.issues)
            .unwrap_or_default();
        let legal_hold = addresses::held(&sections.archive.legal_hold, &domains);
        let config = Self {
            file: file.to_path_buf(),
            settings,
            written,
            file_values: None,
            node: sections.node,
            options: Options {
                registries: Registries::new(domains.into()),
                roles: sections.admin.roles(),
                limits: sections.limits,
                sasl_iterations: sections.auth.iterations,
                token_days_max: sections.auth.token_days_max,
                archive: sections.archive.default,
                account_archive: sections.archive.accounts,
                archive_days_max: sections.archive.days_max,
                archive_messages_max: sections.archive.messages_max,
                archive_bytes_max: sections.archive.bytes_max,
                inbox: sections.archive.inbox,
                legal_hold,
                archive_search: sections.archive.search,
                rooms: sections.rooms,
                block_lists: sections.block_list,
                upload: sections.upload.options().map(Into::into),
                started: muster_actors::now(),
                links: sections.sites.link_limits(),
                limits_relayed_logins: sites::limits_relayed_logins(&sections.listener),
                federation: Federated::new(peers::rules(&sections.federation, &sections.peer)),
                ..Options::default()
            },
            components: sections.component,
            federation: sections.federation,
            peers: sections.peer,
            listeners: sections.listener,
            tls: sections.tls,
            domain_certificates: sections
                .domain
                .iter()
                .map(domain::Domain::certificate_files)
                .collect(),
            account_sources: sections
                .domain
                .iter()
                .filter_map(domain::Domain::account_sources)
                .collect(),
            acme: sections.acme,
            auth: sections.auth,
            storage: Storage {
                compresses_archives: sections.archive.compressed,
                indexes_archives: sections.archive.search,
                ..sections.storage
            },
            cluster: sections.cluster,
            sites: sections.sites,
            log: sections.log,
            admin: sections.admin,
            upload: sections.upload,
            calls: sections.calls,
            webhooks: sections.webhook,
            redis_streams: sections.redis_stream,
            filters: sections.filter,
        };
        (config, issues)
    }

    /// Whether federation is enabled.
    pub fn federates(&self) -> bool {
        self.federation.dns || !self.peers.is_empty()
    }

    /// The listeners of a kind.
    pub fn listeners(&self, kind: Kind) -> impl Iterator<Item = &Listener> {
        self.listeners
            .iter()
            .filter(move |listener| listener.kind == kind)
    }

    /// The listener at which the command line reaches the admin API, if there is one.
    pub fn admin_listener(&self) -> Option<&Listener> {
        self.listeners(Kind::Http)
            .find(|listener| listener.has_admin())
    }

    /// The file with the node's token for the admin API.
    pub fn admin_token_file(&self) -> PathBuf {
        self.node.data.join("admin-token")
    }

    /// The file from which all secrets of the server are derived.
    pub fn secret_file(&self) -> PathBuf {
        let configured = self
            .auth
            .secret_file
            .as_ref()
            .or(self.cluster.key_file.as_ref());
        configured
            .cloned()
            .unwrap_or_else(|| self.generated_secret_file())
    }

    /// The file in which a node without a configured secret keeps its own.
    pub fn generated_secret_file(&self) -> PathBuf {
        self.node.data.join(GENERATED_SECRET)
    }

    /// The resource limits for users.
    pub fn limits(&self) -> &Limits {
        &self.options.limits
    }
}
