//! How many persistent rooms one account can make.

use super::*;

const PERSISTENT: (&str, &str) = ("muc#roomconfig_persistentroom", "1");
const TEMPORARY: (&str, &str) = ("muc#roomconfig_persistentroom", "0");

/// Crone makes another room with this configuration, and gets this answer.
fn makes(scene: &mut Scene, name: &str, field: (&str, &str)) -> String {
    let room = format!("{name}@conference.montague.lit");
    let muc = ns::MUC;
    let owner = ns::MUC_OWNER;
    scene.says(
        CRONE,
        &format!("<presence to='{room}/first'><x xmlns='{muc}'/></presence>"),
    );
    scene.forget();
    let (var, value) = field;
    scene.says(CRONE, &format!("<iq to='{room}' id='c' type='set'><query xmlns='{owner}'><x xmlns='jabber:x:data' type='submit'><field var='{var}'><value>{value}</value></field></x></query></iq>"));
    scene.hears(CRONE).pop().unwrap_or_default()
}

#[test]
fn an_account_makes_a_limited_number_of_persistent_rooms() {
    let mut scene = Scene::open(&[PERSISTENT]);
    scene.world.options.limits.persistent_rooms_max = 2;
    assert_eq!(makes(&mut scene, "second", PERSISTENT), "result c");
    assert_eq!(
        makes(&mut scene, "third", PERSISTENT),
        "iq error resource-constraint"
    );
    assert_eq!(makes(&mut scene, "third", TEMPORARY), "result c");
    // A change of a room that is persistent already costs nothing.
    assert_eq!(makes(&mut scene, "second", PERSISTENT), "result c");
    assert_eq!(scene.configures(CRONE, &[TEMPORARY]), "result q");
    assert_eq!(makes(&mut scene, "third", PERSISTENT), "result c");
    let destroy = format!("<query xmlns='{}'><destroy/></query>", ns::MUC_OWNER);
    assert_eq!(
        scene.configures(CRONE, &[PERSISTENT]),
        "iq error resource-constraint"
    );
    assert_eq!(scene.asks(CRONE, "set", &destroy), "result q");
    assert_eq!(
        makes(&mut scene, "fourth", PERSISTENT),
        "iq error resource-constraint",
        "that was a temporary one"
    );
}

#[test]
fn a_room_that_is_persistent_by_default_counts_for_its_creator() {
    let mut scene = Scene::default();
    scene.world.options.rooms.persistent = true;
    scene.world.options.limits.persistent_rooms_max = 1;
    for (name, persistent) in [("first", true), ("second", false)] {
        let room = format!("{name}@conference.montague.lit");
        scene.says(
            CRONE,
            &format!(
                "<presence to='{room}/first'><x xmlns='{}'/></presence>",
                ns::MUC
            ),
        );
        scene.says(
            CRONE,
            &format!("<message to='{room}' type='groupchat'><body>Thrice</body></message>"),
        );
        assert_eq!(
            scene.world.room(&room).unwrap().is_persistent(),
            persistent,
            "{name}"
        );
    }
}
