//! Binding of resources (RFC 6120 §7), and the forced end of a session.

use jid::{BareJid, FullJid};

use super::published_presence::RESOURCE;
use super::{Change, Resource, Session, stream_management};
use crate::base::write_queue::QueueState;
use crate::entities::hooks::{Event, States};
use crate::entities::machine::{
    Env, Machine, SessionId, SessionRequest, SocketId, Step, ToSocket, store_error,
};
use crate::entities::sm_queue::is_ahead;
use crate::model::accounts::AccountQuery;
use crate::stanza::{Condition, StanzaError};
use crate::xml::stream::{StreamCondition, StreamError};

/// The parameters of a request to bind a resource.
pub(super) struct BindRequest {
    pub(super) resource: Option<String>,
    pub(super) anonymous: bool,
    /// The requests that the client sent with its login.
    pub(super) inline: Option<Box<str>>,
    /// The id of the oldest archived message, for the answer to an inline request.
    pub(super) oldest: Option<u64>,
}

/// The full JID that the client requested, or a generated one. The server can override the request
/// (RFC 6120 §7.7).
fn choose_jid(
    account: &BareJid,
    request: Option<&str>,
    env: &Env<'_>,
) -> Result<FullJid, StanzaError> {
    match request.filter(|request| !request.is_empty() && *request != RESOURCE) {
        Some(request) => account
            .with_resource_str(request)
            .map_err(|_| Condition::BadRequest.text("This cannot be the name of a resource.")),
        None => {
            let name = format!("{:016x}", env.random);
            account
                .with_resource_str(&name)
                .map_err(|_| Condition::InternalServerError.into())
        }
    }
}

impl Session {
    /// A connection has logged in and requests a session. If another connection has that session,
    /// the requesting connection must first confirm that it is still open. Requests can be delayed,
    /// so the client may have reconnected through another node since.
    ///
    /// The connection gets `HeldBy` with the other connection. It confirms by sending its request
    /// again, with that connection in `instead_of`.
    pub(super) fn handle_session_request(
        &mut self,
        socket: SocketId,
        ask: SessionRequest,
        instead_of: Option<SocketId>,
        step: &mut Step<'_, Self>,
    ) {
        let unconfirmed = self
            .holder(&ask, step)
            .filter(|holder| instead_of != Some(*holder));
        // Shortly after a failover, the old connection may still repeat stanzas to its session. The
        // request gets `HeldBy` then, even if it was confirmed.
        if let Some(holder) = self
            .repeating_holder(&ask, step)
            .or(unconfirmed)
            .filter(|it| *it != socket)
        {
            return step.socket(socket, ToSocket::HeldBy(holder));
        }

        match ask {
            // A new session is refused while the queue of writes to the store, or a queue of events
            // for external receivers, cannot take its writes.
            SessionRequest::Bind { .. }
                if step.queue == QueueState::Overfull
                    || !crate::entities::events::admits_login(&self.address, step.options) =>
            {
                let text =
                    "The server has no capacity for a new session now. Please try again later.";
                step.socket(
                    socket,
                    ToSocket::Refused(Condition::ResourceConstraint.text(text)),
                );
            }
            SessionRequest::Bind {
                resource,
                anonymous,
                inline,
            } => {
                let request = BindRequest {
                    resource,
                    anonymous,
                    inline,
                    oldest: None,
                };

                // A client that binds with its login (XEP-0386) is told the range of its archive,
                // which needs a query first.
                if request.inline.is_some() {
                    self.bind_inline(socket, request, step)
                } else {
                    self.bind(socket, request, step)
                }
            }
            SessionRequest::Resume { id, h } => self.resume(socket, &id, h, step),
            SessionRequest::Server(_) | SessionRequest::Component => {
                refuse(socket, Condition::NotAllowed, step)
            }
        }
    }

    /// The connection that has the requested session, or whose session the request would evict.
    fn holder(&self, ask: &SessionRequest, env: &Env<'_>) -> Option<SocketId> {
        let holder = match ask {
            SessionRequest::Bind {
                resource, inline, ..
            } => {
                let name = resource.as_deref();
                let evicted =
                    self.resources
                        .eviction_candidate(&self.address, name, inline.is_some(), env);
                name.and_then(|name| self.resources.named(name))
                    .or(evicted.filter(|it| it.is_attached()))
            }
            // A session without a connection needs no confirmation, unless the request is outdated:
            // its client has since acknowledged more stanzas than `h`.
            SessionRequest::Resume { id, h } => stream_management::parse_resumption_id(id)
                .and_then(|(sid, _)| self.resources.get(sid))
                .filter(|it| {
                    let managed = it.managed.as_ref();
                    managed.is_some_and(|managed| {
                        managed.is_attached() || is_ahead(managed.acked(), *h)
                    })
                }),
            SessionRequest::Server(_) | SessionRequest::Component => None,
        };

        holder.map(|resource| resource.socket)
    }

