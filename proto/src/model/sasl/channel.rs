//! The transport of a stream, and the facts about its TLS connection.

use jid::{BareJid, dns_name};
use serde::{Deserialize, Serialize};

/// The transport of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Channel {
    /// No TLS yet: STARTTLS is required (RFC 6120 §5).
    Clear,
    /// No TLS ever, on a loopback listener: login by any mechanism is allowed.
    Plain,
    /// TLS is active, by STARTTLS or from the first byte (XEP-0368). The [`TlsInfo`] is
    /// dropped after the login.
    Tls(Option<Box<TlsInfo>>),
}

impl Channel {
    /// A channel that TLS protects.
    pub fn tls(tls_info: TlsInfo) -> Self {
        Self::Tls(Some(Box::new(tls_info)))
    }
}

/// The properties of a TLS connection that the login needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsInfo {
    /// 32 bytes of keying material, label `EXPORTER-Channel-Binding`, empty context (RFC 9266);
    /// only with TLS 1.3, or with 1.2 and the extended master secret.
    pub exporter: Option<Vec<u8>>,
    /// The first Finished message of the handshake (RFC 5929 §3), unless another connection
    /// can have the same.
    pub unique: Option<Vec<u8>>,
    /// The hash of this server's certificate (RFC 5929 §4).
    pub server_end_point: Option<Vec<u8>>,
    /// The accounts that the client's verified certificate names (`id-on-xmppAddr`,
    /// RFC 6120 §13.7.1.4).
    pub client_identities: Vec<BareJid>,
    /// The host names in the verified certificate of the other side.
    pub server_names: Vec<String>,
}

impl TlsInfo {
    /// The accounts of this domain that the client's certificate names.
    pub fn identities_at(&self, domain: &str) -> Vec<&BareJid> {
        self.client_identities
            .iter()
            .filter(|jid| jid.node().is_some() && jid.domain().as_str() == domain)
            .collect()
    }

    /// The offered channel bindings by their registered names (XEP-0440), best first.
    pub fn bindings(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let exporter = self.exporter.as_deref().map(|data| ("tls-exporter", data));
        let end_point = self
            .server_end_point
            .as_deref()
            .map(|data| ("tls-server-end-point", data));
        let unique = self.unique.as_deref().map(|data| ("tls-unique", data));
        exporter.or(unique).into_iter().chain(end_point)
    }

    /// The data of a channel binding that a client has chosen.
    ///
    /// `tls-unique` is the default of SCRAM (RFC 5802 §6.1). TLS 1.3 does not define it
    /// (RFC 9266 §1), so it is not offered there. Older clients use it anyway, and the Finished
    /// message of TLS 1.3 is unique too.
    pub fn binding(&self, name: &str) -> Option<&[u8]> {
        match name {
            "tls-unique" => self.unique.as_deref(),
            _ => self
                .bindings()
                .find(|(known, _)| *known == name)
                .map(|(_, data)| data),
        }
    }

    /// Whether the certificate of the other server is valid for this domain (RFC 6125 §6.4).
    pub fn certifies(&self, domain: &str) -> bool {
        let domain = dns_name(domain).to_lowercase();
        self.server_names
            .iter()
            .any(|name| matches_wildcard(&name.to_lowercase(), &domain))
    }
}

/// Whether a name of a certificate matches. A wildcard stands for one whole label, the
/// leftmost (RFC 9525 §6.3).
pub fn matches_wildcard(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest == parent),
        None => pattern == name,
    }
}
