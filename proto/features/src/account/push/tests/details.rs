//! The content that trusted app servers, templates and programs get.

use std::sync::Arc;

use muster_proto::events::{self, EVENTS, EventKind, Events, QUEUES, Receiver};
use muster_proto::form::Form;
use muster_proto::push::{Provider, PushFailure};
use serde_json::{Value, json};

use super::direct::APNS;
use super::*;

const GATEWAY: &str = "push.example";
const ROMEO: &str = "romeo@montague.lit";
const HALL: &str = "hall@conference.capulet.lit";
const PAYLOAD: &str = "<data xmlns='urn:example:app' photo='p.png'><first>Romeo</first></data>";
const OMEMO: &str = "<encrypted xmlns='urn:xmpp:omemo:2'><payload>a</payload></encrypted>";

fn chat_with(children: &str) -> String {
    CHAT.replace("</message>", &format!("{children}</message>"))
}

fn retraction(to: &str, kind: &str, id: &str) -> String {
    let retract = format!("<retract xmlns='{}' id='{id}'/>", ns::RETRACT);
    format!("<message to='{to}' type='{kind}'>{retract}</message>")
}

impl Verona {
    /// The program `with` has asked for content, and `without` has not. The phone is active, and
    /// has registered with [`GATEWAY`].
    fn with_gateway(trusted: &[&str]) -> Self {
        let mut features = crate::all();
        features.push(Box::new(Events));
        let mut options = crate::testing::options();
        options.inbox = true;
        let receiver = |(name, has_push_content): (&str, bool)| Receiver {
            name: name.into(),
            kinds: vec![EventKind::PushNeeded],
            addresses: vec![JULIET.into()],
            has_push_content,
            ..Receiver::default()
        };
        options.receivers = [("with", true), ("without", false)].map(receiver).into();

        let mut verona = Self::with(World::with_features(options, features), true);
        verona.trusts(trusted);
        let enable = format!("<enable xmlns='{}' jid='{GATEWAY}' node='n'/>", ns::PUSH);
        let enable = format!("<iq id='e' type='set'>{enable}</iq>");
        verona.world.says(verona.phone, &enable);
        verona
    }

    fn trusts(&mut self, gateways: &[&str]) {
        self.world.options.domains.update("capulet.lit", |it| {
            it.trusted_gateways = gateways.iter().map(ToString::to_string).collect();
        });
    }

    /// The phone is inactive, and has a registration with a template.
    fn with_template(has_content: bool) -> Self {
        let verona = Self::direct(has_content, APNS);
        let settings = Arc::new(Provider {
            template: "{}".into(),
            ..Provider::clone(&verona.apns_settings())
        });
        let domains = &verona.world.options.domains;
        domains.update("capulet.lit", |it| it.push = [settings.clone()].into());
        verona
    }

    /// The sender and the text in the only new notification of the gateway, which does not answer.
    #[track_caller]
    fn summary(&mut self) -> Value {
        let requests = self.world.outside.extract_if(.., |it| it.is_request());
        let [iq] = <[Stanza; 1]>::try_from(Vec::from_iter(requests)).unwrap();

        let pubsub = iq.child("pubsub", ns::PUBSUB).unwrap();
        let notification = (0..3).fold(&pubsub, |parent, _| parent.children().next().unwrap());
        let form = Form::inside(notification).unwrap().unwrap();
        json!(["last-message-sender", "last-message-body"].map(|name| form.value(name)))
    }

    fn events_of(&self, receiver: &str) -> Vec<Value> {
        let queue = |number| EVENTS.all(events::queue(receiver, number));
        let fields = (0..QUEUES).flat_map(|number| self.world.store.select(queue(number)));
        let events = fields.map(|(_, json)| serde_json::from_slice(&json).unwrap());
        events.collect()
    }

