//! The state machine of the session entity: one account in use, with its bound
//! resources and its roster.
//!
//! The entity runs on the account's owner node. Each input or timer is one step. A step changes
//! replicated state only by committing a `Change`, which the backup node applies too. After a
//! failover the backup node becomes the owner, and calls `on_takeover`. The server itself sends
//! [orders](crate::machine::Order), such as the removal of the account.
//!
//! Every step ends with `finish_step` (`transient.rs`). It charges broadcasts to the account,
//! delivers answers to the account's own clients, and counts open queries. Flow control can defer
//! stanzas (`pacing.rs`).

mod apply;
mod archiving;
pub mod attention;
mod backlog;
mod binding;
pub mod bounces;
pub(crate) mod budget;
mod charges;
mod client;
mod closing;
pub(crate) mod daily_quota;
pub mod delivery;
mod directed_presence;
mod erasure;
mod eviction;
mod excerpt;
pub(crate) mod guests;
mod hidden_presence;
mod iq;
mod negotiation;
pub mod offline;
mod offline_delivery;
mod pacing;
mod preapproval;
mod presence;
pub mod published_presence;
mod queued_messages;
mod removal;
pub mod repetitions;
pub mod resources;
mod restored_contacts;
mod resume;
mod returned_messages;
pub mod roster;
mod rules;
mod shared_groups;
mod site_repair;
pub mod sleeping;
pub(crate) mod stored_copies;
pub mod strangers;
pub mod stream_management;
pub mod submission;
pub mod submitted_requests;
mod subscribed_archives;
pub(crate) mod subscribed_rooms;
mod subscribing;
pub mod subscription;
pub mod subscription_repair;
mod subscription_requests;
mod suspension;
mod transient;
mod unacked;
mod unloaded;
pub mod unreplicated;
pub mod verifiers;
mod waiting;
mod withdrawal;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::entities::events::{heads, sessions};
use crate::entities::hooks::state::StateKind;
use crate::entities::hooks::{Cx, Event, FEATURES, FeatureChange, States};
use crate::entities::machine::{
    ClusterTime, Env, Input, Machine, Order, RunningRequest, SessionId, SocketId, Step, Undo,
    answers,
};
use crate::entities::pubsub::Nodes;
use crate::entities::sm_queue::{Detached, SmQueue, UnackedStanza};
use crate::model::archive::ARCHIVE;
use crate::model::events::journal::JOURNAL_HEADS;
use crate::stanza::Stanza;
use crate::store::{Page, Query, Reply, StoreError};
use offline::OFFLINE;
use roster::{REQUESTS, ROSTER};
use stream_management::ExpiredResources;

pub use crate::entities::machine::SmEvent;
pub use erasure::erasure_writes;
pub use excerpt::{Excerpt, PRESENCE_ONLY};
pub use guests::indirect_receivers;
pub use negotiation::manage;
pub use offline::Offline;
pub use pacing::{ProbeScope, REPORT_ID};
pub use presence::gone_presence;
pub use queued_messages::QueuedMessages;
pub use removal::Generation;
pub use resources::{Resource, Resources};
pub use roster::{Item, Roster};
pub use subscription_requests::SubscriptionRequests;
use transient::TransientState;
pub use unloaded::Unloaded;

/// The state of a session entity: an account with the sessions of all its clients. Serialised, it
/// is its own snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    /// The address of the account.
    pub address: BareJid,
    /// Whether the account exists (an anonymous one does while it is bound).
    pub exists: bool,
    /// Logged in by SASL ANONYMOUS: nothing of it is stored.
    pub anonymous: bool,
    /// Bound resources, oldest first.
    pub resources: Resources,
    /// The contacts of the account.
    pub roster: Roster,
    /// Requests for a subscription that the user has not answered, by contact (RFC 6121 §3.1.3).
    pub requests: SubscriptionRequests,
    /// Messages that wait in the store.
    pub offline: Offline,
    /// The greatest number given to a session so far.
    sid_last: SessionId,
    /// Managed sessions that have expired recently.
    expired: ExpiredResources,
    /// The last number given to a message with copies in the queues of several clients.
    last_shared_number: u64,
    /// The id of the newest message in the account's archive (XEP-0313).
    pub last_archive_id: u64,
    /// The state of features for the account.
    pub features: States,
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    #[serde(default, with = "crate::wire::Since::<{ crate::wire::NEXT }>")]
    pub(crate) steps: u64,
    /// Operations in progress. They are not state, so they are not replicated.
    #[serde(skip)]
    pub(crate) transient: TransientState,
}

