//! The audit log. Each line names the credential that has caused it, and the site from
//! which the request came.

/// The credential of a client that has all rights of its account.
pub const MAIN_LOGIN: &str = "main login";
/// The credential of work that the server does without a request.
pub const SERVER: &str = "server";
/// The credential of a request that another site sends in its own name.
pub const SITE_CERTIFICATE: &str = "site certificate";

/// Writes a line of the audit log: `audit!(options, site, credential, fields…, "message")`.
///
/// `site` is a [`SiteId`](crate::site::SiteId), or `None` for this site. `credential` is a text
/// without a secret.
#[macro_export]
macro_rules! audit {
    ($options:expr, $site:expr, $credential:expr, $($line:tt)+) => {
        ::tracing::info!(target: "muster::audit", credential = $credential, site = $options.site_name($site), $($line)+)
    };
}
