//! Answers to disco#info and disco#items (XEP-0030), and the hash of the former (XEP-0115 §5.1).

use std::borrow::Cow;
use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;
use sha1::{Digest, Sha1};

use crate::form::Form;
use crate::ns;
use crate::xml::{Build, el};

/// The identities and features of an entity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info {
    /// The identities: at least one.
    pub identities: Vec<Identity>,
    /// The features.
    pub features: Vec<String>,
    /// Further information (XEP-0128).
    pub forms: Vec<Form>,
}

/// The identity of an entity. Names are in English only, so there is no language.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// Such as `server`.
    pub category: &'static str,
    /// Such as `im`.
    pub kind: &'static str,
    /// The display name. It may be empty.
    pub name: String,
}

impl Info {
    /// An entity with one identity.
    pub fn new(category: &'static str, kind: &'static str, name: impl Into<String>) -> Self {
        let identity = Identity {
            category,
            kind,
            name: name.into(),
        };
        Self {
            identities: vec![identity],
            ..Self::default()
        }
    }

    /// Adds features.
    pub fn with_features<T: Into<String>>(mut self, features: impl IntoIterator<Item = T>) -> Self {
        self.features.extend(features.into_iter().map(Into::into));
        self
    }

    /// Adds the features that it does not have yet. A duplicate makes a hash invalid
    /// (XEP-0115 §5.4).
    pub fn with_missing(mut self, mut features: BTreeSet<String>) -> Self {
        for known in &self.features {
            features.remove(known);
        }
        self.features.extend(features);
        self
    }

    /// Adds a form (XEP-0128).
    pub fn with_form(mut self, form: Form) -> Self {
        self.forms.push(form);
        self
    }

    /// The `<query/>` of the response. `node` is the requested node.
    pub fn to_element(&self, node: Option<&str>) -> Element {
        let identity = |identity: &Identity| {
            el("identity", ns::DISCO_INFO)
                .with("category", identity.category)
                .with("type", identity.kind)
                .with_some(
                    "name",
                    (!identity.name.is_empty()).then_some(&identity.name),
                )
        };
        el("query", ns::DISCO_INFO)
            .with_some("node", node)
            .children_of(self.identities.iter().map(identity))
            .children_of(
                self.features
                    .iter()
                    .map(|feature| el("feature", ns::DISCO_INFO).with("var", feature)),
            )
            .children_of(self.forms.iter().map(Form::to_element))
    }

    /// The verification string (XEP-0115 §5.1), by SHA-1.
    pub fn ver(&self) -> String {
        let identities = self
            .identities
            .iter()
            .map(|it| [it.category, it.kind, "", &it.name])
            .collect();
        let features = self.features.iter().map(String::as_str).collect();
        STANDARD.encode(Sha1::digest(
            hashed_parts(identities, features, &self.forms).join("<") + "<",
        ))
    }
}

/// The parts of the verification string, in order (XEP-0115 §5.1). An identity is its category,
/// type, language and name.
pub(crate) fn hashed_parts<'a>(
    mut identities: Vec<[&str; 4]>,
    mut features: Vec<&'a str>,
    forms: &'a [Form],
) -> Vec<Cow<'a, str>> {
    identities.sort_unstable();
    features.sort_unstable();
    let mut parts: Vec<_> = identities
        .iter()
        .map(|identity| Cow::from(identity.join("/")))
        .collect();
    parts.extend(features.into_iter().map(Cow::from));
    let mut forms: Vec<&Form> = forms.iter().collect();
    forms.sort_by_key(|form| form.form_type());
    for form in forms {
        parts.push(form.form_type().unwrap_or_default().into());
        let mut fields: Vec<_> = form
            .fields
            .iter()
            .filter(|field| field.var != "FORM_TYPE")
            .collect();
        fields.sort_by_key(|field| &field.var);
        for field in fields {
            parts.push(Cow::from(&field.var));
            parts.extend(sorted(&field.values).into_iter().map(Cow::from));
        }
    }
    parts
}

fn sorted<T: Ord>(items: &[T]) -> Vec<&T> {
    let mut items: Vec<_> = items.iter().collect();
    items.sort();
    items
}

/// An item: address, node and name.
pub type Item<'a> = (&'a str, Option<&'a str>, Option<&'a str>);

/// A `<query/>` with items.
pub fn items<'a>(node: Option<&str>, items: impl IntoIterator<Item = Item<'a>>) -> Element {
    let item = |(jid, node, name): (&str, Option<&str>, Option<&str>)| {
        el("item", ns::DISCO_ITEMS)
            .with("jid", jid)
            .with_some("node", node)
            .with_some("name", name)
    };
    el("query", ns::DISCO_ITEMS)
        .with_some("node", node)
        .children_of(items.into_iter().map(item))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::form::{Field, FieldKind, FormKind};

    const FEATURES: [&str; 4] = [ns::DISCO_ITEMS, ns::CAPS, ns::MUC, ns::DISCO_INFO];

    #[test]
    fn the_simple_example_of_the_specification_is_summed_up_rightly() {
        let info = Info::new("client", "pc", "Exodus 0.9.1").with_features(FEATURES);
        assert_eq!(info.ver(), "QgayPKawpkPSDYmwT/WM94uAlu0=");
    }

    #[test]
    fn forms_are_summed_up_in_order_of_fields_and_values() {
        let form = |fields: [Field; 2]| {
            let form = Form::new(FormKind::Result, "urn:xmpp:dataforms:softwareinfo");
            fields.into_iter().fold(form, Form::field)
        };
        let os = Field::text("os").value("Mac");
        let ip = |values: [&str; 2]| Field::new(FieldKind::TextMulti, "ip_version").values(values);
        let one = Info::new("client", "pc", "Psi")
            .with_features(FEATURES)
            .with_form(form([ip(["ipv4", "ipv6"]), os.clone()]));
        let other = Info::new("client", "pc", "Psi")
            .with_features(FEATURES)
            .with_form(form([os, ip(["ipv6", "ipv4"])]));
        assert_eq!(one.ver(), other.ver());
        assert_ne!(
            one.ver(),
            Info::new("client", "pc", "Psi")
                .with_features(FEATURES)
                .ver()
        );
        // From the string that §5.3 prints, without its languages.
        let text = "client/pc//Psi<http://jabber.org/protocol/caps<http://jabber.org/protocol/disco#info<\
                    http://jabber.org/protocol/disco#items<http://jabber.org/protocol/muc<\
                    urn:xmpp:dataforms:softwareinfo<ip_version<ipv4<ipv6<os<Mac<";
        assert_eq!(one.ver(), STANDARD.encode(Sha1::digest(text)));
    }
}
