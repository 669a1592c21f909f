//! One node of a publish-subscribe service as a state machine. The nodes of a service
//! spread over the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::container::NodeContainer;
use super::index::{self, Entries, Usage};
use super::nodes::{Change, Node, Nodes};
use super::origins::Origins;
use super::quota::event_rate;
use super::{PUBSUB, PUBSUB_NODES, PUBSUB_USAGE, approval, ownership, removal, service, watch};
use crate::base::token_bucket::TokenBucket;
use crate::entities::ended_rights;
use crate::entities::hooks::{
    AccountOrService, AddressKind, Cx, FEATURES, FeatureChange, IqAnswer, States,
};
use crate::entities::machine::{
    BudgetExcess, ClusterTime, Env, Input, Machine, Order, RunningRequest, Step, Undo, answers,
    store_error,
};
use crate::entities::rules::enforce_at_service;
use crate::model::accounts::{AccountQuery, references};
use crate::model::authorization::Requester;
use crate::model::options::{HostKind, Options};
use crate::model::sasl::Hash;
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, MessageType, Stanza, StanzaError};
use crate::store::{Key, Query, Reply, StoreError, Write};

/// A node reads the usage of its creator again after this time.
const USAGE_AGE_MAX: Duration = Duration::from_secs(1);
/// The number of origins that can use their rate limit for events at the same time.
const ORIGINS_MAX: usize = 10_000;
/// A node with more subscriptions than this stays in memory after a request, because
/// loading reads them all.
const RELOADED_SUBSCRIPTIONS_MAX: usize = 100;
/// How long such a node stays.
const RESIDENT_TIME: Duration = Duration::from_secs(60 * 60);

/// One node of a service. Serialised, it is its own snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PubsubNode {
    /// See [`PubsubNode::address_of`].
    entity: BareJid,
    service: BareJid,
    /// [`Nodes`] with at most one node.
    state: States,
    #[serde(skip)]
    transient: Transient,
}

/// The state that is not replicated.
#[derive(Clone, Debug, Default)]
struct Transient {
    /// A stored value is damaged, so the node only accepts its deletion by an administrator.
    is_damaged: bool,
    /// The number of inputs that wait for the store.
    waiting: usize,
    usage: Option<CreatorUsage>,
    /// The rate limits for events, by origin.
    events: BTreeMap<String, TokenBucket>,
    /// The error for a transfer of the node to an account that does not exist. The next answer of
    /// the store takes it.
    refusal: Option<StanzaError>,
    /// The sums of the subscriptions, from the first request that needs them.
    origins: OnceLock<Origins>,
    /// The node stays in memory until this time.
    resident_until: Option<ClusterTime>,
    has_logged: bool,
}

/// The storage that the other nodes of a creator take.
#[derive(Clone, Debug)]
struct CreatorUsage {
    creator: BareJid,
    /// The time of the query.
    read_at: ClusterTime,
    elsewhere: Usage,
}

impl PubsubNode {
    /// The address of the entity for a node: a hash of its name, at the domain of the service.
    /// Clients never use it. `None`: `service` is not a domain.
    pub fn address_of(service: &str, name: &str) -> Option<BareJid> {
        let hash = Hash::Sha256.digest(name.as_bytes());
        BareJid::new(&format!("{}@{service}", HEXLOWER.encode(&hash[..16]))).ok()
    }

    /// The address of the entity that gets a stanza, or an order if there is no stanza. `None`: no
    /// node is the receiver.
    pub fn entity_for(to: &Jid, stanza: Option<&Stanza>, options: &Options) -> Option<BareJid> {
        if to.node().is_some() == stanza.is_some()
            || options.host(to.domain().as_str()) != Some(HostKind::PubSub)
        {
            return None;
        }
        match stanza {
            Some(stanza) => Self::address_of(to.domain().as_str(), &Self::name_in(stanza)?),
            None => Some(to.to_bare()),
        }
    }

    /// The name of the node that a stanza to a service is about. Parses the children.
    pub(crate) fn name_in(stanza: &Stanza) -> Option<String> {
        let name = match stanza.kind {
            Kind::Message(MessageType::Error)
            | Kind::Presence(_)
            | Kind::Iq(IqType::Result | IqType::Error) => None,
            Kind::Message(_) => match watch::notice_in(stanza) {
                Some((_, name)) => Some(name),
                None => approval::form_in(stanza)?
                    .value("pubsub#node")
                    .map(str::to_owned),
            },
            Kind::Iq(_) => match &*stanza.payload.as_ref()?.ns {
                ns::PUBSUB | ns::PUBSUB_OWNER => stanza
                    .children()
                    .first()?
                    .children()
                    .next()?
                    .attr("node")
                    .map(str::to_owned),
                ns::DISCO_INFO | ns::DISCO_ITEMS => {
                    stanza.children().first()?.attr("node").map(str::to_owned)
                }
                _ => None,
            },
        };
        name.filter(|name| !name.is_empty())
    }

