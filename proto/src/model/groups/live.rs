//! The copy of all groups that a node keeps in memory. Logins, rosters and rights therefore never
//! wait for the store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use jid::BareJid;
use parking_lot::RwLock;

use super::{Group, GroupId, Member, MemberList, Role, quota};

/// The number of granted rooms that are listed for one account.
const LISTED_ROOMS_MAX: usize = 1_000;

/// The groups of all domains as this node knows them. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LiveGroups(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    generation: AtomicU64,
    /// Whether any group has had a role. Rooms ask this for each stanza.
    has_roles: AtomicBool,
    table: RwLock<Table>,
}

#[derive(Debug, Default)]
struct Table {
    domains: BTreeMap<String, DomainGroups>,
    accounts: HashMap<BareJid, Memberships>,
    /// The groups that grant each room.
    rooms: HashMap<BareJid, Vec<Arc<GroupId>>>,
}

#[derive(Debug, Default)]
struct DomainGroups {
    /// The revision of the domain at the last complete read.
    revision: Vec<u8>,
    groups: BTreeMap<String, Loaded>,
    /// See [`LiveGroups::bytes`].
    bytes: usize,
    /// For each id, the groups that have it in [`Group::sees`].
    seen_by: BTreeMap<String, BTreeSet<String>>,
}

/// The groups of an account.
#[derive(Debug)]
struct Memberships {
    /// The entry that the lists of these groups share.
    member: Arc<Member>,
    groups: Vec<Arc<GroupId>>,
}

/// A group as it was read from the store.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) revision: Vec<u8>,
    pub(crate) group: Group,
    pub(crate) list: MemberList,
}

/// The accounts and rooms that a change of groups concerns.
#[derive(Clone, Debug, Default)]
pub struct Affected {
    lists: BTreeMap<u128, MemberList>,
    /// The rooms.
    pub rooms: BTreeSet<BareJid>,
    /// The owners of the lists of [rules](crate::rules) that decide differently now. That concerns
    /// all their accounts and rooms.
    pub rule_owners: BTreeSet<String>,
}

impl Affected {
    /// The accounts.
    pub fn accounts(&self) -> BTreeSet<&BareJid> {
        self.lists
            .values()
            .flat_map(MemberList::addresses)
            .collect()
    }

    fn add(&mut self, list: &MemberList) {
        self.lists.insert(list.digest(), list.clone());
    }
}

impl Loaded {
    fn bytes(&self) -> usize {
        let of_member = |it: &Arc<Member>| {
            quota::member_bytes(
                it.address.as_str(),
                it.name.as_deref().unwrap_or_default().as_bytes(),
            )
        };
        quota::settings_bytes(self.list.id(), &self.group)
            + self.list.members().iter().map(of_member).sum::<usize>()
    }
}

impl DomainGroups {
    /// The other groups whose members are contacts of the members of this group.
    fn linked<'a>(
        &'a self,
        id: &str,
        group: &'a Group,
    ) -> impl Iterator<Item = &'a Loaded> + use<'a> {
        let ids = group
            .sees
            .iter()
            .chain(self.seen_by.get(id).into_iter().flatten());
        ids.filter_map(|id| self.groups.get(id))
    }
}

impl Table {
    fn group(&self, id: &GroupId) -> Option<&Loaded> {
        self.domains.get(&id.domain)?.groups.get(&id.id)
    }

    fn groups_of(&self, account: &BareJid) -> impl Iterator<Item = &Loaded> {
        let ids = self
            .accounts
            .get(account)
            .into_iter()
            .flat_map(|account| &account.groups);
        ids.filter_map(|id| self.group(id))
    }

    /// Adds the rooms and links of a group to the indexes, or removes them.
    fn index_settings(&mut self, id: &Arc<GroupId>, group: &Group, is_added: bool) {
        for room in &group.rooms {
            let mut groups = self.rooms.remove(room).unwrap_or_default();
            groups.retain(|other| other != id);
            groups.extend(is_added.then(|| id.clone()));
            self.rooms
                .extend((!groups.is_empty()).then(|| (room.clone(), groups)));
        }
        let seen_by = &mut self.domains.entry(id.domain.clone()).or_default().seen_by;
        for seen in &group.sees {
            let mut groups = seen_by.remove(seen).unwrap_or_default();
            groups.remove(&id.id);
            groups.extend(is_added.then(|| id.id.clone()));
            seen_by.extend((!groups.is_empty()).then(|| (seen.clone(), groups)));
        }
    }

