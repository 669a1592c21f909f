//! Tests of the list, of its cost, and of notifications for members.

use std::sync::mpsc;

use muster_proto::archive::ARCHIVE;
use muster_proto::groups::{self, Group, GroupId, Member};
use muster_proto::hooks::IqAnswer;
use muster_proto::store::catalogue;
use muster_proto::testing::accounts::finish;

use super::*;
use crate::account::push::tests::accept;
use crate::testing::{Client, World, options};

const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";

/// Reports [`unread_total`] on request.
struct Badge(mpsc::Sender<Option<u32>>);

impl Feature for Badge {
    fn spec(&self) -> Spec {
        Spec {
            name: "badge",
            version: "1",
            title: "Badge",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        let sender = self.0.clone();
        hooks.iq_get(AddressKind::Account, "urn:test", "badge", move |cx, _| {
            let sender = sender.clone();
            unread_total(cx, move |_, total| sender.send(total).unwrap());
            IqAnswer::Result(None)
        });
    }
}

struct Fixture {
    world: World,
    juliet: Client,
    romeo: Client,
    badges: mpsc::Receiver<Option<u32>>,
}

impl Fixture {
    fn new() -> Self {
        let (sender, badges) = mpsc::channel();
        let mut features = crate::all();
        features.push(Box::new(Badge(sender)));
        let mut world = World::with_features(options(), features);
        world.options.inbox = true;
        let [juliet, romeo] =
            [JULIET, ROMEO].map(|account| world.enter(&format!("{account}/desk")));
        Self {
            world,
            juliet,
            romeo,
            badges,
        }
    }

    /// A group makes Juliet, Romeo and these further users members of the hall.
    /// Only Romeo enters it.
    fn with_hall(others: usize) -> Self {
        let mut it = Self::new();
        let id = GroupId::new("capulet.lit", "House");
        let rooms = [HALL.parse().unwrap()].into();
        let group = Group {
            rooms,
            members_see_each_other: false,
            ..Group::named("House")
        };
        finish(groups::put(&it.world.host(), &id, &group)).unwrap();
        let others = (0..others)
            .map(|number| format!("u{number}@capulet.lit"))
            .inspect(|jid| it.world.account(jid));
        let all = others.chain([JULIET, ROMEO].map(String::from));
        let members: Vec<_> = all
            .map(|jid| Member {
                address: jid.parse().unwrap(),
                name: None,
            })
            .collect();
        finish(groups::change_members(&it.world.host(), &id, &members, &[])).unwrap();
        it.join(it.romeo, "Romeo");
        it
    }

    fn join(&mut self, client: Client, nick: &str) {
        self.world.says(
            client,
            &format!(
                "<presence to='{HALL}/{nick}'><x xmlns='{}'/></presence>",
                ns::MUC
            ),
        );
    }

    /// Juliet gets a message. Returns its id in her archive.
    fn receive(&mut self, from: &str, id: &str, content: &str) -> u64 {
        self.world.wait(1);
        self.world.arrives(&format!(
            "<message from='{from}/r' to='{JULIET}' type='chat' id='{id}'>{content}</message>"
        ));
        self.world.session(JULIET).unwrap().last_archive_id
    }

    fn reply(&mut self, content: &str) {
        self.world.says(
            self.juliet,
            &format!("<message to='{ROMEO}' type='chat'>{content}</message>"),
        );
    }

    /// Writes to the hall, and returns the id in its archive.
    fn post(&mut self, client: Client, content: &str) -> u64 {
        self.world.wait(1);
        self.world.says(
            client,
            &format!("<message to='{HALL}' type='groupchat'>{content}</message>"),
        );
        self.world.room(HALL).unwrap().newest_message_id()
    }

    fn publish(&mut self, peer: &str, id: u64) {
        let node = ns::DISPLAYED;
        let id = format!("<stanza-id xmlns='{}' id='{id}'/>", ns::SID);
        let item = format!("<item id='{peer}'><displayed xmlns='{node}'>{id}</displayed></item>");
        self.set(&format!(
            "<pubsub xmlns='{}'><publish node='{node}'>{item}</publish></pubsub>",
            ns::PUBSUB
        ));
    }

