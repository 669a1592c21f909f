//! Answers the calls of other sites.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use actix_http::Request;
use actix_service::{ServiceExt, ServiceFactory, boxed, map_config};
use actix_web::dev::{AppConfig, ServiceResponse};
use actix_web::web::Data;
use actix_web::{App, Error, HttpMessage, HttpResponse};
use muster_actors::{System, now};
use muster_api::ApiError;
use muster_api::forwarding::{Forwarded, payload};
use muster_api::reply::HttpReply;
use muster_api::rpc::query_all;
use muster_api::sessions::SessionToken;
use muster_api::site_calls::{Call, HttpCall, Origin};
use muster_fleet::rotation::{self, RotationCall, RotationError};
use muster_fleet::sites;
use muster_http::listener::HttpListener;
use muster_pages::{account, sso};
use muster_proto::audit;
use muster_proto::sasl::bearer::BearerError;
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use muster_proto::store::StoreError;
use muster_sites::{HasSite, SiteCall};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{OnceCell, mpsc};

use super::call_limits::CallLimits;
use crate::state::NodeState;

/// Why a call has failed. The calling site shows the text to its user.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error("The other site runs a version that cannot do this. Please upgrade it first.")]
    Unknown,
    #[error("The other site is starting. Please try again.")]
    Starting,
    #[error("The other site is busy. Please try again.")]
    Busy,
    /// The calling site may not send this call.
    #[error("{0}")]
    Refused(String),
    #[error("The token is invalid.")]
    InvalidToken,
    #[error("The forwarded request is invalid.")]
    InvalidRequest,
    #[error("The other site cannot start its HTTP routes.")]
    NoRoutes,
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Logout(#[from] BearerError),
    #[error(transparent)]
    Rotation(#[from] RotationError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The routes for forwarded requests.
type Routes = boxed::RcService<Request, HttpResponse, Error>;

/// A call of any subject.
#[derive(Deserialize)]
#[serde(untagged)]
enum AnyCall {
    Http(Call),
    Rotation(RotationCall),
}

/// Answers the calls of other sites.
struct Responder {
    node: Arc<NodeState>,
    system: System,
    limits: CallLimits,
    /// For clients without TLS and with it. The first request builds them.
    routes: [OnceCell<Routes>; 2],
}

/// Answers the calls of other sites as long as the node runs.
pub fn serve(mut calls: mpsc::Receiver<SiteCall>, system: System, node: Arc<NodeState>) {
    let responder = Rc::new(Responder {
        node,
        system,
        limits: CallLimits::new(),
        routes: Default::default(),
    });
    responder
        .node
        .shared
        .tasks
        .clone()
        .serve("site-calls", async move || {
            while let Some(SiteCall { from, call, result }) = calls.recv().await {
                let responder = responder.clone();
                actix_rt::spawn(async move {
                    let answer = responder.answer(from, call).await;
                    // The calling site may have given up.
                    let _ = result.send(answer.map_err(|error| error.to_string()));
                });
            }
        });
}

impl Responder {
    async fn answer(&self, from: SiteId, call: Value) -> Result<Value, CallError> {
        let call = serde_json::from_value(call).map_err(|_| CallError::Unknown)?;
        if self.node.shared.system().is_none() {
            return Err(CallError::Starting);
        }

        let options = &*self.system.options();
        let senders = match &call {
            AnyCall::Http(call) => call.senders(options),
            AnyCall::Rotation(_) => Senders::Primary,
        };
        if !options.is_among(from, senders) {
            audit!(
                options,
                from,
                audit::SITE_CERTIFICATE,
                request = "api",
                "a request of another site was refused"
            );
            return Err(CallError::Refused(options.site_refusal(from)));
        }

        match call {
            AnyCall::Http(call) => self.answer_http(from, call).await,
            AnyCall::Rotation(call) => self.rotate(call).await,
        }
    }

    async fn rotate(&self, call: RotationCall) -> Result<Value, CallError> {
        let system = &self.system;
        let _permits = self.limits.admit_rotation().await.ok_or(CallError::Busy)?;

        let answer = match call {
            RotationCall::Rotation(step) => {
                let domains = &self.node.shared.stored_domains;
                rotation::answer_site(system, domains, &step)
                    .await
                    .map(Value::from)
            }
            RotationCall::SiteRotation(step) => sites::rotation::execute(system, step, None)
                .await
                .map(Value::from),
        };
        Ok(answer?)
    }

    async fn answer_http(&self, from: SiteId, mut call: Call) -> Result<Value, CallError> {
        let (shared, system) = (&self.node.shared, &self.system);
        let parse = |token: &str| SessionToken::parse(token).ok_or(CallError::InvalidToken);
        if let Call::LogIn(origin, ..) | Call::SignOn(origin, ..) = &mut call {
            origin.site = Some(from);
        }
        let _permits = self.limits.admit(&call).await.ok_or(CallError::Busy)?;

        Ok(match call {
            Call::Http(origin, call) => {
                json!(HttpReply::of(self.run(from, origin, call).await?).await)
            }
            Call::LogIn(origin, account, password, code) => {
                let token = muster_accounts::routes::sessions::log_in_here(
                    shared,
                    &origin,
                    &account,
                    &password,
                    code.as_deref(),
                )
                .await;
                json!(HttpReply::of_login(token.map(|token| token.to_string())).await)
            }
            Call::SignOn(origin, user, page) => {
                let page = serde_json::from_value(page).map_err(|_| CallError::Unknown)?;
                json!(
                    HttpReply::of_login(
                        sso::begin_session(shared, system, &origin, &user, page).await
                    )
                    .await
                )
            }
            Call::Logout(domain, token) => {
                let is_found = self.node.pages.logouts.run(system, &domain, &token).await;
                json!(is_found?)
            }
            Call::Export(token, after) => {
                json!(
                    account::export::answer_site(shared, system, parse(&token)?, after.as_deref())
                        .await
                )
            }
            Call::CheckSession(token) => {
                let token = parse(&token)?.through(Some(from));
                let validity = shared
                    .sessions
                    .check(system.providers(), &token, now())
                    .await;
                json!(validity?)
            }
            Call::EndSession(token) => {
                json!(
                    muster_accounts::routes::sessions::end_session(shared, &parse(&token)?).await?
                )
            }
            Call::Fingerprint(account, token) => {
                let token = parse(&token)?;
                let found = system.providers().exists(&account).await?;
                json!(found.map(|found| token.public_fingerprint(&found)))
            }
            Call::CheckTokenOwner(account) => {
                let is_enabled = system.providers().is_enabled(&account).await?;
                json!(is_enabled && system.options().has_role(&account))
            }
            Call::CopyChanges => {
                system.site().copy.copy_shared().await;
                query_all(system, &muster_tenants::requests::ReadDomains).await;
                query_all(system, &muster_tenants::requests::ReadRules(String::new())).await;
                Value::Null
            }
        })
    }

    async fn run(
        &self,
        from: SiteId,
        origin: Origin,
        call: HttpCall,
    ) -> Result<HttpResponse, CallError> {
        let mut request = Request::with_payload(payload(call.body.into()));
        request
            .extensions_mut()
            .insert(Forwarded(call.caller, from));
        let head = request.head_mut();
        head.method = call.method.parse().map_err(|_| CallError::InvalidRequest)?;
        head.uri = call.uri.parse().map_err(|_| CallError::InvalidRequest)?;
        head.peer_addr = origin.address.map(|address| SocketAddr::new(address, 0));
        for (name, value) in call.headers {
            head.headers.append(
                name.parse().map_err(|_| CallError::InvalidRequest)?,
                value.parse().map_err(|_| CallError::InvalidRequest)?,
            );
        }
        let routes = self.routes[usize::from(origin.is_secure)]
            .get_or_try_init(|| self.build(origin.is_secure));
        let routes = routes.await.map_err(|()| CallError::NoRoutes)?;
        Ok(actix_service::Service::call(routes, request)
            .await
            .unwrap_or_else(HttpResponse::from_error))
    }

    async fn build(&self, is_secure: bool) -> Result<Routes, ()> {
        let listener = Data::new(HttpListener::forwarded(is_secure));
        let app = App::new().app_data(listener.clone());
        let app = app.configure(|app| crate::listeners::routes(app, &listener, &self.node));
        let service = map_config(app, |()| AppConfig::default())
            .new_service(())
            .await?;
        Ok(boxed::rc_service(
            service.map(|response: ServiceResponse| response.into_parts().1),
        ))
    }
}
