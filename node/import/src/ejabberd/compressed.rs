//! Decodes the messages that `mod_mam` stores with the option `compress_xml`.
//!
//! The encoding has one byte for a frequent element, attribute or value. Its tables are fixed in
//! ejabberd's module `xml_compress`.

use self::Value::{Any, Fixed, Owner, OwnerAnd, Peer, PeerAnd};
use crate::input::{Budget, Cursor, Parsed, RECORD_BYTES_MAX, TOO_LARGE, utf8};
use crate::xml::{CLIENT, checked_name, write_attribute, write_text};

/// The first byte of a compressed message.
pub const MARK: u8 = 1;

// The codes within the content of an element.
const TEXT: u8 = 1;
const ELEMENT: u8 = 2;
const ELEMENT_WITH_NAMESPACE: u8 = 3;
const END_OF_CONTENT: u8 = 4;
const OMEMO_NOTICE: u8 = 9;

// The codes within the attributes of an element.
const ATTRIBUTE: u8 = 1;
const END_OF_ATTRIBUTES: u8 = 2;
const FIRST_KNOWN_ATTRIBUTE: u8 = 3;

const BROKEN: &str = "ejabberd has compressed it (`compress_xml`), and that encoding is broken.";
const OMEMO_NOTICE_TEXT: &str = "I sent you an OMEMO encrypted message but your client doesn’t seem to support that. \
                                 Find more information on https://conversations.im/omemo";

/// The value of a known attribute. `Any`, `OwnerAnd` and `PeerAnd` are followed by a string.
#[derive(Clone, Copy)]
enum Value {
    Any,
    Fixed(&'static str),
    Owner,
    OwnerAnd,
    Peer,
    PeerAnd,
}

/// The known attributes of an element, in the order of their codes.
type Attributes = &'static [(&'static str, Value)];

/// The namespace, the name and the attributes of the element with this code.
#[rustfmt::skip]
fn known_element(code: u8) -> Option<(&'static str, &'static str, Attributes)> {
    const ADDRESS: &str = "http://jabber.org/protocol/address";
    const EVENT: &str = "http://jabber.org/protocol/pubsub#event";
    const MARKERS: &str = "urn:xmpp:chat-markers:0";
    const MUC: &str = "http://jabber.org/protocol/muc#user";
    const OMEMO: &str = "eu.siacs.conversations.axolotl";
    const STATES: &str = "http://jabber.org/protocol/chatstates";
    const ID: Attributes = &[("id", Any)];
    const BY_AND_ID: Attributes = &[("by", Any), ("id", Any)];

    let element: (&str, &str, Attributes) = match code {
        5 => (OMEMO, "key", &[("prekey", Fixed("true")), ("prekey", Any), ("rid", Any)]),
        6 => (CLIENT, "message", &[
            ("from", Peer), ("from", OwnerAnd), ("from", Any),
            ("id", Any),
            ("to", Owner), ("to", Peer), ("to", OwnerAnd), ("to", Any),
            ("type", Fixed("chat")), ("type", Fixed("groupchat")), ("type", Fixed("normal")), ("type", Any),
            ("xml:lang", Fixed("en")), ("xml:lang", Any),
        ]),
        7 => ("urn:xmpp:hints", "store", &[]),
        8 => (CLIENT, "body", &[]),
        10 => ("urn:xmpp:sid:0", "origin-id", ID),
        11 => (MARKERS, "markable", &[]),
        12 => (OMEMO, "encrypted", &[]),
        13 => (OMEMO, "header", &[("sid", Any)]),
        14 => (OMEMO, "iv", &[]),
        15 => (OMEMO, "payload", &[]),
        16 => ("urn:xmpp:eme:0", "encryption", &[
            ("name", Fixed("OMEMO")), ("name", Any), ("namespace", Fixed(OMEMO)), ("namespace", Any),
        ]),
        17 => ("urn:xmpp:delay", "delay", &[("from", Owner), ("from", Any), ("stamp", Any)]),
        18 => (ADDRESS, "address", &[("jid", OwnerAnd), ("jid", Any), ("type", Fixed("ofrom")), ("type", Any)]),
        19 => (ADDRESS, "addresses", &[]),
        20 => (MARKERS, "displayed", &[("id", Any), ("sender", OwnerAnd), ("sender", PeerAnd), ("sender", Any)]),
        21 => ("urn:xmpp:mam:tmp", "archived", BY_AND_ID),
        22 => ("urn:xmpp:sid:0", "stanza-id", BY_AND_ID),
        23 => ("urn:xmpp:receipts", "request", &[]),
        24 => (MARKERS, "received", ID),
        25 => ("urn:xmpp:receipts", "received", ID),
        26 => (STATES, "active", &[]),
        27 => (MUC, "invite", &[("from", OwnerAnd), ("from", Any)]),
        28 => (MUC, "reason", &[]),
        29 => (MUC, "x", &[]),
        30 => ("jabber:x:conference", "x", &[("jid", Peer), ("jid", Any)]),
        31 => (CLIENT, "subject", &[]),
        32 => (CLIENT, "thread", &[]),
        33 => (EVENT, "event", &[]),
        34 => (EVENT, "item", ID),
        35 => (EVENT, "items", &[("node", Fixed("urn:xmpp:mucsub:nodes:messages")), ("node", Any)]),
        36 => ("p1:push:custom", "x", &[("key", Any), ("value", Any)]),
        37 => ("p1:pushed", "x", &[]),
        38 => ("urn:xmpp:message-correct:0", "replace", ID),
        39 => (STATES, "composing", &[]),
        _ => return None,
    };
    Some(element)
}

