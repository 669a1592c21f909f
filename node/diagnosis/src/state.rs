//! The recent history of the cluster that one node keeps in memory.

use std::sync::Arc;

use crate::{member_events, queued_messages, top, traffic};

/// The state of one node for diagnosis.
#[derive(Default)]
pub struct Diagnosis {
    /// The metrics of the last hour.
    pub(crate) traffic: traffic::Traffic,
    /// The largest causes of stanzas in the last minutes.
    pub top: top::TopHistory,
    /// Recent events of the cluster's members.
    pub(crate) events: member_events::Events,
    /// The sessions with the most queued messages.
    pub(crate) queued_messages: queued_messages::QueuedMessagesCache,
    /// Held while this node collects a support bundle.
    pub(crate) bundle_lock: Arc<tokio::sync::Mutex<()>>,
}
