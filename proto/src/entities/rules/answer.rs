//! The answer of a filter, and its way into the step: a changed message, or a *mark*, which is an
//! internal child of the stanza.

use minidom::Element;
use serde::Deserialize;

use crate::entities::hooks::Verdict;
use crate::model::groups::clean_name;
use crate::model::rules::{Decision, Rule};
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, Kind, Stanza};
use crate::xml::limits::Limits;
use crate::xml::reader::{Event, Reader};
use crate::xml::stream::Profile;
use crate::xml::{Build, el, writer};

/// The mark of a stanza that a filter has stopped or answered.
const STOPPED: &str = "stopped-by-filter";
/// The mark of a stanza that a filter has passed. Its text is the key of the question.
const PASSED: &str = "passed-by-filter";
/// The formatted copy of a body (XEP-0071).
const XHTML: &str = "http://jabber.org/protocol/xhtml-im";
/// The children that servers add or route by. A filter can neither add nor remove them.
const PROTECTED: Facts = Facts::STANZA_ID
    .union(Facts::DELAY)
    .union(Facts::OCCUPANT)
    .union(Facts::MUC_USER)
    .union(Facts::CARBON)
    .union(Facts::RESULT)
    .union(Facts::PUBSUB_EVENT);

/// The decision of a filter, in the form of its JSON.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum FilterAnswer {
    /// The later rules decide.
    Pass,
    /// The stanza is discarded. Only a request gets an error.
    Drop,
    /// The sender gets an error.
    Refuse {
        /// The text of the error. It is cut after 255 bytes.
        reason: Option<String>,
        /// The name of its condition (RFC 6120 §8.3.3). Otherwise it is `policy-violation`.
        condition: Option<String>,
    },
    /// The rules decide on the changed message.
    Change {
        /// The text that replaces all bodies.
        body: Option<String>,
        /// The XML that replaces the children.
        payload: Option<String>,
    },
    /// The sender of the request gets a result, and its receiver gets nothing.
    Answer {
        /// The child of the result, as XML.
        payload: Option<String>,
    },
    /// No decision has come. The sender gets `resource-constraint`, and can try again.
    #[serde(skip)]
    Unavailable,
}

impl FilterAnswer {
    /// The stanza with this answer. `None`: a change or a result is invalid.
    pub(super) fn written_into(&self, stanza: &Stanza, limits: &Limits) -> Option<Stanza> {
        let stopped = |how: &str| el(STOPPED, ns::INSPECTION).with("how", how);
        let mark = match self {
            Self::Pass => return Some(stanza.clone()),
            Self::Change { body, payload } => {
                return changed(stanza, body.as_deref(), payload.as_deref(), limits);
            }
            Self::Drop => stopped("drop"),
            Self::Refuse { reason, condition } => {
                let condition = condition.as_deref().and_then(Condition::parse);
                stopped("refuse")
                    .with_some("condition", condition.map(Condition::name))
                    .text_of(clean_name(reason.as_deref().unwrap_or_default()))
            }
            Self::Answer { payload } => {
                let payload = payload_of(payload.as_deref().unwrap_or_default(), limits)?;
                stopped("answer").children_of(payload)
            }
            Self::Unavailable => stopped("wait"),
        };
        Some(stanza.clone().with(&mark))
    }
}

/// The children of a result: one or none (RFC 6120 §8.2.3). `None`: a client could not send them.
fn payload_of(xml: &str, limits: &Limits) -> Option<Vec<Element>> {
    if xml.trim().is_empty() {
        return Some(vec![]);
    }

    let [payload]: [Element; 1] = read_children(xml.as_bytes(), limits)?.try_into().ok()?;
    // The written form can be longer, for example because it repeats namespaces.
    let mut written = Vec::new();
    writer::element(&payload, ns::CLIENT, &mut written);
    let fits = written.len() <= limits.stanza_bytes_max;
    (fits && !payload.is("error", ns::CLIENT)).then(|| vec![payload])
}

