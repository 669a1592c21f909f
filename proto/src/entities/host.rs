//! A hosted domain or one of its services, as a state machine. It serves other servers and
//! components. Local clients get their answers at their own session.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::entities::hooks::{
    self, AccountOrService, AddressKind, Budgets, Cx, Requests, Responder, Transient, Verdict,
};
use crate::entities::machine::{Ask, ClusterTime, Machine, RunningRequest, Step};
use crate::entities::pubsub;
use crate::entities::rules::enforce_at_service;
use crate::model::rules::block_lists::ListEvent;
use crate::stanza::{Condition, Kind, MessageType, PresenceType, Stanza};

/// How often the removal of a remote account repeats its query while the store is unavailable.
const QUERY_RETRIES_MAX: u32 = 20;

/// A hosted domain or service. Only its address is replicated, so a new owner starts
/// with full budgets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Host {
    /// The address, which has no local part.
    pub address: BareJid,
    /// The rate limits of features.
    #[serde(skip)]
    pub budgets: Budgets,
    /// The state of features that is not replicated.
    #[serde(skip)]
    pub transient: Transient,
    #[serde(skip)]
    requests: Requests<Host>,
}

/// A host has no state, so its log only carries its open requests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// A step of an open request.
    InputRecorded,
}

impl Machine for Host {
    type Input = Stanza;
    type Change = Change;

    fn new(address: BareJid) -> Self {
        Self {
            address,
            transient: Transient::default(),
            budgets: Budgets::default(),
            requests: Requests::default(),
        }
    }

    fn handle(&mut self, mut stanza: Stanza, step: &mut Step<'_, Self>) {
        let Some(address_kind) = step
            .options
            .host(self.address.as_str())
            .map(AddressKind::from)
        else {
            return step.refuse(&stanza, step.options.refusal(self.address.as_str()));
        };
        if let Some(event) = ListEvent::of(&stanza, &step.options.block_lists) {
            return step.ask(|to| Ask::ChangeList(event, to), |_, (), _| {});
        }
        if !enforce_at_service(&mut stanza, step) {
            return;
        }
        let mut cx = Cx::new(address_kind, self, None, step);
        match stanza.kind {
            Kind::Iq(_) if stanza.is_answer() => self.handle_response(&stanza, step),
            Kind::Iq(_) if !hooks::is_well_formed(&stanza) => {
                step.refuse(&stanza, Condition::BadRequest)
            }
            Kind::Iq(_) => step.serve(step.running(&stanza), |step| {
                let answer = step
                    .features
                    .answer_at_host(&mut Cx::new(address_kind, self, None, step), &stanza);
                hooks::respond(answer, &stanza, step);
            }),
            kind => match (cx.step.features.filter_at_host(&mut cx, &mut stanza), kind) {
                (Verdict::Refuse(error), _) => step.refuse(&stanza, error),
                (Verdict::Pass, Kind::Presence(PresenceType::Unsubscribed))
                    if address_kind == AddressKind::PubSub =>
                {
                    pubsub::service::forget_sender(stanza, QUERY_RETRIES_MAX, step);
                }
                (
                    Verdict::Pass,
                    Kind::Presence(PresenceType::Available | PresenceType::Unavailable),
                ) if address_kind == AddressKind::PubSub => {
                    pubsub::watch::at_service(&stanza, step);
                }
                (Verdict::Drop, _)
                | (_, Kind::Message(MessageType::Headline) | Kind::Presence(_)) => {}
                (Verdict::Pass, _) => step.refuse(&stanza, Condition::ServiceUnavailable),
            },
        }
    }

    fn apply(&mut self, _: Change) {}

    fn repeat_request(&mut self, request: RunningRequest, iq: Stanza, step: &mut Step<'_, Self>) {
        step.serve(request, |step| self.handle(iq, step));
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.requests
            .next_timeout()
            .into_iter()
            .chain(self.budgets.full_at)
            .min()
    }

    fn on_timer(&mut self, step: &mut Step<'_, Self>) {
        self.expire_requests(step);
        self.budgets.full_at.take_if(|until| *until <= step.now);
    }

    fn is_idle(&self) -> bool {
        self.next_timer().is_none()
    }
}

impl AccountOrService for Host {
    fn address(&self) -> &BareJid {
        &self.address
    }
}

impl Responder for Host {
    fn requests(&mut self) -> &mut Requests<Self> {
        &mut self.requests
    }
}
