//! The interface of features. A feature is one specification in one file. It declares its
//! announcements, the requests that it answers, its hooks, and its replicated state.

mod budgets;
mod event;
mod registry;
mod responder;
mod room;
pub mod state;
mod transient;

use minidom::Element;

use crate::entities::machine::{Machine, SessionId, Step, Undo};
use crate::entities::session::{Change, Session};
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::Write;

pub use crate::model::address_kind::AddressKind;
pub use crate::model::feature_table::FEATURES;
pub use budgets::Budgets;
pub use event::{Event, HookPoint};
pub use registry::{Features, Filter, Hooks, NodeChange, NodeHooks, Verdict};
pub use responder::{AccountOrService, Handler, Requests, Responder};
pub use room::{RelayRule, RoomCx, RoomEvent, RoomFilter, RoomHookPoint};
pub use state::{FeatureChange, State, States};
pub use transient::Transient;

/// The specification that a feature implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spec {
    /// Such as `XEP-0199` or `RFC 6121 §2`.
    pub name: &'static str,
    /// The version implemented, empty for an RFC.
    pub version: &'static str,
    /// The title of the specification.
    pub title: &'static str,
}

impl Spec {
    /// A XEP, such as `Spec::xep("XEP-0199", "2.0.1", "XMPP Ping")`.
    pub const fn xep(name: &'static str, version: &'static str, title: &'static str) -> Self {
        Self {
            name,
            version,
            title,
        }
    }
}

/// A specification, implemented in one file.
pub trait Feature: Send + Sync + 'static {
    /// The specification that the feature implements.
    fn spec(&self) -> Spec;

    /// Registers announcements, request handlers and hooks.
    fn register(&self, _hooks: &mut Hooks) {}
}

/// The answer of a feature to a request.
#[derive(Clone, Debug)]
pub enum IqAnswer {
    /// A result.
    Result(Option<Element>),
    /// An error.
    Error(StanzaError),
    /// The feature sends the answer later, for example after a query of the store.
    Deferred,
}

impl<E: Into<StanzaError>> From<Result<Self, E>> for IqAnswer {
    fn from(result: Result<Self, E>) -> Self {
        result.unwrap_or_else(|error| Self::Error(error.into()))
    }
}

/// The facts about one message at an account. They pass from its filters to the hooks of
/// [`Event::Sent`] or [`Event::Delivered`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery {
    /// The id of the message in the account's archive, if it was archived.
    pub archive_id: Option<u64>,
    /// Whether the message was returned to its sender.
    pub is_refused: bool,
    /// Whether the sender has already sent the message to another client of the account.
    pub is_later_copy: bool,
}

/// The context of a hook at an account. With another `M`, the context at a host or at a
/// node of a service.
pub struct Cx<'a, 'e, M: Machine = Session> {
    /// The kind of address that the stanza was sent to.
    pub address_kind: AddressKind,
    /// The machine that runs the hook. Stanzas from a client, and its requests to a host, run at
    /// the sender's session. Other stanzas run at the receiver.
    pub session: &'a mut M,
    /// The client of this account that sends or receives; `None` if the stanza
    /// comes from elsewhere.
    pub sid: Option<SessionId>,
    /// The facts about the stanza that the hook handles.
    pub delivery: Delivery,
    /// The time, the settings, and the changes and effects so far.
    pub step: &'a mut Step<'e, M>,
}

impl<'a, 'e, M: Machine> Cx<'a, 'e, M> {
    /// The context for the hooks of one stanza or event.
    pub fn new(
        address_kind: AddressKind,
        session: &'a mut M,
        sid: Option<SessionId>,
        step: &'a mut Step<'e, M>,
    ) -> Self {
        Self {
            address_kind,
            session,
            sid,
            delivery: Delivery::default(),
            step,
        }
    }
}

impl<'a, 'e> Cx<'a, 'e> {
    /// The context for actions of the account itself, and for answers of the store.
    pub fn of_account(session: &'a mut Session, step: &'a mut Step<'e, Session>) -> Self {
        Self::new(AddressKind::Account, session, None, step)
    }
}

