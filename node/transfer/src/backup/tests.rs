//! Backups and restores between stores of SQLite. The contract of the stores covers the
//! scan of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write as _};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use muster_actors::storage::restore_marker::RestoreMarker;
use muster_actors::storage::{self, Batch, StartError, Storage};
use muster_base::data_dir::write_private;
use muster_base::setup;
use muster_config::{Config, KeyFile};
use muster_fleet::cluster_setup;
use muster_proto::accounts::files::{UPLOADS, finish};
use muster_proto::archive::{ACCEPTED_DATE, AcceptedDate, HISTORY};
use muster_proto::domains::{DOMAINS, DomainState};
use muster_proto::hooks::{FEATURES, Features, States};
use muster_proto::invitations::{INVITATIONS, ISSUED_INVITATIONS, RESERVATIONS};
use muster_proto::machine::Timestamp;
use muster_proto::store::{Key, Write, catalogue};
use muster_proto::upload::FileLocation;
use muster_tenant_state::domains::DomainRecord;

use super::format::Writer;
use super::*;

const EVERYTHING: Choices = Choices {
    files: true,
    secret: true,
    recovers_site: false,
};
const SECRET: &[u8] = b"the secret of the old server";
const IN_DIRECTORY: &str = "store = \"directory\"\ndirectory = \"files\"\n";

struct Server {
    directory: tempfile::TempDir,
    config: Config,
    storage: Arc<dyn Storage>,
}

impl Server {
    async fn new(upload: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let text = format!(
            "[node]\ndata = \".\"\n[storage]\npath = \"db\"\nsynchronous = \"normal\"\n[[domain]]\nname = \"capulet.lit\"\n\
             [[listener]]\nkind = \"http\"\naddress = \"127.0.0.1:1\"\n[upload]\nurl = \"https://upload.capulet.lit\"\n{upload}"
        );
        write_private(&directory.path().join("s3.secret"), b"secret").unwrap();
        let config = Config::parse(&directory.path().join("muster.toml"), &text, &[]).unwrap();
        Self {
            storage: storage::open(&config.storage).await.unwrap(),
            directory,
            config,
        }
    }

    /// A server with a secret, an uploaded file, and a record in each collection.
    async fn filled() -> Self {
        let server = Self::new(IN_DIRECTORY).await;
        write_private(&server.config.secret_file(), SECRET).unwrap();
        let file = server.file();
        std::fs::create_dir_all(file.parent().unwrap())
            .and_then(|()| std::fs::write(file, "rose"))
            .unwrap();
        let shapes = catalogue::all()
            .map(|table| table.name)
            .chain(["of-a-newer-version"])
            .flat_map(|name| {
                [
                    Write::Put(Key::new(name, "document"), vec![0, 255]),
                    Write::SetField(Key::new(name, "map"), "field\n李".into(), vec![]),
                    Write::Append(Key::new(name, "log"), 7, location().path().into()),
                ]
            });
        server
            .storage
            .write(Batch::unfenced(shapes.collect()))
            .await
            .unwrap();
        server
    }

    fn file(&self) -> std::path::PathBuf {
        self.config
            .upload
            .directory
            .join(location().day().to_string())
            .join(location().file())
    }

    async fn backup(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let summary = create(&self.config, Files::All, &mut bytes).await.unwrap();
        assert_eq!(verify(&bytes[..]).unwrap(), summary);
        bytes
    }

    /// The number of lost files that a backup finds, and whether it is incomplete.
    async fn lost_files(&self, wanted: Files) -> (u64, bool) {
        let mut bytes = Vec::new();
        let summary = create(&self.config, wanted, &mut bytes).await.unwrap();
        assert_eq!(verify(&bytes[..]).unwrap().records, summary.records);
        (summary.files_missing, summary.shortfall.is_some())
    }

    async fn write(&self, writes: Vec<Write>) {
        self.storage.write(Batch::unfenced(writes)).await.unwrap();
    }

    /// Lists an upload slot of this day in the store.
    async fn add_slot(&self, day: u64, number: u64) -> FileLocation {
        let slot = FileLocation::new(&day.to_string(), &format!("{number:A>24}"), "a.jpg").unwrap();
        self.write(vec![UPLOADS.append(
            "juliet@capulet.lit",
            number,
            &slot.path(),
        )])
        .await;
        slot
    }

