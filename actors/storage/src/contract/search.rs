//! A search returns every entry that matches. A store with an index returns few others.

use std::sync::Arc;

use muster_store::{Key, Page, Query, Reply, Search, Write, collection};

use super::StoreUnderTest;

/// The number of entries in an archive of these tests.
const ENTRIES: u64 = 300;

/// Texts of the entries 10, 20, 30 and so on.
const TEXTS: [&str; 8] = [
    "the nightingale sings",
    "a night in verona",
    "спокойной ночи, ромео",
    "明日は東京に行きます",
    "ليلة سعيدة 🌙",
    "c# a\"b a'b \\ (x) near and or not * a:* & | ! <-> ^col: {a} a\0b",
    "nig igh ght",
    "",
];

pub(crate) fn archive(owner: &str) -> Key {
    Key::new(collection::ARCHIVE, owner)
}

pub(crate) fn search(terms: &str) -> Arc<Search> {
    let terms = terms.split_whitespace().map(str::to_owned).collect();
    Arc::new(Search {
        terms,
        text_of: |entry| String::from_utf8_lossy(entry).into_owned(),
    })
}

/// The id of an entry. The entries are four days apart, from September 2020 on.
fn id(number: u64) -> u64 {
    1_600_000_000_000_000 + number * 345_600_000_000
}

fn text(number: u64) -> String {
    let special = TEXTS
        .iter()
        .zip(1..)
        .find(|(_, position)| position * 10 == number);
    match special {
        Some((text, _)) => (*text).to_owned(),
        // More n-grams than the index takes for one entry.
        None if number == 95 => ('一'..).take(5_000).chain(" midnight".chars()).collect(),
        None => format!("message {number}"),
    }
}

async fn fill(store: &StoreUnderTest, log: &Key) {
    let append = |number| Write::Append(log.clone(), id(number), text(number).into_bytes());
    store
        .write((1..=ENTRIES).map(append).collect::<Vec<_>>())
        .await;
}

/// Reads all pages of a search. Returns the ids that match, and the number of entries that the
/// store has returned.
async fn read(store: &StoreUnderTest, log: &Key, terms: &str, mut page: Page) -> (Vec<u64>, usize) {
    let search = search(terms);
    let mut found = Vec::new();
    let mut returned = 0;
    loop {
        let query = Query::Search(log.clone(), page.clone(), search.clone());
        let Reply::Page(entries) = store.0.query(query).await.unwrap() else {
            panic!("not a page")
        };
        assert!(entries.is_sorted_by(|a, b| a.0 < b.0) && entries.len() <= page.limit);
        if page.newest {
            page.before = entries.first().map(|(id, _)| *id)
        } else {
            page.after = entries.last().map(|(id, _)| *id)
        }
        returned += entries.len();
        found.extend(
            entries
                .iter()
                .filter(|(_, value)| search.matches(value))
                .map(|(id, _)| *id),
        );
        if entries.len() < page.limit {
            found.sort_unstable();
            return (found, returned);
        }
    }
}

/// Searches the whole log, oldest entries first. This indexes all but a few entries.
pub(crate) async fn find(store: &StoreUnderTest, log: &Key, terms: &str) -> (Vec<u64>, usize) {
    read(
        store,
        log,
        terms,
        Page {
            limit: 25,
            ..Page::default()
        },
    )
    .await
}

pub(super) async fn play(store: &StoreUnderTest) {
    a_search_finds_parts_of_words_in_every_script(store).await;
    a_search_follows_all_changes_of_an_archive(store).await;
}