/// The XML of a compressed message, which begins with [`MARK`]. `owner` is the bare address of the
/// archive, and `peer` is the column of that name.
pub fn decode(bytes: &[u8], owner: &str, peer: &str) -> Parsed<String> {
    let mut decoder = Decoder {
        input: Cursor(bytes.strip_prefix(&[MARK]).ok_or(BROKEN)?),
        owner,
        peer,
        budget: Budget::default(),
        xml: String::new(),
    };

    let code = decoder.code()?;
    decoder.element(code, CLIENT, 0)?;
    Ok(decoder.xml)
}

struct Decoder<'a> {
    input: Cursor<'a>,
    owner: &'a str,
    peer: &'a str,
    budget: Budget,
    xml: String,
}

impl<'a> Decoder<'a> {
    /// Reads a code. One byte can stand for a long address, so this checks the size of the result.
    fn code(&mut self) -> Parsed<u8> {
        if self.xml.len() > RECORD_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        self.input.byte().ok_or(BROKEN)
    }

    /// Reads a string. Its length has up to three bytes of six bits each, the lowest first. The
    /// seventh bit says that another byte follows.
    fn string(&mut self) -> Parsed<&'a str> {
        let mut length = 0;
        for shift in [0, 6, 12] {
            let byte = self.code()?;
            length |= usize::from(byte & 0x3f) << shift;
            if byte & 0x40 == 0 {
                break;
            }
        }

        let bytes = self.input.take(length);
        utf8((bytes.len() == length).then_some(bytes).ok_or(BROKEN)?)
    }

    fn name(&mut self) -> Parsed<&'a str> {
        checked_name(self.string()?.as_bytes())
    }

    fn element(&mut self, code: u8, inherited: &'a str, depth: usize) -> Parsed<()> {
        self.budget.spend(depth)?;
        let (ns, name, known): (&str, &str, Attributes) = match code {
            ELEMENT => (inherited, self.name()?, &[]),
            ELEMENT_WITH_NAMESPACE => (self.string()?, self.name()?, &[]),
            _ => known_element(code).ok_or(BROKEN)?,
        };

        self.xml.extend(["<", name]);
        if code != ELEMENT && ns != inherited {
            write_attribute("xmlns", ns, &mut self.xml);
        }
        self.attributes(known)?;
        self.xml.push('>');

        loop {
            match self.code()? {
                END_OF_CONTENT => break,
                TEXT => write_text(self.string()?, &mut self.xml),
                OMEMO_NOTICE => write_text(OMEMO_NOTICE_TEXT, &mut self.xml),
                code => self.element(code, ns, depth + 1)?,
            }
        }
        self.xml.extend(["</", name, ">"]);
        Ok(())
    }

    fn attributes(&mut self, known: Attributes) -> Parsed<()> {
        loop {
            let (name, value) = match self.code()? {
                END_OF_ATTRIBUTES => return Ok(()),
                ATTRIBUTE => (self.name()?, Any),
                code => *code
                    .checked_sub(FIRST_KNOWN_ATTRIBUTE)
                    .and_then(|index| known.get(usize::from(index)))
                    .ok_or(BROKEN)?,
            };

            let parts = match value {
                Any => ["", self.string()?],
                Fixed(text) => [text, ""],
                Owner => [self.owner, ""],
                OwnerAnd => [self.owner, self.string()?],
                Peer => [self.peer, ""],
                PeerAnd => [self.peer, self.string()?],
            };
            write_attribute(name, &parts.concat(), &mut self.xml);
        }
    }
}
