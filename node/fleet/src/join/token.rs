//! The text of a join token: expiry, fingerprint, secret, purpose, addresses, and a checksum.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use openssl::sha::sha256;

use super::Proof;

/// The length of the secret, in bytes.
pub(crate) const SECRET_BYTES: usize = 16;
/// The start of each token. Secret scanners can search for it.
const PREFIX: &str = "muster1.";
/// The length of the checksum, in bytes. It detects a token that was copied incompletely.
const CHECKSUM_BYTES: usize = 4;

/// The permission for one machine to join a cluster, or for one cluster to become a site.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// What the token adds.
    pub purpose: Purpose,
    /// The part that the holder presents to the cluster.
    pub proof: Proof,
    /// SHA-256 of the certificate of the cluster's certificate authority, or of the primary site.
    pub fingerprint: [u8; 32],
    /// The link listeners of some nodes, or the addresses of the primary site.
    pub addresses: Vec<String>,
}

/// The purpose of a token: it adds a node or a site.
#[derive(Clone, PartialEq, Eq)]
pub enum Purpose {
    /// A node of the cluster.
    Node,
    /// The site `name`. `primary` is the name of the primary site.
    Site {
        /// The name of the new site.
        name: String,
        /// The name of the primary site.
        primary: String,
    },
}

impl fmt::Display for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.addresses.join(",");
        let text = match &self.purpose {
            Purpose::Node => addresses,
            Purpose::Site { name, primary } => format!("{name} {primary} {addresses}"),
        };
        let Proof { expires, secret } = &self.proof;
        let bytes = [
            &expires.to_be_bytes()[..],
            &self.fingerprint,
            secret,
            text.as_bytes(),
        ]
        .concat();
        let bytes = [&bytes[..], &sha256(&bytes)[..CHECKSUM_BYTES]].concat();
        write!(out, "{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }
}

impl FromStr for JoinToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A terminal may have broken the line.
        let text: String = text.split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).ok_or(
            "this is not a join token. `muster cluster invite` and `muster site add` print one, which begins with muster1.",
        )?;
        decode(encoded).ok_or("the token is damaged or incomplete. Copy it again")
    }
}

fn decode(encoded: &str) -> Option<JoinToken> {
    let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?;
    let (bytes, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    let (&expires, bytes) = sha256(bytes)
        .starts_with(sum)
        .then_some(bytes)?
        .split_first_chunk()?;
    let (&fingerprint, bytes) = bytes.split_first_chunk()?;
    let (&secret, bytes) = bytes.split_first_chunk()?;
    let (purpose, addresses) =
        match Vec::from_iter(std::str::from_utf8(bytes).ok()?.splitn(3, ' '))[..] {
            [addresses] => (Purpose::Node, addresses),
            [name, primary, addresses] => (
                Purpose::Site {
                    name: name.into(),
                    primary: primary.into(),
                },
                addresses,
            ),
            _ => return None,
        };
    let proof = Proof {
        expires: u64::from_be_bytes(expires),
        secret,
    };
    Some(JoinToken {
        purpose,
        proof,
        fingerprint,
        addresses: addresses.split(',').map(Into::into).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_changed_or_missing_character_is_detected() {
        let addresses = ["192.0.2.1:5270", "[2001:db8::1]:5270"]
            .map(String::from)
            .into();
        let proof = Proof {
            expires: 1_800_000_000,
            secret: [2; 16],
        };
        let token = JoinToken {
            purpose: Purpose::Node,
            proof,
            fingerprint: [1; 32],
            addresses,
        };
        let purpose = Purpose::Site {
            name: "tokyo".into(),
            primary: "paris".into(),
        };
        let of_site = JoinToken {
            purpose,
            ..token.clone()
        };
        assert!(of_site.to_string().parse() == Ok(of_site));
        let text = token.to_string();
        assert!(format!(" {}\n{}\n", &text[..40], &text[40..]).parse() == Ok(token));
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(
                format!("{}{other}{}", &text[..at], &text[at + 1..])
                    .parse::<JoinToken>()
                    .is_err(),
                "{at}"
            );
            assert!(text[..at].parse::<JoinToken>().is_err(), "{at}");
        }
    }
}
