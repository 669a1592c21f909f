//! The rules of the project that a program can check. A rule is checked either here or by a lint.
//!
//! These tests read the files of the repository, and start no server. Begin with `ARROWS`, which
//! says what each crate may import. `layers` and `proto_layers` check the imports between modules,
//! and `interfaces` compares the stable interfaces with their snapshots.

#![allow(clippy::unwrap_used)] // all of it is a test

mod builds;
mod commands;
mod core_names;
mod documents;
mod interfaces;
mod layers;
mod mechanisms;
mod proto_layers;
mod queues;
mod subjects;
mod test_kit;
mod translations;

use std::path::{Path, PathBuf};

const FILE_LINES_MAX: usize = 1_000;
const CRATES: [&str; 6] = ["proto", "cluster", "actors", "node", "tests", "chaos"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap()
        .to_path_buf()
}

/// The parts of a text between two of these marks.
fn enclosed<'a>(text: &'a str, marks: &'a [char]) -> impl Iterator<Item = &'a str> {
    text.split(marks).skip(1).step_by(2)
}

/// Every Rust file of the workspace: its path from the root, and its [`unwrapped`] text.
fn sources() -> Vec<(String, String)> {
    fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true if path.ends_with("target") => {}
                true => walk(&path, found),
                false if path.extension().is_some_and(|extension| extension == "rs") => {
                    found.push(path)
                }
                false => {}
            }
        }
    }
    let root = root();
    let mut found = Vec::new();
    for name in CRATES.iter() {
        walk(&root.join(name), &mut found);
    }
    found.sort();
    assert!(
        found.len() > 50,
        "the sources are not where this test looks"
    );
    let named = |path: PathBuf| {
        let name = path
            .strip_prefix(&root)
            .unwrap()
            .to_string_lossy()
            .into_owned();
        (name, unwrapped(&std::fs::read_to_string(&path).unwrap()))
    };
    found.into_iter().map(named).collect()
}

/// Joins the lines that rustfmt has broken before a dot or after a parenthesis, so that a check
/// finds a call in any layout. Empty lines follow each joined line, which keeps the line numbers.
fn unwrapped(text: &str) -> String {
    let mut joined = String::new();
    let mut removed_breaks = 0;
    let mut previous = "";

    for (number, line) in text.lines().enumerate() {
        let code = line.trim_start();
        let has_comment = previous.contains("//") || code.starts_with("//");
        let is_method = code.starts_with('.') && !code.starts_with("..");

        if !has_comment && (is_method || previous.ends_with('(')) {
            joined.push_str(code);
            removed_breaks += 1;
        } else {
            joined.push_str(&"\n".repeat(usize::from(number > 0) + removed_breaks));
            joined.push_str(line);
            removed_breaks = 0;
        }
        previous = code;
    }

    joined + "\n"
}

#[test]
fn a_check_sees_a_broken_call_in_one_line() {
    let broken = "store\n    .write(\n        Batch::new(),\n    );\nnext();\n";
    assert_eq!(
        unwrapped(broken),
        "store.write(Batch::new(),\n\n\n    );\nnext();\n"
    );
}

