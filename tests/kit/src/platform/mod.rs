//! Clients without I/O that check a wall and unread counts. The simulation and `muster-chaos` run
//! them under their faults.
//!
//! A wall separates two shared groups. Each group has a room, a user who writes, and a user who
//! reads and asks for the counts. All four users keep trying to reach the other group.

mod unread;
mod wall;

use unread::UnreadProbe;
use wall::WallProbe;

/// The ids of the groups, and the names of their rooms. The groups must see each other, so that the
/// wall separates contacts.
pub const GROUPS: [&str; 2] = ["east", "west"];
/// The number of users. User `n` is in the group `n / 2`, and reads if `n` is odd.
pub const USERS: usize = 4;

const MUC: &str = "http://jabber.org/protocol/muc";
const PUBSUB: &str = "http://jabber.org/protocol/pubsub";

/// The state of one user, through all its sessions.
pub struct PlatformProbe {
    /// A deliberate defect that tests the check: the reader's markers do not reach the server.
    pub loses_markers: bool,
    /// The bare address of the other user of its group.
    colleague: String,
    room: String,
    user: usize,
    is_in_room: bool,
    turn: usize,
    wall: WallProbe,
    unread: Option<UnreadProbe>,
}

impl PlatformProbe {
    /// The probe of one user. `addresses` has the full JIDs of all users, and `conference` is
    /// the service of rooms.
    pub fn new(user: usize, addresses: &[String; USERS], conference: &str) -> Self {
        let colleague = bare(&addresses[user ^ 1]).to_owned();
        let room = format!("{}@{conference}", GROUPS[user / 2]);
        let wall = WallProbe::new(user, addresses, conference);
        let unread =
            (user % 2 == 1).then(|| UnreadProbe::new(bare(&addresses[user]), &colleague, &room));
        Self {
            loses_markers: false,
            colleague,
            room,
            user,
            is_in_room: false,
            turn: 0,
            wall,
            unread,
        }
    }

    /// The first stanzas of a new session.
    pub fn begin_session(&mut self) -> Vec<String> {
        self.is_in_room = false;
        self.unread.iter_mut().for_each(UnreadProbe::begin_session);
        self.wall.profile()
    }

    /// The next stanzas to send.
    pub fn compose(&mut self) -> Vec<String> {
        self.turn += 1;
        let colleague = &self.colleague;
        let room = &self.room;
        let user = &self.user;
        let turn = &self.turn;
        let mut stanzas = Vec::from(self.wall.compose(*turn));
        if !self.is_in_room {
            stanzas.push(format!(
                "<presence to='{room}/n{user}'><x xmlns='{MUC}'/></presence>"
            ));
        }
        match &mut self.unread {
            Some(unread) => stanzas.extend(unread.compose(*turn)),
            None if turn.is_multiple_of(2) => stanzas.push(unread::write("chat", colleague, *turn)),
            None => stanzas.push(unread::write("groupchat", room, *turn)),
        }
        stanzas.retain(|stanza| !(self.loses_markers && stanza.contains("<displayed")));
        stanzas
    }

    /// The next request for the final state. Call it at intervals after all messages have arrived,
    /// until [`Self::is_done`].
    pub fn query_final_state(&mut self) -> Option<String> {
        self.unread.as_mut()?.query_final_state()
    }

    /// Whether the probe has read the final state.
    pub fn is_done(&self) -> bool {
        self.unread.as_ref().is_none_or(UnreadProbe::is_done)
    }

    /// Records a received stanza. Returns a stanza to send, if it needs one.
    pub fn receive(&mut self, xml: &str) -> Option<String> {
        if bare(attribute(xml, "from")) == self.room
            && (xml.contains("code='110'") || xml.contains("<not-acceptable"))
        {
            self.is_in_room = attribute(xml, "type").is_empty();
        }
        for unread in self.unread.iter_mut() {
            unread.receive(xml);
        }
        self.wall.receive(xml)
    }

    /// The stanzas that have crossed the wall.
    pub fn wall_violations(&self) -> Vec<String> {
        self.wall.violations()
    }

    /// The lists of conversations that were wrong.
    pub fn unread_violations(&self) -> Vec<String> {
        self.unread
            .iter()
            .flat_map(UnreadProbe::violations)
            .collect()
    }
}

fn bare(address: &str) -> &str {
    address.split('/').next().unwrap_or_default()
}

/// An attribute of the first element. A missing one is empty.
fn attribute<'a>(xml: &'a str, name: &str) -> &'a str {
    muster_xml::framer::attribute(xml.as_bytes(), name).unwrap_or_default()
}

fn message(kind: &str, to: &str, id: &str, payload: &str) -> String {
    format!("<message type='{kind}' to='{to}' id='{id}'>{payload}</message>")
}

fn iq(kind: &str, to: &str, id: &str, payload: &str) -> String {
    format!("<iq type='{kind}' to='{to}' id='{id}'>{payload}</iq>")
}

/// The payload of an archive query (XEP-0313 §4.3) with these paging elements.
fn archive_query(id: &str, paging: &str) -> String {
    let set = format!("<set xmlns='http://jabber.org/protocol/rsm'>{paging}</set>");
    format!("<query xmlns='urn:xmpp:mam:2' queryid='{id}'>{set}</query>")
}

/// The payload of a publication (XEP-0060 §7.1.5) to a node with this access model.
fn publication(node: &str, item: &str, access: &str) -> String {
    let fields = format!(
        "<field var='FORM_TYPE' type='hidden'><value>{PUBSUB}#publish-options</value></field>\
         <field var='pubsub#access_model'><value>{access}</value></field>\
         <field var='pubsub#max_items'><value>max</value></field>"
    );
    let options = format!(
        "<publish-options><x xmlns='jabber:x:data' type='submit'>{fields}</x></publish-options>"
    );
    format!("<pubsub xmlns='{PUBSUB}'><publish node='{node}'>{item}</publish>{options}</pubsub>")
}
