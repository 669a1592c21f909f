//! Reads the JSON of other services. A member with an unexpected type counts as missing, so it
//! cannot hide the other members.

use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Reads a struct whose fields are [`Lenient`] or [`Object`]. JSON that is no object has no members.
pub fn object<T: DeserializeOwned + Default>(json: &Value) -> T {
    // Serde would also fill a struct from a list.
    match json {
        Value::Object(_) => T::deserialize(json).unwrap_or_default(),
        _ => T::default(),
    }
}

/// A text, a number or a list. `None`: the member is missing, or has another type.
pub struct Lenient<T>(pub Option<T>);

impl<T> Default for Lenient<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Deref for Lenient<T> {
    type Target = Option<T>;

    fn deref(&self) -> &Option<T> {
        &self.0
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(member: D) -> Result<Self, D::Error> {
        // Serde reports a missing member as an error.
        let json = Value::deserialize(member).ok();
        Ok(Self(json.and_then(|json| T::deserialize(json).ok())))
    }
}

/// A nested struct, which [`object`] reads.
#[derive(Default)]
pub struct Object<T>(pub T);

impl<'de, T: DeserializeOwned + Default> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(member: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(member).unwrap_or_default();
        Ok(Self(object(&json)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Default, Deserialize)]
    struct Outer {
        text: Lenient<String>,
        inner: Object<Inner>,
    }

    #[derive(Default, Deserialize)]
    struct Inner {
        number: Lenient<u64>,
    }

    #[test]
    fn a_missing_or_wrong_member_hides_no_other() {
        for (json, text, number) in [
            (
                json!({"text": "a", "inner": {"number": 1}, "more": 2}),
                Some("a"),
                Some(1),
            ),
            (json!({"text": "a"}), Some("a"), None),
            (json!({"inner": {"number": 1}}), None, Some(1)),
            (json!({"text": null, "inner": {"number": 1}}), None, Some(1)),
            (json!({"text": 5, "inner": {"number": 1}}), None, Some(1)),
            (
                json!({"text": "a", "inner": {"number": -1}}),
                Some("a"),
                None,
            ),
            (json!({"text": "a", "inner": [1]}), Some("a"), None),
            (json!(["a", {"number": 1}]), None, None),
        ] {
            let read: Outer = object(&json);
            assert_eq!(read.text.as_deref(), text, "{json}");
            assert_eq!(*read.inner.0.number, number, "{json}");
        }
    }
}
