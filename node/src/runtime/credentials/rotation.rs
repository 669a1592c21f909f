//! The steps of a rotation on one node. All nodes finish a step before any begins the next, so each pair of nodes always has
//! a common key and a common certificate authority. A rotation can stop after any step, and another can start from there.

use std::sync::atomic::Ordering;

use muster_cluster::Secret;
use serde::{Deserialize, Serialize};

use super::files::{self, PUBLIC, SECRET};
use super::{Authority, CredentialError, Credentials, PemPair};
use crate::config::KeyFile;

/// A step of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    /// The node checks that it can write its files.
    Check,
    /// The node accepts the new key and the new certificate authority.
    Install,
    /// The node encrypts with the new key, and gets a certificate of the new certificate authority.
    Switch,
    /// The node accepts only the new key and the new certificate authority.
    Retire,
}

/// The request for a step.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Rotation {
    /// The fencing token. A node refuses the steps of a rotation after it has seen a higher number.
    pub(crate) number: u64,
    pub(crate) step: Step,
    /// The new cluster key.
    pub(crate) key: String,
    /// The new certificate authority. `None`: the certificates stay.
    pub(crate) authority: Option<PemPair>,
}

impl Credentials {
    /// Executes a step: writes the files, and uses the keys. The caller reloads the certificates.
    pub(crate) fn rotate(&self, rotation: &Rotation) -> Result<(), CredentialError> {
        let mut file = self.key_file()?;
        let key = Secret(rotation.key.clone().into());
        if rotation.step == Step::Check {
            return self.check_writable(rotation.authority.is_some());
        }
        let is_prepared = match rotation.step {
            Step::Check | Step::Install => true,
            Step::Switch => file.keys().any(|known| *known == key),
            Step::Retire => file.primary == key,
        };
        if self.rotation.fetch_max(rotation.number, Ordering::Relaxed) > rotation.number || !is_prepared {
            return Err(CredentialError::Superseded);
        }
        if let Some(authority) = &rotation.authority {
            self.rotate_authority(rotation.step, authority)?;
        }
        let mut keys: Vec<_> = file.keys().filter(|known| **known != key).cloned().collect();
        match rotation.step {
            Step::Check | Step::Install => keys.push(key),
            Step::Switch => keys.insert(0, key),
            Step::Retire => keys = vec![key],
        }
        (file.primary, file.accepted) = (keys.remove(0), keys);
        let text = file.text();
        let path = files::required(&self.config.cluster.key_file)?;
        KeyFile::parse(text.clone().into())
            .map_err(|problem| CredentialError::KeyFile(format!("{} {problem}", path.display())))?;
        files::replace(&[(path, text.as_bytes(), SECRET)])?;
        self.reload_keys()
    }

    fn check_writable(&self, has_certificates: bool) -> Result<(), CredentialError> {
        let cluster = &self.config.cluster;
        files::check_writable(files::required(&cluster.key_file)?)?;
        if has_certificates {
            self.authority()?;
            let paths = [&cluster.ca, &cluster.ca_key, &cluster.certificate, &cluster.key];
            paths.into_iter().flatten().try_for_each(|path| files::check_writable(path))?;
        }
        Ok(())
    }

    fn rotate_authority(&self, step: Step, new: &PemPair) -> Result<(), CredentialError> {
        let cluster = &self.config.cluster;
        let (ca, ca_key) = (files::required(&cluster.ca)?, files::required(&cluster.ca_key)?);
        match step {
            Step::Check => Ok(()),
            Step::Install => {
                // Nodes of one machine may share the file.
                let trusted = String::from_utf8_lossy(&files::read(ca)?).replace(&new.certificate, "");
                let trusted = format!("{}\n{}", trusted.trim_end(), new.certificate);
                files::replace(&[(ca, trusted.as_bytes(), PUBLIC)])
            }
            Step::Switch => {
                let authority = Authority::parse(&files::read(ca)?, new.key.as_bytes())?;
                files::replace(&[(ca_key, new.key.as_bytes(), SECRET)])?;
                files::replace_certificate(cluster, &authority.issue(&self.config.node.id)?)
            }
            Step::Retire => files::replace(&[(ca, new.certificate.as_bytes(), PUBLIC)]),
        }
    }
}
