//! Reads the Portable Import/Export Format (XEP-0227 1.1), also as Prosody, ejabberd, Openfire
//! and Tigase write it.
//!
//! The reader keeps only the open containers in memory, and one record at a time.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::collector::Collector;
use crate::input::{self, Cursor, Parsed, Window};
use crate::model::{Address, NAME_BYTES_MAX, NAME_TOO_LONG};
use crate::xml::{self, Element, MALFORMED, Scope, Token};
use crate::{Damage, Error};

mod user;

/// The namespace of the format.
const PIE: &str = "urn:xmpp:pie:0";
/// The depth of includes. The format needs two: hosts and users.
const INCLUDES_MAX: usize = 4;

/// An element whose children are read one by one.
#[derive(Clone)]
enum Container {
    Document,
    Server,
    Host(String),
    User(Address),
    Offline(Address),
    Archive(Address),
    Pubsub(Address),
    /// The items of this node.
    Items(Address, String),
}

impl Container {
    /// The container that a child opens, if it is one.
    fn child(&self, child: &Element) -> Parsed<Option<Self>> {
        let required = |name| {
            let value = child.attribute(name).filter(|value| !value.is_empty());
            match value.ok_or("It has no name.")? {
                value if value.len() > NAME_BYTES_MAX => Err(NAME_TOO_LONG),
                value => Ok(value.to_owned()),
            }
        };
        Ok(Some(match (self, child.name.as_str()) {
            (Self::Document, "server-data") => Self::Server,
            (Self::Document | Self::Server, "host") => Self::Host(required("jid")?),
            (Self::Host(domain) | Self::User(Address { domain, .. }), "user") => {
                Self::User(Address::new(required("name")?, domain))
            }
            (Self::User(owner), "offline-messages") => Self::Offline(owner.clone()),
            (Self::User(owner), "archive") => Self::Archive(owner.clone()),
            (Self::User(owner), "pubsub") => Self::Pubsub(owner.clone()),
            (Self::Pubsub(owner), "items") => Self::Items(owner.clone(), required("node")?),
            _ => return Ok(None),
        }))
    }

    /// The kind of record that a child with this name is.
    fn describe(&self, child: &str) -> String {
        match self {
            Self::Document | Self::Server | Self::Host(_) => format!("element <{child}>"),
            Self::User(owner) | Self::Pubsub(owner) => format!("element <{child}> of {owner}"),
            Self::Offline(owner) => format!("offline message of {owner}"),
            Self::Archive(owner) => format!("archived message of {owner}"),
            Self::Items(owner, node) => format!("item in node {node} of {owner}"),
        }
    }

    /// The damage if a child with this tag is left out. `None` stands for an unreadable tag.
    /// `is_whole` says whether the parser has read the child up to its end tag.
    fn damage(&self, tag: Option<&[u8]>, is_whole: bool) -> Damage {
        match self {
            Self::Document | Self::Server | Self::Host(_) => {
                match tag.and_then(|tag| tag.rsplit(|byte| *byte == b':').next()) {
                    Some(b"server-data" | b"host" | b"user" | b"include") => Damage::UnknownOwner,
                    // An extension of the format has no data that Muster imports.
                    Some(_) if is_whole => Damage::None,
                    // The search for the end of a broken element can pass any number of users.
                    _ => Damage::Unknown,
                }
            }
            Self::Archive(owner) => Damage::lost(owner),
            Self::User(owner)
            | Self::Pubsub(owner)
            | Self::Offline(owner)
            | Self::Items(owner, _) => Damage::of(owner),
        }
    }
}

/// The local name of the root element, if the text begins like an export.
pub fn root(head: &[u8]) -> Option<String> {
    let mut input = Cursor(head);
    loop {
        match xml::token(&mut input)? {
            Token::Start(name, attributes, _) => {
                let root = Element::open(name, attributes, &mut Scope::new()).ok()?;
                let is_export = root.name == "server-data"
                    || root.ns.starts_with(PIE)
                    || root.ns.contains("0227");
                return is_export.then_some(root.name);
            }
            Token::Text(text) if text.trim_ascii().is_empty() => {}
            Token::Other => {}
            _ => return None,
        }
    }
}

