//! The mark, the expiry, and the requests to a bucket.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::sync::mpsc;

use muster_actors::storage::{Memory, Storage};
use muster_config::BucketRole;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::archive::DAY;
use muster_proto::options::Domain;
use muster_proto::upload::{AccessKey, Bucket, day};

use super::mark::MARK;
use super::*;

const JULIET: &str = "juliet@capulet.lit";
const OK: &str = "200 -\r\ncontent-length: 4\r\n\r\nrose";
const CUT: &str = "200 -\r\ncontent-length: 4\r\n\r\nro";
const BUSY: &str = "503 -\r\ncontent-length: 0\r\n\r\n";
const DENIED: &str = "403 -\r\ncontent-length: 19\r\n\r\n<Code>AccessDenied<";

fn config(folder: &Path, upload: &str) -> Config {
    let text = format!(
        "[[domain]]\nname = 'capulet.lit'\n[upload]\nurl = 'https://files.capulet.lit'\n{upload}"
    );
    Config::parse(&folder.join("muster.toml"), &text, &[]).unwrap()
}

fn in_directory(folder: &Path, name: &str) -> Config {
    config(
        folder,
        &format!("store = 'directory'\ndirectory = '{name}'"),
    )
}

fn in_bucket(url: &str, secret_file: &Path) -> Config {
    let path = secret_file.display();
    let keys = format!("bucket_url = '{url}'\naccess_key = 'a'\nsecret_key_file = '{path}'");
    config(
        secret_file.parent().unwrap(),
        &format!("store = 's3'\n{keys}"),
    )
}

fn file(day: u64, name: &str) -> FileLocation {
    FileLocation::new(&day.to_string(), &"A".repeat(24), name).unwrap()
}

/// Adds a slot of this age to the index.
async fn add_slot(store: &dyn Storage, account: &str, age: u64) -> FileLocation {
    let location = file(day(muster_actors::now()) - age, account);
    let domain = account.rsplit('@').next().unwrap();
    let writes = vec![
        ACCOUNTS.set(domain, account, &()),
        files::record(account, location.day() * DAY, &location),
        files::finish(&location),
    ];
    Store::write(store, writes).await.unwrap();
    location
}

fn put(config: &Config, location: &FileLocation) {
    let directory = FileDirectory::open(&config.upload.directory).unwrap();
    let (upload, file) = directory.begin(location).unwrap();
    upload.publish(&file).unwrap();
}

#[tokio::test]
async fn only_the_marked_directory_is_used_until_the_operator_marks_another_one() {
    let folder = tempfile::tempdir().unwrap();
    let [own, bare, foreign] = ["own", "bare", "foreign"].map(|it| in_directory(folder.path(), it));
    let [store, other]: [&dyn Storage; 2] = [&Memory::default(), &Memory::default()];
    claim(&own, store).await.unwrap();
    claim(&foreign, other).await.unwrap();
    fs::create_dir(&bare.upload.directory).unwrap();

    assert!(claim(&foreign, store).await.is_err());
    let Err(FileStoreError::Directory { id, path }) = claim(&bare, store).await else {
        panic!("a bare mount point is refused");
    };
    assert_eq!(fs::read_dir(&path).unwrap().count(), 0);

    fs::write(path.join(MARK), format!("{id}\r\n")).unwrap();
    claim(&bare, store).await.unwrap();
    FileDirectory::at(&path).begin(&file(1, "a")).unwrap();
}

#[tokio::test]
async fn a_directory_without_a_mark_is_accepted_if_it_has_the_listed_uploads() {
    let folder = tempfile::tempdir().unwrap();
    let [own, bare] = ["own", "bare"].map(|it| in_directory(folder.path(), it));
    let store: &dyn Storage = &Memory::default();
    put(&own, &add_slot(store, JULIET, 0).await);
    assert!(claim(&bare, store).await.is_err());

    // An earlier version has prepared the bare mount point. One slot could be unused.
    FileDirectory::open(&bare.upload.directory).unwrap();
    verify(&bare, store).await.unwrap();
    for age in [1, 2] {
        add_slot(store, JULIET, age).await;
    }
    assert!(claim(&bare, store).await.is_err());

    claim(&own, store).await.unwrap();
    assert!(FileDirectory::at(&own.upload.directory).is_marked());
}