/// Records of a session's log. Variants are only appended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// The account was created after this machine was loaded.
    Exists,
    /// A resource was bound; `true`: of an anonymous account.
    Bound(Resource, bool),
    /// A resource is gone.
    Unbound(SessionId),
    /// A client's stream is managed from now on.
    Managed(SessionId, SmQueue),
    /// The stanzas of a managed client were handled up to this number.
    InboundHandled(SessionId, u32),
    /// A stanza was sent to the client.
    Sent(SessionId, UnackedStanza),
    /// The client has handled the stanzas up to this number.
    Acked(SessionId, u32),
    /// A client without stream management has received the shared message with this number.
    SharedReceived(u64),
    /// A managed client has no connection.
    Detached(SessionId, Detached),
    /// The client continues on this connection, and has handled the server's stanzas
    /// up to this number.
    Attached(SessionId, SocketId, u32),
    /// The time limit for resumption of a session has passed.
    Expired(stream_management::ExpiredResource),
    /// Sessions that ended before this time are removed from the list.
    ExpiredPruned(ClusterTime),
    /// A resource has sent a presence: it is available with this priority, or `None`: unavailable.
    Presence(SessionId, Option<(Stanza, i8)>),
    /// A resource has asked for the roster.
    Interested(SessionId),
    /// A resource has sent directed presence there; `false`: unavailable presence.
    Directed(SessionId, Jid, bool),
    /// A roster item was set or removed.
    Item(BareJid, Option<Item>),
    /// A request for a subscription waits, or was answered.
    Request(BareJid, Option<Stanza>),
    /// A message was added to the offline store with this id.
    OfflineStored(u64),
    /// An offline message was deleted, or delivered from memory during an outage of the store. It
    /// is not counted any more.
    OfflineBypassed,
    /// This number of offline messages, up to this id, was sent to clients.
    OfflineSent(u64, u64),
    /// The account was removed.
    Removed,
    /// A message was refused, or reached a client that did not expect it. The change only
    /// replicates its idempotency key.
    InputRecorded,
    /// A message was archived under this id.
    Archived(u64),
    /// The state of a feature for the account has changed.
    Feature(FeatureChange),
    /// The state of a feature for a client has changed.
    ClientFeature(SessionId, FeatureChange),
    /// A client has confirmed the offline messages up to this id.
    OfflineConfirmed(u64),
    /// No client has confirmed the offline messages after this id, so they will be sent again.
    OfflineRequeued(u64),
    /// The groups whose members are contacts of the account have changed.
    Shared(Vec<roster::ListUpdate>),
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    Steps(
        #[serde(with = "crate::wire::VariantSince::<{ crate::wire::NEXT }>")]
        crate::entities::next::Fragile,
    ),
}

