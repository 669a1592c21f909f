//! Tests of entries, frames, inboxes and stored ids.

use std::time::Duration;

use muster_ids::Slot;
use serde_json::json;

use super::entry::{BACKLOG_AGE_MIN, Class, Content, Header};
use super::inbox::{Inbox, OVERDUE_AFTER, OVERTAKE_AFTER, Received, SITE_INBOX, owner};
use super::link::{Batch, Cursor, TransitTime};
use super::{Partition, Site, SiteId, SiteTable};
use crate::accounts::files::UPLOADS;
use crate::archive::ARCHIVE;
use crate::events::EVENTS;
use crate::machine::{Arrival, Effect, Timestamp};
use crate::options::Options;
use crate::session::Session;
use crate::session::offline::OFFLINE;
use crate::site::receipts;
use crate::stanza::{Facts, Stanza, Trace};
use crate::store::{Key, Write};
use crate::testing::{MemoryStore, options, stanza};

pub(crate) const TOKYO: SiteId = SiteId(1);
const START: Duration = Duration::ZERO;

/// The options of the primary site, which has one peer.
pub(crate) fn site_options() -> Options {
    let options = options();
    let site = |name: &str| Site {
        name: name.into(),
        ..Site::default()
    };
    options.sites.set_table(SiteTable {
        me: SiteId::PRIMARY,
        version: 1,
        sites: vec![site("berlin"), site("tokyo")],
    });
    options
}

/// A chat message whose body is also its id.
pub(crate) fn chat(body: &str) -> Content {
    let addresses = "from='romeo@montague.lit/r' to='juliet@capulet.lit'";
    Content::Stanza(stanza(&format!(
        "<message type='chat' id='{body}' {addresses}><body>{body}</body></message>"
    )))
}

fn at(producer: u64, number: u64) -> Cursor {
    Cursor { producer, number }
}

fn receive(inbox: &mut Inbox, cursor: Cursor, content: Content) {
    inbox.receive(Received {
        cursor,
        content,
        bytes: 100,
        may_be_repeated: false,
        is_replay: false,
        age: START,
        at: START,
    });
}

/// The numbers of all entries that can be routed now.
fn route(inbox: &mut Inbox, now: Duration) -> Vec<u64> {
    std::iter::from_fn(|| inbox.next(now, false))
        .map(|entry| entry.cursor.number)
        .collect()
}

#[test]
fn an_entry_keeps_all_parts_of_a_stanza() {
    let mut iq =
        stanza("<iq type='set' id='1' to='a@b/c' xml:lang='de'><q xmlns='urn:q'>\"ü\"\n</q></iq>");
    (iq.extra, iq.trace) = (Some(" xmlns:x='urn:x' x:y='z'".into()), Trace::awaited(9));
    let header = Header {
        at: Timestamp(5),
        class: Class::Request,
        slot: Slot(7),
        ..Header::default()
    };
    let entry = header.encode(&Content::Stanza(iq.clone()).encode());
    let (read, json) = Header::split(&entry).unwrap();
    let content = Content::decode(json).unwrap();
    assert_eq!(
        (read, content.stanza(), content.stanza().unwrap().trace.0),
        (header, Some(&iq), iq.trace.0)
    );
}

/// Decodes a message of another site in which one field has this text.
fn message_with(field: &str, text: &str) -> Option<Content> {
    let mut fields = json!({ "name": "message", "to": "a@b", "facts": 1, "children": "<body/>" });
    fields[field] = text.into();
    Content::decode(json!({ "stanza": fields }).to_string().as_bytes())
}

#[test]
fn an_entry_has_exactly_one_stanza_with_its_true_head_and_facts() {
    for (field, text) in [
        ("children", "</message><message from='admin@b'>"),
        ("children", "</message></stream:stream>"),
        ("attributes", "/><message"),
        ("attributes", "><x/"),
        ("attributes", " type='groupchat'"),
        ("attributes", " from='admin@b'"),
        ("from", "ADMIN@b"),
        ("from", "admin@B"),
        ("to", "admin@b."),
    ] {
        assert_eq!(message_with(field, text), None, "{text}");
    }
    let content = message_with("children", "<stanza-id xmlns='urn:xmpp:sid:0'/>").unwrap();
    assert_eq!(content.stanza().unwrap().facts, Facts::STANZA_ID);
}

