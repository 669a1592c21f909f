//! The content of `cluster.key_file`: one key, or lines that each begin with `use`, `accept` or `auth`.

use std::path::Path;

use data_encoding::BASE64;
use muster_cluster::{Keyring, Secret};

use super::ServerSecret;
use super::error::ConfigErrors;
use super::secret::{self, read_secret, trimmed};
use super::sections::Sections;

/// The maximum number of accepted keys. A datagram that cannot be decrypted costs one attempt for each.
pub(super) const ACCEPTED_MAX: usize = 15;
/// The minimum length of the secret of `[auth]`, in bytes.
pub(super) const AUTH_BYTES_MIN: usize = 16;
/// The prefix of a value that is not printable.
const ENCODED: &str = "base64:";

/// The keys of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyFile {
    /// The key that encrypts gossip.
    pub(crate) primary: Secret,
    /// Further keys that decrypt gossip.
    pub(crate) accepted: Vec<Secret>,
    /// The default of `auth.secret_file`. In a file with one key, it is that key. Each line `auth` has one line of it.
    pub(crate) auth: Option<Secret>,
}

impl KeyFile {
    /// Reads a file. The error names the file and the problem.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let bytes = read_secret(path).map_err(|error| error.to_string())?;
        Self::parse(bytes).map_err(|problem| format!("{} {problem}", path.display()))
    }

    pub(crate) fn parse(bytes: Vec<u8>) -> Result<Self, String> {
        let text = std::str::from_utf8(&bytes).unwrap_or_default();
        let is_entry =
            |line: &str| ["use ", "accept ", "auth "].iter().any(|word| line.trim().starts_with(word));
        let file = if text.lines().any(is_entry) {
            Self::parse_lines(text)?
        } else {
            let key = Secret(trimmed(bytes));
            Self { primary: key.clone(), accepted: Vec::new(), auth: Some(key) }
        };
        if let Some(short) = file.keys().find(|key| key.0.len() < Keyring::KEY_BYTES_MIN) {
            return Err(format!(
                "has a key of {} bytes, fewer than {}",
                short.0.len(),
                Keyring::KEY_BYTES_MIN
            ));
        }
        if file.accepted.len() > ACCEPTED_MAX {
            return Err(format!(
                "has more than {ACCEPTED_MAX} lines \"accept\"; remove keys that no node uses"
            ));
        }
        file.auth.as_ref().map(|secret| ServerSecret::parse(&secret.0)).transpose()?;
        Ok(file)
    }

    fn parse_lines(text: &str) -> Result<Self, String> {
        let (mut primary, mut accepted, mut auth) = (None, Vec::new(), Vec::new());
        for (index, line) in text.lines().map(str::trim).enumerate() {
            match line.split_once(' ').map(|(word, value)| (word, decode(value.trim()))) {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some(("use", Some(key))) if primary.is_none() => primary = Some(key),
                Some(("accept", Some(key))) => accepted.push(key),
                Some(("auth", Some(line))) => auth.push(line.0),
                _ => return Err(format!("has an invalid or repeated entry in line {}", index + 1)),
            }
        }
        let joined = auth.join(&b'\n');
        if auth.len() > 1 && ServerSecret::entries(&joined).is_none() {
            return Err("has a repeated entry \"auth\"".into());
        }
        let auth = (!auth.is_empty()).then_some(Secret(joined));
        Ok(Self { primary: primary.ok_or("has no line \"use KEY\"")?, accepted, auth })
    }

    /// All keys, the primary one first.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Secret> {
        [&self.primary].into_iter().chain(&self.accepted)
    }

    pub(crate) fn keyring(&self) -> Keyring {
        Keyring::new(self.primary.clone(), self.accepted.clone())
    }

    /// The content of the file.
    pub(crate) fn text(&self) -> String {
        let accepted = self.accepted.iter().map(|key| ("accept", key));
        let entries = [("use", &self.primary)].into_iter().chain(accepted);
        let auth = self
            .auth
            .as_ref()
            .map(|secret| ServerSecret::entries(&secret.0).map_or_else(|| encode(secret), str::to_owned));
        let auth = auth.iter().flat_map(|text| text.lines()).filter(|line| !line.trim().is_empty());
        let keys = entries.map(|(word, value)| format!("{word} {}\n", encode(value)));
        keys.chain(auth.map(|line| format!("auth {line}\n"))).collect()
    }
}

/// Checks the entries of `auth.secret_file` and `cluster.key_file`.
pub(super) fn check(sections: &Sections, errors: &mut ConfigErrors) {
    const KEY: &str = "cluster.key_file";
    let own_file =
        sections.auth.secret_file.as_ref().filter(|file| Some(*file) != sections.cluster.key_file.as_ref());
    if let Some(Ok(bytes)) = own_file.map(|file| read_secret(file))
        && bytes.len() >= AUTH_BYTES_MIN
        && let Err(problem) = ServerSecret::parse(&trimmed(bytes))
    {
        errors.at("auth.secret_file", problem, "docs/secrets.md describes its format");
    }
    let Some(path) = &sections.cluster.key_file else { return };
    let needs_auth = sections.auth.secret_file.as_ref().is_none_or(|file| file == path);
    match read_secret(path).map(KeyFile::parse) {
        Err(error) => errors.at(KEY, error.to_string(), secret::fix(&error)),
        Ok(Err(problem)) => {
            let fix = "copy it from another node; docs/cluster.md describes its format";
            errors.at(KEY, format!("{} {problem}", path.display()), fix);
        }
        Ok(Ok(KeyFile { auth: None, .. })) if needs_auth => {
            let fix = "add the line \"auth KEY\" with the first key of this cluster, so that login tokens stay valid";
            errors.at(KEY, "has no line \"auth\", and auth.secret_file is not set", fix);
        }
        Ok(Ok(_)) => {}
    }
}

pub(super) fn encode(value: &Secret) -> String {
    let is_printable = value.0.iter().all(u8::is_ascii_graphic) && !value.0.starts_with(ENCODED.as_bytes());
    match is_printable {
        true => String::from_utf8_lossy(&value.0).into_owned(),
        false => format!("{ENCODED}{}", BASE64.encode(&value.0)),
    }
}

pub(super) fn decode(value: &str) -> Option<Secret> {
    match value.strip_prefix(ENCODED) {
        Some(encoded) => BASE64.decode(encoded.as_bytes()).ok().map(Secret),
        None => Some(Secret(value.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_key_of_any_bytes_stays_the_secret_of_logins_after_a_rotation() {
        for key in [vec![b'a'; 64], (0..64).collect(), [b"base64:", &[b'a'; 32][..]].concat()] {
            let mut file = KeyFile::parse([&key[..], b"\r\n"].concat()).unwrap();
            assert_eq!(file.primary.0, key);
            file.accepted.push(std::mem::replace(&mut file.primary, Secret(vec![b'b'; 64])));
            assert_eq!(KeyFile::parse(file.text().into()), Ok(file.clone()));
            assert_eq!(file.auth, Some(Secret(key)));
        }
    }

    #[test]
    fn errors_in_lines_are_reported() {
        for (text, problem) in [
            ("accept KEY", "no line \"use KEY\""),
            ("# old\nuse KEY\nuse KEY", "line 3"),
            ("use KEY\nKEY", "line 2"),
            ("use KEY\naccept short", "5 bytes, fewer than 32"),
            ("use KEY\nauth short", "5 bytes, fewer than 16"),
            (&format!("use KEY\n{}", "accept KEY\n".repeat(16)), "more than 15"),
        ] {
            let error = KeyFile::parse(text.replace("KEY", &"k".repeat(32)).into()).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
