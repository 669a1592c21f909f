//! The state of a domain's renewal, and the schedule of attempts. All times are in
//! seconds since 1970.

use std::collections::BTreeMap;

use muster_cluster::Incarnation;
use serde::{Deserialize, Serialize};

use super::Names;

// queue: ACME orders | one for each domain | – | doubles from {ERROR_DELAY} s to an hour, or from {VALIDATION_DELAY} s to 12 hours after a failed validation; no jitter | –

/// The delay after the first failed validation. Doubling it gives five failures in the first hour.
const VALIDATION_DELAY: u64 = 120;
/// The longest delay after a failed validation.
const VALIDATION_DELAY_MAX: u64 = 12 * HOUR;
/// The delay after the first other error, such as an unreachable authority.
const ERROR_DELAY: u64 = 10;
/// Let's Encrypt allows five failed validations of a name in an hour, and then one
/// every twelve minutes.
const VALIDATIONS_PER_HOUR_MAX: usize = 5;
/// The number of different DNS answers that cause an early attempt. Some name servers answer
/// differently each time.
const DNS_ANSWERS_MAX: usize = 8;
const HOUR: u64 = 3_600;

/// The result of the last attempts for a domain. The node that renews writes it to the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RenewalStatus {
    /// The names of the last attempt.
    pub names: Names,
    /// The directory and the contact address of the last attempt.
    pub account: String,
    /// The number of attempts in a row that did not get all names.
    pub failures: u32,
    /// Why the last attempt failed as a whole.
    pub error: Option<String>,
    /// The names that the authority has refused in the last attempt, with its reasons.
    pub refused: BTreeMap<String, String>,
    /// The time of the last failure.
    pub(crate) failed_at: u64,
    /// The time of the next attempt after a failure.
    pub next_attempt: u64,
    /// The id of the last request of an administrator that was handled.
    pub handled_request: u64,
    /// Whether an administrator has asked for a new certificate, and has not got it yet.
    pub is_forced: bool,
    /// The incarnation of the node whose attempt is in progress, and its start.
    pub ordering: Option<(Incarnation, u64)>,
    /// The times of the last failed validations, the oldest first.
    pub(crate) failed_validations: Vec<u64>,
    /// The DNS answers for the refused names at the times of those failures.
    pub dns_answers: Vec<String>,
    /// The time of the last certificate that was no renewal of the same names. Only such a
    /// certificate counts towards the weekly limit of its registered domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_names_at: Option<u64>,
}

impl RenewalStatus {
    /// The refused names that a service needs, with the reasons.
    pub(crate) fn refused_required(&self) -> impl Iterator<Item = (&String, &String)> {
        self.refused
            .iter()
            .filter(|(name, _)| self.names.get(*name) == Some(&true))
    }

    /// Whether an operator must act.
    pub fn is_failing(&self) -> bool {
        self.error.is_some() || self.refused_required().next().is_some()
    }

    /// Forgets all failures, after a success or a change of the settings.
    pub fn reset(&mut self) {
        let failed_validations = std::mem::take(&mut self.failed_validations);
        *self = Self {
            handled_request: self.handled_request,
            new_names_at: self.new_names_at,
            failed_validations,
            ..Self::default()
        };
    }

    /// Counts the failure in `error` and `refused`, and sets the time of the next attempt.
    pub fn record_failure(&mut self, now: u64, delay_max: u64) {
        self.failed_at = now;
        self.failed_validations.retain(|at| *at <= now + HOUR);
        let (first, longest) = if self.refused.is_empty() {
            (ERROR_DELAY, HOUR)
        } else {
            (VALIDATION_DELAY, VALIDATION_DELAY_MAX)
        };
        if !self.refused.is_empty() {
            self.failed_validations.push(now);
            self.failed_validations.drain(
                ..self
                    .failed_validations
                    .len()
                    .saturating_sub(VALIDATIONS_PER_HOUR_MAX),
            );
        }
        let delay = (first << self.failures.min(16))
            .min(longest)
            .min(delay_max.max(ERROR_DELAY));
        self.failures = self.failures.saturating_add(1);
        self.next_attempt = (now + delay).max(self.rate_limited_until());
    }

    /// Whether the next attempt must wait. A failure that lies far in the future comes from a wrong
    /// clock, and delays nothing.
    pub fn is_in_backoff(&self, now: u64) -> bool {
        now < self.next_attempt && self.failed_at <= now + HOUR
    }

    /// The time before which the authority would refuse another validation.
    pub fn rate_limited_until(&self) -> u64 {
        match self.failed_validations[..] {
            [first, .., last] if self.failed_validations.len() >= VALIDATIONS_PER_HOUR_MAX => {
                (first + HOUR).min(last + HOUR / VALIDATIONS_PER_HOUR_MAX as u64)
            }
            _ => 0,
        }
    }

    /// Whether a change in DNS can still cause an early attempt.
    pub fn watches_dns(&self) -> bool {
        !self.refused.is_empty() && self.dns_answers.len() < DNS_ANSWERS_MAX
    }
}

/// A request of an administrator to try now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalRequest {
    /// A random number other than 0.
    pub id: u64,
    /// Whether a certificate that is complete and not due is replaced, too.
    pub force: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the attempts in 90 days, if each fails.
    fn attempts(mut status: RenewalStatus, delay_max: u64) -> Vec<u64> {
        let next = |now: &u64| {
            status.record_failure(*now, delay_max);
            Some(status.next_attempt).filter(|next| *next < 90 * 24 * HOUR)
        };
        std::iter::successors(Some(0), next).collect()
    }

    #[test]
    fn failed_validations_stay_within_the_rate_limits() {
        let status = RenewalStatus {
            refused: [("a".into(), "why".into())].into(),
            ..Default::default()
        };
        let times = attempts(status.clone(), u64::MAX);
        assert_eq!(times[..7], [0, 120, 360, 840, 1_800, 3_720, 7_560]);
        assert!(
            times.len() < 200,
            "Let's Encrypt pauses a name after 1,152 failures"
        );
        assert_eq!(attempts(status, 1)[..7], [0, 10, 20, 30, 40, 760, 1_480]);
    }

    #[test]
    fn other_errors_are_retried_soon_and_then_every_hour() {
        let times = attempts(RenewalStatus::default(), u64::MAX);
        assert_eq!((times[1], times[2], times[21] - times[20]), (10, 30, HOUR));
    }
}
