//! `/admin`: the dashboard, a page that uses the HTTP API. Its files need no build.

use actix_web::web::{Data, Path};
use actix_web::{HttpRequest, HttpResponse};
use muster_http::HttpListener;

use super::static_file;
use crate::assets::Assets;

/// The page.
pub(super) async fn page(request: HttpRequest, listener: Data<HttpListener>) -> HttpResponse {
    answer(&request, &listener, "index.html")
}

/// A file of the dashboard.
pub(super) async fn file(
    request: HttpRequest,
    listener: Data<HttpListener>,
    name: Path<String>,
) -> HttpResponse {
    answer(&request, &listener, &name)
}

fn answer(request: &HttpRequest, listener: &HttpListener, name: &str) -> HttpResponse {
    let Some((_, bytes)) = Assets::installed()
        .dashboard
        .iter()
        .find(|(file, _)| *file == name)
    else {
        return HttpResponse::NotFound().finish();
    };
    // The page requests other nodes only to find one that answers after this one has died.
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self' {}; form-action 'self'; \
         frame-ancestors 'none'; base-uri 'none'",
        listener.peer_origins.join(" ")
    );
    static_file::respond(request, name, bytes, false, &policy)
}
