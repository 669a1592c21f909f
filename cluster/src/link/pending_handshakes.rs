//! Limits the connections to the link listener whose peers have not authenticated yet.
//!
//! At the limit, a new connection displaces one that has sent nothing or makes no progress. So
//! attackers cannot lock a member out. An address that belongs to no member has a lower limit.
//!
//! `accept::listen` acquires a permit for each accepted connection, and refuses the connection if
//! it gets none. A displaced connection is closed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

// queue: Handshakes of other nodes | {NON_MEMBER_HANDSHAKES_MAX} for each address without a member | no queue | – | The connection is refused.

/// The limit for each address that belongs to no member.
const NON_MEMBER_HANDSHAKES_MAX: usize = 4;
/// A handshake can be displaced after this time. Between members a handshake takes
/// some milliseconds.
const PROGRESS_TIME: Duration = Duration::from_secs(1);

/// All handshakes in progress.
#[derive(Debug)]
pub(super) struct PendingHandshakes {
    pending: Mutex<Vec<PendingHandshake>>,
    pending_max: usize,
}

#[derive(Debug)]
struct PendingHandshake {
    source: IpAddr,
    since: Duration,
    has_sent_data: bool,
    /// Closes the connection. The pointer identifies the handshake.
    displaced: Arc<Notify>,
}

/// The permit for one handshake. Dropping it releases it.
pub(super) struct Permit {
    handshakes: Arc<PendingHandshakes>,
    displaced: Arc<Notify>,
    /// Whether it comes from an address of a member.
    pub(super) is_member: bool,
}

impl PendingHandshakes {
    pub(super) fn new(pending_max: usize) -> Arc<PendingHandshakes> {
        Arc::new(PendingHandshakes {
            pending: Mutex::default(),
            pending_max,
        })
    }

    /// A permit for a connection from that address. At the limit another connection is
    /// displaced, if possible.
    pub(super) fn acquire(
        self: &Arc<Self>,
        source: IpAddr,
        is_member: bool,
        now: Duration,
    ) -> Option<Permit> {
        let mut pending = self.lock();
        let of_source = pending
            .iter()
            .filter(|handshake| handshake.source == source)
            .count();
        if !is_member && of_source >= NON_MEMBER_HANDSHAKES_MAX {
            displace_one(&mut pending, now, |handshake| handshake.source == source)?;
        } else if pending.len() >= self.pending_max {
            displace_one(&mut pending, now, |_| true)?;
        }

        let displaced = Arc::<Notify>::default();
        pending.push(PendingHandshake {
            source,
            since: now,
            has_sent_data: false,
            displaced: displaced.clone(),
        });
        Some(Permit {
            handshakes: self.clone(),
            displaced,
            is_member,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<PendingHandshake>> {
        self.pending.lock()
    }
}

/// Displaces the oldest connection that has sent nothing, or else the oldest one that
/// makes no progress.
fn displace_one(
    pending: &mut Vec<PendingHandshake>,
    now: Duration,
    may: impl Fn(&PendingHandshake) -> bool,
) -> Option<()> {
    // In the order in which the connections came.
    let silent = pending
        .iter()
        .position(|handshake| may(handshake) && !handshake.has_sent_data);
    let is_late =
        |handshake: &PendingHandshake| now.saturating_sub(handshake.since) >= PROGRESS_TIME;
    let index = silent.or_else(|| {
        pending
            .iter()
            .position(|handshake| may(handshake) && is_late(handshake))
    })?;

    pending.remove(index).displaced.notify_one();
    Some(())
}

impl Permit {
    /// Records that the peer has sent data.
    pub(super) fn has_sent_data(&self) {
        let mut pending = self.handshakes.lock();
        if let Some(handshake) = pending
            .iter_mut()
            .find(|handshake| Arc::ptr_eq(&handshake.displaced, &self.displaced))
        {
            handshake.has_sent_data = true;
        }
    }

    /// Waits until the connection is displaced.
    pub(super) async fn displaced(&self) {
        self.displaced.notified().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.handshakes
            .lock()
            .retain(|handshake| !Arc::ptr_eq(&handshake.displaced, &self.displaced));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const NOW: Duration = Duration::from_secs(100);

    fn stranger(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    #[test]
    fn silent_strangers_keep_no_member_out() {
        let handshakes = PendingHandshakes::new(8);
        let silent: Vec<_> = (0..8)
            .map(|host| handshakes.acquire(stranger(host), false, NOW).unwrap())
            .collect();
        let members: Vec<_> = (0..8)
            .map(|_| handshakes.acquire(MEMBER, true, NOW).unwrap())
            .collect();
        members.iter().for_each(Permit::has_sent_data);
        assert_eq!(handshakes.lock().len(), 8);
        assert!(
            handshakes.acquire(stranger(9), false, NOW).is_none(),
            "those who greet are not disturbed"
        );
        assert!(
            handshakes
                .acquire(stranger(9), false, NOW + PROGRESS_TIME)
                .is_some(),
            "unless they take long"
        );
        drop((silent, members));
        assert!(handshakes.lock().is_empty());
    }

    #[test]
    fn an_address_of_no_member_has_few_places() {
        let handshakes = PendingHandshakes::new(64);
        let all: Vec<_> = (0..9)
            .filter_map(|_| handshakes.acquire(stranger(1), false, NOW))
            .collect();
        assert_eq!(
            (all.len(), handshakes.lock().len()),
            (9, NON_MEMBER_HANDSHAKES_MAX)
        );
        all.iter().for_each(Permit::has_sent_data);
        assert!(handshakes.acquire(stranger(1), false, NOW).is_none());
        assert!(handshakes.acquire(stranger(2), false, NOW).is_some());
    }
}
