//! Keeps late errors and the ends of subscriptions for an account in [maintenance], which must not
//! [refuse](crate::delivery::refusal) them.
//!
//! They are stored in the record of the [stored keys](super::stored_keys) before their senders get
//! a confirmation. The first load after the maintenance handles them before any other input.
//!
//! [maintenance]: muster_proto::maintenance

use actix::Context;
use jid::BareJid;
use muster_proto::classify::ends_subscription;
use muster_proto::machine::Input;
use muster_proto::session::bounces;
use muster_proto::stanza::Stanza;
use muster_proto::store::Write;

use super::stored_keys::keys_write;
use super::{EntityActor, EntityKind};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::StoredKeys;

// queue: Late errors and ends of subscriptions for an account in maintenance | {BYTES_MAX} of each | FIFO | – | The end of a subscription is refused. An error is dropped and counted.

/// The size of the errors, and that of the ends of subscriptions, that one account keeps.
const BYTES_MAX: usize = 262_144;

/// The stanzas that a load has found after a maintenance.
pub(super) struct KeptStanzas {
    stanzas: Vec<String>,
    /// The write that removes them from the store.
    removal: Write,
}

impl KeptStanzas {
    /// Takes the kept stanzas out of a loaded record.
    pub(super) fn take(address: &BareJid, keys: &mut StoredKeys) -> Option<Self> {
        let stanzas = std::mem::take(&mut keys.kept);
        (!stanzas.is_empty()).then(|| Self {
            stanzas,
            removal: keys_write(address, keys),
        })
    }
}

/// Adds a stanza without its content to those that wait. Returns `false` if it does not fit.
pub(super) fn keep(kept: &mut Vec<String>, stanza: &Stanza) -> bool {
    let mut short = bounces::without_content(stanza);
    if ends_subscription(stanza) {
        short.id = None;
        short.set_children([]);
    }
    let xml = String::from_utf8_lossy(&short.to_xml()).into_owned();
    if kept.contains(&xml) {
        return true;
    }

    // Anybody can send errors, and these must not displace the ends of subscriptions.
    let is_error = |it: &str| it.starts_with("<message");
    let same_kind = kept.iter().filter(|it| is_error(it) == is_error(&xml));
    let fits = same_kind.map(String::len).sum::<usize>() + xml.len() <= BYTES_MAX;
    if fits {
        kept.push(xml);
    }
    fits
}

impl<M: EntityKind> EntityActor<M> {
    /// Passes the stanzas to the machine. The same step removes them from the store, so a new owner
    /// has both changes or neither.
    pub(super) fn deliver_kept(&mut self, kept: KeptStanzas, ctx: &mut Context<Self>) {
        let parse = |xml: &String| Stanza::parse(xml.as_bytes()).ok();

        self.step(ctx, DeliveryContext::default(), |machine, step| {
            for stanza in kept.stanzas.iter().filter_map(parse) {
                super::handle(machine, Input::Stanza(stanza), step);
            }
            machine.record_input(step);
            step.persist(vec![kept.removal]);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stanza(name: &str, rest: &str) -> Stanza {
        let addresses = "from='tybalt@verona.lit' to='juliet@capulet.lit/r'";
        let xml = format!("<{name} xmlns='jabber:client' {addresses} {rest}</{name}>");
        Stanza::parse(xml.as_bytes()).unwrap()
    }

    #[test]
    fn a_flood_of_errors_leaves_room_for_the_end_of_a_subscription() {
        let error = |id: usize| {
            let rest = format!("type='error' id='{id:0>999}'><body>secret</body><error/>");
            stanza("message", &rest)
        };
        let mut kept = Vec::new();
        let count = (0..).take_while(|id| keep(&mut kept, &error(*id))).count();

        for id in ["1", "2"] {
            let end = stanza("presence", &format!("type='unsubscribe' id='{id}'>"));
            assert!(keep(&mut kept, &end));
        }
        assert_eq!(kept.len(), count + 1);
        assert!(count > 200 && !kept.concat().contains("secret"));
    }
}
