//! Ends the access of users whom the OpenID provider no longer accepts.
//!
//! An account keeps the refresh token of its last login in a browser. For each domain, the owner of
//! the domain's name on the ring uses one token after the other. It also pauses the accounts whose
//! [`confirmation`] is overdue, so the access of a user without a token ends too.
//!
//! A provider with a fault can refuse all tokens, and a revocation cannot be undone. So a round
//! weighs its refusals together: see `Round::conclude`.
//!
//! Many providers replace a token at each use, and then refuse the old one. So a record notes each
//! request before it is sent. After a lost answer, a refusal says nothing about the user.

use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use jid::BareJid;
use muster_actors::tasks::{Next, Singleton, report_progress};
use muster_actors::{AccountService, Refresh, System, TokenVerifier};
use muster_base::sealing::SealingKey;
use muster_metrics::Outage;
use muster_proto::accounts::single_sign_on::{Identity, RefreshToken};
use muster_proto::accounts::{
    AccountEnvironment, AccountError, Operation, Outcome, confirmation, mirror,
};
use muster_proto::audit;
use muster_proto::options::Options;
use muster_proto::sasl::{Credentials, External, Source};
use muster_proto::site::Location;
use muster_proto::store::{FieldRange, Store, StoreError, table};
use serde::{Deserialize, Serialize};

table! {
    /// The sealed refresh token of an account. Backups lack it, because the provider would refuse
    /// an old token.
    pub REFRESH_TOKEN: Document<Vec<u8>> = "refresh-token", Codec::BYTES,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Skip, backup: false;
}

const TASK: Singleton = Singleton {
    name: "refresh-tokens",
    interval: Duration::from_secs(1),
    takes_turns: false,
};
/// The number of accounts that are read at once.
pub(super) const PAGE_SIZE: usize = 128;
/// The pause after a failed request, because the provider can be overloaded.
const FAILURE_PAUSE: Duration = Duration::from_millis(200);
/// A refusal this close to the expiry of a token counts as that expiry.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5);
/// A round revokes the access of this many users, or of a tenth if that is more, but never of most.
const REVOCATIONS_MAX: usize = 10;
/// The failure of a round that has no evidence that the provider works.
const HELD: &str = "the provider refuses refresh tokens and accepts none, so no access was ended; \
    check the client's settings, then log in once with single sign-on";

type Failure = Box<dyn std::error::Error>;

/// The content of [`REFRESH_TOKEN`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    token: RefreshToken,
    /// The user of the token: see [`user_of`].
    user: String,
    /// The provider did not replace the token at its last use.
    is_reusable: bool,
    /// A random number while a request with the token has no answer.
    open_request: Option<u64>,
    /// The provider has refused the token together with many others, and not accepted it since.
    #[serde(default)]
    is_doubted: bool,
}

/// The key that seals the records. The label of a record is the address of its account.
pub fn sealing_key(options: &Options) -> SealingKey {
    SealingKey::new(options, "refresh-token")
}

/// The issuer and the subject to which an account is bound.
pub(super) fn user_of(account: &Credentials) -> Option<&str> {
    match account.external.as_ref()? {
        External {
            source: Source::Oidc,
            id,
            ..
        } => Some(id),
        _ => account.subject.as_deref(),
    }
}

/// Keeps the refresh token of a login to this account. A login without one leaves the earlier token.
///
/// # Errors
/// The store has failed.
pub async fn keep(
    host: &AccountService,
    user: &Identity,
    account: &Credentials,
) -> Result<(), StoreError> {
    let Some((token, name)) = user.refresh_token.as_ref().zip(user_of(account)) else {
        return Ok(());
    };

    let record = Record {
        token: token.clone(),
        user: name.to_owned(),
        is_reusable: false,
        open_request: None,
        is_doubted: false,
    };
    let sealed = StoredToken::of(host, &user.account).seal(&record)?;
    host.write(vec![REFRESH_TOKEN.put(&user.account, &sealed)])
        .await
}

