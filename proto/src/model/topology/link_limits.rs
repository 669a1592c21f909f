//! The settings that limit the logs between sites.

use super::PARTITIONS;

crate::with_defaults! {
    /// The limits of the log from this site to each other site.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct LinkLimits {
        /// The bytes that may wait for one site. Each partition gets an equal part.
        pub link_bytes_max: u64 = 4 << 30,
        /// The bytes of one sender that may wait for one site.
        pub sender_bytes_max: u64 = 64 << 20,
        /// The seconds after which a waiting message returns as an error.
        pub backlog_seconds_max: u64 = 7 * 86_400,
        /// The seconds for which confirmed entries are kept, for a site that loses its newest data.
        /// A cut does not count.
        pub replay_seconds: u64 = 3_600,
    }
}

impl LinkLimits {
    /// The bytes that may wait in one outbox.
    pub fn partition_bytes_max(&self) -> u64 {
        self.link_bytes_max / u64::from(PARTITIONS)
    }
}
