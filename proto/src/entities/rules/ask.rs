//! The action `ask`: an outside service, a *filter*, passes or refuses a stanza, changes a message,
//! or answers a request.
//!
//! The entity gets the [`Question`] before the step that handles the stanza, and the input waits
//! for the answer. [`Question::apply`] then writes the answer into the input. So the step
//! depends on its input alone, and checks a changed message like any other.
//!
//! The first entity asks about a message or a contact request, because it stores them. A hosted
//! receiver asks about a join or a request, because only it knows its occupants, bans and blocks.

use jid::{BareJid, Jid};
use minidom::Element;

pub use super::answer::FilterAnswer;
use super::answer::{self, remove_marks, result_of};
use super::stanzas::{is_for_other_entity, is_from_foreign_room, of_service_request};
use super::{enforce, of_incoming, of_outgoing, of_room};
use crate::entities::hooks::Verdict;
use crate::entities::machine::{Env, Input, Machine, SessionId, Step};
use crate::entities::room::Room;
use crate::entities::room::affiliations::{Affiliation, Role};
use crate::entities::session::{Session, SmEvent};
use crate::model::classify::{Content, classify};
use crate::model::options::HostKind;
use crate::model::rule_evaluation::{host_of, is_mucsub};
use crate::model::rules::{Decision, Topic};
use crate::ns;
use crate::stanza::{Condition, Facts, Kind, MessageType, PresenceType, Stanza};
use crate::xml::limits::Limits;

/// A message with no other children causes no question.
const UNASKED: Facts = Facts::INCIDENTAL
    .union(Facts::RECEIPT)
    .union(Facts::MARKER)
    .union(Facts::ERROR);

/// A stanza on which a filter must decide.
#[derive(Clone, Debug)]
pub struct Question {
    /// The name of the filter in the settings.
    pub filter: String,
    /// The name of the rule.
    pub rule: String,
    /// The owner of the rule's list.
    pub owner: String,
    /// The subject of the filter's decision.
    pub topic: Topic,
    /// The stanza, with both addresses.
    pub stanza: Stanza,
    /// The sender, or the user whom a moderator subscribes to a room.
    pub user: BareJid,
    /// The room of a join, or the hosted room that gets a request.
    pub room: Option<BareJid>,
    /// The nickname that the user asks for, or else has in that room.
    pub nickname: Option<String>,
    /// The user's present affiliation and role, if the room is hosted.
    pub standing: Option<(Affiliation, Role)>,
    /// A room has relayed the stanza from an occupant to this account alone. The room's other
    /// stanzas need not wait for the answer.
    pub is_relayed: bool,
}

impl Question {
    /// The next question for a stanza at an account. `client` is the session that has sent it.
    /// `asked` has the [keys](Self::key) of the questions that have an answer.
    pub fn at_account(
        session: &Session,
        stanza: &Stanza,
        client: Option<SessionId>,
        asked: &[String],
        env: &Env<'_>,
    ) -> Option<Self> {
        let stanza = match client {
            Some(_) if topics(stanza).is_empty() => return None,
            Some(sid) => {
                let to = match &stanza.to {
                    Some(to) => env.options.respelled(to).unwrap_or_else(|| to.clone()),
                    None if stanza.is_request() => session.address.clone().into(),
                    None => return None,
                };
                let from: Jid = match stanza.kind {
                    Kind::Presence(PresenceType::Subscribe) => session.address.clone().into(),
                    _ => session.resources.get(sid)?.jid.clone().into(),
                };
                stanza.clone().with_from(from).with_to(to)
            }
            None if is_asked_on_arrival(session, stanza, env) => {
                // A request to an account is no way into a room.
                let topic = *topics(stanza).last()?;
                let decision = of_incoming(session, stanza, env);
                let question = Self::first(&decision, stanza, &[topic], asked)?;
                return Some(Self {
                    is_relayed: is_relayed(session, stanza, env),
                    ..question
                });
            }
            None => session.submitted(stanza, env)?,
        };

        let topics = topics(&stanza);
        let is_for_receiver = !matches!(topics, [Topic::Message | Topic::Subscription])
            && is_for_other_entity(&stanza, env.options);
        // A filter must not answer for a suspended domain.
        let is_refused =
            stanza.is_request() && env.options.refusal_while_inactive(&stanza).is_some();
        if is_for_receiver || is_refused {
            return None;
        }
        Self::first(&of_outgoing(session, &stanza, env), &stanza, topics, asked)
    }

