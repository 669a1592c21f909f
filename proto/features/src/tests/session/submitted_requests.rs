//! Requests that the API sends in the name of a user.

use std::time::Duration;

use jid::{BareJid, Jid};
use muster_proto::accounts::Operation;
use muster_proto::machine::Machine;
use muster_proto::ns;
use muster_proto::session::submitted_requests::{answer_in, envelope};
use muster_proto::stanza::{Condition, IqType, Stanza};

use super::{JULIET, ROMEO, condition, hears};
use crate::account::restricted_requests::Restriction;
use crate::testing::{World, new_world};

const ACCOUNT: &str = "juliet@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";
const PING: &str = "<ping xmlns='urn:xmpp:ping'/>";

fn pack(account: &str, (kind, to): (IqType, &str), payload: &str) -> Stanza {
    envelope(
        &BareJid::new(account).unwrap(),
        kind,
        &Jid::new(to).unwrap(),
        &payload.parse().unwrap(),
        Duration::from_secs(10),
    )
}

/// The response to the envelope, if it comes at once.
fn submit(world: &mut World, account: &str, head: (IqType, &str), payload: &str) -> Option<Stanza> {
    world.node_asks(pack(account, head, payload))
}

fn to_xml(response: &Stanza) -> String {
    String::from_utf8(answer_in(response).unwrap().to_xml()).unwrap()
}

/// The answer to a request of the type `get`.
pub(in crate::tests) fn get_as(
    world: &mut World,
    account: &str,
    to: &str,
    payload: &str,
) -> String {
    to_xml(&submit(world, account, (IqType::Get, to), payload).unwrap())
}

fn get(world: &mut World, to: &str, payload: &str) -> String {
    get_as(world, ACCOUNT, to, payload)
}

fn set(world: &mut World, to: &str, payload: &str) {
    let answer = to_xml(&submit(world, ACCOUNT, (IqType::Set, to), payload).unwrap());
    assert!(answer.contains("type='result'"), "{payload}: {answer}");
}

/// Juliet is offline.
fn world() -> World {
    let mut world = new_world();
    world.account(ACCOUNT);
    world
}

#[test]
fn the_data_of_an_offline_user_is_written_and_read() {
    let mut world = world();
    let private = |xml: &str| format!("<query xmlns='{}'>{xml}</query>", ns::PRIVATE);
    let pubsub = |xml: &str| format!("<pubsub xmlns='{}'>{xml}</pubsub>", ns::PUBSUB);
    let bookmark = format!("<conference jid='{HALL}' name='Verona'/>");
    let item = "<publish node='n'><item id='1'><a xmlns='urn:a'>Verona</a></item></publish>";

    set(
        &mut world,
        "pubsub.capulet.lit",
        &pubsub("<create node='n'/>"),
    );
    for (to, change, query) in [
        (
            ACCOUNT,
            private("<a xmlns='urn:a'>Verona</a>"),
            private("<a xmlns='urn:a'/>"),
        ),
        (
            ACCOUNT,
            private(&format!(
                "<storage xmlns='storage:bookmarks'>{bookmark}</storage>"
            )),
            pubsub(&format!("<items node='{}'/>", ns::BOOKMARKS)),
        ),
        (
            ACCOUNT,
            "<vCard xmlns='vcard-temp'><FN>Verona</FN></vCard>".into(),
            "<vCard xmlns='vcard-temp'/>".into(),
        ),
        (ACCOUNT, pubsub(item), pubsub("<items node='n'/>")),
        (
            "pubsub.capulet.lit",
            pubsub(item),
            pubsub("<items node='n'/>"),
        ),
        (
            ACCOUNT,
            "<query xmlns='jabber:iq:roster'><item jid='a@b.lit' name='Verona'/></query>".into(),
            "<query xmlns='jabber:iq:roster'/>".into(),
        ),
        (
            ACCOUNT,
            "<block xmlns='urn:xmpp:blocking'><item jid='a@b.lit/Verona'/></block>".into(),
            "<blocklist xmlns='urn:xmpp:blocking'/>".into(),
        ),
    ] {
        assert!(!get(&mut world, to, &query).contains("Verona"), "{query}");
        set(&mut world, to, &change);
        let answer = get(&mut world, to, &query);
        assert!(answer.contains("Verona"), "{query}: {answer}");
    }

    let version = get(
        &mut world,
        "capulet.lit",
        "<query xmlns='jabber:iq:version'/>",
    );
    assert!(version.contains("<name>"), "{version}");
    assert!(get(&mut world, ACCOUNT, "<a xmlns='urn:a'/>").contains("<service-unavailable"));
}

