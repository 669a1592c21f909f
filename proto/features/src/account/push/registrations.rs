//! The registrations of an account (XEP-0357 §5, §6, §8). Each belongs to a device and
//! outlives its sessions.

pub(super) mod import;

use std::time::Duration;

use jid::{BareJid, FullJid, Jid};
use minidom::Element;
use muster_proto::accounts::Revocation;
use muster_proto::hooks::{Cx, IqAnswer, State, Verdict};
use muster_proto::machine::{SessionId, Timestamp};
use muster_proto::ns;
use muster_proto::push::{Device, REGISTRATIONS, Service, is_trusted_gateway, provider};
use muster_proto::sasl::tokens::device_of;
use muster_proto::session::{Resource, Session};
use muster_proto::stanza::{Condition, Facts, Stanza, StanzaError};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use super::encrypted::{Encryption, PRIORITY};
use super::filters::Filters;
use super::{DAY, direct};
use crate::is_own;

/// The number of registrations of one account.
pub(super) const REGISTRATIONS_MAX: usize = 16;
/// In a full list, a new registration replaces one whose device has not logged in for this time.
const UNUSED_TIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Bytes of the publish options of a registration.
const OPTIONS_BYTES_MAX: usize = 4_096;
/// Bytes of the name of a node.
const NODE_BYTES_MAX: usize = 1_024;
/// The notifications between two logins that FCM stores separately. At 100, it discards all stored
/// ones. Further notifications replace each other, and FCM delays such notifications if they
/// are frequent.
pub(super) const FCM_STORED_MAX: u8 = 90;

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
    /// Set if the node sends the notifications itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) device: Option<Box<Device>>,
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
    /// FCM: the notifications since the last login, up to [`FCM_STORED_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stored: Option<u8>,
}

/// The registrations of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registrations(Vec<Registration>);

/// A change of the registrations.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    /// Adds a registration, or replaces those with its number or its device token.
    Enable(Registration),
    /// Removes the registration of this service and node. Without a node, removes
    /// all of the service.
    Disable(Jid, Option<String>),
    /// Removes the registrations with these numbers.
    Revoke(Vec<u64>),
}

impl State for Registrations {
    type Change = Change;
    const NAME: &'static str = REGISTRATIONS;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Enable(new) => {
                self.0.retain(|known| {
                    known.number != new.number && !known.has_token_of(new.device.as_deref())
                });
                self.0.push(new);
            }
            Change::Disable(service, node) => {
                self.0.retain(|known| {
                    known.service != service || node.is_some() && known.node != node
                });
            }
            Change::Revoke(numbers) => self.0.retain(|known| !numbers.contains(&known.number)),
        }
    }
}

impl Registration {
    /// The registration at an app server that an `<enable/>` describes, without its device.
    fn new(account: &BareJid, enable: &Element, service: Jid) -> Result<Self, StanzaError> {
        let node = enable.attr("node").map(ToOwned::to_owned);
        let options = enable.get_child("x", ns::DATA).map(String::from);
        let exceeds = |text: &Option<String>, max| text.as_ref().is_some_and(|it| it.len() > max);
        if service.to_bare() == *account
            || exceeds(&node, NODE_BYTES_MAX)
            || exceeds(&options, OPTIONS_BYTES_MAX)
        {
            let text = "This server cannot send notifications there.";
            return Err(Condition::NotAcceptable.text(text));
        }

        let encryption = Encryption::parse(enable)?;
        Ok(Self {
            number: 0,
            service,
            node,
            options,
            device: None,
            wants_priority: encryption.is_some() || enable.has_child("priority", PRIORITY),
            encryption,
            filters: Filters::parse(enable)?,
            resource: None,
            seen: Timestamp::default(),
            stored: None,
        })
    }

    /// The newest session of the device.
    pub(super) fn client<'a>(&self, session: &'a Session) -> Option<&'a Resource> {
        session
            .resources
            .iter()
            .rfind(|client| self.is_of(&client.jid))
    }

    /// Whether a client with this address is the device.
    pub(super) fn is_of(&self, client: &FullJid) -> bool {
        self.resource
            .as_deref()
            .is_some_and(|name| device_of(name) == device_of(client.resource().as_str()))
    }

    /// Whether its notifications depend on the content of a stanza.
    pub(super) fn needs_preview(&self) -> bool {
        self.encryption.is_some() || self.device.is_some()
    }

    /// Whether its notifications have a template, or go to a trusted app server. An app that has
    /// given a key does not trust its app server.
    pub(super) fn needs_details(&self, cx: &Cx<'_, '_>) -> bool {
        let (options, domain) = (cx.step.options, cx.session.address.domain().as_str());
        match &self.device {
            Some(device) => {
                provider(options, domain, device.service).is_some_and(|it| !it.template.is_empty())
            }
            None => self.encryption.is_none() && is_trusted_gateway(options, domain, &self.service),
        }
    }

    fn has_token_of(&self, other: Option<&Device>) -> bool {
        self.device
            .as_ref()
            .zip(other)
            .is_some_and(|(own, other)| (own.service, &own.token) == (other.service, &other.token))
    }

    /// Whether a service would answer differently for the device of `other`.
    fn has_other_device(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|it| {
            it.device.as_deref().map(|device| Device {
                registered: None,
                ..device.clone()
            })
        });
        own != other
    }

    fn is_outdated(&self, now: Timestamp) -> bool {
        self.seen.after(DAY) <= now
    }
}

