//! Settings, shared groups, commands and lists across sites.

use muster_actors::System;
use muster_proto::BareJid;
use muster_proto::accounts::Operation;
use muster_proto::groups::{self, Group, GroupId, Role};
use muster_proto::rules::{self, ALL_DOMAINS, RuleList};
use muster_proto::site::SiteId;

use super::*;

const DOMAIN: &str = "verona.lit";

/// Runs a command of XEP-0133, and returns the answer as XML.
async fn command(admin: &User, name: &str, fields: &[(&str, &str)]) -> String {
    let field =
        |(var, value): &(&str, &str)| format!("<field var='{var}'><value>{value}</value></field>");
    let form = format!(
        "<x xmlns='jabber:x:data' type='submit'>{}</x>",
        String::from_iter(fields.iter().map(field))
    );
    let node = format!("http://jabber.org/protocol/admin#{name}");
    let payload = format!(
        "<command xmlns='http://jabber.org/protocol/commands' node='{node}'>{form}</command>"
    );
    admin.ask("set", DOMAIN, &payload).await.xml
}

fn address(name: &str) -> BareJid {
    BareJid::new(&account(name)).unwrap()
}

/// Makes these users the members of the group of viewers.
async fn set_members(world: &World, names: &'static [&'static str]) {
    let set = async move |system: System| {
        let host = system.accounts();
        let id = GroupId::new(DOMAIN, "house");
        groups::put(
            &host,
            &id,
            &Group {
                role: Some(Role::Viewer),
                ..Group::named("House")
            },
        )
        .await
        .unwrap();
        let members = Vec::from_iter(names.iter().map(|name| address(name).into()));
        groups::set_members(&host, &id, &members)
            .await
            .unwrap()
            .unknown
    };
    assert_eq!(world.on_site(VERONA, set).await, Some(vec![]));
}

/// Whether each running node of a site knows the user as a member.
fn is_member(world: &World, site: SiteId, name: &str) -> bool {
    let nodes = world.site(site).nodes;
    let knows = |place| {
        nodes.ask(place, |system| {
            system
                .options()
                .groups
                .has_role(&address(name), Role::Viewer)
        })
    };
    (0..nodes.count())
        .filter_map(knows)
        .all(|is_member| is_member)
}

#[test]
fn members_of_a_group_see_each_other_across_sites_and_cuts() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(MANTUA, "romeo").await;
        let juliet = world.user(VERONA, "juliet").await;
        let nurse = world.user(PADUA, "nurse").await;
        set_members(&world, &["romeo", "juliet"]).await;
        for (user, other) in [(&romeo, &juliet), (&juliet, &romeo)] {
            assert!(
                user.within(seconds(2), &["<presence", &other.address])
                    .await
                    .is_some()
            );
        }
        world.cut_off(PADUA);
        sleep(seconds(30)).await;
        set_members(&world, &["nurse", "juliet"]).await;
        sleep(seconds(30)).await;
        assert!(is_member(&world, PADUA, "romeo") && !is_member(&world, MANTUA, "romeo"));
        for user in [&nurse, &juliet].iter() {
            drop(user.take());
        }
        world.heal();
        for (user, other) in [(&nurse, &juliet), (&juliet, &nurse)] {
            assert!(
                user.within(seconds(60), &["<presence", &other.address])
                    .await
                    .is_some()
            );
        }
        world.cut_off(PADUA);
        world.restart(PADUA).await;
        assert!(is_member(&world, PADUA, "nurse") && !is_member(&world, PADUA, "romeo"));
    });
}

#[test]
fn rules_reach_all_sites_and_stop_the_backlog_of_a_site_that_was_cut_off() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(MANTUA, "romeo").await;
        let juliet = world.user(VERONA, "juliet").await;
        set_members(&world, &["romeo", "juliet"]).await;
        sleep(seconds(10)).await;
        world.cut_off(MANTUA);
        let store = async |system: System| {
            let json = r#"[{"name":"a","from":["group:verona.lit/house"],"action":"refuse"}]"#;
            let list = RuleList::new(ALL_DOMAINS, serde_json::from_str(json).unwrap()).unwrap();
            rules::store(&system.accounts(), &list).await
        };
        assert_eq!(world.on_site(VERONA, store).await, Some(Ok(())));
        sleep(seconds(30)).await;
        romeo.send(&format!(
            "<message type='chat' to='{}'><body>secret</body></message>",
            juliet.address
        ));
        sleep(seconds(5)).await;
        world.heal();
        assert!(
            romeo
                .within(seconds(60), &["policy-violation"])
                .await
                .is_some()
        );
        assert!(juliet.within(seconds(30), &["secret"]).await.is_none());
        world.cut_off(MANTUA);
        world.restart(MANTUA).await;
        for site in SITES {
            assert_eq!(
                world
                    .site(site)
                    .nodes
                    .ask(0, |system| system.options().rules.is_empty()),
                Some(false)
            );
        }
    });
}

#[test]
fn the_copy_continues_after_the_death_of_any_node() {
    for place in 0..3 {
        simulate(
            Layout {
                nodes: [1, 3, 1],
                ..Layout::default()
            },
            async move |world| {
                world.create_account(VERONA, "juliet").await.unwrap();
                set_members(&world, &["juliet"]).await;
                world.site(MANTUA).nodes.kill(place, true);
                assert!(
                    world
                        .until(seconds(30), || is_member(&world, MANTUA, "juliet"))
                        .await
                );
            },
        );
    }
}