    /// Binds a resource for a connection, or refuses if the account does not exist. A repeated
    /// request gets the same answer again.
    pub(super) fn bind(
        &mut self,
        socket: SocketId,
        request: BindRequest,
        step: &mut Step<'_, Self>,
    ) {
        // The connection has asked before, and the answer was lost with a node.
        if let Some(resource) = self.resources.on_socket(socket) {
            let sid = resource.sid;
            let jid = resource.jid.clone();
            return self.confirm_bind(socket, sid, jid, &request, step);
        }

        let name = request.resource.as_deref();
        if self.exists || request.anonymous {
            return match choose_jid(&self.address, name, step) {
                Ok(jid) => self.add_resource(jid, socket, &request, step),
                Err(error) => refuse(socket, error, step),
            };
        }

        // The client has logged in, so the account may have been created after this
        // machine was loaded.
        step.query(
            AccountQuery::state(&self.address),
            move |session, reply, step| match reply {
                Ok(Some(credentials)) => {
                    session.created(&credentials, step);
                    session.bind(socket, request, step);
                }
                Ok(_) => {
                    let text = "This account does not exist any more.";
                    refuse(socket, Condition::NotAllowed.text(text), step);
                }
                Err(error) => refuse(socket, store_error(&error), step),
            },
        );
    }

    /// Creates the session for `jid` and confirms it to the connection. Sessions that it evicts or
    /// replaces end first.
    fn add_resource(
        &mut self,
        jid: FullJid,
        socket: SocketId,
        request: &BindRequest,
        step: &mut Step<'_, Self>,
    ) {
        // If the account has the maximum number of sessions, one of them ends.
        self.evict_for(&jid, request.inline.is_some(), step);

        // The new session replaces an old one with the same resource (RFC 6120 §7.7.2.2).
        if let Some(old) = self.resources.sid_of(Some(&jid)) {
            let reason = "another client of yours has connected with the same name";
            self.end(
                old,
                StreamError::with_text(StreamCondition::Conflict, reason),
                step,
            );
        }

        // Session numbers rise over all owners of the account. So a late input for an old session
        // never matches a new one.
        let sid = self.sid_last.next_at(step.date.0);
        let resource = Resource {
            sid,
            jid: jid.clone(),
            socket,
            presence: None,
            priority: 0,
            interested: false,
            directed: vec![],
            managed: None,
            features: States::default(),
        };

        self.commit(Change::Bound(resource, request.anonymous), step);
        // The roster gets the current contacts of shared groups before the client can ask for it.
        self.follow_groups(step);
        self.confirm_bind(socket, sid, jid, request, step);
        // A client that binds with its login gets a new resource name each time, so the check above
        // does not find its former session.
        if request.inline.is_some() {
            self.end_previous_session(sid, step);
        }

        self.notify_features(Some(sid), &Event::Bound, step);
    }

    /// Tells the connection its session, with the answers to the requests that came with the login.
    ///
    /// If the connection repeats its bind request, `negotiate` executes these requests again for
    /// the existing session. That is safe: stream management keeps its queue and its resumption id,
    /// and the other requests set the same values again. The range of the archive is computed
    /// again, so it can include newer messages.
    fn confirm_bind(
        &mut self,
        socket: SocketId,
        sid: SessionId,
        jid: FullJid,
        request: &BindRequest,
        step: &mut Step<'_, Self>,
    ) {
        let inline = request
            .inline
            .as_ref()
            .map(|requests| self.negotiate(sid, requests, request.oldest, step));
        step.socket(socket, ToSocket::Bound { sid, jid, inline });
    }

    /// Ends one stream and releases its resource.
    ///
    /// The session cannot be resumed. `close` sends its unavailable presence, and delivers its
    /// unacknowledged messages again.
    pub(super) fn end(&mut self, sid: SessionId, reason: StreamError, step: &mut Step<'_, Self>) {
        let Some(resource) = self.resources.get(sid) else {
            return;
        };

        if resource.is_attached() {
            step.socket(resource.socket, ToSocket::End(reason));
        }

        self.close(sid, step);
    }
}

fn refuse(socket: SocketId, error: impl Into<StanzaError>, step: &mut Step<'_, Session>) {
    step.socket(socket, ToSocket::Refused(error.into()));
}
