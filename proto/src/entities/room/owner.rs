//! Configuration and destruction of a room (XEP-0045 §10.1, §10.2, §10.9).
//!
//! A persistent room writes each change to the store first, and applies it afterwards
//! (`store_then`). A new room is [locked](crate::room::unlock) until its first configuration.
//! `Settings` are the form fields that features add.
//!
//! `affiliation` treats an administrator of the service, and the server itself, as a room owner.
//! `is_held` means a *legal hold*: the operator forbids the deletion of the room's data.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use minidom::Element;

use super::admin::Item;
use super::affiliation_lists::AffiliationLists;
use super::affiliations::{Affiliation, Role};
use super::broadcast::{Audience, Notice, unavailable};
use super::budget::changed_by;
use super::config::{Config, Whois};
use super::errors::{malformed, owners_only};
use super::missed_messages::{RecipientChange, Recipients};
use super::occupants::{Occupant, Occupants};
use super::pending_broadcasts::OccupantUpdate;
use super::permissions::{fits_lists, keeps_an_owner};
use super::register::revocations;
use super::settings::Settings;
use super::{Change, MISSED_MESSAGES, Room, Stage};
use crate::entities::hooks::{FeatureChange, RoomEvent, State};
use crate::entities::machine::{Env, Machine, Step};
use crate::form::{Field, FieldKind, Form, FormKind};
use crate::model::archive::{HELD, HISTORY, RemainsScan};
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::Write;
use crate::xml::{Build, el};

const ADMINS: &str = "muc#roomconfig_roomadmins";
const OWNERS: &str = "muc#roomconfig_roomowners";

impl Room {
    /// Sends an owner the configuration form.
    pub(super) fn show_config(&mut self, iq: &Stanza, user: &Requester, step: &mut Step<'_, Self>) {
        if self.affiliation(user, step) < Affiliation::Owner {
            return step.refuse(iq, owners_only());
        }

        // The dashboard only looks at the form. Its request must not keep a new room locked.
        if !step.options.is_host_address(user) {
            // Stops the timer that would unlock a new room with the default configuration.
            self.form_requested(step);
        }

        let people = |var: &str, label: &str, affiliation: Affiliation| {
            Field::new(FieldKind::JidMulti, var).label(label).values(
                self.affiliations
                    .users_with(affiliation)
                    .map(ToString::to_string),
            )
        };
        let form = self
            .config_form(step)
            .field(people(
                ADMINS,
                "Administrators of the room",
                Affiliation::Admin,
            ))
            .field(people(OWNERS, "Owners of the room", Affiliation::Owner));

        step.route(iq.result(Some(&el("query", ns::MUC_OWNER).child(form.to_element()))));
    }

    /// The configuration form without its lists of users.
    pub(super) fn config_form(&self, env: &Env<'_>) -> Form {
        // `offered_config` shows a locked room as persistent if it would become so by default.
        let mut form = self
            .offered_config(env)
            .form(self.history_choice(), &env.options.limits);
        form.fields.push(self.reach_field());
        form.fields.extend(self.setting_fields(env));
        form
    }

    /// Handles a submitted configuration or a request to destroy the room.
    ///
    /// `Room::iq` holds such a request back while another change is being stored.
    pub(super) fn handle_owner_request(
        &mut self,
        iq: Stanza,
        user: &Requester,
        step: &mut Step<'_, Self>,
    ) {
        if self.affiliation(user, step) < Affiliation::Owner {
            return step.refuse(&iq, owners_only());
        }
        let Some(query) = iq.child("query", ns::MUC_OWNER) else {
            return step.refuse(&iq, malformed("it is empty"));
        };

        if let Some(destroy) = query.get_child("destroy", ns::MUC_OWNER) {
            return match destroy_element(destroy) {
                Ok(destroy_element) => self.destroy(iq, destroy_element, step),
                Err(error) => step.refuse(&iq, error),
            };
        }

        match Form::inside(&query) {
            Ok(Some(form)) => match form.kind {
                FormKind::Submit => self.configure(iq, &form, user, step),
                FormKind::Cancel if self.stage() == Stage::Locked => {
                    self.destroy(iq, el("destroy", ns::MUC_USER), step)
                }
                FormKind::Cancel => step.route(iq.result(None)),
                FormKind::Form | FormKind::Result => {
                    step.refuse(&iq, malformed("the form is not submitted"))
                }
            },
            Ok(None) => step.refuse(&iq, malformed("there is no form in it")),
            Err(error) => step.refuse(&iq, error),
        }
    }

