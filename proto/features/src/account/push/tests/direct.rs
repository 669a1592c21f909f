//! Registrations for which the node sends the notifications itself.

use std::sync::Arc;

use muster_proto::machine::Timestamp;
use muster_proto::push::{
    DirectPush, Provider, PushError, PushFailure, Service, Urgency, provider,
};
use serde_json::json;

use super::super::registrations::FCM_STORED_MAX;
use super::*;

pub(super) const APNS: &str = "service=apns device_id=aa";
const FCM: &str = "service=fcm device_id=a:b";
const WEB: &str = "service=webpush auth=BTBZMqHH6r4Tts7J_aSIgg== \
    p256dh=BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";

impl Verona {
    /// The phone is inactive, and has registered with these fields.
    pub(super) fn direct(has_content: bool, fields: &str) -> Self {
        let world = crate::testing::new_world();
        let provider = |service| {
            Arc::new(Provider {
                service,
                has_content,
                ..Provider::default()
            })
        };
        let services = if fields == FCM {
            &[Service::Fcm][..]
        } else {
            &[Service::Apns, Service::WebPush]
        };
        world.options.domains.update("capulet.lit", |it| {
            it.push = services.iter().copied().map(provider).collect()
        });
        let mut verona = Self::with(world, false);
        assert!(verona.registers(fields).contains("type='result'"));
        verona.becomes_inactive();
        verona
    }

    fn registers(&mut self, fields: &str) -> String {
        let field = |(name, value)| format!("<field var='{name}'><value>{value}</value></field>");
        let fields: String = fields
            .split(' ')
            .filter_map(|it| it.split_once('='))
            .map(field)
            .collect();
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
        let enable = format!(
            "<enable xmlns='{}' jid='capulet.lit'>{form}</enable>",
            ns::PUSH
        );
        self.world
            .says(self.phone, &format!("<iq id='e' type='set'>{enable}</iq>"));
        self.world.hears_xml(self.phone).concat()
    }

    /// Answers the only new notification.
    #[track_caller]
    pub(super) fn reports(&mut self, outcome: Result<(), PushError>) -> DirectPush {
        let [push] = <[_; 1]>::try_from(std::mem::take(&mut self.world.pushes)).unwrap();
        self.world.arrives_stanza(push.response(outcome));
        push
    }

    fn is_quiet_for(&mut self, seconds: u64) -> bool {
        self.world.wait(seconds);
        self.world.pushes.is_empty()
    }

    pub(super) fn apns_settings(&self) -> Arc<Provider> {
        provider(&self.world.options, "capulet.lit", Service::Apns).unwrap()
    }

    /// Rejects the only new notification, and asks for this pause.
    #[track_caller]
    fn rejects(&mut self, retry_seconds: u32) {
        let settings = Some(self.apns_settings().digest());
        self.reports(Err(PushError {
            retry_seconds,
            settings,
            ..PushFailure::Rejected.into()
        }));
    }

    /// The app comes to the foreground, and leaves it again.
    fn is_opened(&mut self) {
        self.world
            .handle_sm_event(self.phone, SmEvent::Active(true));
        self.becomes_inactive();
    }
}

fn pause(retry_seconds: u32, admits_calls: bool) -> Result<(), PushError> {
    Err(PushError {
        retry_seconds,
        admits_calls,
        ..PushFailure::Error.into()
    })
}

#[test]
fn the_sender_and_the_text_need_the_setting() {
    let [without, with] = [false, true].map(|has_content| {
        let mut verona = Verona::direct(has_content, APNS);
        verona.sends(CHAT);
        verona.reports(Ok(())).data
    });
    assert_eq!(without, json!({ "account": JULIET, "type": "chat" }));
    assert_eq!(
        with,
        json!({ "account": JULIET, "type": "chat", "sender": "romeo@montague.lit", "message": "Hist!" })
    );
}

