//! Memberships that shared groups grant.
//!
//! A [shared group](crate::groups) can *grant* a room, which makes all its users members of that
//! room. These memberships are not stored with the room: it reads them from its node's copy of the
//! groups. An affiliation in the room's own lists takes precedence.
//!
//! With the setting `archive.inbox`, a private room also notifies its absent members of messages.
//! Clients keep their copies of the affiliation lists current by their
//! [version](crate::room::versions).
//!
//! The [generation](crate::registries::Registries::generation) tells when the groups or the
//! delivery rules have changed.

use std::collections::BTreeSet;
use std::time::Duration;

use jid::BareJid;
use jid::nickname::Nickname;

use super::Room;
use super::affiliations::Affiliation;
use super::broadcast::Notice;
use super::config::{Config, Whois};
use super::nick_index::NickIndex;
use super::versions::CHANGES_MAX;
use crate::entities::machine::{ClusterTime, Env, Step};
use crate::model::accounts::references::is_local;
use crate::model::authorization::Requester;
use crate::model::groups::MemberList;
use crate::model::options::Options;
use crate::model::rule_evaluation::is_mucsub;
use crate::ns;
use crate::stanza::{Kind, MessageType, PresenceType, Stanza};

/// The time after which a room looks at the groups again if it was writing a
/// change.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The groups that grant the room, from the node's copy. This is not replicated.
#[derive(Clone, Debug, Default)]
pub(super) struct Granted {
    /// The [generation](crate::registries::Registries::generation) of the lists. `None`: the room
    /// has not read them yet.
    generation: Option<u64>,
    lists: Vec<MemberList>,
    /// The number of their members that the member list shows.
    listed_max: usize,
    /// The user names of those members. They are reserved only with `archive.inbox`.
    names: Option<NickIndex>,
    /// The lists and the version of the affiliations that the occupants know, if the lists
    /// have changed since.
    announced: Option<(Vec<MemberList>, Option<String>)>,
    due: Option<ClusterTime>,
}

impl Granted {
    /// Whether no group grants the room.
    pub(super) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Whether a group makes this user a member.
    pub(super) fn includes(&self, user: &BareJid) -> bool {
        self.lists.iter().any(|list| list.member(user).is_some())
    }

    /// The members of all groups. A user appears once for each group.
    fn addresses(&self) -> impl Iterator<Item = &BareJid> {
        self.lists.iter().flat_map(MemberList::addresses)
    }

    /// The number of [`Self::addresses`].
    fn member_count(&self) -> usize {
        self.lists.iter().map(|list| list.members().len()).sum()
    }

    /// The digests of the groups, for the version of the room's lists.
    pub(super) fn digests(&self) -> impl Iterator<Item = u8> {
        self.lists
            .iter()
            .flat_map(|list| list.digest().to_be_bytes())
    }

    /// When the occupants must be compared with the groups.
    pub(super) fn due(&self) -> Option<ClusterTime> {
        self.due
    }

    /// Whether the nickname is the user name of members of the groups, and not that of `user`.
    /// Such names are reserved only with `archive.inbox`; otherwise the result is `false`.
    pub(super) fn is_name_of_other_member(&self, nick: &Nickname, user: &BareJid) -> bool {
        let Some(names) = &self.names else {
            return false;
        };

        let all = self.addresses().take(self.listed_max);
        let users = names.users(nick, || {
            all.filter_map(|it| Some((it.node()?.as_str(), it)))
        });

        !users.is_empty() && !users.contains(user)
    }

    /// Applies the operator's present settings.
    fn follow_options(&mut self, options: &Options) {
        self.listed_max = options.limits.room_affiliations_max;
        self.names = options.inbox.then(|| self.names.take().unwrap_or_default());
    }

    /// The users who have gained or lost their membership since the `old` lists, with their former
    /// affiliations.
    fn changes_since(&self, old: &[MemberList]) -> impl Iterator<Item = (BareJid, Affiliation)> {
        let mut users = BTreeSet::new();
        for list in &self.lists {
            match old.iter().find(|old| old.id() == list.id()) {
                Some(old) => users.extend(list.differences(old)),
                None => users.extend(list.addresses().cloned()),
            }
        }
        let left = old
            .iter()
            .filter(|old| !self.lists.iter().any(|list| list.id() == old.id()));
        users.extend(left.flat_map(MemberList::addresses).cloned());

        users.into_iter().filter_map(move |user: BareJid| {
            let was_granted = old.iter().any(|list| list.member(&user).is_some());
            let before = if was_granted {
                Affiliation::Member
            } else {
                Affiliation::None
            };
            (was_granted != self.includes(&user)).then_some((user, before))
        })
    }
}