#[test]
fn an_account_that_is_removed_during_a_cut_leaves_its_groups_afterwards() {
    simulate(Layout::default(), async |world| {
        drop(world.user(MANTUA, "romeo").await);
        set_members(&world, &["romeo"]).await;
        world.cut_off(MANTUA);
        sleep(seconds(20)).await;
        let remove = async |system: System| {
            muster_proto::accounts::run(&system.accounts(), &address("romeo"), Operation::Remove)
                .await
        };
        assert_eq!(world.on_site(MANTUA, remove).await, Some(Ok(())));
        assert!(is_member(&world, VERONA, "romeo"));
        world.heal();
        sleep(seconds(20)).await;
        let resume = async |system: System| {
            muster_proto::accounts::resume(&system.accounts(), DOMAIN)
                .await
                .map(drop)
        };
        assert_eq!(world.on_site(MANTUA, resume).await, Some(Ok(())));
        assert!(
            world
                .until(seconds(5), || SITES
                    .iter()
                    .all(|site| !is_member(&world, *site, "romeo")))
                .await
        );
    });
}

#[test]
fn settings_change_at_the_primary_site_and_reach_all_sites() {
    simulate(Layout::default(), async |world| {
        let admin = world.user(VERONA, "u0").await;
        let nurse = world.user(PADUA, "nurse").await;
        assert!(
            command(&admin, "announce", &[("announcement", "Feast")])
                .await
                .contains("was sent")
        );
        nurse.expect("Feast").await;
        assert!(
            command(&admin, "set-motd", &[("motd", "Peace")])
                .await
                .contains("Done.")
        );
        let motd = |site| {
            let of = |system: &System| {
                system
                    .options()
                    .runtime_settings
                    .for_domain(DOMAIN)
                    .motd
                    .clone()
            };
            world
                .site(site)
                .nodes
                .ask(0, of)
                .flatten()
                .map(|notice| notice.text)
                .unwrap_or_default()
        };
        assert_eq!(SITES.map(motd), ["Peace"; 3]);

        world.cut_off(PADUA);
        sleep(seconds(20)).await;
        assert!(
            command(&admin, "set-motd", &[("motd", "War")])
                .await
                .contains("not all nodes")
        );
        assert_eq!(SITES.map(motd), ["War", "War", "Peace"]);
        world.heal();
        assert!(world.until(seconds(30), || motd(PADUA) == "War").await);

        world.move_address(admin.bare(), MANTUA).await.unwrap();
        let admin = world.connect(MANTUA, 0, "u0", "desk").await.unwrap();
        assert!(
            command(&admin, "set-motd", &[("motd", "Exile")])
                .await
                .contains("primary site verona")
        );
        assert_eq!(SITES.map(motd), ["War"; 3]);
    });
}

#[test]
fn commands_run_at_the_home_and_lists_name_the_missing_site() {
    let configure = |_, options: &mut muster_proto::options::Options| {
        options
            .domains
            .update(DOMAIN, |domain| domain.search = true);
    };
    simulate(
        Layout {
            configure,
            ..Layout::default()
        },
        async |world| {
            let admin = world.user(VERONA, "u0").await;
            let romeo = world.user(MANTUA, "romeo").await;
            let nurse = world.user(PADUA, "nurse").await;
            for (user, name) in [(&romeo, "Romeo"), (&nurse, "Angelica")] {
                user.ask(
                    "set",
                    user.bare(),
                    &format!("<vCard xmlns='vcard-temp'><FN>{name} Roe</FN></vCard>"),
                )
                .await;
                user.enter(&room(&name.to_lowercase()), name).await;
            }
            let service = room("x").split_off(2);
            let lists = async || {
                let rooms = admin
                    .ask(
                        "get",
                        &service,
                        "<query xmlns='http://jabber.org/protocol/disco#items'/>",
                    )
                    .await;
                let users = admin
                    .ask(
                        "set",
                        DOMAIN,
                        "<query xmlns='jabber:iq:search'><last>roe</last></query>",
                    )
                    .await;
                let accounts = command(&admin, "get-registered-users-list", &[]).await;
                [
                    rooms.xml.replace("angelica", "nurse"),
                    users.xml,
                    accounts,
                    command(&admin, "get-online-users-list", &[]).await,
                ]
            };
            for list in lists().await {
                assert!(
                    list.contains("romeo@") && list.contains("nurse@") && !list.contains("padua"),
                    "{list}"
                );
            }
            // The link does not count as down yet.
            world.cut_off(PADUA);
            for list in lists().await {
                assert!(
                    list.contains("romeo@") && !list.contains("nurse@") && list.contains("padua"),
                    "{list}"
                );
            }
            sleep(seconds(20)).await;
            let disable = async |user: &User| {
                command(&admin, "disable-user", &[("accountjids", user.bare())]).await
            };
            assert!(disable(&nurse).await.contains("padua cannot be reached"));
            assert!(
                command(&admin, "user-stats", &[("accountjid", romeo.bare())])
                    .await
                    .contains("rostersize")
            );
            assert!(disable(&romeo).await.contains("were disabled"));
            assert!(world.until(seconds(2), || romeo.end().is_some()).await);
        },
    );
}
