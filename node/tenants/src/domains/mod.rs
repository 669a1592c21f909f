//! Operations of administrators on domains: add, change, suspend, resume and remove. Each ends when
//! all nodes know its result.

pub mod ended_rights;
pub mod erasure;
mod patch;

use muster_actors::System;
use muster_api::rpc::query_all;
use muster_proto::accounts::{AccountError, SuspensionReason};
use muster_proto::domains::DomainState;
use muster_proto::names::{self, Name};
use muster_proto::options::Options;
use muster_proto::revisions::Revision;
use muster_proto::store::{Store, StoreError};
use muster_tenant_state::domains::{CERTIFICATE, DomainRecord, StoredDomains, WITH_SECRETS};
use serde_json::{Map, Value};

/// The number of domains of a cluster.
const DOMAINS_MAX: usize = 20_000;

/// The error of an operation on a domain.
#[derive(Debug, thiserror::Error)]
pub enum DomainError {
    /// A name or a setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A name is taken, or the domain or the cluster is in the wrong state.
    #[error("{0}")]
    Conflict(String),
    /// The caller lacks a right.
    #[error("{0}")]
    Forbidden(String),
    /// The domain does not exist.
    #[error("{0} is not a domain of this server")]
    Unknown(String),
    /// The operation cannot be completed now.
    #[error("{0}")]
    Unavailable(String),
}

impl From<AccountError> for DomainError {
    fn from(error: AccountError) -> Self {
        Self::Unavailable(match error {
            AccountError::Busy => {
                "another change of the domains is in progress; please try again in a minute".into()
            }
            error => error.to_string(),
        })
    }
}

impl From<StoreError> for DomainError {
    fn from(error: StoreError) -> Self {
        AccountError::from(error).into()
    }
}

/// The normal form of a domain's name (RFC 7622 §3.2).
///
/// # Errors
/// The text is not the name of a domain.
pub fn normal_name(text: &str) -> Result<String, DomainError> {
    muster_config::addresses::domain(text).map_err(DomainError::Invalid)
}

/// Fails if the cluster cannot have another domain.
pub fn check_count(options: &Options) -> Result<(), DomainError> {
    if options.domains.count() < DOMAINS_MAX {
        Ok(())
    } else {
        Err(DomainError::Conflict(format!(
            "a cluster can have {DOMAINS_MAX} domains; remove one first"
        )))
    }
}

/// Checks that no API token of a former domain could reach the next holder of its name.
///
/// # Errors
/// `tokens` is not empty. The text has the commands that remove them.
pub fn check_no_tokens(name: &str, tokens: &[String]) -> std::result::Result<(), String> {
    if tokens.is_empty() {
        return Ok(());
    }

    let commands = Vec::from_iter(tokens.iter().map(|token| {
        format!(
            "`muster token remove {token}`",
            token = muster_shell::operands(&[token])
        )
    }));
    Err(format!(
        "a former domain {name} still has tokens: run {}",
        commands.join(", ")
    ))
}

/// Whether a group can grant this room: its service is hosted here, and is not being removed.
pub fn is_hosted_room(options: &Options, room: &jid::BareJid) -> bool {
    options
        .conference(room.domain().as_str())
        .is_some_and(|domain| domain.state != DomainState::Removing)
}

/// The domains of a running cluster. All names are in their normal form.
pub struct DomainAdmin<'a> {
    /// The actors of this node.
    pub system: System,
    /// This node's copy of the stored domains.
    pub stored: &'a StoredDomains,
}

