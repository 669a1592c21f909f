//! One file adds a table, a task and a request, as `CONTRIBUTING.md` describes. No
//! other file names them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use muster_actors::System;
use muster_actors::requests::Request;
use muster_actors::tasks::{Next, Singleton};
use muster_kit::poll_until;
use muster_proto::site::SiteId;
use muster_proto::store::{Store, table};
use muster_tests::stage::{Nodes, block_on};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const JULIET: &str = "juliet@capulet.lit";

table! {
    /// The notes of an account, by title.
    NOTES: Map<str, String> = "notes", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip
}

const DAY: Duration = Duration::from_secs(86_400);
const TASK: Singleton = Singleton {
    name: "daily-note",
    interval: Duration::from_secs(1),
    takes_turns: false,
};

/// Asks how many notes a node has written.
#[derive(Serialize, Deserialize)]
struct CountNotes;

impl Request for CountNotes {
    const NAME: &'static str = "count-notes";
    type State = AtomicUsize;
    type Response = usize;

    async fn answer(self, written: Arc<AtomicUsize>, _from: SiteId) -> Result<usize, String> {
        Ok(written.load(Ordering::Relaxed))
    }
}

/// Registers the request and starts the task. Each node calls this once.
fn start(system: &System) {
    let written = Arc::new(AtomicUsize::new(0));
    system.requests().register::<CountNotes>(&written);
    let accounts = |_: &System| vec![JULIET.to_owned()];
    system.on_owner_of_each(TASK, accounts, move |system, account| {
        let written = written.clone();
        async move || {
            system
                .accounts()
                .write(vec![NOTES.set(&account, "today", &"Ay me!".to_owned())])
                .await?;
            written.fetch_add(1, Ordering::Relaxed);
            Ok(Next::After(DAY))
        }
    });
}

fn note(nodes: &Nodes) -> Option<String> {
    nodes.with_store(async |store| NOTES.get(JULIET, "today").read(&*store).await.unwrap())
}

#[test]
#[ignore = "slow: make test-all"]
fn a_new_table_task_and_request_need_no_other_edit() {
    let sites = Nodes::sites(&[2, 1], "");
    let verona = sites.site(0);
    let mantua = sites.site(1);
    verona.account(JULIET);

    let systems = [0, 1].map(|number| verona.system(number));
    // Tasks run on the thread that starts them, so another thread waits for their result.
    let counts = block_on(tokio::task::LocalSet::new().run_until(async {
        systems.iter().for_each(start);
        let ask = move || block_on(async { systems[0].requests().ask_all(&CountNotes).await });
        let wait = move || {
            poll_until("the task runs", ask, |counts| {
                counts.iter().flatten().any(|it| *it > 0)
            })
        };
        tokio::task::spawn_blocking(wait).await.unwrap()
    }));
    assert!(
        matches!(counts[..], [Ok(0), Ok(1)] | [Ok(1), Ok(0)]),
        "one node runs the task: {counts:?}"
    );

    assert_eq!(note(&verona.restored_copy()).as_deref(), Some("Ay me!"));

    verona.begin_move(JULIET, "mantua");
    mantua.wait_for_home(JULIET, "mantua");
    assert_eq!(note(mantua).as_deref(), Some("Ay me!"));
    poll_until(
        "the old home erases the note",
        || note(verona),
        Option::is_none,
    );

    assert_eq!(
        mantua
            .api("DELETE", &format!("accounts/{JULIET}"), &Value::Null)
            .0,
        200
    );
    poll_until(
        "the removal erases the note",
        || note(mantua),
        Option::is_none,
    );
}
