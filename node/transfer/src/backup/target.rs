//! Decides whether a store may get a backup: it has no data of users, and no node uses it.

use std::collections::HashSet;
use std::ops::ControlFlow;

use muster_acme::CERTIFICATES;
use muster_actors::storage::{self, Position, Record, Storage};
use muster_base::audit_log::AUDIT_LOG;
use muster_base::data_dir;
use muster_cluster::{RecoverError, admission};
use muster_config::Config;
use muster_fleet::cluster_setup;
use muster_outbound::events::SENT_EVENTS;
use muster_proto::accounts::records::DASHBOARD_SESSIONS;
use muster_proto::accounts::stored::{ACCOUNTS, CREDENTIALS};
use muster_proto::hooks::FEATURES;
use muster_proto::rules::block_lists::{BLOCK_LIST, BLOCK_LIST_REVISIONS};
use muster_proto::store::{Key, catalogue};
use muster_tenant_state::settings::CLUSTER_SETTINGS;
use muster_tenant_state::settings::journal_coverage::JOURNAL_FACTS;
use muster_tenants::usage::{USAGE_MONTHS, USAGE_SUMMARY, USAGE_TENANTS};

use super::{BackupError, is_of_processes, refused};

/// The keys that a restore removes from a store that is otherwise empty.
///
/// `muster init` creates an administrator with an unknown password, and a link that sets another.
/// While that link is unused, nobody has used the account. Certificates and settings are sealed
/// with the secret that the restore replaces. The audit log stays, and gets the saved entries too.
///
/// # Errors
/// The store has any other data, or cannot be read.
pub(super) async fn replaceable_keys(config: &Config) -> Result<HashSet<Key>, BackupError> {
    let admin = config.admin.admins.first().map_or("", String::as_str);
    let mut keys = HashSet::new();
    let mut other = None;
    let mut has_link = false;
    let of_any_start = [
        CERTIFICATES.name,
        CLUSTER_SETTINGS.name,
        muster_proto::choices::CHOICES.name,
        muster_proto::revisions::REVISION_NUMBER.name,
        JOURNAL_FACTS.name,
        BLOCK_LIST.name,
        BLOCK_LIST_REVISIONS.name,
        SENT_EVENTS.name,
        // A node also measures a domain that has no data.
        USAGE_MONTHS.name,
        USAGE_TENANTS.name,
        USAGE_SUMMARY.name,
    ];
    let mut visit = |record: Record<'_>| {
        let is = |name: &str| record.collection == name;
        if muster_actors::is_record_of_stop(&record)
            || is(AUDIT_LOG.name)
            || !is(CERTIFICATES.name) && is_of_processes(&record)
        {
            return ControlFlow::Continue(());
        }
        let is_link = is(DASHBOARD_SESSIONS.name)
            && matches!(
                record.position,
                Position::Field(muster_api::sessions::LINK_FIELD)
            );
        let is_replaceable = of_any_start.contains(&record.collection)
            || is(ACCOUNTS.name)
                && matches!(record.position, Position::Field(account) if account == admin)
            || record.owner == admin && (is_link || is(CREDENTIALS.name) || is(FEATURES.name));
        let Some(table) = catalogue::find(record.collection).filter(|_| is_replaceable) else {
            other = Some(format!("{} of {}", record.collection, record.owner));
            return ControlFlow::Break(());
        };
        has_link |= is_link;
        keys.insert(table.key(record.owner));
        ControlFlow::Continue(())
    };
    storage::scan(&config.storage, &mut visit).await?;
    let is_used = !has_link
        && keys
            .iter()
            .any(|key| !of_any_start.contains(&key.collection));
    match other.or_else(|| is_used.then(|| format!("the account {admin}"))) {
        None => Ok(keys),
        Some(found) => Err(refused(format!(
            "the store is not empty: it has {found}. Name an empty store in [storage], or stop all nodes and empty \
             this one as docs/backup.md describes"
        ))),
    }
}

/// Removes the nodes that have used the store from its view, so that nodes of any name can start.
///
/// # Errors
/// One of them is running.
pub(super) async fn remove_members(
    config: &Config,
    storage: &dyn Storage,
) -> Result<(), BackupError> {
    let register = storage.register();
    if register.load().await.map_err(refused)?.is_none() {
        return Ok(());
    }
    let mut cluster = cluster_setup::cluster(config).map_err(refused)?;
    cluster.lock = data_dir::inspect_lock(config);
    match admission::recover(&cluster, &*register, false).await {
        Ok(_) => Ok(()),
        Err(RecoverError::Alive(nodes) | RecoverError::Listening(nodes)) => {
            let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
            Err(refused(format!(
                "running nodes use the store: {}. Stop all nodes first",
                names.join(", ")
            )))
        }
        Err(error) => Err(refused(error)),
    }
}
