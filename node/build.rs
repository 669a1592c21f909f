//! Embeds the files of the web chat from the directory that `MUSTER_WEB` names (see
//! `web/README.md`). Without these files `/chat` explains how to get them.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

fn main() -> std::io::Result<()> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=MUSTER_WEB");
    let mut list = "&[\n".to_owned();
    if let Some(directory) = std::env::var_os("MUSTER_WEB").map(PathBuf::from) {
        println!("cargo:rerun-if-changed={}", directory.display());
        if directory.is_dir() {
            add(&directory, &directory, &mut list)?;
        } else if let Err(error) = create_empty(&directory) {
            println!(
                "cargo:warning=cannot create {}: {error}",
                directory.display()
            );
        }
    }
    list.push(']');
    let out = std::env::var_os("OUT_DIR")
        .map(PathBuf::from)
        .unwrap_or_default();
    std::fs::write(out.join("chat.rs"), list)
}

/// Creates the directory with an old date. Cargo repeats the build if a watched path is missing, or
/// newer than the last build.
fn create_empty(directory: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    std::fs::File::open(directory)?.set_modified(SystemTime::UNIX_EPOCH)
}

fn add(root: &Path, directory: &Path, list: &mut String) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            add(root, &path, list)?;
        } else if let Ok(name) = path.strip_prefix(root) {
            let _ = writeln!(
                list,
                "({:?}, include_bytes!({path:?}) as &[u8]),",
                name.display().to_string()
            );
        }
    }
    Ok(())
}
