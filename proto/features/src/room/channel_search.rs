//! Public rooms: the list of a conference domain (XEP-0045 §6.3) and the search in it (XEP-0433).
//! The administrators of the domain also get its hidden rooms in the list.
//! Both return pages (XEP-0059), so that no response is too large for a client.

mod occupants;

use minidom::Element;
use muster_proto::archive::search_words;
use muster_proto::authorization::Requester;
use muster_proto::form::{Field, Form, FormKind, invalid_value};
use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::lists::{Entry, Filter, Matches, RoomFilter, Search};
use muster_proto::machine::{Step, store_error};
use muster_proto::ns;
use muster_proto::room::Listing;
use muster_proto::site::reads::{Gathered, unanswered_elements};
use muster_proto::stanza::{Condition, ErrorType, IqType, Stanza, StanzaError};
use muster_proto::xml::{Build, el};

/// The maximum number of rooms on one page.
const PAGE_MAX: usize = 1_000;
/// The approximate maximum size of one page, in bytes.
const PAGE_BYTES_MAX: usize = 128 * 1024;
/// Records of the list and its index that are read for one point of `limits.work_per_minute_max`.
const RECORDS_PER_POINT: usize = 20;
/// The cost of a search before the list is read, in the same points.
const SEARCH_POINTS: u64 = 50;
/// How often a search continues behind rooms that an outsider must not find.
const CONTINUATIONS_MAX: usize = 10;
/// Characters of a name or description in a list.
const TEXT_CHARS_MAX: usize = 200;
/// The sort keys of a page.
const ORDERS: [(&str, &str); 2] = [
    ("{urn:xmpp:channel-search:0:order}address", "Address"),
    (
        "{urn:xmpp:channel-search:0:order}nusers",
        "Number of online users",
    ),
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
        hooks.host_iq(
            AddressKind::Rooms,
            IqType::Get,
            ns::CHANNEL_SEARCH,
            "search",
            answer,
        );
    }
}

impl PublicRoom {
    fn of((sort_key, entry): (String, Entry)) -> Self {
        Self {
            listing: entry.listing(),
            address: entry.address,
            occupants: entry.occupants,
            sort_key,
        }
    }

    fn bytes(&self) -> usize {
        let Listing {
            name, description, ..
        } = &self.listing;
        2 * self.address.len() + name.len() + description.len() + 100
    }
}

impl Page {
    fn parse(set: Option<&Element>) -> Result<Self, StanzaError> {
        let text = |name| {
            set.and_then(|set| set.get_child(name, ns::RSM))
                .map(Element::text)
        };
        let max = text("max").map(|max| {
            max.trim()
                .parse::<usize>()
                .map_err(|_| invalid_value("max", &max))
        });
        Ok(Self {
            max: max.transpose()?.unwrap_or(PAGE_MAX).min(PAGE_MAX),
            after: text("after").filter(|id| !id.is_empty()),
            before: text("before"),
        })
    }

