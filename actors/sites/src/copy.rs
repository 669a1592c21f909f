//! Keeps this site's copy of the primary site's data up to date ([`muster_proto::site::copy`]).
//!
//! The owner of one name runs the passes: when the primary site reports a change,
//! and at an interval.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use muster_actors::extension::slot_of_name;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::storage::Batch;
use muster_actors::tasks::{Changes, Next, Refresher};
use muster_cluster::Epoch;
use muster_proto::groups::GroupId;
use muster_proto::machine::Read;
use muster_proto::runtime_settings::NodeBroadcast;
use muster_proto::site::SiteId;
use muster_proto::site::copy::{self, CopyEnvironment};
use muster_proto::site::trust::Senders;
use muster_proto::store::{Query, Reply, Store, StoreError, Write};
use serde::{Deserialize, Serialize};

use crate::links::Links;
use crate::repair::Repairs;

/// The owner of this name keeps the copy.
const TASK: &str = "primary-copy";
/// The interval of the passes that find the changes whose report was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The number of domains whose settings such a pass compares. The next pass continues with
/// the following ones.
const DOMAINS_PER_POLL: usize = 128;
/// The time for which a change waits until another site has it.
pub const COPY_TIME_MAX: Duration = Duration::from_secs(5);

crate::parts::part! {
    /// This site's copy of the primary site's data.
    pub struct PrimaryCopy(links: Arc<Links>, repairs: Arc<Repairs>)
    uses cluster, executors, membership, options, requests, sites, storage, tasks {
        /// Starts the task that copies. The primary site, and a cluster that is no site,
        /// have no such task.
        start: OnceLock<()>,
        /// Requests a pass. The key is the domain whose settings have changed, or an empty name.
        pub(crate) refresher: Refresher<Box<str>>,
    }
}

/// The primary site reports a change. The response says whether this site has copied it.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopyChanges {
    /// The domain whose settings have changed, or an empty name.
    settings: Box<str>,
}

impl Request for CopyChanges {
    const NAME: &'static str = "copy-changes";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Primary);
    type State = PrimaryCopy;
    type Response = bool;

    async fn answer(self, copy: Arc<PrimaryCopy>, _: SiteId) -> Result<bool, String> {
        Ok(copy.copy_now(self.settings).await)
    }
}

/// The node that keeps the copy runs a pass, also for the settings of this domain. The response
/// says whether it has succeeded.
#[derive(Serialize, Deserialize)]
pub(crate) struct RunPass(Box<str>);

impl Request for RunPass {
    const NAME: &'static str = "copy-pass";
    const TIME_MAX: Duration = COPY_TIME_MAX;
    type State = PrimaryCopy;
    type Response = bool;

    async fn answer(self, copy: Arc<PrimaryCopy>, _: SiteId) -> Result<bool, String> {
        Ok(copy.start.get().is_some() && copy.refresher.refresh(Some(self.0)).await)
    }
}

/// This node as the keeper of the copy, in the view with this epoch.
struct Keeper {
    copy: Arc<PrimaryCopy>,
    epoch: Epoch,
}

impl Keeper {
    /// This node as the keeper. `None`: another node owns the task's name, or this
    /// node has no lease.
    fn of(copy: &Arc<PrimaryCopy>) -> Option<Self> {
        let table = copy.membership.table();
        let is_owner = copy.membership.owner_of_name(TASK)? == copy.membership.me();
        (is_owner && !copy.cluster.is_fenced()).then(|| Self {
            copy: copy.clone(),
            epoch: table.epoch(),
        })
    }

    /// Copies the domains, the settings of the named domains, the groups and the rules.
    async fn pass(&self, settings: BTreeSet<String>) -> Result<(), StoreError> {
        copy::domains(self).await?;
        copy::settings(self, &Vec::from_iter(settings)).await?;
        copy::groups(self).await?;
        copy::rules(self).await
    }
}

impl Store for Keeper {
    async fn query(&self, query: Query) -> Result<Reply, StoreError> {
        self.copy.storage.query(query).await
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        // Another node can have kept the copy in between, so a pass ends with its view.
        Self::of(&self.copy)
            .filter(|now| now.epoch == self.epoch)
            .ok_or(StoreError::Stale)?;

        self.copy
            .storage
            .write(Batch::fenced(slot_of_name(TASK).1, self.epoch, writes))
            .await
    }
}

impl CopyEnvironment for Keeper {
    async fn query_primary(&self, queries: Vec<Query>) -> Result<Vec<Reply>, StoreError> {
        let read = async |query| {
            self.copy
                .links
                .read_at(SiteId::PRIMARY, &Read::Store(query))
                .await
        };
        try_join_all(queries.into_iter().map(&read)).await
    }

    async fn announce_setting(&self, change: NodeBroadcast) {
        self.copy.cluster.broadcast(change).await;
    }

