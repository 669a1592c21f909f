//! The workflows run the long tests, and all development builds share their dependencies.

use std::collections::BTreeSet;
use std::process::Command;

use crate::{assert_none, root};

/// The long tests without a job, and the reason.
const NOT_HOSTED: &[(&str, &str)] = &[
    ("kubernetes", "it needs the operator's cluster"),
    ("pictures", "it is no test"),
    ("store", "it needs the operator's database"),
];

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn a_workflow_has_a_job_for_each_long_test_that_fits_a_hosted_runner() {
    let tests = read("tests/long.mk");
    let ci = read(".github/workflows/ci.yml");
    let nightly = read(".github/workflows/nightly.yml");
    let listed = nightly
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- "));
    let called = ci.split(" T=").skip(1).chain(nightly.split(" T=").skip(1));
    let jobs: BTreeSet<_> = listed
        .chain(called)
        .filter_map(|rest| rest.split_whitespace().next())
        .collect();
    let names = tests
        .lines()
        .filter_map(|line| line.strip_prefix(".PHONY: long-"));
    let missing = names
        .filter(|name| !jobs.contains(name) && !NOT_HOSTED.iter().any(|(test, _)| name == test));
    assert_none(
        missing
            .map(|name| format!("nightly.yml has no job for the long test {name}"))
            .collect(),
    );
}

/// The crates that these arguments of cargo select, each with its features.
fn crates_with_features(selection: &str) -> BTreeSet<String> {
    let arguments = "tree --locked --no-default-features --prefix none --format {p}[{f}]";
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo
        .args(arguments.split(' '))
        .args(selection.split(' '))
        .current_dir(root())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(|line| line.replace(" (*)", ""))
        .collect()
}

#[test]
fn the_tests_of_one_crate_use_the_dependencies_of_the_whole_workspace() {
    // The short tests must not compile jemalloc.
    let all = crates_with_features("--workspace --exclude muster-allocator");
    let pinned = crates_with_features("-pmuster-dependencies");
    let missing = all
        .difference(&pinned)
        .filter(|line| !line.is_empty() && !line.starts_with("muster"));
    assert_none(
        missing
            .map(|line| format!("tests/dependencies/Cargo.toml does not enable {line}"))
            .collect(),
    );
}
