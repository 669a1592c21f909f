//! Messages that programs send to accounts and rooms.

use actix_web::web::{Data, Json, ReqData};
use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use muster_accounts::routes::accounts::users;
use muster_accounts::users::{UserError, Users};
use muster_actors::System;
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::caller::Caller;
use muster_api::error::{ApiError, check_stanza};
use muster_api::idempotency::{IdempotencyKey, KeyUse, Outcome};
use muster_api::placement::is_account;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, system};
use muster_proto::archive::is_message_id;
use muster_proto::authorization::Target;
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::session::{indirect_receivers, submission};
use muster_proto::site::Location;
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};
use muster_proto::xml::reader::{Event, Reader};
use muster_proto::xml::{Build, el};
use muster_rooms::routes::rooms;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

/// Clients trust these children if the sender is a bare address, as it is here
/// (XEP-0280 §11, XEP-0313 §8.2).
const SERVER_PAYLOADS: Facts = Facts::CARBON
    .union(Facts::RESULT)
    .union(Facts::PUBSUB_EVENT);

/// The maximum length of an id that a caller chooses, in bytes.
const ID_BYTES_MAX: usize = 128;

/// A message.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Message {
    /// An account, one of its clients, or a room.
    #[schema(value_type = String)]
    to: GivenAddress,
    /// The text.
    body: Option<String>,
    /// The subject.
    subject: Option<String>,
    /// Further children of the message, as XML.
    payload: Option<String>,
    /// `chat`, `groupchat`, `normal` or `headline`. Default: `groupchat` for a room of this
    /// server, otherwise `chat`.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// An account of this server. A room also accepts the name of a bot. Default: the
    /// server or the room.
    from: Option<String>,
    /// The id that apps, events and archives show: up to 128 ASCII characters. It does not
    /// prevent duplicates. Default: a random id.
    id: Option<String>,
}

impl Message {
    /// Refuses an id that events and archives would not report, or that a URL cannot have.
    fn check_id(&self) -> Result<(), ApiError> {
        let is_valid = |id: &str| {
            id.len() <= ID_BYTES_MAX
                && id.bytes().all(|byte| byte.is_ascii_graphic())
                && is_message_id(id)
        };
        if self.id.as_deref().is_none_or(is_valid) {
            return Ok(());
        }

        Err(ApiError::bad_request(format!(
            "the id needs 1 to {ID_BYTES_MAX} ASCII characters, without spaces and without / \\ ? # %. \
             It cannot begin with a dot, or be a number of 16 digits like an archive_id"
        )))
    }

    /// The values that a repetition with the same key must have too. A message without an id has
    /// no entry for it, so nodes of the previous version compute the same hash.
    fn content(&self) -> Value {
        let texts = [&self.body, &self.subject, &self.payload, &self.kind];
        let id = self.id.is_some().then_some(&self.id);
        texts.into_iter().chain(id).cloned().collect()
    }

    /// The stanza without addresses.
    fn to_stanza(&self, default: MessageType, options: &Options) -> Result<Stanza, ApiError> {
        let kind = match self
            .kind
            .as_deref()
            .map(|name| (name, Kind::parse("message", Some(name))))
        {
            None => Kind::Message(default),
            Some(("chat" | "groupchat" | "normal" | "headline", Some(kind))) => kind,
            Some(_) => {
                return Err(ApiError::bad_request(
                    "the type is chat, groupchat, normal or headline",
                ));
            }
        };
        let mut texts = Stanza::new(kind);
        for (name, text) in [("subject", &self.subject), ("body", &self.body)] {
            for text in text.iter() {
                texts.push(&el(name, ns::CLIENT).text_of(text.as_str()));
            }
        }
        let payload = self.payload.as_deref().unwrap_or_default().trim();
        let xml = format!("{}{payload}", String::from_utf8_lossy(&texts.inner));
        let problem = match read_children(&xml, options) {
            Ok(stanza) if stanza.children().is_empty() => {
                "it needs a body, a subject or a payload with an element".to_owned()
            }
            Ok(stanza) if stanza.facts.intersects(SERVER_PAYLOADS) => {
                "only the server creates carbon copies, archive results and publish-subscribe events"
                    .to_owned()
            }
            Ok(mut stanza) => {
                stanza.kind = kind;
                return Ok(stanza);
            }
            Err(problem) => problem,
        };
        Err(ApiError::bad_request(format!(
            "the message is invalid: {problem}"
        )))
    }
}