/// The message with new content. `None`: the change is empty, or a client could
/// not send the result.
fn changed(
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

/// Whether a filter has stopped or answered the stanza.
pub(super) fn is_stopped(stanza: &Stanza) -> bool {
    stanza.child(STOPPED, ns::INSPECTION).is_some()
}

/// Records in the stanza that the question with this key was answered with `pass`.
pub(super) fn mark_passed(stanza: &mut Stanza, key: &str) {
    stanza.push(&el(PASSED, ns::INSPECTION).text_of(key));
}

/// The keys of [`mark_passed`].
pub(super) fn passed(stanza: &Stanza) -> Vec<String> {
    if stanza.tags(PASSED).next().is_none() {
        return vec![];
    }
    let marks = stanza.children().into_iter();
    Vec::from_iter(marks.filter_map(|it| it.is(PASSED, ns::INSPECTION).then(|| it.text())))
}

/// Removes the marks from a stanza that a room passes on.
pub(crate) fn remove_marks(stanza: &mut Stanza) {
    let names = [PASSED, STOPPED];
    if names.iter().any(|it| stanza.tags(it).next().is_some()) {
        stanza.remove(Facts::all(), |child| {
            names.iter().any(|it| child.is(it, ns::INSPECTION))
        });
    }
}

/// The first rule that asks, and the mark, if a filter has stopped or answered the stanza.
fn stop_of<'a>(decision: &'a Decision, stanza: &Stanza) -> Option<(&'a Rule, Element)> {
    let mut rules = decision.matches.iter().map(|it| it.rule());
    let asking = rules.find(|rule| rule.asks().is_some())?;
    Some((asking, stanza.child(STOPPED, ns::INSPECTION)?))
}

/// The rule that stops this stanza, or the first one that asks if a filter has stopped it.
pub(crate) fn refusing_rule<'a>(decision: &'a Decision, stanza: &Stanza) -> Option<&'a Rule> {
    match stop_of(decision, stanza) {
        Some((_, mark)) if mark.attr("how") == Some("answer") => None,
        Some((asking, mark)) if mark.attr("how") != Some("wait") => Some(asking),
        _ => decision.stopped_by(),
    }
}

/// The result for a request that a filter has answered. Only its payload comes from the filter.
pub(crate) fn result_of(decision: &Decision, iq: &Stanza) -> Option<Stanza> {
    if !iq.is_request() {
        return None;
    }
    let (_, mark) = stop_of(decision, iq)?;
    (mark.attr("how") == Some("answer")).then(|| iq.result(mark.children().next()))
}

/// The verdict on a stanza about which a filter has not decided.
pub(super) fn unavailable(stanza: &Stanza) -> Verdict {
    let text = match stanza.kind {
        Kind::Message(_) => "The server cannot check this message now. Please try again later.",
        _ => "The service that decides on this is not available now. Please try again later.",
    };
    Verdict::Refuse(Condition::ResourceConstraint.text(text))
}

/// The verdict on a stanza that a filter has stopped or answered.
pub(super) fn verdict(decision: &Decision, stanza: &Stanza) -> Option<Verdict> {
    let (_, mark) = stop_of(decision, stanza)?;
    let condition = mark.attr("condition").and_then(Condition::parse);

    Some(Verdict::Refuse(
        match (mark.attr("how"), condition, mark.text()) {
            (Some("drop" | "answer"), ..) => return Some(Verdict::Drop),
            (Some("wait"), ..) => return Some(unavailable(stanza)),
            (_, None, reason) if reason.is_empty() => decision.error(),
            (_, None, reason) => Condition::PolicyViolation
                .text(reason)
                .of_type(ErrorType::Cancel),
            (_, Some(condition), reason) if reason.is_empty() => condition.into(),
            (_, Some(condition), reason) => condition.text(reason),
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

    #[test]
    fn the_payload_of_a_result_is_one_checked_element_or_none() {
        let read = |xml: &str| payload_of(xml, &Limits::DEFAULT).map(|it| it.len());
        assert_eq!(
            ["", " \n", "<a xmlns='b'><c/></a>"].map(read),
            [Some(0), Some(0), Some(1)]
        );

        let large = format!("<a xmlns='b'>{}</a>", "c".repeat(300_000));
        for payload in [
            "text",
            "<a xmlns='b'>",
            "<a xmlns='b'/><a xmlns='b'/>",
            "<a xmlns='b'/></message><message to='c@d'>",
            "<a xmlns='b'/></iq><iq type='set'>",
            "<error type='cancel'/>",
            "<room xmlns='urn:muster:inspection:0'/>",
            &large,
        ] {
            assert_eq!(read(payload), None, "{payload:.60}");
        }
    }
}
