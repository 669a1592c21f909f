//! The cluster's thread. It binds the sockets, then runs one [incarnation](crate::Incarnation)
//! after the other until it is stopped.
//!
//! After the others have removed the node from the view, it can rejoin as a higher incarnation,
//! with the same sockets. `Cluster::start` calls `start`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

use crate::driver::{BoundSockets, Command, ExitReason, MembershipDriver, NodeResources};
use crate::gossip::DatagramCipher;
use crate::link::Receivers;
use crate::log_throttle::LogThrottle;
use crate::membership::DesiredState;
use crate::node_id::incarnation_after;
use crate::shared::{Addresses, Shared};
use crate::simulation::Environment;
use crate::{Config, Endpoint, Liveness, Network, StartError, ViewRegister, priority};

/// Starts the thread and waits until it has bound its addresses.
///
/// # Errors
/// An address or the key cannot be used.
pub(crate) async fn start(
    config: Config,
    shared: Arc<Shared>,
    register: Arc<dyn ViewRegister>,
    receivers: Receivers,
    mut commands: mpsc::UnboundedReceiver<Command>,
) -> Result<Option<Addresses>, StartError> {
    let (started, answer) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let body = move || {
        // The thread has little work, but a node with late pings is considered dead.
        priority::raise_priority();
        // The tasks run on this one thread, so they need not be `Send`.
        LocalSet::new().block_on(&runtime, async move {
            // The guard reports the end also if this thread panics.
            let end = StopGuard(shared.clone());
            let bound = match bind(&config).await {
                Ok(bound) => bound,
                Err(error) => return drop(started.send(Err(error))),
            };

            let addresses = bound.as_ref().map(|b| Addresses {
                gossip: b.gossip_address,
                link: b.link_address,
            });
            let _ = started.send(Ok(addresses));

            let log_throttle = Arc::new(LogThrottle::default());
            let resources = NodeResources {
                config,
                shared,
                register,
                receivers,
                bound,
                environment: None,
                log_throttle,
            };
            run_incarnations(&resources, &mut commands).await;
            drop(resources);
            drop(end);
        });
        // A name that is being resolved must not delay the shutdown.
        runtime.shutdown_background();
    };

    std::thread::Builder::new()
        .name("muster-cluster".into())
        .spawn(body)?;
    answer
        .await
        .unwrap_or_else(|_| Err(StartError::Io(std::io::Error::other("its thread ended"))))
}

/// Runs a simulated node in the caller's local task set, until that set is dropped.
pub(crate) fn simulate(
    config: Config,
    shared: Arc<Shared>,
    register: Arc<dyn ViewRegister>,
    receivers: Receivers,
    mut commands: mpsc::UnboundedReceiver<Command>,
    environment: Arc<dyn Environment>,
) {
    let log_throttle = Arc::new(LogThrottle::default());
    let resources = NodeResources {
        config,
        shared: shared.clone(),
        register,
        receivers,
        bound: None,
        environment: Some(environment),
        log_throttle,
    };

    tokio::task::spawn_local(async move {
        let _end = StopGuard(shared);
        run_incarnations(&resources, &mut commands).await;
    });
}

/// Reports the end of the cluster's thread when dropped, also after a panic.
struct StopGuard(Arc<Shared>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.ready.store(false, Ordering::Relaxed);
        self.0.remotes.store(Arc::default());
        self.0.liveness.send_replace(Liveness::Stopped);
    }
}

/// Runs one incarnation after the other. Each request to rejoin begins a higher one.
async fn run_incarnations(
    resources: &NodeResources,
    commands: &mut mpsc::UnboundedReceiver<Command>,
) {
    let mut desired_state = DesiredState::Joining;
    loop {
        let driver =
            MembershipDriver::begin(resources, resources.shared.incarnation(), desired_state);
        // `run` returns when the node stops, or when it is asked to rejoin. `same` is the state
        // that the ended incarnation wanted, such as up; the next one wants it too.
        match driver.run(commands).await {
            ExitReason::Stop => return,
            ExitReason::Rejoin(reply, same) => {
                desired_state = same;
                // The clock may have gone back since an earlier run of this node.
                let own = resources.shared.incarnation();
                let table = resources.shared.table.load();
                let known = table
                    .member(&resources.config.node)
                    .map_or(own, |member| member.incarnation);
                let next = incarnation_after(own.max(known));

                resources
                    .shared
                    .incarnation
                    .store(next.0, Ordering::Release);
                resources.shared.liveness.send_replace(Liveness::Member);
                // The caller may no longer wait.
                let _ = reply.send(next);
            }
        }
    }
}

/// Binds the sockets of links and gossip. `None`: the node has no network.
async fn bind(config: &Config) -> Result<Option<BoundSockets>, StartError> {
    let Some(network) = &config.network else {
        return Ok(None);
    };

    // The cipher encrypts gossip with the cluster's keys. Links use TLS instead.
    let cipher = DatagramCipher::new(&network.keys, &network.cluster_id)?;
    let Network { link, gossip, .. } = network;
    let links = TcpListener::bind(link.bind)
        .await
        .map_err(|error| refused("links", link.bind, error))?;
    let socket = UdpSocket::bind(gossip.bind)
        .await
        .map_err(|error| refused("gossip", gossip.bind, error))?;

    Ok(Some(BoundSockets {
        link_address: advertised("links", link, links.local_addr()?)?,
        gossip_address: advertised("gossip", gossip, socket.local_addr()?)?,
        links: Arc::new(links),
        gossip: Arc::new(socket),
        cipher,
    }))
}

fn refused(purpose: &'static str, address: SocketAddr, error: std::io::Error) -> StartError {
    StartError::Bind {
        purpose,
        address,
        error,
    }
}

/// The address that other nodes use for this endpoint. Fails if they could not connect to it.
fn advertised(
    purpose: &'static str,
    endpoint: &Endpoint,
    bound: SocketAddr,
) -> Result<SocketAddr, StartError> {
    let address = endpoint.advertise.unwrap_or(bound);
    if address.ip().is_unspecified() || address.port() == 0 {
        return Err(StartError::Advertise { purpose, address });
    }
    Ok(address)
}
