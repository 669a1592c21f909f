//! Public rooms: the list of a conference domain (XEP-0045 §6.3) and the search in it (XEP-0433). Both return pages (XEP-0059),
//! so that no response is too large for a client.

mod occupants;

use std::collections::BTreeMap;

use minidom::Element;
use muster_proto::form::{Field, Form, FormKind, invalid_value};
use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::machine::{Env, Out, Read, store_error};
use muster_proto::ns;
use muster_proto::room::Listing;
use muster_proto::site::reads::{Gathered, unanswered_elements};
use muster_proto::stanza::{Condition, ErrorType, IqType, Stanza, StanzaError};
use muster_proto::store::{Key, Query, Reply, collection};
use muster_proto::xml::{Build, el};

/// The maximum number of rooms on one page.
const PAGE_MAX: usize = 1_000;
/// The approximate maximum size of one page, in bytes.
const PAGE_BYTES_MAX: usize = 128 * 1024;
/// Rooms in the directory that are read for one point of `limits.work_per_minute_max`.
const ROOMS_PER_POINT: usize = 20;
/// The cost of a search before the directory is read, in the same points.
const SEARCH_POINTS: u64 = 50;
/// Characters of a name or description in a list.
const TEXT_CHARS_MAX: usize = 200;
/// The sort keys of a page.
const ORDERS: [(&str, &str); 2] = [
    ("{urn:xmpp:channel-search:0:order}address", "Address"),
    ("{urn:xmpp:channel-search:0:order}nusers", "Number of online users"),
];

/// XEP-0433.
pub struct ChannelSearch;

/// A room that can be found.
struct PublicRoom {
    address: String,
    listing: Listing,
    /// Only searches read the number of occupants, and only open rooms show it.
    occupants: usize,
    /// The sort key. A page names its first and last room by this key.
    sort_key: String,
}

/// The requested part of a list (XEP-0059 §2).
struct Page {
    max: usize,
    after: Option<String>,
    before: Option<String>,
}

impl Feature for ChannelSearch {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0433", "0.1.0", "Extended Channel Search")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Rooms, &[ns::CHANNEL_SEARCH, ns::RSM]);
        occupants::register(hooks);
        let answer = handler!(|cx, iq| search(cx, iq).into());
        hooks.host_iq(AddressKind::Rooms, IqType::Get, ns::CHANNEL_SEARCH, "search", answer);
    }
}

impl PublicRoom {
    fn bytes(&self) -> usize {
        let Listing { name, description, .. } = &self.listing;
        2 * self.address.len() + name.len() + description.len() + 100
    }
}

impl Page {
    fn parse(set: Option<&Element>) -> Result<Self, StanzaError> {
        let text = |name| set.and_then(|set| set.get_child(name, ns::RSM)).map(Element::text);
        let max = text("max").map(|max| max.trim().parse::<usize>().map_err(|_| invalid_value("max", &max)));
        Ok(Self {
            max: max.transpose()?.unwrap_or(PAGE_MAX).min(PAGE_MAX),
            after: text("after").filter(|id| !id.is_empty()),
            before: text("before"),
        })
    }

    /// The index of the first room of the page, and its rooms. The list must be sorted.
    fn slice<'a>(&self, all: &'a [PublicRoom]) -> (usize, &'a [PublicRoom]) {
        let start =
            self.after.as_ref().map_or(0, |after| all.partition_point(|room| room.sort_key <= *after));
        let before = self.before.as_ref().filter(|before| !before.is_empty());
        let end = before.map_or(all.len(), |before| all.partition_point(|room| room.sort_key < *before));
        let part = &all[start..end.max(start)];
        let mut bytes = 0;
        let fits = |room: &&PublicRoom| {
            bytes += room.bytes();
            bytes <= PAGE_BYTES_MAX
        };
        if self.before.is_some() {
            let count = part.iter().rev().take(self.max).take_while(fits).count();
            return (start + part.len() - count, &part[part.len() - count..]);
        }
        let count = part.iter().take(self.max).take_while(fits).count();
        (start, &part[..count])
    }
}

/// The `<set/>` element that describes a page (XEP-0059).
fn result_set((start, page): (usize, &[PublicRoom]), all: usize) -> Element {
    let ends = [("first", page.first()), ("last", page.last())];
    let end = |(name, room): (&'static str, Option<&PublicRoom>)| {
        let end = el(name, ns::RSM).text_of(&room?.sort_key);
        Some(if name == "first" { end.with("index", start.to_string()) } else { end })
    };
    el("set", ns::RSM)
        .children_of(ends.into_iter().filter_map(end))
        .child(el("count", ns::RSM).text_of(all.to_string()))
}

