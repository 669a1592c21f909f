//! Imported subscribers of rooms (MucSub) get each message once, and write without joining.

use muster_proto::hooks::FEATURES;

use super::behaviour::{CONFLICT, HALL, join, room};
use super::*;

const MESSAGES: &str = "urn:xmpp:mucsub:nodes:messages";

/// A stopped server whose users log in with tokens.
pub(super) fn server_with_tokens() -> Server {
    let domain = format!("[[domain]]\nname = '{DOMAIN}'\naccounts.jwt.secret_file = 'secret'\n");
    let server = Server::new(Scene::new(&domain));
    let secret = server.scene.file("secret", &"mandrake".repeat(4));
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(secret, private).unwrap();
    server
}

/// The rows of [`HALL`] with these options and these subscribers.
fn hall(options: &str, subscribers: &[(&str, &str)]) -> String {
    let row = |(name, nick): &(&str, &str)| {
        format!(
            "INSERT INTO muc_room_subscribers (room, host, jid, nick, nodes) \
             VALUES ('hall', 'conference.{DOMAIN}', '{name}@{DOMAIN}', '{nick}', '[<<\"{MESSAGES}\">>]');\n"
        )
    };
    let options = format!("{{allow_subscription,true}},{options}");
    room(&options, &[("ann", "owner")]) + &String::from_iter(subscribers.iter().map(row))
}

/// The row of a message in the archive of [`HALL`]. With `is_copied`, `bob` has a copy in his
/// archive and in his offline store.
fn said(time: u64, body: &str, is_copied: bool) -> String {
    let bob = format!("bob@{DOMAIN}");
    let archived = |owner: &str, time: u64, peer: &str, xml: &str| {
        format!(
            "INSERT INTO archive (username, server_host, timestamp, peer, xml, nick) \
             VALUES ('{owner}', '{DOMAIN}', {time}, '{peer}', '{xml}', 'Ann');\n"
        )
    };
    let message = format!(
        r#"<message xmlns="jabber:client" from="{HALL}/Ann" type="groupchat"><body>{body}</body><stanza-id xmlns="urn:xmpp:sid:0" by="{HALL}" id="{time}"/></message>"#
    );
    let rows = archived(HALL, time, &format!("ann@{DOMAIN}/desk"), &message);
    if !is_copied {
        return rows;
    }

    let copy = format!(
        r#"<message from="{HALL}" to="{bob}"><event xmlns="http://jabber.org/protocol/pubsub#event"><items node="{MESSAGES}"><item>{message}</item></items></event></message>"#
    );
    let waiting = format!(
        "INSERT INTO spool (username, server_host, xml, seq) VALUES ('bob', '{DOMAIN}', '{copy}', {time});\n"
    );
    rows + &archived("bob", time + 1, HALL, &copy) + &waiting
}

fn say(client: &mut Client, body: &str) {
    client.say(&format!(
        "<message to='{HALL}' type='groupchat'><body>{body}</body></message>"
    ));
}

/// Sends a message as an occupant, and waits until the room has it.
fn say_inside(client: &mut Client, body: &str) {
    say(client, body);
    client.until(&format!("<body>{body}</body>"));
}

pub(super) fn bodies(xml: &str) -> Vec<&str> {
    let rests = xml.split("<body>").skip(1);
    rests.filter_map(|it| Some(it.split_once('<')?.0)).collect()
}

/// Becomes available, and returns all messages before the one with the text `last`.
pub(super) fn receive_before(client: &mut Client, last: &str) -> String {
    client.say("<presence/>");
    client.until(&format!("<body>{last}</body>"))
}

fn own_archive(client: &mut Client) -> String {
    client.say("<iq type='set' id='archive'><query xmlns='urn:xmpp:mam:2'/></iq>");
    client.until("</iq>")
}

fn subscriptions(client: &mut Client) -> String {
    client.say(&format!(
        "<iq type='get' id='list' to='conference.{DOMAIN}'><subscriptions xmlns='urn:xmpp:mucsub:0'/></iq>"
    ));
    client.until("id='list'");
    client.until("</iq>")
}

