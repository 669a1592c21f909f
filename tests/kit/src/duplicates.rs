//! A client without I/O that causes stanzas of all kinds, and notices any that arrives twice.
//! It also notices a request without a response, and an error for a change that must succeed.
//!
//! Each sent stanza has a unique mark in brackets. Responses, pushes, notifications and archive
//! results repeat that mark.

use std::collections::{BTreeMap, BTreeSet};

use muster_xml::framer::attribute;

const MUC: &str = "http://jabber.org/protocol/muc";
const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const PING: &str = "<ping xmlns='urn:xmpp:ping'/>";
/// The first page does not change while the archive grows.
const FIRST_PAGE: &str = "<set xmlns='http://jabber.org/protocol/rsm'><max>2</max></set>";
/// The ids of changes that must succeed contain this word.
const CHANGE: &str = "change";
/// The number of different stanzas that a probe sends in turn.
const KINDS: usize = 11;
/// A request has lost its response when the probe gets the response to one that it has sent so
/// many stanzas later.
const OVERTAKING_MAX: usize = 300;
/// The id of the request from [`DuplicateProbe::compose_last`] ends with this text.
const LAST: &str = "-last]";

/// A request without a response.
#[derive(Default)]
struct OpenRequest {
    /// The number of stanzas before it.
    position: usize,
    /// The address of the archive that it queries.
    archive: Option<String>,
}

impl OpenRequest {
    /// Whether the response to `later` shows that this request has lost its response.
    ///
    /// Flow control defers the queries of archives in their order, and lets any number of
    /// other requests pass.
    fn is_overtaken_by(&self, later: &Self) -> bool {
        self.position + OVERTAKING_MAX <= later.position
            && (self.archive.is_none() || self.archive == later.archive)
    }
}

/// The state of one session.
pub struct DuplicateProbe {
    name: String,
    address: String,
    peer: String,
    room: String,
    is_in_room: bool,
    sent: usize,
    received: BTreeSet<String>,
    /// The requests without a response by their ids.
    open: BTreeMap<String, OpenRequest>,
    /// The receiver and the payload of the request that reverts an open change, by the
    /// id of that change.
    inverses: BTreeMap<String, (String, String)>,
}

impl DuplicateProbe {
    /// A probe for the session with the full JID `address`, which writes to the account `peer`. No
    /// other session may have its `name`.
    pub fn new(name: String, address: String, peer: String, room: String) -> Self {
        let (received, open, inverses) = Default::default();
        Self {
            name,
            address,
            peer,
            room,
            is_in_room: false,
            sent: 0,
            received,
            open,
            inverses,
        }
    }

    /// The next stanza to send.
    pub fn compose(&mut self) -> String {
        self.sent += 1;
        let stanza = if self.sent % KINDS == 10 {
            self.creation()
        } else {
            self.ordinary_stanza()
        };
        // The probe does not answer its own pings.
        let [id, to] =
            ["id", "to"].map(|name| attribute(stanza.as_bytes(), name).unwrap_or_default());
        if stanza.starts_with("<iq") && to != self.address {
            let archive = stanza.contains(FIRST_PAGE).then(|| to.to_owned());
            self.open.insert(
                id.to_owned(),
                OpenRequest {
                    position: self.sent,
                    archive,
                },
            );
        }
        stanza
    }

    /// A request for a time at which all earlier requests must have their responses.
    pub fn compose_last(&mut self) -> String {
        self.sent += OVERTAKING_MAX;
        let id = format!("[{}{LAST}", self.name);
        self.open.insert(
            id.clone(),
            OpenRequest {
                position: self.sent,
                archive: None,
            },
        );
        format!("<iq type='get' id='{id}'>{PING}</iq>")
    }

