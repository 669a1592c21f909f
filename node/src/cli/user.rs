//! `muster user`: works through the local node, or directly on the store if no node runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Subcommand;
use muster_actors::AccountService;
use muster_actors::storage::restore_marker::RestoreMarker;
use muster_actors::storage::{self, Storage};
use muster_proto::uri;
use serde_json::json;

use super::password::PasswordSource;
use super::remote::Remote;
use super::{ConfigFile, Failure, to_failure};
use crate::admin::invitations::{self, Links, NewInvitation};
use crate::admin::password_links::{self, OPERATOR, PasswordLink};
use crate::admin::users::{self, UserError, Users};
use crate::config::Config;
use crate::http::api::NewAccount;
use crate::runtime::file_store;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Add an account; its password is read from standard input
    Add {
        /// The address of the account, such as romeo@example.org
        jid: String,
        /// The home site of the account; by default the site of this node
        #[arg(long, value_name = "NAME")]
        site: Option<String>,
        #[command(flatten)]
        password: PasswordSource,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Remove an account and all its data; its sessions end
    Remove {
        /// The address of the account
        jid: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Set the password of an account, read from standard input; its sessions end
    Password {
        /// The address of the account
        jid: String,
        #[command(flatten)]
        password: PasswordSource,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Create a link at which a user chooses a new password; it works once, for 24 hours
    ResetLink {
        /// The address of the account
        jid: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Remove the TOTP secret of an administrator, who then enrols again at the next login to the dashboard
    ResetTotp {
        /// The address of the account
        jid: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Create an invitation link for one new user
    Invite {
        /// The user name of the new account; by default the invited user chooses it
        #[arg(long)]
        name: Option<String>,
        /// The account that becomes a contact of the invited user
        #[arg(long, value_name = "JID")]
        from: Option<String>,
        /// The domain, if there are several
        #[arg(long)]
        domain: Option<String>,
        /// The id of a shared group that the new user joins; can be repeated
        #[arg(long = "group", value_name = "ID")]
        groups: Vec<String>,
        /// Days for which the link is valid, 365 at most
        #[arg(long, default_value_t = 7)]
        days: u16,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Show the recent logins of an account on all nodes, and the reasons of failures
    Logins {
        /// The address of the account
        jid: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// List all accounts
    List {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Add many accounts, or set their passwords. Each line has address, space, password (or SCRAM keys, RFC 5803)
    Import {
        /// The file; - reads standard input
        accounts: PathBuf,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Show or widen the SCRAM mechanisms that a domain offers since `muster import`
    Mechanisms(super::import::Mechanisms),
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Add { jid, site, password, file } => add(&file.load()?, &jid, password.read()?, site),
        Command::Remove { jid, file } => remove(&file.load()?, &jid),
        Command::Password { jid, password, file } => set_password(&file.load()?, &jid, password.read()?),
        Command::ResetLink { jid, file } => reset_link(&file.load()?, &jid),
        Command::ResetTotp { jid, file } => reset_totp(&file.load()?, &jid),
        Command::Invite { name, from, domain, groups, days, file } => {
            invite(&file.load()?, &NewInvitation { name, from, domain, groups, days })
        }
        Command::Logins { jid, file } => super::diagnostics::logins(&file, &jid),
        Command::Mechanisms(options) => super::import::mechanisms(&options),
        Command::List { file } => list(&file.load()?),
        Command::Import { accounts, file } => import(&file.load()?, &accounts),
    }
}

fn add(config: &Config, jid: &str, password: String, site: Option<String>) -> Result<(), Failure> {
    match Remote::find(config)? {
        Some(node) => {
            drop(node.post("/accounts", &NewAccount { jid: jid.to_owned(), password, site })?.into_result()?)
        }
        None if site.is_some() => return Err(to_failure("--site needs a running node")),
        None => drop(with_users(config, async |users| users.add(jid, &password).await)?),
    }
    say!("{jid}: added");
    Ok(())
}

fn remove(config: &Config, jid: &str) -> Result<(), Failure> {
    match Remote::find(config)? {
        Some(node) => drop(node.delete(&format!("/accounts/{}", uri::encode(jid)))?.into_result()?),
        None => {
            let account = with_users(config, async |users| users.remove(jid).await)?;
            crate::admin::logins::erase_saved(config, &account).map_err(|error| {
                to_failure(format!("{jid} was removed, but not its saved logins: {error}"))
            })?;
        }
    }
    say!("{jid}: removed");
    Ok(())
}

fn set_password(config: &Config, jid: &str, password: String) -> Result<(), Failure> {
    match Remote::find(config)? {
        Some(node) => {
            let change = json!({ "password": password });
            drop(node.patch(&format!("/accounts/{}", uri::encode(jid)), &change)?.into_result()?);
        }
        None => drop(with_users(config, async |users| users.set_password(jid, &password).await)?),
    }
    say!("{jid}: has a new password");
    Ok(())
}

fn reset_link(config: &Config, jid: &str) -> Result<(), Failure> {
    let link: PasswordLink = match Remote::find(config)? {
        Some(node) => {
            let answer = node.post_text(&format!("/accounts/{}/password-link", uri::encode(jid)), "")?;
            serde_json::from_value(answer.into_result()?).map_err(to_failure)?
        }
        None => with_users(config, async |users| password_links::create(&users, jid, OPERATOR).await)?,
    };
    say!("{}", link.url);
    say!("valid once, until {}", link.expires);
    if link.url.starts_with('/') {
        say!("the domain has no web_url: put the address of the web chat before this path");
    }
    Ok(())
}

fn reset_totp(config: &Config, jid: &str) -> Result<(), Failure> {
    match Remote::find(config)? {
        Some(node) => drop(node.delete(&format!("/accounts/{}/totp", uri::encode(jid)))?.into_result()?),
        None => with_users(config, async |users| crate::admin::totp::reset(&users, jid).await)?,
    }
    say!("{jid}: enrols again at the next login to the dashboard");
    Ok(())
}

fn invite(config: &Config, request: &NewInvitation) -> Result<(), Failure> {
    let links: Links = match Remote::find(config)? {
        Some(node) => {
            serde_json::from_value(node.post("/invitations", request)?.into_result()?).map_err(to_failure)?
        }
        None => with_users(config, async |users| invitations::create(&users.host, request, None).await)?,
    };
    if let Some(page) = &links.page {
        say!("{page}");
    }
    say!("{}", links.uri);
    say!("valid until {}", links.expires);
    Ok(())
}

fn list(config: &Config) -> Result<(), Failure> {
    let all: Vec<String> = match Remote::find(config)? {
        Some(node) => {
            let accounts = node.get_all::<serde_json::Value>("/accounts", "accounts")?;
            accounts.iter().filter_map(|account| Some(account["jid"].as_str()?.to_owned())).collect()
        }
        None => with_users(config, async |users| users.list().await)?,
    };
    all.iter().for_each(|jid| say!("{jid}"));
    Ok(())
}

fn import(config: &Config, file: &Path) -> Result<(), Failure> {
    let text = match file == Path::new("-") {
        true => std::io::read_to_string(std::io::stdin()),
        false => std::fs::read_to_string(file),
    };
    let text = text.map_err(|error| to_failure(format!("{} cannot be read: {error}", file.display())))?;
    let accounts =
        users::parse_accounts(&text).map_err(|error| to_failure(format!("{}: {error}", file.display())))?;
    let count = accounts.len();
    match Remote::find(config)? {
        Some(node) => drop(node.post_text("/accounts/import", &text)?.into_result()?),
        None => drop(with_users(config, async |users| users.import(accounts).await)?),
    }
    say!("{count} account{}", if count == 1 { "" } else { "s" });
    Ok(())
}

/// Runs an operation on accounts directly in the store, for when no local node runs.
pub(super) fn with_users<T>(
    config: &Config,
    work: impl AsyncFnOnce(Users) -> Result<T, UserError>,
) -> Result<T, Failure> {
    let iterations = config.auth.iterations;
    // The key of a bucket is not read here, so a node deletes the files in a bucket later.
    let in_directory = config.options.upload.as_deref().filter(|upload| upload.bucket.is_none());
    let files = in_directory.map(|upload| file_store::deleter(config, upload));
    with_store(config, async |storage| {
        let host = AccountService::of_store(storage, config.options.clone(), files);
        work(Users { host, iterations }).await.map_err(to_failure)
    })
}

/// Opens the store, runs a function, and closes the store.
pub(super) fn with_store<T>(
    config: &Config,
    work: impl AsyncFnOnce(Arc<dyn Storage>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    super::block_on(async {
        let storage = open_store(config).await?;
        let done = work(storage.clone()).await;
        storage.close().await;
        done
    })?
}

/// Opens the store, unless it has only a part of a backup. From here on, `config.options` also has the stored domains.
pub(super) async fn open_store(config: &Config) -> Result<Arc<dyn Storage>, Failure> {
    let storage = storage::open(&config.storage).await.map_err(to_failure)?;
    match RestoreMarker::load(&*storage).await.map_err(to_failure)?.incomplete {
        Some(_) => Err(to_failure(storage::StartError::IncompleteRestore)),
        None => {
            crate::runtime::domains::load_into(config, &*storage).await.map(|()| storage).map_err(to_failure)
        }
    }
}
