//! The connections of an external component (XEP-0114): which of them gets a stanza, and what happens to stanzas when a
//! connection is lost.

use std::hash::{DefaultHasher, Hash, Hasher};

use jid::{BareJid, Jid};

use super::component_requests::{Request, RequestChange, Requests};
use super::managed::Queued;
use super::remote::{is_attached, refuse_remote};
use super::{Change, Resource, Session};
use crate::hooks::FeatureChange;
use crate::machine::{Env, Machine, Out, SocketId, ToSocket};
use crate::options::Unconfirmed;
use crate::stanza::{Condition, Stanza};

/// The character between the name of a connection and the id of its request. The answer brings both back, whichever node owns
/// the session by then.
const ASKED_BY: char = '~';
/// After a new connection has come, the stanzas of some addresses would go there. For this time they stay with another
/// connection while it has unconfirmed stanzas of the same addresses, so that their order holds.
const SETTLING_MILLIS: u64 = 60_000;

impl Session {
    /// A connection has proved that it serves the domain.
    pub(super) fn serve_component(&mut self, socket: SocketId, env: &Env<'_>, out: &mut Out<Self>) {
        // The connection asked before, and the answer was lost with a node.
        let known = self.resources.iter().find(|resource| resource.socket == socket);
        let waiting = known.or_else(|| self.resources.iter().find(|resource| !is_attached(resource)));
        let sid = match waiting.map(|resource| resource.sid) {
            Some(sid) => sid,
            None if self.resources.len() >= env.options.limits.resources_max => {
                let text = "Too many connections serve this domain already.";
                return out.socket(socket, ToSocket::Refused(Condition::ResourceConstraint.text(text)));
            }
            None => match self.new_connection(socket, &format!("{:016x}", env.random), env, out) {
                Some(sid) => sid,
                None => return,
            },
        };
        let Some(sid) = self.go_on_with(sid, socket, env, out) else { return };
        for message in env.features.component_greetings(env, self.address.as_str()) {
            self.write(sid, message, env, out);
        }
    }

    /// Sends a stanza to one of the component's connections.
    pub(super) fn send_to_component(&mut self, mut stanza: Stanza, env: &Env<'_>, out: &mut Out<Self>) {
        let asked_by = stanza.is_answer().then(|| self.asked_by(&mut stanza)).flatten();
        let Some(sid) = asked_by.or_else(|| self.connection_for(&stanza, env)) else {
            return refuse_remote(&stanza, self.away(env), out);
        };
        if let Some(request) = Request::of(&stanza) {
            self.note_request(sid, &RequestChange::Came(request), out);
        }
        self.write(sid, stanza, env, out);
    }

    /// The connection that waits for this answer. The answer gets the original id of the request.
    fn asked_by(&self, answer: &mut Stanza) -> Option<u64> {
        let id = answer.id.take()?;
        let found = id.split_once(ASKED_BY).and_then(|(name, own)| Some((self.resource_named(name)?, own)));
        let sid =
            found.filter(|(connection, _)| is_attached(connection)).map(|(connection, _)| connection.sid);
        answer.id = Some(found.map_or(id.clone(), |(_, own)| own.into()));
        sid
    }

    /// The connection for a stanza: always the same one for two addresses. A lost connection gets stanzas only if there is no
    /// other.
    fn connection_for(&self, stanza: &Stanza, env: &Env<'_>) -> Option<u64> {
        if let [only] = self.resources.as_slice() {
            return Some(only.sid);
        }
        let pair = pair(stanza);
        let weight = |resource: &&Resource| {
            let mut hasher = DefaultHasher::new();
            (&pair, resource.jid.resource().as_str()).hash(&mut hasher);
            (is_attached(resource), hasher.finish())
        };
        let chosen = self.resources.iter().max_by_key(weight)?;
        // The number of a connection is the time at which it came.
        if env.now.0 > chosen.sid / 1_000 + SETTLING_MILLIS {
            return Some(chosen.sid);
        }
        let has_some = |resource: &&Resource| {
            let mut queue = resource.managed.iter().flat_map(|managed| &managed.queue);
            is_attached(resource) && queue.any(|queued| self::pair(&queued.stanza) == pair)
        };
        Some(self.resources.iter().find(has_some).unwrap_or(chosen).sid)
    }

    /// The component sends a stanza. If it has several connections, the answer to a request must find the right one.
    pub(super) fn take_in_of_component(&mut self, sid: u64, stanza: &mut Stanza, out: &mut Out<Self>) {
        if stanza.is_answer() {
            self.note_request(sid, &RequestChange::answered(stanza), out);
        } else if self.resources.len() > 1
            && stanza.is_request()
            && let (Some(id), Some(connection)) = (&stanza.id, self.resource(sid))
        {
            stanza.id = Some(format!("{}{ASKED_BY}{id}", connection.jid.resource()).into());
        }
    }

    fn note_request(&mut self, sid: u64, change: &RequestChange, out: &mut Out<Self>) {
        self.commit(Change::ClientFeature(sid, FeatureChange::new::<Requests>(change)), out);
    }

    /// A connection is lost. Its unconfirmed stanzas go to another connection, wait for one, or are refused. A request that
    /// the component has read and not answered is always refused: the component may have done what was requested.
    pub(super) fn component_lost(&mut self, sid: u64, env: &Env<'_>, out: &mut Out<Self>) {
        let component = env.options.component(self.address.as_str());
        let refuses = component.is_some_and(|component| component.unconfirmed == Unconfirmed::Refuse);
        self.refuse_unanswered(sid, out);
        let is_covered = self.resources.iter().any(|other| other.sid != sid && is_attached(other));
        let unconfirmed: Vec<Queued> = match (is_covered, refuses) {
            (true, _) => self.free(sid, out),
            (false, false) => return self.let_wait(sid, env, out),
            (false, true) => {
                let Some(managed) = self.managed_of(sid) else { return };
                let (queue, sent) = (managed.queue.iter().cloned().collect(), managed.sent);
                self.commit(Change::Acked(sid, sent), out);
                self.let_wait(sid, env, out);
                queue
            }
        };
        for queued in unconfirmed {
            match refuses {
                true => refuse_remote(&queued.stanza, self.away(env), out),
                false => self.send_out(queued.stanza, env, out),
            }
        }
    }

    fn refuse_unanswered(&mut self, sid: u64, out: &mut Out<Self>) {
        let Some(resource) = self.resource(sid) else { return };
        let requests = resource.features.get::<Requests>().map(Requests::all).unwrap_or_default();
        let queue = resource.managed.iter().flat_map(|managed| &managed.queue);
        let unconfirmed: Vec<_> = queue.filter_map(|queued| Request::of(&queued.stanza)).collect();
        for request in requests.into_iter().filter(|request| !unconfirmed.contains(request)) {
            self.note_request(sid, &RequestChange::Answered(request.clone()), out);
            let text = format!("{} was interrupted. It may have done what you requested.", self.address);
            if let Some(stanza) = request.to_stanza() {
                out.refuse(&stanza, Condition::RemoteServerTimeout.text(text));
            }
        }
    }
}

/// The sender and the receiver of a stanza.
fn pair(stanza: &Stanza) -> (Option<BareJid>, Option<BareJid>) {
    let bare = |jid: &Option<Jid>| jid.as_ref().map(Jid::to_bare);
    (bare(&stanza.from), bare(&stanza.to))
}
