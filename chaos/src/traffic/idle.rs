//! The many idle clients of a run with overload. They only hold their connections.

use muster_testbed::client::ClientId;

use super::{Size, Traffic, pairs};
use crate::driver::TrafficContext;
use crate::history::ClientCommand;

/// The number of first logins in progress. The preparation of a run must not overload the cluster.
const FIRST_LOGINS_MAX: usize = 64;
/// The requests of a client after a fresh login, as type and payload.
const FIRST_REQUESTS: [(&str, &str); 5] = [
    ("get", "<query xmlns='jabber:iq:roster'/>"),
    (
        "get",
        "<query xmlns='http://jabber.org/protocol/disco#info'/>",
    ),
    ("get", "<blocklist xmlns='urn:xmpp:blocking'/>"),
    ("set", "<enable xmlns='urn:xmpp:carbons:2'/>"),
    (
        "set",
        "<query xmlns='urn:xmpp:mam:2'><set xmlns='http://jabber.org/protocol/rsm'><max>20</max><before/></set></query>",
    ),
];

struct IdleClients {
    first: ClientId,
    count: usize,
    /// The number of clients that have begun their first login.
    opened: usize,
    /// The number of new sessions so far.
    bound: usize,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size
        .connections
        .saturating_sub(2 * pairs::talking_pairs(size));
    Box::new(IdleClients {
        first,
        count,
        opened: 0,
        bound: 0,
    })
}

impl Traffic for IdleClients {
    fn clients(&self) -> usize {
        self.count
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        self.bound += 1;
        // The first logins only prepare the run, so they are cheap.
        if self.bound > self.count {
            context.send(id, "<presence/>");
            for (number, (kind, payload)) in FIRST_REQUESTS.iter().enumerate() {
                context.send(
                    id,
                    format!("<iq type='{kind}' id='first-{number}'>{payload}</iq>"),
                );
            }
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        while self.opened < self.count.min(self.bound + FIRST_LOGINS_MAX) {
            context.open(self.first + self.opened);
            self.opened += 1;
        }
        let quarter = self.first..self.first + self.count / 4;
        if context.take_command(ClientCommand::LogOut) {
            for id in quarter {
                context.close(id);
            }
        } else if context.take_command(ClientCommand::LogIn) {
            for id in quarter {
                context.open(id);
            }
        }
    }
}
