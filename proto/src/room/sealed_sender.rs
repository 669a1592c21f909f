//! The real sender of an invitation or a private message, in a form that only this cluster can compare with an address.
//!
//! The account of the receiver needs the sender to apply its user's rules. The element stays in stored messages, so that
//! later rules apply too, unless the sender is anonymous. It reveals nothing: its digests depend on a secret of the cluster and on a random salt.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::Jid;
use minidom::Element;

use crate::accounts::references::is_local;
use crate::machine::Env;
use crate::ns;
use crate::options::Options;
use crate::sasl::Hash;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::xml::{Build, el};

/// The length of a digest, in bytes.
const DIGEST_BYTES: usize = 12;

/// The digests of the full address, the bare address and the domain of a sender.
pub struct SealedSender {
    /// The salt and the `from` of the message. So a digest is not valid in the message of another sender.
    context: String,
    digests: String,
}

impl SealedSender {
    /// Adds the real sender to a message of a room, if the receiver has a local account.
    ///
    /// `is_once`: the element applies only when the message arrives: see [`SealedSender::expire`].
    pub(super) fn add(message: &mut Stanza, sender: &Jid, receiver: &Jid, is_once: bool, env: &Env<'_>) {
        let Some(from) = message.from.as_ref().filter(|_| is_local(&receiver.to_bare(), env.options)) else {
            return;
        };
        let (salt, user) = (format!("{:x}", env.random), sender.to_bare());
        let context = format!("{salt} {from}");
        let forms: [&Jid; 3] = [sender, &user, &user.to_domain()];
        let digests = forms.map(|address| digest(&context, address, env.options)).join(" ");
        let element =
            el("sender", ns::SEALED_SENDER).with("salt", salt).with_some("once", is_once.then_some("true"));
        message.push(&element.text_of(digests));
    }

    /// Removes the sender of an anonymous message that has arrived. Otherwise its receiver could block one address after
    /// another, until a waiting copy of the message disappears.
    pub fn expire(stanza: &mut Stanza) {
        if may_have(stanza) {
            stanza.remove(Facts::METADATA, |child| {
                child.has_ns(ns::SEALED_SENDER) && child.attr("once").is_some()
            });
        }
    }

    /// Reads the sender from the children of a message of a local room. The room adds its element after the author's.
    pub fn read(from: &Jid, children: &[Element], options: &Options) -> Option<Self> {
        options.conference(from.domain().as_str())?;
        let element = children.iter().rfind(|child| child.is("sender", ns::SEALED_SENDER))?;
        Some(Self { context: format!("{:.16} {from}", element.attr("salt")?), digests: element.text() })
    }

    /// Whether this is the full address, the bare address or the domain of the sender.
    pub fn matches(&self, address: &Jid, options: &Options) -> bool {
        let wanted = digest(&self.context, address, options);
        self.digests.split(' ').take(3).any(|digest| digest == wanted)
    }

    /// The stanza as a client gets it, if that differs. Clients have no use for the element.
    pub(crate) fn removed_from(stanza: &Stanza) -> Option<Stanza> {
        may_have(stanza).then(|| {
            let mut message = stanza.clone();
            message.remove(Facts::METADATA, |child| child.has_ns(ns::SEALED_SENDER));
            message
        })
    }
}

fn may_have(stanza: &Stanza) -> bool {
    stanza.facts.contains(Facts::MUC_USER | Facts::METADATA)
        && matches!(stanza.kind, Kind::Message(kind) if kind != MessageType::Groupchat)
}

fn digest(context: &str, address: &Jid, options: &Options) -> String {
    let text = format!("sealed sender {context}\n{address}");
    URL_SAFE_NO_PAD
        .encode(&Hash::Sha256.hmac(&options.sasl_secret.current(), text.as_bytes())[..DIGEST_BYTES])
}
