//! The rooms that a group grants, and their bookmarks.

use muster_proto::ns;
use muster_proto::profile::PRIVATE;

use super::*;

const HALL: &str = "hall@conference.capulet.lit";

fn grant(world: &mut World, rooms: &[&str]) {
    let rooms = rooms
        .iter()
        .map(|room| BareJid::new(room).unwrap())
        .collect();
    put(
        world,
        &Group {
            rooms,
            members_see_each_other: false,
            ..Group::named("House")
        },
    );
}

fn join(world: &mut World, client: Client) -> String {
    let nick = world.jid(client).node().unwrap().to_string();
    answer(
        world,
        client,
        &format!(
            "<presence to='{HALL}/{nick}'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    )
}

fn administer(world: &mut World, client: Client, kind: &str, item: &str) -> String {
    let query = format!("<query xmlns='{}'><item {item}/></query>", ns::MUC_ADMIN);
    answer(
        world,
        client,
        &format!("<iq type='{kind}' id='a' to='{HALL}'>{query}</iq>"),
    )
}

fn pubsub(world: &mut World, client: Client, kind: &str, request: &str) -> String {
    answer(
        world,
        client,
        &format!(
            "<iq type='{kind}' id='p'><pubsub xmlns='{}'>{request}</pubsub></iq>",
            ns::PUBSUB
        ),
    )
}

fn bookmarks(world: &mut World, client: Client) -> String {
    heard(world, client);
    pubsub(
        world,
        client,
        "get",
        &format!("<items node='{}'/>", ns::BOOKMARKS),
    )
}

#[test]
fn a_missing_room_is_created_for_the_members_only() {
    let mut world = house(&["juliet", "nurse"]);
    grant(&mut world, &[HALL]);
    let romeo = online(&mut world, "romeo");
    let juliet = online(&mut world, "juliet");
    assert_has(&join(&mut world, romeo), &["<registration-required"]);
    assert_has(
        &join(&mut world, juliet),
        &["affiliation='member'", "code='110'"],
    );
    let list = administer(&mut world, juliet, "get", "affiliation='member'");
    assert_has(&list, &["juliet@capulet.lit", "nurse@capulet.lit"]);
    add(&mut world, "House", &["peter"]);
    assert_has(
        &heard(&mut world, juliet),
        &["affiliation='member'", "jid='peter@capulet.lit'"],
    );
    remove(&mut world, "House", "peter");
    assert_has(
        &heard(&mut world, juliet),
        &["affiliation='none'", "jid='peter@capulet.lit'"],
    );
    remove(&mut world, "House", "juliet");
    assert_has(&heard(&mut world, juliet), &["code='321'"]);
    assert_has(&join(&mut world, juliet), &["<registration-required"]);
}

#[test]
fn affiliations_of_the_room_go_first() {
    let mut world = house(&["juliet", "tybalt"]);
    grant(&mut world, &[HALL]);
    let [admin, juliet, tybalt] =
        ["admin", "juliet", "tybalt"].map(|name| online(&mut world, name));
    join(&mut world, juliet);
    let mut set = |item| administer(&mut world, admin, "set", item);
    assert_has(
        &set("affiliation='none' jid='juliet@capulet.lit'"),
        &["<not-allowed"],
    );
    assert_has(
        &set("affiliation='member' jid='juliet@capulet.lit'"),
        &["type='result'"],
    );
    assert_has(
        &set("affiliation='outcast' jid='tybalt@capulet.lit'"),
        &["type='result'"],
    );
    assert_has(&join(&mut world, tybalt), &["<forbidden"]);
    assert!(!administer(&mut world, admin, "get", "affiliation='member'").contains("tybalt"));
    heard(&mut world, juliet);
    remove(&mut world, "House", "juliet");
    assert!(!heard(&mut world, juliet).contains("<presence"));
}

#[test]
fn a_registered_nickname_does_not_outlast_the_group() {
    for is_loaded in [true, false] {
        let mut world = house(&["juliet"]);
        grant(&mut world, &[HALL]);
        let juliet = online(&mut world, "juliet");
        join(&mut world, juliet);
        let nick = "<field var='muc#register_roomnick'><value>juliet</value></field>";
        let query = format!(
            "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'>{nick}</x></query>",
            ns::REGISTER
        );
        assert_has(
            &answer(
                &mut world,
                juliet,
                &format!("<iq type='set' id='n' to='{HALL}'>{query}</iq>"),
            ),
            &["type='result'"],
        );
        if !is_loaded {
            world.says(
                juliet,
                &format!("<presence type='unavailable' to='{HALL}/juliet'/>"),
            );
        }
        assert_eq!(world.room(HALL).is_some(), is_loaded);
        remove(&mut world, "House", "juliet");
        assert_has(
            &join(&mut world, juliet),
            &[if is_loaded {
                "code='321'"
            } else {
                "<registration-required"
            }],
        );
        assert_has(&join(&mut world, juliet), &["<registration-required"]);
    }
}

#[test]
fn the_bookmark_comes_and_goes_and_leaves_others_alone() {
    const TOMB: &str = "tomb@conference.capulet.lit";
    let mut world = house(&["juliet"]);
    let stored = format!(
        "<storage xmlns='storage:bookmarks'><conference jid='{TOMB}' name='Mine'/></storage>"
    );
    world.store.set_field(
        &PRIVATE,
        "juliet@capulet.lit",
        "storage storage:bookmarks",
        stored,
    );
    grant(&mut world, &[HALL, TOMB]);
    let juliet = online(&mut world, "juliet");
    assert_has(
        &bookmarks(&mut world, juliet),
        &[HALL, "autojoin='true'", "name='Mine'"],
    );
    let legacy = "<iq type='get' id='l'><query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'/></query></iq>";
    let older = answer(&mut world, juliet, legacy);
    assert_has(&older, &[HALL, "autojoin='true'", "name='Mine'"]);
    assert_eq!(older.matches("<nick>juliet</nick>").count(), 1, "{older}");
    grant(&mut world, &[]);
    for view in [
        bookmarks(&mut world, juliet),
        answer(&mut world, juliet, legacy),
    ] {
        assert!(
            !view.contains(HALL) && view.contains("name='Mine'"),
            "{view}"
        );
    }
}

#[test]
fn a_client_is_told_of_the_bookmark_and_can_delete_it() {
    let mut world = house(&["juliet"]);
    let juliet = online(&mut world, "juliet");
    world.says(
        juliet,
        &format!(
            "<presence><c xmlns='{}' hash='sha-1' node='app' ver='1'/></presence>",
            ns::CAPS
        ),
    );
    let query = world
        .hears(juliet)
        .into_iter()
        .find(|stanza| stanza.is_request())
        .unwrap()
        .id
        .clone()
        .unwrap();
    let info = format!(
        "<query xmlns='{}'><feature var='{}+notify'/></query>",
        ns::DISCO_INFO,
        ns::BOOKMARKS
    );
    world.says(
        juliet,
        &format!("<iq type='result' id='{query}' to='juliet@capulet.lit'>{info}</iq>"),
    );
    grant(&mut world, &[HALL]);
    assert_has(
        &heard(&mut world, juliet),
        &["<event", HALL, "autojoin='true'"],
    );
    remove(&mut world, "House", "juliet");
    assert_has(&heard(&mut world, juliet), &["<retract", HALL]);
    add(&mut world, "House", &["juliet"]);
    pubsub(
        &mut world,
        juliet,
        "set",
        &format!(
            "<retract node='{}'><item id='{HALL}'/></retract>",
            ns::BOOKMARKS
        ),
    );
    world.closes(juliet);
    let juliet = online(&mut world, "juliet");
    assert!(!bookmarks(&mut world, juliet).contains(HALL));
}
