//! `muster doctor`: runs the checks of the health page on the node of this machine, or by itself
//! if no node answers.

use clap::Args;
use muster_base::error::StartError;
use muster_base::escape;
use muster_base::findings::{Check, Finding, Severity};
use muster_certificates::Certificates;
use muster_config::{Config, ConfigError};
use muster_demo::shell;
use muster_diagnosis::doctor::{self, Report};
use muster_diagnosis::routes::checks::CheckOptions;
use muster_diagnosis::routes::cluster::ClusterHealth;

use super::remote::{Remote, Response, parse};
use super::{ConfigFile, Failure, output, to_failure};

/// The timeout of a request to the node. The node can have to finish another run first.
const RESPONSE_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(30);

/// The text of [`HEALTHY`] as a literal, which `concat!` needs.
macro_rules! healthy {
    () => {
        "All nodes are ready and report no problem."
    };
}

/// The report of a health page without warnings.
const HEALTHY: &str = healthy!();
/// The same for `muster cluster health`, which says what it has not checked.
pub(super) const NO_WARNINGS: &str = concat!(
    healthy!(),
    " `muster doctor` also checks DNS, the ports and the links to other sites."
);

#[derive(Args)]
pub(super) struct Doctor {
    /// Also ping the server of this domain by federation
    #[arg(long, value_name = "DOMAIN")]
    remote: Option<String>,
    /// Exit with status 1 after warnings, too, and not only after errors
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    file: ConfigFile,
}

pub(super) fn run(options: &Doctor) -> Result<(), Failure> {
    let (config, issues) = Config::load_despite_certificates(&options.file.config)?;
    let request = CheckOptions {
        remote: options.remote.clone(),
    };
    let mut report = match Remote::find(&config)?.map(|node| node.with_timeout(RESPONSE_TIME_MAX)) {
        Some(node) => match node.post("/cluster/checks", &request) {
            Ok(Response::Success(report)) => with_warnings(&node, parse(&report)?)?,
            Ok(Response::Error(400, why)) => return Err(to_failure(why)),
            Ok(Response::Error(_, why)) | Err(Failure::Other(why)) => {
                let fix =
                    "Read its log. A starting node waits for the store and for the other nodes.";
                without_node(
                    &config,
                    &format!("The node cannot run the checks: {why}."),
                    fix,
                )?
            }
            Err(failure) => return Err(failure),
        },
        None if !issues.is_empty() => return Err(Failure::Config(ConfigError { issues })),
        None if config.admin_listener().is_none() && config.admin.socket.is_none() => {
            let fix = "Add an http listener on a loopback address, or set socket in [admin].";
            without_node(
                &config,
                "No node can be asked, because it has no admin API.",
                fix,
            )?
        }
        None => {
            let fix = format!("Start it with: {}", shell::serve(&options.file.absolute()));
            without_node(&config, "No node answers on this machine.", &fix)?
        }
    };
    report.extend(issues.into_iter().map(|issue| {
        let what = format!(
            "{}: {}. The node cannot start again.",
            issue.location, issue.message
        );
        Check::Certificates.finding(Severity::Error, what, issue.fix)
    }));
    output::print(&report, || show(&report));
    let errors = report.count(Severity::Error);
    let warnings = report.count(Severity::Warning);
    let summary = format!("errors: {errors}, warnings: {warnings}");
    if errors > 0 || options.strict && warnings > 0 {
        return Err(to_failure(summary));
    }
    if !output::options().json {
        say!("{summary}");
    }
    Ok(())
}

/// Adds the warnings of the health page.
fn with_warnings(node: &Remote, mut report: Report) -> Result<Report, Failure> {
    let ClusterHealth { warnings, .. } = node.get("/cluster/health")?.read()?;
    if warnings.is_empty() {
        report.extend([Check::Cluster.finding(Severity::Ok, HEALTHY, "")]);
    }
    report.extend(warnings);
    Ok(report)
}

/// Runs the checks that need no node. `what` and `fix` explain why there is none.
fn without_node(config: &Config, what: &str, fix: &str) -> Result<Report, Failure> {
    let config = &super::settings::with_stored(config);
    let certificates = Certificates::load(config).map_err(StartError::from)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(to_failure)?;
    let mut report = runtime.block_on(doctor::run(
        config,
        &certificates,
        &config.account_sources,
        None,
    ));
    // A lookup of the system can outlast its probe.
    runtime.shutdown_background();
    report.extend(certificates.problems().into_iter().map(Finding::from));
    report.extend([Check::Cluster.finding(Severity::Error, what, fix)]);
    Ok(report)
}

/// Prints the problems last, where a terminal leaves them in sight.
fn show(report: &Report) {
    let levels = [
        (Severity::Ok, "ok"),
        (Severity::Skipped, "note"),
        (Severity::Warning, "WARNING"),
        (Severity::Error, "ERROR"),
    ];
    for (level, label) in levels {
        for Finding {
            check, what, fix, ..
        } in report
            .findings
            .iter()
            .filter(|finding| finding.level == level)
        {
            say!(
                "{label:7}  {:12}  {}",
                format!("{check:?}").to_lowercase(),
                escape::line(what)
            );
            if !fix.is_empty() {
                say!("{:23}{fix}", "");
            }
        }
    }
}
