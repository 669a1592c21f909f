//! Complete listings of users and groups, page by page (RFC 2696).
//!
//! A listing is complete only after `next_page` has returned `Ok(None)`. After an error it
//! never returns that.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ldap3::Scope;
use time::OffsetDateTime;

use crate::connection::{Connection, Page, REFERRALS_MAX, Search};
use crate::entry::{Entry, VALUE_OVERHEAD_BYTES};
use crate::group::{Range, primary_number};
use crate::message::{Budget, Paging};
use crate::{Dn, Error, Group, Malformed, Member, Preset, Settings, User};

/// The entries of a page without photos and members. OpenLDAP allows 500 by default, and
/// Active Directory 1,000.
const SMALL_ENTRIES_PER_PAGE: u16 = 500;
/// The entries of a page with photos.
const PROFILES_PER_PAGE: u16 = 100;
/// The entries of a page with members.
const GROUPS_PER_PAGE: u16 = 25;
/// The size of one answer.
const PAGE_BYTES_MAX: usize = 64 << 20;
/// The memory for the users or the groups of one listing. Profiles do not count, because no
/// caller keeps them.
const LISTING_BYTES_MAX: usize = 256 << 20;
/// The memory of a user or a group in addition to its texts.
const ENTRY_OVERHEAD_BYTES: usize = 160;
/// The number of pages and ranges of one listing.
pub(crate) const PAGES_MAX: usize = 20_000;
/// The seconds for which one listing waits for the server in total.
const LISTING_SECONDS_MAX: usize = 900;
/// The maximum number of entries in one answer. A server without paging sends all entries at once.
const ENTRIES_MAX: usize = 100_000;
/// The maximum number of members of one group.
const MEMBERS_MAX: u64 = 1_000_000;
/// A page may take this many times as long as a step of a login.
const PAGE_TIMEOUTS: u32 = 3;

/// The users to list.
#[derive(Clone, Copy, Debug, Default)]
pub struct UserQuery {
    /// Only users whose entry has changed at or after this time of the server's clock. Allow for
    /// skew and replication.
    pub changed_since: Option<SystemTime>,
    /// Whether users come with their [`crate::Profile`], which includes the photo.
    pub profiles: bool,
}

/// A connection to one server for listings. After an error, get a new one from
/// [`crate::Directory::reader`].
pub struct Reader {
    link: Link,
    settings: Arc<Settings>,
    url: String,
}

/// The connection of a reader.
struct Link {
    connection: Connection,
    timeout: Duration,
    referrals: Vec<String>,
    usage: Usage,
    is_cancelled: Arc<AtomicBool>,
}

/// The resources that the current listing has used.
struct Usage {
    memory: Budget,
    pages: usize,
    waited: Duration,
}

impl Usage {
    fn new() -> Self {
        Self {
            memory: Budget::new(LISTING_BYTES_MAX),
            pages: 0,
            waited: Duration::ZERO,
        }
    }

    /// Counts an entry. `bytes` returns the length of its texts.
    fn add_entry<T>(
        &mut self,
        entry: &Result<T, Malformed>,
        bytes: fn(&T) -> usize,
    ) -> Result<(), Error> {
        let of_malformed = |it: &Malformed| it.dn.len() + it.id.as_ref().map_or(0, String::len);
        self.memory
            .spend(ENTRY_OVERHEAD_BYTES + entry.as_ref().map_or_else(of_malformed, bytes))
    }

    fn add_members(&mut self, members: &[Member]) -> Result<(), Error> {
        let bytes = |member: &Member| match member {
            Member::Dn(dn) => dn.as_str().len(),
            Member::Name(name) => name.len(),
        };
        self.memory.spend(
            members
                .iter()
                .map(|member| VALUE_OVERHEAD_BYTES + bytes(member))
                .sum(),
        )
    }
}

/// The position in a paged search.
struct Cursor<'a> {
    search: Search<'a>,
    size: u16,
    /// The cookie of the next page. `None`: the search is complete.
    next: Result<Option<Vec<u8>>, Error>,
}

/// A listing of users. Disabled users are included.
pub struct Users<'a> {
    link: &'a mut Link,
    settings: &'a Settings,
    cursor: Cursor<'a>,
    profiles: bool,
}

/// A listing of groups.
pub struct Groups<'a> {
    link: &'a mut Link,
    settings: &'a Settings,
    cursor: Cursor<'a>,
    /// The users of each primary group, by its number. Read before the first page.
    primary: Option<HashMap<i64, Vec<Member>>>,
}

impl Reader {
    pub(crate) fn new(connection: Connection, settings: Arc<Settings>, url: String) -> Self {
        let link = Link {
            connection,
            timeout: settings.timeout() * PAGE_TIMEOUTS,
            referrals: Vec::new(),
            usage: Usage::new(),
            is_cancelled: Arc::default(),
        };
        Self {
            link,
            settings,
            url,
        }
    }

