//! The SASL mechanisms, strongest first, and the streams that offer them.

use super::channel::Channel;
use crate::base::hash::Hash;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mechanism {
    /// A client certificate (RFC 4422 appendix A, XEP-0178).
    External,
    /// SCRAM (RFC 5802, RFC 7677).
    Scram {
        /// Its hash.
        hash: Hash,
        /// Whether it is bound to the TLS connection: `-PLUS`.
        bound: bool,
    },
    /// A plain password (RFC 4616).
    Plain,
    /// A bearer token of another service (RFC 7628, XEP-0493).
    OAuthBearer,
    /// An anonymous login (RFC 4505).
    Anonymous,
    /// A token of XEP-0484, with or without a channel binding (draft-schmaus-kitten-sasl-ht).
    Token(Option<&'static str>),
}

impl Mechanism {
    /// Whether the mechanism tests a password, which an attacker could guess.
    pub fn tests_password(self) -> bool {
        matches!(self, Self::Scram { .. } | Self::Plain)
    }

    /// All mechanisms without tokens, strongest first.
    pub const ALL: [Self; 10] = [
        Self::External,
        Self::Scram {
            hash: Hash::Sha512,
            bound: true,
        },
        Self::Scram {
            hash: Hash::Sha256,
            bound: true,
        },
        Self::Scram {
            hash: Hash::Sha1,
            bound: true,
        },
        Self::Scram {
            hash: Hash::Sha512,
            bound: false,
        },
        Self::Scram {
            hash: Hash::Sha256,
            bound: false,
        },
        Self::Scram {
            hash: Hash::Sha1,
            bound: false,
        },
        Self::Plain,
        Self::OAuthBearer,
        Self::Anonymous,
    ];

    /// The mechanisms for tokens, strongest first. They are offered separately.
    pub const TOKENS: [Self; 3] = [
        Self::Token(Some("tls-exporter")),
        Self::Token(Some("tls-server-end-point")),
        Self::Token(None),
    ];

    /// Its registered name.
    pub fn name(self) -> &'static str {
        match self {
            Self::External => "EXTERNAL",
            Self::Scram {
                hash: Hash::Sha512,
                bound: true,
            } => "SCRAM-SHA-512-PLUS",
            Self::Scram {
                hash: Hash::Sha512,
                bound: false,
            } => "SCRAM-SHA-512",
            Self::Scram {
                hash: Hash::Sha256,
                bound: true,
            } => "SCRAM-SHA-256-PLUS",
            Self::Scram {
                hash: Hash::Sha1,
                bound: true,
            } => "SCRAM-SHA-1-PLUS",
            Self::Scram {
                hash: Hash::Sha256,
                bound: false,
            } => "SCRAM-SHA-256",
            Self::Scram {
                hash: Hash::Sha1,
                bound: false,
            } => "SCRAM-SHA-1",
            Self::Plain => "PLAIN",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Anonymous => "ANONYMOUS",
            Self::Token(None) => "HT-SHA-256-NONE",
            Self::Token(Some("tls-exporter")) => "HT-SHA-256-EXPR",
            Self::Token(Some(_)) => "HT-SHA-256-ENDP",
        }
    }

    /// The mechanism of this name that takes a token.
    pub fn token(name: &str) -> Option<Self> {
        Self::TOKENS
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
    }

    /// The mechanism of this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
    }

    /// Whether the mechanism is offered on other channels, but not on this one.
    pub fn needs_encryption(self, channel: &Channel) -> bool {
        match channel {
            Channel::Clear => true,
            Channel::Plain => matches!(self, Self::External | Self::Scram { bound: true, .. }),
            Channel::Tls(_) => false,
        }
    }
}
