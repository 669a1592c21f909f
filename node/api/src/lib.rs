//! The frame of the HTTP API under `/api/v1`, for administrators, the dashboard, the command line
//! and programs.
//!
//! Each subject lists its routes with [`operations!`]. For each request, `access` checks the caller,
//! `input` gives the values their normal form, and `placement` chooses the site. The handler then
//! gets a [`caller::Caller`] and the parsed [`addresses`]. It reaches other nodes through [`rpc`],
//! and other sites through [`site_calls`].
//!
//! The OpenAPI document is generated from the routes. It shows the doc comments of the request and
//! response types.

mod access;
pub mod addresses;
pub mod asking;
pub mod caller;
pub mod cookies;
pub mod error;
pub mod forwarding;
pub mod guards;
pub mod idempotency;
mod input;
pub mod lease;
mod metrics;
pub mod openapi;
pub mod paging;
pub mod permission;
pub mod placement;
pub mod qr_code;
pub mod reply;
pub mod requests;
pub mod rpc;
pub mod sessions;
pub mod site_calls;
pub mod state;
mod token_owners;

use actix_web::body::BoxBody;
use actix_web::http::StatusCode;
use actix_web::http::header::CACHE_CONTROL;
use actix_web::middleware::{DefaultHeaders, from_fn};
use actix_web::web::{self, Json, JsonConfig, PathConfig, Payload, QueryConfig, ServiceConfig};
use actix_web::{FromRequest, Handler, HttpRequest, HttpResponse, Resource, Responder, Route};
use futures_util::future::LocalBoxFuture;
use muster_actors::System;
pub use muster_http::API_PATH as PATH;
use serde::Serialize;
use utoipa::ToSchema;

use crate::lease::{api_refusal, with_lease};
use crate::state::Shared;
pub use access::Access;
pub use error::{ApiError, Refusal};
use permission::Permission;

/// The maximum size of a JSON request, in bytes.
const JSON_BYTES_MAX: usize = 64 * 1024;
/// The same for the declaration of a room, which can name thousands of members.
const ROOM_BYTES_MAX: usize = 512 * 1024;

/// The result of a handler.
pub type ApiResult<T = Done> = Result<Json<T>, ApiError>;
/// The result of a handler that creates something.
pub type Created<T> = Result<WithStatus<T, 201>, ApiError>;

/// An empty object: the operation has succeeded.
#[derive(Serialize, ToSchema)]
pub struct Done {}

/// A JSON response with another status than 200.
pub struct WithStatus<T, const STATUS: u16>(pub T);

impl<T: Serialize, const STATUS: u16> Responder for WithStatus<T, STATUS> {
    type Body = BoxBody;

    fn respond_to(self, _: &HttpRequest) -> HttpResponse {
        HttpResponse::build(StatusCode::from_u16(STATUS).unwrap_or_default()).json(self.0)
    }
}

/// A route of the API.
pub struct Operation {
    /// In lower case.
    pub method: &'static str,
    /// The path below [`PATH`], with its parameters in braces.
    pub path: &'static str,
    /// The text for the OpenAPI document.
    pub summary: &'static str,
    /// `module::function`. Generated clients depend on both names, because they give the tag
    /// and the operation id.
    pub handler: &'static str,
    /// The scopes that a caller needs.
    pub permission: Permission,
    /// The route for the method, without a handler.
    pub route: fn() -> Route,
    /// The handler. All have this type, so the program has one copy of the code that actix-web
    /// puts around a handler.
    pub call: fn(HttpRequest, Payload) -> LocalBoxFuture<'static, HttpResponse>,
    /// Adds the arguments and the result of the handler to the OpenAPI document.
    pub describe: fn(&mut openapi::Description<'_>),
    /// Adds the names of the query parameters that the handler reads.
    pub query_names: fn(&mut Vec<String>),
}

impl Operation {
    /// An operator needs the other operations to examine and repair a cluster without a majority.
    fn needs_lease(&self) -> bool {
        let repairs = [
            "/drain",
            "/nodes/",
            "/network/",
            "/cluster/checks",
            "/traces",
        ];
        (self.method, self.path) != ("post", "/session")
            && !repairs.iter().any(|it| self.path.starts_with(it))
    }
}

/// Adds the names of the query parameters that a handler reads.
pub fn query_names<Args: openapi::Argument>(_: impl Handler<Args>, names: &mut Vec<String>) {
    Args::query_names(names);
}

/// Extracts the arguments of a handler, and calls it.
pub fn call<Args: FromRequest + openapi::Argument + 'static>(
    handler: impl Handler<Args, Output: Responder>,
    request: HttpRequest,
    payload: Payload,
) -> LocalBoxFuture<'static, HttpResponse> {
    Box::pin(async move {
        match Args::from_request(&request, &mut payload.into_inner()).await {
            Ok(arguments) => handler
                .call(arguments)
                .await
                .respond_to(&request)
                .map_into_boxed_body(),
            Err(error) => match Args::mistake(&request) {
                Some(mistake) => HttpResponse::from_error(ApiError::bad_request(mistake)),
                None => HttpResponse::from_error(error),
            },
        }
    })
}

