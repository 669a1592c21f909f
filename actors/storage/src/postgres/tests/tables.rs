//! The version of the tables, their partitions and their maintenance.

use std::ops::ControlFlow;

use muster_cluster::Epoch;
use muster_store::{Key, Page, Query, Reply, Write, collection};
use tokio_postgres::Client;

use super::super::maintenance;
use super::super::partitions::{DAY, DROP_LIMITS};
use super::{Postgres, start_server};
use super::{config, connect, number, open, put};
use crate::contract::{self, StoreUnderTest, all, document, external};
use crate::{Batch, Record};

/// The first microsecond of the year 2020.
const YEAR_2020: u64 = 18_262 * DAY.unsigned_abs();
/// The length of that year.
const YEAR: u64 = 366 * DAY.unsigned_abs();

fn archive() -> Key {
    Key::new(collection::ARCHIVE, "a@x")
}

async fn maintain_within(server: &Postgres, limits: &str) -> Result<(), tokio_postgres::Error> {
    maintenance::run(&super::super::Server::new(&config(server)).unwrap(), limits).await
}

/// Runs the maintenance without its time limits, which a slow machine would exceed.
async fn maintain(server: &Postgres) {
    maintain_within(server, "").await.unwrap();
}

/// The partitions of the years 2010 to 2024.
async fn old_partitions(client: &Client) -> Vec<String> {
    let query = "SELECT tablename::TEXT FROM pg_tables WHERE tablename BETWEEN 'archives_2010' AND 'archives_2025' ORDER BY 1";
    client
        .query(query, &[])
        .await
        .unwrap()
        .iter()
        .map(|row| row.get(0))
        .collect()
}

#[test]
fn tables_with_an_older_layout_are_refused() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let client = connect(&server).await;
        let older = "CREATE TABLE register AS SELECT 'schema' AS key, 1::BIGINT AS epoch";
        client.batch_execute(older).await.unwrap();
        let opened = crate::open(&config).await.err().unwrap().to_string();
        let scanned = crate::scan(&config, &mut |_: Record<'_>| ControlFlow::Continue(())).await;
        for error in [opened, scanned.unwrap_err().to_string()] {
            assert!(
                error.contains("muster backup") && error.contains("muster restore"),
                "{error}"
            );
        }
    });
}

#[test]
fn partitions_are_created_for_any_id_and_dropped_when_they_are_empty() {
    let server = start_server();
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        let client = connect(&server).await;
        let ahead =
            "SELECT count(to_regclass('archives_' || to_char(day AT TIME ZONE 'UTC', 'YYYY')))
            FROM unnest(ARRAY[now(), now() + interval '30 days']) AS day";
        assert_eq!(number(&client, ahead).await, 2);
        let ids = [
            0,
            YEAR_2020 - 1,
            YEAR_2020,
            YEAR_2020 + YEAR - 1,
            YEAR_2020 + YEAR,
            (1 << 53) - 1,
        ];
        let append = |id| Write::Append(archive(), id, b"<message/>".to_vec());
        store.write(ids.map(append)).await;
        assert_eq!(
            old_partitions(&client).await,
            ["archives_2019", "archives_2020", "archives_2021"]
        );
        let read = async |page| match store.0.query(Query::Page(archive(), page)).await {
            Ok(Reply::Page(entries)) => entries.into_iter().map(|(id, _)| id).collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        };
        assert_eq!(read(all()).await, ids);
        // These bounds put the beginning of the recent time before, on and after an entry.
        let end = ids[4] + 92 * DAY.unsigned_abs();
        for before in [end - 2, end - 1, end, end + 1, ids[5]] {
            for limit in 0..7 {
                let page = Page {
                    before: Some(before),
                    limit,
                    newest: true,
                    after: None,
                };
                assert_eq!(read(page).await, ids[5_usize.saturating_sub(limit)..5]);
            }
        }

        store.write([Write::Trim(archive(), YEAR_2020)]).await;
        // A backup keeps a partition from being dropped, but not from being created.
        client
            .batch_execute("BEGIN; LOCK TABLE archives IN ACCESS SHARE MODE")
            .await
            .unwrap();
        assert!(maintain_within(&server, DROP_LIMITS).await.is_err());
        store
            .write([
                append(YEAR_2020 - 2 * YEAR),
                Write::RemoveEntry(archive(), YEAR_2020 - 2 * YEAR),
            ])
            .await;
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!(old_partitions(&client).await.len(), 4);
        maintain(&server).await;
        assert_eq!(
            old_partitions(&client).await,
            ["archives_2020", "archives_2021"]
        );
        assert_eq!(
            (read(all()).await, number(&client, ahead).await),
            (ids[3..].to_vec(), 2)
        );

        store.write([append(YEAR_2020 - 1)]).await;
        assert_eq!(
            store.count(archive()).await,
            4,
            "a dropped partition is created again"
        );
        store.write([Write::Remove(archive())]).await;
        assert_eq!(number(&client, "SELECT count(*) FROM archives").await, 0);
        assert_eq!(
            number(&client, "SELECT count(*) FROM archive_keys").await,
            0,
            "the address is erased"
        );
    });
}

