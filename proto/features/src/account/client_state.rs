//! Client State Indication (XEP-0352): an inactive phone is only woken for important stanzas.
//!
//! While a client is inactive, stanzas that can wait are held back in order, and chat states are
//! dropped. The next urgent stanza wakes the phone anyway, so the held stanzas precede it. They are
//! replicated state of the client. A failover can lose the newest available presence of contacts,
//! which the session then requests again.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use minidom::Element;
use muster_proto::classify::{Urgency, classify};
use muster_proto::hooks::{
    Cx, Event, Feature, FeatureChange, Filter, HookPoint, Hooks, Spec, State, Verdict,
};
use muster_proto::machine::SessionId;
use muster_proto::ns;
use muster_proto::session::{Change, Resource, attention};
use muster_proto::stanza::{Facts, Kind, PresenceType, Stanza};
use serde::{Deserialize, Serialize, Serializer};

/// The number of stanzas that are held back for one client. One more stanza causes
/// the delivery of all.
const DELAYED_MAX: usize = 256;
/// The maximum size of the stanzas that are held back for one client, in bytes.
const DELAYED_BYTES_MAX: usize = 256 * 1024;

/// The stanzas that are held back for an inactive client. Only `stanzas` is serialised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Stanza>")]
struct Delayed {
    /// Oldest first.
    stanzas: Vec<Stanza>,
    /// The [`sender_hash`] of each stanza. A search reads this list instead of all stanzas.
    senders: Vec<u16>,
    bytes: usize,
}

impl Delayed {
    /// The position of the stanza that a newer one [`replaces`]. There is at most one, because
    /// that stanza has replaced its own predecessor.
    fn replaced_by(&self, newer: &Stanza, sender: u16) -> Option<usize> {
        let mut held = self.senders.iter().zip(&self.stanzas);
        held.position(|(hash, older)| *hash == sender && replaces(newer, older))
    }

    /// Whether one more stanza can be held back.
    fn has_room(&self, stanza: &Stanza) -> bool {
        let fits =
            |count, bytes| count < DELAYED_MAX && bytes + stanza.bytes() <= DELAYED_BYTES_MAX;
        let count = self.stanzas.len();
        fits(count, self.bytes)
            || self
                .replaced_by(stanza, sender_hash(stanza))
                .is_some_and(|at| fits(count - 1, self.bytes - self.stanzas[at].bytes()))
    }

    fn push(&mut self, stanza: Stanza) {
        let sender = sender_hash(&stanza);
        if let Some(at) = self.replaced_by(&stanza, sender) {
            self.senders.remove(at);
            self.bytes -= self.stanzas.remove(at).bytes();
        }

        self.bytes += stanza.bytes();
        self.senders.push(sender);
        self.stanzas.push(stanza);
    }
}

impl From<Vec<Stanza>> for Delayed {
    fn from(stanzas: Vec<Stanza>) -> Self {
        Self {
            senders: stanzas.iter().map(sender_hash).collect(),
            bytes: stanzas.iter().map(Stanza::bytes).sum(),
            stanzas,
        }
    }
}

impl Serialize for Delayed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.stanzas.serialize(serializer)
    }
}

impl State for Delayed {
    /// One more stanza; `None` removes all.
    type Change = Option<Stanza>;
    const NAME: &'static str = "delayed";

    fn apply(&mut self, change: Option<Stanza>) {
        match change {
            Some(stanza) => self.push(stanza),
            None => *self = Self::default(),
        }
    }
}

/// The hash needs no secret key: a collision costs only one comparison of addresses.
fn sender_hash(stanza: &Stanza) -> u16 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(&stanza.from) as u16
}

/// Whether a newer presence makes an older one unnecessary. Unavailable presence of an occupant
/// stays, because it reports a new nickname or a removal (XEP-0045 §7.6, §8.2).
fn replaces(newer: &Stanza, older: &Stanza) -> bool {
    let is_replaceable = match older.kind {
        Kind::Presence(PresenceType::Available) => true,
        Kind::Presence(_) => !older.facts.contains(Facts::MUC_USER),
        Kind::Message(_) | Kind::Iq(_) => false,
    };
    is_replaceable && matches!(newer.kind, Kind::Presence(_)) && older.from == newer.from
}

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
        hooks.state::<Delayed>();
        hooks.inactive_clients(is_inactive);
        hooks.stream_feature(|_, _| Some(Element::bare("csi", ns::CSI)));
        hooks.on_inline_bind(ns::CSI, "inactive", |cx, _| {
            set_active(cx, false);
            None
        });
        hooks.on(HookPoint::ClientState, |cx, event| {
            let Event::ClientState(is_active) = *event else {
                return;
            };
            set_active(cx, is_active);
        });
        // A new connection is active until it says otherwise (§5).
        hooks.on(HookPoint::Resumed, |cx, _| set_active(cx, true));
        hooks.filter(Filter::ToClient, filter);
    }
}

fn set_active(cx: &mut Cx<'_, '_>, is_active: bool) {
    let Some(sid) = cx.sid else { return };
    if cx.session.resources.get(sid).is_some_and(is_inactive) == is_active {
        cx.change_client::<Inactive>(sid, &!is_active);
    }
    if is_active {
        flush(cx, sid);
    }
}

/// Whether a client has declared itself inactive.
pub(crate) fn is_inactive(client: &Resource) -> bool {
    client.features.get::<Inactive>().is_some()
}

fn delayed<'a>(cx: &'a Cx<'_, '_>, sid: SessionId) -> Option<&'a Delayed> {
    cx.session.resources.get(sid)?.features.get()
}

