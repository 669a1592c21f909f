//! Health and `muster doctor` report background work that hangs, or that the store rejects.

use std::rc::Rc;
use std::sync::Arc;

use muster_actors::tasks::{Next, Outcome, Singleton, Tasks, report_progress};
use muster_proto::archive::ARCHIVE;
use muster_proto::store::{CLUSTER, Key, Write};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const JULIET: &str = "juliet@capulet.lit";
const NURSE: &str = "nurse@capulet.lit";

impl Scene {
    /// Calls the API with the node's token.
    fn call_api(&self, method: &str, path: &str, body: &Value) -> Value {
        let config = self.config();
        let token = std::fs::read_to_string(config.admin_token_file()).unwrap();
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!(
                "http://{}/api/v1{path}",
                config.admin_listener().unwrap().address
            ))
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json");
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };

        let mut response = http_client().run(request.body(body).unwrap()).unwrap();
        let text = response.body_mut().read_to_string().unwrap();
        assert!(response.status().is_success(), "{method} {path}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    /// The texts of the warnings of Health, one on each line.
    fn health_warnings(&self) -> String {
        let health = self.call_api("GET", "/cluster/health", &Value::Null);
        let warnings = health["warnings"].as_array().unwrap().iter();
        Vec::from_iter(warnings.map(|it| it["what"].as_str().unwrap())).join("\n")
    }

    fn doctor_report(&self) -> String {
        String::from_utf8(self.muster(&["doctor"], "").stdout).unwrap()
    }

    fn run_sql(&self, sql: &str) {
        let connection = rusqlite::Connection::open(&self.config().storage.path).unwrap();
        connection.execute_batch(sql).unwrap();
    }
}

/// Runs a test on a virtual clock. The tasks that it starts run on the same thread, so they
/// have that clock too.
fn on_virtual_clock(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    tokio::task::LocalSet::new().block_on(&runtime.unwrap(), test);
}

fn overdue(tasks: &Tasks) -> Vec<String> {
    tasks
        .status()
        .into_iter()
        .filter(|task| task.overdue > 0)
        .map(|task| task.name)
        .collect()
}

#[test]
fn a_step_that_hangs_is_overdue_until_it_ends() {
    let scene = Scene::new("");
    let node = scene.run();
    let tasks = node.system().unwrap().tasks().clone();
    let answer = Rc::new(Notify::new());

    on_virtual_clock(async {
        let awaited = answer.clone();
        tasks.every("hanging", MINUTE, async move || {
            awaited.notified().await;
            Ok(Next::End)
        });
        sleep(14 * MINUTE).await;
        assert_eq!(overdue(&tasks), [""; 0]);

        sleep(2 * MINUTE).await;
        assert_eq!(overdue(&tasks), ["hanging"]);
        assert!(
            scene
                .health_warnings()
                .contains("the task hanging is overdue")
        );
        assert!(
            scene
                .doctor_report()
                .contains("the task hanging is overdue")
        );
        scene.wait_for_metric("muster_task_overdue{task=\"hanging\"} 1");

        answer.notify_one();
        sleep(MINUTE).await;
        assert!(!scene.health_warnings().contains("hanging"));
        scene.wait_for_metric("muster_task_overdue{task=\"hanging\"} 0");
        let task = tasks
            .status()
            .into_iter()
            .find(|task| task.name == "hanging")
            .unwrap();
        assert!(task.last_success_at.is_some(), "the step was not cancelled");
    });
}

/// A step that takes this time, and reports no progress.
fn work_for(time: Duration) -> impl AsyncFnMut() -> Outcome {
    async move || {
        sleep(time).await;
        Ok(Next::Interval)
    }
}

#[test]
fn only_a_step_without_progress_is_overdue() {
    on_virtual_clock(async {
        let tasks = Tasks::default();
        tasks.serve("listener", async || std::future::pending().await);
        tasks.every("hourly", HOUR, work_for(50 * MINUTE));
        tasks.every("daily", MINUTE, async || Ok(Next::After(24 * HOUR)));
        // The last name waits 40 minutes for its turn.
        let turns = Singleton {
            name: "turns",
            interval: MINUTE,
            takes_turns: true,
        };
        let names = || vec!["a", "b", "c", "d", "e"];
        tasks
            .on_owner(|_| true)
            .for_each(turns, Arc::default(), names, |_| work_for(10 * MINUTE));
        // This step has no progress from minute 120 to minute 150.
        tasks.every("sweep", MINUTE, async || {
            for minutes in [10; 12].into_iter().chain([30]).chain([10; 12]) {
                sleep(minutes * MINUTE).await;
                report_progress();
            }
            Ok(Next::End)
        });

        sleep(MINUTE / 2).await;
        for minute in 0..240 {
            let expected = Vec::from_iter((135..150).contains(&minute).then_some("sweep"));
            assert_eq!(overdue(&tasks), expected, "minute {minute}");
            sleep(MINUTE).await;
        }
    });
}

/// Work of a task that the store rejects.
struct Rejection {
    task: &'static str,
    /// The event of the trigger that rejects it.
    event: &'static str,
    /// The condition of that trigger.
    condition: &'static str,
}

