//! Lists of affiliations and roles, and changes to them (XEP-0045 §8.2–8.5, §9, §10.3–10.8). Either
//! all items of a request take effect or none.
//!
//! A request is parsed into `Item`s and checked (`administer`). A persistent room then writes the
//! new affiliations to the store. Only after that write does the room apply the items and tell the
//! occupants (`apply_items`).
//!
//! A change of the lists also changes their version (XEP-0463, `versions.rs`).
//!
//! `own_affiliation` comes from the room's lists and shared groups. `affiliation` is the same,
//! except that administrators of the service and the server itself count as owners. An address
//! without a local part stands for a whole domain in a ban.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use minidom::Element;

use super::affiliation_lists::AffiliationLists;
use super::affiliations::{Affiliation, Entry, Role};
use super::broadcast::{Audience, Cause, Notice};
use super::budget::changed_by;
use super::config::Config;
use super::errors::{malformed, no_occupant};
use super::occupants::Occupant;
use super::pending_broadcasts::OccupantUpdate;
use super::permissions::{fits_lists, has_distinct_nicks, keeps_an_owner};
use super::settings::LIST_READERS;
use super::versions::CHANGES_MAX;
use super::{Change, Room};
use crate::entities::machine::{Env, Machine, Step};
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::Write;
use crate::xml::{Build, el};

/// The maximum number of occupants in the list of a role, which is one stanza.
const ROLE_ITEMS_MAX: usize = 5_000;
/// The maximum length of a reason, in bytes. The room stores reasons and sends
/// them to all occupants.
pub const REASON_BYTES_MAX: usize = 2_048;

/// The element in the answer to the administration API that says that its request changed nothing.
pub const UNCHANGED: &str = "unchanged";

/// An `<item/>` of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// The new role of an occupant, given by nickname.
    Role {
        nick: String,
        role: Role,
        reason: Option<String>,
    },
    /// The new affiliation of a user, with the new reserved nickname if that changes too.
    Affiliation {
        user: BareJid,
        affiliation: Affiliation,
        nick: Option<String>,
        reason: Option<String>,
        /// See [`Entry::self_registered`].
        self_registered: bool,
    },
}

/// Who has requested a change.
#[derive(Clone, Copy)]
struct Changer<'a> {
    /// The nickname of the sender, if the sender is in the room.
    nick: Option<&'a String>,
    /// The account of the sender. `None`: the server has sent the request.
    account: Option<&'a BareJid>,
}

impl Item {
    /// The item that removes the entry of a user.
    pub(super) fn removal(user: &BareJid) -> Self {
        Self::Affiliation {
            user: user.clone(),
            affiliation: Affiliation::None,
            nick: None,
            reason: None,
            self_registered: false,
        }
    }

    /// The nickname or the address that the item names.
    fn target(&self) -> (Option<&str>, Option<&BareJid>) {
        match self {
            Self::Role { nick, .. } => (Some(nick), None),
            Self::Affiliation { user, .. } => (None, Some(user)),
        }
    }

    /// The user whose affiliation changes.
    pub(super) fn user(&self) -> Option<&BareJid> {
        match self {
            Self::Affiliation { user, .. } => Some(user),
            Self::Role { .. } => None,
        }
    }

    /// Whether the item makes the user an administrator or an owner.
    pub(super) fn is_promotion(&self) -> bool {
        match self {
            Self::Affiliation { affiliation, .. } => *affiliation >= Affiliation::Admin,
            Self::Role { .. } => false,
        }
    }

    /// Whether the lists already have the entry that the item sets.
    pub(super) fn is_fulfilled(
        &self,
        affiliations: &AffiliationLists,
        iq: &Stanza,
        env: &Env<'_>,
    ) -> bool {
        self.user().is_some_and(|user| {
            affiliations.get(user) == self.entry(affiliations, iq, env).as_ref()
        })
    }

