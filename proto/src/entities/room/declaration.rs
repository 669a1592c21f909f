//! The declaration of a room by the administration API: its settings and its affiliations in one
//! request, which also creates a missing room.
//!
//! The room checks the whole request, stores all changes in one batch, and then applies them in one
//! step. So a refused request changes nothing, and no user sees a part of a declaration.

use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::admin::Item;
use super::affiliations::Affiliation;
use super::config::Config;
use super::errors::malformed;
use super::permissions::{fits_lists, has_distinct_nicks, keeps_an_owner};
use super::register::revocations;
use super::settings::Settings;
use super::space::not_a_publisher;
use super::subscribers::Subscribers;
use super::{Room, Stage, payload};
use crate::entities::hooks::FeatureChange;
use crate::entities::machine::{Env, Step};
use crate::form::{Field, FieldKind, Form, FormKind};
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The name of the payload of the request.
pub(super) const REQUEST: &str = "declaration";
const ANSWER: &str = "declared";

/// The request. Its element crosses the links between nodes of different versions.
#[derive(Debug)]
pub struct Declaration {
    /// The settings, by the names of the fields in the configuration form.
    pub values: BTreeMap<String, Vec<String>>,
    /// One `<item/>` of XEP-0045 §9.5 for each user. An item without a `<reason/>` keeps the reason
    /// of an unchanged affiliation.
    pub items: Vec<Element>,
    /// Whether the owners, administrators and members without an item are removed.
    pub remove_others: bool,
}

/// The effect of a declaration. It crosses the links as JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declared {
    /// Whether the request has created or changed the room.
    pub changed: bool,
    /// Whether the room is new.
    pub created: bool,
    /// The sorted names of the settings that have changed.
    pub fields: Vec<String>,
    /// The former and the present affiliation of each user whose entry has changed.
    pub affiliations: BTreeMap<BareJid, [Affiliation; 2]>,
}

/// The checked changes of a declaration.
struct Plan {
    config: Config,
    settings: Option<Settings>,
    /// Removals come first, because they free nicknames.
    items: Vec<Item>,
}

impl Declaration {
    /// The payload of the IQ.
    pub fn into_element(self) -> Element {
        let field = |(name, values): (String, Vec<String>)| Field::text(name).values(values);
        let form = Form {
            fields: self.values.into_iter().map(field).collect(),
            ..Form::new(FormKind::Submit, ns::MUC_ROOMCONFIG)
        };

        el(REQUEST, ns::INSPECTION)
            .with_some("remove-others", self.remove_others.then_some("true"))
            .child(form.to_element())
            .children_of(self.items)
    }
}

impl Declared {
    /// Reads the result of a [`Declaration`].
    pub fn of(answer: &Stanza) -> Option<Self> {
        serde_json::from_str(&answer.child(ANSWER, ns::INSPECTION)?.text()).ok()
    }
}

/// The offered field of this name. A room ignores unknown fields and some impossible values, for
/// the sake of old clients. The API refuses them.
///
/// # Errors
/// The form has no such field, or the field cannot have these values.
pub fn offered_field<'a>(
    offered: &'a [Field],
    name: &str,
    values: &[String],
) -> Result<&'a Field, String> {
    let refuse = |why: &str| {
        format!("{name:?} {why}; see `muster room settings`, or GET /rooms/{{jid}}/configuration")
    };
    let field = offered
        .iter()
        .find(|field| field.var == name && field.kind != Some(FieldKind::Hidden))
        .ok_or_else(|| refuse("is not a field"))?;

    let is_list = matches!(
        field.kind,
        Some(FieldKind::JidMulti | FieldKind::ListMulti | FieldKind::TextMulti)
    );
    if !is_list && values.len() != 1 {
        return Err(refuse("takes exactly one value"));
    }
    let is_offered = |value: &String| field.options.iter().any(|(option, _)| option == value);
    if !field.options.is_empty() && !values.iter().all(is_offered) {
        return Err(refuse("does not offer this value"));
    }
    Ok(field)
}

impl Room {
    /// Handles a declaration. `Room::iq` has checked that the server itself is the sender.
    pub(super) fn declare(&mut self, iq: Stanza, step: &mut Step<'_, Self>) {
        if self.writing.is_busy() {
            return self.defer_request(iq, step);
        }

        // Before a failover, the first run of the request can have stored the new room.
        let is_begun = self.is_unfinished() && step.is_repeating();
        if self.exists() && self.config.persistent || is_begun {
            self.store_declaration(iq, step);
        } else {
            self.with_domain_quota(iq, step, Self::store_declaration);
        }
    }

    /// Whether the API has created the room, and the store has not confirmed that.
    fn is_unfinished(&self) -> bool {
        self.stage() == Stage::Locked && self.occupants.is_empty()
    }

