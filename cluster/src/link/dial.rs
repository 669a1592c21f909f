//! Keeps the link with one incarnation. The node with the lower name dials. If the link is missing,
//! the other node probes: it connects briefly. A probe makes the first node dial, and shows whether
//! a process listens there.
//!
//! The driver spawns `maintain` for each other [incarnation](crate::Incarnation) in the view. A
//! link holds the guard of its remote's [`link_lock`](crate::link::Remote::link_lock).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use muster_backoff::Backoff;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::connection::{self, BufferedStream};
use super::stream::Stream;
use super::{Event, LinkContext, LinkError, Remote, handshake};
use crate::simulation::{self, Pipe};
use crate::wire::{Control, Hello, Refusal, VERSION_MAX, VERSION_MIN, Welcome};

// queue: Connections to other nodes | {HANDSHAKES_AT_ONCE} handshakes | FIFO | {REDIAL} | An attempt waits {PERMIT_WAIT_MAX}, and is repeated.

/// Time limit for opening a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// The pauses between attempts.
const REDIAL: Backoff = Backoff::millis(40, 1_000);
/// A refusal by a peer that does not know this node yet counts as this number of failures at least.
const NON_MEMBER_FAILURES: u32 = 2;
/// How long the other node waits before its first probe. Each attempt costs a TLS handshake; if
/// fifty nodes start together, useless attempts would dominate.
const FIRST_PROBE_AFTER: Duration = Duration::from_secs(1);
/// A node begins the handshakes of so many links at once. More would delay the pings of the same
/// thread, and break further links.
pub(crate) const HANDSHAKES_AT_ONCE: usize = 4;
/// The time for which a link waits for one of these permits. The peer's time limit runs meanwhile.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(3);
/// The time for which a link keeps its permit.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(1);
/// Largest answer to a hello, in bytes.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 4096;

/// Dials or probes until the task ends.
pub(crate) async fn maintain(context: Arc<LinkContext>, remote: Arc<Remote>) {
    let dials = handshake::dials(&context.me.node, &remote.peer.node);
    let mut failures = 0_u32;

    if !dials {
        let _ = timeout(FIRST_PROBE_AFTER, remote.up.subscribe().wait_for(|up| *up)).await;
    }

    loop {
        if !dials {
            let mut up = remote.up.subscribe();
            // An error is impossible: the remote owns the sender, and this task holds the remote.
            let _ = up.wait_for(|up| !up).await;
        }

        match attempt(&context, &remote, dials).await {
            Ok(()) => failures = 0,
            // No process listens, or a newer incarnation does. The peer can be removed without
            // waiting for its silence.
            Err(LinkError::Closed | LinkError::RefusedByPeer(Refusal::Incarnation)) => {
                context.report(Event::Gone(remote.peer.incarnation));
            }
            // This is the normal answer to a probe. The peer dials now.
            Err(LinkError::RefusedByPeer(Refusal::WrongDirection)) => {}
            Err(LinkError::RefusedByPeer(Refusal::NotMember)) => {
                // One of both nodes has an outdated view, so this node reads the view again.
                context.report(Event::UnknownNode);
                failures = failures.max(NON_MEMBER_FAILURES);
            }
            Err(
                error @ (LinkError::Tls(_)
                | LinkError::Name
                | LinkError::Frame(_)
                | LinkError::Codec(_)),
            ) => {
                context.refused(error.label(), remote.address, &error);
            }
            Err(error) => tracing::debug!(peer = %remote.peer.node, %error, "no link"),
        }

        let pause = REDIAL.pause(failures, simulation::random());
        tokio::select! {
            biased;
            () = tokio::time::sleep(pause) => failures = failures.saturating_add(1),
            // `accept.rs` signals `dial_now` when a probe of the peer arrives.
            () = remote.dial_now.notified() => failures = 0,
        }
    }
}

/// Establishes one link and runs it until it ends.
///
/// `dials` is false for a probe. A probe never succeeds: the peer normally refuses its hello with
/// `WrongDirection`. `Ok` means that a link has run, however it ended.
async fn attempt(
    context: &LinkContext,
    remote: &Arc<Remote>,
    dials: bool,
) -> Result<(), LinkError> {
    // A probe must not wait for the link that it requests.
    let guard = if dials {
        Some(remote.link_lock.clone().lock_owned().await)
    } else {
        None
    };
    let opened = open(context, remote).await?;

    let handshakes = async {
        let handshake = timeout(
            context.limits.handshake_time_max,
            send_hello(context, remote, opened),
        );
        let (mut control_stream, welcome) = handshake.await.map_err(|_| LinkError::Timeout)??;
        // A probe holds no guard, and must never be welcomed.
        let Some(guard) = guard else {
            return Err(LinkError::UnexpectedFrame);
        };

        // If the peer knows a newer view, this makes the node read it from the store.
        context.report(Event::Epoch(welcome.epoch));
        // A link that repeatedly passed only pings stays closed for a while. This check comes after
        // the hello, so that this node still notices the death of the peer.
        if remote.stays_closed() {
            return Err(LinkError::Reset);
        }

        let lane = timeout(
            context.limits.handshake_time_max,
            open_lane(context, remote, &mut control_stream),
        );
        let lane = lane.await.map_err(|_| LinkError::Timeout)??;
        Ok((control_stream, lane, welcome, guard))
    };

    let (control_stream, lane, welcome, guard) =
        with_permit(&context.handshakes, handshakes).await?;

    connection::run(
        context,
        remote,
        control_stream,
        lane,
        welcome.received,
        welcome.epoch,
        guard,
    )
    .await;
    Ok(())
}