    /// Makes each search fail with [`Error::Cancelled`] once this flag is set. So a listing ends
    /// after its current page.
    pub fn cancelled_by(mut self, flag: Arc<AtomicBool>) -> Self {
        self.link.is_cancelled = flag;
        self
    }

    /// The URL of the server.
    pub fn server(&self) -> &str {
        &self.url
    }

    /// Some URLs of subtrees on other servers, which listings have left out. Active Directory
    /// always names some.
    pub fn referrals(&self) -> &[String] {
        &self.link.referrals
    }

    /// Begins a listing of users.
    pub fn users(&mut self, query: UserQuery) -> Users<'_> {
        let settings = &*self.settings;
        let attribute = match settings.preset {
            Preset::Openldap => "modifyTimestamp",
            Preset::ActiveDirectory => "whenChanged",
        };
        let filter = match query.changed_since {
            Some(time) => format!(
                "(&{}({attribute}>={}))",
                settings.user_filter,
                generalized_time(time)
            ),
            None => settings.user_filter.clone(),
        };
        let size = if query.profiles {
            PROFILES_PER_PAGE
        } else {
            SMALL_ENTRIES_PER_PAGE
        };
        let cursor = Cursor::new(
            &settings.user_base,
            filter,
            User::attributes(settings, query.profiles),
            size,
        );
        self.link.usage = Usage::new();
        Users {
            link: &mut self.link,
            settings,
            cursor,
            profiles: query.profiles,
        }
    }

    /// The user with this [`User::dn`], with the profile. `None`: there is no such user any more.
    ///
    /// # Errors
    /// The server gave no answer.
    pub async fn user(&mut self, dn: &str) -> Result<Option<Result<User, Malformed>>, Error> {
        let settings = &*self.settings;
        let filter = settings.user_filter.clone();
        let search = Search {
            filter,
            bytes_max: PAGE_BYTES_MAX,
            ..Search::entry(dn, User::attributes(settings, true))
        };
        self.link.usage = Usage::new();
        match self.link.search(&search, None).await {
            Err(Error::NoBase(_)) => Ok(None),
            page => Ok(page?
                .entries
                .first()
                .map(|entry| User::read(entry, settings, true))),
        }
    }

    /// Begins a listing of groups.
    pub fn groups(&mut self) -> Groups<'_> {
        let settings = &*self.settings;
        let filter = settings.group_filter.clone();
        let attributes = Group::attributes(settings);
        let cursor = Cursor::new(&settings.group_base, filter, attributes, GROUPS_PER_PAGE);
        self.link.usage = Usage::new();
        Groups {
            link: &mut self.link,
            settings,
            cursor,
            primary: None,
        }
    }
}

impl Users<'_> {
    /// The next users. A page can be empty. `None`: the listing is complete.
    ///
    /// # Errors
    /// The listing is incomplete: the server failed, or ended the search at a limit.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Result<User, Malformed>>>, Error> {
        let Some(entries) = self.cursor.next_page(self.link).await? else {
            return Ok(None);
        };
        let bytes = |it: &User| {
            it.dn.len() + it.id.len() + it.name.len() + it.site.as_ref().map_or(0, String::len)
        };
        let users: Vec<_> = entries
            .into_iter()
            .map(|entry| User::read(&entry, self.settings, self.profiles))
            .collect();
        let counted = users
            .iter()
            .try_for_each(|user| self.link.usage.add_entry(user, bytes));
        counted.inspect_err(|error| self.cursor.next = Err(error.clone()))?;
        Ok(Some(users))
    }
}

