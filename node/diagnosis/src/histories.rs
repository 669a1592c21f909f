//! A starting node copies the cluster's recent traffic and events from another node. So these
//! histories survive a restart of one node after the other, and need no store.

use std::sync::Arc;
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_cluster::LinkStatus;
use serde::{Deserialize, Serialize};

use super::member_events::Event;
use super::traffic::TrafficCopy;
use crate::state::Diagnosis;

/// The pause while this node is not in the view, or gets no answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The histories that one node keeps of all nodes.
#[derive(Serialize, Deserialize)]
pub struct Histories {
    traffic: Vec<TrafficCopy>,
    events: Vec<Event>,
}

impl Histories {
    pub(crate) fn of_node(state: &Diagnosis) -> Self {
        Self {
            traffic: state.traffic.copies_until(|_| u64::MAX),
            events: state.events.all(),
        }
    }
}

/// Copies the histories of the other node that has run longest.
pub fn copy(system: System, state: Arc<Diagnosis>) {
    let tasks = system.tasks().clone();
    tasks.every("histories", RETRY_INTERVAL, async move || {
        let members = system.members();
        if members.iter().all(|it| it.link != LinkStatus::Own) {
            return Ok(Next::Interval);
        }

        let oldest = members
            .iter()
            .filter(|it| it.member.is_active() && it.link != LinkStatus::Own)
            .map(|it| it.member.incarnation)
            .min();
        let Some(oldest) = oldest else {
            return Ok(Next::End);
        };
        // Health reports a node that does not answer.
        let Ok(histories) = system
            .requests()
            .ask(oldest, &crate::requests::ReadHistories)
            .await
        else {
            return Ok(Next::Interval);
        };

        state.events.add_copies(histories.events);
        for copy in histories.traffic {
            state.traffic.add_copy(copy);
        }
        Ok(Next::End)
    });
}
