//! Requests to the server, to the account and to the conference service, and the
//! features that answer them.
//!
//! A request stays [open](crate::machine::OpenRequest) until it is answered, which can need a write
//! to the store. If the owner of the account dies meanwhile, the new owner reverts the request's
//! changes (`revert`) and runs it again.

use jid::BareJid;

use super::{Change, Session};
use crate::entities::hooks::{self, AccountOrService, AddressKind, Cx, Event, Requests, Responder};
use crate::entities::machine::{Machine, SessionId, Step, Undo};
use crate::entities::pubsub::NodeContainer;
use crate::model::options::HostKind;
use crate::ns;
use crate::stanza::{Condition, Stanza};

impl Session {
    /// Informs the features about an event, which can concern one client.
    pub(super) fn notify_features(
        &mut self,
        sid: Option<SessionId>,
        event: &Event<'_>,
        step: &mut Step<'_, Self>,
    ) {
        step.features
            .run_hooks(&mut Cx::new(AddressKind::Account, self, sid, step), event);
    }

    /// Answers an IQ to an address of this kind. Results and errors are ignored.
    pub(super) fn answer(
        &mut self,
        address_kind: AddressKind,
        iq: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        if iq.is_request() {
            // `serve` keeps the request open until its last continuation has run.
            step.serve(step.running(iq), |step| {
                self.serve_request(address_kind, iq, step)
            });
        }
    }

    /// Whether an open request of a former owner can run again. Features need the
    /// session of a client.
    pub(super) fn can_repeat(&self, iq: &Stanza) -> bool {
        let is_of_client = iq
            .from
            .as_ref()
            .is_some_and(|from| from.is_full() && self.is_own(from));
        !is_of_client || self.resources.sid_of(iq.from.as_ref()).is_some()
    }

    /// Reverts a change of an open request. Returns `false` if a later change has superseded it.
    ///
    /// Each `Undo` has what is needed to detect that: a digest of the feature's state or of the
    /// publish-subscribe nodes after the change, or the contact's states before and after it. An
    /// account that does not exist has nothing to revert.
    pub(super) fn revert(&mut self, undo: Undo, step: &mut Step<'_, Self>) -> bool {
        match undo {
            _ if !self.exists => {}
            Undo::State(old, digest) if self.features.digest(old.name()) != digest => return false,
            Undo::Nodes(change) if !self.can_undo(&change) => return false,
            Undo::Contact(contact, states) if self.contact(&contact) != states[1] => return false,
            Undo::State(change, _) | Undo::Nodes(change) => {
                self.commit(Change::Feature(change), step)
            }
            Undo::Contact(contact, states) => _ = self.revert_contact(&contact, *states, step),
        }

        true
    }

    /// Answers a request with a feature, or with the roster. A feature can intercept any request,
    /// including those for the roster.
    pub(super) fn serve_request(
        &mut self,
        address_kind: AddressKind,
        iq: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        // A well-formed request has an id and exactly one child.
        let Some(payload) = iq.payload.as_ref().filter(|_| hooks::is_well_formed(iq)) else {
            return step.refuse(iq, Condition::BadRequest);
        };
        // A suspended or removed domain refuses most requests.
        if let Some(error) = step.options.refusal_while_inactive(iq) {
            return step.refuse(iq, error);
        }

        let sid = self.resources.sid_of(iq.from.as_ref());
        let mut cx = Cx::new(address_kind, self, sid, step);
        let intercepted = cx.step.features.intercept(&mut cx, iq);

        let is_roster = address_kind == AddressKind::Account
            && *payload.ns == *ns::ROSTER
            && *payload.name == *"query";
        if is_roster && intercepted.is_none() {
            return self.roster_iq(iq, step);
        }

        // `respond` sends the feature's answer, or an error if no feature has taken the request.
        hooks::respond(
            intercepted.or_else(|| cx.step.features.answer(&mut cx, iq)),
            iq,
            step,
        );
    }
}

impl AccountOrService for Session {
    fn address(&self) -> &BareJid {
        &self.address
    }

    fn account(&self) -> Option<&Session> {
        Some(self)
    }

    fn account_mut<'a, 'e>(
        &'a mut self,
        step: &'a mut Step<'e, Self>,
    ) -> Option<(&'a mut Session, &'a mut Step<'e, Session>)> {
        Some((self, step))
    }
}

impl Responder for Session {
    fn requests(&mut self) -> &mut Requests<Self> {
        &mut self.transient.requests
    }

    /// A request to a client of the account is delivered directly. The session answers requests for
    /// upload slots, because it has the quota.
    fn send_request(&mut self, iq: Stanza, step: &mut Step<'_, Self>) {
        let host = iq.to.as_ref().and_then(|to| step.options.host(to.as_str()));

        match self.resources.sid_of(iq.to.as_ref()) {
            Some(sid) => self.deliver(sid, iq, step),
            None if host == Some(HostKind::Upload) => self.answer(AddressKind::Upload, &iq, step),
            None => step.route(iq),
        }
    }
}
