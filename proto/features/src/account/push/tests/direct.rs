//! Registrations for which the node sends the notifications itself.

use std::sync::Arc;

use muster_proto::machine::Timestamp;
use muster_proto::push::{DirectPush, Provider, PushError, PushFailure, Service, Urgency};
use serde_json::json;

use super::*;

const APNS: &str = "service=apns device_id=aa";
const WEB: &str = "service=webpush auth=BTBZMqHH6r4Tts7J_aSIgg== \
    p256dh=BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";

impl Verona {
    /// The phone is inactive, and has registered with these fields.
    fn direct(has_content: bool, fields: &str) -> Self {
        let world = crate::testing::new_world();
        let provider = |service| {
            Arc::new(Provider {
                service,
                has_content,
                ..Provider::default()
            })
        };
        world.options.domains.update("capulet.lit", |it| {
            it.push = [Service::Apns, Service::WebPush].map(provider).into()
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
    fn reports(&mut self, outcome: Result<(), PushError>) -> DirectPush {
        let [push] = <[_; 1]>::try_from(std::mem::take(&mut self.world.pushes)).unwrap();
        self.world.arrives_stanza(push.response(outcome));
        push
    }

    fn is_quiet_for(&mut self, seconds: u64) -> bool {
        self.world.wait(seconds);
        self.world.pushes.is_empty()
    }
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
    let refusal = |at| PushError {
        invalid_at: Some(Timestamp(at)),
        ..PushFailure::Refused.into()
    };
    let registered = verona.world.now.0;
    verona.sends(CHAT);
    for error in [
        PushFailure::Rejected.into(),
        PushFailure::Unreachable.into(),
        refusal(registered - 1),
    ] {
        verona.reports(Err(error));
        verona.world.wait(10);
    }
    verona.reports(Err(PushError {
        retry_seconds: 100,
        ..PushFailure::Error.into()
    }));
    // The fourth pause has 8 to 16 seconds.
    assert!(verona.is_quiet_for(107) && !verona.is_quiet_for(10));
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
    let busy = Err(PushError {
        retry_seconds: 31,
        ..PushFailure::Error.into()
    });
    verona.sends(CALL);
    assert_eq!(verona.reports(busy).urgency, Urgency::Call);
    verona.world.wait(33);
    assert_eq!(verona.reports(Ok(())).urgency, Urgency::Alert);
    verona.sends(CALL);
    verona.reports(busy);
    verona.sends(&CALL.replace("propose", "retract"));
    assert_ne!(verona.reports(Ok(())).urgency, Urgency::Call);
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
