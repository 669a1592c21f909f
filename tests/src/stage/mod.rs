//! Stages: the same scene with machines in memory, with one node, with a cluster, and with sites.

pub mod certificates;
mod homes;
mod memory;
pub mod nodes;
pub mod sites;
mod store;

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_kit::client::{Client, LocalpartSuffix, Pipe};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::groups::{self, Group, GroupId, Member};
use muster_proto::{BareJid, Jid};

use crate::pattern;
use crate::player::Player;
use crate::transcript::Transcript;

pub use memory::options;
pub use nodes::{ListenerKind, Nodes, NodesBackend};
pub use store::block_on;

/// The password of every account of a stage.
pub const PASSWORD: &str = "wherefore art thou";

/// The server behind a stage.
pub trait StageBackend {
    /// How failures call it.
    fn name(&self) -> &'static str;

    /// Makes an account, if there is none.
    fn account(&mut self, jid: &str);

    /// A new connection, without TLS.
    fn dial(&mut self) -> Box<dyn Pipe>;

    /// Stores a shared group.
    fn group(&mut self, group: &SharedGroup);
}

/// A shared group with its members.
pub struct SharedGroup(GroupId, Group, Vec<Member>);

impl SharedGroup {
    async fn store(&self, host: &impl AccountEnvironment) {
        groups::put(host, &self.0, &self.1).await.expect("the scene's group is valid");
        groups::set_members(host, &self.0, &self.2).await.expect("the store takes the members");
    }
}

/// Where a scene is played.
pub struct Stage {
    backend: Box<dyn StageBackend>,
    mask: LocalpartSuffix,
    play: Rc<SceneState>,
}

/// State that the players of a scene share.
pub(crate) struct SceneState {
    script: RefCell<Transcript>,
    cast: RefCell<Vec<Player>>,
    number: Cell<u64>,
}

impl Stage {
    /// A stage in a house. Scenes that share a house wear different masks.
    pub fn new(backend: Box<dyn StageBackend>, mask: LocalpartSuffix) -> Self {
        let play = SceneState { script: RefCell::default(), cast: RefCell::default(), number: Cell::new(0) };
        Self { backend, mask, play: Rc::new(play) }
    }

    /// Machines in memory, with streams before them, all in one thread.
    pub fn memory() -> Self {
        Self::new(Box::new(memory::MemoryBackend::default()), LocalpartSuffix::default())
    }

    /// A node that other scenes use, too.
    pub fn node() -> Self {
        Self::on(&Nodes::one())
    }

    /// Three nodes, each player on the next of them, which other scenes use too.
    pub fn cluster() -> Self {
        Self::on(&Nodes::three())
    }

    /// Two sites that other scenes use, too. Consecutive accounts have different homes, and each player connects at home.
    pub fn sites() -> Self {
        let number = next_scene();
        Self::new(Box::new(homes::SitesBackend::new(number)), LocalpartSuffix::of(number))
    }

    /// A scene on these nodes.
    pub fn on(nodes: &Arc<Nodes>) -> Self {
        Self::at(nodes, (0..nodes.most()).collect())
    }

    /// A scene on these nodes, whose players connect only to some of them.
    pub fn at(nodes: &Arc<Nodes>, doors: Vec<usize>) -> Self {
        let number = next_scene();
        Self::new(Box::new(NodesBackend::new(nodes.clone(), doors, number)), LocalpartSuffix::of(number))
    }

    /// The same scene from other nodes: its accounts are those of the earlier stage.
    pub fn resume(earlier: &Stage, nodes: &Arc<Nodes>, doors: Vec<usize>) -> Self {
        Self::new(Box::new(NodesBackend::new(nodes.clone(), doors, 0)), earlier.mask.clone())
    }

    /// Says what comes next: the title of a failure.
    pub fn scene(&self, title: &str) {
        self.play.script().scene(title);
    }

    /// Makes an account.
    pub fn account(&mut self, jid: &str) {
        self.backend.account(&self.mask.hide(jid));
    }

    /// Gives the scene's shared group `House` of `capulet.lit` these members and rooms.
    pub fn group(&mut self, members: &[&str], rooms: &[&str]) {
        let real = |jid: &&str| BareJid::new(&self.real(jid)).expect("the scene's JID is valid");
        let id = GroupId::new("capulet.lit", self.real("house@capulet.lit"));
        let group = Group { rooms: rooms.iter().map(real).collect(), ..Group::named("House") };
        let group = SharedGroup(id, group, members.iter().map(real).map(Member::from).collect());
        self.backend.group(&group);
    }

