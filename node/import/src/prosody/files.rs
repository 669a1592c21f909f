//! Reads Prosody's data directory: `HOST/STORE/NAME.dat` and `.list`, or `HOST/STORE.dat`
//! for the host itself.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::lua::{self, Value};
use super::sql::Stores;
use super::{Entry, List, TRANSIENT, document_damage, document_reader};
use crate::account::filled;
use crate::collector::Collector;
use crate::input::{self, Cursor, NOT_REGULAR, Parsed, TOO_LARGE, Window};
use crate::model::Address;
use crate::{Damage, Error, stanzas};

/// Whether a directory has the stores of one host.
pub fn is_host(directory: &Path) -> bool {
    let has_data = |directory: &Path| {
        let entries = fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .take(50);
        entries.map(|it| it.path()).any(|path| {
            path.extension()
                .is_some_and(|it| it == "dat" || it == "list")
        })
    };
    let stores = [
        "accounts",
        "roster",
        "archive",
        "pep",
        "vcard",
        "config",
        "muc_log",
        "pubsub_nodes",
    ];
    stores
        .iter()
        .filter_map(|store| input::below(directory, Path::new(store)))
        .any(|store| has_data(&store))
        || input::below(directory, Path::new("uploads.list")).is_some()
}

fn decode(name: &OsStr) -> String {
    percent_encoding::percent_decode(name.as_bytes())
        .decode_utf8_lossy()
        .into_owned()
}

/// A result of the walk through the data directory.
enum Found<'a> {
    /// The owner, the store and the file.
    File(&'a Address, &'a str, &'a Path),
    Unreadable(Damage, &'a Path, &'static str),
}

