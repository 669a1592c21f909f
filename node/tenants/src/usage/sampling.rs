//! Measures the bytes of each domain's archives and files, in a pass over its accounts and rooms.
//!
//! The owner of a domain's name keeps the position and the sums in the store, so another node
//! continues after its death. Any node measures a page of addresses. The store adds up the sizes,
//! so no node reads a message.

use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::tasks::{Next, Outcome, Singleton};
use muster_actors::{AccountService, System, now};
use muster_cluster::State;
use muster_features::server::upload::domain_quota;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::archive::{ARCHIVE, ARCHIVE_SIZE, HISTORY, sweep};
use muster_proto::domains::DomainState;
use muster_proto::machine::{Read, Timestamp};
use muster_proto::options::{Domain, HostKind};
use muster_proto::stanza::Stanza;
use muster_proto::store::{Log, Page, Size, Store, StoreError, table};
use muster_tenant_state::domains::StoredDomains;
use serde::{Deserialize, Serialize};

use super::{Month, Record, StoredBytes, Summary, Tenant, USAGE_SUMMARY};

table! {
    /// The last pass over a domain.
    USAGE_PASS: Document<Pass> = "usage-pass", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

const TASK: Singleton = Singleton {
    name: "usage-storage",
    interval: Duration::from_secs(10),
    takes_turns: true,
};
/// The interval at which the owner of a domain checks whether a pass is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// The shortest pause between two passes of one month.
const PAUSE_MIN: Duration = Duration::from_secs(24 * 3_600);
/// The pause after a pass is at least so many times its duration. So large archives take a bounded
/// share of the store's time.
const PAUSE_FACTOR: u32 = 20;
/// A node begins no further archive, or part of an archive, after this time in one request.
const WORK_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of entries whose size one query adds up.
const ENTRIES_MAX: usize = 4_096;

/// A place in the accounts and rooms of a domain. The accounts come first.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Position {
    is_in_rooms: bool,
    /// The last address that was begun.
    after: String,
    /// Set if the archive of that address is unfinished: the id of its last measured entry.
    last_entry: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Pass {
    /// The [`Tenant::id`] of the domain.
    tenant: String,
    began: Timestamp,
    /// The end of the last step.
    updated: Timestamp,
    /// `None`: the pass has ended.
    next: Option<Position>,
    sum: StoredBytes,
}

impl Pass {
    fn new(tenant: String) -> Self {
        Self {
            tenant,
            began: now(),
            updated: now(),
            next: Some(Position::default()),
            sum: StoredBytes::default(),
        }
    }

    /// Whether the pass has ended, and the next one is due. Each month needs a sample.
    fn is_outdated(&self) -> bool {
        let duration = Duration::from_millis(self.updated.0.saturating_sub(self.began.0));
        let age = Duration::from_millis(now().0.abs_diff(self.updated.0));
        let is_old = age >= PAUSE_MIN.max(duration.saturating_mul(PAUSE_FACTOR));
        self.next.is_none() && (is_old || Month::of(self.updated) != Month::now())
    }
}

/// The addresses that one node measures next.
#[derive(Serialize, Deserialize)]
pub struct StoragePage {
    domain: String,
    start: Position,
}

/// The result for a [`StoragePage`].
#[derive(Serialize, Deserialize)]
pub struct MeasuredPage {
    bytes: StoredBytes,
    /// `None`: no address follows.
    next: Option<Position>,
}

/// Runs the passes as long as the node runs. A suspended domain keeps its data,
/// so it gets them too.
pub(super) fn start(system: &System, stored: Arc<StoredDomains>) {
    let names = |system: &System| {
        let domains = system.options().domains.iter();
        domains
            .filter(|it| it.state != DomainState::Removing)
            .map(|it| it.name.clone())
            .collect()
    };
    system.on_owner_of_each(TASK, names, move |system, name| {
        let stored = stored.clone();
        async move || {
            let Some(tenant) = Tenant::of(&name, &system.options(), &stored) else {
                return Ok(Next::End);
            };
            system.accounts().paced(step(&system, tenant)).await
        }
    });
}

/// Has one page measured, if a pass is in progress or due. The position and the sums change in one
/// write, so no page counts twice.
async fn step(system: &System, tenant: Tenant) -> Outcome {
    let host = system.accounts();
    let domain = tenant.domain.clone();
    let stored = USAGE_PASS.get(&domain).read(&host).await?;
    let current = stored.filter(|pass| pass.tenant == tenant.id() && !pass.is_outdated());
    let mut pass = current.unwrap_or_else(|| Pass::new(tenant.id()));
    let Some(start) = pass.next.take() else {
        return Ok(Next::After(CHECK_INTERVAL));
    };

    let members = system.members().into_iter().map(|seen| seen.member);
    let chosen = members
        .filter(|member| member.state == State::Up)
        .min_by_key(|_| rand::random::<u64>());
    let node = chosen.ok_or("no node is up")?.incarnation;
    let request = crate::requests::MeasureStorage(StoragePage {
        domain: domain.clone(),
        start,
    });
    let measured = system.requests().ask(node, &request).await?;

    pass.sum.archives += measured.bytes.archives;
    pass.sum.files += measured.bytes.files;
    pass.next = measured.next;
    pass.updated = now();
    if pass.next.is_none() {
        store_sample(
            &Record {
                month: Month::of(pass.updated),
                tenant,
            },
            &pass,
            &host,
        )
        .await?;
    }
    host.write(vec![USAGE_PASS.put(&domain, &pass)]).await?;
    Ok(Next::After(Duration::ZERO))
}

async fn store_sample(
    record: &Record,
    pass: &Pass,
    host: &AccountService,
) -> Result<(), StoreError> {
    let add_sample = |old: Option<&Summary>| {
        let mut summary = old.cloned().unwrap_or_default();
        summary.peak.archives = summary.peak.archives.max(pass.sum.archives);
        summary.peak.files = summary.peak.files.max(pass.sum.files);
        summary.sampled_at = Some(pass.updated);
        Ok::<_, StoreError>(Some(summary))
    };

    record.list(host).await?;
    USAGE_SUMMARY
        .update(host, &record.owner(), add_sample)
        .await?;
    Ok(())
}

/// Measures the addresses after a position, with one query at a time.
///
/// # Errors
/// The domain is unknown here, or the store or the provider of accounts has failed.
pub(crate) async fn measure(system: &System, page: StoragePage) -> Result<MeasuredPage, String> {
    let domain = system
        .options()
        .domain(&page.domain)
        .map(|domain| Domain::clone(&domain));
    let mut measurement = Measurement {
        host: system.accounts(),
        domain: domain.ok_or("the node does not know the domain")?,
        position: page.start,
        bytes: StoredBytes::default(),
        deadline: Instant::now() + WORK_TIME_MAX,
    };

    let has_more = measurement.run().await.map_err(|error| error.to_string())?;
    Ok(MeasuredPage {
        bytes: measurement.bytes,
        next: has_more.then_some(measurement.position),
    })
}

struct Measurement {
    host: AccountService,
    domain: Domain,
    position: Position,
    bytes: StoredBytes,
    deadline: Instant,
}

impl Measurement {
    /// Returns whether more follows after the new position.
    async fn run(&mut self) -> Result<bool, StoreError> {
        if self.position.last_entry.is_some() {
            self.continue_archive().await?;
            return Ok(true);
        }

        let (name, kind) = if self.position.is_in_rooms {
            (self.domain.conference.as_str(), HostKind::Rooms)
        } else {
            (self.domain.name.as_str(), HostKind::Users)
        };
        let read = async |read: Read| self.host.providers.read(read).await;
        let (addresses, next) = sweep::list(name, kind, self.position.after.clone(), read).await?;
        for address in addresses {
            self.begin_address(address.as_str()).await?;
            self.continue_archive().await?;
            if self.position.last_entry.is_some() || Instant::now() >= self.deadline {
                return Ok(true);
            }
        }

        match next {
            Some(after) => self.position.after = after,
            None if self.position.is_in_rooms => return Ok(false),
            None => {
                if domain_quota::is_counted(&self.domain) {
                    self.bytes.files += self.file_bytes(&self.domain.name).await?;
                }
                self.position = Position {
                    is_in_rooms: true,
                    ..Position::default()
                };
            }
        }
        Ok(true)
    }

    fn log(&self) -> Log<Stanza> {
        if self.position.is_in_rooms {
            HISTORY
        } else {
            ARCHIVE
        }
    }

    /// Adds the sizes that the store keeps for an address. Its files count here unless the domain
    /// has a sum of its own.
    async fn begin_address(&mut self, address: &str) -> Result<(), StoreError> {
        if !self.position.is_in_rooms && !domain_quota::is_counted(&self.domain) {
            self.bytes.files += self.file_bytes(address).await?;
        }

        let known = self.known_size(address).await?;
        self.bytes.archives += known.bytes;
        self.position.after = address.to_owned();
        self.position.last_entry = Some(known.last);
        Ok(())
    }

    /// The oldest part of an archive, as the last check of its limits has measured it. An archive
    /// without limits has no such size.
    async fn known_size(&self, address: &str) -> Result<Size, StoreError> {
        let Some(stored) = ARCHIVE_SIZE.get(address).read(&self.host).await? else {
            return Ok(Size::default());
        };
        let known = stored.counted();

        let oldest = self
            .log()
            .size(
                address,
                Page {
                    limit: 1,
                    ..Page::default()
                },
            )
            .read(&self.host)
            .await?;
        Ok(if known.entries > 0 && known.first == oldest.first {
            known
        } else {
            Size::default()
        })
    }

    /// Adds the entries after the position, up to the end of the archive or the deadline.
    async fn continue_archive(&mut self) -> Result<(), StoreError> {
        while let Some(last) = self.position.last_entry {
            let page = Page {
                after: Some(last),
                limit: ENTRIES_MAX,
                ..Page::default()
            };
            let size = self
                .log()
                .size(&self.position.after, page)
                .read(&self.host)
                .await?;
            self.bytes.archives += size.bytes;
            self.position.last_entry = (size.entries >= ENTRIES_MAX as u64).then_some(size.last);

            if Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(())
    }

    async fn file_bytes(&self, owner: &str) -> Result<u64, StoreError> {
        let Some(upload) = &self.host.options().upload else {
            return Ok(0);
        };
        let now = now();
        let used = domain_quota::used_bytes(owner, upload, now)
            .read(&self.host)
            .await?;
        if used == 0 {
            return Ok(0);
        }

        let padding = domain_quota::padding_bytes(owner, upload, now)
            .read(&self.host)
            .await?;
        Ok(used.saturating_sub(padding))
    }
}
