//! Service discovery of a room (XEP-0045 §6.4, §6.5, §7.12; XEP-0128).
//!
//! `shows_content` holds for a user who is in the room, or who may read it from outside: an
//! administrator, or a user who could enter without a password. `shows_description` also holds for
//! every member, and for everybody if the room is public (`access.rs`).

use minidom::Element;

use super::Room;
use super::affiliation_lists::AffiliationLists;
use super::config::{Config, Whois};
use crate::entities::hooks::AddressKind;
use crate::entities::machine::{Env, Step};
use crate::form::{Field, Form, FormKind};
use crate::model::authorization::Requester;
use crate::model::rule_evaluation::announced;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The node for the reserved nickname of the requester (XEP-0045 §7.12).
const RESERVED_NICK: &str = "x-roomuser-item";
/// The node for the extensions that the room forwards (XEP-0045 §18.1.1).
const TRAFFIC: &str = "http://jabber.org/protocol/muc#traffic";

impl Room {
    /// Answers a `disco#info` request to the room, or to one of its nodes.
    pub(super) fn disco_info(&self, iq: &Stanza, user: &Requester, step: &mut Step<'_, Self>) {
        let query = iq.child("query", ns::DISCO_INFO);
        match query.as_ref().and_then(|query| query.attr("node")) {
            None | Some("") => step.route(iq.result(Some(&self.info(user, step)))),
            Some(RESERVED_NICK) => {
                step.route(iq.result(Some(&reserved_nick(&self.affiliations, iq))))
            }
            // The room forwards all extensions.
            Some(TRAFFIC) => {
                step.refuse(
                    iq,
                    Condition::ServiceUnavailable.text("This room lets every extension pass."),
                );
            }
            Some(_) => step.refuse(iq, no_node()),
        }
    }

    /// The identity and features of the room. Its name and details are shown only to a user who may
    /// read its description.
    fn info(&self, user: &Requester, env: &Env<'_>) -> Element {
        let is_described = self.shows_description(user, env);
        let name = Some(&self.config.name)
            .filter(|name| is_described && !name.is_empty())
            .cloned();
        let name = name
            .or_else(|| self.address.node().map(|node| node.to_string()))
            .unwrap_or_default();

        // The operator's delivery rules can hide the subject from a user whom they separate from
        // its author.
        let with_content = is_described
            && self.shows_content(user, env)
            && !self.is_guarded_from(user, env)
            && !self.hides_subject(user, env);
        let space = self.space_form().filter(|_| with_content);

        let of_rules = announced(self.address.as_str(), env.options);
        let mut features = vec![ns::DISCO_INFO, ns::DISCO_ITEMS, ns::PING];
        let is_listed = self.is_findable_by(user, env);
        features.extend(type_features(&self.config, is_listed, self.is_lasting()));
        features.extend(self.allows_subscriptions().then_some(ns::MUCSUB));
        features.extend(space.is_some().then_some(ns::SPACES));
        features.extend(of_rules.iter().map(String::as_str));
        features.extend(env.features.announced(AddressKind::Room));
        features.extend(env.options.archive_search.then_some(ns::FULL_TEXT));
        features.sort_unstable();
        features.dedup();

        let feature = |name: &str| el("feature", ns::DISCO_INFO).with("var", name);
        el("query", ns::DISCO_INFO)
            .child(identity(&name))
            .children_of(features.into_iter().map(feature))
            .children_of(is_described.then(|| self.details(with_content, env).to_element()))
            .children_of(space.map(|form| form.to_element()))
    }

