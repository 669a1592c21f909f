//! The clients of contacts at other servers and components, and the nodes that they want
//! (XEP-0163 §4.3.2).
//!
//! The account records each client whose presence has capabilities, until its unavailable presence.
//! The records are stored, because an account leaves memory while its user is offline. So only the
//! first presence of a client causes last items.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::caps::{self, Caps};
use super::config::SendLast;
use super::container::NodeContainer;
use super::last;
use crate::base::write_queue::QueueState;
use crate::entities::hooks::{Cx, Event, FEATURES, Responder, State};
use crate::entities::machine::{ClusterTime, Env};
use crate::entities::session::Session;
use crate::stanza::{Facts, IqType, Kind, PresenceType, Stanza};
use crate::store::Codec;
use crate::store::catalogue::Damaged;

/// The recorded clients of one contact. A further client replaces the oldest.
const CLIENTS_PER_CONTACT_MAX: usize = 32;
/// The recorded clients of all contacts. Further contacts get all events at their bare address.
const CLIENTS_MAX: usize = 10_000;
/// Lists of nodes that no client uses are removed above this number of lists.
const LISTS_CACHED: usize = 32;
/// The size of all lists of nodes, in bytes. A client whose list does not fit is not recorded.
const LISTS_BYTES_MAX: usize = 512 * 1024;
/// The number of open queries. Further queries wait.
const QUERIES_MAX: usize = 128;
/// The number of open queries to one client. Each presence repeats an unanswered query.
const QUERIES_PER_CLIENT_MAX: usize = 3;
/// The maximum length of the node in a query, in bytes.
const NODE_BYTES_MAX: usize = 1_024;
/// A probe and a presence belong to the same login if they are at most this far apart.
const LOGIN_WINDOW: Duration = Duration::from_secs(3);
/// A client that appears within this time after an approval counts as a new subscriber.
const APPROVAL_WINDOW: Duration = Duration::from_secs(60);

/// The available clients of remote contacts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteClients {
    clients: BTreeMap<Jid, Client>,
    /// Lists of wanted nodes. The key is the id of verified capabilities, or a digest of the list.
    lists: BTreeMap<String, Vec<String>>,
}

/// One client of a remote contact.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Client {
    /// See [`Caps::id`]. Empty if the client has only sent a probe.
    caps: String,
    query: QueryState,
    /// The key of the nodes whose events the client gets. While a query is open, these are the
    /// nodes from before.
    list: String,
    /// When the client came online, in milliseconds of the cluster time.
    since: u64,
    /// When the contact last probed from its bare address.
    probed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum QueryState {
    /// The next presence or publication repeats the query.
    #[default]
    Unanswered,
    /// The client has answered with an error. Its next presence repeats the query.
    Failed,
    Answered,
}

/// A change of [`RemoteClients`]. `None` removes the entry.
#[derive(Serialize, Deserialize)]
pub enum Change {
    /// Sets a client.
    Client(Jid, Option<Client>),
    /// Sets a list of nodes.
    List(String, Option<Vec<String>>),
}

impl State for RemoteClients {
    type Change = Change;
    const NAME: &'static str = "remote-clients";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Client(jid, client) => super::nodes::set(&mut self.clients, jid, client),
            Change::List(key, nodes) => super::nodes::set(&mut self.lists, key, nodes),
        }
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let mut state = Self::default();
        for (_, json) in fields {
            state.apply(serde_json::from_str(json).ok()?);
        }
        Some(state)
    }
}

impl RemoteClients {
    fn of(&self, contact: &BareJid) -> impl Iterator<Item = (&Jid, &Client)> + use<'_> {
        self.clients
            .get_key_value::<Jid>(contact)
            .into_iter()
            .chain(self.clients.range(contact.resources()))
    }

    fn nodes(&self, list: &str) -> &[String] {
        self.lists.get(list).map_or(&[], Vec::as_slice)
    }
}

/// The queries to remote clients. A new owner of the account repeats them at the next
/// presence or publication.
#[derive(Clone, Debug, Default)]
struct Queries {
    /// The clients that will be asked, with the node of the query.
    waiting: BTreeMap<Jid, Option<String>>,
    /// The receiver of each open query.
    open: Vec<Jid>,
    /// Contacts that were approved lately, with the time of the approval.
    approved: BTreeMap<BareJid, ClusterTime>,
}

/// Whether an address belongs to another server or to a component.
pub fn is_remote(jid: &Jid, env: &Env<'_>) -> bool {
    env.options.host(jid.domain().as_str()).is_none()
}

fn state(session: &Session) -> &RemoteClients {
    static EMPTY: RemoteClients = RemoteClients {
        clients: BTreeMap::new(),
        lists: BTreeMap::new(),
    };
    session.features.get().unwrap_or(&EMPTY)
}

