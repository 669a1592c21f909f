//! The stanzas of a device: scripts for the first use of an account and for a login,
//! messages, and answers.

use std::cell::RefCell;

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use openssl::sha::sha1;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::population::{Population, ROOMS, application, is_phone};
use crate::client::{ClientId, attribute};

const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const MUC: &str = "http://jabber.org/protocol/muc";
const INFO: &str = "http://jabber.org/protocol/disco#info";
const OMEMO: &str = "eu.siacs.conversations.axolotl";
const BOOKMARKS: &str = "urn:xmpp:bookmarks:1";
const MARKERS: &str = "urn:xmpp:chat-markers:0";
const STORE: &str = "<store xmlns='urn:xmpp:hints'/>";
/// Tells the server that the device is inactive (XEP-0352).
pub const INACTIVE: &str = "<inactive xmlns='urn:xmpp:csi:0'/>";
const AVATAR_BYTES: usize = 6_000;
/// The features of both programs, in the order in which XEP-0115 §5.1 hashes them.
const FEATURES: [&str; 8] = [
    "eu.siacs.conversations.axolotl.devicelist+notify",
    INFO,
    MUC,
    "http://jabber.org/protocol/nick+notify",
    "urn:xmpp:avatar:metadata+notify",
    "urn:xmpp:bookmarks:1+notify",
    MARKERS,
    "urn:xmpp:receipts",
];

/// One of the stanzas that belong to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Part {
    /// The chat state before the message (XEP-0085).
    Typing,
    /// The message itself.
    Body,
    /// The delivery receipt (XEP-0184).
    Receipt,
    /// The marker that the message was displayed (XEP-0333).
    Marker,
}

impl Part {
    /// All parts, in the order in which they are sent.
    pub const ALL: [Self; 4] = [Self::Typing, Self::Body, Self::Receipt, Self::Marker];

    /// The id of this stanza of a message.
    pub fn id(self, number: usize) -> String {
        format!("use-{}-{number}", self as usize)
    }

    /// The part and the number of its message, from the first such id in a stanza. A carbon copy
    /// has it in an inner element.
    pub fn find(stanza: &str) -> Option<(Self, usize)> {
        stanza.split("use-").skip(1).find_map(|id| {
            let (part, number) = id.split(['\'', '"']).next()?.split_once('-')?;
            Some((
                *Self::ALL.get(part.parse::<usize>().ok()?)?,
                number.parse().ok()?,
            ))
        })
    }
}

