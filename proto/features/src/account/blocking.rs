//! Blocking Command (XEP-0191): no stanzas pass between an account and the addresses
//! that it has blocked.
//!
//! Subscriptions stay, and to a blocked contact the user looks offline ("polite blocking", §4).

mod history;
mod indirect;

use std::collections::BTreeSet;

use jid::{FullJid, Jid};
use minidom::Element;
use muster_proto::classify::classify;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Filter, Hooks, IqAnswer, Spec, State, Verdict,
};
use muster_proto::machine::{Effect, Env, Step};
use muster_proto::session::strangers::Relation;
use muster_proto::session::{ProbeScope, Session, attention};
use muster_proto::stanza::{
    Condition, ErrorType, Facts, IqType, Kind, MessageType, PresenceType, Stanza, StanzaError,
};
use muster_proto::xml::{Build, el};
use muster_proto::{author, ns};
use serde::{Deserialize, Serialize};

pub(super) use self::history::blocked_times;
pub(super) use self::indirect::OccupantFilter;
use super::{reports, sleep};
use crate::is_own;

/// The maximum number of addresses that one account may block.
const BLOCKED_MAX: usize = 1_000;
/// The maximum size of the list, in bytes. The list is replicated with the account and
/// written at each change.
const BLOCKED_BYTES_MAX: usize = 128 * 1024;
/// The unblocked contacts that are probed at once. For more, each client probes all contacts with
/// flow control, as at a login.
const PROBES_MAX: usize = 100;

/// XEP-0191.
pub struct Blocking;

/// Addresses that the user has blocked: domains, bare or full JIDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked(#[serde(deserialize_with = "prepared")] BTreeSet<Jid>);

/// Refuses an invalid address, because it would block no sender.
fn prepared<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    jid::untrusted(|| T::deserialize(deserializer))
}

/// A change of the list.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Change {
    Block(Vec<Jid>),
    Unblock(Vec<Jid>),
    UnblockAll,
}

impl State for Blocked {
    type Change = Change;
    const NAME: &'static str = "blocking";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Block(new) => self.0.extend(new),
            Change::Unblock(old) => {
                for jid in old {
                    self.0.remove(&jid);
                }
            }
            Change::UnblockAll => self.0.clear(),
        }
    }
}

impl Blocked {
    /// §3.7, §6: a domain covers all of its addresses, a bare JID all of its resources. An account
    /// asks this for each contact, so it must be fast.
    fn blocks(&self, jid: &Jid) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let bare = jid.to_bare();
        self.0.contains(jid)
            || self.0.contains::<Jid>(&bare)
            || self.0.contains::<Jid>(&bare.to_domain())
    }
}

/// Whether a client has requested the list. Then it is informed of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantsPushes(bool);

impl State for WantsPushes {
    type Change = ();
    const NAME: &'static str = "blocking-follower";

    fn apply(&mut self, (): ()) {
        self.0 = true;
    }
}

