//! The join tokens that have not expired. They are one document in the store, which changes by compare-and-set.
//!
//! The document has only an HMAC of each token under the cluster key. So access to the store neither reveals nor creates a token,
//! and a rotation of the key revokes all tokens.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use muster_actors::System;
use muster_actors::storage::{Batch, Storage};
use muster_cluster::{Keyring, State};
use muster_proto::audit;
use muster_proto::store::{Key, Query, Reply, Write, collection};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sha::sha256;
use openssl::sign::Signer;
use serde::{Deserialize, Serialize};

use super::token::JoinToken;
use super::{Claim, Hello};
use crate::runtime::credentials::Credentials;

/// The default lifetime of a token, in minutes.
pub(crate) const MINUTES_DEFAULT: u64 = 15;
/// The maximum lifetime of a token, in minutes.
const MINUTES_MAX: u64 = 24 * 60;
/// The maximum number of tokens that have not expired, including used ones.
const TOKENS_MAX: usize = 256;
/// The maximum number of addresses in a token.
const ADDRESSES_MAX: usize = 3;
/// The maximum number of attempts to change the document while other nodes change it.
const ATTEMPTS_MAX: usize = 32;

/// The tokens by their ids.
type Ledger = BTreeMap<String, Entry>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// Seconds since 1970.
    expires: u64,
    used: Option<Usage>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Usage {
    node: String,
    link: Option<SocketAddr>,
    /// A random number, by which the writer recognises its own write.
    attempt: u64,
}

fn now() -> u64 {
    muster_actors::now().0 / 1000
}

/// The id of a token in the store.
pub(super) fn token_id(keyring: &Keyring, hello: &Hello) -> Result<String, String> {
    let hmac = || -> Result<Vec<u8>, ErrorStack> {
        let message = [b"muster join token ", &hello.expires.to_be_bytes()[..], &hello.secret].concat();
        Signer::new(MessageDigest::sha256(), &*PKey::hmac(&keyring.primary().0)?)?
            .sign_oneshot_to_vec(&message)
    };
    hmac().map(|bytes| HEXLOWER.encode(&bytes)).map_err(|error| error.to_string())
}

/// The part of an id that the audit log shows.
pub(super) fn short(id: &str) -> &str {
    &id[..8]
}

/// Creates a token that is valid for so many minutes.
pub(crate) async fn create_token(
    system: &System,
    credentials: &Credentials,
    minutes: u64,
) -> Result<JoinToken, String> {
    if !(1..=MINUTES_MAX).contains(&minutes) {
        return Err(format!("the lifetime of a token must be 1 to {MINUTES_MAX} minutes"));
    }
    let authority = credentials.authority().and_then(|authority| Ok(authority.certificate.to_der()?));
    let authority = sha256(&authority.map_err(|error| error.to_string())?);
    let mut members: Vec<_> = system.members().into_iter().map(|seen| seen.member).collect();
    members.retain(|member| member.state == State::Up);
    members.sort_by_key(|member| member.node.as_str() != credentials.config.node.id);
    let addresses: Vec<_> = members.iter().filter_map(|member| member.link).take(ADDRESSES_MAX).collect();
    if addresses.is_empty() {
        return Err("no node is up yet. Wait until `muster cluster status` shows one".to_owned());
    }
    let hello = Hello { expires: now() + minutes * 60, secret: rand::random() };
    let id = token_id(&credentials.keyring, &hello)?;
    let add = |ledger: &mut Ledger| {
        if ledger.len() >= TOKENS_MAX && !ledger.contains_key(&id) {
            return Err(format!("{TOKENS_MAX} tokens have not expired yet. Wait until some expire"));
        }
        ledger.entry(id.clone()).or_insert(Entry { expires: hello.expires, used: None });
        Ok(())
    };
    update(&*system.storage(), add).await?;
    audit!(system.options(), None, "API token", token = short(&id), minutes, "a join token was created");
    Ok(JoinToken { expires: hello.expires, authority, secret: hello.secret, addresses })
}

/// Checks that a token can be used.
pub(super) async fn check(storage: &dyn Storage, id: &str, expires: u64) -> Result<(), String> {
    unused(&mut read(storage).await?.1, id, expires).map(drop)
}

