//! The login history: recent logins and failures of each account, with their reasons.
//!
//! A node records the attempts at its own listeners, and copies them to one other node. Three
//! tables have separate limits. So failures never displace successful logins, and guessed names
//! never displace the failures of real accounts.
//!
//! Twice a second, `Diagnostics` sends the *uncopied* records to the other node, which merges them
//! into its tables.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{from_bytes, to_bytes};
use muster_proto::machine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::printable;
use crate::overload::address_limits::network;
use crate::overload::eviction::EvictionOrder;

/// The reason for an attempt over a limit for failed logins.
pub const RATE_LIMITED: &str =
    "rate limit: too many logins have failed from this IP address or for this account";
/// The number of records of one account in a table. A further one replaces the oldest.
const PER_ACCOUNT_MAX: usize = 20;
/// The number of those failures that one IP address can have.
const FAILURES_PER_ADDRESS_MAX: usize = 8;
/// An attempt is counted in the record of an equal attempt that is at most this old.
const REPETITION_WINDOW: Duration = Duration::from_secs(10 * 60);
/// The number of records of each table that one message copies.
const COPIES_MAX: usize = 1_000;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Category {
    Successes,
    /// Failures of accounts that exist.
    Failures,
    /// Failures for names that the node has not found, or has not looked up.
    UnknownNames,
}

impl Category {
    const ALL: [Self; 3] = [Self::Successes, Self::Failures, Self::UnknownNames];

    /// The number of records in the table. Above it, the domain with the most records
    /// loses its oldest ones.
    fn records_max(self) -> usize {
        match self {
            Self::Successes => 50_000,
            Self::Failures => 10_000,
            Self::UnknownNames => 2_000,
        }
    }
}

/// An attempt to log in.
#[derive(Clone, Copy, Debug)]
pub struct LoginAttempt<'a> {
    /// The account that the client has named.
    pub account: &'a BareJid,
    /// The IP address of the client.
    pub address: IpAddr,
    /// The kind of the connection.
    pub transport: &'a str,
    /// The mechanism that the client has requested.
    pub mechanism: &'a str,
    /// The name that the client has given itself.
    pub client: Option<&'a str>,
}

/// The result of an attempt.
#[derive(Clone, Copy, Debug)]
pub enum LoginResult<'a> {
    /// The client has authenticated.
    Succeeded,
    /// The client that has authenticated has bound or resumed this resource.
    Bound(&'a str),
    /// The attempt has failed.
    Failed {
        /// The reason, for operators.
        reason: &'a str,
        /// Whether the account is known to exist.
        exists: bool,
    },
}

/// A login or a failure. Equal attempts that are less than ten minutes apart share a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginRecord {
    /// The time of the last attempt, in milliseconds since 1970.
    pub at: u64,
    /// The time of the first attempt, in milliseconds since 1970.
    pub since: u64,
    /// The number of attempts.
    pub count: u32,
    /// The node that had the connection.
    pub node: String,
    /// The IP address of the client.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// `STARTTLS`, `direct TLS`, `TCP without TLS`, `WebSocket`, `BOSH` or `dashboard`.
    pub transport: String,
    /// The SASL mechanism, or `password` for the dashboard.
    pub mechanism: String,
    /// The name that the client has given itself.
    pub client: Option<String>,
    /// The resource of the last session.
    pub resource: Option<String>,
    /// The reason of the failure. Null: the login has succeeded.
    pub failure: Option<String>,
}

impl LoginRecord {
    /// Whether two records describe equal attempts.
    fn is_like(&self, other: &Self) -> bool {
        (
            &self.node,
            self.address,
            &self.transport,
            &self.mechanism,
            &self.client,
            &self.failure,
        ) == (
            &other.node,
            other.address,
            &other.transport,
            &other.mechanism,
            &other.client,
            &other.failure,
        )
    }

    /// Adds this record to a list. Of two copies of one record, the list keeps the later one.
    pub fn merge_into(self, records: &mut Vec<Self>) {
        let progress = |it: &Self| (it.count, it.resource.is_some());
        match records
            .iter_mut()
            .find(|known| known.since == self.since && known.is_like(&self))
        {
            Some(known) if progress(known) > progress(&self) => {}
            Some(known) => *known = self,
            None => records.push(self),
        }
    }
}

/// Records of one account, for another node or for a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoginCopy {
    /// The account.
    pub account: String,
    category: Category,
    records: Vec<LoginRecord>,
}

/// The records of one account in a table.
struct AccountRecords {
    /// A list of [`LoginRecord`], oldest first. The encoding takes a third of its memory.
    encoded: Box<[u8]>,
    /// The first and the last [`LoginRecord::at`].
    oldest: u64,
    newest: u64,
    /// The records from this time on must be copied.
    uncopied_since: Option<u64>,
}

