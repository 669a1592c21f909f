//! The requests to the store for accounts that are not in memory. Presence causes none, and
//! probes share one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use jid::BareJid;
use muster_cluster::{Epoch, Incarnation, Role, Slot, State, ViewRegister};
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::hooks::{Feature, Features, Filter, Hooks, Spec, Verdict};
use muster_proto::machine::Machine;
use muster_proto::options::Limits;
use muster_proto::session::Session;
use muster_proto::session::roster::ROSTER;
use muster_proto::stanza::{Kind, PresenceType, Stanza};
use muster_proto::store::{Query, Reply, Write};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::says;
use crate::connection::tests::{client, hears};
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, CompletionState, DeliveryContext, IdempotencyKey};
use crate::delivery::key_source::KeySource;
use crate::delivery::tracker::DeliveryTracker;
use crate::message::body::EntitySnapshot;
use crate::message::call::Call;
use crate::storage::{
    Backend, Batch, BatchId, CompressedArchives, Memory, MeteredStorage, Pending, RetryingStorage,
    Storage,
};
use crate::testing;

const ROMEO: &str = "romeo@capulet.lit";
const JULIET: &str = "juliet@capulet.lit";
const PRESENCE: &str = "<presence from='romeo@capulet.lit/orchard' to='juliet@capulet.lit'/>";

type HeldAnswer = Box<dyn FnOnce(Result<(), muster_proto::store::StoreError>) + Send>;

/// A backend that counts its requests.
#[derive(Default)]
struct CountingStore {
    memory: Memory,
    requests: AtomicUsize,
    /// The queries in all combined requests.
    queries: AtomicUsize,
    /// While this exists, it keeps the answers to writes.
    held: Mutex<Option<Vec<HeldAnswer>>>,
}

impl CountingStore {
    fn count(&self) -> &Memory {
        self.requests.fetch_add(1, Ordering::Relaxed);
        &self.memory
    }

    /// The number of requests since the last call.
    fn take(&self) -> usize {
        self.requests.swap(0, Ordering::Relaxed)
    }
}

#[async_trait]
impl Storage for CountingStore {
    fn query(&self, query: Query) -> Pending<Reply> {
        self.count().query(query)
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        self.queries.fetch_add(queries.len(), Ordering::Relaxed);
        self.count().query_all(queries)
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        self.count().write(batch)
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.memory.register()
    }

    fn is_reachable(&self) -> bool {
        true
    }

    fn waiting(&self) -> usize {
        0
    }

    async fn close(&self) {}
}

impl Backend for CountingStore {
    fn write_once(&self, batch_id: BatchId, batch: Arc<Batch>) -> Pending<()> {
        let written = self.count().write_once(batch_id, batch);
        let Some(held) = &mut *self.held.lock() else {
            return written;
        };
        let (answer, pending) = Pending::later();
        held.push(Box::new(answer));
        pending
    }
}

/// Records the kinds of the stanzas that reach Juliet's account.
#[derive(Clone, Default)]
struct Received(Arc<Mutex<Vec<Kind>>>);

impl Feature for Received {
    fn spec(&self) -> Spec {
        Spec {
            name: "received",
            version: "",
            title: "",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        let received = self.0.clone();
        hooks.filter(Filter::ToAccount, move |cx, stanza| {
            received
                .lock()
                .extend((cx.session.address.as_str() == JULIET).then_some(stanza.kind));
            Verdict::Pass
        });
    }
}

/// A node with all features, whose store has the layers of a real one.
struct Node {
    context: Arc<NodeContext>,
    store: Arc<CountingStore>,
    received: Received,
}

impl Node {
    async fn start() -> Self {
        let store = Arc::new(CountingStore::default());
        let received = Received::default();
        let retrying =
            RetryingStorage::without_thread(store.clone(), 1 << 24, Duration::from_secs(10));
        let layers =
            CompressedArchives::new(Arc::new(MeteredStorage::new(Arc::new(retrying))), true);
        let mut features = muster_features::all();
        features.push(Box::new(received.clone()));
        let context = testing::context_with_store(
            Arc::new(layers),
            Features::new(features),
            Limits::default(),
        );
        Self {
            context: context.await,
            store,
            received,
        }
    }

    /// Gives Romeo this number of mutual contacts, and binds his client.
    async fn with_contacts(count: usize) -> (Self, TcpStream) {
        let node = Self::start().await;
        let item = |owner: &str, contact: &str| {
            let both = br#"{"to":true,"from":true}"#.to_vec();
            Write::SetField(ROSTER.key(owner), contact.to_owned(), both)
        };
        let writes = (0..count).map(contact).flat_map(|contact| {
            let account = Write::Put(CREDENTIALS.key(contact.as_str()), b"{}".to_vec());
            [account, item(ROMEO, &contact), item(&contact, ROMEO)]
        });
        node.write(writes.collect()).await;
        let romeo = client(&node.context).await;
        node.store.take();
        (node, romeo)
    }

