//! The keys of a cluster. A node encrypts gossip with its primary key and accepts all its keys, so
//! the key can change while nodes run.

use std::sync::Arc;

use arc_swap::ArcSwap;
use data_encoding::HEXLOWER;
use openssl::sha::sha256;

use crate::Secret;

/// The keys of a node, the primary one first. Clones share the keys.
#[derive(Clone, Debug)]
pub struct Keyring(Arc<ArcSwap<Vec<Secret>>>);

impl Keyring {
    /// The minimum length of a key, in bytes.
    pub const KEY_BYTES_MIN: usize = 32;

    /// A keyring with a primary key and further accepted keys.
    pub fn new(primary: Secret, accepted: Vec<Secret>) -> Keyring {
        Keyring(Arc::new(ArcSwap::from_pointee(
            [vec![primary], accepted].concat(),
        )))
    }

    /// Takes the keys of another keyring. A running node uses them at once.
    pub fn replace(&self, other: &Keyring) {
        self.0.store(other.keys());
    }

    /// All keys, the primary one first.
    pub fn keys(&self) -> Arc<Vec<Secret>> {
        self.0.load_full()
    }

    /// The primary key.
    pub fn primary(&self) -> Secret {
        self.0.load()[0].clone()
    }

    /// 64 bits of a hash of a key, in hexadecimal. Views and logs identify a key by it.
    pub fn fingerprint(key: &Secret) -> String {
        HEXLOWER.encode(&sha256(&[b"muster fingerprint ", &key.0[..]].concat())[..8])
    }
}

impl From<Secret> for Keyring {
    fn from(key: Secret) -> Keyring {
        Keyring::new(key, Vec::new())
    }
}
