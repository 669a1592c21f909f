//! The quarantine finds exactly the input that ended processes, and other deaths blame nothing.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use jid::BareJid;
use muster_cluster::map::HashSet;
use muster_cluster::{Incarnation, Role, Slot, State};
use muster_proto::hooks::Features;
use muster_proto::machine::{Effect, Machine, OpenRequest, Order};
use muster_proto::options::Limits;
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::crash_log::{CrashLog, HANG_CHECKS};
use super::quarantine::{RETENTION, SAVE_INTERVAL};
use super::{Fingerprint, Quarantine};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::DeliveryTracker;
use crate::kinds::EntityKind;
use crate::message::body::EntitySnapshot;
use crate::runtime::clock::now;
use crate::storage::{Memory, Storage};
use crate::testing;

const ROMEO: &str = "romeo@capulet.lit/orchard";
/// The number of owners that die with an innocent input.
const DEATHS: u64 = 10;

fn romeo() -> BareJid {
    "romeo@capulet.lit".parse().unwrap()
}

fn slot(address: &str) -> Slot {
    Slot::of(address.as_bytes())
}

fn xml(to: &str, id: &str) -> String {
    format!(
        "<message xmlns='jabber:client' from='{ROMEO}' to='{to}' id='{id}'><body>{id}!</body></message>"
    )
}

fn message(to: &str, id: &str) -> Stanza {
    Stanza::parse(xml(to, id).as_bytes()).unwrap()
}

fn fingerprint(id: &str) -> Option<Fingerprint> {
    Some(Fingerprint::of_stanza(&romeo(), &message(ROMEO, id)))
}

async fn start(directory: &Path, storage: &dyn Storage) -> Quarantine {
    let quarantine = Quarantine::default();
    quarantine.open(directory);
    quarantine.refresh(storage, now()).await.unwrap();
    quarantine
}

/// A process finishes an inner input, aborts during the enclosing one, and is restarted.
async fn crash(directory: &Path, storage: &dyn Storage) -> Quarantine {
    crash_during(fingerprint("poison"), directory, storage).await
}

async fn crash_during(
    input: Option<Fingerprint>,
    directory: &Path,
    storage: &dyn Storage,
) -> Quarantine {
    let process = start(directory, storage).await;
    std::mem::forget(process.record(input));
    drop(process.record(fingerprint("honest")));
    process.refresh(storage, now()).await.unwrap();
    let file = std::fs::File::options()
        .write(true)
        .open(directory.join("in-progress"))
        .unwrap();
    file.write_all_at(&[6], 0).unwrap();
    start(directory, storage).await
}

async fn quarantine(context: &NodeContext, input: Option<Fingerprint>) {
    for _ in 0..2 {
        crash_during(
            input,
            tempfile::tempdir().unwrap().path(),
            context.storage.as_ref(),
        )
        .await;
    }
    context
        .quarantine
        .refresh(context.storage.as_ref(), now())
        .await
        .unwrap();
}

fn juliet() -> BareJid {
    "juliet@capulet.lit".parse().unwrap()
}

/// The node takes over the account of Juliet.
fn inherit(context: &Arc<NodeContext>, tracker: DeliveryTracker) {
    let replica = EntitySnapshot {
        machine: Box::new(Session::new(juliet())),
        tracker,
        old_holders: vec![],
    };
    context
        .kinds
        .of::<Session>()
        .inherit(slot(juliet().as_str()), &juliet(), replica);
    context.call_if_running(Session::ID, &juliet(), crate::message::call::Call::Resume);
}

/// Sends text, and returns what arrives up to the expected text.
async fn exchange(client: &mut TcpStream, text: &str, expected: &str) -> String {
    client.write_all(text.as_bytes()).await.unwrap();
    let mut read = String::new();
    while !read.ends_with(expected) {
        let byte = tokio::time::timeout(muster_kit::WAIT_TIME_MAX, client.read_u8()).await;
        let Ok(Ok(byte)) = byte else {
            panic!("{expected} is missing in {read}")
        };
        read.push(byte.into());
    }
    read
}