    /// Checks a submitted configuration form, and then stores and applies it. A room that becomes
    /// persistent must first fit into the quotas of the domain and the user.
    fn configure(&mut self, iq: Stanza, form: &Form, user: &Requester, step: &mut Step<'_, Self>) {
        // Stops the timer that would unlock a new room, so it stays locked if this form is refused.
        self.form_requested(step);

        let charged = self
            .offered_config(step)
            .changed(form, &step.options.limits)
            .and_then(|mut config| {
                let settings = self.changed_settings(form, &mut config, step.features)?;
                let items = affiliation_changes(&self.affiliations, form, step)?;
                self.charge_configuration(&config, &items, user, step)?;
                Ok((config, settings, items))
            });

        let (config, settings, items) = match charged {
            Ok(requested) => requested,
            Err(error) => return step.refuse(&iq, error),
        };

        // A room that becomes temporary loses its archive, which a legal hold forbids.
        if self.config.persistent && !config.persistent && step.options.is_held(&self.address) {
            return step.refuse(&iq, Condition::Conflict.text(HELD));
        }

        let becomes_persistent = config.persistent && !self.config.persistent;
        let space = self.guarded_space(settings.as_ref(), user, step);
        let change = move |room: &mut Self, iq: Stanza, step: &mut Step<'_, Self>| {
            room.change_config(iq, config, settings, items, step);
        };

