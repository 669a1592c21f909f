//! The paths that `ARCHITECTURE.md` names exist.

use crate::{assert_none, enclosed, root};

/// The paths in code spans that do not exist. Each path begins at the root of the repository.
fn missing_paths(markdown: &str) -> Vec<&str> {
    let spans = enclosed(markdown, &['`']).filter(|span| !span.contains(char::is_whitespace));
    let paths = spans.filter(|span| span.contains(['/', '.']));
    paths.filter(|path| !root().join(path).exists()).collect()
}

#[test]
fn the_paths_of_the_architecture_exist() {
    let sample = "`Step` and/or `proto/src/`\n```text\na/b\n```\n`proto/gone/`, `gone.rs`";
    assert_eq!(missing_paths(sample), ["proto/gone/", "gone.rs"]);
    let text = std::fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let missing = missing_paths(&text);
    assert_none(
        missing
            .iter()
            .map(|path| format!("ARCHITECTURE.md: {path} does not exist"))
            .collect(),
    );
}
