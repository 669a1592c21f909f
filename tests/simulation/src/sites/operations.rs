//! The operations of an administrator on sites, and the state that they show.

use std::time::Duration;

use muster_actors::storage::Batch;
use muster_cluster::{Config, admission};
use muster_proto::BareJid;
use muster_proto::options::Options;
use muster_proto::store::CLUSTER;
use muster_sites::HasSite;
use tokio::time::{Instant, sleep};

use super::world::others;
use super::{SITES, SiteId, World};
use crate::environment;
use crate::fault::FaultTargets;
use crate::store::Snapshot;

/// The time limit for a move, including the faults that delay it.
const MOVE_TIME_MAX: Duration = Duration::from_secs(150);
/// The wall clocks wait this long for a client without a connection.
const RECONNECTION_TIME_MAX: Duration = Duration::from_secs(15);
/// The interval at which an administrator asks for a state.
const POLL: Duration = Duration::from_millis(250);

/// Makes the outboxes so small that a cut fills them. The answer to a client that enters a
/// room must still fit.
pub(super) fn shrink_outboxes(options: &mut Options) {
    options.links.link_bytes_max = 16 * 9_000;
    options.links.sender_bytes_max = 8_000;
}

impl World {
    /// The home of an address, by the newest record that a running node has.
    pub fn home(&self, address: &str) -> Option<SiteId> {
        let records = SITES
            .into_iter()
            .flat_map(|site| self.records(site, address))
            .flatten();
        records
            .max_by_key(|record| record.version)
            .map(|record| record.home)
    }

    /// The generation of a site, as each running node of a peer knows it.
    pub fn generations(&self, peer: SiteId, site: SiteId) -> Vec<u64> {
        let nodes = self.site(peer).nodes;
        let table = |place| {
            nodes
                .ask(place, |system| system.options().sites.table())
                .flatten()
        };
        (0..nodes.count())
            .filter_map(|place| Some(table(place)?.get(site)?.generation))
            .collect()
    }

    /// A number that rises with each write to a store or to a link.
    pub fn activity(&self) -> usize {
        self.links.bytes()
            + SITES
                .into_iter()
                .map(|site| self.site(site).store.batches())
                .sum::<usize>()
    }

    /// Lets two days pass on the wall clocks, in steps of four hours, while this time
    /// passes for timers.
    ///
    /// Each step waits for `are_connected`.
    pub async fn pass_two_days(&self, time: Duration, are_connected: impl Fn() -> bool) {
        for _ in 0..12 {
            sleep(time / 12).await;
            self.until(RECONNECTION_TIME_MAX, &are_connected).await;
            self.skip(Duration::from_secs(4 * 3_600));
        }
    }

    /// The number of entries that a site has not delivered to its peers. `None`: the
    /// asked node has died.
    pub async fn backlog(&self, site: SiteId) -> Option<u64> {
        self.on_site(site, async move |system| {
            let mut entries = 0;
            for peer in others(site) {
                entries += system.site().logs.site_backlog(peer).await.entries;
            }
            entries
        })
        .await
    }

    /// Waits until each site has had an empty backlog. Returns whether that happens in time.
    pub async fn wait_for_empty_backlogs(&self, time_max: Duration) -> bool {
        let end = Instant::now() + time_max;
        for site in SITES {
            while self.backlog(site).await != Some(0) {
                if Instant::now() > end {
                    return false;
                }
                sleep(POLL).await;
            }
        }
        true
    }

    /// Moves an account or a room, as `muster site move` does. The request is repeated until
    /// a site accepts it.
    ///
    /// # Errors
    /// The move does not end in time.
    pub async fn move_address(&self, address: &str, to: SiteId) -> Result<(), String> {
        let jid = BareJid::new(address).map_err(|error| error.to_string())?;
        let end = Instant::now() + MOVE_TIME_MAX;
        let mut is_accepted = false;
        let mut last = None;
        while Instant::now() < end {
            let jid = jid.clone();
            last = self
                .on_site(
                    if is_accepted { to } else { SiteId::PRIMARY },
                    async move |system| {
                        if is_accepted {
                            system.site().homes.move_status(&jid).await
                        } else {
                            system.site().homes.move_address(&jid, to).await
                        }
                    },
                )
                .await;
            match &last {
                Some(Ok(status)) if status.home == to && status.to.is_none() => return Ok(()),
                Some(Ok(_)) => is_accepted = true,
                Some(Err(_)) | None => {}
            }
            sleep(POLL).await;
        }
        Err(format!("{last:?}"))
    }

    /// Starts a site on new machines from a standby, as `muster site recover` does.
    /// Returns the old cluster.
    ///
    /// # Panics
    /// The standby is not that of a site, or the new nodes do not become ready.
    pub async fn recover(&self, site: SiteId, standby: &Snapshot) -> FaultTargets {
        let old = self.replace(site, standby);
        let store = self.site(site).store;
        let mut table = store
            .select(muster_proto::site::table::SITES.get(CLUSTER))
            .await
            .expect("the standby is a site");
        table.recover(muster_cluster::simulation::wall_clock().as_secs());
        store.put(Batch::unfenced(vec![table.write()])).await;
        let config = Config::stand_alone(environment::name(0));
        admission::recover(&config, store.register(), true)
            .await
            .expect("no member uses the standby");
        self.start(site);
        self.wait_ready(site).await;
        old
    }
}