    /// The index of the first room of the page, and its rooms. The list must be sorted.
    fn slice<'a>(&self, all: &'a [PublicRoom]) -> (usize, &'a [PublicRoom]) {
        let start = self.after.as_ref().map_or(0, |after| {
            all.partition_point(|room| room.sort_key <= *after)
        });
        let before = self.before.as_ref().filter(|before| !before.is_empty());
        let end = before.map_or(all.len(), |before| {
            all.partition_point(|room| room.sort_key < *before)
        });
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

/// The `<set/>` element that describes a page (XEP-0059). `all` is the number of all matches. A
/// long list has none, and no index of the page, because both would need all its rooms (§2.2).
fn result_set((start, page): (usize, &[PublicRoom]), all: Option<usize>) -> Element {
    let ends = [("first", page.first()), ("last", page.last())];
    let end = |(name, room): (&'static str, Option<&PublicRoom>)| {
        let index = all.filter(|_| name == "first").map(|_| start.to_string());
        Some(
            el(name, ns::RSM)
                .text_of(&room?.sort_key)
                .with_some("index", index),
        )
    };
    el("set", ns::RSM)
        .children_of(ends.into_iter().filter_map(end))
        .children_of(all.map(|all| el("count", ns::RSM).text_of(all.to_string())))
}

/// Searches at all sites, and charges the requester. `write` builds the response from the rooms of
/// the page, its `<set/>`, and whether the page has all matches.
fn answer<M: Responder>(
    cx: &mut Cx<'_, '_, M>,
    iq: &Stanza,
    filter: Filter,
    page: Page,
    write: impl FnOnce(&[PublicRoom], Element, bool) -> Element + Send + 'static,
) -> IqAnswer {
    let service = iq.to.as_ref().map_or("", |to| to.domain().as_str());
    let options = cx.step.options;
    let user = iq.from.as_ref().map(Requester::of);
    let user = user.as_ref();
    let search = Search {
        owner: service.to_owned(),
        is_of_outsider: user.is_none_or(|it| options.is_outsider(it, service)),
        with_hidden: filter == Filter::PublicRooms
            && user.is_some_and(|it| options.administers(it, service)),
        filter,
        after: page
            .before
            .clone()
            .or_else(|| page.after.clone())
            .unwrap_or_default(),
        is_backwards: page.before.is_some(),
        // One more room shows that the list continues.
        limit: page.max + 1,
    };
    let has_words = matches!(&search.filter, Filter::Rooms(it) if !it.words.is_empty());
    let continuations = if search.is_of_outsider && !has_words {
        CONTINUATIONS_MAX
    } else {
        0
    };
    gather_page(cx.step, iq.clone(), search, page, continuations, write);
    IqAnswer::Deferred
}

/// Runs the search of [`answer`]. A search that is cut before its first match continues, at most
/// this number of times.
fn gather_page<M: Responder>(
    step: &mut Step<'_, M>,
    iq: Stanza,
    search: Search,
    page: Page,
    continuations: usize,
    write: impl FnOnce(&[PublicRoom], Element, bool) -> Element + Send + 'static,
) {
    step.gather(search.clone().select(), move |responder, gathered, step| {
        let Gathered { reply, unanswered } = match gathered {
            Ok(gathered) => gathered,
            Err(error) => return step.refuse(&iq, store_error(&error)),
        };
        let Matches {
            entries,
            is_whole,
            is_cut,
            cut_at,
            records,
        } = reply;
        if let Some((session, step)) = responder.account_mut(step) {
            session.charge_work((records / RECORDS_PER_POINT) as u64, step);
        }
        if let Some(after) = cut_at.filter(|_| entries.is_empty() && continuations > 0) {
            // Another site fills its whole page with such rooms, so a long page passes more.
            let limit = PAGE_MAX + 1;
            let search = Search {
                after,
                limit,
                ..search
            };
            return gather_page(step, iq, search, page, continuations - 1, write);
        }

        let rooms = Vec::from_iter(entries.into_iter().map(PublicRoom::of));
        let (start, found) = page.slice(&rooms);
        // An empty page would say that the list has ended.
        if is_cut && found.is_empty() && page.max > 0 {
            let error = Condition::BadRequest
                .text("Each of these terms is too frequent. Add a rarer word.");
            return step.refuse(
                &iq,
                error.detail("invalid-search-terms", ns::CHANNEL_SEARCH_ERROR),
            );
        }
        let set = result_set((start, found), is_whole.then_some(rooms.len()));
        let result = write(found, set, found.len() == rooms.len() && !is_cut);
        step.route(iq.result(Some(&result.children_of(unanswered_elements(&unanswered)))));
    });
}

/// Lists the rooms for disco#items. A client that requests no page gets the first one.
///
/// # Errors
/// The request for a page is invalid.
pub fn list(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let query = iq.child("query", ns::DISCO_ITEMS);
    let asked = query
        .as_ref()
        .and_then(|query| query.get_child("set", ns::RSM));
    let page = Page::parse(asked)?;
    let is_paged = asked.is_some();
    Ok(answer(
        cx,
        iq,
        Filter::PublicRooms,
        page,
        move |found, set, is_all| {
            let item = |room: &PublicRoom| {
                let name = Some(shortened(&room.listing.name)).filter(|name| !name.is_empty());
                el("item", ns::DISCO_ITEMS)
                    .with("jid", &room.address)
                    .with_some("name", name)
            };
            let set = (is_paged || !is_all).then_some(set);
            el("query", ns::DISCO_ITEMS)
                .children_of(found.iter().map(item))
                .children_of(set)
        },
    ))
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
        .field(
            Field::text("min_users")
                .label("Minimum number of users")
                .value("0"),
        )
        .field(
            Field::choices("types", &[("xep-0045", "XEP-0045 Multi-User Chats")]).value("xep-0045"),
        )
        .field(
            Field::choice("key", &ORDERS)
                .label("Sort results by")
                .value(ORDERS[0].0),
        )
}

fn search(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let element = iq
        .child("search", ns::CHANNEL_SEARCH)
        .ok_or(Condition::BadRequest)?;
    let Some(asked) = Form::inside(&element)? else {
        let form = el("search", ns::CHANNEL_SEARCH).child(form().to_element());
        return Ok(IqAnswer::Result(Some(form)));
    };
    let page = Page::parse(element.get_child("set", ns::RSM))?;
    let fault = |error: StanzaError, name| error.detail(name, ns::CHANNEL_SEARCH_ERROR);
    if asked
        .filled("key")
        .is_some_and(|key| ORDERS.iter().all(|(known, _)| *known != key))
    {
        let error = Condition::FeatureNotImplemented
            .text("Rooms cannot be sorted by this.")
            .of_type(ErrorType::Modify);
        return Err(fault(error, "invalid-sort-key"));
    }
    let words = search_words(asked.value("q").unwrap_or_default())
        .map_err(|error| fault(error, "invalid-search-terms"))?;
    match (asked.boolean("all")?.unwrap_or(false), words.is_empty()) {
        (true, false) => {
            let error =
                Condition::BadRequest.text("Search for words, or for all rooms, not for both.");
            return Err(fault(error, "conflicting-fields"));
        }
        (false, true) => {
            return Err(fault(
                Condition::BadRequest.text("Enter a search term."),
                "no-search-conditions",
            ));
        }
        _ => {}
    }
    let flag = |name| asked.boolean(name).map(|flag| flag.unwrap_or(true));
    let places = [
        flag("sinname")?,
        flag("sindescription")?,
        flag("sinaddress")? && flag("sinaddr")?,
    ];
    let min_users = asked
        .value("min_users")
        .map(str::trim)
        .filter(|min_users| !min_users.is_empty())
        .unwrap_or("0");
    let occupants_min = min_users
        .parse()
        .map_err(|_| invalid_value("min_users", min_users))?;
    let by_occupants = asked.filled("key") == Some(ORDERS[1].0);
    let types = asked.values("types").unwrap_or_default();
    let result = |found: &[PublicRoom], set: Element, _: bool| {
        el("result", ns::CHANNEL_SEARCH)
            .children_of(found.iter().map(item))
            .child(set)
    };
    if !types.is_empty() && types.iter().all(|kind| kind != "xep-0045") {
        return Ok(IqAnswer::Result(Some(result(
            &[],
            result_set((0, &[]), Some(0)),
            true,
        ))));
    }
    if let Some((session, step)) = cx.session.account_mut(cx.step) {
        session.charge_work(SEARCH_POINTS, step);
    }
    let filter = RoomFilter {
        words,
        places,
        occupants_min,
        by_occupants,
        now: cx.step.date,
    };
    Ok(answer(cx, iq, Filter::Rooms(filter), page, result))
}

/// A room as XEP-0433 §7.2 describes it.
fn item(room: &PublicRoom) -> Element {
    let Listing {
        name,
        description,
        lang,
        is_open,
        is_anonymous,
        ..
    } = &room.listing;
    let text = |name, text: &str| {
        (!text.is_empty()).then(|| el(name, ns::CHANNEL_SEARCH).text_of(shortened(text)))
    };
    let anonymity = if *is_anonymous {
        "muc_semianonymous"
    } else {
        "{urn:xmpp:channel-search:0:anonymity}none"
    };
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

    use muster_proto::room::{ROOM_OCCUPANTS, ROOMS};
    use muster_proto::store::{Query, Write};

    use super::*;
    use crate::testing::World;

    fn asks(world: &mut World, payload: &str) -> String {
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.says(
            juliet,
            &format!("<iq to='conference.capulet.lit' type='get' id='q'>{payload}</iq>"),
        );
        world.hears_xml(juliet).concat()
    }

    fn rooms(count: usize, name: &str) -> World {
        let mut world = crate::testing::new_world();
        let list = || ROOMS.key("conference.capulet.lit");
        for number in 0..count {
            let listing = Listing {
                name: name.to_owned(),
                public: true,
                is_open: true,
                ..Listing::default()
            };
            let field = format!("r{number:03}@conference.capulet.lit");
            let write = Write::SetField(list(), field, muster_proto::room::ROOMS.encode(&listing));
            world.store.write(&[write]).unwrap();
        }
        world
    }

    #[test]
    fn a_list_of_long_names_comes_in_pages() {
        let mut world = rooms(300, &"n".repeat(4_000));
        let items = |set: &str| format!("<query xmlns='{}'>{set}</query>", ns::DISCO_ITEMS);
        let mut after = String::new();
        let mut found = 0;
        while found < 300 {
            let heard = asks(&mut world, &items(&after));
            let count = heard.matches("<item ").count();
            assert!(
                count > 0 && heard.len() < 2 * PAGE_BYTES_MAX,
                "{count} rooms in {} bytes",
                heard.len()
            );
            found += count;
            let (_, last) = heard.split_once("<last>").unwrap();
            let last = last.split_once('<').unwrap().0;
            after = format!("<set xmlns='{}'><after>{last}</after></set>", ns::RSM);
        }
        assert_eq!(found, 300);
        let last = asks(
            &mut world,
            &items(&format!(
                "<set xmlns='{}'><max>2</max><before/></set>",
                ns::RSM
            )),
        );
        assert!(
            last.contains("<first index='298'>r298@") && last.contains("<count>300</count>"),
            "{last}"
        );
        assert!(
            !asks(&mut rooms(2, "Hall"), &items("")).contains("<set"),
            "a short list is whole"
        );
    }

    #[test]
    fn only_the_administrators_of_a_domain_get_its_hidden_rooms() {
        let mut world = rooms(1, "Hall");
        let address = "vault@conference.capulet.lit".parse().unwrap();
        let hidden = ROOMS.set("conference.capulet.lit", &address, &Listing::default());
        world.store.write(&[hidden]).unwrap();
        let list = format!("<query xmlns='{}'/>", ns::DISCO_ITEMS);
        let search = format!(
            "<search xmlns='{}'><x xmlns='jabber:x:data' type='submit'>\
             <field var='all'><value>1</value></field></x></search>",
            ns::CHANNEL_SEARCH
        );

        for (user, payload, gets_hidden) in [
            ("admin@capulet.lit/desk", &list, true),
            ("admin@capulet.lit/phone", &search, false),
            ("juliet@capulet.lit/balcony", &list, false),
            ("admin@montague.lit/desk", &list, false),
        ] {
            let client = world.enter(user);
            world.says(
                client,
                &format!("<iq to='conference.capulet.lit' type='get' id='q'>{payload}</iq>"),
            );
            let heard = world.hears_xml(client).concat();
            assert!(heard.contains("r000@"), "{user}: {heard}");
            assert_eq!(heard.contains("vault@"), gets_hidden, "{user}: {heard}");
        }
    }

    #[test]
    fn rooms_are_found_by_words() {
        let mut world = rooms(3, "The Great Hall");
        let search = |fields: &[(&str, &str)]| {
            let field = |(var, value): &(&str, &str)| {
                format!("<field var='{var}'><value>{value}</value></field>")
            };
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
        assert!(
            asks(&mut world, &search(&[("q", &"hall ".repeat(17))]))
                .contains("<invalid-search-terms")
        );
        assert!(
            asks(&mut world, &search(&[("all", "1"), ("q", "x")])).contains("<conflicting-fields")
        );
        let heard = asks(&mut world, &search(&[("all", "1"), ("key", "x")]));
        assert!(
            heard.contains("<invalid-sort-key") && heard.contains("<error type='modify'"),
            "{heard}"
        );
    }

    /// The rooms with the most occupants, as `name:number`, read in pages of two.
    fn largest(world: &mut World, min_users: usize) -> Vec<String> {
        let fields = [
            ("all", "1"),
            ("key", ORDERS[1].0),
            ("min_users", &min_users.to_string()),
        ]
        .map(|(var, value)| format!("<field var='{var}'><value>{value}</value></field>"));
        let form = format!(
            "<x xmlns='jabber:x:data' type='submit'>{}</x>",
            fields.concat()
        );
        let between =
            |text: &str, start, end| Some(text.split_once(start)?.1.split_once(end)?.0.to_owned());
        let mut found = vec![];
        let mut after = Some(String::new());
        while let Some(last) = after {
            let set = format!(
                "<set xmlns='{}'><max>2</max><after>{last}</after></set>",
                ns::RSM
            );
            let heard = asks(
                world,
                &format!(
                    "<search xmlns='{}'>{form}{set}</search>",
                    ns::CHANNEL_SEARCH
                ),
            );
            let brief = |item: &str| {
                format!(
                    "{}:{}",
                    &item[..1],
                    between(item, "<nusers>", '<').unwrap_or_default()
                )
            };
            found.extend(heard.split("<item address='").skip(1).map(brief));
            after = between(&heard, "<last>", '<');
        }
        found
    }

    #[test]
    fn rooms_are_sorted_by_their_occupants() {
        let mut world = crate::testing::new_world();
        world.options.rooms.persistent = true;
        let users: Vec<_> = (0..20)
            .map(|number| world.enter(&format!("u{number}@capulet.lit/r")))
            .collect();
        for (room, count, members_only) in [
            ("a", 2, 0),
            ("b", 20, 0),
            ("c", 3, 1),
            ("d", 3, 0),
            ("e", 2, 0),
        ] {
            let room = format!("{room}@conference.capulet.lit");
            let field = format!(
                "<field var='muc#roomconfig_membersonly'><value>{members_only}</value></field>"
            );
            let form = format!(
                "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>",
                ns::MUC_OWNER
            );
            for (nick, user) in users[..count].iter().enumerate() {
                world.says(
                    *user,
                    &format!(
                        "<presence to='{room}/{nick}'><x xmlns='{}'/></presence>",
                        ns::MUC
                    ),
                );
                world.says(
                    users[0],
                    &format!("<iq to='{room}' type='set' id='c'>{form}</iq>"),
                );
            }
        }
        assert!(
            !largest(&mut world, 0).contains(&"b:20".to_owned()),
            "a room writes many changes together"
        );
        world.wait(5);
        assert_eq!(largest(&mut world, 0), ["b:20", "d:3", "a:2", "e:2", "c:"]);
        world.closes(users[2]);
        world.wait(2 * 3_600);
        assert_eq!(largest(&mut world, 2), ["b:19", "a:2", "d:2", "e:2"]);
        world.lose(std::sync::Arc::new(|address| {
            address.as_str().starts_with("b@")
        }));
        world.wait(3_600);
        assert_eq!(
            largest(&mut world, 1),
            ["a:2", "d:2", "e:2"],
            "the number of a lost room expires"
        );
    }

    #[test]
    fn a_user_who_returns_at_once_causes_no_write() {
        let mut world = crate::testing::new_world();
        let join = |nick: &str| {
            format!(
                "<presence to='a@conference.capulet.lit/{nick}'><x xmlns='{}'/></presence>",
                ns::MUC
            )
        };
        let owner = world.enter("juliet@capulet.lit/r");
        world.says(owner, &join("juliet"));
        world.says(owner, &format!(
            "<iq to='a@conference.capulet.lit' type='set' id='c'><query xmlns='{}'><x xmlns='jabber:x:data' type='submit'/></query></iq>",
            ns::MUC_OWNER
        ));
        let mut romeo = world.enter("romeo@capulet.lit/r");
        world.says(romeo, &join("romeo"));
        // Each write stores another expiry.
        let query = Query::Map(ROOM_OCCUPANTS.key("conference.capulet.lit"));
        let stored = |world: &World| world.store.query(&query).unwrap();
        let before = stored(&world);

        for _ in 0..3 {
            world.wait(3);
            world.closes(romeo);
            romeo = world.enter("romeo@capulet.lit/r");
            world.says(romeo, &join("romeo"));
        }
        world.wait(60);
        assert_eq!(stored(&world), before);

        world.closes(romeo);
        world.wait(5);
        assert_eq!(largest(&mut world, 0), ["a:1"]);
    }
}
