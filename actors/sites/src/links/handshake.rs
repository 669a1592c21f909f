//! The greetings on a new connection. The dialling site sends an [`Opening`], and the accepting
//! site an [`Acceptance`].

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use muster_actors::other_sites::SiteConnection;
use muster_actors::{KeyedSemaphore, network, sabotage};
use muster_cluster::simulation::{self, Pipe};
use muster_proto::site::SiteId;
use muster_proto::site::greeting::{
    Greeting, PROTOCOL, PROTOCOL_MIN, RefusalReason, SiteProfile, SiteRefusal, SiteVersion,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Links;
use super::connections::{GREETING_BYTES_MAX, GuardedStream, Opening, Purpose};
use super::frames::{read_json, write_json};
use super::tls::{JOIN_TIME_MAX, PeerCertificate, SecuredStream, SiteJoinRequest};

/// The maximum size of the first frame of a peer without a valid certificate.
const ANONYMOUS_BYTES_MAX: usize = 32 * 1024;
/// The time limit for TLS, and then for the other side's greeting.
pub(crate) const STEP_TIME_MAX: Duration = Duration::from_secs(5);
// queue: Handshakes of other sites | {HANDSHAKES_MAX} from known networks, and as many from others | no queue | – | The connection closes.
/// The limits of incoming handshakes in progress: in total, and from one network.
const HANDSHAKES_MAX: usize = 1024;
const HANDSHAKES_PER_NETWORK_MAX: usize = 256;
/// The number of networks of other sites that a node remembers.
const KNOWN_NETWORKS_MAX: usize = 4096;

/// The limits of incoming handshakes. The networks of sites have their own, so that strangers
/// cannot lock sites out.
pub(crate) struct HandshakeLimits {
    /// The networks from which a node has shown a valid certificate.
    known_networks: Mutex<BTreeSet<IpAddr>>,
    known: KeyedSemaphore<IpAddr>,
    unknown: KeyedSemaphore<IpAddr>,
}

impl Default for HandshakeLimits {
    fn default() -> Self {
        let limits = || KeyedSemaphore::new(HANDSHAKES_MAX, HANDSHAKES_PER_NETWORK_MAX);
        Self {
            known_networks: Mutex::default(),
            known: limits(),
            unknown: limits(),
        }
    }
}

impl HandshakeLimits {
    fn of(&self, from: IpAddr) -> &KeyedSemaphore<IpAddr> {
        let is_known = self.known_networks.lock().contains(&network(from));
        if is_known { &self.known } else { &self.unknown }
    }

    /// A node at this address has shown a valid certificate.
    pub(crate) fn record_site(&self, address: IpAddr) {
        let mut known = self.known_networks.lock();
        if known.len() >= KNOWN_NETWORKS_MAX {
            known.pop_first();
        }
        known.insert(network(address));
    }
}

/// The first frame of the accepting side.
#[derive(Serialize, Deserialize)]
struct Acceptance {
    /// Only for a peer with a valid certificate. An outdated site learns from it that it must stop.
    greeting: Option<Greeting>,
    refusal: Option<SiteRefusal>,
}

/// Why a connection was not established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Refused(#[from] SiteRefusal),
    #[error(transparent)]
    Failed(#[from] io::Error),
}

/// Runs one step of a handshake within [`STEP_TIME_MAX`].
pub(crate) async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STEP_TIME_MAX, step)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no answer in time"))?
}

impl Links {
    /// Adds the names of notices to the capabilities. Only the first call has an effect.
    pub(crate) fn announce_notices(&self, names: Vec<&'static str>) {
        drop(self.notice_names.set(names));
    }

    /// The versions and capabilities of this node.
    pub(crate) fn own_version(&self) -> SiteVersion {
        let notices = self.notice_names.get().into_iter().flatten().copied();
        let names = self.requests.site_names().into_iter().chain(notices);
        SiteVersion {
            protocol: PROTOCOL,
            protocol_min: PROTOCOL_MIN,
            records: muster_proto::wire::VERSION,
            capabilities: names.map(str::to_owned).collect(),
        }
    }

    /// The facts about this node that must fit those of other sites.
    pub fn site_profile(&self) -> SiteProfile {
        SiteProfile::new(&self.options.load(), self.own_version())
    }

