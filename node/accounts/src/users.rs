//! Operations of administrators on accounts. Each checks that the address can be an account of this
//! server, and acts on the store.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, future, stream};
use jid::BareJid;
use muster_actors::tasks::{Next, report_progress};
use muster_actors::{AccountService, System, key_derivation, run_blocking};
use muster_cluster::Epoch;
use muster_identity::auth_password;
use muster_proto::accounts::{
    self, AccountEnvironment, AccountError, Operation, SuspensionReason, records,
};
use muster_proto::options::Options;
use muster_proto::sasl::{self, Credentials, Hash};
use muster_proto::store::StoreError;

use crate::account_list::{self, Entry, LineError};

/// The number of accounts that an import processes concurrently. The store writes the accounts of a
/// domain one after another, and a query waits only some seconds behind those writes.
const CONCURRENT_IMPORTS_MAX: usize = 32;
/// The number of accounts that an import announces together. They fill one entry of the audit log.
const ANNOUNCED_TOGETHER: usize = 100;
/// The attempts to import one account while the store is overloaded, a second apart. A lost lock
/// expires within this time.
const IMPORT_ATTEMPTS_MAX: usize = 90;
/// The interval at which a node continues unfinished operations on accounts.
const RESUME_INTERVAL: Duration = Duration::from_secs(10);

/// The number of stored domains whose operations a node continues in one interval.
const RESUMED_DOMAINS_MAX: usize = 100;

/// The error of an operation on an account.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    /// The address is not that of an account.
    #[error("{0:?} is not the address of an account, such as romeo@example.org{1}")]
    Jid(String, String),
    /// The domain of the address is not served here.
    #[error("{0:?} is not a domain of this server: see `muster domain list`")]
    Domain(String),
    /// A line of a file is not an address and a password.
    #[error(transparent)]
    Line(#[from] LineError),
    /// A line of a file looks like keys and cannot be read.
    #[error(
        "line {0} looks like a password hash, but not like SCRAM-SHA-1$ROUNDS:SALT$STORED:SERVER (RFC 5803; also SHA-256, SHA-512)"
    )]
    Keys(usize),
    /// The operation cannot be completed now.
    #[error("{0}: {1}")]
    Unavailable(BareJid, AccountError),
    /// The provider of the account refuses changes.
    #[error(
        "{0} cannot be changed here: the account is managed in another system, such as the company directory"
    )]
    ReadOnly(BareJid),
    /// The source of the account, present or requested, does not permit the change.
    #[error("{0}: {1}")]
    Source(BareJid, &'static str),
    /// The requested source of the account has no user of this name, or several.
    #[error("{0}: {text}", text = crate::link::NO_USER)]
    NotInSource(BareJid),
    /// The source of the account does not answer.
    #[error("{0}")]
    SourceUnavailable(String),
    /// The account is under a legal hold.
    #[error("{0} is under a legal hold (archive.legal_hold), so it cannot be removed")]
    Held(BareJid),
    /// The domain cannot have another account.
    #[error("{0} cannot be created: {1}")]
    Quota(BareJid, String),
    /// The account exists already.
    #[error("{0} exists already; `muster user password` changes its password")]
    Exists(BareJid),
    /// An import names existing accounts with other passwords: their number, and the first one.
    #[error(
        "accounts that exist with another password were left unchanged: {0}, such as {1}. \
         The other lines are imported. If these are the same persons, repeat the import with --replace"
    )]
    OtherPasswords(usize, BareJid),
    /// The name has its home at the named site. The registry does not tell whether
    /// an account uses it.
    #[error(
        "the name {0} belongs to the site {1}: the account exists, or that site has not released the name yet. \
         Until the release, only `muster user add --site {site}` can use it again", site = muster_shell::quote(.1)
    )]
    Elsewhere(BareJid, String),
    /// The account does not exist.
    #[error("{0} does not exist")]
    Unknown(BareJid),
    /// The account is disabled.
    #[error("{0} is disabled; enable it first")]
    Disabled(BareJid),
    /// The password cannot be used.
    #[error("the password of {0} cannot be used: {1}")]
    Password(BareJid, String),
    /// The domain is missing, and there are several.
    #[error("there are several domains: choose one with --domain")]
    AmbiguousDomain,
    /// The account has the maximum of valid invitations.
    #[error("{0} has {1} invitations that are valid; please wait until some have expired")]
    TooManyInvitations(BareJid, usize),
    /// The lifetime of an invitation is out of range.
    #[error("days: {0} is not from 1 to {max}", max = crate::invitations::DAYS_MAX)]
    InvitationDays(u64),
    /// An invitation names a group that does not exist.
    #[error("there is no group with the id {0:?}; `muster group list` shows the ids")]
    UnknownGroup(String),
    /// An invitation names a group that takes no invited users.
    #[error(
        "an invitation cannot add a user to {0:?}, because the group grants a role or comes from the directory"
    )]
    ClosedGroup(String),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl UserError {
    /// The error for a text that is no address.
    pub(crate) fn malformed(text: &str, error: jid::Error) -> Self {
        Self::Jid(text.to_owned(), format!(" ({error})"))
    }

    /// The error for a name that an account or another site has.
    pub(crate) fn taken(options: &Options, jid: BareJid) -> Self {
        match options.foreign_home(&jid).zip(options.sites.table()) {
            Some((home, table)) => Self::Elsewhere(jid, table.name(home).to_owned()),
            None => Self::Exists(jid),
        }
    }
}