fn clients_of(session: &Session, contact: &BareJid) -> Vec<(Jid, Client)> {
    state(session)
        .of(contact)
        .map(|(jid, client)| (jid.clone(), client.clone()))
        .collect()
}

/// The clients of a contact that want the events of a node. `None`: the account has no presence
/// with capabilities.
pub(super) fn interested(session: &Session, contact: &BareJid, node: &str) -> Option<Vec<Jid>> {
    let state = state(session);
    let mut known = state
        .of(contact)
        .filter(|(_, client)| !client.caps.is_empty())
        .peekable();
    known.peek()?;
    let wanting = known.filter(|(_, client)| {
        state
            .nodes(&client.list)
            .iter()
            .any(|wanted| wanted == node)
    });
    Some(wanting.map(|(jid, _)| jid.clone()).collect())
}

fn commit(cx: &mut Cx<'_, '_>, change: &Change) {
    let (name, exists) = match change {
        Change::Client(jid, client) => (format!("c{jid}"), client.is_some()),
        Change::List(key, nodes) => (format!("l{key}"), nodes.is_some()),
    };
    cx.change::<RemoteClients>(change);
    // Presence must not fill the write queue during an outage. The next login of the user corrects
    // an outdated record.
    if cx.session.anonymous || cx.step.queue != QueueState::Normal {
        return;
    }
    let field = format!("{}\n{name}", RemoteClients::NAME);
    let write = FEATURES.with(Codec::JSON).set_or_remove(
        &cx.session.address,
        &field,
        exists.then_some(change),
    );
    cx.step.persist(vec![write]);
}

fn set(cx: &mut Cx<'_, '_>, jid: &Jid, client: Option<Client>) {
    if state(cx.session).clients.get(jid) != client.as_ref() {
        commit(cx, &Change::Client(jid.clone(), client));
    }
}

fn is_contact(session: &Session, contact: &BareJid) -> bool {
    session
        .roster
        .item(contact)
        .is_some_and(|item| item.to || item.from)
}

fn remove_all(cx: &mut Cx<'_, '_>, contact: &BareJid) {
    for (jid, _) in clients_of(cx.session, contact).iter() {
        set(cx, jid, None);
    }
}

/// Follows the presence of remote contacts, and the end of their subscriptions.
pub fn observe(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    match event {
        Event::Subscription(contact, _) if !is_contact(cx.session, contact) => {
            remove_all(cx, contact)
        }
        // An answer can come after its timeout, or reach a new owner of the account. Then the
        // query is repeated.
        Event::Delivered(answer, _) if answer.kind == Kind::Iq(IqType::Result) => {
            let Some(from) = &answer.from else { return };
            if state(cx.session)
                .clients
                .get(from)
                .is_some_and(|it| it.query == QueryState::Unanswered)
            {
                enqueue(cx, from.clone(), None, 1);
                send_queries(cx);
            }
        }
        Event::Delivered(stanza, _) if !stanza.facts.contains(Facts::MUC_USER) => {
            let (Kind::Presence(kind), Some(from)) = (stanza.kind, &stanza.from) else {
                return;
            };
            match kind {
                _ if !is_remote(from, cx.step) => {}
                PresenceType::Available => available(cx, from, stanza),
                PresenceType::Unavailable if from.is_full() => set(cx, from, None),
                PresenceType::Unavailable => remove_all(cx, &from.to_bare()),
                _ => {}
            }
        }
        _ => {}
    }
}

fn available(cx: &mut Cx<'_, '_>, from: &Jid, presence: &Stanza) {
    let contact = from.to_bare();
    let now = cx.step.now;
    if !is_contact(cx.session, &contact) {
        return;
    }
    let known = state(cx.session).clients.get(from).cloned();
    // An account without nodes needs the records only after a login, which asks all contacts
    // for their presence.
    if known.is_none() && cx.session.nodes().is_none() && cx.session.resources.is_empty() {
        return;
    }
    let repeated = known.as_ref().map(|client| Caps {
        id: client.caps.clone(),
        node: None,
    });
    let Some(caps) = Caps::of(presence)
        .or(repeated)
        .filter(|caps| !caps.id.is_empty())
    else {
        return;
    };
    // The first presence after a probe starts a new session, also if the end of the
    // previous session was lost.
    let is_probed = |client: &Client| now.since(ClusterTime(client.probed)) < LOGIN_WINDOW;
    for (jid, client) in clients_of(cx.session, &contact)
        .into_iter()
        .filter(|(_, client)| is_probed(client))
    {
        set(
            cx,
            &jid,
            Some(Client {
                probed: 0,
                ..client
            }),
        );
    }
    match known.filter(|client| !is_probed(client)) {
        Some(client) if client.caps == caps.id && client.query == QueryState::Answered => {}
        Some(client) => resolve(cx, from, caps, client),
        None => add(cx, from, caps),
    }
}

