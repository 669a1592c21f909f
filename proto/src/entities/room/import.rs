//! The stored form of a room that comes from another server. The import tool builds an
//! `ImportedRoom` and asks it for the writes to the store. No entity runs meanwhile.

use jid::{BareJid, Jid};

use super::affiliations::{Affiliation, Entry};
use super::anonymity::hide_sender;
use super::archived::add_author;
use super::key::RoomKey;
use super::quota::QuotaOwner;
use super::{Room, Subject};
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Machine, Timestamp};
use crate::form::{Field, Form, FormKind};
use crate::model::options::{Limits, Options};
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::store::Write;
use crate::xml::{Build, el};

/// A persistent room that is being built outside the cluster.
pub struct ImportedRoom(Room);

impl ImportedRoom {
    /// A room with the default configuration. `key` is its secret, from which
    /// occupant ids are derived.
    pub fn new(address: BareJid, key: &str) -> Self {
        let mut room = Room::new(address);
        room.features
            .apply(FeatureChange::new::<RoomKey>(&RoomKey(key.to_owned())));
        Self(room)
    }

    /// The room.
    pub fn room(&self) -> &Room {
        &self.0
    }

    /// Applies the fields of a configuration form, and returns the names of those that were
    /// refused. A room whose password is refused admits only members.
    pub fn configure(
        &mut self,
        fields: impl Iterator<Item = Field>,
        limits: &Limits,
    ) -> Vec<String> {
        let config = &mut self.0.config;
        let mut refused = vec![];

        // The password alone turns the protection on.
        for field in fields.filter(|field| field.var != "muc#roomconfig_passwordprotectedroom") {
            let name = field.var.clone();
            match config.changed(
                &Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG).field(field),
                limits,
            ) {
                Ok(changed) => *config = changed,
                Err(_) => refused.push(name),
            }
        }

        config.members_only |= refused.iter().any(|name| name.ends_with("_roomsecret"));
        refused
    }

    /// Sets the subject.
    pub fn set_subject(&mut self, text: &str, nick: Option<&str>, at: Option<Timestamp>) {
        let author = nick.and_then(|nick| self.0.address.with_resource_str(nick).ok());
        let from = author.map_or_else(|| self.0.address.clone().into(), Jid::from);
        let message = Stanza::message(MessageType::Groupchat).with_from(from);
        let message = Some(message.with(&el("subject", ns::CLIENT).text_of(text)));
        self.0.subject = Subject { message, at };
    }

    /// The writes of the configuration, the subject and the listing.
    pub fn description_writes(&self) -> Vec<Write> {
        vec![
            self.0.document(&self.0.config),
            self.0.listing(&self.0.config),
        ]
    }

    /// The write of the secret key.
    pub fn key_write(&self) -> Write {
        self.0
            .feature_write(RoomKey::NAME, self.0.features.json(RoomKey::NAME))
    }

    /// The writes that count the room against the room owner's limit of persistent rooms
    /// (`quota.rs`). Rooms of administrators do not count.
    pub fn quota_writes(&mut self, owner: &BareJid, options: &Options) -> Vec<Write> {
        if options.is_administrator(owner, self.0.address.domain().as_str()) {
            return vec![];
        }

        self.0
            .features
            .apply(FeatureChange::new::<QuotaOwner>(&Some(owner.clone())));
        let state = self
            .0
            .feature_write(QuotaOwner::NAME, self.0.features.json(QuotaOwner::NAME));
        [state].into_iter().chain(self.0.quota_write()).collect()
    }

    /// The writes of one affiliation.
    pub fn affiliation_writes(&self, user: &BareJid, entry: &Entry) -> Vec<Write> {
        // `entry_writes` gives a removal from the user's memberships if the entry is less than a
        // member, such as a ban. The import leaves that removal out.
        let is_stored = |write: &Write| matches!(write, Write::SetField(..));
        self.0
            .entry_writes(user, Some(entry))
            .into_iter()
            .filter(is_stored)
            .collect()
    }

    /// Whether only moderators see real addresses.
    pub fn is_anonymous(&self) -> bool {
        self.0.config.is_anonymous()
    }

    /// Prepares an imported message for the archive: it becomes a groupchat message without `to`
    /// and `<x/>`. If the room is anonymous, the occupant JID in `from` replaces the real address
    /// of the author in its attributes.
    pub fn clean(message: &mut Stanza, author: Option<&Jid>, is_anonymous: bool) {
        message.kind = Kind::Message(MessageType::Groupchat);
        message.to = None;
        message.remove(Facts::MUC_USER, |child| child.is("x", ns::MUC_USER));

        if let (Some(author), Some(alias), true) = (author, message.from.clone(), is_anonymous) {
            hide_sender(message, &author.to_bare(), &alias);
        }
    }

    /// Ends a message with its real author, whom the room shows only to those who may
    /// see real addresses.
    pub fn add_author(message: &mut Stanza, author: &Jid, is_anonymous: bool) {
        add_author(
            message,
            author,
            Affiliation::None,
            super::Role::Participant,
            is_anonymous,
            None,
        );
    }
}
