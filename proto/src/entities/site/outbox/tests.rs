//! Tests of the outbox. Each step is checked against a replica.

use std::collections::VecDeque;
use std::sync::Arc;

use muster_ids::Slot;

use super::*;
use crate::hooks::Features;
use crate::machine::Effect;
use crate::model::site::link_tests::{TOKYO, chat, site_options};
use crate::options::Options;
use crate::site::entry::{Content, SITE_UNREADABLE};
use crate::site::link::Cursor;
use crate::site::outbox::SITE_LOG;
use crate::stanza::{Kind, MessageType, Stanza};
use crate::testing::{MemoryStore, stanza};

const SECOND: u64 = 1_000;
const DAY: u64 = 86_400 * SECOND;

/// An outbox with its store, its replica and its clock.
struct Fixture {
    outbox: Outbox,
    replica: Outbox,
    store: MemoryStore,
    options: Options,
    queue: QueueState,
    now: Timestamp,
    /// The number of steps. It serves as the random number.
    steps: u64,
    writes: usize,
    errors: Vec<Stanza>,
}

fn own_address() -> BareJid {
    address(TOKYO, Partition(3))
}

fn load(store: &MemoryStore) -> Outbox {
    let replies = Outbox::load(&own_address())
        .into_iter()
        .map(|query| store.query(&query).unwrap());
    let mut outbox = Outbox::new(own_address());
    outbox.restore(replies.collect()).unwrap();
    outbox
}

impl Fixture {
    fn new() -> Self {
        let store = MemoryStore::default();
        let now = Timestamp(20_000 * DAY);
        let outbox = load(&store);
        let replica = load(&store);
        let queue = QueueState::Normal;
        Self {
            outbox,
            replica,
            store,
            options: site_options(),
            queue,
            now,
            steps: 0,
            writes: 0,
            errors: vec![],
        }
    }

    fn restart(&mut self) {
        (self.outbox, self.replica) = (load(&self.store), load(&self.store));
        self.input(Input::Wake);
    }

