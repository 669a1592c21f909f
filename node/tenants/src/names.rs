//! Removes the [names](muster_proto::names) of removed holders from the stored settings of the
//! cluster and of the hosted domains.

use std::error::Error;
use std::sync::Arc;

use muster_actors::System;
use muster_api::rpc::query_all;
use muster_proto::names::Name;
use muster_proto::revisions::Revision;
use muster_proto::rules::ALL_DOMAINS;
use muster_tenant_state::domains::StoredDomains;
use muster_tenant_state::settings::Edit;
use serde_json::Value;

use crate::cluster_settings;
use crate::domains::DomainAdmin;

/// Serves the removals as long as the node runs. A removal that gets no confirmation is repeated.
pub fn start(system: System, stored: Arc<StoredDomains>) {
    let (sender, mut requests) = tokio::sync::mpsc::channel(1);
    system.revoke_names_with(sender);

    let tasks = system.tasks().clone();
    tasks.serve("administrator-removals", async move || {
        while let Some((name, answer)) = requests.recv().await {
            let revoked = revoke(&system, &stored, &name).await;
            if let Err(error) = &revoked {
                tracing::warn!(%error, "a setting still has a removed name; the removal will be repeated");
            }
            let _ = answer.send(revoked.is_ok());
        }
    });
}

async fn revoke(
    system: &System,
    stored: &StoredDomains,
    name: &Name,
) -> Result<(), Box<dyn Error>> {
    query_all(system, &crate::requests::ReadRules(ALL_DOMAINS.into())).await;

    if matches!(name, Name::Group(_)) {
        return Ok(());
    }

    let config = stored.settings.config();
    cluster_settings::change(system, &config, Revision::REMOVAL, &Edit::Revoke(name)).await?;

    let options = system.options();
    let is_kept = |entry: &Value| !entry.as_str().is_some_and(|it| name.covers(it));
    let domains = options.domains.iter().filter(|domain| {
        let has_name =
            domain.admins.iter().any(|it| name.covers(it.as_str())) || name.is_contact_of(domain);
        has_name && domain.is_editable() && options.sites.is_primary()
    });
    let admin = DomainAdmin {
        system: system.clone(),
        stored,
    };
    for domain in Vec::from_iter(domains.map(|it| it.name.clone())) {
        admin
            .edit(&domain, None, |mut record| {
                for (key, value) in &mut record.settings {
                    let lists = match (&**key, value) {
                        ("admins", list) => vec![list],
                        ("contacts", Value::Object(lists)) => lists.values_mut().collect(),
                        _ => vec![],
                    };
                    for list in lists.into_iter().filter_map(Value::as_array_mut) {
                        list.retain(is_kept);
                    }
                }
                Ok(record)
            })
            .await?;
    }
    Ok(())
}
