//! The certificates that a node presents to clients, browsers and other servers, and their
//! selection by name. `tls` builds the contexts of the listeners from them.
//!
//! A domain has a file of its own, or a certificate from an authority (`muster_acme`), or else
//! the file of `[tls]`. A replaced certificate applies to the next connection of every listener.

mod certificate;
pub mod description;
mod names;
mod problems;
mod status;
mod stored;
mod tickets;
pub mod tls;
mod upload;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use muster_actors::tasks::{Next, Tasks};
use muster_base::data_dir::write_private;
use muster_config::{CertificateFiles, Config};
use parking_lot::RwLock;

use crate::tls::TlsError;
pub use certificate::{Certificate, Source, generate_key};
pub use names::Names;
pub use problems::Problem;
pub use status::{RenewalRequest, RenewalStatus};
pub use tickets::TicketKeys;

/// The seconds of a day.
const DAY: u64 = 86_400;
/// The interval at which the metrics are updated, and new problems are logged.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// The time after which a problem is logged again, in seconds.
const LOG_AGAIN_AFTER: u64 = 6 * 3_600;

/// The certificates of a node.
pub struct Certificates {
    /// One entry for each domain, in the order of the configuration.
    pub domains: Vec<DomainCertificate>,
    /// The keys of session tickets. They outlast a reload of the certificates.
    pub tickets: Arc<TicketKeys>,
    /// The entries of the domains that were added at run time.
    stored: RwLock<stored::ByName>,
    default_files: Option<CertificateFiles>,
    /// The certificate of `[tls]`.
    default: ArcSwapOption<Certificate>,
}

/// The certificate of a domain.
pub struct DomainCertificate {
    /// The domain, in ASCII.
    pub name: String,
    /// The names that this node needs in the certificate.
    pub names: ArcSwap<Names>,
    /// Whether the certificate comes from an authority.
    pub is_acme: bool,
    files: Option<CertificateFiles>,
    /// The file with the last certificate from the authority. The node starts with it, also without
    /// the store. `None`: the domain was added at run time, so its record has the certificate.
    local_copy: Option<PathBuf>,
    current: ArcSwapOption<Certificate>,
    temporary: OnceLock<Option<Arc<Certificate>>>,
    /// The state of the renewal, as last read from the store.
    pub status: ArcSwap<RenewalStatus>,
    /// Why the certificate cannot be read from the store.
    pub sync_error: ArcSwapOption<String>,
}

muster_metrics::declare! {
    Gauge muster_domain_certificate_problems():
        "Domains that were added at run time, and whose certificate is missing, expires soon or cannot be renewed.";
    Gauge muster_certificate_expiry_seconds(domain):
        "Time until the certificate of a domain expires; negative when it has, 0 for a temporary one.";
    Gauge muster_certificate_renewal_failures(domain):
        "Failed ACME attempts in a row for a domain; 0 when its certificate has all required names.";
}

/// The problems of the certificate files as lines of text, for commands that start no node.
pub fn file_warnings(config: &Config) -> Vec<String> {
    match Certificates::load(config) {
        Ok(certificates) => certificates
            .file_problems()
            .iter()
            .map(|problem| format!("{} {}", problem.what, problem.fix))
            .collect(),
        Err(error) => vec![error.to_string()],
    }
}

/// Seconds since 1970.
pub fn now() -> u64 {
    muster_actors::now().0 / 1_000
}

impl Certificates {
    /// Reads the files, and the local copies of certificates from an authority.
    ///
    /// # Errors
    /// A file of the operator cannot be used.
    pub fn load(config: &Config) -> Result<Arc<Self>, TlsError> {
        let entries = config
            .options
            .domains
            .configured()
            .zip(names::of_domains(config));
        let domains = entries
            .zip(&config.domain_certificates)
            .map(|((domain, names), files)| {
                DomainCertificate::new(
                    config,
                    jid::dns_name(&domain.name).into_owned(),
                    names,
                    files.clone(),
                )
            });
        let default_files = config.tls.certificate.clone().zip(config.tls.key.clone());
        let certificates = Self {
            domains: domains.collect(),
            tickets: Arc::new(TicketKeys::new(config.options.server_secret.clone())),
            stored: RwLock::default(),
            default_files: default_files
                .map(|(certificate, key)| CertificateFiles { certificate, key }),
            default: ArcSwapOption::empty(),
        };
        certificates
            .reload_files()
            .into_iter()
            .next()
            .map_or_else(|| Ok(Arc::new(certificates)), Err)
    }

    /// Follows the settings of the cluster: components and federation need further names.
    pub fn update_names(&self, config: &Config) {
        for (domain, names) in self.domains.iter().zip(names::of_domains(config)) {
            domain.names.store(Arc::new(names));
        }
    }

    /// Reads the files of the operator again. A file with an error leaves its old
    /// certificate in use.
    pub fn reload_files(&self) -> Vec<TlsError> {
        let of_domains = self
            .domains
            .iter()
            .map(|domain| (&domain.files, &domain.current));
        let reload =
            |(files, current): (&Option<CertificateFiles>, &ArcSwapOption<Certificate>)| {
                Certificate::read(files.as_ref()?)
                    .map(|read| current.store(Some(Arc::new(read))))
                    .err()
            };
        of_domains
            .chain([(&self.default_files, &self.default)])
            .filter_map(reload)
            .collect()
    }

