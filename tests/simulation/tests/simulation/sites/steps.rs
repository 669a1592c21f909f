//! Kills a node or a whole site at every step of a delivery, a grant and a move.
//!
//! A first run without a fault finds the steps: the milliseconds in which a site writes to its
//! store or to a link. Each further run has the same seed, and one death just before or after a
//! step. `STEPS=all` runs all of them.

use std::cell::Cell;
use std::rc::Rc;

use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::store::Key;
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::*;

/// The default number of runs for each operation.
const RUNS: usize = 4;
/// A site with one of its nodes, or with all of them. Clients connect to the last node.
type Victim = (SiteId, Option<usize>);
const VICTIMS: [Victim; 8] = [
    (VERONA, None),
    (MANTUA, None),
    (PADUA, None),
    (VERONA, Some(0)),
    (VERONA, Some(1)),
    (VERONA, Some(2)),
    (MANTUA, Some(0)),
    (MANTUA, Some(1)),
];

/// One run of an operation.
struct Run {
    world: World,
    /// The victim, and the time of its death after the start of the operation.
    death: Option<(Victim, Duration)>,
    steps: Rc<Cell<Vec<Duration>>>,
}

impl Run {
    /// Runs the operation beside the death and the restart of the victim. Returns when
    /// all sites are quiet.
    async fn interrupt<T: 'static>(&self, operation: impl Future<Output = T> + 'static) -> T {
        let world = &self.world;
        let start = Instant::now();
        let task = spawn_local(operation);
        if let Some(((site, node), at)) = self.death {
            sleep(at).await;
            let silently = at.as_millis() % 3 == 0;
            match node {
                Some(place) => world.site(site).nodes.kill(place, silently),
                None => world.kill(site, silently),
            }
            sleep(seconds(4)).await;
            world.start(site);
            world.wait_ready(site).await;
        } else {
            let mut activity = world.activity();
            let mut steps = vec![];
            while !task.is_finished() {
                sleep(Duration::from_millis(1)).await;
                if std::mem::replace(&mut activity, world.activity()) != activity {
                    steps.extend([start.elapsed() - Duration::from_millis(1), start.elapsed()]);
                }
            }
            steps.dedup();
            self.steps.set(steps);
        }
        let result = task.await.unwrap();
        assert!(world.wait_for_empty_backlogs(seconds(90)).await);
        sleep(seconds(1)).await;
        result
    }

    /// The ids and the numbers of the letters in an archive.
    async fn letters(&self, site: SiteId, collection: &'static str, owner: &str) -> Vec<u32> {
        let entries = self
            .world
            .site(site)
            .store
            .log(Key::new(collection, owner))
            .await;
        let number = |xml: &Vec<u8>| {
            String::from_utf8_lossy(xml)
                .split_once("<body>letter-")?
                .1
                .split('<')
                .next()?
                .parse()
                .ok()
        };
        entries.iter().filter_map(number).collect()
    }

    /// Whether all nodes of this site die.
    fn loses(&self, site: SiteId) -> bool {
        self.death.is_some_and(|(victim, _)| victim == (site, None))
    }
}

fn at_every_step(script: impl AsyncFn(Run) + Copy + 'static) {
    let steps = Rc::new(Cell::new(vec![]));
    let play = |death| {
        let layout = Layout {
            delay: Duration::from_millis(5),
            ..Layout::default()
        };
        let steps = steps.clone();
        simulate(layout, async move |world| {
            script(Run {
                world,
                death,
                steps,
            })
            .await
        });
    };
    play(None);
    let deaths: Vec<_> = steps
        .take()
        .into_iter()
        .flat_map(|at| VICTIMS.map(|victim| (victim, at)))
        .collect();
    assert!(deaths.len() > RUNS);
    // Twice an odd number reaches four different victims.
    let stride = if runs_all_steps() {
        1
    } else {
        2 * ((deaths.len() / RUNS / 2) | 1)
    };
    for (run, death) in deaths.iter().enumerate().skip(stride / 2).step_by(stride) {
        println!("run {run} of {}: {death:?}", deaths.len());
        play(Some(*death));
    }
}

/// The sender's number of acknowledged letters, after it has sent this many with this interval.
async fn write_letters(sender: User, to: String, count: u32, interval: Duration) -> (User, u32) {
    for number in 0..count {
        if to.contains("@conference.") {
            sender.say(&to, &format!("letter-{number}"))
        } else {
            sender.chat(&to, &format!("letter-{number}"))
        }
        sleep(interval).await;
    }
    let acknowledged = sender.acknowledged().await;
    (sender, acknowledged)
}

/// Each letter is archived at most once and in order. An acknowledged letter is
/// archived, or has come back.
fn assert_delivered(archived: &[u32], acknowledged: u32, sender: &User) {
    assert!(archived.is_sorted_by(|a, b| a < b), "{archived:?}");
    let errors: Vec<_> = sender
        .take()
        .into_iter()
        .filter(|it| it.attr("type") == Some("error"))
        .collect();
    let is_refused = |number| {
        errors
            .iter()
            .any(|it| it.attr("id") == Some(&format!("letter-{number}")))
    };
    let lost: Vec<_> = (0..acknowledged)
        .filter(|it| !archived.contains(it) && !is_refused(*it))
        .collect();
    assert!(lost.is_empty(), "{lost:?} of {acknowledged} are lost");
}

