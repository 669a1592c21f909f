//! A request makes the same queries, and reads the same records and bytes, in a larger service.

use muster_proto::hooks::FEATURES;
use muster_proto::ns;
use muster_proto::profile::USER_SEARCH;
use muster_proto::pubsub::PubsubNode;
use muster_proto::room::Listing;
use muster_proto::store::{Key, Write};
use muster_proto::testing::QueryCost;

use crate::testing::{Client, World};

const ROOMS: &str = "conference.capulet.lit";
const PUBSUB: &str = "pubsub.capulet.lit";

/// The answer to a request, and its cost.
fn asks(
    world: &mut World,
    client: Client,
    kind: &str,
    to: &str,
    payload: &str,
) -> (String, QueryCost) {
    world.hears(client);
    world.store.take_cost();
    world.says(
        client,
        &format!("<iq to='{to}' type='{kind}' id='q'>{payload}</iq>"),
    );
    (world.hears_xml(client).concat(), world.store.take_cost())
}

fn set(content: &str) -> String {
    format!("<set xmlns='{}'><max>2</max>{content}</set>", ns::RSM)
}

/// Fills a list, and builds its index.
fn fill(world: &mut World, list: &Key, fields: impl Iterator<Item = (String, Vec<u8>)>) {
    world.store.persist(&Vec::from_iter(
        fields.map(|(name, json)| Write::SetField(list.clone(), name, json)),
    ));
    world.store.check_list(list, world.now).unwrap();
}

#[test]
fn lists_and_searches_of_rooms() {
    let search = |var: &str, value: &str, key: &str| {
        let key = format!(
            "<field var='key'><value>{{urn:xmpp:channel-search:0:order}}{key}</value></field>"
        );
        let form = format!("<field var='{var}'><value>{value}</value></field>{key}");
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{form}</x>");
        format!(
            "<search xmlns='{}'>{form}{}</search>",
            ns::CHANNEL_SEARCH,
            set("")
        )
    };
    let list = |set: &str| format!("<query xmlns='{}'>{set}</query>", ns::DISCO_ITEMS);
    let requests = [
        (list(""), "<last>r"),
        (
            list(&set(&format!("<after>r01000@{ROOMS}</after>"))),
            "<first>r01001@",
        ),
        (
            list(&set(&format!("<before>r01000@{ROOMS}</before>"))),
            "<first>r00998@",
        ),
        (search("q", "topic-777 hall", "address"), "<first>r00777@"),
        (search("q", "hall", "address"), "<last>r00001@"),
        (
            search("all", "1", "nusers"),
            "<first>ffffffffffffffff r00000@",
        ),
    ];
    let costs = [5_100, 7_000].map(|size| {
        let mut world = crate::testing::new_world();
        let room = |number| {
            let name = format!("Hall {}", if number == 777 { "topic-777" } else { "" });
            (
                format!("r{number:05}@{ROOMS}"),
                muster_proto::room::ROOMS.encode(&Listing {
                    name,
                    public: true,
                    ..Listing::default()
                }),
            )
        };
        fill(
            &mut world,
            &muster_proto::room::ROOMS.key(ROOMS),
            (0..size).map(room),
        );
        let juliet = world.enter("juliet@capulet.lit/balcony");
        requests.each_ref().map(|(request, expected)| {
            let (answer, cost) = asks(&mut world, juliet, "get", ROOMS, request);
            assert!(
                answer.contains(expected) && !answer.contains("<count>"),
                "{request}: {answer}"
            );
            cost
        })
    });
    assert_eq!(costs[0], costs[1]);
    assert_eq!(
        (costs[0][1].queries, costs[0][1].records),
        (3, 7),
        "the state, three names and three rooms"
    );
}

