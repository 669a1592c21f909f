//! The hook points of accounts, and the hooks that features have registered for each.
//!
//! Each hook point has one list of hooks, in the order of the features. A hook point without hooks
//! costs almost nothing.

use std::collections::BTreeSet;

use jid::{BareJid, FullJid};
use minidom::Element;

use super::room::RoomHooks;
use super::{AddressKind, Budgets, Cx, Event, Feature, Handler, HookPoint, IqAnswer, State, state};
use crate::entities::host::Host;
use crate::entities::machine::{Env, SessionId, Timestamp};
use crate::entities::session::sleeping::SleepHooks;
use crate::entities::session::{Resource, Session};
use crate::entities::sm_queue::SmQueue;
use crate::form::Form;
use crate::model::options::Domain;
use crate::stanza::{IqType, Kind, Stanza, StanzaError};
use crate::store::Write;

/// Where a feature may change, drop or refuse a stanza at an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Filter {
    /// A local client has sent the stanza. `from` is set, and [`Cx::address_kind`] is the kind of
    /// the receiver's address.
    FromClient,
    /// The stanza has arrived at a local account and is not delivered yet.
    ToAccount,
    /// The stanza leaves for one local client.
    ToClient,
    /// The server probes the local contacts of a client that has come online. A feature can
    /// only add children.
    Probe,
    /// Another user has subscribed the account to a room. The room's notice names that
    /// [inviter](crate::author::add_inviter). Unless it passes, the account unsubscribes.
    Subscribed,
}

/// The decision about a stanza.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The stanza continues.
    Pass,
    /// The stanza is dropped without an answer.
    Drop,
    /// The stanza is dropped, and its sender gets this error.
    Refuse(StanzaError),
}

