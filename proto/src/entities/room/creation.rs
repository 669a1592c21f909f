//! Creation of rooms by administrators. The server sends these requests from its own
//! address, on behalf of the administration API.

use jid::BareJid;
use minidom::Element;
use serde_json::Value;

use super::affiliations::{Affiliation, Entry};
use super::config::{Config, TEXT_BYTES_MAX, too_long};
use super::{Room, Stage};
use crate::entities::machine::Step;
use crate::ns;
use crate::stanza::{Condition, Stanza};
use crate::xml::{Build, el};

/// The request that creates a room. Its element crosses the links between nodes of different
/// versions, so an attribute keeps its name.
#[derive(Debug)]
pub struct Creation {
    /// The name that clients show.
    pub name: String,
    /// The first room owner.
    pub owner: Option<BareJid>,
    /// Whether everybody can find the room. `None`: the default.
    pub public: Option<bool>,
    /// Whether only members can join. `None`: the default.
    pub members_only: Option<bool>,
}

impl Creation {
    /// The payload of the IQ.
    pub fn to_element(&self) -> Element {
        el("room", ns::INSPECTION)
            .with("name", self.name.as_str())
            .with_some("owner", self.owner.as_ref().map(|owner| owner.as_str()))
            .with_some("public", self.public.map(|it| it.to_string()))
            .with_some("members-only", self.members_only.map(|it| it.to_string()))
    }

    fn of(iq: &Stanza) -> Option<Self> {
        let room = iq.child("room", ns::INSPECTION)?;
        let flag = |name: &str| room.attr(name).map(|value| value == "true");
        Some(Self {
            name: room.attr("name").unwrap_or_default().to_owned(),
            owner: room.attr("owner").and_then(|it| BareJid::new(it).ok()),
            public: flag("public"),
            members_only: flag("members-only"),
        })
    }
}

impl Room {
    /// Makes a persistent room that is open at once. The request has its name and its first owner.
    ///
    /// `Room::iq` has checked that the server itself is the sender, and that the domain's quota has
    /// space for a new room.
    pub(super) fn create_by_admin(&mut self, iq: Stanza, step: &mut Step<'_, Self>) {
        // After a failover, the new owner node runs an unanswered request again. The locked room
        // that the first run created is then no conflict.
        let is_begun = self.stage() == Stage::Locked && step.is_repeating();
        // `is_busy`: another request of this room waits for the store.
        if self.exists() && !is_begun || self.writing.is_busy() {
            return step.refuse(&iq, Condition::Conflict.text("This room exists already."));
        }
        let Some(Creation {
            name,
            owner,
            public,
            members_only,
        }) = Creation::of(&iq)
        else {
            return step.refuse(&iq, Condition::BadRequest);
        };

        let initial = Config::initial(step.options);
        let config = Config {
            name,
            persistent: true,
            public: public.unwrap_or(initial.public),
            members_only: members_only.unwrap_or(initial.members_only),
            ..initial
        };

        if config.name.len() > TEXT_BYTES_MAX {
            return step.refuse(&iq, too_long("name"));
        }

        // The room stays locked, and so invisible to users, until the store has it.
        // `reconfigure` unlocks it.
        if !is_begun {
            self.create(public.is_none(), step);
        }
        // The room's secret key, from which it derives occupant ids (`key.rs`).
        self.create_key(step);

        if let Some(owner) = &owner {
            let entry = Entry {
                affiliation: Affiliation::Owner,
                ..Entry::default()
            };
            // `None`: no user has asked for this change.
            self.set_affiliation(owner, Some(entry), None, step);
        }

        // The closure runs when the store has the room. If the write fails, the request is refused.
        self.store_then(
            self.writes_for_whole_room(&config),
            iq,
            step,
            move |room, iq, step| {
                // `None`: no setting of a feature changes.
                room.reconfigure(config, None, step);
                // The room owner gets a nickname for writing through the API. A failure does not
                // undo the creation.
                if let Some(owner) = &owner {
                    drop(room.assign_nick(owner, step));
                }

                step.route(iq.result(None));
            },
        );
    }
}

/// A JSON text as the payload of an answer.
pub fn payload(name: &'static str, value: &Value) -> Element {
    el(name, ns::INSPECTION).text_of(value.to_string())
}
