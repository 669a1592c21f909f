//! Connects to each server of each directory, binds as the service account, and reads the base.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use muster_config::AccountSources;
use muster_ldap::{Directory, Settings};

use super::{Check, Run, Severity};

/// The timeout of a probe, which must be shorter than that of the check.
const PROBE_SECONDS_MAX: u64 = 8;
/// The maximum number of domains whose directories are probed.
const DOMAINS_MAX: usize = 100;

pub(super) async fn check(run: &Run<'_>, sources: &BTreeMap<String, AccountSources>) {
    let mut directories = sources
        .iter()
        .filter_map(|(domain, sources)| Some((domain, sources.ldap.as_ref()?)));
    join_all(
        directories
            .by_ref()
            .take(DOMAINS_MAX)
            .map(|(domain, settings)| check_domain(run, domain, settings)),
    )
    .await;
    if directories.next().is_some() {
        let what = format!("Only the directories of {DOMAINS_MAX} domains were checked.");
        run.add(
            Check::Directory,
            Severity::Skipped,
            what,
            "The metric muster_directory_server_up covers all.",
        );
    }
}

async fn check_domain(run: &Run<'_>, domain: &str, settings: &Settings) {
    let settings = Settings {
        timeout_seconds: settings.timeout_seconds.min(PROBE_SECONDS_MAX),
        ..settings.clone()
    };
    let fix = format!(
        "`muster directory test NAME@{domain}` shows each step of a login.",
        domain = muster_shell::quote(&domain)
    );
    let servers = match Directory::new(domain, &settings) {
        Ok(directory) => directory.probe().await,
        Err(error) => {
            return run.add(
                Check::Directory,
                Severity::Error,
                format!("The directory of {domain}: {error}."),
                fix,
            );
        }
    };
    let (level, effect) = if servers.iter().any(|(_, result)| result.is_ok()) {
        (Severity::Warning, "Logins use the other servers.")
    } else {
        (Severity::Error, "Its users cannot log in with a password.")
    };
    for (url, result) in servers {
        let server = format!("The directory server {url} of {domain}");
        match result {
            Ok(()) if settings.plaintext && url.starts_with("ldap:") => {
                let fix = "Give the server a certificate, and remove plaintext from [domain.accounts.ldap].";
                run.add(
                    Check::Directory,
                    Severity::Warning,
                    format!("{server} gets passwords unencrypted."),
                    fix,
                );
            }
            Ok(()) => run.pass(Check::Directory, format!("{server} answers searches.")),
            Err(error) => run.add(
                Check::Directory,
                level,
                format!("{server} fails: {error}. {effect}"),
                &fix,
            ),
        }
    }
}
