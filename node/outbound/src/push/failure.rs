//! The meaning of a failed attempt for its registration, and the pause that follows it.

use std::io;

use http1::Response;
use muster_base::http_client::{is_temporary_status, retry_after};
use muster_proto::push::{Provider, PushError, PushFailure, Service};
use openssl::error::ErrorStack;

/// The pause of a token that the service calls invalid. Apple closes a connection with many such
/// errors. The pause ends, because a change at the service can make the token valid.
const BAD_TOKEN_SECONDS: u32 = 60 * 60;
/// The pause after throttling without `Retry-After`, as Google asks.
const THROTTLED_SECONDS: u32 = 60;
/// The pause that Apple asks for after a status 5xx.
const APNS_OUTAGE_SECONDS: u32 = 15 * 60;
/// The shortest pause that Google permits before a repetition.
const FCM_SECONDS_MIN: u32 = 10;
/// The characters of a service's reason in the log.
const REASON_CHARS_MAX: usize = 160;

/// A meaning of an error that its status does not show.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// The device is not registered any more.
    Unregistered,
    /// The token is invalid, or belongs to another app or key. Wrong settings cause this too, so
    /// the registration stays.
    BadToken,
    /// A later attempt can succeed.
    Temporary,
}

/// A failed attempt, with a text for the log. The text has no token and no endpoint.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) error: PushError,
    pub(super) text: String,
    /// `None`: the service has not answered.
    pub(super) status: Option<u16>,
}

impl Failure {
    pub(super) fn new(reason: PushFailure, text: impl Into<String>) -> Self {
        Self {
            error: PushError {
                admits_calls: true,
                ..reason.into()
            },
            text: text.into(),
            status: None,
        }
    }

    /// The failure for an HTTP error, with the reason that the service has given.
    pub(super) fn of(response: &Response<Vec<u8>>, reason: &str, cause: Option<Cause>) -> Self {
        let status = response.status().as_u16();
        let mut pause = retry_after(response.headers()).map(|it| it.as_secs_f32().ceil() as u32);
        let kind = match cause {
            Some(Cause::Unregistered) => PushFailure::Refused,
            Some(Cause::BadToken) => {
                pause = pause.max(Some(BAD_TOKEN_SECONDS));
                PushFailure::Rejected
            }
            Some(Cause::Temporary) => PushFailure::Error,
            None if is_temporary_status(response.status()) => PushFailure::Error,
            None => PushFailure::Rejected,
        };

        let words = reason.split_whitespace().collect::<Vec<_>>().join(" ");
        Self {
            error: PushError {
                retry_seconds: pause.unwrap_or(0),
                admits_calls: pause.is_none(),
                ..kind.into()
            },
            text: format!("status {status} {words:.REASON_CHARS_MAX$}"),
            status: Some(status),
        }
    }

    /// Whether a repetition would fail too.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(
            self.error.reason,
            PushFailure::Refused | PushFailure::Rejected
        )
    }

    /// Whether the service may accept another body. An invalid token has a pause.
    pub(super) fn may_concern_body(&self) -> bool {
        self.error.reason == PushFailure::Rejected
            && self.error.retry_seconds == 0
            && matches!(self.status, Some(400 | 413))
    }

    /// Adds the settings of the attempt, and the pause that the service documents.
    pub(super) fn with_rules_of(mut self, provider: &Provider) -> Self {
        let has_no_header = self.error.admits_calls;
        let seconds = match (provider.service, self.status) {
            _ if self.is_permanent() => 0,
            (_, Some(406 | 429)) if has_no_header => THROTTLED_SECONDS,
            (Service::Apns, Some(500..)) if has_no_header => APNS_OUTAGE_SECONDS,
            (Service::Fcm, _) => FCM_SECONDS_MIN,
            _ => 0,
        };

        self.error.retry_seconds = self.error.retry_seconds.max(seconds);
        self.error.settings = Some(provider.digest());
        self
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(PushFailure::Unreachable, error.to_string())
    }
}

impl From<ErrorStack> for Failure {
    fn from(error: ErrorStack) -> Self {
        Self::new(PushFailure::Error, error.to_string())
    }
}
