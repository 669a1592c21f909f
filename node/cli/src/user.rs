//! `muster user`: works through the local node, or directly on the store if no node runs.

use std::borrow::Borrow;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Subcommand;
use jid::BareJid;
use muster_accounts::invitations::{self, NewInvitation};
use muster_accounts::link::SourceName;
use muster_accounts::password_links::{self, OPERATOR, PasswordLink};
use muster_accounts::routes::accounts::{ImportResult, NewAccount};
use muster_accounts::users::{self, ImportList, UserError, Users, parse_address};
use muster_actors::AccountService;
use muster_actors::storage::restore_marker::RestoreMarker;
use muster_actors::storage::{self, Storage};
use muster_api::Done;
use muster_api::asking::Address;
use muster_base::audit_log;
use muster_config::{Config, addresses};
use muster_tenants::routes::domains::DomainDetails;
use serde::Deserialize;
use serde_json::{Value, json};

use super::password::PasswordSource;
use super::progress::{self, Amount, Progress};
use super::remote::{Remote, Response};
use super::results::{StoredAccount, StoredAccounts};
use super::{ConfigFile, EXIT_UNAVAILABLE, Failure, output, to_failure};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Add an account; its password is read from standard input
    Add {
        /// The address of the account, such as romeo@example.org
        jid: String,
        /// The home site of the account; by default the site of this node
        #[arg(long, value_name = "NAME")]
        site: Option<String>,
        /// The system that checks the user's logins; only a local account has a password
        #[arg(long, default_value = "local")]
        source: SourceName,
        /// The claim sub of the user's tokens; by default the first login sets it
        #[arg(long, requires = "source")]
        subject: Option<String>,
        #[command(flatten)]
        password: PasswordSource,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Give accounts another source, such as the directory; they keep their data
    Link(super::link::Link),
    /// Add many accounts, from CSV or lines with address and password (or SCRAM keys, RFC 5803)
    Import {
        /// The file; - reads standard input
        accounts: PathBuf,
        /// Also set the passwords of existing accounts, which opens their data to the new password
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Show or widen the SCRAM mechanisms that a domain offers since `muster import`
    Mechanisms(super::import::Mechanisms),
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Add {
            jid,
            site,
            source,
            subject,
            password,
            file,
        } => {
            let config = file.load()?;
            let password = (source == SourceName::Local)
                .then(|| password.read())
                .transpose()?;
            let account = NewAccount {
                jid: jid.into(),
                password,
                source,
                subject,
                site,
            };
            add(&config, &account)
        }
        Command::Link(link) => link.run(),
        Command::Mechanisms(options) => super::import::mechanisms(&options),
        Command::Import {
            accounts,
            replace,
            file,
        } => import(&file.load()?, &accounts, replace),
    }
}

/// Gives the addresses of a command their normal form, as the API does while a node runs.
pub(super) fn normalise(config: &Config, input: &mut Value) -> Result<(), Failure> {
    if let Some(text) = input["domain"].as_str() {
        input["domain"] = addresses::domain(text).map_err(to_failure)?.into();
    }

    for name in ["jid", "from"] {
        let Some(text) = input[name].as_str() else {
            continue;
        };
        input[name] = normal_address(config, text, input["domain"].as_str())?.into();
    }
    Ok(())
}

fn normal_address(config: &Config, text: &str, domain: Option<&str>) -> Result<String, Failure> {
    if !text.contains('@') {
        // A short name depends on the stored domains, which this call loads.
        with_store(config, async |_| Ok(()))?;
    }
    let address = addresses::account(text, domain, &config.options.domains).map_err(to_failure)?;
    Ok(address.to_string())
}

/// The account that the arguments of a derived command name.
fn jid_of(input: &Value) -> Result<String, Failure> {
    #[derive(Deserialize)]
    struct Arguments {
        jid: String,
    }

    Ok(Arguments::deserialize(input).map_err(to_failure)?.jid)
}

fn add(config: &Config, account: &NewAccount) -> Result<(), Failure> {
    let jid = match (Remote::find(config)?, &account.password) {
        (Some(node), _) => node.post("/accounts", account)?.read::<Address>()?.jid,
        (None, Some(password)) if account.site.is_none() => {
            let jid = normal_address(config, account.jid.as_str(), None)?;
            change_users(config, "user add", &[jid.as_str()], async |users| {
                users.add(&parse_address(&jid)?, password).await
            })?
        }
        (None, None) => return Err(to_failure("--source needs a running node")),
        (None, _) => return Err(to_failure("--site needs a running node")),
    };
    let added = Address { jid };
    output::print(&added, || say!("{}: added", added.jid));
    Ok(())
}

