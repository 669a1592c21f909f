//! The export of whole domains as XEP-0227: as one document, or as one file for each account,
//! which Prosody reads.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::pin::pin;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use muster_features::account::export::Receiver;
use muster_messages::archives::{ArchiveError, Archives, User};
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::export::{self, DOCUMENT, KeyEncoding};
use muster_proto::sasl::{Credentials, ITERATIONS, Keys};
use muster_proto::store::{FieldRange, StoreError};

/// The configuration of `prosody-migrator` in an exported directory.
pub const MIGRATOR_FILE: &str = "migrator.cfg.lua";
/// The number of addresses in one read of a domain's list.
const NAMES_PAGE: usize = 4_096;
/// The number of accounts that are in memory, because their reads share round trips.
const READ_AHEAD: usize = 32;
/// The number of accounts that a [`Sample`] names.
const NAMES_MAX: usize = 10;

/// Counts accounts, and names the first ones.
#[derive(Default, serde::Serialize)]
pub struct Sample {
    /// The number of accounts.
    pub count: u64,
    /// The addresses of the first accounts.
    pub names: Vec<String>,
}

impl Sample {
    fn add(&mut self, account: &str) {
        self.count += 1;
        self.names
            .extend((self.names.len() < NAMES_MAX).then(|| account.to_owned()));
    }
}

/// The accounts of an export.
#[derive(Default, serde::Serialize)]
pub struct Report {
    /// The number of exported accounts.
    pub accounts: u64,
    /// They are disabled, or their domain is suspended. Their keys are left out, because
    /// the other server would let them log in.
    pub disabled: Sample,
    /// They have no SCRAM keys.
    pub without_keys: Sample,
    /// They have keys only for other hashes than SHA-1.
    pub without_sha1: Sample,
    /// Their addresses are too long for the name of a file.
    pub skipped: Sample,
}

/// An export in progress.
pub struct Export<'a> {
    /// The reader of the accounts' data.
    pub archives: &'a Archives,
    /// The domains to export.
    pub domains: &'a [String],
    /// The encoding of SCRAM keys.
    pub encoding: KeyEncoding,
    /// The accounts that were exported so far.
    pub report: Report,
    /// Gets the number of exported accounts, and the number of all.
    pub on_progress: &'a dyn Fn(u64, u64),
}

impl Export<'_> {
    /// Writes one document with all accounts.
    ///
    /// # Errors
    /// The store has failed, or `out` cannot be written.
    pub async fn write_document(&mut self, out: &mut dyn Write) -> Result<(), ArchiveError> {
        let total = self.total().await?;
        out.write_all(DOCUMENT[0])?;
        for domain in self.domains {
            let [begin, end] = export::host(domain);
            out.write_all(&begin)?;
            let mut users = pin!(users(self.archives, domain));
            while let Some((user, credentials)) = users.try_next().await? {
                self.write_user(user, &credentials, total, out).await?;
            }
            out.write_all(&end)?;
        }
        out.write_all(DOCUMENT[1])?;
        Ok(out.flush()?)
    }

    /// Writes `ADDRESS.xml` for each account, and [`MIGRATOR_FILE`].
    ///
    /// # Errors
    /// The store has failed, or a file exists already or cannot be written.
    pub async fn write_files(&mut self, directory: &Path) -> Result<(), ArchiveError> {
        let create = |name: &str| {
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(directory.join(name))
                .map(BufWriter::new)
        };
        let total = self.total().await?;
        for domain in self.domains {
            let [begin, end] = export::host(domain);
            let begin = [DOCUMENT[0], &begin].concat();
            let end = [&end, DOCUMENT[1]].concat();
            let mut users = pin!(users(self.archives, domain));
            while let Some((user, credentials)) = users.try_next().await? {
                let account = &user.stored.account;
                let mut file = match create(&format!("{account}.xml")) {
                    Err(error) if error.kind() == io::ErrorKind::InvalidFilename => {
                        self.report.skipped.add(account.as_str());
                        continue;
                    }
                    file => file?,
                };
                file.write_all(&begin)?;
                self.write_user(user, &credentials, total, &mut file)
                    .await?;
                file.write_all(&end).and_then(|()| file.flush())?;
            }
        }
        let hosts: String = self
            .domains
            .iter()
            .map(|domain| format!("\t\t[\"{domain}\"] = stores;\n"))
            .collect();
        let settings = format!(
            "-- For `prosody-migrator --keep-going`, which reads the XML files from the data directory of Prosody.\n\
             local stores = {{ \"accounts\", \"roster\", \"vcard\", \"private\", \"pep-pubsub\", \"archive-archive\" }}\n\
             input {{\n\ttype = \"xep0227\";\n\thosts = {{\n{hosts}\t}};\n}}\n\
             output {{ type = \"internal\" }}\n"
        );
        let mut file = create(MIGRATOR_FILE)?;
        Ok(file
            .write_all(settings.as_bytes())
            .and_then(|()| file.flush())?)
    }

    /// The number of accounts in all domains.
    async fn total(&self) -> Result<u64, StoreError> {
        let mut total = 0;
        for domain in self.domains {
            let count = ACCOUNTS.count(domain);
            total += count.read(&*self.archives.storage).await?;
        }
        Ok(total)
    }

    async fn write_user(
        &mut self,
        user: User,
        credentials: &Credentials,
        total: u64,
        out: &mut dyn Write,
    ) -> Result<(), ArchiveError> {
        let account = &user.stored.account;
        let domain = self.archives.domains.find(account.domain().as_str());
        let is_disabled =
            credentials.disabled || domain.is_some_and(|(it, _)| it.unavailability().is_some());
        match credentials {
            _ if is_disabled => self.report.disabled.add(account.as_str()),
            _ if !credentials.has_keys() => self.report.without_keys.add(account.as_str()),
            Credentials { sha1: None, .. } => self.report.without_sha1.add(account.as_str()),
            _ => {}
        }
        let may_log_in = credentials.has_keys() && !is_disabled;
        let keys = export::keys(
            &if may_log_in {
                credentials.clone()
            } else {
                unknown_password()
            },
            self.encoding,
        );
        self.archives
            .export_user(user, &keys, Receiver::Server, out)
            .await?;
        self.report.accounts += 1;
        (self.on_progress)(self.report.accounts, total);
        Ok(())
    }
}

/// The accounts of a domain in their order, except those that are removed during the export.
fn users<'a>(
    archives: &'a Archives,
    domain: &'a str,
) -> impl Stream<Item = Result<(User, Credentials), StoreError>> + 'a {
    let first = FieldRange {
        limit: NAMES_PAGE,
        ..FieldRange::default()
    };
    let pages = stream::try_unfold(first, move |mut range| async move {
        let page = archives.providers.next_page(domain, &mut range).await?;
        let accounts = page.map(|page| stream::iter(page).map(Ok::<_, StoreError>));
        Ok::<_, StoreError>(accounts.map(|accounts| (accounts, range)))
    });

    pages
        .try_flatten()
        .map_ok(move |account| async move { archives.read_user(&account).await })
        .try_buffered(READ_AHEAD)
        .try_filter_map(|mut user| async move { Ok(user.credentials.take().map(|it| (user, it))) })
}

/// Random keys, which no password matches. Other servers do not create an account without keys, so
/// its name would be free.
fn unknown_password() -> Credentials {
    let [salt, stored_key, server_key] = rand::random::<[[u8; 20]; 3]>().map(Vec::from);
    Credentials {
        sha1: Some(Keys {
            salt,
            iterations: ITERATIONS,
            stored_key,
            server_key,
        }),
        ..Credentials::default()
    }
}
