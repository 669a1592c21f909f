//! Names the party that causes work in a shared queue or pool.

use crate::model::federation::parent_domain;
use crate::model::options::Options;
use crate::model::sasl::is_guest;

/// The domain of the shares of guests.
pub const GUESTS: &str = "all guests";

/// The domain of the shares of other servers.
pub const OTHER_SERVERS: &str = "other servers";

/// The holder of a share. A pool is divided among domains first, and then among their accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share<'a> {
    /// A host, or the name of a class of senders.
    pub domain: &'a str,
    /// The sender within the domain.
    pub account: &'a str,
}

impl<'a> Share<'a> {
    /// The share of a bare address. Guests and other servers can invent addresses, so each of the
    /// two counts as one domain.
    pub fn of(address: &'a str, options: &Options) -> Self {
        let (name, host) = address.split_once('@').unwrap_or(("", address));
        if is_guest(name) && options.domain(host).is_some_and(|domain| domain.anonymous) {
            Self {
                domain: GUESTS,
                account: address,
            }
        } else if options.host(host).is_some() || options.component(host).is_some() {
            Self {
                domain: host,
                account: address,
            }
        } else {
            Self {
                domain: OTHER_SERVERS,
                account: parent_domain(host),
            }
        }
    }
}

/// Work that belongs to no known account of the domain.
impl<'a> From<&'a str> for Share<'a> {
    fn from(domain: &'a str) -> Self {
        Self {
            domain,
            account: "",
        }
    }
}
