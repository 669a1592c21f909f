//! Components that act for users, or in place of the server, as far as the configuration allows it:
//! Privileged Entity (XEP-0356) and Namespace Delegation (XEP-0355).

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::handler;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Filter, Hooks, IqAnswer, Responder, Spec, Verdict,
};
use muster_proto::machine::Env;
use muster_proto::ns;
use muster_proto::options::{Access, Component, Rights};
use muster_proto::stanza::{Condition, IqType, Kind, MessageType, Stanza, StanzaError};
use muster_proto::xml::{Build, el, writer};

/// XEP-0356.
pub struct PrivilegedEntity;

/// XEP-0355.
pub struct Delegation;

impl Feature for PrivilegedEntity {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0356", "0.4.1", "Privileged Entity")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.greet_component(advertisements);
        hooks.filter_external(|env, _, message| message_of_component(env, message));
        hooks.filter(Filter::ToAccount, message_for_account);
        hooks.iq_get(
            AddressKind::Account,
            ns::PRIVILEGE,
            "privileged_iq",
            |cx, iq| request(cx, iq).into(),
        );
        hooks.iq_set(
            AddressKind::Account,
            ns::PRIVILEGE,
            "privileged_iq",
            |cx, iq| request(cx, iq).into(),
        );
    }
}

impl Feature for Delegation {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0355", "0.5", "Namespace Delegation")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::DELEGATION]);
        hooks.intercept_iq(handler!(|cx, iq| {
            forward_to_component(cx, delegate(cx.step, cx.address_kind, iq)?, iq);
            Some(IqAnswer::Deferred)
        }));
    }
}

/// The stanza inside an element. Libraries write it in the namespace of clients or in
/// that of their stream.
fn inner_stanza(outer: &Element, name: &str) -> Option<Result<Stanza, StanzaError>> {
    if let Some(inner) = outer.get_child(name, ns::CLIENT) {
        return Some(Stanza::from_element(inner));
    }
    let mut bytes = vec![];
    writer::element(outer.get_child(name, ns::COMPONENT)?, "", &mut bytes);
    // The first tag declares the namespace, and all children of the stanza share it.
    Some(Stanza::parse(
        String::from_utf8_lossy(&bytes)
            .replacen(ns::COMPONENT, ns::CLIENT, 1)
            .as_bytes(),
    ))
}

/// The message inside `<privilege/>`, and the account or domain on whose behalf it is sent.
fn forwarded(message: &Stanza) -> Option<Result<(BareJid, Stanza), StanzaError>> {
    let privilege = message.child("privilege", ns::PRIVILEGE)?;
    let inner = inner_stanza(privilege.get_child("forwarded", ns::FORWARD)?, "message")?;
    let read = || {
        let inner = inner?;
        match inner.from.clone() {
            Some(from) if from.resource().is_none() => Ok((from.to_bare(), inner)),
            _ => Err(Condition::Forbidden.text("The message must be from a bare address.")),
        }
    };
    Some(read())
}

/// Redirects a privileged message to the account on whose behalf it is sent. The session sends it,
/// so it is archived and copied as usual.
fn message_of_component(env: &Env<'_>, stanza: &mut Stanza) -> Verdict {
    let is_message = matches!(stanza.kind, Kind::Message(_));
    let to = stanza
        .to
        .as_ref()
        .filter(|to| is_message && to.node().is_none());
    if to.is_none_or(|to| env.options.domain(to.domain().as_str()).is_none()) {
        return Verdict::Pass;
    }
    let Some(forwarded) = forwarded(stanza) else {
        return Verdict::Pass;
    };
    let is_allowed = env
        .options
        .component_rights(stanza.from.as_ref())
        .is_some_and(|rights| rights.messages);
    match forwarded {
        Ok((from, _)) if !is_allowed || env.options.domain(from.domain().as_str()).is_none() => {
            Verdict::Refuse(Condition::Forbidden.into())
        }
        Ok((from, message)) if from.node().is_none() => {
            *stanza = message;
            Verdict::Pass
        }
        Ok((from, _)) => {
            stanza.to = Some(from.into());
            Verdict::Pass
        }
        Err(error) => Verdict::Refuse(error),
    }
}

/// Sends a privileged message that has arrived at the session of its account.
fn message_for_account(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_message = matches!(stanza.kind, Kind::Message(_));
    if !is_message
        || !cx
            .step
            .options
            .component_rights(stanza.from.as_ref())
            .is_some_and(|rights| rights.messages)
    {
        return Verdict::Pass;
    }
    match forwarded(stanza) {
        Some(Ok((from, message))) if from == cx.session.address && cx.session.exists => cx
            .session
            .send_as_account(message, cx.step)
            .map_or_else(Verdict::Refuse, |()| Verdict::Drop),
        Some(_) => Verdict::Refuse(Condition::Forbidden.into()),
        None => Verdict::Pass,
    }
}

