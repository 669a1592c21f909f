//! The reference of all settings. `muster.toml` at the root has its texts, and a test compares that
//! file with the code.

use std::fmt::Write;
use std::sync::LazyLock;

use super::FILE_SUFFIX;
use super::cluster_keys::{Definition, is_of_cluster};

/// A header or a key of the file, which can be commented out.
struct Item {
    /// The name of its table, such as `domain.accounts.ldap`.
    table: &'static str,
    line: &'static str,
    is_commented: bool,
    /// The comment above it.
    text: String,
}

static ITEMS: LazyLock<Vec<Item>> = LazyLock::new(|| {
    let mut items = Vec::<Item>::new();
    let mut table = "";
    let mut comment = Vec::new();
    for written in include_str!("../../../muster.toml").lines() {
        let line = written.trim_start_matches('#').trim();
        if line.is_empty() {
            comment.clear();
        } else if line.parse::<toml::Table>().is_err() {
            comment.push(line);
        } else {
            table = if line.starts_with('[') {
                line.trim_matches(['[', ']'])
            } else {
                table
            };
            // Adjacent keys share a comment.
            let previous = items
                .last()
                .filter(|_| comment.is_empty() && !line.starts_with('['));
            let text = previous.map_or_else(|| comment.join(" "), |item| item.text.clone());
            items.push(Item {
                table,
                line,
                is_commented: written.starts_with('#'),
                text,
            });
            comment.clear();
        }
    }
    items
});

impl Item {
    /// For example `domain.accounts.ldap.urls`. `None`: it is a header.
    fn key(&self) -> Option<String> {
        self.line
            .split_once(" = ")
            .map(|(key, _)| format!("{}.{key}", self.table))
    }
}

/// The description of a key of the cluster, or of the table that contains it.
pub fn description(definition: &Definition) -> &'static str {
    let wanted = format!("{}.{}.", definition.section, definition.field);
    let fits = |key: String| wanted.starts_with(&format!("{}.", key.trim_end_matches(FILE_SUFFIX)));
    let mut items = ITEMS
        .iter()
        .filter(|item| item.table.starts_with(&definition.section));
    items
        .find(|item| item.key().is_some_and(fits))
        .map_or("", |item| &item.text)
}

/// The page of the manual.
pub fn markdown() -> String {
    let mut page =
        "# Settings\n\nA key of the **cluster** changes with `muster config set`, without a restart. \
        A key of a **node** is in that node's file. [Configuration](docs/configuration.md) explains both.\n\n\
        Each value below is the default, unless it is marked as an example.\n"
            .to_owned();
    let mut tables = Vec::new();
    let mut is_repeated = false;
    for item in ITEMS.iter() {
        let line = item.line;
        let text = item.text.replace('<', "\\<").replace('*', "\\*");
        let Some(key) = item.key() else {
            is_repeated = tables.contains(&line);
            tables.push(line);
            let title = if is_repeated {
                format!("Another `{line}`.")
            } else {
                format!("## `{line}`\n\n")
            };
            _ = write!(page, "\n{title} {text}\n\n");
            continue;
        };
        let steps: Vec<_> = key.split('.').collect();
        let owner = if is_of_cluster(steps[0], steps[1]) {
            "cluster"
        } else {
            "node"
        };
        let example = if item.is_commented || key == "domain.name" {
            ", example"
        } else {
            ""
        };
        let notes = if is_repeated {
            String::new()
        } else {
            format!(" ({owner}{example})\\\n  {text}")
        };
        _ = writeln!(page, "- `{line}`{notes}");
    }
    page
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_key_has_a_description_and_an_owner() {
        for definition in crate::cluster_keys::definitions() {
            assert!(
                !super::description(definition).is_empty(),
                "{}",
                definition.key("NAME")
            );
        }
        let page = super::markdown();
        assert!(
            page.contains("`weight = 100` (node)") && page.contains("`dns = false` (cluster)"),
            "{page}"
        );
    }
}
