//! Groups and delivery rules apply to the subscribers of a room (MucSub).

use muster_proto::ns::MUCSUB;
use muster_proto::rules::ALL_DOMAINS;

use super::rules::{STRANGERS, WALL, set};
use super::*;

const HALL: &str = "hall@conference.capulet.lit";

fn subscribes(world: &mut World, client: Client, nick: &str) -> String {
    let event = "<event node='urn:xmpp:mucsub:nodes:messages'/><event node='urn:xmpp:mucsub:nodes:subscribers'/>";
    let request = format!("<subscribe xmlns='{MUCSUB}' nick='{nick}'>{event}</subscribe>");
    answer(
        world,
        client,
        &format!("<iq to='{HALL}' type='set' id='s'>{request}</iq>"),
    )
}

fn writes(world: &mut World, client: Client, text: &str) -> String {
    let message = format!("<message to='{HALL}' type='groupchat'><body>{text}</body></message>");
    answer(world, client, &message)
}

#[test]
fn a_subscription_neither_owns_the_room_of_a_group_nor_outlives_the_membership() {
    let mut world = house(&["ann", "bob"]);
    world.options.rooms.allow_subscription = true;
    let group = Group {
        rooms: [HALL.parse().unwrap()].into(),
        ..Group::named("House")
    };
    put(&mut world, &group);
    world.reload_groups(None);
    let [cat, ann, bob] = ["cat", "ann", "bob"].map(|name| online(&mut world, name));

    assert!(subscribes(&mut world, cat, "cat").contains("<registration-required"));
    for (client, nick) in [(ann, "ann"), (bob, "bob")] {
        assert!(subscribes(&mut world, client, nick).contains("type='result'"));
    }
    writes(&mut world, ann, "Early");
    remove(&mut world, "House", "bob");
    world.reload_groups(None);
    writes(&mut world, ann, "Late");

    let heard = heard(&mut world, bob);
    assert!(
        heard.contains("Early") && !heard.contains("Late"),
        "{heard}"
    );
}

#[test]
fn a_wall_separates_subscribers_while_online_while_offline_and_in_their_archives() {
    let mut world = crate::testing::new_world();
    for (group, name) in [("research", "ann"), ("trading", "bob")] {
        put(&mut world, &Group::named(group));
        add(&mut world, group, &[name]);
    }
    set(&mut world, ALL_DOMAINS, WALL);
    let [cat, bob, ann] = ["cat", "bob", "ann"].map(|name| online(&mut world, name));
    for (client, nick) in [(cat, "cat"), (bob, "bob"), (ann, "Analyst")] {
        assert!(subscribes(&mut world, client, nick).contains("type='result'"));
    }

    writes(&mut world, ann, "Secret");
    answer(
        &mut world,
        ann,
        &format!("<message to='{HALL}/bob' type='chat'><body>Secret</body></message>"),
    );
    assert!(heard(&mut world, cat).contains("Secret"));
    writes(&mut world, cat, "Lunch");
    let mut all = heard(&mut world, bob);
    world.closes(bob);
    writes(&mut world, ann, "Secret");
    writes(&mut world, cat, "Dinner");

    let bob = world.bind("bob@capulet.lit/r");
    all += &answer(&mut world, bob, "<presence/>");
    all += &answer(
        &mut world,
        bob,
        "<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>",
    );
    all += &answer(
        &mut world,
        bob,
        &format!("<iq to='{HALL}' type='get' id='l'><subscriptions xmlns='{MUCSUB}'/></iq>"),
    );
    assert_eq!(
        [all.matches("Lunch").count(), all.matches("Dinner").count()],
        [2, 2],
        "{all}"
    );
    assert!(!all.contains("Secret") && !all.contains("Analyst"), "{all}");
}

#[test]
fn a_chosen_room_is_no_stranger() {
    let mut world = crate::testing::new_world();
    set(&mut world, "capulet.lit", STRANGERS);
    let [ann, bob] = ["ann", "bob"].map(|name| online(&mut world, name));
    subscribes(&mut world, ann, "ann");
    subscribes(&mut world, bob, "bob");
    writes(&mut world, bob, "Hello");

    let heard = heard(&mut world, ann);
    assert!(
        heard.contains("nodes:subscribers") && heard.contains("Hello"),
        "{heard}"
    );
}

#[test]
fn a_rule_that_stops_all_messages_ends_the_subscription() {
    let closed = format!(
        "[[rules]]\nname = 'closed'\nkinds = ['room']\nfrom = ['bob@capulet.lit']\nto = ['{HALL}']\naction = 'refuse'"
    );
    for rule in [STRANGERS, &closed] {
        let mut world = crate::testing::new_world();
        let ann = world.enter("ann@montague.lit/r");
        let bob = online(&mut world, "bob");
        subscribes(&mut world, ann, "ann");
        let event = "<event node='urn:xmpp:mucsub:nodes:messages'/>";
        let request = format!(
            "<subscribe xmlns='{MUCSUB}' jid='bob@capulet.lit' nick='bob'>{event}</subscribe>"
        );
        answer(
            &mut world,
            ann,
            &format!("<iq to='{HALL}' type='set' id='s'>{request}</iq>"),
        );
        let list = format!(
            "<iq to='conference.capulet.lit' type='get' id='l'><subscriptions xmlns='{MUCSUB}'/></iq>"
        );
        assert!(answer(&mut world, bob, &list).contains(HALL));

        set(&mut world, "capulet.lit", rule);
        writes(&mut world, ann, "Hello");
        assert!(!heard(&mut world, bob).contains("Hello"), "{rule}");
        assert!(!answer(&mut world, bob, &list).contains(HALL), "{rule}");
    }
}
