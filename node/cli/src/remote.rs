//! The command line's client for the admin API of a running node.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_accounts::routes::sessions::Session;
use muster_api::{PATH, Refusal};
use muster_base::author::{USER_HEADER, local_user};
use muster_base::http_client::{HttpClient, Limits};
use muster_config::Config;
use muster_demo::shell;
use muster_proto::uri;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::output::{elements, text};
use super::{ConfigFile, Failure, to_failure};

/// The timeout of a request. A drain or a large import takes longest.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(600);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of pages of a list. Another site can invent entries without end.
const PAGES_MAX: usize = 20_000;
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The members of a response that name the nodes or sites that have not answered.
const UNANSWERED: [&str; 3] = ["unanswered", "unanswered_sites", "missing"];
pub(super) const JSON: &str = "application/json";

/// A running node.
#[derive(Clone)]
pub(super) struct Remote {
    socket: Option<PathBuf>,
    base: String,
    /// The file with the token. A node writes a new token at each start, so each
    /// request reads the file.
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
    /// The node of this configuration, if it runs. From here on, a command of root has the
    /// rights of the service.
    pub(super) fn find(config: &Config) -> Result<Option<Self>, Failure> {
        super::owner::drop_privileges(config)?;
        if let Some(path) = &config.admin.socket
            && UnixStream::connect(path).is_ok()
        {
            return Self::over_unix_socket(path, config.admin_token_file()).map(Some);
        }
        let Some(listener) = config.admin_listener() else {
            return Ok(None);
        };
        let address = listener.address;
        if TcpStream::connect_timeout(&address, CONNECT_TIME_MAX).is_err() {
            return Ok(None);
        }
        Self::over_tcp(address, config.admin_token_file()).map(Some)
    }

    /// The node of this configuration file.
    pub(super) fn must_find(file: &ConfigFile) -> Result<Self, Failure> {
        let config = file.load()?;
        Self::find(&config)?.ok_or_else(|| Self::absence(&config, file))
    }

    /// The failure of a command that has found no node.
    pub(super) fn absence(config: &Config, file: &ConfigFile) -> Failure {
        let listener = config
            .admin_listener()
            .map(|listener| listener.address.to_string());
        let socket = config
            .admin
            .socket
            .as_ref()
            .map(|path| path.display().to_string());
        match listener.or(socket) {
            Some(place) => to_failure(format!(
                "no node answers on {place}. Start it with:\n  {}",
                shell::serve(&file.absolute())
            )),
            None => to_failure(
                "the admin API needs an http listener on a loopback address, or [admin] socket",
            ),
        }
    }

    pub(super) fn over_tcp(address: SocketAddr, token_file: PathBuf) -> Result<Self, Failure> {
        Self::new(None, format!("http://{address}{PATH}"), token_file)
    }

    fn over_unix_socket(socket: &Path, token_file: PathBuf) -> Result<Self, Failure> {
        // The address only fills the `Host` header.
        Self::new(
            Some(socket.into()),
            format!("http://127.0.0.1{PATH}"),
            token_file,
        )
    }

    fn new(socket: Option<PathBuf>, base: String, token_file: PathBuf) -> Result<Self, Failure> {
        let remote = Self {
            socket,
            base,
            token_file,
            time_max: RESPONSE_TIME_MAX,
        };
        remote.authorization()?;
        Ok(remote)
    }

