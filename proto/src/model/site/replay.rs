//! A *replay* is an entry that a site has confirmed, and gets again after its recovery.
//!
//! A replay only restores the data of that site. Its sender and all other sites have already got
//! its effects. So a replay causes no error, and no message that leaves the site.

use jid::Jid;

use super::entry::{Content, is_account};
use crate::model::options::Options;
use crate::model::roster::Verb;
use crate::stanza::{Kind, MessageType, Stanza};

/// Whether this receiver needs the replay of a stanza. Components and other servers have lost
/// nothing, and all sessions have ended.
fn needs_replay(to: &Jid, stanza: &Stanza, options: &Options) -> bool {
    match stanza.kind {
        _ if options.host(to.domain().as_str()).is_none() => false,
        Kind::Iq(_) => false,
        _ if !is_account(to, options) => true,
        Kind::Message(kind) => !matches!(kind, MessageType::Groupchat | MessageType::Headline),
        Kind::Presence(kind) => Verb::of(kind).is_some(),
    }
}

impl Content {
    /// Removes the receivers that need no replay of this content.
    pub fn restrict_to_replay(&mut self, options: &Options) {
        match self {
            Self::Stanza(stanza)
                if !stanza.to.iter().any(|to| needs_replay(to, stanza, options)) =>
            {
                *self = Self::Empty
            }
            Self::Fanout { stanza, to } => to.retain(|to| needs_replay(to, stanza, options)),
            _ => {}
        }
    }
}
