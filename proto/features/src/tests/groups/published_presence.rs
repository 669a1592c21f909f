//! The published presence of a user without clients follows the groups and the rules.

use super::*;
use crate::tests::session::published_presence::publish;

/// The presences of Bob's back end that a client has received: `+` is available, and `-` is not.
fn seen(world: &mut World, client: Client) -> String {
    let mut heard = world.hears_xml(client);
    heard.retain(|it| it.contains("bob@capulet.lit/muster-api"));
    let sign = |it: &String| if it.contains("unavailable") { '-' } else { '+' };
    heard.iter().map(sign).collect()
}

#[test]
fn members_see_it_while_they_share_the_group() {
    let mut world = house(&["ann", "bob"]);
    let ann = online(&mut world, "ann");
    let cat = online(&mut world, "cat");
    publish(&mut world, "bob@capulet.lit", "In a call");
    assert_eq!([seen(&mut world, ann), seen(&mut world, cat)], ["+", ""]);

    add(&mut world, "House", &["cat"]);
    remove(&mut world, "House", "ann");
    assert_eq!([seen(&mut world, ann), seen(&mut world, cat)], ["-", "+"]);

    // The last client must not take the members with it.
    let bob = online(&mut world, "bob");
    world.closes(bob);
    remove(&mut world, "House", "cat");
    assert_eq!(seen(&mut world, cat), "-");
}

#[test]
fn a_wall_hides_it() {
    let mut world = house(&["ann", "bob", "cat"]);
    for (group, member) in [("research", "ann"), ("trading", "bob")] {
        put(&mut world, &Group::named(group));
        add(&mut world, group, &[member]);
    }
    rules::set(&mut world, "capulet.lit", rules::WALL);
    let ann = online(&mut world, "ann");
    let cat = online(&mut world, "cat");

    publish(&mut world, "bob@capulet.lit", "In a call");
    assert_eq!([seen(&mut world, ann), seen(&mut world, cat)], ["", "+"]);

    add(&mut world, "research", &["cat"]);
    assert_eq!(seen(&mut world, cat), "-");
    world.wait(61);
    assert_eq!([seen(&mut world, ann), seen(&mut world, cat)], ["", ""]);
}
