//! Connections that this node makes to other servers: for the entity of their domain, or to ask
//! whether a key is valid.
//!
//! An *attempt* tries the *targets* of a domain, which are its hosts and ports, one after another.
//! Each [partition of a remote domain](muster_proto::external::partition) asks for its own
//! connection. A *share* is the part of the concurrent attempts that one local sender may use.
//!
//! A *claim* is an incoming server's statement that it speaks for a domain. This node checks
//! it by dialback (XEP-0220), or by the *pins*: the certificates that the domain's TLSA
//! records name (DANE).

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_resolver::ResponseCache;
use muster_backoff::Backoff;
use muster_cluster::simulation::Environment;
use muster_proto::external::partition;
use muster_proto::federation::parent_domain;
use muster_proto::machine::{Connect, Order, Unreachable};
use muster_proto::share::Share;
use muster_proto::stanza::{Condition, StanzaError};
use muster_proto::stream::Profile;
use muster_proto::stream::server::{DialbackClaim, Outgoing};
use openssl::ssl::SslRef;
use tokio::sync::oneshot;

use crate::connection::listener::{ClientListener, ListenerTls};
use crate::connection::registry::SocketRegistry;
use crate::connection::{AcceptedStream, Connection};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::federation::dane::{PeerCertificates, Pins};
use crate::federation::dial::{self, Failure, Targets};
use crate::federation::peer_metrics;
use crate::federation::resolver::{self, LookupFailed, Resolver};
use crate::overload::rate_limits::Admission;
use crate::overload::{FairPermit, FairSemaphore, KeyedSemaphore, Permit, ShareKey};
use crate::state::lifecycle::Stage;

// queue: Connections to other servers, with their DNS lookups | {ATTEMPTS_MAX} at once; {ATTEMPTS_PER_PARENT_MAX} for each parent domain; {WAITING_MAX} wait for {WAIT_TIME_MAX} | shares of senders | {RECONNECT} after a lost connection | The attempt fails.

/// The delay before a lost connection is opened again.
const RECONNECT: Backoff = Backoff::millis(1_500, 1_500);
/// The interval at which a suspended attempt checks whether the drain was cancelled.
const SUSPENDED_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The limit of concurrent connection attempts. Without a limit, a user could make the node
/// flood other servers.
const ATTEMPTS_MAX: usize = 256;
/// The same for domains with one parent domain. The owner of the parent can create any number of
/// names that do not answer.
const ATTEMPTS_PER_PARENT_MAX: usize = 32;
/// The number of attempts that wait for the share of their sender. One login can cause hundreds.
const WAITING_MAX: usize = 4_096;
/// The time limit of that wait. Stanzas must still wait when the attempt begins.
const WAIT_TIME_MAX: Duration = Duration::from_secs(10);
/// The time for which an authenticated incoming connection waits for the TLSA records of its domain.
const PIN_CHECK_TIME_MAX: Duration = Duration::from_secs(5);

/// The permits that an attempt holds until it ends.
struct Permits {
    /// Counts the attempt for the parent domain of its destination.
    _destination: Permit<String>,
    /// Counts it for the share of its sender. The check of a dialback key has no sender.
    _share: Option<FairPermit>,
}

/// How other servers are reached.
pub struct Federation {
    /// The TLS settings for connections with STARTTLS.
    pub starttls: Arc<ClientListener>,
    /// The TLS settings for connections that begin with TLS.
    pub direct: Arc<ClientListener>,
}

/// Connects this node to other servers.
pub(crate) struct Dialer {
    federation: Federation,
    /// Connections for stanzas of our users.
    permits: KeyedSemaphore<String>,
    /// Divides those connections by their senders.
    shares: FairSemaphore,
    /// The attempts that wait for `shares`.
    waiting: FairSemaphore,
    /// Connections that verify dialback keys. Unauthenticated peers cause them, so they have
    /// permits of their own.
    claim_permits: KeyedSemaphore<String>,
    dns_cache: ResponseCache,
    /// The network of a simulation, which has neither DNS nor TLS.
    simulated: Option<Arc<dyn Environment>>,
}

