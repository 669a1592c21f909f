//! Parses Erlang terms as `io:format` prints them. Nothing is executed.

use std::borrow::Cow;

use crate::input::{self, Budget, Cursor, Parsed, utf8};
use crate::xml;

const MALFORMED: &str = "It is not a plain Erlang term.";

/// An Erlang term.
#[derive(Debug, PartialEq)]
pub enum Term<'a> {
    Integer(i64),
    Atom(Cow<'a, [u8]>),
    /// A binary or a string.
    Bytes(Cow<'a, [u8]>),
    Tuple(Vec<Term<'a>>),
    /// A list, or a map as a list of pairs.
    List(Vec<Term<'a>>),
    /// A float, a process id, a reference or a function. Also the value of a missing field.
    Other,
}

/// Parses the term in a column of SQL.
pub fn column(text: &[u8]) -> Parsed<Term<'_>> {
    let mut input = Cursor(text);
    let term = term(&mut input, &mut Budget::default(), 0)?;
    input.token(".");
    input
        .0
        .trim_ascii()
        .is_empty()
        .then_some(term)
        .ok_or(MALFORMED)
}

/// Parses a term and its full stop.
pub fn record<'a>(input: &mut Cursor<'a>) -> Parsed<Term<'a>> {
    let term = term(input, &mut Budget::default(), 0)?;
    input.token(".").then_some(term).ok_or(MALFORMED)
}

/// Consumes white space and comments.
pub fn space(input: &mut Cursor<'_>) {
    while input.token("%") {
        input.take_while(|byte| byte != b'\n');
    }
}

fn term<'a>(input: &mut Cursor<'a>, budget: &mut Budget, depth: usize) -> Parsed<Term<'a>> {
    budget.spend(depth)?;
    space(input);
    let mut sequence = |input: &mut Cursor<'a>, end: &str| {
        let mut terms = Vec::new();
        while !input.token(end) {
            (terms.is_empty() || input.eat(",") || input.eat("|"))
                .then_some(())
                .ok_or(MALFORMED)?;
            let first = term(input, budget, depth + 1)?;
            terms.push(if input.token("=>") {
                Term::Tuple(vec![first, term(input, budget, depth + 1)?])
            } else {
                first
            });
        }
        Parsed::Ok(terms)
    };
    Ok(match input.peek().ok_or(MALFORMED)? {
        b'{' if input.eat("{") => Term::Tuple(sequence(input, "}")?),
        b'[' if input.eat("[") => Term::List(sequence(input, "]")?),
        b'#' if input.eat("#{") => Term::List(sequence(input, "}")?),
        b'<' if input.eat("<<") => Term::Bytes(binary(input).ok_or(MALFORMED)?),
        b'<' | b'#' => {
            input.take_while(|byte| byte != b'>' && byte != b'\n');
            input.eat(">").then_some(Term::Other).ok_or(MALFORMED)?
        }
        b'"' => Term::Bytes(quoted(input).ok_or(MALFORMED)?),
        b'\'' => Term::Atom(quoted(input).ok_or(MALFORMED)?),
        b'a'..=b'z' => Term::Atom(
            input
                .take_while(|it| it.is_ascii_alphanumeric() || b"_@".contains(&it))
                .into(),
        ),
        b'0'..=b'9' | b'-' => {
            let number = utf8(input.take_while(|byte| byte.is_ascii_digit() || byte == b'-'))?;
            if matches!(input.0, [b'.', b'0'..=b'9', ..]) {
                input.take_while(|byte| byte.is_ascii_digit() || b".e+-".contains(&byte));
                return Ok(Term::Other);
            }
            number.parse().map_or(Term::Other, Term::Integer)
        }
        _ => return Err(MALFORMED),
    })
}

/// The content of a binary through its `>>`. A dump has the bytes of a string as they are.
fn binary<'a>(input: &mut Cursor<'a>) -> Option<Cow<'a, [u8]>> {
    let mut bytes = Cow::Borrowed(&[][..]);
    while !input.token(">>") {
        if input.peek()? == b'"' {
            let text = quoted(input)?;
            if bytes.is_empty() {
                bytes = text
            } else {
                bytes.to_mut().extend_from_slice(&text)
            }
            input.eat("/utf8");
        } else {
            bytes
                .to_mut()
                .push(u8::try_from(input.digits(10, 3)?).ok()?);
        }
        input.token(",");
    }
    Some(bytes)
}