    /// Romeo opens a private and anonymous room. Juliet is a member, and offline.
    fn opens_hall(&mut self) {
        self.world.closes(self.phone);
        let join = format!("<x xmlns='{}'/>", ns::MUC);
        self.sends(&format!("<presence to='{HALL}/Masked'>{join}</presence>"));

        let fields = [
            ("membersonly", "1"),
            ("persistentroom", "1"),
            ("forwardmentions", "1"),
            ("whois", "moderators"),
        ]
        .map(|(name, it)| {
            format!("<field var='muc#roomconfig_{name}'><value>{it}</value></field>")
        });
        let form = format!(
            "<x xmlns='{}' type='submit'>{}<field var='allow_subscription'><value>1</value></field></x>",
            ns::DATA,
            fields.concat()
        );
        let member = format!("<item affiliation='member' jid='{JULIET}'/>");
        for (namespace, child) in [(ns::MUC_OWNER, form), (ns::MUC_ADMIN, member)] {
            let query = format!("<query xmlns='{namespace}'>{child}</query>");
            self.sends(&format!("<iq id='c' type='set' to='{HALL}'>{query}</iq>"));
        }
        accept(&mut self.world);
        self.world.hears(self.romeo);
    }

    /// Romeo writes to the room. Returns the id of the message in the room's archive.
    fn posts(&mut self, children: &str) -> String {
        let message = chat_with(children).replace(JULIET, HALL);
        self.sends(&message.replace("'chat'", "'groupchat'"));
        let heard = self.world.hears(self.romeo);
        let id = heard.iter().find_map(|it| it.child("stanza-id", ns::SID));
        id.unwrap().attr("id").unwrap().to_owned()
    }

    /// The id in Juliet's archive of the last message that her phone has got.
    fn archive_id(&mut self) -> String {
        let heard = self.world.hears(self.phone);
        let id = heard
            .iter()
            .rev()
            .find_map(|it| it.child("stanza-id", ns::SID));
        id.unwrap().attr("id").unwrap().to_owned()
    }
}

#[test]
fn only_a_trusted_gateway_gets_the_sender_and_the_text() {
    let usual = json!([null, "New message"]);
    let long = "é".repeat(3_000);
    for (trusted, xml, expected) in [
        (&[][..], CHAT.to_owned(), usual.clone()),
        (&["example", "a.push.example"], CHAT.into(), usual.clone()),
        (&[GATEWAY], CHAT.into(), json!([ROMEO, "Hist!"])),
        (&[GATEWAY], chat_with(OMEMO), json!([ROMEO, "(encrypted)"])),
        (
            &[GATEWAY],
            CHAT.replace("Hist!", &long),
            json!([ROMEO, long[..4_096]]),
        ),
        (&[GATEWAY], CALL.into(), usual.clone()),
    ] {
        let mut verona = Verona::with_gateway(trusted);
        verona.world.options.domains.update("montague.lit", |it| {
            it.trusted_gateways = vec![GATEWAY.into()];
        });
        verona.becomes_inactive();
        verona.sends(&xml);
        assert_eq!(verona.summary(), expected, "{trusted:?} {xml:.99}");
    }
}

#[test]
fn a_repeated_notification_loses_its_text_with_the_trust_or_the_message() {
    let ends: [fn(&mut Verona); 3] = [
        |verona| verona.trusts(&[]),
        |verona| verona.sends(&retraction(JULIET, "chat", "m")),
        |verona| {
            let erase = format!("<erase xmlns='{}'/>", ns::INSPECTION);
            let iq = format!("<iq from='capulet.lit/api' to='{JULIET}' type='set' id='e'>");
            verona.world.arrives(&format!("{iq}{erase}</iq>"));
        },
    ];
    for end in ends {
        let mut verona = Verona::with_gateway(&[GATEWAY]);
        verona.becomes_inactive();
        verona.sends(CHAT);
        assert_eq!(verona.summary(), json!([ROMEO, "Hist!"]));

        end(&mut verona);
        verona.world.outside.clear();
        verona.world.wait(121);
        assert_eq!(verona.summary(), json!([null, "New message"]));
    }
}