#[test]
fn the_messages_of_this_year_are_spread_over_several_tables() {
    let server = start_server();
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        let client = connect(&server).await;
        let now = number(
            &client,
            "SELECT extract(epoch FROM now())::BIGINT * 1000000",
        )
        .await
        .unsigned_abs();
        let append =
            |n: u32| Write::Append(Key::new(collection::ARCHIVE, format!("{n}@x")), now, vec![]);
        store.write((0..400).map(append).collect::<Vec<_>>()).await;
        assert_eq!(
            number(&client, "SELECT count(DISTINCT tableoid) FROM archives").await,
            16
        );
    });
}

#[test]
fn a_page_of_a_conversation_can_begin_and_end_within_a_period_of_the_index() {
    let server = start_server();
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        let entry = |n: u64| {
            (
                n << 25,
                format!("<message from='{}@x'/>", n % 2).into_bytes(),
            )
        };
        // The order of the rows is not that of their ids.
        for (id, xml) in (0..40).map(|n| entry(n * 7 % 40)) {
            store.write([Write::Append(archive(), id, xml)]).await;
        }
        let tag = archive().tag(&entry(0).1).unwrap();
        let between: Vec<_> = (4..36).step_by(2).map(entry).collect();
        for limit in 0..=between.len() {
            for (newest, expected) in [
                (false, &between[..limit]),
                (true, &between[between.len() - limit..]),
            ] {
                let page = Page {
                    after: Some(entry(2).0),
                    before: Some(entry(36).0),
                    limit,
                    newest,
                };
                let found = store.0.query(Query::Tagged(archive(), page, tag)).await;
                assert_eq!(found, Ok(Reply::Page(expected.to_vec())));
            }
        }
    });
}

#[test]
fn only_the_batch_ids_of_silent_writers_are_deleted() {
    let server = start_server();
    contract::run(async {
        let _store = open(&config(&server)).await;
        let client = connect(&server).await;
        let marks = "INSERT INTO marks VALUES (1, 10, 1, now() - interval '61 minutes'), (1, 20, 1, now() - interval '59 minutes'),
            (2, 20, 1, now() - interval '61 minutes'), (1, 0, 7, now() - interval '61 minutes')";
        client.batch_execute(marks).await.unwrap();
        maintain(&server).await;
        assert_eq!(
            number(&client, "SELECT sum(writer)::BIGINT FROM marks").await,
            40
        );
        assert_eq!(
            number(&client, "SELECT number FROM marks WHERE writer = 0").await,
            7,
            "changes of access"
        );
    });
}

#[test]
fn the_contract_refuses_a_database_that_is_in_use() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let client = connect(&server).await;
        client
            .batch_execute("CREATE TABLE documents (title TEXT)")
            .await
            .unwrap();
        assert!(
            external::open_if_unused(&config).await.is_err(),
            "the table belongs to another program"
        );
        client.batch_execute("DROP TABLE documents").await.unwrap();
        let store = external::open_if_unused(&config).await.unwrap();
        store.write(put("a@x", "1")).await.unwrap();
        assert!(external::open_if_unused(&config).await.is_err());
        store
            .write(Batch::unfenced(vec![Write::Remove(document("a@x"))]))
            .await
            .unwrap();
        assert!(
            store
                .register()
                .compare_and_set(Epoch(0), Epoch(1), vec![])
                .await
                .unwrap()
        );
        assert!(external::open_if_unused(&config).await.is_err());
    });
}

