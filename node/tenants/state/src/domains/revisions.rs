//! The record of a hosted domain in the history of settings. Certificates from
//! ACME are no settings.

use std::collections::BTreeMap;

use muster_actors::AccountService;
use muster_config::{HIDDEN, without_secrets};
use muster_proto::accounts::AccountError;
use muster_proto::domains::DomainState;
use muster_proto::revisions::{Revision, Snapshot, Stored, Subject};
use muster_proto::store::{CLUSTER, Write};
use serde_json::{Value, json};

use super::{CERTIFICATE, DomainRecord};

/// The tables whose entries have secrets. The names of all their entries differ.
pub const WITH_SECRETS: [&str; 2] = ["accounts", "push"];
const STATE: &str = "state";
const REASON: &str = "reason";

impl DomainRecord {
    /// A table and its secrets are one value. So an undo never sends a secret to an address
    /// of another revision.
    fn snapshot(&self) -> Snapshot {
        let setting = |(key, value): (&String, &Value)| {
            let mut secrets = self.secrets.clone();
            secrets.retain(|purpose, _| {
                purpose
                    .split('.')
                    .next()
                    .and_then(|it| value.get(it))
                    .is_some()
            });
            let sealed = || {
                Stored::Sealed(
                    json!([value, secrets]).to_string(),
                    without_secrets(value, false),
                )
            };
            (
                key.clone(),
                if WITH_SECRETS.contains(&&**key) {
                    sealed()
                } else {
                    Stored::Plain(value.clone())
                },
            )
        };
        let certificate = self
            .uploaded
            .clone()
            .map(|it| (CERTIFICATE.into(), Stored::Sealed(it, HIDDEN.into())));
        let state = (STATE.into(), Stored::Plain(json!(self.state)));
        let reason = self
            .reason
            .as_ref()
            .map(|reason| (REASON.into(), Stored::Plain(json!(reason))));
        self.settings
            .iter()
            .map(setting)
            .chain(certificate)
            .chain([state])
            .chain(reason)
            .collect()
    }

    /// The record after the draft of an undo. The error is for administrators.
    ///
    /// # Errors
    /// A value has changed since that revision, an earlier value is malformed, or the undo would
    /// remove the domain.
    pub fn reverted(self, draft: &Revision) -> Result<Self, String> {
        let mut values = draft.applied_to(self.snapshot())?;
        let state = values
            .remove(STATE)
            .and_then(|state| serde_json::from_value(state.shown()).ok());
        let state: DomainState = state.ok_or("an undo erases no data; remove the domain with `muster domain remove`, or name an earlier revision")?;
        let reason = values
            .remove(REASON)
            .and_then(|reason| serde_json::from_value(reason.shown()).ok());
        let reason = reason.filter(|_| state == DomainState::Suspended);
        let mut new = Self {
            is_for_billing: self.is_for_billing && (state, &reason) == (self.state, &self.reason),
            state,
            reason,
            settings: Default::default(),
            secrets: BTreeMap::new(),
            uploaded: None,
            ..self
        };
        for (key, value) in values {
            match value {
                Stored::Plain(value) => drop(new.settings.insert(key, value)),
                Stored::Sealed(sealed, _) if key == CERTIFICATE => new.uploaded = Some(sealed),
                Stored::Sealed(json, _) => {
                    let (table, mut secrets) =
                        serde_json::from_str(&json).map_err(|it| it.to_string())?;
                    new.settings.insert(key, table);
                    new.secrets.append(&mut secrets);
                }
            }
        }
        Ok(new)
    }
}

/// Completes the draft of a change from the first record to the second: see [`Revision::writes`].
pub(super) async fn writes(
    host: &AccountService,
    name: &str,
    draft: &mut Revision,
    records: [Option<&DomainRecord>; 2],
) -> Result<Vec<Write>, AccountError> {
    (draft.subject, draft.domain) = (Subject::Domain, Some(name.to_owned()));
    let mut values = records.map(|it| it.map(DomainRecord::snapshot).unwrap_or_default());
    // The history of a domain is erased with it, so the cluster keeps the fact of its removal.
    let is_removal = records[1].is_some_and(|it| it.state == DomainState::Removing);
    for it in values.iter_mut() {
        it.retain(|key, _| !is_removal || key == STATE);
    }
    draft
        .writes(host, if is_removal { CLUSTER } else { name }, values)
        .await
}
