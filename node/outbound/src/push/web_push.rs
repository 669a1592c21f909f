//! Web Push (RFC 8030), with encryption (RFC 8291) and VAPID (RFC 8292). The user chooses the URL.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http1::{Request, Response};
use muster_base::http_client::HttpClient;
use muster_base::lenient::Lenient;
use muster_config::push::public_point;
use muster_config::{HIDDEN, is_confidential};
use muster_proto::federation::Federation;
use muster_proto::push::{DirectPush, Provider, PushFailure, Urgency};
use muster_proto::sasl::Hash;
use openssl::bn::BigNumContext;
use openssl::derive::Deriver;
use openssl::ec::{EcGroup, EcKey, EcPoint};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::symm::{Cipher, encrypt_aead};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use url::Url;

use super::{Cause, Failure, LIMITS, STORED_SECONDS, Sender, json_body, unix_seconds};

/// The lifetime of a token. RFC 8292 §2 allows a day, but clocks differ.
const TOKEN_SECONDS: u64 = 12 * 3_600;
/// The time for which a token is used. Apple asks for at most one new token in an hour.
const RENEWAL_SECONDS: u64 = TOKEN_SECONDS / 2;
/// The push services whose tokens are kept. Users choose the services.
const ORIGINS_MAX: usize = 1_024;
/// The lifetime of a call, which rings for this time. Microsoft and Apple refuse the lifetime 0.
const CALL_SECONDS: u64 = 30;
/// The shortest part of an endpoint that the log hides.
const SECRET_BYTES_MIN: usize = 8;
/// The record size in the header (RFC 8188 §2.1). A message is one record.
const RECORD_BYTES: u32 = 4_096;
/// The size of the content that each service takes (RFC 8291 §4).
pub(super) const CONTENT_BYTES_MAX: usize = 3_993;

pub(super) struct WebPush {
    client: HttpClient,
    /// The time of issue and the token, by the origin of the push service.
    tokens: Mutex<HashMap<String, (u64, String)>>,
}

impl WebPush {
    pub(super) fn new(provider: &Provider, rules: &Federation) -> Self {
        Self {
            client: HttpClient::trusting("", provider.ca.as_deref(), LIMITS)
                .with_other_hosts(rules),
            tokens: Mutex::default(),
        }
    }

    pub(super) async fn send(
        &self,
        sender: &Sender,
        push: &DirectPush,
        content: &str,
    ) -> Result<(), Failure> {
        let malformed = || Failure::new(PushFailure::Refused, "the subscription is malformed");
        let endpoint = &push.device.token;
        let url = Url::parse(endpoint)
            .ok()
            .filter(|_| is_confidential(endpoint))
            .ok_or_else(malformed)?;
        let [receiver, secret] = push
            .device
            .keys
            .as_ref()
            .ok_or_else(malformed)?
            .each_ref()
            .map(|it| decode(it));
        let own = EcKey::generate(&*EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?)?;
        let body = encrypt(content.as_bytes(), &receiver, &secret, own, rand::random());

        let token = self.token(sender, url.origin().ascii_serialization())?;
        let mut request = Request::post(url.as_str())
            .header(
                "authorization",
                format!("vapid t={token}, k={}", sender.provider.key_id),
            )
            .header("content-encoding", "aes128gcm")
            .header("content-type", "application/octet-stream");
        for (name, value) in headers(push.urgency) {
            request = request.header(name, value);
        }

        let response = self
            .client
            .exchange(request, body.map_err(|_| malformed())?)
            .await?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(failure(&response, endpoint))
        }
    }

    fn token(&self, sender: &Sender, origin: String) -> Result<String, ErrorStack> {
        let now = unix_seconds();
        let is_fresh = |issued: u64| now.abs_diff(issued) < RENEWAL_SECONDS;
        let mut tokens = self.tokens.lock();
        if let Some((_, token)) = tokens.get(&origin).filter(|it| is_fresh(it.0)) {
            return Ok(token.clone());
        }

        let claims =
            json!({ "aud": origin, "exp": now + TOKEN_SECONDS, "sub": sender.provider.issuer });
        let token = sender.sign(&claims)?;
        tokens.retain(|_, (issued, _)| is_fresh(*issued));
        if tokens.len() < ORIGINS_MAX {
            tokens.insert(origin, (now, token.clone()));
        }
        Ok(token)
    }
}