impl Room {
    /// The affiliation under which the lists of the room show a user.
    /// A ban of the user's whole domain cancels a membership through a group.
    pub(super) fn listed_affiliation(&self, user: &BareJid) -> Affiliation {
        match self.affiliations.get(user) {
            Some(entry) => entry.affiliation,
            None if self.granted.includes(user) && !self.affiliations.bans_domain_of(user) => {
                Affiliation::Member
            }
            None => Affiliation::None,
        }
    }

    /// The users who are members only through groups, up to `limits.room_affiliations_max`.
    pub(super) fn granted_members(&self) -> BTreeSet<&BareJid> {
        let is_listed = |user: &&BareJid| {
            !self.affiliations.contains(user)
                && self.listed_affiliation(user) == Affiliation::Member
        };

        let mut members = BTreeSet::new();
        let mut users = self.granted.addresses().filter(is_listed);
        while members.len() < self.granted.listed_max
            && let Some(user) = users.next()
        {
            members.insert(user);
        }

        members
    }

    /// An upper bound of [`Room::notified_members`]. It is 0 without `archive.inbox`, with a
    /// password, and above `limits.room_occupants_max`. It is also 0 unless the room is *private*:
    /// members-only, or with real JIDs visible to all.
    pub(super) fn notified_count(&self, env: &Env<'_>) -> usize {
        let is_private = self.config.members_only || self.config.whois == Whois::Anyone;
        if !env.options.inbox || !is_private || self.config.password.is_some() {
            return 0;
        }

        let count = self.affiliations.len() + self.granted.member_count();
        if count <= env.options.limits.room_occupants_max {
            count
        } else {
            0
        }
    }

    /// The local members, also through groups, whose devices are notified of messages without
    /// being in the room.
    pub fn notified_members(&self, env: &Env<'_>) -> BTreeSet<&BareJid> {
        if self.notified_count(env) == 0 {
            return BTreeSet::new();
        }

        let all = self.affiliations.users().chain(self.granted.addresses());
        all.filter(|user| {
            is_local(user, env.options) && self.listed_affiliation(user) >= Affiliation::Member
        })
        // Leaves out the members who may not read the room, for example because of a delivery rule.
        .filter(|user| self.shows_content(&Requester::of(user), env))
        .filter(|user| !self.gets_wrapped_messages(user))
        .collect()
    }

    /// Reads the groups if they have changed. The room calls it before each input and timer. New
    /// rights apply at once, and a timer then runs `follow_groups` to tell the occupants.
    pub(super) fn notice_groups(&mut self, step: &mut Step<'_, Self>) {
        self.granted.follow_options(step.options);

        let generation = step.options.generation();
        let known = self.granted.generation.replace(generation);
        if known == Some(generation) {
            return;
        }

        let lists = step.options.groups.of_room(&self.address);
        // After several changes in a row, the lists from before the first one stay, because the
        // occupants know those.
        if known.is_some() && lists != self.granted.lists && self.granted.announced.is_none() {
            self.granted.announced = Some((self.granted.lists.clone(), self.version_if_wanted()));
        }
        if lists != self.granted.lists {
            self.granted.names = step.options.inbox.then(NickIndex::default);
        }
        self.granted.lists = lists;
        self.follow_subscribers(step);

        match known {
            Some(_) => self.granted.due = Some(step.now),
            // The groups can have changed while the room was not loaded, or had another owner.
            None => self.follow_groups(step),
        }
    }