    /// Creates a contact, a node or a room, which a later request removes. A second run of either
    /// request would fail.
    fn creation(&mut self) -> String {
        let (account, _) = self.address.split_once('/').unwrap_or_default();
        let name = format!("{}-{}", self.name, self.sent);
        let turn = self.sent / KINDS % 4;
        let contact = |more| {
            format!(
                "<query xmlns='jabber:iq:roster'><item jid='{name}@example.org'{more}/></query>"
            )
        };
        let (to, creation, removal) = match turn {
            0 => (
                account.to_owned(),
                contact(""),
                contact(" subscription='remove'"),
            ),
            1 | 2 => (
                if turn == 1 {
                    account.to_owned()
                } else {
                    format!("pubsub.{}", domain_of(account))
                },
                format!("<pubsub xmlns='{PUBSUB}'><create node='{name}'/></pubsub>"),
                format!("<pubsub xmlns='{PUBSUB}#owner'><delete node='{name}'/></pubsub>"),
            ),
            _ => {
                return format!(
                    "<presence to='{name}@{}/me'><x xmlns='{MUC}'/></presence>",
                    domain_of(&self.room)
                );
            }
        };
        let id = format!("[{name}-{CHANGE}]");
        self.inverses.insert(id.clone(), (to.clone(), removal));
        format!("<iq type='set' to='{to}' id='{id}'>{creation}</iq>")
    }

    fn request(&mut self, id: String, to: &str, payload: &str) -> String {
        let request = format!("<iq type='set' to='{to}' id='{id}'>{payload}</iq>");
        self.open.insert(
            id,
            OpenRequest {
                position: self.sent,
                archive: None,
            },
        );
        request
    }

    fn ordinary_stanza(&self) -> String {
        let Self {
            name,
            address,
            peer,
            room,
            sent,
            ..
        } = self;
        let mark = format!("[{name}-{sent}]");
        let account = address.split('/').next().unwrap_or_default();
        let iq = |kind: &str, to: &str, payload: &str| {
            format!("<iq type='{kind}' to='{to}' id='{mark}'>{payload}</iq>")
        };
        let message = |kind: &str, to: &str| {
            format!("<message type='{kind}' to='{to}' id='{mark}'><body>Hist!</body></message>")
        };
        let pubsub = |action: &str| {
            iq(
                "set",
                account,
                &format!("<pubsub xmlns='{PUBSUB}'>{action}</pubsub>"),
            )
        };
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
            (_, 4) => pubsub(&format!(
                "<publish node='probe'><item id='{mark}'>{PING}</item></publish>"
            )),
            (_, 5) => iq("get", account, PING),
            (_, 6) => iq("get", address, PING),
            (_, 7) => iq("set", account, &query),
            (_, 8) => iq("set", room, &query),
            _ => {
                let item = format!(
                    "<item jid='{name}-{}@example.org' name='{mark}'/>",
                    *sent % 7
                );
                iq(
                    "set",
                    account,
                    &format!("<query xmlns='jabber:iq:roster'>{item}</query>"),
                )
            }
        }
    }

    /// Records a received stanza. Returns a stanza to send, if it needs one.
    ///
    /// # Errors
    /// The session has received this stanza before, or another response to the same request. Or a
    /// response is false or missing.
    pub fn receive(&mut self, xml: &str) -> Result<Option<String>, String> {
        if identity(xml).is_some_and(|identity| !self.received.insert(identity)) {
            return Err(format!("{} receives this twice: {xml}", self.address));
        }
        let [kind, id, from] =
            ["type", "id", "from"].map(|name| attribute(xml.as_bytes(), name).unwrap_or_default());
        if xml.starts_with("<iq") && matches!(kind, "result" | "error") {
            return self.receive_response(id, kind == "result", xml);
        }
        let (room, _) = from.split_once('/').unwrap_or_default();
        if xml.contains("code='110'") && room == self.room {
            self.is_in_room = kind.is_empty();
        }
        if !xml.contains("code='201'") {
            return Ok(None);
        }
        // A new room waits for its configuration (XEP-0045 §10.1.2).
        let owner = |child: &str| format!("<query xmlns='{MUC}#owner'>{child}</query>");
        let form = |fields| {
            owner(&format!(
                "<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
            ))
        };
        if room == self.room {
            return Ok(Some(format!(
                "<iq type='set' to='{room}' id='open'>{}</iq>",
                form("")
            )));
        }

        // An earlier session with the same address has created this room, which ends with it.
        if !room.starts_with(&format!("{}-", self.name)) {
            return Ok(None);
        }

        let id = format!("[{room}-{CHANGE}]");
        let persistent = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>";
        self.inverses
            .insert(id.clone(), (room.to_owned(), owner("<destroy/>")));
        Ok(Some(self.request(id, room, &form(persistent))))
    }

    fn receive_response(
        &mut self,
        id: &str,
        is_result: bool,
        xml: &str,
    ) -> Result<Option<String>, String> {
        let answered = self.open.remove(id).unwrap_or_default();
        let inverse = self.inverses.remove(id);

        let is_lost = |_: &String, earlier: &mut OpenRequest| {
            earlier.is_overtaken_by(&answered)
                || id.ends_with(LAST) && earlier.position < answered.position
        };
        let lost = Vec::from_iter(self.open.extract_if(.., is_lost).map(|(id, _)| id));
        if !lost.is_empty() {
            return Err(format!("{} gets no response to {lost:?}", self.address));
        }
        if id.contains(CHANGE) && (xml.contains("item-not-found") || xml.contains("conflict")) {
            return Err(format!("{} gets a false error: {xml}", self.address));
        }
        let inverse = inverse.filter(|_| is_result);
        Ok(inverse.map(|(to, payload)| self.request(id.replace(']', "-back]"), &to, &payload)))
    }
}

