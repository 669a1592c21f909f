//! The limits of archives.

use muster_proto::archive::*;
use muster_proto::machine::Timestamp;
use muster_proto::options::Options;
use muster_proto::store::*;

use crate::testing::{Client, World, options};

const ROMEO: &str = "romeo@montague.lit";
const ROOM: &str = "garden@conference.montague.lit";

fn archive() -> Key {
    Key::new(collection::ARCHIVE, ROMEO)
}

fn page(world: &World, archive: Key, limit: usize) -> Vec<(u64, Vec<u8>)> {
    match world.store.query(&Query::Page(archive, Page { limit, newest: true, ..Page::default() })).unwrap() {
        Reply::Page(entries) => entries,
        other => panic!("{other:?}"),
    }
}

fn entries(world: &World, archive: Key) -> Vec<(u64, Vec<u8>)> {
    page(world, archive, usize::MAX)
}

fn bytes(entries: &[(u64, Vec<u8>)]) -> u64 {
    entries.iter().map(|(_, xml)| xml.len() as u64).sum()
}

fn measured(world: &World, archive: &Key) -> StoredSize {
    match world.store.query(&Query::Document(StoredSize::key(archive))).unwrap() {
        Reply::Document(document) => StoredSize::read(document.as_deref()),
        other => panic!("{other:?}"),
    }
}

/// Sends a message with this number. Returns whether the archive was checked.
fn say(world: &mut World, client: Client, number: usize, padding: usize) -> bool {
    let before = measured(world, &archive());
    let body = format!("{number}:{}", "x".repeat(padding));
    world
        .says(client, &format!("<message to='juliet@capulet.lit' type='chat'><body>{body}</body></message>"));
    let newest = page(world, archive(), 1).pop().expect("the newest message stays").1;
    assert!(String::from_utf8(newest).unwrap().contains(&format!(">{number}:")));
    measured(world, &archive()) != before
}

#[test]
fn an_archive_with_too_many_messages_loses_the_oldest() {
    let mut world = World::with_features(Options { archive_messages_max: 20, ..options() }, crate::all());
    let romeo = world.enter("romeo@montague.lit/orchard");
    let mut checks = 0;
    for number in 0..1_000 {
        if say(&mut world, romeo, number, 0) {
            assert!(entries(&world, archive()).len() <= 20);
            checks += 1;
        }
    }
    assert!((3..100).contains(&checks), "{checks} of 1,000 messages caused a check");
    let kept = entries(&world, archive()).len() as u64;
    assert!(measured(&world, &archive()).removed >= 1_000 - kept - CHECKED_EVERY);
}

#[test]
fn an_archive_with_too_many_bytes_loses_no_more_than_necessary() {
    const BYTES_MAX: u64 = 50_000;
    const LARGEST: u64 = 11_000;
    let mut world = World::with_features(Options { archive_bytes_max: BYTES_MAX, ..options() }, crate::all());
    let romeo = world.enter("romeo@montague.lit/orchard");
    let mut removals = 0;
    for number in 0..1_000 {
        // Some messages are much larger than most.
        let padding = if number % 50 < 3 { 10_000 } else { 100 };
        let before = measured(&world, &archive()).removed;
        if say(&mut world, romeo, number, padding) {
            let kept = bytes(&entries(&world, archive()));
            assert!(kept <= BYTES_MAX, "{kept}");
            if measured(&world, &archive()).removed > before {
                assert!(kept > BYTES_MAX - LARGEST, "{kept}");
                removals += 1;
            }
        }
    }
    assert!(removals > 2);
}

#[test]
fn messages_that_are_too_old_go_in_small_steps() {
    let mut world = World::with_features(Options { archive_days_max: 30, ..options() }, crate::all());
    let old = |id: u64| Write::Append(archive(), id, b"<message xmlns='jabber:client'/>".to_vec());
    world.store.write(&(1..=2_100).map(old).collect::<Vec<_>>()).unwrap();
    world.now = Timestamp(40 * DAY / 1_000);
    let romeo = world.enter("romeo@montague.lit/orchard");
    assert!(say(&mut world, romeo, 1, 0), "the first message of a day");
    assert_eq!(entries(&world, archive()).len(), 1);
    assert_eq!(measured(&world, &archive()).removed, 2_100);
    world.now.0 += 29 * DAY / 1_000;
    say(&mut world, romeo, 2, 0);
    assert_eq!(entries(&world, archive()).len(), 2);
    world.now.0 += 2 * DAY / 1_000;
    say(&mut world, romeo, 3, 0);
    assert_eq!(entries(&world, archive()).len(), 2);
}

#[test]
fn an_archive_that_the_operator_has_erased_is_counted_anew() {
    let mut world = World::with_features(Options { archive_bytes_max: 20_000, ..options() }, crate::all());
    let romeo = world.enter("romeo@montague.lit/orchard");
    for number in 0..500 {
        say(&mut world, romeo, number, 0);
    }
    // The former size stays.
    world.store.write(&[Write::Remove(archive())]).unwrap();
    let removed = measured(&world, &archive()).removed;
    let mut said = 0;
    while bytes(&entries(&world, archive())) < 15_000 {
        say(&mut world, romeo, 500 + said, 0);
        said += 1;
    }
    assert_eq!(entries(&world, archive()).len(), said, "nothing was removed before the limit was reached");
    assert_eq!(measured(&world, &archive()).removed, removed);
}

#[test]
fn the_size_is_corrected_after_messages_were_replaced_by_smaller_ones() {
    let mut world = World::with_features(Options { archive_bytes_max: 50_000, ..options() }, crate::all());
    let romeo = world.enter("romeo@montague.lit/orchard");
    for number in 0..1_500 {
        say(&mut world, romeo, number, 100);
        // Most of these were counted before.
        if number % 2 == 0
            && let Some((id, _)) = page(&world, archive(), 100).first()
        {
            world.store.write(&[Write::Append(archive(), *id, b"<message/>".to_vec())]).unwrap();
        }
    }
    let kept = bytes(&entries(&world, archive()));
    assert!(kept > 15_000, "{kept}");
}

#[test]
fn rooms_have_the_same_limits() {
    let mut world = World::with_features(Options { archive_bytes_max: 10_000, ..options() }, crate::all());
    world.options.rooms.persistent = true;
    let romeo = world.enter("romeo@montague.lit/orchard");
    let enter = format!("<presence to='{ROOM}/R'><x xmlns='http://jabber.org/protocol/muc'/></presence>");
    world.says(romeo, &enter);
    let owner = "http://jabber.org/protocol/muc#owner";
    let submit = format!(
        "<iq id='c' type='set' to='{ROOM}'><query xmlns='{owner}'><x xmlns='jabber:x:data' type='submit'/></query></iq>"
    );
    world.says(romeo, &submit);
    for number in 0..101 {
        if number == 100 {
            // The first message of a day causes a check.
            world.now.0 += DAY / 1_000;
        }
        world.says(romeo, &format!("<message to='{ROOM}' type='groupchat'><body>{number}</body></message>"));
        world.hears(romeo);
    }
    let archive = Key::new(collection::HISTORY, ROOM);
    let kept = entries(&world, archive.clone());
    assert!((9_000..=10_000).contains(&bytes(&kept)), "{}", bytes(&kept));
    assert_eq!(measured(&world, &archive).removed, 101 - kept.len() as u64);
    world.says(
        romeo,
        &format!("<iq id='d' type='set' to='{ROOM}'><query xmlns='{owner}'><destroy/></query></iq>"),
    );
    assert!(!world.store.has(collection::ARCHIVE_SIZE, ROOM));
}