impl AccountRecords {
    /// `None`: the list is empty.
    fn new(records: &[LoginRecord], uncopied_since: Option<u64>) -> Option<Self> {
        let oldest = records.first()?.at;
        let newest = records.last()?.at;
        Some(Self {
            encoded: to_bytes(&records)?.as_slice().into(),
            oldest,
            newest,
            uncopied_since,
        })
    }

    fn records(&self) -> Vec<LoginRecord> {
        from_bytes(&self.encoded).expect("this process has encoded the records")
    }
}

/// Sorts the records of one account, and removes the oldest ones above the limits.
fn trim(records: &mut Vec<LoginRecord>) {
    records.sort_by_key(|record| record.at);
    for index in (0..records.len()).rev() {
        let record = &records[index];
        let newer = &records[index + 1..];
        // `network` is the address itself for IPv4, and its network of 64 bits for IPv6.
        let is_neighbour = |other: &&LoginRecord| network(other.address) == network(record.address);
        if newer.len() >= PER_ACCOUNT_MAX
            || record.failure.is_some()
                && newer.iter().filter(is_neighbour).count() >= FAILURES_PER_ADDRESS_MAX
        {
            records.remove(index);
        }
    }
}

/// The records of one [`Category`].
#[derive(Default)]
struct LoginTable {
    accounts: HashMap<Arc<str>, AccountRecords>,
    /// The accounts by the time of their last attempt.
    by_age: EvictionOrder,
    /// The number of records.
    len: usize,
    /// The accounts with records that must be copied, the most urgent first.
    uncopied: VecDeque<Arc<str>>,
}

impl LoginTable {
    /// Returns the name, the records and [`AccountRecords::uncopied_since`].
    fn remove(&mut self, account: &str) -> Option<(Arc<str>, Vec<LoginRecord>, Option<u64>)> {
        let (name, entry) = self.accounts.remove_entry(account)?;
        let records = entry.records();
        self.by_age
            .remove(name.clone(), entry.newest, records.len());
        self.len -= records.len();
        Some((name, records, entry.uncopied_since))
    }

    /// Changes the records of an account, and applies the limits. Returns the name of the account.
    fn change(
        &mut self,
        account: &str,
        max: usize,
        change: impl FnOnce(&mut Vec<LoginRecord>),
    ) -> Arc<str> {
        let (name, mut records, uncopied_since) = self
            .remove(account)
            .unwrap_or_else(|| (account.into(), Vec::new(), None));

        change(&mut records);
        trim(&mut records);

        if let Some(entry) = AccountRecords::new(&records, uncopied_since) {
            self.len += records.len();
            self.by_age
                .insert(name.clone(), entry.newest, records.len());
            self.accounts.insert(name.clone(), entry);
        }

        // `first` is the account with the oldest last attempt in the domain with the most records.
        // It loses all its records in this table.
        while self.len > max
            && let Some(oldest) = self.by_age.first()
        {
            self.remove(&oldest);
        }
        name
    }

    /// Adds an attempt. A record with the count 0 only names the resource of the
    /// last equal attempt.
    fn add(&mut self, account: &str, max: usize, new: LoginRecord) {
        let at = new.at;
        let name = self.change(account, max, |records| {
            let is_repeated = |old: &&mut LoginRecord| {
                Duration::from_millis(old.at.abs_diff(new.at)) < REPETITION_WINDOW
                    && old.is_like(&new)
            };
            match records.iter_mut().rfind(is_repeated) {
                Some(old) => {
                    old.at = new.at;
                    old.count = old.count.saturating_add(new.count);
                    old.resource = new.resource.or(old.resource.take());
                }
                None if new.count > 0 => records.push(new),
                None => {}
            }
        });

        let Some(AccountRecords { uncopied_since, .. }) = self.accounts.get_mut(account) else {
            return;
        };
        let was_copied = uncopied_since.is_none();
        *uncopied_since = Some(uncopied_since.map_or(at, |since| since.min(at)));
        if was_copied {
            self.uncopied.push_front(name);
            self.uncopied.truncate(max);
        }
    }

    /// Adds about [`COPIES_MAX`] records that are not copied yet to `copies`, and
    /// marks them as copied.
    fn take_uncopied(&mut self, category: Category, copies: &mut Vec<LoginCopy>) {
        let mut count = 0;
        while count < COPIES_MAX
            && let Some(account) = self.uncopied.pop_front()
        {
            if let Some(entry) = self.accounts.get_mut(&account)
                && let Some(since) = entry.uncopied_since.take()
            {
                let records: Vec<_> = entry
                    .records()
                    .into_iter()
                    .filter(|it| it.at >= since)
                    .collect();
                count += records.len();
                copies.push(LoginCopy {
                    account: account.to_string(),
                    category,
                    records,
                });
            }
        }
    }
}