    fn greeting(&self) -> io::Result<Greeting> {
        let table = self
            .options
            .sites
            .table()
            .ok_or_else(|| io::Error::other("this cluster is no site"))?;
        Ok(Greeting {
            profile: self.site_profile(),
            table: (*table).clone(),
        })
    }

    /// Whether this node takes connections of other sites. Otherwise these sites use another node.
    pub fn serves_sites(&self) -> bool {
        self.cluster.is_ready() && !self.lifecycle.is_draining()
    }

    fn invalid_certificate(&self, peer: &str, why: &str) -> SiteRefusal {
        let own = self.site_name(self.options.sites.me());
        RefusalReason::Certificate.because(format!(
            "{own} does not accept the certificate of {peer} ({why}). Check the addresses, the clocks, and that both \
             have joined the same primary site"
        ))
    }

    /// Checks the greeting of a peer, and stores the news in its table.
    async fn check_greeting(
        self: &Arc<Self>,
        theirs: &Greeting,
        certificate: &PeerCertificate,
        dialled: Option<SiteId>,
    ) -> Result<(), ConnectError> {
        let certificate = if let PeerCertificate::Valid(valid) = certificate {
            Some(valid)
        } else {
            None
        };
        if sabotage::is_on(sabotage::SITE_ANY_GENERATION) {
            return Ok(self
                .merge_site_table(theirs.table.me, &theirs.table)
                .await
                .map_err(io::Error::other)?);
        }

        let ours = self.greeting()?;
        ours.table
            .authenticate(&theirs.table, certificate, dialled)?;
        self.merge_site_table(theirs.table.me, &theirs.table)
            .await
            .map_err(io::Error::other)?;

        // The peer can also be the first to know that this site is outdated.
        theirs
            .table
            .authenticate(&self.greeting()?.table, None, None)?;

        let own_name = ours.table.name(ours.table.me);
        let name = theirs.table.name(theirs.table.me);
        Ok(ours.profile.check(own_name, &theirs.profile, name)?)
    }

    /// Turns a greeted stream into a connection, which fails when the table of
    /// sites refuses one side.
    fn established(&self, secured: SecuredStream, theirs: &Greeting) -> SiteConnection {
        let peer = theirs.table.me;
        let stream = GuardedStream {
            stream: secured.stream,
            sites: self.options.sites.clone(),
            peer,
            generation: theirs.table.own().map_or(0, |site| site.generation),
            serial: if let PeerCertificate::Valid(valid) = secured.certificate {
                valid.serial
            } else {
                u64::MAX
            },
        };

        self.record_site_version(peer, &theirs.profile.version);
        SiteConnection {
            peer,
            stream: Box::new(stream),
        }
    }

    /// Exchanges the greetings as the dialling side.
    pub(crate) async fn greet(
        self: &Arc<Self>,
        mut secured: SecuredStream,
        site: SiteId,
        purpose: Purpose,
    ) -> Result<SiteConnection, ConnectError> {
        if let PeerCertificate::Invalid(why) = secured.certificate {
            return Err(self.invalid_certificate(&self.site_name(site), why).into());
        }

        let purpose = serde_json::to_value(purpose).map_err(io::Error::from)?;
        let opening = Opening::Link {
            greeting: Box::new(self.greeting()?),
            purpose,
        };
        in_time(write_json(&mut secured.stream, &opening)).await?;

        let Acceptance { greeting, refusal } =
            in_time(read_json(&mut secured.stream, GREETING_BYTES_MAX)).await?;
        if let Some(theirs) = &greeting {
            self.check_greeting(theirs, &secured.certificate, Some(site))
                .await?;
        }

        refusal.map_or(Ok(()), Err)?;
        let theirs = greeting.ok_or_else(|| io::Error::other("the answer has no greeting"))?;
        Ok(self.established(secured, &theirs))
    }

