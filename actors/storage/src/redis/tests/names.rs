//! The sorted names of a map.

use muster_store::{FieldRange, Key, Query};

use super::*;

#[test]
fn a_page_of_names_reads_no_whole_hash_unless_the_set_is_incomplete() {
    let server = Fixture::start(&[]);
    let key = Key::new("rooms", "x");
    let hash = format!("m:{{{}}}:rooms:x", slots::slot(&key));
    let has_read_all = || {
        let statistics = server.command(&["INFO", "commandstats"]).unwrap();
        server.command(&["CONFIG", "RESETSTAT"]).unwrap();
        ::redis::from_redis_value::<String>(statistics)
            .unwrap()
            .contains("cmdstat_hkeys")
    };
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        let first = async || {
            let range = FieldRange {
                limit: 2,
                ..FieldRange::default()
            };
            let Ok(Reply::Map(names)) = store.0.query(Query::Names(key.clone(), range)).await
            else {
                panic!()
            };
            Vec::from_iter(names.into_iter().map(|(name, _)| name)).join(" ")
        };
        let room = |number| Write::SetField(key.clone(), format!("r{number:04}"), vec![]);
        store.write(Vec::from_iter((0..2_000).map(room))).await;
        store
            .write([Write::RemoveField(key.clone(), "r0001".into())])
            .await;
        assert_eq!(
            (first().await.as_str(), has_read_all()),
            ("r0000 r0002", false)
        );

        server.command(&["HSET", &hash, "a", ""]).unwrap();
        assert_eq!((first().await.as_str(), has_read_all()), ("a r0000", true));
    });
}