/// Accounts with their passwords or keys. They need little more memory than their file.
#[derive(Default)]
pub struct ImportList {
    /// A line for each account, with a space after its address.
    lines: String,
    /// The position of each line.
    starts: Vec<usize>,
}

impl ImportList {
    /// Adds an account that [`for_each_account`] has read.
    pub fn push(&mut self, jid: &BareJid, secret: &str) {
        self.starts.push(self.lines.len());
        self.lines.extend([jid.as_str(), " ", secret, "\n"]);
    }

    /// The addresses, each with its password or keys.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.starts.iter().map(|start| self.at(*start))
    }

    fn at(&self, start: usize) -> (&str, &str) {
        let line = self.lines[start..].lines().next().unwrap_or_default();
        line.split_once(' ').unwrap_or_default()
    }

    /// Sorts by address, and keeps the last line of each account.
    fn into_distinct(mut self) -> Self {
        let lines = self.lines.as_bytes();
        let address = |start: usize| lines[start..].iter().take_while(|byte| **byte != b' ');
        self.starts
            .sort_unstable_by(|a, b| address(*a).cmp(address(*b)).then(b.cmp(a)));
        self.starts.dedup_by(|a, b| address(*a).eq(address(*b)));
        self
    }
}

/// The accounts of all domains.
pub struct Users {
    /// Runs the operations.
    pub host: AccountService,
    /// Rounds of PBKDF2 for new passwords.
    pub iterations: u32,
}

impl Users {
    /// The accounts of all domains of a running node.
    pub fn of_node(system: &System) -> Self {
        Self {
            host: system.accounts(),
            iterations: system.iterations(),
        }
    }

