//! The presence of accounts (RFC 6121 §4): reading that of one or many, and publishing one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::web::{Data, Json, ReqData};
use futures_util::future::{join, join_all};
use futures_util::{StreamExt, stream};
use jid::BareJid;
use muster_actors::System;
use muster_actors::requests::RequestError;
use muster_api::addresses::{GivenAddress, PathAddress};
use muster_api::asking::inspect;
use muster_api::caller::Caller;
use muster_api::error::{ApiError, check_stanza};
use muster_api::forwarding::{self, is_forwarded};
use muster_api::reply::invalid_answer;
use muster_api::site_calls::other_home;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_features::admin::adhoc::inspection::{ClientDetails, InspectPresence};
use muster_proto::authorization::Target;
use muster_proto::ns;
use muster_proto::session::published_presence::{publication, withdrawal};
use muster_proto::site::SiteId;
use muster_proto::stanza::{PresenceType, Stanza};
use muster_proto::versions::RELEASE_0_2;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

use super::accounts::users;
use crate::users::Users;

/// The default and the maximum lifetime of a published presence, in seconds.
const SECONDS_DEFAULT: u64 = 300;
const SECONDS_MAX: u64 = 86_400;
/// The length of a published status, in characters.
const STATUS_CHARS_MAX: usize = 1_000;
/// The number of accounts in one query.
const ACCOUNTS_MAX: usize = 1_000;
/// The number of accounts that one query reads at once.
const READS_MAX: usize = 100;
/// The time limit for the accounts of one query at one site.
const QUERY_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct Presence {
    /// The account.
    jid: String,
    /// Whether contacts see the user as online.
    #[serde(default)]
    #[schema(required = true)]
    available: bool,
    /// The end of the last session, or the present time during a session, in seconds since 1970.
    last_active: Option<u64>,
    /// The clients with a session, the highest priority first.
    clients: Vec<ClientPresence>,
    /// The presence that a program has set.
    published: Option<PublishedPresence>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ClientPresence {
    /// The resource of the client's address.
    resource: String,
    /// Whether the client has sent available presence.
    available: bool,
    /// `away`, `chat`, `dnd` or `xa`.
    show: Option<String>,
    /// The user's status text.
    status: Option<String>,
    /// From -128 to 127.
    priority: i8,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct PublishedPresence {
    /// `away`, `chat`, `dnd` or `xa`.
    show: Option<String>,
    /// The status text.
    status: Option<String>,
    /// From -128 to 127.
    priority: i8,
    /// In seconds since 1970.
    expires: u64,
}

/// A presence to publish.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPresence {
    /// `away`, `chat`, `dnd` or `xa`. Default: simply online.
    show: Option<String>,
    /// The status text, of up to 1,000 characters.
    status: Option<String>,
    /// From -128 to 127. Many apps show the presence with the highest priority. It has no effect on
    /// the delivery of messages. Default: -1.
    priority: Option<i8>,
    /// The time until the presence ends, from 1 second to a day. Default: 300.
    seconds: Option<u64>,
}

/// The accounts whose presence is read.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PresenceQuery {
    /// Up to 1,000 addresses.
    #[schema(value_type = Vec<String>)]
    accounts: Vec<GivenAddress>,
}

/// Each address of the query is in one of the lists, which are sorted by address.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(super) struct PresenceList {
    accounts: Vec<Presence>,
    /// The addresses for which a single request would have failed.
    errors: Vec<PresenceError>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct PresenceError {
    /// The address.
    jid: String,
    /// The code of the error, such as `not_found`, `forbidden` or `timeout`.
    code: String,
    /// The problem and its solution.
    error: String,
}

impl NewPresence {
    fn to_stanza(&self) -> Result<Stanza, ApiError> {
        if !matches!(
            self.show.as_deref(),
            None | Some("away" | "chat" | "dnd" | "xa")
        ) {
            return Err(ApiError::bad_request("show is away, chat, dnd or xa"));
        }

        // XML cannot have the other characters (XML 1.0 §2.2).
        let is_allowed =
            |it: char| matches!(it, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
        let status = self.status.as_deref().unwrap_or_default();
        if status.chars().count() > STATUS_CHARS_MAX || !status.chars().all(is_allowed) {
            return Err(ApiError::bad_request(format!(
                "a status can have {STATUS_CHARS_MAX} characters, and no control characters"
            )));
        }

        let priority = self.priority.unwrap_or(-1).to_string();
        let show = self.show.as_deref().unwrap_or_default();
        let mut presence = Stanza::presence(PresenceType::Available);
        for (name, text) in [("show", show), ("status", status), ("priority", &priority)] {
            if !text.is_empty() {
                presence.push(&el(name, ns::CLIENT).text_of(text));
            }
        }
        Ok(presence)
    }
}

impl PresenceList {
    fn add_error(&mut self, jid: &BareJid, error: &ApiError) {
        self.errors.push(PresenceError {
            jid: jid.to_string(),
            code: error.code().to_owned(),
            error: error.to_string(),
        });
    }

