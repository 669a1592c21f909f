//! The header `Idempotency-Key`. `POST /messages` honours it, a `GET` needs none, and all
//! other routes refuse it.
//!
//! The store binds a key to the content and the id of one message, for all nodes. While the outcome
//! is unknown, each request sends that message again, and its first entity drops the duplicates.

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::http::StatusCode;
use actix_web::{FromRequest, HttpRequest};
use data_encoding::HEXLOWER;
use muster_actors::System;
use muster_proto::store::table;
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::openapi::path::ParameterIn;

use super::Operation;
use super::error::ApiError;
use super::openapi::{Argument, Description, text_parameter};

const HEADER: &str = "idempotency-key";
/// The maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// The time for which a key is known. An entity and its replica recognise a duplicate equally long.
const LIFETIME_MILLIS: u64 = 600_000;
/// The number of keys that one tenant can have in one record of [`KEYS`].
const TENANT_KEYS_MAX: usize = 128;

table! {
    /// The recent keys, in 65,536 records by the first digits of their hashes. Each write removes
    /// the expired keys of its record.
    KEYS: Document<Vec<KeyUse>> = "idempotency-keys", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// The header of a request.
pub struct IdempotencyKey(pub Option<String>);

impl IdempotencyKey {
    fn of(request: &HttpRequest) -> Result<Self, ApiError> {
        let mut keys = request
            .headers()
            .get_all(HEADER)
            .map(|key| key.to_str().unwrap_or_default());
        match (keys.next(), keys.next()) {
            (key, None) if key.is_none_or(|key| (1..=KEY_BYTES_MAX).contains(&key.len())) => {
                Ok(Self(key.map(str::to_owned)))
            }
            _ => Err(ApiError::bad_request(format!(
                "send one Idempotency-Key of 1 to {KEY_BYTES_MAX} ASCII characters"
            ))),
        }
    }
}

/// Refuses a key that the operation would not honour.
pub(super) fn check(operation: &Operation, request: &HttpRequest) -> Result<(), ApiError> {
    match (
        IdempotencyKey::of(request)?.0,
        operation.method,
        operation.path,
    ) {
        (None, ..) | (_, "get", _) | (_, "post", "/messages") => Ok(()),
        _ => Err(ApiError::bad_request(
            "only POST /messages takes an Idempotency-Key: send this request without it",
        )),
    }
}

impl FromRequest for IdempotencyKey {
    type Error = ApiError;
    type Future = Ready<Result<Self, ApiError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Self::of(request))
    }
}

impl Argument for IdempotencyKey {
    fn describe(description: &mut Description<'_>) {
        let text = "A message with the same key, sender and receiver is sent once in ten minutes. 409: its content differs.";
        description.parameter(
            text_parameter(HEADER, ParameterIn::Header)
                .description(Some(text))
                .build(),
        );
    }
}

/// The result of the last request with a key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The message may have been sent.
    Unknown,
    /// The receiver has refused the message.
    Refused,
    /// The message is safe.
    Sent,
}

/// The use of a key for one message. The tenant, the key and the content are hashes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    tenant: String,
    key: String,
    /// The hash of the message.
    pub content: String,
    /// A random id. The message has it too, unless the caller has chosen an id.
    pub id: String,
    /// The result of the last request.
    pub outcome: Outcome,
    /// In milliseconds since 1970.
    expires: u64,
}

impl KeyUse {
    /// A use that is not stored yet. The key of a tenant must not suppress a message
    /// of another domain.
    pub fn new(tenant: Option<&str>, key: &Value, content: &Value, id: String) -> Self {
        let hash = |value: &Value| HEXLOWER.encode(&sha256(value.to_string().as_bytes())[..12]);
        let [tenant, key, content] = [&json!(tenant), &json!([tenant, key]), content].map(hash);
        Self {
            tenant,
            key,
            content,
            id,
            outcome: Outcome::Unknown,
            expires: muster_actors::now().0 + LIFETIME_MILLIS,
        }
    }

    /// Stores the outcome, unless the message is known as sent. Returns the stored use, which has
    /// the id of the first request.
    ///
    /// # Errors
    /// 409: the key was used for another message. 429: the tenant uses too many keys. A failure of
    /// the store is an error too.
    pub async fn store(mut self, outcome: Outcome, system: &System) -> Result<Self, ApiError> {
        let record = self.key[..4].to_owned();
        let now = muster_actors::now().0;
        self.outcome = outcome;
        let change = |stored: Option<&Vec<Self>>| {
            let valid = stored
                .into_iter()
                .flatten()
                .filter(|it| it.expires > now)
                .cloned();
            let (mut own, mut all): (Vec<_>, Vec<_>) = valid.partition(|it| it.key == self.key);
            match own.pop() {
                Some(old) if old.content != self.content && old.outcome != Outcome::Refused => {
                    return Err(ApiError::new(
                        StatusCode::CONFLICT,
                        "this Idempotency-Key was used for another message",
                    ));
                }
                Some(old) if old.outcome == Outcome::Sent || old.outcome == outcome => {
                    self = old;
                    return Ok(None);
                }
                Some(old) => self.id = old.id,
                None if all.iter().filter(|it| it.tenant == self.tenant).count()
                    >= TENANT_KEYS_MAX =>
                {
                    return Err(ApiError::new(
                        StatusCode::TOO_MANY_REQUESTS,
                        "too many idempotency keys are in use",
                    ));
                }
                None => {}
            }
            all.push(self.clone());
            Ok(Some(all))
        };
        KEYS.update(&system.accounts(), &record, change).await?;
        Ok(self)
    }
}
