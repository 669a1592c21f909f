//! A room (XEP-0045): occupants, configuration, affiliations and recent messages.
//!
//! `Room` is the state machine of one room address. `handle` takes an input, and `handle_stanza`
//! passes a stanza to the module for its kind. Replicated state changes through `commit`, which
//! records a `Change` for the backup node and applies it.
//!
//! A *persistent* room is also in the store, and a *temporary* room ends with its last occupant. A
//! new room is locked (`unlock.rs`). While the store writes a change of the configuration or the
//! affiliations, further such requests wait (`persist.rs`).
//!
//! A part that owns fields has its own type: `AffiliationLists`, `Occupants`, `History`,
//! `Invitations`, [`Budget`], `Granted`, `UserClasses` and `PendingStoreRequests`. A method belongs
//! to `Room` if it joins several parts or commits a change.
//!
//! The room numbers its events for [each journal](crate::events::journal), and stores the head,
//! which identifies the newest one.

mod access;
pub mod admin;
mod affiliation_lists;
pub mod affiliations;
mod anonymity;
pub mod archived;
mod archiving;
mod backlog;
mod bounces;
mod broadcast;
mod budget;
pub mod config;
mod creation;
pub mod declaration;
mod delayed_presence;
mod disco;
mod entry;
mod erasure;
mod errors;
mod features;
mod hidden;
pub mod history;
pub mod import;
mod imported_history;
pub mod inspection;
mod invite;
mod join;
mod kept_sessions;
mod key;
mod leave;
mod lost_sessions;
mod members;
mod message;
mod missed_messages;
pub(crate) mod moved;
mod nick_index;
pub mod occupants;
mod owner;
mod pending_broadcasts;
mod permissions;
mod persist;
pub(crate) mod quota;
mod reach;
mod register;
mod relay;
mod removal;
pub mod restore;
mod rules;
mod session_records;
mod settings;
mod shared_groups;
mod site_repair;
pub mod space;
mod store_requests;
mod stored_names;
mod subscriber_events;
mod subscriber_reads;
mod subscribers;
mod subscribing;
mod subscription_counts;
mod unaffiliated;
mod unlock;
mod versions;
mod voice;

use jid::{BareJid, FullJid, Jid};
use serde::{Deserialize, Serialize};

pub use crate::model::lists::{Listing, ROOM_OCCUPANTS, ROOMS};
pub use broadcast::deliver;
pub use budget::Budget;
pub use creation::{Creation, payload};
pub use erasure::{erasure_writes, is_archived_by};
pub(crate) use invite::report_direct_invitation;
pub(crate) use leave::room_lost_presence;
pub use missed_messages::{DESTROYED_ROOMS, MISSED_MESSAGES};
pub use persist::{AFFILIATIONS, MEMBERSHIPS, MOVED_ROOM, ROOM};
pub use quota::{PERSISTENT_ROOMS, QUOTA_REFERENCE};
pub use stored_names::KEY_STATE;

use crate::base::write_queue::{self, QueueState};
use crate::entities::events::{self, heads};
use crate::entities::hooks::state::StateKind;
use crate::entities::hooks::{
    FeatureChange, IqAnswer, RoomCx, RoomEvent, RoomFilter, State, States, Transient, UNANSWERED,
    Verdict,
};
use crate::entities::machine::{
    ClusterTime, Env, LostAddresses, Machine, RunningRequest, Step, Timestamp,
};
use crate::model::authorization::Requester;
use crate::model::events::journal;
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, MessageType, Stanza};
use crate::store::{Query, Reply, StoreError};
use affiliation_lists::AffiliationLists;
use affiliations::{Affiliation, Entry, Role};
use config::Config;
use history::{History, HistoryEntry};
use invite::{Invitation, Invitations};
use missed_messages::Recipients;
use occupants::{Occupant, Occupants};

