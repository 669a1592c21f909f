//! A node is killed. The others detect this and take over, and clients on other
//! nodes notice nothing.

use muster_tests::setup::{configure, enter_room, gather, listen_for};
use muster_tests::stage::SimulatedNodes;
use muster_tests::{Player, Stage};

const GUESTS: usize = 12;
const ROOMS: usize = 4;
const PUBSUB: &str = "http://jabber.org/protocol/pubsub";

/// Users on the nodes 0 and 1. Node 2 owns some of their accounts.
struct FailoverFixture {
    nodes: SimulatedNodes,
    stage: Stage,
    people: Vec<Player>,
    accounts: Vec<String>,
    orphans: Vec<bool>,
}

#[test]
fn the_others_take_over_and_who_is_connected_elsewhere_notices_nothing() {
    let fixture = FailoverFixture::begins();
    let room = fixture.makes_rooms();
    fixture.publishes("before");
    fixture.hear_that_it_is_published("before");
    fixture.publishes("meanwhile");
    fixture.loses_a_node();
    fixture.hear_that_it_is_published("meanwhile");
    fixture.find_each_item_once();
    fixture.goes_on();

    fixture
        .stage
        .scene("In the room of the dead node they go on talking");
    let stay = fixture.those_who_stay();
    stay[0].says(&format!(
        "<message to='{room}' type='groupchat' id='on'><body>On with the feast</body></message>"
    ));
    for person in &stay[..2] {
        listen_for(person, |heard| {
            assert_ne!(
                heard.attr("type"),
                Some("unavailable"),
                "nobody has left: {heard:?}"
            );
            heard.attr("id") == Some("on")
        });
    }

    fixture.stage.scene("Rooms that stay are there");
    let newcomer = fixture
        .people
        .iter()
        .find(|person| person.name() != stay[0].name())
        .unwrap();
    for number in 0..ROOMS {
        let heard = enter_room(
            newcomer,
            &format!("hall{number}@conference.verona.lit/Newcomer"),
        );
        assert!(
            !heard
                .iter()
                .any(|heard| String::from(heard).contains("code='201'")),
            "{heard:?}"
        );
    }

    fixture.stage.scene("The node comes again");
    fixture.nodes.run(2);
    fixture.nodes.wait_for(3);
    let mut late = fixture.nodes.stage([2]);
    let guest = late.enter("latecomer@verona.lit/feast");
    guest.says(&format!(
        "<message to='{}' type='chat' id='late'><body>Late</body></message>",
        fixture.accounts[0]
    ));
    listen_for(&fixture.people[0], |heard| heard.attr("id") == Some("late"));
}

impl FailoverFixture {
    fn begins() -> Self {
        let nodes = SimulatedNodes::start(module_path!(), 3);
        let mut stage = nodes.stage([0, 1]);
        let people: Vec<Player> = (0..GUESTS)
            .map(|number| stage.enter(&format!("guest{number}@verona.lit/feast")))
            .collect();
        let accounts: Vec<String> = people.iter().map(Player::account).collect();
        let is_orphan = |account: &String| nodes.owner_of(account) == 2;
        let orphans: Vec<bool> = accounts.iter().map(is_orphan).collect();
        assert!(
            orphans.contains(&true) && orphans.contains(&false),
            "{orphans:?}"
        );
        Self {
            nodes,
            stage,
            people,
            accounts,
            orphans,
        }
    }

    fn those_who_stay(&self) -> Vec<Player> {
        self.people
            .iter()
            .zip(&self.orphans)
            .filter(|(_, orphan)| !**orphan)
            .map(|it| it.0.clone())
            .collect()
    }

    /// Persistent rooms, wherever they are, and a temporary one of the node that will die, with
    /// two who will stay.
    fn makes_rooms(&self) -> String {
        self.stage.scene("They make rooms");
        let stay = self.those_who_stay();
        for number in 0..ROOMS {
            let room = format!("hall{number}@conference.verona.lit");
            gather(&room, &[(&stay[0], "Host")]);
            configure(&stay[0], &room, &[("persistentroom", "1")]);
        }
        let room = self.nodes.address_at(2, "feast", "conference.verona.lit");
        gather(&room, &[(&stay[0], "Host"), (&stay[1], "Guest")]);
        stay.iter().for_each(Player::forgets);
        room
    }

    /// People whose accounts are on the node that will die.
    fn orphans(&self) -> impl Iterator<Item = &Player> {
        self.people
            .iter()
            .zip(&self.orphans)
            .filter(|(_, orphan)| **orphan)
            .map(|(person, _)| person)
    }

    fn publishes(&self, id: &str) {
        let max = "<field var='pubsub#max_items'><value>max</value></field>";
        let options = format!(
            "<publish-options><x xmlns='jabber:x:data' type='submit'>{max}</x></publish-options>"
        );
        let item = format!(
            "<publish node='songs'><item id='{id}'><song xmlns='urn:song'/></item></publish>"
        );
        for person in self.orphans() {
            person.says(&format!(
                "<iq type='set' id='{id}'><pubsub xmlns='{PUBSUB}'>{item}{options}</pubsub></iq>"
            ));
        }
    }

    fn hear_that_it_is_published(&self, id: &str) {
        for person in self.orphans() {
            listen_for(person, |heard| {
                assert_ne!(heard.attr("type"), Some("error"), "{heard:?}");
                heard.attr("id") == Some(id)
            });
        }
    }

    fn find_each_item_once(&self) {
        self.stage.scene("What was published is there once");
        for person in self.orphans() {
            person.says(&format!(
                "<iq type='get' id='songs'><pubsub xmlns='{PUBSUB}'><items node='songs'/></pubsub></iq>"
            ));
            listen_for(person, |heard| {
                let text = String::from(heard);
                let count = |id: &str| text.matches(&format!("id='{id}'")).count();
                let is_answer = heard.attr("id") == Some("songs");
                assert!(
                    !is_answer || (count("before"), count("meanwhile")) == (1, 1),
                    "{text}"
                );
                is_answer
            });
        }
    }

    fn loses_a_node(&self) {
        self.stage.scene("A node is killed");
        self.nodes.kill(2);
        self.nodes.wait_for(2);
        for number in [0, 1] {
            let status = self
                .nodes
                .on_node(number, async |system| serde_json::json!(system.status()));
            assert_eq!(status["nodes"][2]["member"]["state"], "down", "{status}");
        }
    }

    /// Checks all sessions, including those that the dead node owned. Each client receives its own
    /// message, and nothing else.
    fn goes_on(&self) {
        self.stage.scene("They go on");
        for (person, account) in self.people.iter().zip(&self.accounts) {
            person.forgets();
            person.says(&format!(
                "<message to='{account}' type='chat' id='self'><body>I am here</body></message>"
            ));
        }
        for person in &self.people {
            listen_for(person, |heard| {
                assert!(
                    heard.is("message", "jabber:client"),
                    "nothing has happened: {heard:?}"
                );
                heard.attr("id") == Some("self")
            });
        }
    }
}
