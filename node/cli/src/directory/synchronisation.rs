//! `muster directory status`, `sync` and `confirm`: the synchronisation of users and groups.

use std::time::Duration;

use clap::Args;
use muster_base::escape;
use muster_directory::routes::directories::{
    AcceptedPass, DirectoryList, PassRequest, RemovalConfirmation,
};
use muster_directory::status::DirectoryStatus;
use muster_proto::datetime::stamp;
use muster_proto::machine::Timestamp;

use crate::remote::{Remote, Response};
use crate::{ConfigFile, Failure, output, to_failure};

/// The interval at which a command asks for the result of a pass.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The attempts to request a pass while no node is responsible: about 20 seconds.
const ATTEMPTS_MAX: usize = 200;

#[derive(Args)]
pub(crate) struct Domains {
    /// Only this domain
    domain: Option<String>,
    #[command(flatten)]
    file: ConfigFile,
}

fn path(domain: &str) -> String {
    format!(
        "/directories/{}",
        percent_encoding::utf8_percent_encode(domain, percent_encoding::NON_ALPHANUMERIC)
    )
}

impl Domains {
    /// The running node, and the state of the selected domains.
    fn read(&self) -> Result<(Remote, Vec<DirectoryStatus>), Failure> {
        let node = Remote::must_find(&self.file)?;
        let all = match &self.domain {
            Some(domain) => vec![node.get(&path(domain))?.read()?],
            None => {
                node.get("/directories")?
                    .read::<DirectoryList>()?
                    .directories
            }
        };
        if all.is_empty() {
            Err(to_failure(
                "no domain has a directory; see [domain.accounts.ldap] in docs/directory.md",
            ))
        } else {
            Ok((node, all))
        }
    }
}

pub(super) fn status(domains: &Domains) -> Result<(), Failure> {
    let (node, mut all) = domains.read()?;
    if let [only] = all.as_mut_slice() {
        *only = node.get(&path(&only.domain))?.read()?;
    }
    conclude(all)
}

pub(super) fn synchronise(domains: &Domains, is_full: bool) -> Result<(), Failure> {
    let (node, all) = domains.read()?;
    let results = all
        .iter()
        .map(|status| run_pass(&node, &status.domain, is_full));
    conclude(results.collect::<Result<Vec<_>, _>>()?)
}

pub(super) fn confirm(domains: &Domains, id: Option<u32>) -> Result<(), Failure> {
    let (node, all) = domains.read()?;
    let held: Vec<_> = all
        .iter()
        .filter_map(|status| Some((&status.domain, status.report.hold.as_ref()?)))
        .collect();
    let (domain, hold) = match held[..] {
        [only] => only,
        [] => return Err(to_failure("no mass removal waits")),
        _ => {
            return Err(to_failure(
                "mass removals wait in several domains; name one",
            ));
        }
    };
    output::confirm(&format!("Carry out the mass removal in {domain}: {hold}?"))?;
    node.post(
        &format!("{}/confirm", path(domain)),
        &RemovalConfirmation {
            id: id.unwrap_or(hold.id),
        },
    )?
    .into_result()?;
    say!("Confirmed for {domain}: {hold}. Their data stays.");
    conclude(vec![run_pass(&node, domain, false)?])
}

/// Requests a pass and waits for its end. The request is repeated if another node takes over.
fn run_pass(node: &Remote, domain: &str, is_full: bool) -> Result<DirectoryStatus, Failure> {
    let _progress = crate::progress::Progress::start("synchronising");
    for _ in 0..ATTEMPTS_MAX {
        let accepted: AcceptedPass = match node.post(
            &format!("{}/sync", path(domain)),
            &PassRequest { full: is_full },
        )? {
            Response::Error(503, _) => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            response => response.read()?,
        };
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let status: DirectoryStatus = node.get(&path(domain))?.read()?;
            if status.node.as_ref() != Some(&accepted.node) || status.requests < accepted.request {
                break;
            }
            if status.handled_request >= accepted.request {
                return Ok(status);
            }
        }
    }
    Err(to_failure(format!(
        "no node synchronises {domain}; `muster cluster status` shows the nodes"
    )))
}

/// Prints the states. Fails if any needs an administrator.
fn conclude(directories: Vec<DirectoryStatus>) -> Result<(), Failure> {
    let list = DirectoryList { directories };
    let all = &list.directories;
    output::print(&list, || all.iter().for_each(show));
    if all.iter().any(|status| status.report.hold.is_some()) {
        return Err(to_failure(
            "a mass removal waits; repair the directory, or run `muster directory confirm`",
        ));
    }
    if all.iter().any(|status| status.report.error.is_some()) {
        Err(to_failure(
            "the synchronisation fails; the line `error` above names the cause",
        ))
    } else {
        Ok(())
    }
}

fn show(
    DirectoryStatus {
        domain,
        node,
        report,
        ..
    }: &DirectoryStatus,
) {
    let time = |seconds: Option<u64>| {
        seconds.map_or("none yet".to_owned(), |at| stamp(Timestamp(at * 1_000)))
    };
    say!(
        "{domain}\n  node       {}",
        node.as_deref().unwrap_or("none at the moment")
    );
    for server in report.server.iter() {
        say!("  server     {server}");
    }
    say!(
        "  last pass  {}{}",
        time(report.last_pass),
        if report.is_behind {
            ", more work follows"
        } else {
            ""
        }
    );
    if let Some(error) = &report.error {
        say!(
            "  error      {}\n  last good  {}",
            escape::line(error),
            time(report.last_success)
        );
    }
    say!(
        "  users      {} with access, {} disabled, {} removed",
        report.users,
        report.disabled,
        report.removed
    );
    say!("  groups     {}", report.groups);
    if let Some(hold) = &report.hold {
        say!(
            "  waiting    mass removal {} since {}: {hold}",
            hold.id,
            time(Some(hold.since))
        );
        say!("             for example {}", hold.examples.join(", "));
    }
    for url in report.referrals.iter() {
        say!("  referral   {url:?} was not followed");
    }
    for skipped in &report.skipped {
        say!(
            "  skipped    {:?}: {}",
            skipped.entry,
            escape::line(&skipped.reason)
        );
    }
    match (
        report.skipped_count - report.skipped.len(),
        report.skipped.is_empty(),
    ) {
        (0, _) => {}
        (count, true) => {
            say!(
                "  skipped    {count}; `muster directory status {domain}` names them",
                domain = muster_shell::quote(&domain)
            )
        }
        (count, false) => say!("  skipped    {count} more"),
    }
}
