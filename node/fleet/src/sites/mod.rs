//! The membership of sites: the first site, tokens for further ones, removal and recovery.

mod error;
pub mod join;
pub mod rotation;
pub mod status;

use std::sync::Arc;

use futures_util::future::try_join_all;
use muster_actors::System;
use muster_actors::storage::restore_marker::RestoreMarker;
use muster_actors::storage::{Batch, Storage};
use muster_certificates::now;
use muster_cluster::{NodeId, RegisterError, admission};
use muster_config::Config;
use muster_proto::accounts::{AccountQuery, Selection};
use muster_proto::authorization::IssuingToken;
use muster_proto::room::{DESTROYED_ROOMS, ROOMS};
use muster_proto::site::homes::{HomeCounts, stored};
use muster_proto::site::membership::check_addresses;
use muster_proto::site::table::{RECOVERY_KEY, SITES};
use muster_proto::site::{Site, SiteId, SiteTable};
use muster_proto::store::{FieldRange, StoreError};
use muster_sites::{HasSite, read_site_table, recovery_proof};
use muster_tenant_state::domains::StoredDomains;
use openssl::sha::sha256;
use openssl::x509::X509;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::MembershipError::Refused;
use crate::join::Proof;
use crate::join::ledger::{self, TokenRecord};
use crate::join::token::{JoinToken, Purpose};
use crate::site_runtime::credentials::SiteCredentials;
use crate::state::Fleet;

pub use error::MembershipError;

/// The default lifetime of a token, in minutes.
pub(crate) const MINUTES_DEFAULT: u64 = 60;
/// The number of addresses that an error names.
const EXAMPLES_MAX: usize = 5;
const NO_SITE: &str = "this cluster is no site yet. To make it the primary site, run: \
                       muster site init NAME --address HOST:7300";

/// A site as an operator describes it.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteDescription {
    /// Lower-case letters, digits and hyphens.
    pub(crate) name: String,
    /// Where other sites reach its nodes, each as `host:port`. An existing site keeps its addresses
    /// if the list is empty.
    #[serde(default)]
    pub(crate) addresses: Vec<String>,
    /// The start of the names that the site can create during a cut. Default: the
    /// name and a hyphen.
    pub(crate) prefix: Option<String>,
    /// Only for a token: its lifetime, 1 to 1440. Default: 60.
    pub(crate) minutes: Option<u64>,
    /// Only for the primary site: replace the certificate authority. All other sites
    /// must then join again.
    #[serde(default)]
    pub(crate) new_authority: bool,
}

impl SiteDescription {
    /// The entry of a new site, or the changed entry of an existing one.
    fn entry(&self, existing: Option<&Site>) -> Result<Site, MembershipError> {
        let Some(site) = existing else {
            return Site::new(&self.name, self.prefix.as_deref(), self.addresses.clone())
                .map_err(Refused);
        };
        if self
            .prefix
            .as_ref()
            .is_some_and(|prefix| *prefix != site.prefix)
        {
            return Err(Refused(format!(
                "{} has the prefix {:?}, and a prefix cannot be changed",
                site.name, site.prefix
            )));
        }
        let addresses = if self.addresses.is_empty() {
            &site.addresses
        } else {
            &self.addresses
        };
        check_addresses(addresses).map_err(Refused)?;
        Ok(Site {
            addresses: addresses.clone(),
            ..site.clone()
        })
    }
}

/// Starts the tasks of a site. Ends the node, and returns the reason, when the site must stop.
pub async fn run(system: &System, config: &Config, state: &Arc<Fleet>) -> String {
    state.site.start(system, config);
    if system.options().sites.is_primary() {
        join::serve(system.clone(), state.clone());
    }
    let reason = system.site().links.site_stopped(system).await;
    system.storage().close().await;
    system.kill();
    reason
}

/// Checks that this cluster can become a site.
fn check_nodes(system: &System) -> Result<(), MembershipError> {
    system
        .is_ready()
        .map_err(|why| Refused(format!("this node is not ready: {why}")))
}

/// Reads the table, if this cluster is the primary site.
async fn primary_table(system: &System) -> Result<SiteTable, MembershipError> {
    of_primary(read_site_table(&*system.storage()).await?).map_err(Refused)
}

