//! The subscriptions to rooms (MucSub).
//!
//! The record of the room is a unit of that room. The record of the account only follows it, at the
//! end of the run. So the two agree, whichever server has changed the subscription.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures_util::future::{try_join, try_join_all};
use jid::{BareJid, Jid};
use muster_import::{Account, Address, Archived, Subscriber};
use muster_proto::accounts::references;
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::mucsub::{self, Node, Nodes, Subscription};
use muster_proto::ns;
use muster_proto::room::import::{AccountSubscription, ImportedHistory, ImportedRoom};
use muster_proto::store::Write;

use super::ledger::{self, Section, Unit, Units};
use super::parts::Part;
use super::report::Kind;
use super::spool::Position;
use super::{CONCURRENT_BESIDE_NODES_MAX, CONCURRENT_MAX, Import, Result, convert, messages};

/// The data that a run collects for its last step.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// The rooms with an imported history, and its state before the messages of this run.
    rooms: HashMap<BareJid, ImportedHistory>,
    /// By account: the positions of its rooms, each with the subscription.
    accounts: HashMap<BareJid, Vec<Position>>,
    /// The services whose messages the old server has copied into the archives of subscribers.
    copied: BTreeSet<String>,
}

impl Subscriptions {
    /// Notes an account whose subscriptions of an earlier run may have ended.
    pub fn note_account(&mut self, account: &BareJid) {
        self.accounts.entry(account.clone()).or_default();
    }

    /// Whether the room needs the date in each imported message: see [`ImportedHistory::until`].
    pub fn needs_dates(&self, room: &BareJid) -> bool {
        self.rooms.get(room).is_some_and(|it| it.until.is_some())
    }

    /// Looks for copies of rooms' messages in the archives of users.
    pub fn note_copies(&mut self, parts: &[Part]) {
        for part in parts {
            let Part::Archive(messages) = part else {
                continue;
            };
            for message in messages.iter().filter(|it| !it.is_room) {
                let peer = message.peer.as_deref().and_then(|it| it.split_once('@'));
                if let Some((_, service)) = peer.filter(|it| !self.copied.contains(it.1))
                    && is_copy(message)
                {
                    self.copied.insert(service.to_owned());
                }
            }
        }
    }
}

/// Whether a message wraps one that its room has archived too. ejabberd copies the messages of a
/// room without an archive in any case.
fn is_copy(message: &Archived) -> bool {
    let wrapper = message.xml.contains("urn:xmpp:mucsub:nodes:");
    let wrapper = wrapper.then(|| convert::message(&message.xml).ok());
    let inner = wrapper.flatten().as_ref().and_then(mucsub::unwrap);
    inner.is_some_and(|it| it.child("stanza-id", ns::SID).is_some())
}