#[tokio::test]
async fn the_files_of_a_suspended_domain_expire_only_after_the_suspension() {
    let folder = tempfile::tempdir().unwrap();
    let config = in_directory(folder.path(), "files");
    let store: Arc<dyn Storage> = Arc::new(Memory::default());
    let mut slots = Vec::new();
    for (account, age) in [(JULIET, 30), (JULIET, 31), ("romeo@tenant.lit", 31)] {
        slots.push(add_slot(&*store, account, age).await);
        put(&config, slots.last().unwrap());
    }
    let host = AccountService::of_store(store, config.options.clone(), None);
    let directory = FileDirectory::at(&config.upload.directory);

    for (state, is_kept) in [(DomainState::Suspended, true), (DomainState::Active, false)] {
        let tenant = Domain {
            name: "tenant.lit".into(),
            state,
            ..Domain::default()
        };
        config
            .options
            .domains
            .apply([(tenant.name.clone(), Some(tenant))]);
        sweep(&config, &host).await.unwrap();
        let exist = Vec::from_iter(slots.iter().map(|it| directory.path_of(it).exists()));
        assert_eq!(exist, [true, false, is_kept]);
    }
    assert_eq!(files::is_finished(&host, &slots[0]).await, Ok(true));
    assert_eq!(files::is_finished(&host, &slots[1]).await, Ok(false));
}

/// The head and the body of a request.
type Received = (String, String);

/// A bucket that gives these answers in turn. An empty one only closes the connection. Returns its
/// URL, and its requests.
fn bucket(answers: &'static [&str]) -> (String, mpsc::Receiver<Received>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();

    std::thread::spawn(move || {
        for answer in answers {
            let (mut tcp, _) = listener.accept().unwrap();
            let mut reader = BufReader::new(&tcp);
            let lines = reader.by_ref().lines().map(Result::unwrap);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let length = head
                .iter()
                .find_map(|it| it.strip_prefix("content-length: "));
            let body = reader.take(length.map_or(0, |it| it.parse().unwrap()));
            let _ = sender.send((head.join("\n"), io::read_to_string(body).unwrap()));

            if let Some((status, rest)) = answer.split_once("\r\n") {
                let answer = format!("HTTP/1.1 {status}\r\nconnection: close\r\n{rest}");
                tcp.write_all(answer.as_bytes()).unwrap();
            }
        }
    });
    (url, requests)
}

fn client(answers: &'static [&str]) -> (BucketClient, mpsc::Receiver<Received>) {
    let (url, requests) = bucket(answers);
    let bucket = Bucket {
        url: url.parse().unwrap(),
        region: "r".into(),
        access_key: AccessKey::permanent("a", "s").into(),
    };
    let config = in_directory(&std::env::temp_dir(), "files");
    let client = BucketClient::new(&config, bucket, Duration::from_secs(60));
    (client, requests)
}

#[test]
fn a_deletion_is_signed_and_repeated_until_the_bucket_refuses_it() {
    let (client, requests) = client(&[BUSY, OK, DENIED, OK]);
    let location = file(100, "a.jpg");
    client.delete(&location).unwrap();
    let error = client.delete(&location).unwrap_err();
    assert!(error.to_string().ends_with("403 AccessDenied"), "{error}");

    let is_signed = |line: &str| line.starts_with("DELETE /100/A") && line.contains("Signature=");
    assert_eq!(requests.try_iter().filter(|it| is_signed(&it.0)).count(), 3);
}

/// An answer with a page of versions.
macro_rules! versions {
    ($($part:expr),+) => {
        concat!("200 -\r\n\r\n<ListVersionsResult xmlns='s3'>", $($part),+, "</ListVersionsResult>")
    };
}

