//! After all faults were removed, a new client logs in at each node, sends itself a message, and
//! writes to an absent user.

use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, Load, Loss, attribute};

use crate::history::History;

const TICK: Duration = Duration::from_millis(20);
const TIME_MAX: Duration = Duration::from_secs(20);
/// The number of sent stanzas: a presence, a message to itself, and a message to
/// the offline account.
const STANZAS_SENT: u32 = 3;

#[derive(Clone, Debug, Default)]
struct ProbeClient {
    received: bool,
    acked: bool,
    why: Option<String>,
}

/// New clients, one for each node.
pub(super) struct ProbeClients {
    first: ClientId,
    absent: ClientId,
    /// The target of each client.
    nodes: Vec<usize>,
    all: Vec<ProbeClient>,
    until: Option<Duration>,
}

impl ProbeClients {
    /// Uses the accounts from `first` on, one for each node. Their messages go to `absent`.
    pub(super) fn new(first: ClientId, nodes: Vec<usize>, absent: ClientId) -> Self {
        Self {
            first,
            absent,
            all: vec![ProbeClient::default(); nodes.len()],
            nodes,
            until: None,
        }
    }

    /// Records the results in the history.
    pub(super) fn conclude(&self, history: &mut History) {
        for (node, newcomer) in self.nodes.iter().copied().zip(&self.all) {
            let done = match newcomer {
                ProbeClient { why: Some(why), .. } => Err(why.clone()),
                ProbeClient {
                    received: false, ..
                } => Err("it did not hear what it said to itself".to_owned()),
                ProbeClient { acked: false, .. } => {
                    Err("what it said was not acknowledged".to_owned())
                }
                ProbeClient {
                    received: true,
                    acked: true,
                    why: None,
                } => Ok(()),
            };
            history.final_state.left_for_absent += usize::from(newcomer.acked);
            history.final_state.probes.push((node, done));
        }
    }

    fn of(&mut self, id: ClientId) -> Option<&mut ProbeClient> {
        self.all.get_mut(id.checked_sub(self.first)?)
    }
}

impl Load for ProbeClients {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        let own = clients.settings().accounts.full(id);
        let absent = clients.settings().accounts.bare(self.absent);
        clients.send(id, b"<presence/>");
        clients.send(
            id,
            format!("<message to='{own}' type='chat'><body>myself</body></message>").as_bytes(),
        );
        let element =
            format!("<message to='{absent}' type='chat'><body>left by {id}</body></message>");
        clients.send(id, element.as_bytes());
        clients.send_raw(id, b"<r xmlns='urn:xmpp:sm:3'/>");
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], _: &mut Clients) {
        if let Some(newcomer) = self.of(id).filter(|_| stanza.starts_with(b"<message")) {
            newcomer.received |= attribute(stanza, "type").as_deref() != Some("error");
        }
    }

    fn handle_sm_element(&mut self, id: ClientId, element: &[u8], clients: &mut Clients) {
        let Some(newcomer) = self.of(id) else { return };
        let h = attribute(element, "h").and_then(|h| h.parse().ok());
        newcomer.acked |= element.starts_with(b"<a") && h == Some(STANZAS_SENT);
        if element.starts_with(b"<a") && !newcomer.acked {
            clients.send_raw(id, b"<r xmlns='urn:xmpp:sm:3'/>");
        }
    }

    fn lost(&mut self, id: ClientId, why: &Loss, _: &mut Clients) {
        if let Some(newcomer) = self.of(id) {
            newcomer.why = Some(why.text.clone());
        }
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        let until = *self.until.get_or_insert_with(|| {
            for (node, id) in self.nodes.iter().zip(self.first..) {
                clients.open_at(id, *node, None);
            }
            now + TIME_MAX
        });
        let over = self
            .all
            .iter()
            .all(|one| one.why.is_some() || (one.received && one.acked));
        if over || now > until {
            for node in 0..self.all.len() {
                clients.close(self.first + node);
            }
            return None;
        }
        Some(TICK)
    }
}