    fn store_declaration(&mut self, iq: Stanza, step: &mut Step<'_, Self>) {
        let Some(user) = iq.from.as_ref().map(Requester::of) else {
            return;
        };
        let plan = match self.accept_declaration(&iq, &user, step) {
            Ok(plan) => plan,
            Err(error) => return step.refuse(&iq, error),
        };

        let is_temporary = !self.config.persistent;
        let store = move |room: &mut Self, iq: Stanza, step: &mut Step<'_, Self>| {
            let mut writes = Vec::new();
            if plan.config != room.config {
                writes = room.config_writes(&plan.config, step);
            }
            writes.extend(room.affiliation_writes(&plan.items, &iq, step));
            writes.extend(room.settings_writes(&plan.config, plan.settings.as_ref()));

            room.store_then(writes, iq, step, move |room, iq, step| {
                let declared = room.apply_plan(plan, iq, step);
                step.route(iq.result(Some(&payload(ANSWER, &serde_json::json!(declared)))));
            });
        };

        if is_temporary {
            self.with_quota(&user, iq, step, store);
        } else {
            store(self, iq, step);
        }
    }

    /// Checks a declaration. A missing room is created, and stays locked until the store has it.
    fn accept_declaration(
        &mut self,
        iq: &Stanza,
        user: &Requester,
        step: &mut Step<'_, Self>,
    ) -> Result<Plan, StanzaError> {
        let request = iq.child(REQUEST, ns::INSPECTION);
        let request = request.ok_or_else(|| malformed("it is empty"))?;
        let form = Form::inside(&request)?.ok_or_else(|| malformed("there is no form in it"))?;

        let (mut config, mut settings) = self.declared_config(&form, step)?;
        if self.guarded_space(settings.as_ref(), user, step).is_some() {
            return Err(not_a_publisher());
        }
        let items = self.declared_items(&request, &config, iq, step)?;
        self.check_items(&items, &config, iq, user, step)?;
        self.charge_configuration(&config, &items, user, step)?;

        if !self.exists() {
            self.create(form.get("muc#roomconfig_publicroom").is_none(), step);
            self.create_key(step);
            // The creation has set defaults that the form must keep.
            (config, settings) = self.declared_config(&form, step)?;
        }
        // The timer must not unlock the room while the store writes.
        self.form_requested(step);
        Ok(Plan {
            config,
            settings,
            items,
        })
    }

    /// The configuration after a declaration, and the settings if they change.
    fn declared_config(
        &self,
        form: &Form,
        env: &Env<'_>,
    ) -> Result<(Config, Option<Settings>), StanzaError> {
        let offered = self.config_form(env).fields;
        for Field { var, values, .. } in &form.fields {
            let field = offered_field(&offered, var, values);
            let field = field.map_err(|why| Condition::BadRequest.text(why))?;
            if field.kind == Some(FieldKind::Boolean) && !matches!(form.boolean(var), Ok(Some(_))) {
                let why = format!("{var:?} takes exactly one of the values 1, 0, true and false");
                return Err(Condition::BadRequest.text(why));
            }
        }

        let initial = Config::initial(env.options);
        let old = if self.exists() {
            &self.config
        } else {
            &initial
        };
        let mut config = Config {
            persistent: true,
            ..old.changed(form, &env.options.limits)?
        };
        let settings = self.changed_settings(form, &mut config, env.features)?;
        Ok((config, settings))
    }

    /// The items that give the lists their declared state.
    fn declared_items(
        &self,
        request: &Element,
        config: &Config,
        iq: &Stanza,
        env: &Env<'_>,
    ) -> Result<Vec<Item>, StanzaError> {
        let mut items = Vec::new();
        for element in request.children().filter(|it| it.is("item", ns::MUC_ADMIN)) {
            let mut item = self.read_item(element)?;
            let Item::Affiliation {
                user,
                affiliation,
                reason,
                ..
            } = &mut item
            else {
                return Err(malformed("it changes a role"));
            };
            self.check_rank(user, *affiliation, env)?;

            if !element.has_child("reason", ns::MUC_ADMIN) {
                let old = self.affiliations.get(user);
                let old = old.filter(|old| old.affiliation == *affiliation);
                *reason = old.and_then(|old| old.reason.clone());
            }
            items.push(item);
        }
        has_distinct_nicks(&items)?;

        if request.attr("remove-others").is_some() {
            let named = BTreeSet::from_iter(items.iter().filter_map(Item::user).cloned());
            let others = self.affiliations.iter().filter(|(user, entry)| {
                entry.affiliation >= Affiliation::Member
                    && !named.contains(*user)
                    && !self.is_owned_by_role(user, env)
            });
            items.extend(others.map(|(user, _)| Item::removal(user)));
        }

        items.retain(|item| !item.is_fulfilled(&self.affiliations, iq, env));
        items.extend(revocations(&self.affiliations, config, &items));
        items.sort_by_key(grants_membership);
        Ok(items)
    }

    /// Refuses an affiliation that the user would not have in effect.
    fn check_rank(
        &self,
        user: &BareJid,
        new: Affiliation,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        let why = if new != Affiliation::Owner && self.is_owned_by_role(user, env) {
            "administers the server and owns every room: declare an owner, or omit the address"
        } else if new == Affiliation::None && self.granted.includes(user) {
            "is a member through a shared group: ban the user, or change the group"
        } else {
            return Ok(());
        };
        Err(Condition::Conflict.text(format!("{user} {why}")))
    }

    /// Checks the items against the room as it is after their removals. So a new member can take the
    /// nickname and the place of a removed one.
    fn check_items(
        &self,
        items: &[Item],
        config: &Config,
        iq: &Stanza,
        user: &Requester,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        keeps_an_owner(&self.affiliations, items)?;

        let has_entry = |item: &&Item| item.user().is_some_and(|it| self.affiliations.contains(it));
        let removals = items.iter().filter(|item| !grants_membership(item));
        let mut draft = None;
        for item in removals.filter(has_entry) {
            draft
                .get_or_insert_with(|| self.clone())
                .simulate_removal(item, config, iq, env);
        }
        let room = draft.as_ref().unwrap_or(self);

        fits_lists(&room.affiliations, items, env)?;
        for item in items.iter().filter(|item| grants_membership(item)) {
            room.check_permission(item, iq, user, env)
                .map_err(|error| {
                    let member = item.user().map_or("", |it| it.as_str());
                    let text = format!("{member}: {}", error.text.unwrap_or_default());
                    error.condition.text(text)
                })?;
        }
        Ok(())
    }

    /// Applies a removal or a ban to a copy of the room, without any effects.
    fn simulate_removal(&mut self, item: &Item, config: &Config, iq: &Stanza, env: &Env<'_>) {
        let Some(user) = item.user() else { return };
        let entry = item.entry(&self.affiliations, iq, env);
        self.affiliations.set(user.clone(), entry);

        let now = self.own_affiliation(user);
        if now == Affiliation::Outcast || now == Affiliation::None && config.members_only {
            let sessions = self.occupants.of_user(user).flat_map(|it| &it.sessions);
            for client in Vec::from_iter(sessions.map(|it| it.jid.clone())) {
                self.occupants.remove_session(&client);
            }
            let unsubscribed = FeatureChange::new::<Subscribers>(&(user.clone(), None));
            self.features.apply(unsubscribed);
        }
    }

    /// Applies the changes that the store has.
    fn apply_plan(&mut self, plan: Plan, iq: &Stanza, step: &mut Step<'_, Self>) -> Declared {
        let Plan {
            config,
            settings,
            items,
        } = plan;
        let created = self.is_unfinished();
        let was_temporary = !self.config.persistent;
        let old_fields = self.config_form(step).fields;
        let old_affiliation = |user: &BareJid| self.affiliations.get(user).map(|it| it.affiliation);
        let ranks = |item: &Item| match item {
            Item::Affiliation {
                user, affiliation, ..
            } => Some((
                user.clone(),
                [old_affiliation(user).unwrap_or_default(), *affiliation],
            )),
            Item::Role { .. } => None,
        };
        let affiliations = BTreeMap::from_iter(items.iter().filter_map(ranks));

        // Occupants become members first, so that the new configuration does not remove them. The
        // other items need that configuration, which decides on nicknames and invitations.
        let is_configured = config != self.config || settings.is_some();
        let is_early = |item: &Item| {
            is_configured
                && grants_membership(item)
                && item.user().is_some_and(|it| self.has_user(it))
        };
        let (early, late): (Vec<_>, Vec<_>) = items.into_iter().partition(is_early);
        if is_configured {
            let updates = self.change_lists(early, iq, step);
            self.announce(updates, step);
            self.reconfigure(config, settings, step);
        }
        // The room was not persistent yet when it kept the nicknames of these occupants.
        let nicks = Vec::from_iter(
            was_temporary
                .then(|| self.kept_nick_writes())
                .into_iter()
                .flatten(),
        );
        if !nicks.is_empty() {
            step.persist(nicks);
        }
        let updates = self.change_lists(late, iq, step);
        self.announce(updates, step);
        self.follow_subscribers(step);

        let new_fields = self.config_form(step).fields;
        let pairs = old_fields.into_iter().zip(new_fields);
        let changed = pairs.filter(|(old, new)| old.values != new.values);
        let mut fields = Vec::from_iter(changed.map(|(_, new)| new.var));
        fields.sort();
        Declared {
            changed: is_configured || !affiliations.is_empty(),
            created,
            fields,
            affiliations,
        }
    }
}

fn grants_membership(item: &Item) -> bool {
    matches!(item, Item::Affiliation { affiliation, .. } if *affiliation >= Affiliation::Member)
}
