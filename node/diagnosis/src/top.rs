//! The accounts, rooms, domains and IP addresses that have caused the most stanzas on this node
//! in the last minutes.
//!
//! The actors count by name. When the node collects their counts, it labels each name with the id
//! of the [`Tenant`] that holds it. So a later holder of a domain's name does not see the counts
//! of an earlier one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_actors::diagnostics::{TopCounts, TopLists};
use muster_actors::tasks::Next;
use muster_tenant_state::domains::StoredDomains;
use muster_tenants::usage::Tenant;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::state::Diagnosis;

/// The length of a window.
const WINDOW: Duration = Duration::from_secs(60);
/// The number of complete windows that a node keeps.
pub const MINUTES_MAX: usize = 10;
/// Separates a name from the id of its tenant. No bare address contains it.
const SEPARATOR: char = ' ';

/// The counts of one node in a period that ends now.
#[derive(Serialize, Deserialize)]
pub struct NodeTop {
    /// The length of the period.
    pub period: Duration,
    /// Each list has at most 200 names.
    pub lists: TopLists<TopCounts>,
}

struct Window {
    began: Instant,
    /// The collected counts, with labelled names.
    lists: TopLists<TopCounts>,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            lists: TopLists::default(),
        }
    }
}

impl Window {
    fn collect(&mut self, system: &System, domains: &StoredDomains) {
        self.lists
            .add(&labelled(system.top_counters().take(), system, domains));
        self.lists.truncate();
    }
}

#[derive(Default)]
struct History {
    /// The window that the actors are counting.
    present: Window,
    /// The complete windows, newest first.
    complete: VecDeque<Window>,
}

/// The windows of the last minutes.
#[derive(Default)]
pub struct TopHistory(Mutex<History>);

/// Ends a window in each minute, as long as the node runs.
pub fn start(system: System, state: Arc<Diagnosis>, domains: Arc<StoredDomains>) {
    system.tasks().clone().every("top", WINDOW, async move || {
        state.top.end_window(&system, &domains);
        Ok(Next::Interval)
    });
}

impl TopHistory {
    /// Takes the counts of the actors, and assigns them to the present holders of their domains.
    /// The removal of a domain calls it on each node, because the holder is unknown afterwards.
    pub fn collect(&self, system: &System, domains: &StoredDomains) {
        self.0.lock().present.collect(system, domains);
    }

    fn end_window(&self, system: &System, domains: &StoredDomains) {
        let mut history = self.0.lock();
        let mut window = std::mem::take(&mut history.present);
        window.collect(system, domains);

        history.complete.push_front(window);
        history.complete.truncate(MINUTES_MAX);
    }

    /// The counts of the present window and of so many complete ones. With `tenants`, the lists
    /// have only the names of those.
    pub(crate) fn read(
        &self,
        system: &System,
        domains: &StoredDomains,
        minutes: usize,
        tenants: Option<&[Tenant]>,
    ) -> NodeTop {
        let history = self.0.lock();
        let mut began = history.present.began;
        let mut lists = labelled(system.top_counters().read(), system, domains);
        lists.add(&history.present.lists);
        for window in history.complete.iter().take(minutes) {
            began = window.began;
            lists.add(&window.lists);
        }
        drop(history);

        let ids = tenants.map(|tenants| BTreeSet::from_iter(tenants.iter().map(Tenant::id)));
        lists.rename(|label| {
            let (name, id) = label.split_once(SEPARATOR).unwrap_or((label, ""));
            ids.as_ref()
                .is_none_or(|ids| ids.contains(id))
                .then(|| name.to_owned())
        });

        lists.truncate();
        NodeTop {
            period: began.elapsed(),
            lists,
        }
    }
}

/// Appends the id of its present tenant to each name. IP addresses, components and other
/// servers have no tenant.
fn labelled(
    mut lists: TopLists<TopCounts>,
    system: &System,
    domains: &StoredDomains,
) -> TopLists<TopCounts> {
    let options = system.options();
    let label = |name: &str| {
        let host = name.split_once('@').map_or(name, |(_, host)| host);
        let (domain, _) = options.domains.find(host)?;
        let tenant = Tenant::of(&domain.name, &options, domains)?;
        Some(format!("{name}{SEPARATOR}{}", tenant.id()))
    };

    for list in [&mut lists.accounts, &mut lists.rooms, &mut lists.domains] {
        list.rename(|name| label(name).or_else(|| Some(name.to_owned())));
    }
    lists
}
