//! Embeds the files of the web chat from the directory that `MUSTER_WEB` names (see `web/README.md`). Without that variable `/chat`
//! explains how to get them.

use std::fmt::Write;
use std::path::{Path, PathBuf};

fn main() -> std::io::Result<()> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=MUSTER_WEB");
    let mut list = "&[\n".to_owned();
    if let Some(directory) =
        std::env::var_os("MUSTER_WEB").map(PathBuf::from).filter(|directory| directory.is_dir())
    {
        println!("cargo:rerun-if-changed={}", directory.display());
        add(&directory, &directory, &mut list)?;
    }
    list.push(']');
    let out = std::env::var_os("OUT_DIR").map(PathBuf::from).unwrap_or_default();
    std::fs::write(out.join("chat.rs"), list)
}

fn add(root: &Path, directory: &Path, list: &mut String) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            add(root, &path, list)?;
        } else if let Ok(name) = path.strip_prefix(root) {
            let _ = writeln!(list, "({:?}, include_bytes!({path:?}) as &[u8]),", name.display().to_string());
        }
    }
    Ok(())
}
