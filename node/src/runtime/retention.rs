//! Runs the daily passes of [`sweep`]. The owner of a domain's name on the ring runs those of the domain.

use std::time::Duration;

use muster_actors::System;
use muster_proto::archive::sweep;
use muster_proto::domains::DomainState;
use muster_proto::options::Domain;

/// The pause before the first round, so that clients log in first.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
/// The pause between two rounds. A new owner continues an interrupted pass within this time.
const INTERVAL: Duration = Duration::from_secs(600);

/// Runs as long as the node. Each round gives one step to each host in turn, until all passes have ended.
pub(crate) async fn run(system: System) {
    let (options, host) = (system.options(), system.accounts());
    tokio::time::sleep(FIRST_PAUSE).await;
    while sweep::is_needed(options) {
        let mut names = Vec::from_iter(options.domains.iter().map(|domain| domain.name.clone()));
        while !names.is_empty() {
            for name in std::mem::take(&mut names) {
                let domain = options
                    .domain(&name)
                    .filter(|it| it.state == DomainState::Active && system.owns_name(&name));
                let Some(domain) = domain.map(|domain| Domain::clone(&domain)) else { continue };
                let mut continues = false;
                for named in domain.hosts() {
                    match sweep::step(&host, named, async |read| host.providers.read(read).await).await {
                        Ok(has_more) => continues |= has_more,
                        Err(error) => {
                            tracing::info!(domain = name, %error, "the check of archives will be continued")
                        }
                    }
                }
                names.extend(continues.then_some(name));
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
