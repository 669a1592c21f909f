//! `muster user link`: gives accounts another source.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use muster_accounts::account_list::{self, Entry};
use muster_accounts::link::{
    ACCOUNTS_MAX, LinkEntry, LinkReport, LinkRequest, LinkResult, SourceName,
};
use muster_proto::uri;
use serde::Deserialize;

use super::progress::{self, Amount, Progress};
use super::remote::{Remote, parse};
use super::{ConfigFile, Failure, output, to_failure};

#[derive(Args)]
#[command(group(ArgGroup::new("selection").required(true).args(["jid", "all", "list"])))]
pub(super) struct Link {
    /// The addresses of the accounts
    jid: Vec<String>,
    /// The new source
    #[arg(long, value_name = "SOURCE")]
    to: SourceName,
    /// Link all accounts of a domain, except those with a role and those that the source lacks
    #[arg(long)]
    all: bool,
    /// With --all: the domain, if there are several
    #[arg(long, conflicts_with_all = ["jid", "list"])]
    domain: Option<String>,
    /// With --all: the present source of the accounts; by default local
    #[arg(long, value_name = "SOURCE", conflicts_with_all = ["jid", "list"])]
    from: Option<SourceName>,
    /// A file with an address on each line, and optionally the subject; it can be CSV
    #[arg(long = "file", value_name = "FILE")]
    list: Option<PathBuf>,
    /// For one account: the claim sub of the user's tokens
    #[arg(long, conflicts_with_all = ["all", "list"])]
    subject: Option<String>,
    /// For oidc: an account without a subject goes to the first user who logs in with its name
    #[arg(long)]
    by_name: bool,
    /// Show the results, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    file: ConfigFile,
}

/// The members of `GET /accounts` that `--all` needs, with the sources as options name them.
#[derive(Deserialize)]
struct AccountPage {
    accounts: Vec<ListedAccount>,
    #[serde(default)]
    unanswered_sites: Vec<String>,
}

#[derive(Deserialize)]
struct ListedAccount {
    jid: String,
    source: Option<SourceName>,
}

impl Link {
    pub(super) fn run(&self) -> Result<(), Failure> {
        // A command of root gives up its rights when it finds the node.
        let listed = self.list.as_deref().map(read_entries).transpose()?;
        let node = Remote::must_find(&self.file)?;
        let entries = match listed {
            Some(entries) => entries,
            None if self.all => self.all_entries(&node)?,
            None if self.subject.is_some() && self.jid.len() > 1 => {
                return Err(to_failure(
                    "--subject is for one account; use --file for several",
                ));
            }
            None => self
                .jid
                .iter()
                .map(|jid| LinkEntry {
                    jid: jid.as_str().into(),
                    subject: self.subject.clone(),
                })
                .collect(),
        };
        let Self {
            to: source,
            dry_run,
            by_name,
            ..
        } = *self;
        if !dry_run && !entries.is_empty() {
            output::confirm(&format!(
                "Link {} account(s)? Their sessions end, and their present passwords stop working.",
                entries.len()
            ))?;
        }
        let mut report = LinkReport::default();
        let progress = Progress::start("linking");
        let (total, unit) = (entries.len() as u64, "accounts");
        let sent = entries.chunks(ACCOUNTS_MAX).try_for_each(|some| {
            let done = report.accounts.len() as u64;
            progress::set("linking", Amount::Count { done, total, unit });
            let request = LinkRequest {
                source,
                accounts: some.to_vec(),
                dry_run,
                with_roles: !self.all,
                by_name,
            };
            let part: LinkReport = node.post("/accounts/link", &request)?.read()?;
            report.accounts.extend(part.accounts);
            report.failed += part.failed;
            Ok(())
        });
        drop(progress);
        output::print(&report, || self.print(&report));
        let skipped = report
            .accounts
            .iter()
            .filter(|it| it.result == LinkResult::Skipped)
            .count();
        match report.failed + if self.all { 0 } else { skipped } {
            0 => sent,
            count => sent.and(Err(to_failure(format!(
                "{count} of {} accounts cannot be linked",
                entries.len()
            )))),
        }
    }

    fn all_entries(&self, node: &Remote) -> Result<Vec<LinkEntry>, Failure> {
        let from = self.from.unwrap_or_default();
        if (from, self.to) == (SourceName::Local, SourceName::Local) {
            return Err(to_failure(
                "name the present source of the accounts, as in --from ldap",
            ));
        }
        let domain = uri::encode(&self.domain.clone().map_or_else(|| node.only_domain(), Ok)?);
        let all = node.get_all(&format!("/accounts?domain={domain}"), "accounts", None)?;
        let AccountPage {
            mut accounts,
            unanswered_sites,
        } = parse(&all)?;
        if !unanswered_sites.is_empty() {
            let sites = serde_json::json!(unanswered_sites);
            return Err(to_failure(format!(
                "nothing was changed, because these sites do not answer: {sites}"
            )));
        }
        if accounts.is_empty() {
            return Err(to_failure("the domain is unknown, or has no accounts"));
        }
        accounts.retain(|account| account.source.unwrap_or_default() == from);
        Ok(accounts
            .into_iter()
            .map(|account| LinkEntry {
                jid: account.jid.into(),
                subject: None,
            })
            .collect())
    }

    fn print(&self, report: &LinkReport) {
        let linked = if self.dry_run {
            "would be linked"
        } else {
            "linked"
        };
        let rows = report.accounts.iter().map(|account| {
            let result = match account.result {
                LinkResult::Linked => linked,
                LinkResult::Unchanged => "unchanged",
                LinkResult::Skipped => "skipped",
                LinkResult::Failed => "failed",
            };
            [
                account.jid.clone(),
                result.to_owned(),
                account.note.clone().unwrap_or_default(),
            ]
        });
        for line in output::table(rows).lines() {
            say!("{line}");
        }
        say!(
            "{} {linked}",
            report
                .accounts
                .iter()
                .filter(|it| it.result == LinkResult::Linked)
                .count()
        );
    }
}

fn read_entries(path: &Path) -> Result<Vec<LinkEntry>, Failure> {
    let text = muster_text::read(path)
        .map_err(|error| to_failure(format!("{} cannot be read: {error}", path.display())))?;
    let entries = account_list::parse(&text, &["subject", "sub", "object id", "id"])
        .map_err(|error| to_failure(format!("{}: {error}", path.display())))?;

    let link = |entry: Entry| LinkEntry {
        jid: entry.address.into(),
        subject: Some(entry.value).filter(|subject| !subject.is_empty()),
    };
    Ok(entries.into_iter().map(link).collect())
}
