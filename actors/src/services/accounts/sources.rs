//! Logins at the sources of accounts, which update the mirror in the store.
//!
//! Each user of a [source](crate::account_providers::AccountSource) has a
//! [mirrored](muster_proto::accounts::mirror) account, so messages and rosters never wait for the
//! source. `share` names the party, usually a network, whose permit an expensive check uses.
//!
//! `providers.scram_keys` reads the stored account, from a cache during an outage of the store.
//! `sources_of` gives all sources of the domain for an unknown or
//! [unclaimed](crate::account_providers::sources) name, the account's own source for a mirror, and
//! none for a local account. An `External` has what a source reports about one user.

use jid::BareJid;
use muster_proto::accounts::{AccountEnvironment, AccountError, mirror};
use muster_proto::sasl::{Credentials, External, Failure, Refusal, Source};

use super::{AccountService, Process};
use crate::account_providers::key_derivation::{is_password, while_active};
use crate::overload::ShareKey;

/// The holder of a correct password.
enum Holder {
    /// An account whose provider has checked the password.
    Account(Credentials),
    /// The user of a source, and the stored account with that name.
    User(External, Option<Credentials>),
}

fn name_is_taken() -> Refusal {
    Failure::NotAuthorized.because("another account has this name")
}

/// The result of a mirror for a login. `None`: the name belongs to a local account or to another
/// source.
fn account_of(mirrored: Result<Credentials, AccountError>) -> Result<Option<Credentials>, Refusal> {
    match mirrored {
        Ok(account) => Ok(Some(account)),
        Err(AccountError::Exists) => Ok(None),
        // The settings give this name a role, such as administrator. Only an administrator may
        // link such a name to a source's user.
        Err(error @ AccountError::HasRole) => {
            Err(Failure::NotAuthorized.because(error.to_string()))
        }
        Err(error) => Err(Failure::TemporaryAuthFailure.because(error.to_string())),
    }
}

impl AccountService {
    /// Checks a password, and returns the account, which can be disabled. The first login of a
    /// source's user creates it.
    ///
    /// An unknown account of a domain without sources costs `iterations` of PBKDF2. The caller may
    /// cancel the check at any time. The check waits for a permit of `share`, which is usually
    /// [`ShareKey::of_network`].
    ///
    /// # Errors
    /// The login is refused. [`Failure::TemporaryAuthFailure`] means that the store, the provider
    /// or a source gave no answer.
    pub async fn log_in(
        &self,
        address: &BareJid,
        password: &str,
        iterations: u32,
        share: ShareKey,
    ) -> Result<Credentials, Refusal> {
        let check = async {
            match self.holder(address, password, iterations, share).await? {
                Holder::Account(found) => Ok(found),
                Holder::User(user, found) => {
                    let account = self.mirrored(address, &user, found).await?;
                    account.ok_or_else(name_is_taken)
                }
            }
        };
        // `while_active` cancels the check and refuses the login if the domain
        // stops accepting logins.
        while_active(self.options(), address.domain().as_str(), check).await?
    }

    /// As [`Self::log_in`], but no account is created or changed. Returns the account that a login
    /// would get.
    ///
    /// # Errors
    /// As [`Self::log_in`].
    pub async fn check_password(
        &self,
        address: &BareJid,
        password: &str,
        iterations: u32,
        share: ShareKey,
    ) -> Result<Credentials, Refusal> {
        let check = self.holder(address, password, iterations, share);
        let holder = while_active(self.options(), address.domain().as_str(), check).await??;
        match holder {
            Holder::Account(found) => Ok(found),
            Holder::User(user, found) => {
                account_of(mirror::preview(self, address, &user, found))?.ok_or_else(name_is_taken)
            }
        }
    }

    /// Checks the password at each source of the account, until one accepts it. Without a source,
    /// the provider checks it.
    async fn holder(
        &self,
        address: &BareJid,
        password: &str,
        iterations: u32,
        share: ShareKey,
    ) -> Result<Holder, Refusal> {
        // Each refusal costs as much as the strongest keys that the domain's accounts usually have.
        let settings = &self.options().runtime_settings;
        let imported = settings.for_domain(address.domain().as_str()).imported.keys;
        let iterations = imported.map_or(iterations, |keys| keys.iterations.max(iterations));

        let found = self.providers.scram_keys(address).await?;
        let sources = self.providers.sources_of(address, found.as_ref());
        // An empty password is never sent to a source.
        if sources.is_empty() || password.is_empty() {
            return match self
                .providers
                .check_password(address, password, iterations, share)
                .await?
            {
                (Some(found), true) => Ok(Holder::Account(found)),
                (Some(_), false) => Err(Failure::NotAuthorized.into()),
                (None, _) => Err(Refusal::unknown_account()),
            };
        }

        // An issuer of tokens refuses at once, which would show that no local account has the name.
        if sources.iter().all(|it| it.token_verifier().is_some()) {
            is_password(password, None, iterations, share).await?;
        }

        for source in sources {
            // `None` lets the next source try. An error ends the login.
            if let Some(external) = source.authenticate(address, password, share).await? {
                return Ok(Holder::User(external, found));
            }
        }

        Err(Refusal::unknown_account())
    }