async fn a_search_finds_parts_of_words_in_every_script(store: &StoreUnderTest) {
    let log = Key::new(collection::HISTORY, "search@conference.capulet.lit");
    fill(store, &log).await;
    let long = "the nightingale sings nightingale ingale";
    let words = [
        "night",
        "message",
        "sage 29",
        long,
        "ночи",
        "ой",
        "東京",
        "京",
        "🌙",
        "سعيد",
        "c#",
        "丁 midnight",
    ];
    // The first searches meet an incomplete index.
    for (terms, newest) in words
        .into_iter()
        .chain([TEXTS[5]])
        .flat_map(|terms| [(terms, true), (terms, false)])
    {
        let matches = |number: &u64| search(terms).matches(text(*number).as_bytes());
        let expected: Vec<_> = (1..=ENTRIES).filter(matches).map(id).collect();
        assert!(!expected.is_empty(), "{terms}");
        let page = Page {
            limit: 40,
            newest,
            ..Page::default()
        };
        assert_eq!(
            read(store, &log, terms, page).await.0,
            expected,
            "{terms} {newest}"
        );
    }
    for newest in [true, false] {
        let page = Page {
            after: Some(id(100)),
            before: Some(id(120)),
            limit: 3,
            newest,
        };
        assert_eq!(
            read(store, &log, "message", page).await.0,
            Vec::from_iter((101..120).map(id))
        );
    }
    for terms in [
        "absent",
        "\"night\" or",
        "night*",
        "night:*",
        "!night",
        "night')--",
        "(((",
        "\\\\\\",
    ] {
        assert_eq!(find(store, &log, terms).await.0, [0; 0], "{terms}");
    }
    assert_eq!(
        find(store, &archive(&log.owner), "night").await,
        (vec![], 0)
    );
}

async fn a_search_follows_all_changes_of_an_archive(store: &StoreUnderTest) {
    let log = archive("search@capulet.lit");
    let append = |id, text: &str| Write::Append(log.clone(), id, text.into());
    fill(store, &log).await;
    assert_eq!(find(store, &log, "night").await.0, [id(10), id(20), id(95)]);
    // A repeated write, a replaced entry, and entries before, between and after the others.
    let new = [5, id(40) + 1, id(50), id(ENTRIES + 1)];
    store
        .write([append(id(10), TEXTS[0]), append(id(20), "retracted")])
        .await;
    store.write(new.map(|id| append(id, "good night"))).await;
    let expected = [new[0], id(10), new[1], new[2], id(95), new[3]];
    assert_eq!(find(store, &log, "night").await.0, expected);
    // More changes than one query indexes again.
    store
        .write(
            (200..280)
                .map(|number| append(id(number), "lark"))
                .collect::<Vec<_>>(),
        )
        .await;
    for newest in [true, false] {
        let page = Page {
            limit: 7,
            newest,
            ..Page::default()
        };
        assert_eq!(
            read(store, &log, "lark", page).await.0,
            Vec::from_iter((200..280).map(id))
        );
    }
    store
        .write([
            Write::Trim(log.clone(), id(10)),
            Write::RemoveEntry(log.clone(), id(50)),
        ])
        .await;
    assert_eq!(find(store, &log, "night").await.0, [new[1], id(95), new[3]]);
    store
        .write([Write::Remove(log.clone()), append(id(3), "another night")])
        .await;
    assert_eq!(find(store, &log, "night").await, (vec![id(3)], 1));
}

/// Checks a store with an index. `rows` counts the entries of all archives that have tokens in it.
pub(crate) async fn uses_an_index(store: &StoreUnderTest, rows: impl AsyncFn() -> u64) {
    let log = archive("index@capulet.lit");
    let other = archive("other@capulet.lit");
    fill(store, &log).await;
    fill(store, &other).await;
    assert_eq!(
        rows().await,
        0,
        "an archive has no index before its first search"
    );
    find(store, &log, "verona").await;
    let indexed = rows().await;
    let unindexed = usize::try_from(ENTRIES - indexed).unwrap();
    assert!(unindexed < crate::search::STEP_MIN, "{unindexed}");
    // Each search also returns the entry with too many n-grams.
    for (terms, number) in [("verona", 20), ("ночи", 30), ("東京", 40)] {
        assert_eq!(
            find(store, &log, terms).await,
            (vec![id(number)], 2 + unindexed),
            "{terms}"
        );
    }
    store
        .write([Write::Append(log.clone(), id(20), b"retracted".to_vec())])
        .await;
    assert_eq!(rows().await, indexed - 1);
    store
        .write([
            Write::Trim(log.clone(), id(10)),
            Write::RemoveEntry(log.clone(), id(30)),
        ])
        .await;
    assert_eq!(rows().await, indexed - 12);
    store.write([Write::Remove(log)]).await;
    assert_eq!(rows().await, 0);
}