    async fn restore(&self, backup: &[u8]) -> Result<SecretOutcome, BackupError> {
        restore(
            &self.config,
            &*self.storage,
            &verify(backup)?,
            EVERYTHING,
            backup,
        )
        .await
    }

    async fn records(&self) -> BTreeSet<(String, String)> {
        let mut found = BTreeSet::new();
        let mut visit = |record: Record<'_>| {
            found.insert((record.collection.to_owned(), format!("{record:?}")));
            ControlFlow::Continue(())
        };
        storage::scan(&self.config.storage, &mut visit)
            .await
            .unwrap();
        found
    }

    async fn start(&self) -> Result<(), StartError> {
        RestoreMarker::admit(
            &*self.storage,
            &setup::auth_secret(&self.config).unwrap_or_default(),
        )
        .await
    }
}

fn today() -> u64 {
    muster_proto::upload::day(muster_actors::now())
}

fn location() -> FileLocation {
    FileLocation::new(
        &(today() / 10 * 10).to_string(),
        &"A".repeat(24),
        "a rose-1.png",
    )
    .unwrap()
}

#[tokio::test]
async fn every_collection_is_restored_except_those_of_processes() {
    let old = Server::filled().await;
    let new = Server::new(IN_DIRECTORY).await;
    assert_eq!(
        new.restore(&old.backup().await).await.unwrap(),
        SecretOutcome::Written(new.config.secret_file())
    );
    let before = old.records().await;
    let after = new.records().await;
    let missing: BTreeSet<_> = before
        .difference(&after)
        .map(|(name, _)| name.as_str())
        .collect();
    // docs/backup.md tells operators what a backup leaves out.
    assert_eq!(
        Vec::from_iter(missing),
        [
            "accepted-date",
            "archive-store",
            "backup-runs",
            "conversation-order",
            "conversation-totals",
            "crashes",
            "event-errors",
            "file-store",
            "finished-uploads",
            "import-checkpoints",
            "import-heartbeat",
            "import-lock",
            "import-request",
            "join-tokens",
            "journal-backlogs",
            "last-revocation",
            "list-entries",
            "list-state",
            "list-terms",
            "lock",
            "maintenance-requests",
            "own-exports",
            "refresh-token",
            "room-occupants",
            "sent-password-links",
            "site-versions",
            "usage-pass",
            "webhook-pauses"
        ]
    );
    assert!(
        after
            .difference(&before)
            .all(|(name, record)| record.contains("muster restore") || name == "finished-uploads")
    );
    assert_eq!(std::fs::read(new.file()).unwrap(), b"rose");
    assert_eq!(setup::auth_secret(&new.config).unwrap(), SECRET);
    new.start().await.unwrap();
}

/// Whether a record has the shape and the types of its table. Two tables leave the
/// type to their readers.
fn decodes(record: Record<'_>) -> bool {
    let (shape, field) = match record.position {
        Position::Document => (catalogue::Shape::Document, ""),
        Position::Field(field) => (catalogue::Shape::Map, field),
        Position::Entry(_) => (catalogue::Shape::Log, ""),
    };
    let Record {
        collection,
        owner,
        value,
        ..
    } = record;
    // The keys of a site are plain bytes.
    if collection == "sites" && owner != muster_proto::store::CLUSTER {
        return true;
    }
    catalogue::find(collection)
        .is_some_and(|table| table.shape == shape && (table.decodes)(field, value))
        && (collection != FEATURES.name || States::decodes(field, value))
        && (collection != DOMAINS.name || serde_json::from_slice::<DomainRecord>(value).is_ok())
}

/// Returns the restored server and the number of its records.
async fn restore_and_decode(backup: &[u8]) -> (Server, u64) {
    // The features register the types of their states.
    drop(Features::new(muster_features::all()));
    let new = Server::new(IN_DIRECTORY).await;
    new.restore(backup).await.unwrap();
    new.start().await.unwrap();
    let mut count = 0;
    let mut visit = |record: Record<'_>| {
        if !is_of_processes(&record) {
            assert!(
                decodes(record),
                "{}: {}",
                record.collection,
                String::from_utf8_lossy(record.value)
            );
            count += 1;
        }
        ControlFlow::Continue(())
    };
    storage::scan(&new.config.storage, &mut visit)
        .await
        .unwrap();
    (new, count)
}

