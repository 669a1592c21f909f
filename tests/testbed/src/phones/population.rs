//! The users of the load: their devices, their contacts and their rooms.

use anyhow::ensure;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::client::{Account, Accounts, ClientId};

const CONTACTS: usize = 50;
/// The rooms of each user.
pub const ROOMS: usize = 5;
/// The users in each room.
pub const MEMBERS: usize = 20;
/// A multiple of this number of users is divided into equal groups, which share no
/// contact and no room.
pub const GROUP_USERS: usize = 200;

/// Which contacts of a user are online.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
pub enum Contacts {
    /// Two thirds are offline accounts, which have contacts, keys and avatars of their own.
    MostlyOffline,
    /// All are users with connected devices.
    Online,
}

impl Contacts {
    /// The number of accounts for each user, with the user's own.
    pub fn accounts_per_user(self) -> usize {
        match self {
            Self::MostlyOffline => 3,
            Self::Online => 1,
        }
    }
}

/// Users with a phone and a desktop each, and their offline contacts.
///
/// A *person* is the holder of an account. The users are the first persons, and the offline
/// contacts follow. Person p has the phone 2p and the desktop 2p + 1. The numbers of the accounts
/// have another order: each user's account precedes its share of the offline accounts. So the
/// accounts of a group have consecutive numbers.
#[derive(Clone, Debug)]
pub struct Population {
    /// The accounts of all persons, by their numbers.
    pub accounts: Accounts,
    /// The number of accounts for each user.
    stride: usize,
    /// The address of the service for rooms.
    conference: String,
    /// The members of each room. The first one is its owner.
    pub rooms: Vec<Vec<usize>>,
    /// The number of users.
    pub users: usize,
    /// The number of users in each group.
    group: usize,
}

impl Population {
    /// Users with 50 contacts and five rooms of 20. Fewer users have as many contacts and
    /// members as is possible.
    ///
    /// # Errors
    /// The number is below four, or the users do not fill their rooms.
    pub fn new(
        accounts: Accounts,
        conference: String,
        users: usize,
        contacts: Contacts,
    ) -> anyhow::Result<Self> {
        let fills_rooms =
            (4..MEMBERS).contains(&users) || users > 0 && users.is_multiple_of(MEMBERS);
        ensure!(
            fills_rooms,
            "the number of users must be at least 4, and from {MEMBERS} on a multiple of {MEMBERS}"
        );
        let group = if users.is_multiple_of(GROUP_USERS) {
            GROUP_USERS
        } else {
            users
        };
        let mut order: Vec<_> = (0..group).collect();
        let mut rng = StdRng::seed_from_u64(1);
        let mut rooms: Vec<Vec<usize>> = Vec::new();
        for _ in 0..ROOMS {
            order.shuffle(&mut rng);
            rooms.extend(order.chunks(MEMBERS).map(<[usize]>::to_vec));
        }
        let of_group = |first: usize| {
            rooms
                .iter()
                .map(move |room| room.iter().map(|it| first + it).collect::<Vec<_>>())
        };
        let rooms = (0..users).step_by(group).flat_map(of_group).collect();
        Ok(Self {
            accounts,
            stride: contacts.accounts_per_user(),
            conference,
            rooms,
            users,
            group,
        })
    }

    /// The number of users and offline contacts.
    pub fn persons(&self) -> usize {
        self.stride * self.users
    }

    /// The number of a person's account, counted from the first account.
    fn number(&self, person: usize) -> usize {
        match person.checked_sub(self.users) {
            None => person * self.stride,
            Some(offline) => offline + offline / (self.stride - 1) + 1,
        }
    }

    /// The holder of the account with this number.
    fn person(&self, number: usize) -> usize {
        let user = number / self.stride;
        if number.is_multiple_of(self.stride) {
            user
        } else {
            self.users + number - user - 1
        }
    }

    /// The bare address of a person.
    pub fn address(&self, person: usize) -> String {
        self.accounts.bare(self.number(person))
    }

    /// The largest distance between the accounts of two contacts.
    fn reach(&self) -> usize {
        CONTACTS.min(self.stride * self.group - 1) / 2
    }

    /// The contacts of a person: the neighbours in a ring of the group's accounts, in turn a later
    /// and an earlier one.
    pub fn contacts(&self, person: usize) -> Vec<usize> {
        let ring = self.stride * self.group;
        let own = self.number(person);
        let first = own - own % ring;
        let both_sides = |distance: usize| {
            [own + distance, own + ring - distance].map(|it| self.person(first + it % ring))
        };
        (1..=self.reach()).flat_map(both_sides).collect()
    }