/// Reads these files and what they include. Each file is read once. Returns all their paths.
///
/// # Errors
/// The source cannot be read, or a temporary file cannot be written.
pub fn read(files: &[PathBuf], out: &mut Collector<'_>) -> Result<HashSet<PathBuf>, Error> {
    let mut visited = HashSet::new();
    out.progress.total += files.iter().map(|file| input::size(file)).sum::<u64>();
    for path in files {
        if visited.insert(path.clone()) {
            read_file([path, path], Container::Document, 0, &mut visited, out)?;
        }
    }
    Ok(visited)
}

/// Reads the file `path`. `main` is the file of the export that no other one includes.
fn read_file(
    [path, main]: [&Path; 2],
    base: Container,
    includes: usize,
    visited: &mut HashSet<PathBuf>,
    out: &mut Collector<'_>,
) -> Result<(), Error> {
    let opened = Window::open(path).and_then(|window| match xml::other_encoding(window.view()) {
        None => Ok(window),
        declared => Window::open_as(path, declared),
    });
    let window = match opened {
        Ok(window) => window,
        Err(error) => {
            out.skip(Damage::Unknown, "file", path.display(), error);
            return Ok(());
        }
    };
    let mut document = Document {
        path,
        window,
        scope: Scope::new(),
        open: Vec::new(),
        base,
    };
    while !document.window.view().is_empty() {
        let before = document.window.offset;
        let include = document
            .step(out)
            .map_err(|error| Error::unreadable(path, &error))?;
        out.advance(document.window.offset - before)?;
        let Some(href) = include else { continue };
        let name = percent_encoding::percent_decode_str(&href).decode_utf8_lossy();
        // By XInclude a link begins at its own file. Tigase's links begin at the main file.
        let target = [path, main].into_iter().find_map(|file| {
            let directory = file.parent()?;
            [&*name, &href]
                .into_iter()
                .find_map(|name| input::below(directory, Path::new(name)))
        });
        let reason = match target {
            None => {
                "It names no file in or below the directory of the export. Symbolic links are not followed."
            }
            Some(_) if includes >= INCLUDES_MAX => "Includes are nested too deeply.",
            Some(target) if visited.insert(target.clone()) => {
                let base = match document.container() {
                    Container::Server => Container::Document,
                    other => other.clone(),
                };
                read_file([&target, main], base, includes + 1, visited, out)?;
                continue;
            }
            Some(_) => "The file has been read already.",
        };
        out.skip(
            Damage::Unknown,
            format_args!("include of {href}"),
            document.place(),
            reason,
        );
    }
    if !document.open.is_empty() {
        out.skip(
            Damage::Unknown,
            "rest of the export",
            document.place(),
            "The file ends too early.",
        );
    }
    Ok(())
}

/// One file.
struct Document<'a> {
    path: &'a Path,
    window: Window,
    scope: Scope,
    /// The open containers, each with its tag and the length of the scope outside it.
    open: Vec<(Container, Vec<u8>, usize)>,
    /// The container that includes the file.
    base: Container,
}

