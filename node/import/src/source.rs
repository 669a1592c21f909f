//! Decides which reader reads what.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::collector::Collector;
use crate::detect::{Findings, Unread};
use crate::sql::{self, Checkpoints, Database, Schema, Scope};
use crate::{Damage, Error, Options, Progress, Records, ejabberd, prosody, uploads, xep0227};

const FORMATS: &str = "Muster reads Prosody's data directory, ejabberd's text dump of Mnesia, XEP-0227, \
                       and the SQL of both servers as an SQLite file, a dump or a URL.";

#[derive(Clone, Copy, PartialEq)]
enum Format {
    Prosody,
    EjabberdSql,
    Mnesia,
    Export,
}

/// A source whose format is known. It displays as format and location, without a password.
pub struct Source {
    format: Format,
    location: String,
    findings: Findings,
    /// Each database, with the domain of its rows if they name none.
    databases: Vec<(Database, String)>,
    options: Options,
}

impl Source {
    /// Recognises a directory, a file, or the URL of a database.
    ///
    /// # Errors
    /// The location cannot be opened, has no known format, or has the data of several servers.
    pub fn open(location: &str, options: &Options) -> Result<Self, Error> {
        let canonical = |path: &Path| {
            path.canonicalize()
                .map_err(|error| Error::unreadable(path, &error))
        };
        let options = Options {
            uploads: options.uploads.as_deref().map(canonical).transpose()?,
            ..options.clone()
        };
        let (location, mut findings, opened) = if sql::is_url(location) {
            let database = Database::connect(location)?;
            (
                database.location.clone(),
                Findings::default(),
                vec![database],
            )
        } else {
            let findings = Findings::of(&canonical(Path::new(location))?)?;
            let opened = findings
                .databases
                .iter()
                .map(|(path, is_sqlite)| Database::open(path, *is_sqlite));
            let opened = opened.collect::<Result<_, _>>()?;
            (location.to_owned(), findings, opened)
        };
        let mut schemas = Vec::new();
        for mut database in opened {
            match database.survey()? {
                Some(schema) => schemas.push((database, schema)),
                None => findings.others.push((
                    database.location.into(),
                    Unread::Other("It has no rows of Prosody or ejabberd."),
                )),
            }
        }
        let format = format(&location, &findings, &schemas)?;
        Ok(Self {
            format,
            location,
            findings,
            databases: with_domains(schemas, &options)?,
            options,
        })
    }

    /// Reads the whole source and calls `progress` from time to time.
    ///
    /// # Errors
    /// The source or a temporary file fails as a whole. A bad record becomes a
    /// [`crate::Skipped`] instead.
    pub fn read(self, progress: &mut dyn FnMut(Progress)) -> Result<Records, Error> {
        self.read_scope(&Scope::Since(Checkpoints::new()), progress)
    }

    /// The name of the format, and then the names of the formats that have the same data.
    pub fn formats(&self) -> Vec<String> {
        let storage = self.databases.first().map_or("files", |it| it.0.storage);
        let server = match self.format {
            Format::Prosody => "Prosody",
            Format::EjabberdSql => "ejabberd",
            Format::Mnesia => return vec!["ejabberd's Mnesia dump".into()],
            Format::Export => return vec!["an XEP-0227 export".into()],
        };
        let has_equals = sql::SERVER_STORAGES.contains(&storage);
        let equals = sql::SERVER_STORAGES.into_iter();
        let equals = equals.filter(|other| has_equals && *other != storage);
        let name = |storage| format!("{server}'s {storage}");
        [storage].into_iter().chain(equals).map(name).collect()
    }

