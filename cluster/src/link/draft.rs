//! The *draft* of a link: a message that the application can extend until the lane writes. So
//! related messages share their bytes without a further delay. A message that is sent directly
//! follows a draft with urgent content, which keeps their order.
//!
//! To *flush* a draft is to encode it into the [outbox](crate::link::outbox) of the lane.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{LinkError, Outbox, Remote};
use crate::Message;
use crate::wire::codec;

/// The longest time for which content that is not urgent waits for other traffic.
const DELAY_MAX: Duration = Duration::from_millis(200);
/// After a large message, the buffer for encoding shrinks to this size, in bytes.
const BUFFER_BYTES_MAX: usize = 16 << 10;

/// Content for one peer that is not encoded yet. The implementation limits its size.
pub trait Draft: Any + Send {
    /// Sends the content if a part of it is urgent, or if `is_forced` is set.
    fn flush(&mut self, link: &mut DraftLink<'_>, is_forced: bool);
}

/// The place of a link's draft.
#[derive(Default)]
pub(crate) struct DraftCell {
    state: Mutex<DraftState>,
    delayed: Notify,
}

#[derive(Default)]
struct DraftState {
    draft: Option<Box<dyn Draft>>,
    buffer: Vec<u8>,
}

impl fmt::Debug for DraftCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DraftCell").finish_non_exhaustive()
    }
}

/// A link, while its draft is locked.
pub struct DraftLink<'a> {
    outbox: &'a Outbox,
    delayed: &'a Notify,
    version: u8,
    buffer: &'a mut Vec<u8>,
}

impl DraftLink<'_> {
    /// Whether the link accepts a draft of so many bytes. Otherwise the caller sends directly, and
    /// gets any error at once.
    pub fn has_room(&self, bytes: usize) -> bool {
        !self.outbox.is_half_full(bytes)
    }

    /// Makes the lane call [`Draft::flush`] as soon as it can write.
    pub fn flush_soon(&self) {
        self.outbox.announce_draft();
    }

    /// Makes the lane force a [`Draft::flush`] within 200 ms.
    pub fn flush_later(&self) {
        self.delayed.notify_one();
    }

    /// Queues a message, even if the outbox is full, because its senders can no longer get an
    /// error. False: the message cannot be encoded.
    pub fn send<M: Message>(&mut self, message: &M) -> bool {
        let encoded = codec::encode_with_body(self.buffer, self.version, message, &(), usize::MAX);
        let is_sent =
            encoded.is_ok_and(|count| self.outbox.push_essential(self.buffer.as_slice(), count));

        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        is_sent
    }
}

impl Remote {
    /// Runs `edit` on the locked draft, and creates the draft at the first use. `None`: the link's
    /// draft has another type, or the two nodes have no version of messages in common.
    pub(crate) fn with_draft<D: Draft + Default, R>(
        &self,
        edit: impl FnOnce(&mut D, &mut DraftLink<'_>) -> R,
    ) -> Option<R> {
        let mut state = self.draft.state.lock();
        let DraftState { draft, buffer } = &mut *state;
        let draft: &mut dyn Any = &mut **draft.get_or_insert_with(|| Box::new(D::default()));

        let mut link = self.draft_link(buffer)?;
        Some(edit(draft.downcast_mut()?, &mut link))
    }

    /// Calls [`Draft::flush`], if the link has a draft and the two nodes have a version of
    /// messages in common.
    pub(crate) fn flush_draft(&self, is_forced: bool) {
        let mut state = self.draft.state.lock();
        let DraftState {
            draft: Some(draft),
            buffer,
        } = &mut *state
        else {
            return;
        };
        let Some(mut link) = self.draft_link(buffer) else {
            return;
        };

        draft.flush(&mut link, is_forced);
    }

    /// Sends content that has waited for [`DELAY_MAX`], or since the previous connection. The
    /// future never completes.
    pub(super) async fn flush_delayed(&self) -> Result<(), LinkError> {
        loop {
            self.flush_draft(true);
            self.draft.delayed.notified().await;
            tokio::time::sleep(DELAY_MAX).await;
        }
    }

    fn draft_link<'a>(&'a self, buffer: &'a mut Vec<u8>) -> Option<DraftLink<'a>> {
        Some(DraftLink {
            outbox: &self.outbox,
            delayed: &self.draft.delayed,
            version: self.version?,
            buffer,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Incarnation, Limits, NodeId, Peer};

    #[derive(Default)]
    struct Sum {
        value: u64,
        is_urgent: bool,
    }

    impl Draft for Sum {
        fn flush(&mut self, link: &mut DraftLink<'_>, is_forced: bool) {
            if self.value > 0 && (self.is_urgent || is_forced) {
                assert!(link.send(&std::mem::take(self).value));
            }
        }
    }

    #[tokio::test]
    async fn a_waiting_lane_writes_an_urgent_or_delayed_draft_as_one_frame() {
        let peer = Peer {
            node: NodeId::new("peer").unwrap(),
            incarnation: Incarnation(1),
        };
        let remote = Remote::new(
            peer,
            ([127, 0, 0, 1], 1).into(),
            Some(1),
            &Limits::default(),
            std::sync::Arc::default(),
        );
        for is_urgent in [true, false] {
            let add = async {
                for value in [3, 4] {
                    remote.with_draft(|sum: &mut Sum, link| {
                        *sum = Sum {
                            value: sum.value + value,
                            is_urgent,
                        };
                        if is_urgent {
                            link.flush_soon()
                        } else {
                            link.flush_later()
                        }
                    });
                }
                tokio::time::sleep(Duration::from_secs(30)).await;
            };
            let frames = tokio::select! {
                biased;
                frames = remote.outbox.take(|| remote.flush_draft(false)) => frames,
                _ = remote.flush_delayed() => unreachable!(),
                () = add => panic!("the draft was not written"),
            };
            assert_eq!((frames.new_messages, frames.messages.last()), (1, Some(&7)));
        }
    }
}
