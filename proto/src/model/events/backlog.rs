//! Admits stanzas to the queues of events. Each waiting record counts for its *sender*, whatever
//! chain it belongs to.
//!
//! The shares of a sender are nested. Its *path* names them, the outermost first:
//!
//! | sender | path |
//! |---|---|
//! | a hosted account | domain, account |
//! | a hosted room, a service or a component | host, bare address, nickname or resource |
//! | at another server | all other servers, parent domain, host, bare address, nickname or resource |
//!
//! A hosted account can take many nicknames at another server. It is their *author*, and has one
//! further share for all of them.

use jid::BareJid;

use super::{Members, Receiver, event_id, parse_field};
use crate::model::classify::classify;
use crate::model::options::Options;
pub use crate::model::receivers::Backlog;
use crate::model::share::{OTHER_SERVERS, Share};
use crate::stanza::Stanza;
use crate::store::QueueState;

/// A sender with a longer address counts as its host, because the store limits the names of fields.
const SENDER_BYTES_MAX: usize = 256;
/// Precedes the sender of an error or a receipt in the name of a field. No address begins
/// with this character.
const ANSWER_MARK: &str = "@";
/// Precedes the sender in the name of a field, if that is a nickname of the account to which
/// the record belongs.
const AUTHOR_MARK: &str = "!";
/// The member that marks such a record for [`field_suffix`], which removes it.
pub(crate) const IS_OWN: &str = "is_own";
/// The length of the hash that stands for a resource in the name of a field.
const HASH_DIGITS: usize = 8;

/// The domain of the shares of errors and receipts.
pub const ANSWERS: &str = "errors and receipts";

fn host_of(bare: &str) -> &str {
    bare.split_once('@').map_or(bare, |(_, host)| host)
}

/// The name of a sender in a field. `content` is the class of its stanza.
fn sender_name(address: &str, content: &str, options: &Options) -> String {
    let (bare, resource) = address.split_once('/').unwrap_or((address, ""));
    let bare = if bare.len() > SENDER_BYTES_MAX {
        host_of(bare)
    } else {
        bare
    };
    // Anybody can provoke errors and receipts from an address, so they do not count
    // against its messages.
    let mark = if matches!(content, "error" | "receipt") {
        ANSWER_MARK
    } else {
        ""
    };
    if resource.is_empty() || options.domain(host_of(bare)).is_some() {
        format!("{mark}{bare}")
    } else {
        format!("{mark}{:.HASH_DIGITS$}:{bare}", event_id("", address))
    }
}

/// The path of the sender with this [`sender_name`].
fn path<'a>(name: &'a str, options: &Options) -> Vec<&'a str> {
    let sender = name.trim_start_matches(ANSWER_MARK);
    let is_hash = |text: &str| text.len() == HASH_DIGITS && !text.contains('[');
    let bare = sender
        .split_once(':')
        .filter(|it| is_hash(it.0))
        .map_or(sender, |it| it.1);
    let Share { domain, account } = Share::of(bare, options);
    let mut path = vec![if name == sender { domain } else { ANSWERS }, account];
    if domain == OTHER_SERVERS {
        path.extend([host_of(bare), bare]);
    }
    path.extend(options.domain(host_of(bare)).is_none().then_some(sender));
    path
}

/// The address for which the records of `owner` count. A room knows its users, so it
/// ignores their resources.
pub(crate) fn sender_at<'a>(owner: &BareJid, sender: &'a str, options: &Options) -> &'a str {
    let is_room = options.conference(owner.domain().as_str()).is_some();
    sender
        .split_once('/')
        .filter(|_| is_room)
        .map_or(sender, |(bare, _)| bare)
}

/// The end of the field of a record, which names its sender. The changes of the API
/// count for their room.
pub(super) fn field_suffix(address: &BareJid, record: &mut Members, options: &Options) -> String {
    let is_own = record.remove(IS_OWN).is_some_and(|it| it == true);
    let member = |name| record.get(name)?.as_str();
    let entrant = member("room").and_then(|room| {
        if room == address.as_str() {
            member("user").map(str::to_owned)
        } else {
            Some(format!("{room}/{}", member("nick").unwrap_or_default()))
        }
    });
    let sender = member("sender")
        .or(member("from"))
        .or(entrant.as_deref())
        .unwrap_or(address.as_str());
    let content = member("content").unwrap_or_default();
    let mark = if is_own || member("user") == Some(address.as_str()) {
        AUTHOR_MARK
    } else {
        ""
    };
    format!(
        "-{mark}&{}",
        sender_name(sender_at(address, sender, options), content, options)
    )
}

/// The hosted account whose nickname is the sender of the record in this field, if this
/// record shows that.
pub fn author_of_field(field: &str) -> Option<&str> {
    field
        .rsplit_once('&')
        .filter(|it| it.0.ends_with(AUTHOR_MARK))?;
    Some(parse_field(field)?.0)
}

/// Whether the nicknames of an account have filled its share at the server of `room`, in a queue
/// that passes `filter`.
pub(crate) fn is_author_full(
    author: &BareJid,
    room: &str,
    options: &Options,
    filter: impl Fn(&Receiver) -> bool,
) -> bool {
    let Share { domain, account } = Share::of(room, options);
    let backlogs = options.event_backlogs.load();
    let mut full = options
        .receivers
        .iter()
        .filter(|it| filter(it))
        .filter_map(|it| backlogs.get(&it.name)?.full.get(domain));
    full.any(|it| it.contains_key(&format!("{account} {author}")))
}

/// The path of the sender for which the record in this field counts.
pub fn path_of_field<'a>(field: &'a str, options: &Options) -> Vec<&'a str> {
    let sender = field
        .rsplit_once('&')
        .map(|it| it.1)
        .or_else(|| Some(parse_field(field)?.0));
    path(sender.unwrap_or_default(), options)
}

/// Whether any share is full. Otherwise an admission needs no further work.
pub(crate) fn has_full(options: &Options) -> bool {
    !options.receivers.is_empty()
        && options
            .event_backlogs
            .load()
            .values()
            .any(|it| !it.full.is_empty())
}

/// The worst state of a sender's shares, in the queues of the receivers that pass `filter`. A
/// login has no stanza.
pub(crate) fn state_of(
    sender: &str,
    stanza: Option<&Stanza>,
    options: &Options,
    filter: impl Fn(&Receiver) -> bool,
) -> QueueState {
    let state = |receiver: &Receiver| {
        let backlogs = options.event_backlogs.load();
        let full = &backlogs
            .get(&receiver.name)
            .filter(|it| !it.full.is_empty())?
            .full;
        let name = sender_name(sender, stanza.map_or("", |it| classify(it).name()), options);
        let path = path(&name, options);
        let states =
            (1..=path.len()).filter_map(|end| full.get(path[0])?.get(&path[1..end].join(" ")));
        states.max().copied().filter(|_| filter(receiver))
    };
    options
        .receivers
        .iter()
        .filter_map(state)
        .max()
        .unwrap_or_default()
}