#[test]
fn a_bucket_with_versions_loses_each_version_of_a_deleted_file() {
    const HIDDEN: &str = "204 -\r\nx-amz-delete-marker: true\r\n\r\n";
    const FIRST_PAGE: &str = versions!(
        "<DeleteMarker><Key>1/AAAAAAAAAAAAAAAAAAAAAAAA/é</Key><VersionId>a</VersionId></DeleteMarker>",
        "<IsTruncated>true</IsTruncated><NextKeyMarker>k</NextKeyMarker>",
        "<NextVersionIdMarker>a</NextVersionIdMarker>"
    );
    const LAST_PAGE: &str = versions!(
        "<Version><Key>1/AAAAAAAAAAAAAAAAAAAAAAAA/é</Key><VersionId>b</VersionId></Version>",
        "<Version><Key>1/AAAAAAAAAAAAAAAAAAAAAAAA/é2</Key><VersionId>c</VersionId></Version>"
    );
    let (client, requests) = client(&[HIDDEN, DENIED, FIRST_PAGE, LAST_PAGE, OK, HIDDEN]);
    let error = client.delete(&file(1, "é")).unwrap_err();
    assert!(error.to_string().contains("ListBucketVersions"), "{error}");
    client.delete(&file(1, "é")).unwrap();

    let query = |(line, _): Received| {
        let (_, query) = line.split_once("SignedHeaders=host").unwrap();
        let (query, _) = query.split_once("&X-Amz-Signature").unwrap();
        query.replace("1%2FAAAAAAAAAAAAAAAAAAAAAAAA%2F%C3%A9", "KEY")
    };
    assert_eq!(
        Vec::from_iter(requests.try_iter().map(query)),
        [
            "",
            "&prefix=KEY&versions=",
            "&prefix=KEY&versions=",
            "&key-marker=k&prefix=KEY&version-id-marker=a&versions=",
            "&versionId=b",
            "&versionId=a"
        ]
    );
}

#[test]
fn a_missing_file_counts_as_deleted_but_a_missing_bucket_does_not() {
    let (client, _) = client(&[
        "404 -\r\n\r\n<Code>NoSuchKey<",
        "404 -\r\n\r\n<Code>NoSuchBucket<",
    ]);
    client.delete(&file(1, "a")).unwrap();
    assert!(client.delete(&file(1, "a")).is_err());
}

#[test]
fn a_repeated_upload_has_the_whole_file() {
    let (client, requests) = client(&[BUSY, "", OK]);
    client
        .upload(&file(1, "a"), 4, &mut "rose".as_bytes())
        .unwrap();
    assert_eq!(
        Vec::from_iter(requests.try_iter().map(|it| it.1)),
        ["rose"; 3]
    );
}

#[test]
fn a_download_survives_a_broken_connection_and_has_a_limit() {
    let (client, _) = client(&[BUSY, CUT, OK, OK]);
    let Ok(Download::Found { content, .. }) = client.download(&file(1, "a"), 4) else {
        panic!("the third attempt succeeds");
    };
    assert_eq!(io::read_to_string(content).unwrap(), "rose");
    assert!(client.download(&file(1, "a"), 3).is_err());
}

#[tokio::test]
async fn another_bucket_is_accepted_only_if_it_has_the_listed_uploads() {
    let folder = tempfile::tempdir().unwrap();
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, "secret").unwrap();
    let in_bucket = |answers| in_bucket(&bucket(answers).0, secret.path());
    let store: &dyn Storage = &Memory::default();
    claim(&in_directory(folder.path(), "files"), store)
        .await
        .unwrap();
    add_slot(store, JULIET, 0).await;

    let refused = claim(&in_bucket(&[DENIED, DENIED]), store).await;
    assert!(
        matches!(refused, Err(FileStoreError::Bucket(_))),
        "{refused:?}"
    );
    claim(&in_bucket(&[OK]), store).await.unwrap();
    assert!(
        claim(&in_directory(folder.path(), "empty"), store)
            .await
            .is_err()
    );
}

/// An answer with a page of objects.
macro_rules! objects {
    ($($part:expr),+) => {
        concat!("200 -\r\n\r\n<ListBucketResult xmlns='s3'>", $($part),+, "</ListBucketResult>")
    };
}

