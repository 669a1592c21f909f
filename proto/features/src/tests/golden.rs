//! Stored data of this version and of each release, on file. The tests read all of them, and also
//! documents with fields of a later version. See [`muster_proto::wire`] for the permitted changes.
//!
//! `GOLDEN=write cargo test -p muster-features golden` writes the file of this version.

use std::path::{Path, PathBuf};

use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::accounts::{Change, records, stored};
use muster_proto::ns;
use muster_proto::sasl::Credentials;
use muster_proto::store::{Key, Write};
use muster_proto::versions::RELEASE_0_2;
use muster_proto::wire::{NEXT, OLDEST};

use crate::testing::{Client, World};

const JULIET: &str = "juliet@capulet.lit";
const ROOM: &str = "coven@conference.capulet.lit";
const NURSE: &str = "nurse@capulet.lit/phone";
/// Stands for a line break in the name of a field.
const LINE_BREAK: &str = "\\n";

fn file(version: u8) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/tests/golden/stored-{version}.txt"))
}

/// A test stage with stored data in each collection.
fn world() -> World {
    let mut world = crate::testing::new_world();
    let credentials = Credentials::derive("r0m30", std::array::from_fn(|at| at as u8), 16).unwrap();
    let juliet = JULIET.parse().unwrap();
    let account = stored::writes(&juliet, Change::Create(&credentials), None).unwrap();
    world
        .store
        .write(&[records::creation_writes(&juliet), account].concat())
        .unwrap();
    let romeo = world.enter("romeo@montague.lit/orchard");
    let juliet = world.enter("juliet@capulet.lit/balcony");
    world.says(
        romeo,
        "<presence type='subscribe' to='juliet@capulet.lit'/>",
    );
    world.says(
        juliet,
        "<presence type='subscribed' to='romeo@montague.lit'/>",
    );
    let item = "<item jid='romeo@montague.lit' name='Romeo'><group>Friends</group></item>";
    world.says(
        juliet,
        &format!(
            "<iq type='set' id='1'><query xmlns='{}'>{item}</query></iq>",
            ns::ROSTER
        ),
    );
    world.says(
        juliet,
        "<iq type='set' id='2'><vCard xmlns='vcard-temp'><FN>Juliet</FN></vCard></iq>",
    );
    let notes = "<notes xmlns='urn:notes'>dagger</notes>";
    world.says(
        juliet,
        &format!(
            "<iq type='set' id='3'><query xmlns='{}'>{notes}</query></iq>",
            ns::PRIVATE
        ),
    );
    open_room(&mut world, juliet);
    add_subscriber(&mut world, juliet);
    world.closes(juliet);
    world.says(
        romeo,
        "<message to='juliet@capulet.lit' type='chat'><body>Art thou there?</body></message>",
    );
    let tybalt = world.enter("tybalt@montague.lit/street");
    world.says(
        tybalt,
        "<presence type='subscribe' to='juliet@capulet.lit'/>",
    );
    world
}

fn open_room(world: &mut World, juliet: Client) {
    let enter = format!(
        "<presence to='{ROOM}/witch'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    world.says(juliet, &enter);
    let fields = [
        ("roomconfig_persistentroom", "1"),
        ("roomconfig_roomname", "Cave"),
    ]
    .map(|(name, value)| format!("<field var='muc#{name}'><value>{value}</value></field>"))
    .concat();
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
    let set = |query: &str| format!("<iq to='{ROOM}' type='set' id='4'>{query}</iq>");
    world.says(
        juliet,
        &set(&format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER)),
    );
    let member = "<item affiliation='member' jid='romeo@montague.lit' nick='r'/>";
    world.says(
        juliet,
        &set(&format!(
            "<query xmlns='{}'>{member}</query>",
            ns::MUC_ADMIN
        )),
    );
    world.says(
        juliet,
        &format!("<message to='{ROOM}' type='groupchat'><subject>Fire</subject></message>"),
    );
    world.says(
        juliet,
        &format!("<message to='{ROOM}' type='groupchat'><body>Thrice</body></message>"),
    );
}

