//! Finds the data of a server in a directory. Files are recognised by their content.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::input::{self, NOT_REGULAR, NotRegular};
use crate::{Damage, Error, ejabberd, prosody, sql, uploads, xep0227};

/// The number of levels that data can be below the given directory, as in an unpacked
/// `var/lib/prosody`.
const DEPTH_MAX: usize = 4;
/// The bytes of a file that show its format.
const HEAD_BYTES: u64 = 8192;

const PACKED: &str =
    "It is compressed or packed. Unpack it first, for example with `tar -xf` or `gunzip`.";
/// The first bytes of files that need another step first, and that step.
const ADVICE: [(&[u8], &str); 8] = [
    (b"\x1f\x8b", PACKED),
    (b"BZh", PACKED),
    (b"\xfd7zXZ", PACKED),
    (b"\x28\xb5\x2f\xfd", PACKED),
    (b"PK\x03\x04", PACKED),
    (
        b"PGDMP",
        "It is in the custom format of pg_dump. Convert it with `pg_restore -f dump.sql FILE`.",
    ),
    (
        b"\x01\x02\x03\x04",
        "It is a binary file of Mnesia. Make a text dump with `ejabberdctl dump FILE`.",
    ),
    (
        b"return {",
        "It is one file of Prosody. Name the whole data directory, usually /var/lib/prosody.",
    ),
];

/// The kind of source that a path contains.
#[derive(Default)]
pub struct Findings {
    /// The directories of Prosody's hosts.
    pub hosts: Vec<PathBuf>,
    /// SQLite files and dumps. The flag is set for SQLite.
    pub databases: Vec<(PathBuf, bool)>,
    pub mnesia: Vec<PathBuf>,
    /// Files of XEP-0227. The flag is set for a part, which another file should include.
    pub exports: Vec<(bool, PathBuf)>,
    pub uploads: Vec<PathBuf>,
    /// Everything else, each with the reason why it is not read.
    pub others: Vec<(PathBuf, Unread)>,
}

impl Findings {
    /// Examines a canonical path.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn of(path: &Path) -> Result<Self, Error> {
        let mut findings = Self::default();
        if !path.is_dir() {
            findings.file(path.to_owned());
            let beside = uploads::DIRECTORIES
                .iter()
                .filter_map(|name| input::below(path.parent()?, Path::new(name)));
            findings
                .uploads
                .extend(beside.filter(|directory| directory.is_dir()));
        } else if prosody::files::is_host(path) {
            findings.hosts.push(path.to_owned());
        } else {
            findings
                .directory(path, 0)
                .map_err(|error| Error::unreadable(path, &error))?;
        }
        // A part that is included must not be read before the file that includes it.
        findings.exports.sort();
        Ok(findings)
    }

    fn directory(&mut self, directory: &Path, depth: usize) -> io::Result<()> {
        let entries = input::list(directory)?;
        let is_host = |name| prosody::files::is_host(&directory.join(name));
        let has_hosts = entries
            .iter()
            .any(|(name, kind)| kind.is_dir() && is_host(name));
        for (name, kind) in &entries {
            let path = directory.join(name);
            let text = name.to_string_lossy();
            if kind.is_symlink() {
                self.others.push((path, Unread::Link));
            } else if !kind.is_dir() {
                if !["-wal", "-shm", "-journal", ".pid", ".sock"]
                    .iter()
                    .any(|suffix| text.ends_with(suffix))
                {
                    self.file(path);
                }
            } else if uploads::DIRECTORIES.contains(&&*text) && !is_host(name) {
                self.uploads.push(path);
            } else if text.contains("%2e") || has_hosts && (text == "_global" || is_host(name)) {
                self.hosts.push(path);
            } else if depth >= DEPTH_MAX || has_hosts {
                self.others.push((
                    path,
                    Unread::Other("It has no data that belongs to the source."),
                ));
            } else if let Err(error) = self.directory(&path, depth + 1) {
                self.others.push((path, Unread::Directory(error)));
            }
        }
        Ok(())
    }

    fn file(&mut self, path: PathBuf) {
        let read = input::open(&path).and_then(|file| muster_text::bytes(file.take(HEAD_BYTES)));
        let head = match read {
            Ok(ref head) => &head[..],
            Err(error) if error.get_ref().is_some_and(|it| it.is::<NotRegular>()) => {
                return self.others.push((path, Unread::Other(NOT_REGULAR)));
            }
            Err(error) => return self.others.push((path, Unread::File(error))),
        };
        let is_sqlite = head.starts_with(b"SQLite format 3\0");
        let advice = ADVICE
            .iter()
            .find(|it| head.starts_with(it.0))
            .map(|it| it.1);
        if let Some(advice) = advice.or((head.get(257..262) == Some(b"ustar")).then_some(PACKED)) {
            self.others.push((path, Unread::Other(advice)));
        } else if let Some(root) = xep0227::root(head) {
            self.exports.push((root != "server-data", path));
        } else if ejabberd::mnesia::is_dump(head) {
            self.mnesia.push(path);
        } else if is_sqlite || sql::is_dump(head) || path.extension().is_some_and(|it| it == "sql")
        {
            self.databases.push((path, is_sqlite));
        } else if crate::settings::is_configuration(&path.to_string_lossy()) {
            let advice = "It has no data. `muster import FILE --dry-run` prints the settings that are equivalent to ejabberd's.";
            self.others.push((path, Unread::Other(advice)));
        } else {
            self.others.push((path, Unread::UnknownFormat));
        }
    }
}

/// Why a file or a directory is not read.
pub enum Unread {
    /// The file has no known format.
    UnknownFormat,
    /// The file cannot be opened or read.
    File(io::Error),
    /// The directory cannot be listed.
    Directory(io::Error),
    /// The path is a symbolic link, which can stand for a host or for an export.
    Link,
    /// Another reason, as a text for the operator.
    Other(&'static str),
}

impl Unread {
    /// A path that the operating system cannot read could hold anything, and so could a symbolic
    /// link. Other paths are not part of the source.
    pub fn damage(&self) -> Damage {
        match self {
            Self::File(error) | Self::Directory(error) if error.raw_os_error().is_some() => {
                Damage::Unknown
            }
            Self::Link => Damage::UnknownOwner,
            Self::File(_) | Self::Directory(_) | Self::UnknownFormat | Self::Other(_) => {
                Damage::None
            }
        }
    }
}

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownFormat => f.write_str("Its format is unknown."),
            Self::File(error) => write!(f, "{error}."),
            Self::Directory(error) => write!(f, "{error}"),
            Self::Link => f.write_str(NOT_REGULAR),
            Self::Other(text) => f.write_str(text),
        }
    }
}
