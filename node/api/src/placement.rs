//! The site at which a call of the API runs: the home of its address, the primary site, all sites,
//! or the one that it names.

use std::collections::BTreeSet;
use std::time::Duration;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::web::{Data, Query};
use actix_web::{Error, HttpMessage, HttpRequest, HttpResponse, ResponseError};
use futures_util::future::{join, join_all};
use jid::{BareJid, Jid};
use muster_actors::System;
use muster_proto::invitations::Token;
use muster_proto::options::Options;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, SiteId};
use muster_sites::LIST_TIME_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Operation;
use super::addresses::PathAddress;
use super::caller::Caller;
use super::error::{ApiError, malformed};
use super::paging::Cursor;
use crate::forwarding::{self, is_forwarded};
use crate::reply::{HttpReply, invalid_answer};
use crate::site_calls::{Call, other_home};
use crate::state::Shared;

/// The time for which a change at the primary site waits until the other sites have it.
const COPY_TIME_MAX: Duration = Duration::from_secs(5);

/// The rule that chooses the site of an operation. Without an address, it runs at the site that
/// `?site=` names, or else here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Placement {
    /// Only by that default.
    Asked,
    /// At the home of the address in this part of the path, member of the body, or
    /// parameter of the query.
    Home(&'static str),
    /// At the home of the account that sends a message, or else of its receiver. A message that can
    /// wait for the latter stays here.
    Message,
    /// At the site that the member `site` of the body names.
    Chosen,
    /// At the home of the address in the path. An address without a home is created as with
    /// [`Self::Chosen`].
    HomeOrChosen,
    /// At the primary site.
    Primary,
    /// At the primary site if the query names a domain. Each site has the
    /// revisions of its own keys.
    History,
    /// At all sites. Their pages have their entries in this member.
    List(&'static str),
    /// At the first site that knows the id in the path.
    Holder,
    /// The handler divides the request.
    Divided,
    /// Only at the site that is asked. The operation reads the caller's cookie, or
    /// changes who is trusted.
    Direct,
}

impl Placement {
    fn of(operation: &Operation) -> Self {
        match (operation.method, operation.path) {
            ("put", "/accounts/{jid}" | "/rooms/{jid}") => Self::HomeOrChosen,
            (_, path)
                if ["/accounts/{jid}", "/rooms/{jid}"]
                    .iter()
                    .any(|it| path.starts_with(it)) =>
            {
                Self::Home("jid")
            }
            (_, "/session" | "/cluster/join-tokens" | "/sites/members/{name}")
            | ("post", "/tokens")
            | (_, "/sites/init" | "/sites/tokens" | "/sites/join") => Self::Direct,
            ("post", "/traces") => Self::Home("jid"),
            ("post", "/messages") => Self::Message,
            ("post", "/invitations") => Self::Home("from"),
            ("get", "/invitations") => Self::Home("owner"),
            ("post", "/accounts" | "/rooms") => Self::Chosen,
            ("post", "/accounts/import" | "/accounts/link") => Self::Divided,
            ("get", "/delivery-status/{jid}/{contact}") => Self::Divided,
            ("post", "/presence/query") => Self::Divided,
            ("get", "/accounts" | "/online") => Self::List("accounts"),
            ("get", "/rooms") => Self::List("rooms"),
            (_, "/traces/{id}" | "/invitations/{token}") => Self::Holder,
            ("put", "/rules") => Self::Primary,
            (_, "/settings/revisions" | "/settings/undo") => Self::History,
            ("get", _) => Self::Asked,
            (_, path) if path.starts_with("/groups") || path.starts_with("/domains") => {
                Self::Primary
            }
            _ => Self::Asked,
        }
    }
}

fn parameter(request: &HttpRequest, name: &str) -> Option<String> {
    let mut pairs = url::form_urlencoded::parse(request.query_string().as_bytes());
    pairs
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.into_owned())
}

/// The site with this name.
pub fn find_site(options: &Options, name: &str) -> Result<SiteId, ApiError> {
    let site = options.sites.table().and_then(|table| table.find(name));
    site.ok_or_else(|| {
        ApiError::bad_request(format!(
            "there is no site {name:?}: see `muster site status`"
        ))
    })
}

/// The site that the query names.
pub fn named_site(options: &Options, request: &HttpRequest) -> Result<Option<SiteId>, ApiError> {
    parameter(request, "site")
        .map(|name| find_site(options, &name))
        .transpose()
}

