//! SCRAM keys as text (RFC 5803 §3), for importing accounts of another server
//! without their passwords.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_proto::sasl::{Credentials, ITERATIONS_MAX, Keys};

/// The maximum size of their salt, in bytes. Each node keeps salts in its cache of credentials.
const SALT_BYTES_MAX: usize = 256;

/// Whether a text looks like SCRAM keys or another common password hash. Such a text must never
/// become a password.
pub fn looks_like_keys(text: &str) -> bool {
    const PARTS: [&str; 5] = ["CRYPT}$", "SCRAM-SHA", "SCRAM_SHA", "{SCRAM", "SCRAM=="];
    const PREFIXES: [&str; 21] = [
        "$2A$",
        "$2B$",
        "$2Y$",
        "$5$",
        "$6$",
        "$ARGON2",
        "$PBKDF2",
        "{SSHA",
        "{SHA",
        "{CRYPT}",
        "$1$",
        "$7$",
        "$Y$",
        "$APR1$",
        "$SCRYPT$",
        "$SCRAM$",
        "PBKDF2_SHA",
        "{PBKDF2",
        "{ARGON2",
        "{MD5",
        "{SMD5",
    ];
    let text = text.trim().to_ascii_uppercase();
    PARTS.iter().any(|part| text.contains(part))
        || PREFIXES.iter().any(|prefix| text.starts_with(prefix))
        || (text.starts_with("SCRAM") && text.contains('$') && text.contains(':'))
        || has_two_keys(&text)
}

/// Whether a text has two hashes in Base64. Other servers keep the stored key and the
/// server key in this form.
fn has_two_keys(text: &str) -> bool {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/=".contains(c));
    words
        .filter(|word| matches!(word.len(), 28 | 44 | 88) && word.ends_with('='))
        .count()
        >= 2
}

/// Reads sets of keys such as `SCRAM-SHA-1$ROUNDS:SALT$STORED:SERVER`, for SHA-1, SHA-256 and
/// SHA-512 in any order. `None`: there is no set, a set is malformed, or a hash occurs twice.
pub fn read(text: &str) -> Option<Credentials> {
    let mut credentials = Credentials::default();
    for set in text.split_ascii_whitespace() {
        let (name, rest) = set.split_once('$')?;
        let (field, bytes) = match name {
            "SCRAM-SHA-1" => (&mut credentials.sha1, 20),
            "SCRAM-SHA-256" => (&mut credentials.sha256, 32),
            "SCRAM-SHA-512" => (&mut credentials.sha512, 64),
            _ => return None,
        };
        if field.replace(keys(rest, bytes)?).is_some() {
            return None;
        }
    }
    (credentials != Credentials::default()).then_some(credentials)
}

fn keys(text: &str, bytes: usize) -> Option<Keys> {
    let (info, value) = text.split_once('$')?;
    let (iterations, salt) = info.split_once(':')?;
    let (stored, server) = value.split_once(':')?;
    let key = |text: &str| STANDARD.decode(text).ok().filter(|key| key.len() == bytes);
    Some(Keys {
        salt: STANDARD
            .decode(salt)
            .ok()
            .filter(|salt| (1..=SALT_BYTES_MAX).contains(&salt.len()))?,
        iterations: iterations
            .parse()
            .ok()
            .filter(|rounds| (1..=ITERATIONS_MAX).contains(rounds))?,
        stored_key: key(stored)?,
        server_key: key(server)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(name: &str, keys: &Keys) -> String {
        let [salt, stored, server] =
            [&keys.salt, &keys.stored_key, &keys.server_key].map(|key| STANDARD.encode(key));
        format!("{name}${}:{salt}${stored}:{server}", keys.iterations)
    }

    #[test]
    fn keys_are_read_as_rfc_5803_writes_them() {
        let credentials = Credentials::derive("pencil", [7; 32], 2).unwrap();
        let [sha1, sha256] = [
            text("SCRAM-SHA-1", credentials.sha1.as_ref().unwrap()),
            text("SCRAM-SHA-256", credentials.sha256.as_ref().unwrap()),
        ];
        let sha512 = text("SCRAM-SHA-512", credentials.sha512.as_ref().unwrap());
        assert_eq!(
            read(&format!("{sha1} {sha256} {sha512}")).as_ref(),
            Some(&credentials)
        );
        let two = Credentials {
            sha512: None,
            ..credentials
        };
        assert_eq!(read(&format!("{sha256} {sha1}")).as_ref(), Some(&two));
        assert_eq!(
            read(&sha1),
            Some(Credentials {
                sha256: None,
                ..two
            })
        );
        let malformed = [
            format!("{sha1} {sha1}"),
            format!("{sha1} SCRAM-SHA-256$1:$:"),
            format!("'{sha1}'"),
            sha1.to_lowercase(),
            sha1.replace("SCRAM-SHA-1$", ""),
            sha256.replace("SCRAM-SHA-256$", "scram:").replace('$', ","),
            "$y$j9T$salt$hash".to_owned(),
            "pbkdf2_sha256$600000$salt$hash".to_owned(),
            sha1.replace("SHA-1", "MD5"),
            sha1.replace("$2:", "$4000000000:"),
        ];
        for text in malformed {
            assert!(looks_like_keys(&text) && read(&text).is_none(), "{text}");
        }
        for password in ["pencil", "a b", "scrambled egg$", " "] {
            assert!(
                !looks_like_keys(password) && read(password).is_none(),
                "{password}"
            );
        }
    }
}