    /// The contacts of a person who are users.
    pub fn online_contacts(&self, person: usize) -> Vec<usize> {
        let mut contacts = self.contacts(person);
        contacts.retain(|contact| *contact < self.users);
        contacts
    }

    /// Users of whom no two share a contact. Each `turn` selects other users.
    pub fn strangers(&self, turn: usize) -> Vec<usize> {
        let distance = 2 * self.reach() / self.stride + 1;
        let in_group = move |first: usize| {
            (0..self.group / distance).map(move |at| first + (turn + at * distance) % self.group)
        };
        (0..self.users)
            .step_by(self.group)
            .flat_map(in_group)
            .collect()
    }

    /// The numbers of a user's rooms.
    pub fn rooms_of(&self, user: usize) -> Vec<usize> {
        (0..self.rooms.len())
            .filter(|room| self.rooms[*room].contains(&user))
            .collect()
    }

    /// The address of a room. The numbers of a group's rooms begin at that of its first account.
    pub fn room(&self, room: usize) -> String {
        let each = ROOMS * self.group.div_ceil(MEMBERS);
        format!(
            "room{}@{}",
            self.accounts.first + room / each * self.stride * self.group + room % each,
            self.conference
        )
    }

    /// The account and the resource of a device.
    pub fn account(&self, device: ClientId) -> Account {
        Account {
            resource: application(device).into(),
            ..self.accounts.account(self.number(device / 2))
        }
    }
}

/// The phone of a user.
pub fn phone(user: usize) -> ClientId {
    2 * user
}

/// The desktop of a user.
pub fn desktop(user: usize) -> ClientId {
    2 * user + 1
}

/// Whether a device is a phone.
pub fn is_phone(device: ClientId) -> bool {
    device.is_multiple_of(2)
}

/// The name of a device's program, which is also its resource.
pub fn application(device: ClientId) -> &'static str {
    if is_phone(device) { "phone" } else { "desktop" }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn population(users: usize, contacts: Contacts) -> anyhow::Result<Population> {
        Population::new(Accounts::default(), String::new(), users, contacts)
    }

    #[test]
    fn contacts_are_mutual_and_every_user_has_five_full_rooms() {
        for (users, kind, contacts, online, members) in [
            (4, Contacts::Online, 2, 2, 4),
            (20, Contacts::Online, 18, 18, 20),
            (400, Contacts::Online, 50, 50, 20),
            (4, Contacts::MostlyOffline, 10, 2, 4),
            (20, Contacts::MostlyOffline, 50, 16, 20),
            (400, Contacts::MostlyOffline, 50, 16, 20),
        ] {
            let population = population(users, kind).unwrap();
            assert!(population.rooms.iter().all(|room| room.len() == members));
            for user in 0..users {
                assert_eq!(population.online_contacts(user).len(), online);
                assert_eq!(population.rooms_of(user).len(), ROOMS);
            }

            for person in 0..population.persons() {
                let known = BTreeSet::from_iter(population.contacts(person));
                let is_mutual = |other: &usize| population.contacts(*other).contains(&person);
                assert_eq!(known.len(), contacts);
                assert!(!known.contains(&person) && known.iter().all(is_mutual));
                assert_eq!(population.person(population.number(person)), person);
                assert!(population.number(person) < population.persons());
            }
        }
        for users in [0, 3, 30] {
            assert!(population(users, Contacts::Online).is_err());
        }
    }

    #[test]
    fn strangers_share_no_contact() {
        for (users, count) in [(4, 1), (20, 1), (100, 5), (400, 22)] {
            let population = population(users, Contacts::MostlyOffline).unwrap();
            for turn in 0..30 {
                let strangers = population.strangers(turn);
                let contacts = strangers.iter().flat_map(|it| population.contacts(*it));
                assert_eq!(strangers.len(), count);
                assert_eq!(
                    BTreeSet::from_iter(contacts.clone()).len(),
                    contacts.count()
                );
            }
        }
    }

    #[test]
    fn a_group_has_the_same_names_in_each_generator() {
        let whole = population(2 * GROUP_USERS, Contacts::MostlyOffline).unwrap();
        let mut second = population(GROUP_USERS, Contacts::MostlyOffline).unwrap();
        second.accounts.first = second.persons();
        assert_eq!(whole.address(GROUP_USERS + 1), second.address(1));
        assert_eq!(whole.room(second.rooms.len() + 1), second.room(1));
    }
}
