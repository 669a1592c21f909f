//! Changes of nodes: publishing, retracting and configuring. A change is replicated first, then
//! stored, then answered and notified.

use jid::BareJid;
use minidom::Element;

use super::config::{Access, Config, WhenFull};
use super::container::NodeContainer;
use super::nodes::{Change, Item, LAST_BYTES_MAX, Node, Nodes};
use super::notify::{self, Notifications};
use super::quota::{fits, fits_others};
use super::rights::error;
use super::{PUBSUB, content_field, last, managed, removal, watch};
use crate::base::codecs::to_xml;
use crate::entities::hooks::{Cx, FeatureChange, NodeChange, NodeHooks};
use crate::entities::machine::{SKEW_MAX, Step, Timestamp, Undo};
use crate::model::rule_evaluation::groups_to_record;
use crate::stanza::{Condition, StanzaError};
use crate::store::Write;

/// Items that are published to a node, and items that are retracted from it, at once.
#[derive(Default)]
pub struct Edit {
    /// The name of the node.
    pub node: String,
    /// How the node is configured if it does not exist yet.
    pub config: Config,
    /// The publisher, if it is not the account itself.
    pub by: Option<BareJid>,
    /// Ids and contents.
    pub published: Vec<(String, Option<Element>)>,
    /// Ids of items that exist.
    pub retracted: Vec<String>,
    /// Notifies readers of retracted items even if the node does not.
    pub notifies_retract: bool,
    /// The new [`Node::is_managed`]. `None`: an existing node keeps its state.
    pub is_managed: Option<bool>,
}

impl Edit {
    /// The writes that create the node with its items at an account that has no nodes.
    /// Nobody is notified.
    pub fn first_writes(self, account: &BareJid, now: Timestamp) -> Vec<Write> {
        let node = Node {
            config: self.config,
            ..Node::default()
        };
        let mut change = Change {
            node: self.node,
            config: Some(node.config.clone()),
            is_managed: self.is_managed,
            ..Change::default()
        };
        let mut writes = add_items(&mut change, &node, account, self.published, self.by, now.0);
        writes.extend(change.writes(account));
        writes
    }
}

/// Adds published items to a change. Returns the writes of their contents.
fn add_items(
    change: &mut Change,
    node: &Node,
    owner: &BareJid,
    published: Vec<(String, Option<Element>)>,
    by: Option<BareJid>,
    now: u64,
) -> Vec<Write> {
    let mut writes = vec![];
    let first = node.items.last().map_or(0, |item| item.at + 1).max(now);
    let date = (Timestamp(first).since(Timestamp(now)) > SKEW_MAX).then_some(now);
    for (at, (id, payload)) in (first..).zip(published) {
        let bytes = payload.as_ref().map(to_xml).unwrap_or_default();
        change.added.push(Item {
            id: id.clone(),
            bytes: bytes.len(),
            at,
            date,
            by: by.clone(),
            groups: None,
        });
        change.last = String::from_utf8(bytes.clone()).ok();
        writes.push(
            PUBSUB
                .raw()
                .set(owner, &content_field(&change.node, &id), &bytes),
        );
    }
    if change.added.is_empty()
        && node
            .items
            .last()
            .is_some_and(|last| !change.removed.contains(&last.id))
    {
        change.last.clone_from(&node.last);
    }
    let is_kept = node.keeps_last(&change.node);
    change
        .last
        .take_if(|last| last.len() > LAST_BYTES_MAX || !is_kept);
    writes
}

