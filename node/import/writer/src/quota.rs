//! Refuses a command that would exceed a quota of accounts or rooms, before its first write.
//!
//! A source has its accounts, groups and rooms before all other records. They wait in a temporary
//! file until all are counted.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_import::{Progress, Record};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::imported::IMPORTED;
use muster_proto::options::HostKind;
use muster_proto::room::ROOMS;
use muster_proto::room::import::ImportedRoom;

use crate::parts::Part;
use crate::spool::{Position, Spool};
use crate::{CONCURRENT_MAX, Import, ImportError, Result, Target, rooms};

/// A quota of accounts or rooms, and its present use.
struct QuotaUse {
    domain: String,
    /// `accounts` or `rooms`.
    unit: &'static str,
    max: u64,
    used: u64,
}

impl QuotaUse {
    /// The quota of a domain or a conference service, if it has one.
    async fn of(target: &Target<'_>, host: &str) -> Result<Option<Self>> {
        let found = target.host.options().domains.find(host);
        let Some((domain, quota, kind)) = found.map(|(it, kind)| (it.name.clone(), it.quota, kind))
        else {
            return Ok(None);
        };
        let (unit, max, count) = match kind {
            HostKind::Users => ("accounts", quota.accounts_max, ACCOUNTS.count(host)),
            HostKind::Rooms => ("rooms", quota.rooms_max, ROOMS.count(host)),
            HostKind::PubSub | HostKind::Upload => return Ok(None),
        };
        let Some(max) = max else { return Ok(None) };

        Ok(Some(Self {
            domain,
            unit,
            max,
            used: target.read(count).await?,
        }))
    }

    /// A domain that is above a lowered quota keeps what it has, so a command that
    /// adds nothing fits.
    fn fits(&self, new: u64) -> bool {
        new == 0 || self.used + new <= self.max
    }
}

/// Checks that domains and conference services have space for further accounts or rooms. `new` has
/// their numbers, by host.
///
/// # Errors
/// A quota is too small: the text has the numbers and the remedy for each such quota. Or
/// the store has failed.
pub async fn check_quotas(target: &Target<'_>, new: &BTreeMap<&str, u64>) -> Result {
    let mut reasons = String::new();
    for (host, &count) in new {
        let exceeded = QuotaUse::of(target, host)
            .await?
            .filter(|quota| !quota.fits(count));
        let Some(QuotaUse {
            domain,
            unit,
            max,
            used,
        }) = exceeded
        else {
            continue;
        };

        let needed = used + count;
        let is_stored = target
            .host
            .options()
            .domain(&domain)
            .is_some_and(|it| it.is_stored);
        let remedy = if is_stored {
            format!(
                "with `muster domain set {domain} --set quota.{unit}_max={needed}`",
                domain = muster_shell::quote(&domain)
            )
        } else {
            format!("with quota.{unit}_max = {needed} in its [[domain]]")
        };
        reasons += &format!(
            " {domain} has {used} {unit} and would get {count} more, but its quota is {max}. Raise it {remedy}."
        );
    }

    if reasons.is_empty() {
        Ok(())
    } else {
        Err(ImportError::Refused(format!(
            "a quota is too small, so nothing was written.{reasons} Or choose fewer addresses with --only"
        )))
    }
}

/// The first chunks of a source, which wait for the check of the quotas.
#[derive(Default)]
pub(super) struct HeldChunks {
    spool: Spool,
    /// The place of each chunk in the spool, and the progress after it.
    chunks: Vec<(Position, Progress)>,
    /// The accounts and rooms that can be imported, by host.
    addresses: BTreeMap<String, BTreeSet<BareJid>>,
}

impl HeldChunks {
    /// Keeps a chunk of accounts, groups or rooms. Returns the parts of any other chunk.
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn hold(
        &mut self,
        import: &Import<'_>,
        parts: Vec<Part>,
        progress: Progress,
    ) -> Result<Vec<Part>> {
        let mut records = Vec::new();
        let mut others = Vec::new();
        for part in parts {
            if let Some(address) = import.counted_address(&part) {
                self.addresses
                    .entry(address.domain().as_str().to_owned())
                    .or_default()
                    .insert(address);
            }
            match part {
                Part::Account(account) => records.push(Record::Account(account)),
                Part::Group(group) => {
                    import.note_displayed(&group);
                    records.push(Record::Group(group));
                }
                Part::Room(room) => records.push(Record::Room(room)),
                other => others.push(other),
            }
        }

        if !records.is_empty() {
            self.chunks.push((self.spool.push(&records)?, progress));
        }
        Ok(others)
    }

