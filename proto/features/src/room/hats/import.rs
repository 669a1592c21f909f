//! The hats that a room brings from another server.

use std::collections::BTreeMap;

use jid::BareJid;
use muster_proto::accounts::references;
use muster_proto::hooks::State;
use muster_proto::options::Options;
use muster_proto::store::Write;
use muster_proto::xml::is_char;

use super::{Hat, HatChange, REFERENCE, RoomHats, TEXT_BYTES_MAX};
use crate::account::import::{Entries, EntryError, state_write};

/// The URI of a hat, and a user who has it. Without a user, the entry is the hat itself.
type Key = (String, Option<BareJid>);

impl RoomHats {
    /// Adds a hat with a new URI to the source of a merge. The merge applies the limits of a room.
    ///
    /// # Errors
    /// The reason for the report.
    pub fn add(
        &mut self,
        (uri, title, hue): (&str, &str, Option<&str>),
        users: Vec<BareJid>,
    ) -> Result<(), String> {
        let is_valid =
            |text: &str| (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.chars().all(is_char);
        if !is_valid(uri) || !is_valid(title) {
            return Err(format!(
                "Its URI and its title must each be a text of 1 to {TEXT_BYTES_MAX} bytes."
            ));
        }

        self.hats.push(Hat {
            uri: uri.to_owned(),
            title: title.to_owned(),
            hue: hue.map(str::to_owned),
        });
        for user in users {
            self.worn.entry(user).or_default().push(uri.to_owned());
        }
        Ok(())
    }
}

impl Entries for RoomHats {
    const FIELD: &'static str = Self::NAME;

    type Key = Key;

    fn entries(&self) -> BTreeMap<Key, String> {
        let mut entries = BTreeMap::new();
        for hat in &self.hats {
            let json = serde_json::to_string(hat).unwrap_or_default();
            entries.insert((hat.uri.clone(), None), json);
        }
        for (user, uris) in &self.worn {
            let entry = |uri: &String| ((uri.clone(), Some(user.clone())), String::new());
            entries.extend(uris.iter().map(entry));
        }
        entries
    }

    fn describe((uri, user): &Key) -> String {
        match user {
            Some(user) => format!("{uri} of {user}"),
            None => uri.clone(),
        }
    }

    fn insert(&mut self, (uri, user): &Key, source: &Self) -> Result<(), EntryError> {
        self.check_room_for_hat(uri).map_err(EntryError::Limit)?;
        let change = match user {
            None => HatChange::Made(source.hat(uri).ok_or(EntryError::Dependency)?.clone()),
            Some(user) => {
                self.hat(uri).ok_or(EntryError::Dependency)?;
                self.check_room_for_user(user).map_err(EntryError::Limit)?;
                HatChange::Assigned(user.clone(), uri.clone())
            }
        };
        self.apply(change);
        Ok(())
    }

    fn remove(&mut self, (uri, user): &Key) -> Result<(), EntryError> {
        let change = match user {
            Some(user) => HatChange::Unassigned(user.clone(), uri.clone()),
            None if self.worn.values().any(|worn| worn.contains(uri)) => {
                return Err(EntryError::Dependency);
            }
            None => HatChange::Destroyed(uri.clone()),
        };
        self.apply(change);
        Ok(())
    }

    fn writes(&self, room: &BareJid, options: &Options) -> Vec<Write> {
        let users = self.worn.keys();
        users
            .filter(|user| references::is_local(user, options))
            .map(|user| references::write(user, room, REFERENCE, true))
            .chain((!self.hats.is_empty()).then(|| state_write(room, self)))
            .collect()
    }
}