const REJECTIONS: [Rejection; 10] = [
    Rejection {
        task: "account-operations",
        event: "DELETE ON fields",
        condition: "old.collection = 'discarded-files'",
    },
    Rejection {
        task: "audit-expiry",
        event: "DELETE ON fields",
        condition: "old.collection = 'audit-log'",
    },
    Rejection {
        task: "audit-log",
        event: "INSERT ON fields",
        condition: "new.collection = 'audit-log'",
    },
    Rejection {
        task: "backup-status",
        event: "INSERT ON documents",
        condition: "new.collection = 'backup-runs'",
    },
    Rejection {
        task: "domain-erasure",
        event: "DELETE ON documents",
        condition: "old.collection = 'archive-sweep' AND old.owner = 'a.test'",
    },
    Rejection {
        task: "retention",
        event: "INSERT ON documents",
        condition: "new.collection = 'archive-sweep' AND new.owner = 'montague.lit'",
    },
    Rejection {
        task: "sent-events",
        event: "DELETE ON fields",
        condition: "old.collection = 'sent-events'",
    },
    Rejection {
        task: "usage",
        event: "INSERT ON fields",
        condition: "new.collection = 'usage-messages'",
    },
    Rejection {
        task: "usage-expiry",
        event: "DELETE ON fields",
        condition: "old.collection = 'usage-months'",
    },
    Rejection {
        task: "usage-storage",
        event: "INSERT ON documents",
        condition: "new.collection = 'usage-pass'",
    },
];

/// The records that the tasks must remove.
fn expired_records() -> Vec<Write> {
    let field = |table, owner: &str, name: &str, value: &str| {
        Write::SetField(Key::new(table, owner), name.into(), value.into())
    };
    vec![
        ARCHIVE
            .raw()
            .append(JULIET, 1, &b"<message xmlns='jabber:client'/>".to_vec()),
        field(
            "discarded-files",
            "capulet.lit",
            &format!("{:016} 100/{}/a.jpg", 0, "A".repeat(24)),
            "",
        ),
        field(
            "audit-log",
            "audit/cluster",
            &format!("{:016x}", !1_u64),
            "{}",
        ),
        field(
            "sent-events",
            "sent-events.0",
            &format!("{:020} shop a", 1),
            "{}",
        ),
        field("usage-months", CLUSTER, "2000-01", "false"),
        Write::Put(Key::new("archive-sweep", "a.test"), b"{}".to_vec()),
    ]
}

#[test]
#[ignore = "slow: make test-all"]
fn health_reports_all_scheduled_work_that_the_store_rejects() {
    const TRIM: &str = "the store rejects a write of an account or a room to the table archive";
    // Some tasks begin their work one minute after the start.
    const REPORT_TIME_MAX: Duration = Duration::from_secs(180);
    let scene = Scene::new(&format!(
        "[[domain]]\nname = 'montague.lit'\n[archive]\ndays_max = 1\n\
         [upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{0}'\n\
         [[listener]]\nkind = 'upload'\naddress = '{0}'\ntls = 'none'\n",
        free_address()
    ));
    // Juliet gets no message, so only the daily pass trims her archive.
    for account in [JULIET, NURSE] {
        scene.says(&["user", "add", account], "r0m30\n");
    }
    for write in expired_records() {
        scene.write_to_store(write);
    }

    let reject = |name: &str, event: &str, condition: &str| {
        let action = format!("SELECT RAISE(ABORT, 'no {name}')");
        scene.run_sql(&format!(
            "CREATE TRIGGER '{name}' BEFORE {event} WHEN {condition} BEGIN {action}; END"
        ));
    };
    reject("trim", "DELETE ON entries", "old.collection = 'archive'");
    for Rejection {
        task,
        event,
        condition,
    } in REJECTIONS
    {
        reject(task, event, condition);
    }

    let _node = scene.start_process();
    scene.call_api(
        "POST",
        "/messages",
        &json!({ "to": NURSE, "body": "Good morrow" }),
    );
    scene.call_api("POST", "/domains", &json!({ "name": "a.test" }));
    scene.call_api("DELETE", "/domains/a.test?confirm=a.test", &Value::Null);

    let check = |report: String| {
        let is_reported = |task: &str| {
            let warning = format!("the task {task} keeps failing");
            let error = format!("no {task}");
            report
                .lines()
                .any(|line| line.contains(&warning) && line.contains(&error))
        };
        let mut missing = Vec::from_iter(
            REJECTIONS
                .iter()
                .map(|it| it.task)
                .filter(|it| !is_reported(it)),
        );
        missing.extend((!report.contains(TRIM)).then_some("the trim"));
        if missing.is_empty() {
            Ok(())
        } else {
            Err(format!("{missing:?} are missing in:\n{report}"))
        }
    };
    muster_dev::retry(REPORT_TIME_MAX, || check(scene.health_warnings())).unwrap();
    check(scene.doctor_report()).unwrap();

    scene.run_sql("DROP TRIGGER 'trim'; DROP TRIGGER 'audit-log'");
    wait_until(|| {
        let warnings = scene.health_warnings();
        !warnings.contains(TRIM) && !warnings.contains("the task audit-log")
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn the_state_of_imports_and_backups_is_unknown_if_the_store_cannot_be_read() {
    let scene = Scene::new("");
    let _node = scene.start_process();
    assert!(!scene.health_warnings().contains("is unknown"));

    scene.run_sql(
        "ALTER TABLE fields RENAME TO lost_fields; ALTER TABLE documents RENAME TO lost_documents",
    );
    let warnings = scene.health_warnings();
    for subject in ["imports and restores", "the backups"] {
        let warning = format!("The state of {subject} is unknown, because the store failed");
        assert!(warnings.contains(&warning), "{warnings}");
    }
}
