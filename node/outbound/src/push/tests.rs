//! The rules that the push services document. Each test names its source.

use PushFailure::{Error, Refused, Rejected};
use jid::BareJid;
use muster_proto::push::Device;

use super::*;

fn response(status: u16, header: Option<(&str, &str)>, body: &str) -> Response<Vec<u8>> {
    let builder = Response::builder().status(status);
    let builder = header
        .into_iter()
        .fold(builder, |it, (name, value)| it.header(name, value));
    builder.body(body.into()).unwrap()
}

/// The kind of the failure, and the seconds of its pause.
fn outcome(service: Service, failure: Failure) -> (PushFailure, u32) {
    let error = failure
        .with_rules_of(&Provider {
            service,
            ..Provider::default()
        })
        .error;
    (error.reason, error.retry_seconds)
}

fn notification(token: &str, urgency: Urgency, data: Value) -> DirectPush {
    DirectPush {
        id: String::new(),
        account: BareJid::new("juliet@capulet.lit").unwrap(),
        device: Device {
            token: token.into(),
            ..Device::default()
        },
        urgency,
        is_collapsible: false,
        data,
        template_values: None,
    }
}

/// Apple, "Handling notification responses from APNs".
#[test]
fn the_errors_of_apns_have_their_documented_effect() {
    for (status, reason, expected) in [
        (400, "BadDeviceToken", (Rejected, 3_600)),
        (400, "DeviceTokenNotForTopic", (Rejected, 3_600)),
        (400, "IdleTimeout", (Error, 0)),
        (403, "Forbidden", (Rejected, 0)),
        (403, "InvalidProviderToken", (Rejected, 0)),
        (410, "Unregistered", (Refused, 0)),
        (413, "PayloadTooLarge", (Rejected, 0)),
        (429, "TooManyRequests", (Error, 60)),
        (503, "ServiceUnavailable", (Error, 900)),
    ] {
        let failure = apns::failure(&response(
            status,
            None,
            &json!({ "reason": reason }).to_string(),
        ));
        assert_eq!(failure.text, format!("status {status} {reason}"));
        assert_eq!(outcome(Service::Apns, failure), expected, "{reason}");
    }
}

/// Firebase, "Best practices when sending FCM messages at scale" and "ErrorCode".
#[test]
fn the_errors_of_fcm_have_their_documented_effect() {
    for (status, code, has_worked, expected) in [
        (400, Some("INVALID_ARGUMENT"), true, (Rejected, 0)),
        (401, Some("THIRD_PARTY_AUTH_ERROR"), true, (Rejected, 0)),
        (401, None, false, (Rejected, 0)),
        (401, None, true, (Error, 10)),
        (403, Some("SENDER_ID_MISMATCH"), true, (Rejected, 3_600)),
        (404, None, true, (Rejected, 0)),
        (404, Some("UNREGISTERED"), true, (Refused, 0)),
        (429, Some("QUOTA_EXCEEDED"), true, (Error, 60)),
        (503, Some("UNAVAILABLE"), true, (Error, 10)),
    ] {
        let body = json!({ "error": { "message": "No a:b", "details": [{ "errorCode": code }] } });
        let failure = fcm::failure(
            &response(status, None, &body.to_string()),
            has_worked,
            "a:b",
        );
        let text = &failure.text;
        assert!(
            text.contains(&format!("{} No ", code.unwrap_or_default())) && !text.contains("a:b"),
            "{text}"
        );
        assert_eq!(
            outcome(Service::Fcm, failure),
            expected,
            "{status} {code:?}"
        );
    }
}

/// Apple, "Sending web push notifications in web apps and browsers"; Microsoft, "Push notification
/// service request and response headers"; `docs/src/errors.md` in Mozilla's autopush-rs.
#[test]
fn the_errors_of_web_push_have_their_reason_and_their_documented_effect() {
    let microsoft = Some(("X-WNS-Error-Description", "Throttled"));
    for (status, header, body, reason, expected) in [
        (
            400,
            None,
            r#"{"reason":"VapidPkHashMismatch"}"#,
            "VapidPkHashMismatch",
            (Rejected, 3_600),
        ),
        (
            401,
            None,
            r#"{"errno":109,"message":"Key mismatch"}"#,
            "Key mismatch",
            (Rejected, 3_600),
        ),
        (406, microsoft, "", "Throttled", (Error, 60)),
        (410, None, "No\n/a/0123456789", "No /a/", (Refused, 0)),
        (429, Some(("retry-after", "5")), "", "", (Error, 5)),
        (503, None, "", "", (Error, 0)),
    ] {
        let failure = web_push::failure(
            &response(status, header, body),
            "https://push.example/a/0123456789",
        );
        let text = &failure.text;
        assert!(
            text.starts_with(&format!("status {status} {reason}")) && !text.contains("0123"),
            "{text}"
        );
        assert_eq!(outcome(Service::WebPush, failure), expected, "{status}");
    }
}

/// RFC 9110 §10.2.3.
#[test]
fn a_pause_can_be_a_date_and_then_holds_for_calls_too() {
    let header = Some(("retry-after", "Fri, 31 Dec 2100 23:59:59 GMT"));
    let error = Failure::of(&response(503, header, ""), "", None).error;
    assert!(
        error.retry_seconds > 86_400 && !error.admits_calls,
        "{error:?}"
    );

    assert!(
        Failure::of(&response(503, None, ""), "", None)
            .error
            .admits_calls
    );
}

