//! Message Retraction (XEP-0424): the author of a message retracts it. The retraction is delivered
//! like any message. In archives and in the history of rooms a tombstone replaces the retracted
//! message. The offline store does not deliver it.

mod by_administrator;
pub(crate) mod in_accounts;
pub(super) mod in_rooms;
pub(crate) mod versions;

use std::collections::BTreeSet;
use std::time::Duration;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::archive::{ARCHIVE, attribute, conversation};
use muster_proto::hooks::{
    AddressKind, Cx, Event, Feature, Filter, HookPoint, Hooks, Spec, Verdict,
};
use muster_proto::machine::{Step, Timestamp};
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Facts, Kind, MessageType, Stanza};
use muster_proto::store::Page;
use muster_proto::token_bucket::{Rate, TokenBucket};
use muster_proto::xml::{Build, el};
use muster_proto::{codecs, datetime, ns};

use crate::is_own;
use by_administrator::Removal;
use in_accounts::corrects_retracted;

/// The number of a chat's messages that a retraction searches, and that a removal
/// searches for corrections.
const SEARCHED_MAX: usize = 2_000;
const SEARCHED_FOR_REMOVAL_MAX: usize = 20_000;
/// Messages that are read from the store at once.
const PAGE_SIZE: usize = 250;
/// How often a failed query of an archive is repeated.
const RETRIES_MAX: u8 = 8;
/// The rate limit for archive reads that the retractions of a peer cause. They do not count toward
/// the user's own limit.
const PEER_READS: Rate = Rate {
    tokens: 120,
    period: Duration::from_secs(60),
};
/// The number of budgets for contacts, and of those for strangers. A hash of the peer chooses one.
const PEER_BUDGETS: usize = 16;

/// The remaining budgets for [`PEER_READS`]: those of strangers, and those of contacts.
#[derive(Clone, Debug, Default)]
struct PeerReads([[TokenBucket; PEER_BUDGETS]; 2]);

/// XEP-0424.
pub struct Retraction;

impl Feature for Retraction {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0424", "0.4.2", "Message Retraction")
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in [AddressKind::Host, AddressKind::Account, AddressKind::Room] {
            hooks.announce(place, &[ns::RETRACT, ns::RETRACT_TOMBSTONE]);
        }
        hooks.filter(Filter::FromClient, |cx, it| {
            if corrects_retracted(cx, it) {
                refuse_correction()
            } else {
                Verdict::Pass
            }
        });
        hooks.filter(Filter::ToAccount, on_incoming);
        hooks.on(HookPoint::Sent, on_sent);
        hooks.state::<in_accounts::RetractedIds>();
        hooks.state::<in_accounts::RemovedIds>();
        hooks.withhold(|session, stanza, _| in_accounts::is_withheld(session, stanza));
        hooks.iq_set(
            AddressKind::Account,
            ns::INSPECTION,
            "remove",
            by_administrator::remove,
        );
        in_rooms::register(hooks);
    }
}

/// The element that says that a message was retracted, when, and by which message (§5).
pub fn retracted(by: Option<&str>, at: Timestamp) -> Element {
    el("retracted", ns::RETRACT)
        .with_some("id", by)
        .with("stamp", datetime::stamp(at))
}

/// The id that a message retracts, in this version of the specification or the one before. Other
/// messages are rarely parsed.
pub(crate) fn retracted_id(message: &Stanza) -> Option<String> {
    if !message.facts.intersects(Facts::RETRACT | Facts::AMENDMENT)
        || message.tags("retract").next().is_none()
    {
        return None;
    }
    let is_retraction = |child: &Element| {
        child.is("retract", ns::RETRACT)
            || child.is("apply-to", ns::FASTEN) && child.has_child("retract", ns::RETRACT_0)
    };
    Some(
        message
            .children()
            .into_iter()
            .find(is_retraction)?
            .attr("id")?
            .to_owned(),
    )
}

/// The tombstone of a retracted message: its attributes, and the ids that a server gave it.
fn tombstone(message: &Stanza, retracted: &Element) -> Stanza {
    let children = message.children();
    let is_id = |child: &&Element| {
        child.is("stanza-id", ns::SID) || child.is("occupant-id", ns::OCCUPANT_ID)
    };
    let mut tombstone = message.clone();
    tombstone.set_children(children.iter().filter(is_id).chain([retracted]));
    tombstone
}