/// The headers that decide the delivery (RFC 8030 §5.2, §5.3).
pub(super) fn headers(urgency: Urgency) -> [(&'static str, String); 2] {
    let (seconds, urgency) = match urgency {
        Urgency::Background => (STORED_SECONDS, "normal"),
        Urgency::Alert => (STORED_SECONDS, "high"),
        Urgency::Call => (CALL_SECONDS, "high"),
    };
    [
        ("TTL", seconds.to_string()),
        ("Urgency", urgency.to_owned()),
    ]
}

/// The body of a refusal, if it is JSON.
#[derive(Default, Deserialize)]
struct ErrorBody {
    reason: Lenient<String>,
    message: Lenient<String>,
}

/// Microsoft gives its reason in a header, Apple and Mozilla in JSON, and Google as text.
pub(super) fn failure(response: &Response<Vec<u8>>, endpoint: &str) -> Failure {
    let json: ErrorBody = json_body(response);
    let text = String::from_utf8_lossy(response.body());
    let header = response.headers().get("x-wns-error-description");
    let reason = header
        .and_then(|it| it.to_str().ok())
        .or(json.reason.as_deref())
        .or(json.message.as_deref())
        .unwrap_or(&text);
    let cause = match response.status().as_u16() {
        404 | 410 => Some(Cause::Unregistered),
        // The subscription belongs to another VAPID key (RFC 8292 §4.2).
        401 | 403 => Some(Cause::BadToken),
        400 if reason == "VapidPkHashMismatch" => Some(Cause::BadToken),
        // Microsoft throttles with this status.
        406 => Some(Cause::Temporary),
        _ => None,
    };

    // An error page can quote the path, whose long parts identify the subscription.
    let secrets = endpoint
        .split(['/', '?', '=', '&'])
        .skip(3)
        .filter(|it| it.len() >= SECRET_BYTES_MIN);
    let reason = secrets.fold(reason.to_owned(), |text, it| text.replace(it, HIDDEN));
    Failure::of(response, &reason, cause)
}

fn decode(text: &str) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text).unwrap_or_default()
}

/// The body of a request (RFC 8291 §3.4, §4). `own` and `salt` must be new. It fails if `receiver`
/// is not a point of the curve.
fn encrypt(
    content: &[u8],
    receiver: &[u8],
    secret: &[u8],
    own: EcKey<Private>,
    salt: [u8; 16],
) -> Result<Vec<u8>, ErrorStack> {
    let mut context = BigNumContext::new()?;
    let point = EcPoint::from_bytes(own.group(), receiver, &mut context)?;
    let peer = PKey::from_ec_key(EcKey::from_public_key(own.group(), &point)?)?;
    let public = public_point(&own)?;
    let own = PKey::from_ec_key(own)?;
    let mut agreement = Deriver::new(&own)?;
    agreement.set_peer(&peer)?;
    // HKDF with one block of output (RFC 5869).
    let derive = |salt: &[u8], input: &[u8], info: &[u8]| {
        Hash::Sha256.hmac(&Hash::Sha256.hmac(salt, input), &[info, &[1]].concat())
    };
    let input = derive(
        secret,
        &agreement.derive_to_vec()?,
        &[&b"WebPush: info\0"[..], receiver, &public].concat(),
    );
    let key = derive(&salt, &input, b"Content-Encoding: aes128gcm\0");
    let nonce = derive(&salt, &input, b"Content-Encoding: nonce\0");
    // The byte 2 marks the last record.
    let record = [content, &[2]].concat();
    let mut tag = [0; 16];
    let record = encrypt_aead(
        Cipher::aes_128_gcm(),
        &key[..16],
        Some(&nonce[..12]),
        &[],
        &record,
        &mut tag,
    )?;
    Ok([
        &salt[..],
        &RECORD_BYTES.to_be_bytes(),
        &[65],
        &public,
        &record,
        &tag,
    ]
    .concat())
}

#[cfg(test)]
mod tests {
    use openssl::bn::BigNum;

    use super::*;

    #[test]
    fn the_example_of_rfc_8291_is_reproduced() {
        let public = "BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8";
        let receiver = "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
        let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
        let point =
            EcPoint::from_bytes(&group, &decode(public), &mut BigNumContext::new().unwrap())
                .unwrap();
        let number =
            BigNum::from_slice(&decode("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw")).unwrap();
        let own = EcKey::from_private_components(&group, &number, &point).unwrap();
        let salt = decode("DGv6ra1nlYgDCS1FRnbzlw").try_into().unwrap();
        let text = b"When I grow up, I want to be a watermelon";
        let secret = decode("BTBZMqHH6r4Tts7J_aSIgg");
        assert_eq!(
            URL_SAFE_NO_PAD
                .encode(encrypt(text, &decode(receiver), &secret, own.clone(), salt).unwrap()),
            "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6Tlz\
             AC8wEqKK6PBru3jl7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN"
        );
        assert!(encrypt(text, &[4; 65], &secret, own, salt).is_err());
    }
}
