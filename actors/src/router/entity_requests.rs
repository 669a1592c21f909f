//! Stanzas that this node sends to an account or a room, and whose responses it awaits.
//!
//! Such a stanza comes from an address of the server itself, so it is routed like any other. The
//! resource of that address contains the node and the id of the request. A message shows its sender
//! to users, so it carries the id in its trace, and its refusal is reported to all nodes.
//!
//! The *trace* is a number that accompanies a stanza inside the cluster, and that its error
//! inherits. An *answer* is an error or the result of an IQ.

use std::sync::Arc;
use std::time::Duration;

use jid::Jid;
use muster_cluster::Incarnation;
use muster_proto::stanza::Stanza;
use tokio::sync::oneshot;

use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext};
use crate::requests::{NodeLinks, RequestError, RequestMessage};

/// The time limit for an answer.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);
/// The prefix of the JID resources that receive responses.
const RESOURCE_PREFIX: &str = "muster-";

fn response(id: u64, stanza: &Stanza) -> RequestMessage {
    RequestMessage::Response(id, Ok(String::from_utf8_lossy(&stanza.to_xml()).into()))
}

/// Parses the response that another node has sent as XML.
pub(crate) fn parse_response(xml: &str) -> Result<Stanza, RequestError> {
    Stanza::parse(xml.as_bytes())
        .map_err(|_| RequestError::Failed("the response is no stanza".into()))
}

/// The node and the id of the request in this address.
fn parse_request_address(jid: &Jid) -> Option<(Incarnation, u64)> {
    let (node, number) = jid
        .resource()?
        .as_str()
        .strip_prefix(RESOURCE_PREFIX)?
        .split_once('-')?;
    Some((Incarnation(node.parse().ok()?), number.parse().ok()?))
}

impl NodeContext {
    /// Passes a stanza to the node whose request it answers.
    ///
    /// # Errors
    /// Returns the stanza if it has another receiver.
    pub fn take_response(self: &Arc<Self>, stanza: Stanza) -> Result<(), Stanza> {
        let ours = stanza
            .to
            .as_ref()
            .filter(|to| self.options.host(to.domain().as_str()).is_some());
        let Some((node, id)) = ours.and_then(parse_request_address) else {
            return Err(stanza);
        };

        // Any other stanza for such an address is dropped.
        if stanza.is_answer() {
            self.respond(node, response(id, &stanza));
        }
        Ok(())
    }

    /// Whether the stanza refuses a message of [`crate::System::send`]. An occupant's error goes to
    /// its room and does not count.
    pub(crate) fn is_awaited_refusal(&self, stanza: &Stanza) -> bool {
        stanza.trace.is_awaited()
            && stanza.is_answer()
            && stanza
                .to
                .as_ref()
                .is_some_and(|to| self.options.domain(to.domain().as_str()).is_some())
    }

    /// Reports a refusal to the node that waits for it. The trace has only the id of the request
    /// and not the node, so all nodes get the report. Those that do not know the id ignore it.
    pub(crate) fn report_awaited_refusal(&self, error: &Stanza) {
        for node in self
            .membership
            .others()
            .into_iter()
            .chain([self.membership.me()])
        {
            self.respond(node, response(error.trace.0, error));
        }
    }

    /// Sends a request to an account or a room in the name of the server. The
    /// request leaves at once.
    ///
    /// # Errors
    /// Fails if no response arrives in time, if the response is no stanza, or if the node has no
    /// domain from which it can send.
    pub fn request_entity(
        self: &Arc<Self>,
        request: Stanza,
    ) -> impl Future<Output = Result<Stanza, RequestError>> + use<> {
        self.request_entity_within(request, RESPONSE_TIME_MAX)
    }

    /// As [`Self::request_entity`], with another time limit.
    pub(crate) fn request_entity_within(
        self: &Arc<Self>,
        request: Stanza,
        time_max: Duration,
    ) -> impl Future<Output = Result<Stanza, RequestError>> + use<> {
        // `None`: the response can come from any node, so the death of one does not end the wait.
        let pending = self.requests.expect_response(None);
        let from = self.options.domains.first().and_then(|domain| {
            Jid::new(&format!(
                "{}/{RESOURCE_PREFIX}{}-{}",
                domain.name,
                self.membership.me(),
                pending.id
            ))
            .ok()
        });

        let sent = from.map(|from| {
            // With several sites, the id lets the response find the site that has asked.
            let id = self.options.host_request_id(pending.id.to_string());
            self.route(
                request.with_from(from).with_id(&id),
                DeliveryContext::default(),
            );
        });

        async move {
            sent.ok_or(RequestError::Unreachable)?;
            parse_response(&pending.wait(time_max).await?)
        }
    }
}

/// Starts a delivery and waits for its completion.
///
/// # Errors
/// [`RequestError::Timeout`] if the delivery is not safe in time, or if its completion is lost.
pub async fn until_safe(deliver: impl FnOnce(Completion)) -> Result<(), RequestError> {
    let (done, safe) = oneshot::channel();
    deliver(Completion::new(move || {
        // The sending task may have ended.
        let _ = done.send(());
    }));

    match tokio::time::timeout(RESPONSE_TIME_MAX, safe).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(RequestError::Timeout),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_request_names_its_node_and_id() {
        let asked = |jid: &str| parse_request_address(&Jid::new(jid).unwrap());
        assert_eq!(
            asked("capulet.lit/muster-1700000000000001-7"),
            Some((Incarnation(1_700_000_000_000_001), 7))
        );
        assert_eq!(asked("capulet.lit/muster-x-7"), None);
        assert_eq!(asked("capulet.lit/orchard"), None);
        assert_eq!(asked("capulet.lit"), None);
    }
}
