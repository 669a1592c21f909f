//! The cost of a message in the ring and in the log of its slot, and the cost of a
//! change of the view.

#![allow(clippy::unwrap_used)] // nobody depends on it
#![allow(missing_docs)] // what criterion's macros make

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use muster_cluster::{
    Incarnation, Member, NodeId, ReplicaSet, Role, Roles, RoutingTable, Slot, State, View,
};

fn view(nodes: u64) -> View {
    let member = |n: u64| Member {
        node: NodeId::new(&format!("node-{n}")).unwrap(),
        incarnation: Incarnation(n + 1),
        zone: "default".into(),
        weight: 100,
        roles: Roles::all(),
        state: State::Up,
        share_percent: Member::SHARE_FULL,
        voter: true,
        started: None,
        link: None,
        gossip: None,
        messages: 1,
    };
    (0..nodes).fold(View::default(), |view, n| view.with(member(n)))
}

fn look_up(c: &mut Criterion) {
    let table = RoutingTable::new(view(5));
    c.bench_function("ring: from an address to its owner", |b| {
        b.iter(|| {
            table
                .owner(Role::Sessions, Slot::of(black_box(b"juliet@capulet.lit")))
                .map(|m| m.incarnation)
        });
    });
    for nodes in [3, 54] {
        let view = view(nodes);
        c.bench_function(&format!("ring: all owners of a view of {nodes}"), |b| {
            b.iter(|| RoutingTable::new(black_box(view.clone())));
        });
    }
}

fn append(c: &mut Criterion) {
    let mut log = ReplicaSet::default();
    log.append(1);
    log.set_backup(Incarnation(1));
    c.bench_function("slot: append, and hear from the backup", |b| {
        b.iter(|| {
            let lsn = log.append(black_box(1));
            log.confirm(Incarnation(1), lsn)
        });
    });
}

criterion_group!(benches, look_up, append);
criterion_main!(benches);
