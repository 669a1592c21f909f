//! The messages of [subscribed rooms](super::subscribed_rooms) that a block stops. They count as
//! taken, so the end of the block does not deliver them.

use jid::{BareJid, Jid};

use super::Session;
use crate::entities::machine::Step;
use crate::model::mucsub::{self, Batch, Read, SubscriberCopy};
use crate::stanza::{IqType, Kind, Stanza};

/// The id of a request for a room's newest id, before the highest id that the account may skip.
const SKIP_ID: &str = "skipped-messages-";
/// The ids of a room can be so many milliseconds ahead of the account's clock.
const LEAD_MILLIS: u64 = 1_000;

impl Session {
    /// A filter stops this stanza. If it has messages of a subscribed room, the account skips them.
    pub fn discard_room_messages(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let Some(copy) = SubscriberCopy::of(stanza, step.options) else {
            self.finish_read(stanza, false, step);
            return;
        };
        if self.room_record(&copy.room).is_some() {
            self.advance(&copy.room, copy.link, true, step);
        }
    }

    /// Skips all earlier messages of the rooms whose block has just ended. The account has seen
    /// none of those that came while it was not loaded.
    pub fn skip_unblocked_rooms(
        &mut self,
        is_unblocked: impl Fn(&Self, &BareJid) -> bool,
        step: &mut Step<'_, Self>,
    ) {
        // A delayed request must not skip the messages that follow the block.
        let id = format!("{SKIP_ID}{}", (step.date.0 + LEAD_MILLIS) * 1_000);
        let nothing = Read {
            after: None,
            before: Some(0),
            limit: 1,
            newest: false,
            is_delivery: true,
        };
        let request = Stanza::iq(IqType::Get, &id, Some(&mucsub::pack("read", &nothing)));

        let mut count = 0;
        for (room, record) in self.room_records() {
            if !record.ends_by(record.position) && is_unblocked(self, room) {
                self.ask_room(room, request.clone(), step);
                count += 1;
            }
        }
        self.charge_work(count, step);
    }

    /// Handles a room's answer to [`Self::skip_unblocked_rooms`]. Returns `false` for other stanzas.
    pub(super) fn finish_skipping(&mut self, answer: &Stanza, step: &mut Step<'_, Self>) -> bool {
        let is_result =
            answer.kind == Kind::Iq(IqType::Result) && answer.to.as_ref().is_some_and(Jid::is_bare);
        let id = answer.id.as_deref().filter(|_| is_result);
        let Some(highest) = id.and_then(|it| it.strip_prefix(SKIP_ID)?.parse::<u64>().ok()) else {
            return false;
        };

        if let Some(room) = mucsub::sending_room(answer, step.options)
            && let Some(batch) = mucsub::unpack::<Batch>(answer, "batch")
        {
            self.take_ids(&room, (0, batch.end.min(highest)), step);
        }
        true
    }
}