    /// Commits a change without content.
    pub fn record_input(&mut self, step: &mut Step<'_, Self>) {
        step.record(&FeatureChange::new::<Nodes>(&Change::default()));
    }

    fn only_node(&self) -> Option<&Node> {
        Some(self.nodes()?.iter().next()?.1)
    }

    fn origins(&self, options: &Options) -> &Origins {
        self.transient
            .origins
            .get_or_init(|| Origins::of(self.only_node(), options))
    }

    fn entries(&self, users: &BTreeSet<BareJid>, options: &Options) -> Entries {
        Entries::of(
            &self.entity,
            self.nodes(),
            users,
            self.origins(options),
            options,
        )
    }

    /// The context for the rules of publish-subscribe.
    pub(super) fn cx<'a, 'e>(&'a mut self, step: &'a mut Step<'e, Self>) -> Cx<'a, 'e, Self> {
        Cx::new(AddressKind::PubSub, self, None, step)
    }

    /// The account whose quota a request can use: the creator of the node, its successor, or the
    /// sender if there is no node yet. An event whose item is not stored has no payer. So it needs
    /// no query, and its idempotency keys are the same at each owner.
    fn payer(&self, stanza: &Stanza, env: &Env<'_>) -> Option<BareJid> {
        if stanza.kind != Kind::Iq(IqType::Set) {
            return None;
        }
        match self.only_node() {
            Some(node) if !node.config.persist && is_publication(stanza) => None,
            Some(node) => {
                ownership::successor(self, env, stanza).or_else(|| node.config.creator.clone())
            }
            None => stanza.from.as_ref().map(Jid::to_bare),
        }
    }

    /// The payer of a request, unless the machine has read the usage of that account lately.
    fn unknown_payer(&self, stanza: &Stanza, env: &Env<'_>) -> Option<BareJid> {
        let now = env.now;
        let known = self
            .transient
            .usage
            .as_ref()
            .filter(|it| now.since(it.read_at).max(it.read_at.since(now)) < USAGE_AGE_MAX);
        self.payer(stanza, env)
            .filter(|payer| known.is_none_or(|it| it.creator != *payer))
    }

    /// Serves a stanza when the usage of its payer is known.
    fn receive(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        match self.unknown_payer(&stanza, step) {
            Some(payer) => self.read_usage(payer, stanza, step),
            None => self.in_order(step, move |node, step| node.serve(&stanza, step)),
        }
    }

    fn read_usage(&mut self, payer: BareJid, stanza: Stanza, step: &mut Step<'_, Self>) {
        let creator = self
            .only_node()
            .and_then(|node| node.config.creator.as_ref());
        let is_transfer = creator.is_some_and(|creator| *creator != payer);
        if is_transfer {
            let unknown =
                Condition::NotAcceptable.text(format!("{payer} has no account on this server."));
            step.query(AccountQuery::exists(&payer), |node, reply, _| {
                node.transient.refusal = match reply {
                    Ok(exists) => (!exists).then_some(unknown),
                    Err(error) => Some(store_error(&error)),
                };
            });
        }
        self.transient.waiting += 1;
        step.query(PUBSUB_USAGE.all(&payer), move |node, reply, step| {
            node.transient.waiting -= 1;
            if let Some(error) = node.transient.refusal.take() {
                return step.refuse(&stanza, error);
            }
            match reply {
                Ok(reply) => {
                    node.transient.usage = Some(CreatorUsage {
                        creator: payer,
                        read_at: step.now,
                        elsewhere: Usage::without(&node.entity, reply),
                    })
                }
                // A write waits longer for the store than a query does. So an existing node
                // continues with the usage that it knows, and a short outage refuses nothing.
                Err(StoreError::Unavailable(_)) if node.nodes().is_some() && !is_transfer => {
                    if node
                        .transient
                        .usage
                        .as_ref()
                        .is_none_or(|it| it.creator != payer)
                    {
                        node.transient.usage = Some(CreatorUsage {
                            creator: payer,
                            read_at: ClusterTime(0),
                            elsewhere: Usage::default(),
                        });
                    }
                }
                Err(error) => return step.refuse(&stanza, store_error(&error)),
            }
            node.serve(&stanza, step);
        });
    }

