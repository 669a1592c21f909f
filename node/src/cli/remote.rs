//! The command line's client for the admin API of a running node.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_dev::shell;
use muster_proto::uri;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{ConfigFile, Failure, to_failure};
use crate::config::Config;
use crate::http::api::{PATH, Refusal};
use crate::runtime::http_client::{HttpClient, Limits};

/// The timeout of a request. A drain or a large import takes longest.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(600);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of pages of a list. Another site can invent entries without end.
const PAGES_MAX: usize = 20_000;
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
pub(super) const JSON: &str = "application/json";

/// A running node.
pub(super) struct Remote {
    socket: Option<PathBuf>,
    base: String,
    /// The file with the token. A node writes a new token at each start, so each request reads the file.
    token_file: PathBuf,
    /// The timeout of a request.
    time_max: Duration,
}

/// The answer of a node.
pub(super) enum Response {
    /// The request succeeded.
    Success(Value),
    /// The request failed: the HTTP status, and the error message.
    Error(u16, String),
}

impl Remote {
    /// The node of this configuration, if it runs. From here on, a command of root has the rights of the service.
    pub(super) fn find(config: &Config) -> Result<Option<Self>, Failure> {
        super::owner::drop_privileges(config)?;
        if let Some(path) = &config.admin.socket
            && UnixStream::connect(path).is_ok()
        {
            return Self::over_unix_socket(path, config.admin_token_file()).map(Some);
        }
        let Some(listener) = config.admin_listener() else { return Ok(None) };
        let address = listener.address;
        if TcpStream::connect_timeout(&address, CONNECT_TIME_MAX).is_err() {
            return Ok(None);
        }
        Self::over_tcp(address, config.admin_token_file()).map(Some)
    }

    /// The node of this configuration file.
    pub(super) fn must_find(file: &ConfigFile) -> Result<Self, Failure> {
        let config = file.load()?;
        if let Some(node) = Self::find(&config)? {
            return Ok(node);
        }
        let listener = config.admin_listener().map(|listener| listener.address.to_string());
        let socket = config.admin.socket.as_ref().map(|path| path.display().to_string());
        Err(match listener.or(socket) {
            Some(place) => to_failure(format!(
                "no node answers on {place}. Start it with:\n  {}",
                shell::serve(&file.absolute())
            )),
            None => {
                to_failure("the admin API needs an http listener on a loopback address, or [admin] socket")
            }
        })
    }

    pub(super) fn over_tcp(address: SocketAddr, token_file: PathBuf) -> Result<Self, Failure> {
        Self::new(None, format!("http://{address}{PATH}"), token_file)
    }

    fn over_unix_socket(socket: &Path, token_file: PathBuf) -> Result<Self, Failure> {
        // The address only fills the `Host` header.
        Self::new(Some(socket.into()), format!("http://127.0.0.1{PATH}"), token_file)
    }

    fn new(socket: Option<PathBuf>, base: String, token_file: PathBuf) -> Result<Self, Failure> {
        let remote = Self { socket, base, token_file, time_max: RESPONSE_TIME_MAX };
        remote.authorization()?;
        Ok(remote)
    }

    fn authorization(&self) -> Result<String, Failure> {
        let token = std::fs::read_to_string(&self.token_file).map_err(|error| {
            to_failure(format!(
                "a node answers, but its token {} cannot be read: {error} (run this as the user that runs muster)",
                self.token_file.display()
            ))
        })?;
        Ok(format!("Bearer {}", token.trim()))
    }

    pub(super) fn with_timeout(self, time_max: Duration) -> Self {
        Self { time_max, ..self }
    }

    pub(super) fn get(&self, path: &str) -> Result<Response, Failure> {
        self.send("GET", path, None)
    }

    /// Reads all pages of a list. `field` names the list in each page.
    pub(super) fn get_all<T: DeserializeOwned>(&self, path: &str, field: &str) -> Result<Vec<T>, Failure> {
        let (mut all, mut after, mut missing) = (Vec::new(), String::new(), BTreeSet::new());
        for _ in 0..PAGES_MAX {
            let mut page =
                self.get(&format!("{path}?limit=1000&after={}", uri::encode(&after)))?.into_result()?;
            all.extend(serde_json::from_value::<Vec<T>>(page[field].take()).map_err(to_failure)?);
            for site in page["unanswered_sites"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                if missing.insert(site.to_owned()) {
                    eprintln!("warning: the site {site} did not answer, so its entries are missing");
                }
            }
            match page["next"].as_str() {
                Some(next) => after = next.to_owned(),
                None => return Ok(all),
            }
        }
        Err(to_failure(format!("the list has more than {PAGES_MAX} pages")))
    }

    pub(super) fn delete(&self, path: &str) -> Result<Response, Failure> {
        self.send("DELETE", path, None)
    }

    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<Response, Failure> {
        self.send("POST", path, Some((JSON, &serde_json::to_string(body).map_err(to_failure)?)))
    }

    pub(super) fn patch(&self, path: &str, body: &impl Serialize) -> Result<Response, Failure> {
        self.send("PATCH", path, Some((JSON, &serde_json::to_string(body).map_err(to_failure)?)))
    }

    pub(super) fn post_text(&self, path: &str, body: &str) -> Result<Response, Failure> {
        self.send("POST", path, Some(("text/plain", body)))
    }

    /// Sends a request. `content` has the media type and the body.
    pub(super) fn send(
        &self,
        method: &str,
        path: &str,
        content: Option<(&str, &str)>,
    ) -> Result<Response, Failure> {
        let request = http1::Request::builder().method(method).uri(format!("{}{path}", self.base));
        let request = request.header("authorization", self.authorization()?);
        let (request, body) = match content {
            Some((media_type, body)) => (request.header("content-type", media_type), body),
            None => (request, ""),
        };
        let limits = Limits { time_max: self.time_max, body_bytes_max: RESPONSE_BYTES_MAX, requests_max: 1 };
        let response =
            HttpClient::local(&self.base, self.socket.as_deref(), limits).fetch(request, body.as_bytes());
        let response = response.map_err(|error| to_failure(format!("the node did not answer: {error}")))?;
        let (status, body) = (response.status(), response.body());
        if status.is_success() {
            let invalid = |error| to_failure(format!("the response of the node is invalid: {error}"));
            return serde_json::from_slice(body).map(Response::Success).map_err(invalid);
        }
        let why = serde_json::from_slice::<Refusal>(body)
            .map_or_else(|_| format!("HTTP status {status}"), |it| it.error);
        Ok(Response::Error(status.as_u16(), why))
    }
}

impl Response {
    /// The result of the request, or its failure.
    pub(super) fn into_result(self) -> Result<Value, Failure> {
        match self {
            Self::Success(value) => Ok(value),
            Self::Error(_, why) => Err(to_failure(why)),
        }
    }
}
