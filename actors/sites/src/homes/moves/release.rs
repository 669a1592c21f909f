//! Releases the [movers](muster_proto::site::homes::movers) of ended moves, so that they cannot
//! forge stanzas of these addresses.
//!
//! Each node asks each mover whether it has passed on all stanzas. A branch could withhold that
//! answer, so the wait has a limit. A later stanza returns to its sender with an error.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::tasks::Next;
use muster_proto::site::SiteId;
use muster_proto::site::homes::movers::{MoveEnd, site_bit};
use muster_proto::site::trust::Senders;
use serde::{Deserialize, Serialize};

use crate::homes::Homes;
use crate::homes::records::NodeRequest;

/// The pause between two rounds of requests.
const INTERVAL: Duration = Duration::from_secs(10);
/// A mover is released after this number of rounds without its confirmation: two hours. The rounds
/// of a cut do not count.
const ROUNDS_MAX: usize = 720;

/// For each site, the last end of a move at each round that the site has not confirmed.
type Waits = BTreeMap<SiteId, VecDeque<MoveEnd>>;

/// Asks a site whether the asking one has all stanzas that moves have left there.
#[derive(Serialize, Deserialize)]
pub(crate) struct FinishMoves {}

impl Request for FinishMoves {
    const NAME: &'static str = "finish-moves";
    const TIME_MAX: Duration = Duration::from_secs(10);
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::All);
    type State = Homes;
    type Response = bool;

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<bool, String> {
        let request = NodeRequest::FinishMoves(from);
        Ok(homes.is_free_of_moves() && homes.ask_all_nodes(&request).await.is_ok())
    }
}

/// Releases movers while the node runs.
pub(in crate::homes) fn start(homes: Arc<Homes>) {
    let mut waits = Waits::new();
    let tasks = homes.tasks.clone();
    tasks.every("site-movers", INTERVAL, async move || {
        homes.release_movers(&mut waits).await;
        Ok(Next::Interval)
    });
}

impl Homes {
    /// Whether this node has routed all stanzas that moves have left here.
    ///
    /// The move of any address counts, because it can hold a stanza from one that has moved. A
    /// recovered site gets such stanzas again.
    pub(in crate::homes) fn is_free_of_moves(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
            && !self.is_replaying()
            && !self.options.sites.homes().movers().is_any_moving()
            && self.moves.lock().is_empty()
    }

    /// Notes an entry from a site. A branch could send entries while it feigns a cut.
    pub(in crate::homes) fn note_entry(&self, from: SiteId) {
        if self.heard.load(Ordering::Relaxed) & site_bit(from) == 0 {
            self.heard.fetch_or(site_bit(from), Ordering::Relaxed);
        }
    }

    /// Runs one round.
    async fn release_movers(&self, waits: &mut Waits) {
        let movers = self.options.sites.homes().movers();
        let (last, sites) = movers.of_ended_moves();
        waits.retain(|site, _| sites.contains(site));

        let peers = self.other_sites();
        let ask = async |site: SiteId| {
            let is_branch = peers.contains(&site) && site != SiteId::PRIMARY;
            let is_finished =
                !is_branch || self.sites.ask(site, FinishMoves {}).await.unwrap_or(false);
            (site, is_finished)
        };
        let answers = join_all(sites.into_iter().map(ask)).await;

        let heard = self.heard.swap(0, Ordering::Relaxed);
        for (site, is_finished) in answers {
            if is_finished {
                movers.release(site, last);
            } else if heard & site_bit(site) != 0 || !self.options.sites.is_down(site) {
                self.count_round(site, last, waits.entry(site).or_default());
            }
        }
    }

    /// Counts a round without the confirmation of a site.
    fn count_round(&self, site: SiteId, last: MoveEnd, rounds: &mut VecDeque<MoveEnd>) {
        rounds.push_back(last);
        if rounds.len() >= ROUNDS_MAX
            && let Some(overdue) = rounds.pop_front()
        {
            self.options.sites.homes().movers().release(site, overdue);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::site::homes::HomeRecord;
    use muster_proto::site::homes::HomeState::{Active, Copying, Releasing};

    use super::*;

    const BRANCH: SiteId = SiteId(1);

    #[test]
    fn a_silent_mover_is_released_from_each_move_after_the_limit() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let registry = local.options.sites.homes();
            let steps = [
                (2, BRANCH, Copying),
                (3, SiteId::PRIMARY, Releasing),
                (3, SiteId::PRIMARY, Active),
            ];
            let advance = |address, count| {
                for (version, home, state) in steps.into_iter().take(count) {
                    let record = HomeRecord {
                        version,
                        home,
                        state,
                    };
                    registry.merge(address, record);
                }
            };
            let mut rounds = VecDeque::new();
            let mut movers_after = |count| {
                for _ in 0..count {
                    let (last, _) = registry.movers().of_ended_moves();
                    local.homes.count_round(BRANCH, last, &mut rounds);
                }
                ["early@x", "late@x", "moving@x"].map(|it| registry.has_moved_through(it, BRANCH))
            };

            advance("moving@x", 2);
            advance("early@x", 3);
            assert_eq!(movers_after(ROUNDS_MAX - 1), [true, false, true]);
            advance("late@x", 3);
            assert_eq!(movers_after(1), [false, true, true]);
            assert_eq!(movers_after(ROUNDS_MAX), [false, false, true]);
            assert!(registry.has_moved("early@x") && registry.movers().is_any_moving());
        });
    }
}
