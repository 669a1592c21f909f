//! The users of a directory that several sites share.
//!
//! Each site lists all users, and changes only the accounts whose home it is. The primary site also
//! keeps records of the other users, because it alone stores the groups.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use jid::BareJid;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::site::homes::{HomeRecord, HomeState};
use muster_proto::site::{Location, SiteId};
use muster_proto::store::Write;

use crate::listing::{Listed, Listing};
use crate::pass::Pass;
use crate::plan::Update;
use crate::records::{PAGE_SIZE, SYNC_USERS, UserRecord};
use crate::{Error, Node};

/// The number of accounts that move from one site at the same time.
const MOVES_MAX: usize = 16;

impl<N: Node> Pass<'_, N> {
    /// The record of an existing account in the home registry.
    fn registered(&self, address: &BareJid) -> Option<HomeRecord> {
        self.host.options().home_record(address)
    }

    /// Whether another site has the account. This site must then neither create nor change it.
    pub(crate) fn is_foreign(&self, address: &BareJid) -> bool {
        self.host.options().foreign_home(address).is_some()
            || self
                .records
                .user(address)
                .is_some_and(|record| record.home_version != 0)
    }

    /// Whether the account belongs to the user of its record. Another site can have a local
    /// account of that name.
    pub(crate) fn is_verified(&self, address: &BareJid) -> bool {
        !self.is_foreign(address)
            || self.registered(address).map(|home| home.version)
                == self.records.user(address).map(|record| record.home_version)
    }

    /// Whether this site gives a user without a record an account.
    pub(crate) fn is_home_of(&self, listed: &Listed) -> bool {
        let Some(table) = self.host.options().sites.table() else {
            return true;
        };
        let named = || {
            listed
                .site
                .as_deref()
                .and_then(|name| table.find(name))
                .unwrap_or(SiteId::PRIMARY)
        };
        self.registered(&listed.address)
            .map_or_else(named, |record| record.home)
            == table.me
    }

    /// Updates the records of accounts that other sites have created or removed, and of
    /// those that have moved.
    pub(crate) async fn follow_homes(&mut self, listing: &Listing) -> Result<(), Error> {
        let options = self.host.options();
        if !options.sites.is_enabled() {
            return Ok(());
        }
        let mut changed = vec![];
        for (address, record) in &self.records.users {
            match options.foreign_home(address) {
                Some(_) if !options.sites.is_primary() => changed.push((address.clone(), None)),
                None if record.home_version != 0 => {
                    let arrived = UserRecord {
                        home_version: 0,
                        is_pending: true,
                        ..(**record).clone()
                    };
                    changed.push((address.clone(), self.registered(address).map(|_| arrived)));
                }
                _ => {}
            }
        }
        for batch in changed.chunks(PAGE_SIZE) {
            let writes = batch
                .iter()
                .filter_map(|(address, new)| self.records.set_user(address, new.clone()));
            let writes = writes.collect();
            self.write(writes).await?;
        }
        if options.sites.is_primary() {
            self.verify_foreign(listing).await
        } else {
            Ok(())
        }
    }

    /// Asks the homes whether their new accounts belong to the listed users. A user joins
    /// groups only afterwards.
    ///
    /// An account can get another source at its home. So each pass asks again about users with
    /// roles, and a full pass about all.
    async fn verify_foreign(&mut self, listing: &Listing) -> Result<(), Error> {
        let host = self.host;
        let deadline = self.deadline();
        let mut by_home = BTreeMap::<SiteId, Vec<(&Listed, u64)>>::new();
        for listed in &listing.users {
            let Some(home) = self
                .registered(&listed.address)
                .filter(|it| it.home != SiteId::PRIMARY)
            else {
                continue;
            };
            let known = self
                .records
                .user(&listed.address)
                .filter(|record| *record.id == listed.user.id);
            let is_due = |record: &UserRecord| {
                record.home_version != home.version
                    || (listed.user.is_active()
                        && (record.version == 0 || host.options().has_role(&listed.address)))
            };
            if known.map_or(listed.user.is_active(), is_due) {
                by_home
                    .entry(home.home)
                    .or_default()
                    .push((listed, home.version));
            }
        }
        for (home, users) in by_home {
            for batch in users.chunks(PAGE_SIZE) {
                if !self.has_time(deadline)? {
                    return Ok(());
                }
                let select = SYNC_USERS
                    .get_many(self.domain, batch.iter().map(|(listed, _)| &listed.address));
                // The next pass asks again.
                let Ok(found) = host
                    .query_site(home, select.query)
                    .await
                    .and_then(select.decode)
                else {
                    break;
                };
                let found = BTreeMap::from_iter(found);
                let mut writes = vec![];
                for (listed, version) in batch {
                    let was_confirmed = self
                        .records
                        .user(&listed.address)
                        .is_some_and(|it| it.home_version == *version);
                    writes.extend(match found.get(&listed.address) {
                        Some(at_home) => self.adopt(listed, at_home.clone(), *version),
                        None if was_confirmed
                            && host.options().location(&listed.address) == Location::At(home) =>
                        {
                            self.records.set_user(&listed.address, None)
                        }
                        None => None,
                    });
                }
                self.write(writes).await?;
            }
        }
        Ok(())
    }

    /// Notes that the account with this version in the registry belongs to the listed user,
    /// if its home says so.
    fn adopt(&mut self, listed: &Listed, at_home: UserRecord, home_version: u64) -> Option<Write> {
        if *at_home.id != listed.user.id {
            return None;
        }
        let known = self
            .records
            .user(&listed.address)
            .filter(|known| known.id == at_home.id)
            .cloned();
        // The home has read the profile, so this site needs to read it only after its next change.
        let version = if at_home.version == 0 {
            0
        } else {
            listed.version
        };
        let new = UserRecord {
            version,
            is_pending: false,
            is_held: false,
            has_unusable_photo: false,
            ..at_home
        };
        self.records.set_user(
            &listed.address,
            Some(UserRecord {
                home_version,
                ..known.unwrap_or(new)
            }),
        )
    }

    /// Moves the accounts for which the directory names another site.
    pub(crate) async fn move_accounts(&mut self, listing: &Listing) {
        let options = self.host.options();
        let node = self.node;
        let deadline = self.deadline();
        let Some(table) = options.sites.table() else {
            return;
        };
        let mut due = vec![];
        let mut free = MOVES_MAX;
        for listed in &listing.users {
            let Some(name) = listed.site.as_deref() else {
                continue;
            };
            let is_known = self
                .records
                .user(&listed.address)
                .is_some_and(|it| *it.id == listed.user.id);
            let Some(home) = self
                .registered(&listed.address)
                .filter(|it| is_known && it.home == table.me)
            else {
                continue;
            };
            match table.find(name) {
                _ if home.state != HomeState::Active => free = free.saturating_sub(1),
                Some(site) if site != table.me => due.push((&listed.address, site)),
                Some(_) => {}
                None => self.report.skip(
                    &listed.dn,
                    format_args!("No site has the name {name:?}, so the account stays here."),
                ),
            }
        }
        let mut due = due.into_iter();
        while free > 0
            && due.len() > 0
            && self.host.clocks().now < deadline
            && node.is_responsible()
        {
            let batch: Vec<_> = due.by_ref().take(free).collect();
            let moves = join_all(
                batch
                    .iter()
                    .map(|(address, site)| node.move_account(address, *site)),
            )
            .await;
            for ((address, site), outcome) in batch.into_iter().zip(moves) {
                match outcome {
                    Ok(()) => free -= 1,
                    Err(why) => self.report.skip(
                        address,
                        format_args!("The account moves to {} later. {why}", table.name(site)),
                    ),
                }
            }
        }
    }

    /// Whether a change of this user must wait: the account is moving, or its home has not
    /// confirmed a user who would gain rights.
    pub(crate) fn must_wait(&self, (address, user): &Update) -> bool {
        self.host.options().location(address) == Location::Moving
            || (user.is_active() && !self.is_verified(address))
    }
}
