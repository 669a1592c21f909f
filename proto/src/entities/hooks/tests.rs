//! Each hook that a feature can declare is called, and state that this version does not
//! know is carried along.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::*;
use crate::testing::{World, options};

/// Registers every hook and records its calls.
struct RecordingFeature(Arc<Mutex<BTreeSet<String>>>);

const MOMENTS: [HookPoint; 16] = [
    HookPoint::Sent,
    HookPoint::Delivered,
    HookPoint::StoredOffline,
    HookPoint::Bound,
    HookPoint::Available,
    HookPoint::Unavailable,
    HookPoint::Detached,
    HookPoint::Resumed,
    HookPoint::Closing,
    HookPoint::Closed,
    HookPoint::Evicted,
    HookPoint::Subscription,
    HookPoint::SubscriptionRequest,
    HookPoint::ClientState,
    HookPoint::Revoked,
    HookPoint::Timer,
];

const ROOM_POINTS: [RoomHookPoint; 8] = [
    RoomHookPoint::Joining,
    RoomHookPoint::Joined,
    RoomHookPoint::Left,
    RoomHookPoint::MessageSent,
    RoomHookPoint::AffiliationChanged,
    RoomHookPoint::Configured,
    RoomHookPoint::AccountRemoved,
    RoomHookPoint::Destroying,
];

impl Feature for RecordingFeature {
    fn spec(&self) -> Spec {
        Spec::xep("everywhere", "", "")
    }

    fn register(&self, hooks: &mut Hooks) {
        let note = |what: String| {
            let seen = self.0.clone();
            move || {
                seen.lock().insert(what.clone());
            }
        };
        for moment in MOMENTS {
            let note = note(format!("{moment:?}"));
            hooks.on(moment, move |_, _| note());
        }
        for filter in [Filter::FromClient, Filter::ToAccount, Filter::ToClient] {
            let note = note(format!("{filter:?}"));
            hooks.filter(filter, move |_, _| {
                note();
                Verdict::Pass
            });
        }
        let at_host = note("host_filter".into());
        hooks.host_filter(move |_, _| {
            at_host();
            Verdict::Pass
        });
        for filter in [RoomFilter::Incoming, RoomFilter::Outgoing] {
            let note = note(format!("{filter:?}"));
            hooks.room_filter(filter, move |_, _| {
                note();
                Verdict::Pass
            });
        }
        for point in ROOM_POINTS {
            let note = note(format!("Room{point:?}"));
            hooks.on_room(point, move |_, _| note());
        }
        let hides = note("hide_presence".into());
        hooks.hide_presence(move |_, _| {
            hides();
            false
        });
        let asked = note("room_iq".into());
        hooks.room_iq(
            crate::stanza::IqType::Get,
            "urn:test",
            "query",
            move |_, _| {
                asked();
                IqAnswer::Result(None)
            },
        );
    }
}

#[test]
fn every_hook_is_called() {
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let mut world = World::with_features(options(), vec![Box::new(RecordingFeature(seen.clone()))]);
    world.account("romeo@montague.lit");
    let juliet = world.enter("juliet@capulet.lit/balcony");
    world.says(
        juliet,
        "<message to='romeo@montague.lit' type='chat'><body>Romeo?</body></message>",
    );
    world.says(
        juliet,
        "<presence to='romeo@montague.lit' type='subscribe'/>",
    );
    let romeo = world.enter("romeo@montague.lit/orchard");
    world.says(
        romeo,
        "<presence to='juliet@capulet.lit' type='subscribed'/>",
    );
    world.says(romeo, "<presence/>");
    let room = "hall@conference.capulet.lit";
    world.says(
        juliet,
        &format!("<presence to='{room}/J'><x xmlns='http://jabber.org/protocol/muc'/></presence>"),
    );
    world.says(
        juliet,
        &format!("<iq id='q' type='get' to='{room}'><query xmlns='urn:test'/></iq>"),
    );
    world.says(
        juliet,
        &format!("<message to='{room}' type='groupchat'><body>Hist!</body></message>"),
    );
    world.arrives("<message from='romeo@montague.lit/orchard' to='capulet.lit'/>");
    world.arrives(&format!(
        "<presence from='nurse@capulet.lit' to='{room}' type='unsubscribed'/>"
    ));
    world.says(
        juliet,
        &format!("<presence to='{room}/J' type='unavailable'/>"),
    );
    world.handle_sm_event(juliet, crate::session::SmEvent::Active(true));
    let (id, _) = world.enables(juliet, true, None);
    world.leaves(juliet);
    world.resumes("juliet@capulet.lit", &id.unwrap(), 0);
    world.closes(romeo);
    let revoke = crate::machine::Order::Revoke(Default::default());
    world.session_input("juliet@capulet.lit", crate::machine::Input::Order(revoke));
    let logout = crate::machine::Order::EndStreams;
    world.session_input("juliet@capulet.lit", crate::machine::Input::Order(logout));
    let declared = 15 + 4 + 2 + 8 + 2;
    let seen = seen.lock();
    assert_eq!(
        seen.len(),
        declared,
        "some hooks are never called; these are: {seen:?}"
    );
}

