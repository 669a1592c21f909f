//! Two sites that read the same directory.

use muster_proto::accounts::{Operation, mirror};
use muster_proto::site::homes::{HomeRecord, HomeState};
use muster_proto::site::{Site, SiteTable};

use super::*;

const VERONA: usize = 0;
const MANTUA: usize = 1;

struct Offices {
    sites: [Company; 2],
    is_cut: bool,
    moves: Vec<(BareJid, SiteId)>,
}

impl Offices {
    /// The directory names no site for juliet, and Mantua for romeo.
    fn new() -> Self {
        let site = |name: &str| Site {
            name: name.into(),
            prefix: format!("{name}-"),
            ..Site::default()
        };
        let sites = [0, 1].map(|me| {
            let company = Company::before_first_pass(0);
            let table = SiteTable {
                me: SiteId(me),
                version: 1,
                sites: vec![site("verona"), site("mantua")],
            };
            company.world.options.sites.set_table(table);
            company
        });
        let mut offices = Self {
            sites,
            is_cut: false,
            moves: vec![],
        };
        offices.change("romeo", |user| user.site = Some("mantua".into()));
        offices
    }

    fn change(&mut self, name: &str, change: impl Fn(&mut User)) {
        for site in self.sites.iter_mut() {
            site.change(name, &change);
        }
    }

    fn register(&self, name: &str, home: usize, version: u64, state: HomeState) {
        let record = HomeRecord {
            version,
            home: SiteId(home as u8),
            state,
        };
        for it in self.sites.iter() {
            _ = it
                .world
                .options
                .sites
                .homes()
                .merge(address(name).as_str(), record)
        }
    }

    /// Runs a pass at one site. Its new accounts enter the registry.
    fn pass(&mut self, site: usize) -> Report {
        let [own, other] = self.sites.get_disjoint_mut([site, 1 - site]).unwrap();
        let mut host = own.world.host();
        host.other_site = (!self.is_cut).then_some(&other.world.store);
        let node = TestNode {
            host,
            checks_left: usize::MAX.into(),
            moves: RefCell::default(),
        };
        let report = finish(own.synchroniser.pass(&node, Ok(own.server.clone()))).clone();
        self.moves.extend(node.moves.into_inner());
        own.world.now.0 += 30_000;
        for name in ["romeo", "juliet"] {
            if self.sites[site].account(name).is_some() {
                self.register(name, site, 1, HomeState::Active);
            }
        }
        assert_eq!(report.error, None);
        report
    }

    fn settle(&mut self) {
        for site in [VERONA, MANTUA, VERONA, MANTUA] {
            drop(self.pass(site));
        }
    }

    fn have(&mut self, name: &str) -> [bool; 2] {
        self.sites
            .each_mut()
            .map(|site| site.account(name).is_some())
    }
}

#[test]
fn each_site_has_its_own_users_and_the_primary_site_has_the_groups() {
    let mut offices = Offices::new();
    offices.settle();
    assert_eq!(
        [offices.have("juliet"), offices.have("romeo")],
        [[true, false], [false, true]]
    );
    assert_eq!(offices.sites[VERONA].members("verona"), "juliet romeo");
    assert_eq!(offices.sites[MANTUA].group("verona"), None);

    offices.is_cut = true;
    let writes = offices
        .sites
        .each_ref()
        .map(|site| site.world.store.batches);
    offices.sites.iter_mut().for_each(Company::restart);
    offices.settle();
    assert_eq!(
        offices
            .sites
            .each_ref()
            .map(|site| site.world.store.batches),
        writes
    );

    offices.change("romeo", |user| user.is_disabled = true);
    offices.settle();
    assert!(!offices.sites[MANTUA].has_access("romeo"));
    assert_eq!(offices.have("romeo"), [false, true]);
    assert_eq!(offices.sites[VERONA].members("verona"), "juliet");
    assert_eq!(offices.moves, []);
}

#[test]
fn a_changed_attribute_moves_the_account_and_an_unknown_value_does_not() {
    let mut offices = Offices::new();
    offices.settle();
    offices.change("romeo", |user| user.site = Some("padua".into()));
    assert!(offices.pass(MANTUA).skipped[0].reason.contains("padua"));
    offices.change("juliet", |user| user.site = Some("mantua".into()));
    offices.settle();
    offices.moves.dedup();
    assert_eq!(offices.moves, [(address("juliet"), SiteId(1))]);
    assert_eq!(
        [offices.have("juliet"), offices.have("romeo")],
        [[true, false], [false, true]]
    );
}

#[test]
fn a_local_account_of_another_site_gets_no_groups_of_the_directory() {
    let mut offices = Offices::new();
    offices.sites[MANTUA]
        .world
        .operate(&address("romeo"), Operation::Create(Box::default()))
        .unwrap();
    offices.register("romeo", MANTUA, 1, HomeState::Active);
    offices.settle();
    assert_eq!(offices.sites[VERONA].members("verona"), "juliet");
}

#[test]
fn the_primary_site_does_not_create_an_account_that_its_home_has_erased() {
    let mut offices = Offices::new();
    offices.settle();
    offices.register("romeo", MANTUA, 2, HomeState::Removed);
    offices.change("romeo", |user| user.is_disabled = true);
    offices.pass(VERONA);
    assert_eq!(offices.sites[VERONA].account("romeo"), None);
}

#[test]
fn an_account_that_becomes_local_at_another_site_leaves_the_groups_of_the_directory() {
    let mut offices = Offices::new();
    offices.settle();
    let old = offices.sites[MANTUA].account("romeo").unwrap();
    let romeo = address("romeo");
    finish(mirror::set_source(
        &offices.sites[MANTUA].world.host(),
        &romeo,
        &old,
        &Default::default(),
    ))
    .unwrap();
    offices.pass(MANTUA);
    offices.sites[VERONA].synchroniser.request_full_pass();
    offices.settle();
    assert_eq!(offices.sites[VERONA].members("verona"), "juliet");
    assert_eq!(
        offices.sites[MANTUA].account("romeo").unwrap().external,
        None
    );
}