/// The types in [`Session::features`] and [`Resource::features`] that the session itself uses.
pub(crate) fn state_kinds() -> Vec<StateKind> {
    let mut kinds = vec![
        StateKind::of::<closing::Closing>(),
        StateKind::of::<daily_quota::DailyUsage>(),
        StateKind::of::<negotiation::ReadsArchive>(),
        StateKind::of::<pacing::DeferredWork>(),
        StateKind::of::<published_presence::PublishedPresence>(),
        StateKind::of::<returned_messages::Releasing>(),
        StateKind::of::<returned_messages::StoredWrappers>(),
        StateKind::of::<rules::SeparatedContacts>(),
        StateKind::of::<stored_copies::StoredCopies>(),
        StateKind::of::<strangers::OfflineSenders>(),
        StateKind::of::<submission::RefusedSubmissions>(),
        StateKind::of::<submitted_requests::PendingRequests>(),
        StateKind::of::<subscribed_rooms::Behind>(),
        StateKind::of::<subscribed_rooms::SubscribedRooms>(),
        StateKind::of::<suspension::Disabled>(),
        StateKind::of::<unreplicated::StalePresence>(),
        StateKind::of::<verifiers::KeptVerifier>(),
        StateKind::of::<Generation>(),
        StateKind::of::<crate::entities::events::LastEvent>(),
        StateKind::of::<sessions::AnnouncedSessions>(),
        StateKind::of::<Nodes>(),
        StateKind::of::<crate::entities::pubsub::last::DelayedItems>(),
    ];
    kinds.extend(site_repair::state_kinds());
    kinds
}

/// Memory of nodes that counts as one record, in bytes.
const RECORD_BYTES: usize = 64;

impl Session {
    /// Whether `jid` is an address of this account.
    pub fn is_own(&self, jid: &Jid) -> bool {
        pacing::belongs_to(jid, &self.address)
    }

    /// The number of records in the state of the account: contacts, and stanzas that clients have
    /// not acknowledged. A service has the nodes of its users.
    ///
    /// The runtime uses this number as the size of the entity, for example to decide
    /// whether to compress it.
    pub fn records(&self) -> usize {
        let unacked: usize = self
            .resources
            .queues()
            .map(|managed| managed.queue.len())
            .sum();
        let nodes = self
            .features
            .get::<Nodes>()
            .map_or(0, |nodes| nodes.memory() / RECORD_BYTES);

        self.roster.len_max() + unacked + nodes
    }

    /// Reads the account's record. Call it after the states of features are restored.
    fn restore_credentials(&mut self, account: &Reply) {
        let credentials = crate::model::accounts::stored::account(&self.address, account);
        self.exists = credentials.is_some();

        // The generation distinguishes this account from an earlier one with the same address.
        for change in credentials.iter().filter_map(removal::generation) {
            self.features.apply(change);
        }

        if credentials.is_some_and(|found| found.disabled) {
            self.features
                .apply(FeatureChange::new::<suspension::Disabled>(&true));
        }
    }
}

impl Machine for Session {
    type Input = Input;
    type Change = Change;

    fn load(address: &BareJid) -> Vec<Query> {
        let newest = Page {
            limit: 1,
            newest: true,
            ..Page::default()
        };

        vec![
            Query::Map(ROSTER.key(address)),
            Query::Map(REQUESTS.key(address)),
            Query::Count(OFFLINE.key(address)),
            Query::Page(OFFLINE.key(address), newest.clone()),
            Query::Page(ARCHIVE.key(address), newest),
            Query::Map(FEATURES.key(address)),
            Query::Map(JOURNAL_HEADS.key(address)),
        ]
    }

    fn new(address: BareJid) -> Self {
        Self {
            address,
            exists: false,
            anonymous: false,
            resources: Resources::default(),
            roster: Roster::default(),
            requests: SubscriptionRequests::default(),
            offline: Offline::default(),
            sid_last: SessionId::default(),
            expired: ExpiredResources::default(),
            last_shared_number: 0,
            last_archive_id: 0,
            features: States::default(),
            #[cfg(feature = "next-version")]
            steps: 0,
            transient: TransientState::just_loaded(),
        }
    }

    fn restore(&mut self, replies: Vec<Reply>) -> Result<(), StoreError> {
        // The first reply is the account's record. The others answer the queries
        // of `load`, in order.
        let [
            account,
            roster,
            requests,
            waiting,
            offline,
            archive,
            states,
            heads,
        ] = answers(replies)?;

        let owner = self.address.as_str();
        let newest_id = |page: Reply| {
            page.into_page()
                .map(|entries| entries.last().map_or(0, |(id, _)| *id))
        };

        self.roster = ROSTER.decode(owner, roster)?.into_iter().collect();
        for (contact, request) in REQUESTS.decode(owner, requests)? {
            self.requests.set(contact, Some(request));
        }
        self.offline = Offline::stored(waiting.into_count()?, newest_id(offline)?);
        self.last_archive_id = newest_id(archive)?;
        self.features.restore(owner, states.into_map()?)?;
        // A journal is a receiver of events that are chained by hashes. Its head is the
        // account's newest link.
        heads::restore(&mut self.features, owner, heads)?;

        self.restore_credentials(&account);
        Ok(())
    }

