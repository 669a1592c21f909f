//! The subscribers of a room ([MucSub](crate::mucsub)), who write and get its events without
//! entering it. `subscribing.rs` has their requests, and `subscriber_events.rs` their events.
//!
//! The archive has each message once. A subscriber's *periods* are the ranges of its ids that the
//! user gets. They outlive the subscription, because the user can still be offline.
//!
//! So a room with subscribers is always stored. A temporary one is persistent in its `Config`, and
//! has the setting [`TEMPORARY`].

use std::collections::BTreeMap;

use jid::BareJid;
use jid::nickname::Nickname;
use serde::{Deserialize, Serialize};

use super::Room;
use super::affiliations::Affiliation;
use super::config::Config;
use super::nick_index::NickIndex;
use super::settings::Settings;
use super::subscriber_reads::Access;
use super::subscription_counts::SubscriptionCounts;
use super::versions::CHANGES_MAX;
use crate::entities::hooks::State;
use crate::entities::machine::{Env, Step};
use crate::form::Form;
use crate::model::accounts::references::{self, is_local};
use crate::model::authorization::Requester;
use crate::model::mucsub::{ALLOW_FIELD, FOREIGN_SUBSCRIPTIONS, Node, Status, Subscription};
use crate::model::registries::Registries;
use crate::stanza::StanzaError;
use crate::store::Write;

/// The setting of a room that is stored only for its subscribers.
pub(super) const TEMPORARY: &str = "muster#temporary";
/// ejabberd also accepts this name for [`ALLOW_FIELD`].
const PREFIXED_ALLOW_FIELD: &str = "muc#roomconfig_allow_subscription";
/// The reason of a reference to a subscriber's account.
const REFERENCE: &str = "subscription";
/// The periods of one user. A further one replaces the oldest.
pub(super) const PERIODS_MAX: usize = 32;

/// A range of ids in the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Period {
    pub(super) after: u64,
    /// The last id. `None`: the period has not ended.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) until: Option<u64>,
    /// Those of the nodes `Messages` and `Subject` that the user has.
    nodes: Vec<Node>,
}

impl Period {
    /// Whether the user gets the archived message with this id and this node.
    pub(super) fn covers(&self, id: u64, node: Node) -> bool {
        self.after < id && self.until.is_none_or(|until| id <= until) && self.nodes.contains(&node)
    }
}

/// A present or former subscriber.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subscriber {
    /// `None`: the subscription has ended.
    pub(super) subscription: Option<Subscription>,
    /// The other user or domain that has subscribed the user.
    pub(super) inviter: Option<BareJid>,
    /// A moderator has subscribed the user, who can therefore write in a moderated room.
    pub(super) has_voice: bool,
    /// Oldest first. The users of other servers have none, because their servers store for them.
    pub(super) periods: Vec<Period>,
    /// The subscription has ended, and the account can still lack messages.
    #[serde(default)]
    pub(super) is_owed: bool,
    /// The user has subscribed on another server: see `imported_history.rs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_imported: bool,
}

impl Subscriber {
    /// Sets or ends the subscription. It applies to the messages after the id `newest`.
    pub(super) fn with(
        mut self,
        subscription: Option<Subscription>,
        newest: u64,
        is_local: bool,
    ) -> Self {
        self.is_owed = subscription.is_none();
        self.subscription = subscription;
        let mut nodes = vec![Node::Messages, Node::Subject];
        nodes.retain(|node| is_local && self.wants(*node));

        if let Some(open) = self.periods.last_mut().filter(|it| it.until.is_none()) {
            if open.nodes == nodes {
                return self;
            }
            open.until = Some(newest);
        }

        self.periods.retain(|it| it.until > Some(it.after));
        if !nodes.is_empty() {
            self.periods.push(Period {
                after: newest,
                until: None,
                nodes,
            });
        }
        self.periods
            .drain(..self.periods.len().saturating_sub(PERIODS_MAX));
        self
    }

    pub(super) fn wants(&self, node: Node) -> bool {
        self.subscription
            .as_ref()
            .is_some_and(|it| it.nodes.contains(node))
    }

    fn nick(&self) -> Option<&str> {
        Some(&self.subscription.as_ref()?.nick)
    }

    /// The last id of a former subscriber.
    pub(super) fn end(&self) -> u64 {
        self.periods.last().and_then(|it| it.until).unwrap_or(0)
    }
}

