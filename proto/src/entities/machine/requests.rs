//! Open requests: each request gets one true response (RFC 6120 §8.2.3), although its continuations
//! die with the owner.
//!
//! A machine handles a request inside [`Step::serve`], and each continuation runs there too. The
//! replica gets the request with its first change or write, and loses it with the step that
//! responds. In between, the request is *open*.
//!
//! A new owner reverts the changes of all open requests, and runs these requests again. So each one
//! meets the same state, repeats its write, and has the same outcome. A request is *superseded* if
//! a later change has replaced its change. Such a request changes nothing again, and responds when
//! the new owner has replayed its write. If a repeated change is refused before it reaches that
//! write, its response is an [`unknown_outcome`].

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use jid::BareJid;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Effect, Machine, Step, Then, ToSocket, unknown_outcome};
use crate::entities::hooks::FeatureChange;
use crate::model::roster::Item;
use crate::ns;
use crate::stanza::{IqType, Kind, Stanza};

/// The record of an open request at the replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRequest {
    /// The request. A room also keeps a join or an invitation that waits for the store.
    pub stanza: Stanza,
    /// The random bits of the step that began its first write. A repetition chooses the
    /// same ids with them.
    pub first_write: Option<u64>,
    /// The changes that the machine has made ahead of the writes, oldest first.
    pub undo: Vec<Undo>,
}

/// Reverts a change of an open request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Undo {
    /// The inverse of a change of a publish-subscribe node. It applies only while the changed
    /// entries have the digest in it.
    Nodes(FeatureChange),
    /// The former state of a feature. It applies only while the state has this digest.
    State(FeatureChange, Vec<u8>),
    /// The former and the new roster item and subscription request of a contact.
    Contact(BareJid, Box<[(Option<Item>, Option<Stanza>); 2]>),
}

/// A request that a machine works on. Its continuations share this handle.
#[derive(Clone)]
pub struct RunningRequest(Arc<Mutex<Progress>>);

struct Progress {
    record: OpenRequest,
    run: Run,
    /// The number of continuations that have not run.
    waits: usize,
    is_answered: bool,
    /// The number of changes at the start of `record.undo` that a later change has superseded.
    superseded: usize,
    /// The replica needs the present record, even if the machine has no changes.
    is_due: bool,
    entry: Option<ReplicaEntry>,
}

/// How a run of a request relates to the work of former owners.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Run {
    /// No former owner has kept the request.
    First,
    /// A former owner has accepted the request, and has begun no write.
    Again,
    /// This run repeats the steps of a former owner, up to its first write.
    Repeating,
    /// This run has repeated that write.
    Repeated,
}

/// The place of an open request at the replica.
pub struct ReplicaEntry {
    /// Its number among the pending effects.
    pub number: u32,
    /// Removes the entry if the request loses its continuations, for example in a panic.
    pub on_loss: Box<dyn FnOnce() + Send>,
}

/// The change of a replica that a step of a request needs.
#[derive(Debug, PartialEq, Eq)]
pub struct ReplicaUpdate {
    /// The number of the entry that ends.
    pub removed: Option<u32>,
    /// The record for a new entry: see [`RunningRequest::set_entry`].
    pub added: Option<OpenRequest>,
}

/// The request of a continuation, from [`Step::suspend`].
#[derive(Clone, Debug)]
pub(crate) struct Suspension(Option<RunningRequest>);

/// The request that a step works on.
pub struct CurrentRequest {
    request: RunningRequest,
    /// Whether new continuations belong to the request. Nothing shows the end of a join or an
    /// invitation, so the background work of their later steps must not keep them open.
    owns_continuations: bool,
}

impl RunningRequest {
    /// A handle for a run of a request. The `undo` of the record must contain only superseded
    /// changes, which a new owner could not revert.
    fn new(record: OpenRequest, run: Run) -> Self {
        let superseded = record.undo.len();
        let progress = Progress {
            record,
            run,
            waits: 0,
            is_answered: false,
            superseded,
            is_due: false,
            entry: None,
        };
        Self(Arc::new(Mutex::new(progress)))
    }

    /// Decides how the replica's record of this request must change after a step. `None`: it stays.
    ///
    /// `is_changed` says that the step is replicated in any case. The sender then no longer repeats
    /// the request, so an open request needs a record.
    pub fn update(&self, is_changed: bool) -> Option<ReplicaUpdate> {
        let mut progress = self.0.lock();
        let is_open = progress.is_open();
        let is_due = match (is_open, progress.entry.is_some()) {
            (true, has_entry) => progress.is_due || is_changed && !has_entry,
            (false, has_entry) => progress.is_due || has_entry,
        };

        progress.is_due = false;
        is_due.then(|| ReplicaUpdate {
            removed: progress.entry.take().map(|entry| entry.number),
            added: is_open.then(|| progress.record.clone()),
        })
    }

    /// Whether both handles belong to one request.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Notes where the replica has the request.
    pub fn set_entry(&self, entry: ReplicaEntry) {
        self.0.lock().entry = Some(entry);
    }
}

