//! A mass removal waits for an administrator, because a wrong filter or a lost
//! permission looks the same.
//!
//! The records mark the removals that wait. So later removals are judged by their own number, and
//! single ones continue.

use std::collections::BTreeSet;

use muster_ldap::Settings;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::accounts::mirror::{HOLD, SYNC_STATE};
use muster_proto::sasl::ExternalState;
use muster_proto::store::{Codec, StoreError};

use crate::pass::Pass;
use crate::{Error, Hold, Node};

/// The field with the id of the hold that an administrator has confirmed.
const CONFIRMED: &str = "confirmed";
/// So many removals never wait. Twice as many wait only if they concern more than
/// half of the users.
const FEW: usize = 2;
/// The accounts and the groups that a report names.
const EXAMPLES_MAX: usize = 10;

/// Lets the next pass carry out the mass removal with this [`Hold::id`]. Another id has no effect.
///
/// # Errors
/// The store failed.
pub async fn confirm(
    host: &impl AccountEnvironment,
    domain: &str,
    id: u32,
) -> Result<(), StoreError> {
    host.write(vec![
        SYNC_STATE.with(Codec::JSON).set(domain, CONFIRMED, &id),
    ])
    .await
}

/// The stored hold, with its id and its start, and whether it is confirmed.
pub(crate) async fn read(
    host: &impl AccountEnvironment,
    domain: &str,
) -> Result<(Option<Hold>, bool), StoreError> {
    let hold: Option<Hold> = SYNC_STATE
        .with(Codec::JSON)
        .get(domain, HOLD)
        .read(host)
        .await?;
    let confirmed: Option<u32> = SYNC_STATE
        .with(Codec::JSON)
        .get(domain, CONFIRMED)
        .read(host)
        .await?;
    let is_confirmed = hold.as_ref().is_some_and(|hold| Some(hold.id) == confirmed);
    Ok((hold, is_confirmed))
}

/// Whether the removal of `count` of `total` users is a mass removal.
pub(crate) fn is_mass(count: usize, total: usize, settings: &Settings) -> bool {
    let percent_max = if count > 2 * FEW {
        settings.removals_percent_max
    } else {
        settings.removals_percent_max.max(50)
    };
    count > FEW && (count > settings.removals_max || count * 100 > total.max(count) * percent_max)
}

/// The removals that a pass carries out.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    /// Those that no earlier pass has found.
    pub(crate) new: bool,
    /// Those that wait.
    pub(crate) held: bool,
}

impl<N: Node> Pass<'_, N> {
    /// Decides about the removals of so many users. An empty result removes nobody
    /// without a confirmation.
    ///
    /// If new removals must wait, the hold gets another id. So an earlier confirmation
    /// does not cover them.
    pub(crate) async fn release(
        &mut self,
        new: usize,
        held: usize,
        is_empty: bool,
    ) -> Result<Release, Error> {
        let total = self.records.count(ExternalState::Active);
        let passes = |count| !is_empty && !is_mass(count, total, self.settings);
        let release = Release {
            new: passes(new),
            held: self.is_confirmed || passes(new + held),
        };
        if new > 0 && !release.new {
            let since = self
                .hold
                .as_ref()
                .map_or(self.reading.at, |hold| hold.since);
            let hold = Hold {
                id: self.host.random() as u32,
                since,
                ..Hold::default()
            };
            self.write(vec![SYNC_STATE.with(Codec::JSON).set(
                self.domain,
                HOLD,
                &hold,
            )])
            .await?;
            (self.hold, self.is_confirmed) = (Some(hold), false);
            tracing::warn!(
                domain = self.domain,
                users = new,
                "a mass removal waits for `muster directory confirm`"
            );
        }
        Ok(release)
    }

    /// Reports the removals that wait. Without any, the hold ends.
    pub(crate) async fn finish_hold(&mut self) -> Result<(), Error> {
        let Some(hold) = self.hold.clone() else {
            return Ok(());
        };
        let users = self
            .records
            .users
            .iter()
            .filter(|(_, record)| record.is_held);
        let users: BTreeSet<_> = users.map(|(address, _)| address.as_str()).collect();
        let groups = self
            .records
            .groups
            .values()
            .filter(|record| !record.held.is_empty());
        let members = groups
            .clone()
            .flat_map(|record| &record.held)
            .collect::<BTreeSet<_>>()
            .len();
        if users.is_empty() && members == 0 {
            return self.write(vec![SYNC_STATE.clear(self.domain)]).await;
        }
        let groups = groups
            .take(EXAMPLES_MAX)
            .map(|record| format!("group {}", record.id));
        let examples = users
            .iter()
            .take(EXAMPLES_MAX)
            .map(|address| (*address).to_owned())
            .chain(groups)
            .collect();
        self.report.hold = (!self.is_confirmed).then_some(Hold {
            users: users.len(),
            members,
            examples,
            ..hold
        });
        Ok(())
    }
}
