//! An excerpt of Bob's offline account answers Ann's probes exactly as the loaded account does.

use muster_proto::accounts::{Operation, stored};
use muster_proto::domains::DomainState;
use muster_proto::machine::{ClusterTime, Effect, Env, Input, Machine, Step};
use muster_proto::maintenance::Mark;
use muster_proto::ns::{INTERESTS, PUBSUB, PUBSUB_OWNER, VCARD4_NODE};
use muster_proto::session::roster::ROSTER;
use muster_proto::session::{Excerpt, Item, Session, Unloaded};
use muster_proto::stanza::Stanza;

use super::*;
use crate::testing::stanza;

/// Bob has one node with each of these access models, and with the same name.
const MODELS: [&str; 5] = ["open", "presence", "roster", "authorize", "whitelist"];

/// The place of Ann among Bob's contacts.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Relation {
    Stranger,
    OnlyTo,
    OnlyFrom,
    Friend,
    SmallGroup,
    LargeGroup,
}

/// The state of Bob's account.
#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Plain,
    BlocksUser,
    BlocksResource,
    Wall,
    NoStrangers,
    Disabled,
    Removed,
    ManagedProfile,
    Affiliations,
    Subscriber,
    ExpiredItem,
    NodeForFriends,
    StoredItem,
    ManyBytes,
    Maintenance,
    SuspendedDomain,
}

fn request(world: &mut World, client: Client, xml: &str) {
    let iq = format!("<iq type='set' id='q' to='bob@capulet.lit'>{xml}</iq>");
    assert_has(&answer(world, client, &iq), &["type='result'"]);
}

fn publish(world: &mut World, bob: Client, node: &str, bytes: usize, fields: &[(&str, &str)]) {
    let field = |(name, value): &(&str, &str)| {
        format!("<field var='pubsub#{name}'><value>{value}</value></field>")
    };
    let fields: String = fields.iter().map(field).collect();
    let options = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
    let item = format!(
        "<item id='1'><a xmlns='urn:a'>{}</a></item>",
        "x".repeat(bytes)
    );
    let publish = format!("<publish node='{node}'>{item}</publish>");
    let xml = format!("{publish}<publish-options>{options}</publish-options>");
    request(
        world,
        bob,
        &format!("<pubsub xmlns='{PUBSUB}'>{xml}</pubsub>"),
    );
}

fn relate(world: &mut World, relation: Relation) {
    let (to, from) = match relation {
        Relation::Stranger => return,
        Relation::OnlyTo => (true, false),
        Relation::OnlyFrom => (false, true),
        Relation::Friend | Relation::SmallGroup => (true, true),
        Relation::LargeGroup => (false, false),
    };
    let item = Item {
        to,
        from,
        groups: ["Friends".into()].into(),
        ..Item::default()
    };
    world
        .store
        .persist(&[ROSTER.set(bare("bob"), &bare("ann"), &item)]);

    let others = match relation {
        Relation::SmallGroup => 1,
        Relation::LargeGroup => 100,
        _ => return,
    };
    put(world, &Group::named("House"));
    add(world, "House", &["ann", "bob"]);
    add(world, "House", &numbered(others));
}

/// Makes the changes that need Bob's client.
fn change_online(world: &mut World, bob: Client, state: State) {
    let block = |jid| format!("<block xmlns='urn:xmpp:blocking'><item jid='{jid}'/></block>");
    let manage = |list: &str, node: &str, value: &str| {
        let entry = format!("<{list} jid='ann@capulet.lit' {list}='{value}'/>");
        format!("<pubsub xmlns='{PUBSUB_OWNER}'><{list}s node='{node}'>{entry}</{list}s></pubsub>")
    };

    match state {
        State::BlocksUser => request(world, bob, &block("ann@capulet.lit")),
        State::BlocksResource => request(world, bob, &block("ann@capulet.lit/r")),
        State::Affiliations => {
            request(world, bob, &manage("affiliation", "open", "outcast"));
            request(world, bob, &manage("affiliation", "whitelist", "member"));
        }
        State::Subscriber => {
            let ann = world.bind("ann@capulet.lit/r");
            let subscribe = "<subscribe node='open' jid='ann@capulet.lit'/>";
            request(
                world,
                ann,
                &format!("<pubsub xmlns='{PUBSUB}'>{subscribe}</pubsub>"),
            );
        }
        State::ManagedProfile => publish(world, bob, VCARD4_NODE, 1, &[("access_model", "open")]),
        State::ExpiredItem => publish(world, bob, "a", 1, &[("item_expire", "60")]),
        State::NodeForFriends => {
            let fields = [
                ("access_model", "roster"),
                ("roster_groups_allowed", "Friends"),
            ];
            publish(world, bob, "a", 1, &fields);
        }
        State::StoredItem => publish(world, bob, "a", 5_000, &[]),
        State::ManyBytes => {
            for node in ["a", "b", "c"] {
                publish(world, bob, node, 3_000, &[]);
            }
        }
        _ => {}
    }
}

