//! A run with sites: their start, and the search of their stores at the end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_testbed::client::{Accounts, scram_keys};
use muster_testbed::{
    DOMAIN, Testbed, TestbedConfig, Wan, join_sites, round_trip, wait_until_linked,
};

use crate::history::{History, Kind, Placement};

/// Spare accounts for the faults: at each site, and at the last site, whose
/// accounts fill its outbox.
const SPARE_ACCOUNTS: usize = 2;
const SPARE_ACCOUNTS_OF_LAST_SITE: usize = 16;
/// The iterations of the SCRAM keys, the minimum of RFC 7677.
const SCRAM_ROUNDS: u32 = 4096;
/// The time limit for all sites to know all accounts.
const RECORDS_TIME_MAX: Duration = Duration::from_secs(60);

/// The placements of the accounts that faults use for their own clients.
pub(super) fn spare_accounts(sites: usize) -> impl Iterator<Item = Placement> {
    let count = move |site| {
        if site + 1 == sites {
            SPARE_ACCOUNTS_OF_LAST_SITE
        } else {
            SPARE_ACCOUNTS
        }
    };
    (0..sites).flat_map(move |site| std::iter::repeat_n(Placement::at(site), count(site)))
}

/// Starts and joins the sites, and creates each account at its home. The last site is a
/// single node on SQLite.
pub(super) fn start(
    config: &TestbedConfig,
    sites: usize,
    accounts: &Accounts,
    placements: &[Placement],
) -> anyhow::Result<Vec<Testbed>> {
    // With ready keys the nodes derive none, so the start takes seconds less.
    let accounts = &Accounts {
        password: scram_keys(&accounts.password, SCRAM_ROUNDS)?,
        ..accounts.clone()
    };
    let wan = Arc::new(Wan::open(sites)?);
    let numbers_at = |site| {
        (0..placements.len())
            .filter(|id| placements[*id].home == site)
            .collect::<Vec<_>>()
    };
    let mut testbeds = Vec::new();
    for site in 0..sites {
        let mut config = config.for_site(site, &wan)?;
        // `search_stores` cannot read compressed messages.
        config
            .environment
            .push(("MUSTER_ARCHIVE__COMPRESSED".to_owned(), "false".to_owned()));
        let config = if site + 1 == sites {
            config.single_node()
        } else {
            config
        };
        // The primary site has its accounts before it becomes a site. A joining
        // cluster must be empty.
        let numbers = if site == 0 {
            numbers_at(site)
        } else {
            Vec::new()
        };
        let mut testbed = Testbed::start(config, accounts, &numbers)?;
        testbed.wan = Some(wan.clone());
        testbeds.push(testbed);
    }
    join_sites(&testbeds, &wan)?;
    for (site, testbed) in testbeds.iter().enumerate().skip(1) {
        testbed.import(&accounts.file(&numbers_at(site), DOMAIN))?;
    }
    wait_until_linked(&testbeds, RECORDS_TIME_MAX)?;
    for (one, other) in (0..sites).flat_map(|one| (0..one).map(move |other| (one, other))) {
        wan.set_round_trip(one, other, round_trip(one, other));
    }
    Ok(testbeds)
}

/// Searches all stores for the full addresses of the pairs within one site. Home registries have
/// only bare addresses.
pub(super) fn search_stores(testbeds: &[Testbed], accounts: &Accounts, history: &mut History) {
    let local_sender = |message: &crate::history::Message| {
        let (from, to) = history.fixed_sites_of(message)?;
        (message.kind == Kind::Pair && from == to && message.acked_at.is_some())
            .then_some((message.from, from))
    };
    let senders: BTreeSet<_> = history.messages.iter().filter_map(local_sender).collect();
    let Some(sites) = &mut history.sites else {
        return;
    };
    let addresses: Vec<_> = senders
        .iter()
        .map(|(client, _)| accounts.full(*client))
        .collect();
    let found: Vec<_> = testbeds
        .iter()
        .map(|testbed| testbed.find_in_store(&addresses))
        .collect();
    for (address, (_, home)) in addresses.into_iter().zip(senders) {
        let stores = (0..found.len())
            .filter(|site| found[*site].contains(&address))
            .collect();
        sites.stored_at.push((address, home, stores));
    }
}