    /// Whether the input erases the account's stored data, whatever is stored.
    fn is_removal(&self, input: &Input, _: &Env<'_>) -> bool {
        matches!(input, Input::Order(Order::Remove))
    }

    fn handle(&mut self, input: Input, step: &mut Step<'_, Self>) {
        let first = step.out.effects.len();
        self.transient.queuing.begin_step();
        // If the shared groups have changed, the roster follows now or in a timer.
        self.notice_groups(step);

        let is_stanza_of_client = matches!(
            input,
            Input::Client { .. }
                | Input::SmEvent {
                    event: SmEvent::Stanza(..),
                    ..
                }
        );

        // Sessions that were lost with their nodes still owe their last events to
        // external receivers.
        if self.transient.is_just_loaded || matches!(input, Input::Login { .. } | Input::Order(_)) {
            sessions::end_lost(&mut Cx::of_account(self, step));
        }

        self.take_orphans(&input, step);

        match input {
            Input::Login {
                socket,
                request,
                instead_of,
            } => {
                // The order that has disabled the account can overtake a login that was
                // checked before it.
                if self.is_disabled() {
                    self.check_state(None, step);
                }
                self.handle_session_request(socket, request, instead_of, step)
            }
            Input::Client { sid, stanza } => self.on_client_stanza(sid, stanza, step),
            Input::SmEvent { sid, socket, event } => self.handle_sm_event(sid, socket, event, step),
            Input::Reattach {
                sid,
                socket,
                last_written,
            } => self.reattach(sid, socket, last_written, step),
            Input::Closed { socket, resumable } => self.closed(socket, resumable, step),
            // The owner asks once an hour for a check of the devices that stay in rooms
            // without a session.
            Input::Stanza(stanza) if sleeping::is_check_request(&stanza, &self.address) => {
                self.check_sleeping_devices(step)
            }
            // A probe can wait here until this node knows a new shared group (`shared_groups.rs`).
            Input::Stanza(stanza) => self.receive_or_hold(stanza, step),
            Input::Bundle(stanzas) => {
                for stanza in stanzas {
                    self.receive(stanza, step);
                }
            }
            // This message was unacknowledged when the entity stopped, and the snapshot
            // could not be used.
            Input::Undelivered(stanza) => self.redeliver_saved(stanza, step),
            Input::GroupsChanged => {
                self.expire_publication(step);
                self.follow_groups(step);
            }
            Input::Repair(repair) => self.repair(repair, step),
            Input::NodeLost(node) => self.node_lost(node, step),
            Input::AddressesLost(lost) => {
                self.contacts_lost(&lost, step);
                self.rooms_lost(&lost, step);
            }
            Input::Order(Order::Remove) => self.remove(step),
            Input::Order(Order::Revoke(revocation)) => self.revoke(&revocation, step),
            Input::Order(Order::Forget(account)) => self.forget_account(&account, step),
            Input::Order(Order::RestoreContact(contact)) => self.restore_contact(&contact, step),
            Input::Order(Order::LogOut(device)) => self.log_out(device, step),
            Input::Order(Order::Relocate) => self.end_for_move(step),
            Input::Order(Order::EndStreams) => self.end_streams(step),
            Input::Order(Order::EndResource(name)) => self.end_resource(&name, step),
            Input::Order(Order::CheckSessions) => {
                sessions::check_index(&mut Cx::of_account(self, step))
            }
            Input::Order(Order::CheckState(change)) => self.check_state(Some(change), step),
            // The domain was suspended or is being removed. This is not the shutdown of a node.
            Input::Shutdown => self.end_if_inactive(step),
            Input::Order(Order::CheckArchive) if self.exists => {
                crate::entities::archive::check_limits(self, step)
            }
            Input::Order(Order::Unreachable(_) | Order::Partition(_) | Order::CheckArchive)
            | Input::Outbox(_) => {}
            #[cfg(feature = "next-version")]
            Input::Order(Order::Steps(_)) => {}
        }

        self.transient.is_just_loaded = false;
        // `delivered` names the clients that got this input from a former owner. It does not apply
        // to the deferred work below.
        step.out.delivered.clear();
        // The step for a client's stanza must have the same changes when it is repeated, so it
        // releases no deferred work.
        if !is_stanza_of_client {
            self.release_deferred(step);
        }

        self.finish_step(first, step);
        #[cfg(feature = "next-version")]
        crate::entities::next::session(self, step);
    }

