//! The record of the settings that stored data depends on. Another value of such a setting would
//! hide data, so nodes compare their configuration with this record.

use crate::store::{Select, table};

table! {
    /// The recorded values, by the names of their settings. Those of the store itself have the
    /// owner `CLUSTER`, and are in no backup.
    pub CHOICES: Map<str, String> = "choices", Codec::TEXT,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Fail;
}

/// The field with the attribute of the directory from which the accounts of a domain have their
/// ids. It is empty while they can have ids from two attributes.
pub const ID_ATTRIBUTE: &str = "id_attribute";

/// The value of [`ID_ATTRIBUTE`]. `None`: no synchronisation has recorded it.
pub fn id_attribute(domain: &str) -> Select<Option<String>> {
    CHOICES.get(domain, ID_ATTRIBUTE)
}
