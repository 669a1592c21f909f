//! The pending effects in a snapshot. Each long list of receivers is written as its difference from the previous one.
//!
//! Messages of a room stay pending while a node of their receivers is dead. The new backup node needs a snapshot at that time.
//! With whole lists, a few dozen messages of a very large room would exceed the size of a message on a link.

use std::borrow::Cow;
use std::collections::VecDeque;

use jid::Jid;
use muster_cluster::map::HashMap;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Item, PendingEffects};

/// A shorter list is written whole.
const LONG_MIN: usize = 256;

/// Consecutive receivers that the previous long list has too.
#[derive(Serialize, Deserialize)]
struct Run {
    /// The index in this list.
    at: usize,
    /// The index in the previous list.
    from: usize,
    len: usize,
}

/// The receivers that `previous` lacks, and the runs of all others.
fn difference(previous: &[Jid], list: &[Jid]) -> (Vec<Jid>, Vec<Run>) {
    let index: HashMap<&str, usize> =
        previous.iter().enumerate().map(|(at, jid)| (jid.as_str(), at)).collect();
    let (mut added, mut runs, mut at) = (Vec::new(), Vec::new(), 0_usize);
    while let Some(jid) = list.get(at) {
        if let Some(&from) = index.get(jid.as_str()) {
            let pairs = previous[from..].iter().zip(&list[at..]);
            let len = pairs.take_while(|(old, new)| old.as_str() == new.as_str()).count();
            runs.push(Run { at, from, len });
            at += len;
        } else {
            added.push(jid.clone());
            at += 1;
        }
    }
    (added, runs)
}

/// The inverse of [`difference`]. `None`: a run is out of range.
fn restore(previous: &[Jid], added: Vec<Jid>, runs: Vec<Run>) -> Option<Vec<Jid>> {
    let (mut list, mut added) = (Vec::<Jid>::new(), added.into_iter());
    for Run { at, from, len } in runs {
        let gap = at.checked_sub(list.len())?;
        list.extend(added.by_ref().take(gap));
        list.extend_from_slice(previous.get(from..)?.get(..len)?);
    }
    list.extend(added);
    Some(list)
}

/// Writes the effects of each step, followed by the runs of each of its fan-outs.
pub(super) fn serialize<S: Serializer>(
    all: &VecDeque<PendingEffects>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut previous: &[Jid] = &[];
    serializer.collect_seq(all.iter().map(|pending| {
        let (mut written, mut all_runs) = (Cow::Borrowed(pending), Vec::<Vec<Run>>::new());
        for (at, item) in pending.items.iter().enumerate() {
            match item {
                Item::Fanout(stanza, to) if to.len() >= LONG_MIN => {
                    let (added, runs) = difference(previous, to);
                    written.to_mut().items[at] = Item::Fanout(stanza.clone(), added);
                    all_runs.push(runs);
                    previous = to.as_slice();
                }
                Item::Fanout(..) => all_runs.push(Vec::new()),
                _ => {}
            }
        }
        (written, all_runs)
    }))
}

/// Reads the output of [`serialize`].
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<VecDeque<PendingEffects>, D::Error> {
    let (mut all, mut previous) = (VecDeque::new(), Vec::<Jid>::new());
    for (mut pending, all_runs) in Vec::<(PendingEffects, Vec<Vec<Run>>)>::deserialize(deserializer)? {
        let mut all_runs = all_runs.into_iter();
        for item in &mut pending.items {
            let Item::Fanout(_, to) = item else { continue };
            *to = restore(&previous, std::mem::take(to), all_runs.next().unwrap_or_default())
                .ok_or_else(|| D::Error::custom("a run of receivers is out of range"))?;
            if to.len() >= LONG_MIN {
                previous.clone_from(to);
            }
        }
        all.push_back(pending);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use muster_cluster::encoded_len;
    use muster_proto::stanza::{MessageType, Stanza};

    use super::super::DeliveryJournal;
    use super::*;

    #[test]
    fn a_snapshot_has_each_receiver_of_many_pending_messages_once() {
        let jid = |number: usize| Jid::new(&format!("u{number}@capulet.lit/r")).unwrap();
        let fanout = |to: &[Jid]| Item::Fanout(Stanza::message(MessageType::Groupchat), to.to_vec());
        let mut to: Vec<Jid> = (0..1_000).map(jid).collect();
        let mut journal = DeliveryJournal::default();
        for step in 0..30_usize {
            to.remove(step * 7);
            to.insert(999 - step * 31, jid(1_000 + step));
            let items = vec![fanout(&to[..2]), Item::Store(vec![]), fanout(&to)];
            journal.all_pending.push_back(PendingEffects { number: 1, items, deaths: 0 });
        }
        assert!(encoded_len(&journal) < 2 * encoded_len(&to));
        let json = serde_json::to_vec(&journal).unwrap();
        assert!(serde_json::from_slice::<DeliveryJournal>(&json).unwrap() == journal);
        assert!(restore(&to, vec![], vec![Run { at: 0, from: 1, len: usize::MAX }]).is_none());
    }
}
