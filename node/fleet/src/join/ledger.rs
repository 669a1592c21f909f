//! The join tokens that have not expired. They are one document in the store, which changes
//! by compare-and-set.
//!
//! The document has only an HMAC of each token under the cluster key. So access to the store
//! neither reveals nor creates a token, and a rotation of the key revokes all tokens. A stand-alone
//! node has no cluster key, and uses the server secret.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use muster_actors::System;
use muster_actors::storage::Storage;
use muster_certificates::now;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::authorization::IssuingToken;
use muster_proto::sasl::Hash;
use muster_proto::site::Site;
use muster_proto::store::table;
use serde::{Deserialize, Serialize};

use super::{Holder, Proof, TokenError};
use crate::credentials::Credentials;

/// The maximum lifetime of a token, in minutes.
pub(super) const MINUTES_MAX: u64 = 24 * 60;
/// The maximum number of tokens that have not expired, including used ones.
pub(super) const TOKENS_MAX: usize = 256;
const OWNER: &str = "cluster";

table! {
    /// The tokens by their ids. A damaged document has no valid tokens, and the next
    /// token replaces it.
    pub(crate) JOIN_TOKENS: Document<Entries> = "join-tokens", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false, flags: [Access]
}

type Entries = BTreeMap<String, Entry>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    /// Seconds since 1970.
    expires: u64,
    #[serde(deserialize_with = "Option::deserialize")]
    used: Option<Usage>,
    /// The site that the holder becomes. `None`: the token is for a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<Site>,
    api_token: Option<IssuingToken>,
}

impl Entry {
    fn is_for(&self, name: &str) -> bool {
        self.site.as_ref().is_some_and(|site| site.name == name)
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Usage {
    /// The name of the node or the site.
    node: String,
    link: Option<SocketAddr>,
    /// A random number, by which the writer recognises its own write.
    attempt: u64,
}

impl Proof {
    /// A new secret that is valid for so many minutes.
    pub(crate) fn new(minutes: u64) -> Result<Self, TokenError> {
        if !(1..=MINUTES_MAX).contains(&minutes) {
            return Err(TokenError::Lifetime);
        }
        Ok(Self {
            expires: now() + minutes * 60,
            secret: rand::random(),
        })
    }
}

/// The place of one token in the store.
pub(crate) struct TokenRecord {
    storage: Arc<dyn Storage>,
    id: String,
    expires: u64,
    holder: Holder,
    /// Checks the API token of the entry.
    system: Option<System>,
}

impl TokenRecord {
    /// The record of a token for a node, or for the site with this name. A stand-alone node
    /// has no `credentials`.
    pub(crate) fn of(
        system: &System,
        credentials: Option<&Credentials>,
        proof: &Proof,
        site: Option<&str>,
    ) -> Self {
        let key = credentials.map_or_else(
            || system.options().server_secret.current(),
            |it| it.keyring.primary().0,
        );
        Self {
            system: Some(system.clone()),
            ..Self::with_key(system.storage(), &key, proof, site)
        }
    }

    fn with_key(storage: Arc<dyn Storage>, key: &[u8], proof: &Proof, site: Option<&str>) -> Self {
        let expires = proof.expires;
        let purpose = site.map(|name| format!("site {name}")).unwrap_or_default();
        let message = [
            b"muster join token ",
            &expires.to_be_bytes()[..],
            &proof.secret,
            purpose.as_bytes(),
        ];
        let id = HEXLOWER.encode(&Hash::Sha256.hmac(key, &message.concat()));
        Self {
            storage,
            id,
            expires,
            holder: site.map_or(Holder::Node, |_| Holder::Site),
            system: None,
        }
    }

    /// The part of the id that the audit log shows.
    pub(super) fn short_id(&self) -> &str {
        &self.id[..8]
    }

    /// Makes the token valid. A token for a site replaces an earlier one for the same name.
    pub(crate) async fn issue(
        &self,
        site: Option<&Site>,
        api_token: Option<IssuingToken>,
    ) -> Result<(), TokenError> {
        let add = |entries: &mut Entries| {
            entries.retain(|id, entry| {
                *id != self.id && site.is_none_or(|site| !entry.is_for(&site.name))
            });
            if entries.len() >= TOKENS_MAX {
                return Err(TokenError::TooMany);
            }
            let site = site.cloned();
            let api_token = api_token.clone();
            entries.insert(
                self.id.clone(),
                Entry {
                    expires: self.expires,
                    used: None,
                    site,
                    api_token,
                },
            );
            Ok(())
        };
        update(&*self.storage, add).await
    }

    /// Checks that the token can be used, and returns its site. The sender is not authenticated, so
    /// errors name no internal host.
    pub(crate) async fn check(&self) -> Result<Option<Site>, TokenError> {
        let read = JOIN_TOKENS.get(OWNER).read(&*self.storage).await;
        let read =
            read.inspect_err(|error| tracing::debug!(%error, "the join tokens could not be read"));
        let entries = read.map_err(|_| TokenError::Unreadable)?;
        let entry = self.unused(&mut entries.unwrap_or_default())?.clone();
        if let Some((issuer, system)) = entry.api_token.as_ref().zip(self.system.as_ref())
            && system.accounts().has_token(issuer).await != Ok(true)
        {
            return Err(TokenError::IssuerEnded);
        }
        Ok(entry.site)
    }

    /// Uses up the token for the node or the site with this name. Of concurrent calls on any
    /// nodes, one succeeds.
    pub(crate) async fn spend(
        &self,
        name: &str,
        link: Option<SocketAddr>,
    ) -> Result<(), TokenError> {
        let usage = Usage {
            node: name.to_owned(),
            link,
            attempt: rand::random(),
        };
        let mark = |entries: &mut Entries| {
            if entries
                .get(&self.id)
                .is_some_and(|entry| entry.used.as_ref() == Some(&usage))
            {
                return Ok(());
            }
            // The view does not have a machine that has joined but not started.
            let namesakes = entries
                .values()
                .filter_map(|entry| entry.used.as_ref())
                .filter(|other| other.node == name);
            let rival = namesakes
                .filter_map(|other| other.link)
                .find(|other| link.is_some_and(|own| own != *other));
            self.unused(entries)?.used = Some(usage.clone());
            let Some(link) = rival else { return Ok(()) };
            Err(TokenError::NameTaken(link, name.to_owned()))
        };
        update(&*self.storage, mark).await
    }

    fn unused<'a>(&self, entries: &'a mut Entries) -> Result<&'a mut Entry, TokenError> {
        match entries.get_mut(&self.id) {
            _ if self.expires <= now() => Err(TokenError::Expired(self.holder)),
            None => Err(TokenError::Unknown(self.holder)),
            Some(Entry {
                used: Some(usage), ..
            }) => Err(TokenError::Used(self.holder, usage.node.clone())),
            Some(entry) => Ok(entry),
        }
    }
}

