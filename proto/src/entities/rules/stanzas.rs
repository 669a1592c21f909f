//! The decisions on stanzas at accounts, rooms and external domains. Only [`enforce`]
//! counts or changes anything.

use jid::Jid;

use crate::entities::hooks::Verdict;
use crate::entities::machine::Env;
use crate::entities::room::Room;
use crate::entities::session::{Session, indirect_receivers};
use crate::model::author;
use crate::model::classify::{Content, classify};
use crate::model::domains::DomainRef;
use crate::model::options::{HostKind, Options};
use crate::model::rule_evaluation::{Traffic, host_of};
use crate::model::rules::{Action, Decision, Rule, Topic, TrafficKind};
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};

/// Decides on a stanza that an account sends. An invitation through a room must also be permitted
/// to each invited user.
pub fn of_outgoing(session: &Session, stanza: &Stanza, env: &Env<'_>) -> Decision {
    let Some(traffic) = Traffic::of(stanza, env.options) else {
        return Decision::default();
    };
    let invited = if stanza.facts.contains(Facts::INVITE) {
        indirect_receivers(stanza)
    } else {
        vec![]
    };
    let decide = |to| session.decide(Traffic { to, ..traffic }, env);
    let decision = invited
        .iter()
        .map(decide)
        .fold(decide(traffic.to), Decision::and_indirect);

    if stanza.is_request() && is_for_other_entity(stanza, env.options) {
        decision.before_questions()
    } else {
        decision
    }
}

/// Whether the stanza goes to a hosted room, or to a hosted account other than the sender's.
pub(super) fn is_for_other_entity(stanza: &Stanza, options: &Options) -> bool {
    let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
        return false;
    };
    to.node().is_some()
        && to.as_bare_str() != from.as_bare_str()
        && matches!(
            host_of(to, options),
            Some(HostKind::Users | HostKind::Rooms)
        )
}

/// Decides on a stanza to an account, unless its sender has done so. The [authors](author)
/// count as senders, too.
pub fn of_incoming(session: &Session, stanza: &Stanza, env: &Env<'_>) -> Decision {
    let Some(traffic) = Traffic::of(stanza, env.options) else {
        return Decision::default();
    };
    let host = host_of(traffic.from, env.options);
    let is_exempt = match (host, stanza.kind) {
        // No client gets the answers to the requests of the account itself.
        (None, kind) => matches!(kind, Kind::Iq(_)) && stanza.is_answer() && traffic.to.is_bare(),
        (Some(HostKind::Rooms), Kind::Presence(_) | Kind::Message(MessageType::Groupchat)) => true,
        (Some(_), _) => is_decided(stanza, traffic.from, host, env),
    };
    if is_exempt {
        return Decision::default();
    }
    let authors = author::all(stanza, env.options);
    // The counters of another domain's rules would reveal an anonymous occupant.
    let room = author::is_anonymous(stanza).then(|| traffic.from.to_bare());
    let of_author = |from| {
        let traffic = Traffic {
            from,
            room: room.as_ref(),
            ..traffic
        };
        if stanza.facts.contains(Facts::INVITE) {
            session.decide(traffic, env)
        } else {
            traffic.decide(env.options)
        }
    };
    let mut direct = session.decide(traffic, env);
    if is_from_foreign_room(stanza, env.options) && !direct.stops() {
        direct
            .matches
            .retain(|it| it.list.owner == traffic.to.domain().as_str());
    } else {
        direct = first_or_stopping(direct, &traffic, host);
    }
    direct.and(authors.iter().map(of_author))
}

/// The decision, if the rules stop a message that an [inviter](author::add_inviter) would send
/// directly, in place of `service`.
///
/// The message has passed only the filters for the service. So a rule that asks
/// another filter stops it.
pub fn against_inviter(
    session: &Session,
    direct: &Stanza,
    service: &Jid,
    env: &Env<'_>,
) -> Option<Decision> {
    let traffic = Traffic::of(direct, env.options)?;
    let traffic = Traffic {
        kinds: TrafficKind::Message.bit() | TrafficKind::Invitation.bit(),
        ..traffic
    };
    let decision = session.decide(traffic, env);
    let is_unasked = |filter| {
        !Traffic {
            to: service,
            ..traffic
        }
        .decide(env.options)
        .asks(filter)
    };
    let stops = decision.stops()
        || decision
            .matches
            .iter()
            .filter_map(|it| it.rule().asks())
            .any(is_unasked);
    stops.then_some(decision)
}

/// Whether an occupant of another hosted domain's room sends the stanza. That room has not applied
/// the receiver's list.
pub(super) fn is_from_foreign_room(stanza: &Stanza, options: &Options) -> bool {
    let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
        return false;
    };
    let is_foreign = |(domain, kind): (DomainRef, _)| {
        kind == HostKind::Rooms && domain.name.as_str() != to.domain().as_str()
    };
    from.is_full()
        && options
            .domains
            .find(from.domain().as_str())
            .is_some_and(is_foreign)
}