impl Debug for RunningRequest {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str("a request")
    }
}

impl Progress {
    fn is_open(&self) -> bool {
        self.waits > 0 && !self.is_answered
    }

    /// Whether the effect sends the result or the error for this request.
    fn is_response<M: Machine>(&self, effect: &Effect<M>) -> bool {
        let request = &self.record.stanza;
        let response = match effect {
            Effect::Route(stanza) if stanza.to == request.from => stanza,
            Effect::Socket(_, ToSocket::Stanza(stanza) | ToSocket::SmStanza(_, stanza)) => stanza,
            _ => return false,
        };

        response.is_answer() && response.id == request.id
    }

    /// Replaces an error response to a repeated change with an [`unknown_outcome`]. A former owner
    /// has accepted the change and begun its write, so the store may have it despite the refusal.
    fn replace_refusal<M: Machine>(&self, effect: &mut Effect<M>) {
        if self.record.stanza.kind == Kind::Iq(IqType::Set)
            && self.is_response(effect)
            && let Effect::Route(response) = effect
            && response.kind == Kind::Iq(IqType::Error)
        {
            // The request can contain a password.
            let mut request = self.record.stanza.clone();
            request.set_children([]);

            let error = response.child("error", ns::CLIENT);
            let cause = error
                .as_ref()
                .and_then(|it| it.children().next())
                .map_or("", |it| it.name());
            let text =
                format!("This change may be saved. After a failover, its repetition got {cause}.");

            if let Some(error) = request.error(unknown_outcome().text(text)) {
                *response = error;
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            (entry.on_loss)();
        }
    }
}

impl<M: Machine> Step<'_, M> {
    /// The handle of a stanza for [`Step::serve`]. It is new, unless this step works on
    /// that stanza already.
    pub(crate) fn running(&self, stanza: &Stanza) -> RunningRequest {
        let is_same = |request: &&RunningRequest| {
            let progress = request.0.lock();
            let known = &progress.record.stanza;
            (known.kind, &known.id, &known.from) == (stanza.kind, &stanza.id, &stanza.from)
        };
        let record = || OpenRequest {
            stanza: stanza.clone(),
            first_write: None,
            undo: Vec::new(),
        };

        self.request()
            .filter(is_same)
            .cloned()
            .unwrap_or_else(|| RunningRequest::new(record(), Run::First))
    }

    fn request(&self) -> Option<&RunningRequest> {
        self.out
            .current_request
            .as_ref()
            .map(|current| &current.request)
    }

    /// Runs `work` with `request` as the current request. Continuations that `work` creates keep
    /// the request open.
    pub(crate) fn serve(&mut self, request: RunningRequest, work: impl FnOnce(&mut Self)) {
        let outer = self.enter(request, true);
        work(self);
        self.exit(outer);
    }

    /// Keeps the current request open until [`Step::resume`] gets the result.
    pub(crate) fn suspend(&self) -> Suspension {
        let current = self
            .out
            .current_request
            .as_ref()
            .filter(|current| current.owns_continuations);
        let request = current.map(|current| current.request.clone());

        if let Some(request) = &request {
            request.0.lock().waits += 1;
        }
        Suspension(request)
    }

    /// Continues the work on a request.
    pub(crate) fn resume(&mut self, Suspension(request): Suspension, work: impl FnOnce(&mut Self)) {
        let outer = request.map(|request| {
            let mut progress = request.0.lock();
            progress.waits = progress.waits.saturating_sub(1);
            let is_iq = progress.record.stanza.is_request();
            drop(progress);
            self.enter(request, is_iq)
        });

        work(self);
        if let Some(outer) = outer {
            self.exit(outer);
        }
    }

    /// A continuation that belongs to the current request.
    pub(super) fn continuation<A: 'static>(
        &self,
        then: impl FnOnce(&mut M, A, &mut Step<'_, M>) + Send + 'static,
    ) -> Then<M, A> {
        let suspension = self.suspend();
        Box::new(move |machine, answer, step| {
            step.resume(suspension, |step| then(machine, answer, step))
        })
    }

    /// Makes `request` the current request, and returns what [`Step::exit`] must restore. A
    /// repeated request gets the random bits of its first run, so it chooses the same ids.
    fn enter(&mut self, request: RunningRequest, owns_continuations: bool) -> OuterWork {
        let first_effect = self.out.effects.len();
        let random = self.env.random;

        let progress = request.0.lock();
        let was_repeating = progress.run == Run::Repeating;
        self.env.random = progress
            .record
            .first_write
            .filter(|_| was_repeating)
            .unwrap_or(random);
        drop(progress);

        let request = self.out.current_request.replace(CurrentRequest {
            request,
            owns_continuations,
        });
        OuterWork {
            request,
            first_effect,
            random,
            was_repeating,
        }
    }

