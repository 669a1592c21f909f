//! A client that sends requests, checks their answers, and stops at a deadline.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use data_encoding::BASE64;
use muster_testbed::client::{BlockingClient, attribute};
use openssl::sha::sha1;

use super::data::AVATAR_NODE;

/// The requests that a client sends before it reads their answers.
const WINDOW: usize = 20;
const DISCO_INFO: &str = "http://jabber.org/protocol/disco#info";
/// Errors quote this number of characters of a stanza.
const QUOTE_CHARS_MAX: usize = 400;

/// The time at which all clients of a benchmark stop waiting.
#[derive(Clone)]
pub(super) struct Deadline(Rc<Cell<Instant>>);

impl Default for Deadline {
    fn default() -> Self {
        Self(Rc::new(Cell::new(Instant::now())))
    }
}

impl Deadline {
    pub(super) fn set(&self, from_now: Duration) {
        self.0.set(Instant::now() + from_now);
    }

    pub(super) fn get(&self) -> Instant {
        self.0.get()
    }
}

/// A session or a component. Dropping it closes the stream.
pub(super) struct Client {
    /// The bare address.
    pub(super) address: String,
    connection: BlockingClient,
    deadline: Deadline,
    requests: usize,
}

impl Client {
    pub(super) fn new(connection: BlockingClient, deadline: Deadline) -> Self {
        let bare = connection.address.split('/').next().unwrap_or_default();
        Self {
            address: bare.to_owned(),
            connection,
            deadline,
            requests: 0,
        }
    }

    /// Writes XML. Read between large writes, because a server stops if its output is not read.
    pub(super) fn send(&mut self, xml: &str) -> anyhow::Result<()> {
        self.connection.send(xml)
    }

    /// The next stanza. The client itself answers a query for its capabilities.
    pub(super) fn receive(&mut self) -> anyhow::Result<String> {
        loop {
            let deadline = self.deadline.get();
            let stanza = self.connection.next(deadline)?;
            let stanza = stanza
                .filter(|_| Instant::now() < deadline)
                .with_context(|| format!("{} has waited until the deadline", self.address))?;
            ensure!(!stanza.starts_with("<stream:error"), "{}", quote(&stanza));

            if !(is_iq(&stanza, "get") && stanza.contains(DISCO_INFO)) {
                return Ok(stanza);
            }
            self.send(&capabilities(&stanza))?;
        }
    }

    /// The next stanza that contains `text`. Drops those before it, but fails at an error.
    pub(super) fn expect(&mut self, text: &str) -> anyhow::Result<String> {
        loop {
            let stanza = self.receive()?;
            ensure!(!has(&stanza, "type", "error"), "{}", quote(&stanza));
            if stanza.contains(text) {
                return Ok(stanza);
            }
        }
    }

    /// Waits for `count` stanzas that contain `text`.
    pub(super) fn expect_many(&mut self, count: usize, text: &str) -> anyhow::Result<()> {
        for number in 0..count {
            self.expect(text)
                .with_context(|| format!("{number} of {count} stanzas with {text} arrived"))?;
        }
        Ok(())
    }

    /// Sends a request of the type "get", and returns its result. An empty `to` is the own account.
    pub(super) fn get(&mut self, to: &str, payload: &str) -> anyhow::Result<String> {
        self.ask("get", to, payload, |_| {})
    }

    /// Sends a request of the type "set", and returns its result.
    pub(super) fn set(&mut self, to: &str, payload: &str) -> anyhow::Result<String> {
        self.ask("set", to, payload, |_| {})
    }

    /// Sends a request, and returns its result. `other` sees each stanza that arrives before it.
    pub(super) fn ask(
        &mut self,
        kind: &str,
        to: &str,
        payload: &str,
        mut other: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        let request = self.request(kind, to, payload);
        self.send(&request)?;
        self.result(self.requests, &mut other)
    }

    /// Gets all pages of a list (XEP-0059). `payload` builds a request around its `<set/>`.
    pub(super) fn get_pages(
        &mut self,
        to: &str,
        payload: impl Fn(&str) -> String,
    ) -> anyhow::Result<String> {
        let mut page = self.get(to, &payload(""))?;
        let mut pages = page.clone();
        while let Some(last) = text(&page, "last") {
            let total = text(&page, "count").and_then(|count| count.parse().ok());
            if total.is_some_and(|total| pages.matches("<item ").count() >= total) {
                break;
            }
            let set =
                format!("<set xmlns='http://jabber.org/protocol/rsm'><after>{last}</after></set>");
            page = self.get(to, &payload(&set))?;
            pages.push_str(&page);
        }
        Ok(pages)
    }

