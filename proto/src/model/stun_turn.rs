//! STUN and TURN servers, which connect the clients of a call.

use crate::base::secret::LiveSecret;

/// The servers that clients can use.
#[derive(Clone, PartialEq, Eq)]
pub struct CallServers {
    /// In the order in which clients should try them.
    pub servers: Vec<CallServer>,
    /// The secret that this server shares with the TURN servers. `None`: clients
    /// get no credentials.
    pub secret: Option<LiveSecret<Vec<u8>>>,
}

impl std::fmt::Debug for CallServers {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("CallServers")
            .field("servers", &self.servers)
            .finish_non_exhaustive()
    }
}

/// A server for calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallServer {
    /// `stun`, `stuns`, `turn` or `turns`.
    pub kind: String,
    /// A name or an IP address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// `udp` or `tcp`.
    pub transport: String,
}

impl CallServer {
    /// Reads a URI such as `turn:turn.example.org:3478?transport=udp` (RFC 7064, RFC 7065).
    pub fn parse(uri: &str) -> Option<Self> {
        let (kind, rest) = uri.split_once(':')?;
        let (port, transport) = match kind {
            "stun" | "turn" => (3478, "udp"),
            "stuns" | "turns" => (5349, "tcp"),
            _ => return None,
        };
        let (address, transport) = match rest.split_once("?transport=") {
            Some((address, named @ ("udp" | "tcp"))) => (address, named),
            Some(_) => return None,
            None => (rest, transport),
        };
        // The colons of an IPv6 address are inside brackets.
        let (host, port) = match address
            .rsplit_once(':')
            .filter(|(_, port)| !port.ends_with(']'))
        {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (address, port),
        };
        let host = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);
        let is_host = !host.is_empty()
            && host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".:-".contains(&byte));
        is_host.then(|| Self {
            kind: kind.into(),
            host: host.into(),
            port,
            transport: transport.into(),
        })
    }

    /// Whether the server relays data, and so needs credentials.
    pub fn is_relay(&self) -> bool {
        self.kind.starts_with("turn")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_names_a_server() {
        let read = |uri: &str| {
            CallServer::parse(uri)
                .map(|it| format!("{} {} {} {}", it.kind, it.host, it.port, it.transport))
        };
        for (uri, expected) in [
            (
                "stun:stun.example.org",
                Some("stun stun.example.org 3478 udp"),
            ),
            (
                "turns:example.org:443?transport=tcp",
                Some("turns example.org 443 tcp"),
            ),
            ("turn:[2001:db8::1]", Some("turn 2001:db8::1 3478 udp")),
            ("turn:[2001:db8::1]:99", Some("turn 2001:db8::1 99 udp")),
            ("https://example.org", None),
            ("turn:", None),
            ("turn:a:b", None),
            ("turn:a?transport=sctp", None),
        ] {
            assert_eq!(read(uri).as_deref(), expected, "{uri}");
        }
    }
}
