//! Applies the notices of an inbox. Later entries wait for a notice that fails. Only an unreadable notice is set aside.

use std::io;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use muster_backoff::Backoff;
use muster_cluster::simulation;
use muster_proto::site::entry::Content;
use serde_json::Value;
use tokio::time::sleep;

use super::InboxTask;
use crate::handlers::{NOTICES, NoticeHandler};
use crate::homes::HomeError;

// queue: Notices of another site that fail | one for each inbox | FIFO | {RETRY} | Later entries of its partition wait.

/// The pauses before a failed notice is repeated.
const RETRY: Backoff = Backoff::millis(100, 10_000);

impl InboxTask {
    /// Applies the notice in the entry of that number, or sets it aside.
    pub(super) async fn handle_notice(&self, number: u64, name: String, notice: Value) -> io::Result<()> {
        let handler = NOTICES.iter().find(|(known, _)| *known == name).map(|(_, handler)| *handler);
        if let Some(handler) = handler
            && self.apply_notice(handler, &name, &notice).await?
        {
            return Ok(());
        }
        // A store that rejects all writes also rejects this one. Then the next connection repeats the notice.
        self.set_aside(number, Content::Notice { name, notice }.encode().as_bytes()).await
    }

    /// Repeats a notice until it succeeds. Returns `false` if this version cannot read it.
    async fn apply_notice(&self, handler: NoticeHandler, name: &str, notice: &Value) -> io::Result<bool> {
        let mut failures = 0;
        let site = self.local.logs.site_label(self.site);
        let outage = muster_metrics::Outage::of("site notices", &site);
        loop {
            let Ok(work) = handler(self.local.clone(), self.site, self.partition, notice.clone()) else {
                return Ok(false);
            };
            let error = match AssertUnwindSafe(work).catch_unwind().await {
                Ok(Ok(())) => {
                    if let Some(seconds) = outage.ends() {
                        tracing::info!(site, seconds, "changes from another site are applied again");
                    }
                    return Ok(true);
                }
                Ok(Err(error)) => error,
                Err(_) => HomeError::Busy("The notice has caused a panic.".into()),
            };
            if !self.local.store_outage.is_ongoing() && outage.begins() {
                tracing::warn!(site, name, %error, "a change from another site cannot be applied; later messages wait for it");
            }

            sleep(RETRY.pause(failures, simulation::random())).await;
            failures = failures.saturating_add(1);
            self.check_open()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use muster_proto::site::{Partition, SiteId};
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn a_notice_is_repeated_until_it_succeeds() {
        static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
        let handler: NoticeHandler = |_, _, _, _| {
            let succeeds = ATTEMPTS.fetch_add(1, Ordering::Relaxed) == 100;
            let outcome = succeeds.then_some(()).ok_or(HomeError::Busy(String::new()));
            Ok(Box::pin(std::future::ready(outcome)))
        };

        actix_rt::System::new().block_on(async {
            let local = crate::testing::node().await;
            let task = InboxTask {
                incarnation: local.membership.me(),
                local,
                site: SiteId(1),
                partition: Partition(0),
                handle: Arc::default(),
                began: Instant::now(),
            };
            tokio::time::pause();

            assert!(task.apply_notice(handler, "slow", &Value::Null).await.unwrap());
        });
    }
}
