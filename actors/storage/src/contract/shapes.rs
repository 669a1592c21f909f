//! Documents, maps and logs return what was written.

use muster_store::{FieldRange, Key, Page, Query, Reply, Size, Write, collection};

use super::{StoreUnderTest, all, document, log, map};

pub(super) async fn play(store: &StoreUnderTest) {
    a_document_is_what_was_put_last(store).await;
    a_swap_needs_the_expected_value(store).await;
    a_map_has_its_fields_in_order(store).await;
    a_map_gives_pages_of_names_in_both_directions(store).await;
    a_log_gives_pages_from_both_ends(store).await;
    a_page_of_a_log_stays_between_its_bounds(store).await;
    a_log_tells_the_size_of_each_part(store).await;
    an_archive_gives_all_messages_of_one_conversation(store).await;
    a_log_forgets_what_is_trimmed_or_removed(store).await;
    all_writes_are_idempotent(store).await;
    any_bytes_can_be_a_value(store).await;
    any_text_can_be_an_owner_or_a_field(store).await;
    removal_deletes_exactly_one_record(store).await;
    a_large_batch_is_written_whole(store).await;
}

async fn a_swap_needs_the_expected_value(store: &StoreUnderTest) {
    let owner = "swap@capulet.lit";
    let cases = [
        (Some(0), 1, None),
        (None, 2, Some(2)),
        (None, 3, Some(2)),
        (Some(3), 4, Some(2)),
        (Some(2), 5, Some(5)),
    ];
    for (expected, value, stored) in cases {
        store
            .write([Write::swap(
                document(owner),
                expected.map(|byte| vec![byte]),
                vec![value],
            )])
            .await;
        assert_eq!(store.document(owner).await, stored.map(|byte| vec![byte]));
    }
}

async fn a_document_is_what_was_put_last(store: &StoreUnderTest) {
    let owner = "put@capulet.lit";
    assert_eq!(store.document(owner).await, None);
    store
        .write([Write::Put(document(owner), b"one".to_vec())])
        .await;
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"one"[..]));
    store
        .write([
            Write::Put(document(owner), b"two".to_vec()),
            Write::Put(document(owner), b"three".to_vec()),
        ])
        .await;
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"three"[..]));
    assert_eq!(
        store.document("Put@capulet.lit").await,
        None,
        "owners differ by case"
    );
}

