//! vCard4 (XEP-0292), a personal event. Clients that know only vcard-temp (XEP-0054) get the same profile, and the other way round
//! (XEP-0292 §6). Pictures are avatars: see [`super::avatars`].
//!
//! A vCard4 is converted when somebody reads the vcard-temp, so its access model applies. A saved vcard-temp, which everybody can
//! read, is published as a vCard4.

use jid::Jid;
use minidom::Element;
use muster_proto::hooks::{Cx, Feature, Hooks, NodeHooks, Spec};
use muster_proto::machine::{Env, Out};
use muster_proto::ns;
use muster_proto::pubsub::{self, Access, Config, Edit};
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;
use muster_proto::store::Write;
use muster_proto::xml::{Build, el};

use crate::server::user_search;

/// XEP-0292.
pub struct Vcard4;

impl Feature for Vcard4 {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0292", "0.12.0", "vCard4 Over XMPP")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.node(ns::VCARD4_NODE, NodeHooks { index: Some(listing), ..NodeHooks::default() });
    }
}

/// Properties with one value: the name in vCard4, the kind of its value, and the path in vcard-temp.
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

/// The profile as vCard4, without its picture.
fn from_temp(vcard: &Element) -> Element {
    let convert = |old: &Element| {
        let types = TYPES.iter().filter(|kind| old.has_child(**kind, ns::VCARD));
        let types: Vec<_> =
            types.map(|kind| el("text", ns::VCARD4).text_of(kind.to_ascii_lowercase())).collect();
        let kinds = (!types.is_empty())
            .then(|| el("parameters", ns::VCARD4).child(el("type", ns::VCARD4).children_of(types)));
        if let Some(((name, _), parts)) = PARTS.iter().find(|((_, temp), _)| *temp == old.name()) {
            let part = |(name, temp): &FieldNames| {
                let text = old.get_child(*temp, ns::VCARD).map(Element::text).unwrap_or_default();
                el(name, ns::VCARD4).text_of(text)
            };
            return Some(el(name, ns::VCARD4).children_of(kinds).children_of(parts.iter().map(part)));
        }
        let (name, kind, path) = VALUES.iter().find(|(.., path)| path[0] == old.name())?;
        let value = path[1..].iter().try_fold(old, |at, name| at.get_child(*name, ns::VCARD))?.text();
        let value = value.trim();
        let value = (!value.is_empty()).then(|| format!("{}{value}", scheme(name)))?;
        Some(el(name, ns::VCARD4).children_of(kinds).child(el(kind, ns::VCARD4).text_of(value)))
    };
    el("vcard", ns::VCARD4).children_of(vcard.children().filter_map(convert))
}

/// The properties of a vCard4 in vcard-temp.
fn to_temp(vcard: &Element) -> impl Iterator<Item = Element> {
    vcard.children().filter_map(|new| {
        let kinds = new.get_child("parameters", ns::VCARD4).and_then(|all| all.get_child("type", ns::VCARD4));
        let kinds: Vec<_> =
            kinds.into_iter().flat_map(Element::children).map(|kind| kind.text().to_uppercase()).collect();
        let types = TYPES.into_iter().filter(|known| kinds.iter().any(|kind| kind == known));
        let types = types.map(|kind| Element::bare(kind, ns::VCARD));
        if let Some(((_, temp), parts)) = PARTS.iter().find(|((name, _), _)| *name == new.name()) {
            let part = |(name, temp): &FieldNames| {
                let text = new.get_child(*name, ns::VCARD4)?.text();
                Some(el(temp, ns::VCARD).text_of(text))
            };
            return Some(el(temp, ns::VCARD).children_of(types).children_of(parts.iter().filter_map(part)));
        }
        let (name, _, path) = VALUES.iter().find(|(name, ..)| *name == new.name())?;
        let value = new.children().find(|child| child.name() != "parameters")?.text();
        let value = value.strip_prefix(scheme(name)).unwrap_or(&value).to_owned();
        Some(match path {
            [outer, inner] => {
                el(outer, ns::VCARD).children_of(types).child(el(inner, ns::VCARD).text_of(value))
            }
            _ => el(path[0], ns::VCARD).text_of(value),
        })
    })
}