/// An element that a device sends.
pub enum Action {
    /// A stanza without an answer.
    Stanza(String),
    /// An element that stream management does not count.
    Nonza(&'static str),
    /// An IQ.
    Request {
        /// `get` or `set`.
        kind: &'static str,
        /// The address. Empty: the device's own account.
        to: String,
        /// The child element.
        payload: String,
        /// The check of the answer.
        expected: Option<Expected>,
    },
    /// The presence that joins a room. The answer is the occupant's own presence.
    Join {
        /// The bare address of the room.
        room: String,
        /// The stanza.
        presence: String,
    },
}

/// A text that an answer must contain, and the number of its occurrences.
pub type Expected = (&'static str, usize);

/// The steps of a device. A device sends all actions of a step together, and then waits
/// for their answers.
pub type Script = Vec<Vec<Action>>;

fn request(kind: &'static str, to: &str, payload: String) -> Action {
    Action::Request {
        kind,
        to: to.into(),
        payload,
        expected: None,
    }
}

fn query(to: &str, namespace: &str) -> Action {
    request("get", to, format!("<query xmlns='{namespace}'/>"))
}

fn ping(population: &Population) -> Action {
    request(
        "get",
        &population.accounts.domain,
        "<ping xmlns='urn:xmpp:ping'/>".into(),
    )
}

fn pubsub(inner: &str) -> String {
    format!("<pubsub xmlns='{PUBSUB}'>{inner}</pubsub>")
}

fn form(kind: &str, fields: &[(&str, &str)]) -> String {
    let field = |(name, value): &(&str, &str)| {
        format!("<field var='{name}'><value>{value}</value></field>")
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    format!(
        "<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE' type='hidden'><value>{kind}</value></field>{}</x>",
        fields.concat()
    )
}

fn publish(node: &str, item: &str, content: &str, options: &str) -> Action {
    request(
        "set",
        "",
        pubsub(&format!(
            "<publish node='{node}'><item id='{item}'>{content}</item></publish>{options}"
        )),
    )
}

/// Random bytes that are the same in each run.
fn random_bytes(count: usize) -> Vec<u8> {
    thread_local!(static RNG: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(1)));
    RNG.with_borrow_mut(|rng| (0..count).map(|_| rng.random()).collect())
}

/// Random bytes in base64, which compress as badly as keys do.
fn noise(bytes: usize) -> String {
    STANDARD.encode(random_bytes(bytes))
}

/// The capabilities of a device (XEP-0115).
fn capabilities(device: ClientId) -> String {
    let text = format!("client/pc//{}<{}<", application(device), FEATURES.join("<"));
    let version = STANDARD.encode(sha1(text.as_bytes()));
    format!(
        "<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='https://bench.example' ver='{version}'/>"
    )
}

fn join(population: &Population, device: ClientId, room: usize, capabilities: &str) -> Action {
    let room = population.room(room);
    let nick = population.account(device).name;
    let presence = format!(
        "<presence to='{room}/{nick}'><x xmlns='{MUC}'><history maxstanzas='0'/></x>{capabilities}</presence>"
    );
    Action::Join { room, presence }
}

/// Makes a room persistent.
fn configure(population: &Population, room: usize) -> Action {
    let settings = [
        ("muc#roomconfig_persistentroom", "1"),
        ("muc#roomconfig_whois", "anyone"),
    ];
    let settings = format!(
        "<query xmlns='{MUC}#owner'>{}</query>",
        form(&format!("{MUC}#roomconfig"), &settings)
    );
    request("set", &population.room(room), settings)
}

/// Reads the newest 20 messages of an archive.
fn catch_up(archive: &str) -> Action {
    let page = "<set xmlns='http://jabber.org/protocol/rsm'><max>20</max><before/></set>";
    request(
        "set",
        archive,
        format!("<query xmlns='urn:xmpp:mam:2'>{page}</query>"),
    )
}

/// Publishes OMEMO keys, an avatar, a nickname and bookmarks, and creates the user's own rooms. An
/// offline contact has no rooms.
pub fn first_use(population: &Population, device: ClientId) -> Script {
    let user = device / 2;
    let name = population.account(device).name;
    let public = form(
        &format!("{PUBSUB}#publish-options"),
        &[("pubsub#access_model", "open")],
    );
    let public = format!("<publish-options>{public}</publish-options>");
    let mut actions = Vec::new();
    for number in 1..=2 {
        let key = |id| format!("<preKeyPublic preKeyId='{id}'>{}</preKeyPublic>", noise(42));
        let keys: Vec<_> = (0..100).map(key).collect();
        let bundle = format!(
            "<bundle xmlns='{OMEMO}'><prekeys>{}</prekeys></bundle>",
            keys.concat()
        );
        actions.push(publish(
            &format!("{OMEMO}.bundles:{number}"),
            "current",
            &bundle,
            &public,
        ));
    }
    let devices = format!("<list xmlns='{OMEMO}'><device id='1'/><device id='2'/></list>");
    actions.push(publish(
        &format!("{OMEMO}.devicelist"),
        "current",
        &devices,
        &public,
    ));

    let picture = random_bytes(AVATAR_BYTES);
    let hash = HEXLOWER.encode(&sha1(&picture));
    let info = format!("<info id='{hash}' bytes='{AVATAR_BYTES}' type='image/png'/>");
    for (element, node, item, content) in [
        (
            "data",
            "urn:xmpp:avatar:data",
            hash.as_str(),
            &STANDARD.encode(&picture),
        ),
        ("metadata", "urn:xmpp:avatar:metadata", &hash, &info),
        ("nick", "http://jabber.org/protocol/nick", "current", &name),
    ] {
        actions.push(publish(
            node,
            item,
            &format!("<{element} xmlns='{node}'>{content}</{element}>"),
            "",
        ));
    }

    // ejabberd 23.01 does not accept these settings as options of a publication.
    let private = [
        ("pubsub#access_model", "whitelist"),
        ("pubsub#max_items", "max"),
        ("pubsub#send_last_published_item", "never"),
    ];
    let private = form(&format!("{PUBSUB}#node_config"), &private);
    actions.push(request(
        "set",
        "",
        pubsub(&format!(
            "<create node='{BOOKMARKS}'/><configure>{private}</configure>"
        )),
    ));
    let bookmark =
        format!("<conference xmlns='{BOOKMARKS}' autojoin='true'><nick>{name}</nick></conference>");
    for room in population.rooms_of(user) {
        actions.push(publish(BOOKMARKS, &population.room(room), &bookmark, ""));
    }
    actions
        .into_iter()
        .map(|action| vec![action])
        .chain(create_rooms(population, device))
        .collect()
}

/// One of the three rounds in which users become contacts: a request, its approval with a request
/// in return, and the second approval. Only one of two users acts in a round, because ejabberd can
/// lose one of two concurrent changes of a roster item.
pub fn subscriptions(population: &Population, device: ClientId, round: usize) -> Script {
    let kinds: &[&str] = [
        &["subscribe"][..],
        &["subscribed", "subscribe"],
        &["subscribed"],
    ][round];
    let mut actions = Vec::new();
    for contact in population
        .contacts(device / 2)
        .into_iter()
        .skip(round % 2)
        .step_by(2)
    {
        let to = population.address(contact);
        actions.extend(
            kinds
                .iter()
                .map(|kind| Action::Stanza(format!("<presence type='{kind}' to='{to}'/>"))),
        );
    }
    actions.push(ping(population));
    vec![actions]
}

/// The requests of a client after it has bound its resource.
pub fn login(population: &Population, device: ClientId) -> Script {
    let user = device / 2;
    let domain = &population.accounts.domain;
    let rooms = population.rooms_of(user);
    let capabilities = capabilities(device);
    let checked = |payload, expected| Action::Request {
        kind: "get",
        to: String::new(),
        payload,
        expected,
    };
    let session = vec![
        checked(
            "<query xmlns='jabber:iq:roster' ver=''/>".into(),
            Some(("both", population.contacts(user).len())),
        ),
        checked(
            pubsub(&format!("<items node='{BOOKMARKS}'/>")),
            Some(("<conference", ROOMS)),
        ),
        query(domain, INFO),
        query(&population.address(user), INFO),
        query(domain, "http://jabber.org/protocol/disco#items"),
        request("get", "", "<blocklist xmlns='urn:xmpp:blocking'/>".into()),
        request("set", "", "<enable xmlns='urn:xmpp:carbons:2'/>".into()),
    ];
    let mut online = vec![
        Action::Stanza(format!("<presence>{capabilities}</presence>")),
        catch_up(""),
        checked(
            pubsub(&format!("<items node='{OMEMO}.bundles:1'/>")),
            Some(("<bundle", 1)),
        ),
    ];
    online.extend(
        rooms
            .iter()
            .map(|room| query(&population.room(*room), INFO)),
    );
    vec![
        session,
        online,
        rooms
            .iter()
            .map(|room| join(population, device, *room, &capabilities))
            .collect(),
        rooms
            .iter()
            .map(|room| catch_up(&population.room(*room)))
            .collect(),
        is_phone(device)
            .then_some(Action::Nonza(INACTIVE))
            .into_iter()
            .collect(),
    ]
}

/// A login that only prepares a device for messages. It announces no capabilities, so the server
/// sends no keys and avatars.
pub fn short_login(population: &Population, device: ClientId) -> Script {
    let carbons = request("set", "", "<enable xmlns='urn:xmpp:carbons:2'/>".into());
    vec![
        vec![
            query("", "jabber:iq:roster"),
            carbons,
            Action::Stanza("<presence/>".into()),
        ],
        population
            .rooms_of(device / 2)
            .into_iter()
            .map(|room| join(population, device, room, ""))
            .collect(),
        is_phone(device)
            .then_some(Action::Nonza(INACTIVE))
            .into_iter()
            .collect(),
    ]
}

/// Creates the user's own rooms.
pub fn create_rooms(population: &Population, device: ClientId) -> Script {
    let own = population
        .rooms_of(device / 2)
        .into_iter()
        .filter(|room| population.rooms[*room][0] == device / 2);
    own.flat_map(|room| {
        [
            vec![join(population, device, room, "")],
            vec![configure(population, room)],
        ]
    })
    .collect()
}

/// Registers at a push service (XEP-0357), and joins the user's rooms.
pub fn register_for_push(population: &Population, device: ClientId, service: &str) -> Script {
    let name = population.account(device).name;
    let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='{service}' node='{name}'/>");
    vec![
        vec![
            Action::Stanza("<presence/>".into()),
            request("set", "", enable),
        ],
        population
            .rooms_of(device / 2)
            .into_iter()
            .map(|room| join(population, device, room, ""))
            .collect(),
    ]
}

/// Joins a room as a guest, and sends a message to it.
pub fn visit(room: &str) -> Script {
    let presence = format!("<presence to='{room}/guest'><x xmlns='{MUC}'/></presence>");
    vec![
        vec![Action::Join {
            room: room.into(),
            presence,
        }],
        vec![Action::Stanza(groupchat(room, 0)), query(room, INFO)],
    ]
}

/// Makes a phone active for a moment, so that it gets the stanzas that the server has
/// held back (XEP-0352).
pub fn wake(population: &Population, _: ClientId) -> Script {
    vec![
        vec![
            Action::Nonza("<active xmlns='urn:xmpp:csi:0'/>"),
            ping(population),
        ],
        vec![Action::Nonza(INACTIVE)],
    ]
}

/// The answer to a request of the server: the features of the device, or an empty result.
pub fn answer(device: ClientId, request: &str) -> String {
    let payload = request.find("<query").filter(|_| request.contains(INFO)).map_or_else(String::new, |at| {
        let node = attribute(&request.as_bytes()[at..], "node").unwrap_or_default();
        let features = FEATURES.map(|feature| format!("<feature var='{feature}'/>")).concat();
        let name = application(device);
        format!("<query xmlns='{INFO}' node='{node}'><identity category='client' type='pc' name='{name}'/>{features}</query>")
    });
    let id = attribute(request.as_bytes(), "id").unwrap_or_default();
    let to = attribute(request.as_bytes(), "from")
        .map_or_else(String::new, |from| format!(" to='{from}'"));
    format!("<iq type='result' id='{id}'{to}>{payload}</iq>")
}

fn message(kind: &str, to: &str, number: usize, more: &str) -> String {
    let id = Part::Body.id(number);
    format!(
        "<message type='{kind}' to='{to}' id='{id}'><body>Number {number}: shall we meet at the station at eight?</body>\
         <origin-id xmlns='urn:xmpp:sid:0' id='{id}'/><markable xmlns='{MARKERS}'/>{more}</message>"
    )
}

/// A new status for all contacts, with the capabilities of the device if one is given.
pub fn status(device: Option<ClientId>, number: usize) -> String {
    format!(
        "<presence><status>{number}</status>{}</presence>",
        device.map(capabilities).unwrap_or_default()
    )
}

/// The chat state before a chat message.
pub fn typing(to: &str, number: usize) -> String {
    let id = Part::Typing.id(number);
    format!(
        "<message type='chat' to='{to}' id='{id}'><composing xmlns='http://jabber.org/protocol/chatstates'/></message>"
    )
}

/// A chat message that is encrypted for three devices.
pub fn chat(to: &str, number: usize) -> String {
    let keys = [0, 1, 2]
        .map(|device| format!("<key rid='{device}'>{}</key>", noise(98)))
        .concat();
    let more = format!(
        "<request xmlns='urn:xmpp:receipts'/><encrypted xmlns='{OMEMO}'><header sid='1'>{keys}<iv>{}</iv></header>\
         <payload>{}</payload></encrypted>{STORE}",
        noise(12),
        noise(60)
    );
    message("chat", to, number, &more)
}

/// A message to a room.
pub fn groupchat(room: &str, number: usize) -> String {
    message("groupchat", room, number, "")
}

/// The receipt and the marker for a chat message.
pub fn confirmations(to: &str, number: usize) -> [String; 2] {
    [(Part::Receipt, "received", "urn:xmpp:receipts"), (Part::Marker, "displayed", MARKERS)].map(
        |(part, element, namespace)| {
            let id = part.id(number);
            let body = Part::Body.id(number);
            format!("<message type='chat' to='{to}' id='{id}'><{element} xmlns='{namespace}' id='{body}'/>{STORE}</message>")
        },
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_features_are_in_the_order_of_their_hash() {
        assert!(super::FEATURES.is_sorted());
    }
}
