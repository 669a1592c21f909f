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

/// Users with a phone and a desktop each. User p has the account p, the phone 2p and
/// the desktop 2p + 1.
#[derive(Clone, Debug)]
pub struct Population {
    /// The accounts of the users.
    pub accounts: Accounts,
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
    pub fn new(accounts: Accounts, conference: String, users: usize) -> anyhow::Result<Self> {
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
            conference,
            rooms,
            users,
            group,
        })
    }

    /// The contacts of a user: the neighbours in a ring of the group, in turn a later
    /// and an earlier one.
    pub fn contacts(&self, user: usize) -> Vec<usize> {
        let first = user - user % self.group;
        let group = self.group;
        let both_sides = |distance: usize| {
            [user + distance, user + group - distance].map(|it| first + it % group)
        };
        (1..=CONTACTS.min(group - 1) / 2)
            .flat_map(both_sides)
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
            self.accounts.first + room / each * self.group + room % each,
            self.conference
        )
    }

    /// The account and the resource of a device.
    pub fn account(&self, device: ClientId) -> Account {
        Account {
            resource: application(device).into(),
            ..self.accounts.account(device / 2)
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
    use super::*;

    #[test]
    fn contacts_are_mutual_and_every_user_has_five_full_rooms() {
        for (users, contacts, members) in [(4, 2, 4), (20, 18, 20), (200, 50, 20), (400, 50, 20)] {
            let population = Population::new(Accounts::default(), String::new(), users).unwrap();
            assert!(population.rooms.iter().all(|room| room.len() == members));
            for user in 0..users {
                let known: std::collections::BTreeSet<_> =
                    population.contacts(user).into_iter().collect();
                assert_eq!(
                    (known.len(), population.rooms_of(user).len()),
                    (contacts, ROOMS)
                );
                assert!(
                    known
                        .iter()
                        .all(|other| *other != user && population.contacts(*other).contains(&user))
                );
            }
        }
        assert!(
            [0, 3, 30].iter().all(|users| Population::new(
                Accounts::default(),
                String::new(),
                *users
            )
            .is_err())
        );
    }
}
