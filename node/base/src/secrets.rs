//! Loads and reloads the secrets that state machines use. All other code reads the file of a secret
//! when it needs the secret.

use muster_cluster::{Keyring, Secret};
use muster_config::{Config, SecretSource, ServerSecret, trimmed};
use muster_proto::options::Options;
use muster_proto::secret::derive;
use muster_proto::upload::{AccessKey, Bucket};

use super::setup::{SetupError, auth_secret};

/// Reads the secrets that belong to the node, at its start.
pub fn load(config: &Config) -> Result<(), SetupError> {
    load_server_secret(config)?;
    super::setup::bucket(config).map(drop)
}

/// Reads these secrets again. A secret whose file is unusable keeps its value, and the error is
/// logged and returned.
pub fn reload(config: &Config, options: &Options) -> Vec<SetupError> {
    let mut results = vec![reload_server_secret(config).map(drop)];
    if let Some(bucket) = options
        .upload
        .as_ref()
        .and_then(|upload| upload.bucket.as_ref())
    {
        // The id of the key changes with its secret, and is in the configuration.
        let changed =
            Config::load(&config.file).map_err(|error| SetupError::KeyFile(error.to_string()));
        results.push(changed.and_then(|changed| load_access_key(&changed, bucket)));
    }
    let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
    for error in &errors {
        tracing::error!(%error, "a secret was not reloaded; the old one stays");
    }
    errors
}

/// Reads a secret. A file that another program is writing can be empty.
pub(super) fn read(source: &SecretSource) -> Result<Vec<u8>, SetupError> {
    let secret = Some(trimmed(source.read()?)).filter(|secret| !secret.is_empty());
    secret.ok_or_else(|| SetupError::KeyFile(format!("{source} is empty")))
}

pub(super) fn load_access_key(config: &Config, bucket: &Bucket) -> Result<(), SetupError> {
    if let (Some(id), Some(file)) = (&config.upload.access_key, &config.upload.secret_key_file) {
        let key = AccessKey::permanent(id, &String::from_utf8_lossy(&read(&file.into())?));
        bucket.access_key.replace(vec![key]);
    }
    Ok(())
}

/// The error for a problem of the file with the server secret.
pub fn invalid(config: &Config, problem: &str) -> SetupError {
    SetupError::KeyFile(format!("{} {problem}", config.secret_file().display()))
}

/// The server secret as its file has it now.
///
/// # Errors
/// The file cannot be read, all users can read it, or its content is invalid.
pub fn server_secret(config: &Config) -> Result<ServerSecret, SetupError> {
    ServerSecret::parse(&auth_secret(config)?).map_err(|problem| invalid(config, &problem))
}

/// Gives the server secret to `config.options` and all its clones.
///
/// # Errors
/// The file cannot be read, all users can read it, or its content is invalid.
pub fn load_server_secret(config: &Config) -> Result<(), SetupError> {
    server_secret(config).map(|secret| apply(&config.options, &secret))
}

/// The same for a running node, which must keep the secret that has sealed its records.
///
/// # Errors
/// The file is unusable, or lacks the secret that the node uses now.
pub fn reload_server_secret(config: &Config) -> Result<ServerSecret, SetupError> {
    let secret = server_secret(config)?;
    let options = &config.options;
    if !secret
        .keys
        .contains(&Secret(options.server_secret.current()))
    {
        return Err(invalid(
            config,
            "lacks the server secret in use, so a restart would lose the sealed records: see docs/secrets.md",
        ));
    }
    let is_same = secret
        .keys
        .iter()
        .map(|key| &key.0)
        .eq(options.server_secret.accepted().iter());
    if !is_same || secret.login_key != options.sasl_secret.current() {
        apply(options, &secret);
        let fingerprints: Vec<_> = secret.keys.iter().map(Keyring::fingerprint).collect();
        tracing::info!(?fingerprints, "the server secret was reloaded");
    }
    Ok(secret)
}

fn apply(options: &Options, secret: &ServerSecret) {
    options
        .server_secret
        .replace(secret.keys.iter().map(|key| key.0.clone()).collect());
    options.sasl_secret.replace(vec![secret.login_key]);
    if let Some(upload) = &options.upload {
        upload.secret.replace(
            secret
                .keys
                .iter()
                .map(|key| derive(&key.0, "upload"))
                .collect(),
        );
    }
}
