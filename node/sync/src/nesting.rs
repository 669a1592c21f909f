//! The groups of a directory as a graph. A group has the users of all groups that it contains, at any depth and also in a cycle.

use std::collections::{HashMap, HashSet};

use muster_ldap::{Dn, Group, Malformed, Member, User};
use muster_proto::groups::{DESCRIPTION_BYTES_MAX, clean_name};

use crate::listing::Listing;
use crate::{Reader, Report};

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

impl Graph {
    /// Lists the groups. Members that are neither listed users nor listed groups are left out.
    pub(crate) async fn read(
        reader: &mut impl Reader,
        listing: &Listing,
        domain: &str,
        report: &mut Report,
    ) -> Result<Self, muster_ldap::Error> {
        let users: HashMap<_, u32> =
            listing.users.iter().map(|listed| Dn::new(&listed.dn)).zip(0..).collect();
        let by_name = |name: &str| u32::try_from(listing.position(&User::address_of(name, domain)?)?).ok();
        let (mut graph, mut others, mut unread) = (Self::default(), vec![], HashSet::new());
        let add = |entry: Result<Group, Malformed>| match entry {
            Ok(Group { dn, id, name, description, members, modified }) => {
                let (mut direct, mut unknown) = (vec![], vec![]);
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
                let (dn, name) = (Dn::new(&dn), clean_name(&name));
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
        let positions: HashMap<_, usize> =
            graph.groups.iter().map(|group| group.dn.clone()).zip(0..).collect();
        for (group, others) in graph.groups.iter_mut().zip(others) {
            group.groups = others.iter().filter_map(|dn| positions.get(dn).copied()).collect();
            group.has_malformed = others.iter().any(|dn| unread.contains(dn));
        }
        Ok(graph)
    }

    /// Follows the nested groups of the group at this position.
    pub(crate) fn expand(&self, position: usize) -> Expansion {
        let (mut seen, mut open) = (HashSet::from([position]), vec![position]);
        let mut all = Expansion { users: vec![], modified: 0, is_partial: false };
        while let Some(group) = open.pop().map(|position| &self.groups[position]) {
            all.users.extend(&group.users);
            all.is_partial |= group.has_malformed;
            all.modified = all.modified.max(group.modified);
            open.extend(group.groups.iter().filter(|nested| seen.insert(**nested)));
        }
        all.users.sort_unstable();
        all.users.dedup();
        all
    }

    /// The positions of the groups that a setting names, by their distinguished name or by their name.
    pub(crate) fn named(&self, name: &str) -> Vec<usize> {
        let (dn, lower) = (name.contains('=').then(|| Dn::new(name)), name.to_lowercase());
        let is_named = |group: &Vertex| {
            dn.as_ref().map_or_else(|| group.name.to_lowercase() == lower, |dn| group.dn == *dn)
        };
        (0..self.groups.len()).filter(|position| is_named(&self.groups[*position])).collect()
    }
}
