//! Limits the bytes and the stanzas that another server sends. It is slowed down first, then refused, and at last
//! disconnected, like an account.
//!
//! Each partition has a copy of the domain's budget, and reports its traffic to the others in batches.
//! Each of our requests permits one free answer. Only their numbers are compared, because an answer can reach any partition.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Direction, RemoteDomain};
use crate::external::ExternalDomain;
use crate::external::partition::PartitionMessage;
use crate::machine::{Env, Step};
use crate::session::budget::{DEBT_MAX, PRESENCE_BYTES_MAX, check_size, slow_down};
use crate::stanza::{Condition, ErrorType, IqType, Kind, Stanza, StanzaError};

/// The greatest number of free answers that a domain can have left.
const OPEN_REQUESTS_MAX: i64 = 65_536;
/// The bytes of an answer that are free. A peer can provoke requests, so further bytes are charged.
const FREE_ANSWER_BYTES: u64 = 1_024;
/// A partition reports after this number of stanzas at the latest.
const UNREPORTED_STANZAS_MAX: u64 = 256;
/// The unreported traffic of all partitions stays below the limit for a minute, divided by this number.
const UNREPORTED_DIVISOR: u64 = 16;

/// Traffic between a partition and another server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The charged stanzas.
    stanzas: u64,
    /// The charged bytes.
    bytes: u64,
    /// Our requests minus the free answers.
    requests: i64,
}

impl RemoteDomain {
    /// Permits a free answer, if this outgoing stanza is a request.
    pub(super) fn count_request(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        if stanza.is_request() {
            self.record(&Usage { requests: 1, ..Usage::default() }, step);
        }
    }

    /// Charges the traffic of another partition.
    pub(super) fn charge_reported(&mut self, usage: &Usage, env: &Env<'_>) {
        let (rules, now) = (env.options.federation.rules(), Duration::from_millis(env.now.0));
        let rule = rules.rule_for(self.address.as_str());
        self.transient.budget.debit(true, usage.bytes, &rule.bytes(), now);
        self.transient.budget.debit(false, usage.stanzas, &rule.stanzas(), now);
        self.budgets.keep_until(self.transient.budget.full_at());
        self.add_open_requests(usage.requests);
    }

    fn add_open_requests(&mut self, requests: i64) {
        let open = self.transient.open_requests.saturating_add(requests);
        self.transient.open_requests = open.clamp(-OPEN_REQUESTS_MAX, OPEN_REQUESTS_MAX);
    }

    /// Records traffic of this partition, and reports a full batch.
    fn record(&mut self, usage: &Usage, step: &mut Step<'_, Self>) {
        self.add_open_requests(usage.requests);
        let rules = step.options.federation.rules();
        let (rule, batch) = (rules.rule_for(self.address.as_str()), &mut self.transient.unreported);
        batch.stanzas += usage.stanzas;
        batch.bytes += usage.bytes;
        batch.requests += usage.requests;
        let divisor = UNREPORTED_DIVISOR * u64::from(rule.partitions.max(1));
        let stanzas_max = UNREPORTED_STANZAS_MAX.min(rule.stanzas_per_minute_max / divisor);
        if batch.stanzas + batch.requests.unsigned_abs() >= stanzas_max
            || batch.bytes >= rule.bytes_per_minute_max / divisor
        {
            let report = PartitionMessage::Usage(std::mem::take(batch));
            self.tell_others(&report, step);
        }
    }

    /// The cost of a stanza of the other server.
    fn cost(&self, stanza: &Stanza) -> Usage {
        let bytes = stanza.content_bytes() as u64;
        match self.transient.open_requests > 0
            && matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
        {
            true => Usage { stanzas: 0, bytes: bytes.saturating_sub(FREE_ANSWER_BYTES), requests: -1 },
            false => Usage { stanzas: 1, bytes, requests: 0 },
        }
    }

    /// Charges a stanza of the other server to its domain.
    ///
    /// # Errors
    /// `resource-constraint`: the domain is far over its limits. `policy-violation`: the stanza is not acceptable at any time.
    pub(super) fn charge(
        &mut self,
        sid: u64,
        stanza: &Stanza,
        step: &mut Step<'_, ExternalDomain<Direction>>,
    ) -> Result<(), StanzaError> {
        check_size(stanza, PRESENCE_BYTES_MAX)?;
        let cost = self.cost(stanza);
        if (cost.stanzas, cost.bytes) == (0, 0) {
            self.record(&cost, step);
            return Ok(());
        }
        let (rules, now) = (step.options.federation.rules(), Duration::from_millis(step.now.0));
        let (rule, budget) = (rules.rule_for(self.address.as_str()), &mut self.transient.budget);
        let bytes = budget.charge(true, cost.bytes, &rule.bytes(), now);
        let stanzas = budget.charge(false, cost.stanzas, &rule.stanzas(), now);
        self.budgets.keep_until(self.transient.budget.full_at());
        let wait = bytes.max(stanzas);
        if wait <= DEBT_MAX {
            self.record(&cost, step);
        }
        let Some(socket) =
            self.connection(sid).map(|connection| connection.socket).filter(|_| !wait.is_zero())
        else {
            return Ok(());
        };
        let limit = if bytes > stanzas { "bytes_per_minute_max" } else { "stanzas_per_minute_max" };
        let is_refused = !slow_down(socket, wait, step);
        step.out.budget_excess =
            Some(self.transient.budget.excess(self.address.clone(), limit, is_refused, step));
        if !is_refused {
            return Ok(());
        }
        if let Some(why) = self.transient.budget.count_refusal(socket, self.connections.len(), step) {
            self.end(sid, why, step);
        }
        let text = "Your server sends more than this server accepts. Please try again in a minute.";
        Err(Condition::ResourceConstraint.text(text).of_type(ErrorType::Wait))
    }
}