/// `tests/system/release_backups.py` writes these files, and reads them through a running node.
#[tokio::test]
async fn each_record_in_the_backups_of_releases_is_decoded() {
    for entry in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/backup/golden")).unwrap()
    {
        let backup = std::fs::read(entry.unwrap().path()).unwrap();
        let saved: u64 = verify(&backup[..]).unwrap().records.values().sum();
        assert_eq!(restore_and_decode(&backup).await.1, saved);
    }
}

/// Build b734912e wrote the file, and no later build may replace it. Its secrets
/// belong to no server.
#[tokio::test]
async fn the_oldest_supported_backup_is_restored() {
    use muster_proto::accounts::stored::CREDENTIALS;
    use muster_proto::runtime_settings::{LiveSettings, SETTINGS};
    use muster_proto::store::{CLUSTER, Codec};
    use muster_proto::{invitations::Token, room, sasl};
    use serde_json::json;
    let (new, count) = restore_and_decode(include_bytes!("golden/oldest.backup")).await;
    assert_eq!(count, 158);

    let store = &*new.storage;
    let hall = "hall@conference.localhost";
    let keys = CREDENTIALS
        .get("juliet@localhost")
        .read(store)
        .await
        .unwrap();
    assert!(sasl::is_password("pw", keys.as_ref(), 10_000));
    assert!(
        CREDENTIALS
            .get("paris@localhost")
            .read(store)
            .await
            .unwrap()
            .unwrap()
            .disabled
    );
    let stored = room::ROOM.get(hall).read(store).await.unwrap();
    assert_eq!(json!(stored)["config"]["password"], "rose");
    let ban = room::AFFILIATIONS
        .get(hall, &"tybalt@localhost".parse().unwrap())
        .read(store)
        .await
        .unwrap();
    assert_eq!(json!(ban)["affiliation"], "outcast");
    let domain = DOMAINS
        .with(Codec::<DomainRecord>::JSON)
        .get(CLUSTER, "mantua.example");
    assert_eq!(
        domain.read(store).await.unwrap().unwrap().state,
        DomainState::Suspended
    );
    let token = Token::parse("6183f2acc8f42ea27a835ad6", "localhost").unwrap();
    let invitation = INVITATIONS
        .get("localhost", &token.id)
        .read(store)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(invitation.name.as_deref(), Some("friar@localhost"));
    let live = LiveSettings::default();
    live.replace(
        "localhost",
        live.revision("localhost"),
        SETTINGS.raw().all("localhost").read(store).await.unwrap(),
    );
    let settings = live.for_domain("localhost");
    assert!(settings.blocked.contains("spammer@localhost") && !settings.blocks_all());
    assert!(
        settings.allowed.contains("verona.example")
            && settings.admins.contains("benvolio@localhost")
    );
}

#[tokio::test]
async fn the_tokens_of_an_older_backup_are_restored_as_digests() {
    use muster_proto::invitations::Token;
    let token = Token::new("capulet.lit".parse().unwrap(), [7; 12]);
    let mut backup = Vec::new();
    let new = Server::new(IN_DIRECTORY).await;
    let mut writer = Writer::begin(&mut backup, &Header::default()).unwrap();
    for (collection, field, value) in [
        (INVITATIONS.name, token.to_string(), "{}".to_owned()),
        (
            ISSUED_INVITATIONS.name,
            format!("capulet.lit/{token}"),
            "{}".to_owned(),
        ),
        (
            RESERVATIONS.name,
            "a@capulet.lit".to_owned(),
            format!(r#"{{"id":"{token}","expires":1}}"#),
        ),
    ] {
        let position = Position::Field(&field);
        let value = value.as_bytes();
        writer
            .item(&Item::Record(Record {
                collection,
                owner: "capulet.lit",
                position,
                value,
            }))
            .unwrap();
    }
    writer.finish().unwrap();
    new.restore(&backup).await.unwrap();
    let mut stored = String::new();
    let mut visit = |record: Record<'_>| {
        stored += &format!(
            "{:?} {}",
            record.position,
            String::from_utf8_lossy(record.value)
        );
        ControlFlow::Continue(())
    };
    storage::scan(&new.config.storage, &mut visit)
        .await
        .unwrap();
    assert_eq!(
        [token.to_string(), token.id].map(|text| stored.matches(&text).count()),
        [0, 3]
    );
}

