//! The template of a push service: a JSON object whose strings are Jinja templates.
//!
//! The JSON is parsed before any value is known, and each string is rendered alone. So a user's
//! text can only become a part of a string, in a member that the template has named.

use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior};
use muster_proto::push::{Provider, Service};
use serde_json::{Map, Value, json};

/// The size of a template.
const SOURCE_BYTES_MAX: usize = 8_192;
/// The strings of a template.
const STRINGS_MAX: usize = 100;
/// The work for one string. One unit is an instruction, or 64 bytes of text.
const FUEL: u64 = 2_000;
/// The size of the result for a short message. The rest of a notification needs the other bytes.
const RESULT_BYTES_MAX: usize = 3_000;
/// The members of an FCM message that a template can fill. The others choose the device, or have
/// headers and options of the delivery.
const FCM_MEMBERS: [&str; 8] = [
    "data",
    "notification",
    "fcm_options",
    "android.notification",
    "apns.payload",
    "apns.fcm_options",
    "webpush.notification",
    "webpush.fcm_options",
];
/// FCM refuses data with these names.
const FCM_RESERVED: [&str; 2] = ["from", "message_type"];
/// FCM refuses data whose name has such a beginning.
const FCM_RESERVED_PREFIXES: [&str; 2] = ["google.", "gcm."];

/// A checked template.
pub struct PushTemplate {
    shape: Map<String, Value>,
    /// The compiled strings of `shape`. The name of each is its source.
    strings: Environment<'static>,
}

/// An example of each value that a template can use.
fn examples(has_content: bool) -> Value {
    let mut values = json!({
        "account": "juliet@example.org", "type": "chat", "unread": 1, "archive_id": "1",
        "sid": "c", "media": ["audio"], "missed_call": "c",
    });
    if has_content {
        for name in ["sender", "name", "room", "nickname", "text", "id"] {
            values[name] = name.into();
        }
        values["encrypted"] = false.into();
        values["payload"] = json!({});
    }
    values
}

impl PushTemplate {
    /// The template of a service. `None`: it has none.
    ///
    /// # Errors
    /// The mistake, as the end of a sentence that begins with the name of the setting.
    pub fn of(provider: &Provider) -> Result<Option<Self>, String> {
        let source = provider.template.trim();
        if source.is_empty() {
            return Ok(None);
        }
        if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("has more than {SOURCE_BYTES_MAX} bytes"));
        }

        let shape: Map<String, Value> = serde_json::from_str(source).map_err(|error| {
            format!("must be a JSON object, with each {{{{ … }}}} inside a string: {error}")
        })?;
        match provider.service {
            Service::Apns if shape.get("aps").is_some_and(|it| !it.is_object()) => {
                return Err("must have an object as aps".into());
            }
            Service::Fcm => check_fcm("", &shape)?,
            Service::Apns | Service::WebPush => {}
        }

        let mut sources = vec![];
        collect_members(&shape, &mut sources)?;
        let strings = compile(&sources, provider.has_content)?;
        let template = Self { shape, strings };
        template.check_examples(provider.has_content)?;
        Ok(Some(template))
    }

    /// Finds the mistakes that only a rendering shows, such as an unknown filter.
    fn check_examples(&self, has_content: bool) -> Result<(), String> {
        let empty = json!({});
        for values in [&examples(has_content), &empty] {
            let values = minijinja::Value::from(Serde(values));
            let mut bytes = 0;
            for (source, string) in self.strings.templates() {
                match string.render(&values) {
                    Ok(text) => bytes += text.len(),
                    // The values of a real message can suit this expression.
                    Err(error)
                        if matches!(
                            error.kind(),
                            ErrorKind::InvalidOperation | ErrorKind::UndefinedError
                        ) => {}
                    Err(error) => return Err(mistake(source, &error)),
                }
            }
            if bytes > RESULT_BYTES_MAX {
                return Err(format!(
                    "has a result of more than {RESULT_BYTES_MAX} bytes"
                ));
            }
        }
        Ok(())
    }

    /// Merges the template into a notification, as RFC 7396 does: null removes a member. A string
    /// whose result is empty changes nothing.
    ///
    /// # Errors
    /// The kind of the error, and the string of the template. The text has none of the values.
    pub fn merge_into(&self, target: &mut Value, values: &Value) -> Result<(), String> {
        let values = minijinja::Value::from(Serde(values));
        let merged = self.merged(&self.shape, target.take(), &values);
        *target = merged.map_err(|it| format!("{} in {:?}", it.kind(), it.name().unwrap_or("")))?;
        Ok(())
    }

    fn merged(
        &self,
        shape: &Map<String, Value>,
        target: Value,
        values: &minijinja::Value,
    ) -> Result<Value, Error> {
        let mut members = match target {
            Value::Object(members) => members,
            _ => Map::new(),
        };
        for (name, part) in shape {
            let old = members.remove(name).unwrap_or_default();
            let new = match self.rendered(part, old.clone(), values)? {
                Value::String(text) if text.is_empty() => old,
                // An empty `notification` would make Android show an empty one.
                Value::Object(inner) if inner.is_empty() => Value::Null,
                new => new,
            };
            if !new.is_null() {
                members.insert(name.clone(), new);
            }
        }
        Ok(members.into())
    }

    fn rendered(
        &self,
        part: &Value,
        old: Value,
        values: &minijinja::Value,
    ) -> Result<Value, Error> {
        match part {
            Value::Object(shape) => self.merged(shape, old, values),
            Value::Array(parts) => parts
                .iter()
                .map(|part| self.rendered(part, Value::Null, values))
                .collect(),
            Value::String(source) => {
                let text = self.strings.get_template(source)?.render(values)?;
                // iOS takes only a number as its badge.
                let is_number = source.replace(' ', "") == "{{unread}}";
                let number = text.parse::<u32>().ok().filter(|_| is_number);
                Ok(number.map_or_else(|| text.into(), Value::from))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => Ok(part.clone()),
        }
    }
}

