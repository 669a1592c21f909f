//! The session of a remote domain, which external components (XEP-0114) or another server serve.
//!
//! A connection is a managed resource of the domain's address. So stanzas for the domain are delivered in order,
//! survive the death of a node, and wait for a while when the connection is lost. All stanzas from and to the domain
//! pass here.

use jid::FullJid;

use super::managed::{Detached, Managed, Queued};
use super::{Change, Resource, Session, SessionRequest};
use crate::federation::report_in;
use crate::hooks::{AddressKind, Cx, Filter, States, Verdict};
use crate::machine::{Env, Machine, Out, Resumption, SocketId, Timestamp, ToSocket};
use crate::options::RemoteKind;
use crate::stanza::{Condition, ErrorType, Kind, PresenceType, Stanza, StanzaError};
use crate::stream::error::{StreamCondition, StreamError};

/// How long stanzas wait for a component that has lost its connection.
const AWAY_SECONDS_MAX: u32 = 30;

impl Session {
    /// A connection has proved that it may serve the domain. It receives the stanzas that wait for a lost connection.
    pub(super) fn serve_remote(
        &mut self,
        socket: SocketId,
        ask: SessionRequest,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        match (env.options.remote(self.address.as_str()), ask) {
            (Some(RemoteKind::Component), _) => self.serve_component(socket, env, out),
            (Some(RemoteKind::Server), SessionRequest::Bind { resource, .. }) => {
                self.serve_server(socket, resource, env, out);
            }
            _ => out.socket(socket, ToSocket::Refused(Condition::NotAllowed.into())),
        }
    }

    /// Makes a connection known by a name of its own.
    pub(super) fn new_connection(
        &mut self,
        socket: SocketId,
        name: &str,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) -> Option<u64> {
        let jid: FullJid = self.address.with_resource_str(name).ok()?;
        let sid = self.next_sid(env);
        let managed = Managed { nonce: env.random, seconds_max: AWAY_SECONDS_MAX, ..Managed::default() };
        let resource = Resource {
            sid,
            jid,
            socket,
            presence: None,
            priority: 0,
            interested: false,
            directed: vec![],
            managed: Some(Box::new(managed)),
            features: States::default(),
        };
        self.commit(Change::Bound(resource, false), out);
        Some(sid)
    }

    fn next_sid(&self, env: &Env<'_>) -> u64 {
        (env.now.0 * 1_000).max(self.sid_last + 1)
    }

    /// A connection replaces a lost one and takes over its waiting stanzas. The session gets another number. The other
    /// side counts from the start on each connection, so its first stanzas would otherwise look like those of the lost
    /// connection.
    fn take_place(&mut self, lost: u64, socket: SocketId, env: &Env<'_>, out: &mut Out<Self>) -> Option<u64> {
        let mut resource = self.resource(lost)?.clone();
        if resource.socket == socket {
            return Some(lost);
        }
        let sid = self.next_sid(env);
        (resource.sid, resource.socket) = (sid, socket);
        resource.managed.iter_mut().for_each(|managed| managed.heard = 0);
        self.commit(Change::Unbound(lost), out);
        self.commit(Change::Bound(resource, false), out);
        Some(sid)
    }

    /// Informs a connection that it serves the domain, and sends it the waiting stanzas.
    /// Returns the number of its session.
    pub(super) fn go_on_with(
        &mut self,
        sid: u64,
        socket: SocketId,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) -> Option<u64> {
        let sid = self.take_place(sid, socket, env, out)?;
        let acked = self.managed_of(sid).map(Managed::acked)?;
        self.commit(Change::Attached(sid, socket, acked), out);
        let resource = self.resource(sid)?;
        let managed = resource.managed.as_ref()?;
        let (jid, sent) = (resource.jid.clone(), managed.acked());
        let how = Resumption { sid, jid, heard: managed.heard, sent, bytes: managed.bytes };
        out.socket(socket, ToSocket::Resumed(Box::new(how)));
        self.say_again(sid, socket, sent, sent, |queued| queued.stanza.clone(), out);
        Some(sid)
    }

    /// A stanza for the domain, or for an address there.
    pub(super) fn send_out(&mut self, stanza: Stanza, env: &Env<'_>, out: &mut Out<Self>) {
        match env.options.remote(self.address.as_str()) {
            Some(RemoteKind::Component) => self.send_to_component(stanza, env, out),
            Some(RemoteKind::Server) => self.send_to_server(stanza, env, out),
            None => out.refuse(&stanza, env.options.federation.rules().refusal(self.address.as_str())),
        }
    }

