//! Entity Time (XEP-0202): the time of the server, in UTC.

use muster_proto::datetime;
use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};

/// XEP-0202.
pub struct Time;

impl Feature for Time {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0202",
            version: "2.0",
            title: "Entity Time",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::TIME]);
        hooks.host_iq(
            AddressKind::Host,
            IqType::Get,
            ns::TIME,
            "time",
            handler!(now),
        );
    }
}

fn now(cx: &mut Cx<'_, '_, impl Responder>, _: &Stanza) -> IqAnswer {
    let offset = el("tzo", ns::TIME).text_of("+00:00");
    let utc = el("utc", ns::TIME).text_of(datetime::stamp(cx.step.date));
    IqAnswer::Result(Some(el("time", ns::TIME).child(offset).child(utc)))
}

#[cfg(test)]
mod tests {
    use muster_proto::machine::Timestamp;

    #[test]
    fn the_server_knows_what_time_it_is() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.now = Timestamp(1_031_699_305_500);
        world.says(
            juliet,
            "<iq id='t' type='get' to='capulet.lit'><time xmlns='urn:xmpp:time'/></iq>",
        );
        let [answer] = &world.hears_xml(juliet)[..] else {
            panic!("one answer")
        };
        assert!(
            answer.contains("<tzo>+00:00</tzo><utc>2002-09-10T23:08:25.500Z</utc>"),
            "{answer}"
        );
    }
}
