//! Maintenance: an import or a restore writes the records of an account, a room or a
//! publish-subscribe node beside running nodes.
//!
//! The writer stores a [`Mark`] among the states of the address, so a load finds it without a
//! further query. No machine is built from records with a mark: inputs get the [`refusal`]. An
//! account with a mark is neither created nor removed.
//!
//! The writer then asks the nodes to end the machine that they have loaded before. It touches the
//! records only after their confirmation. A mark never expires. Its writer removes it, or the
//! command that continues or cancels that work.
//!
//! The owner of the address stores the idempotency keys of the ended machine beside the mark,
//! in [`KEYS_FIELD`]. Late errors and the ends of subscriptions wait there too.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::model::accounts::{AccountError, Outcome};
use crate::model::feature_table::FEATURES;
use crate::stanza::{Condition, ErrorType, StanzaError};
use crate::store::{Codec, Select, Store, Write};

/// The field of [`FEATURES`] that has the mark.
pub const FIELD: &str = "maintenance";
/// The field of [`FEATURES`] that has the idempotency keys of the address. It outlasts the mark,
/// and backups omit it.
pub const KEYS_FIELD: &str = "maintenance-keys";
/// The fields of [`FEATURES`] that are no data of their address.
pub const OWN_FIELDS: [&str; 2] = [FIELD, KEYS_FIELD];

/// The mark of an address in maintenance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mark {
    /// A random number. A confirmation names it, so it cannot count for a later mark.
    pub id: u64,
    /// The address did not exist when its maintenance began.
    pub is_new: bool,
}

impl Mark {
    /// Reads a stored mark. A damaged one still blocks its address.
    pub fn decode(json: &[u8]) -> Self {
        serde_json::from_slice(json).unwrap_or_default()
    }

    /// The mark of an address, if it has one.
    pub fn select(address: &BareJid) -> Select<Option<Self>> {
        FEATURES
            .raw()
            .get(address, FIELD)
            .map(|json| json.as_deref().map(Self::decode))
    }

    /// The write that stores the mark.
    pub fn write(&self, address: &BareJid) -> Write {
        FEATURES.with(Codec::JSON).set(address, FIELD, self)
    }

    /// The write that ends the maintenance of an address.
    pub fn removal(address: &BareJid) -> Write {
        FEATURES.remove(address, FIELD)
    }
}

/// The error for a login or a stanza while its address is in maintenance.
pub fn refusal() -> StanzaError {
    Condition::ResourceConstraint
        .text(AccountError::InMaintenance.to_string())
        .of_type(ErrorType::Wait)
}

/// Fails if an account is in maintenance. The caller holds the lock of the name, and the writer of
/// a new mark waits for that lock.
pub(crate) async fn check(store: &impl Store, address: &BareJid) -> Outcome {
    match Mark::select(address).read(store).await? {
        Some(_) => Err(AccountError::InMaintenance),
        None => Ok(()),
    }
}
