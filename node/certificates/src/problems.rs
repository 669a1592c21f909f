//! The problems of the certificates, each with its fix. The log, `muster check` and the
//! health page show them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_base::findings::{Check, Finding, Severity};
use muster_proto::federation::parent_domain;

use super::{Certificate, Certificates, DAY, DomainCertificate, Source, now};

/// The time before the expiry of a certificate at which warnings begin. A short-lived one warns
/// in its last quarter.
const WARN_SECONDS: u64 = 14 * DAY;

/// The number of domains that were added at run time whose problems are listed.
const STORED_DOMAINS_MAX: usize = 10;

/// The new certificates that Let's Encrypt issues for one registered domain in a week.
const WEEKLY_CERTIFICATES_MAX: usize = 50;
/// The number of new certificates at which the warning about that limit begins.
const WEEKLY_CERTIFICATES_WARN: usize = 40;

/// The fix of the problem that each first start with ACME has.
const FIRST_ORDER: &str = "The first certificate normally arrives within a minute. It needs DNS records and an open port 80.";

/// Something that an operator should repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Whether clients fail now.
    pub is_error: bool,
    /// Whether a domain only waits for its first certificate, as each new domain with ACME does.
    pub is_first_order: bool,
    /// The description of the problem.
    pub what: String,
    /// The advice for the operator.
    pub fix: String,
}

impl From<Problem> for Finding {
    fn from(problem: Problem) -> Self {
        let level = if problem.is_error {
            Severity::Error
        } else {
            Severity::Warning
        };
        Check::Certificates.finding(level, problem.what, problem.fix)
    }
}

