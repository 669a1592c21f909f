//! The stored form of a room that comes from another server. The import tool builds an
//! `ImportedRoom` and asks it for the writes to the store. No entity runs meanwhile.

use jid::{BareJid, Jid};

use super::affiliations::{Affiliation, Entry};
use super::anonymity::hide_sender;
use super::archived::add_author;
pub use super::imported_history::ImportedHistory;
use super::join::nickname;
use super::key::RoomKey;
use super::members::KeptNicks;
use super::quota::QuotaOwner;
use super::settings::{LIST_READERS, Settings};
use super::subscribers::{Announced, Subscriber, Subscribers, TEMPORARY};
use super::{Room, Subject};
use crate::entities::hooks::{FEATURES, FeatureChange, Features, State};
use crate::entities::machine::{Machine, Timestamp};
use crate::entities::session::subscribed_rooms::SubscribedRoom;
use crate::form::{Field, Form, FormKind};
use crate::model::accounts::references::is_local;
use crate::model::mucsub::{ALLOW_FIELD, Subscription};
use crate::model::options::{Limits, Options};
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza, StanzaError};
use crate::store::{Codec, Select, Write};
use crate::xml::{Build, el};

/// The field of a room's states which shows that the room has checked its subscribers, and has told
/// their accounts. Without it, the room does both at its next stanza.
pub const ANNOUNCED_FIELD: &str = Announced::NAME;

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

    /// Lets a configured room keep its subscribers: it allows subscriptions, and a temporary room
    /// is stored while it has any.
    pub fn keep_subscribers(&mut self) {
        let states = &mut self.0.features;
        let mut settings = states.get::<Settings>().cloned().unwrap_or_default();
        settings.set_flag(ALLOW_FIELD, true);
        settings.set_flag(TEMPORARY, !self.0.config.persistent);
        states.apply(FeatureChange::new::<Settings>(&settings));
        self.0.config.persistent = true;
    }

    /// Limits the readers of the lists in a configured room that shows real addresses to everybody
    /// who enters. They are those who can change a list, and the members if `include_members` is set.
    pub fn limit_list_readers(&mut self, include_members: bool) {
        if self.0.config.members_only || self.is_anonymous() {
            return;
        }

        let least = if include_members {
            Affiliation::Member
        } else {
            Affiliation::Admin
        };
        let states = &mut self.0.features;
        let mut settings = states.get::<Settings>().cloned().unwrap_or_default();
        settings.0.insert(LIST_READERS.into(), least.name().into());
        states.apply(FeatureChange::new::<Settings>(&settings));
    }

    /// The prepared form of a nickname. `None`: it is invalid.
    pub fn prepared_nick(&self, nick: &str) -> Option<String> {
        let jid = self.0.address.with_resource_str(nick).ok()?;
        nickname(&jid).ok()?;
        Some(jid.resource().as_str().to_owned())
    }

    /// A valid nickname that does not reveal who the user is.
    pub fn neutral_nick(&self, user: &BareJid) -> String {
        self.0.neutral_nick(user)
    }

    /// The writes of one subscription: the record of the room, and the index that leads from the
    /// user to the room. The room also needs an [`ImportedHistory`], and a local user an
    /// [`AccountSubscription`].
    pub fn subscription_writes(
        &self,
        user: &BareJid,
        subscription: Subscription,
        options: &Options,
    ) -> Vec<Write> {
        // ejabberd lets each subscriber write.
        let record = Subscriber {
            has_voice: true,
            is_imported: true,
            ..Subscriber::default()
        };
        let record = record.with(Some(subscription), 0, is_local(user, options));
        self.0.subscriber_writes(user, Some(&record), options)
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

/// The record of a subscription in the account of a local user. It follows the record of the room.
pub struct AccountSubscription<'a> {
    /// The account.
    pub user: &'a BareJid,
    /// The room.
    pub room: &'a BareJid,
}

/// The stored record that a room has of a user, also of a former subscriber.
pub struct RoomRecord(Subscriber);

/// The stored record that an account has of a room.
pub struct AccountRecord(SubscribedRoom);

impl AccountSubscription<'_> {
    /// The write for an account that has no record yet.
    pub fn first_write(&self, subscription: Subscription) -> Write {
        let record = SubscribedRoom {
            subscription: Some(subscription),
            is_chosen: true,
            ..SubscribedRoom::default()
        };
        SubscribedRoom::write(Some(&record), self.user, self.room)
    }

    /// The record of the room.
    pub fn of_room(&self) -> Select<Option<RoomRecord>> {
        let field = Subscribers::field(self.user);
        let select = FEATURES.with(Codec::JSON).get(self.room, field.as_str());
        select.map(|it| it.map(RoomRecord))
    }

    /// The record of the account.
    pub fn of_account(&self) -> Select<Option<AccountRecord>> {
        let field = SubscribedRoom::field(self.room);
        let select = FEATURES.with(Codec::JSON).get(self.user, field.as_str());
        select.map(|it| it.map(AccountRecord))
    }

    /// The write with which the account follows an import into the room. The account keeps its
    /// position. `None`: it needs no write.
    pub fn update(
        &self,
        of_room: Option<RoomRecord>,
        of_account: Option<AccountRecord>,
    ) -> Option<Write> {
        let old = of_account.map(|it| it.0);
        let new = match of_room.map(|it| it.0) {
            None => None,
            // The room itself has told the account of any other state.
            Some(record) if !record.is_imported || record.subscription.is_none() => return None,
            Some(record) => Some(SubscribedRoom {
                subscription: record.subscription,
                is_chosen: record.inviter.is_none(),
                end: None,
                ..old.clone().unwrap_or_default()
            }),
        };
        (new != old).then(|| SubscribedRoom::write(new.as_ref(), self.user, self.room))
    }
}