    /// Updates the groups of an account. `member` is its entry in the group, if it has one.
    fn index_member(&mut self, id: &Arc<GroupId>, address: BareJid, member: Option<Arc<Member>>) {
        let mut account = self.accounts.remove(&address);
        for account in account.iter_mut() {
            account.groups.retain(|other| other != id);
        }
        if let Some(member) = member {
            let mut groups = account.map(|account| account.groups).unwrap_or_default();
            groups.reserve_exact(1);
            groups.push(id.clone());
            account = Some(Memberships { member, groups });
        }
        self.accounts.extend(
            account
                .filter(|it| !it.groups.is_empty())
                .map(|account| (address, account)),
        );
    }
}

impl LiveGroups {
    /// A number that rises with each change. It is 0 as long as this node has known no group.
    pub fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// The estimated memory of the groups of a domain, in bytes.
    pub fn bytes(&self, domain: &str) -> usize {
        self.0
            .table
            .read()
            .domains
            .get(domain)
            .map_or(0, |domain| domain.bytes)
    }

    /// Whether a group gives the account this role.
    pub fn has_role(&self, account: &BareJid, role: Role) -> bool {
        self.0.has_roles.load(Ordering::Acquire)
            && self
                .0
                .table
                .read()
                .groups_of(account)
                .any(|loaded| loaded.group.role == Some(role))
    }

    /// Visits the groups of an account.
    pub(crate) fn for_each_of(&self, account: &BareJid, mut visit: impl FnMut(&GroupId)) {
        for id in self
            .0
            .table
            .read()
            .accounts
            .get(account)
            .into_iter()
            .flat_map(|it| &it.groups)
        {
            visit(id);
        }
    }

    /// The members of all groups that give a role.
    pub fn role_holders(&self) -> Vec<BareJid> {
        let table = self.0.table.read();
        let groups = table
            .domains
            .values()
            .flat_map(|domain| domain.groups.values());
        groups
            .filter(|it| it.group.role.is_some())
            .flat_map(|it| it.list.addresses())
            .cloned()
            .collect()
    }

    /// The rooms that groups grant to an account, up to the limit of its list.
    pub fn rooms_of(&self, account: &BareJid) -> BTreeSet<BareJid> {
        let table = self.0.table.read();
        let mut rooms = BTreeSet::new();
        for room in table
            .groups_of(account)
            .flat_map(|loaded| &loaded.group.rooms)
        {
            rooms.insert(room);
            if rooms.len() > LISTED_ROOMS_MAX {
                rooms.pop_last();
            }
        }
        rooms.into_iter().cloned().collect()
    }

    /// The domains of the groups that grant a room.
    pub(crate) fn domains_granting(&self, room: &BareJid) -> BTreeSet<String> {
        let table = self.0.table.read();
        let ids = table.rooms.get(room).into_iter().flatten();
        ids.map(|id| id.domain.clone()).collect()
    }

    /// The members of the groups that grant a room, in a fixed order.
    pub fn of_room(&self, room: &BareJid) -> Vec<MemberList> {
        let table = self.0.table.read();
        let ids: BTreeSet<_> = table.rooms.get(room).into_iter().flatten().collect();
        ids.into_iter()
            .filter_map(|id| Some(table.group(id)?.list.clone()))
            .collect()
    }

    /// The groups that the groups of an account see. A group counts on either side only if its
    /// number of members `fits`.
    pub(crate) fn seen_from(
        &self,
        account: &BareJid,
        fits: impl Fn(usize) -> bool,
    ) -> Vec<MemberList> {
        let table = self.0.table.read();
        let Some(domain) = table.domains.get(account.domain().as_str()) else {
            return vec![];
        };
        let fits = |loaded: &&Loaded| fits(loaded.list.members().len());
        let mut lists = vec![];
        for own in table.groups_of(account).filter(fits) {
            let seen = domain.linked(own.list.id(), &own.group).filter(fits);
            lists.extend(
                seen.chain(own.group.members_see_each_other.then_some(own))
                    .map(|it| it.list.clone()),
            );
        }
        lists
    }

    /// Up to `limit` groups of a domain whose id or name contains `text` in any case, and whose id
    /// follows `after`. Each is its id, its settings and its number of members.
    pub fn search(
        &self,
        domain: &str,
        text: &str,
        after: &str,
        limit: usize,
    ) -> Vec<(String, Group, usize)> {
        let table = self.0.table.read();
        let text = text.to_lowercase();
        let following = (Bound::Excluded(after), Bound::Unbounded);
        let groups = table
            .domains
            .get(domain)
            .into_iter()
            .flat_map(|it| it.groups.range::<str, _>(following));
        groups
            .filter(|(id, it)| {
                [id, &it.group.name]
                    .iter()
                    .any(|name| name.to_lowercase().contains(&text))
            })
            .take(limit)
            .map(|(id, it)| (id.clone(), it.group.clone(), it.list.members().len()))
            .collect()
    }

