//! How a node is configured (XEP-0060 §8.2, §16.4.4).

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::nodes::ITEMS_MAX;
use super::rights::{error, unsupported};
use crate::form::{Field, FieldKind, Form, FormKind, invalid_value};
use crate::model::options::Options;
use crate::ns;
use crate::stanza::{Condition, StanzaError};

/// Characters of one value, such as a title or a description.
const TEXT_CHARS_MAX: usize = 2_048;
/// Roster groups or contact addresses that one node can name.
const VALUES_MAX: usize = 128;
/// The languages that the form offers. A client can submit any other.
const LANGUAGES: [&str; 12] = [
    "ar", "de", "en", "es", "fr", "hi", "it", "ja", "pl", "pt", "ru", "zh",
];

/// Access to a node (§4.5). A service has no contacts, so there `Presence` admits everybody who is
/// no [outsider](Options::is_outsider). It needs a standard name, because libraries reject others.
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

/// When a reader gets the last item without a publication (§6.1.7). Each setting
/// includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SendLast {
    Never,
    OnSubscription,
    #[default]
    OnPresence,
}

/// The address in the `publisher` attribute of items (§13.17).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ItemReply {
    None,
    Owner,
    Publisher,
}

/// The reaction to a new item in a full node (§7.1.2.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WhenFull {
    /// The oldest item is removed without a notification.
    #[default]
    Discard,
    Retract,
    Reject,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

crate::with_defaults! {
    /// A node's configuration. [`Config::default`] is that of a new node of an
    /// account (XEP-0163 §3).
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[allow(missing_docs)]
    pub struct Config {
        pub access: Access,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub groups: Vec<String>,
        pub publishers: Publishers,
        pub persist: bool = true,
        pub items_max: usize = 1,
        /// Seconds after which an item is removed; 0: never.
        pub expires: u64 = 0,
        pub send_last: SendLast,
        pub notifies: bool = true,
        pub payloads: bool = true,
        pub notifies_retract: bool = true,
        pub notifies_delete: bool = true,
        pub notifies_config: bool = false,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub title: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub description: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub kind: String,
        #[serde(default, skip_serializing_if = "is_default")]
        pub language: String,
        #[serde(default, skip_serializing_if = "is_default")]
        pub contacts: Vec<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        pub body_xslt: String,
        #[serde(default, skip_serializing_if = "is_default")]
        pub dataform_xslt: String,
        /// `None`: items name their publisher, unless it is the account itself.
        #[serde(default, skip_serializing_if = "is_default")]
        pub item_reply: Option<ItemReply>,
        #[serde(default, skip_serializing_if = "is_default")]
        pub when_full: WhenFull,
        /// 0: only the size of a stanza limits a payload.
        #[serde(default, skip_serializing_if = "is_default")]
        pub payload_bytes_max: usize = 0,
        /// Notifications have the type `normal`, not `headline`.
        #[serde(default, skip_serializing_if = "is_default")]
        pub normal_messages: bool = false,
        #[serde(default, skip_serializing_if = "is_default")]
        pub only_to_available: bool = false,
        #[serde(default, skip_serializing_if = "is_default")]
        pub notifies_subscriptions: bool = false,
        #[serde(default, skip_serializing_if = "is_default")]
        pub purges_offline: bool = false,
        #[serde(default, skip_serializing_if = "is_default")]
        pub temporary_subscriptions: bool = false,
        #[serde(default, skip_serializing_if = "is_default")]
        pub refuses_subscriptions: bool = false,
        /// At a service: the owner whose quota the node uses. At first this is the user
        /// who created the node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub creator: Option<BareJid>,
        /// Only the user of the account can use the node. [`Config::for_node`] derives
        /// this from its name.
        #[serde(skip)]
        pub is_private: bool = false,
        /// The node is a part of an account's profile. This derives from its name too.
        #[serde(skip)]
        pub is_profile: bool = false,
    }
}

