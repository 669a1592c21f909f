//! XMPP Ping (XEP-0199): answers pings to the server, its services and accounts. Pings
//! between clients pass by.

use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Spec};
use muster_proto::ns;
use muster_proto::stanza::{Condition, IqType, Stanza};

use crate::is_trusted_sender;

/// XEP-0199.
pub struct Ping;

impl Feature for Ping {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0199",
            version: "2.0.1",
            title: "XMPP Ping",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in AddressKind::HOSTS {
            hooks.announce(place, &[ns::PING]);
            hooks.host_iq(
                place,
                IqType::Get,
                ns::PING,
                "ping",
                handler!(|_, _| IqAnswer::Result(None)),
            );
        }
        hooks.announce(AddressKind::Account, &[ns::PING]);
        hooks.iq_get(AddressKind::Account, ns::PING, "ping", answer);
    }
}

/// An answer would tell a stranger that the account exists (§5).
fn answer(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if is_trusted_sender(cx, iq) {
        IqAnswer::Result(None)
    } else {
        IqAnswer::Error(Condition::ServiceUnavailable.into())
    }
}

#[cfg(test)]
mod tests {

    #[test]
    fn the_server_its_rooms_and_the_own_account_answer() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        for to in [
            "",
            " to='capulet.lit'",
            " to='juliet@capulet.lit'",
            " to='conference.capulet.lit'",
        ] {
            world.says(
                juliet,
                &format!("<iq id='p' type='get'{to}><ping xmlns='urn:xmpp:ping'/></iq>"),
            );
            let [answer] = &world.hears_xml(juliet)[..] else {
                panic!("one answer")
            };
            assert!(answer.contains("id='p' type='result'"), "{answer}");
        }
    }

    #[test]
    fn a_stranger_does_not_learn_whether_an_account_exists() {
        let mut world = crate::testing::new_world();
        world.account("romeo@montague.lit");
        let juliet = world.enter("juliet@capulet.lit/balcony");
        for to in ["romeo@montague.lit", "nobody@montague.lit"] {
            world.says(
                juliet,
                &format!("<iq id='p' type='get' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>"),
            );
            let [answer] = &world.hears_xml(juliet)[..] else {
                panic!("one answer")
            };
            assert!(answer.contains("service-unavailable"), "{answer}");
        }
    }
}
