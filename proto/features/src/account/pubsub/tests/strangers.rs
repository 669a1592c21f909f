//! Subscriptions and items of strangers do not use the quota or the budget of a node's owner.

use muster_proto::hooks::FEATURES;
use muster_proto::ns;
use muster_proto::pubsub::PubsubNode;

use super::*;

const PLACES: [&str; 2] = ["juliet@capulet.lit", "pubsub.capulet.lit"];

fn is_accepted(world: &mut World, from: &str, to: &str, request: &str) -> bool {
    world.outside.clear();
    world.arrives(&format!(
        "<iq from='{from}' to='{to}' id='1' type='set'><pubsub xmlns='{}'>{request}</pubsub></iq>",
        ns::PUBSUB
    ));
    world.outside[0].kind.type_name() == Some("result")
}

fn long_jid(domain: &str) -> String {
    format!("{}@{domain}/{}", "u".repeat(1_000), "r".repeat(1_000))
}

/// Stores as many subscriptions as each of these servers may have, and loads the nodes again.
fn fill(world: &mut World, place: &str, servers: &[&str]) {
    let place =
        PubsubNode::address_of(place, NODE).map_or(place.to_owned(), |node| node.to_string());
    for server in servers {
        for number in 0..64 {
            let field = format!(
                "pubsub\n{NODE}\ns{}",
                long_jid(&format!("d{number}.{server}"))
            );
            let write = Write::SetField(FEATURES.key(&*place), field, b"\"subscribed\"".to_vec());
            world.store.write(&[write]).unwrap();
        }
    }
    world.lose(std::sync::Arc::new(|_| true));
}

fn subscribes(world: &mut World, domain: &str, to: &str) -> bool {
    let jid = long_jid(domain);
    is_accepted(
        world,
        &jid,
        to,
        &format!("<subscribe node='{NODE}' jid='{jid}'/>"),
    )
}

#[test]
fn subscribers_do_not_stop_the_owner_from_publishing() {
    for place in PLACES {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        asks(
            &mut world,
            juliet,
            "set",
            place,
            &(publish("a", "1") + &options("open", "1")),
        );
        fill(&mut world, place, &["evil0.lit"]);
        assert!(
            !subscribes(&mut world, "evil0.lit", place)
                && subscribes(&mut world, "good.lit", place)
        );
        fill(&mut world, place, &["evil1.lit", "evil2.lit", "evil3.lit"]);
        assert!(!subscribes(&mut world, "evil4.lit", place));
        let juliet = world.bind("juliet@capulet.lit/balcony");
        world.options.limits.work_per_minute_max = 600;
        for id in ["a", "b", "c"] {
            let answer = asks(
                &mut world,
                juliet,
                "set",
                place,
                &publish(&id.repeat(1_000), &"x".repeat(10_000)),
            );
            assert!(answer.contains("type='result'"), "{answer}");
        }
        let member = format!(
            "<affiliation jid='{}@evil0.lit' affiliation='member'/>",
            "u".repeat(1_000)
        );
        owns(
            &mut world,
            juliet,
            "set",
            place,
            &format!("<affiliations node='{NODE}'>{member}</affiliations>"),
        );
        assert!(
            subscribes(&mut world, "evil0.lit", place),
            "a member has a reserve"
        );
    }
}

#[test]
fn items_of_strangers_do_not_stop_the_owner_from_publishing() {
    for place in PLACES {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let open = form(&[("publish_model", "open"), ("max_items", "max")]);
        asks(
            &mut world,
            juliet,
            "set",
            place,
            &format!("<create node='{NODE}'/><configure>{open}</configure>"),
        );
        let item = |number: usize| {
            let one = |index| {
                format!(
                    "<item id='{number}-{index}{}'><a xmlns='urn:a'/></item>",
                    "€".repeat(1_000)
                )
            };
            format!(
                "<publish node='{NODE}'>{}</publish>",
                (0..40).map(one).collect::<String>()
            )
        };
        assert!((0..5).any(|number| !is_accepted(
            &mut world,
            &format!("u@evil{number}.lit"),
            place,
            &item(number)
        )));
        assert!(asks(&mut world, juliet, "set", place, &item(5)).contains("type='result'"));
    }
}

#[test]
fn requests_and_items_of_strangers_do_not_end_a_disconnected_session() {
    let account = PLACES[0];
    let subscribe = |jid: &str| format!("<subscribe node='{NODE}' jid='{jid}'/>");
    for (setting, publishes) in [
        (("access_model", "authorize"), false),
        (("publish_model", "open"), true),
    ] {
        let mut world = crate::testing::new_world();
        world.options.limits.resume_queue_max = 3;
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let create = format!(
            "<create node='{NODE}'/><configure>{}</configure>",
            form(&[setting])
        );
        asks(&mut world, juliet, "set", account, &create);
        asks(&mut world, juliet, "set", account, &subscribe(account));
        world.enables(juliet, true, None);
        world.leaves(juliet);
        for number in 0..10 {
            let from = format!("u{number}@evil.lit");
            let request = if publishes {
                publish("a", &from)
            } else {
                subscribe(&from)
            };
            assert!(
                is_accepted(&mut world, &from, account, &request),
                "{request}"
            );
        }
        assert!(
            world
                .session(account)
                .is_some_and(|session| session.resources.len() == 1)
        );
    }
}
