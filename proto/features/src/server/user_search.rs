//! Jabber Search (XEP-0055): users of a domain find each other by their vCards, if the domain allows it.

use minidom::Element;
use muster_proto::accounts::{AccountQuery, Selection};
use muster_proto::form::Form;
use muster_proto::hooks::{AddressKind, Answer, Cx, Feature, Hooks, Spec};
use muster_proto::machine::{Out, store_error};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use muster_proto::store::{FieldRange, Key, Query, Reply, Write, collection};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use crate::is_own;

/// People who are found at once.
const FOUND_MAX: usize = 100;
/// People in the directory that are read for one point of `limits.work_per_minute_max`.
const ENTRIES_PER_POINT: usize = 20;
/// Longest entry, in characters.
const CHARS_MAX: usize = 100;

/// XEP-0055.
pub struct UserSearch;

/// The searchable fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    first: String,
    last: String,
    nick: String,
    email: String,
}

/// The fields, with their labels.
const FIELDS: [(&str, &str); 4] =
    [("first", "Given name"), ("last", "Family name"), ("nick", "Nickname"), ("email", "Email address")];

impl Entry {
    fn fields(&self) -> [(&'static str, &str); 4] {
        [("first", &self.first), ("last", &self.last), ("nick", &self.nick), ("email", &self.email)]
    }

    /// The fields of a vCard (XEP-0054).
    fn of(vcard: &Element) -> Self {
        let text = |path: &[&str]| -> String {
            let start = Some(vcard);
            let found = path.iter().fold(start, |at, name| at.and_then(|at| at.get_child(*name, ns::VCARD)));
            found.map(|found| found.text().trim().chars().take(CHARS_MAX).collect()).unwrap_or_default()
        };
        let (mut first, mut last) = (text(&["N", "GIVEN"]), text(&["N", "FAMILY"]));
        if first.is_empty() && last.is_empty() {
            first = text(&["FN"]);
            if let Some((given, family)) = first.rsplit_once(' ').map(|(a, b)| (a.to_owned(), b.to_owned())) {
                (first, last) = (given, family);
            }
        }
        Self { first, last, nick: text(&["NICKNAME"]), email: text(&["EMAIL", "USERID"]) }
    }
}

impl Feature for UserSearch {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0055", "1.3", "Jabber Search")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.iq_get(AddressKind::Host, ns::SEARCH, "query", |cx, iq| ask(cx, iq).into());
        hooks.iq_set(AddressKind::Host, ns::SEARCH, "query", |cx, iq| ask(cx, iq).into());
    }
}

/// Where the people of a domain are listed.
fn directory(domain: &str) -> Key {
    Key::new(collection::DIRECTORY, domain)
}

/// The writes that keep the directory up to date when a user has changed the vCard.
pub(crate) fn listing(session: &Session, vcard: &Element, domain: Option<&Domain>) -> Option<Write> {
    let domain = domain.filter(|domain| domain.search)?;
    let (entry, account) = (Entry::of(vcard), session.address.to_string());
    Some(match entry == Entry::default() {
        true => Write::RemoveField(directory(&domain.name), account),
        false => {
            let json = serde_json::to_vec(&entry).expect("an entry is text");
            Write::SetField(directory(&domain.name), account, json)
        }
    })
}

