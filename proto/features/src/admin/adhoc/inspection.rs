//! Details of accounts and rooms for administrators who use the HTTP API or the dashboard.
//!
//! The request is an IQ from the server's own address, and its result has the details as JSON. Both
//! cross the links between nodes of different versions. So a member keeps its name, and a new member
//! needs a default.

use jid::BareJid;
use muster_proto::hooks::{AddressKind, Cx, Hooks, IqAnswer, RoomCx, RoomFilter, Verdict};
use muster_proto::machine::{Clocks, Incarnation};
use muster_proto::ns;
use muster_proto::room;
use muster_proto::room::inspection::RoomDetails;
use muster_proto::session::published_presence::Publication;
use muster_proto::session::{PRESENCE_ONLY, Resource};
use muster_proto::stanza::{Condition, IqType, Kind, Stanza};
use muster_proto::xml::{Build, el};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::account::last_activity::LastLogout;

/// A request for the details of an entity.
pub trait Inspection {
    /// The name of the payload, in the request and in its result.
    const NAME: &'static str;
    /// The details that the entity sends.
    type Response: DeserializeOwned;

    /// The IQ that asks this entity.
    fn request(to: &BareJid) -> Stanza {
        Stanza::iq(IqType::Get, "", Some(&el(Self::NAME, ns::INSPECTION))).with_to(to.clone())
    }

    /// Reads the details from the entity's answer. `None`: the answer is an error, or has no
    /// payload.
    ///
    /// # Errors
    /// The payload does not fit the type of the response.
    fn response(answer: &Stanza) -> serde_json::Result<Option<Self::Response>> {
        answer
            .child(Self::NAME, ns::INSPECTION)
            // An error repeats the empty payload of the request.
            .filter(|_| answer.kind == Kind::Iq(IqType::Result))
            .map(|payload| serde_json::from_str(&payload.text()))
            .transpose()
    }
}

/// Asks an account for its [`AccountDetails`].
pub struct InspectAccount;

impl Inspection for InspectAccount {
    const NAME: &'static str = "account";
    type Response = AccountDetails;
}

/// As [`InspectAccount`], but an offline account is not loaded. So only the members about the
/// presence are valid.
pub struct InspectPresence;

impl Inspection for InspectPresence {
    const NAME: &'static str = InspectAccount::NAME;
    type Response = AccountDetails;

    fn request(to: &BareJid) -> Stanza {
        let payload = el(Self::NAME, ns::INSPECTION).child(el(PRESENCE_ONLY, ns::INSPECTION));
        Stanza::iq(IqType::Get, "", Some(&payload)).with_to(to.clone())
    }
}

/// Asks a room for its [`RoomDetails`].
pub struct InspectRoom;

impl Inspection for InspectRoom {
    const NAME: &'static str = "room";
    type Response = RoomDetails;
}

/// The state of an account's session.
#[derive(Debug, Serialize, Deserialize)]
pub struct AccountDetails {
    /// The number of roster items.
    pub contacts: u64,
    /// The number of messages in the offline queue.
    pub waiting: u64,
    /// The last logout, or the present time while a client is bound, in seconds since 1970.
    pub last_active: Option<u64>,
    /// The bound clients.
    pub clients: Vec<ClientDetails>,
    /// The presence that a program has published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published: Option<PublicationDetails>,
}

/// A published presence.
#[derive(Debug, Serialize, Deserialize)]
pub struct PublicationDetails {
    /// Its `<show/>`.
    pub show: Option<String>,
    /// Its `<status/>`.
    pub status: Option<String>,
    /// Its priority.
    pub priority: i8,
    /// Its end, in seconds since 1970.
    pub expires: u64,
}

/// A bound client of an account.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientDetails {
    /// The resource of the client's address.
    pub resource: String,
    /// The node that holds the connection.
    pub node: Incarnation,
    /// The attribute `node` of the client's capabilities (XEP-0115).
    pub software: Option<String>,
    /// Whether the client has sent available presence.
    pub available: bool,
    /// The `<show/>` of its presence.
    pub show: Option<String>,
    /// The `<status/>` of its presence.
    pub status: Option<String>,
    /// The priority of its presence.
    pub priority: i8,
    /// The number of stanzas that the client has not acknowledged (XEP-0198).
    pub unacknowledged: u64,
    /// The end of the resume timeout, in seconds since 1970. `None` while the client is connected.
    pub resumable_until: Option<u64>,
}

pub(super) fn register(hooks: &mut Hooks) {
    hooks.iq_get(
        AddressKind::Account,
        ns::INSPECTION,
        InspectAccount::NAME,
        account,
    );
    hooks.room_iq(IqType::Get, ns::INSPECTION, InspectRoom::NAME, room);
    hooks.room_filter(RoomFilter::Incoming, |cx, stanza| {
        cx.room.audit_role(stanza, cx.step);
        Verdict::Pass
    });
}

