//! Bound resources (RFC 6120 §7).

use jid::{FullJid, Jid};
use serde::{Deserialize, Serialize};

use super::pacing::belongs_to;
use super::{Change, Session, stream_management};
use crate::base::write_queue::QueueState;
use crate::entities::hooks::{Event, States};
use crate::entities::machine::{
    Env, Machine, SessionId, SessionRequest, SocketId, Step, Timestamp, ToSocket, store_error,
};
use crate::entities::pubsub::Nodes;
use crate::entities::sm_queue::{SmQueue, is_ahead};
use crate::model::accounts::{AccountQuery, Revocation};
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::stream::{StreamCondition, StreamError};

/// Memory of nodes that counts as one record, in bytes.
const RECORD_BYTES: usize = 64;

/// A bound resource.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resource {
    /// The number of the session.
    pub sid: SessionId,
    /// The full JID.
    pub jid: FullJid,
    /// The connection.
    pub socket: SocketId,
    /// The last available presence that the client has broadcast. `None` before the first one and
    /// after `unavailable`. Directed presence does not change it.
    pub presence: Option<Stanza>,
    /// The priority in that presence.
    pub priority: i8,
    /// The client has requested the roster, so it gets roster pushes (RFC 6121 §2.1.6).
    pub interested: bool,
    /// The receivers of its directed presence (RFC 6121 §4.6).
    pub directed: Vec<Jid>,
    /// Set if its stream is managed (XEP-0198).
    pub managed: Option<Box<SmQueue>>,
    /// The state of features for this resource.
    pub features: States,
}

impl Session {
    /// The number of records in the state of the account: contacts, and stanzas that clients have
    /// not acknowledged. A service has the nodes of its users.
    ///
    /// The runtime uses this number as the size of the entity, for example to decide
    /// whether to compress it.
    pub fn records(&self) -> usize {
        let managed = self
            .resources
            .iter()
            .filter_map(|resource| resource.managed.as_ref());
        let unacked: usize = managed.map(|managed| managed.queue.len()).sum();
        let nodes = self
            .features
            .get::<Nodes>()
            .map_or(0, |nodes| nodes.memory() / RECORD_BYTES);

        self.roster.len_max() + unacked + nodes
    }
}

/// The parameters of a request to bind a resource.
pub(super) struct BindRequest {
    pub(super) resource: Option<String>,
    pub(super) anonymous: bool,
    /// The requests that the client sent with its login.
    pub(super) inline: Option<Box<str>>,
    /// The id of the oldest archived message, for the answer to an inline request.
    pub(super) oldest: Option<u64>,
}

impl Resource {
    /// Whether the client has a connection.
    pub fn is_attached(&self) -> bool {
        self.managed
            .as_ref()
            .is_none_or(|managed| managed.is_attached())
    }

    /// Whether the client has sent available presence.
    pub fn is_available(&self) -> bool {
        self.presence.is_some()
    }

    /// Whether the client gets messages to the account (RFC 6121 §4.7.2.3).
    /// A client without stream management gets none once its stream is closing.
    pub fn wants_messages(&self) -> bool {
        self.is_available() && self.priority >= 0 && !self.is_closing()
    }

    /// Whether a revocation ends this session. A session that began after `date` has its number
    /// from a wrong clock, and ends too.
    pub fn is_revoked_by(&self, revocation: &Revocation, date: Timestamp) -> bool {
        revocation.covers(Some(self.jid.resource().as_str()))
            && revocation.except != Some(self.sid)
            && revocation.until.is_none_or(|until| {
                self.sid.started_at() <= until || crate::model::archive::is_ahead(self.sid.0, date)
            })
    }
}

impl Session {
    /// The resource with that session number.
    pub fn resource(&self, sid: SessionId) -> Option<&Resource> {
        self.resources.iter().find(|resource| resource.sid == sid)
    }

    /// The resource with that normalised name (RFC 7622 §3.4).
    pub fn resource_named(&self, name: &str) -> Option<&Resource> {
        self.resources
            .iter()
            .find(|resource| resource.jid.resource().as_str() == name)
    }

    /// The available resources, oldest first.
    pub fn available(&self) -> impl Iterator<Item = &Resource> {
        self.resources
            .iter()
            .filter(|resource| resource.is_available())
    }

    /// Whether `jid` is an address of this account.
    pub fn is_own(&self, jid: &Jid) -> bool {
        belongs_to(jid, &self.address)
    }
}

/// Binding of resources.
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
                let evicted = self.eviction_candidate(name, inline.is_some(), env);
                name.and_then(|name| self.resource_named(name))
                    .or(evicted.filter(|it| it.is_attached()))
            }
            // A session without a connection needs no confirmation, unless the request is outdated:
            // its client has since acknowledged more stanzas than `h`.
            SessionRequest::Resume { id, h } => stream_management::parse_resumption_id(id)
                .and_then(|(sid, _)| self.resource(sid))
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
        if let Some(resource) = self
            .resources
            .iter()
            .find(|resource| resource.socket == socket)
        {
            let sid = resource.sid;
            let jid = resource.jid.clone();
            return self.confirm_bind(socket, sid, jid, &request, step);
        }

        let name = request.resource.as_deref();
        if self.exists || request.anonymous {
            return match self.choose_jid(name, step) {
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

    /// The full JID that the client requested, or a generated one.
    fn choose_jid(&self, request: Option<&str>, env: &Env<'_>) -> Result<FullJid, StanzaError> {
        match request.filter(|request| !request.is_empty()) {
            Some(request) => self
                .address
                .with_resource_str(request)
                .map_err(|_| Condition::BadRequest.text("This cannot be the name of a resource.")),
            None => {
                let name = format!("{:016x}", env.random);
                self.address
                    .with_resource_str(&name)
                    .map_err(|_| Condition::InternalServerError.into())
            }
        }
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
        let old = self
            .resources
            .iter()
            .find(|resource| resource.jid == jid)
            .map(|resource| resource.sid);
        if let Some(old) = old {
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
        let Some(resource) = self.resource(sid) else {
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