#[test]
fn a_subscriber_of_ejabberd_gets_a_push_and_each_message_once_and_writes() {
    for source in ["ejabberd.dump", "ejabberd.sql"] {
        let server = Server::with_gateway();
        server.import_real(source);
        let _node = server.start();
        let list = subscriptions(&mut server.user("cyd"));
        assert!(
            list.contains("garden@") && list.contains("nodes:config"),
            "{list}"
        );

        let [mut ann, mut gateway] = [server.user("ann"), server.gateway()];
        join(&mut ann, "Ann");
        say_inside(&mut ann, "third");
        gateway.until("node='phone-of-bob'");

        let mut bob = server.user("bob");
        assert_eq!(
            bodies(&receive_before(&mut bob, "third")),
            ["first", "second"]
        );
        assert_eq!(bodies(&own_archive(&mut bob)), ["first", "second", "third"]);

        say(&mut bob, "hello");
        let message = ann.until("<body>hello</body>");
        assert!(message.contains(&format!("{HALL}/Bøb 李")), "{message}");
    }
}

#[test]
fn a_room_with_subscribers_is_left_out_until_the_nodes_are_upgraded() {
    let server = Server::of_customer();
    drop(server.start());
    // The node has last run with version 0.1.0.
    actix_rt::System::new().block_on(async {
        let store = storage::open(&server.scene.config().storage).await.unwrap();
        let register = store.register();
        let mut view = muster_cluster::admission::load(&*register).await.unwrap();
        view.members[0].messages = 11;
        let bytes = serde_json::to_vec(&view).unwrap();
        let replaced = register.compare_and_set(view.epoch, view.epoch, bytes);
        assert!(replaced.await.unwrap());
        store.close().await;
    });

    let rows = hall("{persistent,true}", &[("bob", "Bob")]);
    let report = server.import_dump(&rows);
    assert!(report.contains("It has subscribers"), "{report}");
    let _node = server.start();
    assert!(!subscriptions(&mut server.user("bob")).contains(HALL));

    server.import_dump(&rows);
    assert!(subscriptions(&mut server.user("bob")).contains(HALL));
}

#[test]
fn messages_of_both_servers_between_two_runs_arrive_once() {
    let server = Server::of_customer();
    let first =
        hall("{persistent,true}", &[("bob", "Bob")]) + &said(1_700_000_000_000_000, "old", true);
    server.import_dump(&first);
    let _node = server.start();
    let mut ann = server.user("ann");
    join(&mut ann, "Ann");
    say_inside(&mut ann, "native");

    let time = muster_actors::now().0 * 1_000 + 2_000;
    server.import_dump(&(first + &said(time, "late", true)));
    ann.join(HALL, "Ann");
    let history = ann.until("<body>late</body>") + &ann.until("<subject");
    say_inside(&mut ann, "last");

    let mut bob = server.user("bob");
    assert_eq!(
        bodies(&receive_before(&mut bob, "last")),
        ["old", "late", "native"]
    );
    assert_eq!(
        bodies(&own_archive(&mut bob)),
        ["old", "native", "late", "last"]
    );
    let ids = Vec::from_iter(history.split("<stanza-id").skip(1));
    let is_dated = |rest: &&str| rest.split('>').next().unwrap().contains("stamp=");
    assert!(!ids.is_empty() && !ids.iter().any(is_dated), "{history}");
}

#[test]
fn the_own_archive_shows_the_history_of_a_room_until_a_run_finds_copies() {
    let server = Server::of_customer();
    let first =
        hall("{persistent,false}", &[("bob", "Bob")]) + &said(1_700_000_000_000_000, "old", false);
    server.import_dump(&first);
    let _node = server.start();
    say(&mut server.user("bob"), "native");

    let mut bob = server.user("bob");
    assert_eq!(bodies(&receive_before(&mut bob, "native")), [""; 0]);
    assert_eq!(bodies(&own_archive(&mut bob)), ["old", "native"]);

    server.import_dump(&(first + &said(1_700_000_001_000_000, "copied", true)));
    assert_eq!(
        bodies(&own_archive(&mut server.user("bob"))),
        ["copied", "native"]
    );
}

