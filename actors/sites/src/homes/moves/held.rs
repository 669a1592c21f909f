//! Holds the stanzas for a moving address, and delivers them after the move: once, and
//! before all newer ones.
//!
//! The site first delivers most of its log. Then every node *pauses*: it keeps new stanzas in
//! memory for a moment. The site delivers the rest and marks the record as active. Each node then
//! sends what it has kept, before it routes anything directly.
//!
//! A pause has a time limit, because the delivery of the log can wait for a paused stanza. So the
//! site stores a token before the pause, and the store accepts the active record only with that
//! token. A node removes the token before it writes to the log again. A node that has joined during
//! the move can have missed the pause, so it also removes the token before its first write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::{BareJid, Jid};
use muster_actors::extension::{
    Call, Completion, DeliveryContext, IdempotencyKey, KeySource, count_dropped, until_safe,
};
use muster_actors::storage::lock_in_slot;
use muster_actors::{EntityKind, now};
use muster_cluster::{Incarnation, Slot, hash64};
use muster_proto::accounts::LOCK;
use muster_proto::machine::{Arrival, Input, Timestamp};
use muster_proto::room::Room;
use muster_proto::site::entry::{BACKLOG_AGE_MIN, Content, REQUEST_AGE_MAX, Refusal};
use muster_proto::site::held::{self, HeldEntry, HeldStanzas, MOVE_HELD};
use muster_proto::site::homes::stored::index_of;
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};
use muster_proto::site::link::Cursor;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Location, PARTITIONS, Partition, SiteId, receipts};
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::store::{Page, StoreError, Write};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::HomeError;
use crate::fence::store_token;
use crate::homes::Homes;
use crate::homes::records::{NodeRequest, partition_of};
use crate::logs::SiteNotice;

// queue: Stanzas for an address at the end of its move | {PAUSED_MAX} | FIFO | – | The stanza is refused.

/// The entries that are delivered at once. The window of a delivery tracker has this size.
const ENTRIES_PER_PAGE: usize = 64;
/// The usual size of the entries of one notice, in bytes.
const PAGE_BYTES: usize = 1 << 20;
/// A node that has not heard of the end of a move for this time makes that attempt fail, and
/// writes to the log again.
const PAUSE_TIME_MAX: Duration = Duration::from_secs(10);
/// The interval at which a node tries to end a pause while the store fails.
const CANCEL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of stanzas for one address that a paused node keeps.
const PAUSED_MAX: usize = 16_384;
/// The interval at which a paused node checks whether its earlier stanzas are stored.
const WRITE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The state of one node for one moving address.
#[derive(Default)]
pub(in crate::homes) struct Gate {
    /// Each input on its way to the log has a clone.
    writing: Arc<()>,
    /// The end of the pause.
    paused_until: Option<Instant>,
    paused: Vec<(Content, DeliveryContext)>,
    /// A thread is sending the paused inputs.
    is_opening: bool,
    /// The incarnation of this node that has missed no pause, or has cancelled it.
    incarnation: Option<Incarnation>,
}

/// The owner of the token of a pause in [`LOCK`]. It has the slot of the record, because a batch is
/// atomic only within a slot.
fn token_name(address: &BareJid) -> String {
    lock_in_slot(
        Slot::of(index_of(address).as_bytes()),
        &format!("{address}/pause"),
    )
}

/// Held stanzas and orders for the home of their receiver. Their senders have one partition.
#[derive(Serialize, Deserialize)]
pub(crate) struct HeldEntries {
    address: BareJid,
    /// The record by which the holding site has chosen the home.
    entry: Option<HomeEntry>,
    /// The clock of the holding site.
    now: Timestamp,
    entries: Vec<HeldEntry>,
}

impl HeldEntries {
    /// If the content is such a notice, marks its entries as replays. The notice stays JSON,
    /// because decoding would drop the members that only another version knows.
    pub(crate) fn mark_replay(content: &mut Content) {
        if let Content::Notice { name, notice } = content
            && name.as_str() == Self::NAME
            && let Some(serde_json::Value::Array(entries)) = notice.get_mut("entries")
        {
            for entry in entries.iter_mut().filter(|entry| entry.is_object()) {
                entry["is_replay"] = true.into();
            }
        }
    }
}

impl SiteNotice for HeldEntries {
    const NAME: &'static str = "move-held";
    type State = Homes;

