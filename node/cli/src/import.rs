//! `muster import` and `muster user mechanisms`: their options, and what they tell the operator.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use jid::BareJid;
use muster_accounts::users::UserError;
use muster_actors::storage::{self, Storage};
use muster_base::audit_log;
use muster_base::data_dir::{self, DataDir};
use muster_base::secrets::server_secret;
use muster_cluster::ProcessLock;
use muster_config::{Config, Kind, Service};
use muster_files::FileDirectory;
use muster_import::settings;
use muster_import_writer::mechanisms::{self, KeyCounts};
use muster_import_writer::report::Report;
use muster_import_writer::{Cancelled, FileWriter, ImportError, Installation, Reader, Settings};
use muster_proto::imported::Imported;
use muster_proto::options::Options;
use muster_proto::sasl::Hash;
use muster_proto::site::table::SITES;
use muster_proto::site::{SiteId, SiteTable};
use muster_proto::store::{CLUSTER, Select, Store};
use muster_transfer::backup::files::FileStore;

use super::owner::drop_privileges;
use super::progress::{self, Amount, Progress};
use super::results::{CancelledImport, Mechanism, MechanismList};
use super::serve::is_store_missing;
use super::user::{change_store, open_store, record_change, with_users};
use super::{ConfigFile, EXIT_CONFIG, EXIT_UNAVAILABLE, Failure, block_on, output, to_failure};

/// The source cannot be read (EX_DATAERR of sysexits.h).
const EXIT_SOURCE: u8 = 65;

const EXIT_CODES: &str = "Exit codes: 0 if the import is complete, also if it left out some addresses or settings. 64 for an error in the \
configuration, 65 if the source cannot be read, is damaged or has no account, 69 for an unavailable store or cluster and if another import is \
running or a quota is too small, and 1 if imported accounts or rooms have lost data. After any failure, the same command continues the import.";

/// The options of `muster import`.
#[derive(Args)]
// `start` would ignore an option before it, such as `--dry-run`.
#[command(after_help = EXIT_CODES, args_conflicts_with_subcommands = true)]
pub(super) struct Import {
    /// The unpacked data: a directory, a file, or the URL of a database (postgres://… or mysql://…).
    /// With --dry-run also ejabberd.yml, whose equivalent settings are printed
    #[arg(value_name = "PATH", required_unless_present = "cancel")]
    source: Option<String>,
    /// Import only this domain, account or room. Can be repeated
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    only: Vec<BareJid>,
    /// Write nothing; only show what an import would do
    #[arg(long)]
    dry_run: bool,
    /// The file for the list of everything left out
    /// [default: import-report.txt in the data directory]
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// The domain of an ejabberd database that names none
    #[arg(long)]
    domain: Option<String>,
    /// The directory of uploaded files, if it is not inside PATH
    #[arg(long, value_name = "DIRECTORY")]
    uploads: Option<PathBuf>,
    /// Remove what an earlier import brought and PATH lacks, even if PATH is damaged or
    /// lacks most accounts
    #[arg(long)]
    remove_missing: bool,
    /// Read all messages of a database, and not only those since the last run
    #[arg(long)]
    read_all: bool,
    /// Import what can be read of a damaged source. Accounts can be incomplete then
    #[arg(long)]
    allow_damaged: bool,
    /// Give up the interrupted import or restore of this domain: erase its new accounts and rooms,
    /// and return the others to service
    #[arg(long, value_name = "DOMAIN", value_parser = parse_address, conflicts_with_all = ["source", "only", "dry_run"])]
    cancel: Option<BareJid>,
    /// Succeed although accounts or rooms lose the data that the report marks as lost.
    /// --allow-damaged includes this
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    file: ConfigFile,
}

pub(super) fn parse_address(text: &str) -> Result<BareJid, Failure> {
    let address = muster_config::addresses::one(text).map_err(to_failure)?;
    BareJid::new(address.as_str()).map_err(to_failure)
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        let code = match error {
            ImportError::Source(_) | ImportError::Damaged(_) | ImportError::NoAccount => {
                EXIT_SOURCE
            }
            ImportError::UnservedAccounts(_) => EXIT_CONFIG,
            ImportError::Refused(_) | ImportError::Store(_) | ImportError::File(_) => {
                EXIT_UNAVAILABLE
            }
        };
        Self::Exit(code, error.to_string())
    }
}

