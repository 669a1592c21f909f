//! Permissions to change affiliations and roles (XEP-0045 §8.2–8.5, §9, §10.3–10.8).
//!
//! `administer` checks all items of a request here before it applies any. `affiliation` treats an
//! administrator of the service as a room owner, and `own_affiliation` does not.

use std::collections::{BTreeSet, HashMap};

use jid::BareJid;

use super::Room;
use super::admin::Item;
use super::affiliation_lists::AffiliationLists;
use super::affiliations::{Affiliation, Role};
use super::errors::{lists_full, no_occupant, owners_only};
use super::nick_index::comparable;
use crate::entities::machine::Env;
use crate::model::authorization::Requester;
use crate::stanza::{Condition, Stanza, StanzaError};

impl Room {
    /// Checks whether this user can make this change.
    pub(super) fn check_permission(
        &self,
        item: &Item,
        iq: &Stanza,
        user: &Requester,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        match item {
            Item::Role { nick, role, .. } => self.check_role_change(nick, *role, iq, user, env),
            Item::Affiliation {
                user: target,
                affiliation,
                nick,
                ..
            } => {
                // An item can also reserve a nickname for the user. An empty one reserves nothing.
                let requested = nick
                    .as_ref()
                    .map(|nick| comparable(nick))
                    .filter(|requested| !requested.is_empty());
                if requested.is_some_and(|requested| self.nick_is_free(&requested, target).is_err())
                {
                    return Err(Condition::Conflict.text("This nickname belongs to another user."));
                }

                self.check_affiliation_change(target, *affiliation, user, env)
            }
        }
    }

    /// Checks whether the sender of `iq` may give the occupant `nick` this role.
    fn check_role_change(
        &self,
        nick: &str,
        role: Role,
        iq: &Stanza,
        user: &Requester,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        if !self.is_moderator(iq, user, env) {
            return Err(Condition::Forbidden.text("Only moderators may do that."));
        }

        let target = self.occupants.by_nickname(nick).ok_or_else(no_occupant)?;
        let own = self.affiliation(user, env);
        // The lowest affiliation among the target's clients, administrative roles included.
        let theirs = self.occupant_affiliation(target, env);
        let is_admin = own >= Affiliation::Admin;
        let itself = target.user == user.account;

        // A new role of `None` is a kick. The arms that return an error themselves give another one
        // than `higher_rank`.
        let allowed = match (target.role, role) {
            (old, new) if old == new => true,
            // Only administrators can remove moderators (§8.2, §5.1.3).
            (Role::Moderator, Role::None) => itself || (is_admin && theirs <= own),
            (_, Role::None) => theirs <= own,
            // Only administrators can make moderators (§9.6).
            (_, Role::Moderator) => return if is_admin { Ok(()) } else { Err(admins_only()) },
            // Administrators cannot lose the moderator role (§9.7).
            (Role::Moderator, _) if theirs >= Affiliation::Admin => false,
            (Role::Moderator, _) => return if is_admin { Ok(()) } else { Err(admins_only()) },
            // Voice cannot be taken from users with the same or a higher affiliation (§8.4).
            (_, Role::Visitor) => {
                theirs < Affiliation::Admin && (theirs < own || theirs == Affiliation::None)
            }
            (_, Role::Participant) => true,
        };

        if allowed { Ok(()) } else { Err(higher_rank()) }
    }

    /// Checks whether `user` may give `target` the affiliation `new`.
    fn check_affiliation_change(
        &self,
        target: &BareJid,
        new: Affiliation,
        user: &Requester,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        let own = self.affiliation(user, env);
        let old = self.own_affiliation(target);

        if own < Affiliation::Admin {
            return Err(admins_only());
        }
        // Users cannot ban themselves (§9.1).
        if new == Affiliation::Outcast && (*target == user.account || is_domain_of(target, user)) {
            return Err(Condition::Conflict.text("You cannot ban yourself."));
        }

        if own < Affiliation::Owner {
            if old >= Affiliation::Admin {
                return Err(higher_rank());
            }
            if new >= Affiliation::Admin {
                return Err(owners_only());
            }
        }

        if new == Affiliation::None
            && self.granted.includes(target)
            && !self.affiliations.contains(target)
        {
            let text = "This user is a member through a shared group. Ban the user, or ask an administrator of the server.";
            return Err(Condition::NotAllowed.text(text));
        }

        // Administrators of the service own the room, also if no list names them. A lower
        // affiliation would not remove these rights, so nobody else may give them one.
        //
        // They may lower their own affiliation, for example to leave the list of owners. They still
        // act as owners whenever they log in with a credential that has administrative rights.
        if self.is_owned_by_role(target, env) && new < Affiliation::Owner && *target != user.account
        {
            return Err(
                Condition::NotAllowed.text("This user administers the server and owns every room.")
            );
        }

        Ok(())
    }