/// All subscribers. The store has one field for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Subscribers {
    by_user: BTreeMap<BareJid, Subscriber>,
    #[serde(skip)]
    index: NickIndex,
    #[serde(skip)]
    counts: SubscriptionCounts,
}

impl Subscribers {
    /// The stored field of a user.
    pub(super) fn field(user: &BareJid) -> String {
        format!("{}\n{user}", Self::NAME)
    }
}

impl State for Subscribers {
    type Change = (BareJid, Option<Subscriber>);
    const NAME: &'static str = "subscribers";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, (user, new): Self::Change) {
        let old = self.by_user.remove(&user);
        if let Some(nick) = old.as_ref().and_then(Subscriber::nick) {
            self.index.remove(nick, &user);
        }

        if let Some(nick) = new.as_ref().and_then(Subscriber::nick) {
            self.index.add(nick, &user);
        }
        let [before, after] = [&old, &new].map(|it| it.as_ref()?.subscription.as_ref());
        self.counts.replace(before, after);
        self.by_user.extend(new.map(|new| (user, new)));
    }

    fn references(&self) -> Vec<(BareJid, String)> {
        let users = self.by_user.keys();
        users.map(|it| (it.clone(), REFERENCE.into())).collect()
    }

    fn revocations(&self, account: &BareJid) -> Vec<Self::Change> {
        vec![(account.clone(), None)]
    }

    fn grants(&self) -> Vec<(BareJid, String, Self::Change)> {
        let active = self.by_user.iter().filter(|(_, it)| it.nick().is_some());
        active
            .map(|(user, _)| (user.clone(), REFERENCE.into(), (user.clone(), None)))
            .collect()
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        Some(Self {
            by_user: crate::entities::hooks::state::by_address(fields)?,
            ..Self::default()
        })
    }
}

/// Whether the accounts and the index of foreign subscribers know the subscriptions. A room from a
/// backup or an import lacks this state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announced(bool);

impl State for Announced {
    type Change = ();
    const NAME: &'static str = "subscribers-announced";

    fn apply(&mut self, (): ()) {
        self.0 = true;
    }
}

impl Settings {
    pub(super) fn set_flag(&mut self, name: &str, is_set: bool) {
        if is_set {
            self.0.insert(name.to_owned(), "1".to_owned());
        } else {
            self.0.remove(name);
        }
    }
}

impl Room {
    /// Whether the room accepts subscriptions.
    pub(super) fn allows_subscriptions(&self) -> bool {
        self.setting(ALLOW_FIELD).is_some()
    }

    /// Whether the room remains without occupants and subscribers.
    pub(super) fn is_lasting(&self) -> bool {
        self.config.persistent && self.setting(TEMPORARY).is_none()
    }

    /// The present and former subscribers.
    pub(super) fn subscriber_records(&self) -> impl Iterator<Item = (&BareJid, &Subscriber)> {
        let all = self.features.get::<Subscribers>();
        all.into_iter().flat_map(|it| &it.by_user)
    }

    /// The record of a present or former subscriber.
    pub(super) fn subscriber(&self, user: &BareJid) -> Option<&Subscriber> {
        self.features.get::<Subscribers>()?.by_user.get(user)
    }

    /// The status for the account of a user with this record.
    pub(super) fn status(&self, user: &BareJid, record: Option<&Subscriber>) -> Status {
        if let Some(record) = record
            && let Some(subscription) = record.subscription.clone()
        {
            return Status::Active {
                subscription,
                inviter: record.inviter.clone(),
                newest: self.newest_message_id(),
            };
        }

        let end = record.map(Subscriber::end);
        let end = end.max(self.recipient(user).map(Access::end));
        end.map_or(Status::Gone, |newest| Status::Ended { newest })
    }

    /// The present subscriptions, sorted by user.
    pub(super) fn subscriptions(&self) -> impl Iterator<Item = (&BareJid, &Subscription)> {
        self.subscriber_records()
            .filter_map(|(user, it)| Some((user, it.subscription.as_ref()?)))
    }

    pub(crate) fn subscription(&self, user: &BareJid) -> Option<&Subscription> {
        self.subscriber(user)?.subscription.as_ref()
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.subscriptions().next().is_some()
    }

