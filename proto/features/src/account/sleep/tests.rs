use muster_proto::accounts::Revocation;
use muster_proto::machine::{Input, Machine, Order, SessionRequest};
use muster_proto::session::SmEvent;
use muster_proto::xml::Build;

use super::*;
use crate::testing::{Client, World};

pub(super) const JULIET: &str = "juliet@capulet.lit";
pub(super) const PHONE: &str = "juliet@capulet.lit/phone";
pub(super) const HALL: &str = "hall@conference.montague.lit";
pub(super) const INN: &str = "inn@muc.mantua.example";
pub(super) const ENABLE: &str =
    "<iq id='e' type='set'><enable xmlns='urn:xmpp:push:0' jid='push.app.example' node='n'/></iq>";
pub(super) const PRIVATE: &[(&str, &str)] = &[("membersonly", "1"), ("whois", "moderators")];
pub(super) const PUBLIC: &[(&str, &str)] = &[("membersonly", "0"), ("whois", "moderators")];
const DAY: u64 = 24 * 3_600;

/// Romeo owns a room, and Juliet is a member.
pub(super) struct Scene {
    pub(super) world: World,
    pub(super) romeo: Client,
}

impl Scene {
    pub(super) fn new(settings: &[(&str, &str)]) -> Self {
        let mut world = crate::testing::new_world();
        let romeo = world.enter("romeo@montague.lit/orchard");
        let mut scene = Self { world, romeo };
        scene.join(romeo, HALL, "Romeo");
        scene.configure(settings);
        scene.administer(&format!("<item affiliation='member' jid='{JULIET}'/>"));
        scene
    }

    /// The phone has joined the room, lost its connection, and not resumed.
    pub(super) fn asleep(settings: &[(&str, &str)]) -> Self {
        let mut scene = Self::new(settings);
        let phone = scene.phone(PHONE);
        scene.join(phone, HALL, "Jul");
        scene.world.leaves(phone);
        scene.world.wait(700);
        assert!(scene.world.session(JULIET).unwrap().resources.is_empty());
        scene.world.hears(scene.romeo);
        scene
    }

    pub(super) fn phone(&mut self, jid: &str) -> Client {
        let phone = self.world.enter(jid);
        self.world.enables(phone, true, None);
        self.world.says(phone, ENABLE);
        phone
    }

    /// Returns the stanzas that the join causes for the client.
    pub(super) fn join(&mut self, client: Client, room: &str, nick: &str) -> String {
        self.world.hears(client);
        self.world.says(
            client,
            &format!(
                "<presence to='{room}/{nick}'><x xmlns='{}'/></presence>",
                ns::MUC
            ),
        );
        let heard = self.world.hears_xml(client).concat();
        self.acknowledge(client);
        heard
    }

    pub(super) fn acknowledge(&mut self, client: Client) {
        if let Some(counts) = self.world.counted(client) {
            self.world.acks(client, counts.received);
        }
    }

    pub(super) fn request(&mut self, namespace: &str, content: &str) {
        let query = format!("<query xmlns='{namespace}'>{content}</query>");
        self.world.says(
            self.romeo,
            &format!("<iq to='{HALL}' type='set' id='q'>{query}</iq>"),
        );
    }

    pub(super) fn configure(&mut self, settings: &[(&str, &str)]) {
        let field = |(name, value): &(_, _)| {
            format!("<field var='muc#roomconfig_{name}'><value>{value}</value></field>")
        };
        let fields = settings.iter().map(field).collect::<Vec<_>>().concat();
        self.request(
            ns::MUC_OWNER,
            &format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>"),
        );
    }

    pub(super) fn administer(&mut self, item: &str) {
        self.request(ns::MUC_ADMIN, item);
    }

    /// The notifications since the last call. The app server confirms them.
    pub(super) fn pushes(&mut self) -> Vec<String> {
        let mut pushes = push::tests::accept(&mut self.world);
        pushes.retain(|it| {
            it.payload
                .as_ref()
                .is_some_and(|payload| *payload.ns == *ns::PUBSUB)
        });
        pushes
            .iter()
            .map(|push| String::from_utf8(push.to_xml()).unwrap())
            .collect()
    }

