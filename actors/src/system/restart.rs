//! The stop of a whole cluster: rooms tell their external occupants.

use std::time::Duration;

use jid::BareJid;
use muster_proto::component::Component;
use muster_proto::machine::Input;
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::room::Room;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::System;
use crate::delivery::completion::DeliveryContext;
use crate::kinds::EntityKind;
use crate::message::call::Call;
use crate::router::entity_requests::until_safe;

/// The time that other servers and components have to confirm the last presences of rooms.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(5);
/// The interval between two counts of the unconfirmed presences.
const STEP: Duration = Duration::from_millis(100);

impl System {
    /// If this is the last node, rooms remove the occupants of other servers and components, and tell them why. Waits until
    /// these have confirmed it. Stanzas that still wait for a connection then return as errors.
    pub(super) async fn announce_shutdown(&self) {
        let told = async {
            if !self.is_last() || self.external_occupants().await == 0 {
                return;
            }
            let shutdown = |_: &BareJid| Some(Call::Input(Input::Shutdown, DeliveryContext::default()));
            self.context.kinds.of::<Room>().call_each(shutdown);
            while self.external_occupants().await > 0
                || self.sum(RemoteDomain::unconfirmed_count).await > 0
                || self.sum(Component::unconfirmed_count).await > 0
            {
                sleep(STEP).await;
            }
        };
        if timeout(CONFIRM_TIME_MAX, told).await.is_err() {
            tracing::warn!("some servers have not confirmed that their users are no longer in the rooms");
        }
        let refused = until_safe(|done| {
            let shutdown =
                |_: &BareJid| Some(Call::Input(Input::Shutdown, DeliveryContext::new(done.clone(), None)));
            self.context.kinds.of::<RemoteDomain>().call_each(shutdown);
            self.context.kinds.of::<Component>().call_each(shutdown);
            done.settle();
        });
        if self.is_last() && !matches!(timeout(CONFIRM_TIME_MAX, refused).await, Ok(Ok(()))) {
            tracing::warn!("some errors for messages to other servers or components may not be stored");
        }
    }

    async fn external_occupants(&self) -> usize {
        let context = self.context.clone();
        self.sum(move |room: &Room| room.external_occupants(&context.options).count()).await
    }

    /// Adds up a number of each entity of one kind on this node.
    async fn sum<M: EntityKind>(&self, count: impl Fn(&M) -> usize + Send + Sync + 'static) -> usize {
        let (sender, mut counts) = mpsc::unbounded_channel();
        // The channel closes when the last entity has answered. The receiver may have gone after its time limit.
        self.context.inspect(|_| true, move |machine: &M| _ = sender.send(count(machine)));
        let mut sum = 0;
        while let Some(count) = counts.recv().await {
            sum += count;
        }
        sum
    }
}