const ACCESS: [(&str, Access); 5] = [
    ("open", Access::Open),
    ("presence", Access::Presence),
    ("roster", Access::Roster),
    ("authorize", Access::Authorize),
    ("whitelist", Access::Whitelist),
];
const ACCESS_AT_SERVICE: [(&str, Access); 4] = [
    ("open", Access::Open),
    ("presence", Access::Presence),
    ("authorize", Access::Authorize),
    ("whitelist", Access::Whitelist),
];
/// The hidden field of a service's form, and its value. A client that chooses `presence` without it
/// means the owner's contacts, so it must not admit the whole domain.
const PRESENCE_ADMITS: (&str, &str) = ("muster#presence_admits", "domain");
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
const ITEM_REPLY: [(&str, Option<ItemReply>); 3] = [
    ("none", Some(ItemReply::None)),
    ("owner", Some(ItemReply::Owner)),
    ("publisher", Some(ItemReply::Publisher)),
];
const WHEN_FULL: [(&str, WhenFull); 3] = [
    ("discard-oldest", WhenFull::Discard),
    ("retract-oldest", WhenFull::Retract),
    ("reject", WhenFull::Reject),
];
const NORMAL_MESSAGES: [(&str, bool); 2] = [("headline", false), ("normal", true)];

/// A text option: the name of the field, its label, and an accessor.
type Text = (&'static str, &'static str, fn(&mut Config) -> &mut String);
const TEXTS: [Text; 5] = [
    ("title", "Title", |config| &mut config.title),
    ("description", "Description", |config| {
        &mut config.description
    }),
    ("type", "Type of the content", |config| &mut config.kind),
    (
        "body_xslt",
        "URL of an XSLT that converts an item to text",
        |config| &mut config.body_xslt,
    ),
    (
        "dataform_xslt",
        "URL of an XSLT that converts an item to a form",
        |config| &mut config.dataform_xslt,
    ),
];

/// A boolean option: the name of the field, its label, and an accessor.
type Switch = (&'static str, &'static str, fn(&mut Config) -> &mut bool);
const SWITCHES: [Switch; 10] = [
    ("persist_items", "Keep items", |config| &mut config.persist),
    (
        "deliver_notifications",
        "Notify subscribers of new items",
        |config| &mut config.notifies,
    ),
    (
        "deliver_payloads",
        "Send the content of items with notifications",
        |config| &mut config.payloads,
    ),
    (
        "notify_retract",
        "Notify subscribers of removed items",
        |config| &mut config.notifies_retract,
    ),
    (
        "notify_delete",
        "Notify subscribers when the node is deleted",
        |config| &mut config.notifies_delete,
    ),
    (
        "notify_config",
        "Notify subscribers of a new configuration",
        |config| &mut config.notifies_config,
    ),
    (
        "notify_sub",
        "Notify owners of changed subscriptions",
        |config| &mut config.notifies_subscriptions,
    ),
    (
        "presence_based_delivery",
        "Notify only subscribers who are online",
        |config| &mut config.only_to_available,
    ),
    (
        "purge_offline",
        "Remove the items of a publisher who goes offline",
        |config| &mut config.purges_offline,
    ),
    (
        "tempsub",
        "End a subscription when its subscriber goes offline",
        |config| &mut config.temporary_subscriptions,
    ),
];