async fn node_with_romeo(is_managed: bool) -> (Arc<NodeContext>, TcpStream) {
    let context = testing::context(Features::new(muster_features::all()), Limits::default()).await;
    let (_, client) = testing::connection(&context);
    client.set_nonblocking(true).unwrap();
    let mut client = TcpStream::from_std(client).unwrap();
    let header = "<stream:stream to='capulet.lit' version='1.0' xmlns='jabber:client' \
                  xmlns:stream='http://etherx.jabber.org/streams'>";
    let auth =
        "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>AHJvbWVvAHIwbTMw</auth>";
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>orchard</resource></bind>";
    exchange(
        &mut client,
        &format!("{header}{auth}{header}<iq type='set' id='b'>{bind}</iq>"),
        "</iq>",
    )
    .await;
    if is_managed {
        exchange(&mut client, "<enable xmlns='urn:xmpp:sm:3'/>", "<enabled").await;
    }
    (context, client)
}

#[tokio::test]
async fn an_input_is_in_quarantine_after_two_crashes_on_any_nodes_until_they_expire() {
    let storage = Memory::default();
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = crash(folders[0].path(), &storage).await;
    assert!(first.is_recording() && !first.contains(fingerprint("poison")));
    crash(folders[1].path(), &storage).await;
    first.refresh(&storage, now()).await.unwrap();
    assert!(first.contains(fingerprint("poison")) && !first.contains(fingerprint("honest")));
    first
        .refresh(&storage, now().after(RETENTION))
        .await
        .unwrap();
    assert!(!first.is_recording() && !first.contains(fingerprint("poison")));
}

#[tokio::test]
async fn a_node_counts_its_own_crashes_without_the_store() {
    let directory = tempfile::tempdir().unwrap();
    crash(directory.path(), &Memory::default()).await;
    assert!(
        crash(directory.path(), &Memory::default())
            .await
            .contains(fingerprint("poison"))
    );
}

#[tokio::test]
async fn inputs_are_recorded_after_a_death_but_not_after_a_planned_stop() {
    let storage = Memory::default();
    let directory = tempfile::tempdir().unwrap();
    start(directory.path(), &storage).await.close();
    let quarantine = start(directory.path(), &storage).await;
    let table = |state| testing::table(1, &[("other", 8, state)]);
    quarantine.note_table(&table(State::Draining), &table(State::Down));
    assert!(!quarantine.is_recording());
    quarantine.note_table(&table(State::Up), &table(State::Down));
    assert!(quarantine.is_recording());
}

fn overflow_stack(depth: u64) -> u64 {
    if std::hint::black_box(true) {
        overflow_stack(depth + 1) + depth
    } else {
        0
    }
}