    fn senders(&self) -> Senders<'_> {
        Senders::Checked
    }

    async fn apply(
        mut self,
        homes: Arc<Homes>,
        from: SiteId,
        partition: Partition,
        fence: Write,
    ) -> Result<(), HomeError> {
        if let Some(entry) = self
            .entry
            .clone()
            .filter(|it| homes.record_in_use(&it.address) < Some(it.record))
        {
            homes.keep_records(from, vec![entry]).await?;
        }

        for mut held in std::mem::take(&mut self.entries) {
            if held.is_replay {
                held.content.restrict_to_replay(&homes.options.load());
            }
            let is_for_address = matches!(held.content.receivers(), [to] if to.as_bare_str() == self.address.as_str());
            if is_for_address
                && homes
                    .admit_content(from, &held.content, &DeliveryContext::default())
                    .await?
            {
                self.entries.push(held);
            }
        }

        homes.deliver_held(self, from, partition, Some(fence)).await
    }

    fn refuse(self, homes: &Homes, delivery: &DeliveryContext) {
        let options = &homes.options.load();
        let refusal = Refusal::Expired;
        for HeldEntry { id, content, .. } in self.entries.into_iter().filter(|held| !held.is_replay)
        {
            let error = content.error(
                content.class(options),
                refusal.error(options.sites.me(), options),
            );
            if let Some(error) = error {
                homes
                    .router
                    .route(error, delivery.for_effect(KeySource::Refusal(id)))
            }
        }
    }
}

impl Homes {
    /// Keeps a stanza or an order until its receiver has moved. The completion is settled when this
    /// site has stored it.
    pub(crate) fn hold_for_move(
        self: &Arc<Self>,
        address: &BareJid,
        content: Content,
        delivery: DeliveryContext,
    ) {
        let mut gates = self.gates.lock();
        // The record changes under this lock.
        let location = self.options.load().location(address);
        if location != Location::Moving {
            drop(gates);
            return self.pass_content(location, content, delivery);
        }

        let gate = gates.entry(address.clone()).or_default();
        self.cancel_missed_pause(address, gate);
        if gate.paused_until.is_none() {
            let writing = gate.writing.clone();
            drop(gates);
            return self.append_held(address, content, delivery, writing);
        }

        match content {
            Content::Stanza(stanza) if gate.paused.len() >= PAUSED_MAX => {
                drop(gates);
                self.router.route_error(&stanza, held::refusal(), &delivery);
                delivery.completion.settle();
            }
            content => gate.paused.push((content, delivery)),
        }
    }

    /// Notes that this node is a member at the start of a move. So the site will ask it to pause.
    pub(in crate::homes) fn expect_pause(&self, address: &BareJid) {
        let mut gates = self.gates.lock();
        if self.options.load().is_moving(address) {
            gates.entry(address.clone()).or_default().incarnation = Some(self.membership.me());
        }
    }

    /// If this node can have missed a pause, begins one that expires at once.
    fn cancel_missed_pause(self: &Arc<Self>, address: &BareJid, gate: &mut Gate) {
        let incarnation = Some(self.membership.me());
        if gate.paused_until.is_some() || gate.incarnation == incarnation {
            return;
        }

        let until = Instant::now();
        gate.incarnation = incarnation;
        gate.paused_until = Some(until);

        let homes = self.clone();
        let address = address.clone();
        self.spawn_home_task(move || homes.expire_pause(address, until));
    }

    /// Passes a stanza or an order to the entity that stores the held stanzas of the address.
    /// `writing` is dropped when the input is safe, which a pause waits for.
    fn append_held(
        self: &Arc<Self>,
        address: &BareJid,
        content: Content,
        mut delivery: DeliveryContext,
        writing: Arc<()>,
    ) {
        let input = match content {
            Content::Stanza(stanza) => Input::Stanza(stanza),
            Content::Order { order, .. } => Input::Order(order),
            _ => return delivery.completion.settle(),
        };

        let completion = std::mem::take(&mut delivery.completion);
        delivery.completion = Completion::new(move || {
            drop(writing);
            completion.settle();
        });

        self.router
            .call(HeldStanzas::ID, address, Call::Input(input, delivery));
    }

    /// Delivers a stanza or an order at this site, or routes it to its other location.
    fn pass_content(
        self: &Arc<Self>,
        location: Location,
        content: Content,
        delivery: DeliveryContext,
    ) {
        match (location, content) {
            (Location::Here, Content::Stanza(stanza)) => self.router.route_here(stanza, delivery),
            (Location::Here, Content::Order { to, order }) => {
                self.router.order_here(&to, order, delivery)
            }
            (Location::Here, _) => delivery.completion.settle(),
            (location, content) => self.route_elsewhere(location, content, delivery),
        }
    }

