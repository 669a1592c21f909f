//! A new wall applies to the messages that a user has not read yet.

use muster_proto::session::offline::OFFLINE;

use super::*;

const BOB: &str = "bob@capulet.lit";

/// Cat and then Ann write to Bob. Ann also invites him to a room that shows her address.
fn write_to_bob(world: &mut World, ann: Client, cat: Client) {
    world.says(cat, &chat(BOB, "lunch"));
    world.says(ann, &chat(BOB, "secret"));
    join(world, ann, HALL);
    let field = "<field var='muc#roomconfig_whois'><value>anyone</value></field>";
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
    let request = format!("<query xmlns='{MUC_OWNER}'>{form}</query>");
    world.says(ann, &set_iq(HALL, &request));
    world.says(ann, &invite(BOB));
}

/// Which of the three messages of [`write_to_bob`] a client has got.
fn received(heard: &str) -> [bool; 3] {
    ["lunch", "secret", "<invite"].map(|it| heard.contains(it))
}

#[test]
fn only_a_wall_withholds_offline_messages() {
    let rule = |rest: &str| format!("{{ name = 'a', to = ['{BOB}'], {rest} }}");
    let rest = format!("{{ name = 'b', to = ['{BOB}'], action = 'drop' }}");
    let exception = rule("text = ['lunch'], action = 'pass'");
    let of_text = rule("text = ['secret'], action = 'drop'");
    for (file, passes) in [
        (WALL.to_owned(), false),
        (format!("rules = [{exception}, {rest}]"), false),
        (format!("rules = [{of_text}]"), true),
        (STRANGERS.to_owned(), true),
        // A node replaces a damaged list with this one.
        (
            "rules = [{ name = 'a', action = 'refuse' }]".to_owned(),
            true,
        ),
    ] {
        let (mut world, [ann, bob, cat]) = bank();
        world.closes(bob);
        write_to_bob(&mut world, ann, cat);
        set(&mut world, ALL_DOMAINS, &file);

        let bob = world.bind("bob@capulet.lit/r");
        let heard = answer(&mut world, bob, "<presence/>");
        assert_eq!(received(&heard), [true, passes, passes], "{file}");
        assert_eq!(world.store.select(OFFLINE.count(BOB)), 0, "{file}");
    }
}

#[test]
fn a_wall_withholds_the_messages_that_wait_for_a_disconnected_client() {
    for resumes in [true, false] {
        let (mut world, [ann, bob, cat]) = bank();
        let id = world.enables(bob, true, None).0.unwrap();
        world.leaves(bob);
        write_to_bob(&mut world, ann, cat);
        set(&mut world, ALL_DOMAINS, WALL);

        let bob = if resumes {
            world.resumes(BOB, &id, 0)
        } else {
            let desk = world.bind("bob@capulet.lit/desk");
            world.says(desk, "<presence/>");
            world.wait(3_600);
            desk
        };
        let heard = heard(&mut world, bob);
        assert_eq!(received(&heard), [true, false, false], "{heard}");
    }
}

#[test]
fn a_message_that_a_wall_hides_in_a_room_is_not_unread() {
    let (mut world, [ann, bob, cat]) = bank();
    world.options.inbox = true;
    let dan = online(&mut world, "dan");
    for client in [bob, dan, cat, ann] {
        join(&mut world, client, HALL);
    }
    for (client, text) in [(cat, "lunch"), (ann, "secret")] {
        let message =
            format!("<message type='groupchat' to='{HALL}'><body>{text}</body></message>");
        world.says(client, &message);
    }
    let list = |world: &mut World, client: Client| {
        heard(world, client);
        let request = "<iq type='get' id='i'><inbox xmlns='urn:xmpp:inbox:1'/></iq>";
        answer(world, client, request)
    };
    assert_has(&list(&mut world, bob), &["all-unread='2'", "secret"]);

    set(&mut world, ALL_DOMAINS, WALL);
    assert_has(&list(&mut world, bob), &["all-unread='1'", "lunch"]);
    assert_has(&list(&mut world, dan), &["all-unread='2'", "secret"]);

    remove(&mut world, "trading", "bob");
    world.reload_groups(None);
    assert_has(&list(&mut world, bob), &["all-unread='2'", "secret"]);
}
