//! The action `ask`: an outside service, a *filter*, passes, refuses or changes a message.
//!
//! The entity gets the [`Question`] before the step that handles the message, and the input waits
//! for the answer. [`FilterAnswer::apply`] then writes the answer into the input. So the step
//! depends on its input alone, and checks a changed message like any other.

use jid::Jid;
use minidom::Element;
use serde::Deserialize;

use super::stanzas::is_from_foreign_room;
use super::{of_incoming, of_outgoing, of_room};
use crate::entities::hooks::Verdict;
use crate::entities::machine::{Env, Input};
use crate::entities::room::Room;
use crate::entities::session::{Session, SmEvent};
use crate::model::classify::{Content, classify};
use crate::model::groups::clean_name;
use crate::model::rules::{Decision, Rule};
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, Kind, Stanza};
use crate::xml::limits::Limits;
use crate::xml::reader::{Event, Reader};
use crate::xml::stream::Profile;
use crate::xml::{Build, el, writer};

/// The internal child of a message that a filter has stopped.
const STOPPED: &str = "stopped-by-filter";
/// The formatted copy of a body (XEP-0071).
const XHTML: &str = "http://jabber.org/protocol/xhtml-im";
/// A message with no other children causes no question.
const UNASKED: Facts = Facts::INCIDENTAL
    .union(Facts::RECEIPT)
    .union(Facts::MARKER)
    .union(Facts::ERROR);
/// The children that servers add or route by. A filter can neither add nor remove them.
const PROTECTED: Facts = Facts::STANZA_ID
    .union(Facts::DELAY)
    .union(Facts::OCCUPANT)
    .union(Facts::MUC_USER)
    .union(Facts::CARBON)
    .union(Facts::RESULT)
    .union(Facts::PUBSUB_EVENT);

/// A message on which a filter must decide.
#[derive(Clone, Debug)]
pub struct Question {
    /// The name of the filter in the settings.
    pub filter: String,
    /// The name of the rule.
    pub rule: String,
    /// The owner of the rule's list.
    pub owner: String,
    /// The message, with both addresses.
    pub message: Stanza,
}

impl Question {
    /// The next question for an input of an account. `asked` names the filters that have answered.
    pub fn at_account(
        session: &Session,
        input: &Input,
        asked: &[String],
        env: &Env<'_>,
    ) -> Option<Self> {
        let message = match input {
            Input::Client { sid, stanza }
            | Input::SmEvent {
                sid,
                event: SmEvent::Stanza(_, stanza),
                ..
            } if needs_answer(stanza) => {
                let to = stanza.to.as_ref()?;
                let to = env.options.respelled(to).unwrap_or_else(|| to.clone());
                stanza
                    .clone()
                    .with_from(session.resources.get(*sid)?.jid.clone())
                    .with_to(to)
            }
            Input::Stanza(stanza)
                if arrives_unasked(stanza, env)
                    || is_from_foreign_room(stanza, env.options) && needs_answer(stanza) =>
            {
                return Self::first(&of_incoming(session, stanza, env), stanza, asked);
            }
            Input::Stanza(stanza) => session.submitted(stanza, env).filter(needs_answer)?,
            _ => return None,
        };
        Self::first(&of_outgoing(session, &message, env), &message, asked)
    }

    /// The next question for an input of a room.
    pub fn at_room(room: &Room, input: &Input, asked: &[String], env: &Env<'_>) -> Option<Self> {
        // Only the room knows the receiver of a private message.
        let is_private =
            |it: &Stanza| it.to.as_ref().is_some_and(|to| to.is_full()) && needs_answer(it);
        match input {
            Input::Stanza(stanza) if arrives_unasked(stanza, env) || is_private(stanza) => {
                Self::first(&of_room(room, stanza, env), stanza, asked)
            }
            _ => None,
        }
    }

