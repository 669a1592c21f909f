//! The requests for the logins that each node has seen.

use jid::BareJid;
use muster_actors::diagnostics::LoginRecord;
use muster_api::rpc::requests;

requests! {
    state: ();

    "logins": Logins(account: BareJid) -> Vec<LoginRecord> =
        |node| Ok(node.system.logins().of(account.as_str()));
    /// The last login of each account that the node knows of, in seconds since 1970.
    "last-logins" READ: LastLogins(accounts: Vec<String>) -> Vec<Option<u64>> =
        |node| Ok(crate::logins::last_on_node(&node.system, &accounts).await);
}