async fn a_map_has_its_fields_in_order(store: &StoreUnderTest) {
    let owner = "map@capulet.lit";
    assert_eq!(store.map(owner).await, []);
    assert_eq!(store.count(map(owner)).await, 0);
    let set =
        |field: &str, value: &str| Write::SetField(map(owner), field.to_owned(), value.into());
    store
        .write([
            set("b", "2"),
            set("a", "1"),
            set("ä", "4"),
            set("c", "3"),
            set("b", "two"),
        ])
        .await;
    let names: Vec<_> = store
        .map(owner)
        .await
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert_eq!(names, ["a", "b", "c", "ä"]);
    let names = async |prefix: &str, after: &str, limit: usize| {
        let names = FieldRange {
            prefix: prefix.to_owned(),
            after: after.to_owned(),
            limit,
        };
        match store
            .0
            .query(Query::Names(map(owner), names))
            .await
            .unwrap()
        {
            Reply::Map(fields) => fields.into_iter().map(|(name, _)| name).collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(names("", "", 3).await, ["a", "b", "c"]);
    assert_eq!(names("", "c", 3).await, ["ä"]);
    assert_eq!(names("b", "", 3).await, ["b"]);
    assert_eq!(names("b", "b", 3).await, [""; 0]);
    assert_eq!(names("x", "", 3).await, [""; 0]);
    assert_eq!(store.field(owner, "b").await.as_deref(), Some(&b"two"[..]));
    assert_eq!(store.field(owner, "z").await, None);
    let some = ["ä", "b", "z"].map(str::to_owned).into();
    let found = store
        .0
        .query(Query::Fields(map(owner), some))
        .await
        .unwrap();
    assert_eq!(
        found,
        Reply::Map(vec![("b".into(), "two".into()), ("ä".into(), "4".into())])
    );
    let none = store
        .0
        .query(Query::Fields(
            map("nobody@capulet.lit"),
            ["b".to_owned()].into(),
        ))
        .await
        .unwrap();
    assert_eq!(none, Reply::Map(vec![]));
    assert_eq!(
        store.0.query(Query::Fields(map(owner), [].into())).await,
        Ok(Reply::Map(vec![]))
    );
    assert_eq!(store.count(map(owner)).await, 4);
    store
        .write([Write::RemoveField(map(owner), "b".to_owned())])
        .await;
    assert_eq!(store.field(owner, "b").await, None);
    assert_eq!(store.count(map(owner)).await, 3);
}

async fn a_map_gives_pages_of_names_in_both_directions(store: &StoreUnderTest) {
    // Redis reads a long map of the second kind in another way.
    for key in [
        map("names@capulet.lit"),
        Key::new("list-terms", "names.capulet.lit"),
    ] {
        let all = (0..1_200)
            .map(|number| format!("m{number:04}"))
            .chain(["a", "m", "ä"].map(str::to_owned));
        store
            .write(Vec::from_iter(
                all.map(|name| Write::SetField(key.clone(), name, vec![])),
            ))
            .await;
        for (prefix, after, forwards, backwards) in [
            ("", "", "a m", "ä m1199"),
            ("", "m0001", "m0002 m0003", "m0000 m"),
            ("m", "", "m m0000", "m1199 m1198"),
            ("m", "m", "m0000 m0001", ""),
            ("m", "a", "m m0000", ""),
            ("m", "z", "", "m1199 m1198"),
            ("x", "", "", ""),
        ] {
            let range = FieldRange {
                prefix: prefix.to_owned(),
                after: after.to_owned(),
                limit: 2,
            };
            let queries = [
                Query::Names(key.clone(), range.clone()),
                Query::NamesBackwards(key.clone(), range),
            ];
            for (query, expected) in queries.into_iter().zip([forwards, backwards]) {
                let expected = expected
                    .split_whitespace()
                    .map(|name| (name.to_owned(), vec![]))
                    .collect();
                assert_eq!(
                    store.0.query(query.clone()).await,
                    Ok(Reply::Map(expected)),
                    "{query:?}"
                );
            }
        }
        store.write([Write::Remove(key)]).await;
    }
}

/// The id of the entry with this number. Ids in use are microseconds, which a double can just
/// represent.
fn entry_id(number: u64) -> u64 {
    (1 << 53) - 100 + number
}

/// Appends the entries with the numbers 1 to 12 to an empty log.
async fn append_twelve_entries(store: &StoreUnderTest, owner: &str) {
    let append = |n: u64| Write::Append(log(owner), entry_id(n), format!("entry {n}").into_bytes());

    store.write((1..=10).map(append).collect::<Vec<_>>()).await;
    store.write([append(12)]).await;
    // The clock of a new owner may be late. The entry must still be in its place.
    store.write([append(11)]).await;
}

/// The numbers of the entries on a page of a log.
async fn entry_numbers(store: &StoreUnderTest, owner: &str, page: Page) -> Vec<u64> {
    let entries = store.page(owner, page).await;
    entries
        .into_iter()
        .map(|(id, _)| id - entry_id(0))
        .collect()
}

async fn a_log_gives_pages_from_both_ends(store: &StoreUnderTest) {
    let owner = "log@capulet.lit";
    assert_eq!(store.page(owner, all()).await, []);

    append_twelve_entries(store, owner).await;
    let id = entry_id;
    let take = async |page: Page| entry_numbers(store, owner, page).await;

    assert_eq!(take(all()).await, (1..=12).collect::<Vec<_>>());
    assert_eq!(
        take(Page {
            limit: 3,
            ..Page::default()
        })
        .await,
        [1, 2, 3]
    );
    assert_eq!(
        take(Page {
            limit: 3,
            newest: true,
            ..Page::default()
        })
        .await,
        [10, 11, 12]
    );
    assert_eq!(
        take(Page {
            after: Some(id(3)),
            limit: 2,
            ..Page::default()
        })
        .await,
        [4, 5]
    );
    assert_eq!(
        take(Page {
            before: Some(id(3)),
            limit: 5,
            ..Page::default()
        })
        .await,
        [1, 2]
    );
    assert_eq!(
        take(Page {
            before: Some(id(9)),
            limit: 2,
            newest: true,
            ..Page::default()
        })
        .await,
        [7, 8]
    );
    assert_eq!(
        take(Page {
            after: Some(id(9)),
            limit: 2,
            newest: true,
            ..Page::default()
        })
        .await,
        [11, 12]
    );

    let first = Page {
        limit: 1,
        ..Page::default()
    };
    assert_eq!(store.page(owner, first).await[0].1, b"entry 1");
    assert_eq!(store.count(log(owner)).await, 12);
}

async fn a_page_of_a_log_stays_between_its_bounds(store: &StoreUnderTest) {
    let owner = "log-bounds@capulet.lit";
    append_twelve_entries(store, owner).await;
    let id = entry_id;
    let take = async |page: Page| entry_numbers(store, owner, page).await;

    let between = Page {
        after: Some(id(3)),
        before: Some(id(6)),
        limit: 9,
        ..Page::default()
    };
    assert_eq!(take(between.clone()).await, [4, 5]);
    assert_eq!(
        take(Page {
            newest: true,
            ..between.clone()
        })
        .await,
        [4, 5]
    );
    assert_eq!(
        take(Page {
            limit: 0,
            ..between
        })
        .await,
        [0; 0]
    );
    assert_eq!(
        take(Page {
            after: Some(u64::MAX),
            ..all()
        })
        .await,
        [0; 0]
    );
    assert_eq!(
        take(Page {
            before: Some(u64::MAX),
            limit: 1,
            ..Page::default()
        })
        .await,
        [1]
    );
    assert_eq!(
        take(Page {
            after: Some(id(6)),
            before: Some(id(6)),
            ..all()
        })
        .await,
        [0; 0]
    );
}

async fn a_log_tells_the_size_of_each_part(store: &StoreUnderTest) {
    let owner = "size@capulet.lit";
    let size = async |page: Page| match store.0.query(Query::Size(log(owner), page)).await.unwrap()
    {
        Reply::Size(Size {
            entries,
            bytes,
            first,
            last,
        }) => (entries, bytes, first, last),
        other => panic!("{other:?}"),
    };
    assert_eq!(size(all()).await, (0, 0, 0, 0));
    // The highest ids, and values with any byte.
    let id = |n: u64| (1 << 53) - 100 + n;
    let value =
        |n: u64| vec![u8::try_from(n * 50).unwrap(); 10_usize.pow(u32::try_from(n).unwrap())];
    store
        .write(
            (0..5)
                .map(|n| Write::Append(log(owner), id(n), value(n)))
                .collect::<Vec<_>>(),
        )
        .await;
    assert_eq!(size(all()).await, (5, 11_111, id(0), id(4)));
    assert_eq!(
        size(Page { limit: 2, ..all() }).await,
        (2, 11, id(0), id(1))
    );
    assert_eq!(
        size(Page {
            limit: 2,
            newest: true,
            ..all()
        })
        .await,
        (2, 11_000, id(3), id(4))
    );
    assert_eq!(
        size(Page {
            after: Some(id(0)),
            limit: 2,
            ..all()
        })
        .await,
        (2, 110, id(1), id(2))
    );
    assert_eq!(
        size(Page {
            before: Some(id(3)),
            newest: true,
            ..all()
        })
        .await,
        (3, 111, id(0), id(2))
    );
    assert_eq!(size(Page { limit: 0, ..all() }).await, (0, 0, 0, 0));
    store
        .write([
            Write::Append(log(owner), id(4), vec![1]),
            Write::Trim(log(owner), id(2)),
        ])
        .await;
    assert_eq!(
        size(all()).await,
        (2, 1_001, id(3), id(4)),
        "an entry that was replaced counts once"
    );
}

async fn an_archive_gives_all_messages_of_one_conversation(store: &StoreUnderTest) {
    let owner = "tagged@capulet.lit";
    let archive = || Key::new(collection::ARCHIVE, owner);
    let message = |contact: u64| {
        format!("<message to='{owner}' from='{contact}@montague.lit/x'/>").into_bytes()
    };
    store
        .write(
            (1..=60)
                .map(|id| Write::Append(archive(), id, message(id % 3)))
                .collect::<Vec<_>>(),
        )
        .await;
    // Written again, an entry belongs to the conversation of its new value.
    store
        .write([
            Write::Append(archive(), 30, message(1)),
            Write::RemoveEntry(archive(), 31),
        ])
        .await;
    let tag = archive().tag(&message(1)).unwrap();
    // A store may add entries of other conversations, but leaves out none of this one.
    let read = async |newest: bool, after: u64, before: u64| {
        let mut found = Vec::new();
        let mut page = Page {
            after: Some(after),
            before: Some(before),
            limit: 7,
            newest,
        };
        loop {
            let query = Query::Tagged(archive(), page.clone(), tag);
            let Ok(Reply::Page(entries)) = store.0.query(query).await else {
                panic!("not a page")
            };
            assert!(entries.is_sorted_by_key(|(id, _)| *id));
            if newest {
                page.before = entries.first().map(|(id, _)| *id)
            } else {
                page.after = entries.last().map(|(id, _)| *id)
            }
            let is_last = entries.len() < page.limit;
            found.extend(
                entries
                    .into_iter()
                    .filter(|(_, value)| *value == message(1))
                    .map(|(id, _)| id),
            );
            if is_last {
                found.sort_unstable();
                return found;
            }
        }
    };
    let expected = |ids: std::ops::Range<u64>| -> Vec<u64> {
        ids.filter(|id| id % 3 == 1 && *id != 31 || *id == 30)
            .collect()
    };
    for newest in [false, true] {
        assert_eq!(read(newest, 0, 61).await, expected(1..61));
        assert_eq!(read(newest, 10, 40).await, expected(11..40));
    }
}

async fn a_log_forgets_what_is_trimmed_or_removed(store: &StoreUnderTest) {
    let owner = "trim@capulet.lit";
    store
        .write(
            (1..=6)
                .map(|id| Write::Append(log(owner), id, vec![7]))
                .collect::<Vec<_>>(),
        )
        .await;
    store
        .write([
            Write::Trim(log(owner), 2),
            Write::RemoveEntry(log(owner), 4),
        ])
        .await;
    let ids: Vec<_> = store
        .page(owner, all())
        .await
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    assert_eq!(ids, [3, 5, 6]);
    assert_eq!(store.count(log(owner)).await, 3);
    store.write([Write::Trim(log(owner), u64::MAX)]).await;
    assert_eq!(store.count(log(owner)).await, 0);
    store
        .write([Write::Append(log(owner), 3, b"again".to_vec())])
        .await;
    assert_eq!(
        store.page(owner, all()).await,
        [(3, b"again".to_vec())],
        "what was trimmed may come back"
    );
}

async fn all_writes_are_idempotent(store: &StoreUnderTest) {
    let owner = "twice@capulet.lit";
    let writes = vec![
        Write::Put(document(owner), b"x".to_vec()),
        Write::SetField(map(owner), "gone".to_owned(), b"x".to_vec()),
        Write::SetField(map(owner), "kept".to_owned(), b"x".to_vec()),
        Write::RemoveField(map(owner), "gone".to_owned()),
        Write::Append(log(owner), 1, b"same".to_vec()),
        Write::Append(log(owner), 2, b"same".to_vec()),
        Write::Append(log(owner), 3, b"x".to_vec()),
        Write::Trim(log(owner), 1),
        Write::RemoveEntry(log(owner), 3),
    ];
    for _ in 0..3 {
        store.write(writes.clone()).await;
        assert_eq!(store.document(owner).await.as_deref(), Some(&b"x"[..]));
        assert_eq!(store.map(owner).await, [("kept".to_owned(), b"x".to_vec())]);
        assert_eq!(store.page(owner, all()).await, [(2, b"same".to_vec())]);
    }
    store
        .write([Write::Append(log(owner), 2, b"other".to_vec())])
        .await;
    assert_eq!(
        store.page(owner, all()).await,
        [(2, b"other".to_vec())],
        "an id is one entry"
    );
}

async fn any_bytes_can_be_a_value(store: &StoreUnderTest) {
    let owner = "bytes@capulet.lit";
    let every_byte: Vec<u8> = (0..=255).collect();
    let large: Vec<u8> = (0..300_000u32).map(|n| (n % 251) as u8).collect();
    for value in [Vec::new(), every_byte, large] {
        store
            .write([
                Write::Put(document(owner), value.clone()),
                Write::SetField(map(owner), "field".to_owned(), value.clone()),
                Write::Append(log(owner), 5, value.clone()),
            ])
            .await;
        assert_eq!(store.document(owner).await, Some(value.clone()));
        assert_eq!(store.field(owner, "field").await, Some(value.clone()));
        assert_eq!(store.page(owner, all()).await, [(5, value)]);
    }
    store.write([Write::Trim(log(owner), 5)]).await;
    let entries = vec![(1, vec![]), (2, vec![]), (3, vec![0])];
    store
        .write(
            entries
                .iter()
                .map(|(id, value)| Write::Append(log(owner), *id, value.clone()))
                .collect::<Vec<_>>(),
        )
        .await;
    assert_eq!(
        store.page(owner, all()).await,
        entries,
        "equal values are entries of their own"
    );
}

async fn any_text_can_be_an_owner_or_a_field(store: &StoreUnderTest) {
    let long = format!("{}@{}", "l".repeat(1023), "d".repeat(1023));
    let owners = [
        "джульетта@капулетти.рф",
        "朱丽叶@例子.测试",
        "{7}:x@capulet.lit",
        "a b\n'\"*@x",
        "null\0byte@x",
        &long,
    ];
    for (at, owner) in owners.iter().enumerate() {
        store
            .write([
                Write::Put(document(owner), vec![at as u8]),
                Write::SetField(map(owner), (*owner).to_owned(), vec![at as u8]),
                Write::SetField(map(owner), String::new(), vec![at as u8]),
                Write::Append(log(owner), 1, vec![at as u8]),
            ])
            .await;
    }
    for (at, owner) in owners.iter().enumerate() {
        assert_eq!(
            store.document(owner).await,
            Some(vec![at as u8]),
            "{owner:?}"
        );
        let fields = vec![
            (String::new(), vec![at as u8]),
            ((*owner).to_owned(), vec![at as u8]),
        ];
        assert_eq!(store.map(owner).await, fields, "{owner:?}");
        assert_eq!(
            store.page(owner, all()).await,
            [(1, vec![at as u8])],
            "{owner:?}"
        );
    }
}

async fn removal_deletes_exactly_one_record(store: &StoreUnderTest) {
    let gone = "gone@capulet.lit";
    let kept = "kept@capulet.lit";
    for owner in [gone, kept] {
        store
            .write([
                Write::Put(document(owner), vec![1]),
                Write::SetField(map(owner), "a".to_owned(), vec![1]),
                Write::SetField(map(owner), "b".to_owned(), vec![1]),
                Write::Append(log(owner), 1, vec![1]),
                Write::Append(log(owner), 2, vec![1]),
            ])
            .await;
    }
    store.write([Write::Remove(map(gone))]).await;
    assert_eq!(store.map(gone).await, []);
    assert_eq!(store.count(log(gone)).await, 2);
    assert!(store.document(gone).await.is_some());
    store
        .write([
            Write::Remove(log(gone)),
            Write::Remove(document(gone)),
            Write::Remove(map(gone)),
        ])
        .await;
    assert_eq!(store.count(log(gone)).await, 0);
    assert_eq!(store.document(gone).await, None);
    assert_eq!(store.map(kept).await.len(), 2);
    assert_eq!(store.count(log(kept)).await, 2);
    assert!(store.document(kept).await.is_some());
}

async fn a_large_batch_is_written_whole(store: &StoreUnderTest) {
    let owner = |n: u32| format!("many-{n}@capulet.lit");
    let mut writes = Vec::new();
    for n in 0..5_000 {
        writes.push(Write::SetField(map("many.lit"), owner(n), vec![]));
        writes.push(Write::Put(document(&owner(n)), n.to_string().into_bytes()));
    }
    store.write(writes).await;
    assert_eq!(store.count(map("many.lit")).await, 5_000);
    assert_eq!(store.map("many.lit").await.len(), 5_000);
    for n in [0, 1, 2_500, 4_999] {
        assert_eq!(
            store.document(&owner(n)).await,
            Some(n.to_string().into_bytes())
        );
    }
}