    /// Erases a damaged node without notifications, because its subscribers can be wrong.
    fn handle_damaged(&mut self, input: Input, step: &mut Step<'_, Self>) {
        let is_removal = self.is_removal(&input, step);
        let Input::Stanza(iq) = input else { return };
        if !is_removal {
            return step.refuse(&iq, Condition::InternalServerError);
        }
        let entity = &self.entity;
        let mut writes =
            Entries::default().writes(entity, Entries::all(entity, self.nodes(), step.options));
        writes.extend([
            FEATURES.clear(entity),
            PUBSUB.clear(entity),
            PUBSUB_NODES.remove(&self.service, entity),
        ]);
        step.store(writes, move |node, written, step| match written {
            Ok(()) => {
                node.commit(FeatureChange::replace::<Nodes>(None), step);
                node.transient.is_damaged = false;
                step.route(iq.result(None));
            }
            Err(error) => step.refuse(&iq, error),
        });
    }

    /// Continues after all earlier inputs. The answers of the store keep the order of the queries.
    fn in_order(
        &mut self,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, &mut Step<'_, Self>) + Send + 'static,
    ) {
        if self.transient.waiting == 0 {
            return then(self, step);
        }
        self.transient.waiting += 1;
        let cheap = FEATURES.get(&self.entity, "");
        step.query(cheap, move |node, _, step| {
            node.transient.waiting -= 1;
            then(node, step);
        });
    }

    fn serve(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        // An earlier input has created or deleted the node, so another account pays.
        let known = self.transient.usage.as_ref().map(|it| &it.creator);
        if let Some(payer) = self
            .payer(stanza, step)
            .filter(|payer| known != Some(payer))
        {
            return self.read_usage(payer, stanza.clone(), step);
        }
        if let (Some((state, name)), Some(from)) = (watch::notice_in(stanza), &stanza.from) {
            return watch::apply_report(&mut self.cx(step), &state, &name, from);
        }
        if !stanza.is_request() {
            approval::handle_answer(&mut self.cx(step), stanza);
            return;
        }
        match service::apply_rules(&mut self.cx(step), stanza) {
            Ok(IqAnswer::Result(result)) => step.route(stanza.result(result.as_ref())),
            Ok(IqAnswer::Error(error)) | Err(error) => step.refuse(stanza, error),
            Ok(IqAnswer::Deferred) => {}
        }
    }

    /// Removes an account from the node. Without a confirmation, the removal repeats the order.
    fn forget(&mut self, account: &BareJid, step: &mut Step<'_, Self>) {
        removal::forget(&mut self.cx(step), account);
        step.persist(vec![references::confirmation(account, &self.entity)]);
    }
}

fn is_publication(iq: &Stanza) -> bool {
    let children = iq.children();
    children
        .first()
        .and_then(|pubsub| pubsub.children().next())
        .is_some_and(|it| it.is("publish", ns::PUBSUB))
}

impl Machine for PubsubNode {
    type Input = Input;
    type Change = FeatureChange;

    fn load(address: &BareJid) -> Vec<Query> {
        vec![Query::Map(FEATURES.key(address.as_str()))]
    }

    fn new(address: BareJid) -> Self {
        let (state, transient) = Default::default();
        Self {
            service: address.to_domain(),
            entity: address,
            state,
            transient,
        }
    }

    fn restore(&mut self, replies: Vec<Reply>) -> Result<(), StoreError> {
        let [fields] = answers(replies)?;
        self.state
            .restore(self.entity.as_str(), fields.into_map()?)
            .inspect_err(|_| self.transient.is_damaged = true)
    }

    fn is_removal(&self, input: &Input, env: &Env<'_>) -> bool {
        let Input::Stanza(iq) = input else {
            return false;
        };
        let (Some(from), Kind::Iq(IqType::Set)) = (&iq.from, iq.kind) else {
            return false;
        };
        (env.options.is_host_address(from)
            || env
                .options
                .administers(&Requester::of(from), self.service.as_str()))
            && iq
                .child("pubsub", ns::PUBSUB_OWNER)
                .is_some_and(|it| it.has_child("delete", ns::PUBSUB_OWNER))
    }

    fn handle(&mut self, input: Input, step: &mut Step<'_, Self>) {
        if self.transient.is_damaged {
            return self.handle_damaged(input, step);
        }
        let is_large = self
            .only_node()
            .is_some_and(|node| node.subscribers.len() > RELOADED_SUBSCRIPTIONS_MAX);
        self.transient.resident_until = is_large.then_some(step.now.after(RESIDENT_TIME));
        match input {
            Input::Stanza(mut iq) if iq.is_request() => {
                if enforce_at_service(&mut iq, step) {
                    step.serve(step.running(&iq), |step| self.receive(iq, step));
                }
            }
            Input::Stanza(stanza) => self.receive(stanza, step),
            Input::Order(Order::Forget(account)) => {
                self.in_order(step, move |node, step| node.forget(&account, step));
            }
            _ => {}
        }
    }

