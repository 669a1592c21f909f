//! Shares the connections of an HTTP listener between addresses. A request of BOSH may wait for a minute, so one address could take
//! all places.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

use muster_actors::network;

/// The connections of a listener.
#[derive(Clone)]
pub(crate) struct Places {
    max: usize,
    taken: Rc<RefCell<Taken>>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    by: HashMap<IpAddr, usize>,
}

/// A connection that counts. It is subtracted when dropped.
pub(crate) struct Place {
    taken: Rc<RefCell<Taken>>,
    address: IpAddr,
}

impl Places {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, taken: Rc::default() }
    }

    /// A place for one more connection. An address can have as many as are still free, so there is always a place for others.
    pub(crate) fn take(&self, address: IpAddr) -> Option<Place> {
        let address = network(address);
        let mut taken = self.taken.borrow_mut();
        let free = self.max.saturating_sub(taken.all);
        if taken.by.get(&address).copied().unwrap_or_default() >= free {
            return None;
        }
        taken.all += 1;
        *taken.by.entry(address).or_default() += 1;
        Some(Place { taken: self.taken.clone(), address })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.taken.borrow_mut();
        taken.all -= 1;
        if let Some(count) = taken.by.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                taken.by.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_takes_all_places() {
        let places = Places::new(100);
        let take =
            |last: u8| std::iter::from_fn(|| places.take([192, 0, 2, last].into())).collect::<Vec<_>>();
        let (first, second, third) = (take(1), take(2), take(3));
        assert_eq!([first.len(), second.len(), third.len()], [50, 25, 13]);
        drop((first, second, third));
        assert_eq!(take(4).len(), 50);
    }
}