/// The one site that must run a request. `None`: the request names none.
fn choose(
    placement: Placement,
    options: &Options,
    request: &HttpRequest,
    body: &str,
) -> Result<Option<SiteId>, ApiError> {
    let member = |name: &str| {
        Some(
            serde_json::from_str::<Value>(body).ok()?[name]
                .as_str()?
                .to_owned(),
        )
    };
    let chosen = match placement {
        Placement::Direct => {
            let is_other =
                named_site(options, request)?.is_some_and(|site| site != options.sites.me());
            if is_other || is_forwarded(request) {
                let why = "this call is not passed between sites: send it to a node of that site";
                return Err(ApiError::new(StatusCode::FORBIDDEN, why));
            }
            None
        }
        Placement::Primary => Some(SiteId::PRIMARY),
        Placement::History => parameter(request, "domain").map(|_| SiteId::PRIMARY),
        Placement::Chosen => member("site")
            .map(|name| find_site(options, &name))
            .transpose()?,
        Placement::HomeOrChosen => {
            let record = request
                .extensions()
                .get::<PathAddress>()
                .and_then(|address| options.home_record(&address.0));
            let placement = record.map_or(Placement::Chosen, |_| Placement::Home("jid"));
            return choose(placement, options, request, body);
        }
        Placement::Message if member("from").is_some_and(|from| is_account(options, &from)) => {
            return choose(Placement::Home("from"), options, request, body);
        }
        Placement::Message => match member("to").and_then(|to| Jid::new(&to).ok()) {
            Some(to) if !is_forwarded(request) && must_wait(options, &to) => {
                Some(options.sites.me())
            }
            _ => return choose(Placement::Home("to"), options, request, body),
        },
        Placement::Home(name) => {
            let in_path = request
                .match_info()
                .get(name)
                .and_then(muster_proto::uri::decode);
            let text = in_path
                .or_else(|| member(name))
                .or_else(|| parameter(request, name));
            // The handler refuses a malformed address. A domain has no home.
            let address = text
                .and_then(|text| Jid::new(&text).ok())
                .filter(|it| it.node().is_some());
            let home = address
                .map(|it| other_home(options, &it.to_bare()))
                .transpose()?;
            home.map(|home| home.unwrap_or(options.sites.me()))
        }
        _ => None,
    };
    if chosen.is_some() {
        Ok(chosen)
    } else {
        named_site(options, request)
    }
}

/// The call for other sites. It names an invitation only by its digest, because each site
/// could use the token.
fn call(request: &HttpRequest, body: String, caller: &Caller) -> Call {
    let mut call = forwarding::call(request, body, Some(caller.known()));
    if let (Call::Http(_, call), Some(digest)) = (
        &mut call,
        request.match_info().get("token").and_then(digest),
    ) {
        call.uri = format!(
            "{}/invitations/{}",
            super::PATH,
            muster_proto::uri::encode(&digest)
        );
    }
    call
}

/// The form in which lists show the token of an invitation. It does not depend on the domain.
fn digest(token: &str) -> Option<String> {
    Token::parse(token, "invalid").map(|token| Token::stored(token.owner, token.id).to_string())
}

