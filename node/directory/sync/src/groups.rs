//! Each group of the directory becomes a shared group. The directory sets its name, its
//! description and its members.
//!
//! All other settings belong to administrators and stay, except for a role that the
//! configuration names.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use jid::BareJid;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::groups::{self, GroupError, GroupId, Member, Role};
use muster_proto::store::{Store, StoreError};

use crate::listing::Listing;
use crate::nesting::{Graph, Vertex};
use crate::pass::Pass;
use crate::records::{GroupRecord, UserRecord};
use crate::{Error, Node, Reader, hash};

/// The members that one query reads.
const MEMBERS_PER_PAGE: usize = 1_000;
/// The characters of a name that the id of a shared group keeps.
const ID_CHARS_MAX: usize = 48;

/// A group that differs from its record.
struct Changed {
    /// Its id in the directory.
    id: String,
    /// Its position in the graph. `None`: the directory no longer has it.
    position: Option<usize>,
    /// Its new record. The id is empty for a new group.
    record: GroupRecord,
    /// The users with access who would leave it.
    leaving: Vec<BareJid>,
}

/// The form of a member in [`GroupRecord::held`]. After a collision one more removal waits.
fn short_hash(address: &BareJid) -> u32 {
    hash(&[address.as_str().as_bytes()]) as u32
}