    /// The certificate for a name in lower case. Without a name, it is that of the first domain.
    pub fn select(&self, name: Option<&str>) -> Option<Arc<Certificate>> {
        let first = self.domains.first()?;
        let name = name.unwrap_or(&first.name);
        let stored = self.stored_at(name);
        let configured = self
            .domains
            .iter()
            .find(|domain| domain.names.load().contains_key(name));
        let owner = stored.as_deref().or(configured);
        let own = owner.and_then(DomainCertificate::issued);
        let others = self.domains.iter().filter_map(DomainCertificate::issued);
        let mut candidates = own
            .clone()
            .into_iter()
            .chain(self.default.load_full())
            .chain(others);
        candidates
            .find(|certificate| certificate.covers(name))
            .or(own)
            .or_else(|| owner?.temporary())
            .or_else(|| self.default.load_full())
            .or_else(|| first.issued())
            .or_else(|| first.temporary())
    }

    /// Each domain of the configuration file with the certificate that its clients see.
    pub fn in_use(&self) -> Vec<(&DomainCertificate, Arc<Certificate>)> {
        self.domains
            .iter()
            .filter_map(|domain| Some((domain, self.select(Some(&domain.name))?)))
            .collect()
    }

    /// Keeps the metrics up to date, and logs the problems.
    pub fn report(self: Arc<Self>, tasks: &Tasks) {
        let mut logged = Vec::new();
        let mut logged_at = now();
        tasks.every("certificate-report", REPORT_EVERY, async move || {
            self.record_metrics();
            if now().abs_diff(logged_at) > LOG_AGAIN_AFTER {
                (logged, logged_at) = (Vec::new(), now());
            }
            let problems = self.problems();
            for Problem {
                is_error,
                is_first_order,
                what,
                fix,
            } in problems.iter().filter(|new| !logged.contains(*new))
            {
                match is_error {
                    // An order that fails is another problem.
                    _ if *is_first_order => tracing::info!("{what} {fix}"),
                    true => tracing::error!("{what} {fix}"),
                    false => tracing::warn!("{what} {fix}"),
                }
            }
            logged = problems;
            Ok(Next::Interval)
        });
    }

    #[allow(clippy::cast_precision_loss)] // metrics are floating point
    fn record_metrics(&self) {
        muster_domain_certificate_problems().set(self.stored_with_problems().len() as f64);
        for (domain, certificate) in self.in_use() {
            let is_temporary = certificate.source == Source::Temporary;
            let seconds = if is_temporary {
                0
            } else {
                certificate.seconds_left()
            };
            muster_certificate_expiry_seconds(domain.name.clone()).set(seconds as f64);
            if domain.is_acme {
                let status = domain.status.load();
                let failures = if status.is_failing() {
                    status.failures
                } else {
                    0
                };
                muster_certificate_renewal_failures(domain.name.clone()).set(failures);
            }
        }
    }
}

impl DomainCertificate {
    fn new(config: &Config, name: String, names: Names, files: Option<CertificateFiles>) -> Self {
        let is_acme = config.acme.enabled && files.is_none();
        let local_copy = config
            .node
            .data
            .join("certificates")
            .join(format!("{name}.pem"));
        let copy = is_acme
            .then(|| Certificate::from_record(&std::fs::read(&local_copy).ok()?))
            .flatten();
        Self {
            name,
            names: ArcSwap::from_pointee(names),
            is_acme,
            files,
            local_copy: Some(local_copy),
            current: copy.map(Arc::new).into(),
            temporary: OnceLock::new(),
            status: ArcSwap::default(),
            sync_error: ArcSwapOption::empty(),
        }
    }

    /// The certificate until the authority issues the first one.
    fn temporary(&self) -> Option<Arc<Certificate>> {
        let create =
            || Certificate::temporary(self.names.load().keys().cloned().collect()).map(Arc::new);
        self.temporary
            .get_or_init(|| self.is_acme.then(create).flatten())
            .clone()
    }

    /// The certificate from the domain's file, or from the authority.
    pub fn issued(&self) -> Option<Arc<Certificate>> {
        self.current.load_full()
    }

    /// Uses a certificate from the authority, and saves its local copy.
    pub fn install(&self, certificate: Certificate) {
        let record = certificate.to_record().unwrap_or_default();
        if let Some(file) = &self.local_copy
            && let Err(error) = file
                .parent()
                .map_or(Ok(()), std::fs::create_dir_all)
                .and_then(|()| write_private(file, &record))
        {
            let file = file.display();
            tracing::warn!(%error, %file, "the certificate cannot be saved; after a restart it comes from the store");
        }
        let names = certificate.names.join(" ");
        let until = certificate.leaf.not_after().to_string();
        tracing::info!(
            domain = self.name,
            names,
            until,
            "new connections use a new certificate"
        );
        self.current.store(Some(Arc::new(certificate)));
    }
}
