//! Client State Indication (XEP-0352): an inactive phone is only woken for important stanzas.
//!
//! While a client is inactive, the newest presence of each sender waits, and chat states are dropped. The waiting
//! presence is sent with the next message or request, which wakes the phone anyway.

use minidom::Element;
use muster_proto::hooks::{Cx, Event, Feature, Filter, HookPoint, Hooks, Spec, State, Verdict};
use muster_proto::ns;
use muster_proto::session::Resource;
use muster_proto::stanza::{Kind, PresenceType, Stanza};
use serde::{Deserialize, Serialize};

/// The number of presences that are held back for the clients of one account.
const DELAYED_MAX: usize = 512;

/// Presence that is held back for inactive clients, by session.
#[derive(Clone, Debug, Default)]
struct DelayedPresence(Vec<(u64, Stanza)>);

/// XEP-0352.
pub struct ClientState;

/// Whether a client is inactive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inactive(bool);

impl State for Inactive {
    type Change = bool;
    const NAME: &'static str = "inactive";

    fn apply(&mut self, is_inactive: bool) {
        self.0 = is_inactive;
    }
}

impl Feature for ClientState {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0352", "1.0.0", "Client State Indication")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<Inactive>();
        hooks.inactive_clients(is_inactive);
        hooks.stream_feature(|_, _| Some(Element::bare("csi", ns::CSI)));
        hooks.with_bind(ns::CSI, "inactive", |cx, _| {
            switch(cx, false);
            None
        });
        hooks.on(HookPoint::ClientState, |cx, event| {
            let Event::ClientState(is_active) = *event else { return };
            switch(cx, is_active);
        });
        // A new connection is active until it says otherwise (§5).
        hooks.on(HookPoint::Resumed, |cx, _| switch(cx, true));
        hooks.filter(Filter::ToClient, filter);
    }
}

fn switch(cx: &mut Cx<'_, '_>, is_active: bool) {
    let Some(sid) = cx.sid else { return };
    if cx.session.resource(sid).is_some_and(is_inactive) == is_active {
        cx.change_client::<Inactive>(sid, &!is_active);
    }
    if is_active {
        flush(cx, sid);
    }
}

/// Whether the user does not look at a client.
pub(crate) fn is_inactive(client: &Resource) -> bool {
    client.features.get::<Inactive>().is_some()
}

/// Holds a presence back. It replaces an older one of the same sender. Returns `false` if the limit is reached.
fn delay(cx: &mut Cx<'_, '_>, sid: u64, presence: &Stanza) -> bool {
    let DelayedPresence(delayed) = cx.session.transient().value();
    delayed.retain(|(of, older)| *of != sid || older.from != presence.from);
    let has_room = delayed.len() < DELAYED_MAX;
    if has_room {
        delayed.push((sid, presence.clone()));
    }
    has_room
}

/// Delivers the presence that was held back for a client.
fn flush(cx: &mut Cx<'_, '_>, sid: u64) {
    let Some(DelayedPresence(delayed)) = cx.session.transient().existing() else { return };
    for (_, presence) in delayed.extract_if(.., |(of, _)| *of == sid).collect::<Vec<_>>() {
        cx.session.write(sid, presence, cx.env, cx.out);
    }
}

fn filter(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let Some(sid) = cx.sid.filter(|sid| cx.session.resource(*sid).is_some_and(is_inactive)) else {
        return Verdict::Pass;
    };
    match stanza.kind {
        Kind::Presence(PresenceType::Available | PresenceType::Unavailable) if delay(cx, sid, stanza) => {
            Verdict::Drop
        }
        Kind::Message(_) if stanza.facts.only_chat_state() => Verdict::Drop,
        Kind::Message(_) | Kind::Iq(_) | Kind::Presence(_) => {
            flush(cx, sid);
            Verdict::Pass
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::session::SmEvent;

    #[test]
    fn an_inactive_phone_is_woken_only_for_what_matters() {
        let mut world = crate::testing::new_world();
        let phone = world.enter("juliet@capulet.lit/phone");
        let desk = world.enter("juliet@capulet.lit/desk");
        let romeo = world.enter("romeo@montague.lit/orchard");
        world.hears(phone);
        world.handle_sm_event(phone, SmEvent::Active(false));
        for status in ["one", "two"] {
            world.says(desk, &format!("<presence><status>{status}</status></presence>"));
        }
        let chat =
            |content: &str| format!("<message to='juliet@capulet.lit/phone' type='chat'>{content}</message>");
        world.says(romeo, &chat("<composing xmlns='http://jabber.org/protocol/chatstates'/>"));
        assert!(world.hears(phone).is_empty());
        world.says(romeo, &chat("<body>Hist!</body>"));
        let heard = world.hears_xml(phone);
        assert!(heard.len() == 2 && heard[0].contains("two") && heard[1].contains("Hist!"), "{heard:?}");
        world.says(desk, "<presence><status>three</status></presence>");
        assert!(world.hears(phone).is_empty());
        world.handle_sm_event(phone, SmEvent::Active(true));
        assert_eq!(world.hears(phone).len(), 1);
        world.says(desk, "<presence/>");
        assert_eq!(world.hears(phone).len(), 1);
    }
}
