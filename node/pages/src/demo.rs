//! `/chat/demo/NAME`: the passwords of romeo and juliet, so that the start page of `muster up` can
//! open them logged in.

use std::net::IpAddr;
use std::path::Path;

use actix_web::http::header::{CACHE_CONTROL, ORIGIN};
use actix_web::web::{self, Data};
use actix_web::{HttpRequest, HttpResponse};
use muster_accounts::users;
use muster_api::state::Shared;
use muster_demo::network;
use muster_demo::processes::{ACCOUNTS_FILE, DEMO_USERS};
use muster_http::listener::{self, HttpListener};
use serde::Serialize;

/// The directory of the development cluster, if this node belongs to one and the request comes
/// from this machine.
pub(super) fn directory<'a>(
    request: &HttpRequest,
    listener: &HttpListener,
    shared: &'a Shared,
) -> Option<&'a Path> {
    let is_local = listener.settings.is_local() && is_from_this_machine(request);
    shared
        .access
        .cluster_directory
        .as_deref()
        .filter(|_| is_local)
}

/// The name of a domain is not enough: another host can control where that name
/// leads (DNS rebinding).
fn is_from_this_machine(request: &HttpRequest) -> bool {
    let is_loopback =
        |name: String| name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    request
        .peer_addr()
        .is_some_and(|peer| peer.ip().is_loopback())
        && listener::host_name(listener::host(request.head())).is_some_and(is_loopback)
        && !listener::is_proxied(request.head())
}

/// Whether a page of this listener has sent the request. A page on another port of this machine
/// is another web site.
fn is_from_own_page(request: &HttpRequest) -> bool {
    let origin = listener::header_text(request.headers(), ORIGIN)
        .and_then(|origin| origin.strip_prefix("http://"));
    origin.is_some() && origin == listener::host(request.head())
}

#[derive(Serialize)]
struct DemoLogin {
    jid: String,
    password: String,
}

/// Answers with the address and the password of a user of the demonstration.
pub(super) async fn credentials(
    request: HttpRequest,
    listener: Data<HttpListener>,
    shared: Data<Shared>,
    name: web::Path<String>,
) -> HttpResponse {
    let find = || {
        let is_allowed = is_from_own_page(&request) && DEMO_USERS.contains(&name.as_str());
        let file = network::root(directory(&request, &listener, &shared).filter(|_| is_allowed)?)
            .join(ACCOUNTS_FILE);
        let wanted = format!("{name}@{}", shared.options().domains.first()?.name);
        let accounts = users::parse_accounts(&std::fs::read_to_string(file).ok()?).ok()?;
        accounts.into_iter().find(|(jid, _)| *jid == wanted)
    };
    let Some((jid, password)) = find() else {
        return HttpResponse::NotFound().finish();
    };
    HttpResponse::Ok()
        .insert_header((CACHE_CONTROL, "no-store"))
        .json(DemoLogin { jid, password })
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn only_an_own_page_on_this_machine_gets_a_password() {
        const OWN: (&str, &str) = ("origin", "http://localhost:5280");
        for (peer, host, headers, expected) in [
            ("127.0.0.1:1", "localhost:5280", &[OWN][..], true),
            (
                "[::1]:1",
                "[::1]:5280",
                &[("origin", "http://[::1]:5280")],
                true,
            ),
            ("192.0.2.1:1", "localhost:5280", &[OWN], false),
            ("127.0.0.1:1", "localhost:5280", &[], false),
            (
                "127.0.0.1:1",
                "localhost:5280",
                &[("origin", "null")],
                false,
            ),
            (
                "127.0.0.1:1",
                "localhost:5280",
                &[("origin", "http://localhost:8000")],
                false,
            ),
            (
                "127.0.0.1:1",
                "localhost:5280",
                &[("origin", "http://tybalt.example")],
                false,
            ),
            (
                "127.0.0.1:1",
                "capulet.lit:5280",
                &[("origin", "http://capulet.lit:5280")],
                false,
            ),
            (
                "127.0.0.1:1",
                "192.0.2.1:5280",
                &[("origin", "http://192.0.2.1:5280")],
                false,
            ),
            (
                "127.0.0.1:1",
                "localhost:5280",
                &[OWN, ("x-forwarded-for", "192.0.2.1")],
                false,
            ),
            (
                "127.0.0.1:1",
                "localhost:5280",
                &[OWN, ("x-real-ip", "192.0.2.1")],
                false,
            ),
        ] {
            let request = TestRequest::post()
                .peer_addr(peer.parse().unwrap())
                .insert_header(("host", host));
            let request = headers
                .iter()
                .fold(request, |request, header| request.insert_header(*header));
            let request = request.to_http_request();
            let is_allowed = is_from_this_machine(&request) && is_from_own_page(&request);
            assert_eq!(is_allowed, expected, "{peer} {host} {headers:?}");
        }
    }
}