fn domain_of(bare: &str) -> &str {
    bare.split_once('@').map_or(bare, |(_, domain)| domain)
}

/// The text that two copies of a stanza share. `None`: the stanza has no mark, or may have reached
/// an earlier session, too.
fn identity(xml: &str) -> Option<String> {
    let [kind, from] =
        ["type", "from"].map(|name| attribute(xml.as_bytes(), name).unwrap_or_default());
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
        assert_eq!(
            stanzas.map(|xml| probe.receive(xml).is_err()),
            [false, false, true, true]
        );
    }

    #[test]
    fn only_the_same_archive_or_the_last_response_shows_the_loss_of_a_query() {
        for (id, is_lost) in [
            ("[a-335]", false),
            ("[a-337]", true),
            ("[a-338]", false),
            ("[a-last]", true),
        ] {
            let mut probe =
                DuplicateProbe::new("a".into(), "a@b/c".into(), "d@b".into(), "e@f".into());
            for _ in 0..340 {
                drop(probe.compose());
            }
            probe.compose_last();
            probe.open.retain(|open, _| open == "[a-7]" || open == id);

            assert_eq!(
                probe
                    .receive(&format!("<iq type='result' id='{id}'/>"))
                    .is_err(),
                is_lost,
                "{id}"
            );
        }
    }

    #[test]
    fn a_probe_configures_only_the_rooms_that_it_has_created() {
        let mut probe = DuplicateProbe::new("a".into(), "a@b/c".into(), "d@b".into(), "e@f".into());
        let mut is_configured = |room: &str| {
            let created = format!("<presence from='{room}/me'><status code='201'/></presence>");
            probe.receive(&created).unwrap().is_some()
        };

        assert!(is_configured("a-43@f"));
        assert!(!is_configured("earlier-43@f"));
    }

    #[test]
    fn a_false_error_and_a_missing_response_are_noticed() {
        let mut probe = DuplicateProbe::new("a".into(), "a@b/c".into(), "d@b".into(), "e@f".into());
        let creation = (0..10).map(|_| probe.compose()).last().unwrap();
        assert!(creation.contains("id='[a-10-change]'"), "{creation}");
        let removal = probe
            .receive("<iq type='result' id='[a-10-change]'/>")
            .unwrap()
            .unwrap();
        assert!(removal.contains("id='[a-10-change-back]'"), "{removal}");
        assert!(
            probe
                .receive("<iq type='error' id='[a-10-change-back]'><item-not-found/></iq>")
                .is_err()
        );
        probe.compose_last();
        assert!(probe.receive("<iq type='result' id='[a-last]'/>").is_err());
    }
}
