//! Nodes that must not use a store are refused, and a view whose members are gone is recovered.

use muster_cluster::admission::{admit, check, recover};
use muster_cluster::{
    Config, Conflict, Liveness, NodeId, ProcessLock, RecoverError, Secret, StartError, State,
    TransitionError, View, ViewRegister,
};

use crate::fixture::{Fixture, Node};
use crate::identity::ends_as;

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn alone(name: &str, lock: &str) -> Config {
    Config {
        lock: Some(ProcessLock {
            id: lock.into(),
            is_held: true,
        }),
        ..Config::stand_alone(id(name))
    }
}

async fn kill(node: &Node) {
    node.cluster.stop();
    ends_as(node, Liveness::Stopped).await;
}

impl Fixture {
    async fn stored(&self) -> View {
        View::from_bytes(&self.register.load().await.unwrap().unwrap()).unwrap()
    }

    async fn admitted(&self, config: Config) -> Node {
        admit(&config, &*self.register).await.unwrap();
        let node = self.start_with(config).await;
        node.join().await;
        node
    }

    fn with_other_key(&self, name: &str) -> Config {
        let mut config = self.config(name);
        config.network.as_mut().unwrap().keys = Secret(vec![8; 32]).into();
        config
    }

    async fn refuses(&self, config: Config, expected: Conflict) {
        let before = self.stored().await;
        for outcome in [
            check(&config, &*self.register).await,
            admit(&config, &*self.register).await,
        ] {
            assert!(
                matches!(&outcome, Err(StartError::Conflict(found)) if *found == expected),
                "{outcome:?}"
            );
        }
        // Two nodes that start together both pass the admission.
        let node = self.start_with(config).await;
        ends_as(&node, Liveness::Refused).await;
        assert_eq!(node.cluster.conflict(), Some(expected));
        assert_eq!(self.stored().await, before);
    }
}

#[tokio::test]
async fn a_cluster_refuses_a_node_without_a_network_or_with_another_key_or_name() {
    let stage = Fixture::new();
    let [a] = stage.form(["a"]).await;
    for name in ["a", "b"] {
        stage.refuses(alone(name, "x"), Conflict::NoNetwork).await;
        stage
            .refuses(stage.with_other_key(name), Conflict::Key)
            .await;
        let mut config = stage.config(name);
        config.network.as_mut().unwrap().cluster_id = "other".into();
        stage
            .refuses(
                config,
                Conflict::Name {
                    stored: "test".into(),
                    configured: "other".into(),
                },
            )
            .await;
    }
    assert!(a.cluster.is_ready());
}

#[tokio::test]
async fn a_running_stand_alone_node_excludes_all_others() {
    let stage = Fixture::new();
    let first = stage.admitted(alone("a", "x")).await;
    let refuses = |config| stage.refuses(config, Conflict::StandAlone(id("a")));
    tokio::join!(
        refuses(alone("a", "y")),
        refuses(alone("b", "y")),
        refuses(stage.config("c"))
    );
    let mut own = alone("a", "x");
    own.lock.as_mut().unwrap().is_held = false;
    check(&own, &*stage.register).await.unwrap();
    assert!(admit(&own, &*stage.register).await.is_err());
    assert!(first.cluster.is_ready());
}

#[tokio::test]
async fn a_killed_stand_alone_node_is_replaced_under_any_name_and_by_a_cluster() {
    let stage = Fixture::new();
    for config in [
        alone("a", "x"),
        alone("a", "x"),
        alone("b", "x"),
        alone("c", "y"),
        stage.config("d"),
    ] {
        // No process will answer, so the time for answers can pass at once.
        tokio::time::pause();
        admit(&config, &*stage.register).await.unwrap();
        tokio::time::resume();
        let node = stage.admitted(config).await;
        assert_eq!(stage.stored().await.members.len(), 1);
        kill(&node).await;
    }
}

#[tokio::test]
async fn recovery_changes_the_key_of_a_stopped_cluster() {
    let stage = Fixture::new();
    let [a] = stage.form(["a"]).await;
    let config = stage.with_other_key("a");
    assert_eq!(
        recover(&config, &*stage.register, true).await,
        Err(RecoverError::Alive(vec![id("a")]))
    );
    a.cluster.leave().await.unwrap();
    stage.refuses(config.clone(), Conflict::Key).await;
    recover(&config, &*stage.register, false).await.unwrap();
    stage.refuses(stage.config("a"), Conflict::Key).await;
    stage.admitted(config).await;
}

#[tokio::test]
async fn a_store_that_was_restored_onto_other_and_fewer_nodes_is_recovered() {
    let original = Fixture::new();
    let restored = Fixture::new();
    let copy = Fixture::new();
    let _old = original.form(["a", "b", "c"]).await;
    let backup = original.stored().await;
    for stage in [&restored, &copy] {
        stage
            .register
            .roll_back(backup.epoch, Some(backup.to_bytes()));
    }
    let a = restored.start("a").await;
    let x = restored.start("x").await;
    a.sees("a", State::Joining).await;
    a.sees("x", State::Joining).await;
    assert_eq!(a.cluster.status().missing_majority(), [id("b"), id("c")]);
    let config = restored.config("x");
    let (refused, removed) = tokio::join!(
        recover(&config, &*copy.register, false),
        recover(&config, &*restored.register, true)
    );
    assert_eq!(
        refused,
        Err(RecoverError::Listening(vec![id("a"), id("b"), id("c")]))
    );
    assert_eq!(removed, Ok(vec![id("b"), id("c")]));
    a.join().await;
    x.join().await;
    assert_eq!(restored.stored().await.members.len(), 2);
}

#[tokio::test]
async fn an_owner_that_finds_itself_removed_does_not_keep_its_incarnation() {
    let stage = Fixture::new();
    let [a] = stage.form(["a"]).await;
    let view = stage.stored().await.without(&id("a"));
    stage.register.roll_back(view.epoch, Some(view.to_bytes()));
    ends_as(&a, Liveness::Evicted).await;
}

#[tokio::test]
async fn several_nodes_are_removed_at_once() {
    let stage = Fixture::new();
    let [a, b, c, d] = stage.form(["a", "b", "c", "d"]).await;
    let forget = async |name| a.cluster.forget(&id(name)).await;
    assert_eq!(forget("b").await, Err(TransitionError::NotDown(id("b"))));
    for node in [b, c, d] {
        node.cluster.leave().await.unwrap();
        a.sees(node.cluster.me().as_str(), State::Down).await;
    }
    tokio::try_join!(forget("b"), forget("c"), forget("d")).unwrap();
    assert_eq!(forget("b").await, Err(TransitionError::NoMember(id("b"))));
}
