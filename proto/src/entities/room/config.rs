//! The configuration of a room, and the form that shows it to owners (XEP-0045 §10.1.3, §10.2).

use serde::{Deserialize, Serialize};

use super::affiliations::{Affiliation, Role};
use super::errors::malformed;
use super::settings::Settings;
use crate::form::{Field, FieldKind, Form, FormKind, invalid_value};
use crate::model::options::{Limits, Options};
use crate::model::room_defaults::INITIAL_HISTORY_MAX;
pub use crate::model::room_defaults::{Defaults, PrivateMessages, Whois};
use crate::ns;
use crate::stanza::{Condition, StanzaError};

/// The maximum length of a name, description, language or password, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 4_096;

/// The field for the length of the history. [`Settings`] has the room owner's
/// choice under this name.
pub(super) const HISTORY_FIELD: &str = "muc#maxhistoryfetch";

crate::with_defaults! {
    /// The configuration of a room. It is stored as JSON, so fields can only be added.
    /// `stored_names.rs` completes its serialisation.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub struct Config {
        /// The display name.
        pub name: String,
        /// The purpose of the room.
        pub description: String,
        /// The language of the conversation.
        pub lang: String,
        /// Whether the room remains after the last occupant has left.
        pub persistent: bool = Defaults::BUILT_IN.persistent,
        /// Whether everybody can find the room, also outside its domain (`reach.rs`).
        pub public: bool = Defaults::BUILT_IN.public,
        /// The password, if the room has one.
        #[serde(deserialize_with = "Option::deserialize")]
        pub password: Option<String>,
        /// Whether only members can enter.
        pub members_only: bool = Defaults::BUILT_IN.members_only,
        /// Whether only occupants with voice can write.
        pub moderated: bool = Defaults::BUILT_IN.moderated,
        /// The occupants who see real JIDs.
        pub whois: Whois = Defaults::BUILT_IN.whois,
        /// The maximum number of occupants. `None`: the limit of the service.
        #[serde(deserialize_with = "Option::deserialize")]
        pub occupants_max: Option<usize>,
        /// Whether participants can change the subject.
        pub change_subject: bool = Defaults::BUILT_IN.change_subject,
        /// Whether members can invite others to a members-only room.
        pub allow_invites: bool = Defaults::BUILT_IN.allow_invites,
        /// The occupants who can send private messages.
        pub private_messages: PrivateMessages = Defaults::BUILT_IN.private_messages,
        /// The number of messages that new occupants get. It follows the room owner's choice and
        /// the settings of the service.
        pub history_max: usize = INITIAL_HISTORY_MAX,
        /// The roles whose presence other occupants see, in rising order.
        pub presence_broadcast: Vec<Role> = Role::OF_OCCUPANTS.to_vec(),
        /// The settings of features that are stored in the configuration.
        #[serde(skip)]
        pub settings: Settings,
    }
}

impl Config {
    /// The initial configuration of a new room. Two defaults of the operator are left out. The room
    /// becomes persistent only when it is unlocked: see [`super::unlock`]. After that,
    /// `Room::follow_history_limit` gives it the length of its history.
    pub(super) fn initial(options: &Options) -> Self {
        let rooms = &options.rooms;
        Self {
            public: rooms.public && !rooms.domain_only,
            members_only: rooms.members_only,
            moderated: rooms.moderated,
            whois: rooms.whois,
            change_subject: rooms.change_subject,
            allow_invites: rooms.allow_invites,
            private_messages: rooms.private_messages,
            ..Self::default()
        }
    }

    /// Whether an occupant with this role can send private messages.
    pub(super) fn allows_private_messages(&self, role: Role) -> bool {
        match self.private_messages {
            PrivateMessages::Anyone => role >= Role::Visitor,
            PrivateMessages::Participants => role >= Role::Participant,
            PrivateMessages::Moderators => role >= Role::Moderator,
            PrivateMessages::None => false,
        }
    }

    /// Whether only moderators see real JIDs.
    pub(super) fn is_anonymous(&self) -> bool {
        self.whois == Whois::Moderators
    }

    /// Whether occupants of this role see real JIDs (XEP-0045 §7.2.3, §7.2.4).
    pub(super) fn sees_jids(&self, role: Role) -> bool {
        !self.is_anonymous() || role == Role::Moderator
    }

    /// The lowest affiliation that reads from outside.
    pub(super) fn reader_affiliation_min(&self) -> Affiliation {
        match (&self.password, self.members_only) {
            (Some(_), _) => Affiliation::Admin,
            (None, true) => Affiliation::Member,
            (None, false) => Affiliation::None,
        }
    }

    /// Whether somebody of this affiliation, who may be in the room, can read a list.
    pub(super) fn is_list_visible(
        &self,
        list: Affiliation,
        own: Affiliation,
        is_there: impl FnOnce() -> bool,
    ) -> bool {
        let is_open = self.whois == Whois::Anyone && list >= Affiliation::Member;

        own >= Self::list_editor(list) || (is_open && (own >= Affiliation::Member || is_there()))
    }

