//! One checker for each invariant of sites. The oracle also checks the invariants
//! of a single cluster.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::room::AFFILIATIONS;
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::session::roster::ROSTER;
use tokio::time::{Instant, sleep};

use super::colleagues::{self, CONTESTED_ROOM, Colleagues, LOBBY};
use super::plan::{HOMES, Plan};
use super::world::others;
use super::{SITES, SiteId, VERONA, World, account, name, room};
use crate::archives;
use crate::client::session::{Kind, Message};
use crate::client::{PERSISTENT_ROOM, Role};
use crate::invariant::Invariant;
use crate::oracle::{Delivery, Oracle};
use crate::store::Store;

/// The time limit for a message and its acknowledgement, if no fault is on its way. It includes a
/// new connection of a client, and the interval at which a client asks for acknowledgements.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// The time limit for the backlogs after all faults have ended.
const BACKLOG_TIME_MAX: Duration = Duration::from_secs(90);
/// The time limit for correct views after the backlogs are empty.
const REPAIR_TIME_MAX: Duration = Duration::from_secs(60);
/// The repair after a cut acts for about this time. Views must be right after it, too.
const REPAIR_TIME: Duration = Duration::from_secs(26);

/// A history with sites, and everything that the checkers need of it.
pub struct Checks {
    pub world: World,
    pub plan: Plan,
    pub oracle: Rc<Oracle>,
    pub roles: Vec<Role>,
    /// The moment of the last write that the standby of a recovered site has.
    pub standby_time: Cell<Option<Instant>>,
    pub data: StoredData,
}

/// A collection, an owner and a position, with the value that is stored there.
type StoredRecord = (String, String, String, Vec<u8>);

/// Records of accounts and rooms that no cut or move may change.
#[derive(Default)]
pub struct StoredData(RefCell<BTreeSet<StoredRecord>>);

impl StoredData {
    /// Adds the present records.
    pub fn remember(&self, world: &World) {
        self.0.borrow_mut().extend(Self::read(world));
    }

    /// The records at the home of their owner. Tokens are derived from credentials and from the
    /// records of tokens.
    fn read(world: &World) -> BTreeSet<StoredRecord> {
        let owners: Vec<_> = (0..HOMES.len())
            .map(user)
            .chain([room("r0"), room(LOBBY)])
            .collect();
        let mut records = BTreeSet::new();
        for site in SITES {
            let here: Vec<_> = owners
                .iter()
                .filter(|owner| world.home(owner) == Some(site))
                .collect();
            world.site(site).store.scan(|record| {
                let is_checked = [
                    AFFILIATIONS.name,
                    ARCHIVE.name,
                    CREDENTIALS.name,
                    HISTORY.name,
                    ROSTER.name,
                    TOKENS.name,
                ]
                .contains(&record.collection);
                if is_checked && here.iter().any(|owner| *owner == record.owner) {
                    let position = format!("{:?}", record.position);
                    records.insert((
                        record.collection.into(),
                        record.owner.into(),
                        position,
                        record.value.into(),
                    ));
                }
            });
        }
        records
    }
}

fn user(number: usize) -> String {
    account(&format!("u{number}"))
}

/// The messages whose bodies are in a text, each with the session of its sender.
fn bodies(text: &str) -> impl Iterator<Item = (Message, u32)> {
    text.split("<body>")
        .skip(1)
        .filter_map(|rest| Message::read(rest.split('<').next()?))
}

impl Checks {
    /// Runs the checkers that need a finished history.
    pub async fn check_all(&self) {
        self.oracle.judge(&self.roles);
        self.undisturbed_traffic_is_prompt();
        self.archived_once_and_in_order().await;
        self.one_crossing();
        self.residency();
        self.one_home();
        self.data_unchanged();
        for cluster in SITES.map(|site| self.world.site(site)) {
            for it in cluster.nodes.commits().faults().iter() {
                self.oracle.fault(Invariant::OneOwner, it);
            }
            for it in cluster.store.writers().faults().iter() {
                self.oracle.fault(Invariant::OneWriter, it);
            }
        }
    }

    fn store_of(&self, address: &str) -> Store {
        self.world
            .site(self.world.home(address).unwrap_or(VERONA))
            .store
    }

    /// The only site at which the receiver of a message ever runs.
    fn receiving_site(&self, message: &Message) -> Option<SiteId> {
        match message.kind {
            Kind::Chat => self
                .plan
                .is_resident(message.to)
                .then_some(HOMES[message.to]),
            Kind::Room => {
                (message.to == PERSISTENT_ROOM && !self.plan.moves(&room("r0"))).then_some(VERONA)
            }
        }
    }

