//! Features whose data is at another site than their user.

use muster_proto::BareJid;
use muster_proto::accounts::{self, Operation};
use muster_proto::stanza::Stanza;
use muster_sites::HasSite;

use super::*;

const ADMIN: &str = "<query xmlns='http://jabber.org/protocol/muc#admin'>";
const PUBSUB: &str = "<pubsub xmlns='http://jabber.org/protocol/pubsub'>";
const OWNER: &str = "<pubsub xmlns='http://jabber.org/protocol/pubsub#owner'>";
const SERVICE: &str = "pubsub.verona.lit";

#[test]
fn a_member_hears_of_activity_in_a_room_of_another_site() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let hall = room("hall");
        romeo.enter(&hall, "R").await;
        romeo
            .ask(
                "set",
                &hall,
                &format!(
                    "{ADMIN}<item affiliation='member' jid='{}'/></query>",
                    juliet.bare()
                ),
            )
            .await;
        sleep(seconds(2)).await;
        juliet
            .send("<presence to='conference.verona.lit'><rai xmlns='urn:xmpp:rai:0'/></presence>");
        sleep(seconds(2)).await;
        romeo.say(&hall, "news");
        juliet.expect(&format!("<activity>{hall}</activity>")).await;
    });
}

#[test]
fn a_removed_account_loses_its_rights_at_other_sites_also_after_a_cut() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        let hall = room("hall");
        let nurse = world.user(MANTUA, "mantua-nurse").await;
        let name = juliet.bare().to_owned();
        let contact = format!("<item jid='{}'/>", juliet.bare());
        romeo.enter(&hall, "R").await;
        romeo
            .ask(
                "set",
                &hall,
                &format!("{ADMIN}<item affiliation='admin' jid='{name}'/></query>"),
            )
            .await;
        nurse
            .ask(
                "set",
                "",
                &format!("<query xmlns='jabber:iq:roster'>{contact}</query>"),
            )
            .await;
        juliet
            .ask(
                "set",
                SERVICE,
                &format!("{PUBSUB}<create node='diary'/></pubsub>"),
            )
            .await;
        let rights = async || {
            [
                romeo
                    .ask(
                        "get",
                        &hall,
                        &format!("{ADMIN}<item affiliation='admin'/></query>"),
                    )
                    .await
                    .has(&name),
                nurse
                    .ask("get", "", "<query xmlns='jabber:iq:roster'/>")
                    .await
                    .has(&name),
                nurse
                    .ask(
                        "get",
                        SERVICE,
                        "<query xmlns='http://jabber.org/protocol/disco#items'/>",
                    )
                    .await
                    .has("diary"),
            ]
        };
        assert_eq!(rights().await, [true; 3]);
        world.cut(PADUA, MANTUA);
        sleep(seconds(30)).await;
        let account = BareJid::new(&name).unwrap();
        world
            .on_site(PADUA, async move |system| {
                accounts::run(&system.accounts(), &account, Operation::Remove).await
            })
            .await
            .unwrap()
            .unwrap();
        sleep(seconds(30)).await;
        assert_eq!(rights().await, [false, true, false]);
        world.heal();
        sleep(seconds(60)).await;
        assert_eq!(rights().await, [false; 3]);
    });
}

#[test]
fn a_node_of_the_service_passes_to_an_owner_of_another_site() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "padua-juliet").await;
        romeo
            .ask(
                "set",
                SERVICE,
                &format!("{PUBSUB}<create node='verses'/></pubsub>"),
            )
            .await;
        sleep(seconds(2)).await;
        let item =
            |jid, affiliation| format!("<affiliation jid='{jid}' affiliation='{affiliation}'/>");
        let items = item(juliet.bare(), "owner") + &item(romeo.bare(), "none");
        let transfer =
            format!("{OWNER}<affiliations node='verses'>{items}</affiliations></pubsub>");
        assert!(
            romeo
                .ask("set", SERVICE, &transfer)
                .await
                .has("type='result'")
        );
        let own = juliet
            .ask("get", SERVICE, &format!("{PUBSUB}<affiliations/></pubsub>"))
            .await;
        assert!(
            own.has("node='verses'") && own.has("affiliation='owner'"),
            "{}",
            own.xml
        );
    });
}