        let payer = user.clone();
        self.with_space_right(space, user, iq, step, move |room, iq, step| {
            if becomes_persistent {
                room.with_domain_quota(iq, step, move |room, iq, step| {
                    room.with_quota(&payer, iq, step, change);
                });
            } else {
                change(room, iq, step);
            }
        });
    }

    /// The room's rate limit pays for each change that is broadcast. Removals are free.
    pub(super) fn charge_configuration(
        &mut self,
        config: &Config,
        items: &[Item],
        user: &Requester,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        let affected = affected(&self.occupants, &self.config, config);
        let remain = affected.iter().filter(|(_, role)| *role != Role::None);
        self.charge_changes(
            remain.count() + changed_by(&self.occupants, items),
            user,
            step,
        )
    }

    /// Writes a checked configuration and its changes of affiliation, and applies them when
    /// the store has them.
    fn change_config(
        &mut self,
        iq: Stanza,
        config: Config,
        settings: Option<Settings>,
        mut items: Vec<Item>,
        step: &mut Step<'_, Self>,
    ) {
        // Users who became members by registering lose that membership if the room
        // becomes restricted.
        items.extend(revocations(&self.affiliations, &config, &items));
        let mut writes = self.config_writes(&config, step);
        if config.persistent {
            writes.extend(self.affiliation_writes(&items, &iq, step));
            writes.extend(self.settings_writes(&config, settings.as_ref()));
        }

        self.store_then(writes, iq, step, move |room, iq, step| {
            room.reconfigure(config, settings, step);
            // This also answers the request.
            room.apply_items(items, iq, step);
        });
    }

    /// The writes for new settings of a persistent room. They must follow its other writes.
    pub(super) fn settings_writes(
        &self,
        config: &Config,
        settings: Option<&Settings>,
    ) -> Vec<Write> {
        let Some(settings) = settings else {
            return vec![];
        };

        let json = self
            .features
            .json_after(&FeatureChange::new::<Settings>(settings));
        vec![
            self.feature_write(Settings::NAME, json),
            self.listing_with(config, settings.reach()),
        ]
    }

    /// The writes for a new configuration. A room that becomes persistent is stored whole, and one
    /// that becomes temporary is removed from the store.
    pub(super) fn config_writes(&self, new: &Config, env: &Env<'_>) -> Vec<Write> {
        match (self.config.persistent, new.persistent) {
            (false, true) => self.writes_for_whole_room(new),
            (true, true) => vec![self.document(new), self.listing(new)],
            (true, false) => {
                // A temporary room ends without a record, so no earlier one may confirm its rights.
                let mut writes = self.remove_all_writes(env);
                writes.push(self.identity(env).clear());
                writes
            }
            (false, false) => vec![],
        }
    }

    /// Applies a new configuration, unlocks the room, and tells the occupants. For a persistent
    /// room the caller has written the configuration to the store.
    pub(super) fn reconfigure(
        &mut self,
        config: Config,
        settings: Option<Settings>,
        step: &mut Step<'_, Self>,
    ) {
        let old = self.config.clone();
        let was_locked = self.stage() == Stage::Locked;
        let was_listed = self.is_listed();
        let was_lasting = self.is_lasting();
        let old_listing = self.present_listing();

        self.commit(Change::Configured(config), step);
        if let Some(settings) = &settings {
            self.change_state::<Settings>(settings, step);
        }

        self.notify_features(&RoomEvent::Configured(&old), step);
        // A shorter history can have dropped messages, which the store may have to delete too.
        self.trim(step);

        // `is_listed` holds only for a temporary room that is public and unlocked.
        let is_listing_unchanged =
            was_listed && self.is_listed() && old_listing == self.present_listing();
        // The listing of a persistent room was written with the other data.
        if !self.config.persistent && !is_listing_unchanged {
            self.relist(was_listed, step);
        }

        if self.config.persistent && !old.persistent {
            // Messages can have arrived, or been replaced, while the store wrote the room.
            let writes: Vec<_> = self.history.writes(&self.address).collect();
            if !writes.is_empty() {
                step.persist(writes);
            }
        } else if old.persistent && !self.config.persistent {
            // Messages can have been archived while the store removed the archive.
            self.remove_late_messages(step);
        }

        self.adapt_occupants(&old, step);
        self.remove_outsiders(step);
        if !was_locked {
            // Occupants do not notice that a temporary room is stored for its subscribers.
            let persistent = self.config.persistent;
            let differs = settings.is_some() || was_lasting != self.is_lasting();
            let codes = codes(&Config { persistent, ..old }, &self.config, differs);
            self.broadcast_status(&codes, step);
        }
    }

    /// Removes the occupants whom the room excludes now. For them it has become members-only.
    fn remove_outsiders(&mut self, step: &mut Step<'_, Self>) {
        let is_excluded = |it: &&Occupant| self.excludes(&Requester::of(&it.shown().jid), step);
        let excluded: Vec<_> = self.occupants.iter().filter(is_excluded).cloned().collect();

        let mut updates = Vec::new();
        for occupant in excluded {
            let notice = Notice::codes(&[322]);
            updates.push(self.set_role(occupant, Role::None, notice, step));
        }

        if !updates.is_empty() {
            self.announce(updates, step);
        }
    }

    /// Gives the occupants the roles that the new configuration implies, and shows or hides them.
    fn adapt_occupants(&mut self, old: &Config, step: &mut Step<'_, Self>) {
        let mut updates = Vec::new();
        for (occupant, role) in affected(&self.occupants, old, &self.config) {
            let was_shown = old.broadcasts(occupant.role);
            let change = if role == occupant.role {
                OccupantUpdate::of(occupant, was_shown)
            } else {
                // `Role::None` removes the occupant. Status 322 says that the room has
                // become members-only.
                let codes: &[u16] = if role == Role::None { &[322] } else { &[] };
                self.set_role(occupant, role, Notice::codes(codes), step)
            };
            // `set_role` judges `was_shown` by the new configuration, so the value for the old one
            // replaces it.
            updates.push(OccupantUpdate {
                was_shown,
                ..change
            });
        }

        self.announce(updates, step);
    }

    /// Whether a destruction also erases the messages that subscribers have missed. They can be spam,
    /// so only an owner of the room leaves them.
    fn is_erasure(&self, iq: &Stanza, env: &Env<'_>) -> bool {
        let is_owner = |from: &Jid| {
            !env.options.is_host_address(from)
                && self.own_affiliation(&from.to_bare()) == Affiliation::Owner
        };
        self.is_destruction_by_admin(iq, env) && !iq.from.as_ref().is_some_and(is_owner)
    }

    /// Whether the stanza asks for a destruction that leaves messages for subscribers.
    pub fn would_leave_messages(&self, iq: &Stanza, env: &Env<'_>) -> bool {
        let query = iq.is_request().then(|| iq.child("query", ns::MUC_OWNER));
        let query = query.flatten();
        query.is_some_and(|it| it.has_child("destroy", ns::MUC_OWNER))
            && !self.is_erasure(iq, env)
            && self.owed_subscribers().next().is_some()
    }

    /// Begins the destruction.
    fn destroy(&mut self, iq: Stanza, destroy_element: Element, step: &mut Step<'_, Self>) {
        let scan = RemainsScan::default();
        if self.is_erasure(&iq, step) || !self.begin_copy(step) {
            return self.continue_destruction(iq, destroy_element, scan, step);
        }

        // The store can still lack the newest messages.
        self.persist_before_change(vec![], iq, step, move |room, iq, step| {
            room.continue_destruction(iq, destroy_element, scan, step);
        });
    }

    /// Removes the room from the store, and then tells the occupants and ends the room (§10.9). A
    /// legal hold prevents this, except for a locked room, which is not stored yet.
    ///
    /// A persistent room first completes `scan`, for the record of its removal and for the
    /// [copy](super::missed_messages) of its archive.
    fn continue_destruction(
        &mut self,
        iq: Stanza,
        destroy_element: Element,
        mut scan: RemainsScan,
        step: &mut Step<'_, Self>,
    ) {
        if self.stage() != Stage::Locked && step.options.is_held(&self.address) {
            return step.refuse(&iq, Condition::Conflict.text(HELD));
        }

        if self.config.persistent
            && let Some(page) = scan.next_page(HISTORY, &self.address)
        {
            return self.query_before_change(page, iq, step, move |room, reply, iq, step| {
                let entries = match reply {
                    Ok(entries) => entries,
                    Err(error) => {
                        return step.refuse(&iq, crate::entities::machine::store_error(&error));
                    }
                };
                scan.add(&entries);

                let writes = room.copy_page(&entries);
                if writes.is_empty() {
                    return room.continue_destruction(iq, destroy_element, scan, step);
                }
                room.persist_before_change(writes, iq, step, move |room, iq, step| {
                    room.continue_destruction(iq, destroy_element, scan, step);
                });
            });
        }

        let is_erasure = self.is_erasure(&iq, step);
        let recipients = self.next_recipients();
        let mut writes = vec![];
        if self.config.persistent {
            writes.extend(self.remove_all_writes(step));
            writes.push(self.ended_rights_write(scan.remains, step));
        }
        if let Some(recipients) = &recipients {
            // A batch for two stores can fail in part. So the archive goes only after the store has
            // the recipients.
            writes
                .retain(|it| ![HISTORY.name, MISSED_MESSAGES.name].contains(&it.key().collection));
            writes.extend(self.recipient_writes(recipients));
        }

        self.store_then(writes, iq, step, move |room, iq, step| {
            if let Some(recipients) = recipients {
                room.change_state::<Recipients>(&RecipientChange::Replaced(recipients), step);
                step.persist(vec![HISTORY.clear(&room.address)]);
            }
            if is_erasure {
                room.erase_at_occupants(step);
            } else if room.is_destruction_by_admin(iq, step) {
                let occupants = room.occupants.iter().map(|it| &it.user);
                room.erase_at(occupants.filter(|it| room.recipient(it).is_none()), step);
            }

            let notice = Notice {
                destroy: Some(destroy_element),
                ..Notice::default()
            };
            for occupant in room.occupants.iter() {
                // Each occupant is only told about itself, without an affiliation (§10.9).
                let occupant = Occupant {
                    affiliation: Affiliation::None,
                    ..occupant.clone()
                };
                room.send_presence(&occupant, &unavailable(), &notice, Audience::Own, step);
            }

            room.publish_destruction(&notice, step);

            if room.config.persistent {
                // Messages can have been archived while the store removed the archive.
                room.remove_late_messages(step);
            }
            let has_rights = room.has_rights(step);
            room.destroyed(step);
            if has_rights {
                room.revoke_rights(iq.clone(), step);
            } else {
                step.route(iq.result(None));
            }
        });
    }
}