#[tokio::test]
async fn a_file_that_a_backup_has_had_is_expected_until_its_loss_is_accepted() {
    let server = Server::filled().await;
    let path = |slot: &FileLocation| {
        let day = server.config.upload.directory.join(slot.day().to_string());
        std::fs::create_dir_all(&day).unwrap();
        day.join(slot.file())
    };
    let lost = path(&server.add_slot(today(), 1).await);
    let expired = path(&server.add_slot(100, 2).await);
    let _unused = server.add_slot(today(), 3).await;
    for file in [&lost, &expired] {
        std::fs::write(file, "rose").unwrap();
    }
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    for file in [&lost, &expired] {
        std::fs::remove_file(file).unwrap();
    }
    assert_eq!(server.lost_files(Files::All).await, (1, true));
    assert_eq!(server.lost_files(Files::None).await, (0, false));
    // A backup follows no link, so it would lack this file too.
    std::os::unix::fs::symlink(server.file(), &lost).unwrap();
    assert_eq!(server.lost_files(Files::All).await, (1, true));

    assert_eq!(server.lost_files(Files::Remaining).await, (1, false));
    assert_eq!(server.lost_files(Files::All).await, (0, false));
}

#[tokio::test]
async fn the_first_backup_after_an_upgrade_fails_if_most_listed_uploads_have_no_file() {
    let server = Server::filled().await;
    let kept = server.add_slot(today(), 0).await;
    let day = server.config.upload.directory.join(today().to_string());
    std::fs::create_dir_all(&day).unwrap();
    std::fs::write(day.join(kept.file()), "rose").unwrap();
    for number in 1..10 {
        server.add_slot(today(), number).await;
    }

    for _ in 0..2 {
        assert_eq!(server.lost_files(Files::All).await, (9, true));
    }
    assert_eq!(server.lost_files(Files::Remaining).await, (9, false));
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    // From now on, nodes record each upload, so a slot without a record was cancelled.
    for number in 10..30 {
        server.add_slot(today(), number).await;
    }
    assert_eq!(server.lost_files(Files::All).await, (0, false));
}

#[tokio::test]
async fn a_backup_without_the_directory_of_uploads_is_incomplete() {
    let old = Server::filled().await;
    let mut new = Server::new(IN_DIRECTORY).await;
    new.restore(&old.backup().await).await.unwrap();

    std::fs::remove_dir_all(&new.config.upload.directory).unwrap();
    assert!(new.lost_files(Files::All).await.1, "it does not exist");
    std::fs::write(&new.config.upload.directory, "").unwrap();
    assert!(new.lost_files(Files::All).await.1, "it cannot be read");
    new.config.options.upload = None;
    assert_eq!(
        new.lost_files(Files::All).await,
        (1, true),
        "uploads are off"
    );
}

#[tokio::test]
async fn a_record_that_no_restore_would_accept_ends_the_backup() {
    let server = Server::filled().await;
    server
        .write(vec![Write::Put(Key::new("not a name", "a"), vec![])])
        .await;

    let error = create(&server.config, Files::All, io::sink())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("\"not a name\""), "{error}");
}

