//! Limits the bytes and the stanzas that another server sends. It is slowed down first, then
//! refused, and at last disconnected, like an account. Each partition has its own budget.
//!
//! Our requests permit free answers, so the limits do not bound push notifications. Only numbers
//! are compared, and no ids.

use std::time::Duration;

use super::{Direction, RemoteDomain};
use crate::entities::external::ExternalDomain;
use crate::entities::machine::{Env, SessionId, Step};
use crate::entities::session::budget::{PRESENCE_BYTES_MAX, check_size, slow_down};
use crate::stanza::{Condition, ErrorType, IqType, Kind, Stanza, StanzaError};

/// The greatest number of free answers that a partition can have left.
const FREE_ANSWERS_MAX: u32 = 65_536;
/// The largest content of a free answer. It is small, because a peer can provoke requests.
const FREE_ANSWER_BYTES_MAX: usize = 1_024;

impl RemoteDomain {
    /// Permits free answers, if this outgoing stanza is a request.
    ///
    /// The peer can send the answers for all partitions to this one. So a request counts once
    /// for each partition.
    pub(super) fn count_request(&mut self, stanza: &Stanza, env: &Env<'_>) {
        if stanza.is_request() {
            let answers = self.transient.free_answers + u32::from(self.partitions(env));
            self.transient.free_answers = answers.min(FREE_ANSWERS_MAX);
        }
    }

    /// Charges a stanza of the other server to its domain.
    ///
    /// # Errors
    /// `resource-constraint`: the domain is far over its limits. `policy-violation`: the stanza is
    /// not acceptable at any time.
    pub(super) fn charge(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        step: &mut Step<'_, ExternalDomain<Direction>>,
    ) -> Result<(), StanzaError> {
        check_size(stanza, PRESENCE_BYTES_MAX)?;
        if self.transient.free_answers > 0
            && matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
        {
            self.transient.free_answers -= 1;
            if stanza.content_bytes() <= FREE_ANSWER_BYTES_MAX {
                return Ok(());
            }
        }
        let rules = step.options.federation.rules();
        let now = Duration::from_millis(step.now.0);
        let rule = rules.rule_for(self.address.as_str());
        let budget = &mut self.transient.budget;
        let bytes = budget.charge(true, stanza.content_bytes() as u64, &rule.bytes(), now);
        let stanzas = budget.charge(false, 1, &rule.stanzas(), now);
        self.budgets.keep_until(self.transient.budget.full_at());
        let wait = bytes.max(stanzas);
        let Some(socket) = self
            .connection(sid)
            .map(|connection| connection.socket)
            .filter(|_| !wait.is_zero())
        else {
            return Ok(());
        };
        let limit = if bytes > stanzas {
            "bytes_per_minute_max"
        } else {
            "stanzas_per_minute_max"
        };
        let is_refused = !slow_down(socket, wait, step);
        step.out.budget_excess = Some(self.transient.budget.excess(
            self.address.clone(),
            limit,
            is_refused,
            step,
        ));
        if !is_refused {
            return Ok(());
        }
        if let Some(why) = self
            .transient
            .budget
            .count_refusal(socket, self.connections.len(), step)
        {
            self.end(sid, why, step);
        }
        let text = "Your server sends more than this server accepts. Please try again in a minute.";
        Err(Condition::ResourceConstraint
            .text(text)
            .of_type(ErrorType::Wait))
    }
}