    /// The lowest affiliation that can change a list.
    pub(super) fn list_editor(list: Affiliation) -> Affiliation {
        if list >= Affiliation::Admin {
            Affiliation::Owner
        } else {
            Affiliation::Admin
        }
    }

    /// Whether strangers cannot simply enter and speak.
    pub(super) fn is_restricted(&self) -> bool {
        self.members_only || self.moderated || self.password.is_some()
    }

    /// Whether the other occupants see the presence of an occupant with this role (§7.2.2).
    /// `Role::None` stands for an occupant who leaves. It passes, so the caller must know whether
    /// the others saw that occupant before.
    pub(super) fn broadcasts(&self, role: Role) -> bool {
        role == Role::None || self.presence_broadcast.contains(&role)
    }

    /// The configuration form for owners. `history_choice` is the length of the history that
    /// an owner has chosen.
    ///
    /// Without a choice that field is empty. Clients return the whole form, so a default in the
    /// field would come back as a choice.
    pub(super) fn form(&self, history_choice: Option<usize>, limits: &Limits) -> Form {
        let field = |name: &str| format!("muc#roomconfig_{name}");
        let text = |name: &str, label: &str, value: &str| {
            Field::text(field(name)).label(label).value(value)
        };
        let flag =
            |name: &str, label: &str, value: bool| Field::boolean(field(name), value).label(label);
        let occupants = self
            .occupants_max_within(limits)
            .map_or("none".to_owned(), |max| max.to_string());
        let secret = Field::new(FieldKind::TextPrivate, field("roomsecret")).label("Password");

        Form::new(FormKind::Form, ns::MUC_ROOMCONFIG)
            .title("Room configuration")
            .instructions("Complete this form to change the configuration of the room.")
            .field(text("roomname", "Name", &self.name))
            .field(text("roomdesc", "Description", &self.description))
            .field(text("lang", "Language of the discussion", &self.lang))
            .field(flag(
                "persistentroom",
                "Keep the room when the last occupant leaves?",
                self.persistent,
            ))
            .field(flag(
                "publicroom",
                "Make the room public, also for other servers?",
                self.public,
            ))
            .field(flag(
                "passwordprotectedroom",
                "Ask for a password to enter?",
                self.password.is_some(),
            ))
            .field(secret.value(self.password.as_deref().unwrap_or_default()))
            .field(flag(
                "membersonly",
                "Only members may enter?",
                self.members_only,
            ))
            .field(flag(
                "moderatedroom",
                "Only those with voice may speak?",
                self.moderated,
            ))
            .field(
                Field::choice(field("whois"), &Whois::OPTIONS)
                    .label("Who may see real addresses?")
                    .value(self.whois.name()),
            )
            .field(max_users(limits).value(occupants))
            .field(flag(
                "changesubject",
                "May participants change the subject?",
                self.change_subject,
            ))
            .field(flag(
                "allowinvites",
                "May members invite to a members-only room?",
                self.allow_invites,
            ))
            .field(
                Field::choice(field("allowpm"), &PrivateMessages::OPTIONS)
                    .label("Who may send private messages?")
                    .value(self.private_messages.name()),
            )
            .field(
                Field::text(HISTORY_FIELD)
                    .label("Messages shown to those who enter (empty: the default of the service)")
                    .value(
                        history_choice
                            .map(|max| max.to_string())
                            .unwrap_or_default(),
                    ),
            )
            .field(
                Field::choices(
                    field("presencebroadcast"),
                    &[
                        ("moderator", "Moderators"),
                        ("participant", "Participants"),
                        ("visitor", "Visitors"),
                    ],
                )
                .label("Whose presence may the others see?")
                .values(self.presence_broadcast.iter().map(|role| role.name())),
            )
    }

