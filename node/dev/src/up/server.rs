//! The parts of the server that `muster up` uses.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

/// An answer of the API: its JSON, or the HTTP status and the error message.
pub type Response = Result<Value, (u16, String)>;

/// A certificate and its private key.
pub struct Pem {
    /// The certificate, as PEM.
    pub certificate: String,
    /// The private key, as PEM.
    pub key: String,
}

/// One of the users romeo and juliet.
pub struct DemoUser {
    /// The bare JID.
    pub address: String,
    /// The plain password.
    pub password: String,
    /// The `entryUUID` in the directory.
    pub id: &'static str,
    /// Whether the directory manages the account from now on.
    pub is_in_directory: bool,
}

/// The server's formats, store and API client. `muster up` returns their errors unchanged.
#[async_trait::async_trait(?Send)]
pub trait Server {
    /// The path below which nodes serve the API.
    fn api_prefix(&self) -> &'static str;
    /// Calls the API of a node. Fails if the node does not answer.
    fn call(
        &self,
        http: SocketAddr,
        token_file: PathBuf,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Response>;
    /// Fails with the reason while a node is not ready.
    fn check_ready(&self, http: SocketAddr) -> Result<()>;
    /// Reads lines with an address and a password.
    fn parse_accounts(&self, text: &str) -> Result<Vec<(String, String)>>;
    /// A new certificate authority for links.
    fn new_link_authority(&self) -> Result<Pem>;
    /// A certificate for the links of a node.
    fn issue_link_certificate(&self, authority: &Pem, node: &str) -> Result<Pem>;
    /// Prepares a store that was last used with other nodes, another domain or another
    /// `--directory`. The users keep their data.
    async fn prepare_store(&self, config: &Path, nodes: &[&str], users: &[DemoUser]) -> Result<()>;
}

/// The path of an account or a room in the API.
pub(super) fn api_path(list: &str, address: &str) -> String {
    format!("/{list}/{}", utf8_percent_encode(address, NON_ALPHANUMERIC))
}
