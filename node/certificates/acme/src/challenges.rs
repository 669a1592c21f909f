//! The service `acme`: answers to the HTTP challenges of a certificate authority (RFC 8555 §8.3),
//! and redirects to HTTPS.

use actix_web::http::header::LOCATION;
use actix_web::web::{self, Data, Path, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse};
use muster_api::state::Shared;
use muster_config::Service;
use muster_http::listener::{self, HttpListener};

use crate::{CHALLENGE_PATH, PROBE_ANSWER, PROBE_TOKEN};

/// The length of the longest token. Authorities use 43 characters.
const TOKEN_BYTES_MAX: usize = 128;

/// The routes. They precede those of other services.
pub fn routes(app: &mut ServiceConfig, listener: &HttpListener) {
    if !listener.serves(Service::Acme) {
        return;
    }
    app.route(
        &format!("{CHALLENGE_PATH}{{token}}"),
        web::get().to(challenge),
    );
    if !listener.is_secure {
        app.default_service(web::to(redirect));
    }
    if listener.only_redirects() {
        app.route("/", web::to(redirect));
    }
}

async fn challenge(shared: Data<Shared>, token: Path<String>) -> HttpResponse {
    if *token == PROBE_TOKEN {
        return HttpResponse::Ok().body(PROBE_ANSWER);
    }
    let is_token = token.len() <= TOKEN_BYTES_MAX
        && token
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let answer = match shared.system() {
        _ if !is_token => Some(None),
        Some(system) => crate::key_authorization(&system, &token).await.ok(),
        None => None,
    };
    match answer {
        Some(Some(answer)) => HttpResponse::Ok()
            .content_type("application/octet-stream")
            .body(answer),
        Some(None) => HttpResponse::NotFound().body("There is no such challenge.\n"),
        None => {
            HttpResponse::ServiceUnavailable().body("The store is unavailable. Try again later.\n")
        }
    }
}

async fn redirect(listener: Data<HttpListener>, request: HttpRequest) -> HttpResponse {
    let Some(host) = listener::host_name(listener::host(request.head())) else {
        return HttpResponse::BadRequest().body("The request names no host. Use HTTPS.\n");
    };
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };
    let port = if listener.https_port == 443 {
        String::new()
    } else {
        format!(":{}", listener.https_port)
    };
    let path = request
        .uri()
        .path_and_query()
        .map(|path| path.as_str())
        .filter(|path| path.starts_with('/'));
    let location = format!("https://{host}{port}{}", path.unwrap_or("/"));
    HttpResponse::PermanentRedirect()
        .insert_header((LOCATION, location))
        .finish()
}