    /// Whether a subscriber, or a former one with missed messages, keeps a temporary room alive.
    pub(super) fn is_needed_by_subscribers(&self) -> bool {
        self.subscriber_records()
            .any(|(_, it)| it.subscription.is_some() || it.is_owed)
    }

    /// The number of subscribers with one of these nodes.
    pub(super) fn listener_count(&self, nodes: &[Node]) -> usize {
        self.count_subscriptions(Some(nodes))
    }

    /// The number of subscribers.
    pub(super) fn subscription_count(&self) -> usize {
        self.count_subscriptions(None)
    }

    fn count_subscriptions(&self, nodes: Option<&[Node]>) -> usize {
        let all = || self.subscriptions().map(|(_, it)| it);
        let subscribers = self.features.get::<Subscribers>();
        subscribers.map_or(0, |it| it.counts.count(nodes, all))
    }

    /// The number of present and former subscribers.
    pub(super) fn subscriber_record_count(&self) -> usize {
        let subscribers = self.features.get::<Subscribers>();
        subscribers.map_or(0, |it| it.by_user.len())
    }

    /// The subscribers with this nickname, or with one that looks the same.
    pub(super) fn subscribers_named(&self, nick: &Nickname) -> &[BareJid] {
        let all = || self.subscriptions().map(|(user, it)| (&*it.nick, user));
        let subscribers = self.features.get::<Subscribers>();
        subscribers.map_or(&[], |it| it.index.users(nick, all))
    }

    /// Whether a user may stay subscribed. No administrative role counts, because a subscription
    /// outlives the session that had the role.
    pub(super) fn may_stay_subscribed(&self, user: &BareJid, env: &Env<'_>) -> bool {
        self.own_affiliation(user) != Affiliation::Outcast
            && !self.needs_invitation(&Requester::of(user), env)
    }

    /// Completes the settings of a submitted form. A room with subscribers stays stored.
    ///
    /// # Errors
    /// `bad-request` for a value that is no boolean.
    pub(super) fn adapt_to_subscribers(
        &self,
        form: &Form,
        config: &mut Config,
        settings: &mut Settings,
    ) -> Result<(), StanzaError> {
        if let Some(is_allowed) = form.boolean(PREFIXED_ALLOW_FIELD)? {
            settings.set_flag(ALLOW_FIELD, is_allowed);
        }

        let is_stored_for_them = self.config.persistent && !self.is_lasting();
        let is_temporary =
            !config.persistent && (is_stored_for_them || self.is_needed_by_subscribers());
        settings.set_flag(TEMPORARY, is_temporary);
        config.persistent |= is_temporary;
        Ok(())
    }

    /// The writes of a record, and of the index that leads from its user to this room.
    pub(super) fn subscriber_writes(
        &self,
        user: &BareJid,
        record: Option<&Subscriber>,
        registries: &Registries,
    ) -> Vec<Write> {
        let json = record.map(|it| serde_json::json!(it).to_string());
        let index = if is_local(user, registries) {
            references::write(user, &self.address, REFERENCE, record.is_some())
        } else {
            FOREIGN_SUBSCRIPTIONS.set_or_remove(
                self.address.domain().as_str(),
                &format!("{user}\n{}", self.address),
                record.and_then(|it| it.subscription.as_ref()),
            )
        };

        vec![self.feature_write(&Subscribers::field(user), json), index]
    }

    /// Sets or removes a record, and tells the user's account. The caller must persist the result.
    #[must_use]
    pub(super) fn set_subscriber(
        &mut self,
        user: &BareJid,
        record: Option<Subscriber>,
        step: &mut Step<'_, Self>,
    ) -> Vec<Write> {
        let record = record.filter(|it| it.subscription.is_some() || !it.periods.is_empty());
        if is_local(user, step.options) {
            let status = self.status(user, record.as_ref());
            step.route(status.notice(&self.address, user));
        }

        let writes = self.subscriber_writes(user, record.as_ref(), step.options);
        self.change_state::<Subscribers>(&(user.clone(), record), step);
        writes
    }

    /// Sets or removes a record and stores it, without a notice to the account.
    pub(super) fn persist_subscriber(
        &mut self,
        user: &BareJid,
        record: Option<Subscriber>,
        step: &mut Step<'_, Self>,
    ) {
        step.persist(self.subscriber_writes(user, record.as_ref(), step.options));
        self.change_state::<Subscribers>(&(user.clone(), record), step);
    }

