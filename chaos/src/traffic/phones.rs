//! Offline phones that get push notifications (XEP-0357). The publish-subscribe service of the
//! domain acts as the app server. It keeps each notification as an item of a node, so the
//! items can be counted.

use std::time::Duration;

use muster_testbed::body::MessageTemplate;
use muster_testbed::client::{ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{History, Kind, Placement};

const PHONES: usize = 2;
const EVERY: Duration = Duration::from_millis(900);
/// Time between the end of a phone's session and the first message.
const PAUSE: Duration = Duration::from_secs(2);
/// A node keeps 1,000 items.
const MESSAGES_MAX: usize = 900;
const MESSAGE_BYTES: usize = 220;
const PUBSUB: &str = "http://jabber.org/protocol/pubsub";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phone {
    /// The phone creates its node and enables push. The number counts the answers so far.
    Registering(usize),
    /// The phone is offline. The next message for it is due at `next`.
    Away { next: Duration, messages: usize },
    /// The phone waits until all messages are acknowledged. A message that finds it online
    /// causes no notification.
    Returning,
    /// It reads its messages.
    Reading,
}

/// Clients of even number write, those of odd number are phones.
struct Phones {
    first: ClientId,
    service: String,
    phones: Vec<Phone>,
    templates: Vec<MessageTemplate>,
    /// The notifications of each phone, once the service has answered.
    counted: Vec<Option<u64>>,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size.scale(PHONES);
    Box::new(Phones {
        first,
        service: format!("pubsub.{}", size.domain),
        phones: vec![Phone::Registering(0); count],
        templates: Vec::new(),
        counted: vec![None; count],
    })
}

/// Makes the node of a phone, and registers the phone with it. Repeating both does no harm.
pub(super) fn register(id: ClientId, service: &str, context: &mut TrafficContext<'_>) {
    let max = "<field var='pubsub#max_items'><value>1000</value></field>";
    let form = format!("<configure><x xmlns='jabber:x:data' type='submit'>{max}</x></configure>");
    let node = format!("<pubsub xmlns='{PUBSUB}'><create node='push-{id}'/>{form}</pubsub>");
    context.send(
        id,
        format!("<iq type='set' id='node' to='{service}'>{node}</iq>"),
    );
    let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='{service}' node='push-{id}'/>");
    context.send(id, format!("<iq type='set' id='enable'>{enable}</iq>"));
}

/// Lets a client ask for the number of a phone's notifications.
pub(super) fn ask_count(
    id: ClientId,
    phone: ClientId,
    service: &str,
    context: &mut TrafficContext<'_>,
) {
    let query =
        format!("<query xmlns='http://jabber.org/protocol/disco#info' node='push-{phone}'/>");
    context.send(
        id,
        format!("<iq type='get' id='count' to='{service}'>{query}</iq>"),
    );
}

/// Reads the answer to [`ask_count`].
pub(super) fn read_count(stanza: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(stanza);
    text.split_once("pubsub#num_items")?
        .1
        .split_once("<value>")?
        .1
        .split('<')
        .next()?
        .parse()
        .ok()
}

impl Phones {
    fn register(&mut self, pair: usize, context: &mut TrafficContext<'_>) {
        self.phones[pair] = Phone::Registering(0);
        register(self.first + 2 * pair + 1, &self.service, context);
    }

    fn registered(&mut self, pair: usize, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let Phone::Registering(answers) = self.phones[pair] else {
            return;
        };
        let text = String::from_utf8_lossy(stanza);
        // The node may exist from a try that was interrupted.
        if !text.contains("type='result'") && !text.contains("<conflict") {
            return self.register(pair, context);
        }
        self.phones[pair] = match answers {
            0 => Phone::Registering(1),
            _ => {
                context.close(self.first + 2 * pair + 1);
                Phone::Away {
                    next: context.now + PAUSE,
                    messages: 0,
                }
            }
        };
    }
}

impl Traffic for Phones {
    fn clients(&self) -> usize {
        2 * self.phones.len()
    }

    /// The app server runs at the primary site, so phones of other sites could not
    /// reach it during a cut.
    fn placement(&self, index: usize, sites: usize) -> Placement {
        Placement::at(if index % 2 == 1 {
            0
        } else {
            (index / 2 + 1) % sites
        })
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        let pair = (id - self.first) / 2;
        match self.phones[pair] {
            Phone::Registering(_) if (id - self.first) % 2 == 1 => self.register(pair, context),
            _ => context.send(id, "<presence/>"),
        }
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let pair = (id - self.first) / 2;
        match attribute(stanza, "id")
            .as_deref()
            .filter(|_| stanza.starts_with(b"<iq"))
        {
            Some("node" | "enable") => self.registered(pair, stanza, context),
            Some("count") => self.counted[pair] = read_count(stanza),
            _ => drop(context.receive(id, stanza)),
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if self.templates.is_empty() {
            for pair in 0..self.phones.len() {
                let writer = self.first + 2 * pair;
                let phone = self.first + 2 * pair + 1;
                context.open(writer);
                context.open(phone);
                self.templates.push(MessageTemplate::new(
                    &context.bare(phone),
                    "chat",
                    MESSAGE_BYTES,
                ));
            }
        }
        for pair in 0..self.phones.len() {
            let writer = self.first + 2 * pair;
            if self.phones[pair] == Phone::Returning && context.in_flight(writer) == 0 {
                self.phones[pair] = Phone::Reading;
                context.open(writer + 1);
            }
            let Phone::Away { next, messages } = self.phones[pair] else {
                continue;
            };
            if context.composing && context.now >= next && messages < MESSAGES_MAX {
                self.phones[pair] = Phone::Away {
                    next: context.now.max(next + EVERY),
                    messages: messages + 1,
                };
                context.compose(Kind::Offline, writer, writer + 1, &mut self.templates[pair]);
            }
        }
    }

    fn drain(&mut self, context: &mut TrafficContext<'_>) {
        self.phones.fill(Phone::Returning);
        self.tick(context);
    }

    fn query_final_state(&mut self, context: &mut TrafficContext<'_>) {
        for pair in 0..self.phones.len() {
            let id = self.first + 2 * pair + 1;
            ask_count(id, id, &self.service, context);
        }
    }

    fn is_answered(&self) -> bool {
        self.counted.iter().all(Option::is_some)
    }

    fn conclude(&self, history: &mut History) {
        let counted = self.counted.iter().enumerate();
        history.final_state.pushes = counted
            .map(|(pair, count)| (self.first + 2 * pair + 1, *count))
            .collect();
    }
}
