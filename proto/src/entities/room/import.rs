//! The stored form of a room that comes from another server. The import tool builds an
//! `ImportedRoom` and asks it for the writes to the store. No entity runs meanwhile.

use jid::{BareJid, Jid};

use super::affiliations::{Affiliation, Entry};
use super::anonymity::hide_sender;
use super::archived::add_author;
use super::join::nickname;
use super::key::RoomKey;
use super::members::KeptNicks;
use super::quota::QuotaOwner;
use super::settings::Settings;
use super::subscribers::Subscriber;
use super::{Room, Subject};
use crate::entities::hooks::{FeatureChange, Features, State};
use crate::entities::machine::{Machine, Timestamp};
use crate::entities::session::subscribed_rooms::SubscribedRoom;
use crate::form::{Field, Form, FormKind};
use crate::model::accounts::references::is_local;
use crate::model::archive::next_id;
use crate::model::mucsub::{ALLOW_FIELD, Subscription};
use crate::model::options::{Limits, Options};
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza, StanzaError};
use crate::store::Write;
use crate::xml::{Build, el};

/// The writes of an imported subscription.
pub struct SubscriptionWrites {
    /// The record of the room, and the index that leads from the user to the room.
    pub of_room: Vec<Write>,
    /// The record of a local user's account. No entity of that account may run meanwhile. Without
    /// this write, the account learns of the subscription at the room's first stanza.
    pub of_account: Option<Write>,
}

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

    /// Applies the fields of a configuration form, also those of features, and returns the names
    /// of those that were refused. A room whose password is refused admits only members.
    pub fn configure(
        &mut self,
        fields: impl Iterator<Item = Field>,
        limits: &Limits,
        features: &Features,
    ) -> Vec<String> {
        let mut refused = vec![];

        // The password alone turns the protection on.
        for field in fields.filter(|field| field.var != "muc#roomconfig_passwordprotectedroom") {
            let name = field.var.clone();
            let form = Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG).field(field);
            if self.submit(&form, limits, features).is_err() {
                refused.push(name);
            }
        }

        self.0.config.members_only |= refused.iter().any(|name| name.ends_with("_roomsecret"));
        refused
    }

    fn submit(
        &mut self,
        form: &Form,
        limits: &Limits,
        features: &Features,
    ) -> Result<(), StanzaError> {
        let mut config = self.0.config.changed(form, limits)?;
        let settings = self.0.changed_settings(form, &mut config, features)?;

        self.0.config = config;
        if let Some(settings) = settings {
            let change = FeatureChange::new::<Settings>(&settings);
            self.0.features.apply(change);
        }
        Ok(())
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

    /// The write of the settings that are stored apart from the configuration, if the room has any.
    pub fn settings_write(&self) -> Option<Write> {
        let json = self.0.features.json(Settings::NAME)?;
        Some(self.0.feature_write(Settings::NAME, Some(json)))
    }

    /// The field of the room's states with the nicknames that the room keeps for a member.
    pub fn kept_nicks_field(member: &str) -> String {
        KeptNicks::field(member)
    }

    /// The write that lets a member write without joining, like a member whom the API has added.
    ///
    /// The list of nicknames starts empty, so the import takes no nickname from another user. The
    /// room fills it when the member joins or writes.
    pub fn kept_nicks_write(&self, member: &str) -> Write {
        self.0.kept_nick_write(member, &[])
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

    /// Allows subscriptions, and returns the write of the room's settings. Otherwise the room would
    /// drop its subscribers.
    pub fn allow_subscriptions(&mut self) -> Write {
        let states = &mut self.0.features;
        let mut settings = states.get::<Settings>().cloned().unwrap_or_default();
        settings.set_flag(ALLOW_FIELD, true);
        states.apply(FeatureChange::new::<Settings>(&settings));
        self.0
            .feature_write(Settings::NAME, self.0.features.json(Settings::NAME))
    }

    /// The writes of one subscription. `None`: its nickname is invalid.
    ///
    /// The user gets no message from before `now` as an offline message. With `shows_older`, the
    /// user's archive shows those messages. That suits a server that has stored no copies there.
    pub fn subscription_writes(
        &self,
        user: &BareJid,
        mut subscription: Subscription,
        now: Timestamp,
        shows_older: bool,
        options: &Options,
    ) -> Option<SubscriptionWrites> {
        let room = &self.0.address;
        let jid = room.with_resource_str(&subscription.nick).ok()?;
        nickname(&jid).ok()?;
        jid.resource().as_str().clone_into(&mut subscription.nick);

        let position = next_id(0, now);
        let is_local = is_local(user, options);
        // ejabberd lets each subscriber write.
        let record = Subscriber {
            has_voice: true,
            ..Subscriber::default()
        };
        let start = if shows_older { 0 } else { position };
        let record = record.with(Some(subscription.clone()), start, is_local);

        let of_account = SubscribedRoom {
            position,
            subscription: Some(subscription),
            is_chosen: true,
            end: None,
        };
        Some(SubscriptionWrites {
            of_room: self.0.subscriber_writes(user, Some(&record), options),
            of_account: is_local.then(|| SubscribedRoom::write(Some(&of_account), user, room)),
        })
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
