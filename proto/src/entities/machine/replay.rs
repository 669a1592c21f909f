//! The step for an entry that a recovered site gets again: see [`crate::site::replay`].

use jid::Jid;

use super::{Effect, Env, Machine, Step};
use crate::model::accounts::references::is_local;
use crate::stanza::{Kind, Stanza};

impl Env<'_> {
    /// Whether the input of this step is a replay.
    #[inline]
    pub fn is_replay(&self) -> bool {
        self.arrival.is_some_and(|arrival| arrival.is_replay)
    }
}

impl<M: Machine> Step<'_, M> {
    /// Removes the stanzas that a replayed entry must not send again, from the effects that begin
    /// at the index `first`. These are all answers, and messages for addresses outside this site.
    pub(crate) fn discard_repeated(&mut self, first: usize) {
        let options = self.env.options;
        self.retain_receivers(first, |stanza, to| match stanza.kind {
            _ if stanza.is_answer() => false,
            Kind::Message(_) => is_local(&to.to_bare(), options) && options.is_here(to),
            Kind::Presence(_) | Kind::Iq(_) => true,
        });
    }

    /// Keeps only these receivers in the effects that begin at the index `first`.
    pub(crate) fn retain_receivers(
        &mut self,
        first: usize,
        is_kept: impl Fn(&Stanza, &Jid) -> bool,
    ) {
        let mut effects = self.out.effects.split_off(first);
        effects.retain_mut(|effect| match effect {
            Effect::Route(stanza) => stanza.to.iter().all(|to| is_kept(stanza, to)),
            Effect::Fanout { stanza, to } => {
                to.retain(|to| is_kept(stanza, to));
                !to.is_empty()
            }
            _ => true,
        });
        self.out.effects.extend(effects);
    }
}
