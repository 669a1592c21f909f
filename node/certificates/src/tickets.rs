//! The keys of TLS session tickets (RFC 8446 §4.6.1). The nodes of a cluster share them, so a
//! client resumes at any node.
//!
//! A node issues tickets with the newest key that it knows. If that key is a day old, the node
//! creates one and sends it to all others. Keys are random, and stay out of the store, whose
//! backups would keep them. Each node erases a key after a week.
//!
//! A ticket is encrypted with a key that is derived from such a random key and the server secret.
//! So a rotation of the server secret replaces all keys, and a node refuses the old tickets when it
//! stops accepting the old secret.
//!
//! A resumption in TLS 1.3 has its own key exchange, and early data is off. So a stolen key
//! decrypts no recorded traffic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::requests::Request;
use muster_actors::tasks::{Next, Refresher};
use muster_actors::{System, server_end_point};
use muster_backoff::Backoff;
use muster_cluster::simulation;
use muster_openssl::{KeyName, KeySecret, Tickets};
use muster_proto::secret::{LiveSecret, derive};
use muster_proto::site::SiteId;
use openssl::error::ErrorStack;
use openssl::sha::sha256;
use openssl::ssl::{SslContextBuilder, SslRef, SslVersion};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::DAY;

// queue: Exchanges of the keys of TLS tickets | one | – | {RETRY} | –

/// How long a ticket is valid. A client gets it when it connects, and needs it when that connection
/// ends, often days later.
const TICKET_LIFETIME: Duration = Duration::from_secs(6 * DAY);
/// How long a key is accepted. It issues tickets only as long as it outlives them.
const KEY_LIFETIME: Duration = Duration::from_secs(7 * DAY);
/// The number of keys that a node keeps. Above it, the oldest key is erased, and its clients
/// need a full handshake.
const KEYS_MAX: usize = 256;
/// The interval of exchanges without a new key. They repair a node that was cut off, and
/// erase expired keys.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(300);
/// The pauses after exchanges that some node has not answered.
const RETRY: Backoff = Backoff::millis(1_000, 300_000);

/// The ticket keys that a node knows.
pub struct TicketKeys {
    /// Each key with the time of its expiry.
    keys: Mutex<BTreeMap<KeyName, (KeySecret, Instant)>>,
    exchanges: Refresher<()>,
    server_secret: LiveSecret<Vec<u8>>,
}

/// All keys of a node, each with its remaining lifetime. The response has the keys
/// of the other node.
#[derive(Serialize, Deserialize)]
struct KeyExchange(Vec<(KeyName, KeySecret, Duration)>);

impl Request for KeyExchange {
    const NAME: &'static str = "ticket-keys";
    type State = TicketKeys;
    type Response = Self;

    async fn answer(self, keys: Arc<TicketKeys>, _: SiteId) -> Result<Self, String> {
        keys.merge(self, Instant::now());
        Ok(keys.export(Instant::now()))
    }
}

impl TicketKeys {
    /// Starts without keys. The keys of tickets follow each replacement of `server_secret`.
    pub(super) fn new(server_secret: LiveSecret<Vec<u8>>) -> Self {
        Self {
            keys: Mutex::default(),
            exchanges: Refresher::default(),
            server_secret,
        }
    }

    /// Exchanges keys with all nodes: now, after this node has created one, and at an interval.
    pub fn share(self: Arc<Self>, system: &System) {
        system.requests().register::<KeyExchange>(&self);
        let keys = self.clone();
        let node = system.clone();
        let mut failures = 0_u32;
        system.tasks().follow(
            "ticket-keys",
            EXCHANGE_INTERVAL,
            &self.exchanges,
            async move |_| {
                let responses = node.requests().ask_all(&keys.export(Instant::now())).await;
                let is_complete = responses.iter().all(Result::is_ok);
                for response in responses.into_iter().flatten() {
                    keys.merge(response, Instant::now());
                }
                if is_complete {
                    failures = 0;
                    return Ok(Next::Interval);
                }
                // A node that starts or has just died does not answer, so this is no
                // failure of the task.
                failures = failures.saturating_add(1);
                Ok(Next::After(RETRY.pause(failures - 1, simulation::random())))
            },
        );
    }