/// The table, if this cluster is the primary site.
fn of_primary(table: Option<SiteTable>) -> Result<SiteTable, String> {
    let table = table.ok_or(NO_SITE)?;
    if table.me != SiteId::PRIMARY {
        let own = table.name(table.me);
        let primary = table.name(SiteId::PRIMARY);
        return Err(format!(
            "this is the site {own}. Run the command at the primary site, {primary}"
        ));
    }
    Ok(table)
}

/// A serial number that is higher than that of a restored store, too.
fn next_serial(site: &Site) -> u64 {
    muster_actors::now()
        .0
        .max(site.certificate.saturating_add(1))
}

/// Makes this cluster the primary site, or changes the addresses or the certificate authority
/// of the primary site.
///
/// # Errors
/// The description is invalid, this cluster is another site already, its nodes are not ready for
/// sites, or the store has failed.
pub async fn init(system: &System, description: &SiteDescription) -> Result<(), MembershipError> {
    check_nodes(system)?;
    let before = read_site_table(&*system.storage())
        .await?
        .map(|table| of_primary(Some(table)))
        .transpose()
        .map_err(Refused)?;
    let existing = before.as_ref().and_then(SiteTable::own);
    if let Some(site) = existing.filter(|site| site.name != description.name) {
        return Err(Refused(format!(
            "this cluster is the site {} already, and a site cannot be renamed",
            site.name
        )));
    }
    let mut entry = description.entry(existing)?;
    if existing.is_none() || description.new_authority {
        entry.certificate = next_serial(&entry);
        SiteCredentials::generate(&entry.name, entry.certificate)?
            .store(system)
            .await?;
    }
    let key = |old: Option<&Vec<u8>>| {
        Ok::<_, StoreError>(old.is_none().then(|| rand::random::<[u8; 32]>().to_vec()))
    };
    SITES
        .raw()
        .update(&*system.storage(), RECOVERY_KEY, key)
        .await?;
    let mut change = |table: Option<SiteTable>| {
        let mut table = of_primary(table.or_else(|| Some(SiteTable::first(entry.clone()))))?;
        table.change(SiteId::PRIMARY, |site| {
            site.addresses.clone_from(&entry.addresses);
            site.certificate = site.certificate.max(entry.certificate);
        });
        Ok(table)
    };
    system.site().links.change_site_table(&mut change).await?;
    Ok(())
}

/// Creates the token for a site, and returns it with its expiry. An existing site gets its new
/// addresses at once.
///
/// # Errors
/// This is not the primary site, the description is invalid or names the primary site, the site
/// cannot be added, or the store has failed.
pub async fn add(
    system: &System,
    state: &Fleet,
    description: &SiteDescription,
    api_token: Option<IssuingToken>,
) -> Result<(String, u64), MembershipError> {
    let proof = Proof::new(description.minutes.unwrap_or(MINUTES_DEFAULT))?;
    let table = primary_table(system).await?;
    let id = table.find(&description.name);
    let entry = description.entry(id.and_then(|id| table.get(id)))?;
    match id {
        Some(SiteId::PRIMARY) => {
            return Err(Refused(
                "this is the primary site. `muster site init` changes its addresses".into(),
            ));
        }
        Some(id) => {
            let mut change = |table| {
                let mut table = of_primary(table)?;
                table.change(id, |site| site.addresses.clone_from(&entry.addresses));
                Ok(table)
            };
            system.site().links.change_site_table(&mut change).await?;
        }
        None => check_new_site(system, &table, &entry).await?,
    }
    let credentials = SiteCredentials::load(system).await?;
    let certificate = X509::from_pem(credentials.own.certificate.as_bytes())?;
    let token = JoinToken {
        fingerprint: sha256(&certificate.to_der()?),
        proof,
        purpose: Purpose::Site {
            name: entry.name.clone(),
            primary: table.name(SiteId::PRIMARY).into(),
        },
        addresses: table
            .own()
            .map(|site| site.addresses.clone())
            .unwrap_or_default(),
    };
    token_record(system, state, &proof, &entry.name)
        .issue(Some(&entry), api_token)
        .await?;
    Ok((token.to_string(), proof.expires))
}

fn token_record(system: &System, state: &Fleet, proof: &Proof, site: &str) -> TokenRecord {
    TokenRecord::of(
        system,
        state.credentials.get().map(Arc::as_ref),
        proof,
        Some(site),
    )
}

