//! The identity of the cluster or stand-alone node that uses a store, and the rule that excludes
//! other nodes. This module is pure.
//!
//! `admission.rs` applies the rule before a node starts, and `Membership` applies it again before
//! the node enters the view. A running node calls `Identity::update` after each read of the view.

use serde::{Deserialize, Serialize};

use crate::{Config, Incarnation, Keyring, NodeId, State, View};

/// The user of a store. A node writes its identity into the view when it enters.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Identity {
    /// Nodes with links and gossip. The store belongs to them also while all of them are stopped.
    Cluster {
        /// The name of the cluster.
        name: String,
        /// The [`Keyring::fingerprint`] of the primary key.
        key_fingerprint: String,
    },
    /// One node without a network. The store belongs to the node while its process lives.
    StandAlone {
        /// The id of the [`ProcessLock`](crate::ProcessLock) that the process holds.
        lock: Option<String>,
    },
}

/// Why a node must not use a store. Each message names what to fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The node has no network, and the store belongs to a cluster.
    #[error(
        "the store belongs to a cluster, and this node has no link and gossip listeners. Add both listeners and \
         [cluster], or give this node its own [storage]. To replace the cluster by this node, stop all nodes and run \
         `muster cluster recover`"
    )]
    NoNetwork,
    /// A stand-alone node is running on the store.
    #[error(
        "the store is in use by the running stand-alone node {0}. Stop that node, or give this node its own [storage]. \
         Nodes can share a store only if all have link and gossip listeners"
    )]
    StandAlone(NodeId),
    /// The store belongs to a cluster with another name.
    #[error(
        "the store belongs to the cluster {stored:?}, and cluster.name is {configured:?}. Correct cluster.name or \
         [storage]. To rename the cluster, stop all nodes and run `muster cluster recover`"
    )]
    Name {
        /// The name in the store.
        stored: String,
        /// The name in this node's configuration.
        configured: String,
    },
    /// The store belongs to a cluster with another key.
    #[error(
        "the store belongs to a cluster with another key. If the key was rotated while this node was down, run \
         `muster cluster invite` on a running node and `muster join --rejoin TOKEN` here. Without cluster.ca_key, copy \
         cluster.key_file from a running node instead. If the store is the wrong one, correct [storage]. If the key is lost, \
         stop all nodes and run `muster cluster recover`"
    )]
    Key,
}

impl Identity {
    /// The identity of a node with this configuration.
    pub(crate) fn of(config: &Config) -> Identity {
        let Some(network) = &config.network else {
            let held = config.lock.as_ref().filter(|lock| lock.is_held);
            return Identity::StandAlone {
                lock: held.map(|lock| lock.id.clone()),
            };
        };

        let key_fingerprint = Keyring::fingerprint(&network.keys.primary());
        Identity::Cluster {
            name: network.cluster_id.clone(),
            key_fingerprint,
        }
    }

    /// The identity that a running node must store, because its primary key has changed. Only
    /// the first member that is up stores it, so that nodes do not overwrite each other
    /// during a rotation.
    pub(crate) fn update(config: &Config, me: Incarnation, view: &View) -> Option<Identity> {
        view.members
            .iter()
            .find(|member| member.state == State::Up)
            .filter(|first| first.incarnation == me)?;

        let own = Identity::of(config);
        match (&own, view.identity.as_ref()?) {
            (
                Identity::Cluster { name, .. },
                stored @ Identity::Cluster {
                    name: stored_name, ..
                },
            ) => (name == stored_name && own != *stored).then_some(own),
            _ => None,
        }
    }
}

impl Conflict {
    /// Why a node with this configuration must not enter the view. Every member that is not
    /// down counts as alive.
    pub(crate) fn find(config: &Config, view: &View) -> Option<Conflict> {
        use Identity::{Cluster, StandAlone};
        let has_key = |fingerprint: &String| {
            let keys = config
                .network
                .as_ref()
                .map(|network| network.keys.keys())
                .unwrap_or_default();
            keys.iter()
                .any(|key| Keyring::fingerprint(key) == *fingerprint)
        };

        match (&Identity::of(config), &view.identity) {
            (Cluster { name, .. }, Some(Cluster { name: stored, .. })) if name != stored => {
                Some(Conflict::Name {
                    stored: stored.clone(),
                    configured: name.clone(),
                })
            }
            (
                Cluster { .. },
                Some(Cluster {
                    key_fingerprint, ..
                }),
            ) => (!has_key(key_fingerprint)).then_some(Conflict::Key),
            (StandAlone { .. }, Some(Cluster { .. })) => Some(Conflict::NoNetwork),
            // In all other cases, only a stand-alone member that is not down excludes this node.
            _ => view
                .stand_alone()
                .map(|member| Conflict::StandAlone(member.node.clone())),
        }
    }
}