/// Checks the members of the object at `prefix` in an FCM message.
fn check_fcm(prefix: &str, shape: &Map<String, Value>) -> Result<(), String> {
    let is_reserved = |name: &&String| {
        FCM_RESERVED.contains(&name.as_str())
            || FCM_RESERVED_PREFIXES.iter().any(|it| name.starts_with(it))
    };
    for (name, part) in shape {
        let path = format!("{prefix}{name}");
        let inner = format!("{path}.");
        match part.as_object().filter(|_| !name.contains('.')) {
            Some(data) if path == "data" => {
                if let Some(name) = data.keys().find(is_reserved) {
                    return Err(format!("has data.{name}, which FCM reserves"));
                }
            }
            Some(_) if FCM_MEMBERS.contains(&path.as_str()) => {}
            Some(part) if FCM_MEMBERS.iter().any(|it| it.starts_with(&inner)) => {
                check_fcm(&inner, part)?;
            }
            _ => {
                let members = FCM_MEMBERS.join(", ");
                return Err(format!(
                    "has {path}, but can have only the objects {members}"
                ));
            }
        }
    }
    Ok(())
}

/// Collects the strings of an object.
fn collect_members<'a>(
    shape: &'a Map<String, Value>,
    sources: &mut Vec<&'a str>,
) -> Result<(), String> {
    for (name, part) in shape {
        if name.contains("{{") || name.contains("{%") {
            return Err(format!("has the name {name:?}, but only values can vary"));
        }
        collect(part, sources)?;
    }
    Ok(())
}

fn collect<'a>(part: &'a Value, sources: &mut Vec<&'a str>) -> Result<(), String> {
    match part {
        Value::Object(shape) => return collect_members(shape, sources),
        Value::Array(parts) => return parts.iter().try_for_each(|it| collect(it, sources)),
        Value::String(source) => sources.push(source),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    Ok(())
}

/// Compiles the strings, and checks the names that they use.
fn compile(sources: &[&str], has_content: bool) -> Result<Environment<'static>, String> {
    if sources.len() > STRINGS_MAX {
        return Err(format!("has more than {STRINGS_MAX} strings"));
    }

    let mut strings = Environment::new();
    strings.set_fuel(Some(FUEL));
    strings.set_auto_escape_callback(|_| AutoEscape::None);
    // Most messages lack some element of a payload.
    strings.set_undefined_behavior(UndefinedBehavior::Chainable);
    for &source in sources {
        strings
            .add_template_owned(source.to_owned(), source.to_owned())
            .map_err(|error| mistake(source, &error))?;
    }

    let (known, all) = (examples(has_content), examples(true));
    let used = strings
        .templates()
        .flat_map(|(_, it)| it.undeclared_variables(false));
    let is_function = |name: &str| strings.globals().any(|(it, _)| it == name);
    let unknown = used
        .filter(|name| known.get(name).is_none() && !is_function(name))
        .min();
    match unknown {
        Some(name) if all.get(&name).is_some() => {
            Err(format!("uses {name}, which needs content = true"))
        }
        Some(name) => Err(format!("uses {name}, which is no known value")),
        None => Ok(strings),
    }
}

