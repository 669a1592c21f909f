//! The operations on groups, and the roles that groups grant.

use std::pin::pin;
use std::task::{Context, Waker};

use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::accounts::{self, Operation};
use muster_proto::authorization::{Principal, Scope, Target};
use muster_proto::groups::{ACCOUNT_GROUPS, GROUP_CHANGES, GroupError, Role};
use muster_proto::site::SiteId;
use muster_proto::store::FieldRange;

use super::*;

fn stored_members(world: &mut World) -> Vec<BareJid> {
    let members = finish(groups::members(&world.host(), &id("House"), "", 100)).unwrap();
    members.into_iter().map(|member| member.address).collect()
}

#[test]
fn storage_is_linear_and_a_repetition_writes_nothing() {
    let mut world = house(&numbered(2_000));
    let stored = world.store.writes();
    assert_eq!(
        stored.len(),
        3 * 2_000 + 3,
        "for each member the account and two fields"
    );
    put(&mut world, &Group::named("House"));
    assert_eq!(
        add(&mut world, "House", &numbered(2_000)),
        MemberChanges::default()
    );
    remove(&mut world, "House", "romeo");
    assert_eq!(world.store.writes(), stored);
    assert_eq!(
        finish(groups::of_account(&world.host(), &bare("u7"))),
        Ok(vec![id("House")])
    );
    assert_eq!(
        finish(groups::remove(&world.host(), &id("House"))),
        Ok(true)
    );
    // The accounts, the revision of the domain and the tombstone remain.
    assert_eq!(world.store.writes().len(), 2_000 + 2);
}

#[test]
fn a_page_of_members_reads_only_its_records() {
    let mut world = house(&numbered(2_000));
    let range = FieldRange {
        prefix: "u19".into(),
        after: "u1900@capulet.lit".into(),
        limit: 10,
    };
    world.store.take_cost();

    let page = finish(groups::members_in(&world.host(), &id("House"), range)).unwrap();

    assert_eq!((page.len(), &page[0].address), (10, &bare("u1901")));
    let cost = world.store.take_cost();
    assert_eq!((cost.queries, cost.records), (2, 20), "names and values");
}

#[test]
fn one_query_finds_all_accounts_that_become_members() {
    let mut world = house(&numbered(300));
    let addresses = Vec::from_iter(numbered(300).iter().map(|name| bare(name)));
    let list = |address: &BareJid| ACCOUNTS.set("capulet.lit", address.as_str(), &());
    let listed = Vec::from_iter(addresses.iter().map(list));
    world.store.persist(&listed);
    let nobody = bare("nobody");
    let asked = Vec::from_iter(addresses.iter().chain([&nobody]));
    world.store.take_cost();

    let missing = finish(groups::missing_accounts(
        &world.host(),
        "capulet.lit",
        &asked,
    ));

    assert_eq!(missing, Ok(vec![nobody.clone()]));
    let queries = world.store.take_cost().queries;
    assert_eq!(queries, 2, "the list, and the address that it lacks");
}

#[test]
fn only_accounts_of_the_domain_become_members() {
    let mut world = house(&["juliet"]);
    world.account("romeo@montague.lit");
    let strangers = [bare("nobody"), BareJid::new("romeo@montague.lit").unwrap()];
    let changes = finish(groups::set_members(
        &world.host(),
        &id("House"),
        &strangers.clone().map(Member::from),
    ));
    assert_eq!(
        changes,
        Ok(MemberChanges {
            removed: 1,
            unknown: strangers.into(),
            ..Default::default()
        })
    );
    assert_eq!(
        finish(groups::change_members(&world.host(), &id("x"), &[], &[])),
        Err(GroupError::Unknown)
    );
    for group in [
        Group::named("a\nb"),
        Group {
            rooms: [bare("juliet")].into(),
            ..Group::named("x")
        },
    ] {
        assert!(matches!(
            finish(groups::put(&world.host(), &id("x"), &group)),
            Err(GroupError::Invalid(_))
        ));
    }
}

#[test]
fn a_new_account_inherits_no_group() {
    let mut world = house(&["juliet", "nurse"]);
    let juliet = online(&mut world, "juliet");
    world.operate(&bare("nurse"), Operation::Remove).unwrap();
    assert_has(&heard(&mut world, juliet), &["subscription='remove'"]);
    assert!(!world.store.has(ACCOUNT_GROUPS.name, "nurse@capulet.lit"));
    let nurse = online(&mut world, "nurse");
    assert!(roster(&mut world, nurse).is_empty() && roster(&mut world, juliet).is_empty());
}

