//! A phone sleeps for days in a local room and in a room of another server, while the owner of
//! its account changes.

use muster_actors::storage::Batch;
use muster_proto::domains::DomainState;
use muster_proto::session::sleeping::{UNINDEXED, index_write};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::spawn_local;

use super::*;
use crate::environment::{name, skip_with_deadlines};
use crate::external::{self, Inbound, SERVER};
use crate::fault::wait_ready;
use crate::network::{OUTSIDE, Port};

const FAR_ROOM: &str = "inn@mantua.lit";
const ACCOUNT: &str = "u1@verona.lit";
const DAY: Duration = Duration::from_secs(24 * 3_600);
const JOIN: &str = "<x xmlns='http://jabber.org/protocol/muc'/>";

/// Passes on the stanzas that the other server receives.
pub(super) async fn listen(scene: FaultTargets, stanzas: UnboundedSender<Element>) {
    loop {
        let mut connection = Connection::new(scene.network.accept(OUTSIDE, Port::Servers).await);
        let stanzas = stanzas.clone();
        spawn_local(async move {
            let mut inbound = Inbound::default();
            while let Ok(received) = inbound.receive(&mut connection).await {
                if let Some(stanza) = received {
                    drop(stanzas.send(stanza));
                }
            }
        });
    }
}

/// Waits for a stanza to the other server. No stanza before it may take the phone out of the room.
async fn far_gets(stanzas: &mut UnboundedReceiver<Element>, text: &str) -> Element {
    loop {
        let stanza = timeout(Duration::from_secs(60), stanzas.recv())
            .await
            .expect(text)
            .unwrap();
        if stanza.has(text) {
            return stanza;
        }
        assert!(
            !matches!(stanza.attr("type"), Some("error" | "unavailable")),
            "{}",
            stanza.xml
        );
    }
}

pub(super) async fn far_sends(scene: &FaultTargets, stanza: &str) {
    let mut connection = external::connect(&scene.network, SERVER, 0).await.unwrap();
    connection
        .send(&format!("{stanza}<r xmlns='urn:xmpp:sm:3'/>"))
        .await
        .unwrap();
    wait_for(&mut connection, "h='1'").await;
}

/// The other server also is the app server.
async fn is_notified(scene: &FaultTargets, stanzas: &mut UnboundedReceiver<Element>) {
    let notification = far_gets(stanzas, "<publish node='phone'").await;
    let id = notification.attr("id").unwrap();
    far_sends(
        scene,
        &format!("<iq from='mantua.lit' to='{ACCOUNT}' type='result' id='{id}'/>"),
    )
    .await;
}

/// Kills or drains the owner of the phone's account, and starts that node again. Returns its place.
async fn restart_owner(scene: &FaultTargets, is_killed: bool) -> usize {
    let owner = scene
        .nodes
        .ask(0, |system| system.ring(&ACCOUNT.parse().unwrap()).owner)
        .flatten()
        .unwrap();
    let place = (0..3)
        .find(|place| name(*place).to_string() == owner)
        .unwrap();
    if is_killed {
        scene.nodes.kill(place, false)
    } else {
        scene.nodes.drain(place).await
    }
    sleep(Duration::from_secs(8)).await;
    scene.nodes.start(place);
    wait_ready(&scene.nodes, place).await;
    place
}

/// As [`restart_owner`]. The node then checks its sleeping accounts.
async fn replace_owner(scene: &FaultTargets, is_killed: bool) {
    let place = restart_owner(scene, is_killed).await;
    scene
        .nodes
        .spawn(place, async |system| system.check_sleeping_accounts());
    sleep(Duration::from_secs(8)).await;
}

/// Logs `u0` in and joins the local room.
async fn friend(scene: &FaultTargets) -> Connection {
    let mut friend = Connection::open(&scene.network, 0, "u0").await.unwrap();
    ask(
        &mut friend,
        "",
        "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>r</resource></bind>",
    )
    .await;
    friend
        .send(&format!("<presence to='{ROOM}/0'>{JOIN}</presence>"))
        .await
        .unwrap();
    wait_for(&mut friend, "<subject").await;
    friend
}

fn start_checks(scene: &FaultTargets) {
    for place in 0..3 {
        scene
            .nodes
            .spawn(place, async |system| system.check_sleeping_accounts())
    }
}