    fn apply(&mut self, change: Change) {
        self.apply_change(change);
    }

    /// Continues the work of a dead owner. `writes` is the number of its writes that the entity
    /// still repeats. This is called again when that number has decreased.
    fn on_takeover(&mut self, writes: usize, step: &mut Step<'_, Self>) {
        let first = step.out.effects.len();
        self.transient.delivery.set_repeated_writes(writes);
        // For some seconds, connections repeat their unconfirmed stanzas. No new login may replace
        // their sessions until then.
        self.transient.repetitions.begin(step.now);

        // The repeated writes can contain older heads of the journals, so the current heads are
        // written after them.
        if let Some(heads) = heads::after_takeover(&self.address, &self.features, writes) {
            self.commit(Change::InputRecorded, step);
            step.persist(heads);
        }

        // The former owner has sent offline messages that no client has confirmed. The connections
        // are asked for a report again. Without a client, the messages wait again.
        if self.offline.is_unconfirmed() && !self.resources.message_receivers().is_empty() {
            self.await_written(self.offline.last_sent(), step)
        } else {
            self.requeue_unconfirmed(step)
        }

        self.deliver_offline(step);
        self.follow_groups(step);
        self.inherit_deferred(step);
        self.finish_step(first, step);
    }

    fn prepare_repetition(&mut self, iq: &Stanza) -> bool {
        self.can_repeat(iq)
    }

    fn undo(&mut self, undo: Undo, step: &mut Step<'_, Self>) -> bool {
        self.revert(undo, step)
    }

    /// Runs a request again that a dead owner had not answered.
    fn repeat_request(&mut self, request: RunningRequest, iq: Stanza, step: &mut Step<'_, Self>) {
        let first = step.out.effects.len();
        let address_kind = self.address_kind(iq.to.as_ref(), step);

        step.serve(request, |step| {
            if self.can_repeat(&iq) {
                self.serve_request(address_kind, &iq, step);
            }
        });

        self.finish_step(first, step);
    }

    /// Whether the entity can end, and later be loaded from the store without a difference.
    fn is_idle(&self) -> bool {
        self.resources.is_empty()
            && self.expired.next_timer().is_none()
            && self.features.next_timer().is_none()
            && self.transient.is_idle()
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        // This calls the inherent method in `resume.rs`, and is no recursion.
        self.next_timer()
    }

    fn on_timer(&mut self, step: &mut Step<'_, Self>) {
        let first = step.out.effects.len();
        self.expire_all(step);
        self.expire_publication(step);
        self.expire_submitted(step);
        self.store_daily_usage(step);
        self.retry_delivery(step);
        self.store_due_copies(step);
        // The next three calls forget a recovered allowance for entering rooms, follow changed
        // shared groups, and show clients of other sites as unavailable if their presence was
        // not repeated in time.
        self.transient.budget.expire_reserve(step);
        self.on_groups_timer(step);
        self.hide_doubted(step);
        self.release_deferred(step);
        self.notify_features(None, &Event::Timer, step);

        self.finish_step(first, step);
    }
}
