//! Prepares a node's settings for its cluster from the configuration.

use muster_base::setup::SetupError;
use muster_cluster::{Endpoint, Network, NodeId, Roles, Secret, TlsMaterial};
use muster_config::{Config, KeyFile, Kind, Role, read_secret};

use crate::duplicate_id;

/// The node's settings for its cluster.
///
/// # Errors
/// The id of the node is invalid, or the key file or the certificates for links are unusable.
pub fn cluster(config: &Config) -> Result<muster_cluster::Config, SetupError> {
    let node = &config.node;
    let roles = node.roles.iter().fold(Roles::empty(), |roles, role| {
        roles
            | match role {
                Role::Edge => Roles::EDGE,
                Role::Core => Roles::CORE,
                Role::Sessions => Roles::SESSIONS,
                Role::Rooms => Roles::ROOMS,
            }
    });
    Ok(muster_cluster::Config {
        zone: node.zone.clone(),
        roles,
        weight: node.weight,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        network: network(config)?,
        started: duplicate_id::started(config),
        ..muster_cluster::Config::stand_alone(NodeId::new(&node.id)?)
    })
}

fn network(config: &Config) -> Result<Option<Network>, SetupError> {
    let of = |kind| {
        config
            .listeners(kind)
            .next()
            .map(|listener| listener.address)
    };
    let (Some(link), Some(gossip)) = (of(Kind::Link), of(Kind::Gossip)) else {
        return Ok(None);
    };
    let cluster = &config.cluster;
    let (Some(tls), Some(key_file)) = (link_certificates(config)?, &cluster.key_file) else {
        return Ok(None);
    };
    let endpoint = |bind: std::net::SocketAddr| Endpoint {
        bind,
        advertise: cluster
            .advertise
            .map(|address| (address, bind.port()).into()),
    };
    Ok(Some(Network {
        cluster_id: cluster.name.clone(),
        gossip: endpoint(gossip),
        link: endpoint(link),
        seeds: cluster.seeds.clone(),
        keys: KeyFile::read(key_file)
            .map_err(SetupError::KeyFile)?
            .keyring(),
        tls,
        join_requests: None,
    }))
}

/// The certificates of links, if there are any.
///
/// # Errors
/// A file cannot be read.
pub fn link_certificates(config: &Config) -> Result<Option<TlsMaterial>, SetupError> {
    let cluster = &config.cluster;
    let (Some(ca), Some(certificate), Some(key)) =
        (&cluster.ca, &cluster.certificate, &cluster.key)
    else {
        return Ok(None);
    };
    let read = |path: &std::path::PathBuf| {
        muster_text::read_bytes(path).map_err(|error| SetupError::Unreadable {
            path: path.clone(),
            error,
        })
    };
    Ok(Some(TlsMaterial {
        ca: read(ca)?,
        chain: read(certificate)?,
        key: Secret(read_secret(key)?),
    }))
}