    fn location_at(&self, home: SiteId) -> Location {
        if home == self.options.sites.me() {
            Location::Here
        } else {
            Location::At(home)
        }
    }

    /// Merges a stored record into the memory of this node. At the end of a move, the
    /// paused stanzas go first.
    pub(in crate::homes) fn learn_record(self: &Arc<Self>, entry: &HomeEntry) {
        let registry = self.options.sites.homes();
        let HomeEntry {
            address, record, ..
        } = entry;
        if !matches!(record.state, HomeState::Active | HomeState::Removed) {
            let has_work =
                record.state == HomeState::Releasing || record.home == self.options.sites.me();
            if registry.merge_entry(entry) && has_work {
                self.wake_move(address);
            }
            return;
        }

        let mut is_opener = false;
        // The paused stanzas are sent without the lock, and more can arrive meanwhile. The record
        // is merged only when none is left, so no new stanza overtakes them.
        loop {
            let mut gates = self.gates.lock();
            let Some(gate) = gates.get_mut(address) else {
                registry.merge_entry(entry);
                return;
            };
            if !is_opener && (gate.is_opening || registry.get(address.as_str()) >= Some(*record)) {
                drop(gates);
                return self.learn_later(entry);
            }

            if gate.paused.is_empty() {
                gates.remove(address);
                registry.merge_entry(entry);
                return;
            }

            gate.is_opening = true;
            is_opener = true;
            let paused = std::mem::take(&mut gate.paused);
            drop(gates);

            for (content, delivery) in paused {
                self.pass_content(self.location_at(record.home), content, delivery);
            }
        }
    }

    /// Merges a new record after another thread has sent the paused stanzas.
    fn learn_later(self: &Arc<Self>, entry: &HomeEntry) {
        if self.options.sites.homes().get(entry.address.as_str()) < Some(entry.record) {
            let homes = self.clone();
            let entry = entry.clone();
            self.spawn_home_task(move || async move {
                sleep(WRITE_CHECK_INTERVAL).await;
                homes.learn_record(&entry);
            });
        }
    }

    /// Keeps new stanzas for an address in memory. Returns whether the earlier ones are in the log.
    pub(in crate::homes) async fn pause_holding(self: &Arc<Self>, address: &BareJid) -> bool {
        let began = Instant::now();
        let (until, writing) = {
            let mut gates = self.gates.lock();
            let gate = gates.entry(address.clone()).or_default();
            // A repeated attempt keeps the time limit, so no stanza stays unconfirmed for longer.
            let until = *gate.paused_until.get_or_insert_with(|| {
                let until = began + PAUSE_TIME_MAX;
                actix_rt::spawn(self.clone().expire_pause(address.clone(), until));
                until
            });
            (until, Arc::downgrade(&gate.writing))
        };

        // The gate itself has one clone.
        while writing.strong_count() > 1 && began.elapsed() < PAUSE_TIME_MAX / 2 {
            sleep(WRITE_CHECK_INTERVAL).await;
        }

        // An expired pause can have removed an earlier token, and would then end without making
        // this attempt fail.
        writing.strong_count() <= 1 && began < until
    }

    /// Cancels the pause with this time limit, if it lasts so long.
    async fn expire_pause(self: Arc<Self>, address: BareJid, until: Instant) {
        let lasts = || {
            self.gates
                .lock()
                .get(&address)
                .is_some_and(|gate| gate.paused_until == Some(until))
        };

        sleep_until(until).await;
        while lasts() && self.cancel_pause(&address, until).await.is_err() {
            sleep(CANCEL_INTERVAL).await;
        }
    }

    /// Ends a pause. Afterwards the move has either ended before, or needs another pause.
    async fn cancel_pause(
        self: &Arc<Self>,
        address: &BareJid,
        until: Instant,
    ) -> Result<(), StoreError> {
        self.write_unfenced(vec![LOCK.clear(token_name(address))])
            .await?;
        for entry in self.read_home(address).await?.listed.iter() {
            self.learn_record(entry);
        }

        self.end_pause(address, until);
        Ok(())
    }

