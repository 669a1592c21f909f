//! Sends notifications (XEP-0357 §7), and repeats them until the app server accepts them (§7.1).
//!
//! The outbox keeps only the newest notification of each registration, because that one wakes the
//! device for all earlier stanzas. It is replicated and not stored.

use std::collections::BTreeSet;
use std::time::Duration;

use jid::Jid;
use minidom::Element;
use muster_backoff::Backoff;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::hooks::{Cx, State, Verdict};
use muster_proto::machine::{Ask, ClusterTime};
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::push::{PushError, PushFailure, PushOutcome, PushReport, Urgency};
use muster_proto::session::Session;
use muster_proto::session::strangers::Relation;
use muster_proto::stanza::{Condition, IqType, Kind, Stanza};
use muster_proto::token_bucket::{Rate, TokenBucket};
use muster_proto::xml::{self, Build, el};
use serde::{Deserialize, Serialize};

use super::details::Details;
use super::encrypted::{PRIORITY, Preview, next_shown};
use super::pause::Pause;
use super::registrations::{self, Registration};
use super::{Alert, DAY, blocking, direct};
use crate::account::inbox;

// queue: Push notifications of an account | the newest for each device | – | {RETRY}, after the pause that the service needs. Without an answer and without jitter: {RESPONSE_TIMEOUT}, or {DIRECT_TIMEOUT} if direct | The notification is abandoned after a day.

/// The prefix of the ids of notifications.
const ID_PREFIX: &str = "push-";
/// The rate of notifications for each [`Budget`] of an account. More would not wake a phone faster.
const RATE: Rate = Rate {
    tokens: 120,
    period: Duration::from_secs(60),
};
/// The delay of a notification that exceeds [`RATE`].
const DELAY: Duration = Duration::from_secs(10);
/// The pauses after errors.
const RETRY: Backoff = Backoff::millis(2_000, 300_000);
/// The first and the longest wait for an answer. It is long, because the device
/// may have been woken.
const RESPONSE_TIMEOUT: Backoff = Backoff::millis(120_000, 3_600_000);
/// The same for a direct notification. The node answers sooner, unless it has died.
const DIRECT_TIMEOUT: Backoff = Backoff::millis(20_000, 60_000);
/// The pause for a token that fpush, the app server of Monal, may have blocked after an error. The
/// block lasts ten minutes, and a request in that time can renew it.
const BLOCK_SECONDS: u32 = 11 * 60;
/// The senders that a notification remembers. With more, it is repeated whatever the user blocks.
const SENDERS_MAX: usize = 16;
/// The conditions by which an app server rejects a registration, unless the error has the type
/// `wait`. Other conditions, such as `service-unavailable` and `internal-server-error`, also
/// occur during an outage.
const PERMANENT_ERRORS: [Condition; 10] = [
    Condition::FeatureNotImplemented,
    Condition::Forbidden,
    Condition::Gone,
    Condition::ItemNotFound,
    Condition::NotAcceptable,
    Condition::NotAllowed,
    Condition::NotAuthorized,
    Condition::PolicyViolation,
    Condition::RegistrationRequired,
    Condition::SubscriptionRequired,
];

/// Selects the rate limit of a notification. Each combination has its own limit, so that no flood
/// delays the call of a contact.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) sender: Relation,
    pub(super) is_call: bool,
}

/// The token buckets of the budgets.
#[derive(Clone, Debug, Default)]
struct Buckets([[TokenBucket; 2]; 3]);

/// What a [`Notification`] waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    /// It waits for its next attempt, or for the answer.
    #[default]
    Pending,
    /// It was sent directly as a call, which a service does not keep for an offline device. Unless
    /// the user answers or the app logs in, it is sent again as a missed call.
    Ringing,
    /// The service has rejected it, so it waits for other settings or another token.
    Rejected,
    /// It is not needed any more, and only keeps the pause of its registration.
    Cancelled,
}

