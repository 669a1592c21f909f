//! The end of a step whose input has come from another site.
//!
//! Sites send stanzas to each other as [entries](muster_proto::site::entry) of a log. The stored id
//! of an entry lets the entity recognise a repetition after a restart. A
//! [backlog](muster_proto::site) can arrive faster than clients read it. `observed_step` calls this
//! module before it replicates the step.

use jid::BareJid;
use muster_proto::machine::Out;
use muster_proto::site::receipts;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::kinds::EntityKind;

/// Stores the id of the entry with its message, and delays the confirmation of a backlog
/// while clients are slow.
pub(super) fn finish_step<M: EntityKind>(
    machine: &mut M,
    address: &BareJid,
    out: &mut Out<M>,
    delivery: &mut DeliveryContext,
    context: &NodeContext,
) {
    let Some(arrival) = delivery.arrival.as_deref().copied() else {
        return;
    };

    // `record` adds the id to the batch that stores the message. It returns `false` if this step
    // stores no message.
    if receipts::record(&mut out.effects, address.as_str(), &arrival) {
        // The steps that follow the write concern other messages.
        delivery.arrival = None;
    }

    // `replies` is above zero in the later steps of an input, which handle answers of the store.
    // Only the first step adds a pause.
    if !arrival.is_backlog || delivery.replies > 0 {
        return;
    }

    let pause = machine.backlog_pause(&context.env(&context.options.load()));
    if !pause.is_zero() {
        // The input is confirmed when all clones of its completion are settled.
        let completion = delivery.completion.clone();
        actix_rt::spawn(async move {
            tokio::time::sleep(pause).await;
            completion.settle();
        });
    }
}
