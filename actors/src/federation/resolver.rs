//! DNS lookups with the transports, the cache and the configuration readers of hickory-resolver.
//!
//! DANE needs the AD bit (RFC 6840 §5.7) of every answer, also of an empty one. The library's
//! `Resolver` neither requests that bit nor keeps it for empty answers, so this module sends its
//! queries one layer below.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::future::join;
use hickory_resolver::config::{ConnectionConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::{DnsHandle, FirstAnswer};
use hickory_resolver::proto::op::{DnsRequest, DnsRequestOptions, Message, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::parse_resolv_conf;
use hickory_resolver::{
    ConnectionProvider, Hosts, PoolContext, ResponseCache, TlsConfig, TtlConfig,
};
use muster_proto::federation::Rules;

/// The timeout of one name server. The library sends a datagram three times within it.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// The number of times that each name server is tried.
const ROUNDS: usize = 2;
/// The number of name servers that are used.
const SERVERS_MAX: usize = 3;
/// The port of name servers.
const PORT: u16 = 53;
/// The number of answers in the cache.
const CACHED_MAX: u64 = 1_024;
/// An answer with more records is not cached.
const CACHED_RECORDS_MAX: usize = 32;
/// The longest time for which an answer is cached.
const CACHED_TIME_MAX: Duration = Duration::from_secs(300);

/// The records of one name and type.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) records: Vec<RData>,
    /// DNSSEC protects the answer, also if there are no records.
    pub(crate) is_validated: bool,
}

/// No name server has answered, or the signatures of the answer are wrong. The records may exist.
#[derive(Debug)]
pub(crate) struct LookupFailed;

/// The name servers of this node.
pub(crate) struct Resolver {
    servers: Vec<SocketAddr>,
    /// Whether the DNSSEC validation of servers on other machines counts:
    /// resolv.conf(5), `trust-ad`.
    are_trusted: bool,
    cache: ResponseCache,
}

/// An empty cache.
pub(crate) fn cache() -> ResponseCache {
    ResponseCache::new(CACHED_MAX, TtlConfig::from_opts(&options()))
}

fn options() -> ResolverOpts {
    let mut options = ResolverOpts::default();
    options.timeout = ANSWER_TIME_MAX;
    options.positive_max_ttl = Some(CACHED_TIME_MAX);
    options
}

impl Resolver {
    /// Uses the configured name server, or those of this machine.
    pub(crate) fn new(rules: &Rules, cache: ResponseCache) -> Self {
        match rules.name_server {
            Some(server) => Self {
                servers: vec![server],
                are_trusted: true,
                cache,
            },
            None => Self::parse(
                &std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
                cache,
            ),
        }
    }

    /// Reads resolv.conf(5).
    fn parse(text: &str, cache: ResponseCache) -> Self {
        let addresses = match parse_resolv_conf(text) {
            Ok((config, _)) => config
                .name_servers()
                .iter()
                .map(|server| server.ip)
                .collect(),
            Err(_) => vec![Ipv4Addr::LOCALHOST.into()],
        };
        let servers = addresses
            .into_iter()
            .take(SERVERS_MAX)
            .map(|ip| SocketAddr::new(ip, PORT))
            .collect();

        let mut options = text.lines().filter_map(|line| line.strip_prefix("options"));
        let are_trusted =
            options.any(|line| line.split_whitespace().any(|option| option == "trust-ad"));

        Self {
            servers,
            are_trusted,
            cache,
        }
    }

    /// The records of a name. A text that is no valid name has none.
    pub(crate) async fn lookup(
        &self,
        name: &str,
        kind: RecordType,
    ) -> Result<Answer, LookupFailed> {
        let Some(query) = query(name, kind) else {
            return Ok(Answer::default());
        };

        let message = match self.cache.get(&query, Instant::now()) {
            Some(Ok(message)) => message,
            _ => self.fetch(query).await?,
        };

        let records = message
            .answers
            .into_iter()
            .map(|record| record.data)
            .collect();
        Ok(Answer {
            records,
            is_validated: message.metadata.authentic_data,
        })
    }

    /// The addresses of a host, from /etc/hosts or from DNS.
    pub(crate) async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, LookupFailed> {
        let known = static_addresses(host);
        if !known.is_empty() {
            return Ok(known);
        }

        let (six, four) = join(
            self.lookup(host, RecordType::AAAA),
            self.lookup(host, RecordType::A),
        )
        .await;

        let has_failed = six.is_err() || four.is_err();
        let records = six
            .into_iter()
            .chain(four)
            .flat_map(|answer| answer.records);
        let found: Vec<_> = records.filter_map(|data| data.ip_addr()).collect();

        if found.is_empty() && has_failed {
            Err(LookupFailed)
        } else {
            Ok(found)
        }
    }

    /// Whether the DNSSEC validation of any name server counts. Otherwise DANE does not apply.
    pub(crate) fn has_trusted_server(&self) -> bool {
        self.servers.iter().any(|server| self.trusts(server))
    }

    /// Whether the DNSSEC validation of this server counts.
    fn trusts(&self, server: &SocketAddr) -> bool {
        self.are_trusted || server.ip().is_loopback()
    }

    /// The name servers for a type of record. A fallback from a trusted server to an untrusted one
    /// would switch DANE off.
    fn servers_for(&self, kind: RecordType) -> Vec<SocketAddr> {
        let is_first_trusted = self
            .servers
            .first()
            .is_some_and(|server| self.trusts(server));
        // TLSA records are only requested after a validated answer, so a trusted server exists.
        let needs_trust = kind == RecordType::TLSA || (kind == RecordType::SRV && is_first_trusted);

        self.servers
            .iter()
            .copied()
            .filter(|server| !needs_trust || self.trusts(server))
            .collect()
    }

    /// Queries the name servers in turn, and caches the first answer.
    async fn fetch(&self, query: Query) -> Result<Message, LookupFailed> {
        let kind = query.query_type();
        for server in self.servers_for(kind).repeat(ROUNDS) {
            let mut result = send(server, ConnectionConfig::udp(), &query).await;
            if result
                .as_ref()
                .is_ok_and(|message| message.metadata.truncation)
            {
                result = send(server, ConnectionConfig::tcp(), &query).await;
            }
            let Some(mut message) = result.ok().filter(is_complete) else {
                continue;
            };

            message.metadata.authentic_data &= self.trusts(&server);
            message
                .answers
                .retain(|record| record.record_type() == kind);
            message.authorities = vec![];
            message.additionals = vec![];

            // TLSA records are not cached, so that a replaced certificate counts at once.
            if kind != RecordType::TLSA && (1..=CACHED_RECORDS_MAX).contains(&message.answers.len())
            {
                self.cache
                    .insert(query, Ok(message.clone()), Instant::now());
            }
            return Ok(message);
        }

        Err(LookupFailed)
    }
}

/// The address that a host name spells out (RFC 7622 §3.2).
pub(crate) fn ip_literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// The addresses that need no query: literals, /etc/hosts, and `localhost` (RFC 6761 §6.3).
pub(crate) fn static_addresses(host: &str) -> Vec<IpAddr> {
    if let Some(address) = ip_literal(host) {
        return vec![address];
    }
    if host.eq_ignore_ascii_case("localhost") {
        return vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    }

    let hosts = Hosts::from_system().unwrap_or_default();
    let found =
        [RecordType::AAAA, RecordType::A].map(|kind| hosts.lookup_static_host(&query(host, kind)?));
    let records = found.iter().flatten().flat_map(|lookup| lookup.answers());
    records.filter_map(|record| record.data.ip_addr()).collect()
}

fn query(name: &str, kind: RecordType) -> Option<Query> {
    let mut name = Name::from_ascii(name).ok()?;
    name.set_fqdn(true);
    Some(Query::query(name, kind))
}

/// Whether an answer has all records that exist.
fn is_complete(message: &Message) -> bool {
    !message.metadata.truncation
        && matches!(
            message.metadata.response_code,
            ResponseCode::NoError | ResponseCode::NXDomain
        )
}

/// Sends one query to one name server, and asks for the result of its DNSSEC validation.
async fn send(
    server: SocketAddr,
    mut transport: ConnectionConfig,
    query: &Query,
) -> Result<Message, NetError> {
    let mut request = DnsRequest::from_query(query.clone(), DnsRequestOptions::default());
    request.metadata.authentic_data = true;
    transport.port = server.port();

    // The provider owns the task of the connection, so it must outlive the answer.
    let provider = TokioRuntimeProvider::default();
    let context = PoolContext::new(options(), TlsConfig::new()?);
    let connection = provider
        .new_connection(server.ip(), &transport, &context)?
        .await?;
    Ok(connection
        .send(request)
        .first_answer()
        .await?
        .into_message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_trusted_if_resolv_conf_says_so() {
        let text =
            "search b.example\nnameserver 192.0.2.1\nnameserver 2001:db8::1 # other\noptions edns0";
        let servers = vec![
            "192.0.2.1:53".parse().unwrap(),
            "[2001:db8::1]:53".parse().unwrap(),
        ];
        let read = Resolver::parse(text, cache());
        assert_eq!((read.servers, read.are_trusted), (servers, false));
        assert!(Resolver::parse(&format!("{text} trust-ad"), cache()).are_trusted);
        assert_eq!(
            Resolver::parse("", cache()).servers,
            [(Ipv4Addr::LOCALHOST, PORT).into()]
        );
    }

    #[test]
    fn lookups_for_dane_do_not_fall_back_to_an_untrusted_server() {
        let counts = |text: &str| {
            let resolver = Resolver::parse(text, cache());
            [RecordType::SRV, RecordType::TLSA, RecordType::A]
                .map(|kind| resolver.servers_for(kind).len())
        };
        assert_eq!(
            counts("nameserver 127.0.0.1\nnameserver 192.0.2.1"),
            [1, 1, 2]
        );
        assert_eq!(
            counts("nameserver 192.0.2.1\nnameserver 127.0.0.1"),
            [2, 1, 2]
        );
        assert_eq!(
            counts("nameserver 127.0.0.1\nnameserver 192.0.2.1\noptions trust-ad"),
            [2, 2, 2]
        );
    }

    #[test]
    fn fuzz_answers_of_a_name_server() {
        // A question, an SRV record and a TLSA record. Their names point to the question.
        let sample = b"\0\x01\x81\x80\0\x01\0\x02\0\0\0\0\x01a\0\0\x21\0\x01\
            \xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x0a\0\0\0\0\x14\x95\x01b\xc0\x0c\
            \xc0\x0c\0\x34\0\x01\0\0\0\x3c\0\x04\x03\x01\x01\xff";
        // The library reserves memory for as many records as the header announces.
        muster_mutation::fuzz(&[sample], 32 << 20, |_, bytes| {
            Message::from_vec(&bytes[..bytes.len().min(u16::MAX.into())]).is_ok()
        });
    }
}
