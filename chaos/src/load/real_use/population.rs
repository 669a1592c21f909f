//! The people of the load: their devices, their contacts and their rooms.

use anyhow::ensure;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::client::{Account, Accounts, ClientId};

const CONTACTS: usize = 50;
/// The rooms of each person.
pub(super) const ROOMS: usize = 5;
/// The people in each room.
const MEMBERS: usize = 20;

/// People with a phone and a desktop each. Person p has the account p, the phone 2p and the desktop 2p + 1.
#[derive(Clone, Debug)]
pub struct Population {
    pub(super) accounts: Accounts,
    /// The address of the service for rooms.
    conference: String,
    /// The members of each room. The first one is its owner.
    pub(super) rooms: Vec<Vec<usize>>,
    pub(super) people: usize,
}

impl Population {
    /// People with 50 contacts and five rooms of 20. Fewer people have as many contacts and members as is possible.
    ///
    /// # Errors
    /// The number is below four, or the people do not fill their rooms.
    pub fn new(accounts: Accounts, conference: String, people: usize) -> anyhow::Result<Self> {
        let fills_rooms = (4..MEMBERS).contains(&people) || people > 0 && people.is_multiple_of(MEMBERS);
        ensure!(
            fills_rooms,
            "the number of people must be at least 4, and from {MEMBERS} on a multiple of {MEMBERS}"
        );
        let (mut order, mut rng): (Vec<_>, _) = ((0..people).collect(), StdRng::seed_from_u64(1));
        let mut rooms = Vec::new();
        for _ in 0..ROOMS {
            order.shuffle(&mut rng);
            rooms.extend(order.chunks(MEMBERS).map(<[usize]>::to_vec));
        }
        Ok(Self { accounts, conference, rooms, people })
    }

    /// The number of people, and so of accounts.
    #[must_use]
    pub fn people(&self) -> usize {
        self.people
    }

    /// The contacts of a person: the neighbours in a ring of all people, in turn a later and an earlier one.
    pub(super) fn contacts(&self, person: usize) -> Vec<usize> {
        let both_sides =
            |distance| [(person + distance) % self.people, (person + self.people - distance) % self.people];
        (1..=CONTACTS.min(self.people - 1) / 2).flat_map(both_sides).collect()
    }

    /// The numbers of a person's rooms.
    pub(super) fn rooms_of(&self, person: usize) -> Vec<usize> {
        (0..self.rooms.len()).filter(|room| self.rooms[*room].contains(&person)).collect()
    }

    /// The address of a room.
    pub(super) fn room(&self, room: usize) -> String {
        format!("room{room}@{}", self.conference)
    }

    /// The account and the resource of a device.
    pub(super) fn account(&self, device: ClientId) -> Account {
        Account { resource: application(device).into(), ..self.accounts.account(device / 2) }
    }
}

pub(super) fn phone(person: usize) -> ClientId {
    2 * person
}

pub(super) fn desktop(person: usize) -> ClientId {
    2 * person + 1
}

pub(super) fn is_phone(device: ClientId) -> bool {
    device.is_multiple_of(2)
}

/// The name of a device's program, which is also its resource.
pub(super) fn application(device: ClientId) -> &'static str {
    if is_phone(device) { "phone" } else { "desktop" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contacts_are_mutual_and_every_person_has_five_full_rooms() {
        for (people, contacts, members) in [(4, 2, 4), (20, 18, 20), (200, 50, 20)] {
            let population = Population::new(Accounts::default(), String::new(), people).unwrap();
            assert!(population.rooms.iter().all(|room| room.len() == members));
            for person in 0..people {
                let known: std::collections::BTreeSet<_> = population.contacts(person).into_iter().collect();
                assert_eq!((known.len(), population.rooms_of(person).len()), (contacts, ROOMS));
                assert!(
                    known
                        .iter()
                        .all(|other| *other != person && population.contacts(*other).contains(&person))
                );
            }
        }
        assert!(
            [0, 3, 30]
                .iter()
                .all(|people| Population::new(Accounts::default(), String::new(), *people).is_err())
        );
    }
}