    async fn write(&self, writes: Vec<Write>) {
        self.store
            .memory
            .write(Batch::unfenced(writes))
            .await
            .unwrap();
    }

    fn accounts_in_memory(&self) -> usize {
        self.context.kinds.of::<Session>().count()
    }

    async fn until_presence_arrives(&self) {
        until(|| {
            self.received
                .0
                .lock()
                .contains(&Kind::Presence(PresenceType::Available))
        })
        .await;
    }
}

fn contact(number: usize) -> String {
    format!("c{number:04}@capulet.lit")
}

async fn until(is_reached: impl Fn() -> bool) {
    let reached = async {
        while !is_reached() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(muster_kit::WAIT_TIME_MAX, reached)
        .await
        .expect("the state is reached");
}

/// Sends the initial presence, and reads until each contact has answered.
async fn come_online(romeo: &mut TcpStream, contacts: usize) -> String {
    romeo.write_all(b"<presence/>").await.unwrap();
    let mut heard = String::new();
    while heard.matches("type='un").count() < contacts || !heard.ends_with('>') {
        heard += &hears(romeo, ">").await;
    }
    heard
}

/// Sends a stanza, and waits until the session has handled it.
async fn send(romeo: &mut TcpStream, xml: &str) {
    let ping = "<iq type='get' id='end' to='capulet.lit'><ping xmlns='urn:xmpp:ping'/></iq>";
    romeo
        .write_all(format!("{xml}{ping}").as_bytes())
        .await
        .unwrap();
    hears(romeo, "id='end'").await;
}

#[test]
fn a_login_reads_each_offline_contact_once() {
    actix::System::new().block_on(async {
        let (node, mut romeo) = Node::with_contacts(1_000).await;
        node.store.queries.store(0, Ordering::Relaxed);
        let heard = come_online(&mut romeo, 1_000).await;
        assert_eq!(heard.matches("type='unavailable'").count(), 1_000);
        assert_eq!(node.store.queries.load(Ordering::Relaxed), 3 * 1_000);
        assert!(node.store.take() <= 50, "contacts share their requests");
        assert_eq!(node.accounts_in_memory(), 1);
    });
}

#[test]
fn a_probe_for_a_removed_account_or_a_former_contact_is_refused_after_one_read() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        node.store.take();
        for account in ["nobody@capulet.lit", ROMEO] {
            says(
                &node.context,
                &format!("<presence type='probe' from='{JULIET}/balcony' to='{account}'/>"),
            );
        }
        until(|| *node.received.0.lock() == [Kind::Presence(PresenceType::Unsubscribed); 2]).await;
        assert_eq!(node.store.take(), 2, "the answers load Juliet's account");
    });
}

#[test]
fn a_status_change_and_a_logout_cause_no_request_for_offline_contacts() {
    actix::System::new().block_on(async {
        let (node, mut romeo) = Node::with_contacts(50).await;
        come_online(&mut romeo, 50).await;
        node.context
            .kinds
            .of::<Session>()
            .call_each(|it| (it.as_str() != ROMEO).then_some(Call::Evict));
        until(|| node.accounts_in_memory() == 1).await;
        node.store.take();
        // The logout writes Romeo's own last activity (XEP-0012).
        for (presence, requests) in [
            ("<presence><show>away</show></presence>", 0),
            ("<presence type='unavailable'/>", 1),
        ] {
            send(&mut romeo, presence).await;
            assert_eq!(
                (node.store.take(), node.accounts_in_memory()),
                (requests, 1),
                "{presence}"
            );
        }
    });
}

#[test]
fn ignored_presence_is_confirmed_to_its_sender() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        let (completion, state) = CompletionState::new();
        let presence = Stanza::presence(PresenceType::Available)
            .with_from(bare(ROMEO))
            .with_to(bare(JULIET));
        node.context
            .route(presence, DeliveryContext::new(completion, None));
        assert!(state.is_safe() && node.accounts_in_memory() == 0);
    });
}

#[test]
fn presence_reaches_an_account_that_is_loading() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        says(
            &node.context,
            &format!("<iq type='result' id='load' from='capulet.lit' to='{JULIET}'/>"),
        );
        says(&node.context, PRESENCE);
        node.until_presence_arrives().await;
    });
}

fn bare(address: &str) -> BareJid {
    address.parse().unwrap()
}

/// Juliet's slot, and her account as it comes from another node.
fn juliet_from_another_node() -> (Slot, EntitySnapshot) {
    let mut machine = Box::new(Session::new(bare(JULIET)));
    machine.apply(muster_proto::session::Change::Exists);
    let snapshot = EntitySnapshot {
        machine,
        tracker: DeliveryTracker::default(),
        old_holders: vec![],
    };
    (Slot::of(JULIET.as_bytes()), snapshot)
}