    /// The next question for a stanza to a room.
    pub fn at_room(room: &Room, stanza: &Stanza, asked: &[String], env: &Env<'_>) -> Option<Self> {
        if !matches!(stanza.kind, Kind::Message(_)) {
            return Self::in_room(room, stanza, &of_room(room, stanza, env), asked, env);
        }

        // Only the room knows the receiver of a private message.
        let is_private = stanza.to.as_ref().is_some_and(|to| to.is_full());
        if !arrives_unasked(stanza, env) && !is_private || topics(stanza).is_empty() {
            return None;
        }
        let decision = of_room(room, stanza, env);
        Self::first(&decision, stanza, &[Topic::Message], asked)
    }

    /// The next question for a presence or an IQ to a room.
    fn in_room(
        room: &Room,
        stanza: &Stanza,
        decision: &Decision,
        asked: &[String],
        env: &Env<'_>,
    ) -> Option<Self> {
        let from = stanza.from.as_ref()?;
        if decision.matches.is_empty() || answer::is_stopped(stanza) {
            return None;
        }

        let entry = room.entry_of(stanza, env);
        let is_request = topics(stanza).contains(&Topic::Request)
            && room.serves_request(stanza, env)
            && !room.bars(from, env);
        let topics = entry.iter().map(|it| it.topic);
        let topics = Vec::from_iter(topics.chain(is_request.then_some(Topic::Request)));
        let question = Self::first(decision, stanza, &topics, asked)?;

        let entry = entry.filter(|it| it.topic == question.topic);
        let user = entry.as_ref().map_or(from, |it| &it.user);
        let (affiliation, occupant) = room.standing_of(user, env);
        let subscribed = || Some(room.subscription(&user.to_bare())?.nick.clone());
        let present = || occupant.map(|it| it.nick().to_owned()).or_else(subscribed);
        Some(Self {
            user: user.to_bare(),
            room: Some(room.address.clone()),
            nickname: question.nickname.clone().or_else(present),
            standing: Some((affiliation, occupant.map_or(Role::None, |it| it.role))),
            ..question
        })
    }

    /// The next question for a stanza to a host, or to a node of a service.
    pub fn at_service(stanza: &Stanza, asked: &[String], env: &Env<'_>) -> Option<Self> {
        let decision = of_service_request(stanza, env);
        if decision.matches.is_empty() || topics(stanza).is_empty() {
            return None;
        }
        Self::first(&decision, stanza, &[Topic::Request], asked)
    }

    fn first(
        decision: &Decision,
        stanza: &Stanza,
        topics: &[Topic],
        asked: &[String],
    ) -> Option<Self> {
        let (topic, filter, found) = topics.iter().find_map(|topic| {
            decision.asking(*topic).find_map(|it| {
                let filter = it.rule().asks()?;
                (!asked.contains(&key(filter, *topic))).then_some((*topic, filter, it))
            })
        })?;

        let room = stanza.to.as_ref();
        let room = room.filter(|_| matches!(topic, Topic::Join | Topic::NewRoom));
        let nickname = room.and_then(|to| match to.resource() {
            Some(nick) => Some(nick.as_str().to_owned()),
            None => Some(
                stanza
                    .child("subscribe", ns::MUCSUB)?
                    .attr("nick")?
                    .to_owned(),
            ),
        });
        Some(Self {
            filter: filter.clone(),
            rule: found.rule().name.clone(),
            owner: found.list.owner.clone(),
            topic,
            stanza: stanza.clone(),
            user: stanza.from.as_ref()?.to_bare(),
            room: room.map(Jid::to_bare),
            nickname,
            standing: None,
            is_relayed: false,
        })
    }

    /// Tells the question apart from the others about the same input.
    pub fn key(&self) -> String {
        key(&self.filter, self.topic)
    }

    /// The stanza as the filter gets it. Only a message keeps its passwords, because the filter can
    /// replace its children.
    pub fn shown(&self) -> Stanza {
        let mut stanza = self.stanza.without_internal().into_owned();
        if self.topic != Topic::Message {
            let mut children = stanza.children();
            children.iter_mut().for_each(remove_passwords);
            stanza.set_children(&children);
        }
        stanza
    }

    /// Whether the answer suits the topic, and its XML is valid.
    pub fn accepts(&self, answer: &FilterAnswer, limits: &Limits) -> bool {
        self.answered(answer, &self.stanza, limits).is_some()
    }

    fn answered(&self, answer: &FilterAnswer, stanza: &Stanza, limits: &Limits) -> Option<Stanza> {
        match answer {
            FilterAnswer::Change { .. } if self.topic != Topic::Message => None,
            FilterAnswer::Answer { .. } if self.topic != Topic::Request => None,
            _ => answer.written_into(stanza, limits),
        }
    }

