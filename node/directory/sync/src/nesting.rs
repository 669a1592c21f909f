//! The groups of a directory as a graph. A group has the users of all groups that it contains, at
//! any depth and also in a cycle.

use std::collections::{HashMap, HashSet};

use muster_ldap::{Dn, Group, Malformed, Member, User};
use muster_proto::domains::Quota;
use muster_proto::groups::{DESCRIPTION_BYTES_MAX, GROUP_BYTES, clean_name};

use crate::listing::Listing;
use crate::{Reader, Report};

/// The direct and indirect members of all groups together. A cycle of groups makes
/// this number quadratic.
const MEMBERSHIPS_MAX: usize = 20_000_000;
/// A nested group costs as much work as this number of users.
const NESTED_GROUP_WEIGHT: usize = 16;

/// A group with its direct members.
pub(crate) struct Vertex {
    pub(crate) dn: Dn,
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) description: String,
    modified: u64,
    /// Positions in the listing of users.
    users: Vec<u32>,
    /// Positions of nested groups.
    groups: Vec<usize>,
    /// A direct member is a group that cannot be read.
    has_malformed: bool,
}

/// All groups.
#[derive(Default)]
pub(crate) struct Graph {
    pub(crate) groups: Vec<Vertex>,
    /// The ids of entries that exist, but cannot be read.
    pub(crate) malformed: HashSet<String>,
}

/// The users of a group and of its nested groups.
pub(crate) struct Expansion {
    /// Positions in the listing of users, sorted.
    pub(crate) users: Vec<u32>,
    /// The last change of any of these groups.
    pub(crate) modified: u64,
    /// One of the nested groups cannot be read, so users can be missing.
    pub(crate) is_partial: bool,
}

/// The memory of a listed group, in bytes.
fn entry_bytes(entry: &Result<Group, Malformed>) -> usize {
    let of_member = |member: &Member| match member {
        Member::Name(name) => size_of::<Member>() + name.len(),
        Member::Dn(dn) => size_of::<Member>() + dn.as_str().len(),
    };
    match entry {
        Ok(Group {
            dn,
            id,
            description,
            members,
            ..
        }) => {
            let texts = dn.len() + id.len() + description.as_ref().map_or(0, String::len);
            GROUP_BYTES + texts + members.iter().map(of_member).sum::<usize>()
        }
        Err(Malformed { dn, id, .. }) => {
            GROUP_BYTES + dn.len() + id.as_ref().map_or(0, String::len)
        }
    }
}

impl Graph {
    /// Lists the groups. Members that are neither listed users nor listed groups are left out.
    pub(crate) async fn read(
        reader: &mut impl Reader,
        listing: &Listing,
        domain: &str,
        quota: Quota,
        report: &mut Report,
    ) -> Result<Self, muster_ldap::Error> {
        let users: HashMap<_, u32> = listing
            .users
            .iter()
            .map(|listed| Dn::new(&listed.dn))
            .zip(0..)
            .collect();
        let by_name =
            |name: &str| u32::try_from(listing.position(&User::address_of(name, domain)?)?).ok();
        let mut graph = Self::default();
        let mut others = vec![];
        let mut unread = HashSet::new();
        let mut bytes_left = Some(quota.group_bytes_max.unwrap_or(u64::MAX));
        let mut fits = |bytes: usize| {
            bytes_left = bytes_left.and_then(|left| left.checked_sub(bytes as u64));
            bytes_left.is_some()
        };
        let add = |entry: Result<Group, Malformed>| match entry {
            _ if !fits(entry_bytes(&entry)) => {}
            Ok(Group {
                dn,
                id,
                name,
                description,
                members,
                modified,
            }) => {
                let mut direct = vec![];
                let mut unknown = vec![];
                for member in members {
                    match member {
                        Member::Name(name) => direct.extend(by_name(&name)),
                        Member::Dn(dn) => match users.get(&dn) {
                            Some(position) => direct.push(*position),
                            None => unknown.push(dn),
                        },
                    }
                }
                let mut description = description.unwrap_or_default();
                description.truncate(description.floor_char_boundary(DESCRIPTION_BYTES_MAX));
                let dn = Dn::new(&dn);
                let name = clean_name(&name);
                graph.groups.push(Vertex {
                    dn,
                    id,
                    name,
                    description,
                    modified,
                    users: direct,
                    groups: vec![],
                    has_malformed: false,
                });
                others.push(unknown);
            }
            Err(Malformed { dn, id, problem }) => {
                graph.malformed.extend(id);
                unread.insert(Dn::new(&dn));
                report.skip(dn, format_args!("The entry {problem}."));
            }
        };
        reader.groups(add).await?;
        let why =
            "the groups exceed quota.group_bytes_max; narrow group_filter, or raise the quota";
        bytes_left.ok_or_else(|| muster_ldap::Error::Settings(why.into()))?;
        let positions: HashMap<_, usize> = graph
            .groups
            .iter()
            .map(|group| group.dn.clone())
            .zip(0..)
            .collect();
        for (group, others) in graph.groups.iter_mut().zip(others) {
            group.groups = others
                .iter()
                .filter_map(|dn| positions.get(dn).copied())
                .collect();
            group.has_malformed = others.iter().any(|dn| unread.contains(dn));
        }
        graph.check_size().map(|()| graph)
    }