#[test]
fn addresses_and_stanzas_inside_other_data_of_a_site_are_checked() {
    let order =
        |account| json!({ "order": { "to": "a@b", "order": { "Forget": account } } }).to_string();
    assert_eq!(
        ["c@b", "C@b"].map(|it| Content::decode(order(it).as_bytes()).is_some()),
        [true, false]
    );
    assert!(jid::Jid::stored("C@b").is_ok(), "the check has ended");
    for (children, is_read) in [("<show/>", true), ("</presence><presence>", false)] {
        let mut presence = stanza("<presence/>");
        presence.splice(children.as_bytes(), Facts::OTHER);
        assert_eq!(
            jid::untrusted(|| serde_json::from_value::<Stanza>(json!(presence))).is_ok(),
            is_read
        );
    }
}

#[test]
fn a_stanza_of_a_site_has_limits_that_a_long_list_does_not_reach() {
    let deep = "<a>".repeat(200) + &"</a>".repeat(200);
    for children in [deep, "<a b=''/>".repeat(10_000), "x".repeat(9 << 20)] {
        assert!(message_with("children", &children).is_none());
    }
    for (items, is_read) in [(10_000, true), (40_000, false)] {
        let mut list = stanza("<iq type='result' id='1'/>");
        list.splice(
            "<item jid='a@b'><group>g</group></item>"
                .repeat(items)
                .as_bytes(),
            Facts::OTHER,
        );
        assert_eq!(list.checked().is_ok(), is_read);
    }
    for (bytes, receivers, fits) in [
        (1 << 20, 32, true),
        (1 << 20, 65, false),
        (3 << 20, 1, false),
    ] {
        let mut stanza = stanza("<message/>");
        stanza.splice(&vec![b' '; bytes], Facts::empty());
        let to = vec![jid::Jid::new("a@b").unwrap(); receivers];
        assert_eq!(
            site_options().accepts_size(TOKYO, &Content::Fanout { stanza, to }),
            fits
        );
    }
}

