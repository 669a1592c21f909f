//! `/chat`: Converse.js, configured for this server.

use actix_web::http::header::CACHE_CONTROL;
use actix_web::web::{Data, Path};
use actix_web::{HttpRequest, HttpResponse};

use super::page::html;
use super::site::Site;
use super::static_file;
use crate::http::assets::Assets;

/// Scripts come from here only. Pictures and sounds that people send come from anywhere, and a WebSocket may lead to another node.
const POLICY: &str = "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; style-src 'self' 'unsafe-inline'; \
                      img-src 'self' https: data: blob:; media-src 'self' https: data: blob:; font-src 'self' data:; \
                      connect-src 'self' https: ws: wss: data:; worker-src 'self' blob:; frame-ancestors 'none'; \
                      base-uri 'none'; form-action 'self'";

/// The page.
pub(super) async fn page(request: HttpRequest) -> HttpResponse {
    if let Some(response) = find(&request, "chat.html") {
        return response;
    }
    html(
        "Chat",
        "<nav><a href=\"/\">Muster</a></nav>\n<h1>Chat</h1>\n\
         <p>This build has no chat. <code>make up</code> and <code>make build</code> put it into the program; <code>cargo build</code> alone does not.</p>\n\
         <p>Programs in a browser can connect all the same: the <a href=\"/manual/web\">manual</a> says how.</p>\n",
    )
}

/// One of its files.
pub(super) async fn file(request: HttpRequest, name: Path<String>) -> HttpResponse {
    find(&request, &name).unwrap_or_else(|| HttpResponse::NotFound().finish())
}

/// The settings of the chat page.
pub(super) async fn settings(site: Data<Site>) -> HttpResponse {
    HttpResponse::Ok().insert_header((CACHE_CONTROL, "no-store")).json(&site.chat)
}

fn find(request: &HttpRequest, name: &str) -> Option<HttpResponse> {
    let is_it = |file: &str| file == name || file.strip_suffix(".gz") == Some(name);
    let (file, bytes) = Assets::installed().chat.iter().find(|(file, _)| is_it(file))?;
    Some(static_file::answer(request, name, bytes, file.len() > name.len(), POLICY))
}
