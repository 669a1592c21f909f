//! The command line: small commands, imports, backups, restores and the export.

use std::fmt::Write as _;
use std::process::Command;

use anyhow::{Context, ensure};
use muster_testbed::Testbed;
use muster_testbed::client::{Accounts, scram_keys};

use super::sites::testbed_config;
use crate::wide::Feature;
use crate::wide::api::{Api, ensure_member, repeat};
use crate::wide::bench::Bench;
use crate::wide::client::ensure_count;
use crate::wide::data::{ITERATIONS, PASSWORD, User};
use crate::wide::server::{Kind, Server, xep0227};

/// The domain that is imported, removed and restored.
const TENANT: &str = "tenant.localhost";
/// The size of each account's archive there.
const MESSAGES: usize = 20;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "command",
        size: 2,
        unit: "runs",
        runs_on: Kind::is_muster,
        run: small_commands,
    },
    Feature {
        name: "user-import",
        size: 1000,
        unit: "accounts",
        runs_on: Kind::is_muster,
        run: user_import,
    },
    Feature {
        name: "damaged-export",
        size: 30_000,
        unit: "unfinished instructions",
        runs_on: |kind| kind == Kind::Sqlite,
        run: damaged_export,
    },
    Feature {
        name: "backup",
        size: 300,
        unit: "accounts of 20 messages",
        runs_on: Kind::is_muster,
        run: backup,
    },
];

fn small_commands(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let user = bench.address("user");
    bench.seed([User::new(&user)])?;

    bench.time("version", || {
        repeat(size, || {
            let mut command = Command::new(&bench.server.subject.program);
            command.arg("--version");
            ensure_count(&bench.execute(command)?, "muster ", 1)
        })
    });
    for (operation, words, expected) in [
        ("user show", &["user", "show", &user][..], user.as_str()),
        ("check", &["check"][..], "no errors"),
    ] {
        bench.time(operation, || {
            repeat(size, || {
                let output = bench.muster(words)?;
                ensure!(output.contains(expected), "{output}");
                Ok(())
            })
        });
    }
    Ok(())
}

fn user_import(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let keys = scram_keys(PASSWORD, ITERATIONS)?;
    let accounts = bench.addresses("user", size);
    let mut lines = String::new();
    for account in &accounts {
        writeln!(lines, "{account} {keys}")?;
    }

    let api = Api::open(bench)?;
    let last = format!("/accounts/{}", accounts[size - 1]);
    let file = path(bench, "accounts.txt");
    let import = || bench.muster(&["user", "import", &file]);

    std::fs::write(&file, format!("{lines}stranger@example.org {keys}\n"))?;
    bench.time("refused for its last line", || {
        ensure_refused(import(), "example.org")?;
        api.ensure_absent(&last)
    });

    std::fs::write(&file, lines)?;
    bench.time("accepted", || {
        import()?;
        ensure_member(&api.get(&last)?, "enabled", true)
    });
    Ok(())
}

fn damaged_export(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let export = xep0227(&[User::new(bench.address("user"))])?;
    let damage = "<? ".repeat(size) + "</user>";
    let file = path(bench, "damaged.xml");
    std::fs::write(&file, export.replace("</user>", &damage))?;

    bench.time("refuse", || {
        ensure_refused(bench.muster(&["import", &file]), "exit status")
    });
    Ok(())
}

/// These commands read the whole store, so they get a server of their own.
fn backup(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let server = Server::start(&bench.server.subject, &bench.path("server"))?;
    let mut config = testbed_config(bench, "empty");
    (config.nodes, config.spare) = (0, 1);
    let empty = Testbed::start(config, &Accounts::default(), &[])?;
    bench.calibrate_beside(2)?;

    let api = Api::of(bench, &server)?;
    api.add_domain(TENANT)?;
    let users = tenant_users(size);
    let last = &users[size - 1].address;
    let [source, backup, export] = ["source.xml", "backup", "export.xml"].map(|it| path(bench, it));
    std::fs::write(&source, xep0227(&users)?)?;

    let run = |words: &[&str]| bench.execute(server.command(words));
    let fill = |words: &[&str]| {
        run(words)?;
        ensure_member(
            &api.get(&format!("/accounts/{last}"))?,
            "archived",
            MESSAGES,
        )
    };
    bench.time("import", || fill(&["import", &source]));
    bench.time("import again", || fill(&["import", &source]));
    bench.time("backup", || run(&["backup", &backup]).map(drop));
    bench.time("restore --verify", || {
        run(&["restore", "--verify", &backup]).map(drop)
    });
    bench.time("export", || {
        run(&["export", &export, "--domain", TENANT])?;
        let export = std::fs::read_to_string(&export)?;
        ensure_count(&export, "station", size * MESSAGES)
    });
    bench.time("archive size", || {
        ensure_count(&run(&["archive", "size"])?, TENANT, size)
    });
    bench.time("doctor", || {
        // A test server has findings, such as its missing DNS records, so the command can fail.
        let output = server.command(&["doctor"]).output()?;
        let findings = String::from_utf8_lossy(&output.stdout);
        ensure!(findings.contains("errors: "), "{output:?}");
        Ok(())
    });
    bench.time("restore", || {
        let run = |words: &[&str]| bench.execute(empty.nodes[0].command(words));
        run(&["restore", &backup])?;
        let size = run(&["archive", "size", last])?;
        ensure_count(&size, &format!("messages  {MESSAGES}\n"), 1)
    });
    bench.time("API: remove the domain", || {
        api.remove_domains(&[TENANT.to_owned()])
    });
    bench.time("restore --only", || {
        fill(&["restore", &backup, "--only", TENANT])
    });
    Ok(())
}

/// Accounts with archives. Each four of them are each other's contacts.
fn tenant_users(count: usize) -> Vec<User> {
    let address = |number: usize| format!("user{number}@{TENANT}");
    let user = |number: usize| {
        let contacts = [1, 2, 3].map(|other| address(number ^ other));
        let user = User::new(address(number)).with_contacts(&contacts);
        user.with_archive(MESSAGES, &contacts)
    };
    (0..count).map(user).collect()
}

fn ensure_refused(outcome: anyhow::Result<String>, reason: &str) -> anyhow::Result<()> {
    let error = outcome.err().context("the command has succeeded")?;
    ensure!(error.to_string().contains(reason), error);
    Ok(())
}

/// A path as an argument of a command.
fn path(bench: &Bench<'_>, role: &str) -> String {
    bench.path(role).to_string_lossy().into_owned()
}