/// A room. Its serialised form is its snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Room {
    /// The address of the room.
    pub address: BareJid,
    /// With `locked`, the serialised form of the [`Stage`]. Read both through [`Room::stage`].
    exists: bool,
    locked: bool,
    config: Config,
    subject: Subject,
    affiliations: AffiliationLists,
    pub(crate) occupants: Occupants,
    history: History,
    /// The state of features.
    pub features: States,
    /// When a locked room is unlocked automatically. `None` while the creator fills in the
    /// configuration form.
    opens_at: Option<ClusterTime>,
    invitations: Invitations,
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    #[serde(default, with = "crate::wire::Since::<{ crate::wire::NEXT }>")]
    pub steps: u64,
    #[serde(skip)]
    writing: store_requests::PendingStoreRequests,
    #[serde(skip)]
    findings: persist::Findings,
    /// The state of features that is not replicated.
    #[serde(skip)]
    pub transient: Transient,
    /// The rate limits of the users.
    #[serde(skip)]
    pub budget: Budget,
    #[serde(skip)]
    granted: shared_groups::Granted,
    #[serde(skip)]
    classes: rules::UserClasses,
    /// The sender of the present message, if a member writes from outside. It exists
    /// only within a step.
    #[serde(skip)]
    absent_sender: Option<Box<Occupant>>,
}

/// The stage in the life of a room. A destroyed room is `Absent` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Nobody has created the room.
    Absent,
    /// The creator has still to configure the room, so only its owners find it (§10.1).
    Locked,
    /// The room has its first configuration.
    Open,
}

/// The subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The message that set the subject, as occupants got it.
    pub message: Option<Stanza>,
    /// When the subject was set.
    pub at: Option<Timestamp>,
}

/// An input of the room.
pub enum Input {
    /// A stanza to the room or to an occupant. `from` is the full JID of a client, or the bare JID
    /// of an account or of the server.
    Stanza(Stanza),
    /// The sessions of these accounts ended with their node, so the accounts have left.
    AddressesLost(LostAddresses),
    /// The domain has become inactive.
    Shutdown,
    /// The room will be loaded from the store again, so all occupants must leave.
    Reload,
    /// The node has read a change of the shared groups that grant the room.
    GroupsChanged,
    /// A step of the repair after a cut from another site.
    Repair(crate::model::site::repair::Repair),
    /// The archive can exceed a limit.
    CheckArchive,
}

/// Changes of the room's state. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The room was created.
    Created {
        /// The initial configuration.
        config: Config,
        /// Whether the creator has still to configure the room.
        locked: bool,
    },
    /// An occupant entered, or another connection of an occupant. Or a hidden
    /// occupant became visible.
    Entered(Occupant),
    /// The presence of a connection changed.
    Presence(FullJid, Stanza),
    /// A connection left.
    Left(FullJid),
    /// An occupant changed its nickname: the old nickname and the new occupant JID.
    Renamed(String, FullJid),
    /// The new affiliation and role of an occupant, given by nickname.
    AffiliationAndRole(String, Affiliation, Role),
    /// The new affiliation of a user; `None` removes it.
    Affiliation(BareJid, Option<Entry>),
    /// The room has a new configuration and is unlocked.
    Configured(Config),
    /// The subject changed.
    Subject(Subject),
    /// A message was added to the history.
    MessageAdded(HistoryEntry),
    /// Removed messages were deleted from the store.
    Trimmed,
    /// The room was destroyed.
    Destroyed,
    /// The state of a feature changed.
    Feature(FeatureChange),
    /// When the locked room is unlocked automatically; `None`: it waits for its configuration.
    OpensAt(Option<ClusterTime>),
    /// An occupant invited a user.
    Invited(Invitation),
    /// An invitation was declined, or could not be delivered.
    InvitationClosed(Invitation),
    /// A message in the history was replaced by a tombstone.
    Replaced(HistoryEntry),
    /// A stanza was refused. The change only replicates its idempotency key.
    InputRecorded,
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    Steps(
        #[serde(with = "crate::wire::VariantSince::<{ crate::wire::NEXT }>")]
        crate::entities::next::Fragile,
    ),
}

