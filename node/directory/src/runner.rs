//! Runs the synchronisation of each domain that has an LDAP directory ([`muster_sync`]).
//!
//! The owner of the domain's name on the ring runs the passes, on a thread of their own. After its
//! death the next owner continues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use actix_rt::Arbiter;
use jid::BareJid;
use muster_actors::tasks::{Assignment, Assignments, Next, Outcome, Singleton};
use muster_actors::{AccountService, System};
use muster_ldap::{Directory, Settings};
use muster_metrics::Outage;
use muster_proto::domains::DomainState;
use muster_proto::ns;
use muster_proto::site::SiteId;
use muster_proto::stanza::Stanza;
use muster_sites::HasSite;
use muster_sync::{Report, Synchroniser};
use muster_tenant_state::domains::StoredDomains;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// No domain waits for the pass of another one.
const TASK: Singleton = Singleton {
    name: "directories",
    interval: Duration::from_secs(1),
    takes_turns: false,
};
/// The pause after a pass is so many times its duration, so a large directory takes a small
/// share of one core.
const PAUSE_FACTOR: u32 = 10;
/// The limit of that pause. With it a user of a large directory still loses access within a minute.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause after the first failure. The next pass can use another server.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The interval of full passes.
const FULL_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// The domains that this node synchronises.
#[derive(Default)]
pub struct Directories(Assignments<Task>);

/// The synchronisation of one domain.
struct Task {
    domain: String,
    settings: Settings,
    progress: Mutex<Progress>,
    wants_full_pass: AtomicBool,
}

impl AsRef<str> for Task {
    fn as_ref(&self) -> &str {
        &self.domain
    }
}

/// New settings start a new task.
impl PartialEq for Task {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

/// The state of a domain at the responsible node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The result of the last pass.
    pub report: Report,
    /// The number of passes that administrators have requested at this node.
    pub requests: u64,
    /// The number of those requests that passes have completed.
    pub handled_requests: u64,
}

/// A thread that ends when this is dropped.
pub struct Thread(Arbiter);

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.stop();
    }
}

muster_metrics::declare! {
    Gauge muster_directory_users() = 0: "Users with access in the directories that this node synchronises.";
    Gauge muster_directory_entries_skipped() = 0: "Entries that the last synchronisations of this node have skipped.";
    Gauge muster_directory_syncs_failing() = 0: "Domains whose last synchronisation at this node has failed.";
    Gauge muster_directory_removals_held() = 0: "Domains of this node in which a mass removal waits for an administrator.";
    Counter muster_directory_passes_total(): "Passes of the synchronisation with directories.";
}

/// The active domains that have a directory, with its settings.
pub fn configured(system: &System, domains: &StoredDomains) -> BTreeMap<String, Settings> {
    let is_active = |name: &str| {
        system
            .options()
            .domain(name)
            .is_some_and(|domain| domain.state == DomainState::Active)
    };
    let all = domains
        .account_sources()
        .into_iter()
        .filter(|(name, _)| is_active(name));
    all.filter_map(|(name, sources)| Some((name, sources.ldap?)))
        .collect()
}

impl Directories {
    /// Runs the passes until the result is dropped.
    ///
    /// # Errors
    /// The thread of the passes cannot be started.
    pub fn start(
        self: Arc<Self>,
        system: System,
        domains: Arc<StoredDomains>,
    ) -> std::io::Result<Thread> {
        let thread = Thread(Arbiter::try_new()?);
        let tasks = self.0.clone();
        let listing = system.clone();
        let list = move || {
            self.update_metrics();
            configured(&listing, &domains)
                .into_iter()
                .map(Task::new)
                .collect()
        };
        thread.0.spawn_fn(move || {
            system.on_owner().for_each(TASK, tasks, list, move |task| {
                Task::passes(task, system.clone())
            });
        });
        Ok(thread)
    }

    #[allow(clippy::cast_precision_loss)] // metrics are floating point
    fn update_metrics(&self) {
        let tasks = self.0.lock();
        let sum = |value: fn(&Report) -> usize| {
            tasks
                .values()
                .map(|task| value(&task.work.progress.lock().report))
                .sum::<usize>() as f64
        };
        muster_directory_users().set(sum(|report| report.users));
        muster_directory_entries_skipped().set(sum(|report| report.skipped_count));
        muster_directory_syncs_failing().set(sum(|report| report.error.iter().len()));
        muster_directory_removals_held().set(sum(|report| report.hold.iter().len()));
    }

    /// The progress of one domain. For an empty name, that of all domains without
    /// their skipped entries.
    pub fn progress(&self, domain: &str) -> BTreeMap<String, Progress> {
        let tasks = self.0.lock();
        let wanted = tasks
            .iter()
            .filter(|(name, _)| domain.is_empty() || *name == domain);
        let read = |(name, task): (&String, &Arc<Assignment<Task>>)| {
            let mut progress = task.work.progress.lock().clone();
            progress.report.skipped.retain(|_| !domain.is_empty());
            (name.clone(), progress)
        };
        wanted.map(read).collect()
    }

    /// Requests a pass, if this node is responsible. Returns the number of the request: see
    /// [`Progress::handled_requests`].
    pub fn request_pass(
        &self,
        domains: &StoredDomains,
        domain: &str,
        is_full: bool,
    ) -> Option<u64> {
        let task = self.0.lock().get(domain)?.clone();
        // A task outlives a change of its settings by a moment. Its pass would ignore the change.
        if task.work.settings != domains.account_sources().remove(domain)?.ldap? {
            return None;
        }

        task.work
            .wants_full_pass
            .fetch_or(is_full, Ordering::Relaxed);
        let mut progress = task.work.progress.lock();
        progress.requests += 1;
        task.wake.notify_one();
        Some(progress.requests)
    }
}