/// Checks that the prefix of a new site is free.
async fn check_new_site(
    system: &System,
    table: &SiteTable,
    site: &Site,
) -> Result<(), MembershipError> {
    table.check_new(site).map_err(Refused)?;
    if table.own().is_some_and(|own| own.generation > 0) {
        // A recovered store may lack the latest site, whose position a new site would take.
        let links = status::links(system).await;
        if let Some((_, peer)) = table
            .peers()
            .find(|(id, _)| !links.get(id).is_some_and(status::is_up))
        {
            return Err(Refused(format!(
                "this site was recovered, so a new site needs a working link to {}",
                peer.name
            )));
        }
    }
    // The registry lacks the oldest addresses of the primary site for a while after `init`.
    let mut taken = local_names(system, &site.prefix, EXAMPLES_MAX).await?;
    if taken.is_empty() {
        taken = registered_names(system, table, &site.prefix).await?;
    }
    match taken.as_slice() {
        [] => Ok(()),
        taken => Err(Refused(format!(
            "addresses with the prefix {:?} exist already, such as {}. Choose another prefix with --prefix",
            site.prefix,
            taken.join(", ")
        ))),
    }
}

/// Some accounts and rooms of any site that begin with the prefix.
async fn registered_names(
    system: &System,
    table: &SiteTable,
    prefix: &str,
) -> Result<Vec<String>, StoreError> {
    let storage = system.storage();
    let queries = (0..=u8::MAX)
        .map(|bucket| stored::with_prefix(bucket, prefix, EXAMPLES_MAX).read(&*storage));
    let all = try_join_all(queries).await?.into_iter().flatten();
    let in_use = all.filter(|entry| entry.record.is_in_use(table));
    Ok(in_use
        .take(EXAMPLES_MAX)
        .map(|entry| entry.address.to_string())
        .collect())
}

/// At most `limit` accounts and rooms of this site that begin with the prefix.
async fn local_names(
    system: &System,
    prefix: &str,
    limit: usize,
) -> Result<Vec<String>, StoreError> {
    let range = FieldRange {
        prefix: prefix.to_owned(),
        after: String::new(),
        limit,
    };
    let mut found = Vec::new();
    for domain in system.options().domains.iter() {
        let accounts = AccountQuery::list(&domain.name, Selection::All, range.clone());
        found.extend(system.providers().select(accounts).await?);
        for rooms in [ROOMS.name_set(), DESTROYED_ROOMS.name_set()] {
            let rooms = rooms.names(&domain.conference, range.clone());
            found.extend(system.providers().select(rooms).await?);
        }
        if found.len() >= limit {
            break;
        }
    }
    found.truncate(limit);
    Ok(found)
}

/// The data that the removal of a site has given up.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct RemovedSite {
    pub(crate) accounts: u64,
    pub(crate) rooms: u64,
    /// Entries that waited for the site at the primary site.
    pub(crate) backlog_entries: u64,
    /// The secrets that the site still knows, each with the way to replace it.
    pub(crate) rotate: Vec<String>,
}

/// Removes a site permanently, and revokes its token.
///
/// # Errors
/// This is not the primary site, `name` is unknown or names the primary site, or the store has
/// failed. Without `is_forced`, the call also fails if the site still has accounts, rooms or files,
/// or if its link is down.
pub async fn remove(
    system: &System,
    domains: &StoredDomains,
    name: &str,
    is_forced: bool,
) -> Result<RemovedSite, MembershipError> {
    let table = primary_table(system).await?;
    let id = table.find(name).ok_or_else(|| {
        Refused(format!(
            "there is no site {name:?}: see `muster site status`"
        ))
    })?;
    if id == SiteId::PRIMARY {
        return Err(Refused("the primary site cannot be removed".into()));
    }
    let HomeCounts { accounts, rooms } = system.options().sites.homes().counts(id);
    if accounts + rooms > 0 && !is_forced {
        return Err(Refused(format!(
            "{name} is the home of {accounts} accounts and {rooms} rooms. Move them with `muster site move`, or delete them. \
             With --force they are lost, together with their contacts, archives and files"
        )));
    }
    if !is_forced
        && !status::links(system)
            .await
            .get(&id)
            .is_some_and(status::is_up)
    {
        return Err(Refused(format!(
            "the link to {name} is not up, so the site may have accounts and rooms that are unknown here. With --force they are lost"
        )));
    }
    if !is_forced && let days @ 1.. = system.site().homes.days_of_left_files(id).await? {
        return Err(Refused(format!(
            "{name} still serves the uploaded files of accounts that have moved away. The last file expires in {days} days. \
             Remove the site then. With --force these files become unreachable"
        )));
    }
    let backlog_entries = system.site().logs.site_backlog(id).await.entries;
    ledger::revoke(&*system.storage(), name).await?;
    let mut change = |table| {
        let mut table = of_primary(table)?;
        table.change(id, |site| site.is_removed = true);
        Ok(table)
    };
    system.site().links.change_site_table(&mut change).await?;
    tracing::info!(site = name, accounts, rooms, "a site was removed");
    Ok(RemovedSite {
        accounts,
        rooms,
        backlog_entries,
        rotate: super::exposure::of_site(domains),
    })
}