/// The types in [`Room::features`] that the room itself uses.
pub(crate) fn state_kinds() -> Vec<StateKind> {
    vec![
        StateKind::of::<delayed_presence::DelayedPresence>(),
        StateKind::of::<kept_sessions::KeptSessions>(),
        StateKind::of::<key::RoomKey>(),
        StateKind::of::<lost_sessions::LostSessions>(),
        StateKind::of::<members::KeptNicks>(),
        StateKind::of::<Recipients>(),
        StateKind::of::<pending_broadcasts::PendingBroadcasts>(),
        StateKind::of::<quota::QuotaOwner>(),
        StateKind::of::<settings::Settings>(),
        StateKind::of::<site_repair::RestoredSessions>(),
        StateKind::of::<imported_history::ImportedHistory>(),
        StateKind::of::<subscribers::Announced>(),
        StateKind::of::<subscribers::Subscribers>(),
        StateKind::of::<versions::WantsVersions>(),
    ]
}

impl Machine for Room {
    type Input = Input;
    type Change = Change;

    fn load(address: &BareJid) -> Vec<Query> {
        persist::queries(address)
    }

    fn new(address: BareJid) -> Self {
        Self {
            address,
            exists: false,
            locked: false,
            config: Config::default(),
            subject: Subject::default(),
            affiliations: AffiliationLists::default(),
            occupants: Occupants::default(),
            history: History::default(),
            features: States::default(),
            opens_at: None,
            invitations: Invitations::default(),
            #[cfg(feature = "next-version")]
            steps: 0,
            writing: store_requests::PendingStoreRequests::default(),
            findings: persist::Findings::default(),
            transient: Transient::default(),
            budget: Budget::default(),
            granted: shared_groups::Granted::default(),
            classes: rules::UserClasses::default(),
            absent_sender: None,
        }
    }

    fn restore(&mut self, replies: Vec<Reply>) -> Result<(), StoreError> {
        // The first reply has the heads of the journals (`persist::queries`). They are restored
        // also if the room does not exist.
        let mut replies = replies.into_iter();
        let heads = replies.next();
        let stored = self.read_stored(replies.collect());
        let heads = heads.map_or(Ok(()), |it| {
            heads::restore(&mut self.features, self.address.as_str(), it)
        });

        // A room with an unreadable stored value refuses everything except its destruction.
        stored.and(heads).inspect_err(|_| self.close_damaged())
    }

    fn is_removal(&self, input: &Input, env: &Env<'_>) -> bool {
        matches!(input, Input::Stanza(iq) if self.is_destruction_by_admin(iq, env))
    }

    fn handle(&mut self, input: Input, step: &mut Step<'_, Self>) {
        // Shared groups and the operator's settings can have changed since the last input.
        self.notice_groups(step);
        self.follow_history_limit(step);

        match input {
            Input::GroupsChanged => self.follow_groups(step),
            Input::Stanza(stanza) => {
                let first = step.out.effects.len();
                self.handle_stanza(stanza, step);
                // Another site repeats this stanza after a recovery of this site. Its answers, and
                // its messages to addresses outside this site, must not be sent twice.
                if step.is_replay() {
                    step.discard_repeated(first);
                }
            }
            Input::AddressesLost(lost) => self.remove_lost_users(&lost, step),
            Input::Repair(repair) => self.repair(repair, step),
            Input::CheckArchive => self.check_archive(step),
            Input::Shutdown => self.shut_down(false, step),
            Input::Reload => self.shut_down(true, step),
        }
        #[cfg(feature = "next-version")]
        crate::entities::next::room(self, step);
    }

