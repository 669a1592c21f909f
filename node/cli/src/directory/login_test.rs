//! `muster directory test`: runs a login step by step from this machine. It changes nothing, and
//! needs no running node.

use clap::Args;
use jid::BareJid;
use muster_accounts::routes::accounts::Account;
use muster_base::escape;
use muster_config::Config;
use muster_identity::ldap;
use muster_ldap::{Diagnosis, Directory, Settings, Step};
use muster_proto::sasl::Source;
use muster_proto::uri;
use serde::Serialize;

use crate::password::PasswordSource;
use crate::remote::{Remote, Response, parse};
use crate::{ConfigFile, Failure, output, to_failure};

#[derive(Args)]
pub(crate) struct LoginTest {
    /// The login name, or the whole address if several domains have a directory
    name: String,
    /// Also check the user's password, which is read from standard input
    #[arg(long)]
    password: bool,
    #[command(flatten)]
    source: PasswordSource,
    #[command(flatten)]
    file: ConfigFile,
}

pub(super) fn run(test: &LoginTest) -> Result<(), Failure> {
    let config = test.file.load()?;
    let node = Remote::find(&config).ok().flatten();
    let config = crate::settings::with_stored(&config);
    let address = address(&config, &test.name)?;
    let domain = address.domain().as_str();
    let directory = Directory::new(domain, &settings(&config, domain)?).map_err(to_failure)?;
    let password = (test.password || test.source.is_file())
        .then(|| test.source.read_any())
        .transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(to_failure)?;
    let servers = runtime.block_on(directory.diagnose(&address, password.as_deref()));
    // A lookup of a host name can outlast its timeout.
    runtime.shutdown_background();

    let mut steps = Vec::new();
    for server in &servers {
        steps.extend(show(
            &server.url,
            server
                .steps
                .iter()
                .cloned()
                .chain(scram(server, directory.settings())),
        ));
    }
    steps.extend(show(address.as_str(), [account(node.as_ref(), &address)]));
    output::json(&ShownSteps { steps: &steps });
    if password.is_none() {
        say!("No password was checked. Add --password to enter one.");
    }
    match steps.iter().filter(|step| !step.ok).count() {
        0 => Ok(()),
        count => Err(to_failure(format!("failed steps: {count}"))),
    }
}

/// A step in the output of `--json`.
#[derive(Serialize)]
struct ShownStep {
    subject: String,
    step: &'static str,
    ok: bool,
    text: String,
}

/// The result for `--json`.
#[derive(Serialize)]
struct ShownSteps<'a> {
    steps: &'a [ShownStep],
}

/// Prints steps, and returns them for `--json`.
fn show(title: &str, steps: impl IntoIterator<Item = Step>) -> Vec<ShownStep> {
    say!("{title}");
    let mut all = Vec::new();
    for Step { name, result } in steps {
        let is_ok = result.is_ok();
        let (label, text) = result.map_or_else(|why| ("FAILED", why), |found| ("ok", found));
        say!("  {label:6}  {name:15}  {}", escape::line(&text));
        all.push(ShownStep {
            subject: title.to_owned(),
            step: name,
            ok: is_ok,
            text,
        });
    }
    all
}

fn address(config: &Config, name: &str) -> Result<BareJid, Failure> {
    let domains = config
        .account_sources
        .iter()
        .filter(|(_, sources)| sources.ldap.is_some());
    let text = match domains
        .map(|(domain, _)| domain)
        .collect::<Vec<_>>()
        .as_slice()
    {
        _ if name.contains('@') => name.to_owned(),
        [only] => format!("{name}@{only}"),
        [] => return Err(no_directory("the configuration")),
        [first, ..] => {
            return Err(to_failure(format!(
                "several domains have a directory: write {name}@{first}"
            )));
        }
    };
    BareJid::new(&text).ok().filter(|address| address.node().is_some()).ok_or_else(|| {
        to_failure(format!(
            "{text:?} cannot be the address of an account, so this user cannot log in. A name is not empty, and has no spaces and \
             none of \" & ' / : < > @. Choose another name_attribute if the directory has such names"
        ))
    })
}

/// The settings of a domain of the configuration, or else of a domain that was added at run time.
fn settings(config: &Config, domain: &str) -> Result<Settings, Failure> {
    let sources = match config.account_sources.get(domain) {
        Some(configured) => configured.clone(),
        None if config
            .options
            .domain(domain)
            .is_some_and(|domain| !domain.is_stored) =>
        {
            Default::default()
        }
        None => crate::user::with_store(config, async |storage| {
            muster_tenant_state::domains::read_sources(config, &*storage, domain)
                .await
                .map_err(to_failure)
        })?,
    };
    sources.ldap.ok_or_else(|| no_directory(domain))
}

fn no_directory(subject: &str) -> Failure {
    to_failure(format!(
        "{subject} has no directory: add [domain.accounts.ldap] to a domain; see docs/directory.md"
    ))
}

/// Whether the entry has keys for each SCRAM mechanism that the domain offers.
fn scram(server: &Diagnosis, settings: &Settings) -> Option<Step> {
    let keys = ldap::keys(
        &server
            .found
            .as_ref()
            .filter(|_| !settings.scram.is_empty())?
            .1,
    );
    let result = if settings
        .scram
        .iter()
        .all(|scram| keys.keys(ldap::hash(*scram)).is_some())
    {
        Ok("present for all mechanisms in scram".to_owned())
    } else {
        Err(format!(
            "{} lacks valid keys (RFC 5803) for a mechanism in scram, or the service account cannot read it; PLAIN still works",
            settings.keys_attribute
        ))
    };
    Some(Step {
        name: "SCRAM keys",
        result,
    })
}

/// Whether the account in Muster permits a login through the directory.
fn account(node: Option<&Remote>, address: &BareJid) -> Step {
    let answer = node.map(|node| node.get(&format!("/accounts/{}", uri::encode(address.as_str()))));
    let result = match answer {
        Some(Ok(Response::Success(account))) => match parse::<Account>(&account) {
            Ok(account) if account.source != Some(Source::Ldap) => Err(
                "a local account or one of another source has this name, so the directory is not asked; `muster user link --to ldap` moves the account",
            ),
            Ok(account) if !account.enabled => Err("it is disabled"),
            Ok(_) => Ok("it belongs to the directory"),
            Err(_) => Ok("not checked, because the response of the node is invalid"),
        },
        Some(Ok(Response::Error(404, _))) => Ok("the name is free for a user of the directory"),
        _ => Ok("not checked, because no node answers on this machine"),
    };
    Step {
        name: "account",
        result: result.map(str::to_owned).map_err(str::to_owned),
    }
}
