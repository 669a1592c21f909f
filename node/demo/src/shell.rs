//! Commands that this program shows for a person to copy into a shell.

use std::path::{Path, PathBuf};

pub use muster_shell::quote;

/// The path of this program.
pub fn program() -> PathBuf {
    let path = std::env::current_exe().unwrap_or_else(|_| "muster".into());
    // The kernel appends this suffix if a newer build has replaced the file.
    match path.to_string_lossy().strip_suffix(" (deleted)") {
        Some(path) => path.into(),
        None => path,
    }
}

/// The command that starts the node of a configuration file.
pub fn serve(config: &Path) -> String {
    format!("{} serve --config {}", quote(&program()), quote(config))
}