    /// The account with the SCRAM keys that its source holds. The keys are neither
    /// stored nor cached.
    ///
    /// Anybody can cause this call, so it creates nothing. For a user without an account, it
    /// returns unclaimed credentials and that user. [`Self::claim`] then follows the proof.
    pub(crate) async fn with_source_keys(
        &self,
        address: &BareJid,
        share: ShareKey,
    ) -> Result<(Option<Credentials>, Option<External>), Refusal> {
        let found = self.providers.scram_keys(address).await?;
        for source in self.providers.sources_of(address, found.as_ref()) {
            let Some((external, keys)) = source.scram_keys(address, share).await? else {
                continue;
            };
            let with_keys = |account: Credentials| Credentials {
                sha1: keys.sha1,
                sha256: keys.sha256,
                sha512: keys.sha512,
                ..account
            };

            let known = found.as_ref().and_then(|found| found.external.as_ref());
            if known.is_some_and(|known| known.id == external.id) {
                let account = self.mirrored(address, &external, found).await?;
                return Ok((account.map(with_keys), None));
            }

            // The empty id marks the credentials as unclaimed.
            let unclaimed = Credentials::default().mirroring(&External::new(source.kind(), ""));
            return Ok((Some(with_keys(unclaimed)), Some(external)));
        }

        Ok((found, None))
    }

    /// Creates the account of a user who has proved the keys of [`Self::with_source_keys`]. The
    /// source is asked again, because a client can delay its proof until the user has lost the
    /// name or the password.
    pub(crate) async fn claim(
        &self,
        address: &BareJid,
        user: &External,
        share: ShareKey,
    ) -> Result<Credentials, Refusal> {
        let sources = self.providers.sources_of(address, None);
        let source = sources
            .iter()
            .find(|source| source.kind() == user.source)
            .ok_or_else(name_is_taken)?;

        match source.scram_keys(address, share).await? {
            Some((now, _))
                if (&now.id, now.password_changed) == (&user.id, user.password_changed) =>
            {
                self.mirrored(address, &now, None)
                    .await?
                    .ok_or_else(name_is_taken)
            }
            _ => Err(Failure::NotAuthorized
                .because("the user or the password has changed during the login")),
        }
    }

    /// Makes the account agree with the user who has its name in a source now. An outage of that
    /// source leaves a mirror as it is.
    ///
    /// `admit` in `bearer.rs` calls this for a valid token of single sign-on that names a user of a
    /// directory. The token has proved who the user is, so no password is checked.
    pub(crate) async fn confirm(
        &self,
        address: &BareJid,
        kind: Source,
        share: ShareKey,
    ) -> Result<(), Refusal> {
        let found = self.providers.scram_keys(address).await?;
        let sources = self.providers.sources_of(address, found.as_ref());

        // The caller refuses a local account, and that of another source.
        let Some(source) = sources.iter().find(|source| source.kind() == kind) else {
            return Ok(());
        };

        let known = found.as_ref().and_then(|found| found.external.as_ref());
        let is_mirrored = known.is_some_and(|known| !known.is_unclaimed());
        match source.scram_keys(address, share).await {
            Ok(Some((external, _))) => self
                .mirrored(address, &external, found)
                .await?
                .map(drop)
                .ok_or_else(name_is_taken),
            Ok(None) => Err(Failure::NotAuthorized
                .because("the directory has no user of this name, or the name is ambiguous there")),
            Err(outage) if is_mirrored && outage.failure == Failure::TemporaryAuthFailure => Ok(()),
            Err(refusal) => Err(refusal),
        }
    }

    /// The account of this user. `None`: the name belongs to a local account or to another source.
    ///
    /// `found` is the stored account, if the caller has read one. Unless it already agrees with
    /// `external`, the mirror is created or updated in the store.
    async fn mirrored(
        &self,
        address: &BareJid,
        external: &External,
        found: Option<Credentials>,
    ) -> Result<Option<Credentials>, Refusal> {
        let is_current = |known: &External| {
            (&known.id, known.state) == (&external.id, external.state)
                && known.password_changed >= external.password_changed
        };
        // This case needs no store, so cached accounts can log in during its outage.
        if found
            .as_ref()
            .and_then(|found| found.external.as_ref())
            .is_some_and(is_current)
        {
            return Ok(found);
        }

        let sources = self.providers.sources(address.domain().as_str());
        let source = sources.iter().find(|it| it.kind() == external.source);
        if let Some(attribute) = source.and_then(|source| source.id_attribute())
            && mirror::awaits_link(self, address, external, attribute)
                .await
                .map_err(|error| Failure::TemporaryAuthFailure.because(error.to_string()))?
        {
            return Err(Failure::TemporaryAuthFailure
                .because("the account has another id; see `muster directory status`"));
        }

        let mirrored = match &self.process {
            // The write has its own task. A login that is cancelled during the write would leave
            // the account locked.
            Process::Node(context) => {
                let host = context.accounts();
                let address = address.clone();
                let external = external.clone();
                let write =
                    actix_rt::spawn(
                        async move { mirror::mirror(&host, &address, &external).await },
                    );
                write
                    .await
                    .map_err(|error| Failure::TemporaryAuthFailure.because(error.to_string()))?
            }
            Process::CommandLine(_) => mirror::mirror(self, address, external).await,
        };

        account_of(mirrored)
    }
}