    /// Writes the paused stanzas to the log, if the pause with this time limit still lasts.
    fn end_pause(self: &Arc<Self>, address: &BareJid, until: Instant) {
        let mut is_opener = false;
        loop {
            let mut gates = self.gates.lock();
            let is_due = |gate: &&mut Gate| {
                is_opener || gate.paused_until == Some(until) && !gate.is_opening
            };
            let Some(gate) = gates.get_mut(address).filter(is_due) else {
                return;
            };

            if gate.paused.is_empty() {
                gate.paused_until = None;
                gate.is_opening = false;
                if self.options.load().location(address) != Location::Moving {
                    gates.remove(address);
                }
                return;
            }

            gate.is_opening = true;
            is_opener = true;
            let paused = std::mem::take(&mut gate.paused);
            let writing = gate.writing.clone();
            drop(gates);

            for (content, delivery) in paused {
                self.append_held(address, content, delivery, writing.clone());
            }
        }
    }

    /// Whether the log of held stanzas has entries for the address.
    pub(super) async fn has_held(&self, address: &BareJid) -> Result<bool, HomeError> {
        let first = MOVE_HELD.raw().page(
            address,
            Page {
                limit: 1,
                ..Page::default()
            },
        );
        Ok(!first.read(&*self.storage).await?.is_empty())
    }

    /// Delivers the log of an address, and ends its move at this site.
    pub(super) async fn release_held(
        self: &Arc<Self>,
        address: &BareJid,
        entry: Option<HomeEntry>,
    ) -> Result<(), HomeError> {
        let releasing = entry
            .as_ref()
            .filter(|entry| entry.record.state == HomeState::Releasing);
        if releasing.is_some_and(|entry| entry.record.home == self.options.sites.me()) {
            // The entity continues with its occupants and its timers. It ignores an answer that it
            // has not asked for.
            let answer = Stanza::iq(IqType::Result, "load", None).with_from(address.to_domain());
            let load = |done| {
                self.router.route_here(
                    answer.with_to(Jid::from(address.clone())),
                    DeliveryContext::new(done, None),
                )
            };
            until_safe(load)
                .await
                .map_err(|_| HomeError::busy("The account or room could not be loaded."))?;

            // A refused stanza also counts as safe.
            let (_, slot) = self.router.slot_of(address);
            let is_running = self.kinds.of::<Room>().is_running(slot, address);
            if !is_running && self.moved_room(address).await?.is_some() {
                return Err(HomeError::busy("The room could not be loaded."));
            }

            self.repairs.check_occupants(address);
            self.remove_moved_room(address).await?;
        }

        // Most of the log is delivered before the pause, so that the pause is short.
        while self.release_page(address, &entry).await? >= ENTRIES_PER_PAGE {}
        let Some(releasing) = releasing else {
            return Ok(());
        };

        let members = self.membership.others();
        let condition = store_token(&*self.storage, &token_name(address)).await?;
        self.ask_all_nodes(&NodeRequest::Pause(address.clone()))
            .await?;
        while self.release_page(address, &entry).await? > 0 {}

        if self
            .membership
            .others()
            .iter()
            .any(|node| !members.contains(node))
        {
            return Err(HomeError::busy(
                "A node has joined, which can hold further stanzas.",
            ));
        }

        self.activate(releasing, condition).await
    }

    /// Marks the record as active, if the condition of the pause holds.
    async fn activate(
        self: &Arc<Self>,
        releasing: &HomeEntry,
        condition: Write,
    ) -> Result<(), HomeError> {
        let active = releasing.with(HomeRecord {
            state: HomeState::Active,
            ..releasing.record
        });
        let removal = Write::Remove(condition.key().clone());
        let writes = vec![condition, removal];

        match self.store_records_with(vec![active], writes).await {
            Err(HomeError::Store(StoreError::Stale)) => Err(HomeError::busy(
                "The held stanzas were delivered too slowly.",
            )),
            stored => stored,
        }
    }