/// Reads the directory, and the numbers of occupants if `counts`. `write` builds the response from the public rooms.
fn answer<M: Responder>(
    cx: &mut Cx<'_, '_, M>,
    iq: &Stanza,
    counts: bool,
    write: impl FnOnce(Vec<PublicRoom>) -> Element + Send + 'static,
) -> IqAnswer {
    let service = iq.to.as_ref().map(|to| to.domain().as_str()).unwrap_or_default();
    let (directory, numbers) = (Key::new(collection::ROOMS, service), occupants::key(service));
    let with_numbers = move |iq: Stanza, numbers: Fields, env: &Env<'_>, out: &mut Out<M>| {
        read(directory, iq, env, out, move |iq, rooms, unanswered, env, out| {
            let room = |(address, json): (String, Vec<u8>)| PublicRoom {
                listing: Listing::from_json(&json),
                occupants: numbers.get(&address).map_or(0, |json| occupants::read(json, env.now)),
                sort_key: address.clone(),
                address,
            };
            let public = rooms.into_iter().map(room).filter(|room| room.listing.public);
            out.route(iq.result(Some(&write(public.collect()).children_of(unanswered_elements(unanswered)))));
        });
    };
    match counts {
        true => read(numbers, iq.clone(), cx.env, cx.out, |iq, numbers, _, env, out| {
            with_numbers(iq, numbers, env, out)
        }),
        false => with_numbers(iq.clone(), Fields::new(), cx.env, cx.out),
    }
    IqAnswer::Deferred
}

/// The fields of a stored map, by the address of the room.
type Fields = BTreeMap<String, Vec<u8>>;