/// Runs an authorised request at its site.
pub(super) async fn dispatch(
    operation: &Operation,
    caller: &Caller,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let here = async |request| Ok::<_, Error>(next.call(request).await?.map_into_boxed_body());
    let system = request
        .app_data::<Data<Shared>>()
        .and_then(|shared| shared.system());
    let placement = Placement::of(operation);
    let needs_homes = !matches!(
        placement,
        Placement::Asked | Placement::Direct | Placement::History
    );
    if needs_homes && !system.as_ref().is_some_and(System::knows_homes) {
        return Ok(request.into_response(ApiError::starting().error_response()));
    }
    let system = system.filter(|system| system.options().sites.is_enabled());
    let Some(system) = system.filter(|_| placement != Placement::Divided) else {
        return here(request).await;
    };
    let body = forwarding::read_body(&mut request).await;
    let chosen = body.and_then(|body| {
        Ok((
            choose(placement, &system.options(), request.request(), &body)?,
            body,
        ))
    });
    let (site, body) = match chosen {
        Ok(chosen) => chosen,
        Err(refused) => return Ok(request.into_response(refused.error_response())),
    };
    let is_first_site = !is_forwarded(request.request());
    let call = call(request.request(), body, caller);
    if let Some(site) = site.filter(|site| *site != system.options().sites.me()) {
        let reply = if is_first_site {
            forwarding::send(&system, site, &call).await
        } else {
            Err(ApiError::unavailable(
                "the address has just changed its home; please try again",
            ))
        };
        let response = reply.and_then(|reply| match placement {
            Placement::List(member) => Ok(HttpResponse::Ok().json(
                page_of(&system.options(), request.request(), member, site, reply)?
                    .into_json(member),
            )),
            _ => Ok(reply.into_response()),
        });
        return Ok(
            request.into_response(response.unwrap_or_else(|refused| refused.error_response()))
        );
    }
    match placement {
        Placement::List(member) if is_first_site && site.is_none() => {
            let (own, others) = join(here(request), ask_peers(&system, &call, LIST_TIME_MAX)).await;
            let (request, own) = own?.into_parts();
            let response = merged(
                &system.options(),
                &request,
                member,
                HttpReply::of(own).await,
                others,
            );
            Ok(ServiceResponse::new(
                request,
                response.unwrap_or_else(|refused| refused.error_response()),
            ))
        }
        Placement::Holder if is_first_site && site.is_none() => {
            let own = here(request).await?;
            let is_unknown = own.status() == StatusCode::NOT_FOUND;
            let other = if is_unknown {
                from_holder(&system, &call).await
            } else {
                None
            };
            Ok(if let Some(other) = other {
                own.into_response(other)
            } else {
                own
            })
        }
        Placement::Primary | Placement::History
            if operation.method != "get" && system.options().sites.is_primary() =>
        {
            let response = here(request).await?;
            if response.status().is_success() {
                // A site that does not answer copies the change later.
                ask_peers::<()>(&system, &Call::CopyChanges, COPY_TIME_MAX).await;
            }
            Ok(response)
        }
        _ => here(request).await,
    }
}

/// Each other site, with its answer if that has come in time.
async fn ask_peers<T: DeserializeOwned>(
    system: &System,
    call: &Call,
    time_max: Duration,
) -> Vec<(SiteId, Option<T>)> {
    let (Some(table), host) = (system.options().sites.table(), &system.accounts()) else {
        return vec![];
    };
    let ask = table.peers().map(|(id, _)| async move {
        let answer = tokio::time::timeout(time_max, call.send(host, id)).await;
        (id, answer.ok().and_then(Result::ok))
    });
    join_all(ask).await
}

/// The response of the other site that knows an id. `None`: all sites have
/// answered that they do not.
async fn from_holder(system: &System, call: &Call) -> Option<HttpResponse> {
    let mut silent = None;
    for (site, reply) in ask_peers::<HttpReply>(system, call, LIST_TIME_MAX).await {
        match reply {
            Some(reply) if reply.status != StatusCode::NOT_FOUND.as_u16() => {
                return Some(reply.into_response());
            }
            Some(_) => {}
            None => silent = Some(system.options().site_name(site)),
        }
    }
    let why = format!(
        "no site that answers knows this, and the site {} cannot be reached now",
        silent?
    );
    Some(ApiError::unavailable(why).error_response())
}

/// One site's page of a list. Another site can run another version, so unknown members pass on.
#[derive(Serialize)]
struct Page {
    /// The unknown members, and known ones with `null` or an unexpected type. They come first, so
    /// the fields below replace them.
    #[serde(flatten)]
    other: Map<String, Value>,
    /// Each list has its own name for this member.
    #[serde(skip)]
    entries: Vec<Entry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    total: Option<u64>,
    /// The names of the nodes that have not answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    unanswered: Option<Vec<Value>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unanswered_sites: Vec<String>,
}

