use super::Content as C;
use super::Urgency::{Later, Never, Now};
use super::Wake::{Alert, No, Silent};
use super::*;
use crate::session::{Session, attention};
use crate::testing::{World, options, stanza};
use crate::xml::limits::Limits;
use crate::xml::reader::{Event, Reader};

const JULIET: &str = "juliet@capulet.lit";
const ROMEO: &str = "romeo@montague.lit/orchard";
const ROOM: &str = "hall@rooms.example";
const BODY: &str = "<body>Hist!</body>";
const TYPING: &str = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
const PROPOSE: &str = "<propose xmlns='urn:xmpp:jingle-message:0' id='1'/>";
const DISPLAYED: &str = "<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>";
const EVENT: &str =
    "<event xmlns='http://jabber.org/protocol/pubsub#event'><items node='n'/></event>";

/// Elements that change no class.
const ADDITIONS: &[&str] = &[
    "",
    "<request xmlns='urn:xmpp:receipts'/>",
    "<markable xmlns='urn:xmpp:chat-markers:0'/>",
    "<active xmlns='http://jabber.org/protocol/chatstates'/>",
    "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>",
    "<stanza-id xmlns='urn:xmpp:sid:0' id='1' by='gateway.example'/>",
    "<occupant-id xmlns='urn:xmpp:occupant-id:0' id='1'/>",
    "<thread>1</thread>",
    "<store xmlns='urn:xmpp:hints'/>",
    "<no-copy xmlns='urn:xmpp:hints'/><private xmlns='urn:xmpp:carbons:2'/>",
    "<delay xmlns='urn:xmpp:delay' stamp='2026-01-01T00:00:00Z'/>",
    "<nick xmlns='http://jabber.org/protocol/nick'>R</nick>",
    "<amp xmlns='http://jabber.org/protocol/amp'/><headers xmlns='http://jabber.org/protocol/shim'/>",
    "<x xmlns='http://jabber.org/protocol/muc#user'/>",
];

