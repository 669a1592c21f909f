//! The presence that a program publishes for a user.

use std::time::Duration;

use jid::BareJid;
use muster_proto::accounts::Operation;
use muster_proto::domains::DomainState;
use muster_proto::machine::{Input, Machine};
use muster_proto::session::published_presence::{publication, withdrawal};
use muster_proto::session::{Excerpt, Unloaded};
use muster_proto::stanza::{Condition, IqType, Kind, Stanza};

use super::{JULIET, ROMEO, condition, hears, lovers};
use crate::admin::adhoc::inspection::{InspectAccount, InspectPresence, Inspection};
use crate::testing::{Client, World, new_world, stanza};

const ACCOUNT: &str = "juliet@capulet.lit";
const AVAILABLE: &str = "presence juliet@capulet.lit/muster-api";
const UNAVAILABLE: &str = "presence unavailable juliet@capulet.lit/muster-api";

fn bare(account: &str) -> BareJid {
    BareJid::new(account).unwrap()
}

fn try_publish(world: &mut World, account: &str, status: &str) -> Stanza {
    let presence = stanza(&format!(
        "<presence><show>dnd</show><status>{status}</status></presence>"
    ));
    let request = publication(&bare(account), &presence, Duration::from_secs(60));
    world.node_asks(request).unwrap()
}

/// Publishes a presence for a minute.
pub(in crate::tests) fn publish(world: &mut World, account: &str, status: &str) {
    let answer = try_publish(world, account, status);
    assert_eq!(answer.kind, Kind::Iq(IqType::Result), "{answer:?}");
}

/// Romeo is online, and his contact Juliet is offline.
fn without_juliet() -> (World, Client) {
    let mut world = new_world();
    let (romeo, juliet) = lovers(&mut world);
    world.closes(juliet);
    world.hears(romeo);
    (world, romeo)
}

#[test]
fn contacts_see_it_until_the_expiry_of_its_last_renewal() {
    let (mut world, romeo) = without_juliet();
    publish(&mut world, ACCOUNT, "In a call");
    let heard = world.hears_xml(romeo).concat();
    assert!(heard.contains("<status>In a call</status>"), "{heard}");

    world.wait(50);
    publish(&mut world, ACCOUNT, "In a call");
    world.wait(50);
    assert_eq!(hears(&mut world, romeo), [""; 0]);

    let second = world.bind("romeo@montague.lit/second");
    world.says(second, "<presence/>");
    assert!(hears(&mut world, second).contains(&AVAILABLE.to_owned()));
    world.hears(romeo);

    world.wait(11);
    assert_eq!(hears(&mut world, romeo), [UNAVAILABLE]);
    assert!(world.session(ACCOUNT).is_none_or(Machine::is_idle));
}

#[test]
fn it_ends_when_an_older_node_joins_and_is_refused_until_the_upgrade() {
    let (mut world, romeo) = without_juliet();
    publish(&mut world, ACCOUNT, "In a call");
    world.hears(romeo);

    world.options.versions.set_nodes([(12, "new"), (11, "old")]);
    world.wake_all();
    assert_eq!(hears(&mut world, romeo), [UNAVAILABLE]);

    let refusal = try_publish(&mut world, ACCOUNT, "In a call");
    assert_eq!(condition(&refusal), Condition::ResourceConstraint);
    assert_eq!(hears(&mut world, romeo), [""; 0]);

    world.options.versions.set_nodes([(12, "new"), (12, "old")]);
    publish(&mut world, ACCOUNT, "In a call");
    assert_eq!(hears(&mut world, romeo), [AVAILABLE]);
}

#[test]
fn it_stands_beside_the_clients_of_the_user() {
    let (mut world, romeo) = without_juliet();
    publish(&mut world, ACCOUNT, "In a call");
    world.hears(romeo);

    // A client cannot take the name of the resource.
    let juliet = world.bind("juliet@capulet.lit/muster-api");
    let client = world.jid(juliet);
    assert_ne!(client.resource().as_str(), "muster-api");
    world.says(juliet, "<presence/>");
    assert!(hears(&mut world, juliet).contains(&AVAILABLE.to_owned()));

    publish(&mut world, ACCOUNT, "In another call");
    assert_eq!(hears(&mut world, juliet), [AVAILABLE]);
    world.hears(romeo);
    world.closes(juliet);
    assert_eq!(
        hears(&mut world, romeo),
        [format!("presence unavailable {client}")]
    );

    for expected in [&[UNAVAILABLE][..], &[]] {
        let answer = world.node_asks(withdrawal(&bare(ACCOUNT))).unwrap();
        assert_eq!(answer.kind, Kind::Iq(IqType::Result));
        assert_eq!(hears(&mut world, romeo), expected);
    }
}