#[test]
fn invalid_options_are_refused() {
    let mut verona = Verona::direct(false, APNS);
    assert!(
        verona
            .registers("service=fcm device_id=a")
            .contains("<feature-not-implemented")
    );
    let endpoints = [
        "http://push.example/",
        "https://10.0.0.1/",
        "https://[::1]/",
        "http://localhost:80/",
        "https://a@b/",
    ];
    let others = [
        String::new(),
        format!("{APNS}/../b"),
        format!("{APNS} topic=other"),
        format!("{APNS} mode=x"),
    ];
    for fields in endpoints
        .map(|url| format!("{WEB} endpoint={url}"))
        .iter()
        .chain(&others)
    {
        assert!(
            verona.registers(fields).contains("<bad-request"),
            "{fields}"
        );
    }
}

#[test]
fn only_a_refusal_that_is_newer_than_the_registration_ends_it() {
    let mut verona = Verona::direct(false, APNS);
    let settings = Some(verona.apns_settings().digest());
    let refusal = |at| PushError {
        invalid_at: Some(Timestamp(at)),
        settings,
        ..PushFailure::Refused.into()
    };
    let registered = verona.world.now.0;
    verona.sends(CHAT);
    verona.reports(Err(PushFailure::Unreachable.into()));
    verona.world.wait(2);
    verona.reports(Err(refusal(registered - 1)));
    assert!(verona.is_quiet_for(3_600));

    verona.sends(CHAT);
    verona.reports(Err(refusal(registered + 1)));
    verona.sends(CHAT);
    assert!(verona.is_quiet_for(100));
}

#[test]
fn the_refusal_of_a_replaced_token_leaves_the_new_one() {
    let mut verona = Verona::direct(false, APNS);
    verona.sends(CHAT);
    let old = verona.world.pushes.remove(0);
    verona.registers("service=apns device_id=bb");
    verona
        .world
        .arrives_stanza(old.response(Err(PushFailure::Refused.into())));
    verona.world.wait(1);
    assert_eq!(verona.reports(Ok(())).device.token, "bb");
}

#[test]
fn a_late_or_retracted_call_does_not_ring() {
    let mut verona = Verona::direct(false, APNS);
    verona.sends(CALL);
    assert_eq!(verona.reports(pause(31, false)).urgency, Urgency::Call);
    verona.world.wait(33);
    assert_eq!(verona.reports(Ok(())).urgency, Urgency::Alert);
    verona.sends(CALL);
    verona.reports(pause(5, false));
    verona.sends(&CALL.replace("propose", "retract"));
    verona.world.wait(7);
    assert_eq!(verona.reports(Ok(())).urgency, Urgency::Alert);
}

#[test]
fn a_missed_call_leaves_an_alert() {
    let reaction = "<message to='juliet@capulet.lit' type='chat'><reactions xmlns='urn:xmpp:reactions:0' id='m'/></message>";
    for is_retracted in [true, false] {
        let mut verona = Verona::direct(false, APNS);
        verona.sends(CALL);
        assert_eq!(verona.reports(Ok(())).urgency, Urgency::Call);
        verona.sends(reaction);
        assert!(verona.is_quiet_for(29));

        if is_retracted {
            verona.sends(&CALL.replace("propose", "retract"));
        } else {
            verona.world.wait(1);
        }
        let push = verona.reports(Ok(()));
        assert_eq!(push.urgency, Urgency::Alert);
        assert_eq!(
            push.data,
            json!({ "account": JULIET, "type": "chat", "missed_call": "c" })
        );
        assert!(verona.is_quiet_for(600));
    }
}

#[test]
fn a_call_is_not_missed_if_the_user_answers_or_opens_the_app() {
    for answers in [true, false] {
        let mut verona = Verona::direct(false, APNS);
        let desk = verona.world.enter("juliet@capulet.lit/desk");
        verona.sends(CALL);
        verona.reports(Ok(()));

        if answers {
            let proceed = CALL.replace("propose", "proceed");
            verona
                .world
                .says(desk, &proceed.replace(JULIET, "romeo@montague.lit"));
        } else {
            verona.is_opened();
        }
        assert!(verona.is_quiet_for(600), "{answers}");
    }
}

#[test]
fn a_message_during_a_call_does_not_ring() {
    let mut verona = Verona::direct(false, APNS);
    for (stanza, urgency) in [(CALL, Urgency::Call), (CHAT, Urgency::Alert)] {
        verona.sends(stanza);
        assert_eq!(verona.reports(Ok(())).urgency, urgency);
    }
}

