//! Counts the requests to the store that a selective restore and an export make, at two sizes.

use std::io::Seek;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use jid::BareJid;
use muster_actors::AccountProviders;
use muster_actors::storage::{self, Batch, Memory, Pending, Storage};
use muster_cluster::{ProcessLock, ViewRegister};
use muster_config::Config;
use muster_import_writer::{FileWriter, Installation};
use muster_messages::archives::Archives;
use muster_proto::accounts::references::REFERENCES;
use muster_proto::accounts::stored::{ACCOUNTS, CREDENTIALS};
use muster_proto::archive::ARCHIVE;
use muster_proto::export::KeyEncoding;
use muster_proto::maintenance::Mark;
use muster_proto::options::Options;
use muster_proto::sasl::Credentials;
use muster_proto::session::Item;
use muster_proto::session::roster::ROSTER;
use muster_proto::store::{Query, Reply, Select, StoreError, Write};

use super::selective::{self, Plan, Selection, VerifiedBackup};
use super::{BackupError, Files, create, verify};
use crate::export::Export;

const DOMAIN: &str = "capulet.lit";
const CONTACTS: usize = 4;
const MESSAGES: u64 = 3;

#[derive(Default)]
struct CountingStore {
    memory: Memory,
    reads: AtomicUsize,
    commits: AtomicUsize,
    /// The number of the commit that fails, from 1.
    failing_commit: usize,
}

#[async_trait]
impl Storage for CountingStore {
    fn query(&self, query: Query) -> Pending<Reply> {
        self.reads.fetch_add(1, Relaxed);
        self.memory.query(query)
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        self.reads.fetch_add(1, Relaxed);
        self.memory.query_all(queries)
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        // The number of heartbeats depends on the time.
        let is_heartbeat = |it: &Write| it.key().collection == "import-heartbeat";
        if !batch.writes.iter().any(is_heartbeat)
            && self.commits.fetch_add(1, Relaxed) + 1 == self.failing_commit
        {
            return Pending::ready(Err(StoreError::Failed("a test says so".into())));
        }
        self.memory.write(batch)
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.memory.register()
    }

    fn is_reachable(&self) -> bool {
        true
    }

    fn waiting(&self) -> usize {
        0
    }

    async fn close(&self) {}
}

impl CountingStore {
    async fn read<T>(&self, select: Select<T>) -> T {
        select.read(&self.memory as &dyn Storage).await.unwrap()
    }
}

fn account(number: usize) -> BareJid {
    BareJid::new(&format!("guest{number:05}@{DOMAIN}")).unwrap()
}

/// The records of accounts that have the next ones as contacts.
fn records(accounts: usize, messages: u64) -> Vec<Write> {
    let credentials = Credentials::derive("wherefore", [0; 32], 1).unwrap();
    let item = Item {
        ask: true,
        to: true,
        ..Item::default()
    };
    let first_id = muster_actors::now().0 * 1_000;

    let mut writes = vec![];
    for number in 0..accounts {
        let owner = account(number);
        writes.push(CREDENTIALS.put(&owner, &credentials));
        writes.push(ACCOUNTS.set(DOMAIN, owner.as_str(), &()));
        let contacts = (1..=CONTACTS).map(|it| account((number + it) % accounts));
        writes.extend(contacts.map(|it| ROSTER.set(&owner, &it, &item)));
        writes.extend((0..messages).map(|it| {
            let xml = format!("<message xmlns='jabber:client'><body>{it}</body></message>");
            ARCHIVE.raw().append(&owner, first_id + it, &xml.into())
        }));
    }
    writes
}

/// A configuration, and a backup of its accounts.
struct Server {
    _directory: tempfile::TempDir,
    config: Config,
    backup: std::fs::File,
}

impl Installation for Server {
    fn options(&self) -> &Options {
        &self.config.options
    }

    fn iterations(&self) -> u32 {
        self.config.auth.iterations
    }

    fn has_account_sources(&self, _: &str) -> bool {
        false
    }

    fn serves_uploads_at(&self, _: Option<&str>) -> bool {
        false
    }

    fn process_lock(&self) -> Option<ProcessLock> {
        None
    }

    fn is_run_current(&self) -> Option<Select<bool>> {
        None
    }

    fn digest_secret(&self, _: bool) -> Result<[u8; 32], String> {
        Ok([0; 32])
    }

    fn file_writer(&self) -> Result<FileWriter, String> {
        Err("uploads are off".into())
    }

