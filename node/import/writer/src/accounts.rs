//! Accounts and their passwords.

use jid::BareJid;
use muster_actors::run_blocking;
use muster_cluster::hash64;
use muster_import::{Account, Address, ScramHash};
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::accounts::{self, AccountError, Change, records, stored};
use muster_proto::imported::IMPORTED;
use muster_proto::names;
use muster_proto::options::HostKind;
use muster_proto::sasl::{self, Credentials, External, Hash, Keys, Source};
use muster_proto::store::Write;
use serde::{Deserialize, Serialize};
use tokio::try_join;

use super::ledger::{self, CHANGED_ON_BOTH};
use super::report::{Kind, Outcome};
use super::store::patiently;
use super::{Import, Refusal, Result};

/// The field of the ledger with a [`Login`]. An account that has it came from an import.
pub(super) const LOGIN: &str = "login";

/// The user who has a local name of the source after the import.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Successor {
    /// The same user: the account is imported, or comes from the directory.
    Same,
    /// The name is free.
    Nobody,
    /// Muster has another account of this name.
    Other,
}

impl Successor {
    /// Why a name that does not keep its user gets no right.
    pub fn reason(self) -> &'static str {
        if self == Self::Other {
            "Muster's account of this name is not the imported one, and must not inherit this."
        } else {
            "There is no such account. A later user of that name must not inherit this."
        }
    }
}

/// The login of an account as it was imported.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Login {
    /// A keyed digest of the password or the keys in the source. 0: the source had no login.
    source: u64,
    /// A digest of the fingerprint of the stored keys.
    stored: u64,
    is_disabled: bool,
}

/// The decision about the credentials of an account.
enum LoginChange {
    /// The account is left out for this reason.
    Refused(Refusal),
    /// The account is new. Its keys are costly, so they are derived only when its name is reserved.
    NeedsMaintenance,
    Writes(Outcome, Vec<Write>),
}

/// What the store knows about a name without an account.
pub(super) struct FreeName {
    /// Why the import must not create the account.
    pub refusal: Option<Refusal>,
    /// See [`Credentials::generation`].
    generation: Option<u64>,
    /// The write that marks the records of a removed account as older than the new one.
    reuse: Option<Write>,
}

/// The keys as the source has them.
fn keys_of(source: &muster_import::Credentials) -> Credentials {
    let of = |hash| {
        let found = source.scram.iter().find(|keys| keys.hash == hash)?.clone();
        let muster_import::ScramKeys {
            salt,
            iterations,
            stored_key,
            server_key,
            ..
        } = found;
        Some(Keys {
            salt,
            iterations,
            stored_key,
            server_key,
        })
    };
    let sha1 = of(ScramHash::Sha1);
    let sha256 = of(ScramHash::Sha256);
    let sha512 = of(ScramHash::Sha512);
    Credentials {
        sha1,
        sha256,
        sha512,
        ..Credentials::default()
    }
}

/// Whether the source has a password or keys for an account.
fn has_password(account: &Account) -> bool {
    account
        .credentials
        .as_ref()
        .is_some_and(|it| !it.is_empty())
}

/// Applies a ban of the old server, or its end. The state of a user in a directory stays in force.
fn set_disabled(credentials: &mut Credentials, is_disabled: bool) {
    match &mut credentials.external {
        Some(external) if !external.is_active() => external.stays_disabled = is_disabled,
        _ => credentials.disabled = is_disabled,
    }
    credentials.reason.take_if(|_| !is_disabled);
}

fn has_too_many_iterations(account: &Account) -> bool {
    account
        .credentials
        .iter()
        .flat_map(|source| &source.scram)
        .any(|keys| keys.iterations > sasl::ITERATIONS_MAX)
}

/// The writes of a change that applies to the account as it is stored.
fn writes_of(address: &BareJid, change: Change<'_>, before: Option<Vec<u8>>) -> Vec<Write> {
    stored::writes(address, change, before).unwrap_or_default()
}

