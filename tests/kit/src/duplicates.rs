//! A client without I/O that causes stanzas of all kinds, and notices any that arrives twice.
//!
//! Each sent stanza has a unique mark in brackets. Responses, pushes, notifications and archive results repeat that mark.

use std::collections::BTreeSet;

use muster_xml::framer::attribute;

const MUC: &str = "http://jabber.org/protocol/muc";
const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const PING: &str = "<ping xmlns='urn:xmpp:ping'/>";
/// The first page does not change while the archive grows.
const FIRST_PAGE: &str = "<set xmlns='http://jabber.org/protocol/rsm'><max>2</max></set>";
/// The number of different stanzas that a probe sends in turn.
const KINDS: usize = 10;

/// The state of one session.
pub struct DuplicateProbe {
    name: String,
    address: String,
    peer: String,
    room: String,
    is_in_room: bool,
    sent: usize,
    received: BTreeSet<String>,
}

impl DuplicateProbe {
    /// A probe for the session with the full JID `address`, which writes to the account `peer`. No other session may have its `name`.
    pub fn new(name: String, address: String, peer: String, room: String) -> Self {
        Self { name, address, peer, room, is_in_room: false, sent: 0, received: BTreeSet::new() }
    }

    /// The next stanza to send.
    pub fn compose(&mut self) -> String {
        self.sent += 1;
        let Self { name, address, peer, room, sent, .. } = &*self;
        let mark = format!("[{name}-{sent}]");
        let account = address.split('/').next().unwrap_or_default();
        let iq = |kind: &str, to: &str, payload: &str| {
            format!("<iq type='{kind}' to='{to}' id='{mark}'>{payload}</iq>")
        };
        let message = |kind: &str, to: &str| {
            format!("<message type='{kind}' to='{to}' id='{mark}'><body>Hist!</body></message>")
        };
        let pubsub =
            |action: &str| iq("set", account, &format!("<pubsub xmlns='{PUBSUB}'>{action}</pubsub>"));
        let query = format!("<query xmlns='urn:xmpp:mam:2' queryid='{mark}'>{FIRST_PAGE}</query>");
        match (*sent, *sent % KINDS) {
            (1, _) => "<presence/>".to_owned(),
            (2, _) => iq("get", account, "<query xmlns='jabber:iq:roster'/>"),
            (6, _) => pubsub(&format!("<subscribe node='probe' jid='{address}'/>")),
            (_, 0) => message("chat", peer),
            (_, 1) => message("headline", peer),
            (_, 2) => format!("<presence to='{peer}'><status>{mark}</status></presence>"),
            (_, 3) if self.is_in_room => message("groupchat", room),
            (_, 3) => format!(
                "<presence to='{room}/{name}'><x xmlns='{MUC}'><history maxstanzas='0'/></x></presence>"
            ),
            (_, 4) => pubsub(&format!("<publish node='probe'><item id='{mark}'>{PING}</item></publish>")),
            (_, 5) => iq("get", account, PING),
            (_, 6) => iq("get", address, PING),
            (_, 7) => iq("set", account, &query),
            (_, 8) => iq("set", room, &query),
            _ => {
                let item = format!("<item jid='{name}-{}@example.org' name='{mark}'/>", *sent % 7);
                iq("set", account, &format!("<query xmlns='jabber:iq:roster'>{item}</query>"))
            }
        }
    }

    /// Records a received stanza. Returns a stanza to send, if it needs one.
    ///
    /// # Errors
    /// The session has received this stanza before, or another response to the same request.
    pub fn receive(&mut self, xml: &str) -> Result<Option<String>, String> {
        if identity(xml).is_some_and(|identity| !self.received.insert(identity)) {
            return Err(format!("{} receives this twice: {xml}", self.address));
        }
        if xml.contains("code='110'") {
            self.is_in_room = attribute(xml.as_bytes(), "type").is_none();
        }
        // A new room waits for its configuration (XEP-0045 §10.1.2).
        Ok(xml.contains("code='201'").then(|| {
            let query =
                format!("<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>");
            format!("<iq type='set' to='{}' id='open'>{query}</iq>", self.room)
        }))
    }
}

/// The text that two copies of a stanza share. `None`: the stanza has no mark, or may have reached an earlier session, too.
fn identity(xml: &str) -> Option<String> {
    let [kind, from] = ["type", "from"].map(|name| attribute(xml.as_bytes(), name).unwrap_or_default());
    let marks: Vec<&str> = xml.split(['[', ']']).skip(1).step_by(2).collect();
    let first = marks.first()?;
    if xml.starts_with("<iq") && matches!(kind, "result" | "error") {
        return Some(format!("response {first}"));
    }
    let is_stored = xml.contains("urn:xmpp:delay") && !xml.contains("urn:xmpp:mam:2");
    (!is_stored).then(|| format!("{kind} {from} {marks:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_response_and_a_push_with_a_new_id_are_duplicates() {
        let mut probe = DuplicateProbe::new("a".into(), "a@b/c".into(), "d@b".into(), "e@f".into());
        let stanzas = [
            "<iq type='set' id='1'><item name='[a-1]'/></iq>",
            "<iq type='result' id='[a-1]'/>",
            "<iq type='error' id='[a-1]'/>",
            "<iq type='set' id='2'><item name='[a-1]'/></iq>",
        ];
        assert_eq!(stanzas.map(|xml| probe.receive(xml).is_err()), [false, false, true, true]);
    }
}
