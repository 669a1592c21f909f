//! The order of the crates in `node`.

use crate::{ARROWS, assert_none, dependencies, manifest};

/// The crates that all subjects may import. Each imports only those before it.
const FOUNDATION: &[&str] = &[
    "node/config",
    "node/base",
    "node/certificates",
    "node/identity",
    "node/tenants/state",
    "node/files",
    "node/http",
    "node/api",
];

/// The subjects, each with the earlier ones that it imports. An edit of a subject rebuilds those
/// that name it here.
const SUBJECTS: &[(&str, &[&str])] = &[
    ("node/directory", &[]),
    ("node/rooms", &[]),
    ("node/tenants", &[]),
    ("node/certificates/acme", &["tenants"]),
    ("node/accounts", &["tenants"]),
    ("node/messages", &["accounts", "rooms", "tenants"]),
    ("node/pages", &["accounts", "messages"]),
    ("node/outbound", &["accounts", "tenants"]),
    ("node/fleet", &["accounts", "acme"]),
    (
        "node/transfer",
        &[
            "accounts", "acme", "fleet", "messages", "outbound", "tenants",
        ],
    ),
    (
        "node/diagnosis",
        &[
            "accounts",
            "acme",
            "directory",
            "fleet",
            "outbound",
            "tenants",
            "transfer",
        ],
    ),
];

/// The crates that join the subjects. Only they may import `node/dev`.
const PROGRAM: &[&str] = &["node/server", "node/cli", "node"];

/// The libraries that the crates of a node reach only through other crates.
const BACK_ENDS: &[&str] = &[
    "chitchat",
    "bincode",
    "redis",
    "rusqlite",
    "tokio-postgres",
    "ldap3",
];

fn name(directory: &str) -> String {
    let name = &manifest(directory)["package"]["name"];
    name.as_str().unwrap().to_owned()
}

fn in_order() -> Vec<&'static str> {
    let subjects = SUBJECTS.iter().map(|(directory, _)| directory);
    let all = FOUNDATION.iter().chain(subjects).chain(&["node/dev"]);
    all.chain(PROGRAM).copied().collect()
}

#[test]
fn the_crates_of_a_node_import_only_earlier_ones() {
    let directories = in_order();
    let names = Vec::from_iter(directories.iter().map(|directory| name(directory)));

    let mut faults = Vec::new();
    for (position, directory) in directories.iter().enumerate() {
        // `node/dev` fills the LDAP server that it starts.
        let is_back_end = |it: &str| *directory != "node/dev" && BACK_ENDS.contains(&it);
        let is_refused = |it: &String| names[position..].contains(it) || is_back_end(it);
        let refused = dependencies(directory).into_iter().filter(is_refused);
        faults.extend(refused.map(|it| format!("{directory} must not import {it}")));
    }
    assert_none(faults);
}

#[test]
fn each_subject_imports_the_subjects_that_it_declares() {
    let subjects = Vec::from_iter(SUBJECTS.iter().map(|(directory, _)| name(directory)));

    for (directory, declared) in SUBJECTS {
        let mut imported = dependencies(directory);
        imported.retain(|it| subjects.contains(it));
        imported.sort();

        let declared = Vec::from_iter(declared.iter().map(|it| format!("muster-{it}")));
        assert_eq!(imported, declared, "{directory}");
    }
}

#[test]
fn each_crate_of_a_node_has_its_place() {
    let workspace = manifest("");
    let members = workspace["workspace"]["members"].as_array().unwrap();
    let has_place = |it: &str| in_order().contains(&it) || ARROWS.iter().any(|row| row.0 == it);

    let members = members.iter().map(|member| member.as_str().unwrap());
    let missing = members.filter(|it| it.starts_with("node") && !has_place(it));
    assert_none(Vec::from_iter(
        missing.map(|it| format!("add {it} to tests/tidy/subjects.rs")),
    ));
}
