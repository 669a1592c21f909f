//! The two layouts of the tables. Each statement is written once, as a template for both.

/// The layout of a database. It is chosen when the tables are created, and never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Version 1, which earlier builds have created. Records have no slot, and `entries` has all logs.
    Plain,
    /// Version 2. Each primary key begins with the slot, and archives have their own table with partitions.
    Partitioned,
}

impl Layout {
    /// The layout of tables with this version.
    pub(super) fn of(version: i64) -> Self {
        if version < 2 { Self::Plain } else { Self::Partitioned }
    }

    /// Fills in a template. `{new}` is text for version 2 only. `{new|old}` also has the text for version 1.
    pub(super) fn render(self, template: &str) -> String {
        let mut parts = template.split('{');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (choice, rest) = part.split_once('}').expect("each brace of a template is closed");
            let (new, old) = choice.split_once('|').unwrap_or((choice, ""));
            text.extend([if self == Self::Partitioned { new } else { old }, rest]);
        }
        text
    }
}