    /// Ends the subscriptions of these users, and tells the other subscribers. The caller must
    /// persist the result.
    #[must_use]
    pub(super) fn end_subscriptions(
        &mut self,
        users: &[BareJid],
        step: &mut Step<'_, Self>,
    ) -> Vec<Write> {
        let mut writes = Vec::new();
        let mut ended = Vec::new();
        for user in users {
            let Some(old) = self.subscriber(user).cloned() else {
                continue;
            };
            let Some(nick) = old.nick().map(str::to_owned) else {
                continue;
            };

            let former = old.with(None, self.newest_message_id(), false);
            writes.extend(self.set_subscriber(user, Some(former), step));
            ended.push((user, nick));
        }

        // As for affiliations, one request must not cause thousands of broadcasts.
        for (user, nick) in ended.iter().filter(|_| ended.len() <= CHANGES_MAX) {
            self.publish_subscription("unsubscribe", user, nick, step);
        }
        writes
    }

    /// Removes the former subscriber whose subscription has ended first. Those who can lack messages
    /// go last.
    #[must_use]
    pub(super) fn evict_former_subscriber(&mut self, step: &mut Step<'_, Self>) -> Vec<Write> {
        let former = self.subscriber_records().filter(|it| it.1.nick().is_none());
        let oldest = former
            .min_by_key(|(_, it)| (it.is_owed, it.end()))
            .map(|it| it.0.clone());
        oldest.map_or_else(Vec::new, |user| self.set_subscriber(&user, None, step))
    }

    /// Ends the subscriptions that the affiliations, the groups or the configuration forbid now.
    pub(super) fn follow_subscribers(&mut self, step: &mut Step<'_, Self>) {
        if self.features.get::<Subscribers>().is_none() || self.findings.is_damaged {
            return;
        }
        // The room has lost its archive.
        if !self.config.persistent {
            return self.forget_subscribers(step);
        }

        let is_allowed = self.allows_subscriptions();
        self.end_subscriptions_if(
            |room, user, env| !is_allowed || !room.may_stay_subscribed(user, env),
            step,
        );
    }

    /// Ends the subscriptions of the users whom `ends` selects.
    pub(super) fn end_subscriptions_if(
        &mut self,
        ends: impl Fn(&Self, &BareJid, &Env<'_>) -> bool,
        step: &mut Step<'_, Self>,
    ) {
        let users = self.subscriptions().map(|(user, _)| user);
        let users: Vec<_> = users.filter(|it| ends(self, it, step)).cloned().collect();
        if !users.is_empty() {
            let writes = self.end_subscriptions(&users, step);
            step.persist(writes);
        }
    }

    /// Removes all that the room has about a removed account.
    pub(super) fn forget_subscriber(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        let Some(old) = self.subscriber(user).cloned() else {
            return;
        };

        // A notice would load the account during its removal.
        self.persist_subscriber(user, None, step);
        if let Some(nick) = old.nick() {
            self.publish_subscription("unsubscribe", user, nick, step);
        }
    }

    /// Removes all records, because the archive is gone. The recipients remain.
    pub(super) fn forget_subscribers(&mut self, step: &mut Step<'_, Self>) {
        let users: Vec<_> = self.subscriber_records().map(|it| it.0.clone()).collect();
        let forget = |user| self.set_subscriber(user, None, step);
        let writes: Vec<_> = users.iter().flat_map(forget).collect();
        if !writes.is_empty() {
            step.persist(writes);
        }
    }

    /// Tells the accounts of their subscriptions, if the room comes from a backup or an import.
    pub(super) fn announce_subscribers(&mut self, step: &mut Step<'_, Self>) {
        if self.features.get::<Announced>().is_some() {
            return;
        }

        // An import can have changed the subscribers and the affiliations independently.
        self.follow_subscribers(step);

        let mut writes = Vec::new();
        for (user, record) in self.subscriber_records() {
            if is_local(user, step.options) {
                let status = self.status(user, Some(record));
                step.route(status.notice(&self.address, user));
            } else {
                writes.extend(self.subscriber_writes(user, Some(record), step.options));
            }
        }

        step.persist(writes);
        self.persist_state::<Announced>(&(), step);
    }
}
