//! The listeners for uploads and downloads of files (XEP-0363).

pub(super) mod requests;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use actix_web::dev::ServerHandle;
use actix_web::{HttpResponse, guard, web};
use muster_actors::tasks::Tasks;
use muster_proto::upload::Upload;
use tokio::net::TcpSocket;

use super::HttpListener;
use super::clients::Clients;
use super::server::{self, Backend, Content};
use muster_config::{Config, Kind, Listener, ListenerTls};
use muster_runtime::certificates::Certificates;
use muster_runtime::error::StartError;
use muster_runtime::file_store::FileDirectory;
use muster_runtime::{setup, tls};

/// Connections that the kernel may hold until they are accepted.
const BACKLOG: u32 = 1024;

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
}

impl Files {
    /// Opens the file store. `None`: uploads are off.
    ///
    /// # Errors
    /// A secret or the directory cannot be used.
    pub fn open(config: &Config) -> Result<Option<web::Data<Self>>, StartError> {
        let Some(upload) = setup::upload(config)? else {
            return Ok(None);
        };
        let directory = match upload.bucket {
            Some(_) => None,
            None => Some(FileDirectory::open(
                &config.upload.directory,
                upload.days_max,
            )?),
        };
        Ok(Some(web::Data::new(Self { upload, directory })))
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
        let Some(files) = Files::open(config)? else {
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