#[test]
fn only_a_program_that_has_asked_gets_the_stanza() {
    for is_asleep in [true, false] {
        let mut verona = Verona::with_gateway(&[]);
        if is_asleep {
            verona.becomes_inactive();
        }
        verona.sends(&chat_with(PAYLOAD));
        let archive_id = verona.archive_id();
        verona.world.wait(6);

        let [mut with, without] = ["with", "without"].map(|name| {
            let [mut event] = <[Value; 1]>::try_from(verona.events_of(name)).unwrap();
            event["event_id"].take();
            event
        });
        let added = ["xml", "body", "archive_id", "type", "content"]
            .map(|name| with.as_object_mut().unwrap().remove(name).unwrap());
        assert!(added[0].as_str().unwrap().contains("p.png"), "{added:?}");
        assert_eq!(added[1..], ["Hist!", archive_id.as_str(), "chat", "text"]);
        assert_eq!(with, without);
    }
}

#[test]
fn an_unconfirmed_message_that_was_retracted_has_no_text() {
    let mut verona = Verona::with_gateway(&[GATEWAY]);
    verona.sends(&chat_with("<no-store xmlns='urn:xmpp:hints'/>"));
    verona.sends(&retraction(JULIET, "chat", "m"));
    verona.world.wait(6);

    assert_eq!(verona.summary(), json!([null, "New message"]));
    let events = verona.events_of("with");
    assert_eq!(events[0]["id"], "m");
    assert!(!json!(events).to_string().contains("Hist!"), "{events:?}");
}

#[test]
fn an_absent_member_gets_the_message_of_the_room_without_the_real_address() {
    let mention = format!(
        "<reference xmlns='{}' type='mention' uri='xmpp:{JULIET}'/>",
        ns::REFERENCE
    );
    for children in [PAYLOAD.to_owned(), format!("{PAYLOAD}{mention}")] {
        let mut verona = Verona::with_gateway(&[GATEWAY]);
        verona.opens_hall();
        let archive_id = verona.posts(&children);

        let author = format!("{HALL}/Masked");
        assert_eq!(verona.summary(), json!([author, "Hist!"]));
        let event = verona.events_of("with").pop().unwrap();
        assert_eq!(
            json!([event["archive_id"], event["body"], event["type"]]),
            json!([archive_id, "Hist!", "groupchat"])
        );
        let text = event.to_string();
        assert!(text.contains("p.png") && text.contains(&author), "{text}");
        assert!(
            !text.contains(ROMEO) && !text.contains(ns::INTERNAL),
            "{text}"
        );
    }
}

#[test]
fn a_subscriber_gets_the_inner_message_until_it_is_retracted() {
    for is_online in [false, true] {
        let mut verona = Verona::with_gateway(&[GATEWAY]);
        verona.opens_hall();
        verona.world.options.inbox = false;
        let phone = verona.world.enter(PHONE);
        let event = "<event node='urn:xmpp:mucsub:nodes:messages'/>";
        let subscribe = format!(
            "<subscribe xmlns='{}' nick='J'>{event}</subscribe>",
            ns::MUCSUB
        );
        let subscribe = format!("<iq id='s' type='set' to='{HALL}'>{subscribe}</iq>");
        verona.world.says(phone, &subscribe);
        if !is_online {
            verona.world.closes(phone);
        }
        verona.world.wait(6);
        accept(&mut verona.world);

        let archive_id = verona.posts(PAYLOAD);
        verona.world.wait(6);
        assert_eq!(verona.summary(), json!([format!("{HALL}/Masked"), "Hist!"]));
        let event = verona.events_of("with").pop().unwrap();
        assert_eq!(event["archive_id"], archive_id);
        let text = event.to_string();
        assert!(text.contains("p.png") && !text.contains(ROMEO), "{text}");
        assert!(!text.contains("mucsub"), "{text}");

        if is_online {
            let archive_id = verona.posts("<data xmlns='urn:example:app' photo='retracted'/>");
            verona.sends(&retraction(HALL, "groupchat", &archive_id));
            verona.world.wait(6);
            assert_eq!(verona.summary(), json!([null, "New message"]));
            let events = json!(verona.events_of("with")).to_string();
            assert!(
                events.contains(&archive_id) && !events.contains("photo='retracted'"),
                "{events}"
            );
        }
    }
}

