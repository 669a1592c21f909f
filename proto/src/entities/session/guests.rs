//! Restrictions for guests: users who have logged in without an account (XEP-0175 §3).

use jid::Jid;
use minidom::Element;

use super::Session;
use crate::entities::machine::Env;
use crate::ns;
use crate::stanza::{Condition, Facts, IqType, Kind, Stanza, StanzaError};
use crate::xml::el;

impl Session {
    /// Whether this is a guest who may not exchange stanzas with the server of that address.
    ///
    /// Hosted domains, their services and components are not foreign.
    pub fn is_isolated_from(&self, other: &Jid, env: &Env<'_>) -> bool {
        self.anonymous
            && env.options.is_foreign(other)
            && !env
                .options
                .domain(self.address.domain().as_str())
                .is_some_and(|domain| domain.anonymous_federation)
    }

    /// Checks a stanza of a guest. A request to enter a room gets a mark, because rooms cannot
    /// recognise guests by their addresses.
    ///
    /// # Errors
    /// `not-allowed`: the stanza would reach another server, or register with a room.
    pub(super) fn restrict_guest(
        &self,
        stanza: &mut Stanza,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        if !self.anonymous {
            return Ok(());
        }

        if stanza
            .to
            .iter()
            .chain(&indirect_receivers(stanza))
            .any(|to| self.is_isolated_from(to, env))
        {
            return Err(Condition::NotAllowed.text("You need an account to reach other servers."));
        }

        // Here, local means the guest's own account or a conference service of this server.
        let is_local = stanza
            .to
            .as_ref()
            .is_none_or(|to| env.options.conference(to.domain().as_str()).is_some());
        // A registration would outlast the guest.
        let registers = stanza.kind == Kind::Iq(IqType::Set)
            && stanza
                .payload
                .as_ref()
                .is_some_and(|payload| &*payload.ns == ns::REGISTER);
        if is_local && registers {
            return Err(Condition::NotAllowed.text("You need an account to register a nickname."));
        }

        if is_local && matches!(stanza.kind, Kind::Presence(_)) && stanza.facts.contains(Facts::MUC)
        {
            let mut children = stanza.children();
            for x in children.iter_mut().filter(|child| child.is("x", ns::MUC)) {
                x.append_child(el("guest", ns::GUEST));
            }
            stanza.set_children(&children);
        }

        Ok(())
    }
}

/// The addresses to which this server would write because of a stanza: invited users, new members
/// and subscribers of a room, and push services.
///
/// `restrict_guest` checks them too, so that a guest cannot reach another server through a room or
/// a push registration.
pub fn indirect_receivers(stanza: &Stanza) -> Vec<Jid> {
    if !stanza.is_request() && !stanza.facts.contains(Facts::MUC_USER) {
        return vec![];
    }

    let receiver = |element: &Element| {
        let attribute = match (element.name(), &*element.ns()) {
            ("invite" | "decline", ns::MUC_USER) => "to",
            ("item", ns::MUC_ADMIN) if element.attr("affiliation") == Some("member") => "jid",
            ("enable", ns::PUSH) | ("subscribe", ns::MUCSUB) => "jid",
            _ => return None,
        };
        Jid::new(element.attr(attribute)?).ok()
    };

    stanza
        .children()
        .iter()
        .flat_map(|child| child.children().chain([child]))
        .filter_map(receiver)
        .collect()
}
