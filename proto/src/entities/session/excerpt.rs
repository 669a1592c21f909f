//! The few stored records with which an offline account handles a stanza without an entity.
//!
//! The stanza runs on an ordinary [`Session`] that lacks all other records, so no rule is written
//! twice. The result counts only if the step has done nothing but answer. Otherwise the caller
//! loads the account, which gets the stanza again.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};

use super::Session;
use super::roster::ROSTER;
use super::unloaded::share_large_group;
use crate::entities::hooks::FEATURES;
use crate::entities::machine::{Effect, Env, Input, Machine, Step};
use crate::entities::pubsub::{Access, Nodes};
use crate::model::accounts::stored;
use crate::model::maintenance;
use crate::model::options::Options;
use crate::model::push::REGISTRATIONS;
use crate::ns;
use crate::stanza::{IqType, Kind, PresenceType, Stanza};
use crate::store::{Query, Reply};

/// The part of an account that suffices for some stanzas. Each of them is an
/// [`Unloaded::Probe`](super::Unloaded::Probe) or an [`Unloaded::Push`](super::Unloaded::Push).
pub struct Excerpt {
    session: Session,
    has_registrations: bool,
    /// Whether the session has the roster items of the senders.
    has_roster: bool,
}

/// The child of a node's request for the details of an account, if the node uses only the presence.
/// An excerpt then answers.
pub const PRESENCE_ONLY: &str = "presence-only";

/// Whether the stanza is a request with [`PRESENCE_ONLY`].
pub(super) fn is_presence_query(stanza: &Stanza) -> bool {
    let payload = stanza.payload.as_ref();
    stanza.kind == Kind::Iq(IqType::Get)
        && payload.is_some_and(|it| *it.ns == *ns::INSPECTION && *it.name == *"account")
        && stanza.tags(PRESENCE_ONLY).next().is_some()
}

/// Whether a contact or a node asks for the presence.
fn is_probe(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Presence(PresenceType::Probe) || is_presence_query(stanza)
}

impl Excerpt {
    /// The queries for these stanzas to an account: one, or three if a probe needs the roster. No
    /// reply grows with the roster.
    pub fn queries(address: &BareJid, stanzas: &[Stanza], options: &Options) -> Vec<Query> {
        let states = FEATURES.key(address);
        let probes = stanzas.iter().filter(|it| is_probe(it));
        let senders: Vec<&Jid> = probes.filter_map(|it| it.from.as_ref()).collect();
        if senders.is_empty() {
            let names = [REGISTRATIONS, maintenance::FIELD].map(String::from);
            return vec![Query::Fields(states, names.into())];
        }

        // The group shows that the account exists, and that the senders are its contacts.
        let is_member = |from: &&Jid| share_large_group(from, address, options);
        if senders.iter().all(is_member) {
            return vec![Query::Map(states)];
        }

        let contacts: BTreeSet<_> = senders.iter().map(|it| it.as_bare_str().into()).collect();
        vec![
            Query::Map(states),
            stored::look_up(address),
            Query::Fields(ROSTER.key(address), contacts),
        ]
    }

    /// Reads the replies to [`Excerpt::queries`]. `None`: the account must be loaded, for example
    /// because it is in maintenance or has a damaged value.
    pub fn new(address: &BareJid, replies: impl IntoIterator<Item = Reply>) -> Option<Self> {
        let mut replies = replies.into_iter();
        let states = replies.next()?.into_map().ok()?;
        let has = |field: &str| states.iter().any(|(name, _)| name == field);
        if maintenance::OWN_FIELDS.into_iter().any(has) {
            return None;
        }
        let has_registrations = has(REGISTRATIONS);

        let owner = address.as_str();
        let mut session = Session::new(address.clone());
        session.features.restore(owner, states).ok()?;

        let personal = replies.next().zip(replies.next());
        let has_roster = personal.is_some();
        if let Some((account, roster)) = personal {
            session.restore_credentials(&account);
            session.roster = ROSTER.decode(owner, roster).ok()?.into_iter().collect();
        } else {
            session.exists = true;
        }

        let is_sufficient = has_roster || !has_node_for_roster_groups(&session);
        is_sufficient.then_some(Self {
            session,
            has_registrations,
            has_roster,
        })
    }

    /// Handles one of the stanzas, and returns its effects. Each is an [`Effect::Route`].
    ///
    /// `None`: the account must be loaded, and the excerpt must not be used any more.
    pub fn answer(&mut self, stanza: &Stanza, env: Env<'_>) -> Option<Vec<Effect<Session>>> {
        if !is_probe(stanza) {
            return (!self.has_registrations).then(Vec::new);
        }

        let mut step = Step::new(env);
        step.out.is_unrecorded = true;
        self.session
            .handle(Input::Stanza(stanza.clone()), &mut step);

        // The sender can have left the group during the read.
        if !self.has_roster
            && !self
                .session
                .roster
                .is_shared(&stanza.from.as_ref()?.to_bare())
        {
            return None;
        }

        // Large last items count for a rate limit, which only an entity remembers.
        let out = step.out;
        let only_answers = !out.changed
            && out.when_safe.is_none()
            && self.session.is_idle()
            && !self.session.transient.budget.limits_others()
            && out.effects.iter().all(|it| matches!(it, Effect::Route(_)));
        only_answers.then_some(out.effects)
    }
}

/// Whether the access to a node depends on the groups that the user has given to a contact.
fn has_node_for_roster_groups(session: &Session) -> bool {
    let mut nodes = session
        .features
        .get::<Nodes>()
        .into_iter()
        .flat_map(Nodes::iter);
    nodes.any(|(_, node)| node.config.access == Access::Roster && !node.config.groups.is_empty())
}
