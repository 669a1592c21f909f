//! The traffic between ten nodes for the users of [`muster_testbed::phones`].
//!
//! Operations overlap here, as they do in a real cluster. So a figure is the mean of a whole phase, less the traffic of idle nodes.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use muster_actors::storage::Batch;
use muster_testbed::client::{Accounts, ClientId};
use muster_testbed::phones::population::{Population, desktop, is_phone, phone};
use muster_testbed::phones::stanzas::{self, Action, Part, Script};
use tokio::time::{Instant, sleep};

use super::meter::{Meter, WINDOW, subtract};
use super::{Counts, Instruments, SETTLE, on_cluster, users};
use crate::client::connection::DOMAIN;
use crate::environment::take_received;
use crate::fault::FaultTargets;
use crate::parser::Element;
use crate::rng::Rng;
use crate::runner;
use crate::sites::User;

const NODES: usize = 10;
pub(super) const USERS: usize = 200;
/// The devices that log in at the same time.
const CONCURRENCY: usize = 4;
const CHATS: usize = 300;
const CHAT_INTERVAL: Duration = Duration::from_millis(33);
/// The number of room messages, and of presence changes.
const BROADCASTS: usize = 100;
const BROADCAST_INTERVAL: Duration = Duration::from_millis(83);
const ENABLE: &str = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>";
const ACK_REQUEST: &str = "<r xmlns='urn:xmpp:sm:3'/>";

/// The mean traffic of one operation.
pub struct Traffic {
    /// `login`, `chat message`, `room message` or `presence`.
    pub operation: &'static str,
    /// `frames` and `link bytes`, rounded up.
    pub counts: Counts,
    /// Each kind of frame, with its number and the bytes of its payloads.
    pub kinds: Vec<(&'static str, f64, f64)>,
}

/// Runs all phases.
///
/// # Panics
/// A node panics, a request is refused, or an operation does not reach its receivers.
pub fn measure(seed: u64) -> Vec<Traffic> {
    on_cluster(seed, NODES, Instruments { allocations: || 0, callgrind: None }, measure_phases)
}

async fn measure_phases(scene: FaultTargets, meter: Meter) -> Vec<Traffic> {
    let devices = Rc::new(Devices::prepare(scene, 0).await);
    sleep(SETTLE).await;
    let idle = meter.median("idle", 1, async |_| ()).await;
    vec![
        phase(&meter, &idle, "login", 2 * USERS, devices.log_in()).await,
        phase(&meter, &idle, "chat message", CHATS, devices.chat(Rng::new(1))).await,
        phase(&meter, &idle, "room message", BROADCASTS, devices.say(Rng::new(2))).await,
        phase(&meter, &idle, "presence", BROADCASTS, devices.change_status()).await,
    ]
}

/// Measures `units` operations with their delayed work. `idle` has the counts of one idle window.
async fn phase(
    meter: &Meter,
    idle: &Counts,
    operation: &'static str,
    units: usize,
    work: impl Future<Output = ()>,
) -> Traffic {
    let (before, since) = (meter.totals(), Instant::now());
    take_received();
    work.await;
    sleep(WINDOW).await;
    let (all, windows) = (subtract(&meter.totals(), &before), since.elapsed().div_duration_f64(WINDOW));
    let units = units as f64;
    let mean = |name: &str| ((all[name] as f64 - idle[name] as f64 * windows) / units).ceil() as u64;
    let kinds = take_received().into_iter();
    Traffic {
        operation,
        counts: ["frames", "link bytes"].map(|name| (name.to_owned(), mean(name))).into(),
        kinds: kinds.map(|(kind, sum)| (kind, sum.0 as f64 / units, sum.1 as f64 / units)).collect(),
    }
}

/// Answers requests. A phone also answers a chat message, with a receipt and a marker.
fn respond(device: ClientId, element: &Element) -> Option<String> {
    if element.name == "iq" && matches!(element.attr("type"), Some("get" | "set")) {
        return Some(stanzas::answer(device, &element.xml));
    }
    if !is_phone(device) || !element.has("<request") || element.has("<forwarded") {
        return None;
    }
    let (_, number) = Part::find(&element.xml)?;
    Some(stanzas::confirmations(element.attr("from")?, number).map(|xml| xml + ACK_REQUEST).concat())
}

/// Runs a script, and checks its answers.
pub(super) async fn play(client: &User, script: Script) {
    for step in script {
        let mut answers = vec![];
        for (number, action) in step.into_iter().enumerate() {
            match action {
                Action::Stanza(xml) => client.send(&xml),
                Action::Nonza(xml) => client.send(xml),
                Action::Join { room, presence } => {
                    client.send(&presence);
                    answers.push(("code='110'", format!("from='{room}/"), None));
                }
                Action::Request { kind, to, payload, expected } => {
                    let to = if to.is_empty() { to } else { format!(" to='{to}'") };
                    client.send(&format!("<iq type='{kind}' id='step-{number}'{to}>{payload}</iq>"));
                    answers.push(("<iq", format!("id='step-{number}'"), expected));
                }
            }
        }
        for (mark, key, expected) in answers {
            let answer = client.expect_all(&[mark, &key]).await;
            let is_complete = expected.is_none_or(|(text, count)| answer.xml.matches(text).count() == count);
            assert!(is_complete && answer.attr("type") != Some("error"), "{}", answer.xml);
        }
    }
}

/// The clients of all users.
pub(super) struct Devices {
    scene: FaultTargets,
    pub(super) population: Population,
    clients: Vec<OnceCell<User>>,
    /// The logins that have begun.
    logins: Cell<usize>,
}

impl Devices {
    /// Creates the accounts from the number `first` on, with their contacts, keys and rooms. No client stays connected.
    pub(super) async fn prepare(scene: FaultTargets, first: usize) -> Self {
        let accounts = Accounts { domain: DOMAIN.into(), first, ..Accounts::default() };
        let population = Population::new(accounts, format!("conference.{DOMAIN}"), USERS)
            .expect("the users fill their rooms");
        let name = |user: usize| population.accounts.account(user).name;
        for user in 0..USERS {
            let mut writes = vec![runner::account(&population.accounts.bare(user))];
            let earlier = population.contacts(user).into_iter().filter(|other| *other < user);
            writes.extend(earlier.flat_map(|other| users::contacts(&name(user), &name(other))));
            scene.store.put(Batch::unfenced(writes)).await;
        }
        let clients = (0..2 * USERS).map(|_| OnceCell::new()).collect();
        let devices = Self { scene, population, clients, logins: Cell::new(0) };
        for device in (0..USERS).map(phone) {
            play(&devices.connect(device).await, stanzas::first_use(&devices.population, device)).await;
        }
        devices
    }

