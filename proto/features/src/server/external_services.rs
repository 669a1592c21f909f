//! External Service Discovery (XEP-0215): where clients find STUN and TURN servers for calls, with
//! credentials that expire.
//!
//! The server and the TURN server share a secret, so neither has to ask the other ("A REST API For
//! Access To TURN Services", draft-uberti-behave-turn-rest-00).

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use minidom::Element;
use muster_proto::datetime;
use muster_proto::handler;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, HookPoint, Hooks, IqAnswer, Responder, Spec, State,
};
use muster_proto::machine::{ClusterTime, Env, Timestamp};
use muster_proto::ns;
use muster_proto::sasl::Hash;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};
use muster_proto::stun_turn::{CallServer, CallServers};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

/// The lifetime of TURN credentials: one day, as the draft recommends.
const CREDENTIAL_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// XEP-0215.
pub struct ExternalServices;

/// When a client gets new credentials, if it has any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal(Option<ClusterTime>);

impl State for Renewal {
    type Change = ClusterTime;
    const NAME: &'static str = "call-credentials";

    fn apply(&mut self, at: ClusterTime) {
        self.0 = Some(at);
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0
    }
}

impl Feature for ExternalServices {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0215", "1.0.0", "External Service Discovery")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::EXTERNAL_SERVICES]);
        hooks.state::<Renewal>();
        let answer = handler!(|cx, iq| services(cx, iq).into());
        hooks.host_iq(
            AddressKind::Host,
            IqType::Get,
            ns::EXTERNAL_SERVICES,
            "services",
            answer,
        );
        let answer = handler!(|cx, iq| credentials(cx, iq).into());
        hooks.host_iq(
            AddressKind::Host,
            IqType::Get,
            ns::EXTERNAL_SERVICES,
            "credentials",
            answer,
        );
        hooks.on(HookPoint::Timer, |cx, _| renew(cx));
    }
}

/// §3.1, §3.2.
fn services(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let cx = &mut cx.as_account().ok_or_else(not_local)?;
    let request = iq
        .child("services", ns::EXTERNAL_SERVICES)
        .ok_or(Condition::BadRequest)?;
    let kind = request.attr("type");
    let found = offer_services(cx, |server| kind.is_none_or(|kind| server.kind == kind));
    Ok(IqAnswer::Result(Some(
        el("services", ns::EXTERNAL_SERVICES)
            .with_some("type", kind)
            .children_of(found),
    )))
}

/// §3.3.
fn credentials(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let cx = &mut cx.as_account().ok_or_else(not_local)?;
    let request = iq
        .child("credentials", ns::EXTERNAL_SERVICES)
        .ok_or(Condition::BadRequest)?;
    let wanted = request
        .get_child("service", ns::EXTERNAL_SERVICES)
        .ok_or(Condition::BadRequest)?;
    let found = offer_services(cx, |server| {
        let port = wanted
            .attr("port")
            .is_none_or(|port| port == server.port.to_string());
        port && wanted.attr("host") == Some(&server.host)
            && wanted.attr("type") == Some(&server.kind)
    });
    if found
        .iter()
        .any(|service| service.attr("password").is_some())
    {
        Ok(IqAnswer::Result(Some(
            el("credentials", ns::EXTERNAL_SERVICES).children_of(found),
        )))
    } else {
        Err(Condition::ItemNotFound.text("There are no credentials for this service."))
    }
}

fn not_local() -> StanzaError {
    Condition::Forbidden.text("These services are for the users of this server.")
}

/// The selected servers. If they have credentials, a renewal is scheduled for the client.
fn offer_services(cx: &mut Cx<'_, '_>, is_wanted: impl Fn(&CallServer) -> bool) -> Vec<Element> {
    let Some(calls) = cx.step.options.calls.clone() else {
        return vec![];
    };
    let wanted = calls.servers.iter().filter(|server| is_wanted(server));
    let services: Vec<_> = wanted
        .map(|server| service(server, &calls, cx.session, cx.step))
        .collect();
    if let Some(sid) = cx.sid.filter(|_| {
        services
            .iter()
            .any(|service| service.attr("password").is_some())
    }) {
        cx.change_client::<Renewal>(sid, &renewal(cx.step));
    }
    services
}

/// The time of the renewal: after three quarters of the lifetime of the credentials.
fn renewal(env: &Env<'_>) -> ClusterTime {
    env.now.after(CREDENTIAL_LIFETIME * 3 / 4)
}

fn service(server: &CallServer, calls: &CallServers, session: &Session, env: &Env<'_>) -> Element {
    let service = el("service", ns::EXTERNAL_SERVICES)
        .with("type", &*server.kind)
        .with("host", &*server.host)
        .with("port", server.port.to_string())
        .with("transport", &*server.transport);
    let Some(secret) = calls.secret.as_ref().filter(|_| server.is_relay()) else {
        return service;
    };
    let secret = &secret.current();
    let until = env.date.0 / 1_000 + CREDENTIAL_LIFETIME.as_secs();
    // The relay can distinguish its users, but does not learn their addresses.
    let user = Hash::Sha256.hmac(secret, session.address.as_str().as_bytes());
    let user = HEXLOWER.encode(&user[..8]);
    let name = format!("{until}:{user}");
    service
        .with("restricted", "1")
        .with(
            "password",
            STANDARD.encode(Hash::Sha1.hmac(secret, name.as_bytes())),
        )
        .with("username", name)
        .with("expires", datetime::stamp(Timestamp(until * 1_000)))
}

/// §3.2: the server sends new credentials by itself.
fn renew(cx: &mut Cx<'_, '_>) {
    let is_due = |renewal: &Renewal| renewal.0.is_some_and(|at| at <= cx.step.now);
    let clients = cx
        .session
        .resources
        .iter()
        .filter(|client| client.features.get().is_some_and(is_due));
    let clients: Vec<_> = clients
        .map(|client| (client.sid, client.jid.clone()))
        .collect();
    for (sid, jid) in clients {
        let Some(calls) = cx.step.options.calls.clone() else {
            return;
        };
        cx.change_client::<Renewal>(sid, &renewal(cx.step));
        let relays = calls.servers.iter().filter(|server| server.is_relay());
        let services = relays
            .map(|server| service(server, &calls, cx.session, cx.step).with("action", "modify"));
        let services = el("services", ns::EXTERNAL_SERVICES).children_of(services);
        let id = format!("calls-{:016x}", cx.step.random);
        let push = Stanza::iq(IqType::Set, &id, Some(&services));
        cx.deliver(sid, push.with_from(jid.to_domain()).with_to(jid));
    }
}

#[cfg(test)]
mod tests;