#[test]
fn the_answer_to_a_request_of_the_server_returns_to_the_asking_site() {
    simulate(Layout::default(), async |world| {
        let juliet = world.user(PADUA, "padua-juliet").await;
        let ping = format!(
            "<iq xmlns='jabber:client' type='get' to='{}'><vCard xmlns='vcard-temp'/></iq>",
            juliet.bare()
        );
        let request = Stanza::parse(ping.as_bytes()).unwrap();
        let answer = world
            .on_site(VERONA, async move |system| system.request(request).await)
            .await;
        assert!(answer.unwrap().unwrap().is_answer());
    });
}

#[test]
fn a_new_account_gets_nothing_that_a_cut_has_delayed_for_the_previous_one() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(MANTUA, "juliet").await;
        let hall = room("hall");
        juliet.enter(&hall, "J").await;
        romeo.enter(&hall, "R").await;
        world.cut_off(MANTUA);
        sleep(seconds(20)).await;
        let account = BareJid::new(romeo.bare()).unwrap();
        let remove = async move |system: muster_actors::System| {
            accounts::run(&system.accounts(), &account, Operation::Remove).await
        };
        assert_eq!(world.on_site(VERONA, remove).await, Some(Ok(())));
        let refusal = world.create_account(VERONA, "romeo").await.unwrap_err();
        assert!(
            refusal.contains("The site mantua must first confirm"),
            "{refusal}"
        );
        juliet.say(&hall, "secret");
        juliet.chat(romeo.bare(), "secret");

        world.heal();
        let mut attempts = 0;
        while let Err(error) = world.create_account(VERONA, "romeo").await {
            attempts += 1;
            assert!(attempts < 600, "{error}");
            sleep(Duration::from_millis(100)).await;
        }
        let resource = romeo.address.rsplit('/').next().unwrap();
        let successor = world.connect(VERONA, 0, "romeo", resource).await.unwrap();
        successor.send("<presence/>");
        assert!(successor.within(seconds(30), &["secret"]).await.is_none());
    });
}

#[test]
fn accounts_and_rooms_are_reloaded_after_the_store_has_lost_writes() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let hall = room("hall");
        let store = world.site(VERONA).store;
        let juliet = world.user(PADUA, "padua-juliet").await;
        romeo.enter(&hall, "R").await;
        juliet.enter(&hall, "J").await;
        sleep(seconds(5)).await;
        let standby = store.snapshot();
        romeo
            .ask(
                "set",
                "",
                "<block xmlns='urn:xmpp:blocking'><item jid='spam@x.lit'/></block>",
            )
            .await;
        romeo
            .ask(
                "set",
                &hall,
                &format!("{ADMIN}<item affiliation='outcast' jid='spam@x.lit'/></query>"),
            )
            .await;
        let shown = async |user: &User| {
            let blocked = user
                .ask("get", "", "<blocklist xmlns='urn:xmpp:blocking'/>")
                .await;
            let banned = user
                .ask(
                    "get",
                    &hall,
                    &format!("{ADMIN}<item affiliation='outcast'/></query>"),
                )
                .await;
            assert!(blocked.has("type='result'") && banned.has("type='result'"));
            [blocked.has("spam@"), banned.has("spam@")]
        };
        assert_eq!(shown(&romeo).await, [true; 2]);
        store.lose_writes(&standby);
        sleep(seconds(7)).await;
        assert!(romeo.end().is_some());
        juliet.expect_all(&["code='332'", "code='110'"]).await;
        assert_eq!(
            shown(&world.connect(VERONA, 0, "romeo", "again").await.unwrap()).await,
            [false; 2]
        );
    });
}