fn change_offline(world: &mut World, state: State) {
    let domains = &world.options.domains;
    match state {
        State::Wall => {
            for (group, member) in [("research", "ann"), ("trading", "bob")] {
                put(world, &Group::named(group));
                add(world, group, &[member]);
            }
            rules::set(world, "capulet.lit", rules::WALL);
        }
        State::NoStrangers => rules::set(world, "capulet.lit", rules::STRANGERS),
        State::Disabled => world
            .operate(&bare("bob"), Operation::Disable(None))
            .unwrap(),
        State::Removed => world.operate(&bare("bob"), Operation::Remove).unwrap(),
        State::ExpiredItem => world.now.0 += 61_000,
        State::Maintenance => world.store.persist(&[Mark::default().write(&bare("bob"))]),
        State::ManagedProfile => {
            domains.update("capulet.lit", |it| it.provider.has_directory = true);
        }
        State::SuspendedDomain => {
            domains.update("capulet.lit", |it| it.state = DomainState::Suspended);
        }
        _ => {}
    }
}

fn world_with(relation: Relation, state: State) -> World {
    let mut world = crate::testing::new_world();
    world.account("ann@capulet.lit");
    relate(&mut world, relation);

    let bob = world.bind("bob@capulet.lit/r");
    for model in MODELS {
        publish(&mut world, bob, model, 1, &[("access_model", model)]);
    }
    change_online(&mut world, bob, state);
    world.closes(bob);
    change_offline(&mut world, state);
    world
}

/// The probes at a login, for further nodes, and after the end of a block.
fn probes() -> [Stanza; 3] {
    let names = MODELS.into_iter().chain([VCARD4_NODE, "a", "b", "c"]);
    let nodes: String = names.map(|it| format!("<node>{it}</node>")).collect();
    let list = |name| format!("<{name} xmlns='{INTERESTS}'>{nodes}</{name}>");

    [list("last-items"), list("interests"), String::new()].map(|child| {
        let addresses = "from='ann@capulet.lit/r' to='bob@capulet.lit'";
        stanza(&format!(
            "<presence type='probe' {addresses}>{child}</presence>"
        ))
    })
}

fn env(world: &World) -> Env<'_> {
    Env {
        now: ClusterTime::default(),
        date: world.now,
        random: 1,
        options: &world.options,
        features: &world.features,
        queue: world.queue,
        arrival: None,
    }
}

fn xml(effects: &[Effect<Session>]) -> String {
    let text = |effect: &Effect<Session>| match effect {
        Effect::Route(stanza) => String::from_utf8(stanza.to_xml()).unwrap(),
        _ => "another effect".into(),
    };
    effects.iter().map(text).collect()
}

fn answer_of_account(world: &World, probe: &Stanza) -> String {
    let bob = bare("bob");
    let queries = [stored::look_up(&bob)]
        .into_iter()
        .chain(Session::load(&bob));
    let replies = queries.map(|it| world.store.query(&it).unwrap()).collect();
    let mut session = Session::new(bob);
    session.restore(replies).unwrap();

    let mut step = Step::new(env(world));
    session.handle(Input::Stanza(probe.clone()), &mut step);
    xml(&step.out.effects)
}

fn read_excerpt(world: &World, probe: &Stanza) -> Option<Excerpt> {
    if Unloaded::decide(probe, &world.options) != Unloaded::Probe {
        return None;
    }

    let queries = Excerpt::queries(&bare("bob"), std::slice::from_ref(probe), &world.options);
    let replies = queries.iter().map(|it| world.store.query(it).unwrap());
    Excerpt::new(&bare("bob"), replies)
}

#[test]
fn an_excerpt_answers_as_the_loaded_account_or_asks_for_the_load() {
    use Relation::{Friend, LargeGroup, OnlyFrom, OnlyTo, SmallGroup, Stranger};
    let states = [
        State::Plain,
        State::BlocksUser,
        State::BlocksResource,
        State::Wall,
        State::NoStrangers,
        State::Disabled,
        State::Removed,
        State::ManagedProfile,
        State::Affiliations,
        State::Subscriber,
        State::ExpiredItem,
        State::NodeForFriends,
        State::StoredItem,
        State::ManyBytes,
        State::Maintenance,
        State::SuspendedDomain,
    ];

    for relation in [Stranger, OnlyTo, OnlyFrom, Friend, SmallGroup, LargeGroup] {
        for state in states {
            let world = world_with(relation, state);
            let is_contact = !matches!(relation, Stranger | OnlyTo);
            let needs_load = match state {
                State::Maintenance | State::SuspendedDomain => true,
                State::StoredItem | State::ManyBytes => is_contact,
                State::NodeForFriends => relation == LargeGroup,
                _ => false,
            };

            for (number, probe) in probes().iter().enumerate() {
                let case = format!("{relation:?}, {state:?}, probe {number}");
                let excerpt = read_excerpt(&world, probe);
                let answer = excerpt.and_then(|mut it| it.answer(probe, env(&world)));
                if number == 0 {
                    assert_eq!(answer.is_none(), needs_load, "{case}");
                }

                let Some(answer) = answer.as_deref().map(xml) else {
                    continue;
                };
                assert_eq!(answer, answer_of_account(&world, probe), "{case}");
                if state == State::Plain {
                    assert_eq!(answer.contains("node='presence'"), is_contact, "{case}");
                }
            }
        }
    }
}

/// Without the roster, the account would end the personal subscription of the sender.
#[test]
fn an_excerpt_without_the_roster_does_not_answer_a_former_member() {
    let mut world = world_with(Relation::LargeGroup, State::Plain);
    let [probe, ..] = probes();
    let mut excerpt = read_excerpt(&world, &probe).unwrap();

    remove(&mut world, "House", "ann");
    assert!(excerpt.answer(&probe, env(&world)).is_none());
}
