//! Scripts that log in, send one message and close their stream. Each writes to a managed client
//! of its own account.

use std::collections::BTreeSet;
use std::thread::JoinHandle;
use std::time::Duration;

use muster_testbed::client::{BlockingClient, ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::History;

const ACCOUNTS: usize = 3;
/// The time between the login of a script and its message, so that faults begin between them.
const PAUSE: Duration = Duration::from_secs(1);
/// The beginning of the id of each message.
const ID_PREFIX: &str = "script-";

struct Scripts {
    first: ClientId,
    /// The script of each account. It returns the id of its message if the server has closed
    /// the stream cleanly.
    running: Vec<Option<JoinHandle<Option<String>>>>,
    started: usize,
    confirmed: BTreeSet<String>,
    arrived: BTreeSet<String>,
}

/// A run with sites has no scripts, because it kills whole clusters.
pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let running = (0..if size.sites > 1 { 0 } else { ACCOUNTS })
        .map(|_| None)
        .collect();
    Box::new(Scripts {
        first,
        running,
        started: 0,
        confirmed: BTreeSet::new(),
        arrived: BTreeSet::new(),
    })
}

fn spawn(id: ClientId, number: usize, context: &TrafficContext<'_>) -> JoinHandle<Option<String>> {
    let node = context.clients.addresses()[context.node(id)];
    let account = context.bare(id);
    let password = context.clients.settings().accounts.password.clone();
    std::thread::spawn(move || {
        let client = BlockingClient::log_in(node, &account, &password);
        let id = format!("{ID_PREFIX}{number}");
        std::thread::sleep(PAUSE);
        let message =
            format!("<message to='{account}' type='chat' id='{id}'><body>alarm</body></message>");
        client.ok()?.send_and_close(&message).then_some(id)
    })
}

impl Traffic for Scripts {
    fn clients(&self) -> usize {
        self.running.len()
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(id, "<presence/>");
    }

    fn on_stanza(&mut self, _: ClientId, stanza: &[u8], _: &mut TrafficContext<'_>) {
        self.arrived
            .extend(attribute(stanza, "id").filter(|id| id.starts_with(ID_PREFIX)));
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        for (id, script) in (self.first..).zip(&mut self.running) {
            context.open(id);
            if let Some(script) = script.take_if(|script| script.is_finished()) {
                self.confirmed
                    .extend(script.join().expect("a script does not panic"));
            }
            if script.is_none() && context.composing && context.is_online(id) {
                self.started += 1;
                *script = Some(spawn(id, self.started, context));
            }
        }
    }

    fn is_answered(&self) -> bool {
        self.confirmed.is_subset(&self.arrived)
    }

    fn conclude(&self, history: &mut History) {
        history.final_state.lost_by_scripts =
            self.confirmed.difference(&self.arrived).cloned().collect();
    }
}
