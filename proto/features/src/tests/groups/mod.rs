//! Shared groups: their operations, and their effects on rosters, rooms and rights.

mod contacts;
mod excerpts;
mod operations;
mod published_presence;
mod rooms;
mod rules;
mod subscribers;

use jid::BareJid;
use muster_proto::groups::{self, Group, GroupId, Member, MemberChanges};
use muster_proto::testing::accounts::finish;

use crate::testing::{Client, World};

fn bare(name: &str) -> BareJid {
    BareJid::new(&format!("{name}@capulet.lit")).unwrap()
}

fn id(name: &str) -> GroupId {
    GroupId::new("capulet.lit", name)
}

fn put(world: &mut World, group: &Group) {
    finish(groups::put(&world.host(), &id(&group.name), group)).unwrap();
}

/// Adds members, whose accounts are created if needed. Their names are their local
/// parts in capitals.
fn add(world: &mut World, group: &str, names: &[impl AsRef<str>]) -> MemberChanges {
    let member = |name: &str| Member {
        address: bare(name),
        name: Some(name.to_uppercase()),
    };
    let members: Vec<_> = names.iter().map(|name| member(name.as_ref())).collect();
    for member in members.iter() {
        world.account(member.address.as_str());
    }
    finish(groups::change_members(
        &world.host(),
        &id(group),
        &members,
        &[],
    ))
    .unwrap()
}

fn remove(world: &mut World, group: &str, name: &str) {
    finish(groups::change_members(
        &world.host(),
        &id(group),
        &[],
        &[bare(name)],
    ))
    .unwrap();
}

/// A world with the group `House`.
fn house(members: &[impl AsRef<str>]) -> World {
    let mut world = crate::testing::new_world();
    put(&mut world, &Group::named("House"));
    add(&mut world, "House", members);
    world
}

/// A client that has the roster and is available.
fn online(world: &mut World, name: &str) -> Client {
    let client = world.bind(&format!("{name}@capulet.lit/r"));
    roster(world, client);
    answer(world, client, "<presence/>");
    client
}

/// Everything that the client has received since the last call.
fn heard(world: &mut World, client: Client) -> String {
    world.hears_xml(client).concat()
}

fn answer(world: &mut World, client: Client, xml: &str) -> String {
    world.says(client, xml);
    heard(world, client)
}

/// The roster as a client gets it: a line for each item with its address,
/// subscription, name and groups.
fn roster(world: &mut World, client: Client) -> Vec<String> {
    world.says(
        client,
        "<iq type='get' id='r'><query xmlns='jabber:iq:roster'/></iq>",
    );
    let result = world.hears(client).pop().unwrap().children().remove(0);
    let line = |item: &minidom::Element| {
        let [jid, subscription, name] =
            ["jid", "subscription", "name"].map(|it| item.attr(it).unwrap_or("-"));
        let groups: Vec<_> = item.children().map(minidom::Element::text).collect();
        format!(
            "{} {subscription} {name} {}",
            jid.trim_end_matches("@capulet.lit"),
            groups.join(",")
        )
    };
    result.children().map(line).collect()
}

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("u{number}")).collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}