    /// Records a change of the room's state for the backup node, and applies it. Only
    /// `message_of_site` bypasses this function, for a sender that is an occupant
    /// during one message.
    fn commit(&mut self, change: Change, step: &mut Step<'_, Self>) {
        // Updates the index by which the removal of an account finds this room.
        self.index_references(&change, step);
        // `follow_rules` checks the new occupant against the delivery rules later.
        if let Change::Entered(occupant) = &change {
            self.classes.add(&occupant.user);
        }

        // `receivers` are the external receivers of events, such as webhooks.
        if !step.options.receivers.is_empty() {
            for (kind, details) in events::rooms::of_change(&change, &self.occupants) {
                events::rooms::emit(self, kind, |_| true, |_| details, step);
            }
        }

        step.record(&change);
        // With several sites, the room also stores which clients of other sites are in it.
        if step.options.sites.is_enabled() {
            self.apply_at_site(change, step)
        } else {
            self.apply(change)
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Created { config, locked } => {
                self.exists = true;
                self.locked = locked;
                self.config = config;
            }
            Change::Entered(occupant) => {
                self.invitations.accepted(&occupant.user);
                self.occupants.add_session(occupant);
            }
            Change::Presence(session, presence) => self.occupants.set_presence(&session, &presence),
            Change::Left(session) => self.occupants.remove_session(&session),
            Change::Renamed(nick, jid) => self.occupants.rename(&nick, &jid),
            Change::AffiliationAndRole(nick, affiliation, role) => {
                self.occupants.set(&nick, affiliation, role)
            }
            Change::Affiliation(user, entry) => self.affiliations.set(user, entry),
            Change::Configured(config) => {
                self.locked = false;
                self.opens_at = None;
                self.history.shrink(config.history_max);
                self.config = config;
            }
            Change::Subject(subject) => self.subject = subject,
            Change::MessageAdded(past) => self.history.push(past, self.config.history_max),
            Change::Trimmed => self.history.trimmed(),
            Change::Destroyed => self.reset(),
            Change::Feature(change) => self.features.apply(change),
            Change::OpensAt(at) => self.opens_at = at,
            Change::Invited(invitation) => self.invitations.open(invitation),
            Change::InvitationClosed(invitation) => self.invitations.close(&invitation),
            Change::Replaced(past) => self.history.replace(past),
            Change::InputRecorded => {}
            #[cfg(feature = "next-version")]
            Change::Steps(steps) => self.steps = steps.0,
        }
    }

    fn on_takeover(&mut self, writes: usize, step: &mut Step<'_, Self>) {
        // This node has become the owner after a failover. It lacks the list of recent private
        // messages, which `bounces.rs` needs.
        self.note_takeover(step);
        // The unfinished writes that this node repeats can contain older journal heads, so the
        // current heads are written after them. The empty change makes this step replicated.
        if let Some(heads) = heads::after_takeover(&self.address, &self.features, writes) {
            self.commit(Change::InputRecorded, step);
            step.persist(heads);
        }

        self.notice_groups(step);
    }

    fn prepare_repetition(&mut self, _: &Stanza) -> bool {
        self.writing.forget_requests();
        true
    }

    fn repeat_request(
        &mut self,
        request: RunningRequest,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        step.serve(request, |step| self.handle_stanza(stanza, step));
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        let own = [
            self.opens_at,
            self.budget.guessed_until(),
            self.granted.due(),
        ];
        own.into_iter()
            .flatten()
            .chain(self.features.next_timer())
            .min()
    }

    fn on_timer(&mut self, step: &mut Step<'_, Self>) {
        self.notice_groups(step);
        if self.granted.due().is_some_and(|at| at <= step.now) {
            self.follow_groups(step);
        }
        if self.opens_at.is_some_and(|at| at <= step.now) {
            self.open_with_defaults(step);
        }

        // Sends the broadcasts and presences that had to wait because of rate limits.
        self.announce_more(step);
        self.retry_delayed_presence(step);
        self.budget.forget_guesses(step.now);
        self.notify_features(&RoomEvent::Timer, step);
    }

    /// Whether the entity may end. An empty room stays in memory while it waits for the store, and
    /// while it must remember wrong passwords for their rate limit.
    fn is_idle(&self) -> bool {
        self.occupants.is_empty() && self.writing.is_done() && self.budget.guessed_until().is_none()
    }
}

impl Room {
    fn stage(&self) -> Stage {
        match (self.exists, self.locked) {
            (false, _) => Stage::Absent,
            (true, true) => Stage::Locked,
            (true, false) => Stage::Open,
        }
    }

    /// Whether the room has been created.
    pub fn exists(&self) -> bool {
        self.stage() != Stage::Absent
    }

    /// For everybody except its owners a locked room does not exist (§7.2.10).
    fn is_found_by(&self, user: &Requester, env: &Env<'_>) -> bool {
        match self.stage() {
            Stage::Absent => false,
            Stage::Locked => self.affiliation(user, env) >= Affiliation::Owner,
            Stage::Open => true,
        }
    }