/// The journal `vault` in this folder of a bucket that gives these answers.
fn journal(folder: &str, answers: &'static [&str]) -> (JournalFiles, mpsc::Receiver<Received>) {
    let (url, requests) = bucket(answers);
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, "secret").unwrap();
    let config = in_bucket(&url, secret.path());
    muster_base::setup::bucket(&config).unwrap();

    let journal = JournalFiles::new(&config, "vault", &format!("s3:{url}{folder}"));
    (journal.unwrap(), requests)
}

/// The names of the files of a journal.
fn names(journal: &JournalFiles) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    journal.for_each(|name, _| {
        names.push(name.to_owned());
        Ok(())
    })?;
    Ok(names)
}

/// Amazon requires the header for a bucket with a default retention ("PutObject" in the API
/// reference of Amazon S3).
#[tokio::test]
async fn a_journal_sends_the_checksum_for_object_lock_and_shows_the_code_of_a_refusal() {
    let (journal, requests) = journal("", &[BUSY, OK, "400 -\r\n\r\n<Code>InvalidRequest<"]);
    let post = || journal.keep(b"{}".to_vec());
    post().await.unwrap();
    let error = post().await.unwrap_err();
    assert!(error.to_string().ends_with("400 InvalidRequest"), "{error}");

    let has_checksum = |(head, _): &Received| {
        head.contains("SignedHeaders=content-md5%3Bhost")
            && head.contains("\ncontent-md5: mZFLkyvTelC5g8XnyQrpOw==")
    };
    assert_eq!(requests.try_iter().filter(has_checksum).count(), 3);
}

#[test]
fn only_a_page_that_is_not_truncated_ends_the_listing_of_a_journal() {
    const EMPTY: &str = objects!(
        "<IsTruncated>true</IsTruncated><NextContinuationToken>a+b</NextContinuationToken>"
    );
    const LAST: &str = objects!("<Contents><Key>vault/1/é</Key></Contents>");
    let (journal, requests) = journal("", &[EMPTY, BUSY, LAST, CUT, OK, EMPTY, EMPTY]);

    assert_eq!(names(&journal).unwrap(), ["vault/1/é"]);
    let heads = Vec::from_iter(requests.try_iter().map(|it| it.0));
    assert!(heads[2].contains("&continuation-token=a%2Bb&"), "{heads:?}");
    assert!(heads[4].starts_with("GET /vault/1/%C3%A9?"), "{heads:?}");

    let error = names(&journal).unwrap_err();
    assert!(error.to_string().contains("has no end"), "{error}");
}

#[test]
fn a_journal_in_a_folder_is_listed_in_its_bucket_and_a_refusal_names_the_permission() {
    const NO_KEY: &str = "404 -\r\n\r\n<Code>NoSuchKey<";
    const PAGE: &str = objects!("<Contents><Key>chat/vault/1</Key></Contents>");
    let (journal, requests) = journal("/chat", &[NO_KEY, PAGE, OK, NO_KEY, DENIED]);

    assert_eq!(names(&journal).unwrap(), ["vault/1"]);
    let heads = Vec::from_iter(requests.try_iter().map(|it| it.0));
    assert!(heads[1].contains("&prefix=chat%2Fvault%2F&"), "{heads:?}");
    assert!(heads[2].starts_with("GET /chat/vault/1?"), "{heads:?}");

    let error = names(&journal).unwrap_err();
    assert!(error.to_string().contains("s3:ListBucket:"), "{error}");
}

/// An answer with a key of a role, as the services for instances and for containers give it.
macro_rules! key {
    ($id:literal, $year:literal) => {
        concat!(
            "200 -\r\n\r\n",
            r#"{"Code":"Success","SecretAccessKey":"s","Token":"t/=","AccessKeyId":""#,
            $id,
            r#"","Expiration":""#,
            $year,
            r#"-01-01T00:00:00Z"}"#
        )
    };
}

/// The client of a role whose service gives these answers. It ignores the environment of the test,
/// and each of its addresses leads to that service.
fn role(
    role: BucketRole,
    token_file: &Path,
    answers: &'static [&str],
) -> (RoleClient, mpsc::Receiver<Received>) {
    let (url, requests) = bucket(answers);
    let (url, file) = (format!("{url}/"), token_file.to_str().unwrap());
    let variables = [
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*url),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url),
        ("AWS_ENDPOINT_URL_STS", &url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file),
        ("AWS_ROLE_ARN", "chat"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let variables = variables.into();
    (RoleClient { role, variables }, requests)
}

