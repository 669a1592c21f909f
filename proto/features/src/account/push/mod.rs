//! Push Notifications (XEP-0357): the server wakes a device through the server of
//! its app, or directly.
//!
//! Each important stanza causes at most one notification for each device, and the decision starts
//! when the stanza arrives at the account. A device without a session, without a connection or with
//! an inactive client is notified at once. Any other device is notified unless it confirms the
//! stanza in time. Programs get the event `push_needed` by the same rule.

mod content;
mod details;
mod direct;
mod encrypted;
mod filters;
mod outbox;
mod pause;
mod registrations;
mod unconfirmed;

use std::time::Duration;

use jid::{BareJid, FullJid, Jid};
use muster_proto::accounts::Revocation;
use muster_proto::classify::{Content, Wake, classify};
use muster_proto::events::{self, EventKind, Receiver};
use muster_proto::hooks::{
    AddressKind, Cx, Event, Feature, Filter, HookPoint, Hooks, Spec, Verdict,
};
use muster_proto::machine::SessionId;
use muster_proto::session::strangers::Relation;
use muster_proto::session::{Resource, Session, attention};
use muster_proto::stanza::{Facts, IqType, Kind, MessageType, Stanza};
use muster_proto::{author, mucsub, ns};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{blocking, client_state};
use crate::room::mentions::is_silent_copy;
use crate::room::retraction::retracted_id;
use details::{Details, Original};
use encrypted::Preview;
use outbox::Budget;
pub use registrations::import::ImportedRegistrations;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The longest stanza id that an event includes, in bytes.
const ID_BYTES_MAX: usize = 256;

/// XEP-0357.
pub struct Push;

/// The kind of a stanza in the event for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AlertKind {
    Message,
    Call,
    CallUpdate,
    Invitation,
    ContactRequest,
    Amendment,
}

/// Why a program should notify a user.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// No client takes the stanza.
    Offline,
    /// The client is inactive or has lost its connection.
    Asleep,
    /// The client has not confirmed the stanza.
    Unacknowledged,
}

/// The description of a stanza that needs a notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    kind: AlertKind,
    from: Option<Jid>,
    /// The user for whom a service has sent the stanza.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    author: Option<Jid>,
    id: Option<String>,
    /// The number of stanzas that the user should see; 0 if the app only has to update its display.
    count: u32,
    /// Present only if a registration needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    preview: Option<Preview>,
    /// Present only if a trusted app server or a template needs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    details: Option<Box<Details>>,
    /// The stanza, for the programs that have asked for it. They get further members in their event.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    event_members: Map<String, Value>,
    /// The numbers of the registrations whose filters exclude the stanza.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    muted: Vec<u64>,
}

impl Alert {
    /// Describes a stanza for this account. `None`: the stanza needs no notification.
    pub fn of(stanza: &Stanza, cx: &Cx<'_, '_>) -> Option<Self> {
        let (session, env) = (&*cx.session, &cx.step.env);
        let unwrapped = mucsub::unwrap(stanza).filter(|_| !is_silent_copy(stanza));
        let stanza = unwrapped.as_ref().unwrap_or(stanza);
        let class = classify(stanza);
        let count = match attention::wake(class, session) {
            Wake::No => return None,
            Wake::Silent => 0,
            Wake::Alert => 1,
        };
        let kind = match class.content {
            Content::Call => AlertKind::Call,
            Content::CallUpdate => AlertKind::CallUpdate,
            Content::Invitation => AlertKind::Invitation,
            Content::ContactRequest => AlertKind::ContactRequest,
            Content::Amendment => AlertKind::Amendment,
            _ => AlertKind::Message,
        };
        let id = stanza
            .id
            .as_deref()
            .filter(|id| id.len() <= ID_BYTES_MAX)
            .map(ToOwned::to_owned);
        let author = author::all(stanza, env.options).pop();
        let all = registrations::all(session);
        let muted: Vec<_> = all
            .iter()
            .filter(|it| it.filters.mutes(stanza, &session.address))
            .map(|it| it.number)
            .collect();

        let notified = || all.iter().filter(|it| !muted.contains(&it.number));
        let is_shown = notified().any(|it| it.needs_preview());
        let preview = is_shown.then(|| Preview::of(stanza, env.now));

        let has_details = count > 0 && notified().any(|it| it.needs_details(cx));
        let has_members = events::is_wanted_by(cx, EventKind::PushNeeded, |it| it.has_push_content);
        let original = (has_details || has_members).then(|| Original::of(stanza, cx));
        let details = original.as_ref().filter(|_| has_details);
        let members = original.as_ref().filter(|_| has_members);
        Some(Self {
            kind,
            from: stanza.from.clone(),
            author,
            id,
            count,
            preview,
            details: details.and_then(Original::details).map(Box::new),
            event_members: members.map(Original::event_members).unwrap_or_default(),
            muted,
        })
        .filter(|alert| !alert.is_blocked(session))
    }

