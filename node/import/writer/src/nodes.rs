//! The nodes of accounts (XEP-0163) with profiles and bookmarks, and the nodes of
//! services (XEP-0060).

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_features::account::import::{self as stored, ImportedNodes};
use muster_import::Item;
use muster_proto::accounts::references;
use muster_proto::ns;
use muster_proto::options::HostKind;
use muster_proto::pubsub::import::{Affiliation, ImportedItem, ImportedNode, is_name};
use muster_proto::pubsub::{Access, Config, PubsubNode};

use super::accounts::Successor;
use super::differences::OldServer;
use super::ledger::{self, Units};
use super::parts::FullNode;
use super::report::Kind;
use super::spool::Profile;
use super::{Import, Owner, Refusal, Result, convert};

const INVALID_NAME: &str = "Its name is empty, too long, or has control characters.";
const OPENED_AVATARS: &str = "ejabberd showed the pictures of some users to everybody in their vCards, \
    and only to contacts in their avatar nodes. Their avatar nodes are now public too.";

/// Makes the avatar nodes public if they have only the picture of the vCard, and returns whether
/// that has changed them.
///
/// ejabberd shows a vCard to everybody, and copies its picture into nodes for contacts. Muster has
/// only the nodes, so strangers and the occupants of rooms would lose the picture.
fn open_avatar(card: &Element, nodes: &mut ImportedNodes) -> bool {
    let base64 = |element: &Element| String::from_iter(element.text().split_ascii_whitespace());
    let photo = card.get_child("PHOTO", ns::VCARD);
    let picture = photo.and_then(|photo| photo.get_child("BINVAL", ns::VCARD));
    let (Some(picture), Some(data)) = (picture.map(base64), nodes.get(ns::AVATAR_DATA)) else {
        return false;
    };
    let is_public = |item: &ImportedItem| {
        item.payload
            .as_ref()
            .is_some_and(|it| base64(it) == picture)
    };
    if data.items.is_empty() || !data.items.iter().all(is_public) {
        return false;
    }

    // Metadata can also lead to other pictures (XEP-0084 §4.2).
    let is_of_picture = |info: &Element| {
        let is_named = |item: &ImportedItem| info.attr("id") == Some(item.id.as_str());
        info.name() == "info" && info.attr("url").is_none() && data.items.iter().any(is_named)
    };
    let metadata = nodes.get(ns::AVATAR_METADATA).into_iter();
    let payloads = metadata.flat_map(|it| &it.items).flat_map(|it| &it.payload);
    if !payloads.flat_map(Element::children).all(is_of_picture) {
        return false;
    }

    let mut has_changed = false;
    for name in [ns::AVATAR_DATA, ns::AVATAR_METADATA] {
        if let Some(node) = nodes.get_mut(name)
            && node.config.access == Access::Presence
        {
            node.config.access = Access::Open;
            has_changed = true;
        }
    }
    has_changed
}