    /// Refuses a graph whose expansion would block the thread.
    fn check_size(&self) -> Result<(), muster_ldap::Error> {
        let mut all = (0..self.groups.len()).flat_map(|position| self.reachable(position));
        let rest = all.try_fold(MEMBERSHIPS_MAX, |rest, group| {
            rest.checked_sub(group.users.len() + NESTED_GROUP_WEIGHT * group.groups.len())
        });
        rest.map(drop).ok_or(muster_ldap::Error::Limit(
            MEMBERSHIPS_MAX,
            "direct and indirect memberships",
        ))
    }

    /// The group at this position, and each group that it contains at any depth.
    fn reachable(&self, position: usize) -> impl Iterator<Item = &Vertex> {
        let mut seen = HashSet::from([position]);
        let mut open = vec![position];
        std::iter::from_fn(move || {
            let group = &self.groups[open.pop()?];
            open.extend(group.groups.iter().filter(|nested| seen.insert(**nested)));
            Some(group)
        })
    }

    /// Follows the nested groups of the group at this position.
    pub(crate) fn expand(&self, position: usize) -> Expansion {
        let mut all = Expansion {
            users: vec![],
            modified: 0,
            is_partial: false,
        };
        for group in self.reachable(position) {
            all.users.extend(&group.users);
            all.is_partial |= group.has_malformed;
            all.modified = all.modified.max(group.modified);
        }
        all.users.sort_unstable();
        all.users.dedup();
        all
    }

    /// The positions of the groups that a setting names, by their distinguished
    /// name or by their name.
    pub(crate) fn named(&self, name: &str) -> Vec<usize> {
        let dn = name.contains('=').then(|| Dn::new(name));
        let lower = name.to_lowercase();
        let is_named = |group: &Vertex| {
            dn.as_ref()
                .map_or_else(|| group.name.to_lowercase() == lower, |dn| group.dn == *dn)
        };
        (0..self.groups.len())
            .filter(|position| is_named(&self.groups[*position]))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cycle_of_groups_is_refused() {
        let is_accepted = |length: usize| {
            let vertex = |position| Vertex {
                dn: Dn::new(""),
                id: String::new(),
                name: String::new(),
                description: String::new(),
                modified: 0,
                users: vec![0; 200],
                groups: vec![(position + 1) % length],
                has_malformed: false,
            };
            Graph {
                groups: (0..length).map(vertex).collect(),
                ..Graph::default()
            }
            .check_size()
            .is_ok()
        };
        assert!(is_accepted(100) && !is_accepted(1_000));
    }
}
