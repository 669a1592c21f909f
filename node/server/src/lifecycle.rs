//! The lifecycle of a node. It binds ports, starts probes, loads certificates and starts actors.
//! Then it accepts connections until it is stopped.

use std::net::{SocketAddr, TcpListener as StdListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_accounts::{logins, users};
use muster_actors::tasks::{Changes, Next, Refresher};
use muster_actors::{Admission, ClientListener, System, storage};
use muster_api::state::Shared;
use muster_base::data_dir::DataDir;
use muster_base::error::StartError;
use muster_base::{listen, log, metrics, secrets};
use muster_certificates::Certificates;
use muster_certificates::tls::{self, TlsError};
use muster_cluster::priority;
use muster_config::{Config, Kind, Listener, ListenerTls};
use muster_fleet::{cluster_setup, credentials, drain, duplicate_id, join, members_file};
use muster_http::{HttpListener, upload};
use muster_outbound::events;
use muster_proto::stream::Profile;
use muster_sites::HasSite;
use muster_tenants::usage::UsageRecorder;
use openssl::ssl::SslContext;
use tokio::sync::{mpsc, oneshot};

use super::node::Command;
use crate::state::NodeState;

type CommandReceiver = mpsc::UnboundedReceiver<Command>;
type AddressSender = oneshot::Sender<Vec<(Kind, SocketAddr)>>;

/// Runs a node from the binding of its ports to its shutdown.
pub(crate) async fn run(
    config: Config,
    extend: Box<dyn FnOnce(&mut muster_actors::Setup) + Send>,
    data_dir: &DataDir,
    node: Arc<NodeState>,
    mut command_receiver: CommandReceiver,
    bound: AddressSender,
) -> Result<(), StartError> {
    let shared = &node.shared;
    listen::raise_descriptor_limit();
    start_monitoring(shared);
    let certificates = &shared.certificates;
    let clients = ClientListeners::bind(&config, certificates)?;
    let pages = bind_http(&config, &node)?;
    let mut addresses = clients.addresses();
    addresses.extend(
        pages
            .iter()
            .filter_map(|(_, socket)| Some((Kind::Http, socket.local_addr().ok()?))),
    );
    let mut listeners: Vec<_> = pages
        .iter()
        .map(|(listener, _)| listener.sockets.clone())
        .collect();
    let socket = config
        .admin
        .socket
        .as_deref()
        .map(listen::bind_unix)
        .transpose()?;
    let http_servers = crate::listeners::serve(pages, socket, &node).map_err(StartError::Thread)?;
    let probes = bind_all(&config, Kind::Health)?;
    addresses.extend(
        probes
            .iter()
            .filter_map(|socket| Some((Kind::Health, socket.local_addr().ok()?))),
    );
    let _probes = crate::probes::serve(probes, shared).map_err(StartError::Thread)?;
    let uploads = upload::bind(&config)?;
    addresses.extend(uploads.addresses());
    // The task `credentials` repeats this, and reports a failure.
    let _ = credentials::renew(&config);
    let mut setup = muster_actors::Setup {
        tasks: shared.tasks.clone(),
        ..crate::actor_setup::setup(&config)?
    };
    extend(&mut setup);
    setup.cluster.lock = data_dir.lock.clone();
    let join_requests = join::server::attach(&config, &mut setup.cluster, &node.fleet);
    let uploads = uploads.serve(&config, certificates, &shared.tasks, node.clone())?;
    setup.federation = Some(shared.settings.federation(&config)?);
    listeners.extend(
        setup
            .federation
            .iter()
            .flat_map(|it| [it.starttls.clone(), it.direct.clone()]),
    );
    // The caller may have gone already.
    let _ = bound.send(addresses);

    let system = tokio::select! {
        system = start_system(setup, &config, shared) => system?,
        () = until_stop(&mut command_receiver) => return Err(StartError::Stopped),
    };
    let serve = async {
        wait_for_homes(&system, &mut command_receiver).await?;
        let _answering = node.answer_requests(&system);
        for (_, _, listener) in clients.0.iter() {
            system.add_listener(listener.clone());
        }
        let _directories = start_tasks(&system, &config, &node).await?;
        join::server::serve(system.clone(), node.fleet.clone(), join_requests);
        listeners.extend(clients.accept(&system));
        let reloads = follow_credentials(config.clone(), listeners, system.clone(), node.clone());
        handle_commands(&config, &reloads, &system, &node, &mut command_receiver).await
    };
    let end = tokio::select! {
        end = serve => end,
        started = system.replaced() => {
            system.storage().close().await;
            system.kill();
            Err(started.map_or_else(StartError::Conflict, |started| duplicate_id::record(&config, started)))
        }
        reason = run_site(&system, &config, &node) => Err(StartError::Site(reason)),
        task = shared.tasks.failure() => {
            system.kill();
            Err(StartError::Task(task))
        }
    };
    // A node that has not started its tasks has not read the saved history either.
    shared
        .system()
        .inspect(|system| logins::save(system, &config));
    uploads.stop().await;
    for server in http_servers {
        server.stop(false).await;
    }
    end
}

/// Starts the actors with the stored settings and domains.
async fn start_system(
    setup: muster_actors::Setup,
    config: &Config,
    shared: &Shared,
) -> Result<System, StartError> {
    // The node gives out upload slots as soon as it has joined.
    muster_files::follow_role(&shared.tasks, config).await;

    let start = System::start_with(setup, async |store, providers, options| {
        shared
            .settings
            .open(store.clone(), providers.clone(), options)
            .await;
        shared.stored_domains.open(store.clone(), providers).await;
        muster_tenant_state::choices::admit(&shared.settings.config(), &*store).await?;
        muster_messages::retention::prepare(&*store, options).await;
        // Clients write to a bucket directly, so a node with a wrong one must not join. A node with
        // a wrong directory refuses uploads, and a task reports it.
        match muster_files::claim(config, &*store).await {
            Err(error) if error.prevents_start(config) => {
                Err(storage::StartError::HiddenData(error.to_string()).into())
            }
            _ => Ok(()),
        }
    });
    let system = start.await?;
    shared.settings.follow(system.clone());
    muster_outbound::push::start(&system);
    Ok(system)
}

/// Without the home registry, logins, calls of the API and background tasks would act
/// at the wrong site.
async fn wait_for_homes(
    system: &System,
    command_receiver: &mut CommandReceiver,
) -> Result<(), StartError> {
    tokio::select! {
        biased;
        () = system.site().homes.homes_loaded() => Ok(()),
        () = until_stop(command_receiver) => {
            system.kill();
            Err(StartError::Stopped)
        }
    }
}

/// Waits until the cluster is a site, and runs the tasks of a site. Returns the reason when
/// the site must stop.
async fn run_site(system: &System, config: &Config, node: &Arc<NodeState>) -> String {
    drop(
        system
            .site()
            .links
            .watch_site_table()
            .wait_for(Option::is_some)
            .await,
    );
    crate::site_responder::serve(system.site().site_calls(), system.clone(), node.clone());
    muster_fleet::sites::run(system, config, &node.fleet).await
}

fn usage_recorder(system: &System, config: &Config, node: &NodeState) -> UsageRecorder {
    UsageRecorder {
        system: system.clone(),
        ledger: node.usage.clone(),
        domains: node.shared.stored_domains.clone(),
        node: config.node.id.clone(),
    }
}

/// Starts the tasks that need the actors.
async fn start_tasks(
    system: &System,
    config: &Config,
    node: &NodeState,
) -> Result<muster_directory::runner::Thread, StartError> {
    let shared = &node.shared;
    muster_tenants::names::start(system.clone(), shared.stored_domains.clone());
    shared.certificates.tickets.clone().share(system);
    muster_outbound::filters::start(system, shared.settings.clone());
    // Only members are told of a change. After a failure, the next poll reads the changes.
    let _ = shared.stored_domains.refresh().await;
    if let Some(files) = &system.options().upload {
        system.delete_files_with(muster_files::deleter(config, files));
        muster_files::start(system, config);
    }
    logins::start(system, config);
    users::resume_operations(system.clone());
    muster_base::audit_log::start(system);
    muster_messages::retention::start(system.clone());
    muster_transfer::backup::status::watch(system.clone(), shared.settings.clone());
    muster_fleet::resources::watch(system.clone(), config.node.data.clone());
    system.maintain_lists();
    system.check_sleeping_accounts();
    system.serve_maintenance_requests();
    muster_transfer::import_requests::start(system.clone(), config.clone());
    if let Some(file) = &config.cluster.members_file {
        members_file::remove_unlisted(system.clone(), file.clone());
    }
    shared.set_system(system.clone());
    events::start(system.clone(), shared.settings.clone());
    muster_identity::cancellations::start(system);
    muster_identity::refresh_tokens::start(system);
    shared.stored_domains.clone().follow(system.clone());
    muster_tenants::domains::erasure::start(system, shared.stored_domains.clone());
    muster_acme::start(
        system,
        config,
        shared.certificates.clone(),
        shared.stored_domains.clone(),
    );
    muster_diagnosis::traffic::sample(
        system.clone(),
        node.diagnosis.clone(),
        config.node.id.clone(),
    );
    muster_diagnosis::histories::copy(system.clone(), node.diagnosis.clone());
    muster_diagnosis::top::start(
        system.clone(),
        node.diagnosis.clone(),
        shared.stored_domains.clone(),
    );
    usage_recorder(system, config, node).start();
    muster_diagnosis::member_events::watch_members(system.clone(), node.diagnosis.clone());
    tracing::info!(version = env!("CARGO_PKG_VERSION"), "the node is running");
    // This thread accepts bursts of connections, so it gets a lower priority than the others.
    // Threads that it has already started keep their priority.
    priority::lower_priority();
    node.directories
        .clone()
        .start(system.clone(), shared.stored_domains.clone())
        .map_err(StartError::Thread)
}

/// Starts the task that reloads changed certificates and secrets, and renews the
/// certificate of links.
///
/// A request with a key reloads the certificates even if their files seem unchanged.
fn follow_credentials(
    config: Config,
    listeners: Vec<Arc<ClientListener>>,
    system: System,
    node: Arc<NodeState>,
) -> Refresher<()> {
    let interval = Duration::from_secs(config.tls.reload_seconds);
    let reloads = Refresher::<()>::default();
    let mut loaded_files = tls::file_states(&config);
    let mut certificate_failures = Vec::new();

    node.shared.tasks.clone().follow(
        "credentials",
        interval,
        &reloads,
        async move |Changes { keys, .. }| {
            node.shared.settings.refresher.request(None);
            let mut failures = node
                .fleet
                .credentials
                .get()
                .map(|it| it.maintain())
                .unwrap_or_default();
            let errors = secrets::reload(&config, &system.options());
            failures.extend(
                errors
                    .iter()
                    .map(|error| format!("a secret was not reloaded: {error}")),
            );

            let files = tls::file_states(&config);
            if files != loaded_files || !keys.is_empty() {
                loaded_files = files;
                certificate_failures =
                    reload_certificates(&config, &listeners, &node.shared.certificates, &system);
            }
            failures.extend_from_slice(&certificate_failures);

            Ok(if failures.is_empty() {
                Next::Interval
            } else {
                Next::Retry(interval, failures.join("; "))
            })
        },
    );
    reloads
}

/// Executes commands until the node is stopped. `reloads` belongs to [`follow_credentials`].
async fn handle_commands(
    config: &Config,
    reloads: &Refresher<()>,
    system: &System,
    node: &NodeState,
    command_receiver: &mut CommandReceiver,
) -> Result<(), StartError> {
    loop {
        match command_receiver.recv().await {
            Some(Command::Reload) => {
                reloads.request(Some(()));
                reload_file(config, &node.shared);
            }
            Some(Command::Stop) => {
                muster_base::audit_log::flush(system).await;
                let usage = usage_recorder(system, config, node);
                let abort = until_stop(command_receiver);
                return Ok(drain::leave(system, &config.node, usage.finish(), abort).await?);
            }
            Some(Command::Kill) | None => {
                system.kill();
                return Ok(());
            }
        }
    }
}

/// Reads the files of all certificates again. Returns a description of each failure,
/// which it also logs.
fn reload_certificates(
    config: &Config,
    listeners: &[Arc<ClientListener>],
    certificates: &Arc<Certificates>,
    system: &System,
) -> Vec<String> {
    let mut failures = Vec::new();
    for error in certificates.reload_files() {
        tracing::error!(%error, "the new certificate is not used; the old one stays");
        failures.push(format!("the new certificate is not used: {error}"));
    }
    // New contexts have the current certificate authorities of clients and of other servers.
    if listeners
        .iter()
        .any(|listener| listener.context().is_some())
    {
        let contexts = tls::context(&config.tls, certificates).and_then(|xmpp| {
            Ok((
                xmpp,
                tls::http_context(&config.tls, certificates)?,
                tls::server_context(config, certificates)?,
            ))
        });
        match contexts {
            Ok((xmpp, http, servers)) => {
                for listener in listeners {
                    let context = match (listener.tls, listener.profile) {
                        (muster_actors::ListenerTls::WebSocket, _) => &http,
                        (_, Profile::Server) => &servers,
                        _ => &xmpp,
                    };
                    listener.reload(context.clone());
                }
                tracing::info!("certificates were reloaded; new connections use them");
            }
            Err(error) => {
                tracing::error!(%error, "the new certificate authorities are not used; the old ones stay");
                failures.push(format!(
                    "the new certificate authorities are not used: {error}"
                ));
            }
        }
    }
    let links = cluster_setup::link_certificates(config).map_err(StartError::from);
    match links.and_then(|links| Ok(links.map(|links| system.reload_links(&links)).transpose()?)) {
        Ok(None) => {}
        Ok(Some(())) => tracing::info!("link certificates were reloaded; new links use them"),
        Err(error) => {
            tracing::error!(%error, "the new certificate of links is not used; the old one stays");
            failures.push(format!("the new certificate of links is not used: {error}"));
        }
    }
    failures
}

/// Reads the file again, for the log level and for changed keys of the cluster.
fn reload_file(config: &Config, shared: &Shared) {
    match Config::load(&config.file) {
        Ok(new) => {
            log::set_level(&new.log.level);
            shared.settings.reload(new);
        }
        Err(error) => tracing::error!(%error, "the configuration was not reloaded"),
    }
}

async fn until_stop(command_receiver: &mut CommandReceiver) {
    while command_receiver.recv().await == Some(Command::Reload) {}
}

/// Starts the metrics and the heartbeat, which do not wait for the actors.
fn start_monitoring(shared: &Arc<Shared>) {
    metrics::start();
    metrics::upkeep(&shared.tasks);
    shared.certificates.clone().report(&shared.tasks);
    let shared = shared.clone();
    shared
        .tasks
        .clone()
        .every("heartbeat", Duration::from_millis(500), async move || {
            shared.record_heartbeat();
            Ok(Next::Interval)
        });
}

fn bind<T>(
    listener: &Listener,
    bind: impl Fn(SocketAddr) -> std::io::Result<T>,
) -> Result<T, StartError> {
    bind(listener.address).map_err(|error| StartError::Bind {
        address: listener.address,
        kind: listener.kind,
        error,
    })
}

fn bind_http(
    config: &Config,
    node: &Arc<NodeState>,
) -> Result<Vec<(Arc<HttpListener>, StdListener)>, StartError> {
    for warning in config.origin_warnings() {
        tracing::warn!("{warning}");
    }
    let context = context(config, &[Kind::Http], || {
        tls::http_context(&config.tls, &node.shared.certificates)
    })?;
    let files = upload::Files::open(config, Arc::<NodeState>::downgrade(node))?;
    let listeners = config.listeners(Kind::Http).map(|listener| {
        let tls = muster_actors::ListenerTls::WebSocket;
        let sockets = Arc::new(ClientListener::new(
            tls,
            listener.rate_limited,
            context.clone(),
        ));
        Arc::new(HttpListener::new(config, listener, sockets, files.clone()))
    });
    Ok(listeners.zip(bind_all(config, Kind::Http)?).collect())
}

fn bind_all(config: &Config, kind: Kind) -> Result<Vec<StdListener>, StartError> {
    config
        .listeners(kind)
        .map(|listener| bind(listener, |address| listen::bind(address)?.into_std()))
        .collect()
}

/// Accepts the connections of a client listener.
#[derive(Clone)]
struct Acceptor {
    system: System,
    listener: Arc<ClientListener>,
    settings: Listener,
    /// The maximum number of connections.
    connections_max: usize,
}

impl listen::AdmissionPolicy for Acceptor {
    type Permit = Admission;

    fn takes_connections(&self) -> bool {
        self.system.takes_connections(self.listener.profile)
    }

    fn report_open(&self, is_open: bool) {
        self.listener.is_open.store(is_open, Ordering::Release);
    }

    fn is_full(&self) -> bool {
        self.system.free_connections(self.connections_max) == 0
    }

    fn is_proxy(&self, peer: SocketAddr) -> bool {
        self.settings.is_proxy(peer.ip())
    }

    fn admit(&self, peer: SocketAddr) -> Option<Admission> {
        let free = self.system.free_connections(self.connections_max);
        self.system.admit(peer, &self.listener, free)
    }

    fn idle_time_max(&self) -> Duration {
        Duration::from_secs(self.system.options().limits.idle_seconds_max)
    }

    fn accept(&self, socket: TcpStream, permit: Admission) {
        self.system.accept(socket, permit, &self.listener);
    }
}

/// The TLS context for listeners of a kind, if any of them uses TLS.
fn context(
    config: &Config,
    kinds: &[Kind],
    build: impl FnOnce() -> Result<SslContext, TlsError>,
) -> Result<Option<SslContext>, StartError> {
    let is_encrypted = config.listeners.iter().any(|listener| {
        kinds.contains(&listener.kind) && listener.encryption() != ListenerTls::None
    });
    Ok(is_encrypted.then(build).transpose()?)
}

/// The listeners for XMPP streams, each with its profile: client, component or server.
fn streams(config: &Config) -> impl Iterator<Item = (&Listener, Profile)> {
    config
        .listeners
        .iter()
        .filter_map(|listener| match listener.kind {
            Kind::Client => Some((listener, Profile::Client)),
            Kind::Component => Some((listener, Profile::Component)),
            Kind::Server => Some((listener, Profile::Server)),
            Kind::Http | Kind::Health | Kind::Upload | Kind::Link | Kind::Gossip => None,
        })
}

/// The listeners for streams, bound and not yet listening.
struct ClientListeners(Vec<(Listener, listen::Port, Arc<ClientListener>)>);

impl ClientListeners {
    fn bind(config: &Config, certificates: &Arc<Certificates>) -> Result<Self, StartError> {
        let context = context(config, &[Kind::Client, Kind::Component], || {
            tls::context(&config.tls, certificates)
        })?;
        let servers = config
            .listeners(Kind::Server)
            .next()
            .map(|_| tls::server_context(config, certificates))
            .transpose()?;
        let bound = streams(config).map(|(listener, profile)| {
            let tls = match listener.encryption() {
                ListenerTls::StartTls => muster_actors::ListenerTls::StartTls,
                ListenerTls::Direct => muster_actors::ListenerTls::Direct,
                ListenerTls::None => muster_actors::ListenerTls::None,
            };
            let context = if profile == Profile::Server {
                &servers
            } else {
                &context
            };
            let client_listener = ClientListener::new(tls, listener.rate_limited, context.clone())
                .with_profile(profile);
            Ok((
                listener.clone(),
                bind(listener, listen::Port::reserve)?,
                Arc::new(client_listener),
            ))
        });
        bound.collect::<Result<_, _>>().map(Self)
    }

    fn addresses(&self) -> Vec<(Kind, SocketAddr)> {
        self.0
            .iter()
            .map(|(settings, port, _)| (settings.kind, port.address()))
            .collect()
    }

    /// Starts to accept.
    fn accept(self, system: &System) -> Vec<Arc<ClientListener>> {
        let connections_max = listen::connections_max();
        let mut listeners = Vec::new();
        for (settings, mut port, listener) in self.0 {
            listeners.push(listener.clone());
            let acceptor = Acceptor {
                system: system.clone(),
                listener,
                settings,
                connections_max,
            };
            system.tasks().serve("xmpp-listener", async move || {
                listen::accept_all(&mut port, acceptor.clone()).await
            });
        }
        listeners
    }
}
