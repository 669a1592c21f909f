//! The rules for the last message and the unread messages of one conversation (XEP-0430 §4). Chats
//! and rooms share them.

use std::collections::VecDeque;

use minidom::Element;
use muster_proto::archive::conversation;
use muster_proto::classify::{Content, classify};
use muster_proto::ns;
use muster_proto::stanza::{Facts, Stanza};
use serde::{Deserialize, Serialize};

use crate::room::retraction::{retracted_id, versions};

/// A conversation keeps this number of unread messages, so its count stops there.
const UNREAD_MAX: usize = 1_000;

/// A hash of an address, or of the id that an author gave a message.
pub(super) type Hash = u32;

/// Returns a hash that is the same in all versions.
pub(super) fn hash(text: &str) -> Hash {
    conversation::with(text)
}

/// A change of a conversation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Update {
    /// An id of the archive.
    pub id: u64,
    pub author: Hash,
    pub kind: UpdateKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum UpdateKind {
    /// A text, a call or an invitation.
    Message(Hash),
    /// A message that was retracted before the list has read it.
    Tombstone,
    /// A correction (XEP-0308), and the corrected message.
    Correction(Hash, Hash),
    /// The retraction of this message (XEP-0424).
    Retraction(Hash),
    /// A marker for this message (XEP-0333).
    Displayed(Hash),
    /// The user has read all messages up to the id.
    Read,
    /// An administrator has removed the message with the id.
    Removed,
    /// Retention has removed all messages.
    Expired,
}

impl UpdateKind {
    /// The meaning of a message. `None`: it changes no conversation. A usual text needs no tree.
    pub fn of(message: &Stanza) -> Option<Self> {
        if let Some(id) = retracted_id(message) {
            return Some(Self::Retraction(hash(&id)));
        }

        let name = || hash(message.id.as_deref().unwrap_or_default());
        let tree_with = |facts| message.facts.contains(facts).then(|| message.to_element());
        let corrected = || versions::corrected(&tree_with(Facts::AMENDMENT)?).map(hash);
        match classify(message).content {
            Content::Error => None,
            Content::Text if let Some(original) = corrected() => {
                Some(Self::Correction(name(), original))
            }
            Content::Text | Content::Call | Content::Invitation => Some(Self::Message(name())),
            _ if message.child("retracted", ns::RETRACT).is_some() => Some(Self::Tombstone),
            _ => displayed_id(&tree_with(Facts::MARKER)?).map(|id| Self::Displayed(hash(id))),
        }
    }
}

/// The id that a message marks as read.
pub(super) fn displayed_id(message: &Element) -> Option<&str> {
    ["displayed", "acknowledged"]
        .iter()
        .find_map(|name| message.get_child(name, ns::MARKERS))?
        .attr("id")
}

/// One conversation of one user. All ids are those of the archive.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Conversation {
    /// The last message, which orders the list; 0 if there is none.
    pub last: u64,
    /// The last message, or its correction or retraction.
    pub shown: u64,
    /// The user has read all messages up to this one.
    pub read: u64,
    /// The author of the last message, and the hashes of its first and its latest version.
    amendable: Option<(Hash, [Hash; 2])>,
    /// The unread messages, oldest first.
    unread: VecDeque<(u64, Hash)>,
    /// The corrections between them. They do not count, but a marker can name them.
    corrections: VecDeque<(u64, Hash)>,
}

impl Conversation {
    /// The number of unread messages.
    pub fn unread(&self) -> u64 {
        self.unread.len() as u64
    }

    /// An empty conversation with this read position.
    pub fn with_position(read: u64) -> Self {
        Self {
            read,
            ..Self::default()
        }
    }

    /// Applies an update to the conversation of `user`. Messages must come in the
    /// order of the archive.
    pub fn apply(&mut self, Update { id, author, kind }: Update, user: Hash) {
        // Apps show a correction without an original as a new message (XEP-0308 §4).
        let kind = match kind {
            UpdateKind::Correction(name, _) if self.last == 0 && self.read == 0 => {
                UpdateKind::Message(name)
            }
            kind => kind,
        };
        let amended = |name| {
            self.amendable
                .filter(|(by, names)| *by == author && names.contains(&name))
        };
        match kind {
            UpdateKind::Message(name) => {
                (self.last, self.shown, self.amendable) = (id, id, Some((author, [name; 2])));
                if author != user && id > self.read {
                    push_bounded(&mut self.unread, (id, name));
                }
            }
            UpdateKind::Tombstone => (self.last, self.shown, self.amendable) = (id, id, None),
            UpdateKind::Correction(name, original) => {
                if let Some((_, [first, _])) = amended(original) {
                    (self.shown, self.amendable) = (id, Some((author, [first, name])));
                }
                if author != user && !self.unread.is_empty() {
                    push_bounded(&mut self.corrections, (id, name));
                }
            }
            UpdateKind::Retraction(mut name) => {
                if let Some((_, [first, _])) = amended(name) {
                    (self.shown, self.amendable, name) = (id, None, first);
                }
                if let Some(at) = self
                    .unread
                    .iter()
                    .rposition(|it| it.1 == name && author != user)
                {
                    self.unread.remove(at);
                }
            }
            UpdateKind::Displayed(name) if author == user => {
                let named = self
                    .unread
                    .iter()
                    .chain(&self.corrections)
                    .filter(|it| it.1 == name && it.0 <= id);
                self.read_through(named.map(|it| it.0).max().unwrap_or_default());
            }
            UpdateKind::Displayed(_) => {}
            UpdateKind::Read => self.read_through(id.min(self.shown)),
            UpdateKind::Removed => self.unread.retain(|it| it.0 != id),
            UpdateKind::Expired => *self = Self::default(),
        }
        if author == user && matches!(kind, UpdateKind::Message(_) | UpdateKind::Tombstone) {
            self.read_through(id);
        }
    }

    fn read_through(&mut self, id: u64) {
        self.read = self.read.max(id);
        self.unread.retain(|it| it.0 > id);
        self.corrections.retain(|it| it.0 > id);
    }
}

fn push_bounded(messages: &mut VecDeque<(u64, Hash)>, new: (u64, Hash)) {
    if messages.len() >= UNREAD_MAX {
        messages.pop_front();
    }
    messages.push_back(new);
}