/// An account or a room on a [`Page`].
#[derive(Serialize, Deserialize)]
struct Entry {
    /// A text, because [`attribute`] removes an invalid address and keeps the rest of the page.
    jid: String,
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl Page {
    /// Reads a page whose entries are in `member`.
    fn of(json: Value, member: &str) -> Result<Self, ApiError> {
        fn take<T: DeserializeOwned>(members: &mut Map<String, Value>, name: &str) -> Option<T> {
            let value = T::deserialize(members.get(name)?).ok()?;
            members.remove(name);
            Some(value)
        }

        let Value::Object(mut other) = json else {
            return Err(invalid_answer());
        };
        Ok(Self {
            entries: take(&mut other, member).ok_or_else(invalid_answer)?,
            next: take(&mut other, "next"),
            total: take(&mut other, "total"),
            unanswered: take(&mut other, "unanswered"),
            unanswered_sites: vec![],
            other,
        })
    }

    fn into_json(mut self, member: &str) -> Value {
        self.other.insert(member.to_owned(), json!(self.entries));
        json!(self)
    }
}

/// The page of all sites. An error of this site is the response.
fn merged(
    options: &Options,
    request: &HttpRequest,
    member: &str,
    own: HttpReply,
    others: Vec<(SiteId, Option<HttpReply>)>,
) -> Result<HttpResponse, ApiError> {
    let own = Page::of(own.json()?, member)?;
    let others = others.into_iter().map(|(site, reply)| {
        (
            options.site_name(site),
            reply.and_then(|reply| page_of(options, request, member, site, reply).ok()),
        )
    });
    let all = merge(&cursor(request)?, own, others.collect());
    Ok(HttpResponse::Ok().json(all.into_json(member)))
}

fn cursor(request: &HttpRequest) -> Result<Cursor, ApiError> {
    Query::from_query(request.query_string())
        .map(Query::into_inner)
        .map_err(|error| malformed(&error))
}

/// The checked page of another site.
fn page_of(
    options: &Options,
    request: &HttpRequest,
    member: &str,
    site: SiteId,
    reply: HttpReply,
) -> Result<Page, ApiError> {
    let mut page = Page::of(reply.json()?, member)?;
    // Only these filters remove entries after the page has been read.
    let may_be_short = ["waiting", "search"]
        .iter()
        .any(|name| parameter(request, name).is_some());
    if !is_page(&page, &cursor(request)?, may_be_short) {
        return Err(invalid_answer());
    }
    attribute(&mut page.entries, &options.site_name(site), |address| {
        options.home_record(address).is_some() && !options.is_among(site, Senders::HomeOf(address))
    });
    Ok(page)
}

/// Whether a page has distinct entries within the limit. Its `next` ends the merged page, so `next`
/// must end a full page.
fn is_page(page: &Page, cursor: &Cursor, may_be_short: bool) -> bool {
    let addresses = BTreeSet::from_iter(page.entries.iter().map(|entry| entry.jid.as_str()));
    let is_end = |next: &str| {
        may_be_short || (addresses.len() == cursor.limit() && addresses.last() == Some(&next))
    };
    page.entries.len() <= cursor.limit()
        && addresses.len() == page.entries.len()
        && page
            .next
            .as_deref()
            .is_none_or(|next| next > cursor.after.as_str() && is_end(next))
}

/// Writes the sending site into each entry. It removes addresses that are not normalised or
/// have another home.
fn attribute(entries: &mut Vec<Entry>, site: &str, is_elsewhere: impl Fn(&BareJid) -> bool) {
    let address = |jid: &str| Jid::new(jid).ok().filter(|address| address.as_str() == jid);
    entries.retain(|entry| address(&entry.jid).is_some_and(|it| !is_elsewhere(&it.to_bare())));
    for entry in entries {
        entry.other.insert("site".into(), site.into());
    }
}

/// Merges pages that are sorted by `jid`. The result ends with the page that ends first, so the
/// next page misses no entry.
fn merge(cursor: &Cursor, mut all: Page, others: Vec<(String, Option<Page>)>) -> Page {
    let mut entries = vec![];
    let mut end = all.next.take();
    for (site, page) in others {
        let Some(page) = page else {
            all.unanswered_sites.push(site);
            continue;
        };
        if let Some((own, other)) = all.total.zip(page.total) {
            all.total = Some(own.saturating_add(other));
        }
        if let Some(nodes) = &mut all.unanswered {
            let name = |node: &Value| Some(Value::from(format!("{site}/{}", node.as_str()?)));
            nodes.extend(page.unanswered.iter().flatten().filter_map(name));
        }
        end = end.into_iter().chain(page.next).min();
        entries.extend(page.entries);
    }
    // Of two entries with one address, the map keeps the last, which is that of this site.
    entries.append(&mut all.entries);
    entries.retain(|entry| end.as_ref().is_none_or(|end| entry.jid <= *end));
    let by_address = entries.into_iter().map(|entry| (entry.jid.clone(), entry));
    let (entries, next) = cursor.page(by_address.collect());

    Page {
        entries,
        next: next.or(end),
        ..all
    }
}

/// Whether the home of this receiver cannot be reached or is changing. The site that is asked then
/// handles the message.
pub(super) fn must_wait(options: &Options, to: &Jid) -> bool {
    match options.location(to) {
        Location::Here => false,
        Location::At(site) => options.sites.is_down(site),
        Location::Moving => true,
    }
}

/// Whether `from` has the form of an account of this server. Another text is a name in a room.
pub fn is_account(options: &Options, from: &str) -> bool {
    Jid::new(from)
        .is_ok_and(|it| it.node().is_some() && options.domain(it.domain().as_str()).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(names: &[&str], next: Option<&str>) -> Value {
        json!({ "rooms": Vec::from_iter(names.iter().map(|jid| json!({ "jid": jid }))), "next": next })
    }

    fn rooms(page: Value) -> Page {
        Page::of(page, "rooms").unwrap()
    }

    fn merged(own: Value, other: Value) -> Value {
        let cursor = Query::<Cursor>::from_query("limit=3").unwrap();
        let others = vec![("mantua".into(), Some(rooms(other)))];
        merge(&cursor, rooms(own), others).into_json("rooms")
    }

    #[test]
    fn only_a_full_page_can_end_the_merged_page() {
        let cursor = Query::<Cursor>::from_query("limit=2&after=b").unwrap();
        let is_valid = |names: &[&str], next| is_page(&rooms(page(names, next)), &cursor, false);
        assert!(is_valid(&["c"], None) && is_valid(&["c", "d"], Some("d")));
        for names in [&[][..], &["c"], &["c", "c"], &["c", "d"]] {
            assert!(!is_valid(names, Some("c")), "{names:?}");
        }
        assert!(!is_valid(&["a", "b"], Some("b")));
        assert!(!is_valid(&["c", "d", "e"], None));
        assert!(is_page(&rooms(page(&[], Some("c"))), &cursor, true));
    }

    #[test]
    fn a_site_lists_entries_only_in_its_own_name() {
        let addresses = [
            "ghost@a.lit",
            "juliet@a.lit",
            "Juliet@a.lit",
            "juliet@a.lit/x",
        ];
        let entries = addresses.map(|jid| json!({ "jid": jid, "site": "verona" }));
        let mut entries = rooms(json!({ "rooms": entries })).entries;
        attribute(&mut entries, "mantua", |address| {
            address.as_str() == "juliet@a.lit"
        });
        assert_eq!(
            json!(entries),
            json!([{ "jid": "ghost@a.lit", "site": "mantua" }])
        );
    }

    #[test]
    fn the_digest_of_a_token_finds_its_invitation_and_does_not_open_it() {
        for owner in ["a.lit", "juliet@a.lit"] {
            let token = Token::new(BareJid::new(owner).unwrap(), [7; 12]);
            let digest = digest(&token.to_string()).unwrap();
            assert!(Token::parse(&digest, "a.lit").is_none());
            let found = Token::parse_stored(&digest, "a.lit").unwrap();
            assert_eq!((found.owner, found.id), (token.owner, token.id));
        }
    }

    #[test]
    fn the_unknown_members_of_a_page_pass_on() {
        let page =
            json!({ "rooms": [{ "jid": "a", "age": 1.5 }], "next": null, "total": "?", "new": [] });
        assert_eq!(rooms(page.clone()).into_json("rooms"), page);
    }

    #[test]
    fn a_merged_page_skips_no_entry() {
        assert_eq!(
            merged(page(&["b"], None), page(&["a", "b"], None)),
            page(&["a", "b"], None)
        );
        assert_eq!(
            merged(page(&["a", "d"], None), page(&["b", "c"], None)),
            page(&["a", "b", "c"], Some("c"))
        );
        // A filter has shortened the first page, and its site can still have "d".
        assert_eq!(
            merged(page(&["a"], Some("c")), page(&["b", "e"], None)),
            page(&["a", "b"], Some("c"))
        );
    }

    #[test]
    fn a_merged_page_adds_totals_and_names_what_is_missing() {
        let page = |total: u8, node: &str| {
            rooms(json!({ "rooms": [], "total": total, "unanswered": [node] }))
        };
        let others = vec![
            ("mantua".into(), Some(page(2, "b"))),
            ("padua".into(), None),
        ];
        let all = merge(
            &Query::<Cursor>::from_query("").unwrap(),
            page(1, "a"),
            others,
        )
        .into_json("rooms");
        let found = json!([all["total"], all["unanswered"], all["unanswered_sites"]]);
        assert_eq!(found, json!([3, ["a", "mantua/b"], ["padua"]]));
    }
}
