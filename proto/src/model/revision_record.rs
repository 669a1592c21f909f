//! One entry in the [history of the settings](crate::revisions).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One change of settings. A *draft* has its author, and no number yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    /// The numbers rise, and can have gaps.
    pub number: u64,
    /// A random number, by which a writer recognises its own revision.
    pub id: u64,
    /// Milliseconds since 1970.
    pub at: u64,
    /// An account, a token or a command.
    pub author: String,
    /// Whether the author has rights only in a hosted domain.
    #[serde(default)]
    pub is_tenant: bool,
    /// Whether a join has stored these keys. The new node has no other source for them, so their
    /// undo needs the number.
    #[serde(default)]
    pub is_join: bool,
    /// The kind of settings.
    #[serde(default)]
    pub subject: Subject,
    /// Their domain. `None`: the cluster.
    pub domain: Option<String>,
    /// The revision that this one reverts. The draft of an undo has the values that it
    /// expects to change.
    pub undoes: Option<u64>,
    /// The old and the new value of each key.
    pub values: BTreeMap<String, [Option<Stored>; 2]>,
}

/// The kind of settings that a revision changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// Keys of the cluster.
    #[default]
    Keys,
    /// A list of delivery rules.
    Rules,
    /// The record of a hosted domain.
    Domain,
    /// The settings of ad-hoc commands (XEP-0133).
    Commands,
}

/// The values of a subject, by key.
pub type Snapshot = BTreeMap<String, Stored>;

/// The stored value of a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stored {
    /// A value without secrets.
    Plain(Value),
    /// A text with the encrypted secrets, and the value that administrators see.
    Sealed(String, Value),
}

impl Stored {
    /// The value that administrators see.
    pub fn shown(&self) -> Value {
        let (Self::Plain(value) | Self::Sealed(_, value)) = self;
        value.clone()
    }
}
