//! Limits for the calls of other sites. Each class has its own, so a flood of logins cannot
//! delay an administrator.

use muster_actors::{FairPermit, FairSemaphore, KeyedSemaphore, Permit};
use muster_api::site_calls::{Call, HttpCall};

// queue: HTTP calls of other sites | {API_CALLS_MAX} of the API and {LOGINS_MAX} logins at once; as many wait | FIFO, domains in turn | none | The caller gets an error.

/// The number of calls of authenticated callers that this node handles at once.
const API_CALLS_MAX: usize = 256;
/// The same for logins and pages. With as many waiting ones, they take a quarter of a calling
/// node's open requests.
const LOGINS_MAX: usize = 128;
/// The same for checks of the dashboard's cookies. Anybody can cause them, but they are not
/// delayed like logins.
const SESSION_CHECKS_MAX: usize = 128;
/// The share of one domain in the logins. Its directory can be slow. All pages count as one domain.
const LOGINS_PER_DOMAIN_MAX: usize = LOGINS_MAX / 2;

/// The permits of an accepted and running call.
type Permits = (Permit<String>, FairPermit);

/// The limits of one node.
pub(super) struct CallLimits {
    api: Limit,
    logins: Limit,
    session_checks: Limit,
}

/// A number of running calls, and as many waiting ones.
struct Limit {
    accepted: KeyedSemaphore<String>,
    running: FairSemaphore,
}

impl Limit {
    fn new(running_max: usize, per_domain_max: usize) -> Self {
        Self {
            accepted: KeyedSemaphore::new(2 * running_max, 2 * per_domain_max),
            running: FairSemaphore::new(running_max, per_domain_max),
        }
    }

    async fn admit(&self, domain: &str) -> Option<Permits> {
        Some((
            self.accepted.try_acquire(domain.to_owned())?,
            self.running.acquire(domain.into()).await,
        ))
    }
}

impl CallLimits {
    pub(super) fn new() -> Self {
        Self {
            api: Limit::new(API_CALLS_MAX, API_CALLS_MAX),
            logins: Limit::new(LOGINS_MAX, LOGINS_PER_DOMAIN_MAX),
            session_checks: Limit::new(SESSION_CHECKS_MAX, SESSION_CHECKS_MAX),
        }
    }

    /// Waits until the call may run. `None`: too many calls of its class wait.
    pub(super) async fn admit(&self, call: &Call) -> Option<Permits> {
        let limit = match call {
            Call::Http(
                _,
                HttpCall {
                    caller: Some(_), ..
                },
            )
            | Call::EndSession(_)
            | Call::CopyChanges => &self.api,
            Call::Http(..) | Call::LogIn(..) | Call::SignOn(..) | Call::Fingerprint(..) => {
                &self.logins
            }
            Call::Export(..) | Call::Logout(..) => &self.logins,
            Call::CheckSession(_) | Call::CheckTokenOwner(_) => &self.session_checks,
        };
        let domain = if let Call::LogIn(_, account, ..) = call {
            account.domain().as_str()
        } else {
            ""
        };
        limit.admit(domain).await
    }

    /// As [`Self::admit`], for a step of a rotation.
    pub(super) async fn admit_rotation(&self) -> Option<Permits> {
        self.api.admit("").await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use muster_api::site_calls::{KnownCaller, Origin};

    #[test]
    fn a_flood_of_logins_leaves_the_permits_of_administrators() {
        let origin = || Origin {
            address: None,
            is_secure: true,
            software: None,
            site: None,
        };
        let http = |caller| {
            let method = "POST".into();
            let uri = "/".into();
            Call::Http(
                origin(),
                HttpCall {
                    method,
                    uri,
                    headers: vec![],
                    body: String::new(),
                    caller,
                },
            )
        };
        let login = Call::LogIn(
            origin(),
            "romeo@montague.lit".parse().unwrap(),
            "guess".into(),
            None,
        );
        let limits = CallLimits::new();
        let try_admit = |call: &Call| limits.admit(call).now_or_never().unwrap();
        let mut running =
            Vec::from_iter((0..LOGINS_PER_DOMAIN_MAX).map(|_| try_admit(&login).unwrap()));
        let mut waiting =
            Vec::from_iter((0..LOGINS_PER_DOMAIN_MAX).map(|_| Box::pin(limits.admit(&login))));
        assert!(
            waiting
                .iter_mut()
                .all(|admitted| admitted.now_or_never().is_none())
        );

        assert!(try_admit(&login).is_none() && try_admit(&http(None)).is_some());
        assert!(
            try_admit(&http(Some(KnownCaller::Token(
                "ci".into(),
                vec![],
                None,
                None
            ))))
            .is_some()
        );
        assert!(try_admit(&Call::CheckSession(String::new())).is_some());
        running.pop();
        assert!(waiting.remove(0).now_or_never().unwrap().is_some());
    }
}