/// An attempt to reach another server. Its result is always reported, even if the
/// connection is lost.
pub struct Attempt {
    context: Arc<NodeContext>,
    /// The purpose of the stream.
    pub outgoing: Outgoing,
    receiver: ResultReceiver,
    error: StanzaError,
    /// The targets to try if the present connection fails. `None` while there is no connection.
    fallback: Option<Targets>,
    permit: Option<Permits>,
    /// The certificates that the other server may have.
    pins: Pins,
}

enum ResultReceiver {
    /// This partition of the remote domain, and the share that causes the attempt.
    Domain(u8, ShareKey),
    /// An incoming connection whose peer has sent a dialback key.
    Claim(oneshot::Sender<bool>),
    Nobody,
}

impl Dialer {
    pub(crate) fn new(federation: Federation) -> Self {
        Self {
            federation,
            permits: KeyedSemaphore::new(ATTEMPTS_MAX, ATTEMPTS_PER_PARENT_MAX),
            shares: FairSemaphore::shared(ATTEMPTS_MAX),
            waiting: FairSemaphore::shared(WAITING_MAX),
            claim_permits: KeyedSemaphore::new(ATTEMPTS_MAX, ATTEMPTS_PER_PARENT_MAX),
            dns_cache: resolver::cache(),
            simulated: None,
        }
    }

    /// A dialer that reaches the configured routes through the network of a simulation.
    pub(crate) fn simulated(environment: Arc<dyn Environment>) -> Self {
        let plain = Arc::new(
            ClientListener::new(ListenerTls::None, false, None).with_profile(Profile::Server),
        );
        Self {
            simulated: Some(environment),
            ..Self::new(Federation {
                starttls: plain.clone(),
                direct: plain,
            })
        }
    }

    /// A permit for one attempt to reach this domain. `None`: too many attempts are in progress.
    fn permit(&self, domain: &str, is_claim: bool) -> Option<Permit<String>> {
        let permits = if is_claim {
            &self.claim_permits
        } else {
            &self.permits
        };
        permits.try_acquire(parent_domain(domain).to_owned())
    }

    /// Waits for the share of a sender. `None`: the share has stayed full.
    async fn share(&self, sender: ShareKey) -> Option<FairPermit> {
        let _permit = self.waiting.try_acquire(sender)?;
        tokio::time::timeout(WAIT_TIME_MAX, self.shares.acquire(sender))
            .await
            .ok()
    }
}

/// Connects to another server for the entity of its domain.
pub(super) fn connect_to_server(context: &Arc<NodeContext>, connect: Connect) {
    let outgoing = Outgoing {
        from: connect.from,
        to: connect.to.to_domain(),
        claim: None,
    };
    let pause = if connect.is_reconnect {
        RECONNECT.pause(0, muster_cluster::simulation::random())
    } else {
        Duration::ZERO
    };

    // `connect.sender` is the sender of the oldest stanza that waits for the connection.
    let sender = Share::of(&connect.sender, &context.options.load()).into();
    let receiver = ResultReceiver::Domain(partition::number(&connect.to), sender);
    dial_after(
        context,
        pause,
        new_attempt(context, outgoing, receiver),
        None,
    );
}

