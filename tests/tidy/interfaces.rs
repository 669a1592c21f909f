//! A change of a stable interface needs a line in `CHANGELOG.md`. That line has a checksum of the interface in a comment.
//!
//! The checksums cover names, types and defaults, and little prose. Other tests compare their sources with the code.

use std::collections::BTreeSet;

use crate::{assert_none, enclosed, root, sources};

/// The facts that define an interface.
type Facts = BTreeSet<String>;

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// The keys of `muster.toml` with their values, and the allowed values that its comments quote.
/// A value that is commented out counts too, because it can be the default of an optional section.
fn settings(file: &str) -> Facts {
    let (mut facts, mut header) = (Facts::new(), "");
    for line in file.lines().map(|line| line.trim_start_matches(['#', ' '])) {
        facts.extend(enclosed(line, &['"']).map(|value| format!("{header} {value}")));
        facts.extend(line.split_once("Default: ").map(|(_, default)| format!("{header} {default}")));
        for (key, value) in line.parse::<toml::Table>().unwrap_or_default() {
            header = if line.starts_with('[') { line } else { header };
            facts.insert(format!("{header} {key} {value}"));
        }
    }
    facts
}

/// The sections of a generated page, without prose. The last column of a table is prose, except for values and defaults.
fn reference(page: &str) -> Facts {
    let fact = |line: &str| match line.rsplit_once(" | ") {
        Some((cells, help)) if line.starts_with("| `") => {
            let values = help.find(". One of `").or(help.find(". Default: `"));
            let values = if help.contains("default") { Some(0) } else { values };
            Some(format!("{cells}{}", values.map_or("", |at| &help[at..])))
        }
        _ => {
            let labels = ["#", "- Scope: ", "- Request: ", "- Response ", "Value: "];
            labels.iter().any(|label| line.starts_with(label)).then(|| line.to_owned())
        }
    };
    page.split("\n#").map(|section| section.lines().filter_map(fact).collect::<String>()).collect()
}

/// The commands, and the introduction of their page, which has the common options and the exit codes.
fn commands(page: &str) -> Facts {
    reference(page).into_iter().chain(page.split("\n## ").next().map(str::to_owned)).collect()
}

/// The metrics, and the values of labels that their descriptions list.
fn metrics(page: &str) -> Facts {
    let lists = enclosed(page, &['(', ')']).filter(|text| text.contains(", "));
    reference(page).into_iter().chain(lists.map(str::to_owned)).collect()
}

/// The names of events, fields and values, for each line of a section.
fn events(page: &str, heading: &str) -> Facts {
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    section.lines().map(|line| enclosed(line, &['`']).collect()).collect()
}

/// The values of the chart with their defaults, or their schema.
fn chart_values(file: &str) -> Facts {
    Facts::from([file.lines().filter(|line| !line.trim_start().starts_with('#')).collect()])
}

/// The golden files in a directory.
fn golden(directory: &str) -> Facts {
    let paths = root().join(directory).read_dir().unwrap().map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| path.extension().is_some_and(|extension| extension == "txt"));
    files.map(|path| std::fs::read_to_string(path).unwrap()).collect()
}

/// The golden records, the names of all tables, and the versions of the schemas and of backups.
fn stored_data() -> Facts {
    let mut facts = golden("proto/features/src/tests/golden");
    for (_, text) in sources().iter().filter(|(path, _)| !path.contains("test")) {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let tables =
            code.lines().filter(|line| !line.contains("//")).filter_map(|line| line.split_once("> = \""));
        facts.extend(tables.filter_map(|(_, rest)| Some(rest.split_once("\",")?.0.to_owned())));
    }
    assert!(facts.contains("cluster-settings"), "the declarations of tables have another form");
    for path in [
        "actors/storage/src/postgres/schema.rs",
        "actors/storage/src/sqlite/schema.rs",
        "node/admin/src/backup/format.rs",
    ] {
        facts.insert(read(path).lines().find(|line| line.contains("const VERSION:")).unwrap().to_owned());
    }
    facts
}

/// FNV-1a. The hash of the standard library can change with the compiler.
fn checksum(facts: &Facts) -> u32 {
    let bytes = facts.iter().flat_map(|fact| fact.bytes().chain([0]));
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[test]
fn each_change_of_an_interface_is_in_the_changelog() {
    let (changelog, mut faults) = (read("CHANGELOG.md"), Vec::new());
    for (name, facts) in [
        ("settings", settings(&read("muster.toml"))),
        ("chart", chart_values(&(read("k8s/chart/values.yaml") + &read("k8s/chart/values.schema.json")))),
        ("commands", commands(&read("docs/commands.md"))),
        ("api", reference(&read("docs/api-reference.md"))),
        ("events", events(&read("docs/events.md"), "Events")),
        ("journal", events(&read("docs/journal.md"), "The form of a record")),
        ("metrics", metrics(&read("docs/metrics.md"))),
        ("data", stored_data()),
        ("protocol", &golden("actors/src/testing/golden") | &golden("cluster/src/wire/golden")),
    ] {
        let mark = format!("<!--{name}:{:08x}-->", checksum(&facts));
        let newest = changelog.lines().find(|line| line.contains(&format!("<!--{name}:")));
        if !newest.is_some_and(|line| line.starts_with("- ") && line.contains(&mark)) {
            faults.push(format!("CHANGELOG.md: add above the older changes: - What has changed. {mark}"));
        }
    }
    assert_none(faults);
}

#[test]
fn only_prose_can_change_without_a_line() {
    let check = |facts: fn(&str) -> Facts, text: &str, words: &str| {
        let changes = |word: &str| checksum(&facts(&text.replace(word, "9"))) != checksum(&facts(text));
        assert!(!changes("prose"), "{text}");
        words.split(' ').for_each(|word| assert!(changes(word), "{word}"));
    };
    check(settings, "[node]\n# prose\nweight = 100\n# retries = 3\n", "node weight 100 retries 3");
    check(settings, "# prose, or \"direct\". Default: 1024.\n", "direct 1024");
    check(metrics, "| `pushes` | prose (sent, delayed) (see prose) |\n", "pushes sent delayed");
    check(|page| events(page, "A"), "\n## A\n| `left` | prose | `nick` |\n## B\n`prose`", "left nick");
    check(chart_values, "core:\n  # prose\n  replicas: 3\n", "core replicas 3");
    check(commands, "# A\nexit code 64\n## init\nprose\n", "64 init");
    let page = "# A\n## init\nprose\n- Scope: read\n| `port` | integer | prose. Default: `80` |\n";
    check(reference, page, "init read port integer 80");
    check(reference, "| `limit` | integer | 50 by default |\n", "50");
}