    /// Exchanges the greetings as the accepting side, and passes the connection on.
    async fn answer_greeting(
        self: &Arc<Self>,
        mut secured: SecuredStream,
        from: &str,
    ) -> io::Result<()> {
        if let PeerCertificate::Invalid(why) = secured.certificate {
            return self
                .answer_anonymous(secured, self.invalid_certificate(from, why))
                .await;
        }

        let Opening::Link {
            greeting: theirs,
            purpose,
        } = in_time(read_json(&mut secured.stream, GREETING_BYTES_MAX)).await?
        else {
            return Err(io::Error::other("a site has sent a token"));
        };

        let purpose = match self
            .check_greeting(&theirs, &secured.certificate, None)
            .await
        {
            Ok(()) => serde_json::from_value::<Purpose>(purpose).map_err(|error| {
                let own = self.site_name(self.options.sites.me());
                RefusalReason::Version.because(format!(
                    "{own} does not know this kind of connection: {error}"
                ))
            }),
            Err(ConnectError::Refused(refusal)) => Err(refusal),
            Err(ConnectError::Failed(error)) => return Err(error),
        };
        if let Err(refusal) = &purpose {
            self.record_refusal(Some(theirs.table.me), refusal);
        }

        let acceptance = Acceptance {
            greeting: Some(self.greeting()?),
            refusal: purpose.clone().err(),
        };
        in_time(write_json(&mut secured.stream, &acceptance)).await?;

        if let Ok(purpose) = purpose
            && let Some(events) = self.events.upgrade()
        {
            events.on_site_connection(purpose, self.established(secured, &theirs));
        }
        Ok(())
    }

    /// Answers a peer without a valid certificate. It may only present a token.
    async fn answer_anonymous(
        &self,
        mut secured: SecuredStream,
        refusal: SiteRefusal,
    ) -> io::Result<()> {
        let Ok(Opening::Join(body)) =
            in_time(read_json(&mut secured.stream, ANONYMOUS_BYTES_MAX)).await
        else {
            self.record_refusal(None, &refusal);
            let acceptance = Acceptance {
                greeting: None,
                refusal: Some(refusal),
            };
            return in_time(write_json(&mut secured.stream, &acceptance)).await;
        };

        let (reply, answer) = oneshot::channel();
        if let Some(requests) = self.join_requests.get() {
            // A request that does not fit into the queue is dropped together with `reply`.
            drop(requests.try_send(SiteJoinRequest { body, reply }));
        } else {
            drop(reply);
        }

        let answer = timeout(JOIN_TIME_MAX, answer)
            .await
            .ok()
            .and_then(Result::ok);
        let answer =
            answer.unwrap_or_else(|| Err("the primary site is busy. Please try again".to_owned()));
        in_time(write_json(&mut secured.stream, &answer)).await
    }

    /// Accepts a connection of another simulated site. It has no TLS, so its greeting
    /// alone names the site.
    pub fn connect_site(self: &Arc<Self>, pipe: Box<dyn Pipe>) {
        let links = self.clone();
        if links.serves_sites() {
            let secured = SecuredStream {
                stream: Box::new(pipe),
                certificate: PeerCertificate::Simulated,
            };
            actix_rt::spawn(async move {
                drop(links.answer_greeting(secured, "a simulated node").await)
            });
        }
    }

    /// Accepts a connection at the listener for sites. The socket must be non-blocking. The
    /// caller's port follows [`Self::serves_sites`]. The node closes the connection if too many
    /// handshakes are in progress.
    pub fn accept_site(self: &Arc<Self>, tcp: TcpStream, from: IpAddr) {
        let links = self.clone();
        let Some(tls) = links.tls.load_full() else {
            return;
        };
        let Some(permit) = links.handshakes.of(from).try_acquire(network(from)) else {
            return muster_actors::extension::connection_refused();
        };

        let executors = &self.executors;
        executors[simulation::random() as usize % executors.len()].run(move || {
            actix_rt::spawn(async move {
                let accept = async {
                    let secured = in_time(tls.secure(tokio::net::TcpStream::from_std(tcp)?, false)).await?;
                    if matches!(secured.certificate, PeerCertificate::Valid(_)) {
                        links.handshakes.record_site(from);
                    }
                    links.answer_greeting(secured, &format!("the node at {from}")).await
                };
                if let Err(error) = accept.await {
                    tracing::debug!(%from, %error, "a connection to the listener for sites has failed");
                }
                drop(permit);
            });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_cannot_use_up_the_handshakes_of_sites() {
        let limits = HandshakeLimits::default();
        let site = IpAddr::from([192, 0, 2, 1]);
        let acquire = |from: IpAddr| limits.of(from).try_acquire(from);
        let strangers = (0..=u8::MAX)
            .cycle()
            .map(|host| IpAddr::from([198, 51, 100, host]));
        let held: Vec<_> = strangers.map_while(acquire).collect();
        assert_eq!(held.len(), HANDSHAKES_MAX);
        assert!(acquire(site).is_none());
        limits.record_site(site);
        assert!(acquire(site).is_some());
    }
}