impl DomainAdmin<'_> {
    /// Adds a domain with these settings.
    ///
    /// # Errors
    /// The domain exists or is being removed, the cluster has too many domains, a setting is
    /// invalid, or the change cannot be stored now.
    pub async fn add(
        &self,
        name: &str,
        settings: Map<String, Value>,
        mut draft: Revision,
    ) -> Result<(), DomainError> {
        // A node may not have read the removal of an earlier domain with this name yet.
        query_all(&self.system, &crate::requests::ReadDomains).await;
        let options = &*self.system.options();
        let inherited = self.inherited_receiver(name).await?;
        self.change(name, Some(&mut draft), |old| match old {
            Some(old) if old.state == DomainState::Removing => Err(is_removing(name)),
            _ if options.domain(name).is_some() => {
                Err(DomainError::Conflict(format!("{name} exists already")))
            }
            _ => {
                check_count(options)?;
                inherited.map_or(Ok(()), Err)?;
                let new = DomainRecord {
                    created: muster_actors::now().0,
                    ..DomainRecord::default()
                };
                patch::apply(self.stored, name, new, settings).map(Some)
            }
        })
        .await
    }

    /// The refusal of a name whose events would go to the receiver of a removed domain.
    async fn inherited_receiver(&self, name: &str) -> Result<Option<DomainError>, DomainError> {
        for host in [name.to_owned(), format!("conference.{name}")] {
            if let Some(host) = Name::parse(&host)
                && let Some(receiver) = self.system.options().setting_naming(&host)
                && names::generation(&host)
                    .read(&*self.system.storage())
                    .await?
                    .is_some()
            {
                return Ok(Some(DomainError::Conflict(format!(
                    "{receiver} still names the former domain {name}: remove it there first"
                ))));
            }
        }
        Ok(None)
    }

    /// Changes settings by a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    /// A setting is invalid, or [`Self::edit`] fails.
    pub async fn set(
        &self,
        name: &str,
        changes: Map<String, Value>,
        mut draft: Revision,
    ) -> Result<(), DomainError> {
        self.edit(name, Some(&mut draft), |old| {
            patch::apply(self.stored, name, old, changes)
        })
        .await
    }

    /// Applies and completes the draft of an undo. The earlier values pass the checks of new ones.
    ///
    /// # Errors
    /// A value has changed since that revision, an earlier value is no longer valid, or
    /// [`Self::edit`] fails.
    pub async fn revert(&self, name: &str, draft: &mut Revision) -> Result<(), DomainError> {
        let undo = draft.clone();
        self.edit(name, Some(draft), |old| {
            let new = old.reverted(&undo).map_err(DomainError::Conflict)?;
            if undo.values.contains_key(CERTIFICATE) {
                let certificate = self
                    .stored
                    .certificate(name, &new)
                    .map_err(|error| DomainError::Conflict(error.to_string()))?;
                let uploaded = certificate.filter(|_| new.uploaded.is_some());
                uploaded
                    .map_or(Ok(()), |it| it.check_usable(&[&jid::dns_name(name)]))
                    .map_err(DomainError::Conflict)?;
            }
            patch::check(
                self.stored,
                name,
                new,
                WITH_SECRETS.map(|section| undo.values.contains_key(section)),
            )
        })
        .await
    }

    /// Suspends or resumes a domain, or begins its removal. A removal can be repeated, and cannot
    /// be undone. Only a suspension has a `reason`, which replaces an earlier one.
    ///
    /// `is_billing`: the caller has only the scope `domains`, and cannot change the suspension of
    /// an administrator.
    ///
    /// # Errors
    /// A legal hold forbids the removal, the caller may not resume the domain, or [`Self::edit`] fails.
    pub async fn set_state(
        &self,
        name: &str,
        state: DomainState,
        reason: Option<SuspensionReason>,
        is_billing: bool,
        mut draft: Revision,
    ) -> Result<(), DomainError> {
        if state == DomainState::Removing
            && self
                .stored
                .record(name)
                .is_some_and(|old| old.state == state)
        {
            return Ok(());
        }
        let options = &*self.system.options();
        if state == DomainState::Removing
            && options
                .domain(name)
                .is_some_and(|it| options.holds_part_of(&it))
        {
            return Err(DomainError::Conflict(muster_proto::archive::HELD.into()));
        }
        if state == DomainState::Removing {
            self.record_rights(name).await?;
        }
        self.edit(name, Some(&mut draft), |mut record| {
            let is_suspension = state == DomainState::Suspended;
            if is_billing && record.state == DomainState::Suspended && !record.is_for_billing {
                return is_suspension.then_some(record).ok_or_else(|| {
                    DomainError::Forbidden(format!(
                        "an administrator has suspended {name}, so resuming it needs the scope \"all\""
                    ))
                });
            }

            if state == DomainState::Removing {
                // A source must not create accounts again.
                record.settings.remove("accounts");
                record.settings.remove("push");
                record.secrets.clear();
            }
            Ok(DomainRecord {
                state,
                reason: reason.or(record.reason.filter(|_| is_suspension)),
                is_for_billing: is_billing && is_suspension,
                ..record
            })
        })
        .await
    }

    /// Records the rights of a domain for a restore, before its removal changes them.
    async fn record_rights(&self, name: &str) -> Result<(), DomainError> {
        self.stored.refresh().await?;
        let record = self.stored.record(name);
        let Some(record) = record.filter(|it| it.state != DomainState::Removing) else {
            return Ok(());
        };

        let host = self.system.accounts();
        let write = ended_rights::of_domain(&host, name, &record).await?;
        Ok(host.write(vec![write]).await?)
    }

    /// Changes the record of a stored domain that is not being removed.
    ///
    /// # Errors
    /// The domain is unknown, is being removed, or belongs to the configuration file. Or `edit` has
    /// failed, or the change cannot be stored now.
    pub async fn edit(
        &self,
        name: &str,
        draft: Option<&mut Revision>,
        edit: impl FnOnce(DomainRecord) -> Result<DomainRecord, DomainError>,
    ) -> Result<(), DomainError> {
        let recorded = muster_proto::choices::id_attribute(name);
        let recorded = recorded.read(&*self.system.storage()).await;
        let recorded = recorded.map_err(muster_proto::accounts::AccountError::from)?;
        let check = |record: &DomainRecord| {
            muster_tenant_state::choices::check_hosted(name, recorded.as_deref(), record)
        };

        self.change(name, draft, |old| match old {
            Some(old) if old.state == DomainState::Removing => Err(is_removing(name)),
            Some(old) => {
                // An existing problem must not prevent other changes.
                let known = check(&old);
                let new = edit(old)?;
                match check(&new) {
                    Err(problem) if known.is_ok() => Err(DomainError::Invalid(problem)),
                    _ => Ok(Some(new)),
                }
            }
            None if self.system.options().domain(name).is_some() => Err(DomainError::Conflict(format!(
                "{name} is a [[domain]] of the configuration file, so it cannot be suspended or removed while the nodes run"
            ))),
            None => Err(DomainError::Unknown(name.to_owned())),
        })
        .await
    }

    async fn change(
        &self,
        name: &str,
        draft: Option<&mut Revision>,
        edit: impl FnOnce(Option<DomainRecord>) -> Result<Option<DomainRecord>, DomainError>,
    ) -> Result<(), DomainError> {
        self.stored.change(&self.system, name, draft, edit).await?;
        self.notify().await;
        Ok(())
    }

    /// Makes all nodes read the changes. Returns whether all have confirmed. The others read the
    /// changes by themselves.
    async fn notify(&self) -> bool {
        query_all(&self.system, &crate::requests::ReadDomains)
            .await
            .values()
            .all(|answer| *answer == Some(true))
    }
}

fn is_removing(name: &str) -> DomainError {
    DomainError::Conflict(format!(
        "{name} is being removed; it can be added again when its data is erased"
    ))
}