/// Whether a connection comes from the domain that it claims. Either a TLSA record matches its
/// certificate, or the server of the domain confirms its dialback key.
///
/// # Errors
/// `remote-server-timeout`: that server cannot be asked. `policy-violation`: it may not be asked.
pub(super) fn verify(
    context: &Arc<NodeContext>,
    claim: DialbackClaim,
    certificates: Option<PeerCertificates>,
) -> impl Future<Output = Result<bool, Condition>> + use<> {
    let context = context.clone();
    async move {
        let is_pinned = match certificates {
            Some(certificates) => {
                is_pinned(&context, claim.from.as_str(), Some(&certificates)).await
            }
            None => Ok(None),
        };
        match is_pinned {
            Ok(Some(true)) => return Ok(true),
            // The rules accept a valid dialback key without a certificate. The connection for
            // dialback checks the certificate of the domain's server, also with DANE.
            _ if claim.key_suffices => {}
            Ok(_) => return Err(Condition::PolicyViolation),
            Err(LookupFailed) => return Err(Condition::RemoteServerTimeout),
        }

        let (sender, verdict) = oneshot::channel();
        let outgoing = Outgoing {
            from: claim.to.clone(),
            to: claim.from.clone(),
            claim: Some(claim),
        };
        let attempt = new_attempt(&context, outgoing, ResultReceiver::Claim(sender));
        dial_after(&context, Duration::ZERO, attempt, None);
        verdict.await.map_err(|_| Condition::RemoteServerTimeout)
    }
}

/// Whether stanzas for a domain may use a connection that the other server has opened.
/// `is_certified`: an authority has issued the server's certificate for this domain.
///
/// Dialback is not sufficient, because a machine in between can relay the key. A failed lookup
/// forbids the stanzas too, because an attacker may hide the TLSA records.
pub(super) async fn may_send(
    context: Arc<NodeContext>,
    domain: String,
    certificates: Option<PeerCertificates>,
    is_certified: bool,
) -> bool {
    let rules = context.options.load().federation.rules();
    let lookup = is_pinned(&context, &domain, certificates.as_ref());
    match tokio::time::timeout(PIN_CHECK_TIME_MAX, lookup).await {
        Ok(Ok(Some(matches))) => matches,
        Ok(Ok(None)) => is_certified || rules.sends_unverified(&domain),
        Ok(Err(LookupFailed)) | Err(_) => false,
    }
}

/// Whether a TLSA record matches the certificate of a server that claims this domain. `None`:
/// there are no records.
async fn is_pinned(
    context: &NodeContext,
    domain: &str,
    certificates: Option<&PeerCertificates>,
) -> Result<Option<bool>, LookupFailed> {
    let rules = context.options.load().federation.rules();
    // A domain with a configured route is not looked up in DNS, so it has no TLSA records.
    let has_route = rules.peer(domain).is_some_and(|peer| peer.route.is_some());

    let Some(dialer) = SocketRegistry::of(context)
        .dialer
        .get()
        .filter(|dialer| !has_route && dialer.simulated.is_none())
    else {
        return Ok(None);
    };

    let resolver = Resolver::new(&rules, dialer.dns_cache.clone());
    if !resolver.has_trusted_server() {
        return Ok(None);
    }

    // `true` selects the permits for claims. If none is free, the lookup counts as failed.
    let _permit = dialer.permit(domain, true).ok_or(LookupFailed)?;
    let name = jid::dns_name(domain);
    let found = tokio::time::timeout(
        dial::TIME_MAX,
        Pins::match_domain(&resolver, certificates, &name),
    )
    .await;
    found.unwrap_or(Err(LookupFailed))
}

/// An attempt that has not dialled yet. Its error applies unless a more specific one replaces it.
fn new_attempt(
    context: &Arc<NodeContext>,
    outgoing: Outgoing,
    receiver: ResultReceiver,
) -> Attempt {
    let text = format!(
        "This was not delivered: the server of {} cannot be reached.",
        outgoing.to
    );
    Attempt {
        context: context.clone(),
        outgoing,
        receiver,
        error: Condition::RemoteServerTimeout.text(text),
        fallback: None,
        permit: None,
        pins: Pins::default(),
    }
}

/// Dials in a task of its own after the pause. While a drain suspends the attempt, the
/// task waits longer.
fn dial_after(
    context: &Arc<NodeContext>,
    pause: Duration,
    attempt: Attempt,
    targets: Option<Targets>,
) {
    let node = context.clone();
    context.executors[0].run(move || {
        actix_rt::spawn(async move {
            tokio::time::sleep(pause).await;
            while attempt.is_suspended() {
                tokio::time::sleep(SUSPENDED_CHECK_INTERVAL).await;
            }
            dial_now(node, attempt, targets).await;
        });
    });
}

