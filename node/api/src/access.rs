//! Authentication and permissions of callers: tokens of the node and of programs, and
//! administrators who have logged in.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::error::ErrorInternalServerError;
use actix_web::http::header::{AUTHORIZATION, CONTENT_TYPE};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::web::{Data, Path};
use actix_web::{Error, FromRequest, HttpMessage, HttpRequest, ResponseError};
use muster_actors::{KeyedSemaphore, Permit};
use muster_base::author::{self, NODE_TOKEN, USER_HEADER};
use muster_config::{Config, Service, tokens};
use muster_http::HttpListener;
use muster_proto::authorization::{Scope, Target};
use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::Mutex;
use serde::Deserialize;

use super::addresses::{GivenAddress, PathAddress};
use super::caller::{Caller, Credential};
use super::error::ApiError;
use super::input::{Reader, check_query_names};
use super::permission::{Permission, ScopeLevel};
use super::{Operation, cookies, placement};
use crate::forwarding::{Forwarded, calling_site};
use crate::state::Shared;

/// The rate limit of each caller or tenant: 200 requests per second, with a burst of the same size.
const RATE: Rate = Rate {
    tokens: 200,
    period: Duration::from_secs(1),
};
/// The number of token buckets above which those of idle callers are removed.
const CALLERS_MAX: usize = 10_000;
/// The number of requests that the administrators and tokens of one domain can have in progress.
const TENANT_REQUESTS_MAX: usize = 16;

/// The configuration of access.
pub struct Access {
    /// The file with the tokens of programs.
    pub(crate) tokens: Option<PathBuf>,
    /// The directory of a development cluster.
    pub cluster_directory: Option<PathBuf>,
    buckets: Mutex<HashMap<String, TokenBucket>>,
    tenant_requests: KeyedSemaphore<String>,
    since: Instant,
}

impl Access {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            tokens: config.admin.tokens_file.clone(),
            cluster_directory: config.admin.cluster_directory.clone(),
            buckets: Mutex::default(),
            tenant_requests: KeyedSemaphore::new(usize::MAX, TENANT_REQUESTS_MAX),
            since: Instant::now(),
        }
    }

    fn is_rate_limited(&self, caller: &str) -> bool {
        let now = self.since.elapsed();
        let mut used = self.buckets.lock();
        if used.len() >= CALLERS_MAX {
            used.retain(|_, bucket| !bucket.is_full(now));
        }
        !used
            .entry(caller.to_owned())
            .or_default()
            .take(1, &RATE, now)
    }
}

/// The address in the path of a request.
#[derive(Deserialize)]
struct AddressPath {
    jid: GivenAddress,
}

/// Calls a handler if the caller has the permission, and logs all changes and all reads of content.
pub(super) async fn check(
    operation: &'static Operation,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    if let Err(refused) = super::idempotency::check(operation, request.request()) {
        return Ok(request.into_response(refused.error_response()));
    }
    let permission = operation.permission;
    if permission.is_public() {
        if let Err(refused) = check_query_names(request.request(), operation.query_names) {
            return Ok(request.into_response(refused.error_response()));
        }
        return Ok(next.call(request).await?.map_into_boxed_body());
    }
    let caller = match admit(permission, request.request()).await {
        Ok(caller) => caller,
        Err(refused) => return Ok(request.into_response(refused.error_response())),
    };
    muster_http::protect_connection(request.request());

    let peer = request.peer_addr().map(|peer| peer.ip());
    let method = request.method().clone();
    let system = request
        .app_data::<Data<Shared>>()
        .and_then(|shared| shared.system());
    if let (Some(system), Some(peer), None) = (system, peer, caller.tenant()) {
        system.admission_queue().note_administrator(peer);
    }
    let mut reader = Reader::new(operation, &caller, request.request());
    let authorization = authorize(&caller, permission, &mut reader, &mut request).await;
    // The token of an invitation is a secret.
    let path = match request.match_info().get("token") {
        Some(_) => format!("{}{}", super::PATH, operation.path),
        None => request.path().to_owned(),
    };
    request.extensions_mut().insert(caller.clone());
    let sender = caller.clone();
    let answer = async move {
        let admitted = async {
            let permit = authorization.and_then(|()| tenant_permit(&sender, request.request()))?;
            // Another site can run an older version, which ignores unknown parameters.
            check_query_names(request.request(), operation.query_names)?;
            if let Some(reader) = &mut reader {
                reader.body(&mut request).await?;
            }
            Ok::<_, ApiError>(permit)
        };
        match admitted.await {
            Ok(_permit) => placement::dispatch(operation, &sender, request, next).await,
            Err(refused) => Ok(request.into_response(refused.error_response())),
        }
    };
    if method == Method::GET && !permission.admits(Scope::Content) {
        let answer = answer.await?;
        if caller.has_record() {
            caller.audit(peer, &method, &path, answer.status());
        }
        return Ok(answer);
    }
    // A change has its own task. Otherwise a client that disconnects could stop it halfway,
    // before the audit log.
    let change = actix_rt::spawn(async move {
        let answer = answer.await;
        let status = answer
            .as_ref()
            .map_or(StatusCode::INTERNAL_SERVER_ERROR, ServiceResponse::status);
        caller.audit(peer, &method, &path, status);
        answer
    });
    change.await.map_err(ErrorInternalServerError)?
}

/// The permit for one request of a tenant. So a tenant has only a few entries in each
/// queue behind the API.
fn tenant_permit(
    caller: &Caller,
    request: &HttpRequest,
) -> Result<Option<Permit<String>>, ApiError> {
    let Some((tenant, shared)) = caller.tenant().zip(request.app_data::<Data<Shared>>()) else {
        return Ok(None);
    };
    shared.access.tenant_requests.try_acquire(format!("{} {tenant}", caller.site.0)).map(Some).ok_or_else(
        || {
            let why = format!(
                "the administrators and tokens of {tenant} have {TENANT_REQUESTS_MAX} requests in progress"
            );
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, why)
        },
    )
}

