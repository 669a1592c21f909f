//! A player: one client in a scene. It sends and receives XML, in order.

use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};
use std::rc::Rc;

use muster_kit::client::{Client, PATIENCE, StreamEvent};
use muster_proto::{Element, Jid, ns};

use crate::pattern;
use crate::stage::SceneState;

/// The beginning of the ids of stanzas that only wait for others.
pub(crate) const FENCE: &str = "fence-";

/// A client in a scene.
#[derive(Clone)]
pub struct Player(Rc<Inner>);

struct Inner {
    play: Rc<SceneState>,
    name: RefCell<String>,
    jid: RefCell<Option<Jid>>,
    client: RefCell<Client>,
    /// Stanzas that arrived while the player waited for others.
    heard: RefCell<VecDeque<StreamEvent>>,
    fences: RefCell<HashSet<String>>,
}

impl Player {
    pub(crate) fn new(play: Rc<SceneState>, name: String, client: Client) -> Self {
        Self(Rc::new(Inner {
            play,
            name: RefCell::new(name),
            jid: RefCell::default(),
            client: RefCell::new(client),
            heard: RefCell::default(),
            fences: RefCell::default(),
        }))
    }

    /// Records the full JID of a player that has bound or resumed a session by its own steps.
    pub fn bound(&self, jid: &str) {
        let jid = Jid::new(jid).expect("the server binds valid JIDs");
        let node = jid.node().map_or("", |node| node.as_str());
        let resource = jid.resource().map_or("", |resource| resource.as_str());
        *self.0.name.borrow_mut() = format!("{node}/{resource}");
        *self.0.jid.borrow_mut() = Some(jid);
    }

    /// The full JID, or nothing if no resource is bound.
    pub fn jid(&self) -> Option<Jid> {
        self.0.jid.borrow().clone()
    }

    /// The account.
    pub fn account(&self) -> String {
        self.jid()
            .map(|jid| jid.to_bare().to_string())
            .unwrap_or_default()
    }

    /// Name and resource: how the script calls this player.
    pub fn name(&self) -> String {
        self.0.name.borrow().clone()
    }

    /// The connection, to take steps that are no part of a conversation.
    pub fn client<T>(&self, steps: impl FnOnce(&mut Client) -> T) -> T {
        steps(&mut self.0.client.borrow_mut())
    }

    /// Sends text, in which `{romeo}` is that player's full JID.
    pub fn says(&self, text: &str) {
        let text = self.0.play.fill(text);
        self.0.play.script().says(&self.name(), &text);
        self.0.client.borrow_mut().say(&text);
    }

    /// Sends bytes as they are.
    pub fn says_bytes(&self, bytes: &[u8]) {
        self.0
            .play
            .script()
            .says(&self.name(), &String::from_utf8_lossy(bytes));
        self.0.client.borrow_mut().send(bytes);
    }

    /// The next thing heard must be like this; see [`pattern`].
    pub fn hears(&self, text: &str) -> Element {
        let filled = self.0.play.fill(text);
        let heard = match self.next() {
            Some(StreamEvent::Element(element) | StreamEvent::Header(element)) => element,
            other => self.fails(&filled, &describe(other.as_ref())),
        };
        let wrong = self.mismatch(&filled, &heard);
        if let Some(wrong) = wrong {
            self.fails(
                &filled,
                &format!("{}\nbecause in {wrong}", String::from(&heard)),
            );
        }
        heard
    }

    /// How a received element differs from a pattern.
    fn mismatch(&self, pattern: &str, heard: &Element) -> Option<String> {
        let compare = |heard: &Element| {
            pattern::mismatch(&pattern::parse(pattern), heard, self.jid().as_ref())
        };
        let wrong = compare(heard)?;
        let mut prompt = heard.clone();
        let is_late = self.0.play.backend().has_resumptions()
            && prompt.remove_child("delay", ns::DELAY).is_some();
        (!is_late || compare(&prompt).is_some()).then_some(wrong)
    }