#[test]
fn a_room_grants_the_rights_of_the_affiliation_and_none_of_an_administrator() {
    let mut world = new_world();
    let root = "root@capulet.lit";
    world.options.roles.admins.push(BareJid::new(root).unwrap());
    let juliet = world.enter(JULIET);
    let admin = world.enter("root@capulet.lit/desk");
    world.says(
        juliet,
        &format!(
            "<presence to='{HALL}/J'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
    let owner = |xml: &str| format!("<query xmlns='{}'>{xml}</query>", ns::MUC_OWNER);

    let name = "<field var='muc#roomconfig_roomname'><value>Feast</value></field>";
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{name}</x>");
    set(&mut world, HALL, &owner(&form));
    assert!(get(&mut world, HALL, &owner("")).contains("Feast"));

    let query = format!("<iq type='get' id='q' to='{HALL}'>{}</iq>", owner(""));
    world.says(admin, &query);
    assert!(world.hears_xml(admin).concat().contains("Feast"));
    let response = submit(&mut world, root, (IqType::Get, HALL), &owner("")).unwrap();
    assert!(to_xml(&response).contains("<forbidden"));
}

#[test]
fn an_offline_user_subscribes_to_a_room() {
    let mut world = world();
    let mucsub = |name: &str, rest: &str| format!("<{name} xmlns='{}' {rest}", ns::MUCSUB);
    let event = "nick='J'><event node='urn:xmpp:mucsub:nodes:messages'/></subscribe>";
    let list = mucsub("subscriptions", "/>");

    set(&mut world, HALL, &mucsub("subscribe", event));
    assert!(get(&mut world, "conference.capulet.lit", &list).contains(HALL));
    set(&mut world, HALL, &mucsub("unsubscribe", "/>"));
    assert!(!get(&mut world, "conference.capulet.lit", &list).contains(HALL));
}

#[test]
fn only_the_receiver_can_answer_and_only_in_time() {
    let mut world = world();
    let romeo = world.enter(ROMEO);
    let tybalt = world.enter("tybalt@capulet.lit/street");
    let ask = |world: &mut World| {
        assert_eq!(submit(world, ACCOUNT, (IqType::Get, ROMEO), PING), None);
        let request = world.hears(romeo).pop().unwrap();
        assert_eq!(request.from.as_ref().unwrap().as_str(), ACCOUNT);
        let id = request.id.as_deref().unwrap();
        format!("<iq type='result' id='{id}' to='{ACCOUNT}'><a xmlns='urn:a'/></iq>")
    };

    let result = ask(&mut world);
    world.says(tybalt, &result);
    assert_eq!(world.node_answers, []);
    for _ in 0..2 {
        world.says(romeo, &result);
    }
    let [response] = &std::mem::take(&mut world.node_answers)[..] else {
        panic!("one response")
    };
    assert!(to_xml(response).contains("<a xmlns='urn:a'/>"));

    let result = ask(&mut world);
    world.wait(11);
    assert!(world.session(ACCOUNT).is_none_or(Machine::is_idle));
    world.says(romeo, &result);
    assert_eq!(world.node_answers, []);
}

#[test]
fn another_server_gets_the_request_and_answers_it() {
    let mut world = world();
    let head = (IqType::Get, "mantua.example");
    assert_eq!(submit(&mut world, ACCOUNT, head, PING), None);

    let request = world.outside.pop().unwrap();
    assert_eq!(request.children().len(), 1);
    world.arrives_stanza(request.error(Condition::NotAllowed).unwrap());
    assert!(to_xml(&world.node_answers[0]).contains("<not-allowed"));
}

#[test]
fn a_client_of_the_user_cannot_take_the_request_for_one_of_its_server() {
    let mut world = new_world();
    let juliet = world.enter(JULIET);
    let push = "<query xmlns='jabber:iq:roster'><item jid='tybalt@capulet.lit'/></query>";
    submit(&mut world, ACCOUNT, (IqType::Set, JULIET), push);

    let request = world.hears(juliet).pop().unwrap();
    assert_eq!(
        request.from.as_ref().unwrap().as_str(),
        "juliet@capulet.lit/muster-api"
    );
    world.says_stanza(juliet, request.result(None));
    assert!(to_xml(&world.node_answers[0]).contains("type='result'"));
}

#[test]
fn blocks_apply_in_both_directions_and_a_disabled_user_sends_nothing() {
    let mut world = world();
    let romeo = world.enter(ROMEO);
    let block = |jid: &str| format!("<block xmlns='urn:xmpp:blocking'><item jid='{jid}'/></block>");

    world.says(
        romeo,
        &format!("<iq type='set' id='b'>{}</iq>", block(ACCOUNT)),
    );
    world.hears(romeo);
    assert!(get(&mut world, ROMEO, PING).contains("<service-unavailable"));
    set(&mut world, ACCOUNT, &block("romeo@montague.lit"));
    assert!(get(&mut world, ROMEO, PING).contains("<blocked"));
    assert_eq!(hears(&mut world, romeo), [""; 0]);

    let account = BareJid::new(ACCOUNT).unwrap();
    world.operate(&account, Operation::Disable(None)).unwrap();
    let response = submit(&mut world, ACCOUNT, (IqType::Get, "capulet.lit"), PING).unwrap();
    assert_eq!(answer_in(&response), None);
    assert_eq!(condition(&response), Condition::Conflict);
}

#[test]
fn credentials_archives_and_internal_requests_are_refused() {
    use Restriction::{Content, Credentials, Internal};

    let world = world();
    for (to, name, namespace, expected) in [
        (ACCOUNT, "query", ns::REGISTER, Some(Credentials)),
        ("capulet.lit", "query", ns::REGISTER, Some(Credentials)),
        ("capulet.lit", "command", ns::COMMANDS, Some(Credentials)),
        (JULIET, "command", ns::COMMANDS, Some(Credentials)),
        (ACCOUNT, "revoke", ns::CLIENT_ACCESS, Some(Credentials)),
        (
            "capulet.lit",
            "services",
            ns::EXTERNAL_SERVICES,
            Some(Credentials),
        ),
        (ACCOUNT, "query", ns::MAM, Some(Content)),
        (HALL, "query", ns::MAM, Some(Content)),
        (
            "hall@mantua.example",
            "query",
            "urn:xmpp:mam:1",
            Some(Content),
        ),
        (ACCOUNT, "inbox", ns::INBOX, Some(Content)),
        (ACCOUNT, "enable", ns::PUSH, Some(Content)),
        (ACCOUNT, "erase", ns::INSPECTION, Some(Internal)),
        (ACCOUNT, "prefs", ns::MAM, None),
        (HALL, "query", ns::REGISTER, None),
        (HALL, "command", ns::COMMANDS, None),
    ] {
        let payload = format!("<{name} xmlns='{namespace}'/>");
        let refusal = Restriction::of(
            &payload.parse().unwrap(),
            &Jid::new(to).unwrap(),
            &world.options,
        );
        assert_eq!(refusal, expected, "{payload} to {to}");
    }
}

#[test]
fn an_envelope_of_another_sender_has_no_effect() {
    let mut world = world();
    let romeo = world.enter(ROMEO);
    let envelope = pack(ACCOUNT, (IqType::Get, ROMEO), PING);

    for from in ["mantua.example/muster-1-1", "capulet.lit", ACCOUNT, JULIET] {
        let from = Jid::new(from).unwrap();
        world.arrives_stanza(envelope.clone().with_id("e").with_from(from));
    }
    assert_eq!(hears(&mut world, romeo), [""; 0]);
}

#[test]
fn an_account_has_a_limited_number_of_pending_requests() {
    let mut world = world();
    let head = (IqType::Get, "mantua.example");
    for _ in 0..256 {
        assert_eq!(submit(&mut world, ACCOUNT, head, PING), None);
    }
    let response = submit(&mut world, ACCOUNT, head, PING).unwrap();
    assert_eq!(condition(&response), Condition::ResourceConstraint);

    world.wait(11);
    assert_eq!(submit(&mut world, ACCOUNT, head, PING), None);
}