/// The answer to requests without permission: the same as to unknown requests.
fn unknown() -> IqAnswer {
    IqAnswer::Error(Condition::ServiceUnavailable.into())
}

fn account(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if !iq
        .from
        .as_ref()
        .is_some_and(|from| cx.step.options.is_host_address(from))
    {
        return unknown();
    }
    let session = &cx.session;
    let seen = if session.resources.is_empty() {
        session
            .features
            .get::<LastLogout>()
            .map(LastLogout::seconds)
    } else {
        Some(cx.step.date.0 / 1_000)
    };
    let details = AccountDetails {
        contacts: session.roster.len() as u64,
        waiting: session.offline.count(),
        last_active: seen,
        clients: session
            .resources
            .iter()
            .map(|it| client(it, cx.step.clocks()))
            .collect(),
        published: session
            .publication()
            .map(|it| publication(it, cx.step.clocks())),
    };
    IqAnswer::Result(Some(room::payload(InspectAccount::NAME, &json!(details))))
}

fn publication(
    Publication { presence, until }: &Publication,
    clocks: Clocks,
) -> PublicationDetails {
    let priority = presence.child_text("priority");
    PublicationDetails {
        show: presence.child_text("show"),
        status: presence.child_text("status"),
        priority: priority.and_then(|it| it.parse().ok()).unwrap_or_default(),
        expires: clocks.date_of(*until).0 / 1_000,
    }
}

fn client(resource: &Resource, clocks: Clocks) -> ClientDetails {
    let presence = resource.presence.as_ref();
    let caps = presence.and_then(|presence| presence.child("c", ns::CAPS));
    let managed = resource.managed.as_ref();
    ClientDetails {
        resource: resource.jid.resource().as_str().to_owned(),
        node: resource.socket.node,
        software: caps.and_then(|caps| caps.attr("node").map(ToOwned::to_owned)),
        available: resource.is_available(),
        show: presence.and_then(|presence| presence.child_text("show")),
        status: presence.and_then(|presence| presence.child_text("status")),
        priority: resource.priority,
        unacknowledged: managed.map_or(0, |managed| managed.queue.len() as u64),
        resumable_until: managed
            .and_then(|managed| managed.detached)
            .map(|it| clocks.date_of(it.until).0 / 1_000),
    }
}

fn room(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if iq
        .from
        .as_ref()
        .is_some_and(|from| cx.step.options.is_host_address(from))
    {
        let details = json!(cx.room.inspect());
        IqAnswer::Result(Some(room::payload(InspectRoom::NAME, &details)))
    } else {
        unknown()
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::room::payload;
    use muster_proto::stanza::{IqType, Stanza};
    use serde_json::{Value, json};

    use super::{InspectAccount, InspectRoom, Inspection, el, ns};

    fn read<I: Inspection>(name: &'static str, sent: &Value) -> I::Response {
        let answer = Stanza::iq(IqType::Result, "", Some(&payload(name, sent)));
        I::response(&answer).unwrap().unwrap()
    }

    #[test]
    fn a_refusal_has_no_details() {
        let refusal = Stanza::iq(IqType::Error, "", Some(&el("room", ns::INSPECTION)));

        assert!(InspectRoom::response(&refusal).unwrap().is_none());
    }

    #[test]
    fn an_account_has_the_members_of_version_0_1_0() {
        let client = json!({
            "resource": "balcony", "node": 7, "software": null, "available": true, "show": "away",
            "status": null, "priority": -1, "unacknowledged": 3, "resumable_until": 1_600,
        });
        let sent =
            json!({ "contacts": 2, "waiting": 1, "last_active": 1_000, "clients": [client] });

        assert_eq!(json!(read::<InspectAccount>("account", &sent)), sent);
    }

    #[test]
    fn a_room_writes_the_members_of_its_type_and_version_0_1_0_omits_the_reach() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.says(
            juliet,
            "<presence to='hall@conference.capulet.lit/Juliet'><x xmlns='http://jabber.org/protocol/muc'/></presence>",
        );
        let mut sent = json!(world.room("hall@conference.capulet.lit").unwrap().inspect());

        let details = read::<InspectRoom>("room", &sent);
        assert_eq!(details.occupants.len(), 1);
        assert_eq!(json!(details), sent);

        sent.as_object_mut().unwrap().remove("reach").unwrap();
        assert_eq!(read::<InspectRoom>("room", &sent).reach, "anyone");
    }

    #[test]
    fn only_the_server_may_look_at_accounts_and_rooms() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.enter("admin@capulet.lit/desk");
        for (to, name) in [
            ("juliet@capulet.lit", "account"),
            ("hall@conference.capulet.lit", "room"),
        ] {
            let ask = format!(
                "<iq id='i' type='get' to='{to}'><{name} xmlns='urn:muster:inspection:0'/></iq>"
            );
            world.says(juliet, &ask);
            let [answer] = &world.hears_xml(juliet)[..] else {
                panic!("one answer")
            };
            assert!(answer.contains("type='error'"), "{answer}");
        }
    }
}
