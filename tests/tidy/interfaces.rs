//! Each stable interface has a snapshot in `snapshots/`, with one fact in each line. So a review
//! sees what has changed.
//!
//! The snapshots have names, types and defaults, and little prose. Other tests compare their
//! sources with the code. The golden files are the snapshots of stored records and of the
//! protocol between nodes.

use std::collections::BTreeSet;

use crate::{enclosed, root, sources};

/// The facts that define an interface.
type Facts = BTreeSet<String>;

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// The keys of `muster.toml` with their values, and the allowed values that its comments quote.
/// A value that is commented out counts too, because it can be the default of an optional section.
fn settings(file: &str) -> Facts {
    let mut facts = Facts::new();
    let mut header = "";
    for line in file.lines().map(|line| line.trim_start_matches(['#', ' '])) {
        let keys = line.parse::<toml::Table>().unwrap_or_default();
        if keys.is_empty() {
            facts.extend(enclosed(line, &['"']).map(|value| format!("{header} value {value:?}")));
        }
        facts.extend(
            line.split_once("Default: ")
                .map(|(_, default)| format!("{header} default {default}")),
        );
        for (key, value) in keys {
            if line.starts_with('[') {
                header = line;
                facts.insert(header.to_owned());
            } else {
                facts.insert(format!("{header} {key} = {value}"));
            }
        }
    }
    facts
}

/// The sections of a generated page, without prose. The last column of a table is prose, except for
/// values and defaults.
fn reference(page: &str) -> Facts {
    let fact = |line: &str| match line.rsplit_once(" | ") {
        Some((cells, help)) if line.starts_with("| `") => {
            let values = help.find(". One of `").or(help.find(". Default: `"));
            let values = if help.contains("default") {
                Some(0)
            } else {
                values
            };
            Some(format!(
                "{cells} | {}",
                values.map_or("", |at| help[at..].trim_start_matches(". "))
            ))
        }
        _ => {
            let labels = ["- Scope: ", "- Request: ", "- Response ", "Value: "];
            labels
                .iter()
                .any(|label| line.starts_with(label))
                .then(|| line.to_owned())
        }
    };

    let mut facts = Facts::new();
    for section in page.split("\n#") {
        let heading = section
            .lines()
            .next()
            .unwrap()
            .trim_start_matches(['#', ' ']);
        facts.insert(heading.to_owned());
        facts.extend(
            section
                .lines()
                .filter_map(fact)
                .map(|fact| format!("{heading}: {fact}")),
        );
    }
    facts
}

/// The commands, and the introduction of their page, which has the common options
/// and the exit codes.
fn commands(page: &str) -> Facts {
    let introduction = page.split("\n## ").next().unwrap();
    reference(page)
        .into_iter()
        .chain(introduction.lines().map(str::to_owned))
        .collect()
}

/// The metrics, and the values of labels that their descriptions list.
fn metrics(page: &str) -> Facts {
    let mut facts = reference(page);
    for line in page.lines() {
        let name = enclosed(line, &['`']).next().unwrap_or_default();
        let lists = enclosed(line, &['(', ')']).filter(|text| text.contains(", "));
        facts.extend(lists.map(|list| format!("{name}: {list}")));
    }
    facts
}

/// The names of events, fields and values, for each line of a section.
fn events(page: &str, heading: &str) -> Facts {
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with(heading))
        .unwrap();
    section
        .lines()
        .map(|line| enclosed(line, &['`']).collect::<Vec<_>>().join(" "))
        .collect()
}

/// The lines of the chart's values or of their schema. Each line follows the keys that enclose it.
fn chart_values(file: &str) -> Facts {
    let mut facts = Facts::new();
    let mut path: Vec<(usize, &str)> = Vec::new();
    for line in file.lines() {
        let text = line.trim_matches([' ', ',']).trim_end_matches(" {");
        if text.starts_with('#') || !text.contains(char::is_alphanumeric) {
            continue;
        }

        let indent = line.len() - line.trim_start().len();
        path.retain(|(outer, _)| *outer < indent);
        path.push((indent, text));
        facts.insert(
            path.iter()
                .map(|(_, text)| *text)
                .collect::<Vec<_>>()
                .join(" "),
        );
    }
    facts
}

