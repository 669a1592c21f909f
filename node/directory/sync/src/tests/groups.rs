//! Shared groups from the directory, their settings and their roles.

use jid::BareJid;
use muster_ldap::Malformed;
use muster_proto::groups::{self, GROUPS, Group, GroupId, Role};
use muster_proto::store::Store;
use muster_proto::testing::accounts::finish;

use super::{Company, DOMAIN, address};

fn put(company: &mut Company, id: &str, group: &Group) {
    finish(groups::put(
        &company.world.host(),
        &GroupId::new(DOMAIN, id),
        group,
    ))
    .unwrap();
}

#[test]
fn a_group_has_the_users_of_its_nested_groups_also_in_a_cycle() {
    let mut company = Company::of(10);
    company.set_group("Italy", &["Verona", "Mantua", "Atlantis", "nobody"]);
    company.set_group("Mantua", &["user0", "romeo", "Italy"]);
    company.pass();
    assert_eq!(
        [company.members("italy"), company.members("mantua")],
        ["juliet romeo user0"; 2]
    );

    company.set_group("Verona", &["user1"]);
    company.pass();
    assert_eq!(company.members("italy"), "romeo user0 user1");
    company.server.groups.retain(|group| group.name != "Mantua");
    company.pass();
    assert_eq!(
        (company.group("mantua"), company.members("italy")),
        (None, "user1".into())
    );
}

#[test]
fn nobody_leaves_a_group_that_reaches_a_malformed_group() {
    let mut company = Company::of(10);
    company.set_group("Italy", &["Verona", "user0"]);
    company.set_group("Europe", &["Italy"]);
    company.pass();
    company.server.groups.retain(|group| group.name != "Verona");
    let dn = "cn=Verona".into();
    let id = Some("Verona".into());
    let problem = "has no name".into();
    company
        .server
        .malformed_groups
        .push(Malformed { dn, id, problem });
    company.set_group("Italy", &["Verona", "user1"]);
    company.pass();
    assert_eq!(
        [company.members("italy"), company.members("europe")],
        ["juliet romeo user0 user1"; 2]
    );

    company.server.malformed_groups.clear();
    company.set_group("Verona", &["romeo", "juliet"]);
    company.pass();
    assert_eq!(
        [company.members("italy"), company.members("europe")],
        ["juliet romeo user1"; 2]
    );
}

#[test]
fn a_room_of_a_former_domain_does_not_stop_a_group() {
    let mut company = Company::of(1);
    let rooms = [BareJid::new("hall@conference.former.example").unwrap()].into();
    let write = GROUPS.set(
        DOMAIN,
        "verona",
        &Group {
            rooms,
            ..company.group("verona").unwrap()
        },
    );
    finish(company.world.host().write(vec![write])).unwrap();
    company.set_group("Verona", &["romeo", "juliet", "user0"]);
    assert_eq!(
        (company.pass().skipped_count, company.members("verona")),
        (0, "juliet romeo user0".into())
    );
}

#[test]
fn the_settings_of_administrators_survive_changes_and_renames() {
    let mut company = Company::of(1);
    let rooms = [BareJid::new("hall@conference.capulet.lit").unwrap()].into();
    let own = Group {
        rooms,
        role: Some(Role::Viewer),
        members_see_each_other: false,
        ..company.group("verona").unwrap()
    };
    put(&mut company, "verona", &own);
    company.set_group("Verona", &["romeo", "user0"]);
    company.server.groups[0].name = "Fair Verona".into();
    company.pass();
    assert_eq!(
        company.group("verona"),
        Some(Group {
            name: "Fair Verona".into(),
            ..own
        })
    );
    assert_eq!(company.members("verona"), "romeo user0");

    // Another group with the same name inherits nothing.
    company.set_group("Verona", &["romeo"]);
    company.server.groups[0].id = "another id".into();
    company.pass();
    assert_eq!(
        company.group("verona"),
        Some(Group {
            is_from_directory: true,
            ..Group::named("Verona")
        })
    );
}