#[test]
fn the_format_of_entries_is_fixed_and_tolerates_additions() {
    let head = r#"{"at":5,"class":"message","slot":7,"before":{"entries":1,"bytes":2}}"#;
    let json = r#"{"stanza":{"name":"message","type":"chat","to":"juliet@capulet.lit","from":"romeo@montague.lit/r","id":"a","facts":1,"trace":0,"children":"<body>a</body>"}}"#;
    let entry = format!("{head}\n{json}");
    assert_eq!(
        Header::split(entry.as_bytes())
            .unwrap()
            .0
            .encode(&chat("a").encode()),
        entry.as_bytes()
    );
    let newer = entry
        .replace(r#""slot""#, r#""new":1,"slot""#)
        .replace(r#""id""#, r#""new":[],"id""#);
    let newer = newer.replace(r#""class":"message""#, r#""class":"new""#);
    let (header, content) = Header::split(newer.as_bytes()).unwrap();
    assert_eq!(
        (header.class, Content::decode(content)),
        (Class::Reserved, Some(chat("a")))
    );
    for bad in [
        &json.replace("</body>", ""),
        &json.replace("juliet@", "@"),
        r#"{"new":1}"#,
        "",
    ] {
        assert_eq!(Content::decode(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn stanzas_have_the_class_of_the_table_for_cuts() {
    let romeo = "romeo@montague.lit/r";
    let juliet = "juliet@capulet.lit";
    let room = "ball@conference.capulet.lit/r";
    let typing = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
    let watch = format!("<watch xmlns='{}'/>", crate::ns::RAI);
    let cases = [
        ("presence", "", romeo, juliet, "", Class::Broadcast),
        (
            "presence",
            "type='probe'",
            romeo,
            juliet,
            "",
            Class::Broadcast,
        ),
        (
            "presence",
            "type='subscribe'",
            romeo,
            juliet,
            "",
            Class::Message,
        ),
        (
            "presence",
            "type='unavailable'",
            romeo,
            room,
            "",
            Class::Presence,
        ),
        ("presence", "", room, juliet, "", Class::Presence),
        (
            "presence",
            "",
            "tybalt@mantua.lit/t",
            juliet,
            "",
            Class::Presence,
        ),
        (
            "message",
            "type='chat'",
            romeo,
            juliet,
            typing,
            Class::Typing,
        ),
        (
            "message",
            "type='headline'",
            romeo,
            juliet,
            "<body/>",
            Class::Message,
        ),
        (
            "message",
            "type='groupchat'",
            romeo,
            room,
            "<body/>",
            Class::Message,
        ),
        (
            "message",
            "type='groupchat'",
            room,
            juliet,
            "<body/>",
            Class::Presence,
        ),
        ("message", "type='error'", romeo, juliet, "", Class::Answer),
        ("iq", "type='get'", romeo, room, "", Class::Request),
        (
            "iq",
            "type='set'",
            romeo,
            room,
            watch.as_str(),
            Class::Request,
        ),
        (
            "iq",
            "type='set'",
            juliet,
            room,
            watch.as_str(),
            Class::Message,
        ),
        (
            "iq",
            "type='set'",
            juliet,
            romeo,
            watch.as_str(),
            Class::Request,
        ),
        ("iq", "type='result'", romeo, juliet, "", Class::Answer),
        (
            "presence",
            "type='unsubscribe'",
            romeo,
            juliet,
            "",
            Class::Answer,
        ),
    ];
    for (name, kind, from, to, children, class) in cases {
        let xml = format!("<{name} {kind} from='{from}' to='{to}'>{children}</{name}>");
        assert_eq!(
            Content::Stanza(stanza(&xml)).class(&options()),
            class,
            "{xml}"
        );
    }
}

#[test]
fn a_batch_is_read_as_written_and_a_short_one_is_refused() {
    let frame = Batch {
        producer: 4,
        ..Batch::default()
    }
    .encode(&[(1, b"a\nb".to_vec()), (3, b"cd".to_vec())]);
    let (batch, entries) = Batch::decode(&frame).unwrap();
    assert_eq!(
        (batch.producer, batch.entries, entries),
        (4, vec![(1, 3), (3, 2)], vec![&b"a\nb"[..], b"cd"])
    );
    assert_eq!(Batch::decode(&frame[..frame.len() - 1]), None);
}

#[test]
fn a_stalled_connection_adds_to_the_age_and_a_slow_clock_does_not() {
    let mut transit = TransitTime::default();
    for hour in 0..100 {
        assert_eq!(
            transit.excess(
                hour * 3_599_000,
                Duration::from_millis(80 + hour * 3_600_000)
            ),
            START
        );
    }
    let late = transit.excess(
        99 * 3_599_000,
        Duration::from_millis(5_080 + 99 * 3_600_000),
    );
    assert_eq!(late, Duration::from_secs(5));
}

#[test]
fn an_inbox_keeps_its_window_and_passes_a_slow_receiver() {
    let mut inbox = Inbox::default();
    for number in 1..=300 {
        receive(&mut inbox, at(1, number), chat("a"));
    }
    assert_eq!(route(&mut inbox, START), Vec::from_iter(1..=64));
    for number in (1..=64).filter(|number| *number != 3) {
        inbox.settle(number);
    }
    assert_eq!(
        (route(&mut inbox, START), inbox.unstored()),
        (vec![65, 66], Some(at(1, 2)))
    );
    assert_eq!(route(&mut inbox, OVERTAKE_AFTER), Vec::from_iter(67..=127));
    assert_eq!(route(&mut inbox, OVERDUE_AFTER), [128, 129, 130]);
    assert_eq!(
        (inbox.open_time(OVERDUE_AFTER), inbox.unstored()),
        (OVERDUE_AFTER, Some(at(1, 2)))
    );
    inbox.settle(3);
    assert_eq!(inbox.unstored(), Some(at(1, 64)));
}

#[test]
fn a_notice_and_a_new_producer_wait_for_earlier_entries_and_for_the_stored_cursor() {
    let mut inbox = Inbox::default();
    let notice = || Content::Notice {
        name: "news".into(),
        notice: 7.into(),
    };
    for (cursor, content) in [
        (at(1, 1), chat("a")),
        (at(1, 2), notice()),
        (at(1, 3), chat("b")),
        (at(2, 9), chat("c")),
    ] {
        receive(&mut inbox, cursor, content);
    }
    assert_eq!(route(&mut inbox, START), [1]);
    assert!(route(&mut inbox, OVERDUE_AFTER).is_empty());
    inbox.settle(1);
    for number in [2, 3] {
        assert_eq!(route(&mut inbox, START), [number]);
        inbox.settle(number);
        assert!(route(&mut inbox, START).is_empty() && inbox.is_cursor_awaited());
        inbox.stored(inbox.unstored().unwrap());
    }
    assert_eq!(route(&mut inbox, START), [9]);
    inbox.settle(9);
    let mut store = MemoryStore::default();
    inbox.stored(at(2, 9));
    store.persist(&[SITE_INBOX.put(owner(TOKYO, Partition(0)), &inbox.cursors().to_vec())]);
    let select = || Inbox::select(TOKYO, Partition(0));
    let mut next = store.select(select());
    for cursor in [at(1, 3), at(2, 9), at(2, 10), at(2, 10)] {
        receive(&mut next, cursor, chat("d"));
    }
    assert_eq!(route(&mut next, START), [10]);
    store.persist(&[Write::Put(select().query.key().clone(), b"?".to_vec())]);
    assert!(store.select(select()).cursors().is_empty());
}

#[test]
fn the_id_of_a_message_is_stored_in_one_batch_with_all_its_copies() {
    let juliet = "juliet@capulet.lit";
    let append = |name| {
        Effect::<Session>::Persist(vec![Write::Append(Key::new(name, juliet), 1, vec![])], None)
    };
    let partition = Partition(2);
    let cursor = at(1, 5);
    let arrival = Arrival {
        site: TOKYO,
        partition,
        cursor,
        written_at: Timestamp(0),
        is_backlog: false,
        is_replay: false,
        overtaker: None,
    };
    assert!(!receipts::record(
        &mut [append(UPLOADS.name)],
        juliet,
        &arrival
    ));
    let mut effects = [append(ARCHIVE.name), append(OFFLINE.name)];
    assert!(receipts::record(&mut effects, juliet, &arrival));
    let [Effect::Persist(first, _), Effect::Persist(second, _)] = &effects else {
        panic!()
    };
    assert_eq!((first.len(), second.len()), (3, 0));
    let mut store = MemoryStore::default();
    store.persist(first);
    assert_eq!(
        [partition, Partition(3)].map(|it| positions(&store, it, None)),
        [vec![cursor], vec![]]
    );

    // The id of an entry that has overtaken another stands only for its own sender.
    let overtaking = Arrival {
        cursor: at(1, 9),
        overtaker: Some(7),
        ..arrival
    };
    let mut effects = [append(ARCHIVE.name)];
    receipts::record(&mut effects, juliet, &overtaking);
    let [Effect::Persist(writes, _)] = &effects else {
        panic!()
    };
    store.persist(&writes[1..]);
    assert_eq!(
        [None, Some(6), Some(7)].map(|it| positions(&store, partition, it)),
        [vec![cursor], vec![cursor], vec![cursor, at(1, 9)]]
    );
    assert_eq!(positions(&store, Partition(3), Some(7)), []);
}

/// The positions up to which Juliet has stored the entries of that sender, in ascending order.
fn positions(store: &MemoryStore, partition: Partition, sender: Option<u64>) -> Vec<Cursor> {
    let queries = receipts::queries("juliet@capulet.lit", TOKYO, partition);
    let stored = queries.into_iter().flat_map(|it| store.select(it));
    let mut positions = Vec::from_iter(stored.filter_map(|it| it.position(sender)));
    positions.sort_by_key(|it| it.number);
    positions
}

#[test]
fn with_a_filter_only_a_backlog_keeps_the_small_window() {
    for (now, count) in [(START, 2_048), (BACKLOG_AGE_MIN, 64)] {
        let mut inbox = Inbox::default();
        for number in 1..=3_000 {
            receive(&mut inbox, at(1, number), chat("a"));
        }
        assert_eq!(std::iter::from_fn(|| inbox.next(now, true)).count(), count);
    }
}

#[test]
fn the_events_of_a_step_share_the_batch_of_the_id() {
    let juliet = "juliet@capulet.lit";
    let arrival = Arrival {
        site: TOKYO,
        partition: Partition(2),
        cursor: at(1, 5),
        written_at: Timestamp(0),
        is_backlog: false,
        is_replay: false,
        overtaker: None,
    };
    let event = |kind| {
        EVENTS.set(
            "vault/0",
            kind,
            &json!({ "event": kind }).to_string().into_bytes(),
        )
    };
    let archived = Write::Append(ARCHIVE.key(juliet), 1, vec![]);
    let first_batch = |writes: Vec<Write>| {
        let mut effects = Vec::from_iter(
            writes
                .into_iter()
                .map(|it| Effect::<Session>::Persist(vec![it], None)),
        );
        receipts::record(&mut effects, juliet, &arrival);
        let Effect::Persist(first, _) = &effects[0] else {
            panic!()
        };
        Vec::from_iter(first.iter().map(|write| write.key().collection))
    };

    assert_eq!(
        first_batch(vec![event("joined"), event("left")]),
        ["events"]
    );
    assert_eq!(
        first_batch(vec![event("joined"), event("message")]),
        ["events", "events", "site-received"]
    );
    assert_eq!(
        first_batch(vec![event("message"), archived]),
        ["events", "archive", "site-archived"]
    );
}

#[test]
fn an_entry_can_have_the_address_of_another_network() {
    for address in ["#☃%irc@b", "a@b/ The joker", "a@b/\u{F8FF}"] {
        assert!(
            message_with("from", address).is_some() && message_with("to", address).is_some(),
            "{address}"
        );
    }
}
