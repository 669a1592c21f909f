//! Jabber Search (XEP-0055): users of a domain find each other by their vCards, if
//! the domain allows it.
//!
//! The list of users only yields candidates. Each of them is asked for its vCard, so a search shows
//! nothing that the vCard hides.

use std::sync::Arc;

use jid::BareJid;
use minidom::Element;
use muster_proto::accounts::{AccountQuery, Selection};
use muster_proto::archive::search_words;
use muster_proto::form::Form;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::lists::{self, Filter, Matches, has_word};
use muster_proto::machine::{Step, store_error};
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::profile::USER_SEARCH;
use muster_proto::session::Session;
use muster_proto::site::reads::{Gathered, unanswered_elements};
use muster_proto::stanza::{Condition, ErrorType, IqType, Kind, Stanza, StanzaError};
use muster_proto::store::{Codec, FieldRange, Write};
use muster_proto::xml::{Build, el};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::is_own;

/// The maximum number of users in one result.
const RESULTS_MAX: usize = 100;
/// Records of the list of users and its index that are read for one point of
/// `limits.work_per_minute_max`.
const RECORDS_PER_POINT: usize = 20;
/// Points for the check of one candidate.
const CHECK_POINTS: u64 = 2;
/// With sites, so many candidates are asked at once, because each answer can take a round trip.
const CHECKS_AT_ONCE: usize = 25;
/// Longest entry, in characters.
const CHARS_MAX: usize = 100;

/// The text for a search that has reached its limit of candidates or of results.
const TOO_FREQUENT: &str =
    "Each of these words is too frequent to find all users. Add letters, or fill in another field.";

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
const FIELDS: [(&str, &str); 4] = [
    ("first", "Given name"),
    ("last", "Family name"),
    ("nick", "Nickname"),
    ("email", "Email address"),
];

impl Entry {
    fn fields(&self) -> [(&'static str, &str); 4] {
        [
            ("first", &self.first),
            ("last", &self.last),
            ("nick", &self.nick),
            ("email", &self.email),
        ]
    }

    /// Whether each requested field is the beginning of a word in the same field of the entry.
    fn matches(&self, wanted: &[(&str, String)]) -> bool {
        wanted.iter().all(|(name, text)| {
            let written = self.fields().into_iter().find(|(field, _)| field == name);
            written.is_some_and(|(_, written)| has_word(written, text))
        })
    }

    /// The fields of a vCard (XEP-0054).
    fn of(vcard: &Element) -> Self {
        let text = |path: &[&str]| -> String {
            let start = Some(vcard);
            let found = path.iter().fold(start, |at, name| {
                at.and_then(|at| at.get_child(*name, ns::VCARD))
            });
            found
                .map(|found| found.text().trim().chars().take(CHARS_MAX).collect())
                .unwrap_or_default()
        };
        let mut first = text(&["N", "GIVEN"]);
        let mut last = text(&["N", "FAMILY"]);
        if first.is_empty() && last.is_empty() {
            first = text(&["FN"]);
            if let Some((given, family)) = first
                .rsplit_once(' ')
                .map(|(a, b)| (a.to_owned(), b.to_owned()))
            {
                (first, last) = (given, family);
            }
        }
        Self {
            first,
            last,
            nick: text(&["NICKNAME"]),
            email: text(&["EMAIL", "USERID"]),
        }
    }
}

impl Feature for UserSearch {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0055", "1.3", "Jabber Search")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.iq_get(AddressKind::Host, ns::SEARCH, "query", |cx, iq| {
            handle_search(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Host, ns::SEARCH, "query", |cx, iq| {
            handle_search(cx, iq).into()
        });
    }
}

/// The write that puts the public part of a user's vCard into the list of users.
pub(crate) fn search_entry_write(
    account: &BareJid,
    vcard: &Element,
    options: &Options,
) -> Option<Write> {
    let domain = options
        .domain(account.domain().as_str())
        .filter(|domain| domain.search)?;
    let entry = Some(Entry::of(vcard)).filter(|entry| *entry != Entry::default());
    Some(
        USER_SEARCH
            .with(Codec::JSON)
            .set_or_remove(&domain.name, account, entry.as_ref()),
    )
}

