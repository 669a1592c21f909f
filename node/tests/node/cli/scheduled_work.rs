//! A failure of scheduled work reaches Health, `muster doctor` and the metrics: backups, and the
//! background tasks of a node.

use muster_actors::storage::{self, Batch};
use muster_dev::child::Process;
use muster_kit::{eventually, poll_until};
use muster_proto::accounts::files::{DISCARDED_FILES, UPLOADS};
use muster_proto::store::{self, CLUSTER, catalogue};
use muster_proto::upload::FileLocation;
use muster_server::node::Running;
use serde_json::{Value, json};

use super::membership::members;
use super::*;
use crate::make_private;

const DAY_MILLIS: u64 = 86_400_000;
const HEALTHY: &str = "All nodes are ready and report no problem. \
    `muster doctor` also checks DNS, the ports and the links to other sites.\n";

impl Scene {
    /// Starts the node as a process, because the nodes inside a test share their metrics.
    pub(super) fn start_process(&self) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        command.args(["serve", "--config", text(&self.config)]);
        let process = Process::start(command, &self.folder.path().join("log")).unwrap();
        poll_until(
            "the node is ready",
            || self.page("/ready"),
            |page| page.starts_with("ready"),
        );
        process
    }

    /// The text of a page of the node. It is empty if the node does not answer.
    fn page(&self, path: &str) -> String {
        let address = self.config().admin_listener().unwrap().address;
        let response = http_client().get(format!("http://{address}{path}")).call();
        response
            .and_then(|mut it| it.body_mut().read_to_string())
            .unwrap_or_default()
    }

    pub(super) fn wait_for_metric(&self, line: &str) {
        poll_until(
            line,
            || self.page("/metrics"),
            |page| page.lines().any(|it| it == line),
        );
    }

    fn result_of(&self, command: &[&str]) -> Value {
        serde_json::from_slice(&self.muster(&[command, &["--json"]].concat(), "").stdout).unwrap()
    }

    /// The output of `muster cluster health`. The command also fails while a member is silent,
    /// for example between its death and its removal.
    fn health_report(&self) -> String {
        String::from_utf8(self.muster(&["cluster", "health"], "").stdout).unwrap()
    }

    /// The findings of Health about backups, each as its level and its text.
    fn backup_findings(&self) -> Vec<String> {
        let health = self.result_of(&["cluster", "health"]);
        let findings = health["warnings"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["check"] == "backups");
        findings
            .map(|it| {
                format!(
                    "{}: {}",
                    it["level"].as_str().unwrap(),
                    it["what"].as_str().unwrap()
                )
            })
            .collect()
    }

    pub(super) fn write_to_store(&self, write: store::Write) {
        actix_rt::System::new().block_on(async {
            let store = storage::open(&self.config().storage).await.unwrap();
            store.write(Batch::unfenced(vec![write])).await.unwrap();
            store.close().await;
        });
    }

    /// Replaces the history of backups by one that began a month ago.
    fn set_backup_runs(&self, runs: &[Value]) {
        let history = json!({ "since": muster_actors::now().0 - 30 * DAY_MILLIS, "runs": runs });
        let key = catalogue::find("backup-runs").unwrap().key(CLUSTER);
        self.write_to_store(store::Write::Put(key, history.to_string().into()));
    }
}

fn backup_run(days_ago: u64, error: Option<&str>) -> Value {
    let at = muster_actors::now().0 - days_ago * DAY_MILLIS;
    json!({ "at": at, "node": "a", "file": "-", "accounts": 1, "messages": 0, "uploads": 0, "error": error })
}

