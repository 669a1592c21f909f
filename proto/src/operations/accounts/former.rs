//! The state of an account's access at its removal. A backup is older, so a
//! restore compares the two.
//!
//! The record has no address and no key. The digest of the password permits no guessing, because
//! its salt is erased.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{AccountEnvironment, mirror};
use crate::entities::ended_rights::{self, Identity};
use crate::model::accounts::records::TOTP;
use crate::model::names::tombstone;
use crate::model::sasl::{Credentials, Hash};
use crate::store::{Select, StoreError, Write, table};

table! {
    /// The last removed account of a name, by the hash of the address.
    pub FORMER_ACCOUNT: Document<FormerAccount> = "former-account", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
}

/// A removed account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerAccount {
    /// See [`Credentials::generation`].
    #[serde(deserialize_with = "Option::deserialize")]
    pub generation: Option<u64>,
    /// The account was disabled.
    pub disabled: bool,
    /// The digest of [`Credentials::fingerprint`].
    password: String,
    /// The digest of the source, the id and the subject.
    binding: String,
    /// The sealed record of [`TOTP`].
    #[serde(deserialize_with = "Option::deserialize")]
    pub totp: Option<Vec<u8>>,
}

impl FormerAccount {
    /// The last removed account with this address.
    pub fn select(address: &BareJid) -> Select<Option<Self>> {
        FORMER_ACCOUNT.get(tombstone(address))
    }

    /// Whether the account had the password of these credentials.
    pub fn had_password(&self, credentials: &Credentials) -> bool {
        self.password == digest(&credentials.fingerprint())
    }

    /// Whether the account was bound to the same user of a directory or a login service as these
    /// credentials, or to none.
    pub fn had_binding(&self, credentials: &Credentials) -> bool {
        self.binding == binding(credentials)
    }
}

fn digest(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(Hash::Sha256.digest(bytes))
}

fn binding(credentials: &Credentials) -> String {
    let user = credentials
        .external
        .as_ref()
        .map(|external| (external.source, &external.id));

    digest(
        serde_json::json!([user, credentials.subject])
            .to_string()
            .as_bytes(),
    )
}

/// The writes that record an account before its removal. `found` is the account as
/// its provider has it.
pub(super) async fn record(
    host: &impl AccountEnvironment,
    address: &BareJid,
    found: &Credentials,
) -> Result<Vec<Write>, StoreError> {
    let stored = mirror::read(host, address).await?;
    let credentials = stored.as_ref().unwrap_or(found);

    let former = FormerAccount {
        generation: credentials.generation,
        disabled: credentials.disabled,
        password: digest(&credentials.fingerprint()),
        binding: binding(credentials),
        totp: TOTP.get(address).read(host).await?,
    };
    let identity = Identity::of_account(host.options(), address, former.generation);
    Ok(vec![
        FORMER_ACCOUNT.put(tombstone(address), &former),
        ended_rights::of_account(host, address, identity).await?,
    ])
}
