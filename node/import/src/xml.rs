//! A small XML parser for exports. It expands no entities, and a caller can continue
//! after a bad element.
//!
//! The stream parser of XMPP does not fit: it refuses comments and stops at the first error.

use std::borrow::Cow;
use std::rc::Rc;

use muster_text::Encoding;

use crate::input::{Budget, Cursor, Parsed, utf8};

/// The namespace of stanzas.
pub const CLIENT: &str = "jabber:client";
/// The reason for bad syntax.
pub const MALFORMED: &str = "Its XML is malformed.";
/// The number of attributes of an element, and of namespace declarations in scope.
const ATTRIBUTES_MAX: usize = 256;
/// The length of a namespace or its prefix, in bytes. The writer may repeat it for each element.
const NAMESPACE_BYTES_MAX: usize = 1024;

/// A piece of a document.
pub enum Token<'a> {
    /// The name, the attributes, and whether the tag ends with `/>`.
    Start(&'a [u8], &'a [u8], bool),
    End(&'a [u8]),
    Text(&'a [u8]),
    Cdata(&'a [u8]),
    /// A comment, a processing instruction or a document type.
    Other,
}

/// Reads a token. Returns `None` at the end and for a broken tag.
pub fn token<'a>(input: &mut Cursor<'a>) -> Option<Token<'a>> {
    if input.peek()? != b'<' {
        return Some(Token::Text(input.take_until(memchr::memchr(b'<', input.0))));
    }
    if input.eat("</") {
        let name = input.take_while(|byte| byte != b'>' && byte != b'<');
        return input.eat(">").then_some(Token::End(name.trim_ascii_end()));
    }
    if matches!(input.0.get(1), Some(b'!' | b'?')) {
        return special(input);
    }
    input.take(1);
    let name = input.take_while(|byte| byte > b' ' && !matches!(byte, b'/' | b'>' | b'<'));
    let mut quote = None;
    let end = input.0.iter().position(|byte| {
        match (quote, *byte) {
            (None, b'\'' | b'"') => quote = Some(*byte),
            (Some(open), byte) if open == byte => quote = None,
            _ => {}
        }
        *byte == b'<' || *byte == b'>' && quote.is_none()
    });
    let attributes = input.take_until(end);
    let inner = attributes.strip_suffix(b"/");
    input.eat(">").then_some(Token::Start(
        name,
        inner.unwrap_or(attributes),
        inner.is_some(),
    ))
}

fn special<'a>(input: &mut Cursor<'a>) -> Option<Token<'a>> {
    if input.eat("<![CDATA[") {
        return input.through("]]>").map(Token::Cdata);
    }
    if input.eat("<!--") {
        input.through("-->")?;
    } else if input.eat("<?") {
        // An instruction without an end stops at the next one, so many of them stay cheap.
        let text = input.0;
        let is_edge = |at: &usize| text[*at..].starts_with(b"?>") || text[..*at].ends_with(b"<");
        input.take_until(memchr::memchr_iter(b'?', text).find(is_edge));
        input.eat("?>").then_some(())?;
    } else {
        input.take_while(|byte| byte != b'[' && byte != b'>');
        if input.eat("[") {
            input.through("]")?;
        }
        input.through(">")?;
    }
    Some(Token::Other)
}

/// The encoding that a document declares (XML 1.0 §4.3.3), unless that is UTF-8.
pub fn other_encoding(document: &[u8]) -> Option<&'static Encoding> {
    let attributes = Cursor(document.strip_prefix(b"<?xml")?).through("?>")?;
    let declaration = Element::open(b"declaration", attributes, &mut Scope::new()).ok()?;
    let declared = Encoding::for_label(declaration.attribute("encoding")?.as_bytes())?;
    // A declaration that is readable as ASCII is not in UTF-16, whatever it says.
    Some(declared.output_encoding()).filter(|it| it.name() != "UTF-8")
}

/// Resolves references and line ends (XML 1.0 §2.11, §3.3.3, §4.1).
fn unescape(raw: &[u8], is_attribute: bool) -> Parsed<Cow<'_, str>> {
    let mut text = Cow::Borrowed(utf8(raw)?);
    if raw.contains(&b'\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n").into();
    }
    if is_attribute && raw.iter().any(|byte| *byte < b' ') {
        text = text.replace(['\n', '\t'], " ").into();
    }
    if !raw.contains(&b'&') {
        return Ok(text);
    }
    let mut parts = text.split('&');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once(';').ok_or(MALFORMED)?;
        out.push(match name {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "apos" => '\'',
            "quot" => '"',
            _ => {
                let number = name
                    .strip_prefix('#')
                    .ok_or("It refers to an entity. Entities are not expanded.")?;
                let code = number
                    .strip_prefix('x')
                    .map_or(number.parse(), |hex| u32::from_str_radix(hex, 16));
                code.ok().and_then(char::from_u32).ok_or(MALFORMED)?
            }
        });
        out.push_str(rest);
    }
    Ok(out.into())
}

