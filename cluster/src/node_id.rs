//! Names of nodes. A [`NodeId`] stays the same for each [`Incarnation`] of its node.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Incarnation, simulation};

/// The name of a node: 1 to 63 characters of `a-z`, `0-9`, `.` and `-`. The node's certificate
/// contains it as a DNS name.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// Longest name, in bytes.
    pub const BYTES_MAX: usize = 63;

    /// Parses a name.
    ///
    /// # Errors
    /// The name is empty, too long, or has a character outside `[a-z0-9.-]`.
    pub fn new(name: &str) -> Result<NodeId, NodeIdError> {
        if name.is_empty() || name.len() > Self::BYTES_MAX {
            return Err(NodeIdError::Length(name.len()));
        }

        match name
            .chars()
            .find(|c| !matches!(c, 'a'..='z' | '0'..='9' | '.' | '-'))
        {
            Some(c) => Err(NodeIdError::Character(c)),
            None => Ok(NodeId(name.into())),
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl AsRef<str> for NodeId {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeId {
    type Err = NodeIdError;

    fn from_str(name: &str) -> Result<NodeId, NodeIdError> {
        NodeId::new(name)
    }
}

impl TryFrom<String> for NodeId {
    type Error = NodeIdError;

    fn try_from(name: String) -> Result<NodeId, NodeIdError> {
        NodeId::new(&name)
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> String {
        id.0.as_ref().to_owned()
    }
}

/// Why a text is not a [`NodeId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeIdError {
    /// Empty or too long.
    #[error("a node id has 1 to 63 characters, not {0}")]
    Length(usize),
    /// A character that DNS names cannot have, or an upper-case letter.
    #[error("a node id consists of a-z, 0-9, '.' and '-', not {0:?}")]
    Character(char),
}

/// An incarnation that begins now.
pub fn incarnation_now() -> Incarnation {
    Incarnation((simulation::wall_clock().as_micros() as u64) & ((1 << 53) - 1))
}

/// An incarnation that begins now, and is higher than `last` even if the clock went back.
pub(crate) fn incarnation_after(last: Incarnation) -> Incarnation {
    incarnation_now().max(Incarnation(last.0 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_names_in_lower_case() {
        assert!(NodeId::new("node-0.muster").is_ok());
        assert_eq!(NodeId::new(""), Err(NodeIdError::Length(0)));
        assert_eq!(NodeId::new(&"a".repeat(64)), Err(NodeIdError::Length(64)));
        assert_eq!(NodeId::new("Node"), Err(NodeIdError::Character('N')));
        assert_eq!(NodeId::new("a/b"), Err(NodeIdError::Character('/')));
    }

    #[test]
    fn an_incarnation_is_always_higher_than_the_last() {
        let far = Incarnation((1 << 52) + 5);
        assert_eq!(incarnation_after(far), Incarnation((1 << 52) + 6));
        assert!(incarnation_now() < Incarnation(1 << 53));
    }
}