    /// Invariants 1 and 8: a fault delays only the messages that pass it, and no
    /// acknowledgement of another site.
    fn undisturbed_traffic_is_prompt(&self) {
        for (message, delivery) in self.oracle.deliveries() {
            let from = HOMES[message.from];
            let Some(sent) = delivery.at.filter(|_| self.plan.is_resident(message.from)) else {
                continue;
            };
            let Some(to) = self.receiving_site(&message).filter(|_| !delivery.refused) else {
                continue;
            };
            let is_late = |at: Option<Instant>| at.unwrap_or_else(Instant::now) > sent + DELAY_MAX;
            if self.plan.is_healthy(from) && is_late(delivery.acked) {
                self.oracle.fault(
                    Invariant::LocalService,
                    &format!("{} is acknowledged late", message.id(0)),
                );
            }
            let arrival = match message.kind {
                Kind::Chat if self.roles[message.to].peers.is_empty() => continue,
                Kind::Chat => delivery.received.get(&message.to),
                // The sender gets its own message back, unless it has left the room.
                Kind::Room if self.roles[message.from].ends => continue,
                Kind::Room if self.is_lost_to_full_outbox(&message, &delivery) => continue,
                Kind::Room => delivery.received.get(&message.from),
            };
            if self.plan.is_connected(from, to) && is_late(arrival.copied()) {
                let invariant = if from == to {
                    Invariant::LocalService
                } else {
                    Invariant::Independence
                };
                self.oracle
                    .fault(invariant, &format!("{} arrives late", message.id(0)));
            }
        }
    }

    /// Whether the sender of a room message has left the room in place of getting it
    /// back. The backlog of one site passes the room at once, so it can fill the small
    /// outbox for another site.
    fn is_lost_to_full_outbox(&self, message: &Message, delivery: &Delivery) -> bool {
        self.plan.small_outboxes
            && self.receiving_site(message) != Some(HOMES[message.from])
            && delivery.is_sender_put_out
            && !delivery.received.contains_key(&message.from)
    }

    /// Whether an accepted message may be missing in the archives.
    fn may_be_lost(&self, message: &Message, delivery: &Delivery) -> bool {
        let is_after_standby = self
            .standby_time
            .get()
            .is_some_and(|time| delivery.acked > Some(time));
        let is_from_lost_site = self.plan.recovered() == Some(HOMES[message.from]);
        // A room refuses the message of a lost occupant. Only the archive has an error that has
        // died with a session.
        let loses_room =
            self.plan.loses(VERONA) || self.plan.moves(&room("r0")) && self.plan.loses_a_site();
        let has_lost_error = message.kind == Kind::Room
            && (loses_room || self.plan.small_outboxes)
            && (self.plan.loses(HOMES[message.from]) || !self.plan.is_resident(message.from))
            && delivery.session != self.oracle.last_session(message.from);
        is_after_standby && is_from_lost_site || has_lost_error
    }

    /// Invariants 2 and 7: an accepted message is in the archives once, and in the
    /// order of its sender.
    async fn archived_once_and_in_order(&self) {
        let deliveries = self.oracle.deliveries().into_iter();
        let kept =
            deliveries.filter(|(message, it)| it.is_accepted() && !self.may_be_lost(message, it));
        let kept: Vec<_> = kept.map(|(message, _)| message).collect();
        archives::compare(
            |address| self.store_of(address),
            &self.roles,
            &kept,
            &self.oracle,
        )
        .await;
        let keys = (0..HOMES.len()).map(|number| ARCHIVE.key(user(number)));
        for key in keys.chain([HISTORY.key(room("r0"))]) {
            let mut last = BTreeMap::new();
            for (message, session) in archives::read(&self.store_of(&key.owner), key.clone()).await
            {
                let sender = (message.from, message.to, session);
                if let Some(before) = last
                    .insert(sender, message.number)
                    .filter(|it| *it >= message.number)
                {
                    let what = format!(
                        "archive of {}: {} follows {before}",
                        key.owner,
                        message.id(session)
                    );
                    // A recovered site repeats no message that its archives have.
                    let invariant = if self.plan.recovered().is_some() {
                        Invariant::Recovery
                    } else {
                        Invariant::Archived
                    };
                    self.oracle.fault(invariant, &what);
                }
            }
        }
    }

    /// Invariant 3: without faults, a body crosses each link at most once in each direction.
    fn one_crossing(&self) {
        if !self.plan.acts.is_empty() || self.plan.traveller.is_some() {
            return;
        }
        for (from, to) in SITES
            .into_iter()
            .flat_map(|from| others(from).map(move |to| (from, to)))
        {
            let text = self.world.links.written(from, to);
            let mut seen = BTreeSet::new();
            for (message, session) in bodies(&text).filter(|body| !seen.insert(body.clone())) {
                let what = format!(
                    "{} crosses twice from {} to {}",
                    message.id(session),
                    name(from),
                    name(to)
                );
                self.oracle.fault(Invariant::OneCrossing, &what);
            }
            if seen.is_empty() {
                self.oracle.fault(
                    Invariant::OneCrossing,
                    "the checker finds no message on a link",
                );
            }
        }
    }

