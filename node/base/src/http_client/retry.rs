//! Which failures are temporary, and how long a client waits after them.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};

use actix_web::http::header::HttpDate;
use http1::header::RETRY_AFTER;
use http1::{HeaderMap, StatusCode};
use muster_backoff::Backoff;

use super::errors::is_closed;

// queue: Blocking HTTP requests after a temporary error | the caller limits the sum of the pauses | no queue | {BACKOFF}, or as `Retry-After` demands | The request fails.

/// The longest pause that a service can demand.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 86_400);
const BACKOFF: Backoff = Backoff::millis(100, 5_000);

/// The pause that a response demands, as seconds or as a date (RFC 9110 §10.2.3).
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = if value.starts_with(|it: char| it.is_ascii_digit()) {
        value.parse::<f64>().ok()?.ceil() as u64
    } else {
        let date = SystemTime::from(value.parse::<HttpDate>().ok()?);
        let date = date.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs();
        date.saturating_sub(muster_actors::now().0 / 1_000)
    };
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

/// Whether the same request can succeed later.
pub fn is_temporary_status(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504 | 506..600)
}

#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
struct Temporary {
    cause: Box<dyn Error + Send + Sync>,
    pause: Option<Duration>,
}

/// An error after which [`repeat`] tries again, at the earliest after `pause`.
pub fn temporary(
    cause: impl Into<Box<dyn Error + Send + Sync>>,
    pause: Option<Duration>,
) -> io::Error {
    let cause = cause.into();
    io::Error::new(ErrorKind::ResourceBusy, Temporary { cause, pause })
}

/// The cause from which an error was made, also by [`temporary`]. `None`: it has another type.
pub fn cause_of<E: Error + 'static>(error: &io::Error) -> Option<&E> {
    let inner = error.get_ref()?;
    match inner.downcast_ref::<Temporary>() {
        Some(temporary) => temporary.cause.downcast_ref(),
        None => inner.downcast_ref(),
    }
}

/// Whether the service was busy, slow or out of reach.
pub fn is_temporary(error: &io::Error) -> bool {
    is_closed(error)
        || matches!(
            error.kind(),
            ErrorKind::ResourceBusy
                | ErrorKind::ConnectionAborted
                | ErrorKind::ConnectionRefused
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::TimedOut
        )
}

/// Repeats a blocking request after each temporary error.
///
/// # Errors
/// An attempt has failed for another reason, or the sum of the pauses would exceed `pauses_max`.
pub fn repeat<T>(
    pauses_max: Duration,
    mut attempt: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut left = pauses_max;
    let mut failures = 0;
    loop {
        let error = match attempt() {
            Err(error) if is_temporary(&error) => error,
            outcome => return outcome,
        };

        let demanded = error
            .get_ref()
            .and_then(|it| it.downcast_ref::<Temporary>()?.pause);
        let pause = BACKOFF
            .pause(failures, rand::random())
            .max(demanded.unwrap_or_default());
        if pause > left {
            return Err(error);
        }

        tracing::debug!(%error, "an HTTP request is repeated");
        std::thread::sleep(pause);
        left -= pause;
        failures += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_pause_is_a_number_or_a_date_and_has_a_limit() {
        let read = |value: &str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]);
            retry_after(&headers).map(|it| it.as_secs())
        };
        let max = Some(RETRY_AFTER_MAX.as_secs());
        for (value, expected) in [
            ("900", Some(900)),
            ("1.5", Some(2)),
            ("99999999999999999999999", max),
            ("Fri, 31 Dec 2100 23:59:59 GMT", max),
            ("Sunday, 06-Nov-94 08:49:37 GMT", Some(0)),
            ("-1", None),
            ("NaN", None),
            ("", None),
        ] {
            assert_eq!(read(value), expected, "{value}");
        }

        let soon = SystemTime::UNIX_EPOCH + Duration::from_millis(muster_actors::now().0 + 900_000);
        let seconds = read(&HttpDate::from(soon).to_string()).unwrap();
        assert!((800..=900).contains(&seconds), "{seconds}");
    }

    #[test]
    fn only_a_temporary_error_is_repeated_and_its_pause_is_obeyed() {
        let attempts = |first: io::Error| {
            let (mut first, mut count) = (Some(first), 0);
            _ = repeat(Duration::from_secs(5), || {
                count += 1;
                first.take().map_or(Ok(()), Err)
            });
            count
        };
        assert_eq!(attempts(io::Error::other("denied")), 1);
        assert_eq!(attempts(temporary("", Some(Duration::from_secs(6)))), 1);

        let (start, pause) = (Instant::now(), Duration::from_millis(300));
        assert_eq!(attempts(temporary("", Some(pause))), 2);
        assert!(start.elapsed() >= pause);
    }
}