/// The phone joins both rooms and ends its session. Returns the stanzas that the other server gets.
async fn fall_asleep(
    scene: &FaultTargets,
    mut clients: Vec<Connection>,
) -> UnboundedReceiver<Element> {
    let (sender, mut far) = unbounded_channel();
    scene.network.listen(OUTSIDE, Port::Servers);
    spawn_local(listen(scene.clone(), sender));
    ask(
        &mut clients[1],
        "",
        "<enable xmlns='urn:xmpp:push:0' jid='mantua.lit' node='phone'/>",
    )
    .await;
    enter_room(&mut clients).await;
    clients[1]
        .send(&format!("<presence to='{FAR_ROOM}/1'>{JOIN}</presence>"))
        .await
        .unwrap();
    far_gets(&mut far, "<presence").await;
    let x = "<x xmlns='http://jabber.org/protocol/muc#user'><status code='100'/><status code='110'/></x>";
    far_sends(
        scene,
        &format!("<presence from='{FAR_ROOM}/1' to='{ACCOUNT}/r'>{x}</presence>"),
    )
    .await;
    wait_for(&mut clients[1], FAR_ROOM).await;
    drop(clients);
    sleep(Duration::from_secs(2)).await;
    far
}

fn has_entity(scene: &FaultTargets) -> bool {
    (0..3).any(|place| {
        scene
            .nodes
            .ask(place, |it| it.has_entity(&ACCOUNT.parse().unwrap()))
            == Some(true)
    })
}

fn has_actor(scene: &FaultTargets) -> bool {
    (0..3).any(|place| {
        scene
            .nodes
            .ask(place, |it| it.has_actor(&ACCOUNT.parse().unwrap()))
            == Some(true)
    })
}

fn far_message() -> String {
    format!(
        "<message from='{FAR_ROOM}/host' to='{ACCOUNT}/r' type='groupchat'><body>supper</body></message>"
    )
}

async fn mention(friend: &mut Connection) {
    friend
        .send(&format!(
            "<message to='{ROOM}' type='groupchat'><body>1: supper</body></message>"
        ))
        .await
        .unwrap();
}

/// Runs a test when the account of the sleeping phone has no entity any more.
fn while_asleep(test: impl AsyncFnOnce(FaultTargets, UnboundedReceiver<Element>) + 'static) {
    on_three_nodes(0, 2, 5, async |scene, clients| {
        let far = fall_asleep(&scene, clients).await;
        sleep(Duration::from_secs(12)).await;
        assert!(!has_entity(&scene));
        test(scene, far).await;
    });
}

#[test]
fn a_sleeping_account_gets_an_entity_only_for_a_notification() {
    while_asleep(async |scene, mut far| {
        far_sends(
            &scene,
            &format!("<presence from='{FAR_ROOM}/host' to='{ACCOUNT}/r'/>"),
        )
        .await;
        assert!(!has_entity(&scene));
        start_checks(&scene);
        far_gets(&mut far, "id='sleep-ping'").await;
        skip_with_deadlines(DAY);
        far_gets(&mut far, "id='sleep-ping'").await;
        assert!(!has_entity(&scene));
        far_sends(&scene, &far_message()).await;
        is_notified(&scene, &mut far).await;
        sleep(Duration::from_secs(30)).await;
        assert!(
            has_entity(&scene),
            "the account must recognise a repetition of the message"
        );
        replace_owner(&scene, true).await;
        far_sends(&scene, &far_message()).await;
        is_notified(&scene, &mut far).await;
    });
}

#[test]
fn a_notified_account_in_a_busy_room_is_passive_through_a_failover_and_a_handover() {
    while_asleep(async |scene, mut far| {
        for is_killed in [true, false] {
            far_sends(&scene, &far_message()).await;
            is_notified(&scene, &mut far).await;
            for second in 0..20 {
                far_sends(
                    &scene,
                    &format!("<presence from='{FAR_ROOM}/host' to='{ACCOUNT}/r'/>"),
                )
                .await;
                sleep(Duration::from_secs(1)).await;
                assert!(second < 12 || !has_actor(&scene));
            }
            restart_owner(&scene, is_killed).await;
            sleep(Duration::from_secs(30)).await;
            assert!(
                has_entity(&scene) && !has_actor(&scene),
                "the idempotency keys have moved"
            );
        }
        sleep(crate::leftovers::key_retention() + Duration::from_secs(40)).await;
        assert!(!has_entity(&scene));
        far_sends(&scene, &far_message()).await;
        is_notified(&scene, &mut far).await;
    });
}

#[test]
fn a_sleeping_phone_is_notified_during_an_outage_of_the_store() {
    while_asleep(async |scene, mut far| {
        let mut friend = friend(&scene).await;
        scene.store.set_unavailable(true);
        mention(&mut friend).await;
        far_gets(&mut far, "<publish node='phone'").await;
    });
}

