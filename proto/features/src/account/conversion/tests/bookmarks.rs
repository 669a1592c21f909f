//! Bookmarks in private XML, in one item, and in one item each.

use muster_proto::hooks::FEATURES;
use muster_proto::pubsub::{Access, Nodes};
use muster_proto::store::Write;

use super::*;

const SECRET: &str = "sesame";
const NODES: [&str; 2] = [ns::BOOKMARKS, ns::STORAGE_BOOKMARKS];

fn storage(content: &str) -> String {
    format!(
        "<storage xmlns='{}'>{content}</storage>",
        ns::STORAGE_BOOKMARKS
    )
}

fn private(content: &str) -> String {
    format!(
        "<query xmlns='{}'>{}</query>",
        ns::PRIVATE,
        storage(content)
    )
}

fn old(room: &str) -> String {
    format!("<conference jid='{room}' autojoin='1'><password>{SECRET}</password></conference>")
}

fn new(content: &str) -> String {
    format!(
        "<conference xmlns='{}' autojoin='true'><password>{SECRET}</password>{content}</conference>",
        ns::BOOKMARKS
    )
}

/// A request that stores one bookmark, in each format.
fn writes(model: Option<&str>) -> [String; 3] {
    [
        publish(ns::BOOKMARKS, HALL, &new(""), model),
        publish(
            ns::STORAGE_BOOKMARKS,
            "current",
            &storage(&old(HALL)),
            model,
        ),
        private(&old(HALL)),
    ]
}

impl Fixture {
    /// The number of passwords that a reader gets in each format.
    fn passwords(&mut self, role: Role) -> [usize; 3] {
        let reads = [
            items(ns::BOOKMARKS),
            items(ns::STORAGE_BOOKMARKS),
            private(""),
        ];
        reads.map(|read| self.get(role, &read).matches(SECRET).count())
    }

    fn with_events() -> Self {
        let mut it = Self::new();
        for role in [Owner, Friend, Contact] {
            drop(it.wants(role, &NODES));
        }
        it.forget();
        it
    }