/// A complete room feature: a configuration field, and a filter that reads it.
struct BannedWord;

impl Feature for BannedWord {
    fn spec(&self) -> Spec {
        Spec::xep("banned word", "", "")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.room_setting(crate::form::Field::text("word"), |word| !word.contains(' '));
        hooks.room_filter(RoomFilter::Outgoing, |cx, message| {
            if cx
                .room
                .setting("word")
                .is_some_and(|word| message.child_text("body").as_deref() == Some(word))
            {
                Verdict::Refuse(Condition::PolicyViolation.into())
            } else {
                Verdict::Pass
            }
        });
    }
}

#[test]
fn a_setting_of_a_feature_is_checked_announced_stored_and_shown() {
    const ROOM: &str = "hall@conference.capulet.lit";
    let mut world = World::with_features(options(), vec![Box::new(BannedWord)]);
    world.options.rooms.persistent = true;
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let says = |world: &mut World, xml: &str| {
        world.says(juliet, xml);
        world.hears_xml(juliet).concat()
    };
    let owner = |kind: &str, form: &str| {
        format!(
            "<iq to='{ROOM}' type='{kind}' id='c'><query xmlns='{}'>{form}</query></iq>",
            crate::ns::MUC_OWNER
        )
    };
    let set = |word: &str| {
        owner(
            "set",
            &format!(
                "<x xmlns='jabber:x:data' type='submit'><field var='word'><value>{word}</value></field></x>"
            ),
        )
    };
    let enter = format!(
        "<presence to='{ROOM}/J'><x xmlns='{}'/></presence>",
        crate::ns::MUC
    );
    let message = format!("<message to='{ROOM}' type='groupchat'><body>Romeo</body></message>");
    says(&mut world, &enter);
    assert!(says(&mut world, &set("two words")).contains("<bad-request"));
    assert!(says(&mut world, &set("Paris")).contains("type='result'"));
    assert!(!says(&mut world, &message).contains("<policy-violation"));
    assert!(says(&mut world, &set("Romeo")).contains("code='104'"));
    assert!(!says(&mut world, &set("Romeo")).contains("code='104'"));
    says(
        &mut world,
        &format!("<presence to='{ROOM}/J' type='unavailable'/>"),
    );
    assert!(
        world.room(ROOM).is_none(),
        "the room is loaded from the store again"
    );
    says(&mut world, &enter);
    assert!(says(&mut world, &owner("get", "")).contains("<value>Romeo</value>"));
    assert!(says(&mut world, &message).contains("<policy-violation"));
    says(&mut world, &set(""));
    assert!(!says(&mut world, &message).contains("<policy-violation"));
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Unregistered(u8);

impl State for Unregistered {
    type Change = u8;
    const NAME: &'static str = "unregistered";

    fn apply(&mut self, change: u8) {
        self.0 = change;
    }
}

#[test]
fn state_of_an_unknown_feature_is_carried_along_and_its_changes_are_not_understood() {
    let stored = vec![("later".to_owned(), br#"{"new":[1,2]}"#.to_vec())];
    let mut states = States::default();
    states.restore("a@b", stored).unwrap();
    let sent = serde_json::to_string(&states).unwrap();
    let taken: States = serde_json::from_str(&sent).unwrap();
    assert_eq!(taken.json("later").as_deref(), Some(r#"{"new":[1,2]}"#));
    let change = serde_json::to_string(&FeatureChange::new::<Unregistered>(&1)).unwrap();
    assert!(
        serde_json::from_str::<FeatureChange>(&change).is_err(),
        "the replica needs the whole state"
    );
}
