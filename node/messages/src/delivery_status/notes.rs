//! The sentences that say what was not examined, and which present facts can explain
//! a missing message.

use jid::BareJid;

use super::side::PresentFact;
use super::{Party, Unexamined, distinct};

/// The notes about one address in its conversation with `contact`.
pub(super) fn about(party: &Party, contact: &BareJid) -> Vec<String> {
    let address = &party.address;
    let side = match &party.side {
        Ok(side) => side,
        Err(reason) => {
            // Only the archive of a sender takes the error for its message.
            let errors = format!(
                "If {contact} has answered a message with an error, the list does not show that error."
            );
            return vec![unexamined(reason, address), errors];
        }
    };

    let mut notes = distinct(
        side.present
            .iter()
            .map(|fact| present(*fact, address, contact))
            .collect(),
    );
    if side.is_room {
        notes.push(format!(
            "{address} is a room. It does not record which occupant has got a message."
        ));
    }
    if side.page_end.is_some() {
        notes.push(format!(
            "{address} has more messages than one page examines. A much later receipt or error can be missing."
        ));
    }
    notes
}

fn unexamined(reason: &Unexamined, address: &BareJid) -> String {
    let why = match reason {
        Unexamined::Foreign => "it is no account and no room of this server".to_owned(),
        Unexamined::Forbidden => "you have no rights for this address".to_owned(),
        Unexamined::SiteUnanswered(site) => format!("its site {site} has not answered"),
    };
    format!("The archive and the queues of {address} were not examined, because {why}.")
}

fn present(fact: PresentFact, address: &BareJid, contact: &BareJid) -> String {
    match fact {
        PresentFact::Missing => {
            format!(
                "{address} does not exist now. If it was removed, its archive and its queues are gone."
            )
        }
        PresentFact::Disabled => {
            format!("{address} cannot log in now, so no device fetches its messages.")
        }
        PresentFact::DomainInactive => {
            format!(
                "The domain of {address} is suspended or closed now, so its messages are refused."
            )
        }
        PresentFact::BlocksContact => {
            format!("{address} blocks {contact} now. A block refuses messages in both directions.")
        }
        PresentFact::ArchivesNothing => {
            format!(
                "{address} does not archive this conversation now, so a delivered message leaves no record there."
            )
        }
        PresentFact::ArchivesOnlyRoster => {
            format!("{address} now archives only the conversations with its contacts.")
        }
        PresentFact::ArchivesOnlyRecent => {
            format!("{address} keeps only its most recent messages.")
        }
        PresentFact::OfflineQueueFull => format!(
            "The offline queue of {address} is full now. Further messages can be refused, unless its archive takes them."
        ),
        PresentFact::QueueTooLong => {
            format!(
                "A queue of {address} is too long to examine completely. More messages can be waiting."
            )
        }
    }
}