fn handle_search(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let name = iq
        .to
        .as_ref()
        .map(|to| to.domain().as_str())
        .unwrap_or_default();
    let domain = cx.step.options.domain(name).filter(|domain| domain.search);
    // Users of other domains cannot search this one.
    let domain = domain.filter(|_| is_own(cx, iq) && cx.session.address.domain().as_str() == name);
    let domain = domain.ok_or(Condition::ServiceUnavailable)?;
    let query = iq.child("query", ns::SEARCH).ok_or(Condition::BadRequest)?;
    if iq.kind == Kind::Iq(IqType::Get) {
        return Ok(IqAnswer::Result(Some(fields())));
    }
    let form = Form::inside(&query)?;
    let text = |name: &str| {
        let plain = query.get_child(name, ns::SEARCH).map(Element::text);
        let text = plain.or_else(|| form.as_ref()?.value(name).map(ToOwned::to_owned));
        text.map(|text| text.trim().to_lowercase())
            .filter(|text| !text.is_empty())
    };
    let wanted: Vec<_> = FIELDS
        .iter()
        .filter_map(|(name, _)| Some((*name, text(name)?)))
        .collect();
    if wanted.is_empty() {
        return Err(Condition::NotAcceptable.text("Fill in at least one field."));
    }
    wanted
        .iter()
        .try_for_each(|(_, text)| search_words(text).map(drop))?;
    // Users without a vCard are found by their user names.
    let prefix = text("nick").filter(|_| wanted.len() == 1);
    let iq = iq.clone();
    let has_form = form.is_some();
    let words = wanted
        .iter()
        .map(|(name, text)| ((*name).to_owned(), text.clone()))
        .collect();
    let owner = domain.name.clone();
    let filter = Filter::Users(words);
    let read = lists::Search {
        owner,
        filter,
        after: String::new(),
        is_backwards: false,
        limit: RESULTS_MAX,
        is_of_outsider: false,
        with_hidden: false,
    };
    cx.step.gather(
        read.select(),
        move |session, gathered, step| match gathered {
            Ok(Gathered { reply, unanswered }) => {
                let Matches {
                    entries,
                    is_cut,
                    records,
                    ..
                } = reply;
                let candidates = entries
                    .iter()
                    .filter_map(|(_, entry)| BareJid::new(&entry.address).ok());
                let candidates = Vec::from_iter(candidates.take(RESULTS_MAX)).into_iter();
                let points =
                    (records / RECORDS_PER_POINT) as u64 + candidates.len() as u64 * CHECK_POINTS;
                session.charge_work(points, step);
                if is_cut && candidates.len() == 0 {
                    return step.refuse(&iq, Condition::NotAcceptable.text(TOO_FREQUENT));
                }
                let checks = if step.options.sites.is_enabled() {
                    CHECKS_AT_ONCE
                } else {
                    1
                };
                let found = vec![];
                let search = Search {
                    iq,
                    has_form,
                    wanted,
                    prefix,
                    candidates,
                    found,
                    unanswered,
                    is_cut,
                    checks,
                };
                let search = Arc::new(Mutex::new(Some(search)));
                for _ in 0..checks {
                    check_next(search.clone(), session, step);
                }
            }
            Err(error) => step.refuse(&iq, store_error(&error)),
        },
    );
    Ok(IqAnswer::Deferred)
}

/// Whether a request for a vCard comes from a search, which needs no picture.
pub(crate) fn is_search_request(iq: &Stanza) -> bool {
    iq.child("vCard", ns::VCARD)
        .is_some_and(|vcard| vcard.has_child("query", ns::SEARCH))
}

