//! Answers the machines that ask the link listener for credentials.

use std::collections::HashMap;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_cluster::{JOIN_PREAMBLE, NodeId, State};
use muster_config::{Config, Store};
use muster_proto::audit;
use muster_proto::authorization::IssuingToken;
use muster_proto::token_bucket::{Rate, TokenBucket};
use muster_tenant_state::settings::{Edit, Editor};
use openssl::pkey::PKey;
use openssl::sha::sha256;
use openssl::ssl::{Ssl, SslAcceptor, SslMethod};
use openssl::x509::X509;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_openssl::SslStream;

use super::ledger::TokenRecord;
use super::token::{JoinToken, Purpose};
use super::{
    Claim, Grant, Offer, Proof, RATE_LIMITED, READY, TokenError, UNAVAILABLE, receive, send,
};
use crate::credentials::{Credentials, authority, files};
use crate::state::Fleet;

/// The default lifetime of a token, in minutes.
pub const MINUTES_DEFAULT: u64 = 15;
/// The maximum number of addresses in a token.
const ADDRESSES_MAX: usize = 3;
/// The maximum number of concurrent attempts, and of connections that wait for this task.
const CONCURRENT_MAX: usize = 32;
/// The rate limit for attempts from one address.
const RATE: Rate = Rate {
    tokens: 20,
    period: Duration::from_secs(60),
};
/// The rate limit for attempts from all addresses. It bounds the handshakes, the log lines and the
/// number of token buckets.
const TOTAL_RATE: Rate = Rate {
    tokens: 600,
    period: Duration::from_secs(60),
};
/// The timeout for the handshake and the token.
const HELLO_TIME_MAX: Duration = Duration::from_secs(10);
/// The timeout for everything after it, including the local checks of the machine.
const JOIN_TIME_MAX: Duration = Duration::from_secs(120);
/// The maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The maximum size of all files that the settings name, in bytes.
const FILE_BYTES_MAX: usize = 8 * 1024 * 1024;

type Fallible<T> = Result<T, Box<dyn Error>>;

/// Connections that the link listener has passed on.
type Requests = mpsc::Receiver<std::net::TcpStream>;

/// Creates a token for a node that is valid for so many minutes.
///
/// # Errors
/// `minutes` is out of range, this node cannot read the certificate authority, no node is up, or
/// the token cannot be stored.
pub async fn create_token(
    system: &System,
    credentials: &Credentials,
    minutes: u64,
    api_token: Option<IssuingToken>,
) -> Result<JoinToken, TokenError> {
    let proof = Proof::new(minutes)?;
    let authority = credentials
        .authority()
        .and_then(|authority| Ok(authority.certificate.to_der()?));
    let fingerprint = sha256(&authority?);
    let mut members: Vec<_> = system
        .members()
        .into_iter()
        .map(|seen| seen.member)
        .collect();
    members.retain(|member| member.state == State::Up);
    members.sort_by_key(|member| member.node.as_str() != credentials.config.node.id);
    let addresses: Vec<_> = members
        .iter()
        .filter_map(|member| Some(member.link?.to_string()))
        .take(ADDRESSES_MAX)
        .collect();
    if addresses.is_empty() {
        return Err(TokenError::NoNodeUp);
    }
    let record = TokenRecord::of(system, Some(credentials), &proof, None);
    record.issue(None, api_token).await?;
    audit!(
        &system.options(),
        None,
        "API token",
        token = record.short_id(),
        minutes,
        "a join token was created"
    );
    Ok(JoinToken {
        purpose: Purpose::Node,
        proof,
        fingerprint,
        addresses,
    })
}

/// Gives the administrators' state the credentials of the node, and returns the
/// connections for [`serve`].
pub fn attach(config: &Config, cluster: &mut muster_cluster::Config, state: &Fleet) -> Requests {
    let (sender, requests) = mpsc::channel(CONCURRENT_MAX);
    if let Some(network) = &mut cluster.network {
        network.join_requests = Some(sender);
        state
            .credentials
            .get_or_init(|| Arc::new(Credentials::new(config, network.keys.clone())));
    }
    requests
}

