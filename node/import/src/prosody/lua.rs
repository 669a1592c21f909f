//! Parses the Lua values that Prosody serialises, and their JSON form in SQL. Nothing is executed.

use std::borrow::Cow;

use serde_json::Value as Json;

use crate::input::{self, Budget, Cursor, Parsed, TOO_MANY_PARTS, VALUES_MAX, utf8};
use crate::xml;

const MALFORMED: &str = "It is not a Lua table of plain values.";

/// A Lua value.
#[derive(Debug, PartialEq)]
pub enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(Cow<'a, [u8]>),
    /// The positional values, and the keys with their values.
    Table(Vec<Value<'a>>, Vec<(Value<'a>, Value<'a>)>),
    /// A stanza that SQL storage has as text.
    Xml(Cow<'a, str>),
}

/// Parses a `.dat` file: `return VALUE;`.
pub fn document(text: &[u8]) -> Parsed<Value<'_>> {
    let mut input = Cursor(text);
    space(&mut input);
    input.eat("return").then_some(()).ok_or(MALFORMED)?;
    let value = value(&mut input, &mut Budget::default(), 0)?;
    input.token(";");
    space(&mut input);
    input.0.is_empty().then_some(value).ok_or(MALFORMED)
}

/// Parses an entry of a `.list` file: `item(VALUE);`. Returns `None` at the end.
pub fn item<'a>(input: &mut Cursor<'a>) -> Parsed<Option<Value<'a>>> {
    space(input);
    if input.0.is_empty() {
        return Ok(None);
    }
    input.eat("item(").then_some(()).ok_or(MALFORMED)?;
    let value = value(input, &mut Budget::default(), 0)?;
    input
        .token(")")
        .then(|| input.token(";"))
        .ok_or(MALFORMED)?;
    Ok(Some(value))
}

fn space(input: &mut Cursor<'_>) {
    while input.token("--") {
        input.take_while(|byte| byte != b'\n');
    }
}

fn word<'a>(input: &mut Cursor<'a>) -> &'a [u8] {
    input.take_while(|byte| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'+' | b'-')
    })
}

fn value<'a>(input: &mut Cursor<'a>, budget: &mut Budget, depth: usize) -> Parsed<Value<'a>> {
    budget.spend(depth)?;
    space(input);
    Ok(match input.peek().ok_or(MALFORMED)? {
        b'{' => table(input, budget, depth)?,
        b'"' | b'\'' => Value::Text(string(input).ok_or(MALFORMED)?),
        _ if input.eat("(1/0)") => Value::Number(f64::INFINITY),
        _ if input.eat("(-1/0)") => Value::Number(f64::NEG_INFINITY),
        _ if input.eat("(0/0)") => Value::Number(f64::NAN),
        _ => match word(input) {
            b"nil" => Value::Nil,
            b"true" => Value::Boolean(true),
            b"false" => Value::Boolean(false),
            number => Value::Number(utf8(number)?.parse().map_err(|_| MALFORMED)?),
        },
    })
}

fn table<'a>(input: &mut Cursor<'a>, budget: &mut Budget, depth: usize) -> Parsed<Value<'a>> {
    let mut list = Vec::new();
    let mut pairs = Vec::new();
    input.take(1);
    loop {
        space(input);
        if input.eat("}") {
            return Ok(Value::Table(list, pairs));
        }
        let mut ahead = Cursor(input.0);
        let name = word(&mut ahead);
        if input.eat("[") {
            let key = value(input, budget, depth + 1)?;
            (input.token("]") && input.token("="))
                .then_some(())
                .ok_or(MALFORMED)?;
            let value = value(input, budget, depth + 1)?;
            // Old versions write positional values with their index.
            if key == Value::Number((list.len() + 1) as f64) {
                list.push(value)
            } else {
                pairs.push((key, value))
            }
        } else if !name.is_empty() && ahead.token("=") {
            *input = ahead;
            pairs.push((Value::Text(name.into()), value(input, budget, depth + 1)?));
        } else {
            list.push(value(input, budget, depth + 1)?);
        }
        space(input);
        if !(input.eat(";") || input.eat(",") || input.peek() == Some(b'}')) {
            return Err(MALFORMED);
        }
    }
}

