//! Follows the accepted date, and runs the daily passes of [`sweep`]. The owner of a domain's name
//! on the ring keeps the position, and all nodes do the work.

use std::time::Duration;

use muster_actors::tasks::{Next, Singleton};
use muster_actors::{AccountService, System, local_clocks};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::archive::sweep;
use muster_proto::domains::DomainState;
use muster_proto::options::{Domain, Options};
use muster_proto::store::{Store, StoreError};

/// The pause before the first round, so that clients log in first.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
/// A new owner continues an interrupted pass within the interval.
const TASK: Singleton = Singleton {
    name: "retention",
    interval: Duration::from_secs(600),
    takes_turns: true,
};

/// How often a node reads the accepted date.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);
/// A smaller difference from the accepted date is normal after an upgrade or a night without power.
const WARNING_DIFFERENCE: Duration = Duration::from_hours(48);

/// Reads the accepted date before the node gets any work. Nothing expires until that has succeeded.
pub async fn prepare(store: &(impl Store + ?Sized), options: &Options) {
    let clock = &options.retention_clock;
    clock.pause();
    // The task repeats this at once, and reports a failure.
    let _ = clock.synchronize(store, options, local_clocks()).await;
}

/// The elapsed time comes from this machine. The cluster time would not do, because the start after
/// an orderly stop advances it by the date.
fn follow_date(system: System) {
    let mut has_warned = false;
    let tasks = system.tasks().clone();
    tasks.every("wall-clock", CLOCK_INTERVAL, async move || {
        let options = system.options();
        let clock = &options.retention_clock;
        let difference = clock.synchronize(&*system.storage(), &options, local_clocks()).await?;

        let differs = difference > WARNING_DIFFERENCE;
        if differs && !has_warned {
            tracing::warn!(
                hours = difference.as_secs() / 3_600,
                "the clock differs from the date that the store has accepted, so old data is deleted by the \
                 earlier of the two; correct the clock, unless the server was stopped for that long"
            );
        }
        has_warned = differs;
        Ok(Next::Interval)
    });
}

/// Runs the passes as long as the node runs.
pub fn start(system: System) {
    follow_date(system.clone());

    let domains = |system: &System| {
        system
            .options()
            .domains
            .iter()
            .filter(|it| sweep::is_needed(&system.options(), &it.name))
            .map(|domain| domain.name.clone())
            .collect()
    };
    system.tasks().clone().serve(TASK.name, async move || {
        tokio::time::sleep(FIRST_PAUSE).await;
        system.on_owner_of_each(TASK, domains, |system, name| {
            async move || Ok(step(&system.accounts(), &name).await?)
        });
    });
}

/// Gives one step to each host of an active domain.
async fn step(host: &AccountService, name: &str) -> Result<Next, StoreError> {
    let domain = host
        .options()
        .domain(name)
        .filter(|it| it.state == DomainState::Active);
    let Some(domain) = domain.map(|domain| Domain::clone(&domain)) else {
        return Ok(Next::End);
    };
    let mut results = Vec::new();
    for named in domain.hosts() {
        results.push(host.paced(host.sweep_step(named)).await);
    }
    // A failing host does not delay the others.
    if results.contains(&Ok(true)) {
        return Ok(Next::After(Duration::ZERO));
    }
    results
        .into_iter()
        .find_map(Result::err)
        .map_or(Ok(Next::End), Err)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_actors::storage::Memory;

    use super::*;

    #[tokio::test]
    async fn only_an_active_domain_gets_a_pass() {
        for state in [
            DomainState::Active,
            DomainState::Suspended,
            DomainState::Removing,
        ] {
            let options = Options::default();
            let name = "a.test";
            options.domains.apply([(
                name.to_owned(),
                Some(Domain {
                    name: name.into(),
                    state,
                    ..Domain::default()
                }),
            )]);
            let host = AccountService::of_store(Arc::new(Memory::default()), options, None);
            assert_eq!(step(&host, name).await, Ok(Next::End));
            let progress = sweep::ARCHIVE_SWEEP.get(name).read(&host).await.unwrap();
            assert_eq!(progress.is_some(), state == DomainState::Active);
        }
    }
}
