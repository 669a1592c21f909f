//! Tests of MucSub, and their common steps. Juliet owns the room, and is in it.

mod archive;
mod blocks;
mod delivery;
mod destruction;
mod requests;
mod unconfirmed;
mod upgrades;

use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::el;
use muster_proto::{mucsub, ns};

use crate::testing::{Client, World, new_world};

const HALL: &str = "hall@conference.capulet.lit";
const ROMEO: &str = "romeo@montague.lit";
const NURSE: &str = "nurse@capulet.lit";
const RETRACTION: &str = "<retract xmlns='urn:xmpp:message-retract:1' id='Oops'/>";

struct Hall {
    world: World,
    juliet: Client,
}

/// A request for these nodes, which are separated by spaces.
fn subscription(attributes: &str, nodes: &str) -> String {
    let event = |node| format!("<event node='urn:xmpp:mucsub:nodes:{node}'/>");
    let events: String = nodes.split(' ').map(event).collect();
    format!(
        "<subscribe xmlns='{}' {attributes}>{events}</subscribe>",
        ns::MUCSUB
    )
}

fn destruction() -> String {
    format!("<query xmlns='{}'><destroy/></query>", ns::MUC_OWNER)
}

/// The bodies and subjects of the wrapped messages.
fn texts(stanzas: &[Stanza]) -> Vec<String> {
    let text = |it: Stanza| it.child_text("body").or_else(|| it.child_text("subject"));
    stanzas
        .iter()
        .filter_map(mucsub::unwrap)
        .filter_map(text)
        .collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
}

impl Hall {
    /// A room with the default settings that allows subscriptions.
    fn new() -> Self {
        Self::with(new_world(), &[("allow_subscription", "1")])
    }

    fn with(mut world: World, fields: &[(&str, &str)]) -> Self {
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let mut hall = Self { world, juliet };
        hall.joins(juliet, "Juliet");
        hall.configure(fields);
        hall
    }

    fn heard(&mut self, client: Client) -> String {
        self.world.hears_xml(client).concat()
    }

    fn texts(&mut self, client: Client) -> Vec<String> {
        texts(&self.world.hears(client))
    }

    /// All that the client gets for a stanza.
    fn says(&mut self, client: Client, xml: &str) -> String {
        self.world.hears(client);
        self.world.says(client, xml);
        self.heard(client)
    }

    fn sets(&mut self, client: Client, payload: &str) -> String {
        self.says(
            client,
            &format!("<iq to='{HALL}' type='set' id='s'>{payload}</iq>"),
        )
    }

    fn lists(&mut self, client: Client, to: &str) -> String {
        let query = format!("<subscriptions xmlns='{}'/>", ns::MUCSUB);
        self.says(
            client,
            &format!("<iq to='{to}' type='get' id='l'>{query}</iq>"),
        )
    }

    fn joins(&mut self, client: Client, nick: &str) -> String {
        let x = format!("<x xmlns='{}'/>", ns::MUC);
        self.says(
            client,
            &format!("<presence to='{HALL}/{nick}'>{x}</presence>"),
        )
    }

    fn leaves(&mut self, client: Client, nick: &str) {
        self.says(
            client,
            &format!("<presence to='{HALL}/{nick}' type='unavailable'/>"),
        );
    }

    /// Submits fields. A name without an underscore gets the standard prefix.
    fn configure(&mut self, fields: &[(&str, &str)]) {
        let field = |(name, value): &(&str, &str)| {
            let prefix = if name.contains('_') {
                ""
            } else {
                "muc#roomconfig_"
            };
            format!("<field var='{prefix}{name}'><value>{value}</value></field>")
        };
        let fields: String = fields.iter().map(field).collect();
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
        let query = format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER);
        assert_has(&self.sets(self.juliet, &query), &["type='result'"]);
    }

    fn affiliate(&mut self, user: &str, affiliation: &str) {
        let item = format!("<item jid='{user}' affiliation='{affiliation}'/>");
        let query = format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN);
        assert_has(&self.sets(self.juliet, &query), &["type='result'"]);
    }

    /// A client of a user who has subscribed under the user name.
    fn subscriber(&mut self, user: &str, nodes: &str) -> Client {
        let client = self.world.enter(&format!("{user}/phone"));
        let nick = user.split('@').next().unwrap();
        let answer = self.sets(client, &subscription(&format!("nick='{nick}'"), nodes));
        assert_has(&answer, &["type='result'"]);
        client
    }

    /// Romeo subscribes to messages, and goes offline.
    fn offline_romeo(&mut self) {
        let romeo = self.subscriber(ROMEO, "messages");
        self.world.closes(romeo);
    }

    /// Juliet subscribes another user.
    fn invites(&mut self, user: &str, nick: &str) {
        let request = subscription(&format!("jid='{user}' nick='{nick}'"), "messages");
        assert_has(&self.sets(self.juliet, &request), &["type='result'"]);
    }

    fn destroys(&mut self, client: Client) {
        assert_has(&self.sets(client, &destruction()), &["type='result'"]);
    }

    /// An administrator erases the messages of the room.
    fn erases(&mut self) {
        let request = Stanza::iq(IqType::Set, "e", Some(&el("erase", ns::INSPECTION)));
        let request = request.with_to(jid::Jid::new(HALL).unwrap());
        let answer = self.world.node_asks(request).unwrap();
        assert_eq!(answer.kind, muster_proto::stanza::Kind::Iq(IqType::Result));
    }

    /// A client of Romeo with stream management that is not yet available.
    fn managed_romeo(&mut self) -> Client {
        let romeo = self.world.bind("romeo@montague.lit/phone");
        self.world.enables(romeo, true, None);
        romeo
    }

    fn unsubscribes(&mut self, client: Client, attributes: &str) -> String {
        self.sets(
            client,
            &format!("<unsubscribe xmlns='{}' {attributes}/>", ns::MUCSUB),
        )
    }

    fn sends(&mut self, client: Client, content: &str) -> String {
        self.says(
            client,
            &format!("<message to='{HALL}' type='groupchat'>{content}</message>"),
        )
    }

    /// Juliet writes a message, whose id is its text.
    fn writes(&mut self, text: &str) {
        let message = format!(
            "<message to='{HALL}' type='groupchat' id='{text}'><body>{text}</body></message>"
        );
        assert_has(&self.says(self.juliet, &message), &["type='groupchat'"]);
    }

    /// A client that has become available, and has not read anything yet.
    fn logs_in(&mut self, user: &str) -> Client {
        let client = self.world.bind(&format!("{user}/phone"));
        self.world.says(client, "<presence/>");
        client
    }

    /// The texts that a user gets in one short session.
    fn fetches(&mut self, user: &str) -> Vec<String> {
        let client = self.logs_in(user);
        let texts = self.texts(client);
        self.world.closes(client);
        texts
    }
}