/// All registrations of an account.
pub(super) fn all(session: &Session) -> &[Registration] {
    session
        .features
        .get::<Registrations>()
        .map_or(&[], |all| &all.0)
}

/// The registration with this number.
pub(super) fn find(session: &Session, number: u64) -> Option<&Registration> {
    all(session).iter().find(|known| known.number == number)
}

/// The registrations of a client's device.
pub(super) fn of_client(session: &Session, sid: SessionId) -> impl Iterator<Item = &Registration> {
    all(session).iter().filter(move |known| {
        known
            .client(session)
            .is_some_and(|client| client.sid == sid)
    })
}

/// §5.
pub(super) fn enable(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let (enable, service) = parse_request(cx, iq, "enable")?;
    let resource = iq
        .from
        .as_ref()
        .and_then(|from| from.resource())
        .map(|name| name.to_string());
    let new = parse(cx, &enable, service, resource)?;
    if new.device.is_none()
        && !cx
            .session
            .may_send(&iq.clone().with_to(new.service.clone()), cx.step)
    {
        return Err(Condition::PolicyViolation.text("A rule or a block excludes this app server."));
    }
    insert(cx, iq, new, None)
}

/// The registration that a request describes. It has the number of the one that it replaces.
fn parse(
    cx: &Cx<'_, '_>,
    enable: &Element,
    service: Jid,
    resource: Option<String>,
) -> Result<Registration, StanzaError> {
    let new = Registration::new(&cx.session.address, enable, service)?;
    let Registration { service, node, .. } = &new;
    let is_direct = service.as_str() == cx.session.address.domain().as_str();
    let device = is_direct
        .then(|| direct::parse(cx, enable).map(Box::new))
        .transpose()?;
    let options = new.options.clone().filter(|_| !is_direct);
    // A direct registration needs no node. Without one, a new token replaces that of the same
    // resource and service.
    let is_same = |known: &&Registration| {
        known.service == *service
            && known.node == *node
            && device
                .as_ref()
                .zip(known.device.as_ref())
                .is_none_or(|(new, old)| {
                    node.is_some()
                        || new.service == old.service
                            && resource.is_some()
                            && resource == known.resource
                })
    };
    let known = all(cx.session)
        .iter()
        .find(|known| is_same(known) || known.has_token_of(device.as_deref()));
    let number = known.map_or(cx.step.random, |known| known.number);
    let seen = known
        .filter(|known| !known.is_outdated(cx.step.date))
        .map_or(cx.step.date, |known| known.seen);
    Ok(Registration {
        number,
        options,
        device,
        resource,
        seen,
        ..new
    })
}

/// Stores a registration, and answers the request with `result`.
fn insert(
    cx: &mut Cx<'_, '_>,
    iq: &Stanza,
    new: Registration,
    result: Option<Element>,
) -> Result<IqAnswer, StanzaError> {
    match find(cx.session, new.number) {
        // Most clients repeat the request at each login.
        Some(known) if *known == new => return Ok(IqAnswer::Result(result)),
        Some(known) if known.has_other_device(&new) => super::outbox::resend(cx, new.number),
        Some(_) => {}
        None => evict_unused(cx)?,
    }
    save(cx, iq, &Change::Enable(new), result);
    Ok(IqAnswer::Deferred)
}

/// For the API: all registrations.
pub(super) fn list(cx: &Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    api_request(cx, iq, "list").map(|_| IqAnswer::Result(Some(describe(all(cx.session)))))
}

/// For the API: adds a direct registration.
pub(super) fn add(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let request = api_request(cx, iq, "add")?;
    let new = parse(
        cx,
        &request,
        cx.session.address.to_domain().into(),
        request.attr("resource").map(str::to_owned),
    )?;
    let result = describe(std::slice::from_ref(&new));
    insert(cx, iq, new, Some(result))
}

/// For the API: removes a registration of any kind.
pub(super) fn delete(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let number = api_request(cx, iq, "remove")?
        .attr("id")
        .and_then(|id| u64::from_str_radix(id, 16).ok());
    // A former owner has found the registration, and its removal may be superseded.
    let number =
        number.filter(|number| cx.step.is_repeating() || find(cx.session, *number).is_some());
    let number =
        number.ok_or_else(|| Condition::ItemNotFound.text("No registration has this id."))?;
    save(cx, iq, &Change::Revoke(vec![number]), None);
    Ok(IqAnswer::Deferred)
}

fn api_request(cx: &Cx<'_, '_>, iq: &Stanza, name: &str) -> Result<Element, StanzaError> {
    let is_from_server = iq
        .from
        .as_ref()
        .is_some_and(|from| cx.step.options.is_host_address(from));
    Ok(iq
        .child(name, ns::DIRECT_PUSH)
        .filter(|_| is_from_server && cx.session.exists)
        .ok_or(Condition::ServiceUnavailable)?)
}