    /// Gives all occupants the affiliations that they have now, and announces new and former
    /// members who are absent.
    pub(super) fn follow_groups(&mut self, step: &mut Step<'_, Self>) {
        // `end_registrations` cannot run while another change is being stored, so the
        // timer tries again.
        self.granted.due = self
            .writing
            .is_busy()
            .then_some(step.now.after(RETRY_DELAY));
        let (old, mut since) = self
            .granted
            .announced
            .take()
            .unwrap_or_else(|| (self.granted.lists.clone(), None));

        // The operator's delivery rules can name groups, so they are checked again.
        self.follow_rules(step);
        self.end_registrations(step);
        self.follow_subscribers(step);

        // More than `CHANGES_MAX` changes of absent users are not announced at all. `since` is
        // `None` if no client uses versions.
        let absent = self.changed_absent(&old);
        for (user, before) in absent.iter().filter(|_| absent.len() <= CHANGES_MAX) {
            self.broadcast_absent_affiliation(user, *before, since.clone(), step);
            since = since.map(|_| self.version());
        }

        let changed = self
            .occupants
            .iter()
            .map(|occupant| (occupant, self.occupant_affiliation(occupant, step)));
        let changed: Vec<_> = changed
            .filter(|(it, now)| it.affiliation != *now)
            .map(|(it, now)| (it.clone(), now))
            .collect();
        if changed.is_empty() {
            return;
        }

        // After many changes clients read the lists again.
        let mut versions =
            self.versions_since(since.filter(|_| absent.len() + changed.len() <= CHANGES_MAX));
        let mut updates = vec![];
        for (occupant, now) in changed {
            let notice = Notice {
                versions: versions.take(),
                ..Notice::default()
            };
            // Also gives the occupant the matching role, and removes a non-member from a
            // members-only room.
            updates.push(self.reaffiliate(occupant, now, notice, step));
        }

        self.announce(updates, step);
        self.destroy_if_empty(step);
    }

    /// The absent users who have gained or lost their membership since the `old` lists, with their
    /// former affiliations.
    /// Empty if the room has no occupant who could be told.
    fn changed_absent(&self, old: &[MemberList]) -> Vec<(BareJid, Affiliation)> {
        if self.occupants.is_empty() {
            return vec![];
        }

        let is_absent = |user: &BareJid| !self.affiliations.contains(user) && !self.has_user(user);
        self.granted
            .changes_since(old)
            .filter(|(user, _)| is_absent(user))
            .collect()
    }

    /// In a restricted room only members can register a nickname. A registration must not outlast
    /// the group that allowed it.
    fn end_registrations(&mut self, step: &mut Step<'_, Self>) {
        if !self.config.is_restricted() || self.writing.is_busy() {
            return;
        }

        // The groups of a suspended domain are missing only until it is active again, so its users
        // keep their registrations.
        let is_active = |user: &&BareJid| {
            step.options
                .unavailability(user.domain().as_str())
                .is_none()
        };
        let ended: Vec<_> = self
            .affiliations
            .self_registered()
            .filter(|user| !self.granted.includes(user) && is_active(user))
            .cloned()
            .collect();

        if self.config.persistent && !ended.is_empty() {
            step.persist(
                ended
                    .iter()
                    .flat_map(|user| self.entry_writes(user, None))
                    .collect(),
            );
        }

        for user in ended.iter() {
            self.set_affiliation(user, None, None, step);
        }
    }

    /// Whether a group grants this room, the room does not exist, and the stanza is its first use.
    pub(super) fn creates_granted(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        !self.exists()
            && !self.granted.is_empty()
            && !self.writing.is_busy()
            && is_first_use(stanza, env)
    }

    /// Creates a granted room when a user wants to enter it. Otherwise the first user would own it,
    /// and could open it to all.
    ///
    /// The room is persistent, hidden and members-only. It shows real addresses,
    /// which encryption needs.
    pub(super) fn create_if_granted(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let Some(list) = self
            .granted
            .lists
            .first()
            .filter(|_| self.creates_granted(stanza, step))
        else {
            return;
        };

        let config = Config {
            name: list.name().to_owned(),
            persistent: true,
            public: false,
            members_only: true,
            allow_invites: false,
            whois: Whois::Anyone,
            ..Config::initial(step.options)
        };

        // As in any creation, the room begins locked and temporary. `reconfigure` then unlocks it
        // with the real configuration, without waiting for the store.
        self.create(false, step);
        step.persist(self.writes_for_whole_room(&config));
        self.reconfigure(config, None, step);
    }
}

/// Whether a user asks for a room or enters it, or the API writes to it.
pub(super) fn is_first_use(stanza: &Stanza, env: &Env<'_>) -> bool {
    let is_disco = stanza.is_request()
        && stanza
            .payload
            .as_ref()
            .is_some_and(|it| *it.ns == *ns::DISCO_INFO);
    let is_of_user = stanza
        .from
        .as_ref()
        .is_some_and(|from| !env.options.is_host_address(from));
    // A message of the API has a trace for whose result the API waits.
    let is_of_api =
        stanza.kind == Kind::Message(MessageType::Groupchat) && stanza.trace.is_awaited();
    let enters =
        stanza.kind == Kind::Presence(PresenceType::Available) || is_mucsub(stanza, "subscribe");

    is_of_api || is_of_user && (is_disco || enters)
}