/// Ends the sessions, the login tokens and the device passwords of an account. Its user can log in
/// again if the provider permits that.
pub(super) async fn end_access(host: &AccountService, address: &BareJid, reason: &str) -> Outcome {
    let seconds = host.now().0 / 1_000;
    let known = mirror::read(host, address)
        .await?
        .and_then(|it| it.external);

    let outcome =
        match known.filter(|it| it.source == Source::Oidc && it.password_changed < seconds) {
            // This time also makes the account refuse older access tokens.
            Some(known) => {
                let ended = External {
                    password_changed: seconds,
                    // A concurrent confirmation must not make this change count as outdated.
                    modified: 0,
                    ..known
                };
                mirror::apply(host, address, &ended).await.map(drop)
            }
            None => muster_proto::accounts::run(host, address, Operation::RevokeAccess).await,
        };

    let confirmed = outcome.is_ok();
    audit!(host.options(), None, audit::SERVER, account = %address, reason, confirmed, "revocation by the OpenID provider");
    match outcome {
        // The store has recorded an unconfirmed revocation.
        Err(AccountError::Unconfirmed | AccountError::Unknown) => Ok(()),
        outcome => outcome,
    }
}

/// The record of one account in the store.
pub(super) struct StoredToken<'a> {
    host: &'a AccountService,
    address: &'a BareJid,
    key: SealingKey,
}

impl<'a> StoredToken<'a> {
    pub(super) fn of(host: &'a AccountService, address: &'a BareJid) -> Self {
        let key = sealing_key(host.options());
        Self { host, address, key }
    }

    fn seal(&self, record: &Record) -> Result<Vec<u8>, StoreError> {
        let json = serde_json::to_vec(record).expect("a record is plain data");
        self.key.encrypt(self.address.as_str(), &json)
    }

    fn unseal(&self, sealed: Option<&Vec<u8>>) -> Option<Record> {
        serde_json::from_slice(&self.key.decrypt(self.address.as_str(), sealed?)?).ok()
    }

    async fn read(&self) -> Result<Option<Record>, StoreError> {
        let sealed = REFRESH_TOKEN.get(self.address).read(self.host).await?;
        Ok(self.unseal(sealed.as_ref()))
    }

    pub(super) async fn exists(&self) -> Result<bool, StoreError> {
        Ok(self.read().await?.is_some())
    }

    /// Replaces the record, unless a login or another node has done so. Returns whether the store
    /// has `new`.
    async fn replace(&self, old: &Record, new: &Record) -> Result<bool, StoreError> {
        let change = |sealed: Option<&Vec<u8>>| {
            let is_due = old != new && self.unseal(sealed).as_ref() == Some(old);
            is_due.then(|| self.seal(new)).transpose()
        };

        let stored = REFRESH_TOKEN
            .update(self.host, self.address.as_str(), change)
            .await?;
        Ok(self.unseal(stored.as_ref()).as_ref() == Some(new))
    }

    /// Removes the record, unless a login has replaced it.
    async fn remove(&self, old: &Record) -> Result<(), StoreError> {
        let sealed = REFRESH_TOKEN.get(self.address).read(self.host).await?;
        let Some(sealed) = sealed.filter(|it| self.unseal(Some(it)).as_ref() == Some(old)) else {
            return Ok(());
        };

        let writes = vec![
            REFRESH_TOKEN.require(self.address, &sealed),
            REFRESH_TOKEN.clear(self.address),
        ];
        match self.host.write(writes).await {
            Err(StoreError::Stale) => Ok(()),
            written => written,
        }
    }

    /// Uses the token, and stores the provider's answer, which it returns. A refusal that says
    /// nothing about the user counts as [`Refresh::Obsolete`].
    async fn check(
        &self,
        record: &Record,
        provider: &dyn TokenVerifier,
    ) -> Result<Refresh, AccountError> {
        let account = mirror::read(self.host, self.address).await?;
        let Some(account) = account.filter(|it| user_of(it) == Some(&record.user)) else {
            self.remove(record).await?;
            return Ok(Refresh::Obsolete);
        };

        let sent = Record {
            open_request: (!record.is_reusable).then(|| self.host.random()),
            ..record.clone()
        };
        if !self.replace(record, &sent).await? {
            return Ok(Refresh::Obsolete);
        }
        let time = self.host.now();
        let answer = provider.refresh(&record.token).await;

        let limit = self.host.now().after(EXPIRY_MARGIN);
        let has_expired = record.token.expires.is_some_and(|expires| expires <= limit);
        match &answer {
            Refresh::Accepted(token) => {
                let new = Record {
                    token: token.clone(),
                    user: sent.user.clone(),
                    is_reusable: token.secret == record.token.secret,
                    open_request: None,
                    is_doubted: false,
                };
                self.replace(&sent, &new).await?;
                let confirmed =
                    confirmation::confirm(self.host, self.address, &account, Some(time));
                unless_changed(confirmed.await.map(drop))?;
            }
            Refresh::Refused if has_expired || record.open_request.is_some() => {
                tracing::info!(account = %self.address, has_expired, "a refresh token is used up, so the user needs a new single sign-on within confirmation_days");
                self.remove(&sent).await?;
                return Ok(Refresh::Obsolete);
            }
            Refresh::Obsolete => self.remove(&sent).await?,
            Refresh::Refused | Refresh::LoginDemanded | Refresh::Failed(_) => {
                self.replace(&sent, record).await?;
            }
            Refresh::Unanswered(_) => {}
        }
        Ok(answer)
    }

