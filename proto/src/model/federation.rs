//! Rules for communication with other servers: allowed domains, required
//! authentication and rate limits.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

pub use ipnet::IpNet;

use crate::base::token_bucket::Rate;
use crate::stanza::{Condition, StanzaError};

const MINUTE: Duration = Duration::from_secs(60);

/// The rules of this node. Clones share them, because they can change while the node runs.
#[derive(Clone, Debug, Default)]
pub struct Federation(Arc<RwLock<Arc<Rules>>>);

/// The rules for all remote domains. By default, none can be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether servers are found by DNS. Otherwise only `peers` with an address are reached.
    pub dns: bool,
    /// The name server to query. `None`: the name servers of the system.
    pub name_server: Option<SocketAddr>,
    /// Networks that are not public, in which DNS may name servers.
    pub private_networks: Vec<IpNet>,
    /// If not empty, only these domains and their subdomains are allowed.
    pub allow: Vec<String>,
    /// These domains and their subdomains are refused.
    pub deny: Vec<String>,
    /// The rule for domains without an entry in `peers`.
    pub default_rule: Rule,
    /// Domains with rules of their own.
    pub peers: Vec<Peer>,
}

/// A remote domain with its own rule, which also applies to its subdomains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The domain.
    pub name: String,
    /// The address of its server. `None`: the address is resolved by DNS.
    pub route: Option<Route>,
    /// The required proof and the limits.
    pub rule: Rule,
}

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// `host:port`.
    pub address: String,
    /// Whether connections begin with TLS.
    pub direct_tls: bool,
}

impl Route {
    /// Whether the address is on this machine or in a private network, and needs no DNS answer.
    pub fn is_internal(&self) -> bool {
        let is_private = |address: SocketAddr| !is_public(address.ip().to_canonical());
        self.address.starts_with("localhost:") || self.address.parse().is_ok_and(is_private)
    }
}

/// The connections on which another server needs a valid certificate. A matching TLSA record
/// makes a certificate valid, too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Certificates {
    /// None. The server that DNS or the route names counts as that of the domain.
    Wanted,
    /// Those on which this server sends stanzas or verifies a dialback key. So dialback can
    /// authenticate an incoming stream, but only a valid certificate can confirm the key.
    #[default]
    Verified,
    /// All. Dialback is not accepted.
    Required,
}

crate::with_defaults! {
    /// The rules for a remote domain. Every limit applies to each partition of its traffic.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Rule {
        /// The connections on which the domain needs a valid certificate.
        pub certificates: Certificates,
        /// Simultaneous connections between the domain and this cluster.
        pub connections_max: usize = 32,
        /// The number of [partitions](crate::external::partition).
        pub partitions: u8 = 1,
        /// Stanzas that the domain may send in a minute.
        pub stanzas_per_minute_max: u64 = 120_000,
        /// Bytes of stanzas that the domain may send in a minute.
        pub bytes_per_minute_max: u64 = 128 * 1024 * 1024,
    }
}

impl Rule {
    /// The rate of stanzas.
    pub(crate) fn stanzas(&self) -> Rate {
        Rate {
            tokens: self.stanzas_per_minute_max,
            period: MINUTE,
        }
    }

    /// The rate of bytes.
    pub(crate) fn bytes(&self) -> Rate {
        Rate {
            tokens: self.bytes_per_minute_max,
            period: MINUTE,
        }
    }
}

impl Federation {
    /// A handle for these rules.
    pub fn new(rules: Rules) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(rules))))
    }

    /// The current rules.
    pub fn rules(&self) -> Arc<Rules> {
        self.0.read().clone()
    }

    /// Replaces the rules, in all clones.
    pub fn replace(&self, rules: Rules) {
        *self.0.write() = Arc::new(rules);
    }
}

impl Rules {
    /// The entry for a domain: the one with the longest name.
    pub fn peer(&self, domain: &str) -> Option<&Peer> {
        let entries = self
            .peers
            .iter()
            .filter(|peer| is_at_or_below(domain, &peer.name));
        entries.max_by_key(|peer| peer.name.len())
    }

    /// The rule for a domain.
    pub fn rule_for(&self, domain: &str) -> &Rule {
        self.peer(domain)
            .map_or(&self.default_rule, |peer| &peer.rule)
    }

    /// Whether this server may send to a server of the domain that has no valid certificate.
    pub fn sends_unverified(&self, domain: &str) -> bool {
        self.rule_for(domain).certificates == Certificates::Wanted
    }

    /// Whether the lists allow a domain.
    fn allows(&self, domain: &str) -> bool {
        let is_in = |list: &[String]| list.iter().any(|entry| is_at_or_below(domain, entry));
        !is_in(&self.deny) && (self.allow.is_empty() || is_in(&self.allow))
    }

    /// Whether this node may connect to an address that DNS has named. The owner of any domain
    /// chooses such addresses.
    pub fn allows_address(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        is_public(address)
            || self
                .private_networks
                .iter()
                .any(|network| network.contains(&address))
    }

    /// Whether a domain is allowed and its server can be found.
    pub fn reaches(&self, domain: &str) -> bool {
        (self.dns || self.peer(domain).is_some_and(|peer| peer.route.is_some()))
            && self.allows(domain)
    }

    /// The error for a local sender, if [`Rules::reaches`] is false.
    pub fn refusal(&self, domain: &str) -> StanzaError {
        if !self.allows(domain) {
            let text = format!(
                "This was not delivered: {domain} is not allowed by the rules of this server."
            );
            return Condition::NotAllowed.text(text);
        }
        let text =
            format!("This was not delivered: this server does not know how to reach {domain}.");
        Condition::RemoteServerNotFound.text(text)
    }
}

