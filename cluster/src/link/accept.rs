//! The accepting side of links. Peers that fail to authenticate are refused, counted, and
//! logged once a minute.
//!
//! The node with the lower name dials both connections of a [link](crate::link). It sends a hello
//! on the one for control frames; this side answers with a welcome and a random key, with which the
//! lane must begin.
//!
//! A *permit* is a place among the limited number of unauthenticated connections. A `Remote` exists
//! for each peer in the view that is not down. A link holds the guard of that remote's
//! [`link_lock`](crate::link::Remote::link_lock).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::{self, BufferedStream};
use super::dial::HANDSHAKE_BYTES_MAX;
use super::handshake::{self, LocalNode};
use super::pending_handshakes::{PendingHandshakes, Permit};
use super::stream::Stream;
use super::{Event, LinkContext, LinkError, Remote};
use crate::JOIN_PREAMBLE;
use crate::simulation::Environment;
use crate::wire::{Control, Hello, Refusal, Welcome};

/// How long a non-member keeps its permit after a failed handshake. This limits the
/// attempts of its address.
const NON_MEMBER_PAUSE: Duration = Duration::from_secs(1);

/// See [`Network::join_requests`](crate::Network::join_requests).
type JoinRequests = Option<mpsc::Sender<std::net::TcpStream>>;

