//! vCard4 (XEP-0292), a personal event. Clients that know only vcard-temp (XEP-0054) get the same
//! profile, and the other way round (XEP-0292 §6). Pictures are avatars: see [`super::avatars`].
//!
//! The access model of the vCard4 applies to both formats: see [`super::conversion`]. A first
//! vcard-temp creates a public vCard4.

use std::collections::{BTreeMap, BTreeSet};

use minidom::Element;
use muster_proto::codecs::to_xml;
use muster_proto::hooks::{Cx, Feature, Hooks, NodeHooks, Spec};
use muster_proto::ns;
use muster_proto::profile::VCARD;
use muster_proto::pubsub::Edit;
use muster_proto::xml::{Build, el};

use super::conversion::{self, Snapshot, has_text, with_children};
use super::vcard::{self, Obsolete};
use crate::server::user_search;

/// XEP-0292.
pub struct Vcard4;

impl Feature for Vcard4 {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0292", "0.12.0", "vCard4 Over XMPP")
    }

    fn register(&self, hooks: &mut Hooks) {
        let node = NodeHooks {
            index: Some(|session, new, env| {
                user_search::search_entry_write(
                    &session.address,
                    &merge(&vcard::empty(), new),
                    env.options,
                )
            }),
            // Without the node, the document would be public.
            deleted: Some(|account| VCARD.clear(account)),
            changed: Some(|cx, _| vcard::refresh(cx, Obsolete::Fields)),
            last_item: None,
        };
        hooks.node(ns::VCARD4_NODE, node);
    }
}

/// Properties with one value: the name in vCard4, the kind of its value, and the
/// path in vcard-temp.
const VALUES: [(&str, &str, &[&str]); 11] = [
    ("fn", "text", &["FN"]),
    ("nickname", "text", &["NICKNAME"]),
    ("bday", "date", &["BDAY"]),
    ("title", "text", &["TITLE"]),
    ("role", "text", &["ROLE"]),
    ("org", "text", &["ORG", "ORGNAME"]),
    ("url", "uri", &["URL"]),
    ("note", "text", &["DESC"]),
    ("impp", "uri", &["JABBERID"]),
    ("email", "text", &["EMAIL", "USERID"]),
    ("tel", "uri", &["TEL", "NUMBER"]),
];

/// A name in vCard4, and the same in vcard-temp.
type FieldNames = (&'static str, &'static str);

/// Properties with several parts.
const PARTS: [(FieldNames, &[FieldNames]); 2] = [
    (
        ("n", "N"),
        &[
            ("surname", "FAMILY"),
            ("given", "GIVEN"),
            ("additional", "MIDDLE"),
            ("prefix", "PREFIX"),
            ("suffix", "SUFFIX"),
        ],
    ),
    (
        ("adr", "ADR"),
        &[
            ("pobox", "POBOX"),
            ("ext", "EXTADD"),
            ("street", "STREET"),
            ("locality", "LOCALITY"),
            ("region", "REGION"),
            ("code", "PCODE"),
            ("country", "CTRY"),
        ],
    ),
];

/// Types of addresses and numbers that both formats have. A mobile phone is `CELL` in both.
const TYPES: [&str; 7] = ["HOME", "WORK", "CELL", "VOICE", "FAX", "PAGER", "VIDEO"];

/// The scheme that an address has in vCard4 only.
fn scheme(name: &str) -> &'static str {
    match name {
        "impp" => "xmpp:",
        "tel" => "tel:",
        _ => "",
    }
}

/// A field of a vcard-temp as a property of a vCard4. `None`: the field is empty, or
/// has no counterpart.
fn property_of(old: &Element) -> Option<Element> {
    if !old.has_ns(ns::VCARD) {
        return None;
    }
    let types = TYPES.iter().filter(|kind| old.has_child(**kind, ns::VCARD));
    let types: Vec<_> = types
        .map(|kind| el("text", ns::VCARD4).text_of(kind.to_ascii_lowercase()))
        .collect();
    let kinds = (!types.is_empty())
        .then(|| el("parameters", ns::VCARD4).child(el("type", ns::VCARD4).children_of(types)));
    if let Some(((name, _), parts)) = PARTS.iter().find(|((_, temp), _)| *temp == old.name()) {
        let part = |(name, temp): &FieldNames| {
            let text = old
                .get_child(*temp, ns::VCARD)
                .map(Element::text)
                .unwrap_or_default();
            el(name, ns::VCARD4).text_of(text)
        };
        let parts: Vec<_> = parts.iter().map(part).collect();
        return parts
            .iter()
            .any(has_text)
            .then(|| el(name, ns::VCARD4).children_of(kinds).children_of(parts));
    }
    let (name, kind, path) = VALUES.iter().find(|(.., path)| path[0] == old.name())?;
    let value = path[1..]
        .iter()
        .try_fold(old, |at, name| at.get_child(*name, ns::VCARD))?
        .text();
    let value = value.trim();
    let value = (!value.is_empty()).then(|| format!("{}{value}", scheme(name)))?;
    Some(
        el(name, ns::VCARD4)
            .children_of(kinds)
            .child(el(kind, ns::VCARD4).text_of(value)),
    )
}