#[test]
fn after_an_interruption_at_any_step_rosters_follow_the_store() {
    for (is_removal, steps) in [false, true]
        .into_iter()
        .flat_map(|it| (1..25).map(move |steps| (it, steps)))
    {
        let mut world = house(&["juliet", "nurse"]);
        world.account("peter@capulet.lit");
        let juliet = online(&mut world, "juliet");
        {
            let host = world.host();
            let mut change = pin!(async {
                if is_removal {
                    groups::remove(&host, &id("House")).await.is_ok()
                } else {
                    groups::change_members(
                        &host,
                        &id("House"),
                        &[bare("peter").into()],
                        &[bare("nurse")],
                    )
                    .await
                    .is_ok()
                }
            });
            (0..steps).any(|_| {
                change
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_ready()
            });
        }
        world.wait(121);
        finish(accounts::resume(&world.host(), "capulet.lit")).unwrap();
        let others = stored_members(&mut world)
            .into_iter()
            .filter(|it| *it != bare("juliet"));
        let others: Vec<_> = others.map(|it| it.node().unwrap().to_string()).collect();
        let contacts = roster(&mut world, juliet);
        assert!(
            contacts
                .iter()
                .map(|line| line.split(' ').next().unwrap())
                .eq(&others),
            "{steps}: {contacts:?}"
        );
        assert!(!world.store.has(GROUP_CHANGES.name, "capulet.lit"));
    }
}

#[test]
fn a_node_finds_a_change_that_was_made_without_a_cluster() {
    let mut world = house(&["juliet", "nurse"]);
    let juliet = online(&mut world, "juliet");
    let mut host = world.host();
    host.has_cluster = false;
    finish(groups::remove_all(&host, "capulet.lit")).unwrap();
    assert_eq!(heard(&mut world, juliet), "");
    world.reload_groups(None);
    assert_has(&heard(&mut world, juliet), &["subscription='remove'"]);
}

#[test]
fn a_role_lasts_as_long_as_the_membership() {
    let juliet = bare("juliet");
    let admin = bare("admin");
    let targets = [
        Target::Domain("capulet.lit"),
        Target::Domain("montague.lit"),
        Target::Cluster,
    ];
    let cases = [
        (Role::Viewer, [false; 3], true),
        (Role::DomainAdmin, [true, false, false], false),
        (Role::ClusterAdmin, [true; 3], true),
    ];
    for (role, may_change, reads_all) in cases {
        let mut world = house(&["juliet"]);
        put(
            &mut world,
            &Group {
                role: Some(role),
                ..Group::named("House")
            },
        );
        let options = world.options.clone();
        let allows = |scope, target| {
            options.allows(Principal::Account(&juliet, SiteId::PRIMARY), scope, target)
        };
        assert_eq!(
            targets.map(|target| allows(Scope::Accounts, target)),
            may_change
        );
        assert_eq!(allows(Scope::Read, Target::Cluster), reads_all);
        let may_set_password =
            |principal| options.allows(principal, Scope::Accounts, Target::Address(&juliet));
        assert!(!may_set_password(Principal::Token(
            &[Scope::Accounts],
            SiteId::PRIMARY
        )));
        assert_eq!(
            may_set_password(Principal::Account(&admin, SiteId::PRIMARY)),
            role == Role::DomainAdmin
        );
        remove(&mut world, "House", "juliet");
        assert!(
            !targets
                .into_iter()
                .any(|target| allows(Scope::Read, target))
        );
    }
}

#[test]
fn nobody_gains_a_right_by_changing_a_group() {
    let options = muster_proto::testing::options();
    let admin = bare("admin");
    let principals = [
        Principal::Token(&[Scope::Accounts], SiteId::PRIMARY),
        Principal::Account(&admin, SiteId::PRIMARY),
        Principal::Token(&Scope::ALL, SiteId::PRIMARY),
    ];
    let may = |group: Group| principals.map(|it| options.may_change_group(it, &id("x"), &group));
    let with_role = |role| Group {
        role: Some(role),
        ..Group::default()
    };
    let with_room = |room| Group {
        rooms: [BareJid::new(room).unwrap()].into(),
        ..Group::default()
    };
    assert_eq!(may(Group::default()), [true; 3]);
    assert_eq!(may(with_role(Role::DomainAdmin)), [false, true, true]);
    assert_eq!(may(with_role(Role::Viewer)), [false, false, true]);
    assert_eq!(may(with_role(Role::ClusterAdmin)), [false, false, true]);
    assert_eq!(
        may(with_room("a@conference.capulet.lit")),
        [false, true, true]
    );
    assert_eq!(
        may(with_room("a@conference.montague.lit")),
        [false, false, true]
    );
}