    /// Lets a context issue and accept tickets with these keys.
    pub(crate) fn install(
        self: &Arc<Self>,
        builder: &mut SslContextBuilder,
    ) -> Result<(), ErrorStack> {
        builder.set_num_tickets(1)?;
        muster_openssl::set_tickets(builder, TICKET_LIFETIME, self.clone())
    }

    fn export(&self, now: Instant) -> KeyExchange {
        let keys = self.keys.lock();
        KeyExchange(
            keys.iter()
                .map(|(name, (secret, expiry))| (*name, *secret, *expiry - now))
                .collect(),
        )
    }

    /// Adds the unknown keys, and erases the expired ones. A known key keeps its expiry, so
    /// exchanges do not prolong it.
    fn merge(&self, other: KeyExchange, now: Instant) {
        let mut keys = self.keys.lock();
        for (name, secret, lifetime) in other.0.into_iter().take(KEYS_MAX) {
            keys.entry(name)
                .or_insert((secret, now + lifetime.min(KEY_LIFETIME)));
        }
        keys.retain(|_, (_, expiry)| *expiry > now);
        while keys.len() > KEYS_MAX
            && let Some((&oldest, _)) = keys.iter().min_by_key(|(_, (_, expiry))| *expiry)
        {
            keys.remove(&oldest);
        }
    }

    /// The newest key. It is created if no key would outlive a ticket.
    fn current(&self, now: Instant) -> (KeyName, KeySecret) {
        let newest = self
            .keys
            .lock()
            .iter()
            .map(|(name, (secret, expiry))| (*expiry, *name, *secret))
            .max();
        if let Some((_, name, secret)) =
            newest.filter(|(expiry, ..)| *expiry >= now + TICKET_LIFETIME)
        {
            return (name, secret);
        }
        let (name, secret) = rand::random();
        self.merge(KeyExchange(vec![(name, secret, KEY_LIFETIME)]), now);
        self.exchanges.request(None);
        (name, secret)
    }
}

/// Converts the name of a random key to its name in tickets, or back. Each server secret
/// gives other names.
fn masked_name(name: &KeyName, server_secret: &[u8]) -> KeyName {
    let mask = derive(server_secret, "ticket name");
    std::array::from_fn(|index| name[index] ^ mask[index])
}

/// The key that encrypts tickets. Neither the random key nor the server secret alone reveals it.
fn derived_key(random_key: &KeySecret, server_secret: &[u8]) -> KeySecret {
    let key = derive(server_secret, "ticket key");
    random_key.map(|part| sha256(&[key, part].concat()))
}

impl Tickets for TicketKeys {
    fn issuing_key(&self, ssl: &SslRef) -> (KeyName, KeySecret) {
        // A ticket of TLS 1.2 contains the secret of its connection. A ticket with a client's
        // certificate would outlast its expiry and the removal of its authority. Both get a key
        // that no node keeps, because OpenSSL has announced a ticket.
        let may_resume =
            ssl.version2() == Some(SslVersion::TLS1_3) && ssl.peer_certificate().is_none();
        if !may_resume {
            return rand::random();
        }

        let (name, random_key) = self.current(Instant::now());
        let server_secret = self.server_secret.current();
        (
            masked_name(&name, &server_secret),
            derived_key(&random_key, &server_secret),
        )
    }

    fn accepted_key(&self, name: &KeyName) -> Option<KeySecret> {
        let server_secrets = self.server_secret.accepted();
        let keys = self.keys.lock();
        server_secrets.iter().find_map(|server_secret| {
            let (random_key, expiry) = keys.get(&masked_name(name, server_secret))?;
            (*expiry > Instant::now()).then(|| derived_key(random_key, server_secret))
        })
    }

