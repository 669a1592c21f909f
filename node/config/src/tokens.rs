//! Tokens of programs. The settings of the cluster have them, or a file with a name, scopes and a
//! secret on each line.

use std::path::Path;

use jid::BareJid;
use muster_proto::authorization::Scope;
use muster_proto::options::Options;
use openssl::memcmp;
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};

use super::read_secret;

/// The minimum length of a secret, in bytes.
const TOKEN_BYTES_MIN: usize = 16;

/// A token among the settings of the cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct StoredToken {
    /// The names of its scopes.
    pub scopes: Vec<String>,
    /// The domain to which the token is limited.
    pub domain: Option<String>,
    /// The hash of the secret, which is random.
    pub digest: String,
    /// Milliseconds since 1970.
    pub created: u64,
    /// The administrator who has created it.
    pub author: String,
    /// The administrator who has seen the secret in the dashboard. The token works only while that
    /// account administers the cluster, and is removed with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<BareJid>,
}

impl StoredToken {
    /// Whether the token has an owner who no longer administers the cluster.
    pub fn lacks_role(&self, options: &Options) -> bool {
        let owner = self.owner.as_ref();
        owner.is_some_and(|owner| !options.is_cluster_admin(owner))
    }

    /// The SHA-256 hash of a secret, in hexadecimal.
    pub fn digest(secret: &str) -> String {
        data_encoding::HEXLOWER.encode(&sha256(secret.as_bytes()))
    }
}

/// The id by which links name the token with this digest.
pub fn id(digest: &str) -> String {
    StoredToken::digest(digest)
}

/// The digests of the tokens in a file.
pub fn digests(file: &Path) -> Vec<String> {
    let text = String::from_utf8(read_secret(file).unwrap_or_default()).unwrap_or_default();
    lines(&text)
        .filter_map(|(_, line)| Some(StoredToken::digest(parse(line).ok()?.secret)))
        .collect()
}

/// Parses `all`, or names with commas between them.
///
/// # Errors
/// A name is not that of a scope.
pub fn scopes(names: &str) -> Result<Vec<Scope>, String> {
    let scope = |name: &str| {
        let known = Scope::named().find(|scope| scope.name() == name);
        known.ok_or_else(|| {
            format!("{name:?} is not a scope: read, accounts, logins, rooms, messages, content, nodes, domains, support, requests, or all")
        })
    };
    if names == "all" {
        Ok(Scope::named().collect())
    } else {
        names.split(',').map(scope).collect()
    }
}

/// A line of the file.
struct Token<'a> {
    name: &'a str,
    scopes: Vec<Scope>,
    secret: &'a str,
}

fn parse(line: &str) -> Result<Token<'_>, String> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [name, scopes, secret] = words[..] else {
        return Err("a line is a name, scopes with commas between them, and a secret".to_owned());
    };
    let scopes = self::scopes(scopes)?;
    if secret.len() < TOKEN_BYTES_MIN {
        return Err(format!(
            "the secret of {name} is shorter than {TOKEN_BYTES_MIN} bytes"
        ));
    }
    Ok(Token {
        name,
        scopes,
        secret,
    })
}

fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let numbered = text
        .lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line.trim()));
    numbered.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Checks a file of tokens.
///
/// # Errors The description of the first invalid line, or of an unusable file.
pub(super) fn check(file: &Path) -> Result<(), String> {
    let text = read_secret(file).map_err(|error| error.to_string())?;
    let text = String::from_utf8(text).map_err(|_| "it is not UTF-8".to_owned())?;
    lines(&text).try_for_each(|(number, line)| {
        parse(line)
            .map(drop)
            .map_err(|error| format!("line {number}: {error}"))
    })
}

/// Whether a token is the one in the file `admin-token`. The file is read for each request, too.
pub fn is_node_token(file: &Path, given: &str) -> bool {
    let is_given = |own: Vec<u8>| memcmp::eq(&sha256(own.trim_ascii()), &sha256(given.as_bytes()));
    given.len() >= TOKEN_BYTES_MIN && read_secret(file).is_ok_and(is_given)
}

/// The name and the permissions of a token. The file is read for each request, so changes
/// take effect at once.
pub fn find(file: &Path, given: &str) -> Option<(String, Vec<Scope>)> {
    let text = String::from_utf8(read_secret(file).ok()?).ok()?;
    let given = sha256(given.as_bytes());
    let mut found = None;
    for (_, line) in lines(&text) {
        let Ok(token) = parse(line) else { continue };
        // All lines are compared by hashes of equal length, so the time reveals
        // nothing about the tokens.
        if memcmp::eq(&sha256(token.secret.as_bytes()), &given) {
            found = Some((token.name.to_owned(), token.scopes));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_token_has_a_name_and_scopes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "# of programs\ngrafana read 0123456789abcdef\nshop accounts,messages fedcba9876543210\n";
        std::fs::write(file.path(), text).unwrap();
        std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(0o600)).unwrap();
        check(file.path()).unwrap();
        assert_eq!(
            find(file.path(), "0123456789abcdef"),
            Some(("grafana".to_owned(), vec![Scope::Read]))
        );
        let scopes = vec![Scope::Accounts, Scope::Messages];
        assert_eq!(
            find(file.path(), "fedcba9876543210"),
            Some(("shop".to_owned(), scopes))
        );
        assert_eq!(find(file.path(), "0123456789abcdee"), None);
        for wrong in [
            "grafana read",
            "grafana write 0123456789abcdef",
            "grafana read short",
        ] {
            std::fs::write(file.path(), wrong).unwrap();
            assert!(
                check(file.path()).unwrap_err().starts_with("line 1: "),
                "{wrong}"
            );
        }
    }
}