#[test]
#[ignore = "slow: make test-all"]
fn each_node_reports_a_failed_backup_also_after_the_death_of_the_node_that_ran_it() {
    let [a, b] = members(["node-a", "node-b"]);
    let b = b.on_store_of(&a);
    let _first = a.start_process();
    let mut second = b.start_process();
    let file = b.folder.path().join("backup");
    let volume = b.folder.path().join("volume");
    let nightly = ["backup", text(&volume), "--keep", "7"];
    poll_until(
        "the cluster is healthy",
        || a.health_report(),
        |report| report == HEALTHY,
    );
    a.wait_for_metric("muster_backup_failed 0");

    // The volume of the backups is not mounted.
    assert!(b.refuses(&nightly, "").1.contains("existing directory"));
    second.kill().unwrap();
    poll_until(
        "the death",
        || a.health_report(),
        |report| report.contains("node-b is down"),
    );

    let findings = a.backup_findings();
    let expected = format!("error: The last backup to {}, on node-b", volume.display());
    assert!(
        findings.len() == 1 && findings[0].starts_with(&expected),
        "{findings:?}"
    );
    let report = String::from_utf8(a.muster(&["doctor"], "").stdout).unwrap();
    let is_failure =
        |line: &str| line.starts_with("ERROR    backups") && line.contains("existing directory");
    assert!(report.lines().any(is_failure), "{report}");
    a.wait_for_metric("muster_backup_failed 1");

    // A good backup to another destination hides nothing.
    b.says(&["backup", text(&file)], "");
    let _second = b.start_process();
    assert_eq!(b.backup_findings(), findings);
    b.wait_for_metric("muster_backup_failed 1");
    assert_eq!(
        a.result_of(&["backup", "list"])["failures"][0]["file"],
        text(&volume)
    );

    a.says(&["backup", "list"], "");

    std::fs::create_dir(&volume).unwrap();
    b.says(&nightly, "");
    assert_eq!(a.backup_findings(), [""; 0]);
    a.wait_for_metric("muster_backup_failed 0");
    let at = a.result_of(&["backup", "list"])["backups"][0]["at"]
        .as_u64()
        .unwrap();
    a.wait_for_metric(&format!(
        "muster_backup_last_success_seconds {}",
        at / 1_000
    ));

    b.refuses(&["backup", text(&volume.join("mistyped/backup"))], "");
    assert_eq!(a.backup_findings().len(), 1);
    a.says(&["backup", "dismiss"], "");
    assert_eq!(a.backup_findings(), [""; 0]);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_backup_is_overdue_after_the_configured_days() {
    let scene = Scene::new("");
    let _node = scene.start_process();
    let is_overdue = || scene.result_of(&["backup", "list"])["overdue"] == true;
    scene.wait_for_metric("muster_backup_overdue 0");
    assert!(!is_overdue(), "a new server has time for its first backup");

    scene.set_backup_runs(&[]);
    assert!(
        scene.backup_findings()[0]
            .starts_with("warning: A backup is overdue. None was completed since")
    );
    scene.wait_for_metric("muster_backup_overdue 1");
    scene.set_backup_runs(&[backup_run(1, None)]);
    assert!(!is_overdue());

    // The list is full, and its only complete run is the oldest one.
    scene.set_backup_runs(
        &[
            vec![backup_run(1, Some("no space")); 49],
            vec![backup_run(3, None)],
        ]
        .concat(),
    );
    scene.muster(&["backup", "/missing/backup"], "");
    assert_eq!(
        scene.result_of(&["backup", "list"])["backups"]
            .as_array()
            .unwrap()
            .len(),
        50
    );
    let findings = scene.backup_findings();
    assert!(
        is_overdue() && findings[2].contains("The last complete one ended at"),
        "{findings:?}"
    );

    for (days, expected) in [(4, 2), (0, 0)] {
        scene.says(
            &["config", "set", &format!("admin.backup_days_max={days}")],
            "",
        );
        poll_until(
            "the setting",
            || scene.backup_findings(),
            |findings| findings.len() == expected,
        );
        assert!(!is_overdue());
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_backup_that_lacks_uploaded_files_fails_and_replaces_no_complete_one() {
    let scene = Scene::new(&format!(
        "[upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{0}'\n\
         [[listener]]\nkind = 'upload'\naddress = '{0}'\ntls = 'none'\n",
        free_address()
    ));
    let _node = scene.start_process();
    scene.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    let volume = scene.folder.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    let nightly = |options: &[&str]| {
        let command = [&["backup", text(&volume), "--keep", "1"], options].concat();
        let is_success = scene.muster(&command, "").status.success();
        let list = scene.result_of(&["backup", "list"]);
        (
            is_success,
            list["backups"][0]["uploads_missing"].as_u64().unwrap(),
        )
    };
    let content = |file: &Path| scene.result_of(&["restore", "--verify", text(file)]);

    // Of 12 slots, one has expired and one was never used.
    let now = muster_actors::now().0;
    let today = (now / DAY_MILLIS).to_string();
    let directory = scene.folder.path().join("files").join(&today);
    std::fs::create_dir_all(&directory).unwrap();
    for number in 0..12 {
        let day = if number == 0 { "100" } else { &today };
        let location = FileLocation::new(day, &format!("{number:A>24}"), "a.jpg").unwrap();
        scene.write_to_store(UPLOADS.append(
            "juliet@capulet.lit",
            now * 1_000 + number,
            &location.path(),
        ));
        if number > 1 {
            std::fs::write(directory.join(location.file()), "rose").unwrap();
        }
    }
    assert_eq!(nightly(&[]), (true, 0));
    assert_eq!(scene.backup_findings(), [""; 0]);
    let good = volume.join("muster-2020-01-01T000000Z.backup");
    let written = volume.read_dir().unwrap().next().unwrap().unwrap();
    std::fs::rename(written.path(), &good).unwrap();

    // The directory of uploads is not mounted.
    let files = scene.folder.path().join("files");
    let unmounted = scene.folder.path().join("unmounted");
    std::fs::rename(&files, &unmounted).unwrap();
    for options in [&[][..], &["--accept-lost-files"]] {
        assert!(!nightly(options).0);
    }
    assert_ne!(scene.refuses(&["backup", text(&good)], "").0, 0);
    assert_ne!(scene.refuses(&["backup", "-"], "").0, 0);
    assert_eq!(nightly(&["--no-files"]), (true, 0));
    assert_eq!(content(&good)["files"], 10);
    scene.says(&["backup", "dismiss"], "");

    // It is mounted again, and has lost three files.
    _ = std::fs::remove_dir_all(&files);
    std::fs::rename(&unmounted, &files).unwrap();
    for file in directory.read_dir().unwrap().take(3) {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert_eq!(nightly(&[]), (false, 3));
    let findings = scene.backup_findings();
    assert!(
        findings.len() == 1 && findings[0].contains("3 uploaded files were not found"),
        "{findings:?}"
    );
    let incomplete = volume.join("muster.backup.incomplete");
    let saved = content(&incomplete);
    assert!(
        saved["files"] == 7 && saved["records"]["credentials"] == 1,
        "{saved}"
    );

    assert_eq!(nightly(&["--accept-lost-files"]), (true, 3));
    assert_eq!(scene.result_of(&["backup", "list"])["lacks_uploads"], true);
    assert!(good.exists() && !incomplete.exists());

    assert_eq!(nightly(&[]), (true, 0));
    assert_eq!(scene.backup_findings(), [""; 0]);
    assert!(!good.exists());
}

/// Waits until the supervisor shows a failure with this text, or no failure for `None`.
#[track_caller]
fn wait_for_task(node: &Running, name: &str, error: Option<&str>) {
    eventually(|| {
        let task = node
            .system()
            .unwrap()
            .tasks()
            .status()
            .into_iter()
            .find(|task| task.name == name);
        let is_expected = task.as_ref().is_some_and(|task| match error {
            Some(text) => {
                task.failing > 0 && task.last_error.as_ref().is_some_and(|it| it.contains(text))
            }
            None => task.failing == 0,
        });
        is_expected.then_some(()).ok_or(format!("{task:?}"))
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn files_that_cannot_be_deleted_are_failures_of_their_tasks() {
    let scene = Scene::new(&format!(
        "[upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{0}'\n\
         [[listener]]\nkind = 'upload'\naddress = '{0}'\ntls = 'none'\n",
        free_address()
    ));
    // A file takes the place of the directory of a day, so even root can remove nothing inside.
    std::fs::create_dir_all(scene.folder.path().join("files/incoming")).unwrap();
    let day = scene.file("files/100", "");
    let due = format!("{:016} 100/{}/a.jpg", 0, "A".repeat(24));
    scene.write_to_store(DISCARDED_FILES.set("capulet.lit", &due, &()));

    let node = scene.run();
    wait_for_task(&node, "upload-expiry", Some("expired files stay in"));
    wait_for_task(
        &node,
        "account-operations",
        Some("capulet.lit: a file of a removed account"),
    );

    std::fs::remove_file(day).unwrap();
    wait_for_task(&node, "upload-expiry", None);
    wait_for_task(&node, "account-operations", None);
}

#[test]
#[ignore = "slow: make test-all"]
fn an_unusable_certificate_or_secret_is_a_failure_of_the_reload() {
    let scene = Scene::new(
        "[auth]\nsecret_file = 'secret'\n[tls]\ncertificate = 'crt'\nkey = 'key'\nreload_seconds = 1\n",
    );
    let issued = rcgen::generate_simple_self_signed(["capulet.lit".to_owned()]).unwrap();
    let certificate = issued.cert.pem();
    let secret = "s".repeat(32);
    scene.file("crt", &certificate);
    make_private(scene.file("key", &issued.signing_key.serialize_pem()));
    make_private(scene.file("secret", &secret));
    let node = scene.run();

    for (file, content, error) in [
        ("crt", &certificate, "the new certificate is not used"),
        ("secret", &secret, "a secret was not reloaded"),
    ] {
        scene.file(file, "damaged");
        wait_for_task(&node, "credentials", Some(error));
        scene.file(file, content);
        wait_for_task(&node, "credentials", None);
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn an_unreachable_webhook_is_a_failing_task() {
    let scene = Scene::new(
        "[[webhook]]\nname = 'shop'\nurl = 'http://127.0.0.1:1/'\nsecret_file = 'secret'\nevents = ['account']\naddresses = ['*']\n",
    );
    make_private(scene.file("secret", &"s".repeat(32)));
    let node = scene.run();
    wait_for_task(&node, "event-receivers", None);

    scene.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    wait_for_task(
        &node,
        "event-receivers",
        Some("the receiver shop does not accept events"),
    );
    wait_for_task(&node, "event-receivers", Some("is dropped after 7 days"));
}

#[test]
#[ignore = "slow: make test-all"]
fn the_samples_of_the_traffic_are_printed_with_their_units() {
    let scene = Scene::new("");
    let _node = scene.start_process();

    let table = scene.says(&["cluster", "traffic"], "");
    let rows = Vec::from_iter(table.lines().map(|row| {
        let name_and_unit = row.split_whitespace().take(2);
        Vec::from_iter(name_and_unit).join(" ")
    }));
    for expected in ["METRIC UNIT", "messages stanzas/s", "memory bytes"] {
        assert!(rows.iter().any(|row| row == expected), "{table}");
    }
}
