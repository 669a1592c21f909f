//! Damaged values that do not prevent the load of an account.

use std::sync::atomic::Ordering;

use muster_proto::archive::ARCHIVE;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;

use super::*;

const ACCOUNT: &str = "juliet@capulet.lit";

#[test]
fn a_damaged_roster_item_is_counted_and_gets_no_presence() {
    for (item, is_damaged) in [(r#"{"from":true}"#, false), (r#"{"from":true"#, true)] {
        let mut world = crate::testing::new_world();
        world.store.set_field(&ROSTER, "romeo@montague.lit", ACCOUNT, r#"{"to":true}"#);
        world.store.set_field(&ROSTER, ACCOUNT, "romeo@montague.lit", item);
        let romeo = world.enter(ROMEO);
        world.enter(JULIET);
        assert_eq!(world.hears(romeo).is_empty(), is_damaged);
    }
    assert!(ROSTER.damaged_reads.load(Ordering::Relaxed) > 0);
}

#[test]
fn damaged_messages_are_counted_and_block_no_other_message() {
    let query = "<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>";
    for (log, request) in [(OFFLINE, "<presence/>"), (ARCHIVE, query)] {
        let mut world = crate::testing::new_world();
        let message =
            format!("<message xmlns='jabber:client' from='{ROMEO}' type='chat'><body>Hist!</body></message>");
        // The first page of stored messages has only damaged ones.
        let entry =
            |id| log.raw().append(ACCOUNT, id, &if id == 10 { message.as_str() } else { "<mess" }.into());
        world.store.persist(&Vec::from_iter((1..=11).map(entry)));
        let juliet = world.bind(JULIET);
        world.says(juliet, request);
        let heard = Vec::from_iter(world.hears(juliet).iter().flat_map(|stanza| stanza.to_xml()));
        assert_eq!(String::from_utf8(heard).unwrap().matches("Hist!").count(), 1, "{}", log.name);
        assert!(log.damaged_reads.load(Ordering::Relaxed) >= 10);
        assert!(!world.store.has(OFFLINE.name, ACCOUNT));
    }
}
