//! The start and the end of a node as a part of a site.
//!
//! The *home registry* lists the home of each account and room.
//!
//! `lacks_site_changes` is set while a node can have missed changes of sites and homes because it
//! was joining.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use muster_cluster::Member;
use muster_proto::machine::Read;
use muster_proto::site::Sites;
use muster_proto::site::reads::Gathered;
use muster_proto::store::StoreError;

use super::{StartError, System};
use crate::context::NodeContext;
use crate::other_sites::{OtherSites, SiteData};
use crate::requests::RequestError;
use crate::state::lifecycle::Stage;
use crate::storage::Storage;
use crate::system::assembly::KindSpec;

/// A message waits this long for its node to join, and is then refused.
const JOIN_TIME_MAX: Duration = Duration::from_secs(10);
/// The interval at which that message checks the view.
const JOIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The parts that the code for sites adds to a node.
#[derive(Clone, Copy)]
pub struct SiteSupport {
    /// The kinds of entities. The router asks them last.
    pub kinds: &'static [KindSpec],
    /// Reads the table of sites before the node enters its cluster. Fails if the site must not run.
    pub admit: for<'a> fn(&'a dyn Storage, &'a Sites) -> LocalBoxFuture<'a, Result<(), StartError>>,
    /// Creates the implementation, attaches it to the node, and registers its requests.
    pub attach: fn(&Arc<NodeContext>) -> Arc<dyn OtherSites>,
}

impl System {
    /// Whether the home registry is up to date. A recovered site must first read the registries
    /// of the other sites.
    pub fn knows_homes(&self) -> bool {
        self.other_sites().is_none_or(OtherSites::knows_homes)
    }

    /// Ends all service if the table of sites says that this site is outdated or removed. Called
    /// when the node joins, and at each tick.
    pub fn stop_outdated_site(&self) {
        let sites = &self.context.options.sites;
        let Some(reason) = sites
            .is_enabled()
            .then(|| sites.table()?.stop_reason())
            .flatten()
        else {
            return;
        };

        if self.context.lifecycle.enter(Stage::Draining) {
            tracing::error!("{reason}");
        }

        drop(self.discard_state("this site no longer serves the domain; please connect again"));
        self.tasks().stop();
        self.cluster.stop();
    }

    /// Reads from the stores of all sites, and merges the replies.
    ///
    /// # Errors
    /// The own store failed.
    pub fn gather(&self, read: Read) -> LocalBoxFuture<'static, Result<Gathered, StoreError>> {
        self.context().clone().gather(read).boxed_local()
    }

    /// The implementation that [`SiteSupport::attach`] has returned.
    pub fn other_sites(&self) -> Option<&dyn OtherSites> {
        self.sites.as_deref()
    }
}

/// Reads the changes of sites and homes that this node can have missed while it was joining.
///
/// All active members must know that this node is active, so that each later change waits for it.
/// The arrival of a slot shows that.
pub(super) async fn read_site_changes(context: &NodeContext) {
    let lacks_changes = &context.lifecycle.stops.lacks_site_changes;
    if !lacks_changes.load(Ordering::Acquire) {
        return;
    }

    let me = context.membership.me();
    context.sites.load(SiteData::Table).await;
    context.sites.load(SiteData::Homes).await;

    // If this node was removed and has joined again during the reads, it can have
    // missed further changes.
    if context.membership.me() == me {
        lacks_changes.store(false, Ordering::Release);
    }
}

/// Waits until this node has missed no change of a home. `System::send` calls this. Messages of
/// entities need no such wait, because their slots start only after `read_site_changes`.
pub(super) async fn await_current_homes(context: &Arc<NodeContext>) -> Result<(), RequestError> {
    let current = async {
        while context.options.sites.is_enabled() {
            let table = context.membership.table();
            let is_active = table
                .member_of(context.membership.me())
                .is_some_and(Member::is_active);
            if is_active
                && !context
                    .lifecycle
                    .stops
                    .lacks_site_changes
                    .load(Ordering::Acquire)
            {
                return;
            }

            // `is_acknowledged`: this node and all active members have applied this view, so all
            // know that this node is active.
            if is_active && context.handover().is_acknowledged(table.epoch()) {
                read_site_changes(context).await;
            } else {
                tokio::time::sleep(JOIN_CHECK_INTERVAL).await;
            }
        }
    };

    tokio::time::timeout(JOIN_TIME_MAX, current)
        .await
        .map_err(|_| RequestError::Unreachable)
}

#[cfg(test)]
mod tests {
    use muster_cluster::State::{Joining, Up};
    use muster_cluster::{Epoch, Incarnation};
    use muster_proto::hooks::Features;
    use muster_proto::site::{Site, SiteId, SiteTable};

    use super::*;
    use crate::testing;

    #[actix::test]
    async fn a_node_sends_no_message_until_all_members_know_that_it_is_active() {
        let context = testing::context(Features::new(vec![]), Default::default()).await;
        let sites = vec![Site::default()];
        context.options.sites.set_table(SiteTable {
            me: SiteId::PRIMARY,
            version: 1,
            sites,
        });
        context
            .lifecycle
            .stops
            .lacks_site_changes
            .store(true, Ordering::Release);
        tokio::time::pause();

        for (epoch, state) in [(2, Joining), (3, Up)] {
            context
                .membership
                .set_table(testing::table(epoch, &[("me", 7, state), ("other", 8, Up)]).into());
            context
                .handover()
                .handle_view_ack(Incarnation(7), Epoch(epoch));
            assert!(await_current_homes(&context).await.is_err());

            context
                .handover()
                .handle_view_ack(Incarnation(8), Epoch(epoch));
            assert_eq!(await_current_homes(&context).await.is_ok(), state == Up);
        }
    }
}
