//! Removals, moves and backups treat each table of the program as its declaration says.

use muster_actors::storage::{Batch, Storage};
use muster_kit::poll_until;
use muster_proto::session::sleeping::UNINDEXED;
use muster_proto::store::catalogue::{self, Moved, RecordOwner, Removal, Shape, Table};
use muster_proto::store::{Page, collection, table};
use muster_tests::stage::Nodes;
use serde_json::{Value, json};

const JULIET: &str = "juliet@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";
/// The tables that control a move. The scenes of moves check them.
const OF_MOVES: [&str; 3] = ["home", "move-held", "moved-room"];

table! {
    /// The server's own tables with `Keep` have code that can remove their records. This one has none.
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
                let sample = Self { table, owner: address.split_once('@')?.1, field: address };
                (is_of_rooms == (kind == RecordOwner::Room)).then_some(sample)
            }
            owner if owner == kind || owner == RecordOwner::Address => {
                // A room keeps the other fields of its import.
                let is_import = table.name == "imported";
                let field =
                    if is_import { muster_proto::imported::DATA_SECTION } else { "nobody@capulet.lit" };
                Some(Self { table, owner: address, field })
            }
            _ => None,
        };
        // A node empties `UNINDEXED` some seconds after its start, which can be during the test.
        let is_stable = |table: &&Table| !OF_MOVES.contains(&table.name) && table.name != UNINDEXED.name;
        catalogue::all().filter(is_stable).filter_map(sample).collect()
    }

    /// Stores the sample. It repeats an existing value, so the owner can still load its tables.
    async fn write(&self, store: &dyn Storage) {
        let (Self { table, owner, field }, empty) = (*self, b"{}".to_vec());
        let write = match table.shape {
            Shape::Document => {
                let old = table.document().get(owner).read(store).await.unwrap();
                table.document().put(owner, &old.unwrap_or(empty))
            }
            Shape::Map => {
                let old = table.map().all(owner).read(store).await.unwrap().pop();
                table.map().set(owner, field, &old.map_or(empty, |(_, value)| value))
            }
            Shape::Log => table.log().append(owner, 1, &b"<message xmlns='jabber:client'/>".to_vec()),
        };
        store.write(Batch::unfenced(vec![write])).await.unwrap();
    }

    async fn exists(&self, store: &dyn Storage) -> bool {
        let Self { table, owner, field } = *self;
        let select = match table.shape {
            Shape::Document => table.document().get(owner).map(|value| value.is_some()),
            Shape::Map => table.map().contains(owner, field),
            Shape::Log => {
                table.log().page(owner, Page { limit: 1, ..Page::default() }).map(|it| !it.is_empty())
            }
        };
        select.read(store).await.unwrap()
    }
}

fn fill(nodes: &Nodes, samples: &[Sample]) {
    nodes.with_store(async |store| {
        for sample in samples {
            sample.write(&*store).await;
        }
    });
}

/// Waits until each sample exists or not, as `expected` says for its table. `None` permits both.
fn expect(what: &str, nodes: &Nodes, samples: &[Sample], expected: impl Fn(&Table) -> Option<bool>) {
    let differing = || {
        nodes.with_store(async |store| {
            let mut tables = vec![];
            for sample in samples {
                if expected(sample.table) == Some(!sample.exists(&*store).await) {
                    tables.push(sample.table.name);
                }
            }
            tables
        })
    };
    poll_until(what, differing, Vec::is_empty);
}

fn call(nodes: &Nodes, method: &str, path: &str, body: &Value) {
    let (status, answer) = nodes.api(method, path, body);
    assert!(status < 300, "{method} {path}: {status} {answer}");
}

fn move_and_remove(address: &'static str, kind: RecordOwner, path: &str) {
    let sites = Nodes::sites(&[1, 1], "");
    let (verona, mantua) = (sites.site(0), sites.site(1));
    verona.account(JULIET);
    call(verona, "POST", "rooms", &json!({ "jid": HALL, "owner": JULIET }));
    let samples = Sample::of_address(address, kind);
    fill(verona, &samples);

    verona.begin_move(address, "mantua");
    mantua.wait_for_home(address, "mantua");
    expect("the new home has the moved tables", mantua, &samples, |table| Some(table.moved != Moved::No));
    let stays = |table: &Table| Some(matches!(table.moved, Moved::No | Moved::Copied));
    expect("the old home has the other tables", verona, &samples, stays);

    fill(mantua, &samples);
    call(mantua, "DELETE", &format!("{path}/{address}"), &Value::Null);
    expect("the removal erases the tables", mantua, &samples, |table| match table.removal {
        Removal::Keep => (table.name == KEPT.name).then_some(true),
        Removal::Erase | Removal::Retire => Some(false),
    });
}

#[test]
fn the_tables_of_an_account_are_moved_and_erased_as_declared() {
    move_and_remove(JULIET, RecordOwner::Account, "accounts");
}

#[test]
fn the_tables_of_a_room_are_moved_and_erased_as_declared() {
    move_and_remove(HALL, RecordOwner::Room, "rooms");
}

#[test]
fn the_removal_of_a_domain_erases_its_tables() {
    let nodes = Nodes::start(1, "");
    call(&nodes, "POST", "domains", &json!({ "name": "padua.example" }));
    let tables = catalogue::all().filter(|table| table.owner == RecordOwner::Domain);
    let sample = |table| Sample { table, owner: "padua.example", field: "nobody@padua.example" };
    let samples: Vec<_> = tables.map(sample).collect();
    fill(&nodes, &samples);
    call(&nodes, "DELETE", "domains/padua.example?confirm=padua.example", &Value::Null);
    expect("the removal erases the tables", &nodes, &samples, |_| Some(false));
}

#[test]
fn a_backup_restores_the_declared_tables() {
    let nodes = Nodes::prepare(1, "");
    let samples = Vec::from_iter(catalogue::all().map(|table| Sample { table, owner: JULIET, field: HALL }));
    fill(&nodes, &samples);
    expect("the tables are restored", &nodes.restored_copy(), &samples, |table| Some(table.backup));
}

#[test]
fn the_back_ends_name_only_declared_tables() {
    for name in [collection::ARCHIVE, collection::HISTORY, collection::LOCK] {
        assert!(catalogue::find(name).is_some(), "{name}");
    }
    for table in catalogue::all().filter(|table| table.shape != Shape::Map) {
        assert!(table.flags.iter().all(|flag| *flag == catalogue::Flag::WithArchives), "{}", table.name);
    }
}
