//! `/chat`: Converse.js, configured for this server.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use actix_web::http::header::{CACHE_CONTROL, ContentType};
use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse};
use maud::html;
use muster_api::state::Shared;
use muster_config::{Config, Kind, Listener, Service};
use muster_http::HttpListener;
use muster_proto::accounts::records::PASSWORD_BYTES_MAX;
use muster_proto::sasl;
use serde::Serialize;
use url::Url;

use super::language::Language;
use super::page::{alert, english, translated};
use super::sso::DomainQuery;
use super::static_file;
use crate::assets::Assets;

/// The library for OMEMO and its licence. The licence is the GPL, so these files are not
/// part of the program.
const OMEMO_FILES: [&str; 3] = [
    "libomemo.esm.min.js",
    "curve25519_compiled.wasm",
    "LICENSE-libomemo.txt",
];
/// Their directory, relative to the directory of the program.
const OMEMO_DIRECTORY: &str = "../share/muster/omemo";

/// The files for OMEMO by name, read once. Empty unless all are installed.
static OMEMO: LazyLock<Vec<(&str, Vec<u8>)>> = LazyLock::new(|| {
    let directory = muster_demo::shell::program().with_file_name(OMEMO_DIRECTORY);
    let read = |name| std::fs::read(directory.join(name)).map(|bytes| (name, bytes));
    OMEMO_FILES.into_iter().map(read).collect::<Result<_, _>>().unwrap_or_else(|error| {
        let directory = directory.display();
        tracing::info!(%directory, %error, "the web chat has no OMEMO: its library cannot be read");
        Vec::new()
    })
});

/// The settings of the chat page.
#[derive(Clone, Default, Serialize)]
pub(super) struct Settings {
    /// The first domain is the default one.
    domains: Vec<String>,
    /// Empty: the page has its usual title.
    title: String,
    /// The service for rooms.
    rooms: Option<String>,
    registration: bool,
    /// The WebSockets of other nodes.
    websockets: Vec<String>,
    /// The origins of uploaded files.
    files: Vec<String>,
    /// The origin of uploaded files, if it is on this machine. The page then uses it without TLS,
    /// and needs no certificate.
    local_files: Option<String>,
    omemo: bool,
    /// Whether the cluster is a site, so that a message can wait for another one.
    sites: bool,
    /// The tag of the language that the browser has asked for.
    language: &'static str,
    /// The texts that the page adds to Converse.js in that language, by their English texts.
    texts: BTreeMap<String, String>,
    /// The sentences of errors in the same form. The page translates the refusal of
    /// a login with them.
    errors: BTreeMap<String, String>,
}

impl Settings {
    pub(super) fn new(config: &Config, listener: &Listener) -> Self {
        let domains = &config.options.domains;
        let urls = [&config.upload.url, &config.upload.bucket_url];
        let urls: Vec<_> = urls
            .into_iter()
            .flatten()
            .filter_map(|url| Url::parse(url).ok())
            .collect();
        let is_local = |url: &&Url| {
            let has_url =
                |upload: &Listener| upload.is_local() && url.port() == Some(upload.address.port());
            url.scheme() == "https"
                && url.host_str() == Some("localhost")
                && config.listeners(Kind::Upload).any(has_url)
        };
        let origin = |url: &Url| url.origin().ascii_serialization();
        let local_files = urls.first().filter(is_local).map(origin);
        let without_tls = local_files
            .iter()
            .map(|origin| origin.replacen("https", "http", 1));
        Self {
            domains: domains
                .configured()
                .map(|domain| domain.name.clone())
                .collect(),
            websockets: listener.websockets.clone(),
            files: urls.iter().map(origin).chain(without_tls).collect(),
            local_files,
            omemo: listener.services().contains(&Service::Chat) && !OMEMO.is_empty(),
            ..Self::default()
        }
    }

    /// The content security policy: the page reaches this listener, the other nodes and the
    /// uploaded files, and no other host.
    fn policy(&self) -> String {
        let files = self.files.join(" ");
        let nodes = self.websockets.join(" ");
        format!(
            "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; style-src 'self' 'unsafe-inline'; \
             img-src 'self' data: blob: {files}; media-src 'self' data: blob: {files}; font-src 'self' data:; \
             connect-src 'self' data: blob: {files} {nodes}; frame-ancestors 'none'; base-uri 'none'; form-action 'self'"
        )
    }
}