impl Cx<'_, '_> {
    /// Hands a stanza to one of the account's own clients.
    pub fn deliver(&mut self, sid: SessionId, stanza: Stanza) {
        self.session.deliver(sid, stanza, self.step);
    }

    /// Applies a change and replicates it.
    pub fn commit(&mut self, change: Change) {
        self.session.commit(change, self.step);
    }

    /// Changes a feature's state of this account.
    pub fn change<S: State>(&mut self, change: &S::Change) {
        self.commit(Change::Feature(FeatureChange::new::<S>(change)));
    }

    /// Changes a feature's state of one client.
    pub fn change_client<S: State>(&mut self, sid: SessionId, change: &S::Change) {
        let change = FeatureChange::new::<S>(change);
        // Clients repeat the same settings at each login. A setting that changes nothing
        // is not replicated.
        if self
            .session
            .resources
            .get(sid)
            .is_some_and(|client| client.features.would_change(&change))
        {
            self.commit(Change::ClientFeature(sid, change));
        }
    }

    /// Changes a feature's state of this account, and continues when the change is durable. If the
    /// change cannot be stored, it is undone, and an error asks the user to try again.
    pub fn save<S: State>(
        &mut self,
        change: &S::Change,
        then: impl FnOnce(&mut Session, Result<(), StanzaError>, &mut Step<'_, Session>)
        + Send
        + 'static,
    ) {
        self.save_with::<S>(change, vec![], then);
    }

    /// As [`Cx::save`], with further writes in the same atomic batch.
    pub fn save_with<S: State>(
        &mut self,
        change: &S::Change,
        mut writes: Vec<Write>,
        then: impl FnOnce(&mut Session, Result<(), StanzaError>, &mut Step<'_, Session>)
        + Send
        + 'static,
    ) {
        if self.step.is_superseded() {
            return self.step.store(vec![], then);
        }
        let old = self.session.features.json(S::NAME);
        let Some((write, new)) = self.change_stored::<S>(change) else {
            return then(self.session, Ok(()), self.step);
        };
        writes.push(write);
        self.step.on_repetition(|| {
            Undo::State(
                FeatureChange::replace::<S>(old.clone()),
                self.session.features.digest(S::NAME),
            )
        });
        self.step.store(writes, move |session, reply, step| {
            let Err(error) = reply else {
                return then(session, Ok(()), step);
            };
            if session.features.json(S::NAME) == new {
                session.commit(Change::Feature(FeatureChange::replace::<S>(old)), step);
            }
            then(session, Err(error), step);
        });
    }

    /// Changes and stores the state of a feature when no request waits for the result. See
    /// [`Step::persist`].
    pub fn persist<S: State>(&mut self, change: &S::Change) {
        if let Some((write, _)) = self.change_stored::<S>(change) {
            self.step.persist(vec![write]);
        }
    }

    /// Applies a change. Returns the write of the new state and its JSON, unless the
    /// account is anonymous.
    fn change_stored<S: State>(&mut self, change: &S::Change) -> Option<(Write, Option<String>)> {
        self.change::<S>(change);
        let new = self.session.features.json(S::NAME);
        // A small change of a large state writes all of it.
        self.session
            .charge_writing(new.as_ref().map_or(0, String::len), self.step);
        let write = FEATURES.set_or_remove(&self.session.address, S::NAME, new.as_ref());
        (!self.session.anonymous).then_some((write, new))
    }
}

/// The error for a request that no feature answers.
pub(crate) const UNANSWERED: Condition = Condition::ServiceUnavailable;

/// Whether a request has an `id` and one child (RFC 6120 §8.2.3).
pub(crate) fn is_well_formed(iq: &Stanza) -> bool {
    iq.id.is_some() && iq.payload.is_some() && iq.children().len() == 1
}

/// Sends the answer to a request. `None`: no feature answers it.
pub(crate) fn respond(answer: Option<IqAnswer>, iq: &Stanza, step: &mut Step<'_, impl Machine>) {
    match answer {
        Some(IqAnswer::Result(payload)) => step.route(iq.result(payload.as_ref())),
        Some(IqAnswer::Error(error)) => step.refuse(iq, error),
        Some(IqAnswer::Deferred) => {}
        None => step.refuse(iq, UNANSWERED),
    }
}

#[cfg(test)]
mod tests;
