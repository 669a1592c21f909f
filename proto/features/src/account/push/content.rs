//! The JSON object that an app reads, in an encrypted or a direct notification. `docs/push.md`
//! lists its members.

use jid::BareJid;
use serde::Serialize;
use serde_json::{Value, json};

/// The cause of a notification.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ContentKind {
    /// The user has no new message to see.
    #[default]
    Update,
    Chat,
    Groupchat,
    /// A contact request.
    Subscribe,
    /// A call that rings now.
    Call,
}

/// The members of the object.
#[derive(Default, Serialize)]
pub(super) struct PushContent {
    #[serde(rename = "type")]
    pub(super) kind: ContentKind,
    /// The receiver of a direct notification.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) account: Option<BareJid>,
    /// The number of unread messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unread: Option<u32>,
    /// A full address for a call, and otherwise a bare one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sender: Option<String>,
    /// The name of the sender in a room.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) nickname: Option<String>,
    /// The text to show.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message: Option<String>,
    /// The id of a ringing call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sid: Option<String>,
    /// The media of a ringing call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) media: Option<Vec<String>>,
    /// The id of a call that has ended without an answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) missed_call: Option<String>,
}

impl PushContent {
    /// Removes the sender and the text.
    pub(super) fn conceal(&mut self) {
        (self.sender, self.nickname, self.message) = (None, None, None);
    }

    /// The object, with its members sorted by name.
    pub(super) fn to_json(&self) -> Value {
        json!(self)
    }
}