/// Publishes and retracts. Calls `then` when the change is stored, or with an
/// error if it has failed.
pub fn edit<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    edit: Edit,
    then: impl FnOnce(&mut C, Result<(), StanzaError>, &mut Step<'_, C>) + Send + 'static,
) {
    let none = Nodes::default();
    let now = cx.step.date.0;
    let nodes = cx.session.nodes().unwrap_or(&none);
    let known = nodes.get(&edit.node);
    let is_own_profile = known.is_none()
        && managed::PROFILE_NODES.contains(&edit.node.as_str())
        && managed::is_default(cx.session.address(), cx.step.options);
    let is_managed = edit.is_managed.or(is_own_profile.then_some(false));
    // The readers of this edit are those of the changed node.
    let node = match known {
        Some(known) if is_managed.is_none() => known,
        Some(known) => &Node {
            is_managed,
            ..known.clone()
        },
        None => &Node {
            config: edit.config.clone(),
            is_managed,
            ..Node::default()
        },
    };
    let expiry = cx.step.options.retention_clock.date(cx.step.clocks());
    let evicted = match evictions(node, &edit, expiry.0) {
        Ok(evicted) => evicted,
        Err(error) => return then(cx.session, Err(error), cx.step),
    };
    let events = events(&edit, &evicted, &node.config, cx.session.address());
    let mut notifications = Notifications::of(cx, &edit.node, node, events);
    let shown = node
        .config
        .publisher(edit.by.as_ref(), cx.session.address());
    if let Some(by) = edit
        .by
        .as_ref()
        .filter(|by| shown == Some(*by) && !edit.published.is_empty())
    {
        notifications.add_author(by);
    }
    let mut change = Change {
        node: edit.node.clone(),
        removed: edit.retracted,
        is_managed,
        ..Change::default()
    };
    change.config = known.is_none().then(|| node.config.clone());
    let mut writes = vec![];
    if let (Some(account), Some(index), Some((_, Some(newest))), Access::Open) = (
        cx.session.account(),
        hooks_of(cx, &edit.node).index,
        edit.published.last(),
        &node.config.access,
    ) {
        writes.extend(index(account, newest, cx.step));
    }
    if node.config.persist {
        change.removed.extend(evicted);
        writes.extend(add_items(
            &mut change,
            node,
            cx.session.key_owner(),
            edit.published,
            edit.by.clone(),
            now,
        ));
        let groups = edit
            .by
            .as_ref()
            .and_then(|by| groups_to_record(by, cx.step.options));
        for item in &mut change.added {
            item.groups.clone_from(&groups);
        }
    }
    let publisher = edit.by.clone().filter(|_| node.config.purges_offline);
    let fitting = check_quota(cx, node, &change, edit.by.as_ref());
    if let Err(error) = fitting.and_then(|()| {
        edit.by
            .as_ref()
            .map_or(Ok(()), |by| notifications.charge(cx, by))
    }) {
        return then(cx.session, Err(error), cx.step);
    }
    save(cx, change, writes, move |session, saved, step| {
        let is_saved = saved.is_ok();
        then(session, saved, step);
        if is_saved {
            notifications.send(session, step);
            if let Some(publisher) = publisher {
                watch::start(session, &edit.node, Some(&publisher), step);
            }
        }
    });
}

/// The ids of the items that a publication removes, because they have expired or the node
/// is full (§7.1.2.5).
fn evictions(node: &Node, edit: &Edit, now: u64) -> Result<Vec<String>, StanzaError> {
    let ids: Vec<_> = edit.published.iter().map(|(id, _)| id.as_str()).collect();
    let evicted = if ids.is_empty() {
        vec![]
    } else {
        node.evicted_by(&ids, &edit.retracted, now)
    };
    let is_lost = |item: &Item| evicted.contains(&item.id);
    let is_full = || ids.len() > node.config.items_max || node.current(now).iter().any(is_lost);
    if node.config.when_full == WhenFull::Reject && is_full() {
        return Err(error(
            Condition::Conflict,
            "node-full",
            "This node is full. Remove an item first.",
        ));
    }
    Ok(evicted)
}

/// The hooks of a node. Only nodes of accounts have any.
fn hooks_of<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &str) -> NodeHooks {
    if cx.session.is_service() {
        NodeHooks::default()
    } else {
        cx.step.features.node(node)
    }
}

/// The kind of a change for [`NodeHooks::changed`]. `None`: it concerns only subscriptions.
fn kind_of(change: &Change) -> Option<NodeChange> {
    match () {
        () if !change.added.is_empty() => Some(NodeChange::Published),
        () if change.is_deleted || !change.removed.is_empty() => Some(NodeChange::Removed),
        () => (change.config.is_some() || !change.members.is_empty())
            .then_some(NodeChange::Configured),
    }
}

/// Checks that a new node and new items fit into the quota of their publisher.
fn check_quota<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    node: &Node,
    change: &Change,
    by: Option<&BareJid>,
) -> Result<(), StanzaError> {
    if change.added.is_empty() && change.config.is_none() {
        return Ok(());
    }
    let other = node.other_publisher(by);
    let is_freed = |item: &&Item| {
        node.other_publisher(item.by.as_ref()).is_some() == other.is_some()
            && (change.removed.contains(&item.id)
                || change.added.iter().any(|added| added.id == item.id))
    };
    let less = node
        .items
        .iter()
        .filter(is_freed)
        .map(|item| item.bytes)
        .sum();
    let stored = change
        .added
        .iter()
        .map(|item| item.bytes)
        .sum::<usize>()
        .saturating_sub(less);
    let memory = change.added.iter().map(Item::memory).sum::<usize>();
    if let Some(other) = other {
        return fits_others(cx, node, other, memory, stored);
    }
    let memory = memory + change.node.len() + change.config.as_ref().map_or(0, Config::bytes);
    fits(
        cx,
        node.config.creator.as_ref(),
        change.config.is_some().into(),
        memory,
        stored,
    )
}

