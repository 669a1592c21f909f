//! Requests to another site. They are not stored: during a cut they fail at once.

use std::sync::Arc;
use std::time::Duration;

use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use serde::{Serialize, de::DeserializeOwned};

use super::SiteError;
use crate::context::NodeContext;

/// A request that any node of another site answers. The request and its response cross the link as JSON.
pub trait SiteRequest: Serialize + DeserializeOwned + 'static {
    /// Its name in the protocol between sites.
    const NAME: &'static str;
    /// The time limit for the response, at most ten minutes. It includes the wait for a connection.
    const TIME_MAX: Duration = Duration::from_secs(10);
    /// The response.
    type Response: Serialize + DeserializeOwned;

    /// The sites that may send this request.
    fn senders(&self) -> Senders<'_>;

    /// Answers the request at the asked site. The asking site gets an error as [`SiteError::Failed`].
    fn answer(
        self,
        context: Arc<NodeContext>,
        from: SiteId,
    ) -> impl Future<Output = Result<Self::Response, String>>;
}

impl NodeContext {
    /// Asks a site, which can be this one. The request and its response can each have 16 MiB.
    ///
    /// # Errors
    /// See [`SiteError`].
    pub async fn ask_site<R: SiteRequest>(
        self: &Arc<Self>,
        site: SiteId,
        request: R,
    ) -> Result<R::Response, SiteError> {
        if site == self.options.sites.me() {
            return request.answer(self.clone(), site).await.map_err(SiteError::Failed);
        }
        let invalid = |error: serde_json::Error| SiteError::Failed(format!("{}: {error}", R::NAME));
        let request = serde_json::to_value(request).map_err(invalid)?;
        serde_json::from_value(self.exchange(site, R::NAME, request, R::TIME_MAX).await?).map_err(invalid)
    }
}