    pub(super) async fn connect(&self, device: ClientId) -> User {
        // Each node gets both kinds of devices.
        let (account, node) =
            (self.population.account(device), device.div_ceil(2) % self.scene.nodes.count());
        let client = User::connect_with(&self.scene, node, &account.name, &account.resource, ENABLE).await;
        let client = client.expect("the client logs in");
        client.set_responder(move |element| respond(device, element));
        client
    }

    fn client(&self, device: ClientId) -> &User {
        self.clients[device].get().expect("the device has logged in")
    }

    /// All phones log in, and then all desktops. Each device must get the presence and the nickname of each contact.
    pub(super) async fn log_in(self: &Rc<Self>) {
        for task in [(); CONCURRENCY].map(|()| tokio::task::spawn_local(self.clone().log_in_remaining())) {
            task.await.expect("the logins succeed");
        }
        self.wake_phones().await;
        for device in 0..2 * USERS {
            for contact in self.population.contacts(device / 2) {
                let from = format!("from='{}", self.population.accounts.bare(contact));
                self.client(device).expect_all(&[&from, "<presence"]).await;
                self.client(device).expect_all(&[&from, "<nick"]).await;
            }
            self.client(device).take();
        }
    }

    async fn log_in_remaining(self: Rc<Self>) {
        while self.logins.get() < 2 * USERS {
            let number = self.logins.replace(self.logins.get() + 1);
            let device = if number < USERS { phone(number) } else { desktop(number - USERS) };
            let client = self.connect(device).await;
            play(self.clients[device].get_or_init(|| client), stanzas::login(&self.population, device)).await;
        }
    }

    /// The stanzas that were held back for phones belong to the phase that caused them.
    async fn wake_phones(&self) {
        sleep(BROADCAST_INTERVAL).await;
        for device in (0..USERS).map(phone) {
            play(self.client(device), stanzas::wake(&self.population, device)).await;
        }
    }

    /// Each device must receive its text.
    async fn check(&self, expected: Vec<(ClientId, String)>) {
        for (device, text) in expected {
            self.client(device).expect(&text).await;
        }
    }

    async fn chat(&self, mut rng: Rng) {
        let mut expected = vec![];
        for number in 0..CHATS {
            let sender = rng.below(USERS);
            let contacts = self.population.contacts(sender);
            let receiver = contacts[rng.below(contacts.len())];
            let to = self.population.accounts.bare(receiver);
            let (typing, message) = (stanzas::typing(&to, number), stanzas::chat(&to, number));
            self.client(desktop(sender)).send(&format!("{typing}{message}{ACK_REQUEST}"));
            expected.push((desktop(receiver), format!("Number {number}:")));
            expected.push((desktop(sender), format!("'{}'", Part::Marker.id(number))));
            sleep(CHAT_INTERVAL).await;
        }
        self.check(expected).await;
    }

    async fn say(&self, mut rng: Rng) {
        let mut expected = vec![];
        for number in CHATS..CHATS + BROADCASTS {
            let room = rng.below(self.population.rooms.len());
            let members = &self.population.rooms[room];
            let message = stanzas::groupchat(&self.population.room(room), number) + ACK_REQUEST;
            self.client(desktop(members[rng.below(members.len())])).send(&message);
            expected.extend(members.iter().map(|member| (desktop(*member), format!("Number {number}:"))));
            sleep(BROADCAST_INTERVAL).await;
        }
        self.check(expected).await;
    }

    async fn change_status(&self) {
        let mut expected = vec![];
        for number in 0..BROADCASTS {
            // The step has no common divisor with the number of users, so no status replaces another.
            let user = number * 77 % USERS;
            self.client(desktop(user)).send(&stanzas::status(desktop(user), number));
            let devices = self.population.contacts(user).into_iter().flat_map(|it| [phone(it), desktop(it)]);
            expected.extend(devices.map(|device| (device, format!("<status>{number}<"))));
            sleep(BROADCAST_INTERVAL).await;
        }
        self.wake_phones().await;
        self.check(expected).await;
    }
}
