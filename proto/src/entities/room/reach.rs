//! The users who can find and enter a room that is not public.
//!
//! A *public* room is listed for everybody, and excludes no [outsider](Options::is_outsider). Any
//! other room has a [`Reach`]. Only a submitted `muc#roomconfig_publicroom` makes a room public.
//! Many clients return the whole form, so the form of a new room must show that field as false.
//!
//! The reach is one of the room's [`Settings`]. An imported room has none, and admits anyone.

use super::affiliations::Affiliation;
use super::config::Config;
use super::persist::listing_of;
use super::settings::Settings;
use super::{Change, Room, Stage};
use crate::entities::machine::{Env, Machine, Step};
use crate::form::{Field, Form, invalid_value};
use crate::model::authorization::Requester;
use crate::model::lists::Listing;
use crate::model::mucsub::ALLOW_FIELD;
use crate::model::options::Options;
use crate::stanza::StanzaError;

const FIELD: &str = "muc#roomconfig_reach";

/// The users who need no invitation to a room that is not public.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The users of the room's domain. They find the room in the list, unless it is members-only.
    Domain,
    /// The users of the room's domain who know its address.
    Unlisted,
    /// Everybody who knows its address.
    Anyone,
}

impl Reach {
    const ALL: [Self; 3] = [Self::Domain, Self::Unlisted, Self::Anyone];

    /// The value in the form, and its label.
    fn option(self) -> (&'static str, &'static str) {
        match self {
            Self::Domain => ("domain", "Users of this domain, who find it in the list"),
            Self::Unlisted => ("unlisted", "Users of this domain who know its address"),
            Self::Anyone => ("anyone", "Anyone who knows its address"),
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.option().0
    }

    fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The reach of a new room. `may_list` is false if its creator has decided about the list.
    fn initial(options: &Options, may_list: bool) -> Self {
        match (options.rooms.domain_only, options.rooms.public && may_list) {
            (true, true) => Self::Domain,
            (true, false) => Self::Unlisted,
            (false, _) => Self::Anyone,
        }
    }

    fn unlisted(self) -> Self {
        match self {
            Self::Domain | Self::Unlisted => Self::Unlisted,
            Self::Anyone => Self::Anyone,
        }
    }

    /// Whether only the users of its domain find a room with this configuration in the list.
    pub(super) fn lists_in_domain(self, config: &Config) -> bool {
        self == Self::Domain && !config.public && !config.members_only
    }
}

impl Settings {
    pub(super) fn reach(&self) -> Reach {
        self.get(FIELD).map_or(Reach::Anyone, |name| {
            Reach::parse(name).unwrap_or(Reach::Unlisted)
        })
    }

    fn set_reach(&mut self, reach: Reach) {
        if reach == Reach::Anyone {
            self.0.remove(FIELD);
        } else {
            self.0.insert(FIELD.to_owned(), reach.name().to_owned());
        }
    }

    /// Takes the reach from a submitted form. `config` is the configuration after that form.
    pub(super) fn change_reach(&mut self, form: &Form, config: &Config) -> Result<(), StanzaError> {
        let reach = match form.filled(FIELD) {
            Some(name) => Reach::parse(name).ok_or_else(|| invalid_value(FIELD, name))?,
            // A client that knows only the standard field hides a room with it.
            None if form.filled("muc#roomconfig_publicroom").is_some() => self.reach().unlisted(),
            None => self.reach(),
        };

        // A public room must leave every list when its owner clears that field.
        self.set_reach(if config.public {
            reach.unlisted()
        } else {
            reach
        });
        Ok(())
    }
}

impl Room {
    /// Creates the room, locked and with the operator's defaults. See [`Reach::initial`].
    pub(super) fn create(&mut self, may_list: bool, step: &mut Step<'_, Self>) {
        debug_assert_eq!(self.stage(), Stage::Absent, "a room is created only once");
        let config = Config::initial(step.options);
        self.commit(
            Change::Created {
                config,
                locked: true,
            },
            step,
        );

        let mut settings = Settings::default();
        settings.set_reach(Reach::initial(step.options, may_list));
        settings.set_flag(ALLOW_FIELD, step.options.rooms.allow_subscription);
        if settings != Settings::default() {
            self.change_state::<Settings>(&settings, step);
        }
    }

    pub(super) fn reach(&self) -> Reach {
        self.features
            .get::<Settings>()
            .map_or(Reach::Anyone, Settings::reach)
    }

    /// The field of the configuration form.
    pub(super) fn reach_field(&self) -> Field {
        // An app that creates a hidden room returns this field of the first form as it is.
        let reach = if self.stage() == Stage::Locked {
            self.reach().unlisted()
        } else {
            self.reach()
        };

        Field::choice(FIELD, &Reach::ALL.map(Reach::option))
            .label("Who needs no invitation, if the room is not public?")
            .value(reach.name())
    }

    /// Whether the room is closed to this user as an outsider whom nobody has made a member.
    pub(super) fn excludes(&self, user: &Requester, env: &Env<'_>) -> bool {
        !self.config.public
            && self.reach() != Reach::Anyone
            && env
                .options
                .is_outsider(user, self.address.domain().as_str())
            && self.is_unlisted(user)
    }

    /// Whether this user must become a member before entering.
    pub(super) fn needs_invitation(&self, user: &Requester, env: &Env<'_>) -> bool {
        match self.own_affiliation(user) {
            Affiliation::Outcast => false,
            Affiliation::None if self.config.members_only => true,
            _ => self.excludes(user, env),
        }
    }

    /// Whether any user finds the room in the list.
    pub(super) fn is_findable(&self) -> bool {
        self.config.public || self.reach().lists_in_domain(&self.config)
    }

    /// Whether this user finds the room in the list.
    pub(super) fn is_findable_by(&self, user: &Requester, env: &Env<'_>) -> bool {
        self.config.public
            || self.is_findable()
                && !env
                    .options
                    .is_outsider(user, self.address.domain().as_str())
    }

    /// The room's entry in the list.
    pub(super) fn present_listing(&self) -> Listing {
        listing_of(&self.config, self.reach())
    }
}
