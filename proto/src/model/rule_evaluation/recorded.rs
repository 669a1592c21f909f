//! The groups that a stored text records of its author. A wall then hides the text also after the
//! author has left the group, or has been removed.

use jid::BareJid;

use super::Traffic;
use crate::model::groups::GroupId;
use crate::model::options::Options;

/// The bytes that a text records of groups that no rule names yet. The limit bounds the size of each
/// text of an author with thousands of groups.
const UNNAMED_BYTES_MAX: usize = 32 * 1024;

/// The groups to record of an author, one id in each line.
pub(crate) fn groups_to_record(author: &BareJid, options: &Options) -> Option<String> {
    let mut ids = vec![];
    let mut unnamed_bytes = 0;
    options.groups.for_each_of(author, |id| {
        let is_named = options.rules.owner_naming(id).is_some();
        if !is_named {
            unnamed_bytes += id.id.len() + 1;
        }
        if is_named || unnamed_bytes <= UNNAMED_BYTES_MAX {
            ids.push(id.id.clone());
        }
    });

    (!ids.is_empty()).then(|| ids.join("\n"))
}

impl Traffic<'_> {
    /// Whether a rule stops this traffic if the sender is also in these recorded groups.
    pub fn stops_with_recorded(&self, groups: &str, options: &Options) -> bool {
        let group = |id: &str| GroupId::new(self.from.domain().as_str(), id);
        let groups: Vec<_> = groups.lines().map(group).collect();
        self.decide_with(&groups, options).stops()
    }
}
