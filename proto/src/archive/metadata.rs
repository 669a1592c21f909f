//! The first and the last entry of an archive (XEP-0313 §4.4).

use minidom::Element;

use super::{Archiving, imported, time_of};
use crate::machine::{Step, Timestamp, store_error};
use crate::stanza::Stanza;
use crate::store::{Key, Page, Query, Reply};
use crate::xml::{self, Build, el};
use crate::{datetime, ns};

/// Answers with the first and the last entry.
pub fn metadata<M: Archiving>(machine: &mut M, key: Key, iq: Stanza, step: &mut Step<'_, M>) {
    let end = |key: &Key, newest| Query::Page(key.clone(), Page { limit: 1, newest, ..Page::default() });
    machine.read(end(&key, false), step, move |machine, first, step| {
        let first = match first {
            Ok(first) => identify(&first, &key),
            Err(error) => return step.refuse(&iq, store_error(&error)),
        };
        machine.read(end(&key, true), step, move |_, last, step| match last {
            Ok(last) => {
                step.route(iq.result(Some(&element(first.zip(identify(&last, &key)).map(Into::into)))))
            }
            Err(error) => step.refuse(&iq, store_error(&error)),
        });
    });
}

/// Describes an archive by the ids of its first and last entry (§7.2).
pub fn metadata_element(ids: Option<(u64, u64)>) -> Element {
    element(ids.map(|(first, last)| [first, last].map(|id| (id.to_string(), time_of(id)))))
}

fn identify(page: &Reply, archive: &Key) -> Option<(String, Timestamp)> {
    let Reply::Page(entries) = page else { return None };
    let (id, stored) = entries.first()?;
    Some(imported::identify(*id, xml::parse(stored).as_mut(), &archive.owner))
}

fn element(ends: Option<[(String, Timestamp); 2]>) -> Element {
    let entry = |(name, (id, at))| el(name, ns::MAM).with("id", id).with("timestamp", datetime::stamp(at));
    el("metadata", ns::MAM)
        .children_of(["start", "end"].into_iter().zip(ends.into_iter().flatten()).map(entry))
}
