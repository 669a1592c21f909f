//! Generates device passwords.
//!
//! A device password is an additional password of an account, for one client. A
//! [source](crate::account_providers::AccountSource) can have the account's main keys.

use std::time::Duration;

use jid::BareJid;
use muster_proto::accounts::{AccountEnvironment, AccountError, device_passwords};
use muster_proto::machine::Timestamp;
use muster_proto::sasl::Credentials;
use muster_proto::sasl::device_passwords::{DevicePassword, Salts};
use muster_proto::store::StoreError;

use super::AccountService;
use crate::account_providers::key_derivation;

impl AccountService {
    /// Creates a device password and returns it. `seen` is the account as it was when its user
    /// was authenticated.
    ///
    /// # Errors
    /// See [`device_passwords::add`].
    pub async fn create_device_password(
        &self,
        address: &BareJid,
        seen: &Credentials,
        name: String,
        lifetime: Option<Duration>,
    ) -> Result<String, AccountError> {
        // The password needs the salts of the source's keys. During an outage it gets others, and
        // then works only with PLAIN. `scram` lists the SCRAM hashes that the domain offers.
        // Without any, the salts do not matter.
        let domain = address.domain().as_str();
        let complete = match self.providers.capabilities(domain).scram {
            [] => None,
            _ => self
                .with_source_keys(address, domain.into())
                .await
                .ok()
                .and_then(|(found, _)| found),
        };

        let options = self.options();
        let now = self.now();
        let found = complete.as_ref().unwrap_or(seen);
        let salts = Salts::of(
            address.as_str(),
            found,
            &options.sasl_secret.current(),
            options.sasl_iterations,
        );

        // `offload` derives the keys on another thread, with a permit of this domain.
        let generated = key_derivation::offload(address.domain().as_str(), move || {
            DevicePassword::generate(&name, &salts, key_derivation::seed(), now)
        });
        let (password, mut device) = generated
            .await
            .map_err(|error| StoreError::Failed(error.to_string()))?;
        device.expires = lifetime.map(|lifetime| Timestamp(now.0 + lifetime.as_secs() * 1_000));

        // `add` fails if the account was disabled, or has lost its access, since `seen`.
        device_passwords::add(self, address, seen, &device).await?;
        Ok(password)
    }
}
