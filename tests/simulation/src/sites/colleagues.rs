//! Clients that send only presence. They change their status, enter and leave rooms, log
//! out, and subscribe to each other. After the faults they do nothing, and the server must
//! correct their views.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use muster_proto::BareJid;
use muster_proto::groups::{self, Group, GroupId};
use tokio::time::{Instant, sleep};

use super::{DOMAIN, MANTUA, PADUA, SiteId, User, VERONA, World, account, room};
use crate::client::configuration;
use crate::oracle::{Oracle, Phase};
use crate::parser::Element;
use crate::rng::Rng;

/// The home of each account `p0`, `p1` and so on.
pub const HOMES: [SiteId; 6] = [VERONA, MANTUA, PADUA, VERONA, MANTUA, PADUA];
/// The pairs that subscribe to each other before the faults.
const FRIENDS: [(usize, usize); 4] = [(0, 1), (1, 2), (2, 3), (0, 3)];
/// The pair that subscribes to each other during the faults.
const NEW_FRIENDS: (usize, usize) = (0, 4);
/// The members of a shared group.
const GROUP: [usize; 3] = [3, 4, 5];
/// A room that exists before the faults.
pub const LOBBY: &str = "lobby";
/// A room that all colleagues try to create at the same moment.
pub const CONTESTED_ROOM: &str = "contested";

/// If the answer to a ping takes longer, the client assumes that its connection is dead.
const PING_TIME_MAX: Duration = Duration::from_secs(5);

/// The state of a connected colleague, and everything that the server has told it.
#[derive(Default)]
struct View {
    status: String,
    /// The status of each available contact.
    contacts: BTreeMap<String, String>,
    occupants: BTreeMap<String, BTreeSet<String>>,
}

/// All colleagues. A handle.
#[derive(Clone)]
pub struct Colleagues {
    world: World,
    oracle: Rc<Oracle>,
    views: Rc<RefCell<BTreeMap<String, View>>>,
    /// The moment of the contested creation and of the new subscription.
    contest: Instant,
    has_new_friends: bool,
}

fn nick(number: usize) -> String {
    format!("p{number}")
}

/// Creates the accounts, their subscriptions, their group and the lobby.
pub async fn prepare(world: &World, rng: &mut Rng) {
    let mut users = vec![];
    for (number, home) in HOMES.into_iter().enumerate() {
        users.push(world.user(home, &nick(number)).await);
    }
    for (one, other) in FRIENDS {
        users[one].befriend(&users[other]).await;
    }
    rng.pick(&users).enter(&room(LOBBY), "founder").await;
    let stored = world.on_site(VERONA, async |system| {
        let id = GroupId::new(DOMAIN, "office");
        let members = GROUP.map(|number| {
            BareJid::new(&account(&nick(number)))
                .expect("an address")
                .into()
        });
        groups::put(&system.accounts(), &id, &Group::named("Office"))
            .await
            .expect("the group is stored");
        groups::change_members(&system.accounts(), &id, &members, &[])
            .await
            .expect("its members are stored");
    });
    stored.await;
}

impl Colleagues {
    /// Starts all clients.
    pub fn start(
        world: &World,
        oracle: &Rc<Oracle>,
        contest: Instant,
        has_new_friends: bool,
    ) -> Self {
        let all = Self {
            world: world.clone(),
            oracle: oracle.clone(),
            views: Rc::default(),
            contest,
            has_new_friends,
        };
        for number in 0..HOMES.len() {
            tokio::task::spawn_local(all.clone().run(number, world.rng()));
        }
        all
    }

    async fn run(self, number: usize, mut rng: Rng) {
        loop {
            let place = self.world.site(HOMES[number]).nodes.choose(&mut rng);
            let mut has_logged_out = false;
            if let Ok(user) = self
                .world
                .connect(HOMES[number], place, &nick(number), "r")
                .await
            {
                self.views
                    .borrow_mut()
                    .insert(nick(number), View::default());
                has_logged_out = self.talk(number, &user, &mut rng).await;
                self.views.borrow_mut().remove(&nick(number));
            }
            sleep(rng.millis(200, if has_logged_out { 8_000 } else { 1_000 })).await;
            if has_logged_out && self.oracle.phase() != Phase::Talk {
                return;
            }
        }
    }

