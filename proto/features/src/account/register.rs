//! In-Band Registration (XEP-0077) after login: a user changes the password or removes the account.
//!
//! The stream handles registration before login.

use jid::BareJid;
use minidom::Element;
use muster_proto::accounts::registration::{check, value};
use muster_proto::accounts::{AccountError, Operation};
use muster_proto::form::Form;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Spec};
use muster_proto::ns;
use muster_proto::sasl::device_passwords;
use muster_proto::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use muster_proto::xml::{Build, el};

use crate::is_own;

/// XEP-0077.
pub struct Register;

impl Feature for Register {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0077",
            version: "2.4",
            title: "In-Band Registration",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::REGISTER]);
        // A request without `to` goes to the account (RFC 6120 §10.3.3).
        for place in [AddressKind::Host, AddressKind::Account] {
            hooks.iq_get(place, ns::REGISTER, "query", answer);
            hooks.iq_set(place, ns::REGISTER, "query", answer);
        }
    }
}

fn answer(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if !is_own(cx, iq) {
        return IqAnswer::Error(Condition::ServiceUnavailable.into());
    }
    let at_home = iq
        .to
        .as_ref()
        .is_none_or(|to| to.domain() == cx.session.address.domain());
    if !at_home || cx.session.anonymous {
        let text = "You can change or remove only the account that you are logged in with.";
        return IqAnswer::Error(Condition::NotAllowed.text(text));
    }
    if iq.kind == Kind::Iq(IqType::Get) {
        return IqAnswer::Result(Some(registration(&cx.session.address)));
    }
    let query = iq.child("query", ns::REGISTER);
    let done = match query {
        _ if device_passwords::is_session(iq.from.as_ref()) => Err(Condition::NotAllowed
            .text("A device password, or a login through a branch, cannot change the account.")),
        _ if cx.step.options.roles.totp_required
            && cx.step.options.has_role(&cx.session.address) =>
        {
            Err(Condition::NotAllowed
                .text("This change needs a one-time code. Please use the dashboard."))
        }
        Some(query) if query.has_child("remove", ns::REGISTER) => remove(cx, iq, &query),
        Some(query) => change_password(cx, iq, &query),
        None => Err(Condition::BadRequest.into()),
    };
    if let Err(error) = done {
        cx.step.refuse(&without_content(iq), error);
    }
    IqAnswer::Deferred
}

/// Errors must not repeat a password (§3.3).
fn without_content(iq: &Stanza) -> Stanza {
    let mut iq = iq.clone();
    iq.set_children([]);
    iq
}

fn registration(address: &BareJid) -> Element {
    let username = address.node().map(|node| node.as_str()).unwrap_or_default();
    el("query", ns::REGISTER)
        .child(el("registered", ns::REGISTER))
        .child(el("username", ns::REGISTER).text_of(username))
        .child(el("password", ns::REGISTER))
}

fn change_password(cx: &mut Cx<'_, '_>, iq: &Stanza, query: &Element) -> Result<(), StanzaError> {
    let form = Form::inside(query)?;
    let value = |name| value(query, form.as_ref(), name);
    let missing = || Condition::BadRequest.text("A user name and a new password are needed.");
    let username = value("username").ok_or_else(missing)?;
    let password = value("password")
        .filter(|password| !password.is_empty())
        .ok_or_else(missing)?;
    if !is_username_of(&username, &cx.session.address) {
        return Err(StanzaError::from(Condition::NotAllowed).text("That is not your account."));
    }
    let domain = cx.step.options.domain(cx.session.address.domain().as_str());
    check(
        &password,
        domain.map_or(0, |domain| domain.password_chars_min),
    )?;
    let iq = without_content(iq);
    let by = cx.sid;
    cx.step
        .derive_keys(password, move |session, credentials, step| {
            if by.is_some_and(|sid| session.resources.get(sid).is_none()) {
                return step.refuse(
                    &iq,
                    Condition::NotAuthorized.text("Your session has ended. Please log in again."),
                );
            }
            let operation = Operation::SetPassword {
                new: Box::new(credentials),
                by,
                expected: None,
            };
            step.operate(
                session.address.clone(),
                operation,
                move |_, outcome, step| match outcome {
                    // The client must know that the new password is stored.
                    Ok(()) | Err(AccountError::Unconfirmed) => step.route(iq.result(None)),
                    Err(error) => step.refuse(&iq, error),
                },
            );
        });
    Ok(())
}

/// Whether a user name means this account; some clients send the whole address.
fn is_username_of(username: &str, address: &BareJid) -> bool {
    let domain = address.domain().as_str();
    let jid = if username.contains('@') {
        BareJid::new(username)
    } else {
        BareJid::of(username, domain)
    };
    jid.is_ok_and(|jid| jid == *address)
}

fn remove(cx: &mut Cx<'_, '_>, iq: &Stanza, query: &Element) -> Result<(), StanzaError> {
    if query.children().count() != 1 {
        return Err(Condition::BadRequest.into());
    }
    let iq = iq.clone();
    cx.step.operate(
        cx.session.address.clone(),
        Operation::Close,
        move |session, closed, step| {
            if let Err(error) = closed {
                return step.refuse(&iq, error);
            }
            // The result goes first, because the purge ends the stream.
            step.route(iq.result(None));
            step.operate(session.address.clone(), Operation::Purge, |_, purged, _| {
                if let Err(error) = purged {
                    tracing::warn!(
                        ?error,
                        "the removal of an account is not complete and will be repeated"
                    );
                }
            });
        },
    );
    Ok(())
}

#[cfg(test)]
mod tests;