/// A search in progress.
struct Search {
    iq: Stanza,
    has_form: bool,
    wanted: Vec<(&'static str, String)>,
    /// The beginning of user names that are found as well.
    prefix: Option<String>,
    candidates: std::vec::IntoIter<BareJid>,
    found: Vec<(String, Entry)>,
    /// The sites whose users can be missing.
    unanswered: Vec<String>,
    /// The list of users has more candidates than a search reads.
    is_cut: bool,
    /// The number of sequences of [`check_next`] that have not ended.
    checks: usize,
}

/// A search that its checks share. `None`: it has ended.
type SharedSearch = Arc<Mutex<Option<Search>>>;

/// Asks the next candidate for its vCard, in the name of the user who searches. The last check
/// finishes the search.
fn check_next(shared: SharedSearch, session: &mut Session, step: &mut Step<'_, Session>) {
    let mut state = shared.lock();
    let Some(search) = state.as_mut() else { return };
    // The answer of a blocked account would never arrive.
    let is_blocked = |account: &BareJid| session.hides_presence(account, step);
    let Some(account) = search.candidates.find(|account| !is_blocked(account)) else {
        search.checks -= 1;
        if let Some(search) = state.take_if(|search| search.checks == 0) {
            search.finish(session, step);
        }
        return;
    };
    drop(state);
    let request = el("vCard", ns::VCARD).child(el("query", ns::SEARCH));
    session.request(
        IqType::Get,
        account.clone().into(),
        &request,
        step,
        move |session, answer, step| {
            let mut state = shared.lock();
            if let Some(search) =
                state.take_if(|search| !search.add(&account, answer, step.options))
            {
                let error = Condition::ResourceConstraint
                    .text("The search failed. Please try again later.");
                step.refuse(&search.iq, error.of_type(ErrorType::Wait));
            }
            drop(state);
            check_next(shared, session, step);
        },
    );
}

impl Search {
    /// Notes the answer of a candidate. Returns `false` if an account of this site has given none.
    fn add(&mut self, account: &BareJid, answer: Option<&Stanza>, options: &Options) -> bool {
        let is_temporary = |error: Element| error.attr("type") == Some("wait");
        let Some(answer) =
            answer.filter(|it| !it.child("error", ns::CLIENT).is_some_and(is_temporary))
        else {
            let Some((home, table)) = options.foreign_home(account).zip(options.sites.table())
            else {
                return false;
            };
            self.unanswered.push(table.name(home).to_owned());
            return true;
        };
        let entry = answer
            .child("vCard", ns::VCARD)
            .map(|vcard| Entry::of(&vcard));
        let entry = entry.filter(|entry| entry.matches(&self.wanted));
        self.found
            .extend(entry.map(|entry| (account.to_string(), entry)));
        true
    }

    fn finish(mut self, session: &Session, step: &mut Step<'_, Session>) {
        self.found.sort_by(|(one, _), (other, _)| one.cmp(other));
        let Some(prefix) = self.prefix.take() else {
            return self.answer(step);
        };
        let names = FieldRange {
            prefix,
            limit: RESULTS_MAX,
            ..FieldRange::default()
        };
        let domain = session.address.domain().to_string();
        let [all, disabled] = [Selection::All, Selection::Disabled]
            .map(|selection| AccountQuery::list(&domain, selection, names.clone()));
        step.gather(all, move |_, named, step| match named {
            Ok(mut named) => step.gather(disabled, move |session, disabled, step| match disabled {
                Ok(disabled) => {
                    named.reply.retain(|it| {
                        BareJid::stored(it).is_ok_and(|it| !session.hides_presence(&it, step))
                    });
                    self.unanswered
                        .extend([named.unanswered, disabled.unanswered].concat());
                    self.found =
                        with_names(std::mem::take(&mut self.found), named.reply, disabled.reply);
                    self.answer(step);
                }
                Err(error) => step.refuse(&self.iq, store_error(&error)),
            }),
            Err(error) => step.refuse(&self.iq, store_error(&error)),
        });
    }