    fn apply(&mut self, change: FeatureChange) {
        // After a handover the replica is a clone of the machine, and its sums
        // would miss this change.
        self.transient.origins.take();
        self.state.apply(change);
    }

    fn undo(&mut self, undo: Undo, step: &mut Step<'_, Self>) -> bool {
        match undo {
            Undo::Nodes(change) if self.can_undo(&change) => self.commit(change, step),
            _ => return false,
        }
        true
    }

    fn prepare_repetition(&mut self, _: &Stanza) -> bool {
        // A replica can be a clone of a machine that waited for the store.
        self.transient.waiting = 0;
        true
    }

    fn repeat_request(&mut self, request: RunningRequest, iq: Stanza, step: &mut Step<'_, Self>) {
        step.serve(request, |step| self.receive(iq, step));
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        let full_at = self
            .transient
            .events
            .values()
            .map(TokenBucket::full_at)
            .max();
        let full_at = full_at.map(|at| {
            u64::try_from(at.as_millis())
                .unwrap_or(u64::MAX)
                .saturating_add(1)
        });
        full_at
            .map(ClusterTime)
            .into_iter()
            .chain(self.transient.resident_until)
            .min()
    }

    fn on_timer(&mut self, step: &mut Step<'_, Self>) {
        self.transient
            .events
            .retain(|_, bucket| !bucket.is_full(Duration::from_millis(step.now.0)));
        self.transient
            .resident_until
            .take_if(|until| *until <= step.now);
    }

    fn is_idle(&self) -> bool {
        self.transient.waiting == 0
            && self.transient.events.is_empty()
            && self.transient.resident_until.is_none()
    }
}

impl AccountOrService for PubsubNode {
    fn address(&self) -> &BareJid {
        &self.service
    }
}

impl NodeContainer for PubsubNode {
    fn key_owner(&self) -> &BareJid {
        &self.entity
    }

    fn nodes(&self) -> Option<&Nodes> {
        self.state.get()
    }

    fn change_node(&mut self, change: &Change, step: &mut Step<'_, Self>) -> Vec<Write> {
        if let Some(node) = self.node(&change.node).filter(|_| change.is_deleted) {
            let record = ended_rights::of_node(step.options, &self.entity, &change.node, node);
            step.persist(vec![record]);
        }

        let users = index::affected_users(self.node(&change.node), change);
        let before = self.entries(&users, step.options);
        let named = change.named_subscribers();
        let mut origins = self.transient.origins.take().unwrap_or_default();
        let options = step.options;
        let mut count = |node: Option<&Node>, is_added: bool| {
            for jid in named
                .iter()
                .filter(|jid| node.is_some_and(|node| node.subscribers.contains_key(*jid)))
            {
                origins.count(jid, is_added, options);
            }
        };
        count(self.node(&change.node), false);
        self.commit(FeatureChange::new::<Nodes>(change), step);
        count(self.node(&change.node), true);
        if !change.is_deleted {
            self.transient.origins = OnceLock::from(origins);
        }
        self.entries(&users, step.options)
            .writes(&self.entity, before)
    }

    fn index_entries(&self, _: &str, keys: &[Key], env: &Env<'_>) -> Vec<Write> {
        let users = keys
            .iter()
            .filter_map(|key| BareJid::stored(&key.owner).ok())
            .collect();
        self.entries(&users, env.options)
            .writes_at(&self.entity, keys)
    }

    fn subscribed_bytes(&self, origin: &str, options: &Options) -> usize {
        self.origins(options).bytes(origin)
    }

    fn charge_events(&mut self, by: &BareJid, bytes: usize, step: &mut Step<'_, Self>) -> bool {
        self.on_timer(step);
        let events = &mut self.transient.events;
        let origin = step.options.quota_key(by);
        let rate = event_rate(&step.options.limits);
        let now = Duration::from_millis(step.now.0);
        let has_bucket = events.len() < ORIGINS_MAX || events.contains_key(origin);
        if has_bucket
            && events
                .entry(origin.to_owned())
                .or_default()
                .take(bytes as u64, &rate, now)
        {
            return true;
        }
        let is_logged = !std::mem::replace(&mut self.transient.has_logged, true);
        let limit = "room_sent_bytes_per_minute_max";
        step.out.budget_excess = Some(BudgetExcess {
            account: by.clone(),
            limit,
            is_refused: true,
            is_logged,
        });
        false
    }

    fn usage_elsewhere(&self) -> Option<&Usage> {
        self.transient.usage.as_ref().map(|it| &it.elsewhere)
    }
}
