//! Limits the bytes and the stanzas that another server sends. It is slowed down first, then refused, and at last
//! disconnected, like an account.

use std::time::Duration;

use super::{Direction, RemoteDomain};
use crate::external::ExternalDomain;
use crate::machine::Step;
use crate::session::budget::{PRESENCE_BYTES_MAX, check_size, slow_down};
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};

impl RemoteDomain {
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
        let (rules, now) = (step.options.federation.rules(), Duration::from_millis(step.now.0));
        let (rule, budget) = (rules.rule_for(self.address.as_str()), &mut self.transient.budget);
        let bytes = budget.charge(true, stanza.content_bytes() as u64, &rule.bytes(), now);
        let stanzas = budget.charge(false, 1, &rule.stanzas(), now);
        self.budgets.keep_until(self.transient.budget.full_at());
        let wait = bytes.max(stanzas);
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