    fn set(&mut self, request: &str) {
        self.world.says(
            self.juliet,
            &format!("<iq type='set' id='s'>{request}</iq>"),
        );
    }

    /// A page as `name:unread:body … total/unread/all-unread`, or the condition of an error. The
    /// second value is its last key.
    fn page(&mut self, attributes: &str, set: &str) -> (String, String) {
        self.world.hears(self.juliet);
        let request = format!(
            "<inbox xmlns='{}' {attributes}><set xmlns='{}'>{set}</set></inbox>",
            ns::INBOX,
            ns::RSM
        );
        self.world.says(
            self.juliet,
            &format!("<iq type='get' id='i'>{request}</iq>"),
        );
        let mut heard = self.world.hears(self.juliet);
        let end = heard.pop().unwrap().children().pop().unwrap();
        let detail = end.children().next().unwrap();
        if end.name() == "error" {
            return (detail.name().into(), String::new());
        }
        let line = |message: &Stanza| {
            let entry = message.children().remove(0);
            let xml = String::from_utf8(message.to_xml()).unwrap();
            let body = xml
                .split_once("<body>")
                .and_then(|it| it.1.split('<').next())
                .unwrap_or_default();
            let name = entry.attr("jid").unwrap().split('@').next().unwrap();
            format!("{name}:{}:{body} ", entry.attr("unread").unwrap())
        };
        let totals = ["total", "unread", "all-unread"]
            .map(|name| end.attr(name).unwrap())
            .join("/");
        let last = detail
            .get_child("last", ns::RSM)
            .map(|last| last.text())
            .unwrap_or_default();
        (heard.iter().map(line).collect::<String>() + &totals, last)
    }

    #[track_caller]
    fn expect(&mut self, list: &str) {
        assert_eq!(self.page("", "").0, list);
    }

