//! Handles stanzas for offline accounts with [excerpts](Excerpt) of their records, and without
//! entities.
//!
//! The work runs on the thread that the entity would have. So no effect of a later entity can
//! overtake the answers. The accounts of one thread share their requests to the store.

use std::sync::Arc;

use muster_cluster::Slot;
use muster_proto::machine::Effect;
use muster_proto::session::{Excerpt, Session, Unloaded};
use muster_proto::stanza::Stanza;
use muster_proto::store::Reply;

use super::bundles::Bundler;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::delivery::exactly_once::EffectNumbering;
use crate::delivery::tracker::Item;
use crate::kinds::{EntityKind, name_hash};
use crate::message::call::Call;
use crate::poison::Fingerprint;
use crate::state::registry::ExcerptRead;

/// The accounts in one request. Their answers are one piece of work for the thread.
const ACCOUNTS_MAX: usize = 128;

/// The effects of each stanza of a read.
type Answers = Vec<Vec<Effect<Session>>>;

impl NodeContext {
    /// Reads the excerpts for all stanzas that wait in the shard of this slot.
    pub(super) fn read_excerpts(self: &Arc<Self>, slot: Slot) {
        let context = self.clone();
        let executor = self.kinds.of::<Session>().executor(slot);
        executor.run(move || context.begin_reads(slot));
    }

    fn begin_reads(self: &Arc<Self>, slot: Slot) {
        let mut reads = self.kinds.of::<Session>().begin_reads(slot).into_iter();
        while !reads.as_slice().is_empty() {
            let some = reads.by_ref().take(ACCOUNTS_MAX).collect();
            actix_rt::spawn(self.clone().read_together(some, slot));
        }
    }

    async fn read_together(self: Arc<Self>, reads: Vec<ExcerptRead>, slot: Slot) {
        let mut queries = Vec::new();
        let mut counts = Vec::with_capacity(reads.len());
        for read in &reads {
            let own = Excerpt::queries(&read.address, &read.stanzas, &self.options.load());
            counts.push(own.len());
            queries.extend(own);
        }

        // After a failure no account has replies. Their entities know which inputs must wait.
        let replies = self.storage.query_all(queries).await;
        let mut replies = replies.unwrap_or_default().into_iter();
        for (read, count) in reads.iter().zip(counts) {
            self.end_read(read, replies.by_ref().take(count).collect());
        }

        // Further stanzas can have arrived for these accounts.
        self.begin_reads(slot);
    }

    fn end_read(self: &Arc<Self>, read: &ExcerptRead, replies: Vec<Reply>) {
        let address = &read.address;
        let options = self.options.load();

        // The settings can have changed during the read.
        let mut has_push = false;
        let is_suitable = read.stanzas.iter().all(|stanza| {
            let decision = Unloaded::decide(stanza, &options);
            has_push |= decision == Unloaded::Push;
            decision != Unloaded::Load && !self.diagnostics.tracer.follows(stanza)
        });
        // The effects of an entity would wait for the lease.
        let may_answer = is_suitable
            && !self.is_fenced()
            && !self.handovers.awaits(Session::ROLE, read.slot)
            && self
                .providers
                .provider_of(address.domain().as_str())
                .is_stored();

        let answer = || self.answers(read, replies);
        let answers = may_answer.then(|| self.panic_guard.guard(address.as_str(), answer).ok());
        let answers = answers.flatten().flatten();

        let is_answered = || answers.is_some() && self.membership.owns(Session::ROLE, read.slot);
        let unregistered = has_push.then_some(&**options);
        let calls = self
            .kinds
            .of::<Session>()
            .end_read(read, unregistered, is_answered);

        let name = name_hash::<Session>(address);
        for (call, effects) in calls
            .into_iter()
            .flatten()
            .zip(answers.into_iter().flatten())
        {
            if let Call::Input(_, delivery) = call {
                self.route_answers(name, effects, delivery);
            }
        }
    }

    /// `None`: the stanzas need the entity.
    fn answers(&self, read: &ExcerptRead, replies: Vec<Reply>) -> Option<Answers> {
        let options = self.options.load();
        let mut excerpt = Excerpt::new(&read.address, replies)?;

        let answer = |stanza: &Stanza| {
            let quarantine = &self.quarantine;
            let fingerprint =
                quarantine.fingerprint(|| Fingerprint::of_stanza(&read.address, stanza));
            if quarantine.contains(fingerprint) {
                return None;
            }
            let _in_progress = quarantine.record(fingerprint);
            excerpt.answer(stanza, self.env(&options))
        };
        read.stanzas.iter().map(answer).collect()
    }

    /// Routes the answers with the keys and in the bundles that the entity would give them. So a
    /// repetition has equal keys, whether it finds an entity or not.
    fn route_answers(
        self: &Arc<Self>,
        name_hash: u64,
        effects: Vec<Effect<Session>>,
        delivery: DeliveryContext,
    ) {
        let mut names = EffectNumbering::default();
        let mut bundler = Bundler::default();
        for effect in effects {
            let source = names.next(name_hash, &delivery, Item::receiver_of(&effect));
            if let Effect::Route(stanza) = effect {
                bundler.route(self, stanza, delivery.for_effect(source));
            }
        }

        bundler.flush(self);
        delivery.completion.settle();
    }
}