    /// Sends requests of the type "set", several at a time. Each must succeed.
    pub(super) fn set_all(
        &mut self,
        to: &str,
        payloads: impl IntoIterator<Item = String>,
    ) -> anyhow::Result<()> {
        let payloads: Vec<_> = payloads.into_iter().collect();
        for window in payloads.chunks(WINDOW) {
            let first = self.requests + 1;
            let requests: String = window
                .iter()
                .map(|it| self.request("set", to, it))
                .collect();
            self.send(&requests)?;

            for _ in window {
                self.result(first, &mut |_| {})?;
            }
        }
        Ok(())
    }

    /// Waits until the server has handled all stanzas that this client has sent.
    pub(super) fn ping(&mut self) -> anyhow::Result<()> {
        let (_, domain) = self.address.split_once('@').context("not an account")?;
        let domain = domain.to_owned();
        self.get(&domain, "<ping xmlns='urn:xmpp:ping'/>").map(drop)
    }

    /// Becomes available without asking for events. Drops all stanzas until the server has done so.
    pub(super) fn go_online(&mut self) -> anyhow::Result<()> {
        self.send("<presence/>")?;
        self.ping()
    }

    /// Sends the presence of an app that wants the avatars of its contacts (XEP-0163 §4).
    pub(super) fn send_app_presence(&mut self) -> anyhow::Result<()> {
        let features = app_features().map(|feature| feature + "<").concat();
        let hash = BASE64.encode(&sha1(format!("client/phone//<{features}").as_bytes()));
        self.send(&format!(
            "<presence><c xmlns='http://jabber.org/protocol/caps' hash='sha-1' \
             node='urn:example:app' ver='{hash}'/></presence>"
        ))
    }

    fn request(&mut self, kind: &str, to: &str, payload: &str) -> String {
        self.requests += 1;
        let id = self.requests;
        match to {
            "" => format!("<iq type='{kind}' id='q{id}'>{payload}</iq>"),
            _ => format!("<iq type='{kind}' id='q{id}' to='{to}'>{payload}</iq>"),
        }
    }

    /// The next answer to the request with the number `first`, or to a later one.
    fn result(&mut self, first: usize, other: &mut impl FnMut(&str)) -> anyhow::Result<String> {
        loop {
            let stanza = self.receive()?;
            let id = attribute(stanza.as_bytes(), "id");
            let number = id.and_then(|id| id.strip_prefix('q')?.parse::<usize>().ok());
            if stanza.starts_with("<iq") && number.is_some_and(|number| number >= first) {
                ensure!(is_iq(&stanza, "result"), "{}", quote(&stanza));
                return Ok(stanza);
            }
            other(&stanza);
        }
    }
}

/// Fails unless `text` occurs exactly `count` times in an answer.
pub(super) fn ensure_count(answer: &str, text: &str, count: usize) -> anyhow::Result<()> {
    let found = answer.matches(text).count();
    ensure!(
        found == count,
        "{text} occurs {found} times instead of {count}: {}",
        quote(answer)
    );
    Ok(())
}

/// The text of the last element with this name.
fn text<'a>(stanza: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = stanza.rsplit_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

fn quote(stanza: &str) -> String {
    stanza.chars().take(QUOTE_CHARS_MAX).collect()
}

/// Whether the outermost element has this attribute.
fn has(stanza: &str, name: &str, value: &str) -> bool {
    let tag = stanza.split_inclusive('>').next().unwrap_or_default();
    attribute(tag.as_bytes(), name).as_deref() == Some(value)
}

fn is_iq(stanza: &str, kind: &str) -> bool {
    stanza.starts_with("<iq") && has(stanza, "type", kind)
}

/// The features of the app, in the order of XEP-0115 §5.1.
fn app_features() -> [String; 2] {
    [DISCO_INFO.to_owned(), format!("{AVATAR_NODE}+notify")]
}

/// The answer to a query for the capabilities of the app.
fn capabilities(request: &str) -> String {
    let query = &request[request.find("<query").unwrap_or_default()..];
    let copy = |xml: &str, name: &str, new_name: &str| {
        attribute(xml.as_bytes(), name).map_or_else(String::new, |it| format!(" {new_name}='{it}'"))
    };
    let features = app_features().map(|feature| format!("<feature var='{feature}'/>"));
    format!(
        "<iq type='result'{}{}><query xmlns='{DISCO_INFO}'{}>\
         <identity category='client' type='phone'/>{}</query></iq>",
        copy(request, "id", "id"),
        copy(request, "from", "to"),
        copy(query, "node", "node"),
        features.concat()
    )
}