fn ask(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<Answer, StanzaError> {
    let name = iq.to.as_ref().map(|to| to.domain().as_str()).unwrap_or_default();
    let domain = cx.env.options.domain(name).filter(|domain| domain.search);
    // People of other domains do not look through this one.
    let domain = domain.filter(|_| is_own(cx, iq) && cx.session.address.domain().as_str() == name);
    let domain = domain.ok_or(Condition::ServiceUnavailable)?;
    let query = iq.child("query", ns::SEARCH).ok_or(Condition::BadRequest)?;
    if iq.kind == Kind::Iq(IqType::Get) {
        return Ok(Answer::Result(Some(fields())));
    }
    let form = Form::inside(&query)?;
    let text = |name: &str| {
        let plain = query.get_child(name, ns::SEARCH).map(Element::text);
        let text = plain.or_else(|| form.as_ref()?.value(name).map(ToOwned::to_owned));
        text.map(|text| text.trim().to_lowercase()).filter(|text| !text.is_empty())
    };
    let wanted: Vec<_> = FIELDS.iter().filter_map(|(name, _)| Some((*name, text(name)?))).collect();
    if wanted.is_empty() {
        return Err(Condition::NotAcceptable.text("Fill in at least one field."));
    }
    // People without a vCard are found by their user names.
    let prefix = text("nick").filter(|_| wanted.len() == 1);
    let (iq, has_form, name) = (iq.clone(), form.is_some(), domain.name.clone());
    cx.out.ask(Query::Map(directory(&domain.name)), move |session, reply, env, out: &mut Out<Session>| {
        let found = match reply {
            Ok(Reply::Map(all)) => {
                session.charge_work((all.len() / ENTRIES_PER_POINT) as u64, env);
                find(all, &wanted)
            }
            Ok(_) => return out.refuse(&iq, Condition::InternalServerError),
            Err(error) => return out.refuse(&iq, store_error(&error)),
        };
        let Some(prefix) = prefix else { return out.route(iq.result(Some(&result(&found, has_form)))) };
        let names = FieldRange { prefix, limit: FOUND_MAX, ..FieldRange::default() };
        out.ask(AccountQuery::List(name, Selection::All, names), move |_, reply, _, out| match reply {
            Ok(named) => out.route(iq.result(Some(&result(&with_names(found, named), has_form)))),
            Err(error) => out.refuse(&iq, store_error(&error)),
        });
    });
    Ok(Answer::Later)
}

/// Adds the accounts whose names begin as requested.
fn with_names(mut found: Vec<(String, Entry)>, named: Reply) -> Vec<(String, Entry)> {
    let Reply::Map(named) = named else { return found };
    for (account, _) in named {
        if found.len() < FOUND_MAX && !found.iter().any(|(known, _)| *known == account) {
            found.push((account, Entry::default()));
        }
    }
    found
}

/// Users for whom each requested field is the beginning of a word in the same field of the vCard.
fn find(all: Vec<(String, Vec<u8>)>, wanted: &[(&str, String)]) -> Vec<(String, Entry)> {
    let fits = |entry: &Entry| {
        wanted.iter().all(|(name, text)| {
            let written = entry.fields().into_iter().find(|(field, _)| field == name);
            let written = written.map(|(_, written)| written.to_lowercase()).unwrap_or_default();
            written.starts_with(text.as_str())
                || written.split(' ').any(|word| word.starts_with(text.as_str()))
        })
    };
    let read = |(jid, json): (String, Vec<u8>)| Some((jid, serde_json::from_slice::<Entry>(&json).ok()?));
    all.into_iter().filter_map(read).filter(|(_, entry)| fits(entry)).take(FOUND_MAX).collect()
}

fn instructions() -> Element {
    el("instructions", ns::SEARCH)
        .text_of("Fill in one or more fields. Users are found by the beginning of a word.")
}

fn fields() -> Element {
    let plain = FIELDS.iter().map(|(name, _)| Element::bare(*name, ns::SEARCH));
    let form = Form::new(muster_proto::form::FormKind::Form, ns::SEARCH).title("Search for Users");
    let form = FIELDS
        .iter()
        .fold(form, |form, (name, label)| form.field(muster_proto::form::Field::text(*name).label(*label)));
    el("query", ns::SEARCH).child(instructions()).children_of(plain).child(form.to_element())
}

fn result(found: &[(String, Entry)], has_form: bool) -> Element {
    let query = el("query", ns::SEARCH);
    if !has_form {
        let item = |(jid, entry): &(String, Entry)| {
            let fields = entry.fields().map(|(name, text)| el(name, ns::SEARCH).text_of(text));
            el("item", ns::SEARCH).with("jid", jid).children_of(fields)
        };
        return query.children_of(found.iter().map(item));
    }
    let field = |name: &str| el("field", ns::DATA).with("var", name);
    let reported =
        FIELDS.iter().map(|(name, label)| field(name).with("label", *label).with("type", "text-single"));
    let jid = field("jid").with("label", "Address").with("type", "jid-single");
    let item = |(jid, entry): &(String, Entry)| {
        let value = |text: &str| el("value", ns::DATA).text_of(text);
        let fields = entry.fields().map(|(name, text)| field(name).child(value(text)));
        el("item", ns::DATA).child(field("jid").child(value(jid))).children_of(fields)
    };
    let form_type =
        field("FORM_TYPE").with("type", "hidden").child(el("value", ns::DATA).text_of(ns::SEARCH));
    let form = el("x", ns::DATA).with("type", "result").child(form_type);
    let form = form.child(el("reported", ns::DATA).child(jid).children_of(reported));
    query.child(form.children_of(found.iter().map(item)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn people_find_each_other_where_that_is_allowed() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let nurse = world.enter("nurse@capulet.lit/hall");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let search = |world: &mut World, client, text: &str| {
            let query = format!("<query xmlns='jabber:iq:search'>{text}</query>");
            world.says(client, &format!("<iq id='s' type='set' to='capulet.lit'>{query}</iq>"));
            world.hears_xml(client).concat()
        };
        assert!(search(&mut world, nurse, "<nick>J</nick>").contains("<service-unavailable"));
        world.options.domains[1].search = true;
        let vcard = "<vCard xmlns='vcard-temp'><NICKNAME>Sweet Jule</NICKNAME><N><FAMILY>Capulet</FAMILY></N></vCard>";
        world.says(juliet, &format!("<iq id='v' type='set'>{vcard}</iq>"));
        assert!(search(&mut world, nurse, "<nick>jul</nick>").contains("jid='juliet@capulet.lit'"));
        let form = "<x xmlns='jabber:x:data' type='submit'><field var='last'><value>cap</value></field></x>";
        assert!(search(&mut world, nurse, form).contains("<value>juliet@capulet.lit</value>"));
        assert!(!search(&mut world, nurse, "<nick>tyb</nick>").contains("juliet"));
        let accounts = Key::new(collection::ACCOUNTS, "capulet.lit");
        world.store.write(&[Write::SetField(accounts, "nurse@capulet.lit".into(), vec![])]).unwrap();
        assert!(
            search(&mut world, juliet, "<nick>nur</nick>").contains("jid='nurse@capulet.lit'"),
            "no vCard"
        );
        let vcard =
            "<vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'><fn><text>Angelica Nurse</text></fn></vcard>";
        let publish = format!("<publish node='urn:xmpp:vcard4'><item id='current'>{vcard}</item></publish>");
        let open = "<field var='pubsub#access_model'><value>open</value></field>";
        let options =
            format!("<publish-options><x xmlns='jabber:x:data' type='submit'>{open}</x></publish-options>");
        let pubsub = format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}{options}</pubsub>");
        world.says(nurse, &format!("<iq id='p' type='set'>{pubsub}</iq>"));
        assert!(
            search(&mut world, juliet, "<first>ang</first>").contains("jid='nurse@capulet.lit'"),
            "a vCard4"
        );
        assert!(search(&mut world, nurse, "").contains("<not-acceptable"));
        assert!(search(&mut world, romeo, "<nick>jul</nick>").contains("<service-unavailable"));
    }
}
