//! Writes large archives directly into the databases of the stopped servers. Sending millions of
//! messages would take hours.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use muster_store::{Key, collection};
use muster_testbed::DICTIONARY;
use muster_testbed::client::Accounts;
use rusqlite::{Connection, ToSql, params};
use zstd::bulk::Compressor;

use super::Kind;

/// Accounts with a filled archive. They receive no messages during the run.
pub(in super::super) const READERS: usize = 20;
/// Contacts of each reader. A hash selects the contact of each message.
pub(in super::super) const CONTACTS: u64 = 50;
/// With this many messages in all, each conversation has a full page of 50, and each
/// archive a full catch-up.
pub(in super::super) const MESSAGES_MIN: u64 = 60_000;
/// Seconds between two messages in an archive.
const STEP: u64 = 3;

/// The tables that Prosody makes when it archives its first message.
const PROSODY: &str = "
    CREATE TABLE IF NOT EXISTS prosodyarchive (sort_id INTEGER PRIMARY KEY AUTOINCREMENT, host TEXT NOT NULL, user TEXT NOT NULL,
        store TEXT NOT NULL, \"key\" TEXT NOT NULL, \"when\" INTEGER NOT NULL, \"with\" TEXT NOT NULL, type TEXT NOT NULL,
        value MEDIUMTEXT NOT NULL);
    CREATE UNIQUE INDEX IF NOT EXISTS prosodyarchive_index ON prosodyarchive (host, user, store, \"key\");
    CREATE INDEX IF NOT EXISTS prosodyarchive_with_when ON prosodyarchive (host, user, store, \"with\", \"when\");
    CREATE INDEX IF NOT EXISTS prosodyarchive_when ON prosodyarchive (host, user, store, \"when\");
    CREATE INDEX IF NOT EXISTS prosodyarchive_sort ON prosodyarchive (host, user, store, sort_id);";

/// The archives of the readers.
pub(in super::super) struct SeededArchives {
    /// The readers.
    pub(in super::super) readers: Accounts,
    /// Messages of each reader.
    each: u64,
    /// The time of the newest message, in seconds since 1970.
    until: u64,
}

impl SeededArchives {
    /// Archives with `messages` messages in all.
    pub(in super::super) fn new(readers: Accounts, messages: u64) -> Self {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self {
            readers,
            each: messages / READERS as u64,
            until: now.as_secs() - STEP,
        }
    }

    /// The time before the newest messages (XEP-0082).
    pub(in super::super) fn before_newest(&self, messages: u32) -> rusqlite::Result<String> {
        let seconds = (self.until - STEP * u64::from(messages) + 1).cast_signed();
        let sql = "SELECT strftime('%Y-%m-%dT%H:%M:%SZ', ?1, 'unixepoch')";
        Connection::open_in_memory()?.query_row(sql, [seconds], |row| row.get(0))
    }

    /// The address of a contact.
    pub(in super::super) fn contact(&self, number: u64) -> String {
        format!("contact-{number}@{}", self.readers.domain)
    }

    /// Writes the archives.
    pub(super) fn fill(&self, kind: Kind, directory: &Path) -> anyhow::Result<()> {
        let Some(path) = database(kind, directory).filter(|_| self.each > 0) else {
            return Ok(());
        };
        eprintln!(
            "{}: writing {} messages to archives",
            kind.name(),
            self.each * READERS as u64
        );
        let mut connection = Connection::open(path)?;
        connection.pragma_update(None, "synchronous", "OFF")?;
        if kind == Kind::ProsodyMam {
            connection.execute_batch(PROSODY)?;
        }
        let transaction = connection.transaction()?;
        let mut insert = transaction.prepare(match kind {
            Kind::EjabberdMam => {
                "INSERT INTO archive (username, timestamp, peer, bare_peer, xml, txt, kind, nick)
                 VALUES (?1, ?2, ?3, ?3, ?4, ?5, 'chat', '')"
            }
            Kind::ProsodyMam => {
                "INSERT INTO prosodyarchive (host, user, store, \"key\", \"when\", \"with\", type, value)
                 VALUES (?1, ?2, 'archive', ?3, ?4, ?5, 'xml', ?6)"
            }
            _ => "INSERT INTO entries (owner, collection, id, value, tag) VALUES (?1, 'archive', ?2, ?3, ?4)",
        })?;
        let mut compressor = Compressor::with_dictionary(1, DICTIONARY)?;
        for reader in 0..READERS {
            let address = self.readers.bare(reader);
            let name = address.split('@').next().unwrap_or_default();
            let archive = Key::new(collection::ARCHIVE, address.as_str());
            for number in 0..self.each {
                let seconds = (self.until - STEP * (self.each - 1 - number)).cast_signed();
                let micros = seconds * 1_000_000;
                // The upper bits of this product are evenly distributed.
                let contact =
                    self.contact((number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % CONTACTS);
                let body = format!("{number:0>200}");
                let message = message(&contact, &address, number, &body);
                let tag = archive.tag(message.as_bytes());
                let entry = compressed(&mut compressor, tag, &message)?;
                let values: &[&dyn ToSql] = match kind {
                    Kind::EjabberdMam => params![name, micros, contact, message, body],
                    Kind::ProsodyMam => {
                        params![
                            self.readers.domain,
                            name,
                            format!("{micros:x}"),
                            seconds,
                            contact,
                            message
                        ]
                    }
                    _ => params![address, micros, entry, tag.map(u32::cast_signed)],
                };
                insert.execute(values)?;
            }
        }
        drop(insert);
        Ok(transaction.commit()?)
    }
}

/// A message as Muster stores it with Zstandard. `actors/storage/src/compression.rs`
/// defines the format.
fn compressed(
    compressor: &mut Compressor<'_>,
    tag: Option<u32>,
    xml: &str,
) -> std::io::Result<Vec<u8>> {
    let mut entry = vec![1];
    entry.extend(tag.unwrap_or_default().to_be_bytes());
    entry.extend(compressor.compress(xml.as_bytes())?);
    Ok(entry)
}

/// A message of about 450 bytes, as servers archive it.
fn message(from: &str, to: &str, number: u64, body: &str) -> String {
    format!(
        "<message xmlns='jabber:client' from='{from}/phone' to='{to}' type='chat' id='{number:032x}'><body>{body}</body>\
         <active xmlns='http://jabber.org/protocol/chatstates'/><markable xmlns='urn:xmpp:chat-markers:0'/></message>"
    )
}

/// The SQLite file with the archives.
pub(super) fn database(kind: Kind, directory: &Path) -> Option<PathBuf> {
    match kind {
        Kind::MusterMam | Kind::MusterSqlite => Some(directory.join("muster.db")),
        Kind::EjabberdMam | Kind::ProsodyMam => Some(directory.join("archive.db")),
        _ => None,
    }
}