/// A property of a vCard4 as a field of a vcard-temp. `None`: the property has no counterpart.
fn field_of(new: &Element) -> Option<Element> {
    if !new.has_ns(ns::VCARD4) {
        return None;
    }
    let kinds = new
        .get_child("parameters", ns::VCARD4)
        .and_then(|all| all.get_child("type", ns::VCARD4));
    let kinds: Vec<_> = kinds
        .into_iter()
        .flat_map(Element::children)
        .map(|kind| kind.text().to_uppercase())
        .collect();
    let types = TYPES
        .into_iter()
        .filter(|known| kinds.iter().any(|kind| kind == known));
    let types = types.map(|kind| Element::bare(kind, ns::VCARD));
    if let Some(((_, temp), parts)) = PARTS.iter().find(|((name, _), _)| *name == new.name()) {
        let part = |(name, temp): &FieldNames| {
            let text = new.get_child(*name, ns::VCARD4)?.text();
            Some(el(temp, ns::VCARD).text_of(text))
        };
        return Some(
            el(temp, ns::VCARD)
                .children_of(types)
                .children_of(parts.iter().filter_map(part)),
        );
    }
    let (name, _, path) = VALUES.iter().find(|(name, ..)| *name == new.name())?;
    let value = new
        .children()
        .find(|child| child.name() != "parameters")?
        .text();
    // `JABBERID` cannot express the address of another messenger.
    let value = value
        .strip_prefix(scheme(name))
        .or((*name != "impp").then_some(&value))?;
    Some(match path {
        [outer, inner] => el(outer, ns::VCARD)
            .children_of(types)
            .child(el(inner, ns::VCARD).text_of(value)),
        _ => el(path[0], ns::VCARD).text_of(value),
    })
}

/// The part of a field or a property that both formats can express, normalized for comparison.
fn shared(entry: &Element) -> Option<Vec<u8>> {
    property_of(field_of(entry).as_ref().unwrap_or(entry)).map(|property| to_xml(&property))
}

/// Applies a profile to its previous version in the other format. Entries that have not changed
/// keep their details, and entries that only the previous format can express stay.
pub(super) fn merge(previous: &Element, profile: &Element) -> Element {
    let convert = if previous.has_ns(ns::VCARD) {
        field_of
    } else {
        property_of
    };
    let entries: Vec<_> = profile
        .children()
        .filter_map(|entry| Some((shared(entry)?, convert(entry)?)))
        .collect();
    let names: BTreeSet<_> = entries
        .iter()
        .map(|(_, entry)| entry.name().to_owned())
        .collect();
    let mut missing = BTreeMap::<&[u8], usize>::new();
    for (key, _) in entries.iter() {
        *missing.entry(key).or_default() += 1;
    }
    let mut take = |key: &[u8]| {
        missing
            .get_mut(key)
            .filter(|count| **count > 0)
            .map(|count| *count -= 1)
            .is_some()
    };
    let stays = |entry: &&Element| match shared(entry) {
        Some(key) => take(&key),
        None => has_text(entry) || !names.contains(entry.name()),
    };
    let kept: Vec<_> = previous.children().filter(stays).cloned().collect();
    let added = entries
        .iter()
        .filter(|(key, _)| take(key))
        .map(|(_, entry)| entry.clone());
    with_children(previous, kept.into_iter().chain(added))
}

