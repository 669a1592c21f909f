//! The start and the end of a node as a part of a site.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use muster_proto::machine::Read;
use muster_proto::site::Sites;
use muster_proto::site::reads::Gathered;
use muster_proto::store::StoreError;

use super::{StartError, System};
use crate::context::NodeContext;
use crate::other_sites::{OtherSites, SiteData};
use crate::storage::Storage;
use crate::system::assembly::KindSpec;

/// The first version of records whose nodes know sites.
const SITES_SINCE: u8 = 10;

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
    /// Whether the home registry is up to date. A recovered site must first read the registries of the other sites.
    pub fn knows_homes(&self) -> bool {
        self.other_sites().is_none_or(OtherSites::knows_homes)
    }

    /// Reads the changes of sites and homes that this node can have missed while it was joining.
    ///
    /// A slot must have arrived before. All active members then know that this node is active, so each later change waits for it.
    pub(super) async fn read_site_changes(&self) {
        let context = &self.context;
        let lacks_changes = &context.lifecycle.stops.lacks_site_changes;
        if !lacks_changes.load(Ordering::Acquire) {
            return;
        }

        let me = context.membership.me();
        context.sites.load(SiteData::Table).await;
        context.sites.load(SiteData::Homes).await;

        if context.membership.me() == me {
            lacks_changes.store(false, Ordering::Release);
        }
    }

    /// The members, also those that are down, whose version does not know sites.
    pub fn nodes_without_sites(&self) -> Vec<String> {
        let table = self.context.membership.table();
        let old = table.view().members.iter().filter(|member| member.messages < SITES_SINCE);
        old.map(|member| member.node.to_string()).collect()
    }

    /// Ends all service of a site that is outdated or removed.
    pub fn stop_outdated_site(&self) {
        let sites = &self.context.options.sites;
        let Some(reason) = sites.is_enabled().then(|| sites.table()?.stop_reason()).flatten() else { return };
        if !self.context.lifecycle.draining.swap(true, Ordering::Relaxed) {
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
