//! Exports an account in the Portable Import/Export Format (XEP-0227), which other servers can read. Passwords and
//! their keys are not exported.

use std::collections::HashMap;

use jid::BareJid;
use minidom::Element;

use crate::archive;
use crate::hooks::States;
use crate::ns;
use crate::pubsub::Nodes;
use crate::session::roster;
use crate::store::{Collection, collection};
use crate::xml::{self, Build, el, writer};

/// Stored fields by collection. A document is one field without a name.
pub type Stored = HashMap<Collection, Vec<(String, Vec<u8>)>>;

/// The collections that [`contents`] needs.
pub const COLLECTIONS: [Collection; 6] = [
    collection::ROSTER,
    collection::REQUESTS,
    collection::PRIVATE,
    collection::VCARD,
    collection::FEATURES,
    collection::PUBSUB,
];

/// The beginning of the document.
pub fn begin(account: &BareJid) -> Vec<u8> {
    let mut out = b"<?xml version='1.0' encoding='UTF-8'?>\n<server-data".to_vec();
    writer::attribute("xmlns", ns::PIE, &mut out);
    out.extend_from_slice(b"><host");
    writer::attribute("jid", account.domain().as_str(), &mut out);
    out.extend_from_slice(b"><user");
    writer::attribute("name", account.node().map_or("", |node| node.as_str()), &mut out);
    out.extend_from_slice(b">\n");
    out
}

/// The end of the document.
pub const END: &[u8] = b"</user></host></server-data>\n";

/// The beginning and the end of the waiting messages. [`waiting`] writes each message.
pub const WAITING: [&[u8]; 2] = [b"<offline-messages>\n", b"</offline-messages>\n"];

/// The beginning and the end of the archive. [`archived`] writes each message.
pub const ARCHIVE: [&[u8]; 2] = [b"<archive xmlns='urn:xmpp:pie:0#mam'>\n", b"</archive>\n"];

/// Everything except messages: contacts, subscription requests, private XML, the vCard, and personal events.
pub fn contents(mut stored: Stored) -> Vec<u8> {
    let mut take = |collection| stored.remove(collection).unwrap_or_default();
    let contact = |(jid, json): (String, Vec<u8>)| {
        let item = serde_json::from_slice(&json).ok()?;
        Some(roster::element(&BareJid::new(&jid).ok()?, Some(&item)))
    };
    let contacts = take(collection::ROSTER).into_iter().filter_map(contact);
    let parts = vec![el("query", ns::ROSTER).children_of(contacts)];
    let parts = parts.into_iter().chain(elements(take(collection::REQUESTS)));
    let mut out: Vec<u8> = parts.flat_map(|part| line(&part, ns::PIE)).collect();
    writer::list(&el("query", ns::PRIVATE), ns::PIE, elements(take(collection::PRIVATE)), &mut out);
    out.push(b'\n');
    out.extend(elements(take(collection::VCARD)).flat_map(|vcard| line(&vcard, ns::PIE)));
    out.extend(nodes(take(collection::FEATURES), take(collection::PUBSUB)));
    out
}

/// A waiting message.
pub fn waiting(xml: &[u8]) -> Vec<u8> {
    xml::parse(xml).map(|message| line(&message, ns::PIE)).unwrap_or_default()
}

/// A message of the archive.
pub fn archived(id: u64, xml: &[u8]) -> Vec<u8> {
    line(&archive::result(None, id, crate::xml::parse(xml)), "urn:xmpp:pie:0#mam")
}

fn line(element: &Element, inherited: &str) -> Vec<u8> {
    let mut out = vec![];
    writer::element(element, inherited, &mut out);
    out.push(b'\n');
    out
}

fn elements(fields: Vec<(String, Vec<u8>)>) -> impl Iterator<Item = Element> {
    fields.into_iter().filter_map(|(_, xml)| xml::parse(&xml))
}

/// The nodes of personal events: first their configuration, then their items.
fn nodes(features: Vec<(String, Vec<u8>)>, contents: Vec<(String, Vec<u8>)>) -> Vec<u8> {
    let states = States::read(features);
    let Some(nodes) = states.get::<Nodes>() else { return vec![] };
    let contents: HashMap<String, Vec<u8>> = contents.into_iter().collect();
    let configured = nodes.iter().map(|(name, node)| {
        el("configure", ns::PUBSUB_OWNER).with("node", name).child(node.config.form().to_element())
    });
    let mut out = line(&el("pubsub", ns::PUBSUB_OWNER).children_of(configured), ns::PIE);
    writer::enclosing(&el("pubsub", ns::PUBSUB), ns::PIE, &mut out, |inherited, out| {
        for (name, node) in nodes.iter() {
            let items = node.items.iter().filter_map(|item| {
                let content = contents.get(&format!("{name}\n{}", item.id))?;
                Some(el("item", ns::PUBSUB).with("id", item.id.clone()).children_of(xml::parse(content)))
            });
            writer::list(&el("items", ns::PUBSUB).with("node", name), inherited, items, out);
        }
    });
    out.push(b'\n');
    out
}