/// A contact has probed the account, because one of its clients has come online.
pub(super) fn probed(cx: &mut Cx<'_, '_>, from: &Jid) {
    let contact = from.to_bare();
    let now = cx.step.now;
    let is_old = |client: &Client| now.since(ClusterTime(client.since)) >= LOGIN_WINDOW;
    if from.is_bare() {
        for (jid, client) in clients_of(cx.session, &contact)
            .into_iter()
            .filter(|(_, client)| is_old(client))
        {
            set(
                cx,
                &jid,
                Some(Client {
                    probed: now.0,
                    ..client
                }),
            );
        }
        return;
    }
    match state(cx.session).clients.get(from).cloned() {
        Some(client) if is_old(&client) => add(
            cx,
            from,
            Caps {
                id: client.caps,
                node: None,
            },
        ),
        // The account gets no presence of this contact, so it asks the client without a hash.
        None if !cx.session.roster.is_to(&contact) => add(cx, from, Caps::default()),
        Some(_) | None => {}
    }
}

/// A contact has got access to these nodes.
pub(super) fn on_access_granted(cx: &mut Cx<'_, '_>, contact: &BareJid, names: &[String]) {
    let now = cx.step.now;
    let Queries { approved, .. } = cx.session.transient().value();
    approved.retain(|_, at| now.since(*at) < APPROVAL_WINDOW);
    approved.insert(contact.clone(), now);
    for (jid, client) in clients_of(cx.session, contact) {
        let wanted = state(cx.session)
            .nodes(&client.list)
            .iter()
            .filter(|node| names.contains(node));
        let wanted: Vec<_> = wanted.cloned().collect();
        last::to_client(cx, &jid, &wanted, SendLast::OnSubscription);
    }
}

/// Records a client that has come online.
fn add(cx: &mut Cx<'_, '_>, jid: &Jid, caps: Caps) {
    let mut others = clients_of(cx.session, &jid.to_bare());
    others.retain(|(other, _)| other != jid);
    let oldest = others
        .iter()
        .min_by_key(|(_, client)| (!client.caps.is_empty(), client.since));
    if let Some((oldest, _)) = oldest.filter(|_| others.len() >= CLIENTS_PER_CONTACT_MAX) {
        set(cx, oldest, None);
    }
    if state(cx.session).clients.len() < CLIENTS_MAX || state(cx.session).clients.contains_key(jid)
    {
        resolve(
            cx,
            jid,
            caps,
            Client {
                since: cx.step.now.0,
                ..Client::default()
            },
        );
    }
}

/// Finds the nodes of a client with new capabilities: in the cache, or by a query.
fn resolve(cx: &mut Cx<'_, '_>, jid: &Jid, caps: Caps, client: Client) {
    let client = Client {
        caps: caps.id,
        query: QueryState::Unanswered,
        ..client
    };
    if !use_cache(cx, jid, &client) {
        set(cx, jid, Some(client));
        enqueue(cx, jid.clone(), caps.node, QUERIES_PER_CLIENT_MAX);
        send_queries(cx);
    }
}

fn use_cache(cx: &mut Cx<'_, '_>, jid: &Jid, client: &Client) -> bool {
    let nodes = state(cx.session)
        .lists
        .get(&client.caps)
        .filter(|_| caps::is_verifiable(&client.caps));
    let Some(nodes) = nodes.cloned() else {
        return false;
    };
    use_list(cx, jid, client.clone(), client.caps.clone(), nodes);
    true
}

/// Sets the nodes of a client, and sends it the last items of the new ones.
fn use_list(cx: &mut Cx<'_, '_>, jid: &Jid, client: Client, list: String, nodes: Vec<String>) {
    let before = state(cx.session).nodes(&client.list);
    let new: Vec<_> = nodes
        .iter()
        .filter(|node| !before.contains(node))
        .cloned()
        .collect();
    let fits = state(cx.session).lists.contains_key(&list) || add_list(cx, &list, nodes);
    set(
        cx,
        jid,
        fits.then_some(Client {
            list,
            query: QueryState::Answered,
            ..client
        }),
    );
    let contact = jid.to_bare();
    let now = cx.step.now;
    let approval = cx
        .session
        .transient()
        .existing::<Queries>()
        .and_then(|it| it.approved.get(&contact));
    let trigger = if approval.is_some_and(|at| now.since(*at) < APPROVAL_WINDOW) {
        SendLast::OnSubscription
    } else {
        SendLast::OnPresence
    };
    if cx.session.roster.is_from(&contact) {
        last::to_client(cx, jid, &new, trigger);
    }
}