    /// Notes that the refusal of this token can be a fault of the provider.
    async fn doubt(&self, record: &mut Record) -> Result<(), StoreError> {
        let old = record.clone();
        record.is_doubted = true;
        self.replace(&old, record).await.map(drop)
    }

    /// Ends the access of the user of a refused token, unless the user has logged in since. A
    /// doubted token only pauses the account.
    async fn enforce(&self, record: &Record) -> Outcome {
        if self.read().await?.as_ref() != Some(record) {
            return Ok(());
        }

        if !record.is_doubted {
            end_access(self.host, self.address, "refused refresh token").await?;
        } else if let Some(account) = mirror::read(self.host, self.address).await? {
            confirmation::pause(self.host, self.address, &account, self.host.now()).await?;
        }
        // The record goes last, so that another node repeats an interrupted revocation.
        Ok(self.remove(record).await?)
    }
}

/// The next round repeats a step whose account has changed meanwhile.
fn unless_changed(outcome: Outcome) -> Outcome {
    match outcome {
        Err(AccountError::Busy) => Ok(()),
        outcome => outcome,
    }
}

/// Checks the domains of this node as long as it runs.
pub fn start(system: &System) {
    let domains = |system: &System| {
        let all = system.options().domains.iter();
        let checked =
            all.filter(|it| it.provider.has_sources && interval(system, &it.name).is_some());
        checked.map(|it| it.name.clone()).collect()
    };

    system.on_owner_of_each(TASK, domains, |system, domain| {
        let outage = Outage::of("refresh-tokens", &domain);
        async move || {
            let Some(pause) = interval(&system, &domain) else {
                return Ok(Next::End);
            };

            let Err(reason) = check_domain(&system, &domain).await else {
                if let Some(seconds) = outage.ends() {
                    tracing::info!(domain, seconds, "the check of refresh tokens works again");
                }
                return Ok(Next::After(pause));
            };
            if outage.begins() {
                tracing::warn!(domain, %reason, "the check of refresh tokens failed and will be repeated");
            }
            Ok(Next::Retry(pause, format!("{domain}: {reason}")))
        }
    });
}

/// The pause between two rounds. `None`: the domain has no rounds.
pub(super) fn interval(system: &System, domain: &str) -> Option<Duration> {
    let sources = system.providers().sources(domain);
    sources
        .iter()
        .find_map(|source| source.token_verifier()?.refresh_interval())
}

/// One round. The failure of one account does not stop it, but an unanswered request does.
async fn check_domain(system: &System, domain: &str) -> Result<(), Failure> {
    let sources = system.providers().sources(domain);
    let Some(provider) = sources.iter().find_map(|source| source.token_verifier()) else {
        return Ok(());
    };
    let mut round = Round {
        host: &system.accounts(),
        provider,
        is_probed: false,
        failure: None,
        tokens: 0,
        accepted: None,
        refused: vec![],
    };

    let visited = round.visit(system, domain).await;
    if !system.owns_name(domain) {
        return Ok(());
    }
    let concluded = round.conclude(matches!(visited, Ok(true))).await;

    visited?;
    concluded?;
    round.failure.map_or(Ok(()), |reason| Err(reason.into()))
}

/// The state of one round.
struct Round<'a> {
    host: &'a AccountService,
    provider: &'a dyn TokenVerifier,
    /// The provider has answered since the last failure.
    is_probed: bool,
    failure: Option<String>,
    /// The number of accounts with a token. A demand for a login is no verdict, so it does not count.
    tokens: usize,
    /// The last account whose token the provider has accepted.
    accepted: Option<BareJid>,
    refused: Vec<(BareJid, Record)>,
}