    /// The addresses of all accounts, sorted.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn list(&self) -> Result<Vec<String>, UserError> {
        let mut all = Vec::new();
        for domain in self.host.options().domains.iter() {
            all.extend(self.host.providers.all(&domain.name).await?);
        }
        all.sort();
        Ok(all)
    }

    /// Creates an account.
    ///
    /// # Errors
    /// The account exists, or its address or password is invalid.
    pub async fn add(&self, jid: &BareJid, password: &str) -> Result<BareJid, UserError> {
        let jid = self.account(jid)?;
        if self.exists(&jid).await? {
            return Err(UserError::taken(self.host.options(), jid));
        }
        let credentials = self.derive(&jid, password).await?;
        self.run(jid, Operation::Create(credentials)).await
    }

    /// Sets the password of an account.
    ///
    /// # Errors
    /// The account does not exist, or the password is invalid.
    pub async fn set_password(&self, jid: &BareJid, password: &str) -> Result<BareJid, UserError> {
        let jid = self.existing(jid).await?;
        let credentials = self.derive(&jid, password).await?;
        self.run(jid, Operation::reset_password(credentials)).await
    }

    /// Ends the sessions of an account, and refuses its logins with this reason.
    /// Its credentials stay.
    ///
    /// # Errors
    /// The account does not exist, or the change is not confirmed.
    pub async fn disable(
        &self,
        jid: &BareJid,
        reason: Option<SuspensionReason>,
    ) -> Result<BareJid, UserError> {
        self.run(self.account(jid)?, Operation::Disable(reason))
            .await
    }

    /// Lets a disabled account log in again.
    ///
    /// # Errors
    /// The account does not exist, its source has disabled it, or the change is not confirmed.
    pub async fn enable(&self, jid: &BareJid) -> Result<BareJid, UserError> {
        self.run(self.account(jid)?, Operation::Enable).await
    }

    /// Ends the sessions of an account, and erases its device passwords, tokens, push registrations
    /// and open invitations.
    ///
    /// # Errors
    /// The account does not exist, or the change is not confirmed.
    pub async fn revoke_access(&self, jid: &BareJid) -> Result<BareJid, UserError> {
        self.run(self.account(jid)?, Operation::RevokeAccess).await
    }

    /// Removes an account with its data and its rights.
    ///
    /// # Errors
    /// The account does not exist, or the change is not confirmed.
    pub async fn remove(&self, jid: &BareJid) -> Result<BareJid, UserError> {
        self.run(self.account(jid)?, Operation::Remove).await
    }

    /// Creates the accounts of a list. The last line of an account wins.
    ///
    /// An existing account gets another password only with `replace`, because the line can be
    /// about another person. `announce` gets each account shortly before its import, so the audit
    /// log does not name the rest of a list that fails early.
    ///
    /// # Errors
    /// One account cannot be imported, or `announce` has failed. Other accounts may have been
    /// imported.
    pub async fn import(
        &self,
        list: ImportList,
        replace: bool,
        announce: impl AsyncFn(&[BareJid]) -> Result<(), StoreError>,
    ) -> Result<(), UserError> {
        let (list, domains) = run_blocking(move || {
            let domains = list
                .iter()
                .filter_map(|(jid, _)| Some(jid.split_once('@')?.1));
            let mut distinct = BTreeSet::new();
            // `collect` would first copy all of them.
            distinct.extend(domains);
            let domains = Vec::from_iter(distinct.into_iter().map(str::to_owned));
            (list.into_distinct(), domains)
        })
        .await;
        let options = self.host.options();
        domains
            .iter()
            .try_for_each(|domain| require_domain(options, domain))?;
        // A suspension ends an import that has begun before it.
        let suspension = |domain: &str| self.host.options().unavailability(domain);
        let was_active = domains.iter().all(|domain| suspension(domain).is_none());

        // After an error no further account begins. Those in progress finish, so that they
        // release their locks.
        let has_failed = AtomicBool::new(false);
        let continues = || !has_failed.load(Ordering::Relaxed);
        let (list, announce) = (&list, &announce);
        let groups = list.starts.chunks(ANNOUNCED_TOGETHER);
        let groups = stream::iter(groups.take_while(|_| continues())).then(|starts| async move {
            let account = |start: &usize| self.account(&parse_address(list.at(*start).0)?);
            let jids = starts.iter().map(account).collect::<Result<Vec<_>, _>>()?;
            announce(&jids).await?;
            let secrets = starts.iter().map(move |start| list.at(*start).1.to_owned());
            let accounts = jids.into_iter().zip(secrets).map(Ok::<_, UserError>);
            Ok::<_, UserError>(stream::iter(accounts))
        });
        let wanted = groups
            .try_flatten()
            .take_while(|_| future::ready(continues()));
        let imports = wanted.map(|wanted: Result<(BareJid, String), UserError>| async move {
            let (jid, secret) = wanted?;
            match suspension(jid.domain().as_str()).filter(|_| was_active) {
                Some(why) => Err(UserError::Quota(jid, why)),
                None => self.import_patiently(jid, secret, replace).await,
            }
        });

        let mut imports = pin!(imports.buffer_unordered(CONCURRENT_IMPORTS_MAX));
        let mut outcome = Ok(());
        let mut taken = 0;
        let mut first_taken = None;
        while let Some(imported) = imports.next().await {
            if let Err(UserError::Exists(jid)) = imported {
                taken += 1;
                first_taken = first_taken.into_iter().chain([jid]).min();
                continue;
            }
            has_failed.fetch_or(imported.is_err(), Ordering::Relaxed);
            outcome = outcome.and(imported.map(drop));
        }

        outcome?;
        first_taken.map_or(Ok(()), |first| Err(UserError::OtherPasswords(taken, first)))
    }

    /// Repeats the import of an account while the store is unavailable.
    async fn import_patiently(
        &self,
        jid: BareJid,
        secret: String,
        replace: bool,
    ) -> Result<BareJid, UserError> {
        for _ in 1..IMPORT_ATTEMPTS_MAX {
            match self
                .host
                .paced(self.import_one(jid.clone(), secret.clone(), replace))
                .await
            {
                Err(
                    UserError::Store(StoreError::Unavailable(_))
                    | UserError::Unavailable(_, AccountError::Busy),
                ) => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                outcome => return outcome,
            }
        }
        self.import_one(jid, secret, replace).await
    }

    /// An unchanged password revokes nothing, so an import can be repeated.
    async fn import_one(
        &self,
        jid: BareJid,
        secret: String,
        replace: bool,
    ) -> Result<BareJid, UserError> {
        let found = self.host.exists(&jid).await?;
        let exists = found.is_some();
        let keys = auth_password::read(&secret);
        let is_unchanged = match (found, &keys) {
            (None, _) => false,
            (Some(old), Some(new)) => Hash::ALL
                .into_iter()
                .all(|hash| new.keys(hash).is_none() || new.keys(hash) == old.keys(hash)),
            (Some(old), None) => self.has_password(&jid, old, &secret).await?,
        };
        let credentials = match keys {
            _ if is_unchanged => return Ok(jid),
            _ if exists && !replace => return Err(UserError::Exists(jid)),
            Some(keys) => Box::new(keys),
            None => self.derive(&jid, &secret).await?,
        };
        let operation = if exists {
            Operation::reset_password(credentials)
        } else {
            Operation::Create(credentials)
        };
        self.run(jid, operation).await
    }

    /// Whether the keys of an account belong to this password. No login limit applies, so the
    /// caller must have the right to replace the password.
    pub(crate) async fn has_password(
        &self,
        jid: &BareJid,
        credentials: Credentials,
        password: &str,
    ) -> Result<bool, StoreError> {
        let password = password.to_owned();
        let iterations = self.iterations;
        self.offload(jid, move || {
            sasl::is_password(&password, Some(&credentials), iterations)
        })
        .await
    }

    /// The address of an account that exists.
    ///
    /// # Errors
    /// The account does not exist, or belongs to another domain.
    pub async fn existing(&self, jid: &BareJid) -> Result<BareJid, UserError> {
        let jid = self.account(jid)?;
        if self.exists(&jid).await? {
            Ok(jid)
        } else {
            Err(UserError::Unknown(jid))
        }
    }

    /// Whether any site has the account.
    async fn exists(&self, jid: &BareJid) -> Result<bool, UserError> {
        Ok(self.host.options().foreign_home(jid).is_some()
            || self.host.exists(jid).await?.is_some())
    }

    pub(super) async fn run(
        &self,
        jid: BareJid,
        operation: Operation,
    ) -> Result<BareJid, UserError> {
        match muster_proto::accounts::run(&self.host, &jid, operation).await {
            Ok(()) => Ok(jid),
            Err(AccountError::Exists | AccountError::Elsewhere(_)) => {
                Err(UserError::taken(self.host.options(), jid))
            }
            Err(AccountError::Unknown) => Err(UserError::Unknown(jid)),
            Err(AccountError::DisabledBySource) => Err(UserError::Source(
                jid,
                "the user is disabled or removed in the system that manages the account; enable the user there; a user of single sign-on must then log in once in a browser",
            )),
            Err(AccountError::Held) => Err(UserError::Held(jid)),
            Err(AccountError::ReadOnly) => Err(UserError::ReadOnly(jid)),
            Err(AccountError::Domain(why)) => Err(UserError::Quota(jid, why)),
            Err(AccountError::Store(error)) => Err(error.into()),
            Err(error) => Err(UserError::Unavailable(jid, error)),
        }
    }

    pub(super) async fn derive(
        &self,
        jid: &BareJid,
        password: &str,
    ) -> Result<Box<Credentials>, UserError> {
        let refused = |error: String| UserError::Password(jid.clone(), error);
        if password.len() > records::PASSWORD_BYTES_MAX {
            return Err(refused(format!(
                "it is longer than {} bytes",
                records::PASSWORD_BYTES_MAX
            )));
        }
        let password = password.to_owned();
        let iterations = self.iterations;
        let derived = self
            .offload(jid, move || {
                Credentials::derive(&password, rand::random(), iterations)
            })
            .await?;
        derived
            .map(Box::new)
            .map_err(|error| refused(error.to_string()))
    }

    /// Runs a key derivation. A domain that was added at run time stays within its share, and the
    /// others can use all cores.
    async fn offload<T: Send + 'static>(
        &self,
        jid: &BareJid,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let domain = jid.domain().as_str();
        if self
            .host
            .options()
            .domain(domain)
            .is_none_or(|domain| !domain.is_stored)
        {
            return Ok(run_blocking(work).await);
        }
        key_derivation::offload(domain, work)
            .await
            .map_err(|error| StoreError::Failed(error.to_string()))
    }

    /// The address, if an account of this server can have it.
    pub(super) fn account(&self, jid: &BareJid) -> Result<BareJid, UserError> {
        jid.check_strict()
            .map_err(|error| UserError::malformed(jid.as_str(), error))?;
        if jid.node().is_none() {
            return Err(UserError::Jid(jid.to_string(), String::new()));
        }
        require_domain(self.host.options(), jid.domain().as_str())?;
        Ok(jid.clone())
    }
}

