//! Files of web pages that are built into the program.

use actix_web::http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH,
};
use actix_web::{HttpRequest, HttpResponse};
use data_encoding::HEXLOWER;
use muster_http::listener::header_text;

/// Responds with a file, or with 304 if the browser has cached it. `policy` is the
/// content security policy.
pub(super) fn respond(
    request: &HttpRequest,
    name: &str,
    bytes: &'static [u8],
    is_compressed: bool,
    policy: &str,
) -> HttpResponse {
    let tag = HEXLOWER.encode(&openssl::sha::sha1(bytes));
    let tag = format!("\"{tag}\"");
    if header_text(request.headers(), IF_NONE_MATCH) == Some(tag.as_str()) {
        // The browser applies these headers to its cached copy (RFC 9111 §4.3.4).
        return HttpResponse::NotModified()
            .insert_header((CONTENT_SECURITY_POLICY, policy))
            .insert_header((ETAG, tag))
            .finish();
    }
    let mut response = HttpResponse::Ok();
    response
        .insert_header((CONTENT_TYPE, media_type(name)))
        .insert_header((CONTENT_SECURITY_POLICY, policy))
        // The browser revalidates each time, because its copy can come from another
        // version of the server.
        .insert_header((CACHE_CONTROL, "no-cache"))
        .insert_header((ETAG, tag));
    if is_compressed {
        response.insert_header((CONTENT_ENCODING, "gzip"));
    }
    response.body(bytes)
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("json") => "application/json",
        Some("wasm") => "application/wasm",
        Some("txt") => "text/plain; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("ttf") => "font/ttf",
        Some("woff2") => "font/woff2",
        Some("mp3") => "audio/mpeg",
        Some("ogg") => "audio/ogg",
        _ => "application/octet-stream",
    }
}