    fn step(&mut self, run: impl FnOnce(&mut Outbox, &mut Step<'_, Outbox>)) {
        self.steps += 1;
        let options = &self.options;
        let features = &Features::new(vec![]);
        let env = Env {
            now: ClusterTime(self.now.0),
            date: self.now,
            random: self.steps,
            options,
            features,
            queue: self.queue,
            arrival: None,
        };
        let mut step = Step::new(env);
        let mut effects = VecDeque::new();
        run(&mut self.outbox, &mut step);
        loop {
            for change in step.out.changes.drain(..) {
                self.replica.apply(change);
            }
            assert_eq!(self.outbox, self.replica);
            effects.extend(step.out.effects.drain(..));
            match effects.pop_front() {
                Some(Effect::Route(error)) => self.errors.push(error),
                Some(Effect::Query(read, then)) => {
                    then(&mut self.outbox, self.store.read(read), &mut step)
                }
                Some(Effect::Persist(writes, then)) => {
                    self.store.persist(&writes);
                    self.writes += 1;
                    if let Some(then) = then {
                        then(&mut self.outbox, (), &mut step);
                    }
                }
                Some(_) => panic!("an unexpected effect"),
                None => return,
            }
        }
    }

    fn input(&mut self, input: Input) {
        self.step(|outbox, step| outbox.handle(input, step));
    }

    /// Appends an entry. Returns the last number of the log.
    fn append(&mut self, sender: u64, content: &Content) -> u64 {
        let class = content.class(&self.options);
        let content = content.encode();
        self.input(Input::Append(Append {
            site: TOKYO,
            partition: Partition(3),
            class,
            slot: Slot(19),
            sender,
            content,
        }));
        self.status().last
    }

    /// Advances the clock, and runs the timers on the way.
    fn wait(&mut self, millis: u64) {
        let end = Timestamp(self.now.0 + millis);
        while let Some(due) = self
            .outbox
            .next_timer()
            .map(|due| Timestamp(due.0.max(self.now.0 + 100)))
            && due <= end
        {
            self.now = due;
            self.step(Outbox::on_timer);
        }
        self.now = end;
    }

    fn status(&self) -> Status {
        self.outbox.status().unwrap()
    }

    fn stored(&self) -> u64 {
        self.store.select(SITE_LOG.count(own_address()))
    }

    fn take_errors(&mut self) -> Vec<String> {
        self.errors
            .drain(..)
            .map(|error| String::from_utf8(error.to_xml()).unwrap())
            .collect()
    }
}

fn notice() -> Content {
    Content::Notice {
        name: "news".into(),
        notice: 7.into(),
    }
}

fn request(id: &str) -> Content {
    let addresses = "from='romeo@montague.lit/r' to='juliet@capulet.lit/j'";
    Content::Stanza(stanza(&format!(
        "<iq type='get' id='{id}' {addresses}><ping xmlns='urn:xmpp:ping'/></iq>"
    )))
}

fn room_message() -> Content {
    let stanza = stanza(
        "<message type='groupchat' from='ball@conference.capulet.lit/r'><body>hi</body></message>",
    );
    Content::Fanout {
        stanza,
        to: vec!["juliet@capulet.lit/j".parse().unwrap()],
    }
}

#[test]
fn an_entry_can_be_sent_only_after_the_store_has_it() {
    let mut fixture = Fixture::new();
    let mut held = Vec::new();
    fixture.step(|outbox, step| {
        let partition = Partition(3);
        let class = Class::Message;
        let content = chat("a").encode();
        outbox.handle(
            Input::Append(Append {
                site: TOKYO,
                partition,
                class,
                slot: Slot(0),
                sender: 1,
                content,
            }),
            step,
        );
        held = std::mem::take(&mut step.out.effects);
    });
    assert!(fixture.outbox.take_events().is_empty());
    assert_eq!(fixture.status().written, 0);
    // A successor knows no written entry before it has repeated the write.
    let mut successor = Fixture {
        outbox: fixture.outbox.clone(),
        replica: fixture.outbox.clone(),
        ..Fixture::new()
    };
    successor.step(|outbox, step| outbox.on_takeover(1, step));
    assert_eq!(successor.outbox.status(), None);
    successor.step(|outbox, step| outbox.on_takeover(0, step));
    assert_eq!(successor.status().written, PRODUCER_GAP);
    fixture.step(|_, step| step.out.effects = held);
    let events = fixture.outbox.take_events();
    assert!(
        matches!(
            events[..],
            [Event::Written {
                previous: 0,
                number: PRODUCER_GAP,
                ..
            }]
        ),
        "{events:?}"
    );
}

#[test]
fn a_restart_keeps_the_backlog_and_begins_a_new_producer() {
    let mut fixture = Fixture::new();
    let numbers = ["a", "b", "c"].map(|body| fixture.append(1, &chat(body)));
    fixture.input(Input::Confirmed(numbers[0]));
    fixture.wait(5 * SECOND);
    let before = fixture.status().backlog(fixture.now);
    assert_eq!(
        before,
        Backlog {
            entries: 2,
            bytes: 2 * chat("b").encode().len() as u64,
            oldest_seconds: 5
        }
    );
    fixture.restart();
    fixture.wait(SECOND);
    assert_eq!(
        fixture.status().backlog(fixture.now),
        Backlog {
            oldest_seconds: 6,
            ..before
        }
    );
    let newer = fixture.append(1, &chat("d"));
    let status = fixture.status();
    let old = status.producer_of(numbers[2]);
    let new = status.producer_of(newer);
    assert_ne!(old, new);
    let at = |producer, number| Cursor { producer, number };
    assert_eq!(status.position_of(&[at(old, numbers[1])]), Some(numbers[1]));
    assert_eq!(
        status.position_of(&[at(new, newer), at(old, numbers[1])]),
        Some(newer)
    );
    // This site was restored, and the peer has entries of the old producer that the
    // store has forgotten.
    assert_eq!(
        status.position_of(&[at(old, newer + 9), at(999, newer)]),
        Some(newer - 1)
    );
    assert_eq!(status.position_of(&[at(999, newer)]), None);
}

#[test]
fn a_full_outbox_refuses_messages_and_takes_notices_and_errors() {
    let mut fixture = Fixture::new();
    let bytes = chat("a").encode().len() as u64;
    (
        fixture.options.links.link_bytes_max,
        fixture.options.links.sender_bytes_max,
    ) = (16 * 4 * bytes, 3 * bytes);
    for _ in 0..4 {
        _ = fixture.append(1, &chat("a"));
    }
    let errors = fixture.take_errors();
    assert!(
        matches!(&errors[..], [error] if error.contains("of your messages wait for the site tokyo")),
        "{errors:?}"
    );
    for _ in 0..2 {
        _ = fixture.append(2, &chat("a"));
    }
    let errors = fixture.take_errors();
    assert!(
        matches!(&errors[..], [error] if error.contains("type='wait'") && error.contains("tokyo")),
        "{errors:?}"
    );
    fixture.append(3, &room_message());
    assert_eq!(
        (
            fixture.stored(),
            fixture.status().lost_slots,
            fixture.errors.len()
        ),
        (4, vec![Slot(19)], 0)
    );
    let mut error = chat("a").stanza().unwrap().clone();
    error.kind = Kind::Message(MessageType::Error);
    fixture.append(1, &Content::Stanza(error));
    let last = fixture.append(1, &notice());
    assert_eq!(fixture.stored(), 6);
    fixture.restart();
    assert_eq!(fixture.status().lost_slots, [Slot(19)]);
    fixture.input(Input::Confirmed(last));
    fixture.input(Input::LossReported(vec![Slot(19)]));
    fixture.append(1, &chat("a"));
    assert_eq!((fixture.stored(), fixture.status().lost_slots), (7, vec![]));
    fixture.queue = QueueState::Full;
    fixture.append(1, &chat("a"));
    assert!(fixture.take_errors()[0].contains("cannot save"));
}

#[test]
fn the_state_does_not_grow_with_the_backlog() {
    let mut fixture = Fixture::new();
    for sender in 0..SENDERS_MAX as u64 + 50 {
        let class = Class::Message;
        fixture.outbox.apply(Change::Appended {
            number: sender + 1,
            at: fixture.now,
            class,
            sender,
            bytes: sender,
        });
    }
    assert_eq!(fixture.outbox.senders.len(), SENDERS_MAX);
    assert!(
        !fixture.outbox.senders.contains_key(&49),
        "the smallest senders are forgotten"
    );
}

#[test]
fn expired_messages_return_once_and_notices_stay() {
    let mut fixture = Fixture::new();
    fixture.append(1, &notice());
    for index in 0..300 {
        _ = fixture.append(1, &chat(&format!("m{index}")));
    }
    fixture.append(2, &room_message());
    fixture.now.0 += DAY;
    let last = fixture.append(1, &chat("young"));
    fixture.now.0 += 6 * DAY - 60 * SECOND;
    fixture.restart();
    fixture.wait(59 * SECOND);
    assert_eq!((fixture.errors.len(), fixture.status().entries), (0, 303));
    fixture.wait(10 * SECOND);
    fixture.restart();
    fixture.wait(30 * SECOND);
    let errors = fixture.take_errors();
    assert_eq!(errors.len(), 300);
    assert!(errors[299].contains("id='m299'") && errors[299].contains("remote-server-timeout"));
    assert_eq!(
        (
            fixture.stored(),
            fixture.status().entries,
            fixture.status().lost_slots
        ),
        (2, 2, vec![Slot(19)])
    );
    fixture.input(Input::Confirmed(last));
    assert_eq!(fixture.status().backlog(fixture.now), Backlog::default());
}

#[test]
fn a_delivered_message_does_not_expire_when_a_recovered_site_needs_it_again() {
    let mut fixture = Fixture::new();
    let last = fixture.append(1, &chat("a"));
    fixture.input(Input::Confirmed(last));
    fixture.input(Input::Confirmed(0));
    fixture.now.0 += 8 * DAY;
    fixture.wait(30 * SECOND);
    fixture.restart();
    assert_eq!(
        (
            fixture.errors.len(),
            fixture.stored(),
            fixture.status().delivered
        ),
        (0, 1, last)
    );
}

#[test]
fn a_request_times_out_after_thirty_seconds_unless_it_is_confirmed() {
    let mut fixture = Fixture::new();
    let confirmed = fixture.append(1, &request("confirmed"));
    fixture.append(1, &request("first"));
    fixture.append(1, &chat("stays"));
    fixture.input(Input::Confirmed(confirmed));
    fixture.wait(10 * SECOND);
    fixture.append(1, &request("second"));
    fixture.wait(19 * SECOND);
    assert!(fixture.errors.is_empty());
    for id in ["id='first'", "id='second'"] {
        fixture.wait(10 * SECOND);
        let errors = fixture.take_errors();
        assert!(
            matches!(&errors[..], [it] if it.contains(id) && it.contains("remote-server-timeout")),
            "{errors:?}"
        );
    }
    assert_eq!((fixture.stored(), fixture.outbox.requests), (2, None));
}

#[test]
fn confirmed_entries_stay_for_the_replay_period_which_pauses_during_a_cut() {
    let mut fixture = Fixture::new();
    let last = fixture.append(1, &chat("a"));
    fixture.input(Input::Confirmed(last));
    fixture.wait(1_800 * SECOND);
    fixture.options.sites.set_down(TOKYO, true);
    let writes = fixture.writes;
    fixture.wait(7_200 * SECOND);
    fixture.options.sites.set_down(TOKYO, false);
    fixture.wait(1_700 * SECOND);
    assert_eq!((fixture.stored(), fixture.writes), (1, writes));
    fixture.wait(300 * SECOND);
    assert_eq!((fixture.stored(), fixture.outbox.next_timer()), (0, None));
}

#[test]
fn a_restored_peer_makes_confirmed_entries_wait_again() {
    let mut fixture = Fixture::new();
    let numbers = ["a", "b"].map(|body| fixture.append(1, &chat(body)));
    fixture.input(Input::Confirmed(numbers[1]));
    fixture.wait(3_000 * SECOND);
    fixture.input(Input::Confirmed(numbers[0]));
    fixture.wait(3_000 * SECOND);
    assert_eq!((fixture.stored(), fixture.status().entries), (2, 1));
}

#[test]
fn an_unreadable_entry_is_set_aside_and_does_not_stop_the_expiry() {
    let mut fixture = Fixture::new();
    let numbers = ["a", "b"].map(|body| fixture.append(1, &chat(body)));
    fixture.store.persist(&[
        SITE_LOG.remove(own_address(), numbers[0]),
        SITE_LOG.append(own_address(), numbers[0], &b"?".to_vec()),
    ]);
    fixture.now.0 += 8 * DAY;
    fixture.wait(20 * SECOND);
    assert!(
        fixture
            .outbox
            .take_events()
            .contains(&Event::Unreadable(numbers[0]))
    );
    assert!(
        fixture
            .store
            .has(SITE_UNREADABLE.name, own_address().as_str())
    );
    assert_eq!(
        (
            fixture.errors.len(),
            fixture.stored(),
            fixture.status().entries
        ),
        (1, 0, 0)
    );
}

#[test]
fn the_entries_for_a_removed_site_return_as_errors() {
    let mut fixture = Fixture::new();
    fixture.append(1, &notice());
    fixture.append(1, &chat("a"));
    let mut table = Arc::unwrap_or_clone(fixture.options.sites.table().unwrap());
    table.sites[1].is_removed = true;
    fixture.options.sites.set_table(table);
    fixture.wait(30 * SECOND);
    assert!(matches!(&fixture.take_errors()[..], [error] if error.contains("tokyo was removed")));
    assert_eq!(
        (
            fixture.stored(),
            fixture.status().entries,
            fixture.outbox.next_timer()
        ),
        (0, 0, None)
    );
}
