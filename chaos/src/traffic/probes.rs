//! Accounts that cause stanzas of all kinds, and look for duplicates. Each has a client with stream
//! management and one without.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use muster_kit::duplicates::DuplicateProbe;
use muster_testbed::client::{BlockingClient, ClientId};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::Violation;
use crate::invariants::NOTHING_TWICE;

const ACCOUNTS: usize = 3;
/// The interval between the stanzas of a client.
const INTERVAL: Duration = Duration::from_millis(300);
/// The pause after the end of a connection without stream management.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);
/// A managed client pauses with this number of unacknowledged stanzas.
const IN_FLIGHT_MAX: usize = 20;

#[derive(Default)]
struct Account {
    managed: Option<DuplicateProbe>,
    /// Runs one connection without stream management.
    unmanaged: Option<JoinHandle<()>>,
}

struct Probes {
    first: ClientId,
    room: String,
    accounts: Vec<Account>,
    next: Duration,
    /// The threads end when this is false.
    is_composing: Arc<AtomicBool>,
}

/// A run with sites has no probes, because it kills whole clusters.
pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = if size.sites > 1 { 0 } else { ACCOUNTS };
    Box::new(Probes {
        first,
        room: format!("probes@{}", size.conference),
        accounts: (0..count).map(|_| Account::default()).collect(),
        next: Duration::ZERO,
        is_composing: Arc::default(),
    })
}

impl Probes {
    fn peer(&self, id: ClientId, context: &TrafficContext<'_>) -> String {
        context.bare(self.first + (id - self.first + 1) % ACCOUNTS)
    }

    /// Connects a client without stream management to the node of the managed one.
    fn spawn_unmanaged(&self, id: ClientId, context: &TrafficContext<'_>) -> JoinHandle<()> {
        let node = context.clients.addresses()[context.node(id)];
        let account = context.bare(id);
        let password = context.clients.settings().accounts.password.clone();
        let name = format!("u{id}-{}", context.now.as_millis());
        let peer = self.peer(id, context);
        let room = self.room.clone();
        let history = context.shared_history.clone();
        let is_composing = self.is_composing.clone();
        let connect = move || -> anyhow::Result<()> {
            let mut client = BlockingClient::log_in(node, &account, &password)?;
            let mut probe = DuplicateProbe::new(name, client.address.clone(), peer, room);
            while is_composing.load(Ordering::Relaxed) {
                client.send(&probe.compose())?;
                let next = Instant::now() + INTERVAL;
                while let Some(stanza) = client.next(next)? {
                    match probe.receive(&stanza) {
                        Ok(answer) => answer.iter().try_for_each(|answer| client.send(answer))?,
                        Err(what) => {
                            let violation = Violation {
                                at: history.now(),
                                invariant: NOTHING_TWICE,
                                what,
                            };
                            history.write().violations.push(violation);
                        }
                    }
                }
            }
            Ok(())
        };
        std::thread::spawn(move || {
            if connect().is_err() {
                std::thread::sleep(RECONNECT_DELAY);
            }
        })
    }
}

impl Traffic for Probes {
    fn clients(&self) -> usize {
        self.accounts.len()
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        let name = format!("m{id}-{}", context.now.as_millis());
        let probe = DuplicateProbe::new(
            name,
            context.full(id),
            self.peer(id, context),
            self.room.clone(),
        );
        self.accounts[id - self.first].managed = Some(probe);
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let Some(probe) = &mut self.accounts[id - self.first].managed else {
            return;
        };
        match probe.receive(&String::from_utf8_lossy(stanza)) {
            Ok(answer) => answer
                .into_iter()
                .for_each(|answer| context.send(id, answer)),
            Err(what) => context.record_violation(NOTHING_TWICE, what),
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        self.is_composing
            .store(context.composing, Ordering::Relaxed);
        if context.now < self.next {
            return;
        }
        self.next = context.now + INTERVAL;
        for index in 0..self.accounts.len() {
            let id = self.first + index;
            context.open(id);
            if !context.composing
                || !context.is_online(id)
                || context.in_flight(id) >= IN_FLIGHT_MAX
            {
                continue;
            }
            if let Some(probe) = &mut self.accounts[index].managed {
                context.send(id, probe.compose());
            }
            if self.accounts[index]
                .unmanaged
                .as_ref()
                .is_none_or(JoinHandle::is_finished)
            {
                self.accounts[index].unmanaged = Some(self.spawn_unmanaged(id, context));
            }
        }
    }
}
