//! The results of logins to the web pages, for the login history and the audit log. A login is
//! recorded once, after its last check.

use muster_actors::System;
use muster_actors::diagnostics::{LoginAttempt, LoginResult};
use muster_proto::audit;
use muster_proto::site::SiteId;

/// The mechanism of a login by single sign-on.
pub const OPENID_CONNECT: &str = "OpenID Connect";

/// Records a login whose session has begun. `site` has passed the request on.
pub fn record_success(system: &System, attempt: &LoginAttempt<'_>, site: Option<SiteId>) {
    system.record_login(attempt, LoginResult::Succeeded);
    audit(system, attempt, site, None);
}

/// Records a refused login. `exists`: the account is known to exist.
pub fn record_refusal(
    system: &System,
    attempt: &LoginAttempt<'_>,
    site: Option<SiteId>,
    reason: &str,
    exists: bool,
) {
    system.record_login(attempt, LoginResult::Failed { reason, exists });
    audit(system, attempt, site, Some(reason));
}

/// Writes only the audit log. A login with a `reason` was refused.
pub(crate) fn audit(
    system: &System,
    attempt: &LoginAttempt<'_>,
    site: Option<SiteId>,
    reason: Option<&str>,
) {
    let kind = match attempt.mechanism {
        OPENID_CONNECT => "single sign-on",
        _ => "login",
    };
    let (who, peer, page) = (attempt.account, attempt.address, attempt.transport);
    audit!(system.options(), site, attempt.mechanism, %who, %peer, right = reason.is_none(), reason, "{kind} to the {page}");
}
