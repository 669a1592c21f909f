//! The listeners for uploads and downloads of files (XEP-0363).

pub(super) mod requests;
mod transfer;

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::{HttpResponse, guard, web};
use jid::BareJid;
use muster_actors::System;
use muster_actors::tasks::Tasks;
use muster_base::error::StartError;
use muster_base::setup;
use muster_certificates::{Certificates, tls};
use muster_config::{Config, Kind, Listener, ListenerTls};
use muster_files::{FileDirectory, FileStoreError};
use muster_proto::accounts::files;
use muster_proto::store::Store;
use muster_proto::upload::{FileLocation, Upload};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::HttpListener;
use super::clients::Clients;
use super::server::{self, Backend, Content};

/// Connections that the kernel may hold until they are accepted.
const BACKLOG: u32 = 1024;
/// How long an upload or a download waits for the store.
const STORE_TIME_MAX: Duration = Duration::from_secs(2);

/// The listeners, bound and not yet answering.
pub struct BoundListeners(Vec<(TcpListener, Listener)>);

/// The running listeners.
pub struct RunningListeners {
    servers: Vec<ServerHandle>,
}

/// Resources that requests need.
pub struct Files {
    upload: Arc<Upload>,
    /// `None` if the files are in a bucket.
    directory: Option<FileDirectory>,
    config: Config,
    backend: Weak<dyn Backend>,
}

impl Files {
    /// Opens the file store. `None`: uploads are off.
    ///
    /// # Errors
    /// A secret or the directory cannot be used.
    pub fn open(
        config: &Config,
        backend: Weak<dyn Backend>,
    ) -> Result<Option<web::Data<Self>>, StartError> {
        let Some(upload) = setup::upload(config)? else {
            return Ok(None);
        };
        let directory = upload
            .bucket
            .is_none()
            .then(|| FileDirectory::at(&config.upload.directory));
        directory.iter().try_for_each(FileDirectory::probe)?;
        Ok(Some(web::Data::new(Self {
            upload,
            directory,
            config: config.clone(),
            backend,
        })))
    }

    fn system(&self) -> Option<System> {
        self.backend.upgrade()?.system()
    }

    /// Whether the directory is that of the cluster. Without the store, any mark must do.
    async fn is_own(&self, directory: &FileDirectory) -> bool {
        let Some(system) = self.system() else {
            return directory.is_marked();
        };
        let store = system.storage();
        match timeout(STORE_TIME_MAX, muster_files::claim(&self.config, &*store)).await {
            Ok(Ok(())) => true,
            Ok(Err(FileStoreError::Store(_))) | Err(_) => directory.is_marked(),
            Ok(Err(error)) => {
                tracing::warn!(%error, "an upload was refused");
                false
            }
        }
    }

    /// Whether an account exists and is not disabled. `None`: its provider has not answered.
    async fn is_enabled(&self, account: &BareJid) -> Option<bool> {
        let system = self.system()?;
        let found = timeout(STORE_TIME_MAX, system.providers().is_enabled(account)).await;
        found.ok()?.ok()
    }

    /// Records a complete upload, so that a backup notices the loss of its file. The upload does
    /// not depend on that.
    async fn record(&self, location: &FileLocation) {
        if let Some(system) = self.system() {
            let store = system.accounts();
            let _ = timeout(STORE_TIME_MAX, store.write(vec![files::finish(location)])).await;
        }
    }

    /// Whether a file belongs to a removed account, and is not deleted yet. `None`: the store has
    /// failed during a legal hold. Without a hold such files are rare, so downloads continue.
    async fn is_discarded(&self, location: &FileLocation) -> Option<bool> {
        let backend = self.backend.upgrade()?;
        let options = backend.options();
        let look_up = async {
            let store = backend.system()?.storage();
            files::is_discarded(&*store, &options, location).await.ok()
        };
        let answer = timeout(STORE_TIME_MAX, look_up).await.ok().flatten();
        answer.or_else(|| (!options.holds_files()).then_some(false))
    }

    /// Whether the link of a file has ended, even if the file is not deleted yet.
    fn is_expired(&self, location: &FileLocation) -> bool {
        let Some(options) = self.backend.upgrade().map(|it| it.options()) else {
            return false;
        };
        // A link does not name its domain. So during a suspension, each link works until its file
        // is deleted. A legal hold would extend that without a limit.
        let has_kept_files = options.domains.has_inactive() && !options.holds_files();
        let date = options.retention_clock.date(muster_actors::local_clocks());
        self.upload.is_expired(location.day(), date) && !has_kept_files
    }
}

/// The routes for files on an HTTP listener. They take all requests for the host name of the files,
/// and no others. So a file never shares its origin with a page.
pub fn routes(app: &mut web::ServiceConfig, listener: &Arc<HttpListener>) {
    let Some((_, files)) = &listener.files else {
        return;
    };
    let listener = listener.clone();
    let is_for_files = guard::fn_guard(move |request| listener.is_for_files(request.head()));
    let scope = web::scope("")
        .guard(is_for_files)
        .app_data(files.clone())
        .configure(requests::routes);
    app.service(scope.default_service(web::to(HttpResponse::NotFound)));
}

/// Binds the listeners.
///
/// # Errors
/// An address cannot be used.
pub fn bind(config: &Config) -> Result<BoundListeners, StartError> {
    let bound = config.listeners(Kind::Upload).map(|listener| {
        let failed = |error| StartError::Bind {
            address: listener.address,
            kind: listener.kind,
            error,
        };
        Ok((
            bind_shared(listener.address).map_err(failed)?,
            listener.clone(),
        ))
    });
    Ok(BoundListeners(bound.collect::<Result<_, StartError>>()?))
}

/// Binds with `SO_REUSEPORT`, so the nodes of one machine can share an address. The URL of a file
/// then stays valid when a node dies.
fn bind_shared(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}

impl BoundListeners {
    /// The bound addresses.
    pub fn addresses(&self) -> impl Iterator<Item = (Kind, SocketAddr)> {
        self.0
            .iter()
            .filter_map(|(socket, _)| Some((Kind::Upload, socket.local_addr().ok()?)))
    }

    /// Starts the servers.
    ///
    /// # Errors
    /// The certificate, the directory or a thread cannot be used.
    pub fn serve(
        self,
        config: &Config,
        certificates: &Arc<Certificates>,
        tasks: &Tasks,
        backend: Arc<dyn Backend>,
    ) -> Result<RunningListeners, StartError> {
        let mut serving = RunningListeners {
            servers: Vec::new(),
        };
        let Some(files) = Files::open(config, Arc::downgrade(&backend))? else {
            return Ok(serving);
        };
        for (socket, listener) in self.0 {
            let is_encrypted = listener.encryption() != ListenerTls::None;
            let context =
                is_encrypted.then(|| tls::http_context(&config.tls, certificates).map(Arc::new));
            let content = Content::Files(files.clone(), context.transpose()?, backend.clone());
            let server = server::tcp(socket, Arc::new(Clients::new(&listener)), content)
                .map_err(StartError::Thread)?;
            serving.servers.push(server.handle());
            tasks.critical("http-listener", server);
        }
        Ok(serving)
    }
}

impl RunningListeners {
    /// Ends uploads and downloads.
    pub async fn stop(self) {
        for server in self.servers {
            server.stop(false).await;
        }
    }
}