impl<N: Node> Pass<'_, N> {
    /// Lists the groups, and stores those that have changed.
    pub(crate) async fn update_groups(
        &mut self,
        listing: &Listing,
        reader: &mut impl Reader,
    ) -> Result<(), Error> {
        let graph =
            Graph::read(reader, listing, self.domain, self.quota(), &mut self.report).await?;
        let mut changed = self.changed_groups(&graph, listing);
        for group in &mut changed {
            group.leaving = self.leaving(group, &graph, listing).await?;
        }
        let mut new = HashSet::new();
        let mut held = HashSet::new();
        for group in &changed {
            for member in group.leaving.iter().map(short_hash) {
                if group.record.held.contains(&member) {
                    &mut held
                } else {
                    &mut new
                }
                .insert(member);
            }
        }
        let release = self
            .release(new.len(), held.len(), graph.groups.is_empty())
            .await?;
        // All marks are stored before any removal. Otherwise the rest of a mass removal would look
        // small in the next pass.
        let mut writes = vec![];
        for Changed {
            id,
            record,
            leaving,
            ..
        } in changed
            .iter_mut()
            .filter(|group| !group.record.id.is_empty())
        {
            let waits = |member: &u32| {
                if record.held.contains(member) {
                    !release.held
                } else {
                    !release.new
                }
            };
            record.held = leaving
                .iter()
                .map(short_hash)
                .filter(waits)
                .collect::<BTreeSet<_>>();
            leaving.retain(|address| !record.held.contains(&short_hash(address)));
            let Some(mut marked) = self.records.groups.get(id).cloned() else {
                continue;
            };
            marked.held.extend(&record.held);
            writes.extend(self.records.set_group(self.domain, id, Some(marked)));
        }
        self.write(writes).await?;
        let deadline = self.deadline();
        for group in changed {
            if !self.has_time(deadline)? {
                break;
            }
            let entry = group.position.map_or(group.record.id.clone(), |position| {
                graph.groups[position].dn.to_string()
            });
            match self.store_group(group, &graph, listing).await {
                Ok(()) => {}
                Err(GroupError::Store(error)) => return Err(error.into()),
                Err(error) => self.report.skip(entry, error),
            }
        }
        Ok(())
    }

    /// The roles that the configuration gives, by the position of the group. An
    /// ambiguous name gives none.
    fn roles(&mut self, graph: &Graph) -> HashMap<usize, Role> {
        let settings = self.settings;
        let mut roles = HashMap::new();
        let is_stored = self
            .host
            .options()
            .domain(self.domain)
            .is_none_or(|domain| domain.is_stored);
        for (role, key, names) in [
            (
                Role::DomainHelpdesk,
                "helpdesk_groups",
                &settings.helpdesk_groups,
            ),
            (
                Role::ClusterHelpdesk,
                "cluster_helpdesk_groups",
                &settings.cluster_helpdesk_groups,
            ),
            (Role::Viewer, "viewer_groups", &settings.viewer_groups),
            (Role::DomainAdmin, "admin_groups", &settings.admin_groups),
            (
                Role::ClusterAdmin,
                "cluster_admin_groups",
                &settings.cluster_admin_groups,
            ),
        ] {
            for name in names {
                let problem = match graph.named(name)[..] {
                    _ if is_stored && !matches!(role, Role::DomainAdmin | Role::DomainHelpdesk) => {
                        "Only a domain of the configuration file can give roles in the cluster"
                    }
                    [position] => {
                        roles.insert(position, role);
                        continue;
                    }
                    [] => "No group has this name",
                    _ => "Several groups have this name. Write the distinguished name",
                };
                self.report.skip(
                    name,
                    format_args!("{problem}. The entry of {key} gives no role."),
                );
            }
        }
        roles
    }

    /// The groups that must be compared with the store: first those that are gone, and the most
    /// recently changed ones next.
    fn changed_groups(&mut self, graph: &Graph, listing: &Listing) -> Vec<Changed> {
        let roles = self.roles(graph);
        let reading = self.reading;
        let member_hash = |position| {
            let (address, record) = self.member_at(listing, position)?;
            // A new account at another site is in no group.
            let period = record.period.wrapping_add(record.home_version as u32);
            Some(hash(&[
                address.as_str().as_bytes(),
                record.name.as_bytes(),
                &period.to_le_bytes(),
            ]))
        };
        let hashes: Vec<_> = (0..listing.users.len())
            .map(|position| member_hash(position).unwrap_or(0))
            .collect();
        let mut changed = vec![];
        let mut present = HashSet::new();
        for (position, group) in graph
            .groups
            .iter()
            .enumerate()
            .filter(|(_, group)| present.insert(&group.id))
        {
            let all = graph.expand(position);
            let role = roles.get(&position).copied();
            // The repair of a nested group changes the hash, so that the postponed removals follow.
            let members = all
                .users
                .iter()
                .fold(u64::from(all.is_partial), |sum, user| {
                    sum.wrapping_add(hashes[*user as usize])
                });
            let content = hash(&[
                group.name.as_bytes(),
                group.description.as_bytes(),
                &members.to_le_bytes(),
            ]);
            let old = self
                .records
                .groups
                .get(&group.id)
                .cloned()
                .unwrap_or_default();
            let is_outdated = old.reading.may_lag(reading) && all.modified < old.modified;
            let record = match (old.content, old.role) == (content, role) {
                _ if is_outdated => continue,
                true if old.held.is_empty() && !old.is_stale => continue,
                true => old,
                false => GroupRecord {
                    content,
                    role,
                    modified: all.modified,
                    reading,
                    is_stale: true,
                    ..old
                },
            };
            changed.push(Changed {
                id: group.id.clone(),
                position: Some(position),
                record,
                leaving: vec![],
            });
        }
        for (id, record) in &self.records.groups {
            if !present.contains(id)
                && !graph.malformed.contains(id)
                && !record.reading.is_in_transit(reading)
            {
                let record = GroupRecord {
                    content: 0,
                    ..record.clone()
                };
                changed.push(Changed {
                    id: id.clone(),
                    position: None,
                    record,
                    leaving: vec![],
                });
            }
        }
        changed.sort_by_key(|group| {
            (
                group.position.is_some(),
                std::cmp::Reverse(group.record.modified),
            )
        });
        changed
    }

    /// The listed user at this position, if the user has an account with access.
    fn member_at<'a>(
        &'a self,
        listing: &'a Listing,
        position: usize,
    ) -> Option<(&'a BareJid, &'a UserRecord)> {
        let listed = &listing.users[position];
        let record = self
            .records
            .user(&listed.address)
            .filter(|it| it.is_active() && *it.id == listed.user.id)?;
        Some((&listed.address, record))
    }

    /// The members that the directory gives to a group, with their names.
    fn wanted(
        &self,
        group: &Changed,
        graph: &Graph,
        listing: &Listing,
    ) -> BTreeMap<BareJid, String> {
        let users = group
            .position
            .into_iter()
            .flat_map(|position| graph.expand(position).users);
        let members = users.filter_map(|position| self.member_at(listing, position as usize));
        members
            .map(|(address, record)| (address.clone(), record.name.to_string()))
            .collect()
    }

    /// The stored members of a group.
    async fn stored_members(&self, id: &GroupId) -> Result<Vec<Member>, StoreError> {
        let mut all = Vec::<Member>::new();
        loop {
            let after = all.last().map_or("", |member| member.address.as_str());
            let page = groups::members(self.host, id, after, MEMBERS_PER_PAGE).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// The stored members that the group no longer has. A user who is missing in the listing leaves
    /// only with the account.
    ///
    /// Nobody leaves a group that contains a malformed group.
    async fn leaving(
        &self,
        group: &Changed,
        graph: &Graph,
        listing: &Listing,
    ) -> Result<Vec<BareJid>, Error> {
        if group.record.id.is_empty()
            || group.position.is_some_and(|it| graph.expand(it).is_partial)
        {
            return Ok(vec![]);
        }
        let wanted = self.wanted(group, graph, listing);
        let is_missing = |address: &BareJid| {
            self.records.user(address).is_some_and(|record| {
                record.is_active() && listing.entry_of(address, record).is_none()
            })
        };
        let stored = self
            .stored_members(&GroupId::new(self.domain, &group.record.id))
            .await?;
        let addresses = stored.into_iter().map(|member| member.address);
        // A group that is gone takes all its members with it.
        Ok(addresses
            .filter(|it| !wanted.contains_key(it) && (group.position.is_none() || !is_missing(it)))
            .collect())
    }

    /// Stores the settings and the members of a group, and then its record.
    async fn store_group(
        &mut self,
        mut group: Changed,
        graph: &Graph,
        listing: &Listing,
    ) -> Result<(), GroupError> {
        let host = self.host;
        let vertex = group.position.map(|position| &graph.groups[position]);
        if let Some(vertex) = vertex.filter(|_| group.record.id.is_empty()) {
            group.record.id = self.free_id(vertex).await?;
            let claim = GroupRecord {
                id: group.record.id.clone(),
                ..GroupRecord::default()
            };
            self.save_group(&group.id, Some(claim)).await?;
        }
        let id = GroupId::new(self.domain, &group.record.id);
        let old = groups::get(host, &id).await?;
        // An administrator has given the id to another group. The next pass chooses a new id.
        if old.as_ref().is_some_and(|old| !old.is_from_directory) {
            return self.save_group(&group.id, None).await;
        }
        if vertex.is_none() && group.record.held.is_empty() {
            groups::remove(host, &id).await?;
            return self.save_group(&group.id, None).await;
        }
        let mut joining = vec![];
        if group.record.is_stale && vertex.is_some() {
            let wanted = self
                .wanted(&group, graph, listing)
                .into_iter()
                .filter(|(it, _)| self.is_verified(it));
            joining.extend(wanted.map(|(address, name)| Member {
                address,
                name: Some(name),
            }));
        }
        // Members leave before the group gets a role, and join after it has lost one.
        if old.is_some() && !group.leaving.is_empty() {
            groups::change_members(host, &id, &[], &group.leaving).await?;
        }
        if let Some(Vertex {
            name, description, ..
        }) = vertex
        {
            let mut old = old.unwrap_or_default();
            // The domain of a room can have left the configuration.
            old.rooms
                .retain(|room| host.options().conference(room.domain().as_str()).is_some());
            let configured = self
                .records
                .groups
                .get(&group.id)
                .and_then(|record| record.role);
            let role = group
                .record
                .role
                .or(old.role.filter(|role| Some(*role) != configured));
            let name = name.clone();
            let description = description.clone();
            groups::put(
                host,
                &id,
                &groups::Group {
                    name,
                    description,
                    role,
                    is_from_directory: true,
                    ..old
                },
            )
            .await?;
        }
        if !joining.is_empty() {
            groups::change_members(host, &id, &joining, &[]).await?;
        }
        let record = GroupRecord {
            is_stale: false,
            ..group.record
        };
        // A full pass that finds no difference changes only the copy in memory.
        self.records
            .groups
            .entry(group.id.clone())
            .and_modify(|record| record.is_stale = false);
        self.save_group(&group.id, Some(record)).await
    }

    async fn save_group(
        &mut self,
        id: &str,
        record: Option<GroupRecord>,
    ) -> Result<(), GroupError> {
        if let Some(write) = self.records.set_group(self.domain, id, record) {
            self.host.write(vec![write]).await?;
        }
        Ok(())
    }

    /// An id for a new group: its name in lower case, with a suffix if another group has that id.
    async fn free_id(&self, group: &Vertex) -> Result<String, GroupError> {
        let name: String = group
            .name
            .to_lowercase()
            .chars()
            .take(ID_CHARS_MAX)
            .collect();
        let words: Vec<_> = name
            .split(|letter: char| !letter.is_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect();
        let id = if words.is_empty() {
            "group".to_owned()
        } else {
            words.join("-")
        };
        let is_taken = self.records.groups.values().any(|record| record.id == id)
            || groups::get(self.host, &GroupId::new(self.domain, &id))
                .await?
                .is_some();
        Ok(if is_taken {
            format!("{id}-{:016x}", hash(&[group.id.as_bytes()]))
        } else {
            id
        })
    }
}
