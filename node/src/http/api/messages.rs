//! Messages that programs send to accounts and rooms.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::time::{Duration, Instant};

use actix_web::dev::Payload;
use actix_web::web::{Data, Json, ReqData};
use actix_web::{FromRequest, HttpRequest};
use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use muster_proto::authorization::Target;
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::site::Location;
use muster_proto::stanza::{MessageType, Stanza};
use muster_proto::xml::{Build, el};
use openssl::sha::sha256;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::path::ParameterIn;

use super::ApiResult;
use super::accounts::users;
use super::caller::Caller;
use super::error::{ApiError, check_stanza};
use super::openapi::{Argument, Description, text_parameter};
use crate::http::state::Shared;

/// The time for which this node keeps an idempotency key. The recipient's owner and its replica keep it equally long.
const KEY_LIFETIME: Duration = Duration::from_secs(600);
/// The number of remembered keys. Beyond it the oldest are removed.
const KEYS_MAX: usize = 10_000;

/// A message.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Message {
    /// An account, one of its clients, or a room.
    to: String,
    /// The text.
    body: String,
    /// The subject.
    subject: Option<String>,
    /// An account of this server; by default the server itself. In a room: a name that no occupant has; by default the
    /// room itself.
    from: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct SendResult {
    id: String,
    /// This node has sent a message with this key before, and did not send it again.
    repeated: bool,
    /// The message waits in the store of this site for the home of its receiver. A later error goes to the account in `from`.
    queued: bool,
}

/// The header `idempotency-key`.
pub(super) struct IdempotencyKey(Option<String>);

impl FromRequest for IdempotencyKey {
    type Error = Infallible;
    type Future = Ready<Result<Self, Infallible>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let key = request.headers().get("idempotency-key").and_then(|key| key.to_str().ok());
        ready(Ok(Self(key.map(str::to_owned))))
    }
}

impl Argument for IdempotencyKey {
    fn describe(description: &mut Description<'_>) {
        let text = "A message with the same key and receiver is sent once in ten minutes.";
        let header = text_parameter("idempotency-key", ParameterIn::Header);
        description.parameter(header.description(Some(text)).build());
    }
}

/// The ids of recently sent messages with an idempotency key. Unlike a key, an id has a fixed size.
#[derive(Default)]
pub(crate) struct SentMessages(Mutex<HashMap<String, Instant>>);

impl SentMessages {
    fn contains(&self, key: &str) -> bool {
        let sent = self.0.lock();
        sent.get(key).is_some_and(|at| at.elapsed() < KEY_LIFETIME)
    }

    fn insert(&self, key: String) {
        let mut sent = self.0.lock();
        if sent.len() >= KEYS_MAX {
            sent.retain(|_, at| at.elapsed() < KEY_LIFETIME);
            let oldest = sent.iter().min_by_key(|(_, at)| **at).map(|(key, _)| key.clone());
            oldest.filter(|_| sent.len() >= KEYS_MAX).map(|key| sent.remove(&key));
        }
        sent.insert(key, Instant::now());
    }
}

/// Whether the home of this receiver cannot be reached or is changing. The site that is asked then handles the message.
pub(super) fn must_wait(options: &Options, to: &Jid) -> bool {
    match options.location(to) {
        Location::Here => false,
        Location::At(site) => options.sites.is_down(site),
        Location::Moving => true,
    }
}

/// Refuses a message that cannot wait here for the home of its receiver.
fn check_queueing(options: &Options, to: &BareJid, has_key: bool) -> Result<(), ApiError> {
    let problem = if options.domain(to.domain().as_str()).is_some() && options.home_record(to).is_none() {
        "only that site knows whether the account exists"
    } else if has_key {
        "only the home can check an Idempotency-Key. Repeat the call later, or send it without the key to let the message wait"
    } else {
        return Ok(());
    };
    let cause = match (options.location(to), options.sites.table()) {
        (Location::At(site), Some(table)) => format!("the site {} cannot be reached now", table.name(site)),
        _ => format!("{to} is moving to another site"),
    };
    Err(ApiError::unavailable(format!("{cause}, and {problem}")))
}

pub(super) async fn send(
    IdempotencyKey(key): IdempotencyKey,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    message: Json<Message>,
) -> ApiResult<SendResult> {
    let (system, users) = users(&shared)?;
    let to = Jid::new(&message.to)
        .map_err(|error| ApiError::bad_request(format!("{:?} is not an address: {error}", message.to)))?;
    caller.record(to.to_bare());
    if system.options().host(to.domain().as_str()).is_some() {
        caller.require(Target::Domain(to.domain().as_str()))?;
    }
    // The key of an administrator must not suppress a message of another domain.
    let account = caller.session().map(|session| format!("{}\n", session.account)).unwrap_or_default();
    let key = key.map(|key| format!("{account}{key} {}", message.to));
    // A repeated message has the same id, so that clients can recognise it, too.
    let id =
        sha256(key.as_deref().map_or_else(|| rand::random::<[u8; 16]>().to_vec(), Into::into).as_slice());
    let id = HEXLOWER.encode(&id[..12]);
    let queued = !system.options().is_here(&to);
    if queued && to.node().is_some() {
        check_queueing(system.options(), &to.to_bare(), key.is_some())?;
    }
    let answer = |repeated| Json(SendResult { id: id.clone(), repeated, queued });
    if key.is_some() && shared.sent.contains(&id) {
        return Ok(answer(true));
    }
    let is_room = shared.options().conference(to.domain().as_str()).is_some();
    let kind = if is_room { MessageType::Groupchat } else { MessageType::Chat };
    let subject = message.subject.as_deref().map(|subject| el("subject", ns::CLIENT).text_of(subject));
    let stanza = Stanza::message(kind).with_to(to.clone()).with_id(&id);
    let stanza = subject
        .iter()
        .fold(stanza, Stanza::with)
        .with(&el("body", ns::CLIENT).text_of(message.body.as_str()));
    if shared.options().domain(to.domain().as_str()).is_some() {
        users.existing(to.to_bare().as_str()).await?;
    }
    let from = match message.from.as_ref().filter(|_| !is_room) {
        Some(from) => {
            caller.authorize(from)?;
            users.existing(from).await?
        }
        None => {
            let domain = caller.permitted().next().map(|domain| domain.name.clone()).unwrap_or_default();
            BareJid::new(&domain).map_err(|error| ApiError::bad_request(error.to_string()))?
        }
    };
    let nick = message.from.as_deref().filter(|_| is_room).map(|name| el("nick", ns::NICK).text_of(name));
    let stanza = nick.iter().fold(stanza, Stanza::with).with_from(from);
    system.send(stanza, key.as_deref()).await?.map(check_stanza).transpose()?;
    key.into_iter().for_each(|_| shared.sent.insert(id.clone()));
    Ok(answer(false))
}