#[test]
fn new_stanzas_and_a_login_do_not_shorten_a_pause() {
    let mut verona = Verona::direct(false, APNS);
    verona.sends(CHAT);
    verona.reports(pause(7_200, false));

    verona.sends(CALL);
    assert!(verona.is_quiet_for(100));
    verona.is_opened();
    verona.sends(CHAT);
    assert!(verona.is_quiet_for(7_099) && !verona.is_quiet_for(3));

    verona.reports(pause(60, false));
    verona.is_opened();
    assert!(verona.is_quiet_for(600), "the app has the message");
}

#[test]
fn only_a_call_passes_a_pause_that_the_service_has_not_named() {
    let mut verona = Verona::direct(false, APNS);
    verona.sends(CHAT);
    verona.reports(pause(900, true));

    verona.sends(CHAT);
    assert!(verona.is_quiet_for(10));
    verona.sends(CALL);
    assert_eq!(verona.reports(pause(900, true)).urgency, Urgency::Call);
    assert!(verona.is_quiet_for(899));
}

#[test]
fn a_rejected_notification_waits_for_other_settings() {
    let mut verona = Verona::direct(false, APNS);
    for _ in 0..2 {
        verona.sends(CHAT);
        verona.rejects(0);
        assert!(verona.is_quiet_for(20 * 3_600));
    }

    let corrected = Arc::new(Provider {
        key_id: "other".into(),
        ..Provider::clone(&verona.apns_settings())
    });
    verona
        .world
        .options
        .domains
        .update("capulet.lit", |it| it.push = [corrected.clone()].into());
    for _ in 0..300 {
        if !verona.is_quiet_for(1) {
            break;
        }
    }
    assert_eq!(verona.reports(Ok(())).urgency, Urgency::Alert);
}

#[test]
fn a_rejected_token_gets_no_new_notifications_until_the_app_corrects_it() {
    let mut verona = Verona::direct(false, APNS);
    verona.sends(CHAT);
    verona.rejects(3_600);
    for stanza in [CHAT, CALL] {
        verona.sends(stanza);
        assert!(verona.is_quiet_for(1_000));
    }

    verona.registers(APNS);
    assert!(verona.is_quiet_for(1));
    verona.registers(&format!("{APNS} mode=dev"));
    verona.world.wait(1);
    assert!(verona.reports(Ok(())).device.is_sandbox);
}

#[test]
fn fcm_gets_collapsible_notifications_before_its_store_is_full() {
    let mut verona = Verona::direct(false, FCM);
    verona.world.closes(verona.phone);
    let is_collapsible = |verona: &mut Verona| {
        verona.sends(CHAT);
        verona.reports(Ok(())).is_collapsible
    };

    for count in 0..110 {
        assert_eq!(is_collapsible(&mut verona), count >= FCM_STORED_MAX);
        verona.world.wait(600);
        assert!(verona.world.session(JULIET).is_none());
    }

    for (client, expected) in [("juliet@capulet.lit/desk", true), (PHONE, false)] {
        let client = verona.world.enter(client);
        verona.world.closes(client);
        assert_eq!(is_collapsible(&mut verona), expected);
    }
}

#[test]
fn a_browser_gets_no_background_notification_unless_it_asks() {
    for (field, count) in [("", 0), ("background=true", 1)] {
        let mut verona = Verona::direct(
            false,
            &format!("{WEB} endpoint=https://push.example/a {field}"),
        );
        verona.sends(&CALL.replace("propose", "retract"));
        assert_eq!(verona.world.pushes.len(), count);
    }
}

#[test]
fn the_outcome_reaches_a_user_who_blocks_the_own_domain() {
    let mut verona = Verona::direct(false, APNS);
    let block = "<iq id='b' type='set'><block xmlns='urn:xmpp:blocking'><item jid='capulet.lit'/></block></iq>";
    verona.world.says(verona.phone, block);
    verona.sends(CHAT);
    verona.reports(Ok(()));
    assert!(verona.is_quiet_for(100));
}
