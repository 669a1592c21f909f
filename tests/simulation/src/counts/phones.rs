//! The users of [`muster_testbed::phones`] as simulated clients.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use muster_actors::storage::Batch;
use muster_testbed::client::{Accounts, ClientId};
use muster_testbed::phones::population::{Contacts, Population, ROOMS, desktop, phone};
use muster_testbed::phones::stanzas::{self, Action, Script};
use tokio::time::sleep;

use crate::client::connection::DOMAIN;
use crate::fault::FaultTargets;
use crate::parser::Element;
use crate::runner;
use crate::sites::User;

/// The devices that log in at the same time.
const CONCURRENCY: usize = 4;
/// The time in which the stanzas of the last login reach the phones.
const DELIVERY_TIME: Duration = Duration::from_millis(83);
/// The messages that a login requests from each archive.
const PAGE_MESSAGES: usize = 20;
const ENABLE: &str = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>";

/// Answers the requests of the server.
fn respond(device: ClientId, element: &Element) -> Option<String> {
    let is_request = element.name == "iq" && matches!(element.attr("type"), Some("get" | "set"));
    is_request.then(|| stanzas::answer(device, &element.xml))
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
                Action::Request {
                    kind,
                    to,
                    payload,
                    expected,
                } => {
                    let to = if to.is_empty() {
                        to
                    } else {
                        format!(" to='{to}'")
                    };
                    client.send(&format!(
                        "<iq type='{kind}' id='step-{number}'{to}>{payload}</iq>"
                    ));
                    answers.push(("<iq", format!("id='step-{number}'"), expected));
                }
            }
        }
        for (mark, key, expected) in answers {
            let answer = client.expect_all(&[mark, &key]).await;
            let is_complete =
                expected.is_none_or(|(text, count)| answer.xml.matches(text).count() == count);
            assert!(
                is_complete && answer.attr("type") != Some("error"),
                "{}",
                answer.xml
            );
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
    /// Creates the accounts of `users` users from the number `first` on, with their contacts, keys
    /// and rooms. No client stays connected.
    pub(super) async fn prepare(
        scene: FaultTargets,
        first: usize,
        users: usize,
        contacts: Contacts,
    ) -> Self {
        let accounts = Accounts {
            domain: DOMAIN.into(),
            first,
            ..Accounts::default()
        };
        let population = Population::new(accounts, format!("conference.{DOMAIN}"), users, contacts)
            .expect("the users fill their rooms");
        let name = |person: usize| population.account(phone(person)).name;
        for person in 0..population.persons() {
            let mut writes = vec![runner::account(&population.address(person))];
            let earlier = population
                .contacts(person)
                .into_iter()
                .filter(|other| *other < person);
            writes.extend(
                earlier.flat_map(|other| super::users::contacts(&name(person), &name(other))),
            );
            scene.store.put(Batch::unfenced(writes)).await;
        }
        let clients = (0..2 * users).map(|_| OnceCell::new()).collect();
        let devices = Self {
            scene,
            population,
            clients,
            logins: Cell::new(0),
        };
        for device in (0..devices.population.persons()).map(phone) {
            play(
                &devices.connect(device).await,
                stanzas::first_use(&devices.population, device),
            )
            .await;
        }
        devices
    }

    pub(super) async fn connect(&self, device: ClientId) -> User {
        // Each node gets both kinds of devices.
        let account = self.population.account(device);
        let node = device.div_ceil(2) % self.scene.nodes.count();
        let client =
            User::connect_with(&self.scene, node, &account.name, &account.resource, ENABLE).await;
        let client = client.expect("the client logs in");
        client.set_responder(move |element| respond(device, element));
        client
    }

    fn client(&self, device: ClientId) -> &User {
        self.clients[device]
            .get()
            .expect("the device has logged in")
    }

    /// All phones log in, and then all desktops. Each device must get the nickname of each
    /// contact, and the presence of those who are online.
    pub(super) async fn log_in(self: &Rc<Self>) {
        for task in
            [(); CONCURRENCY].map(|()| tokio::task::spawn_local(self.clone().log_in_remaining()))
        {
            task.await.expect("the logins succeed");
        }
        self.wake_phones().await;
        for device in 0..2 * self.population.users {
            for contact in self.population.contacts(device / 2) {
                let from = format!("from='{}", self.population.address(contact));
                if contact < self.population.users {
                    self.client(device).expect_all(&[&from, "<presence"]).await;
                }
                self.client(device).expect_all(&[&from, "<nick"]).await;
            }
            self.client(device).take();
        }
    }

    async fn log_in_remaining(self: Rc<Self>) {
        while self.logins.get() < 2 * self.population.users {
            let number = self.logins.replace(self.logins.get() + 1);
            let device = if number < self.population.users {
                phone(number)
            } else {
                desktop(number - self.population.users)
            };
            let client = self.connect(device).await;
            play(
                self.clients[device].get_or_init(|| client),
                stanzas::login(&self.population, device),
            )
            .await;
        }
    }

    /// Fills a page of each room's archive, and of the archives of the first `users` users.
    pub(super) async fn fill_archives(&self, users: usize) {
        let population = &self.population;
        for number in 0..PAGE_MESSAGES {
            let sender = self.client(desktop(users + number % (population.users - users)));
            for room in 0..population.rooms.len() {
                sender.send(&stanzas::groupchat(&population.room(room), number));
            }
            for user in 0..users {
                sender.send(&stanzas::chat(&population.address(user), number));
            }
            sleep(DELIVERY_TIME).await;
        }
    }

    /// The desktop of a user ends its session, and logs in again. It must get the keys and the
    /// avatar of each contact. Returns the new client.
    pub(super) async fn log_in_again(&self, user: usize) -> User {
        let device = desktop(user);
        self.client(device).send("</stream:stream>");
        sleep(DELIVERY_TIME).await;

        let client = self.connect(device).await;
        play(&client, stanzas::login(&self.population, device)).await;
        for contact in self.population.contacts(user) {
            let from = format!("from='{}", self.population.address(contact));
            for item in ["<list", "<metadata"] {
                client.expect_all(&[&from, item]).await;
            }
        }

        let results = client
            .take()
            .into_iter()
            .filter(|element| element.xml.contains("<forwarded"))
            .count();
        assert_eq!(
            results,
            (ROOMS + 1) * PAGE_MESSAGES,
            "the login has read a full page of each archive"
        );
        client
    }

    /// The phones get the stanzas that were held back for them.
    async fn wake_phones(&self) {
        sleep(DELIVERY_TIME).await;
        for device in (0..self.population.users).map(phone) {
            play(self.client(device), stanzas::wake(&self.population, device)).await;
        }
    }
}
