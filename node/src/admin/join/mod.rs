//! Gives a new machine the credentials and the settings of the cluster, in exchange for a single-use token.
//!
//! The machine connects to the link listener of any node and sends a preamble. The node answers with one byte, and TLS begins.
//! Then both exchange JSON: [`Proof`], [`Offer`], [`Claim`], [`Grant`]. Only the claim uses up the token.

pub(crate) mod ledger;
pub(crate) mod server;
pub(crate) mod token;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use crate::config::WrittenSettings;
pub(crate) use server::{MINUTES_DEFAULT, create_token};

/// The answer to the preamble: TLS follows.
pub(crate) const READY: u8 = b'+';
/// The answer to the preamble: the address, or all addresses together, have made too many attempts.
pub(crate) const RATE_LIMITED: u8 = b'L';
/// The answer to the preamble: the node has no usable certificate authority.
pub(crate) const UNAVAILABLE: u8 = b'U';

/// Proves that the sender has a token.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proof {
    /// The expiry of the token, in seconds since 1970.
    pub(crate) expires: u64,
    pub(crate) secret: [u8; token::SECRET_BYTES],
}

/// The facts that the machine needs for its local checks. They contain no secret.
#[derive(Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The name of the answering node.
    pub(crate) node: String,
    pub(crate) settings: WrittenSettings,
    /// The gossip addresses of the members.
    pub(crate) seeds: Vec<SocketAddr>,
    /// A temporary file in the directory of uploads. The machine sees it if it shares that directory.
    pub(crate) upload_marker: Option<PathBuf>,
}

/// Asks for the credentials of a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) node: String,
    /// The address of its link listener. `None`: the node has its settings already, and may be a member that is down.
    pub(crate) link: Option<SocketAddr>,
    /// PEM. The private key stays on the machine.
    pub(crate) public_key: String,
}

/// The credentials and the settings.
#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) settings: WrittenSettings,
    /// The content of each file that the settings name, by its path on the answering node.
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    pub(crate) key_file: String,
    /// For a node that keeps its settings, and has missed a rotation.
    pub(crate) server_secret: Vec<u8>,
    pub(crate) ca: String,
    pub(crate) ca_key: String,
    pub(crate) certificate: String,
}

/// Sends a message, preceded by its length.
pub(crate) async fn send(stream: &mut SslStream<TcpStream>, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &json].concat()).await?;
    stream.flush().await
}

/// Receives a message of at most `bytes_max` bytes.
pub(crate) async fn receive<T: DeserializeOwned>(
    stream: &mut SslStream<TcpStream>,
    bytes_max: usize,
) -> io::Result<T> {
    let length = stream.read_u32().await? as usize;
    if length > bytes_max {
        return Err(io::Error::other(format!("a message has more than {bytes_max} bytes")));
    }
    let mut json = vec![0; length];
    stream.read_exact(&mut json).await?;
    // The error of the parser could quote a secret, or text of an attacker.
    serde_json::from_slice(&json).map_err(|_| io::Error::other("a message is malformed"))
}