/// Takes the permits, finds the targets of the domain unless `targets` has them, and starts a
/// socket for the first target that accepts the connection.
///
/// Each early return drops the attempt, which reports the failure.
async fn dial_now(context: Arc<NodeContext>, mut attempt: Attempt, targets: Option<Targets>) {
    let Some(dialer) = SocketRegistry::of(&context).dialer.get() else {
        return;
    };

    // An attempt that continues with a further target has its permits already.
    if attempt.permit.is_none() {
        let mut share = None;
        if let ResultReceiver::Domain(_, sender) = attempt.receiver {
            share = dialer.share(sender).await;
            if share.is_none() {
                let text = "This was not delivered: you are writing to too many servers that do not answer.";
                attempt.error = Condition::ResourceConstraint.text(text);
                return;
            }
        }

        let Some(permit) = dialer.permit(attempt.outgoing.to.as_str(), share.is_none()) else {
            return attempt.failed("too many connections are being opened");
        };
        attempt.permit = Some(Permits {
            _destination: permit,
            _share: share,
        });
    }

    let federation = &dialer.federation;
    let to = attempt.outgoing.to.as_str();
    let rules = context.options.load().federation.rules();

    if let Some(environment) = &dialer.simulated {
        let route = rules.peer(to).and_then(|peer| peer.route.as_ref());
        let Some(address) = route.and_then(|route| route.address.parse().ok()) else {
            return;
        };

        match tokio::time::timeout(dial::TIME_MAX, environment.dial(address)).await {
            Ok(Ok(pipe)) => open_dialled(
                &context,
                AcceptedStream::Simulated(pipe),
                address,
                &federation.starttls,
                attempt,
            ),
            Ok(Err(_)) | Err(_) => attempt.failed("the server does not answer"),
        }
        return;
    }

    let resolver = Resolver::new(&rules, dialer.dns_cache.clone());
    let connected = async {
        let mut targets = match targets {
            Some(targets) => targets,
            None => Targets::find(&resolver, &rules, to).await?,
        };
        Ok((targets.connect(&resolver, &rules).await?, targets))
    };

    match connected.await {
        Ok((dialed, targets)) => {
            let dial::DialedConnection {
                tcp,
                peer,
                direct,
                pins,
            } = dialed;
            attempt.pins = pins;
            attempt.fallback = Some(targets);

            let listener = if direct {
                &federation.direct
            } else {
                &federation.starttls
            };
            open_dialled(&context, AcceptedStream::Tcp(tcp), peer, listener, attempt);
        }
        Err(Failure::NotFound(why)) => {
            let text = format!(
                "This was not delivered: there is no server for {}.",
                attempt.outgoing.to
            );
            attempt.error = Condition::RemoteServerNotFound.text(text);
            attempt.failed(&why);
        }
        Err(Failure::Temporary(why)) => attempt.failed(&why),
    }
}

/// Starts the socket of an outgoing connection. The limits for incoming connections
/// do not apply to it.
fn open_dialled(
    context: &Arc<NodeContext>,
    transport: AcceptedStream,
    peer: SocketAddr,
    listener: &Arc<ClientListener>,
    attempt: Attempt,
) {
    let admission = Admission::unlimited(peer.ip());
    let listener = listener.clone();
    let attempt = Some(Box::new(attempt));
    SocketRegistry::open(
        context,
        Connection {
            transport,
            listener,
            admission,
            attempt,
        },
    );
}

impl Attempt {
    /// The partition that waits for the connection.
    pub(super) fn partition(&self) -> Option<u8> {
        if let ResultReceiver::Domain(number, _) = self.receiver {
            Some(number)
        } else {
            None
        }
    }

