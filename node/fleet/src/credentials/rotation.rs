//! The steps of a rotation on one node. All nodes finish a step before any begins the next, so each
//! pair of nodes always has a common key and a common certificate authority. A rotation can stop
//! after any step, and another can start from there.

use std::sync::atomic::{AtomicU64, Ordering};

use muster_base::secrets;
use muster_cluster::Secret;
use muster_config::{Config, KeyFile};
use serde::{Deserialize, Serialize};

use super::files::{self, PUBLIC, SECRET};
use super::{Authority, CredentialError, Credentials, PemPair};

/// A step of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// The node checks that it can write its files.
    Check,
    /// The node accepts the new key and the new certificate authority.
    Install,
    /// The node encrypts with the new key, and gets a certificate of the new certificate authority.
    Switch,
    /// The node confirms that it uses the new server secret. The coordinator then seals the
    /// stored records again.
    Reseal,
    /// The node accepts only the new key and the new certificate authority.
    Retire,
}

/// The request for a step.
#[derive(Clone, Serialize, Deserialize)]
pub struct Rotation {
    /// The fencing token. A node refuses the steps of a rotation after it has seen a higher number.
    pub number: u64,
    /// The step to execute.
    pub step: Step,
    /// The new cluster key, or the new server secret.
    pub key: Vec<u8>,
    /// The secrets that are replaced.
    pub subject: Subject,
}

/// The secrets that a rotation replaces.
#[derive(Clone, Serialize, Deserialize)]
pub enum Subject {
    /// The cluster key. With a new certificate authority, also all certificates.
    ClusterKey(Option<PemPair>),
    /// The server secret. The nodes have this login key afterwards.
    ServerSecret([u8; 32]),
    /// The credentials of the site after the step. The store has them already, and the
    /// rotation has no key.
    Site {
        /// The trusted certificates, as PEM.
        authorities: String,
        /// The certificate and the key of the site.
        own: PemPair,
    },
}

impl Rotation {
    /// A key ring after this step. The key in use comes first. `latest` is the highest number that
    /// the node has seen.
    fn advance(
        &self,
        mut keys: Vec<Secret>,
        latest: &AtomicU64,
    ) -> Result<Vec<Secret>, CredentialError> {
        let key = Secret(self.key.clone());
        let position = keys.iter().position(|known| *known == key);
        match (self.step, position) {
            _ if latest.fetch_max(self.number, Ordering::Relaxed) > self.number => {
                return Err(CredentialError::Superseded);
            }
            (Step::Install, None) => keys.push(key),
            (Step::Install, Some(_)) => {}
            (Step::Switch, Some(position)) => keys[..=position].rotate_right(1),
            (Step::Retire, Some(0)) => keys.truncate(1),
            _ => return Err(CredentialError::Superseded),
        }
        Ok(keys)
    }

    /// Executes a step for the server secret: writes its file, and uses the keys.
    ///
    /// # Errors
    /// The file cannot be read or written, another rotation has superseded this one, or this node
    /// uses another secret.
    pub fn rotate_server_secret(
        &self,
        config: &Config,
        login_key: [u8; 32],
        latest: &AtomicU64,
    ) -> Result<(), CredentialError> {
        let mut secret = secrets::reload_server_secret(config)?;
        match self.step {
            Step::Check => return files::check_overwritable(&config.secret_file()),
            Step::Reseal => {
                return (secret.keys[0].0 == self.key)
                    .then_some(())
                    .ok_or(CredentialError::OtherSecret);
            }
            Step::Install | Step::Switch => {}
            Step::Retire => secret.login_key = login_key,
        }
        secret.keys = self.advance(secret.keys, latest)?;
        super::server_secret::write_server_secret(config, secret.text().as_bytes())?;
        Ok(secrets::reload_server_secret(config).map(drop)?)
    }
}

impl Credentials {
    /// Executes a step for the cluster key: writes the files, and uses the keys. The caller
    /// reloads the certificates.
    ///
    /// # Errors
    /// A file cannot be read, used or written, or another rotation has superseded this one.
    pub fn rotate(&self, rotation: &Rotation) -> Result<(), CredentialError> {
        let mut file = self.key_file()?;
        if rotation.step == Step::Check {
            return self.check_writable(matches!(rotation.subject, Subject::ClusterKey(Some(_))));
        }
        let mut keys = rotation.advance(file.keys().cloned().collect(), &self.rotation)?;
        if let Subject::ClusterKey(Some(authority)) = &rotation.subject {
            self.rotate_authority(rotation.step, authority)?;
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
            let paths = [
                &cluster.ca,
                &cluster.ca_key,
                &cluster.certificate,
                &cluster.key,
            ];
            paths
                .into_iter()
                .flatten()
                .try_for_each(|path| files::check_writable(path))?;
        }
        Ok(())
    }

    fn rotate_authority(&self, step: Step, new: &PemPair) -> Result<(), CredentialError> {
        let cluster = &self.config.cluster;
        let ca = files::required(&cluster.ca)?;
        let ca_key = files::required(&cluster.ca_key)?;
        match step {
            Step::Check | Step::Reseal => Ok(()),
            Step::Install => {
                // Nodes of one machine may share the file.
                let trusted =
                    String::from_utf8_lossy(&files::read(ca)?).replace(&new.certificate, "");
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