    /// Passes on the first entries of the log, and removes them. Returns the number of
    /// entries that were read.
    async fn release_page(
        self: &Arc<Self>,
        address: &BareJid,
        entry: &Option<HomeEntry>,
    ) -> Result<usize, HomeError> {
        let first = MOVE_HELD.raw().page(
            address,
            Page {
                limit: ENTRIES_PER_PAGE,
                ..Page::default()
            },
        );
        let page = first.read(&*self.storage).await?;

        let mut groups = BTreeMap::<Partition, Vec<HeldEntry>>::new();
        let mut bytes = 0;
        let mut last = None;
        for (id, json) in &page {
            if bytes > 0 && bytes + json.len() > PAGE_BYTES {
                break;
            }
            bytes += json.len();
            last = Some(*id);
            match MOVE_HELD.decode_value(address.as_str(), id, json.clone())? {
                Some(held) => {
                    let sender = held
                        .content
                        .sender()
                        .map_or_else(|| address.clone(), Jid::to_bare);
                    groups.entry(partition_of(&sender)).or_default().push(held);
                }
                None => count_dropped("held_stanza"),
            }
        }

        let Some(last) = last else { return Ok(0) };
        let is_current = entry.as_ref().is_none_or(|it| {
            self.record_in_use(address)
                .is_some_and(|now| now.version == it.record.version)
        });
        if !is_current || !self.holds_address(address) {
            return Err(HomeError::busy(
                "The address has another home or another owner now.",
            ));
        }

        let me = self.options.sites.me();
        let home = self.options.load().home(address);
        let pass = async |(partition, entries)| {
            let notice = HeldEntries {
                address: address.clone(),
                entry: entry.clone(),
                now: now(),
                entries,
            };
            if home == me {
                self.deliver_held(notice, me, partition, None).await
            } else {
                self.notify_sites(&[home], partition, &notice).await
            }
        };

        try_join_all(groups.into_iter().map(pass)).await?;
        // The entries are removed only after they are safe at their receiver or in
        // the log for its home.
        self.write_unfenced(vec![MOVE_HELD.trim(address, last)])
            .await?;
        Ok(page.len())
    }

    /// Delivers held entries at the home. As for an inbox, the id of each message is stored with
    /// it, so none arrives twice.
    async fn deliver_held(
        self: &Arc<Self>,
        notice: HeldEntries,
        site: SiteId,
        partition: Partition,
        fence: Option<Write>,
    ) -> Result<(), HomeError> {
        let HeldEntries {
            address,
            entry,
            now: sent_at,
            entries,
        } = notice;
        let producer = entry.map_or(0, |it| it.record.version);
        let partition = Partition(PARTITIONS + partition.0 % PARTITIONS);
        let Some(first) = entries.first().map(|held| held.id) else {
            return Ok(());
        };
        let last = entries.last().map_or(first, |held| held.id);

        let queries = receipts::queries(address.as_str(), site, partition)
            .map(|query| query.read(&*self.storage));
        let stored: Vec<_> = try_join_all(queries).await?.into_iter().flatten().collect();
        let is_stored = |entry, sender| {
            let mut positions = stored.iter().filter_map(|it| it.position(sender));
            positions.any(|position| position.covers(entry))
        };
        let awaits_copy = self
            .read_home(&address)
            .await?
            .awaits_copy(self.options.sites.me());

        let source = hash64(format!("held {address} {}", site.0).as_bytes());
        let delivered = until_safe(|completion| {
            for (number, held) in (2..).zip(entries) {
                let cursor = Cursor {
                    producer,
                    number: held.id,
                };
                if is_stored(cursor, held.content.stanza().map(receipts::sender)) {
                    continue;
                }

                let age = sent_at.since(held.at);
                let arrival = Arrival {
                    site,
                    partition,
                    cursor,
                    written_at: now().before(age),
                    is_backlog: age >= BACKLOG_AGE_MIN,
                    is_replay: held.is_replay,
                    overtaker: None,
                };
                let key =
                    IdempotencyKey::new(KeySource::HeldStanzas { log: source, first }, number, 0);
                let delivery = DeliveryContext::new(completion.clone(), Some(key));
                self.deliver_entry(&address, awaits_copy, held.content, arrival, delivery);
            }
            completion.settle();
        });

        delivered
            .await
            .map_err(|_| HomeError::busy("The receiver has not confirmed its held stanzas."))?;

        let cursor = Cursor {
            producer,
            number: last,
        };
        if is_stored(cursor, None) {
            return Ok(());
        }

        let receipt = receipts::write(address.as_str(), site, partition, cursor);
        Ok(self
            .write_unfenced(fence.into_iter().chain([receipt]).collect())
            .await?)
    }

