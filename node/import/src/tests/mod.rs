//! Tests of the readers. The data in `tests/import` comes from real servers.

mod access;
mod apps;
mod damage;
mod databases;
mod encodings;
mod hostile;
mod linear;
mod rooms;
mod versions;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::xml::Element;
use crate::*;

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/import")
        .join(name)
}

/// Runs a program and returns its output.
fn run(command: &mut Command) -> Vec<u8> {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

fn unpack(case: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    run(Command::new("tar")
        .arg("-xf")
        .arg(data(&format!("{case}.tar.gz")))
        .arg("-C")
        .arg(directory.path()));
    directory
}

/// A directory with these files.
fn directory(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    directory
}

/// The records of a source.
#[derive(Debug, PartialEq)]
struct Contents(Vec<Record>);

/// The records of one variant.
macro_rules! all {
    ($contents:expr, $variant:ident) => {
        $contents
            .0
            .iter()
            .filter_map(|it| {
                if let Record::$variant(it) = it {
                    Some(it)
                } else {
                    None
                }
            })
            .collect::<Vec<_>>()
    };
}
use all;

impl Contents {
    fn with(location: &str, options: &Options) -> Result<Self, Error> {
        let mut last = Progress::default();
        let mut records = Source::open(location, options)?.read(&mut |progress| last = progress)?;
        let contents = Self(records.by_ref().collect::<Result<_, _>>()?);
        assert!(last.done == last.total && records.progress().done == records.progress().total);
        Ok(contents)
    }

    fn of(path: impl AsRef<Path>) -> Self {
        Self::with(path.as_ref().to_str().unwrap(), &Options::default()).unwrap()
    }

    fn account(&self, jid: &str) -> Option<&Account> {
        all!(self, Account)
            .into_iter()
            .find(|it| it.address.to_string() == jid)
            .map(|it| &**it)
    }

    fn accounts(&self) -> Vec<String> {
        all!(self, Account)
            .iter()
            .map(|account| account.address.to_string())
            .collect()
    }

    fn ids(&self) -> Vec<&str> {
        all!(self, Archived)
            .into_iter()
            .map(|message| message.id.as_str())
            .collect()
    }

    /// The reports, without the remarks about what a format cannot have.
    fn skipped(&self) -> Vec<String> {
        let reports = all!(self, Skipped)
            .into_iter()
            .filter(|it| !it.what.starts_with("any "));
        reports
            .map(|it| format!("{} at {}: {}", it.what, it.place, it.reason))
            .collect()
    }

    /// Asserts that the reports contain these texts, one each.
    #[track_caller]
    fn assert_skipped(&self, texts: &[&str]) {
        let skipped = self.skipped();
        let is_reported = |text: &&str| skipped.iter().any(|report| report.contains(text));
        assert!(
            skipped.len() == texts.len() && texts.iter().all(is_reported),
            "{skipped:#?}"
        );
    }

    fn archive(&self, owner: &str) -> Value {
        let messages = all!(self, Archived)
            .into_iter()
            .filter(|it| it.owner.to_string() == owner);
        let (ids, rows): (Vec<_>, Vec<_>) = messages
            .filter_map(|it| Some((&it.id, row(Some(it.time), &it.xml)?)))
            .unzip();
        json!({ "archive": rows, "archive_ids": ids })
    }

    fn node(&self, owner: &str, name: &str) -> Value {
        let is_wanted = |it: &Record| matches!(it, Record::Node(it) if it.owner.to_string() == owner && it.name == name);
        let mut records = self.0.iter().skip_while(|record| !is_wanted(record));
        let Some(Record::Node(node)) = records.next() else {
            return Value::Null;
        };
        let items = records.map_while(|it| {
            if let Record::Item(it) = it {
                Some((&it.id, digest(&it.xml)))
            } else {
                None
            }
        });
        json!({
            "access_model": node.config["pubsub#access_model"][0],
            "items": Value::from_iter(items),
            "affiliations": Value::from_iter(node.affiliations.iter().map(|it| (&it.jid, &*it.affiliation))),
            "subscriptions": Value::from_iter(node.subscribers.iter().map(|jid| (jid, "subscribed"))),
        })
    }

    fn check_account(&self, jid: &str, wanted: &Value) {
        let Some(account) = self.account(jid) else {
            return assert_eq!(wanted["login"], false, "{jid}");
        };
        assert!(
            accepts(account, wanted["password"].as_str().unwrap()),
            "{jid}"
        );
        let contact = |it: &Contact| {
            let subscription =
                [["none", "from"], ["to", "both"]][usize::from(it.to)][usize::from(it.from)];
            let ask = it.ask.then_some("subscribe");
            (
                it.jid.clone(),
                json!({ "name": it.name, "subscription": subscription, "ask": ask, "groups": it.groups }),
            )
        };
        let mut roster = Value::from_iter(account.roster.iter().map(contact));
        for group in all!(self, Group)
            .into_iter()
            .filter(|group| group.members.iter().any(|it| it == jid))
        {
            for other in group
                .members
                .iter()
                .filter(|it| *it != jid && group.displayed.contains(&group.id))
            {
                roster[other] = wanted["roster"][other].clone();
                assert_eq!(roster[other]["groups"], json!([group.name]));
            }
        }
        let offline = all!(self, Offline)
            .into_iter()
            .filter(|message| message.owner == account.address);
        let private = |xml: &String| {
            Element::parse(xml).map(|it| (format!("{{{}}}{}", it.ns, it.name), digest(xml)))
        };
        let private = Value::from_iter(account.private.iter().flat_map(private));
        let found = json!({
            "roster": roster,
            "requests": Vec::from_iter(account.requests.iter().map(|request| &request.from)),
            "blocked": account.blocked,
            "offline": Vec::from_iter(offline.map(|message| row(message.time, &message.xml))),
        });
        for found in [found, self.archive(jid)].iter() {
            compare(jid, found, wanted);
        }
        for (key, digest) in entries(&wanted["private"]) {
            assert_eq!(private[key], *digest, "{jid} {key}");
        }
        for (name, node) in entries(&wanted["pep"]) {
            compare(&format!("{jid} {name}"), &self.node(jid, name), node);
        }
        if let Some(it) = &account.archive_preferences {
            compare(
                jid,
                &json!({ "archive_prefs": { "default": it.default, "never": it.never } }),
                wanted,
            );
        }
        let has_profile = account.vcard.is_some() || !self.node(jid, "urn:xmpp:vcard4").is_null();
        assert!(has_profile || wanted["vcard"]["FN"].is_null(), "{jid}");
    }

    /// Compares the records with what clients saw on the old server.
    fn check(&self, case: &str) {
        let expected: Value =
            serde_json::from_slice(&fs::read(data("expected.json")).unwrap()).unwrap();
        let expected = &expected[case];
        assert_eq!(self.accounts().len(), 14);
        for (jid, wanted) in entries(&expected["accounts"]) {
            self.check_account(jid, wanted);
        }
        assert_eq!(all!(self, Room).len(), entries(&expected["rooms"]).count());
        for room in all!(self, Room) {
            let jid = room.address.to_string();
            let wanted = &expected["rooms"][&jid];
            let field = |name| {
                room.config
                    .get(&format!("muc#roomconfig_{name}"))
                    .map_or("", |it| &it[0])
            };
            let found = json!({
                "config": Value::from_iter(entries(&wanted["config"]).map(|(name, _)| (name, field(name)))),
                "affiliations": Value::from_iter(room.affiliations.iter().map(|it| (&it.jid, &*it.affiliation))),
                "subject": room.subject.as_ref().unwrap().text,
            });
            for found in [found, self.archive(&jid)].iter() {
                compare(&jid, found, wanted);
            }
        }
        for message in all!(self, Archived)
            .into_iter()
            .filter(|message| message.is_room)
        {
            assert!(
                !message.xml.contains("@harbour.example"),
                "a real address remains: {}",
                message.xml
            );
        }
        for (key, wanted) in entries(&expected["pubsub"]) {
            let (service, name) = key.split_once(' ').unwrap();
            compare(key, &self.node(service, name), wanted);
        }
        assert_eq!(
            all!(self, Upload).len(),
            entries(&expected["uploads"]).count()
        );
        for (url, wanted) in entries(&expected["uploads"]) {
            let url = percent_encoding::percent_decode_str(url).decode_utf8_lossy();
            let upload = all!(self, Upload)
                .into_iter()
                .find(|it| url == format!("https://upload.harbour.example{}", it.url_path));
            let hash = openssl::sha::sha256(&fs::read(&upload.unwrap().file).unwrap());
            assert!(
                wanted["sha256"] == data_encoding::HEXLOWER.encode(&hash)
                    && upload.unwrap().uploader.is_some()
            );
        }
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Compares the facts that both sides have.
#[track_caller]
fn compare(subject: &str, found: &Value, wanted: &Value) {
    assert!(found.is_object(), "{subject} is missing");
    for (name, fact) in entries(found).filter(|(name, _)| wanted.get(name).is_some()) {
        assert_eq!(*fact, wanted[name], "{subject} {name}");
    }
}

/// The function `digest` of `check.py`.
fn digest(xml: &str) -> String {
    fn text(text: &str) -> String {
        let ascii = |unit| {
            if unit < 128 {
                char::from(unit as u8).to_string()
            } else {
                format!("\\u{unit:04x}")
            }
        };
        json!(text).to_string().encode_utf16().map(ascii).collect()
    }
    fn tree(element: &Element) -> String {
        let name = |name: &str| name.replace("xml:", "{http://www.w3.org/XML/1998/namespace}");
        let mut attributes: Vec<_> = element
            .attributes
            .iter()
            .map(|it| (name(&it.0), &it.1))
            .collect();
        attributes.sort();
        let attributes: Vec<_> = attributes
            .iter()
            .map(|it| format!("[{}, {}]", text(&it.0), text(it.1)))
            .collect();
        let mut parts = vec![(String::new(), String::new())];
        for child in &element.children {
            match child {
                xml::Child::Element(child) => parts.push((tree(child), String::new())),
                xml::Child::Text(more) => parts.last_mut().unwrap().1.push_str(more),
            }
        }
        let children: Vec<_> = parts[1..]
            .iter()
            .map(|it| format!("[{}, {}]", it.0, text(&it.1)))
            .collect();
        let tag = text(&format!("{{{}}}{}", element.ns, element.name));
        format!(
            "[{tag}, [{}], {}, [{}]]",
            attributes.join(", "),
            text(&parts[0].1),
            children.join(", ")
        )
    }
    data_encoding::HEXLOWER
        .encode(&openssl::sha::sha1(tree(&Element::parse(xml).unwrap()).as_bytes())[..8])
}

/// A message as `expected.json` has it.
fn row(time: Option<i64>, xml: &str) -> Option<Value> {
    let message = Element::parse(xml).unwrap();
    let encrypted = message
        .child("encrypted")
        .map(|it| format!("encrypted:{}", digest(&it.to_xml())));
    let time = time::OffsetDateTime::from_unix_timestamp(time? / 1_000_000).unwrap();
    let time = format!(
        "{}T{:02}:{:02}:{:02}",
        time.date(),
        time.hour(),
        time.minute(),
        time.second()
    );
    Some(json!([
        time,
        message.attribute("from"),
        encrypted.or(message.child("body").map(Element::text))?
    ]))
}

/// Whether the password gives the stored key (RFC 5802 §3).
fn accepts(account: &Account, password: &str) -> bool {
    use openssl::hash::MessageDigest;
    let keys = &account.credentials.as_ref().unwrap().scram[0];
    let hash = [
        MessageDigest::sha1(),
        MessageDigest::sha256(),
        MessageDigest::sha512(),
    ][keys.hash as usize];
    let mut salted = vec![0; hash.size()];
    openssl::pkcs5::pbkdf2_hmac(
        password.as_bytes(),
        &keys.salt,
        keys.iterations as usize,
        hash,
        &mut salted,
    )
    .unwrap();
    let key = openssl::pkey::PKey::hmac(&salted).unwrap();
    let sign = |text: &[u8]| {
        openssl::sign::Signer::new(hash, &key)
            .unwrap()
            .sign_oneshot_to_vec(text)
            .unwrap()
    };
    *openssl::hash::hash(hash, &sign(b"Client Key")).unwrap() == keys.stored_key
        && sign(b"Server Key") == keys.server_key
}

const PROSODY_REPORTS: [&str; 1] = ["The room was destroyed"];
const EJABBERD_REPORTS: [&str; 1] = ["privacy rule 2 for boss@far.example"];

#[test]
fn the_data_of_real_servers_is_what_their_clients_saw() {
    for (case, reports) in [
        ("prosody-files", &PROSODY_REPORTS[..]),
        ("prosody-sqlite", &PROSODY_REPORTS),
        ("prosody-xep0227", &[]),
        ("ejabberd-sqlite", &EJABBERD_REPORTS),
        ("ejabberd-mnesia", &EJABBERD_REPORTS),
        ("ejabberd-xep0227", &EJABBERD_REPORTS),
    ] {
        println!("{case}");
        let directory = unpack(case);
        let contents = Contents::of(directory.path());
        contents.check(case);
        contents.assert_skipped(reports);
        assert!(
            all!(contents, Skipped)
                .iter()
                .all(|it| it.damage == Damage::None)
        );
        assert_eq!(
            contents.accounts(),
            Contents::of(directory.path().join(case)).accounts()
        );
    }
}

#[test]
fn a_single_file_is_a_source_too() {
    for (case, file) in [
        ("prosody-sqlite", "prosody.sqlite"),
        ("ejabberd-mnesia", "ejabberd.dump"),
        ("ejabberd-xep0227", "20261225-070358.xml"),
    ] {
        let directory = unpack(case);
        Contents::of(directory.path().join(case).join(file)).check(case);
    }
}

#[test]
fn an_unusable_source_gets_advice() {
    let error = |path: &Path| {
        Contents::with(path.to_str().unwrap(), &Options::default())
            .unwrap_err()
            .to_string()
    };
    assert!(error(&data("prosody-files.tar.gz")).contains("Unpack it first"));
    assert!(error(&data("expected.json")).contains("Muster reads Prosody's"));
    assert!(error(&data("missing")).contains("No such file"));
    let users = "CREATE TABLE users (username text, password text); INSERT INTO users VALUES ('ada', 'pw');";
    assert!(error(directory(&[("dump.sql", users)]).path()).contains("--domain"));
    assert!(
        error(directory(&[("a.example.sql", users), ("b", "{tables,[]}.")]).path())
            .contains("two sources")
    );
    assert!(
        error(directory(&[("a.example.sql", &users.repeat(2))]).path())
            .contains("several databases")
    );
}

/// `ACCOUNTS` and `MESSAGES` set the size. With `--nocapture`, the test shows the speed and the
/// memory of the readers.
#[test]
fn generated_data_is_read_completely() {
    let size =
        |name, usual| std::env::var(name).map_or(usual, |count| count.parse::<u64>().unwrap());
    let accounts = size("ACCOUNTS", 20);
    let messages = size("MESSAGES", 200);
    for format in [
        "prosody-files",
        "prosody-sqlite",
        "ejabberd-sql",
        "ejabberd-mnesia",
        "xep0227",
    ] {
        let source = directory(&[]);
        let sizes = [
            format!("--accounts={accounts}"),
            format!("--messages={messages}"),
        ];
        run(Command::new("python3")
            .arg(data("generate.py"))
            .arg(format)
            .arg(source.path())
            .args(sizes));
        let start = std::time::Instant::now();
        let mut found = [0, 0];
        let mut last = Archived::default();
        let source = Source::open(source.path().to_str().unwrap(), &Options::default()).unwrap();
        for record in source.read(&mut |_| {}).unwrap() {
            match record.unwrap() {
                Record::Account(account) => {
                    found[0] +=
                        u64::from(account.credentials.is_some() && account.roster.len() == 10)
                }
                Record::Archived(message) => {
                    assert!((&last.owner, last.time) <= (&message.owner, message.time));
                    (last, found[1]) = (message, found[1] + 1);
                }
                other => {
                    assert!(
                        matches!(&other, Record::Skipped(it) if it.what.starts_with("any ")),
                        "{other:?}"
                    )
                }
            }
        }
        assert_eq!(found, [accounts, messages], "{format}");
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let peak = status
            .lines()
            .find(|line| line.starts_with("VmHWM"))
            .unwrap();
        println!(
            "{format}: {:.0} messages/s; {peak}",
            messages as f64 / start.elapsed().as_secs_f64()
        );
    }
}
