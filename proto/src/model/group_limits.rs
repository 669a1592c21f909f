//! The limits that the settings put on [shared groups](crate::groups): which groups are valid, and
//! which are small enough to share contacts.

use std::collections::BTreeSet;

use jid::BareJid;

use crate::model::groups::{
    DESCRIPTION_BYTES_MAX, Group, GroupError, GroupId, LINKS_MAX, MemberList, NAME_BYTES_MAX,
    clean_name,
};
use crate::model::options::Options;

/// The number of groups whose members one account has as contacts.
const VISIBLE_GROUPS_MAX: usize = 100;

impl Options {
    /// Checks the id and the settings of a group, as [`put`](crate::groups::put) does.
    ///
    /// # Errors
    /// [`GroupError::Invalid`].
    pub fn check_group(&self, id: &GroupId, group: &Group) -> Result<(), GroupError> {
        let is_name = |text: &String| !text.is_empty() && *text == clean_name(text);
        let is_room = |room: &&BareJid| {
            room.node().is_some() && self.conference(room.domain().as_str()).is_some()
        };
        let problem = if self.domain(&id.domain).is_none() {
            format!("The domain {} is not hosted here.", id.domain)
        } else if ![&id.id, &group.name]
            .into_iter()
            .chain(&group.sees)
            .all(is_name)
        {
            format!(
                "The id and the name of a group need 1 to {NAME_BYTES_MAX} bytes, without control characters or outer spaces."
            )
        } else if group.description.len() > DESCRIPTION_BYTES_MAX {
            format!("The description of a group may have {DESCRIPTION_BYTES_MAX} bytes.")
        } else if group.sees.len().max(group.rooms.len()) > LINKS_MAX {
            format!("A group may have {LINKS_MAX} rooms and see {LINKS_MAX} other groups.")
        } else if let Some(room) = group.rooms.iter().find(|room| !is_room(room)) {
            format!("{room} is not the address of a room on this server.")
        } else {
            return Ok(());
        };
        Err(GroupError::Invalid(problem))
    }

    /// Whether a group with this number of members is small enough to share contacts. A larger one
    /// grants only rooms and a role.
    pub fn shares_contacts(&self, members: usize) -> bool {
        members <= self.limits.roster_items_max
    }

    /// The groups whose members are contacts of an account, in the order of their ids.
    ///
    /// An account has at most `limits.roster_items_max` shared contacts. Above that limit its
    /// largest groups are left out.
    pub fn visible_groups(&self, account: &BareJid) -> Vec<MemberList> {
        let mut lists = self
            .groups
            .seen_from(account, |members| self.shares_contacts(members));
        lists.sort_by(|a, b| (a.members().len(), a.id()).cmp(&(b.members().len(), b.id())));
        lists.dedup();
        lists.truncate(VISIBLE_GROUPS_MAX);
        if !self.shares_contacts(lists.iter().map(|list| list.members().len()).sum()) {
            let mut contacts = BTreeSet::new();
            let fitting = lists.iter().take_while(|list| {
                contacts.extend(list.addresses());
                self.shares_contacts(contacts.len())
            });
            let fitting = fitting.count();
            lists.truncate(fitting);
        }
        lists.sort_by(|a, b| a.id().cmp(b.id()));
        lists
    }

    /// Counts the groups that would share contacts, but have too many members.
    pub fn count_oversized_groups(&self) -> usize {
        self.groups
            .count_sharing(|members| !self.shares_contacts(members))
    }
}
