//! Software Version (XEP-0092). The response omits the operating system, which would only
//! help an attacker (§5).

use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};

/// XEP-0092.
pub struct Version;

impl Feature for Version {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0092",
            version: "1.1",
            title: "Software Version",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in [AddressKind::Host, AddressKind::Rooms] {
            hooks.announce(place, &[ns::VERSION]);
            hooks.host_iq(place, IqType::Get, ns::VERSION, "query", handler!(answer));
        }
    }
}

fn answer(_: &mut Cx<'_, '_, impl Responder>, _: &Stanza) -> IqAnswer {
    let name = el("name", ns::VERSION).text_of("Muster");
    let version = el("version", ns::VERSION).text_of(env!("CARGO_PKG_VERSION"));
    IqAnswer::Result(Some(el("query", ns::VERSION).child(name).child(version)))
}

#[cfg(test)]
mod tests {

    #[test]
    fn the_server_reports_its_name_and_version() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        world.says(
            juliet,
            "<iq id='v' type='get' to='capulet.lit'><query xmlns='jabber:iq:version'/></iq>",
        );
        let [answer] = &world.hears(juliet)[..] else {
            panic!("one answer")
        };
        let query = answer.child("query", "jabber:iq:version").expect("a query");
        let text = |name: &str| {
            query
                .get_child(name, "jabber:iq:version")
                .map(minidom::Element::text)
        };
        assert_eq!(text("name").as_deref(), Some("Muster"));
        assert_eq!(text("version").as_deref(), Some(env!("CARGO_PKG_VERSION")));
        assert_eq!(text("os"), None);
    }
}
