//! `muster init`: writes the configuration and the secrets of a new server, and creates its
//! first administrator.

mod cluster;
mod coturn;
pub(super) mod files;
mod plan;
mod report;
mod settings;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_accounts::password_links::{self, OPERATOR, PasswordLink};
use muster_accounts::users::UserError;
use muster_base::data_dir::random_secret;
use muster_base::error::StartError;
use muster_config::Config;

use super::owner::FileOwner;
use super::serve::is_store_missing;
use super::user::{change_users, with_store};
use super::{EXIT_CONFIG, Failure, to_failure};
use files::{NewFile, Transaction};
use plan::Plan;

/// The directory of the configuration that the systemd unit uses.
pub(super) const SYSTEM_DIRECTORY: &str = "/etc/muster";

/// The data directory, as the configuration in `directory` names it.
pub(super) fn data_directory(directory: &Path) -> &'static str {
    if directory == Path::new(SYSTEM_DIRECTORY) {
        "/var/lib/muster"
    } else {
        "data"
    }
}

/// The options of `muster init`.
#[derive(Args)]
pub(super) struct Init {
    /// The part of user addresses after the @, such as chat.example.org
    #[arg(long)]
    domain: String,
    /// The directory for the configuration. Data goes to DIR/data; with the default,
    /// to /var/lib/muster
    #[arg(long, default_value = SYSTEM_DIRECTORY)]
    dir: PathBuf,
    /// The user name of the first administrator
    #[arg(long, value_name = "NAME", default_value = "admin")]
    admin: String,
    /// Offer audio and video calls through coturn, and write its configuration
    /// [default HOST: the domain]
    #[arg(long, value_name = "HOST")]
    turn: Option<Option<String>>,
    #[command(flatten)]
    certificates: CertificateOptions,
    #[command(flatten)]
    network: NetworkOptions,
    #[command(flatten)]
    cluster: cluster::ClusterOptions,
}

/// The source of the certificate.
#[derive(Args)]
#[command(
    next_help_heading = "Certificates (default: from Let's Encrypt, whose terms of service you then accept)"
)]
struct CertificateOptions {
    /// The e-mail address at which the certificate authority can contact you
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// The ACME directory of another certificate authority
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// PEM file: the certificate authorities that are trusted for that URL
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    acme_ca: Option<PathBuf>,
    /// PEM file: a certificate with its chain, in place of ACME
    #[arg(long, value_name = "FILE", requires = "key", conflicts_with_all = ["email", "acme_directory"])]
    certificate: Option<PathBuf>,
    /// PEM file: the private key of that certificate
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
}

/// The addresses and the ports.
#[derive(Args)]
#[command(next_help_heading = "Network")]
struct NetworkOptions {
    /// The address to listen on [default: all]
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// The public address for the DNS records and coturn, if the machine is behind NAT; once for
    /// IPv4 and once for IPv6
    #[arg(long, value_name = "IP")]
    public_address: Vec<IpAddr>,
    /// The port of the web chat, invitations and files
    #[arg(long, value_name = "PORT", default_value_t = 443)]
    https_port: u16,
    /// The HTTPS port of the dashboard [default: the HTTPS port plus 8000, so 8443]
    #[arg(long, value_name = "PORT")]
    dashboard_port: Option<u16>,
    /// The port of ACME challenges and of redirects to HTTPS
    #[arg(long, value_name = "PORT", default_value_t = 80)]
    http_port: u16,
    /// The port for clients, with STARTTLS
    #[arg(long, value_name = "PORT", default_value_t = 5222)]
    client_port: u16,
    /// The port for clients, with direct TLS
    #[arg(long, value_name = "PORT", default_value_t = 5223)]
    client_tls_port: u16,
    /// The port for other servers, with STARTTLS
    #[arg(long, value_name = "PORT", default_value_t = 5269)]
    server_port: u16,
    /// The port for other servers, with direct TLS
    #[arg(long, value_name = "PORT", default_value_t = 5268)]
    server_tls_port: u16,
    /// The port on the loopback address for the command line, metrics and probes
    #[arg(long, value_name = "PORT", default_value_t = 5280)]
    admin_port: u16,
}