/// The names of all tables, and the versions of the schemas and of backups.
fn stored_data() -> Facts {
    let mut facts = Facts::new();
    for (_, text) in sources().iter().filter(|(path, _)| !path.contains("test")) {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let tables = code
            .lines()
            .filter(|line| !line.contains("//"))
            .filter_map(|line| line.split_once("> = \""));
        facts.extend(
            tables.filter_map(|(_, rest)| Some(format!("table {}", rest.split_once("\",")?.0))),
        );
    }
    assert!(
        facts.contains("table cluster-settings"),
        "the declarations of tables have another form"
    );
    for path in [
        "actors/storage/src/postgres/schema.rs",
        "actors/storage/src/sqlite/schema.rs",
        "node/transfer/src/backup/format.rs",
    ] {
        let code = read(path);
        let version = code
            .lines()
            .find_map(|line| line.split_once("const VERSION:"))
            .unwrap()
            .1;
        facts.insert(format!("{path}: VERSION:{version}"));
    }
    facts
}

/// The facts that differ from the snapshot, in the form of a diff. `MUSTER_BLESS=1` first
/// rewrites the snapshot.
fn differences(name: &str, facts: &Facts) -> Vec<String> {
    let path = format!("tests/tidy/snapshots/{name}.txt");
    let current: BTreeSet<&str> = facts
        .iter()
        .map(|fact| fact.trim())
        .filter(|fact| !fact.is_empty())
        .collect();
    if std::env::var_os("MUSTER_BLESS").is_some() {
        let text: String = current.iter().flat_map(|fact| [fact, "\n"]).collect();
        std::fs::write(root().join(&path), text).unwrap();
    }

    let snapshot = read(&path);
    let recorded: BTreeSet<&str> = snapshot.lines().collect();
    let removed = recorded
        .difference(&current)
        .map(|fact| format!("{path}: - {fact}"));
    let added = current
        .difference(&recorded)
        .map(|fact| format!("{path}: + {fact}"));
    removed.chain(added).collect()
}

#[test]
fn each_interface_equals_its_snapshot() {
    let mut changes = Vec::new();
    for (name, facts) in [
        ("settings", settings(&read("muster.toml"))),
        ("chart", chart_values(&read("k8s/chart/values.yaml"))),
        (
            "chart-schema",
            chart_values(&read("k8s/chart/values.schema.json")),
        ),
        ("commands", commands(&read("docs/commands.md"))),
        ("api", reference(&read("docs/api-reference.md"))),
        ("events", events(&read("docs/events.md"), "Events")),
        (
            "journal",
            events(&read("docs/journal.md"), "The form of a record"),
        ),
        ("metrics", metrics(&read("docs/metrics.md"))),
        ("data", stored_data()),
    ] {
        changes.extend(differences(name, &facts));
    }

    let advice =
        "Describe the change in CHANGELOG.md, and run: MUSTER_BLESS=1 make t IN=tests/tidy";
    assert!(
        changes.is_empty(),
        "a stable interface has changed:\n{}\n{advice}",
        changes.join("\n")
    );
}

#[test]
fn only_prose_can_change_without_a_new_snapshot() {
    let check = |facts: fn(&str) -> Facts, text: &str, words: &str| {
        let changes = |word: &str| facts(&text.replace(word, "9")) != facts(text);
        assert!(!changes("prose"), "{text}");
        for word in words.split(' ') {
            assert!(changes(word), "{word}");
        }
    };
    check(
        settings,
        "[node]\n# prose\nweight = 100\n# retries = 3\n",
        "node weight 100 retries 3",
    );
    check(
        settings,
        "# prose, or \"direct\". Default: 1024.\n",
        "direct 1024",
    );
    check(
        metrics,
        "# A\n| `pushes` | prose (sent, delayed) (see prose) |\n",
        "pushes sent delayed",
    );
    check(
        |page| events(page, "A"),
        "\n## A\n| `left` | prose | `nick` |\n## B\n`prose`",
        "left nick",
    );
    check(
        chart_values,
        "core:\n  # prose\n  replicas: 3\n",
        "core replicas 3",
    );
    check(commands, "# A\nexit code 64\n## init\nprose\n", "64 init");
    let page = "# A\n## init\nprose\n- Scope: read\n| `port` | integer | prose. Default: `80` |\n";
    check(reference, page, "init read port integer 80");
    check(
        reference,
        "# A\n| `limit` | integer | 50 by default |\n",
        "50",
    );
}
