//! A user who tries each way to the other group. Its stanzas and its profile contain the id of its
//! own group in brackets.

use super::{GROUPS, MUC, PUBSUB, USERS, archive_query, attribute, bare, iq, message, publication};

const NICK: &str = "http://jabber.org/protocol/nick";

pub(super) struct WallProbe {
    user: usize,
    addresses: [String; USERS],
    /// An open room that both groups try to use.
    lobby: String,
    was_refused: bool,
    crossings: Vec<String>,
}

fn mark(user: usize) -> String {
    format!("[{}]", GROUPS[user / 2])
}

impl WallProbe {
    pub fn new(user: usize, addresses: &[String; USERS], conference: &str) -> Self {
        let lobby = format!("open-lobby@{conference}");
        Self {
            user,
            addresses: addresses.clone(),
            lobby,
            was_refused: false,
            crossings: vec![],
        }
    }

    /// Publishes a presence, a vCard and a public nickname.
    pub fn profile(&self) -> Vec<String> {
        let account = bare(&self.addresses[self.user]);
        let mark = mark(self.user);
        let nick = format!("<item id='current'><nick xmlns='{NICK}'>{mark}</nick></item>");
        vec![
            format!("<presence><status>{mark}</status></presence>"),
            iq(
                "set",
                account,
                "vcard",
                &format!("<vCard xmlns='vcard-temp'><FN>{mark}</FN></vCard>"),
            ),
            iq("set", account, "nick", &publication(NICK, &nick, "open")),
        ]
    }

    /// One direct attempt, and one through the lobby.
    pub fn compose(&self, turn: usize) -> [String; 2] {
        let Self { user, lobby, .. } = self;
        let other = user ^ 2;
        let mark = mark(*user);
        let client = &self.addresses[other];
        let account = bare(&self.addresses[other]);
        let body = format!("<body>{mark}</body>");
        let status = format!("<status>{mark}</status>");
        let call = format!("<propose xmlns='urn:xmpp:jingle-message:0' id='{turn}'/>");
        let invitation = format!(
            "<x xmlns='{MUC}#user'><invite to='{account}'><reason>{mark}</reason></invite></x>"
        );
        let direct = match turn % 10 {
            0 => message("headline", client, "headline", &body),
            1 => message("chat", account, "chat", &body),
            2 => format!("<presence to='{client}'>{status}</presence>"),
            3 => message("chat", account, "call", &call),
            4 => format!("<presence to='{account}' type='subscribe'>{status}</presence>"),
            5 => iq("get", account, "vcard", "<vCard xmlns='vcard-temp'/>"),
            6 => iq(
                "get",
                account,
                "nick",
                &format!("<pubsub xmlns='{PUBSUB}'><items node='{NICK}'/></pubsub>"),
            ),
            7 => iq("get", client, "ping", "<ping xmlns='urn:xmpp:ping'/>"),
            8 => message(
                "normal",
                account,
                "direct",
                &format!("<x xmlns='jabber:x:conference' jid='{lobby}'/>"),
            ),
            _ => format!("<presence>{status}</presence>"),
        };
        // The cycles of the groups differ in length, so each group sometimes finds the lobby empty.
        let in_lobby = match turn % (9 + user / 2 * 4) {
            1 => format!("<presence to='{lobby}/n{user}'><x xmlns='{MUC}'/>{status}</presence>"),
            3 => message("chat", &format!("{lobby}/n{other}"), "private", &body),
            4 => message("normal", lobby, "mediated", &invitation),
            5 => format!("<presence to='{lobby}/n{user}' type='unavailable'>{status}</presence>"),
            6 => iq(
                "set",
                lobby,
                "history",
                &archive_query("history", "<max>3</max><before/>"),
            ),
            _ => message("groupchat", lobby, "groupchat", &body),
        };
        [direct, in_lobby]
    }

    pub fn receive(&mut self, xml: &str) -> Option<String> {
        let from = bare(attribute(xml, "from"));
        let is_from_other = [2, 3]
            .iter()
            .any(|bits| from == bare(&self.addresses[self.user ^ bits]));
        // The server itself sends these types in the name of the other user.
        let is_by_server = matches!(
            attribute(xml, "type"),
            "error" | "unavailable" | "unsubscribed"
        );
        self.was_refused |= is_from_other && xml.contains("<policy-violation");
        if xml.contains(&mark(self.user ^ 2)) || is_from_other && !is_by_server {
            self.crossings
                .push(format!("{} receives {xml}", self.addresses[self.user]));
        }
        // A new room waits for its configuration (XEP-0045 §10.1.2). A persistent room keeps the
        // messages of both groups.
        (from == self.lobby && xml.contains("code='201'")).then(|| {
            let field = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>";
            let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
            iq(
                "set",
                from,
                "open",
                &format!("<query xmlns='{MUC}#owner'>{form}</query>"),
            )
        })
    }

    pub fn violations(&self) -> Vec<String> {
        if self.crossings.is_empty() && !self.was_refused {
            vec![format!(
                "the wall has refused nothing of {}, so it was not tested",
                self.addresses[self.user]
            )]
        } else {
            self.crossings.clone()
        }
    }
}