/// The changes of affiliation that follow from the complete lists of administrators and owners
/// in the form (§10.2).
///
/// A user whom the form drops from a list becomes a member. A list that the form
/// omits does not change.
fn affiliation_changes(
    affiliations: &AffiliationLists,
    form: &Form,
    env: &Env<'_>,
) -> Result<Vec<Item>, StanzaError> {
    let mut items = Vec::new();
    let mut named = BTreeSet::new();
    for (var, affiliation) in [(OWNERS, Affiliation::Owner), (ADMINS, Affiliation::Admin)] {
        let Some(wanted) = form.jids(var)? else {
            continue;
        };
        let wanted: BTreeSet<_> = wanted.into_iter().map(Jid::into_bare).collect();

        let change = |user: &BareJid, affiliation| Item::Affiliation {
            user: user.clone(),
            affiliation,
            nick: None,
            reason: None,
            self_registered: false,
        };

        let lost = affiliations
            .users_with(affiliation)
            .filter(|user| !wanted.contains(*user) && !named.contains(*user));
        items.extend(lost.map(|user| change(user, Affiliation::Member)));

        let is = |user: &BareJid| {
            affiliations
                .get(user)
                .is_some_and(|entry| entry.affiliation == affiliation)
        };
        items.extend(
            wanted
                .iter()
                .filter(|user| !is(user))
                .map(|user| change(user, affiliation)),
        );

        named.extend(wanted);
    }

    // A user who moves from one list to the other keeps the new affiliation.
    let gained: BTreeSet<_> = items
        .iter()
        .filter(|item| item.is_promotion())
        .filter_map(Item::user)
        .cloned()
        .collect();
    items.retain(|item| {
        item.is_promotion() || item.user().is_none_or(|user| !gained.contains(user))
    });

    keeps_an_owner(affiliations, &items)?;
    fits_lists(affiliations, &items, env)?;
    Ok(items)
}