impl Import<'_> {
    /// Adds the subscriptions to the units of a room.
    pub(super) async fn add_subscriptions(
        &self,
        room: &ImportedRoom,
        subscribers: &[Subscriber],
        units: &mut Units,
    ) -> Result {
        let address = &room.room().address;
        for Subscriber { jid, nick, nodes } in subscribers {
            self.create_subscriber(jid).await?;
            let holder = self.holder(jid, false, address.as_str()).await?;
            let Some(user) = holder.map(Jid::into_bare) else {
                continue;
            };
            let is_local = references::is_local(&user, self.options());
            // A room or a service would send each event back, or to others.
            if !is_local && self.options().host(user.domain().as_str()).is_some() {
                let place = format_args!("{address}, {user}");
                self.report
                    .lost(Kind::Subscription, place, "The subscriber is not a user.");
                continue;
            }

            let nick = room.prepared_nick(nick).unwrap_or_else(|| {
                let what = format_args!("nickname of the subscriber {user}");
                self.report
                    .detail(what, address, "It is not valid, so the user gets another.");
                room.neutral_nick(&user)
            });
            let nodes = Nodes::named(nodes.iter().map(String::as_str));
            let subscription = Subscription { nick, nodes };

            if is_local {
                let position = self.spool.borrow_mut().push(&(address, &subscription))?;
                let accounts = &mut self.subscriptions.borrow_mut().accounts;
                accounts.entry(user.clone()).or_default().push(position);
            }
            let writes = room.subscription_writes(&user, subscription, self.options());
            units.add(Kind::Subscription, &user, writes);
        }
        Ok(())
    }

    /// Imports an account for a subscriber who has no other data, if another system manages the
    /// users of its domain. A subscription needs an account before the first login.
    async fn create_subscriber(&self, jid: &str) -> Result {
        let Ok(user) = BareJid::new(jid) else {
            return Ok(());
        };
        let domain = user.domain().as_str();
        let is_missing = references::is_local(&user, self.options())
            && self.has_sources(domain)
            && self.hosts.borrow().contains(domain)
            && self.is_chosen(&user)
            && self.owner(&user).is_none();

        if is_missing {
            let address = Address::of(jid);
            self.account(Account {
                address,
                ..Account::default()
            })
            .await?;
        }
        Ok(())
    }

    /// The rooms whose messages an account has subscribed to, and has no copies of.
    pub(super) fn rooms_without_copies(&self, account: &BareJid) -> Result<Vec<BareJid>> {
        let collected = self.subscriptions.borrow();
        let mut rooms = Vec::new();
        for position in collected.accounts.get(account).into_iter().flatten() {
            let read: Option<(BareJid, Subscription)> =
                self.spool.borrow().read(Some(*position))?;
            let wanted = read.filter(|(room, subscription)| {
                subscription.nodes.contains(Node::Messages)
                    && !collected.copied.contains(room.domain().as_str())
            });
            rooms.extend(wanted.map(|(room, _)| room));
        }
        Ok(rooms)
    }

    /// Begins the imported history of a room with subscribers, or notes that of an earlier run.
    /// Returns the writes. They must take effect together with those of the first subscription.
    pub(super) async fn begin_history(&self, room: &BareJid, is_new: bool) -> Result<Vec<Write>> {
        let stored = if is_new {
            None
        } else {
            self.target.read(ImportedHistory::select(room)).await?
        };
        let (history, writes) = match stored {
            Some(history) => (history, vec![]),
            None if is_new || self.target.may_write(room) => {
                let until = if is_new {
                    None
                } else {
                    Some(self.last_imported(room).await?)
                };
                let history = ImportedHistory {
                    until,
                    is_shown: true,
                };
                let writes = self.history_writes(room, &history);
                (history, writes)
            }
            None => return Ok(vec![]),
        };

        // This run may read too few messages to find a copy itself.
        let mut collected = self.subscriptions.borrow_mut();
        collected
            .copied
            .extend((!history.is_shown).then(|| room.domain().to_string()));
        collected.rooms.insert(room.clone(), history);
        Ok(writes)
    }

    async fn last_imported(&self, room: &BareJid) -> Result<u64> {
        let last = self
            .target
            .read(ARCHIVE_IDS.get(room, messages::LAST))
            .await?;
        Ok(last.map_or(0, |(id, _)| id))
    }

    fn history_writes(&self, room: &BareJid, history: &ImportedHistory) -> Vec<Write> {
        let write = history.write(room);
        let unit = Unit::of(Kind::RoomPart, self.format(), &write, room);
        let section = Section::from([("history".to_owned(), unit)]);
        vec![
            write,
            ledger::write(room.as_str(), ledger::SUBSCRIPTIONS, &section),
        ]
    }

    /// Completes the histories of the rooms, and the records of the accounts. The store must have
    /// all rooms and all messages.
    pub(super) async fn finish_subscriptions(&self) -> Result {
        self.target.flush().await?;
        let Subscriptions {
            rooms,
            accounts,
            copied,
        } = self.subscriptions.take();

        for some in Vec::from_iter(rooms).chunks(CONCURRENT_MAX) {
            let finish = some.iter().map(|(room, history)| {
                self.finish_history(room, history, copied.contains(room.domain().as_str()))
            });
            try_join_all(finish).await?;
            self.target.flush().await?;
        }

        for some in Vec::from_iter(accounts).chunks(CONCURRENT_BESIDE_NODES_MAX) {
            let follow = some
                .iter()
                .map(|(account, rooms)| self.follow_rooms(account, rooms));
            try_join_all(follow).await?;
            self.target.flush().await?;
        }
        Ok(())
    }

    /// A later run can read only the newest messages, so one copy hides the history for good.
    async fn finish_history(
        &self,
        room: &BareJid,
        old: &ImportedHistory,
        is_copied: bool,
    ) -> Result {
        let until = match old.until {
            Some(until) => until,
            None => self.last_imported(room).await?,
        };
        let new = ImportedHistory {
            until: Some(until),
            is_shown: old.is_shown && !is_copied,
        };

        if new != *old && self.take_out_of_service(room).await? {
            self.target
                .write(room.as_str(), self.history_writes(room, &new));
        }
        Ok(())
    }

    /// Updates an account's records of the rooms in which the source has changed its subscription.
    /// An account outside this run learns of a change from the room.
    async fn follow_rooms(&self, account: &BareJid, positions: &[Position]) -> Result {
        let Some(owner) = self.owner(account).filter(|it| it.refusal.is_none()) else {
            return Ok(());
        };
        let mut wanted = Section::new();
        for position in positions {
            let read: Option<(BareJid, Subscription)> =
                self.spool.borrow().read(Some(*position))?;
            let Some((room, subscription)) = read else {
                continue;
            };
            let record = AccountSubscription {
                user: account,
                room: &room,
            };
            let write = record.first_write(subscription);
            let unit = Unit::of(Kind::Subscription, self.format(), &write, account);
            wanted.insert(room.to_string(), unit);
        }

        let mut section: Section = self
            .section(account, ledger::SUBSCRIPTIONS, owner.is_new)
            .await?;
        let differs = |room: &&String| {
            wanted.get(*room).map(|it| &it.2) != section.get(*room).map(|it| &it.2)
        };
        let changed = BTreeSet::from_iter(wanted.keys().chain(section.keys()).filter(differs));
        let changed = Vec::from_iter(
            changed
                .into_iter()
                .filter_map(|it| BareJid::stored(it).ok()),
        );
        if changed.is_empty() {
            return Ok(());
        }

        // The account moves its positions until its maintenance begins, so the reads are repeated.
        let updates = loop {
            let may_write = self.target.may_write(account);
            let updates = self.record_updates(account, &changed).await?;
            if may_write {
                break updates;
            }
            let is_needed = updates.values().any(|it| it.write.is_some());
            if !is_needed || !self.take_out_of_service(account).await? {
                return Ok(());
            }
        };

        let mut writes = vec![];
        for (room, update) in updates {
            writes.extend(update.write);
            match wanted.remove(&room) {
                Some(unit) => drop(section.insert(room, unit)),
                // The room can be outside this run, so a later one looks again.
                None if update.is_in_room => {}
                None => drop(section.remove(&room)),
            }
        }
        writes.push(ledger::write(
            account.as_str(),
            ledger::SUBSCRIPTIONS,
            &section,
        ));
        self.target.write(account.as_str(), writes);
        Ok(())
    }

    /// Compares the records of an account with those of these rooms.
    async fn record_updates(
        &self,
        user: &BareJid,
        rooms: &[BareJid],
    ) -> Result<BTreeMap<String, Update>> {
        let compare = async |room: &BareJid| -> Result<_> {
            let record = AccountSubscription { user, room };
            let of_room = self.target.read(record.of_room());
            let (of_room, of_account) =
                try_join(of_room, self.target.read(record.of_account())).await?;
            let update = Update {
                is_in_room: of_room.is_some(),
                write: record.update(of_room, of_account),
            };
            Ok((room.to_string(), update))
        };

        let mut updates = BTreeMap::new();
        for some in rooms.chunks(CONCURRENT_BESIDE_NODES_MAX) {
            updates.extend(try_join_all(some.iter().map(compare)).await?);
        }
        Ok(updates)
    }
}

/// The change of an account's record of one room.
struct Update {
    /// The room has a record of the user.
    is_in_room: bool,
    write: Option<Write>,
}
