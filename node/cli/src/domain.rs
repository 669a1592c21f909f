//! `muster domain`: the domains that are added, changed, suspended and removed
//! while the cluster runs.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use muster_base::escape;
use muster_config::{FILE_SUFFIX, addresses};
use muster_proto::accounts::SuspensionReason;
use muster_proto::domains::DomainState;
use muster_proto::uri::encode;
use muster_tenant_state::domains::set_state_in_store;
use muster_tenants::domains::normal_name;
use muster_tenants::routes::domains::{DomainDetails, DomainPage, Usage};
use serde_json::{Map, Value, json};

use super::arguments::number;
use super::progress::{self, Amount, Progress};
use super::remote::{Remote, Response, parse};
use super::results::AddedDomains;
use super::user::change_users;
use super::{ConfigFile, Failure, output, to_failure};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Add domains. All nodes serve them at once
    Add {
        /// The names, such as example.org
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// List all domains with their states
    List(ConfigFile),
    /// Show the settings, the usage and the certificate of a domain
    Show(Named),
    /// Change settings of a domain
    Set {
        /// The domain
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// End all sessions of a domain, and refuse its logins and messages. Its data stays. This also
    /// works while no node runs
    Suspend {
        #[command(flatten)]
        domain: Named,
        /// Why the domain is suspended: one line of at most 200 characters. Its users see it after
        /// a login with correct credentials
        #[arg(long)]
        reason: Option<String>,
    },
    /// End a suspension
    Resume(Named),
    /// Erase a domain with all its accounts, rooms and files. This cannot be undone, so a
    /// script needs --yes
    Remove {
        #[command(flatten)]
        domain: Named,
        /// Wait until the data is erased, and show the progress
        #[arg(long)]
        wait: bool,
    },
}

#[derive(Args)]
pub(super) struct Named {
    /// The domain
    name: String,
    #[command(flatten)]
    file: ConfigFile,
}

#[derive(Args)]
pub(super) struct Settings {
    /// An administrator of the domain. Repeat it for several; the list replaces the previous one
    #[arg(long, value_name = "JID")]
    admin: Vec<String>,
    /// The title of the web chat
    #[arg(long)]
    title: Option<String>,
    /// The public URL of the web chat and of invitations, such as `https://chat.example.org`
    #[arg(long, value_name = "URL")]
    web_url: Option<String>,
    /// The quota of accounts
    #[arg(long, value_name = "NUMBER", value_parser = number("accounts"))]
    accounts_max: Option<u64>,
    /// The quota of rooms
    #[arg(long, value_name = "NUMBER", value_parser = number("rooms"))]
    rooms_max: Option<u64>,
    /// The quota of uploaded files, such as 10GB
    #[arg(long, value_name = "BYTES", value_parser = number("bytes"))]
    upload_bytes_max: Option<u64>,
    /// A PEM file with the certificate and its intermediate certificates. Default: ACME, or the
    /// certificate of the server
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// A PEM file with its private key
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// A TOML file with the keys of a domain, such as a table accounts.ldap. The files that it
    /// names are uploaded
    #[arg(long = "settings", value_name = "FILE")]
    settings_file: Option<PathBuf>,
    /// Any other key of a domain, such as registration=true
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Restore the default of a key, such as quota.rooms_max, accounts or certificate
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    file: ConfigFile,
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    let act = |domain: &Named, action: &str, state, reason: Option<SuspensionReason>| {
        let config = domain.file.load()?;
        let name = normal_name(&domain.name).map_err(to_failure)?;
        match Remote::find(&config)? {
            Some(node) => {
                let query = reason
                    .map(|reason| format!("?reason={}", encode(&reason.to_string())))
                    .unwrap_or_default();
                node.post(&format!("{}/{action}{query}", path(&name)), &json!({}))?
                    .into_result()
                    .map(drop)
            }
            None => {
                let command = format!("domain {action}");
                change_users(&config, &command, &[name.as_str()], async |users| {
                    Ok(set_state_in_store(&users.host, &name, state, reason).await)
                })?
                .map_err(to_failure)
            }
        }
    };
    match command {
        Command::Add { names, settings } => {
            let names = names.iter().flat_map(|text| addresses::split(text));
            add(&Vec::from_iter(names), &settings)?;
        }
        Command::List(file) => list(&Remote::must_find(&file)?)?,
        Command::Show(Named { name, file }) => show(Remote::must_find(&file)?.get(&path(&name))?)?,
        Command::Set { name, settings } => {
            let patch = settings.to_patch()?;
            let source = settings
                .unset
                .iter()
                .find(|key| super::settings::is_source(key));
            if source.is_some() {
                super::settings::confirm_removal_of_source()?;
            }
            show(Remote::must_find(&settings.file)?.patch(&path(&name), &patch)?)?;
            if let Some(source) = source {
                eprintln!("warning: without {source}, its users cannot log in. Their data stays");
            }
        }
        Command::Suspend { domain, reason } => {
            let reason = reason
                .map(SuspensionReason::try_from)
                .transpose()
                .map_err(to_failure)?;
            act(&domain, "suspend", DomainState::Suspended, reason)?;
            output::done(&format!(
                "{} is suspended. Its data stays; `muster domain resume` ends the suspension.",
                domain.name
            ));
        }
        Command::Resume(domain) => {
            act(&domain, "resume", DomainState::Active, None)?;
            output::done(&format!("{} is active.", domain.name));
        }
        Command::Remove { domain, wait } => remove(&domain, wait)?,
    }
    Ok(())
}

fn path(name: &str) -> String {
    format!("/domains/{}", encode(name))
}

fn remove(Named { name, file }: &Named, waits: bool) -> Result<(), Failure> {
    let node = Remote::must_find(file)?;
    node.get(&path(name))?.into_result()?;
    if !output::options().yes {
        confirm(name)?;
    }
    node.delete(&format!("{}?confirm={}", path(name), encode(name)))?
        .into_result()?;

    if waits {
        await_erasure(&node, name)?;
        output::done(&format!("{name} is erased."));
    } else {
        output::done(&format!(
            "{name} is closed, and its data is being erased. `muster domain list` shows it until that is done."
        ));
    }
    Ok(())
}

fn await_erasure(node: &Remote, name: &str) -> Result<(), Failure> {
    let _progress = Progress::start("erasing");
    loop {
        let domain: DomainDetails = match node.get(&path(name))? {
            Response::Error(404, _) => return Ok(()),
            response => response.read()?,
        };
        // The name can have a new holder by now.
        if domain.state != "removing" {
            return Ok(());
        }

        let left = domain.accounts.used.unwrap_or(0) + domain.rooms.used.unwrap_or(0);
        progress::set("erasing", Amount::count(left, "accounts and rooms left"));
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn add(names: &[&str], settings: &Settings) -> Result<(), Failure> {
    // The files are read before a command of root drops its rights.
    let mut patch = settings.to_patch()?;
    let node = Remote::must_find(&settings.file)?;
    for name in names {
        patch["name"] = json!(name);
        let mut response = node.post("/domains", &patch)?;
        while matches!(response, Response::Error(429, _)) {
            std::thread::sleep(Duration::from_millis(100));
            response = node.post("/domains", &patch)?;
        }
        match names.len() {
            1 => show(response)?,
            _ => response.into_result().map(|_| say!("{name}"))?,
        }
    }
    if names.len() > 1 {
        output::json(&AddedDomains { added: names });
    }
    Ok(())
}

fn confirm(name: &str) -> Result<(), Failure> {
    let mut answer = String::new();
    if std::io::stdin().is_terminal() {
        eprint!("This erases all accounts, rooms and files of {name}. Type its name to confirm: ");
    }
    std::io::stdin()
        .read_line(&mut answer)
        .map_err(to_failure)?;
    let why = format!(
        "nothing was removed: confirm the erasure of all data with --yes, or by typing {name}"
    );
    (answer.trim() == name)
        .then_some(())
        .ok_or_else(|| to_failure(why))
}

fn list(node: &Remote) -> Result<(), Failure> {
    let page: DomainPage = parse(&node.get_all("/domains", "domains", None)?)?;
    output::print(&page, || {
        for domain in &page.domains {
            let note = if domain.source == "file" {
                "(configuration file)"
            } else {
                &domain.title
            };
            say!(
                "{}",
                format!("{:32} {:10} {note}", domain.name, domain.state).trim_end()
            );
        }
    });
    Ok(())
}

fn show(response: Response) -> Result<(), Failure> {
    let domain: DomainDetails = response.read()?;
    output::print(&json!(domain), || print(domain));
    Ok(())
}

fn print(domain: DomainDetails) {
    let usage = |Usage { used, max }: &Usage| match (used, max) {
        (Some(used), Some(max)) => format!("{used} of {max}"),
        (used, _) => used
            .map(|used| format!("{used}, no quota"))
            .unwrap_or_default(),
    };
    let certificate = domain
        .certificate
        .map(|it| format!("{} for {}", it.source, it.names.join(", ")));
    let rows = [
        ("state", domain.state),
        ("reason", domain.reason.unwrap_or_default()),
        (
            "source",
            if domain.source == "file" {
                "configuration file"
            } else {
                "added at run time"
            }
            .to_owned(),
        ),
        ("title", domain.title),
        ("services", domain.services.join(", ")),
        ("web", domain.web_url),
        ("admins", domain.admins.join(", ")),
        (
            "providers",
            ["local".to_owned()]
                .into_iter()
                .chain(domain.providers)
                .collect::<Vec<_>>()
                .join(", "),
        ),
        ("secrets", domain.secrets.join(", ")),
        ("accounts", usage(&domain.accounts)),
        ("rooms", usage(&domain.rooms)),
        ("upload bytes", usage(&domain.upload_bytes)),
        ("group bytes", usage(&domain.group_bytes)),
        ("certificate", certificate.unwrap_or_default()),
        (
            "settings",
            Some(domain.settings.to_string())
                .filter(|json| json != "{}")
                .unwrap_or_default(),
        ),
        ("problem", domain.problem.unwrap_or_default()),
    ];
    say!("{}", domain.name);
    for (label, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
        say!("  {label:14}{}", escape::line(text));
    }
}

fn read(file: &Path) -> Result<String, Failure> {
    muster_text::read(file)
        .map_err(|error| to_failure(format!("{} cannot be read: {error}", file.display())))
}

impl Settings {
    /// The options as a JSON merge patch. It has the contents of files in place of their names.
    fn to_patch(&self) -> Result<Value, Failure> {
        let mut patch = json!({});
        if let Some(file) = &self.settings_file {
            let table: toml::Table = read(file)?
                .parse()
                .map_err(|error| to_failure(format!("{}: {error}", file.display())))?;
            patch = json!(table);
            include_files(&mut patch, file.parent().unwrap_or(Path::new("")))?;
        }
        let mut changes = vec![
            (
                "admins",
                (!self.admin.is_empty()).then(|| json!(self.admin)),
            ),
            ("title", self.title.clone().map(Value::from)),
            ("web_url", self.web_url.clone().map(Value::from)),
            ("quota.accounts_max", self.accounts_max.map(Value::from)),
            ("quota.rooms_max", self.rooms_max.map(Value::from)),
            (
                "quota.upload_bytes_max",
                self.upload_bytes_max.map(Value::from),
            ),
            (
                "certificate",
                self.certificate
                    .as_deref()
                    .map(read)
                    .transpose()?
                    .map(Value::from),
            ),
            (
                "key",
                self.key.as_deref().map(read).transpose()?.map(Value::from),
            ),
        ];
        for pair in &self.set {
            let (key, text) = pair
                .split_once('=')
                .ok_or_else(|| to_failure(format!("--set {pair}: write KEY=VALUE")))?;
            let value = match key.strip_suffix(FILE_SUFFIX) {
                Some(_) => read(Path::new(text))?.into(),
                // Only the node knows whether 1984 is a number or a title.
                None => match serde_json::from_str(text) {
                    Ok(Value::Number(_) | Value::Bool(_)) | Err(_) => json!(text),
                    Ok(value) => value,
                },
            };
            changes.push((key.trim_end_matches(FILE_SUFFIX), Some(value)));
        }
        changes.extend(
            self.unset
                .iter()
                .map(|key| (key.trim_end_matches(FILE_SUFFIX), Some(Value::Null))),
        );
        for (key, value) in changes
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
        {
            let place = key.split('.').fold(&mut patch, |table, step| {
                if !table.is_object() {
                    *table = json!({});
                }
                &mut table[step]
            });
            *place = value;
        }
        Ok(patch)
    }
}

/// Replaces the names of files with their contents. Relative paths begin at `directory`.
fn include_files(value: &mut Value, directory: &Path) -> Result<(), Failure> {
    let Value::Object(table) = value else {
        return Ok(());
    };
    let mut included = Map::new();
    for (key, mut value) in std::mem::take(table) {
        match value
            .as_str()
            .filter(|_| key.ends_with(FILE_SUFFIX) || key == "certificate" || key == "key")
        {
            Some(path) => value = read(&directory.join(path))?.into(),
            None => include_files(&mut value, directory)?,
        }
        included.insert(key.trim_end_matches(FILE_SUFFIX).to_owned(), value);
    }
    *table = included;
    Ok(())
}