/// Visits the files of a host.
fn walk(host: &Path, visit: &mut dyn FnMut(Found<'_>) -> Result<(), Error>) -> Result<(), Error> {
    let domain = decode(host.file_name().unwrap_or_default());
    let mut directories = vec![(host.to_owned(), None::<String>)];
    while let Some((directory, store)) = directories.pop() {
        let entries = match input::list(&directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(Error::unreadable(&directory, &error)),
        };
        for (name, kind) in entries {
            let path = directory.join(&name);
            let stem = decode(path.file_stem().unwrap_or_default());
            match &store {
                Some(store) if kind.is_file() => {
                    visit(Found::File(&Address::new(stem, &domain), store, &path))?
                }
                None if kind.is_file() => {
                    visit(Found::File(&Address::new("", &domain), &stem, &path))?
                }
                None if kind.is_dir() && TRANSIENT.iter().any(|store| name == *store) => {}
                None if kind.is_dir() => directories.push((path, Some(decode(&name)))),
                Some(_) => {
                    let reason = if kind.is_dir() {
                        "A store has no directories."
                    } else {
                        NOT_REGULAR
                    };
                    let damage = Damage::of(Address::new(stem, &domain));
                    visit(Found::Unreadable(damage, &path, reason))?
                }
                // A symbolic link can stand for a whole store.
                None => {
                    let is_transient = TRANSIENT.contains(&stem.as_str());
                    let damage = if is_transient {
                        Damage::None
                    } else {
                        Damage::UnknownOwner
                    };
                    visit(Found::Unreadable(damage, &path, NOT_REGULAR))?
                }
            }
        }
    }
    Ok(())
}

/// Reads the directories of these hosts, except for the stores that an SQL database has replaced.
///
/// # Errors
/// The source cannot be read, or a temporary file cannot be written.
pub fn read(
    hosts: &[PathBuf],
    in_sql: &Stores,
    roots: &[PathBuf],
    out: &mut Collector<'_>,
) -> Result<(), Error> {
    for host in hosts {
        walk(host, &mut |found| {
            out.progress.total += if let Found::File(.., path) = found {
                input::size(path)
            } else {
                0
            };
            Ok(())
        })?;
    }
    let mut replaced = std::collections::BTreeSet::new();
    for host in hosts {
        walk(host, &mut |found| {
            let (owner, store, path) = match found {
                Found::File(owner, store, path) => (owner, store, path),
                Found::Unreadable(damage, path, reason) => {
                    out.skip(damage, "file", path.display(), reason);
                    return Ok(());
                }
            };
            let extension = path.extension().unwrap_or_default().as_bytes();
            match (extension, document_reader(store), List::of(store)) {
                // An index of a list, or a write in progress.
                _ if extension == b"lidx"
                    || extension.ends_with(b"~")
                    || TRANSIENT.contains(&store) => {}
                _ if in_sql.replaces(&owner.domain, store) => _ = replaced.insert(host),
                (b"dat", Some((what, reader)), _) => {
                    let opened = Window::open(path);
                    let damage = match &opened {
                        Ok(_) => document_damage(store, owner),
                        Err(error) => damage_of_unopened(document_damage(store, owner), error),
                    };
                    let result = opened
                        .map_err(|error| error.to_string())
                        .and_then(|window| {
                            let text =
                                window.shows_all().then(|| window.view()).ok_or(TOO_LARGE)?;
                            let document = lua::document(text)?;
                            document
                                .is_table()
                                .then_some(())
                                .ok_or("It is not a table.")?;
                            Ok(reader(owner, &document, out)?)
                        });
                    if let Err(reason) = result {
                        out.skip(
                            damage,
                            format_args!("{what} of {owner}"),
                            path.display(),
                            reason,
                        );
                    }
                }
                (b"list", _, Some(list)) => return read_list(list, owner, path, roots, out),
                // The files of `mod_http_upload` are found in their directory.
                (b"list", ..) if store == "http_upload" => {}
                (b"dat" | b"list", ..) => super::unknown_store(store, &owner.domain, out),
                _ => out.skip(
                    Damage::None,
                    "file",
                    path.display(),
                    "Its name ends neither with .dat nor with .list.",
                ),
            }
            out.advance(input::size(path))
        })?;
    }
    for host in replaced {
        out.skip(
            Damage::None,
            "older files",
            host.display(),
            "The SQL database beside them has these stores too, and is read instead.",
        );
    }
    Ok(())
}

/// The damage of a file that cannot be opened. If the operating system refuses a file of a whole
/// host or service, the source counts as damaged.
fn damage_of_unopened(damage: Damage, error: &io::Error) -> Damage {
    match damage {
        Damage::Of(owner) if !owner.contains('@') && error.raw_os_error().is_some() => {
            Damage::Unknown
        }
        damage => damage,
    }
}

fn read_list(
    list: List<'_>,
    owner: &Address,
    path: &Path,
    roots: &[PathBuf],
    out: &mut Collector<'_>,
) -> Result<(), Error> {
    let mut window = match Window::open(path) {
        Ok(window) => window,
        Err(error) => {
            out.skip(
                damage_of_unopened(list.damage(owner), &error),
                format_args!("every {}", list.describe(owner)),
                path.display(),
                error,
            );
            return Ok(());
        }
    };
    // A string cannot contain a line end, so this text always begins an entry, even after
    // an incomplete write.
    const START: &[u8] = b"item({\n";
    while !window.view().is_empty() {
        let before = window.offset;
        let mut input = Cursor(window.view());
        let parsed = lua::item(&mut input);
        let length = parsed.is_ok().then(|| window.view().len() - input.0.len());
        if parsed.is_err() {
            window.count_failure(&input);
        }
        let is_cut = parsed.is_err() && input.0.is_empty() && !window.shows_all();
        let result = parsed
            .and_then(|value| value.map_or(Ok(()), |it| list.read(owner, entry(&it)?, roots, out)));
        if let Err(reason) = result {
            let blank = Cursor(window.view()).take_while(|byte| byte == b'\n').len() as u64;
            let reason = if is_cut { TOO_LARGE } else { reason };
            out.skip(
                list.damage(owner),
                list.describe(owner),
                format_args!("{}:{}", path.display(), window.line + blank),
                reason,
            );
        }
        let moved = match length {
            Some(length) => window.advance(length),
            None => {
                let blank = window.view().len() - window.view().trim_ascii_start().len();
                window
                    .advance(blank + 1)
                    .and_then(|()| next_entry(&mut window, START))
            }
        };
        moved.map_err(|error| Error::unreadable(path, &error))?;
        // Any number of entries can have followed.
        if length.is_none() && window.view().is_empty() {
            out.skip(
                Damage::Unknown,
                "rest of the file",
                path.display(),
                "The file ends within an entry.",
            );
        }
        out.advance(window.offset - before)?;
    }
    Ok(())
}

/// Moves to the next entry, which begins a line or has Prosody's layout.
fn next_entry(window: &mut Window, start: &[u8]) -> io::Result<()> {
    loop {
        let end = window.until(b"item(").map_or(0, |before| before.len());
        let begins_line = end > 0 && window.view()[end - 1] == b'\n';
        window.advance(end.max(1))?;
        window.seek(b"item(")?;
        if window.view().is_empty() || window.view().starts_with(start) || begins_line {
            return Ok(());
        }
    }
}

fn entry(value: &Value<'_>) -> Parsed<Entry> {
    let stamp = || stanzas::timestamp(value.get("attr").get("stamp").text()?);
    Ok(Entry {
        key: filled(value.get("key").text()),
        time: value
            .get("when")
            .number()
            .and_then(stanzas::seconds)
            .or_else(stamp),
        with: filled(value.get("with").text()),
        xml: value.to_xml(true)?,
        order: 0,
    })
}