/// Payloads of messages with their class.
const PAYLOADS: &[(&str, Content)] = &[
    (BODY, C::Text),
    (
        "<body>Hush!</body><replace xmlns='urn:xmpp:message-correct:0' id='1'/>",
        C::Text,
    ),
    ("<subject>Tonight</subject>", C::Other),
    (
        "<encrypted xmlns='eu.siacs.conversations.axolotl'><header/><payload>AA</payload></encrypted>",
        C::Text,
    ),
    (
        "<encrypted xmlns='urn:xmpp:omemo:1'><header/><payload>AA</payload></encrypted>",
        C::Text,
    ),
    (
        "<o:encrypted xmlns:o='urn:xmpp:omemo:2'><o:payload>AA</o:payload></o:encrypted>",
        C::Text,
    ),
    ("<openpgp xmlns='urn:xmpp:openpgp:0'>AA</openpgp>", C::Text),
    ("<x xmlns='jabber:x:encrypted'>AA</x>", C::Text),
    (
        "<secret xmlns='urn:example'/><encryption xmlns='urn:xmpp:eme:0' namespace='urn:example'/>",
        C::Text,
    ),
    (
        "<x xmlns='jabber:x:oob'><url>https://example.org/a</url></x>",
        C::Text,
    ),
    ("<file-sharing xmlns='urn:xmpp:sfs:0'/>", C::Text),
    (
        "<reference xmlns='urn:xmpp:reference:0'><media-sharing xmlns='urn:xmpp:sims:1'/></reference>",
        C::Text,
    ),
    ("<mentions xmlns='urn:xmpp:mmn:0'/>", C::Text),
    (
        "<encrypted xmlns='eu.siacs.conversations.axolotl'><header/></encrypted>",
        C::KeyTransport,
    ),
    (
        "<encrypted xmlns='urn:xmpp:omemo:2'/><encryption xmlns='urn:xmpp:eme:0'/>",
        C::KeyTransport,
    ),
    (PROPOSE, C::Call),
    (
        "<invite xmlns='urn:xmpp:call-invites:0'/><body>Call me</body>",
        C::Call,
    ),
    (
        "<retract xmlns='urn:xmpp:jingle-message:0' id='1'/>",
        C::CallUpdate,
    ),
    (
        "<accept xmlns='urn:xmpp:jingle-message:0' id='1'/>",
        C::CallUpdate,
    ),
    (
        "<reject xmlns='urn:xmpp:jingle-message:0' id='1'/>",
        C::CallUpdate,
    ),
    (
        "<proceed xmlns='urn:xmpp:jingle-message:0' id='1'/>",
        C::CallUpdate,
    ),
    (
        "<finish xmlns='urn:xmpp:jingle-message:1' id='1'/>",
        C::CallUpdate,
    ),
    ("<propose xmlns='tigase:meet:0' id='1'/>", C::Call),
    (
        "<retract xmlns='urn:xmpp:call-invites:0' id='1'/>",
        C::CallUpdate,
    ),
    (
        "<x xmlns='jabber:x:conference' jid='hall@rooms.example'/>",
        C::Invitation,
    ),
    (
        "<x xmlns='http://jabber.org/protocol/muc#user'><invite from='a@b'/></x>",
        C::Invitation,
    ),
    (
        "<reactions xmlns='urn:xmpp:reactions:0' id='1'/>",
        C::Amendment,
    ),
    (
        "<retract xmlns='urn:xmpp:message-retract:1' id='1'/><body>Retracted</body>",
        C::Amendment,
    ),
    (
        "<apply-to xmlns='urn:xmpp:fasten:0'><retract xmlns='urn:xmpp:message-retract:0'/></apply-to>",
        C::Amendment,
    ),
    ("<received xmlns='urn:xmpp:receipts' id='1'/>", C::Receipt),
    (DISPLAYED, C::Receipt),
    (TYPING, C::Typing),
    (
        "<body/><paused xmlns='http://jabber.org/protocol/chatstates'/>",
        C::Typing,
    ),
    (
        "<paused xmlns='http://jabber.org/protocol/chatstates'/><body xml:lang='en'></body>",
        C::Typing,
    ),
    (
        "<paused xmlns='http://jabber.org/protocol/chatstates'/><encryption xmlns='urn:xmpp:eme:0'/>",
        C::Typing,
    ),
    (
        "<body/><gone xmlns='http://jabber.org/protocol/chatstates'/><encryption xmlns='urn:xmpp:eme:0'/>",
        C::Typing,
    ),
    (
        "<body/><received xmlns='urn:xmpp:receipts' id='1'/><encryption xmlns='urn:xmpp:eme:0'/>",
        C::Receipt,
    ),
    (
        "<body/><encrypted xmlns='urn:xmpp:omemo:2'><header/></encrypted>",
        C::KeyTransport,
    ),
    (
        "<body/><encrypted xmlns='urn:xmpp:omemo:2'><payload>AA</payload></encrypted>",
        C::Text,
    ),
    ("<body/><body xml:lang='it'>Zitto!</body>", C::Text),
    ("<body><![CDATA[Hist!]]></body>", C::Text),
    (EVENT, C::Event),
    (
        "<move xmlns='urn:example:chess'><payload/></move>",
        C::Other,
    ),
];

fn message(from: &str, kind: &str, children: &str) -> String {
    format!(
        "<message xmlns='jabber:client' from='{from}' to='{JULIET}' type='{kind}'>{children}</message>"
    )
}

fn from_stream(xml: &str) -> Stanza {
    let text = format!(
        "<stream:stream xmlns='jabber:client' xmlns:stream='{}'>{xml}",
        ns::STREAM
    );
    let mut reader = Reader::new(&Limits::DEFAULT);
    let mut bytes = text.as_bytes();
    loop {
        if let Event::Stanza(stanza) = reader.read(&mut bytes).unwrap().unwrap() {
            return stanza;
        }
    }
}