/// Checks the permission, and gives the URL its normal form before an address in it is checked.
async fn authorize(
    caller: &Caller,
    permission: Permission,
    reader: &mut Option<Reader>,
    request: &mut ServiceRequest,
) -> Result<(), ApiError> {
    let lacks_all = permission.is_for_full_tokens() && caller.is_limited_token();
    if lacks_all || !caller.has_required_scope() {
        if let Some(suspension) = caller.own_suspension() {
            return Err(caller.forbidden(&suspension));
        }

        let names = match caller.session() {
            Some(_) => Vec::from_iter(permission.account_scopes().into_iter().map(Scope::name)),
            None => permission.token_scope_names(),
        };
        return Err(caller.forbidden(&format!(
            "it needs the scope \"{}\"",
            names.join("\" or \"")
        )));
    }

    if let Some(reader) = reader {
        reader.url(request).await?;
    }
    match permission.level {
        ScopeLevel::Cluster => caller.require(Target::Cluster),
        ScopeLevel::Path => {
            let path = Path::<AddressPath>::extract(request.request()).await;
            let path = path.map_err(|error| ApiError::bad_request(error.to_string()))?;
            let address = path.jid.bare()?;
            caller.authorize(&address)?;
            request.extensions_mut().insert(PathAddress(address));
            Ok(())
        }
        ScopeLevel::Handler => Ok(()),
    }
}

async fn admit(permission: Permission, request: &HttpRequest) -> Result<Caller, ApiError> {
    let Some(shared) = request.app_data::<Data<Shared>>() else {
        return Err(ApiError::starting());
    };
    let caller = Caller::new(
        identify(shared, permission, request).await?,
        calling_site(request),
        permission,
        shared.settings.options(),
    );
    // Another site chooses the names of its callers, and must not use up the
    // requests of local ones.
    if shared.access.is_rate_limited(&format!(
        "{} {}",
        caller.site.0,
        caller.tenant().unwrap_or(caller.verified_name())
    )) {
        let why = format!(
            "rate limit exceeded: more than {} requests in a second",
            RATE.tokens
        );
        return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, why));
    }
    Ok(caller)
}

async fn identify(
    shared: &Shared,
    permission: Permission,
    request: &HttpRequest,
) -> Result<Credential, ApiError> {
    let forwarded = request
        .extensions()
        .get::<Forwarded>()
        .and_then(|forwarded| forwarded.0.clone());
    if let Some(caller) = forwarded {
        return Ok(caller.into());
    }
    let header = |name: &str| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    if let Some(presented) =
        header(AUTHORIZATION.as_str()).and_then(|value| value.strip_prefix("Bearer "))
    {
        if !request
            .app_data::<Data<HttpListener>>()
            .is_some_and(|listener| listener.serves(Service::Admin))
        {
            let why = "API tokens are not accepted here: the listener needs \"admin\" in serves";
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, why));
        }
        return identify_token(
            shared,
            presented.trim(),
            header(USER_HEADER).unwrap_or_default(),
        )
        .await;
    }
    let session = cookies::current(shared, permission, request).await?;
    if *request.method() == Method::GET {
        return Ok(Credential::Session(session));
    }
    // Another web site can make a browser send the cookie. But it does not know this token, and
    // cannot send JSON without a preflight request.
    let csrf = session.csrf();
    let is_ours = header("x-csrf-token").is_some_and(|presented| {
        csrf.len() == presented.len() && openssl::memcmp::eq(csrf.as_bytes(), presented.as_bytes())
    });
    let is_json =
        header(CONTENT_TYPE.as_str()).is_none_or(|kind| kind.starts_with("application/json"));
    if !is_ours || !is_json {
        let why = "the request did not come from the dashboard: load the page again";
        return Err(ApiError::new(StatusCode::FORBIDDEN, why));
    }
    Ok(Credential::Session(session))
}

async fn identify_token(
    shared: &Shared,
    presented: &str,
    user: &str,
) -> Result<Credential, ApiError> {
    if tokens::is_node_token(&shared.token_file, presented) {
        return Ok(Credential::Token {
            name: author::claimed(user, NODE_TOKEN),
            scopes: Scope::ALL.to_vec(),
            domain: None,
            id: None,
        });
    }
    let status = shared.settings.status();
    let digest = tokens::StoredToken::digest(presented);
    let stored = status
        .tokens
        .iter()
        .find(|(_, token)| token.digest == digest);
    if let Some((_, token)) = stored
        && token.owner.is_some()
        && let Some(why) = shared
            .token_owners
            .suspension(&super::system(shared)?, token)
            .await?
    {
        let why = format!("the token is suspended: {why}");
        return Err(ApiError::new(StatusCode::UNAUTHORIZED, why));
    }

    let domain = stored.and_then(|(_, token)| token.domain.clone());
    let stored = stored.and_then(|(name, token)| {
        Some((name.clone(), tokens::scopes(&token.scopes.join(",")).ok()?))
    });
    let found = stored.or_else(|| tokens::find(shared.access.tokens.as_deref()?, presented));
    let (name, scopes) = found.ok_or_else(|| {
        if shared.system().is_none() {
            return ApiError::starting();
        }
        let why =
            "the token is wrong: use one from `muster token`, or that in admin-token in the data directory";
        ApiError::new(StatusCode::UNAUTHORIZED, why)
    })?;
    Ok(Credential::Token {
        name: format!("token {name}"),
        scopes,
        domain,
        id: Some(tokens::id(&digest)),
    })
}
