//! Contact Addresses for XMPP Services (XEP-0157): disco#info lists the configured addresses of a
//! domain's operators.

use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Feature, Hooks, Spec};
use muster_proto::ns;
use muster_proto::options::Domain;

/// The purposes of contact addresses (§5.1).
pub const PURPOSES: [&str; 7] = [
    "abuse", "admin", "feedback", "sales", "security", "status", "support",
];

/// XEP-0157.
pub struct ContactAddresses;

impl Feature for ContactAddresses {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0157", "1.1.1", "Contact Addresses for XMPP Services")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.disco_form(form);
    }
}

fn form(domain: &Domain) -> Option<Form> {
    let field = |(purpose, addresses): &(String, Vec<String>)| {
        Field::new(FieldKind::ListMulti, format!("{purpose}-addresses")).values(addresses)
    };
    let form = Form::new(FormKind::Result, ns::SERVER_INFO);
    (!domain.contacts.is_empty()).then(|| domain.contacts.iter().map(field).fold(form, Form::field))
}

#[cfg(test)]
mod tests {

    #[test]
    fn a_domain_lists_its_contact_addresses() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let ask = "<iq id='d' type='get' to='capulet.lit'><query xmlns='http://jabber.org/protocol/disco#info'/></iq>";
        world.says(juliet, ask);
        assert!(!world.hears_xml(juliet)[0].contains("serverinfo"));
        world.options.domains.update("capulet.lit", |domain| {
            domain.contacts = vec![("abuse".into(), vec!["mailto:abuse@capulet.lit".into()])]
        });
        world.says(juliet, ask);
        let answer = &world.hears_xml(juliet)[0];
        assert!(
            answer.contains("serverinfo")
                && answer.contains("<value>mailto:abuse@capulet.lit</value>"),
            "{answer}"
        );
    }
}
