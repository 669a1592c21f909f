//! The body of a request to a push service: the usual one, or the one of a template.

use muster_config::PushTemplate;
use muster_proto::push::{DirectPush, Service};
use serde_json::Value;

use super::{apns, fcm, web_push};

/// The size of a notification that APNs and FCM take. FCM counts only a part of the body.
const BYTES_MAX: usize = 4_096;
/// The members of the usual data that a template replaces. They would repeat its text.
const CONTENT: [&str; 3] = ["sender", "nickname", "message"];

/// The body without a template.
pub(super) fn usual(push: &DirectPush) -> Value {
    match push.device.service {
        Service::Apns => apns::payload(push),
        Service::Fcm => fcm::message(push),
        Service::WebPush => push.data.clone(),
    }
}

/// The body of a template, with the longest beginning of the text that fits.
///
/// # Errors
/// A string cannot be rendered, or the body is too large even without the text.
pub(super) fn of_template(
    template: &PushTemplate,
    push: &DirectPush,
    values: &Value,
) -> Result<String, String> {
    let mut plain = push.clone();
    if let Some(data) = plain.data.as_object_mut() {
        data.retain(|name, _| !CONTENT.contains(&name.as_str()));
    }
    let base = usual(&plain);
    let bytes_max = match push.device.service {
        Service::Apns | Service::Fcm => BYTES_MAX,
        Service::WebPush => web_push::CONTENT_BYTES_MAX,
    };
    let render = |values: &Value| {
        let mut body = base.clone();
        if push.device.service == Service::Fcm {
            template.merge_into(&mut body["message"], values)?;
            fcm::conform(&mut body["message"], push.urgency);
        } else {
            template.merge_into(&mut body, values)?;
        }
        Ok::<_, String>(Some(body.to_string()).filter(|it| it.len() <= bytes_max))
    };
    if let Some(body) = render(values)? {
        return Ok(body);
    }

    // A template can repeat or escape the text, so only a search finds its length.
    let text = values["text"].as_str().unwrap_or_default();
    let mut shortened = values.clone();
    let mut candidates = 0..text.len();
    let mut best = None;
    while !candidates.is_empty() {
        let middle = candidates.start.midpoint(candidates.end);
        shortened["text"] = format!("{}…", &text[..text.floor_char_boundary(middle)]).into();
        match render(&shortened)? {
            Some(body) => (candidates.start, best) = (middle + 1, Some(body)),
            None => candidates.end = middle,
        }
    }
    best.ok_or_else(|| format!("the result has more than {bytes_max} bytes without the text"))
}