/// Writes an archive with these ids and peers, and returns its entries.
async fn write_chats(
    store: &StoreUnderTest,
    chats: impl Iterator<Item = (u64, u64)>,
) -> Vec<(u64, Vec<u8>)> {
    let entries = Vec::from_iter(chats.map(|(id, peer)| (id, chat_message(peer))));
    let append = |(id, xml): &(u64, Vec<u8>)| Write::Append(archive(), *id, xml.clone());
    store
        .write(Vec::from_iter(entries.iter().map(append)))
        .await;
    entries
}

fn chat_message(peer: u64) -> Vec<u8> {
    format!("<message from='u{peer}@x'/>").into_bytes()
}

/// All pages of the chat with this peer, oldest first.
async fn read_chat(store: &StoreUnderTest, peer: u64, mut page: Page) -> Vec<(u64, Vec<u8>)> {
    let tag = archive().tag(&chat_message(peer)).unwrap();
    let mut all = vec![];
    loop {
        let query = Query::Tagged(archive(), page.clone(), tag);
        let Ok(Reply::Page(entries)) = store.0.query(query).await else {
            panic!("not a page")
        };
        assert!(entries.len() <= page.limit);
        let is_last = entries.len() < page.limit;
        let at = if page.newest {
            page.before = entries.first().map(|(id, _)| *id);
            0
        } else {
            page.after = entries.last().map(|(id, _)| *id);
            all.len()
        };
        all.splice(at..at, entries);
        if is_last {
            return all;
        }
    }
}

#[test]
fn the_pages_of_a_chat_are_complete_with_bursts_and_pauses() {
    let server = start_server();
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        // Each burst has 3,000 messages. Peer 1 has too few of them for the primary key.
        let id = |n: u64| YEAR_2020 + n + (n.clamp(3_000, 3_400) << 25);
        let peer = |n: u64| {
            if n.is_multiple_of(80) {
                1
            } else {
                2 + n % 20 / 19
            }
        };
        let entries = write_chats(&store, (0..6_400).map(|n| (id(n), peer(n)))).await;

        for (peer, limit) in [(1, 5), (1, 30), (2, 300), (3, 20), (4, 1)] {
            let chat = entries.iter().filter(|(_, xml)| *xml == chat_message(peer));
            let expected = Vec::from_iter(chat.cloned());
            for newest in [false, true] {
                let page = Page {
                    limit,
                    newest,
                    ..Page::default()
                };
                assert!(
                    read_chat(&store, peer, page).await == expected,
                    "{peer} {limit} {newest}"
                );
            }
        }
    });
}

#[test]
fn the_pages_of_a_burst_read_a_linear_number_of_blocks() {
    let server = start_server();
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        let client = connect(&server).await;
        client
            .batch_execute("CREATE EXTENSION pg_stat_statements")
            .await
            .unwrap();
        let blocks =
            "SELECT sum(shared_blks_hit + shared_blks_read)::BIGINT FROM pg_stat_statements
            WHERE query LIKE '%muster\\_read%' AND query NOT LIKE '%CREATE%'";

        let mut costs = vec![];
        for size in [2_000, 20_000] {
            write_chats(&store, (0..size).map(|n| (YEAR_2020 + n, 1))).await;
            client
                .batch_execute("SELECT pg_stat_statements_reset()")
                .await
                .unwrap();
            let page = Page {
                limit: 100,
                ..Page::default()
            };
            assert_eq!(read_chat(&store, 1, page).await.len() as u64, size);
            costs.push(number(&client, blocks).await);
        }
        println!("{costs:?}");
        assert!(costs[1] < 12 * costs[0], "{costs:?}");
    });
}