    fn authorization(&self) -> Result<String, Failure> {
        let token = muster_text::read(&self.token_file).map_err(|error| {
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

    /// A client that asks for the progress. The end of the command can wait for its answer.
    pub(super) fn observer(&self) -> Self {
        self.clone().with_timeout(Duration::from_secs(1))
    }

    pub(super) fn get(&self, path: &str) -> Result<Response, Failure> {
        self.send("GET", path, None)
    }

    /// Reads the pages of a list, and joins them to one page with at most `limit` entries. `list`
    /// names the entries in a page.
    pub(super) fn get_all(
        &self,
        path: &str,
        list: &str,
        limit: Option<u64>,
    ) -> Result<Value, Failure> {
        let mut all = Value::Null;
        let mut after = String::new();
        let separator = if path.contains('?') { '&' } else { '?' };
        let wanted = |all: &Value| {
            limit
                .unwrap_or(u64::MAX)
                .saturating_sub(elements(&all[list]).len() as u64)
        };
        for _ in 0..PAGES_MAX {
            let mut page = self
                .get(&format!(
                    "{path}{separator}limit={}{after}",
                    wanted(&all).min(1000)
                ))?
                .into_result()?;
            for (name, value) in page.as_object_mut().into_iter().flatten() {
                match (&mut all[name], value.take()) {
                    (Value::Array(old), Value::Array(new)) if name == list => old.extend(new),
                    (Value::Array(old), Value::Array(mut new)) => {
                        new.retain(|one| !old.contains(one));
                        old.extend(new);
                    }
                    (old, new) => *old = new,
                }
            }
            if page.get("next").is_none() || all["next"].is_null() || wanted(&all) == 0 {
                return Ok(all);
            }
            after = format!("&after={}", uri::encode(&text(&all["next"])));
        }
        Err(to_failure(format!(
            "the list has more than {PAGES_MAX} pages"
        )))
    }

    /// The name of the domain, for a command that names none.
    pub(super) fn only_domain(&self) -> Result<String, Failure> {
        let session: Session = self.get("/session")?.read()?;
        match session.domains.as_slice() {
            [only] => Ok(only.clone()),
            _ => Err(to_failure(
                "there are several domains: name one with --domain",
            )),
        }
    }

    pub(super) fn delete(&self, path: &str) -> Result<Response, Failure> {
        self.send("DELETE", path, None)
    }

    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<Response, Failure> {
        self.send(
            "POST",
            path,
            Some((JSON, &serde_json::to_string(body).map_err(to_failure)?)),
        )
    }

    pub(super) fn patch(&self, path: &str, body: &impl Serialize) -> Result<Response, Failure> {
        self.send(
            "PATCH",
            path,
            Some((JSON, &serde_json::to_string(body).map_err(to_failure)?)),
        )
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
        let _progress = super::progress::Progress::start("waiting for the node");
        let request = http1::Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base));
        let request = request
            .header("authorization", self.authorization()?)
            .header(USER_HEADER, local_user());
        let (request, body) = match content {
            Some((media_type, body)) => (request.header("content-type", media_type), body),
            None => (request, ""),
        };
        let limits = Limits {
            time_max: self.time_max,
            body_bytes_max: RESPONSE_BYTES_MAX,
            requests_max: 1,
        };
        let response = HttpClient::local(&self.base, self.socket.as_deref(), limits)
            .fetch(request, body.as_bytes());
        let response =
            response.map_err(|error| to_failure(format!("the node did not answer: {error}")))?;
        let status = response.status();
        let body = response.body();
        if status.is_success() {
            return serde_json::from_slice(body)
                .map(Response::Success)
                .map_err(invalid_response);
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

    /// The result of the request as the type of its route, or its failure.
    pub(super) fn read<T: DeserializeOwned>(self) -> Result<T, Failure> {
        parse(&self.into_result()?)
    }
}

/// Reads a result as the type of its route. The JSON stays for `--json`, because the type drops the
/// members that this build does not know.
pub(super) fn parse<T: DeserializeOwned>(result: &Value) -> Result<T, Failure> {
    T::deserialize(result).map_err(invalid_response)
}

pub(super) fn invalid_response(error: impl std::fmt::Display) -> Failure {
    to_failure(format!("the response of the node is invalid: {error}"))
}

/// Fails if a response lacks the part of a node or a site, or if a change has not
/// reached all nodes.
pub(super) fn require_complete(response: &Value) -> Result<(), Failure> {
    if let failed @ [_, ..] = elements(&response["failed"]) {
        let reasons: Vec<_> = failed.iter().map(text).collect();
        return Err(to_failure(format!(
            "the change is stored, but not in use everywhere: {}",
            reasons.join("; ")
        )));
    }
    let mut silent: Vec<_> = UNANSWERED
        .iter()
        .flat_map(|name| elements(&response[name]))
        .map(text)
        .collect();
    let by_node = response["nodes"].as_object().into_iter().flatten();
    silent.extend(
        by_node
            .filter(|(_, part)| part.is_null())
            .map(|(node, _)| node.clone()),
    );
    if silent.is_empty() {
        Ok(())
    } else {
        Err(to_failure(format!(
            "the result is incomplete, because {} did not answer",
            silent.join(", ")
        )))
    }
}