/// Common suffixes under which registries sell names. A pattern would also match domains
/// that one person owns.
const PUBLIC_SUFFIXES: &[&str] = &[
    "ac.uk", "co.uk", "me.uk", "org.uk", "com.au", "edu.au", "id.au", "net.au", "org.au", "co.nz",
    "net.nz", "org.nz", "ac.jp", "co.jp", "ne.jp", "or.jp", "com.br", "net.br", "org.br", "ac.at",
    "co.at", "or.at", "co.id", "co.il", "co.in", "co.kr", "co.za", "org.za", "com.ar", "com.cn",
    "com.mx", "com.pl", "com.tr", "com.tw", "com.ua", "org.ua",
];

/// The last two labels of a name, or three with a suffix like `co.uk`. For most domains they are
/// the registered name, whose owner can create any number of subdomains.
pub fn parent_domain(domain: &str) -> &str {
    let start = |labels: usize| {
        domain
            .rmatch_indices('.')
            .nth(labels - 1)
            .map_or(0, |(dot, _)| dot + 1)
    };
    let two = &domain[start(2)..];
    if PUBLIC_SUFFIXES.contains(&two) {
        &domain[start(3)..]
    } else {
        two
    }
}

/// Whether an address is a unicast address of the Internet (RFC 6890).
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(four) => {
            let is_reserved = matches!(
                four.octets(),
                [0 | 224.., ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_reserved
                || four.is_private()
                || four.is_loopback()
                || four.is_link_local()
                || four.is_documentation())
        }
        IpAddr::V6(six) => match six.segments() {
            // NAT64 (RFC 6052) and 6to4 (RFC 3056) lead to the IPv4 address that they contain.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
                is_public(Ipv4Addr::from(u32::from(high) << 16 | u32::from(low)).into())
            }
            [0x2001, 0..0x200 | 0xdb8, ..] => false,
            [first, ..] => (0x2000..0x3fff).contains(&first),
        },
    }
}

/// Whether `name` is the domain `other` or one of its subdomains.
pub fn is_at_or_below(name: &str, other: &str) -> bool {
    name.strip_suffix(other)
        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str, address: Option<&str>, stanzas_per_minute_max: u64) -> Peer {
        let route = address.map(|address| Route {
            address: address.into(),
            direct_tls: false,
        });
        Peer {
            name: name.into(),
            route,
            rule: Rule {
                stanzas_per_minute_max,
                ..Rule::default()
            },
        }
    }

    #[test]
    fn private_addresses_need_the_configuration() {
        let rules = Rules {
            private_networks: vec!["10.1.0.0/16".parse().unwrap()],
            ..Rules::default()
        };
        let refused = "0.0.0.0 127.0.0.2 10.2.0.1 172.16.0.1 192.168.0.1 169.254.169.254 100.100.100.200 192.0.0.192 \
            198.18.0.1 224.0.0.1 255.255.255.255 :: ::1 ::127.0.0.1 ::ffff:127.0.0.1 fe80::1 fec0::1 fd00::1 ff02::1 \
            64:ff9b::a00:1 64:ff9b:1::1 2002:7f00:1:: 2001::1";
        let allowed = "10.1.2.3 ::ffff:10.1.2.3 9.9.9.9 172.32.0.1 2620:fe::fe 64:ff9b::909:909";
        for (addresses, expected) in [(refused, false), (allowed, true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(
                    rules.allows_address(address.parse().unwrap()),
                    expected,
                    "{address}"
                );
            }
        }
    }

    #[test]
    fn the_entry_with_the_longest_name_applies() {
        let rules = Rules {
            peers: vec![
                peer("example", None, 1),
                peer("b.example", Some("127.0.0.1:1"), 2),
            ],
            ..Rules::default()
        };
        for (domain, stanzas) in [
            ("a.example", 1),
            ("b.example", 2),
            ("rooms.b.example", 2),
            ("bb.example", 1),
            ("other", 120_000),
        ] {
            assert_eq!(
                rules.rule_for(domain).stanzas_per_minute_max,
                stanzas,
                "{domain}"
            );
        }
        assert!(rules.reaches("rooms.b.example") && !rules.reaches("a.example"));
    }

    #[test]
    fn lists_allow_and_deny_domains_and_senders_are_told_why() {
        let federation = Federation::new(Rules {
            dns: true,
            ..Rules::default()
        });
        let shared = federation.clone();
        assert!(shared.rules().reaches("b.example"));
        let allow = vec!["example".to_owned()];
        let deny = vec!["evil.example".to_owned()];
        federation.replace(Rules {
            dns: true,
            allow,
            deny,
            ..Rules::default()
        });
        let rules = shared.rules();
        assert!(rules.reaches("b.example"));
        for domain in ["evil.example", "rooms.evil.example", "b.test"] {
            assert!(!rules.reaches(domain), "{domain}");
            assert_eq!(rules.refusal(domain).condition, Condition::NotAllowed);
        }
        assert_eq!(
            Rules::default().refusal("b.example").condition,
            Condition::RemoteServerNotFound
        );
    }

    #[test]
    fn a_public_suffix_is_no_parent_domain() {
        assert_eq!(
            ["a.b.co.uk", "b.co.uk", "co.uk", "a.co.de", "lit"].map(parent_domain),
            ["b.co.uk", "b.co.uk", "co.uk", "co.de", "lit"]
        );
    }
}
