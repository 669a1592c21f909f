//! The parts of a document in the Portable Import/Export Format (XEP-0227), which
//! other servers can read.

use std::collections::HashMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use minidom::Element;

use crate::base::codecs;
use crate::base::datetime;
use crate::entities::hooks::States;
use crate::entities::machine::{Timestamp, answers};
use crate::entities::pubsub::{Node, Nodes, PUBSUB, Subscription, content_field, parse_payload};
use crate::entities::session::offline::OFFLINE;
use crate::entities::session::roster::{self, REQUESTS, ROSTER};
use crate::entities::session::subscribed_rooms;
use crate::model::archive;
use crate::model::profile::{PRIVATE, VCARD};
use crate::model::sasl::{Credentials, Hash};
use crate::ns;
use crate::store::{Query, Reply, StoreError};
use crate::xml::{Build, el, rewrite, writer};

/// The stored data of an account, except its keys and its messages.
pub struct Stored {
    /// The account.
    pub account: BareJid,
    /// The contacts.
    pub roster: Vec<(BareJid, roster::Item)>,
    /// The fields of [`PRIVATE`], as XML.
    pub private: Vec<(String, Vec<u8>)>,
    /// The vCard.
    pub vcard: Option<Element>,
    /// The states of features.
    pub states: States,
    requests: Vec<(BareJid, Vec<u8>)>,
    payloads: Vec<(String, Vec<u8>)>,
}

impl Stored {
    /// The queries for the data. They belong to one slot, so they can be one request.
    pub fn queries(account: &BareJid) -> Vec<Query> {
        vec![
            ROSTER.all(account).query,
            PRIVATE.raw().all(account).query,
            VCARD.get(account).query,
            States::select(account).query,
            REQUESTS.raw().all(account).query,
            PUBSUB.raw().all(account).query,
        ]
    }

    /// Reads the replies to [`Stored::queries`].
    ///
    /// # Errors
    /// The replies do not fit, or the state of a feature is damaged.
    pub fn decode(account: &BareJid, replies: Vec<Reply>) -> Result<Self, StoreError> {
        let [roster, private, vcard, states, requests, payloads] = answers(replies)?;

        Ok(Self {
            account: account.clone(),
            roster: ROSTER.decode(account.as_str(), roster)?,
            private: private.into_map()?,
            vcard: VCARD.decode(account.as_str(), vcard)?,
            states: (States::select(account).decode)(states)?,
            requests: REQUESTS.raw().decode(account.as_str(), requests)?,
            payloads: payloads.into_map()?,
        })
    }
}

/// The beginning and the end of the document (§4).
pub const DOCUMENT: [&[u8]; 2] = [
    b"<?xml version='1.0' encoding='UTF-8'?>\n<server-data xmlns='urn:xmpp:pie:0'>",
    b"</server-data>\n",
];

/// The beginning and the end of a domain (§4.1).
pub fn host(domain: &str) -> [Vec<u8>; 2] {
    tags("host", "jid", domain)
}

/// The beginning and the end of an account (§4.2).
pub fn user(account: &BareJid) -> [Vec<u8>; 2] {
    tags(
        "user",
        "name",
        account.node().map_or("", |node| node.as_str()),
    )
}

fn tags(name: &str, attribute: &str, value: &str) -> [Vec<u8>; 2] {
    let mut start = format!("<{name}").into_bytes();
    writer::attribute(attribute, value, &mut start);
    start.extend_from_slice(b">\n");
    [start, format!("</{name}>\n").into_bytes()]
}

/// The encoding of salts and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEncoding {
    /// Base64 (§4.3).
    Standard,
    /// Base64 of base64, which ejabberd writes and expects.
    Twice,
}

/// The SCRAM keys of an account (§4.3). SHA-1 is the first, because ejabberd reads only one and
/// uses that hash by default.
pub fn keys(credentials: &Credentials, encoding: KeyEncoding) -> Vec<u8> {
    const SCRAM: &str = "urn:xmpp:pie:0#scram";
    let encoded = |name, bytes: &[u8]| match (STANDARD.encode(bytes), encoding) {
        (text, KeyEncoding::Standard) => el(name, SCRAM).text_of(text),
        (text, KeyEncoding::Twice) => el(name, SCRAM).text_of(STANDARD.encode(text)),
    };
    let mechanisms = [
        (Hash::Sha1, "SCRAM-SHA-1"),
        (Hash::Sha256, "SCRAM-SHA-256"),
        (Hash::Sha512, "SCRAM-SHA-512"),
    ];
    let of_hash = |(hash, mechanism): (Hash, &str)| {
        let keys = credentials.keys(hash)?;
        Some(
            el("scram-credentials", SCRAM)
                .with("mechanism", mechanism)
                .children_of([
                    el("iter-count", SCRAM).text_of(keys.iterations.to_string()),
                    encoded("salt", &keys.salt),
                    encoded("server-key", &keys.server_key),
                    encoded("stored-key", &keys.stored_key),
                ]),
        )
    };
    mechanisms
        .into_iter()
        .filter_map(of_hash)
        .flat_map(|keys| line(&keys, ns::PIE))
        .collect()
}

