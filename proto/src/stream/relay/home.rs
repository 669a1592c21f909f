//! The home's side of a relayed stream. After the login it is a stream like any other.

use super::{RelayEffect, RelayFrame, RelayedStream};
use crate::entities::machine::Env;
use crate::model::site::SiteId;
use crate::stream::framing::StreamStep;
use crate::stream::header::is_language;
use crate::stream::{Channel, Effect, Peer, State, Stream, StreamCondition, StreamError};
use crate::xml;
use crate::xml::reader::Event;

/// A login that another site relays.
#[derive(Clone, Debug)]
pub(in crate::stream) struct RelayedLogin {
    /// The names of the mechanisms that the visited site has offered.
    pub(in crate::stream) mechanisms: Vec<String>,
    /// The visited site is not the primary one.
    pub(in crate::stream) is_of_branch: bool,
    /// The visited site waits for the answer to an element.
    is_answer_due: bool,
}

impl Stream {
    /// Continues the stream of a client that is connected to another site. `seed` is as in
    /// [`Stream::new`]. `None`: the domain is unknown, or the start tag cannot be read.
    pub fn relayed(
        relayed: RelayedStream,
        visited: SiteId,
        seed: [u8; 16],
        env: &Env<'_>,
    ) -> Option<Self> {
        let RelayedStream {
            id,
            framing,
            mut tls,
            start_tag,
            domain,
            lang,
            mechanisms,
        } = relayed;
        env.options.domain(&domain)?;

        let is_of_branch = visited != SiteId::PRIMARY;
        // The home cannot verify that a branch has seen a client certificate.
        if is_of_branch && let Some(tls) = &mut tls {
            tls.client_identities.clear();
        }

        let mut stream = Self {
            id,
            state: State::Unauthenticated,
            is_header_sent: true,
            domain: Some(domain),
            peer: Peer::Relayed(Box::new(RelayedLogin {
                mechanisms,
                is_of_branch,
                is_answer_due: false,
            })),
            lang: lang.filter(|lang| is_language(lang)),
            ..Self::new(tls.map_or(Channel::Plain, Channel::tls), seed).framed(framing)
        };

        // The reader needs the client's start tag, because it declares the
        // namespaces of the stream.
        let mut reader = stream.new_reader(env);
        if start_tag.is_some_and(|tag| {
            !matches!(reader.read(&mut tag.as_bytes()), Ok(Some(Event::Header(_))))
        }) {
            return None;
        }
        stream.reader = Some(reader);
        Some(stream)
    }

    /// Handles [`RelayFrame::Login`].
    pub(in crate::stream) fn handle_relayed_element(
        &mut self,
        state: State,
        element: &str,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let (Peer::Relayed(login), Some(element)) =
            (&mut self.peer, xml::parse(element.as_bytes()))
        else {
            return Err(StreamCondition::BadFormat.into());
        };

        login.is_answer_due = true;
        self.nonza(state, &element, step)
    }

    /// Tells the visited site how a step of a relayed login has ended.
    pub(in crate::stream) fn answer_visited_site(&mut self, effects: &mut Vec<Effect>) {
        let is_waiting = self.is_waiting_for_server();
        let answer = match (&mut self.peer, &self.state) {
            (Peer::LoggedIn(_), _) | (_, State::Closed) => RelayFrame::TakenOver,
            (Peer::Relayed(login), state) if login.is_answer_due && !is_waiting => {
                login.is_answer_due = false;
                if matches!(state, State::Unauthenticated) {
                    RelayFrame::Failed
                } else {
                    RelayFrame::Continue
                }
            }
            _ => return,
        };

        effects.push(Effect::Relay(RelayEffect::Send(answer)));
    }
}
