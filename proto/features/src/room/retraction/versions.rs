//! The versions of a message: the original and its corrections (XEP-0308).
//!
//! A *name* is a hash of an id and of its author. A message has several ids, and a retraction can
//! use each id of each version. Some clients correct the original, others the previous correction.
//! A client can use an id again, so a name means the newest earlier message that has it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minidom::Element;
use muster_proto::ns;

/// The namespace of corrections.
const CORRECT: &str = "urn:xmpp:message-correct:0";

/// The id that a correction names.
pub fn corrected(message: &Element) -> Option<&str> {
    message.get_child("replace", CORRECT)?.attr("id")
}

/// The ids that the author gave to a message.
pub(super) fn own_ids(message: &Element) -> impl Iterator<Item = &str> {
    let origin = message
        .get_child("origin-id", ns::SID)
        .and_then(|id| id.attr("id"));
    message
        .attr("id")
        .into_iter()
        .chain(origin.filter(|id| message.attr("id") != Some(id)))
}

/// The id that clients know for a message in this archive. It differs from the id of the entry if
/// the message was imported.
pub(crate) fn stanza_id<'a>(message: &'a Element, archive: &str) -> Option<&'a str> {
    message
        .children()
        .find(|child| child.is("stanza-id", ns::SID) && child.attr("by") == Some(archive))?
        .attr("id")
}

/// The links of one message to others.
pub struct Links {
    /// The place of the message in its conversation, in the unit of an archive's ids.
    pub position: u64,
    pub names: Vec<String>,
    /// The name of the message that it corrects.
    pub corrects: Option<String>,
}

/// A wanted message: its name, and the highest position that it can have.
pub(super) type Target = (String, u64);

/// One version of a wanted message.
pub struct Version<T> {
    /// The index of that message among the targets of the search.
    pub target: usize,
    pub links: Links,
    pub data: T,
}

/// Collects the versions of some messages. It keeps only corrections and the messages that they or
/// the targets name, so a long conversation needs little memory.
pub(super) struct Collector<T> {
    /// The messages that were not read yet, with the index of their target.
    wanted: BTreeMap<Target, usize>,
    /// The names that corrections have used.
    corrected: BTreeSet<String>,
    /// The kept messages, oldest first.
    kept: VecDeque<(Links, Option<usize>, T)>,
}

impl<T> Collector<T> {
    pub fn new(targets: impl IntoIterator<Item = Target>) -> Self {
        Self {
            wanted: targets.into_iter().zip(0..).collect(),
            corrected: BTreeSet::new(),
            kept: VecDeque::new(),
        }
    }

    /// Whether the originals of all targets were read.
    pub fn is_complete(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Adds a message that precedes all added ones.
    pub fn add_older(&mut self, links: Links, data: impl FnOnce() -> T) {
        let mut target = None;
        let mut is_corrected = false;
        for name in &links.names {
            let range = (name.clone(), links.position)..=(name.clone(), u64::MAX);
            for (_, index) in self.wanted.extract_if(range, |_, _| true) {
                target = Some(index);
            }
            is_corrected |= self.corrected.remove(name);
        }

        if let Some(name) = &links.corrects {
            self.corrected.insert(name.clone());
            self.wanted
                .extend(target.map(|index| ((name.clone(), u64::MAX), index)));
        }
        if target.is_some() || is_corrected || links.corrects.is_some() {
            self.kept.push_front((links, target, data()));
        }
    }

    /// Adds a message that follows all added ones.
    pub fn add_newer(&mut self, links: Links, data: T) {
        self.kept.push_back((links, None, data));
    }

    /// The versions of all targets, oldest first. They include the corrections of a target whose
    /// original is gone.
    pub fn finish(self) -> Vec<Version<T>> {
        let missing: BTreeMap<_, _> = self
            .wanted
            .iter()
            .map(|((name, _), target)| (name, *target))
            .collect();

        // The versions of one message have the same `first`: the index of the oldest one.
        let mut by_name = BTreeMap::new();
        let mut firsts = Vec::new();
        let mut targets = BTreeMap::new();
        for (index, (links, target, _)) in self.kept.iter().enumerate() {
            let corrects = links.corrects.as_ref();
            let first = corrects.map_or(index, |name| *by_name.entry(name).or_insert(index));
            by_name.extend(links.names.iter().map(|name| (name, first)));
            firsts.push(first);

            let of_missing = corrects.and_then(|name| missing.get(name).filter(|_| first == index));
            targets.extend(target.or(of_missing.copied()).map(|it| (first, it)));
        }

        let version = |((links, _, data), first): ((Links, _, T), usize)| {
            Some(Version {
                target: *targets.get(&first)?,
                links,
                data,
            })
        };
        self.kept
            .into_iter()
            .zip(firsts)
            .filter_map(version)
            .collect()
    }
}
