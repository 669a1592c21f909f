use muster_proto::session::Session;
use muster_proto::stanza::MessageType;

use super::*;

const SILENT_SECONDS: u64 = RETENTION_SECONDS_MIN as u64;
const NOW: ClusterTime = ClusterTime::from_millis(1_700_000_000_000);

fn key(source: u64, number: u32) -> IdempotencyKey {
    IdempotencyKey::from_parts(source * ADJACENT_SOURCES, number).with_watermark(number)
}

#[test]
fn a_quiet_room_forgets_only_silent_sources() {
    let after =
        |seconds: u64| TrackerTime::from(NOW.after(Duration::from_secs(seconds))).with_fanout(true);
    let mut tracker = DeliveryTracker::default();
    assert!((0..20).all(|source| !tracker.record(key(source, 1), after(source / 19))));
    assert!(tracker.shrink(after(SILENT_SECONDS)).is_some());
    assert!(
        tracker
            .shrink(TrackerTime {
                retention_seconds: 700,
                ..after(SILENT_SECONDS + 1)
            })
            .is_some()
    );
    assert_eq!(tracker.shrink(after(SILENT_SECONDS + 1)), None);
    assert!(tracker.contains(key(19, 1)) && tracker.sources.capacity() == 1);
}

#[test]
fn a_source_is_not_silent_while_no_node_runs() {
    let after =
        |seconds: u64| TrackerTime::from(NOW.after(Duration::from_secs(seconds))).with_fanout(true);
    let mut tracker = DeliveryTracker::default();
    assert!((0..20).all(|source| !tracker.record(key(source, 1), NOW)));

    tracker.exclude_downtime(Duration::from_secs(3_600));

    tracker.shrink(after(3_600 + SILENT_SECONDS));
    assert!(tracker.contains(key(0, 1)));
    tracker.shrink(after(3_601 + SILENT_SECONDS));
    assert!(!tracker.contains(key(0, 1)));
}

#[test]
fn the_stanzas_of_one_step_share_an_entry() {
    let mut tracker = DeliveryTracker::default();
    let keys = || {
        (0..130).flat_map(|actor| {
            (0..20).map(move |name| key(1, 7).derive(KeySource::Effect { actor, name }))
        })
    };
    assert!(
        keys().all(|key| !tracker.record(key, NOW)) && keys().all(|key| tracker.record(key, NOW))
    );
    assert_eq!(
        (tracker.sources.len(), tracker.sources.capacity()),
        (130, 3 * GROWTH_MAX)
    );
}

#[test]
fn sources_that_share_an_entry_stay_independent() {
    for round in 0..100_u8 {
        let mut shared = DeliveryTracker::default();
        let mut separate = DeliveryTracker::default();
        for step in 0..100 {
            let [source, number, action, ..] = hash64(&[round, step]).to_be_bytes();
            let source = 60 + u64::from(source % 8);
            let number = u32::from(number % 4) * 30;
            let apply = |tracker: &mut DeliveryTracker, key| {
                if action < 64 {
                    tracker.forget(key);
                }
                (
                    tracker.contains(key),
                    tracker.is_confirmed(key),
                    action > 32 && tracker.record(key, NOW),
                )
            };
            assert_eq!(
                apply(
                    &mut shared,
                    IdempotencyKey::from_parts(source, number).with_watermark(number)
                ),
                apply(&mut separate, key(source, number))
            );
        }
    }
}

#[test]
fn repeated_deliveries_are_detected_after_reordering() {
    let mut tracker = DeliveryTracker::default();
    let mut see = |number| tracker.record(key(1, number), NOW);
    assert_eq!(
        [3, 3, 1, 1, 2, 2].map(&mut see),
        [false, true, false, true, false, true]
    );
    assert_eq!(
        [67, 4, 4, 3, 2].map(&mut see),
        [false, false, true, true, true]
    );
    assert_eq!(
        [200, 136, 135].map(&mut see),
        [false, false, true],
        "below the watermark"
    );
    assert!(!tracker.record(key(2, 3), NOW), "of another source");
}

#[test]
fn sources_are_found_in_whatever_order_they_came() {
    let mut tracker = DeliveryTracker::default();
    let sources = [5, 9, 1, 7, 3, 8, 0, 6, 2, 4];
    assert!(
        sources
            .iter()
            .all(|source| !tracker.record(key(*source, 1), NOW))
    );
    assert!(
        sources
            .iter()
            .all(|source| tracker.contains(key(*source, 1)) && !tracker.contains(key(*source, 2)))
    );
    assert!(
        sources
            .iter()
            .all(|source| tracker.record(key(*source, 1), NOW))
    );
}

#[test]
fn a_very_large_room_recognises_a_repeated_input_of_each_occupant() {
    let mut tracker = DeliveryTracker::default();
    let time = TrackerTime::from(NOW).with_fanout(true);
    assert!((0..50_000).all(|source| !tracker.record(key(source, 1), time)));
    assert!((0..50_000).all(|source| tracker.contains(key(source, 1))));
    assert!((50_000..80_000).all(|source| !tracker.record(key(source, 1), time)));
    assert!(tracker.large.unwrap().sources.len() <= FANOUT_SOURCES_MAX + SOURCES_MAX);
}