    /// The number of notifications that a message to the room causes.
    pub(super) fn write(&mut self, client: Client, text: &str) -> usize {
        self.world.says(
            client,
            &format!("<message to='{HALL}' type='groupchat'><body>{text}</body></message>"),
        );
        self.pushes().len()
    }

    pub(super) fn say(&mut self, text: &str) -> usize {
        self.write(self.romeo, text)
    }

    /// The addresses of Juliet that the room knows.
    pub(super) fn occupants(&self) -> Vec<String> {
        let occupants = ["Jul", "Capulet"]
            .into_iter()
            .filter_map(|nick| self.world.room(HALL)?.occupant(nick));
        occupants
            .flat_map(|occupant| &occupant.sessions)
            .map(|seat| seat.jid.to_string())
            .collect()
    }

    pub(super) fn sleeping(&self) -> usize {
        self.world
            .session(JULIET)
            .map_or(0, |session| self.world.features.sleeping_devices(session))
    }

    /// The hourly check of the account's owner.
    pub(super) fn check(&mut self) {
        let request = sleeping::check_request(&JULIET.parse().unwrap());
        self.world.session_input(JULIET, Input::Stanza(request));
    }

    /// The stanzas for other servers since the last call.
    pub(super) fn outside(&mut self) -> String {
        let stanzas = std::mem::take(&mut self.world.outside);
        stanzas
            .iter()
            .map(|stanza| String::from_utf8(stanza.to_xml()).unwrap())
            .collect()
    }

    /// The phone sleeps in a members-only room of another server, which has assigned the nickname.
    pub(super) fn asleep_at_the_inn() -> Self {
        let mut scene = Self::new(PUBLIC);
        let phone = scene.phone(PHONE);
        scene.join(phone, INN, "wish");
        scene.inn_tells("", "<status code='210'/>");
        let query = scene.world.outside.pop().unwrap();
        let features =
            [ns::MUC, "muc_membersonly"].map(|var| el("feature", ns::DISCO_INFO).with("var", var));
        scene
            .world
            .arrives_stanza(query.result(Some(&el("query", ns::DISCO_INFO).children_of(features))));
        scene.world.closes(phone);
        assert!(!scene.outside().contains("unavailable"));
        scene
    }

    pub(super) fn inn_tells(&mut self, kind: &str, codes: &str) {
        let x = format!(
            "<x xmlns='{}'><status code='110'/>{codes}</x>",
            ns::MUC_USER
        );
        self.world.arrives(&format!(
            "<presence from='{INN}/Jul' to='{PHONE}' {kind}>{x}</presence>"
        ));
    }