    /// Whether the lists have exactly these addresses. Another site answers only for its own.
    fn covers(&self, accounts: &[BareJid]) -> bool {
        let found = self.accounts.iter().map(|it| it.jid.as_str());
        let mut all = Vec::from_iter(found.chain(self.errors.iter().map(|it| it.jid.as_str())));
        let mut asked = Vec::from_iter(accounts.iter().map(|it| it.as_str()));
        all.sort_unstable();
        asked.sort_unstable();
        all == asked
    }
}

/// The presence of an account of this site. An offline account is not loaded for it.
async fn read(system: &System, users: &Users, jid: &BareJid) -> Result<Presence, ApiError> {
    let mut details = inspect::<InspectPresence>(system, &users.existing(jid).await?).await?;
    details
        .clients
        .sort_by_key(|client| Reverse((client.available, client.priority)));

    let client = |client: ClientDetails| ClientPresence {
        resource: client.resource,
        available: client.available,
        show: client.show,
        status: client.status,
        priority: client.priority,
    };
    let published = details.published.map(|it| PublishedPresence {
        show: it.show,
        status: it.status,
        priority: it.priority,
        expires: it.expires,
    });
    Ok(Presence {
        jid: jid.to_string(),
        available: published.is_some() || details.clients.iter().any(|client| client.available),
        last_active: details.last_active,
        clients: details.clients.into_iter().map(client).collect(),
        published,
    })
}

pub(super) async fn show(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<Presence> {
    let (system, users) = users(&shared)?;
    Ok(Json(read(&system, &users, &jid).await?))
}

pub(super) async fn query(
    request: HttpRequest,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    query: Json<PresenceQuery>,
) -> ApiResult<PresenceList> {
    let (system, users) = users(&shared)?;
    caller.record_change(format!("presence of {} accounts", query.accounts.len()));
    if query.accounts.len() > ACCOUNTS_MAX {
        return Err(ApiError::bad_request(format!(
            "a query can name {ACCOUNTS_MAX} accounts; divide it"
        )));
    }
    let addresses = query.accounts.iter().map(GivenAddress::bare);
    let addresses = addresses.collect::<Result<BTreeSet<_>, _>>()?;

    // The rights come first, so that the caller learns nothing about the accounts of others.
    let options = system.options();
    let home = |jid: &BareJid| -> Result<Option<SiteId>, ApiError> {
        caller.require(Target::Address(jid))?;
        match other_home(&options, jid)? {
            Some(_) if is_forwarded(&request) => Err(ApiError::unavailable(
                "the address has just changed its home; please try again",
            )),
            home => Ok(home),
        }
    };
    let mut all = PresenceList::default();
    let mut here = Vec::new();
    let mut elsewhere = BTreeMap::<_, Vec<_>>::new();
    for jid in addresses {
        match home(&jid) {
            Ok(None) => here.push(jid),
            Ok(Some(site)) => elsewhere.entry(site).or_default().push(jid),
            Err(error) => all.add_error(&jid, &error),
        }
    }

    let others = elsewhere
        .iter()
        .map(|(site, accounts)| read_at(&system, &request, &caller, *site, accounts));
    let (own, others) = join(read_all(&system, &users, &here), join_all(others)).await;
    for list in others.into_iter().chain([own]) {
        all.accounts.extend(list.accounts);
        all.errors.extend(list.errors);
    }

    all.accounts.sort_by(|one, other| one.jid.cmp(&other.jid));
    all.errors.sort_by(|one, other| one.jid.cmp(&other.jid));
    Ok(Json(all))
}

/// Reads accounts of this site side by side.
async fn read_all(system: &System, users: &Users, accounts: &[BareJid]) -> PresenceList {
    let deadline = Instant::now() + QUERY_TIME_MAX;
    let reads = accounts.iter().map(|jid| async move {
        let read = timeout_at(deadline, read(system, users, jid)).await;
        let timeout = |_| Err(RequestError::Timeout.into());
        (jid, read.unwrap_or_else(timeout))
    });
    let mut reads = stream::iter(reads).buffer_unordered(READS_MAX);

    let mut list = PresenceList::default();
    while let Some((jid, read)) = reads.next().await {
        match read {
            Ok(presence) => list.accounts.push(presence),
            Err(error) => list.add_error(jid, &error),
        }
    }
    list
}

/// Asks the home of these accounts. Its failure is an error for each of them.
async fn read_at(
    system: &System,
    request: &HttpRequest,
    caller: &Caller,
    site: SiteId,
    accounts: &[BareJid],
) -> PresenceList {
    let body = json!({ "accounts": accounts }).to_string();
    let call = forwarding::call(request, body, Some(caller.known()));
    let reply = forwarding::send(system, site, &call).await;
    let checked = reply.and_then(|reply| {
        let list: PresenceList = reply.json()?;
        let is_valid = list.covers(accounts);
        is_valid.then_some(list).ok_or_else(invalid_answer)
    });

    checked.unwrap_or_else(|error| {
        let mut list = PresenceList::default();
        for jid in accounts {
            list.add_error(jid, &error);
        }
        list
    })
}

pub(super) async fn publish(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    new: Json<NewPresence>,
) -> ApiResult {
    let (system, users) = users(&shared)?;
    let presence = new.to_stanza()?;
    let seconds = new.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(ApiError::bad_request(format!(
            "a presence can last from 1 to {SECONDS_MAX} seconds"
        )));
    }

    let account = users.existing(&jid).await?;
    system.options().versions.require(RELEASE_0_2)?;
    let request = publication(&account, &presence, Duration::from_secs(seconds));
    check_stanza(system.request(request).await?)?;
    Ok(Json(Done {}))
}

pub(super) async fn withdraw(shared: Data<Shared>, PathAddress(jid): PathAddress) -> ApiResult {
    let (system, users) = users(&shared)?;
    let account = users.existing(&jid).await?;
    // An older node does not know the request, and its cluster has no published presence.
    if system.options().versions.of_cluster() >= RELEASE_0_2 {
        check_stanza(system.request(withdrawal(&account)).await?)?;
    }
    Ok(Json(Done {}))
}
