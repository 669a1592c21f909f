//! Parsing in batches. One read can contain a thousand small stanzas, and each can cause
//! hundreds of copies.

use super::framing::StreamStep;
use super::{Effect, State, Stream};
use crate::entities::session::SmEvent;
use crate::stanza::Kind;

/// The number of effects that ends a batch.
const BATCH: usize = 4;
/// A batch also ends with the element that reaches this number of bytes.
const BATCH_BYTES: usize = 2 * 1024;

/// The elements that count for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Batching {
    Nothing,
    All,
    AllButMessages,
}

fn is_message(effect: &Effect) -> bool {
    let (Effect::Stanza(stanza) | Effect::SmEvent(SmEvent::Stanza(_, stanza))) = effect else {
        return false;
    };
    matches!(stanza.kind, Kind::Message(_))
}

impl Stream {
    /// The same stream, which parses only one batch of an open client stream in each step.
    #[must_use]
    pub fn in_batches(mut self) -> Self {
        if self.is_client() {
            self.batching = Batching::All;
        }
        self
    }

    /// Whether bytes wait for the next batch. [`super::Input::Bytes`] without bytes
    /// parses that batch.
    pub fn has_unparsed(&self) -> bool {
        !self.pending.is_empty() && matches!(self.state, State::Open(_))
    }

    /// The connection is about to end, so messages no longer count for a batch. Returns whether
    /// they did until now.
    pub fn stop_batching_messages(&mut self) -> bool {
        std::mem::replace(&mut self.batching, Batching::AllButMessages) == Batching::All
    }

    /// Whether a step must end after it has parsed this number of bytes.
    pub(super) fn is_batch_full(&self, bytes: usize, step: &StreamStep<'_>) -> bool {
        let is_full = match self.batching {
            Batching::Nothing => false,
            Batching::All => step.effects().len() >= BATCH || bytes >= BATCH_BYTES,
            Batching::AllButMessages => {
                step.effects()
                    .iter()
                    .filter(|effect| !is_message(effect))
                    .count()
                    >= BATCH
            }
        };

        is_full && matches!(self.state, State::Open(_))
    }
}
