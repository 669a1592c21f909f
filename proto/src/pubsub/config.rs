//! How a node is configured (XEP-0060 §8.2, §16.4.4).

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::nodes::ITEMS_MAX;
use crate::form::{Field, Form, FormKind, wrong};
use crate::ns;
use crate::stanza::{Condition, StanzaError};

/// Characters of a title or a description.
const TEXT_CHARS_MAX: usize = 200;
/// Roster groups that one node can name.
const GROUPS_MAX: usize = 32;

/// Access to a node (§4.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Access {
    Open,
    #[default]
    Presence,
    Roster,
    Authorize,
    Whitelist,
}

/// Permission to publish to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Publishers {
    #[default]
    Affiliated,
    Subscribed,
    Open,
}

/// When a reader gets the last item without a publication (§6.1.7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SendLast {
    Never,
    OnSubscription,
    #[default]
    OnPresence,
}

/// A node's configuration. [`Config::default`] is that of a new node of an account (XEP-0163 §3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct Config {
    pub access: Access,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    pub publishers: Publishers,
    pub persist: bool,
    pub items_max: usize,
    /// Seconds after which an item is removed; 0: never.
    pub expires: u64,
    pub send_last: SendLast,
    pub notifies: bool,
    pub payloads: bool,
    pub notifies_retract: bool,
    pub notifies_delete: bool,
    pub notifies_config: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub title: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The creator of the node, if it belongs to a service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creator: Option<BareJid>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            access: Access::default(),
            groups: vec![],
            publishers: Publishers::default(),
            persist: true,
            items_max: 1,
            expires: 0,
            send_last: SendLast::default(),
            notifies: true,
            payloads: true,
            notifies_retract: true,
            notifies_delete: true,
            notifies_config: false,
            title: String::new(),
            description: String::new(),
            kind: String::new(),
            creator: None,
        }
    }
}

const ACCESS: [(&str, Access); 5] = [
    ("open", Access::Open),
    ("presence", Access::Presence),
    ("roster", Access::Roster),
    ("authorize", Access::Authorize),
    ("whitelist", Access::Whitelist),
];
const PUBLISHERS: [(&str, Publishers); 3] = [
    ("publishers", Publishers::Affiliated),
    ("subscribers", Publishers::Subscribed),
    ("open", Publishers::Open),
];
const SEND_LAST: [(&str, SendLast); 3] = [
    ("never", SendLast::Never),
    ("on_sub", SendLast::OnSubscription),
    ("on_sub_and_presence", SendLast::OnPresence),
];

/// Switches: the name of the field, its label, and where it is.
type Switch = (&'static str, &'static str, fn(&mut Config) -> &mut bool);
const SWITCHES: [Switch; 6] = [
    ("persist_items", "Keep items", |config| &mut config.persist),
    ("deliver_notifications", "Notify subscribers of new items", |config| &mut config.notifies),
    ("deliver_payloads", "Send the content of items with notifications", |config| &mut config.payloads),
    ("notify_retract", "Notify subscribers of removed items", |config| &mut config.notifies_retract),
    ("notify_delete", "Notify subscribers when the node is deleted", |config| &mut config.notifies_delete),
    ("notify_config", "Notify subscribers of a new configuration", |config| &mut config.notifies_config),
];

