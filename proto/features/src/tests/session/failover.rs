//! A new owner repeats open requests, and keeps later changes.

use super::*;

const ACCOUNT: &str = "romeo@montague.lit";

fn set(world: &mut World, client: Client, payload: &str) {
    world.says(client, &format!("<iq type='set' id='s'>{payload}</iq>"));
}

/// Two owners die in turn. The client gets one result, and only after the write.
fn fail_over_twice(world: &mut World, client: Client) {
    let responses = |world: &mut World| {
        let heard = world.hears(client).into_iter().filter(Stanza::is_answer);
        heard.map(|it| it.kind.type_name()).collect::<Vec<_>>()
    };
    world.fail_over(ACCOUNT);
    world.fail_over(ACCOUNT);
    assert!(responses(world).is_empty());
    world.store_writes();
    assert_eq!(responses(world), [Some("result")]);
}

/// The answers to a query: from memory, and from the store.
fn read(world: &mut World, client: Client, payload: &str) -> [String; 2] {
    let get = |world: &mut World, client| {
        world.says(client, &format!("<iq type='get' id='g'>{payload}</iq>"));
        world.hears_xml(client).pop().expect("an answer")
    };
    let in_memory = get(world, client);
    world.lose_silently(&|_| true);
    let client = world.bind(ROMEO);
    [in_memory, get(world, client)]
}

#[test]
fn a_repeated_removal_keeps_a_later_subscription_request() {
    let mut world = crate::testing::new_world();
    world.account("juliet@capulet.lit");
    let romeo = world.bind(ROMEO);
    let query = |item: &str| format!("<query xmlns='jabber:iq:roster'>{item}</query>");
    set(
        &mut world,
        romeo,
        &query("<item jid='juliet@capulet.lit'/>"),
    );
    world.hears(romeo);
    world.store_is_full();
    set(
        &mut world,
        romeo,
        &query("<item jid='juliet@capulet.lit' subscription='remove'/>"),
    );
    world.says(
        romeo,
        "<presence type='subscribe' to='juliet@capulet.lit'/>",
    );
    fail_over_twice(&mut world, romeo);
    for roster in read(&mut world, romeo, &query("")) {
        assert!(
            roster.contains("juliet@capulet.lit") && roster.contains("ask="),
            "{roster}"
        );
    }
}

#[test]
fn a_repeated_unblock_keeps_a_later_block() {
    let mut world = crate::testing::new_world();
    let (romeo, phone) = (world.bind(ROMEO), world.bind("romeo@montague.lit/phone"));
    let command = |name: &str| {
        format!("<{name} xmlns='urn:xmpp:blocking'><item jid='tybalt@capulet.lit'/></{name}>")
    };
    set(&mut world, romeo, &command("block"));
    world.hears(romeo);
    world.store_is_full();
    set(&mut world, romeo, &command("unblock"));
    set(&mut world, phone, &command("block"));
    world.closes(phone);
    fail_over_twice(&mut world, romeo);
    for list in read(&mut world, romeo, "<blocklist xmlns='urn:xmpp:blocking'/>") {
        assert!(list.contains("tybalt@capulet.lit"), "{list}");
    }
}

fn pubsub(request: &str) -> String {
    format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{request}</pubsub>")
}

fn publication(text: &str) -> String {
    pubsub(&format!(
        "<publish node='n'><item id='i'><a xmlns='urn:a'>{text}</a></item></publish>"
    ))
}

/// A request of Romeo waits for the store. Then his phone publishes an item and leaves, so nobody
/// repeats that request.
fn overtaken(world: &mut World, romeo: Client, request: &str) {
    let phone = world.bind("romeo@montague.lit/phone");
    world.hears(romeo);
    world.store_is_full();
    set(world, romeo, request);
    set(world, phone, &publication("later"));
    world.closes(phone);
}

fn has_later_item(world: &mut World, romeo: Client) {
    for items in read(world, romeo, &pubsub("<items node='n'/>")) {
        assert!(items.contains(">later<"), "{items}");
    }
}

#[test]
fn a_repeated_publication_keeps_a_later_item() {
    for has_node in [false, true] {
        let mut world = crate::testing::new_world();
        let romeo = world.bind(ROMEO);
        if has_node {
            set(&mut world, romeo, &publication("first"));
        }
        overtaken(&mut world, romeo, &publication("repeated"));
        fail_over_twice(&mut world, romeo);
        has_later_item(&mut world, romeo);
    }
}

#[test]
fn a_repeated_creation_keeps_a_later_item_and_reports_no_conflict() {
    let mut world = crate::testing::new_world();
    let romeo = world.bind(ROMEO);
    overtaken(&mut world, romeo, &pubsub("<create node='n'/>"));
    world.fail_over(ACCOUNT);
    world.store_writes();
    let responses = Vec::from_iter(
        world
            .hears(romeo)
            .iter()
            .filter(|it| it.is_answer())
            .map(condition),
    );
    assert_eq!(responses, [Condition::RemoteServerTimeout]);
    has_later_item(&mut world, romeo);
}

#[test]
fn a_repeated_publication_is_announced_unless_a_later_one_has_replaced_its_item() {
    for (id, is_announced) in [("i", false), ("other", true)] {
        let mut world = crate::testing::new_world();
        let romeo = world.bind(ROMEO);
        let juliet = world.bind("juliet@capulet.lit/balcony");
        let fields = [("max_items", "5"), ("access_model", "open")].map(|(name, value)| {
            format!("<field var='pubsub#{name}'><value>{value}</value></field>")
        });
        let form = format!(
            "<x xmlns='jabber:x:data' type='submit'>{}</x>",
            fields.concat()
        );
        set(
            &mut world,
            romeo,
            &pubsub(&format!("<create node='n'/><configure>{form}</configure>")),
        );
        let subscribe = pubsub("<subscribe node='n' jid='juliet@capulet.lit/balcony'/>");
        world.says(juliet, "<presence/>");
        world.says(
            juliet,
            &format!("<iq type='set' id='s' to='{ACCOUNT}'>{subscribe}</iq>"),
        );
        overtaken(
            &mut world,
            romeo,
            &publication("repeated").replace("'i'", &format!("'{id}'")),
        );
        fail_over_twice(&mut world, romeo);
        let heard = world.hears_xml(juliet).concat();
        assert_eq!(heard.contains(">repeated<"), is_announced, "{id}: {heard}");
    }
}