#[test]
fn a_group_of_an_administrator_is_not_taken_over_and_gets_a_returning_user_back() {
    let mut company = Company::of(0);
    put(&mut company, "choir", &Group::named("Choir"));
    let id = GroupId::new(DOMAIN, "choir");
    finish(groups::change_members(
        &company.world.host(),
        &id,
        &[address("juliet").into()],
        &[],
    ))
    .unwrap();
    company.set_group("Choir", &["romeo"]);
    for (is_disabled, members) in [(true, ""), (false, "juliet")] {
        company.change("juliet", |user| user.is_disabled = is_disabled);
        assert_eq!(
            (company.pass().groups, company.members("choir")),
            (2, members.into())
        );
        company.restart();
    }
}

#[test]
fn the_configuration_gives_roles_to_unambiguous_groups_and_takes_them_back() {
    let mut company = Company::of(0);
    let mut role_after = |names: &[&str], has_twin: bool| {
        company.set_group("Twin", &["romeo"]);
        company.server.groups[1].name = if has_twin { "verona" } else { "Twin" }.into();
        company.settings.admin_groups = names.iter().map(|name| (*name).to_owned()).collect();
        company.restart();
        (
            company.pass().skipped_count,
            company.group("verona").unwrap().role,
            company.group("twin").unwrap().role,
        )
    };
    assert_eq!(
        role_after(&["VERONA", "missing"], false),
        (1, Some(Role::DomainAdmin), None)
    );
    assert_eq!(role_after(&["Verona"], true), (1, None, None));
    assert_eq!(
        role_after(&["CN=Verona"], true),
        (0, Some(Role::DomainAdmin), None)
    );
    assert_eq!(role_after(&[], false), (0, None, None));
}

#[test]
fn a_mass_removal_of_members_waits_while_other_changes_continue() {
    let mut company = Company::of(6);
    company.set_group(
        "Staff",
        &["user0", "user1", "user2", "user3", "user4", "user5"],
    );
    company.pass();
    company.set_group("Staff", &["romeo"]);
    let hold = company.pass().hold.unwrap();
    assert_eq!(
        (hold.members, hold.examples.as_slice()),
        (6, ["group staff".to_owned()].as_slice())
    );

    company.restart();
    company.set_group("Staff", &["juliet"]);
    assert_eq!(company.pass().hold.as_ref(), Some(&hold));
    assert_eq!(
        company.members("staff"),
        "juliet user0 user1 user2 user3 user4 user5"
    );
    let writes = company.world.store.batches;
    company.pass();
    assert_eq!(company.world.store.batches, writes);
    company.confirm(hold.id);
    assert_eq!(
        (company.pass().hold, company.members("staff")),
        (None, "juliet".into())
    );
}

#[test]
fn an_empty_result_removes_no_group() {
    let mut company = Company::of(0);
    company.server.groups.clear();
    let hold = company.pass().hold.unwrap();
    assert_eq!(
        (company.pass().groups, company.members("verona")),
        (1, "juliet romeo".into())
    );
    company.confirm(hold.id);
    assert_eq!((company.pass().hold, company.group("verona")), (None, None));
}

#[test]
fn groups_beyond_the_quota_change_nothing() {
    let mut company = Company::of(10);
    let names = Vec::from_iter((0..40).map(|number| format!("G{number}")));
    for name in names.iter() {
        company.set_group(name, &Vec::from_iter(names.iter().map(String::as_str)))
    }
    for (max, fits) in [(10_000, false), (1_000_000, true)] {
        company
            .world
            .options
            .domains
            .update(DOMAIN, |domain| domain.quota.group_bytes_max = Some(max));
        assert_eq!(
            company
                .pass()
                .error
                .is_some_and(|error| error.contains("quota")),
            !fits
        );
        assert_eq!(
            (
                company.group("g0").is_some(),
                company.group("verona").is_some()
            ),
            (fits, true)
        );
    }
}

#[test]
fn damaged_records_preserve_no_access_and_no_membership() {
    use crate::records::{SYNC_GROUPS, SYNC_USERS};
    let mut company = Company::of(30);
    let damaged = b"{".to_vec();
    let user = SYNC_USERS.raw().set(DOMAIN, &address("user0"), &damaged);
    let group = SYNC_GROUPS.raw().set(DOMAIN, "Verona", &damaged);
    finish(company.world.host().write(vec![user, group])).unwrap();
    company.dismiss("user0");
    company.set_group("Verona", &["romeo"]);
    company.restart();
    company.pass();
    company.pass();
    assert_eq!(
        (company.has_access("user0"), company.members("verona")),
        (false, "romeo".into())
    );
}