#[tokio::test]
async fn a_restored_site_starts_only_with_a_new_generation() {
    use muster_proto::site::{Site, SiteTable};
    let site = |name: &str| Site::new(name, None, vec![format!("{name}.example:7300")]).unwrap();
    let old = Server::new(IN_DIRECTORY).await;
    let mut table = SiteTable::first(site("verona"));
    let restored = async |table: &SiteTable| {
        old.write(vec![table.write()]).await;
        let new = Server::new(IN_DIRECTORY).await;
        new.restore(&old.backup().await).await.unwrap();
        new
    };
    let generation = async |server: &Server| {
        let table = muster_sites::read_site_table(&*server.storage).await;
        table.unwrap().unwrap().own().unwrap().generation
    };

    let alone = restored(&table).await;
    alone.start().await.unwrap();
    assert!(generation(&alone).await > 0);

    table.add(site("mantua")).unwrap();
    let new = restored(&table).await;
    assert!(matches!(
        new.start().await,
        Err(StartError::UnrecoveredSite)
    ));
    assert_eq!(generation(&new).await, 0);
    let cluster = cluster_setup::cluster(&new.config).unwrap();
    muster_fleet::sites::recover(&cluster, &*new.storage, &[], false)
        .await
        .unwrap();
    new.start().await.unwrap();
    assert!(generation(&new).await > 0);

    let new = Server::new(IN_DIRECTORY).await;
    let backup = old.backup().await;
    let summary = verify(&backup[..]).unwrap();
    let choices = Choices {
        recovers_site: true,
        ..EVERYTHING
    };
    restore(&new.config, &*new.storage, &summary, choices, &backup[..])
        .await
        .unwrap();
    new.start().await.unwrap();
    assert!(generation(&new).await > 0);
}

#[tokio::test]
async fn every_changed_byte_and_every_truncation_is_found() {
    let backup = Server::filled().await.backup().await;
    for at in 0..backup.len() {
        let mut changed = backup.clone();
        changed[at] ^= 1 << (at % 8);
        assert!(
            verify(&changed[..]).is_err() && verify(&backup[..at]).is_err(),
            "byte {at}"
        );
    }
    assert!(matches!(
        verify(&[&backup[..], b"\n"].concat()[..]),
        Err(BackupError::Damaged(_))
    ));
    assert!(matches!(
        verify(&b"SQLite format 3\0"[..]),
        Err(BackupError::Foreign)
    ));
    assert!(matches!(
        verify(&b"muster backup 2\n"[..]),
        Err(BackupError::Newer)
    ));
}

#[test]
fn hostile_items_and_newer_records_are_refused_in_spite_of_a_correct_checksum() {
    let verified = |records, kind, parts: [&[u8]; 4]| {
        let mut bytes = Vec::new();
        let mut writer = Writer::begin(
            &mut bytes,
            &Header {
                records,
                ..Header::default()
            },
        )
        .unwrap();
        writer
            .parts(kind, parts)
            .and_then(|()| writer.finish())
            .unwrap();
        verify(&bytes[..])
    };
    let file = |path: &str| {
        verified(
            1,
            b'U',
            [
                b"",
                b"",
                &[0; 8],
                path.replace("ID", &"A".repeat(24)).as_bytes(),
            ],
        )
    };
    assert_eq!(file("1/ID/a.png").unwrap().files, 1);
    for path in [
        "/etc/passwd",
        "../ID/a",
        "1/../a",
        "1/ID/..",
        "1/ID/..%2F..%2Fa",
        "1/ID/a%00",
        "incoming/ID/a",
    ] {
        assert!(matches!(file(path), Err(BackupError::Damaged(_))), "{path}");
    }
    assert!(
        verified(1, b'D', [b"a", b"", b"", b""]).is_ok()
            && verified(1, b'D', [b"a:b", b"", b"", b""]).is_err()
    );
    assert!(verified(1, b'E', [b"a", b"", &[255; 8], b""]).is_err());
    assert!(verified(1, b'L', [b"", b"", b"", b"\x1b[2J"]).is_err());
    assert!(matches!(
        verified(u8::MAX, b'D', [b"a", b"", b"", b""]),
        Err(BackupError::Newer)
    ));
}

#[tokio::test]
async fn a_store_with_any_data_is_refused_and_stays_unchanged() {
    let backup = Server::filled().await.backup().await;
    let new = Server::new(IN_DIRECTORY).await;
    let message = Write::Append(HISTORY.key("hall@conference.capulet.lit"), 1, vec![]);
    new.storage
        .write(Batch::unfenced(vec![message]))
        .await
        .unwrap();
    let before = new.records().await;
    let error = new.restore(&backup).await.unwrap_err().to_string();
    assert!(
        error.contains("not empty: it has history of hall@"),
        "{error}"
    );
    assert!(
        new.records().await == before && !new.config.secret_file().exists() && !new.file().exists()
    );
}