/// Sends the request of a component on behalf of the account (XEP-0356 §4.3).
fn request(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let outer = iq
        .child("privileged_iq", ns::PRIVILEGE)
        .ok_or(Condition::BadRequest)?;
    let inner = inner_stanza(&outer, "iq").ok_or(Condition::Forbidden)??;
    let payload = inner
        .children()
        .into_iter()
        .next()
        .ok_or(Condition::BadRequest)?;
    let rights = cx
        .step
        .options
        .component_rights(iq.from.as_ref())
        .ok_or(Condition::Forbidden)?;
    let access = rights
        .requests
        .get(&payload.ns())
        .copied()
        .unwrap_or_default();
    let is_own = inner
        .from
        .as_ref()
        .is_none_or(|from| from.as_str() == cx.session.address.as_str());
    let (Kind::Iq(kind), true, true) = (
        inner.kind,
        is_own && cx.session.exists,
        inner.kind == iq.kind,
    ) else {
        return Err(Condition::Forbidden.into());
    };
    if !access.allows(inner.kind) {
        return Err(Condition::Forbidden.into());
    }
    let to = inner
        .to
        .clone()
        .unwrap_or_else(|| cx.session.address.clone().into());
    let iq = iq.clone();
    cx.session
        .request(kind, to, &payload, cx.step, move |_, answer, step| {
            let Some(answer) = answer else {
                return step.refuse(&iq, Condition::RemoteServerTimeout);
            };
            let mut answer = answer.clone();
            answer.id = inner.id.clone();
            let forwarded = el("forwarded", ns::FORWARD).child(answer.to_element());
            step.route(iq.result(Some(&el("privilege", ns::PRIVILEGE).child(forwarded))));
        });
    Ok(IqAnswer::Deferred)
}

/// The component that answers this request in place of the server (XEP-0355 §4.2). Its own requests
/// are answered here.
fn delegate<'a>(env: &Env<'a>, place: AddressKind, iq: &Stanza) -> Option<&'a Component> {
    let payload = iq
        .payload
        .as_ref()
        .filter(|_| matches!(place, AddressKind::Host | AddressKind::Account))?;
    let answers = |component: &&Component| {
        component
            .rights
            .delegated
            .iter()
            .any(|name| **name == *payload.ns)
    };
    let component = env.options.components.iter().find(answers)?;
    let is_requester = iq
        .from
        .as_ref()
        .is_some_and(|from| from.domain().as_str() == component.name);
    (!is_requester).then_some(component)
}

/// Forwards a request to a component, and relays the response.
fn forward_to_component(cx: &mut Cx<'_, '_, impl Responder>, to: &Component, iq: &Stanza) {
    let Ok(component) = Jid::new(&to.name) else {
        return cx.step.refuse(iq, Condition::ServiceUnavailable);
    };
    let forwarded = el("forwarded", ns::FORWARD).child(iq.to_element());
    let wrapped = el("delegation", ns::DELEGATION).child(forwarded);
    let iq = iq.clone();
    cx.session.request(
        IqType::Set,
        component,
        &wrapped,
        cx.step,
        move |_, answer, step| {
            let answer = answer.and_then(|answer| answer.child("delegation", ns::DELEGATION));
            let inner = answer
                .as_ref()
                .and_then(|answer| answer.get_child("forwarded", ns::FORWARD));
            let inner = inner.and_then(|forwarded| self::inner_stanza(forwarded, "iq")?.ok());
            let is_answer = |inner: &Stanza| {
                inner.id == iq.id && inner.to == iq.from && inner.kind == Kind::Iq(IqType::Result)
            };
            match inner.filter(is_answer) {
                Some(mut inner) => {
                    inner.from = iq.to.clone();
                    step.route(inner);
                }
                None => step.refuse(&iq, Condition::ServiceUnavailable),
            }
        },
    );
}

/// The permissions that a component is informed of when it connects
/// (XEP-0356 §4.1.2, XEP-0355 §4.1).
fn advertisements(env: &Env<'_>, name: &str) -> Vec<Stanza> {
    let Some(component) = env
        .options
        .component(name)
        .filter(|it| it.rights != Rights::default())
    else {
        return vec![];
    };
    let rights = &component.rights;
    let perm = |access: &str| el("perm", ns::PRIVILEGE).with("access", access);
    let mut perms: Vec<Element> = vec![];
    if rights.rosters != Access::None {
        perms.push(
            perm("roster")
                .with("type", rights.rosters.name())
                .with("push", "false"),
        );
    }
    if rights.messages {
        perms.push(perm("message").with("type", "outgoing"));
    }
    if !rights.requests.is_empty() {
        let namespace = |(name, access): (&String, &Access)| {
            el("namespace", ns::PRIVILEGE)
                .with("ns", name)
                .with("type", access.name())
        };
        perms.push(perm("iq").children_of(rights.requests.iter().map(namespace)));
    }
    let delegated = |name: &String| el("delegated", ns::DELEGATION).with("namespace", name);
    let delegation =
        el("delegation", ns::DELEGATION).children_of(rights.delegated.iter().map(delegated));
    let privilege = el("privilege", ns::PRIVILEGE).children_of(perms);
    let messages_for = |domain: &muster_proto::options::Domain| {
        let message = |content: &Element| {
            let message = Stanza::message(MessageType::Normal).with(content);
            Some(
                message
                    .with_from(Jid::new(&domain.name).ok()?)
                    .with_to(Jid::new(name).ok()?),
            )
        };
        [&privilege, &delegation]
            .into_iter()
            .filter(|it| it.children().next().is_some())
            .filter_map(message)
            .collect()
    };
    // The queue of a component has no room for the messages of all domains that were
    // added at run time.
    env.options
        .domains
        .configured()
        .flat_map(|domain| -> Vec<Stanza> { messages_for(&domain) })
        .collect()
}

#[cfg(test)]
mod tests;
