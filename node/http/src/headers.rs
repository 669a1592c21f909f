//! The protective headers of all responses.

use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// Adds the headers that the handler has not set. `is_https`: browsers must reach this
/// host only by HTTPS.
pub(super) fn protect(headers: &mut HeaderMap, is_https: bool) {
    // Only the built-in pages set a policy. Other responses run no script.
    let is_page = headers.contains_key(header::CONTENT_SECURITY_POLICY);
    let mut add = |name: HeaderName, value| {
        if !headers.contains_key(&name) {
            headers.insert(name, HeaderValue::from_static(value));
        }
    };
    add(
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; frame-ancestors 'none'; sandbox",
    );
    add(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    add(header::X_FRAME_OPTIONS, "DENY");
    add(header::REFERRER_POLICY, "same-origin");
    if is_https {
        add(header::STRICT_TRANSPORT_SECURITY, "max-age=31536000");
    }
    // Browsers refuse to show a sandboxed response that has this header.
    if is_https && is_page {
        add(header::CROSS_ORIGIN_OPENER_POLICY, "same-origin");
    }
}