fn string<'a>(input: &mut Cursor<'a>) -> Option<Cow<'a, [u8]>> {
    let quote = input.byte()?;
    let plain =
        |input: &mut Cursor<'a>| input.take_until(memchr::memchr3(quote, b'\\', b'\n', input.0));
    let mut text = Cow::Borrowed(plain(input));
    while input.eat("\\") {
        let out = text.to_mut();
        match input.digits(10, 3) {
            Some(code) => out.push(u8::try_from(code).ok()?),
            None => match input.byte()? {
                b'a' => out.push(7),
                b'x' => out.push(u8::try_from(input.digits(16, 2)?).ok()?),
                b'u' if input.eat("{") => {
                    input::push_char(input.digits(16, 8).filter(|_| input.eat("}"))?, out)?
                }
                letter => out.push(input::unescape(letter)),
            },
        }
        out.extend_from_slice(plain(input));
    }
    (input.byte()? == quote).then_some(text)
}

/// The approximate number of values in a JSON text, from the signs outside its strings.
fn count_values(json: &str) -> usize {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let begins_value = |byte: &u8| {
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        !is_quoted && matches!(byte, b',' | b'[' | b'{')
    };
    json.bytes().filter(begins_value).count()
}

impl<'a> Value<'a> {
    /// The value of a row in SQL storage, from its columns `type` and `value`.
    pub fn of_row(kind: &str, text: &'a str) -> Parsed<Self> {
        Ok(match kind {
            "string" => Self::Text(text.as_bytes().into()),
            "boolean" => Self::Boolean(text == "true"),
            "number" => Self::Number(text.parse().map_err(|_| "It is not a number.")?),
            "xml" => Self::Xml(text.into()),
            "json" if text.len() > VALUES_MAX && count_values(text) > VALUES_MAX => {
                return Err(TOO_MANY_PARTS);
            }
            "json" => {
                Self::of_json(serde_json::from_str(text).map_err(|_| "Its JSON is malformed.")?)
            }
            _ => return Err("Its type is unknown."),
        })
    }

    /// `__array` has the positional values. `__hash` has the keys that are not text, each
    /// followed by its value.
    fn of_json(json: Json) -> Self {
        match json {
            Json::Null => Self::Nil,
            Json::Bool(value) => Self::Boolean(value),
            Json::Number(number) => Self::Number(number.as_f64().unwrap_or_default()),
            Json::String(text) => Self::Text(text.into_bytes().into()),
            Json::Array(values) => {
                Self::Table(values.into_iter().map(Self::of_json).collect(), Vec::new())
            }
            Json::Object(fields) => {
                let mut list = Vec::new();
                let mut pairs = Vec::new();
                for (key, value) in fields {
                    match (key.as_str(), Self::of_json(value)) {
                        ("__array", Self::Table(values, _)) => list = values,
                        ("__hash", Self::Table(values, _)) => {
                            let mut values = values.into_iter();
                            pairs.extend(std::iter::from_fn(|| values.next().zip(values.next())));
                        }
                        (_, value) => pairs.push((Self::Text(key.into_bytes().into()), value)),
                    }
                }
                Self::Table(list, pairs)
            }
        }
    }

    fn pairs(&self) -> &[(Self, Self)] {
        if let Self::Table(_, pairs) = self {
            pairs
        } else {
            &[]
        }
    }

    /// The positional values of a table.
    pub fn list(&self) -> &[Self] {
        if let Self::Table(list, _) = self {
            list
        } else {
            &[]
        }
    }