    /// The entry of a user after this item; `None` removes the entry.
    pub(super) fn entry(
        &self,
        affiliations: &AffiliationLists,
        iq: &Stanza,
        env: &Env<'_>,
    ) -> Option<Entry> {
        let Item::Affiliation {
            user,
            affiliation,
            nick,
            reason,
            self_registered,
        } = self
        else {
            return None;
        };

        let old = affiliations.nick_of(user).map(ToOwned::to_owned);
        // Outcasts have no reserved nickname (§9.1). An empty nickname removes the
        // reservation (§9.5).
        let nick = nick
            .clone()
            .or(old)
            .filter(|nick| !nick.is_empty() && *affiliation != Affiliation::Outcast);

        // `granted_by` names the user who first made this user a member. A later change by somebody
        // else does not replace it.
        let by = changer(iq, env);
        let granted_by = match affiliations
            .get(user)
            .filter(|old| old.affiliation >= Affiliation::Member)
        {
            Some(old) if by.as_ref().is_some_and(|by| by != user) => old.granted_by.clone(),
            _ => by.filter(|_| *affiliation >= Affiliation::Member),
        };

        let entry = Entry {
            affiliation: *affiliation,
            nick,
            reason: reason.clone(),
            self_registered: *self_registered,
            granted_by,
        };
        (*affiliation != Affiliation::None).then_some(entry)
    }
}

impl Room {
    /// Answers with a list, by affiliation or by role.
    pub(super) fn list(&self, iq: &Stanza, user: &Requester, step: &mut Step<'_, Self>) {
        let query = iq.child("query", ns::MUC_ADMIN);
        let item = query
            .as_ref()
            .and_then(|query| query.get_child("item", ns::MUC_ADMIN));
        let affiliation = item
            .and_then(|item| item.attr("affiliation"))
            .and_then(Affiliation::parse);
        let role = item
            .and_then(|item| item.attr("role"))
            .and_then(Role::parse);

        let may = match (affiliation, role) {
            (Some(affiliation), None) => self.may_list(affiliation, user, step),
            (None, Some(_)) => self.is_moderator(iq, user, step),
            _ => return step.refuse(iq, malformed("it names neither an affiliation nor a role")),
        };
        if !may {
            return step.refuse(iq, Condition::Forbidden.text("You may not see this list."));
        }

        let has_role = |occupant: &&Occupant| Some(occupant.role) == role;
        if affiliation.is_none() && self.occupants.iter().filter(has_role).count() > ROLE_ITEMS_MAX
        {
            let text = format!(
                "More than {ROLE_ITEMS_MAX} occupants have this role, so the room cannot list them."
            );
            return step.refuse(iq, Condition::ResourceConstraint.text(text));
        }

        // The API reads a long list in pages (XEP-0059). A user always gets the whole list.
        let page = query
            .as_ref()
            .and_then(|query| query.get_child("set", ns::RSM))
            .filter(|_| step.options.is_host_address(user));
        let bound = |name: &str| Some(page?.get_child(name, ns::RSM)?.text());
        let after = bound("after").unwrap_or_default();
        let max = bound("max").and_then(|max| max.parse().ok());

        let items: Vec<_> = match (affiliation, role) {
            (Some(affiliation), _) => {
                self.affiliated(affiliation, &after, max.unwrap_or(usize::MAX))
            }
            (None, _) => self
                .occupants
                .iter()
                .filter(has_role)
                .map(occupant_item)
                .collect(),
        };

        step.route(iq.result(Some(&el("query", ns::MUC_ADMIN).children_of(items))));
    }

    /// The list items for the first `max` users with this affiliation whose addresses follow
    /// `after`. Members also include up to `max` such members of shared groups.
    fn affiliated(&self, affiliation: Affiliation, after: &str, max: usize) -> Vec<Element> {
        let entries = self
            .affiliations
            .iter()
            .filter(|(user, entry)| entry.affiliation == affiliation && user.as_str() > after)
            .take(max);

        let granted = (affiliation == Affiliation::Member).then(|| self.granted_members());
        let granted = granted.into_iter().flatten();
        let granted = granted.filter(|user| user.as_str() > after).take(max);
        let member = |user: &BareJid| {
            el("item", ns::MUC_ADMIN)
                .with("affiliation", "member")
                .with("jid", user.as_str())
        };

        let own = entries.map(|(user, entry)| {
            let reason = entry
                .reason
                .as_ref()
                .map(|reason| el("reason", ns::MUC_ADMIN).text_of(reason));
            el("item", ns::MUC_ADMIN)
                .with("affiliation", entry.affiliation.name())
                .with("jid", user.as_str())
                .with_some("nick", entry.nick.as_ref())
                .children_of(reason)
        });

        own.chain(granted.map(member)).collect()
    }

