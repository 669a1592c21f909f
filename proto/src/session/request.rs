//! Requests that the server sends to clients and to other domains, and their continuations.
//!
//! Requests are not replicated. If the owner dies, the next owner repeats them where it needs the answer.

use std::fmt::{self, Debug, Formatter};

use jid::Jid;
use minidom::Element;

use super::Session;
use crate::machine::{Env, Out, Timestamp};
use crate::stanza::{IqType, Kind, Stanza};

/// The time limit for an answer, in milliseconds.
const TIMEOUT: u64 = 30_000;
/// The number of open requests of one account. Further requests fail at once.
const OPEN_MAX: usize = 256;

/// Continues with the answer; `None` if there was none in time.
type OnAnswer = Box<dyn FnOnce(&mut Session, Option<&Stanza>, &Env<'_>, &mut Out<Session>) + Send>;

struct Request {
    id: Box<str>,
    to: Jid,
    until: Timestamp,
    then: OnAnswer,
}

/// The open requests.
#[derive(Default)]
pub(super) struct Requests(Vec<Request>);

impl Requests {
    pub(super) fn next_timeout(&self) -> Option<Timestamp> {
        self.0.first().map(|request| request.until)
    }
}

/// A copy of a session has no open requests.
impl Clone for Requests {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Debug for Requests {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} requests", self.0.len())
    }
}

impl Session {
    /// Sends a request in the name of this account to a client or another domain, and continues with the answer.
    pub fn request(
        &mut self,
        kind: IqType,
        to: Jid,
        payload: &Element,
        env: &Env<'_>,
        out: &mut Out<Self>,
        then: impl FnOnce(&mut Self, Option<&Stanza>, &Env<'_>, &mut Out<Self>) + Send + 'static,
    ) {
        if self.transient.requests.0.len() >= OPEN_MAX {
            return then(self, None, env, out);
        }
        let id = format!("{:016x}-{}", env.random, self.transient.requests.0.len());
        let iq = Stanza::iq(kind, &id, Some(payload)).with_from(self.address.clone()).with_to(to.clone());
        let until = Timestamp(env.now.0 + TIMEOUT);
        let request = Request { id: id.into(), to: to.clone(), until, then: Box::new(then) };
        self.transient.requests.0.push(request);
        let own = self.resources.iter().find(|resource| resource.jid == to).map(|resource| resource.sid);
        match own {
            Some(sid) => self.deliver(sid, iq, env, out),
            None => out.route(iq),
        }
    }

    /// Handles an answer to the account itself. Only the receiver of the request can answer it.
    pub(super) fn answered(&mut self, answer: &Stanza, env: &Env<'_>, out: &mut Out<Self>) {
        let (Kind::Iq(_), Some(from), Some(id)) = (answer.kind, &answer.from, &answer.id) else { return };
        let requests = &mut self.transient.requests.0;
        if let Some(place) = requests.iter().position(|request| *request.id == **id && request.to == *from) {
            (requests.remove(place).then)(self, Some(answer), env, out);
        }
    }

    /// Continues without an answer for requests whose time is over.
    pub(super) fn expire_requests(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        while self.transient.requests.next_timeout().is_some_and(|until| until <= env.now) {
            (self.transient.requests.0.remove(0).then)(self, None, env, out);
        }
    }
}
