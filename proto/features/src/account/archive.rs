//! Message Archive Management (XEP-0313) for accounts, with stable ids (XEP-0359) and
//! preferences (XEP-0441).
//!
//! The step that delivers a message also writes its archive entry. The entry is stored before the
//! message is acknowledged.

mod copies;
mod erasure;

use jid::Jid;
use minidom::Element;
use muster_proto::archive::{self, ARCHIVE, ArchiveQuery, Preference};
use muster_proto::classify::classify;
use muster_proto::hooks::{
    AddressKind, Cx, Event, Feature, Filter, HookPoint, Hooks, IqAnswer, RoomCx, Spec, State,
    Verdict,
};
use muster_proto::machine::Env;
use muster_proto::ns;
use muster_proto::session::delivery::DeliveryDecision;
use muster_proto::session::{Change, Session, attention, bounces};
use muster_proto::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use muster_proto::store::QueueState;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

pub use self::erasure::erasure_writes;
use crate::is_own;
use crate::room::retraction::in_accounts;

/// The maximum number of addresses in each list of an account's preferences.
const LISTED_MAX: usize = 1_000;

/// XEP-0313.
pub struct Archive;

/// XEP-0441.
pub struct ArchivePreferences;

/// Which conversations the user wants archived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preferences {
    /// `None`: the default of the server applies.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) default: Option<Preference>,
    pub(super) always: Vec<Jid>,
    pub(super) never: Vec<Jid>,
}

impl State for Preferences {
    type Change = Self;
    const NAME: &'static str = "archive";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, preferences: Self) {
        *self = preferences;
    }
}

impl Feature for Archive {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0313", "1.1.3", "Message Archive Management")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Host, &[ns::MAM]);
        hooks.announce(
            AddressKind::Account,
            &[ns::MAM, ns::MAM_EXTENDED, ns::MAM_GROUPCHAT, ns::SID],
        );
        hooks.iq_get(AddressKind::Account, ns::MAM, "query", |cx, iq| {
            require_owner(cx, iq)
                .map(|()| IqAnswer::Result(Some(archive::form(AddressKind::Account, cx.step))))
                .into()
        });
        hooks.iq_get(AddressKind::Account, ns::MAM, "metadata", |cx, iq| {
            metadata(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::MAM, "query", |cx, iq| {
            search(cx, iq).into()
        });
        hooks.filter(Filter::ToAccount, on_incoming);
        hooks.on(HookPoint::Sent, on_sent);
        hooks.announce(AddressKind::Room, &[ns::MAM, ns::MAM_EXTENDED, ns::SID]);
        hooks.room_iq(IqType::Get, ns::MAM, "query", |cx, iq| {
            cx.room
                .may_read(iq, cx.step)
                .map(|()| IqAnswer::Result(Some(archive::form(AddressKind::Room, cx.step))))
                .into()
        });
        hooks.room_iq(IqType::Get, ns::MAM, "metadata", |cx, iq| {
            room_metadata(cx, iq).into()
        });
        hooks.room_iq(IqType::Set, ns::MAM, "query", |cx, iq| {
            room_search(cx, iq).into()
        });
        erasure::register(hooks);
    }
}

impl Feature for ArchivePreferences {
    fn spec(&self) -> Spec {
        Spec::xep(
            "XEP-0441",
            "0.2.0",
            "Message Archive Management Preferences",
        )
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<Preferences>();
        hooks.iq_get(AddressKind::Account, ns::MAM, "prefs", |cx, iq| {
            require_owner(cx, iq)
                .map(|()| IqAnswer::Result(Some(preferences(cx.session, cx.step))))
                .into()
        });
        hooks.iq_set(AddressKind::Account, ns::MAM, "prefs", |cx, iq| {
            set_preferences(cx, iq).into()
        });
    }
}

/// Strangers do not learn whether the account exists.
fn require_owner(cx: &Cx<'_, '_>, iq: &Stanza) -> Result<(), StanzaError> {
    if is_own(cx, iq) || cx.step.options.is_node_request(iq) {
        return Ok(());
    }
    Err(StanzaError::from(Condition::Forbidden).text("Only the user can read this archive."))
}

fn metadata(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    require_owner(cx, iq)?;
    archive::metadata(cx.session, iq.clone(), cx.step);
    Ok(IqAnswer::Deferred)
}

fn room_metadata(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    cx.room.may_read(iq, cx.step)?;
    archive::metadata(cx.room, iq.clone(), cx.step);
    Ok(IqAnswer::Deferred)
}

fn room_search(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    cx.room.may_read(iq, cx.step)?;
    cx.room.budget.may_search(iq, cx.step)?;
    ArchiveQuery::parse(iq, cx.room, cx.step)?.run(cx.room, cx.step);
    Ok(IqAnswer::Deferred)
}

fn search(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    require_owner(cx, iq)?;
    ArchiveQuery::parse(iq, cx.session, cx.step)?.run(cx.session, cx.step);
    Ok(IqAnswer::Deferred)
}

/// A message has arrived, perhaps from the user. It gets its id before it is
/// delivered to any client.
fn on_incoming(cx: &mut Cx<'_, '_>, message: &mut Stanza) -> Verdict {
    if !matches!(message.kind, Kind::Message(_)) {
        return Verdict::Pass;
    }
    let peer = message
        .from
        .as_ref()
        .filter(|from| !cx.session.is_own(from))
        .or(message.to.as_ref());
    // A message that the account refuses is not archived (§5.1).
    let is_accepted = || {
        let decision = cx.session.delivery_decision(message);
        matches!(
            decision,
            DeliveryDecision::Deliver(_) | DeliveryDecision::StoreOffline
        )
    };
    let class = classify(message);
    let is_awaited = bounces::is_awaited(message);
    // A private message to the user's own nickname in a room was archived when it was sent.
    let is_reflected = || attention::is_own(class, cx.session) && !is_own(cx, message);
    let is_skipped = || is_reflected() || super::push::ends_registration(cx.session, message);
    // An archive has no limit that would bound the waiting writes, as the offline store has.
    let is_bounce =
        (is_awaited || cx.session.keeps_bounce(message)) && cx.step.queue != QueueState::Overfull;
    if !(is_bounce || class.is_for_account_archive())
        || !should_archive(cx, peer)
        || !(is_awaited || is_accepted())
        || is_skipped()
        || in_accounts::refusal(cx, message).is_some()
    {
        archive::stamp(message, &cx.session.address, None);
        return Verdict::Pass;
    }
    let new = archive::next_id(cx.session.last_archive_id, cx.step.creation_date());
    let id = copies::id_for(cx.session, message, new);
    archive::stamp(message, &cx.session.address, Some(id));
    if id == new {
        store(
            cx,
            id,
            is_bounce
                .then(|| bounces::without_content(message))
                .as_ref()
                .unwrap_or(message),
        );
    } else {
        // The change replicates the idempotency key of the copy, as the change
        // for a new entry does.
        cx.commit(Change::Archived(cx.session.last_archive_id));
        cx.delivery.is_later_copy = true;
    }
    Verdict::Pass
}

/// A client has sent a message. A message to the user's own address is archived
/// when it arrives there.
fn on_sent(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Sent(message) = event else { return };
    let is_to_self = message.to.as_ref().is_none_or(|to| cx.session.is_own(to));
    if !is_to_self
        && classify(message).is_for_account_archive()
        && should_archive(cx, message.to.as_ref())
    {
        let id = archive::next_id(cx.session.last_archive_id, cx.step.creation_date());
        // Results take their ids from the entries, so an id that the client has added
        // must not be stored.
        let mut message = Stanza::clone(message);
        archive::stamp(&mut message, &cx.session.address, None);
        store(cx, id, &message);
    }
}

fn store(cx: &mut Cx<'_, '_>, id: u64, message: &Stanza) {
    let last = cx.session.last_archive_id;
    let entry = archive::dated(message, &cx.session.address, id, cx.step.date);
    let write = ARCHIVE.append(&cx.session.address, id, &*entry);
    cx.commit(Change::Archived(id));
    cx.delivery.archive_id = Some(id);
    cx.step.persist(vec![write]);
    archive::enforce_limits(cx.session, last, id, cx.step);
}

/// XEP-0441 §2: the lists take precedence over the default.
fn should_archive(cx: &Cx<'_, '_>, peer: Option<&Jid>) -> bool {
    let Some(peer) = peer.filter(|_| cx.session.exists && !cx.session.anonymous) else {
        return false;
    };
    let preferences = cx.session.features.get::<Preferences>();
    let lists = |list: fn(&Preferences) -> &Vec<Jid>| {
        let matches = |listed: &Jid| match listed.resource() {
            Some(_) => listed == peer,
            None => *listed == peer.to_bare(),
        };
        preferences.is_some_and(|preferences| list(preferences).iter().any(matches))
    };
    match preferences
        .and_then(|preferences| preferences.default)
        .unwrap_or(cx.step.options.account_preference())
    {
        _ if lists(|preferences| &preferences.never) => false,
        _ if lists(|preferences| &preferences.always) => true,
        Preference::Always => true,
        Preference::Roster => cx.session.roster.contains(&peer.to_bare()),
        Preference::Never => false,
    }
}

fn name(preference: Preference) -> &'static str {
    match preference {
        Preference::Always => "always",
        Preference::Roster => "roster",
        Preference::Never => "never",
    }
}