    /// Delivers one held entry, or routes it on if the address is not at this site. A request that
    /// has waited too long gets an error instead.
    fn deliver_entry(
        self: &Arc<Self>,
        address: &BareJid,
        awaits_copy: bool,
        mut content: Content,
        arrival: Arrival,
        mut delivery: DeliveryContext,
    ) {
        let age = now().since(arrival.written_at);
        if let Some(request) = content
            .stanza()
            .filter(|stanza| stanza.is_request() && age >= REQUEST_AGE_MAX)
        {
            self.router.route_error(
                request,
                Refusal::Expired.error(self.options.sites.me(), &self.options),
                &delivery,
            );
            return delivery.completion.settle();
        }

        if arrival.is_backlog {
            content.stamp(arrival.written_at, &self.options.load());
        }

        let me = self.options.sites.me();
        let location = match self.record_in_use(address) {
            Some(record)
                if record.home == me && record.state != HomeState::Copying && !awaits_copy =>
            {
                Location::Here
            }
            // The address has begun its next move, or its data has not been replayed yet.
            _ => self.options.load().location(address),
        };
        delivery.arrival =
            (arrival.is_replay || !matches!(location, Location::At(_))).then(|| Box::new(arrival));
        self.pass_content(location, content, delivery);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    /// Runs a test on a node that has paused with one stanza. The test gets the
    /// condition of the pause.
    fn with_paused_stanza(test: impl AsyncFnOnce(&Arc<Homes>, HomeEntry, Write)) {
        actix_rt::System::new().block_on(async {
            let local = testing::site().await;
            let address = BareJid::new("juliet@capulet.lit").unwrap();
            let record = HomeRecord { version: 2, home: SiteId(1), state: HomeState::Releasing };
            local.options.sites.homes().merge(address.as_str(), record);
            tokio::time::pause();

            let condition = store_token(&*local.homes.storage, &token_name(&address)).await.unwrap();
            assert!(local.homes.pause_holding(&address).await);
            let xml = b"<message xmlns='jabber:client' to='juliet@capulet.lit'><body>Hist!</body></message>";
            local.router.route(Stanza::parse(xml).unwrap(), DeliveryContext::default());

            test(&local.homes, HomeEntry { address, is_room: false, record }, condition).await;
        });
    }

    #[test]
    fn a_move_does_not_end_after_a_node_has_written_to_the_log_again() {
        with_paused_stanza(async |homes, entry, condition| {
            sleep(PAUSE_TIME_MAX + CANCEL_INTERVAL).await;

            assert!(homes.has_held(&entry.address).await.unwrap());
            assert!(homes.activate(&entry, condition).await.is_err());
            assert_eq!(homes.record_in_use(&entry.address), Some(entry.record));
        });
    }

    #[test]
    fn a_node_that_has_missed_the_end_of_a_move_does_not_write_to_the_log() {
        with_paused_stanza(async |homes, entry, _| {
            let active = entry.with(HomeRecord {
                state: HomeState::Active,
                ..entry.record
            });
            homes.write_unfenced(vec![active.write()]).await.unwrap();

            sleep(PAUSE_TIME_MAX + CANCEL_INTERVAL).await;

            assert!(!homes.has_held(&entry.address).await.unwrap());
            assert_eq!(homes.record_in_use(&entry.address), Some(active.record));
        });
    }

    #[test]
    fn a_move_does_not_end_after_a_node_without_a_pause_has_written_to_the_log() {
        with_paused_stanza(async |homes, entry, condition| {
            // A node that has just joined has no gate.
            let gate = homes.gates.lock().remove(&entry.address).unwrap();
            for (content, delivery) in gate.paused {
                homes.hold_for_move(&entry.address, content, delivery);
            }
            sleep(CANCEL_INTERVAL).await;

            assert!(homes.has_held(&entry.address).await.unwrap());
            assert!(homes.activate(&entry, condition).await.is_err());
        });
    }

    #[test]
    fn the_token_of_a_pause_has_the_slot_of_the_record() {
        with_paused_stanza(async |_, entry, condition| {
            let slot = Slot::of(entry.write().key().owner.as_bytes());

            assert!(condition.key().owner.starts_with(&lock_in_slot(slot, "")));
        });
    }

    #[test]
    fn a_repeated_pause_keeps_the_stanzas_and_the_time_limit() {
        with_paused_stanza(async |homes, entry, _| {
            sleep(PAUSE_TIME_MAX / 2).await;
            assert!(homes.pause_holding(&entry.address).await);
            assert!(!homes.has_held(&entry.address).await.unwrap());

            sleep(PAUSE_TIME_MAX / 2 + CANCEL_INTERVAL).await;
            assert!(homes.has_held(&entry.address).await.unwrap());
        });
    }
}
