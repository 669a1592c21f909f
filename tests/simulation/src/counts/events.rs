//! The cost of a journal's records until they are in their queues. No sender runs here.

use muster_proto::events::Receiver;
use muster_proto::options::Options;
use tokio::time::sleep;

use super::meter::{self, Meter};
use super::users::Users;
use super::{Instruments, Measurement, SETTLE, WINDOWS, on_cluster_with};
use crate::fault::FaultTargets;
use crate::runner;

const JOURNAL: &str = "vault";

fn with_journal() -> Options {
    Options {
        receivers: vec![Receiver::journal(JOURNAL, &["*"])],
        ..runner::options()
    }
}

/// Measures a chat message with its two records, on one node and on three.
pub(super) fn measure(seed: u64, instruments: &Instruments) -> [(String, Measurement); 2] {
    [(1, "1 node"), (3, "3 nodes")].map(|(nodes, label)| {
        let instruments = instruments.clone();
        let chat = on_cluster_with(with_journal(), seed, nodes, instruments, measure_chat);
        (format!("{label}, chat message, journal"), chat)
    })
}

async fn measure_chat(scene: FaultTargets, meter: Meter) -> Measurement {
    let users = Users::start(&scene, 0).await;
    sleep(SETTLE).await;

    let idle = meter.median("idle-journal", WINDOWS, async |_| ()).await;
    let chat = async |at| users.chat(at).await;
    let counts = meter.median("chat-journal", WINDOWS, chat).await;
    Measurement {
        counts: meter::subtract(&counts, &idle),
        idle,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_actors::storage::Batch;
    use muster_proto::archive::ARCHIVE;
    use muster_proto::events::{EVENTS, QUEUES, queue};
    use tokio::time::Instant;

    use super::*;
    use crate::sites::{User, account};

    const MESSAGES: usize = 400;
    /// The time of a commit.
    const LATENCY: Duration = Duration::from_millis(5);

    /// Pairs of users exchange all messages at once. Returns the number of batches, and the number
    /// of commits that fit into the time until the store has all messages and their `records`.
    async fn burst(scene: FaultTargets, pairs: usize, records: usize) -> [usize; 2] {
        let mut users = vec![];
        for number in 0..2 * pairs {
            let name = format!("u{number}");
            let created = Batch::unfenced(vec![runner::account(&account(&name))]);
            scene.store.put(created).await;
            let user = User::connect(&scene, number % scene.nodes.count(), &name, "desktop").await;
            users.push(user.expect("the client logs in"));
        }
        sleep(Duration::from_secs(1)).await;
        scene.store.set_latency(LATENCY);

        let (batches, began) = (scene.store.batches(), Instant::now());
        let each = MESSAGES / pairs;
        for (sender, receiver) in users.iter().zip(&users[pairs..]) {
            (0..each).for_each(|number| sender.chat(&receiver.address, &format!("m{number}")));
        }

        let stored = async || {
            let archives = users.iter().map(|user| ARCHIVE.count(user.bare()));
            let queues = (0..QUEUES).map(|number| EVENTS.count(queue(JOURNAL, number)));
            let mut sum = 0;
            for count in archives.chain(queues) {
                sum += scene.store.select(count).await as usize;
            }
            sum
        };
        let mut commits = 0;
        while stored().await < 2 * MESSAGES + records {
            assert!(began.elapsed() < SETTLE, "the store lacks messages");
            sleep(LATENCY).await;
            commits += 1;
        }
        [scene.store.batches() - batches, commits]
    }

    #[test]
    fn a_journal_adds_at_most_half_to_the_batches_and_the_time_of_a_burst() {
        for (nodes, pairs) in [(1, 1), (3, 20)] {
            let [without, with] = [runner::options(), with_journal()].map(|options| {
                let instruments = Instruments {
                    allocations: || 0,
                    callgrind: None,
                };
                let records = 2 * MESSAGES * options.receivers.len();
                let work = move |scene, _| burst(scene, pairs, records);
                on_cluster_with(options, 0, nodes, instruments, work)
            });

            println!("{nodes} nodes, {pairs} pairs: {without:?}, with a journal {with:?}");
            for (without, with) in without.into_iter().zip(with) {
                assert!(with <= without + without / 2 + 2);
            }
        }
    }
}
