//! Accounts are removed, or their clients are told to log in again.

use muster_proto::BareJid;
use muster_proto::accounts::Operation;
use muster_proto::accounts::references::REFERENCES;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::machine::{Input, Order};
use muster_proto::session::Item;
use muster_proto::session::roster::{REQUESTS, ROSTER};
use muster_proto::stream::error::StreamCondition;

use super::*;

#[test]
fn a_removed_account_is_forgotten_and_its_contacts_are_told() {
    let mut world = crate::testing::new_world();
    let (romeo, juliet) = lovers(&mut world);
    let address = BareJid::new("romeo@montague.lit").unwrap();
    world.operate(&address, Operation::Remove).unwrap();
    assert_eq!(
        world.ended(romeo).unwrap().condition,
        StreamCondition::NotAuthorized
    );
    let heard = hears(&mut world, juliet);
    assert!(
        heard.contains(&format!("presence unavailable {ROMEO}")),
        "{heard:?}"
    );
    assert!(
        heard.contains(&"presence unsubscribed romeo@montague.lit".to_owned()),
        "{heard:?}"
    );
    assert!(
        heard.contains(&"presence unsubscribe romeo@montague.lit".to_owned()),
        "{heard:?}"
    );
    let roster = &world.session("juliet@capulet.lit").unwrap().roster;
    assert_eq!(roster.personal(&address), None);
    for collection in [CREDENTIALS.name, ROSTER.name, REQUESTS.name] {
        assert!(
            !world.store.has(collection, "romeo@montague.lit"),
            "{collection}"
        );
    }
    world.says(
        juliet,
        "<message to='romeo@montague.lit'><body>Wherefore?</body></message>",
    );
    assert_eq!(refusal(&mut world, juliet), Condition::ServiceUnavailable);
    // The account is made again before the order arrives.
    world.account("romeo@montague.lit");
    world.session_input("romeo@montague.lit", Input::Order(Order::Remove));
    assert!(world.store.has(CREDENTIALS.name, "romeo@montague.lit"));
}

/// The batches that remove an account with this number of offline contacts. Like restored data,
/// the contacts have no references.
fn batches_of_removal(contacts: usize) -> usize {
    let mut world = crate::testing::new_world();
    let romeo = BareJid::new("romeo@montague.lit").unwrap();
    let both = Item {
        to: true,
        from: true,
        ..Item::default()
    };
    let name = |number| BareJid::new(&format!("guest{number}@capulet.lit")).unwrap();
    let contacts = Vec::from_iter((0..contacts).map(name));
    for contact in &contacts {
        world.store.persist(&[
            ROSTER.set(&romeo, contact, &both),
            ROSTER.set(contact, &romeo, &both),
        ]);
        world.account(contact.as_str());
    }
    world.account(romeo.as_str());

    let before = world.store.batches;
    world.operate(&romeo, Operation::Remove).unwrap();

    for contact in &contacts {
        assert!(!world.store.has(ROSTER.name, contact.as_str()));
    }
    assert!(!world.store.has(REFERENCES.name, romeo.as_str()));
    world.store.batches - before
}

#[test]
fn a_removal_costs_one_batch_for_each_contact() {
    for contacts in [30, 300] {
        let batches = batches_of_removal(contacts);
        assert!(batches <= contacts + 20, "{batches} for {contacts}");
    }
}

#[test]
fn a_contact_gets_one_push_for_a_removal_and_no_stanza_of_a_blocked_account() {
    for is_blocked in [false, true] {
        let mut world = crate::testing::new_world();
        let (_, juliet) = lovers(&mut world);
        let iq = |kind: &str, payload: &str| format!("<iq type='{kind}' id='1'>{payload}</iq>");
        world.says(juliet, &iq("get", "<query xmlns='jabber:iq:roster'/>"));
        if is_blocked {
            let block = "<block xmlns='urn:xmpp:blocking'><item jid='romeo@montague.lit'/></block>";
            world.says(juliet, &iq("set", block));
        }
        world.hears(juliet);

        let romeo = BareJid::new("romeo@montague.lit").unwrap();
        world.operate(&romeo, Operation::Remove).unwrap();
        // The next owner of the contact can get the order again.
        world.session_input("juliet@capulet.lit", Input::Order(Order::Forget(romeo)));

        let heard = world.hears_xml(juliet).concat();
        let count = |text| heard.matches(text).count();
        assert_eq!(count("jabber:iq:roster"), 1, "{heard}");
        assert_eq!(count("subscription='remove'"), 1, "{heard}");
        assert_eq!(count("type='unsubscribe"), if is_blocked { 0 } else { 2 });
    }
}

#[test]
fn a_contact_that_a_removal_has_not_listed_is_still_told_later() {
    let mut world = crate::testing::new_world();
    lovers(&mut world);
    let romeo = BareJid::new("romeo@montague.lit").unwrap();
    world.operate(&romeo, Operation::Close).unwrap();
    world.store.persist(&[REFERENCES.clear(&romeo)]);

    // The node that runs the removal dies after this order.
    world.session_input(romeo.as_str(), Input::Order(Order::Remove));
    world.operate(&romeo, Operation::Purge).unwrap();

    assert!(!world.store.has(ROSTER.name, "juliet@capulet.lit"));
}

#[test]
fn an_account_whose_streams_end_stays() {
    let mut world = crate::testing::new_world();
    let (romeo, juliet) = lovers(&mut world);
    world.session_input("romeo@montague.lit", Input::Order(Order::EndStreams));
    assert_eq!(
        world.ended(romeo).unwrap().condition,
        StreamCondition::NotAuthorized
    );
    assert_eq!(
        hears(&mut world, juliet),
        [format!("presence unavailable {ROMEO}")]
    );
    let romeo = world.bind(ROMEO);
    world.says(romeo, "<presence/>");
    assert_eq!(hears(&mut world, juliet), [format!("presence {ROMEO}")]);
}
