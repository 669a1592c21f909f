//! The two machines that answer requests to a host, and the requests that these
//! machines send themselves.
//!
//! A local client gets its answer from its own [`Session`], so it passes no singleton. All other
//! senders reach the [`Host`].

use std::fmt::{self, Debug, Formatter};
use std::time::Duration;

use jid::{BareJid, Jid};
use minidom::Element;

use super::Cx;
use crate::entities::host::Host;
use crate::entities::machine::{ClusterTime, Machine, Step};
use crate::entities::session::Session;
use crate::stanza::{IqType, Kind, Stanza};

/// The time limit for an answer.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of open requests of one account or host. Further requests fail at once.
const OPEN_MAX: usize = 256;

/// A machine for code that serves both accounts and services.
pub trait AccountOrService: Machine {
    /// The address that clients use: the account or the service.
    fn address(&self) -> &BareJid;

    /// The account, if the machine is its session.
    fn account(&self) -> Option<&Session> {
        None
    }

    /// As [`AccountOrService::account`], with the step.
    fn account_mut<'a, 'e>(
        &'a mut self,
        _step: &'a mut Step<'e, Self>,
    ) -> Option<(&'a mut Session, &'a mut Step<'e, Session>)> {
        None
    }
}

/// A machine that answers requests to a host: the [`Session`] of a local sender, or the [`Host`].
pub trait Responder: AccountOrService {
    /// The open requests of the machine.
    fn requests(&mut self) -> &mut Requests<Self>;

    /// Sends the stanza of a request.
    fn send_request(&mut self, iq: Stanza, step: &mut Step<'_, Self>) {
        step.route(iq);
    }

    /// Sends a request from the address of the machine, and continues with the answer. `None`: no
    /// answer came in 30 s, or 256 requests are open.
    fn request(
        &mut self,
        kind: IqType,
        to: Jid,
        payload: &Element,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, Option<&Stanza>, &mut Step<'_, Self>) + Send + 'static,
    ) {
        self.request_within(TIMEOUT, kind, to, payload, step, then);
    }

    /// As [`Responder::request`], with another time limit.
    fn request_within(
        &mut self,
        timeout: Duration,
        kind: IqType,
        to: Jid,
        payload: &Element,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, Option<&Stanza>, &mut Step<'_, Self>) + Send + 'static,
    ) {
        let open = self.requests().0.len();
        if open >= OPEN_MAX {
            return then(self, None, step);
        }
        let id = format!("{:016x}-{open}", step.random);
        let id = if self.account().is_some() {
            id
        } else {
            step.options.host_request_id(id)
        };
        let iq = Stanza::iq(kind, &id, Some(payload))
            .with_from(self.address().clone())
            .with_to(to.clone());
        let until = step.now.after(timeout);
        let at = self
            .requests()
            .0
            .partition_point(|request| request.until <= until);
        step.keep_request();
        let suspension = step.suspend();
        let then: OnAnswer<Self> = Box::new(|machine, answer, step| {
            step.resume(suspension, |step| then(machine, answer, step))
        });
        self.requests().0.insert(
            at,
            Request {
                id: id.into(),
                to,
                until,
                then,
            },
        );
        self.send_request(iq, step);
    }

    /// Handles an answer to the machine itself. Only the receiver of the request can answer it.
    fn handle_response(&mut self, answer: &Stanza, step: &mut Step<'_, Self>) {
        let (Kind::Iq(_), Some(from), Some(id)) = (answer.kind, &answer.from, &answer.id) else {
            return;
        };
        let requests = &mut self.requests().0;
        if let Some(index) = requests
            .iter()
            .position(|request| *request.id == **id && request.to == *from)
        {
            (requests.remove(index).then)(self, Some(answer), step);
        }
    }

    /// Continues without an answer for requests whose time is over.
    fn expire_requests(&mut self, step: &mut Step<'_, Self>) {
        while self
            .requests()
            .next_timeout()
            .is_some_and(|until| until <= step.now)
        {
            (self.requests().0.remove(0).then)(self, None, step);
        }
    }
}

/// One function for both kinds of [`Responder`]. [`handler!`](crate::handler) builds it.
pub struct Handler<R> {
    /// Runs at the session of an account.
    pub at_session: fn(&mut Cx<'_, '_>, &Stanza) -> R,
    /// Runs at a host.
    pub at_host: fn(&mut Cx<'_, '_, Host>, &Stanza) -> R,
}

/// Builds a [`Handler`] from a function that is generic over [`Responder`], or from a
/// closure that calls one.
#[macro_export]
macro_rules! handler {
    ($function:expr) => {
        $crate::hooks::Handler {
            at_session: $function,
            at_host: $function,
        }
    };
}

impl<'e, M: AccountOrService> Cx<'_, 'e, M> {
    /// The same context with access to the account. `None`: the machine is no session.
    pub fn as_account(&mut self) -> Option<Cx<'_, 'e>> {
        let (session, step) = self.session.account_mut(self.step)?;
        Some(Cx {
            address_kind: self.address_kind,
            session,
            sid: self.sid,
            delivery: self.delivery,
            step,
        })
    }
}

type OnAnswer<M> = Box<dyn FnOnce(&mut M, Option<&Stanza>, &mut Step<'_, M>) + Send>;

struct Request<M: Machine> {
    id: Box<str>,
    to: Jid,
    until: ClusterTime,
    then: OnAnswer<M>,
}

/// Open requests. They are not replicated. If the owner dies, the next owner repeats them where
/// it needs the answer.
pub struct Requests<M: Machine>(Vec<Request<M>>);

impl<M: Machine> Requests<M> {
    pub(crate) fn next_timeout(&self) -> Option<ClusterTime> {
        self.0.first().map(|request| request.until)
    }
}

impl<M: Machine> Default for Requests<M> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// A copy of a machine has no open requests.
impl<M: Machine> Clone for Requests<M> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<M: Machine> Debug for Requests<M> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} requests", self.0.len())
    }
}
