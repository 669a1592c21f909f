//! A restore that was interrupted can be continued or cancelled.

use super::*;

#[test]
#[ignore = "slow: make test-all"]
fn nobody_sees_an_interrupted_restore_and_it_can_be_continued_or_cancelled() {
    let server = without_verona();
    // The command waits for this lock before it creates the first account.
    let quota_lock = format!("{VERONA}/quota");
    let lock_for = |millis: u64| {
        let expiry = Timestamp(muster_actors::now().0 + millis);
        server.write(LOCK.put(&quota_lock, &(expiry, ClusterTime::default(), 1)));
    };
    let interrupt = || {
        lock_for(60_000);
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_muster"));
        command.args(["restore", text(&server.file()), "--only", VERONA]);
        command.arg("--config").arg(&server.scene.config);
        let mut restore = Process::start(command, &server.scene.file("restore.log", "")).unwrap();

        wait_until(|| server.item(MERCUTIO, PRINCE).is_some());
        restore.kill().unwrap();
        server.write(LOCK.clear(&quota_lock));
    };

    interrupt();
    assert!(server.run("import list").contains("restore"));
    assert!(!server.accepts(MERCUTIO, PASSWORD, ""));
    assert!(
        server
            .scene
            .refuses(&["user", "add", PRINCE], "an impostor\n")
            .1
            .contains("being imported or restored")
    );
    server.run(&format!("import --cancel {VERONA}"));
    wait_until(|| {
        [PRINCE, MERCUTIO]
            .iter()
            .all(|account| server.tables_of(account).is_empty())
    });

    interrupt();
    // A killed command can leave the lock. The next one waits for its end.
    lock_for(20_000);
    assert_eq!(server.restore(VERONA)["accounts"]["restored"], 2);
    assert!(!server.run("import list").contains(VERONA));
    assert!(server.accepts(MERCUTIO, PASSWORD, ""));
    server.await_subscriptions(PRINCE, MERCUTIO);
    server.await_subscriptions(PRINCE, JULIET);
}

#[test]
fn a_further_restore_lists_an_account_that_has_only_got_its_credentials() {
    let server = without_verona();
    server.restore(VERONA);
    let is_listed = || {
        server
            .run(&format!("user list --domain {VERONA}"))
            .contains(PRINCE)
    };

    // A store with several servers can be interrupted between these two writes.
    server.write(ACCOUNTS.remove(VERONA, PRINCE));
    assert!(!is_listed());

    server.restore(VERONA);
    assert!(is_listed());
}