/// The newest notification of a registration, while it can still need an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notification {
    /// The number of its registration.
    registration: u64,
    /// The number of stanzas that it announces. With 0, it wakes the app without an alert.
    messages: u32,
    /// The senders of all stanzas since the last accepted notification. Empty: they are
    /// unknown, or too many.
    #[serde(default)]
    senders: BTreeSet<Jid>,
    /// The stanza that it shows, unless the app server gets only a count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shown: Option<Alert>,
    /// The time of the newest of these stanzas.
    since: ClusterTime,
    /// The number of times that it was repeated.
    retries: u32,
    /// Set while it waits for an answer: the random part of the request's id.
    request: Option<u64>,
    /// The time of the next attempt.
    due: ClusterTime,
    #[serde(default)]
    stage: Stage,
    /// Set if an attempt has failed since the last accepted notification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pause: Option<Pause>,
}

/// The notifications of an account, at most one for each registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outbox(Vec<Notification>);

impl State for Outbox {
    /// The number of a registration, and its new notification.
    type Change = (u64, Option<Notification>);
    const NAME: &'static str = "push-outbox";

    fn apply(&mut self, (registration, new): Self::Change) {
        self.0.retain(|old| old.registration != registration);
        self.0.extend(new);
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().map(|notification| notification.due).min()
    }
}

impl Notification {
    /// Whether the user has blocked all its senders meanwhile.
    fn is_blocked(&self, session: &Session) -> bool {
        !self.senders.is_empty()
            && self
                .senders
                .iter()
                .all(|from| blocking::is_blocked_sender(session, from))
    }

    /// Whether the app server has it, or may have it.
    fn is_sent(&self) -> bool {
        self.request.is_some() || self.stage == Stage::Ringing
    }

    fn rings_until(&self, now: ClusterTime) -> Option<ClusterTime> {
        self.shown.as_ref()?.rings_until(now)
    }
}

fn all(session: &Session) -> impl Iterator<Item = &Notification> {
    session
        .features
        .get::<Outbox>()
        .into_iter()
        .flat_map(|outbox| &outbox.0)
}

fn find(session: &Session, registration: u64) -> Option<Notification> {
    all(session)
        .find(|notification| notification.registration == registration)
        .cloned()
}

fn put(cx: &mut Cx<'_, '_>, notification: Notification) {
    cx.change::<Outbox>(&(notification.registration, Some(notification)));
}

fn remove(cx: &mut Cx<'_, '_>, registration: u64) {
    cx.change::<Outbox>(&(registration, None));
}

/// Lets a notification wait until the end of a pause.
fn hold(cx: &mut Cx<'_, '_>, notification: Notification, pause: Pause) {
    let (now, random) = (cx.step.now, cx.step.random);
    let due = if pause.is_rejection() {
        // No event announces new settings, so the timer compares them.
        now.after(RETRY.pause_after(now.since(notification.since), random))
    } else {
        // The jitter follows the pause, which is the same for many accounts.
        pause.until.after(RETRY.pause(notification.retries, random))
    };

    put(
        cx,
        Notification {
            request: None,
            due,
            pause: Some(pause),
            ..notification
        },
    );
}

/// Gives up the notification of a registration. A pause that the service needs continues.
pub(super) fn cancel(cx: &mut Cx<'_, '_>, registration: u64) {
    let Some(old) = find(cx.session, registration) else {
        return;
    };
    let pause = old
        .pause
        .filter(|it| !it.is_rejection() && cx.step.now < it.until);

    match pause {
        Some(pause) => {
            let cancelled = Notification {
                messages: 0,
                shown: None,
                request: None,
                due: pause.until,
                stage: Stage::Cancelled,
                ..old
            };
            put(cx, cancelled);
        }
        None => remove(cx, registration),
    }
}

/// A registration has a new token or another environment. Its notification is sent again, and the
/// answer and the pause for the old token are ignored.
pub(super) fn resend(cx: &mut Cx<'_, '_>, registration: u64) {
    if let Some(old) = find(cx.session, registration) {
        let due = cx.step.now;
        put(
            cx,
            Notification {
                request: None,
                due,
                pause: None,
                ..old
            },
        );
    }
}

