//! The tokens and literal values in dumps of SQLite, PostgreSQL and MariaDB. Nothing is executed.

use std::borrow::Cow;

use super::Cell;
use crate::input::{self, Cursor, RECORD_BYTES_MAX};

/// The nesting of functions around a literal. SQLite writes at most two.
const DEPTH_MAX: usize = 8;
/// The length of the name of a table or a column, in bytes. Each row repeats it.
const NAME_BYTES_MAX: usize = 1024;

/// A piece of a statement.
#[derive(PartialEq)]
pub enum Token<'a> {
    /// A keyword, a name or a number.
    Word(&'a [u8]),
    /// A name in quotes.
    Name(Cow<'a, [u8]>),
    Text(Cow<'a, [u8]>),
    Symbol(u8),
}

/// Reads tokens. Each method returns `None` for bad syntax or at the end.
pub struct Lexer<'a> {
    pub input: Cursor<'a>,
    /// A backslash in a string begins an escape, as in MariaDB.
    pub has_escapes: bool,
}

impl<'a> Lexer<'a> {
    /// Consumes white space and comments. A comment without an end consumes all input.
    pub fn space(&mut self) -> Option<()> {
        loop {
            if self.input.token("--") {
                self.input.take_while(|byte| byte != b'\n');
            } else if self.input.eat("/*") {
                self.input.through("*/")?;
            } else {
                return Some(());
            }
        }
    }

    /// The next token.
    pub fn token(&mut self) -> Option<Token<'a>> {
        self.space()?;
        let word = self
            .input
            .take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | 0x80..));
        if word.eq_ignore_ascii_case(b"e") && self.input.eat("'") {
            return self.quoted(b'\'', true).map(Token::Text);
        } else if !word.is_empty() {
            return Some(Token::Word(word));
        }
        Some(match self.input.byte()? {
            b'\'' => Token::Text(self.quoted(b'\'', self.has_escapes)?),
            quote @ (b'"' | b'`') => Token::Name(self.quoted(quote, false)?),
            // PostgreSQL writes the body of a function between two equal tags such as `$_$`.
            b'$' => match ["$$", "$_$"]
                .into_iter()
                .find(|tag| self.input.eat(&tag[1..]))
            {
                Some(tag) => Token::Text(self.input.through(tag)?.into()),
                None => Token::Symbol(b'$'),
            },
            symbol => Token::Symbol(symbol),
        })
    }

    fn quoted(&mut self, quote: u8, has_escapes: bool) -> Option<Cow<'a, [u8]>> {
        let escape = if has_escapes { b'\\' } else { quote };
        let plain =
            |input: &mut Cursor<'a>| input.take_until(memchr::memchr2(quote, escape, input.0));
        let mut text = Cow::Borrowed(plain(&mut self.input));
        loop {
            let byte = match (self.input.byte()?, self.input.peek()) {
                (b'\\', Some(b'0')) => 0,
                (b'\\', Some(b'Z')) => 26,
                (b'\\', letter) => input::unescape(letter?),
                (_, next) if next == Some(quote) => quote,
                _ => return Some(text),
            };
            self.input.take(1);
            text.to_mut().push(byte);
            text.to_mut().extend_from_slice(plain(&mut self.input));
        }
    }

    /// Consumes this keyword if it is next.
    pub fn keyword(&mut self, keyword: &str) -> bool {
        self.space();
        let mut ahead = Cursor(self.input.0);
        let word = ahead.take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        word.eq_ignore_ascii_case(keyword.as_bytes())
            .then(|| self.input = ahead)
            .is_some()
    }

    /// Consumes this symbol if it is next.
    pub fn symbol(&mut self, symbol: &str) -> bool {
        self.space();
        self.input.eat(symbol)
    }

    /// A name in lower case, without its schema.
    pub fn name(&mut self) -> Option<String> {
        loop {
            let name = match self.token()? {
                Token::Word(name) => name.into(),
                Token::Name(name) | Token::Text(name) => name,
                Token::Symbol(_) => return None,
            };
            if !self.symbol(".") {
                return (name.len() <= NAME_BYTES_MAX)
                    .then(|| String::from_utf8_lossy(&name).to_lowercase());
            }
        }
    }

    /// Consumes tokens through one of these symbols outside parentheses, and returns that symbol.
    pub fn skip_to(&mut self, ends: &[u8]) -> Option<u8> {
        let mut depth = 0_usize;
        loop {
            match self.token()? {
                Token::Symbol(symbol) if depth == 0 && ends.contains(&symbol) => {
                    return Some(symbol);
                }
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth = depth.saturating_sub(1),
                Token::Symbol(b';') => return None,
                _ => {}
            }
        }
    }

    /// Values through the closing parenthesis.
    pub fn values(&mut self, depth: usize) -> Option<Vec<Cell<'a>>> {
        let mut cells = Vec::with_capacity(12);
        let mut bytes = 0;
        loop {
            let cell = self.value(depth)?;
            bytes += size_of::<Cell<'_>>() + cell.as_ref().map_or(0, |cell| cell.len());
            cells.push(cell);
            if self.symbol("::") {
                self.name()?;
            }
            if depth > DEPTH_MAX || bytes > RECORD_BYTES_MAX {
                return None;
            } else if !self.symbol(",") {
                return self.symbol(")").then_some(cells);
            }
        }
    }

    fn value(&mut self, depth: usize) -> Option<Cell<'a>> {
        self.space()?;
        let hex = |digits: &[u8]| {
            Some(Some(
                data_encoding::HEXLOWER_PERMISSIVE
                    .decode(digits)
                    .ok()?
                    .into(),
            ))
        };
        if matches!(self.input.peek()?, b'0'..=b'9' | b'-' | b'+' | b'.') {
            let number = self
                .input
                .take_while(|byte| byte.is_ascii_alphanumeric() || b"-+.".contains(&byte));
            return number
                .strip_prefix(b"0x")
                .map_or(Some(Some(number.into())), hex);
        }
        let word = match self.token()? {
            Token::Text(text) => return Some(Some(text)),
            Token::Word(word) => word,
            _ => return None,
        };
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        if is("null") || is("true") || is("false") {
            Some((!is("null")).then_some(word.into()))
        } else if depth < DEPTH_MAX && self.symbol("(") {
            function(&word.to_ascii_lowercase(), &self.values(depth + 1)?)
                .map(|text| Some(text.into()))
        } else if let Token::Text(text) = self.token()? {
            // The word is `X`, or names a character set.
            if is("x") {
                hex(&text)
            } else {
                (word.starts_with(b"_") || is("n")).then_some(Some(text))
            }
        } else {
            None
        }
    }
}

