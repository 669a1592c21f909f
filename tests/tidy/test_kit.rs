//! Tests take launchers, clients, waiting and free ports from `node/dev` and `tests/kit`, and
//! define none of their own.
//!
//! Four tools have other jobs. The shared proxy only delays and holds bytes, and the shared client
//! panics at an error.
//! - The proxy of `cluster/tests` loses bytes within a connection.
//! - The proxy of `tests/src/stage` closes connections, so a scene waits for no timeout.
//! - The testbed's `LinkProxy` identifies the dialling process, limits the throughput, and closes
//!   its port with its node.
//! - The testbed's `BlockingClient` returns errors, because a chaos run repeats or
//!   reports a failed login.

use crate::{assert_none, root, sources};

/// A text, the beginning of the paths that are checked, and the only file that
/// may contain the text.
const TOOLS: &[(&str, &str, &str)] = &[
    ("\"initdb", "", "node/dev/src/postgres.rs"),
    ("new(\"redis-server\")", "", "node/dev/src/redis.rs"),
    ("sbin/slapd", "", "node/dev/src/slapd.rs"),
    ("fn free_port()", "", "tests/kit/src/lib.rs"),
    ("fn eventually", "", "tests/kit/src/lib.rs"),
    (
        "struct Client",
        "node/tests/",
        "tests/kit/src/client/mod.rs",
    ),
    ("struct Peer", "node/tests/", "tests/kit/src/client/mod.rs"),
    ("\ndef until(", "", "tests/kit/kit.py"),
    ("\nasync def until", "", "tests/kit/kit.py"),
    ("def free_port", "", "tests/kit/kit.py"),
    ("'initdb", "", "tests/kit/kit.py"),
];

/// The Python files in the directories of `tests`: path and text.
fn scripts() -> impl Iterator<Item = (String, String)> {
    let entries = |path| {
        std::fs::read_dir(path)
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path())
    };
    let files = entries(root().join("tests")).flat_map(entries);
    files
        .filter(|path| path.extension().is_some_and(|it| it == "py") && !path.is_symlink())
        .map(|path| {
            (
                path.strip_prefix(root()).unwrap().display().to_string(),
                std::fs::read_to_string(path).unwrap(),
            )
        })
}

#[test]
fn tests_share_their_tools() {
    let mut faults = Vec::new();
    for (name, text) in sources()
        .into_iter()
        .chain(scripts())
        .filter(|it| !it.0.starts_with("tests/tidy/"))
    {
        for (word, scope, home) in TOOLS {
            if text.contains(word) && name.starts_with(scope) && name != *home {
                faults.push(format!("{name}: {word:?}: use {home}"));
            }
        }
    }
    assert_none(faults);
}