/// A node's part of the login history: its own records, and copies from other nodes.
#[derive(Default)]
pub struct LoginHistory {
    /// Not set: nothing is recorded.
    settings: OnceLock<HistorySettings>,
    tables: Mutex<[LoginTable; 3]>,
}

struct HistorySettings {
    /// The name of this node.
    node: String,
    /// The lifetime of a record.
    lifetime: Duration,
}

impl LoginHistory {
    pub(crate) fn turn_on(&self, node: &str, days: u16) {
        if days > 0 {
            self.settings.get_or_init(|| HistorySettings {
                node: node.to_owned(),
                lifetime: DAY * u32::from(days),
            });
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.settings.get().is_some()
    }

    /// Adds an attempt. The work is the same whether the account exists or not.
    pub(super) fn record(
        &self,
        attempt: &LoginAttempt<'_>,
        result: LoginResult<'_>,
        now: Timestamp,
    ) {
        let Some(HistorySettings { node, .. }) = self.settings.get() else {
            return;
        };

        let (count, resource, failure) = match result {
            LoginResult::Succeeded => (1, None, None),
            LoginResult::Bound(resource) => (0, Some(printable(resource)), None),
            LoginResult::Failed { reason, .. } => (1, None, Some(printable(reason))),
        };
        let record = LoginRecord {
            at: now.0,
            since: now.0,
            count,
            node: node.clone(),
            address: attempt.address.to_canonical(),
            transport: attempt.transport.to_owned(),
            mechanism: printable(attempt.mechanism),
            client: attempt.client.map(printable),
            resource,
            failure,
        };

        let account = attempt.account.as_str();
        let mut tables = self.tables.lock();
        let is_in = |category: Category| tables[category as usize].accounts.contains_key(account);
        let category = match result {
            LoginResult::Succeeded | LoginResult::Bound(_) => Category::Successes,
            LoginResult::Failed { exists, .. } => {
                // `|` evaluates all operands, so the time does not reveal whether
                // the account exists.
                if exists | is_in(Category::Successes) | is_in(Category::Failures) {
                    Category::Failures
                } else {
                    Category::UnknownNames
                }
            }
        };
        tables[category as usize].add(account, category.records_max(), record);
    }

    /// The records of an account that this node has.
    pub fn of(&self, account: &str) -> Vec<LoginRecord> {
        let oldest = self.oldest(crate::runtime::clock::now());
        let tables = self.tables.lock();
        let entries = tables
            .iter()
            .filter_map(|table| table.accounts.get(account));
        entries
            .flat_map(AccountRecords::records)
            .filter(|record| record.at >= oldest)
            .collect()
    }

    /// All records.
    pub fn export(&self) -> Vec<LoginCopy> {
        let mut copies = Vec::new();
        for (category, table) in Category::ALL.into_iter().zip(self.tables.lock().iter()) {
            for (account, entry) in &table.accounts {
                copies.push(LoginCopy {
                    account: account.to_string(),
                    category,
                    records: entry.records(),
                });
            }
        }
        copies
    }

    /// Adds records of another node, or of an earlier process.
    pub fn merge(&self, copies: Vec<LoginCopy>) {
        for LoginCopy {
            account,
            category,
            records,
        } in copies.into_iter().filter(|_| self.is_on())
        {
            self.tables.lock()[category as usize].change(
                &account,
                category.records_max(),
                |known| {
                    for record in records {
                        record.merge_into(known);
                    }
                },
            );
        }
    }

    /// The next records that no other node has got from this one.
    pub(super) fn take_uncopied(&self) -> Vec<LoginCopy> {
        let mut copies = Vec::new();
        for (category, table) in Category::ALL.into_iter().zip(self.tables.lock().iter_mut()) {
            table.take_uncopied(category, &mut copies);
        }
        copies
    }

    /// Marks all records as not copied.
    /// Called when the other members have changed, because the node with the copies may be gone.
    pub(super) fn copy_again(&self) {
        for table in self.tables.lock().iter_mut() {
            for entry in table.accounts.values_mut() {
                entry.uncopied_since = Some(0);
            }
            let mut accounts = Vec::from_iter(
                table
                    .accounts
                    .iter()
                    .map(|(name, it)| (it.newest, name.clone())),
            );
            accounts.sort_unstable();
            table.uncopied = accounts
                .into_iter()
                .rev()
                .map(|(_, account)| account)
                .collect();
        }
    }

    /// Removes the records that have exceeded their lifetime.
    pub(super) fn expire(&self, now: Timestamp) {
        let oldest = self.oldest(now);
        for table in self.tables.lock().iter_mut() {
            let has_old = |(_, it): &(_, &AccountRecords)| it.oldest < oldest;
            let due: Vec<_> = table
                .accounts
                .iter()
                .filter(has_old)
                .map(|(name, _)| Arc::clone(name))
                .collect();
            for account in due {
                table.change(&account, usize::MAX, |records| {
                    records.retain(|it| it.at >= oldest)
                });
            }
        }
    }

    pub(super) fn erase(&self, account: &str) {
        for table in self.tables.lock().iter_mut() {
            drop(table.remove(account));
        }
    }

    /// Forgets all records. A node that was cut off may have missed the removal of accounts.
    pub(crate) fn clear(&self) {
        *self.tables.lock() = Default::default();
    }

    /// The time of the oldest record that has not expired.
    fn oldest(&self, now: Timestamp) -> u64 {
        self.settings
            .get()
            .map_or(0, |settings| now.before(settings.lifetime).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JULIET: &str = "juliet@capulet.lit";
    const WRONG: LoginResult<'_> = LoginResult::Failed {
        reason: "wrong",
        exists: true,
    };

    fn history(node: &str) -> LoginHistory {
        let history = LoginHistory::default();
        history.turn_on(node, 1);
        history
    }

    /// Records an attempt from the IP address with this number. Each mechanism gets its own record.
    fn attempt(
        history: &LoginHistory,
        account: &str,
        address: u32,
        mechanism: &str,
        result: LoginResult<'_>,
    ) {
        let account = &BareJid::new(account).unwrap();
        let address = IpAddr::from(address.to_be_bytes());
        let attempt = LoginAttempt {
            account,
            address,
            transport: "BOSH",
            mechanism,
            client: None,
        };
        history.record(&attempt, result, crate::runtime::clock::now());
    }

    #[test]
    fn an_attacker_displaces_neither_successes_nor_the_failures_of_others() {
        let history = history("a");
        attempt(&history, JULIET, 1, "PLAIN", LoginResult::Succeeded);
        attempt(&history, JULIET, 1, "PLAIN", WRONG);
        for number in 0..2_500 {
            attempt(&history, JULIET, 2, &format!("M{number}"), WRONG);
            let unknown = LoginResult::Failed {
                reason: "unknown",
                exists: false,
            };
            attempt(
                &history,
                &format!("u{number}@capulet.lit"),
                2,
                "PLAIN",
                unknown,
            );
        }
        assert_eq!(
            history.tables.lock().each_ref().map(|it| it.len),
            [1, 1 + FAILURES_PER_ADDRESS_MAX, 2_000]
        );
        assert_eq!(
            history.tables.lock().each_ref().map(|it| it.uncopied.len()),
            [1, 1, 2_000]
        );
        assert_eq!(
            history
                .of(JULIET)
                .iter()
                .filter(|record| record.mechanism == "PLAIN")
                .count(),
            2
        );
        for address in 0..100 {
            attempt(&history, JULIET, address, "PLAIN", WRONG);
        }
        assert_eq!(history.of(JULIET).len(), 1 + PER_ACCOUNT_MAX);
        history.expire(crate::runtime::clock::now().after(DAY + Duration::from_millis(1)));
        assert!(
            history
                .tables
                .lock()
                .iter()
                .all(|table| table.len == 0 && table.by_age.first().is_none())
        );
    }

    #[test]
    fn equal_attempts_share_a_record_also_in_its_copy() {
        let one = history("a");
        let other = history("b");
        for result in [
            LoginResult::Succeeded,
            LoginResult::Succeeded,
            LoginResult::Bound("phone"),
        ] {
            attempt(&one, JULIET, 1, "PLAIN", result);
            other.merge(one.take_uncopied());
        }
        let copies = other.of(JULIET);
        assert_eq!(
            (copies.len(), copies[0].count, copies[0].resource.as_deref()),
            (1, 2, Some("phone"))
        );
        assert!(one.take_uncopied().is_empty() && other.take_uncopied().is_empty());
        other.copy_again();
        assert_eq!(other.take_uncopied()[0].records, copies);
    }

    #[test]
    fn a_domain_displaces_only_its_own_records() {
        let history = history("a");
        let unknown = LoginResult::Failed {
            reason: "unknown",
            exists: false,
        };
        attempt(&history, JULIET, 1, "PLAIN", unknown);
        for number in 0..2_500 {
            attempt(
                &history,
                &format!("u{number}@montague.lit"),
                2,
                "PLAIN",
                unknown,
            )
        }
        assert_eq!(
            [JULIET, "u0@montague.lit"].map(|account| history.of(account).len()),
            [1, 0]
        );
    }
}