    fn show_progress(&self, _: &'static str, _: u64, _: u64) {}
}

impl Server {
    async fn new(accounts: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let text = format!(
            "[node]\ndata = '.'\n[storage]\npath = 'db'\nsynchronous = 'normal'\n\
             [[domain]]\nname = '{DOMAIN}'\n[[listener]]\nkind = 'http'\naddress = '127.0.0.1:1'\n"
        );
        let config = Config::parse(&directory.path().join("muster.toml"), &text, &[]).unwrap();

        let store = storage::open(&config.storage).await.unwrap();
        let batch = Batch::unfenced(records(accounts, MESSAGES));
        store.write(batch).await.unwrap();
        store.close().await;

        let backup = tempfile::tempfile().unwrap();
        create(&config, Files::None, &backup).await.unwrap();
        Self {
            _directory: directory,
            config,
            backup,
        }
    }

    async fn restore(&self, store: &Arc<CountingStore>) -> Result<Plan, BackupError> {
        let mut file = self.backup.try_clone().unwrap();
        file.rewind().unwrap();
        let summary = verify(&file).unwrap();
        let selection = Selection {
            names: [BareJid::new(DOMAIN).unwrap()].into(),
            has_files: false,
            is_dry_run: false,
        };

        let backup = VerifiedBackup { file, summary };
        selective::restore(&self.config, self, store.clone(), backup, &selection).await
    }
}

/// Checks that an account has all its records if it exists. Returns whether it exists.
async fn is_whole(store: &CountingStore, account: &BareJid) -> bool {
    let exists = store.read(CREDENTIALS.get(account)).await.is_some();
    if exists {
        assert_eq!(store.read(ROSTER.all(account)).await.len(), CONTACTS);
        assert_eq!(store.read(ARCHIVE.count(account)).await, MESSAGES);
        assert_eq!(store.read(REFERENCES.count(account)).await, CONTACTS as u64);
    }
    exists
}

#[tokio::test]
async fn the_accounts_of_a_restore_share_their_commits() {
    for accounts in [30, 300] {
        let store = Arc::<CountingStore>::default();
        let plan = Server::new(accounts).await.restore(&store).await.unwrap();
        assert_eq!(plan.accounts.restored, accounts as u64);
        for number in 0..accounts {
            assert!(is_whole(&store, &account(number)).await);
        }

        let commits = store.commits.load(Relaxed);
        let reads = store.reads.load(Relaxed);
        assert!(commits <= 20 + accounts / 10, "{commits} for {accounts}");
        assert!(reads <= 50 + accounts * 30, "{reads} for {accounts}");
    }
}

#[tokio::test]
async fn a_restore_continues_after_the_failure_of_any_commit() {
    let accounts = Vec::from_iter((0..=CONTACTS).map(account));
    let server = Server::new(accounts.len()).await;

    for failing_commit in 1.. {
        let store = Arc::new(CountingStore {
            failing_commit,
            ..CountingStore::default()
        });
        if server.restore(&store).await.is_ok() {
            assert!(failing_commit > 10);
            return;
        }
        for account in &accounts {
            let has_data = store.read(ARCHIVE.count(account)).await > 0;
            let is_marked = store.read(Mark::select(account)).await.is_some();
            assert!(is_whole(&store, account).await || is_marked || !has_data);
        }

        server.restore(&store).await.unwrap();
        for account in &accounts {
            assert!(is_whole(&store, account).await, "{failing_commit}");
            assert!(store.read(Mark::select(account)).await.is_none());
        }
    }
}

#[tokio::test]
async fn an_export_reads_an_account_in_one_request_and_a_long_archive_in_pages() {
    let domains = Server::new(0).await.config.options.domains.clone();

    // The first request has 64 messages, and each further one 500.
    for (accounts, messages, requests) in [(30, 3, 1), (300, 3, 1), (5, 64, 2), (5, 565, 3)] {
        let store = Arc::<CountingStore>::default();
        let batch = Batch::unfenced(records(accounts, messages));
        store.write(batch).await.unwrap();
        let archives = Archives {
            storage: store.clone(),
            providers: AccountProviders::of_store(store.clone()),
            domains: domains.clone(),
        };
        let mut export = Export {
            archives: &archives,
            domains: &[DOMAIN.to_owned()],
            encoding: KeyEncoding::Standard,
            report: Default::default(),
            on_progress: &|_, total| assert_eq!(total, accounts as u64),
        };

        let mut document = vec![];
        export.write_document(&mut document).await.unwrap();

        let document = String::from_utf8(document).unwrap();
        let users = Vec::from_iter(document.split("<user name=").skip(1));
        assert!(users.len() == accounts && users.is_sorted());
        for user in users {
            assert_eq!(user.matches("<body>").count() as u64, messages);
        }
        assert_eq!(store.reads.load(Relaxed), 3 + accounts * requests);
    }
}
