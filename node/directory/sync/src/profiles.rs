//! New accounts, and the profiles of changed entries.

use std::cmp::Reverse;
use std::collections::HashSet;

use futures_util::future::{join_all, try_join_all};
use jid::BareJid;
use muster_features::account::managed_profile::{CHARS_MAX, PhotoChange, Profile, media_type};
use muster_ldap::User;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::accounts::{AccountEnvironment, Change, mirror, records, stored};
use muster_proto::groups::clean_name;
use muster_proto::sasl::Credentials;

use crate::listing::{Listed, Listing, version};
use crate::pass::Pass;
use crate::records::{PAGE_SIZE, UserRecord};
use crate::{Error, Node, Reader, hash};

/// The profiles that are read one by one and then stored together.
const BATCH_SIZE: usize = 32;

/// A user whose profile was read.
struct Loaded<'a> {
    listed: &'a Listed,
    profile: Profile,
    photo: Option<Vec<u8>>,
    has_unusable_photo: bool,
    version: u64,
}

impl<N: Node> Pass<'_, N> {
    /// Creates the accounts of new users, and publishes the profiles of changed entries.
    pub(crate) async fn update_profiles(
        &mut self,
        listing: &Listing,
        reader: &mut impl Reader,
    ) -> Result<(), Error> {
        let new = self.unused_names(listing).await?;
        // One search reads a whole directory faster than one request for each user, but it cannot
        // continue in the next pass.
        let is_first_pass = new.len() > PAGE_SIZE.max(listing.users.len() / 2);
        if is_first_pass {
            self.create_from_listing(listing, &new, reader).await?;
        }
        let is_due = |listed: &&Listed| match self.records.user(&listed.address) {
            Some(record) => {
                record.is_active()
                    && *record.id == listed.user.id
                    && record.version != listed.version
            }
            None => new.contains(&listed.address),
        };
        let mut due: Vec<_> = listing.users.iter().filter(is_due).collect();
        due.sort_by_key(|listed| Reverse(listed.user.modified));
        let deadline = self.deadline();
        for batch in due.chunks(BATCH_SIZE) {
            if !self.has_time(deadline)? {
                break;
            }
            let mut loaded = vec![];
            for listed in batch {
                loaded.extend(
                    reader
                        .user(&listed.dn)
                        .await?
                        .and_then(|user| self.load(listed, user)),
                );
            }
            let (known, new): (Vec<_>, Vec<_>) = loaded
                .into_iter()
                .partition(|it| self.records.user(&it.listed.address).is_some());
            self.create(new).await?;
            self.publish(known).await?;
        }
        let max = self.settings.photo_bytes_max;
        for (address, _) in self
            .records
            .users
            .iter()
            .filter(|(_, it)| it.has_unusable_photo && it.is_active())
        {
            self.report.skip(
                address,
                format_args!(
                    "The photo is left out: it must be JPEG, PNG, GIF or WebP with at most {max} bytes."
                ),
            );
        }
        Ok(())
    }

    /// The new users whose names no account has ever had. The other new users get their
    /// accounts here, one by one.
    async fn unused_names<'a>(
        &mut self,
        listing: &'a Listing,
    ) -> Result<HashSet<&'a BareJid>, Error> {
        let is_new = |listed: &&Listed| {
            listed.user.is_active()
                && self.records.user(&listed.address).is_none()
                && self.is_home_of(listed)
        };
        let new: Vec<_> = listing.users.iter().filter(is_new).collect();
        let mut unused = HashSet::new();
        let mut used = vec![];
        let host = self.host;
        let mut free = self.free_accounts().await?;
        for batch in new.chunks(PAGE_SIZE) {
            let names = batch.iter().map(|listed| &listed.address);
            let existing = ACCOUNTS.get_many(self.domain, names).read(host).await?;
            let are_unused = try_join_all(
                batch
                    .iter()
                    .map(|listed| mirror::is_unused(host, &listed.address)),
            )
            .await?;
            for (listed, is_unused) in batch.iter().zip(are_unused) {
                let exists = existing
                    .iter()
                    .any(|(name, _)| name == listed.address.as_str());
                if is_unused
                    && !exists
                    && let Err(error) = mirror::check_unreserved(host, &listed.address)
                {
                    self.skip_account(&listed.dn, error)?;
                    continue;
                }
                if !exists && free == 0 {
                    self.report
                        .skip(&listed.dn, "The domain has reached its quota of accounts.");
                    continue;
                }
                free -= u64::from(!exists);
                // With sites, the registrar must grant each name.
                if is_unused && !exists && !host.options().sites.is_enabled() {
                    unused.extend([&listed.address])
                } else {
                    used.push((listed.address.clone(), listed.user.clone()))
                }
            }
        }
        self.apply(&used).await?;
        Ok(unused)
    }

    /// The number of further accounts that the quota of the domain allows.
    async fn free_accounts(&self) -> Result<u64, Error> {
        let Some(max) = self.quota().accounts_max else {
            return Ok(u64::MAX);
        };
        Ok(max.saturating_sub(ACCOUNTS.count(self.domain).read(self.host).await?))
    }

    async fn create_from_listing(
        &mut self,
        listing: &Listing,
        new: &HashSet<&BareJid>,
        reader: &mut impl Reader,
    ) -> Result<(), Error> {
        let mut result = Ok(());
        let create = async |page: Vec<Result<User, _>>| {
            let load = |user: User| {
                let address = user
                    .address(self.domain)
                    .filter(|it| new.contains(it) && self.records.user(it).is_none())?;
                self.load(&listing.users[listing.position(&address)?], user)
            };
            let loaded = page.into_iter().flatten().filter_map(load).collect();
            result = self.create(loaded).await;
            result.is_ok()
        };
        let listed = reader.users(true, create).await;
        result.and(listed.map_err(Error::from))
    }

    /// The profile of an entry, unless another user has taken its place since the listing.
    fn load<'a>(&self, listed: &'a Listed, user: User) -> Option<Loaded<'a>> {
        let version = version(&user);
        let entry = user.profile.filter(|_| user.id == listed.user.id)?;
        let text =
            |text: Option<String>| text.unwrap_or_default().chars().take(CHARS_MAX).collect();
        let profile = Profile {
            name: text(entry.display_name),
            given_name: text(entry.given_name),
            family_name: text(entry.family_name),
            mail: text(entry.mail.into_iter().next()),
        };
        let has_photo = entry.photo.is_some();
        let max = self.settings.photo_bytes_max;
        let photo = entry
            .photo
            .filter(|photo| photo.len() <= max && media_type(photo).is_some());
        Some(Loaded {
            listed,
            profile,
            has_unusable_photo: has_photo && photo.is_none() && max > 0,
            photo,
            version,
        })
    }

    /// The record of a user whose profile is published.
    fn published(&self, loaded: &Loaded<'_>, record: UserRecord) -> UserRecord {
        let Profile {
            name,
            given_name,
            family_name,
            mail,
        } = &loaded.profile;
        // A domain that turns the user search on needs the entries of all users.
        let is_searchable = self
            .host
            .options()
            .domain(self.domain)
            .is_some_and(|domain| domain.search);
        let [name, given, family, mail] =
            [name, given_name, family_name, mail].map(String::as_bytes);
        UserRecord {
            dn: hash(&[loaded.listed.dn.as_bytes()]),
            version: loaded.version,
            name: clean_name(&loaded.profile.name).into(),
            text: hash(&[name, given, family, mail, &[is_searchable.into()]]),
            photo: loaded.photo.as_ref().map_or(0, |photo| hash(&[photo])),
            has_unusable_photo: loaded.has_unusable_photo,
            ..record
        }
    }

    /// Creates accounts with unused names in two batches, without loading their sessions.
    ///
    /// The first batch claims the names by compare-and-set. Only the successful claims get data, so
    /// no other account is changed.
    async fn create(&mut self, new: Vec<Loaded<'_>>) -> Result<(), Error> {
        let host = self.host;
        let account = |loaded: &Loaded<'_>| Credentials::default().mirroring(&loaded.listed.user);
        let claim = |it: &Loaded<'_>| {
            stored::writes(&it.listed.address, Change::Mirror(&account(it), None), None)
        };
        self.write(new.iter().flat_map(claim).flatten().collect())
            .await?;
        let found = try_join_all(
            new.iter()
                .map(|loaded| mirror::read(host, &loaded.listed.address)),
        )
        .await?;
        let mut data = vec![];
        let mut writes = vec![];
        for (loaded, _) in new
            .iter()
            .zip(found)
            .filter(|(loaded, found)| *found == Some(account(loaded)))
        {
            let Listed { address, user, .. } = loaded.listed;
            let photo = loaded
                .photo
                .as_deref()
                .map_or(PhotoChange::Keep, PhotoChange::Set);
            data.push(records::new_account_write(address));
            data.extend(
                loaded
                    .profile
                    .first_writes(address, photo, host.options(), host.now()),
            );
            let record = self.published(loaded, self.record_for(address, user));
            writes.extend(self.records.set_user(address, Some(record)));
        }
        self.write(data).await?;
        self.write(writes).await
    }

    /// Sends changed profiles to the sessions of their accounts. A new version of an entry alone is
    /// noted only in memory.
    async fn publish(&mut self, known: Vec<Loaded<'_>>) -> Result<(), Error> {
        let mut requests = vec![];
        let mut changed = vec![];
        for loaded in &known {
            let address = &loaded.listed.address;
            let Some(old) = self.records.user(address) else {
                continue;
            };
            let new = self.published(loaded, old.clone());
            if new
                == (UserRecord {
                    version: new.version,
                    ..old.clone()
                })
            {
                self.records.set_user(address, Some(new));
                continue;
            }
            let photo = match &loaded.photo {
                Some(photo) if new.photo != old.photo || old.text == 0 => PhotoChange::Set(photo),
                None if old.photo != 0 => PhotoChange::Remove,
                _ => PhotoChange::Keep,
            };
            let is_same =
                (new.text, new.photo) == (old.text, old.photo) || self.is_foreign(address);
            let node = self.node;
            let request = (!is_same).then(|| loaded.profile.request(address, photo));
            requests.push(async move {
                if let Some(request) = request {
                    node.request(request).await
                } else {
                    Ok(())
                }
            });
            changed.push((address, new));
        }
        let mut writes = vec![];
        for ((address, record), outcome) in changed.into_iter().zip(join_all(requests).await) {
            match outcome {
                Ok(()) => writes.extend(self.records.set_user(address, Some(record))),
                Err(error) => self.report.skip(
                    address,
                    format_args!(
                        "The profile was not published: {error}. The next pass tries again."
                    ),
                ),
            }
        }
        self.write(writes).await
    }
}