#[test]
fn a_removed_account_loses_its_rights_at_addresses_that_have_left_a_removed_site() {
    simulate(Layout::default(), async |world| {
        let romeo = world.user(VERONA, "romeo").await;
        let juliet = world.user(PADUA, "juliet").await;
        let nurse = world.user(VERONA, "nurse").await;
        let brief = room("brief");
        let name = account("romeo");
        super::homes::open_room(&juliet, &brief, "J").await;
        nurse.enter(&brief, "N").await;
        juliet
            .ask(
                "set",
                &brief,
                &format!("{ADMIN}<item affiliation='admin' jid='{name}'/></query>"),
            )
            .await;
        juliet
            .ask(
                "set",
                "",
                &format!("{PUBSUB}<create node='diary'/></pubsub>"),
            )
            .await;
        let members = |list: &str| {
            format!("{OWNER}<affiliations node='diary'>{list}</affiliations></pubsub>")
        };
        juliet
            .ask(
                "set",
                "",
                &members(&format!("<affiliation jid='{name}' affiliation='member'/>")),
            )
            .await;
        let kate = world.user(PADUA, "kate").await;
        kate.send(&format!("<presence type='subscribed' to='{name}'/>"));
        sleep(seconds(2)).await;
        for address in [brief.as_str(), juliet.bare(), kate.bare()] {
            world.move_address(address, VERONA).await.unwrap();
        }
        let remove_site = async |system: muster_actors::System| {
            let mut change = |table: Option<muster_proto::site::SiteTable>| {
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
        world.on_site(VERONA, remove_site).await.unwrap();
        sleep(seconds(10)).await;
        let juliet = world.connect(VERONA, 0, "juliet", "again").await.unwrap();
        let kate = world.connect(VERONA, 0, "kate", "again").await.unwrap();
        let rights = async || {
            let admins = juliet
                .ask(
                    "get",
                    &brief,
                    &format!("{ADMIN}<item affiliation='admin'/></query>"),
                )
                .await;
            let roster = kate
                .ask("get", "", "<query xmlns='jabber:iq:roster'/>")
                .await;
            [admins, roster, juliet.ask("get", "", &members("")).await]
                .map(|answer| answer.has(&name))
        };
        assert_eq!(rights().await, [true; 3]);
        let old = BareJid::new(romeo.bare()).unwrap();
        let remove = async move |system: muster_actors::System| {
            accounts::run(&system.accounts(), &old, Operation::Remove).await
        };
        assert_eq!(world.on_site(VERONA, remove).await, Some(Ok(())));
        assert_eq!(rights().await, [false; 3]);
    });
}

#[test]
fn the_primary_site_learns_of_files_that_a_moved_account_has_left() {
    let configure: fn(SiteId, &mut muster_proto::options::Options) = |_, options| {
        options
            .domains
            .update(DOMAIN, |domain| domain.upload = "upload.verona.lit".into());
        options.upload = Some(std::sync::Arc::new(muster_proto::upload::Upload {
            url: "https://files.verona.lit".into(),
            secret: [0_u8; 32].into(),
            file_bytes_max: 9,
            account_bytes_max: 9,
            component_bytes_max: 9,
            days_max: 7,
            bucket: None,
        }));
    };
    simulate(
        Layout {
            configure,
            ..Layout::default()
        },
        async |world| {
            let juliet = world.user(PADUA, "juliet").await;
            let request = "<request xmlns='urn:xmpp:http:upload:0' filename='a' size='1'/>";
            assert!(
                juliet
                    .ask("get", "upload.verona.lit", request)
                    .await
                    .has("<slot")
            );
            let days = async || {
                let ask = async |system: muster_actors::System| {
                    system.site().homes.days_of_left_files(PADUA).await
                };
                world.on_site(VERONA, ask).await.unwrap().unwrap()
            };
            assert_eq!(days().await, 0);
            world.move_address(juliet.bare(), VERONA).await.unwrap();
            assert_eq!(days().await, 8);
        },
    );
}

#[test]
fn the_notifications_of_a_block_list_reach_all_sites() {
    use muster_proto::options::Options;
    use muster_proto::rules::block_lists::BlockList;

    simulate(Layout::default(), async |world| {
        let juliet = world.user(VERONA, "juliet").await;
        juliet
            .ask(
                "set",
                SERVICE,
                &format!("{PUBSUB}<create node='bans'/></pubsub>"),
            )
            .await;
        let list = BlockList {
            name: "a".into(),
            service: SERVICE.into(),
            node: "bans".into(),
        };
        for site in SITES {
            for place in 0..world.site(site).nodes.count() {
                let block_lists = vec![list.clone()];
                world.site(site).nodes.ask(place, |it| {
                    it.replace_options(Options {
                        block_lists,
                        ..(*it.options()).clone()
                    })
                });
            }
        }
        sleep(seconds(60)).await;
        let publish = "<publish node='bans'><item id='spam.lit'><a xmlns='b'/></item></publish>";
        juliet
            .ask("set", SERVICE, &format!("{PUBSUB}{publish}</pubsub>"))
            .await;
        sleep(seconds(5)).await;
        let names = [list.name];
        let sender = "tybalt@spam.lit".parse().unwrap();
        for site in SITES {
            let is_listed = world.site(site).nodes.ask(0, |it| {
                it.options().listed_senders.contains(&names, &sender)
            });
            assert_eq!(is_listed, Some(true));
        }
    });
}