impl Document<'_> {
    fn container(&self) -> &Container {
        self.open.last().map_or(&self.base, |open| &open.0)
    }

    fn place(&self) -> String {
        format!("{}:{}", self.path.display(), self.window.line)
    }

    /// Reads a tag of a container, or a whole record. Returns the target of an include.
    fn step(&mut self, out: &mut Collector<'_>) -> io::Result<Option<String>> {
        let view = self.window.view();
        let mut input = Cursor(view);
        let mut include = None;
        match xml::token(&mut input) {
            Some(Token::Start(tag, attributes, is_empty)) => {
                let outer = self.scope.len();
                let head = Element::open(tag, attributes, &mut self.scope);
                let opened =
                    head.and_then(|head| Ok(self.container().child(&head)?.map(|it| (it, head))));
                // The parser has reached the end of the window inside the element.
                let mut is_unfinished = false;
                let mut is_whole = false;
                let result = match opened {
                    Ok(Some((container, head))) => {
                        if let Container::User(owner) = &container {
                            user::begin(owner, &head, out);
                            // A user whose end tag is missing ends here.
                            self.open
                                .pop_if(|open| matches!(open.0, Container::User(_)));
                        }
                        if is_empty {
                            self.scope.truncate(outer);
                        } else {
                            self.open.push((container, tag.to_vec(), outer));
                        }
                        Ok(())
                    }
                    other => {
                        self.scope.truncate(outer);
                        input = Cursor(view);
                        other
                            .and_then(|_| {
                                let element = Element::read(&mut input, &mut self.scope);
                                is_unfinished = element.is_err() && input.0.is_empty();
                                is_whole = element.is_ok();
                                element
                            })
                            .and_then(|element| {
                                if &*element.ns != "http://www.w3.org/2001/XInclude" {
                                    return user::record(self.container(), element, out);
                                }
                                include = element.attribute("href").map(str::to_owned);
                                let is_xml = element
                                    .attribute("parse")
                                    .is_none_or(|parse| parse == "xml");
                                include.take_if(|_| {
                                    !is_xml || element.attribute("xpointer").is_some()
                                });
                                include
                                    .as_ref()
                                    .map(drop)
                                    .ok_or("Only whole XML files can be included.")
                            })
                    }
                };
                if let Err(reason) = result {
                    self.window.count_failure(&input);
                    let is_cut = is_unfinished && !self.window.shows_all();
                    let reason = if is_cut { input::TOO_LARGE } else { reason };
                    out.skip(
                        self.container().damage(Some(tag), is_whole),
                        self.container().describe(&String::from_utf8_lossy(tag)),
                        self.place(),
                        reason,
                    );
                    let tag = tag.to_vec();
                    return self.skip_element(&tag).map(|()| None);
                }
            }
            Some(Token::End(tag)) => {
                if let Some(at) = self.open.iter().rposition(|open| open.1 == tag) {
                    self.scope.truncate(self.open[at].2);
                    self.open.truncate(at);
                }
            }
            Some(_) => {}
            None => {
                self.window.count_failure(&input);
                out.skip(
                    self.container().damage(None, false),
                    self.container().describe("?"),
                    self.place(),
                    MALFORMED,
                );
                // The children of a broken tag must not count as children of the container.
                let tag = Cursor(&view[1..])
                    .take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
                    .to_vec();
                return self.skip_broken(&tag).map(|()| None);
            }
        }
        self.window.advance(view.len() - input.0.len())?;
        Ok(include)
    }

    /// Moves past the element at the position, which can have any size and depth.
    fn skip_element(&mut self, tag: &[u8]) -> io::Result<()> {
        let mut input = Cursor(self.window.view());
        let mut open = Vec::new();
        while !input.0.is_empty() || self.window.shows_all() {
            let is_broken = match xml::token(&mut input) {
                Some(Token::Start(name, _, false)) => {
                    open.push(name);
                    false
                }
                Some(Token::End(name)) => open.pop() != Some(name),
                token => token.is_none(),
            };
            if is_broken {
                self.window.count_failure(&input);
                return self.skip_broken(tag);
            }
            if open.is_empty() {
                return self
                    .window
                    .advance(self.window.view().len() - input.0.len());
            }
        }

        // The element is larger than the view.
        let mut depth = 0_u64;
        loop {
            let mut input = Cursor(self.window.view());
            match xml::token(&mut input) {
                Some(Token::Start(_, _, false)) => depth += 1,
                Some(Token::End(_)) => depth = depth.saturating_sub(1),
                Some(_) => {}
                None => {
                    self.window.count_failure(&input);
                    input = Cursor(self.window.view());
                }
            }
            self.window
                .advance((self.window.view().len() - input.0.len()).max(1))?;
            if depth == 0 || self.window.view().is_empty() {
                return Ok(());
            }
        }
    }

    /// Moves to the next start or end tag with this name, or to the end of an open container.
    fn skip_broken(&mut self, tag: &[u8]) -> io::Result<()> {
        loop {
            self.window.advance(1)?;
            self.window.seek(b"<")?;
            // Only a tag is a boundary, and the search for the end of a comment can be long.
            if matches!(self.window.view(), [_, b'!' | b'?', ..]) {
                continue;
            }
            let is_boundary = match xml::token(&mut Cursor(self.window.view())) {
                Some(Token::Start(name, ..)) => name == tag || tag.is_empty(),
                Some(Token::End(name)) => {
                    name == tag || self.open.iter().any(|open| open.1 == name)
                }
                _ => self.window.view().is_empty(),
            };
            if is_boundary {
                return Ok(());
            }
        }
    }
}
