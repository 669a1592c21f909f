//! The request for the messages that only the entities of a node know.

use jid::BareJid;
use muster_api::rpc::requests;

use crate::delivery_status::{InMemory, read_memory};

requests! {
    state: ();

    /// The messages between an account or a room and its contact that the entities of the node
    /// hold, without their content.
    "conversation-in-memory" READ: ConversationInMemory(owner: BareJid, contact: BareJid) -> InMemory =
        |node| read_memory(&node.system, &owner, &contact).await.map_err(|error| error.to_string());
}