impl Groups<'_> {
    /// The next groups. A page can be empty. `None`: the listing is complete.
    ///
    /// # Errors
    /// The listing is incomplete: the server failed, or ended the search at a limit.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Result<Group, Malformed>>>, Error> {
        let page = self.read_page().await;
        page.inspect_err(|error| self.cursor.next = Err(error.clone()))
    }

    async fn read_page(&mut self) -> Result<Option<Vec<Result<Group, Malformed>>>, Error> {
        // OpenLDAP keeps one paged search for each connection, so this search cannot run
        // between two pages.
        if self.primary.is_none() {
            self.primary = Some(self.primary_groups().await?);
        }
        let Some(entries) = self.cursor.next_page(self.link).await? else {
            return Ok(None);
        };
        let mut groups = Vec::new();
        for entry in entries {
            let mut group = Group::read(&entry, self.settings);
            let bytes = |it: &Group| {
                it.dn.len()
                    + it.id.len()
                    + it.name.len()
                    + it.description.as_ref().map_or(0, String::len)
            };
            self.link.usage.add_entry(&group, bytes)?;
            if let Ok(group) = &mut group {
                self.link.usage.add_members(&group.members)?;
                group.members.extend(self.ranges(&entry).await?);
                let users =
                    primary_number(&entry).and_then(|number| self.primary.as_ref()?.get(&number));
                self.link
                    .usage
                    .add_members(users.map_or(&[], Vec::as_slice))?;
                group.members.extend(users.into_iter().flatten().cloned());
            }
            groups.push(group);
        }
        Ok(Some(groups))
    }

    /// A group does not list the users whose primary group it is.
    async fn primary_groups(&mut self) -> Result<HashMap<i64, Vec<Member>>, Error> {
        let attribute = match self.settings.preset {
            Preset::Openldap => "gidNumber",
            Preset::ActiveDirectory => "primaryGroupID",
        };
        let filter = format!("(&{}({attribute}=*))", self.settings.user_filter);
        let mut cursor = Cursor::new(
            &self.settings.user_base,
            filter,
            vec![attribute],
            SMALL_ENTRIES_PER_PAGE,
        );
        let mut groups = HashMap::<i64, Vec<Member>>::new();
        while let Some(users) = cursor.next_page(self.link).await? {
            for user in users {
                if let Some(number) = user.number(attribute) {
                    let overhead = if groups.contains_key(&number) {
                        VALUE_OVERHEAD_BYTES
                    } else {
                        ENTRY_OVERHEAD_BYTES
                    };
                    let dn = Dn::new(&user.dn);
                    self.link.usage.memory.spend(overhead + dn.as_str().len())?;
                    groups.entry(number).or_default().push(Member::Dn(dn));
                }
            }
        }
        Ok(groups)
    }

    /// The members that the server sends in ranges.
    async fn ranges(&mut self, entry: &Entry) -> Result<Vec<Member>, Error> {
        let Some(mut all) = Range::read(entry, 0) else {
            return Ok(Vec::new());
        };
        self.link.usage.add_members(&all.members)?;
        while let Some(start) = all.next {
            let attribute = format!("member;range={start}-*");
            let search = Search {
                bytes_max: PAGE_BYTES_MAX,
                ..Search::entry(&entry.dn, vec![&attribute])
            };
            let page = self.link.search(&search, None).await?;
            let part = page
                .entries
                .first()
                .and_then(|entry| Range::read(entry, start));
            let missing = || {
                Error::Truncated(format!(
                    "{:?} has no members from number {start} on",
                    entry.dn
                ))
            };
            let part = part.filter(|_| start < MEMBERS_MAX).ok_or_else(missing)?;
            self.link.usage.add_members(&part.members)?;
            all.members.extend(part.members);
            all.next = part.next;
        }
        Ok(all.members)
    }
}

impl Link {
    async fn search(
        &mut self,
        search: &Search<'_>,
        paging: Option<Paging<'_>>,
    ) -> Result<Page, Error> {
        // The listings of one thread take turns, also if a server always has the next page ready.
        tokio::task::yield_now().await;
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(Error::Cancelled);
        } else if self.usage.pages == PAGES_MAX {
            return Err(Error::Limit(PAGES_MAX, "pages"));
        } else if self.usage.waited.as_secs() >= LISTING_SECONDS_MAX as u64 {
            return Err(Error::Limit(LISTING_SECONDS_MAX, "seconds"));
        }
        let started = Instant::now();
        let answer =
            tokio::time::timeout(self.timeout, self.connection.search(search, paging)).await;
        self.usage.pages += 1;
        self.usage.waited += started.elapsed();
        let mut page = answer.map_err(|_| Error::Timeout(self.timeout.as_secs()))??;
        for url in page.referrals.drain(..) {
            if self.referrals.len() < REFERRALS_MAX && !self.referrals.contains(&url) {
                self.referrals.push(url);
            }
        }
        Ok(page)
    }
}

impl<'a> Cursor<'a> {
    fn new(base: &'a str, filter: String, attributes: Vec<&'a str>, size: u16) -> Self {
        let search = Search {
            base,
            scope: Scope::Subtree,
            filter,
            attributes,
            entries_max: ENTRIES_MAX,
            bytes_max: PAGE_BYTES_MAX,
        };
        Self {
            search,
            size,
            next: Ok(Some(Vec::new())),
        }
    }

    async fn next_page(&mut self, link: &mut Link) -> Result<Option<Vec<Entry>>, Error> {
        let Some(cookie) = self.next.clone()? else {
            return Ok(None);
        };
        let page = link.search(&self.search, Some((self.size, &cookie))).await;
        let page = page.inspect_err(|error| self.next = Err(error.clone()))?;
        self.next = Ok(Some(page.cookie).filter(|cookie| !cookie.is_empty()));
        Ok(Some(page.entries))
    }
}

/// A time as RFC 4517 §3.3.13 writes it. Active Directory requires the fraction.
fn generalized_time(time: SystemTime) -> String {
    let at = OffsetDateTime::UNIX_EPOCH + time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let month = u8::from(at.month());
    let (hour, minute, second) = at.to_hms();
    format!(
        "{:04}{month:02}{:02}{hour:02}{minute:02}{second:02}.0Z",
        at.year(),
        at.day()
    )
}
