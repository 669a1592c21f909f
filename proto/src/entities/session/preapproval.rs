//! Approves the subscription requests of contacts that the account has invited (XEP-0379).

use jid::BareJid;

use super::Session;
use super::subscription::State;
use crate::entities::machine::Step;
use crate::model::accounts::Operation;
use crate::model::invitations::{INVITATIONS, Token};
use crate::ns;
use crate::stanza::{PresenceType, Stanza};

/// The token in a subscription request, if it belongs to an invitation of this account.
pub(super) fn invitation_in(stanza: &Stanza, account: &BareJid) -> Option<Token> {
    if stanza.inner.is_empty() {
        return None;
    }

    let preauth = stanza.child("preauth", ns::PARS)?;
    let token = Token::parse(preauth.attr("token")?, account.domain().as_str())?;
    (token.owner == *account).then_some(token)
}

impl Session {
    /// A requester with a valid invitation becomes a contact. Otherwise the user is asked, as
    /// always (XEP-0379 §4.1).
    ///
    /// `subscription_in` calls this for a request with a token. The token is removed first, so the
    /// request is an ordinary one when it returns there.
    pub(super) fn redeem(
        &mut self,
        token: Token,
        mut stanza: Stanza,
        contact: BareJid,
        step: &mut Step<'_, Self>,
    ) {
        let children = stanza.children();
        stanza.set_children(
            children
                .iter()
                .filter(|child| !child.is("preauth", ns::PARS)),
        );

        step.query(
            INVITATIONS.get(&token.owner, &token.id),
            move |session, found, step| {
                match found
                    .ok()
                    .flatten()
                    // An invitation admits the contact if it is one for a contact, and is either
                    // still open or was used by this same contact.
                    .filter(|invitation| invitation.admits(&contact, step.date))
                {
                    Some(invitation) if session.roster.has_room_for(&contact, step) => {
                        // This contact has used the invitation before. If the roster has an item
                        // for it, the request is an ordinary one. So a used invitation does not
                        // renew a subscription that either side has ended.
                        if invitation.used_by.is_some() {
                            return match session.roster.personal(&contact) {
                                Some(_) => session.subscription_in(&stanza, step),
                                None => session.subscribe_mutually(contact, step),
                            };
                        }

                        // The operation marks the invitation as used by this contact, and can fail.
                        step.operate(
                            contact.clone(),
                            Operation::Redeem(token),
                            move |session, used, step| match used {
                                Ok(()) if session.exists => {
                                    session.subscribe_mutually(contact, step)
                                }
                                Err(_) if session.exists => session.subscription_in(&stanza, step),
                                _ => {}
                            },
                        );
                    }
                    _ => session.subscription_in(&stanza, step),
                }
            },
        );
    }

    /// Grants a contact the subscription that it has asked for, and asks for one in return.
    fn subscribe_mutually(&mut self, contact: BareJid, step: &mut Step<'_, Self>) {
        let before = self.subscription_state(&contact);
        let after = State {
            from: true,
            ask: !before.to,
            pending_in: false,
            approved: false,
            ..before
        };
        let item = self.roster.item_for_state(&contact, after);

        // `approve` only sends `subscribed`. `persist_contact` below changes and pushes the item,
        // and its `None` removes a waiting request of the contact.
        self.approve(&contact, step);
        self.send_presence_to(&contact, step);
        if !before.to {
            let ask = Stanza::presence(PresenceType::Subscribe).with_from(self.address.clone());
            step.route(ask.with_to(contact.clone()));
        }

        self.persist_contact(contact, item, None, step);
    }
}