impl Import<'_> {
    /// Imports an account with its contacts and its small data.
    pub(super) async fn account(&self, mut account: Account) -> Result {
        if self.take_room_vcard(&account)? {
            return Ok(());
        }
        let address = match self.hosted(&account.address, HostKind::Users) {
            Ok(address) if self.owner(&address).is_none() => address,
            Ok(_) => {
                let reason = "Another account of the source has the same address by RFC 7622.";
                self.report
                    .left_out(Kind::Account, 1, &account.address, reason);
                self.namesakes.borrow_mut().insert(account.address);
                return Ok(());
            }
            Err(reason) => {
                self.report
                    .left_out(Kind::Account, 1, &account.address, &reason);
                return Ok(());
            }
        };
        self.update_owner(&address, |_| {});
        let (fields, outcome, mut writes) = loop {
            let may_write = self.target.may_write(&address);
            let fields = self
                .target
                .read(ledger::Ledger::select(address.as_str()))
                .await?;
            match self
                .login_change(&address, &account, fields.get(LOGIN)?)
                .await?
            {
                LoginChange::Refused(reason) => {
                    if may_write {
                        self.target
                            .end_maintenance(std::slice::from_ref(&address))
                            .await?;
                    }
                    self.refuse(Kind::Account, &address, reason);
                    return Ok(());
                }
                LoginChange::Writes(outcome, writes) if may_write || writes.is_empty() => {
                    break (fields, outcome, writes);
                }
                // A user can register, change or remove the account until its maintenance begins.
                // So the decision is repeated.
                LoginChange::Writes(..) | LoginChange::NeedsMaintenance => {
                    self.target
                        .begin_maintenance(std::slice::from_ref(&address))
                        .await?;
                }
            }
        };
        self.report.count(Kind::Account, outcome, 1);
        let is_new = outcome == Outcome::New;

        let (mut units, profile) = self.account_units(&address, &mut account);
        self.add_last_seen(&address, &account, is_new, &mut units)
            .await?;
        let profile = (profile != (None, None))
            .then(|| self.spool.borrow_mut().push(&profile))
            .transpose()?;
        let has_contacts = !account.roster.is_empty()
            || !account.requests.is_empty()
            || !account.push.is_empty()
            || fields.sections.contains_key(ledger::CONTACTS)
            || fields.sections.contains_key(ledger::ENTRIES);
        let contacts = has_contacts
            .then(|| {
                self.spool
                    .borrow_mut()
                    .push(&(&account.roster, &account.requests, &account.push))
            })
            .transpose()?;
        self.update_owner(&address, |owner| {
            (owner.is_new, owner.profile, owner.contacts) = (is_new, profile, contacts);
            owner.has_open_nodes = profile.is_some() || fields.sections.contains_key(ledger::NODES);
            owner.has_open_offline = fields.sections.contains_key(ledger::OFFLINE);
        });
        if fields.sections.contains_key(ledger::SUBSCRIPTIONS) {
            self.subscriptions.borrow_mut().note_account(&address);
        }
        let section = fields
            .get(ledger::DATA)?
            .filter(|_| !is_new)
            .unwrap_or_default();
        let owner = (&address, address.as_str());
        writes.extend(
            self.merge(owner, (ledger::DATA, section), units, is_new)
                .await?,
        );
        self.target.write(address.as_str(), writes);
        Ok(())
    }

    /// Compares the login in the source with the stored account. `login` is that of the last run.
    async fn login_change(
        &self,
        address: &BareJid,
        account: &Account,
        login: Option<Login>,
    ) -> Result<LoginChange> {
        if let Some(reason) = self.target.site_refusal(address).await? {
            return Ok(LoginChange::Refused(reason));
        }

        let before = self.target.read(CREDENTIALS.raw().get(address)).await?;
        let current = before.as_ref().map(|json| stored::decode(address, json));
        let is_mirrored = current
            .as_ref()
            .is_some_and(|current| current.external.is_some());
        let is_external = is_mirrored || self.has_sources(address.domain().as_str());

        Ok(match (&current, login) {
            _ if account.credentials.is_none() && !is_external => {
                LoginChange::Refused(Refusal::NoPassword)
            }
            _ if has_too_many_iterations(account) => {
                LoginChange::Refused(Refusal::TooManyIterations)
            }
            (None, _) => self.create(address, account).await?,
            (Some(current), Some(login)) => {
                self.update(address, account, (current, before), login)
                    .await?
            }
            (Some(current), None) if self.is_replacement(address, current).await? => {
                LoginChange::Refused(Refusal::RemovedHere)
            }
            (Some(current), None) if is_mirrored && !has_password(account) => {
                self.adopt(address, account, (current, before))
            }
            (Some(_), None) => LoginChange::Refused(Refusal::ExistsHere),
        })
    }

    /// Whether a new account of this record would have a login that Muster accepts.
    pub(super) fn can_log_in(&self, address: &BareJid, account: &Account) -> bool {
        (account.credentials.is_some() || self.has_sources(address.domain().as_str()))
            && !has_too_many_iterations(account)
    }

    /// Whether the source has a usable record of this account.
    pub(super) fn is_in_source(&self, address: &BareJid) -> bool {
        self.owner(address)
            .is_some_and(|owner| owner.refusal != Some(Refusal::NoPassword))
    }

    /// A record without data for an imported account, if the old server had no login of it.
    pub(super) async fn empty_record(&self, address: &BareJid) -> Result<Option<Account>> {
        let fields = ledger::Ledger::select(address.as_str());
        let login: Option<Login> = self.target.read(fields).await?.get(LOGIN)?;
        Ok(login.filter(|it| it.source == 0).map(|login| Account {
            address: Address::of(address.as_str()),
            // Only a record of the source ends a ban.
            is_disabled: login.is_disabled,
            ..Account::default()
        }))
    }

    /// Finds out who has a local name. All accounts of the source must be known.
    pub(super) async fn successor(&self, user: &BareJid) -> Result<Successor> {
        let refusal = self.owner(user).map(|owner| owner.refusal);
        let domain = user.domain().as_str();
        if refusal == Some(None) {
            return Ok(Successor::Same);
        }
        if refusal == Some(Some(Refusal::Elsewhere)) {
            return Ok(Successor::Other);
        }
        let is_refused = self.is_in_source(user);
        let Some(current) = self.target.account(user).await? else {
            return Ok(if !is_refused && self.has_sources(domain) {
                Successor::Same
            } else {
                Successor::Nobody
            });
        };
        // A domain without data in the source was another server for the old one, and may
        // have been this one.
        let is_foreign = !self.hosts.borrow().contains(domain);
        let login = IMPORTED.contains(user, LOGIN);
        let is_same = !is_refused
            && (self.target.read(login).await?
                || (is_foreign || current.external.is_some())
                    && !self.is_replacement(user, &current).await?);
        Ok(if is_same {
            Successor::Same
        } else {
            Successor::Other
        })
    }

    /// Whether this account was created after the removal of an imported one.
    async fn is_replacement(&self, address: &BareJid, current: &Credentials) -> Result<bool> {
        Ok(self
            .listing(address)
            .await?
            .is_some_and(|listing| current.generation >= Some(listing.at)))
    }

    /// Reads the traces of earlier accounts of a name that has none.
    pub(super) async fn free_name(&self, address: &BareJid) -> Result<FreeName> {
        let host = &self.target.host;
        let take = async || match names::take(host, address).await {
            Err(AccountError::Store(error)) => Err(error),
            taken => Ok(taken.ok()),
        };
        let (listing, is_being_removed, taken) = try_join!(
            self.listing(address),
            patiently(async || accounts::is_being_removed(host, address).await),
            patiently(take)
        )?;
        let Some((generation, reuse)) = taken else {
            return Ok(FreeName {
                refusal: Some(Refusal::StillNamed),
                generation: None,
                reuse: None,
            });
        };

        let refusal =
            if listing.is_some_and(|listing| is_being_removed || generation >= Some(listing.at)) {
                Some(Refusal::RemovedHere)
            } else {
                is_being_removed.then_some(Refusal::BeingRemoved)
            };
        Ok(FreeName {
            refusal,
            generation,
            reuse,
        })
    }

    /// The writes that create an account, or the reason against it.
    async fn create(&self, address: &BareJid, account: &Account) -> Result<LoginChange> {
        // Only a name of an earlier run is likely to be refused, and each run would mark it again.
        if !self.target.may_write(address) && self.listing(address).await?.is_none() {
            return Ok(LoginChange::NeedsMaintenance);
        }

        let FreeName {
            refusal,
            generation,
            reuse,
        } = self.free_name(address).await?;
        if let Some(reason) = refusal {
            return Ok(LoginChange::Refused(reason));
        }
        if !self.target.may_write(address) {
            return Ok(LoginChange::NeedsMaintenance);
        }

        let mut new = Credentials {
            generation,
            disabled: account.is_disabled,
            ..self.keys(address, account).await
        };
        if self.needs_source(address, account) {
            new.external = Some(External::new(Source::Ldap, ""));
        }
        self.adapt_rules(address, &new).await?;
        let mut writes = vec![self.listing_write(address)];
        writes.extend(reuse);
        if generation.is_some() {
            writes.extend(records::erasure_writes(address));
        }
        writes.extend(writes_of(address, Change::Mirror(&new, None), None));
        let source = self.digest(address, account);
        let stored = hash64(&new.fingerprint());
        writes.push(ledger::write(
            address.as_str(),
            LOGIN,
            &Login {
                source,
                stored,
                is_disabled: new.disabled,
            },
        ));
        Ok(LoginChange::Writes(Outcome::New, writes))
    }

    /// Whether an account gets its logins from the domain's directory or another source.
    fn needs_source(&self, address: &BareJid, account: &Account) -> bool {
        !has_password(account) && self.has_sources(address.domain().as_str())
    }

    /// The writes that give the data of a user to the account that a directory has made.
    fn adopt(
        &self,
        address: &BareJid,
        account: &Account,
        (current, before): (&Credentials, Option<Vec<u8>>),
    ) -> LoginChange {
        let login = Login {
            is_disabled: account.is_disabled,
            ..Login::default()
        };
        let mut writes = vec![
            self.listing_write(address),
            ledger::write(address.as_str(), LOGIN, &login),
        ];

        if account.is_disabled {
            let mut new = current.clone();
            set_disabled(&mut new, true);
            writes.push(records::DASHBOARD_SESSIONS.clear(address));
            writes.extend(writes_of(
                address,
                Change::Mirror(&new, Some(current)),
                before,
            ));
        }
        LoginChange::Writes(Outcome::Changed, writes)
    }

    /// The writes that apply a new password or state of the source. A password that was
    /// changed on Muster stays.
    async fn update(
        &self,
        address: &BareJid,
        account: &Account,
        (current, before): (&Credentials, Option<Vec<u8>>),
        old: Login,
    ) -> Result<LoginChange> {
        let mut login = old;
        let mut new = current.clone();
        let source = self.digest(address, account);
        if source != old.source && current.external.is_none() {
            if self.has_password_of(current, account).await {
                (login.source, login.stored) = (source, hash64(&current.fingerprint()));
            } else if hash64(&current.fingerprint()) == old.stored {
                let Credentials {
                    sha1,
                    sha256,
                    sha512,
                    ..
                } = self.keys(address, account).await;
                new = Credentials {
                    sha1,
                    sha256,
                    sha512,
                    original: None,
                    devices: vec![],
                    ..new
                };
                (login.source, login.stored) = (source, hash64(&new.fingerprint()));
                self.adapt_rules(address, &new).await?;
            } else {
                self.report.detail("password", address, CHANGED_ON_BOTH);
            }
        }
        // The operator has configured the directory after the first run.
        if new.external.is_none() && !new.has_keys() && self.needs_source(address, account) {
            new.external = Some(External::new(Source::Ldap, ""));
        }
        if account.is_disabled != old.is_disabled {
            login.is_disabled = account.is_disabled;
            set_disabled(&mut new, account.is_disabled);
        }
        let mut writes =
            Vec::from_iter((login != old).then(|| ledger::write(address.as_str(), LOGIN, &login)));
        if new != *current {
            if new.fingerprint() == current.fingerprint() {
                writes.push(records::DASHBOARD_SESSIONS.clear(address));
            } else {
                writes.extend(records::login_removals(address));
            }
            writes.extend(writes_of(
                address,
                Change::Mirror(&new, Some(current)),
                before,
            ));
        }
        Ok(LoginChange::Writes(
            if new == *current {
                Outcome::Unchanged
            } else {
                Outcome::Changed
            },
            writes,
        ))
    }

    /// A keyed digest of the password or the keys in the source.
    fn digest(&self, address: &BareJid, account: &Account) -> u64 {
        let Some(source) = &account.credentials else {
            return 0;
        };
        match &source.password {
            Some(password) => {
                hash64(&Hash::Sha256.hmac(&self.secret, format!("{address} {password}").as_bytes()))
            }
            None => hash64(&keys_of(source).fingerprint()),
        }
    }

    /// Whether the stored keys belong to the password of the source.
    async fn has_password_of(&self, current: &Credentials, account: &Account) -> bool {
        let Some(source) = &account.credentials else {
            return true;
        };
        let Some(password) = source.password.clone() else {
            let keys = keys_of(source);
            return Hash::ALL.into_iter().any(|hash| {
                keys.keys(hash)
                    .is_some_and(|it| current.keys(hash) == Some(it))
            });
        };
        let current = current.clone();
        let iterations = self.installation.iterations();
        run_blocking(move || sasl::is_password(&password, Some(&current), iterations)).await
    }

    /// The keys of an account. Plain passwords are hashed on all cores.
    async fn keys(&self, address: &BareJid, account: &Account) -> Credentials {
        let Some(source) = &account.credentials else {
            return Credentials::default();
        };
        let Some(password) = source.password.clone() else {
            return keys_of(source);
        };
        let iterations = if self.settings.is_dry_run {
            1
        } else {
            self.installation.iterations()
        };
        let derived =
            run_blocking(move || Credentials::derive(&password, rand::random(), iterations)).await;
        derived.unwrap_or_else(|error| {
            let reason = format!(
                "It cannot be used: {error}. `muster user reset-link` lets the user choose another."
            );
            self.report.detail("password", address, &reason);
            keys_of(source)
        })
    }
}