fn preferences(session: &Session, env: &Env<'_>) -> Element {
    let preferences = session
        .features
        .get::<Preferences>()
        .cloned()
        .unwrap_or_default();
    let list = |name, list: &[Jid]| {
        el(name, ns::MAM).children_of(
            list.iter()
                .map(|jid| el("jid", ns::MAM).text_of(jid.as_str())),
        )
    };
    el("prefs", ns::MAM)
        .with(
            "default",
            name(
                preferences
                    .default
                    .unwrap_or(env.options.account_preference()),
            ),
        )
        .child(list("always", &preferences.always))
        .child(list("never", &preferences.never))
}

fn set_preferences(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    require_owner(cx, iq)?;
    let element = iq.child("prefs", ns::MAM).ok_or(Condition::BadRequest)?;
    let default = match element.attr("default") {
        Some("always") => Preference::Always,
        Some("roster") => Preference::Roster,
        Some("never") => Preference::Never,
        _ => {
            return Err(StanzaError::from(Condition::BadRequest)
                .text("default is always, roster or never."));
        }
    };
    let list = |name| -> Result<Vec<Jid>, StanzaError> {
        let jids = element
            .get_child(name, ns::MAM)
            .into_iter()
            .flat_map(Element::children)
            .map(Element::text);
        jids.take(LISTED_MAX + 1)
            .map(|jid| Ok(Jid::new(&jid)?))
            .collect()
    };
    let always = list("always")?;
    let never = list("never")?;
    if always.len().max(never.len()) > LISTED_MAX {
        let text = format!("A list may have {LISTED_MAX} addresses.");
        return Err(StanzaError::from(Condition::PolicyViolation).text(text));
    }
    let iq = iq.clone();
    let change = Preferences {
        default: Some(default),
        always,
        never,
    };
    cx.save::<Preferences>(&change, move |session, saved, step| match saved {
        Ok(()) => step.route(iq.result(Some(&preferences(session, step)))),
        Err(error) => step.refuse(&iq, error),
    });
    Ok(IqAnswer::Deferred)
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod waiting_tests;
