//! The marker of an account that another system manages. [`crate::accounts::mirror`] stores it.

use serde::{Deserialize, Serialize};

use super::Credentials;

/// The kind of system that manages an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// An LDAP directory.
    Ldap,
    /// An OpenID provider.
    Oidc,
    /// A service that signs JSON Web Tokens.
    Jwt,
    /// A service that answers over HTTP.
    Http,
}

/// The state of a user in the source. Only an active user can log in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExternalState {
    /// The user has access.
    #[default]
    Active,
    /// The user is disabled, locked or expired.
    Disabled,
    /// The source no longer has the user under this name.
    Removed,
}

/// The facts that a source reports about one user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct External {
    /// The source.
    pub source: Source,
    /// The id that the source never gives to another user: `entryUUID`, `objectGUID` or `sub`.
    pub id: String,
    /// The state of the user.
    pub state: ExternalState,
    /// The last change of the password, in seconds since 1970. A later time revokes all
    /// access. Zero: unknown. For an OpenID provider: when it last ended the user's access.
    pub password_changed: u64,
    /// The last change of the entry, in seconds since 1970. An earlier time reveals a replica that
    /// lags. Zero: unknown. For an OpenID provider: see [`crate::accounts::confirmation`].
    pub modified: u64,
    /// An administrator of Muster has disabled the account too, so it stays disabled when the
    /// user is active again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays_disabled: bool,
}

impl External {
    /// An active user.
    pub fn new(source: Source, id: impl Into<String>) -> Self {
        let state = ExternalState::Active;
        Self {
            source,
            id: id.into(),
            state,
            password_changed: 0,
            modified: 0,
            stays_disabled: false,
        }
    }

    /// Whether the account has no user yet, as after an import. The first user whom a
    /// source names so gets it.
    pub fn is_unclaimed(&self) -> bool {
        self.id.is_empty() && self.is_active()
    }

    /// Whether the user has access.
    pub fn is_active(&self) -> bool {
        self.state == ExternalState::Active
    }

    /// Whether the account waits for a [confirmation](crate::accounts::confirmation).
    pub fn is_paused(&self) -> bool {
        (self.source, self.state) == (Source::Oidc, ExternalState::Disabled)
    }

    /// Whether the user loses the device passwords and the login tokens.
    pub(crate) fn is_revoked(&self) -> bool {
        !self.is_active() && !self.is_paused()
    }
}

impl Credentials {
    /// See [`External::is_paused`].
    pub fn is_paused(&self) -> bool {
        self.external.as_ref().is_some_and(External::is_paused)
    }

    /// Whether the account is disabled only because it is paused.
    pub fn awaits_confirmation(&self) -> bool {
        let user = self.external.as_ref();
        user.is_some_and(|it| it.is_paused() && !it.stays_disabled)
    }

    /// These credentials with new facts from the source. An account that an administrator has
    /// disabled stays disabled.
    pub fn mirroring(&self, external: &External) -> Self {
        let old = self.external.as_ref();
        let by_administrator =
            self.disabled && old.is_none_or(|old| old.is_active() || old.stays_disabled);
        let has_new_password =
            old.is_some_and(|old| external.password_changed > old.password_changed);
        let devices = if has_new_password || external.is_revoked() {
            vec![]
        } else {
            self.devices.clone()
        };
        let external = External {
            stays_disabled: by_administrator && !external.is_active(),
            password_changed: external
                .password_changed
                .max(old.map_or(0, |old| old.password_changed)),
            ..external.clone()
        };
        Self {
            disabled: by_administrator || !external.is_active(),
            external: Some(external),
            devices,
            ..self.clone()
        }
    }
}
