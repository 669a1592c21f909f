//! The HTTP API removes one message with its corrections from the archive of an account. In a room,
//! it uses moderation (XEP-0425).

use std::collections::BTreeMap;

use muster_proto::archive::ARCHIVE;
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::hooks::{Cx, IqAnswer};
use muster_proto::machine::store_error;
use muster_proto::ns;
use muster_proto::stanza::{Condition, Stanza, StanzaError};
use muster_proto::store::Page;

use super::{Search, in_accounts, retracted, tombstone};
use crate::account::inbox;

/// Answers `<remove id='…'/>` when the tombstone is stored. The id is one that queries return, so
/// an import can have brought it.
pub(super) fn remove(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let request = iq
        .child("remove", ns::INSPECTION)
        .filter(|_| cx.step.options.is_node_request(iq));
    let Some(name) = request.and_then(|request| request.attr("id").map(str::to_owned)) else {
        return IqAnswer::Error(Condition::ServiceUnavailable.into());
    };
    let iq = iq.clone();
    cx.step.query(
        ARCHIVE_IDS.get(&cx.session.address, name.as_str()),
        move |session, imported, step| {
            let number = name.parse::<u64>().ok().filter(|id| *id < 1 << 53);
            match imported.map(|imported| imported.map(|(id, _)| id).or(number)) {
                Ok(Some(id)) => remove_entry(&mut Cx::of_account(session, step), iq, id),
                Ok(None) => step.refuse(&iq, unknown()),
                Err(error) => step.refuse(&iq, store_error(&error)),
            }
        },
    );
    IqAnswer::Deferred
}

fn remove_entry(cx: &mut Cx<'_, '_>, iq: Stanza, id: u64) {
    let page = Page {
        after: id.checked_sub(1),
        limit: 1,
        ..Page::default()
    };
    cx.step.query(
        ARCHIVE.page(&cx.session.address, page),
        move |session, entries, step| {
            let message = match entries.map(|mut entries| entries.pop()) {
                Ok(Some((found, message))) if found == id && session.exists => message,
                Ok(_) => return step.refuse(&iq, unknown()),
                Err(error) => return step.refuse(&iq, store_error(&error)),
            };
            let cx = &mut Cx::of_account(session, step);
            let element = message.to_element();
            let removal = Removal { iq, entry: id };
            match message
                .id
                .as_deref()
                .or(super::versions::corrected(&element))
            {
                Some(name) => Search::new(cx, &message, name.to_owned(), Some(removal))
                    .run(cx.session, cx.step),
                None => removal.finish(&message, vec![], cx),
            }
        },
    );
}

/// A request that waits for the other versions of its message.
pub(super) struct Removal {
    iq: Stanza,
    /// The id of the named message in the archive. Its author can have used its other id again.
    pub entry: u64,
}

impl Removal {
    /// Stores the tombstones of the named message and of its versions, and answers.
    pub fn finish(self, named: &Stanza, versions: Vec<(u64, Stanza)>, cx: &mut Cx<'_, '_>) {
        if !cx.session.exists {
            return cx.step.refuse(&self.iq, unknown());
        }
        let mut tombstones = BTreeMap::from_iter(versions);
        tombstones.insert(self.entry, tombstone(named, &retracted(None, cx.step.date)));
        for (id, tombstone) in &tombstones {
            inbox::on_removed(cx, *id, if *id == self.entry { named } else { tombstone });
        }
        in_accounts::remember(
            cx,
            named,
            tombstones.values().filter_map(|it| it.id.as_deref()),
        );
        // The author can omit the id of a message, or use it again.
        cx.persist::<in_accounts::RemovedIds>(&tombstones.keys().copied().collect());
        let writes = tombstones
            .iter()
            .map(|(id, it)| ARCHIVE.append(&cx.session.address, *id, it))
            .collect();
        cx.step
            .persist_then(writes, move |_, step| step.route(self.iq.result(None)));
    }
}

fn unknown() -> StanzaError {
    Condition::ItemNotFound.text("The archive has no message with this id.")
}