fn name<T: PartialEq>(names: &[(&'static str, T)], value: &T) -> &'static str {
    names.iter().find(|(_, known)| known == value).map_or("", |(name, _)| name)
}

fn value<T: Copy>(names: &[(&str, T)], var: &str, text: &str) -> Result<T, StanzaError> {
    names.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| wrong(var, text))
}

fn choice<T: PartialEq>(var: &str, label: &str, names: &[(&'static str, T)], chosen: &T) -> Field {
    let options: Vec<_> = names.iter().map(|(name, _)| (*name, *name)).collect();
    Field::choice(format!("pubsub#{var}"), &options).label(label).value(name(names, chosen))
}

impl Config {
    /// The configuration of a new node of a service, which has no roster.
    pub fn of_service(creator: BareJid) -> Self {
        Self {
            access: Access::Open,
            items_max: 10,
            send_last: SendLast::OnSubscription,
            creator: Some(creator),
            ..Self::default()
        }
    }

    /// Bytes of its texts in memory.
    pub(super) fn bytes(&self) -> usize {
        let groups = self.groups.iter().map(|group| 24 + group.len()).sum::<usize>();
        self.title.len() + self.description.len() + self.kind.len() + groups
    }

    /// The name of the access model.
    pub fn access_name(&self) -> &'static str {
        name(&ACCESS, &self.access)
    }

    /// With the values of a form. Fields that the server does not know have no effect.
    ///
    /// # Errors
    /// `bad-request`, naming the field whose value is not possible. `not-acceptable` for an access model that needs a roster, at
    /// a service that has none.
    pub fn with(mut self, form: &Form) -> Result<Self, StanzaError> {
        for field in form.fields.iter().filter(|field| !field.values.is_empty()) {
            self.set(field, form)?;
        }
        if self.creator.is_some() && matches!(self.access, Access::Presence | Access::Roster) {
            let error = StanzaError::from(Condition::NotAcceptable);
            let error = error.detail("unsupported-access-model", ns::PUBSUB_ERRORS);
            return Err(error.text("Contacts can only be let in at an account, not at this service."));
        }
        Ok(self)
    }

    /// Sets one field; `false` if the server does not know it.
    fn set(&mut self, field: &Field, form: &Form) -> Result<bool, StanzaError> {
        let var = field.var.as_str();
        let text = field.values.first().map(String::as_str).unwrap_or_default();
        let short = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect();
        let number = |most: u64| match text {
            "max" => Ok(most),
            _ => text.parse().map(|wanted: u64| wanted.min(most)).map_err(|_| wrong(var, text)),
        };
        match var.trim_start_matches("pubsub#") {
            "access_model" => self.access = value(&ACCESS, var, text)?,
            "publish_model" => self.publishers = value(&PUBLISHERS, var, text)?,
            "send_last_published_item" => self.send_last = value(&SEND_LAST, var, text)?,
            "max_items" => self.items_max = number(ITEMS_MAX as u64)?.max(1) as usize,
            "item_expire" => self.expires = if text == "max" { 0 } else { number(u64::MAX / 1_000)? },
            "roster_groups_allowed" => {
                self.groups = field.values.iter().take(GROUPS_MAX).map(|group| short(group)).collect();
            }
            "title" => self.title = short(text),
            "description" => self.description = short(text),
            "type" => self.kind = short(text),
            "FORM_TYPE" => {}
            var => {
                let Some((_, _, switch)) = SWITCHES.iter().find(|(name, ..)| *name == var) else {
                    return Ok(false);
                };
                let switch = switch(self);
                *switch = form.boolean(&field.var)?.unwrap_or(*switch);
            }
        }
        Ok(true)
    }

    /// Whether a node that is configured like this meets the options of a publication (§7.1.5). A node may keep more items than
    /// the client asks for.
    ///
    /// # Errors
    /// `conflict` with `precondition-not-met`: then clients configure the node and publish again.
    pub fn meets(&self, options: &Form) -> Result<(), StanzaError> {
        let mut wanted = self.clone();
        let mut is_known = true;
        for field in options.fields.iter().filter(|field| !field.values.is_empty()) {
            is_known &= wanted.set(field, options)?;
        }
        wanted.items_max = self.items_max.max(wanted.items_max);
        if is_known && wanted == *self {
            return Ok(());
        }
        let error = StanzaError::from(Condition::Conflict).detail("precondition-not-met", ns::PUBSUB_ERRORS);
        Err(error.text("The node is configured differently."))
    }

    /// As a form to fill in.
    pub fn form(&self) -> Form {
        let text = |var: &str, label: &str, value: &str| {
            Field::text(format!("pubsub#{var}")).label(label).value(value)
        };
        let groups = Field::new(crate::form::FieldKind::TextMulti, "pubsub#roster_groups_allowed");
        let form = Form::new(FormKind::Form, ns::PUBSUB_CONFIG)
            .field(text("title", "Title", &self.title))
            .field(text("description", "Description", &self.description))
            .field(text("type", "Type of the content", &self.kind))
            .field(choice("access_model", "Who can subscribe and read", &ACCESS, &self.access))
            .field(groups.label("Roster groups that can subscribe and read").values(self.groups.clone()))
            .field(choice("publish_model", "Who can publish", &PUBLISHERS, &self.publishers))
            .field(text("max_items", "Number of items to keep", &self.items_max.to_string()))
            .field(text("item_expire", "Seconds to keep an item (0: no limit)", &self.expires.to_string()))
            .field(choice(
                "send_last_published_item",
                "When to send the last item",
                &SEND_LAST,
                &self.send_last,
            ));
        let mut config = self.clone();
        SWITCHES.iter().fold(form, |form, (name, label, switch)| {
            form.field(Field::boolean(format!("pubsub#{name}"), *switch(&mut config)).label(*label))
        })
    }
}