#[test]
fn a_template_sees_the_content_only_with_the_setting() {
    for has_content in [false, true] {
        let mut verona = Verona::with_template(has_content);
        let item = format!("<item jid='{ROMEO}' name='My love'/>");
        let roster = format!("<query xmlns='{}'>{item}</query>", ns::ROSTER);
        let roster = format!("<iq id='r' type='set'>{roster}</iq>");
        verona.world.says(verona.phone, &roster);
        verona.sends(&chat_with(PAYLOAD));

        let archive_id = verona.archive_id();
        let mut expected = json!({ "account": JULIET, "type": "chat", "archive_id": archive_id });
        if has_content {
            let data = json!({ "xmlns": "urn:example:app", "photo": "p.png", "first": { "text": "Romeo" } });
            let stamp = json!({ "xmlns": ns::SID, "by": JULIET, "id": archive_id });
            expected = json!({
                "account": JULIET, "type": "chat", "archive_id": archive_id, "id": "m",
                "sender": ROMEO, "name": "My love", "text": "Hist!", "encrypted": false,
                "payload": { "data": data, "stanza-id": stamp },
            });
        }
        assert_eq!(verona.reports(Ok(())).template_values, Some(expected));
    }

    let mut verona = Verona::direct(true, APNS);
    verona.sends(CHAT);
    assert_eq!(verona.reports(Ok(())).template_values, None);
}

#[test]
fn a_template_sees_no_fallback_text_and_a_bounded_payload() {
    let mut verona = Verona::with_template(true);
    verona.sends(&chat_with(OMEMO));
    let values = verona.reports(Ok(())).template_values.unwrap();
    assert_eq!(values["text"], "Encrypted message");
    assert!(!values.to_string().contains("Hist!"), "{values}");

    let picture = format!("<a xmlns='a' large='{}' small='s'/>", "a".repeat(2_049));
    let many = String::from_iter((0..999).map(|it| format!("<e{it} xmlns='a' b='c'/>")));
    verona.sends(&chat_with(&format!("{picture}{many}")));
    let payload = verona.reports(Ok(())).template_values.unwrap()["payload"].take();
    assert_eq!(payload["a"], json!({ "xmlns": "a", "small": "s" }));
    assert!(payload.to_string().len() <= 8_192);
}

#[test]
fn a_template_sees_the_room_until_the_message_is_retracted() {
    let mut verona = Verona::with_template(true);
    verona.world.options.inbox = true;
    verona.opens_hall();
    std::mem::take(&mut verona.world.pushes);
    let archive_id = verona.posts(PAYLOAD);

    let push = verona.reports(Err(PushFailure::Unreachable.into()));
    let values = push.template_values.unwrap();
    assert_eq!(
        ["type", "room", "name", "archive_id", "text"].map(|name| &values[name]),
        ["groupchat", HALL, "Masked", archive_id.as_str(), "Hist!"]
            .map(Value::from)
            .each_ref()
    );
    assert!(!values.to_string().contains(ROMEO), "{values}");

    verona.sends(&retraction(HALL, "groupchat", &archive_id));
    verona.world.wait(2);
    let values = verona.reports(Ok(())).template_values.unwrap();
    assert_eq!(
        json!([values["name"], values["text"], values["payload"]]),
        json!(["Masked", null, {}])
    );
}
