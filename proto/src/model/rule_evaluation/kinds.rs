//! The kinds of traffic that a stanza belongs to.

use jid::Jid;

use super::Traffic;
use crate::model::classify::{Content, classify};
use crate::model::options::{HostKind, Options};
use crate::model::rules::TrafficKind;
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, MessageType, PresenceType, Stanza};

impl<'a> Traffic<'a> {
    /// The traffic of a stanza. `None`: the stanza lacks an address, or no rule exists.
    pub fn of(stanza: &'a Stanza, options: &Options) -> Option<Self> {
        use TrafficKind::{
            Call, Groupchat, Invitation, Message, Presence, Request, Room, Subscription,
        };
        if options.rules.is_empty() {
            return None;
        }
        let from = stanza.from.as_ref()?;
        let to = stanza.to.as_ref()?;
        let has = |facts| stanza.facts.intersects(facts);
        let also = |kind: TrafficKind, is_so: bool| kind.bit() * u16::from(is_so);
        let kinds = match stanza.kind {
            Kind::Message(_)
                if has(Facts::PUBSUB_EVENT)
                    && from.is_bare()
                    && classify(stanza).content == Content::Event =>
            {
                Presence.bit()
            }
            Kind::Message(kind) => {
                Message.bit()
                    | also(Groupchat, kind == MessageType::Groupchat)
                    | also(Call, has(Facts::CALL))
                    | also(Invitation, has(Facts::INVITE))
            }
            Kind::Iq(_) => {
                Request.bit()
                    | also(
                        Call,
                        stanza
                            .payload
                            .as_ref()
                            .is_some_and(|it| *it.ns == *ns::JINGLE),
                    )
                    // A hosted room decides on a subscription itself, as on a join.
                    | also(
                        Room,
                        is_mucsub(stanza, "subscribe") && host_of(to, options).is_none(),
                    )
            }
            Kind::Presence(_) if host_of(to, options) == Some(HostKind::Rooms) => Room.bit(),
            Kind::Presence(
                PresenceType::Available
                | PresenceType::Unavailable
                | PresenceType::Probe
                | PresenceType::Error,
            ) => Presence.bit() | also(Room, has(Facts::MUC | Facts::MUC_USER)),
            Kind::Presence(_) => Subscription.bit(),
        };
        Some(Self {
            from,
            to,
            kinds,
            stanza: Some(stanza),
            is_contact: None,
            is_member: false,
            room: None,
        })
    }
}

/// Whether the stanza is the request of MucSub that has this name and changes a subscription.
pub(crate) fn is_mucsub(stanza: &Stanza, name: &str) -> bool {
    let payload = stanza.payload.as_ref();
    stanza.kind == Kind::Iq(IqType::Set)
        && payload.is_some_and(|it| *it.ns == *ns::MUCSUB && *it.name == *name)
}

pub(crate) fn host_of(address: &Jid, options: &Options) -> Option<HostKind> {
    options.host(address.domain().as_str())
}