    /// Administrators can read all lists except those of higher affiliations. In a non-anonymous
    /// room members can read the member lists (§9.5, §10.5, §10.8).
    pub(super) fn may_list(&self, list: Affiliation, user: &Requester, env: &Env<'_>) -> bool {
        let own = self.affiliation(user, env);

        // `admits` checks that the user may read the room's content at all.
        self.admits(own, user, env)
            && self
                .config
                .is_list_visible(list, own, || self.has_user(user))
            && (own >= Config::list_editor(list) || !self.withholds_lists(user, own))
    }

    /// Whether an imported room refuses this user the lists, as its old server did.
    fn withholds_lists(&self, user: &BareJid, own: Affiliation) -> bool {
        // The members of a members-only room need the lists for encryption.
        let Some(readers) = self
            .setting(LIST_READERS)
            .filter(|_| !self.config.members_only)
        else {
            return false;
        };

        // Anybody who can enter the room can register with it.
        let entry = self.affiliations.get(user);
        let is_registered = own == Affiliation::Member
            && entry.is_some_and(|it| it.self_registered)
            && !self.granted.includes(user);
        readers != Affiliation::Member.name() || own < Affiliation::Member || is_registered
    }

    /// Whether the sender of a request may act as a moderator.
    pub fn is_moderator(&self, iq: &Stanza, user: &Requester, env: &Env<'_>) -> bool {
        let role = self.sender(iq).map_or(Role::None, |sender| sender.role);
        role == Role::Moderator || self.affiliation(user, env) >= Affiliation::Admin
    }

    /// Handles a request that changes affiliations or roles.
    pub(super) fn administer(&mut self, iq: Stanza, user: &Requester, step: &mut Step<'_, Self>) {
        // Errors about the items would reveal which nicknames are in use.
        if !self.is_moderator(&iq, user, step) {
            return step.refuse(
                &iq,
                Condition::Forbidden
                    .text("Only moderators and administrators of this room may do that."),
            );
        }

        let items = iq
            .child("query", ns::MUC_ADMIN)
            .ok_or_else(|| malformed("it is empty"));
        let items = items.and_then(|query| self.parse_items(&query));
        let checked = items.and_then(|items| {
            items
                .iter()
                .try_for_each(|item| self.check_permission(item, &iq, user, step))?;
            has_distinct_nicks(&items)?;
            keeps_an_owner(&self.affiliations, &items)?;
            fits_lists(&self.affiliations, &items, step)?;
            // The rate limit applies to the broadcasts that the items cause.
            self.charge_changes(changed_by(&self.occupants, &items), user, step)?;
            Ok(items)
        });

        match checked {
            Ok(items) => self.store_and_apply(items, iq, step),
            Err(error) => step.refuse(&iq, error),
        }
    }

    /// Applies permitted items after the store has written them.
    pub(super) fn store_and_apply(
        &mut self,
        items: Vec<Item>,
        iq: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let writes = if self.config.persistent {
            self.affiliation_writes(&items, &iq, step)
        } else {
            vec![]
        };

        // Without writes, the items are applied at once. Otherwise later changes wait for the
        // store, and a failed write refuses the request.
        self.store_then(writes, iq, step, move |room, iq, step| {
            room.apply_items(items, iq, step)
        });
    }

    /// Parses the items of a request. A request without any item is an error.
    fn parse_items(&self, query: &Element) -> Result<Vec<Item>, StanzaError> {
        let items = query
            .children()
            .filter(|child| child.is("item", ns::MUC_ADMIN));
        let mut items = items
            .map(|item| self.read_item(item))
            .collect::<Result<Vec<_>, _>>()?;

        // All occupants are told of each change, so a request can change each role and each
        // affiliation once. The last item counts.
        let mut seen = BTreeSet::new();
        let mut is_last: Vec<_> = items
            .iter()
            .rev()
            .map(|item| seen.insert(item.target()))
            .collect();
        items.retain(|_| is_last.pop().unwrap_or_default());

        if items.is_empty() {
            Err(malformed("it changes nothing"))
        } else {
            Ok(items)
        }
    }