/// Lets the waiting notifications continue without the texts of the selected stanzas.
pub(super) fn remove_texts(cx: &mut Cx<'_, '_>, selects: impl Fn(&Alert) -> bool) {
    let selected = all(cx.session).filter(|it| it.shown.as_ref().is_some_and(&selects));
    for mut notification in Vec::from_iter(selected.cloned()) {
        notification.shown.iter_mut().for_each(Alert::remove_text);
        put(cx, notification);
    }
}

/// Removes the notifications of registrations that have ended.
pub(super) fn remove_orphans(cx: &mut Cx<'_, '_>) {
    let numbers = all(cx.session).map(|notification| notification.registration);
    let orphans: Vec<_> = numbers
        .filter(|number| registrations::find(cx.session, *number).is_none())
        .collect();
    for number in orphans {
        remove(cx, number);
    }
}

/// Notifies a registration of new stanzas, or only wakes its app. The notification
/// replaces one that waits.
///
/// A silent notification takes over the count of an unanswered alert, because that
/// alert can still fail.
pub(super) fn send(
    cx: &mut Cx<'_, '_>,
    registration: u64,
    alerts: &[&Alert],
    budget: Option<Budget>,
) {
    let Some(target) = registrations::find(cx.session, registration).cloned() else {
        return;
    };
    let only_wakes = alerts.is_empty();
    let alerts: Vec<_> = alerts
        .iter()
        .filter(|alert| !alert.muted.contains(&registration))
        .collect();
    if alerts.is_empty() && !only_wakes {
        return;
    }

    let now = cx.step.now;
    let old = find(cx.session, registration);
    let pause = old.as_ref().and_then(|old| old.pause);
    let old = old.filter(|old| old.stage != Stage::Cancelled && !old.is_blocked(cx.session));
    let old = old.as_ref();
    let messages = alerts
        .iter()
        .fold(0_u32, |sum, it| sum.saturating_add(it.count));
    let new = alerts.iter().filter_map(|alert| alert.sender());
    let mut senders: BTreeSet<_> = new
        .chain(old.iter().flat_map(|old| &old.senders))
        .cloned()
        .collect();
    if only_wakes || old.is_some_and(|old| old.senders.is_empty()) || senders.len() > SENDERS_MAX {
        senders.clear();
    }

    let waiting = old.filter(|old| !old.is_sent());
    let included = if messages == 0 { old } else { waiting };
    let messages = messages.saturating_add(included.map_or(0, |old| old.messages));
    if messages == 0
        && target
            .device
            .as_ref()
            .is_some_and(|device| !device.takes_background)
    {
        return;
    }

    let mut shown = included.and_then(|old| old.shown.clone());
    let needs_details = target.needs_details(cx);
    if needs_details || target.needs_preview() {
        shown = alerts
            .iter()
            .fold(shown, |shown, new| next_shown(shown, new, now));
    } else {
        // The app server has lost its trust since the earlier notification.
        shown = None;
    }
    if let Some(alert) = &mut shown {
        // A notification can wait for a day, so it keeps nothing of unbounded size.
        alert.event_members.clear();
        alert.details.take_if(|_| !needs_details);
    }

    // A call must not ring twice.
    if let Some(sent) = included.filter(|old| old.is_sent())
        && let Some(call) = shown.as_mut().filter(|it| it.rings_until(now).is_some())
    {
        if sent.stage == Stage::Ringing {
            // The end of the call wakes the app.
            return;
        }
        call.stop_ringing();
    }

    let delayed = now.after(DELAY);
    let due = waiting.map_or(delayed, |old| old.due.min(delayed));
    let notification = Notification {
        registration,
        messages,
        senders,
        shown,
        since: now,
        retries: 0,
        request: None,
        due,
        stage: Stage::Pending,
        pause,
    };
    let is_new_call = alerts.iter().any(|it| it.rings_until(now).is_some());
    if let Some(pause) = pause.filter(|it| it.holds(cx, &target, is_new_call)) {
        report(cx, &target, PushOutcome::Delayed);
        return hold(cx, notification, pause);
    }

    let is_allowed = budget.is_none_or(|Budget { sender, is_call }| {
        let Buckets(buckets) = cx.session.transient().value();
        buckets[sender as usize][usize::from(is_call)].take(1, &RATE, now.since_origin())
    });
    if is_allowed {
        return publish(cx, &target, notification);
    }
    report(cx, &target, PushOutcome::Delayed);
    put(cx, notification);
}

