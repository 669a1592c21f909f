//! Outsiders learn nothing of a room's content, and occupants of an anonymous room learn
//! no real addresses.

use super::registering::register;
use super::*;

const OUTSIDER: &str = "macbeth@glamis.lit/castle";
const PERSISTENT: (&str, &str) = ("muc#roomconfig_persistentroom", "1");
const MEMBERS_ONLY: (&str, &str) = ("muc#roomconfig_membersonly", "1");
const PASSWORD: (&str, &str) = ("muc#roomconfig_roomsecret", "word");

/// Every kind of stanza that a room answers, for the room and for the nickname `third`.
fn requests() -> Vec<String> {
    let query = |ns: &str, inner: &str| format!("<query xmlns='{ns}'>{inner}</query>");
    let mut payloads = vec![
        register("third"),
        format!("<query xmlns='{}' node='x-roomuser-item'/>", ns::DISCO_INFO),
        format!(
            "<query xmlns='{}' node='{}'/>",
            ns::DISCO_ITEMS,
            ns::COMMANDS
        ),
        format!(
            "<command xmlns='{}' node='urn:xmpp:hats:commands:list-assigned'/>",
            ns::COMMANDS
        ),
        format!(
            "<moderate xmlns='{}' id='1'><retract xmlns='{}'/></moderate>",
            ns::MODERATE,
            ns::RETRACT
        ),
    ];
    payloads.extend(
        [
            ns::DISCO_INFO,
            ns::DISCO_ITEMS,
            ns::MUC_OWNER,
            ns::REGISTER,
            ns::MAM,
        ]
        .map(|ns| query(ns, "")),
    );
    let others = [
        ("metadata", ns::MAM),
        ("ping", ns::PING),
        ("vCard", ns::VCARD),
        ("watch", ns::RAI),
        ("apply-to", ns::FASTEN),
        ("room", ns::INSPECTION),
    ];
    payloads.extend(others.map(|(name, ns)| format!("<{name} xmlns='{ns}'/>")));
    let items = [
        "role='participant' nick='third'",
        "affiliation='member' nick='third'",
        "affiliation='member' jid='a@b.lit' nick='third'",
    ];
    payloads.extend(items.map(|item| query(ns::MUC_ADMIN, &format!("<item {item}/>"))));
    let mut all = vec![
        join("third"),
        invite(HAG),
        decline(HAG),
        decline("{room}/third"),
    ];
    for to in ["{room}", "{room}/third"] {
        for kind in ["get", "set"] {
            all.extend(
                payloads
                    .iter()
                    .map(|payload| format!("<iq to='{to}' id='q' type='{kind}'>{payload}</iq>")),
            );
        }
        all.extend(
            ["chat", "groupchat"]
                .map(|kind| format!("<message to='{to}' type='{kind}'><body>a</body></message>")),
        );
        all.extend(
            ["", "type='probe'", "type='unavailable'"]
                .map(|kind| format!("<presence to='{to}' {kind}/>")),
        );
    }
    all
}

