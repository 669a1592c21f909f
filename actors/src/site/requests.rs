//! Requests to another site. They are not stored: during a cut they fail at once.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use muster_proto::site::SiteId;
use serde_json::Value;

use super::SiteError;
use crate::context::NodeContext;
use crate::requests::{Request, RequestError};

impl NodeContext {
    /// Asks a site, which can be this one. The request and its response can each have 16 MiB.
    ///
    /// # Errors
    /// See [`SiteError`].
    pub async fn ask_site<R: Request>(
        self: &Arc<Self>,
        site: SiteId,
        request: R,
    ) -> Result<R::Response, SiteError> {
        const { assert!(R::SENDERS.is_some(), "only nodes may send this request") };
        if site == self.options.sites.me() {
            return self
                .requests
                .answer_here(request)
                .await
                .map_err(|error| SiteError::Failed(error.to_string()));
        }
        let invalid = |error: serde_json::Error| SiteError::Failed(format!("{}: {error}", R::NAME));
        let request = serde_json::to_value(request).map_err(invalid)?;
        serde_json::from_value(self.exchange(site, R::NAME, request, R::TIME_MAX).await?).map_err(invalid)
    }

    /// The work that answers a request of another site, if that site may send it. `None`: sites have no such request.
    pub(super) fn answer_site(
        self: &Arc<Self>,
        from: SiteId,
        name: String,
        body: Value,
    ) -> Option<LocalBoxFuture<'static, Result<Value, String>>> {
        let (context, request) = (self.clone(), self.requests.decode_from_site(&name, body));
        if matches!(request, Err(RequestError::Unknown(_))) {
            return None;
        }
        Some(Box::pin(async move {
            let request = request.map_err(|error| error.to_string())?;
            context.check_sender(from, &name, request.senders()).await?;
            request.answer(from).await
        }))
    }
}
