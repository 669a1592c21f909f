//! The behaviour of clients while the cluster has faults, one kind in each file.

mod abuse;
pub(crate) mod changes;
mod churn;
mod contacts;
mod idle;
mod offline;
mod pairs;
mod phones;
mod platform;
mod poison;
mod probes;
mod rooms;
mod scripts;
mod sleepers;
mod subscribers;
mod tokens;
mod wrong_passwords;

use std::time::Duration;

use muster_testbed::client::ClientId;

use crate::driver::TrafficContext;
use crate::history::{History, Placement};
pub(crate) use tokens::TokenClient;

/// A kind of traffic: it owns some clients, and acts for them.
pub(crate) trait Traffic {
    /// How many clients it has.
    fn clients(&self) -> usize;

    /// Clients that have their accounts at the other cluster.
    fn remote_clients(&self) -> std::ops::Range<ClientId> {
        0..0
    }

    /// The sites of a client, by its position in this traffic.
    fn placement(&self, index: usize, sites: usize) -> Placement {
        Placement::at(index % sites)
    }

    /// A client has a new session.
    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>);

    /// Handles a received stanza.
    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        context.receive(id, stanza);
    }

    /// Called periodically.
    fn tick(&mut self, context: &mut TrafficContext<'_>);

    /// Called when all faults were removed and no new messages may be sent.
    fn drain(&mut self, _: &mut TrafficContext<'_>) {}

    /// Called when all messages have arrived. The traffic may now query the final state.
    fn query_final_state(&mut self, _: &mut TrafficContext<'_>) {}

    /// Whether all requests are answered.
    fn is_answered(&self) -> bool {
        true
    }

    /// Records the final state in the history.
    fn conclude(&self, _: &mut History) {}
}

/// A kind of traffic, by name.
pub struct Kind {
    /// Its name.
    pub name: &'static str,
    /// The traffic in one line.
    pub description: &'static str,
    /// Creates the traffic, with client ids from the given one on.
    pub(crate) make: fn(ClientId, &Size) -> Box<dyn Traffic>,
    /// Whether the traffic runs only if it is named. A run with sites names
    /// [`OF_SITES`] with `all`.
    pub(crate) by_name: bool,
}

/// The amount of traffic.
#[derive(Clone, Debug)]
pub struct Size {
    /// The service of rooms.
    pub conference: String,
    /// The domain.
    pub domain: String,
    /// 1.0 is for a machine of two cores; clients and rates follow it.
    pub factor: f64,
    /// The number of sites, or 1.
    pub sites: usize,
    /// The connections of a run with overload, or 0.
    pub connections: usize,
    /// Whether the load `platform` has its deliberate defects.
    pub has_defects: bool,
}

impl Size {
    /// Scales a number by the factor.
    fn scale(&self, number: usize) -> usize {
        ((number as f64 * self.factor).round() as usize).max(1)
    }

    /// Scales a number of senders with this interval. If each site needs more of them, their
    /// interval grows instead.
    fn scale_senders(&self, number: usize, per_site: usize, every: Duration) -> (usize, Duration) {
        let scaled = self.scale(number);
        let count = if self.sites > 1 {
            scaled.max(per_site * self.sites)
        } else {
            scaled
        };
        (count, every.mul_f64(count as f64 / scaled as f64))
    }
}

/// The kinds that `all` includes only in a run with sites.
pub const OF_SITES: [&str; 2] = ["travellers", "contacts"];

/// The kinds that `all` stands for in a run with overload.
pub const OF_OVERLOAD: [&str; 3] = ["talkers", "idle", "rooms"];

/// The kinds that send messages which the history lacks. A run that checks the
/// usage cannot have them.
pub const UNRECORDED: [&str; 6] = ["probes", "scripts", "sleepers", PLATFORM, "abuse", "poison"];

/// The kind that also changes the settings of the cluster.
pub const PLATFORM: &str = "platform";

/// The kind that uses up the limits for failed logins.
pub const WRONG_PASSWORDS: &str = "wrong-passwords";

/// All kinds.
pub const ALL: [Kind; 21] = [
    Kind {
        name: "pairs",
        description: "pairs who write to each other, both managed",
        make: pairs::make,
        by_name: false,
    },
    Kind {
        name: "domains",
        description: "pairs who write to each other from two clusters",
        make: pairs::make_far,
        by_name: true,
    },
    Kind {
        name: "rooms",
        description: "rooms of five who speak in turn",
        make: rooms::make,
        by_name: false,
    },
    Kind {
        name: "rosters",
        description: "clients that change their rosters",
        make: changes::rosters,
        by_name: false,
    },
    Kind {
        name: "items",
        description: "clients that publish items",
        make: changes::items,
        by_name: false,
    },
    Kind {
        name: "phones",
        description: "messages to phones that are away and get push notifications",
        make: phones::make,
        by_name: false,
    },
    Kind {
        name: "tokens",
        description: "log-ins with tokens, which are ended after a while",
        make: tokens::make,
        by_name: false,
    },
    Kind {
        name: "offline",
        description: "messages to those who are mostly away",
        make: offline::make,
        by_name: false,
    },
    Kind {
        name: "churn",
        description: "clients that log in and leave, over and over",
        make: churn::make,
        by_name: false,
    },
    Kind {
        name: "probes",
        description: "stanzas of all kinds, with and without stream management; not with sites",
        make: probes::make,
        by_name: false,
    },
    Kind {
        name: "scripts",
        description: "clients that send one message and close their stream; not with sites",
        make: scripts::make,
        by_name: false,
    },
    Kind {
        name: WRONG_PASSWORDS,
        description: "devices that repeat a wrong password, from the address of a third of the clients",
        make: wrong_passwords::make,
        by_name: false,
    },
    Kind {
        name: "travellers",
        description: "pairs of which one client connects to another site than its home, or has an account that moves",
        make: pairs::make_travellers,
        by_name: true,
    },
    Kind {
        name: "contacts",
        description: "contacts at all sites that change their presence during faults",
        make: contacts::make,
        by_name: true,
    },
    Kind {
        name: "sleepers",
        description: "phones that sleep in a room through all faults; not with sites",
        make: sleepers::make,
        by_name: true,
    },
    Kind {
        name: "subscribers",
        description: "subscribers of a room (MucSub), of whom most come and go; not with sites",
        make: subscribers::make,
        by_name: true,
    },
    Kind {
        name: PLATFORM,
        description: "users who try to cross a wall and ask for unread counts, and a journal of the other loads",
        make: platform::make,
        by_name: true,
    },
    Kind {
        name: "abuse",
        description: "hostile clients that ask as much of the server as they can",
        make: abuse::make,
        by_name: true,
    },
    Kind {
        name: "talkers",
        description: "with overload, the clients that write to a partner while both are online",
        make: pairs::make_talkers,
        by_name: true,
    },
    Kind {
        name: "idle",
        description: "with overload, the other clients, which only hold their connections",
        make: idle::make,
        by_name: true,
    },
    Kind {
        name: "poison",
        description: "the client of the fault `poison`, which adds this load",
        make: poison::make,
        by_name: true,
    },
];
