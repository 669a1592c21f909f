//! The client's side of PLAIN (RFC 4616), hashed tokens (XEP-0484) and SCRAM (RFC 5802), with
//! OpenSSL's functions. Messages are not in base64: the functions of [`super::xml`] encode them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use anyhow::{Context, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use openssl::hash::{MessageDigest, hash};
use openssl::pkcs5::pbkdf2_hmac;
use openssl::pkey::PKey;
use openssl::sign::Signer;

/// The initial response of PLAIN.
pub fn plain(user: &str, password: &str) -> String {
    format!("\0{user}\0{password}")
}

/// The initial response of `HT-SHA-256-NONE`.
pub fn hashed_token(user: &str, token: &str) -> anyhow::Result<Vec<u8>> {
    let proof = hmac(MessageDigest::sha256(), token.as_bytes(), b"Initiator")?;
    Ok([user.as_bytes(), &[0], &proof].concat())
}

/// Decodes the text of a `<challenge/>` or a `<success/>`.
pub fn decode(base64: &str) -> anyhow::Result<String> {
    Ok(String::from_utf8(STANDARD.decode(base64)?)?)
}

/// The keys that SCRAM derives from a password (RFC 5802 §3).
pub struct Keys {
    client: Vec<u8>,
    /// The hash of the client's key.
    pub stored: Vec<u8>,
    /// The key with which the server signs.
    pub server: Vec<u8>,
}

impl Keys {
    /// Runs PBKDF2, which is slow on purpose.
    pub fn derive(
        digest: MessageDigest,
        password: &str,
        salt: &[u8],
        rounds: u32,
    ) -> anyhow::Result<Self> {
        let mut salted = vec![0; digest.size()];
        pbkdf2_hmac(
            password.as_bytes(),
            salt,
            rounds as usize,
            digest,
            &mut salted,
        )?;
        let client = hmac(digest, &salted, b"Client Key")?;
        let stored = hash(digest, &client)?.to_vec();
        let server = hmac(digest, &salted, b"Server Key")?;
        Ok(Self {
            client,
            stored,
            server,
        })
    }
}

/// Derived keys by hash function, salt, rounds and password. With this cache, a load generator does
/// not run PBKDF2 at each login.
#[derive(Default)]
pub struct KeyCache(HashMap<(usize, String), Keys>);

impl KeyCache {
    fn keys(&mut self, scram: &Scram, salt: &str, rounds: u32) -> anyhow::Result<&Keys> {
        let (digest, password) = (scram.digest, &scram.password);
        let inputs = (digest.size(), format!("{salt} {rounds} {password}"));
        Ok(match self.0.entry(inputs) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let salt = STANDARD.decode(salt)?;
                unknown.insert(Keys::derive(digest, password, &salt, rounds)?)
            }
        })
    }
}

/// An exchange of SCRAM messages.
pub struct Scram {
    digest: MessageDigest,
    password: String,
    gs2: String,
    binding: Vec<u8>,
    /// The first message without its header `gs2`.
    first: String,
    nonce: String,
    server_proof: Option<String>,
}

impl Scram {
    /// The client's side of `SCRAM-SHA-1` or `SCRAM-SHA-256`, with or without `-PLUS`.
    ///
    /// `binding` is the name and data of a channel binding. With the name `y`, the client only says
    /// that it could have bound the channel, had the server offered it.
    pub fn new(
        mechanism: &str,
        user: &str,
        password: &str,
        binding: Option<(&str, Vec<u8>)>,
    ) -> Self {
        let mut nonce = [0; 18];
        openssl::rand::rand_bytes(&mut nonce).expect("the system has random bytes");
        Self::with_nonce(mechanism, user, password, binding, STANDARD.encode(nonce))
    }

