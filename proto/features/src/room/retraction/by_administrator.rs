//! The HTTP API removes one message from the archive of an account. In a room, it uses moderation (XEP-0425).

use muster_proto::archive::ARCHIVE;
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::hooks::{Cx, IqAnswer};
use muster_proto::machine::store_error;
use muster_proto::ns;
use muster_proto::stanza::{Condition, Facts, Stanza, StanzaError};
use muster_proto::store::Page;

use super::{in_accounts, retracted, tombstone};
use crate::account::inbox;

/// Answers `<remove id='…'/>` when the tombstone is stored. The id is one that queries return, so an import can have brought it.
pub(super) fn remove(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let request = iq.child("remove", ns::INSPECTION).filter(|_| cx.step.options.is_node_request(iq));
    let Some(name) = request.and_then(|request| request.attr("id").map(str::to_owned)) else {
        return IqAnswer::Error(Condition::ServiceUnavailable.into());
    };
    let iq = iq.clone();
    cx.step.query(ARCHIVE_IDS.get(&cx.session.address, name.as_str()), move |session, imported, step| {
        let number = name.parse::<u64>().ok().filter(|id| *id < 1 << 53);
        match imported.map(|imported| imported.map(|(id, _)| id).or(number)) {
            Ok(Some(id)) => remove_entry(&mut Cx::of_account(session, step), iq, id),
            Ok(None) => step.refuse(&iq, unknown()),
            Err(error) => step.refuse(&iq, store_error(&error)),
        }
    });
    IqAnswer::Deferred
}

fn remove_entry(cx: &mut Cx<'_, '_>, iq: Stanza, id: u64) {
    let page = Page { after: id.checked_sub(1), limit: 1, ..Page::default() };
    cx.step.query(ARCHIVE.page(&cx.session.address, page), move |session, entries, step| {
        let mut message = match entries.map(|mut entries| entries.pop()) {
            Ok(Some((found, message))) if found == id && session.exists => message,
            Ok(_) => return step.refuse(&iq, unknown()),
            Err(error) => return step.refuse(&iq, store_error(&error)),
        };
        let cx = &mut Cx::of_account(session, step);
        inbox::on_removed(cx, id, &message);
        // The author can omit the id of a message, or use it again.
        let entry = in_accounts::entry_name(id);
        in_accounts::remember(cx, &message, message.id.as_deref().into_iter().chain([entry.as_str()]));
        // An author must not protect a text by adding these elements.
        let children = message.children();
        message.set_children(children.iter().filter(|child| !child.has_ns(ns::RETRACT)));
        message.facts.remove(Facts::RETRACT);
        let tombstone = tombstone(&message, &retracted(None, cx.step.date));
        let writes = tombstone.iter().map(|it| ARCHIVE.append(&cx.session.address, id, it)).collect();
        cx.step.persist_then(writes, move |_, step| step.route(iq.result(None)));
    });
}

fn unknown() -> StanzaError {
    Condition::ItemNotFound.text("The archive has no message with this id.")
}
