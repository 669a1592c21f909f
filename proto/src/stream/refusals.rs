//! Checks received stanzas, and refuses a faulty stanza alone.
//!
//! Many users share the stream of a component or a server. RFC 6120 §8.1.1.2, §8.1.2.2 and §11.3
//! would end such a stream for a wrong address or malformed XML, and the stanzas of all other users
//! would be lost. Muster sends a stanza error.

use jid::{FullJid, Jid};

use super::framing::StreamStep;
use super::oversize::without_content;
use super::server::is_served;
use super::{Effect, Profile, State, Stream, StreamCondition, StreamError};
use crate::entities::machine::Env;
use crate::stanza::{Condition, Stanza, StanzaError};

impl Stream {
    /// Handles a well-formed stanza on an open stream.
    pub(super) fn handle_stanza(
        &mut self,
        jid: FullJid,
        stanza: Stanza,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        // Only the initiating server may send, unless the stream is bidirectional.
        if self.is_outgoing() && !self.is_bidirectional() {
            return Err(StreamCondition::NotAuthorized.into());
        }

        match self.check_addresses(&jid, &stanza, step) {
            Err(error) => self.log_and_refuse(jid, stanza, error, None, step),
            Ok(()) if self.is_client() => self.handle_client_stanza(jid, stanza, step),
            Ok(()) => self.remote_stanza(jid, stanza, step),
        }
    }

    /// A component or a server sends only for its own domain, and this server
    /// relays for no other one.
    fn check_addresses(
        &self,
        jid: &FullJid,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        if let Some(to) = &stanza.to
            && let Err(error) = to.check_strict()
            && env.options.host(to.domain().as_str()).is_some()
        {
            return Err(error.into());
        }

        match (self.profile, &stanza.from, &stanza.to) {
            (Profile::Client, ..) => Ok(()),
            (_, Some(from), _) if from.domain() != jid.domain() => {
                Err(Condition::Forbidden
                    .text(format!("The sender must belong to {}.", jid.domain())))
            }
            (Profile::Server, None, _) => {
                Err(Condition::BadRequest.text("This stanza has no `from`."))
            }
            (Profile::Server, _, Some(to)) if !is_served(env.options, to.domain().as_str()) => {
                Err(Condition::ItemNotFound
                    .text(format!("This server does not serve {}.", to.domain())))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a stanza whose `from` is not an address. The error goes to that text if possible,
    /// because the peer accepts it.
    pub(super) fn refuse_sender(
        &mut self,
        jid: FullJid,
        mut stanza: Stanza,
        sender: String,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let reason = Jid::new(&sender).err().unwrap_or(jid::Error::Unprepared);
        let error =
            Condition::JidMalformed.text(format!("The sender's address is not valid: {reason}."));
        stanza.from = Jid::stored(&sender).ok();
        self.log_and_refuse(jid, stanza, error, Some(sender), step)
    }

    /// Refuses a stanza, and reports it for the log. Of a client's stanzas, only those with an
    /// invalid address are reported.
    pub(super) fn log_and_refuse(
        &mut self,
        jid: FullJid,
        stanza: Stanza,
        error: StanzaError,
        invalid: Option<String>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        self.check_from(&jid, &stanza)?;

        if !self.is_client() || error.condition == Condition::JidMalformed {
            let reason = error
                .text
                .clone()
                .unwrap_or_else(|| error.condition.name().to_owned());
            step.push(Effect::Refused {
                stanza: stanza.clone(),
                invalid,
                reason,
            });
        }

        self.refuse_stanza(jid, stanza, error, step)
    }

    /// Answers a stanza of the other side with an error.
    pub(super) fn refuse_stanza(
        &mut self,
        jid: FullJid,
        mut stanza: Stanza,
        error: StanzaError,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        self.check_from(&jid, &stanza)?;

        // The other side could end its stream for an error between other domains
        // (RFC 6120 §4.9.3.6, §4.9.3.9).
        if !self.is_client()
            && stanza
                .from
                .as_ref()
                .is_none_or(|from| from.domain() != jid.domain())
        {
            stanza.from = Some(jid.to_domain().into());
        }

        let is_local = |to: &Jid| is_served(step.options, to.domain().as_str());
        if self.profile == Profile::Server && !stanza.to.as_ref().is_some_and(is_local) {
            stanza = without_content(&stanza);
            stanza.to = self
                .domain
                .as_deref()
                .and_then(|domain| Jid::stored(domain).ok());
        }

        self.answer(stanza.error(error), &jid, step);
        Ok(State::Open(jid))
    }
}