/// The edit that applies a vcard-temp to the vCard4, if that changes anything.
pub(super) fn edit(
    cx: &Cx<'_, '_>,
    snapshot: &Snapshot,
    vcard: &Element,
    deletes_all: bool,
) -> Option<Edit> {
    let published = snapshot.newest(cx, ns::VCARD4_NODE);
    let previous = published
        .clone()
        .filter(|previous| !deletes_all && previous.is("vcard", ns::VCARD4));
    let mut new = merge(&previous.unwrap_or_else(|| el("vcard", ns::VCARD4)), vcard);
    if new.children().next().is_none() {
        conversion::node(cx.session, ns::VCARD4_NODE)?;
        // A vCard4 without properties would delete the fields that only the vcard-temp has.
        if has_text(vcard) {
            new.append_child(el("fn", ns::VCARD4).child(el("text", ns::VCARD4)));
        }
    }
    let has_changed = published.is_none_or(|published| to_xml(&published) != to_xml(&new));
    has_changed.then(|| conversion::replacement(cx, ns::VCARD4_NODE, new))
}

#[cfg(test)]
mod tests {
    use crate::testing::{Client, World};

    const GET: &str = "<vCard xmlns='vcard-temp'/>";
    const ITEMS: &str = "<pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='urn:xmpp:vcard4'/></pubsub>";

    fn asks(world: &mut World, client: Client, kind: &str, payload: &str) -> String {
        world.says(
            client,
            &format!("<iq id='x' type='{kind}' to='juliet@capulet.lit'>{payload}</iq>"),
        );
        let heard = world
            .hears(client)
            .into_iter()
            .find(|stanza| stanza.is_answer())
            .expect("an answer");
        String::from_utf8(heard.to_xml()).unwrap()
    }

    fn publish(access: &str, vcard: &str) -> String {
        let access = format!("<field var='pubsub#access_model'><value>{access}</value></field>");
        let options = format!(
            "<publish-options><x xmlns='jabber:x:data' type='submit'>{access}</x></publish-options>"
        );
        let vcard = format!("<vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'>{vcard}</vcard>");
        let item =
            format!("<publish node='urn:xmpp:vcard4'><item id='current'>{vcard}</item></publish>");
        format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{item}{options}</pubsub>")
    }

    #[test]
    fn older_clients_see_a_new_profile_if_they_may() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let old = "<vCard xmlns='vcard-temp'><FN>J</FN><MAILER>m</MAILER></vCard>";
        asks(&mut world, juliet, "set", old);
        let profile = "<fn><text>Juliet &amp; co</text></fn><n><surname>Capulet</surname><given>Juliet</given></n>\
                       <tel><parameters><type><text>work</text></type></parameters><uri>tel:+39</uri></tel>";
        let answer = asks(&mut world, juliet, "set", &publish("open", profile));
        assert!(answer.contains("type='result'"), "{answer}");
        let seen = asks(&mut world, romeo, "get", GET);
        for part in [
            "<FN>Juliet &amp; co</FN>",
            "<N><FAMILY>Capulet</FAMILY><GIVEN>Juliet</GIVEN></N>",
            "<TEL><WORK/><NUMBER>+39</NUMBER></TEL>",
            "<MAILER>m</MAILER>",
        ] {
            assert!(seen.contains(part), "{part} in {seen}");
        }
        let private = "<pubsub xmlns='http://jabber.org/protocol/pubsub#owner'><configure node='urn:xmpp:vcard4'>\
                       <x xmlns='jabber:x:data' type='submit'><field var='pubsub#access_model'>\
                       <value>presence</value></field></x></configure></pubsub>";
        assert!(asks(&mut world, juliet, "set", private).contains("type='result'"));
        assert!(
            !asks(&mut world, romeo, "get", GET).contains("Juliet"),
            "the new profile is for contacts"
        );
        assert!(asks(&mut world, juliet, "get", GET).contains("Juliet"));
    }

    #[test]
    fn newer_clients_see_an_old_profile() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let email = "<EMAIL><HOME/><INTERNET/><USERID>j@capulet.lit</USERID></EMAIL>";
        let old = format!(
            "<vCard xmlns='vcard-temp'><FN>Juliet</FN><N><GIVEN>J</GIVEN></N>{email}</vCard>"
        );
        asks(&mut world, juliet, "set", &old);
        let seen = asks(&mut world, romeo, "get", ITEMS);
        for part in [
            "<fn><text>Juliet</text></fn>",
            "<given>J</given>",
            "<text>home</text>",
            "<text>j@capulet.lit</text></email>",
        ] {
            assert!(seen.contains(part), "{part} in {seen}");
        }
        assert!(
            asks(&mut world, romeo, "get", GET).contains(&old),
            "nothing is lost on the way back"
        );
    }
}