/// Builds a list of [`Operation`]s. A row has the summary, the method, the path, the permission and
/// the handler. A handler that has moved keeps its published name after `as`.
#[doc(hidden)]
#[macro_export]
macro_rules! operations {
    ($($(#[doc = $summary:literal])+ $method:ident $path:literal $permission:expr => $handler:path $(as $name:path)?;)*) => {
        &[$($crate::Operation {
            method: stringify!($method),
            path: $path,
            summary: concat!($($summary),+),
            handler: [$(stringify!($name),)? stringify!($handler)][0],
            permission: $permission,
            route: actix_web::web::$method,
            call: |request, payload| $crate::call($handler, request, payload),
            describe: |description| description.handler($handler),
            query_names: |names| $crate::query_names($handler, names),
        }),*]
    };
}

/// The actors of this node, or status 503 while the node starts.
pub fn system(shared: &Shared) -> Result<System, ApiError> {
    shared.system().ok_or_else(ApiError::starting)
}

/// The maximum size of a JSON request to a path below [`PATH`], in bytes.
pub(crate) fn body_bytes_max(path: &str) -> usize {
    if path == "/rules" {
        muster_proto::rules::LIST_BYTES_MAX
    } else if path
        .strip_prefix("/rooms/")
        .is_some_and(|rest| !rest.contains('/'))
    {
        ROOM_BYTES_MAX
    } else if path == "/presence/query" {
        // It has a thousand addresses.
        4 * JSON_BYTES_MAX
    } else {
        JSON_BYTES_MAX
    }
}

/// Serves these operations.
pub fn routes(app: &mut ServiceConfig, operations: impl Iterator<Item = &'static Operation>) {
    // The first fitting path counts. `{` sorts after all letters, so a literal precedes a parameter.
    let mut operations = Vec::from_iter(operations);
    operations.sort_by_key(|operation| operation.path);

    let query = QueryConfig::default().error_handler(|error, _| error::malformed(&error).into());
    let path = PathConfig::default().error_handler(|error, _| error::malformed(&error).into());
    let mut scope = web::scope(PATH)
        .app_data(query)
        .app_data(path)
        .wrap(DefaultHeaders::new().add((CACHE_CONTROL, "no-store")))
        .wrap(from_fn(metrics::record));
    for of_path in operations.chunk_by(|one, next| one.path == next.path) {
        scope = scope.service(resource(of_path));
    }
    app.service(scope.default_service(web::to(|| async {
        <ApiResult>::Err(ApiError::new(
            StatusCode::NOT_FOUND,
            "unknown path: see /api/v1/openapi.json",
        ))
    })));
}

fn resource(operations: &[&'static Operation]) -> Resource {
    let json = JsonConfig::default().error_handler(|error, _| error::malformed(&error).into());
    let path = operations[0].path;
    let mut resource = web::resource(path).app_data(json.limit(body_bytes_max(path)));
    for &operation in operations {
        let checked = from_fn(move |request, next| access::check(operation, request, next));
        let route = (operation.route)().to(operation.call);
        let route = if operation.needs_lease() {
            with_lease(route, api_refusal)
        } else {
            route
        };
        resource = resource.route(route.wrap(checked));
    }
    resource.default_service(web::to(|| async {
        <ApiResult>::Err(ApiError::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "unknown method: see /api/v1/openapi.json",
        ))
    }))
}