    /// Whether an address owns the room whatever its lists say. The address of another hosted domain
    /// stands for its users, whom an owner can ban.
    pub(super) fn is_owned_by_role(&self, user: &BareJid, env: &Env<'_>) -> bool {
        let service = self.address.domain().as_str();
        let domain_of = |host: &str| Some(env.options.domains.find(host)?.0.name.clone());
        let is_own_host = env.options.is_host_address(user)
            && domain_of(user.domain().as_str()) == domain_of(service);
        is_own_host || env.options.is_administrator(user, service)
    }
}

/// Checks that the items reserve no two nicknames that look the same. [`Room::check_permission`]
/// compares a nickname only with those that the room has already.
pub(super) fn has_distinct_nicks(items: &[Item]) -> Result<(), StanzaError> {
    let mut holders = HashMap::new();
    for item in items {
        if let Item::Affiliation {
            user,
            affiliation,
            nick: Some(nick),
            ..
        } = item
            && *affiliation >= Affiliation::Member
            && !nick.is_empty()
            && let Some(other) = holders.insert(comparable(nick), user)
        {
            let text = format!("The request gives {other} and {user} the same nickname.");
            return Err(Condition::NotAcceptable.text(text));
        }
    }
    Ok(())
}

/// A room keeps at least one owner (§10.4).
pub(super) fn keeps_an_owner(
    affiliations: &AffiliationLists,
    items: &[Item],
) -> Result<(), StanzaError> {
    let before: BTreeSet<_> = affiliations.users_with(Affiliation::Owner).collect();

    let mut after = before.clone();
    for item in items {
        match item {
            Item::Affiliation {
                user,
                affiliation: Affiliation::Owner,
                ..
            } => after.insert(user),
            Item::Affiliation { user, .. } => after.remove(user),
            Item::Role { .. } => false,
        };
    }

    // A room can lack an owner already, for example if a shared group or the API has created
    // it. Its changes must still pass.
    if after.is_empty() && !before.is_empty() {
        return Err(Condition::Conflict.text("A room needs at least one owner."));
    }
    Ok(())
}

/// Checks that the affiliations which these items add fit into `limits.room_affiliations_max`.
pub(super) fn fits_lists(
    affiliations: &AffiliationLists,
    items: &[Item],
    env: &Env<'_>,
) -> Result<(), StanzaError> {
    let new = |item: &&Item| match item {
        Item::Affiliation {
            user, affiliation, ..
        } => {
            *affiliation != Affiliation::None
                && affiliations
                    .get(user)
                    .is_none_or(|entry| entry.self_registered)
        }
        Item::Role { .. } => false,
    };

    // Users who have registered themselves do not count here. They have their own limit
    // (`fits_registration`).
    let counted = affiliations.len() - affiliations.self_registered().count();
    let count = counted + items.iter().filter(new).count();
    if count > env.options.limits.room_affiliations_max && items.iter().any(|item| new(&item)) {
        return Err(lists_full());
    }

    Ok(())
}

fn admins_only() -> StanzaError {
    Condition::Forbidden.text("Only administrators and owners of this room may do that.")
}

fn higher_rank() -> StanzaError {
    Condition::NotAllowed.text("You may not do that to a user of this rank.")
}

/// Whether the JID is the domain of the user.
pub(super) fn is_domain_of(domain: &BareJid, user: &BareJid) -> bool {
    domain.node().is_none() && domain.domain() == user.domain()
}