    /// Whether this attempt must wait because the node is closing its connections for a drain.
    /// Dialback would fail now, and that failure must not bounce the stanzas that wait for the
    /// domain. The next owner of the domain makes its own connection.
    fn is_suspended(&self) -> bool {
        self.partition().is_some() && self.context.lifecycle.has_reached(Stage::Closing)
    }

    /// Nobody needs a result any more, for example because the entity of the domain has
    /// taken the connection.
    pub fn dismiss(&mut self) {
        self.receiver = ResultReceiver::Nobody;
    }

    /// The other server has confirmed or rejected the dialback key.
    pub fn verified(&mut self, is_valid: bool) {
        if let ResultReceiver::Claim(sender) =
            std::mem::replace(&mut self.receiver, ResultReceiver::Nobody)
        {
            // The connection that asked may be gone.
            let _ = sender.send(is_valid);
        }
        // The other server may leave the connection open.
        self.permit = None;
    }

    /// Whether another target is tried if the present connection ends without a result. That needs
    /// a further target, and somebody who still waits for the result.
    pub(crate) fn has_fallback(&self) -> bool {
        let is_awaited = match &self.receiver {
            ResultReceiver::Domain(..) => true,
            ResultReceiver::Claim(sender) => !sender.is_closed(),
            ResultReceiver::Nobody => false,
        };
        is_awaited && self.fallback.as_ref().is_some_and(Targets::has_next)
    }

    /// Whether a TLSA record matches the certificate of the other server. `None`:
    /// there are no records.
    pub(crate) fn is_pinned(&self, ssl: &SslRef) -> Option<bool> {
        let name = jid::dns_name(self.outgoing.to.as_str());
        let covers = || {
            PeerCertificates::of(ssl)
                .is_some_and(|certificates| self.pins.matches(&certificates, &name))
        };
        (!self.pins.is_empty()).then(covers)
    }

    /// Explains a failure of the other server to the senders of the stanzas.
    pub(crate) fn explain(&mut self, why: &str) {
        let text = format!(
            "This was not delivered to {}: {}.",
            self.outgoing.to,
            why.trim_end()
        );
        self.error = Condition::RemoteServerTimeout.text(text);
    }

    /// Logs and counts the failure of the attempt.
    pub fn failed(&mut self, why: &str) {
        if !matches!(self.receiver, ResultReceiver::Nobody) {
            let from = &self.outgoing.from;
            let to = self.outgoing.to.as_str();
            peer_metrics::failed(to);

            // Anybody can send a dialback key for any domain, and could displace the errors that
            // concern our users.
            if let ResultReceiver::Domain(..) = self.receiver {
                self.context
                    .diagnostics
                    .peer_errors
                    .record(&self.context.options.load(), to, why);
            }
            tracing::info!(%from, to, why, "another server could not be reached");
        }
    }
}

impl Drop for Attempt {
    /// Continues with the next target if there is one. Otherwise tells the waiting entity that the
    /// domain is unreachable.
    fn drop(&mut self) {
        if self.has_fallback() {
            let next = Self {
                context: self.context.clone(),
                outgoing: self.outgoing.clone(),
                receiver: std::mem::replace(&mut self.receiver, ResultReceiver::Nobody),
                error: self.error.clone(),
                fallback: None,
                permit: self.permit.take(),
                pins: Pins::default(),
            };
            dial_after(&self.context, Duration::ZERO, next, self.fallback.take());
        }

        // With a fallback, the receiver has moved to the next attempt, so nothing is reported here.
        // A drain suppresses the report too: see `is_suspended`.
        if let Some(number) = self.partition().filter(|_| !self.is_suspended()) {
            let why = Unreachable {
                from: self.outgoing.from.clone(),
                error: self.error.clone(),
            };
            let order = Order::Unreachable(why);
            self.context.order(
                &partition::address(&self.outgoing.to, number),
                order,
                DeliveryContext::default(),
            );
        }
    }
}
