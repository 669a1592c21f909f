//! The credentials with which a removed account returns. They revive nothing that was revoked, and
//! drop no protection.

use jid::BareJid;
use muster_proto::accounts::records::TOTP;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::accounts::{self, FormerAccount};
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::sasl::{Credentials, Keys};

use super::Restore;
use super::plan::Plan;
use crate::backup::{BackupError, refused};

const PASSWORD: &str = "the password of the backup";
const NEEDS_LINK: &str = "Its password does not return, because it may have been changed after the backup. \
                          The user needs a link from `muster user reset-link`.";
const STAYS_DISABLED: &str =
    "It was disabled at the time of the backup or of its removal, and stays disabled.";
const OTHER_BINDING: &str = "It returns disabled, because it may have been bound to another login after the backup. \
                             Bind it with `muster user link`, and then enable it.";

/// The access to a restored account.
pub(super) struct Access {
    pub(super) credentials: Credentials,
    /// The sealed record of [`TOTP`].
    pub(super) totp: Option<Vec<u8>>,
}

impl Restore<'_> {
    fn saved_credentials(&self, address: &BareJid) -> Result<Credentials, BackupError> {
        let json = self.saved.document(address.as_str(), CREDENTIALS.table)?;

        Ok(accounts::stored::decode(address, &json.unwrap_or_default()))
    }

    /// Names the saved passwords and tokens that the account lacks, and that never return.
    pub(super) async fn leave_out_logins(
        &self,
        address: &BareJid,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let saved = self.saved_credentials(address)?;
        let present = self.target.account(address).await?;
        let has_other_keys = |it: &Credentials| it.fingerprint() != saved.fingerprint();
        if saved.external.is_none() && present.as_ref().is_some_and(has_other_keys) {
            plan.leave_out(address, PASSWORD, None);
        }

        let devices = present.map(|it| it.devices).unwrap_or_default();
        for device in saved.devices {
            if devices.iter().all(|it| it.id != device.id) {
                plan.leave_out(
                    address,
                    format!("the device password {:?}", device.name),
                    None,
                );
            }
        }

        let tokens = self.saved.all(address.as_str(), TOKENS.table)?;
        for token in self.missing(TOKENS.table, address.as_str(), tokens).await? {
            plan.leave_out(
                address,
                format!("the login token of the app {:?}", token.field),
                None,
            );
        }
        Ok(())
    }

    /// Compares the saved credentials with the state at the removal.
    pub(super) async fn access(
        &self,
        address: &BareJid,
        plan: &mut Plan,
    ) -> Result<Access, BackupError> {
        let saved = Credentials {
            devices: vec![],
            ..self.saved_credentials(address)?
        };
        let former = self.target.read(FormerAccount::select(address)).await?;
        // The account can have moved to another site, which then has the record of its removal.
        let was_removed = self.target.is_site()
            || former.is_some()
            || accounts::removed_at(&self.target.host, address)
                .await?
                .is_some();
        // The record is that of another holder, if the name had one in between.
        let former = former.filter(|former| former.generation == saved.generation);

        let mut credentials = saved.clone();
        let has_password = former
            .as_ref()
            .map_or(!was_removed, |former| former.had_password(&saved));
        if !has_password && saved.external.is_none() {
            credentials = self.with_unknown_password(credentials)?;
            plan.note(address, NEEDS_LINK);
            plan.leave_out(address, PASSWORD, None);
        } else if saved.external.is_none() {
            plan.add_right(address, PASSWORD);
        }

        // Only the directory or the login service checks an external user, so a new password would
        // not protect the account.
        let has_binding = former
            .as_ref()
            .map_or(!was_removed || saved.external.is_none(), |former| {
                former.had_binding(&saved)
            });
        let was_disabled = saved.disabled || former.as_ref().is_some_and(|former| former.disabled);
        credentials.disabled = was_disabled || !has_binding;
        if credentials.disabled {
            plan.note(
                address,
                if has_binding {
                    STAYS_DISABLED
                } else {
                    OTHER_BINDING
                },
            );
        }

        let totp = match former {
            Some(former) => former.totp,
            None => self.saved.document(address.as_str(), TOTP.table)?,
        };
        Ok(Access { credentials, totp })
    }

    /// These credentials with the keys of no password.
    fn with_unknown_password(&self, credentials: Credentials) -> Result<Credentials, BackupError> {
        let password = data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>());
        // Nobody knows this password, so a slow derivation would protect nothing.
        let random = Credentials::derive(&password, rand::random(), 1).map_err(refused)?;
        let iterations = self.config.auth.iterations;
        let [sha1, sha256, sha512] = [random.sha1, random.sha256, random.sha512]
            .map(|keys| keys.map(|keys| Keys { iterations, ..keys }));

        Ok(Credentials {
            sha1,
            sha256,
            sha512,
            original: None,
            ..credentials
        })
    }
}
