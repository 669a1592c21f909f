//! MucSub, ejabberd's protocol for rooms: users subscribe to a room, and then write and get its
//! messages without entering it. `docs/mucsub.md` has the protocol.
//!
//! Rooms and accounts implement it ([`muster_proto::mucsub`]). This file connects them with
//! discovery, the configuration form, push notifications and the other features of an account.

use jid::Jid;
use minidom::Element;
use muster_proto::accounts::references::is_local;
use muster_proto::events::{self, EventKind};
use muster_proto::form::Field;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Filter, Hooks, IqAnswer, Responder, RoomFilter, Spec, Verdict,
};
use muster_proto::machine::{Machine, Step, store_error};
use muster_proto::mucsub::{self, ALLOW_FIELD, FOREIGN_SUBSCRIPTIONS, SubscriberCopy};
use muster_proto::stanza::{Condition, ErrorType, Facts, IqType, Kind, MessageType, Stanza};
use muster_proto::store::FieldRange;
use muster_proto::xml::{Build, el};
use muster_proto::{handler, ns};

use super::{inbox, push};
use crate::room::retraction;

/// The number of rooms in the list for a user of another server.
const FOREIGN_ROOMS_MAX: usize = 10_000;

/// `urn:xmpp:mucsub:0`. Its filter follows the delivery rules and blocking, and precedes the
/// handling of other member copies.
pub struct MucSub;

impl Feature for MucSub {
    fn spec(&self) -> Spec {
        Spec {
            name: "mucsub",
            version: "0",
            title: "Multi-User Chat Subscriptions",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Rooms, &[ns::MUCSUB]);
        let field = Field::boolean(ALLOW_FIELD, false).label("Allow subscriptions (MucSub)?");
        hooks.room_setting(field, |_| true);
        hooks.host_iq(
            AddressKind::Rooms,
            IqType::Get,
            ns::MUCSUB,
            "subscriptions",
            handler!(list),
        );
        hooks.filter(Filter::FromClient, on_outgoing);
        hooks.filter(Filter::ToAccount, on_incoming);
        // The room would take the refusal of an event for the end of an occupant's session.
        hooks.room_filter(RoomFilter::Incoming, |_, stanza| {
            if stanza.kind == Kind::Message(MessageType::Error)
                && stanza.facts.contains(Facts::PUBSUB_EVENT)
                && stanza.to.as_ref().is_some_and(Jid::is_bare)
            {
                Verdict::Drop
            } else {
                Verdict::Pass
            }
        });
    }
}

/// Refuses a subscription that the account could not keep.
fn on_outgoing(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let payload = stanza.payload.as_ref();
    let subscribes = payload.is_some_and(|it| *it.ns == *ns::MUCSUB && *it.name == *"subscribe");
    let Some(room) = stanza
        .to
        .as_ref()
        .filter(|_| subscribes && stanza.is_request())
    else {
        return Verdict::Pass;
    };

    if cx.session.anonymous {
        Verdict::Refuse(Condition::NotAllowed.text("A subscription needs an account."))
    } else if cx.session.may_subscribe(&room.to_bare(), true) {
        Verdict::Pass
    } else {
        Verdict::Refuse(Condition::ResourceConstraint.text("You have too many subscriptions."))
    }
}

fn on_incoming(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let options = cx.step.env.options;
    if let Some(copy) = SubscriberCopy::of(stanza, options) {
        on_copy(cx, stanza, &copy);
    } else if mucsub::is_live_event(stanza) && mucsub::sending_room(stanza, options).is_some() {
        cx.session.deliver_room_event(stanza, cx.step);
    } else if !cx.session.take_missed_messages(stanza, cx.step) {
        return Verdict::Pass;
    }
    Verdict::Drop
}

/// Delivers an archived message. The devices are notified as for a chat message.
fn on_copy(cx: &mut Cx<'_, '_>, message: &Stanza, copy: &SubscriberCopy<'_>) {
    if !cx.session.exists {
        return;
    }
    inbox::on_room_message(cx, message);
    retraction::remove_queued_in_room(cx, message);
    push::on_retraction(cx, message);
    let readers = cx.session.take_room_copy(copy, cx.step);

    let notifies =
        push::has_registrations(cx.session) || events::is_wanted(cx, EventKind::PushNeeded);
    if notifies && !copy.is_own() {
        let registrations = |sid: &_| push::registration_numbers(cx.session, *sid);
        let present: Vec<_> = readers.iter().map(registrations).collect();
        push::notify_member(cx, message, &present);
        push::on_stanza(cx, message, &readers);
    }
    events::on_received(cx, message);
}

/// Lists the subscriptions of the sender at this service.
fn list<M: Responder>(cx: &mut Cx<'_, '_, M>, iq: &Stanza) -> IqAnswer {
    let (Some(user), Some(service)) = (iq.from.as_ref().map(Jid::to_bare), &iq.to) else {
        return IqAnswer::Error(Condition::BadRequest.into());
    };

    if let Some(session) = cx.session.account() {
        let rooms = session.subscribed_rooms();
        let rooms = rooms.filter(|(room, _)| room.domain() == service.domain());
        let items = rooms.map(|(room, it)| it.to_element("subscription", Some(room.as_str())));
        return IqAnswer::Result(Some(subscriptions(items)));
    }
    // Only the account of a local user has that user's list.
    if is_local(&user, cx.step.options) {
        return IqAnswer::Error(Condition::ServiceUnavailable.into());
    }

    let range = FieldRange {
        prefix: format!("{user}\n"),
        after: String::new(),
        limit: FOREIGN_ROOMS_MAX,
    };
    let service = service.domain().as_str().to_owned();
    let iq = iq.clone();
    let names = FOREIGN_SUBSCRIPTIONS.names(&service, range);
    cx.step.gather(names, move |_, names, step| match names {
        Ok(names) if names.unanswered.is_empty() => list_foreign(&service, names.reply, iq, step),
        Ok(_) => {
            let error = Condition::ResourceConstraint.text("A site has not answered.");
            step.refuse(&iq, error.of_type(ErrorType::Wait));
        }
        Err(error) => step.refuse(&iq, store_error(&error)),
    });
    IqAnswer::Deferred
}

/// Answers with these fields of [`FOREIGN_SUBSCRIPTIONS`].
fn list_foreign(service: &str, names: Vec<String>, iq: Stanza, step: &mut Step<'_, impl Machine>) {
    let fields = FOREIGN_SUBSCRIPTIONS.get_many(service, names);
    step.gather(fields, move |_, fields, step| match fields {
        Ok(fields) => {
            let items = fields.reply.iter().map(|(name, it)| {
                it.to_element("subscription", name.split_once('\n').map(|it| it.1))
            });
            step.route(iq.result(Some(&subscriptions(items))));
        }
        Err(error) => step.refuse(&iq, store_error(&error)),
    });
}

fn subscriptions(items: impl Iterator<Item = Element>) -> Element {
    el("subscriptions", ns::MUCSUB).children_of(items)
}

#[cfg(test)]
mod tests;
