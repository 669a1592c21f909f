//! The authors that another server or a component names in a message. Local services use
//! [`crate::author`] instead.

use jid::Jid;
use minidom::Element;

use crate::form::Form;
use crate::model::registries::Registries;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};

/// The addresses that the payload names. A real address comes last. A usual message is not parsed.
pub(crate) fn of(message: &Stanza, registries: &Registries) -> Vec<Jid> {
    let (Kind::Message(kind), Some(from)) = (message.kind, &message.from) else {
        return vec![];
    };
    let has = |facts| message.facts.contains(facts);
    let may_name = has(Facts::MUC_USER) && kind != MessageType::Groupchat
        || has(Facts::OTHER) && kind == MessageType::Normal && from.is_bare()
        || has(Facts::PUBSUB_EVENT) && from.node().is_none();
    if !may_name || registries.host(from.domain().as_str()).is_some() {
        return vec![];
    }
    message
        .children()
        .iter()
        .flat_map(|child| in_child(from, child))
        .collect()
}

fn in_child(from: &Jid, child: &Element) -> Vec<Jid> {
    match (child.name(), child.ns().as_str()) {
        // An invitation or a refusal (XEP-0045 §7.8.2).
        ("x", ns::MUC_USER) if from.is_bare() => addresses(child, "from"),
        // Some rooms add the real address to private messages.
        ("x", ns::MUC_USER) => addresses(child, "jid"),
        // A request for voice (XEP-0045 §8.6) or for a subscription (XEP-0060 §8.6).
        ("x", ns::DATA) => {
            let Ok(form) = Form::parse(child) else {
                return vec![];
            };
            let requester = form
                .value("muc#jid")
                .or(form.value("pubsub#subscriber_jid"));
            requester
                .and_then(|jid| Jid::new(jid).ok())
                .into_iter()
                .collect()
        }
        ("event", ns::PUBSUB_EVENT) => {
            // An event with several items can have several publishers.
            let single = child
                .children()
                .filter(|items| items.children().count() == 1);
            single
                .flat_map(|items| addresses(items, "publisher"))
                .collect()
        }
        ("mentions", ns::MENTIONS) => {
            let messages = child.children().flat_map(Element::children);
            let real = messages.filter_map(|message| message.get_child("x", ns::MUC_USER));
            let occupants = child
                .children()
                .flat_map(|forwarded| addresses(forwarded, "from"));
            occupants
                .chain(real.flat_map(|x| addresses(x, "jid")))
                .collect()
        }
        _ => vec![],
    }
}

/// The addresses in this attribute of the children of an element.
fn addresses(parent: &Element, attribute: &'static str) -> Vec<Jid> {
    parent
        .children()
        .filter_map(|child| Jid::new(child.attr(attribute)?).ok())
        .collect()
}