/// The beginning and the end of the waiting messages. [`waiting`] writes each message.
pub const WAITING: [&[u8]; 2] = [b"<offline-messages>\n", b"</offline-messages>\n"];

/// The beginning and the end of the archive. [`archived`] writes each message.
pub const ARCHIVE: [&[u8]; 2] = [b"<archive xmlns='urn:xmpp:pie:0#mam'>\n", b"</archive>\n"];

/// Everything except messages: contacts, subscription requests, private XML, the vCard, personal
/// events, and `more`.
pub fn contents(stored: Stored, nodes: &PersonalNodes, more: Option<Element>) -> Vec<u8> {
    let Stored {
        account,
        roster,
        private,
        vcard,
        requests,
        ..
    } = &stored;
    let contacts = roster
        .iter()
        .map(|(jid, item)| roster::element(jid, Some(item)));
    let requests = requests
        .iter()
        .filter_map(|(jid, xml)| codecs::element(&REQUESTS, account, jid, xml));
    let mut out = vec![];
    writer::list(&el("query", ns::ROSTER), ns::PIE, contacts, &mut out);
    out.push(b'\n');
    out.extend(requests.flat_map(|request| line(&request, ns::PIE)));
    // An empty element ends the import of ejabberd.
    if !private.is_empty() {
        let private = private
            .iter()
            .filter_map(|(name, xml)| codecs::element(&PRIVATE, account, name, xml));
        writer::list(&el("query", ns::PRIVATE), ns::PIE, private, &mut out);
        out.push(b'\n');
    }
    out.extend(
        vcard
            .iter()
            .chain(&more)
            .flat_map(|element| line(element, ns::PIE)),
    );
    let subscriptions = subscribed_rooms::exported(&stored.states);
    out.extend(subscriptions.iter().flat_map(|it| line(it, ns::PIE)));
    nodes.write(&mut out);
    out
}

/// A waiting message.
pub fn waiting(account: &BareJid, id: u64, xml: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(xml.len() + 1);
    if rewrite_message(xml, ns::PIE, &mut out) {
        out.push(b'\n');
        return out;
    }

    let message =
        codecs::element(&OFFLINE, account, id, xml).map(crate::model::author::removed_from);
    message
        .map(|message| line(&message, ns::PIE))
        .unwrap_or_default()
}

/// A message of the archive.
pub fn archived(account: &BareJid, id: u64, xml: &[u8]) -> Vec<u8> {
    const TAGS_BYTES: usize = 256;
    let mut out = Vec::with_capacity(xml.len() + TAGS_BYTES);
    out.extend_from_slice(b"<result xmlns='urn:xmpp:mam:2'");
    writer::attribute("id", &id.to_string(), &mut out);
    out.extend_from_slice(b"><forwarded xmlns='urn:xmpp:forward:0'>");
    datetime::write_delay(archive::time_of(id), &mut out);

    // An imported message can carry its time.
    if !contains(xml, "stamp") && rewrite_message(xml, ns::FORWARD, &mut out) {
        out.extend_from_slice(b"</forwarded></result>\n");
        return out;
    }
    archived_from_tree(account, id, xml)
}

fn archived_from_tree(account: &BareJid, id: u64, xml: &[u8]) -> Vec<u8> {
    let message = codecs::element(&archive::ARCHIVE, account, id, xml)
        .map(crate::model::author::removed_from);
    line(
        &crate::entities::archive::result(account.as_str(), id, message),
        "urn:xmpp:pie:0#mam",
    )
}

/// Writes a message without its tree, which costs most. Returns `false` if it needs the tree, as
/// for the removal of an author.
fn rewrite_message(xml: &[u8], inherited: &str, out: &mut Vec<u8>) -> bool {
    !contains(xml, "<author") && rewrite(xml, inherited, out)
}

fn contains(xml: &[u8], text: &str) -> bool {
    memchr::memmem::find(xml, text.as_bytes()).is_some()
}