    fn data(&self, ssl: &SslRef) -> Vec<u8> {
        server_end_point(ssl).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use openssl::ssl::{Ssl, SslContext, SslMethod};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::advance;
    use tokio_openssl::SslStream;

    use super::super::Certificate;
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const OLD: &[u8] = b"the old server secret";
    const NEW: &[u8] = b"the new server secret";

    fn new_node() -> Arc<TicketKeys> {
        Arc::new(TicketKeys::new(OLD.to_vec().into()))
    }

    /// Connects to a node with these keys. Returns whether the offered session was resumed,
    /// and the next session.
    async fn connect(keys: &Arc<TicketKeys>, session: Option<&[u8]>) -> (bool, Vec<u8>) {
        let [mut server, client] = [(); 2].map(|()| SslContext::builder(SslMethod::tls()).unwrap());
        keys.install(&mut server).unwrap();
        let [mut server, mut client] =
            [server, client].map(|builder| Ssl::new(&builder.build()).unwrap());
        Certificate::temporary(vec!["capulet.lit".into()])
            .unwrap()
            .present(&mut server)
            .unwrap();
        session.inspect(|session| muster_openssl::offer_session(&mut client, session).unwrap());
        let (near, far) = duplex(16 * 1024);
        let mut server = SslStream::new(server, near).unwrap();
        let mut client = SslStream::new(client, far).unwrap();
        tokio::try_join!(
            Pin::new(&mut server).accept(),
            Pin::new(&mut client).connect()
        )
        .unwrap();
        // The client takes the ticket with its first read.
        server.write_u8(0).await.unwrap();
        client.read_u8().await.unwrap();
        let next = client.ssl().session().unwrap();
        assert_eq!(next.max_early_data(), 0);
        (client.ssl().session_reused(), next.to_der().unwrap())
    }

    async fn exchange(asking: &TicketKeys, answering: &Arc<TicketKeys>) {
        let response = asking
            .export(Instant::now())
            .answer(answering.clone(), SiteId(0))
            .await;
        asking.merge(response.unwrap(), Instant::now());
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_issues_tickets_for_a_day_and_all_nodes_erase_it_after_a_week() {
        let [first, second, late] = [(); 3].map(|()| new_node());
        let (_, old) = connect(&first, None).await;
        assert!(!connect(&second, Some(&old)).await.0);
        exchange(&first, &second).await;
        advance(23 * HOUR).await;
        assert!(connect(&second, Some(&old)).await.0);
        assert_eq!(second.keys.lock().len(), 2);

        advance(2 * HOUR).await;
        let (is_resumed, new) = connect(&second, Some(&old)).await;
        assert!(
            is_resumed && !connect(&first, Some(&new)).await.0,
            "the new ticket has a new key"
        );

        // A node that learns a key late keeps it no longer than the others.
        advance(142 * HOUR).await;
        exchange(&late, &second).await;
        assert!(connect(&late, Some(&old)).await.0);
        advance(2 * HOUR).await;
        assert!(!connect(&late, Some(&old)).await.0 && connect(&late, Some(&new)).await.0);
        advance(KEY_LIFETIME).await;
        exchange(&late, &second).await;
        assert!(late.keys.lock().is_empty() && second.keys.lock().is_empty());
    }

    #[tokio::test]
    async fn a_rotation_of_the_server_secret_replaces_the_keys_of_all_nodes() {
        let [first, second, removed] = [(); 3].map(|()| new_node());
        let (_, old) = connect(&first, None).await;
        exchange(&second, &first).await;
        exchange(&removed, &first).await;

        // Only the first node has switched to the new secret.
        first
            .server_secret
            .replace(vec![NEW.to_vec(), OLD.to_vec()]);
        second
            .server_secret
            .replace(vec![OLD.to_vec(), NEW.to_vec()]);
        let (is_resumed, new) = connect(&first, Some(&old)).await;
        assert!(is_resumed && connect(&second, Some(&new)).await.0);

        for node in [&first, &second] {
            node.server_secret.replace(vec![NEW.to_vec()]);
            exchange(node, &removed).await;
            assert!(!connect(node, Some(&old)).await.0 && connect(node, Some(&new)).await.0);
        }
        assert!(!connect(&removed, Some(&new)).await.0);
        let (name, _) = first.current(Instant::now());
        let new_key = first.accepted_key(&masked_name(&name, NEW)).unwrap();
        assert_ne!(
            new_key,
            removed.accepted_key(&masked_name(&name, OLD)).unwrap()
        );
    }

    #[test]
    fn the_oldest_key_is_erased_at_the_limit() {
        let keys = new_node();
        let start = Instant::now();
        let names: Vec<KeyName> = (0..=KEYS_MAX).map(|_| rand::random()).collect();
        for (name, second) in names.iter().zip(0..) {
            keys.merge(
                KeyExchange(vec![(*name, rand::random(), Duration::MAX)]),
                start + Duration::from_secs(second),
            );
        }
        let last_erased = names
            .iter()
            .rposition(|name| keys.accepted_key(&masked_name(name, OLD)).is_none());
        assert_eq!(last_erased, Some(0));
    }
}
