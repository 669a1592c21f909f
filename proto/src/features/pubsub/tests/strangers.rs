//! Subscriptions and items of strangers do not use the quota or the budget of a node's owner.

use super::*;
use crate::ns;

const PLACES: [&str; 2] = ["juliet@capulet.lit", "pubsub.capulet.lit"];

fn is_accepted(world: &mut World, from: &str, to: &str, request: &str) -> bool {
    world.outside.clear();
    world.arrives(&format!(
        "<iq from='{from}' to='{to}' id='1' type='set'><pubsub xmlns='{}'>{request}</pubsub></iq>",
        ns::PUBSUB
    ));
    world.outside[0].kind.type_name() == Some("result")
}

fn subscribes(world: &mut World, user: &str, to: &str) -> bool {
    let jid = format!("{}{user}/{}", "u".repeat(1_000), "r".repeat(1_000));
    is_accepted(world, &jid, to, &format!("<subscribe node='{NODE}' jid='{jid}'/>"))
}

#[test]
fn subscribers_do_not_stop_the_owner_from_publishing() {
    for place in PLACES {
        let mut world = World::default();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        asks(&mut world, juliet, "set", place, &(publish("a", "1") + &options("open", "1")));
        let accepted = [0, 1, 2, 3, 4].map(|server| {
            (0..70)
                .take_while(|user| subscribes(&mut world, &format!("@d{user}.evil{server}.lit"), place))
                .count()
        });
        assert!(accepted[0] < 70 && accepted[3] == accepted[0] && accepted[4] < 5, "{accepted:?}");
        world.options.limits.work_per_minute_max = 600;
        for id in ["a", "b", "c"] {
            let answer =
                asks(&mut world, juliet, "set", place, &publish(&id.repeat(1_000), &"x".repeat(10_000)));
            assert!(answer.contains("type='result'"), "{answer}");
        }
        let member = format!("<affiliation jid='{}@evil0.lit' affiliation='member'/>", "u".repeat(1_000));
        owns(
            &mut world,
            juliet,
            "set",
            place,
            &format!("<affiliations node='{NODE}'>{member}</affiliations>"),
        );
        assert!(subscribes(&mut world, "@evil0.lit", place), "a member has a reserve");
    }
}

#[test]
fn items_of_strangers_do_not_stop_the_owner_from_publishing() {
    for place in PLACES {
        let mut world = World::default();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let open = form(&[("publish_model", "open"), ("max_items", "max")]);
        asks(
            &mut world,
            juliet,
            "set",
            place,
            &format!("<create node='{NODE}'/><configure>{open}</configure>"),
        );
        let item = |number: usize| publish(&format!("{number}{}", "€".repeat(1_000)), "1");
        assert!((0..200).any(|number| !is_accepted(
            &mut world,
            &format!("u@evil{number}.lit"),
            place,
            &item(number)
        )));
        assert!(asks(&mut world, juliet, "set", place, &item(200)).contains("type='result'"));
    }
}