/// The namespace declarations in scope, as prefix and namespace. Later ones win.
pub type Scope = Vec<(String, Rc<str>)>;

/// An element with resolved namespaces.
#[derive(Clone)]
pub struct Element {
    /// The local name.
    pub name: String,
    pub ns: Rc<str>,
    /// The attributes, including the declarations of their prefixes.
    pub attributes: Vec<(String, String)>,
    pub children: Vec<Child>,
}

/// The content of an element.
#[derive(Clone)]
pub enum Child {
    Element(Element),
    Text(String),
}

impl Element {
    /// Parses an element. Without a declaration, it is in `jabber:client`.
    pub fn parse(xml: &str) -> Parsed<Self> {
        let mut input = Cursor(xml.trim_start().as_bytes());
        Self::read(&mut input, &mut vec![(String::new(), CLIENT.into())])
    }

    /// Parses the element that begins at the cursor. The scope is unchanged afterwards.
    pub fn read(input: &mut Cursor<'_>, scope: &mut Scope) -> Parsed<Self> {
        let Some(Token::Start(name, attributes, is_empty)) = token(input) else {
            return Err(MALFORMED);
        };
        let outer = scope.len();
        let element = Self::open(name, attributes, scope).and_then(|element| {
            if is_empty {
                Ok(element)
            } else {
                element.content(name, input, scope, &mut Budget::default(), 0)
            }
        });
        scope.truncate(outer);
        element
    }

    /// The element of a start tag. Adds its declarations to the scope.
    pub fn open(name: &[u8], raw: &[u8], scope: &mut Scope) -> Parsed<Self> {
        let mut input = Cursor(raw.trim_ascii());
        let mut attributes = Vec::new();
        while input.peek().is_some() {
            let key = checked_name(input.take_while(|byte| byte != b'=').trim_ascii())?;
            input.token("=").then(|| input.space()).ok_or(MALFORMED)?;
            let quote = input
                .byte()
                .filter(|byte| matches!(byte, b'\'' | b'"'))
                .ok_or(MALFORMED)?;
            let value = unescape(input.take_while(|byte| byte != quote), true)?;
            input.byte().ok_or(MALFORMED)?;
            match key
                .strip_prefix("xmlns:")
                .or((key == "xmlns").then_some(""))
            {
                Some(prefix) if prefix.len().max(value.len()) > NAMESPACE_BYTES_MAX => {
                    return Err("A namespace is too long.");
                }
                Some(prefix) => scope.push((prefix.to_owned(), value.into())),
                None => attributes.push((key.to_owned(), value.into_owned())),
            }
            if attributes.len().max(scope.len()) > ATTRIBUTES_MAX {
                return Err("It has too many attributes.");
            }
        }
        let resolve = |prefix: &str| {
            scope
                .iter()
                .rfind(|it| it.0 == prefix)
                .map(|it| it.1.clone())
        };
        for index in 0..attributes.len() {
            let Some((prefix, _)) = attributes[index]
                .0
                .split_once(':')
                .filter(|it| it.0 != "xml")
            else {
                continue;
            };
            let declaration = (
                format!("xmlns:{prefix}"),
                resolve(prefix).ok_or(MALFORMED)?.to_string(),
            );
            if !attributes.contains(&declaration) {
                attributes.push(declaration);
            }
        }
        let name = checked_name(name)?;
        let (prefix, name) = name.split_once(':').unwrap_or(("", name));
        let ns = resolve(prefix)
            .or_else(|| prefix.is_empty().then(|| "".into()))
            .ok_or(MALFORMED)?;
        Ok(Self {
            name: name.to_owned(),
            ns,
            attributes,
            children: Vec::new(),
        })
    }

