//! Test accounts: `user%06d@domain`, all with one password.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use anyhow::Context;
use base64::{Engine, engine::general_purpose::STANDARD};
use muster_kit::protocol::sasl::Keys;
use openssl::hash::MessageDigest;

/// The accounts of a run.
#[derive(Clone, Debug, Default)]
pub struct Accounts {
    /// The domain of all accounts.
    pub domain: String,
    /// The password of all accounts.
    pub password: String,
    /// The resource that each client binds.
    pub resource: String,
    /// The number of the first account. Client 0 uses this account.
    pub first: usize,
    /// The accounts at another domain.
    pub remote: RemoteAccounts,
}

/// Accounts at another domain.
#[derive(Clone, Debug, Default)]
pub struct RemoteAccounts {
    /// The domain.
    pub domain: String,
    /// Their numbers. Empty: there are none.
    pub numbers: std::ops::Range<usize>,
    /// Whether only the accounts with odd numbers are remote.
    pub odd: bool,
}

/// One test account.
#[derive(Clone, Debug)]
pub struct Account {
    /// Its number.
    pub number: usize,
    /// The local part of the address.
    pub name: String,
    /// The resource that its client binds.
    pub resource: String,
}

impl Accounts {
    /// An account by its number.
    #[must_use]
    pub fn account(&self, number: usize) -> Account {
        Account {
            number: self.first + number,
            name: name(self.first + number),
            resource: self.resource.clone(),
        }
    }

    /// The bare address of an account.
    #[must_use]
    pub fn bare(&self, number: usize) -> String {
        format!("{}@{}", name(self.first + number), self.domain_of(number))
    }

    /// The domain of an account.
    #[must_use]
    pub fn domain_of(&self, number: usize) -> &str {
        let RemoteAccounts {
            domain,
            numbers,
            odd,
        } = &self.remote;
        let is_far = numbers.contains(&number) && (!odd || number % 2 == 1);
        if is_far { domain } else { &self.domain }
    }

    /// The full address of an account.
    #[must_use]
    pub fn full(&self, number: usize) -> String {
        format!("{}/{}", self.bare(number), self.resource)
    }

    /// A line for each account at a domain, as `muster user import` reads them:
    /// address, space, password.
    #[must_use]
    pub fn file(&self, numbers: &[usize], domain: &str) -> String {
        let numbers = numbers
            .iter()
            .copied()
            .filter(|number| self.domain_of(*number) == domain);
        numbers
            .map(|number| format!("{} {}\n", self.bare(number), self.password))
            .collect()
    }

    /// Writes a line for each account, as `muster user import` reads them: address,
    /// space, password or keys.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, file: &Path, count: usize, secret: &str) -> anyhow::Result<()> {
        let refused = || format!("{} cannot be written", file.display());
        let mut out = BufWriter::new(File::create(file).with_context(refused)?);
        for number in 0..count {
            writeln!(out, "{} {secret}", self.bare(number)).with_context(refused)?;
        }
        out.flush().with_context(refused)
    }
}

/// The SCRAM keys of a password in the format of `muster user import` (RFC 5803). All accounts can
/// share them, so a million accounts need only one derivation.
///
/// # Errors
/// The system has no random bytes.
pub fn scram_keys(password: &str, rounds: u32) -> anyhow::Result<String> {
    let mut salt = [0; 16];
    openssl::rand::rand_bytes(&mut salt)?;
    let kinds = [
        ("SCRAM-SHA-1", MessageDigest::sha1()),
        ("SCRAM-SHA-256", MessageDigest::sha256()),
    ];
    let texts = kinds.map(|(name, digest)| {
        let keys = Keys::derive(digest, password, &salt, rounds)?;
        let [salt, stored, server] =
            [&salt[..], &keys.stored, &keys.server].map(|key| STANDARD.encode(key));
        Ok(format!("{name}${rounds}:{salt}${stored}:{server}"))
    });
    let texts = texts.into_iter().collect::<anyhow::Result<Vec<String>>>()?;
    Ok(texts.join(" "))
}

fn name(number: usize) -> String {
    format!("user{number:06}")
}
