//! The state of links, the table of sites, and refusals.

use muster_actors::System;
use muster_actors::storage::Batch;
use muster_proto::site::SiteTable;
use muster_sites::{HasSite, LinkState};

use super::*;

/// Applies a function to each node of a site that exists.
fn of_nodes<T>(world: &World, site: SiteId, ask: impl Fn(&System) -> T) -> Vec<T> {
    let nodes = world.site(site).nodes;
    (0..nodes.count())
        .filter_map(|place| nodes.ask(place, &ask))
        .collect()
}

/// The number of nodes of `from` that regard the link as down.
fn down_count(world: &World, from: SiteId, to: SiteId) -> usize {
    of_nodes(world, from, |system| system.options().sites.is_down(to))
        .into_iter()
        .filter(|is| *is)
        .count()
}

fn tables(world: &World, site: SiteId) -> Vec<SiteTable> {
    of_nodes(world, site, |system| {
        SiteTable::clone(&system.options().sites.table().unwrap())
    })
}

#[test]
fn all_nodes_of_both_sites_notice_a_one_way_cut_after_fifteen_seconds() {
    simulate(Layout::default(), async |world| {
        let down = || {
            [
                down_count(&world, VERONA, MANTUA),
                down_count(&world, MANTUA, VERONA),
            ]
        };
        sleep(seconds(5)).await;
        world.cut_one_way(VERONA, MANTUA);
        assert!(!world.until(seconds(13), || down() != [0, 0]).await);
        assert!(world.until(seconds(3), || down() == [3, 2]).await);
        assert_eq!(down_count(&world, VERONA, PADUA), 0);
        world.restart(MANTUA).await;
        assert!(world.until(seconds(16), || down() == [3, 2]).await);
        world.heal();
        assert!(world.until(seconds(10), || down() == [0, 0]).await);
    });
}

#[test]
fn a_link_stays_up_while_nodes_of_the_other_site_die_silently_or_hang() {
    simulate(Layout::default(), async |world| {
        let nodes = world.site(VERONA).nodes;
        let is_down = || down_count(&world, MANTUA, VERONA) + down_count(&world, PADUA, VERONA) > 0;
        for place in 0..3 {
            sleep(seconds(3)).await;
            if place == 1 {
                nodes.pause(place, true)
            } else {
                nodes.kill(place, true)
            }
            assert!(!world.until(seconds(20), is_down).await, "node {place}");
            nodes.kill(place, false);
            nodes.start(place);
            world.wait_ready(VERONA).await;
        }
    });
}

#[test]
fn a_change_of_the_table_reaches_a_site_that_was_cut_off_and_a_removed_site_stops() {
    simulate(Layout::default(), async |world| {
        world.cut_off(MANTUA);
        let remove = async |system: System| {
            let mut change = |table: Option<SiteTable>| {
                let mut table = table.unwrap();
                table.change(PADUA, |site| site.is_removed = true);
                Ok(table)
            };
            system
                .site()
                .links
                .change_site_table(&mut change)
                .await
                .unwrap();
        };
        world.on_site(VERONA, remove).await.unwrap();
        let is_known = |site| {
            tables(&world, site)
                .iter()
                .all(|table| table.find("padua").is_none())
        };
        assert!(is_known(VERONA));
        assert!(
            world
                .until(seconds(5), || !world.site(PADUA).nodes.is_ready(0))
                .await
        );
        assert!(!world.until(seconds(20), || is_known(MANTUA)).await);
        world.heal();
        assert!(world.until(seconds(10), || is_known(MANTUA)).await);
    });
}

#[test]
fn peers_keep_a_new_generation_through_a_restart_and_the_old_site_stops() {
    simulate(Layout::default(), async |world| {
        sleep(seconds(3)).await;
        let old = world.replace(PADUA, &world.site(PADUA).store.snapshot());
        old.nodes.pause(0, true);
        let mut table = world.table(PADUA);
        table.recover(7);
        world
            .site(PADUA)
            .store
            .put(Batch::unfenced(vec![table.write()]))
            .await;
        world.start(PADUA);
        let is_known = |site| {
            tables(&world, site)
                .iter()
                .all(|table| table.sites[2].generation == 7)
        };
        assert!(
            world
                .until(seconds(20), || is_known(VERONA) && is_known(MANTUA))
                .await
        );
        world.kill(PADUA, false);
        world.kill(MANTUA, false);
        world.restart(VERONA).await;
        old.nodes.pause(0, false);
        let has_stopped = || {
            let reason = old
                .nodes
                .ask(0, |system| system.options().sites.table()?.stop_reason());
            reason.flatten().is_some() && !old.nodes.is_ready(0)
        };
        assert!(world.until(seconds(15), has_stopped).await);
        old.nodes.kill(0, false);
        old.nodes.start(0);
        assert!(!world.until(seconds(10), || old.nodes.is_ready(0)).await);
    });
}

#[test]
fn both_sites_report_a_refusal_with_its_reason() {
    let configure = |site, options: &mut muster_proto::options::Options| {
        options.server_secret = vec![u8::from(site == PADUA); 32].into();
    };
    simulate(
        Layout {
            configure,
            ..Layout::default()
        },
        async |world| {
            sleep(seconds(5)).await;
            for (from, to, state) in [
                (VERONA, PADUA, LinkState::Refused),
                (PADUA, MANTUA, LinkState::Refused),
                (MANTUA, VERONA, LinkState::Up),
            ] {
                let nodes = world
                    .on_site(from, async |system| {
                        system.site().links.site_link_reports().await
                    })
                    .await
                    .unwrap();
                assert_eq!(nodes.len(), world.site(from).nodes.count());
                for link in nodes
                    .iter()
                    .map(|(_, links)| links.iter().find(|link| link.site == to).unwrap())
                {
                    assert_eq!(link.state, state, "{link:?}");
                    match state {
                        LinkState::Up => {
                            assert!(
                                (80..100).contains(&link.round_trip.unwrap().as_millis()),
                                "{link:?}"
                            )
                        }
                        _ => assert!(
                            link.reason.as_ref().unwrap().starts_with("secret: "),
                            "{link:?}"
                        ),
                    }
                }
            }
        },
    );
}

#[test]
fn the_closing_tag_of_a_relayed_stream_waits_until_the_home_has_stored_the_message() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let store = world.site(VERONA).store;
        assert!(world.wait_home(romeo.bare(), VERONA, seconds(10)).await);
        let script = world.connect(MANTUA, 0, "romeo", "script").await.unwrap();
        store.fail_writes(Some(muster_proto::store::StoreError::Unavailable(
            "full".into(),
        )));
        script.chat(romeo.bare(), "alarm");
        script.send("</stream:stream>");
        assert!(!world.until(seconds(8), || script.end().is_some()).await);
        store.heal();
        assert!(world.until(seconds(10), || script.end().is_some()).await);
        assert_eq!(
            (
                script.end().unwrap().as_str(),
                store.find("alarm").is_empty()
            ),
            ("closed", false)
        );
    });
}