/// Reads the address of an account that comes as text from a command or from the store.
///
/// # Errors
/// The text is no address, or has a resource.
pub fn parse_address(text: &str) -> Result<BareJid, UserError> {
    BareJid::new(text).map_err(|error| UserError::malformed(text, error))
}

/// Checks the domain of an account.
///
/// # Errors
/// The server does not have this domain.
pub fn require_domain(options: &Options, domain: &str) -> Result<(), UserError> {
    match options.domain(domain) {
        Some(_) => Ok(()),
        None => Err(UserError::Domain(domain.to_owned())),
    }
}

/// Continues unfinished operations on accounts while the node runs.
///
/// Each round handles the domains of the configuration file. Of the others, the owner of the name
/// handles a part in each round, and all after a node has come or gone. A failing domain is part of
/// each round, so the task fails until that domain works.
pub fn resume_operations(system: System) {
    let mut epoch = Epoch::ZERO;
    let mut after = String::new();
    let mut failing = Vec::<String>::new();
    system
        .tasks()
        .clone()
        .every("account-operations", RESUME_INTERVAL, async move || {
            if system.is_ready().is_err() {
                return Ok(Next::After(Duration::from_millis(100)));
            }
            let is_new_view = std::mem::replace(&mut epoch, system.epoch()) != epoch;
            let domains = &system.options().domains;
            let stored = domains
                .iter()
                .filter(|it| it.is_stored && (is_new_view || it.name > after));
            let owned = stored
                .filter(|domain| system.owns_name(&domain.name))
                .map(|domain| domain.name.clone());
            let mut names = Vec::from_iter(owned.take(if is_new_view {
                usize::MAX
            } else {
                RESUMED_DOMAINS_MAX
            }));
            after = names
                .last()
                .filter(|_| names.len() == RESUMED_DOMAINS_MAX)
                .cloned()
                .unwrap_or_default();
            names.splice(..0, domains.configured().map(|domain| domain.name.clone()));
            failing.retain(|name| !names.contains(name) && system.owns_name(name));
            names.append(&mut failing);

            let mut next = Next::Interval;
            for name in names {
                if is_new_view {
                    // After a failure, the next round must also visit all domains.
                    let converted = crate::old_orders::convert(&*system.storage(), &name).await;
                    converted.inspect_err(|_| epoch = Epoch::ZERO)?;
                }
                if let Some(unfinished) = accounts::resume(&system.accounts(), &name).await? {
                    next = Next::Retry(RESUME_INTERVAL, format!("{name}: {unfinished}"));
                    failing.push(name);
                }
                report_progress();
            }
            Ok(next)
        });
}

