//! Reports the links to other sites.

use muster_fleet::sites::status;
use muster_sites::LinkState;

use super::{Check, Run, Severity};

pub(super) async fn check(run: &Run<'_>) {
    let Some((system, table)) = run
        .system
        .and_then(|system| Some((system, system.options().sites.table()?)))
    else {
        return;
    };
    for (id, link) in status::links(system).await {
        let Some(site) = table.get(id).filter(|site| !site.is_removed) else {
            continue;
        };
        let name = &site.name;
        let reason = link.reason.unwrap_or_default();
        let (what, fix) = match link.state {
            _ if id == table.me => (
                format!("Other sites cannot connect: {reason}."),
                "The node tries again each second.",
            ),
            LinkState::Up => {
                let millis = link.round_trip.unwrap_or_default().as_millis();
                run.pass(
                    Check::Sites,
                    format!("All nodes reach the site {name}, with a round trip of {millis} ms."),
                );
                continue;
            }
            LinkState::Down => (
                format!("The link to the site {name} is down: {reason}."),
                "Check that its nodes run, its addresses in `muster site status`, and the firewalls.",
            ),
            LinkState::Refused => (
                format!("The link to the site {name} is refused: {reason}."),
                "See \"Refused links\" in docs/sites.md.",
            ),
        };
        run.add(Check::Sites, Severity::Error, what, fix);
    }
}
