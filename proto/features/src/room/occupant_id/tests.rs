use super::*;
use crate::testing::{Client, World};

fn ids(stanzas: Vec<Stanza>) -> Vec<String> {
    let id = |stanza: Stanza| {
        let children = stanza.children();
        let mut ids = children
            .iter()
            .filter(|child| child.is("occupant-id", ns::OCCUPANT_ID));
        let id = ids.next().map(|id| id.attr("id").unwrap().to_owned());
        assert!(ids.next().is_none(), "only one: {stanza:?}");
        id
    };
    stanzas.into_iter().filter_map(id).collect()
}

fn enters(world: &mut World, client: Client, room: &str, nick: &str) -> Vec<String> {
    let forged = format!("<occupant-id xmlns='{}' id='forged'/>", ns::OCCUPANT_ID);
    world.says(
        client,
        &format!(
            "<presence to='{room}@conference.capulet.lit/{nick}'><x xmlns='{}'/>{forged}</presence>",
            ns::MUC
        ),
    );
    ids(world.hears(client))
}

#[test]
fn an_id_is_the_same_for_every_nickname_and_differs_in_every_room() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let phone = world.enter("juliet@capulet.lit/phone");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let id = enters(&mut world, juliet, "hall", "J").remove(0);
    assert_eq!(id.len(), 22);
    let other = enters(&mut world, phone, "hall", "phone");
    assert_eq!(other, [id.clone(), id.clone()], "one person");
    world.hears(juliet);
    assert_ne!(
        enters(&mut world, juliet, "tomb", "J")[0],
        id,
        "nobody can tell who is in two rooms"
    );
    world.hears(juliet);
    world.says(
        juliet,
        &format!(
            "<message to='hall@conference.capulet.lit' type='groupchat'><body>Hist!</body>\
             <occupant-id xmlns='{}' id='forged'/></message>",
            ns::OCCUPANT_ID
        ),
    );
    assert_eq!(ids(world.hears(phone)), [&*id]);
    world.says(
        juliet,
        "<message to='hall@conference.capulet.lit/phone' type='chat'><body>Hist!</body></message>",
    );
    assert_eq!(ids(world.hears(phone)), [&*id]);
    let heard = enters(&mut world, romeo, "hall", "R");
    assert_eq!(
        heard.iter().filter(|heard| **heard == id).count(),
        3,
        "two nicknames and what was said"
    );
    assert!(!heard.contains(&"forged".to_owned()));
}

#[test]
fn ids_of_a_persistent_room_outlive_it() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let id = enters(&mut world, juliet, "hall", "J").remove(0);
    let form = "<x xmlns='jabber:x:data' type='submit'><field var='muc#roomconfig_persistentroom'><value>1</value></field></x>";
    world.says(
        juliet,
        &format!(
            "<iq to='hall@conference.capulet.lit' type='set' id='c'><query xmlns='{}'>{form}</query></iq>",
            ns::MUC_OWNER
        ),
    );
    world.says(
        juliet,
        "<presence to='hall@conference.capulet.lit/J' type='unavailable'/>",
    );
    assert!(world.room("hall@conference.capulet.lit").is_none());
    world.hears(juliet);
    assert_eq!(enters(&mut world, juliet, "hall", "J"), [id]);
}
