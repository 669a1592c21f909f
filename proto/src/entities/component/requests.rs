//! Jabber Component Protocol (XEP-0114): the requests that a connection of a component has not
//! answered. If the connection is lost, their senders get errors.

use std::collections::VecDeque;

use jid::Jid;
use serde::{Deserialize, Serialize};

use crate::stanza::{IqType, Stanza};

/// The greatest number of requests that are remembered for a connection. The oldest are forgotten.
const REQUESTS_MAX: usize = 1_000;

/// The requests that a connection has not answered, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests(VecDeque<Request>);

/// The parts of a request that its answer repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    id: Box<str>,
    from: Box<str>,
    to: Box<str>,
}

/// A change of the open requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestChange {
    /// The connection gets a request.
    Sent(Request),
    /// The request was answered.
    Answered(Request),
}

impl Requests {
    pub(super) fn apply(&mut self, change: RequestChange) {
        let (RequestChange::Sent(request) | RequestChange::Answered(request)) = &change;
        self.0.retain(|known| known != request);
        if let RequestChange::Sent(request) = change {
            self.0.push_back(request);
            self.0.drain(..self.0.len().saturating_sub(REQUESTS_MAX));
        }
    }

    /// All open requests.
    pub fn all(&self) -> Vec<Request> {
        self.0.iter().cloned().collect()
    }
}

impl Request {
    /// The parts of a stanza that are remembered, if it is a request.
    pub fn of(stanza: &Stanza) -> Option<Self> {
        stanza
            .is_request()
            .then(|| Self::between(stanza.id.as_deref(), &stanza.from, &stanza.to))
    }

    fn between(id: Option<&str>, from: &Option<Jid>, to: &Option<Jid>) -> Self {
        let text = |jid: &Option<Jid>| jid.as_ref().map(Jid::as_str).unwrap_or_default().into();
        Self {
            id: id.unwrap_or_default().into(),
            from: text(from),
            to: text(to),
        }
    }

    /// A request with the same head and without content. `None` if it had no sender.
    pub fn to_stanza(&self) -> Option<Stanza> {
        let from = Jid::new(&self.from).ok()?;
        let to = Jid::new(&self.to).ok()?;
        Some(
            Stanza::iq(IqType::Get, &self.id, None)
                .with_from(from)
                .with_to(to),
        )
    }
}

impl RequestChange {
    /// The change that this answer causes.
    pub fn answered(answer: &Stanza) -> Self {
        Self::Answered(Request::between(
            answer.id.as_deref(),
            &answer.to,
            &answer.from,
        ))
    }
}