impl Import<'_> {
    /// Imports all nodes of an account, or one node of a service.
    pub(super) async fn nodes(&self, mut nodes: Vec<FullNode>) -> Result {
        let address = nodes[0].0.owner.clone();
        if address.name.is_empty() {
            return self.service_node(nodes.remove(0)).await;
        }
        match self.owner_of(&address, HostKind::Users, Kind::PepNode, nodes.len()) {
            Some((account, owner)) => self.account_nodes(&account, &owner, nodes).await,
            None => Ok(()),
        }
    }

    /// Merges the nodes, the profile and the bookmarks of an account.
    pub(super) async fn account_nodes(
        &self,
        account: &BareJid,
        owner: &Owner,
        source: Vec<FullNode>,
    ) -> Result {
        self.update_owner(account, |owner| owner.has_open_nodes = false);
        let mut units = Units::default();
        let mut nodes = ImportedNodes::new();
        for node in source {
            let name = node.0.name.clone();
            let place = format!("{account}, node {}", node.0.name);
            if !is_name(&name) {
                self.report.lost(Kind::PepNode, place, INVALID_NAME);
                continue;
            }
            let mut node = self.convert_node(node, Config::default(), &place).await?;
            node.members.retain(|(member, _)| member != account);
            for item in node.items.iter_mut() {
                drop(item.by.take_if(|by| by == account));
            }
            nodes.insert(name, node);
        }
        let (card, bookmarks): Profile = self.spool.borrow().read(owner.profile)?;
        let card = card.and_then(|text| {
            let card = convert::element(&text);
            let card = card.and_then(|card| {
                card.is("vCard", ns::VCARD)
                    .then_some(card)
                    .ok_or("It is not a vCard.")
            });
            units.is_incomplete = card.is_err();
            card.map_err(|reason| self.report.lost(Kind::Profile, account, reason))
                .ok()
        });
        if self.old_server() == Some(OldServer::Ejabberd)
            && card.as_ref().is_some_and(|it| open_avatar(it, &mut nodes))
        {
            self.report.warn(OPENED_AVATARS.into());
        }
        units.add(
            Kind::Profile,
            "",
            stored::profile(account, card.as_ref(), &mut nodes, self.options()),
        );
        let bookmarks = bookmarks.and_then(|text| convert::element(&text).ok());
        units.add(
            Kind::Bookmarks,
            "",
            Vec::from_iter(stored::bookmarks(account, bookmarks, &mut nodes)),
        );
        for (name, node) in nodes {
            units.add(
                Kind::PepNode,
                &name,
                node.writes(account, &name, self.options()),
            );
        }
        let section = self.section(account, ledger::NODES, owner.is_new).await?;
        let writes = self.merge(
            (account, account.as_str()),
            (ledger::NODES, section),
            units,
            owner.is_new,
        );
        self.target.write(account.as_str(), writes.await?);
        Ok(())
    }

    async fn service_node(&self, source: FullNode) -> Result {
        let name = source.0.name.clone();
        let place = format!("{}, node {}", source.0.owner, source.0.name);
        let leave_out = |reason: &str| {
            self.report.left_out(Kind::Node, 1, &place, reason);
            Ok(())
        };
        let service = match self.hosted(&source.0.owner, HostKind::PubSub) {
            Ok(service) => service,
            Err(reason) => return leave_out(&reason),
        };
        let Some(entity) =
            PubsubNode::address_of(service.as_str(), &name).filter(|_| is_name(&name))
        else {
            self.report.lost(Kind::Node, &place, INVALID_NAME);
            return Ok(());
        };
        self.update_owner(&entity, |_| {});
        if let Some(reason) = self.target.site_refusal(&entity).await? {
            return leave_out(reason.text());
        }
        let section: ledger::Section = self.section(&entity, ledger::NODES, false).await?;
        let mut exists = self.has_states(&entity).await?;
        if section.is_empty() && !exists {
            // A user can create the node until its maintenance begins.
            let addresses = std::slice::from_ref(&entity);
            self.target.begin_maintenance(addresses).await?;
            exists = self.has_states(&entity).await?;
            if exists {
                self.target.end_maintenance(addresses).await?;
            }
        }
        match (section.is_empty(), exists) {
            (true, true) => {
                return leave_out("Muster has a node of this name that no import created.");
            }
            (false, false) => return leave_out(Refusal::RemovedHere.text()),
            _ => {}
        }
        let mut node = self
            .convert_node(source, Config::of_service(service.clone()), &place)
            .await?;
        // A node uses the quota of a local owner. Without one, only administrators own it.
        let is_creator = |(user, it): &(BareJid, _)| {
            *it == Affiliation::Owner && references::is_local(user, self.options())
        };
        let creator = node
            .members
            .iter()
            .position(is_creator)
            .map(|at| node.members.remove(at).0);
        let creator = creator.unwrap_or_else(|| service.clone());
        for item in node.items.iter_mut().filter(|item| item.by.is_none()) {
            item.by = Some(creator.clone());
        }
        node.config.creator = Some(creator);
        let mut units = Units::default();
        let is_new = section.is_empty();
        units.add(
            Kind::Node,
            &name,
            node.writes(&entity, &name, self.options()),
        );
        let mut writes = self
            .merge(
                (&entity, service.as_str()),
                (ledger::NODES, section),
                units,
                is_new,
            )
            .await?;
        writes.extend(is_new.then(|| self.listing_write(&entity)));
        self.target.write(entity.as_str(), writes);
        Ok(())
    }

    /// Converts a node, and reports the parts that it loses. `config` has the defaults.
    async fn convert_node(
        &self,
        (source, items): FullNode,
        config: Config,
        place: &str,
    ) -> Result<ImportedNode> {
        let mut node = ImportedNode {
            config,
            ..ImportedNode::default()
        };
        for field in node.configure(convert::fields(&source.config)) {
            let reason = match field.as_str() {
                "pubsub#access_model" => {
                    "Muster lacks this access model. Only affiliated users can read the node."
                }
                _ => "Muster does not support its value.",
            };
            self.report
                .detail(format_args!("setting {field}"), place, reason);
        }
        for muster_import::Affiliation {
            jid, affiliation, ..
        } in &source.affiliations
        {
            let Some(user) = self.holder(jid, affiliation == "outcast", place).await? else {
                continue;
            };
            match Affiliation::parse(affiliation) {
                Some(affiliation) => node.members.push((user.into_bare(), affiliation)),
                None => self.report.detail(
                    format_args!("affiliation of {jid}"),
                    place,
                    "It is not known.",
                ),
            }
        }
        for jid in &source.subscribers {
            node.subscribers
                .extend(self.holder(jid, false, place).await?);
        }
        let mut ids = BTreeSet::new();
        for Item {
            id,
            publisher,
            time,
            xml,
        } in items.into_iter().rev()
        {
            let payload = (!xml.is_empty())
                .then(|| convert::element(&xml))
                .transpose();
            match payload.and_then(|payload| is_name(&id).then_some(payload).ok_or(INVALID_NAME)) {
                Ok(payload) if ids.insert(id.clone()) => {
                    let by = publisher
                        .and_then(|text| Jid::new(&text).ok())
                        .map(Jid::into_bare);
                    node.items.push(ImportedItem {
                        id,
                        at: convert::time(time.unwrap_or(0)).0,
                        by,
                        payload,
                    });
                }
                Ok(_) => self.report.detail(
                    format_args!("item {id}"),
                    place,
                    "A newer item has the same id.",
                ),
                Err(reason) => self
                    .report
                    .lost_detail(format_args!("item {id}"), place, reason),
            }
        }
        node.items.reverse();
        // An item without a time would expire at once.
        if node.items.iter().any(|item| item.at == 0) {
            node.config.expires = 0;
        }
        Ok(node)
    }

    /// The address that a room or a node gives a right, or bans. A local name gets a right only if
    /// it keeps its user.
    pub(super) async fn holder(
        &self,
        text: &str,
        is_ban: bool,
        place: &str,
    ) -> Result<Option<Jid>> {
        let what = format!("{} {text}", if is_ban { "ban of" } else { "right of" });
        let refuse = |error| {
            self.report
                .detail(&what, place, &convert::invalid_address(error))
        };
        let Ok(jid) = Jid::new(text).map_err(refuse) else {
            return Ok(None);
        };
        let user = jid.to_bare();
        if is_ban || !references::is_local(&user, self.options()) {
            return Ok(Some(jid));
        }
        let successor = self.successor(&user).await?;
        if successor != Successor::Same {
            self.report.detail(what, place, successor.reason());
        }
        Ok((successor == Successor::Same).then_some(jid))
    }
}