#[test]
fn presence_reaches_an_account_during_its_failover() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        let (slot, snapshot) = juliet_from_another_node();
        let sessions = node.context.kinds.of::<Session>();
        sessions.inherit(slot, &bare(JULIET), snapshot);
        says(&node.context, PRESENCE);
        sessions.call_if_running(slot, &bare(JULIET), Call::Resume);
        node.until_presence_arrives().await;
    });
}

#[actix::test]
async fn a_passive_account_drops_duplicates_and_ends_with_its_keys() {
    let node = Node::start().await;
    let (slot, mut snapshot) = juliet_from_another_node();
    let sessions = node.context.kinds.of::<Session>();
    let juliet = bare(JULIET);
    snapshot.tracker.record(
        IdempotencyKey::new(KeySource::Single(1), 1, 1),
        node.context.now(),
    );
    sessions.inherit(slot, &juliet, snapshot);
    sessions.call_if_running(slot, &juliet, Call::Resume);
    tokio::time::pause();
    for (number, received) in [(1, 0), (2, 1), (2, 1), (1, 1), (3, 2)] {
        let presence = Stanza::presence(PresenceType::Available)
            .with_from(bare(ROMEO))
            .with_to(bare(JULIET));
        let key = Some(IdempotencyKey::new(KeySource::Single(1), number, 1));
        node.context
            .route(presence, DeliveryContext::new(Completion::default(), key));
        sleep(Duration::from_secs(20)).await;
        sessions.activate_due();
        assert!(sessions.is_running(slot, &juliet) && !sessions.has_actor(slot, &juliet));
        assert_eq!(node.received.0.lock().len(), received);
    }
    sleep(Duration::from_secs(
        node.context.deliveries.retention.seconds().into(),
    ))
    .await;
    sessions.activate_due();
    sleep(Duration::from_secs(20)).await;
    assert_eq!(node.accounts_in_memory(), 0);
}

#[test]
fn a_member_that_has_missed_too_many_views_applies_only_its_removal() {
    actix::System::new().block_on(async {
        let context = Node::start().await.context;
        let apply_after = |count, state| {
            let mut view = context.membership.table().view().clone();
            for _ in 1..count {
                view = view.next(view.members.clone());
            }
            let last = view.with_state(Incarnation(7), state).unwrap();
            let table = Arc::new(context.membership.table().next(last));
            context
                .handover()
                .apply_table(table, NodeContext::handle_message);
            context.membership.epoch()
        };

        assert_eq!(apply_after(17, State::Up), Epoch(18));
        assert_eq!(apply_after(18, State::Up), Epoch(18));
        assert_eq!(apply_after(19, State::Down), Epoch(37));
    });
}

#[test]
fn presence_waits_for_an_account_that_is_handed_over() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        let (slot, snapshot) = juliet_from_another_node();
        let table = |epoch, me, other| {
            Arc::new(testing::table(epoch, &[("me", 7, me), ("other", 8, other)]))
        };
        node.context
            .membership
            .set_table(table(2, State::Joining, State::Up));
        node.context.handover().apply_table(
            table(3, State::Up, State::Draining),
            NodeContext::handle_message,
        );
        says(&node.context, PRESENCE);
        assert_eq!(node.accounts_in_memory(), 0);
        let sessions = node.context.kinds.of::<Session>();
        sessions.adopt(slot, &bare(JULIET), snapshot);
        sessions.call_if_running(slot, &bare(JULIET), Call::Resume);
        let transfer = muster_cluster::handover::Transfer {
            epoch: Epoch(3),
            replicas_of: None,
        };
        node.context.handover().handle_slots_moved(
            Incarnation(8),
            Role::Sessions,
            &[slot],
            transfer,
            false,
        );
        node.until_presence_arrives().await;
    });
}

#[test]
fn a_hosted_domain_fills_only_its_share_of_the_queue_of_writes() {
    actix::System::new().block_on(async {
        let Node { context, store, .. } = Node::start().await;
        context.options.domains.update("capulet.lit", |domain| {
            domain.quota = domain.quota.with_hosted_defaults()
        });
        let mut romeo = client(&context).await;
        let share =
            crate::entity::memory::MemoryShare::new(&context, &JULIET.parse().unwrap()).unwrap();
        *store.held.lock() = Some(vec![]);
        let large = Write::Put(muster_proto::profile::VCARD.key(JULIET), vec![0; 8 << 20]);
        let written = share.write(&*context.storage, Batch::unfenced(vec![large]));
        let message =
            b"<message type='chat' to='romeo@capulet.lit/orchard'><body>Hi</body></message>";
        romeo.write_all(message).await.unwrap();
        assert!(
            hears(&mut romeo, "</message>")
                .await
                .contains("resource-constraint")
        );
        assert_eq!(
            context.storage.queue_state(),
            Default::default(),
            "other domains can still write"
        );
        let held = store.held.lock().take();
        for answer in held.into_iter().flatten() {
            answer(Ok(()));
        }
        written.await.unwrap();
        romeo.write_all(message).await.unwrap();
        assert!(
            !hears(&mut romeo, "</message>")
                .await
                .contains("resource-constraint")
        );
    });
}