#[test]
fn messages_wait_in_the_store_even_if_they_name_its_resource() {
    let (mut world, romeo) = without_juliet();
    publish(&mut world, ACCOUNT, "In a call");
    world.hears(romeo);

    for to in [ACCOUNT, "juliet@capulet.lit/muster-api"] {
        for kind in ["chat", "normal"] {
            let message = format!("<message to='{to}' type='{kind}'><body>Hist!</body></message>");
            world.says(romeo, &message);
        }
    }
    assert_eq!(hears(&mut world, romeo), [""; 0]);

    let juliet = world.bind(JULIET);
    world.says(juliet, "<presence/>");
    assert_eq!(world.hears_xml(juliet).concat().matches("Hist!").count(), 4);
}

#[test]
fn it_follows_subscriptions_and_blocks() {
    let mut world = new_world();
    let romeo = world.enter(ROMEO);
    let juliet = world.bind(JULIET);
    publish(&mut world, ACCOUNT, "In a call");
    world.says(romeo, &format!("<presence type='probe' to='{ACCOUNT}'/>"));
    world.says(
        romeo,
        &format!("<presence type='subscribe' to='{ACCOUNT}'/>"),
    );
    assert!(!hears(&mut world, romeo).contains(&AVAILABLE.to_owned()));

    let block = |verb: &str| {
        format!(
            "<iq type='set' id='b'><{verb} xmlns='urn:xmpp:blocking'><item jid='romeo@montague.lit'/></{verb}></iq>"
        )
    };
    let subscription = |kind: &str| format!("<presence type='{kind}' to='romeo@montague.lit'/>");
    let mut after = |xml: String, status: &str| {
        world.says(juliet, &xml);
        publish(&mut world, ACCOUNT, status);
        let mut heard = hears(&mut world, romeo);
        heard.retain(|it| it.ends_with("/muster-api"));
        heard.dedup();
        heard
    };
    assert_eq!(after(subscription("subscribed"), "In a call"), [AVAILABLE]);
    assert_eq!(after(block("block"), "Hidden"), [UNAVAILABLE]);
    assert_eq!(after(block("unblock"), "Hidden"), [AVAILABLE]);
    assert_eq!(after(subscription("unsubscribed"), "Gone"), [UNAVAILABLE]);
}

#[test]
fn it_ends_with_the_access_of_the_account() {
    for (operation, refusal) in [
        (Operation::Disable(None), Condition::Conflict),
        (Operation::Remove, Condition::ItemNotFound),
    ] {
        let (mut world, romeo) = without_juliet();
        publish(&mut world, ACCOUNT, "In a call");
        world.hears(romeo);

        world.operate(&bare(ACCOUNT), operation).unwrap();
        assert!(hears(&mut world, romeo).contains(&UNAVAILABLE.to_owned()));
        assert_eq!(condition(&try_publish(&mut world, ACCOUNT, "a")), refusal);
        assert_eq!(hears(&mut world, romeo), [""; 0]);
    }
}

#[test]
fn it_ends_with_a_suspension_of_the_domain() {
    let (mut world, romeo) = without_juliet();
    publish(&mut world, ACCOUNT, "In a call");
    world.hears(romeo);

    let domains = &world.options.domains;
    domains.update("capulet.lit", |it| it.state = DomainState::Suspended);
    world.session_input(ACCOUNT, Input::Shutdown);
    assert_eq!(hears(&mut world, romeo), [UNAVAILABLE]);
    let refusal = try_publish(&mut world, ACCOUNT, "In a call");
    assert_eq!(condition(&refusal), Condition::Conflict);
}

#[test]
fn only_a_node_can_publish() {
    let (mut world, romeo) = without_juliet();
    let request = publication(
        &bare(ACCOUNT),
        &stanza("<presence/>"),
        Duration::from_secs(60),
    );
    world.says_stanza(romeo, request.with_id("p"));
    assert_eq!(hears(&mut world, romeo), ["iq error juliet@capulet.lit"]);
}

#[test]
fn the_query_of_a_presence_needs_only_an_excerpt() {
    let (world, _) = without_juliet();
    let account = bare(ACCOUNT);
    let of_node = |request: Stanza| request.with_from(jid::Jid::new("capulet.lit/node").unwrap());

    let query = of_node(InspectPresence::request(&account));
    assert_eq!(Unloaded::decide(&query, &world.options), Unloaded::Probe);
    assert_eq!(
        Excerpt::queries(&account, &[query], &world.options).len(),
        3
    );
    let details = of_node(InspectAccount::request(&account));
    assert_eq!(Unloaded::decide(&details, &world.options), Unloaded::Load);
}
