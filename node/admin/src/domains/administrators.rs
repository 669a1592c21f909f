//! Removes addresses from the administrators of stored domains, so that the next user of an
//! address has no role.

use std::sync::Arc;

use jid::BareJid;
use muster_actors::System;
use serde_json::Value;

use super::{DomainAdmin, DomainError};
use muster_runtime::domains::StoredDomains;

/// Serves the removals of accounts as long as the node runs. A removal that gets no
/// confirmation is repeated.
pub fn start(system: System, stored: Arc<StoredDomains>) {
    let (sender, mut requests) = tokio::sync::mpsc::channel(1);
    system.remove_administrators_with(sender);
    system.tasks().clone().serve("administrator-removals", async move || {
        let admin = DomainAdmin { system: system.clone(), stored: &stored };
        while let Some((account, answer)) = requests.recv().await {
            let removed = admin.remove_administrators(|address| *address == account).await;
            if let Err(error) = &removed {
                tracing::warn!(%error, "a removed account still administers a domain; the removal will be repeated");
            }
            let _ = answer.send(removed.is_ok());
        }
    });
}

impl DomainAdmin<'_> {
    /// Removes the selected addresses from the administrators of all stored domains.
    pub(super) async fn remove_administrators(
        &self,
        is_gone: impl Fn(&BareJid) -> bool,
    ) -> Result<(), DomainError> {
        let domains = self.system.options().domains.iter();
        let domains = domains.filter(|it| it.is_editable() && it.admins.iter().any(&is_gone));
        for name in Vec::from_iter(domains.map(|it| it.name.clone())) {
            self.edit(&name, None, |mut record| {
                if let Some(Value::Array(admins)) = record.settings.get_mut("admins") {
                    let address = |admin: &Value| BareJid::new(admin.as_str()?).ok();
                    admins.retain(|admin| !address(admin).is_some_and(|admin| is_gone(&admin)));
                }
                Ok(record)
            })
            .await?;
        }
        Ok(())
    }
}