pub(super) fn remove(config: &Config, input: &Value) -> Result<Value, Failure> {
    let jid = jid_of(input)?;
    let account = change_users(config, "user remove", &[jid.as_str()], async |users| {
        users.remove(&parse_address(&jid)?).await
    })?;
    muster_accounts::logins::erase_saved(config, &account).map_err(|error| {
        to_failure(format!(
            "{account} was removed, but not its saved logins: {error}"
        ))
    })?;
    Ok(json!(Done {}))
}

pub(super) fn set_password(config: &Config, input: &Value) -> Result<Value, Failure> {
    #[derive(Deserialize)]
    struct Arguments {
        jid: String,
        password: String,
    }

    let Arguments { jid, password } = Arguments::deserialize(input).map_err(to_failure)?;
    change_users(config, "user password", &[jid.as_str()], async |users| {
        users.set_password(&parse_address(&jid)?, &password).await
    })
    .map(|_| json!(Done {}))
}

pub(super) fn reset_link(config: &Config, input: &Value) -> Result<Value, Failure> {
    let jid = jid_of(input)?;
    change_users(config, "user reset-link", &[jid.as_str()], async |users| {
        password_links::create(&users, &parse_address(&jid)?, OPERATOR, None).await
    })
    .map(|it| json!(it))
}

pub(super) fn print_link(PasswordLink { url, expires }: PasswordLink) {
    say!("{url}\nvalid once, until {expires}");
    if url.starts_with('/') {
        say!("no domain has a web_url: put the address of the web chat before this path");
    }
}

pub(super) fn reset_totp(config: &Config, input: &Value) -> Result<Value, Failure> {
    let jid = jid_of(input)?;
    change_users(config, "user reset-totp", &[jid.as_str()], async |users| {
        muster_accounts::totp::reset(&users, &parse_address(&jid)?).await
    })
    .map(|link| json!(link))
}

pub(super) fn invite(config: &Config, input: &Value) -> Result<Value, Failure> {
    let new: NewInvitation = serde_json::from_value(input.clone()).map_err(to_failure)?;
    let subject = new
        .name
        .as_deref()
        .or(new.domain.as_deref())
        .unwrap_or_default();
    change_users(config, "invitation add", &[subject], async |users| {
        invitations::create(&users.host, &new, None, None).await
    })
    .map(|it| json!(it))
}

pub(super) fn list(config: &Config, input: &Value) -> Result<Value, Failure> {
    if let Some(option) = input.as_object().and_then(|options| options.keys().next()) {
        return Err(to_failure(format!("--{option} needs a running node")));
    }
    let all = with_users(config, async |users| users.list().await)?;
    let accounts = all.into_iter().map(|jid| StoredAccount { jid }).collect();
    Ok(json!(StoredAccounts { accounts }))
}

fn import(config: &Config, file: &Path, replace: bool) -> Result<(), Failure> {
    let text = if file == Path::new("-") {
        muster_text::decode(std::io::stdin())
    } else {
        muster_text::read(file)
    };
    let text =
        text.map_err(|error| to_failure(format!("{} cannot be read: {error}", file.display())))?;
    let refused = |why: String| to_failure(format!("{}: {why}", file.display()));

    let count = match Remote::find(config)? {
        Some(node) => {
            let observer = node.observer();
            let _progress = Progress::polling("importing", move || existing_accounts(&observer));
            match node.post_text(&format!("/accounts/import?replace={replace}"), &text)? {
                Response::Error(400, why) => return Err(refused(why)),
                answer => answer.read::<ImportResult>()?.added,
            }
        }
        None => with_users(config, async |users| {
            import_directly(config, &users, text, replace).await
        })?
        .map_err(|error| refused(error.to_string()))?,
    };
    output::print(&ImportResult { added: count }, || {
        say!("{count} account{}", if count == 1 { "" } else { "s" })
    });
    Ok(())
}

/// The number of accounts, if the server has only one domain.
fn existing_accounts(node: &Remote) -> Option<Amount> {
    let name = node.only_domain().ok()?;
    let path = format!("/domains/{}", muster_proto::uri::encode(&name));
    let domain: DomainDetails = node.get(&path).ok()?.read().ok()?;

    let accounts = domain.accounts.used?;
    Some(Amount::count(accounts, "accounts exist"))
}

