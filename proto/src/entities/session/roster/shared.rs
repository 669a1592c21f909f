//! The contacts that shared groups add to a roster. They are never written to the stored roster.
//!
//! A session with clients replicates the member lists, so its next owner can push the differences.
//!
//! A `MemberList` has the members of a [shared group](crate::groups). When the groups change,
//! `Session::follow_groups` commits the `updates`, and pushes the `differences` to the clients.

use std::borrow::Cow;
use std::collections::BTreeSet;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{Item, Roster};
use crate::model::groups::{MemberList, Patch};

/// The groups whose members are contacts of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::entities::session) struct SharedContacts {
    /// The account, which is not its own contact.
    own: BareJid,
    lists: Vec<MemberList>,
}

/// The shared contacts of an account without clients. They follow the node's copy of the groups,
/// and are not replicated.
#[derive(Clone, Debug, Default)]
pub(super) struct Unreplicated(Option<Box<SharedContacts>>);

/// One group after a change of the shared contacts. A new member of a large group thus costs each
/// replica a few bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListUpdate {
    /// The previous list at this index.
    Kept(usize),
    /// The previous list at this index, with other members.
    Patched(usize, Patch),
    /// Another list.
    New(MemberList),
}

impl PartialEq for Unreplicated {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unreplicated {}

impl SharedContacts {
    fn of(own: &BareJid, lists: Vec<MemberList>) -> Option<Box<Self>> {
        (!lists.is_empty()).then(|| {
            Box::new(Self {
                own: own.clone(),
                lists,
            })
        })
    }

    pub(super) fn contains(&self, contact: &BareJid) -> bool {
        *contact != self.own && self.lists.iter().any(|list| list.member(contact).is_some())
    }

    /// The addresses that follow `after`. An address can appear several times.
    pub(super) fn addresses(&self, after: Option<&BareJid>) -> Vec<&BareJid> {
        let mut addresses = vec![];
        for members in self.lists.iter().map(MemberList::members) {
            let first = members.partition_point(|member| Some(&member.address) <= after);
            addresses.extend(
                members[first..]
                    .iter()
                    .map(|it| &it.address)
                    .filter(|it| **it != self.own),
            );
        }

        addresses
    }

    /// The item that the groups alone give a contact.
    pub(super) fn item(&self, contact: &BareJid) -> Option<Item> {
        let mut item = Item {
            to: true,
            from: true,
            ..Item::default()
        };

        for list in self.lists.iter().filter(|_| *contact != self.own) {
            let Some(member) = list.member(contact) else {
                continue;
            };
            item.groups.insert(list.name().to_owned());
            item.name = item.name.or_else(|| member.name.clone());
        }

        (!item.groups.is_empty()).then_some(item)
    }
}

/// A personal item keeps its name and its groups. The subscription is `both` as long as a group
/// shares the contact.
/// The flags `ask` and `approved` of the personal item are not shown meanwhile.
pub(super) fn merge(personal: Option<&Item>, shared: Option<Item>) -> Option<Cow<'_, Item>> {
    let Some(mut item) = shared else {
        return personal.map(Cow::Borrowed);
    };

    if let Some(personal) = personal {
        item.name = personal.name.clone().or(item.name);
        item.groups.extend(personal.groups.iter().cloned());
    }

    Some(Cow::Owned(item))
}

/// Adds the members of the [visible](crate::options::Options::visible_groups) groups to the fields
/// of its stored roster, for a report or an export.
pub fn with_shared_contacts(
    stored: Vec<(BareJid, Item)>,
    account: &BareJid,
    lists: Vec<MemberList>,
) -> Vec<(BareJid, Item)> {
    let mut roster = Roster::from_iter(stored);
    roster.share_offline(account, lists);
    roster
        .iter()
        .map(|(contact, item)| (BareJid::clone(contact), Item::clone(&item)))
        .collect()
}

impl Roster {
    pub(super) fn shared(&self) -> Option<&SharedContacts> {
        self.shared.as_deref().or(self.offline.0.as_deref())
    }

    pub(super) fn lists(&self) -> &[MemberList] {
        self.shared().map_or(&[], |shared| &shared.lists)
    }

    /// Whether a group shares this contact.
    pub fn is_shared(&self, contact: &BareJid) -> bool {
        self.shared().is_some_and(|shared| shared.contains(contact))
    }

