//! Delayed Delivery (XEP-0203): a client may say when it wrote a message, but not in the
//! name of the server.

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::hooks::{AddressKind, Feature, Filter, Hooks, Spec, Verdict};
use muster_proto::machine::Env;
use muster_proto::ns;
use muster_proto::stanza::{Facts, Stanza};

/// XEP-0203. Sessions and rooms write the server's own stamps.
pub struct Delay;

impl Feature for Delay {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0203", "2.0", "Delayed Delivery")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::DELAY]);
        hooks.filter(Filter::FromClient, |cx, stanza| {
            remove_forged(cx.step, stanza)
        });
        hooks.filter_external(|env, _, stanza| remove_forged(env, stanza));
    }
}

fn remove_forged(env: &Env<'_>, stanza: &mut Stanza) -> Verdict {
    if stanza.facts.contains(Facts::DELAY) {
        let sender = stanza.from.as_ref().map(Jid::to_bare);
        let is_forged = |child: &Element| {
            child.is("delay", ns::DELAY) && is_foreign(env, child, sender.as_ref())
        };
        let children = stanza.children();
        if children.iter().any(is_forged) {
            stanza.set_children(children.iter().filter(|child| !is_forged(child)));
        }
    }
    Verdict::Pass
}

/// Whether a stamp names a local address other than the sender: the server, a room
/// or another account.
fn is_foreign(env: &Env<'_>, delay: &Element, sender: Option<&BareJid>) -> bool {
    let Some(from) = delay.attr("from") else {
        return false;
    };
    let Ok(from) = Jid::new(from) else {
        return true;
    };
    let is_ours = env.options.host(from.domain().as_str()).is_some();
    is_ours && sender != Some(&from.into_bare())
}

#[cfg(test)]
mod tests {

    #[test]
    fn delay_stamps_in_the_name_of_other_local_addresses_are_removed() {
        let mut world = crate::testing::new_world();
        let romeo = world.enter("romeo@montague.lit/orchard");
        let juliet = world.enter("juliet@capulet.lit/balcony");
        for (from, passes) in [
            ("romeo@montague.lit/orchard", true),
            ("romeo@montague.lit", true),
            ("elsewhere.lit", true),
            ("montague.lit", false),
            ("Capulet.lit", false),
            ("juliet@capulet.lit", false),
            ("conference.capulet.lit", false),
            ("orchard@conference.montague.lit/juliet", false),
            ("@", false),
        ] {
            let delay = format!(
                "<delay xmlns='urn:xmpp:delay' from='{from}' stamp='2001-01-01T00:00:00Z'/>"
            );
            world.says(
                romeo,
                &format!("<message to='juliet@capulet.lit' type='chat'><body>Hist!</body>{delay}</message>"),
            );
            let heard = world.hears_xml(juliet).concat();
            assert!(heard.contains("Hist!"));
            assert_eq!(heard.contains("2001-01-01"), passes, "{from}: {heard}");
        }
    }
}
