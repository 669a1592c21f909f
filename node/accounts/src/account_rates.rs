//! Rate limits for rare operations on one account. The store has their counters, so a limit holds
//! for all nodes together.

use std::time::Duration;

use jid::BareJid;
use muster_actors::AccountService;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::store::{Document, StoreError, table};
use muster_proto::token_bucket::{Rate, TokenBucket};
use serde::{Deserialize, Serialize};

table! {
    /// The recent exports that a user has begun on the account page.
    EXPORTS: Document<Counter> = "own-exports", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, backup: false;
    /// The recent password links that were sent to a user.
    SENT_LINKS: Document<Counter> = "sent-password-links", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, backup: false;
}

/// The exports of one account: six at once, and then one in four hours.
const EXPORT_RATE: Rate = Rate {
    tokens: 6,
    period: Duration::from_secs(24 * 3_600),
};
/// The links that are sent to one user: six at once, and then one in ten minutes.
const LINK_RATE: Rate = Rate {
    tokens: 6,
    period: Duration::from_secs(3_600),
};

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    /// Its time is the date, because the record outlasts the cluster time.
    bucket: TokenBucket,
    /// A random number of the last request. Without it, simultaneous requests would store equal
    /// values, and count once.
    claim: u64,
}

/// Counts an export of an account. Returns `false` if the account is at its limit.
///
/// # Errors
/// The store has failed.
pub async fn count_export(host: &AccountService, account: &BareJid) -> Result<bool, StoreError> {
    count(host, account, EXPORTS, &EXPORT_RATE).await
}

/// Counts a password link that is sent to the user of an account. Returns `false` if the
/// account is at its limit.
///
/// # Errors
/// The store has failed.
pub async fn count_sent_link(host: &AccountService, account: &BareJid) -> Result<bool, StoreError> {
    count(host, account, SENT_LINKS, &LINK_RATE).await
}

async fn count(
    host: &AccountService,
    account: &BareJid,
    counters: Document<Counter>,
    rate: &Rate,
) -> Result<bool, StoreError> {
    let now = Duration::from_millis(host.now().0);
    let claim = host.random();
    let take = |old: Option<&Counter>| {
        let mut bucket = old.map(|old| old.bucket).unwrap_or_default();
        Ok::<_, StoreError>(
            bucket
                .take(1, rate, now)
                .then_some(Counter { bucket, claim }),
        )
    };

    let stored = counters.update(host, account.as_str(), take).await?;
    Ok(stored.is_some_and(|stored| stored.claim == claim))
}