    pub(super) fn read_item(&self, item: &Element) -> Result<Item, StanzaError> {
        let reason = item
            .get_child("reason", ns::MUC_ADMIN)
            .map(Element::text)
            .filter(|reason| !reason.is_empty());
        if reason
            .as_ref()
            .is_some_and(|reason| reason.len() > REASON_BYTES_MAX)
        {
            return Err(Condition::NotAcceptable.text("The reason is too long."));
        }

        let jid = item.attr("jid").map(Jid::new).transpose()?;
        let nick = item.attr("nick").map(ToOwned::to_owned);
        // An item changes either the affiliation or the role (§17.4).
        match (item.attr("affiliation"), item.attr("role")) {
            (Some(affiliation), None) => {
                let affiliation = Affiliation::parse(affiliation)
                    .ok_or_else(|| malformed("there is no such affiliation"))?;
                let (user, nick) = match (jid, nick) {
                    (Some(jid), nick) => (jid.into_bare(), nick),
                    // Some clients send only the nickname.
                    (None, Some(nick)) => {
                        let nick = self.normalize_nick(&nick)?;
                        (
                            self.occupants
                                .by_nickname(&nick)
                                .ok_or_else(no_occupant)?
                                .user
                                .clone(),
                            None,
                        )
                    }
                    (None, None) => return Err(malformed("it names no user")),
                };
                let nick = nick.map(|nick| self.normalize_nick(&nick)).transpose()?;
                Ok(Item::Affiliation {
                    user,
                    affiliation,
                    nick,
                    reason,
                    self_registered: false,
                })
            }
            (None, Some(role)) => {
                let role = Role::parse(role).ok_or_else(|| malformed("there is no such role"))?;
                let nick =
                    self.normalize_nick(&nick.ok_or_else(|| malformed("it names no user"))?)?;
                Ok(Item::Role { nick, role, reason })
            }
            _ => Err(malformed("it must change either an affiliation or a role")),
        }
    }

    /// Normalises a nickname as in an occupant JID. An empty nickname stays empty.
    pub(super) fn normalize_nick(&self, nick: &str) -> Result<String, StanzaError> {
        if nick.is_empty() {
            return Ok(String::new());
        }

        Ok(self
            .address
            .with_resource_str(nick)?
            .resource()
            .as_str()
            .to_owned())
    }

    /// Applies permitted and stored items. Removed occupants are told first, then the sender, then
    /// all others (§8.2).
    pub(super) fn apply_items(&mut self, items: Vec<Item>, iq: &Stanza, step: &mut Step<'_, Self>) {
        let is_fulfilled = |item: &Item| item.is_fulfilled(&self.affiliations, iq, step);
        // A configuration form also ends here, and can change more than its items.
        let is_unchanged = step.options.is_node_request(iq)
            && iq
                .payload
                .as_ref()
                .is_some_and(|it| *it.ns == *ns::MUC_ADMIN)
            && items.iter().all(is_fulfilled);
        let answer = is_unchanged.then(|| el(UNCHANGED, ns::INSPECTION));
        let updates = self.change_lists(items, iq, step);

        step.route(iq.result(answer.as_ref()));
        // `announce` tells the other occupants. It spreads many changes over several steps.
        self.announce(updates, step);
        self.follow_subscribers(step);
        // Ends only a temporary or still locked room whose last occupant was removed.
        self.destroy_if_empty(step);
    }

