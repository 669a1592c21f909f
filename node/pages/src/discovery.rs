//! `/.well-known/host-meta`: the WebSocket and BOSH endpoints of the domain (XEP-0156).

use actix_web::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use muster_config::Service;
use muster_http::listener::{self, HttpListener};
use muster_http::{bosh, websocket};
use serde::Serialize;
use serde_json::json;

/// The document with the links as JSON.
#[derive(Serialize)]
struct Descriptor {
    links: Vec<Link>,
}

/// A way to connect.
#[derive(Serialize)]
struct Link {
    rel: &'static str,
    href: String,
}

fn links(request: &HttpRequest, listener: &HttpListener) -> Vec<Link> {
    let Some(host) = listener::host(request.head()) else {
        return vec![];
    };
    // §2.2 requires TLS. If this listener has none, a proxy is assumed to provide it, unless
    // the host is local.
    let is_local = listener::host_name(Some(host)).is_none_or(|name| listener::is_local(&name));
    let secure = if listener.is_secure || !is_local {
        "s"
    } else {
        ""
    };
    let mut links = vec![];
    if listener.serves(Service::Websocket) {
        links.push(Link {
            rel: "urn:xmpp:alt-connections:websocket",
            href: format!("ws{secure}://{host}{}", websocket::PATH),
        });
    }
    if listener.serves(Service::Bosh) {
        links.push(Link {
            rel: "urn:xmpp:alt-connections:xbosh",
            href: format!("http{secure}://{host}{}", bosh::PATH),
        });
    }
    links
}

/// The links as XML (XRD), which every client can read.
pub(super) async fn xrd(request: HttpRequest, listener: Data<HttpListener>) -> HttpResponse {
    let links = links(&request, &listener);
    // The host was compared with the names of this server, so it needs no escaping.
    let links = links
        .iter()
        .map(|Link { rel, href }| format!("  <Link rel=\"{rel}\" href=\"{href}\"/>\n"));
    let links: String = links.collect();
    answer(
        "application/xrd+xml",
        format!(
            "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n\
             <XRD xmlns=\"http://docs.oasis-open.org/ns/xri/xrd-1.0\">\n{links}</XRD>\n"
        ),
    )
}

/// The links as JSON (JRD).
pub(super) async fn jrd(request: HttpRequest, listener: Data<HttpListener>) -> HttpResponse {
    let links = links(&request, &listener);
    answer("application/json", json!(Descriptor { links }).to_string())
}

/// A response that any origin may read, because web clients on other sites can serve
/// users of this domain.
fn answer(kind: &str, body: String) -> HttpResponse {
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, kind))
        .insert_header((ACCESS_CONTROL_ALLOW_ORIGIN, "*"))
        .body(body)
}