/// Runs the handshakes of a link when a permit is free. A peer that does not answer loses its
/// permit, and its handshakes continue.
async fn with_permit<T>(
    permits: &Semaphore,
    handshakes: impl Future<Output = Result<T, LinkError>>,
) -> Result<T, LinkError> {
    let permit = timeout(PERMIT_WAIT_MAX, permits.acquire())
        .await
        .map_err(|_| LinkError::Timeout)?;

    let mut handshakes = pin!(handshakes);
    if let Ok(result) = timeout(PERMIT_HOLD_MAX, &mut handshakes).await {
        return result;
    }

    drop(permit);
    handshakes.await
}

/// A connection on which no byte was exchanged yet.
enum FreshConnection {
    Tcp(TcpStream),
    Simulated(Box<dyn Pipe>),
}

/// Connects to the peer's link listener. [`LinkError::Closed`] means that no process listens there.
async fn open(context: &LinkContext, remote: &Remote) -> Result<FreshConnection, LinkError> {
    let opening = async {
        match &context.environment {
            None => TcpStream::connect(remote.address)
                .await
                .map(FreshConnection::Tcp),
            Some(environment) => environment
                .dial(remote.address)
                .await
                .map(FreshConnection::Simulated),
        }
    };

    match timeout(CONNECT_TIME_MAX, opening).await {
        Ok(Ok(opened)) => Ok(opened),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            Err(LinkError::Closed)
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(LinkError::Timeout),
    }
}

/// Checks that the right node answers.
async fn verify_peer(
    context: &LinkContext,
    remote: &Remote,
    opened: FreshConnection,
) -> Result<BufferedStream, LinkError> {
    let stream = match opened {
        FreshConnection::Tcp(tcp) => Stream::connect(context, tcp).await?,
        FreshConnection::Simulated(pipe) => Stream::Simulated(pipe),
    };

    // The certificate must name the peer or the cluster. A simulated stream always passes.
    if stream.peer_is(&remote.peer.node, &context.cluster) {
        Ok(BufferedStream {
            stream,
            buffer: BytesMut::new(),
        })
    } else {
        Err(LinkError::Name)
    }
}

/// Opens the lane that the other side requests.
async fn open_lane(
    context: &LinkContext,
    remote: &Remote,
    control_stream: &mut BufferedStream,
) -> Result<BufferedStream, LinkError> {
    // The request has a random key. This node repeats it on the new connection, so that the peer
    // can assign that connection to this link.
    let asked @ Control::Lane { .. } =
        connection::read_control(control_stream, HANDSHAKE_BYTES_MAX).await?
    else {
        return Err(LinkError::UnexpectedFrame);
    };

    let mut lane = verify_peer(context, remote, open(context, remote).await?).await?;
    connection::write_control(&mut lane.stream, &[asked]).await?;
    // The test sends a large packet each way, to detect a network that drops such packets.
    connection::test_lane(context, remote, lane).await
}

/// Checks the peer's certificate, sends the hello, and reads the peer's welcome or refusal.
async fn send_hello(
    context: &LinkContext,
    remote: &Remote,
    opened: FreshConnection,
) -> Result<(BufferedStream, Welcome), LinkError> {
    let mut control_stream = verify_peer(context, remote, opened).await?;

    let hello = Hello {
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        cluster: context.cluster.clone(),
        node: context.me.node.clone(),
        incarnation: context.me.incarnation,
        expects: remote.peer.incarnation,
        // The peer continues after this number of frames, so no message is lost or repeated.
        received: remote.received.load(Ordering::Relaxed),
        epoch: context.epoch(),
    };
    connection::write_control(&mut control_stream.stream, &[Control::Hello(hello)]).await?;

    match connection::read_control(&mut control_stream, HANDSHAKE_BYTES_MAX).await? {
        Control::Welcome(welcome) => {
            // Checks only that the peer has chosen a protocol version that this node offered.
            handshake::check_welcome(&welcome).map_err(LinkError::RefusedHere)?;
            Ok((control_stream, welcome))
        }
        Control::Refuse(refusal) => Err(LinkError::RefusedByPeer(refusal)),
        _ => Err(LinkError::UnexpectedFrame),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn handshakes_wait_for_a_permit_and_a_silent_peer_loses_it() {
        let permits = Semaphore::new(1);
        let began = Instant::now();
        let taking = |millis| {
            with_permit(&permits, async move {
                sleep(Duration::from_millis(millis)).await;
                Ok(began.elapsed().as_millis())
            })
        };
        let ends = tokio::try_join!(taking(100), taking(4_000), taking(100));
        assert_eq!(ends.unwrap(), (100, 4_100, 1_200));
    }
}