impl Certificates {
    /// All problems.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = self.file_problems();
        for domain in self.domains.iter().filter(|domain| domain.is_acme) {
            problems.extend(self.renewal_problems(domain));
            problems.extend(
                domain
                    .issued()
                    .and_then(|certificate| validity(&certificate)),
            );
        }
        problems.extend(self.weekly_limit_problems());
        let stored = self.stored_with_problems();
        // One customer's certificate is no error of the whole server.
        let listed = stored
            .iter()
            .take(STORED_DOMAINS_MAX)
            .flat_map(|domain| self.stored_problems(domain));
        problems.extend(listed.map(|problem| Problem {
            is_error: false,
            ..problem
        }));
        if stored.len() > STORED_DOMAINS_MAX {
            let what = format!(
                "More than {STORED_DOMAINS_MAX} added domains have problems with their certificates."
            );
            problems.push(Problem {
                is_error: false,
                is_first_order: false,
                what,
                fix: "`muster certificate list` shows all.".into(),
            });
        }
        problems
    }

    /// One problem for each registered domain that is near its limit of new certificates.
    fn weekly_limit_problems(&self) -> Vec<Problem> {
        let is_new = |domain: &&DomainCertificate| {
            let at = domain.status.load().new_names_at;
            domain.is_acme
                && (domain.issued().is_none() || at.is_some_and(|at| now() < at + 7 * DAY))
        };
        let stored = self.stored();
        let all = self.domains.iter().chain(stored.iter().map(Arc::as_ref));

        let mut counts = BTreeMap::<String, usize>::new();
        for domain in all.filter(is_new) {
            let names = domain.names.load();
            for registered in BTreeSet::from_iter(names.keys().map(|name| parent_domain(name))) {
                *counts.entry(registered.to_owned()).or_default() += 1;
            }
        }

        counts.retain(|_, count| *count >= WEEKLY_CERTIFICATES_WARN);
        let problem = |(registered, count)| {
            Problem {
            is_error: false,
            is_first_order: false,
            what: format!(
                "{count} domains below {registered} have got a new certificate within a week, or wait for one. \
                 Let's Encrypt issues {WEEKLY_CERTIFICATES_MAX} in a week, and then one every 202 minutes."
            ),
            fix: "Put a wildcard certificate for such domains into [tls], or ask Let's Encrypt for a higher limit.".to_owned(),
        }
        };
        counts.into_iter().map(problem).collect()
    }

    /// The domains that were added at run time, and whose certificates need attention.
    pub(super) fn stored_with_problems(&self) -> Vec<Arc<DomainCertificate>> {
        let mut stored = self.stored();
        stored.retain(|domain| match domain.issued() {
            Some(own) => {
                validity(&own).is_some() || (domain.is_acme && domain.status.load().is_failing())
            }
            None => {
                domain.is_acme
                    || self
                        .select(Some(&domain.name))
                        .is_some_and(|it| !it.covers(&domain.name))
            }
        });
        stored
    }

    fn stored_problems(&self, domain: &DomainCertificate) -> Vec<Problem> {
        let mut problems = if domain.is_acme {
            self.renewal_problems(domain)
        } else {
            vec![]
        };
        match domain.issued() {
            Some(own) => problems.extend(validity(&own)),
            None if domain.is_acme => {}
            None => problems.push(Problem {
                is_error: true,
                is_first_order: false,
                what: format!(
                    "No certificate names {}, so clients refuse the connection.",
                    domain.name
                ),
                fix: "Upload one with `muster domain set --certificate`, or enable [acme]."
                    .to_owned(),
            }),
        }
        problems
    }

    /// The problems of the certificates that come from files.
    pub(super) fn file_problems(&self) -> Vec<Problem> {
        let in_use = self
            .in_use()
            .into_iter()
            .map(|(_, certificate)| certificate);
        let files = in_use.filter(|certificate| matches!(certificate.source, Source::File(_)));
        let mut problems = Vec::new();
        for problem in files.filter_map(|certificate| validity(&certificate)) {
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        for domain in self.domains.iter().filter(|domain| !domain.is_acme) {
            for (name, _) in domain
                .names
                .load()
                .iter()
                .filter(|(_, is_required)| **is_required)
            {
                let Some(certificate) = self.select(Some(name)).filter(|found| !found.covers(name))
                else {
                    continue;
                };
                problems.push(Problem {
                    is_error: *name == domain.name,
                    is_first_order: false,
                    what: format!("The certificate in {} does not name {name}.", certificate.origin()),
                    fix: "Clients and servers that connect to this name refuse it. Create one with that subjectAltName."
                        .to_owned(),
                });
            }
        }
        problems
    }

    fn renewal_problems(&self, domain: &DomainCertificate) -> Vec<Problem> {
        let status = domain.status.load();
        let name = &domain.name;
        let retry = "The node tries again by itself; `muster certificate renew` tries now.";
        let mut problems = Vec::new();
        if self
            .select(Some(name))
            .is_some_and(|certificate| certificate.source == Source::Temporary)
        {
            let what = format!(
                "{name} has no certificate yet. Clients refuse the temporary, self-signed one."
            );
            problems.push(Problem {
                is_error: true,
                is_first_order: true,
                what,
                fix: FIRST_ORDER.to_owned(),
            });
        }

        let mut add = |is_error, what, fix| {
            problems.push(Problem {
                is_error,
                is_first_order: false,
                what,
                fix,
            })
        };
        if let Some(error) = &status.error {
            let what = format!("The order of a certificate for {name} has failed: {error}.");
            let fix = format!(
                "Check the settings in [acme], and outgoing connections to the certificate authority. {retry}"
            );
            add(false, what, fix);
        }
        for (refused, why) in status.refused_required() {
            let is_missing = self
                .select(Some(refused))
                .is_none_or(|found| found.source == Source::Temporary || !found.covers(refused));
            let what = format!("The certificate authority cannot validate {refused}: {why}.");
            let fix = format!(
                "Point the A and AAAA records of {refused} to this server, and open port 80 to the Internet. {retry}"
            );
            add(is_missing && refused == name, what, fix);
        }
        if let Some(why) = domain.sync_error.load().as_deref() {
            let what = format!("The certificate of {name} cannot be read from the store: {why}.");
            let fix = "The node keeps its last certificate. Check the store, and that all nodes have the same auth.secret_file.";
            add(false, what, fix.to_owned());
        }
        problems
    }
}

/// The problem of a certificate that is not valid now, or expires soon.
fn validity(certificate: &Certificate) -> Option<Problem> {
    let (subject, renew) = match &certificate.source {
        Source::File(_) => (
            format!("The certificate in {}", certificate.origin()),
            "Renew it and replace the file. The node reloads it without a restart.",
        ),
        Source::Uploaded => (
            format!(
                "The uploaded certificate for {}",
                certificate.names.join(", ")
            ),
            "Renew it, and upload it with `muster domain set --certificate`.",
        ),
        _ => (
            format!("The certificate for {}", certificate.names.join(", ")),
            "Its renewal is overdue. `muster certificate renew` tries now, and shows the reason of a failure.",
        ),
    };
    let leaf = &certificate.leaf;
    let now = now();
    let (is_error, what, fix) = if certificate.not_after < now {
        (
            true,
            format!("expired on {}. Clients refuse it", leaf.not_after()),
            renew,
        )
    } else if certificate.not_before > now + 60 {
        (
            true,
            format!("is not valid before {}", leaf.not_before()),
            "Check the clock of this machine.",
        )
    } else if certificate.not_after - now < WARN_SECONDS.min(certificate.lifetime() / 4) {
        (
            false,
            format!(
                "expires in {} days, on {}",
                certificate.days_left(),
                leaf.not_after()
            ),
            renew,
        )
    } else {
        return None;
    };
    Some(Problem {
        is_first_order: false,
        is_error,
        what: format!("{subject} {what}."),
        fix: fix.to_owned(),
    })
}