#[test]
fn answers_to_outsiders_do_not_depend_on_the_content() {
    let closed = [
        (MEMBERS_ONLY, "affiliation='none' jid='macbeth@glamis.lit'"),
        (PASSWORD, "affiliation='none' jid='macbeth@glamis.lit'"),
        (PASSWORD, "affiliation='member' jid='macbeth@glamis.lit'"),
        (PERSISTENT, "affiliation='outcast' jid='macbeth@glamis.lit'"),
        (PERSISTENT, "affiliation='outcast' jid='glamis.lit'"),
    ];
    for (setting, item) in closed {
        let config = [
            PERSISTENT,
            ("muc#roomconfig_whois", "anyone"),
            ("muc#roomconfig_forwardmentions", "1"),
        ];
        let mut empty = Scene::open(&config);
        let mut used = Scene::open(&config);
        used.sets(
            CRONE,
            "<item affiliation='member' jid='hag66@shakespeare.lit' nick='third'/>",
        );
        used.enter(HAG, "third");
        for scene in [&mut empty, &mut used] {
            assert_eq!(scene.configures(CRONE, &[setting]), "result q");
            assert_eq!(scene.sets(CRONE, &format!("<item {item}/>")), "result q");
        }
        let mention = format!(
            "<reference xmlns='{}' type='mention' uri='xmpp:macbeth@glamis.lit'/>",
            ns::REFERENCE
        );
        used.says(
            CRONE,
            "<message to='{room}' type='groupchat'><subject>Spells</subject></message>",
        );
        used.says(
            HAG,
            &format!(
                "<message to='{{room}}' type='groupchat'><body>Hail</body>{mention}</message>"
            ),
        );
        assert_eq!(used.received("macbeth@glamis.lit"), "");
        for request in requests() {
            let stanza = crate::testing::stanza(&request.replace("{room}", ROOM))
                .with_from(jid::Jid::new(OUTSIDER).unwrap());
            let [expected, got] = [&mut empty, &mut used].map(|scene| {
                scene.world.arrives_stanza(stanza.clone());
                std::mem::take(&mut scene.world.outside)
            });
            assert_eq!(got, expected, "{item}: {request}");
            assert!(
                got.iter().all(|answer| answer.to == stanza.from),
                "{item}: {request}"
            );
        }
    }
}

#[test]
fn a_hidden_room_does_not_describe_itself_to_outsiders() {
    let mut scene = Scene::open(&[
        PERSISTENT,
        MEMBERS_ONLY,
        ("muc#roomconfig_publicroom", "0"),
        ("muc#roomconfig_roomname", "Plot"),
        ("muc#roomconfig_roomdesc", "Plot"),
    ]);
    scene.asks(
        CRONE,
        "set",
        "<vCard xmlns='vcard-temp'><FN>Plot</FN></vCard>",
    );
    for request in [
        &format!("<query xmlns='{}'/>", ns::DISCO_INFO),
        "<vCard xmlns='vcard-temp'/>",
    ] {
        assert!(scene.asks(CRONE, "get", request).contains("Plot"));
        assert!(!scene.asks(OUTSIDER, "get", request).contains("Plot"));
    }
}