/// A client has answered or rejected a call. A notification that waits must not ring any more, and
/// the call is not missed.
pub(super) fn on_call_answered(cx: &mut Cx<'_, '_>, answer: &Stanza) {
    let now = cx.step.now;
    let is_ended = |call: &Alert| call.is_ended_by(&Preview::of(answer, now), now);
    let ended = all(cx.session).filter(|it| it.shown.as_ref().is_some_and(is_ended));

    for mut notification in ended.cloned().collect::<Vec<_>>() {
        notification.shown.iter_mut().for_each(Alert::stop_ringing);
        if notification.stage == Stage::Ringing {
            // Only the stanzas that had waited with the call still need an alert.
            notification.shown = None;
            notification.messages = notification.messages.saturating_sub(1);
        }

        match notification.messages {
            0 => cancel(cx, notification.registration),
            _ => put(cx, notification),
        }
    }
}

/// Sends the notifications whose time has come.
pub(super) fn retry(cx: &mut Cx<'_, '_>) {
    remove_orphans(cx);
    let now = cx.step.now;
    for notification in all(cx.session)
        .filter(|it| it.due <= now)
        .cloned()
        .collect::<Vec<_>>()
    {
        let Some(target) = registrations::find(cx.session, notification.registration).cloned()
        else {
            continue;
        };
        if notification.request.is_some() {
            report(cx, &target, PushOutcome::Failed(PushFailure::Timeout));
        }

        let is_rejected = notification.stage == Stage::Rejected;
        let pause = notification.pause.filter(|it| {
            it.holds(cx, &target, false) || is_rejected && it.rejects_settings(cx, &target)
        });
        if notification.stage == Stage::Cancelled || notification.is_blocked(cx.session) {
            cancel(cx, target.number);
        } else if notification.since.after(DAY) <= now {
            if !is_rejected {
                report(cx, &target, PushOutcome::Failed(PushFailure::Abandoned));
            }
            cancel(cx, target.number);
        } else if let Some(pause) = pause {
            hold(cx, notification, pause);
        } else {
            let retries = notification.retries + 1;
            publish(
                cx,
                &target,
                Notification {
                    retries,
                    ..notification
                },
            );
        }
    }
}

/// The element `<notification/>`. Only a trusted app server can read the text and the sender of
/// a stanza.
fn payload(cx: &Cx<'_, '_>, target: &Registration, notification: &Notification) -> Element {
    let messages = notification.messages;
    let shown = notification
        .shown
        .as_ref()
        .filter(|alert| !alert.is_blocked(cx.session));
    let encrypted = shown.and_then(|alert| {
        target
            .encryption
            .as_ref()?
            .element(alert, messages, cx.step.now, cx.step.random)
    });
    let priority =
        (target.wants_priority && messages > 0).then(|| el("priority", PRIORITY).text_of("high"));
    // The settings can have changed while the notification waited.
    let details = shown
        .filter(|_| target.needs_details(cx))
        .and_then(|alert| alert.details.as_deref());
    el("notification", ns::PUSH)
        .child(encrypted.unwrap_or_else(|| summary(messages, details)))
        .children_of(priority)
}