/// Whether one more stanza can be held back for a client.
fn can_delay(cx: &Cx<'_, '_>, sid: SessionId, stanza: &Stanza) -> bool {
    delayed(cx, sid)
        .unwrap_or(&Delayed::default())
        .has_room(stanza)
}

/// Delivers the stanzas that were held back for a client.
fn flush(cx: &mut Cx<'_, '_>, sid: SessionId) {
    let Some(delayed) = delayed(cx, sid).map(|it| it.stanzas.clone()) else {
        return;
    };

    // `Cx::change_client` would copy all held stanzas.
    cx.commit(Change::ClientFeature(
        sid,
        FeatureChange::new::<Delayed>(&None),
    ));
    for stanza in delayed {
        cx.session.write_held(sid, stanza, cx.step);
    }
}

fn filter(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let Some(sid) = cx
        .sid
        .filter(|sid| cx.session.resources.get(*sid).is_some_and(is_inactive))
    else {
        return Verdict::Pass;
    };
    match attention::urgency(classify(stanza), cx.session) {
        Urgency::Never => Verdict::Drop,
        Urgency::Later if can_delay(cx, sid, stanza) => {
            cx.step.out.derivable += usize::from(cx.session.can_probe_for(sid, stanza, cx.step));
            cx.commit(Change::ClientFeature(
                sid,
                FeatureChange::stanza::<Delayed>(stanza.clone()),
            ));
            Verdict::Drop
        }
        Urgency::Later | Urgency::Now => {
            flush(cx, sid);
            Verdict::Pass
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::session::SmEvent;

    use super::*;

    #[test]
    fn a_full_list_has_room_for_a_replacement_and_is_serialised_as_its_stanzas() {
        let presence = |number: usize| {
            let from = jid::Jid::new(&format!("romeo@montague.lit/{number}")).unwrap();
            Stanza::presence(PresenceType::Available).with_from(from)
        };
        let mut delayed = Delayed::default();
        for number in (0..DELAYED_MAX).chain([7]) {
            assert!(delayed.has_room(&presence(number)));
            delayed.push(presence(number));
        }
        assert!(!delayed.has_room(&presence(DELAYED_MAX)));
        assert_eq!(delayed.stanzas.len(), DELAYED_MAX);
        assert_eq!(delayed.stanzas.last(), Some(&presence(7)));

        let json = serde_json::to_string(&delayed.stanzas).unwrap();
        assert_eq!(serde_json::to_string(&delayed).unwrap(), json);
        assert_eq!(serde_json::from_str::<Delayed>(&json).unwrap(), delayed);
    }

    #[test]
    fn an_inactive_phone_is_woken_only_for_what_matters() {
        let mut world = crate::testing::new_world();
        let phone = world.enter("juliet@capulet.lit/phone");
        let desk = world.enter("juliet@capulet.lit/desk");
        let romeo = world.enter("romeo@montague.lit/orchard");
        world.hears(phone);
        world.handle_sm_event(phone, SmEvent::Active(false));
        for status in ["one", "two"] {
            world.says(
                desk,
                &format!("<presence><status>{status}</status></presence>"),
            );
        }
        let chat = |content: &str| {
            format!("<message to='juliet@capulet.lit/phone' type='chat'>{content}</message>")
        };
        world.says(
            romeo,
            &chat("<composing xmlns='http://jabber.org/protocol/chatstates'/>"),
        );
        assert!(world.hears(phone).is_empty());
        world.says(romeo, &chat("<body>Hist!</body>"));
        let heard = world.hears_xml(phone);
        assert!(
            heard.len() == 2 && heard[0].contains("two") && heard[1].contains("Hist!"),
            "{heard:?}"
        );
        world.says(desk, "<presence><status>three</status></presence>");
        assert!(world.hears(phone).is_empty());
        world.handle_sm_event(phone, SmEvent::Active(true));
        assert_eq!(world.hears(phone).len(), 1);
        world.says(desk, "<presence/>");
        assert_eq!(world.hears(phone).len(), 1);
    }

    #[test]
    #[ignore = "slow: make test-all"]
    fn held_stanzas_keep_their_meaning_and_order_beyond_the_limit() {
        let mut world = crate::testing::new_world();
        let phone = world.enter("juliet@capulet.lit/phone");
        world.says(phone, "<presence to='hall@rooms.example/Juliet'/>");
        world.hears(phone);
        world.handle_sm_event(phone, SmEvent::Active(false));
        let presence = |nick: &str, id: usize, kind: &str| {
            format!(
                "<presence from='hall@rooms.example/{nick}' to='juliet@capulet.lit/phone' id='{id}' {kind}>\
                 <x xmlns='http://jabber.org/protocol/muc#user'/></presence>"
            )
        };
        // The first presence is replaced. The second one reports that an occupant has
        // left, so it stays.
        world.arrives(&presence("Romeo", 0, ""));
        world.arrives(&presence("Romeo", 1, "type='unavailable'"));
        world.arrives(&presence("Romeo", 2, ""));
        for id in 3..=DELAYED_MAX {
            world.arrives(&presence(&id.to_string(), id, ""));
        }
        assert!(world.hears(phone).is_empty());
        let last = 2 * DELAYED_MAX + 10;
        for id in DELAYED_MAX + 1..=last {
            world.arrives(&presence(&id.to_string(), id, ""));
        }
        world.handle_sm_event(phone, SmEvent::Active(true));
        let ids: Vec<usize> = world
            .hears(phone)
            .iter()
            .map(|it| it.id.as_ref().unwrap().parse().unwrap())
            .collect();
        assert_eq!(ids, (1..=last).collect::<Vec<_>>());
    }
}