    /// Handles a stanza, at once or after an answer of the store.
    fn handle_stanza(&mut self, mut stanza: Stanza, step: &mut Step<'_, Self>) {
        // `is_damaged`: the load found an unreadable stored value. The room's
        // destruction ends that.
        self.findings.is_damaged &= self.exists();
        if self.findings.is_damaged && !self.is_destruction_by_admin(&stanza, step) {
            return step.refuse(&stanza, Condition::InternalServerError);
        }

        // The archive must not change while a destruction copies it.
        let may_change = matches!(
            stanza.kind,
            Kind::Message(MessageType::Groupchat) | Kind::Iq(IqType::Set)
        );
        if may_change && self.writing.copy.is_some() {
            return self.defer_request(stanza, step);
        }

        // Messages are refused while the queue of writes to the store, or that of a journal, is
        // full. A temporary room stores no messages, so it refuses later. `InputRecorded`
        // replicates the idempotency key, so that a new owner node does not accept a repetition of
        // the refused stanza.
        if write_queue::refuses(step.queue, &stanza)
            && (self.config.persistent || step.queue == QueueState::Overfull)
        {
            self.commit(Change::InputRecorded, step);
            return step.refuse(&stanza, write_queue::refusal());
        }
        if write_queue::refuses(events::rooms::queue_state(self, &stanza, step), &stanza) {
            self.commit(Change::InputRecorded, step);
            return step.refuse(&stanza, journal::refusal());
        }

        // If a temporary room at this address ended with its node, the list of rooms still has it.
        self.unlist_lost_room(step);
        if !self.exists() && self.has_domain_quota(step) {
            // An earlier stanza waits for the quota, and may create the room.
            if self.writing.is_busy() {
                return self.defer_request(stanza, step);
            }
            // A shared group grants this room, and this stanza would create it (see below).
            if self.creates_granted(&stanza, step) {
                return self.with_domain_quota(stanza, step, |room, stanza, step| {
                    room.create_if_granted(&stanza, step);
                    room.handle_stanza(stanza, step);
                });
            }
        }

        // A room that a shared group grants to its members is created on first use.
        self.create_if_granted(&stanza, step);
        if self.exists() {
            // These do nothing unless the room lacks its secret key, or is empty and
            // has stored sessions.
            self.create_key(step);
            self.restore_kept_sessions(step);
            if self.subscriber_records().next().is_some() {
                self.announce_subscribers(step);
            }
        }

        // Removes the occupants that the operator's delivery rules no longer permit.
        self.follow_rules(step);
        let verdict = step.features.room_filter(
            RoomFilter::Incoming,
            &mut RoomCx { room: self, step },
            &mut stanza,
        );
        match verdict {
            Verdict::Pass => {}
            Verdict::Drop => return,
            Verdict::Refuse(error) => return step.refuse(&stanza, error),
        }

        if let Err(error) = events::rooms::on_stanza(self, &mut stanza, step) {
            self.commit(Change::InputRecorded, step);
            return step.refuse(&stanza, error);
        }

        let trace = stanza.trace;
        let before = step.out.effects.len();
        match stanza.kind {
            Kind::Presence(kind) => self.presence(kind, stanza, step),
            // `arrival` is set for a stanza from another site.
            Kind::Message(kind) if step.arrival.is_some() => {
                self.message_of_site(kind, stanza, step)
            }
            Kind::Message(kind) => self.message(kind, stanza, step),
            // An IQ to an occupant JID is forwarded to that occupant.
            Kind::Iq(kind) if stanza.to.as_ref().is_some_and(|to| to.is_full()) => {
                self.relay(kind, stanza, step);
            }
            Kind::Iq(kind) if stanza.is_request() => {
                // `serve` ties the step to the request, so that a new owner node can repeat an
                // unanswered request.
                step.serve(step.running(&stanza), |step| self.iq(kind, stanza, step));
            }
            Kind::Iq(_) => {}
        }

        // The stanzas that this one has caused get its mark for message tracing.
        broadcast::traced(trace, &mut step.out.effects[before..]);
    }

