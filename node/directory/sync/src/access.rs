//! Changes of access: users who are disabled, removed or replaced, who return, or who
//! have a new password.

use std::collections::{BTreeMap, HashSet};

use futures_util::future::{join_all, try_join_all};
use jid::BareJid;
use muster_proto::accounts::mirror::SYNC_CHANGES;
use muster_proto::accounts::{AccountEnvironment, AccountError, mirror};
use muster_proto::groups::{self, GroupError, GroupId, Member};
use muster_proto::profile::USER_SEARCH;
use muster_proto::sasl::{External, Source};
use muster_proto::site::Location;

use crate::listing::Listing;
use crate::pass::Pass;
use crate::plan::{Plan, Update};
use crate::records::{PAGE_SIZE, Reading, UserRecord};
use crate::{Error, Node};

/// The accounts that change at the same time.
const CONCURRENCY: usize = 32;

impl<N: Node> Pass<'_, N> {
    /// Updates the records of accounts that logins have created or changed, and that administrators
    /// have erased or linked.
    pub(crate) async fn read_changed_accounts(&mut self) -> Result<(), Error> {
        let mut pages = SYNC_CHANGES.pages(self.domain, PAGE_SIZE);
        let domain = self.domain;
        while let Some(mut addresses) = pages.next_names(self.host).await? {
            // The notice of an arriving account can precede its record in the registry.
            let settled = addresses
                .iter()
                .filter(|it| self.host.options().location(it) != Location::Moving);
            let notices = settled
                .map(|address| SYNC_CHANGES.remove(domain, address))
                .collect();
            addresses.retain(|address| self.host.options().foreign_home(address).is_none());
            let accounts = try_join_all(
                addresses
                    .iter()
                    .map(|address| mirror::read(self.host, address)),
            )
            .await?;
            let mut writes = vec![];
            for (address, account) in addresses.iter().zip(accounts) {
                let user = account
                    .and_then(|account| account.external)
                    .filter(|user| user.source == Source::Ldap);
                // The account can be new although its id is known: an administrator has erased it,
                // and the user has logged in.
                let record = user.map(|user| {
                    let period = self.host.random() as u32;
                    // The login may have asked any server.
                    let reading = Reading {
                        server: 0,
                        ..self.reading
                    };
                    let record =
                        UserRecord::following(self.records.user(address), &user, reading, 0);
                    UserRecord {
                        is_pending: true,
                        period,
                        version: 0,
                        text: 0,
                        ..record
                    }
                });
                writes.extend(self.records.set_user(address, record));
            }
            self.write(writes).await?;
            self.write(notices).await?;
        }
        Ok(())
    }

    /// The record that follows the stored account.
    pub(crate) fn record_for(&self, address: &BareJid, user: &External) -> UserRecord {
        UserRecord::following(
            self.records.user(address),
            user,
            self.reading,
            self.host.random(),
        )
    }

    /// Carries out a plan, except for the removals that wait for an administrator.
    pub(crate) async fn update_access(
        &mut self,
        plan: Plan,
        listing: &Listing,
    ) -> Result<(), Error> {
        let is_held = |(address, _): &Update| {
            self.records
                .user(address)
                .is_some_and(|record| record.is_held)
        };
        let (held, new): (Vec<_>, Vec<_>) = plan.removals.into_iter().partition(is_held);
        let release = self
            .release(new.len(), held.len(), listing.users.is_empty())
            .await?;
        if listing.error.is_none() {
            let waiting = held.iter().chain(new.iter().filter(|_| !release.new));
            self.mark_held(waiting.map(|(address, _)| address).collect())
                .await?;
        }
        let new = new.into_iter().filter(|_| release.new);
        let held = held.into_iter().filter(|_| release.held);
        self.apply(&new.chain(plan.updates).chain(held).collect::<Vec<_>>())
            .await
    }

    /// Marks the removals of these users as waiting, and no others.
    async fn mark_held(&mut self, waiting: HashSet<&BareJid>) -> Result<(), Error> {
        let changed = self
            .records
            .users
            .iter()
            .filter(|(address, record)| record.is_held != waiting.contains(address));
        let changed: Vec<_> = changed.map(|(address, _)| address.clone()).collect();
        for batch in changed.chunks(PAGE_SIZE) {
            let toggle = |address| {
                let record = self.records.user(address)?.clone();
                self.records.set_user(
                    address,
                    Some(UserRecord {
                        is_held: !record.is_held,
                        ..record
                    }),
                )
            };
            let writes = batch.iter().filter_map(toggle).collect();
            self.write(writes).await?;
        }
        Ok(())
    }

    /// Changes accounts, then their groups, and last their records. So the next pass repeats an
    /// interrupted change.
    pub(crate) async fn apply(&mut self, updates: &[Update]) -> Result<(), Error> {
        let host = self.host;
        let deadline = self.deadline();
        for batch in updates.chunks(CONCURRENCY) {
            if !self.has_time(deadline)? {
                break;
            }
            let batch: Vec<_> = batch
                .iter()
                .filter(|update| !self.must_wait(update))
                .collect();
            let outcomes = join_all(batch.iter().map(|(address, user)| {
                let is_foreign = self.is_foreign(address);
                async move {
                    if is_foreign {
                        // The home changes the account. Only its groups change here.
                        Ok(Some(user.clone()))
                    } else {
                        mirror::apply(host, address, user)
                            .await
                            .map(|account| account.external)
                    }
                }
            }))
            .await;
            let mut changed = vec![];
            for ((address, _), outcome) in batch.into_iter().zip(outcomes) {
                match outcome {
                    Ok(user) => {
                        changed.extend(user.map(|user| (address, self.record_for(address, &user))))
                    }
                    Err(error) => {
                        // An administrator can have given the account another source.
                        if error == AccountError::Exists {
                            let writes = Vec::from_iter(self.records.set_user(address, None));
                            self.write(writes).await?;
                        }
                        self.skip_account(address, error)?;
                    }
                }
            }
            changed.retain(|(address, record)| {
                record.is_pending || self.records.user(address) != Some(record)
            });
            if host.options().sites.is_primary() {
                self.leave_groups(&mut changed).await?;
            }
            let mut writes = vec![];
            let mut notices = vec![];
            for (address, mut record) in changed {
                tracing::debug!(domain = self.domain, id = &*record.id, state = ?record.state, "the directory has changed an account");
                if record.is_active() {
                    for id in std::mem::take(&mut record.left_groups) {
                        self.change_members(&id, &[address.clone().into()], &[])
                            .await?;
                    }
                } else {
                    (record.version, record.text) = (0, 0);
                    writes.push(USER_SEARCH.remove(self.domain, address));
                }
                writes.extend(self.records.set_user(
                    address,
                    Some(UserRecord {
                        is_pending: false,
                        ..record
                    }),
                ));
                notices.push(SYNC_CHANGES.remove(self.domain, address));
            }
            self.write([writes, notices].concat()).await?;
        }
        Ok(())
    }

    /// Removes the users without access from all groups. Their records first note the groups that
    /// the directory does not restore.
    async fn leave_groups(&mut self, changed: &mut [(&BareJid, UserRecord)]) -> Result<(), Error> {
        let mut leaving = BTreeMap::<String, Vec<BareJid>>::new();
        let mut writes = vec![];
        for (address, record) in changed.iter_mut().filter(|(_, record)| !record.is_active()) {
            for id in groups::of_account(self.host, address).await? {
                if groups::get(self.host, &id)
                    .await?
                    .is_some_and(|group| !group.is_from_directory)
                {
                    record.left_groups.insert(id.id.clone());
                    writes.extend(self.records.set_user(
                        address,
                        Some(UserRecord {
                            is_pending: true,
                            ..record.clone()
                        }),
                    ));
                }
                leaving.entry(id.id).or_default().push((*address).clone());
            }
        }
        self.write(writes).await?;
        for (id, addresses) in leaving {
            self.change_members(&id, &[], &addresses).await?;
        }
        Ok(())
    }

    /// Changes the members of a group, if it still exists.
    async fn change_members(
        &self,
        id: &str,
        add: &[Member],
        remove: &[BareJid],
    ) -> Result<(), Error> {
        match groups::change_members(self.host, &GroupId::new(self.domain, id), add, remove).await {
            Err(GroupError::Store(error)) => Err(error.into()),
            _ => Ok(()),
        }
    }
}
