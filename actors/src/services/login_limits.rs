//! Applies the [limits for failed logins](crate::overload::failed_logins), with the familiar
//! addresses that the store has.
//!
//! A login reads the store only if a limit blocks it. A background task stores the addresses of
//! successful logins.
//!
//! Most limits spare familiar addresses, so an attacker cannot lock the user out.
//!
//! A limit is a bucket of tokens. A running attempt reserves a token, because it can still fail.
//! `source` is the client's IP network, and `secret` says what is tested, such as the password of
//! an account.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jid::BareJid;
use muster_proto::accounts::familiar_addresses::{self, FAMILIAR_ADDRESSES};
use muster_proto::store::StoreError;
use tokio::time::{Instant, sleep};

use crate::context::NodeContext;
use crate::overload::address_limits::AddressLimit;
use crate::overload::failed_logins::{Attempt, Blocked, LoginSource, Secret};
use crate::overload::planned::pause_after;
use crate::runtime::clock::now;
use crate::runtime::metrics::{count_dropped, muster_logins_throttled_total};

// queue: Logins at a limit for failed logins | {DELAY_MAX} for a token; {UNDECIDED_TIME_MAX} for running attempts | none | every {RETRY_PAUSE} | The login gets `temporary-auth-failure`.

/// The longest wait for a token of the address.
const DELAY_MAX: Duration = Duration::from_secs(8);
/// The longest wait for the results of running attempts.
const UNDECIDED_TIME_MAX: Duration = Duration::from_secs(30);
/// The shortest pause of an attempt that waits.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The number of addresses that are stored at once. A larger burst would delay the
/// users of a slow node.
const STORED_AT_ONCE: usize = 8;
/// From this utilization of the node on, the addresses are stored at the lowest
/// speed of planned work.
const UTILIZATION_MAX: f64 = 0.5;
/// The pause after the store has failed.
const STORE_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Too many attempts have failed, so the secret must not be tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyFailures;

/// Waits until a secret may be tested. A caller that gives up leaves no trace in the counters.
///
/// # Errors
/// Too many attempts have failed.
pub(crate) async fn attempt(
    context: &NodeContext,
    source: LoginSource,
    secret: &Secret,
) -> Result<Attempt, TooManyFailures> {
    let logins = &context.overload.failed_logins;
    let began = Instant::now();
    let mut may_be_familiar = true;

    loop {
        let blocked = match logins.try_attempt(source, secret) {
            Ok(attempt) => return Ok(attempt),
            Err(blocked) => blocked,
        };

        // The limit of one account at one address applies to familiar addresses too.
        let spares_familiar = blocked != Blocked::Refused(AddressLimit::FailuresPerAccountMax);
        // The node may not know yet that the address is familiar. So a blocked attempt asks the
        // store, at most once, and tries again.
        if let Secret::Password(account) = secret
            && spares_familiar
            && std::mem::take(&mut may_be_familiar)
            && !logins.is_familiar(source, account)
        {
            if is_stored(context, source, account).await {
                logins.add_familiar(source, account);
            }
            continue;
        }

        // This lists the address for operators. The attempt then waits if running attempts can
        // still succeed, or if the limit allows another one soon.
        logins.note_blocked(source, secret, blocked);
        match blocked {
            Blocked::Undecided if began.elapsed() < UNDECIDED_TIME_MAX => sleep(RETRY_PAUSE).await,
            Blocked::Delayed(wait) if began.elapsed() + wait <= DELAY_MAX => {
                sleep(wait.max(RETRY_PAUSE)).await
            }
            _ => {
                muster_logins_throttled_total().increment(1);
                return Err(TooManyFailures);
            }
        }
    }
}

/// Starts the task that stores the addresses of logins. It takes a tenth of the time
/// while the node is busy.
pub(crate) fn start(context: &Arc<NodeContext>) {
    let node = context.clone();
    context.tasks.serve("familiar-addresses", async move || {
        loop {
            let mut logins = node
                .overload
                .failed_logins
                .next_unstored(STORED_AT_ONCE)
                .await;
            let began = Instant::now();

            loop {
                let results = join_all(
                    logins
                        .iter()
                        .map(|(source, account)| store(&node, *source, account)),
                )
                .await;
                let mut results = results.into_iter();
                // Only the logins for which the store was unavailable are tried again.
                logins.retain(|_| match results.next() {
                    Some(Err(StoreError::Unavailable(_))) => true,
                    Some(Err(error)) => {
                        count_dropped("familiar_address");
                        tracing::debug!(%error, "the address of a login was not stored");
                        false
                    }
                    Some(Ok(())) | None => false,
                });
                if logins.is_empty() {
                    break;
                }
                sleep(STORE_RETRY_PAUSE).await;
            }

            // A storm of logins leaves a long queue. Work that slows down only for waiting users
            // would keep them waiting. So a busy node assumes the highest delay, for which
            // `pause_after` gives nine times the duration of the work.
            let is_busy = node.overload.load.utilization() >= UTILIZATION_MAX;
            let delay = if is_busy {
                Duration::MAX
            } else {
                node.overload.users_delay(&*node.storage)
            };
            sleep(pause_after(began.elapsed(), delay)).await;
        }
    });
}

fn field(context: &NodeContext, source: LoginSource, account: &BareJid) -> String {
    familiar_addresses::field(
        account,
        source,
        &context.options.load().sasl_secret.current(),
    )
}

/// Whether the store has a recent login of the account from there. Without the store, the
/// address is unfamiliar.
async fn is_stored(context: &NodeContext, source: LoginSource, account: &BareJid) -> bool {
    let stored = FAMILIAR_ADDRESSES
        .get(account, &field(context, source, account))
        .read(&*context.storage)
        .await;
    stored
        .ok()
        .flatten()
        .is_some_and(|at| familiar_addresses::is_valid(at, now()))
}

/// Stores that the account has logged in from there.
async fn store(
    context: &NodeContext,
    source: LoginSource,
    account: &BareJid,
) -> Result<(), StoreError> {
    let stored = FAMILIAR_ADDRESSES
        .all(account)
        .read(&*context.storage)
        .await?;
    let writes =
        familiar_addresses::writes(account, &field(context, source, account), stored, now());
    if writes.is_empty() {
        return Ok(());
    }

    // The account can have been removed, or have moved to another site, since its login.
    context.providers.write_if_stored(account, writes).await
}
