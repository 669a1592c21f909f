//! The registrations that an account brings from another server.
//!
//! They name no device, because no session comes with them. So each gets the notifications of an
//! absent device, until its app registers again.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::hooks::State;
use muster_proto::machine::Timestamp;
use muster_proto::options::Options;
use muster_proto::store::Write;
use serde::Deserialize;

use super::{Change, REGISTRATIONS_MAX, Registration, Registrations};
use crate::account::import::{Entries, EntryError, state_write};

/// The registrations of an account, as an import reads and writes them.
#[derive(Default, Deserialize)]
pub struct ImportedRegistrations(Registrations);

/// The app server and the node.
type Key = (Jid, Option<String>);

fn key_of(registration: &Registration) -> Key {
    (registration.service.clone(), registration.node.clone())
}

impl ImportedRegistrations {
    /// Adds the registration of an `<enable/>`, unless the list has its node. `seen` is the time
    /// of that request, and `number` is random.
    ///
    /// # Errors
    /// The reason for the report.
    pub fn add(
        &mut self,
        account: &BareJid,
        (enable, service): (&Element, Jid),
        seen: Timestamp,
        number: u64,
    ) -> Result<(), String> {
        if service.as_str() == account.domain().as_str() {
            return Err(
                "Its app server is the domain itself, so a module of the old server has served it."
                    .into(),
            );
        }
        let new = Registration::new(account, enable, service).map_err(
            |_| "Its app server is the account itself, or a part of it is invalid or too large.",
        )?;

        if self.find(&key_of(&new)).is_none() {
            self.check_room()?;
            self.0.0.push(Registration {
                number,
                seen,
                ..new
            });
        }
        Ok(())
    }

    fn find(&self, key: &Key) -> Option<&Registration> {
        self.0.0.iter().find(|known| key_of(known) == *key)
    }

    fn check_room(&self) -> Result<(), String> {
        if self.0.0.len() < REGISTRATIONS_MAX {
            return Ok(());
        }
        Err(format!(
            "An account can have {REGISTRATIONS_MAX} push registrations."
        ))
    }
}

impl Entries for ImportedRegistrations {
    const FIELD: &'static str = Registrations::NAME;

    type Key = Key;

    /// The time does not count, because apps repeat their request at each login.
    fn entries(&self) -> BTreeMap<Key, String> {
        let entry = |known: &Registration| {
            let content = Registration {
                number: 0,
                seen: Timestamp::default(),
                ..known.clone()
            };
            let json = serde_json::to_string(&content).unwrap_or_default();
            (key_of(known), json)
        };
        self.0.0.iter().map(entry).collect()
    }

    /// The node can be the token of a device.
    fn describe((service, _): &Key) -> String {
        format!("at {service}")
    }

    fn insert(&mut self, key: &Key, source: &Self) -> Result<(), EntryError> {
        let mut new = source.find(key).ok_or(EntryError::Dependency)?.clone();
        match self.find(key) {
            Some(known) => new.number = known.number,
            None => self.check_room().map_err(EntryError::Limit)?,
        }
        self.0.apply(Change::Enable(new));
        Ok(())
    }

    fn remove(&mut self, key: &Key) -> Result<(), EntryError> {
        self.0.0.retain(|known| key_of(known) != *key);
        Ok(())
    }

    fn writes(&self, account: &BareJid, _: &Options) -> Vec<Write> {
        Vec::from_iter((!self.0.0.is_empty()).then(|| state_write(account, &self.0)))
    }
}