/// Juliet has two clients in a room, each with its own nickname.
fn juliet() -> Session {
    let mut world = World::new(options());
    for (resource, nick) in [("phone", "Juliet"), ("desk", "Jules")] {
        let client = world.enter(&format!("{JULIET}/{resource}"));
        world.says(
            client,
            &format!(
                "<presence to='{ROOM}/{nick}'><x xmlns='{}'/></presence>",
                ns::MUC
            ),
        );
    }
    world.session(JULIET).unwrap().clone()
}

#[test]
fn the_payload_alone_decides_the_class_and_its_treatment() {
    let juliet = juliet();
    for (payload, content) in PAYLOADS {
        let expected = match content {
            C::Text | C::Call | C::Invitation => (Alert, Now, true, true),
            C::CallUpdate | C::Amendment => (Silent, Now, true, true),
            C::Typing => (No, Never, false, false),
            _ => (No, Now, true, true),
        };
        for addition in ADDITIONS {
            let xml = message(ROMEO, "chat", &format!("{addition}{payload}{addition}"));
            // The reader of streams and the reader of stored stanzas collect the same facts.
            for message in [from_stream(&xml), Stanza::parse(xml.as_bytes()).unwrap()] {
                let class = classify(&message);
                assert_eq!(class.content, *content, "{xml}");
                let stores = (class.is_for_account_archive(), class.is_for_offline_store());
                assert_eq!(
                    (
                        attention::wake(class, &juliet),
                        attention::urgency(class, &juliet),
                        stores.0,
                        stores.1
                    ),
                    expected,
                    "{xml}"
                );
            }
        }
    }
}

#[test]
#[allow(
    clippy::too_many_lines,
    reason = "a table of stanzas and their expected classes"
)]
fn the_sender_and_the_type_decide_whether_a_phone_wakes() {
    let romeo = &format!("{ROOM}/Romeo");
    let own = &format!("{ROOM}/Juliet");
    let desk = &format!("{JULIET}/desk");
    let carbon = |by: &str, side: &str, from: &str, children: &str| {
        let forwarded = format!(
            "<forwarded xmlns='{}'>{}</forwarded>",
            ns::FORWARD,
            message(from, "chat", children)
        );
        message(
            by,
            "chat",
            &format!("<{side} xmlns='{}'>{forwarded}</{side}>", ns::CARBONS),
        )
    };
    let delayed = |by: &str| {
        format!(
            "{BODY}<delay xmlns='{}' from='{by}' stamp='2026-01-01T00:00:00Z'/>",
            ns::DELAY
        )
    };
    let x = |children: &str| format!("<x xmlns='{}'>{children}</x>", ns::MUC_USER);
    let jingle = |action: &str| {
        format!(
            "<iq from='{ROMEO}' type='set' id='1'><jingle xmlns='{}' action='{action}'/></iq>",
            ns::JINGLE
        )
    };
    let table = [
        (message(desk, "chat", BODY), No, Now),
        (message(ROMEO, "normal", BODY), Alert, Now),
        (message(ROMEO, "headline", BODY), No, Now),
        (message(ROMEO, "error", BODY), No, Now),
        (message(ROMEO, "error", TYPING), No, Now),
        (message(ROMEO, "headline", EVENT), No, Later),
        (message(JULIET, "headline", EVENT), No, Now),
        (message(romeo, "groupchat", BODY), Alert, Now),
        (message(own, "groupchat", BODY), No, Now),
        (
            message(&format!("{ROOM}/Jules"), "groupchat", BODY),
            No,
            Now,
        ),
        (message(romeo, "groupchat", &delayed(ROOM)), No, Now),
        (message(romeo, "groupchat", &delayed(ROMEO)), Alert, Now),
        (
            message(romeo, "groupchat", "<subject>Tonight</subject>"),
            No,
            Now,
        ),
        (message(romeo, "groupchat", DISPLAYED), No, Later),
        (message(own, "groupchat", DISPLAYED), No, Now),
        (
            message(romeo, "chat", &format!("{BODY}{}", x(""))),
            Alert,
            Now,
        ),
        (message(own, "chat", &format!("{BODY}{}", x(""))), No, Now),
        (
            message(JULIET, "normal", &format!("<result xmlns='{}'/>", ns::MAM)),
            No,
            Now,
        ),
        (carbon(JULIET, "received", ROMEO, BODY), Alert, Now),
        (carbon(JULIET, "received", ROMEO, PROPOSE), Alert, Now),
        (
            carbon(JULIET, "sent", desk, &format!("{BODY}{TYPING}")),
            No,
            Now,
        ),
        (
            carbon(
                JULIET,
                "sent",
                desk,
                "<proceed xmlns='urn:xmpp:jingle-message:0'/>",
            ),
            No,
            Now,
        ),
        (carbon(ROMEO, "received", ROMEO, BODY), No, Now),
        (jingle("session-initiate"), Alert, Now),
        (jingle("session-terminate"), Silent, Now),
        (jingle("transport-info"), No, Now),
        (
            "<presence from='romeo@montague.lit' type='subscribe'/>".to_owned(),
            Alert,
            Now,
        ),
        (
            "<presence from='romeo@montague.lit' type='subscribed'/>".to_owned(),
            No,
            Now,
        ),
        (format!("<presence from='{ROMEO}'/>"), No, Later),
        (
            format!(
                "<presence from='{romeo}'><status>110</status>{}</presence>",
                x("")
            ),
            No,
            Later,
        ),
        (
            format!(
                "<presence from='{own}' type='unavailable'>{}</presence>",
                x("<status code='110'/>")
            ),
            No,
            Now,
        ),
    ];
    let juliet = juliet();
    for (xml, wake, urgency) in table {
        let stanza = stanza(&xml);
        assert_eq!(
            (
                attention::wake(classify(&stanza), &juliet),
                attention::urgency(classify(&stanza), &juliet)
            ),
            (wake, urgency),
            "{xml}"
        );
    }
}