/// Adds the options to the settings that a refusal of the store names, because no file has them yet.
fn name_options(failure: Failure) -> Failure {
    let Failure::Start(StartError::NotDurable(error)) = failure else {
        return failure;
    };

    let mut text = error.to_string();
    for (setting, option) in [
        ("storage.replicas_min = 1", "--redis-replicas-min 1"),
        ("storage.accept_data_loss = true", "--accept-data-loss"),
    ] {
        text = text.replace(setting, &format!("{setting} with the option {option}"));
    }
    Failure::Exit(EXIT_CONFIG, text)
}

/// Writes all files or none, and prints the next steps.
pub(super) fn run(init: &Init) -> Result<(), Failure> {
    let plan = Plan::new(init)?;
    let owner = FileOwner::of_service();
    let mut files = new_files(&plan);
    let data = plan.directory.join(data_directory(&plan.directory));
    files.extend(init.cluster.files(&plan.directory, &data)?);
    let mut transaction = Transaction::begin(&data, &files, owner.as_ref())?;
    let config = Config::load(&plan.config_file())?;
    super::serve::check_durability(&config).map_err(name_options)?;
    if plan.advertise.is_some() && !init.cluster.reuse_store {
        check_unused(&config)?;
    }
    if is_store_missing(&config) {
        // An empty file is an empty database. SQLite gives its other files the owner and
        // the mode of this one.
        transaction.add(&NewFile::secret(config.storage.path.clone(), String::new()))?;
    }
    let link = first_administrator(&config, plan.admin.as_str())?;
    let written = transaction.commit();
    say!(
        "{}",
        report::text(&plan, &config, &written, owner.as_ref(), &link)
    );
    Ok(())
}

/// Refuses a shared store that other nodes use or have used. Their secrets differ
/// from the new ones.
fn check_unused(config: &Config) -> Result<(), Failure> {
    match with_store(config, async |storage| {
        storage.register().load().await.map_err(to_failure)
    })? {
        None => Ok(()),
        Some(_) => Err(to_failure(
            "nothing was written, because the store belongs to another server. To add this machine to its cluster, run \
             `muster cluster invite` there and `muster join TOKEN` here. If all its machines are lost, add --reuse-store",
        )),
    }
}

fn new_files(plan: &Plan<'_>) -> Vec<NewFile> {
    let mut files = vec![NewFile::public(plan.config_file(), settings::text(plan))];
    // An existing secret has sealed the records of an existing database. A purge of the
    // package keeps both.
    let server_secret = plan.directory.join(settings::AUTH_SECRET);
    if !server_secret.exists() {
        files.push(NewFile::secret(server_secret, random_secret()));
    }
    if plan.turn_host.is_some() {
        let secret = random_secret();
        files.push(NewFile::secret(
            plan.directory.join(coturn::FILE),
            coturn::text(plan, &secret),
        ));
        files.push(NewFile::public(
            plan.directory.join(coturn::FIREWALL_FILE),
            coturn::firewall_rule(),
        ));
        files.push(NewFile::public(
            plan.directory.join(coturn::UNIT_FILE),
            coturn::UNIT.to_owned(),
        ));
        files.push(NewFile::secret(
            plan.directory.join(settings::TURN_SECRET),
            secret,
        ));
    }
    files
}

/// Creates the account with a password that nobody knows, and a link that sets another. An existing
/// account keeps its password.
fn first_administrator(config: &Config, admin: &str) -> Result<PasswordLink, Failure> {
    change_users(config, "init", &[admin], async |users| {
        let admin = &muster_accounts::users::parse_address(admin)?;
        match users.add(admin, &random_secret()).await {
            Ok(_) | Err(UserError::Exists(_)) => {
                password_links::create(&users, admin, OPERATOR, None).await
            }
            Err(error) => Err(error),
        }
    })
}