fn mistake(source: &str, error: &Error) -> String {
    let detail = error.detail().map(|it| format!(": {it}"));
    let (kind, detail) = (error.kind(), detail.unwrap_or_default());
    format!("has a mistake in {source:?}: {kind}{detail}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(service: Service, has_content: bool, source: &str) -> Result<PushTemplate, String> {
        let provider = Provider {
            service,
            has_content,
            template: source.into(),
            ..Provider::default()
        };
        PushTemplate::of(&provider).map(Option::unwrap)
    }

    #[test]
    fn a_mistake_is_found_before_any_notification() {
        let many = json!({ "a": vec!["a"; STRINGS_MAX + 1] }).to_string();
        let long = json!({ "a": "a".repeat(SOURCE_BYTES_MAX) }).to_string();
        for (service, source, expected) in [
            (Service::Apns, r#"{"a": {{ text }}}"#, "inside a string"),
            (Service::Apns, r#"["{{ text }}"]"#, "JSON object"),
            (Service::Apns, r#"{"{{ text }}": 1}"#, "only values"),
            (Service::Apns, r#"{"aps": "{{ text }}"}"#, "object as aps"),
            (Service::Apns, r#"{"a": "{{ text"}"#, "syntax error"),
            (Service::Apns, r#"{"a": ["{{ txet }}"]}"#, "txet"),
            (Service::Apns, r#"{"a": "{{ text|loud }}"}"#, "filter"),
            (
                Service::Apns,
                r#"{"a": "{% if not room %}{{ name|loud }}{% endif %}"}"#,
                "filter",
            ),
            (
                Service::Apns,
                r#"{"a": "{% for a in range(9999) %}{{ a }}{% endfor %}"}"#,
                "fuel",
            ),
            (Service::Apns, r#"{"a": "{{ 'a' * 4000 }}"}"#, "result"),
            (Service::Apns, &many, "strings"),
            (Service::Apns, &long, "bytes"),
            (Service::Fcm, r#"{"token": "{{ text }}"}"#, "has token"),
            (Service::Fcm, r#"{"topic": "a"}"#, "has topic"),
            (Service::Fcm, r#"{"apns": null}"#, "has apns"),
            (Service::Fcm, r#"{"data": "a"}"#, "has data"),
            (Service::Fcm, r#"{"apns.payload": {}}"#, "has apns.payload"),
            (Service::Fcm, r#"{"data": {"from": "a"}}"#, "reserves"),
            (
                Service::Fcm,
                r#"{"apns": {"headers": {"a": "{{ text }}"}}}"#,
                "has apns.headers",
            ),
        ] {
            let error = template(service, true, source).err().unwrap_or_default();
            assert!(error.contains(expected), "{source}: {error}");
        }
    }

    #[test]
    fn the_sender_and_the_text_need_the_setting_content() {
        for name in ["text", "payload.a.b", "sender", "name", "room", "id"] {
            let source = format!(r#"{{"a": "{{{{ {name} }}}}"}}"#);
            let error = template(Service::WebPush, false, &source).err();
            assert!(error.unwrap().contains("content = true"), "{name}");
            assert!(template(Service::WebPush, true, &source).is_ok(), "{name}");
        }
        assert!(template(Service::WebPush, false, r#"{"a": "{{ archive_id }}"}"#).is_ok());
    }

    #[test]
    fn a_text_stays_one_string() {
        let source = r#"{"a.html": "{{ text }}", "b": ["<{{ text|safe }}>", 1]}"#;
        let template = template(Service::WebPush, true, source).unwrap();
        for text in [r#"","token":"x"#, "\\\r\nx: y", "{{ 1 + 1 }}", "7", "null"] {
            let mut target = json!({});
            let values = json!({ "text": text });
            template.merge_into(&mut target, &values).unwrap();
            assert_eq!(
                target,
                json!({ "a.html": text, "b": [format!("<{text}>"), 1] })
            );
        }
    }

    #[test]
    fn an_empty_result_keeps_the_usual_member_and_null_removes_it() {
        let source = r#"{"aps": {"body": "{{ text }}", "sound": null, "badge": "{{ unread }}"},
            "more": {"photo": "{{ payload.data.photo }}"}}"#;
        let template = template(Service::Apns, true, source).unwrap();
        let mut target = json!({ "aps": { "body": "New message", "sound": "default" }, "a": 1 });
        let values = json!({ "unread": 3 });
        template.merge_into(&mut target, &values).unwrap();
        assert_eq!(
            target,
            json!({ "aps": { "body": "New message", "badge": 3 }, "a": 1 })
        );
    }

    #[test]
    fn the_work_is_bounded_and_its_error_has_no_text_of_a_user() {
        let source = r#"{"a": "{% for a in text %}{% for b in text %}{% endfor %}{% endfor %}"}"#;
        let template = template(Service::WebPush, true, source).unwrap();
        let values = json!({ "text": "secret ".repeat(500) });
        let error = template.merge_into(&mut json!({}), &values).unwrap_err();
        assert!(
            error.contains("fuel") && !error.contains("secret"),
            "{error}"
        );
    }
}