fn name<T: PartialEq>(names: &[(&'static str, T)], value: &T) -> &'static str {
    names
        .iter()
        .find(|(_, known)| known == value)
        .map_or("", |(name, _)| name)
}

fn value<T: Copy>(names: &[(&str, T)], var: &str, text: &str) -> Result<T, StanzaError> {
    names
        .iter()
        .find(|(name, _)| *name == text)
        .map(|(_, value)| *value)
        .ok_or_else(|| invalid_value(var, text))
}

fn choice<T: PartialEq>(var: &str, label: &str, names: &[(&'static str, T)], chosen: &T) -> Field {
    let options: Vec<_> = names.iter().map(|(name, _)| (*name, *name)).collect();
    let chosen = Some(name(names, chosen)).filter(|name| !name.is_empty());
    Field::choice(format!("pubsub#{var}"), &options)
        .label(label)
        .values(chosen)
}

/// Checks the type of a node that a client wants (§4.4).
pub(super) fn require_leaf(kind: Option<&str>) -> Result<(), StanzaError> {
    match kind.unwrap_or("leaf") {
        "leaf" => Ok(()),
        "collection" => Err(unsupported(
            "collections",
            "This server has no collection nodes, only leaf nodes.",
        )),
        other => Err(invalid_value("pubsub#node_type", other)),
    }
}

/// The values of a field that has several, sorted.
fn list(field: &Field) -> Vec<String> {
    let values: BTreeSet<_> = field.values.iter().filter(|it| !it.is_empty()).collect();
    values.into_iter().cloned().collect()
}

impl Config {
    /// The configuration of a node that a user creates at a service.
    pub(super) fn new_at_service(creator: BareJid, options: &Options) -> Self {
        let mut config = Self::of_service(creator);
        if options.rooms.domain_only {
            config.access = Access::Presence;
        }
        config
    }

    /// The names of the access models that this node can have.
    fn access_models(&self) -> &'static [(&'static str, Access)] {
        if self.creator.is_some() {
            &ACCESS_AT_SERVICE
        } else {
            &ACCESS
        }
    }

    /// Whether a form chooses an access model that needs a roster, although this node has none.
    fn lacks_roster_for(&self, model: &str, form: &Form) -> bool {
        let (var, value) = PRESENCE_ADMITS;
        let means_domain = self.access == Access::Presence || form.value(var) == Some(value);
        self.creator.is_some() && (model == "roster" || model == "presence" && !means_domain)
    }

    /// The configuration of an open node of a service, which has no roster.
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
        let texts = [
            &self.title,
            &self.description,
            &self.kind,
            &self.language,
            &self.body_xslt,
            &self.dataform_xslt,
        ];
        let values = self
            .groups
            .iter()
            .chain(&self.contacts)
            .map(|value| 24 + value.len());
        texts.into_iter().map(String::len).chain(values).sum()
    }

    /// Whether an option depends on the presence of subscribers.
    pub(super) fn watches_subscribers(&self) -> bool {
        self.temporary_subscriptions || self.send_last == SendLast::OnPresence
    }

    /// The `publisher` attribute of an item. `by` is its publisher, and `address` is the
    /// account or the service.
    pub(super) fn publisher<'a>(
        &'a self,
        by: Option<&'a BareJid>,
        address: &'a BareJid,
    ) -> Option<&'a BareJid> {
        match self.item_reply {
            None => by,
            Some(ItemReply::None) => None,
            Some(ItemReply::Owner) => self.creator.as_ref().or(Some(address)),
            Some(ItemReply::Publisher) => by.or(Some(address)),
        }
    }

    /// At a service, every item has a publisher. So the default there is the same as
    /// [`ItemReply::Publisher`].
    fn effective_item_reply(&self) -> Option<ItemReply> {
        self.item_reply
            .or(self.creator.as_ref().map(|_| ItemReply::Publisher))
    }

    /// Applies the values of a form. Fields that the server does not know have no effect.
    ///
    /// # Errors
    /// `bad-request`, naming the field whose value is not possible. `not-acceptable` for an access
    /// model that needs a roster, at a service that has none, and for a value that is too long.
    /// `feature-not-implemented` for a collection.
    pub fn with(mut self, form: &Form) -> Result<Self, StanzaError> {
        for field in &form.fields {
            self.set(field, form)?;
        }
        Ok(self.restricted())
    }

    /// Sets one field; `false` if the server does not know it. A field without a value
    /// clears a text or a list.
    fn set(&mut self, field: &Field, form: &Form) -> Result<bool, StanzaError> {
        let var = field.var.as_str();
        let name = field.var.trim_start_matches("pubsub#");
        if field.values.len() > VALUES_MAX
            || field
                .values
                .iter()
                .any(|it| it.chars().count() > TEXT_CHARS_MAX)
        {
            let text =
                format!("{var} can have {VALUES_MAX} values of {TEXT_CHARS_MAX} characters.");
            return Err(Condition::NotAcceptable.text(text));
        }
        let text = field.first();
        if let Some((_, _, place)) = TEXTS.iter().find(|(known, ..)| *known == name) {
            *place(self) = text.to_owned();
            return Ok(true);
        }
        let number = |most: u64| match text {
            "max" => Ok(most),
            _ => text
                .parse()
                .map(|wanted: u64| wanted.min(most))
                .map_err(|_| invalid_value(var, text)),
        };
        match name {
            "roster_groups_allowed" => self.groups = list(field),
            "contact" => {
                self.contacts = form
                    .jids(var)?
                    .iter()
                    .flatten()
                    .map(Jid::to_string)
                    .collect()
            }
            "language" => self.language = text.to_owned(),
            _ if text.is_empty() => {}
            "access_model" if self.lacks_roster_for(text, form) => {
                let why = "Contacts can only be let in at an account, not at this service.";
                return Err(error(
                    Condition::NotAcceptable,
                    "unsupported-access-model",
                    why,
                ));
            }
            "access_model" => self.access = value(self.access_models(), var, text)?,
            "publish_model" => self.publishers = value(&PUBLISHERS, var, text)?,
            "send_last_published_item" => self.send_last = value(&SEND_LAST, var, text)?,
            "itemreply" => self.item_reply = value(&ITEM_REPLY, var, text)?,
            "publish_node_full" => self.when_full = value(&WHEN_FULL, var, text)?,
            "notification_type" => self.normal_messages = value(&NORMAL_MESSAGES, var, text)?,
            "node_type" => require_leaf(Some(text))?,
            "collection" | "children" => require_leaf(Some("collection"))?,
            "max_items" => self.items_max = number(ITEMS_MAX as u64)?.max(1) as usize,
            "item_expire" => {
                self.expires = if text == "max" {
                    0
                } else {
                    number(u64::MAX / 1_000)?
                }
            }
            "max_payload_size" if text == "max" => self.payload_bytes_max = 0,
            "max_payload_size" => self.payload_bytes_max = number(i32::MAX as u64)? as usize,
            "subscribe" => self.refuses_subscriptions = form.boolean(var)? == Some(false),
            "FORM_TYPE" => {}
            _ if var == PRESENCE_ADMITS.0 => {}
            _ => {
                let Some((_, _, switch)) = SWITCHES.iter().find(|(known, ..)| *known == name)
                else {
                    return Ok(false);
                };
                *switch(self) = form.boolean(var)? == Some(true);
            }
        }
        Ok(true)
    }

    /// Whether a node that is configured like this meets the options of a publication (§7.1.5). A
    /// node may keep more items than the client asks for.
    ///
    /// # Errors
    /// `conflict` with `precondition-not-met`: then clients configure the node and publish again.
    pub fn check_preconditions(&self, options: &Form) -> Result<(), StanzaError> {
        let mut wanted = self.clone();
        let mut is_known = true;
        for field in &options.fields {
            is_known &= wanted.set(field, options)?;
        }
        wanted.items_max = self.items_max.max(wanted.items_max);
        // The forms ignore the order of groups, and show defaults as values.
        if self.is_private || is_known && (wanted == *self || wanted.form() == self.form()) {
            return Ok(());
        }
        let error = StanzaError::from(Condition::Conflict)
            .detail("precondition-not-met", ns::PUBSUB_ERRORS);
        Err(error.text("The node is configured differently."))
    }

    /// The configuration form.
    pub fn form(&self) -> Form {
        self.form_with(std::iter::empty())
    }

    /// The configuration form, with these roster groups and the selected ones as options.
    pub(super) fn form_with<'a>(&'a self, groups: impl Iterator<Item = &'a String>) -> Form {
        let text = |var: &str, label: &str, value: &dyn ToString| {
            Field::text(format!("pubsub#{var}"))
                .label(label)
                .value(value.to_string())
        };
        let options = |all: BTreeSet<&'a str>| Vec::from_iter(all.into_iter().map(|it| (it, it)));
        let groups = options(groups.chain(&self.groups).map(String::as_str).collect());
        let language = Some(self.language.as_str()).filter(|language| !language.is_empty());
        let languages = options(LANGUAGES.into_iter().chain(language).collect());
        let mut config = self.clone();
        let mut form = Form::new(FormKind::Form, ns::PUBSUB_CONFIG);
        form.fields.extend(
            TEXTS
                .iter()
                .map(|(name, label, place)| text(name, label, place(&mut config))),
        );
        form.fields.extend([
            Field::choice("pubsub#language", &languages)
                .label("Language")
                .values(language),
            Field::new(FieldKind::JidMulti, "pubsub#contact")
                .label("Whom to contact")
                .values(&self.contacts),
            choice("node_type", "Type of the node", &[("leaf", true)], &true),
            choice(
                "access_model",
                if self.creator.is_some() {
                    "Who can subscribe and read (presence: the users of this domain)"
                } else {
                    "Who can subscribe and read"
                },
                self.access_models(),
                &self.access,
            ),
            Field::choices("pubsub#roster_groups_allowed", &groups)
                .label("Roster groups that can subscribe and read (none: all contacts)")
                .values(BTreeSet::from_iter(&self.groups)),
            Field::boolean("pubsub#subscribe", !self.refuses_subscriptions)
                .label("Allow subscriptions"),
            choice(
                "publish_model",
                "Who can publish",
                &PUBLISHERS,
                &self.publishers,
            ),
            text("max_items", "Number of items to keep", &self.items_max),
            choice(
                "publish_node_full",
                "What happens if the node is full",
                &WHEN_FULL,
                &self.when_full,
            ),
            text(
                "item_expire",
                "Seconds to keep an item (0: no limit)",
                &self.expires,
            ),
            text(
                "max_payload_size",
                "Bytes of one item (0: the limit of the server)",
                &self.payload_bytes_max,
            ),
            choice(
                "itemreply",
                "Who is named as the publisher",
                &ITEM_REPLY,
                &self.effective_item_reply(),
            ),
            choice(
                "send_last_published_item",
                "When to send the last item",
                &SEND_LAST,
                &self.send_last,
            ),
            choice(
                "notification_type",
                "Type of notifications",
                &NORMAL_MESSAGES,
                &self.normal_messages,
            ),
        ]);
        form.fields
            .extend(SWITCHES.iter().map(|(name, label, switch)| {
                Field::boolean(format!("pubsub#{name}"), *switch(&mut config)).label(*label)
            }));
        if self.creator.is_some() {
            let (var, value) = PRESENCE_ADMITS;
            form.fields
                .push(Field::new(FieldKind::Hidden, var).value(value));
        }
        form
    }

    /// The values of the fields that `is_shown` selects by name, for readers of the node.
    pub(super) fn values(&self, form_type: &str, is_shown: impl Fn(&str) -> bool) -> Form {
        let is_shown = |field: &Field| {
            field.var.strip_prefix("pubsub#").is_some_and(&is_shown) && !field.is_empty()
        };
        let fields = self.form().fields.into_iter().filter(is_shown);
        fields.fold(Form::new(FormKind::Result, form_type), |form, field| {
            form.field(Field {
                options: vec![],
                label: None,
                ..field
            })
        })
    }
}