    fn first(decision: &Decision, message: &Stanza, asked: &[String]) -> Option<Self> {
        decision.matches.iter().find_map(|it| {
            let filter = it
                .rule()
                .asks()
                .filter(|name| !asked.contains(name))?
                .clone();
            Some(Self {
                filter,
                rule: it.rule().name.clone(),
                owner: it.list.owner.clone(),
                message: message.clone(),
            })
        })
    }
}

fn needs_answer(stanza: &Stanza) -> bool {
    matches!(stanza.kind, Kind::Message(_))
        && !UNASKED.contains(stanza.facts)
        && classify(stanza).content != Content::Typing
        && stanza.child(STOPPED, ns::INSPECTION).is_none()
}

/// Whether a routed stanza needs an answer, and has passed no hosted account or room.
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
        && needs_answer(stanza)
}

/// The decision of a filter, in the form of its JSON.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum FilterAnswer {
    /// The later rules decide.
    Pass,
    /// The message is discarded without an error.
    Drop,
    /// The sender gets `policy-violation`.
    Refuse {
        /// The text of the error. It is cut after 255 bytes.
        reason: Option<String>,
    },
    /// The rules decide on the changed message.
    Change {
        /// The text that replaces all bodies.
        body: Option<String>,
        /// The XML that replaces the children.
        payload: Option<String>,
    },
    /// No decision has come. The sender gets `resource-constraint`, and can try again.
    #[serde(skip)]
    Unavailable,
}

impl FilterAnswer {
    /// Writes the answer into a message. A [change](changed) that is invalid counts as
    /// [`Self::Unavailable`].
    pub fn apply(&self, message: &mut Stanza, limits: &Limits) {
        let stopped = |how: &str| el(STOPPED, ns::INSPECTION).with("how", how);
        match self {
            Self::Pass => {}
            Self::Drop => message.push(&stopped("drop")),
            Self::Refuse { reason } => message.push(
                &stopped("refuse").text_of(clean_name(reason.as_deref().unwrap_or_default())),
            ),
            Self::Unavailable => message.push(&stopped("wait")),
            Self::Change { body, payload } => {
                match changed(message, body.as_deref(), payload.as_deref(), limits) {
                    Some(new) => *message = new,
                    None => Self::Unavailable.apply(message, limits),
                }
            }
        }
    }
}

/// The message with new content. `None`: the change is empty, or a client could
/// not send the result.
pub fn changed(
    message: &Stanza,
    body: Option<&str>,
    payload: Option<&str>,
    limits: &Limits,
) -> Option<Stanza> {
    body.or(payload)?;
    let is_protected = |it: &Element| {
        it.ns().starts_with(ns::INTERNAL) || Facts::of(it.name(), &it.ns()).intersects(PROTECTED)
    };
    let (kept, mut content): (Vec<_>, Vec<_>) =
        message.children().into_iter().partition(is_protected);
    if let Some(payload) = payload {
        content = read_children(payload.as_bytes(), limits)?;
        content.retain(|it| !is_protected(it));
    }
    if let Some(body) = body {
        content.retain(|it| !it.is("body", ns::CLIENT) && !it.is("html", XHTML));
        content.insert(0, el("body", ns::CLIENT).text_of(body));
    }
    let mut xml = Vec::new();
    let mut new = message.clone();
    for it in content.iter() {
        writer::element(it, ns::CLIENT, &mut xml);
    }
    new.set_children(read_children(&xml, limits)?.iter().chain(&kept));
    Some(new).filter(|new| new.inner.len() <= limits.stanza_bytes_max.max(message.inner.len()))
}

/// Reads the children of a message as if a client had sent them. The reader removes
/// internal elements.
fn read_children(xml: &[u8], limits: &Limits) -> Option<Vec<Element>> {
    let whole = [&b"<message>"[..], xml, b"</message>"].concat();
    let mut reader = Reader::of_messages(limits);
    let mut rest = &whole[..];
    reader.skip_oversized(Profile::Client);
    match reader.read(&mut rest) {
        Ok(Some(Event::Stanza(message))) if rest.is_empty() => Some(message.children()),
        _ => None,
    }
}

