//! The users of a directory as one pass has listed them, with at most one entry for each address.

use std::collections::HashSet;

use jid::BareJid;
use muster_ldap::{Malformed, User};
use muster_proto::domains::Quota;
use muster_proto::sasl::External;

use crate::records::{Records, UserRecord};
use crate::{Reader, Report, external, hash};

/// The users that a pass reads. The listing of a larger directory counts as incomplete.
const USERS_MAX: usize = 2_000_000;
/// The users that a pass reads beyond the quota of accounts.
const SURPLUS_MAX: usize = 10_000;

/// A user without the profile.
pub(crate) struct Listed {
    pub(crate) address: BareJid,
    pub(crate) dn: Box<str>,
    pub(crate) user: External,
    /// See [`User::site`].
    pub(crate) site: Option<Box<str>>,
    /// See [`version`].
    pub(crate) version: u64,
}

/// A hash that changes with each change of an entry.
pub(crate) fn version(user: &User) -> u64 {
    hash(&[user.version.as_bytes(), &user.modified.to_le_bytes()])
}

/// The users of a directory.
#[derive(Default)]
pub(crate) struct Listing {
    /// Sorted by address.
    pub(crate) users: Vec<Listed>,
    /// The hashes of the ids and names of malformed entries.
    malformed: HashSet<u64>,
    /// Why the listing is incomplete.
    pub(crate) error: Option<muster_ldap::Error>,
}

impl Listing {
    /// Lists the users. Entries that cannot have an account go into the report.
    pub(crate) async fn read(
        reader: &mut impl Reader,
        domain: &str,
        quota: Quota,
        records: &Records,
        report: &mut Report,
    ) -> Self {
        let mut listing = Self::default();
        let users_max = quota.accounts_max.map_or(USERS_MAX, |max| {
            USERS_MAX.min(SURPLUS_MAX.saturating_add(max as usize))
        });
        let add = async |page: Vec<_>| {
            for entry in page {
                listing.add(entry, domain, report);
            }
            listing.users.len() + listing.malformed.len() <= users_max
        };
        let result = reader.users(false, add).await;
        let is_too_large = listing.users.len() + listing.malformed.len() > users_max;
        let too_large = || {
            muster_ldap::Error::Settings(format!(
                "more than {users_max} users match; narrow user_filter"
            ))
        };
        listing.error = result.err().or_else(|| is_too_large.then(too_large));
        listing.remove_ambiguous(records, report);
        listing
    }

    fn add(&mut self, entry: Result<User, Malformed>, domain: &str, report: &mut Report) {
        match entry.map(|user| (user.address(domain), user)) {
            Ok((Some(address), user)) => {
                self.users.push(Listed {
                    address,
                    version: version(&user),
                    user: external(&user),
                    dn: user.dn.into(),
                    site: user.site.map(Into::into),
                });
            }
            Ok((None, user)) => report.skip(
                user.dn,
                format_args!("The name {:?} cannot be part of an address.", user.name),
            ),
            Err(Malformed { dn, id, problem }) => {
                self.malformed
                    .extend(id.iter().chain([&dn]).map(|text| hash(&[text.as_bytes()])));
                report.skip(dn, format_args!("The entry {problem}."));
            }
        }
    }

    /// Of several entries with one address, only the entry that has the account already stays.
    fn remove_ambiguous(&mut self, records: &Records, report: &mut Report) {
        self.users
            .sort_unstable_by(|a, b| (&a.address, &a.user.id).cmp(&(&b.address, &b.user.id)));
        self.users
            .dedup_by(|a, b| a.address == b.address && a.user.id == b.user.id);
        let pairs = self
            .users
            .windows(2)
            .filter(|pair| pair[0].address == pair[1].address);
        let ambiguous: HashSet<_> = pairs.map(|pair| pair[0].address.clone()).collect();
        self.users.retain(|Listed { address, dn, user, .. }| {
            if ambiguous.is_empty() || !ambiguous.contains(address) {
                return true;
            }
            report.skip(dn, format_args!("Several entries have the address {address}, so none can log in with a password. Rename one."));
            records.user(address).is_some_and(|record| *record.id == user.id)
        });
    }

    /// The position of the user with this address.
    pub(crate) fn position(&self, address: &BareJid) -> Option<usize> {
        self.users
            .binary_search_by(|listed| listed.address.cmp(address))
            .ok()
    }

    /// The entry of the user who has this account.
    pub(crate) fn entry_of(&self, address: &BareJid, record: &UserRecord) -> Option<&Listed> {
        self.position(address)
            .map(|at| &self.users[at])
            .filter(|listed| listed.user.id == *record.id)
    }

    /// Whether the entry of this user exists, but cannot be read.
    pub(crate) fn is_malformed(&self, record: &UserRecord) -> bool {
        self.malformed.contains(&record.dn)
            || self.malformed.contains(&hash(&[record.id.as_bytes()]))
    }
}
