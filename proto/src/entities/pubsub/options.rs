//! Options of subscriptions (XEP-0060 §6.3, §6.4). There is one: a subscriber can turn
//! notifications off and on.

use minidom::Element;

use super::container::NodeContainer;
use super::edit::save;
use super::nodes::{Change, Node};
use super::requests::{name_attribute, not_found};
use super::rights::error;
use super::subscribe::subscriber;
use crate::entities::hooks::{Cx, IqAnswer};
use crate::form::{Field, Form, FormKind};
use crate::ns;
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};
use crate::xml::{Build, el};

const DELIVER: &str = "pubsub#deliver";

fn form(delivers: bool) -> Form {
    Form::new(FormKind::Form, ns::PUBSUB_OPTIONS)
        .field(Field::boolean(DELIVER, delivers).label("Notify me of new items"))
}

/// Whether a submitted form turns notifications on; `None` if it says nothing about them.
pub(super) fn delivers(form: &Form) -> Result<Option<bool>, StanzaError> {
    let invalid = |refusal: StanzaError| refusal.detail("invalid-options", ns::PUBSUB_ERRORS);
    form.boolean(DELIVER).map_err(invalid)
}

/// The error for an address without a subscription to the node.
pub(super) fn not_subscribed() -> StanzaError {
    let text = "You have no subscription to this node under this address.";
    error(Condition::UnexpectedRequest, "not-subscribed", text)
}

/// The node of a request, and the subscription that it names.
fn subscription<'a, C: NodeContainer>(
    cx: &'a Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<(String, jid::Jid, &'a Node), StanzaError> {
    let name = name_attribute(request, "node")?;
    let jid = subscriber(iq, request)?;
    let node = super::managed::find(cx, iq, &name).ok_or_else(|| not_found(&name))?;
    if node.subscribers.contains_key(&jid) {
        Ok((name, jid, node))
    } else {
        Err(not_subscribed().of_type(ErrorType::Modify))
    }
}

/// §6.3.2.
pub(super) fn read<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let (name, jid, node) = subscription(cx, iq, request)?;
    let form = form(!node.silent.contains(&jid)).to_element();
    let options = el("options", ns::PUBSUB)
        .with("node", name)
        .with("jid", jid.as_str())
        .child(form);
    Ok(IqAnswer::Result(Some(
        el("pubsub", ns::PUBSUB).child(options),
    )))
}

/// §6.4.
pub(super) fn defaults(request: &Element) -> IqAnswer {
    let default = el("default", ns::PUBSUB).with_some("node", request.attr("node"));
    IqAnswer::Result(Some(
        el("pubsub", ns::PUBSUB).child(default.child(form(true).to_element())),
    ))
}

/// §6.3.5.
pub(super) fn write<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let (node, jid, _) = subscription(cx, iq, request)?;
    let form = Form::inside(request)?.ok_or(Condition::BadRequest)?;
    let wanted = match form.kind {
        FormKind::Submit => delivers(&form)?,
        _ => None,
    };
    let silent = wanted
        .map(|delivers| (jid, !delivers))
        .into_iter()
        .collect();
    let iq = iq.clone();
    save(
        cx,
        Change {
            node,
            silent,
            ..Change::default()
        },
        vec![],
        move |_, saved, step| match saved {
            Ok(()) => step.route(iq.result(None)),
            Err(error) => step.refuse(&iq, error),
        },
    );
    Ok(IqAnswer::Deferred)
}
