//! Binding a resource and enabling its features in one step (XEP-0386).

use muster_proto::machine::{SessionRequest, ToSocket};

use super::*;

fn binds(world: &mut World, resource: &str, requests: &str) -> (Client, String) {
    world.account("juliet@capulet.lit");
    let inline = Some(format!("<bind xmlns='urn:xmpp:bind:0'>{requests}</bind>").into());
    let ask = SessionRequest::Bind {
        resource: Some(resource.into()),
        anonymous: false,
        inline,
    };
    let client = world.request_session(&"juliet@capulet.lit".parse().unwrap(), ask);
    let bound = world.takes(client).into_iter().find_map(|told| match told {
        ToSocket::Bound { inline, .. } => inline,
        _ => None,
    });
    (client, bound.expect("the resource is bound").into())
}

#[test]
fn a_client_has_carbons_and_is_managed_and_inactive_from_the_first_moment() {
    let mut world = crate::testing::new_world();
    let requests = "<enable xmlns='urn:xmpp:carbons:2'/><enable xmlns='urn:xmpp:sm:3' resume='true'/>\
                  <inactive xmlns='urn:xmpp:csi:0'/>";
    let (phone, bound) = binds(&mut world, "phone", requests);
    assert!(
        bound.contains("<metadata xmlns='urn:xmpp:mam:2'/><enabled xmlns='urn:xmpp:sm:3' "),
        "{bound}"
    );
    assert!(bound.contains(" resume='true'"), "{bound}");
    let desk = world.enter("juliet@capulet.lit/desk");
    world.says(
        desk,
        "<message to='romeo@montague.lit' type='chat'><body>Ay me</body></message>",
    );
    assert!(
        world
            .hears_xml(phone)
            .iter()
            .any(|heard| heard.contains("<sent xmlns='urn:xmpp:carbons:2'>"))
    );
    world.says(phone, "<presence/>");
    world.hears(phone);
    world.says(desk, "<presence><show>away</show></presence>");
    assert!(world.hears(phone).is_empty());
}

#[test]
fn clients_that_read_the_archive_get_no_stored_messages() {
    let mut world = crate::testing::new_world();
    world.account("juliet@capulet.lit");
    world.arrives(
        "<message from='romeo@montague.lit/x' to='juliet@capulet.lit' type='chat'><body>1</body></message>",
    );
    world.wait(1);
    let (phone, bound) = binds(&mut world, "phone", "");
    assert!(
        bound.contains("<start id='") && bound.contains("<end id='"),
        "{bound}"
    );
    world.says(phone, "<presence/>");
    assert!(
        !world
            .hears_xml(phone)
            .iter()
            .any(|heard| heard.contains("<body>"))
    );
    world.closes(phone);
    // The state is removed for all clients (§3.2).
    let desk = world.bind("juliet@capulet.lit/desk");
    world.says(desk, "<presence/>");
    assert!(
        !world
            .hears_xml(desk)
            .iter()
            .any(|heard| heard.contains("<body>"))
    );
}

#[test]
fn the_same_client_has_one_session() {
    let mut world = crate::testing::new_world();
    let (old, _) = binds(
        &mut world,
        "Dino/abc",
        "<enable xmlns='urn:xmpp:sm:3' resume='true'/>",
    );
    let (other, _) = binds(&mut world, "Dino/xyz", "");
    binds(&mut world, "Dino 2/abc", "");
    assert!(world.ended(old).is_some() && world.ended(other).is_none());
}