/// Uses up a token. Of concurrent calls on any nodes, one succeeds.
pub(super) async fn spend(
    storage: &dyn Storage,
    id: &str,
    expires: u64,
    claim: &Claim,
) -> Result<(), String> {
    let usage = Usage { node: claim.node.clone(), link: claim.link, attempt: rand::random() };
    let mark = |ledger: &mut Ledger| {
        if ledger.get(id).is_some_and(|entry| entry.used.as_ref() == Some(&usage)) {
            return Ok(());
        }
        // The view does not have a machine that has joined but not started.
        let namesakes =
            ledger.values().filter_map(|entry| entry.used.as_ref()).filter(|other| other.node == usage.node);
        let rival =
            namesakes.filter_map(|other| other.link).find(|link| usage.link.is_some_and(|own| own != *link));
        let entry = unused(ledger, id, expires)?;
        if let Some(link) = rival {
            return Err(format!(
                "the node at {link} has just joined as {}. Choose another name with --name",
                usage.node
            ));
        }
        entry.used = Some(usage.clone());
        Ok(())
    };
    update(storage, mark).await
}

fn unused<'a>(ledger: &'a mut Ledger, id: &str, expires: u64) -> Result<&'a mut Entry, String> {
    let why = match ledger.get_mut(id) {
        _ if expires <= now() => "the token has expired".to_owned(),
        None => "the token is unknown, or a rotation has revoked it".to_owned(),
        Some(Entry { used: Some(usage), .. }) => {
            format!("the token was already used, for the node {}", usage.node)
        }
        Some(entry) => return Ok(entry),
    };
    Err(format!("{why}. `muster cluster invite` on a running node prints a new one"))
}

fn key() -> Key {
    Key::new(collection::JOIN_TOKENS, "cluster")
}

/// The stored bytes, and their tokens that have not expired.
async fn read(storage: &dyn Storage) -> Result<(Option<Vec<u8>>, Ledger), String> {
    let reply = storage.query(Query::Document(key())).await.map_err(|error| error.to_string())?;
    let Reply::Document(Some(bytes)) = reply else { return Ok((None, Ledger::new())) };
    // A damaged document has no valid tokens, and the next token replaces it.
    let mut ledger: Ledger = serde_json::from_slice(&bytes).unwrap_or_default();
    ledger.retain(|_, entry| entry.expires > now());
    Ok((Some(bytes), ledger))
}

/// Applies an idempotent change until a read shows that the store has it.
async fn update(
    storage: &dyn Storage,
    change: impl Fn(&mut Ledger) -> Result<(), String>,
) -> Result<(), String> {
    for _ in 0..ATTEMPTS_MAX {
        let (bytes, before) = read(storage).await?;
        let mut after = before.clone();
        change(&mut after)?;
        if after == before {
            return Ok(());
        }
        let swap = Write::swap(key(), bytes, serde_json::json!(after).to_string().into());
        storage.write(Batch::unfenced(vec![swap])).await.map_err(|error| error.to_string())?;
    }
    Err("too many machines join at once. Try again".to_owned())
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::{Config, open};

    use super::*;

    fn claim(node: &str, port: u16) -> Claim {
        Claim { node: node.to_owned(), link: Some(([192, 0, 2, 1], port).into()), public_key: String::new() }
    }

    #[tokio::test]
    async fn one_of_concurrent_claims_gets_a_token_and_refusals_do_not_use_it_up() {
        let directory = tempfile::tempdir().unwrap();
        let storage = open(&Config { path: directory.path().join("db"), ..Config::default() }).await.unwrap();
        let (storage, later) = (&*storage, now() + 3600);
        let add = |ledger: &mut Ledger| {
            ledger
                .extend(["first", "second"].map(|id| (id.to_owned(), Entry { expires: later, used: None })));
            Ok(())
        };
        update(storage, add).await.unwrap();
        let claims = [claim("a", 1), claim("b", 2), claim("c", 3)];
        let results = claims.iter().map(|claim| spend(storage, "first", later, claim));
        let results = futures_util::future::join_all(results).await;
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
        let winner = &claims[results.iter().position(Result::is_ok).unwrap()].node;

        let refusal = async |id, expires| spend(storage, id, expires, &claim(winner, 9)).await.unwrap_err();
        assert!(refusal("first", later).await.contains("already used"));
        assert!(refusal("second", later).await.contains("has just joined"));
        assert!(refusal("second", now()).await.contains("expired"));
        assert!(refusal("third", later).await.contains("unknown"));
        spend(storage, "second", later, &claim("d", 9)).await.unwrap();
    }
}