    /// An address as the server knows it.
    pub fn real(&self, jid: &str) -> String {
        self.mask.hide(jid)
    }

    /// A client on a connection of the scene's own making.
    pub fn client(&self, pipe: Box<dyn Pipe>) -> Client {
        Client::new(pipe, self.mask.clone())
    }

    /// A player logs in (the account is created if needed), binds the resource of the JID, and sends initial presence.
    /// Stanzas that it and the other clients of its account receive meanwhile are removed.
    pub fn enter(&mut self, jid: &str) -> Player {
        let player = self.bind(jid);
        player.says("<presence/>");
        player.forgets();
        let jid = player.jid().expect("it has just been bound");
        for other in self.play.cast() {
            if other.account() == player.account() && other.jid().as_ref() != Some(&jid) {
                other.forgets_presence_of(&jid);
            }
        }
        player
    }

    /// A player logs in (the account is made if needed) and binds the resource of the JID, without presence.
    pub fn bind(&mut self, jid: &str) -> Player {
        self.account(jid.split('/').next().unwrap_or(jid));
        let player = self.visit();
        let jid = Jid::new(jid).expect("the scene's JID is valid");
        let user = jid.node().map(|node| node.as_str()).expect("a player has a name");
        let resource = jid.resource().map(|resource| resource.as_str());
        let full = player.client(|client| client.enter(user, jid.domain().as_str(), PASSWORD, resource));
        player.bound(&full);
        player
    }

    /// A connection on which nothing was said yet.
    pub fn visit(&mut self) -> Player {
        let client = Client::new(self.backend.dial(), self.mask.clone());
        let mut cast = self.play.cast.borrow_mut();
        let player = Player::new(self.play.clone(), format!("visitor {}", cast.len() + 1), client);
        cast.push(player.clone());
        player
    }

    /// Plays a scene; a failure tells the conversation so far.
    ///
    /// # Panics
    /// The scene does.
    pub fn play(mut self, scene: impl FnOnce(&mut Stage)) {
        scene(&mut self);
    }
}

/// The number of a new scene on shared nodes.
fn next_scene() -> usize {
    static SCENES: AtomicUsize = AtomicUsize::new(0);
    SCENES.fetch_add(1, Ordering::Relaxed)
}

impl Drop for Stage {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = self.play.script.borrow();
            let title = script.title().unwrap_or("the scene");
            eprintln!(
                "\nOn the stage \"{}\", in \"{title}\", it went otherwise:\n{}",
                self.backend.name(),
                script.text()
            );
        }
        // Players know the play, and the play its players.
        self.play.cast.borrow_mut().clear();
    }
}

impl SceneState {
    pub(crate) fn script(&self) -> RefMut<'_, Transcript> {
        self.script.borrow_mut()
    }

    pub(crate) fn cast(&self) -> Vec<Player> {
        self.cast.borrow().clone()
    }

    /// A number not given before.
    pub(crate) fn number(&self) -> u64 {
        self.number.set(self.number.get() + 1);
        self.number.get()
    }

    /// Puts full JIDs in the place of names, and errors in the place of their conditions.
    pub(crate) fn fill(&self, text: &str) -> String {
        let mut text = pattern::with_errors(text);
        for player in self.cast() {
            let Some(jid) = player.jid() else { continue };
            let name = player.name();
            text = text.replace(&format!("{{{name}}}"), jid.as_str());
            if let Some((node, _)) = name.split_once('/') {
                text = text.replace(&format!("{{{node}}}"), jid.as_str());
            }
        }
        text
    }
}

/// Makes each scene four tests: in memory, on one node, on a cluster of three with each player on the next node, and on sites.
#[macro_export]
macro_rules! on_every_stage {
    ($($(#[$meta:meta])* fn $name:ident($stage:ident: &mut Stage) $scene:block)*) => {
        $($(#[$meta])* mod $name {
            #[allow(unused_imports)]
            use super::*;

            fn scene($stage: &mut $crate::Stage) $scene

            #[test]
            fn memory() {
                $crate::Stage::memory().play(scene);
            }

            #[test]
            fn node() {
                $crate::Stage::node().play(scene);
            }

            #[test]
            fn cluster() {
                $crate::Stage::cluster().play(scene);
            }

            #[test]
            fn sites() {
                $crate::Stage::sites().play(scene);
            }
        })*
    };
}