    /// Returns true when the client logs out, and false when it loses its connection.
    async fn talk(&self, number: usize, user: &User, rng: &mut Rng) -> bool {
        let mut pinged: Option<Instant> = None;
        let mut next = Instant::now();
        let mut has_contested = false;
        let mut is_in_lobby = false;
        self.set_status(number, user, rng);
        while user.end().is_none() && pinged.is_none_or(|at| at.elapsed() < PING_TIME_MAX) {
            let wakes = if has_contested {
                next
            } else {
                next.min(self.contest)
            };
            if let Some(element) = user
                .within(wakes.saturating_duration_since(Instant::now()), &[])
                .await
            {
                pinged = None;
                self.receive(number, user, &element);
            } else if !has_contested && Instant::now() >= self.contest {
                has_contested = true;
                set_occupancy(user, CONTESTED_ROOM, number, true);
                for (_, other) in self.new_friends().filter(|(one, _)| *one == number) {
                    user.send(&format!(
                        "<presence to='{}' type='subscribe'/>",
                        account(&nick(other))
                    ));
                }
            } else {
                next = Instant::now() + rng.millis(1_000, 6_000);
                pinged.get_or_insert_with(Instant::now);
                user.send(&format!(
                    "<iq type='get' id='p' to='{DOMAIN}'><ping xmlns='urn:xmpp:ping'/></iq>"
                ));
                match rng.below(7) {
                    _ if self.oracle.phase() != Phase::Talk => {}
                    0 => return true,
                    1..4 => self.set_status(number, user, rng),
                    _ => {
                        is_in_lobby = !is_in_lobby;
                        set_occupancy(user, LOBBY, number, is_in_lobby);
                        // A lost room does not confirm a departure.
                        if !is_in_lobby {
                            self.views
                                .borrow_mut()
                                .entry(nick(number))
                                .or_default()
                                .occupants
                                .remove(LOBBY);
                        }
                    }
                }
            }
        }
        false
    }

    fn new_friends(&self) -> impl Iterator<Item = (usize, usize)> {
        let (one, other) = NEW_FRIENDS;
        [(one, other), (other, one)]
            .into_iter()
            .filter(|_| self.has_new_friends)
    }

    fn set_status(&self, number: usize, user: &User, rng: &mut Rng) {
        let status = rng.below(1_000_000).to_string();
        user.send(&format!("<presence><status>{status}</status></presence>"));
        self.views
            .borrow_mut()
            .entry(nick(number))
            .or_default()
            .status = status;
    }

    fn receive(&self, number: usize, user: &User, element: &Element) {
        let Some(from) = element.attr("from").filter(|_| element.name == "presence") else {
            return;
        };
        let (bare, resource) = from.split_once('/').unwrap_or((from, ""));
        let name = bare.split('@').next().unwrap_or_default().to_owned();
        let me = nick(number);
        let mut views = self.views.borrow_mut();
        let view = views.entry(me.clone()).or_default();
        match (bare == room(&name), element.attr("type")) {
            (false, Some("subscribe")) => {
                user.send(&format!("<presence to='{bare}' type='subscribed'/>"))
            }
            (false, None) if name != me => {
                let status = element
                    .xml
                    .split_once("<status>")
                    .and_then(|(_, rest)| rest.split('<').next());
                view.contacts
                    .insert(name, status.unwrap_or_default().to_owned());
            }
            (false, Some("unavailable")) => drop(view.contacts.remove(&name)),
            (true, None) => {
                view.occupants
                    .entry(name)
                    .or_default()
                    .insert(resource.to_owned());
                if element.has("code='201'") {
                    user.send(&format!(
                        "<iq type='set' id='c' to='{bare}'>{}</iq>",
                        configuration(true)
                    ));
                }
            }
            (true, Some("unavailable")) if resource == me => drop(view.occupants.remove(&name)),
            (true, Some("unavailable")) => {
                view.occupants.entry(name).or_default().remove(resource);
            }
            _ => {}
        }
    }

    fn are_contacts(&self, one: usize, other: usize) -> bool {
        let mut pairs = FRIENDS.into_iter().chain(self.new_friends());
        pairs.any(|pair| pair == (one, other) || pair == (other, one))
            || one != other && GROUP.contains(&one) && GROUP.contains(&other)
    }

    /// The contacts and occupants that a client sees differently from the truth.
    pub fn wrong_views(&self) -> Vec<String> {
        let views = self.views.borrow();
        let mut found = vec![];
        let online =
            || (0..HOMES.len()).filter_map(|number| Some((number, views.get(&nick(number))?)));
        for (number, view) in online() {
            let contacts = online().filter(|(other, _)| self.are_contacts(number, *other));
            let truth: BTreeMap<_, _> = contacts
                .map(|(other, view)| (nick(other), view.status.clone()))
                .collect();
            if view.contacts != truth {
                found.push(format!(
                    "p{number} sees the contacts {:?}, not {truth:?}",
                    view.contacts
                ));
            }
        }
        for room in [LOBBY, CONTESTED_ROOM] {
            let lists = views
                .iter()
                .filter_map(|(nick, view)| Some((nick, view.occupants.get(room)?)));
            let lists: Vec<_> = lists.filter(|(nick, list)| list.contains(*nick)).collect();
            let truth: BTreeSet<String> = lists.iter().map(|(nick, _)| (*nick).clone()).collect();
            for (nick, list) in lists.iter().filter(|(_, list)| **list != truth) {
                found.push(format!("{nick} sees {list:?} in {room}, not {truth:?}"));
            }
        }
        found
    }
}

fn set_occupancy(user: &User, name: &str, number: usize, enters: bool) {
    let to = format!("{}/p{number}", room(name));
    user.send(&if enters {
        format!("<presence to='{to}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    } else {
        format!("<presence to='{to}' type='unavailable'/>")
    });
}