/// The nurse subscribes to the room, and misses a message.
fn add_subscriber(world: &mut World, juliet: Client) {
    let set = |payload: String| format!("<iq to='{ROOM}' type='set' id='5'>{payload}</iq>");
    let field = "<field var='allow_subscription'><value>1</value></field>";
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
    let query = format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER);
    world.says(juliet, &set(query));

    let nurse = world.enter(NURSE);
    let event = "<event node='urn:xmpp:mucsub:nodes:messages'/>";
    let request = format!(
        "<subscribe xmlns='{}' nick='n'>{event}</subscribe>",
        ns::MUCSUB
    );
    world.says(nurse, &set(request));
    world.closes(nurse);

    let message = format!("<message to='{ROOM}' type='groupchat'><body>Anon</body></message>");
    world.says(juliet, &message);
}

/// The writes that create a store, one on each line: collection, owner, name or id, value.
fn lines(writes: Vec<Write>) -> String {
    let line = |write: Write| {
        let (name, value) = match &write {
            Write::Put(_, value) => (String::new(), value),
            Write::SetField(_, name, value) => (name.clone(), value),
            Write::Append(_, id, value) => (id.to_string(), value),
            other => panic!("{other:?} stores nothing"),
        };
        let Key { collection, owner } = write.key();
        let name = name.replace('\n', LINE_BREAK);
        format!(
            "{collection}\t{owner}\t{name}\t{}\n",
            String::from_utf8_lossy(value)
        )
    };
    writes.into_iter().map(line).collect()
}

fn read(text: &str) -> World {
    let mut world = crate::testing::new_world();
    for line in text.lines() {
        let [collection, owner, name, value] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("four fields: {line}");
        };
        let collection = muster_proto::store::catalogue::find(collection)
            .unwrap()
            .name;
        let key = Key::new(collection, owner);
        let value = value.as_bytes().to_vec();
        let write = match (name, name.parse()) {
            ("", _) => Write::Put(key, value),
            (_, Ok(id)) => Write::Append(key, id, value),
            (name, Err(_)) => Write::SetField(key, name.replace(LINE_BREAK, "\n"), value),
        };
        world.store.write(&[write]).unwrap();
    }
    world
}