    /// Checks that only Juliet has got events and can read the bookmark.
    fn check_private(&mut self, case: &str) {
        for role in ROLES.into_iter().filter(|role| *role != Owner) {
            assert!(
                !self.hears(role).contains(SECRET),
                "{case}: event for {role:?}"
            );
            assert_eq!(self.passwords(role), [0; 3], "{case}: {role:?}");
        }
        assert_eq!(self.passwords(Owner), [1; 3], "{case}");
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn only_the_user_reads_bookmarks_whatever_a_client_configures() {
    for model in MODELS.map(Some).into_iter().chain([None]) {
        for write in writes(model) {
            let mut it = Fixture::with_events();
            let heard = it.set(&write);
            assert!(
                NODES
                    .iter()
                    .all(|node| heard.contains(&format!("<items node='{node}'"))),
                "{write}: {heard}"
            );
            it.check_private(&write);
            for node in NODES.iter() {
                it.configure(node, model.unwrap_or("open"));
            }
            it.add_member(ns::BOOKMARKS);
            it.set(&private(&old("tomb@conference.capulet.lit")));
            it.check_private(&format!("{write}, reconfigured"));
        }
    }
}

#[test]
fn an_older_client_gets_all_bookmarks_when_it_comes_online() {
    let mut it = Fixture::new();
    it.set(&publish(ns::BOOKMARKS, HALL, &new(""), None));
    // The capabilities are unknown at the first login, and cached at the second.
    for resource in ["first", "second"] {
        it.clients[0] = it.world.bind(&format!("{JULIET}/{resource}"));
        let heard = it.wants(Owner, &NODES) + &it.hears(Owner);
        assert_eq!(heard.matches(SECRET).count(), 1, "{heard}");
    }
    it.wants(Friend, &NODES);
    it.check_private("online");
}

#[test]
fn stored_and_replicated_nodes_become_private() {
    let mut it = Fixture::with_events();
    it.set(&publish(ns::BOOKMARKS, HALL, &new(""), None));
    let nodes = it
        .world
        .session(JULIET)
        .unwrap()
        .features
        .get::<Nodes>()
        .unwrap();
    let snapshot = serde_json::to_string(nodes)
        .unwrap()
        .replace("whitelist", "open");
    let nodes: Nodes = serde_json::from_str(&snapshot).unwrap();
    assert_eq!(
        nodes.get(ns::BOOKMARKS).unwrap().config.access,
        Access::Whitelist
    );

    it.world.closes(it.client(Owner));
    assert!(it.world.session(JULIET).is_none());
    let field = |name: &str, value: &str| {
        let name = format!("pubsub\n{}\n{name}", ns::BOOKMARKS);
        Write::SetField(FEATURES.key(JULIET), name, value.into())
    };
    let open = muster_proto::pubsub::Config {
        access: Access::Open,
        ..Default::default()
    };
    let subscriber = format!("s{}", Stranger.account());
    let stored = [
        field("c", &serde_json::to_string(&open).unwrap()),
        field("l", &new("")),
        field(&subscriber, "\"subscribed\""),
    ];
    it.world.store.write(&stored).unwrap();
    it.clients[0] = it.world.enter(&format!("{JULIET}/again"));
    it.says(Friend, "<presence type='unavailable'/>");
    it.wants(Friend, &NODES);
    it.set(&publish(ns::BOOKMARKS, HALL, &new(""), None));
    it.check_private("stored");
}

#[test]
fn a_deletion_in_one_format_deletes_in_all() {
    let mut deletions = vec![
        private(""),
        publish(ns::STORAGE_BOOKMARKS, "current", &storage(""), None),
    ];
    deletions.extend(
        removals(ns::BOOKMARKS, HALL)
            .into_iter()
            .chain(removals(ns::STORAGE_BOOKMARKS, "current")),
    );
    for write in writes(None) {
        for deletion in &deletions {
            let mut it = Fixture::with_events();
            it.set(&write);
            let heard = it.set(deletion);
            assert!(
                ["<retract", "<purge", "<delete"]
                    .iter()
                    .any(|event| heard.contains(event)),
                "{deletion}: {heard}"
            );
            assert_eq!(
                heard
                    .matches("<storage xmlns='storage:bookmarks'/>")
                    .count(),
                1,
                "{deletion}: {heard}"
            );
            assert_eq!(it.passwords(Owner), [0; 3], "{write}, {deletion}");
            assert!(!it.is_stored(SECRET), "{write}, {deletion}");
        }
    }
}

#[test]
fn a_write_keeps_what_only_the_other_format_can_express() {
    let extensions = "<extensions><pinned xmlns='urn:example'/></extensions>";
    let addition = "<minimize xmlns='urn:example'>1</minimize>";
    let mut it = Fixture::new();
    it.set(&publish(ns::BOOKMARKS, "Hall@x", &new(extensions), None));
    let stored = format!(
        "<url url='https://a'/><conference jid='tomb@x'/><conference jid='hall@x' name='Hall' print='all'>{addition}</conference>"
    );
    it.set(&private(&stored));
    assert!(
        it.get(Owner, &private("")).contains(&stored),
        "the order stays, too"
    );
    let published = it.get(Owner, &items(ns::BOOKMARKS));
    assert!(
        published.contains(extensions)
            && published.contains("name='Hall'")
            && !published.contains(SECRET)
    );
    it.set(&publish(ns::BOOKMARKS, "Hall@x", &new(""), None));
    let answer = it.get(Owner, &private(""));
    assert!(
        [addition, "print='all'", "<url", SECRET]
            .iter()
            .all(|part| answer.contains(part)),
        "{answer}"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn five_hundred_bookmarks_work_in_every_format() {
    let all = |set: usize, count| {
        (0..count)
            .map(|room| old(&format!("r{set}-{room}@{}", &HALL[5..])))
            .collect::<String>()
    };
    let mut it = Fixture::new();
    for room in 0..500 {
        it.world.wait(1);
        it.set(&publish(
            ns::BOOKMARKS,
            &format!("r{room}@x"),
            &new(""),
            None,
        ));
    }
    assert_eq!(it.passwords(Owner), [500; 3]);
    it.wants(Owner, &NODES);
    it.world.enables(it.client(Owner), true, None);
    for write in [
        private(&all(1, 500)),
        publish(
            ns::STORAGE_BOOKMARKS,
            "current",
            &storage(&all(2, 500)),
            None,
        ),
    ] {
        let heard = it.set(&write);
        assert_eq!(
            (
                heard.matches("<retract").count(),
                heard.matches(SECRET).count()
            ),
            (500, 1_000)
        );
        assert_eq!(it.passwords(Owner), [500; 3]);
    }
    assert_eq!(it.world.ended(it.client(Owner)), None);
}

#[test]
fn a_full_node_refuses_another_bookmark_and_loses_none() {
    let rooms = |range: std::ops::Range<usize>| {
        range
            .map(|room| old(&format!("r{room}@x")))
            .collect::<String>()
    };
    let mut it = Fixture::new();
    it.set(&private(&rooms(0..1_000)));
    it.set(&private(&(rooms(0..900) + &rooms(1_000..1_100))));
    for write in [
        private(&rooms(0..1_001)),
        publish(ns::BOOKMARKS, HALL, &new(""), None),
    ] {
        it.says(Owner, &format!("<iq type='set' id='s'>{write}</iq>"));
        assert!(it.hears(Owner).contains("<node-full"));
    }
    assert_eq!(it.passwords(Owner), [1_000; 3]);
}

#[test]
fn requests_that_overlap_take_effect_in_their_order() {
    let mut it = Fixture::new();
    it.world.store_waits();
    for (kind, content) in [
        ("set", old("a@x")),
        ("set", old("b@x")),
        ("get", String::new()),
    ] {
        it.says(
            Owner,
            &format!("<iq type='{kind}' id='{kind}'>{}</iq>", private(&content)),
        );
    }
    it.world.store_answers();
    for answer in [it.hears(Owner), it.get(Owner, &items(ns::BOOKMARKS))] {
        assert!(
            answer.contains("b@x") && !answer.contains("a@x"),
            "{answer}"
        );
    }
}
