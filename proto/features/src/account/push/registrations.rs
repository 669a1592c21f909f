//! The registrations of an account (XEP-0357 §5, §6, §8). Each belongs to a device and outlives its sessions.

use jid::{FullJid, Jid};
use minidom::Element;
use muster_proto::accounts::Revocation;
use muster_proto::hooks::{Cx, IqAnswer, State, Verdict};
use muster_proto::machine::Timestamp;
use muster_proto::ns;
use muster_proto::sasl::tokens::device_of;
use muster_proto::session::{Resource, Session};
use muster_proto::stanza::{Condition, Facts, Stanza, StanzaError};
use serde::{Deserialize, Serialize};

use super::DAY_MILLIS;
use super::encrypted::{Encryption, PRIORITY};
use super::filters::Filters;
use crate::is_own;

/// The number of registrations of one account.
pub(super) const REGISTRATIONS_MAX: usize = 16;
/// In a full list, a new registration replaces one whose device has not logged in for this time.
const UNUSED_MILLIS: u64 = 30 * DAY_MILLIS;
/// Bytes of the publish options of a registration.
const OPTIONS_BYTES_MAX: usize = 4_096;
/// Bytes of the name of a node.
const NODE_BYTES_MAX: usize = 1_024;

/// A node at an app server that wakes one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registration {
    /// Its number in the account. A repeated `<enable/>` keeps the number.
    pub(super) number: u64,
    /// The app server.
    pub(super) service: Jid,
    pub(super) node: Option<String>,
    /// The form that each notification carries, as XML.
    pub(super) options: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) encryption: Option<Encryption>,
    #[serde(default, skip_serializing_if = "Filters::is_empty")]
    pub(super) filters: Filters,
    /// The app server needs `<priority/>` in a notification that the user sees.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) wants_priority: bool,
    /// The resource of the client that enabled it last. It identifies the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
    /// The last login of the device, to within a day.
    #[serde(default)]
    seen: Timestamp,
}

/// The registrations of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registrations(Vec<Registration>);

/// A change of the registrations.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    /// Adds a registration, or replaces the one with its number.
    Enable(Registration),
    /// Removes the registration of this service and node. Without a node, removes all of the service.
    Disable(Jid, Option<String>),
    /// Removes the registrations with these numbers.
    Revoke(Vec<u64>),
}

impl State for Registrations {
    type Change = Change;
    const NAME: &'static str = "push";

    fn apply(&mut self, change: Change) {
        match change {
            Change::Enable(new) => {
                self.0.retain(|known| known.number != new.number);
                self.0.push(new);
            }
            Change::Disable(service, node) => {
                self.0.retain(|known| known.service != service || node.is_some() && known.node != node);
            }
            Change::Revoke(numbers) => self.0.retain(|known| !numbers.contains(&known.number)),
        }
    }
}

impl Registration {
    /// The newest session of the device.
    pub(super) fn client<'a>(&self, session: &'a Session) -> Option<&'a Resource> {
        session.resources.iter().rfind(|client| self.is_of(&client.jid))
    }

    /// Whether a client with this address is the device.
    pub(super) fn is_of(&self, client: &FullJid) -> bool {
        self.resource.as_deref().is_some_and(|name| device_of(name) == device_of(client.resource().as_str()))
    }

    fn is_outdated(&self, now: Timestamp) -> bool {
        self.seen.0 + DAY_MILLIS <= now.0
    }
}

/// All registrations of an account.
pub(super) fn all(session: &Session) -> &[Registration] {
    session.features.get::<Registrations>().map_or(&[], |all| &all.0)
}

/// The registration with this number.
pub(super) fn find(session: &Session, number: u64) -> Option<&Registration> {
    all(session).iter().find(|known| known.number == number)
}

/// The registrations of a client's device.
pub(super) fn of_client(session: &Session, sid: u64) -> impl Iterator<Item = &Registration> {
    all(session).iter().filter(move |known| known.client(session).is_some_and(|client| client.sid == sid))
}

/// §5.
pub(super) fn enable(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let (enable, service) = parse_request(cx, iq, "enable")?;
    let node = enable.attr("node").map(ToOwned::to_owned);
    let options = enable.get_child("x", ns::DATA).map(String::from);
    if cx.session.is_own(&service)
        || node.as_ref().is_some_and(|node| node.len() > NODE_BYTES_MAX)
        || options.as_ref().is_some_and(|options| options.len() > OPTIONS_BYTES_MAX)
    {
        return Err(Condition::NotAcceptable.text("This server cannot send notifications there."));
    }
    let known = all(cx.session).iter().find(|known| known.service == service && known.node == node);
    let number = known.map_or(cx.step.random, |known| known.number);
    let seen =
        known.filter(|known| !known.is_outdated(cx.step.date)).map_or(cx.step.date, |known| known.seen);
    let resource = iq.from.as_ref().and_then(|from| from.resource()).map(|name| name.to_string());
    let (encryption, filters) = (Encryption::parse(&enable)?, Filters::parse(&enable)?);
    let wants_priority = encryption.is_some() || enable.has_child("priority", PRIORITY);
    let new =
        Registration { number, service, node, options, encryption, filters, wants_priority, resource, seen };
    match known {
        // Most clients repeat the request at each login.
        Some(known) if *known == new => return Ok(IqAnswer::Result(None)),
        Some(_) => {}
        None => evict_unused(cx)?,
    }
    save(cx, iq, &Change::Enable(new));
    Ok(IqAnswer::Deferred)
}

