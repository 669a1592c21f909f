//! JIDs in log lines. If logs may not contain JIDs, a line has a keyed hash instead, which is
//! always the same for an account.

use std::fmt;

use data_encoding::HEXLOWER;
use jid::Jid;
use muster_proto::secret::LiveSecret;
use openssl::error::ErrorStack;
use openssl::hash::{DigestBytes, Hasher, MessageDigest};

/// Number of bytes of the hash in a log line.
const HASH_BYTES: usize = 6;

/// A JID for a log line. The hash is computed only if the line is written.
pub struct Redacted<'a> {
    /// The JID.
    pub jid: &'a Jid,
    /// The key of the hash. None: the JID is written. All nodes have the same key, so an account
    /// can be followed over all of them, and names cannot be guessed from outside.
    pub secret: Option<LiveSecret<[u8; 32]>>,
}

impl fmt::Display for Redacted<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(secret) = &self.secret else {
            return out.write_str(self.jid.as_str());
        };
        let Ok(hash) = hash(&secret.current(), self.jid.to_bare().as_str()) else {
            return out.write_str("(hidden)");
        };
        write!(out, "#{}", HEXLOWER.encode_display(&hash[..HASH_BYTES]))
    }
}

fn hash(secret: &[u8], name: &str) -> Result<DigestBytes, ErrorStack> {
    let mut hasher = Hasher::new(MessageDigest::sha256())?;
    hasher.update(b"muster log ")?;
    hasher.update(secret)?;
    hasher.update(name.as_bytes())?;
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_account_is_the_same_in_every_line_and_on_every_node() {
        let jid = |text| Jid::new(text).unwrap();
        let redacted = |jid: &Jid, key: Option<[u8; 32]>| {
            Redacted {
                jid,
                secret: key.map(Into::into),
            }
            .to_string()
        };
        let phone = jid("juliet@capulet.lit/phone");
        let laptop = jid("juliet@capulet.lit/laptop");
        assert_eq!(redacted(&phone, None), "juliet@capulet.lit/phone");
        let hidden = redacted(&phone, Some([7; 32]));
        assert!(hidden.starts_with('#') && hidden.len() == 13, "{hidden}");
        assert_eq!(hidden, redacted(&laptop, Some([7; 32])));
        assert_ne!(hidden, redacted(&jid("romeo@montague.lit"), Some([7; 32])));
        assert_ne!(hidden, redacted(&phone, Some([8; 32])));
    }
}