#[test]
fn searches_of_users() {
    let costs = [1_100, 2_200].map(|size| {
        let mut world = crate::testing::new_world();
        world.options.domains.update("capulet.lit", |domain| domain.search = true);
        let [juliet, nurse] =
            ["juliet@capulet.lit/balcony", "nurse@capulet.lit/hall"].map(|it| world.enter(it));
        let vcard =
            "<vCard xmlns='vcard-temp'><N><GIVEN>Juliet</GIVEN><FAMILY>of Capulet</FAMILY></N></vCard>";
        world.says(juliet, &format!("<iq id='v' type='set'>{vcard}</iq>"));
        let user =
            |number| (format!("u{number:05}@capulet.lit"), br#"{"first":"Al","last":"Capulet"}"#.into());
        fill(&mut world, &USER_SEARCH.key("capulet.lit"), (0..size).map(user));
        ["<first>jul</first>", "<last>capulet</last>", "<first>j</first><last>of capu</last>"].map(|fields| {
            let request = format!("<query xmlns='{}'>{fields}</query>", ns::SEARCH);
            let (answer, cost) = asks(&mut world, nurse, "set", "capulet.lit", &request);
            assert!(answer.contains("jid='juliet@capulet.lit'"), "{fields}: {answer}");
            cost
        })
    });
    assert_eq!(costs[0], costs[1]);
}

/// A node of this creator with so many subscribers, which is not in memory.
fn node_of(creator: &str, subscribers: usize) -> (World, [Client; 2]) {
    let mut world = crate::testing::new_world();
    let [owner, romeo] = [creator, "romeo@montague.lit"].map(|it| world.enter(&format!("{it}/r")));
    asks(
        &mut world,
        owner,
        "set",
        PUBSUB,
        &format!("<pubsub xmlns='{}'><create node='n'/></pubsub>", ns::PUBSUB),
    );
    let key = FEATURES.key(PubsubNode::address_of(PUBSUB, "n").unwrap().as_str());
    let field = |number| format!("pubsub\nn\nsu{number:05}@capulet.lit");
    let write = |number| Write::SetField(key.clone(), field(number), b"\"subscribed\"".into());
    world
        .store
        .persist(&Vec::from_iter((0..subscribers).map(write)));
    (world, [owner, romeo])
}

fn of_romeo(name: &str) -> String {
    format!(
        "<pubsub xmlns='{}'><{name} node='n' jid='romeo@montague.lit'/></pubsub>",
        ns::PUBSUB
    )
}

fn subscriptions(set: &str) -> String {
    format!(
        "<pubsub xmlns='{}'><subscriptions node='n'/>{set}</pubsub>",
        ns::PUBSUB_OWNER
    )
}

#[test]
fn subscriptions_of_one_node() {
    let costs = [200, 2_000].map(|size| {
        let (mut world, [owner, romeo]) = node_of("admin@capulet.lit", size);
        let (_, first) = asks(&mut world, romeo, "get", PUBSUB, &of_romeo("subscriptions"));
        assert!(
            first.records > size as u64,
            "the first request loads the node"
        );
        let costs = [
            (
                romeo,
                "set",
                of_romeo("subscribe"),
                "subscription='subscribed'",
            ),
            (
                romeo,
                "get",
                of_romeo("subscriptions"),
                "subscription='subscribed'",
            ),
            (
                owner,
                "get",
                subscriptions(&set("<after>u00010@capulet.lit</after>")),
                "<last>u00012@",
            ),
            (
                owner,
                "get",
                subscriptions(&set("<before>u00001@capulet.lit</before>")),
                "<first>romeo@",
            ),
            (romeo, "set", of_romeo("unsubscribe"), "type='result'"),
        ]
        .map(|(client, kind, request, expected)| {
            world.wait(60);
            let (answer, cost) = asks(&mut world, client, kind, PUBSUB, &request);
            assert!(answer.contains(expected), "{request}: {answer}");
            // The usage of the creator has more digits.
            (cost.queries, cost.records)
        });
        world.wait(3_600);
        assert_eq!(
            asks(&mut world, romeo, "get", PUBSUB, &of_romeo("subscriptions")).1,
            first,
            "it was unloaded"
        );
        costs
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn only_the_node_of_an_administrator_takes_very_many_subscribers() {
    for (creator, expected) in [
        ("admin@capulet.lit", "type='result'"),
        ("juliet@capulet.lit", "<resource-constraint"),
    ] {
        let (mut world, [owner, romeo]) = node_of(creator, 11_000);
        assert!(
            asks(&mut world, romeo, "set", PUBSUB, &of_romeo("subscribe"))
                .0
                .contains(expected)
        );
        let (page, _) = asks(&mut world, owner, "get", PUBSUB, &subscriptions(""));
        assert!(
            page.len() < 600 * 1024 && page.contains("<count>1100"),
            "{} bytes",
            page.len()
        );
    }
}
