//! The stored [groups](crate::groups): their changes, with or without a cluster, and the reload of
//! a node's copy.

mod changes;
pub(crate) mod invited;
mod reload;
mod stored;

pub use changes::{MemberChanges, change_members, missing_accounts, put, remove_all, set_members};
pub(crate) use changes::{erase, leave_all, require_primary, resume, unlink};
pub use reload::{reload, reload_all};
pub use stored::{
    ACCOUNT_GROUPS, GROUP_CHANGES, GROUP_DOMAINS, GROUP_MEMBERS, GROUP_REVISIONS, GROUPS,
    count_members, get, list, members, members_in, of_account,
};