/// Lists registrations without their tokens and keys.
fn describe(registrations: &[Registration]) -> Element {
    el("list", ns::DIRECT_PUSH).children_of(registrations.iter().map(|it| {
        el("item", ns::DIRECT_PUSH)
            .with("id", format!("{:x}", it.number))
            .with(
                "service",
                it.device
                    .as_ref()
                    .map_or(it.service.as_str(), |device| device.service.name()),
            )
            .with_some("resource", it.resource.as_deref())
            .with("seen", it.seen.0.to_string())
    }))
}

/// Removes the registration that was unused for the longest time, if the list is full. A device in
/// use keeps its registration.
fn evict_unused(cx: &mut Cx<'_, '_>) -> Result<(), StanzaError> {
    if all(cx.session).len() < REGISTRATIONS_MAX {
        return Ok(());
    }
    let is_unused = |known: &&Registration| {
        known.client(cx.session).is_none() && known.seen.after(UNUSED_TIME) <= cx.step.date
    };
    let Some(oldest) = all(cx.session)
        .iter()
        .filter(is_unused)
        .min_by_key(|known| known.seen)
    else {
        let text = "Too many of your devices get notifications. Turn them off on one device, or change your password.";
        return Err(Condition::PolicyViolation.text(text));
    };
    remove(cx, vec![oldest.number]);
    Ok(())
}

/// §6.
pub(super) fn disable(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let (disable, service) = parse_request(cx, iq, "disable")?;
    save(
        cx,
        iq,
        &Change::Disable(service, disable.attr("node").map(ToOwned::to_owned)),
        None,
    );
    Ok(IqAnswer::Deferred)
}

/// §8: the app server announces that the account cannot publish to a node any more.
pub(super) fn disabled_remotely(cx: &mut Cx<'_, '_>, message: &Stanza) -> Verdict {
    let Some(number) = ended_by(cx.session, message) else {
        return Verdict::Pass;
    };
    remove(cx, vec![number]);
    Verdict::Drop
}

/// The number of the registration that this message of an app server ends.
pub(super) fn ended_by(session: &Session, message: &Stanza) -> Option<u64> {
    let is_sender = |known: &&Registration| message.from.as_ref() == Some(&known.service);
    if !message.facts.contains(Facts::OTHER) || !all(session).iter().any(|known| is_sender(&known))
    {
        return None;
    }
    let pubsub = message.child("pubsub", ns::PUBSUB)?;
    let is_removed = pubsub
        .get_child("affiliation", ns::PUBSUB)
        .is_some_and(|it| {
            it.attr("affiliation") == Some("none")
                && it.attr("jid") == Some(session.address.as_str())
        });
    let of_node =
        |known: &&Registration| is_removed && known.node.as_deref() == pubsub.attr("node");
    all(session)
        .iter()
        .filter(is_sender)
        .find(of_node)
        .map(|known| known.number)
}

/// Records a login of a client's device. Its date is stored at most once a day.
pub(super) fn record_login(cx: &mut Cx<'_, '_>, sid: SessionId) {
    let now = cx.step.date;
    let changed = |known: &Registration| {
        let is_own = known.client(cx.session).is_some_and(|it| it.sid == sid);
        let seen = if is_own && known.is_outdated(now) {
            now
        } else {
            known.seen
        };
        // Without a resource, each client can be the device.
        let stored = known.stored.filter(|_| !is_own && known.resource.is_some());
        ((seen, stored) != (known.seen, known.stored)).then(|| Registration {
            seen,
            stored,
            ..known.clone()
        })
    };

    for new in Vec::from_iter(all(cx.session).iter().filter_map(changed)) {
        cx.persist::<Registrations>(&Change::Enable(new));
    }
}

/// Counts a notification that FCM can store. Returns whether it must replace a stored one.
pub(super) fn count_stored(cx: &mut Cx<'_, '_>, target: &Registration) -> bool {
    let is_fcm = target
        .device
        .as_ref()
        .is_some_and(|it| it.service == Service::Fcm);
    let stored = target.stored.unwrap_or(0);

    if is_fcm && stored < FCM_STORED_MAX {
        cx.persist::<Registrations>(&Change::Enable(Registration {
            stored: Some(stored + 1),
            ..target.clone()
        }));
    }
    stored >= FCM_STORED_MAX
}

/// Removes the registrations of devices that have lost their access.
pub(super) fn revoke(cx: &mut Cx<'_, '_>, revocation: &Revocation) {
    let is_revoked = |known: &&Registration| match known.client(cx.session) {
        Some(client) => client.is_revoked_by(revocation, cx.step.date),
        None => revocation.covers(known.resource.as_deref()),
    };
    let numbers = all(cx.session)
        .iter()
        .filter(is_revoked)
        .map(|known| known.number)
        .collect();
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

fn save(cx: &mut Cx<'_, '_>, iq: &Stanza, change: &Change, result: Option<Element>) {
    let iq = iq.clone();
    cx.save::<Registrations>(change, move |session, saved, step| {
        match saved {
            Ok(()) => step.route(iq.result(result.as_ref())),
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
