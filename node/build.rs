//! Embeds the files of the web chat (see `web/README.md`). With the feature `chat` this script
//! fetches them, and otherwise `MUSTER_WEB` names their directory. Without these files `/chat`
//! explains how to get them.

use std::env::var_os;
use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=MUSTER_WEB");
    let out = var_os("OUT_DIR").map(PathBuf::from).unwrap_or_default();

    let mut list = "&[\n".to_owned();
    if cfg!(feature = "chat") {
        let directory = fetch(&out)?;
        add(&directory, &directory, &mut list)?;
    } else if let Some(directory) = var_os("MUSTER_WEB").map(PathBuf::from) {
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

    Ok(std::fs::write(out.join("chat.rs"), list)?)
}

/// Runs the script of `make web`, and returns the directory with the files of the chat. Cargo
/// installs only programs, so `MUSTER_OMEMO` names the place for the library for OMEMO.
fn fetch(out: &Path) -> Result<PathBuf, Box<dyn Error>> {
    println!("cargo:rerun-if-changed=web");
    println!("cargo:rerun-if-env-changed=MUSTER_OMEMO");
    let omemo = var_os("MUSTER_OMEMO").map_or_else(|| out.join("omemo"), PathBuf::from);
    if omemo.is_relative() {
        return Err("MUSTER_OMEMO must be an absolute path".into());
    }

    let status = Command::new("web/build").args([out, &omemo]).status()?;
    if !status.success() {
        return Err("the web chat could not be built".into());
    }
    Ok(out.join("chat"))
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