    /// Whether any group shares contacts with the account.
    pub(in crate::entities::session) fn has_shared(&self) -> bool {
        self.shared().is_some()
    }

    /// The personal item for a roster set. Clients repeat the name and the groups that they got
    /// from a shared group, and these must not become personal.
    pub(super) fn personal_part(
        &self,
        contact: &BareJid,
        name: Option<String>,
        groups: BTreeSet<String>,
    ) -> Item {
        let known = self.personal(contact).cloned().unwrap_or_default();
        let shared = self
            .shared()
            .and_then(|shared| shared.item(contact))
            .unwrap_or_default();

        let name = name
            .filter(|name| known.name.as_ref() == Some(name) || shared.name.as_ref() != Some(name));
        let is_personal =
            |group: &String| known.groups.contains(group) || !shared.groups.contains(group);

        Item {
            name,
            groups: groups.into_iter().filter(is_personal).collect(),
            ..known
        }
    }

    /// The change that leads to these lists. `None`: the roster has them already.
    pub(in crate::entities::session) fn updates(
        &self,
        lists: &[MemberList],
    ) -> Option<Vec<ListUpdate>> {
        let old = self.lists();
        let update = |new: &MemberList| match old.iter().position(|old| is_same_group(old, new)) {
            Some(index) if old[index] == *new => ListUpdate::Kept(index),
            Some(index) => ListUpdate::Patched(index, new.patch_from(&old[index])),
            None => ListUpdate::New(new.clone()),
        };

        (old != lists).then(|| lists.iter().map(update).collect())
    }

    /// The contacts whose items differ with these lists, each with its present item or the default.
    pub(in crate::entities::session) fn differences(
        &self,
        own: &BareJid,
        lists: &[MemberList],
    ) -> Vec<(BareJid, Item)> {
        let mut contacts = BTreeSet::new();
        for list in lists {
            match self.lists().iter().find(|old| is_same_group(old, list)) {
                // These are the members that only one of the two lists has, or whose names differ.
                Some(old) => contacts.extend(list.differences(old)),
                None => contacts.extend(list.addresses().cloned()),
            }
        }

        let left = self
            .lists()
            .iter()
            .filter(|old| !lists.iter().any(|list| is_same_group(old, list)));
        contacts.extend(left.flat_map(MemberList::addresses).cloned());

        let new = SharedContacts {
            own: own.clone(),
            lists: lists.to_vec(),
        };
        let difference = |contact: BareJid| {
            let before = self.item(&contact);
            let is_changed = before != merge(self.personal(&contact), new.item(&contact));
            is_changed.then(|| (contact, before.unwrap_or_default().into_owned()))
        };

        contacts.into_iter().filter_map(difference).collect()
    }

    /// Applies a change of the shared contacts.
    ///
    /// The indices in `updates` refer to the replicated lists in `self.shared`.
    /// `Session::follow_groups` computes updates only while the account is online. Coming
    /// online calls `set_online(true)`, which drops the offline lists, so no index refers to them.
    pub(in crate::entities::session) fn share(&mut self, own: &BareJid, updates: Vec<ListUpdate>) {
        let old = self
            .shared
            .take()
            .map(|shared| shared.lists)
            .unwrap_or_default();
        let list = |update| match update {
            ListUpdate::Kept(index) => old.get(index).cloned(),
            ListUpdate::Patched(index, patch) => old.get(index).map(|old| old.patched(patch)),
            ListUpdate::New(list) => Some(list),
        };

        self.shared = SharedContacts::of(own, updates.into_iter().filter_map(list).collect());
    }

    /// Sets the shared contacts of an account without clients.
    pub(in crate::entities::session) fn share_offline(
        &mut self,
        own: &BareJid,
        lists: Vec<MemberList>,
    ) {
        self.offline.0 = SharedContacts::of(own, lists);
    }

    /// Only an online account replicates its shared contacts, because its next owner must know
    /// what the clients have, and who sees the user.
    pub(in crate::entities::session) fn set_online(&mut self, is_online: bool) {
        self.offline.0 = if is_online {
            None
        } else {
            self.shared.take().or(self.offline.0.take())
        };
    }
}

fn is_same_group(one: &MemberList, other: &MemberList) -> bool {
    one.id() == other.id() && one.name() == other.name()
}