    fn badge(&mut self) -> Option<u32> {
        self.world.says(
            self.juliet,
            "<iq type='get' id='b'><badge xmlns='urn:test'/></iq>",
        );
        self.badges.try_recv().unwrap()
    }
}

fn body(text: impl std::fmt::Display) -> String {
    format!("<body>{text}</body>")
}

fn marker(id: impl std::fmt::Display) -> String {
    format!("<displayed xmlns='{}' id='{id}'/>", ns::MARKERS)
}

#[test]
fn markers_published_positions_and_replies_read_a_chat_and_never_move_back() {
    let mut it = Fixture::new();
    let ids = ["a", "b", "c", "d", "e"].map(|id| it.receive(ROMEO, id, &body(id)));
    it.receive(ROMEO, "of-the-peer", &marker("e"));
    it.expect("romeo:5:e 1/1/5");
    it.reply(&marker("a"));
    it.expect("romeo:4:e 1/1/4");
    it.reply(&(marker("b") + "<no-store xmlns='urn:xmpp:hints'/>"));
    it.expect("romeo:3:e 1/1/3");
    it.publish(ROMEO, ids[3]);
    it.publish(ROMEO, ids[0]);
    it.reply(&marker("unknown"));
    it.expect("romeo:1:e 1/1/1");
    it.reply(&body("Ay"));
    it.expect("romeo:0:Ay 1/0/0");
}

#[test]
fn corrections_and_retractions_change_the_preview_and_do_not_count() {
    let mut it = Fixture::new();
    it.receive(ROMEO, "a", &body("a"));
    it.receive(ROMEO, "b", &body("b"));
    it.receive(
        ROMEO,
        "r",
        "<reactions xmlns='urn:xmpp:reactions:0' id='a'/>",
    );
    it.receive(
        ROMEO,
        "c",
        "<body>B</body><replace xmlns='urn:xmpp:message-correct:0' id='b'/>",
    );
    let retraction = format!("<retract xmlns='{}' id='b'/>", ns::RETRACT);
    it.reply(&retraction);
    it.expect("romeo:2:B 1/1/2");
    it.receive(ROMEO, "x", &retraction);
    it.expect("romeo:1: 1/1/1");
    it.reply(&marker("c"));
    it.expect("romeo:0: 1/0/0");
}

#[test]
fn a_correction_without_an_original_begins_a_conversation() {
    let mut it = Fixture::new();
    it.receive(
        ROMEO,
        "a",
        "<body>a</body><replace xmlns='urn:xmpp:message-correct:0' id='unknown'/>",
    );
    it.expect("romeo:1:a 1/1/1");
}

#[test]
fn pages_merge_chats_and_rooms_in_both_directions() {
    let mut it = Fixture::with_hall(0);
    it.receive("a@verona.lit", "m", &body(1));
    it.post(it.romeo, &body(2));
    it.receive("b@verona.lit", "m", &body(3));
    it.reply(&body(4));
    let (first, cursor) = it.page("", "<max>2</max>");
    assert_eq!(first, "romeo:0:4 b:1:3 4/3/3");
    let (second, cursor) = it.page("", &format!("<after>{cursor}</after>"));
    assert_eq!(second, "hall:1:2 a:1:1 4/3/3");
    assert_eq!(
        it.page("", &format!("<max>2</max><before>{cursor}</before>"))
            .0,
        "b:1:3 hall:1:2 4/3/3"
    );
    assert_eq!(
        it.page("unread-only='1' messages='false'", "").0,
        "b:1: hall:1: a:1: 4/3/3"
    );
    assert_eq!(it.page("", "<max>0</max>").0, "4/3/3");
    assert_eq!(it.page("", "<after>x</after>").0, "item-not-found");
}

#[test]
fn a_page_reads_as_much_with_1000_conversations_as_with_50() {
    let [few, many] = [50, 1_000].map(|count| {
        let mut it = Fixture::new();
        for number in 0..count {
            _ = it.receive(&format!("u{number:03}@verona.lit"), "m", &body("Hist"))
        }
        it.world.store.take_cost();
        assert_eq!(it.badge(), Some(count));
        assert!(
            it.world.store.take_cost().records < 300,
            "arriving messages refresh the index"
        );
        // The cost includes the load of the account.
        it.world.closes(it.juliet);
        it.world
            .lose_silently(&|address| address.as_str() == JULIET);
        it.juliet = it.world.bind("juliet@capulet.lit/desk");
        assert_eq!(
            it.page("", "<max>20</max>").0.matches(":1:Hist").count(),
            20
        );
        it.world.store.take_cost()
    });
    println!("{few:?} {many:?}");
    assert_eq!((few.queries, few.records), (many.queries, many.records));
    assert!(
        many.bytes < few.bytes * 102 / 100,
        "only numbers have more digits"
    );
}

#[test]
fn the_index_is_built_from_an_older_archive_and_again_after_a_restore() {
    let mut it = Fixture::new();
    it.world.options.inbox = false;
    let ids = Vec::from_iter(
        (0..300).map(|number| it.receive(ROMEO, &number.to_string(), &body(number))),
    );
    it.publish(ROMEO, ids[9]);
    it.expect("service-unavailable");
    assert_eq!(it.badge(), None);
    assert!(
        it.world
            .store
            .writes()
            .iter()
            .all(|write| !write.key().collection.starts_with("conversation"))
    );
    it.world.options.inbox = true;
    it.expect("romeo:290:299 1/1/290");
    it.reply(&(marker(199) + "<no-store xmlns='urn:xmpp:hints'/>"));
    it.expect("romeo:100:299 1/1/100");
    let lost = catalogue::all()
        .filter(|table| !table.backup)
        .map(|table| table.map().clear(JULIET));
    it.world.store.write(&lost.collect::<Vec<_>>()).unwrap();
    it.expect("romeo:100:299 1/1/100");
}

#[test]
fn the_list_follows_retention_and_recovers_from_an_outage_and_from_damage() {
    let mut it = Fixture::new();
    let ids = ["a@verona.lit", "b@verona.lit", ROMEO].map(|from| it.receive(from, "m", &body("x")));
    it.world.store.is_unavailable = true;
    it.expect("resource-constraint");
    assert_eq!(it.badge(), None);
    it.world.store.is_unavailable = false;
    it.expect("romeo:1:x b:1:x a:1:x 3/3/3");
    it.world
        .store
        .write(&[ARCHIVE.trim(JULIET, ids[1])])
        .unwrap();
    it.expect("romeo:1:x 1/1/1");
    it.world.store.set_field(&index::CHATS, JULIET, ROMEO, "{");
    it.expect("resource-constraint");
    it.expect("romeo:1:x 1/1/1");
}

#[test]
fn only_the_user_reads_the_list_and_only_rooms_that_admit_her_are_listed() {
    let mut it = Fixture::with_hall(0);
    it.post(it.romeo, &body("secret"));
    it.world.says(
        it.romeo,
        &format!(
            "<iq type='get' id='i' to='{JULIET}'><inbox xmlns='{}'/></iq>",
            ns::INBOX
        ),
    );
    assert!(
        it.world
            .hears_xml(it.romeo)
            .pop()
            .unwrap()
            .contains("<forbidden")
    );
    it.expect("hall:1:secret 1/1/1");
    it.juliet = it.world.enter("tybalt@capulet.lit/street");
    let item = format!(
        "<publish node='{0}'><item id='{HALL}'><conference xmlns='{0}'/></item></publish>",
        ns::BOOKMARKS
    );
    it.set(&format!("<pubsub xmlns='{}'>{item}</pubsub>", ns::PUBSUB));
    it.expect("0/0/0");
}

#[test]
fn a_room_counts_from_the_read_position_up_to_its_limit() {
    let mut it = Fixture::with_hall(0);
    let ids = Vec::from_iter((0..130).map(|number| it.post(it.romeo, &body(number))));
    it.expect("hall:100:129 1/1/100");
    it.publish(HALL, ids[59]);
    it.receive(ROMEO, "m", &body("x"));
    assert_eq!(it.badge(), Some(71));
    let last = it.post(it.romeo, &body("wrong"));
    assert_eq!(it.badge(), Some(72));
    it.post(
        it.romeo,
        &format!("<retract xmlns='{}' id='{last}'/>", ns::RETRACT),
    );
    it.expect("hall:70: romeo:1:x 2/2/71");
    it.join(it.juliet, "Juliet");
    it.post(it.juliet, &marker(ids[127]));
    assert_eq!(it.badge(), Some(3));
    it.post(it.juliet, &body("Ay"));
    it.expect("hall:0:Ay romeo:1:x 2/1/1");
}

#[test]
#[ignore = "slow: make test-all"]
fn the_list_and_the_read_positions_cover_more_than_1000_rooms() {
    let mut it = Fixture::new();
    it.world.options.limits.work_per_minute_max = 1_000_000;
    for number in 0..1_010 {
        let room = format!("r{number:04}@conference.capulet.lit");
        let create = format!("<room xmlns='{}' owner='{JULIET}'/>", ns::INSPECTION)
            .parse()
            .unwrap();
        let create = Stanza::iq(muster_proto::stanza::IqType::Set, "c", Some(&create));
        let message =
            muster_proto::testing::stanza("<message type='groupchat'><body>x</body></message>");
        for stanza in [create, message] {
            it.world.arrives_stanza(
                stanza
                    .with_from(Jid::new("capulet.lit").unwrap())
                    .with_to(Jid::new(&room).unwrap()),
            );
        }
        if number < 1_005 {
            let write = index::pending_write(
                &JULIET.parse().unwrap(),
                room.parse().unwrap(),
                u64::MAX,
                UpdateKind::Read,
            );
            it.world.store.write(&[write]).unwrap();
        }
    }
    assert_eq!(it.page("", "<max>1</max>").0, "r1009:1:x 1010/5/5");
}

#[test]
fn each_device_of_a_member_is_notified_once_and_no_member_causes_a_write() {
    let mut it = Fixture::with_hall(20);
    let phone = it.world.enter("juliet@capulet.lit/phone");
    let enable =
        "<iq id='e' type='set'><enable xmlns='urn:xmpp:push:0' jid='push.example' node='n'/></iq>";
    it.world.says(phone, enable);
    it.world.closes(phone);
    let notifications = |it: &mut Fixture, author, content: &str| {
        it.post(author, content);
        accept(&mut it.world).len()
    };
    let juliet = it.juliet;
    let romeo = it.romeo;
    let text = body("Hist");
    assert_eq!(notifications(&mut it, romeo, &text), 1);
    it.world.hears(juliet);
    let batches = it.world.store.batches;
    assert_eq!(notifications(&mut it, romeo, &text), 1);
    assert_eq!(it.world.store.batches, batches + 1, "only the room writes");
    let notices = |it: &mut Fixture| {
        it.world
            .hears_xml(juliet)
            .concat()
            .matches("<room-message ")
            .count()
    };
    let heard = it.world.hears_xml(juliet);
    assert!(
        matches!(&heard[..], [it] if it.contains("Hist</room-message>") && !it.contains("<body")),
        "{heard:?}"
    );
    assert_eq!(notifications(&mut it, romeo, &marker(1)), 0);
    for (verb, expected) in [("block", 0), ("unblock", 1)] {
        it.set(&format!(
            "<{verb} xmlns='urn:xmpp:blocking'><item jid='{ROMEO}'/></{verb}>"
        ));
        assert_eq!(notifications(&mut it, romeo, &text), expected, "{verb}");
        assert_eq!(notices(&mut it), expected, "{verb}");
    }
    it.join(juliet, "Juliet");
    assert_eq!(
        notifications(&mut it, romeo, &text),
        1,
        "only another device is in the room"
    );
    assert_eq!(
        notifications(&mut it, juliet, &text),
        0,
        "the message is her own"
    );
    assert_eq!(notices(&mut it), 0, "the client is in the room");
    it.world.options.inbox = false;
    assert_eq!(notifications(&mut it, romeo, &text), 0);
    it.world.options.inbox = true;
    let phone = it.world.enter("juliet@capulet.lit/phone");
    it.join(phone, "Juliet");
    it.world.closes(phone);
    assert_eq!(
        notifications(&mut it, romeo, &text),
        1,
        "the phone sleeps in the room"
    );
}

#[test]
fn a_sleeping_account_gets_the_message_that_outdates_its_cached_count() {
    let mut it = Fixture::new();
    it.join(it.romeo, "Romeo");
    let query = format!(
        "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'/></query>",
        ns::MUC_OWNER
    );
    it.world.says(
        it.romeo,
        &format!("<iq id='c' type='set' to='{HALL}'>{query}</iq>"),
    );
    let phone = it.world.enter("juliet@capulet.lit/phone");
    let enable =
        "<iq id='e' type='set'><enable xmlns='urn:xmpp:push:0' jid='push.example' node='n'/></iq>";
    it.world.says(phone, enable);
    it.join(phone, "Juliet");
    it.world.closes(phone);
    let xml = format!(
        "<message from='{HALL}/Romeo' to='{JULIET}/phone' type='groupchat'>{}</message>",
        body(1)
    );
    let summary = muster_proto::hooks::Features::new(crate::all())
        .sleep_hooks()
        .unwrap()
        .summary;
    let is_ignored = |it: &Fixture| {
        summary(it.world.session(JULIET).unwrap())
            .unwrap()
            .ignores(&muster_proto::testing::stanza(&xml))
    };
    it.badge();
    assert!(!is_ignored(&it));
    it.post(it.romeo, &body(1));
    assert!(is_ignored(&it));
}

impl Fixture {
    /// Gives Juliet an archive without an index. Its peers take turns.
    fn with_archive(messages: u64, peers: u64) -> Self {
        let mut it = Self::new();
        let entry = |id| {
            let head = format!("to='{JULIET}' from='u{}@verona.lit/r'", id % peers);
            let xml = format!(
                "<message xmlns='jabber:client' {head}>{}</message>",
                body(id)
            );
            ARCHIVE.raw().append(JULIET, id, &xml.into_bytes())
        };
        it.world
            .store
            .persist(&Vec::from_iter((1..=messages).map(entry)));
        it.reload();
        it
    }

