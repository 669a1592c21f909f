//! Details of accounts and rooms for administrators who use the HTTP API or the dashboard.

use muster_proto::hooks::{AddressKind, Cx, Hooks, IqAnswer, RoomCx, RoomFilter, Verdict};
use muster_proto::machine::Clocks;
use muster_proto::ns;
use muster_proto::room;
use muster_proto::session::Resource;
use muster_proto::stanza::{Condition, IqType, Stanza};
use serde_json::{Value, json};

use crate::account::last_activity::LastLogout;

pub(super) fn register(hooks: &mut Hooks) {
    hooks.iq_get(AddressKind::Account, ns::INSPECTION, "account", account);
    hooks.room_iq(IqType::Get, ns::INSPECTION, "room", room);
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
    let account = json!({
        "contacts": session.roster.len(),
        "waiting": session.offline.count,
        "last_active": seen,
        "clients": session.resources.iter().map(|it| client(it, cx.step.clocks())).collect::<Vec<_>>(),
    });
    IqAnswer::Result(Some(room::payload("account", &account)))
}

/// A connected client. `node` is the incarnation of the node that holds its connection.
fn client(resource: &Resource, clocks: Clocks) -> Value {
    let presence = resource.presence.as_ref();
    let caps = presence.and_then(|presence| presence.child("c", ns::CAPS));
    let managed = resource.managed.as_ref();
    json!({
        "resource": resource.jid.resource().as_str(),
        "node": resource.socket.node,
        "software": caps.and_then(|caps| caps.attr("node").map(ToOwned::to_owned)),
        "available": resource.is_available(),
        "show": presence.and_then(|presence| presence.child_text("show")),
        "status": presence.and_then(|presence| presence.child_text("status")),
        "priority": resource.priority,
        "unacknowledged": managed.map_or(0, |managed| managed.queue.len()),
        "resumable_until": managed.and_then(|managed| managed.detached).map(|it| clocks.date_of(it.until).0 / 1_000),
    })
}

fn room(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if iq
        .from
        .as_ref()
        .is_some_and(|from| cx.step.options.is_host_address(from))
    {
        IqAnswer::Result(Some(room::payload("room", &cx.room.inspect())))
    } else {
        unknown()
    }
}

#[cfg(test)]
mod tests {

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