/// Serves connections until the cluster stops.
pub fn serve(system: System, state: Arc<Fleet>, mut requests: Requests) {
    let Some(credentials) = state.credentials.get().cloned() else {
        return;
    };
    let since = Instant::now();
    let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
    let mut buckets = HashMap::<IpAddr, TokenBucket>::new();
    let mut total = TokenBucket::default();
    system.tasks().clone().serve("node-joins", async move || {
        while let Some(mut tcp) = requests.recv().await {
            let (Ok(peer), now) = (tcp.peer_addr(), since.elapsed()) else { continue };
            buckets.retain(|_, bucket| !bucket.is_full(now));
            let is_allowed = total.wait_time(1, &TOTAL_RATE, now).is_zero()
                && buckets.entry(muster_actors::network(peer.ip())).or_default().take(1, &RATE, now)
                && total.take(1, &TOTAL_RATE, now);
            let Some(permit) = permits.clone().try_acquire_owned().ok().filter(|_| is_allowed) else {
                use std::io::{Read, Write};
                // The socket does not block. Unread input would turn the close into a reset, which
                // discards the answer.
                let _ = tcp.read(&mut [0; 64]).and_then(|_| tcp.write(&[RATE_LIMITED]));
                muster_cluster::muster_link_refused_total("busy").increment(1);
                continue;
            };
            let attempt = Attempt { system: system.clone(), credentials: credentials.clone(), peer };
            let system = system.clone();
            actix_rt::spawn(async move {
                if let Err(error) = attempt.run(tcp).await {
                    audit!(system.options(), None, "join token", %peer, %error, "a machine has not joined");
                }
                drop(permit);
            });
        }
    });
}

/// The connection of one machine.
struct Attempt {
    system: System,
    credentials: Arc<Credentials>,
    peer: SocketAddr,
}

impl Attempt {
    async fn run(&self, tcp: std::net::TcpStream) -> Fallible<()> {
        let (mut stream, proof) =
            timeout(HELLO_TIME_MAX, self.handshake(TcpStream::from_std(tcp)?)).await??;
        timeout(JOIN_TIME_MAX, self.exchange(&mut stream, &proof)).await?
    }

    async fn handshake(&self, mut tcp: TcpStream) -> Fallible<(SslStream<TcpStream>, Proof)> {
        let mut preamble = [0; JOIN_PREAMBLE.len()];
        tcp.read_exact(&mut preamble).await?;
        if preamble != JOIN_PREAMBLE {
            return Err("the protocol is unknown".into());
        }
        let session = self.tls_session();
        tcp.write_u8(if session.is_ok() { READY } else { UNAVAILABLE })
            .await?;
        let mut stream = SslStream::new(session?, tcp)?;
        Pin::new(&mut stream).accept().await?;
        let proof = receive(&mut stream, REQUEST_BYTES_MAX).await?;
        Ok((stream, proof))
    }

    /// TLS 1.3 with the certificate of this node. The chain has the certificate authority, whose
    /// fingerprint is in the token.
    fn tls_session(&self) -> Fallible<Ssl> {
        let authority = self.credentials.authority()?;
        let cluster = &self.credentials.config.cluster;
        let read = |path| files::read(files::required(path)?);
        let mut acceptor = SslAcceptor::mozilla_modern_v5(SslMethod::tls_server())?;
        acceptor.set_certificate(&*X509::from_pem(&read(&cluster.certificate)?)?)?;
        acceptor.set_private_key(&*PKey::private_key_from_pem(&read(&cluster.key)?)?)?;
        acceptor.add_extra_chain_cert(authority.certificate)?;
        acceptor.set_num_tickets(0)?;
        Ok(Ssl::new(acceptor.build().context())?)
    }

    async fn exchange(&self, stream: &mut SslStream<TcpStream>, proof: &Proof) -> Fallible<()> {
        // Each use reads the key again, because a rotation can revoke the token meanwhile.
        let record = || TokenRecord::of(&self.system, Some(&self.credentials), proof, None);
        let token = record().short_id().to_owned();
        let peer = self.peer;
        let mut marker = UploadMarker(None);
        let offer = async {
            record().check().await?;
            self.offer(&mut marker)
        };
        answer(stream, offer.await).await?;
        let claim: Claim = receive(stream, REQUEST_BYTES_MAX).await.map_err(|_| {
            format!("it has read the settings and left; the token {token} stays valid")
        })?;
        let grant = async {
            record().check().await?;
            let grant = self.grant(&claim)?;
            if claim.link.is_some() {
                self.share_settings(&claim.node).await?;
            }
            record().spend(&claim.node, claim.link).await?;
            audit!(self.system.options(), None, "join token", %peer, token, member = claim.node, "a machine got the credentials of the cluster");
            Ok(grant)
        };
        answer(stream, grant.await).await
    }

