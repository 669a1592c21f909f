//! The users of the measurement and their operations. Each operation checks that it has
//! reached its receivers.

use std::cell::RefCell;

use muster_actors::storage::Batch;
use muster_proto::session::Item;
use muster_proto::session::roster::ROSTER;
use muster_proto::store::Write;

use crate::fault::FaultTargets;
use crate::runner;
use crate::sites::{User, account, room};

/// The number of online users. All are contacts of each other and occupants of one room.
const USERS: usize = 10;
/// The text of messages.
const BODY: &str = "<body>Shall we meet at the station at eight?</body>";

/// The clients of all users. They use stream management and carbons. Each user has a desktop and
/// an inactive phone.
pub(super) struct Users {
    scene: FaultTargets,
    desktops: Vec<User>,
    phones: Vec<User>,
    /// The clients of the measured logins stay connected.
    visitors: RefCell<Vec<User>>,
}

fn resident(number: usize) -> String {
    format!("u{number}")
}

fn visitor(number: usize) -> String {
    format!("v{number}")
}

/// The writes that make two accounts contacts of each other.
pub(super) fn contacts(one: &str, other: &str) -> [Write; 2] {
    let item = serde_json::to_vec(&Item {
        to: true,
        from: true,
        ..Item::default()
    })
    .expect("plain data");
    [(one, other), (other, one)].map(|(owner, contact)| {
        Write::SetField(ROSTER.key(account(owner)), account(contact), item.clone())
    })
}

/// Logs in, enables carbons, reads the roster and becomes available.
async fn log_in(scene: &FaultTargets, node: usize, name: &str, resource: &str) -> User {
    let node = node % scene.nodes.count();
    let user = User::connect(scene, node, name, resource)
        .await
        .expect("the client logs in");
    user.ask("set", "", "<enable xmlns='urn:xmpp:carbons:2'/>")
        .await;
    user.ask("get", "", "<query xmlns='jabber:iq:roster'/>")
        .await;
    user.send("<presence/>");
    user.expect_all(&["<presence", &format!("from='{}'", user.address)])
        .await;
    user
}

impl Users {
    /// Creates the accounts and connects their clients. `visitors` further accounts stay
    /// offline until [`Users::log_in`]. They are contacts of all users except the first, whose
    /// presence is measured.
    pub(super) async fn start(scene: &FaultTargets, visitors: usize) -> Self {
        let names: Vec<_> = (0..USERS)
            .map(resident)
            .chain((0..visitors).map(visitor))
            .collect();
        let mut writes: Vec<_> = names
            .iter()
            .map(|name| runner::account(&account(name)))
            .collect();
        for (number, name) in names.iter().enumerate() {
            let others = if number < USERS {
                &names[..number]
            } else {
                &names[1..USERS]
            };
            writes.extend(others.iter().flat_map(|other| contacts(name, other)));
        }
        scene.store.put(Batch::unfenced(writes)).await;
        let mut desktops = vec![];
        let mut phones = vec![];
        for (number, name) in names[..USERS].iter().enumerate() {
            desktops.push(log_in(scene, number, name, "desktop").await);
            phones.push(log_in(scene, number + 1, name, "phone").await);
            for client in [&desktops[number], &phones[number]] {
                client.enter(&room("hall"), name).await;
            }
        }
        for phone in phones.iter() {
            phone.send("<inactive xmlns='urn:xmpp:csi:0'/>");
        }
        Self {
            scene: scene.clone(),
            desktops,
            phones,
            visitors: RefCell::default(),
        }
    }

    /// A chat message to a desktop. It goes into two archives, and both phones get a carbon copy.
    pub(super) async fn chat(&self, number: usize) {
        let id = format!("chat-{number}");
        self.send("chat", &self.desktops[1].address, &id);
        for client in [&self.desktops[1], &self.phones[1], &self.phones[0]] {
            client.expect(&id).await;
        }
    }

    /// A message to the room, which archives it and sends it to all clients.
    pub(super) async fn say(&self, number: usize) {
        let id = format!("room-{number}");
        self.send("groupchat", &room("hall"), &id);
        for client in self.desktops.iter().chain(&self.phones) {
            client.expect(&id).await;
        }
    }

    /// A new status. The desktops get it, and the sessions hold it back for the phones.
    pub(super) async fn change_status(&self, number: usize) {
        let status = format!("<status>status-{number}</status>");
        self.desktops[0].send(&format!("<presence><show>dnd</show>{status}</presence>"));
        for desktop in &self.desktops {
            desktop.expect(&status).await;
        }
    }

    /// The login of an account that is not in memory, until the client has the
    /// presence of its contacts.
    pub(super) async fn log_in(&self, number: usize) {
        let client = log_in(&self.scene, 0, &visitor(number), "desktop").await;
        for contact in self.desktops[1..].iter().chain(&self.phones[1..]) {
            client.expect(&format!("from='{}'", contact.address)).await;
        }
        self.visitors.borrow_mut().push(client);
    }

    /// The first desktop sends a message, and asks for its acknowledgement.
    fn send(&self, kind: &str, to: &str, id: &str) {
        let more = format!(
            "<origin-id xmlns='urn:xmpp:sid:0' id='{id}'/><markable xmlns='urn:xmpp:chat-markers:0'/>"
        );
        let message = format!("<message type='{kind}' to='{to}' id='{id}'>{BODY}{more}</message>");
        self.desktops[0].send(&format!("{message}<r xmlns='urn:xmpp:sm:3'/>"));
    }
}
