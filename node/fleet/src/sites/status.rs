//! The status of all sites, as this site sees it.

use std::collections::BTreeMap;

use futures_util::future::{join, join_all};
use muster_actors::System;
use muster_proto::site::{Site, SiteId};
use muster_sites::{HasSite, LinkReport, LinkState};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::site_runtime::SiteRuntime;

/// All sites.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct SitesStatus {
    /// The name of this site. `null`: this cluster is no site.
    pub me: Option<String>,
    pub sites: Vec<SiteStatus>,
    /// The lag of this site's slowest PostgreSQL standby. `null`: no standby is known.
    pub standby_lag_seconds: Option<f64>,
}

/// One site.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct SiteStatus {
    pub name: String,
    pub prefix: String,
    pub addresses: Vec<String>,
    /// Rises with each recovery.
    pub generation: u64,
    pub is_primary: bool,
    pub is_me: bool,
    /// The worst state among the nodes of this site. `null` for this site itself.
    pub link: Option<LinkState>,
    /// The last failure of the link. For this site itself: the reason why a node cannot
    /// accept other sites.
    pub reason: Option<String>,
    /// The longest round-trip time among the nodes.
    pub round_trip_ms: Option<f64>,
    /// Entries that wait here for that site.
    pub backlog_entries: u64,
    pub(crate) backlog_bytes: u64,
    pub oldest_entry_seconds: u64,
    /// The accounts whose home it is.
    pub accounts: u64,
    pub rooms: u64,
}

pub(super) fn is_up(link: &LinkReport) -> bool {
    link.state == LinkState::Up
}

/// The worst report of each link among the nodes of this site. Its reason names the node, unless
/// all nodes have that state.
pub async fn links(system: &System) -> BTreeMap<SiteId, LinkReport> {
    let nodes = system.site().links.site_link_reports().await;
    let mut by_site = BTreeMap::<_, Vec<_>>::new();
    for (node, reports) in &nodes {
        for report in reports.iter() {
            by_site
                .entry(report.site)
                .or_default()
                .push((node.as_str(), report))
        }
    }
    let worst = |reports: Vec<(&str, &LinkReport)>| {
        let mut worst = reports
            .iter()
            .map(|(_, it)| *it)
            .max_by_key(|it| (it.state, it.round_trip))?
            .clone();
        let affected = Vec::from_iter(
            reports
                .iter()
                .filter(|(_, it)| it.state == worst.state)
                .map(|(node, _)| *node),
        );
        if affected.len() < nodes.len() {
            worst.reason = worst
                .reason
                .map(|reason| format!("on {}: {reason}", affected.join(", ")));
        }
        Some((worst.site, worst))
    };
    by_site.into_values().filter_map(worst).collect()
}

/// Asks all nodes of this site. No request crosses a link.
pub async fn status(system: &System, runtime: &SiteRuntime) -> SitesStatus {
    let Some(table) = system.options().sites.table() else {
        return SitesStatus::default();
    };
    let backlogs = join_all(
        table
            .peers()
            .map(|(id, _)| async move { (id, system.site().logs.site_backlog(id).await) }),
    );
    let (links, backlogs) = join(links(system), backlogs).await;
    let backlogs = BTreeMap::from_iter(backlogs);
    let site = |(id, site): (SiteId, &Site)| {
        let link = links.get(&id);
        let counts = system.options().sites.homes().counts(id);
        let backlog = backlogs.get(&id).copied().unwrap_or_default();
        SiteStatus {
            name: site.name.clone(),
            prefix: site.prefix.clone(),
            addresses: site.addresses.clone(),
            generation: site.generation,
            is_primary: id == SiteId::PRIMARY,
            is_me: id == table.me,
            link: (id != table.me).then(|| link.map_or(LinkState::Down, |link| link.state)),
            reason: link.and_then(|link| link.reason.clone()),
            round_trip_ms: link
                .and_then(|link| link.round_trip)
                .map(|time| time.as_micros() as f64 / 1000.0),
            backlog_entries: backlog.entries,
            backlog_bytes: backlog.bytes,
            oldest_entry_seconds: backlog.oldest_seconds,
            accounts: counts.accounts,
            rooms: counts.rooms,
        }
    };
    SitesStatus {
        me: Some(table.name(table.me).to_owned()),
        sites: table.iter().map(site).collect(),
        standby_lag_seconds: runtime.standby_lag_seconds(),
    }
}