    /// The next things heard are like these, in any order.
    pub fn hears_all(&self, texts: &[&str]) -> Vec<Element> {
        let filled: Vec<String> = texts.iter().map(|text| self.0.play.fill(text)).collect();
        let mut left: Vec<usize> = (0..filled.len()).collect();
        let mut found: Vec<Option<Element>> = vec![None; filled.len()];
        while !left.is_empty() {
            let wanted = left
                .iter()
                .map(|at| filled[*at].as_str())
                .collect::<Vec<_>>()
                .join("\nand ");
            let heard = match self.next() {
                Some(StreamEvent::Element(element)) => element,
                other => self.fails(&wanted, &describe(other.as_ref())),
            };
            let fits = |at: &usize| self.mismatch(&filled[*at], &heard).is_none();
            match left.iter().position(fits) {
                Some(position) => found[left.remove(position)] = Some(heard),
                None => self.fails(&wanted, &String::from(&heard)),
            }
        }
        found.into_iter().flatten().collect()
    }

    /// The next element, whatever it is.
    pub fn hears_something(&self) -> Element {
        match self.next() {
            Some(StreamEvent::Element(element) | StreamEvent::Header(element)) => element,
            other => self.fails("something", &describe(other.as_ref())),
        }
    }

    /// Says an IQ and hears the answer next.
    pub fn asks(&self, iq: &str, answer: &str) -> Element {
        self.says(iq);
        self.hears(answer)
    }

    /// Asserts that nothing else has arrived, and that nothing will arrive for earlier
    /// stanzas of any player.
    ///
    /// Every player sends this one a fence: an answer to no request, which takes the same way as
    /// earlier stanzas (RFC 6120 §10.1). Stanzas through a room or for an account take another way;
    /// see [`Player::hears_nothing_more_in`] and [`Player::reaches`].
    ///
    /// In the simulation, time passes first. So the check also sees a stanza that
    /// takes another way.
    pub fn hears_nothing_more(&self) {
        self.0.play.backend().wait_until_quiet();
        self.settles();
        self.assert_nothing_arrived();
    }

    /// Asserts that the player's account has sent it nothing else so far. Other players send no
    /// fences, so this also works if the account blocks them.
    pub fn hears_nothing_so_far(&self) {
        self.0.play.backend().wait_until_quiet();
        self.reaches(&self.account());
        self.assert_nothing_arrived();
    }

    fn assert_nothing_arrived(&self) {
        let more = self.0.heard.borrow().front().cloned();
        if let Some(more) = more {
            self.fails("nothing more", &describe(Some(&more)));
        }
    }

    /// Waits until everything that was said to this player has arrived; it can still be heard.
    pub fn settles(&self) {
        let jid = self.jid().expect("only a bound player is fenced");
        let mut awaited = HashSet::new();
        for player in self.0.play.cast() {
            if player.jid().is_none() {
                continue;
            }
            let id = format!("{FENCE}{}", self.0.play.number());
            player
                .0
                .client
                .borrow_mut()
                .say(&format!("<iq type='result' id='{id}' to='{jid}'/>"));
            awaited.insert(id);
        }
        self.awaits(awaited);
        // All stanzas have arrived. Now the test waits for the store to write their results.
        self.reaches(&self.account());
    }

    /// Waits until everything that this player has said to an account or a room has been taken
    /// there, and is stored.
    pub fn reaches(&self, address: &str) {
        let id = format!("{FENCE}{}", self.0.play.number());
        let question = if address.contains("@conference.") {
            "<ping xmlns='urn:xmpp:ping'/>"
        } else {
            // The store answers one account in order, so this answer arrives after earlier writes.
            "<vCard xmlns='vcard-temp'/>"
        };
        let ask = format!("<iq type='get' id='{id}' to='{address}'>{question}</iq>");
        self.0.client.borrow_mut().say(&ask);
        self.awaits([id].into());
    }

    /// Asserts that nothing else has arrived, and that nothing will arrive for earlier
    /// messages in this room.
    pub fn hears_nothing_more_in(&self, room: &str) {
        for player in self.0.play.cast() {
            if player.jid().is_some() {
                player.reaches(room);
            }
        }
        // The answer takes the way of what the room said before.
        self.reaches(room);
        self.hears_nothing_more();
    }

