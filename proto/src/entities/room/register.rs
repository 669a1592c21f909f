//! Registration with a room (XEP-0045 §7.10): the user becomes a member and the
//! nickname is reserved.
//!
//! Such a membership is *self-registered*. It gives no lasting right: it ends when the room
//! becomes *restricted*, which means members-only, moderated or protected by a password.

use std::collections::BTreeSet;

use jid::BareJid;

use super::Room;
use super::admin::Item;
use super::affiliation_lists::AffiliationLists;
use super::affiliations::Affiliation;
use super::budget::changed_by;
use super::config::Config;
use super::errors::{lists_full, malformed};
use super::join::nickname_taken;
use super::nick_index::comparable;
use crate::entities::machine::{Env, Step};
use crate::form::{Field, Form, FormKind};
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The field for the wanted nickname.
const NICK: &str = "muc#register_roomnick";

impl Room {
    /// Answers with the registered nickname, or with the registration form.
    pub(super) fn show_registration(
        &self,
        iq: &Stanza,
        user: &Requester,
        step: &mut Step<'_, Self>,
    ) {
        let query = el("query", ns::REGISTER);
        if let Some(nick) = self.affiliations.nick_of(user) {
            let username = el("username", ns::REGISTER).text_of(nick);
            let query = query.child(el("registered", ns::REGISTER)).child(username);
            return step.route(iq.result(Some(&query)));
        }

        if let Err(error) = self.may_register(user, step) {
            return step.refuse(iq, error);
        }

        let instructions = "Choose a nickname. Nobody else can use it in this room.";
        let form = Form::new(FormKind::Form, ns::MUC_REGISTER)
            .title("Registration with the room")
            .instructions(instructions)
            .field(Field::text(NICK).label("Nickname").required());
        let query = query
            .child(el("instructions", ns::REGISTER).text_of(instructions))
            .child(form.to_element());

        step.route(iq.result(Some(&query)));
    }

    /// Registers the sender, or removes the registration.
    pub(super) fn register(&mut self, iq: Stanza, user: &Requester, step: &mut Step<'_, Self>) {
        let charged = self
            .registration(&iq, user, step)
            .map(|item| vec![item])
            .and_then(|items| {
                // The change is broadcast, so the room's rate limit applies.
                self.charge_changes(changed_by(&self.occupants, &items), user, step)?;
                Ok(items)
            });

        match charged {
            Ok(items) => self.store_and_apply(items, iq, step),
            Err(error) => step.refuse(&iq, error),
        }
    }

    /// Checks a request to register or to unregister, and returns the change of
    /// affiliation that it asks for.
    fn registration(
        &self,
        iq: &Stanza,
        user: &Requester,
        env: &Env<'_>,
    ) -> Result<Item, StanzaError> {
        let query = iq
            .child("query", ns::REGISTER)
            .ok_or_else(|| malformed("it is empty"))?;

        let listed = self
            .affiliations
            .get(&user.account)
            .map(|entry| entry.affiliation)
            .unwrap_or_default();
        // A membership that somebody else has granted does not become self-registered by
        // adding a nickname.
        let self_registered = self
            .affiliations
            .get(&user.account)
            .is_none_or(|entry| entry.self_registered)
            && !self.is_service_admin(user, env);
        let change = |affiliation, nick| Item::Affiliation {
            user: user.account.clone(),
            affiliation,
            nick: Some(nick),
            reason: None,
            self_registered,
        };

        // An empty nickname ends the reservation. A member also loses the membership, but an
        // administrator or owner of the room keeps the affiliation.
        if query.has_child("remove", ns::REGISTER) {
            return match listed {
                Affiliation::Outcast => Err(banned()),
                Affiliation::None => {
                    Err(Condition::RegistrationRequired.text("You are not registered here."))
                }
                Affiliation::Member => Ok(change(Affiliation::None, String::new())),
                Affiliation::Admin | Affiliation::Owner => Ok(change(listed, String::new())),
            };
        }

        self.may_register(user, env)?;
        let form = Form::inside(&query)?.filter(|form| form.kind == FormKind::Submit);
        let form = form.ok_or_else(|| malformed("there is no submitted form in it"))?;
        let nick = self.normalize_nick(form.value(NICK).unwrap_or_default().trim())?;

        let requested = comparable(&nick);
        if requested.is_empty() {
            return Err(malformed("it has no nickname"));
        }
        // The first check covers the present occupants. The second covers nicknames that are
        // reserved for users who may be absent.
        if self.occupants.is_taken(&requested, user) || self.is_reserved(&requested, user) {
            return Err(nickname_taken());
        }

        Ok(change(listed.max(Affiliation::Member), nick))
    }

    /// Members can register. Others can only register if they could enter and speak anyway, so that
    /// membership gives them nothing else. They cannot fill the lists of the room, which
    /// administrators need.
    fn may_register(&self, user: &Requester, env: &Env<'_>) -> Result<(), StanzaError> {
        match self.affiliation(user, env) {
            Affiliation::Outcast => Err(banned()),
            _ if self.excludes(user, env) => Err(not_a_member()),
            // For a member, `shows_content` is false outside a room that has a password, or that
            // the operator's delivery rules forbid to that member.
            Affiliation::Member if !self.shows_content(user, env) => {
                Err(Condition::NotAuthorized.text("Enter this room with its password first."))
            }
            Affiliation::None if self.config.is_restricted() => Err(not_a_member()),
            Affiliation::None if !fits_registration(&self.affiliations, user, env) => {
                Err(lists_full())
            }
            _ => Ok(()),
        }
    }
}

/// Whether one more stranger can register. Strangers may use half of `room_affiliations_max`,
/// and one origin a quarter of that half.
fn fits_registration(affiliations: &AffiliationLists, user: &BareJid, env: &Env<'_>) -> bool {
    let origin = env.options.quota_key(user);
    let max = env.options.limits.room_affiliations_max / 2;
    let related = affiliations
        .self_registered()
        .filter(|other| env.options.quota_key(other) == origin);

    affiliations.self_registered().count() < max && related.count() < max.div_ceil(4)
}

/// The items that end self-registered memberships if the new configuration restricts the room.
/// `granted` has the other changes of the same request, and the users in it are left out.
pub(super) fn revocations(
    affiliations: &AffiliationLists,
    new: &Config,
    granted: &[Item],
) -> Vec<Item> {
    let granted: BTreeSet<_> = granted.iter().filter_map(Item::user).collect();
    let revoked = affiliations
        .self_registered()
        .filter(|user| new.is_restricted() && !granted.contains(user));

    revoked.map(Item::removal).collect()
}

fn not_a_member() -> StanzaError {
    Condition::NotAllowed.text("Ask an administrator of this room to make you a member.")
}

fn banned() -> StanzaError {
    Condition::Forbidden.text("You are banned from this room.")
}