impl Round<'_> {
    /// Checks each account while this node owns the domain. Returns whether it has reached the end.
    async fn visit(&mut self, system: &System, domain: &str) -> Result<bool, Failure> {
        let host = self.host;
        let period = self.provider.confirmation_period();
        let read = async |address: &BareJid| {
            let token = REFRESH_TOKEN.get(address).read(host);
            try_join(token, mirror::read(host, address)).await
        };
        let mut range = FieldRange {
            limit: PAGE_SIZE,
            ..FieldRange::default()
        };

        while let Some(page) = system.providers().next_page(domain, &mut range).await? {
            let records = try_join_all(page.iter().map(&read)).await?;
            report_progress();

            for (address, (token, account)) in page.iter().zip(records) {
                if !system.owns_name(domain) {
                    return Ok(false);
                }
                if host.options().location(address) != Location::Here {
                    continue;
                }

                self.tokens += usize::from(token.is_some());
                let is_accepted = token.is_some() && self.ask(address).await?;
                if let Some((account, period)) = account.zip(period).filter(|_| !is_accepted)
                    && confirmation::is_overdue(host, &account, period)
                {
                    // During an outage, the user could not resume the account.
                    self.probe().await?;
                    self.note(confirmation::expire(host, address, &account).await);
                }
            }
        }
        Ok(true)
    }

    /// Uses the token of an account. Returns whether the provider has accepted it.
    async fn ask(&mut self, address: &BareJid) -> Result<bool, Failure> {
        // A token that is sent during an outage would count as possibly replaced.
        self.probe().await?;
        let stored = StoredToken::of(self.host, address);
        let Some(record) = stored.read().await? else {
            return Ok(false);
        };

        let answer = stored.check(&record, self.provider).await;
        report_progress();
        match answer {
            Ok(Refresh::Accepted(_)) => {
                self.accepted = Some(address.clone());
                return Ok(true);
            }
            Ok(Refresh::Refused) => self.refused.push((address.clone(), record)),
            Ok(Refresh::LoginDemanded) => self.tokens = self.tokens.saturating_sub(1),
            Ok(Refresh::Obsolete) => {}
            Ok(Refresh::Unanswered(reason)) => {
                self.is_probed = false;
                return Err(reason.into());
            }
            Ok(Refresh::Failed(reason)) => {
                (self.failure, self.is_probed) = (Some(reason), false);
                self.host.sleep(FAILURE_PAUSE).await;
            }
            Err(error) => self.note(Err(error)),
        }
        Ok(false)
    }

    /// Acts on the refusals. Few of them revoke access. Many only pause their accounts, and even
    /// that needs an accepted token as evidence that the provider works.
    async fn conclude(&mut self, is_complete: bool) -> Result<(), Failure> {
        let mut refused = std::mem::take(&mut self.refused);
        if refused.is_empty() {
            return Ok(());
        }
        let witness = self.accepted.take();
        // The refusal of the only token cannot be compared with anything.
        let is_held = witness.is_none() && !(is_complete && self.tokens == 1);

        let limit = REVOCATIONS_MAX.max(self.tokens / 10).min(self.tokens / 2);
        let new = refused.iter().filter(|(_, it)| !it.is_doubted).count();
        if is_held || new > limit.max(1) {
            for (address, record) in refused.iter_mut().filter(|(_, it)| !it.is_doubted) {
                StoredToken::of(self.host, address).doubt(record).await?;
                report_progress();
            }
        }
        if is_held {
            return Err(HELD.into());
        }

        // A fault can have ended or begun during the round. So the provider must refuse each token
        // again, and then still accept the other one.
        if let Some(witness) = witness {
            for (address, _) in refused {
                self.ask(&address).await?;
            }
            refused = std::mem::take(&mut self.refused);
            if !self.ask(&witness).await? {
                return Ok(());
            }
        }

        for (address, record) in refused {
            self.note(StoredToken::of(self.host, &address).enforce(&record).await);
        }
        Ok(())
    }

    async fn probe(&mut self) -> Result<(), Failure> {
        if !self.is_probed {
            self.provider.probe().await?;
            self.is_probed = true;
        }
        Ok(())
    }

    /// Notes the end of a step for one account.
    fn note(&mut self, outcome: Outcome) {
        report_progress();
        if let Err(error) = unless_changed(outcome) {
            self.failure = Some(error.to_string());
        }
    }
}
