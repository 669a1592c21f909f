//! Unacknowledged stanzas of managed clients: their limits, and their delivery when the client does
//! not return (XEP-0198 §4).
//!
//! A managed client has a queue of the stanzas that it has not acknowledged. The copies of one
//! message for several clients have the same `copy_group`, so the message is delivered again only
//! if no client has it. `strangers.rs` has the shares of strangers.

use std::collections::BTreeSet;

use jid::BareJid;

use super::delivery::carbon_original;
use super::waiting::is_placeholder;
use super::{Change, Resources, Session};
use crate::entities::machine::{Clocks, Env, Machine, SessionId, Step, ToSocket};
use crate::entities::session::delivery::{
    DeliveryDecision, decide_delivery, recipient_unavailable,
};
use crate::entities::session::resume::with_delay;
use crate::entities::sm_queue::{self, SmQueue, UnackedStanza};
use crate::stanza::{Condition, Facts, Kind, MessageType, Stanza};

/// The additions of the current step to the queues of managed clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Queuing {
    /// The message that is being delivered to several clients.
    share: Option<SharedDelivery>,
    /// Sessions whose queue exceeds its limit. They end with this step.
    overflowing: Vec<SessionId>,
}

impl Queuing {
    /// No message is being delivered at the start of a step, even if the last step has panicked.
    pub(super) fn begin_step(&mut self) {
        self.share = None;
    }
}

/// A message that is being delivered to several clients of the account.
#[derive(Clone, Copy, Debug, Default)]
struct SharedDelivery {
    number: u64,
    /// A client without stream management got it, which is the best possible confirmation.
    read: bool,
    /// The message waits for the acknowledgement of a client.
    queued: bool,
    /// A connected client has a copy that it must acknowledge.
    is_in_transit: bool,
    /// The message is not in the offline store, and goes there if no client acknowledges it.
    outlives_session: bool,
}

impl Resources {
    /// The bytes that a client may leave unacknowledged while it is disconnected.
    /// The limit depends on the number of the account's managed clients.
    pub(super) fn unacked_bytes_max(&self, env: &Env<'_>) -> usize {
        sm_queue::bytes_max(self.queues().count(), &env.options.limits)
    }

    /// Whether the queue of a disconnected client is full. Stanzas of strangers are refused then,
    /// so that they cannot end its session.
    pub(crate) fn has_full_queue(&self, env: &Env<'_>) -> bool {
        self.queues().any(|managed| {
            // `missed` counts the stanzas since the connection was lost, and is
            // `None` while connected.
            managed.missed().is_some_and(|missed| {
                missed >= env.options.limits.resume_queue_max
                    || managed.bytes >= self.unacked_bytes_max(env)
            })
        })
    }
}

/// A queued message with its date, or the message inside a carbon copy. `None`: the account has
/// sent that message.
pub(super) fn delayed_original(
    queued: &UnackedStanza,
    account: &BareJid,
    clocks: Clocks,
) -> Option<Stanza> {
    let stanza = if queued.stanza.facts.contains(Facts::CARBON) {
        carbon_original(&queued.stanza, account)?
    } else {
        queued.stanza.clone()
    };

    let domain = account.domain().as_str();
    Some(with_delay(stanza, domain, clocks.date_of(queued.at)))
}