/// The test runs itself in processes that end in different ways.
#[test]
fn only_a_process_that_ends_by_itself_blames_its_input() {
    const NAME: &str = "poison::tests::only_a_process_that_ends_by_itself_blames_its_input";
    if let Ok(how) = std::env::var("ENDS_BY") {
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
            .unwrap();
        let log = CrashLog::open(Path::new("."), now(), 0).unwrap();
        log.record(fingerprint("input"));
        match how.as_str() {
            "abort" => std::process::abort(),
            "overflow" => drop(overflow_stack(0)),
            _ => log.save(),
        }
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
            .unwrap();
    }
    for (how, memory_kills, is_blamed) in [
        ("abort", 0, true),
        ("overflow", 0, true),
        ("kill", 1, true),
        ("kill", 0, false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut process = Command::new(std::env::current_exe().unwrap());
        process
            .args(["--exact", NAME])
            .env("ENDS_BY", how)
            .current_dir(&directory);
        assert_eq!(
            process
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()
                .unwrap()
                .code(),
            None
        );
        let crashes = CrashLog::open(directory.path(), now(), memory_kills)
            .unwrap()
            .crashes
            .into_inner();
        assert_eq!(
            crashes[0].inputs.first().copied(),
            fingerprint("input").filter(|_| is_blamed),
            "{how}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_exhausts_the_memory_is_saved_by_a_task_and_not_by_its_thread() {
    for (time, is_saved) in [(SAVE_INTERVAL / 2, false), (SAVE_INTERVAL * 2, true)] {
        let quarantine = Quarantine::default();
        let directory = tempfile::tempdir().unwrap();
        quarantine.open(directory.path());
        let step = async {
            let table = |state| testing::table(1, &[("other", 8, state)]);
            quarantine.note_table(&table(State::Up), &table(State::Down));
            std::mem::forget(quarantine.record(fingerprint("input")));
            tokio::time::sleep(time).await;
        };
        tokio::select! {
            biased;
            () = quarantine.save_inputs() => unreachable!(),
            () = step => {}
        }
        let crashes = CrashLog::open(directory.path(), now(), u64::MAX)
            .unwrap()
            .crashes
            .into_inner();
        assert_eq!(
            crashes[0].inputs.first().copied(),
            fingerprint("input").filter(|_| is_saved)
        );
    }
}

#[test]
fn a_step_that_hangs_is_blamed_once_and_frequent_steps_are_not() {
    for hangs in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let log = CrashLog::open(directory.path(), now(), 0).unwrap();
        for check in 0..3 * HANG_CHECKS {
            if check == 0 || !hangs {
                log.record(fingerprint("input"));
            }
            log.check(now(), 0);
        }
        assert_eq!(log.crashes.lock().len(), usize::from(hangs));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_death_directly_after_a_failover_pauses_the_next_one() {
    let quarantine = Quarantine::default();
    let directory = tempfile::tempdir().unwrap();
    quarantine.open(directory.path());
    let table = |state| testing::table(1, &[("other", 8, state)]);
    for (seconds, pauses) in [(0, false), (1, true), (4, true), (6, false), (3, false)] {
        tokio::time::advance(std::time::Duration::from_secs(seconds)).await;
        assert_eq!(
            quarantine
                .note_table(&table(State::Up), &table(State::Down))
                .is_some(),
            pauses
        );
    }
}

#[test]
fn a_stanza_in_quarantine_is_refused_and_counted_and_the_next_one_is_delivered() {
    for is_managed in [false, true] {
        actix::System::new().block_on(async {
            let (context, mut client) = node_with_romeo(is_managed).await;
            quarantine(&context, fingerprint("poison")).await;
            let read = exchange(
                &mut client,
                &(xml(ROMEO, "poison") + &xml(ROMEO, "honest")),
                "honest!",
            )
            .await;
            assert!(
                read.contains("policy-violation") && !read.contains("poison!"),
                "{read}"
            );
            if is_managed {
                exchange(&mut client, "<r xmlns='urn:xmpp:sm:3'/>", "h='2'").await;
            }
            for to in ["juliet@capulet.lit", "hall@conference.capulet.lit"] {
                context.route(message(to, "poison"), DeliveryContext::default());
                exchange(&mut client, "", "policy-violation").await;
            }
        });
    }
}

#[test]
fn an_unconfirmed_delivery_outlasts_many_deaths_of_its_owner() {
    actix::System::new().block_on(async {
        let (context, _client) = node_with_romeo(false).await;
        let table = |other| {
            Arc::new(testing::table(
                other,
                &[("alone", 7, State::Up), ("other", other, State::Up)],
            ))
        };
        let first = table(10);
        let is_remote = |to: &String| {
            first.owner(Role::Sessions, slot(to)).unwrap().incarnation != Incarnation(7)
        };
        let to = (0..)
            .map(|number| format!("user{number}@capulet.lit"))
            .find(is_remote)
            .unwrap();
        context.membership.set_table(first);
        context.route(message(&to, "honest"), DeliveryContext::default());
        for dead in 10..10 + DEATHS {
            context.change_table(&table(dead + 1), &HashSet::from_iter([Incarnation(dead)]));
            let kept = context.deliveries.of(Incarnation(dead + 1)).lock().messages[0]
                .as_ref()
                .unwrap()
                .routed
                .clone();
            assert_eq!(kept.stanza(), Some(&message(&to, "honest")));
        }
    });
}

#[test]
fn a_socket_repeats_a_stanza_after_many_deaths() {
    actix::System::new().block_on(async {
        let (context, mut client) = node_with_romeo(false).await;
        let alone = context.membership.table();
        context.membership.set_table(Arc::new(testing::table(2, &[("other", 8, State::Up)])));
        // The stream answers this request itself, after its socket has handled all earlier calls.
        let barrier =
            "<iq type='set' id='barrier'><session xmlns='urn:ietf:params:xml:ns:xmpp-session'/></iq>";
        exchange(&mut client, &xml(ROMEO, "first"), "").await;
        for death in 1..=DEATHS {
            exchange(&mut client, barrier, "barrier").await;
            if death == DEATHS {
                context.membership.set_table(alone.clone());
            }
            context.sockets.begin_failover(vec![true; Slot::COUNT.into()]);
            context.sockets.finish_failover();
        }
        exchange(&mut client, "", "first!").await;
    });
}

#[test]
fn a_pending_effect_is_repeated_after_many_deaths() {
    actix::System::new().block_on(async {
        let (context, mut client) = node_with_romeo(false).await;
        let mut tracker = DeliveryTracker::default();
        tracker.add_pending(
            &[Effect::<Session>::Route(message(ROMEO, "effect"))],
            None,
            Default::default(),
        );
        for _ in 1..DEATHS {
            tracker.count_death();
        }
        inherit(&context, tracker);
        exchange(&mut client, "", "effect!").await;
    });
}

#[test]
fn a_new_owner_drops_only_the_pending_effect_that_is_in_quarantine() {
    actix::System::new().block_on(async {
        let (context, mut client) = node_with_romeo(false).await;
        let mut tracker = DeliveryTracker::default();
        let effects = [
            Effect::<Session>::Order(romeo(), Order::EndResource("orchard".into())),
            Effect::Route(message(ROMEO, "effect")),
        ];
        let number = tracker
            .add_pending(&effects, None, Default::default())
            .unwrap()
            .number;
        quarantine(
            &context,
            Some(Fingerprint::of_event(&juliet(), &(number, 0))),
        )
        .await;
        inherit(&context, tracker);
        exchange(&mut client, "", "effect!").await;
    });
}

#[test]
fn a_new_owner_refuses_only_the_open_request_that_is_in_quarantine() {
    actix::System::new().block_on(async {
        let (context, mut client) = node_with_romeo(false).await;
        let request = |id| {
            let head = format!(
                "xmlns='jabber:client' from='{ROMEO}' to='{}' type='get' id='{id}'",
                juliet()
            );
            Stanza::parse(
                format!("<iq {head}><vCard xmlns='vcard-temp'>{id}</vCard></iq>").as_bytes(),
            )
            .unwrap()
        };
        let mut tracker = DeliveryTracker::default();
        for stanza in ["poison", "honest"].map(request) {
            tracker.add_request(
                OpenRequest {
                    stanza,
                    first_write: None,
                    undo: vec![],
                },
                Default::default(),
            );
        }
        quarantine(
            &context,
            Some(Fingerprint::of_stanza(&juliet(), &request("poison"))),
        )
        .await;
        inherit(&context, tracker);
        for (id, is_refused) in [("poison", true), ("honest", false)] {
            let read = exchange(&mut client, "", "</iq>").await;
            assert!(
                read.contains(id) && read.contains("policy-violation") == is_refused,
                "{read}"
            );
        }
    });
}
