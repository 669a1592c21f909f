//! Requests to the server, to the account and to the conference service, and the features that answer them.

use super::Session;
use crate::hooks::{AddressKind, Answer, Cx, Event, UNANSWERED};
use crate::machine::{Env, Out};
use crate::ns;
use crate::stanza::{Condition, Stanza};

impl Session {
    /// Informs the features about an event, which can concern one client.
    pub(super) fn tell_features(
        &mut self,
        sid: Option<u64>,
        event: &Event<'_>,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        env.features.tell(&mut Cx { place: AddressKind::Account, session: self, sid, env, out }, event);
    }

    /// Answers an IQ to `place`. Results and errors are ignored.
    pub(super) fn answer(&mut self, place: AddressKind, iq: &Stanza, env: &Env<'_>, out: &mut Out<Self>) {
        if !iq.is_request() {
            return;
        }
        let Some(payload) = &iq.payload else { return out.refuse(iq, Condition::BadRequest) };
        // An IQ has an `id` and one child (RFC 6120 §8.2.3).
        if iq.id.is_none() || iq.children().len() != 1 {
            return out.refuse(iq, Condition::BadRequest);
        }
        let sid = self.sid_of_sender(iq);
        let mut cx = Cx { place, session: self, sid, env, out };
        let intercepted = env.features.intercept(&mut cx, iq);
        let is_roster =
            place == AddressKind::Account && *payload.ns == *ns::ROSTER && *payload.name == *"query";
        if is_roster && intercepted.is_none() {
            return self.roster_iq(iq, env, out);
        }
        match intercepted.or_else(|| env.features.answer(&mut cx, iq)) {
            Some(Answer::Result(payload)) => out.route(iq.result(payload.as_ref())),
            Some(Answer::Error(error)) => out.refuse(iq, error),
            Some(Answer::Later) => {}
            None => out.refuse(iq, UNANSWERED),
        }
    }
}