/// Decides on a stanza to a room, unless its sender has done so. A private stanza must also be
/// permitted to the occupant, and a way into the room must also be permitted as a join.
pub fn of_room(room: &Room, stanza: &Stanza, env: &Env<'_>) -> Decision {
    let Some(traffic) = Traffic::of(stanza, env.options) else {
        return Decision::default();
    };
    let mut as_stanza = of_room_traffic(room, stanza, traffic, env);
    let Some(entry) = room.entry_of(stanza, env) else {
        return as_stanza;
    };

    // A rule for the stanza's own kinds has been counted and applied.
    let mut as_join = room.decide_entry(&entry, Some(stanza), env);
    for it in &mut as_join.matches {
        it.is_counted = it.rule().kind_bits() & traffic.kinds != 0 && !it.rule().stops();
    }
    as_join.matches.retain(|it| {
        let rule = it.rule();
        if rule.stops() {
            // The room refuses a mere reader with its own error.
            entry.stays
        } else {
            !it.is_counted || rule.asks_about(entry.topic)
        }
    });

    if !as_join.stops() {
        as_join.matches.append(&mut as_stanza.matches);
    }
    as_join
}

fn of_room_traffic(room: &Room, stanza: &Stanza, traffic: Traffic<'_>, env: &Env<'_>) -> Decision {
    let host = host_of(traffic.from, env.options);
    let to_room = if host.is_some() && is_decided(stanza, traffic.from, host, env) {
        Decision::default()
    } else {
        let is_member = room.is_spared_by_lists(traffic.from, env);
        first_or_stopping(
            Traffic {
                is_member,
                ..traffic
            }
            .decide(env.options),
            &traffic,
            host,
        )
    };
    // A room needs the errors of its occupants, and a refusal must not reveal an
    // occupant to an outsider.
    let is_private = !matches!(
        stanza.kind,
        Kind::Presence(_) | Kind::Message(MessageType::Error)
    );
    let nick = traffic
        .to
        .resource()
        .filter(|_| is_private && room.takes_part(traffic.from));
    let target = nick.and_then(|nick| room.user_named(nick.as_str()));
    let Some(target) = target else {
        // An administrator can act from outside, and the occupants read the reason.
        let has_reason =
            stanza.is_request() && stanza.tags("reason").any(|rest| !rest.starts_with(b"/"));
        return to_room
            .and(has_reason.then(|| room.decide_admission(&traffic.from.to_bare(), env)));
    };
    let mut to_user = Traffic {
        to: target,
        room: Some(&room.address),
        ..traffic
    }
    .decide(env.options);
    if env.options.rules.asks() {
        // The filters for the address of the room get the message anyway.
        let direct = traffic.decide(env.options);
        to_user
            .matches
            .retain(|it| !it.rule().asks().is_some_and(|filter| direct.asks(filter)));
    }
    to_room.and_indirect(to_user)
}

/// Decides on a stanza of another server or a component that no account or room will receive.
pub(crate) fn of_external(stanza: &Stanza, env: &Env<'_>) -> Decision {
    let is_undecided = |it: &Traffic<'_>| match host_of(it.to, env.options) {
        Some(HostKind::Users | HostKind::Rooms) if it.to.node().is_some() => false,
        host => host.is_none() || !stanza.is_answer(),
    };
    let Some(traffic) = Traffic::of(stanza, env.options).filter(is_undecided) else {
        return Decision::default();
    };

    let decision = traffic.decide(env.options);
    if stanza.is_request() && env.options.is_host_address(traffic.to) {
        decision.before_questions()
    } else {
        decision
    }
}

/// Decides on a request to a host or to a node of a service, if a rule asks a filter about it.
/// A hosted account has asked about its own requests.
pub(super) fn of_service_request(stanza: &Stanza, env: &Env<'_>) -> Decision {
    if !stanza.is_request() || !env.options.rules.asks() {
        return Decision::default();
    }

    Traffic::of(stanza, env.options)
        .filter(|it| host_of(it.from, env.options).is_none())
        .map(|it| it.decide(env.options).counted())
        .filter(|it| it.asking(Topic::Request).next().is_some())
        .unwrap_or_default()
}

/// Decides on a message that a host or a room itself sends to another server or a component, such
/// as an event or an invitation.
pub(crate) fn of_service(stanza: &Stanza, env: &Env<'_>) -> Decision {
    let is_undecided = |it: &Traffic<'_>| {
        let is_of_service = env.options.is_host_address(it.from)
            || it.from.is_bare() && host_of(it.from, env.options) == Some(HostKind::Rooms);
        let is_to_external = host_of(it.to, env.options).is_none();
        is_of_service
            && is_to_external
            && matches!(stanza.kind, Kind::Message(_))
            && !stanza.is_answer()
    };
    let Some(traffic) = Traffic::of(stanza, env.options).filter(is_undecided) else {
        return Decision::default();
    };
    let authors = author::all(stanza, env.options);
    let decide = |from| Traffic { from, ..traffic }.decide(env.options);
    decide(traffic.from).and(authors.iter().map(decide))
}

