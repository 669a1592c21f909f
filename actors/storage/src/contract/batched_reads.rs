//! Several queries in one request get the replies of single queries, and keep their
//! place among the writes.

use muster_store::{Key, Query, Reply, Write, collection};

use super::super::Batch;
use super::{StoreUnderTest, all, document, log, map};

pub(super) async fn play(store: &StoreUnderTest) {
    replies_have_the_order_of_the_queries(store, "batched@capulet.lit").await;
    replies_have_the_order_of_the_queries(store, "another-slot@capulet.lit").await;
    all_queries_see_only_earlier_writes(store).await;
    many_owners_get_their_own_records(store).await;
    assert_eq!(store.0.query_all(vec![]).await, Ok(vec![]));
}

async fn replies_have_the_order_of_the_queries(store: &StoreUnderTest, map_owner: &str) {
    let owner = "batched@capulet.lit";
    let archive = Key::new(collection::ARCHIVE, owner);
    let message = b"<message to='romeo@x'/>".to_vec();
    let field = (map_owner.to_owned(), vec![2]);
    // A compressed message begins with the same byte.
    let entry = vec![1];
    store
        .write([
            Write::Put(document(owner), vec![3]),
            Write::Append(archive.clone(), 7, message.clone()),
            Write::Append(log(owner), 8, entry.clone()),
            Write::SetField(map(map_owner), field.0.clone(), field.1.clone()),
        ])
        .await;
    let (queries, replies): (Vec<_>, Vec<_>) = [
        (Query::Count(log(owner)), Reply::Count(1)),
        (Query::Page(archive, all()), Reply::Page(vec![(7, message)])),
        (Query::Map(map(map_owner)), Reply::Map(vec![field])),
        (
            Query::Field(map(owner), "absent".into()),
            Reply::Document(None),
        ),
        (
            Query::Page(log(owner), all()),
            Reply::Page(vec![(8, entry)]),
        ),
        (
            Query::Document(document(owner)),
            Reply::Document(Some(vec![3])),
        ),
    ]
    .into_iter()
    .unzip();
    assert_eq!(store.0.query_all(queries).await, Ok(replies));
}

/// Every third owner has no records.
async fn many_owners_get_their_own_records(store: &StoreUnderTest) {
    let mut writes = Vec::new();
    let mut queries = Vec::new();
    let mut replies = Vec::new();
    for n in 0..60_u8 {
        let owner = format!("batched-{n}@capulet.lit");
        let value = (n % 3 > 0).then(|| vec![n]);
        let field = |name: &str| Some((name.to_owned(), value.clone()?));
        let fields = Vec::from_iter(["a", "b"].into_iter().filter_map(field));

        writes.extend(value.clone().map(|it| Write::Put(document(&owner), it)));
        for (name, value) in fields.clone() {
            writes.push(Write::SetField(map(&owner), name, value));
        }
        queries.extend([
            Query::Document(document(&owner)),
            Query::Fields(map(&owner), ["b".into(), "c".into()].into()),
            Query::Count(map(&owner)),
            Query::Map(map(&owner)),
        ]);
        replies.extend([
            Reply::Document(value.clone()),
            Reply::Map(field("b").into_iter().collect()),
            Reply::Count(fields.len() as u64),
            Reply::Map(fields),
        ]);
    }

    store.write(writes).await;
    assert_eq!(store.0.query_all(queries).await, Ok(replies));
}

async fn all_queries_see_only_earlier_writes(store: &StoreUnderTest) {
    let owner = "batched-order@capulet.lit";
    let mut written = Vec::new();
    let mut asked = Vec::new();
    for n in 1..100_u8 {
        let writes = vec![
            Write::Put(document(owner), vec![n]),
            Write::Append(log(owner), n.into(), vec![]),
        ];
        written.push(store.0.write(Batch::unfenced(writes)));
        asked.push((
            n,
            store.0.query_all(vec![
                Query::Document(document(owner)),
                Query::Count(log(owner)),
            ]),
        ));
    }
    for (n, replies) in asked.into_iter().rev() {
        assert_eq!(
            replies.await,
            Ok(vec![Reply::Document(Some(vec![n])), Reply::Count(n.into())])
        );
    }
    for written in written {
        assert_eq!(written.await, Ok(()));
    }
}
