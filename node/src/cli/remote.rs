//! The command line's client for the admin API of a running node.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_proto::uri;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::unversioned::resolver::DefaultResolver;

use super::unix::UnixConnector;
use super::{ConfigFile, Failure, shell, to_failure};
use crate::config::Config;
use crate::http::api::{PATH, Refusal};

/// The timeout of a request. A drain or a large import takes longest.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(600);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// A running node.
pub(super) struct Remote {
    agent: ureq::Agent,
    base: String,
    /// The file with the token. A node writes a new token at each start, so each request reads the file.
    token_file: PathBuf,
    /// The timeout of GET and POST requests.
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
        Self::new(settings().into(), format!("http://{address}{PATH}"), token_file)
    }

    fn over_unix_socket(socket: &Path, token_file: PathBuf) -> Result<Self, Failure> {
        let connector = UnixConnector(socket.to_path_buf());
        let agent = ureq::Agent::with_parts(settings(), connector, DefaultResolver::default());
        // The address only fills the `Host` header.
        Self::new(agent, format!("http://127.0.0.1{PATH}"), token_file)
    }

    fn new(agent: ureq::Agent, base: String, token_file: PathBuf) -> Result<Self, Failure> {
        let remote = Self { agent, base, token_file, time_max: RESPONSE_TIME_MAX };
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
        let request = self
            .agent
            .get(format!("{}{path}", self.base))
            .config()
            .timeout_global(Some(self.time_max))
            .build();
        read_response(request.header("authorization", self.authorization()?).call())
    }

    /// Reads all pages of a list. `field` names the list in each page.
    pub(super) fn get_all<T: DeserializeOwned>(&self, path: &str, field: &str) -> Result<Vec<T>, Failure> {
        let (mut all, mut after, mut missing) = (Vec::new(), String::new(), BTreeSet::new());
        loop {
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
    }

    pub(super) fn delete(&self, path: &str) -> Result<Response, Failure> {
        let request = self.agent.delete(format!("{}{path}", self.base));
        read_response(request.header("authorization", self.authorization()?).call())
    }

    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<Response, Failure> {
        let request = self
            .agent
            .post(format!("{}{path}", self.base))
            .config()
            .timeout_global(Some(self.time_max))
            .build();
        read_response(request.header("authorization", self.authorization()?).send_json(body))
    }

    pub(super) fn patch(&self, path: &str, body: &impl Serialize) -> Result<Response, Failure> {
        let request = self.agent.patch(format!("{}{path}", self.base));
        read_response(request.header("authorization", self.authorization()?).send_json(body))
    }

    pub(super) fn post_text(&self, path: &str, body: &str) -> Result<Response, Failure> {
        let request = self.agent.post(format!("{}{path}", self.base));
        read_response(request.header("authorization", self.authorization()?).send(body))
    }
}

fn settings() -> ureq::config::Config {
    ureq::Agent::config_builder()
        .timeout_global(Some(RESPONSE_TIME_MAX))
        .http_status_as_error(false)
        .proxy(None)
        .build()
}

fn read_response(
    response: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
) -> Result<Response, Failure> {
    let mut response = response.map_err(|error| to_failure(format!("the node did not answer: {error}")))?;
    let status = response.status();
    let body = response.body_mut().with_config().limit(256 * 1024 * 1024);
    if status.is_success() {
        return body
            .read_json()
            .map(Response::Success)
            .map_err(|error| to_failure(format!("the response of the node is invalid: {error}")));
    }
    let why =
        body.read_json::<Refusal>().map_or_else(|_| format!("HTTP status {status}"), |refusal| refusal.error);
    Ok(Response::Error(status.as_u16(), why))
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
