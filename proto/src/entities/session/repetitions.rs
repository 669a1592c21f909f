//! The refusal of a message that its receiver may already have.
//!
//! An account can pass a message on without a change, so its next owner cannot recognise the
//! repetition. A newer rule, a limit or a full queue would then refuse a message that has arrived.
//!
//! So after a failover, the account sends its refusal to the receiver's entity in place of the
//! message. The refusal has the idempotency key of the message. That entity drops it as a
//! duplicate, or returns it as an error. No user or other server gets it.
//!
//! The returned error passes no filter. Anybody can write its mark, so the mark has a keyed proof.
//!
//! Where no entity can know the outcome of the first attempt, the error is [in doubt](crate::doubt).

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::Jid;
use subtle::ConstantTimeEq;

use crate::base::doubt::add_doubt;
use crate::model::options::Options;
use crate::model::sasl::Hash;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The internal element that has the error on its way out, and marks it on its way back.
const REFUSAL: &str = "refusal";

/// Shows that a node has refused the message with this sender, receiver and id.
fn proof(from: Option<&Jid>, to: Option<&Jid>, id: Option<&str>, options: &Options) -> String {
    let [from, to] = [from, to].map(|it| it.map_or("", Jid::as_str));
    let what = format!("{from}\n{to}\n{}", id.unwrap_or_default());
    let key = crate::base::secret::derive(&options.server_secret.current(), "refusal");
    STANDARD.encode(Hash::Sha256.hmac(&key, what.as_bytes()))
}

/// The stanza that replaces a refused message. It has the same type and addresses, from which the
/// idempotency key derives.
pub(super) fn refusal(message: &Stanza, error: &StanzaError, options: &Options) -> Stanza {
    let (from, to, id) = (&message.from, &message.to, &message.id);
    let proof = proof(from.as_ref(), to.as_ref(), id.as_deref(), options);
    let mark = el(REFUSAL, ns::INSPECTION).with("proof", proof);

    let mut refusal = message.clone();
    refusal.set_children([&mark.child(error.to_element())]);
    refusal
}

/// The error that an entity returns for the refusal of an account. `None` for other stanzas.
#[inline]
pub fn returned_refusal(stanza: &Stanza) -> Option<Stanza> {
    returned_error(stanza, false)
}

/// As [`returned_refusal`]. `is_in_doubt`: a dead owner of this entity can have got the message.
#[inline]
pub fn returned_error(stanza: &Stanza, is_in_doubt: bool) -> Option<Stanza> {
    if stanza.facts != Facts::OTHER || !matches!(stanza.kind, Kind::Message(_)) {
        return None;
    }

    let refusal = stanza.child(REFUSAL, ns::INSPECTION)?;
    let mut message = stanza.clone();
    message.set_children([&el(REFUSAL, ns::INSPECTION).with("proof", refusal.attr("proof")?)]);
    let mut error = refusal.children().next()?.clone();
    if is_in_doubt {
        add_doubt(&mut error);
    }
    message.error_with(&error)
}

/// Removes the mark from a [returned refusal](returned_refusal). Returns `false` for other stanzas,
/// and for a mark without the right proof.
#[inline]
pub(super) fn take_mark(stanza: &mut Stanza, options: &Options) -> bool {
    if stanza.kind != Kind::Message(MessageType::Error) {
        return false;
    }
    let Some(mark) = stanza.child(REFUSAL, ns::INSPECTION) else {
        return false;
    };
    stanza.remove(Facts::OTHER, |child| child.is(REFUSAL, ns::INSPECTION));

    // An error has the addresses of its message in reverse.
    let (from, to, id) = (&stanza.from, &stanza.to, &stanza.id);
    let expected = proof(to.as_ref(), from.as_ref(), id.as_deref(), options);
    mark.attr("proof")
        .is_some_and(|it| it.as_bytes().ct_eq(expected.as_bytes()).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanza::Condition;

    #[test]
    fn a_proof_holds_only_for_its_own_message() {
        let options = crate::testing::options();
        let xml = "<message xmlns='jabber:client' from='a@x/r' to='b@x' id='1' type='chat'/>";
        let message = Stanza::parse(xml.as_bytes()).unwrap();
        let sent = refusal(&message, &Condition::Forbidden.into(), &options);
        let mut error = returned_refusal(&sent).unwrap();
        let mut other = error.clone();
        other.from = "c@x".parse().ok();

        assert!(take_mark(&mut error, &options));
        assert!(error.child(REFUSAL, ns::INSPECTION).is_none());
        assert!(!take_mark(&mut other, &options));
    }
}