#[test]
fn a_pending_step_is_new_after_any_number_of_later_ones() {
    let mut sender = DeliveryTracker::new(NOW, 1);
    let mut receiver = DeliveryTracker::default();
    let late = sender.push(vec![], None, NOW).number;
    for _ in 0..1_000 {
        let number = sender.push(vec![], None, NOW).number;
        assert!(!receiver.record(sender.key_of(7, number), NOW));
        sender.done(number);
    }

    assert!(!receiver.record(sender.key_of(7, late), NOW));
    assert!(
        !receiver.record(DeliveryTracker::new(NOW, 2).key_of(7, late), NOW),
        "the next entity"
    );
}

#[test]
fn a_tracker_knows_which_repetitions_it_cannot_judge() {
    let later = NOW.after(Duration::from_secs(60));
    let mut tracker = DeliveryTracker::new(NOW, 1);
    let repeated = |at| key(0, 1).repeated(seconds(at));
    assert!(tracker.may_have_missed(repeated(NOW)));
    assert!(!tracker.may_have_missed(repeated(later)));

    assert!((0..=SOURCES_MAX).all(|source| !tracker.record(key(source as u64, 1), later)));
    assert!(tracker.may_have_missed(repeated(later)));
    assert!(!tracker.may_have_missed(key(0, 2)));
}

#[test]
fn a_new_owner_repeats_no_confirmed_write_of_a_pending_step() {
    let message = Item::Route(Stanza::message(MessageType::Chat));
    let write = Item::Store(vec![Write::Remove(query().key().clone())]);
    let mut tracker = DeliveryTracker::default();
    let number = tracker.push(vec![write, message.clone()], None, NOW).number;

    tracker.done(writes_of(number));

    assert_eq!(tracker.to_repeat()[0].items, [Item::Store(vec![]), message]);
}

#[test]
fn numbers_wrap_around() {
    let mut tracker = DeliveryTracker::default();
    let mut see = |number| tracker.record(key(1, number), NOW);
    assert_eq!(
        [u32::MAX, 0, 1, u32::MAX, 0].map(&mut see),
        [false, false, false, true, true]
    );
}

#[test]
fn an_input_after_a_silent_month_is_new() {
    let mut tracker = DeliveryTracker::default();
    let month = 30 * 86_400_000_u32;
    let next = key(1, month);
    let later = NOW.after(Duration::from_millis(month.into()));
    tracker.record(key(1, 0), NOW);
    assert!(tracker.contains_at(key(1, 0), NOW) && !tracker.contains_at(next, later));
    assert_eq!(
        [tracker.record(next, later), tracker.record(next, later)],
        [false, true]
    );
}

#[test]
fn only_silent_sources_are_forgotten() {
    let mut tracker = DeliveryTracker::default();
    for source in 0..100 {
        tracker.record(key(source, 1), NOW.after(Duration::from_secs(source * 20)));
    }
    assert!(tracker.sources.len() < 80);
    assert!(
        (70..100)
            .all(|source| tracker.record(key(source, 1), NOW.after(Duration::from_secs(2_000))))
    );
    for source in 0..5_000 {
        tracker.record(key(source, 1), NOW);
    }
    assert_eq!(tracker.sources.len(), SOURCES_MAX);
}

#[test]
fn a_replica_that_applies_the_deltas_has_the_same_tracker() {
    let mut owner = DeliveryTracker::default();
    let mut copy = DeliveryTracker::default();
    let route = |body: &str| {
        Effect::<Session>::Route(
            Stanza::message(MessageType::Chat)
                .with_to(format!("{body}@capulet.lit").parse::<Jid>().expect("a JID")),
        )
    };
    let mut done = vec![];
    for number in 1..=3 {
        let seen = Some(key(1, number));
        owner.record(key(1, number), NOW);
        let pending = owner.add_pending(&[route("romeo"), route("juliet")], None, NOW);
        copy.apply(
            TrackerDelta {
                seen,
                pending,
                done: std::mem::take(&mut done),
                ..TrackerDelta::default()
            },
            NOW,
        );
        assert_eq!(owner, copy);
        let first = owner
            .all_pending()
            .next()
            .map(|pending| pending.number)
            .expect("it was posted");
        owner.done(first);
        done.push(first);
    }
    assert!(owner.is_settled() && !copy.is_settled());
    assert!(
        owner
            .add_pending(
                &[Effect::<Session>::Query(
                    query().into(),
                    Box::new(|_, _, _| {})
                )],
                None,
                NOW
            )
            .is_none()
    );
}

fn query() -> muster_proto::store::Query {
    muster_proto::store::Query::Count(muster_proto::store::Key::new("offline", "romeo"))
}

#[test]
fn a_watermark_does_not_pass_the_pending_effects_of_a_former_owner() {
    let key = |source, number| IdempotencyKey::from_parts(source, number).with_watermark(number);
    let mut tracker = DeliveryTracker::new(NOW, 1);
    let inherited = tracker.push(vec![], Some(key(7, 5)), NOW).number;
    tracker.push(vec![], Some(key(8, 5)), NOW);

    assert_eq!(
        tracker.limit_watermark(key(7, 500), inherited).watermark(),
        5
    );
    assert_eq!(
        tracker.limit_watermark(key(8, 500), inherited).watermark(),
        500
    );

    tracker.done(inherited);
    assert_eq!(
        tracker.limit_watermark(key(7, 500), inherited).watermark(),
        500
    );
}