    /// An IQ to the room itself (§17.4).
    fn iq(&mut self, kind: IqType, iq: Stanza, step: &mut Step<'_, Self>) {
        let Some(from) = &iq.from else { return };
        let user = Requester::of(from);
        let payload = iq
            .payload
            .as_ref()
            .map(|payload| (&*payload.ns, &*payload.name));

        // The administration API creates a room with this request.
        if (kind, payload) == (IqType::Set, Some((ns::INSPECTION, "room")))
            && step.options.is_host_address(from)
        {
            return if self.exists() {
                self.create_by_admin(iq, step)
            } else {
                self.with_domain_quota(iq, step, Self::create_by_admin)
            };
        }

        if (kind, payload) == (IqType::Set, Some((ns::INSPECTION, declaration::REQUEST)))
            && step.options.is_host_address(from)
        {
            return self.declare(iq, step);
        }

        if (kind, payload) == (IqType::Set, Some((ns::MUCSUB, "subscribe"))) {
            return self.subscribe(iq, &user, step);
        }

        // The recipients of a destroyed room send these requests too, and an erasure reaches their
        // messages.
        let is_for_recipients = match payload {
            Some((ns::SUBSCRIBERS, _)) => true,
            Some((ns::INSPECTION, "erase")) => self.destroyed_until() > 0,
            _ => false,
        };
        if !is_for_recipients && !self.is_found_by(&user, step) {
            return step.refuse(&iq, errors::no_room());
        }

        match (kind, payload) {
            (IqType::Get, Some((ns::DISCO_INFO, "query"))) => self.disco_info(&iq, &user, step),
            (IqType::Get, Some((ns::DISCO_ITEMS, "query"))) => self.disco_items(&iq, &user, step),
            (IqType::Get, Some((ns::PING, "ping"))) => step.route(iq.result(None)),
            (IqType::Get, Some((ns::MUC_ADMIN, "query"))) => self.list(&iq, &user, step),
            (IqType::Get, Some((ns::MUC_OWNER, "query"))) => self.show_config(&iq, &user, step),
            (IqType::Get, Some((ns::REGISTER, "query"))) => {
                self.show_registration(&iq, &user, step)
            }
            // An account asks that one of its sessions stays in the room through a restart
            // (`kept_sessions.rs`).
            (IqType::Set, Some((ns::OCCUPANTS, "keep"))) => self.keep_session(&iq, step),
            (IqType::Get, Some((ns::MUCSUB, "subscriptions"))) => {
                self.list_subscribers(&iq, &user, step)
            }
            (IqType::Get, Some((ns::MUCSUB, _))) => {
                step.refuse(&iq, errors::malformed("its type must be set"))
            }
            (IqType::Get, Some((ns::SUBSCRIBERS, "read"))) => {
                self.read_for_subscriber(iq, user.account, step)
            }
            (
                IqType::Set,
                Some(
                    (ns::MUC_ADMIN | ns::MUC_OWNER | ns::REGISTER, "query")
                    | (ns::MUCSUB, "unsubscribe")
                    | (ns::SUBSCRIBERS, "finished"),
                ),
            ) if self.writing.is_busy() => {
                self.defer_request(iq, step);
            }
            (IqType::Set, Some((ns::SUBSCRIBERS, "finished"))) => {
                self.release_subscriber(&iq, &user, step)
            }
            (IqType::Set, Some((ns::MUCSUB, "unsubscribe"))) => self.unsubscribe(&iq, &user, step),
            (IqType::Set, Some((ns::MUC_ADMIN, "query"))) => self.administer(iq, &user, step),
            (IqType::Set, Some((ns::MUC_OWNER, "query"))) => {
                self.handle_owner_request(iq, &user, step)
            }
            (IqType::Set, Some((ns::REGISTER, "query"))) => self.register(iq, &user, step),
            _ => {
                let answer = step
                    .features
                    .answer_for_room(&mut RoomCx { room: self, step }, &iq);
                match answer {
                    Some(IqAnswer::Result(payload)) => step.route(iq.result(payload.as_ref())),
                    Some(IqAnswer::Error(error)) => step.refuse(&iq, error),
                    Some(IqAnswer::Deferred) => {}
                    None => step.refuse(&iq, UNANSWERED.text("Rooms do not offer this.")),
                }
            }
        }
    }

    /// The number of records in the state of the room: occupants, affiliations, subscribers and
    /// messages.
    pub fn records(&self) -> usize {
        self.occupants.session_count()
            + self.affiliations.len()
            + self.subscriber_record_count()
            + self.history.iter().count()
    }