    /// Writes the answer into the stanza of the input. One that the question does not
    /// [accept](Self::accepts) counts as [`FilterAnswer::Unavailable`].
    pub fn apply(&self, answer: &FilterAnswer, stanza: &mut Stanza, limits: &Limits) {
        match self.answered(answer, stanza, limits) {
            Some(new) => *stanza = new,
            None => self.apply(&FilterAnswer::Unavailable, stanza, limits),
        }
        // See `enforce_in_room`.
        if self.standing.is_some() && matches!(answer, FilterAnswer::Pass) {
            answer::mark_passed(stanza, &self.key());
        }
    }
}

/// The stanza of an input that can cause a question, and the session of the client that has sent it.
pub fn subject(input: &Input) -> Option<(&Stanza, Option<SessionId>)> {
    match input {
        Input::Stanza(stanza) => Some((stanza, None)),
        Input::Client { sid, stanza }
        | Input::SmEvent {
            sid,
            event: SmEvent::Stanza(_, stanza),
            ..
        } => Some((stanza, Some(*sid))),
        _ => None,
    }
}

/// The full address of a stanza's sender, unless a room would send such a stanza to all occupants.
/// The stanzas of one such address never overtake each other.
pub fn private_sender(stanza: &Stanza) -> Option<&Jid> {
    let is_public = matches!(
        stanza.kind,
        Kind::Presence(_) | Kind::Message(MessageType::Groupchat)
    );
    stanza.from.as_ref().filter(|it| it.is_full() && !is_public)
}

/// See [`Question::is_relayed`]. An address of another server counts as a room if a client has sent
/// its presence to another nickname there.
fn is_relayed(session: &Session, stanza: &Stanza, env: &Env<'_>) -> bool {
    private_sender(stanza).is_some_and(|from| {
        let is_nickname =
            |to: &Jid| to.is_full() && to != from && to.as_bare_str() == from.as_bare_str();
        let mut directed = session.resources.iter().flat_map(|it| &it.directed);

        is_from_foreign_room(stanza, env.options)
            || host_of(from, env.options).is_none() && directed.any(is_nickname)
    })
}

fn key(filter: &str, topic: Topic) -> String {
    format!("{filter} {}", topic.name())
}

/// Empties the passwords of rooms and accounts. An app's own elements stay as they are.
fn remove_passwords(payload: &mut Element) {
    fn visit(element: &mut Element, is_of_server: bool) {
        let is_secret = match element.name() {
            "password" => true,
            "field" => element
                .attr("var")
                .is_some_and(|var| var.contains("password") || var.ends_with("_roomsecret")),
            _ => false,
        };
        let is_flag = element.attr("var") == Some("muc#roomconfig_passwordprotectedroom");
        let is_of_server = is_of_server || HAVE_PASSWORDS.contains(&element.ns().as_str());

        if is_of_server && is_secret && !is_flag {
            element.take_nodes();
        } else if is_of_server {
            element.attrs_mut().remove("", "password");
        }
        for child in element.children_mut() {
            visit(child, is_of_server);
        }
    }
    const HAVE_PASSWORDS: [&str; 7] = [
        ns::MUC,
        ns::MUC_OWNER,
        ns::MUCSUB,
        ns::BOOKMARKS,
        ns::STORAGE_BOOKMARKS,
        ns::REGISTER,
        ns::COMMANDS,
    ];

    visit(payload, false);
}

/// The question that rules can ask, judged by the stanza alone. Answers and leaves
/// have no topic, so a filter cannot delay or prevent them.
fn topics(stanza: &Stanza) -> &'static [Topic] {
    let is_askable = || {
        let payload = stanza.payload.as_ref();
        payload.is_some_and(|it| !it.ns.starts_with(ns::INTERNAL))
            && !is_mucsub(stanza, "unsubscribe")
    };
    let topics: &[Topic] = match stanza.kind {
        Kind::Message(_)
            if !UNASKED.contains(stanza.facts) && classify(stanza).content != Content::Typing =>
        {
            &[Topic::Message]
        }
        Kind::Presence(PresenceType::Subscribe) => &[Topic::Subscription],
        Kind::Presence(PresenceType::Available) if stanza.facts.contains(Facts::MUC) => {
            &[Topic::Join]
        }
        Kind::Iq(_) if !stanza.is_request() || !is_askable() => return &[],
        Kind::Iq(_) if is_mucsub(stanza, "subscribe") => &[Topic::Join, Topic::Request],
        Kind::Iq(_) => &[Topic::Request],
        Kind::Message(_) | Kind::Presence(_) => return &[],
    };

    if answer::is_stopped(stanza) {
        &[]
    } else {
        topics
    }
}