/// Makes a copy of a site's store the current one: raises the generation, and removes the old
/// members from the view. Returns the new entry and these members. No node may serve from this
/// store. A store that another site has refused as outdated needs `is_forced`.
///
/// # Errors
/// The store belongs to no site or to a removed one, is outdated, is still in use, or has failed.
/// Or an address is invalid.
pub async fn recover(
    cluster: &muster_cluster::Config,
    storage: &dyn Storage,
    addresses: &[String],
    is_forced: bool,
) -> Result<(Site, Vec<NodeId>), MembershipError> {
    let table = read_site_table(storage).await?;
    let why =
        "this store belongs to no site. For a cluster without sites, run `muster cluster recover`";
    let mut table = table.ok_or_else(|| Refused(why.into()))?;
    if let Some(own) = table
        .own()
        .filter(|own| own.superseded_by > 0 && !own.is_removed && !is_forced)
    {
        return Err(Refused(format!(
            "this store is outdated: the site {} was recovered elsewhere with generation {}, and this store has {}. \
             A recovery here would stop that site, and lose everything that it has stored since. \
             Use its store, standby or backup. Only if they are all lost or wrong, repeat the command with --force",
            own.name, own.superseded_by, own.generation
        )));
    }
    raise_generation(storage, &mut table).await?;
    let own = table
        .sites
        .get_mut(usize::from(table.me.0))
        .ok_or_else(|| Refused("the table of sites is damaged".into()))?;
    if own.is_removed {
        return Err(Refused(format!(
            "the site {} was removed, so it cannot be recovered",
            own.name
        )));
    }
    if !addresses.is_empty() {
        check_addresses(addresses).map_err(Refused)?;
        own.addresses = addresses.to_vec();
    }
    let own = own.clone();

    let store = async {
        let stored = store_recovery(storage, &table).await;
        stored.map_err(|error| RegisterError(error.to_string()))
    };
    // The old nodes may still run on the original store. The generation keeps them out.
    let removed = admission::recover_with(cluster, &*storage.register(), true, store).await?;
    Ok((own, removed))
}

/// Gives this site a new generation and its proof, in `table` only.
async fn raise_generation(storage: &dyn Storage, table: &mut SiteTable) -> Result<(), StoreError> {
    let proof = recovery_proof(storage, table.recover(now())).await?;
    if let Some(own) = table.sites.get_mut(usize::from(table.me.0)) {
        own.proof = proof;
    }
    Ok(())
}

async fn store_recovery(storage: &dyn Storage, table: &SiteTable) -> Result<(), StoreError> {
    // The old site can have continued the sessions that this store has.
    muster_actors::invalidate_snapshots(storage).await?;
    storage.write(Batch::unfenced(vec![table.write()])).await?;

    // Nodes may start only when the store has the new generation.
    let mut marker = RestoreMarker::load(storage).await?;
    if marker.unrecovered_site.take().is_some() {
        storage.write(Batch::unfenced(vec![marker.write()])).await?;
    }
    Ok(())
}

/// Recovers a restored site if the operator wants that, or if the site knows no other one, so that
/// its start can stop none. Returns whether the store still needs [`recover`].
pub async fn recover_restored(storage: &dyn Storage, is_wanted: bool) -> Result<bool, StoreError> {
    let Some(mut table) = read_site_table(storage).await? else {
        return Ok(false);
    };
    // Even a single site needs a new generation, because others can have joined after the backup.
    let is_alone = table.peers().next().is_none();
    if !(is_wanted || is_alone) || table.stop_reason().is_some() {
        return Ok(true);
    }

    raise_generation(storage, &mut table).await?;
    store_recovery(storage, &table).await.map(|()| false)
}
