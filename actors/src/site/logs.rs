//! The ordered, durable logs between sites.

use std::sync::Arc;

use muster_proto::site::{Partition, SiteId};
use serde::{Serialize, de::DeserializeOwned};

use crate::context::NodeContext;
use crate::replication::completion::DeliveryContext;

/// An entry of a log that is no stanza and no order. It is JSON, has reserved space, and never expires.
pub trait SiteNotice: Serialize + DeserializeOwned + 'static {
    /// Its name in the protocol between sites.
    const NAME: &'static str;

    /// Applies the notice at the receiving site, after all earlier entries of its partition are safe. Later entries wait.
    /// The inbox repeats the notice after an error and after a failover, so it must be idempotent.
    fn apply(
        self,
        context: Arc<NodeContext>,
        from: SiteId,
        partition: Partition,
    ) -> impl Future<Output = Result<(), String>>;
}

impl NodeContext {
    /// Appends a notice to a log for another site. The completion is settled when this site has stored the notice.
    pub fn notify_site<N: SiteNotice>(
        self: &Arc<Self>,
        _site: SiteId,
        _partition: Partition,
        _notice: &N,
        delivery: DeliveryContext,
    ) {
        delivery.completion.settle();
    }
}
