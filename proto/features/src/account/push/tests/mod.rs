//! Tests of push notifications, and their common steps.

mod app_server;
mod details;
mod devices;
mod direct;
mod encrypted;
mod rule;

use muster_proto::ns;
use muster_proto::session::SmEvent;
use muster_proto::stanza::Stanza;

use crate::testing::{Client, World};

const JULIET: &str = "juliet@capulet.lit";
const PHONE: &str = "juliet@capulet.lit/phone";
/// The app server. It is a user of a hosted domain, so that the server has a route to it.
const APP: &str = "app@montague.lit/server";
const CHAT: &str =
    "<message to='juliet@capulet.lit' type='chat' id='m'><body>Hist!</body></message>";
const CALL: &str = "<message to='juliet@capulet.lit' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='c'/>\
                    <request xmlns='urn:xmpp:receipts'/><store xmlns='urn:xmpp:hints'/></message>";

/// Takes the notifications that have left for unknown domains, and accepts them.
pub(crate) fn accept(world: &mut World) -> Vec<Stanza> {
    let all: Vec<_> = world
        .outside
        .extract_if(.., |stanza| stanza.is_request())
        .collect();
    for notification in all.iter() {
        world.arrives_stanza(notification.result(None));
    }
    all
}

/// Juliet's phone with a registration, its app server, and Romeo.
struct Verona {
    world: World,
    phone: Client,
    /// The id by which the phone resumes, if its stream is managed.
    session: String,
    app: Client,
    romeo: Client,
}

impl Verona {
    fn new(is_managed: bool) -> Self {
        Self::with(crate::testing::new_world(), is_managed).registered()
    }

    /// The phone has no registration yet.
    fn with(mut world: World, is_managed: bool) -> Self {
        let [phone, app, romeo] =
            [PHONE, APP, "romeo@montague.lit/orchard"].map(|jid| world.enter(jid));
        let session = is_managed
            .then(|| world.enables(phone, true, None).0)
            .flatten()
            .unwrap_or_default();
        Self {
            world,
            phone,
            session,
            app,
            romeo,
        }
    }

    fn registered(mut self) -> Self {
        assert!(self.enables(self.phone, "phone").contains("type='result'"));
        self
    }

    /// Registers a node, and returns the answer.
    fn enables(&mut self, client: Client, node: &str) -> String {
        let options = "<x xmlns='jabber:x:data' type='submit'><field var='secret'><value>s3cret</value></field></x>";
        let enable = format!(
            "<enable xmlns='{}' jid='{APP}' node='{node}'>{options}</enable>",
            ns::PUSH
        );
        self.world.hears(client);
        self.world
            .says(client, &format!("<iq id='e' type='set'>{enable}</iq>"));
        self.world.hears_xml(client).concat()
    }

    fn sends(&mut self, xml: &str) {
        self.world.says(self.romeo, xml);
    }

    fn becomes_inactive(&mut self) {
        self.world
            .handle_sm_event(self.phone, SmEvent::Active(false));
    }

    /// The phone acknowledges all stanzas, and answers all requests.
    fn confirms(&mut self) {
        for request in self
            .world
            .hears(self.phone)
            .iter()
            .filter(|stanza| stanza.is_request())
        {
            self.world.says_stanza(self.phone, request.result(None));
        }
        if let Some(counted) = self.world.counted(self.phone) {
            self.world.acks(self.phone, counted.received);
        }
    }

    /// Accepts the new notifications, and returns them as text.
    fn pushed(&mut self) -> Vec<String> {
        let all = self.world.hears(self.app);
        for notification in all.iter() {
            self.world.says_stanza(self.app, notification.result(None));
        }
        all.iter()
            .map(|notification| String::from_utf8(notification.to_xml()).unwrap())
            .collect()
    }

    /// The number of notifications until this number of seconds has passed.
    fn pushes_within(&mut self, seconds: u64) -> usize {
        let mut count = self.pushed().len();
        for _ in 0..seconds {
            self.world.wait(1);
            count += self.pushed().len();
        }
        count
    }
}
