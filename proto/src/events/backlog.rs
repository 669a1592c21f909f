//! Admits stanzas to the queues of webhooks. Each waiting record counts for its *sender*, whatever chain it belongs to.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::{Members, Receiver, event_id, parse_field};
use crate::classify::classify;
use crate::options::Options;
use crate::share::Share;
use crate::stanza::{Kind, MessageType, Stanza};
use crate::store::QueueState;

/// A sender with a longer address counts as its host, because the store limits the names of fields.
const SENDER_BYTES_MAX: usize = 256;
/// Precedes the sender of an error or a receipt in the name of a field. No address begins with this character.
const ANSWER_MARK: &str = "@";

/// The domain of the shares of errors and receipts.
pub const ANSWERS: &str = "errors and receipts";

/// The backlog of each webhook, as this node has last read it.
pub type Backlogs = Arc<ArcSwap<BTreeMap<String, Backlog>>>;

/// The waiting records of one webhook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Their number.
    pub waiting: u64,
    /// The full shares, by domain and account. The empty account stands for the whole domain.
    pub full: BTreeMap<String, BTreeMap<String, QueueState>>,
}

fn shortened(address: &str) -> &str {
    let bare = address.split('/').next().unwrap_or_default();
    bare.split_once('@').filter(|_| bare.len() > SENDER_BYTES_MAX).map_or(bare, |(_, host)| host)
}

/// Anybody can provoke errors and receipts from an address, so they do not count against its messages.
fn share<'a>(sender: &'a str, is_answer: bool, options: &Options) -> Share<'a> {
    let share = Share::of(shortened(sender), options);
    if is_answer { Share { domain: ANSWERS, ..share } } else { share }
}

/// Whether the address is a nickname in a room of this server.
fn is_occupant(address: &str, options: &Options) -> bool {
    let host = address.split_once('/').and_then(|(room, _)| room.rsplit('@').next());
    host.is_some_and(|host| options.conference(host).is_some())
}

/// The sender of a stanza that an account gets from a room. Each nickname has its own share.
fn occupant(address: &str) -> String {
    format!("{:.8}:{}", event_id("", address), shortened(address))
}

/// The end of the field of a record, which names its sender. The changes of the API count for their room.
pub(super) fn field_suffix(address: &BareJid, record: &Members, options: &Options) -> String {
    let member = |name| record.get(name)?.as_str();
    let is_room = options.conference(address.domain().as_str()).is_some();
    let entrant = member("room").and_then(|room| match is_room {
        true => member("user").map(str::to_owned),
        false => Some(format!("{room}/{}", member("nick").unwrap_or_default())),
    });
    let sender = member("sender").or(member("from")).or(entrant.as_deref()).unwrap_or(address.as_str());
    let mark = if matches!(member("content"), Some("error" | "receipt")) { ANSWER_MARK } else { "" };
    let is_of_room = !is_room && is_occupant(sender, options)
        || (member("event"), member("type")) == (Some("message"), Some("groupchat"));
    format!("-&{mark}{}", shortened(&if is_of_room { occupant(sender) } else { sender.to_owned() }))
}

/// The share for which the record in this field counts.
pub fn share_of_field<'a>(field: &'a str, options: &Options) -> Share<'a> {
    let sender = field.rsplit_once('&').map(|it| it.1).or_else(|| Some(parse_field(field)?.0)).unwrap_or("");
    share(sender.trim_start_matches(ANSWER_MARK), sender.starts_with(ANSWER_MARK), options)
}

/// The worst state of a sender's shares in those webhooks of an address that pass `filter`.
pub(crate) fn queue_state(
    address: &BareJid,
    (sender, stanza): (&Jid, &Stanza),
    options: &Options,
    filter: impl Fn(&Receiver) -> bool,
) -> QueueState {
    state_of(sender, stanza, options, |it| it.covers(address, options) && filter(it))
}

/// As [`queue_state`], for all webhooks that pass `filter`.
pub(super) fn state_of(
    sender: &Jid,
    stanza: &Stanza,
    options: &Options,
    filter: impl Fn(&Receiver) -> bool,
) -> QueueState {
    let state = |receiver: &Receiver| {
        let backlogs = options.event_backlogs.load();
        let full = &backlogs.get(&receiver.name).filter(|it| !it.full.is_empty())?.full;
        let is_answer = matches!(classify(stanza).name(), "error" | "receipt");
        let of = |sender: &str| {
            let share = share(sender, is_answer, options);
            let accounts = full.get(share.domain)?;
            accounts.get(share.account).max(accounts.get("")).copied()
        };
        // Any occupant can fill the share of a room with invitations, so that share limits no occupant.
        let is_occupant = is_occupant(sender.as_str(), options);
        let is_of_room = is_occupant || stanza.kind == Kind::Message(MessageType::Groupchat);
        let of_occupant = is_of_room.then(|| of(&occupant(sender.as_str()))).flatten();
        of(sender.as_str()).filter(|_| !is_occupant).max(of_occupant).filter(|_| filter(receiver))
    };
    options.receivers.iter().filter_map(state).max().unwrap_or_default()
}
