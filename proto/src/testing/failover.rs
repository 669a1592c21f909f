//! The open requests of sessions in a [`World`], and their repetition by a new owner.

use jid::BareJid;

use super::{Event, World};
use crate::machine::{OpenRequest, ReplicaEntry, RunningRequest};

impl World {
    /// The owner of an account dies after [`World::store_is_full`]. The waiting writes lose their
    /// continuations, and the open requests run again.
    pub fn fail_over(&mut self, account: &str) {
        let account = BareJid::new(account).expect("the test's JID is valid");
        for event in self.unwritten.iter_mut().flatten() {
            if let Event::SessionWrite(address, writes, _)
            | Event::SessionPersist(address, writes, _) = event
                && *address == account
            {
                *event = Event::SessionPersist(account.clone(), std::mem::take(writes), None);
            }
        }
        let open = self
            .open_requests
            .extract_if(.., |(address, ..)| *address == account);
        let records = open.map(|(.., record)| record).collect();
        self.repeat_requests(account.as_str(), records);
    }

    /// The session of an account runs these requests of a former owner again.
    pub fn repeat_requests(&mut self, account: &str, records: Vec<OpenRequest>) {
        let account = BareJid::new(account).expect("the test's JID is valid");
        let requests = records
            .into_iter()
            .map(|record| (record, entry()))
            .collect();
        self.session_step(account, |session, step| {
            step.repeat_requests(session, requests, |_| ())
        });
        self.run();
    }

    /// Keeps the records that a replica would have after a step.
    pub(super) fn record_requests(&mut self, account: &BareJid, requests: Vec<RunningRequest>) {
        for request in requests {
            let Some(update) = request.update(true) else {
                continue;
            };
            self.open_requests
                .retain(|(_, known, _)| !known.is(&request));
            if let Some(record) = update.added {
                request.set_entry(entry());
                self.open_requests.push((account.clone(), request, record));
            }
        }
    }
}

fn entry() -> ReplicaEntry {
    ReplicaEntry {
        number: 0,
        on_loss: Box::new(|| {}),
    }
}
