//! Reports about push notifications, for metrics and the health page.

use serde::{Deserialize, Serialize};

/// A change in the status of a notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushReport {
    /// The domain of the app server.
    pub domain: Box<str>,
    /// The new status.
    pub outcome: PushOutcome,
}

/// The status of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushOutcome {
    /// The account has sent it, perhaps not for the first time.
    Sent,
    /// The app server has accepted it.
    Accepted,
    /// It waits because of a rate limit.
    Delayed,
    /// It was not delivered.
    Failed(PushFailure),
}

/// Why a notification was not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PushFailure {
    /// Federation is off, or its rules exclude the app server. The notification is not repeated.
    NoRoute,
    /// No connection to the app server could be made.
    Unreachable,
    /// The app server answered with a temporary error.
    Error,
    /// The app server did not answer.
    Timeout,
    /// The app server refused the registration, which has ended.
    Refused,
    /// The notification failed for a day and is not repeated any more.
    Abandoned,
}

impl PushFailure {
    /// All reasons.
    pub const ALL: [Self; 6] =
        [Self::NoRoute, Self::Unreachable, Self::Error, Self::Timeout, Self::Refused, Self::Abandoned];

    /// The label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoRoute => "no_route",
            Self::Unreachable => "unreachable",
            Self::Error => "error",
            Self::Timeout => "timeout",
            Self::Refused => "refused",
            Self::Abandoned => "abandoned",
        }
    }
}