/// The occupants who get another role or visibility by a new configuration, with their roles in
/// it. Non-members leave a room that becomes members-only (§10.2). All get voice in a room that is
/// no longer moderated.
fn affected(occupants: &Occupants, old: &Config, new: &Config) -> Vec<(Occupant, Role)> {
    let role = |occupant: &Occupant| match occupant.role {
        _ if new.members_only
            && !old.members_only
            && occupant.affiliation < Affiliation::Member =>
        {
            Role::None
        }
        Role::Visitor if old.moderated && !new.moderated => Role::Participant,
        role => role,
    };

    let all = occupants.iter().map(|occupant| (occupant, role(occupant)));
    let affected = all.filter(|(occupant, role)| {
        *role != occupant.role || old.broadcasts(occupant.role) != new.broadcasts(*role)
    });
    affected
        .map(|(occupant, role)| (occupant.clone(), role))
        .collect()
}

/// The information about a destruction for the occupants: alternate venue, its password, reason.
fn destroy_element(destroy: &Element) -> Result<Element, StanzaError> {
    let jid = destroy.attr("jid").map(Jid::new).transpose()?;
    let text = |name: &'static str| {
        destroy
            .get_child(name, ns::MUC_OWNER)
            .map(|child| el(name, ns::MUC_USER).text_of(child.text()))
    };

    Ok(el("destroy", ns::MUC_USER)
        .with_some("jid", jid.as_ref().map(|jid| jid.as_str()))
        .children_of(text("password"))
        .children_of(text("reason")))
}

/// The status codes that announce the differences between two configurations (§10.2.1).
fn codes(old: &Config, new: &Config, settings_differ: bool) -> Vec<u16> {
    let whois = match (old.whois, new.whois) {
        (Whois::Moderators, Whois::Anyone) => Some(172),
        (Whois::Anyone, Whois::Moderators) => Some(173),
        (Whois::Moderators, Whois::Moderators) | (Whois::Anyone, Whois::Anyone) => None,
    };
    let rest = settings_differ
        || Config {
            whois: old.whois,
            ..new.clone()
        } != *old;

    whois.into_iter().chain(rest.then_some(104)).collect()
}
