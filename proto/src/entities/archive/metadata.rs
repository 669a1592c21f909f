//! The first and the last entry of an archive (XEP-0313 §4.4).

use minidom::Element;

use super::Archiving;
use crate::base::codecs;
use crate::base::datetime;
use crate::entities::machine::{Step, Timestamp, store_error};
use crate::model::archive::{imported, time_of};
use crate::ns;
use crate::stanza::Stanza;
use crate::store::{Page, Select};
use crate::xml::{Build, el};

/// Answers with the first and the last entry.
pub fn metadata<M: Archiving>(machine: &mut M, iq: Stanza, step: &mut Step<'_, M>) {
    machine.read(end(machine, false), step, move |machine, first, step| {
        let first = match first {
            Ok(first) => first,
            Err(error) => return step.refuse(&iq, store_error(&error)),
        };
        machine.read(end(machine, true), step, move |_, last, step| match last {
            Ok(last) => step.route(iq.result(Some(&element(first.zip(last).map(Into::into))))),
            Err(error) => step.refuse(&iq, store_error(&error)),
        });
    });
}

/// Describes an archive by the ids of its first and last entry (§7.2). No time is
/// later than `date`.
pub fn metadata_element(ids: Option<(u64, u64)>, date: Timestamp) -> Element {
    element(
        ids.map(|(first, last)| [first, last].map(|id| (id.to_string(), time_of(id).min(date)))),
    )
}

fn element(ends: Option<[(String, Timestamp); 2]>) -> Element {
    let entry = |(name, (id, at))| {
        el(name, ns::MAM)
            .with("id", id)
            .with("timestamp", datetime::stamp(at))
    };
    el("metadata", ns::MAM).children_of(
        ["start", "end"]
            .into_iter()
            .zip(ends.into_iter().flatten())
            .map(entry),
    )
}

/// The id and the time of the oldest or the newest message.
fn end<M: Archiving>(machine: &M, newest: bool) -> Select<Option<(String, Timestamp)>> {
    let log = M::log();
    let owner = machine.archive_owner().clone();
    log.page(
        &owner,
        Page {
            limit: 1,
            newest,
            ..Page::default()
        },
    )
    .map(move |entries| {
        let (id, xml) = entries.first()?;
        Some(imported::identify(
            *id,
            codecs::element(&log, &owner, id, xml).as_mut(),
            owner.as_str(),
        ))
    })
}