fn assert_none(faults: Vec<String>) {
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn no_file_is_long() {
    let long = |(name, text): (String, String)| {
        let lines = text.lines().count();
        (lines > FILE_LINES_MAX).then(|| format!("{name}: {lines} lines; split it by noun"))
    };
    assert_none(sources().into_iter().filter_map(long).collect());
}

#[test]
fn every_file_says_what_it_is() {
    let silent = |(name, text): (String, String)| {
        let generated = text.starts_with("#![");
        (!text.starts_with("//!") && !generated && !name.ends_with("tests.rs"))
            .then(|| format!("{name}: begin it with //! and one to five lines"))
    };
    assert_none(sources().into_iter().filter_map(silent).collect());
}

/// The crates for I/O and for databases, which the pure crates must not import.
const IO: &[&str] = &[
    "tokio",
    "actix",
    "actix-rt",
    "openssl",
    "tokio-openssl",
    "redis",
    "rusqlite",
    "tokio-postgres",
];

/// The crates that each crate may import, and those that it must not.
const ARROWS: &[(&str, &[&str], &[&str])] = &[
    ("proto/jid", &[], &["tokio", "minidom", "rxml"]),
    ("proto/backoff", &[], IO),
    ("proto/ids", &[], IO),
    ("proto/wire", &[], IO),
    ("proto/xml", &["muster-wire"], IO),
    ("proto/store", &["muster-wire"], IO),
    ("proto", &["muster-wire", "muster-xml", "muster-store"], IO),
    ("proto/features", &["muster-proto"], IO),
    ("cluster/metrics", &[], IO),
    (
        "cluster",
        &["muster-metrics"],
        &[
            "actix",
            "actix-rt",
            "jid",
            "minidom",
            "rxml",
            "xmpp-parsers",
        ],
    ),
    (
        "actors/sites",
        &[
            "muster-metrics",
            "muster-proto",
            "muster-cluster",
            "muster-actors",
        ],
        &["actix-web", "bincode", "chitchat"],
    ),
    ("actors/libpq", &[], &["actix"]),
    ("actors/openssl", &[], &["tokio"]),
    (
        "actors/storage",
        &[
            "muster-libpq",
            "muster-metrics",
            "muster-store",
            "muster-cluster",
        ],
        &["actix", "jid", "minidom"],
    ),
    (
        "actors",
        &[
            "muster-metrics",
            "muster-openssl",
            "muster-proto",
            "muster-cluster",
            "muster-storage",
        ],
        &[
            "chitchat",
            "bincode",
            "actix-web",
            "clap",
            "toml",
            "redis",
            "rusqlite",
            "tokio-postgres",
        ],
    ),
    (
        "node/import",
        &["muster-libpq"],
        &["actix", "actix-rt", "redis"],
    ),
    (
        "node/import/writer",
        &[
            "muster-proto",
            "muster-features",
            "muster-cluster",
            "muster-actors",
            "muster-import",
        ],
        &[],
    ),
    ("node/allocator", &[], IO),
    ("node/demo", &[], &["actix", "actix-rt"]),
    ("node/dev", &["muster-demo"], &["actix", "actix-rt"]),
    ("node/secret", &[], IO),
    ("node/shell", &[], IO),
    ("node/text", &[], IO),
    (
        "node/directory/ldap",
        &["muster-metrics", "muster-secret"],
        &["actix", "actix-rt", "minidom"],
    ),
    (
        "node/directory/sync",
        &["muster-proto", "muster-features", "muster-ldap"],
        IO,
    ),
    (
        "tests",
        &[
            "muster-api",
            "muster-certificates",
            "muster-cli",
            "muster-config",
            "muster-server",
            "muster-tenant-state",
            "muster-tenants",
            "muster-actors",
            "muster-sites",
            "muster-kit",
            "muster-features",
            "muster-proto",
            "muster-simulation",
        ],
        &[],
    ),
    (
        "tests/simulation",
        &[
            "muster-testbed",
            "muster-kit",
            "muster-metrics",
            "muster-proto",
            "muster-features",
            "muster-cluster",
            "muster-actors",
            "muster-sites",
        ],
        &["actix", "chitchat", "bincode"],
    ),
    ("tests/model", &["muster-cluster"], &[]),
    ("tests/mutation", &[], &[]),
    ("tests/tidy", &[], &[]),
    ("tests/kit", &["muster-xml", "muster-dev"], &[]),
    (
        "tests/testbed",
        &["muster-xml", "muster-dev", "muster-kit"],
        &[],
    ),
    (
        "tests/bench",
        &[
            "muster-xml",
            "muster-store",
            "muster-demo",
            "muster-dev",
            "muster-kit",
            "muster-testbed",
        ],
        &[],
    ),
    ("chaos", &["muster-kit", "muster-testbed"], &[]),
];

fn manifest(directory: &str) -> toml::Table {
    let text = std::fs::read_to_string(root().join(directory).join("Cargo.toml"));
    text.unwrap().parse().unwrap()
}

/// The crates that the crate in this directory imports, apart from its tests.
fn dependencies(directory: &str) -> Vec<String> {
    let table = manifest(directory).remove("dependencies");
    let names = table.iter().flat_map(|it| it.as_table().unwrap().keys());
    names.cloned().collect()
}

#[test]
fn crates_import_only_what_the_arrows_allow() {
    let mut faults = Vec::new();
    for (name, ours, never) in ARROWS.iter().copied() {
        for dependency in dependencies(name).iter().map(String::as_str) {
            // Each crate may import the backoff, the identifiers, the quoting and the decoding,
            // which import none of our crates.
            let is_ours = dependency.starts_with("muster")
                && !matches!(
                    dependency,
                    "muster-backoff" | "muster-ids" | "muster-shell" | "muster-text"
                );
            if (is_ours && !ours.contains(&dependency)) || never.contains(&dependency) {
                faults.push(format!(
                    "{name}/Cargo.toml: {dependency} is against the arrows (ARCHITECTURE.md)"
                ));
            }
        }
    }
    assert_none(faults);
}

/// Code that is permitted in certain files only, with the reason.
const PLACES: [(&str, &[&str], &str); 5] = [
    (
        "target: \"muster::audit",
        &["proto/src/model/audit.rs", "node/base/src/log.rs"],
        "`audit!` adds the credential and the site",
    ),
    (
        "ureq::",
        &["node/tests/", "tests/", "chaos/"],
        "the server has one client, which limits every answer",
    ),
    (
        "chitchat::",
        &["cluster/src/gossip"],
        "its messages must not leak: it is pinned and may be replaced",
    ),
    (
        "bincode::",
        &["cluster/src/wire/codec.rs"],
        "it has no maintainer and needs its decode limit",
    ),
    (
        ".do_send(",
        &["actors/src/runtime/mailbox.rs"],
        "it ignores the bound of a mailbox",
    ),
];

#[test]
fn what_is_dangerous_stays_in_its_place() {
    let mut faults = Vec::new();
    for (name, text) in sources()
        .into_iter()
        .filter(|(name, _)| name != "tests/tidy/tidy.rs")
    {
        for (number, line) in text
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
        {
            for (word, places, why) in PLACES {
                if line.contains(word) && !places.iter().any(|place| name.starts_with(place)) {
                    faults.push(format!(
                        "{name}:{}: {word} belongs in {}: {why}",
                        number + 1,
                        places.join(", ")
                    ));
                }
            }
        }
    }
    assert_none(faults);
}

#[test]
fn only_the_provider_reads_and_writes_stored_accounts() {
    const WORDS: [&str; 6] = [
        "stored::look_up",
        "stored::apply",
        "stored::query",
        "CREDENTIALS.",
        "ACCOUNTS.",
        "DISABLED.",
    ];
    const ALLOWED: [&str; 17] = [
        "accounts/stored.rs",
        "account_providers/stored.rs",
        // The node uses an excerpt only if the store is the provider.
        "session/excerpt.rs",
        // These only decode the answers of a provider.
        "accounts/records.rs",
        "accounts/provider.rs",
        "account_providers/providers.rs",
        // These work on the store while no node and no provider runs.
        "node/import/writer/",
        "node/transfer/src/backup/",
        "node/messages/src/archives.rs",
        "node/transfer/src/export.rs",
        "node/cli/src/backup.rs",
        "node/tenants/state/src/choices.rs",
        "node/files/src/mark.rs",
        "proto/src/model/archive/first_date.rs",
        // These maintain the store's copy of the accounts of another system.
        "accounts/mirror.rs",
        "node/directory/sync/",
        // It reads many accounts in one query, and asks the provider for the others.
        "groups/changes.rs",
    ];
    let mut faults = Vec::new();
    for (name, text) in sources() {
        if name.contains("test")
            || name.contains("golden")
            || ALLOWED.iter().any(|file| name.contains(file))
        {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for (number, line) in code
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
        {
            if WORDS.iter().any(|word| line.contains(word)) {
                faults.push(format!(
                    "{name}:{}: ask the provider of the domain (AccountProviders)",
                    number + 1
                ));
            }
        }
    }
    assert_none(faults);
}

/// The arguments of the call whose opening parenthesis is the first one in the text.
fn arguments(text: &str) -> &str {
    let mut depth = 0;
    let end = text.find(|char| {
        depth += i32::from(char == '(') - i32::from(char == ')');
        char == ')' && depth == 0
    });
    &text[..end.map_or(text.len(), |end| end + 1)]
}

/// The lines with writes that can fail and whose errors reach nobody.
fn ignored_writes(text: &str) -> Vec<usize> {
    const REPORTS: [&str; 5] = [
        "refuse(",
        "answer(",
        "then(session, Err(",
        ".or(reply.err())",
        ".resume(reply",
    ];
    let of_machines = ["step.store(", ".save(", ".save::<", ".save_with::<"]
        .into_iter()
        .flat_map(|call| text.match_indices(call))
        .filter(|(at, _)| {
            let call = arguments(&text[*at..]);
            call.contains('|') && !REPORTS.iter().any(|report| call.contains(report))
        });
    let of_tasks = text.match_indices(".write(Batch").filter(|(at, _)| {
        let before = text[..*at].rsplit([';', '{', '}']).next().unwrap();
        let after = text[*at + arguments(&text[*at..]).len()..]
            .split([';', '{', '}'])
            .next()
            .unwrap();
        ["_ =", "drop(", "if let Err"]
            .iter()
            .any(|word| before.contains(word))
            || [".ok()", ".is_ok()", ".is_err()", ".unwrap_or"]
                .iter()
                .any(|word| after.contains(word))
    });
    of_machines
        .chain(of_tasks)
        .map(|(at, _)| text[..=at].lines().count())
        .collect()
}

#[test]
fn no_failed_write_is_ignored() {
    for wrong in [
        "step.store(w, |_, _, _| {})",
        "cx.save::<S>(c, |_, r, _| warn!(r))",
        "let _ = s.write(Batch::new()).await;",
    ] {
        assert_eq!(ignored_writes(wrong), [1], "{wrong}");
    }
    let mut faults = Vec::new();
    for (name, text) in sources()
        .into_iter()
        .filter(|(name, _)| !name.contains("test") && !name.contains("/contract/"))
    {
        let advice = "return the error to the requester, or use `persist`, which cannot fail";
        faults.extend(
            ignored_writes(&text)
                .iter()
                .map(|line| format!("{name}:{line}: {advice}")),
        );
    }
    assert_none(faults);
}

#[test]
fn every_feature_is_in_the_list() {
    let list = std::fs::read_to_string(root().join("proto/features/src/lib.rs")).unwrap();
    let listed: Vec<_> = list.split(|char: char| !char.is_alphanumeric()).collect();
    let mut faults = Vec::new();
    let mut found = 0;
    for (name, text) in sources() {
        if !name
            .strip_prefix("proto/features/src/")
            .is_some_and(|file| file.contains('/'))
            || name.ends_with("/tests.rs")
        {
            continue;
        }
        for line in text
            .lines()
            .filter_map(|line| line.strip_prefix("impl Feature for "))
        {
            let feature = line.split([' ', '<']).next().unwrap();
            found += 1;
            if !listed.contains(&feature) {
                faults.push(format!(
                    "{name}: {feature} is not in the list in proto/features/src/lib.rs"
                ));
            }
        }
    }
    assert!(found > 30, "the features are not where this test looks");
    assert_none(faults);
}