/// Reads a map of all sites for a request, and charges the requester. `then` also gets the sites that have not answered.
fn read<M: Responder>(
    key: Key,
    iq: Stanza,
    env: &Env<'_>,
    out: &mut Out<M>,
    then: impl FnOnce(Stanza, Fields, &[String], &Env<'_>, &mut Out<M>) + Send + 'static,
) {
    out.gather(
        Read::Store(Query::Map(key)),
        env.options,
        move |responder, gathered, env, out| match gathered {
            Ok(Gathered { reply: Reply::Map(rooms), unanswered }) => {
                if let Some((session, _)) = responder.account_mut(out) {
                    session.charge_work((rooms.len() / ROOMS_PER_POINT) as u64, env);
                }
                then(iq, rooms.into_iter().collect(), &unanswered, env, out);
            }
            Ok(_) => out.refuse(&iq, Condition::InternalServerError),
            Err(error) => out.refuse(&iq, store_error(&error)),
        },
    );
}

/// Lists the rooms for disco#items. A client that requests no page gets the first one.
pub fn list(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let query = iq.child("query", ns::DISCO_ITEMS);
    let asked = query.as_ref().and_then(|query| query.get_child("set", ns::RSM));
    let (page, is_paged) = (Page::parse(asked)?, asked.is_some());
    Ok(answer(cx, iq, false, move |rooms| {
        let (start, found) = page.slice(&rooms);
        let item = |room: &PublicRoom| {
            let name = Some(shortened(&room.listing.name)).filter(|name| !name.is_empty());
            el("item", ns::DISCO_ITEMS).with("jid", &room.address).with_some("name", name)
        };
        let set = (is_paged || found.len() < rooms.len()).then(|| result_set((start, found), rooms.len()));
        el("query", ns::DISCO_ITEMS).children_of(found.iter().map(item)).children_of(set)
    }))
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

fn form() -> Form {
    Form::new(FormKind::Form, ns::CHANNEL_SEARCH_PARAMS)
        .field(Field::text("q").label("Search for"))
        .field(Field::boolean("all", false).label("Return all entries (ignore search terms)"))
        .field(Field::boolean("sinname", true).label("Search in name"))
        .field(Field::boolean("sindescription", true).label("Search in description"))
        .field(Field::boolean("sinaddress", true).label("Search in address"))
        .field(Field::text("min_users").label("Minimum number of users").value("0"))
        .field(Field::choices("types", &[("xep-0045", "XEP-0045 Multi-User Chats")]).value("xep-0045"))
        .field(Field::choice("key", &ORDERS).label("Sort results by").value(ORDERS[0].0))
}

fn search(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let element = iq.child("search", ns::CHANNEL_SEARCH).ok_or(Condition::BadRequest)?;
    let Some(asked) = Form::inside(&element)? else {
        let form = el("search", ns::CHANNEL_SEARCH).child(form().to_element());
        return Ok(IqAnswer::Result(Some(form)));
    };
    let page = Page::parse(element.get_child("set", ns::RSM))?;
    let fault = |error: StanzaError, name| error.detail(name, ns::CHANNEL_SEARCH_ERROR);
    if asked.value("key").is_some_and(|key| ORDERS.iter().all(|(known, _)| *known != key)) {
        let error = Condition::FeatureNotImplemented
            .text("Rooms cannot be sorted by this.")
            .of_type(ErrorType::Modify);
        return Err(fault(error, "invalid-sort-key"));
    }
    let words: Vec<_> =
        asked.value("q").unwrap_or_default().split_whitespace().map(str::to_lowercase).collect();
    match (asked.boolean("all")?.unwrap_or(false), words.is_empty()) {
        (true, false) => {
            let error = Condition::BadRequest.text("Search for words, or for all rooms, not for both.");
            return Err(fault(error, "conflicting-fields"));
        }
        (false, true) => {
            return Err(fault(Condition::BadRequest.text("Enter a search term."), "no-search-conditions"));
        }
        _ => {}
    }
    let flag = |name| asked.boolean(name).map(|flag| flag.unwrap_or(true));
    let (name, description) = (flag("sinname")?, flag("sindescription")?);
    let address = flag("sinaddress")? && flag("sinaddr")?;
    let min_users =
        asked.value("min_users").map(str::trim).filter(|min_users| !min_users.is_empty()).unwrap_or("0");
    let min_users: usize = min_users.parse().map_err(|_| invalid_value("min_users", min_users))?;
    let by_occupants = asked.value("key") == Some(ORDERS[1].0);
    let types = asked.values("types");
    let has_rooms = types.is_empty() || types.iter().any(|kind| kind == "xep-0045");
    if let Some((session, _)) = cx.session.account_mut(cx.out) {
        session.charge_work(SEARCH_POINTS, cx.env);
    }
    Ok(answer(cx, iq, true, move |mut rooms| {
        rooms.retain(|room| {
            let texts = [
                (name, &room.listing.name),
                (description, &room.listing.description),
                (address, &room.address),
            ];
            let texts = texts
                .map(|(is_searched, text)| if is_searched { text.to_lowercase() } else { String::new() });
            has_rooms
                && room.occupants >= min_users
                && words.iter().all(|word| texts.iter().any(|text| text.contains(word)))
        });
        if by_occupants {
            // The largest room comes first.
            for room in &mut rooms {
                room.sort_key = format!("{:016x} {}", !(room.occupants as u64), room.address);
            }
            rooms.sort_unstable_by(|one, other| one.sort_key.cmp(&other.sort_key));
        }
        let page = page.slice(&rooms);
        el("result", ns::CHANNEL_SEARCH)
            .children_of(page.1.iter().map(item))
            .child(result_set(page, rooms.len()))
    }))
}

/// A room as XEP-0433 §7.2 describes it.
fn item(room: &PublicRoom) -> Element {
    let Listing { name, description, lang, is_open, is_anonymous, .. } = &room.listing;
    let text =
        |name, text: &str| (!text.is_empty()).then(|| el(name, ns::CHANNEL_SEARCH).text_of(shortened(text)));
    let anonymity =
        if *is_anonymous { "muc_semianonymous" } else { "{urn:xmpp:channel-search:0:anonymity}none" };
    el("item", ns::CHANNEL_SEARCH)
        .with("address", &room.address)
        .children_of(text("name", name))
        .children_of(text("description", description))
        .children_of(text("language", lang))
        .children_of(text("nusers", &room.occupants.to_string()).filter(|_| *is_open))
        .children_of(text("service-type", "xep-0045"))
        .children_of(text("is-open", if *is_open { "true" } else { "false" }))
        .children_of(text("anonymity-mode", anonymity))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    fn asks(world: &mut World, payload: &str) -> String {
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.says(juliet, &format!("<iq to='conference.capulet.lit' type='get' id='q'>{payload}</iq>"));
        world.hears_xml(juliet).concat()
    }

    fn rooms(count: usize, name: &str) -> World {
        let mut world = crate::testing::new_world();
        let directory = || Key::new(collection::ROOMS, "conference.capulet.lit");
        for number in 0..count {
            let listing =
                Listing { name: name.to_owned(), public: true, is_open: true, ..Listing::default() };
            let field = format!("r{number:03}@conference.capulet.lit");
            let write = muster_proto::store::Write::SetField(directory(), field, listing.to_json());
            world.store.write(&[write]).unwrap();
        }
        world
    }

    #[test]
    fn a_list_of_long_names_comes_in_pages() {
        let mut world = rooms(300, &"n".repeat(4_000));
        let items = |set: &str| format!("<query xmlns='{}'>{set}</query>", ns::DISCO_ITEMS);
        let (mut after, mut found) = (String::new(), 0);
        while found < 300 {
            let heard = asks(&mut world, &items(&after));
            let count = heard.matches("<item ").count();
            assert!(count > 0 && heard.len() < 2 * PAGE_BYTES_MAX, "{count} rooms in {} bytes", heard.len());
            found += count;
            let (_, last) = heard.split_once("<last>").unwrap();
            let last = last.split_once('<').unwrap().0;
            after = format!("<set xmlns='{}'><after>{last}</after></set>", ns::RSM);
        }
        assert_eq!(found, 300);
        let last = asks(&mut world, &items(&format!("<set xmlns='{}'><max>2</max><before/></set>", ns::RSM)));
        assert!(last.contains("<first index='298'>r298@") && last.contains("<count>300</count>"), "{last}");
        assert!(!asks(&mut rooms(2, "Hall"), &items("")).contains("<set"), "a short list is whole");
    }

    #[test]
    fn rooms_are_found_by_words() {
        let mut world = rooms(3, "The Great Hall");
        let search = |fields: &[(&str, &str)]| {
            let field =
                |(var, value): &(&str, &str)| format!("<field var='{var}'><value>{value}</value></field>");
            let fields: String = fields.iter().map(field).collect();
            let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
            format!("<search xmlns='{}'>{form}</search>", ns::CHANNEL_SEARCH)
        };
        let empty = format!("<search xmlns='{}'/>", ns::CHANNEL_SEARCH);
        assert!(asks(&mut world, &empty).contains("type='form'"));
        for (fields, count) in [
            (&[("q", "hall great")][..], 3),
            (&[("q", "r001")], 1),
            (&[("q", "r001"), ("sinaddress", "0")], 0),
            (&[("all", "1")], 3),
            (&[("all", "1"), ("types", "xep-0369")], 0),
        ] {
            let heard = asks(&mut world, &search(fields));
            assert!(
                heard.contains("<result ") && heard.matches("<item ").count() == count,
                "{fields:?}: {heard}"
            );
        }
        assert!(asks(&mut world, &search(&[])).contains("<no-search-conditions"));
        assert!(asks(&mut world, &search(&[("all", "1"), ("q", "x")])).contains("<conflicting-fields"));
        let heard = asks(&mut world, &search(&[("all", "1"), ("key", "x")]));
        assert!(heard.contains("<invalid-sort-key") && heard.contains("<error type='modify'"), "{heard}");
    }

    /// The rooms with the most occupants, as `name:number`, read in pages of two.
    fn largest(world: &mut World, min_users: usize) -> Vec<String> {
        let fields = [("all", "1"), ("key", ORDERS[1].0), ("min_users", &min_users.to_string())]
            .map(|(var, value)| format!("<field var='{var}'><value>{value}</value></field>"));
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{}</x>", fields.concat());
        let between = |text: &str, start, end| Some(text.split_once(start)?.1.split_once(end)?.0.to_owned());
        let (mut found, mut after) = (vec![], Some(String::new()));
        while let Some(last) = after {
            let set = format!("<set xmlns='{}'><max>2</max><after>{last}</after></set>", ns::RSM);
            let heard = asks(world, &format!("<search xmlns='{}'>{form}{set}</search>", ns::CHANNEL_SEARCH));
            let brief =
                |item: &str| format!("{}:{}", &item[..1], between(item, "<nusers>", '<').unwrap_or_default());
            found.extend(heard.split("<item address='").skip(1).map(brief));
            after = between(&heard, "<last>", '<');
        }
        found
    }

    #[test]
    fn rooms_are_sorted_by_their_occupants() {
        let mut world = crate::testing::new_world();
        world.options.rooms.persistent = true;
        let users: Vec<_> = (0..20).map(|number| world.enter(&format!("u{number}@capulet.lit/r"))).collect();
        for (room, count, members_only) in [("a", 2, 0), ("b", 20, 0), ("c", 3, 1), ("d", 3, 0), ("e", 2, 0)]
        {
            let room = format!("{room}@conference.capulet.lit");
            let field =
                format!("<field var='muc#roomconfig_membersonly'><value>{members_only}</value></field>");
            let form = format!(
                "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>",
                ns::MUC_OWNER
            );
            for (nick, user) in users[..count].iter().enumerate() {
                world.says(
                    *user,
                    &format!("<presence to='{room}/{nick}'><x xmlns='{}'/></presence>", ns::MUC),
                );
                world.says(users[0], &format!("<iq to='{room}' type='set' id='c'>{form}</iq>"));
            }
        }
        assert!(!largest(&mut world, 0).contains(&"b:20".to_owned()), "a room writes many changes together");
        world.wait(5);
        assert_eq!(largest(&mut world, 0), ["b:20", "d:3", "a:2", "e:2", "c:"]);
        world.closes(users[2]);
        world.wait(2 * 3_600);
        assert_eq!(largest(&mut world, 2), ["b:19", "a:2", "d:2", "e:2"]);
        world.lose(std::sync::Arc::new(|address| address.as_str().starts_with("b@")));
        world.wait(3_600);
        assert_eq!(largest(&mut world, 1), ["a:2", "d:2", "e:2"], "the number of a lost room expires");
    }
}