#[test]
fn each_kind_of_role_gets_the_key_that_signs_requests() {
    const SESSION: &str = "200 -\r\n\r\nproof";
    const NAME: &str = "200 -\r\n\r\nchat\n";
    const KEY: &str = key!("new", 2999);
    const ASSUMED: &str = "200 -\r\n\r\n<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult>\
        <Credentials><AccessKeyId>new</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
        <SessionToken>t/=</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials>\
        </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
    let token_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token_file, "proof\n").unwrap();
    let cases: [(_, &'static [&str], _); 3] = [
        (
            BucketRole::Instance,
            &[BUSY, SESSION, NAME, KEY],
            [
                "GET /latest/meta-data/iam/security-credentials/chat ",
                "x-aws-ec2-metadata-token: proof",
            ],
        ),
        (
            BucketRole::Container,
            &[BUSY, KEY],
            ["GET / ", "authorization: proof"],
        ),
        (
            BucketRole::WebIdentity,
            &[BUSY, ASSUMED],
            ["POST / ", "RoleArn=chat&WebIdentityToken=proof&"],
        ),
    ];

    for (kind, answers, [start, proof]) in cases {
        let (role, asked) = role(kind, token_file.path(), answers);
        let (mut client, requests) = client(&[OK, OK]);
        client.bucket.access_key = Default::default();
        client.role = Some(role);

        // The service has no answer for a second key.
        for _ in 0..2 {
            client.delete(&file(1, "a")).unwrap();
            let (head, _) = requests.recv().unwrap();
            assert!(head.contains("Credential=new%2F"), "{head}");
            assert!(head.contains("&X-Amz-Security-Token=t%2F%3D&"), "{head}");
        }
        let (head, body) = asked.try_iter().last().unwrap();
        assert!(head.starts_with(start), "{head}");
        assert!(head.contains(proof) || body.contains(proof), "{head}{body}");
    }
}

#[test]
fn the_key_of_a_role_is_renewed_before_it_expires_and_when_the_bucket_calls_it_expired() {
    const EXPIRED: &str = "400 -\r\n\r\n<Code>ExpiredToken<";
    const KEYS: &[&str] = &[DENIED, key!("second", 2999), key!("third", 2999)];
    let token_file = tempfile::NamedTempFile::new().unwrap();
    let (mut client, requests) = client(&[OK, EXPIRED, OK]);
    client.role = Some(role(BucketRole::Container, token_file.path(), KEYS).0);
    client.bucket.access_key.replace(vec![AccessKey {
        expires: Some(muster_actors::now().after(bucket::KEY_TIME_MIN)),
        ..AccessKey::permanent("first", "s")
    }]);

    // The first renewal fails, but the old key is still valid.
    client.delete(&file(1, "a")).unwrap();
    client.delete(&file(1, "a")).unwrap();

    let id = |(head, _): Received| {
        let (_, rest) = head.split_once("Credential=").unwrap();
        rest.split_once('%').unwrap().0.to_owned()
    };
    let ids = Vec::from_iter(requests.try_iter().map(id));
    assert_eq!(ids, ["first", "second", "third"]);
}

#[test]
fn a_role_without_a_key_names_the_cause_and_tries_no_other_service() {
    let token_file = tempfile::NamedTempFile::new().unwrap();
    let (client, _) = client(&[]);
    let failure = |role: &RoleClient| role.renew(&client.bucket).unwrap_err().to_string();

    let (mut role, asked) = role(
        BucketRole::Container,
        token_file.path(),
        &[key!("old", 2001)],
    );
    assert!(failure(&role).contains("expired already"));
    token_file.close().unwrap();
    assert!(failure(&role).contains("No such file"));
    role.variables.remove("AWS_CONTAINER_CREDENTIALS_FULL_URI");
    assert!(failure(&role).contains("AWS_CONTAINER_CREDENTIALS_FULL_URI"));

    assert_eq!(asked.try_iter().count(), 1);
    assert_eq!(client.bucket.access_key.current().id, "a");
}