impl Feature for Blocking {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0191", "1.3", "Blocking Command")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::BLOCKING]);
        hooks.announce(AddressKind::Account, &[ns::BLOCKING]);
        hooks.state::<Blocked>();
        hooks.state::<WantsPushes>();
        hooks.state::<history::BlockHistory>();
        hooks.state::<indirect::BlockedOccupants>();
        hooks.iq_get(AddressKind::Account, ns::BLOCKING, "blocklist", list);
        hooks.iq_set(AddressKind::Account, ns::BLOCKING, "block", |cx, iq| {
            block(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::BLOCKING, "unblock", |cx, iq| {
            unblock(cx, iq).into()
        });
        hooks.filter(Filter::FromClient, outgoing);
        hooks.filter(Filter::ToAccount, incoming);
        hooks.room_iq(IqType::Get, ns::OCCUPANTS, "find", indirect::find_in_room);
        hooks.withhold(is_withheld);
        hooks.withhold_at(history::was_blocked);
        hooks.hide_presence_from_resources(blocked_resources);
        hooks.hide_presence(|session, contact| is_blocked(session, contact));
    }
}

fn is_blocked(session: &Session, jid: &Jid) -> bool {
    session
        .features
        .get::<Blocked>()
        .is_some_and(|blocked| blocked.blocks(jid))
        && !session.is_own(jid)
}

/// The blocked full addresses of other users.
fn blocked_resources(session: &Session) -> Vec<FullJid> {
    let all = session
        .features
        .get::<Blocked>()
        .into_iter()
        .flat_map(|blocked| &blocked.0);
    all.filter(|jid| jid.is_full() && !session.is_own(jid))
        .filter_map(|jid| jid.clone().try_into().ok())
        .collect()
}

/// Whether the address is blocked, or is an occupant whose presence has shown a blocked address.
pub(super) fn is_blocked_sender(session: &Session, from: &Jid) -> bool {
    is_blocked(session, from) || indirect::is_blocked_occupant(session, from)
}

/// §3.5: the user learns that the address is blocked.
fn outgoing(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    match stanza
        .to
        .as_ref()
        .filter(|_| cx.session.features.get::<Blocked>().is_some())
    {
        Some(to) if is_blocked(cx.session, to) || indirect::invites_blocked(cx.session, stanza) => {
            let error =
                StanzaError::from(Condition::NotAcceptable).detail("blocked", ns::BLOCKING_ERRORS);
            // XEP-0191 §3.2, the last example.
            let error = error.of_type(ErrorType::Cancel);
            Verdict::Refuse(error.text("You have blocked this address."))
        }
        _ => Verdict::Pass,
    }
}

/// Whether a blocked address has sent the stanza, directly or through a service.
fn is_from_blocked(session: &Session, stanza: &Stanza, env: &Env<'_>) -> bool {
    let Some(from) = stanza
        .from
        .as_ref()
        .filter(|_| session.features.get::<Blocked>().is_some())
    else {
        return false;
    };
    match stanza.kind {
        // Stanzas to all occupants pass, unless the user has blocked the address in the room.
        Kind::Presence(_) => is_blocked(session, from),
        Kind::Message(MessageType::Groupchat) if !stanza.facts.contains(Facts::AUTHOR) => {
            is_blocked(session, from)
        }
        Kind::Message(_) | Kind::Iq(_) => author::all(stanza, env.options)
            .iter()
            .chain([from])
            .any(|jid| is_blocked_sender(session, jid)),
    }
}

/// Stanzas that arrived before the block are not delivered. Responses are delivered, because the
/// server sends them for the blocked address. For a subscribed room, [`history`] has decided.
fn is_withheld(session: &Session, stanza: &Stanza, env: &Env<'_>) -> bool {
    if session.features.get::<Blocked>().is_none()
        || stanza.is_answer()
        || session.is_taken_wrapper(stanza)
    {
        return false;
    }
    let original = stanza
        .facts
        .contains(Facts::CARBON)
        .then(|| attention::carbon_original(classify(stanza), session))
        .flatten();
    is_from_blocked(session, original.as_ref().unwrap_or(stanza), env)
}

/// §3.3: presence gets no answer. Other stanzas are answered as if the user were offline.
fn incoming(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let passes =
        !is_from_blocked(cx.session, stanza, cx.step) || cx.session.is_answer_of_room(stanza);
    author::expire(stanza);
    if passes {
        match stanza.kind {
            Kind::Presence(_) => indirect::record_occupant(cx, stanza),
            Kind::Iq(IqType::Result) => indirect::record_found(cx, stanza),
            Kind::Message(_) | Kind::Iq(_) => {}
        }
        return Verdict::Pass;
    }
    if cx.session.admit_stopped_bounce(stanza, cx.step) {
        return Verdict::Pass;
    }
    cx.session.discard_room_messages(stanza, cx.step);
    match stanza.kind {
        Kind::Presence(_) => Verdict::Drop,
        // The service is not blocked, and could end a subscription after an error.
        Kind::Message(_)
            if stanza
                .from
                .as_ref()
                .is_some_and(|from| !is_blocked(cx.session, from)) =>
        {
            Verdict::Drop
        }
        // A room removes an occupant who answers a message with an error (XEP-0045 §18.1.2).
        Kind::Message(kind)
            if kind == MessageType::Groupchat
                || stanza.facts.contains(Facts::MUC_USER)
                || cx.session.relation(stanza.from.as_ref()) == Relation::Room
                || stanza
                    .from
                    .as_ref()
                    .is_some_and(|from| sleep::is_of_room(cx.session, from)) =>
        {
            Verdict::Drop
        }
        Kind::Message(_) | Kind::Iq(_) => Verdict::Refuse(Condition::ServiceUnavailable.into()),
    }
}

fn list(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    match cx.sid.filter(|_| is_own(cx, iq)) {
        Some(sid) => cx.change_client::<WantsPushes>(sid, &()),
        None if is_own(cx, iq) || cx.step.options.is_node_request(iq) => {}
        None => return IqAnswer::Error(Condition::Forbidden.into()),
    }
    let blocked = cx
        .session
        .features
        .get::<Blocked>()
        .cloned()
        .unwrap_or_default();
    IqAnswer::Result(Some(payload("blocklist", &blocked.0)))
}

fn block(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let new = addresses(cx, iq, "block")?;
    if new.is_empty() {
        return Err(
            StanzaError::from(Condition::BadRequest).text("The request names no address to block.")
        );
    }
    let known = cx
        .session
        .features
        .get::<Blocked>()
        .into_iter()
        .flat_map(|blocked| &blocked.0);
    let all = BTreeSet::from_iter(known.chain(&new));
    if all.len() > BLOCKED_MAX
        || all.iter().map(|jid| jid.as_str().len()).sum::<usize>() > BLOCKED_BYTES_MAX
    {
        let text = format!("An account may block {BLOCKED_MAX} addresses of usual length.");
        return Err(Condition::ResourceConstraint
            .text(text)
            .of_type(ErrorType::Cancel));
    }
    let added = Blocked(new.iter().cloned().collect());
    indirect::block_known_occupants(cx, &added);
    // Contacts that see the user now must see the user go offline.
    let mut before = contacts(cx.session, &added);
    before.retain(|contact| {
        cx.session.roster.is_from(&contact.to_bare()) && !is_blocked(cx.session, contact)
    });
    history::record(cx, &added, true);
    let push = payload("block", &new);
    let iq = iq.clone();
    cx.save::<Blocked>(&Change::Block(new), move |session, saved, step| {
        if let Err(error) = saved {
            return step.refuse(&iq, error);
        }
        for contact in before.iter() {
            session.send_unavailable_to(contact, step);
        }
        session.end_directed_presence(is_blocked, step);
        discard_requests(session, step);
        push_to_clients(session, &push, step);
        step.route(iq.result(None));
        if let Some(block) = iq.child("block", ns::BLOCKING) {
            reports::notify_admins(session, &block, step);
        }
    });
    Ok(IqAnswer::Deferred)
}

fn unblock(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let old = addresses(cx, iq, "unblock")?;
    let push = payload("unblock", &old);
    let mut unblocked = cx
        .session
        .features
        .get::<Blocked>()
        .cloned()
        .unwrap_or_default();
    if !old.is_empty() {
        unblocked.0 = old
            .iter()
            .filter(|jid| unblocked.0.contains(*jid))
            .cloned()
            .collect();
    }
    let hidden = contacts(cx.session, &unblocked);
    history::record(cx, &unblocked, false);
    let change = if old.is_empty() {
        Change::UnblockAll
    } else {
        Change::Unblock(old)
    };
    let iq = iq.clone();
    cx.save::<Blocked>(&change, move |session, saved, step| {
        if let Err(error) = saved {
            return step.refuse(&iq, error);
        }
        push_to_clients(session, &push, step);
        step.route(iq.result(None));
        restore_presence(session, hidden, step);
    });
    Ok(IqAnswer::Deferred)
}

/// The addresses of a request by the user or the API.
fn addresses(cx: &Cx<'_, '_>, iq: &Stanza, name: &str) -> Result<Vec<Jid>, StanzaError> {
    if !is_own(cx, iq) && !cx.step.options.is_node_request(iq) {
        return Err(Condition::Forbidden.into());
    }
    let list = iq.child(name, ns::BLOCKING).ok_or(Condition::BadRequest)?;
    let items = list.children().filter(|item| item.is("item", ns::BLOCKING));
    items
        .map(|item| {
            let jid = item.attr("jid").ok_or(Condition::BadRequest)?;
            Jid::new(jid).map_err(|_| {
                StanzaError::from(Condition::JidMalformed).text(format!("{jid} is not an address."))
            })
        })
        .collect()
}

/// The addresses of contacts that a list covers: whole contacts, and single resources
/// of other contacts.
fn contacts(session: &Session, list: &Blocked) -> Vec<Jid> {
    let whole = session
        .roster
        .addresses(None, |_| true)
        .into_iter()
        .map(|contact| Jid::from(contact.clone()));
    let is_resource = |jid: &&Jid| {
        let contact = jid.to_bare();
        session.roster.contains(&contact) && !list.blocks(&contact)
    };
    whole
        .filter(|contact| list.blocks(contact))
        .chain(list.0.iter().filter(is_resource).cloned())
        .collect()
}

/// Removes the waiting subscription requests of blocked addresses.
fn discard_requests(session: &mut Session, step: &mut Step<'_, Session>) {
    let blocked: Vec<_> = session
        .requests
        .senders()
        .filter(|from| is_blocked(session, from))
        .cloned()
        .collect();
    for from in blocked {
        session.discard_request(from, step);
    }
}

/// §3.4: unblocked contacts get the user's presence. Probes bring theirs, with their
/// last personal events.
fn restore_presence(session: &mut Session, mut contacts: Vec<Jid>, step: &mut Step<'_, Session>) {
    contacts.retain(|contact| !is_blocked(session, contact));
    for contact in &contacts {
        if session.roster.is_from(&contact.to_bare()) {
            session.send_presence_to(contact, step);
        }
    }
    contacts.retain(|contact| session.roster.is_to(&contact.to_bare()));
    let clients = session
        .resources
        .available()
        .filter(|_| !contacts.is_empty());
    for (sid, jid) in clients
        .map(|client| (client.sid, client.jid.clone()))
        .collect::<Vec<_>>()
    {
        let probe = Stanza::presence(PresenceType::Probe).with_from(jid);
        if contacts.len() > PROBES_MAX {
            session.probe_contacts(sid, probe, ProbeScope::All, step)
        } else {
            step.out.effects.push(Effect::Fanout {
                stanza: probe,
                to: contacts.clone(),
            })
        }
    }
}

fn payload<'a>(name: &'static str, addresses: impl IntoIterator<Item = &'a Jid>) -> Element {
    let item = |jid: &Jid| el("item", ns::BLOCKING).with("jid", jid.as_str());
    el(name, ns::BLOCKING).children_of(addresses.into_iter().map(item))
}

/// §3.3: sends a change to all clients that have requested the list.
fn push_to_clients(session: &mut Session, push: &Element, step: &mut Step<'_, Session>) {
    let following = session
        .resources
        .iter()
        .filter(|client| client.features.get::<WantsPushes>().is_some());
    let following: Vec<_> = following
        .map(|client| (client.sid, client.jid.clone()))
        .collect();
    for (sid, jid) in following {
        let id = format!("block-{:016x}", step.random);
        let push = Stanza::iq(IqType::Set, &id, Some(push))
            .with_from(session.address.clone())
            .with_to(jid);
        session.deliver(sid, push, step);
    }
}

#[cfg(test)]
mod reach_tests;
#[cfg(test)]
mod tests;
