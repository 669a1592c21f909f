//! The failed logins of other devices at the same address do not lock out a user.

use std::time::Duration;

use muster_testbed::client::{ClientId, Loss, LossCause};

use super::{Invariant, recorded_violations};
use crate::history::{History, Violation};

/// The name of the promise.
const NO_LOCKOUT: &str = "no-lockout";

pub(super) const ACCEPTED: Invariant = Invariant {
    name: NO_LOCKOUT,
    description: "without a fault, no node refuses a correct password, although devices at the same address repeat a wrong one",
    source: "docs/security.md: rate limits before login",
    check: |history, _| recorded_violations(history, NO_LOCKOUT),
};

/// Records a violation if a node has refused a login that began at `since`, and no fault
/// explains the refusal.
pub(crate) fn record_failed_login(
    history: &mut History,
    id: ClientId,
    since: Duration,
    node: &str,
    why: &Loss,
) {
    let is_refusal = why.cause == LossCause::TemporaryAuthFailure;
    if is_refusal
        && !history
            .incidents
            .iter()
            .any(|incident| incident.may_refuse_login(since))
    {
        let what = format!("{node} refused the correct password of client {id}: {why}");
        history.violations.push(Violation {
            at: since,
            invariant: NO_LOCKOUT,
            what,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Incident;
    use crate::invariants::testing::{at, terms};

    #[test]
    fn a_refused_login_is_a_violation_unless_a_fault_explains_it() {
        let violations = |fault: &'static str, second: u64, cause: LossCause| {
            let why = Loss {
                cause,
                text: String::new(),
            };
            let incident = Incident {
                fault,
                from: at(10),
                whole: Some(at(20)),
                ..Incident::default()
            };
            let mut history = History {
                incidents: vec![incident],
                ..History::default()
            };

            record_failed_login(&mut history, 0, at(second), "node 1", &why);
            (ACCEPTED.check)(&history, &terms()).len()
        };

        assert_eq!(violations("calm", 15, LossCause::TemporaryAuthFailure), 1);
        assert_eq!(violations("crash", 60, LossCause::TemporaryAuthFailure), 1);
        assert_eq!(violations("crash", 15, LossCause::TemporaryAuthFailure), 0);
        assert_eq!(violations("calm", 15, LossCause::Other), 0);
    }
}