/// This node as the passes of one task see it.
struct Responsible {
    task: Arc<Assignment<Task>>,
    system: System,
    host: AccountService,
}

impl muster_sync::Node for Responsible {
    type Host = AccountService;

    fn host(&self) -> &AccountService {
        &self.host
    }

    fn is_responsible(&self) -> bool {
        !self.task.is_revoked.load(Ordering::Relaxed)
            && self.system.owns_name(&self.task.work.domain)
    }

    async fn move_account(&self, account: &BareJid, site: SiteId) -> Result<(), String> {
        self.system
            .site()
            .move_to_named_site(account, site)
            .await
            .map_err(|error| error.to_string())
    }

    async fn request(&self, request: Stanza) -> Result<(), String> {
        let answer = self
            .system
            .request(request)
            .await
            .map_err(|error| error.to_string())?;
        let Some(error) = answer.child("error", ns::CLIENT) else {
            return Ok(());
        };
        let text = error
            .children()
            .find(|child| child.name() == "text")
            .map(minidom::Element::text);
        Err(text
            .or_else(|| Some(error.children().next()?.name().to_owned()))
            .unwrap_or_default())
    }
}

impl Task {
    fn new((domain, settings): (String, Settings)) -> Self {
        Self {
            domain,
            settings,
            progress: Mutex::default(),
            wants_full_pass: false.into(),
        }
    }

    /// Each step runs one pass.
    fn passes(task: Arc<Assignment<Self>>, system: System) -> impl AsyncFnMut() -> Outcome {
        let mut kept = None;
        let mut last_full_pass = Instant::now();
        let outage = Outage::of("synchronisation", &task.work.domain);
        async move || {
            let node = Responsible {
                task: task.clone(),
                host: system.accounts(),
                system: system.clone(),
            };
            let Assignment {
                work: task,
                is_revoked,
                ..
            } = &*node.task;
            // A panic drops the synchroniser, whose copy of the records may be wrong then.
            let (mut synchroniser, directory) = kept
                .take()
                .unwrap_or_else(|| (Synchroniser::new(&task.domain, &task.settings), None));
            let requests = task.progress.lock().requests;
            let start = Instant::now();
            if task.wants_full_pass.swap(false, Ordering::Relaxed)
                || last_full_pass.elapsed() > FULL_INTERVAL
            {
                synchroniser.request_full_pass();
                last_full_pass = start;
            }
            let directory =
                directory.map_or_else(|| Directory::new(&task.domain, &task.settings), Ok);
            let reader = match &directory {
                Ok(directory) => directory
                    .reader()
                    .await
                    .map(|it| it.cancelled_by(is_revoked.clone())),
                Err(error) => Err(error.clone()),
            };
            let is_unreachable = directory.is_ok() && reader.is_err();
            let report = synchroniser.pass(&node, reader).await.clone();
            // The probes of the servers log their outages.
            if !is_unreachable {
                task.log_outcome(&outage, &report);
            }
            let error = report
                .error
                .as_ref()
                .map(|error| format!("{}: {error}", task.domain));
            let pause = task.finish_pass(report, requests, start.elapsed());
            kept = Some((synchroniser, directory.ok()));
            Ok(error.map_or(Next::After(pause), |error| Next::Retry(pause, error)))
        }
    }

    /// Logs the second failed pass in a row, and the next successful one.
    fn log_outcome(&self, outage: &Outage, report: &Report) {
        let domain = &self.domain;
        let is_repeated = self.progress.lock().report.error.is_some();
        if let Some(error) = &report.error {
            if is_repeated && !muster_actors::storage::has_outage() && outage.begins() {
                tracing::warn!(
                    domain,
                    error,
                    "the directory cannot be synchronised; see `muster directory status`"
                );
            }
        } else if let Some(seconds) = outage.ends() {
            tracing::info!(domain, seconds, "the directory can be synchronised again");
        }
    }

    /// Publishes the report of a pass that began after so many requests. Returns the pause
    /// before the next pass.
    fn finish_pass(&self, report: Report, requests: u64, duration: Duration) -> Duration {
        muster_directory_passes_total().increment(1);
        let mut progress = self.progress.lock();
        let domain = self.domain.as_str();
        let before = std::mem::replace(&mut progress.report, report.clone());
        if report.is_behind {
            return Duration::ZERO;
        }
        progress.handled_requests = requests;
        let Report {
            users,
            disabled,
            removed,
            groups,
            skipped_count: skipped,
            ..
        } = report;
        let counts = |it: &Report| {
            (
                it.users,
                it.disabled,
                it.removed,
                it.groups,
                it.skipped_count,
                it.error.is_some(),
            )
        };
        match &report.error {
            Some(_) if before.error.is_none() => return RETRY_PAUSE,
            None if counts(&before) != counts(&report) => {
                tracing::info!(
                    domain,
                    users,
                    disabled,
                    removed,
                    groups,
                    skipped,
                    "the directory is synchronised"
                );
            }
            Some(_) | None => {}
        }
        Duration::from_secs(self.settings.sync_seconds).max(PAUSE_MAX.min(duration * PAUSE_FACTOR))
    }
}
