//! Requests that the HTTP API sends in the name of a user, and their answers.
//!
//! An [`envelope`] brings the request to the user's session entity. It comes from the address of a
//! node, which no client, component, branch or other server can have. The entity sends the request
//! through the filters for a client, and passes the answer on to that node.
//!
//! The sender is the bare address of the account, which [has no roles](crate::authorization::Requester).
//! The pending requests are replicated, so a new owner passes the answer on and sends no request twice.

use std::collections::BTreeMap;
use std::time::Duration;

use jid::{BareJid, Jid};
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::submission::{SUBMIT, unpack};
use super::{Change, Session};
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{ClusterTime, Env, Machine, Step};
use crate::ns;
use crate::stanza::{Condition, ErrorType, IqType, Kind, Stanza};
use crate::xml::{Build, el};

// queue: Requests that the API has sent as one user | {PENDING_MAX} | concurrent | none | The caller gets an error.

/// The number of unanswered requests of one account.
const PENDING_MAX: usize = 256;
/// The internal child that tells the receiver's answer from a refusal of the envelope.
const ANSWER: &str = "answer";

/// The unanswered requests of an account, by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingRequests(BTreeMap<String, PendingRequest>);

/// One of the [`PendingRequests`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingRequest {
    /// The only address that can answer.
    to: Jid,
    /// The sender of the envelope.
    node: Jid,
    envelope_id: String,
    until: ClusterTime,
}

impl State for PendingRequests {
    type Change = (String, Option<PendingRequest>);
    const NAME: &'static str = "pending-requests";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, (id, request): Self::Change) {
        self.0.remove(&id);
        self.0.extend(request.map(|request| (id, request)));
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.values().map(|request| request.until).min()
    }
}

/// The envelope in which a node gives an account a request to send. The account waits for the
/// answer for `time_max`. The caller must first check that the request has no restriction.
///
/// The envelope has two children, so a node that does not know it answers `bad-request`.
pub fn envelope(
    account: &BareJid,
    kind: IqType,
    to: &Jid,
    payload: &Element,
    time_max: Duration,
) -> Stanza {
    let head = el(SUBMIT, ns::INSPECTION)
        .with("to", to.as_str())
        .with("seconds", time_max.as_secs().to_string());
    let envelope = Stanza::iq(kind, "", Some(&head)).with(payload);
    envelope.with_to(account.clone())
}

/// Whether a stanza is an [`envelope`].
pub fn is_envelope(stanza: &Stanza) -> bool {
    let payload = stanza.payload.as_ref();
    stanza.is_request()
        && payload.is_some_and(|it| (&*it.ns, &*it.name) == (ns::INSPECTION, SUBMIT))
}

/// The answer of the request's receiver, from the response to an [`envelope`]. `None`: the account
/// has refused the envelope.
pub fn answer_in(response: &Stanza) -> Option<Stanza> {
    response.child(ANSWER, ns::INSPECTION)?;
    Some(response.without_internal().into_owned())
}

impl Session {
    /// The request in an [`envelope`], with its sender, and the time limit for its answer.
    pub(super) fn submitted_request(
        &self,
        envelope: &Stanza,
        env: &Env<'_>,
    ) -> Option<(Stanza, Duration)> {
        let (head, request) = unpack(envelope, env)?;
        let time_max = Duration::from_secs(head.attr("seconds")?.parse().ok()?);

        // A client trusts a request from the bare address of its account, such as a roster push.
        let to = request.to.as_ref()?;
        let from = if to.is_full() && self.is_own(to) {
            self.api_address()
        } else {
            self.address.clone().into()
        };
        Some((request.with_from(from), time_max))
    }

    /// Sends the request in an [`envelope`].
    pub(super) fn send_submitted(&mut self, envelope: &Stanza, step: &mut Step<'_, Self>) {
        let read = || {
            let (request, time_max) = self.submitted_request(envelope, step)?;
            let pending = PendingRequest {
                to: request.to.clone()?,
                node: envelope.from.clone()?,
                envelope_id: envelope.id.as_deref()?.to_owned(),
                until: step.now.after(time_max),
            };
            Some((request, pending))
        };
        let Some((request, pending)) = read() else {
            return step.refuse(envelope, Condition::BadRequest);
        };

        if let Err(error) = self.check_active(step) {
            return step.refuse(envelope, error);
        }
        if self.pending_requests().count() >= PENDING_MAX {
            let text = format!("{PENDING_MAX} requests of this account wait for their answers.");
            let error = Condition::ResourceConstraint.text(text);
            return step.refuse(envelope, error.of_type(ErrorType::Wait));
        }

        // The receiver must not learn the id of the envelope, with which it could forge a response.
        let id = format!("api-{:016x}", step.random);
        let request = request.with_id(&id);
        self.set_pending(id, Some(pending), step);

        let refusal = self.send_as_account(request.clone(), step).err();
        if let Some(error) = refusal.and_then(|error| request.error(error)) {
            self.relay_answer(&error, step);
        }
    }

    /// Passes the answer to a pending request on to its node. Other stanzas are ignored.
    pub(super) fn relay_answer(&mut self, answer: &Stanza, step: &mut Step<'_, Self>) {
        let find = || {
            let all = &self.features.get::<PendingRequests>()?.0;
            let (id, request) = all.get_key_value(answer.id.as_deref()?)?;
            let is_answer = matches!(answer.kind, Kind::Iq(IqType::Result | IqType::Error))
                && answer.from.as_ref() == Some(&request.to);
            is_answer.then(|| (id.clone(), request.clone()))
        };
        let Some((id, request)) = find() else { return };

        self.set_pending(id, None, step);
        let response = answer.clone().with(&el(ANSWER, ns::INSPECTION));
        step.route(
            response
                .with_from(self.address.clone())
                .with_to(request.node)
                .with_id(&request.envelope_id),
        );
    }

    /// Forgets the requests whose time is over. Their nodes have the same time limit.
    pub(super) fn expire_submitted(&mut self, step: &mut Step<'_, Self>) {
        let expired = self
            .pending_requests()
            .filter(|(_, request)| request.until <= step.now);
        for id in Vec::from_iter(expired.map(|(id, _)| id.clone())) {
            self.set_pending(id, None, step);
        }
    }

    fn pending_requests(&self) -> impl Iterator<Item = (&String, &PendingRequest)> {
        let all = self.features.get::<PendingRequests>();
        all.into_iter().flat_map(|all| &all.0)
    }

    fn set_pending(
        &mut self,
        id: String,
        request: Option<PendingRequest>,
        step: &mut Step<'_, Self>,
    ) {
        let change = FeatureChange::new::<PendingRequests>(&(id, request));
        self.commit(Change::Feature(change), step);
    }
}