fn summary(messages: u32, details: Option<&Details>) -> Element {
    let count = Field::text("message-count").value(messages.to_string());
    let mut summary = Form::new(FormKind::Submit, ns::PUSH_SUMMARY).field(count);
    if messages > 0 {
        // App servers give a notification high priority only if it has this field.
        let usual = || vec![Field::text("last-message-body").value("New message")];
        let fields = details.and_then(Details::summary_fields);
        summary.fields.extend(fields.map_or_else(usual, Vec::from));
    }
    summary.to_element()
}

/// §7.
fn publish(cx: &mut Cx<'_, '_>, target: &Registration, notification: Notification) {
    let is_suspended = cx
        .step
        .options
        .unavailability(cx.session.address.domain().as_str())
        .is_some();
    if is_suspended || cx.session.is_disabled() {
        return cancel(cx, target.number);
    }
    let request = cx.step.random;
    let id = format!("{ID_PREFIX}{:x}-{request:x}", target.number);
    let timeout = if target.device.is_some() {
        DIRECT_TIMEOUT
    } else {
        RESPONSE_TIMEOUT
    };
    let due = cx.step.now.after(timeout.limit(notification.retries));
    let mut notification = Notification {
        request: Some(request),
        due,
        stage: Stage::Pending,
        ..notification
    };

    if let Some(device) = target.device.as_deref() {
        let shown = notification
            .shown
            .as_ref()
            .filter(|alert| !alert.is_blocked(cx.session));
        let mut push = direct::Draft::new(cx, id, device.clone(), shown, notification.messages);
        if push.urgency == Urgency::Call {
            notification.stage = Stage::Ringing;
        } else {
            push.is_collapsible = registrations::count_stored(cx, target);
        }
        put(cx, notification);
        report(cx, target, PushOutcome::Sent);
        return send_directly(cx, target.number, push);
    }

    put(cx, notification.clone());
    let item = el("item", ns::PUBSUB).child(payload(cx, target, &notification));
    let publish = el("publish", ns::PUBSUB)
        .with_some("node", target.node.as_ref())
        .child(item);
    let options = target
        .options
        .as_ref()
        .and_then(|options| xml::parse(options.as_bytes()));
    let options = options.map(|options| el("publish-options", ns::PUBSUB).child(options));
    let pubsub = el("pubsub", ns::PUBSUB).child(publish).children_of(options);
    let iq = Stanza::iq(IqType::Set, &id, Some(&pubsub));
    let iq = iq
        .with_from(cx.session.address.clone())
        .with_to(target.service.clone());
    if !cx.session.may_send(&iq, cx.step) {
        report(cx, target, PushOutcome::Failed(PushFailure::NoRoute));
        return cancel(cx, target.number);
    }
    report(cx, target, PushOutcome::Sent);
    cx.step.route(iq);
}

/// Gives a notification to the node, with the number of all unread messages. A call does not
/// wait for that number.
fn send_directly(cx: &mut Cx<'_, '_>, registration: u64, draft: direct::Draft) {
    let is_call = draft.urgency == Urgency::Call;
    let send = move |cx: &mut Cx<'_, '_>, unread: Option<u32>| {
        if find(cx.session, registration).is_some() {
            let push = draft.finish(unread);
            cx.step
                .ask(|to| Ask::Push(Box::new(push), to), |_, (), _| {});
        }
    };
    if is_call {
        send(cx, None)
    } else {
        inbox::unread_total(cx, send)
    }
}