/// The rule that stops this stanza, or the first one that asks if a filter has stopped it.
pub(crate) fn refusing_rule<'a>(decision: &'a Decision, stanza: &Stanza) -> Option<&'a Rule> {
    let asking = decision
        .matches
        .iter()
        .map(|it| it.rule())
        .find(|rule| rule.asks().is_some());
    let is_stopped = || {
        stanza
            .child(STOPPED, ns::INSPECTION)
            .is_some_and(|it| it.attr("how") != Some("wait"))
    };
    asking
        .filter(|_| is_stopped())
        .or_else(|| decision.stopped_by())
}

/// The verdict on a message that a filter has stopped.
pub(super) fn filter_verdict(decision: &Decision, message: &Stanza) -> Option<Verdict> {
    decision.matches.iter().find_map(|it| it.rule().asks())?;
    let stopped = message.child(STOPPED, ns::INSPECTION)?;
    Some(Verdict::Refuse(
        match (stopped.attr("how"), stopped.text()) {
            (Some("drop"), _) => return Some(Verdict::Drop),
            (Some("wait"), _) => {
                let text = "The server cannot check this message now. Please try again later.";
                Condition::ResourceConstraint
                    .text(text)
                    .of_type(ErrorType::Wait)
            }
            (_, reason) if reason.is_empty() => decision.error(),
            (_, reason) => Condition::PolicyViolation
                .text(reason)
                .of_type(ErrorType::Cancel),
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(children: &str, body: Option<&str>, payload: Option<&str>) -> Option<String> {
        let message = Stanza::parse(
            format!("<message xmlns='jabber:client'>{children}</message>").as_bytes(),
        )
        .unwrap();
        changed(&message, body, payload, &Limits::DEFAULT)
            .map(|it| String::from_utf8_lossy(&it.inner).into())
    }

    #[test]
    fn a_new_body_replaces_each_copy_of_the_text() {
        let old = format!(
            "<body>a</body><body xml:lang='it'>b</body><html xmlns='{XHTML}'/><thread>t</thread>"
        );
        assert_eq!(
            change(&old, Some("c"), None).unwrap(),
            "<body>c</body><thread>t</thread>"
        );
    }

    #[test]
    fn a_change_keeps_the_elements_of_servers_and_adds_none() {
        let kept = "<delay xmlns='urn:xmpp:delay'/><submit xmlns='urn:muster:inspection:0'/>";
        let forged = "<stanza-id xmlns='urn:xmpp:sid:0'/><sent xmlns='urn:xmpp:carbons:2'/>\
            <occupant-id xmlns='urn:xmpp:occupant-id:0'/><x xmlns='http://jabber.org/protocol/muc#user'/>\
            <a xmlns='b'><author xmlns='urn:muster:author'/></a>";
        assert_eq!(
            change(&format!("<body/>{kept}"), None, Some(forged)),
            Some(format!("<a xmlns='b'/>{kept}"))
        );
    }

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
            assert!(
                needs_answer(&Stanza::parse(xml.as_bytes()).unwrap()),
                "{xml}"
            );
        }
    }

    #[test]
    fn a_change_has_the_limits_of_a_client() {
        let deep = "<a>".repeat(100) + &"</a>".repeat(100);
        for payload in ["<a>", "</message><message to='a@b'>", "<!-- a -->", &deep] {
            assert_eq!(change("", None, Some(payload)), None, "{payload}");
        }
        assert_eq!(
            [
                change("", Some(&"a".repeat(300_000)), None),
                change("", None, None)
            ],
            [None, None]
        );
        assert!(change("", Some("\0"), None).is_none_or(|it| !it.contains('\0')));
    }
}