    /// As [`Self::read`], for a part of the source.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_scope(
        self,
        scope: &Scope,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Records, Error> {
        let has_only_archives = !matches!(scope, Scope::Since(_));
        let Self {
            format,
            location,
            findings,
            databases,
            options,
        } = self;
        let directory = options
            .temporary_directory
            .or_else(|| std::env::var_os("TMPDIR").map(PathBuf::from));
        let directory = directory.unwrap_or_else(|| "/var/tmp".into());
        let temporary = |error| Error::temporary(&directory, &error);
        let mut out = Collector::new(&directory, progress);
        out.progress.total = databases.iter().map(|(database, _)| database.bytes()).sum();
        let mut uploads = options
            .uploads
            .clone()
            .map_or(findings.uploads, |directory| vec![directory]);
        let mut unread = findings.others;
        match format {
            Format::Prosody => {
                let data = findings
                    .hosts
                    .iter()
                    .chain(findings.databases.iter().map(|it| &it.0));
                let mut roots: Vec<_> = options.uploads.iter().cloned().collect();
                roots.extend(data.filter_map(|path| path.parent().map(Path::to_owned)));
                roots.dedup();
                let mut stores = prosody::sql::Stores::default();
                for (database, _) in databases {
                    let mut reader = prosody::sql::Reader::new(&directory, &mut stores, &roots);
                    database.read(
                        &prosody::sql::TABLES,
                        "",
                        scope,
                        &mut out,
                        &mut |row, out| reader.row(row, out),
                    )?;
                    reader.finish(&mut out).map_err(temporary)?;
                }
                if has_only_archives {
                    return out.finish();
                }
                for unread in out.coverage.excerpts.values().flatten() {
                    if let (Some(host), Some(store)) = (unread.get("host"), unread.get("store")) {
                        stores.add(host, store);
                    }
                }
                prosody::files::read(&findings.hosts, &stores, &roots, &mut out)?;
                // Only `mod_http_upload` has files that no store lists.
                uploads.extend(
                    roots
                        .iter()
                        .filter_map(|root| crate::input::below(root, Path::new("http_upload"))),
                );
                uploads.retain(|directory| directory.ends_with("http_upload"));
                uploads.dedup();
            }
            Format::EjabberdSql => {
                for (database, domain) in databases {
                    let mut reader = ejabberd::sql::Reader::new(&domain, &directory);
                    let place = database.location.clone();
                    database.read(
                        &ejabberd::sql::TABLES,
                        &domain,
                        scope,
                        &mut out,
                        &mut |row, out| {
                            reader.row(row, out);
                            Ok(())
                        },
                    )?;
                    reader.finish(&place, &mut out).map_err(temporary)?;
                }
            }
            Format::Mnesia => findings
                .mnesia
                .iter()
                .try_for_each(|path| ejabberd::mnesia::read(path, &mut out))?,
            Format::Export => {
                let included = xep0227::read(
                    &findings
                        .exports
                        .into_iter()
                        .map(|it| it.1)
                        .collect::<Vec<_>>(),
                    &mut out,
                )?;
                // The root of an included file can be any element, so its format is not recognised.
                unread.retain(|(path, _)| !included.contains(path));
                let reason = "XEP-0227 has no place for them. ejabberd's export also lacks archives and PEP, and \
                              Prosody's lacks offline messages and block lists. The server's own data has everything. \
                              Openfire's export does not show who is locked out, so disable those accounts yourself.";
                out.skip(
                    Damage::None,
                    "any rooms, pubsub services, shared groups, push registrations and last-seen times",
                    &location,
                    reason,
                );
            }
        }
        if has_only_archives {
            return out.finish();
        }

        for (path, reason) in &unread {
            out.skip(reason.damage(), "file", path.display(), reason);
        }
        if uploads.is_empty() && format != Format::Prosody {
            out.skip(
                Damage::None,
                "any uploaded files",
                &location,
                "No directory `upload` is beside the data. Name it with --uploads.",
            );
        }
        for directory in uploads {
            let is_flat = directory.ends_with("http_upload");
            uploads::read(&directory, if is_flat { 2 } else { 3 }, &mut out)?;
        }
        out.finish()
    }
}

/// The one format that has been found.
fn format(
    location: &str,
    findings: &Findings,
    schemas: &[(Database, Schema)],
) -> Result<Format, Error> {
    let of_schema = |schema: &Schema| {
        if *schema == Schema::Prosody {
            Format::Prosody
        } else {
            Format::EjabberdSql
        }
    };
    let mut found: Vec<_> = schemas
        .iter()
        .map(|(it, schema)| (of_schema(schema), PathBuf::from(&it.location)))
        .collect();
    found.extend(
        findings
            .mnesia
            .iter()
            .map(|path| (Format::Mnesia, path.clone())),
    );
    found.extend(
        findings
            .exports
            .first()
            .map(|(_, path)| (Format::Export, path.clone())),
    );
    // Two databases of Prosody, or two of its data directories, are two states of the same data.
    let mut directories: Vec<_> = findings
        .hosts
        .iter()
        .filter_map(|host| host.parent())
        .collect();
    directories.dedup();
    let has_database = found.iter().any(|it| it.0 == Format::Prosody);
    found.extend(
        directories
            .into_iter()
            .skip(has_database.into())
            .map(|it| (Format::Prosody, it.to_owned())),
    );
    let Some((format, first)) = found.first() else {
        let advised = findings
            .others
            .iter()
            .find(|(_, reason)| !matches!(reason, Unread::UnknownFormat))
            .or(findings.others.first());
        let example = advised
            .map(|(path, reason)| format!(" {}: {reason}", path.display()))
            .unwrap_or_default();
        return Err(Error(format!(
            "{location} has no data that Muster can import.{example} {FORMATS}"
        )));
    };
    match found
        .iter()
        .skip(1)
        .find(|other| other.0 != *format || *format != Format::EjabberdSql)
    {
        Some((_, second)) => Err(several(first.display(), second.display())),
        None => Ok(*format),
    }
}

fn several(first: impl fmt::Display, second: impl fmt::Display) -> Error {
    Error(format!(
        "{first} and {second} are two sources. Name only one of them."
    ))
}

/// Finds the domain of each database of ejabberd: the operator's word, then the
/// data, then the name.
fn with_domains(
    schemas: Vec<(Database, Schema)>,
    options: &Options,
) -> Result<Vec<(Database, String)>, Error> {
    let is_only = schemas.len() == 1;
    let mut databases: Vec<(Database, String)> = Vec::new();
    for (database, schema) in schemas {
        let domain = match schema {
            Schema::Ejabberd(shown) => {
                let ending = database.name.rsplit_once('.').map(|it| it.1);
                let named = ending
                    .filter(|it| it.chars().all(char::is_alphabetic))
                    .map(|_| database.name.clone());
                let given = options.domain.clone();
                given
                    .clone()
                    .filter(|_| is_only)
                    .or(shown)
                    .or(named)
                    .or(given)
                    .ok_or_else(|| {
                        Error(format!(
                            "{} does not show the domain of its users. Name it with --domain.",
                            database.location
                        ))
                    })?
            }
            _ => String::new(),
        };
        if let Some((other, _)) = databases.iter().find(|other| other.1 == domain) {
            return Err(several(&other.location, &database.location));
        }
        databases.push((database, domain));
    }
    Ok(databases)
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.formats()[0], self.location)
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