fn refuse_correction() -> Verdict {
    Verdict::Refuse(
        Condition::NotAllowed.text("This message was removed, so you cannot correct it."),
    )
}

fn on_incoming(cx: &mut Cx<'_, '_>, message: &mut Stanza) -> Verdict {
    // The archive has examined the messages that it took.
    if cx.delivery.archive_id.is_none() && corrects_retracted(cx, message) {
        return refuse_correction();
    }
    in_accounts::on_incoming(cx, message);
    if message.facts.contains(Facts::RETRACT) {
        retract_in_archive(cx, message);
    }
    Verdict::Pass
}

/// A message to the user's own account is handled when it arrives there.
fn on_sent(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Sent(message) = event else { return };
    let is_to_self = message.to.as_ref().is_none_or(|to| cx.session.is_own(to));
    if message.facts.contains(Facts::RETRACT) && !is_to_self {
        retract_in_archive(cx, message);
    }
}

/// Looks for the message that is retracted in the account's archive.
fn retract_in_archive(cx: &mut Cx<'_, '_>, message: &Stanza) {
    let is_direct = matches!(
        message.kind,
        Kind::Message(MessageType::Normal | MessageType::Chat)
    );
    let id = message
        .child("retract", ns::RETRACT)
        .and_then(|retract| Some(retract.attr("id")?.to_owned()));
    if let Some(id) = id.filter(|_| is_direct && cx.session.exists && !cx.session.anonymous) {
        in_accounts::remember(cx, message, [id.as_str()]);
        Search::new(cx, message, id, None).run(cx.session, cx.step);
    }
}

/// The search for a message by the `id` that its author gave it, and for its other
/// versions (XEP-0308).
struct Search {
    /// The id of the oldest version that is known.
    id: String,
    /// The corrections that were read, newest first: the id in the archive, the corrected id,
    /// and the tombstone.
    corrections: Vec<(u64, String, Stanza)>,
    from: BareJid,
    to: BareJid,
    /// The retraction, or the message that an administrator removes.
    retraction: Stanza,
    removal: Option<Removal>,
    retracted: Element,
    before: Option<u64>,
    is_of_peer: bool,
    remaining: usize,
    retries: u8,
}

impl Search {
    fn new(cx: &Cx<'_, '_>, message: &Stanza, id: String, removal: Option<Removal>) -> Self {
        let [from, to] = [&message.from, &message.to].map(|it| {
            it.as_ref()
                .map_or_else(|| cx.session.address.clone(), Jid::to_bare)
        });
        Self {
            id,
            from,
            to,
            retraction: message.clone(),
            retracted: retracted(
                message.id.as_deref().filter(|_| removal.is_none()),
                cx.step.date,
            ),
            corrections: vec![],
            before: None,
            retries: 0,
            is_of_peer: !is_own(cx, message),
            remaining: if removal.is_some() {
                SEARCHED_FOR_REMOVAL_MAX
            } else {
                SEARCHED_MAX
            },
            removal,
        }
    }