fn quoted<'a>(input: &mut Cursor<'a>) -> Option<Cow<'a, [u8]>> {
    let quote = input.byte()?;
    let plain = |input: &mut Cursor<'a>| input.take_until(memchr::memchr2(quote, b'\\', input.0));
    let mut text = Cow::Borrowed(plain(input));
    while input.eat("\\") {
        let code = match input.digits(8, 3) {
            Some(code) => code,
            None => match input.byte()? {
                b'x' if input.eat("{") => input.digits(16, 8).filter(|_| input.eat("}"))?,
                b'x' => input.digits(16, 2)?,
                b'^' => u32::from(input.byte()? & 31),
                b'd' => 127,
                b'e' => 27,
                b's' => 32,
                letter => input::unescape(letter).into(),
            },
        };
        match u8::try_from(code) {
            Ok(byte) => text.to_mut().push(byte),
            Err(_) => input::push_char(code, text.to_mut())?,
        }
        text.to_mut().extend_from_slice(plain(input));
    }
    input.byte().map(|_| text)
}

impl Term<'_> {
    /// The elements of a tuple or a list.
    pub fn items(&self) -> &[Self] {
        if let Self::Tuple(terms) | Self::List(terms) = self {
            terms
        } else {
            &[]
        }
    }

    /// An element of a tuple or a list, from 0.
    pub fn at(&self, index: usize) -> &Self {
        self.items().get(index).unwrap_or(&Self::Other)
    }

    /// The value for a key in a list of pairs.
    pub fn get(&self, key: &str) -> &Self {
        self.items()
            .iter()
            .find(|pair| pair.at(0).is(key))
            .map_or(&Self::Other, |pair| pair.at(1))
    }

    /// Whether the term is this atom.
    pub fn is(&self, atom: &str) -> bool {
        matches!(self, Self::Atom(name) if **name == *atom.as_bytes())
    }

    /// The text of a binary, a string or an atom.
    pub fn text(&self) -> Parsed<&str> {
        match self {
            Self::Atom(bytes) | Self::Bytes(bytes) => utf8(bytes),
            Self::List(terms) if terms.is_empty() => Ok(""),
            _ => Err("A field is not text."),
        }
    }

    /// The text of a binary or a string, unless it is empty.
    pub fn filled(&self) -> Option<String> {
        self.text()
            .ok()
            .filter(|text| !text.is_empty() && matches!(self, Self::Bytes(_)))
            .map(str::to_owned)
    }

    /// An integer.
    pub fn integer(&self) -> Parsed<i64> {
        if let Self::Integer(number) = self {
            Ok(*number)
        } else {
            Err("A field is not a number.")
        }
    }

    /// An address from `{User, Server, Resource}`, `{User, Server}` or the record `jid`.
    pub fn jid(&self) -> Parsed<String> {
        let (user, server, resource) = match self.items() {
            [user, server] => (user, server, ""),
            [user, server, resource] | [_, _, _, _, user, server, resource] => {
                (user, server, resource.text()?)
            }
            _ => return Err("A field is not an address."),
        };
        let user = user.text()?;
        let separator = |part: &str, text| if part.is_empty() { "" } else { text };
        Ok([
            user,
            separator(user, "@"),
            server.text()?,
            separator(resource, "/"),
            resource,
        ]
        .concat())
    }

    /// A time from `{Megaseconds, Seconds, Microseconds}`, in microseconds.
    pub fn time(&self) -> Parsed<i64> {
        super::time([
            self.at(0).integer()?,
            self.at(1).integer()?,
            self.at(2).integer()?,
        ])
    }

    /// A record `xmlel` as XML.
    pub fn to_xml(&self) -> Parsed<String> {
        let mut out = String::with_capacity(512);
        self.write(&mut out).map(|()| out)
    }

    fn write(&self, out: &mut String) -> Parsed<()> {
        let (name, attributes, children) = match self.items() {
            [tag, name, attributes, children] if tag.is("xmlel") => {
                (name, attributes.items(), children.items())
            }
            _ => return Err("It is not an XML element."),
        };
        let name = xml::checked_name(name.text()?.as_bytes())?;
        out.extend(["<", name]);
        for pair in attributes {
            xml::write_attribute(
                xml::checked_name(pair.at(0).text()?.as_bytes())?,
                pair.at(1).text()?,
                out,
            );
        }
        if children.is_empty() {
            out.push_str("/>");
            return Ok(());
        }
        out.push('>');
        for child in children {
            if child.at(0).is("xmlcdata") {
                xml::write_text(child.at(1).text()?, out)
            } else {
                child.write(out)?
            }
        }
        out.extend(["</", name, ">"]);
        Ok(())
    }
}