    pub(super) fn inn_says(&mut self, nick: &str, more: &str) -> usize {
        let head = format!("from='{INN}/{nick}' to='{PHONE}' type='groupchat'");
        self.world.arrives(&format!(
            "<message {head}><body>supper</body>{more}</message>"
        ));
        self.pushes().len()
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn rooms_notify_of_each_message_except_public_rooms_while_the_phone_sleeps() {
    type Rest = fn(&mut World, Client);
    let states: [(&str, Rest); 4] = [
        ("inactive", |world, phone| {
            world.handle_sm_event(phone, SmEvent::Active(false))
        }),
        ("detached", World::leaves),
        ("closed", World::closes),
        ("expired", |world, phone| {
            world.leaves(phone);
            world.wait(3 * DAY);
        }),
    ];
    for (settings, each) in [(PRIVATE, 1), (&[("whois", "anyone")], 1), (PUBLIC, 0)] {
        for ((state, rest), registers_first) in
            states.into_iter().flat_map(|it| [(it, true), (it, false)])
        {
            let mut scene = Scene::new(settings);
            let phone = scene.world.enter(PHONE);
            scene.world.enables(phone, true, None);
            if registers_first {
                scene.world.says(phone, ENABLE);
            }
            scene.join(phone, HALL, "Jul");
            scene.world.says(phone, ENABLE);
            let [same, other] =
                ["desk", "web"].map(|name| scene.world.enter(&format!("{JULIET}/{name}")));
            scene.join(same, HALL, "Jul");
            scene.join(other, HALL, "Capulet");
            scene.acknowledge(phone);
            rest(&mut scene.world, phone);
            let pushes = [
                scene.say("July"),
                scene.say("jul!"),
                scene.write(same, "Jul"),
                scene.write(other, "Jul"),
            ];
            let each = if matches!(state, "inactive" | "detached") {
                1
            } else {
                each
            };
            assert_eq!(
                pushes,
                [each, 1, 0, 0],
                "{settings:?} {state} {registers_first}"
            );
        }
    }
}

#[test]
fn a_block_cancels_the_notification_for_an_unconfirmed_message() {
    for (is_blocked, pushes) in [(false, 1), (true, 0)] {
        let mut scene = Scene::new(PUBLIC);
        scene.phone(PHONE);
        let desk = scene.world.enter(&format!("{JULIET}/desk"));
        scene.world.says(
            scene.romeo,
            &format!("<message to='{PHONE}' type='chat'><body>Hist!</body></message>"),
        );
        if is_blocked {
            let block = "<block xmlns='urn:xmpp:blocking'><item jid='romeo@montague.lit'/></block>";
            scene
                .world
                .says(desk, &format!("<iq type='set' id='b'>{block}</iq>"));
        }
        scene.world.wait(10);
        assert_eq!(scene.pushes().len(), pushes);
    }
}

#[test]
fn a_sleeping_phone_follows_the_type_of_its_room_and_its_nickname() {
    let mut scene = Scene::asleep(PUBLIC);
    for (settings, pushes) in [(PRIVATE, 1), (PUBLIC, 0)] {
        scene.configure(settings);
        assert_eq!(scene.say("supper"), pushes);
    }
    let desk = scene.world.enter("juliet@capulet.lit/desk");
    scene.join(desk, HALL, "Jul");
    scene
        .world
        .says(desk, &format!("<presence to='{HALL}/Capulet'/>"));
    scene.world.closes(desk);
    assert_eq!([scene.say("Jul"), scene.say("Capulet")], [0, 1]);
    assert_eq!(scene.occupants(), [PHONE]);
}

#[test]
fn a_busy_room_neither_ends_the_sleep_nor_takes_memory() {
    let mut scene = Scene::new(PUBLIC);
    scene.world.options.limits.resume_queue_max = 10;
    let phone = scene.phone(PHONE);
    scene.join(phone, HALL, "Jul");
    scene.world.leaves(phone);
    // Each message notifies until the eleventh one overflows the queue and ends the session.
    assert_eq!((0..15).map(|_| scene.say("chatter")).sum::<usize>(), 11);
    let before = scene.world.session(JULIET).cloned().unwrap();
    assert!(before.resources.is_empty());
    assert_eq!((0..15).map(|_| scene.say("chatter")).sum::<usize>(), 0);
    assert_eq!(scene.world.session(JULIET), Some(&before));
    assert_eq!(scene.say("Jul?"), 1);
}

#[test]
fn a_sleeping_phone_is_offline_for_contacts_and_finds_all_messages() {
    let mut scene = Scene::new(PRIVATE);
    let romeo = scene.romeo;
    let phone = scene.phone(PHONE);
    scene.world.says(
        romeo,
        &format!("<presence to='{JULIET}' type='subscribe'/>"),
    );
    scene.world.says(
        phone,
        "<presence to='romeo@montague.lit' type='subscribed'/>",
    );
    scene.join(phone, HALL, "Jul");
    scene.world.hears(romeo);
    scene.world.closes(phone);
    let heard = scene.world.hears_xml(romeo);
    assert!(
        heard.len() == 1 && heard[0].contains(&format!("from='{PHONE}' type='unavailable'")),
        "{heard:?}"
    );
    scene.pushes();

    let occupant = format!("{HALL}/Jul");
    let direct = [
        (JULIET, "chat"),
        (PHONE, "chat"),
        (&occupant, "chat"),
        (&occupant, "normal"),
    ];
    for (to, kind) in direct {
        scene.world.says(
            romeo,
            &format!("<message to='{to}' type='{kind}'><body>Hist!</body></message>"),
        );
        assert_eq!(scene.pushes().len(), 1, "{to} {kind}");
    }
    let fleeting = "<body>psst</body><no-store xmlns='urn:xmpp:hints'/>";
    scene.world.says(
        romeo,
        &format!("<message to='{occupant}' type='chat'>{fleeting}</message>"),
    );
    scene.pushes();
    assert_eq!(scene.say("supper"), 1);

    let phone = scene.world.bind(PHONE);
    scene.world.says(phone, "<presence/>");
    assert_eq!(
        scene
            .world
            .hears_xml(phone)
            .concat()
            .matches("Hist!")
            .count(),
        direct.len()
    );
    scene.world.says(
        phone,
        &format!(
            "<iq to='{HALL}' type='set' id='m'><query xmlns='{}'/></iq>",
            ns::MAM
        ),
    );
    let archive = scene.world.hears_xml(phone).concat();
    assert!(
        archive.contains("supper") && archive.contains("<fin"),
        "{archive}"
    );
}

#[test]
fn a_private_message_arrives_once_if_another_client_has_the_nickname() {
    let mut scene = Scene::asleep(PRIVATE);
    let desk = scene.world.enter("juliet@capulet.lit/desk");
    scene.join(desk, HALL, "Jul");
    scene.world.says(
        scene.romeo,
        &format!("<message to='{HALL}/Jul' type='chat'><body>Hist!</body></message>"),
    );
    assert_eq!(
        (scene.world.hears(desk).len(), scene.pushes().len()),
        (1, 1)
    );
}

#[test]
fn a_waking_phone_gets_the_whole_room_and_leaves_no_second_occupant() {
    for resource in ["phone", "other"] {
        for (nick, registers_first) in [
            ("Jul", true),
            ("Jul", false),
            ("Capulet", true),
            ("Capulet", false),
        ] {
            let mut scene = Scene::asleep(PRIVATE);
            let jid = format!("{JULIET}/{resource}");
            let phone = scene.world.enter(&jid);
            if registers_first {
                scene.world.says(phone, ENABLE);
            }
            let heard = scene.join(phone, HALL, nick);
            scene.world.says(phone, ENABLE);
            let case = format!("{resource} {nick} {registers_first}: {heard}");
            for part in [&format!("from='{HALL}/Romeo'"), "code='110'", "<subject"] {
                assert!(heard.contains(part), "{part} {case}");
            }
            assert_eq!(
                (scene.occupants(), scene.sleeping()),
                (vec![jid], 0),
                "{case}"
            );
            let has_left = scene
                .world
                .hears_xml(scene.romeo)
                .concat()
                .contains("unavailable");
            assert_eq!(has_left, nick != "Jul", "{case}");
            scene.world.closes(phone);
            assert_eq!(scene.say("supper"), 1, "{case}");
        }
    }
}

#[test]
fn a_phone_with_bind_2_replaces_its_detached_session_without_a_gap() {
    let mut scene = Scene::new(PRIVATE);
    let login = |scene: &mut Scene, tag: &str| {
        let inline = Some(format!("<bind xmlns='{}'/>", ns::BIND2).into());
        let ask = SessionRequest::Bind {
            resource: Some(format!("{tag}/0123456789ab")),
            anonymous: false,
            inline,
        };
        scene.world.request_session(&JULIET.parse().unwrap(), ask)
    };
    scene.world.account(JULIET);
    let phone = login(&mut scene, "one");
    scene.world.enables(phone, true, None);
    scene.world.says(phone, ENABLE);
    scene.join(phone, HALL, "Jul");
    scene.world.leaves(phone);
    let phone = login(&mut scene, "two");
    assert_eq!(scene.say("supper"), 1);
    scene.join(phone, HALL, "Jul");
    assert_eq!(scene.occupants(), [format!("{JULIET}/two/0123456789ab")]);
}

#[test]
fn a_phone_stays_in_a_room_after_a_brief_login_and_leaves_it_after_a_long_one() {
    for resource in ["phone", "other"] {
        let mut scene = Scene::asleep(PRIVATE);
        let jid = format!("{JULIET}/{resource}");
        for end in [World::closes, World::leaves, World::closes] {
            let phone = scene.phone(&jid);
            scene.world.wait(40);
            end(&mut scene.world, phone);
            scene.world.wait(10);
            assert_eq!(scene.say("supper"), 1, "{resource}");
        }
        scene.phone(&jid);
        scene.world.wait(61);
        assert_eq!(
            (scene.occupants().len(), scene.sleeping()),
            (0, 0),
            "{resource}"
        );
    }
}

#[test]
fn each_end_of_the_sleep_leaves_no_occupant_and_no_state() {
    fn order(scene: &mut Scene, order: Order) {
        scene.world.session_input(JULIET, Input::Order(order));
    }
    fn sends(scene: &mut Scene, jid: &str, xml: &str) {
        let client = scene.world.bind(jid);
        scene.world.says(client, xml);
    }
    type End = fn(&mut Scene);
    let ends: [(&str, End); 11] = [
        ("kicked", |scene| {
            scene.administer("<item nick='Jul' role='none'/>")
        }),
        ("banned", |scene| {
            scene.administer(&format!("<item affiliation='outcast' jid='{JULIET}'/>"))
        }),
        ("destroyed", |scene| {
            scene.request(ns::MUC_OWNER, "<destroy/>")
        }),
        ("disabled", |scene| {
            sends(
                scene,
                "juliet@capulet.lit/desk",
                &ENABLE.replace("enable", "disable"),
            )
        }),
        ("left", |scene| {
            sends(
                scene,
                PHONE,
                &format!("<presence to='{HALL}/Jul' type='unavailable'/>"),
            )
        }),
        ("offline", |scene| {
            sends(scene, PHONE, "<presence type='unavailable'/>")
        }),
        ("self-ping", |scene| {
            sends(
                scene,
                PHONE,
                &format!(
                    "<iq to='{HALL}/Jul' type='get' id='p'><ping xmlns='{}'/></iq>",
                    ns::PING
                ),
            );
        }),
        ("revoked", |scene| {
            order(
                scene,
                Order::Revoke(Revocation {
                    device: Some("phone".into()),
                    ..Revocation::default()
                }),
            );
        }),
        ("logged out", |scene| order(scene, Order::EndStreams)),
        ("ended", |scene| {
            order(scene, Order::EndResource("phone".into()))
        }),
        ("removed", |scene| order(scene, Order::Remove)),
    ];
    for ((name, end), is_asleep) in ends.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let mut scene = Scene::asleep(PRIVATE);
        if !is_asleep {
            let phone = scene.phone(PHONE);
            scene.join(phone, HALL, "Jul");
            scene.world.leaves(phone);
        }
        end(&mut scene);
        scene.world.wait(700);
        assert_eq!(
            (scene.occupants().len(), scene.sleeping(), scene.say("Jul")),
            (0, 0, 0),
            "{name} {is_asleep}"
        );
    }
}

#[test]
fn the_sleep_ends_after_14_days_with_a_silent_notification() {
    let mut scene = Scene::asleep(PRIVATE);
    scene.world.wait(14 * DAY - 200);
    scene.check();
    assert_eq!((scene.say("supper"), scene.sleeping()), (1, 1));
    scene.world.wait(200);
    scene.check();
    let pushes = scene.pushes();
    assert!(
        pushes.len() == 1 && !pushes[0].contains("last-message-body"),
        "{pushes:?}"
    );
    assert_eq!((scene.occupants().len(), scene.sleeping()), (0, 0));
}

#[test]
fn the_oldest_of_too_many_sleeping_devices_leaves() {
    let mut scene = Scene::asleep(PRIVATE);
    for number in 0..SLEEPERS_MAX {
        let phone = scene.world.enter(&format!("{JULIET}/{number}"));
        scene.world.says(
            phone,
            &ENABLE.replace("node='n'", &format!("node='{number}'")),
        );
        scene.join(phone, HALL, "Jul");
        scene.world.closes(phone);
    }
    assert!(!scene.occupants().contains(&PHONE.into()));
    assert_eq!(
        [
            scene.occupants().len(),
            scene.sleeping(),
            scene.say("supper")
        ],
        [SLEEPERS_MAX; 3]
    );
}

#[test]
fn a_room_of_another_server_gets_answers_to_pings_and_no_errors() {
    let mut scene = Scene::asleep_at_the_inn();
    let history = format!(
        "<delay xmlns='{}' from='{INN}' stamp='2020-01-01T00:00:00Z'/>",
        ns::DELAY
    );
    assert_eq!(
        [
            scene.inn_says("host", ""),
            scene.inn_says("Jul", ""),
            scene.inn_says("host", &history)
        ],
        [1, 0, 0]
    );
    let desk = scene.world.enter("juliet@capulet.lit/desk");
    let block = format!(
        "<block xmlns='{}'><item jid='{INN}/Tybalt'/></block>",
        ns::BLOCKING
    );
    scene
        .world
        .says(desk, &format!("<iq id='b' type='set'>{block}</iq>"));
    assert_eq!(scene.inn_says("Tybalt", ""), 0);
    assert_eq!(scene.outside(), "");
    let occupant = format!("{INN}/Jul");
    for (from, answer) in [
        (INN, "result"),
        (&occupant, "result"),
        ("mantua.example", "result"),
        ("x@mantua.example", "error"),
    ] {
        let ping = format!("<ping xmlns='{}'/>", ns::PING);
        scene.world.arrives(&format!(
            "<iq from='{from}' to='{PHONE}' type='get' id='p'>{ping}</iq>"
        ));
        assert!(
            scene.outside().contains(&format!("id='p' type='{answer}'")),
            "{from}"
        );
    }
}

#[test]
fn a_phone_leaves_a_blocked_room_and_the_other_occupants_see_that() {
    let mut scene = Scene::asleep_at_the_inn();
    let desk = scene.world.enter("juliet@capulet.lit/desk");
    let block = format!(
        "<block xmlns='{}'><item jid='{INN}'/></block>",
        ns::BLOCKING
    );
    scene
        .world
        .says(desk, &format!("<iq id='b' type='set'>{block}</iq>"));
    scene.check();
    let gone = scene.world.outside.pop().unwrap();
    assert_eq!(
        (gone.kind, scene.sleeping()),
        (Kind::Presence(PresenceType::Unavailable), 0)
    );
    // Prosody repeats the id for all occupants.
    scene.world.hears(scene.romeo);
    let departure = gone
        .with_from(Jid::new(&format!("{INN}/Jul")).unwrap())
        .with(&el("x", ns::MUC_USER));
    scene
        .world
        .arrives_stanza(departure.with_to(scene.world.jid(scene.romeo)));
    assert_eq!(scene.world.hears(scene.romeo).len(), 1);
}

#[test]
fn a_phone_that_has_lost_a_room_by_a_fault_is_woken() {
    use muster_proto::stanza::Condition::{
        NotAcceptable, RemoteServerNotFound, ServiceUnavailable,
    };
    for (condition, is_lost) in [
        (NotAcceptable, true),
        (RemoteServerNotFound, false),
        (ServiceUnavailable, false),
    ] {
        let mut scene = Scene::asleep_at_the_inn();
        scene.check();
        let ping = scene.world.outside.remove(0);
        scene.world.arrives_stanza(ping.error(condition).unwrap());
        assert_eq!(
            (scene.pushes().len(), scene.sleeping()),
            (is_lost.into(), (!is_lost).into()),
            "{condition:?}"
        );
    }
    for (code, pushes) in [(332, 1), (333, 1), (307, 0)] {
        let mut scene = Scene::asleep_at_the_inn();
        scene.inn_tells("type='unavailable'", &format!("<status code='{code}'/>"));
        assert_eq!(
            (scene.pushes().len(), scene.sleeping()),
            (pushes, 0),
            "{code}"
        );
    }
}

#[test]
fn the_rule_of_the_app_for_a_room_replaces_that_of_the_server() {
    for (settings, allow, expected) in [
        (PUBLIC, "always", [1, 1]),
        (PRIVATE, "mentioned", [0, 1]),
        (PRIVATE, "never", [0, 0]),
    ] {
        let mut scene = Scene::new(settings);
        let phone = scene.phone(PHONE);
        let room = format!("<room jid='{HALL}' allow='{allow}' nick='Jul'/>");
        let rules = format!(
            "><groupchat xmlns='tigase:push:filter:groupchat:0'>{room}</groupchat></enable>"
        );
        scene.world.says(phone, &ENABLE.replace("/>", &rules));
        scene.join(phone, HALL, "Jul");
        scene.world.closes(phone);
        assert_eq!([scene.say("Supper"), scene.say("Jul")], expected, "{allow}");
    }
}

#[test]
fn a_sleeping_account_is_idle_and_its_summary_ignores_only_stanzas_without_an_effect() {
    let status = format!("<x xmlns='{}'><status code='104'/></x>", ns::MUC_USER);
    let lost = format!(
        "<error type='cancel'><not-acceptable xmlns='{}'/></error>",
        ns::STANZAS
    );
    let typing = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
    for (settings, is_public) in [(PUBLIC, true), (PRIVATE, false)] {
        let mut scene = Scene::asleep(settings);
        scene.pushes();
        scene.world.wait(2 * DAY);
        let session = scene.world.session(JULIET).unwrap();
        assert!(session.is_idle());
        let summary = summary::of(session).unwrap();
        for (name, sender, attributes, content, is_ignored) in [
            (
                "message",
                "/Romeo",
                "type='groupchat'",
                "<body>July</body>",
                is_public,
            ),
            (
                "message",
                "/Romeo",
                "type='groupchat'",
                "<body>JUL!</body>",
                false,
            ),
            ("message", "/Romeo", "type='groupchat'", typing, true),
            (
                "message",
                ".example/Romeo",
                "type='groupchat'",
                typing,
                false,
            ),
            (
                "message",
                "/Romeo",
                "type='chat'",
                "<body>Hist!</body>",
                false,
            ),
            ("message", "", "type='groupchat'", status.as_str(), false),
            ("presence", "/Romeo", "", "", true),
            ("presence", "/Romeo", "type='unavailable'", "", true),
            ("presence", "/Jul", "type='unavailable'", "", false),
            ("iq", "/Jul", "type='result' id='sleep-ping'", "", true),
            (
                "iq",
                "/Jul",
                "type='error' id='sleep-ping'",
                lost.as_str(),
                false,
            ),
        ] {
            let xml = format!(
                "<{name} from='{HALL}{sender}' to='{PHONE}' {attributes}>{content}</{name}>"
            );
            assert_eq!(
                summary.ignores(&muster_proto::testing::stanza(&xml)),
                is_ignored,
                "{xml}"
            );
        }
        let pings = |days: u64| summary.pings(Timestamp(scene.world.now.0 + days * DAY * 1_000));
        assert_eq!(
            [11, 12].map(|days| pings(days).map(|all| all.len())),
            [Some(1), None]
        );
    }
}

#[test]
fn an_account_does_its_own_check_after_a_lost_room_so_that_the_next_loss_wakes_the_phone() {
    let mut scene = Scene::asleep(PRIVATE);
    let phone = scene.phone(PHONE);
    scene.join(phone, HALL, "Jul");
    scene.join(phone, INN, "Jul");
    scene.inn_tells("", "");
    scene.world.closes(phone);
    let needs_account = |scene: &Scene| {
        summary::of(scene.world.session(JULIET).unwrap())
            .unwrap()
            .pings(Timestamp(1))
            .is_none()
    };
    scene.inn_tells("type='unavailable'", "<status code='332'/>");
    assert!(needs_account(&scene));
    scene.check();
    assert!(!needs_account(&scene));
}

#[test]
fn the_api_writes_under_the_nickname_of_a_sleeping_device() {
    let mut scene = Scene::asleep(PRIVATE);
    let message = Stanza::message(MessageType::Groupchat).with_to(Jid::new(HALL).unwrap());
    let message = message.with(&muster_proto::xml::el("body", ns::CLIENT).text_of("Anon"));
    let mut envelope = session::submission::envelope(&BareJid::new(JULIET).unwrap(), message);
    envelope.trace = muster_proto::stanza::Trace::awaited(1);
    scene.world.session_input(JULIET, Input::Stanza(envelope));
    let heard = scene.world.hears_xml(scene.romeo).concat();
    assert!(heard.contains("/Jul'") && heard.contains("Anon"), "{heard}");
    assert_eq!(scene.pushes(), [""; 0]);
}
