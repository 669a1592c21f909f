//! The delivery status of the messages between two addresses. The site that is asked collects the
//! side of each address from its home.

use std::time::Duration;

use actix_web::web::{Data, Json, Path, Query, ReqData};
use actix_web::{Either, HttpRequest};
use futures_util::future::try_join;
use jid::BareJid;
use muster_actors::{System, now};
use muster_api::addresses::{ContactPath, GivenAddress, PathAddress};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::forwarding::{self, is_forwarded};
use muster_api::site_calls::{Call, other_home};
use muster_api::state::Shared;
use muster_api::{PATH, system};
use muster_proto::authorization::Target;
use muster_proto::options::{HostKind, Options};
use muster_proto::site::SiteId;
use muster_proto::{datetime, uri};
use muster_tenants::routes::rules;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::delivery_status::{
    self, DeliveryStatusPage, PageBounds, Party, Side, SideError, Unexamined,
};

/// The length of a period without a start.
const PERIOD: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// No id of a log is higher. As microseconds since 1970, this is the year 2255.
const MICROS_MAX: u64 = (1 << 53) - 1;
/// The default and the maximum number of messages on a page.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 500;

/// The period and the page.
#[derive(Deserialize, IntoParams)]
pub(super) struct StatusFilter {
    /// The earliest time, such as `2026-01-31` or `2026-01-31T08:00Z`. Default: seven days before the end.
    start: Option<String>,
    /// The latest time. Default: now.
    end: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// From 1 to 500. Default: 100. Messages with the same time stay on one page.
    limit: Option<usize>,
}

impl StatusFilter {
    fn bounds(&self) -> Result<PageBounds, ApiError> {
        let start = self.start.as_deref().map(micros_of).transpose()?;
        let end = self.end.as_deref().map(micros_of).transpose()?;
        if start.zip(end).is_some_and(|(start, end)| start > end) {
            return Err(ApiError::bad_request(
                "the start of the period is later than its end",
            ));
        }
        let default_start = end
            .unwrap_or(now().0 * 1_000)
            .saturating_sub(PERIOD.as_secs() * 1_000_000);

        let cursor = self.after.as_deref().map(|text| {
            let cursor = text
                .parse::<u64>()
                .ok()
                .filter(|micros| *micros < MICROS_MAX);
            cursor.ok_or_else(|| {
                ApiError::bad_request("`after` must be the `next` of an earlier page")
            })
        });
        Ok(PageBounds {
            after: cursor
                .transpose()?
                .unwrap_or(start.unwrap_or(default_start).saturating_sub(1)),
            // The end includes its whole millisecond, so the time of a message can
            // be given as the end.
            until: end.map_or(u64::MAX, |end| end + 999),
            limit: self.limit.unwrap_or(LIMIT).clamp(1, LIMIT_MAX),
        })
    }
}

/// Reads a time as microseconds since 1970.
fn micros_of(text: &str) -> Result<u64, ApiError> {
    let time = datetime::parse(text).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{text:?} is not a time such as 2026-01-31T08:00:00Z"
        ))
    })?;
    Ok(time.0.saturating_mul(1_000).min(MICROS_MAX))
}

impl From<SideError> for ApiError {
    fn from(error: SideError) -> Self {
        match error {
            SideError::Store(error) => error.into(),
            SideError::Request(error) => error.into(),
        }
    }
}

/// Answers a caller with a page. Another site gets only the side of the first address, and
/// builds the page itself.
pub(super) async fn show(
    request: HttpRequest,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(first): PathAddress,
    path: Path<ContactPath>,
    filter: Query<StatusFilter>,
) -> Result<Either<Json<DeliveryStatusPage>, Json<Side>>, ApiError> {
    let system = system(&shared)?;
    let second = bare_address(&path.contact)?;
    if !has_archive(&system.options(), &first) {
        let why = format!(
            "{first} is no account and no room of this server: name the local address first"
        );
        return Err(ApiError::bad_request(why));
    }
    if first == second {
        return Err(ApiError::bad_request("name two different addresses"));
    }
    let bounds = filter.bounds()?;

    caller.record(second.clone());
    caller.record_change("delivery status read".into());

    if is_forwarded(&request) {
        if !system.options().is_here(&first) {
            return Err(ApiError::unavailable(
                "the address has just changed its home; please try again",
            ));
        }
        return Ok(Either::Right(Json(
            Side::read(&system, &first, &second, bounds.after).await?,
        )));
    }

    let reader = SideReader {
        request: &request,
        caller: &caller,
        system: &system,
        after: bounds.after,
    };
    let parties = try_join(reader.party(&first, &second), reader.party(&second, &first)).await?;
    let mut page = delivery_status::page(&<[Party; 2]>::from(parties), bounds);

    for (from, to) in [(&first, &second), (&second, &first)] {
        page.notes
            .extend(rules::note_if_stopped(&system, &caller, from, to).await?);
    }
    Ok(Either::Left(Json(page)))
}

fn bare_address(given: &GivenAddress) -> Result<BareJid, ApiError> {
    given.parsed_bare().map_err(|error| {
        ApiError::bad_request(format!(
            "{given:?} is not an address such as juliet@example.org ({error})"
        ))
    })
}

/// Whether an address can be an account or a room of this server.
fn has_archive(options: &Options, address: &BareJid) -> bool {
    let kind = options.host(address.domain().as_str());
    address.node().is_some() && matches!(kind, Some(HostKind::Users | HostKind::Rooms))
}

/// Reads the sides for one request, with the rights of its caller.
struct SideReader<'a> {
    request: &'a HttpRequest,
    caller: &'a Caller,
    system: &'a System,
    /// See [`PageBounds::after`].
    after: u64,
}

impl SideReader<'_> {
    async fn party(&self, owner: &BareJid, contact: &BareJid) -> Result<Party, ApiError> {
        let options = self.system.options();
        let side = if !has_archive(&options, owner) {
            Err(Unexamined::Foreign)
        } else if !self.caller.may(Target::Address(owner)) {
            Err(Unexamined::Forbidden)
        } else if let Some(home) = other_home(&options, owner)? {
            let side = self.ask_home(home, owner, contact).await;
            side.ok_or_else(|| Unexamined::SiteUnanswered(options.site_name(home)))
        } else {
            Ok(Side::read(self.system, owner, contact, self.after).await?)
        };
        Ok(Party {
            address: owner.clone(),
            side,
        })
    }

    /// The side of an address of another site. That site checks the caller's rights, too. `None`:
    /// it has given no valid answer.
    async fn ask_home(&self, home: SiteId, owner: &BareJid, contact: &BareJid) -> Option<Side> {
        let mut call = forwarding::call(self.request, String::new(), Some(self.caller.known()));
        if let Call::Http(_, call) = &mut call {
            let [owner, contact] = [owner, contact].map(|address| uri::encode(address.as_str()));
            call.uri = format!(
                "{PATH}/delivery-status/{owner}/{contact}?after={}",
                self.after
            );
        }

        let reply = forwarding::send(self.system, home, &call).await.ok()?;
        reply
            .json::<Side>()
            .ok()
            .filter(|side| side.is_valid(self.after))
    }
}
