//! Applies the notices of an inbox. A notice that cannot be read, or is always rejected,
//! is set aside. A notice that waits for a node, a lock, another site or the store is
//! repeated without a limit.
//!
//! An inbox stores a random token before its first notice, and after each failure. The writes of a
//! notice require that token. So the store refuses the late write of an earlier inbox or attempt.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use muster_actors::extension::DeliveryContext;
use muster_backoff::Backoff;
use muster_proto::site::entry::Content;
use muster_proto::site::{Partition, SiteId, inbox};
use muster_proto::store::{StoreError, Write};
use serde_json::Value;
use tokio::time::sleep;

use super::{InboxTask, Inboxes};
use crate::error::HomeError;
use crate::fence::store_token;
use crate::homes::Homes;
use crate::logs::SiteNotice;

// queue: Notices of another site that fail | one for each inbox | FIFO | {RETRY}, without jitter | The notice is set aside after {FAILURES_MAX} rejections in a row.

/// The pauses before a failed notice is repeated.
const RETRY: Backoff = Backoff::millis(100, 10_000);
/// A notice is set aside after this number of rejections in a row.
const FAILURES_MAX: u32 = 20;

/// See [`SiteNotice::apply`].
type NoticeWork = LocalBoxFuture<'static, Result<(), HomeError>>;
/// Decodes a notice, and returns the work that applies it.
type Apply = dyn Fn(Arc<Homes>, SiteId, Partition, Write, Value) -> serde_json::Result<NoticeWork>
    + Send
    + Sync;
/// Decodes a notice, and calls [`SiteNotice::refuse`].
type Refuse = dyn Fn(Value, &DeliveryContext) + Send + Sync;

/// A [`SiteNotice`] without its type.
pub(crate) struct NoticeHandler {
    pub(crate) name: &'static str,
    pub(crate) apply: Box<Apply>,
    refuse: Box<Refuse>,
}

impl NoticeHandler {
    /// The handler of a type of notice. It checks the sender before it applies a notice.
    pub(crate) fn of<N: SiteNotice>(state: &Arc<N::State>) -> Self {
        let decode = |json| jid::untrusted(|| serde_json::from_value::<N>(json));
        let (applying, refusing) = (state.clone(), state.clone());

        Self {
            name: N::NAME,
            apply: Box::new(move |homes, from, partition, fence, json| {
                let notice = decode(json)?;
                let state = applying.clone();
                Ok(Box::pin(async move {
                    match homes.check_sender(from, N::NAME, notice.senders()).await {
                        Ok(()) => notice.apply(state, from, partition, fence).await,
                        // The audit log has the refusal, and later entries must not wait.
                        Err(_) => Ok(()),
                    }
                }))
            }),
            refuse: Box::new(move |json, delivery| {
                if let Ok(notice) = decode(json) {
                    notice.refuse(&refusing, delivery);
                }
            }),
        }
    }
}

impl Inboxes {
    /// `None`: this version does not know the notice.
    pub(crate) fn notice_handler(&self, name: &str) -> Option<&NoticeHandler> {
        self.notices.iter().find(|handler| handler.name == name)
    }
}

/// Why an attempt to apply a notice has failed.
#[derive(Debug, thiserror::Error)]
enum NoticeError {
    #[error(transparent)]
    Home(HomeError),
    #[error("the notice has caused a panic")]
    Panic,
}

impl NoticeError {
    /// Whether the notice itself can be the cause, so that no wait helps.
    fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Panic
                | Self::Home(HomeError::Store(
                    StoreError::Failed(_) | StoreError::Damaged(_)
                ))
        )
    }
}

/// The failures of one notice.
#[derive(Default)]
struct Failures {
    all: u32,
    /// The rejections since the last other failure.
    in_a_row: u32,
}

impl Failures {
    /// Counts a failure, and returns the pause before the next attempt. `None`: the notice
    /// must be set aside.
    fn count(&mut self, error: &NoticeError, is_node_healthy: bool) -> Option<Duration> {
        let is_rejected = is_node_healthy && error.is_rejection();
        let pause = RETRY.limit(self.all);

        self.all = self.all.saturating_add(1);
        self.in_a_row = if is_rejected { self.in_a_row + 1 } else { 0 };
        (self.in_a_row < FAILURES_MAX).then_some(pause)
    }
}

