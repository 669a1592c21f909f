//! Gives a new machine the credentials and the settings of the cluster, in exchange for
//! a single-use token.
//!
//! The machine connects to the link listener of any node and sends a preamble. The node answers
//! with one byte, and TLS begins. Then both exchange JSON: [`Proof`], [`Offer`], [`Claim`],
//! [`Grant`]. Only the claim uses up the token.

mod error;
pub(crate) mod ledger;
pub mod server;
pub mod token;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use muster_config::WrittenSettings;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

pub use error::{Holder, TokenError};
pub use server::{MINUTES_DEFAULT, create_token};

/// The answer to the preamble: TLS follows.
pub const READY: u8 = b'+';
/// The answer to the preamble: the address, or all addresses together, have made too many attempts.
pub const RATE_LIMITED: u8 = b'L';
/// The answer to the preamble: the node has no usable certificate authority.
pub const UNAVAILABLE: u8 = b'U';

/// Proves that the sender has a token.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The expiry of the token, in seconds since 1970.
    pub expires: u64,
    pub(crate) secret: [u8; token::SECRET_BYTES],
}

/// The facts that the machine needs for its local checks. They contain no secret.
#[derive(Serialize, Deserialize)]
pub struct Offer {
    /// The name of the answering node.
    pub node: String,
    /// The settings for the new node.
    pub settings: WrittenSettings,
    /// The gossip addresses of the members.
    pub seeds: Vec<SocketAddr>,
    /// A temporary file in the directory of uploads. The machine sees it if it
    /// shares that directory.
    pub upload_marker: Option<PathBuf>,
}

/// Asks for the credentials of a node.
#[derive(Serialize, Deserialize)]
pub struct Claim {
    /// The name of the new node.
    pub node: String,
    /// The address of its link listener. `None`: the node has its settings already, and may be a
    /// member that is down.
    pub link: Option<SocketAddr>,
    /// PEM. The private key stays on the machine.
    pub public_key: String,
}

/// The credentials and the settings.
#[derive(Serialize, Deserialize)]
pub struct Grant {
    /// The settings for the new node.
    pub settings: WrittenSettings,
    /// The content of each file that the settings name, by its path on the answering node.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The content of `cluster.key_file`.
    pub key_file: String,
    /// For a node that keeps its settings, and has missed a rotation.
    pub server_secret: Vec<u8>,
    /// The certificates of the cluster's certificate authority, as PEM.
    pub ca: String,
    /// The private key of that certificate authority, as PEM.
    pub ca_key: String,
    /// The certificate of the new node, as PEM.
    pub certificate: String,
}

/// Sends a message, preceded by its length.
///
/// # Errors
/// The message cannot be encoded, or the connection has failed.
pub async fn send(stream: &mut SslStream<TcpStream>, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes()[..], &json].concat())
        .await?;
    stream.flush().await
}

/// Receives a message of at most `bytes_max` bytes.
///
/// # Errors
/// The connection has failed, or the message is too long or malformed.
pub async fn receive<T: DeserializeOwned>(
    stream: &mut SslStream<TcpStream>,
    bytes_max: usize,
) -> io::Result<T> {
    let length = stream.read_u32().await? as usize;
    if length > bytes_max {
        return Err(io::Error::other(format!(
            "a message has more than {bytes_max} bytes"
        )));
    }
    let mut json = vec![0; length];
    stream.read_exact(&mut json).await?;
    // The error of the parser could quote a secret, or text of an attacker.
    serde_json::from_slice(&json).map_err(|_| io::Error::other("a message is malformed"))
}