#[tokio::test]
async fn an_interrupted_restore_keeps_nodes_out_until_it_is_repeated() {
    let old = Server::filled().await;
    let new = Server::new(IN_DIRECTORY).await;
    let backup = old.backup().await;
    let summary = verify(&backup[..]).unwrap();
    let cut = restore(
        &new.config,
        &*new.storage,
        &summary,
        EVERYTHING,
        &backup[..backup.len() - 1],
    )
    .await;
    assert!(cut.unwrap_err().to_string().contains("incomplete"));
    assert!(matches!(
        new.start().await,
        Err(StartError::IncompleteRestore)
    ));
    assert!(
        create(&new.config, Files::All, std::io::sink())
            .await
            .is_err()
    );
    let other = Server::new(IN_DIRECTORY).await.backup().await;
    assert!(
        new.restore(&other)
            .await
            .unwrap_err()
            .to_string()
            .contains("another backup")
    );
    new.restore(&backup).await.unwrap();
    new.start().await.unwrap();
    assert!(
        new.restore(&backup)
            .await
            .unwrap_err()
            .to_string()
            .contains("not empty")
    );
}

#[tokio::test]
async fn the_secret_goes_into_a_key_file_and_a_node_with_the_replaced_one_is_refused() {
    let backup = Server::filled().await.backup().await;
    let mut new = Server::new(IN_DIRECTORY).await;
    let path = new.directory.path().join("cluster.key");
    let key = [b'k'; 200];
    new.config.cluster.key_file = Some(path.clone());
    write_private(&path, &key).unwrap();
    new.restore(&backup).await.unwrap();
    let file = KeyFile::read(&path).unwrap();
    assert_eq!(
        (&file.primary.0[..], &file.auth.unwrap().0[..]),
        (&key[..], SECRET)
    );
    new.start().await.unwrap();
    write_private(&path, &key).unwrap();
    assert!(matches!(new.start().await, Err(StartError::ReplacedSecret)));
}

/// The state of an imitated bucket.
#[derive(Default)]
struct Bucket {
    files: BTreeMap<String, Vec<u8>>,
    /// The status and the code of the next answers.
    errors: Vec<(u16, &'static str)>,
}

impl Bucket {
    /// A server whose uploads are in a new bucket.
    async fn with_server() -> (Arc<Mutex<Self>>, Server) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let bucket = Arc::<Mutex<Self>>::default();
        let served = bucket.clone();
        std::thread::spawn(move || {
            for tcp in listener.incoming() {
                served.lock().unwrap().serve(BufReader::new(tcp.unwrap()));
            }
        });

        let upload = format!(
            "store = \"s3\"\nbucket_url = \"http://{address}\"\naccess_key = \"a\"\nsecret_key_file = \"s3.secret\"\n"
        );
        (bucket, Server::new(&upload).await)
    }

    fn serve(&mut self, mut tcp: BufReader<std::net::TcpStream>) {
        let lines = tcp.by_ref().lines().map(Result::unwrap);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let length = head
            .iter()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut content = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        tcp.read_exact(&mut content).unwrap();

        let (method, target) = head[0].split_once(" /").unwrap();
        let path = target.split_once('?').unwrap().0;
        let error = |(status, code)| (status, format!("<Code>{code}</Code>").into_bytes());
        let (status, body) = match (self.errors.pop(), method, self.files.get(path)) {
            (Some(planned), ..) => error(planned),
            (None, "PUT", _) => (
                200,
                self.files
                    .insert(path.to_owned(), content)
                    .unwrap_or_default(),
            ),
            (None, _, Some(file)) => (200, file.clone()),
            (None, _, None) => error((404, "NoSuchKey")),
        };

        let length = body.len();
        let head =
            format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
        tcp.get_mut()
            .write_all(&[head.as_bytes(), &body].concat())
            .unwrap();
    }
}

#[tokio::test]
async fn one_status_500_of_a_bucket_ends_neither_a_restore_nor_a_backup() {
    let (bucket, server) = Bucket::with_server().await;
    let fail_once = || bucket.lock().unwrap().errors.push((500, "InternalError"));
    let backup = Server::filled().await.backup().await;

    fail_once();
    server.restore(&backup).await.unwrap();
    assert_eq!(bucket.lock().unwrap().files[&location().path()], b"rose");

    fail_once();
    assert_eq!(verify(&server.backup().await[..]).unwrap().file_bytes, 4);
    assert!(bucket.lock().unwrap().errors.is_empty());
}

