//! The length of the documents, and the paths in `ARCHITECTURE.md`. `--nocapture` prints the figures.

use std::path::Path;

use crate::{assert_none, enclosed, root};

const ARCHITECTURE_WORDS_MAX: usize = 2_500;
/// The handwritten words of `docs/` and of the documents at the root.
const ALL_WORDS_MAX: usize = 50_000;
/// Tests write these pages from the code.
const GENERATED: [&str; 4] =
    ["docs/api-reference.md", "docs/commands.md", "docs/metrics.md", "docs/queues.md"];

/// The handwritten words of a Markdown file, or of all such files below a directory, as `wc -w` counts them.
fn words(path: &Path) -> usize {
    if GENERATED.iter().any(|page| path.ends_with(page)) {
        0
    } else if path.is_dir() {
        path.read_dir().unwrap().map(|entry| words(&entry.unwrap().path())).sum()
    } else if path.extension().is_some_and(|extension| extension == "md") {
        std::fs::read_to_string(path).unwrap().split_whitespace().count()
    } else {
        0
    }
}

#[test]
fn the_documents_are_short() {
    let paths = root().read_dir().unwrap().map(|entry| entry.unwrap().path());
    let all: usize =
        paths.filter(|path| path.is_file() || path.ends_with("docs")).map(|path| words(&path)).sum();
    let architecture = words(&root().join("ARCHITECTURE.md"));
    println!("{architecture} words in ARCHITECTURE.md, {all} handwritten words in all documents");
    assert!(architecture <= ARCHITECTURE_WORDS_MAX, "move details to the top comments of their modules");
    assert!(all <= ALL_WORDS_MAX, "{all} words: delete repetition and records of development");
}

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
    assert_none(missing.iter().map(|path| format!("ARCHITECTURE.md: {path} does not exist")).collect());
}
