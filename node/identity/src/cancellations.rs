//! Disables the accounts of customers whom the account service no longer has.
//!
//! For each domain, the owner of the domain's name on the ring asks the service about one account
//! after the other. After its death the next owner begins a new pass.

use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_actors::tasks::{Next, Singleton, report_progress};
use muster_actors::{AccountService, AccountSource, System};
use muster_metrics::Outage;
use muster_proto::accounts::{AccountEnvironment, AccountError, Operation, Outcome, mirror};
use muster_proto::audit;
use muster_proto::sasl::Refusal;
use muster_proto::store::FieldRange;

const TASK: Singleton = Singleton {
    name: "cancellations",
    interval: Duration::from_secs(1),
    takes_turns: false,
};
/// The number of accounts that are listed at once.
const PAGE_SIZE: usize = 1_000;
/// A pass disables this many accounts, or a tenth of the enabled ones if that is more. More suggest
/// a fault of the service.
const CANCELLATIONS_MAX: usize = 10;
/// The report of [`Pass::Held`].
const HELD: &str = "the account service denies too many customers, so none was disabled";

/// The result of a pass in which the service has answered.
enum Pass {
    /// The cancelled customers are disabled, or the domain is no longer active.
    Complete,
    /// The service has denied more customers than a pass may disable.
    Held,
}

muster_metrics::declare! {
    Counter muster_cancellations_held_total():
        "Checks in which the account service denied too many customers, so that none was disabled.";
}

/// Checks the domains of this node as long as it runs.
pub fn start(system: &System) {
    let domains = |system: &System| {
        let all = system.options().domains.iter();
        let active = all.filter(|it| it.provider.has_sources && it.unavailability().is_none());
        active
            .map(|it| it.name.clone())
            .filter(|name| checked_source(system, name).is_some())
            .collect()
    };
    system.on_owner_of_each(TASK, domains, |system, domain| {
        let outage = Outage::of("cancellations", &domain);
        async move || {
            let Some((pause, source)) = checked_source(&system, &domain) else {
                return Ok(Next::End);
            };
            let checked = check(&system.accounts(), &domain, &*source).await;
            log_outcome(&outage, &domain, checked.as_ref().err());

            let failure = match checked {
                Ok(Pass::Complete) => return Ok(Next::After(pause)),
                Ok(Pass::Held) => HELD.into(),
                Err(refusal) => refusal.reason,
            };
            // A pass asks about every customer, so a failure does not shorten the pause.
            Ok(Next::Retry(pause, format!("{domain}: {failure}")))
        }
    });
}

/// Logs the first failed pass, and the next one that reaches its end.
fn log_outcome(outage: &Outage, domain: &str, refusal: Option<&Refusal>) {
    if let Some(Refusal { reason, .. }) = refusal {
        if outage.begins() {
            tracing::warn!(domain, %reason, "the check for cancelled customers failed and will be repeated");
        }
    } else if let Some(seconds) = outage.ends() {
        tracing::info!(
            domain,
            seconds,
            "the check for cancelled customers works again"
        );
    }
}

/// The source of a domain that wants checks, and the pause between them.
fn checked_source(system: &System, domain: &str) -> Option<(Duration, Arc<dyn AccountSource>)> {
    system
        .providers()
        .sources(domain)
        .into_iter()
        .find_map(|source| Some((source.check_interval()?, source)))
}

/// One pass. Any error ends it before it has disabled an account.
async fn check(
    host: &AccountService,
    domain: &str,
    source: &dyn AccountSource,
) -> Result<Pass, Refusal> {
    let mut enabled = 0;
    let mut cancelled = Vec::new();
    let mut range = FieldRange {
        limit: PAGE_SIZE,
        ..FieldRange::default()
    };
    while let Some(page) = host.providers.next_page(domain, &mut range).await? {
        for address in page {
            if host.options().unavailability(domain).is_some() {
                return Ok(Pass::Complete);
            }
            let found = mirror::read(host, &address)
                .await?
                .filter(|found| !found.disabled);
            report_progress();
            if found
                .and_then(|found| found.external)
                .is_some_and(|known| known.source == source.kind())
            {
                enabled += 1;
                if !source.has_user(&address).await? {
                    cancelled.push(address);
                }
            }
        }
    }
    if cancelled.len() > CANCELLATIONS_MAX.max(enabled / 10) {
        muster_cancellations_held_total().increment(1);
        let cancelled = cancelled.len();
        tracing::error!(domain, cancelled, enabled, "{HELD}");
        return Ok(Pass::Held);
    }
    for address in cancelled {
        // A long pass can be out of date.
        if source.has_user(&address).await? {
            continue;
        }
        let outcome = cancel(host, &address).await;
        report_progress();
        let confirmed = outcome.is_ok();
        audit!(host.options(), None, audit::SERVER, account = %address, confirmed, "disabling of a cancelled customer");
        if let Err(AccountError::Store(error)) = outcome {
            return Err(error.into());
        }
    }
    Ok(Pass::Complete)
}

/// Revokes all access, because the service can give the name to another customer. Then disables the
/// account. The next pass skips a disabled account, so that step comes last.
async fn cancel(host: &AccountService, address: &BareJid) -> Outcome {
    match muster_proto::accounts::run(host, address, Operation::RevokeAccess).await {
        // The store has recorded an unconfirmed revocation.
        Ok(()) | Err(AccountError::Unconfirmed) => {
            muster_proto::accounts::run(host, address, Operation::Disable(None)).await
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use muster_actors::ShareKey;
    use muster_actors::storage::Memory;
    use muster_proto::sasl::{External, Source};

    use super::*;

    /// Denies the customers whose numbers are below its number.
    struct Service(AtomicUsize);

    #[async_trait::async_trait]
    impl AccountSource for Service {
        fn kind(&self) -> Source {
            Source::Http
        }

        async fn authenticate(
            &self,
            _: &BareJid,
            _: &str,
            _: ShareKey,
        ) -> Result<Option<External>, Refusal> {
            Ok(None)
        }

        async fn has_user(&self, address: &BareJid) -> Result<bool, Refusal> {
            Ok(address.node().unwrap().as_str().parse::<usize>().unwrap()
                >= self.0.load(Ordering::Relaxed))
        }
    }

    #[tokio::test]
    async fn few_cancellations_disable_accounts_and_many_disable_none() {
        let host = AccountService::of_store(Arc::new(Memory::default()), Default::default(), None);
        let address = |number: usize| BareJid::new(&format!("{number}@isp.example")).unwrap();
        muster_proto::accounts::run(&host, &address(0), Operation::Create(Box::default()))
            .await
            .unwrap();
        for number in 1..=20 {
            mirror::mirror(&host, &address(number), &External::new(Source::Http, "1"))
                .await
                .unwrap();
        }
        for (denied, expected) in [(99, vec![]), (3, vec![1, 2]), (0, vec![1, 2])] {
            check(&host, "isp.example", &Service(denied.into()))
                .await
                .unwrap();
            let mut disabled = vec![];
            for number in 0..=20 {
                disabled.extend(
                    host.providers
                        .is_disabled(&address(number))
                        .await
                        .unwrap()
                        .then_some(number),
                );
            }
            assert_eq!(disabled, expected);
        }
    }
}
