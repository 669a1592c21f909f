//! The client of the fault `poison`. It repeats its stanza after each resumption and in each new
//! session, between honest messages.

use std::time::Duration;

use memchr::memmem::find;
use muster_testbed::body::MessageTemplate;
use muster_testbed::client::{ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{Kind, Poison, Target};

const EVERY: Duration = Duration::from_secs(1);
const MESSAGE_BYTES: usize = 220;

/// A sender, and the receiver with the next number.
struct Poisoner {
    sender: ClientId,
    room: String,
    next: Duration,
}

pub(super) fn make(sender: ClientId, size: &Size) -> Box<dyn Traffic> {
    Box::new(Poisoner {
        sender,
        room: format!("poison@{}", size.conference),
        next: Duration::ZERO,
    })
}

impl Poisoner {
    fn send(&self, Poison { target, id, .. }: Poison, context: &mut TrafficContext<'_>) {
        let receiver = context.full(self.sender + 1);
        let (to, kind, place) = match target {
            Target::Sender => (&receiver, "chat", "sender"),
            Target::Receiver => (&receiver, "chat", "session"),
            Target::Room => (&self.room, "groupchat", "room"),
            Target::Occupant => (&self.room, "groupchat", "session"),
        };
        if target == Target::Occupant {
            // The room may have been lost since the last attempt.
            let muc = "<x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x>";
            context.send(
                self.sender,
                format!("<presence to='{to}/poisoner'>{muc}</presence>"),
            );
        }
        let poison = format!(
            "<message to='{to}' type='{kind}' id='{id}'><body>abort-at-{place}</body></message>"
        );
        let mut honest = MessageTemplate::new(&receiver, "chat", MESSAGE_BYTES);
        context.compose(Kind::Pair, self.sender, self.sender + 1, &mut honest);
        context.send(self.sender, poison);
        context.compose(Kind::Pair, self.sender, self.sender + 1, &mut honest);
    }
}

impl Traffic for Poisoner {
    fn clients(&self) -> usize {
        2
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(id, "<presence/>");
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        context.receive(id, stanza);
        if let Some(poison) = &mut context.history().poison {
            poison.is_refused |= attribute(stanza, "id") == Some(poison.id.to_string())
                && find(stanza, b"<policy-violation").is_some();
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        context.open(self.sender);
        context.open(self.sender + 1);
        let Some(poison) = context.history().poison.filter(|poison| !poison.is_refused) else {
            return;
        };
        if context.now >= self.next
            && context.is_online(self.sender)
            && context.in_flight(self.sender) == 0
        {
            self.next = context.now + EVERY;
            self.send(poison, context);
        }
    }
}