    /// Applies stored items, and tells the occupants whom they concern. The caller passes the
    /// result to `announce`.
    pub(super) fn change_lists(
        &mut self,
        items: Vec<Item>,
        iq: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Vec<OccupantUpdate> {
        let actor = self.sender(iq).map(|sender| sender.nick().to_owned());
        let by = changer(iq, step);
        let mut updates = Vec::new();
        // A request with more items does not announce the changes of absent users, nor versions.
        // Clients read the lists when they next enter.
        let are_few = items.len() <= CHANGES_MAX;
        let bans_domains = items
            .iter()
            .any(|item| item.user().is_some_and(|user| user.node().is_none()));

        for item in items {
            // The version before this item. It is `None` if no client in the room uses versions.
            let version = if are_few {
                self.version_if_wanted()
            } else {
                None
            };
            // A larger request invites nobody, because one request must not cause
            // thousands of messages.
            if let Some(user) = self.new_member(&item).filter(|_| are_few) {
                self.invite_new_member(user, iq, step);
            }

            // If the administration API grants the affiliation, the member also gets a nickname,
            // under which it can write without entering (`members.rs`).
            let managed = item
                .user()
                .filter(|_| step.options.is_node_request(iq))
                .cloned();
            let entry = item.entry(&self.affiliations, iq, step);
            let absent = self.apply_item(
                item,
                entry,
                Changer {
                    nick: actor.as_ref(),
                    account: by.as_ref(),
                },
                version.clone(),
                &mut updates,
                step,
            );

            // Only local members get a nickname. The affiliation does not depend on it.
            if let Some(user) = &managed {
                drop(self.assign_nick(user, step));
            }
            if let Some((user, old)) = absent.filter(|_| are_few) {
                self.broadcast_absent_affiliation(&user, old, version, step);
            }
        }

        if bans_domains {
            self.remove_outcasts(actor.as_ref(), &mut updates, step);
        }
        updates
    }

    /// The writes that store the new affiliations.
    pub(super) fn affiliation_writes(
        &self,
        items: &[Item],
        iq: &Stanza,
        env: &Env<'_>,
    ) -> Vec<Write> {
        let write = |item: &Item| {
            let user = item.user()?;
            let entry = item.entry(&self.affiliations, iq, env);
            Some(self.entry_writes(user, entry.as_ref()))
        };
        items.iter().filter_map(write).flatten().collect()
    }

    /// Applies an item. If it concerns a user who is not in the room, returns the user and
    /// the old affiliation.
    fn apply_item(
        &mut self,
        item: Item,
        entry: Option<Entry>,
        Changer {
            nick: actor,
            account: by,
        }: Changer<'_>,
        version: Option<String>,
        updates: &mut Vec<OccupantUpdate>,
        step: &mut Step<'_, Self>,
    ) -> Option<(BareJid, Affiliation)> {
        match item {
            Item::Role { nick, role, reason } => {
                let occupant = self.occupants.by_nickname(&nick).cloned()?;
                let codes = if role == Role::None {
                    vec![307]
                } else {
                    vec![]
                };
                let notice = Notice {
                    codes,
                    reason,
                    actor: actor.cloned(),
                    ..Notice::default()
                };

                updates.push(self.set_role(occupant, role, notice, step));
                None
            }
            Item::Affiliation { user, reason, .. } => {
                let old = self.own_affiliation(&user);
                // Changes the entry in memory, and tells features and event receivers. It
                // tells no occupant.
                self.set_affiliation(&user, entry, by, step);
                let versions = self.versions_since(version);

                let here: Vec<_> = self.occupants.of_user(&user).cloned().collect();
                let is_absent = here.is_empty();

                for occupant in here {
                    // An occupant who administers the service remains an owner,
                    // whatever its entry says.
                    let now = self.occupant_affiliation(&occupant, step);
                    let reason = reason.clone();
                    let versions = versions.clone();
                    let notice = Notice {
                        reason,
                        actor: actor.cloned(),
                        versions,
                        ..Notice::default()
                    };
                    updates.push(self.reaffiliate(occupant, now, notice, step));
                }

                is_absent.then_some((user, old))
            }
        }
    }

    /// Removes the occupants whose domain was banned. One pass covers any number of domains.
    fn remove_outcasts(
        &mut self,
        actor: Option<&String>,
        updates: &mut Vec<OccupantUpdate>,
        step: &mut Step<'_, Self>,
    ) {
        let is_banned = |occupant: &&Occupant| {
            self.occupant_affiliation(occupant, step) == Affiliation::Outcast
        };
        for occupant in self
            .occupants
            .iter()
            .filter(is_banned)
            .cloned()
            .collect::<Vec<_>>()
        {
            let reason = self
                .affiliations
                .get(&occupant.user.to_domain())
                .and_then(|entry| entry.reason.clone());

            let notice = Notice {
                reason,
                actor: actor.cloned(),
                ..Notice::default()
            };
            updates.push(self.reaffiliate(occupant, Affiliation::Outcast, notice, step));
        }
    }

    /// The user who becomes a member by an item, and is not in the room.
    fn new_member<'a>(&self, item: &'a Item) -> Option<&'a BareJid> {
        let Item::Affiliation {
            user,
            affiliation: Affiliation::Member,
            ..
        } = item
        else {
            return None;
        };

