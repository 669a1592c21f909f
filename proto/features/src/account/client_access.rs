//! Client Access Management (XEP-0494): users see which clients can use their account,
//! and revoke access.

use minidom::Element;
use muster_proto::accounts::Operation;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Spec};
use muster_proto::machine::{Env, Timestamp, store_error};
use muster_proto::sasl::device_passwords;
use muster_proto::sasl::tokens::{self, ClientTokens, device_id};
use muster_proto::session::{Resource, Session};
use muster_proto::stanza::{Condition, Stanza, StanzaError};
use muster_proto::xml::{Build, el};
use muster_proto::{datetime, ns};

use crate::is_own;

/// The prefix of the id of a client without a token. The resource follows it.
const SESSION_ID_PREFIX: &str = "session/";
/// The maximum length of the id of a client with a token, in bytes.
const ID_BYTES_MAX: usize = 64;

/// XEP-0494.
pub struct ClientAccess;

impl Feature for ClientAccess {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0494", "0.1.0", "Client Access Management")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &[ns::CLIENT_ACCESS]);
        hooks.iq_get(AddressKind::Account, ns::CLIENT_ACCESS, "list", list);
        hooks.iq_set(AddressKind::Account, ns::CLIENT_ACCESS, "revoke", revoke);
    }
}

/// Whether a session belongs to the client of these tokens.
fn is_of(client: &Resource, name: &str, session: &Session, env: &Env<'_>) -> bool {
    let id = device_id(
        session.address.as_str(),
        name,
        &env.options.sasl_secret.current(),
    );
    tokens::is_device(client.jid.resource().as_str(), &id)
}

fn list(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    if !is_own(cx, iq) {
        return IqAnswer::Error(Condition::ServiceUnavailable.into());
    }
    let iq = iq.clone();
    cx.step.query(
        tokens::TOKENS.all(&cx.session.address),
        move |session, reply, step| match reply {
            Ok(tokens) => {
                let clients = clients(session, &tokens, step);
                step.route(iq.result(Some(&el("clients", ns::CLIENT_ACCESS).children_of(clients))));
            }
            Err(error) => step.refuse(&iq, store_error(&error)),
        },
    );
    IqAnswer::Deferred
}

/// Lists the clients with tokens, and then the sessions of all other clients.
fn clients(session: &Session, tokens: &[(String, ClientTokens)], env: &Env<'_>) -> Vec<Element> {
    let mut others: Vec<&Resource> = session.resources.iter().collect();
    let mut clients = vec![];
    for (name, tokens) in tokens
        .iter()
        .filter(|(_, tokens)| tokens.expires() > env.date)
    {
        let connected = others
            .iter()
            .position(|client| is_of(client, name, session, env));
        let connected = connected.map(|at| others.remove(at));
        let seen = if connected.is_some() {
            env.date
        } else {
            tokens.renewed()
        };
        let names = [("software", &tokens.software), ("device", &tokens.device)];
        let names = names
            .into_iter()
            .filter_map(|(name, text)| Some((name, text.as_deref()?)));
        clients.push(describe(
            name,
            connected.is_some(),
            (tokens.since, seen),
            &["password", "fast"],
            names,
        ));
    }
    for client in others {
        let id = format!("{SESSION_ID_PREFIX}{}", client.jid.resource());
        let since = client.sid.started_at().min(env.date);
        let name = client.jid.resource().as_str().to_owned();
        clients.push(describe(
            &id,
            true,
            (since, env.date),
            &["password"],
            [("device", name.as_str())],
        ));
    }
    clients
}

fn describe<'a>(
    id: &str,
    is_connected: bool,
    (since, seen): (Timestamp, Timestamp),
    methods: &[&'static str],
    names: impl IntoIterator<Item = (&'static str, &'a str)>,
) -> Element {
    let bare = |name: &'static str| el(name, ns::CLIENT_ACCESS);
    let names = names
        .into_iter()
        .map(|(name, text)| bare(name).text_of(text));
    bare("client")
        .with("id", id)
        .with("connected", is_connected.to_string())
        .with("type", "session")
        .child(bare("first-seen").text_of(datetime::stamp(since)))
        .child(bare("last-seen").text_of(datetime::stamp(seen)))
        .child(bare("auth").children_of(methods.iter().copied().map(bare)))
        .child(bare("permission").with("status", "unrestricted"))
        .child(bare("user-agent").children_of(names))
}

/// Revokes the tokens, sessions, push registrations and invitations of a client.
/// The client may know the password, and the answer warns the user of this (§3.2).
fn revoke(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let revoke = iq.child("revoke", ns::CLIENT_ACCESS);
    let Some(id) = revoke
        .as_ref()
        .and_then(|revoke| revoke.attr("id"))
        .filter(|_| is_own(cx, iq))
    else {
        return IqAnswer::Error(Condition::BadRequest.into());
    };
    if cx.session.anonymous {
        return IqAnswer::Error(Condition::NotAllowed.text("A guest has no other clients."));
    }
    let address = cx.session.address.clone();
    let device = match id.strip_prefix(SESSION_ID_PREFIX) {
        Some(name) if cx.session.resources.named(name).is_some() => name.to_owned(),
        None if id.len() <= ID_BYTES_MAX => {
            device_id(address.as_str(), id, &cx.step.options.sasl_secret.current())
        }
        _ => {
            return IqAnswer::Error(
                Condition::ItemNotFound.text("This client is not connected any more."),
            );
        }
    };
    // A client that revokes itself gets the answer before its stream ends.
    let requester = iq.from.as_ref().and_then(|from| from.resource());
    let is_requester = requester.is_some_and(|name| tokens::is_device(name.as_str(), &device));
    if is_requester {
        cx.step.refuse(iq, password_reset_required());
    }
    let credential = device_passwords::credential(iq.from.as_ref());
    let iq = iq.clone();
    let operation = Operation::RevokeDevice {
        client: id.to_owned(),
        device,
        credential,
    };
    cx.step
        .operate(address, operation, move |_, outcome, step| match outcome {
            Ok(()) if is_requester => {}
            Ok(()) => step.refuse(&iq, password_reset_required()),
            Err(error) => step.refuse(&iq, error),
        });
    IqAnswer::Deferred
}

fn password_reset_required() -> StanzaError {
    let text = "This client was logged out. It may still know your password: change the password to keep it out.";
    Condition::ServiceUnavailable
        .text(text)
        .detail("password-reset-required", ns::CLIENT_ACCESS)
}

#[cfg(test)]
mod tests {

    #[test]
    fn a_user_sees_the_other_clients_and_ends_one() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let thief = world.enter("juliet@capulet.lit/street");
        world.says(
            juliet,
            "<iq id='l' type='get'><list xmlns='urn:xmpp:cam:0'/></iq>",
        );
        let heard = world.hears_xml(juliet).concat();
        assert!(
            heard.contains("id='session/street'") && heard.contains("id='session/balcony'"),
            "{heard}"
        );
        world.says(
            juliet,
            "<iq id='r' type='set'><revoke xmlns='urn:xmpp:cam:0' id='session/street'/></iq>",
        );
        let heard = world.hears_xml(juliet).concat();
        assert!(heard.contains("<password-reset-required"), "{heard}");
        assert!(world.ended(thief).is_some() && world.ended(juliet).is_none());
        let romeo = world.enter("romeo@montague.lit/orchard");
        world.says(
            romeo,
            "<iq id='l' type='get' to='juliet@capulet.lit'><list xmlns='urn:xmpp:cam:0'/></iq>",
        );
        assert!(
            world
                .hears_xml(romeo)
                .concat()
                .contains("<service-unavailable")
        );
    }
}
