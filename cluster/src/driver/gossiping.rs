//! The gossip task of one incarnation, and its replacement in a simulation.
//!
//! Gossip spreads each node's *report* over UDP: its epoch, load, fitness (whether it can do its
//! work), number of missing links, and whether it reaches the store. The driver starts the task
//! when an [incarnation](crate::Incarnation) begins. *Seeds* are the configured addresses of other
//! nodes. To *greet* an address is to begin one gossip exchange with it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::{BoundSockets, NodeResources};
use crate::gossip::{Gossip, GossipConfig, NodeReports};
use crate::link::{Event, LinkContext};
use crate::log_throttle::LogThrottle;
use crate::shared::Shared;
use crate::simulation::Environment;
use crate::{Epoch, GossipReport, Member, State, metrics};

/// Interval between two exchanges with the gossip library.
const GOSSIP_EVERY: Duration = Duration::from_millis(250);
/// Silent nodes are contacted at this interval.
const CONTACT_EVERY: Duration = Duration::from_secs(1);
/// At most so many are chosen each time. An overloaded node hears few members, and must not get
/// more work for that.
const CONTACTS_MAX: usize = 12;

/// Gossips until the incarnation ends.
pub(super) fn gossip(
    resources: &NodeResources,
    bound: &BoundSockets,
    me: &Member,
    context: Arc<LinkContext>,
) -> impl Future<Output = ()> + use<> {
    let network = resources
        .config
        .network
        .clone()
        .expect("a node with bound sockets has a network");
    let shared = resources.shared.clone();
    let log_throttle = resources.log_throttle.clone();
    let me = me.clone();
    let version = resources.config.version.clone();
    let advertise = bound.gossip_address;
    let socket = bound.gossip.clone();
    let cipher = bound.cipher.clone();

    async move {
        let setting = GossipConfig {
            me: &me,
            version: &version,
            cluster: &network.cluster_id,
            advertise,
            socket,
            cipher,
            log_throttle: log_throttle.clone(),
        };
        let gossip = match Gossip::start(setting).await {
            Ok(gossip) => gossip,
            Err(error) => {
                return tracing::error!(%error, "gossip cannot start, so this node cannot discover other nodes");
            }
        };

        let greet = |address| {
            if address != advertise {
                gossip.contact(address);
            }
        };
        tokio::join!(
            exchange_reports(&gossip, &shared, &context),
            contact_members(&shared, &me, greet),
            contact_seeds(&shared, &me, &network.seeds, &log_throttle, greet),
        );
    }
}

/// Publishes this node's report and reads the reports of others.
async fn exchange_reports(gossip: &Gossip, shared: &Shared, context: &LinkContext) {
    let mut ticks = ticker(GOSSIP_EVERY);
    loop {
        ticks.tick().await;

        let known = context.epoch();
        let load = *shared.load.lock();
        let missing = shared.missing.load(Ordering::Relaxed);
        let fitness = shared.meter.lock().fitness;

        // A large cluster gossips less often, so gossip needs the number of members.
        gossip.set_members(context.remotes.load().len() + 1);
        gossip
            .publish(
                known,
                load,
                missing,
                shared.is_register_up.load(Ordering::Relaxed),
                fitness,
            )
            .await;

        handle_received(gossip.reports().await, known, shared, context);
    }
}

/// Contacts the members of the view that gossip does not hear, at the addresses that the view has.
async fn contact_members(shared: &Shared, me: &Member, greet: impl Fn(SocketAddr)) {
    let mut ticks = ticker(CONTACT_EVERY);
    loop {
        ticks.tick().await;

        let table = shared.table.load();
        let facts = shared.reports.load();
        let is_heard = |member: &Member| {
            facts
                .get(&member.node)
                .is_some_and(|f| f.alive && f.incarnation == member.incarnation)
        };

        let others = table
            .view()
            .members
            .iter()
            .filter(|m| m.state != State::Down && m.node != me.node);
        let mut silent: Vec<_> = others
            .filter(|m| !is_heard(m))
            .filter_map(|m| m.gossip)
            .collect();

        silent.sort_by_cached_key(|_| crate::simulation::random());
        for address in silent.into_iter().take(CONTACTS_MAX) {
            greet(address);
        }
    }
}

/// Contacts all addresses of the seeds until another node is heard. DNS may not know the first
/// nodes of a cluster when they start, so their names are resolved each time.
async fn contact_seeds(
    shared: &Shared,
    me: &Member,
    seeds: &[String],
    log_throttle: &LogThrottle,
    greet: impl Fn(SocketAddr),
) {
    let mut ticks = ticker(CONTACT_EVERY);
    loop {
        ticks.tick().await;
        if shared
            .reports
            .load()
            .iter()
            .any(|(node, fact)| *node != me.node && fact.alive)
        {
            continue;
        }

        for seed in seeds {
            match lookup_host(seed).await {
                Ok(addresses) => addresses.for_each(&greet),
                Err(error) => {
                    if let Some(times) = log_throttle.due("seed") {
                        tracing::info!(seed, %error, times, "a seed has no address yet; it is resolved again each second");
                    }
                }
            }
        }
    }
}

/// Stores the reports of other nodes, and tells the driver if one of them knows a newer view.
fn handle_received(facts: NodeReports, known: Epoch, shared: &Shared, context: &LinkContext) {
    if let Some(highest) = facts.values().map(|f| f.epoch).max().filter(|e| *e > known) {
        context.report(Event::Epoch(highest));
    }

    metrics::muster_gossip_alive().set(facts.values().filter(|f| f.alive).count() as f64);
    shared.reports.store(Arc::new(facts));
}

/// The gossip of a simulation.
pub(super) async fn simulated_gossip(
    environment: Arc<dyn Environment>,
    shared: Arc<Shared>,
    me: Member,
    context: Arc<LinkContext>,
) {
    let mut ticks = ticker(GOSSIP_EVERY);
    loop {
        ticks.tick().await;

        let epoch = context.epoch();
        let load = *shared.load.lock();
        let incarnation = me.incarnation;
        let link = me.link;
        let version = String::new();
        let missing = shared.missing.load(Ordering::Relaxed);
        let register = Some(shared.is_register_up.load(Ordering::Relaxed));
        let fitness = shared.meter.lock().fitness;
        let mine = GossipReport {
            alive: true,
            incarnation,
            version,
            epoch,
            link,
            load,
            missing,
            register,
            fitness,
        };

        handle_received(
            environment.gossip(mine).into_iter().collect(),
            epoch,
            &shared,
            &context,
        );
    }
}

/// An interval that does not catch up on missed ticks.
fn ticker(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