/// Apple, "Sending notification requests to APNs": it stores one notification. Firebase, "Set the
/// priority of a message": a message with only data has no alert on iOS. Apple's page on Web Push:
/// the lifetime must be positive.
#[test]
fn a_message_of_fcm_suits_android_ios_and_browsers() {
    for (urgency, data, alert, android, browser) in [
        (Urgency::Background, json!({}), None, "1209600s", "1209600"),
        (Urgency::Call, json!({}), Some("Call"), "0s", "30"),
        (
            Urgency::Alert,
            json!({}),
            Some("New message"),
            "1209600s",
            "1209600",
        ),
        (
            Urgency::Alert,
            json!({ "missed_call": "c" }),
            Some("Missed call"),
            "1209600s",
            "1209600",
        ),
    ] {
        let message = &fcm::message(&notification("a:b", urgency, data))["message"];
        let (headers, aps) = (
            &message["apns"]["headers"],
            &message["apns"]["payload"]["aps"],
        );
        assert_eq!(aps["alert"]["body"].as_str(), alert);
        assert_eq!(headers["apns-priority"] == "10", alert.is_some());
        assert_eq!(headers["apns-expiration"] != "0", urgency == Urgency::Alert);
        assert_eq!(message["android"]["ttl"], android);
        assert_eq!(message["webpush"]["headers"]["TTL"], browser);
    }
}

/// The body for a message with this text, and its size.
fn templated(service: Service, source: &str, urgency: Urgency, text: &str) -> (Value, usize) {
    let provider = Provider {
        service,
        has_content: true,
        template: source.into(),
        ..Provider::default()
    };
    let template = PushTemplate::of(&provider).unwrap().unwrap();
    let data = json!({ "type": "chat", "sender": "romeo@montague.lit", "message": "usual" });
    let mut push = notification("a:b", urgency, data);
    push.device.service = service;

    let values = json!({ "name": "Romeo", "text": text, "unread": 2 });
    let body = body::of_template(&template, &push, &values).unwrap();
    (serde_json::from_str(&body).unwrap(), body.len())
}

/// Apple, "Generating a remote notification"; Firebase, "Message types"; RFC 8291 §4.
#[test]
fn a_long_text_is_shortened_to_the_limit_of_the_service() {
    let twice = r#"{"a": "{{ text }}", "b": {"c": "{{ name }}: {{ text }}"}}"#;
    for (service, source, path, limit) in [
        (Service::Apns, twice, "/a", 4_096),
        (Service::WebPush, twice, "/a", 3_993),
        (
            Service::Fcm,
            &format!(r#"{{"data": {twice}}}"#),
            "/message/data/a",
            4_096,
        ),
    ] {
        for unit in ["a", "\"", "🌹"] {
            let text = unit.repeat(4_096 / unit.len());
            let (body, bytes) = templated(service, source, Urgency::Alert, &text);
            let sent = body.pointer(path).unwrap().as_str().unwrap();
            assert!(text.starts_with(sent.strip_suffix('…').unwrap()), "{sent}");
            assert!((limit - 8..=limit).contains(&bytes), "{service:?} {bytes}");
        }
        let (body, _) = templated(service, source, Urgency::Alert, "Hist!");
        assert_eq!(body.pointer(path).unwrap(), "Hist!");
        assert!(!body.to_string().contains("usual"), "{body}");
    }
}

/// Firebase, "Message types": data has only strings, and Android shows a `notification` itself.
#[test]
fn a_template_of_fcm_changes_no_target_and_lets_a_call_ring() {
    let source = r#"{"data": {"n": "{{ unread }}", "app": {"text": "{{ text }}"}},
        "notification": {"title": "{{ name }}"}, "android": {"notification": {"tag": "a"}}}"#;
    let text = r#""},"token":"other","a":{"b":""#;
    for urgency in [Urgency::Alert, Urgency::Call] {
        let message = templated(Service::Fcm, source, urgency, text).0["message"].take();
        assert_eq!(
            message["data"],
            json!({ "type": "chat", "n": "2", "app": json!({ "text": text }).to_string() })
        );
        assert_eq!(message["token"], "a:b");
        assert_eq!(message["android"]["priority"], "HIGH");
        for member in [
            &message["notification"],
            &message["android"]["notification"],
        ] {
            assert_eq!(member.is_object(), urgency == Urgency::Alert);
        }
    }
}

/// Firebase, "Non-collapsible and collapsible messages".
#[test]
fn a_collapsible_update_replaces_no_alert() {
    let key = |urgency, is_collapsible| {
        let push = DirectPush {
            is_collapsible,
            ..notification("a:b", urgency, json!({}))
        };
        fcm::message(&push)["message"]["android"]["collapse_key"].take()
    };
    assert_eq!(key(Urgency::Alert, false), Value::Null);
    assert_eq!(
        [key(Urgency::Alert, true), key(Urgency::Background, true)],
        ["alert", "update"]
    );
}

/// Firebase, "Migrate from Registration Tokens to Firebase Installation IDs".
#[test]
fn an_installation_id_has_its_own_field() {
    let id = "dQw4w9WgXcQ-abcdefghi_";
    for (token, field, other) in [
        (id, "fid", "token"),
        (&format!("{id}:APA91b"), "token", "fid"),
    ] {
        let message = &fcm::message(&notification(token, Urgency::Alert, json!({})))["message"];
        assert!(
            message[field] == token && message[other].is_null(),
            "{message}"
        );
    }
}