/// Returns `false` if the list does not fit.
fn add_list(cx: &mut Cx<'_, '_>, key: &str, nodes: Vec<String>) -> bool {
    let RemoteClients { clients, lists } = state(cx.session);
    if lists.len() >= LISTS_CACHED {
        let used: BTreeSet<_> = clients.values().map(|client| &client.list).collect();
        let unused: Vec<_> = lists
            .keys()
            .filter(|key| !used.contains(key))
            .cloned()
            .collect();
        for key in unused {
            commit(cx, &Change::List(key, None));
        }
    }
    let names = state(cx.session).lists.values().flatten().chain(&nodes);
    let fits = names
        .map(|name| size_of::<String>() + name.len())
        .sum::<usize>()
        <= LISTS_BYTES_MAX;
    if fits {
        commit(cx, &Change::List(key.to_owned(), Some(nodes)));
    }
    fits
}

/// Repeats the queries that have no answer. Such a client gets the last items when it answers.
pub(super) fn repeat_queries(cx: &mut Cx<'_, '_>) {
    let clients = state(cx.session).clients.iter();
    let open = clients
        .filter(|(_, client)| client.query == QueryState::Unanswered && !client.caps.is_empty());
    for jid in open.map(|(jid, _)| jid.clone()).collect::<Vec<_>>() {
        enqueue(cx, jid, None, 1);
    }
    send_queries(cx);
}

/// Queues a query, unless the client has `open_max` open ones.
fn enqueue(cx: &mut Cx<'_, '_>, jid: Jid, node: Option<String>, open_max: usize) {
    let Queries { waiting, open, .. } = cx.session.transient().value();
    if waiting.len() < CLIENTS_MAX && open.iter().filter(|asked| **asked == jid).count() < open_max
    {
        waiting.insert(jid, node.filter(|node| node.len() <= NODE_BYTES_MAX));
    }
}

fn send_queries(cx: &mut Cx<'_, '_>) {
    while let Some(Queries { waiting, open, .. }) = cx.session.transient().existing()
        && open.len() < QUERIES_MAX
        && let Some((jid, node)) = waiting.pop_first()
    {
        let client = state(cx.session)
            .clients
            .get(&jid)
            .filter(|it| it.query == QueryState::Unanswered);
        let Some(client) = client.cloned() else {
            continue;
        };
        if cx.session.hides_presence(&jid.to_bare(), cx.step) || use_cache(cx, &jid, &client) {
            continue;
        }
        cx.session
            .transient()
            .value::<Queries>()
            .open
            .push(jid.clone());
        let caps = Caps {
            id: client.caps,
            node,
        };
        let sent = cx.step.now;
        let to = jid.clone();
        let query = caps.query();
        cx.session.request(
            IqType::Get,
            to,
            &query,
            cx.step,
            move |session, answer, step| {
                let Queries { open, .. } = session.transient().value();
                if let Some(place) = open.iter().position(|asked| *asked == jid) {
                    open.swap_remove(place);
                }
                // A request fails at once if the account has too many open ones. Then the loop
                // continues, without recursion.
                if answer.is_some() || step.now != sent {
                    let cx = &mut Cx::of_account(session, step);
                    answered(cx, &jid, &caps, answer);
                    send_queries(cx);
                }
            },
        );
    }
}

fn answered(cx: &mut Cx<'_, '_>, jid: &Jid, caps: &Caps, answer: Option<&Stanza>) {
    let client = state(cx.session)
        .clients
        .get(jid)
        .filter(|client| client.query == QueryState::Unanswered);
    let Some(client) = client.cloned() else {
        return;
    };
    if client.caps != caps.id {
        return enqueue(cx, jid.clone(), None, 1);
    }
    match answer.map(|answer| caps.interests(answer)) {
        None => {}
        Some(None) => set(
            cx,
            jid,
            Some(Client {
                query: QueryState::Failed,
                ..client
            }),
        ),
        Some(Some(interests)) if interests.is_verified => {
            use_list(cx, jid, client, caps.id.clone(), interests.nodes);
            let is_waiting = |it: &Client| it.caps == caps.id && it.query != QueryState::Answered;
            let others = state(cx.session)
                .clients
                .iter()
                .filter(|(_, other)| is_waiting(other));
            for (jid, other) in others
                .map(|(jid, other)| (jid.clone(), other.clone()))
                .collect::<Vec<_>>()
            {
                use_cache(cx, &jid, &other);
            }
        }
        Some(Some(interests)) => {
            use_list(
                cx,
                jid,
                client,
                caps::unverifiable_id(&interests.nodes.join("\n")),
                interests.nodes,
            );
        }
    }
}