    async fn announce_group(&self, id: GroupId) {
        self.copy.cluster.announce_group(id).await;
    }
}

impl PrimaryCopy {
    /// Starts the task that copies, if this site needs one and it does not run yet.
    pub(crate) fn start_copy(self: &Arc<Self>) {
        if !self.options.sites.is_primary() {
            self.start.get_or_init(|| follow_primary(self));
        }
    }

    /// Lets the keeper of the copy run a pass. Returns whether the pass has succeeded in time.
    pub(crate) async fn copy_now(self: &Arc<Self>, settings: Box<str>) -> bool {
        let Some(owner) = self.membership.owner_of_name(TASK) else {
            return false;
        };
        self.requests.ask(owner, &RunPass(settings)).await == Ok(true)
    }

    /// Reports a change of the settings to the other sites. Returns the number of sites that have
    /// not copied it in time.
    pub(crate) async fn share_settings(self: &Arc<Self>, domain: &str) -> usize {
        let ask = |site| {
            let copied = self.sites.ask(
                site,
                CopyChanges {
                    settings: domain.into(),
                },
            );
            copied
                .map(|copied| (copied == Ok(true)).then_some(()))
                .boxed_local()
        };

        let (_, behind) = self.links.ask_peers(COPY_TIME_MAX, ask).await;
        behind.len()
    }

    /// Reports a change of the groups to the other sites, without waiting for them.
    pub(crate) fn share_groups(self: &Arc<Self>) {
        let Some(table) = self
            .options
            .sites
            .table()
            .filter(|table| table.me == SiteId::PRIMARY)
        else {
            return;
        };

        let copy = self.clone();
        // The caller can be on any thread.
        self.executors[0].run(move || {
            actix_rt::spawn(async move {
                let ask = |(site, _)| copy.sites.ask(site, GroupsChanged {});
                join_all(table.peers().map(ask)).await;
            });
        });
    }

    /// Brings this site's copy of the primary site's domains and groups up to date. Returns whether
    /// that has succeeded in time.
    pub async fn copy_shared(self: &Arc<Self>) -> bool {
        self.options.sites.is_primary() || self.copy_now("".into()).await
    }
}

/// The primary site reports a change of groups. The response does not wait for the copy.
#[derive(Serialize, Deserialize)]
pub(crate) struct GroupsChanged {}

impl Request for GroupsChanged {
    const NAME: &'static str = "groups-changed";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Primary);
    type State = PrimaryCopy;
    type Response = ();

    async fn answer(self, copy: Arc<PrimaryCopy>, _: SiteId) -> Result<(), String> {
        if let Some(owner) = copy.membership.owner_of_name(TASK) {
            // After a failure, the next poll finds the change.
            drop(copy.requests.tell(owner, &RunPass("".into())));
        }
        Ok(())
    }
}

/// Starts the task that runs the passes while this node is the keeper. Each periodic pass also
/// compares the settings of the next [`DOMAINS_PER_POLL`] domains.
fn follow_primary(node: &Arc<PrimaryCopy>) {
    let copy = node.clone();
    let mut last_compared = String::new();
    // The generation of the groups before the first of the passes that have failed.
    let mut behind_since = None;

    let owner = node.clone();
    let task = node.tasks.on_owner(move |_| Keeper::of(&owner).is_some());
    task.follow(
        TASK,
        POLL_INTERVAL,
        &node.refresher,
        async move |Changes { keys, is_all }| {
            let keeper = Keeper::of(&copy).ok_or(StoreError::Stale)?;

            let named = keys
                .into_iter()
                .map(String::from)
                .filter(|domain| !domain.is_empty());
            let polled = if is_all {
                next_domains(&copy, &last_compared)
            } else {
                vec![]
            };

            let generation = copy.options.groups.generation();
            let copied = keeper.pass(named.chain(polled.clone()).collect()).await;
            copied.inspect_err(|_| _ = behind_since.get_or_insert(generation))?;

            if behind_since
                .take()
                .is_some_and(|before| before != copy.options.groups.generation())
            {
                // This site has refused the probes of new members, so their sites must ask for
                // its presence again.
                copy.repairs.report_lost_state();
            }

            if is_all {
                last_compared = polled
                    .into_iter()
                    .nth(DOMAINS_PER_POLL - 1)
                    .unwrap_or_default();
            }
            Ok(Next::Interval)
        },
    );
}

/// The names of the next domains whose settings are compared, in order.
fn next_domains(copy: &PrimaryCopy, after: &str) -> Vec<String> {
    let following = copy
        .options
        .domains
        .iter()
        .filter(|domain| domain.name.as_str() > after);
    let names: BTreeSet<_> = following.map(|domain| domain.name.clone()).collect();
    names.into_iter().take(DOMAINS_PER_POLL).collect()
}
