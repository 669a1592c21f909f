//! The inputs of an [outbox](crate::site::outbox).

use muster_ids::Slot;
use serde::{Deserialize, Serialize};

use super::entry::{Class, Content, Refusal};
use super::{Partition, SiteId};
use crate::model::options::Options;
use crate::stanza::Stanza;

/// An input of an outbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// Append an entry.
    Append(Append),
    /// The other site has all entries up to this number. The number falls if that
    /// site was restored.
    Confirmed(u64),
    /// The repair of the lost presence and room traffic of these slots begins.
    LossReported(Vec<Slot>),
    /// Load the machine, and set its timer.
    Wake,
}

/// A new entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The receiving site.
    pub site: SiteId,
    /// The partition.
    pub partition: Partition,
    /// The class of the content.
    pub class: Class,
    /// The slot of the sender.
    pub slot: Slot,
    /// The hash of the sender whose share pays for the entry.
    pub sender: u64,
    /// An encoded [`Content`].
    pub content: String,
}

impl Append {
    /// The error for the sender, if it gets one.
    pub fn error(&self, refusal: Refusal, options: &Options) -> Option<Stanza> {
        Content::decode(self.content.as_bytes())?
            .error(self.class, refusal.error(self.site, options))
    }
}
