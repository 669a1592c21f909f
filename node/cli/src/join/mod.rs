//! `muster join`: makes this machine a node of a running cluster.

mod checks;
mod client;
mod settings;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_base::setup;
use muster_cluster::Secret;
use muster_config::{Config, KeyFile};
use muster_demo::shell;
use muster_fleet::credentials::files::{self, PUBLIC, SECRET};
use muster_fleet::credentials::{PemPair, authority};
use muster_fleet::join::token::{JoinToken, Purpose};
use muster_fleet::join::{Claim, Grant, Offer};
use serde_json::Value;

use super::first_node::NodeCredentials;
use super::init::SYSTEM_DIRECTORY;
use super::init::files::{NewFile, Transaction};
use super::owner::FileOwner;
use super::user::with_store;
use super::{Failure, to_failure};
use client::Connection;
use settings::{FILE, Machine, NodeSettings};

/// The options of `muster join`.
#[derive(Args)]
pub(super) struct Join {
    /// The token that `muster cluster invite` has printed; "-" reads it from standard input
    token: String,
    /// The directory for the configuration. Data goes to DIR/data; with the default,
    /// to /var/lib/muster
    #[arg(long, default_value = SYSTEM_DIRECTORY)]
    dir: PathBuf,
    /// The name of this node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// The address at which other nodes reach this one
    /// [default: the address from which it reaches them]
    #[arg(long, value_name = "IP")]
    advertise: Option<IpAddr>,
    /// The roles of this node, separated by commas [default: edge,core]
    #[arg(long, value_delimiter = ',', value_parser = ["edge", "core", "sessions", "rooms"])]
    roles: Vec<String>,
    /// The failure domain (availability zone) of this machine
    #[arg(long)]
    zone: Option<String>,
    /// Add this number to all ports, for a further node on one machine
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    port_offset: u16,
    /// Give a setting another value on this node, such as node.weight=200 or
    /// listener.0.address=10.0.0.2:5222
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, Value)>,
    /// Replace only the credentials of the node in DIR, which was down during a rotation
    #[arg(long, conflicts_with_all = ["name", "advertise", "roles", "zone", "port_offset", "set"])]
    rejoin: bool,
}

/// Parses `KEY=VALUE`. A value that is not TOML is a string.
fn parse_setting(text: &str) -> Result<(String, Value), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE")?;
    let parsed = value
        .parse::<toml::Value>()
        .ok()
        .and_then(|value| serde_json::to_value(value).ok());
    Ok((key.to_owned(), parsed.unwrap_or_else(|| value.into())))
}

impl Join {
    /// Whether `--set` names the key.
    fn sets(&self, key: &str) -> bool {
        self.set.iter().any(|(name, _)| name == key)
    }

    fn token(&self) -> Result<JoinToken, Failure> {
        let mut text = self.token.clone();
        if text == "-" {
            text = crate::password::first_line_of_input()?;
        }
        match text.parse().map_err(to_failure)? {
            token @ JoinToken {
                purpose: Purpose::Node,
                ..
            } => Ok(token),
            _ => Err(to_failure(
                "this token is for a site. Use it with `muster site join`",
            )),
        }
    }
}

pub(super) fn run(options: &Join) -> Result<(), Failure> {
    let token = options.token()?;
    let directory = std::path::absolute(&options.dir).map_err(to_failure)?;
    let file = directory.join(FILE);
    if options.rejoin {
        return rejoin(&token, &Config::load(&file)?);
    }
    if file.exists() {
        return Err(to_failure(format!(
            "{} exists, and the token was not used. Choose another directory with --dir. If this node was down during a \
             rotation, add --rejoin",
            file.display()
        )));
    }
    let (mut connection, offer) = connect(&token)?;
    let advertise = options.advertise.unwrap_or(connection.local.ip());
    let machine = Machine {
        options,
        directory,
        advertise,
        has_other_node: connection.is_local(),
    };
    let owner = FileOwner::of_service();
    let planned = NodeSettings::new(offer.settings.clone(), &offer, &machine)?;
    let problems = checks::problems(&planned, &offer, &machine);
    if !problems.is_empty() {
        return Err(to_failure(format!(
            "nothing was written, and the token is still valid:\n- {}",
            problems.join("\n- ")
        )));
    }
    // This trial writes all files empty, and removes them again.
    let empty = || PemPair {
        certificate: String::new(),
        key: String::new(),
    };
    let trial = NodeCredentials {
        key_file: String::new(),
        authority: empty(),
        node: empty(),
    };
    drop(write(
        &planned,
        &machine,
        String::new(),
        trial,
        |_| Vec::new(),
        owner.as_ref(),
    )?);

    let link = planned
        .listeners()
        .into_iter()
        .find(|(kind, _)| kind == "link")
        .map(|(_, address)| address.port());
    let (grant, credentials) = claim(
        &mut connection,
        planned.name(),
        Some((advertise, link.unwrap_or(0)).into()),
    )?;
    let node = NodeSettings::new(grant.settings, &offer, &machine)?;
    let content = |source: &str| grant.files.get(source).cloned().unwrap_or_default();
    let written = write(
        &node,
        &machine,
        node.text(&offer.node)?,
        credentials,
        content,
        owner.as_ref(),
    )?
    .commit();
    say!(
        "{} got its credentials and settings from {}. Wrote these files:",
        node.name(),
        offer.node
    );
    for path in written.iter() {
        say!("   {}", path.display());
    }
    report(&Config::load(&file)?, advertise)
}