/// The server that a configuration describes.
pub(super) struct ConfiguredServer<'a> {
    config: &'a Config,
    /// Why no file may be written. An import without files does not mind.
    files_error: Option<String>,
}

impl<'a> ConfiguredServer<'a> {
    pub(super) fn new(config: &'a Config) -> Self {
        Self {
            config,
            files_error: None,
        }
    }
}

impl Installation for ConfiguredServer<'_> {
    fn options(&self) -> &Options {
        &self.config.options
    }

    fn iterations(&self) -> u32 {
        self.config.auth.iterations
    }

    fn has_account_sources(&self, domain: &str) -> bool {
        self.config.account_sources.contains_key(domain)
    }

    fn serves_uploads_at(&self, host: Option<&str>) -> bool {
        self.config
            .listeners
            .iter()
            .any(|it| it.kind == Kind::Upload || it.services().contains(&Service::Upload))
            && host == self.config.upload.host().as_deref()
    }

    fn process_lock(&self) -> Option<ProcessLock> {
        data_dir::inspect_lock(self.config)
    }

    fn is_run_current(&self) -> Option<Select<bool>> {
        super::import_request::run().map(muster_transfer::import_requests::is_current)
    }

    fn digest_secret(&self, is_dry_run: bool) -> Result<[u8; 32], String> {
        if !self.config.secret_file().exists() {
            if is_dry_run {
                return Ok([0; 32]);
            }
            DataDir::open(self.config).map_err(|error| error.to_string())?;
        }
        let secret = server_secret(self.config).map_err(|error| error.to_string())?;
        Ok(muster_proto::secret::derive(&secret.login_key, "import"))
    }

    fn show_progress(&self, step: &'static str, done: u64, total: u64) {
        progress::set(step, Amount::Share { done, total });
    }

    fn file_writer(&self) -> Result<FileWriter, String> {
        if let Some(error) = &self.files_error {
            return Err(error.clone());
        }
        let store = FileStore::of(self.config)
            .map_err(|error| error.to_string())?
            .ok_or("uploads are off")?;
        if let FileStore::Directory(_) = store {
            FileDirectory::open(&self.config.upload.directory)
                .map_err(|error| error.to_string())?;
        }
        Ok(Arc::new(move |location, mut file| {
            let bytes = file.metadata().map_err(|error| error.to_string())?.len();
            store
                .upload(location, bytes, &mut file)
                .map_err(|error| error.to_string())
        }))
    }
}

pub(super) fn run(options: &Import) -> Result<(), Failure> {
    let location = options.source.clone().unwrap_or_default();
    if settings::is_configuration(&location) {
        return print_settings(Path::new(&location), options.dry_run);
    }
    let config = options.file.load()?;
    if let Some(domain) = &options.cancel {
        return cancel(&config, domain);
    }
    let progress = Progress::start("reading");
    // The thread keeps the rights of root. The files of the old server often
    // belong to another user.
    let reading = muster_import::Options {
        domain: options.domain.clone(),
        uploads: options.uploads.clone(),
        ..Default::default()
    };
    let reader = Reader::open(
        location,
        reading,
        |muster_import::Progress { done, total }| {
            progress::set("reading", Amount::Share { done, total });
        },
    )?;
    let source = reader.description.clone();
    let chosen = options.report.as_deref().map(create_report).transpose()?;
    drop_privileges(&config)?;
    let config = super::settings::with_stored(&config);
    let action = if options.dry_run {
        "Dry run with"
    } else {
        "Importing"
    };
    say!("{action} {source}");
    let path = options
        .report
        .clone()
        .or((!options.dry_run).then(|| config.node.data.join("import-report.txt")));
    let report = Report::new(match (chosen, &path) {
        (Some(file), _) => file,
        (None, Some(path)) => std::fs::create_dir_all(&config.node.data)
            .map_err(to_failure)
            .and_then(|()| create_report(path))?,
        (None, None) => Box::new(BufWriter::new(AboveProgress)),
    });
    let settings = Settings {
        is_dry_run: options.dry_run,
        removes_missing: options.remove_missing,
        allows_damage: options.allow_damaged || options.remove_missing,
        only: options.only.iter().cloned().collect(),
        reads_all: options.read_all,
    };
    block_on(async {
        let storage = open(&config, options.dry_run).await?;
        if !options.dry_run {
            record_change(&config, &*storage, "import", &source).await?;
        }
        let files = muster_files::verify(&config, &*storage).await;
        let server = ConfiguredServer {
            files_error: files.err().map(|error| error.to_string()),
            ..ConfiguredServer::new(&config)
        };
        let outcome =
            muster_import_writer::run(&server, settings, storage.clone(), reader, &report).await;
        storage.close().await;
        outcome.map_err(Failure::from)
    })??;
    drop(progress);
    conclude(options, report, path.as_deref())
}

