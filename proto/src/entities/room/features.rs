//! The state and the events of features in a room.
//!
//! A *feature* is an optional extension, such as retraction, that registers hooks. It can keep a
//! `State` in the room. `change_state` only replicates a change, `persist_state` also writes it to
//! the store if the room is persistent, and `save_state` waits for that write.

use jid::BareJid;

use super::affiliations::{Affiliation, Entry};
use super::{Change, Room};
use crate::entities::hooks::{FeatureChange, RoomCx, RoomEvent, State};
use crate::entities::machine::{Env, Machine, Step};
use crate::stanza::{Facts, Stanza};
use crate::store::Write;

impl Room {
    /// Runs the hooks for an event.
    pub(super) fn notify_features(&mut self, event: &RoomEvent<'_>, step: &mut Step<'_, Self>) {
        step.features
            .run_room_hooks(&mut RoomCx { room: self, step }, event);
    }

    /// Sets or removes an affiliation, and tells the features. `by` is the user who asks for it.
    ///
    /// It neither writes the affiliation to the store nor changes an occupant's role.
    /// The caller does both.
    pub(super) fn set_affiliation(
        &mut self,
        user: &BareJid,
        entry: Option<Entry>,
        by: Option<&BareJid>,
        step: &mut Step<'_, Self>,
    ) {
        let affiliation = entry
            .as_ref()
            .map_or(Affiliation::None, |entry| entry.affiliation);

        // An administrator of the service could gain access to a private room by changing its
        // lists. So the change is audited if only the administrative role permits it.
        // `own_affiliation` ignores administrative roles.
        if let Some(by) = by.filter(|by| self.own_affiliation(by) < Affiliation::Admin)
            && self.config.members_only
            && step
                .options
                .is_administrator(by, self.address.domain().as_str())
        {
            let request = format!("affiliation {} for {user}", affiliation.name());
            step.options.audit_access(
                &crate::model::authorization::Requester::of(by),
                &self.address,
                &request,
            );
        }

        // Writes the event for external receivers, such as webhooks.
        crate::entities::events::rooms::on_affiliation(self, user, affiliation, by, step);
        self.commit(Change::Affiliation(user.clone(), entry), step);
        // Only members keep the nicknames under which they write through the API.
        if self.own_affiliation(user) < Affiliation::Member {
            self.release_nicks(user, step);
        }

        self.notify_features(&RoomEvent::AffiliationChanged(user), step);
    }

    /// The element that identifies a user in this room (the occupant id of XEP-0421), as XML. A
    /// feature supplies it through `Hooks::room_author`.
    pub(super) fn author(&self, user: &BareJid, env: &Env<'_>) -> Option<String> {
        env.features
            .room()
            .author
            .map(|element| element(self, user))
    }

    /// Adds that element to a presence that has none.
    pub(super) fn add_author(&self, user: &BareJid, presence: &mut Stanza, env: &Env<'_>) {
        if !presence.facts.contains(Facts::OCCUPANT)
            && let Some(element) = self.author(user, env)
        {
            presence.splice(element.as_bytes(), Facts::OCCUPANT);
        }
    }

    /// Changes the state of a feature in memory. The change is lost when the room ends.
    pub fn change_state<S: State>(&mut self, change: &S::Change, step: &mut Step<'_, Self>) {
        self.commit(Change::Feature(FeatureChange::new::<S>(change)), step);
    }

    /// Changes the state of a feature and stores it. No request waits for the result.
    pub fn persist_state<S: State>(&mut self, change: &S::Change, step: &mut Step<'_, Self>) {
        self.change_state::<S>(change, step);
        if self.config.persistent {
            let write = self.feature_write(S::NAME, self.features.json(S::NAME));
            step.persist(vec![write]);
        }
    }

    /// Changes the state of a feature and stores one field of it: see [`State::from_fields`].
    /// `json` is the new content of the field; `None` removes it.
    pub fn persist_field<S: State>(
        &mut self,
        change: &S::Change,
        field: &str,
        json: Option<String>,
        step: &mut Step<'_, Self>,
    ) {
        self.change_state::<S>(change, step);
        if self.config.persistent {
            let write = self.feature_write(&format!("{}\n{field}", S::NAME), json);
            step.persist(vec![write]);
        }
    }

    /// Changes the state of a feature for a request, together with other writes, and continues when
    /// the store has written them. If they cannot be stored, the request is refused.
    ///
    /// While an earlier change is being written, the request waits and the other arguments
    /// are dropped. The room later handles the request from the start, so the feature calls
    /// this function again.
    pub fn save_state<S: State>(
        &mut self,
        change: &S::Change,
        mut writes: Vec<Write>,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, &Stanza, &mut Step<'_, Self>) + Send + 'static,
    ) {
        if self.writing.is_busy() {
            return self.defer_request(request, step);
        }

        let change = FeatureChange::new::<S>(change);
        if self.config.persistent {
            writes.push(self.feature_write(S::NAME, self.features.json_after(&change)));
        }

        self.store_then(writes, request, step, move |room, request, step| {
            room.commit(Change::Feature(change), step);
            then(room, request, step);
        });
    }
}