fn line(element: &Element, inherited: &str) -> Vec<u8> {
    let mut out = vec![];
    writer::element(element, inherited, &mut out);
    out.push(b'\n');
    out
}

/// The personal eventing nodes of an account, with the content of their items.
pub struct PersonalNodes {
    account: BareJid,
    nodes: Nodes,
    contents: HashMap<String, Vec<u8>>,
    now: Timestamp,
}

impl PersonalNodes {
    /// Reads the nodes, and takes the content of their items. Items that have expired by
    /// `now` count as missing.
    pub fn take(stored: &mut Stored, now: Timestamp) -> Self {
        let nodes = stored.states.get::<Nodes>().cloned().unwrap_or_default();
        Self {
            account: stored.account.clone(),
            nodes,
            contents: stored.payloads.drain(..).collect(),
            now,
        }
    }

    /// A node.
    pub fn get(&self, name: &str) -> Option<&Node> {
        self.nodes.get(name)
    }

    /// The payload of an item.
    pub fn payload(&self, node: &str, id: &str) -> Option<Element> {
        parse_payload(
            &self.account,
            node,
            id,
            self.contents.get(&content_field(node, id))?,
        )
    }

    /// The payload of the newest item of a node.
    pub fn newest(&self, node: &str) -> Option<Element> {
        self.payload(node, &self.get(node)?.newest(self.now.0)?.id)
    }

    /// Writes the configuration of all nodes, and then their items (§4.10).
    fn write(&self, out: &mut Vec<u8>) {
        if self.nodes.iter().next().is_none() {
            return;
        }
        let settings = self
            .nodes
            .iter()
            .flat_map(|(name, node)| settings(name, node));
        writer::list(&el("pubsub", ns::PUBSUB_OWNER), ns::PIE, settings, out);
        out.push(b'\n');
        writer::enclosing(&el("pubsub", ns::PUBSUB), ns::PIE, out, |inherited, out| {
            for (name, node) in self.nodes.iter() {
                let items = node.current(self.now.0).iter().filter_map(|item| {
                    Some(
                        el("item", ns::PUBSUB)
                            .with("id", item.id.clone())
                            .child(self.payload(name, &item.id)?),
                    )
                });
                writer::list(
                    &el("items", ns::PUBSUB).with("node", name),
                    inherited,
                    items,
                    out,
                );
            }
        });
        out.push(b'\n');
    }
}

/// The configuration of a node, and its affiliations and subscriptions if it has any (§4.10.1).
fn settings(name: &str, node: &Node) -> impl Iterator<Item = Element> + use<> {
    let of_node = |element| el(element, ns::PUBSUB_OWNER).with("node", name);
    let entry = |element, jid: &str, value: &str| {
        el(element, ns::PUBSUB_OWNER)
            .with("jid", jid)
            .with(element, value)
    };
    let mut form = node.config.form();
    // Labels and options take most of the form, and an empty value is no value.
    form.fields.retain(|field| !field.is_empty());
    for field in form.fields.iter_mut() {
        (field.label, field.options) = (None, vec![]);
    }
    let members = node
        .members
        .iter()
        .map(|(jid, role)| entry("affiliation", jid.as_str(), role.name()));
    let subscribers = node.subscribers.iter().map(|(jid, state)| {
        entry(
            "subscription",
            jid.as_str(),
            if *state == Subscription::Pending {
                "pending"
            } else {
                "subscribed"
            },
        )
    });
    let parts = [
        of_node("configure").child(form.to_element()),
        of_node("affiliations").children_of(members),
        of_node("subscriptions").children_of(subscribers),
    ];
    parts
        .into_iter()
        .filter(|part| part.children().next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archived_message_has_the_same_bytes_with_and_without_its_tree() {
        let account = BareJid::new("juliet@capulet.lit").unwrap();
        let stanza_id = format!("<stanza-id xmlns='{}' id='old' by='{account}'", ns::SID);
        for child in [
            String::new(),
            format!("{stanza_id}/>"),
            format!("{stanza_id} stamp='2020-01-01T00:00:00Z'/>"),
            format!("<author xmlns='{}' jid='a@b'/>", ns::AUTHOR),
            format!("<p:author xmlns:p='{}' jid='a@b'/>", ns::AUTHOR),
            "<damaged>".to_owned(),
        ] {
            let xml = format!(
                "<message xmlns='jabber:client' to='a@b' id='1'><body>Ay me!</body>{child}</message>"
            );
            let [fast, slow] = [archived, archived_from_tree]
                .map(|write| String::from_utf8(write(&account, 1 << 50, xml.as_bytes())));
            assert_eq!(fast, slow);
        }
    }
}