    fn with_nonce(
        mechanism: &str,
        user: &str,
        password: &str,
        binding: Option<(&str, Vec<u8>)>,
        nonce: String,
    ) -> Self {
        let digest = if mechanism.contains("SHA-256") {
            MessageDigest::sha256()
        } else {
            MessageDigest::sha1()
        };
        let (gs2, binding) = match binding {
            Some(("y", _)) => ("y,,".to_owned(), vec![]),
            Some((name, data)) => (format!("p={name},,"), data),
            None => ("n,,".to_owned(), vec![]),
        };
        let user = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            digest,
            password: password.to_owned(),
            gs2,
            binding,
            first: format!("n={user},r={nonce}"),
            nonce,
            server_proof: None,
        }
    }

    /// The first message.
    pub fn first(&self) -> String {
        format!("{}{}", self.gs2, self.first)
    }

    /// The answer to the challenge.
    ///
    /// # Panics
    /// [`Self::try_answer`] fails.
    pub fn answer(&mut self, challenge: &str) -> String {
        self.try_answer(challenge, &mut KeyCache::default())
            .unwrap_or_else(|error| panic!("{error}: {challenge}"))
    }

    /// The answer to the challenge.
    ///
    /// # Errors
    /// The challenge is not one of SCRAM, or does not extend the client's nonce.
    pub fn try_answer(&mut self, challenge: &str, cache: &mut KeyCache) -> anyhow::Result<String> {
        let field = |name: &str| {
            let found = challenge
                .split(',')
                .find_map(|field| field.strip_prefix(name));
            found.with_context(|| format!("a challenge without {name}"))
        };
        let nonce = field("r=")?;
        ensure!(
            nonce.starts_with(&self.nonce) && nonce.len() > self.nonce.len(),
            "the challenge does not extend the client's nonce"
        );
        let keys = cache.keys(self, field("s=")?, field("i=")?.parse()?)?;

        let bound = STANDARD.encode([self.gs2.as_bytes(), &self.binding].concat());
        let bare = format!("c={bound},r={nonce}");
        let auth = format!("{},{challenge},{bare}", self.first);
        let mut proof = hmac(self.digest, &keys.stored, auth.as_bytes())?;
        for (byte, key) in proof.iter_mut().zip(&keys.client) {
            *byte ^= key;
        }

        let signature = hmac(self.digest, &keys.server, auth.as_bytes())?;
        self.server_proof = Some(format!("v={}", STANDARD.encode(signature)));
        Ok(format!("{bare},p={}", STANDARD.encode(proof)))
    }

    /// The last message of a server that knows the password. It is known after the answer.
    pub fn server_proof(&self) -> Option<&str> {
        self.server_proof.as_deref()
    }

    /// Whether the server has proved that it knows the password too.
    pub fn accepts(&self, last: &str) -> bool {
        self.server_proof() == Some(last)
    }
}

fn hmac(digest: MessageDigest, key: &[u8], bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    let key = PKey::hmac(key)?;
    Ok(Signer::new(digest, &key)?.sign_oneshot_to_vec(bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of RFC 5802 §5.
    const NONCE: &str = "fyko+d2lbbFgONRv9qkxdawL";
    const CHALLENGE: &str =
        "r=fyko+d2lbbFgONRv9qkxdawL3rfcNHYJY1ZVvWVs7j,s=QSXCR+Q6sek8bf92,i=4096";

    fn example(mechanism: &str, password: &str) -> Scram {
        Scram::with_nonce(mechanism, "user", password, None, NONCE.into())
    }

    #[test]
    fn the_example_of_rfc_5802_is_answered_with_new_and_with_cached_keys() {
        let mut cache = KeyCache::default();
        for _ in 0..2 {
            let mut scram = example("SCRAM-SHA-1", "pencil");
            assert_eq!(scram.first(), format!("n,,n=user,r={NONCE}"));
            assert!(!scram.accepts("") && !scram.accepts("v="));
            assert_eq!(
                scram.try_answer(CHALLENGE, &mut cache).unwrap(),
                "c=biws,r=fyko+d2lbbFgONRv9qkxdawL3rfcNHYJY1ZVvWVs7j,p=v0X8v3Bz2T0CJGbJQyF0X+HI4Ts="
            );
            assert!(scram.accepts("v=rmF9pqV8S7suAoZWja4dJRkFsKQ="));
            assert!(!scram.accepts("v=smF9pqV8S7suAoZWja4dJRkFsKQ="));
        }
        assert_eq!(cache.0.len(), 1);
    }

    #[test]
    fn the_cache_separates_passwords_and_hash_functions() {
        let mut cache = KeyCache::default();
        for (mechanism, password) in [
            ("SCRAM-SHA-1", "pencil"),
            ("SCRAM-SHA-1", "pen"),
            ("SCRAM-SHA-256", "pen"),
        ] {
            let mut scram = example(mechanism, password);
            let answer = scram.try_answer(CHALLENGE, &mut cache).unwrap();
            assert_eq!(answer, scram.answer(CHALLENGE));
        }
    }

    #[test]
    fn a_wrong_challenge_is_refused() {
        for challenge in [
            format!("r={NONCE},s=c2FsdA==,i=1"),
            format!("r=x{NONCE},s=c2FsdA==,i=1"),
            format!("r={NONCE}x,i=1"),
            format!("r={NONCE}x,s=?,i=1"),
            format!("r={NONCE}x,s=c2FsdA==,i=many"),
        ] {
            let mut scram = example("SCRAM-SHA-1", "pencil");
            let answer = scram.try_answer(&challenge, &mut KeyCache::default());
            assert!(answer.is_err(), "{challenge}");
        }
    }

    #[test]
    fn a_name_is_escaped_and_a_channel_is_bound() {
        let binding = Some(("tls-exporter", b"data".to_vec()));
        let mut scram = Scram::with_nonce("SCRAM-SHA-1-PLUS", "a,b=c", "p", binding, NONCE.into());
        assert_eq!(
            scram.first(),
            format!("p=tls-exporter,,n=a=2Cb=3Dc,r={NONCE}")
        );
        let bound = STANDARD.encode("p=tls-exporter,,data");
        assert!(scram.answer(CHALLENGE).starts_with(&format!("c={bound},")));
    }
}
