//! Nodes of an account that only its user can use, whatever a client has configured: bookmarks
//! have the passwords of rooms, and include what older clients stored as private XML
//! (XEP-0402 §3.3, XEP-0411 §5).
//!
//! The rule applies wherever a configuration enters memory. So it also covers imported
//! and restored nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

use super::config::{Access, Config, Publishers, SendLast, WhenFull};
use super::nodes::{ITEMS_MAX, Node};
use crate::base::sorted_map::SortedMap;
use crate::ns;

/// The names of these nodes. The last one is from an earlier version of XEP-0402.
const NAMES: [&str; 3] = [ns::BOOKMARKS, ns::STORAGE_BOOKMARKS, "urn:xmpp:bookmarks:0"];

impl Config {
    /// The configuration that is in force for a node of this name.
    pub fn for_node(mut self, name: &str) -> Self {
        self.is_private = self.creator.is_none() && NAMES.contains(&name);
        self.is_profile = self.creator.is_none() && super::managed::PROFILE_NODES.contains(&name);
        self.restricted()
    }

    /// A private node keeps all items, and notifies the user's clients of each change.
    pub(super) fn restricted(self) -> Self {
        if !self.is_private {
            return self;
        }
        Self {
            access: Access::Whitelist,
            publishers: Publishers::Affiliated,
            persist: true,
            items_max: ITEMS_MAX,
            when_full: WhenFull::Reject,
            payload_bytes_max: 0,
            expires: 0,
            purges_offline: false,
            send_last: SendLast::Never,
            notifies: true,
            payloads: true,
            notifies_retract: true,
            notifies_delete: true,
            ..self
        }
    }
}

/// Reads the nodes of a snapshot.
pub(super) fn nodes<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<SortedMap<String, Node>, D::Error> {
    let mut nodes = BTreeMap::<String, Node>::deserialize(deserializer)?;
    for (name, node) in &mut nodes {
        node.config = std::mem::take(&mut node.config).for_node(name);
        node.items.shrink_to_fit();
    }
    Ok(nodes.into())
}