    /// Takes out the state that a snapshot lacks, before the entity compresses a quiet room.
    /// Returns a closure that puts that state back into the room after it is restored from the
    /// snapshot. Returns `None`, so that the room stays active, while the rate limit of a user
    /// has not recovered.
    pub fn take_transient(&mut self, now: ClusterTime) -> Option<impl FnOnce(&mut Self) + use<>> {
        use std::mem::take;
        let budget = self.budget.take_if_recovered(now)?;
        let writing = take(&mut self.writing);
        let findings = take(&mut self.findings);
        let transient = take(&mut self.transient);
        let granted = take(&mut self.granted);
        let classes = take(&mut self.classes);

        Some(move |room: &mut Self| {
            room.budget = budget;
            room.writing = writing;
            room.findings = findings;
            room.transient = transient;
            room.granted = granted;
            room.classes = classes;
        })
    }

    /// The number of occupants.
    pub fn occupant_count(&self) -> usize {
        self.occupants.len()
    }

    /// The occupant who sent a stanza.
    pub fn sender(&self, stanza: &Stanza) -> Option<&Occupant> {
        self.absent_sender
            .as_deref()
            .or_else(|| self.occupants.by_session(stanza.from.as_ref()?))
    }

    /// The occupant who wrote a message that the room sends.
    pub fn author_of(&self, message: &Stanza) -> Option<&Occupant> {
        let nick = message.from.as_ref()?.resource()?.as_str();
        self.absent_sender
            .as_deref()
            .filter(|it| it.nick() == nick)
            .or_else(|| self.occupants.by_nickname(nick))
    }

    /// Whether a user is in the room with any client.
    pub fn has_user(&self, user: &BareJid) -> bool {
        self.occupants.of_user(user).next().is_some()
    }

    /// The addresses of a user's clients in the room.
    pub fn clients_of(&self, user: &BareJid) -> impl Iterator<Item = Jid> {
        let sessions = self.occupants.of_user(user).flat_map(|it| &it.sessions);
        sessions.map(|it| it.jid.clone().into())
    }

    /// Whether a client is in the room.
    pub fn has_client(&self, client: &Jid) -> bool {
        self.occupants.by_session(client).is_some()
    }

    /// The id of the newest message in the history. Before the first one, it can be that of a
    /// destroyed room (`missed_messages.rs`).
    pub fn newest_message_id(&self) -> u64 {
        self.history.last_id().max(self.destroyed_until())
    }

    /// The id that the next message gets in the history.
    pub(crate) fn next_message_id(&self, now: Timestamp) -> u64 {
        let next_id = |last| crate::model::archive::next_id(last, now);
        if !self.has_subscribers() {
            return next_id(self.newest_message_id());
        }

        // The archives of subscribers merge these ids with others. So each room begins at another
        // place within the millisecond.
        let place = u64::from(muster_ids::Slot::of(self.address.as_str().as_bytes()).0) % 900 + 50;
        next_id(self.newest_message_id().max(next_id(0) + place))
    }

    /// Whether the room remains after the last occupant has left.
    pub fn is_persistent(&self) -> bool {
        self.config.persistent
    }

    /// The configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The occupant with this nickname.
    pub fn occupant(&self, nick: &str) -> Option<&Occupant> {
        self.occupants.by_nickname(nick)
    }

    /// Returns a destroyed room to the state of a room that does not exist.
    fn reset(&mut self) {
        self.exists = false;
        self.locked = false;
        self.config = Config::default();
        self.subject = Subject::default();
        self.affiliations = AffiliationLists::default();
        self.occupants = Occupants::default();
        self.history = History::default();
        // The heads of the journals and the recipients outlive the room.
        let recipients = FeatureChange::replace::<Recipients>(self.features.json(Recipients::NAME));
        self.features = events::surviving(&self.features);
        self.features.apply(recipients);
        self.transient = Transient::default();
        self.opens_at = None;
        self.invitations = Invitations::default();
    }
}

/// The nickname in the address of a stanza.
fn addressee(stanza: &Stanza) -> Option<&str> {
    Some(stanza.to.as_ref()?.resource()?.as_str())
}