    fn content(
        mut self,
        tag: &[u8],
        input: &mut Cursor<'_>,
        scope: &mut Scope,
        budget: &mut Budget,
        depth: usize,
    ) -> Parsed<Self> {
        loop {
            budget.spend(depth)?;
            self.children.push(match token(input).ok_or(MALFORMED)? {
                Token::Start(name, attributes, is_empty) => {
                    let outer = scope.len();
                    let mut child = Self::open(name, attributes, scope)?;
                    budget.spend_bytes(child.tag_bytes(&self.ns))?;
                    if !is_empty {
                        child = child.content(name, input, scope, budget, depth + 1)?;
                    }
                    scope.truncate(outer);
                    Child::Element(child)
                }
                Token::End(name) if name == tag => return Ok(self),
                Token::End(_) => return Err(MALFORMED),
                Token::Text(raw) => Child::Text(unescape(raw, false)?.into_owned()),
                Token::Cdata(raw) => Child::Text(utf8(raw)?.to_owned()),
                Token::Other => continue,
            });
        }
    }

    /// The memory for the attributes, and for a namespace that the writer must declare.
    fn tag_bytes(&self, inherited: &str) -> usize {
        let bytes = |it: &(String, String)| size_of_val(it) + it.0.len() + it.1.len();
        let declared = if *self.ns == *inherited { "" } else { &self.ns };
        declared.len() + self.attributes.iter().map(bytes).sum::<usize>()
    }

    /// The value of an attribute.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes
            .iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.as_str())
    }

    /// The child elements.
    pub fn elements(&self) -> impl Iterator<Item = &Self> {
        self.children.iter().filter_map(|child| match child {
            Child::Element(element) => Some(element),
            Child::Text(_) => None,
        })
    }

    /// The child elements with this local name.
    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &Self> {
        self.elements().filter(move |child| child.name == name)
    }

    /// The first child element with this local name.
    pub fn child(&self, name: &'static str) -> Option<&Self> {
        self.all(name).next()
    }

    /// Removes the last child element that matches.
    pub fn remove(&mut self, matches: impl Fn(&Self) -> bool) -> Option<Self> {
        let at = self
            .children
            .iter()
            .rposition(|child| matches!(child, Child::Element(it) if matches(it)))?;
        match self.children.remove(at) {
            Child::Element(element) => Some(element),
            Child::Text(_) => None,
        }
    }

    /// The text that is directly in the element.
    pub fn text(&self) -> String {
        self.children
            .iter()
            .map(|child| {
                if let Child::Text(text) = child {
                    text.as_str()
                } else {
                    ""
                }
            })
            .collect()
    }

    /// Moves the element and the descendants that inherit its namespace into another namespace.
    pub fn move_to(&mut self, ns: &Rc<str>) {
        let old = std::mem::replace(&mut self.ns, ns.clone());
        for child in &mut self.children {
            match child {
                Child::Element(child) if child.ns == old => child.move_to(ns),
                _ => {}
            }
        }
    }

    /// The element as text, with its namespace.
    pub fn to_xml(&self) -> String {
        let mut out = String::with_capacity(512);
        self.write("", &mut out);
        out
    }

    fn write(&self, inherited: &str, out: &mut String) {
        out.extend(["<", &self.name]);
        if *self.ns != *inherited {
            write_attribute("xmlns", &self.ns, out);
        }
        for (name, value) in self.attributes.iter() {
            write_attribute(name, value, out);
        }
        if self.children.is_empty() {
            return out.push_str("/>");
        }
        out.push('>');
        for child in &self.children {
            match child {
                Child::Element(element) => element.write(&self.ns, out),
                Child::Text(text) => write_text(text, out),
            }
        }
        out.extend(["</", &self.name, ">"]);
    }
}

/// The name of an element or an attribute. It cannot contain markup.
pub fn checked_name(name: &[u8]) -> Parsed<&str> {
    let is_allowed = |byte: &u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b':' | 0x80..)
    };
    if !name.is_empty() && name.iter().all(is_allowed) {
        utf8(name)
    } else {
        Err(MALFORMED)
    }
}

/// Writes ` name='value'`.
pub fn write_attribute(name: &str, value: &str, out: &mut String) {
    out.extend([" ", name, "='"]);
    escape(value, true, out);
    out.push('\'');
}

/// Writes text between tags.
pub fn write_text(text: &str, out: &mut String) {
    escape(text, false, out);
}

fn escape(text: &str, is_attribute: bool, out: &mut String) {
    let mut start = 0;
    for (at, byte) in text.bytes().enumerate() {
        let reference = match byte {
            b'&' => "&amp;",
            b'<' => "&lt;",
            b'>' => "&gt;",
            b'\r' => "&#13;",
            b'\'' if is_attribute => "&apos;",
            b'\n' if is_attribute => "&#10;",
            b'\t' if is_attribute => "&#9;",
            _ => continue,
        };
        out.extend([&text[start..at], reference]);
        start = at + 1;
    }
    out.push_str(&text[start..]);
}
