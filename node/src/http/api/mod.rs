//! The HTTP API under `/api/v1` for administrators, the dashboard, the command line and programs.
//!
//! `OPERATIONS` lists all routes with the required permission; `openapi.json` describes them. A test compares the
//! two.

macro_rules! operations {
    ($($method:ident $path:literal $permission:expr => $handler:path;)*) => {
        &[$(Operation {
            #[cfg(test)]
            method: stringify!($method),
            path: $path,
            permission: $permission,
            route: || web::$method().to($handler),
        }),*]
    };
}

mod access;
mod accounts;
mod caller;
mod cluster;
mod earlier;
mod invitations;
mod messages;
mod processes;
mod refused;
mod rooms;
mod rosters;
mod sessions;
#[cfg(test)]
mod tests;

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::CACHE_CONTROL;
use actix_web::middleware::{DefaultHeaders, from_fn};
use actix_web::web::{self, JsonConfig, PathConfig, PayloadConfig, QueryConfig, ServiceConfig};
use actix_web::{Resource, Route};
use muster_proto::authorization::Scope;

pub(crate) use access::Access;
pub use accounts::NewAccount;
pub(crate) use messages::Sent;
pub use refused::Refusal;
use refused::Refused;

/// The path of the API.
pub(crate) const PATH: &str = "/api/v1";
/// The maximum size of a file of accounts, in bytes.
const IMPORT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum size of other requests, in bytes.
const JSON_BYTES_MAX: usize = 64 * 1024;

/// The result of a handler.
type Answer = Result<HttpResponse, Refused>;

/// A route of the API.
struct Operation {
    #[cfg(test)]
    method: &'static str,
    path: &'static str,
    /// The required permission. `None`: no authentication is required.
    permission: Option<(Scope, Extent)>,
    route: fn() -> Route,
}

/// Where the caller needs the scope of an operation.
#[derive(Clone, Copy)]
enum Extent {
    /// In the whole cluster.
    Cluster,
    /// For the address `{jid}` in the path.
    Path,
    /// In at least one domain. The handler authorises each address of the request, or filters its answer.
    Handler,
}

const READ: Option<(Scope, Extent)> = Some((Scope::Read, Extent::Cluster));
const NODES: Option<(Scope, Extent)> = Some((Scope::Nodes, Extent::Cluster));

const fn by_path(scope: Scope) -> Option<(Scope, Extent)> {
    Some((scope, Extent::Path))
}

const fn by_handler(scope: Scope) -> Option<(Scope, Extent)> {
    Some((scope, Extent::Handler))
}

/// All routes, grouped by path.
static OPERATIONS: &[Operation] = operations! {
    get "/openapi.json" None => description;
    post "/session" None => sessions::log_in;
    get "/session" by_handler(Scope::Read) => sessions::show;
    delete "/session" by_handler(Scope::Read) => sessions::log_out;
    get "/status" READ => cluster::status;
    get "/ring" READ => cluster::ring;
    post "/drain" NODES => cluster::drain;
    get "/cluster" READ => cluster::show;
    get "/cluster/events" READ => cluster::events;
    get "/cluster/traffic" READ => cluster::traffic;
    get "/cluster/health" READ => cluster::health;
    get "/cluster/settings" READ => cluster::settings;
    get "/cluster/waiting" by_handler(Scope::Read) => cluster::waiting;
    delete "/nodes/{node}" NODES => cluster::remove;
    post "/nodes/{node}/{action}" NODES => cluster::act;
    get "/accounts" by_handler(Scope::Read) => accounts::list;
    post "/accounts" by_handler(Scope::Accounts) => accounts::create;
    post "/accounts/import" by_handler(Scope::Accounts) => accounts::import;
    get "/accounts/{jid}" by_path(Scope::Read) => accounts::show;
    patch "/accounts/{jid}" by_path(Scope::Accounts) => accounts::change;
    delete "/accounts/{jid}" by_path(Scope::Accounts) => accounts::remove;
    delete "/accounts/{jid}/sessions" by_path(Scope::Accounts) => accounts::end_sessions;
    delete "/accounts/{jid}/sessions/{resource}" by_path(Scope::Accounts) => accounts::end_session;
    get "/accounts/{jid}/roster" by_path(Scope::Read) => rosters::list;
    put "/accounts/{jid}/roster/{contact}" by_path(Scope::Accounts) => rosters::set;
    delete "/accounts/{jid}/roster/{contact}" by_path(Scope::Accounts) => rosters::remove;
    get "/invitations" by_handler(Scope::Accounts) => invitations::list;
    post "/invitations" by_handler(Scope::Accounts) => invitations::invite;
    delete "/invitations/{token}" by_handler(Scope::Accounts) => invitations::revoke;
    get "/rooms" by_handler(Scope::Read) => rooms::list;
    post "/rooms" by_handler(Scope::Rooms) => rooms::create;
    get "/rooms/{jid}" by_path(Scope::Read) => rooms::show;
    delete "/rooms/{jid}" by_path(Scope::Rooms) => rooms::remove;
    post "/messages" by_handler(Scope::Messages) => messages::send;
};

/// The routes.
pub(crate) fn routes(app: &mut ServiceConfig) {
    let json = JsonConfig::default()
        .limit(JSON_BYTES_MAX)
        .error_handler(|error, _| refused::malformed(&error).into());
    let query = QueryConfig::default().error_handler(|error, _| refused::malformed(&error).into());
    let path = PathConfig::default().error_handler(|error, _| refused::malformed(&error).into());
    let mut scope = web::scope(PATH)
        .app_data(json.clone())
        .app_data(query.clone())
        .app_data(path)
        .app_data(PayloadConfig::new(IMPORT_BYTES_MAX))
        .wrap(DefaultHeaders::new().add((CACHE_CONTROL, "no-store")));
    for operations in OPERATIONS.chunk_by(|one, next| one.path == next.path) {
        scope = scope.service(resource(operations));
    }
    for operations in earlier::OPERATIONS.chunk_by(|one, next| one.path == next.path) {
        let resource = resource(operations).app_data(json.clone()).app_data(query.clone());
        app.service(resource.app_data(PayloadConfig::new(IMPORT_BYTES_MAX)));
    }
    app.service(scope.default_service(web::to(|| async {
        Answer::Err(Refused::new(StatusCode::NOT_FOUND, "unknown path: see /api/v1/openapi.json"))
    })));
}

fn resource(operations: &'static [Operation]) -> Resource {
    let mut resource = web::resource(operations[0].path);
    for operation in operations {
        let checked = from_fn(move |request, next| access::check(operation, request, next));
        resource = resource.route((operation.route)().wrap(checked));
    }
    resource
}

/// The description of the API (OpenAPI 3.1).
async fn description() -> HttpResponse {
    HttpResponse::Ok().content_type("application/json").body(include_str!("openapi.json"))
}