#[test]
fn a_delivery_survives_a_death_at_every_step() {
    at_every_step(async |run| {
        let romeo = run.world.user(VERONA, "romeo").await;
        let juliet = run.world.user(MANTUA, "juliet").await;
        let before = romeo.acknowledged().await;
        let letters = write_letters(romeo, account("juliet"), 3, Duration::from_millis(4));
        let (romeo, acknowledged) = run.interrupt(letters).await;
        let acknowledged = acknowledged.max(romeo.acknowledged().await) - before;
        assert!(acknowledged == 3 || romeo.end().is_some() || run.death.unwrap().0.0 == VERONA);
        let archived = run.letters(MANTUA, ARCHIVE.name, &account("juliet")).await;
        assert_delivered(&archived, acknowledged, &romeo);
        assert!(
            archived.len() >= acknowledged as usize,
            "a letter has come back"
        );
        let received = juliet
            .take()
            .into_iter()
            .filter(|it| it.has("<body>letter-"))
            .count();
        // The client loses its connection only with the first node of its site.
        let is_connected =
            !run.loses(MANTUA) && run.death.is_none_or(|(it, _)| it != (MANTUA, Some(0)));
        assert!(
            received == archived.len() || !is_connected && received < archived.len(),
            "{received}"
        );
    });
}

#[test]
fn a_grant_survives_a_death_at_every_step() {
    at_every_step(async |run| {
        let world = run.world.clone();
        let address = account("tybalt");
        let create = move |site| {
            let world = world.clone();
            spawn_local(async move { world.create_account(site, "tybalt").await.is_ok() })
        };
        let again = create.clone();
        let both = async move {
            let one = create(MANTUA);
            let other = create(PADUA);
            [one.await.unwrap(), other.await.unwrap()]
        };
        let first = run.interrupt(both).await;
        // A dead node of a creating site keeps the lock of the account for a
        // minute, by both clocks.
        run.world.skip(seconds(60));
        if run.death.is_some_and(|((site, _), _)| site != VERONA) {
            sleep(seconds(65)).await;
        }
        // An interrupted creation must not block the name for the site that has the grant.
        let second = [again(MANTUA).await.unwrap(), again(PADUA).await.unwrap()];
        assert!(
            first.into_iter().chain(second).filter(|it| *it).count() <= 1,
            "{first:?} {second:?}"
        );
        let has_account = |site: &SiteId| {
            let mut has = false;
            run.world
                .site(*site)
                .store
                .scan(|it| has |= (it.collection, it.owner) == (CREDENTIALS.name, &address));
            has
        };
        let homes: Vec<_> = SITES.into_iter().filter(has_account).collect();
        assert_eq!(homes.len(), 1, "{first:?} {second:?}");
        assert!(run.world.wait_home(&address, homes[0], seconds(60)).await);
        run.world.connect(VERONA, 0, "tybalt", "r").await.unwrap();
    });
}

/// Moves an address from Verona to Mantua, while a user of Padua writes to it.
async fn moves(run: Run, sender: User, address: String, collection: &'static str) {
    let world = run.world.clone();
    let before = sender.acknowledged().await;
    let to = address.clone();
    let moved = address.clone();
    let operation = async move {
        let letters = spawn_local(write_letters(sender, to, 12, Duration::from_millis(30)));
        world.move_address(&moved, MANTUA).await.unwrap();
        letters.await.unwrap()
    };
    let (sender, acknowledged) = run.interrupt(operation).await;
    assert!(run.world.wait_home(&address, MANTUA, seconds(60)).await);
    // The new home can still be releasing the stanzas that it has held.
    sleep(seconds(5)).await;
    let archived = run.letters(MANTUA, collection, &address).await;
    assert_delivered(
        &archived,
        acknowledged.max(sender.acknowledged().await) - before,
        &sender,
    );
    // Only a room that has lost its occupants refuses a letter.
    let may_refuse = collection == HISTORY.name && (run.loses(VERONA) || run.loses(MANTUA));
    assert!(
        archived.len() == 12 || run.loses(PADUA) || may_refuse,
        "{archived:?}"
    );
}

#[test]
fn the_move_of_an_account_survives_a_death_at_every_step() {
    at_every_step(async |run| {
        let world = run.world.clone();
        let romeo = run.world.user(VERONA, "romeo").await;
        let friar = world.user(PADUA, "friar").await;
        romeo.befriend(&friar).await;
        moves(run, friar, account("romeo"), ARCHIVE.name).await;
        let romeo = world.connect(MANTUA, 0, "romeo", "r").await.unwrap();
        assert!(
            romeo
                .ask("get", "", "<query xmlns='jabber:iq:roster'/>")
                .await
                .has("subscription='both'")
        );
    });
}

#[test]
fn the_move_of_a_room_survives_a_death_at_every_step() {
    at_every_step(async |run| {
        let world = run.world.clone();
        let romeo = run.world.user(VERONA, "romeo").await;
        let friar = world.user(PADUA, "friar").await;
        romeo.enter(&room("hall"), "romeo").await;
        assert!(world.wait_home(&room("hall"), VERONA, seconds(5)).await);
        friar.enter(&room("hall"), "friar").await;
        moves(run, friar, room("hall"), HISTORY.name).await;
        let romeo = world.connect(VERONA, 0, "romeo", "again").await.unwrap();
        assert!(
            romeo
                .enter(&room("hall"), "owner")
                .await
                .has("affiliation='owner'")
        );
    });
}
