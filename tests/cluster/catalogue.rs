//! Removals, moves and backups treat each table of the program as its declaration says.

use std::time::Duration;

use muster_actors::System;
use muster_actors::storage::{Batch, Storage};
use muster_proto::accounts::{self, Operation};
use muster_proto::stanza::{IqType, Kind, Stanza};
use muster_proto::store::catalogue::{self, Moved, RecordOwner, Removal, Shape, Table};
use muster_proto::store::{Page, collection, table};
use muster_proto::{BareJid, ns};
use muster_simulation::sites::MANTUA;
use muster_tests::stage::SimulatedNodes;

const JULIET: &str = "juliet@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";
/// The tables that control a move. The scenes of moves check them.
const OF_MOVES: [&str; 3] = ["home", "move-held", "moved-room"];

table! {
    /// The server's own tables with `Keep` have code that can remove their records.
    /// This one has none.
    KEPT: Document<()> = "kept", Codec::EMPTY,
    owner: Address, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// One document, field or entry that the test stores.
#[derive(Clone, Copy)]
struct Sample {
    table: &'static Table,
    owner: &'static str,
    field: &'static str,
}

impl Sample {
    /// One sample for each table of an account or a room, and for each list of its domain.
    fn of_address(address: &'static str, kind: RecordOwner) -> Vec<Self> {
        let sample = |table: &'static Table| match table.owner {
            RecordOwner::Domain if table.moved != Moved::No || table.removal != Removal::Keep => {
                let is_of_rooms = table.name.starts_with("room");
                let sample = Self {
                    table,
                    owner: address.split_once('@')?.1,
                    field: address,
                };
                (is_of_rooms == (kind == RecordOwner::Room)).then_some(sample)
            }
            owner if owner == kind || owner == RecordOwner::Address => {
                // A room keeps the other fields of its import.
                let is_import = table.name == "imported";
                let field = if is_import {
                    muster_proto::imported::DATA_SECTION
                } else {
                    "nobody@capulet.lit"
                };
                Some(Self {
                    table,
                    owner: address,
                    field,
                })
            }
            _ => None,
        };
        catalogue::all()
            .filter(|table| !OF_MOVES.contains(&table.name))
            .filter_map(sample)
            .collect()
    }

    /// Stores the sample. It repeats an existing value, so the owner can still load its tables.
    async fn write(&self, store: &dyn Storage) {
        let Self {
            table,
            owner,
            field,
        } = *self;
        let empty = b"{}".to_vec();
        let write = match table.shape {
            Shape::Document => {
                let old = table.document().get(owner).read(store).await.unwrap();
                table.document().put(owner, &old.unwrap_or(empty))
            }
            Shape::Map => {
                let old = table.map().all(owner).read(store).await.unwrap().pop();
                table
                    .map()
                    .set(owner, field, &old.map_or(empty, |(_, value)| value))
            }
            Shape::Log => {
                table
                    .log()
                    .append(owner, 1, &b"<message xmlns='jabber:client'/>".to_vec())
            }
        };
        store.write(Batch::unfenced(vec![write])).await.unwrap();
    }

    async fn exists(&self, store: &dyn Storage) -> bool {
        let Self {
            table,
            owner,
            field,
        } = *self;
        let select = match table.shape {
            Shape::Document => table.document().get(owner).map(|value| value.is_some()),
            Shape::Map => table.map().contains(owner, field),
            Shape::Log => table
                .log()
                .page(
                    owner,
                    Page {
                        limit: 1,
                        ..Page::default()
                    },
                )
                .map(|it| !it.is_empty()),
        };
        select.read(store).await.unwrap()
    }
}

async fn fill(store: &dyn Storage, samples: &[Sample]) {
    for sample in samples {
        sample.write(store).await;
    }
}

/// Whether the sample of a table must exist. `None` permits both.
type Expected = fn(&Table) -> Option<bool>;

/// The tables whose samples are not as expected.
async fn differing(
    store: &dyn Storage,
    samples: &[Sample],
    expected: Expected,
) -> Vec<&'static str> {
    let mut tables = vec![];
    for sample in samples {
        if expected(sample.table) == Some(!sample.exists(store).await) {
            tables.push(sample.table.name);
        }
    }
    tables
}

/// Sends a request to the room in the name of the server, as the HTTP API does.
async fn ask_room(system: &System, payload: &str) {
    let request = Stanza::iq(IqType::Set, "", Some(&payload.parse().unwrap()));
    let answer = system
        .request(request.with_to(BareJid::new(HALL).unwrap()))
        .await
        .unwrap();
    assert_eq!(answer.kind, Kind::Iq(IqType::Result), "{answer:?}");
}