/// The functions with which SQLite writes control characters.
fn function(name: &[u8], arguments: &[Cell<'_>]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match (name, arguments) {
        (b"char", codes) => {
            for code in codes {
                input::push_char(Cursor(code.as_deref()?).digits(10, 8)?, &mut out)?;
            }
        }
        (b"replace", [Some(text), Some(old), Some(new)])
            if !old.is_empty() && new.len() <= old.len() =>
        {
            let mut start = 0;
            for at in memchr::memmem::find_iter(text, old) {
                out.extend_from_slice(&text[start..at]);
                out.extend_from_slice(new);
                start = at + old.len();
            }
            out.extend_from_slice(&text[start..]);
        }
        (b"unistr", [Some(text)]) => {
            let mut input = Cursor(text);
            while let Some(byte) = input.byte() {
                if byte != b'\\' || input.eat("\\") {
                    out.push(byte);
                } else {
                    let digits = if input.eat("U") { 8 } else { 4 };
                    input.eat("u");
                    input::push_char(input.digits(16, digits)?, &mut out)?;
                }
            }
        }
        _ => return None,
    }
    Some(out)
}

/// The cells of a line in PostgreSQL's text format for `COPY`.
pub fn copied(line: &[u8]) -> Vec<Cell<'_>> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let cells = line
        .strip_suffix(b"\r")
        .unwrap_or(line)
        .split(|byte| *byte == b'\t');
    cells
        .take(2000)
        .map(|cell| (cell != b"\\N").then(|| unescape_copied(cell)))
        .collect()
}

fn unescape_copied(cell: &[u8]) -> Cow<'_, [u8]> {
    if !cell.contains(&b'\\') {
        return cell.into();
    }
    let mut input = Cursor(cell);
    let mut out = Vec::with_capacity(cell.len());
    loop {
        out.extend_from_slice(input.take_while(|byte| byte != b'\\'));
        input.take(1);
        match input
            .digits(8, 3)
            .map(|code| code as u8)
            .or_else(|| input.byte().map(input::unescape))
        {
            Some(byte) => out.push(byte),
            None => return out.into(),
        }
    }
}