#[test]
fn relayed_stanzas_do_not_name_an_anonymous_occupant() {
    let mut scene = Scene::open(&[PERSISTENT, ("muc#roomconfig_changesubject", "1")]);
    scene.enter(HAG, "third");
    let stamps = format!(
        "<delay xmlns='{}' from='{OUTSIDER}'/><stanza-id xmlns='{}' by='macbeth@glamis.lit' id='1'/>",
        ns::DELAY,
        ns::SID
    );
    let items = format!(
        "<query xmlns='{}'><item jid='{OUTSIDER}'/></query>",
        ns::DISCO_ITEMS
    );
    let gone = format!(
        "<gone xmlns='{0}'>xmpp:{OUTSIDER}</gone><text xmlns='{0}'>glamis.lit</text>",
        ns::STANZAS
    );
    let photo = "<PHOTO><BINVAL>AAAA</BINVAL><EXTVAL>https://glamis.lit/</EXTVAL></PHOTO>";
    let vcard = format!(
        "<vCard xmlns='vcard-temp'><FN>macbeth</FN><JABBERID>{OUTSIDER}</JABBERID>{photo}</vCard>"
    );
    let iq = |kind: &str, inner: &str| {
        format!("<iq to='{{room}}/third' id='1' type='{kind}'>{inner}</iq>")
    };
    let message = |to: &str, kind: &str, name: &str| {
        format!("<message to='{to}' type='{kind}'><{name}>Hail</{name}>{stamps}</message>")
    };
    let jingle =
        |party: &str| format!("<jingle xmlns='urn:xmpp:jingle:1' sid='1' {party}='{OUTSIDER}'/>");
    let relayed = [
        (
            OUTSIDER,
            format!(
                "<presence to='{{room}}/king'><x xmlns='{}'/>{stamps}</presence>",
                ns::MUC
            ),
            "king",
        ),
        (
            OUTSIDER,
            format!("<presence to='{{room}}/thane'>{stamps}</presence>"),
            "thane",
        ),
        (OUTSIDER, message(ROOM, "groupchat", "body"), "Hail"),
        (OUTSIDER, message(ROOM, "groupchat", "subject"), "Hail"),
        (OUTSIDER, message("{room}/third", "chat", "body"), "Hail"),
        (OUTSIDER, iq("set", &items), "item"),
        (OUTSIDER, iq("set", &jingle("initiator")), "initiator"),
        (OUTSIDER, iq("set", &jingle("responder")), "responder"),
        (OUTSIDER, iq("result", &items), "item"),
        (OUTSIDER, iq("result", &vcard), "AAAA"),
        (
            OUTSIDER,
            iq(
                "error",
                &format!("{items}<error type='cancel' by='glamis.lit'>{gone}</error>"),
            ),
            "gone",
        ),
        (OUTSIDER, invite(HAG), "thane"),
        (
            OUTSIDER,
            invite(HAG).replace("</invite>", &format!("{stamps}</invite>")),
            "delay",
        ),
        (OUTSIDER, iq("set", &jingle("to")), "jingle"),
        (
            OUTSIDER,
            iq(
                "result",
                &format!("<vcard xmlns='{}'><fn>macbeth</fn></vcard>", ns::VCARD4),
            ),
            "vcard",
        ),
        (
            OUTSIDER,
            format!(
                "<iq to='{ROOM}' id='1' type='set'>{}</iq>",
                register("thane")
            ),
            "member",
        ),
        (HAG, join("third"), "Hail"),
        (
            HAG,
            format!(
                "<iq to='{ROOM}' id='1' type='set'><query xmlns='{}'/></iq>",
                ns::MAM
            ),
            "Hail",
        ),
        (
            OUTSIDER,
            format!("<presence to='{{room}}/thane' type='unavailable'>{stamps}</presence>"),
            "thane",
        ),
    ];
    for (sender, stanza, kept) in relayed {
        scene.says(sender, &stanza);
        let got = scene.received(HAG);
        assert!(
            got.contains(kept) && !got.contains("macbeth") && !got.contains("glamis"),
            "{stanza}: {got}"
        );
    }
}

#[test]
fn hashes_of_addresses_need_the_secret_of_the_room() {
    let hashes = |secret: u8| {
        let mut scene = Scene::default();
        scene.world.options.sasl_secret = [secret; 32].into();
        scene.says(
            CRONE,
            &format!(
                "<presence to='{ROOM}/first'><x xmlns='{}'><mav xmlns='{}'/></x></presence>",
                ns::MUC,
                ns::MUC_AFFILIATIONS
            ),
        );
        let version = scene.received(CRONE).split("until='").nth(1).unwrap()[..16].to_owned();
        scene.configures(CRONE, &[]);
        scene.enter(HAG, "third");
        scene.enter("crone1@shakespeare.lit/phone", "first");
        scene.sets(CRONE, "<item affiliation='none' jid='macbeth@glamis.lit'/>");
        assert_eq!(scene.received(HAG), "", "participants do not see the lists");
        scene.says(
            CRONE,
            "<iq to='{room}/third' id='1' type='get'><ping xmlns='urn:xmpp:ping'/></iq>",
        );
        (version, scene.hears_one(HAG).attr("id").unwrap().to_owned())
    };
    let one = hashes(1);
    let other = hashes(2);
    assert!(one.0 != other.0 && one.1 != other.1, "{one:?}");
}

#[test]
fn a_password_alone_locks_the_room() {
    let mut scene = Scene::open(&[PASSWORD]);
    scene.says(HAG, &join("third"));
    assert_eq!(scene.hears(HAG), ["presence error not-authorized"]);
    scene.configures(
        CRONE,
        &[PASSWORD, ("muc#roomconfig_passwordprotectedroom", "0")],
    );
    scene.enter(HAG, "third");
}