/// §7.1: handles the answer to a notification. Only a permanent error ends the registration.
pub(super) fn on_response(cx: &mut Cx<'_, '_>, answer: &Stanza) -> Verdict {
    let hex = |text| u64::from_str_radix(text, 16).ok();
    let id = answer
        .id
        .as_deref()
        .and_then(|id| id.strip_prefix(ID_PREFIX)?.split_once('-'));
    let Some((number, request)) = id.and_then(|(number, request)| hex(number).zip(hex(request)))
    else {
        return Verdict::Pass;
    };
    let target = registrations::find(cx.session, number).filter(|it| {
        let sender = if it.device.is_some() {
            cx.session.address.as_str()
        } else {
            it.service.as_str()
        };
        answer
            .from
            .as_ref()
            .is_some_and(|from| from.as_str() == sender)
    });
    let Some(target) = target.cloned() else {
        return Verdict::Pass;
    };

    let current = find(cx.session, number);
    let mut error = match answer.kind {
        Kind::Iq(IqType::Result) => target.device.as_ref().and_then(|_| PushError::of(answer)),
        _ => Some(failure(answer, &target, current.as_ref(), cx.step.options)),
    };
    let registered = target.device.as_ref().and_then(|device| device.registered);
    // The app has registered again since then.
    if let Some(error) = error
        .as_mut()
        .filter(|it| it.invalid_at.is_some_and(|at| Some(at) < registered))
    {
        error.reason = PushFailure::Rejected;
    }
    report(
        cx,
        &target,
        error.map_or(PushOutcome::Accepted, |it| PushOutcome::Failed(it.reason)),
    );

    let now = cx.step.now;
    let is_newest = current
        .as_ref()
        .is_some_and(|it| it.request == Some(request));
    match (error, current) {
        // The answer to an earlier request can concern a token that the app has replaced.
        _ if !is_newest && target.device.is_some() => {}
        (Some(error), _) if error.reason == PushFailure::Refused => {
            registrations::remove(cx, vec![number])
        }
        (Some(error), Some(current)) if !is_newest && current.pause.is_none() => {
            let pause = Some(Pause::after(error, now));
            put(cx, Notification { pause, ..current });
        }
        (_, None) => {}
        _ if !is_newest => {}
        (None, Some(call)) if call.stage == Stage::Ringing => {
            let due = call.rings_until(now).unwrap_or(now);
            put(
                cx,
                Notification {
                    request: None,
                    due,
                    pause: None,
                    ..call
                },
            );
        }
        (Some(error), Some(failed)) if error.reason != PushFailure::NoRoute => {
            let pause = Pause::after(error, now);
            let stage = if pause.is_rejection() {
                Stage::Rejected
            } else {
                Stage::Pending
            };
            hold(cx, Notification { stage, ..failed }, pause);
        }
        (_, Some(_)) => remove(cx, number),
    }
    Verdict::Drop
}

/// Classifies the error response of an app server.
fn failure(
    answer: &Stanza,
    target: &Registration,
    current: Option<&Notification>,
    options: &Options,
) -> PushError {
    let domain = target.service.domain().as_str();
    // This server has made the error itself, so it says nothing about the registration.
    if options.host(domain).is_none() && options.remote(domain).is_none() {
        return PushFailure::NoRoute.into();
    }
    let Some(error) = answer.child("error", ns::CLIENT) else {
        return PushFailure::Error.into();
    };

    let is = |condition: Condition| error.has_child(condition.name(), ns::STANZAS);
    let may_follow_error = current.is_none_or(|it| it.pause.is_some() || it.retries > 0);
    if is(Condition::RemoteServerNotFound) || is(Condition::RemoteServerTimeout) {
        PushFailure::Unreachable.into()
    } else if error.attr("type") == Some("wait") || !PERMANENT_ERRORS.into_iter().any(is) {
        PushFailure::Error.into()
    } else if is(Condition::PolicyViolation) && may_follow_error {
        // fpush reports a short block with the same condition as an invalid token.
        PushError {
            retry_seconds: BLOCK_SECONDS,
            ..PushFailure::Error.into()
        }
    } else {
        PushFailure::Refused.into()
    }
}

fn report(cx: &mut Cx<'_, '_>, target: &Registration, outcome: PushOutcome) {
    let domain = target.service.domain().as_str();
    let service = target
        .device
        .as_ref()
        .map(|device| format!("{} for {domain}", device.service.name()));
    cx.step.out.pushes.push(PushReport {
        domain: service.as_deref().unwrap_or(domain).into(),
        outcome,
    });
}