/// A message with these children. The reader of client streams checks them, and removes internal
/// elements. The error describes the problem.
pub(super) fn read_children(xml: &str, options: &Options) -> Result<Stanza, String> {
    let xml = format!("<message>{xml}</message>");
    let mut rest = xml.as_bytes();
    match Reader::of_messages(&options.limits.xml()).read(&mut rest) {
        Ok(Some(Event::Stanza(stanza))) if rest.is_empty() => Ok(stanza),
        Ok(Some(Event::Skipped(_, _, error))) | Err(error) => Err(error.to_string()),
        Ok(_) => Err("the payload is not a sequence of complete XML elements".to_owned()),
    }
}

/// Refuses a receiver in a hosted domain in which the caller lacks the scope.
pub(super) fn require_receiver(
    caller: &Caller,
    options: &Options,
    to: &Jid,
) -> Result<(), ApiError> {
    match options.host(to.domain().as_str()) {
        Some(_) => caller.require(Target::Domain(to.domain().as_str())),
        None => Ok(()),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSubject {
    /// An empty text removes the subject.
    subject: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct SendResult {
    /// The id of the message, as in events and archives.
    id: String,
    /// An earlier request with this key has succeeded, so the message was not sent again.
    repeated: bool,
    /// The message waits in the store of this site for the home of its receiver. A later error goes
    /// to the account in `from`.
    queued: bool,
}

/// Refuses a message that cannot wait here for the home of its receiver.
fn check_queueing(options: &Options, to: &BareJid, has_key: bool) -> Result<(), ApiError> {
    let problem = if options.domain(to.domain().as_str()).is_some()
        && options.home_record(to).is_none()
    {
        "only that site knows whether the account exists"
    } else if has_key {
        "only the home can check an Idempotency-Key. Repeat the call later, or send it without the key to let the message wait"
    } else {
        return Ok(());
    };
    let cause = match (options.location(to), options.sites.table()) {
        (Location::At(site), Some(table)) => {
            format!("the site {} cannot be reached now", table.name(site))
        }
        _ => format!("{to} is moving to another site"),
    };
    Err(ApiError::unavailable(format!("{cause}, and {problem}")))
}

/// The account in whose name the caller sends.
async fn sender(caller: &Caller, users: &Users, from: &str) -> Result<BareJid, ApiError> {
    let from = GivenAddress::from(from).bare()?;
    caller.authorize(&from)?;
    let account = users.existing(&from).await?;
    if users.host.providers.is_disabled(&account).await? {
        return Err(UserError::Disabled(account).into());
    }
    Ok(account)
}

pub(super) async fn send(
    IdempotencyKey(key): IdempotencyKey,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    message: Json<Message>,
) -> ApiResult<SendResult> {
    let (system, users) = users(&shared)?;
    let to = message.to.any()?;
    caller.record(to.to_bare());
    let options = &*system.options();
    require_receiver(&caller, options, &to)?;
    message.check_id()?;
    let is_room = options.conference(to.domain().as_str()).is_some();
    let account = match message
        .from
        .as_deref()
        .filter(|from| !is_room || is_account(options, from))
    {
        Some(from) => Some(sender(&caller, &users, from).await?),
        None => None,
    };
    let queued = !system.options().is_here(&to);
    if queued && account.is_none() && to.node().is_some() {
        check_queueing(&system.options(), &to.to_bare(), key.is_some())?;
    }
    let kind = if is_room && to.is_bare() {
        MessageType::Groupchat
    } else {
        MessageType::Chat
    };
    let stanza = message.to_stanza(kind, options)?.with_to(to.clone());
    indirect_receivers(&stanza)
        .iter()
        .try_for_each(|to| require_receiver(&caller, options, to))?;
    if options.domain(to.domain().as_str()).is_some() && !(queued && account.is_some()) {
        users.existing(&to.to_bare()).await?;
    }
    let from = account
        .as_ref()
        .map(|it| it.as_str())
        .or(message.from.as_deref());
    let key = key.map(|key| json!([key, from, to.as_str()]));
    let stanza = match account {
        Some(account) => submission::envelope(&account, stanza),
        None => {
            let nick = message
                .from
                .as_deref()
                .map(|name| el("nick", ns::NICK).text_of(name));
            nick.iter()
                .fold(stanza, Stanza::with)
                .with_from(server_address(&caller, options, &to)?)
        }
    };
    let sender_domain = stanza
        .from
        .as_ref()
        .map(|from| from.domain().to_string())
        .unwrap_or_default();
    let random_id = HEXLOWER.encode(&rand::random::<[u8; 12]>());
    let Some(key) = key else {
        let id = message.id.clone().unwrap_or(random_id);
        system
            .send(stanza.with_id(&id), None)
            .await?
            .map(check_stanza)
            .transpose()?;
        system.usage_counters().count_api_message(&sender_domain);
        return Ok(Json(SendResult {
            id,
            repeated: false,
            queued,
        }));
    };
    let tenant = caller
        .session()
        .map(|session| session.account.as_str())
        .or(caller.token_domain());
    // Entities recognise a duplicate by the id in the key. That id stays random, because a caller
    // can give its own id to several messages.
    let key = KeyUse::new(tenant, &key, &message.content(), random_id)
        .store(Outcome::Unknown, &system)
        .await?;
    let result = SendResult {
        id: message.id.as_ref().unwrap_or(&key.id).clone(),
        repeated: key.outcome == Outcome::Sent,
        queued,
    };
    if !result.repeated {
        send_once(&system, stanza.with_id(&result.id), key).await?;
        system.usage_counters().count_api_message(&sender_domain);
    }
    Ok(Json(result))
}

/// Sends the message of a key, and stores the outcome.
async fn send_once(system: &System, stanza: Stanza, key: KeyUse) -> Result<(), ApiError> {
    let refusal = system
        .send(stanza, Some(&format!("{} {}", key.id, key.content)))
        .await?;
    key.store(
        if refusal.is_some() {
            Outcome::Refused
        } else {
            Outcome::Sent
        },
        system,
    )
    .await?;
    refusal.map(check_stanza).transpose().map(drop)
}

/// The domain of a local receiver, or else the first domain of the caller.
fn server_address(caller: &Caller, options: &Options, to: &Jid) -> Result<BareJid, ApiError> {
    let own = options
        .domains
        .find(to.domain().as_str())
        .map(|(domain, _)| domain);
    let name = own
        .or_else(|| caller.permitted().next())
        .map(|domain| domain.name.clone());
    BareJid::new(&name.unwrap_or_default())
        .map_err(|error| ApiError::bad_request(error.to_string()))
}

pub(super) async fn set_subject(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    new: Json<NewSubject>,
) -> ApiResult {
    let system = system(&shared)?;
    let room = Jid::from(rooms::room(&shared, &jid)?);
    let message = Message {
        to: jid.into(),
        body: None,
        subject: Some(new.into_inner().subject),
        payload: None,
        kind: None,
        from: None,
        id: None,
    };
    let stanza = message.to_stanza(MessageType::Groupchat, &system.options())?;
    let stanza = stanza
        .with_from(server_address(&caller, &system.options(), &room)?)
        .with_to(room);
    system
        .send(stanza, None)
        .await?
        .map(check_stanza)
        .transpose()?;
    Ok(Json(Done {}))
}