/// Removes the registration that was unused for the longest time, if the list is full. A device in use keeps its registration.
fn evict_unused(cx: &mut Cx<'_, '_>) -> Result<(), StanzaError> {
    if all(cx.session).len() < REGISTRATIONS_MAX {
        return Ok(());
    }
    let is_unused = |known: &&Registration| {
        known.client(cx.session).is_none() && known.seen.0 + UNUSED_MILLIS <= cx.step.date.0
    };
    let Some(oldest) = all(cx.session).iter().filter(is_unused).min_by_key(|known| known.seen) else {
        let text = "Too many of your devices get notifications. Turn them off on one device, or change your password.";
        return Err(Condition::PolicyViolation.text(text));
    };
    remove(cx, vec![oldest.number]);
    Ok(())
}

/// §6.
pub(super) fn disable(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let (disable, service) = parse_request(cx, iq, "disable")?;
    save(cx, iq, &Change::Disable(service, disable.attr("node").map(ToOwned::to_owned)));
    Ok(IqAnswer::Deferred)
}

/// §8: the app server announces that the account cannot publish to a node any more.
pub(super) fn disabled_remotely(cx: &mut Cx<'_, '_>, message: &Stanza) -> Verdict {
    let Some(number) = ended_by(cx.session, message) else { return Verdict::Pass };
    remove(cx, vec![number]);
    Verdict::Drop
}

/// The number of the registration that this message of an app server ends.
pub(super) fn ended_by(session: &Session, message: &Stanza) -> Option<u64> {
    let is_sender = |known: &&Registration| message.from.as_ref() == Some(&known.service);
    if !message.facts.contains(Facts::OTHER) || !all(session).iter().any(|known| is_sender(&known)) {
        return None;
    }
    let pubsub = message.child("pubsub", ns::PUBSUB)?;
    let is_removed = pubsub.get_child("affiliation", ns::PUBSUB).is_some_and(|it| {
        it.attr("affiliation") == Some("none") && it.attr("jid") == Some(session.address.as_str())
    });
    let of_node = |known: &&Registration| is_removed && known.node.as_deref() == pubsub.attr("node");
    all(session).iter().filter(is_sender).find(of_node).map(|known| known.number)
}

/// Records a login of a client's device, at most once a day.
pub(super) fn record_login(cx: &mut Cx<'_, '_>, sid: u64) {
    let now = cx.step.date;
    let outdated: Vec<_> =
        of_client(cx.session, sid).filter(|known| known.is_outdated(now)).cloned().collect();
    for known in outdated {
        cx.persist::<Registrations>(&Change::Enable(Registration { seen: now, ..known }));
    }
}

/// Removes the registrations of devices that have lost their access.
pub(super) fn revoke(cx: &mut Cx<'_, '_>, revocation: &Revocation) {
    let is_revoked = |known: &&Registration| match known.client(cx.session) {
        Some(client) => revocation.ends(client, cx.step.date),
        None => revocation.covers(known.resource.as_deref()),
    };
    let numbers = all(cx.session).iter().filter(is_revoked).map(|known| known.number).collect();
    remove(cx, numbers);
}

/// Removes the registrations with these numbers.
pub(super) fn remove(cx: &mut Cx<'_, '_>, numbers: Vec<u64>) {
    if !numbers.is_empty() {
        cx.persist::<Registrations>(&Change::Revoke(numbers));
        on_change(cx);
    }
}

/// A request by the user, and the service that it names.
fn parse_request(cx: &Cx<'_, '_>, iq: &Stanza, name: &str) -> Result<(Element, Jid), StanzaError> {
    if !is_own(cx, iq) {
        return Err(Condition::Forbidden.into());
    }
    let request = iq.child(name, ns::PUSH).ok_or(Condition::BadRequest)?;
    let service = Jid::new(request.attr("jid").ok_or(Condition::BadRequest)?)?;
    Ok((request, service))
}

fn save(cx: &mut Cx<'_, '_>, iq: &Stanza, change: &Change) {
    let iq = iq.clone();
    cx.save::<Registrations>(change, move |session, saved, step| {
        match saved {
            Ok(()) => step.route(iq.result(None)),
            Err(error) => step.refuse(&iq, error),
        }
        on_change(&mut Cx::of_account(session, step));
    });
}

/// Runs after a registration was enabled or has ended.
fn on_change(cx: &mut Cx<'_, '_>) {
    super::outbox::remove_orphans(cx);
    crate::account::sleep::on_registrations_changed(cx);
}
