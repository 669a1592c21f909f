//! The client for tests that search the server's output as text. One connection is read either as
//! text or as elements.

use std::net::SocketAddr;
use std::time::Instant;

use muster_xml::ns;

use super::pipe::Tcp;
use super::{Client, LocalpartSuffix, Received};
use crate::protocol::xml;

impl Client {
    /// Connects without TLS.
    pub fn connect(address: SocketAddr) -> Self {
        Self::new(Box::new(Tcp::dial(address)), LocalpartSuffix::default())
    }

    /// Connects as a component, and sends its handshake (XEP-0114 §3).
    pub fn component(address: SocketAddr, domain: &str, secret: &str) -> Self {
        let mut component = Self::connect(address);
        component.say(&header(
            "jabber:component:accept",
            &format!("to='{domain}'"),
        ));
        component.until(" id='");
        let id = component.until("'");
        component.say(&xml::handshake(&id, secret));
        component
    }

    /// Opens a stream with these attributes, and returns the answer with its features.
    pub fn features(&mut self, attributes: &str) -> String {
        self.ask(&header(ns::CLIENT, attributes), &["</stream:features>"])
    }

    /// Tries a mechanism that has one step (RFC 6120 §6.4), and returns the answer.
    pub fn sasl(&mut self, mechanism: &str, response: &str) -> String {
        self.say_auth(mechanism, Some(response));
        self.ask("", &["<success", "</failure>"])
    }

    /// Begins an exchange of XEP-0388 with these inline requests.
    pub fn say_sasl2(&mut self, mechanism: &str, initial: &[u8], inline: &str) {
        self.say(&xml::authenticate(mechanism, initial, inline));
    }

    /// The same for the device `phone`. Returns the first answer.
    pub fn sasl2(&mut self, mechanism: &str, initial: &[u8], inline: &str) -> String {
        self.say_sasl2(
            mechanism,
            initial,
            &format!("<user-agent id='phone'/>{inline}"),
        );
        self.ask("", &["</success>", "</failure>", "</challenge>"])
    }

    /// Sends a request of the type `set`, and reads up to the id of its answer.
    pub fn request(&mut self, attributes: &str, payload: &str) {
        self.say(&format!(
            "<iq type='set' id='request' {attributes}>{payload}</iq>"
        ));
        self.until("id='request'");
    }

    /// Asks to join a room.
    pub fn join(&mut self, room: &str, nick: &str) {
        self.say(&format!(
            "<presence to='{room}/{nick}'><x xmlns='{}'/></presence>",
            ns::MUC
        ));
    }

    /// Sends text, and reads until one of `ends` has arrived. Returns all unread text.
    #[track_caller]
    pub fn ask(&mut self, text: &str, ends: &[&str]) -> String {
        self.say(text);
        let mut read = std::mem::take(&mut self.unread);
        let deadline = Instant::now() + crate::WAIT_TIME_MAX;
        while !ends.iter().any(|end| read.contains(end)) {
            match self.pipe.as_mut().map(|pipe| pipe.receive(deadline)) {
                Some(Received::Bytes(bytes)) => read += &String::from_utf8_lossy(&bytes),
                _ => panic!("{ends:?} has not come: {read}"),
            }
        }
        read
    }

    /// Reads up to the end of a text, and returns what precedes the text.
    #[track_caller]
    pub fn until(&mut self, end: &str) -> String {
        let read = self.ask("", &[end]);
        let (before, after) = read.split_once(end).expect("`ask` has found the text");
        self.unread = after.to_owned();
        before.to_owned()
    }
}

fn header(namespace: &str, attributes: &str) -> String {
    format!(
        "<stream:stream xmlns='{namespace}' xmlns:stream='{}' version='1.0' {attributes}>",
        ns::STREAM
    )
}
