use super::*;
use crate::testing::{Client, World};

const ROOM: &str = "hall@conference.capulet.lit";

/// Runs a command with a form, and yields the answer.
fn run(world: &mut World, client: Client, command: &str, fields: &[(&str, &str)]) -> String {
    let field = |(var, value): &(&str, &str)| {
        format!("<field var='hats#{var}'><value>{value}</value></field>")
    };
    let form: String = fields.iter().map(field).collect();
    let form = if form.is_empty() {
        form
    } else {
        format!("<x xmlns='jabber:x:data' type='submit'>{form}</x>")
    };
    world.hears(client);
    let command = format!(
        "<command xmlns='{}' node='urn:xmpp:hats:commands:{command}'>{form}</command>",
        ns::COMMANDS
    );
    world.says(
        client,
        &format!("<iq to='{ROOM}' type='set' id='h'>{command}</iq>"),
    );
    world
        .hears_xml(client)
        .into_iter()
        .find(|heard| heard.starts_with("<iq"))
        .expect("an answer")
}

#[test]
fn administrators_give_hats_and_everybody_sees_them() {
    let mut world = crate::testing::new_world();
    let juliet = world.enter("juliet@capulet.lit/balcony");
    let romeo = world.enter("romeo@montague.lit/orchard");
    let forged = format!(
        "<hats xmlns='{}'><hat uri='urn:king' title='King'/></hats>",
        ns::HATS
    );
    let join = |nick: &str| {
        format!(
            "<presence to='{ROOM}/{nick}'><x xmlns='{}'/>{forged}</presence>",
            ns::MUC
        )
    };
    world.says(juliet, &join("J"));
    world.says(
        juliet,
        &format!("<message to='{ROOM}' type='groupchat'><body>open</body></message>"),
    );
    world.says(romeo, &join("R"));
    assert!(
        !world.hears_xml(juliet).concat().contains("<hats"),
        "nobody gives a hat to himself"
    );
    assert!(run(&mut world, romeo, "list", &[]).contains("<forbidden"));

    assert!(
        run(&mut world, juliet, "create", &[]).contains("hats#title"),
        "a form"
    );
    let hat = [("title", "Poet"), ("uri", "urn:poet"), ("hue", "12.5")];
    assert!(run(&mut world, juliet, "create", &hat).contains("status='completed'"));
    let poet = [("jid", "romeo@montague.lit"), ("uri", "urn:poet")];
    assert!(
        run(
            &mut world,
            juliet,
            "assign",
            &[("jid", "romeo@montague.lit"), ("uri", "urn:x")]
        )
        .contains("item-not-found")
    );
    world.hears(romeo);
    assert!(run(&mut world, juliet, "assign", &poet).contains("status='completed'"));
    let heard = world.hears_xml(romeo).concat();
    assert!(
        heard.contains("<hat hue='12.5' title='Poet' uri='urn:poet'/>"),
        "{heard}"
    );
    assert!(run(&mut world, juliet, "list-assigned", &[]).contains("romeo@montague.lit"));

    assert!(
        run(&mut world, juliet, "destroy", &[("uri", "urn:poet")]).contains("status='completed'")
    );
    let heard = world.hears_xml(romeo).concat();
    assert!(
        heard.contains("<presence") && !heard.contains("<hats"),
        "{heard}"
    );
}