/// Accepts connections until the task ends. The connections end with it.
pub(crate) async fn listen(
    context: Arc<LinkContext>,
    listener: Arc<TcpListener>,
    join_requests: JoinRequests,
) {
    let handshakes = PendingHandshakes::new(context.limits.handshakes_max);
    let mut connections = JoinSet::new();

    loop {
        let accepted = tokio::select! {
            biased;
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let (tcp, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most likely the process has no file descriptor left. Meanwhile the connection
                // waits in the kernel's queue.
                if let Some(times) = context.log_throttle.due("accept") {
                    tracing::warn!(times, %error, "a connection of another node cannot be accepted");
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        let source = from.ip().to_canonical();
        match handshakes.acquire(source, is_member(&context, source), context.now()) {
            Some(permit) => drop(connections.spawn_local(serve_tcp(
                context.clone(),
                tcp,
                from,
                permit,
                join_requests.clone(),
            ))),
            // `refused` only counts and logs. The connection closes because `tcp` is dropped.
            None => context.refused("busy", from, &"too many handshakes at once"),
        }
    }
}

/// As [`listen`], in a simulation.
pub(crate) async fn listen_simulated(context: Arc<LinkContext>, environment: Arc<dyn Environment>) {
    let handshakes = Arc::new(Semaphore::new(context.limits.handshakes_max));
    let mut connections = JoinSet::new();

    loop {
        let pipe = tokio::select! {
            biased;
            pipe = environment.accept() => pipe,
            Some(_) = connections.join_next() => continue,
        };
        let Ok(permit) = handshakes.clone().try_acquire_owned() else {
            continue;
        };

        let context = context.clone();
        let from = environment.address();
        connections.spawn_local(async move {
            let handshake = timeout(
                context.limits.handshake_time_max,
                authenticate(&context, Stream::Simulated(pipe)),
            );
            let authenticated = handshake.await.unwrap_or(Err(LinkError::Timeout));
            drop(permit);
            serve(&context, authenticated, from).await;
        });
    }
}

/// Whether a member has this address. Processes of the same machine count as members.
fn is_member(context: &LinkContext, source: IpAddr) -> bool {
    let is_it = |remote: &Arc<Remote>| remote.address.ip().to_canonical() == source;
    source.is_loopback() || context.remotes.load().values().any(is_it)
}

/// Authenticates an accepted connection, and runs its link. A request for credentials is passed to
/// `join_requests` instead.
async fn serve_tcp(
    context: Arc<LinkContext>,
    tcp: TcpStream,
    from: SocketAddr,
    permit: Permit,
    join_requests: JoinRequests,
) {
    let handshake = async {
        let mut first = [0];
        tcp.peek(&mut first).await?;
        // At the limit, connections that have sent nothing are displaced first.
        permit.has_sent_data();

        // A new machine that runs `muster join` has no certificate yet. Its first byte
        // differs from that of TLS.
        if let Some(requests) = join_requests.filter(|_| JOIN_PREAMBLE.starts_with(&first)) {
            if let Err(error) = requests.try_send(tcp.into_std()?) {
                context.refused(
                    "busy",
                    from,
                    &format_args!("a request to join cannot wait: {error}"),
                );
            }
            return Ok(None);
        }

        authenticate(&context, Stream::accept(&context, tcp).await?).await
    };

    let authenticated = tokio::select! {
        biased;
        () = permit.displaced() => Err(LinkError::Displaced),
        authenticated = timeout(context.limits.handshake_time_max, handshake) => {
            authenticated.unwrap_or(Err(LinkError::Timeout))
        }
    };

    if !permit.is_member && authenticated.is_err() {
        // A handshake takes processor time on the thread that renews the lease.
        tokio::time::sleep(NON_MEMBER_PAUSE).await;
    }
    // The peer has authenticated or was refused, so it no longer counts as a pending handshake.
    drop(permit);
    serve(&context, authenticated, from).await;
}

/// Welcomes an authenticated peer, waits for its lane, and runs the link until it ends. A failed
/// authentication is counted and logged.
async fn serve(
    context: &LinkContext,
    authenticated: Result<Option<AuthenticatedPeer>, LinkError>,
    from: SocketAddr,
) {
    let AuthenticatedPeer {
        mut control_stream,
        hello,
        remote,
        version,
    } = match authenticated {
        Ok(Some(authenticated)) => authenticated,
        // `Ok(None)` was a lane or a request to join, which another task now has. The three errors
        // are not counted, because they occur in normal operation: a lane that comes too late, a
        // hello from the node that should not dial, and a peer whose view differs.
        Ok(None)
        | Err(
            LinkError::UnexpectedLane
            | LinkError::RefusedHere(Refusal::WrongDirection | Refusal::NotMember),
        ) => return,
        Err(error) => return context.refused(error.label(), from, &error),
    };

    // A link that repeatedly passed only pings stays closed for a while: see `closures.rs`.
    if remote.stays_closed() {
        return;
    }

    // An older link of the same pair is dead, even if this side has not noticed. It must have
    // ended before this side reports the number of received messages. Otherwise messages would
    // arrive twice. `reset` ends the older link's connections. That link drops its guard when
    // its lane has stopped.
    remote.reset();
    let locking = timeout(
        context.limits.handshake_time_max,
        remote.link_lock.clone().lock_owned(),
    );
    let Ok(guard) = locking.await else { return };

    let reset = remote.reset.notified();
    let welcoming = async {
        let welcome = Control::Welcome(Welcome {
            version,
            received: remote.received.load(Ordering::Relaxed),
            epoch: context.epoch(),
        });

        let mut awaiting = context.expected_lanes.expect(&hello.node);
        let ask = Control::Lane { key: awaiting.key };
        connection::write_control(&mut control_stream.stream, &[welcome, ask]).await?;
        let lane = (&mut awaiting.lane)
            .await
            .map_err(|_| LinkError::UnexpectedLane)?;
        // The test sends a large packet each way, to detect a network that drops such packets.
        connection::test_lane(context, &remote, lane).await
    };
    let lane = tokio::select! {
        biased;
        () = reset => Err(LinkError::Reset),
        lane = timeout(context.limits.handshake_time_max, welcoming) => lane.unwrap_or(Err(LinkError::Timeout)),
    };

    match lane {
        Ok(lane) => {
            // If the peer knows a newer view, this makes the node read it from the store.
            context.report(Event::Epoch(hello.epoch));
            connection::run(
                context,
                &remote,
                control_stream,
                lane,
                hello.received,
                hello.epoch,
                guard,
            )
            .await;
        }
        Err(error) => tracing::debug!(peer = %hello.node, %error, "no lane came after the welcome"),
    }
}

/// An authenticated node that may link.
struct AuthenticatedPeer {
    control_stream: BufferedStream,
    hello: Hello,
    remote: Arc<Remote>,
    version: u16,
}

/// Authenticates the peer. None: the connection is the lane of an existing link and
/// was passed to that.
async fn authenticate(
    context: &LinkContext,
    stream: Stream,
) -> Result<Option<AuthenticatedPeer>, LinkError> {
    let mut control_stream = BufferedStream {
        stream,
        buffer: BytesMut::new(),
    };
    let hello = match connection::read_control(&mut control_stream, HANDSHAKE_BYTES_MAX).await? {
        Control::Hello(hello) => hello,
        Control::Lane { key } => {
            return context
                .expected_lanes
                .hand_over(key, control_stream, &context.cluster)
                .map(|()| None);
        }
        _ => return Err(LinkError::UnexpectedFrame),
    };

    let remote = context
        .remotes
        .load()
        .get(&hello.incarnation)
        .filter(|r| r.peer.node == hello.node)
        .cloned();
    let own = LocalNode {
        me: &context.me,
        cluster: &context.cluster,
    };
    let named = control_stream.stream.peer_is(&hello.node, &context.cluster);
    // `remote.version` is the version of application messages that both nodes support, by their
    // entries in the view. `version` is that of the link protocol. A link needs both.
    let is_readable = |version| match &remote {
        Some(remote) if remote.version.is_none() => Err(Refusal::Version),
        _ => Ok(version),
    };

    // `check_hello` checks, in this order: the protocol version, the cluster, the certificate's
    // name, the expected incarnation of this node, the peer's membership, and that the peer is
    // the node that dials.
    let checked =
        handshake::check_hello(&own, &hello, named, |_| remote.is_some()).and_then(is_readable);
    match (checked, remote) {
        (Ok(version), Some(remote)) => Ok(Some(AuthenticatedPeer {
            control_stream,
            hello,
            remote,
            version,
        })),
        (Err(refusal), remote) => {
            handle_refusal(context, &hello, refusal, remote.as_deref());
            connection::write_control(&mut control_stream.stream, &[Control::Refuse(refusal)])
                .await?;
            Err(LinkError::RefusedHere(refusal))
        }
        (Ok(_), None) => Err(LinkError::RefusedHere(Refusal::NotMember)),
    }
}

/// Acts on a refused hello of an authenticated node.
///
/// An unknown node may be a member of a newer view, so this node reads the view again. A hello from
/// the node that should not dial means that it lacks the link, so this node dials at once.
fn handle_refusal(context: &LinkContext, hello: &Hello, refusal: Refusal, remote: Option<&Remote>) {
    match refusal {
        Refusal::NotMember => context.report(Event::UnknownNode),
        Refusal::WrongDirection => {
            context.report(Event::Epoch(hello.epoch));
            if let Some(remote) = remote {
                remote.dial_now.notify_one();
            }
        }
        Refusal::Version | Refusal::Cluster | Refusal::Name | Refusal::Incarnation => {}
    }
}
