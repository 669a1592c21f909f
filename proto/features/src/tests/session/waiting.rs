//! Messages that wait, as administrators see them.

use muster_proto::session::QueuedMessages;
use muster_proto::session::offline::WAITING;
use muster_proto::stanza::Facts;

use super::*;

fn waiting(world: &World) -> Option<QueuedMessages> {
    world
        .session("juliet@capulet.lit")?
        .queued_messages(world.clocks())
}

#[test]
fn messages_wait_for_a_client_that_does_not_confirm_them() {
    let mut world = crate::testing::new_world();
    let (romeo, juliet) = lovers(&mut world);
    world.enables(juliet, true, None);
    let sent = world.now.0 / 1_000;
    world.says(
        romeo,
        &format!("<message to='{JULIET}' type='chat'><body>one</body></message>"),
    );
    assert_eq!(waiting(&world), None, "it is on its way");
    world.wait(11);
    let expected = QueuedMessages {
        jid: "juliet@capulet.lit".into(),
        messages: 1,
        since: sent,
        connected: true,
    };
    assert_eq!(waiting(&world), Some(expected.clone()));
    world.leaves(juliet);
    world.says(
        romeo,
        &format!("<message to='{JULIET}' type='chat'><body>two</body></message>"),
    );
    assert_eq!(
        waiting(&world),
        Some(QueuedMessages {
            messages: 2,
            connected: false,
            ..expected
        })
    );
}

#[test]
fn nothing_waits_for_a_client_that_confirms() {
    let mut world = crate::testing::new_world();
    let (romeo, juliet) = lovers(&mut world);
    world.enables(juliet, true, None);
    world.says(
        romeo,
        &format!("<message to='{JULIET}' type='chat'><body>one</body></message>"),
    );
    world.acks(juliet, 1);
    world.wait(11);
    assert_eq!(waiting(&world), None);
}

#[test]
fn accounts_with_stored_messages_are_listed_until_a_client_has_them() {
    let mut world = crate::testing::new_world();
    let romeo = world.enter("romeo@montague.lit/orchard");
    world.account("juliet@capulet.lit");
    let listed = |world: &World| world.store.has(WAITING.name, "capulet.lit");
    for body in ["one", "two"] {
        world.says(
            romeo,
            &format!("<message to='juliet@capulet.lit' type='chat'><body>{body}</body></message>"),
        );
        assert!(listed(&world));
    }
    let juliet = world.bind(JULIET);
    world.says(juliet, "<presence/>");
    assert_eq!(
        world
            .hears(juliet)
            .iter()
            .filter(|stanza| stanza.facts.contains(Facts::BODY))
            .count(),
        2
    );
    world.wait(1);
    assert!(!listed(&world));
}
