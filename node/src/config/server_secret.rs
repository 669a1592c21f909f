//! The content of `auth.secret_file`: one secret, or lines that each begin with `use`, `accept`, `login` or `login-key`.

use muster_cluster::Secret;
use muster_proto::secret::derive;

use super::key_file::{ACCEPTED_MAX, AUTH_BYTES_MIN, decode, encode};

/// The key ring of the server secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ServerSecret {
    /// The secret in use, followed by the accepted ones.
    pub(crate) keys: Vec<Secret>,
    /// See [`muster_proto::options::Options::sasl_secret`].
    pub(crate) login_key: [u8; 32],
}

impl ServerSecret {
    /// The login key of a server that has begun with this secret.
    pub(crate) fn login_key_of(secret: &[u8]) -> [u8; 32] {
        derive(secret, "sasl")
    }

    /// The text of a file that has lines with entries. `None`: the file is one secret.
    pub(super) fn entries(bytes: &[u8]) -> Option<&str> {
        let is_entry = |line: &str| ["use ", "accept "].iter().any(|word| line.trim().starts_with(word));
        std::str::from_utf8(bytes).ok().filter(|text| text.lines().any(is_entry))
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = Self::entries(bytes);
        let (mut used, mut keys, mut login_key) =
            (text.is_none().then(|| Secret(bytes.to_vec())), Vec::new(), None);
        for (index, line) in text.unwrap_or_default().lines().map(str::trim).enumerate() {
            match line.split_once(' ').map(|(word, value)| (word, decode(value.trim()))) {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some(("use", Some(key))) if used.is_none() => used = Some(key),
                Some(("accept", Some(key))) => keys.push(key),
                Some(("login", Some(key))) if login_key.is_none() => {
                    login_key = Some(Self::login_key_of(&key.0))
                }
                Some(("login-key", Some(key))) if login_key.is_none() && key.0.len() == 32 => {
                    login_key = key.0.try_into().ok()
                }
                _ => {
                    return Err(format!(
                        "has an invalid or repeated entry in line {} of the server secret",
                        index + 1
                    ));
                }
            }
        }
        if keys.len() > ACCEPTED_MAX {
            return Err(format!("accepts more than {ACCEPTED_MAX} further secrets: see docs/secrets.md"));
        }
        keys.insert(0, used.ok_or("has no line \"use SECRET\"")?);
        if let Some(short) = keys.iter().find(|key| key.0.len() < AUTH_BYTES_MIN) {
            return Err(format!("has a secret of {} bytes, fewer than {AUTH_BYTES_MIN}", short.0.len()));
        }
        Ok(Self { login_key: login_key.unwrap_or_else(|| Self::login_key_of(&keys[0].0)), keys })
    }

    /// The content of the file.
    pub(crate) fn text(&self) -> String {
        let words = ["use"].into_iter().chain(std::iter::repeat("accept"));
        let keys: String =
            words.zip(&self.keys).map(|(word, key)| format!("{word} {}\n", encode(key))).collect();
        format!("{keys}login-key {}", encode(&Secret(self.login_key.into())))
    }
}