/// Prints the settings of Muster that are equivalent to ejabberd's configuration.
fn print_settings(file: &Path, is_dry_run: bool) -> Result<(), Failure> {
    if !is_dry_run {
        let text = "an import changes no settings. Add --dry-run to print the settings that are equivalent to this file";
        return Err(Failure::Exit(EXIT_CONFIG, text.into()));
    }

    // A request must not read a node's other files.
    let may_include = super::import_request::run().is_none();
    let equivalent = settings::convert(file, may_include).map_err(ImportError::from)?;
    output::print(&equivalent, || say!("{equivalent}"));
    Ok(())
}

fn cancel(config: &Config, domain: &BareJid) -> Result<(), Failure> {
    drop_privileges(config)?;
    let config = super::settings::with_stored(config);
    let server = ConfiguredServer::new(&config);
    let Cancelled { erased, kept } = change_store(
        &config,
        "import --cancel",
        domain.as_str(),
        async |storage| Ok(muster_import_writer::cancel(&server, storage, domain.as_str()).await?),
    )?;

    output::json(&CancelledImport { erased, kept });
    say!(
        "The work on {domain} is cancelled. {erased} new addresses are erased, and {kept} others are in service again."
    );
    Ok(())
}

/// Opens the store. A dry run must not create its file.
async fn open(config: &Config, is_dry_run: bool) -> Result<Arc<dyn Storage>, Failure> {
    if is_dry_run && is_store_missing(config) {
        return Ok(Arc::new(storage::Memory::default()));
    }
    if !is_dry_run && config.storage.kind == storage::Kind::Memory {
        let text =
            "storage.kind is \"memory\", so the imported data would be lost. Choose another store";
        return Err(Failure::Exit(EXIT_CONFIG, text.into()));
    }
    open_store(config)
        .await
        .map_err(|failure| Failure::Exit(EXIT_UNAVAILABLE, failure.to_string()))
}

/// The text of the command, written while the progress is hidden.
struct AboveProgress;

impl Write for AboveProgress {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        progress::suspend(|| output::text_stream().write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        output::text_stream().flush()
    }
}

/// Creates the report. It names users, so only its owner can read it.
fn create_report(path: &Path) -> Result<Box<dyn Write>, Failure> {
    match OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
    {
        Ok(file) => Ok(Box::new(BufWriter::new(file))),
        Err(error) => Err(Failure::Exit(
            EXIT_UNAVAILABLE,
            format!("{} cannot be written: {error}", path.display()),
        )),
    }
}

/// Prints the counts and what was left out. `path` is the report; without one, the complete
/// list is on the screen.
fn conclude(options: &Import, report: Report, path: Option<&Path>) -> Result<(), Failure> {
    let counts = report.counts();
    let summary = report.summary();
    let lines = report.lines();
    let losses = report.losses();
    let has_only_unknown_hosts = report.has_only_unknown_hosts();
    output::json(&report.to_json());
    let closed = report.close(&format!("\n{counts}"));
    if let Some(path) = path {
        if lines > 0 {
            say!(
                "\nLeft out:\n{summary}The complete list is in {}.",
                path.display()
            );
        }
        say!("\n{}", counts.trim_end());
        closed.map_err(|error| {
            to_failure(format!("{} cannot be written: {error}", path.display()))
        })?;
    }
    if has_only_unknown_hosts {
        let text = "nothing was imported, because the configuration has no domain of the source";
        return Err(Failure::Exit(EXIT_CONFIG, text.into()));
    }
    if losses > 0 && !options.accept_data_loss && !options.allow_damaged {
        let list = format!("Lines of the report that begin with \"lost\": {losses}.");
        if !options.dry_run {
            return Err(to_failure(format!(
                "the import is incomplete, because users would lose data. {list} Everything else is imported. \
                 Remove their causes and import again, or accept the loss with --accept-data-loss"
            )));
        }
        say!(
            "\nwarning: Users would lose data, so an import fails without --accept-data-loss. {list}"
        );
    }
    say!(
        "\n{}",
        if options.dry_run {
            "This was a dry run. Nothing was written."
        } else {
            "The import is complete."
        }
    );
    Ok(())
}