    /// Ends the work on the current request, and restores the outer one. It corrects the effects of
    /// a repeated request, and notes whether the request was answered. If the replica may need an
    /// update, it adds the request to the result of the step.
    fn exit(&mut self, outer: OuterWork) {
        self.env.random = outer.random;
        let inner = std::mem::replace(&mut self.out.current_request, outer.request);
        let Some(CurrentRequest { request, .. }) = inner else {
            return;
        };

        let mut progress = request.0.lock();

        // This step has repeated the write of a former owner. That owner has already sent the
        // stanzas and orders of the step, so they are dropped.
        if outer.was_repeating && progress.run == Run::Repeated {
            let is_sent = |effect: &mut Effect<M>| {
                matches!(
                    effect,
                    Effect::Route(_) | Effect::Fanout { .. } | Effect::Order(..)
                )
            };
            self.out
                .effects
                .extract_if(outer.first_effect.., is_sent)
                .for_each(drop);
        }

        if progress.run == Run::Repeating {
            for it in self.out.effects.iter_mut().skip(outer.first_effect) {
                progress.replace_refusal(it);
            }
        }

        let mut effects = self.out.effects.iter().skip(outer.first_effect);
        progress.is_answered =
            progress.is_answered || effects.any(|effect| progress.is_response(effect));

        // A change without a response and without continuations was passed to another entity, which
        // will answer it. The step must be replicated, because a repetition could choose a
        // different entity, for example for an instant node.
        let is_passed_on =
            progress.waits == 0 && progress.record.stanza.kind == Kind::Iq(IqType::Set);
        progress.is_due = !progress.is_answered && (progress.is_due || is_passed_on);

        if progress.is_open() || progress.is_due || progress.entry.is_some() {
            drop(progress);
            self.out.requests.push(request);
        }
    }

    /// Replicates the current request, because it waits for something that its sender
    /// does not wait for.
    pub(crate) fn keep_request(&self) {
        if let Some(mut progress) = self.request().map(|request| request.0.lock()) {
            progress.is_due |= progress.entry.is_none();
        }
    }

    /// The current request begins a write. Returns whether a former owner may have
    /// completed that write.
    pub(super) fn begin_write(&self) -> bool {
        let Some(mut progress) = self.request().map(|request| request.0.lock()) else {
            return false;
        };

        progress.is_due |= progress.record.first_write.is_none();
        progress.record.first_write.get_or_insert(self.random);
        if progress.run == Run::Repeating {
            progress.run = Run::Repeated;
        }
        progress.run == Run::Repeated
    }

    /// Notes how a new owner reverts a change that the current request has made ahead of its write.
    pub(crate) fn on_repetition(&self, undo: impl FnOnce() -> Undo) {
        if let Some(request) = self.request().filter(|_| !self.out.is_unrecorded) {
            let mut progress = request.0.lock();
            progress.record.undo.push(undo());
            progress.is_due = true;
        }
    }

    /// Whether a former owner has accepted the current request, and has not answered it.
    pub fn is_taken_over(&self) -> bool {
        self.request()
            .is_some_and(|request| request.0.lock().run != Run::First)
    }

    /// Whether a former owner has run this step of the current request, and has begun the
    /// write that follows.
    pub fn is_repeating(&self) -> bool {
        self.request()
            .is_some_and(|request| request.0.lock().run == Run::Repeating)
    }

    /// Whether a later change has replaced the change that a former owner has made for
    /// the current request.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_repeating()
            && self
                .request()
                .is_some_and(|request| request.0.lock().superseded > 0)
    }

    /// The superseded changes of the current request. A request can change several nodes, and
    /// repeats the other changes.
    pub(crate) fn superseded(&self) -> Vec<Undo> {
        let progress = self
            .request()
            .map(|request| request.0.lock())
            .filter(|it| !it.is_answered);
        progress
            .map(|it| it.record.undo[..it.superseded].to_vec())
            .unwrap_or_default()
    }

    /// Runs the open requests of a former owner again, in their order. The result of `guard` lives
    /// while its request runs.
    pub fn repeat_requests<G>(
        &mut self,
        machine: &mut M,
        mut requests: Vec<(OpenRequest, ReplicaEntry)>,
        guard: impl Fn(&Stanza) -> G,
    ) {
        // Revert the changes, newest first, so that each request meets the state of its first run.
        for (record, _) in requests.iter_mut().rev() {
            let undo = std::mem::take(&mut record.undo);
            if machine.prepare_repetition(&record.stanza) {
                // A superseded change stays in the record, because this owner can die too.
                record.undo.extend(
                    undo.into_iter()
                        .rev()
                        .filter(|undo| !machine.undo(undo.clone(), self)),
                );
                record.undo.reverse();
            }
        }

        for (record, entry) in requests {
            let stanza = record.stanza.clone();
            let _guard = guard(&record.stanza);
            let run = if record.first_write.is_some() {
                Run::Repeating
            } else {
                Run::Again
            };

            let request = RunningRequest::new(record, run);
            request.set_entry(entry);
            request.0.lock().is_due = true;
            machine.repeat_request(request, stanza, self);
        }
    }
}

/// The work that a step continues after a request.
struct OuterWork {
    request: Option<CurrentRequest>,
    first_effect: usize,
    random: u64,
    was_repeating: bool,
}
