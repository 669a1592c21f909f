//! Commands that this program shows for a person to copy into a shell.

use std::path::{Path, PathBuf};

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

/// Quotes a path for a shell.
pub fn quote(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/._-+=:,@%".contains(&byte));
    if is_plain {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_one_word() {
        assert_eq!(quote(Path::new("/srv/muster/up")), "/srv/muster/up");
        assert_eq!(
            quote(Path::new("/home/o'neil/my up")),
            r"'/home/o'\''neil/my up'"
        );
    }
}
