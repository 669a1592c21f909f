//! The frames between a visited site and the home site, for the stream of one client.
//!
//! A frame has one byte for its kind, four bytes for its length, and its content. The content of a
//! control frame is JSON.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::model::options::Options;
use crate::stream::{Framing, StreamError, TlsInfo};

/// The maximum number of the stream's bytes in one frame.
pub const DATA_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of a frame, including its header.
pub const FRAME_BYTES_MAX: usize = 64 * 1024;
const HEADER_BYTES: usize = 5;
const DATA: u8 = 0;
const CONTROL: u8 = 1;

/// One frame of a relay. An unknown frame ends the relay, so a new variant needs a capability
/// of the other site.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelayFrame {
    /// Bytes from or for the client, in the framing of its stream.
    #[serde(skip)]
    Data(Vec<u8>),
    /// The sender is alive.
    Heartbeat,
    /// To the home: the first frame.
    Open(Box<RelayedClient>),
    /// To the home: one element of the login. The home answers with one of the next three frames.
    Login(String),
    /// From the home: the client must send the next element of its login.
    Continue,
    /// From the home: the login has failed. The visited site handles the next attempt, which can
    /// name another account.
    Failed,
    /// From the home: it reads and writes the rest of the stream. This takes effect only
    /// with a `<success/>`.
    TakenOver,
    /// From the home: the client has enabled stream management.
    Managed,
    /// To the home: the visited node ends the stream. Only the home knows where an element ends, so
    /// it writes the error.
    End(StreamError),
    /// To the home: the client has disconnected.
    Disconnected,
}

/// The facts that a visited site knows about a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RelayedClient {
    /// Its IP address.
    pub address: IpAddr,
    /// Whether its listener applies the limits for each address.
    pub is_rate_limited: bool,
    /// Whether TLS has begun with the first byte.
    pub is_direct_tls: bool,
    /// Its stream.
    pub stream: RelayedStream,
}

impl RelayedClient {
    /// Whether a home with these options limits the failed logins of the client. The visited site
    /// can only turn the limits on.
    pub fn is_rate_limited_at_home(&self, options: &Options) -> bool {
        self.is_rate_limited || options.limits_relayed_logins
    }
}

/// The state of a stream before a login.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RelayedStream {
    pub(super) id: [u8; 16],
    pub(super) framing: Framing,
    /// `None`: the listener has no TLS.
    pub(super) tls: Option<TlsInfo>,
    /// The start tag of the stream with its namespace declarations. Only an XML document has one.
    pub(super) start_tag: Option<String>,
    pub(super) domain: Box<str>,
    pub(super) lang: Option<Box<str>>,
    /// The names of the mechanisms that the client has seen.
    pub(super) mechanisms: Vec<String>,
}

/// The bytes are no frame. The connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadFrame;

impl RelayFrame {
    /// Appends the frame to `out`. Long data becomes several frames.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Data(bytes) => Self::write_data(bytes, out),
            control => write(
                CONTROL,
                &serde_json::to_vec(control).unwrap_or_default(),
                out,
            ),
        }
    }

    /// Writes [`Self::Data`] without a copy of the bytes.
    pub fn write_data(bytes: &[u8], out: &mut Vec<u8>) {
        for chunk in bytes.chunks(DATA_BYTES_MAX) {
            write(DATA, chunk, out);
        }
    }

    /// The first frame of `bytes` with its size. `None`: the frame is incomplete.
    ///
    /// # Errors
    /// The kind is unknown, a control frame is unreadable, or the frame exceeds
    /// [`FRAME_BYTES_MAX`].
    pub fn read(bytes: &[u8]) -> Result<Option<(Self, usize)>, BadFrame> {
        let Some(([kind, length @ ..], rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };

        let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| BadFrame)?;
        if *kind > CONTROL || length > FRAME_BYTES_MAX - HEADER_BYTES {
            return Err(BadFrame);
        }

        let Some(content) = rest.get(..length) else {
            return Ok(None);
        };

        let frame = match *kind {
            DATA => Self::Data(content.to_vec()),
            _ => jid::untrusted(|| serde_json::from_slice(content)).map_err(|_| BadFrame)?,
        };
        Ok(Some((frame, HEADER_BYTES + length)))
    }
}

fn write(kind: u8, content: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(
        &u32::try_from(content.len())
            .unwrap_or(u32::MAX)
            .to_be_bytes(),
    );
    out.extend_from_slice(content);
}
