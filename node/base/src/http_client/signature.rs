//! Signs requests according to the Standard Webhooks specification.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http1::request::Builder;
use muster_proto::sasl::Hash;

/// The head of a POST request with this JSON body, signed with `key` and the present date. A
/// repeated request has the same `id`.
pub fn signed_post(url: &str, key: &[u8], id: &str, json: &[u8]) -> Builder {
    let seconds = muster_actors::now().0 / 1_000;
    let signature = Hash::Sha256.hmac(key, &[format!("{id}.{seconds}.").as_bytes(), json].concat());
    http1::Request::post(url)
        .header("content-type", "application/json")
        .header("webhook-id", id)
        .header("webhook-timestamp", seconds)
        .header(
            "webhook-signature",
            format!("v1,{}", STANDARD.encode(signature)),
        )
}