    /// Without enough budget the message stays in the archive. Clients hide it all the same,
    /// because the retraction is archived, too.
    fn run(mut self, session: &mut Session, step: &mut Step<'_, Session>) {
        let may_read = match self.is_of_peer {
            _ if self.removal.is_some() => true,
            true => {
                let class = usize::from(session.roster.contains(&self.from));
                let number =
                    crate::hash(step.options.quota_key(&self.from)) as usize % PEER_BUDGETS;
                session.transient().value::<PeerReads>().0[class][number].take(
                    1,
                    &PEER_READS,
                    step.now.since_origin(),
                )
            }
            false => session.try_charge_work(muster_proto::archive::reading_points(0), step),
        };
        if !may_read {
            return self.finish(None, &mut Cx::of_account(session, step));
        }
        let page = Page {
            before: self.before,
            limit: PAGE_SIZE,
            newest: true,
            ..Page::default()
        };
        let conversation = conversation::between(
            session.address.as_str(),
            self.from.as_str(),
            self.to.as_str(),
        );
        let entries = ARCHIVE.raw().tagged(&session.address, page, conversation);
        step.query(entries, move |session, reply, step| {
            let Ok(entries) = reply else {
                // The search is repeated when the earlier writes are stored, because then the store
                // is available again.
                self.retries += 1;
                if self.retries <= RETRIES_MAX {
                    step.persist_then(vec![], move |session, step| self.run(session, step));
                }
                return;
            };
            for (id, xml) in entries.iter().rev() {
                let is_named = attribute(xml, "id").is_some_and(|id| id == self.id)
                    && self
                        .removal
                        .as_ref()
                        .is_none_or(|removal| *id <= removal.entry);
                let is_relevant = (is_named || memchr::memmem::find(xml, b"replace").is_some())
                    && self.is_of_author(xml);
                let old = is_relevant.then(|| codecs::stanza(&ARCHIVE, &session.address, id, xml));
                let Some(old) = old.flatten() else { continue };
                if self.is_of_peer && self.is_of_other_occupant(&old) {
                    continue;
                }
                let tombstone = self.tombstone(&old);
                match versions::corrected(&old.to_element()) {
                    Some(corrected) => {
                        if is_named {
                            corrected.clone_into(&mut self.id);
                        }
                        self.corrections
                            .extend(tombstone.map(|it| (*id, corrected.to_owned(), it)));
                    }
                    None if is_named => {
                        return self.finish(
                            tombstone.map(|it| (*id, it)),
                            &mut Cx::of_account(session, step),
                        );
                    }
                    None => {}
                }
            }
            self.remaining = self.remaining.saturating_sub(PAGE_SIZE);
            self.before = entries.first().map(|(id, _)| *id);
            if entries.len() == PAGE_SIZE && self.remaining > 0 {
                self.run(session, step);
            } else {
                self.finish(None, &mut Cx::of_account(session, step));
            }
        });
    }

    /// Writes the tombstones of the original, if it was found, and of the
    /// corrections that lead to it.
    fn finish(self, original: Option<(u64, Stanza)>, cx: &mut Cx<'_, '_>) {
        let mut names = BTreeSet::from([self.id]);
        let mut tombstones = Vec::from_iter(original);
        for (id, corrected, tombstone) in self.corrections.into_iter().rev() {
            if names.contains(&corrected) {
                names.extend(tombstone.id.as_deref().map(str::to_owned));
                tombstones.push((id, tombstone));
            }
        }
        if let Some(removal) = self.removal {
            return removal.finish(&self.retraction, tombstones, cx);
        }
        if !tombstones.is_empty() {
            in_accounts::remember(cx, &self.retraction, names.iter().map(String::as_str));
            if cx.step.options.is_held(&cx.session.address) {
                return;
            }
            cx.step.persist(
                tombstones
                    .iter()
                    .map(|(id, it)| ARCHIVE.append(&cx.session.address, *id, it))
                    .collect(),
            );
        }
    }

    /// A retraction stays, unless an administrator removes it (§6).
    fn tombstone(&self, old: &Stanza) -> Option<Stanza> {
        let stays =
            || old.facts.contains(Facts::RETRACT) || old.child("retracted", ns::RETRACT).is_some();
        (self.removal.is_some() || !stays()).then(|| tombstone(old, &self.retracted))
    }

    /// Whether an archived message has the same sender and receiver as the retraction (§6).
    fn is_of_author(&self, xml: &[u8]) -> bool {
        let is = |name, user: &BareJid| {
            attribute(xml, name)
                .is_some_and(|address| address.split('/').next() == Some(user.as_str()))
        };
        is("from", &self.from) && is("to", &self.to)
    }

    /// All occupants of a room share its bare address. The occupant id identifies the author of a
    /// private message, or else the nickname does (§6).
    fn is_of_other_occupant(&self, old: &Stanza) -> bool {
        let id = |message: &Stanza| {
            message
                .child("occupant-id", ns::OCCUPANT_ID)
                .and_then(|it| it.attr("id").map(str::to_owned))
        };
        (old.facts | self.retraction.facts).contains(Facts::MUC_USER)
            && match id(old) {
                None => old.from != self.retraction.from,
                author => author != id(&self.retraction),
            }
    }
}

#[cfg(test)]
mod tests;