fn move_and_remove(
    address: &'static str,
    kind: RecordOwner,
    remove: impl AsyncFnOnce(System) + Send + 'static,
) {
    /// Each node converts the tables of an old backup once, five seconds after its start.
    const START_TIME: Duration = Duration::from_secs(6);
    /// The time in which a node erases tables in the background.
    const ERASURE_TIME: Duration = Duration::from_secs(2);
    let samples = move || Sample::of_address(address, kind);
    let fill = async move |system: System| fill(&*system.storage(), &samples()).await;
    let expect = |what: &str, nodes: &SimulatedNodes, expected: Expected| {
        nodes.pass(ERASURE_TIME);
        let tables = nodes.on_node(0, async move |system| {
            differing(&*system.storage(), &samples(), expected).await
        });
        assert!(tables.is_empty(), "{what}: {tables:?}");
    };
    let [verona, mantua] = SimulatedNodes::sites(address, [1, 1]);
    verona.pass(START_TIME);
    verona.create_account(JULIET);
    let create = format!(
        "<room xmlns='{}' name='' owner='{JULIET}'/>",
        ns::INSPECTION
    );
    verona.on_node(0, async move |system| ask_room(&system, &create).await);
    verona.on_node(0, fill);

    verona
        .world
        .run(async move |world| world.move_address(address, MANTUA).await)
        .unwrap();
    expect("the new home has the moved tables", &mantua, |table| {
        Some(table.moved != Moved::No)
    });
    expect("the old home has the other tables", &verona, |table| {
        Some(matches!(table.moved, Moved::No | Moved::Copied))
    });

    mantua.on_node(0, fill);
    mantua.on_node(0, remove);
    expect(
        "the removal erases the tables",
        &mantua,
        |table| match table.removal {
            Removal::Keep => (table.name == KEPT.name).then_some(true),
            Removal::Erase | Removal::Retire => Some(false),
        },
    );
}

#[test]
fn the_tables_of_an_account_are_moved_and_erased_as_declared() {
    move_and_remove(JULIET, RecordOwner::Account, async |system| {
        accounts::run(
            &system.accounts(),
            &BareJid::new(JULIET).unwrap(),
            Operation::Remove,
        )
        .await
        .unwrap();
    });
}

#[test]
fn the_tables_of_a_room_are_moved_and_erased_as_declared() {
    move_and_remove(HALL, RecordOwner::Room, async |system| {
        ask_room(
            &system,
            &format!("<query xmlns='{}'><destroy/></query>", ns::MUC_OWNER),
        )
        .await;
    });
}

#[test]
fn the_back_ends_name_only_declared_tables() {
    for name in [collection::ARCHIVE, collection::HISTORY, collection::LOCK] {
        assert!(catalogue::find(name).is_some(), "{name}");
    }
    for table in catalogue::all().filter(|table| table.shape != Shape::Map) {
        let of_any_shape = [
            catalogue::Flag::WithArchives,
            catalogue::Flag::Access,
            catalogue::Flag::Collected,
        ];
        assert!(
            table.flags.iter().all(|flag| of_any_shape.contains(flag)),
            "{}",
            table.name
        );
    }
}

/// Only the program removes domains and makes backups.
#[cfg(feature = "real-nodes")]
mod real {
    use muster_kit::poll_until;
    use muster_tests::stage::Nodes;
    use serde_json::{Value, json};

    use super::*;

    fn expect(what: &str, nodes: &Nodes, samples: &[Sample], expected: Expected) {
        let tables = || nodes.with_store(async |store| differing(&*store, samples, expected).await);
        poll_until(what, tables, Vec::is_empty);
    }

    fn call(nodes: &Nodes, method: &str, path: &str, body: &Value) {
        let (status, answer) = nodes.api(method, path, body);
        assert!(status < 300, "{method} {path}: {status} {answer}");
    }

    #[test]
    #[ignore = "slow: make test-all"]
    fn the_removal_of_a_domain_erases_its_tables() {
        let nodes = Nodes::start(1, "");
        call(
            &nodes,
            "POST",
            "domains",
            &json!({ "name": "padua.example" }),
        );
        let tables = catalogue::all().filter(|table| table.owner == RecordOwner::Domain);
        let sample = |table| Sample {
            table,
            owner: "padua.example",
            field: "nobody@padua.example",
        };
        let samples: Vec<_> = tables.map(sample).collect();
        nodes.with_store(async |store| fill(&*store, &samples).await);
        call(
            &nodes,
            "DELETE",
            "domains/padua.example?confirm=padua.example",
            &Value::Null,
        );
        expect("the removal erases the tables", &nodes, &samples, |_| {
            Some(false)
        });
    }

    #[test]
    #[ignore = "slow: make test-all"]
    fn a_backup_restores_the_declared_tables() {
        let nodes = Nodes::prepare(1, "");
        let samples = Vec::from_iter(catalogue::all().map(|table| Sample {
            table,
            owner: JULIET,
            field: HALL,
        }));
        nodes.with_store(async |store| fill(&*store, &samples).await);
        expect(
            "the tables are restored",
            &nodes.restored_copy(),
            &samples,
            |table| Some(table.backup),
        );
    }
}