/// Whether the stanza of a hosted address needs no decision at its receiver. Another site can
/// have had older rules.
fn is_decided(stanza: &Stanza, from: &Jid, host: Option<HostKind>, env: &Env<'_>) -> bool {
    match stanza.kind {
        _ if stanza.is_answer() => true,
        Kind::Presence(PresenceType::Unavailable) if stanza.inner.is_empty() => true,
        Kind::Presence(PresenceType::Unsubscribe | PresenceType::Unsubscribed) => true,
        // The server itself sends the requests of hosts.
        Kind::Iq(_) => from.node().is_none(),
        Kind::Presence(_) => false,
        Kind::Message(_) => {
            host == Some(HostKind::Users)
                && from.node().is_some()
                && from.is_full()
                && env.arrival.is_none()
        }
    }
}

/// Omits the matches of a stanza that passes, if an account or a room has sent it. So each
/// stanza counts once. The receiver of a request needs its matches for the questions.
fn first_or_stopping(
    decision: Decision,
    traffic: &Traffic<'_>,
    host: Option<HostKind>,
) -> Decision {
    if host.is_none() || traffic.from.node().is_none() {
        decision
    } else if traffic.stanza.is_some_and(Stanza::is_request) {
        decision.counted()
    } else if decision.stops() {
        decision
    } else {
        Decision::default()
    }
}

/// Counts the matches, and gives the verdict for the stanza.
///
/// The end of a subscription and the leave from a room always pass, so that both sides agree. A
/// rule removes their content. A request that a filter has answered is dropped, and the caller
/// sends [its result](super::result_of).
pub(crate) fn enforce(decision: &Decision, stanza: &mut Stanza, env: &Env<'_>) -> Verdict {
    use PresenceType::{Available, Subscribe, Unavailable, Unsubscribe, Unsubscribed};
    decision.count();
    let of_rule = |rule: &Rule| {
        if rule.action == Action::Refuse {
            Verdict::Refuse(decision.error())
        } else {
            Verdict::Drop
        }
    };
    let of_filter = super::answer::verdict(decision, stanza);
    let is_by_filter = of_filter.is_some();
    let Some(verdict) = of_filter.or_else(|| decision.stopped_by().map(of_rule)) else {
        return Verdict::Pass;
    };
    let [from, to] = [&stanza.from, &stanza.to].map(|it| host_of(it.as_ref()?, env.options));
    let is_by_content = decision.stopped_by().is_some_and(Rule::reads_content);
    let is_stopped_when_empty = |stanza: &mut Stanza| {
        stanza.set_children([]);
        Traffic::of(stanza, env.options).is_some_and(|it| it.decide(env.options).stops())
    };
    let gets_error = match (stanza.kind, to) {
        (Kind::Presence(Unsubscribe | Unsubscribed), _)
        | (Kind::Presence(Unavailable), Some(HostKind::Rooms)) => {
            if !stanza.inner.is_empty() || to != Some(HostKind::Rooms) {
                stanza.set_children([]);
                stanza.id = None;
            }
            return Verdict::Pass;
        }
        // Only the status is forbidden, and the receiver must see the sender go offline.
        (Kind::Presence(Unavailable), _) if is_by_content => {
            return if is_stopped_when_empty(stanza) {
                Verdict::Drop
            } else {
                Verdict::Pass
            };
        }
        (Kind::Presence(Available), _) if is_by_filter || stanza.facts.contains(Facts::MUC) => true,
        // A forbidden nickname gets an error, and a forbidden status does not.
        (Kind::Presence(Available), Some(HostKind::Rooms)) if is_by_content => {
            is_stopped_when_empty(&mut stanza.clone())
        }
        (Kind::Presence(kind), _) => kind == Subscribe,
        // A room removes an occupant who answers a message with an error (XEP-0045 §18.1.2).
        (Kind::Message(kind), Some(HostKind::Users))
            if from != to
                && (kind == MessageType::Groupchat
                    || stanza.facts.intersects(Facts::MUC_USER | Facts::AUTHOR)) =>
        {
            false
        }
        _ => !matches!(classify(stanza).content, Content::Typing | Content::Event),
    };
    match verdict {
        // Each request needs an answer (RFC 6120 §8.2.3).
        Verdict::Drop if stanza.is_request() && super::result_of(decision, stanza).is_none() => {
            Verdict::Refuse(crate::entities::hooks::UNANSWERED.into())
        }
        Verdict::Refuse(error) if gets_error => Verdict::Refuse(error),
        _ => Verdict::Drop,
    }
}
