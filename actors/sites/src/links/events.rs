//! The calls from the links to the parts of the site that build on them.

use futures_util::future::LocalBoxFuture;
use muster_actors::other_sites::SiteConnection;
use muster_proto::site::SiteId;
use serde_json::Value;

use super::connections::Purpose;

/// Receives the connections, requests and changes of the links. The other parts of the site import
/// the links, so the links reach them only through this trait.
pub(crate) trait LinkEvents: Send + Sync {
    /// Takes a connection that another site has opened, on the thread that will run it.
    fn on_site_connection(&self, purpose: Purpose, connection: SiteConnection);

    /// Runs on each node that has received another table of sites, and at the start of a node of a
    /// site.
    fn on_site_table(&self);

    /// Runs on each node when it has connected to a site: after its own start, and after every
    /// interruption.
    fn on_site_connected(&self, site: SiteId);

    /// Runs on each node whose link to a site has gone down, or is up again.
    fn on_link_change(&self, site: SiteId, is_down: bool);

    /// The work that answers a request of another site. `None`: this version does not know the
    /// request.
    fn on_site_request(
        &self,
        from: SiteId,
        name: String,
        body: Value,
    ) -> Option<LocalBoxFuture<'static, Result<Value, String>>>;

    /// Whether this site was recovered so recently that it depends on the facts of the branches.
    fn is_replaying(&self) -> bool;
}