/// The addresses and the passwords or keys of a short [`account_list`].
///
/// # Errors
/// As for [`for_each_account`].
pub fn parse_accounts(text: &str) -> Result<Vec<(String, String)>, UserError> {
    let mut accounts = Vec::new();
    for_each_account(text.to_owned(), |jid, secret| {
        accounts.push((jid.to_string(), secret.to_owned()));
        Ok(())
    })?;
    Ok(accounts)
}

/// Reads an [`account_list`] with passwords or SCRAM keys, up to its first error.
///
/// # Errors
/// A line is ambiguous, lacks its address or its password, or has keys that cannot be read. Or
/// `visit` has refused an account.
pub fn for_each_account(
    text: String,
    mut visit: impl FnMut(&BareJid, &str) -> Result<(), UserError>,
) -> Result<(), UserError> {
    const NO_ADDRESS: &str = "has no address such as romeo@example.org in the expected column. \
        A list with a title or another order needs a header with the columns \"address\" and \"password\"";
    const NO_PASSWORD: &str =
        "has no password. All lines need the same separator: a space, a comma or a semicolon";
    const INVALID: &str = "has an invalid address, or another separator than the first line";

    account_list::for_each(text, &["password", "passwort", "kennwort"], |entry| {
        let Entry {
            line,
            address,
            value,
        } = entry;
        if !address.contains('@') {
            return Err(LineError(line, NO_ADDRESS).into());
        } else if value.is_empty() {
            return Err(LineError(line, NO_PASSWORD).into());
        }

        let jid = BareJid::strict(&address).ok();
        let jid = jid.filter(|it| it.node().is_some());
        let jid = jid.ok_or(LineError(line, INVALID))?;
        if auth_password::looks_like_keys(&value) && auth_password::read(&value).is_none() {
            return Err(UserError::Keys(line));
        }
        visit(&jid, &value)
    })
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::Memory;

    use super::*;

    fn users() -> Users {
        let options = muster_proto::testing::options();
        options.domains.apply([("montague.lit".to_owned(), None)]);
        Users {
            host: AccountService::of_store(std::sync::Arc::new(Memory::default()), options, None),
            iterations: 16,
        }
    }

    fn list(text: impl Into<String>) -> Result<ImportList, UserError> {
        let mut list = ImportList::default();
        for_each_account(text.into(), |jid, secret| {
            list.push(jid, secret);
            Ok(())
        })?;
        Ok(list)
    }

    fn jid(text: &str) -> BareJid {
        parse_address(text).unwrap()
    }

    fn lines(count: usize, password: &str) -> String {
        let line = |number| format!("u{number}@capulet.lit {password}\r\n");
        (0..count).map(line).collect()
    }

    #[test]
    fn a_list_needs_memory_in_proportion_and_an_early_error_needs_none() {
        let text = lines(20_000, "p");
        let refused = format!("paris@capulet.lit\n{text}");
        muster_mutation::within(4096, || assert!(list(refused).is_err()));

        // A buffer that grows has its old and its new size for a moment.
        let kept = muster_mutation::within(4 * text.len(), || list(text).unwrap().into_distinct());
        assert_eq!(kept.iter().len(), 20_000);
    }

    #[test]
    fn the_last_line_of_an_account_wins() {
        let list = list("b@x 1\nab@x 2\nB@x 3 4\na@x 5").unwrap();
        assert_eq!(
            Vec::from_iter(list.into_distinct().iter()),
            [("a@x", "5"), ("ab@x", "2"), ("b@x", "3 4")]
        );
    }

    #[tokio::test]
    async fn an_import_announces_only_the_accounts_that_it_reaches() {
        let announced = async |text: String| {
            let count = std::cell::Cell::new(0);
            let announce = async |jids: &[BareJid]| {
                count.update(|count| count + jids.len());
                Ok(())
            };
            let outcome = users().import(list(text).unwrap(), false, announce).await;
            (outcome.is_ok(), count.get())
        };

        assert_eq!(announced(lines(250, "p")).await, (true, 250));
        assert_eq!(announced(lines(5000, "\u{7}")).await, (false, 100));
        let foreign = lines(5000, "p") + "romeo@montague.lit p";
        assert_eq!(announced(foreign).await, (false, 0));
    }

    #[tokio::test]
    async fn accounts_come_and_go() {
        let users = users();
        users
            .add(&jid("Juliet@capulet.lit"), "r0m30")
            .await
            .unwrap();
        assert!(matches!(
            users.add(&jid("juliet@capulet.lit"), "x").await,
            Err(UserError::Exists(_))
        ));
        users
            .import(
                list("nurse@capulet.lit a b\n\n# no one\ntybalt@capulet.lit c\n").unwrap(),
                false,
                async |_| Ok(()),
            )
            .await
            .unwrap();
        assert_eq!(
            users.list().await.unwrap(),
            [
                "juliet@capulet.lit",
                "nurse@capulet.lit",
                "tybalt@capulet.lit"
            ]
        );
        users.remove(&jid("nurse@capulet.lit")).await.unwrap();
        assert!(matches!(
            users.set_password(&jid("nurse@capulet.lit"), "x").await,
            Err(UserError::Unknown(_))
        ));
        let nurse = jid("nurse@capulet.lit");
        let both = futures_util::future::join_all(
            ["one", "two"].map(|password| users.add(&nurse, password)),
        )
        .await;
        assert!(matches!(
            both[..],
            [Ok(_), Err(UserError::Exists(_))] | [Err(UserError::Exists(_)), Ok(_)]
        ));
        let keys = format!("SCRAM-SHA-1$16:c2FsdA==${0}=:{0}=", "A".repeat(27));
        users
            .import(
                list(format!("paris@capulet.lit {keys}")).unwrap(),
                false,
                async |_| Ok(()),
            )
            .await
            .unwrap();
        let stored = users
            .host
            .providers
            .scram_keys(&"paris@capulet.lit".parse().unwrap())
            .await
            .unwrap();
        assert!(!sasl::is_password(&keys, stored.as_ref(), 16));
        assert!(matches!(
            parse_accounts(&format!("paris@capulet.lit {keys}x")),
            Err(UserError::Keys(1))
        ));
        assert!(matches!(
            users.add(&jid("romeo@montague.lit"), "x").await,
            Err(UserError::Domain(_))
        ));
        assert!(matches!(
            users.add(&jid("capulet.lit"), "x").await,
            Err(UserError::Jid(..))
        ));
    }

    #[test]
    fn a_line_without_a_password_is_named() {
        assert!(matches!(
            parse_accounts("a@b c\nd@e\n"),
            Err(UserError::Line(LineError(2, _)))
        ));
    }
}