    /// The extended information about the room (XEP-0128). `with_content` adds the subject and the
    /// number of occupants.
    fn details(&self, with_content: bool, env: &Env<'_>) -> Form {
        let config = &self.config;
        let text = |name: &str, label: &str, value: String| {
            Field::text(format!("muc#roominfo_{name}"))
                .label(label)
                .value(value)
        };
        let subject = self
            .subject
            .message
            .as_ref()
            .and_then(|message| message.child_text("subject"));

        let mut form = Form::new(FormKind::Result, ns::MUC_ROOMINFO)
            .field(text(
                "description",
                "Description",
                config.description.clone(),
            ))
            .field(
                Field::boolean("muc#roominfo_subjectmod", config.change_subject)
                    .label("Participants may change the subject"),
            )
            .field(
                Field::boolean("muc#roomconfig_changesubject", config.change_subject)
                    .label("Participants may change the subject"),
            )
            .field(
                Field::boolean("muc#roomconfig_allowinvites", config.allow_invites)
                    .label("Members may invite others"),
            )
            .field(
                Field::text("muc#roomconfig_allowpm")
                    .label("Who may send private messages")
                    .value(config.private_messages.name()),
            )
            .field(
                Field::text("muc#roomconfig_roomname")
                    .label("Name")
                    .value(&config.name),
            )
            .field(
                Field::text("muc#maxhistoryfetch")
                    .label("Messages shown to those who enter")
                    .value(config.history_max.to_string()),
            );

        if with_content {
            form = form
                .field(text(
                    "subject",
                    "Current discussion topic",
                    subject.unwrap_or_default(),
                ))
                .field(text(
                    "occupants",
                    "Number of occupants",
                    self.occupants.len().to_string(),
                ));
        }

        // Features add their own fields, such as the hash of an avatar.
        form.fields.extend(
            env.features
                .room()
                .info
                .iter()
                .filter_map(|field| field(self, with_content)),
        );
        if !config.lang.is_empty() {
            form = form.field(text(
                "lang",
                "Language of the discussion",
                config.lang.clone(),
            ));
        }

        form
    }

    /// Lists the occupants whose presence others see (§6.5). A user outside the room gets an empty
    /// list, unless the room is public, has no password and is not members-only.
    pub(super) fn disco_items(&self, iq: &Stanza, user: &Requester, step: &mut Step<'_, Self>) {
        let query = iq.child("query", ns::DISCO_ITEMS);
        match query
            .as_ref()
            .and_then(|query| query.attr("node"))
            .filter(|node| !node.is_empty())
        {
            None => {}
            Some(ns::COMMANDS) => return step.route(iq.result(Some(&self.commands(step)))),
            Some(_) => return step.refuse(iq, no_node()),
        }

        let mut query = el("query", ns::DISCO_ITEMS);
        if self.sender(iq).is_some()
            || self.is_open_to_all()
                && self.shows_content(user, step)
                && !self.is_guarded_from(user, step)
        {
            let item = |jid: &jid::FullJid| el("item", ns::DISCO_ITEMS).with("jid", jid.as_str());
            query = query.children_of(
                self.occupants
                    // `visible` leaves out the later occupants of a very large room (`hidden.rs`).
                    .visible()
                    .filter(|occupant| self.config.broadcasts(occupant.role))
                    .map(|occupant| item(&occupant.jid).with("name", occupant.nick())),
            );
        }

        step.route(iq.result(Some(&query)));
    }

    fn commands(&self, env: &Env<'_>) -> Element {
        let item = |(node, name)| {
            el("item", ns::DISCO_ITEMS)
                .with("jid", self.address.as_str())
                .with("node", node)
                .with("name", name)
        };

        el("query", ns::DISCO_ITEMS)
            .with("node", ns::COMMANDS)
            .children_of(env.features.room().commands.iter().copied().map(item))
    }
}

/// The features that describe the type of the room (§16.3).
fn type_features(config: &Config, is_listed: bool, is_lasting: bool) -> [&'static str; 6] {
    let either = |yes: bool, one, other| if yes { one } else { other };

    [
        either(
            config.password.is_some(),
            "muc_passwordprotected",
            "muc_unsecured",
        ),
        either(is_listed, "muc_public", "muc_hidden"),
        either(is_lasting, "muc_persistent", "muc_temporary"),
        either(config.members_only, "muc_membersonly", "muc_open"),
        either(config.moderated, "muc_moderated", "muc_unmoderated"),
        either(
            config.whois == Whois::Anyone,
            "muc_nonanonymous",
            "muc_semianonymous",
        ),
    ]
}

/// The nickname that is reserved for the requester.
fn reserved_nick(affiliations: &AffiliationLists, iq: &Stanza) -> Element {
    let nick = iq
        .from
        .as_ref()
        .and_then(|from| affiliations.nick_of(&from.to_bare()));

    el("query", ns::DISCO_INFO)
        .with("node", RESERVED_NICK)
        .children_of(nick.map(identity))
}

fn no_node() -> StanzaError {
    Condition::ItemNotFound.text("This room has no such node.")
}

fn identity(name: &str) -> Element {
    el("identity", ns::DISCO_INFO)
        .with("category", "conference")
        .with("type", "text")
        .with("name", name)
}
