//! The configuration of a room that returns from a backup.

use jid::BareJid;
use serde_json::Value;

use super::config::Config;
use super::persist::{ROOM, StoredRoom, listing_of};
use super::settings::Settings;
use crate::entities::ended_rights::Right;
use crate::entities::hooks::{State, States};
use crate::form::{Field, Form, FormKind};
use crate::model::archive::id_of_copy;
use crate::model::lists::ROOMS;
use crate::model::options::Limits;
use crate::ns;
use crate::stanza::{Stanza, StanzaError};
use crate::store::Write;

/// The name of the password in the configuration form.
const PASSWORD: &str = "roomsecret";

/// A field of the configuration form that decides what users may do or see.
pub struct AccessSetting {
    /// The name of the field, without `muc#roomconfig_`.
    pub name: &'static str,
    /// Its values, as an array of texts.
    value: Value,
    /// The value that permits least.
    closed: &'static str,
}

impl AccessSetting {
    fn new(name: &'static str, values: &[&str], closed: &'static str) -> Self {
        Self {
            name,
            value: Value::from(values),
            closed,
        }
    }

    /// The values of the field.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        let values = self.value.as_array().into_iter().flatten();
        values.filter_map(Value::as_str)
    }

    /// Whether another value would permit less.
    pub fn is_open(&self) -> bool {
        !self.values().eq([self.closed])
    }

    /// The setting in the record of a removal.
    pub fn right(&self) -> Right<'_> {
        Right::Setting(self.name, &self.value)
    }
}

/// The password in the record of a removal.
pub fn password(text: Option<&str>) -> AccessSetting {
    AccessSetting::new(PASSWORD, text.as_slice(), "")
}

/// All such fields of a room, except its password.
pub(super) fn access_settings(config: &Config, states: &States) -> [AccessSetting; 9] {
    let one = |name, value: &str, closed| AccessSetting::new(name, &[value], closed);
    let flag = |name, is_set: bool, closed| one(name, if is_set { "1" } else { "0" }, closed);
    let roles = Vec::from_iter(config.presence_broadcast.iter().map(|role| role.name()));

    [
        flag("publicroom", config.public, "0"),
        one("reach", settings(states).reach().name(), "unlisted"),
        flag("membersonly", config.members_only, "1"),
        flag("moderatedroom", config.moderated, "1"),
        flag("changesubject", config.change_subject, "0"),
        flag("allowinvites", config.allow_invites, "0"),
        one("whois", config.whois.name(), "moderators"),
        one("allowpm", config.private_messages.name(), "none"),
        AccessSetting::new("presencebroadcast", &roles, "moderator"),
    ]
}

fn settings(states: &States) -> Settings {
    states.get::<Settings>().cloned().unwrap_or_default()
}

/// The document of a room that no node runs.
pub struct SavedRoom(StoredRoom);

impl SavedRoom {
    /// Decodes a document, without its open invitations.
    ///
    /// # Errors
    /// The document is damaged.
    pub fn decode(json: &[u8]) -> Result<Self, serde_json::Error> {
        let mut document: StoredRoom = serde_json::from_slice(json)?;
        document.invitations = Default::default();
        Ok(Self(document))
    }

    /// Its settings about access. `states` are those of the room.
    pub fn access_settings(&self, states: &States) -> [AccessSetting; 9] {
        access_settings(&self.0.config, states)
    }

    /// Removes the subject if `is_removed` holds for the id of the message that has set it.
    pub fn limit_subject(&mut self, room: &BareJid, is_removed: impl FnOnce(u64) -> bool) {
        let id = |xml: &str| id_of_copy(room, &Stanza::parse(xml.as_bytes()).ok()?);
        if self
            .0
            .subject
            .as_deref()
            .and_then(id)
            .is_some_and(is_removed)
        {
            self.0.subject = None;
            self.0.subject_at = None;
        }
    }

    /// Its password.
    pub fn password(&mut self) -> &mut Option<String> {
        &mut self.0.config.password
    }

    /// Whether it asks for a password.
    pub fn has_password(&self) -> bool {
        self.0.config.password.is_some()
    }

    /// Gives these settings their closed values. Returns the name and the new JSON of the state
    /// that changes with them, if there is one.
    ///
    /// # Errors
    /// The saved configuration is invalid.
    pub fn close(
        &mut self,
        closing: impl Iterator<Item = AccessSetting>,
        states: &States,
        limits: &Limits,
    ) -> Result<Option<(&'static str, Value)>, StanzaError> {
        let fields =
            closing.map(|it| Field::text(format!("muc#roomconfig_{}", it.name)).value(it.closed));
        let form = fields.fold(Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG), Form::field);
        self.0.config = self.0.config.changed(&form, limits)?;

        let mut new = settings(states);
        new.change_reach(&form, &self.0.config)?;
        Ok((new != settings(states)).then(|| (Settings::NAME, serde_json::json!(new))))
    }

    /// The write of the document.
    pub fn write(&self, address: &BareJid) -> Write {
        ROOM.put(address, &self.0)
    }

    /// The write of its entry in the list of rooms.
    pub fn listing_write(&self, address: &BareJid, states: &States) -> Write {
        let listing = listing_of(&self.0.config, settings(states).reach());
        ROOMS.set(address.domain().as_str(), address, &listing)
    }
}