impl InboxTask {
    /// Applies the notice in the entry of that number, or sets it aside.
    pub(super) async fn handle_notice(
        &self,
        number: u64,
        name: String,
        notice: Value,
        delivery: &DeliveryContext,
    ) -> io::Result<()> {
        let handler = self.inboxes.notice_handler(&name);
        if let Some(handler) = handler
            && self.apply_notice(handler, &name, &notice).await?
        {
            return Ok(());
        }

        // A store that rejects all writes also rejects this one. Then the next connection
        // repeats the notice.
        let content = Content::Notice {
            name,
            notice: notice.clone(),
        }
        .encode();
        self.set_aside(number, content.as_bytes()).await?;

        if let Some(handler) = handler {
            (handler.refuse)(notice, delivery);
        }
        Ok(())
    }

    /// Repeats a notice until it succeeds. Returns `false` if this version cannot read it, or if it
    /// is always rejected.
    async fn apply_notice(
        &self,
        handler: &NoticeHandler,
        name: &str,
        notice: &Value,
    ) -> io::Result<bool> {
        let mut failures = Failures::default();
        let site = self.inboxes.logs.site_label(self.site);
        let outage = muster_metrics::Outage::of("site notices", &site);

        loop {
            let fence = self.take_fence().await;
            // A successor closes this inbox before it stores its token. So only the newest inbox
            // uses the newest token.
            self.check_open()?;
            let attempt = match fence {
                Ok(fence) => self.attempt_notice(handler, notice, fence).await,
                Err(error) => Err(NoticeError::Home(error.into())),
            };

            let error = match attempt {
                Ok(is_readable) => {
                    if let Some(seconds) = outage.ends() {
                        tracing::info!(
                            site,
                            seconds,
                            "changes from another site are applied again"
                        );
                    }
                    return Ok(is_readable);
                }
                Err(error) => error,
            };

            if !self.inboxes.store_outage.is_ongoing() && outage.begins() {
                tracing::warn!(site, name, %error, "a change from another site cannot be applied; later messages wait for it");
            }

            let is_node_healthy = !self.must_pause() && !self.inboxes.store_outage.is_recent();
            let Some(pause) = failures.count(&error, is_node_healthy) else {
                return Ok(false);
            };
            sleep(pause).await;
            self.check_open()?;
        }
    }

    /// Applies a notice once. Returns `false` if this version cannot read it.
    async fn attempt_notice(
        &self,
        handler: &NoticeHandler,
        notice: &Value,
        fence: Write,
    ) -> Result<bool, NoticeError> {
        let work = (handler.apply)(
            self.inboxes.homes.clone(),
            self.site,
            self.partition,
            fence.clone(),
            notice.clone(),
        );
        let Ok(work) = work else { return Ok(false) };

        let applied = AssertUnwindSafe(work)
            .catch_unwind()
            .await
            .map_err(|_| NoticeError::Panic)?;
        applied.map_err(NoticeError::Home)?;

        *self.handle.notice_fence.lock() = Some(fence);
        Ok(true)
    }

    /// Takes the fence of the previous notice, or stores a new token.
    async fn take_fence(&self) -> Result<Write, StoreError> {
        let previous = self.handle.notice_fence.lock().take();
        if let Some(fence) = previous {
            return Ok(fence);
        }

        let name = format!("notices@{}", inbox::owner(self.site, self.partition));
        store_token(&*self.inboxes.storage, &name).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rejections_set_a_notice_aside() {
        let rejected =
            NoticeError::Home(HomeError::Store(StoreError::Failed("a constraint".into())));
        let unavailable = NoticeError::Home(HomeError::Store(StoreError::Unavailable(
            "no connection".into(),
        )));
        let busy = NoticeError::Home(HomeError::Busy("a slow node".into()));
        let pauses = |failures: &mut Failures, error, is_node_healthy| -> Vec<Duration> {
            std::iter::from_fn(|| failures.count(error, is_node_healthy))
                .take(100)
                .collect()
        };
        let total: Duration = pauses(&mut Failures::default(), &rejected, true)
            .into_iter()
            .sum();
        assert!((120..150).contains(&total.as_secs()), "{total:?}");
        assert_eq!(
            pauses(&mut Failures::default(), &NoticeError::Panic, true).len(),
            FAILURES_MAX as usize - 1
        );
        for (error, is_node_healthy) in [(&unavailable, true), (&busy, true), (&rejected, false)] {
            let mut failures = Failures {
                all: FAILURES_MAX - 1,
                in_a_row: FAILURES_MAX - 1,
            };
            assert_eq!(pauses(&mut failures, error, is_node_healthy).len(), 100);
            assert_eq!(
                pauses(&mut failures, &rejected, true).len(),
                FAILURES_MAX as usize - 1
            );
        }
    }
}