    fn answer(mut self, step: &mut Step<'_, Session>) {
        self.unanswered.sort();
        self.unanswered.dedup();
        let note = (self.is_cut || self.found.len() >= RESULTS_MAX)
            .then(|| el("instructions", ns::SEARCH).text_of(TOO_FREQUENT));
        let result = result(&self.found, self.has_form)
            .children_of(note)
            .children_of(unanswered_elements(&self.unanswered));
        step.route(self.iq.result(Some(&result)));
    }
}

/// Adds the enabled accounts whose names begin as requested.
fn with_names(
    mut found: Vec<(String, Entry)>,
    named: Vec<String>,
    disabled: Vec<String>,
) -> Vec<(String, Entry)> {
    for account in named.into_iter().filter(|field| !disabled.contains(field)) {
        if found.len() < RESULTS_MAX && !found.iter().any(|(known, _)| *known == account) {
            found.push((account, Entry::default()));
        }
    }
    found
}

fn instructions() -> Element {
    el("instructions", ns::SEARCH)
        .text_of("Fill in one or more fields. Users are found by the beginning of a word.")
}

fn fields() -> Element {
    let plain = FIELDS
        .iter()
        .map(|(name, _)| Element::bare(*name, ns::SEARCH));
    let form = Form::new(muster_proto::form::FormKind::Form, ns::SEARCH).title("Search for Users");
    let form = FIELDS.iter().fold(form, |form, (name, label)| {
        form.field(muster_proto::form::Field::text(*name).label(*label))
    });
    el("query", ns::SEARCH)
        .child(instructions())
        .children_of(plain)
        .child(form.to_element())
}

fn result(found: &[(String, Entry)], has_form: bool) -> Element {
    let query = el("query", ns::SEARCH);
    if !has_form {
        let item = |(jid, entry): &(String, Entry)| {
            let fields = entry
                .fields()
                .map(|(name, text)| el(name, ns::SEARCH).text_of(text));
            el("item", ns::SEARCH).with("jid", jid).children_of(fields)
        };
        return query.children_of(found.iter().map(item));
    }
    let field = |name: &str| el("field", ns::DATA).with("var", name);
    let reported = FIELDS.iter().map(|(name, label)| {
        field(name)
            .with("label", *label)
            .with("type", "text-single")
    });
    let jid = field("jid")
        .with("label", "Address")
        .with("type", "jid-single");
    let item = |(jid, entry): &(String, Entry)| {
        let value = |text: &str| el("value", ns::DATA).text_of(text);
        let fields = entry
            .fields()
            .map(|(name, text)| field(name).child(value(text)));
        el("item", ns::DATA)
            .child(field("jid").child(value(jid)))
            .children_of(fields)
    };
    let form_type = field("FORM_TYPE")
        .with("type", "hidden")
        .child(el("value", ns::DATA).text_of(ns::SEARCH));
    let form = el("x", ns::DATA).with("type", "result").child(form_type);
    let form = form.child(el("reported", ns::DATA).child(jid).children_of(reported));
    query.child(form.children_of(found.iter().map(item)))
}

#[cfg(test)]
mod tests {
    use muster_proto::accounts::stored::ACCOUNTS;

    use crate::testing::World;

    #[test]
    fn people_find_each_other_where_that_is_allowed() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let nurse = world.enter("nurse@capulet.lit/hall");
        let romeo = world.enter("romeo@montague.lit/orchard");
        let search = |world: &mut World, client, text: &str| {
            let query = format!("<query xmlns='jabber:iq:search'>{text}</query>");
            world.says(
                client,
                &format!("<iq id='s' type='set' to='capulet.lit'>{query}</iq>"),
            );
            world.hears_xml(client).concat()
        };
        assert!(search(&mut world, nurse, "<nick>J</nick>").contains("<service-unavailable"));
        world
            .options
            .domains
            .update("capulet.lit", |domain| domain.search = true);
        let vcard = "<vCard xmlns='vcard-temp'><NICKNAME>Sweet Jule</NICKNAME><N><FAMILY>Capulet</FAMILY></N></vCard>";
        world.says(juliet, &format!("<iq id='v' type='set'>{vcard}</iq>"));
        assert!(search(&mut world, nurse, "<nick>jul</nick>").contains("jid='juliet@capulet.lit'"));
        let form = "<x xmlns='jabber:x:data' type='submit'><field var='last'><value>cap</value></field></x>";
        assert!(search(&mut world, nurse, form).contains("<value>juliet@capulet.lit</value>"));
        assert!(!search(&mut world, nurse, "<nick>tyb</nick>").contains("juliet"));
        world
            .store
            .set_field(&ACCOUNTS, "capulet.lit", "nurse@capulet.lit", vec![]);
        assert!(
            search(&mut world, juliet, "<nick>nur</nick>").contains("jid='nurse@capulet.lit'"),
            "no vCard"
        );
        let vcard = "<vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'><fn><text>Angelica Nurse</text></fn></vcard>";
        let publish =
            format!("<publish node='urn:xmpp:vcard4'><item id='current'>{vcard}</item></publish>");
        let open = "<field var='pubsub#access_model'><value>open</value></field>";
        let options = format!(
            "<publish-options><x xmlns='jabber:x:data' type='submit'>{open}</x></publish-options>"
        );
        let pubsub = format!(
            "<pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}{options}</pubsub>"
        );
        world.says(nurse, &format!("<iq id='p' type='set'>{pubsub}</iq>"));
        assert!(
            search(&mut world, juliet, "<first>ang</first>").contains("jid='nurse@capulet.lit'"),
            "a vCard4"
        );
        assert!(search(&mut world, nurse, "").contains("<not-acceptable"));
        assert!(search(&mut world, romeo, "<nick>jul</nick>").contains("<service-unavailable"));
    }
}