/// The options of `muster user mechanisms`.
#[derive(Args)]
pub(super) struct Mechanisms {
    /// The domain
    domain: String,
    /// Offer the mechanisms for which all accounts have keys by now
    #[arg(long)]
    update: bool,
    /// Offer all mechanisms. Accounts that lack keys then need an app that tries further
    /// mechanisms, or a new password
    #[arg(long, conflicts_with = "update")]
    all: bool,
    /// Offer exactly these SCRAM mechanisms. With several sites, name those for which the accounts
    /// of every site have keys
    #[arg(long, value_name = "MECHANISM", value_delimiter = ',', value_parser = parse_mechanism, conflicts_with_all = ["update", "all"])]
    offer: Vec<Hash>,
    #[command(flatten)]
    file: ConfigFile,
}

fn parse_mechanism(name: &str) -> Result<Hash, Failure> {
    let hash = Hash::ALL
        .into_iter()
        .find(|hash| mechanisms::name(*hash).eq_ignore_ascii_case(name));
    let names = Hash::ALL.map(mechanisms::name).join(", ");
    hash.ok_or_else(|| to_failure(format!("choose from {names}")))
}

impl Mechanisms {
    fn is_change(&self) -> bool {
        self.update || self.all || !self.offer.is_empty()
    }

    /// Why the store of this site cannot make the change.
    fn refusal(&self, table: &SiteTable) -> Option<&'static str> {
        if self.is_change() && table.me != SiteId::PRIMARY {
            return Some("The offer applies to all sites. Change it at the primary site.");
        }
        (self.update && table.peers().next().is_some()).then_some(
            "--update counts only the accounts of this site, but the offer applies to all sites. \
             Run this command without --update at each site, and name the common mechanisms with --offer.",
        )
    }

    /// The wanted offer. `None`: all hashes.
    fn scram(&self, totals: &KeyCounts) -> Option<Vec<Hash>> {
        if self.update {
            return totals.common();
        }
        let named: Vec<_> = Hash::ALL
            .into_iter()
            .filter(|hash| self.all || self.offer.contains(hash))
            .collect();
        (named.len() < Hash::ALL.len()).then_some(named)
    }
}

/// Shows or changes the SCRAM mechanisms that a domain offers since an import.
pub(super) fn mechanisms(options: &Mechanisms) -> Result<(), Failure> {
    let config = options.file.load()?;
    drop_privileges(&config)?;
    let totals = with_users(&config, async |users| {
        let domain = BareJid::new(&options.domain)
            .ok()
            .and_then(|it| config.options.domain(it.as_str()));
        let domain = domain
            .ok_or_else(|| UserError::Domain(options.domain.clone()))?
            .name
            .clone();
        if let Some(table) = SITES.get(CLUSTER).read(&users.host).await?
            && let Some(refusal) = options.refusal(&table)
        {
            return Ok(Err(refusal));
        }
        let mut totals = KeyCounts::of(&users.host, &domain).await?;
        let scram = options.scram(&totals);
        if options.is_change() && scram != totals.rules.scram {
            totals.rules = Imported {
                scram,
                ..totals.rules
            };
            audit_log::record_change(&config, &users.host, "user mechanisms", &[domain.as_str()])
                .await?;
            users.host.write(vec![totals.rules.write(&domain)]).await?;
            say!("The offer has changed. Running nodes follow within a minute.");
        }
        Ok(Ok(totals))
    })?;
    let totals = totals.map_err(|refusal| Failure::Exit(EXIT_CONFIG, refusal.into()))?;
    let mut all = Vec::new();
    for (hash, count) in Hash::ALL.into_iter().zip(totals.with_keys) {
        let is_offered = totals
            .rules
            .scram
            .as_ref()
            .is_none_or(|hashes| hashes.contains(&hash));
        let state = if is_offered { "offered" } else { "not offered" };
        say!(
            "{:<14} {state:<12} {count} of {} accounts have keys",
            mechanisms::name(hash),
            totals.accounts
        );
        all.push(Mechanism {
            name: mechanisms::name(hash),
            offered: is_offered,
            with_keys: count,
        });
    }
    output::json(&MechanismList {
        accounts: totals.accounts,
        mechanisms: all,
    });
    Ok(())
}
