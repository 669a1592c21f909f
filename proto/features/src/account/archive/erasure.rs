//! The HTTP API erases all messages of an account or a room. The entity does it, because it also
//! has messages in memory.

use jid::{BareJid, Jid};
use muster_proto::archive::{ARCHIVE, ARCHIVE_SIZE, HELD};
use muster_proto::external::stored::UNCONFIRMED_INDEX;
use muster_proto::hooks::{AddressKind, Cx, Hooks, IqAnswer, RoomCx};
use muster_proto::machine::{Effect, Env, Order, store_error};
use muster_proto::ns;
use muster_proto::room::is_archived_by;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};
use muster_proto::store::{CLUSTER, Write};

use crate::account::inbox;

pub(super) fn register(hooks: &mut Hooks) {
    hooks.iq_set(AddressKind::Account, ns::INSPECTION, "erase", |cx, iq| {
        of_account(cx, iq).into()
    });
    hooks.room_iq(IqType::Set, ns::INSPECTION, "erase", |cx, iq| {
        of_room(cx, iq).into()
    });
}

/// The writes that erase the archive of an account, and the records that derive from it.
pub fn erasure_writes(account: &BareJid) -> Vec<Write> {
    let mut writes = vec![ARCHIVE.clear(account), ARCHIVE_SIZE.clear(account)];
    writes.extend(inbox::erasure_writes(account));
    writes
}

fn check(iq: &Stanza, owner: &BareJid, env: &Env<'_>) -> Result<(), StanzaError> {
    if !env.options.is_node_request(iq) {
        Err(Condition::ServiceUnavailable.into())
    } else if env.options.is_held(owner) {
        Err(Condition::Conflict.text(HELD))
    } else {
        Ok(())
    }
}

fn of_room(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    check(iq, &cx.room.address, cx.step)?;
    cx.room.erase_messages(iq.clone(), cx.step);
    Ok(IqAnswer::Deferred)
}

/// A room of this server sends the same request for its own messages.
fn of_account(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let is_room =
        |it: &&Jid| it.is_bare() && cx.step.options.conference(it.domain().as_str()).is_some();
    if let Some(room) = iq.from.as_ref().filter(is_room).map(Jid::to_bare) {
        cx.session
            .erase_queued(|message| is_archived_by(&room, message), cx.step);
        cx.session
            .erase_stored_wrappers(&room, is_archived_by, cx.step);
        return Ok(IqAnswer::Result(None));
    }

    check(iq, &cx.session.address, cx.step)?;
    cx.session.erase_waiting(cx.step);
    inbox::on_erasure(cx);
    cx.step.persist(erasure_writes(&cx.session.address));

    let iq = iq.clone();
    let index = UNCONFIRMED_INDEX.all_names(CLUSTER);
    cx.step.query(index, move |session, partitions, step| {
        let partitions = match partitions {
            Ok(partitions) => partitions,
            Err(error) => return step.refuse(&iq, store_error(&error)),
        };

        let order = |partition| Effect::Order(partition, Order::Forget(session.address.clone()));
        step.out.effects.extend(partitions.into_iter().map(order));
        step.persist_then(vec![], move |_, step| step.route(iq.result(None)));
    });
    Ok(IqAnswer::Deferred)
}