#[test]
fn the_type_and_the_hints_decide_where_a_message_is_stored() {
    let hint = |payload: &str, name: &str| format!("{payload}<{name} xmlns='{}'/>", ns::HINTS);
    let notice = format!("<x xmlns='{}'><status code='104'/></x>", ns::MUC_USER);
    // The archive of the account, and the offline store.
    for (kind, children, expected) in [
        ("normal", BODY, (true, true)),
        ("chat", &hint(BODY, "no-permanent-store"), (false, true)),
        ("chat", &hint(BODY, "no-store"), (false, false)),
        (
            "chat",
            "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>",
            (false, false),
        ),
        ("chat", &hint("", "store"), (true, true)),
        ("normal", &notice, (false, true)),
        ("headline", BODY, (false, false)),
        ("groupchat", BODY, (false, false)),
        ("error", BODY, (false, false)),
    ] {
        let message = stanza(&message(ROMEO, kind, children));
        let class = classify(&message);
        assert_eq!(
            (class.is_for_account_archive(), class.is_for_offline_store()),
            expected,
            "{kind} {children}"
        );
    }
    for (children, is_archived) in [
        (BODY, true),
        ("<subject/>", true),
        ("<reactions xmlns='urn:xmpp:reactions:0' id='1'/>", true),
        (&hint(DISPLAYED, "store"), true),
        (DISPLAYED, false),
        (&hint(BODY, "no-permanent-store"), false),
        (
            &format!("{TYPING}<origin-id xmlns='urn:xmpp:sid:0' id='1'/>"),
            false,
        ),
    ] {
        let message = stanza(&message(ROMEO, "groupchat", children));
        assert_eq!(
            classify(&message).is_for_room_archive(),
            is_archived,
            "{children}"
        );
    }
}