/// Reads the vCard4 of the account, if the sender of a request may see it, and continues.
pub(crate) fn read(
    cx: &mut Cx<'_, '_>,
    iq: &Stanza,
    then: impl FnOnce(&mut Session, Option<Element>, &Env<'_>, &mut Out<Session>) + Send + 'static,
) {
    let is_readable = |from: &Jid| pubsub::is_readable(cx, ns::VCARD4_NODE, from);
    let items = iq.from.as_ref().filter(|from| is_readable(from)).and_then(|_| {
        let items = pubsub::all(cx.session, cx.env, ns::VCARD4_NODE)?;
        Some(items.last().cloned().into_iter().collect())
    });
    pubsub::contents(cx, ns::VCARD4_NODE, items.unwrap_or_default(), |session, found, env, out| {
        let item = found.ok().and_then(|found| found.elements().next());
        let vcard = item.and_then(|item| item.get_child("vcard", ns::VCARD4).cloned());
        then(session, vcard, env, out);
    });
}

/// The stored vcard-temp with the properties of the vCard4. If they are the same, the stored one may know more.
pub(crate) fn merge(stored: Option<Element>, vcard: &Element) -> Element {
    let stored = stored.unwrap_or_else(|| el("vCard", ns::VCARD));
    if from_temp(&stored) == *vcard {
        return stored;
    }
    let is_mapped = |name: &str| {
        VALUES.iter().any(|(.., path)| path[0] == name) || PARTS.iter().any(|((_, temp), _)| *temp == name)
    };
    let others = stored.children().filter(|child| !is_mapped(child.name())).cloned();
    el("vCard", ns::VCARD).children_of(to_temp(vcard)).children_of(others)
}

/// The write that lists a published vCard4 for searches.
fn listing(session: &Session, vcard: &Element, env: &Env<'_>) -> Option<Write> {
    let domain = env.options.domain(session.address.domain().as_str());
    user_search::listing(session, &merge(None, vcard), domain)
}

/// A client has saved a vcard-temp.
pub(crate) fn publish_from(vcard: &Element, session: &mut Session, env: &Env<'_>, out: &mut Out<Session>) {
    let vcard = from_temp(vcard);
    let is_new = pubsub::all(session, env, ns::VCARD4_NODE).is_none();
    // For example a vcard-temp with nothing but a picture.
    if is_new && vcard.children().next().is_none() {
        return;
    }
    let edit = Edit {
        node: ns::VCARD4_NODE.to_owned(),
        config: Config { access: Access::Open, ..Config::default() },
        published: vec![("current".to_owned(), Some(vcard))],
        ..Edit::default()
    };
    // The vcard-temp is saved, so the client is not told if there is no room for its copy.
    pubsub::edit(&mut Cx::of_account(session, env, out), edit, |_, _, _, _| {});
}

#[cfg(test)]
mod tests {
    use crate::testing::{Client, World};

    const GET: &str = "<vCard xmlns='vcard-temp'/>";
    const ITEMS: &str =
        "<pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='urn:xmpp:vcard4'/></pubsub>";

    fn asks(world: &mut World, client: Client, kind: &str, payload: &str) -> String {
        world.says(client, &format!("<iq id='x' type='{kind}' to='juliet@capulet.lit'>{payload}</iq>"));
        let heard = world.hears(client).into_iter().find(|stanza| stanza.is_answer()).expect("an answer");
        String::from_utf8(heard.to_xml()).unwrap()
    }

    fn publish(access: &str, vcard: &str) -> String {
        let access = format!("<field var='pubsub#access_model'><value>{access}</value></field>");
        let options =
            format!("<publish-options><x xmlns='jabber:x:data' type='submit'>{access}</x></publish-options>");
        let vcard = format!("<vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'>{vcard}</vcard>");
        let item = format!("<publish node='urn:xmpp:vcard4'><item id='current'>{vcard}</item></publish>");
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
        assert!(!asks(&mut world, romeo, "get", GET).contains("Juliet"), "the new profile is for contacts");
        assert!(asks(&mut world, juliet, "get", GET).contains("Juliet"));
    }

    #[test]
    fn newer_clients_see_an_old_profile() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let email = "<EMAIL><HOME/><INTERNET/><USERID>j@capulet.lit</USERID></EMAIL>";
        let old = format!("<vCard xmlns='vcard-temp'><FN>Juliet</FN><N><GIVEN>J</GIVEN></N>{email}</vCard>");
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
        assert!(asks(&mut world, romeo, "get", GET).contains(&old), "nothing is lost on the way back");
    }
}