/// Checks that all stored data of this version is found.
fn holds(mut world: World, version: u8) {
    if version >= RELEASE_0_2 {
        let nurse = world.bind(NURSE);
        world.says(nurse, "<presence/>");
        let heard = world.hears_xml(nurse).concat();
        assert!(heard.contains("<body>Anon</body>"), "{heard}");
    }

    let juliet = world.bind("juliet@capulet.lit/balcony");
    world.says(
        juliet,
        &format!("<iq type='get' id='1'><query xmlns='{}'/></iq>", ns::ROSTER),
    );
    world.says(
        juliet,
        "<iq type='get' id='2'><vCard xmlns='vcard-temp'/></iq>",
    );
    let notes = "<notes xmlns='urn:notes'/>";
    world.says(
        juliet,
        &format!(
            "<iq type='get' id='3'><query xmlns='{}'>{notes}</query></iq>",
            ns::PRIVATE
        ),
    );
    world.says(juliet, "<presence/>");
    let enter = format!(
        "<presence to='{ROOM}/witch'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    world.says(juliet, &enter);
    world.says(
        juliet,
        &format!(
            "<iq type='get' to='{ROOM}' id='5'><query xmlns='{}'/></iq>",
            ns::DISCO_INFO
        ),
    );
    let heard = world.hears_xml(juliet).concat();
    let all = [
        "name='Romeo' subscription='from'",
        "<group>Friends</group>",
        "<FN>Juliet</FN>",
        "dagger",
        "Art thou there?",
        "tybalt@montague.lit",
        "affiliation='owner'",
        "<subject>Fire</subject>",
        "Thrice",
        "Cave",
    ];
    let missing: Vec<_> = all.iter().filter(|text| !heard.contains(*text)).collect();
    assert!(missing.is_empty(), "{missing:?} in {heard}");
}

/// The same store as a later version might write it: each document has another field, and each
/// element another child.
fn later(text: &str) -> String {
    let line = |line: &str| match line.rsplit_once('\t') {
        // These types omit members, so they refuse unknown ones.
        Some((key, _)) if key.starts_with(CREDENTIALS.name) || key.ends_with("\\nc") => {
            format!("{line}\n")
        }
        // The values of this map are texts.
        Some((key, _)) if key.ends_with("\tsettings") => format!("{line}\n"),
        Some((key, value)) if value.starts_with('{') => {
            let value: serde_json::Value = serde_json::from_str(value).unwrap();
            format!("{key}\t{}\n", with_more(value))
        }
        Some((key, value)) if value.contains("</") => {
            let (inner, end) = value.rsplit_once("</").unwrap();
            format!("{key}\t{inner}<later xmlns='urn:later'/></{end}\n")
        }
        _ => format!("{line}\n"),
    };
    text.lines().map(line).collect()
}

fn with_more(value: serde_json::Value) -> serde_json::Value {
    match value {
        serde_json::Value::Object(fields) => {
            let more = ("later".to_owned(), serde_json::json!({ "added": [1] }));
            fields
                .into_iter()
                .map(|(name, value)| (name, with_more(value)))
                .chain([more])
                .collect()
        }
        other => other,
    }
}

#[test]
fn settings_keep_their_place_in_the_stored_configuration() {
    let stored = std::fs::read_to_string(file(NEXT - 1)).unwrap();
    let fields = |seconds: u32, flag: bool| {
        format!(r#""slow_mode_seconds":{seconds},"forward_mentions":{flag}}}"#)
    };
    let mut world = read(&stored.replace(&fields(0, false), &fields(20, true)));
    let juliet = world.enter("juliet@capulet.lit/balcony");
    world.says(
        juliet,
        &format!(
            "<presence to='{ROOM}/witch'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
    let vars = [
        "muc#roomconfig_slow_mode_duration",
        "muc#roomconfig_forwardmentions",
    ];
    assert_eq!(
        vars.map(|var| world.room(ROOM).unwrap().setting(var)),
        [Some("20"), Some("1")]
    );
    let form = format!(
        "<x xmlns='jabber:x:data' type='submit'><field var='{}'><value>5</value></field></x>",
        vars[0]
    );
    world.says(
        juliet,
        &format!(
            "<iq to='{ROOM}' type='set' id='c'><query xmlns='{}'>{form}</query></iq>",
            ns::MUC_OWNER
        ),
    );
    assert!(lines(world.store.writes()).contains(&fields(5, true)));
}

#[test]
fn stores_on_file_and_of_a_later_version_are_read() {
    let mut now = lines(world().store.writes());
    holds(read(&now), NEXT - 1);
    holds(read(&later(&now)), NEXT - 1);

    if std::env::var("GOLDEN").is_ok_and(|what| what == "write") {
        std::fs::write(file(NEXT - 1), &now).unwrap();
    }
    if cfg!(feature = "next-version") {
        now = std::fs::read_to_string(file(NEXT - 1)).unwrap();
    }
    assert_eq!(
        now,
        std::fs::read_to_string(file(NEXT - 1)).unwrap(),
        "muster_proto::wire says what may change"
    );
    for version in OLDEST..NEXT {
        let text = std::fs::read_to_string(file(version)).unwrap();
        holds(read(&text), version);
        holds(read(&later(&text)), version);
        let credentials = text
            .lines()
            .find(|line| line.starts_with(CREDENTIALS.name))
            .unwrap();
        let json = credentials.rsplit('\t').next().unwrap();
        assert!(serde_json::from_str::<Credentials>(json).is_ok());
    }
}
