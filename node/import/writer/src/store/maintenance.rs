//! Takes addresses out of service, and returns them: the writer's side of
//! [`muster_proto::maintenance`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::{
    MAINTENANCE_REQUESTS, MaintenanceRequest, RequestState, invalidate_snapshots, now,
};
use muster_cluster::{Epoch, RegisterError, View, admission};
use muster_proto::accounts::{AccountEnvironment, AccountError, LOCK, with_lock};
use muster_proto::domains::{DOMAINS, DomainState};
use muster_proto::hooks::FEATURES;
use muster_proto::maintenance::{Mark, OWN_FIELDS};
use muster_proto::options::HostKind;
use muster_proto::room::ROOM;
use muster_proto::store::{CLUSTER, Codec, FieldRange, StoreError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{INTERVAL, Target, patiently};
use crate::jobs::{CHECKPOINTS, JOBS, Job, JobKind, MAINTAINED};
use crate::{CONCURRENT_MAX, ImportError, Refusal, Result};

/// The interval at which the command looks for confirmations.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After this time without a confirmation, the command checks whether any node still runs.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// After this time without a confirmation, or with a name that stays locked, the command ends.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The number of attempts to mark an address whose records are erased at the same time.
const ATTEMPTS_MAX: usize = 8;

/// The part of the record of a domain that decides whether the command may write.
#[derive(Serialize, Deserialize)]
struct StoredDomain {
    state: DomainState,
}

fn unavailable(error: RegisterError) -> StoreError {
    StoreError::Unavailable(error.0)
}

impl Target<'_> {
    /// Whether this run has begun the maintenance of an address. A dry run needs none.
    pub fn may_write(&self, address: &BareJid) -> bool {
        self.is_dry_run || self.marks.borrow().contains_key(address)
    }

    /// Takes accounts, rooms or publish-subscribe nodes out of service, whether they exist or not.
    /// Their sessions end.
    ///
    /// Afterwards no node has their data in memory, writes it, or creates or removes such an
    /// account. Administrators can still change credentials, so the command replaces these by
    /// compare-and-set. Concurrent calls share their round trips. An address that gets a
    /// [`Target::site_refusal`] stays in service, and the command must not write it.
    ///
    /// # Errors
    /// The domain is unknown, is being removed, or has an interrupted job of another kind. Or no
    /// node confirms, or the store has failed.
    pub async fn begin_maintenance(&self, addresses: &[BareJid]) -> Result {
        let is_decided = |address: &BareJid| self.may_write(address) || self.is_refused(address);
        let is_done = || addresses.iter().all(is_decided);
        if is_done() {
            return Ok(());
        }
        self.unmarked.borrow_mut().extend(addresses.iter().cloned());

        let _marking = self.marking.lock().await;
        if is_done() {
            return Ok(());
        }
        self.begin().await?;
        if self.idle_epoch.get().is_some() && !self.has_nodes().await? {
            self.check_without_nodes()?;
        }
        let mut wanted = self.unmarked.take();
        // A round that has failed has taken its addresses from the set.
        wanted.extend(addresses.iter().cloned());
        let wanted = Vec::from_iter(wanted.into_iter().filter(|address| !is_decided(address)));
        for (index, some) in wanted.chunks(CONCURRENT_MAX).enumerate() {
            // An import marks a few addresses at a time, within its main step.
            if self.kind == JobKind::Restore && index > 0 {
                let done = (index * CONCURRENT_MAX) as u64;
                self.show_progress("taking out of service", done, wanted.len() as u64);
            }
            try_join_all(some.iter().map(|address| self.site_refusal(address))).await?;
            let accepted = Vec::from_iter(
                some.iter()
                    .filter(|address| !self.is_refused(address))
                    .cloned(),
            );
            self.list(&accepted).await?;
            self.mark(&accepted).await?;
            self.yield_to_users().await;
        }
        Ok(())
    }

    fn is_refused(&self, address: &BareJid) -> bool {
        self.refusals.borrow().contains_key(address)
    }

    /// Returns addresses to service before the end of the run. No queued write may belong to them.
    ///
    /// # Errors
    /// No node confirms, or the store has failed.
    pub async fn end_maintenance(&self, addresses: &[BareJid]) -> Result {
        if !self.begin().await? {
            return Ok(());
        }

        for some in addresses.chunks(CONCURRENT_MAX) {
            // A load is several queries. One that began before the last write must end while it
            // still finds the mark.
            if self.has_nodes().await? {
                let marks = try_join_all(some.iter().map(|address| self.mark_of(address))).await?;
                let request = |(address, mark): (&BareJid, Option<Mark>)| {
                    Some(MaintenanceRequest {
                        address: address.clone(),
                        id: mark?.id,
                    })
                };
                self.ask_nodes(
                    some.iter().zip(marks).filter_map(request).collect(),
                    RequestState::End,
                )
                .await?;
            }
            self.remove_marks(some).await?;
        }
        Ok(())
    }

    /// The mark of an address. Only the mark of an earlier run needs a query.
    async fn mark_of(&self, address: &BareJid) -> Result<Option<Mark>> {
        let own = self.marks.borrow().get(address).copied();
        match own {
            Some(mark) => Ok(Some(mark)),
            None => self.read(Mark::select(address)).await,
        }
    }

    async fn remove_marks(&self, addresses: &[BareJid]) -> Result {
        if addresses.is_empty() {
            return Ok(());
        }

        let mut entries = Vec::new();
        for address in addresses {
            self.marks.borrow_mut().remove(address);
            entries.push(MAINTAINED.remove(self.domain_of(address)?, address));
        }
        let checks = addresses
            .iter()
            .filter_map(|address| self.name_check(address));
        self.send(checks.chain(addresses.iter().map(Mark::removal)).collect())
            .await?;
        self.send(entries).await
    }

    /// Stores the queued writes, and returns all addresses of this run to service.
    ///
    /// `is_complete` decides about the addresses that an interrupted run of this kind has
    /// left, and that this run has not changed. Returns the domains in which such addresses
    /// stay in maintenance.
    ///
    /// # Errors
    /// No node confirms, or the store has failed.
    pub async fn finish(&self, is_complete: impl Fn(&BareJid) -> bool) -> Result<Vec<String>> {
        self.flush().await?;
        if self.is_dry_run {
            return Ok(Vec::new());
        }

        let mut unfinished = Vec::new();
        for (domain, job) in self.read(JOBS.all(CLUSTER)).await? {
            if job.kind != self.kind || self.host.options().domain(&domain).is_none() {
                continue;
            }
            let is_released =
                |it: &BareJid| self.may_write(it) || self.is_refused(it) || is_complete(it);
            if !self.finish_domain(&domain, is_released).await? {
                unfinished.push(domain);
            }
        }
        Ok(unfinished)
    }

    /// Returns the chosen addresses of a domain to service. Removes its job and returns `true`
    /// if no others remain.
    pub(crate) async fn finish_domain(
        &self,
        domain: &str,
        is_chosen: impl Fn(&BareJid) -> bool,
    ) -> Result<bool> {
        let total = self.read(MAINTAINED.count(domain)).await?;
        let mut done = 0;
        let mut are_rules_known = false;
        let mut range = FieldRange {
            limit: CONCURRENT_MAX,
            ..FieldRange::default()
        };
        while let Some(mut page) = self.next_maintained(domain, &mut range).await? {
            self.show_progress("returning to service", done, total);
            done += page.len() as u64;
            page.retain(&is_chosen);
            if page.is_empty() {
                continue;
            }
            if !std::mem::replace(&mut are_rules_known, true) {
                self.begin().await?;
                let request =
                    BareJid::stored(domain).map(|address| MaintenanceRequest { address, id: 0 });
                // A branch has only a copy of the rules.
                let request = request.ok().filter(|_| !self.is_branch());
                self.ask_nodes(request.into_iter().collect(), RequestState::End)
                    .await?;
            }
            self.end_maintenance(&page).await?;
            self.yield_to_users().await;
        }

        if self.read(MAINTAINED.count(domain)).await? > 0 {
            return Ok(false);
        }
        self.begin().await?;
        self.jobs.borrow_mut().remove(domain);
        self.send(vec![JOBS.remove(CLUSTER, domain)])
            .await
            .map(|()| true)
    }

    /// The next addresses in the list of a domain, or `None` at its end. `range` advances.
    pub(crate) async fn next_maintained(
        &self,
        domain: &str,
        range: &mut FieldRange,
    ) -> Result<Option<Vec<BareJid>>> {
        let page = self.read(MAINTAINED.names(domain, range.clone())).await?;
        let Some(last) = page.last() else {
            return Ok(None);
        };

        range.after = last.to_string();
        Ok(Some(page))
    }

    /// The name of the domain that has this address, or the service of this address.
    fn domain_of(&self, address: &BareJid) -> Result<String> {
        let host = address.domain().as_str();
        let found = self
            .host
            .options()
            .domains
            .find(host)
            .map(|(domain, _)| domain.name.clone());
        found.ok_or_else(|| {
            ImportError::Refused(format!("{host} is not served here. Add the domain first"))
        })
    }

    /// Records addresses in the jobs of their domains, so that a later command finds their marks.
    async fn list(&self, addresses: &[BareJid]) -> Result {
        let mut entries = Vec::new();
        for address in addresses {
            let domain = self.domain_of(address)?;
            self.begin_job(&domain).await?;
            entries.push(MAINTAINED.set(&domain, address, &()));
        }
        self.send(entries).await
    }

    /// Stores the job of a domain, or continues an interrupted one.
    pub(crate) async fn begin_job(&self, domain: &str) -> Result {
        if self.jobs.borrow().contains_key(domain) {
            return Ok(());
        }

        let earlier = self.read(JOBS.get(CLUSTER, domain)).await?;
        let is_cancellation = self.kind == JobKind::Cancellation;
        if let Some(other) = earlier
            .as_ref()
            .map(|job| job.kind)
            .filter(|it| *it != self.kind && !is_cancellation)
        {
            let text = format!(
                "{domain} has an interrupted {}. {}",
                other.name(),
                other.advice(domain)
            );
            return Err(ImportError::Refused(text));
        }
        let started = earlier.as_ref().map_or_else(now, |job| job.started);
        self.jobs.borrow_mut().insert(
            domain.to_owned(),
            Job {
                kind: self.kind,
                started,
                ..Job::default()
            },
        );
        self.send(self.job_writes(false)).await?;

        // The erasure of a domain waits for its job. An erasure that has not seen this job has
        // begun before this query.
        let is_stored = self
            .host
            .options()
            .domain(domain)
            .is_some_and(|it| it.is_stored);
        let record = self
            .read(
                DOMAINS
                    .with(Codec::<StoredDomain>::JSON)
                    .get(CLUSTER, domain),
            )
            .await?;
        if is_stored
            && !is_cancellation
            && record.is_none_or(|it| it.state == DomainState::Removing)
        {
            if earlier.is_none() {
                self.jobs.borrow_mut().remove(domain);
                self.send(vec![JOBS.remove(CLUSTER, domain)]).await?;
            }
            return Err(ImportError::Refused(format!(
                "{domain} is being removed, so it gets no data"
            )));
        }
        if self.kind == JobKind::Restore {
            self.forget_checkpoints(domain).await?;
        }
        Ok(())
    }

    /// Lets the next import read all messages of a domain, because a restore can remove some.
    async fn forget_checkpoints(&self, domain: &str) -> Result {
        for (command, stored) in self.read(CHECKPOINTS.all(CLUSTER)).await? {
            if stored.has_host(domain) {
                self.send(vec![CHECKPOINTS.remove(CLUSTER, &command)])
                    .await?;
            }
        }
        Ok(())
    }

    /// Stores the marks, and waits until they are in force.
    ///
    /// Work that has begun before a mark can erase it with the other states. So a mark counts only
    /// if it is still there afterwards.
    async fn mark(&self, addresses: &[BareJid]) -> Result {
        let mut open = addresses.to_vec();
        for _ in 0..ATTEMPTS_MAX {
            let id = rand::random();
            let earlier =
                try_join_all(open.iter().map(|address| self.read(Mark::select(address)))).await?;
            let write = |(address, earlier): (&BareJid, Option<Mark>)| {
                Mark {
                    id,
                    ..earlier.unwrap_or_default()
                }
                .write(address)
            };
            self.send(open.iter().zip(earlier).map(write).collect())
                .await?;

            try_join_all(open.iter().map(|address| self.await_name_lock(address))).await?;
            let request = |address: &BareJid| MaintenanceRequest {
                address: address.clone(),
                id,
            };
            self.ask_nodes(open.iter().map(request).collect(), RequestState::Begin)
                .await?;
            let refused = Vec::from_iter(open.extract_if(.., |address| self.is_refused(address)));
            self.remove_marks(&refused).await?;

            let found =
                try_join_all(open.iter().map(|address| self.confirmed_mark(address, id))).await?;
            let mut confirmed = Vec::new();
            for (address, mark) in std::mem::take(&mut open).into_iter().zip(found) {
                match mark {
                    Some(mark) => confirmed.push((address, mark)),
                    None => open.push(address),
                }
            }
            let new = confirmed.iter().filter(|(_, mark)| mark.is_new);
            self.send(new.map(|(address, mark)| mark.write(address)).collect())
                .await?;
            self.marks.borrow_mut().extend(confirmed);

            if open.is_empty() {
                return Ok(());
            }
        }
        Err(ImportError::Refused(format!(
            "{} keeps changing. Run the command again: it continues",
            open[0]
        )))
    }

    /// The mark with this id, if the store still has it. The result says whether
    /// the address is new.
    async fn confirmed_mark(&self, address: &BareJid, id: u64) -> Result<Option<Mark>> {
        let Some(mark) = self
            .read(Mark::select(address))
            .await?
            .filter(|mark| mark.id == id)
        else {
            return Ok(None);
        };

        let exists = match self.host.options().host(address.domain().as_str()) {
            Some(HostKind::Users) => self.account(address).await?.is_some(),
            Some(HostKind::Rooms) => self.read(ROOM.raw().get(address)).await?.is_some(),
            _ => {
                let range = FieldRange {
                    limit: OWN_FIELDS.len() + 1,
                    ..FieldRange::default()
                };
                let names = self.read(FEATURES.names(address, range)).await?;
                names
                    .iter()
                    .any(|name| !OWN_FIELDS.contains(&name.as_str()))
            }
        };
        Ok(Some(Mark {
            id,
            is_new: mark.is_new || !exists,
        }))
    }

    /// Waits for a creation or a removal that has begun before the mark was stored. Each later
    /// one finds the mark.
    async fn await_name_lock(&self, address: &BareJid) -> Result {
        let began = Instant::now();
        while self.read(LOCK.raw().get(address)).await?.is_some() {
            match with_lock(&self.host, address.as_str(), async |_| ()).await {
                Ok(()) => break,
                Err(AccountError::Busy) if began.elapsed() < WAIT_MAX => {}
                Err(AccountError::Store(error)) => return Err(error.into()),
                Err(error) => return Err(ImportError::Refused(format!("{address}: {error}"))),
            }
        }
        Ok(())
    }

    /// Stores requests, and waits until nodes have confirmed or refused them, or until it is
    /// certain that no node runs.
    async fn ask_nodes(&self, requests: Vec<MaintenanceRequest>, question: RequestState) -> Result {
        let without_nodes = || {
            if question == RequestState::Begin {
                self.check_without_nodes()
            } else {
                Ok(())
            }
        };
        if requests.is_empty() {
            return Ok(());
        }
        if !self.has_nodes().await? {
            return without_nodes();
        }
        self.send(
            requests
                .iter()
                .map(|request| request.write(&question))
                .collect(),
        )
        .await?;

        let mut open =
            BTreeMap::from_iter(requests.into_iter().map(|it| (it.to_string(), it.address)));
        let mut confirmed_at = Instant::now();
        let mut probed_at = Instant::now();
        let mut failure = None;
        while let Some(first) = open.values().next() {
            if confirmed_at.elapsed() >= WAIT_MAX {
                return Err(ImportError::Refused(failure.unwrap_or_else(|| format!(
                    "no node has taken {first} out of service within two minutes. Check that the cluster is healthy and \
                     serves that domain, and run the command again: it continues"
                ))));
            }
            if confirmed_at.max(probed_at).elapsed() >= PROBE_INTERVAL {
                self.look_for_nodes().await?;
                probed_at = Instant::now();
                if !self.has_nodes().await? {
                    self.send(
                        open.keys()
                            .map(|it| MAINTENANCE_REQUESTS.remove(CLUSTER, it))
                            .collect(),
                    )
                    .await?;
                    return without_nodes();
                }
            }

            sleep(POLL_INTERVAL).await;
            let count = open.len();
            failure = self.read_answers(&mut open, &question).await?.or(failure);
            if open.len() < count {
                confirmed_at = Instant::now();
                failure = None;
            }
        }
        Ok(())
    }

    /// Removes the confirmed and the refused requests from `open`, which has the
    /// addresses by their fields.
    ///
    /// Repeats the requests that have failed, and returns the error of one.
    async fn read_answers(
        &self,
        open: &mut BTreeMap<String, BareJid>,
        question: &RequestState,
    ) -> Result<Option<String>> {
        let stored = self
            .read(MAINTENANCE_REQUESTS.get_many(CLUSTER, open.keys()))
            .await?;
        let mut asked = std::mem::take(open);

        let mut writes = Vec::new();
        let mut failure = None;
        for (field, state) in stored {
            let Some(address) = asked.remove(&field) else {
                continue;
            };
            let refusal = match state {
                RequestState::Elsewhere => Some(Refusal::Elsewhere),
                RequestState::NotPurged => Some(Refusal::NotPurged),
                RequestState::Failed(reason) => {
                    writes.push(MAINTENANCE_REQUESTS.set(CLUSTER, &field, question));
                    failure = Some(format!(
                        "this site could not claim the name {address} within two minutes. {reason} \
                         Check `muster site status`, and run the command again: it continues"
                    ));
                    None
                }
                _ => None,
            };
            match refusal {
                Some(reason) => {
                    writes.push(MAINTENANCE_REQUESTS.remove(CLUSTER, &field));
                    self.refusals.borrow_mut().insert(address, reason);
                }
                None => drop(open.insert(field, address)),
            }
        }

        if failure.is_some() {
            sleep(INTERVAL).await;
        }
        if !writes.is_empty() {
            self.send(writes).await?;
        }
        Ok(failure)
    }

    /// Notes the epoch if no node runs. The next nodes then load all data from the store, and not
    /// from the snapshots of their stop.
    pub(super) async fn look_for_nodes(&self) -> Result {
        let epoch = self.epoch().await?;
        let register = self.storage.register();
        let lock = self.installation.process_lock();
        let running = patiently(async || {
            admission::running(&*register, lock.as_ref())
                .await
                .map_err(unavailable)
        });

        if running.await?.is_empty() {
            patiently(async || invalidate_snapshots(&*self.storage).await).await?;
            self.idle_epoch.set(Some(epoch));
        }
        Ok(())
    }

    /// Whether a node can be running. The answer is `true` before [`Target::begin`].
    ///
    /// # Errors
    /// The store has failed.
    pub async fn has_nodes(&self) -> Result<bool> {
        if let Some(idle) = self.idle_epoch.get()
            && self.epoch().await? != idle
        {
            self.idle_epoch.set(None);
        }
        Ok(self.idle_epoch.get().is_none())
    }

    async fn epoch(&self) -> Result<Epoch> {
        Ok(self.view().await?.epoch)
    }

    pub(super) async fn view(&self) -> Result<View> {
        let register = self.storage.register();
        patiently(async || admission::load(&*register).await.map_err(unavailable)).await
    }
}
