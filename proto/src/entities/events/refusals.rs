//! The events of attempts that a rule has stopped. The deciding account or room writes them, for
//! the journals of both parties.

use jid::{BareJid, Jid};

use super::{EventKind, Receiver, write};
use crate::entities::hooks::{Cx, FeatureChange, RoomCx, States, Verdict};
use crate::entities::machine::{Machine, Step};
use crate::entities::room::{self, Room};
use crate::entities::rules;
use crate::entities::session;
use crate::model::events::{backlog, message};
use crate::model::rules::Decision;
use crate::stanza::{Facts, IqType, Kind, PresenceType, Stanza};
use crate::store::QueueState;

/// `rules::enforce` at an account, with the event. It also sends the result of a filter.
pub fn enforce_at_account(
    decision: &Decision,
    stanza: &mut Stanza,
    cx: &mut Cx<'_, '_>,
) -> Verdict {
    record_at_account(decision, stanza, cx);
    match (rules::result_of(decision, stanza), cx.sid) {
        (Some(result), Some(sid)) => cx.deliver(sid, result),
        (Some(result), None) => cx.step.route(result),
        (None, _) => {}
    }
    rules::enforce(decision, stanza, cx.step)
}

/// Writes the event, if the decision stops the stanza.
pub fn record_at_account(decision: &Decision, stanza: &Stanza, cx: &mut Cx<'_, '_>) {
    if cx.session.exists
        && let Some(change) = record(
            decision,
            stanza,
            &cx.session.address,
            &cx.session.features,
            cx.step,
        )
    {
        cx.commit(session::Change::Feature(change));
    }
}

/// `rules::enforce` at a room, with the event.
pub fn enforce_at_room(
    decision: &Decision,
    stanza: &mut Stanza,
    cx: &mut RoomCx<'_, '_>,
) -> Verdict {
    record_at_room(decision, stanza, cx.room, cx.step);
    rules::enforce_in_room(decision, stanza, cx.room, cx.step)
}

/// As [`record_at_account`], at a room.
pub(crate) fn record_at_room(
    decision: &Decision,
    stanza: &Stanza,
    room: &mut Room,
    step: &mut Step<'_, Room>,
) {
    if room.exists()
        && let Some(change) = record(decision, stanza, &room.address, &room.features, step)
    {
        room.commit(room::Change::Feature(change), step);
    }
}

fn record<M: Machine>(
    decision: &Decision,
    stanza: &Stanza,
    address: &BareJid,
    states: &States,
    step: &mut Step<'_, M>,
) -> Option<FeatureChange> {
    let options = step.env.options;
    let from = stanza.from.as_ref()?;
    let rule = rules::refusing_rule(decision, stanza).filter(|_| !options.receivers.is_empty())?;
    let indirect = [
        session::indirect_receivers(stanza),
        crate::model::author::all(stanza, options),
    ]
    .concat();
    let filter = |receiver: &Receiver| {
        // Apps and servers send the other stanzas without an action of the user.
        let is_attempt = match stanza.kind {
            Kind::Message(_) => receiver.takes(stanza),
            Kind::Presence(kind) => {
                kind == PresenceType::Subscribe || stanza.facts.contains(Facts::MUC)
            }
            Kind::Iq(kind) => kind == IqType::Set,
        };
        let mut parties = stanza
            .from
            .iter()
            .chain(&stanza.to)
            .chain(&indirect)
            .chain([&**address])
            .map(Jid::to_bare);
        let sender = backlog::sender_at(address, from.as_str(), options);
        is_attempt
            && parties.any(|it| receiver.covers(&it, options))
            && backlog::state_of(sender, Some(stanza), options, |it| it.name == receiver.name)
                < QueueState::Overfull
    };
    let details = || {
        let mut details = message(stanza, None);
        details["rule"] = rule.name.clone().into();
        details["user"] = indirect.first().map(|it| it.as_bare_str()).into();
        details
    };
    write(EventKind::Refused, address, states, filter, details, step)
}
