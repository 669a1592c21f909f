//! Contacts at all sites, which change their presence during faults and do nothing afterwards
//! (RFC 6121 §3, §4).

use std::time::Duration;

use muster_testbed::client::{ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::Placement;
use crate::invariants::STATE_KEPT;

/// The interval between changes of presence during a fault.
const EVERY: Duration = Duration::from_secs(3);
const ROSTER_QUERY: &str = "<iq type='get' id='roster'><query xmlns='jabber:iq:roster'/></iq>";

/// One client and its knowledge of the others.
#[derive(Clone)]
struct Contact {
    /// The number in its status. `None`: the client is unavailable.
    status: Option<usize>,
    /// The status that it has last received from each client.
    seen: Vec<Option<usize>>,
    /// Whether its roster has shown a mutual subscription with each client.
    is_mutual: Vec<bool>,
    awaits_roster: bool,
}

/// One client for each site, and one whose account may move. Each is subscribed to all others.
struct Contacts {
    first: ClientId,
    all: Vec<Contact>,
    changes: usize,
    next: Duration,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size.sites + 1;
    let seen = vec![None; count];
    let is_mutual = vec![false; count];
    let contact = Contact {
        status: Some(0),
        seen,
        is_mutual,
        awaits_roster: false,
    };
    Box::new(Contacts {
        first,
        all: vec![contact; count],
        changes: 0,
        next: Duration::ZERO,
    })
}

impl Contacts {
    fn broadcast(&mut self, index: usize, context: &mut TrafficContext<'_>) {
        let presence = match self.all[index].status {
            Some(status) => format!("<presence><status>{status}</status></presence>"),
            None => "<presence type='unavailable'/>".to_owned(),
        };
        context.send(self.first + index, presence);
    }

    fn presence(&mut self, index: usize, stanza: &str, context: &mut TrafficContext<'_>) {
        let from = attribute(stanza.as_bytes(), "from").unwrap_or_default();
        let is_sender = |other: &usize| from.starts_with(&context.bare(self.first + other));
        let Some(other) = (0..self.all.len()).find(is_sender) else {
            return;
        };
        let status = stanza
            .split_once("<status>")
            .and_then(|(_, rest)| rest.split('<').next()?.parse().ok());
        match attribute(stanza.as_bytes(), "type").as_deref() {
            Some("subscribe") => context.send(
                self.first + index,
                format!("<presence to='{from}' type='subscribed'/>"),
            ),
            Some("unavailable") => self.all[index].seen[other] = None,
            None => self.all[index].seen[other] = status,
            Some(_) => {}
        }
    }

    /// Handles a whole roster or a push. It requests the missing subscriptions, and reports
    /// those that have ended.
    fn roster(&mut self, index: usize, stanza: &str, context: &mut TrafficContext<'_>) {
        let is_whole = attribute(stanza.as_bytes(), "id").as_deref() == Some("roster");
        if is_whole && !stanza.contains("type='result'") {
            return context.send(self.first + index, ROSTER_QUERY);
        }
        self.all[index].awaits_roster &= !is_whole;
        for other in (0..self.all.len()).filter(|other| *other != index) {
            let address = context.bare(self.first + other);
            let item = stanza
                .split("<item")
                .skip(1)
                .find(|item| item.contains(&address));
            if item.is_none() && !is_whole {
                continue;
            }
            if item.is_some_and(|item| item.contains("subscription='both'")) {
                self.all[index].is_mutual[other] = true;
            } else if self.all[index].is_mutual[other] {
                let what = format!(
                    "client {} has lost its subscription with {address}",
                    self.first + index
                );
                context.record_violation(STATE_KEPT, what);
            } else if is_whole {
                context.send(
                    self.first + index,
                    format!("<presence to='{address}' type='subscribe'/>"),
                );
            }
        }
    }

    /// A difference between the presence of a client and the knowledge of another one.
    fn discrepancy(&self, context: &TrafficContext<'_>) -> Option<String> {
        self.all.iter().enumerate().find_map(|(index, contact)| {
            let id = self.first + index;
            if !context.is_online(id) {
                return Some(format!("client {id} is not connected"));
            }
            // An unavailable client receives no presence.
            contact.status?;
            let is_wrong = |other: &usize| {
                !contact.is_mutual[*other] || contact.seen[*other] != self.all[*other].status
            };
            let other = (0..self.all.len())
                .filter(|other| *other != index)
                .find(is_wrong)?;
            let seen = contact.seen[other];
            let status = self.all[other].status;
            Some(format!(
                "client {id} sees the status {seen:?} of client {}, which has {status:?}",
                self.first + other
            ))
        })
    }
}

impl Traffic for Contacts {
    fn clients(&self) -> usize {
        self.all.len()
    }

    fn placement(&self, index: usize, sites: usize) -> Placement {
        if index < sites {
            Placement::at(index)
        } else {
            Placement::at(0).movable()
        }
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        self.all[id - self.first].seen.fill(None);
        context.send(id, ROSTER_QUERY);
        self.broadcast(id - self.first, context);
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let index = id - self.first;
        let stanza = String::from_utf8_lossy(stanza);
        if stanza.starts_with("<presence") {
            self.presence(index, &stanza, context);
        } else if stanza.starts_with("<iq") {
            self.roster(index, &stanza, context);
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        for index in 0..self.all.len() {
            context.open(self.first + index);
        }
        if context.now >= self.next && context.is_fault_active() {
            (self.next, self.changes) = (context.now + EVERY, self.changes + 1);
            for index in 0..self.all.len() {
                let contact = &mut self.all[index];
                if contact.status.is_none() {
                    // A client that becomes available learns the presence of its contacts again.
                    contact.seen.fill(None);
                }
                contact.status = Some(self.changes).filter(|changes| (changes + index) % 5 != 0);
                self.broadcast(index, context);
            }
        }
        context.report_discrepancy("contacts", self.discrepancy(context));
    }

    fn query_final_state(&mut self, context: &mut TrafficContext<'_>) {
        for (index, contact) in self.all.iter_mut().enumerate() {
            contact.awaits_roster = true;
            context.send(self.first + index, ROSTER_QUERY);
        }
    }

    fn is_answered(&self) -> bool {
        self.all.iter().all(|contact| !contact.awaits_roster)
    }
}