#[test]
fn self_registration_does_not_survive_a_lockdown() {
    let members = format!(
        "<query xmlns='{}'><item affiliation='member'/></query>",
        ns::MUC_ADMIN
    );
    for setting in [
        MEMBERS_ONLY,
        PASSWORD,
        ("muc#roomconfig_moderatedroom", "1"),
    ] {
        let mut scene = Scene::open(&[PERSISTENT]);
        // The empty room is loaded from the store for each request.
        scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
        for (who, nick) in [(OUTSIDER, "thane"), (OUTSIDER, "king"), (HAG, "third")] {
            assert_eq!(scene.asks(who, "set", &register(nick)), "result q");
        }
        scene.sets(
            CRONE,
            "<item affiliation='member' jid='hag66@shakespeare.lit'/>",
        );
        scene.enter(OUTSIDER, "king");
        scene.configures(CRONE, &[setting]);
        assert_eq!(
            scene.received(OUTSIDER).contains("unavailable"),
            setting == MEMBERS_ONLY
        );
        let list = scene.asks(CRONE, "get", &members);
        assert!(
            list.contains("hag66") && !list.contains("macbeth"),
            "{list}"
        );
    }
    let mut scene = Scene::open(&[]);
    scene.asks(OUTSIDER, "set", &register("king"));
    scene.sets(CRONE, "<item affiliation='outcast' jid='glamis.lit'/>");
    scene.says(OUTSIDER, &join("king"));
    assert_eq!(scene.hears(OUTSIDER), ["presence error forbidden"]);
}

#[test]
fn old_time_stamps_name_nobody_after_a_room_becomes_anonymous() {
    let mut scene = Scene::open(&[PERSISTENT, ("muc#roomconfig_whois", "anyone")]);
    for text in ["<body>Hail</body>", "<subject>Spells</subject>"] {
        let stamp = format!("<delay xmlns='{}' from='{CRONE}'/>", ns::DELAY);
        scene.says(
            CRONE,
            &format!("<message to='{ROOM}' type='groupchat'>{text}{stamp}</message>"),
        );
    }
    scene.configures(CRONE, &[("muc#roomconfig_whois", "moderators")]);
    scene.says(HAG, &join("third"));
    scene.asks(HAG, "set", &format!("<query xmlns='{}'/>", ns::MAM));
    let got = scene.received(HAG);
    assert!(
        got.contains("Hail") && got.contains("Spells") && !got.contains("crone1"),
        "{got}"
    );
}

#[test]
fn guesses_of_the_password_are_limited() {
    let tries = |scene: &mut Scene, who: &str, password: &str| {
        let x = format!("<x xmlns='{}'><password>{password}</password></x>", ns::MUC);
        scene.says(who, &format!("<presence to='{ROOM}/third'>{x}</presence>"));
        scene.hears(who).remove(0)
    };
    let wrong = "presence error not-authorized";
    let limited = "presence error resource-constraint";
    // The room is empty, and would leave the memory after each attempt.
    let mut scene = Scene::open(&[PERSISTENT, PASSWORD]);
    scene.says(CRONE, "<presence to='{room}/first' type='unavailable'/>");
    assert_eq!(
        [(); 6].map(|()| tries(&mut scene, HAG, "guess")),
        [wrong, wrong, wrong, wrong, wrong, limited]
    );
    assert_eq!(
        tries(&mut scene, HAG, "word"),
        limited,
        "the answer does not reveal the password"
    );
    let invented = (0..100).filter(|number| {
        tries(
            &mut scene,
            &format!("u{number}@s{number}.evil.lit/r"),
            "guess",
        ) == wrong
    });
    assert_eq!(invented.count(), 20, "one server has one limit");
    assert!(
        tries(&mut scene, OUTSIDER, "word").starts_with("+third"),
        "other users enter"
    );
    scene.says(OUTSIDER, "<presence to='{room}/third' type='unavailable'/>");
    scene.world.wait(61);
    assert!(scene.world.room(ROOM).is_none());
    assert!(tries(&mut scene, HAG, "word").starts_with("+third"));
}