    fn is_blocked(&self, session: &Session) -> bool {
        self.from
            .iter()
            .chain(&self.author)
            .any(|from| blocking::is_blocked_sender(session, from))
    }

    fn sender(&self) -> Option<&Jid> {
        self.author.as_ref().or(self.from.as_ref())
    }

    fn is_call(&self) -> bool {
        self.kind == AlertKind::Call
    }

    /// Whether it has something that an erasure or a retraction must remove.
    fn has_text(&self) -> bool {
        self.preview.as_ref().is_some_and(|it| it.text.is_some())
            || self.details.as_ref().is_some_and(|it| it.has_text())
            || self.event_members.get("xml").is_some_and(Value::is_string)
    }

    fn remove_text(&mut self) {
        self.preview.iter_mut().for_each(|it| it.text = None);
        self.details.iter_mut().for_each(|it| it.remove_text());
        for name in ["body", "xml"] {
            self.event_members.get_mut(name).map(Value::take);
        }
    }
}

impl Feature for Push {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0357", "0.4.1", "Push Notifications")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &[ns::PUSH]);
        hooks.announce(AddressKind::Account, encrypted::FEATURES);
        hooks.state::<registrations::Registrations>();
        hooks.state::<outbox::Outbox>();
        hooks.state::<unconfirmed::Unconfirmed>();
        hooks.iq_set(AddressKind::Account, ns::PUSH, "enable", |cx, iq| {
            registrations::enable(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::PUSH, "disable", |cx, iq| {
            registrations::disable(cx, iq).into()
        });
        hooks.iq_get(AddressKind::Account, ns::DIRECT_PUSH, "list", |cx, iq| {
            registrations::list(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::DIRECT_PUSH, "add", |cx, iq| {
            registrations::add(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::DIRECT_PUSH, "remove", |cx, iq| {
            registrations::delete(cx, iq).into()
        });
        hooks.disco_form(direct::disco_form);
        hooks.filter(Filter::ToAccount, |cx, stanza| match stanza.kind {
            Kind::Iq(IqType::Result | IqType::Error) => outbox::on_response(cx, stanza),
            Kind::Message(kind) => {
                if kind != MessageType::Groupchat {
                    on_retraction(cx, stanza);
                }
                registrations::disabled_remotely(cx, stanza)
            }
            Kind::Iq(_) | Kind::Presence(_) => Verdict::Pass,
        });
        for point in [
            HookPoint::Delivered,
            HookPoint::SubscriptionRequest,
            HookPoint::Sent,
            HookPoint::Bound,
            HookPoint::Resumed,
            HookPoint::ClientState,
            HookPoint::Detached,
            HookPoint::Closed,
            HookPoint::Revoked,
            HookPoint::Erased,
            HookPoint::Timer,
        ] {
            hooks.on(point, handle);
        }
    }
}

fn handle(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    match (*event, cx.sid) {
        // A contact repeats its request at each login, so only `Event::SubscriptionRequest` counts.
        (Event::Delivered(stanza, _), _) if matches!(stanza.kind, Kind::Presence(_)) => {}
        (Event::Delivered(stanza, recipients), _) => on_stanza(cx, stanza, recipients),
        (Event::SubscriptionRequest(request), _) => {
            let recipients: Vec<_> = cx
                .session
                .resources
                .available()
                .map(|client| client.sid)
                .collect();
            on_stanza(cx, request, &recipients);
        }
        (Event::Sent(stanza), Some(sid)) => {
            unconfirmed::on_client_stanza(cx, sid);
            if stanza.facts.contains(Facts::CALL) {
                outbox::on_call_answered(cx, stanza);
            }
        }
        (Event::Bound | Event::Resumed | Event::ClientState(true), Some(sid)) => {
            on_client_active(cx, sid)
        }
        (Event::Detached | Event::Closed, Some(sid)) => notify_client(cx, sid, None),
        (Event::Revoked(revocation), _) => revoke(cx, revocation),
        // The event does not name the erased stanzas, so each waiting alert loses its text.
        (Event::Erased, _) => remove_texts(cx, Alert::has_text),
        (Event::Timer, _) => on_timer(cx),
        _ => {}
    }
}

fn remove_texts(cx: &mut Cx<'_, '_>, selects: impl Fn(&Alert) -> bool) {
    unconfirmed::remove_texts(cx, &selects);
    outbox::remove_texts(cx, &selects);
}

/// If the message is a retraction, the waiting alerts of its conversation lose their texts. It can
/// name any version of a corrected message, so ids are not compared.
///
/// The features that drop messages of rooms call this for those messages.
pub(super) fn on_retraction(cx: &mut Cx<'_, '_>, message: &Stanza) {
    let unwrapped = mucsub::unwrap(message);
    let message = unwrapped.as_ref().unwrap_or(message);
    if let (Some(_), Some(from)) = (retracted_id(message), &message.from) {
        let peer = Some(from.as_bare_str());
        remove_texts(cx, |alert| {
            alert.from.as_ref().map(Jid::as_bare_str) == peer && alert.has_text()
        });
    }
}

/// Whether a device of the account has a registration.
pub fn has_registrations(session: &Session) -> bool {
    !registrations::all(session).is_empty()
}

/// Whether an app server ends a registration by this message (§8). Such a message
/// is not for the user.
pub(super) fn ends_registration(session: &Session, message: &Stanza) -> bool {
    registrations::ended_by(session, message).is_some()
}

/// The number of the newest registration of a client's device. It stays the same across logins.
pub(super) fn registration_of(session: &Session, client: &Resource) -> Option<u64> {
    registrations::all(session)
        .iter()
        .rfind(|known| known.is_of(&client.jid))
        .map(|known| known.number)
}

/// The registrations of a device whose session had this address and this registration. The app may
/// have changed either.
pub(super) fn registrations_of(session: &Session, jid: &FullJid, number: u64) -> Vec<u64> {
    let own = registrations::all(session)
        .iter()
        .filter(|known| known.number == number || known.is_of(jid));
    own.map(|known| known.number).collect()
}

/// Whether the app with this registration has asked for each message of a room.
pub(super) fn wants_all(session: &Session, number: u64, room: &BareJid) -> bool {
    registrations::find(session, number).is_some_and(|known| known.filters.wants_all(room))
}

/// Notifies a sleeping device of a stanza from one of its rooms, if the stanza
/// needs a notification.
pub(super) fn notify_sleeper(cx: &mut Cx<'_, '_>, jid: &FullJid, number: u64, stanza: &Stanza) {
    let Some(alert) = Alert::of(stanza, cx) else {
        return;
    };
    emit_push_needed(cx, Some(jid.resource().as_str()), Reason::Asleep, &alert);
    let budget = Budget {
        sender: Relation::Room,
        is_call: alert.is_call(),
    };
    for number in registrations_of(cx.session, jid, number) {
        outbox::send(cx, number, &[&alert], Some(budget));
    }
}

/// Notifies a member of a room's message. `occupants` has the registrations of each device that
/// gets the message itself.
pub(super) fn notify_member(cx: &mut Cx<'_, '_>, message: &Stanza, occupants: &[Vec<u64>]) {
    let Some(alert) = Alert::of(message, cx).filter(|_| cx.session.exists) else {
        return;
    };
    if occupants.is_empty() {
        emit_push_needed(cx, None, Reason::Offline, &alert);
    }
    // Any room owner can grant a membership, so the room can be a stranger.
    let budget = Budget {
        sender: cx.session.relation(message.from.as_ref()),
        is_call: alert.is_call(),
    };
    let mut absent: Vec<_> = registrations::all(cx.session)
        .iter()
        .map(|it| it.number)
        .collect();
    absent.retain(|number| !occupants.iter().any(|numbers| numbers.contains(number)));
    for number in absent {
        outbox::send(cx, number, &[&alert], Some(budget));
    }
}

/// Sends a sleeping device a notification without an alert, so that its app logs in.
pub(super) fn wake_sleeper(cx: &mut Cx<'_, '_>, jid: &FullJid, number: u64) {
    for number in registrations_of(cx.session, jid, number) {
        outbox::send(cx, number, &[], None);
    }
}

/// Writes the event `push_needed`, if a program gets it and the account is enabled.
/// `client` is a resource.
pub fn emit_push_needed(cx: &mut Cx<'_, '_>, client: Option<&str>, reason: Reason, alert: &Alert) {
    if cx.session.is_disabled() {
        return;
    }

    let Alert {
        kind,
        from,
        id,
        count,
        author,
        ..
    } = alert;
    let options = cx.step.env.options;
    let details = |has_content: bool| {
        let mut details = json!({ "client": client, "reason": reason, "kind": kind, "from": from, "id": id, "count": count });
        // The event counts for the share of `sender`, so another server must not choose it.
        if author.is_some()
            && from
                .as_ref()
                .is_some_and(|it| options.host(it.domain().as_str()).is_some())
        {
            details["sender"] = json!(author);
        }
        for (name, value) in alert.event_members.iter().filter(|_| has_content) {
            details[name] = value.clone();
        }
        details
    };
    for has_content in [false, true] {
        let filter = |it: &Receiver| it.has_push_content == has_content;
        events::emit_for(cx, EventKind::PushNeeded, filter, || details(has_content));
    }
}

/// Handles a new stanza for the account. The last argument lists the clients that got the stanza.
pub(super) fn on_stanza(cx: &mut Cx<'_, '_>, stanza: &Stanza, recipients: &[SessionId]) {
    let has_receivers = events::is_wanted(cx, EventKind::PushNeeded);
    if !has_receivers && !has_registrations(cx.session) {
        return;
    }
    let is_for_all = is_for_all_devices(cx, stanza, recipients);
    // The first copy of a message has already notified all devices that are absent or asleep.
    let is_repeated =
        is_for_all && matches!(stanza.kind, Kind::Message(_)) && cx.delivery.is_later_copy;
    let is_for_all = is_for_all && !is_repeated;
    if recipients.is_empty() && !is_for_all {
        return;
    }
    let Some(alert) = Alert::of(stanza, cx) else {
        return;
    };
    let session = &*cx.session;
    let budget = Budget {
        sender: session.relation(stanza.from.as_ref()),
        is_call: alert.is_call(),
    };
    // A client that does not take a stored message counts as absent.
    let is_present = |client: &Resource| !recipients.is_empty() || client.wants_messages();
    let concerns = |client: &&Resource| {
        (recipients.contains(&client.sid) || is_for_all && is_present(client))
            && (has_receivers || registration_of(session, client).is_some())
    };
    let is_asleep = |client: &Resource| client_state::is_inactive(client) || !client.is_attached();
    let clients: Vec<_> = session
        .resources
        .iter()
        .filter(concerns)
        .map(|it| (it.sid, is_asleep(it)))
        .collect();
    let absent = registrations::all(session)
        .iter()
        .filter(|it| is_for_all && !it.client(session).is_some_and(is_present));
    let absent: Vec<_> = absent.map(|registration| registration.number).collect();
    if !session.resources.iter().any(is_present) {
        emit_push_needed(cx, None, Reason::Offline, &alert);
    }
    for number in absent {
        outbox::send(cx, number, &[&alert], Some(budget));
    }
    for (sid, is_asleep) in clients {
        match is_asleep {
            true if is_repeated => {}
            true => notify_client(cx, sid, Some((&alert, budget))),
            false => unconfirmed::add(cx, sid, alert.clone(), recipients.is_empty()),
        }
    }
}

/// Whether devices that did not get a stanza can get it later: as a carbon copy, from the archive
/// or from the offline store.
fn is_for_all_devices(cx: &Cx<'_, '_>, stanza: &Stanza, recipients: &[SessionId]) -> bool {
    let facts = stanza.facts;
    match stanza.kind {
        Kind::Presence(_) => true,
        Kind::Message(MessageType::Normal | MessageType::Chat) if recipients.is_empty() => {
            !cx.delivery.is_refused
        }
        Kind::Message(MessageType::Normal | MessageType::Chat) => {
            // A room sends a private message to each client of the occupant (XEP-0045 §7.5).
            let is_from_occupant = [&stanza.from, &stanza.to]
                .iter()
                .all(|jid| jid.as_ref().is_some_and(Jid::is_full))
                && (facts.contains(Facts::MUC_USER)
                    || cx.session.relation(stanza.from.as_ref()) == Relation::Room);
            !is_from_occupant
                && (facts.may_be_archived() || !facts.intersects(Facts::PRIVATE | Facts::NO_COPY))
        }
        Kind::Message(_) | Kind::Iq(_) => false,
    }
}

/// Sends the device of a client one notification for its unconfirmed stanzas and a new one.
///
/// Without a new stanza no budget applies, because deadlines and lost connections are rare enough.
fn notify_client(cx: &mut Cx<'_, '_>, sid: SessionId, new: Option<(&Alert, Budget)>) {
    let mut earlier = unconfirmed::take(cx, sid);
    earlier.retain(|alert| !alert.is_blocked(cx.session));
    let Some(client) = cx
        .session
        .resources
        .get(sid)
        .filter(|_| new.is_some() || !earlier.is_empty())
    else {
        return;
    };
    let jid = client.jid.clone();
    let mut alerts = vec![];
    let earlier = earlier.iter().map(|alert| (alert, Reason::Unacknowledged));
    for (alert, reason) in earlier.chain(new.map(|(alert, _)| (alert, Reason::Asleep))) {
        emit_push_needed(cx, Some(jid.resource().as_str()), reason, alert);
        alerts.push(alert);
    }
    for number in registration_numbers(cx.session, sid) {
        outbox::send(cx, number, &alerts, new.map(|(_, budget)| budget));
    }
}

pub(super) fn registration_numbers(session: &Session, sid: SessionId) -> Vec<u64> {
    registrations::of_client(session, sid)
        .map(|registration| registration.number)
        .collect()
}

/// The app is running, so its earlier notifications need not be repeated.
fn on_client_active(cx: &mut Cx<'_, '_>, sid: SessionId) {
    for number in registration_numbers(cx.session, sid) {
        outbox::cancel(cx, number);
    }
    registrations::record_login(cx, sid);
}

fn revoke(cx: &mut Cx<'_, '_>, revocation: &Revocation) {
    registrations::revoke(cx, revocation);
    let revoked = cx
        .session
        .resources
        .iter()
        .filter(|client| client.is_revoked_by(revocation, cx.step.date));
    for sid in revoked.map(|client| client.sid).collect::<Vec<_>>() {
        unconfirmed::take(cx, sid);
    }
}

fn on_timer(cx: &mut Cx<'_, '_>) {
    for sid in cx
        .session
        .resources
        .iter()
        .map(|client| client.sid)
        .collect::<Vec<_>>()
    {
        if unconfirmed::is_overdue(cx, sid) {
            notify_client(cx, sid, None);
        }
    }
    outbox::retry(cx);
}

#[cfg(test)]
pub(crate) mod tests;