    /// Checks the quotas, and then imports the chunks. Calls `progress` after each one.
    ///
    /// # Errors
    /// A quota would be exceeded, the temporary file cannot be read, or the target refuses a write.
    pub async fn release(self, import: &Import<'_>, progress: impl Fn(Progress)) -> Result {
        import.check_quotas(self.addresses).await?;

        let part = |record| match record {
            Record::Account(account) => Some(Part::Account(account)),
            Record::Group(group) => Some(Part::Group(group)),
            Record::Room(room) => Some(Part::Room(room)),
            _ => None,
        };
        for (position, after) in self.chunks {
            let records: Vec<Record> = self.spool.read(Some(position))?;
            import
                .import_parts(records.into_iter().filter_map(part).collect())
                .await?;
            import.target.flush().await?;
            progress(after);
        }
        Ok(())
    }
}

impl Import<'_> {
    /// The address of an account or a room that the source has a usable record of.
    fn counted_address(&self, part: &Part) -> Option<BareJid> {
        match part {
            Part::Account(account) => {
                let address = self.hosted(&account.address, HostKind::Users).ok()?;
                self.can_log_in(&address, account).then_some(address)
            }
            Part::Room(source) => {
                let address = self.hosted(&source.address, HostKind::Rooms).ok()?;
                let mut room = ImportedRoom::new(address.clone(), "");
                self.configure(&mut room, source);
                room.room().is_persistent().then_some(address)
            }
            _ => None,
        }
    }

    async fn check_quotas(&self, addresses: BTreeMap<String, BTreeSet<BareJid>>) -> Result {
        let mut new = BTreeMap::new();
        for (host, all) in &addresses {
            // The exact count needs queries for each address.
            if QuotaUse::of(&self.target, host)
                .await?
                .is_none_or(|quota| quota.fits(all.len() as u64))
            {
                continue;
            }
            let count: &mut u64 = new.entry(host.as_str()).or_default();
            for some in Vec::from_iter(all).chunks(CONCURRENT_MAX) {
                let added =
                    try_join_all(some.iter().map(|address| self.would_add(address))).await?;
                *count += added.into_iter().map(u64::from).sum::<u64>();
            }
        }
        check_quotas(&self.target, &new).await
    }

    /// Whether this run would add an address to the list that its quota counts.
    async fn would_add(&self, address: &BareJid) -> Result<bool> {
        let host = address.domain().as_str();
        let is_free = match self.options().host(host) {
            Some(HostKind::Users) => {
                !self
                    .target
                    .read(ACCOUNTS.contains(host, address.as_str()))
                    .await?
                    && self.free_name(address).await?.refusal.is_none()
            }
            // A room of an earlier run does not return after its removal.
            _ => {
                !self.target.read(ROOMS.contains(host, address)).await?
                    && !self
                        .target
                        .read(IMPORTED.contains(address, rooms::SECRET))
                        .await?
            }
        };
        Ok(is_free && self.target.site_refusal(address).await?.is_none())
    }

    /// Counts the bytes of an imported file, and warns if the files of its domain exceed
    /// the quota of uploads.
    pub(super) fn count_upload(&self, owner: &str, bytes: u64) {
        let name = owner.rsplit_once('@').map_or(owner, |(_, domain)| domain);
        let Some(max) = self
            .options()
            .domain(name)
            .and_then(|it| it.quota.upload_bytes_max)
        else {
            return;
        };

        let mut totals = self.upload_bytes.borrow_mut();
        let total = totals.entry(name.to_owned()).or_default();
        *total = total.saturating_add(bytes);
        if *total > max {
            self.report.warn(format!(
                "The files of {name} exceed its quota.upload_bytes_max of {max} bytes. They are all imported, \
                 and only later uploads count for that quota."
            ));
        }
    }
}