    /// Invariant 3: a chat appears only at the homes of its two users, and on the
    /// link between them.
    fn residency(&self) {
        let check = |text: &str, sites: &[SiteId], place: &str| {
            for (message, session) in bodies(text).filter(|(message, _)| message.kind == Kind::Chat)
            {
                let users = [message.from, message.to];
                let is_foreign = |site: &SiteId| users.iter().all(|user| HOMES[*user] != *site);
                if users.iter().all(|user| self.plan.is_resident(*user))
                    && sites.iter().any(is_foreign)
                {
                    self.oracle.fault(
                        Invariant::Residency,
                        &format!("{} is in {place} {sites:?}", message.id(session)),
                    );
                }
            }
        };
        for site in SITES {
            let mut stored = String::new();
            self.world
                .site(site)
                .store
                .scan(|record| stored += &String::from_utf8_lossy(record.value));
            check(&stored, &[site], "the store of");
            for to in others(site) {
                check(
                    &self.world.links.written(site, to),
                    &[site, to],
                    "the link of",
                )
            }
        }
    }

    fn addresses(&self) -> impl Iterator<Item = String> {
        let colleagues = (0..colleagues::HOMES.len()).map(|number| account(&format!("p{number}")));
        (0..HOMES.len())
            .map(user)
            .chain(colleagues)
            .chain([room("r0"), room(LOBBY)])
    }

    /// Invariant 4: no two sites run an address at the same time.
    fn one_home(&self) {
        let contested = (!self.plan.loses_a_site()).then(|| room(CONTESTED_ROOM));
        for address in self.addresses().chain(contested) {
            let period = |site| {
                Some((
                    self.world.site(site).nodes.commits().period(&address)?,
                    name(site),
                ))
            };
            let mut periods: Vec<_> = SITES.into_iter().filter_map(period).collect();
            periods.sort();
            if let Some([(_, one), (_, other)]) =
                periods.windows(2).find(|two| two[0].0.1 >= two[1].0.0)
            {
                self.oracle.fault(
                    Invariant::OneHome,
                    &format!("{one} and {other} run {address} at once"),
                );
            }
        }
    }

    /// Invariant 4: of concurrent creations of one account, at most one succeeds.
    /// Without faults, one does.
    pub fn one_creation(&self, address: &str, results: &[Result<(), String>]) {
        let successes = results.iter().filter(|result| result.is_ok()).count();
        if successes > 1 || successes == 0 && self.plan.acts.is_empty() {
            self.oracle.fault(
                Invariant::OneHome,
                &format!("the creations of {address} give {results:?}"),
            );
        }
    }

    /// The addresses for which two nodes have different records.
    fn different_records(&self) -> Vec<String> {
        let twins = ["twin", "mantua-twin", "padua-twin"].map(account);
        let differs = |address: String| {
            let records: Vec<_> = SITES
                .into_iter()
                .flat_map(|site| self.world.records(site, &address))
                .collect();
            records
                .windows(2)
                .any(|two| two[0] != two[1])
                .then(|| format!("{address} has the records {records:?}"))
        };
        self.addresses()
            .chain(twins)
            .chain([room(CONTESTED_ROOM)])
            .filter_map(differs)
            .collect()
    }

    /// Invariant 5: the backlogs end. Within a minute afterwards, registries, presence and
    /// occupant lists are right.
    pub async fn sites_converge(&self, colleagues: &Colleagues) {
        for site in SITES {
            let nodes = self.world.site(site).nodes;
            self.world
                .until(BACKLOG_TIME_MAX, || {
                    (0..nodes.count()).all(|place| nodes.is_ready(place))
                })
                .await;
        }
        if !self.world.wait_for_empty_backlogs(BACKLOG_TIME_MAX).await {
            self.oracle
                .fault(Invariant::SitesConverge, "a backlog does not end");
        }
        let least = if self.plan.acts.is_empty() {
            DELAY_MAX
        } else {
            REPAIR_TIME
        };
        sleep(least).await;
        let wrong = || [self.different_records(), colleagues.wrong_views()].concat();
        self.world
            .until(REPAIR_TIME_MAX - least, || wrong().is_empty())
            .await;
        for what in wrong().iter() {
            self.oracle.fault(Invariant::SitesConverge, what);
        }
    }

    /// Invariants 6 and 7: subscriptions, affiliations, archive ids and tokens from before a fault
    /// are at the present home.
    fn data_unchanged(&self) {
        for (collection, owner, position, _) in self
            .data
            .0
            .borrow()
            .difference(&StoredData::read(&self.world))
        {
            let what = format!("{position} of {collection} of {owner} is changed or missing");
            self.oracle.fault(Invariant::DataUnchanged, &what);
        }
    }
}