type OnIq = Box<dyn Fn(&mut Cx<'_, '_>, &Stanza) -> IqAnswer + Send + Sync>;
type OnStanza = Box<dyn Fn(&mut Cx<'_, '_>, &mut Stanza) -> Verdict + Send + Sync>;
type OnHostIq = fn(&mut Cx<'_, '_, Host>, &Stanza) -> IqAnswer;
type OnHostStanza = Box<dyn Fn(&mut Cx<'_, '_, Host>, &mut Stanza) -> Verdict + Send + Sync>;
type OnEvent = Box<dyn Fn(&mut Cx<'_, '_>, &Event<'_>) + Send + Sync>;
type HidesPresence = Box<dyn Fn(&Session, &BareJid) -> bool + Send + Sync>;
type DiscoForm = Box<dyn Fn(&Domain) -> Option<Form> + Send + Sync>;
type OnBind = Box<dyn Fn(&mut Cx<'_, '_>, &Element) -> Option<Element> + Send + Sync>;
type StreamFeature = Box<dyn Fn(&Domain, &Env<'_>) -> Option<Element> + Send + Sync>;
type OnExternal = fn(&Env<'_>, &mut Budgets, &mut Stanza) -> Verdict;
/// Returns the indexes of the queued messages that a stanza retracts. `None`: it needed no search.
type FindsRetracted = fn(&SmQueue, &Stanza) -> Option<BTreeSet<usize>>;
type WithheldAt = fn(Timestamp, &Session, &Stanza, &Env<'_>) -> bool;
type OnComponentOpened = fn(&Env<'_>, &str) -> Vec<Stanza>;
type IndexItem = fn(&Session, &Element, &Env<'_>) -> Option<Write>;

/// The hooks of one personal eventing node (XEP-0163), at every account.
#[derive(Clone, Copy, Default)]
pub struct NodeHooks {
    /// Returns a write that is stored together with the newest item, if everybody
    /// may read the node.
    pub index: Option<IndexItem>,
    /// Returns a write that is stored together with the deletion of the node of this account.
    pub deleted: Option<fn(&BareJid) -> Write>,
    /// Sends the last item to a client of the user, in place of the node.
    pub last_item: Option<fn(&mut Cx<'_, '_>, SessionId)>,
    /// Runs after a change is stored.
    pub changed: Option<fn(&mut Cx<'_, '_>, NodeChange)>,
}

/// The kind of change of a personal eventing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// The node has new items, which may have replaced others.
    Published,
    /// Items were removed, or the node was deleted.
    Removed,
    /// The configuration or the affiliations have changed.
    Configured,
}

/// The key of a request handler: the kind of address, the IQ type, and the namespace and
/// name of the payload.
pub(super) type RequestKey = (AddressKind, IqType, &'static str, &'static str);

/// The registrations of all features.
#[derive(Default)]
pub struct Hooks {
    announced: Vec<(AddressKind, &'static str)>,
    disco_forms: Vec<DiscoForm>,
    stream_features: Vec<StreamFeature>,
    inline_bind: Vec<((&'static str, &'static str), OnBind)>,
    requests: Vec<(RequestKey, OnIq)>,
    host_requests: Vec<(RequestKey, OnHostIq)>,
    interceptors: Vec<Handler<Option<IqAnswer>>>,
    filters: [Vec<OnStanza>; 5],
    host_filters: Vec<OnHostStanza>,
    events: [Vec<OnEvent>; HookPoint::Timer as usize + 1],
    hides: Vec<HidesPresence>,
    hidden_resources: Option<fn(&Session) -> Vec<FullJid>>,
    withholds: Vec<fn(&Session, &Stanza, &Env<'_>) -> bool>,
    withheld_at: Option<WithheldAt>,
    inactive: Vec<fn(&Resource) -> bool>,
    sleeping: Option<SleepHooks>,
    external_filters: Vec<OnExternal>,
    retracted_in: Option<FindsRetracted>,
    component_greetings: Vec<OnComponentOpened>,
    nodes: Vec<(&'static str, NodeHooks)>,
    pub(super) room: RoomHooks,
}

impl Hooks {
    /// Adds features to disco#info of this kind of address.
    pub fn announce(&mut self, address_kind: AddressKind, names: &[&'static str]) {
        self.announced
            .extend(names.iter().map(|name| (address_kind, *name)));
    }

    /// Adds a form to disco#info of a domain (XEP-0128).
    pub fn disco_form(&mut self, form: impl Fn(&Domain) -> Option<Form> + Send + Sync + 'static) {
        self.disco_forms.push(Box::new(form));
    }

    /// Adds to the stream features that a logged-in client of a domain is offered
    /// (RFC 6120 §4.3.2).
    pub fn stream_feature(
        &mut self,
        feature: impl Fn(&Domain, &Env<'_>) -> Option<Element> + Send + Sync + 'static,
    ) {
        self.stream_features.push(Box::new(feature));
    }

    /// Handles a request that comes together with the binding of a resource (XEP-0386 §3.2), and
    /// returns the answer for the client. The request can be repeated if a node died before it
    /// answered. The hook must not deliver anything to the client yet.
    pub fn on_inline_bind(
        &mut self,
        ns: &'static str,
        name: &'static str,
        answer: impl Fn(&mut Cx<'_, '_>, &Element) -> Option<Element> + Send + Sync + 'static,
    ) {
        self.inline_bind.push(((ns, name), Box::new(answer)));
    }

    /// Answers a request of type `get` at a session. `iq.from` and `iq.to` are set.
    /// At a host, only local clients get this answer; see [`Hooks::host_iq`].
    pub fn iq_get<F>(
        &mut self,
        address_kind: AddressKind,
        ns: &'static str,
        name: &'static str,
        answer: F,
    ) where
        F: Fn(&mut Cx<'_, '_>, &Stanza) -> IqAnswer + Send + Sync + 'static,
    {
        self.requests
            .push(((address_kind, IqType::Get, ns, name), Box::new(answer)));
    }

    /// Answers a request of type `set`, as [`Hooks::iq_get`] does.
    pub fn iq_set<F>(
        &mut self,
        address_kind: AddressKind,
        ns: &'static str,
        name: &'static str,
        answer: F,
    ) where
        F: Fn(&mut Cx<'_, '_>, &Stanza) -> IqAnswer + Send + Sync + 'static,
    {
        self.requests
            .push(((address_kind, IqType::Set, ns, name), Box::new(answer)));
    }

    /// Answers a request to one of [`AddressKind::HOSTS`] from any sender: a local client, another
    /// server or a component.
    pub fn host_iq(
        &mut self,
        address_kind: AddressKind,
        kind: IqType,
        ns: &'static str,
        name: &'static str,
        answer: Handler<IqAnswer>,
    ) {
        self.requests
            .push(((address_kind, kind, ns, name), Box::new(answer.at_session)));
        self.host_requests
            .push(((address_kind, kind, ns, name), answer.at_host));
    }

    /// Registers a filter for messages and presence that arrive at a [`Host`]. It may change,
    /// drop or refuse them.
    pub fn host_filter<F>(&mut self, hook: F)
    where
        F: Fn(&mut Cx<'_, '_, Host>, &mut Stanza) -> Verdict + Send + Sync + 'static,
    {
        self.host_filters.push(Box::new(hook));
    }

    /// Registers a filter, which may change, drop or refuse each stanza.
    pub fn filter<F>(&mut self, filter: Filter, hook: F)
    where
        F: Fn(&mut Cx<'_, '_>, &mut Stanza) -> Verdict + Send + Sync + 'static,
    {
        self.filters[filter as usize].push(Box::new(hook));
    }

    /// Registers a filter for stanzas from other servers and components. `from` and `to` are set.
    /// The hook gets the budgets of the sender's domain.
    pub fn filter_external(&mut self, hook: OnExternal) {
        self.external_filters.push(hook);
    }

    /// Registers a hook for each event of this kind.
    pub fn on<F>(&mut self, point: HookPoint, hook: F)
    where
        F: Fn(&mut Cx<'_, '_>, &Event<'_>) + Send + Sync + 'static,
    {
        self.events[point as usize].push(Box::new(hook));
    }

    /// Registers a rule that hides the account's presence from a subscribed contact.
    pub fn hide_presence(
        &mut self,
        hides: impl Fn(&Session, &BareJid) -> bool + Send + Sync + 'static,
    ) {
        self.hides.push(Box::new(hides));
    }

    /// Names single resources of other users that must not see the account's presence.
    pub fn hide_presence_from_resources(&mut self, resources: fn(&Session) -> Vec<FullJid>) {
        self.hidden_resources = Some(resources);
    }

    /// Registers a rule that withholds stanzas from all clients of the account. The rule also
    /// applies to queued stanzas.
    pub fn withhold(&mut self, withholds: fn(&Session, &Stanza, &Env<'_>) -> bool) {
        self.withholds.push(withholds);
    }

    /// Registers the rule for a message that the account reads in a subscribed room. The rule gets
    /// the date at which the room has sent the message.
    pub fn withhold_at(&mut self, rule: WithheldAt) {
        self.withheld_at = Some(rule);
    }

    /// Registers the search for retracted messages in the queue of another server or a component.
    pub fn find_retracted(&mut self, search: FindsRetracted) {
        self.retracted_in = Some(search);
    }

    /// Registers a hook that sees each request before its handler. If the hook returns `None`, the
    /// request continues.
    pub fn intercept_iq(&mut self, answer: Handler<Option<IqAnswer>>) {
        self.interceptors.push(answer);
    }

    /// Registers a rule that marks clients as inactive. An account with only inactive
    /// clients counts as idle.
    pub fn inactive_clients(&mut self, is_inactive: fn(&Resource) -> bool) {
        self.inactive.push(is_inactive);
    }

    /// Registers the feature that keeps devices in rooms without a session.
    pub fn sleeping_devices(&mut self, hooks: SleepHooks) {
        self.sleeping = Some(hooks);
    }

    /// Adds stanzas that each new connection of a component gets. The argument is the
    /// domain of the component.
    pub fn greet_component(&mut self, stanzas: OnComponentOpened) {
        self.component_greetings.push(stanzas);
    }

    /// Sets the hooks of a personal eventing node. The first registration for a name wins.
    pub fn node(&mut self, name: &'static str, hooks: NodeHooks) {
        self.nodes.push((name, hooks));
    }

    /// Declares replicated state. From now on this process can decode it.
    pub fn state<S: State>(&mut self) {
        state::register::<S>();
    }
}

/// All features, with their hooks by hook point.
pub struct Features {
    pub(super) hooks: Hooks,
}

impl Features {
    /// Registers these features. If two features handle the same request, the first one wins.
    pub fn new(all: Vec<Box<dyn Feature>>) -> Self {
        let mut hooks = Hooks::default();
        for feature in all.iter() {
            feature.register(&mut hooks);
        }
        hooks.announced.sort_unstable_by_key(|(_, name)| *name);
        hooks.announced.dedup();
        Self { hooks }
    }

    /// The features that disco#info announces at a kind of address: sorted, each once.
    pub fn announced(&self, address_kind: AddressKind) -> Vec<&'static str> {
        let announced = self
            .hooks
            .announced
            .iter()
            .filter(|(at, _)| *at == address_kind);
        let mut names: Vec<_> = announced.map(|(_, name)| *name).collect();
        names.dedup();
        names
    }

    /// The forms of a domain's disco#info.
    pub fn disco_forms(&self, domain: &Domain) -> Vec<Form> {
        self.hooks
            .disco_forms
            .iter()
            .filter_map(|form| form(domain))
            .collect()
    }

    /// All requests that are answered.
    pub fn requests(&self) -> impl Iterator<Item = RequestKey> {
        let rooms = self.hooks.room.requests.iter().map(|(request, _)| *request);
        self.hooks
            .requests
            .iter()
            .map(|(request, _)| *request)
            .chain(rooms)
    }

    /// The stream features that a logged-in client of a domain is offered.
    pub fn stream_features(&self, domain: &Domain, env: &Env<'_>) -> Vec<Element> {
        self.hooks
            .stream_features
            .iter()
            .filter_map(|feature| feature(domain, env))
            .collect()
    }

    /// Namespaces of requests that can accompany the binding of a resource, each once.
    pub fn inline_bind_namespaces(&self) -> Vec<&'static str> {
        let mut names: Vec<_> = self
            .hooks
            .inline_bind
            .iter()
            .map(|((ns, _), _)| *ns)
            .collect();
        names.dedup();
        names
    }

    /// Handles a request that accompanies the binding of a resource, and returns its answer.
    pub fn handle_inline_bind(&self, cx: &mut Cx<'_, '_>, request: &Element) -> Option<Element> {
        let mut all = self.hooks.inline_bind.iter();
        let (_, answer) = all.find(|((ns, name), _)| request.is(*name, *ns))?;
        answer(cx, request)
    }

    /// The answer of a feature that intercepts this request.
    pub fn intercept(&self, cx: &mut Cx<'_, '_>, iq: &Stanza) -> Option<IqAnswer> {
        self.hooks
            .interceptors
            .iter()
            .find_map(|answer| (answer.at_session)(cx, iq))
    }

    /// The stanzas for a new connection of the component with this domain.
    pub fn component_greetings(&self, env: &Env<'_>, domain: &str) -> Vec<Stanza> {
        self.hooks
            .component_greetings
            .iter()
            .flat_map(|stanzas| stanzas(env, domain))
            .collect()
    }

    /// The hooks of a personal eventing node.
    pub fn node(&self, name: &str) -> NodeHooks {
        let found = self.hooks.nodes.iter().find(|(node, _)| *node == name);
        found.map(|(_, hooks)| *hooks).unwrap_or_default()
    }

    /// Whether the client has declared itself inactive.
    pub(crate) fn is_inactive(&self, client: &Resource) -> bool {
        self.hooks
            .inactive
            .iter()
            .any(|is_inactive| is_inactive(client))
    }

    /// Whether the account has a client that is connected, active, and not `away`.
    pub fn is_in_use(&self, session: &Session) -> bool {
        let is_here = |presence: &Stanza| {
            presence.inner.is_empty()
                || !matches!(presence.child_text("show").as_deref(), Some("away" | "xa"))
        };
        session.resources.iter().any(|client| {
            client
                .managed
                .as_ref()
                .is_none_or(|managed| managed.is_attached())
                && !self.is_inactive(client)
                && client.presence.as_ref().is_some_and(is_here)
        })
    }

    /// The number of the account's devices that stay in rooms without a session.
    pub fn sleeping_devices(&self, session: &Session) -> usize {
        self.hooks
            .sleeping
            .map_or(0, |hooks| (hooks.count)(session))
    }

    /// The functions of the feature that keeps devices in rooms, if it is enabled.
    pub fn sleep_hooks(&self) -> Option<SleepHooks> {
        self.hooks.sleeping
    }

    /// Answers a request; `None` if no feature does.
    pub fn answer(&self, cx: &mut Cx<'_, '_>, iq: &Stanza) -> Option<IqAnswer> {
        let (_, answer) = self
            .hooks
            .requests
            .iter()
            .find(|(request, _)| matches_request(request, cx.address_kind, iq))?;
        Some(answer(cx, iq))
    }

    /// Intercepts or answers a request at a host; `None` if no feature does.
    pub(crate) fn answer_at_host(
        &self,
        cx: &mut Cx<'_, '_, Host>,
        iq: &Stanza,
    ) -> Option<IqAnswer> {
        let Hooks {
            interceptors,
            host_requests,
            ..
        } = &self.hooks;
        interceptors
            .iter()
            .find_map(|answer| (answer.at_host)(cx, iq))
            .or_else(|| {
                let (_, answer) = host_requests
                    .iter()
                    .find(|(request, _)| matches_request(request, cx.address_kind, iq))?;
                Some(answer(cx, iq))
            })
    }

    /// Runs the filters of hosts.
    pub(crate) fn filter_at_host(&self, cx: &mut Cx<'_, '_, Host>, stanza: &mut Stanza) -> Verdict {
        first_decision(self.hooks.host_filters.iter().map(|hook| hook(cx, stanza)))
    }

    /// Runs the filters of one kind on a stanza.
    pub fn filter(&self, filter: Filter, cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
        let verdicts = self.hooks.filters[filter as usize]
            .iter()
            .map(|hook| hook(cx, stanza));
        first_decision(verdicts)
    }

    /// Runs the filters for a stanza from another server or a component.
    pub fn filter_external(
        &self,
        env: &Env<'_>,
        budgets: &mut Budgets,
        stanza: &mut Stanza,
    ) -> Verdict {
        first_decision(
            self.hooks
                .external_filters
                .iter()
                .map(|hook| hook(env, budgets, stanza)),
        )
    }

    /// Runs the hooks for an event.
    pub fn run_hooks(&self, cx: &mut Cx<'_, '_>, event: &Event<'_>) {
        for hook in self.hooks.events[event.hook_point() as usize].iter() {
            hook(cx, event);
        }
    }

    /// Whether no client of the account may get this stanza.
    pub fn withholds(&self, session: &Session, stanza: &Stanza, env: &Env<'_>) -> bool {
        self.hooks
            .withholds
            .iter()
            .any(|withholds| withholds(session, stanza, env))
    }

    /// Runs the rule of [`Hooks::withhold_at`].
    pub(crate) fn withheld_at(
        &self,
        at: Timestamp,
        session: &Session,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> bool {
        let rule = self.hooks.withheld_at;
        rule.is_some_and(|rule| rule(at, session, stanza, env))
    }

    /// Runs the search of [`Hooks::find_retracted`].
    pub(crate) fn retracted_in(&self, queue: &SmQueue, stanza: &Stanza) -> Option<BTreeSet<usize>> {
        self.hooks.retracted_in?(queue, stanza)
    }

    /// The single resources of other users that must not see the account's presence.
    pub(crate) fn hidden_resources(&self, session: &Session) -> Vec<FullJid> {
        self.hooks
            .hidden_resources
            .map_or_else(Vec::new, |resources| resources(session))
    }

    /// Whether the account's presence is hidden from a contact who is subscribed to it.
    pub(crate) fn hides_presence(&self, session: &Session, contact: &BareJid) -> bool {
        self.hooks.hides.iter().any(|hides| hides(session, contact))
    }
}

pub(super) fn matches_request(
    (at, kind, ns, name): &RequestKey,
    address_kind: AddressKind,
    iq: &Stanza,
) -> bool {
    let payload = iq.payload.as_ref();
    *at == address_kind
        && iq.kind == Kind::Iq(*kind)
        && payload.is_some_and(|payload| *payload.name == **name && *payload.ns == **ns)
}

pub(super) fn first_decision(mut verdicts: impl Iterator<Item = Verdict>) -> Verdict {
    verdicts
        .find(|verdict| *verdict != Verdict::Pass)
        .unwrap_or(Verdict::Pass)
}