    /// The entries of a table whose keys are text. An address with invalid bytes stays invalid.
    pub fn entries(&self) -> impl Iterator<Item = (Cow<'_, str>, &Self)> {
        self.pairs()
            .iter()
            .filter_map(|(key, value)| Some((String::from_utf8_lossy(key.bytes()?), value)))
    }

    /// The keys of a table that is a set.
    pub fn keys(&self) -> impl Iterator<Item = String> {
        self.entries()
            .filter(|(_, value)| value.is_true())
            .map(|(key, _)| key.into_owned())
    }

    /// The value for a key, or nil.
    pub fn get(&self, key: &str) -> &Self {
        self.pairs()
            .iter()
            .find(|it| it.0.bytes() == Some(key.as_bytes()))
            .map_or(&Self::Nil, |it| &it.1)
    }

    /// The value for the key `false`, where Prosody keeps data about a table.
    pub fn metadata(&self) -> &Self {
        self.pairs()
            .iter()
            .find(|it| it.0 == Self::Boolean(false))
            .map_or(&Self::Nil, |it| &it.1)
    }

    /// The bytes of a string.
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Self::Text(bytes) = self {
            Some(bytes)
        } else {
            None
        }
    }

    /// A string in UTF-8.
    pub fn text(&self) -> Option<&str> {
        utf8(self.bytes()?).ok()
    }

    /// A number, or a string that is one.
    pub fn number(&self) -> Option<f64> {
        if let Self::Number(number) = self {
            Some(*number)
        } else {
            self.text()?.parse().ok()
        }
    }

    /// Whether the value is neither nil nor false.
    pub fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    /// Whether the value is a table.
    pub fn is_table(&self) -> bool {
        matches!(self, Self::Table(..))
    }

    /// A stanza as XML. `is_listed` drops the time that a `.list` file adds to the root.
    pub fn to_xml(&self, is_listed: bool) -> Parsed<String> {
        if let Self::Xml(xml) = self {
            return Ok(xml.to_string());
        }
        let mut out = String::with_capacity(512);
        self.write(is_listed, "", &mut out).map(|()| out)
    }

    fn write(&self, is_listed: bool, inherited: &str, out: &mut String) -> Parsed<()> {
        const NO_STANZA: &str = "It is not an XML element.";
        let name = xml::checked_name(self.get("name").bytes().ok_or(NO_STANZA)?)?;
        let own = self.get("attr").get("xmlns").text();
        let is_inherited = own.is_none_or(|own| own == inherited);
        let ns = own.unwrap_or(inherited);
        out.extend(["<", name]);
        // Lua's order of keys differs from one write to the next.
        let mut attributes: Vec<_> = self.get("attr").entries().collect();
        attributes.sort_by(|a, b| a.0.cmp(&b.0));
        for (index, (key, value)) in attributes.into_iter().enumerate() {
            if is_listed && (key == "stamp" || key == "stamp_legacy")
                || key == "xmlns" && is_inherited
            {
                continue;
            }
            let key = match key.rsplit_once(['\u{1}', '|']) {
                Some(("http://www.w3.org/XML/1998/namespace", local)) => {
                    format!("xml:{local}").into()
                }
                Some((ns, local)) => {
                    xml::write_attribute(&format!("xmlns:ns{index}"), ns, out);
                    format!("ns{index}:{local}").into()
                }
                None => key,
            };
            let value = match value {
                Self::Number(number) => Cow::Owned(number.to_string()),
                other => utf8(other.bytes().ok_or(NO_STANZA)?)?.into(),
            };
            xml::write_attribute(xml::checked_name(key.as_bytes())?, &value, out);
        }
        if self.list().is_empty() {
            out.push_str("/>");
            return Ok(());
        }
        out.push('>');
        for child in self.list() {
            match child.bytes() {
                Some(text) => xml::write_text(utf8(text)?, out),
                None => child.write(false, ns, out)?,
            }
        }
        out.extend(["</", name, ">"]);
        Ok(())
    }
}