/// The path of the page for an account. It names the domain, because the host can be that of
/// another domain.
pub(super) fn path_for(account: &jid::BareJid) -> String {
    let domain = muster_proto::uri::encode(account.domain().as_str());
    format!("/chat?domain={domain}")
}

/// The page.
pub(super) async fn page(
    request: HttpRequest,
    listener: Data<HttpListener>,
    chat: Data<Settings>,
) -> HttpResponse {
    if let Some(text) = listener
        .domain_of(request.head())
        .and_then(|domain| domain.unavailability())
    {
        let language = Language::of(&request);
        let title = language.text("Chat");
        let body = html! {
            h1 { (title) }
            (alert(language, &text))
        };
        let mut response = translated(language, title, &body);
        *response.status_mut() = actix_web::http::StatusCode::SERVICE_UNAVAILABLE;
        return response;
    }
    if let Some(response) = find(&request, &chat, "chat.html") {
        return response;
    }

    let body = html! {
        nav { a href="/" { "Muster" } }
        h1 { "Chat" }
        p {
            "This build has no chat. " code { "make up" } " and " code { "make build" }
            " put it into the program. After " code { "cargo install" } ", "
            a href="/manual/install#with-cargo" { "this command" } " adds it: "
            code {
                "MUSTER_OMEMO=~/.cargo/share/muster/omemo cargo install --locked "
                "--git \"$REPOSITORY\" --features chat muster"
            }
        }
        p {
            "Programs in a browser can connect all the same: the "
            a href="/manual/web" { "manual" } " says how."
        }
    };
    english("Chat", &body)
}

/// A file of the chat.
pub(super) async fn file(
    request: HttpRequest,
    chat: Data<Settings>,
    name: Path<String>,
) -> HttpResponse {
    find(&request, &chat, &name).unwrap_or_else(|| HttpResponse::NotFound().finish())
}

/// The settings of the chat page, for the domain that the query or the host names.
pub(super) async fn settings(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    chat: Data<Settings>,
    query: Query<DomainQuery>,
) -> HttpResponse {
    let mut settings = Settings {
        sites: shared.options().sites.is_enabled(),
        ..Settings::clone(&chat)
    };
    let named = query
        .domain
        .as_deref()
        .and_then(|name| shared.options().domain(name));
    if let Some(domain) = named
        .or_else(|| listener.domain_of(request.head()))
        .or_else(|| shared.options().domains.first())
    {
        // The page of an added domain names no other domain.
        settings
            .domains
            .retain(|name| !domain.is_stored && *name != domain.name);
        settings.domains.insert(0, domain.name.clone());
        (settings.title, settings.rooms) = (domain.title.clone(), Some(domain.conference.clone()));
        settings.registration = domain.registration;
    }
    let language = Language::of(&request);
    (settings.language, settings.texts) = (language.tag(), language.chat_texts());
    settings.errors = language.error_texts();
    language.declare(
        HttpResponse::Ok()
            .insert_header((CACHE_CONTROL, "no-store"))
            .json(settings),
    )
}

/// `/chat/saslprep`: the form of a password that SCRAM hashes. The page thereby needs no second
/// implementation of [`sasl::prepare`]. The answer depends on no account.
pub(super) async fn prepared_password(password: String) -> HttpResponse {
    if password.len() > PASSWORD_BYTES_MAX {
        return HttpResponse::PayloadTooLarge().finish();
    }
    match sasl::prepare(&password) {
        Ok(prepared) => HttpResponse::Ok()
            .insert_header((CACHE_CONTROL, "no-store"))
            .insert_header(ContentType::plaintext())
            .body(prepared),
        Err(_) => HttpResponse::BadRequest().finish(),
    }
}

fn find(request: &HttpRequest, chat: &Settings, name: &str) -> Option<HttpResponse> {
    let embedded = Assets::installed().chat.iter().copied();
    let mut files = embedded.chain(OMEMO.iter().map(|(file, bytes)| (*file, bytes.as_slice())));
    let (file, bytes) =
        files.find(|(file, _)| *file == name || file.strip_suffix(".gz") == Some(name))?;
    Some(static_file::respond(
        request,
        name,
        bytes,
        file.len() > name.len(),
        &chat.policy(),
    ))
}
