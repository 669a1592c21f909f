//! The messages of SCRAM (RFC 5802 §7).

use base64::{Engine, engine::general_purpose::STANDARD};
use subtle::ConstantTimeEq;

use super::credentials::Keys;
use super::device_passwords::DevicePassword;
use super::exchange::SaslContext;
use super::failure::Failure;
use crate::base::hash::Hash;

/// The maximum length of a client's nonce.
const NONCE_BYTES_MAX: usize = 512;

/// The client's first message.
#[derive(Debug)]
pub(super) struct ClientFirst {
    /// The client's support of channel binding.
    pub(super) binding: Binding,
    /// The account that the client wants to act for, if it names one.
    pub(super) authzid: Option<String>,
    /// The user name.
    pub(super) user: String,
    nonce: String,
    /// The header of RFC 5801 §4, as it was sent.
    header: String,
    /// The rest, as it was sent.
    bare: String,
}

/// The client's support of channel binding (RFC 5802 §6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// `n`: the client does not support it.
    Unsupported,
    /// `y`: the client supports it, but assumes that the server does not.
    NotOffered,
    /// `p`: the client uses this channel binding.
    Used(String),
}

impl ClientFirst {
    /// Reads `n,,n=user,r=nonce`.
    ///
    /// # Errors
    /// `malformed-request`.
    pub(super) fn parse(message: &str) -> Result<Self, Failure> {
        let bad = Failure::MalformedRequest;
        let (flag, rest) = message.split_once(',').ok_or(bad)?;
        let (authzid, bare) = rest.split_once(',').ok_or(bad)?;
        let binding = match flag.split_once('=') {
            None if flag == "n" => Binding::Unsupported,
            None if flag == "y" => Binding::NotOffered,
            Some(("p", name)) if !name.is_empty() => Binding::Used(name.to_owned()),
            _ => return Err(bad),
        };
        let authzid = match authzid {
            "" => None,
            given => Some(sasl_name(given.strip_prefix("a=").ok_or(bad)?)?),
        };
        let mut parts = bare.split(',');
        // `m=` announces a mandatory extension. None is supported.
        let user = parts
            .next()
            .and_then(|part| part.strip_prefix("n="))
            .ok_or(bad)?;
        let nonce = parts
            .next()
            .and_then(|part| part.strip_prefix("r="))
            .ok_or(bad)?;
        let is_printable = nonce.bytes().all(|byte| byte.is_ascii_graphic());
        if nonce.is_empty() || nonce.len() > NONCE_BYTES_MAX || !is_printable {
            return Err(bad);
        }
        Ok(Self {
            binding,
            authzid,
            user: sasl_name(user)?,
            nonce: nonce.to_owned(),
            header: message[..message.len() - bare.len()].to_owned(),
            bare: bare.to_owned(),
        })
    }
}

/// Undoes `=2C` and `=3D`.
pub(super) fn sasl_name(text: &str) -> Result<String, Failure> {
    let mut parts = text.split('=');
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (c, rest) = match part.get(..2) {
            Some("2C") => (',', &part[2..]),
            Some("3D") => ('=', &part[2..]),
            _ => return Err(Failure::MalformedRequest),
        };
        name.push(c);
        name.push_str(rest);
    }
    if name.is_empty() {
        Err(Failure::MalformedRequest)
    } else {
        Ok(name)
    }
}

/// SCRAM after the challenge: it waits for the proof of the client.
#[derive(Debug)]
pub(super) struct AwaitingProof {
    hash: Hash,
    keys: Keys,
    devices: Vec<DevicePassword>,
    nonce: String,
    /// The expected value of `c=`.
    channel: Vec<u8>,
    /// `client-first-bare,server-first`: the first part of the signed text.
    signed: String,
}

impl AwaitingProof {
    /// Answers the first message. Returns the challenge and the state that checks the proof.
    /// `binding` is the data of the channel if the client uses channel binding.
    pub(super) fn new(
        first: ClientFirst,
        hash: Hash,
        keys: Keys,
        devices: Vec<DevicePassword>,
        context: &SaslContext,
        binding: &[u8],
    ) -> (String, Self) {
        let nonce = format!("{}{}", first.nonce, context.nonce);
        let mut message = format!(
            "r={nonce},s={},i={}",
            STANDARD.encode(&keys.salt),
            keys.iterations
        );
        if !context.offer.is_empty() {
            // The proof of the client covers the mechanisms that it saw (XEP-0474 §5.1).
            message.push_str(&format!(
                ",h={}",
                STANDARD.encode(hash.digest(context.offer.as_bytes()))
            ));
        }
        let channel = [first.header.as_bytes(), binding].concat();
        let signed = format!("{},{message}", first.bare);
        (
            message,
            Self {
                hash,
                keys,
                devices,
                nonce,
                channel,
                signed,
            },
        )
    }

    /// Checks the final message of the client, `c=…,r=…,p=…`, and returns the proof of the server.
    /// Also returns the id of the device password, if the client has used one.
    ///
    /// # Errors
    /// `malformed-request`, or `not-authorized` if the proof or the channel binding is wrong.
    pub(super) fn finish(self, message: &str) -> Result<(String, Option<String>), Failure> {
        let bad = Failure::MalformedRequest;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(bad)?;
        let mut parts = without_proof.split(',');
        let channel = parts
            .next()
            .and_then(|part| part.strip_prefix("c="))
            .ok_or(bad)?;
        let nonce = parts
            .next()
            .and_then(|part| part.strip_prefix("r="))
            .ok_or(bad)?;
        let channel = STANDARD.decode(channel).map_err(|_| bad)?;
        let proof = STANDARD.decode(proof).map_err(|_| bad)?;
        let hash = self.hash;
        if proof.len() != hash.digest(b"").len() {
            return Err(bad);
        }
        let signed = format!("{},{without_proof}", self.signed);
        let is_same_exchange =
            channel.ct_eq(&self.channel) & nonce.as_bytes().ct_eq(self.nonce.as_bytes());
        let is_proven = |keys: &Keys| {
            let signature = hash.hmac(&keys.stored_key, signed.as_bytes());
            let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
            bool::from(hash.digest(&client_key).ct_eq(&keys.stored_key) & is_same_exchange)
        };
        // Devices come first, because the keys of the challenge belong to a device if the
        // account has no password.
        let devices = self
            .devices
            .iter()
            .filter_map(|device| Some((device.keys(hash)?, Some(&device.id))));
        let proven = devices
            .chain([(&self.keys, None)])
            .find(|(keys, _)| is_proven(keys));
        let (keys, id) = proven.ok_or(Failure::NotAuthorized)?;
        Ok((
            format!(
                "v={}",
                STANDARD.encode(hash.hmac(&keys.server_key, signed.as_bytes()))
            ),
            id.cloned(),
        ))
    }
}
