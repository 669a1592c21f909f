//! Reads operations and types from the OpenAPI document of this program.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::output::elements;

pub(crate) static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| json!(muster_server::api::document()));

/// The name in a segment of a path, such as `{jid}`.
pub(super) fn parameter(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

/// The path and the description of the operation of a call. The call can rename a parameter of the
/// path, or give its value.
pub(super) fn operation(call: &str) -> (&'static str, &'static Value) {
    let (method, path) = call.split_once(' ').unwrap_or_default();
    let fits = |pattern: &str| {
        pattern.split('/').count() == path.split('/').count()
            && pattern
                .split('/')
                .zip(path.split('/'))
                .all(|(a, b)| a == b || parameter(a).is_some())
    };
    let paths = DOCUMENT["paths"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(pattern, _)| fits(pattern));
    let found = paths
        .filter_map(|(pattern, all)| Some((pattern.as_str(), all.get(method.to_lowercase())?)));
    let closest = found.min_by_key(|(pattern, _)| pattern.matches('{').count());
    closest.unwrap_or_else(|| panic!("the API has no operation {call}"))
}

/// A JSON Schema of the document.
#[derive(Clone, Copy)]
pub(super) struct Schema(pub(super) &'static Value);

impl Schema {
    /// The schema of a request body or of a response.
    pub(super) fn of_content(message: &'static Value) -> Self {
        Self(&message["content"]["application/json"]["schema"])
    }

    /// The schema that a reference names, or the alternative to null.
    fn inner(self) -> Option<Self> {
        match self.0["$ref"].as_str() {
            Some(reference) => DOCUMENT.pointer(&reference[1..]).map(Self),
            None => elements(&self.0["oneOf"])
                .iter()
                .find(|one| one["type"] != "null")
                .map(Self),
        }
    }

    /// The value of a keyword, such as `items`, or null.
    pub(super) fn keyword(self, name: &str) -> &'static Value {
        self.0.get(name).unwrap_or_else(|| {
            self.inner()
                .map_or(&Value::Null, |inner| inner.keyword(name))
        })
    }

    pub(super) fn is(self, kind: &str) -> bool {
        self.keyword("type") == kind || elements(self.keyword("type")).iter().any(|one| one == kind)
    }

    pub(super) fn description(self) -> &'static str {
        self.keyword("description").as_str().unwrap_or_default()
    }

    pub(super) fn item(self) -> Self {
        Self(self.keyword("items"))
    }

    pub(super) fn member(self, name: &str) -> Self {
        let found = self
            .members()
            .into_iter()
            .find(|(known, ..)| *known == name);
        found.map_or(
            Self(self.keyword("additionalProperties")),
            |(_, schema, _)| schema,
        )
    }

    /// The members of an object, and whether each is required. Required ones come first, in the
    /// order of their declaration.
    pub(super) fn members(self) -> Vec<(&'static str, Self, bool)> {
        let position = |name: &str| {
            elements(self.keyword("required"))
                .iter()
                .position(|one| one == name)
        };
        let own = self.keyword("properties").as_object().into_iter().flatten();
        let mut all: Vec<_> = own
            .map(|(name, it)| (name.as_str(), Self(it), position(name).is_some()))
            .collect();
        all.sort_by_key(|(name, ..)| position(name).unwrap_or(usize::MAX));
        all.extend(
            elements(self.keyword("allOf"))
                .iter()
                .flat_map(|part| Self(part).members()),
        );
        all
    }
}