#[test]
fn a_later_run_brings_new_and_ended_subscriptions_and_keeps_the_changes_on_muster() {
    let server = Server::of_customer();
    let import =
        |subscribers: &[(&str, &str)]| server.import_dump(&hall("{persistent,true}", subscribers));
    let list = |name| subscriptions(&mut server.user(name));
    import(&[("ann", "Ann")]);
    let _node = server.start();
    let mut ann = server.user("ann");
    say(&mut ann, "native");
    receive_before(&mut ann, "native");

    // Nothing has changed, so the session goes on.
    import(&[("ann", "Ann")]);
    assert!(subscriptions(&mut ann).contains("nick='Ann'"));

    import(&[("ann", "Anne"), ("bob", "Bob")]);
    assert!(list("ann").contains("nick='Anne'") && list("bob").contains("nick='Bob'"));
    let mut ann = server.user("ann");
    say(&mut ann, "renamed");
    let received = receive_before(&mut ann, "renamed");
    assert!(received.contains(&format!("{HALL}/Anne")), "{received}");

    let mut bob = server.user("bob");
    bob.request(
        &format!("to='{HALL}'"),
        "<unsubscribe xmlns='urn:xmpp:mucsub:0'/>",
    );
    for _ in 0..2 {
        let report = import(&[("bob", "Bobby")]);
        assert!(report.contains(CONFLICT), "{report}");
        assert!(!list("ann").contains(HALL) && !subscriptions(&mut bob).contains(HALL));
    }
}

#[test]
fn a_later_run_does_not_subscribe_a_user_who_is_banned_on_muster() {
    let server = Server::of_customer();
    server.import_dump(&hall("{persistent,true}", &[("ann", "Ann")]));
    let _node = server.start();
    let ban = format!(
        "<query xmlns='http://jabber.org/protocol/muc#admin'><item jid='bob@{DOMAIN}' affiliation='outcast'/></query>"
    );
    server.user("ann").request(&format!("to='{HALL}'"), &ban);

    server.import_dump(&hall(
        "{persistent,true}",
        &[("ann", "Ann"), ("bob", "Bob")],
    ));

    let mut bob = server.user("bob");
    say(&mut bob, "hello");
    bob.until("<error");
    wait_until(|| !subscriptions(&mut bob).contains(HALL));
}

#[test]
fn a_room_without_subscribers_keeps_its_option_and_a_deleted_room_leaves_no_record() {
    let server = Server::of_customer();
    let bob = format!("bob@{DOMAIN}");
    let has_record =
        || server.read(FEATURES.contains(&bob, format!("subscribed-rooms\n{HALL}").as_str()));
    let others = ["yard", "garden"]
        .map(|name| hall("{persistent,true}", &[]).replace("'hall'", &format!("'{name}'")));
    server.import_dump(&(hall("{persistent,true}", &[("bob", "")]) + &others.concat()));
    assert!(has_record());

    server.import_dump(&others.concat());
    assert!(!has_record() && server.read(ROOM.raw().get(HALL)).is_none());

    let _node = server.start();
    let mut bob = server.user("bob");
    let request = format!(
        "<subscribe xmlns='urn:xmpp:mucsub:0' nick='Bob'><event node='{MESSAGES}'/></subscribe>"
    );
    bob.request(&format!("to='yard@conference.{DOMAIN}'"), &request);
    wait_until(|| subscriptions(&mut bob).contains("yard@"));
}

#[test]
fn a_subscriber_without_other_data_gets_an_account_if_tokens_log_users_in() {
    let server = server_with_tokens();
    let cyd = format!("cyd@{DOMAIN}");

    for _ in 0..2 {
        server.import_dump(&hall("{persistent,true}", &[("cyd", "Cyd")]));

        assert!(!server.read(CREDENTIALS.get(&cyd)).unwrap().disabled);
        let field = format!("subscribed-rooms\n{HALL}");
        assert!(server.read(FEATURES.contains(&cyd, field.as_str())));
    }
}