    /// The configuration after a submitted form. Absent fields do not change. A field whose value
    /// this service does not offer, for example public logging, does not change either: it must
    /// not fail the others.
    ///
    /// # Errors
    /// `bad-request` for a malformed form, `not-acceptable` for values that the owner has to
    /// correct (§10.1.3).
    pub(super) fn changed(&self, form: &Form, limits: &Limits) -> Result<Self, StanzaError> {
        if form
            .form_type()
            .is_some_and(|form_type| form_type != ns::MUC_ROOMCONFIG)
        {
            return Err(malformed("this is not the form of a room's configuration"));
        }

        let text = |name: &str, old: &str| match form.value(&format!("muc#roomconfig_{name}")) {
            Some(text) if text.len() > TEXT_BYTES_MAX => Err(too_long(name)),
            Some(text) => Ok(text.to_owned()),
            None => Ok(old.to_owned()),
        };
        let flag = |name: &str, old: bool| {
            form.boolean(&format!("muc#roomconfig_{name}"))
                .map(|value| value.unwrap_or(old))
        };

        let password = text("roomsecret", self.password.as_deref().unwrap_or_default())?;
        // Some clients set or empty the password without the switch.
        let has_password = flag("passwordprotectedroom", !password.is_empty())?;
        if has_password && password.is_empty() {
            let text = "A room that asks for a password needs one. Please enter it.";
            return Err(Condition::NotAcceptable.text(text));
        }

        Ok(Self {
            name: text("roomname", &self.name)?,
            description: text("roomdesc", &self.description)?,
            lang: text("lang", &self.lang)?,
            persistent: flag("persistentroom", self.persistent)?,
            public: flag("publicroom", self.public)?,
            password: has_password.then_some(password),
            members_only: flag("membersonly", self.members_only)?,
            moderated: flag("moderatedroom", self.moderated)?,
            whois: self.whois_in(form),
            occupants_max: self.occupants_max_in(form, limits)?,
            change_subject: flag("changesubject", self.change_subject)?,
            allow_invites: flag("allowinvites", self.allow_invites)?,
            private_messages: self.private_messages_in(form),
            history_max: Self::history_max_in(form)?
                .map_or(self.history_max, |max| max.min(limits.room_history_max)),
            presence_broadcast: self.presence_broadcast_in(form),
            // The caller applies the fields of features afterwards (`Room::changed_settings`).
            settings: self.settings.clone(),
        })
    }

    fn whois_in(&self, form: &Form) -> Whois {
        match form.value("muc#roomconfig_whois") {
            Some("moderators") => Whois::Moderators,
            Some("anyone") => Whois::Anyone,
            // For example `none`: a fully anonymous room, which is deprecated.
            Some(_) | None => self.whois,
        }
    }

    fn private_messages_in(&self, form: &Form) -> PrivateMessages {
        let name = form.value("muc#roomconfig_allowpm");
        let named = PrivateMessages::ALL
            .into_iter()
            .find(|occupant| Some(occupant.name()) == name);
        named.unwrap_or(self.private_messages)
    }

    /// An empty list changes nothing. Some clients send an empty list for a field
    /// that they do not know.
    fn presence_broadcast_in(&self, form: &Form) -> Vec<Role> {
        let named = form
            .values("muc#roomconfig_presencebroadcast")
            .unwrap_or_default();
        let is_named = |role: &Role| named.iter().any(|name| name == role.name());
        let roles: Vec<_> = Role::OF_OCCUPANTS.into_iter().filter(is_named).collect();

        if roles.is_empty() {
            self.presence_broadcast.clone()
        } else {
            roles
        }
    }

    /// The room keeps a number above the limit of the service, because that limit can rise.
    fn occupants_max_within(&self, limits: &Limits) -> Option<usize> {
        self.occupants_max
            .map(|max| max.min(limits.room_occupants_max))
    }

    /// The limit of occupants that a submitted form sets. If the form repeats the number that it
    /// showed, the room keeps its own number, which can be higher.
    fn occupants_max_in(&self, form: &Form, limits: &Limits) -> Result<Option<usize>, StanzaError> {
        match form.value("muc#roomconfig_maxusers") {
            None => Ok(self.occupants_max),
            Some("" | "none" | "0") => Ok(None),
            Some(number) => match number.trim().parse::<usize>() {
                Ok(shown) if Some(shown) == self.occupants_max_within(limits) => {
                    Ok(self.occupants_max)
                }
                Ok(max) => Ok(Some(max)),
                Err(_) => Err(invalid_value("muc#roomconfig_maxusers", number)),
            },
        }
    }

    /// The length of the history in a form. `None`: the field is absent or empty.
    pub(super) fn history_max_in(form: &Form) -> Result<Option<usize>, StanzaError> {
        // Other servers use the second name.
        let names = [HISTORY_FIELD, "muc#roomconfig_historylength"];
        let Some((name, value)) = names
            .iter()
            .find_map(|name| Some((*name, form.filled(name)?)))
        else {
            return Ok(None);
        };

        value
            .trim()
            .parse()
            .map(Some)
            .map_err(|_| invalid_value(name, value))
    }
}

/// The form field for the limit of occupants. It offers only numbers that the service allows.
fn max_users(limits: &Limits) -> Field {
    let steps = [10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000];
    let mut options: Vec<(String, String)> = steps
        .into_iter()
        .filter(|step| *step <= limits.room_occupants_max)
        .map(|n| (n.to_string(), n.to_string()))
        .collect();
    options.push(("none".into(), "The limit of the service".into()));

    let options: Vec<(&str, &str)> = options
        .iter()
        .map(|(value, label)| (value.as_str(), label.as_str()))
        .collect();
    Field::choice("muc#roomconfig_maxusers", &options).label("Most occupants")
}

pub(super) fn too_long(field: &str) -> StanzaError {
    Condition::NotAcceptable.text(format!(
        "This text is longer than {TEXT_BYTES_MAX} bytes: {field}."
    ))
}
