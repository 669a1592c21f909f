//! The text of a join token: expiry, fingerprint of the certificate authority, secret, addresses of nodes, and a checksum.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use openssl::sha::sha256;

/// The length of the secret, in bytes.
pub(crate) const SECRET_BYTES: usize = 16;
/// The start of each token. Secret scanners can search for it.
const PREFIX: &str = "muster1.";
/// The length of the checksum, in bytes. It detects a token that was copied incompletely.
const CHECKSUM_BYTES: usize = 4;

/// The permission for one machine to join.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct JoinToken {
    /// Seconds since 1970.
    pub(crate) expires: u64,
    /// SHA-256 of the certificate of the cluster's certificate authority.
    pub(crate) authority: [u8; 32],
    pub(crate) secret: [u8; SECRET_BYTES],
    /// The link listeners of some nodes.
    pub(crate) addresses: Vec<SocketAddr>,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let bytes =
            [&self.expires.to_be_bytes()[..], &self.authority, &self.secret, addresses.as_bytes()].concat();
        write!(out, "{PREFIX}{}", with_checksum(&bytes))
    }
}

impl FromStr for JoinToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A terminal may have broken the line.
        let text: String = text.split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).ok_or(
            "this is not a join token. `muster cluster invite` on a running node prints one, which begins with muster1.",
        )?;
        decode(encoded).ok_or(
            "the token is damaged or incomplete. Copy it again from the output of `muster cluster invite`",
        )
    }
}

/// Encodes the bytes of a token and their checksum.
pub(crate) fn with_checksum(bytes: &[u8]) -> String {
    BASE64URL_NOPAD.encode(&[bytes, &sha256(bytes)[..CHECKSUM_BYTES]].concat())
}

/// Reads the result of [`with_checksum`]. `None`: the text is damaged.
pub(crate) fn without_checksum(encoded: &str) -> Option<Vec<u8>> {
    let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?;
    let (bytes, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    sha256(bytes).starts_with(sum).then(|| bytes.to_vec())
}

fn decode(encoded: &str) -> Option<JoinToken> {
    let bytes = without_checksum(encoded)?;
    let (expires, bytes) = bytes.split_first_chunk()?;
    let (authority, bytes) = bytes.split_first_chunk()?;
    let (secret, bytes) = bytes.split_first_chunk()?;
    let addresses = std::str::from_utf8(bytes).ok()?.split(',').map(|address| address.parse().ok());
    Some(JoinToken {
        expires: u64::from_be_bytes(*expires),
        authority: *authority,
        secret: *secret,
        addresses: addresses.collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_changed_or_missing_character_is_detected() {
        let addresses = ["192.0.2.1:5270", "[2001:db8::1]:5270"].map(|text| text.parse().unwrap()).into();
        let token = JoinToken { expires: 1_800_000_000, authority: [1; 32], secret: [2; 16], addresses };
        let text = token.to_string();
        assert!(format!(" {}\n{}\n", &text[..40], &text[40..]).parse() == Ok(token));
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(
                format!("{}{other}{}", &text[..at], &text[at + 1..]).parse::<JoinToken>().is_err(),
                "{at}"
            );
            assert!(text[..at].parse::<JoinToken>().is_err(), "{at}");
        }
    }
}