impl Session {
    /// Marks everything that the closure delivers as copies of one message. If one client has a
    /// copy, the copies of disconnected clients are not delivered again.
    pub(super) fn with_shared_delivery<T>(
        &mut self,
        step: &mut Step<'_, Self>,
        deliver: impl FnOnce(&mut Self, &mut Step<'_, Self>) -> T,
    ) -> T {
        let number = self.last_shared_number + 1;
        let outer = self.transient.queuing.share.replace(SharedDelivery {
            number,
            ..SharedDelivery::default()
        });

        let archived_before = self.last_archive_id;
        let result = deliver(self, step);

        let share = std::mem::replace(&mut self.transient.queuing.share, outer).unwrap_or_default();
        if share.read && share.queued {
            self.commit(Change::SharedReceived(number), step);
        } else if share.outlives_session && step.out.is_unrecorded {
            let is_archived = self.last_archive_id != archived_before;
            if share.is_in_transit && is_archived {
                self.transient.copy_timer.start(step.now);
            } else {
                self.store_copy(number, step);
            }
        }

        result
    }

    /// Sends a stanza to the connection of a client, if there is one, and queues it until
    /// it is acknowledged.
    pub fn write(&mut self, sid: SessionId, stanza: Stanza, step: &mut Step<'_, Self>) {
        // Features withhold some stanzas from all clients: those of a blocked sender, and delayed
        // messages that were retracted.
        if step.features.withholds(self, &stanza, step) {
            return;
        }
        let Some(resource) = self.resources.get(sid) else {
            return;
        };

        let copy_group = self
            .transient
            .queuing
            .share
            .as_mut()
            .filter(|_| matches!(stanza.kind, Kind::Message(_)));
        let Some(managed) = &resource.managed else {
            if let Some(copy_group) = copy_group {
                copy_group.read |= !resource.is_closing();
            }

            let socket = resource.socket;
            let bytes = stanza.bytes();
            step.socket(socket, ToSocket::Stanza(stanza));
            // Stanzas that have waited at another site are counted, so that they arrive no faster
            // than the client reads (`backlog.rs`).
            return self.count_backlog(sid, socket, bytes, step);
        };

        managed.send(&stanza, resource.socket, step);
        // The id is not 0 while an offline message is being delivered. The acknowledgement then
        // removes it from the store.
        let offline_id = self.transient.delivery.current_id();
        let copy_group = copy_group.map_or(0, |copy_group| {
            copy_group.queued = true;
            copy_group.is_in_transit |= managed.is_attached();
            copy_group.outlives_session |= offline_id == 0 && !sm_queue::ends_with_session(&stanza);
            copy_group.number
        });
        self.commit(
            Change::Sent(
                sid,
                UnackedStanza {
                    stanza,
                    at: step.now,
                    copy_group,
                    offline_id,
                },
            ),
            step,
        );

        // The session ends at the end of this step, in `end_overflowing`.
        if self.is_queue_overflowing(sid, step)
            && !self.transient.queuing.overflowing.contains(&sid)
        {
            self.transient.queuing.overflowing.push(sid);
        }
    }

    /// Like [`Session::write`], for a stanza that was held back. Its acknowledgement does not
    /// confirm the message that is being delivered in this step.
    pub fn write_held(&mut self, sid: SessionId, stanza: Stanza, step: &mut Step<'_, Self>) {
        let share = self.transient.queuing.share.take();
        let offline_id = self.transient.delivery.replace_current_id(0);

        self.write(sid, stanza, step);

        self.transient.queuing.share = share;
        self.transient.delivery.replace_current_id(offline_id);
    }

    /// Whether no client may get a queued stanza any more, for example because of a new block.
    fn withholds_queued(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        env.features.withholds(self, stanza, env) || self.is_behind_wall(stanza, env)
    }

    /// Removes the stanzas that a resuming client may not get any more. The client has received
    /// none of its queue, so the other stanzas can have new numbers.
    ///
    /// These are, for example, stanzas of a sender whom the user has blocked since. The caller has
    /// applied the client's count, which removes the stanzas that it has received.
    pub(super) fn remove_withheld(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some((_, managed)) = self.resources.managed(sid) else {
            return;
        };

        let is_withheld = |queued: &&UnackedStanza| {
            is_placeholder(&queued.stanza) || self.withholds_queued(&queued.stanza, step)
        };
        let (withheld, others): (Vec<_>, Vec<_>) = managed.queue.iter().partition(is_withheld);
        if withheld.is_empty() {
            return;
        }

        for request in withheld
            .iter()
            .map(|queued| &queued.stanza)
            .filter(|stanza| stanza.is_request())
        {
            step.refuse(request, Condition::ServiceUnavailable);
        }

        let mut shorter = managed.emptied();
        for queued in others {
            shorter.push(queued.clone());
        }

        self.commit(Change::Managed(sid, shorter), step);
    }

    /// Whether a client's queue exceeds its limit, even without the stanzas of strangers.
    fn is_queue_overflowing(&self, sid: SessionId, env: &Env<'_>) -> bool {
        let bytes_max = self.resources.unacked_bytes_max(env);
        self.resources.managed(sid).is_some_and(|(_, managed)| {
            // The first check is cheap. The second one visits the whole queue.
            // The two numbers are the stanzas and bytes that the queue may have above its limit.
            if !managed.overflows(bytes_max, 0, 0, env) {
                return false;
            }
            let (count, bytes) = self.share_of_strangers(managed, env);
            managed.overflows(bytes_max, count, bytes, env)
        })
    }

    /// The stanzas and bytes of strangers that do not count against the limit of a queue. The
    /// result is capped at that limit.
    fn share_of_strangers(&self, managed: &SmQueue, env: &Env<'_>) -> (usize, usize) {
        // Strangers are not refused while the client is connected, so the plain limit applies to
        // their stanzas then.
        let is_flooded = managed.is_attached()
            && managed
                .queue
                .back()
                .is_some_and(|last| self.is_from_stranger(&last.stanza));
        if is_flooded {
            return (0, 0);
        }

        let stanzas = managed
            .queue
            .iter()
            .map(|queued| &queued.stanza)
            .filter(|stanza| self.is_from_stranger(stanza));
        let (count, bytes) = stanzas.fold((0, 0), |(count, bytes), stanza| {
            (count + 1, bytes + stanza.bytes())
        });

        (
            count.min(env.options.limits.resume_queue_max),
            bytes.min(self.resources.unacked_bytes_max(env)),
        )
    }

    /// Ends sessions whose queue exceeds its limit.
    pub(super) fn end_overflowing(&mut self, step: &mut Step<'_, Self>) {
        while let Some(sid) = self.transient.queuing.overflowing.pop() {
            self.expire(sid, step);
        }
    }

    /// No new delivery is needed if another client has the message or still has it queued, if it is
    /// still in the offline store, or if it is the result of an archive query.
    pub(super) fn needs_redelivery(&self, queued: &UnackedStanza) -> bool {
        let is_held = |managed: &SmQueue| managed.holds(queued.copy_group);
        !(queued.is_delivered_elsewhere()
            || queued.offline_id > 0
            || self.resources.queues().any(is_held)
            || queued.stanza.facts.contains(Facts::RESULT))
    }

    /// Delivers the unacknowledged stanzas of an ended session again, in order, as if the session
    /// had never existed.
    pub(super) fn redeliver(&mut self, mut unacked: Vec<UnackedStanza>, step: &mut Step<'_, Self>) {
        self.return_to_rooms(&mut unacked, step);

        for queued in unacked {
            if !self.needs_redelivery(&queued) {
                continue;
            }

            let UnackedStanza { stanza, at, .. } = queued;
            let stanza = if stanza.facts.contains(Facts::CARBON) {
                // No other client has the original message or has it queued, so this carbon copy is
                // the last one. The message inside it is delivered again. `carbon_original` gives
                // `None` for a copy of a message that the user has sent, which needs no delivery.
                match carbon_original(&stanza, &self.address) {
                    Some(original) => original,
                    None => continue,
                }
            } else {
                stanza
            };

            // An error for a message of the user counts as a chat message here (`bounces.rs`).
            match self.delivery_kind(&stanza) {
                Kind::Message(_) if self.withholds_queued(&stanza, step) => {}
                Kind::Message(MessageType::Normal | MessageType::Chat) => {
                    let stanza = with_delay(
                        stanza,
                        self.address.domain().as_str(),
                        step.clocks().date_of(at),
                    );
                    self.redeliver_message(stanza, step);
                }
                Kind::Iq(_) if stanza.is_request() && stanza.from.is_some() => {
                    step.refuse(&stanza, Condition::ServiceUnavailable);
                }
                // Other answers and notifications without a receiver need no error, also if they
                // come from a room that the client has left.
                Kind::Message(_) | Kind::Presence(_) | Kind::Iq(_) => {}
            }
        }
    }

    /// Delivers a message that has outlived the queue in which it waited.
    pub(super) fn redeliver_saved(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        let queued = UnackedStanza {
            stanza,
            at: step.now,
            copy_group: 0,
            offline_id: 0,
        };
        self.redeliver(vec![queued], step);
    }

    /// The messages that no client has confirmed and that are not stored offline, each once
    /// and with its date.
    ///
    /// The entity saves them when it stops. If its snapshot cannot be used, they are delivered
    /// again. Messages that only their session needs, such as those of rooms, are left out.
    pub fn undelivered(&self, clocks: Clocks) -> Vec<Stanza> {
        let mut copy_groups = BTreeSet::new();
        let message = |queued: &UnackedStanza| {
            let stanza = delayed_original(queued, &self.address, clocks)?;
            (queued.copy_group == 0 || copy_groups.insert(queued.copy_group)).then_some(stanza)
        };

        self.resources
            .queues()
            .flat_map(|managed| &managed.queue)
            .filter(|it| it.is_undelivered())
            .filter_map(message)
            .collect()
    }

    /// Delivers the message as if it had just arrived for the account.
    fn redeliver_message(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        match decide_delivery(
            self.delivery_kind(&stanza),
            self.exists,
            // `None` ignores the resource in `to`, so the rules for the bare JID apply.
            None,
            &self.resources,
        ) {
            DeliveryDecision::Deliver(sids) => {
                self.with_shared_delivery(step, |session, step| {
                    session.deliver_to_sessions(sids, &stanza, step)
                });
            }
            DeliveryDecision::StoreOffline => _ = self.store_offline(stanza, step),
            DeliveryDecision::Refuse(_) => {
                self.refuse_message(&stanza, recipient_unavailable(), step)
            }
            DeliveryDecision::Drop | DeliveryDecision::Server => {}
        }
    }
}
