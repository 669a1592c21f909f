//! Indexes against the lists from which they are derived, and searches with and without them.

use parking_lot::Mutex;

use super::index::{self, ListWriter};
use super::*;
use crate::machine::{Read, Timestamp};
use crate::profile::USER_SEARCH;
use crate::room::{Listing, ROOM_OCCUPANTS, ROOMS};
use crate::store::Write;
use crate::testing::MemoryStore;
use crate::testing::accounts::finish;

const NOW: Timestamp = Timestamp(1_000);

fn rooms() -> Key {
    ROOMS.key("c")
}

fn room(address: &str, name: &str, public: bool) -> Write {
    let listing = Listing {
        name: name.to_owned(),
        public,
        ..Listing::default()
    };
    ROOMS.set("c", &address.parse().unwrap(), &listing)
}

/// A store with rooms of which every fifth is hidden, every third is occupied, and every
/// hundredth has a rare name.
fn store_with(numbers: impl Iterator<Item = usize>) -> MemoryStore {
    let mut store = MemoryStore::default();
    for number in numbers {
        let address = format!("r{number:05}@c");
        let name = if number % 100 == 1 {
            "Rare-Books 图书馆 hall"
        } else {
            "Great hall"
        };
        store.persist(&[room(&address, name, number % 5 != 0)]);
        if number % 3 == 0 {
            let json = serde_json::to_vec(&Occupants {
                occupants: 1 + number % 70,
                until: Timestamp(2_000),
            });
            store.persist(&[Write::SetField(
                ROOM_OCCUPANTS.key("c"),
                address,
                json.unwrap(),
            )]);
        }
    }
    store
}

fn indexed(mut store: MemoryStore) -> MemoryStore {
    store.check_list(&rooms(), NOW).unwrap();
    store
}

fn search(words: &str, occupants_min: usize, by_occupants: bool) -> Search {
    let words = words.split_whitespace().map(str::to_owned).collect();
    let filter = RoomFilter {
        words,
        places: [true; 3],
        occupants_min,
        by_occupants,
        now: NOW,
    };
    Search {
        owner: "c".into(),
        filter: Filter::Rooms(filter),
        after: String::new(),
        is_backwards: false,
        limit: 400,
        is_of_outsider: false,
        with_hidden: false,
    }
}

fn at_sites(sites: &[&MemoryStore], search: &Search) -> Matches {
    let read = Read::from(search.clone());
    let replies = sites.iter().map(|store| store.read(read.clone()).unwrap());
    search.matches(replies.reduce(|all, one| read.merge(all, one)).unwrap())
}

/// All matches in ascending order, read page by page.
fn all_pages(sites: &[&MemoryStore], mut search: Search) -> Vec<(String, Entry)> {
    let mut all = vec![];
    loop {
        let Matches {
            mut entries,
            is_whole,
            ..
        } = at_sites(sites, &search);
        assert!(!is_whole);
        if search.is_backwards {
            entries.reverse();
        }
        entries.truncate(search.limit);
        let Some((last, _)) = entries.last() else {
            break;
        };
        search.after = last.clone();
        all.extend(entries);
    }
    if search.is_backwards {
        all.reverse();
    }
    all
}

#[test]
fn the_pages_of_an_index_have_the_matches_of_the_whole_list() {
    let whole = store_with(0..6_400);
    let long = indexed(whole.clone());
    let all = Search {
        filter: Filter::PublicRooms,
        ..search("", 0, false)
    };
    let with_hidden = Search {
        with_hidden: true,
        ..all.clone()
    };
    assert_eq!(at_sites(&[&whole], &with_hidden).entries.len(), 6_400);
    for search in [
        all,
        with_hidden,
        search("rare boo", 0, false),
        search("书馆", 0, true),
        search("r00101@c", 0, false),
        search("hall", 60, false),
        search("hall", 1, true),
        search("", 60, true),
        search("", 0, true),
    ] {
        let expected = at_sites(&[&whole], &search);
        assert!(
            expected.is_whole && !expected.entries.is_empty(),
            "{search:?}"
        );
        for is_backwards in [false, true] {
            let search = Search {
                is_backwards,
                ..search.clone()
            };
            assert!(
                all_pages(&[&long], search.clone()) == expected.entries,
                "{search:?}"
            );
        }
    }
}

#[test]
fn a_search_finds_the_few_users_that_frequent_words_have_in_common() {
    let user = |number: usize, first: &str, last: &str| {
        let members = [("first", first), ("last", last)];
        let entry = members.map(|(name, text)| (name.to_owned(), text.to_owned()));
        let address = format!("u{number:05}@c").parse().unwrap();
        USER_SEARCH.set("c", &address, &entry.into())
    };
    let mut store = MemoryStore::default();
    for number in 0..5_050 {
        store.persist(&[
            user(number, "Ann", "Lee"),
            user(5_050 + number, "Bob", "Kim"),
        ]);
    }
    store.persist(&[user(20_000, "Ann", "Kim")]);
    store.check_list(&USER_SEARCH.key("c"), NOW).unwrap();

    let wanted = [("first", "ann"), ("last", "kim")];
    let search = Search {
        filter: Filter::Users(wanted.map(|(name, text)| (name.into(), text.into())).into()),
        ..search("", 0, false)
    };
    assert_eq!(
        addresses(at_sites(&[&store], &search)),
        ("u20000@c".into(), false)
    );
}

/// The sort keys of the matches, and whether the search was cut.
fn addresses(matches: Matches) -> (String, bool) {
    let keys = Vec::from_iter(matches.entries.into_iter().map(|(key, _)| key));
    (keys.join(" "), matches.is_cut)
}