    /// The configuration as the file has it now. An operator may have corrected it
    /// for the new machine.
    fn current_config(&self) -> Fallible<Config> {
        let config = &self.credentials.config;
        Config::load(&std::path::absolute(&config.file)?).map_err(|_| {
            format!(
                "the configuration of {} has errors. Run `muster check` there",
                config.node.id
            )
            .into()
        })
    }

    /// Stores the keys of the cluster that only this node's file has, because the new node's
    /// file will have none.
    async fn share_settings(&self, node: &str) -> Fallible<()> {
        let config = self.current_config()?;
        let storage = self.system.storage();
        muster_base::secrets::load_server_secret(&config)?;
        Editor::new(&config, &*storage)
            .change(&format!("join of {node}"), &Edit::Join)
            .await?;
        Ok(())
    }

    fn offer(&self, marker: &mut UploadMarker) -> Fallible<Offer> {
        let config = self.current_config()?;
        if config.upload.store == Store::Directory {
            let path = config
                .upload
                .directory
                .join(format!(".join-{:016x}", rand::random::<u64>()));
            std::fs::write(&path, "")
                .map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
            marker.0 = Some(path);
        }
        Ok(Offer {
            settings: config.written.of_node().redacted(),
            seeds: self
                .system
                .members()
                .iter()
                .filter_map(|seen| seen.member.gossip)
                .collect(),
            upload_marker: marker.0.clone(),
            node: config.node.id,
        })
    }

    fn check_name(&self, claim: &Claim) -> Fallible<()> {
        let node = NodeId::new(&claim.node).map_err(|_| "the name of the node is invalid")?;
        // A certificate with the name of the cluster is valid for every node.
        if claim
            .node
            .eq_ignore_ascii_case(&self.credentials.config.cluster.name)
        {
            return Err(format!(
                "{node} is the name of the cluster. Choose another name with --name"
            )
            .into());
        }
        let why = match self
            .system
            .members()
            .into_iter()
            .find(|seen| seen.member.node == node)
        {
            None => return Ok(()),
            Some(seen) if seen.member.state != State::Down && !seen.is_removable() => {
                match claim.link {
                    Some(_) => "is running. Choose another name with --name".to_owned(),
                    None => "is running, so it needs no new credentials".to_owned(),
                }
            }
            Some(_) if claim.link.is_none() => return Ok(()),
            Some(_) => format!(
                "is down. Choose another name with --name, or run `muster node remove {node}` on a running node first",
                node = muster_shell::operands(&[node.as_ref()])
            ),
        };
        Err(format!("the cluster already has a node {node}, which {why}").into())
    }

    fn grant(&self, claim: &Claim) -> Fallible<Grant> {
        self.check_name(claim)?;
        let config = self.current_config()?;
        let authority = self.credentials.authority()?;
        let paths = config
            .written
            .of_node()
            .files()
            .into_iter()
            .map(|(_, path)| path);
        let read = paths.map(|path| Ok((path.clone(), files::read(path.as_ref())?)));
        let grant = Grant {
            files: read.collect::<Fallible<_>>()?,
            server_secret: muster_base::setup::auth_secret(&config)?,
            settings: config.written.of_node(),
            key_file: self.credentials.key_file()?.text(),
            ca: authority::text(files::read(files::required(
                &self.credentials.config.cluster.ca,
            )?)?),
            ca_key: authority.to_pem()?.key,
            certificate: {
                let key = PKey::public_key_from_pem(claim.public_key.as_bytes())?;
                authority::text(authority.sign(&claim.node, &key)?.to_pem()?)
            },
        };
        if grant.files.values().map(Vec::len).sum::<usize>() > FILE_BYTES_MAX {
            return Err(format!(
                "the files that the configuration names have more than {FILE_BYTES_MAX} bytes"
            )
            .into());
        }
        Ok(grant)
    }
}

/// Sends a response or a refusal, and returns the refusal.
async fn answer<T: Serialize>(
    stream: &mut SslStream<TcpStream>,
    result: Fallible<T>,
) -> Fallible<()> {
    send(stream, &result.as_ref().map_err(ToString::to_string)).await?;
    result.map(drop)
}

/// See [`Offer::upload_marker`]. Dropping it removes the file.
struct UploadMarker(Option<PathBuf>);

impl Drop for UploadMarker {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.as_ref().map(std::fs::remove_file) {
            tracing::warn!(%error, "an empty file stays in the directory of uploads");
        }
    }
}
