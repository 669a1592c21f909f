//! `muster certificate`: the certificates of the running node, and their renewal.

use std::time::{Duration, Instant};

use clap::Subcommand;
use muster_acme::routes::certificates::{AcceptedRenewal, CertificateList, Renewal};
use muster_certificates::description::DomainCertificate;
use muster_proto::datetime::stamp;
use muster_proto::machine::Timestamp;

use super::remote::Remote;
use super::{ConfigFile, Failure, output, to_failure};

/// The time for which the command waits for the result of a renewal.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(330);
/// The interval at which the command asks for that result.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Subcommand)]
pub(super) enum Command {
    /// Show the certificate of each domain, with its names, its expiry and the last errors of ACME
    List(ConfigFile),
    /// Order missing, incomplete and due certificates now (ACME), and wait for the result
    Renew {
        /// Only this domain
        domain: Option<String>,
        /// Also replace a certificate that is not due. Let's Encrypt allows five with the
        /// same names in a week
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(file) => {
            print(list(&Remote::must_find(&file)?)?);
            Ok(())
        }
        Command::Renew {
            domain,
            force,
            file,
        } => renew(&Remote::must_find(&file)?, domain, force),
    }
}

fn list(node: &Remote) -> Result<Vec<DomainCertificate>, Failure> {
    let list: CertificateList = node.get("/certificates")?.read()?;
    Ok(list.certificates)
}

fn renew(node: &Remote, domain: Option<String>, force: bool) -> Result<(), Failure> {
    let accepted: AcceptedRenewal = node
        .post("/certificates/renew", &Renewal { domain, force })?
        .read()?;
    let _progress = super::progress::Progress::start("renewing");
    let deadline = Instant::now() + RENEWAL_TIME_MAX;
    while Instant::now() < deadline {
        let mut certificates = list(node)?;
        certificates.retain(|certificate| accepted.domains.contains(&certificate.domain));
        if certificates
            .iter()
            .all(|certificate| certificate.handled_request == accepted.request)
        {
            let has_failed = certificates.iter().any(|certificate| certificate.failing);
            print(certificates);
            return if has_failed {
                Err(to_failure(
                    "the renewal has failed; `muster doctor` checks DNS and port 80",
                ))
            } else {
                Ok(())
            };
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(to_failure(
        "the renewal has not ended yet; `muster certificate list` shows its result later",
    ))
}

fn print(certificates: Vec<DomainCertificate>) {
    let list = CertificateList { certificates };
    output::print(&list, || list.certificates.iter().for_each(show));
}

fn show(certificate: &DomainCertificate) {
    let time = |seconds: u64| stamp(Timestamp(seconds * 1_000));
    say!("{}\n  source    {}", certificate.domain, certificate.source);
    say!("  names     {}", certificate.names.join(", "));
    certificate
        .expires
        .inspect(|at| say!("  expires   {}", time(*at)));
    for error in certificate.error.iter() {
        say!("  error     {error}");
    }
    for (name, why) in certificate.refused.iter() {
        say!("  refused   {name}: {why}");
    }
    certificate
        .next_attempt
        .inspect(|at| say!("  next try  {}", time(*at)));
}