/// Connects to a node, and shows the token without using it up.
fn connect(token: &JoinToken) -> Result<(Connection, Offer), Failure> {
    let mut connection = Connection::open(token)?;
    let offer = connection.request(&token.proof)?;
    Ok((connection, offer))
}

/// Makes a private key, and exchanges the token for its certificate and the secrets.
fn claim(
    connection: &mut Connection,
    node: &str,
    link: Option<SocketAddr>,
) -> Result<(Grant, NodeCredentials), Failure> {
    let key = authority::new_key().map_err(to_failure)?;
    let [public_key, key] = [key.public_key_to_pem(), key.private_key_to_pem_pkcs8()]
        .map(|pem| pem.map(authority::text));
    let key = key.map_err(to_failure)?;
    let grant: Grant = connection.request(&Claim {
        node: node.to_owned(),
        link,
        public_key: public_key.map_err(to_failure)?,
    })?;
    let credentials = NodeCredentials {
        key_file: grant.key_file.clone(),
        authority: PemPair {
            certificate: grant.ca.clone(),
            key: grant.ca_key.clone(),
        },
        node: PemPair {
            certificate: grant.certificate.clone(),
            key,
        },
    };
    Ok((grant, credentials))
}

/// Writes all files of the node. `content` gives a copied file by its path on the answering node.
fn write<'a>(
    node: &NodeSettings,
    machine: &Machine<'_>,
    text: String,
    credentials: NodeCredentials,
    content: impl Fn(&str) -> Vec<u8>,
    owner: Option<&'a FileOwner>,
) -> Result<Transaction<'a>, Failure> {
    let data = node.data(machine);
    let directory = &machine.directory;
    // URLs in the settings can contain passwords.
    let mut files = vec![NewFile::secret(directory.join(FILE), text)];
    files.extend(
        node.copies
            .iter()
            .map(|(name, source)| NewFile::secret(directory.join(name), content(source))),
    );
    files.extend(credentials.into_files(&data));
    Transaction::begin(&data, &files, owner)
}

/// Checks the access to the store, and prints the next steps.
fn report(config: &Config, advertise: IpAddr) -> Result<(), Failure> {
    say!("\nThe node is {advertise} to the other nodes, and listens on:");
    for listener in &config.listeners {
        say!(
            "   {:10} {}",
            format!("{:?}", listener.kind).to_lowercase(),
            listener.address
        );
    }
    say!(
        "\nStart it:\n   {}",
        start_command(&config.file, "enable --now")
    );
    let view = with_store(config, async |storage| {
        storage.register().load().await.map_err(to_failure)
    });
    let why = match view {
        Ok(Some(_)) => return Ok(()),
        Ok(None) => "it is empty, so it is not the store of the cluster".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(to_failure(format!(
        "the files are complete, but this machine cannot use the store: {why}. Correct the store or [storage] before you \
         start the node. You need no new token"
    )))
}

fn start_command(file: &Path, action: &str) -> String {
    if file.parent() == Some(Path::new(SYSTEM_DIRECTORY)) {
        format!("sudo systemctl {action} muster")
    } else {
        shell::serve(file)
    }
}

/// Replaces the files of `[cluster]` and the server secret, and keeps the settings.
fn rejoin(token: &JoinToken, config: &Config) -> Result<(), Failure> {
    let cluster = &config.cluster;
    let (Some(key_file), Some(ca), Some(certificate), Some(key)) = (
        &cluster.key_file,
        &cluster.ca,
        &cluster.certificate,
        &cluster.key,
    ) else {
        return Err(to_failure(format!(
            "{} is not the configuration of a node of a cluster",
            config.file.display()
        )));
    };
    // Root must not follow a symbolic link that the service user has placed in the data directory.
    if key_file.starts_with(&config.node.data) {
        super::owner::drop_privileges(config)?;
    }
    let mut paths = [key_file, ca, certificate, key]
        .into_iter()
        .chain(&cluster.ca_key);
    paths
        .try_for_each(|path| files::check_writable(path))
        .map_err(to_failure)?;
    let (mut connection, offer) = connect(token)?;
    if ["cluster.name", "domain.0.name"]
        .iter()
        .any(|key| offer.settings.value(key) != config.written.value(key))
    {
        return Err(to_failure(format!(
            "{} has another cluster.name or domain, and the token was not used",
            offer.node
        )));
    }
    let (grant, new) = claim(&mut connection, &config.node.id, None)?;
    if setup::auth_secret(config).map_err(to_failure)? != grant.server_secret {
        muster_fleet::credentials::server_secret::write_server_secret(config, &grant.server_secret)
            .map_err(to_failure)?;
    }
    let auth = (config.secret_file() == *key_file).then_some(grant.server_secret);
    let keys = KeyFile {
        auth: auth.map(Secret),
        ..KeyFile::parse(new.key_file.into()).map_err(to_failure)?
    }
    .text();
    let mut replaced = vec![
        (&**ca, new.authority.certificate.as_bytes(), PUBLIC),
        (key_file, keys.as_bytes(), SECRET),
    ];
    replaced.extend(
        cluster
            .ca_key
            .as_deref()
            .map(|path| (path, new.authority.key.as_bytes(), SECRET)),
    );
    files::replace_certificate(cluster, &new.node)
        .and_then(|()| files::replace(&replaced))
        .map_err(to_failure)?;
    say!(
        "{} got new credentials from {}. Start it:",
        config.node.id,
        offer.node
    );
    say!("   {}", start_command(&config.file, "restart"));
    Ok(())
}