        (self.own_affiliation(user) == Affiliation::None && !self.has_user(user)).then_some(user)
    }

    /// Invites a new member of a members-only room (§9.5).
    fn invite_new_member(&mut self, user: &BareJid, iq: &Stanza, step: &mut Step<'_, Self>) {
        if let Some(from) = iq.from.as_ref().filter(|_| self.config.members_only) {
            self.send_invitation(
                user.clone().into(),
                &from.to_bare().into(),
                std::iter::empty(),
                None,
                step,
            );
        }
    }

    /// Gives an occupant the affiliation `now` and the role that follows from it. An outcast is
    /// removed, and so is a non-member who needs an invitation.
    pub(super) fn reaffiliate(
        &mut self,
        mut occupant: Occupant,
        now: Affiliation,
        notice: Notice,
        step: &mut Step<'_, Self>,
    ) -> OccupantUpdate {
        let code = if now == Affiliation::Outcast {
            Some(301)
        } else if now < Affiliation::Member
            && (self.config.members_only
                || self.excludes(&Requester::of(&occupant.shown().jid), step))
        {
            Some(321)
        } else {
            None
        };
        let role = if code.is_some() {
            Role::None
        } else {
            occupant.role.after(occupant.affiliation, now, &self.config)
        };

        let notice = Notice {
            codes: code.into_iter().collect(),
            ..notice
        };
        occupant.affiliation = now;
        self.set_role(occupant, role, notice, step)
    }

    /// Gives an occupant this role and the affiliation in `occupant`, and tells that occupant.
    /// Without a role the occupant is removed. The caller passes the result to `announce`, which
    /// tells the others.
    pub(super) fn set_role(
        &mut self,
        mut occupant: Occupant,
        role: Role,
        notice: Notice,
        step: &mut Step<'_, Self>,
    ) -> OccupantUpdate {
        // The configuration can exclude whole roles from the broadcast of presence.
        let was_shown = self.config.broadcasts(occupant.role);
        let gains_real_jids = !self.config.sees_jids(occupant.role) && self.config.sees_jids(role);
        occupant.role = role;

        if role == Role::None {
            self.remove(&occupant, &notice, step);
        } else {
            self.commit(
                Change::AffiliationAndRole(occupant.nick().to_owned(), occupant.affiliation, role),
                step,
            );
            self.send_presence(
                &occupant,
                // An occupant can have several connections. `shown` is the one whose
                // presence others see.
                &occupant.shown().presence,
                &notice,
                Audience::Own,
                step,
            );
        }

        OccupantUpdate {
            occupant,
            notice: Notice {
                cause: Cause::Rank,
                ..notice
            },
            was_shown,
            gains_real_jids,
        }
    }
}

/// The user who sends a request. `None`: the server sends it.
fn changer(iq: &Stanza, env: &Env<'_>) -> Option<BareJid> {
    iq.from
        .as_ref()
        .filter(|from| !env.options.is_host_address(from))
        .map(Jid::to_bare)
}

fn occupant_item(occupant: &Occupant) -> Element {
    el("item", ns::MUC_ADMIN)
        .with("affiliation", occupant.affiliation.name())
        .with("role", occupant.role.name())
        .with("nick", occupant.nick())
        .with("jid", occupant.shown().jid.as_str())
}
