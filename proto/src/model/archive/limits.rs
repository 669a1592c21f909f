//! The limits of an archive: the age, the number and the bytes of its entries.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::DAY;
use crate::model::options::Options;

/// The limits of each archive. `u64::MAX` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    days_max: u64,
    pub(crate) entries_max: u64,
    pub(crate) bytes_max: u64,
}

impl Limits {
    /// The limits of one archive. An archive under a legal hold has none.
    pub(crate) fn of(options: &Options, owner: &BareJid) -> Self {
        if options.is_held(owner) {
            Self {
                days_max: u64::MAX,
                entries_max: u64::MAX,
                bytes_max: u64::MAX,
            }
        } else {
            Self::of_host(options, owner.domain().as_str())
        }
    }

    /// The configured limits of a domain or its conference service.
    pub(crate) fn of_host(options: &Options, host: &str) -> Self {
        let own_days = options
            .domains
            .find(host)
            .and_then(|(domain, _)| domain.archive_days_max);
        let limit = |max: u64| if max == 0 { u64::MAX } else { max };
        Self {
            days_max: limit(own_days.unwrap_or(options.archive_days_max)),
            entries_max: limit(options.archive_messages_max),
            bytes_max: limit(options.archive_bytes_max),
        }
    }

    /// Whether any limit is set.
    pub(crate) fn is_any(self) -> bool {
        self.days_max < u64::MAX || self.has_size()
    }

    /// Whether the number or the bytes of the entries have a limit.
    pub(crate) fn has_size(self) -> bool {
        self.entries_max.min(self.bytes_max) < u64::MAX
    }

    /// The lowest id that is not too old at the time of the id `now`.
    pub(crate) fn oldest(self, now: u64) -> u64 {
        now.saturating_sub(self.days_max.saturating_mul(DAY))
    }
}
