//! A scan finds every record once, and nothing else.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use muster_cluster::{Epoch, Slot};
use muster_store::{Key, Write, collection};
use rand::prelude::*;

use super::{document, log, map, random};
use crate::{Batch, Config, Position, Record};

/// More than one page of Redis.
const MANY: u64 = 700;

fn line(
    Record {
        collection,
        owner,
        position,
        value,
    }: Record<'_>,
) -> String {
    format!("{collection} {owner:?} {position:?} {value:?}")
}

fn line_of(write: &Write) -> String {
    let (position, value) = match write {
        Write::Put(_, value) => (Position::Document, value),
        Write::SetField(_, name, value) => (Position::Field(name), value),
        Write::Append(_, id, value) => (Position::Entry(*id), value),
        other => panic!("{other:?}"),
    };
    line(Record {
        collection: write.key().collection,
        owner: &write.key().owner,
        position,
        value,
    })
}

/// The records of a store, sorted.
pub(crate) async fn records(config: &Config, mut meanwhile: impl FnMut()) -> Vec<String> {
    let mut found = Vec::new();
    let mut visit = |record: Record<'_>| {
        meanwhile();
        found.push(line(record));
        ControlFlow::Continue(())
    };
    crate::scan(config, &mut visit).await.unwrap();
    found.sort();
    found
}

/// Fills the store of this configuration, which must be empty, and scans it.
pub(crate) async fn holds(config: &Config) {
    let config = &Config {
        compresses_archives: true,
        ..config.clone()
    };
    let store = crate::open(config).await.unwrap();
    store
        .write(Batch::fenced(Slot(7), Epoch(3), vec![]))
        .await
        .unwrap();
    assert!(
        store
            .register()
            .compare_and_set(Epoch(0), Epoch(1), b"view".to_vec())
            .await
            .unwrap()
    );
    assert_eq!(records(config, || ()).await, [""; 0]);

    let odd = "a:b}:{*\n李@x";
    let long = random::text(&mut StdRng::seed_from_u64(1), 5_000);
    let mut writes = vec![
        Write::SetField(map(odd), long, vec![255, 0]),
        Write::SetField(Key::new("other-map", odd), "field".into(), vec![3]),
        Write::Put(document(odd), vec![0, 255]),
        Write::Put(document("empty"), vec![]),
        Write::SetField(map(odd), String::new(), vec![]),
        Write::Append(log(odd), (1 << 53) - 1, vec![]),
        Write::Append(
            Key::new(collection::ARCHIVE, "a@x"),
            1,
            b"<message to='a@x' from='b@x'/>".to_vec(),
        ),
    ];
    for n in 0..MANY {
        writes.push(Write::SetField(
            map("large"),
            format!("field\n{n}"),
            vec![1; 80],
        ));
        writes.push(Write::Append(log("large"), n, n.to_string().into()));
        writes.extend((n % 2 == 0).then(|| Write::Put(document(&format!("{n}@x")), vec![2])));
    }
    let expected = Vec::from_iter(writes.iter().map(line_of).collect::<BTreeSet<_>>());
    for some in writes.chunks(500) {
        store.write(Batch::unfenced(some.to_vec())).await.unwrap();
    }
    assert!(
        records(config, || ()).await == expected,
        "the scan differs from the writes"
    );

    let mut fields = Vec::new();
    let mut visit = |record: Record<'_>| {
        fields.push(line(record));
        ControlFlow::Continue(())
    };
    let collection = map("large").collection;
    crate::scan_map(config, collection, &mut visit)
        .await
        .unwrap();
    fields.sort();
    let of_map = writes.iter().filter(|it| it.key().collection == collection);
    assert!(
        fields == Vec::from_iter(of_map.map(line_of).collect::<BTreeSet<_>>()),
        "the scan of a map differs from its writes"
    );

    let mut visits = 0;
    let mut stop = |_: Record<'_>| {
        visits += 1;
        ControlFlow::Break(())
    };
    crate::scan(config, &mut stop).await.unwrap();
    assert_eq!(visits, 1);
    store.close().await;
}

/// A scan does not see a write that is acknowledged after its first record, and does not block it.
pub(crate) async fn shows_a_snapshot(config: &Config) {
    let store = crate::open(config).await.unwrap();
    let before = records(config, || ()).await;
    let mut late = Some(vec![
        Write::Append(log("zz"), 1, vec![]),
        Write::Remove(map("large")),
    ]);
    let write = || {
        let Some(writes) = late.take() else { return };
        let written = store.write(Batch::unfenced(writes));
        std::thread::spawn(|| super::run(written))
            .join()
            .unwrap()
            .unwrap();
    };
    assert!(records(config, write).await == before && records(config, || ()).await != before);
    store.close().await;
}