/// The events that readers get.
fn events(edit: &Edit, evicted: &[String], config: &Config, address: &BareJid) -> Vec<Element> {
    let published = edit
        .published
        .iter()
        .filter(|_| config.notifies)
        .map(|(id, content)| {
            let content = content.clone().filter(|_| config.payloads);
            notify::item(
                &edit.node,
                Some(id),
                config.publisher(edit.by.as_ref(), address),
                content,
            )
        });
    let notifies = edit.notifies_retract || config.notifies_retract;
    let retract = |id: &String| notifies.then(|| notify::retracted(&edit.node, id));
    let evicted = evicted
        .iter()
        .filter(|_| config.when_full == WhenFull::Retract)
        .filter_map(retract);
    evicted
        .chain(published)
        .chain(edit.retracted.iter().filter_map(retract))
        .collect()
}

/// Whether a former owner has changed this node for the current request, and a later change has
/// replaced that change.
pub(super) fn is_superseded<C: NodeContainer>(node: &str, step: &Step<'_, C>) -> bool {
    let is_of_node =
        |undo: &FeatureChange| undo.decode::<Nodes>().is_some_and(|undo| undo.node == node);
    step.superseded()
        .iter()
        .any(|undo| matches!(undo, Undo::Nodes(undo) if is_of_node(undo)))
}

/// Makes a change, and continues when it is durable. If the change cannot be stored, it is undone.
pub(super) fn save<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    mut change: Change,
    mut writes: Vec<Write>,
    then: impl FnOnce(&mut C, Result<(), StanzaError>, &mut Step<'_, C>) + Send + 'static,
) {
    // For example an event whose item is not kept.
    if change.is_empty() {
        return then(cx.session, Ok(()), cx.step);
    }
    let hooks = hooks_of(cx, &change.node);
    let changed = hooks.changed.zip(kind_of(&change));
    if is_superseded(&change.node, cx.step) {
        (change, writes) = (
            Change {
                node: change.node,
                ..Change::default()
            },
            vec![],
        );
    }
    // The content is written first, because an index entry without content would be
    // an unreadable item.
    writes.extend(change.writes(cx.session.key_owner()));
    writes.extend(
        hooks
            .deleted
            .filter(|_| change.is_deleted)
            .map(|write| write(cx.session.address())),
    );
    let none = Nodes::default();
    let undo = cx.session.nodes().unwrap_or(&none).undo(&change);
    let creator = |change: &Change| {
        change
            .config
            .as_ref()
            .and_then(|config| config.creator.clone())
    };
    let new_creator = creator(&change).filter(|new| creator(&undo).as_ref() != Some(new));
    let indexes = cx.session.change_node(&change, cx.step);
    cx.step.on_repetition(|| {
        let digest = cx.session.nodes().unwrap_or(&none).digest(&undo);
        // Another item can be the last one by then, so readers get the last content from the store.
        Undo::Nodes(FeatureChange::new::<Nodes>(&Change {
            digest,
            last: None,
            ..undo.clone()
        }))
    });
    let entries: Vec<_> = indexes.iter().map(|write| write.key().clone()).collect();
    writes.extend(indexes);
    let version = |session: &C, name: &str| session.node(name).map(|node| node.version);
    let after = version(cx.session, &change.node);
    cx.step.store(writes, move |session, reply, step| {
        if let Some(creator) = new_creator {
            removal::check_creator(creator, last::RETRIES_MAX, step);
        }
        let Err(error) = reply else {
            then(session, Ok(()), step);
            if let (Some((changed, kind)), Some((account, step))) =
                (changed, session.account_mut(step))
            {
                changed(&mut Cx::of_account(account, step), kind);
            }
            return;
        };
        let rights = |change: Change| Change {
            removed: vec![],
            added: vec![],
            last: None,
            ..change
        };
        let is_undone = version(session, &change.node) == after;
        let (rights, indexes) = if is_undone {
            let indexes = session.change_node(&undo, step);
            (rights(undo), indexes)
        } else {
            // A later change builds on the failed change, so the failed change stays. Its entries
            // must be written again.
            let current = session.nodes().unwrap_or(&none).undo(&change);
            (
                rights(current),
                session.index_entries(&change.node, &entries, step),
            )
        };
        // A Redis Cluster can have stored the node without its indexes. The removal of an account
        // would miss such a right.
        let is_complete = indexes.is_empty() || (is_undone && rights.is_empty());
        if !is_complete {
            step.persist([rights.writes(session.key_owner()), indexes].concat());
        }
        then(session, Err(error), step);
    });
}