    /// Counts the groups whose settings share contacts, and whose number of members `is_counted`.
    pub(crate) fn count_sharing(&self, is_counted: impl Fn(usize) -> bool) -> usize {
        let mut count = 0;
        for domain in self.0.table.read().domains.values() {
            for (id, Loaded { group, list, .. }) in &domain.groups {
                let shares =
                    group.members_see_each_other || domain.linked(id, group).next().is_some();
                count += usize::from(shares && is_counted(list.members().len()));
            }
        }
        count
    }

    /// The revisions of the known domains.
    pub(crate) fn domain_revisions(&self) -> BTreeMap<String, Vec<u8>> {
        self.0
            .table
            .read()
            .domains
            .iter()
            .map(|(name, domain)| (name.clone(), domain.revision.clone()))
            .collect()
    }

    /// The revisions of the known groups of a domain.
    pub(crate) fn revisions(&self, domain: &str) -> BTreeMap<String, Vec<u8>> {
        let table = self.0.table.read();
        let groups = table
            .domains
            .get(domain)
            .into_iter()
            .flat_map(|domain| &domain.groups);
        groups
            .map(|(id, loaded)| (id.clone(), loaded.revision.clone()))
            .collect()
    }

    /// Records that all groups of a domain were read at this revision. `None`: the domain has
    /// no groups any more.
    pub(crate) fn set_revision(&self, domain: &str, revision: Option<Vec<u8>>) {
        let domains = &mut self.0.table.write().domains;
        match revision {
            Some(revision) => domains.entry(domain.to_owned()).or_default().revision = revision,
            None => drop(domains.remove(domain)),
        }
    }

    /// Replaces each member by the equal entry of its other groups, which saves memory.
    pub(crate) fn shared(&self, members: impl Iterator<Item = Member>) -> Vec<Arc<Member>> {
        let table = self.0.table.read();
        let shared = |member: Member| match table.accounts.get(&member.address) {
            Some(known) if *known.member == member => known.member.clone(),
            _ => Arc::new(member),
        };
        members.map(shared).collect()
    }

    /// Sets or removes a group. Only one task of a node may call this.
    pub(crate) fn set(&self, id: &GroupId, new: Option<Loaded>, affected: &mut Affected) {
        let old = self.0.table.read().group(id).cloned();
        let id = Arc::new(id.clone());
        let none = MemberList::new(String::new(), String::new(), vec![]);
        let [old_list, new_list] =
            [&old, &new].map(|loaded| loaded.as_ref().map_or(&none, |it| &it.list));
        let is_changed = old_list != new_list
            || old.as_ref().map(|it| &it.group) != new.as_ref().map(|it| &it.group);
        let entry = |address: BareJid| {
            let index = new_list
                .members()
                .binary_search_by(|member| member.address.cmp(&address));
            (
                address,
                index.ok().map(|index| new_list.members()[index].clone()),
            )
        };
        let entries: Vec<_> = new_list
            .differences(old_list)
            .into_iter()
            .map(entry)
            .collect();
        let [old_bytes, new_bytes] =
            [&old, &new].map(|loaded| loaded.as_ref().map_or(0, Loaded::bytes));
        let mut table = self.0.table.write();
        for (address, member) in entries {
            table.index_member(&id, address, member);
        }
        for (loaded, is_new) in [(&old, false), (&new, true)] {
            let Some(Loaded { group, list, .. }) = loaded.as_ref().filter(|_| is_changed) else {
                continue;
            };
            table.index_settings(&id, group, is_new);
            self.0
                .has_roles
                .fetch_or(group.role.is_some(), Ordering::Release);
            affected.add(list);
            affected.rooms.extend(group.rooms.iter().cloned());
            let linked = table
                .domains
                .get(&id.domain)
                .into_iter()
                .flat_map(|it| it.linked(&id.id, group));
            for other in linked {
                affected.add(&other.list);
            }
        }
        let DomainGroups { groups, bytes, .. } =
            table.domains.entry(id.domain.clone()).or_default();
        *bytes = *bytes + new_bytes - old_bytes;
        match new {
            Some(new) => groups.insert(id.id.clone(), new),
            None => groups.remove(&id.id),
        };
        self.0
            .generation
            .fetch_add(is_changed.into(), Ordering::Release);
    }
}

/// The names whose revisions differ, or that only one map has.
pub(crate) fn differing(
    known: &BTreeMap<String, Vec<u8>>,
    stored: &BTreeMap<String, Vec<u8>>,
) -> BTreeSet<String> {
    known
        .keys()
        .chain(stored.keys())
        .filter(|name| known.get(*name) != stored.get(*name))
        .cloned()
        .collect()
}