/// Imports a list while no node runs, and returns the number of its accounts. The inner error is
/// the refusal of the whole list, which the audit log gets as one entry.
async fn import_directly(
    config: &Config,
    users: &Users,
    text: String,
    replace: bool,
) -> Result<Result<usize, UserError>, UserError> {
    let audit = async |subjects: &[&str]| {
        audit_log::record_change(config, &users.host, "user import", subjects).await
    };

    let mut list = ImportList::default();
    let read = users::for_each_account(text, |jid, secret| {
        users::require_domain(&config.options, jid.domain().as_str())?;
        list.push(jid, secret);
        Ok(())
    });
    if let Err(refusal) = read {
        audit(&["a refused list"]).await?;
        return Ok(Err(refusal));
    }

    let count = list.iter().len();
    let announced = Cell::new(0);
    let announce = async |jids: &[BareJid]| {
        let done = announced.replace(announced.get() + jids.len() as u64);
        let (total, unit) = (count as u64, "accounts");
        progress::set("importing", Amount::Count { done, total, unit });
        audit(&Vec::from_iter(jids.iter().map(|it| it.as_str()))).await
    };
    users.import(list, replace, announce).await?;
    Ok(Ok(count))
}

/// As [`with_users`], for a change. The audit log gets its entry first, so no change lacks one.
pub(super) fn change_users<T>(
    config: &Config,
    command: &str,
    subjects: &[impl Borrow<str>],
    work: impl AsyncFnOnce(Users) -> Result<T, UserError>,
) -> Result<T, Failure> {
    with_users(config, async |users| {
        audit_log::record_change(config, &users.host, command, subjects).await?;
        work(users).await
    })
}

/// Runs an operation on accounts directly in the store, for when no local node runs.
pub(super) fn with_users<T>(
    config: &Config,
    work: impl AsyncFnOnce(Users) -> Result<T, UserError>,
) -> Result<T, Failure> {
    // The key of a bucket is not read here, so a node deletes the files in a bucket later.
    let in_directory = config
        .options
        .upload
        .as_deref()
        .filter(|upload| upload.bucket.is_none());
    let files = in_directory.map(|upload| muster_files::deleter(config, upload));
    with_store(config, async |storage| {
        let config = super::settings::combined(config, &*storage).await;
        let iterations = config.auth.iterations;
        let host = AccountService::of_store(storage, config.options.clone(), files);
        work(Users { host, iterations }).await.map_err(to_failure)
    })
}

/// As [`with_store`], for a change. The audit log gets its entry first, so no change lacks one.
pub(super) fn change_store<T>(
    config: &Config,
    command: &str,
    subject: &str,
    work: impl AsyncFnOnce(Arc<dyn Storage>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    with_store(config, async |storage| {
        record_change(config, &*storage, command, subject).await?;
        work(storage).await
    })
}

/// Adds a change that this command makes directly in the store to the audit log.
pub(super) async fn record_change(
    config: &Config,
    storage: &dyn Storage,
    command: &str,
    subject: &str,
) -> Result<(), Failure> {
    let recorded = audit_log::record_change(config, storage, command, &[subject]).await;
    recorded.map_err(|error| {
        let text = format!("the audit log cannot be written: {error}");
        Failure::Exit(EXIT_UNAVAILABLE, text)
    })
}

/// Opens the store, runs a function, and closes the store.
pub(super) fn with_store<T>(
    config: &Config,
    work: impl AsyncFnOnce(Arc<dyn Storage>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    super::block_on(async {
        let storage = open_store(config).await?;
        let _progress = Progress::start("working on the store");
        let done = work(storage.clone()).await;
        storage.close().await;
        done
    })?
}

/// Opens the store, unless it has only a part of a backup, or its archives are elsewhere. From here
/// on, `config.options` also has the stored domains.
pub(super) async fn open_store(config: &Config) -> Result<Arc<dyn Storage>, Failure> {
    let storage = storage::open(&config.storage).await.map_err(to_failure)?;
    match RestoreMarker::load(&*storage)
        .await
        .map_err(to_failure)?
        .incomplete
    {
        Some(_) => Err(to_failure(storage::StartError::IncompleteRestore)),
        None => {
            muster_tenant_state::choices::check_archives(config, &*storage).await?;
            muster_tenant_state::domains::load_into(config, &*storage)
                .await
                .map(|()| storage)
                .map_err(to_failure)
        }
    }
}
