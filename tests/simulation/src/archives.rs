//! Compares the archive of each account and room (XEP-0313) with what its owner
//! acknowledged and delivered.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::store::{Key, Write};

use crate::client::connection::DOMAIN;
use crate::client::session::{Kind, Message};
use crate::client::{PERSISTENT_ROOM, Role};
use crate::invariant::Invariant;
use crate::oracle::Oracle;
use crate::parser::Parser;
use crate::store::Store;

/// A message with the session in which it was sent.
pub type SentMessage = (Message, u32);

/// Reads the archive of each address from its store, and reports differences to the oracle. The
/// accepted messages must be there.
pub async fn compare(
    store_of: impl Fn(&str) -> Store,
    roles: &[Role],
    accepted: &[Message],
    oracle: &Oracle,
) {
    let accounts = roles.iter().map(|role| (Kind::Chat, role.number));
    for (kind, number) in accounts.chain([(Kind::Room, PERSISTENT_ROOM)]) {
        let (key, received) = match kind {
            Kind::Chat => (
                ARCHIVE.key(format!("u{number}@{DOMAIN}")),
                oracle.received_by(number, &Kind::Chat),
            ),
            Kind::Room => (
                HISTORY.key(format!("r{number}@conference.{DOMAIN}")),
                vec![],
            ),
        };
        let belongs = |message: &&Message| {
            message.kind == kind
                && (message.to == number || kind == Kind::Chat && message.from == number)
        };
        let acknowledged: Vec<_> = accepted.iter().filter(belongs).cloned().collect();
        let archived = read(&store_of(&key.owner), key.clone()).await;
        for (invariant, what) in differences(&archived, &acknowledged, &received) {
            oracle.fault(invariant, &format!("archive of {}: {what}", key.owner));
        }
    }
}

/// Reports each accepted message that an archive has got only after its acknowledgement. The store
/// must have recorded its appends.
///
/// A crash in between would have lost the message. So this check finds an early acknowledgement
/// without that further fault.
pub fn check_commit_times(store: &Store, oracle: &Oracle) {
    let deliveries = oracle.deliveries();
    let mut archived = BTreeSet::new();

    for (committed_at, write) in store.take_appends() {
        let Write::Append(log, _, xml) = write else {
            continue;
        };
        let is_archive = [ARCHIVE.name, HISTORY.name].contains(&log.collection);
        let Some((message, _)) = is_archive.then(|| written(&xml)).flatten() else {
            continue;
        };
        let Some(delivery) = deliveries.get(&message).filter(|it| it.is_accepted()) else {
            continue;
        };

        // A peer without stream management gets no acknowledgement. Its message counts as
        // accepted when it is sent.
        if delivery.acked == delivery.at {
            continue;
        }

        // A new owner repeats writes, and a client repeats messages in its next session.
        let is_first = archived.insert((log.owner.clone(), message.clone()));
        if is_first && delivery.acked < Some(committed_at) {
            let what = format!(
                "{} was acknowledged before {} had stored it",
                message.id(0),
                log.owner
            );
            oracle.fault(Invariant::Stored, &what);
        }
    }
}

/// The messages of an archive, oldest first.
pub async fn read(store: &Store, key: Key) -> Vec<SentMessage> {
    store
        .log(key)
        .await
        .iter()
        .filter_map(|xml| written(xml))
        .collect()
}

fn written(xml: &[u8]) -> Option<SentMessage> {
    let mut parser = Parser::default();
    parser.feed(b"<stream>");
    parser.feed(xml);
    parser.next()?;
    let stanza = parser
        .next()
        .filter(|stanza| stanza.attr("type") != Some("error"))?;
    Message::read(stanza.attr("id")?)
}

/// The errors in an archive: acknowledged messages must be there, each of them once, in the order
/// in which each session of the client received them.
pub(crate) fn differences(
    archive: &[SentMessage],
    acknowledged: &[Message],
    received: &[Vec<SentMessage>],
) -> Vec<(Invariant, String)> {
    let mut found = vec![];
    let mut places = BTreeMap::new();
    for (place, entry) in archive.iter().enumerate() {
        if places.insert(entry, place).is_some() {
            found.push(format!("{} is there twice", entry.0.id(entry.1)));
        }
    }
    let messages: BTreeSet<&Message> = archive.iter().map(|(message, _)| message).collect();
    let missing = acknowledged
        .iter()
        .filter(|message| !messages.contains(message));
    let missing = missing.map(|message| {
        (
            Invariant::Stored,
            format!("{} was acknowledged and is missing", message.id(0)),
        )
    });
    for session in received {
        let order: Vec<usize> = session
            .iter()
            .filter_map(|entry| places.get(entry).copied())
            .collect();
        if let Some(at) = order.windows(2).position(|two| two[0] > two[1]) {
            let first = &archive[order[at]];
            let second = &archive[order[at + 1]];
            found.push(format!(
                "{} was delivered before {} and comes after it",
                first.0.id(first.1),
                second.0.id(second.1)
            ));
        }
    }
    missing
        .chain(found.into_iter().map(|what| (Invariant::Archived, what)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_doubled_and_swapped_messages_are_found() {
        let message = |number| Message {
            kind: Kind::Chat,
            from: 0,
            to: 1,
            number,
        };
        let entry = |number| (message(number), 1);
        let acknowledged = [message(1), message(2), message(3)];
        let received = [vec![entry(1), entry(2)]];
        let right = [entry(1), entry(2), entry(3)];
        assert!(differences(&right, &acknowledged, &received).is_empty());
        for wrong in [
            vec![entry(1), entry(2)],
            vec![entry(1), entry(2), entry(3), entry(3)],
            vec![entry(2), entry(1), entry(3)],
        ] {
            assert_eq!(
                differences(&wrong, &acknowledged, &received).len(),
                1,
                "{wrong:?}"
            );
        }
    }
}