/// Makes the token for a site invalid.
pub(crate) async fn revoke(storage: &dyn Storage, site: &str) -> Result<(), TokenError> {
    let remove = |entries: &mut Entries| {
        entries.retain(|_, entry| !entry.is_for(site));
        Ok(())
    };
    update(storage, remove).await
}

/// Applies an idempotent change to the tokens that have not expired. After an error of `change`,
/// nothing is written.
async fn update(
    storage: &dyn Storage,
    change: impl Fn(&mut Entries) -> Result<(), TokenError>,
) -> Result<(), TokenError> {
    let updated = JOIN_TOKENS.update::<TokenError>(storage, OWNER, |old| {
        let mut new = old.cloned().unwrap_or_default();
        new.retain(|_, entry| entry.expires > now());
        change(&mut new)?;
        Ok((old != Some(&new)).then_some(new))
    });
    updated.await.map(drop)
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::{Config, Memory, open};

    use super::*;

    #[tokio::test]
    async fn one_of_concurrent_claims_gets_a_token_and_refusals_do_not_use_it_up() {
        let directory = tempfile::tempdir().unwrap();
        let storage = open(&Config {
            path: directory.path().join("db"),
            ..Config::default()
        })
        .await
        .unwrap();
        let record = |proof| TokenRecord::with_key(storage.clone(), b"key", &proof, None);
        let [first, second, third] = [60; 3].map(|minutes| record(Proof::new(minutes).unwrap()));
        let expired = record(Proof {
            expires: now(),
            secret: [1; 16],
        });
        for token in [&first, &second, &expired] {
            token.issue(None, None).await.unwrap();
        }
        let names = ["a", "b", "c"];
        let link = |port| Some(SocketAddr::from(([192, 0, 2, 1], port)));
        let results =
            futures_util::future::join_all(names.map(|name| first.spend(name, link(1)))).await;
        assert_eq!(
            results.iter().filter(|result| result.is_ok()).count(),
            1,
            "{results:?}"
        );
        let winner = names[results.iter().position(Result::is_ok).unwrap()];
        let again = "`muster cluster invite` on a running node prints a new one";
        let rename = "Choose another name with --name";
        for (token, text) in [
            (
                &first,
                format!("the token was already used, for the node {winner}. {again}"),
            ),
            (
                &second,
                format!("the node at 192.0.2.1:1 has just joined as {winner}. {rename}"),
            ),
            (&expired, format!("the token has expired. {again}")),
            (
                &third,
                format!("the token is unknown, or a rotation has revoked it. {again}"),
            ),
        ] {
            let error = token.spend(winner, link(9)).await.unwrap_err();
            assert_eq!(error.to_string(), text);
        }
        second.spend("d", link(9)).await.unwrap();
    }

    #[tokio::test]
    async fn a_token_is_bound_to_its_purpose_and_its_key_and_a_site_has_one_token() {
        let storage = Arc::new(Memory::default());
        let site = Site {
            name: "tokyo".into(),
            ..Site::default()
        };
        let record = |key: &str, proof, site| {
            TokenRecord::with_key(storage.clone(), key.as_bytes(), proof, site)
        };
        let [node, old, new] = [60; 3].map(|minutes| Proof::new(minutes).unwrap());
        let tokyo = Some("tokyo");
        record("key", &node, None).issue(None, None).await.unwrap();
        for proof in [&old, &new] {
            record("key", proof, tokyo)
                .issue(Some(&site), None)
                .await
                .unwrap();
        }
        for (key, proof, site) in [
            ("key", &old, tokyo),
            ("rotated", &new, tokyo),
            ("key", &new, None),
            ("key", &new, Some("paris")),
            ("key", &node, Some("")),
        ] {
            let checked = record(key, proof, site).check().await;
            assert!(
                matches!(checked, Err(TokenError::Unknown(_))),
                "{key} {site:?}"
            );
        }
        assert_eq!(
            record("key", &new, tokyo).check().await.unwrap(),
            Some(site)
        );
        revoke(&*storage, "tokyo").await.unwrap();
        assert!(record("key", &new, tokyo).check().await.is_err());
        assert_eq!(record("key", &node, None).check().await.unwrap(), None);
    }
}