/// Whether an account asks about a routed stanza, because no other entity has.
fn is_asked_on_arrival(session: &Session, stanza: &Stanza, env: &Env<'_>) -> bool {
    let Some(from) = &stanza.from else {
        return false;
    };
    let is_of_foreign_room = || is_from_foreign_room(stanza, env.options);

    match stanza.kind {
        Kind::Message(_) => arrives_unasked(stanza, env) || is_of_foreign_room(),
        Kind::Presence(PresenceType::Subscribe) => host_of(from, env.options).is_none(),
        Kind::Iq(_) if stanza.is_request() => {
            let is_first = match host_of(from, env.options) {
                None => true,
                Some(HostKind::Users) => from.node().is_some(),
                Some(_) => is_of_foreign_room(),
            };
            // A filter must not answer for a user who has blocked the sender.
            is_first && !env.features.withholds(session, stanza, env)
        }
        Kind::Presence(_) | Kind::Iq(_) => false,
    }
}

/// Whether a routed message has passed no hosted account or room, and a user may have written it.
fn arrives_unasked(stanza: &Stanza, env: &Env<'_>) -> bool {
    let is_first =
        |from: &Jid| from.node().is_none() || env.options.host(from.domain().as_str()).is_none();
    // No client has a bare address.
    let is_generated = |from: &Jid| {
        from.is_bare()
            && (stanza.is_answer()
                || (UNASKED | Facts::PUBSUB_EVENT | Facts::RESULT).contains(stanza.facts))
    };
    stanza
        .from
        .as_ref()
        .is_some_and(|from| is_first(from) && !is_generated(from))
}

/// [`enforce`] at a room, which also sends the result of a filter.
///
/// A presence or a request can wait between its question and its step, for example for the store.
/// The room can begin or end meanwhile, so the step refuses a stanza that lacks an answer now.
pub(crate) fn enforce_in_room(
    decision: &Decision,
    stanza: &mut Stanza,
    room: &Room,
    step: &mut Step<'_, Room>,
) -> Verdict {
    if matches!(stanza.kind, Kind::Message(_)) || !step.options.rules.asks() {
        return enforce(decision, stanza, step);
    }

    // No filter has been asked, so the room must not serve the request either.
    if decision.asking(Topic::Request).next().is_some()
        && topics(stanza).contains(&Topic::Request)
        && room.serves_request(stanza, step)
        && stanza.from.as_ref().is_some_and(|it| room.bars(it, step))
    {
        return Verdict::Refuse(Condition::Forbidden.text("You have no access to this room."));
    }

    let mut passed = answer::passed(stanza);
    while let Some(open) = Question::in_room(room, stanza, decision, &passed, step) {
        // A subscription that has created the room runs again, for example after a failover.
        let is_of_creator = open.topic == Topic::Join
            && passed.contains(&key(&open.filter, Topic::NewRoom))
            && stanza
                .from
                .as_ref()
                .is_some_and(|it| room.own_affiliation(&it.to_bare()) == Affiliation::Owner);
        if !is_of_creator {
            return answer::unavailable(stanza);
        }
        passed.push(open.key());
    }

    if let Some(result) = result_of(decision, stanza) {
        step.route(result);
    }
    let verdict = enforce(decision, stanza, step);
    // The room relays this request, and the account of an occupant takes only one child.
    if stanza.is_request() && stanza.to.as_ref().is_some_and(Jid::is_full) {
        remove_marks(stanza);
    }
    verdict
}

/// Applies the answers to [`Question::at_service`]. Returns whether the stanza continues.
pub(crate) fn enforce_at_service(stanza: &mut Stanza, step: &mut Step<'_, impl Machine>) -> bool {
    let decision = of_service_request(stanza, step);
    if let Some(result) = result_of(&decision, stanza) {
        step.route(result);
    }

    match enforce(&decision, stanza, step) {
        Verdict::Pass => return true,
        Verdict::Drop => {}
        Verdict::Refuse(error) => step.refuse(stanza, error),
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_avoid_the_question_by_the_form_of_its_message() {
        for (kind, children) in [
            ("error", "<body>a</body><error/>"),
            ("chat", "<result xmlns='urn:xmpp:mam:2'/>"),
            (
                "chat",
                "<received xmlns='urn:xmpp:receipts'/><a xmlns='b'/>",
            ),
            (
                "headline",
                "<event xmlns='http://jabber.org/protocol/pubsub#event'/>",
            ),
        ] {
            let xml = format!("<message xmlns='jabber:client' type='{kind}'>{children}</message>");
            assert_eq!(
                topics(&Stanza::parse(xml.as_bytes()).unwrap()),
                [Topic::Message],
                "{xml}"
            );
        }
    }
}