#[tokio::test]
async fn a_bucket_that_withholds_a_file_makes_a_backup_incomplete() {
    let (bucket, server) = Bucket::with_server().await;
    server
        .restore(&Server::filled().await.backup().await)
        .await
        .unwrap();

    for (error, lost) in [
        ((404, "NoSuchKey"), 1),
        ((403, "AccessDenied"), 1),
        ((404, "NoSuchBucket"), 0),
        ((403, "SignatureDoesNotMatch"), 0),
    ] {
        bucket.lock().unwrap().errors.push(error);
        assert_eq!(
            server.lost_files(Files::All).await,
            (lost, true),
            "{error:?}"
        );
    }
    assert_eq!(server.lost_files(Files::All).await, (0, false));
}

#[tokio::test]
async fn a_backup_of_a_bucket_tells_cancelled_uploads_from_an_empty_bucket() {
    let (bucket, server) = Bucket::with_server().await;
    server.add_slot(today(), 1).await;
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    // Cancelled uploads do not add up from run to run.
    server.add_slot(today(), 2).await;
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    for number in [4, 5] {
        server.add_slot(today(), number).await;
    }
    assert_eq!(server.lost_files(Files::All).await, (2, true));
    assert_eq!(server.lost_files(Files::Remaining).await, (2, false));
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    // A legal hold keeps such an old file, or the clock of this machine is wrong.
    let old = server.add_slot(100, 3).await;
    bucket
        .lock()
        .unwrap()
        .files
        .insert(old.path(), b"rose".into());
    assert_eq!(verify(&server.backup().await[..]).unwrap().files, 1);
}

#[tokio::test]
async fn a_bucket_that_loses_the_files_since_the_last_backup_makes_the_next_one_incomplete() {
    let (bucket, server) = Bucket::with_server().await;
    let fill = |slot: &FileLocation| {
        let files = &mut bucket.lock().unwrap().files;
        files.insert(slot.path(), b"rose".into());
    };
    for number in 0..10 {
        fill(&server.add_slot(today(), number).await);
    }
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    // An app has retried an upload.
    for number in 10..13 {
        server.add_slot(today(), number).await;
    }
    assert_eq!(server.lost_files(Files::All).await, (0, false));

    let mut slots = Vec::new();
    for number in 20..26 {
        slots.push(server.add_slot(today(), number).await);
    }
    for _ in 0..2 {
        assert_eq!(server.lost_files(Files::All).await, (6, true));
    }

    // The failed runs have not recorded the one cancelled upload as a file.
    slots[1..].iter().for_each(fill);
    assert_eq!(server.lost_files(Files::All).await, (0, false));
}

#[tokio::test]
async fn cancelled_uploads_do_not_fail_the_first_backup_after_a_restore() {
    let old = Server::filled().await;
    old.backup().await;
    for number in 10..20 {
        old.add_slot(today(), number).await;
    }

    let (_bucket, new) = Bucket::with_server().await;
    new.restore(&old.backup().await).await.unwrap();
    assert_eq!(new.lost_files(Files::All).await, (0, false));
}

#[tokio::test]
async fn a_file_is_expected_until_its_last_day_by_the_accepted_date() {
    let (_bucket, server) = Bucket::with_server().await;
    let accepted = muster_actors::now().before(std::time::Duration::from_hours(40 * 24));
    // The date of a command can be an hour later, and so on the next day.
    let noon = Timestamp(muster_proto::upload::day(accepted) * 86_400_000 + 43_200_000);
    let last_day = muster_proto::upload::day(noon) - server.config.upload.days_max;
    let mut writes = vec![ACCEPTED_DATE.put(CLUSTER, &AcceptedDate::agreed(noon))];
    for day in [last_day - 1, last_day] {
        writes.push(finish(&server.add_slot(day, day).await));
    }

    server.write(writes).await;
    assert_eq!(server.lost_files(Files::All).await, (1, true));
}