    fn awaits(&self, mut awaited: HashSet<String>) {
        loop {
            let arrived: HashSet<String> = std::mem::take(&mut self.0.fences.borrow_mut());
            awaited.retain(|id| !arrived.contains(id));
            if awaited.is_empty() {
                return;
            }
            match self.listen() {
                None => {}
                Some(Some(heard @ (StreamEvent::Element(_) | StreamEvent::Header(_)))) => {
                    self.0.heard.borrow_mut().push_back(heard);
                }
                Some(other) => self.fails("a fence", &describe(other.as_ref())),
            }
        }
    }

    /// Removes all stanzas that have arrived so far.
    pub fn forgets(&self) {
        self.settles();
        self.0.heard.borrow_mut().clear();
    }

    pub(crate) fn forgets_presence_of(&self, jid: &Jid) {
        self.settles();
        let is_theirs = |heard: &StreamEvent| matches!(heard, StreamEvent::Element(it) if it.is("presence", ns::CLIENT) && it.attr("from") == Some(jid.as_str()));
        self.0.heard.borrow_mut().retain(|heard| !is_theirs(heard));
    }

    /// The server ends the stream with this error (RFC 6120 §4.9).
    pub fn hears_the_end(&self, condition: &str) {
        let error = match self.next() {
            Some(StreamEvent::Element(element)) if element.is("error", ns::STREAM) => element,
            other => self.fails(
                &format!("the stream error {condition}"),
                &describe(other.as_ref()),
            ),
        };
        if !error.has_child(condition, ns::STREAMS) {
            self.fails(
                &format!("the stream error {condition}"),
                &String::from(&error),
            );
        }
        self.hears_it_close();
    }

    /// The server closes the stream and the connection.
    pub fn hears_it_close(&self) {
        for wanted in [StreamEvent::End, StreamEvent::Closed] {
            let heard = self.next();
            if heard.as_ref() != Some(&wanted) {
                self.fails(&format!("{wanted:?}"), &describe(heard.as_ref()));
            }
        }
        *self.0.jid.borrow_mut() = None;
    }

    /// Closes the stream in order (RFC 6120 §4.4).
    pub fn leaves(&self) {
        self.says("</stream:stream>");
        loop {
            match self.next() {
                Some(StreamEvent::End) => break,
                Some(StreamEvent::Element(_)) => {}
                other => self.fails("the end of the stream", &describe(other.as_ref())),
            }
        }
        self.vanishes();
    }

    /// The connection breaks.
    pub fn vanishes(&self) {
        self.0
            .play
            .script()
            .says(&self.name(), "(the connection breaks)");
        *self.0.jid.borrow_mut() = None;
        self.0.client.borrow_mut().hang_up();
    }

    /// The next thing, fences aside.
    fn next(&self) -> Option<StreamEvent> {
        if let Some(heard) = self.0.heard.borrow_mut().pop_front() {
            return Some(heard);
        }
        loop {
            if let Some(heard) = self.listen() {
                return heard;
            }
        }
    }

    /// Reads one element from the connection: `None` for a fence, `Some(None)` if nothing arrived.
    fn listen(&self) -> Option<Option<StreamEvent>> {
        let heard = self.0.client.borrow_mut().next(PATIENCE);
        match &heard {
            Some(StreamEvent::Element(element)) => {
                if let Some(id) = element.attr("id").filter(|id| id.starts_with(FENCE)) {
                    self.0.fences.borrow_mut().insert(id.to_owned());
                    return None;
                }
                // A server may ask for an acknowledgement at any time (XEP-0198 §4).
                if element.is("r", ns::SM) {
                    return None;
                }
                self.0
                    .play
                    .script()
                    .hears(&self.name(), &String::from(element));
            }
            Some(other) => self
                .0
                .play
                .script()
                .hears(&self.name(), &describe(Some(other))),
            None => {}
        }
        Some(heard)
    }

    fn fails(&self, wanted: &str, heard: &str) -> ! {
        let name = self.name();
        panic!("{name} should have heard\n  {wanted}\nbut heard\n  {heard}\n")
    }
}

fn describe(heard: Option<&StreamEvent>) -> String {
    match heard {
        None => "nothing".to_owned(),
        Some(StreamEvent::Header(element) | StreamEvent::Element(element)) => String::from(element),
        Some(StreamEvent::End) => "(the stream ends)".to_owned(),
        Some(StreamEvent::Closed) => "(the connection is gone)".to_owned(),
    }
}