#[test]
fn a_new_owner_that_cannot_load_the_account_notifies_after_the_outage() {
    while_asleep(async |scene, mut far| {
        restart_owner(&scene, true).await;
        assert!(!has_entity(&scene));
        let mut server = external::connect(&scene.network, SERVER, 0).await.unwrap();
        scene.store.set_unavailable(true);
        server.send(&far_message()).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        scene.store.set_unavailable(false);
        far_gets(&mut far, "<publish node='phone'").await;
    });
}

#[test]
fn the_sleeping_phones_of_a_suspended_domain_leave_their_rooms() {
    while_asleep(async |scene, mut far| {
        start_checks(&scene);
        far_gets(&mut far, "id='sleep-ping'").await;
        for place in 0..3 {
            scene.nodes.spawn(place, async |system| {
                system
                    .options()
                    .domains
                    .update(DOMAIN, |domain| domain.state = DomainState::Suspended);
                system.close_inactive_domains();
            });
        }
        far_gets(&mut far, "type='unavailable'").await;
    });
}

#[test]
fn the_sleeping_accounts_of_an_old_backup_are_checked() {
    while_asleep(async |scene, mut far| {
        let account = ACCOUNT.parse().unwrap();
        let old = vec![
            index_write(&account, false),
            UNINDEXED.set(DOMAIN, &account, &()),
        ];
        scene.store.put(Batch::unfenced(old)).await;
        replace_owner(&scene, true).await;
        far_gets(&mut far, "id='sleep-ping'").await;
        assert!(
            !scene
                .store
                .select(UNINDEXED.contains(DOMAIN, &account))
                .await
        );
    });
}

#[test]
fn a_phone_that_sleeps_for_days_is_notified_through_a_failover_and_a_handover() {
    on_three_nodes(0, 2, 5, async |scene, clients| {
        let mut far = fall_asleep(&scene, clients).await;

        for is_killed in [true, false] {
            skip_with_deadlines(3 * DAY);
            replace_owner(&scene, is_killed).await;
            far_gets(&mut far, "<ping").await;
            far_sends(&scene, &far_message()).await;
            is_notified(&scene, &mut far).await;
            let mut friend = friend(&scene).await;
            mention(&mut friend).await;
            is_notified(&scene, &mut far).await;
        }

        // The last stanzas must be confirmed first. A delivery tracker does not recognise a
        // repetition after a week.
        sleep(Duration::from_secs(5)).await;
        skip_with_deadlines(9 * DAY);
        replace_owner(&scene, true).await;
        let gone = far_gets(&mut far, "type='unavailable'").await;
        assert_eq!(gone.attr("to"), Some(&*format!("{FAR_ROOM}/1")));
    });
}

#[test]
fn a_phone_rings_and_gets_no_retracted_message_through_a_failover_and_a_handover() {
    on_three_nodes(0, 2, 5, async |scene, mut clients| {
        let (sender, mut far) = unbounded_channel();
        scene.network.listen(OUTSIDE, Port::Servers);
        spawn_local(listen(scene.clone(), sender));
        let key = "<encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>AAAAAAAAAAAAAAAAAAAAAA==</encrypt>";
        let enable =
            format!("<enable xmlns='urn:xmpp:push:0' jid='mantua.lit' node='phone'>{key}</enable>");
        ask(&mut clients[1], "", &enable).await;
        clients[1].send("</stream:stream>").await.unwrap();
        sleep(Duration::from_secs(2)).await;
        let message = |id: &str, content: &str| {
            format!(
                "<message from='romeo@mantua.lit/r' to='{ACCOUNT}' type='chat' id='{id}'>{content}</message>"
            )
        };
        far_sends(&scene, &message("a", "<body>wrong</body>")).await;
        far_sends(
            &scene,
            &message("b", "<retract xmlns='urn:xmpp:message-retract:1' id='a'/>"),
        )
        .await;
        for is_killed in [true, false] {
            replace_owner(&scene, is_killed).await;
            let call = format!("<propose xmlns='urn:xmpp:jingle-message:0' id='{is_killed}'/>");
            far_sends(&scene, &message(&is_killed.to_string(), &call)).await;
            far_gets(&mut far, "type='voip'").await;
        }
        let mut phone = Connection::open(&scene.network, 0, "u1").await.unwrap();
        ask(
            &mut phone,
            "",
            "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>",
        )
        .await;
        phone.send("<presence/>").await.unwrap();
        assert_eq!(wait_for(&mut phone, "<message").await.attr("id"), Some("b"));
    });
}