    /// The other side says something; it speaks for its own domain only.
    pub(super) fn take_in(&mut self, sid: u64, mut stanza: Stanza, env: &Env<'_>, out: &mut Out<Self>) {
        let is_own = stanza.from.as_ref().is_some_and(|from| from.domain() == self.address.domain());
        if !is_own || stanza.to.is_none() {
            return;
        }
        match env.options.remote(self.address.as_str()) {
            Some(RemoteKind::Component) => self.take_in_of_component(sid, &mut stanza, out),
            Some(RemoteKind::Server) => {
                if let Err(error) = self.charge_domain(sid, &stanza, env, out) {
                    return out.refuse(&stanza, error);
                }
            }
            None => {
                let why = "this server does not federate with yours";
                return self.end(sid, StreamError::because(StreamCondition::PolicyViolation, why), env, out);
            }
        }
        if let Err(error) = self.check_storable(&stanza, env, out) {
            return out.refuse(&stanza, error);
        }
        if report_in(&stanza).is_some() && !self.takes_report(false, env) {
            let text = "Your server has sent too many reports. Please try again in an hour.";
            return out.refuse(&stanza, Condition::ResourceConstraint.text(text).of_type(ErrorType::Wait));
        }
        let mut cx = Cx { place: AddressKind::Account, session: self, sid: Some(sid), env, out };
        match env.features.filter(Filter::FromClient, &mut cx, &mut stanza) {
            Verdict::Pass => out.route(stanza),
            Verdict::Drop => {}
            Verdict::Refuse(error) => out.refuse(&stanza, error),
        }
    }

    /// A connection is lost. Another one replaces it, or the stanzas for the domain wait for a while.
    pub(super) fn remote_lost(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        match env.options.remote(self.address.as_str()) {
            Some(RemoteKind::Component) => {}
            Some(RemoteKind::Server) => return self.server_lost(sid, env, out),
            None => {
                let error = env.options.federation.rules().refusal(self.address.as_str());
                for queued in self.free(sid, out) {
                    refuse_remote(&queued.stanza, error.clone(), out);
                }
                return;
            }
        }
        self.component_lost(sid, env, out);
    }

    /// Stanzas for the domain wait for a connection.
    pub(super) fn let_wait(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let Some(managed) = self.managed_of(sid) else { return };
        let until = Timestamp(env.now.0 + u64::from(managed.seconds_max) * 1_000);
        let detached = Detached { until, sent: managed.sent };
        self.commit(Change::Detached(sid, detached), out);
    }

    /// No connection was made in time, or too many stanzas wait. The senders get errors.
    pub(super) fn give_up_remote(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let error = self.away(env);
        if env.options.remote(self.address.as_str()) == Some(RemoteKind::Server) {
            self.pause_connecting(sid, error.clone(), env);
        }
        for queued in self.free(sid, out) {
            refuse_remote(&queued.stanza, error.clone(), out);
        }
    }

    /// Removes a connection, and returns its unacknowledged stanzas.
    pub(super) fn free(&mut self, sid: u64, out: &mut Out<Self>) -> Vec<Queued> {
        let unacked = self.managed_of(sid).map(|managed| managed.queue.iter().cloned().collect());
        self.commit(Change::Unbound(sid), out);
        unacked.unwrap_or_default()
    }

    /// The error for a sender when no connection was made in time.
    pub(super) fn away(&self, env: &Env<'_>) -> StanzaError {
        let domain = &self.address;
        match env.options.remote(domain.as_str()) {
            Some(RemoteKind::Server) => {
                let text = format!("This was not delivered: the server of {domain} does not answer.");
                Condition::RemoteServerTimeout.text(text)
            }
            _ => {
                let text = format!("{domain} is not connected at the moment. Please try again later.");
                Condition::ServiceUnavailable.text(text).of_type(ErrorType::Wait)
            }
        }
    }

    pub(super) fn managed_of(&self, sid: u64) -> Option<&Managed> {
        self.resource(sid).and_then(|resource| resource.managed.as_deref())
    }
}

/// Informs a sender that the domain cannot be reached. Unavailable presence and probes need no error.
pub(super) fn refuse_remote(stanza: &Stanza, error: StanzaError, out: &mut Out<Session>) {
    if !matches!(stanza.kind, Kind::Presence(PresenceType::Unavailable | PresenceType::Probe)) {
        out.refuse(stanza, error);
    }
}

pub(super) fn is_attached(resource: &Resource) -> bool {
    resource.managed.as_ref().is_none_or(|managed| managed.is_attached())
}