#[test]
fn only_the_page_of_an_outsider_ends_where_one_site_has_reached_its_limit() {
    let mut long = MemoryStore::default();
    let mut short = MemoryStore::default();
    for number in 0..10_100 {
        let name = if number % 2 == 0 { "even" } else { "odd" };
        long.persist(&[room(&format!("r{number:05}@c"), name, true)]);
    }
    long.persist(&[
        room("r04000@c", "even odd", true),
        room("r06000@c", "even odd", true),
    ]);
    short.persist(&[room("z@c", "even odd", true)]);
    let long = indexed(long);
    let mut search = search("even odd", 0, false);
    assert_eq!(
        addresses(at_sites(&[&long, &short], &search)),
        ("r04000@c r06000@c z@c".into(), false)
    );

    search.is_of_outsider = true;
    let mut page = || {
        let matches = at_sites(&[&long, &short], &search);
        search.after = matches.entries[0].0.clone();
        addresses(matches)
    };
    assert_eq!(page(), ("r04000@c".into(), true));
    assert_eq!(page(), ("r06000@c".into(), true));
    assert_eq!(page(), ("z@c".into(), false));
}

fn index_of(store: &MemoryStore) -> Vec<Write> {
    let parts = [LIST_TERMS.name, LIST_ENTRIES.name];
    store
        .writes()
        .into_iter()
        .filter(|write| parts.contains(&write.key().collection))
        .collect()
}

#[test]
fn a_check_finds_the_changes_that_no_node_has_applied() {
    assert_eq!(
        indexed(store_with(0..1_000)).writes(),
        store_with(0..1_000).writes(),
        "a short list"
    );
    let changes = [
        room("a@c", "New", true),
        room("r00001@c", "Rare", false),
        room("r00002@c", "Renamed", true),
        Write::RemoveField(rooms(), "r01099@c".into()),
    ];
    let mut old = indexed(store_with(0..1_100));
    let mut new = store_with(0..1_100);
    old.persist(&changes);
    new.persist(&changes);
    let shown = at_sites(&[&old], &search("rare", 0, false)).entries;
    assert_eq!(
        shown[0].0, "r00101@c",
        "an outdated index shows no hidden room"
    );
    let mut old = indexed(old);
    assert!(index_of(&old) == index_of(&indexed(new)));
    let batches = old.batches;
    old.check_list(&rooms(), NOW).unwrap();
    assert_eq!(old.batches, batches, "an unchanged list causes no write");
}

/// A store in which another node changes and indexes a room just before the first write.
struct Overtaken(Mutex<(MemoryStore, Option<Write>)>);

impl Store for Overtaken {
    async fn query(&self, query: Query) -> Result<Reply, StoreError> {
        MemoryStore::query(&self.0.lock().0, &query)
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        let (store, change) = &mut *self.0.lock();
        if let Some(change) = change.take() {
            store.persist(&[change]);
            store.check_list(&rooms(), NOW)?;
        }
        store.write(&writes).map(drop)
    }
}

impl ListWriter for Overtaken {
    fn now(&self) -> Timestamp {
        NOW
    }

    async fn pause(&self) {}
}

#[test]
fn an_update_that_another_node_overtakes_leaves_a_correct_index() {
    let mut store = indexed(store_with(0..1_100));
    let mut expected = store_with(0..1_100);
    store.persist(&[room("r00002@c", "Small hall", true)]);
    let newer = room("r00002@c", "Great house", true);
    expected.persist(std::slice::from_ref(&newer));
    let store = Overtaken(Mutex::new((store, Some(newer))));
    finish(index::update(
        &store,
        &rooms(),
        ["r00002@c".to_owned()].into(),
    ))
    .unwrap();
    assert!(index_of(&store.0.lock().0) == index_of(&indexed(expected)));
}

#[test]
fn a_long_list_has_the_number_of_its_last_count() {
    let mut store = MemoryStore::default();
    let list = crate::accounts::stored::ACCOUNTS.key("x");
    let account = |number: u64| Write::SetField(list.clone(), number.to_string(), vec![]);
    store.persist(&Vec::from_iter((0..10_001).map(account)));
    store.check_list(&list, NOW).unwrap();
    store.persist(&[account(10_001)]);
    assert_eq!(
        store.read(Read::List(ListQuery::Count(list.clone()))),
        Ok(Reply::Count(10_001))
    );
    store.persist(&[Write::Remove(list.clone())]);
    store.check_list(&list, NOW).unwrap();
    assert_eq!(store.writes(), []);
}

#[test]
fn an_outsider_pages_only_through_public_rooms() {
    let mut store = store_with(0..6_400);
    let private = |number| {
        let listing = Listing {
            public: true,
            domain_only: true,
            ..Listing::default()
        };
        ROOMS.set("c", &format!("a{number}@c").parse().unwrap(), &listing)
    };
    let search = Search {
        filter: Filter::PublicRooms,
        is_of_outsider: true,
        ..search("", 0, false)
    };
    let expected = at_sites(&[&store], &search).entries;
    store.persist(&Vec::from_iter((0..500).map(private)));
    let store = indexed(store);
    assert!(all_pages(&[&store], search.clone()) == expected);

    // Another site does not know who asks, so its page can be full of such rooms.
    let at_other_site = Search {
        is_of_outsider: false,
        ..search.clone()
    };
    let matches = search.matches(store.read(Read::from(at_other_site)).unwrap());
    assert!(matches.entries.is_empty() && matches.is_cut);
}