    fn reload(&mut self) {
        self.world.closes(self.juliet);
        self.world.lose_silently(&|it| it.as_str() == JULIET);
        self.juliet = self.world.bind("juliet@capulet.lit/desk");
    }

    /// The totals of the list, the records that it has read, and the batches that it has written.
    fn totals_with_cost(&mut self) -> (String, u64, usize) {
        self.world.store.take_cost();
        let batches = self.world.store.batches;
        let (totals, _) = self.page("", "<max>0</max>");
        let records = self.world.store.take_cost().records;
        (totals, records, self.world.store.batches - batches)
    }
}

#[test]
fn the_first_list_reads_each_message_once_and_writes_its_index_once() {
    let [small, large] = [3_000, 30_000].map(|messages| {
        let peers = messages / 10;
        let (totals, records, batches) = Fixture::with_archive(messages, peers).totals_with_cost();
        assert_eq!(totals, format!("{peers}/{peers}/{messages}"));
        (records - messages, batches)
    });
    assert_eq!(small, large);
    assert!(large.0 < 20 && large.1 <= 3, "{large:?}");
}

#[test]
fn a_new_owner_continues_an_index_that_is_partly_built() {
    let mut it = Fixture::with_archive(5_000, 500);
    assert_eq!(it.badge(), None, "a notification reads only a part");
    it.reload();

    let (totals, records, batches) = it.totals_with_cost();
    assert_eq!(totals, "500/500/5000");
    assert!(records < 4_500 && batches <= 2, "{records} {batches}");
}

#[test]
fn a_refresh_stores_its_updates_when_their_peers_fill_the_memory() {
    let (totals, _, batches) = Fixture::with_archive(12_000, 12_000).totals_with_cost();
    assert_eq!(totals, "12000/12000/12000");
    assert_eq!(
        batches,
        Fixture::with_archive(1, 1).totals_with_cost().2 + 1
    );
}

#[test]
fn a_refresh_stores_nothing_after_an_erasure() {
    let mut it = Fixture::with_archive(600, 3);
    it.expect("u0:200:600 u2:200:599 u1:200:598 3/3/600");

    it.world.store_waits();
    it.receive(ROMEO, "m", &body("x"));
    let request = format!("<iq type='get' id='i'><inbox xmlns='{}'/></iq>", ns::INBOX);
    it.world.says(it.juliet, &request);
    let erase = muster_proto::xml::el("erase", ns::INSPECTION);
    let erase = Stanza::iq(muster_proto::stanza::IqType::Set, "e", Some(&erase));
    let [node, account] = ["capulet.lit/node", JULIET].map(|it| Jid::new(it).unwrap());
    it.world
        .arrives_stanza(erase.with_from(node).with_to(account));
    it.world.store_answers();

    it.expect("0/0/0");
}

#[test]
fn the_count_of_a_room_reads_only_the_end_of_its_archive() {
    let [small, large] = [500, 5_000].map(|messages| {
        let mut it = Fixture::with_hall(0);
        let last = it.post(it.romeo, &body("x"));
        let log = muster_proto::archive::HISTORY.raw();
        let (_, xml) = it.world.store.select(log.page(HALL, only(last))).remove(0);
        let older = (1..messages).map(|id| log.append(HALL, id, &xml));
        it.world.store.persist(&Vec::from_iter(older));
        it.totals_with_cost()
    });
    assert_eq!(small, large);
    assert!(large.0 == "1/1/100" && large.1 < 150, "{large:?}");
}
